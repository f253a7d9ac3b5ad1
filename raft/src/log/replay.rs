//! Rebuilds the Raft log from the records of the write-ahead log after a restart.
//!
//! The write-ahead log deletes whole segments. So the first records can be older than the newest
//! marker, and there can be gaps that a later marker makes harmless. [`Replay::finish`] checks that
//! the rest is consistent.

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};
use varve_engine::mutations::{Mutation, is_on};
use varve_engine::wal::{Lsn, WalReader};

use crate::error::RaftError;
use crate::log::entry;
use crate::log::record::{self, LogRecord, Marker};
use crate::log::summary::LogSummary;
use crate::log::{EntrySlot, RaftLog};
use crate::membership::change;

/// Collects the records of a log in order.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    slots: Vec<(EntrySlot, Option<Entry>)>,
    cached_bytes: usize,
    cache_limit: usize,
    first: u64,
    newest_change: u64,
    hard_state: HardState,
    marker: Option<Marker>,
    error: Option<RaftError>,
    /// The saved summary of the checkpointed entries, which replay skips. It is held until the first record
    /// read shows whether it matches the log.
    summary: Option<LogSummary>,
}

/// The rebuilt log.
#[derive(Debug)]
pub(crate) struct Replayed {
    pub(crate) log: RaftLog,
    pub(crate) hard_state: HardState,
    pub(crate) marker: Marker,
}

impl Replay {
    /// Keeps about `cache_limit` bytes of the newest entries in memory.
    pub(crate) fn new(cache_limit: usize) -> Self {
        Self {
            cache_limit,
            ..Self::default()
        }
    }

    /// Uses `summary` in place of the records before its last entry, provided that this entry is
    /// the first record visited. Returns that entry's position.
    pub(crate) fn resume_after(&mut self, summary: LogSummary) -> Lsn {
        self.summary.insert(summary).resume_at()
    }

    /// Initialises the replay from the log summary. Fails unless the summary's last entry is
    /// `first`, the first record read.
    fn adopt(&mut self, summary: LogSummary, lsn: Lsn, first: &LogRecord) -> Result<(), RaftError> {
        let is_last = |entry: &Entry| {
            entry.index == summary.last()
                && summary.slots.last() == Some(&EntrySlot::of(entry, lsn))
        };
        if !matches!(first, LogRecord::Entry(entry) if is_last(entry)) {
            return Err(RaftError::Inconsistent(
                "it does not fit its summary".to_owned(),
            ));
        }
        self.slots = summary.slots.into_iter().map(|slot| (slot, None)).collect();
        self.first = summary.marker.index + 1;
        self.newest_change = summary.newest_change;
        self.hard_state = summary.hard_state;
        self.marker = Some(summary.marker);
        Ok(())
    }

    /// Adds the next record. [`Replay::finish`] returns the first error.
    pub(crate) fn visit(&mut self, lsn: Lsn, kind: u8, payload: &[u8]) {
        if self.error.is_some() {
            return;
        }
        let mut record = record::decode(lsn, kind, Bytes::copy_from_slice(payload));
        if let Some(summary) = self.summary.take().filter(|it| it.resume_at() == lsn) {
            record = record.and_then(|first| self.adopt(summary, lsn, &first).map(|()| first));
        }
        match record {
            Ok(LogRecord::HardState(state)) => self.hard_state = state,
            Ok(LogRecord::Entry(entry)) => match entry::unknown_format(&entry) {
                None => self.entry(lsn, entry),
                Some(format) => {
                    let what = format!(
                        "entry {} of the log has format {format}, this version reads 1 and 2",
                        entry.index
                    );
                    self.error = Some(RaftError::Version(what));
                }
            },
            Ok(LogRecord::Marker(marker)) => self.marker(marker),
            Err(error) => self.error = Some(error),
        }
    }

    fn last(&self) -> u64 {
        self.first + self.slots.len() as u64 - 1
    }

    fn entry(&mut self, lsn: Lsn, entry: Entry) {
        let index = entry.index;
        if self.first == 0 || index < self.first || index > self.last() + 1 {
            // The entries in the gap were deleted with their segment. That is valid if a later
            // marker begins after them, which `finish` checks.
            self.slots.clear();
            self.first = index;
        }
        self.slots.truncate((index - self.first) as usize);
        self.cached_bytes += entry.data.len();
        if change::is_change(&entry) {
            self.newest_change = index;
        }
        let slot = EntrySlot::of(&entry, lsn);
        self.slots.push((slot, Some(entry)));
        if self.cached_bytes > 2 * self.cache_limit {
            self.evict();
        }
    }

    /// Drops old entries from memory. The log can read them from disk.
    fn evict(&mut self) {
        self.cached_bytes = 0;
        let mut is_full = false;
        for (slot, entry) in self.slots.iter_mut().rev() {
            is_full |= self.cached_bytes + slot.bytes as usize > self.cache_limit;
            if !is_full {
                self.cached_bytes += slot.bytes as usize;
            } else if entry.take().is_none() {
                break; // all older entries are dropped already
            }
        }
    }

    fn marker(&mut self, marker: Marker) {
        // Ignore an outdated marker. The log summary can hold a newer one, and on a full disk a
        // newer marker can be written before an older one.
        let newest = self.marker.as_ref().map_or(0, |newest| newest.index);
        if !marker.reset && marker.index < newest {
            return;
        }
        if marker.reset || self.first == 0 || marker.index >= self.last() {
            self.slots.clear();
            self.first = marker.index + 1;
        } else if marker.index >= self.first {
            self.slots.drain(..(marker.index + 1 - self.first) as usize);
            self.first = marker.index + 1;
        }
        // In the remaining case, the entries just after the marker were deleted with their segment.
        self.marker = Some(marker);
    }

    /// Returns the log, or `None` if there are no records. Fails if records contradict each other.
    pub(crate) fn finish(mut self, reader: WalReader) -> Result<Option<Replayed>, RaftError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if is_on(Mutation::TruncatedLog) && self.slots.pop().is_some() {
            self.hard_state.commit = self.hard_state.commit.min(self.last());
        }
        if is_on(Mutation::TermForgotten) {
            let last = self.slots.last().map(|(slot, _)| slot.term);
            let term = last.or(self.marker.as_ref().map(|marker| marker.term));
            self.hard_state.term = term.unwrap_or(0);
            self.hard_state.vote = 0;
        }
        let Some(marker) = self.marker else {
            if self.slots.is_empty() && self.hard_state == HardState::default() {
                return Ok(None);
            }
            return Err(RaftError::Inconsistent(
                "it has records but no marker for its beginning".to_owned(),
            ));
        };
        if marker.index + 1 != self.first {
            return Err(RaftError::Inconsistent(format!(
                "it begins after entry {}, but its first entry is {}",
                marker.index, self.first
            )));
        }
        let last = self.first + self.slots.len() as u64 - 1;
        if self.hard_state.commit > last {
            return Err(RaftError::Inconsistent(format!(
                "entries are committed up to {}, but the last one is {last}",
                self.hard_state.commit
            )));
        }
        if self
            .slots
            .first()
            .is_some_and(|(slot, _)| slot.lsn < reader.range().0)
        {
            return Err(RaftError::Inconsistent(
                "its summary names entries that it has lost".to_owned(),
            ));
        }
        let mut log = RaftLog::new(marker.index, marker.term, self.cache_limit, reader);
        log.set_newest_change(self.newest_change);
        let mut term = marker.term;
        for (slot, entry) in self.slots {
            if slot.term < term {
                return Err(RaftError::Inconsistent(format!(
                    "the entry at {} has term {}, but the one before it has term {term}",
                    slot.lsn, slot.term
                )));
            }
            term = slot.term;
            log.push_recovered(slot, entry);
        }
        Ok(Some(Replayed {
            log,
            hard_state: self.hard_state,
            marker,
        }))
    }
}
