//! Rejects messages that no correct member would send.
//!
//! # Threat model
//!
//! The transport delivers a message only from the connection on which its sender has introduced
//! itself. With TLS, only members can open such a connection. Without TLS anyone who reaches the
//! peer port can claim to be any member. Such a sender can win elections, and then write entries
//! and send snapshots as a leader can. But it cannot stop a replica, at once or after a restart,
//! nor exhaust the term numbers ([`RaftNode::is_plausible`]), nor replace entries that a member
//! knows to be committed.
//!
//! # Input that raft-rs does not validate
//!
//! | raft-rs 0.7 | panics or goes wrong if | prevented by |
//! |---|---|---|
//! | `step` | the term is 0: the message counts as local, and the own term goes back | `check` |
//! | `send` | a message to forward has a term | `check` |
//! | `step` | a pre-vote is refused at term 0, because of its priority | `check` |
//! | `become_candidate` | the term overflows | [`RaftNode::is_plausible`] |
//! | `become_leader`, `RawNode::ready` | the log is not durable | `Replica::may_win_election` |
//! | `maybe_append`, `append` | entries have gaps, or replace committed ones | `check` |
//! | `commit_to` | the commit index is beyond the log | `check` |
//! | `Ready::entries` | an entry is too large for our log | `check` |
//! | `handle_append_response` | an index is beyond the log, or `reject_hint + 1` overflows | `check` |
//! | `prepare_send_snapshot` | a requested snapshot never exists: the member gets nothing more | `check` |
//! | `ReadOnly::add_request` | there is no context | `check` |
//! | `restore` | a snapshot has no voters, or a member 0 | `snapshot::incoming` |
//!
//! `maybe_commit_by_vote`, `hup` and `find_conflict_by_term` cope with any index and term. All
//! other panics of raft-rs depend only on this member's own calls.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use varve_engine::wal::MAX_PAYLOAD_BYTES;

use super::raft_node::RaftNode;
use super::read_index::CONTEXT_BYTES;
use crate::log::entry;
use crate::log::record::ENTRY_HEADER_BYTES;

/// Validates a message. Fails with the reason if no correct member could have sent it.
pub(super) fn check(raft: &RaftNode, message: &Message) -> Result<(), &'static str> {
    use MessageType as T;
    let log = raft.whole_log();
    let last_index = log.last_index();
    let kind = message.get_msg_type();
    if message.to != raft.own_id() {
        return Err("it is for another member");
    }
    // Requests to the leader have no term, because followers forward them.
    if (message.term == 0) != matches!(kind, T::MsgPropose | T::MsgReadIndex) {
        return Err("its term does not fit its type");
    }
    if message.priority != 0 || message.request_snapshot != 0 {
        return Err("it has a priority or requests a snapshot");
    }
    if message.context.len() > CONTEXT_BYTES {
        return Err("its context is too long");
    }
    // raft-rs ignores the content of a message from an earlier term, so it need not match the
    // current log.
    if (1..raft.term()).contains(&message.term) && kind != T::MsgSnapshot {
        return Ok(());
    }
    let leader = raft.leader();
    let is_leaders = matches!(kind, T::MsgAppend | T::MsgHeartbeat);
    if is_leaders && message.term == raft.term() && leader != 0 && leader != message.from {
        return Err("its term has another leader");
    }
    match kind {
        T::MsgPropose => check_proposal(&message.entries),
        T::MsgReadIndex | T::MsgReadIndexResp => match message.get_entries() {
            [entry] if entry.data.len() == CONTEXT_BYTES => Ok(()),
            _ => Err("a read index without context"),
        },
        T::MsgAppend => {
            check_order(message)?;
            let is_committed = |entry: &&Entry| entry.index <= log.committed;
            let mut committed = message.entries.iter().take_while(is_committed);
            let conflicts = |entry: &Entry| {
                entry.index >= log.first_index() && !log.match_term(entry.index, entry.term)
            };
            if committed.any(conflicts) {
                return Err("its entries conflict with committed ones");
            }
            Ok(())
        }
        // A heartbeat's commit index never exceeds the index that this member has acknowledged.
        T::MsgHeartbeat if message.commit > last_index => Err(
            "this member has acknowledged entries that its log does not hold: the log has lost \
             synced data; replace this member",
        ),
        T::MsgAppendResponse if message.index.max(message.reject_hint) > last_index => {
            Err("it is about entries that do not exist")
        }
        T::MsgSnapshot => Err("a snapshot without a snapshot transfer"),
        _ => Ok(()),
    }
}

fn check_proposal(entries: &[Entry]) -> Result<(), &'static str> {
    if entries.is_empty() {
        return Err("a proposal without entries");
    }
    for entry in entries {
        if entry.get_entry_type() != EntryType::EntryNormal {
            return Err("a forwarded proposal to change the membership");
        }
        // A proposal must have no timestamp, because the leader adds it.
        let is_valid = entry::validate(&entry.data).is_ok_and(|header| header.time.is_none());
        if !fits(entry.data.len() + entry::TIME_BYTES) || !is_valid {
            return Err("a malformed proposal");
        }
    }
    Ok(())
}

/// Checks that the entries are consecutive, and follow the index and term that the message names.
fn check_order(message: &Message) -> Result<(), &'static str> {
    let mut index = message.index;
    let mut term = message.log_term;
    // raft-rs also reports term 0 for an index beyond the end of the log.
    if (term == 0) != (index == 0) {
        return Err("an append after an entry without a term");
    }
    for entry in message.entries.iter() {
        let follows = entry.index.checked_sub(1) == Some(index) && entry.term >= term.max(1);
        if !follows || entry.term > message.term {
            return Err("entries that do not follow each other");
        }
        if !fits(entry.data.len()) {
            return Err("an entry that is too large for the log");
        }
        if entry::unknown_format(entry).is_some() {
            return Err("an entry in a format of another version; upgrade this member");
        }
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn fits(data_bytes: usize) -> bool {
    data_bytes <= MAX_PAYLOAD_BYTES - ENTRY_HEADER_BYTES
}
