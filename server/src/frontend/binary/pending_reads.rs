//! The reads of a connection that have no complete reply yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::mvcc::View;
use varve_protocol::Frame;
use varve_raft::BorrowedAuth;
use varve_types::ResponseHeader;

use super::limits::LimitShare;
use super::tag::RequestTag;
use crate::history::paging::ReplyProgress;
use crate::telemetry::metrics::{Kind, Kinds};

/// A batch of read requests that are answered from the same read view of the store.
#[derive(Default)]
pub(super) struct Reads {
    /// The batch's read requests, each as (request id, opcode, end offset of its encoded body in `bodies`).
    pub(super) requests: Vec<(u64, u8, usize)>,
    pub(super) bodies: Vec<u8>,
    pub(super) kinds: Kinds,
    /// Whether this read is a retry after its value was loaded from disk in the background, so that it is not
    /// deferred again.
    pub(super) is_fetched: bool,
    /// When this batch of reads began, and when it got its read view of the store.
    pub(super) times: Option<(Instant, Instant)>,
    /// The number of answered requests.
    pub(super) done: usize,
    /// The size in bytes of the replies to the answered requests.
    pub(super) reply_bytes: usize,
    /// The index and duration of the slowest request in this batch of reads.
    pub(super) slowest: (usize, Duration),
    /// The read view, response header and permissions with which this batch of reads is answered. They are
    /// dropped after each poll, so that a slow client pins no old pages; remaining reads get a newer view.
    pub(super) source: Option<(Arc<View>, ResponseHeader, Option<BorrowedAuth>)>,
}

impl Reads {
    pub(super) fn push(&mut self, frame: &Frame<'_>, kind: Kind) {
        if self.requests.is_empty() {
            // This capacity fits most batches and is still a small allocation.
            self.requests.reserve(32);
            self.bodies.reserve(1000);
        }
        self.bodies.extend_from_slice(frame.body);
        let header = frame.header;
        let body_end = self.bodies.len();
        self.requests
            .push((header.request_id, header.opcode, body_end));
        self.kinds[kind as usize] += 1;
    }

    /// Returns the next request as a batch of its own.
    pub(super) fn next_alone(&self) -> Self {
        let (RequestTag { id, opcode }, body) = self.get(self.done);
        Self {
            requests: vec![(id, opcode, body.len())],
            bodies: body.to_vec(),
            times: self.times,
            ..Self::default()
        }
    }

    /// Returns the tag and the body of the request at index `at`.
    pub(super) fn get(&self, at: usize) -> (RequestTag, &[u8]) {
        let start = at.checked_sub(1).map_or(0, |last| self.requests[last].2);
        let (id, opcode, end) = self.requests[at];
        (RequestTag { id, opcode }, &self.bodies[start..end])
    }
}

/// A range request whose reply is only partly sent.
pub(super) struct PausedRange {
    /// The paused range request, stored as a batch with one read.
    pub(super) request: Reads,
    pub(super) header: ResponseHeader,
    pub(super) position: ReplyProgress,
}

/// The reads of a connection that have a read view but are not completely answered.
#[derive(Default)]
pub(super) struct PendingReads {
    pub(super) batches: VecDeque<(Reads, LimitShare)>,
    pub(super) ranges: VecDeque<PausedRange>,
    /// Whether the connection's last time slice ran out with range reads still paused. One of them then
    /// resumes first in the next slice.
    pub(super) ranges_waited: bool,
}

impl PendingReads {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.ranges.is_empty()
    }

    /// Returns the bytes of memory held by keys that are buffered for sorted range replies.
    pub(super) fn held_bytes(&self) -> usize {
        let ranges = self.ranges.iter();
        ranges.map(|range| range.position.cursor.held_bytes()).sum()
    }

    /// Releases the views, so that old pages can be reused.
    pub(super) fn release(&mut self) {
        (self.batches.iter_mut()).for_each(|(reads, _)| reads.source = None);
    }
}
