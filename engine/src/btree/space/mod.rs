//! Allocation: which pages are free, which are in use, and when the file grows.
//!
//! Invariant: every page except the two meta pages is exactly one of these:
//! - free,
//! - allocated by the open batch,
//! - live: part of the newest published state,
//! - freed, but perhaps still needed (`pending_free`),
//! - part of a free map in the file.
//!
//! Before a free page is reused or truncated, [`Space::check_unused`] looks it up in the bitmaps of
//! the newest state and of the durable checkpoint. So a wrong page number causes an error that
//! stops the store, instead of destroying data.

mod erasure;
mod free_map;
mod free_pages;
mod pending_free;
mod reclaim;
mod reserve;
mod vacuum;

use std::sync::Arc;

use rustc_hash::FxHashSet;

use self::free_pages::FreePages;
use self::pending_free::PendingFree;
use self::vacuum::VacuumSignals;
use super::file::{Claim, PageFile};
use super::page::{
    CHUNK_PAGES, CHUNK_WORDS, ChunkWords, Extent, Freed, META_PAGES, PageNumber, SEGMENT_PAGES,
    StateNumber, is_in, set_used,
};
use super::thresholds::Thresholds;
use super::value_log::{Appender, GarbageCollection, Segment, Segments};
use crate::backend::names::BTREE;
use crate::backend::{BackendError, Result, ValueStats};
use crate::mutations::{Mutation, is_on};
use crate::page_size::{PAGE_BYTES, pages_for};
use crate::tuning::{GROWTH_DIVISOR, MAX_GROWTH_PAGES, MIN_GROWTH_PAGES};

pub(super) use self::erasure::{Holders, Sweep};
pub(super) use self::free_map::{FreeMap, is_bit_set, read_chain};
pub(super) use self::pending_free::Horizon;
pub(super) use self::vacuum::Vacuum;

/// The pages that a finished write batch does not need, which it hands to [`Space::publish`].
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// Pages of earlier versions of the store that this write batch replaced or removed.
    pub(crate) freed: Vec<Freed>,
    /// Pages that the batch allocated and does not need.
    pub(crate) unused: Vec<Extent>,
}

/// The page allocator, which tracks the use of every page.
#[derive(Debug, Clone, Default)]
pub(crate) struct Space {
    pub(crate) thresholds: Thresholds,
    /// Pages in the file.
    end: u64,
    free: FreePages,
    segments: Segments,
    gc: Option<GarbageCollection>,
    /// Number of value-log segments that the current write batch has allocated from the free space reserved
    /// for garbage collection.
    taken_by_gc: u64,
    /// Whether a value-log garbage collection could not start for lack of space. Writes then trigger no new
    /// attempt until the next checkpoint.
    is_gc_stuck: bool,
    value_stats: ValueStats,
    /// Bitmap of the pages that the newest committed version of the store uses. Its chunks are shared with
    /// checkpoints, and copied on write.
    live: Vec<Arc<ChunkWords>>,
    /// Bitmap of the pages that the last durable checkpoint uses, with those of its free map.
    pub(crate) durable: Vec<Arc<ChunkWords>>,
    /// Pages created since the last checkpoint began.
    new_pages: NewPages,
    /// Pages allocated by the open batch.
    taken: FxHashSet<Extent>,
    pending: PendingFree,
    use_of_free: UseOfFree,
    vacuum: VacuumSignals,
    /// Whether a background task truncates the file incrementally after a vacuum, so that checkpoints do
    /// not.
    is_cut_in_steps: bool,
    /// Whether the disk was found full since the last checkpoint.
    is_disk_full: bool,
    /// Whether the last attempt to grow the file found the disk full. Cleared when an ordinary write gets a
    /// new value-log segment.
    lacks_room: bool,
    /// Whether the store was so full at the last check that it had room only for deletions and compactions. A
    /// warning is logged only when this becomes true.
    is_on_reserve: bool,
    /// The most pages that a batch of log entries has allocated since the store was opened.
    largest_batch_pages: u64,
}

/// The pages that the next checkpoint has to write.
#[derive(Debug, Clone, Default)]
pub(crate) struct NewPages {
    /// One bit per page, set if the page is in use and may still lack its checksum. Multi-page extents get
    /// theirs when they are written.
    pub(crate) without_checksum: Vec<u64>,
    /// One bit per [`ZONE_PAGES`] pages of the file, set if the next checkpoint must write any of them
    /// back.
    pub(crate) zones: Vec<u64>,
    /// Number of new pages that the next checkpoint must write. Single pages and value-log segments are
    /// subtracted if they are freed again before it, because later allocations reuse them first.
    pub(crate) count: u64,
    /// The earliest birth (creating state) of the new pages.
    first_birth: Option<StateNumber>,
    /// Number of pages that vacuum and garbage collection have allocated for relocated data since the last
    /// checkpoint began.
    moved: u64,
    /// Number of new pages from batches without a log entry, such as the steps of a compaction.
    unlogged: u64,
}

/// The pages of a *zone*, the smallest part of the file that a checkpoint writes back at once: 1 MiB.
pub(crate) const ZONE_PAGES: u64 = pages_for(1 << 20);

impl NewPages {
    fn add(&mut self, extent: Extent) {
        self.count += extent.pages;
        if extent.pages == 1 {
            set(&mut self.without_checksum, extent.page.0);
        }
        self.add_unwritten(extent);
    }

    /// Adds pages that already have their checksums.
    pub(crate) fn add_unwritten(&mut self, extent: Extent) {
        let last = extent.end().0 - 1;
        for zone in extent.page.0 / ZONE_PAGES..=last / ZONE_PAGES {
            let words = (zone / 64) as usize + 1;
            self.zones.resize(words.max(self.zones.len()), 0);
            set(&mut self.zones, zone);
        }
    }
}

/// Tracks how many free pages are surplus, so that a vacuum may return them to the file system. A
/// batch copies the pages that it changes, so a store that is written to needs some free pages
/// between two checkpoints.
#[derive(Debug, Clone, Copy, Default)]
struct UseOfFree {
    /// Low-water mark of free pages since the last checkpoint.
    lowest: u64,
    /// Low-water mark of free pages in the previous checkpoint interval.
    lowest_before: u64,
    /// Number of further checkpoints for which the file keeps the free space that the last
    /// write-triggered garbage collection needed.
    gc_checkpoints: u32,
}

impl Space {
    /// Creates the allocator for a file of `end` pages. `live` marks the pages that the store's
    /// state uses.
    pub(crate) fn new(
        end: u64,
        first: PageNumber,
        live: Vec<Arc<ChunkWords>>,
        segments: &[Segment],
        is_used: impl Fn(PageNumber) -> bool,
    ) -> Self {
        let mut space = Self {
            live,
            segments: Segments::new(segments),
            ..Self::default()
        };
        space.resize_maps(end);
        for page in first.until(PageNumber(end)).filter(|page| !is_used(*page)) {
            space.release(Extent::one(page));
        }
        space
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

    /// Allocates the pages that `take` finds before the end of the file. Grows the file by at least
    /// `pages` until `take` succeeds.
    fn take(
        &mut self,
        page_file: &PageFile,
        pages: u64,
        claim: Claim,
        take: impl Fn(&mut FreePages, PageNumber) -> Option<Extent>,
    ) -> Result<Extent> {
        loop {
            if let Some(extent) = take(&mut self.free, PageNumber(self.end)) {
                self.use_of_free.lowest = self.use_of_free.lowest.min(self.free.count());
                return self.check_unused("reuse", extent);
            }
            self.grow(page_file, pages, claim)?;
        }
    }

    /// Returns `extent`. Fails if the newest state or the durable checkpoint uses one of its pages.
    fn check_unused(&self, action: &str, extent: Extent) -> Result<Extent> {
        let is_used = |page: &PageNumber| self.is_live(*page) || is_in(&self.durable, *page);
        match extent
            .iter()
            .find(|page| page.0 < META_PAGES || is_used(page))
        {
            Some(page) => Err(refusal(action, page)),
            None => Ok(extent),
        }
    }

    /// Allocates `pages` consecutive pages. Grows the file if no such run is free.
    pub(crate) fn allocate(
        &mut self,
        page_file: &PageFile,
        pages: u64,
        claim: Claim,
    ) -> Result<Extent> {
        let cut = self.vacuum_cut();
        self.take(page_file, pages, claim, |free, end| match pages {
            1 => free.take_page(cut),
            _ => free.take_run(pages, end),
        })
    }

    /// Like [`Space::allocate`], for the open batch.
    pub(crate) fn allocate_for_batch(
        &mut self,
        page_file: &PageFile,
        pages: u64,
        claim: Claim,
    ) -> Result<Extent> {
        let kept = match pages {
            1 if self.free.has_partial_group() => 0,
            1 => self.groups_kept_from_pages(claim),
            _ => self.groups_kept_from_values(claim),
        };
        if kept > 0 {
            self.have_groups(page_file, kept + pages.div_ceil(SEGMENT_PAGES), claim)?;
        }
        self.have_pages(page_file, self.kept_pages(claim) + pages, claim)?;
        let extent = self.allocate(page_file, pages, claim)?;
        self.taken.insert(extent);
        Ok(extent)
    }

    /// Allocates a value segment for the open batch.
    pub(crate) fn allocate_segment(
        &mut self,
        page_file: &PageFile,
        claim: Claim,
    ) -> Result<Extent> {
        if claim != Claim::Maintenance {
            self.have_groups(page_file, self.groups_kept_from_values(claim) + 1, claim)?;
        }
        self.have_pages(page_file, self.kept_pages(claim) + SEGMENT_PAGES, claim)?;
        match claim {
            Claim::Entries => self.lacks_room = false,
            Claim::Reserve => {}
            Claim::Maintenance => self.taken_by_gc += 1,
        }
        let extent = self.take(page_file, SEGMENT_PAGES, claim, |free, end| {
            free.take_group(end)
        })?;
        self.taken.insert(extent);
        Ok(extent)
    }

    /// Adds pages that nothing refers to any more to the set of free pages.
    pub(crate) fn release(&mut self, extent: Extent) {
        debug_assert!(extent.page.0 >= META_PAGES, "a meta page is never free");
        debug_assert!(extent.end().0 <= self.end, "{extent:?} is beyond the file");
        self.free.set(extent, true);
    }

    /// Grows the file until a batch has room for `pages` pages, including pages for values.
    pub(crate) fn reserve(&mut self, page_file: &PageFile, pages: u64) -> Result<()> {
        if pages == 0 {
            return Ok(());
        }
        let claim = Claim::Entries;
        if self.segments.count > 0 {
            let groups = self.reserved_groups() + pages.div_ceil(SEGMENT_PAGES);
            self.have_groups(page_file, groups, claim)?;
        }
        self.have_pages(page_file, self.kept_pages(claim) + pages, claim)
    }

    fn grow(&mut self, page_file: &PageFile, pages: u64, claim: Claim) -> Result<()> {
        let end = page_file.end();
        let step = (end / GROWTH_DIVISOR)
            .clamp(MIN_GROWTH_PAGES.min(end), MAX_GROWTH_PAGES)
            .max(pages);
        let grown = match page_file.grow(step, Claim::Entries) {
            // On a nearly full disk there may still be room for the pages that are needed now.
            Err(error) if error.is_no_space() && (step > pages || claim == Claim::Reserve) => {
                page_file.grow(pages, claim)
            }
            grown => grown,
        };
        self.is_disk_full |= grown.is_err();
        self.lacks_room = grown.is_err();
        grown?;
        self.resize_maps(page_file.end());
        self.release(Extent {
            page: PageNumber(end),
            pages: self.end - end,
        });
        Ok(())
    }

    /// Frees pages of values that the open batch has both written and removed, so that it can reuse them.
    pub(crate) fn take_back(&mut self, extent: Extent) {
        if self.taken.remove(&extent) {
            self.release(extent);
        }
    }

    /// Frees all pages that the open batch allocated.
    pub(crate) fn abort(&mut self) {
        self.taken_by_gc = 0;
        for extent in std::mem::take(&mut self.taken) {
            debug_assert!(!self.is_live(extent.page), "{extent:?} was published");
            self.release(extent);
        }
    }

    /// Records the pages that were created and freed by the batch that publishes state `number`.
    pub(crate) fn publish(
        &mut self,
        number: StateNumber,
        mut leftovers: Leftovers,
        values: &Appender,
    ) {
        if let Some(gc) = &mut self.gc {
            gc.reserved_segments = gc.reserved_segments.saturating_sub(self.taken_by_gc);
        }
        let others = leftovers.freed.len();
        self.segments.publish(number, values, &mut leftovers.freed);
        for extent in values
            .written()
            .filter(|_| !is_on(Mutation::TailNotWritten))
        {
            self.new_pages.add_unwritten(extent);
        }
        for extent in std::mem::take(&mut self.taken) {
            self.set_live(extent, true);
            self.new_pages.add(extent);
        }
        let first_birth = *self.new_pages.first_birth.get_or_insert(number);
        let short_lived = leftovers.freed[others..]
            .iter()
            .filter(|it| it.birth >= first_birth);
        self.new_pages.count -= short_lived.count() as u64 * SEGMENT_PAGES;
        for extent in leftovers.unused {
            self.set_live(extent, false);
            self.release(extent);
        }
        for freed in &leftovers.freed {
            self.set_live(freed.extent, false);
        }
        self.pending.add(number, leftovers.freed);
    }

    /// Records that a batch has added `pages` new pages. `is_logged` tells whether the batch has a
    /// log entry.
    pub(crate) fn count_batch(&mut self, pages: u64, claim: Claim, is_logged: bool) {
        if claim == Claim::Maintenance {
            self.new_pages.moved += pages;
        }
        if is_logged {
            self.largest_batch_pages = self.largest_batch_pages.max(pages);
        } else {
            self.new_pages.unlogged += pages;
        }
    }

    fn set_live(&mut self, extent: Extent, live: bool) {
        for page in extent.iter() {
            debug_assert_ne!(self.is_live(page), live, "page {page} has two uses");
            debug_assert!(!self.is_free(page), "page {page} is free and in use");
            set_used(&mut self.live, page, live);
            if !live {
                // Removes the freed page from those that await a checksum. Otherwise a checkpoint
                // would write a checksum into the middle of an overflow run that reuses the page.
                let word = &mut self.new_pages.without_checksum[(page.0 / 64) as usize];
                self.new_pages.count -= *word >> (page.0 % 64) & 1;
                *word &= !(1 << (page.0 % 64));
            }
        }
    }

    /// Frees the pending pages that no reader or checkpoint needs any more.
    pub(crate) fn recycle(&mut self, horizon: &Horizon) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.release(horizon, |extent| {
            debug_assert!(
                !self.is_live(extent.page),
                "{extent:?} is in the newest state"
            );
            self.release(extent);
        });
        self.pending = pending;
    }

    /// Allocates `pages` consecutive pages before page `limit` for the open batch, if there are
    /// any.
    pub(crate) fn allocate_below(
        &mut self,
        pages: u64,
        limit: PageNumber,
    ) -> Result<Option<Extent>> {
        let extent = self.free.take_run(pages, limit);
        extent.map(|it| self.give_to_batch(it)).transpose()
    }

    /// Allocates a value segment before page `limit` for the open batch, if one is free.
    pub(crate) fn allocate_segment_below(&mut self, limit: PageNumber) -> Result<Option<Extent>> {
        let extent = self.free.take_group(limit);
        extent.map(|it| self.give_to_batch(it)).transpose()
    }

    fn give_to_batch(&mut self, extent: Extent) -> Result<Extent> {
        self.check_unused("reuse", extent)?;
        self.taken.insert(extent);
        Ok(extent)
    }

    pub(crate) fn segments(&self) -> &Segments {
        &self.segments
    }

    pub(crate) fn has_run_before(&self, pages: u64, cut: PageNumber) -> bool {
        self.free.pages().peek_run(pages, cut.0).is_some()
    }

    pub(crate) fn has_free_before(&self, cut: PageNumber) -> bool {
        self.free.pages().has_before(cut.0)
    }

    pub(crate) fn has_group_before(&self, cut: PageNumber) -> bool {
        self.free.has_group_before(cut)
    }

    /// Returns how many pages the next checkpoint has to write.
    pub(crate) fn unwritten_pages(&self) -> u64 {
        self.new_pages.count
    }

    /// Returns the number of dirty pages that were added by applying log entries.
    pub(crate) fn logged_pages(&self) -> u64 {
        self.new_pages.count.saturating_sub(self.new_pages.unlogged)
    }

    /// Returns the pages of the newest published state.
    pub(crate) fn live(&self) -> Vec<Arc<ChunkWords>> {
        self.live.clone()
    }

    /// Hands the new pages over to a checkpoint, which then has to fill in their checksums.
    pub(crate) fn take_new_pages(&mut self) -> NewPages {
        let none = NewPages {
            without_checksum: vec![0; self.new_pages.without_checksum.len()],
            ..NewPages::default()
        };
        std::mem::replace(&mut self.new_pages, none)
    }

    /// Takes back new pages that a checkpoint could not write. Their checksums are already filled
    /// in.
    pub(crate) fn add_unwritten(&mut self, new_pages: &NewPages) {
        let words = &mut self.new_pages.zones;
        words.resize(words.len().max(new_pages.zones.len()), 0);
        for (word, more) in words.iter_mut().zip(&new_pages.zones) {
            *word |= more;
        }
        self.new_pages.count += new_pages.count;
    }

    /// Notes that a checkpoint has written `pages`.
    pub(crate) fn count_checkpointed(&mut self, pages: u64) {
        self.value_stats.checkpointed_bytes += pages * PAGE_BYTES as u64;
    }

    pub(crate) fn is_live(&self, page: PageNumber) -> bool {
        is_in(&self.live, page)
    }

    pub(crate) fn is_free(&self, page: PageNumber) -> bool {
        self.free.pages().contains(page.0)
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn free_pages(&self) -> u64 {
        self.free.count()
    }

    /// Returns how many freed pages wait for readers, and how many for a checkpoint.
    pub(crate) fn pending_pages(&self) -> (u64, u64) {
        (
            self.pending.held_by_readers(),
            self.pending.held_by_checkpoint(),
        )
    }

    /// Returns how many pages of trees and overflow runs the next checkpoint frees.
    pub(crate) fn replaced_pages(&self) -> u64 {
        self.pending.held_by_checkpoint() - self.pending.segment_pages_held_by_checkpoint()
    }

    /// Returns the number of pages that the allocator accounts for: all except the meta pages and
    /// the pages of the free map.
    pub(crate) fn known_pages(&self) -> u64 {
        let live = self.live.iter().flat_map(|chunk| chunk.iter());
        let live: u64 = live.map(|word| u64::from(word.count_ones())).sum();
        let taken: u64 = self.taken.iter().map(|extent| extent.pages).sum();
        let (pinned, checkpointed) = self.pending_pages();
        self.free.count() + live + taken + pinned + checkpointed
    }

    /// Returns the pages that the open batch has allocated, and those that were freed but cannot be
    /// reused yet.
    pub(crate) fn pending(&self) -> impl Iterator<Item = Extent> {
        self.taken.iter().copied().chain(self.pending.extents())
    }
}

/// Returns the error for a destructive operation whose safety check has failed.
#[cold]
fn refusal(action: &str, page: PageNumber) -> BackendError {
    BackendError::Other {
        engine: BTREE,
        message: format!(
            "refusing to {action} page {page}, which is in use; this is a bug, please report it. \
             The data is intact: open the store again"
        ),
    }
}

fn set(words: &mut [u64], bit: u64) {
    words[(bit / 64) as usize] |= 1 << (bit % 64);
}
