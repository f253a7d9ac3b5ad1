//! The encoding of messages between replicas.
//!
//! The first byte is the kind of a message:
//!
//! | first byte | message | then |
//! |---|---|---|
//! | 1 | Raft's own messages | see below |
//! | 2 | a membership change, forwarded to the leader | see [`crate::membership::change`] |
//! | 3 | the leader's refusal of a change | `[u64 number][u16 error]` |
//! | 4, 5 | the leader's state to compare, and the answer | `[u64 index][i64 revision][u128 hash][u128 hash of the leases]` |
//! | 6 | a learner without a leader asks whether it was removed | |
//! | 7 | the leader's announcement of its durable index | `[u64 term][u64 index]` |
//! | 8 | a voter's report about itself | see `consensus/leadership/report.rs` |
//! | 16 to 21 | leases | see [`super::leases`] |
//!
//! A Raft message is `[u8 version = 1][u8 type][u8 flags][u8 0]`, nine `u64` and one `i64` (to,
//! from, term, log term, index, commit, commit term, reject hint, request snapshot, priority),
//! context, entries (`[u32 count]`, then for each `[u8 type][u64 term][u64 index]` and data),
//! and with flag 2 a snapshot's metadata. A byte string begins with its length as `u32`.
//! Integers are little-endian. The log term of a proposal and of a request
//! for a read index is the term of its sender.
//!
//! raft-rs could encode its messages as protobuf. But that decoder recurses without a bound on
//! hostile input (RUSTSEC-2024-0437), and anyone can connect to the peer port. This decoder
//! also does not copy the data of entries: they are slices of the received bytes.

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType, Snapshot};
use varve_types::fields::Field;
use varve_types::{ApiError, DecodeError, Reader, put_bytes, put_count};

use crate::log::record::entry_type;

/// The first byte of an encoded raft-rs message. Varve's other peer messages begin with other
/// bytes.
pub(crate) const VERSION: u8 = 1;
pub(crate) const CHANGE: u8 = 2;
pub(crate) const REFUSAL: u8 = 3;
pub(crate) const STATE: u8 = 4;
pub(crate) const STATE_ANSWER: u8 = 5;
/// The only byte of the peer message by which a member finds out whether it was removed from the cluster. A
/// peer that has removed the sender refuses it, like any other message.
pub(crate) const PROBE: u8 = 6;
pub(crate) const DURABLE: u8 = 7;
pub(crate) const REPORT: u8 = 8;
const FLAG_REJECT: u8 = 1;
const FLAG_SNAPSHOT: u8 = 2;
const FIXED_BYTES: usize = 4 + 10 * 8 + 4 + 4;
const ENTRY_BYTES: usize = 1 + 8 + 8 + 4;

/// Returns a buffer with the kind byte and the first field of a peer message that is not from
/// raft-rs.
pub(crate) fn start<'a>(kind: u8, first: &impl Field<'a>) -> Vec<u8> {
    let mut out = vec![kind];
    first.encode_field(&mut out);
    out
}

/// Encodes a Raft message.
pub(crate) fn encode(message: &Message) -> Bytes {
    let entries = message.entries.iter();
    let entries: usize = entries.map(|it| ENTRY_BYTES + it.data.len()).sum();
    let mut out = Vec::with_capacity(FIXED_BYTES + message.context.len() + entries);
    let has_snapshot = !message.get_snapshot().is_empty();
    let flags = (FLAG_REJECT * u8::from(message.reject)) | (FLAG_SNAPSHOT * u8::from(has_snapshot));
    out.extend_from_slice(&[VERSION, message.get_msg_type() as u8, flags, 0]);
    for field in [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
        message.request_snapshot,
    ] {
        out.extend_from_slice(&field.to_le_bytes());
    }
    out.extend_from_slice(&message.priority.to_le_bytes());
    put_bytes(&mut out, &message.context);
    put_count(&mut out, message.entries.len());
    for entry in message.entries.iter() {
        out.push(entry.get_entry_type() as u8);
        out.extend_from_slice(&entry.term.to_le_bytes());
        out.extend_from_slice(&entry.index.to_le_bytes());
        put_bytes(&mut out, &entry.data);
    }
    if has_snapshot {
        put_snapshot(&mut out, message.get_snapshot());
    }
    Bytes::from(out)
}

fn put_snapshot(out: &mut Vec<u8>, snapshot: &Snapshot) {
    let metadata = snapshot.get_metadata();
    let conf = metadata.get_conf_state();
    out.extend_from_slice(&metadata.index.to_le_bytes());
    out.extend_from_slice(&metadata.term.to_le_bytes());
    out.push(u8::from(conf.auto_leave));
    conf.voters.encode_field(out);
    conf.learners.encode_field(out);
    conf.voters_outgoing.encode_field(out);
    conf.learners_next.encode_field(out);
    put_bytes(out, &snapshot.data);
}

/// Decodes a Raft message. Its byte strings share the memory of `input`. Fails if the message
/// is malformed or of another version.
pub(crate) fn decode(input: &Bytes) -> Result<Message, DecodeError> {
    let mut reader = Reader::new(input);
    if reader.u8("message version")? != VERSION {
        return Err(Reader::new(input).error("message version"));
    }
    let mut message = Message::default();
    message.set_msg_type(message_type(&mut reader)?);
    let flags = reader.u8("flags")?;
    reader.u8("padding")?;
    message.to = reader.u64("to")?;
    message.from = reader.u64("from")?;
    message.term = reader.u64("term")?;
    message.log_term = reader.u64("log term")?;
    message.index = reader.u64("index")?;
    message.commit = reader.u64("commit")?;
    message.commit_term = reader.u64("commit term")?;
    message.reject_hint = reader.u64("reject hint")?;
    message.request_snapshot = reader.u64("request snapshot")?;
    message.priority = reader.i64("priority")?;
    message.reject = flags & FLAG_REJECT != 0;
    message.context = input.slice_ref(reader.bytes("context")?);
    let count = reader.count(ENTRY_BYTES, "entry count")?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let mut entry = Entry::default();
        entry.set_entry_type(entry_type(&mut reader)?);
        entry.term = reader.u64("entry term")?;
        entry.index = reader.u64("entry index")?;
        entry.data = input.slice_ref(reader.bytes("entry data")?);
        entries.push(entry);
    }
    message.set_entries(entries.into());
    if flags & FLAG_SNAPSHOT != 0 {
        message.set_snapshot(snapshot(input, &mut reader)?);
    }
    reader.finish()?;
    Ok(message)
}

fn message_type(reader: &mut Reader<'_>) -> Result<MessageType, DecodeError> {
    use MessageType as T;
    let known = [
        T::MsgPropose,
        T::MsgAppend,
        T::MsgAppendResponse,
        T::MsgRequestVote,
        T::MsgRequestVoteResponse,
        T::MsgSnapshot,
        T::MsgHeartbeat,
        T::MsgHeartbeatResponse,
        T::MsgTimeoutNow,
        T::MsgReadIndex,
        T::MsgReadIndexResp,
        T::MsgRequestPreVote,
        T::MsgRequestPreVoteResponse,
    ];
    let number = reader.u8("message type")?;
    known
        .into_iter()
        .find(|known| *known as u8 == number)
        .ok_or_else(|| reader.error("message type"))
}

fn snapshot(input: &Bytes, reader: &mut Reader<'_>) -> Result<Snapshot, DecodeError> {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = reader.u64("snapshot index")?;
    metadata.term = reader.u64("snapshot term")?;
    let conf = metadata.mut_conf_state();
    conf.auto_leave = reader.u8("auto leave")? != 0;
    conf.voters = Field::decode_field(reader, "member")?;
    conf.learners = Field::decode_field(reader, "member")?;
    conf.voters_outgoing = Field::decode_field(reader, "member")?;
    conf.learners_next = Field::decode_field(reader, "member")?;
    snapshot.data = input.slice_ref(reader.bytes("snapshot data")?);
    Ok(snapshot)
}

/// Encodes a leader's refusal of another member's change `number`.
pub(crate) fn encode_refusal(number: u64, error: ApiError) -> Bytes {
    let mut out = start(REFUSAL, &number);
    out.extend_from_slice(&error.number().to_le_bytes());
    Bytes::from(out)
}

/// Decodes a leader's refusal. An error that this version does not know becomes
/// [`ApiError::NotCapable`]. Fails if the message is malformed.
pub(crate) fn decode_refusal(bytes: &[u8]) -> Result<(u64, ApiError), DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.u8("message version")?;
    let number = reader.u64("change number")?;
    let error = u16::from_le_bytes([reader.u8("error")?, reader.u8("error")?]);
    reader.finish()?;
    let error = ApiError::from_number(error).unwrap_or(ApiError::NotCapable);
    Ok((number, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        message.to = 1;
        message.from = 2;
        message.term = 3;
        message.log_term = 3;
        message.index = 5;
        message.commit = 6;
        message.commit_term = 7;
        message.reject = true;
        message.reject_hint = 8;
        message.request_snapshot = 9;
        message.priority = -1;
        message.context = Bytes::from_static(b"context");
        let data = Bytes::from_static(b"data");
        let entry = Entry {
            index: 6,
            term: 3,
            data,
            ..Entry::default()
        };
        message.set_entries(vec![entry].into());
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 4;
        snapshot.mut_metadata().term = 2;
        snapshot.mut_metadata().mut_conf_state().voters = vec![1, 2];
        snapshot.mut_metadata().mut_conf_state().learners = vec![3];
        snapshot.data = Bytes::from_static(b"id");
        message.set_snapshot(snapshot);
        message
    }

    #[test]
    fn a_raft_message_round_trips_and_a_local_only_message_type_is_rejected() {
        let bytes = encode(&example());
        assert_eq!(decode(&bytes).unwrap(), example());
        let plain = Message::default();
        assert_eq!(plain.get_msg_type(), MessageType::MsgHup);
        assert!(decode(&encode(&plain)).is_err(), "a local message");
    }

    #[test]
    fn membership_change_refusals_survive_encoding_and_decoding() {
        let bytes = encode_refusal(7, ApiError::Unhealthy);
        assert_eq!(decode_refusal(&bytes).unwrap(), (7, ApiError::Unhealthy));
        for cut in 0..bytes.len() {
            assert!(decode_refusal(&bytes[..cut]).is_err());
        }
    }

    #[test]
    fn truncated_raft_messages_are_rejected() {
        let bytes = encode(&example());
        for cut in 0..bytes.len() {
            assert!(decode(&bytes.slice(..cut)).is_err(), "cut at {cut}");
        }
    }
}
