//! The B+tree with a value log: Varve's own storage engine.
//!
//! The nouns:
//! - A *page* is 4 KiB of one mapped file, unless the build has larger ones. The pages of each 64 KiB
//!   are a *group*.
//! - A *segment* is a group to which values are appended, and a leaf has their *positions*. A *run*
//!   of pages holds one very long value.
//! - A *state* is the whole store as one published batch left it: the roots of its trees. Its
//!   number counts published batches. A page's *birth* is the number of the state that made it.
//! - A *pin* keeps a state readable. Every snapshot holds one.
//! - A *checkpoint* makes the newest published state durable. It *seals* the pages of that state.
//!
//! The invariants:
//! - A sealed page never changes. In other published leaves, an update replaces a value's position
//!   in place, and older states keep a record of the old position. For any other change, a batch
//!   copies the page.
//! - Publishing a batch costs no sync.
//! - Readers take no locks and never wait for the writer. They only delay the reuse of the
//!   pages that they can see.
//! - A page is reused when no pinned state and no durable checkpoint can reach it.
//! - Each read verifies the checksums of the entries that it returns.
//! - A vacuum of all free space leaves no byte of a removed value in the file, or says why.
//!
//! The layers, from the top down. Each imports only those below it, and a test keeps it so.
//!
//! | layer | job |
//! |---|---|
//! | `verify` | finds damage: check, scrub and inspection |
//! | `operations` | opens a store, and makes its batches, snapshots, checkpoints, sweeps and warm-up |
//! | `write` | changes a tree: put, split, merge, bulk load, deletion of a range, packing, upgrade, and the steps of a vacuum |
//! | `store` | holds what all handles of an open store share |
//! | `scrub_position` | records how far the scrub has got |
//! | `space` | allocates and frees pages, and decides when to get space back |
//! | `read` | finds keys, scans ranges and counts them |
//! | `file` | maps the file, verifies values, and pins the states that readers see |
//! | `repair` | computes the content of a damaged page from other pages |
//! | `value_log` | appends values, and plans their garbage collection |
//! | `thresholds` | reads the settings |
//! | [`page`] | defines the bytes |
//!
//! `engine/FORMAT.md` describes every byte.

mod file;
mod operations;
pub mod page;
mod read;
mod repair;
mod scrub_position;
mod space;
mod store;
#[cfg(test)]
mod tests;
mod thresholds;
mod value_log;
mod verify;
mod write;

use std::path::Path;
use std::sync::Arc;

use self::file::MemoryLock;
use self::operations::{BtreeSnapshot, WarmUp, WriteBatch, checkpoint, open, truncation};
use self::scrub_position::ScrubPosition;
use self::store::TreeStore;
use self::verify::{check, scrub};
use crate::backend::{
    ALL_KEYS, Applied, Backend, Batch, CheckReport, CheckpointReason, Damage, Direction, KeySpan,
    ListVisitor, Result, Scrub, ScrubStep, Snapshot, Space, Stats, StoreHint, TreeId, VacuumExtent,
    ValueStats, first_key,
};
use crate::disk::{Disk, OpenMode, recent_memory_bytes};
use crate::tuning::{DENSE_WRITES_PER_SEGMENT, DIRTY_MEMORY_DIVISOR, MIN_DIRTY_BYTES};

pub(crate) use self::operations::LogCoverage;
pub use self::operations::Options;
pub use self::store::NAME;
pub(crate) use self::thresholds::Thresholds;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use self::verify::fuzz;
pub use self::verify::inspect;

/// The memory budget that means no fixed size: the store follows the limits of the machine and the
/// container.
const ALL_MEMORY: u64 = u64::MAX;

/// Checks the page size of the store at `path`, without opening the store.
///
/// # Errors
///
/// Fails with `PageSize` if a build with other pages wrote the store. Leaves all other problems to
/// [`Btree::open`].
pub fn check_page_size(disk: &dyn Disk, path: &Path) -> Result<()> {
    let file = disk.open(path, OpenMode::Existing);
    file.map_or(Ok(()), |file| file::check_page_size(&*file))
}

/// An open store. Clones share it.
#[derive(Debug, Clone)]
pub struct Btree {
    store: Arc<TreeStore>,
    _warm_up: Arc<WarmUp>,
    memory_lock: Arc<MemoryLock>,
}

impl Btree {
    /// Opens the store in the file `path`, or creates it. The store is as the last checkpoint
    /// left it.
    ///
    /// This takes no lock. The caller must keep others from writing to the file until the store and
    /// all its snapshots are dropped, as [`Kv`](crate::Kv) and [`Db`](crate::Db) do.
    ///
    /// # Errors
    ///
    /// Fails with the disk's error, with `Foreign` if the file belongs to another program, with
    /// `PageSize` if a build with other pages wrote it, and with `Damaged` if both meta pages cannot be read.
    ///
    /// If one meta page is damaged, the store may open at the previous checkpoint. The caller must
    /// check that its log reaches back to [`Backend::durable`].
    pub fn open(disk: &dyn Disk, path: &Path, options: Options) -> Result<Self> {
        Self::open_tuned(disk, path, options, Thresholds::default())
    }

    pub(crate) fn open_tuned(
        disk: &dyn Disk,
        path: &Path,
        options: Options,
        thresholds: Thresholds,
    ) -> Result<Self> {
        open(disk, path, options, thresholds, LogCoverage::Complete).map(Self::new)
    }

    /// Opens the store of an embedded database. Keeps `lock` until the store and the last of its
    /// snapshots are dropped.
    pub(crate) fn open_embedded(
        disk: &Arc<dyn Disk>,
        path: &Path,
        options: Options,
        thresholds: Thresholds,
        coverage: LogCoverage,
        lock: Arc<dyn std::fmt::Debug + Send + Sync>,
    ) -> Result<Self> {
        let mut store = open(&**disk, path, options, thresholds, coverage)?;
        store.share_disk_with_log(Arc::clone(disk));
        store.file_lock = Some(lock);
        Ok(Self::new(store))
    }

    fn new(store: TreeStore) -> Self {
        let store = Arc::new(store);
        store.set_memory_bytes(ALL_MEMORY);
        Self {
            memory_lock: Arc::default(),
            _warm_up: Arc::new(WarmUp::of(&store)),
            store,
        }
    }

    /// Plans for `memory_bytes` of page cache, instead of all memory of the machine or the container.
    #[must_use]
    pub fn with_memory(self, memory_bytes: u64) -> Self {
        self.store.set_memory_bytes(memory_bytes);
        self
    }
}

impl Backend for Btree {
    fn name(&self) -> &'static str {
        NAME
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(BtreeSnapshot::new(&self.store)))
    }

    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        Ok(Box::new(WriteBatch::begin(&self.store)?))
    }

    fn checkpoint(&self) -> Result<Applied> {
        self.memory_lock.follow(self.store.page_file());
        checkpoint(&self.store)
    }

    fn durable(&self) -> Applied {
        self.store.durable().1
    }

    fn hint(&self, hint: StoreHint) -> bool {
        let page_file = self.store.page_file();
        match hint {
            StoreHint::Closing => self.store.hurry(),
            StoreHint::LockInMemory => self.memory_lock.begin(page_file),
            StoreHint::RandomWrites(count) => {
                let segments = self.store.space().segments().count;
                page_file.set_dense(count > DENSE_WRITES_PER_SEGMENT * segments);
            }
            StoreHint::KeepTwice(tree) => page_file.repairer().kept_twice = Some(tree),
            StoreHint::KeepFirstTwice { tree, until } => {
                page_file.repairer().first_kept_twice = Some((tree, until));
            }
        }
        true
    }

    fn stats(&self) -> Stats {
        self.store.stats()
    }

    fn check(&self) -> Result<CheckReport> {
        check(&self.store)
    }

    fn space(&self) -> &dyn Space {
        self
    }

    fn scrub(&self) -> &dyn Scrub {
        self
    }
}

impl Space for Btree {
    fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason> {
        // The cached memory limit is recent enough. It matters only while pages are missing from
        // the page cache, and the warm-up thread refreshes it during that time.
        let memory_bytes = match self.store.memory_bytes() {
            ALL_MEMORY => recent_memory_bytes(),
            planned => planned,
        };
        let space = self.store.space();
        let unwritten = space.unwritten_pages() * page::PAGE_BYTES as u64;
        // Under memory pressure, many dirty pages call for a checkpoint, because the kernel is slow
        // to reclaim pages that are mapped and dirty.
        let is_crowded = unwritten > (memory_bytes / DIRTY_MEMORY_DIVISOR).max(MIN_DIRTY_BYTES);
        if self.store.is_cold() && is_crowded {
            Some(CheckpointReason::DirtyPages)
        } else {
            space.checkpoint_reason(has_time)
        }
    }

    fn lacks_room(&self) -> bool {
        if !self.store.space().has_failed_to_grow() {
            return false;
        }
        self.store.recycle();
        self.store.space().is_on_reserve(self.store.page_file())
    }

    fn free_bytes(&self) -> u64 {
        self.store.page_file().free_bytes()
    }

    fn wants_vacuum(&self, idle: bool) -> bool {
        self.store.space().wants_vacuum(idle)
    }

    fn start_vacuum(&self, extent: VacuumExtent) {
        self.store.space().request_vacuum(extent);
    }

    fn is_collection_due(&self) -> bool {
        self.store.space().has_gc_debt()
    }

    fn vacuums(&self) -> bool {
        self.store.space().vacuums()
    }

    fn truncate_step(&self, max_bytes: u64) -> Result<bool> {
        let has_cut = truncation::step(&self.store, max_bytes)?;
        self.memory_lock.follow(self.store.page_file());
        Ok(has_cut)
    }

    fn inline_bytes(&self) -> usize {
        self.store.inline_bytes
    }

    fn value_stats(&self) -> ValueStats {
        self.store.space().value_stats()
    }
}

impl Scrub for Btree {
    fn scrub_step(&self, position: &mut Vec<u8>, budget_bytes: u64) -> ScrubStep {
        // The scrub stops at a tree's last key. If the last leaf is damaged, this returns `None`,
        // so the pass continues to the end of the tree and reports the damage.
        let last_key = |tree| {
            let newest = self.snapshot().ok()?;
            first_key(&*newest, tree, ALL_KEYS, Direction::Backward).ok()?
        };
        let mut next = ScrubPosition::decode(position).unwrap_or_default();
        let step = scrub::step(&self.store, &mut next, budget_bytes, &last_key);
        *position = next.encode();
        step
    }

    fn damage(&self) -> Damage {
        self.store.page_file().damage_log().damage()
    }

    fn list_keys(&self, tree: TreeId, visit: &mut ListVisitor<'_>) -> Result<bool> {
        let pin = self.store.published().pin();
        if let Some(root) = pin.roots[tree.index()?].page {
            let view = self.store.page_file().pinned(&pin);
            // The visitor knows whether it has stopped the listing.
            let _ = read::list(view, root, &KeySpan::default(), 0, visit);
        }
        Ok(true)
    }
}
