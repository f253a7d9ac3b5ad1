//! A summary of the log up to a checkpoint. With it, a start reads only the records behind that
//! checkpoint, and still has the older entries for followers that lag.
//!
//! | bytes | content, little-endian |
//! |---|---|
//! | 8, 4 | `VARVESUM`, version 1 |
//! | 16 | cluster id, member id |
//! | 24 | hard state: term, vote, commit |
//! | 8 | index of the newest membership change, or 0 |
//! | 24, any | marker: index, term, store; membership |
//! | 4, 21 each | number of entries; term, position, bytes (4) and type (1) of each |
//! | 4 | crc32c of all before it |
//!
//! # Invariants
//! 1. Its entries are committed and in a durable checkpoint. They never change, and no vote depends on
//!    their bytes. All later records are verified at each start.
//! 2. It is only a cache. If it is missing, damaged or not of this log, a start reads the whole log.

use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::HardState;
use varve_engine::disk::{Disk, OpenMode};
use varve_engine::wal::{Identity, Lsn};
use varve_types::{DecodeError, Reader};

use super::record::{self, Marker};
use super::{EntrySlot, RaftLog};
use crate::config::Config;
use crate::data_dir::wal_dir;
use crate::membership::Membership;
use crate::tuning::SUMMARY_SEGMENT_DIVISOR;

/// The name of the file in the log's directory.
pub(crate) const FILE_NAME: &str = "summary";

const HEAD: &[u8; 12] = b"VARVESUM\x01\0\0\0";
/// A longer file is ignored. It would describe three million entries.
const MAX_BYTES: u64 = 64 << 20;

/// The state of a log up to one of its entries.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogSummary {
    /// A durable one. The log has newer ones only behind the last entry.
    pub(super) hard_state: HardState,
    pub(super) newest_change: u64,
    pub(super) marker: Marker,
    /// The entries after the marker's index. Never empty.
    pub(super) slots: Vec<EntrySlot>,
}

impl LogSummary {
    /// Describes `log`, which begins at `marker`, up to the applied entry `last`. Returns `None` unless
    /// it has that entry durably.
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

    /// Returns the position of the last entry, at which a start begins to read.
    pub(crate) fn resume_at(&self) -> Lsn {
        self.slots.last().map_or(0, |slot| slot.lsn)
    }

    fn encode(&self, owner: Identity) -> Vec<u8> {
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
        marker.membership.encode(&mut out);
        out.extend((self.slots.len() as u32).to_le_bytes());
        for slot in &self.slots {
            out.extend(slot.term.to_le_bytes());
            out.extend(slot.lsn.to_le_bytes());
            out.extend(slot.bytes.to_le_bytes());
            out.push(slot.kind as u8);
        }
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    pub(crate) fn decode(fields: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(fields);
        let hard_state = record::read_hard_state(&mut reader)?;
        let newest_change = reader.u64("newest change")?;
        let marker = Marker {
            index: reader.u64("index")?,
            term: reader.u64("term")?,
            store: reader.u64("store")?,
            reset: false,
            membership: Membership::decode(&mut reader)?,
        };
        let count = reader.u32("entry count")?;
        if count == 0 || marker.index.checked_add(u64::from(count) + 1).is_none() {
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
        reader.finish()?;
        Ok(Self {
            hard_state,
            newest_change,
            marker,
            slots,
        })
    }
}

/// The file of a member's summary.
pub(crate) struct SummaryFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    owner: Identity,
    /// A summary that saves fewer bytes of the log is not written.
    least_bytes: u64,
}

impl SummaryFile {
    pub(crate) fn new(config: &Config, owner: Identity) -> Self {
        Self {
            disk: Arc::clone(&config.disk),
            path: wal_dir(config).join(FILE_NAME),
            owner,
            least_bytes: config.wal_segment_bytes / SUMMARY_SEGMENT_DIVISOR,
        }
    }

    /// Replaces the summary of a log that begins at `start`. A failure or a crash costs the next start
    /// only time.
    pub(crate) fn write(&self, summary: &LogSummary, start: Lsn) {
        if summary.resume_at() < start + self.least_bytes {
            return;
        }
        let bytes = summary.encode(self.owner);
        let written = self
            .disk
            .open(&self.path, OpenMode::Create)
            .and_then(|file| {
                file.write_at(&bytes, 0)?;
                file.truncate(bytes.len() as u64)?;
                file.sync()
            });
        if let Err(error) = written {
            tracing::debug!("cannot write the summary of the log: {error}");
        }
    }

    /// Returns the summary, unless reading it fails in any way.
    pub(crate) fn read(&self) -> Option<LogSummary> {
        let file = self.disk.open(&self.path, OpenMode::Existing).ok()?;
        let mut bytes = vec![0; file.len().ok().filter(|it| *it <= MAX_BYTES)? as usize];
        file.read_exact_at(&mut bytes, 0).ok()?;
        let (content, crc) = bytes.split_last_chunk()?;
        let is_intact = crc32c::crc32c(content) == u32::from_le_bytes(*crc);
        let fields = content
            .strip_prefix(&head(self.owner)[..])
            .filter(|_| is_intact)?;
        LogSummary::decode(fields).ok()
    }
}

fn head(owner: Identity) -> Vec<u8> {
    let ids = [owner.cluster_id, owner.member_id].map(u64::to_le_bytes);
    [HEAD, ids.as_flattened()].concat()
}
