//! Bases: the values that deltas refer to. They lie in tree 7, and many values share one.
//!
//! ```text
//! key    100 or, for a copy, 101; id (u64, big-endian)
//! value  id of the parent or 0, length, crc32c (u32) of the base, content
//! ```
//!
//! The content is a zero byte and the base, or a zstd frame. The frame holds the base, or its delta
//! from the parent. Only release 0.4.0 gives a base a parent.
//!
//! A base that many keys share has a *copy*, which is read only if the base is damaged.
//!
//! Invariants:
//! 1. A base never changes, and an open store never reuses the id of a base. So a cached base is
//!    valid for all states of the store.
//! 2. A parent has a lower id than its child, and a base has at most [`MAX_ANCESTORS`] ancestors. That bounds the
//!    work of a read, however often its key was updated.

use std::borrow::Cow;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use rustc_hash::FxBuildHasher;

use super::{OWN_TREE, corrupt, form};
use crate::backend::{BackendError, Read, Result};
use crate::compression::{delta, frame};
use crate::disk::recent_memory_bytes;
use crate::tuning::{BASE_CACHE_MEMORY_DIVISOR, MAX_BASE_BYTES};
use crate::varint;

/// The id of a base, which is a value that deltas refer to. Ids start at 1.
pub(super) type BaseId = u64;

/// The first byte of the keys of bases.
const PREFIX: u8 = 100;
/// The first byte of the keys of copies. It keeps a copy out of the leaf of its base.
const COPY_PREFIX: u8 = 101;
/// The first byte of the content of an uncompressed base. No zstd frame begins with it.
const PLAIN: u8 = 0;
const MAX_ANCESTORS: u8 = 4;
/// A base is tried only if it is at most this many times as long as the value, because computing a
/// delta indexes the whole base.
const MAX_LENGTH_FACTOR: usize = 4;
/// Minimum size of a shard of the base cache. Each shard has its own lock, and must have space for
/// the longest base and some others.
const SHARD_BYTES: usize = 2 * MAX_BASE_BYTES;
/// The memory of a cached base besides its bytes.
const CACHED_OVERHEAD_BYTES: u64 = 128;

/// The fields of a stored base that precede its frame.
#[derive(Clone, Copy)]
pub(super) struct BaseHeader {
    pub(super) id: BaseId,
    length: usize,
    /// The crc32c of the decoded base.
    pub(super) checksum: u32,
    /// The stored bytes of the base. In a decoded base, they include those of its ancestors.
    pub(super) stored_bytes: usize,
}

/// A decoded base: a value that deltas refer to.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) header: BaseHeader,
    pub(super) bytes: Bytes,
    ancestors: u8,
}

pub(super) fn key_of(id: BaseId) -> [u8; 9] {
    let mut key = [PREFIX; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

pub(super) fn key_of_copy(id: BaseId) -> [u8; 9] {
    let mut key = key_of(id);
    key[0] = COPY_PREFIX;
    key
}

/// Returns the id in the key of a base or of a copy.
pub(super) fn id_of(key: &[u8]) -> Option<BaseId> {
    let [PREFIX | COPY_PREFIX, id @ ..] = key else {
        return None;
    };
    Some(BaseId::from_be_bytes(id.try_into().ok()?))
}

/// Returns the id of the parent, or 0, from the first bytes of a stored base.
pub(super) fn parent_of(mut stored: &[u8]) -> Option<BaseId> {
    varint::take(&mut stored)
}

impl BaseHeader {
    /// The base of a lost value. No store has it.
    pub(super) const MISSING: Self = Self {
        id: 0,
        length: 0,
        checksum: 0,
        stored_bytes: 0,
    };

    /// Returns the header and the stored form of the new base `bytes`, which `frame` holds.
    pub(super) fn encode(id: BaseId, bytes: &[u8], frame: &[u8]) -> (Self, Vec<u8>) {
        let checksum = crc32c::crc32c(bytes);
        let no_parent = 0;
        let mut stored = Vec::with_capacity(2 * size_of::<u64>() + frame.len());
        varint::put(&mut stored, no_parent);
        varint::put(&mut stored, bytes.len() as u64);
        stored.extend_from_slice(&checksum.to_le_bytes());
        stored.extend_from_slice(frame);
        let header = Self {
            id,
            length: bytes.len(),
            checksum,
            stored_bytes: stored.len(),
        };
        (header, stored)
    }

    /// Returns the header of the uncompressed base `bytes`, and the bytes that are stored before them.
    pub(super) fn encode_plain(id: BaseId, bytes: &[u8]) -> (Self, Vec<u8>) {
        let (mut header, head) = Self::encode(id, bytes, &[PLAIN]);
        header.stored_bytes += bytes.len();
        (header, head)
    }

    /// Reads the header from the first bytes of a base of `stored_bytes`. Returns it with the rest.
    pub(super) fn decode(
        id: BaseId,
        mut beginning: &[u8],
        stored_bytes: usize,
    ) -> Option<(Self, &[u8])> {
        varint::take(&mut beginning)?;
        let (length, rest) = form::split_length(beginning)?;
        let (checksum, frame) = rest.split_first_chunk()?;
        let header = Self {
            id,
            length,
            checksum: u32::from_le_bytes(*checksum),
            stored_bytes,
        };
        Some((header, frame))
    }

    /// Returns whether a value of `length` bytes may be stored as a delta from this base. The value
    /// may become the base's only user, so the base must not be much larger than the value.
    pub(super) fn may_serve(&self, length: usize) -> bool {
        self.length <= MAX_LENGTH_FACTOR * length && self.stored_bytes <= length + length / 4
    }
}

impl Base {
    pub(super) fn new(header: BaseHeader, bytes: Bytes) -> Self {
        Self {
            header,
            bytes,
            ancestors: 0,
        }
    }

    /// Decodes a stored base, and returns whether it was compressed. Returns `None` if `stored` is
    /// invalid. A delta from the parent is never longer than the base.
    fn decode(id: BaseId, stored: Cow<'_, [u8]>, parent: Option<&Self>) -> Option<(Self, bool)> {
        let (mut header, content) = BaseHeader::decode(id, &stored, stored.len())?;
        let is_compressed = content.first() != Some(&PLAIN);
        let mut bytes = if is_compressed {
            let mut bytes = Vec::new();
            frame::unpack(content, header.length, &mut bytes)?;
            Bytes::from(bytes)
        } else {
            let start = stored.len() - content.len() + 1;
            Bytes::from(stored.into_owned()).slice(start..)
        };
        if let Some(parent) = parent {
            let mut child = Vec::new();
            delta::apply(&parent.bytes, &bytes, header.length, &mut child)?;
            bytes = child.into();
            header.stored_bytes += parent.header.stored_bytes;
        }
        let is_intact = bytes.len() == header.length && crc32c::crc32c(&bytes) == header.checksum;
        let base = Self {
            header,
            bytes,
            ancestors: parent.map_or(0, |parent| parent.ancestors + 1),
        };
        is_intact.then_some((base, is_compressed))
    }
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<BaseId, Base> for ByMemory {
    fn weight(&self, _: &BaseId, base: &Base) -> u64 {
        base.bytes.len() as u64 + CACHED_OVERHEAD_BYTES
    }
}

pub(super) fn invalid(id: BaseId) -> BackendError {
    corrupt(format!("base {id} is invalid"))
}

pub(super) fn lost_value() -> BackendError {
    corrupt("a value is lost, because it came as a delta from a damaged version")
}

/// Is told of each stored base that is invalid.
pub(super) type OnDamage<'d> = &'d dyn Fn(&BackendError);

/// The cache of recently used bases, in decoded form.
pub(super) struct BaseCache {
    bases: Cache<BaseId, Base, ByMemory, FxBuildHasher>,
    most_bytes: usize,
}

/// Returns the size of a cache of up to `most_bytes` under the present limit of memory.
fn cache_bytes(most_bytes: usize) -> usize {
    let share = recent_memory_bytes() / BASE_CACHE_MEMORY_DIVISOR;
    (share as usize).clamp(SHARD_BYTES, most_bytes)
}

impl BaseCache {
    pub(super) fn new(most_bytes: usize) -> Self {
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

    /// Returns a base that a value in `read` refers to. Fails if it is missing or damaged, and has
    /// no intact copy.
    pub(super) fn get(
        &self,
        read: &(impl Read + ?Sized),
        id: BaseId,
        on_damage: OnDamage<'_>,
    ) -> Result<Base> {
        let loader = Loader {
            cache: self,
            read,
            on_damage,
        };
        loader.load(id, MAX_ANCESTORS)
    }

    /// Returns the stored form of a base from the first place at which it is intact.
    pub(super) fn intact_form(&self, read: &(impl Read + ?Sized), id: BaseId) -> Option<Vec<u8>> {
        let loader = Loader {
            cache: self,
            read,
            on_damage: &|_| (),
        };
        [key_of(id), key_of_copy(id)].iter().find_map(|key| {
            let stored = match read.get(OWN_TREE, key) {
                Ok(stored) => stored?.into_owned(),
                Err(_) => read.get_unverified(OWN_TREE, key)?,
            };
            let is_intact = loader
                .decode(id, Cow::Borrowed(&stored), MAX_ANCESTORS)
                .is_ok();
            is_intact.then_some(stored)
        })
    }

    pub(super) fn insert(&self, base: Base) {
        self.bases.insert(base.header.id, base);
    }

    pub(super) fn remove(&self, id: BaseId) {
        self.bases.remove(&id);
    }

    pub(super) fn contains(&self, id: BaseId) -> bool {
        self.bases.contains_key(&id)
    }

    /// Resizes the cache if the limit of memory has changed.
    pub(super) fn follow_memory(&self) {
        let bytes = cache_bytes(self.most_bytes) as u64;
        if self.bases.capacity() != bytes {
            self.bases.set_capacity(bytes);
        }
    }
}

/// Reads the bases that are not cached.
struct Loader<'l, R: ?Sized> {
    cache: &'l BaseCache,
    read: &'l R,
    on_damage: OnDamage<'l>,
}

impl<R: Read + ?Sized> Loader<'_, R> {
    fn load(&self, id: BaseId, most_ancestors: u8) -> Result<Base> {
        if let Some(base) = self.cache.bases.get(&id) {
            return Ok(base);
        }
        match self.load_from(&key_of(id), id, most_ancestors) {
            Err(error) if error.is_damage() => {
                (self.on_damage)(&error);
                let copy = self.load_from(&key_of_copy(id), id, most_ancestors);
                copy.map_err(|_| error)
            }
            base => base,
        }
    }

    fn load_from(&self, key: &[u8], id: BaseId, most_ancestors: u8) -> Result<Base> {
        match self.read.get(OWN_TREE, key) {
            Ok(Some(stored)) => self.decode(id, stored, most_ancestors),
            Ok(None) if id == BaseHeader::MISSING.id => Err(lost_value()),
            Ok(None) => Err(corrupt(format!("base {id} is missing"))),
            // The damage may lie in a neighbour. The checksum of the base tells.
            Err(error) => (self.read.get_unverified(OWN_TREE, key))
                .filter(|_| error.is_damage())
                .and_then(|stored| self.decode(id, stored.into(), most_ancestors).ok())
                .ok_or(error),
        }
    }

    fn decode(&self, id: BaseId, stored: Cow<'_, [u8]>, most_ancestors: u8) -> Result<Base> {
        let parent = match parent_of(&stored) {
            Some(0) => None,
            Some(parent) if parent < id && most_ancestors > 0 => {
                Some(self.load(parent, most_ancestors - 1)?)
            }
            _ => return Err(invalid(id)),
        };
        let decoded = Base::decode(id, stored, parent.as_ref());
        let decoded = decoded.filter(|(it, _)| it.ancestors <= MAX_ANCESTORS);
        let (base, was_compressed) = decoded.ok_or_else(|| invalid(id))?;
        // The page cache holds an uncompressed base already.
        if was_compressed {
            self.cache.insert(base.clone());
        }
        Ok(base)
    }
}
