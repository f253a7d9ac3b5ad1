//! Notices that a leader loses its quorum again and again, each time too briefly for an election.
//!
//! All writes wait during such a loss of the quorum (a lapse), and leases do not age. So for a
//! while the leader reports one working link fewer than it really has. The policy then moves
//! leadership to a member that has as many real links as the leader, but not to one with fewer. If
//! the links of all members flap, each of them hands over once. They then all report a link too
//! few, and none is preferred until that penalty expires.

use std::collections::VecDeque;

use crate::consensus::raft_node::RaftNode;
use crate::tuning::{
    FLAPPING_ELECTION_TENTHS, FLAPPING_LAPSES, LAPSE_ELECTION_TENTHS, LAPSE_WINDOW_ELECTION_TENTHS,
};

/// Tracks how often a member has briefly lost its quorum while it was the leader.
#[derive(Default)]
pub(super) struct Flapping {
    /// Whether the other voters were a working quorum at some time since this leader last lost its
    /// quorum.
    have_others_served: bool,
    /// The ticks at which this leader recently lost its quorum.
    lapses: VecDeque<u64>,
    /// The tick until which this member's links count as flapping.
    until: u64,
}

impl Flapping {
    /// Observes one tick of a leader. A quorum loss counts only if the other voters could have
    /// formed a quorum without this member.
    pub(super) fn watch(&mut self, raft: &RaftNode, others_serve: bool) {
        let settings = &raft.settings;
        let least = settings.isolation_tenths(LAPSE_ELECTION_TENTHS);
        if raft.hears_quorum(settings.silence_ticks().max(least)) {
            self.have_others_served |= others_serve;
            return;
        }
        if !std::mem::take(&mut self.have_others_served) {
            return;
        }
        let window = settings.isolation_tenths(LAPSE_WINDOW_ELECTION_TENTHS);
        self.lapses.retain(|at| raft.tick < at + window);
        self.lapses.push_back(raft.tick);
        if self.lapses.len() >= FLAPPING_LAPSES {
            self.until = raft.tick + settings.isolation_tenths(FLAPPING_ELECTION_TENTHS);
        }
    }

    pub(super) fn is_on(&self, raft: &RaftNode) -> bool {
        raft.tick < self.until
    }
}
