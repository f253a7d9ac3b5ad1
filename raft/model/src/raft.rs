//! Raft as raft-rs implements it and Varve drives it.
//!
//! # Rules
//! 1. Any voter may stand for election at any time. That covers timeouts, hand-overs and the
//!    election after a broken connection.
//! 2. A vote is sent only after the term, the vote and all earlier log writes are durable.
//! 3. A leader sends entries before they are durable in its own log. Each member counts for a
//!    commit only after its sync, the leader too.
//! 4. A member's configuration changes when it applies the change.
//! 5. A crash loses the entries that are not durable, the leadership and the applied change.
//!
//! # Abstractions
//! - An election is one step, at the moment of the deciding vote. So the model assumes that a term
//!   has one leader. With four voters, it leaves out steps between the votes of two members.
//! - A failed election takes no step and no term. It only makes members ignore older leaders,
//!   as a loss of messages does.
//! - A new term and the removal of conflicting entries are durable at once. If a crash undoes them,
//!   the member is in the same state as if the message that caused them had been lost.
//! - A crashed leader may get its own lost entries back, like any follower of its term. That
//!   only adds behaviour.
//! - A member may campaign with a committed change that it has not applied. raft-rs forbids that,
//!   but it takes a second change to do harm.

use crate::log::{Index, Payload, Term};
use crate::members::{MemberId, MemberSet};
use crate::scenario::Rules;
use crate::state::State;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RaftStep {
    /// A candidate wins the next term.
    Elect { leader: MemberId, by: MemberSet },
    /// A member learns of a later term.
    LearnTerm { member: MemberId, term: Term },
    /// A leader appends a write.
    Write { leader: MemberId },
    /// A leader appends the change of the membership.
    ProposeChange { leader: MemberId },
    /// A follower takes the next entry from the leader of its term.
    Append { member: MemberId, index: Index },
    /// One more entry becomes durable, and the member acknowledges it.
    Sync { member: MemberId, index: Index },
    /// A leader has the acknowledgements of a quorum for an entry of its term.
    Commit { leader: MemberId, index: Index },
    /// A member applies the change of the membership.
    ApplyChange { member: MemberId },
    /// A member crashes and starts again.
    Crash { member: MemberId },
}

impl State {
    /// Returns the state right after the first election.
    pub(crate) fn with_first_leader(rules: &Rules, leader: MemberId) -> Self {
        let mut state = Self::default();
        let membership = rules.scenario.membership;
        for id in membership.ids() {
            state.members[id].votes_before = membership.votes_before(id);
            state.members[id].votes_after = membership.votes_after(id);
        }
        state.elect(leader, membership.ids().collect());
        state
    }

    pub(crate) fn offer_raft_steps(&self, rules: &Rules, offer: &mut impl FnMut(RaftStep)) {
        for member in rules.scenario.membership.ids() {
            self.offer_elections(rules, member, offer);
            self.offer_member_steps(member, offer);
        }
        for leader in self.leaders() {
            self.offer_leader_steps(rules, leader, offer);
        }
    }

    fn offer_elections(&self, rules: &Rules, leader: MemberId, offer: &mut impl FnMut(RaftStep)) {
        if self.last_term == rules.scenario.terms {
            return;
        }
        let log = self.members[leader].log;
        let grants_vote = |voter: MemberId| log.is_up_to_date_for(self.members[voter].log);
        for by in self.voters(leader).quorums() {
            if by.contains(leader) && by.ids().all(grants_vote) {
                offer(RaftStep::Elect { leader, by });
            }
        }
    }

    fn offer_member_steps(&self, member: MemberId, offer: &mut impl FnMut(RaftStep)) {
        let own = &self.members[member];
        for term in own.term + 1..=self.last_term {
            offer(RaftStep::LearnTerm { member, term });
        }
        let sent = self.sent[own.term];
        if !own.log.starts_with(sent) {
            let index = own.log.common_index(sent) + 1;
            offer(RaftStep::Append { member, index });
        }
        if own.durable < own.log.last_index() {
            let index = own.durable + 1;
            offer(RaftStep::Sync { member, index });
        }
        if !own.has_applied_change && self.applicable(member).contains(Payload::Change) {
            offer(RaftStep::ApplyChange { member });
        }
        offer(RaftStep::Crash { member });
    }

    fn offer_leader_steps(
        &self,
        rules: &Rules,
        leader: MemberId,
        offer: &mut impl FnMut(RaftStep),
    ) {
        let own = &self.members[leader];
        if self.writes < rules.scenario.writes {
            offer(RaftStep::Write { leader });
        }
        if rules.scenario.membership.can_change() && !own.log.contains(Payload::Change) {
            offer(RaftStep::ProposeChange { leader });
        }

        let voters = self.voters(leader);
        for index in own.commit + 1..=own.log.last_index() {
            let has_quorum =
                voters.has_quorum(|id| self.members[id].acknowledged[own.term] >= index);
            if has_quorum && own.log.term_at(index) == own.term {
                offer(RaftStep::Commit { leader, index });
            }
        }
    }

    pub(crate) fn take_raft_step(&mut self, step: RaftStep) {
        match step {
            RaftStep::Elect { leader, by } => self.elect(leader, by),
            RaftStep::LearnTerm { member, term } => self.enter_term(member, term),
            RaftStep::Write { leader } => {
                self.writes += 1;
                self.append_as_leader(leader, Payload::Write);
            }
            RaftStep::ProposeChange { leader } => self.append_as_leader(leader, Payload::Change),
            RaftStep::Append { member, index } => self.append_as_follower(member, index),
            RaftStep::Sync { member, index } => self.sync(member, index),
            RaftStep::Commit { leader, index } => {
                self.members[leader].commit = index;
                self.commit(leader, index);
            }
            RaftStep::ApplyChange { member } => self.members[member].has_applied_change = true,
            RaftStep::Crash { member } => self.crash(member),
        }
    }

    fn elect(&mut self, leader: MemberId, voters: MemberSet) {
        self.last_term += 1;
        for id in voters.ids() {
            self.sync_whole_log(id);
            self.enter_term(id, self.last_term);
        }
        self.members[leader].leads = true;
        self.append_as_leader(leader, Payload::Write);
    }

    fn enter_term(&mut self, id: MemberId, term: Term) {
        self.members[id].term = term;
        self.step_down(id);
    }

    fn step_down(&mut self, id: MemberId) {
        self.members[id].leads = false;
        self.members[id].commit = 0;
    }

    pub(crate) fn append_as_leader(&mut self, leader: MemberId, payload: Payload) {
        let member = &mut self.members[leader];
        member.log.push(member.term, payload);
        self.sent[member.term] = member.log;
    }

    /// Replaces the entries from `index` on with the leader's entry at `index`.
    fn append_as_follower(&mut self, id: MemberId, index: Index) {
        let sent = self.sent[self.members[id].term];
        let member = &mut self.members[id];
        member.log = sent.prefix(index);
        member.durable = member.durable.min(index - 1);
    }

    /// Makes a log durable up to `index`, and acknowledges that to the leader.
    pub(crate) fn sync(&mut self, id: MemberId, index: Index) {
        let member = &mut self.members[id];
        member.durable = index;
        if index > 0 && member.log.term_at(index) == member.term {
            member.acknowledged[member.term] = index;
        }
    }

    pub(crate) fn sync_whole_log(&mut self, id: MemberId) {
        self.sync(id, self.members[id].log.last_index());
    }

    fn crash(&mut self, id: MemberId) {
        let member = &mut self.members[id];
        member.log = member.log.prefix(member.durable);
        member.has_applied_change = false;
        member.waiter = None;
        self.step_down(id);
    }
}
