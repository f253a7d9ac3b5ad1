//! A summary of the log up to a checkpoint. With it, startup reads only the records after that
//! checkpoint, and still has the older entries for followers that lag.
//!
//! | bytes | content, little-endian |
//! |---|---|
//! | 8, 4 | `VARVESUM`, version 1 |
//! | 16 | cluster id, member id |
//! | 24 | hard state: term, vote, commit |
//! | 8 | index of the newest membership change, or 0 |
//! | 24 | marker: index, term, store |
//! | 4, 21 each | number of entries; term, position, bytes (4) and type (1) of each |
//! | any | the marker's membership |
//! | 4 | crc32c of all before it |
//!
//! # Invariants
//! 1. Its entries are committed and in a durable checkpoint. They never change, and no vote depends on
//!    their bytes. All later records are verified at each start.
//! 2. It is only a cache. If it is missing, damaged, not of this log or ahead of the store, a start
//!    reads the whole log.

use raft::eraftpb::HardState;
use varve_engine::wal::{Identity, Lsn};
use varve_types::{DecodeError, Reader};

use super::record::{self, Marker};
use super::{EntrySlot, RaftLog};
use crate::membership::Membership;

const HEAD: &[u8; 12] = b"VARVESUM\x01\0\0\0";

/// The state of a log up to one of its entries.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogSummary {
    /// Raft's durable term, vote and commit index when the summary was made. The log records that the summary
    /// lets startup skip contain no newer ones.
    pub(super) hard_state: HardState,
    pub(super) newest_change: u64,
    pub(super) marker: Marker,
    /// Term, log position, size and type of each summarized entry, in index order. Never empty.
    pub(super) slots: Vec<EntrySlot>,
}

impl LogSummary {
    /// Summarizes `log`, which begins at `marker`, up to the applied entry `last`. Returns `None`
    /// unless that entry is durable in `log`.
    pub(crate) fn of(
        log: &RaftLog,
        marker: Marker,
        hard_state: &HardState,
        last: u64,
    ) -> Option<Self> {
        debug_assert_eq!(marker.index + 1, log.first);
        log.slot(last).filter(|slot| slot.lsn != 0)?;
        Some(Self {
            hard_state: hard_state.clone(),
            newest_change: Some(log.newest_change)
                .filter(|it| *it <= last)
                .unwrap_or(0),
            slots: log
                .slots
                .range(..(last - marker.index) as usize)
                .copied()
                .collect(),
            marker,
        })
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.marker.index + self.slots.len() as u64
    }

    /// Returns the position of the last entry, where replay begins at startup.
    pub(crate) fn resume_at(&self) -> Lsn {
        self.slots.last().map_or(0, |slot| slot.lsn)
    }

    pub(crate) fn encode(&self, owner: Identity) -> Vec<u8> {
        let Self {
            hard_state, marker, ..
        } = self;
        let mut out = head(owner);
        let state = [
            hard_state.term,
            hard_state.vote,
            hard_state.commit,
            self.newest_change,
        ];
        for field in state
            .into_iter()
            .chain([marker.index, marker.term, marker.store])
        {
            out.extend(field.to_le_bytes());
        }
        out.extend((self.slots.len() as u32).to_le_bytes());
        for slot in &self.slots {
            out.extend(slot.term.to_le_bytes());
            out.extend(slot.lsn.to_le_bytes());
            out.extend(slot.bytes.to_le_bytes());
            out.push(slot.kind as u8);
        }
        marker.membership.encode(&mut out);
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    /// Decodes the summary in `bytes`. Returns `None` if they are corrupt or belong to another
    /// owner.
    pub(crate) fn decode(bytes: &[u8], owner: Identity) -> Option<Self> {
        let (content, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
            return None;
        }
        Self::decode_fields(content.strip_prefix(&head(owner)[..])?).ok()
    }

    fn decode_fields(fields: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(fields);
        let hard_state = record::read_hard_state(&mut reader)?;
        let newest_change = reader.u64("newest change")?;
        let index = reader.u64("index")?;
        let term = reader.u64("term")?;
        let store = reader.u64("store")?;
        let count = reader.u32("entry count")?;
        if count == 0 || index.checked_add(u64::from(count) + 1).is_none() {
            return Err(reader.error("entry count"));
        }
        let slots = (0..count).map(|_| {
            Ok(EntrySlot {
                term: reader.u64("term")?,
                lsn: reader.u64("position")?,
                bytes: reader.u32("bytes")?,
                kind: record::entry_type(&mut reader)?,
            })
        });
        let slots = slots.collect::<Result<_, DecodeError>>()?;
        let marker = Marker {
            index,
            term,
            store,
            reset: false,
            membership: Membership::decode(&mut reader)?,
        };
        reader.finish()?;
        Ok(Self {
            hard_state,
            newest_change,
            marker,
            slots,
        })
    }
}

pub(crate) fn head(owner: Identity) -> Vec<u8> {
    let ids = [owner.cluster_id, owner.member_id].map(u64::to_le_bytes);
    [HEAD, ids.as_flattened()].concat()
}
