//! Compression of values, in front of any engine.
//!
//! The layers above give and get plain values. So state hashes, the quota, snapshots and replies do not depend on
//! the setting of a member. There are two methods:
//!
//! - *Deltas* ([`wrap_with_deltas`]). A new key's value is *packed*: compressed alone. Real values
//!   resemble their former versions, so an update is stored as its difference from a *base*, which
//!   is an earlier version of the same key. A read copies some byte ranges of a cached base. A base
//!   is removed once no value needs it.
//! - [LZ4](Compression::Lz4), for each long value alone.
//!
//! | module | subject |
//! |---|---|
//! | `form` | the bytes of a stored value |
//! | `bases` | the bytes of a base, and the cache |
//! | `header` | the part of a stored value that stays in its leaf |
//! | `sweep`, `ledger` | remove the bases that no value needs, and those of removed versions |
//! | `read`, `write` | a snapshot and a batch behind this layer |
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
#[doc(hidden)]
pub mod fuzz;
mod header;
mod ledger;
mod read;
mod shared_bases;
mod sweep;
#[cfg(test)]
mod tests;
mod write;

use std::hash::{BuildHasher, RandomState};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::backend::names::BTREE;
use crate::backend::{
    Applied, Backend, BackendError, Batch, Bounds, CheckReport, CheckpointReason, Damage,
    DamageLog, Direction, MAX_TREES, Read, Result, ScrubStep, Settings, Snapshot, Stats, Sums,
    TreeId, Unerased, VacuumExtent, ValueStats,
};
use crate::forward::forward;
use crate::threads::{Mutex, lock};
use crate::tuning::{BASE_CACHE_BYTES, MAX_ERASING_SWEEPS, SCRUB_BASE_CACHE_BYTES};
use bases::BaseCache;
use ledger::Ledger;
use read::Compressed;
use write::{CompressedBatch, Writer};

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
    /// `Setting` if that is neither true nor false.
    pub fn for_engine(self, engine: &str) -> Result<Self> {
        let setting = match Settings::split(engine) {
            (BTREE, settings) => settings.switch(DELTAS)?,
            _ => None,
        };
        Ok(match (setting, self.has_deltas()) {
            (Some(true), false) => Self::Dense,
            (Some(false), true) => Self::None,
            _ => self,
        })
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

/// Puts compression in front of `backend`, if it is on now or was on before.
///
/// # Errors
///
/// Returns the engine's error if the store's compression marker cannot be read.
pub fn wrap(backend: Arc<dyn Backend>, compression: Compression) -> Result<Arc<dyn Backend>> {
    wrap_as(backend, compression, None)
}

/// Puts compression in front of `backend`, so that its [check](Backend::check) decodes all values.
/// `has_revisions` is true for the store of a node or a `Db`, and false for that of a `Kv`.
///
/// # Errors
///
/// Returns the engine's error if the store's compression marker cannot be read.
pub fn wrap_to_check(backend: Arc<dyn Backend>, has_revisions: bool) -> Result<Arc<dyn Backend>> {
    match read_tag(&*backend)? {
        None if !has_revisions => Ok(backend),
        tag => wrap_as(backend, Compression::None, tag),
    }
}

/// Puts compression in front of a revisioned store, or of a `Kv` that has `tag`.
pub(crate) fn wrap_as(
    inner: Arc<dyn Backend>,
    compression: Compression,
    tag: Option<Tag>,
) -> Result<Arc<dyn Backend>> {
    let engine = Engine::new(inner, compression, tag)?;
    if !engine.is_marked.load(Ordering::SeqCst) && compression == Compression::None && tag.is_none()
    {
        return Ok(engine.inner);
    }
    Ok(Arc::new(engine))
}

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
    damage: DamageLog,
    /// The number of calls of [`Backend::suspect_damage`].
    suspicions: AtomicU64,
}

/// The counts for [`ValueStats`] since the store was opened.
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
    fn new(codec: Codec, cache_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            codec,
            cache: BaseCache::new(cache_bytes),
            counters: Counters::default(),
            damage: DamageLog::default(),
            suspicions: AtomicU64::new(0),
        })
    }

    fn note_if_damage(&self, error: &BackendError) {
        if matches!(error, BackendError::Corrupt { .. }) {
            self.damage.note_unplaced(&error.to_string());
        }
    }
}

/// The state of the sweeps of unused bases that is shared between the writer and other threads.
#[derive(Default)]
struct Sweeps {
    /// Whether a new sweep is requested. A running sweep does not satisfy the request, because it
    /// may miss recent deletions.
    is_requested: bool,
    /// Whether the requested sweep is to erase, and the engine's vacuum of all free space to follow it.
    then_vacuum: bool,
    is_running: bool,
    /// Why the last sweep that erased has left a removed version.
    unerased: Option<Unerased>,
    /// The number of such sweeps since a vacuum was last requested.
    rounds: u32,
    /// Whether another one is to follow the engine's vacuum, which makes room for it.
    awaits_round: bool,
}

impl Sweeps {
    /// Notes the end of a sweep that erased.
    fn end_round(&mut self, unerased: Option<Unerased>, has_rebased: bool) {
        self.unerased = unerased;
        self.rounds += 1;
        self.awaits_round = unerased == Some(Unerased::NoRoom)
            && (has_rebased || self.rounds == 1)
            && self.rounds < MAX_ERASING_SWEEPS;
        if let Some(reason) = unerased.filter(|_| !self.awaits_round) {
            tracing::warn!("vacuum: {reason}");
        }
    }
}

/// An engine whose users see only plain values.
struct Engine {
    inner: Arc<dyn Backend>,
    layer: Arc<Layer>,
    /// Whether the store may have encoded values. Set before the first state with a ledger is
    /// published.
    is_marked: AtomicBool,
    writer: Mutex<Writer>,
    sweeps: Mutex<Sweeps>,
}

impl Engine {
    fn new(inner: Arc<dyn Backend>, compression: Compression, tag: Option<Tag>) -> Result<Self> {
        let codec = Codec { compression, tag };
        Ok(Self {
            is_marked: is_marked(&*inner.snapshot()?)?.into(),
            inner,
            layer: Layer::new(codec, BASE_CACHE_BYTES),
            writer: Mutex::default(),
            sweeps: Mutex::default(),
        })
    }

    fn in_front_of<T>(&self, inner: T) -> Compressed<T> {
        let layer = Arc::clone(&self.layer);
        Compressed { inner, layer }
    }

    /// Returns a snapshot with an empty base cache, so that its reads fetch each base from the
    /// engine and detect corruption.
    fn uncached(&self) -> Result<Compressed<Arc<dyn Snapshot>>> {
        Ok(Compressed {
            inner: self.inner.scrub_snapshot()?,
            layer: Layer::new(self.layer.codec, SCRUB_BASE_CACHE_BYTES),
        })
    }

    /// Returns the ledger of the newest state, or the default if it is missing or unreadable. Other
    /// calls report the read error.
    fn ledger(&self) -> Ledger {
        let ledger = self.inner.snapshot().and_then(|it| Ledger::load(&*it));
        ledger.ok().flatten().unwrap_or_default()
    }

    /// Returns a count that rises with each finding of damage anywhere in the store.
    fn findings(&self) -> u64 {
        self.layer.suspicions.load(Ordering::Relaxed) + self.damage().places
    }

    fn wants_sweep(&self, is_idle: bool) -> bool {
        let ledger = self.ledger();
        let may_free = ledger.base_bytes().min(ledger.dropped_bytes) > 0;
        let used_bytes = || self.inner.stats().used_bytes;
        may_free && (self.inner.lacks_room() || sweep::is_due(&ledger, used_bytes(), is_idle))
    }
}

impl Backend for Engine {
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let inner = self.inner.snapshot()?;
        if !self.is_marked.load(Ordering::SeqCst) {
            return Ok(inner);
        }
        Ok(Arc::new(self.in_front_of(inner)))
    }

    fn scrub_snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(self.uncached()?))
    }

    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        Ok(Box::new(CompressedBatch::begin(self)?))
    }

    fn check(&self) -> Result<CheckReport> {
        let mut report = self.inner.check();
        if self.is_marked.load(Ordering::SeqCst) {
            report = self.uncached()?.check_values().and(report);
        }
        if report.as_ref().is_err_and(BackendError::is_damage) {
            self.suspect_damage();
        }
        report
    }

    fn damage(&self) -> Damage {
        self.inner.damage().and(self.layer.damage.damage())
    }

    fn suspect_damage(&self) {
        self.layer.suspicions.fetch_add(1, Ordering::Relaxed);
        self.inner.suspect_damage();
    }

    fn keep_twice(&self, tree: TreeId) {
        self.inner.keep_twice(tree);
    }

    fn list_keys(&self, tree: TreeId, visit: &mut crate::backend::ListVisitor<'_>) -> Result<()> {
        self.inner.list_keys(tree, visit)
    }

    fn value_stats(&self) -> ValueStats {
        let counters = &self.layer.counters;
        let ledger = self.ledger();
        let inner = self.inner.value_stats();
        ValueStats {
            unerased: lock(&self.sweeps).unerased.or(inner.unerased),
            stores_deltas: self.layer.codec.compression.has_deltas(),
            base_bytes: ledger.base_bytes(),
            dead_base_bytes: ledger.base_bytes().min(ledger.dropped_bytes),
            deltas: counters.deltas.load(Ordering::Relaxed),
            composed_deltas: counters.composed_deltas.load(Ordering::Relaxed),
            adopted_frames: counters.adopted_frames.load(Ordering::Relaxed),
            promoted_values: counters.promoted_values.load(Ordering::Relaxed),
            packed_values: counters.packed_values.load(Ordering::Relaxed),
            rebased_values: counters.rebased_values.load(Ordering::Relaxed),
            removed_bases: counters.removed_bases.load(Ordering::Relaxed),
            ..inner
        }
    }

    fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason> {
        // The upkeep asks several times a second, also in a store without writes.
        self.layer.cache.follow_memory();
        self.inner.checkpoint_reason(has_time)
    }

    fn wants_vacuum(&self, idle: bool) -> bool {
        self.inner.wants_vacuum(idle) || self.wants_sweep(idle)
    }

    fn start_vacuum(&self, extent: VacuumExtent) {
        let (needs_sweep, starts_now) = match extent {
            VacuumExtent::All if self.ledger().base_bytes() > 0 => (true, false),
            VacuumExtent::Spare { idle } if self.wants_sweep(idle) => {
                (true, self.inner.wants_vacuum(idle))
            }
            _ => (false, true),
        };
        if extent == VacuumExtent::All {
            let mut sweeps = lock(&self.sweeps);
            sweeps.unerased = None;
            sweeps.rounds = 0;
            sweeps.awaits_round = false;
        }
        if starts_now {
            self.inner.start_vacuum(extent);
        }
        if needs_sweep {
            let mut sweeps = lock(&self.sweeps);
            sweeps.is_requested = true;
            sweeps.then_vacuum |= extent == VacuumExtent::All;
        }
    }

    fn vacuums(&self) -> bool {
        let Sweeps {
            is_requested,
            is_running,
            awaits_round,
            ..
        } = *lock(&self.sweeps);
        is_requested || is_running || awaits_round || self.inner.vacuums()
    }

    forward! { inner:
        fn name(&self) -> &'static str;
        fn durable(&self) -> Applied;
        fn hurry(&self);
        fn lock_in_memory(&self);
        fn expect_writes(&self, count: u64);
        fn wants_checkpoint(&self, has_time: bool) -> bool;
        fn checkpoint(&self) -> Result<Applied>;
        fn lacks_room(&self) -> bool;
        fn free_bytes(&self) -> u64;
        fn truncate_step(&self, max_bytes: u64) -> Result<bool>;
        fn stats(&self) -> Stats;
        fn scrub_step(&self, budget_bytes: u64) -> ScrubStep;
        fn scrub_position(&self) -> Vec<u8>;
        fn resume_scrub(&self, position: &[u8]);
    }
}
