//! A follower gets the deadlines of leases from the leader, if it may have missed or forgotten keep-alives.
//!
//! Invariants:
//! 1. The leader reports only deadlines that were set in its own term, which cover all acknowledged
//!    keep-alives. It asks a quorum for the other deadlines, and the follower tries again.
//! 2. The answer waits for a round of keep-alives, so it does not come from a deposed leader.
//! 3. An answer changes no lease that was renewed, removed or granted again since the request.

use std::collections::HashMap;

use super::message::{LeaseMessage, LeaseTime};
use super::{Lessor, Purpose};
use crate::consensus::raft_node::RaftNode;
use crate::tuning::MAX_LEASES_PER_INQUIRY;

/// The state of a follower that asks the leader for lease deadlines.
#[derive(Default)]
pub(super) struct Relearning {
    number: u64,
    /// The ids of the leases whose deadlines this follower has requested from the leader, each with its
    /// position in the pending request.
    asked: HashMap<i64, usize>,
    /// The earliest tick at which this follower may ask the leader for lease deadlines again.
    next_at: u64,
}

impl Relearning {
    /// Ignores the pending reply for a lease, because the lease was removed or granted since the
    /// request.
    pub(super) fn forget(&mut self, id: i64) {
        self.asked.remove(&id);
    }
}

impl Lessor {
    /// Sends the next request for deadlines to the leader, if one is due.
    pub(super) fn ask_for_deadlines(&mut self, raft: &mut RaftNode) {
        let may_ask = raft.leader() != raft::INVALID_ID && !raft.is_leader();
        if !may_ask || raft.tick < self.relearning.next_at {
            return;
        }
        let ids: Vec<i64> = self.table.outdated().take(MAX_LEASES_PER_INQUIRY).collect();
        if ids.is_empty() {
            return;
        }
        let number = self.next_tag(raft.term()).number;
        self.relearning = Relearning {
            number,
            asked: ids.iter().copied().zip(0..).collect(),
            next_at: raft.tick + raft.settings.request_timeout_ticks,
        };
        let purpose = Purpose::Deadline;
        let question = LeaseMessage::Question {
            number,
            purpose,
            ids,
        };
        raft.outbox.push((raft.leader(), question.encode()));
    }

    /// Stores the deadlines in the leader's reply, if it matches the pending request.
    pub(super) fn learn_deadlines(&mut self, raft: &RaftNode, number: u64, times: &[LeaseTime]) {
        if number != self.relearning.number {
            return;
        }
        self.relearning.next_at = raft.tick + raft.settings.heartbeat_ticks;
        for (id, position) in self.relearning.asked.drain() {
            if let Some(time) = times.get(position) {
                self.table.learn(id, *time, self.clock.now(), raft.term());
            }
        }
    }

    /// Asks a quorum for the deadlines that a follower has requested and that were not set in this
    /// leader's term.
    pub(super) fn inquire_for_member(&mut self, raft: &mut RaftNode, ids: &[i64]) {
        let is_unsure = |id: &i64| {
            let lease = self.table.get(*id);
            lease.is_some_and(|lease| lease.ttl != 0 && lease.term != raft.term())
        };
        let unsure: Vec<i64> = ids.iter().copied().filter(is_unsure).collect();
        if !unsure.is_empty() && self.inquiry.is_none() && self.is_ready(raft) {
            self.inquire(raft, unsure);
        }
    }
}
