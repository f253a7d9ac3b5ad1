//! Groups the requests that arrive in one socket read into batches by type.

use varve_protocol::{Frame, FrameHeader, opcode};

use super::limits::LimitShare;
use super::pending_reads::Reads;
use super::tag::RequestTag;
use crate::service::Writes;
use crate::telemetry::audit::Pending;
use crate::telemetry::metrics::{Kind, Kinds};
use crate::telemetry::slow_log::Subject;

/// The requests that arrived in one socket read, grouped by type.
#[derive(Default)]
pub(super) struct Batches {
    pub(super) writes: Writes<BatchRequests>,
    /// Reads that must see every previously acknowledged write.
    pub(super) linearizable: Reads,
    /// Serializable reads, which are served from this member's possibly stale state.
    pub(super) local: Reads,
    /// The request id of each keep-alive.
    pub(super) keep_alive_requests: Vec<u64>,
    /// The lease of each keep-alive, in the order of `keep_alive_requests`.
    pub(super) keep_alive_leases: Vec<i64>,
    /// The number of requests of each kind that are neither reads nor writes, for the metrics.
    pub(super) others: Kinds,
    /// Whether the connection must start checking that this member's users and roles are up to
    /// date. This is set when requests are queued until they can be authorized.
    pub(super) must_confirm: bool,
}

impl Batches {
    /// Creates empty batches for the requests in `input_bytes` bytes of input.
    pub(super) fn new(input_bytes: usize) -> Self {
        let mut batches = Self::default();
        batches.writes.size_hint = input_bytes;
        batches
    }

    pub(super) fn push_read(&mut self, frame: &Frame<'_>, kind: Kind, is_local: bool) {
        if is_local {
            self.local.push(frame, kind);
        } else {
            self.linearizable.push(frame, kind);
        }
    }
}

/// A request whose permission check is deferred until this member's users and roles are known to be
/// up to date.
pub(super) struct Unconfirmed {
    pub(super) header: FrameHeader,
    pub(super) body: Vec<u8>,
    /// The audit log record of a request that awaits authorization. It is written only if the request ends
    /// without being executed.
    pub(super) pending: Option<Pending>,
    pub(super) load: LimitShare,
}

/// Returns whether the connection's own task answers requests with this opcode. Other requests get
/// a separate task.
pub(super) fn is_batched(opcode: u8) -> bool {
    use opcode::*;
    matches!(
        opcode,
        RANGE | PUT | DELETE_RANGE | TXN | COMPACTION | HELLO | PING
    ) || matches!(opcode, LEASE_GRANT | LEASE_REVOKE | LEASE_KEEP_ALIVE)
        || matches!(opcode, WATCH..=WATCH_CREDIT | SNAPSHOT_CREDIT | WAIT_CANCEL)
}

/// The requests of a batch.
#[derive(Default)]
pub(super) struct BatchRequests {
    /// The tag that identifies each request in the batch, with its unwritten audit log record, if any.
    pub(super) requests: Vec<(RequestTag, Option<Box<Pending>>)>,
    /// The key range of the batch's first request, for the slow request log.
    pub(super) subject: Subject,
    pub(super) load: LimitShare,
}
