//! A member watches its own disk: whether it is *stuck*, and how long its log writes take.
//!
//! Ticks, heartbeats and ReadIndex do not wait for the disk, so no other member would notice.
//!
//! | the disk is stuck if | for |
//! |---|---|
//! | log writes are in flight, and none completes | two election timeouts, at least 2 s |
//! | the store has no space for the next entry | an election timeout: a checkpoint may free some |
//! | entries wait for the applier, and it applies none | the timeout of a request: one entry can take long |
//! | the applier applies none, and the [backlog](super::backpressure) is at its limit | two election timeouts, at least 2 s: the member holds up the writes of others |
//!
//! Such a member reports that, and declines leadership. It does not stand for election if its log is
//! stuck, and later than the others if only its store is.
//!
//! It is *stalled* only if the others can go on without it. Until the disk makes progress again,
//! 1. a leader then [hands over](super::leadership);
//! 2. the member sends its clients to one that works. Keep-alives of leases go on, because they need
//!    no disk.
//!
//! If all disks pause, no member is better than another, so the leader stays and requests wait.

use std::collections::VecDeque;

use varve_engine::mutations::{Mutation, is_on};

use super::raft_node::RaftNode;
use crate::tuning::{STALL_ELECTION_TENTHS, WRITE_TIME_PERIODS};

/// The pending log writes and apply work, by which a stall is detected.
#[derive(Clone, Copy)]
pub(super) struct DiskWork {
    /// The number of log writes that are in flight.
    pub(super) writes: usize,
    pub(super) is_applying: bool,
    pub(super) is_at_limit: bool,
}

/// Tracks the progress of a member's log and store, to detect a stall.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The last tick at which the write-ahead log completed a write or was idle. Used to detect a stuck disk.
    log_since: u64,
    is_log_stuck: bool,
    /// The number of times that the disk got stuck: log writes were pending, and none completed within the
    /// timeout.
    stalls: u64,
    /// The last tick at which a committed entry was applied, or none was waiting. Used to detect a stuck
    /// store.
    store_since: u64,
    is_store_full: bool,
    is_store_stuck: bool,
    /// The last tick at which the disk worked, or the other members were no better off.
    level_at: u64,
    /// The number of ticks for which the member has been stalled, as of the last tick.
    stalled_for: Option<u64>,
    write_times: WriteTimes,
}

impl Health {
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stuck() && self.stalled_for.is_some()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.is_log_stuck || self.is_store_stuck
    }

    pub(super) fn is_log_stuck(&self) -> bool {
        self.is_log_stuck
    }

    pub(super) fn is_store_stuck(&self) -> bool {
        self.is_store_stuck
    }

    /// Returns whether the store has been full for so long that the waiting requests have timed out.
    pub(super) fn is_store_overdue(&self, raft: &RaftNode) -> bool {
        self.is_store_full && raft.tick - self.store_since >= raft.settings.request_timeout_ticks
    }

    pub(super) fn stalls(&self) -> u64 {
        self.stalls
    }

    /// Returns the number of ticks for which the member has been stalled.
    pub(super) fn stalled_for(&self) -> Option<u64> {
        self.stalled_for
    }

    /// Returns the number of ticks for which log writes have been in flight without any completing.
    pub(super) fn log_waited(&self, now: u64) -> u64 {
        now - self.log_since
    }

    /// Returns the recent log write latency, or `None` if there are too few samples.
    pub(super) fn write_micros(&self) -> Option<u64> {
        self.write_times.median
    }

    /// Notes that a log write completed.
    pub(super) fn written(&mut self, now: u64) {
        self.write_times.completed += 1;
        self.log_works(now);
    }

    fn log_works(&mut self, now: u64) {
        self.log_since = now;
        self.is_log_stuck = false;
    }

    /// Notes that entries were applied, or that none wait.
    pub(super) fn store_works(&mut self, now: u64) {
        self.store_since = now;
        self.is_store_full = false;
        self.is_store_stuck = false;
    }

    /// Notes that the applier waits for disk space.
    pub(super) fn store_is_full(&mut self) {
        self.is_store_full = true;
    }

    /// Checks whether the log and the store make progress. Runs once per tick.
    pub(super) fn tick(&mut self, raft: &RaftNode, work: DiskWork) {
        self.watch_log(raft, work);
        self.watch_store(raft, work);
        self.write_times.waited_micros += work.writes as u64 * raft.settings.tick_micros;
        if raft.tick.is_multiple_of(raft.settings.election_ticks) {
            self.write_times.end_period();
        }
    }

    /// Decides whether a stuck disk makes this member stalled. Runs after [`Health::tick`].
    pub(super) fn compare(&mut self, raft: &RaftNode, do_others_work: bool) {
        if !self.is_stuck() || !do_others_work {
            self.level_at = raft.tick;
        }
        let patience = raft.settings.election_tenths(STALL_ELECTION_TENTHS).max(1);
        self.stalled_for = (raft.tick - self.level_at).checked_sub(patience);
    }

    fn watch_log(&mut self, raft: &RaftNode, work: DiskWork) {
        if work.writes == 0 || is_on(Mutation::StuckDiskUnnoticed) {
            self.log_works(raft.tick);
        } else if self.log_waited(raft.tick) >= raft.settings.disk_limit_ticks {
            self.stalls += u64::from(!self.is_log_stuck);
            self.is_log_stuck = true;
        }
    }

    fn watch_store(&mut self, raft: &RaftNode, work: DiskWork) {
        if !work.is_applying || is_on(Mutation::FullLeaderLeads) {
            return self.store_works(raft.tick);
        }
        let limit = if self.is_store_full {
            raft.settings.election_ticks
        } else if work.is_at_limit {
            raft.settings.disk_limit_ticks
        } else {
            raft.settings.request_timeout_ticks
        };
        self.is_store_stuck |= raft.tick - self.store_since >= limit;
    }
}

/// Estimates log write latency without a clock: each tick adds its length once for each write in
/// flight.
#[derive(Debug, Default)]
struct WriteTimes {
    waited_micros: u64,
    completed: u64,
    /// The mean latency of log writes, in microseconds, for each recent period of one election timeout in
    /// which a write completed.
    means: VecDeque<u64>,
    /// The median of the recent periods' mean log write latencies, in microseconds, or `None` with too few
    /// samples. A single hang of the disk does not move it.
    median: Option<u64>,
}

impl WriteTimes {
    fn end_period(&mut self) {
        let Some(mean) = self.waited_micros.checked_div(self.completed) else {
            return;
        };
        self.waited_micros = 0;
        self.completed = 0;
        if self.means.len() == WRITE_TIME_PERIODS {
            self.means.pop_front();
        }
        self.means.push_back(mean);
        let mut sorted = Vec::from(self.means.clone());
        sorted.sort_unstable();
        // Until the list of periods is full, the missing ones count as having the lowest latency.
        let middle = sorted.len().checked_sub(WRITE_TIME_PERIODS.div_ceil(2));
        self.median = middle.map(|middle| sorted[middle]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_latency_reflects_a_slow_disk_but_not_a_single_hang() {
        let mut times = WriteTimes::default();
        for (waited_micros, completed, median) in [
            (900, 1, None),
            (0, 0, None),
            (20, 10, None),
            (30, 10, Some(2)),
            (500, 0, Some(2)),
            (400, 1, Some(3)),
            (10, 10, Some(3)),
            (500, 10, Some(3)),
            (600, 10, Some(50)),
        ] {
            times.waited_micros += waited_micros;
            times.completed += completed;
            times.end_period();
            assert_eq!(times.median, median, "{times:?}");
        }
    }
}
