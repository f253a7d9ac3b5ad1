//! Allocation: which pages are free, which are in use, and when the file grows or shrinks.
//!
//! Invariant: every page except the two meta pages is exactly one of these:
//! - free,
//! - allocated by the open batch,
//! - live: part of the newest published state,
//! - freed, but perhaps still needed (`pending_free`),
//! - part of a free map in the file, or of the record of a restart point.

use std::sync::Arc;

use super::bitmap::{Bitmap, CHUNK_PAGES, CHUNK_WORDS, ChunkWords};
use super::page_file::{FileCut, PageFile};
use super::pending_free::{Horizon, PendingFree};
use super::vacuum::VacuumPass;
use crate::backend::{Result, VacuumExtent};

/// The file grows by 1/[`GROWTH_PART`] of its size, within these limits.
const MIN_GROWTH_PAGES: u64 = 256;
const MAX_GROWTH_PAGES: u64 = 16_384;
const GROWTH_PART: u64 = 64;

/// Pages that may wait for a checkpoint in a store that is written to, in addition to twice the
/// pages in use: 64 MiB.
const MOST_WAITING_PAGES: u64 = 16_384;
/// Spare pages that do not justify a vacuum: 4 MiB.
const LEAST_SPARE_PAGES: u64 = 1024;
/// Free pages that a vacuum leaves for the next batches.
const SLACK_PAGES: u64 = 256;
/// A vacuum ends after this many checkpoints. It makes a new pass after every second one.
/// Readers hold whatever it could not free by then.
const VACUUM_CHECKPOINTS: u32 = 8;
/// Pages that a vacuum moves before it waits for a checkpoint: 64 MiB. This keeps checkpoints
/// short, and a stop waits for them.
const MOST_MOVED_PAGES: u64 = 16_384;
/// New pages without a log entry that make a checkpoint due: 128 MiB. No log grows with them, so
/// gigabytes could pile up, and writes of the log would wait when the kernel flushes them.
const MOST_UNLOGGED_PAGES: u64 = 32_768;

/// A run of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) page: u64,
    pub(super) pages: u64,
}

impl Extent {
    pub(super) fn one(page: u64) -> Self {
        Self { page, pages: 1 }
    }

    pub(super) fn iter(self) -> impl Iterator<Item = u64> {
        self.page..self.page + self.pages
    }
}

/// Freed pages and their birth.
#[derive(Debug, Clone, Copy)]
pub(super) struct Freed {
    pub(super) extent: Extent,
    pub(super) birth: u64,
}

/// The pages that a batch hands to [`Space::publish`].
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Pages of earlier states that the batch replaced or removed.
    pub(super) freed: Vec<Freed>,
    /// Pages that the batch allocated and does not need.
    pub(super) unused: Vec<Extent>,
}

/// The allocator's knowledge of all pages.
#[derive(Debug, Clone, Default)]
pub(super) struct Space {
    /// Pages in the file.
    end: u64,
    free: Bitmap,
    /// Pages of the newest published state. Checkpoints share the chunks. A chunk is copied
    /// when a batch changes it meanwhile.
    live: Vec<Arc<ChunkWords>>,
    /// Pages made since the last checkpoint began.
    new_pages: NewPages,
    /// Pages allocated by the open batch.
    taken: Vec<Extent>,
    pending: PendingFree,
    use_of_free: UseOfFree,
    vacuum: Option<Vacuum>,
    /// Whether checkpoints leave the truncation of the file to another caller.
    is_cut_in_steps: bool,
    /// Whether the disk was found full since the last checkpoint.
    is_disk_full: bool,
}

/// The pages that the next checkpoint has to write.
#[derive(Debug, Clone, Default)]
pub(super) struct NewPages {
    /// One bit for each live page that may lack its checksum. Runs of several pages are written
    /// with theirs.
    pub(super) without_checksum: Vec<u64>,
    /// One bit for each stretch of [`STRETCH_PAGES`] pages that has new ones.
    pub(super) stretches: Vec<u64>,
    /// Their number. Single pages that were freed again do not count, because they are reused first.
    count: u64,
    /// How many pages a vacuum has moved.
    moved: u64,
    /// How many came from batches without a log entry, such as the steps of a compaction.
    unlogged: u64,
}

/// Pages written back at a time: 1 MiB.
pub(super) const STRETCH_PAGES: u64 = 256;

impl NewPages {
    fn add(&mut self, extent: Extent) {
        self.count += extent.pages;
        if extent.pages == 1 {
            set(&mut self.without_checksum, extent.page);
        }
        self.add_unwritten(extent);
    }

    /// Adds pages that already have their checksums.
    pub(super) fn add_unwritten(&mut self, extent: Extent) {
        let last = extent.page + extent.pages - 1;
        for stretch in extent.page / STRETCH_PAGES..=last / STRETCH_PAGES {
            let words = (stretch / 64) as usize + 1;
            self.stretches.resize(words.max(self.stretches.len()), 0);
            set(&mut self.stretches, stretch);
        }
    }
}

/// How many free pages are spare. A batch copies the pages that it changes, so a store that is
/// written to needs some free pages between two checkpoints.
#[derive(Debug, Clone, Copy, Default)]
struct UseOfFree {
    /// The fewest pages that were free since the last checkpoint.
    lowest: u64,
    /// The same for the interval before it.
    lowest_before: u64,
}

/// A running vacuum.
#[derive(Debug, Clone)]
struct Vacuum {
    /// The page where the file should end.
    cut: u64,
    /// `None` once everything is moved that could be.
    pass: Option<VacuumPass>,
    /// Checkpoints since the pass ended. Old copies are free only after some.
    checkpoints: u32,
    /// Whether a checkpoint may have freed pages at the end of the file.
    is_truncating: bool,
    /// Whether only truncating the file is left.
    is_over: bool,
}

impl Space {
    /// Describes a file of `end` pages. `live` are the pages of its state.
    pub(super) fn new(
        end: u64,
        first: u64,
        live: Vec<Arc<ChunkWords>>,
        is_used: impl Fn(u64) -> bool,
    ) -> Self {
        let mut space = Self {
            live,
            ..Self::default()
        };
        space.resize_maps(end);
        for page in (first..end).filter(|page| !is_used(*page)) {
            space.free.insert(page);
        }
        space
    }

    /// Records how state `number` of a restart point differs from the last checkpoint: by `new` pages,
    /// which have their checksums, and by `replaced` ones.
    pub(super) fn resume(
        &mut self,
        number: u64,
        new: impl Iterator<Item = u64>,
        replaced: impl Iterator<Item = u64>,
    ) {
        for page in new {
            self.new_pages.add_unwritten(Extent::one(page));
            self.new_pages.count += 1;
        }
        let freed = replaced.map(|page| Freed {
            extent: Extent::one(page),
            birth: 0,
        });
        self.pending.add(number, freed.collect());
    }

    fn resize_maps(&mut self, end: u64) {
        self.end = end;
        self.free.grow(end);
        let chunks = end.div_ceil(CHUNK_PAGES) as usize;
        if chunks > self.live.len() {
            let empty = Arc::new([0; CHUNK_WORDS]);
            self.live.resize(chunks, empty);
        }
        let words = self.live.len() * CHUNK_WORDS;
        self.new_pages.without_checksum.resize(words, 0);
    }

    /// Allocates `pages` pages in a row. Grows the file if there are none.
    pub(super) fn allocate(&mut self, page_file: &PageFile, pages: u64) -> Result<Extent> {
        loop {
            let found = match pages {
                1 => self.free.take(),
                _ => self.free.take_run(pages),
            };
            if let Some(page) = found {
                self.use_of_free.lowest = self.use_of_free.lowest.min(self.free.count());
                return Ok(Extent { page, pages });
            }
            self.grow(page_file, pages)?;
        }
    }

    /// Like [`Space::allocate`], for the open batch.
    pub(super) fn allocate_for_batch(
        &mut self,
        page_file: &PageFile,
        pages: u64,
    ) -> Result<Extent> {
        let extent = self.allocate(page_file, pages)?;
        self.taken.push(extent);
        Ok(extent)
    }

    /// Frees pages that nothing refers to.
    pub(super) fn release(&mut self, extent: Extent) {
        for page in extent.iter() {
            let fresh = self.free.insert(page);
            debug_assert!(fresh, "page {page} was freed twice");
        }
    }

    /// Grows the file until `pages` pages are free.
    pub(super) fn reserve(&mut self, page_file: &PageFile, pages: u64) -> Result<()> {
        match pages.saturating_sub(self.free.count()) {
            0 => Ok(()),
            missing => self.grow(page_file, missing),
        }
    }

    fn grow(&mut self, page_file: &PageFile, pages: u64) -> Result<()> {
        let end = page_file.end();
        let step = (end / GROWTH_PART)
            .clamp(MIN_GROWTH_PAGES, MAX_GROWTH_PAGES)
            .max(pages);
        let grown = match page_file.grow(step) {
            // On a nearly full disk there may still be room for what is needed now.
            Err(error) if step > pages && error.is_no_space() => page_file.grow(pages),
            grown => grown,
        };
        self.is_disk_full |= grown.is_err();
        grown?;
        self.resize_maps(page_file.end());
        for page in end..page_file.end() {
            self.free.insert(page);
        }
        Ok(())
    }

    /// Frees all pages that the open batch allocated.
    pub(super) fn abort(&mut self) {
        for extent in std::mem::take(&mut self.taken) {
            self.release(extent);
        }
    }

    /// Records the pages that the batch of state `number` made and freed.
    pub(super) fn publish(&mut self, number: u64, leftovers: Leftovers) {
        for extent in std::mem::take(&mut self.taken) {
            self.set_live(extent, true);
            self.new_pages.add(extent);
        }
        for extent in leftovers.unused {
            self.set_live(extent, false);
            self.release(extent);
        }
        for freed in &leftovers.freed {
            self.set_live(freed.extent, false);
        }
        self.pending.add(number, leftovers.freed);
    }

    /// Records that a batch without a log entry has added `pages` new pages.
    pub(super) fn add_unlogged(&mut self, pages: u64) {
        self.new_pages.unlogged += pages;
    }

    fn set_live(&mut self, extent: Extent, live: bool) {
        for page in extent.iter() {
            debug_assert_ne!(self.is_live(page), live, "page {page} has two uses");
            set_used(&mut self.live, page, live);
            if !live {
                // Otherwise a later run across this page would get a checksum in its middle.
                let word = &mut self.new_pages.without_checksum[(page / 64) as usize];
                self.new_pages.count -= *word >> (page % 64) & 1;
                *word &= !(1 << (page % 64));
            }
        }
    }

    /// Frees the pages that nothing needs any more.
    pub(super) fn recycle(&mut self, horizon: &Horizon) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.release(horizon, |extent| self.release(extent));
        self.pending = pending;
    }

    /// Allocates `pages` pages in a row before page `limit` for the open batch, if there are
    /// any.
    pub(super) fn allocate_below(&mut self, pages: u64, limit: u64) -> Option<Extent> {
        let page = self.free.take_run_below(pages, limit)?;
        let extent = Extent { page, pages };
        self.taken.push(extent);
        Some(extent)
    }

    /// Whether enough pages are spare for a vacuum. If the store is `idle`, all free pages are.
    pub(super) fn wants_vacuum(&self, idle: bool) -> bool {
        let used = self.end - self.free.count();
        self.vacuum.is_none() && self.spare_pages(idle) > LEAST_SPARE_PAGES + used / 8
    }

    fn spare_pages(&self, idle: bool) -> u64 {
        let used = &self.use_of_free;
        let free = self.free.count();
        if idle {
            free
        } else {
            used.lowest.min(used.lowest_before).min(free)
        }
    }

    /// Returns how many pages are free, or will be once readers and checkpoints have let go.
    fn unneeded_pages(&self) -> u64 {
        self.free.count() + self.pending.held_by_readers() + self.pending.held_by_checkpoint()
    }

    /// Returns where the file can end without `spare` of its pages.
    fn cut_without(&self, spare: u64) -> u64 {
        self.end - spare.saturating_sub(SLACK_PAGES)
    }

    /// Starts a vacuum.
    pub(super) fn start_vacuum(&mut self, extent: VacuumExtent) {
        let cut = self.cut_without(match extent {
            VacuumExtent::All => self.unneeded_pages(),
            VacuumExtent::Spare { idle } => self.spare_pages(idle),
        });
        self.vacuum = Some(Vacuum {
            cut,
            pass: Some(VacuumPass::new(cut)),
            checkpoints: 0,
            is_truncating: false,
            is_over: false,
        });
    }

    /// Whether a vacuum is running.
    pub(super) fn vacuums(&self) -> bool {
        self.vacuum.is_some()
    }

    /// Returns the pass that the next step continues, unless it waits for a checkpoint.
    pub(super) fn vacuum_pass(&self) -> Option<VacuumPass> {
        let pass = self.vacuum.as_ref()?.pass.as_ref();
        pass.filter(|_| !self.has_moved_enough()).cloned()
    }

    /// Whether the pass waits for a checkpoint. It does not if other writes make up most of it.
    fn has_moved_enough(&self) -> bool {
        self.new_pages.moved >= MOST_MOVED_PAGES.max(self.new_pages.count / 2)
    }

    /// Returns the first page that a vacuum wants to be free.
    pub(super) fn vacuum_cut(&self) -> u64 {
        self.vacuum.as_ref().map_or(u64::MAX, |vacuum| vacuum.cut)
    }

    pub(super) fn has_free_before(&self, cut: u64) -> bool {
        self.free.has_before(cut)
    }

    /// Records how far a step came. `None` ends the pass.
    pub(super) fn set_vacuum_pass(&mut self, pass: Option<VacuumPass>) {
        self.new_pages.moved += self.taken.iter().map(|extent| extent.pages).sum::<u64>();
        if let Some(vacuum) = &mut self.vacuum {
            vacuum.pass = pass;
        }
    }

    /// Whether a checkpoint is due: because a vacuum waits for it, because upkeep has made most of
    /// many new pages, or because it would free many pages. Up to twice the pages in use may wait
    /// for it, an eighth if it `has_time`, and none if the disk is full.
    pub(super) fn wants_checkpoint(&self, has_time: bool) -> bool {
        let waiting = self.pending.held_by_checkpoint();
        let used = self.end - self.free.count() - waiting;
        let most_waiting = if self.is_disk_full {
            0
        } else if has_time {
            LEAST_SPARE_PAGES + used / 8
        } else {
            MOST_WAITING_PAGES + 2 * used
        };
        let is_waiting = |vacuum: &Vacuum| match vacuum.pass {
            Some(_) => self.has_moved_enough(),
            None => !(vacuum.is_truncating && self.is_cut_in_steps),
        };
        self.vacuum.as_ref().is_some_and(is_waiting)
            || self.new_pages.unlogged >= MOST_UNLOGGED_PAGES.max(self.new_pages.count / 2)
            || waiting > most_waiting
    }

    /// Returns how many pages the next checkpoint has to write.
    pub(super) fn unwritten_pages(&self) -> u64 {
        self.new_pages.count
    }

    /// Records a checkpoint. After a vacuum's pass, it may have freed the end of the file.
    pub(super) fn checkpointed(&mut self) {
        self.is_disk_full = false;
        let used = &mut self.use_of_free;
        used.lowest_before = std::mem::replace(&mut used.lowest, self.free.count());
        let lowest_cut = self.cut_without(self.unneeded_pages());
        let vacuum = self.vacuum.as_mut();
        let Some(vacuum) = vacuum.filter(|vacuum| vacuum.pass.is_none() && !vacuum.is_over) else {
            return;
        };
        vacuum.checkpoints += 1;
        vacuum.is_truncating = true;
        let cut = vacuum.cut;
        if self.free.last_used(cut, self.end) == cut || vacuum.checkpoints == VACUUM_CHECKPOINTS {
            vacuum.is_over = true;
        } else if vacuum.checkpoints.is_multiple_of(2) {
            // There may be room now, or readers may have let go of pages. If the store has grown
            // beyond the cut, the new pass leaves room for as much growth again.
            vacuum.cut = self.end.min(cut + 2 * lowest_cut.saturating_sub(cut));
            vacuum.pass = Some(VacuumPass::new(vacuum.cut));
        }
    }

    /// Takes the truncation over from checkpoints. Returns whether one is due.
    pub(super) fn cut_in_steps(&mut self) -> bool {
        self.is_cut_in_steps = true;
        self.vacuum
            .as_ref()
            .is_some_and(|vacuum| vacuum.is_truncating)
    }

    pub(super) fn is_cut_in_steps(&self) -> bool {
        self.is_cut_in_steps
    }

    /// Removes up to `pages` free pages at the end of the file. Returns the truncation, to be done
    /// without this lock. Only the call after the last truncation ends the vacuum, so that callers
    /// that wait for it find the file truncated.
    pub(super) fn cut<'p>(&mut self, page_file: &'p PageFile, pages: u64) -> Option<FileCut<'p>> {
        let vacuum = self.vacuum.as_mut().filter(|vacuum| vacuum.is_truncating)?;
        let lowest = vacuum.cut.max(self.end.saturating_sub(pages));
        let to = self.free.last_used(lowest, self.end);
        if to == self.end {
            vacuum.is_truncating = false;
            self.vacuum.take_if(|vacuum| vacuum.is_over);
            return None;
        }
        self.free.cut(to, self.end);
        self.end = to;
        Some(page_file.cut(to))
    }

    /// Returns the pages of the newest published state.
    pub(super) fn live(&self) -> Vec<Arc<ChunkWords>> {
        self.live.clone()
    }

    /// Returns the new pages for a checkpoint, which takes over their checksums.
    pub(super) fn take_new_pages(&mut self) -> NewPages {
        let none = NewPages {
            without_checksum: vec![0; self.new_pages.without_checksum.len()],
            ..NewPages::default()
        };
        std::mem::replace(&mut self.new_pages, none)
    }

    /// Takes back new pages that a checkpoint could not write. They have their checksums.
    pub(super) fn add_unwritten(&mut self, new_pages: &NewPages) {
        let words = &mut self.new_pages.stretches;
        words.resize(words.len().max(new_pages.stretches.len()), 0);
        for (word, more) in words.iter_mut().zip(&new_pages.stretches) {
            *word |= more;
        }
        self.new_pages.count += new_pages.count;
    }

    pub(super) fn is_live(&self, page: u64) -> bool {
        is_in(&self.live, page)
    }

    pub(super) fn is_free(&self, page: u64) -> bool {
        self.free.contains(page)
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn free_pages(&self) -> u64 {
        self.free.count()
    }

    /// Returns how many freed pages wait for readers, and how many for a checkpoint.
    pub(super) fn pending_pages(&self) -> (u64, u64) {
        (
            self.pending.held_by_readers(),
            self.pending.held_by_checkpoint(),
        )
    }

    /// Returns how many pages have a use that the allocator knows: all but the meta pages and those
    /// of the free map.
    pub(super) fn known_pages(&self) -> u64 {
        let live = self.live.iter().flat_map(|chunk| chunk.iter());
        let live: u64 = live.map(|word| u64::from(word.count_ones())).sum();
        let taken: u64 = self.taken.iter().map(|extent| extent.pages).sum();
        let (pinned, checkpointed) = self.pending_pages();
        self.free.count() + live + taken + pinned + checkpointed
    }

    /// Returns the pages that are neither free nor live.
    pub(super) fn pending(&self) -> impl Iterator<Item = Extent> {
        self.taken.iter().copied().chain(self.pending.extents())
    }
}

fn set(words: &mut [u64], bit: u64) {
    words[(bit / 64) as usize] |= 1 << (bit % 64);
}

/// Whether one of `chunks` has the bit of a page.
pub(super) fn is_in(chunks: &[Arc<ChunkWords>], page: u64) -> bool {
    let chunk = chunks.get((page / CHUNK_PAGES) as usize);
    chunk.is_some_and(|chunk| has(chunk, page))
}

/// Whether a chunk has the bit of a page.
pub(super) fn has(chunk: &ChunkWords, page: u64) -> bool {
    let at = page % CHUNK_PAGES;
    chunk[(at / 64) as usize] >> (at % 64) & 1 == 1
}

/// Sets or clears the bit of a page, if there is a chunk for it.
pub(super) fn set_used(chunks: &mut [Arc<ChunkWords>], page: u64, used: bool) {
    let Some(chunk) = chunks.get_mut((page / CHUNK_PAGES) as usize) else {
        return;
    };
    let at = page % CHUNK_PAGES;
    let (word, bit) = (
        &mut Arc::make_mut(chunk)[(at / 64) as usize],
        1 << (at % 64),
    );
    *word = if used { *word | bit } else { *word & !bit };
}
