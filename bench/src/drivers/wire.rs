//! The loop that drives a connection: it sends the next operations of all idle simulated clients in
//! one write, and then checks all answers that have arrived, without copying them.

use std::cell::RefCell;
use std::time::Instant;

use crate::tuning::RETRY_BACKOFF;
use crate::workload::operation::{LoadOp, OpKind, OpReply, RangeEntry};
use crate::workload::pace::OpPace;
use crate::workload::slots::{ClientSlot, Worker};

/// The error message for an operation that a protocol lacks, or that the load generator does not implement
/// for it.
pub(super) const UNSUPPORTED: &str = "the generator cannot send this operation over this protocol";

/// A connection that can have many requests in flight.
pub(crate) trait Wire {
    /// Queues the request of the simulated client `slot`. Fails if the system does not support the
    /// operation.
    fn queue(&mut self, slot: usize, op: &LoadOp<'_>, due: Instant) -> Result<(), String>;

    /// Sends the queue, and passes the answers that arrive together to `answers`. Waits for at least
    /// one. Cancel-safe.
    async fn receive(&mut self, answers: &mut Answers<'_>) -> Result<(), String>;
}

/// Sends the operations of all simulated clients at the given pace until the load phase ends, and
/// waits for the last answers. Fails if the connection breaks.
pub(super) async fn drive(
    wire: &mut impl Wire,
    slots: &mut [ClientSlot],
    pace: &mut OpPace,
    worker: &RefCell<Worker>,
) -> Result<(), String> {
    let mut ready = Ready::default();
    ready.free.extend((0..slots.len()).rev());
    loop {
        let now = Instant::now();
        {
            let mut worker = worker.borrow_mut();
            while let Some((index, op)) = ready.next(slots, pace, &mut worker, now) {
                wire.queue(index, &op, slots[index].issued_at)?;
            }
        }
        let is_idle = ready.free.len() == slots.len();
        if is_idle && ready.is_over {
            return Ok(());
        }
        let has_time = ready.has_time();
        let mut answers = Answers {
            arrived: None,
            slots,
            worker,
            ready: &mut ready,
            refused: false,
        };
        tokio::select! {
            received = wire.receive(&mut answers), if !is_idle => received?,
            waited = pace.wait(), if has_time => waited?,
        }
        if answers.refused {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}

/// The simulated clients of a connection that are ready to send a request.
#[derive(Default)]
struct Ready {
    /// The indexes of the simulated clients that have no operation in flight.
    free: Vec<usize>,
    /// The indexes of the simulated clients that have done the read of a read-modify-write and must now
    /// send the write.
    halfway: Vec<usize>,
    /// Whether the load has no more operations to start on this connection. Those in flight still complete.
    is_over: bool,
}

impl Ready {
    /// Returns the next request to send now, and its slot.
    // Inlined, because a function call would make each operation of the load generator 1 % slower.
    #[inline(always)]
    fn next<'w>(
        &mut self,
        slots: &mut [ClientSlot],
        pace: &mut OpPace,
        worker: &'w mut Worker,
        now: Instant,
    ) -> Option<(usize, LoadOp<'w>)> {
        if let Some(index) = self.halfway.pop() {
            let write = worker.issue(&mut slots[index], now, now);
            return write.map(|op| (index, op));
        }
        self.is_over = false;
        let index = *self.free.last()?;
        let since = pace.due(now)?;
        let Some(op) = worker.issue(&mut slots[index], since, now) else {
            self.is_over = true;
            return None;
        };
        self.free.pop();
        pace.issued();
        Some((index, op))
    }

    /// Returns whether an idle client is waiting for the scheduled time of its next operation.
    fn has_time(&self) -> bool {
        !self.free.is_empty() && !self.is_over
    }
}

/// Collects the answers that arrive together.
pub(crate) struct Answers<'a> {
    /// The arrival time of this batch of answers, cached so that the clock is read once. `None` until it is
    /// needed.
    arrived: Option<Instant>,
    slots: &'a mut [ClientSlot],
    worker: &'a RefCell<Worker>,
    ready: &'a mut Ready,
    /// Whether any answer in this batch was an error. The connection then backs off before it sends more.
    refused: bool,
}

impl Answers<'_> {
    /// Returns the kind of the outstanding request of the simulated client `slot`. Fails if there
    /// is none.
    pub(super) fn kind(&self, slot: usize) -> Result<OpKind, String> {
        match self.slots.get(slot) {
            Some(slot) if slot.is_waiting() => Ok(slot.kind),
            _ => Err(format!(
                "a reply to request {slot}, which is not outstanding"
            )),
        }
    }

    /// Returns whether the simulated client `slot` is waiting for a range response.
    pub(super) fn is_range(&self, slot: usize) -> bool {
        let kind = self.slots.get(slot).map(|slot| slot.kind);
        matches!(kind, Some(OpKind::Range { .. }))
    }

    /// Reports one entry of a range response. `revision` is the response's revision.
    pub(super) fn entry(
        &mut self,
        slot: usize,
        entry: &RangeEntry<'_>,
        revision: i64,
    ) -> Result<(), String> {
        self.kind(slot)?;
        let mut worker = self.worker.borrow_mut();
        worker.check_entry(&mut self.slots[slot], entry, revision);
        Ok(())
    }

    /// Returns the arrival time of the answers.
    pub(super) fn now(&mut self) -> Instant {
        *self.arrived.get_or_insert_with(Instant::now)
    }

    /// Reports the answer to the simulated client `slot`. For a range, this marks the end of the
    /// response.
    pub(super) fn take(&mut self, slot: usize, reply: OpReply<'_>) -> Result<(), String> {
        self.kind(slot)?;
        self.refused |= matches!(reply, OpReply::Failed(_));
        let now = self.now();
        let mut worker = self.worker.borrow_mut();
        worker.complete(&mut self.slots[slot], reply, now);
        if self.slots[slot].is_halfway() {
            self.ready.halfway.push(slot);
        } else {
            self.ready.free.push(slot);
        }
        Ok(())
    }
}
