//! The reads of a connection. Short ones come first, then ranges that did not fit into one piece, then
//! reads that may take long. So a long read does not delay short ones.

use std::collections::VecDeque;
use std::task::Context;
use std::time::Instant;

use varve_protocol::{Request, encode_error, opcode};
use varve_types::Need;

use super::Connection;
use super::budget::Budget;
use super::ranges::PausedRange;
use super::snapshot::SnapshotOut;
use super::work::{LongRead, Work};
use crate::memory::Turn;

/// Limit of unfinished ranges and long reads per connection. Further reads wait.
const MAX_PAUSED: usize = 16;

/// Reads that have their view, but no complete reply.
#[derive(Default)]
pub(super) struct PendingReads {
    pub(super) batches: VecDeque<Work>,
    pub(super) ranges: VecDeque<PausedRange>,
    /// The last poll had no budget left for ranges.
    ranges_waited: bool,
    pub(super) long: VecDeque<LongRead>,
    /// The position in the node's line for long reads.
    turn: Turn,
}

impl PendingReads {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.ranges.is_empty() && self.long.is_empty()
    }

    /// Returns how much memory they take.
    pub(super) fn held_bytes(&self) -> usize {
        let sorted: usize = self.ranges.iter().map(PausedRange::held_bytes).sum();
        let long: usize = self.long.iter().map(LongRead::held_bytes).sum();
        sorted + long
    }

    /// Releases the views, so that old pages can be reused.
    pub(super) fn release(&mut self) {
        self.batches.iter_mut().for_each(Work::release);
    }

    /// Returns whether the turn for a long read has just come, or has been missed.
    pub(super) fn poll_turn(&mut self, context: &mut Context<'_>) -> bool {
        self.turn.poll(context)
    }
}

impl Connection {
    /// Answers reads while the output has room and `budget` lasts.
    pub(super) fn answer_reads(&mut self, budget: &mut Budget) {
        if self.reads.turn.is_reached() {
            // Other connections wait for the place.
            self.run_long_reads(budget);
        }
        if std::mem::take(&mut self.reads.ranges_waited) && self.has_room() {
            self.resume_range(budget);
        }
        while self.has_room()
            && !budget.is_spent()
            && self.reads.ranges.len() + self.reads.long.len() < MAX_PAUSED
            && !self.reads.batches.is_empty()
        {
            self.answer_next(budget);
        }
        self.reads.ranges_waited = !self.reads.ranges.is_empty() && budget.is_spent();
        while self.has_room() && !budget.is_spent() && !self.reads.ranges.is_empty() {
            self.resume_range(budget);
        }
        self.run_long_reads(budget);
    }

    /// Answers the next request of the first batch.
    fn answer_next(&mut self, budget: &mut Budget) {
        let PendingReads {
            batches,
            ranges,
            long,
            ..
        } = &mut self.reads;
        let Some(batch) = batches.front_mut() else {
            return;
        };
        let start = self.out.bytes.len();
        let (range_count, long_count) = (ranges.len(), long.len());
        let request = batch.step(
            &self.service,
            &mut self.out.bytes,
            budget,
            (&mut *ranges, &mut *long),
        );
        batch.reply_bytes += self.out.bytes.len() - start;
        let finished = batch.finished(&self.service);
        let sorted = ranges.iter().skip(range_count);
        let sorted = sorted.map(PausedRange::held_bytes).sum();
        if let Some((mut answered, took)) = finished {
            batches.pop_front();
            answered.reads.flight = None;
            if self.service.slow_log.covers(took) {
                self.report_reads(&answered, took);
            }
            self.spares.keep_reads(answered.reads);
        }
        if !self.keep_reply(start, sorted, request) {
            self.reads.ranges.truncate(range_count);
            self.reads.long.truncate(long_count);
        }
    }

    /// Continues the first unfinished range. Only one runs at a time, so that only one
    /// collects keys for sorting.
    fn resume_range(&mut self, budget: &mut Budget) {
        let start = self.out.bytes.len();
        let mut ended = None;
        if let Some(range) = self.reads.ranges.front_mut() {
            let view = self.service.node.view();
            let id = range.request_id();
            let is_complete = range.resume(&self.service, &mut self.out.bytes, &view);
            let sorted = range.held_bytes();
            range.reply_bytes += self.out.bytes.len() - start;
            if !self.keep_reply(start, sorted, (id, opcode::RANGE)) || is_complete {
                ended = self.reads.ranges.pop_front();
            }
            let took = budget.charge(Budget::SCAN);
            self.service.metrics.range_times.observe(took, 1);
        }
        if let Some(range) = ended {
            self.report_read(
                &Request::Range(range.request()),
                range.times,
                budget.now(),
                range.reply_bytes,
            );
        }
    }

    /// Answers long reads and continues the snapshot, as long as the node has a place.
    fn run_long_reads(&mut self, budget: &mut Budget) {
        while !budget.is_spent() {
            let snapshot = self.streams.snapshot.as_ref();
            let may_send = snapshot.is_some_and(SnapshotOut::may_send);
            if !self.has_room() || (self.reads.long.is_empty() && !may_send) {
                // A place must not wait for the client.
                self.reads.turn = Turn::None;
                return;
            }
            let line = &self.service.memory.long_reads;
            let Some(_place) = self.reads.turn.take(line, 1) else {
                return;
            };
            match self.reads.long.pop_front() {
                Some(read) => self.answer_long(&read),
                None => self.continue_snapshot(),
            }
            budget.charge(Budget::SCAN);
        }
    }

    fn answer_long(&mut self, read: &LongRead) {
        let start = self.out.bytes.len();
        let request = read.answer(&self.service, &mut self.out.bytes);
        let reply_bytes = self.out.bytes.len() - start;
        self.keep_reply(start, 0, request);
        if let Ok(request) = read.request() {
            self.report_read(&request, read.times, Instant::now(), reply_bytes);
        }
    }

    fn continue_snapshot(&mut self) {
        let Some(snapshot) = &mut self.streams.snapshot else {
            return;
        };
        let (start, out) = (self.out.bytes.len(), &mut self.out.bytes);
        let request = snapshot.request();
        let is_complete = match self.service.check_now(&|check| check(Need::Root)) {
            Ok(()) => snapshot.send(&self.service.metrics, out),
            Err(error) => {
                encode_error(out, request.1, request.0, &error);
                true
            }
        };
        if !self.keep_reply(start, 0, request) || is_complete {
            self.streams.snapshot = None;
        }
    }
}
