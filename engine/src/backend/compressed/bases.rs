//! Bases: the values that deltas refer to. They lie in tree 7, and many values share one.
//!
//! ```text
//! key    100, id (u64, big-endian)
//! value  id of the parent or 0, length, crc32c (u32) of the base, zstd frame
//! ```
//!
//! The frame holds the base, or its delta from the parent.
//!
//! Invariants:
//! 1. A base never changes, and an open store never reuses the id of a base. So a cached base is
//!    valid for all states of the store.
//! 2. A parent has a lower id than its child, and a base has at most [`MAX_ANCESTORS`] ancestors. That bounds the
//!    work of a read, however often its key was updated.

use std::cell::RefCell;
use std::sync::Arc;

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use rustc_hash::FxBuildHasher;
use zstd::zstd_safe::{CCtx, DCtx, compress_bound};

use super::{OWN_TREE, corrupt, delta, form};
use crate::backend::{Read, Result};
use crate::disk::recent_memory_bytes;
use crate::tuning::{BASE_CACHE_BYTES, BASE_CACHE_MEMORY_DIVISOR, MAX_BASE_BYTES, ZSTD_LEVEL};
use crate::varint;

/// The id of a base, which is a value that deltas refer to. Ids start at 1.
pub(super) type BaseId = u64;

/// The first byte of the keys of bases.
const PREFIX: u8 = 100;
const MAX_ANCESTORS: u8 = 4;
/// A base is tried only if it is at most this many times as long as the value, because computing a
/// delta indexes the whole base.
const MAX_LENGTH_FACTOR: usize = 4;
/// Minimum size of a shard of the base cache. Each shard has its own lock, and must have space for
/// the longest base and some others.
const SHARD_BYTES: usize = 2 * MAX_BASE_BYTES;
/// The memory of a cached base besides its bytes.
const CACHED_OVERHEAD_BYTES: u64 = 128;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// A decoded base: a value that deltas refer to.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) id: BaseId,
    pub(super) bytes: Arc<[u8]>,
    /// The crc32c of the decoded base.
    pub(super) checksum: u32,
    ancestors: u8,
    /// The stored bytes of this base and its ancestors.
    chain_bytes: usize,
}

pub(super) fn key_of(id: BaseId) -> [u8; 9] {
    let mut key = [PREFIX; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

pub(super) fn id_of(key: &[u8]) -> Option<BaseId> {
    let id = key.strip_prefix(&[PREFIX])?.try_into().ok()?;
    Some(BaseId::from_be_bytes(id))
}

/// Returns the id of the parent, or 0, from the first bytes of a stored base.
pub(super) fn parent_of(mut stored: &[u8]) -> Option<BaseId> {
    varint::take(&mut stored)
}

impl Base {
    /// Builds a base from `value`, without an id yet, and returns it with its stored form. `parent`
    /// is the parent base and the delta from that base to `value`. Returns `None` if zstd fails.
    pub(super) fn draft(value: &[u8], parent: Option<(&Self, &[u8])>) -> Option<(Self, Vec<u8>)> {
        let checksum = crc32c::crc32c(value);
        let content = parent.map_or(value, |(_, delta)| delta);
        let mut frame = Vec::with_capacity(compress_bound(content.len()));
        let packed = COMPRESSOR.with_borrow_mut(|it| it.compress(&mut frame, content, ZSTD_LEVEL));
        packed.ok()?;
        let mut stored = Vec::new();
        varint::put(&mut stored, parent.map_or(0, |(parent, _)| parent.id));
        varint::put(&mut stored, value.len() as u64);
        stored.extend_from_slice(&checksum.to_le_bytes());
        stored.extend_from_slice(&frame);
        let parent = parent.map(|(parent, _)| parent);
        Some((Self::of(0, value, checksum, stored.len(), parent), stored))
    }

    fn of(
        id: BaseId,
        bytes: &[u8],
        checksum: u32,
        stored_bytes: usize,
        parent: Option<&Self>,
    ) -> Self {
        Self {
            id,
            bytes: bytes.into(),
            checksum,
            ancestors: parent.map_or(0, |parent| parent.ancestors + 1),
            chain_bytes: stored_bytes + parent.map_or(0, |parent| parent.chain_bytes),
        }
    }

    /// Returns whether this base may be the parent of a new base of `length` bytes, whose delta
    /// from this base is `delta`. The child keeps all its ancestors alive, so the whole chain must
    /// be shorter than the uncompressed child.
    pub(super) fn may_be_parent(&self, length: usize, delta: &[u8]) -> bool {
        self.ancestors < MAX_ANCESTORS && self.chain_bytes + delta.len() < length
    }

    /// Returns whether a value of `length` bytes may be stored as a delta from this base. The value
    /// may become the base's only user, so the base and its ancestors must not be much larger than
    /// the value.
    pub(super) fn may_serve(&self, length: usize) -> bool {
        self.bytes.len() <= MAX_LENGTH_FACTOR * length && self.chain_bytes <= length + length / 4
    }

    /// Decodes a stored base. Returns `None` if `stored` is invalid. A buffer of the base's length
    /// also fits its delta from the parent, which is never longer.
    fn decode(id: BaseId, mut stored: &[u8], parent: Option<&Self>) -> Option<Self> {
        let stored_bytes = stored.len();
        varint::take(&mut stored)?;
        let (length, rest) = form::split_length(stored)?;
        let (checksum, frame) = rest.split_first_chunk()?;
        let mut bytes = Vec::with_capacity(length);
        let unpacked = DECOMPRESSOR.with_borrow_mut(|it| it.decompress(&mut bytes, frame));
        unpacked.ok()?;
        if let Some(parent) = parent {
            let delta = std::mem::take(&mut bytes);
            delta::apply(&parent.bytes, &delta, length, &mut bytes)?;
        }
        let checksum = u32::from_le_bytes(*checksum);
        let is_intact = bytes.len() == length && crc32c::crc32c(&bytes) == checksum;
        is_intact.then(|| Self::of(id, &bytes, checksum, stored_bytes, parent))
    }
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<BaseId, Base> for ByMemory {
    fn weight(&self, _: &BaseId, base: &Base) -> u64 {
        base.bytes.len() as u64 + CACHED_OVERHEAD_BYTES
    }
}

/// The cache of recently used bases, in decoded form.
pub(super) struct BaseCache(Cache<BaseId, Base, ByMemory, FxBuildHasher>);

impl Default for BaseCache {
    fn default() -> Self {
        let share = recent_memory_bytes() / BASE_CACHE_MEMORY_DIVISOR;
        let bytes = (share as usize).clamp(SHARD_BYTES, BASE_CACHE_BYTES);
        let options = OptionsBuilder::new()
            .shards(1 << (bytes / SHARD_BYTES).ilog2())
            .weight_capacity(bytes as u64)
            .estimated_items_capacity(bytes / 4096)
            .build()
            .expect("both capacities are set");
        let lifecycle = DefaultLifecycle::default();
        Self(Cache::with_options(
            options,
            ByMemory,
            FxBuildHasher,
            lifecycle,
        ))
    }
}

impl BaseCache {
    /// Returns a base that a value in `read` refers to. Fails if it is missing or damaged.
    pub(super) fn get(&self, read: &(impl Read + ?Sized), id: BaseId) -> Result<Base> {
        self.load(read, id, MAX_ANCESTORS)
    }

    fn load(&self, read: &(impl Read + ?Sized), id: BaseId, most_ancestors: u8) -> Result<Base> {
        if let Some(base) = self.0.get(&id) {
            return Ok(base);
        }
        let stored = read.get(OWN_TREE, &key_of(id))?;
        let stored = stored.ok_or_else(|| corrupt(format!("base {id} is missing")))?;
        let invalid = || corrupt(format!("base {id} is invalid"));
        let parent = match parent_of(&stored) {
            Some(0) => None,
            Some(parent) if parent < id && most_ancestors > 0 => {
                Some(self.load(read, parent, most_ancestors - 1)?)
            }
            _ => return Err(invalid()),
        };
        let base = Base::decode(id, &stored, parent.as_ref());
        let base = base.filter(|it| it.ancestors <= MAX_ANCESTORS);
        let base = base.ok_or_else(invalid)?;
        self.insert(base.clone());
        Ok(base)
    }

    /// Returns a base if it is in the cache. That does not count as a use, so it changes no later eviction.
    pub(super) fn peek(&self, id: BaseId) -> Option<Base> {
        self.0.peek(&id)
    }

    pub(super) fn insert(&self, base: Base) {
        self.0.insert(base.id, base);
    }

    pub(super) fn remove(&self, id: BaseId) {
        self.0.remove(&id);
    }

    pub(super) fn contains(&self, id: BaseId) -> bool {
        self.0.contains_key(&id)
    }
}
