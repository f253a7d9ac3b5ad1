//! With three voters, the leader and one follower are a quorum. So a follower can learn of a commit a
//! round trip earlier than from the leader's commit index.
//!
//! The leader *announces* up to which index its log is durable. A follower that has synced the same
//! entry of the same term knows that a quorum has it. The crate `varve-model` checks these rules.
//!
//! # Invariants
//! 1. The leader announces only to a voter with which it is a quorum, and not while its log has a
//!    change of the membership that it has not applied. Other members wait for the commit index.
//! 2. A follower may answer its client before the leader knows of the commit. So every read index
//!    that the leader returns is at least its announced index: [`RaftNode::read_index`].

use bytes::Bytes;
use varve_engine::mutations::{Mutation, is_on};
use varve_types::{DecodeError, Reader};

use super::raft_node::{Announcement, RaftNode};
use crate::membership::Member;
use crate::wire;

/// The state of early commit: a leader announces its durable index, and a follower infers commits
/// from it.
#[derive(Default)]
pub(super) struct EarlyCommit {
    /// The highest commit index that this leader need not broadcast again. Each follower was either sent it,
    /// or can infer it from how far the leader has reported its log durable.
    told: u64,
    /// The newest durable index that another member has announced as the leader, with its term. It excludes
    /// this member's own announcements, which it must not use after stepping down.
    received: Announcement,
    /// How often this follower has inferred a commit from the leader's announced durable index.
    pub(super) commits: u64,
}

impl EarlyCommit {
    /// Announces the durable index on a leader, or commits early on a follower, as far as the
    /// latest log writes and acknowledgements allow.
    pub(super) fn poll(&mut self, raft: &mut RaftNode) {
        if raft.is_leader() {
            announce(raft);
            self.tell_commit(raft);
        } else if self.received.term == raft.term() {
            self.commits += u64::from(raft.commit_announced(self.received));
        }
    }

    /// Broadcasts the commit index, unless all members can infer it from the leader's announced
    /// durable index.
    fn tell_commit(&mut self, raft: &mut RaftNode) {
        let committed = raft.commit_index();
        if committed <= std::mem::replace(&mut self.told, committed) {
            return;
        }
        let finds_out = |it: &Member| it.id == raft.own_id() || raft.is_quorum_with(it.id);
        let is_known = committed <= raft.announced() && raft.membership.members().all(finds_out);
        if !is_known {
            raft.broadcast_commit();
        }
    }

    /// Handles an announcement of a durable index, and ignores it unless it is from the current
    /// leader. Fails if it is malformed.
    pub(super) fn message(
        &mut self,
        raft: &RaftNode,
        from: u64,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let announcement = decode(bytes)?;
        if from == raft.leader() && announcement.term == raft.term() {
            self.received = announcement;
        }
        Ok(())
    }
}

fn announce(raft: &mut RaftNode) {
    let log = raft.whole_log();
    let index = if is_on(Mutation::AnnouncedBeforeSync) {
        log.last_index()
    } else {
        log.persisted
    };
    if index <= raft.announced() {
        return;
    }
    let announcement = Announcement {
        term: raft.term(),
        index,
    };
    let partners = raft.other_voters().filter(|id| raft.is_quorum_with(*id));
    for id in partners.collect::<Vec<_>>() {
        raft.announcement = announcement;
        raft.outbox.push((id, encode(announcement)));
    }
}

fn encode(announcement: Announcement) -> Bytes {
    let mut out = wire::start(wire::DURABLE, &announcement.term);
    out.extend_from_slice(&announcement.index.to_le_bytes());
    Bytes::from(out)
}

/// Decodes `[u8 kind = 7][u64 term][u64 index]`.
pub(crate) fn decode(bytes: &[u8]) -> Result<Announcement, DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.u8("message kind")?;
    let announcement = Announcement {
        term: reader.u64("term")?,
        index: reader.u64("durable index")?,
    };
    reader.finish()?;
    Ok(announcement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_index_announcement_matches_the_golden_bytes_and_malformed_input_is_rejected() {
        let announcement = Announcement { term: 2, index: 5 };
        let bytes = encode(announcement);
        assert_eq!(
            bytes[..],
            [7, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(decode(&bytes).unwrap(), announcement);
        assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_err()));
        assert!(decode(&[&bytes[..], &[0]].concat()).is_err());
    }
}
