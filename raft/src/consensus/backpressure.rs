//! Decides when proposals and appends enter this member's log.
//!
//! # Invariants
//! 1. Entries take memory until they are durable and applied. A member takes no further ones while
//!    this *backlog* is at its limit. A follower then ignores appends, and the leader sends them
//!    again later. A leader lets proposals wait.
//! 2. The proposals of one member do not starve those of another. The proposals of the leader's own
//!    clients wait only for the leader's own earlier batches, and only while it appends no
//!    forwarded proposals.
//! 3. Forwarded proposals keep their order. One that is [bound to a term](super::proposals) enters the
//!    log in that term, or never.
//! 4. A member sends no proposal while its cluster has an [old version](crate::node::old_version).
//!
//! Forwarded proposals do not wait for the leader's disk. The followers are a quorum without it, so a
//! slow disk at the leader delays only the leader's clients, until its backlog is at the limit.

use std::collections::VecDeque;

use raft::eraftpb::Message;
use varve_engine::mutations::{Mutation, is_on};

use super::raft_node::RaftNode;
use super::replica::Replica;
use crate::log::entry;
use crate::tuning::{BACKLOG_DIVISOR, MAX_OWN_BATCH_ENTRIES, MAX_OWN_BATCHES};

/// The queue of proposals forwarded by other members, and the leader's own most recent batches.
#[derive(Default)]
pub(super) struct Backpressure {
    /// Proposals that other members have forwarded, each with the tick at which it times out.
    forwarded: VecDeque<(u64, Message)>,
    forwarded_bytes: usize,
    /// The last log index of each recent batch of proposals from this leader's own clients, oldest first.
    /// Used to limit the batches that wait for the disk.
    own_batches: [u64; MAX_OWN_BATCHES],
}

impl Backpressure {
    /// Queues a proposal of another member. Drops it if the queue already exceeds the sum of all
    /// members' limits on pending bytes.
    pub(super) fn push_forwarded(&mut self, raft: &RaftNode, message: Message) {
        let members = raft.membership.members().count();
        if self.forwarded_bytes <= members * raft.settings.max_pending_bytes {
            let deadline = raft.tick + raft.settings.request_timeout_ticks;
            self.forwarded_bytes += bytes_of(&message);
            self.forwarded.push_back((deadline, message));
        }
    }

    /// Drops the forwarded proposals that have timed out.
    pub(super) fn expire(&mut self, now: u64) {
        while let Some((_, message)) = self.forwarded.pop_front_if(|(at, _)| *at <= now) {
            self.forwarded_bytes -= bytes_of(&message);
        }
    }

    /// Forgets the batches of this member's own proposals, because the next leader may overwrite
    /// their entries.
    pub(super) fn leader_changed(&mut self) {
        self.own_batches = Default::default();
    }
}

fn bytes_of(message: &Message) -> usize {
    let data = message.entries.iter().map(|entry| entry.data.len());
    size_of::<Message>() + data.sum::<usize>()
}

/// Returns whether this member may append or pass on a forwarded proposal. A proposal that is bound
/// to a term is valid only in that term (invariant 3).
fn may_take(raft: &RaftNode, proposal: &Message) -> bool {
    proposal.log_term == 0
        || raft.is_leader() && proposal.log_term == raft.term()
        || is_on(Mutation::ProposalUnbound)
}

impl Replica {
    /// Returns whether the entries that are not yet durable and applied are below their memory
    /// limit.
    pub(crate) fn takes_entries(&self) -> bool {
        let unwritten = self.raft.whole_log().unstable.entries_size;
        let backlog = unwritten + self.writes.bytes() + self.committed.job_bytes();
        backlog < self.raft.settings.max_pending_bytes / BACKLOG_DIVISOR
            || is_on(Mutation::UnboundedBacklog)
    }

    /// Returns whether this member is the leader and currently accepts proposals.
    pub(super) fn may_append(&self) -> bool {
        self.raft.is_leader() && !self.raft.hands_over() && self.takes_entries()
    }

    /// Appends the waiting proposals to the log, or sends them to the leader.
    pub(super) fn send_proposals(&mut self) {
        if self.raft.is_leader() && !self.may_append() {
            return;
        }
        let has_forwarded = !self.backpressure.forwarded.is_empty();
        for (_, message) in self.backpressure.forwarded.drain(..) {
            if !may_take(&self.raft, &message) {
                continue; // the sender proposes it again
            }
            if let Err(error) = self.raft.step_proposal(message) {
                tracing::debug!("a forwarded proposal was dropped: {error}");
            }
        }
        self.backpressure.forwarded_bytes = 0;
        if !self.raft.is_leader() {
            self.send_own_batch();
        } else if self.may_append_own(has_forwarded) && self.send_own_batch() {
            let batches = &mut self.backpressure.own_batches;
            batches.rotate_left(1);
            batches[MAX_OWN_BATCHES - 1] = self.raft.last_index();
        }
    }

    /// Returns whether the leader may append its own clients' proposals next. They wait only behind
    /// its own earlier batches (invariant 2).
    fn may_append_own(&self, has_forwarded: bool) -> bool {
        if is_on(Mutation::LeaderStarved) {
            return self.writes.out() < MAX_OWN_BATCHES;
        }
        let durable = self.raft.durable_index();
        has_forwarded || self.backpressure.own_batches[0] <= durable
    }

    /// Packs this member's waiting proposals into a few entries, and passes them to raft-rs.
    /// Returns whether raft-rs accepted any.
    fn send_own_batch(&mut self) -> bool {
        // A write that waits in a cut link could take effect long after its caller has left.
        if self.is_isolated || self.proposals.awaits_fate(self.raft.term()) {
            return false;
        }
        if self.raft.has_old_version() {
            return false;
        }
        let mut sent = 0;
        while sent < MAX_OWN_BATCH_ENTRIES
            && let Some(data) = self.proposals.next_entry()
        {
            if self.raft.propose(data.clone()).is_err() {
                self.proposals.put_back(data);
                break;
            }
            if let Ok((header, _)) = entry::decode(&data) {
                self.stopwatch.sent(header.number);
                self.proposals.bind(header, self.raft.term(), data);
            }
            sent += 1;
        }
        sent > 0
    }
}
