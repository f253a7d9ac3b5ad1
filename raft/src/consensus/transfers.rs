//! Keeps the part of the log that other members still need.
//!
//! A checkpoint makes the log before it unnecessary for this member. But followers that lag a
//! little still need that log, and so do members that are being sent a snapshot. If the log were
//! truncated as usual, the entries after the snapshot could be gone by the end of a long transfer.
//! The receiver would then need another snapshot, and might never catch up.
//!
//! A member with a full disk keeps nothing for others, because it could take no more writes, not
//! even the deletions that free space. Only a leader first waits briefly, so that the others can
//! get the entries that they lack.

use std::collections::BTreeMap;

use varve_engine::wal::Lsn;

use super::raft_node::RaftNode;
use crate::tuning::{
    FULL_DISK_HOLD_ELECTION_TIMEOUTS, LOG_HOLD_ELECTION_TIMEOUTS, SINGLE_MEMBER_CATCHUP_DIVISOR,
    TRANSFER_CATCHUP_FACTOR,
};

struct Transfer {
    /// The log index up to which the snapshot's receiver has, or is being sent, all data. The log retains
    /// the entries after it.
    index: u64,
    /// The tick at which the leader stops retaining log entries for the snapshot's receiver. `None` while
    /// the transfer is in progress.
    until: Option<u64>,
}

/// The leader's snapshot transfers, for whose receivers it retains log entries.
pub(super) struct Transfers {
    by_member: BTreeMap<u64, Transfer>,
    hold_ticks: u64,
    /// The end of the oldest log segment, and the tick at which a full disk first needed its space.
    wanted_segment: Option<(Lsn, u64)>,
}

impl Transfers {
    /// Creates the state without transfers. `election_ticks` is the election timeout.
    pub(super) fn new(election_ticks: u64) -> Self {
        Self {
            by_member: BTreeMap::new(),
            hold_ticks: LOG_HOLD_ELECTION_TIMEOUTS * election_ticks,
            wanted_segment: None,
        }
    }

    /// Records the start or resumption of a snapshot transfer to member `to`. The snapshot covers
    /// at least the entries up to `index`.
    pub(super) fn started(&mut self, to: u64, index: u64) {
        let transfer = self
            .by_member
            .entry(to)
            .or_insert(Transfer { index, until: None });
        transfer.index = transfer.index.min(index);
        transfer.until = None;
    }

    /// Records that the snapshot transfer to member `to` has finished or was interrupted.
    pub(super) fn ended(&mut self, to: u64, tick: u64) {
        if let Some(transfer) = self.by_member.get_mut(&to) {
            transfer.until = Some(tick + self.hold_ticks);
        }
    }

    /// Returns the index after which receivers of snapshots still need the log. `matched` returns a
    /// member's last replicated index, or `None` if it was removed.
    fn needed_after(&mut self, matched: impl Fn(u64) -> Option<u64>, tick: u64) -> Option<u64> {
        let hold_ticks = self.hold_ticks;
        self.by_member.retain(|id, transfer| {
            let Some(matched) = matched(*id) else {
                return false;
            };
            if matched > transfer.index {
                transfer.index = matched;
                transfer.until = transfer.until.map(|_| tick + hold_ticks);
            }
            transfer.until.is_none_or(|until| tick < until)
        });
        self.by_member.values().map(|transfer| transfer.index).min()
    }

    /// Returns the last entry that the log may release after a checkpoint up to `durable`.
    pub(super) fn releasable(&mut self, raft: &RaftNode, durable: u64) -> u64 {
        let durable = durable.min(raft.applied).min(raft.whole_log().applied);
        let log = raft.log();
        let settings = &raft.settings;
        let part = match raft.membership.members().count() {
            1 => SINGLE_MEMBER_CATCHUP_DIVISOR,
            _ => 1,
        };
        let for_followers = durable
            .saturating_sub(settings.catchup_entries)
            .max(log.index_with_bytes(durable, settings.catchup_bytes / part));
        if !raft.is_leader() {
            self.by_member.clear();
        }
        let progress = raft.tracker();
        let matched = |id| progress.get(id).map(|progress| progress.matched);
        match self.needed_after(matched, raft.tick) {
            Some(needed) if needed < for_followers => {
                let most = settings.catchup_bytes * TRANSFER_CATCHUP_FACTOR;
                let oldest = log.index_with_bytes(durable, most);
                if oldest > needed {
                    tracing::warn!(
                        "over {most} bytes were logged while a member gets a snapshot, so it will \
                         need another one; raise --snapshot-rate-limit-mib, or write less"
                    );
                }
                needed.max(oldest)
            }
            _ => for_followers,
        }
    }

    /// Returns the last entry that the log may release on a full disk, with a checkpoint up to `durable`.
    /// The oldest segment ends at `segment_end`.
    pub(super) fn releasable_when_full(
        &mut self,
        raft: &RaftNode,
        durable: u64,
        segment_end: Lsn,
    ) -> u64 {
        let durable = durable.min(raft.applied).min(raft.whole_log().applied);
        self.wanted_segment.take_if(|(end, _)| *end != segment_end);
        let (_, since) = *self.wanted_segment.get_or_insert((segment_end, raft.tick));
        let hold_ticks = FULL_DISK_HOLD_ELECTION_TIMEOUTS * raft.settings.election_ticks;
        if !raft.is_leader() || raft.tick - since >= hold_ticks {
            return durable;
        }
        // A member that needs a snapshot anyway gains nothing from the log.
        let first = raft.log().first();
        let matched = raft.tracker().iter().map(|(_, progress)| progress.matched);
        matched
            .filter(|index| index + 1 >= first)
            .fold(durable, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_retained_until_a_snapshots_receiver_catches_up_times_out_or_is_removed() {
        let mut transfers = Transfers::new(10);
        let behind = |_| Some(0);
        assert_eq!(transfers.needed_after(behind, 0), None);
        transfers.started(2, 100);
        transfers.started(3, 50);
        transfers.started(3, 70);
        assert_eq!(transfers.needed_after(behind, 9_000), Some(50));
        transfers.ended(3, 9_000);
        assert_eq!(transfers.needed_after(behind, 10_199), Some(50));
        // The member makes progress, so its timeout restarts.
        let ahead = |id| Some(if id == 3 { 60 } else { 0 });
        assert_eq!(transfers.needed_after(ahead, 10_199), Some(60));
        assert_eq!(transfers.needed_after(ahead, 11_398), Some(60));
        assert_eq!(transfers.needed_after(ahead, 11_399), Some(100));
        assert_eq!(transfers.needed_after(|_| None, 11_400), None);
    }
}
