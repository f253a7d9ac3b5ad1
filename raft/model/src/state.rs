//! The state of the cluster.
//!
//! # The network
//! The state has no queues of messages. For each term, it records all that the leader and each
//! member have sent to each other. The record only grows, and its addressee may act on any earlier
//! part of it, at any time and any number of times. That covers late, lost, reordered and repeated
//! messages. A paused member is one that takes no step.
//!
//! # Commit indexes
//! Only a leader has a commit index. [`History`] records all that any member has committed. In any
//! step, a member may know or not know of the commit of each such entry in its log. That covers
//! every way in which raft-rs spreads a commit index (appends, heartbeats and votes), a slow
//! applier, and a commit index that a crash sets back.
//!
//! # Equal states
//! The checker visits only one of the states that differ in the numbers of their members, or in
//! messages that can have no effect any more.

use std::hash::{Hash, Hasher};

use crate::log::{Index, Log, Payload, PerTerm, Term};
use crate::members::{MAX_MEMBERS, MemberId, MemberSet};
use crate::proposals::{Proposal, Waiter};
use crate::scenario::{Guard, Rules};

/// A member, and the messages between it and the leader of each term. It names no other member.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    pub(crate) term: Term,
    pub(crate) log: Log,
    /// The last index that survives a crash.
    pub(crate) durable: Index,
    /// Whether the member is the leader of its term.
    pub(crate) leads: bool,
    /// The member's commit index while it leads. 0 on a follower, and until a leader's first commit in its
    /// term.
    pub(crate) commit: Index,
    /// Whether the member is a voter before the change of the membership.
    pub(crate) votes_before: bool,
    /// Whether the member is a voter after the change of the membership.
    pub(crate) votes_after: bool,
    /// Whether the member has applied the change of the membership, and so uses the new voters.
    pub(crate) has_applied_change: bool,
    /// The state that this member needs to resend the modeled client proposal. `None` if it has not sent the
    /// proposal, or must not retry it.
    pub(crate) waiter: Option<Waiter>,

    /// For each term, the highest log index that the member has synced and acknowledged to that term's
    /// leader. Only entries created in that term count.
    pub(crate) acknowledged: PerTerm<Index>,
    /// For each term, the highest index that its leader has announced to the member as durable in the
    /// leader's log.
    pub(crate) announced: PerTerm<Index>,
    /// For each term, the lowest read index at which this member's latest read is not stale. It is the
    /// highest index that any member had applied when the read began.
    pub(crate) must_see: PerTerm<Index>,
}

/// The history of the cluster, as seen by an observer of all members.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
pub(crate) struct History {
    /// The longest log that any member has committed.
    pub(crate) committed: Log,
    /// Whether two different entries were committed at the same index, which violates safety.
    pub(crate) has_forked: bool,
    /// Whether a follower has committed the membership change before any leader did.
    pub(crate) follower_committed_change_first: bool,
    /// Whether a read has got a read index below an entry that was applied before the read began.
    pub(crate) has_stale_read: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) members: [Member; MAX_MEMBERS],
    /// The entries that the leader of each term has sent: its whole log, durable or not.
    pub(crate) sent: PerTerm<Log>,
    /// The last term that has had a leader.
    pub(crate) last_term: Term,
    /// The number of client writes that leaders have appended so far. `Scenario::writes` limits it.
    pub(crate) writes: u8,
    pub(crate) proposal: Proposal,
    pub(crate) history: History,
}

/// Ignores the order of the members. The checker compares states only by their hashes.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            members,
            sent,
            last_term,
            writes,
            proposal,
            history,
        } = self;
        let mut members = members.each_ref();
        members.sort_unstable();
        (members, sent, last_term, writes, proposal, history).hash(hasher);
    }
}

impl State {
    /// Returns the members that believe that they lead.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = MemberId> {
        (0..MAX_MEMBERS).filter(|&id| self.members[id].leads)
    }

    /// Returns the voters in the configuration of a member.
    pub(crate) fn voters(&self, id: MemberId) -> MemberSet {
        if self.members[id].has_applied_change {
            return self.voters_after_change();
        }
        (0..MAX_MEMBERS)
            .filter(|&id| self.members[id].votes_before)
            .collect()
    }

    pub(crate) fn voters_after_change(&self) -> MemberSet {
        (0..MAX_MEMBERS)
            .filter(|&id| self.members[id].votes_after)
            .collect()
    }

    pub(crate) fn has_unapplied_change(&self, id: MemberId) -> bool {
        let member = &self.members[id];
        member.log.contains(Payload::Change) && !member.has_applied_change
    }

    /// Returns the entries that a member may have applied: those that are committed, and durable
    /// in its log.
    pub(crate) fn applicable(&self, id: MemberId) -> Log {
        let member = &self.members[id];
        let commit = member.log.common_index(self.history.committed);
        member.log.prefix(commit.min(member.durable))
    }

    /// Records that a member has raised its commit index by applying a rule itself, rather than by
    /// learning the index from another member.
    pub(crate) fn commit(&mut self, id: MemberId, index: Index) {
        let member = &self.members[id];
        let entries = member.log.prefix(index);
        let history = &mut self.history;
        let is_first_with_change =
            entries.contains(Payload::Change) && !history.committed.contains(Payload::Change);
        history.follower_committed_change_first |= is_first_with_change && !member.leads;
        if entries.starts_with(history.committed) {
            history.committed = entries;
        }
        history.has_forked |= !history.committed.starts_with(entries);
    }

    /// Clears the messages that can have no effect any more.
    pub(crate) fn forget_spent_messages(&mut self, rules: &Rules) {
        let ids = rules.scenario.membership.ids();
        for term in 1..=self.last_term {
            let leader = self.leaders().find(|&id| self.members[id].term == term);
            let leader_commit = leader.map(|id| self.members[id].commit);
            let committed = self.sent[term].common_index(self.history.committed);
            let mut has_listener = false;
            for member in &mut self.members[ids.clone()] {
                let listens = rules.passes(Guard::EarlyCommitTermsEqual, member.term <= term);
                has_listener |= listens;
                let announced = member.announced[term];
                let may_raise_read_index = leader_commit.is_some_and(|commit| announced > commit);
                let may_commit = listens && announced > committed;
                if !may_raise_read_index && !may_commit {
                    member.announced[term] = 0;
                }
                if leader_commit.is_none_or(|commit| member.acknowledged[term] <= commit) {
                    member.acknowledged[term] = 0;
                }
                // Forget a read request of an earlier term, unless that term's leader could answer
                // it with a stale index. Other leaders are checked against the member's latest
                // request.
                let may_fail = leader_commit.is_some_and(|commit| member.must_see[term] > commit);
                if term < member.term && !may_fail {
                    member.must_see[term] = 0;
                }
            }
            if !has_listener {
                self.sent[term] = Log::default();
            }
        }
    }
}
