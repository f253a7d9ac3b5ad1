//! The Raft log, stored in the write-ahead log.
//!
//! [`RaftLog`] has the position and term of every entry, and a cache of the newest entries. raft-rs
//! reads it through [`raft::Storage`]. The replica appends to it and writes the same entries to the
//! write-ahead log.
//!
//! The core must not wait for the disk. If a follower lags so far that its entries are not cached,
//! raft-rs gets a temporary error and the log reader gets a [`Fetch`]. Its result wakes raft-rs up. If an applied
//! entry cannot be read, a follower that needs it gets a snapshot instead.
//!
//! | module | subject |
//! |---|---|
//! | `record` | the bytes of a record in the write-ahead log |
//! | `entry` | the bytes in an entry: proposals and their commands |
//! | `replay` | rebuilds the log after a restart |
//! | `summary` | lets a restart skip the records that the store has |
//! | `inspect` | describes records for `varvectl` |
//!
//! # Invariants
//!
//! 1. `slots` has one slot for each index from `first` to the last, without gaps.
//! 2. A slot's `lsn` is 0 until its record is durable.
//! 3. An entry stays in the cache until it is durable and has been passed to the applier.
//! 4. The cache is a contiguous end of the log. It exceeds its limit only because of invariant 3.
//! 5. Log positions increase with indexes: an entry is written after its predecessor.

pub(crate) mod entry;
pub mod inspect;
pub(crate) mod record;
pub(crate) mod replay;
pub(crate) mod summary;

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use varve_engine::wal::{Lsn, WalReader};

use crate::error::RaftError;
use crate::log::record::LogRecord;
use crate::membership::change;
use crate::tuning::MAX_UNREAD_FETCHES;

/// Bytes charged for each log entry on top of its data in the limits on caching, reading and retention.
const ENTRY_OVERHEAD: usize = 64;

/// Term, position, size and type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntrySlot {
    /// The entry's term.
    pub(crate) term: u64,
    /// The position of this Raft entry's record in the WAL, or 0 until the record is durable.
    pub(crate) lsn: Lsn,
    /// Bytes of the entry's data.
    pub(crate) bytes: u32,
    kind: EntryType,
}

impl EntrySlot {
    pub(super) fn of(entry: &Entry, lsn: Lsn) -> Self {
        Self {
            term: entry.term,
            lsn,
            bytes: entry.data.len() as u32,
            kind: entry.get_entry_type(),
        }
    }
}

/// A request to read entries from disk.
#[derive(Debug)]
pub(crate) struct Fetch {
    /// Index of the first entry to read.
    pub(crate) low: u64,
    /// Log positions of the entries' records.
    pub(crate) positions: Vec<Lsn>,
}

/// The log of one replica.
#[derive(Debug)]
pub(crate) struct RaftLog {
    first: u64,
    /// The term of the entry just before the first one that the log retains.
    before_term: u64,
    slots: VecDeque<EntrySlot>,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_limit: usize,
    /// The index of the last entry that was passed to the applier.
    handed: u64,
    /// The index of the last appended membership change, or 0. Another leader's entry may have overwritten it
    /// since: see [`RaftLog::newest_change`].
    newest_change: u64,
    /// The state that raft-rs starts with.
    initial: RaftState,
    reader: WalReader,
    fetches: RefCell<Fetches>,
    /// The highest index at which reading the log from disk has failed, or 0. A follower that needs that
    /// entry gets a snapshot.
    unreadable: u64,
    /// The snapshot metadata, as of the last applied entry, that raft-rs gets for a follower that needs a
    /// snapshot. It holds no data.
    snapshot: Snapshot,
}

#[derive(Debug, Default)]
struct Fetches {
    /// Requests to read entries from disk that were not sent to the log reader yet.
    new: Vec<Fetch>,
    /// The raft-rs contexts of the disk reads in progress, by the index of the first entry to read.
    waiting: HashMap<u64, GetEntriesContext>,
    /// Entries read from disk that raft-rs has not picked up yet, by the index of the first one.
    done: HashMap<u64, Vec<Entry>>,
}

impl RaftLog {
    /// Returns an empty log that begins after the entry with this index and term.
    pub(crate) fn new(index: u64, term: u64, cache_limit: usize, reader: WalReader) -> Self {
        Self {
            first: index + 1,
            before_term: term,
            slots: VecDeque::new(),
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_limit,
            handed: index,
            newest_change: 0,
            initial: RaftState::default(),
            reader,
            fetches: RefCell::default(),
            unreadable: 0,
            snapshot: Snapshot::default(),
        }
    }

    /// Sets the state that raft-rs starts with.
    pub(crate) fn set_initial(&mut self, hard_state: HardState, conf_state: ConfState) {
        self.initial = RaftState::new(hard_state, conf_state);
    }

    /// Sets the applied index and the membership that a new snapshot would have.
    pub(crate) fn set_applied(&mut self, index: u64, conf_state: ConfState) {
        let term = self.term_at(index).unwrap_or(0);
        let metadata = self.snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = term;
        *metadata.mut_conf_state() = conf_state;
    }

    /// Returns the index of the first entry.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.first + self.slots.len() as u64 - 1
    }

    /// Returns the position at which the oldest log segment ends, or `None` if the log has only one
    /// segment.
    pub(crate) fn oldest_segment_end(&self) -> Option<Lsn> {
        self.reader.oldest_segment_end()
    }

    /// Returns whether the record of entry `index` lies before position `lsn`.
    pub(crate) fn lies_before(&self, index: u64, lsn: Lsn) -> bool {
        self.slot(index)
            .is_some_and(|slot| (1..lsn).contains(&slot.lsn))
    }

    pub(crate) fn slot(&self, index: u64) -> Option<EntrySlot> {
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.slots.get(offset).copied()
    }

    /// Returns the term of an entry, or of the one just before the first.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index + 1 == self.first {
            return Some(self.before_term);
        }
        self.slot(index).map(|slot| slot.term)
    }

    /// Appends consecutive entries. They replace all entries from the first one's index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index >= self.first && first.index <= self.last() + 1,
            "entry {} does not continue the log {}..={}",
            first.index,
            self.first,
            self.last()
        );
        debug_assert!(
            entries.is_sorted_by(|a, b| a.index + 1 == b.index),
            "the entries have a gap"
        );
        debug_assert!(
            entries.is_sorted_by_key(|it| it.term),
            "a term falls within the entries"
        );
        debug_assert!(
            self.term_at(first.index - 1) <= Some(first.term),
            "the term falls at entry {}",
            first.index
        );
        self.truncate_from(first.index);
        for entry in entries {
            if change::is_change(entry) {
                self.newest_change = entry.index;
            }
            self.push(entry.clone(), 0);
        }
        self.evict();
    }

    /// Adds the next entry after a restart. If `entry` is `None`, the entry stays on disk only,
    /// which is not allowed after an entry that is in memory.
    pub(super) fn push_recovered(&mut self, slot: EntrySlot, entry: Option<Entry>) {
        match entry {
            Some(entry) => self.push(entry, slot.lsn),
            None => {
                debug_assert!(self.cache.is_empty());
                self.slots.push_back(slot);
            }
        }
        self.handed = self.last();
        self.evict();
    }

    pub(super) fn set_newest_change(&mut self, index: u64) {
        self.newest_change = index;
    }

    /// Returns the index of the newest entry that changes the membership, or 0. It can be out of
    /// date: another entry may have replaced that one since.
    pub(crate) fn newest_change(&self) -> u64 {
        self.newest_change
    }

    /// Returns the entry of the newest membership change, if the log still has it.
    pub(crate) fn newest_change_entry(&self) -> Option<Entry> {
        let index = self.newest_change;
        let context = GetEntriesContext::empty(false);
        let entries = self.entries(index, index + 1, u64::MAX, context);
        entries.ok()?.pop().filter(change::is_change)
    }

    fn push(&mut self, entry: Entry, lsn: Lsn) {
        self.slots.push_back(EntrySlot::of(&entry, lsn));
        self.cache_bytes += entry.data.len() + ENTRY_OVERHEAD;
        self.cache.push_back(entry);
    }

    /// Removes the entries from `index` on.
    fn truncate_from(&mut self, index: u64) {
        while self.last() >= index && self.slots.pop_back().is_some() {
            if let Some(entry) = self.cache.pop_back() {
                self.cache_bytes -= entry.data.len() + ENTRY_OVERHEAD;
            }
        }
        self.handed = self.handed.min(self.last());
        self.drop_fetched();
    }

    /// Sets the position of a durable entry, unless another entry has replaced it since.
    pub(crate) fn set_durable(&mut self, index: u64, term: u64, lsn: Lsn) {
        debug_assert_ne!(lsn, 0, "position 0 means that an entry is not durable");
        let Some(offset) = index.checked_sub(self.first) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(offset as usize)
            && slot.term == term
            && slot.lsn == 0
        {
            slot.lsn = lsn;
        }
    }

    /// Notes that entries up to `index` have been passed to the applier.
    pub(crate) fn set_handed(&mut self, index: u64) {
        self.handed = self.handed.max(index);
        self.evict();
    }

    /// Removes the entries up to `index`. The log then begins after it.
    pub(crate) fn compact(&mut self, index: u64) {
        let Some(term) = self.term_at(index) else {
            return;
        };
        while self.first <= index && self.slots.pop_front().is_some() {
            if self.cache.len() > self.slots.len() {
                self.pop_cached();
            }
            self.first += 1;
        }
        self.before_term = term;
        self.handed = self.handed.max(index);
    }

    /// Removes all entries. The log then begins after (index, term).
    pub(crate) fn reset(&mut self, index: u64, term: u64) {
        self.slots.clear();
        self.cache.clear();
        self.cache_bytes = 0;
        self.first = index + 1;
        self.before_term = term;
        self.handed = index;
        self.unreadable = 0;
        self.drop_fetched();
    }

    fn pop_cached(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= entry.data.len() + ENTRY_OVERHEAD;
        }
    }

    fn evict(&mut self) {
        debug_assert!(self.handed <= self.last());
        let first = self
            .cache
            .front()
            .map_or(self.last() + 1, |entry| entry.index);
        debug_assert_eq!(first, self.cache_first(), "the cache is the end of the log");
        debug_assert!(!self.cache.is_empty() || self.cache_bytes == 0);
        while self.cache_bytes > self.cache_limit {
            let Some(entry) = self.cache.front() else {
                return;
            };
            let durable = self.slot(entry.index).is_some_and(|slot| slot.lsn != 0);
            if !durable || entry.index > self.handed {
                return;
            }
            self.pop_cached();
        }
    }

    fn cache_first(&self) -> u64 {
        self.last() + 1 - self.cache.len() as u64
    }

    /// Returns the entries after `index`, if all of them are in memory.
    pub(crate) fn cached_after(&self, index: u64) -> Option<impl Iterator<Item = &Entry>> {
        let skipped = (index + 1).checked_sub(self.cache_first())?;
        Some(self.cache.iter().skip(skipped as usize))
    }

    /// Returns the number of commands in the cached entries after `index`.
    pub(crate) fn cached_commands_after(&self, index: u64) -> u64 {
        let entries = self.cache.iter().filter(|entry| entry.index > index);
        entries.flat_map(|it| entry::commands_in(&it.data)).count() as u64
    }

    /// Returns entries without their data.
    fn headers(&self, low: u64, high: u64) -> Vec<Entry> {
        let header = |index| {
            let slot = self.slot(index)?;
            Some(Entry {
                index,
                term: slot.term,
                entry_type: slot.kind,
                ..Entry::default()
            })
        };
        (low..high).map_while(header).collect()
    }

    /// Returns the log positions of entry `low`, and of the following entries before `high` that
    /// fit into `max_bytes`.
    fn positions(&self, low: u64, high: u64, max_bytes: u64) -> Vec<Lsn> {
        let mut bytes = 0;
        let position = |index| {
            let slot = self.slot(index)?;
            bytes += u64::from(slot.bytes) + ENTRY_OVERHEAD as u64;
            (index == low || bytes <= max_bytes).then_some(slot.lsn)
        };
        (low..high).map_while(position).collect()
    }

    /// Reads entries from disk and waits for them.
    fn read_from_disk(&self, low: u64, high: u64, max_bytes: u64) -> raft::Result<Vec<Entry>> {
        let positions = (low..).zip(self.positions(low, high, max_bytes));
        let entries = positions.map(|(index, lsn)| read_entry(&self.reader, lsn, index));
        let entries: Result<_, _> = entries.collect();
        entries.map_err(|error| StorageError::Other(error.into()).into())
    }

    /// Requests entries from the log reader.
    fn fetch_later(&self, low: u64, high: u64, max_bytes: u64, context: GetEntriesContext) {
        let mut fetches = self.fetches.borrow_mut();
        if fetches.waiting.contains_key(&low) {
            return; // the pending fetch of these entries will wake raft-rs up
        }
        let positions = self.positions(low, high, max_bytes);
        fetches.waiting.insert(low, context);
        fetches.new.push(Fetch { low, positions });
    }

    /// Returns the new requests for the log reader.
    pub(crate) fn take_fetches(&mut self) -> Vec<Fetch> {
        std::mem::take(&mut self.fetches.get_mut().new)
    }

    /// Stores the result of a [`Fetch`], which is empty if the read failed. Returns the context
    /// that raft-rs needs to ask for the entries again.
    pub(crate) fn fetched(&mut self, low: u64, entries: Vec<Entry>) -> Option<GetEntriesContext> {
        let still_ours = entries
            .iter()
            .all(|entry| self.term_at(entry.index) == Some(entry.term));
        let fetches = self.fetches.get_mut();
        let context = fetches.waiting.remove(&low)?;
        // A snapshot can stand in for an unreadable entry only if that entry is applied.
        if entries.is_empty() && low <= self.snapshot.get_metadata().index {
            self.unreadable = self.unreadable.max(low);
            return Some(context);
        }
        if entries.is_empty() || !still_ours {
            return None; // raft-rs asks again with the next heartbeat
        }
        if fetches.done.len() >= MAX_UNREAD_FETCHES {
            fetches.done.clear();
        }
        fetches.done.insert(low, entries);
        Some(context)
    }

    fn drop_fetched(&mut self) {
        self.fetches.get_mut().done.clear();
    }

    /// Returns whether the entries from `index` on have at most `limit` bytes.
    pub(crate) fn has_at_most(&self, index: u64, mut limit: u64) -> bool {
        let mut slots = (index.max(self.first)..).map_while(|index| self.slot(index));
        slots.all(|slot| {
            limit = limit.saturating_sub(u64::from(slot.bytes) + ENTRY_OVERHEAD as u64);
            limit > 0
        })
    }

    /// Returns the lowest index such that the entries after it, up to `last`, have at most `limit`
    /// bytes.
    pub(crate) fn index_with_bytes(&self, last: u64, limit: u64) -> u64 {
        let mut index = last;
        let mut bytes = 0;
        while let Some(slot) = self.slot(index) {
            bytes += u64::from(slot.bytes) + ENTRY_OVERHEAD as u64;
            if bytes > limit {
                break;
            }
            index -= 1;
        }
        index
    }
}

/// Reads the entry at `lsn`. Fails if it does not have this index.
pub(crate) fn read_entry(reader: &WalReader, lsn: Lsn, index: u64) -> Result<Entry, RaftError> {
    let (kind, payload) = reader.read(lsn)?;
    match record::decode(lsn, kind, Bytes::from(payload))? {
        LogRecord::Entry(entry) if entry.index == index => Ok(entry),
        _ => Err(RaftError::Inconsistent(format!(
            "entry {index} is not at {lsn}"
        ))),
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        // raft-rs asks without a size limit only before an election, and gets the entries without
        // their data. It looks for membership changes among all unapplied entries, which can be the
        // whole log (raft-rs #530).
        let Some(max_bytes) = max_size.into() else {
            return Ok(self.headers(low, high));
        };
        let cache_first = self.cache_first();
        if low < cache_first {
            if context.can_async() && low <= self.unreadable {
                // This error makes raft-rs send a snapshot instead.
                return Err(raft::Error::Store(StorageError::Compacted));
            }
            if context.can_async()
                && let Some(mut entries) = self.fetches.borrow_mut().done.remove(&low)
            {
                entries.truncate((high - low) as usize);
                return Ok(entries);
            }
            let cold_end = high.min(cache_first);
            if context.can_async() {
                self.fetch_later(low, cold_end, max_bytes, context);
                return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
            }
            let mut entries = self.read_from_disk(low, cold_end, max_bytes)?;
            if cold_end < high && entries.len() as u64 == cold_end - low {
                let size = |e: &Entry| (e.data.len() + ENTRY_OVERHEAD) as u64;
                let used: u64 = entries.iter().map(size).sum();
                if used < max_bytes {
                    entries.extend(self.cached(cold_end, high, max_bytes - used, false));
                }
            }
            return Ok(entries);
        }
        Ok(self.cached(low, high, max_bytes, true))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_at(index)
            .ok_or(raft::Error::Store(if index < self.first {
                StorageError::Compacted
            } else {
                StorageError::Unavailable
            }))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the metadata of a snapshot without its data. The data is read when the transfer
    /// begins, and can be newer.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let applied = self.snapshot.get_metadata();
        if applied.index == 0 || applied.term == 0 || applied.index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}

impl RaftLog {
    /// Returns entries from the cache. With `at_least_one`, the first one may exceed `max_bytes`.
    fn cached(&self, low: u64, high: u64, max_bytes: u64, at_least_one: bool) -> Vec<Entry> {
        let start = (low - self.cache_first()) as usize;
        let count = (high - low) as usize;
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.cache.iter().skip(start).take(count) {
            bytes += (entry.data.len() + ENTRY_OVERHEAD) as u64;
            if bytes > max_bytes && !(at_least_one && entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }
}
