//! The records that a replica keeps in the write-ahead log.
//!
//! | kind | payload, little-endian |
//! |---|---|
//! | 1 entry | `index u64, term u64, type u8, 7 zero bytes`, data |
//! | 2 hard state | `term u64, vote u64, commit u64` |
//! | 3 marker | `index u64, term u64, store u64, flags u8, 7 zero bytes`, membership |
//! | 4 compressed entry | as kind 1, but with `length of the data u32` and an LZ4 block in place of the data. Only release 0.4.0 writes it |
//!
//! A later record replaces earlier ones:
//!
//! - An entry replaces all entries from its index on.
//! - A hard state replaces the previous one.
//! - A marker sets the beginning of the log. The store that it names has the effect of all entries
//!   up to its index, so they are not needed. Flag 1 means that the store is new: it came from
//!   another member, from a backup or from the first start. Then the marker also removes all
//!   entries after its index.

use std::ops::RangeInclusive;

use bytes::Bytes;
use protobuf::ProtobufEnum;
use raft::eraftpb::{Entry, EntryType, HardState};
use varve_engine::wal::{Group, Lsn};
use varve_types::{DecodeError, Reader};

use crate::error::RaftError;
use crate::membership::Membership;

pub(crate) const KIND_ENTRY: u8 = 1;
pub(crate) const KIND_HARD_STATE: u8 = 2;
pub(crate) const KIND_MARKER: u8 = 3;
pub(crate) const KIND_COMPRESSED_ENTRY: u8 = 4;

/// Bytes of an entry record before its data.
pub(crate) const ENTRY_HEADER_BYTES: usize = 24;

/// The lengths that the data of a compressed entry may have.
const COMPRESSED_BYTES: RangeInclusive<usize> = 1 << 10..=4 << 20;

const FLAG_RESET: u8 = 1;

/// A record that marks the beginning of the log, and names the store that the log continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marker {
    /// The index up to which the Raft log is truncated. The first retained entry has the next index.
    pub(crate) index: u64,
    /// The term of the entry just before the first one that the Raft log retains.
    pub(crate) term: u64,
    /// The number in the name of the store file that holds the effect of all entries up to the marker's
    /// index.
    pub(crate) store: u64,
    /// Whether this record discards all entries written before it, instead of only those up to its index. Set
    /// at the first start, and when a snapshot or a backup replaces the store.
    pub(crate) reset: bool,
    /// The cluster's membership, as of the index up to which this marker truncates the log, or newer.
    pub(crate) membership: Membership,
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum LogRecord {
    Entry(Entry),
    HardState(HardState),
    Marker(Marker),
}

fn entry_header(entry: &Entry) -> [u8; ENTRY_HEADER_BYTES] {
    let mut header = [0; ENTRY_HEADER_BYTES];
    header[..8].copy_from_slice(&entry.index.to_le_bytes());
    header[8..16].copy_from_slice(&entry.term.to_le_bytes());
    header[16] = entry.get_entry_type() as u8;
    header
}

/// Adds an entry to `group` and returns the offset of its record.
pub(crate) fn push_entry(group: &mut Group, entry: &Entry) -> Result<u64, RaftError> {
    Ok(group.push(KIND_ENTRY, &[&entry_header(entry), &entry.data])?)
}

/// Adds a hard state to `group`.
pub(crate) fn push_hard_state(group: &mut Group, state: &HardState) -> Result<(), RaftError> {
    let fields = [state.term, state.vote, state.commit].map(u64::to_le_bytes);
    group.push(KIND_HARD_STATE, &[fields.as_flattened()])?;
    Ok(())
}

/// Adds a marker to `group` and returns the offset of its record.
pub(crate) fn push_marker(group: &mut Group, marker: &Marker) -> Result<u64, RaftError> {
    let flags = if marker.reset { FLAG_RESET } else { 0 };
    let fields = [marker.index, marker.term, marker.store, flags.into()];
    let mut payload = fields.map(u64::to_le_bytes).concat();
    marker.membership.encode(&mut payload);
    Ok(group.push(KIND_MARKER, &[&payload])?)
}

/// Decodes the record at `lsn`.
pub(crate) fn decode(lsn: Lsn, kind: u8, payload: Bytes) -> Result<LogRecord, RaftError> {
    let wrap = |source| RaftError::Record { lsn, kind, source };
    match kind {
        KIND_ENTRY => decode_entry(payload).map(LogRecord::Entry).map_err(wrap),
        KIND_COMPRESSED_ENTRY => decode_compressed_entry(payload)
            .map(LogRecord::Entry)
            .map_err(wrap),
        KIND_HARD_STATE => decode_hard_state(&payload)
            .map(LogRecord::HardState)
            .map_err(wrap),
        KIND_MARKER => decode_marker(&payload).map(LogRecord::Marker).map_err(wrap),
        _ => Err(RaftError::Version(format!(
            "the log record at {lsn} has kind {kind}, this version reads kinds 1 to 4"
        ))),
    }
}

fn decode_entry(payload: Bytes) -> Result<Entry, DecodeError> {
    let mut reader = Reader::new(&payload);
    let mut entry = Entry {
        index: reader.u64("index")?,
        term: reader.u64("term")?,
        ..Entry::default()
    };
    entry.set_entry_type(entry_type(&mut reader)?);
    reader.take(7, "padding")?;
    entry.data = payload.slice(ENTRY_HEADER_BYTES..);
    Ok(entry)
}

fn decode_compressed_entry(payload: Bytes) -> Result<Entry, DecodeError> {
    let mut entry = decode_entry(payload)?;
    let mut reader = Reader::new(&entry.data);
    let length = reader.u32("length of the data")? as usize;
    if !COMPRESSED_BYTES.contains(&length) {
        return Err(reader.error("length of the data"));
    }
    let mut data = vec![0; length];
    let written = lz4_flex::block::decompress_into(&entry.data[size_of::<u32>()..], &mut data);
    if written.ok() != Some(length) {
        return Err(reader.error("compressed data"));
    }
    entry.data = data.into();
    Ok(entry)
}

fn decode_hard_state(payload: &[u8]) -> Result<HardState, DecodeError> {
    let mut reader = Reader::new(payload);
    let state = read_hard_state(&mut reader)?;
    reader.finish()?;
    Ok(state)
}

pub(super) fn read_hard_state(reader: &mut Reader<'_>) -> Result<HardState, DecodeError> {
    Ok(HardState {
        term: reader.u64("term")?,
        vote: reader.u64("vote")?,
        commit: reader.u64("commit")?,
        ..HardState::default()
    })
}

fn decode_marker(payload: &[u8]) -> Result<Marker, DecodeError> {
    let mut reader = Reader::new(payload);
    let index = reader.u64("index")?;
    let term = reader.u64("term")?;
    let store = reader.u64("store")?;
    let flags = reader.u8("flags")?;
    reader.take(7, "padding")?;
    let membership = Membership::decode(&mut reader)?;
    reader.finish()?;
    Ok(Marker {
        index,
        term,
        store,
        reset: flags & FLAG_RESET != 0,
        membership,
    })
}

pub(crate) fn entry_type(reader: &mut Reader<'_>) -> Result<EntryType, DecodeError> {
    let number = reader.u8("entry type")?;
    EntryType::from_i32(number.into()).ok_or_else(|| reader.error("entry type"))
}
