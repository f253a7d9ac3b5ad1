//! Answers the ranges and read-only transactions of a connection.
//!
//! A range that does not fit into one reply chunk pauses until the short reads have been answered
//! and the output is sent. So a long read delays no short ones, and a reply of any size needs
//! memory for only one chunk. A transaction that reads key ranges runs in a separate task.

use std::sync::Arc;
use std::time::Instant;

use varve_engine::mvcc::View;
use varve_protocol::{RangeWriter, Request, WireError, opcode};
use varve_raft::{ReadView, Responder};
use varve_types::{ApiError, RangeRequest, ResponseHeader};

use super::Connection;
use super::budget::PollBudget;
use super::inbox::Delivery;
use super::limits::TASK_BYTES;
use super::output::encode_outcome;
use super::pending_reads::{PausedRange, Reads};
use super::tag::RequestTag;
use crate::history::paging::ReplyProgress;
use crate::service::cold::is_cold_get;
use crate::telemetry::metrics::Method;
use crate::telemetry::slow_log::Subject;

/// Maximum number of partly answered range reads per connection. Further reads wait.
const MAX_PAUSED: usize = 16;

impl Connection {
    /// Requests the read view for a batch of reads.
    pub(super) fn start_reads(&mut self, mut reads: Reads, is_local: bool) {
        if reads.requests.is_empty() {
            return;
        }
        self.service.metrics.own().count_requests(&reads.kinds);
        let load = (self.in_flight).add(reads.requests.len(), reads.bodies.len(), 0);
        reads.times = Some([Instant::now(); 2].into());
        if is_local {
            return self.reads.batches.push_back((reads, load));
        }
        let inbox = Arc::clone(&self.inbox);
        let deliver = move |read| inbox.deliver(load, Delivery::Reads(reads, read));
        self.service.read_batch(Responder::new(deliver));
    }

    /// Queues a batch of reads to be answered from the read view that has arrived for it. If `read`
    /// is an error, all reads of the batch fail with it.
    pub(super) fn take_view(
        &mut self,
        mut reads: Reads,
        read: Result<ReadView, ApiError>,
        now: Instant,
    ) {
        reads.times = reads.times.map(|(started, _)| (started, now.max(started)));
        match read {
            Ok(read) => {
                let header = self.service.header(read.view.revision(), read.term);
                reads.source = Some((read.view, header, self.service.auth()));
                let load = (self.in_flight).add(reads.requests.len(), reads.bodies.len(), 0);
                self.reads.batches.push_back((reads, load));
            }
            Err(error) => {
                (0..reads.requests.len()).for_each(|at| self.refuse(reads.get(at).0, error));
                self.finish_reads(&reads, Some(error));
            }
        }
    }

    /// Answers reads while the output has room and `budget` lasts.
    pub(super) fn answer_reads(&mut self, budget: &mut PollBudget) {
        if std::mem::take(&mut self.reads.ranges_waited) && self.has_room() {
            self.resume_range(budget);
        }
        while let Some((mut reads, load)) = self.reads.batches.pop_front() {
            while reads.done < reads.requests.len() {
                if !self.has_room() || budget.is_spent() || self.reads.ranges.len() >= MAX_PAUSED {
                    break;
                }
                self.answer_next(&mut reads, budget);
            }
            if reads.done < reads.requests.len() {
                self.reads.batches.push_front((reads, load));
                break;
            }
            self.in_flight.remove(load);
            self.finish_reads(&reads, None);
        }
        self.reads.ranges_waited = !self.reads.ranges.is_empty() && budget.is_spent();
        while self.has_room() && !budget.is_spent() && !self.reads.ranges.is_empty() {
            self.resume_range(budget);
        }
    }

    /// Answers the next request of a batch.
    fn answer_next(&mut self, reads: &mut Reads, budget: &mut PollBudget) {
        let service = &self.service;
        let start = self.out.bytes.len();
        let source = reads.source.take().unwrap_or_else(|| {
            let view = service.node.view();
            let header = service.header(view.revision(), service.term());
            (view, header, service.auth())
        });
        let (view, header, auth) = &source;
        let (tag, body) = reads.get(reads.done);
        let mut units = PollBudget::SCAN;
        match Request::decode(tag.opcode, body) {
            Ok(request) => {
                let allowed = service.check(auth.as_deref(), view, &|check| request.needs(check));
                let answered = allowed.and_then(|()| match &request {
                    Request::Range(range) if !reads.is_fetched && is_cold_get(view, range) => {
                        self.fetch(reads.next_alone(), range.key.to_vec());
                        Ok(())
                    }
                    Request::Range(range) => {
                        units = if range.range_end.is_empty() {
                            PollBudget::KEY
                        } else {
                            units
                        };
                        let mut position = ReplyProgress::default();
                        if !self.write_piece(tag.id, header, Some(view), range, &mut position)? {
                            let request = reads.next_alone();
                            let header = *header;
                            self.reads.ranges.push_back(PausedRange {
                                request,
                                header,
                                position,
                            });
                        }
                        Ok(())
                    }
                    Request::Txn(txn) => {
                        let Some(outcome) = self.service.read_short_txn(view, txn)? else {
                            return self.start_task(tag, body);
                        };
                        encode_outcome(&mut self.out.bytes, tag, &outcome);
                        self.keep_reply(start, 0, tag);
                        Ok(())
                    }
                    _ => self.start_task(tag, body),
                });
                answered.unwrap_or_else(|error| self.refuse(tag, error));
            }
            Err(error) => self.refuse_malformed(tag, &error),
        }
        let took = budget.charge(units);
        if took > reads.slowest.1 {
            reads.slowest = (reads.done, took);
        }
        reads.reply_bytes += self.out.bytes.len() - start;
        reads.done += 1;
        reads.source = Some(source);
    }

    /// Appends the next chunk of a range reply, or an error if the node has no memory for it.
    /// Returns whether the reply is complete.
    #[inline]
    fn write_piece(
        &mut self,
        id: u64,
        header: &ResponseHeader,
        first: Option<&Arc<View>>,
        range: &RangeRequest<'_>,
        position: &mut ReplyProgress,
    ) -> Result<bool, WireError> {
        let start = self.out.bytes.len();
        let mut bytes = 0;
        let mut writer = RangeWriter::new(&mut self.out.bytes, id, *header);
        let end = self.service.range_piece(first, range, position, |kv| {
            writer.push(kv);
            bytes += kv.encoded_len();
            bytes
        });
        match &end {
            Ok(Some(end)) => writer.finish(end.count, end.more),
            Ok(None) if bytes > 0 => writer.finish_part(),
            _ => self.out.bytes.truncate(start),
        }
        let sorted = position.cursor.held_bytes();
        Ok(end?.is_some()
            | !self.keep_reply(
                start,
                sorted,
                RequestTag {
                    id,
                    opcode: opcode::RANGE,
                },
            ))
    }

    /// Loads a get's value from disk in the background, and then retries the get.
    fn fetch(&mut self, mut get: Reads, key: Vec<u8>) {
        let load = self.in_flight.add(1, TASK_BYTES + 2 * key.len(), 0);
        let service = self.service.clone();
        let inbox = Arc::clone(&self.inbox);
        get.is_fetched = true;
        tokio::spawn(async move {
            service.fetch(key).await;
            let view = service.node.view();
            let term = service.term();
            inbox.deliver(load, Delivery::Reads(get, Ok(ReadView { view, term })));
        });
    }

    /// Continues the first unfinished range. Only one runs at a time, so that only one collects keys for
    /// sorting.
    fn resume_range(&mut self, budget: &mut PollBudget) {
        let Some(mut paused) = self.reads.ranges.pop_front() else {
            return;
        };
        let (tag, body) = paused.request.get(0);
        let start = self.out.bytes.len();
        let Ok(Request::Range(range)) = Request::decode(tag.opcode, body) else {
            return;
        };
        let piece = self.write_piece(tag.id, &paused.header, None, &range, &mut paused.position);
        paused.request.reply_bytes += self.out.bytes.len() - start;
        budget.charge(PollBudget::SCAN);
        match piece {
            Ok(false) => self.reads.ranges.push_front(paused),
            Ok(true) => self.finish_reads(&paused.request, None),
            Err(error) => self.refuse(tag, error),
        }
    }

    /// Adds the answered reads to the metrics. If they were slow, logs the slowest one.
    fn finish_reads(&mut self, reads: &Reads, error: Option<ApiError>) {
        let Some((started, ready)) = reads.times else {
            return;
        };
        let (RequestTag { opcode, .. }, body) = reads.get(reads.slowest.0);
        let took = started.elapsed();
        let metrics = &self.service.metrics;
        metrics
            .own()
            .observe_reads(&reads.kinds, took, error.is_none());
        if let Some(method) = Method::of_request(opcode, &[])
            && let Some(mut line) = self.service.slow_line(method, took)
            && let Ok(request) = Request::decode(opcode, body)
        {
            line.subject = Subject::of(&request);
            line.others = reads.requests.len() - 1;
            line.request_bytes = body.len();
            line.reply_bytes = reads.reply_bytes;
            line.error = error.map(|error| error.to_string());
            line.set_read(started, ready);
            self.report(line);
        }
    }
}
