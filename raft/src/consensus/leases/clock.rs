//! The clock by which leases age. It stands still while keep-alives cannot get through: without a
//! quorum, and while a follower's may wait behind a long message on a narrow link.
//!
//! Invariant: it is never faster than the member's ticks, so it can only make a lease end later.

use varve_engine::mutations::{Mutation, is_on};

use crate::consensus::raft_node::RaftNode;
use crate::tuning::{LEASE_GRACE_ELECTION_TENTHS, LEASE_SILENCE_HEARTBEATS};

/// Counts the ticks in which this member was in touch with a quorum.
#[derive(Default)]
pub(super) struct LeaseClock {
    now: u64,
    /// The last tick at which this member was in touch with its leader or, as the leader, with a quorum.
    in_touch_at: Option<u64>,
    /// The tick at which the latest grace period ends. Leases do not age during this period after an
    /// outage.
    grace_until: Option<u64>,
}

impl LeaseClock {
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Advances by one tick, except during an outage and in the grace period after a long one.
    pub(super) fn tick(&mut self, raft: &RaftNode) {
        let settings = &raft.settings;
        let silence = LEASE_SILENCE_HEARTBEATS * settings.heartbeat_ticks;
        let silence = silence.min(settings.election_ticks);
        let is_blocked = raft.is_leader() && raft.awaits_long_message(silence);
        let is_in_touch = raft.hears_quorum(silence) && !is_blocked;
        if !is_in_touch && !is_on(Mutation::LeasesAgeWithoutQuorum) {
            return;
        }
        let was_long = |at| raft.tick - at > settings.election_ticks / 2;
        let grace = settings.isolation_tenths(LEASE_GRACE_ELECTION_TENTHS);
        // Without a rest between two grace periods, a link that flaps would stop the clock for good.
        let has_rested = self.grace_until.is_none_or(|end| end + grace <= raft.tick);
        if self.in_touch_at.replace(raft.tick).is_some_and(was_long) && has_rested {
            self.grace_until = Some(raft.tick + grace);
        }
        self.now += u64::from(self.grace_until.is_none_or(|end| end <= raft.tick));
    }
}
