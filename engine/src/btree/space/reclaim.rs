//! Space reclamation: decides when a checkpoint or a vacuum is needed, and how far the file can
//! shrink.

use super::{Space, refusal};
use crate::backend::{CheckpointReason, Result, VacuumExtent};
use crate::btree::file::{Claim, FileCut, LENGTH_UNIT_PAGES, PageFile};
use crate::btree::page::{Extent, PAGE_BYTES, PageNumber, SEGMENT_PAGES, extent_of};
use crate::btree::value_log::Occasion;
use crate::mutations::{Mutation, is_on};
use crate::tuning::{
    MAX_UNLOGGED_PAGES, VACUUM_GATHERING_DIVISOR, VACUUM_MIN_SPARE_PAGES, VACUUM_SLACK_PAGES,
};

impl Space {
    fn occasion(&self, extent: VacuumExtent) -> Occasion {
        match extent {
            VacuumExtent::Spare { idle: true } if !self.lacks_room => Occasion::Pause,
            VacuumExtent::Spare { .. } if !self.lacks_room => Occasion::Deletions,
            _ => Occasion::Need,
        }
    }

    /// Returns whether enough pages are spare, or enough values are dead, to justify a vacuum. If
    /// the store is `idle`, all free pages count as spare, and a running value-log GC also
    /// justifies a vacuum: without writes, nothing else would finish that GC and release its
    /// reserved space.
    pub(crate) fn wants_vacuum(&self, idle: bool) -> bool {
        if self.vacuums() {
            return false;
        }
        let extent = VacuumExtent::Spare { idle };
        let ends_a_gc = idle && self.gc.is_some();
        let is_gc_due = self
            .occasion(extent)
            .gain(&self.segments, &self.thresholds)
            .is_some();
        ends_a_gc || is_gc_due || self.is_too_scattered() || self.can_shrink_much(idle)
    }

    /// Returns whether many free pages are surplus to what writes need, and the file could shrink
    /// by that many.
    fn can_shrink_much(&self, idle: bool) -> bool {
        if !self.is_worth_a_vacuum(self.spare_pages(idle)) {
            return false;
        }
        let behind_the_cut = self.end - self.cut_for(VacuumExtent::Spare { idle }).0;
        self.is_worth_a_vacuum(behind_the_cut + VACUUM_SLACK_PAGES)
    }

    /// Returns whether the file cannot grow, has too few completely free groups for its
    /// reserve, and has scattered free pages that a vacuum could consolidate.
    fn is_too_scattered(&self) -> bool {
        self.lacks_room
            && self.free.whole_groups() < self.reserved_groups()
            && self.cut_for(VacuumExtent::Spare { idle: true }).0 + VACUUM_SLACK_PAGES < self.end
    }

    fn is_worth_a_vacuum(&self, spare: u64) -> bool {
        spare > VACUUM_MIN_SPARE_PAGES + (self.end - self.free.count()) / 8
    }

    fn spare_pages(&self, idle: bool) -> u64 {
        let used = &self.use_of_free;
        let free = self.free.count();
        if idle {
            free
        } else {
            used.lowest
                .min(used.lowest_before)
                .min(free)
                .saturating_sub(self.room_for_gc())
        }
    }

    /// Returns the free pages that the next GC will need under this load. A GC cycle spans more
    /// than two checkpoints, so without this allowance a vacuum would shrink the file in each
    /// cycle.
    fn room_for_gc(&self) -> u64 {
        let bytes = self.segments.live_bytes * self.thresholds.gc_dead_percent / 100;
        u64::from(self.use_of_free.gc_checkpoints > 0 && !self.lacks_room) * bytes
            / PAGE_BYTES as u64
    }

    /// Returns how many pages are free, or will be once readers and checkpoints have released them.
    fn unneeded_pages(&self) -> u64 {
        self.free.count() + self.pending.held_by_readers() + self.pending.held_by_checkpoint()
    }

    /// Returns the page at which a vacuum could truncate the file if any free page could take any other.
    pub(super) fn lowest_cut(&self, extent: VacuumExtent) -> u64 {
        let spare = match extent {
            VacuumExtent::All => self.unneeded_pages(),
            VacuumExtent::Spare { idle } => self.spare_pages(idle),
        };
        let reserve = self.reserved_groups() * SEGMENT_PAGES;
        let kept = VACUUM_SLACK_PAGES + reserve.max(self.kept_pages(Claim::Entries));
        self.end - spare.saturating_sub(kept)
    }

    /// Returns the page at which a vacuum could truncate the file. The value segments after that
    /// page need completely free groups before it.
    pub(super) fn cut_for(&self, extent: VacuumExtent) -> PageNumber {
        let lowest = self.lowest_cut(extent);
        let is_empty = |group: &u64| {
            !extent_of(*group as usize)
                .iter()
                .any(|page| self.is_live(page))
        };
        let groups = self.end / SEGMENT_PAGES;
        let mut room = (1..groups).filter(is_empty).count() as i64;
        let mut has_segments = false;
        for group in (lowest / SEGMENT_PAGES..groups).rev() {
            let is_segment = self.segments.get(group as usize).exists();
            has_segments |= is_segment;
            room -= i64::from(is_segment || is_empty(&group));
            if has_segments && room < self.reserved_groups() as i64 {
                return extent_of(group as usize).end();
            }
        }
        PageNumber(lowest)
    }

    /// Returns the number of pages by which another pass must be able to shrink the file.
    fn least_gain(&self) -> u64 {
        let used = self.end - self.unneeded_pages();
        VACUUM_SLACK_PAGES / 2 + used / VACUUM_GATHERING_DIVISOR
    }

    /// Returns whether the file has enough free pages for another pass to be worthwhile.
    pub(super) fn has_much_to_cut(&self) -> bool {
        self.lowest_cut(VacuumExtent::All) + self.least_gain() < self.end
    }

    /// Returns the page before which the holes between tree pages could take all later ones. Returns
    /// `None` unless those holes keep value segments from moving, and so the file from shrinking.
    pub(super) fn cut_for_gathering(&self) -> Option<PageNumber> {
        let least_gain = self.least_gain();
        if self.cut_for(VacuumExtent::All).0 < self.lowest_cut(VacuumExtent::All) + least_gain {
            return None;
        }
        let live_pages = |group| {
            extent_of(group)
                .iter()
                .filter(|page| self.is_live(*page))
                .count()
        };
        let mut groups = (0..(self.end / SEGMENT_PAGES) as usize)
            .filter(|group| !self.segments.get(*group).exists() && live_pages(*group) > 0);
        // The pass also copies the branches above each page that it moves.
        let pages: usize = groups.clone().map(live_pages).sum();
        let needed = (pages + pages / 4).div_ceil(SEGMENT_PAGES as usize);
        Some(extent_of(groups.nth(needed)?).end())
    }

    /// Starts the value-log GC that precedes a vacuum of spare space, if one is due. Returns how much
    /// free space the vacuum is to reclaim: `extent`, or more if the free pages are too scattered.
    pub(super) fn prepare_vacuum(
        &mut self,
        page_file: &PageFile,
        mut extent: VacuumExtent,
    ) -> VacuumExtent {
        if self.is_too_scattered() {
            extent = VacuumExtent::Spare { idle: true };
        }
        if self.gc.is_none() {
            self.start_gc(page_file, self.occasion(extent));
        }
        extent
    }

    /// Returns why a checkpoint is needed. `has_time` means that enough time has passed since the
    /// last checkpoint.
    pub(crate) fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason> {
        let helps_a_vacuum = if self.vacuums() {
            self.vacuum_needs_checkpoint()
        } else {
            has_time && self.would_prove_pages_spare()
        };
        if helps_a_vacuum {
            Some(CheckpointReason::Vacuum)
        } else if self.has_many_unlogged_pages() {
            Some(CheckpointReason::UnloggedPages)
        } else if self.holds_many_freed_pages(has_time) {
            Some(CheckpointReason::HeldPages)
        } else {
            None
        }
    }

    /// Returns whether the next checkpoint would show that enough free pages are surplus. A free
    /// page counts as surplus once it has not been needed for two checkpoints.
    fn would_prove_pages_spare(&self) -> bool {
        let unneeded = self.use_of_free.lowest.min(self.free.count());
        let is_worth =
            |pages: u64| self.is_worth_a_vacuum(pages.saturating_sub(self.room_for_gc()));
        is_worth(unneeded) && !is_worth(self.use_of_free.lowest_before)
    }

    fn has_many_unlogged_pages(&self) -> bool {
        self.new_pages.unlogged >= MAX_UNLOGGED_PAGES.max(self.new_pages.count / 2)
    }

    /// Returns whether too many freed pages wait for the next checkpoint. The limit is a fixed
    /// allowance plus twice the pages in use, or plus an eighth of them if enough time has passed
    /// since the last checkpoint (`has_time`). On a full disk it is zero. Freed value segments also
    /// have a limit of their own.
    fn holds_many_freed_pages(&self, has_time: bool) -> bool {
        let waiting = self.pending.held_by_checkpoint();
        let used = self.end - self.free.count() - waiting;
        let most_waiting = if self.is_disk_full {
            0
        } else if has_time {
            VACUUM_MIN_SPARE_PAGES + used / 8
        } else {
            self.thresholds.waiting_pages + 2 * used
        };
        let waiting_values = self.pending.segment_pages_held_by_checkpoint();
        let most_waiting_values = self.thresholds.waiting_pages / 2 + used / 12;
        // Waits longer during a value-log GC, because an early checkpoint gains little: the GC
        // keeps changing all leaves, and empties most of its victim segments only at its end.
        let patience = if self.is_collecting() { 3 } else { 1 };
        waiting > most_waiting || waiting_values > patience * most_waiting_values
    }

    /// Updates the statistics of free-space use after a checkpoint.
    pub(crate) fn checkpointed(&mut self) {
        self.is_disk_full = false;
        self.is_gc_stuck = false;
        let used = &mut self.use_of_free;
        used.gc_checkpoints = used.gc_checkpoints.saturating_sub(1);
        used.lowest_before = std::mem::replace(&mut used.lowest, self.free.count());
        self.vacuum.checkpointed();
    }

    /// Makes the caller, instead of checkpoints, responsible for truncating the file. Returns
    /// whether a truncation is due.
    pub(crate) fn cut_in_steps(&mut self) -> bool {
        self.is_cut_in_steps = true;
        self.vacuum.truncation().is_some()
    }

    pub(crate) fn is_cut_in_steps(&self) -> bool {
        self.is_cut_in_steps
    }

    /// Removes up to `pages` free pages at the end of the file. Returns the truncation, to be done
    /// without this lock. Only the call after the last truncation finishes the vacuum, so that
    /// callers waiting for the vacuum find the file truncated.
    ///
    /// Fails, and changes nothing, if a checkpoint, a reader or the open batch uses one of these pages.
    pub(crate) fn cut<'p>(
        &mut self,
        page_file: &'p PageFile,
        pages: u64,
    ) -> Result<Option<FileCut<'p>>> {
        let Some(tail) = self.free_tail(pages) else {
            return Ok(None);
        };
        self.check_unused("truncate", tail)?;
        let mut held = self
            .pending
            .extents_of_readers()
            .chain(self.taken.iter().copied());
        if let Some(extent) = held.find(|extent| extent.end() > tail.page) {
            return Err(refusal("truncate", extent.page.max(tail.page)));
        }
        drop(held);
        tracing::debug!("vacuum: truncating the file at page {}", tail.page);
        self.free.set(tail, false);
        self.end = tail.page.0;
        Ok(Some(page_file.cut(tail.page)))
    }

    /// Returns up to `pages` free pages at the end of the file, if a truncation is due. Marks the
    /// truncation as finished if there are none.
    fn free_tail(&mut self, pages: u64) -> Option<Extent> {
        let PageNumber(cut) = self.vacuum.truncation()?;
        let unit = if is_on(Mutation::GrowsInsidePage) {
            1
        } else {
            LENGTH_UNIT_PAGES
        };
        let lowest = cut.max(self.end.saturating_sub(pages.max(unit)));
        let mut page = self
            .free
            .pages()
            .last_used(lowest, self.end)
            .next_multiple_of(unit);
        if is_on(Mutation::VacuumReplaced) && cut == 0 {
            page = 0;
        }
        if page >= self.end {
            self.vacuum
                .truncated(self.end <= cut.next_multiple_of(unit));
            return None;
        }
        let pages = self.end - page;
        Some(Extent {
            page: PageNumber(page),
            pages,
        })
    }
}
