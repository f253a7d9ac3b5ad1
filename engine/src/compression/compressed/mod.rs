//! Compression of values, in front of any engine.
//!
//! The layers above give and get plain values. So state hashes, the quota, snapshots and replies do not depend on
//! the setting of a member. There are two methods:
//!
//! - *Deltas* ([`Compression::Delta`]). A new key's value is *packed*: compressed alone. Real values
//!   resemble their former versions, so an update is stored as its difference from a *base*, which
//!   is an earlier version of the same key. A read copies some byte ranges of a cached base. A base
//!   is removed once no value needs it.
//! - [LZ4](Compression::Lz4), for each long value alone.
//!
//! | module | subject |
//! |---|---|
//! | `form` | the bytes of a stored value |
//! | `bases` | the bytes of a base |
//! | `header` | the part of a stored value that stays in its leaf |
//! | `sweep`, `ledger` | remove the bases that no value needs, and those of removed versions |
//! | `store`, `read`, `write` | a store, a snapshot and a batch behind this layer |
//! | `put` | the hints of a put |
//! | `shared_bases` | reads the deltas of earlier releases |
//!
//! A store that was written without this layer is read unchanged: the revisioned store begins no
//! value with 128 or more, except its numbers in trees 4 and 6, which have 8 bytes. Trees 0 and 7 are never
//! compressed. With its first encoded value, a store gets a mark in tree 7. Without the mark, readers bypass this layer.
//!
//! A `Kv` has values of any bytes in trees 0 and 7, so no first byte can be reserved to mark an
//! encoded value. It uses a random `Tag` instead. An encoded value is the tag followed by one of
//! the forms in `form`, and any other stored value is plain. Values written before the tag was
//! created do not begin with it, so they need no conversion.
//!
//! Invariants:
//! 1. A state has the base of each of its values.
//! 2. No live value is more than 256 times as long as its stored form.
//! 3. The stored form of a value depends on no other key.
//! 4. After a vacuum of all free space, each base is a version that the store still has.
//! 5. After any finding of damage, no new value depends on an older one. The cache may hold the only
//!    intact copy, and the place of the damage does not tell which bases it has hit.

mod bases;
mod form;
#[cfg(all(feature = "codecs", feature = "simulation"))]
#[doc(hidden)]
pub mod fuzz;
mod header;
mod ledger;
mod put;
mod read;
mod shared_bases;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod write;

use std::hash::{BuildHasher, RandomState};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::cache::BaseCache;
use crate::backend::names::BTREE;
use crate::backend::{
    Backend, BackendError, Bounds, DamageLog, Direction, MAX_TREES, Read, Result, Settings, Sums,
    TreeId,
};
use ledger::Ledger;
pub use put::{Encoding, Put};
pub(crate) use store::CompressedStore;
pub(crate) use write::CompressedBatch;

/// How a store compresses new values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Compression {
    /// Values are stored uncompressed.
    #[default]
    None,
    /// LZ4, for each value of 1 KiB or more.
    Lz4,
    /// A value is compressed, and an update is stored as its difference from an earlier version. A busy
    /// node stores a value plain, unless it arrives compressed.
    Delta,
    /// Like `Delta`, under any load. An embedded store makes no difference between the two.
    Dense,
}

impl Compression {
    /// Returns whether updates are stored as deltas.
    pub fn has_deltas(self) -> bool {
        matches!(self, Self::Delta | Self::Dense)
    }

    /// Returns the compression for the `engine` with its settings. The setting `deltas` of the B+tree takes
    /// precedence over `self`.
    ///
    /// # Errors
    /// `Setting` if that is neither true nor false, and `Other` if the result needs the feature `codecs`.
    pub fn for_engine(self, engine: &str) -> Result<Self> {
        let setting = match Settings::split(engine) {
            (BTREE, settings) => settings.switch(DELTAS)?,
            _ => None,
        };
        let compression = match (setting, self.has_deltas()) {
            (Some(true), false) => Self::Dense,
            (Some(false), true) => Self::None,
            _ => self,
        };
        if compression != Self::None {
            super::require_codecs("the options ask for compression")?;
        }
        Ok(compression)
    }
}

/// The setting of the B+tree that stores new values as deltas: `btree:deltas=true`.
pub const DELTAS: &str = "deltas";

/// Minimum length of a value for LZ4. A shorter block compresses badly.
pub(crate) const MIN_PLAIN_BYTES: usize = 1024;
/// Maximum length of a value to compress.
pub(crate) const MAX_PLAIN_BYTES: usize = 8 << 20;
/// Upper bound of a value's length divided by its stored bytes. It lets the stored size of a key
/// range bound the size of a reply.
pub(crate) const MAX_RATIO: usize = 256;
/// Minimum number of bytes that a peek returns in a revisioned store, unless the form of the value
/// marks the fields of its record. They hold its revisions.
const PEEKED_BYTES: usize = 40;

const NAME: &str = "compression";

/// The tree of the MVCC metadata, which is never compressed.
const PLAIN_TREE: TreeId = TreeId(0);
/// The tree of the newest records of a revisioned store.
const LIVE_TREE: TreeId = TreeId(1);
/// The tree that holds the compression layer's own entries: the ledger, the tag and the bases.
const OWN_TREE: TreeId = TreeId(MAX_TREES as u8 - 1);
/// The first key of the compression layer's entries in [`OWN_TREE`]. All keys of the layers above
/// sort before it.
const OWN_KEYS: &[u8] = b"c";
const TAG_KEY: &[u8] = b"compression tag";

/// The random bytes with which each encoded value of one `Kv` begins.
pub(crate) type Tag = [u8; 16];

/// Returns whether a store may have encoded values.
fn is_marked(read: &(impl Read + ?Sized)) -> Result<bool> {
    Ok(Ledger::load(read)?.is_some())
}

/// Returns whether the engine's sums count each live value with its plain length.
pub(crate) fn has_plain_sums(read: &(impl Read + ?Sized)) -> Result<bool> {
    Ok(Ledger::load(read)?.is_none_or(|ledger| ledger.has_plain_sums))
}

/// Returns whether a store has ever had deltas.
pub(crate) fn has_had_bases(read: &(impl Read + ?Sized)) -> Result<bool> {
    Ok(Ledger::load(read)?.is_some_and(|ledger| ledger.next_id > 1))
}

/// Returns the number and uncompressed size of the entries within `bounds`. Reads the first bytes
/// of each value.
pub(crate) fn plain_sums(
    read: &(impl Read + ?Sized),
    tree: TreeId,
    bounds: Bounds<'_>,
) -> Result<Sums> {
    let mut sums = Sums::default();
    read.peek_scan(tree, bounds, Direction::Forward, &mut |key, value| {
        sums.entries += 1;
        sums.bytes += (key.len() + value.length) as u64;
        ControlFlow::Continue(())
    })?;
    Ok(sums)
}

/// Returns the tag of a `Kv`, or `None` if it has never been opened with compression.
pub(crate) fn read_tag(backend: &dyn Backend) -> Result<Option<Tag>> {
    let snapshot = backend.snapshot()?;
    let stored = snapshot.get(OWN_TREE, TAG_KEY)?;
    let tag = stored.map(|it| Tag::try_from(&*it).map_err(|_| corrupt("the tag is invalid")));
    tag.transpose()
}

/// Creates the random tag that marks the encoded values of a `Kv`. The tag is durable no later than
/// the first value that needs it.
pub(crate) fn create_tag(backend: &dyn Backend) -> Result<Tag> {
    let random = RandomState::new();
    let tag: Tag = std::array::from_fn(|index| random.hash_one(index) as u8);
    let applied = backend.snapshot()?.applied();
    let mut batch = backend.begin()?;
    batch.put(OWN_TREE, TAG_KEY, &tag)?;
    batch.publish(applied)?;
    Ok(tag)
}

/// Returns the key at which the compression layer's own entries begin in `tree`, or `None` if they
/// are in another tree.
pub(crate) fn own_keys(tree: TreeId) -> Option<&'static [u8]> {
    (tree == OWN_TREE).then_some(OWN_KEYS)
}

/// Returns the bounds of `tree` without the entries of this layer.
fn bounds_of_values(tree: TreeId) -> Bounds<'static> {
    let end = own_keys(tree).map_or(Bound::Unbounded, Bound::Excluded);
    (Bound::Unbounded, end)
}

fn corrupt(what: impl std::fmt::Display) -> BackendError {
    BackendError::corrupt(NAME, format!("{what}; restore the store from a backup"))
}

/// The way in which one store encodes its values.
#[derive(Debug, Clone, Copy)]
struct Codec {
    compression: Compression,
    /// The tag of a `Kv`. A revisioned store has none.
    tag: Option<Tag>,
}

impl Codec {
    /// Returns whether no value of `tree` is encoded.
    fn skips(&self, tree: TreeId) -> bool {
        self.tag.is_none() && matches!(tree, PLAIN_TREE | OWN_TREE)
    }

    /// Returns the prefix of each encoded value: the tag of a `Kv`, or no bytes in a revisioned
    /// store.
    fn prefix(&self) -> &[u8] {
        self.tag.as_ref().map_or(&[], |tag| tag)
    }

    /// Returns the minimum number of a value's leading bytes that `Read::peek` must return.
    fn peeked_bytes(&self) -> usize {
        self.tag.map_or(PEEKED_BYTES, |_| 0)
    }

    /// Returns whether `tree` holds the newest values of the user's keys.
    fn is_live(&self, tree: TreeId) -> bool {
        self.tag.is_some() || tree == LIVE_TREE
    }

    /// Returns the encoded value in `stored`, without any tag. Returns `None` if `stored` is a
    /// plain value.
    fn encoded<'v>(&self, tree: TreeId, stored: &'v [u8]) -> Option<&'v [u8]> {
        if let Some(tag) = &self.tag {
            return stored.strip_prefix(tag);
        }
        // The time of a revision and the time to live of a lease may begin with any byte.
        let is_number = || matches!(tree.0, 4 | 6) && stored.len() == 8;
        (form::is_encoded(stored) && !self.skips(tree) && !is_number()).then_some(stored)
    }
}

/// The state that the snapshots and batches of a store share.
struct Layer {
    codec: Codec,
    cache: BaseCache,
    counters: Counters,
    /// The invalid bases and deltas that were found. The storage engine logs its own damage.
    damage: Arc<DamageLog>,
    /// The number of calls of [`CompressedStore::suspect_damage`].
    suspicions: AtomicU64,
}

/// The counts for [`ValueStats`](crate::backend::ValueStats) since the store was opened.
#[derive(Default)]
struct Counters {
    deltas: AtomicU64,
    composed_deltas: AtomicU64,
    adopted_frames: AtomicU64,
    promoted_values: AtomicU64,
    packed_values: AtomicU64,
    rebased_values: AtomicU64,
    removed_bases: AtomicU64,
}

impl Layer {
    fn new(codec: Codec, cache_bytes: usize, damage: Arc<DamageLog>) -> Arc<Self> {
        Arc::new(Self {
            codec,
            cache: BaseCache::new(cache_bytes),
            counters: Counters::default(),
            damage,
            suspicions: AtomicU64::new(0),
        })
    }

    fn note_if_damage(&self, error: &BackendError) {
        if matches!(error, BackendError::Corrupt { .. }) {
            self.damage.note_unplaced(&error.to_string());
        }
    }
}
