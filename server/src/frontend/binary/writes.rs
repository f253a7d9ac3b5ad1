//! Proposes the writes of a connection to Raft, and encodes their replies.

use std::fmt::Display;
use std::sync::Arc;
use std::task::{Context, Waker};

use varve_protocol::{Frame, Request, WireError};
use varve_types::Command;

use super::Connection;
use super::batches::{BatchRequests, Batches};
use super::inbox::Delivery;
use super::limits::{LimitShare, OUT_KEPT, OUT_READ_LIMIT};
use super::output::encode_outcome;
use super::tag::RequestTag;
use crate::memory::NO_ROOM_FOR_REPLY;
use crate::service::{Committed, Writes};
use crate::telemetry::audit::Pending;
use crate::telemetry::metrics::{Method, add};
use crate::telemetry::slow_log::Subject;

impl Connection {
    /// Begins an audit record if the request must be audited.
    pub(super) fn audit(&self, request: &Request<'_>) -> Option<Pending> {
        let log = self.service.audit.as_ref()?;
        log.begin(self.service.origin(), request)
    }

    /// Checks a write, and adds it to a batch.
    pub(super) fn push_write(
        &mut self,
        frame: &Frame<'_>,
        request: &Request<'_>,
        command: &Command<'_>,
        to: &mut Batches,
    ) -> Result<(), WireError> {
        let batch = to.writes.push(&self.service, command, frame.body)?;
        let asked = &mut batch.waiters;
        let pending = self.audit(request).map(Box::new);
        if asked.requests.is_empty() {
            asked.requests.reserve(32);
            asked.subject = Subject::of(request);
        }
        let bytes = frame.body.len() + pending.as_ref().map_or(0, |it| it.held_bytes());
        let reply_bytes = batch.reply_bytes - asked.load.reply_bytes;
        asked.load.add(1, bytes, reply_bytes);
        self.in_flight.add(1, bytes, reply_bytes);
        asked
            .requests
            .push((RequestTag::of(&frame.header), pending));
        Ok(())
    }

    /// Proposes the batches in order.
    pub(super) fn propose(&mut self, writes: &mut Writes<BatchRequests>) {
        for batch in writes.batches.drain(..) {
            let inbox = Arc::clone(&self.inbox);
            let ids = batch.waiters.requests.iter().map(|(request, _)| request.id);
            let abandoned = self.departures.add_batch(ids.collect());
            let proposing = batch.propose(abandoned, move |asked, committed| {
                inbox.deliver(asked.load, Delivery::Writes(asked, committed));
            });
            self.queued.push_back(Box::pin(proposing));
            // A no-op waker is enough, because the connection polls again before it sleeps.
            self.poll_queued(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Retries the queued batches. Returns whether a batch has left the queue.
    pub(super) fn poll_queued(&mut self, context: &mut Context<'_>) -> bool {
        let before = self.queued.len();
        while (self.queued.front_mut()).is_some_and(|it| it.as_mut().poll(context).is_ready()) {
            self.queued.pop_front();
        }
        self.queued.len() < before
    }

    /// Appends the replies to a batch of writes. If there is no memory for a large reply, the
    /// client still learns that the write was applied.
    pub(super) fn answer_writes(
        &mut self,
        asked: BatchRequests,
        committed: Committed,
        load: LimitShare,
    ) {
        let service = self.service.clone();
        let before = self.out.bytes.len();
        let started = committed.started;
        let took = committed.started.elapsed();
        let is_committed = committed.replies.is_ok();
        let method = |opcode| Method::of_request(opcode, &[]);
        let first = asked
            .requests
            .first()
            .and_then(|(request, _)| method(request.opcode));
        let mut slow = first.and_then(|method| service.slow_line(method, took));
        if let Some(line) = &mut slow {
            line.subject = asked.subject;
            line.others = load.requests - 1;
            match &committed.replies {
                Ok(replies) => _ = replies.stages.map(|it| line.set_write(started, &it)),
                Err(error) => line.error = Some(error.to_string()),
            }
        }
        for ((request, pending), result) in
            asked.requests.into_iter().zip(committed.results(&service))
        {
            if let Some(pending) = pending {
                pending.end(result.as_ref().err().map(|error| error as &dyn Display));
            }
            if let Some(method) = method(request.opcode).filter(|method| !method.is_kv()) {
                let times = service
                    .metrics
                    .own()
                    .calls
                    .of(method)
                    .times_of(is_committed);
                times.observe(took, 1);
            }
            let start = self.out.bytes.len();
            match result {
                Ok(outcome) => encode_outcome(&mut self.out.bytes, request, &outcome),
                Err(error) => self.refuse(request, error),
            }
            if self.out.bytes.len() - start > OUT_READ_LIMIT
                && !self.memory.share.cover(self.held_bytes())
            {
                add(&service.metrics.memory_refusals, 1);
                self.out.bytes.truncate(start);
                self.out.bytes.shrink_to(OUT_KEPT);
                self.refuse(request, WireError::internal(NO_ROOM_FOR_REPLY));
            }
        }
        if let Some(mut line) = slow {
            line.request_bytes = load.bytes;
            line.reply_bytes = self.out.bytes.len() - before;
            self.report(line);
        }
    }
}
