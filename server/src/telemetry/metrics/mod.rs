//! Counters of the server. They are updated per batch where possible.

mod atomics;
mod calls;
mod clients;
mod histogram;
mod kind;
mod nodes;
mod peers;
pub mod text;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use thread_local::ThreadLocal;
use varve_engine::wal;
use varve_raft::LeaseTime;
use varve_types::ApiError;

pub(crate) use atomics::subtract;
pub use atomics::{add, get};
pub(crate) use calls::CODES;
pub use calls::{Call, Calls, Method, MethodCounters};
pub use clients::ClientCounters;
pub(crate) use histogram::BOUNDS_US;
pub(crate) use histogram::EtcdSnapshot;
pub use histogram::{Histogram, HistogramSnapshot};
pub use kind::{Kind, Kinds};
pub use nodes::{NodeCounters, NodeRequest, PeerRates, PeerTimes};
pub(crate) use peers::OpenGuard;
pub use peers::{Peer, Peers, Transfers};

/// The server's counters and gauges.
#[derive(Debug, Default)]
#[allow(missing_docs)] // `http::metrics_page` describes the other fields.
pub struct Metrics {
    clients: ThreadLocal<Arc<ClientCounters>>,
    pub(crate) auto_compaction: varve_engine::job::JobStatus,
    /// Number of open client connections.
    pub connections: AtomicU64,
    /// Client connections closed because of --max-connections.
    pub connections_refused: AtomicU64,
    pub memory_refusals: AtomicU64,
    /// Client connections closed because memory was scarce, and the client neither read a large
    /// reply nor finished a large request.
    pub stalled: AtomicU64,
    /// Malformed frames and requests.
    pub malformed: AtomicU64,
    pub watchers: AtomicU64,
    /// Number of open watch streams.
    pub watch_streams: AtomicU64,
    pub slow_watchers: AtomicU64,
    /// Number of store reads for watches whose events were not in memory.
    pub watch_store_reads: AtomicU64,
    /// Number of single-key reads whose value was not in memory, and was read from the disk on a blocking
    /// thread.
    pub cold_reads: AtomicU64,
    /// Number of connections that broke with a watch stream (index 0) or a lease keep-alive stream (index 1).
    pub broken_streams: [AtomicU64; 2],
    /// Durations of the snapshots that clients have read, in milliseconds.
    pub snapshot_ms: wal::Histogram,
    /// Durations of hashing the newest state, and of hashing the state at a revision.
    pub hash_times: [Histogram; 2],
    /// The number of renewed leases seen by this member.
    pub leases_renewed: AtomicU64,
    /// Requests that took longer than --warning-unary-request-duration. Those that arrived
    /// together count once.
    pub slow_requests: AtomicU64,
    pub peer_received_frames: AtomicU64,
    pub peer_sent_frames: AtomicU64,
    /// Bytes that compression has kept off the links to other members.
    pub peer_saved_bytes: AtomicU64,
    pub peer_times: PeerTimes,
    pub peer_rates: PeerRates,
    /// Connections refused on the peer port.
    pub peer_refused: AtomicU64,
    pub peers: Peers,
    /// Bytes of snapshots received from other members.
    pub snapshot_received_bytes: AtomicU64,
    /// Bytes of snapshots sent to other members.
    pub snapshot_sent_bytes: AtomicU64,
    /// Estimated seconds until the quota is used up, or `u64::MAX` if its use does not grow.
    pub quota_seconds_left: AtomicU64,
    /// The total number of successful health checks.
    pub health_success: AtomicU64,
    /// The total number of failed health checks.
    pub health_failures: AtomicU64,
    pub checks: CheckCounters,
    /// Refused promotions of learners, by the reason.
    failed_promotions: Mutex<BTreeMap<String, u64>>,
    pub nodes: NodeCounters,
}

impl Metrics {
    /// Returns the counters of client requests that this thread updates.
    pub fn own(&self) -> &Arc<ClientCounters> {
        self.clients.get_or_default()
    }

    /// Returns the counters of client requests, added up over all threads.
    pub fn total(&self) -> ClientCounters {
        let total = ClientCounters::default();
        self.clients.iter().for_each(|own| total.absorb(own));
        total
    }

    /// Counts keep-alives that found their lease.
    pub(crate) fn count_renewed(&self, times: &[LeaseTime]) {
        let renewed = times.iter().filter(|time| time.ttl > 0).count();
        add(&self.leases_renewed, renewed as u64);
    }

    /// Counts a failed promotion of a learner.
    pub(crate) fn count_failed_promotion(&self, reason: &ApiError) {
        let mut failed = self.failed_promotions.lock();
        *failed.entry(reason.to_string()).or_default() += 1;
    }

    /// Returns the number of failed promotions of learners, by reason.
    pub(crate) fn failed_promotions(&self) -> BTreeMap<String, u64> {
        self.failed_promotions.lock().clone()
    }
}

/// The outcome counters for the checks of `/livez` and `/readyz`.
#[derive(Debug, Default)]
pub struct CheckCounters(Mutex<BTreeMap<(&'static str, &'static str), [u64; 3]>>);

impl CheckCounters {
    /// Counts the outcome of a check.
    pub fn count(&self, probe: &'static str, check: &'static str, is_success: bool) {
        let mut checks = self.0.lock();
        let [last, successes, failures] = checks.entry((probe, check)).or_default();
        *last = u64::from(is_success);
        *(if is_success { successes } else { failures }) += 1;
    }

    /// Returns for each probe and check the last outcome, the successes and the failures.
    pub fn all(&self) -> BTreeMap<(&'static str, &'static str), [u64; 3]> {
        self.0.lock().clone()
    }
}
