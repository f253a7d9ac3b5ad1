//! The requests for a read index between members, and the leader's part in them.
//!
//! A leader may name an index only if a quorum was still in its term after the read had arrived. It
//! usually finds that out with a round of heartbeats. But a follower sends its term with the request.
//! If the two are a quorum, the leader answers at once: any later leader needs the vote of one of them,
//! and neither had given it. The crate `varve-model` checks this rule.

use raft::eraftpb::{Entry, Message, MessageType};
use varve_engine::mutations::{Mutation, is_on};

use super::replica::Replica;
use crate::tuning::MAX_HELD_READS;

impl Replica {
    /// Asks for an index for the readers of this member that have not asked yet.
    pub(super) fn ask_for_read_indexes(&mut self) {
        if !self.reads.has_unasked() {
            return;
        }
        if self.raft.is_leader() {
            if !self.raft.raw.raft.commit_to_current_term() {
                return; // the leader does not know yet what was committed before it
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

    /// Takes the request of another member. If it was meant for a former leader, that member asks again.
    pub(super) fn read_index_requested(&mut self, mut request: Message) {
        if !self.raft.is_leader() {
            return;
        }
        if !self.raft.raw.raft.commit_to_current_term() {
            // raft-rs would drop it, and the client would wait for the next attempt.
            if self.held_reads.len() < MAX_HELD_READS {
                self.held_reads.push(request);
            }
            return;
        }
        if request.log_term == self.raft.term() && self.raft.is_quorum_with(request.from) {
            return self.answer_at_once(request);
        }
        self.reads.add_own_context(&mut request);
        self.confirm_by_heartbeats(request);
    }

    /// Takes the held requests again, if this leader can serve them by now.
    pub(super) fn step_held_reads(&mut self) {
        if !self.held_reads.is_empty() && self.raft.raw.raft.commit_to_current_term() {
            for request in std::mem::take(&mut self.held_reads) {
                self.read_index_requested(request);
            }
        }
    }

    fn answer_at_once(&mut self, mut request: Message) {
        let mut answer = Message {
            to: request.from,
            from: self.raft.own_id(),
            term: self.raft.term(),
            index: self.raft.read_index(),
            entries: request.take_entries(),
            ..Message::default()
        };
        answer.set_msg_type(MessageType::MsgReadIndexResp);
        self.raft.raw.raft.msgs.push(answer);
        self.quick_reads += 1;
    }

    /// Lets raft-rs send the request to the leader, or begin a round as the leader.
    fn confirm_by_heartbeats(&mut self, request: Message) {
        let context = request.entries[0].data.clone();
        let index = self.raft.read_index();
        self.raft.ignore(|raw| raw.step(request));
        let rounds = &mut self.raft.raw.raft.read_only.pending_read_index;
        if let Some(round) = rounds.get_mut(&context[..]) {
            round.index = index; // raft-rs has taken the commit index
        }
    }

    /// Takes the leader's answer. raft-rs must not get it: it would commit the index, which may only be
    /// [announced](super::early_commit).
    pub(super) fn read_index_answered(&mut self, answer: &Message) {
        if answer.term == self.raft.term() {
            self.reads.answered(&answer.entries[0].data, answer.index);
        }
        if is_on(Mutation::ReadIndexCommitted) {
            self.raft.ignore(|raw| raw.step(answer.clone()));
        }
    }
}
