//! Early commit: a follower commits an entry without waiting for the leader to do so.
//!
//! # Rules
//! 1. A leader announces its term and its durable index to each voter with which it forms a
//!    quorum. It does so only if it has applied every change of the membership in its log.
//! 2. A follower in that term takes the lower of the announced index and its own durable index.
//!    It commits up to there if its entry there has that term.
//!
//! Leader and follower then have the entry on disk, and both got it before they voted in any later
//! term. That is Raft's condition for a commit. The only difference is that the follower observes
//! the condition, not the leader.
//!
//! # Abstractions
//! A leader announces to all such voters in one step. A follower may act on any index up to the
//! announced one. That covers earlier announcements, and an announcement that the follower keeps
//! until its next sync.

use crate::log::{Index, Term};
use crate::members::MemberId;
use crate::scenario::{Guard, Rules};
use crate::state::State;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum EarlyCommitStep {
    /// A leader tells its followers that its log is durable up to `index`.
    Announce { leader: MemberId, index: Index },
    /// A follower commits early, using the durable index that the leader of `term` announced.
    CommitEarly {
        member: MemberId,
        term: Term,
        index: Index,
    },
}

impl State {
    pub(crate) fn offer_early_commit_steps(
        &self,
        rules: &Rules,
        offer: &mut impl FnMut(EarlyCommitStep),
    ) {
        for leader in self.leaders() {
            if let Some(index) = self.index_to_announce(rules, leader) {
                offer(EarlyCommitStep::Announce { leader, index });
            }
        }
        for member in rules.scenario.membership.ids() {
            for term in 1..=self.members[member].term {
                for index in 1..=self.members[member].announced[term] {
                    if self.may_commit_early(rules, member, term, index) {
                        offer(EarlyCommitStep::CommitEarly {
                            member,
                            term,
                            index,
                        });
                    }
                }
            }
        }
    }

    fn index_to_announce(&self, rules: &Rules, leader: MemberId) -> Option<Index> {
        let own = &self.members[leader];
        let index = if rules.has(Guard::AnnounceOnlyDurable) {
            own.durable
        } else {
            own.log.last_index()
        };
        let is_settled = !self.has_unapplied_change(leader);
        rules
            .passes(Guard::AnnounceWithoutPendingChange, is_settled)
            .then_some(index)
    }

    fn may_announce_to(&self, rules: &Rules, leader: MemberId, follower: MemberId) -> bool {
        let voters = self.voters(leader);
        follower != leader
            && voters.contains(leader)
            && rules.passes(Guard::AnnounceOnlyToVoters, voters.contains(follower))
            && rules.passes(Guard::AnnouncePairIsQuorum, voters.two_are_a_quorum())
    }

    fn may_commit_early(&self, rules: &Rules, id: MemberId, term: Term, index: Index) -> bool {
        let own = &self.members[id];
        !own.leads
            && index <= own.log.last_index()
            && rules.passes(Guard::EarlyCommitTermsEqual, own.term == term)
            && rules.passes(Guard::EarlyCommitOnlyDurable, index <= own.durable)
            && rules.passes(
                Guard::EarlyCommitEntryHasTerm,
                own.log.term_at(index) == term,
            )
    }

    pub(crate) fn take_early_commit_step(&mut self, rules: &Rules, step: EarlyCommitStep) {
        match step {
            EarlyCommitStep::Announce { leader, index } => {
                let term = self.members[leader].term;
                for follower in rules.scenario.membership.ids() {
                    if self.may_announce_to(rules, leader, follower) {
                        self.members[follower].announced[term] = index;
                    }
                }
            }
            EarlyCommitStep::CommitEarly { member, index, .. } => self.commit(member, index),
        }
    }
}
