//! Sends ReadIndex requests to the leader, and answers them on the leader.
//!
//! A leader may return a read index only if a quorum was still in its term after the read had
//! arrived. It usually finds that out with a round of heartbeats. But a follower sends its term
//! with the request. If that term is the leader's, and the two members form a quorum, the leader
//! answers at once: any later leader needs the vote of one of them, and neither had given it. The
//! crate `varve-model` checks this rule.

use raft::eraftpb::{Entry, Message, MessageType};
use varve_engine::mutations::{Mutation, is_on};

use super::replica::Replica;
use crate::tuning::MAX_HELD_READS;

impl Replica {
    /// Requests a read index for this member's reads that have no request yet.
    pub(super) fn ask_for_read_indexes(&mut self) {
        if !self.reads.has_unasked() {
            return;
        }
        if self.raft.is_leader() {
            if !self.raft.has_committed_in_term() {
                return; // the leader does not know the commits of earlier terms yet
            }
            if self.raft.is_alone() || is_on(Mutation::StaleRead) {
                return self.reads.index_without_round(self.raft.read_index());
            }
        }
        self.read_rounds += 1;
        let context = Entry {
            data: self.reads.ask(self.raft.tick).into(),
            ..Entry::default()
        };
        let request = self.raft.request(MessageType::MsgReadIndex, context);
        self.confirm_by_heartbeats(request);
    }

    /// Handles another member's ReadIndex request. Drops it if this member does not lead, because
    /// the requester will ask again.
    pub(super) fn read_index_requested(&mut self, mut request: Message) {
        if !self.raft.is_leader() {
            return;
        }
        if !self.raft.has_committed_in_term() {
            // Defer the request until this leader's first commit. raft-rs would drop it, and the
            // client would wait for a retry.
            if self.held_reads.len() < MAX_HELD_READS {
                self.held_reads.push(request);
            }
            return;
        }
        if request.log_term == self.raft.term() && self.raft.is_quorum_with(request.from) {
            self.quick_reads += 1;
            return self.raft.answer_read(request);
        }
        self.reads.add_own_context(&mut request);
        self.confirm_by_heartbeats(request);
    }

    /// Processes the ReadIndex requests that were deferred until this leader's first commit, if it
    /// can serve them.
    pub(super) fn step_held_reads(&mut self) {
        if !self.held_reads.is_empty() && self.raft.has_committed_in_term() {
            for request in std::mem::take(&mut self.held_reads) {
                self.read_index_requested(request);
            }
        }
    }

    /// Passes a ReadIndex request to raft-rs, which forwards it to the leader, or on the leader
    /// begins a round of heartbeats.
    fn confirm_by_heartbeats(&mut self, request: Message) {
        let context = request.entries[0].data.clone();
        self.raft.step(request);
        self.raft.raise_read_round(&context);
    }

    /// Handles the leader's ReadIndex reply. The reply must not reach raft-rs, which would commit
    /// its index, although that index may only be [announced](super::early_commit).
    pub(super) fn read_index_answered(&mut self, answer: &Message) {
        if answer.term == self.raft.term() {
            self.reads.answered(&answer.entries[0].data, answer.index);
        }
        if is_on(Mutation::ReadIndexCommitted) {
            self.raft.step(answer.clone());
        }
    }
}
