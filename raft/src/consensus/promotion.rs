//! Promotes learners that have caught up.
//!
//! A leader watches the progress of each learner in rounds (Raft thesis, 4.2.1): a round brings the
//! learner to where the leader's log ended when the round began. A round that took less than an
//! election timeout shows that the learner keeps up: once it votes, the cluster would wait for it
//! no longer than for an election. After two such rounds in a row, and with the learner in sync,
//! the leader proposes the promotion. The promotion is validated as if a client had requested it.

use std::collections::BTreeMap;

use super::raft_node::RaftNode;
use crate::tuning::PROMOTION_ROUNDS;

/// The progress of one learner.
#[derive(Debug, Clone, Copy)]
struct CatchUp {
    /// The index that the learner must reach in this catch-up round: the leader's last index at its start.
    goal: u64,
    /// The tick at which the learner's current catch-up round began.
    since: u64,
    /// The number of consecutive catch-up rounds that were shorter than an election timeout.
    rounds: u32,
}

/// The leader's record of each learner's catch-up progress.
#[derive(Debug, Default)]
pub(super) struct Promotions {
    learners: BTreeMap<u64, CatchUp>,
}

impl Promotions {
    /// Notes each learner's progress, once a tick. Returns those that have caught up.
    pub(super) fn tick(&mut self, raft: &RaftNode) -> Vec<u64> {
        if !raft.is_leader() {
            self.learners.clear();
            return Vec::new();
        }
        let learners = raft.membership.members();
        let learners = learners.filter(|member| member.is_learner && member.is_promotable);
        let mut ids: Vec<u64> = learners.map(|member| member.id).collect();
        self.learners.retain(|id, _| ids.contains(id));
        ids.retain(|id| {
            let progress = raft.progress(*id);
            let matched = progress.map_or(0, |progress| progress.matched);
            let last = raft.last_index();
            let election = raft.settings.election_ticks;
            matched > 0 && self.note(*id, matched, last, raft.tick, election)
        });
        ids
    }

    /// Records that a learner has the log up to index `matched`, while the leader's log ends at
    /// `last`. Returns whether the learner has caught up.
    fn note(&mut self, id: u64, matched: u64, last: u64, tick: u64, election: u64) -> bool {
        let progress = self.learners.entry(id).or_insert(CatchUp {
            goal: last,
            since: tick,
            rounds: 0,
        });
        if matched >= progress.goal && tick > progress.since {
            let is_short = tick - progress.since < election;
            progress.rounds = if is_short { progress.rounds + 1 } else { 0 };
            progress.goal = last;
            progress.since = tick;
        }
        progress.rounds >= PROMOTION_ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_is_promotable_after_two_consecutive_catch_up_rounds_each_under_an_election_timeout()
     {
        let mut promotions = Promotions::default();
        let mut note = |matched, last, tick| promotions.note(1, matched, last, tick, 100);
        // The first round brings 1000 entries and takes as long as an election.
        assert!(!note(10, 1000, 0));
        assert!(!note(999, 2000, 99));
        assert!(!note(1000, 2000, 100));
        // The next round is short, but the one after it is not. Two short rounds in a row come only
        // after that.
        assert!(!note(2000, 2500, 199));
        assert!(!note(2500, 2600, 299));
        assert!(!note(2600, 2700, 310));
        assert!(note(2700, 2800, 320));
    }
}
