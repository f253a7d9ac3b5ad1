//! [`LayeredBatch`]: a batch of an engine, behind the layers above it.

use std::ops::Deref;

use super::Put;
use crate::backend::{Applied, Batch, BatchHint, Bounds, Entry, Read, Result, TreeId};
use crate::compression::compressed::CompressedBatch;

/// A write batch that takes plain values. It dereferences to its reads.
///
/// Its methods mean the same as those of [`Batch`] and [`BatchUpkeep`](crate::backend::BatchUpkeep),
/// and have the same errors.
pub struct LayeredBatch<'b> {
    top: Top<'b>,
    /// See [`Space::inline_bytes`](crate::backend::Space::inline_bytes).
    inline_bytes: usize,
}

/// The highest layer of a batch.
enum Top<'b> {
    Engine(Box<dyn Batch + 'b>),
    Compression(Box<CompressedBatch<'b>>),
}

impl<'b> Deref for LayeredBatch<'b> {
    type Target = dyn Read + 'b;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match &self.top {
            Top::Engine(batch) => &**batch,
            Top::Compression(batch) => &**batch,
        }
    }
}

impl<'b> LayeredBatch<'b> {
    pub(super) fn plain(batch: Box<dyn Batch + 'b>, inline_bytes: usize) -> Self {
        let top = Top::Engine(batch);
        Self { top, inline_bytes }
    }

    pub(super) fn compressed(batch: CompressedBatch<'b>, inline_bytes: usize) -> Self {
        let top = Top::Compression(Box::new(batch));
        Self { top, inline_bytes }
    }

    fn engine(&mut self) -> &mut (dyn Batch + 'b) {
        match &mut self.top {
            Top::Engine(batch) => &mut **batch,
            Top::Compression(batch) => batch.engine(),
        }
    }

    /// Sets `key` to `value`.
    #[inline]
    pub fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.put_with(tree, key, value, Put::Plain).map(drop)
    }

    /// Sets `key` to `value` in the way of `put`. Returns false if that is [declined](Put::Encoded).
    #[inline]
    pub fn put_with(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        put: Put<'_>,
    ) -> Result<bool> {
        match &mut self.top {
            Top::Engine(batch) => put.make(&mut **batch, tree, key, value),
            Top::Compression(batch) => batch.put(tree, key, value, put),
        }
    }

    /// Puts all `entries` in order.
    pub fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        match &mut self.top {
            Top::Engine(batch) => batch.append(tree, entries),
            Top::Compression(batch) => batch.append(tree, entries),
        }
    }

    /// Removes `key`. Returns whether it existed.
    pub fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        match &mut self.top {
            Top::Engine(batch) => batch.delete(tree, key),
            Top::Compression(batch) => batch.delete(tree, key),
        }
    }

    /// Removes all entries within `bounds`. Returns their number.
    pub fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        match &mut self.top {
            Top::Engine(batch) => batch.delete_range(tree, bounds),
            Top::Compression(batch) => batch.delete_range(tree, bounds),
        }
    }

    /// Makes the changes visible to new snapshots.
    pub fn publish(self, applied: Applied) -> Result<()> {
        match self.top {
            Top::Engine(batch) => batch.publish(applied),
            Top::Compression(batch) => batch.publish(applied),
        }
    }

    /// Passes a hint down. Returns whether it is followed.
    pub fn hint(&mut self, hint: BatchHint<'_>) -> bool {
        match &mut self.top {
            Top::Engine(batch) => batch.hint(hint),
            Top::Compression(batch) => batch.hint(hint),
        }
    }

    /// Whether [`Put::Keeping`] is faster than two puts, for an old value of `length` bytes that
    /// the caller has read already.
    pub fn keeps_without_copy(&self, length: usize) -> bool {
        // A copy of a compressed value would be compressed again.
        length > self.inline_bytes
            || matches!(&self.top, Top::Compression(batch) if batch.may_be_encoded(length))
    }

    /// Makes the rest of the batch save time rather than space, because many writes wait.
    pub fn prefer_speed(&mut self) {
        if let Top::Compression(batch) = &mut self.top {
            batch.prefer_speed();
        }
    }

    // ---- Maintenance. ----

    /// Does one step of a sweep or a vacuum. Returns whether there is more to do.
    pub fn vacuum_step(&mut self) -> Result<bool> {
        match &mut self.top {
            Top::Engine(batch) => batch.vacuum_step(),
            Top::Compression(batch) => batch.sweep_or_vacuum(),
        }
    }

    /// Makes sure that about `bytes` more can be stored.
    pub fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.engine().upkeep().reserve(bytes)
    }

    /// Lets the rest of the batch use the space that the engine reserves for a full disk.
    pub fn use_reserve(&mut self) {
        self.engine().upkeep().use_reserve();
    }

    /// Removes the entries of the lost page that would hold `key`.
    pub fn discard_lost(&mut self, tree: TreeId, key: &[u8]) -> Result<()> {
        self.engine().upkeep().discard_lost(tree, key)
    }

    /// Notes that the batch leaves out writes to lost pages.
    pub fn outdate_lost(&mut self) {
        self.engine().upkeep().outdate_lost();
    }
}
