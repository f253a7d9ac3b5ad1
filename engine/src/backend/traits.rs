//! The traits that a storage engine implements.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::error::Result;
use super::scrub::{Damage, ScrubStep};
use super::types::{
    ALL_KEYS, Applied, Bounds, CheckReport, Direction, Encoding, Entry, Headers, Keep, ListVisitor,
    Listed, MAX_TREES, Peek, PeekVisitor, Stats, Sums, TreeId, VacuumExtent, ValueStats, Visitor,
};
use super::upkeep::CheckpointReason;

/// A storage engine.
pub trait Backend: Send + Sync {
    /// Returns the name that `--engine` takes.
    fn name(&self) -> &'static str;

    /// Returns the newest published state. Never waits for the writer.
    ///
    /// # Errors
    /// An engine-specific error, if it cannot open a reader. The engines of this crate never fail.
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>>;

    /// Starts a batch. Waits until the previous batch has ended.
    ///
    /// # Errors
    /// `Latched` after a write or sync has failed.
    fn begin(&self) -> Result<Box<dyn Batch + '_>>;

    /// Makes the newest published state durable, and returns its log position. May run at
    /// the same time as readers and the writer.
    ///
    /// # Errors
    /// `Io` if the disk is full, which changes nothing. After any other failure of the disk, the
    /// last checkpoint stays valid, and this and all writes fail with `Latched`.
    fn checkpoint(&self) -> Result<Applied>;

    /// Returns the log position of the last checkpoint.
    fn durable(&self) -> Applied;

    // ---- Optional: a fast shutdown, and no waits for the disk. ----

    /// Announces that the store is about to be closed. From now on, a long checkpoint may give up,
    /// and return the log position of the previous checkpoint.
    fn hurry(&self) {}

    /// Reads the store into memory, and keeps the kernel from evicting it while it is open. If the
    /// engine or the system cannot do that, warns and continues without. For a large store, checkpoints
    /// and [`Backend::truncate_step`] may do most of the work.
    fn lock_in_memory(&self) {
        tracing::warn!("engine {} cannot lock its store in memory", self.name());
    }

    /// Announces that `count` writes of random keys follow at once, as in crash recovery. If they will
    /// touch most of the store, the engine may read it in larger pieces. The hint holds until the next call.
    fn expect_writes(&self, _count: u64) {}

    // ---- Optional: statistics and checks. ----

    /// Returns sizes and the number of readers.
    fn stats(&self) -> Stats {
        Stats::default()
    }

    /// Returns statistics of the value log, if the engine has one.
    fn value_stats(&self) -> ValueStats {
        ValueStats::default()
    }

    /// Checks everything stored.
    ///
    /// # Errors
    /// `Damaged` or `Other` for the first fault, and `Io` if the disk fails.
    fn check(&self) -> Result<CheckReport> {
        let snapshot = self.snapshot()?;
        let mut report = CheckReport::default();
        for tree in 0..MAX_TREES as u8 {
            let sums = snapshot.sums(TreeId(tree), ALL_KEYS)?;
            report.entries += sums.entries;
        }
        Ok(report)
    }

    /// Reads the next part of the durable state from the disk, about `budget_bytes`, and verifies
    /// it: see [`scrub`](super::scrub). The store remembers the scrub's position. A checkpoint
    /// waits for the step.
    ///
    /// The default ends a pass without reading. The scrub then reads the [entries](Backend::scrub_snapshot).
    fn scrub_step(&self, _budget_bytes: u64) -> ScrubStep {
        ScrubStep {
            is_finished: true,
            ..ScrubStep::default()
        }
    }

    /// Returns the encoded position of [`Backend::scrub_step`] in its scrub pass, or no bytes at
    /// its start.
    fn scrub_position(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Continues a scrub pass at a [position](Backend::scrub_position) from before the store was
    /// opened.
    fn resume_scrub(&self, _position: &[u8]) {}

    /// Returns the newest published state for a scrub that reads all entries. These reads should
    /// not fill a cache, which would hide damage in the files from the next scrub pass.
    ///
    /// # Errors
    /// Returns the errors of [`Backend::snapshot`].
    fn scrub_snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        self.snapshot()
    }

    /// Returns the damage found since the store was opened.
    fn damage(&self) -> Damage {
        Damage::default()
    }

    /// Tells the engine of damage that it may not see itself: a scrub of its entries has found it,
    /// or an earlier process, and a cache may hide it. Later values must be readable without the
    /// values that are stored now.
    fn suspect_damage(&self) {}

    /// Asks that the entries of `tree`, which is small, survive damage to any one page. This holds
    /// from the next checkpoint on, for values that were put [near](Batch::put_near) their key or
    /// [apart](Batch::put_apart).
    fn keep_twice(&self, _tree: TreeId) {}

    /// Lists the keys of `tree` in the newest state in order, until `visit` returns `Break`. The
    /// B+tree reads no value, and goes on after a damaged page.
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`], if the engine cannot go on.
    fn list_keys(&self, tree: TreeId, visit: &mut ListVisitor<'_>) -> Result<()> {
        let visit = &mut |key: &[u8], _: Peek<'_>| visit(Listed::Key(key));
        (self.snapshot()?).peek_scan(tree, ALL_KEYS, Direction::Forward, visit)
    }

    // ---- Optional: when the engine needs free space, a checkpoint or a vacuum. ----

    /// Whether the disk is full, and only [the reserve](Batch::use_reserve) has free space. The
    /// node or embedded database should then admit only writes that free space.
    fn lacks_room(&self) -> bool {
        false
    }

    /// Returns the free bytes of the store's disk, or `u64::MAX` if they are unknown. Optional work
    /// that needs much space waits until it fits.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Whether the engine needs a checkpoint, for example to free pages. `has_time` says that a
    /// checkpoint would not slow down writers now.
    fn wants_checkpoint(&self, _has_time: bool) -> bool {
        false
    }

    /// Returns why [`Backend::wants_checkpoint`] is true, for the diagnostic log.
    fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason> {
        let is_wanted = self.wants_checkpoint(has_time);
        is_wanted.then_some(CheckpointReason::Engine)
    }

    /// Whether a vacuum would free much disk space. `idle` says that nothing was written for a
    /// while.
    fn wants_vacuum(&self, _idle: bool) -> bool {
        false
    }

    /// Asks for a vacuum, which gives space back to the file system. Any thread may call this at any time,
    /// also during a step of another vacuum. [`Batch::vacuum_step`] and checkpoints do the work, until
    /// [`Backend::vacuums`] is false.
    fn start_vacuum(&self, _extent: VacuumExtent) {}

    /// Whether a vacuum is running.
    fn vacuums(&self) -> bool {
        false
    }

    /// Gives up to `max_bytes` that a vacuum has emptied back to the file system. Returns false if
    /// there was nothing to give back.
    ///
    /// From the first call on, checkpoints leave this work to the caller, which must therefore
    /// call it regularly. Until then, a checkpoint gives everything back at once.
    ///
    /// # Errors
    /// Returns the errors of [`Backend::checkpoint`].
    fn truncate_step(&self, _max_bytes: u64) -> Result<bool> {
        Ok(false)
    }
}

/// Reads from a snapshot or from an open batch.
pub trait Read {
    /// Returns the value of `key`, borrowed from the store if possible.
    ///
    /// # Errors
    /// `Damaged` or `Io` if a page cannot be read. `UnknownTree` if there is no such tree.
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>>;

    /// Calls `visit` for the entries within `bounds` in order, until it returns `Break`.
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`].
    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()>;

    // ---- Optional: faster ways to read less. ----

    /// Returns the value of `key`, or only its first bytes if the engine has them beside the
    /// key. The rest is not read.
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`].
    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        Ok(self.get(tree, key)?.map(Peek::whole))
    }

    /// Scans like [`Read::scan`] and reads values like [`Read::peek`].
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`].
    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        self.scan(tree, bounds, direction, &mut |key, value| {
            visit(key, Peek::whole(value))
        })
    }

    /// Returns number and size of the entries within `bounds`. The B+tree does it in
    /// O(log n), the default reads all entries.
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`].
    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        let mut sums = Sums::default();
        self.scan(tree, bounds, Direction::Forward, &mut |key, value| {
            sums.entries += 1;
            sums.bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(sums)
    }
}

/// A published store state. Later batches do not change it.
pub trait Snapshot: Read + Send + Sync {
    /// Returns the last log entry whose effect the snapshot includes.
    fn applied(&self) -> Applied;

    /// Returns whether a get of the given key will probably wait for the disk. Without a key,
    /// answers for a scan. The result is only a hint, and this call must not block.
    fn may_wait(&self, _get: Option<(TreeId, &[u8])>) -> bool {
        false
    }

    /// Reports a value that the engine has returned, but that its reader cannot decode. The engine
    /// counts it in [`Backend::damage`].
    fn note_damage(&self, _what: &str) {}

    /// Returns by how many bytes the sums of all trees exceed the stored keys and values, because
    /// [headers](Batch::keep_headers) have named other lengths.
    fn saved_bytes(&self) -> i64 {
        0
    }
}

/// A write batch. Reads through the batch see its changes, and dropping the batch discards them.
///
/// # Errors of changes
/// Returns the errors of [`Read::get`], `Io` if the disk is full or fails, and `Latched` if it has
/// failed before. The change may then be half done, so the batch must be dropped. The B+tree
/// answers all further calls with `BrokenBatch`.
pub trait Batch: Read {
    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// `KeyTooLong` or `ValueTooLong`, and those [of changes](Batch#errors-of-changes).
    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()>;

    /// Removes `key`. Returns whether it existed.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool>;

    /// Makes the changes visible to new snapshots, without a sync. `applied` is the last log
    /// entry whose effect they include.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes). Readers then see none of the changes.
    fn publish(self: Box<Self>, applied: Applied) -> Result<()>;

    // ---- Optional: faster ways to write much. ----

    /// Removes all entries within `bounds`. Returns their number.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        let mut keys = Vec::new();
        self.scan(tree, bounds, Direction::Forward, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        })?;
        for key in &keys {
            self.delete(tree, key)?;
        }
        Ok(keys.len() as u64)
    }

    /// Puts all `entries` in order. This is the way to load sorted data: the B+tree fills
    /// whole pages if the keys ascend and come after all others.
    ///
    /// # Errors
    /// `KeyTooLong` or `ValueTooLong`, and those [of changes](Batch#errors-of-changes).
    fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        for (key, value) in entries {
            self.put(tree, key, value)?;
        }
        Ok(())
    }

    /// Sets `key` to `value`, and stores its old value under another key, prefixed with
    /// `keep.head`. The B+tree moves the position of a value instead of copying it. After an error
    /// the batch may hold only one of the two changes.
    ///
    /// # Errors
    /// `KeyTooLong` or `ValueTooLong`, and those [of changes](Batch#errors-of-changes).
    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        put_with_copy(self, tree, key, value, keep)
    }

    /// Puts a value that scans read whenever they pass its key. An engine with key-value separation
    /// stores the value inline, unless the value is long.
    ///
    /// # Errors
    /// Returns the errors of [`Batch::put`].
    fn put_near(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.put(tree, key, value)
    }

    /// Puts a value that must survive damage to other values, so it shares no page with them.
    ///
    /// # Errors
    /// Returns the errors of [`Batch::put`].
    fn put_apart(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.put(tree, key, value)
    }

    /// Makes the rest of the batch store the header of each value beside its key, and count the
    /// value with the length that the header names. Returns false if the engine cannot.
    fn keep_headers(&mut self, _headers: Arc<dyn Headers>) -> bool {
        false
    }

    /// Like [`Batch::put`], or with `keep` like [`Batch::put_and_keep`], if the engine can make use of
    /// `encoding`. `value` may lack the bytes that are encoded. Returns false, and changes nothing, if
    /// the engine cannot. Only the layer of compression implements this.
    ///
    /// # Errors
    /// Returns the errors of [`Batch::put`].
    fn put_encoded(
        &mut self,
        _tree: TreeId,
        _key: &[u8],
        _value: &[u8],
        _keep: Option<Keep<'_>>,
        _encoding: Encoding<'_>,
    ) -> Result<bool> {
        Ok(false)
    }

    /// Whether [`Batch::put_and_keep`] is faster than two puts, for an old value of `length` bytes that
    /// the caller has read already.
    fn keeps_without_copy(&self, _length: usize) -> bool {
        false
    }

    /// Makes sure that about `bytes` more can be stored. Changes no entry. Background work calls
    /// this first, so that the last free space is left for client commands.
    ///
    /// # Errors
    /// `Io` if the disk is full. The batch stays usable.
    fn reserve(&mut self, _bytes: usize) -> Result<()> {
        Ok(())
    }

    /// Lets the rest of the batch use the space that the engine reserves for a full disk. This is
    /// for changes that free space, and for changes that can no longer be rejected.
    fn use_reserve(&mut self) {}

    /// Removes the entries of the [lost](Listed::Lost) page that would hold `key`, so that its keys
    /// can be written again. Does nothing if that page is readable.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn discard_lost(&mut self, _tree: TreeId, _key: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Notes that the batch leaves out writes to lost pages. Their entries are outdated then, so the
    /// engine must not bring them back.
    fn outdate_lost(&mut self) {}

    // ---- Optional: hints about coming reads, and the work of a vacuum. ----

    /// Loads the leaves of `keys` into the processor's cache. Works best with a few dozen
    /// keys at a time.
    fn prefetch(&self, _tree: TreeId, _keys: &[&[u8]]) {}

    /// Starts reading the leaves of `keys` from the disk, and with `whole` also values that
    /// are stored on pages of their own. Works best with some hundred keys at a time.
    fn read_ahead(&mut self, _tree: TreeId, _keys: &[&[u8]], _whole: bool) {}

    /// Tells the engine that many writes wait for this batch, so that it should save time rather than
    /// space.
    fn prefer_speed(&mut self) {}

    /// Does one step of a vacuum, a few MiB. Returns whether there is more to do. Changes
    /// no entry.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn vacuum_step(&mut self) -> Result<bool> {
        Ok(false)
    }
}

/// The default of [`Batch::put_and_keep`]: copies the old value.
pub(crate) fn put_with_copy<B: Batch + ?Sized>(
    batch: &mut B,
    tree: TreeId,
    key: &[u8],
    value: &[u8],
    keep: Keep<'_>,
) -> Result<()> {
    let mut kept = keep.head.to_vec();
    if let Some(old) = batch.get(tree, key)? {
        kept.extend_from_slice(&old);
    }
    batch.put(keep.tree, keep.key, &kept)?;
    batch.put(tree, key, value)
}

/// Returns the key at which a scan would start.
pub(crate) fn first_key(
    read: &(impl Read + ?Sized),
    tree: TreeId,
    bounds: Bounds<'_>,
    direction: Direction,
) -> Result<Option<Vec<u8>>> {
    let mut first = None;
    read.peek_scan(tree, bounds, direction, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    Ok(first)
}
