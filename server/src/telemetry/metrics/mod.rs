//! Counters of the server. They are updated per batch where possible.

mod atomics;
mod calls;
mod histogram;
mod kind;
mod nodes;
mod peers;
pub mod text;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use varve_engine::wal;
use varve_raft::LeaseTime;
use varve_types::ApiError;

pub(crate) use atomics::subtract;
pub use atomics::{add, get};
pub(crate) use calls::CODES;
pub use calls::{Call, Calls, Method, MethodCounters};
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
    requests: [AtomicU64; Kind::ALL.len()],
    /// The durations of reads by kind, first the failed and then the successful ones.
    read_times: [[Histogram; Kind::ALL.len()]; 2],
    /// The durations of writes by kind, first the failed and then the successful ones.
    write_times: [[Histogram; Kind::ALL.len()]; 2],
    pub calls: Calls,
    pub(crate) auto_compaction: varve_engine::job::JobStatus,
    /// Requests answered with an error.
    pub failed: AtomicU64,
    /// Batches of writes proposed by connections.
    pub proposals: AtomicU64,
    /// Total number of client writes that this member has proposed to Raft. Each write in a batch counts.
    pub proposed_commands: AtomicU64,
    /// Total number of batches of linearizable client reads. Reads that arrive together form one batch.
    pub read_batches: AtomicU64,
    /// The total number of bytes received from clients.
    pub received_bytes: AtomicU64,
    /// The total number of bytes sent to clients.
    pub sent_bytes: AtomicU64,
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
    /// Total number of watch events that this member has sent to clients.
    pub events_sent: AtomicU64,
    /// Number of store reads for watches whose events were not in memory.
    pub watch_store_reads: AtomicU64,
    /// Number of single-key reads whose value was not in memory, and was read from the disk on a blocking
    /// thread.
    pub cold_reads: AtomicU64,
    /// Number of compares and reads in read-only transactions.
    pub(crate) read_txn_ranges: AtomicU64,
    /// Number of connections that broke with a watch stream (index 0) or a lease keep-alive stream (index 1).
    pub broken_streams: [AtomicU64; 2],
    /// Durations of range reads from the store. Each chunk of a large range counts separately.
    pub range_times: Histogram,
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
    /// Counts received requests.
    pub(crate) fn count_requests(&self, kinds: &Kinds) {
        for (counter, count) in self.requests.iter().zip(kinds) {
            if *count > 0 {
                counter.fetch_add(u64::from(*count), Ordering::Relaxed);
            }
        }
    }

    /// Counts requests that were answered after `elapsed`, as successful writes.
    pub fn observe(&self, kinds: &Kinds, elapsed: Duration) {
        self.observe_writes(kinds, elapsed, true);
    }

    /// Records the latency of writes that were answered after `elapsed`. `is_success` says whether
    /// they were committed.
    pub(crate) fn observe_writes(&self, kinds: &Kinds, elapsed: Duration, is_success: bool) {
        observe_kinds(&self.write_times[usize::from(is_success)], kinds, elapsed);
    }

    /// Counts reads that were answered after `elapsed`.
    pub(crate) fn observe_reads(&self, kinds: &Kinds, elapsed: Duration, is_success: bool) {
        observe_kinds(&self.read_times[usize::from(is_success)], kinds, elapsed);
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

    /// Counts the reads of a transaction that only reads, as if its compares succeeded.
    pub(crate) fn count_read_txn(&self, txn: &varve_types::TxnRequest<'_>) {
        let ranges = txn.compare.len() + txn.success.len();
        (self.read_txn_ranges).fetch_add(ranges as u64, Ordering::Relaxed);
    }

    /// Returns how many requests of a kind were received.
    pub fn requests(&self, kind: Kind) -> u64 {
        self.requests[kind as usize].load(Ordering::Relaxed)
    }

    /// Returns how long the requests of a method took.
    pub(crate) fn handling_times(&self, method: Method) -> HistogramSnapshot {
        if !method.is_kv() {
            let counters = self.calls.of(method);
            return HistogramSnapshot::sum([&counters.times, &counters.failed_times]);
        }
        HistogramSnapshot::sum(method.kinds().iter().flat_map(|kind| self.times_of(*kind)))
    }

    /// Returns how long the successful or the failed requests took, by etcd's name for their type.
    /// Types without such requests are left out.
    pub(crate) fn times_by_type(&self, is_success: bool) -> Vec<(&'static str, EtcdSnapshot)> {
        let read = |kind: Kind| &self.read_times[usize::from(is_success)][kind as usize];
        let write = |kind: Kind| &self.write_times[usize::from(is_success)][kind as usize];
        let ranges = [Kind::Range, Kind::SerializableRange];
        let of_keys = [
            ("Range", EtcdSnapshot::sum(ranges.map(read))),
            ("ReadonlyTxn", EtcdSnapshot::sum([read(Kind::Txn)])),
            ("Put", EtcdSnapshot::sum([write(Kind::Put)])),
            ("DeleteRange", EtcdSnapshot::sum([write(Kind::DeleteRange)])),
            ("Txn", EtcdSnapshot::sum([write(Kind::Txn)])),
            ("Compaction", EtcdSnapshot::sum([write(Kind::Compaction)])),
        ];
        let others = Method::ALL.iter().filter_map(|method| {
            let times = self.calls.of(*method).times_of(is_success);
            Some((method.request_type()?, EtcdSnapshot::sum([times])))
        });
        let all = of_keys.into_iter().chain(others);
        all.filter_map(|(name, times)| Some((name, times?)))
            .collect()
    }

    fn times_of(&self, kind: Kind) -> impl Iterator<Item = &Histogram> {
        let all = self.read_times.iter().chain(&self.write_times);
        all.map(move |times| &times[kind as usize])
    }

    /// Returns how long requests of a kind took.
    pub(crate) fn latency(&self, kind: Kind) -> HistogramSnapshot {
        HistogramSnapshot::sum(self.times_of(kind))
    }
}

fn observe_kinds(times: &[Histogram], kinds: &Kinds, elapsed: Duration) {
    for (histogram, count) in times.iter().zip(kinds) {
        histogram.observe(elapsed, u64::from(*count));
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
