//! The stored trees as the revisioned store sees them, before the [mask](super::deletion) of
//! deferred deletions.
//!
//! | layer, from the top | adds | needed |
//! |---|---|---|
//! | [`Verified`] | a check of each value against its hash | on other engines than the B+tree |
//! | [`LongKeys`] | keys beyond the engine's limit | in a batch, and if the store has any |
//! | [`LayeredStore`] | compression | always |

use std::ops::Deref;
use std::sync::Arc;

use super::long_keys::LongKeys;
use super::verified::Verified;
use crate::backend::names::BTREE;
use crate::backend::{
    Applied, BatchHint, Bounds, DamageLog, Entry, Read, Result, Snapshot, TreeId,
};
use crate::layered::{LayeredBatch, LayeredStore, Put};

/// Reads that threads can share.
pub(super) type SharedRead = Arc<dyn Read + Send + Sync>;

/// A published state. It dereferences to its reads.
#[derive(Clone)]
pub(super) struct StoredSnapshot {
    pub(super) read: SharedRead,
    /// The state below the layers, for all but reads.
    pub(super) below: Arc<dyn Snapshot>,
    /// The place for entries that cannot be decoded.
    pub(super) damage: Arc<DamageLog>,
}

impl StoredSnapshot {
    /// Returns the newest state of `store`.
    pub(super) fn newest(store: &LayeredStore) -> Result<Self> {
        Self::newest_unless(false, store)
    }

    /// Like [`Self::newest`]. Scans leave out a damaged trie of long keys if it `is_vacant`.
    pub(super) fn newest_unless(is_vacant: bool, store: &LayeredStore) -> Result<Self> {
        let below = store.snapshot()?;
        let damage = Arc::clone(store.damage_log());
        let joined = LongKeys::unless(is_vacant, Arc::clone(&below))?;
        let read: SharedRead = if store.name() != BTREE {
            Arc::new(Verified::new(joined, Some(Arc::clone(&damage))))
        } else if joined.has_trie() {
            Arc::new(joined)
        } else {
            below.clone()
        };
        Ok(Self {
            read,
            below,
            damage,
        })
    }

    /// Reads `below` with its long keys. Damage is neither looked for nor reported.
    pub(super) fn unverified(below: Arc<dyn Snapshot>) -> Result<Self> {
        let read = Arc::new(LongKeys::new(Arc::clone(&below))?);
        Ok(Self {
            read,
            ..Self::bare(below)
        })
    }

    /// Reads `below` without any layer.
    pub(super) fn bare(below: Arc<dyn Snapshot>) -> Self {
        Self {
            read: below.clone(),
            below,
            damage: Arc::default(),
        }
    }
}

impl Deref for StoredSnapshot {
    type Target = dyn Read;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &*self.read
    }
}

/// A write batch. It dereferences to its reads, and its methods are those of [`LayeredBatch`].
pub(super) struct StoredBatch<'b> {
    layers: Verified<LongKeys<LayeredBatch<'b>>>,
    is_verified: bool,
}

impl<'b> StoredBatch<'b> {
    pub(super) fn begin(store: &'b LayeredStore) -> Result<Self> {
        Self::begin_unless(false, store)
    }

    /// Like [`Self::begin`]. Scans leave out a damaged trie of long keys if it `is_vacant`.
    pub(super) fn begin_unless(is_vacant: bool, store: &'b LayeredStore) -> Result<Self> {
        let mut below = store.begin()?;
        below.hint(BatchHint::Headers(super::headers::of_records()));
        Ok(Self {
            // A batch need not report damage, because its caller cannot go on.
            layers: Verified::new(LongKeys::unless(is_vacant, below)?, None),
            is_verified: store.name() != BTREE,
        })
    }

    /// Returns the batch below the layers, for hints and maintenance. It takes no long keys.
    pub(super) fn below(&mut self) -> &mut LayeredBatch<'b> {
        &mut self.layers.inner.stored
    }

    pub(super) fn keeps_without_copy(&self, length: usize) -> bool {
        self.layers.inner.stored.keeps_without_copy(length)
    }

    pub(super) fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.put_with(tree, key, value, Put::Plain).map(drop)
    }

    pub(super) fn put_with(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        put: Put<'_>,
    ) -> Result<bool> {
        self.layers.inner.put(tree, key, value, put)
    }

    pub(super) fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        self.layers.inner.append(tree, entries)
    }

    pub(super) fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        self.layers.inner.delete(tree, key)
    }

    pub(super) fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        self.layers.inner.delete_range(tree, bounds)
    }

    pub(super) fn publish(self, applied: Applied) -> Result<()> {
        self.layers.inner.stored.publish(applied)
    }
}

impl<'b> Deref for StoredBatch<'b> {
    type Target = dyn Read + 'b;

    #[inline]
    fn deref(&self) -> &Self::Target {
        if self.is_verified {
            &self.layers
        } else {
            &self.layers.inner
        }
    }
}
