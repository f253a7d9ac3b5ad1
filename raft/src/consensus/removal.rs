//! How a member learns that it was removed from the cluster.
//!
//! Usually its own log says so. A member that is cut off during its removal hears it later: the
//! others refuse its messages.
//!
//! # Invariants
//! 1. No single member can make another one give up its data. A member that was started with
//!    `--force-new-cluster` has removed all others without asking them. So a reported removal
//!    counts only if this member's log holds it, or if a majority of the other voters, and at least
//!    two, report it. Otherwise this member only refuses clients and takes no part in Raft until
//!    its next start, because two clusters with one id must not both take writes.
//! 2. A member applies its own removal only after another member has said that it is committed. A
//!    new leader can commit its own removal from an earlier term. If it stopped at once, the others
//!    might never learn of the commit, and would wait for its vote.

use bytes::Bytes;

use super::ready::change_in;
use super::replica::Replica;
use crate::membership::change::Change;
use crate::wire;

impl Replica {
    /// Handles a report from member `by` that this member was removed.
    pub(super) fn told_removed(&mut self, by: u64) {
        self.removers.insert(by);
        let confirming = self
            .raft
            .other_voters()
            .filter(|id| self.removers.contains(id));
        let needed = (self.raft.other_voters().count() / 2 + 1).max(2);
        if confirming.count() >= needed || self.log_removes_this_member() {
            self.removed();
            self.hand_out_settled();
        } else if self.raft.membership.get(by).is_some() && self.doubted_remover.is_none() {
            self.doubted_remover = Some(by);
            if !self.reconfiguration.is_removed() {
                tracing::error!("{}", doubt(by));
                if self.raft.is_leader() {
                    self.raft.step_down();
                }
            }
        }
    }

    /// Returns whether the newest membership change in the log removes this member. It need not be
    /// known as committed here: in a cluster of two, only the other member may know that.
    fn log_removes_this_member(&self) -> bool {
        let entry = self.raft.log().newest_change_entry();
        let own_id = self.raft.own_id();
        let change = entry.as_ref().and_then(change_in);
        change.is_some_and(|tagged| match tagged.change {
            Change::Remove(id) | Change::Replace { id, .. } => id == own_id,
            _ => false,
        })
    }

    /// Returns whether this member knows that its removal is committed, but not whether any other
    /// member knows it: see invariant 2.
    pub(super) fn is_removal_unconfirmed(&self) -> bool {
        let change = self.raft.log().newest_change();
        change > self.committed.handed().max(self.leaders_commit)
            && change <= self.raft.commit_index()
            && !self.reconfiguration.is_removed()
            && self.log_removes_this_member()
    }

    /// Returns the id of a peer that claims, without confirmation, that this member was removed.
    pub(super) fn doubted_remover(&self) -> Option<u64> {
        self.doubted_remover
            .filter(|_| !self.reconfiguration.is_removed())
    }

    /// Asks all voters whether this member is still in the cluster, if it hears from no leader and
    /// cannot request votes.
    pub(super) fn ask_if_removed(&mut self) {
        let asks_for_votes = self.raft.is_voter() && !self.is_removal_unconfirmed();
        let raft = &mut self.raft;
        let is_due = raft.tick.is_multiple_of(raft.settings.election_ticks);
        if !is_due || asks_for_votes || raft.is_connected(raft.leader()) {
            return;
        }
        // Forget the known leader, which may have been deposed. A voter does that when it
        // campaigns, but this member cannot campaign.
        raft.forget_leader();
        let own_id = raft.own_id();
        let others = raft.membership.voters().filter(|voter| voter.id != own_id);
        let probe = Bytes::from_static(&[wire::PROBE]);
        let probes = others.map(|voter| (voter.id, probe.clone()));
        raft.outbox.extend(probes);
    }
}

/// Describes an unconfirmed removal, and what an operator can do.
pub(crate) fn doubt(by: u64) -> String {
    format!(
        "member {by:x} says that this member was removed from the cluster, but neither the log nor \
         most of the other voters confirm it, so this member refuses requests and keeps its data; if \
         it was removed on purpose, stop it and delete its data directory; if {by:x} was started with \
         --force-new-cluster, it is a cluster of its own now: to keep that one, add this member to it \
         with an empty data directory; to keep this one, stop {by:x} and restart this member"
    )
}
