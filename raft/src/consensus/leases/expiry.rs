//! The leader's decision to expire leases.
//!
//! The leader appends an expiry directly to its log, so that it knows every entry before the
//! expiry. The expiry takes effect only in the term in which it was decided.

use std::collections::HashSet;

use varve_types::{Command, LeaseExpireRequest, opcode, push_command};

use super::table::Due;
use super::{Lessor, commands_after};
use crate::consensus::raft_node::RaftNode;
use crate::tuning::LEASE_EXPIRIES_PER_SECOND;

impl Lessor {
    /// Returns the ticks until [`Lessor::end_due_leases`] can have work.
    pub(in crate::consensus) fn ticks_until_due(&self) -> u64 {
        let inquiry_end = self.inquiry.as_ref().map(|inquiry| inquiry.until);
        let first = self.table.next_timer().into_iter().chain(inquiry_end).min();
        first.map_or(u64::MAX, |at| at.saturating_sub(self.clock.now()))
    }

    /// Proposes the expiry of overdue leases, and asks the members for the deadlines that are
    /// uncertain. The leader calls this once per tick, if its log accepts entries.
    pub(in crate::consensus) fn end_due_leases(&mut self, raft: &mut RaftNode) {
        if !self.is_ready(raft) {
            return;
        }
        let now = self.clock.now();
        if matches!(&self.inquiry, Some(inquiry) if inquiry.until <= now) {
            self.close_inquiry(raft);
        }
        let most = self.table.per_tick(LEASE_EXPIRIES_PER_SECOND);
        // Check the due leases again after a request timeout, in case the proposed expiry is lost.
        let again = now + raft.settings.request_timeout_ticks;
        let Due { mut over, unsure } = self.table.due(now, again, raft.term(), most);
        if !unsure.is_empty() {
            self.inquire(raft, unsure);
        }
        if over.is_empty() {
            return;
        }
        let replaced = replaced_leases(raft);
        let is_doubtful = |id: &mut i64| replaced.as_ref().is_none_or(|ids| ids.contains(id));
        for id in over.extract_if(.., is_doubtful) {
            self.table.look_at(id, now + 1);
        }
        if !over.is_empty() {
            propose_end(raft, over);
        }
    }
}

/// Returns the ids of the leases that unapplied entries remove and then grant again. A decision to
/// expire the old lease would hit the new one. Returns `None` if these entries are not all in
/// memory.
pub(super) fn replaced_leases(raft: &RaftNode) -> Option<HashSet<i64>> {
    let commands = commands_after(raft, raft.applied)?;
    let about_leases = commands.filter(|(opcode, _)| {
        matches!(
            *opcode,
            opcode::LEASE_GRANT | opcode::LEASE_REVOKE | opcode::LEASE_EXPIRE
        )
    });
    let mut ended = HashSet::new();
    let mut replaced = HashSet::new();
    for (opcode, body) in about_leases {
        match Command::decode_body(opcode, body) {
            Ok(Command::LeaseRevoke(revoke)) => ended.extend([revoke.id]),
            Ok(Command::LeaseExpire(expire)) => ended.extend(expire.ids),
            Ok(Command::LeaseGrant(grant)) => replaced.extend(ended.get(&grant.id)),
            _ => {}
        }
    }
    Some(replaced)
}

fn propose_end(raft: &mut RaftNode, ids: Vec<i64>) {
    let term = raft.term();
    let command = Command::LeaseExpire(LeaseExpireRequest { term, ids });
    let mut body = Vec::new();
    command.encode_body(&mut body);
    let mut commands = Vec::new();
    push_command(&mut commands, command.opcode(), &body);
    raft.propose_unawaited(&commands, 1);
}
