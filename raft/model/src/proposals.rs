//! Proposals that their member sends again once they are certainly lost.
//!
//! # Rules
//! 1. A proposal is bound to the term in which its member sent it. Only the leader of that term
//!    appends it, and nobody forwards it.
//! 2. The transport delivers each copy at most once, and arbitrarily late.
//! 3. If the member applies an entry of a later term and has not found the proposal among the
//!    applied entries, it sends the proposal again, bound to its present term. Terms in a log never
//!    fall, so the earlier copy can no longer be committed.
//! 4. If the member installs a snapshot of the proposal's term or a later one, it never sends the
//!    proposal again. The snapshot may contain it.
//! 5. A crash of the member forgets the proposal.
//!
//! # Abstractions
//! Proposals do not influence each other, so the model follows one. A member installs snapshots
//! only while it waits for that proposal. For all other rules, a snapshot is a series of appends.

use crate::log::{Index, Log, Payload, Term};
use crate::members::MemberId;
use crate::scenario::{Guard, Rules};
use crate::state::State;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
pub(crate) struct Proposal {
    /// The term in which the proposal was first sent, or 0 before that.
    first_term: Term,
    /// Bit set of terms: bit `t` is set while a copy of the proposal sent in term `t` is in the network.
    in_flight: u8,
}

/// The retry state of the member that has sent the modeled client proposal and waits for its
/// commit.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Waiter {
    /// The term in which the member last sent the proposal.
    term: Term,
    /// The index of the last snapshot that the proposing member installed while it waited, or 0. It cannot
    /// tell whether its proposal is among the entries that the snapshot covers.
    snapshot: Index,
}

/// Returns the indexes of all copies of the proposal in a log.
pub(crate) fn copies_in(log: Log) -> impl Iterator<Item = Index> {
    let repeated = log.indexes_of(Payload::RepeatedProposal);
    log.indexes_of(Payload::Proposal).chain(repeated)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ProposalStep {
    /// A member sends a copy of the proposal, which only the leader of its current term may append.
    Send { member: MemberId },
    /// The copy of the proposal that was sent in `term` reaches a leader, which appends it.
    Deliver { leader: MemberId, term: Term },
    /// The member that waits for its proposal installs a snapshot from the leader of its term.
    InstallSnapshot { member: MemberId, index: Index },
}

impl State {
    pub(crate) fn offer_proposal_steps(&self, rules: &Rules, offer: &mut impl FnMut(ProposalStep)) {
        if self.proposal.first_term == 0 {
            for member in rules.scenario.membership.ids() {
                offer(ProposalStep::Send { member });
            }
        }
        for term in (1..=self.last_term).filter(|term| self.proposal.in_flight & 1 << term != 0) {
            for leader in self.leaders() {
                if rules.passes(
                    Guard::ProposalBoundToTerm,
                    self.members[leader].term == term,
                ) {
                    offer(ProposalStep::Deliver { leader, term });
                }
            }
        }
        for member in rules.scenario.membership.ids() {
            let Some(waiter) = self.members[member].waiter else {
                continue;
            };
            if self.may_repeat(rules, member, waiter) {
                offer(ProposalStep::Send { member });
            }
            let own = &self.members[member];
            let sent = self.sent[own.term];
            // raft-rs ignores a snapshot whose last entry is in the log already.
            for index in own.log.common_index(sent) + 1..=sent.common_index(self.history.committed)
            {
                offer(ProposalStep::InstallSnapshot { member, index });
            }
        }
    }

    fn may_repeat(&self, rules: &Rules, id: MemberId, waiter: Waiter) -> bool {
        let log = self.applicable(id);
        let later_entry = (1..=log.last_index()).find(|&index| log.term_at(index) > waiter.term);
        // The member decides whether to resend when it applies the first entry of a later term, so
        // the entries after that one do not count.
        let applied = later_entry.map_or(log, |index| log.prefix(index));
        let has_met_it = copies_in(applied).any(|index| index > waiter.snapshot);
        let is_in_later_term = self.members[id].term > waiter.term;
        is_in_later_term
            && !has_met_it
            && rules.passes(Guard::RepeatAfterLaterCommit, later_entry.is_some())
    }

    pub(crate) fn take_proposal_step(&mut self, rules: &Rules, step: ProposalStep) {
        match step {
            ProposalStep::Send { member } => self.send_proposal(member),
            ProposalStep::Deliver { leader, term } => {
                self.proposal.in_flight &= !(1 << term);
                let payload = if term == self.proposal.first_term {
                    Payload::Proposal
                } else {
                    Payload::RepeatedProposal
                };
                self.append_as_leader(leader, payload);
            }
            ProposalStep::InstallSnapshot { member, index } => {
                self.install_snapshot(rules, member, index);
            }
        }
    }

    fn send_proposal(&mut self, member: MemberId) {
        let term = self.members[member].term;
        let proposal = &mut self.proposal;
        if proposal.first_term == 0 {
            proposal.first_term = term;
        }
        proposal.in_flight |= 1 << term;
        let waiter = &mut self.members[member].waiter;
        let snapshot = waiter.map_or(0, |waiter| waiter.snapshot);
        *waiter = Some(Waiter { term, snapshot });
    }

    fn install_snapshot(&mut self, rules: &Rules, id: MemberId, index: Index) {
        let snapshot = self.history.committed.prefix(index);
        self.members[id].log = snapshot;
        self.members[id].has_applied_change = snapshot.contains(Payload::Change);
        self.sync(id, index);
        if let Some(waiter) = &mut self.members[id].waiter {
            waiter.snapshot = index;
            let may_contain_it = snapshot.last_term() >= waiter.term;
            if may_contain_it && rules.has(Guard::NoRepeatAfterSnapshot) {
                self.members[id].waiter = None;
            }
        }
    }
}
