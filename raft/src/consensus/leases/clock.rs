//! The clock by which leases age. It stands still during an outage, because no keep-alive gets through then.
//!
//! An *outage* is a silence that leads to an election or to isolation. A shorter silence only delays
//! expiries until it is over.
//!
//! Invariants:
//! 1. It is never faster than the member's ticks, so it can only make a lease expire later.
//! 2. Its time minus [`LeaseClock::held`] never decreases, so a lease is never renewed once its
//!    expiry is decided.

use varve_engine::mutations::{Mutation, is_on};

use crate::consensus::raft_node::RaftNode;
use crate::tuning::{
    ISOLATION_ELECTION_TENTHS, LEASE_GRACE_ELECTION_TENTHS, LEASE_HOLD_ELECTION_TENTHS,
};

/// Counts the ticks outside outages.
#[derive(Default)]
pub(super) struct LeaseClock {
    now: u64,
    held: u64,
    /// The ticks of the present silence that `now` includes. An outage takes them back.
    doubtful: u64,
    /// The term at `in_touch_at`.
    term: u64,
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

    /// Returns the number of ticks by which a leader delays lease expiry, because keep-alives may
    /// be queued behind a long message, or in a silent link.
    pub(super) fn held(&self) -> u64 {
        self.held + self.doubtful
    }

    fn is_in_grace(&self, raft: &RaftNode) -> bool {
        self.grace_until.is_some_and(|end| raft.tick < end)
    }

    /// Advances by one tick, except during an outage and in the grace period after a long one.
    pub(super) fn tick(&mut self, raft: &RaftNode) {
        let now = self.now;
        let decided = now - self.held();
        self.advance(raft);
        debug_assert!(self.now <= now + 1, "a lease would expire early");
        debug_assert!(
            self.now - self.held() >= decided,
            "an expired lease could be renewed"
        );
    }

    fn advance(&mut self, raft: &RaftNode) {
        let settings = &raft.settings;
        let silence = settings.silence_ticks();
        let gap = self.in_touch_at.map(|at| raft.tick - at);
        let isolation = settings.isolation_tenths(ISOLATION_ELECTION_TENTHS);
        let is_outage = raft.term() != self.term || gap.is_none_or(|it| silence + it >= isolation);
        if is_outage {
            self.now -= std::mem::take(&mut self.doubtful);
        }
        if !raft.hears_quorum(silence) && !is_on(Mutation::LeasesAgeWithoutQuorum) {
            if !is_outage && !self.is_in_grace(raft) {
                self.now += 1;
                self.doubtful += 1;
            }
            return;
        }
        self.doubtful = 0;
        self.term = raft.term();
        self.in_touch_at = Some(raft.tick);
        let was_long = is_outage && gap > Some(settings.election_ticks / 2);
        let grace = settings.isolation_tenths(LEASE_GRACE_ELECTION_TENTHS);
        // Without a gap between two grace periods, a link that flaps would stop the clock for good.
        let has_rested = self.grace_until.is_none_or(|end| end + grace <= raft.tick);
        if was_long && has_rested {
            self.grace_until = Some(raft.tick + grace);
        }
        if self.is_in_grace(raft) {
            return;
        }
        self.now += 1;
        let most = settings.isolation_tenths(LEASE_HOLD_ELECTION_TENTHS);
        if !raft.is_leader() || !raft.awaits_long_message(silence) {
            self.held = 0;
        } else if self.held < most || is_on(Mutation::LeasesHeldForEver) {
            self.held += 1;
        }
    }
}
