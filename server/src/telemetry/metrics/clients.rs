//! The counters that each client request updates. Each thread has its own, so that no cache line
//! moves between the cores. A reader adds them up.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use varve_engine::buckets::absorb;

use super::{Calls, EtcdSnapshot, Histogram, HistogramSnapshot, Kind, Kinds, Method, add, get};

/// The counters of client requests, of one thread or of all.
#[derive(Debug, Default)]
pub struct ClientCounters {
    requests: [AtomicU64; Kind::ALL.len()],
    /// The durations of reads by kind, first the failed and then the successful ones.
    read_times: [[Histogram; Kind::ALL.len()]; 2],
    /// The durations of writes by kind, first the failed and then the successful ones.
    write_times: [[Histogram; Kind::ALL.len()]; 2],
    /// The counters of each method.
    pub calls: Calls,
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
    /// Total number of watch events that this member has sent to clients.
    pub events_sent: AtomicU64,
    /// Number of compares and reads in read-only transactions.
    pub(crate) read_txn_ranges: AtomicU64,
    /// Durations of range reads from the store. Each chunk of a large range counts separately.
    pub range_times: Histogram,
}

impl ClientCounters {
    /// Adds the counts of `other`.
    pub(super) fn absorb(&self, other: &Self) {
        for (own, other) in self.counters().zip(other.counters()) {
            absorb(own, other);
        }
        for (own, other) in self.histograms().zip(other.histograms()) {
            own.absorb(other);
        }
        self.calls.absorb(&other.calls);
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicU64> {
        self.requests.iter().chain([
            &self.failed,
            &self.proposals,
            &self.proposed_commands,
            &self.read_batches,
            &self.received_bytes,
            &self.sent_bytes,
            &self.events_sent,
            &self.read_txn_ranges,
        ])
    }

    fn histograms(&self) -> impl Iterator<Item = &Histogram> {
        let by_kind = self.read_times.iter().chain(&self.write_times).flatten();
        by_kind.chain([&self.range_times])
    }

    /// Counts received requests.
    pub(crate) fn count_requests(&self, kinds: &Kinds) {
        for (counter, count) in self.requests.iter().zip(kinds) {
            if *count > 0 {
                add(counter, u64::from(*count));
            }
        }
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

    /// Counts the reads of a transaction that only reads, as if its compares succeeded.
    pub(crate) fn count_read_txn(&self, txn: &varve_types::TxnRequest<'_>) {
        let ranges = txn.compare.len() + txn.success.len();
        add(&self.read_txn_ranges, ranges as u64);
    }

    /// Returns how many requests of a kind were received.
    pub fn requests(&self, kind: Kind) -> u64 {
        get(&self.requests[kind as usize])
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

#[cfg(test)]
mod tests {
    use super::super::{Call, Metrics};
    use super::*;

    #[test]
    fn the_total_has_the_counts_of_all_threads_also_of_those_that_have_ended() {
        let metrics = Metrics::default();
        let count = || {
            let own = metrics.own();
            own.counters().for_each(|counter| add(counter, 2));
            own.histograms()
                .for_each(|times| times.observe(Duration::from_micros(70), 1));
            drop(Call::stream(&metrics, Method::Watch));
        };
        count();
        std::thread::scope(|scope| drop([scope.spawn(count), scope.spawn(count)]));
        assert_eq!(get(&metrics.own().failed), 2);
        let total = metrics.total();
        assert!(total.counters().all(|counter| get(counter) == 6));
        assert!(total.histograms().all(|it| it.snapshot().sum_us == 210));
        let watches = total.calls.of(Method::Watch);
        assert_eq!([&watches.started, &watches.handled[0]].map(get), [3, 3]);
        assert_eq!(watches.times.snapshot().counts.iter().sum::<u64>(), 3);
    }
}
