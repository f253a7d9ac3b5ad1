//! Elections that skip the election timeout: after the leader's process has exited, and at startup.
//!
//! The followers see their connections break. Each forgets the leader, and asks for pre-votes at
//! once. A wrong guess is harmless: members that still hear the leader ignore the request, and the
//! next heartbeat makes the requester a follower again.
//!
//! All followers campaign at the same moment, and would split the vote. So for a short time a
//! candidate withdraws in favour of a rival that *precedes* it: one with a longer log, or with the
//! same log and an earlier place in the order of [`elections`]. The candidate answers any other
//! rival by repeating its own request, because that rival may have ignored the first one. Late
//! entries of the dead leader can lengthen a member's log between pre-vote and vote. That member
//! then refuses the vote, and campaigns itself. If all this fails, the usual timeouts follow.
//!
//! A member that starts and hears no leader also asks for pre-votes before its election timeout.
//! The others may still be starting, so it repeats its request until its first election timeout.
//! Later, it asks again when a member with a shorter log appears.

use std::cmp::Reverse;

use raft::eraftpb::Message;
use raft::{INVALID_ID, StateRole};
use varve_engine::mutations::{Mutation, is_on};

use super::elections;
use super::raft_node::RaftNode;
use crate::tuning::{FIRST_ELECTION_HEARTBEATS, QUICK_ELECTION_TENTHS};

/// This member's state in the latest election that skipped the election timeout.
#[derive(Default)]
pub(super) struct QuickElection {
    /// The Raft term in which this member skipped the election timeout, because a leader or a candidate had
    /// failed. The quick election ends when the term changes.
    term: u64,
    /// The tick at which the quick election is given up, and only the normal election timeouts apply.
    until: u64,
    /// Whether this member could be a candidate when the election began: it was a voter and had no reason to
    /// refuse leadership.
    is_fit: bool,
    /// Whether this member has known no leader since its start.
    is_first: bool,
    /// Whether this member is about to ask for pre-votes.
    pub(super) is_due: bool,
    /// How often this member has seen its leader go down.
    pub(super) count: u64,
}

impl QuickElection {
    /// Returns the election state of a member that has just started in `term`.
    pub(super) fn at_start(term: u64, election_ticks: u64) -> Self {
        Self {
            term,
            until: election_ticks,
            is_first: true,
            ..Self::default()
        }
    }

    /// Lets a member that has just started ask for pre-votes, if it may lead (`is_fit`).
    pub(super) fn tick(&mut self, raft: &RaftNode, is_fit: bool) {
        self.is_first &= raft.leader() == INVALID_ID;
        if !self.is_first {
            return;
        }
        self.is_fit = is_fit;
        let interval = raft.settings.heartbeat_ticks;
        let has_listened = raft.tick == FIRST_ELECTION_HEARTBEATS * interval;
        let is_unanswered =
            raft.role() == StateRole::PreCandidate && raft.tick.is_multiple_of(interval);
        if (has_listened || is_unanswered) && self.is_running(raft) {
            self.is_due = is_fit;
        }
    }

    fn begin(&mut self, raft: &RaftNode) {
        self.term = raft.term();
        self.until = raft.tick + raft.settings.election_tenths(QUICK_ELECTION_TENTHS);
        self.is_due = self.is_fit;
    }

    /// Forgets the leader if it is member `id`. This member then becomes a candidate if it may lead
    /// (`is_fit`).
    pub(super) fn peer_down(&mut self, raft: &mut RaftNode, id: u64, is_fit: bool) {
        let was_followed = id == raft.leader() && !raft.is_leader();
        if !was_followed || is_on(Mutation::DownLeaderAwaited) {
            return;
        }
        tracing::warn!("the process of leader {id:x} is down, so the election begins at once");
        raft.forget_leader();
        self.is_fit = is_fit;
        self.begin(raft);
        self.count += 1;
    }

    fn is_running(&self, raft: &RaftNode) -> bool {
        raft.tick < self.until && raft.term() == self.term && raft.leader() == INVALID_ID
    }

    /// Requests pre-votes, unless the quick election is over. The caller checks that the request is
    /// due, and that this member may win.
    pub(super) fn campaign(&mut self, raft: &mut RaftNode) {
        self.is_due = false;
        if self.is_running(raft) {
            raft.campaign();
        }
    }

    /// Breaks the tie with a rival candidate that requests a pre-vote. Returns whether raft-rs may
    /// answer the request.
    pub(super) fn yields_to(&mut self, raft: &mut RaftNode, request: &Message) -> bool {
        let is_candidate = raft.role() == StateRole::Candidate;
        if is_candidate && raft.tick < self.until && request.term == raft.term() {
            // Ask the rival for its vote again: a late message of the dead leader may have made it
            // ignore the first request.
            raft.ask_for_vote_again(request.from);
            return false;
        }
        let log = (raft.whole_log().last_term(), raft.last_index());
        let is_shorter = (request.log_term, request.index) < log;
        if self.is_first && is_shorter && !is_candidate && !self.is_running(raft) {
            self.begin(raft);
        }
        let stands = self.is_due || raft.role() == StateRole::PreCandidate;
        if !stands || !self.is_running(raft) || request.term != self.term + 1 {
            return true;
        }
        let place = |id| Reverse(elections::place(raft, id));
        let own = (log, place(raft.own_id()));
        let precedes = ((request.log_term, request.index), place(request.from)) > own;
        self.is_due = !precedes;
        if precedes {
            raft.withdraw();
        }
        precedes
    }

    /// Answers a vote request. Campaigns for the next term if the candidate has a shorter log than
    /// this member and cannot win without its vote.
    pub(super) fn vote(&mut self, raft: &mut RaftNode, request: Message) {
        let candidate = request.from;
        let term = request.term;
        raft.step(request);
        let has_refused = raft.term() == term && raft.hard_state().vote == INVALID_ID;
        if has_refused && raft.tick < self.until && raft.is_quorum_with(candidate) {
            self.term = term;
            self.is_due = self.is_fit;
        }
    }
}
