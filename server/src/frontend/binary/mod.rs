//! A client connection that speaks the binary protocol. One task reads, answers and writes.
//!
//! The `intake` sorts the requests of one read of the socket into batches of `writes`, `reads` and
//! keep-alives. Watches stay in the connection (`watches`), and other requests become `tasks`.
//! These modules hold the logic. The data structures are in `state` and the modules that it uses.
//!
//! Invariants:
//! - Allocations, locks and wake-ups happen per batch, not per request. All writes of one
//!   read of the socket are one proposal, and all linearizable reads wait for one view.
//! - Backpressure: the socket is not read while too much is in flight or unsent. So a client that
//!   does not read its replies slows down only itself.
//! - Buffered output is bounded by `OUT_HIGH_WATER` plus one chunk of a reply. Output that remains
//!   after a write to the socket is charged to the node's [`ClientMemory`].
//! - A poll ends once its `PollBudget` is spent, and keeps no view afterwards.

mod batches;
mod budget;
mod calls;
mod departures;
mod inbox;
mod input;
mod intake;
mod limits;
mod memory;
mod open_tasks;
mod output;
mod pending_reads;
mod reads;
mod receive_buffer;
mod reservation;
mod state;
mod tag;
mod task_reply;
mod tasks;
mod watches;
mod writes;

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::{AsyncWriteExt, copy, sink};

use self::budget::PollBudget;
use self::inbox::Delivery;
pub(crate) use self::inbox::Inbox;
use self::limits::{
    MAX_IN_FLIGHT, MAX_IN_FLIGHT_BYTES, MAX_IN_FLIGHT_REPLY_BYTES, OUT_READ_LIMIT, SMALL,
};
pub use self::state::Connection;
#[cfg(doc)]
use crate::memory::ClientMemory;
use crate::telemetry::metrics::add;

impl Connection {
    /// Serves the connection until the client closes it or an error occurs.
    pub async fn run(mut self) {
        if let Err(error) = self.serve().await {
            tracing::debug!("connection of {}: {error}", self.service.origin().address);
            self.calls.broke(&self.service.metrics);
        } else if self.failed {
            self.linger().await;
        }
    }

    /// Serves the connection. Keeps a stopping member running until the replies are sent.
    async fn serve(&mut self) -> io::Result<()> {
        let mut finishing = self.service.finishing();
        tokio::select! {
            biased;
            ended = poll_fn(|context| self.poll(context)) => return ended,
            _ = finishing.wait_for(|has_begun| *has_begun) => {}
        }
        self.began_frame_in_time = self.input.filled > 0;
        let ended = poll_fn(|context| match self.poll(context) {
            Poll::Pending if self.has_finished_calls() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(ended) = ended.await {
            return ended;
        }
        if self.tasks.has_had_snapshot {
            // Wait until the client closes. The end of the snapshot may still be in the kernel, and the
            // client's next credit would reset a closed connection.
            self.stream.shutdown().await?;
            return copy(&mut self.stream, &mut sink()).await.map(drop);
        }
        drop(finishing);
        poll_fn(|context| self.poll(context)).await
    }

    /// Returns whether a stopping member need not wait for this connection. Unsent events are no reason
    /// to wait, because their watches resume at another member.
    fn has_finished_calls(&self) -> bool {
        let is_uploading = self.began_frame_in_time && self.input.filled > 0;
        !is_uploading && self.is_answered() && (self.out.is_sent() || self.watches.is_some())
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut budget = PollBudget::new();
        loop {
            let mut progress = self.take_mail(budget.now());
            self.answer_reads(&mut budget);
            progress |= self.send_events(context, &mut budget);
            progress |= self.write(context)?;
            if self.is_done() {
                return Poll::Ready(Ok(()));
            }
            self.check_memory(context)?;
            if self.may_read() && self.input.held {
                self.take_frames();
                progress = true;
            } else if self.may_read()
                && let Poll::Ready(read) = self.poll_read(context)
            {
                read?;
                progress = true;
            }
            progress |= self.poll_queued(context);
            if budget.is_spent() {
                // Yield, so that the worker serves its other connections before any remaining work
                // of this one. Waking this task is not enough: while a task is ready, a worker
                // checks its sockets only occasionally, and this task would always be ready.
                let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
            } else if progress {
                continue;
            }
            self.reads.release();
            // If the budget is spent, new results wait for the next poll.
            if self.inbox.wait(context) || budget.is_spent() {
                return Poll::Pending;
            }
        }
    }

    fn is_answered(&self) -> bool {
        self.in_flight.requests == 0 && self.reads.is_empty() && !self.tasks.has_snapshot()
    }

    fn is_done(&self) -> bool {
        self.out.is_sent() && (self.failed || (self.ended && self.is_answered()))
    }

    fn may_read(&self) -> bool {
        let load = self.in_flight;
        !self.failed
            && !self.ended
            && load.requests < MAX_IN_FLIGHT
            && load.bytes < MAX_IN_FLIGHT_BYTES
            && load.reply_bytes < MAX_IN_FLIGHT_REPLY_BYTES
            && self.out.unsent() < OUT_READ_LIMIT
            && self.queued.is_empty()
            && (self.memory.is_covered || (load.requests == 0 && self.out.unsent() == 0))
    }

    /// Handles the results in the inbox. Returns whether there were any.
    fn take_mail(&mut self, now: Instant) -> bool {
        if !self.inbox.take(&mut self.mail) {
            return false;
        }
        let mut deliveries = std::mem::take(&mut self.mail.deliveries);
        for (load, delivery) in deliveries.drain(..) {
            self.in_flight.remove(load);
            match delivery {
                Delivery::Writes(asked, committed) => self.answer_writes(asked, committed, load),
                Delivery::Reads(reads, read) => self.take_view(reads, read, now),
                Delivery::Confirmed(count, known) => self.take_again(count, known),
                Delivery::Task(reply) => self.take_task_reply(reply),
            }
        }
        // The emptied vector is kept so that its memory is reused.
        self.mail.deliveries = deliveries;
        if let Some(watches) = &mut self.watches {
            watches.woken(&self.mail.watches);
        }
        self.mail.watches.clear();
        true
    }

    /// Sends watch events and progress notifications. Returns whether a notification was due.
    fn send_events(&mut self, context: &mut Context<'_>, budget: &mut PollBudget) -> bool {
        let others = self.held_bytes() - self.out.bytes.len();
        let Some(watches) = &mut self.watches else {
            return false;
        };
        // Buffer only a small amount of events while memory is scarce. The rest can be read later
        // from the watch hub or the store.
        let room = if self.service.memory.is_scarce() {
            watches.room().min(SMALL)
        } else {
            watches.room()
        };
        let length = self.out.length_with(room);
        let free = self.out.length_with(SMALL);
        let share = &mut self.memory.share;
        // An event that is larger than the whole memory budget is sent without a reservation,
        // because waiting would not help.
        let budget_bytes = self.service.memory.usage().1;
        let may_grow = |length| {
            length <= free || others + length > budget_bytes || share.cover(others + length)
        };
        watches.pump(context, &mut self.out.bytes, length, budget, may_grow);
        let has_room = self.out.unsent() < SMALL;
        watches.poll_notice(context, has_room, &mut self.out.bytes)
    }

    /// Writes as much as the socket accepts. Returns whether it accepted anything.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        (self.calls).count_replies(&self.service.metrics, &self.out.bytes);
        let written = self.out.poll_write(&mut self.stream, context)?;
        if written > 0 {
            self.memory.stall.moved(written);
            add(&self.service.metrics.own().sent_bytes, written as u64);
        }
        self.tasks.sent(written);
        self.calls.seen = self.out.bytes.len();
        if self.out.is_sent()
            && let Some(slow) = self.slow.take()
        {
            slow.log(true);
        }
        Ok(written > 0)
    }
}
