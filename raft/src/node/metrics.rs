//! Metrics of a node. The server renders them.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use varve_engine::buckets::Buckets;
use varve_engine::job::JobStatus;
use varve_engine::wal;

/// Upper bounds of a histogram's buckets, in microseconds. One more bucket counts longer times.
pub const BUCKET_BOUNDS_US: [u64; 16] = [
    50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 204_800, 409_600,
    819_200, 1_638_400,
];

/// The operations that [`Metrics::operations`] distinguishes, with etcd's names.
pub const OPERATIONS: [&str; 7] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "Other",
];

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: Buckets<{ BUCKET_BOUNDS_US.len() + 1 }>,
}

impl Histogram {
    /// Counts one duration.
    pub fn observe(&self, duration: Duration) {
        self.observe_all(duration, 1);
    }

    /// Counts `count` equal durations.
    pub(crate) fn observe_all(&self, duration: Duration, count: u64) {
        self.buckets
            .add_duration(&BUCKET_BOUNDS_US, duration, count);
    }

    /// Returns the count of each bucket, not cumulated, and the sum of all durations in
    /// microseconds.
    pub fn snapshot(&self) -> (Vec<u64>, u64) {
        (self.buckets.counts().collect(), self.buckets.sum())
    }
}

/// Counters and gauges of one node. A proposal holds one or more commands of a client.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// Proposals of this member that wait for their answer.
    pub proposals_pending: AtomicU64,
    /// Linearizable reads that wait for their answer.
    pub reads_pending: AtomicU64,
    /// Index up to which entries are committed.
    pub committed_index: AtomicU64,
    /// Index up to which entries are applied and published.
    pub applied_index: AtomicU64,
    /// Proposals of this member that were applied.
    pub proposals_applied: AtomicU64,
    /// Proposals of this member that were refused or timed out.
    pub proposals_failed: AtomicU64,
    /// Commands applied, from all members.
    pub commands_applied: AtomicU64,
    /// Leases that were granted.
    pub leases_granted: AtomicU64,
    /// The TTLs of the granted leases, in seconds.
    pub lease_ttls: wal::Histogram,
    /// Leases that clients have revoked.
    pub leases_revoked: AtomicU64,
    /// Leases that expired because they were not renewed.
    pub leases_expired: AtomicU64,
    /// Leases that expired while this member was the leader.
    pub leases_expired_as_leader: AtomicU64,
    /// Bytes of keys and values that were put.
    pub put_bytes: AtomicU64,
    /// Applied puts, also those inside transactions.
    pub store_puts: AtomicU64,
    /// Applied deletions of a key or a range, also those inside transactions and those of leases.
    pub store_deletions: AtomicU64,
    /// Compares and reads inside applied transactions.
    pub store_ranges: AtomicU64,
    /// Applied commands that had several puts, deletions or reads.
    pub store_transactions: AtomicU64,
    /// The number of batches of committed entries that were applied to the store.
    pub batches_applied: AtomicU64,
    /// Leader changes that this member saw.
    pub leader_changes: AtomicU64,
    /// Timestamp of the last leader change, in milliseconds of Unix time.
    pub leader_since_ms: AtomicU64,
    /// Whether this member knows a leader.
    pub has_leader: AtomicBool,
    /// Whether this member leads.
    pub is_leader: AtomicBool,
    /// Number of consistency checks, which compare the members' state hashes, that this member started as
    /// leader.
    pub state_checks: AtomicU64,
    /// Number of replies to the consistency checks (state hash comparisons) that this member started as
    /// leader.
    pub state_answers: AtomicU64,
    /// How often this member, as the leader, received a peer's state hash and found that the members' hashes
    /// disagreed. One comparison can count once for each reply.
    pub state_mismatches: AtomicU64,
    /// ReadIndex requests to the leader.
    pub read_rounds: AtomicU64,
    /// ReadIndex requests of followers that this leader answered without a round of heartbeats.
    pub quick_reads: AtomicU64,
    /// How often this follower inferred that entries were committed, without waiting for the leader's commit
    /// index.
    pub early_commits: AtomicU64,
    /// Proposals of this member that were lost with a leader, and were sent to the next.
    pub proposals_repeated: AtomicU64,
    /// How often this member saw the leader's process go down, and skipped the election timeout.
    pub quick_elections: AtomicU64,
    /// Leadership transfers that this member started because another was healthier, faster or of higher
    /// priority.
    pub hand_overs: AtomicU64,
    /// Log bytes saved by compression.
    pub log_saved_bytes: AtomicU64,
    /// Puts whose value came in the log as a zstd frame.
    pub applied_frames: AtomicU64,
    /// Puts whose value came in the log as a delta.
    pub applied_deltas: AtomicU64,
    /// Transactions with compressed values whose compares failed.
    pub outdated_transactions: AtomicU64,
    /// Whether this member refuses requests because it is isolated from its cluster.
    pub is_isolated: AtomicBool,
    /// Reads that timed out or were refused.
    pub reads_failed: AtomicU64,
    /// ReadIndex requests that had no answer in time and were repeated.
    pub reads_slow: AtomicU64,
    /// How often this member, as the leader, sent heartbeats late because its Raft event loop was
    /// delayed.
    pub late_heartbeats: AtomicU64,
    /// Learners that were promoted while this member was the leader.
    pub promotions: AtomicU64,
    /// Milliseconds for which log writes have been pending without any completing. 0 if none is pending.
    pub log_waits_ms: AtomicU64,
    /// Whether the disk counts as stuck because no log write has completed in time.
    pub is_disk_stuck: AtomicBool,
    /// Whether writes that need space are refused: the alarm NOSPACE is on.
    pub is_quota_used_up: AtomicBool,
    /// How often history was compacted early to make room in the quota for new writes.
    pub early_compactions: AtomicU64,
    /// How often the disk got stuck.
    pub disk_stalls: AtomicU64,
    /// Durations of applying a batch.
    pub apply_duration: Histogram,
    /// The number of batches that took longer to apply than
    /// [`Config::slow_apply`](crate::Config::slow_apply).
    pub slow_applies: AtomicU64,
    /// Apply durations of commands, indexed by operation and then by outcome: 0 for success, 1 for failure.
    /// A batch's duration is divided equally among its commands.
    pub operations: [[Histogram; 2]; OPERATIONS.len()],
    /// The number of old key versions that compaction has removed from the store.
    pub compacted_changes: AtomicU64,
    /// Durations of the increments of history compaction. Each one pauses the applying of commands.
    pub compaction_pause: Histogram,
    /// Durations of whole compactions.
    pub compaction_duration: Histogram,
    /// When the last compaction finished, in seconds since 1970.
    pub last_compaction: AtomicU64,
    /// Durations of checkpoints.
    pub checkpoint_duration: Histogram,
    /// Durations in milliseconds of the vacuums that callers have requested.
    pub vacuum_ms: wal::Histogram,
    /// Snapshot transfers to other members that were started.
    pub snapshots_sent: AtomicU64,
    /// Snapshot transfers to other members that broke or were refused.
    pub snapshots_failed: AtomicU64,
    /// Snapshot transfers from other members that were resumed after a break.
    pub snapshots_resumed: AtomicU64,
    /// Whether a snapshot from another member is being installed.
    pub is_installing: AtomicBool,
    /// Snapshots from other members that this one installed.
    pub snapshots_received: AtomicU64,
    /// The status of the background job that checkpoints the store.
    pub checkpoint_job: JobStatus,
    /// The status of the background job that removes compacted history once no reader needs it.
    pub compaction_job: JobStatus,
    /// The status of the background job that vacuums the store, including garbage collection and
    /// truncation.
    pub vacuum_job: JobStatus,
    /// The status of the background job that compares this member's state hash with those of other members.
    pub comparison_job: JobStatus,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_counts_each_duration_in_the_first_bucket_whose_upper_bound_is_at_least_as_large()
    {
        let histogram = Histogram::default();
        for us in [0, 50, 51, 1_638_400, 1_638_401] {
            histogram.observe(Duration::from_micros(us));
        }
        let (counts, sum) = histogram.snapshot();
        assert_eq!(counts[0], 2);
        assert_eq!(counts[1], 1);
        assert_eq!(counts[15], 1);
        assert_eq!(counts[16], 1);
        assert_eq!(counts.iter().sum::<u64>(), 5);
        assert_eq!(sum, 50 + 51 + 1_638_400 + 1_638_401);
    }
}
