//! The traits through which a storage engine is read and written. Its [maintenance](super::maintenance)
//! stands apart.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::error::Result;
use super::hints::{BatchHint, Placement, StoreHint};
use super::maintenance::{BatchUpkeep, NoMaintenance, Scrub, Space};
use super::types::{
    ALL_KEYS, Applied, Bounds, CheckReport, Direction, Entry, Keep, MAX_TREES, Peek, PeekVisitor,
    Stats, Sums, TreeId, Visitor,
};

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

    // ---- Optional. ----

    /// Tells the engine how it will be used. Returns whether the engine follows the hint.
    fn hint(&self, _hint: StoreHint) -> bool {
        false
    }

    /// Returns sizes and the number of readers.
    fn stats(&self) -> Stats {
        Stats::default()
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

    /// Returns the part of the engine that manages its disk space.
    fn space(&self) -> &dyn Space {
        &NoMaintenance
    }

    /// Returns the part of the engine that finds damage.
    fn scrub(&self) -> &dyn Scrub {
        &NoMaintenance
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

    /// Returns by how many bytes the sums of all trees exceed the stored keys and values, because
    /// [headers](BatchHint::Headers) have named other lengths.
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
        let kept = keep.value(self.get(tree, key)?);
        self.put(keep.tree, keep.key, &kept)?;
        self.put(tree, key, value)
    }

    /// Puts a value that should lie at a certain place, if the engine stores values apart from their keys.
    ///
    /// # Errors
    /// Returns the errors of [`Batch::put`].
    fn put_placed(&mut self, tree: TreeId, key: &[u8], value: &[u8], _at: Placement) -> Result<()> {
        self.put(tree, key, value)
    }

    /// Tells the engine what the batch will do. Returns whether the engine follows the hint.
    fn hint(&mut self, _hint: BatchHint<'_>) -> bool {
        false
    }

    /// Returns the maintenance that the engine does as a part of this batch.
    fn upkeep(&mut self) -> &mut dyn BatchUpkeep {
        Box::leak(Box::new(NoMaintenance)) // It has no size, so nothing is allocated.
    }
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
