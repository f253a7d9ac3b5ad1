//! The cache of decompressed values.

use std::sync::Arc;

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use rustc_hash::FxBuildHasher;

use crate::disk::recent_memory_bytes;
use crate::tuning::{BASE_CACHE_MEMORY_DIVISOR, MAX_BASE_BYTES};

/// Minimum size of a shard of the base cache. Each shard has its own lock, and must have space for
/// the longest base and some others.
const SHARD_BYTES: usize = 2 * MAX_BASE_BYTES;
/// The memory of a cached base besides its bytes.
const CACHED_OVERHEAD_BYTES: u64 = 128;

#[derive(Clone)]
struct ByMemory;

impl Weighter<u64, Arc<Vec<u8>>> for ByMemory {
    fn weight(&self, _: &u64, base: &Arc<Vec<u8>>) -> u64 {
        base.capacity() as u64 + CACHED_OVERHEAD_BYTES
    }
}

/// The cache of recently used bases and packed values, decompressed, by their id.
pub(crate) struct BaseCache {
    bases: Cache<u64, Arc<Vec<u8>>, ByMemory, FxBuildHasher>,
    most_bytes: usize,
}

/// Returns the size of a cache of up to `most_bytes` under the present limit of memory.
fn cache_bytes(most_bytes: usize) -> usize {
    let share = recent_memory_bytes() / BASE_CACHE_MEMORY_DIVISOR;
    (share as usize).clamp(SHARD_BYTES, most_bytes)
}

impl BaseCache {
    pub(crate) fn new(most_bytes: usize) -> Self {
        let bytes = cache_bytes(most_bytes);
        let options = OptionsBuilder::new()
            .shards(1 << (bytes / SHARD_BYTES).ilog2())
            .weight_capacity(bytes as u64)
            .estimated_items_capacity(bytes / 4096)
            .build()
            .expect("both capacities are set");
        let lifecycle = DefaultLifecycle::default();
        Self {
            bases: Cache::with_options(options, ByMemory, FxBuildHasher, lifecycle),
            most_bytes,
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Vec<u8>>> {
        self.bases.get(&id)
    }

    pub(crate) fn insert(&self, id: u64, base: Arc<Vec<u8>>) {
        self.bases.insert(id, base);
    }

    pub(crate) fn remove(&self, id: u64) {
        self.bases.remove(&id);
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.bases.contains_key(&id)
    }

    /// Resizes the cache if the limit of memory has changed.
    pub(crate) fn follow_memory(&self) {
        let bytes = cache_bytes(self.most_bytes) as u64;
        if self.bases.capacity() != bytes {
            self.bases.set_capacity(bytes);
        }
    }
}
