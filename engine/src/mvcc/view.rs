//! A published state of the store, and the reads on it.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_types::{
    ApiError, Command, KeyRange, KeyValueRef, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use super::budget::StepBudget;
use super::check::{self, MvccReport};
use super::deletion::Mask;
use super::entries::{decode, key_value, newest_change, oldest_change, range_sums};
use super::error::{MvccError, Result};
use super::history::{Detail, Walk, live_record, version_at};
use super::keys::Revision;
use super::layers::{SharedRead, StoredSnapshot};
use super::options::{RangeEnd, RangeLimits};
use super::range::{self, OnBreak, RangeCursor, ReadAt};
use super::record::{LogEntry, VersionRecord};
use super::reply::PreviousValues;
use super::state::MvccState;
use super::{LATEST, META, long_keys, txn};
use crate::backend::{ALL_KEYS, Applied, Direction, MAX_TREES, Read, TreeId};
use crate::compression::compressed;

/// Approximate cost of counting one key that exceeds the storage engine's key length limit, as a multiple of
/// the cost of reading an ordinary key.
const LONG_KEY_COST: usize = 10;

/// Number and size of live keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LiveSums {
    /// Live keys.
    pub keys: u64,
    /// Bytes of keys, values and metadata. The metadata takes about 10 bytes for each
    /// key, or 26 if key and value have 1,024 bytes or more.
    pub bytes: u64,
}

/// A published store state. Later batches do not change it. While a view is held, the space of its
/// old pages cannot be reused.
pub struct View {
    snapshot: StoredSnapshot,
    state: MvccState,
}

impl View {
    pub(super) fn new(mut snapshot: StoredSnapshot, state: MvccState) -> Self {
        if state.has_pieces {
            snapshot.read = Arc::new(Mask(snapshot.read));
        }
        Self { snapshot, state }
    }

    pub(super) fn read(&self) -> &dyn Read {
        &*self.snapshot
    }

    /// Returns `result`. If it tells of a damaged entry, the store learns of that, and keeps later
    /// values away from the damage.
    #[inline]
    pub(super) fn noted<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error @ MvccError::Damaged { .. }) = &result {
            self.snapshot.damage.note_unplaced(&error.to_string());
        }
        result
    }

    pub(super) fn into_entries(self) -> SharedRead {
        self.snapshot.read
    }

    pub(super) fn state(&self) -> &MvccState {
        &self.state
    }

    /// Returns the main revision of the last change. It is 1 in a new store.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// Returns the revision of the last compaction, or -1 before the first one. Reads
    /// below it fail.
    pub fn compacted(&self) -> i64 {
        self.state.compacted
    }

    /// Returns the last log entry whose effect this view includes.
    pub fn applied(&self) -> Applied {
        self.snapshot.below.applied()
    }

    /// Returns the hash of all live keys.
    pub fn hash(&self) -> u128 {
        self.state.hash
    }

    /// Returns the hash of all keys that were live at `revision`, which must not be below
    /// the compacted revision. 0 or less is the newest revision. Unlike etcd's HashKV the
    /// hash does not cover history, so it does not depend on compaction.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn hash_at(&self, revision: i64) -> Result<u128> {
        let revision = match ReadAt::new(revision, &self.state, false)? {
            ReadAt::Latest => return Ok(self.state.hash),
            ReadAt::Revision(revision) => revision,
        };
        // No change is found at revision 1, which is the empty store and has the hash 0.
        let hash = newest_change(self.read(), revision, LogEntry::hash_of)?;
        Ok(hash.unwrap_or(0))
    }

    /// Whether UNDO_LOG has the change that led to this state. Returns true if UNDO_LOG cannot be read.
    pub(super) fn has_its_last_change(&self) -> bool {
        let sums = (self.state.hash, self.state.usage.history);
        let found = newest_change(self.read(), self.state.revision, |entry| {
            LogEntry::hash_of(entry).zip(LogEntry::history_of(entry))
        });
        found.map_or(true, |found| found == Some(sums))
    }

    /// Whether history below the compacted revision is still being removed.
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending()
    }

    /// Whether a large deletion still has deferred per-key work.
    pub fn has_pieces(&self) -> bool {
        self.state.has_pieces
    }

    /// Returns a view for a reader that began at `revision` before that revision was compacted. If
    /// the history from there on is still stored, the returned view treats it as not compacted.
    /// Otherwise returns this view. A watcher passes the revision before its first event.
    pub fn resumed(self: &Arc<Self>, revision: i64) -> Arc<Self> {
        let same = || Arc::clone(self);
        if revision >= self.state.compacted {
            return same();
        }
        let Ok(Some(oldest)) = oldest_change(self.read()) else {
            return same();
        };
        // The oldest revision in UNDO_LOG can be read. If it is partly removed, or its replaced
        // records are, it has no previous values. Otherwise even the revision before it can be
        // read.
        let is_whole = oldest.sub == 0 && oldest >= self.state.pruned;
        let readable = oldest.main - i64::from(is_whole);
        if revision < readable {
            return same();
        }
        let state = MvccState {
            compacted: readable,
            ..self.state
        };
        Arc::new(Self {
            snapshot: self.snapshot.clone(),
            state,
        })
    }

    /// Calls `found` with the live record of `key`, borrowed from its page.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn get<T>(
        &self,
        key: &[u8],
        found: impl FnOnce(KeyValueRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let Some(bytes) = self.read().get(LATEST, key)? else {
            return Ok(None);
        };
        let record = self.noted(decode(LATEST, key, &bytes))?;
        Ok(Some(found(key_value(key, &record))))
    }

    /// Returns whether a get of `key`, or a scan if `key` is `None`, will probably wait for the
    /// disk.
    #[inline]
    pub fn may_wait(&self, key: Option<&[u8]>) -> bool {
        self.snapshot.below.may_wait(key.map(|key| (LATEST, key)))
    }

    /// Waits until the value of `key` is in memory.
    pub fn fetch(&self, key: &[u8]) {
        if let Ok(Some(bytes)) = self.read().get(LATEST, key) {
            let of_each_page = bytes.iter().step_by(4096).chain(bytes.last());
            std::hint::black_box(of_each_page.fold(0, |all, byte| all ^ byte));
        }
    }

    /// Answers `request` in memory. For large answers use [`View::range_with`].
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, `RequestTooLarge` if there is too much
    /// to sort, and those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn range(&self, request: &RangeRequest<'_>) -> Result<RangeResponse> {
        let at = ReadAt::new(request.revision, &self.state, false)?;
        let reads = &mut StepBudget::unbounded();
        let answer = range::range(self.read(), at, request, usize::MAX, reads);
        Ok(self.noted(answer)?.response)
    }

    /// Answers `request` by calling `visit` for each key, borrowed from the pages. If
    /// `visit` returns `Break`, that key is the last one. Sorting by anything but the key
    /// happens in memory, and fails with `ApiError::RequestTooLarge` above 256 MiB.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, `RequestTooLarge` if there is too much
    /// to sort, and those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn range_with(
        &self,
        request: &RangeRequest<'_>,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<RangeEnd> {
        let at = ReadAt::new(request.revision, &self.state, false)?;
        let mut cursor = RangeCursor::default();
        let budget = &mut StepBudget::unbounded();
        let end = cursor.step(self.read(), at, request, budget, OnBreak::Cut, visit);
        Ok(self.noted(end)?.unwrap_or_default())
    }

    /// Calls `found` with the record that `key` had at `revision`. 0 or less is the
    /// newest revision. The cost grows only slowly with the number of versions.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn get_at<T>(
        &self,
        key: &[u8],
        revision: i64,
        found: impl FnOnce(KeyValueRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let revision = match ReadAt::new(revision, &self.state, false)? {
            ReadAt::Latest => return self.get(key, found),
            ReadAt::Revision(revision) => Revision::last_of(revision),
        };
        let version = self.noted(version_at(self.read(), key, revision, true))?;
        let live = live_record(version.as_ref());
        Ok(live.map(|record| found(key_value(key, &record))))
    }

    /// Calls `visit` for the keys of `range` at `revision` in order, until it returns
    /// `Break`. 0 or less is the newest revision.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn scan(
        &self,
        range: KeyRange<'_>,
        revision: i64,
        direction: Direction,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let at = ReadAt::new(revision, &self.state, false)?;
        let read = self.read();
        let budget = &mut StepBudget::unbounded();
        let visit = &mut |key: &[u8], record: &VersionRecord<'_>| Ok(visit(key_value(key, record)));
        let walk = Walk {
            direction,
            detail: Detail::Value,
            filter: range::Filter::NONE,
        };
        self.noted(range::walk(read, at, range, None, walk, budget, visit).map(drop))
    }

    /// Continues the answer to `request` at `cursor`. The step ends when `visit` returns `Break`,
    /// when a limit is reached, or when the answer is complete. Only in the last case does it
    /// return the end of the range.
    ///
    /// Each step may use a newer view. In that case `request` must name the revision of
    /// the first view, and the step fails with `ApiError::Compacted` once that revision
    /// is compacted.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, `RequestTooLarge` if there is too much
    /// to sort, and those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn range_step(
        &self,
        request: &RangeRequest<'_>,
        cursor: &mut RangeCursor,
        limits: RangeLimits,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<Option<RangeEnd>> {
        let at = ReadAt::new(request.revision, &self.state, false)?;
        let budget = &mut StepBudget::from(limits);
        self.noted(cursor.step(self.read(), at, request, budget, OnBreak::Pause, visit))
    }

    /// Counts the keys in `range` at `revision`. 0 or less is the newest revision, which
    /// takes O(log n).
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision` for such a revision, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn count(&self, range: KeyRange<'_>, revision: i64) -> Result<i64> {
        let at = ReadAt::new(revision, &self.state, false)?;
        self.noted(range::count(self.read(), at, range))
    }

    /// Returns the bytes of all keys, values and history as the engine holds them, without the overhead of its pages.
    /// Compression makes them fewer than [`View::bytes_in_use`]. It takes O(log n) on the B+tree.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn stored_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for tree in (0..MAX_TREES as u8).map(TreeId) {
            bytes += self.snapshot.sums(tree, ALL_KEYS)?.bytes;
        }
        Ok(bytes.saturating_sub_signed(self.snapshot.below.saved_bytes()))
    }

    /// Returns number and size of the live keys of `range`, in O(log n) on the B+tree. The size is that before
    /// compression. A store with LZ4 values scans the range for it. [`View::count`] never does.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn live_sums(&self, range: KeyRange<'_>) -> Result<LiveSums> {
        let read = self.read();
        let mut sums = range_sums(read, LATEST, range)?;
        if sums.entries > 0 && !compressed::has_plain_sums(read)? {
            sums = compressed::plain_sums(read, LATEST, range.bounds())?;
        }
        Ok(LiveSums {
            keys: sums.entries,
            bytes: sums.bytes,
        })
    }

    /// Returns how much memory the keys and values in the reply to `command` would take if the
    /// command ran on this state. Returns any number above `max_bytes` if the size exceeds that
    /// limit.
    ///
    /// # Errors
    /// The API errors with which the command's reads are rejected, and those [of the
    /// store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn reply_size(&self, command: &Command<'_>, max_bytes: usize) -> Result<usize> {
        match command {
            Command::Txn(txn) => txn::reply_size(self.read(), &self.state, txn, max_bytes),
            _ => self.previous_size(command, max_bytes),
        }
    }

    /// Returns whether any branch of `txn` reads a key range, whose keys must be counted for the
    /// reply.
    pub fn counts_ranges(txn: &TxnRequest<'_>) -> bool {
        !txn::counted_ranges(txn).is_empty()
    }

    /// Returns whether the store has any key that exceeds the storage engine's key limit. Returns
    /// false if corruption prevents the check.
    pub fn has_long_keys(&self) -> bool {
        long_keys::has_any(self.read()).unwrap_or(false)
    }

    /// Refuses a transaction whose ranges, in all branches, together have over 100,000 long keys,
    /// which exceed the engine's key limit. The response to each range includes its number of keys.
    /// Counting is free for ordinary keys, but must visit each long key.
    ///
    /// # Errors
    /// `TxnReadsTooMuch`, and those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn check_counts(&self, txn: &TxnRequest<'_>) -> Result<()> {
        let mut left = self.state.limits.keys / LONG_KEY_COST;
        for range in txn::counted_ranges(txn) {
            if !long_keys::charge(self.read(), LATEST, range.bounds(), &mut left)? {
                return Err(ApiError::TxnReadsTooMuch.into());
            }
        }
        Ok(())
    }

    /// Returns the estimate of [`reply_bytes`](super::reply_bytes), assuming that the single keys
    /// that `command` names keep the sizes that they have in this state, whichever branches it
    /// takes.
    pub fn likely_reply_bytes(&self, command: &Command<'_>, value_bytes: usize) -> usize {
        super::reply::likely_bytes(self.read(), command, value_bytes)
    }

    /// Returns the part of [`View::reply_size`] that previous values take.
    ///
    /// # Errors
    /// `TxnReadsTooMuch`, and those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn previous_size(&self, command: &Command<'_>, max_bytes: usize) -> Result<usize> {
        PreviousValues::of(self.read(), &self.state, command)?.size(self.read(), max_bytes)
    }

    /// Answers a transaction without writes ([`TxnRequest::is_read_only`]).
    ///
    /// # Errors
    /// `WriteInReadTxn`, `TxnReadsTooMuch`, and those of [`View::range`].
    pub fn read_txn(&self, request: &TxnRequest<'_>) -> Result<TxnResponse> {
        let read = txn::read(self.read(), &self.state, request, false);
        Ok(self.noted(read)?.0)
    }

    /// Answers a transaction without writes for a member of a cluster. As in etcd, a range at a
    /// negative revision counts as compacted, except at -1 before the first compaction. A reply
    /// that would be truncated is refused.
    ///
    /// # Errors
    /// Returns the errors of [`View::read_txn`].
    pub fn read_txn_as_etcd(&self, request: &TxnRequest<'_>) -> Result<TxnResponse> {
        let read = txn::read(self.read(), &self.state, request, true);
        Ok(self.noted(read)?.0)
    }

    /// Returns the reply of [`View::read_txn_as_etcd`] if that succeeds, sorts no range, and reads no
    /// more than `limits` for its compares and again for its ranges.
    pub fn read_short_txn(
        &self,
        request: &TxnRequest<'_>,
        limits: RangeLimits,
    ) -> Option<TxnResponse> {
        if txn::sorts(request) {
            return None;
        }
        let mut state = self.state;
        let own = &mut state.limits;
        own.keys = own.keys.min(limits.scanned);
        own.value_bytes = own.value_bytes.min(limits.bytes);
        own.reply_bytes = own.reply_bytes.min(limits.bytes);
        let (response, bytes) = txn::read(self.read(), &state, request, true).ok()?;
        // The last value of a range may exceed the budget.
        (bytes <= limits.bytes).then_some(response)
    }

    /// Returns the record that another layer stored under `name`
    /// ([`super::WriteTxn::put_meta`]).
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn meta(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.read().get(META, name)?.map(|bytes| bytes.into_owned()))
    }

    /// Checks all keys and all history: the trees must agree with each other and with the
    /// hashes. Reads the whole store.
    ///
    /// # Errors
    /// `Check` for the first disagreement, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn check(&self) -> Result<MvccReport> {
        check::check(self.read(), &self.state)
    }
}
