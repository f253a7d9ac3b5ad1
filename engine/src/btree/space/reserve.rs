//! The reserve: free space that is held back, so that a store on a full disk can still delete data.
//! This module also starts and paces the value-log GC, which needs most of the reserve.
//!
//! | allocation for | groups that must stay free | pages that must stay free, in groups or not |
//! |---|---|---|
//! | log entries | those for the next GC (half as many when allocating single pages), and those for one more batch | those for a deletion and a checkpoint |
//! | log entries that may use the reserve | an eighth of those for the next GC | those for a checkpoint |
//! | maintenance | none | those for a checkpoint |
//! | the packing of leaves | none | half as many as for log entries |
//!
//! The groups that the running GC still needs are not available to any other allocation, unless
//! the GC [yields](Space::cancel_gc_for_batch).

use super::Space;
use crate::backend::{Result, ValueStats};
use crate::btree::file::{Claim, PageFile};
use crate::btree::page::{Extent, SEGMENT_PAGES};
use crate::btree::value_log::{GarbageCollection, Occasion, Segment, StepEnd, VacuumPass};
use crate::tuning::{GC_ROOM_CHECKPOINTS, RESERVED_BATCH_PAGES};

impl Space {
    pub(super) fn used_pages(&self) -> u64 {
        self.end - self.free.count()
    }

    /// Returns how many groups are reserved for the write batch that finds the disk full.
    /// That batch may already be in the log, and would otherwise block the deletions after it.
    fn batch_groups(&self) -> u64 {
        let most = RESERVED_BATCH_PAGES.min(self.used_pages() / 16);
        self.largest_batch_pages.min(most) / SEGMENT_PAGES
    }

    /// Returns how many groups are reserved for the next value-log GC.
    pub(super) fn standing_groups(&self) -> u64 {
        let segments = self.segments.count;
        (segments / 4).min(16 + segments / 64)
    }

    /// Returns the groups that the running GC still needs for values.
    pub(super) fn gc_groups(&self) -> u64 {
        self.gc.as_ref().map_or(0, |gc| {
            gc.reserved_segments.saturating_sub(self.taken_by_gc)
        })
    }

    /// Returns the groups that must stay free when new values are written.
    pub(super) fn reserved_groups(&self) -> u64 {
        let standing = self.standing_groups();
        let gc = standing.max(self.gc_groups() + standing / 2);
        gc + u64::from(self.gc.is_some()) + self.batch_groups()
    }

    /// Returns the groups that must stay free when a value segment or an overflow run is
    /// allocated.
    pub(super) fn groups_kept_from_values(&self, claim: Claim) -> u64 {
        match claim {
            Claim::Entries => self.reserved_groups(),
            _ => self.groups_kept_from_pages(claim),
        }
    }

    /// Returns the groups that must stay free when a single page is allocated.
    pub(super) fn groups_kept_from_pages(&self, claim: Claim) -> u64 {
        let kept = match claim {
            Claim::Entries => self.standing_groups() / 2 + self.batch_groups(),
            Claim::Reserve => self.standing_groups() / 8,
            Claim::Maintenance => 0,
        };
        self.gc_groups() + kept
    }

    /// Returns the pages that must stay free after an allocation for `claim`, whether they form
    /// groups or not.
    pub(super) fn kept_pages(&self, claim: Claim) -> u64 {
        // A checkpoint needs pages for the free-space bitmap, the table of value segments, and the
        // directory.
        let checkpoint = 2 * self.live.len() as u64 + self.end / (500 * SEGMENT_PAGES) + 2;
        let used = self.used_pages();
        match claim {
            Claim::Entries => checkpoint + (used / 4).min(128 + used / 128),
            Claim::Reserve | Claim::Maintenance => checkpoint,
        }
    }

    /// Allocates a page for an open batch in which a vacuum packs sparse leaves.
    pub(crate) fn allocate_for_packing(&mut self, page_file: &PageFile) -> Result<Extent> {
        let kept = self.kept_pages(Claim::Entries) / 2;
        self.have_pages(page_file, kept + 1, Claim::Maintenance)?;
        self.allocate_for_batch(page_file, 1, Claim::Maintenance)
    }

    /// Returns whether a value-log GC is running that is paced by writes.
    pub(crate) fn is_collecting(&self) -> bool {
        self.gc.is_some() && !self.vacuums()
    }

    pub(crate) fn has_failed_to_grow(&self) -> bool {
        self.lacks_room
    }

    /// Returns whether the file cannot grow, and only the full-disk reserve has room for entries.
    pub(crate) fn is_on_reserve(&mut self, page_file: &PageFile) -> bool {
        let groups = self.groups_kept_from_pages(Claim::Entries);
        let pages = self.kept_pages(Claim::Entries);
        let room = self.have_groups(page_file, groups, Claim::Entries);
        let room = room.and_then(|()| self.have_pages(page_file, pages, Claim::Entries));
        let was_on_reserve = std::mem::replace(&mut self.is_on_reserve, room.is_err());
        if let Err(error) = room
            && !was_on_reserve
        {
            tracing::warn!("the store has room only for deletions and compactions: {error}");
        }
        self.is_on_reserve
    }

    /// Grows the file until `pages` pages are free.
    pub(super) fn have_pages(
        &mut self,
        page_file: &PageFile,
        pages: u64,
        claim: Claim,
    ) -> Result<()> {
        match pages.saturating_sub(self.free.count()) {
            0 => Ok(()),
            missing => self.grow(page_file, missing, claim),
        }
    }

    /// Grows the file until `groups` segment-sized groups of pages are free.
    pub(super) fn have_groups(
        &mut self,
        page_file: &PageFile,
        groups: u64,
        claim: Claim,
    ) -> Result<()> {
        while let missing @ 1.. = groups.saturating_sub(self.free.whole_groups()) {
            self.grow(page_file, missing * SEGMENT_PAGES, claim)?;
        }
        Ok(())
    }

    /// Returns the value segment that values are appended to (the tail). Returns `None` for
    /// ordinary log entries if the file cannot grow and the full-disk reserve is partly used, and
    /// if the GC is emptying the tail.
    pub(crate) fn tail_for(&self, claim: Claim) -> Option<(usize, Segment)> {
        let is_reserve = self.lacks_room && self.free.whole_groups() < self.reserved_groups();
        self.segments
            .tail()
            .filter(|(index, _)| !self.gc.as_ref().is_some_and(|gc| gc.pass.empties(*index)))
            .filter(|_| claim != Claim::Entries || !is_reserve)
    }

    /// Starts a value-log GC if one is due. If the file cannot grow, the GC chooses fewer victim
    /// segments.
    pub(super) fn start_gc(&mut self, page_file: &PageFile, occasion: Occasion) {
        let Some(gain) = occasion.gain(&self.segments, &self.thresholds) else {
            return;
        };
        if !page_file.file().has_room_to_rewrite() {
            return;
        }
        let all = 0..self.segments.table().len();
        let candidates: Vec<_> = all
            .filter(|it| self.segments.is_worth_collecting(*it))
            .collect();
        self.gc = GarbageCollection::plan(&self.segments, &candidates, gain, u64::MAX);
        if self
            .have_groups(page_file, self.reserved_groups(), Claim::Maintenance)
            .is_err()
        {
            self.gc =
                GarbageCollection::plan(&self.segments, &candidates, gain, self.room_to_collect());
            self.is_gc_stuck = self.gc.is_none();
        }
        if let Some(gc) = &mut self.gc {
            // A transaction of an embedded store cannot wait for space, as a log entry does.
            gc.can_yield = occasion != Occasion::Need && page_file.shared_disk.is_some();
            tracing::debug!("garbage collection: started for {occasion:?}");
        }
    }

    /// Cancels the running GC if it can yield, so that a batch gets its room. Returns whether it did.
    pub(crate) fn cancel_gc_for_batch(&mut self) -> bool {
        let can_yield = self.gc.as_ref().is_some_and(|gc| gc.can_yield);
        if can_yield {
            tracing::debug!("garbage collection: cancelled, because a batch needs its room");
            self.gc = None;
            self.is_gc_stuck = true;
        }
        can_yield
    }

    /// Starts a value-log GC of as many of the segments `candidates` as the disk has room for, in
    /// place of the running one.
    pub(super) fn start_gc_of(&mut self, page_file: &PageFile, candidates: &[usize]) {
        let mut room = u64::MAX;
        loop {
            self.gc = GarbageCollection::plan(&self.segments, candidates, u64::MAX, room);
            let groups = self.reserved_groups();
            if room <= self.room_to_collect()
                || self
                    .have_groups(page_file, groups, Claim::Maintenance)
                    .is_ok()
            {
                return;
            }
            room = self.room_to_collect().max(self.gc_groups().min(room) / 2);
        }
    }

    /// Returns the groups that moved values may take if the file cannot grow: half of the free ones.
    /// The other half is for copies of the leaves.
    fn room_to_collect(&self) -> u64 {
        self.free.whole_groups() / 2
    }

    /// Notes that a batch has appended `bytes` of values, and made `updates` updates in place.
    pub(crate) fn count_values(&mut self, claim: Claim, bytes: u64, updates: u64) {
        self.value_stats.updates_in_place += updates;
        if claim == Claim::Maintenance {
            self.value_stats.moved_bytes += bytes;
        } else if let Some(gc) = &mut self.gc {
            gc.charge(bytes * self.thresholds.gc_pace);
        }
    }

    pub(crate) fn value_stats(&self) -> ValueStats {
        ValueStats {
            dead_bytes: self.segments.dead_bytes,
            ..self.value_stats
        }
    }

    /// Returns the value-log GC's pass and the byte budget of its next step, if a step is due
    /// before a batch.
    pub(crate) fn due_gc(&mut self, page_file: &PageFile) -> Option<(VacuumPass, u64)> {
        if self.gc.is_none() && !self.is_gc_stuck {
            let occasion = if self.lacks_room {
                Occasion::Need
            } else {
                Occasion::Writes
            };
            self.start_gc(page_file, occasion);
            if self.gc.is_some() {
                self.use_of_free.gc_checkpoints = GC_ROOM_CHECKPOINTS;
            }
        }
        let gc = self.gc.as_mut()?;
        let bytes = gc.take_debt(self.thresholds.gc_step_bytes, self.lacks_room)?;
        self.cancel_gc_without_room(page_file);
        Some((self.gc.as_ref()?.pass.clone(), bytes))
    }

    /// Cancels the running GC if its next step would take the disk space that deletions need. On btrfs,
    /// each moved value takes new space, and a partly overwritten extent frees none.
    pub(super) fn cancel_gc_without_room(&mut self, page_file: &PageFile) {
        if self.gc.is_some() && !page_file.file().has_room_to_rewrite() {
            tracing::debug!("garbage collection: cancelled, because the disk is nearly full");
            self.gc = None;
        }
    }

    /// Returns whether writes have made a step of the running value-log GC due.
    pub(crate) fn has_gc_debt(&self) -> bool {
        self.gc.as_ref().is_some_and(GarbageCollection::has_debt)
    }

    /// Records that a step has advanced the value-log GC to `pass`. The GC finishes unless the step
    /// merely ran out of budget.
    pub(crate) fn end_gc_step(&mut self, pass: VacuumPass, end: StepEnd) {
        match &mut self.gc {
            Some(gc) if end == StepEnd::BudgetSpent => gc.pass = pass,
            _ => self.gc = None,
        }
    }
}
