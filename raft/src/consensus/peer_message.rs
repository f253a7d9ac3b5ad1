//! Filters and dispatches messages from other members before they reach raft-rs.
//!
//! The sender need not be in this member's membership: it may have joined through an entry that
//! this member has not applied, and may already be the leader. Messages from removed members are
//! ignored. [`message_check`] rejects messages that no correct member would send.

use bytes::Bytes;
use raft::INVALID_ID;
use raft::eraftpb::{Message, MessageType};

use super::io::ApplyJob;
use super::leases;
use super::message_check;
use super::replica::Replica;
use super::state_comparison::StateMark;
use crate::membership::change::Tagged;
use crate::wire;

/// Why a message from another member is ignored.
#[derive(Debug, thiserror::Error)]
enum MessageError {
    #[error(transparent)]
    Unreadable(#[from] varve_types::DecodeError),
    #[error("{origin:x} is not a member")]
    UnknownOrigin { origin: u64 },
    #[error("kind {kind} is unknown; if the sender has a newer version, upgrade this member")]
    UnknownKind { kind: u8 },
    #[error("it speaks for member {claimed:x}")]
    WrongSender { claimed: u64 },
    #[error("its term {term} is too far above {own}")]
    ImplausibleTerm { term: u64, own: u64 },
    /// The message breaks a rule of [`message_check`].
    #[error("{0}")]
    Invalid(&'static str),
}

impl Replica {
    /// Handles an encoded message from member `from`.
    pub(super) fn peer_message(&mut self, from: u64, bytes: &Bytes) {
        let is_out = self.reconfiguration.is_removed() && !self.raft.is_leader();
        let is_strange = from == INVALID_ID || from == self.raft.own_id();
        if self.raft.membership.is_removed(from) || is_out || is_strange {
            return;
        }
        self.raft.heard_of(from);
        if let Err(reason) = self.take_message(from, bytes)
            && self.raft.tick >= self.quiet_until
        {
            // Rate-limit the warning, so that a flood of messages does not flood the diagnostic
            // log.
            self.quiet_until = self.raft.tick + self.raft.settings.heartbeat_ticks;
            tracing::warn!("ignoring a message from member {from:x}: {reason}");
        }
    }

    fn take_message(&mut self, from: u64, bytes: &Bytes) -> Result<(), MessageError> {
        match bytes.first() {
            Some(&wire::CHANGE) => {
                let tagged = Tagged::decode(wire::CHANGE, bytes)?;
                if self.raft.membership.get(tagged.origin).is_none() {
                    return Err(MessageError::UnknownOrigin {
                        origin: tagged.origin,
                    });
                }
                self.reconfiguration.forwarded(&mut self.raft, tagged);
            }
            Some(&wire::REFUSAL) => {
                let (number, error) = wire::decode_refusal(bytes)?;
                self.reconfiguration.refused(number, error);
            }
            Some(&wire::STATE) => {
                let mark = StateMark::decode(bytes)?;
                if from == self.raft.leader() && !self.health.is_store_stuck() {
                    self.committed.push_job(ApplyJob::Compare { from, mark });
                }
            }
            Some(&wire::STATE_ANSWER) => {
                let alarms = self.comparison.answered(&self.raft, from, bytes);
                for alarm in alarms? {
                    self.proposals.push(alarm, self.raft.tick);
                }
            }
            Some(kind) if leases::KINDS.contains(kind) => {
                self.lessor.message(&mut self.raft, from, bytes)?;
            }
            Some(&wire::DURABLE) => {
                self.early_commit.message(&self.raft, from, bytes)?;
            }
            Some(&wire::REPORT) => {
                self.leadership.message(&mut self.raft, from, bytes)?;
            }
            Some(&wire::PROBE) => {}
            Some(&kind) if kind != wire::VERSION => {
                return Err(MessageError::UnknownKind { kind });
            }
            _ => {
                let message = wire::decode(bytes)?;
                if message.from != from {
                    return Err(MessageError::WrongSender {
                        claimed: message.from,
                    });
                }
                if !self.raft.is_plausible(message.term) {
                    let term = message.term;
                    let own = self.raft.term();
                    return Err(MessageError::ImplausibleTerm { term, own });
                }
                message_check::check(&self.raft, &message).map_err(MessageError::Invalid)?;
                self.step_raft(message);
            }
        }
        Ok(())
    }

    fn step_raft(&mut self, mut message: Message) {
        match message.get_msg_type() {
            _ if self.doubted_remover().is_some() => return,
            // A member handles messages that can make it the leader only when its log is durable.
            MessageType::MsgTimeoutNow
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVoteResponse
                if !self.may_win_election() =>
            {
                return;
            }
            MessageType::MsgTimeoutNow if self.health.is_stuck() => return,
            MessageType::MsgHeartbeatResponse => return self.raft.heartbeat_answered(message),
            MessageType::MsgRequestPreVote
                if !self.quick_election.yields_to(&mut self.raft, &message) =>
            {
                return;
            }
            MessageType::MsgRequestVote => {
                return self.quick_election.vote(&mut self.raft, message);
            }
            MessageType::MsgReadIndex => return self.read_index_requested(message),
            MessageType::MsgReadIndexResp => return self.read_index_answered(&message),
            MessageType::MsgPropose => {
                // A proposal that is not bound to a term may be forwarded to the next leader, which
                // accepts it only from the member named as its sender.
                message.from = self.raft.own_id();
                return self.backpressure.push_forwarded(&self.raft, message);
            }
            MessageType::MsgAppend if !self.takes_entries() => return,
            // raft-rs would reject the append, and the leader would send a second snapshot.
            MessageType::MsgAppend if self.install.has_unoffered() => return,
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                if !message.entries.is_empty() {
                    self.raft.entries_arrived();
                }
                self.leaders_commit = self.leaders_commit.max(message.commit);
            }
            MessageType::MsgAppendResponse => return self.raft.append_answered(message),
            _ => {}
        }
        self.raft.step(message);
    }
}
