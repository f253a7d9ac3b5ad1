//! The stages of a vacuum (file shrinking). `write/vacuum.rs` takes its steps, and
//! `operations/truncation.rs` truncates the file. `erasure.rs` explains the stages that erase.
//!
//! Invariant: the [`Vacuum`] is protected by the writer's lock, and a step holds that lock from its
//! start to its end. So a step always reports to the vacuum and the stage that it belongs to. Other
//! threads see only the [`VacuumSignals`], through which they ask for a vacuum and report their
//! checkpoints.

use super::Space;
use super::erasure::{Garbage, Sweep};
use crate::backend::{Unerased, VacuumExtent};
use crate::btree::file::PageFile;
use crate::btree::page::{PageNumber, StoreState};
use crate::btree::value_log::{Goal, StepEnd, VacuumPass};
use crate::mutations::{Mutation, is_on};
use crate::tuning::{
    VACUUM_MAX_MOVED_PAGES, VACUUM_MAX_PASSES, VACUUM_MIN_SPARE_PAGES, VACUUM_PACKING_DIVISOR,
};

/// Number of checkpoints needed to free the old copies of moved pages. The first checkpoint may
/// have begun before the last page moved.
const CHECKPOINTS_AFTER_PASS: u32 = 2;

/// The state of the vacuum.
#[derive(Debug, Default)]
pub(crate) struct Vacuum {
    stage: Stage,
    /// Number of passes that this vacuum has begun in order to empty the end of the file.
    passes: u32,
    /// Whether scattered pages were in the way of this vacuum.
    has_gathered: bool,
    /// The last truncation point that this vacuum has reached, if it has gone on from there.
    reached: Option<PageNumber>,
    /// The segments that a vacuum of all free space has yet to empty.
    garbage: Option<Garbage>,
}

/// The stages of a vacuum, in their order. Those from `Collecting` to `Collected` may repeat, and
/// those from `Gathering` to `Moved`.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// A pass rewrites the pages of older formats, if the vacuum is to reclaim all free space. It
    /// waits for room as `Packing` does.
    Upgrading {
        pass: VacuumPass,
        gained_at_wait: u64,
    },
    /// The value-log GC runs to completion.
    Collecting(VacuumExtent),
    /// The next checkpoint frees the value segments that the GC has emptied, or the upgraded pages.
    Collected(VacuumExtent),
    /// A pass over the trees packs sparse leaves, if the vacuum is to reclaim all free space. If
    /// the pass runs out of space, it waits for a checkpoint, provided that it has freed more
    /// leaves since its last wait.
    Packing {
        pass: VacuumPass,
        gained_at_wait: u64,
    },
    /// The next checkpoint frees the sparse leaves.
    Packed,
    /// A pass gathers scattered pages, if they leave the value segments too little room.
    Gathering(VacuumPass),
    /// The next checkpoint frees the groups of those pages.
    Gathered,
    /// A pass moves the pages that are after the vacuum's truncation point.
    Moving(VacuumPass),
    /// A pass has finished, and checkpoints free the old copies of its pages.
    Moved { cut: PageNumber },
    /// Sweeps zero the unused bytes, if the vacuum is to reclaim all free space.
    Sweeping(Sweep),
}

/// The flags and requests that the writer, which runs the vacuum, shares with all other threads.
#[derive(Debug, Clone, Default)]
pub(super) struct VacuumSignals {
    /// The vacuum that a caller has asked for, until the writer starts it.
    request: Option<VacuumExtent>,
    /// Whether the writer has started a vacuum, and it has not ended.
    is_running: bool,
    erasure: Erasure,
    is_packing: bool,
    /// The first page that the running vacuum wants to be free, once it has chosen one.
    cut: Option<PageNumber>,
    /// Number of checkpoints that the vacuum waits for. Each checkpoint counts it down.
    awaited_checkpoints: u32,
    /// Whether a checkpoint may have freed the end of the file. The last step of the truncation clears it.
    is_truncating: bool,
}

/// How far the running vacuum has got with its sweeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Erasure {
    #[default]
    NotWanted,
    Due,
    Sweeping,
    /// The next checkpoint makes the zeroes durable, and ends the vacuum.
    Swept,
}

impl VacuumSignals {
    /// Returns the page down to which the free end of the file is to be truncated now.
    pub(super) fn truncation(&self) -> Option<PageNumber> {
        self.cut.filter(|_| self.is_truncating)
    }

    /// Records that the truncation has removed all free pages at the end of the file. If the file has shrunk
    /// to the vacuum's truncation point (`has_reached_cut`), only the sweeps may be left to do.
    pub(super) fn truncated(&mut self, has_reached_cut: bool) {
        self.is_truncating = false;
        if has_reached_cut && self.erasure == Erasure::NotWanted {
            self.end();
        } else if has_reached_cut {
            self.cut = None;
            self.awaited_checkpoints = 0;
        }
    }

    /// Records a finished checkpoint. If the vacuum was waiting for one and has a truncation point,
    /// the truncation becomes due, because the end of the file may be free.
    pub(super) fn checkpointed(&mut self) {
        if self.awaited_checkpoints > 0 {
            self.awaited_checkpoints -= 1;
            self.is_truncating = self.cut.is_some();
        }
    }

    fn end(&mut self) {
        if self.is_running {
            tracing::debug!("vacuum: finished");
        }
        *self = Self {
            request: self.request,
            ..Self::default()
        };
    }
}

impl Vacuum {
    /// Starts the requested vacuum, or advances to the next stage if the current one is complete.
    pub(crate) fn advance(&mut self, space: &mut Space, page_file: &PageFile, state: &StoreState) {
        if let Some(extent) = space.vacuum.request.take() {
            self.start(space, page_file, extent, state);
        }
        if space.vacuum.awaited_checkpoints > 0 {
            return;
        }
        space.cancel_gc_without_room(page_file);
        let erases = matches!(
            self.stage,
            Stage::Upgrading { .. } | Stage::Collecting(VacuumExtent::All) | Stage::Sweeping(_)
        );
        if erases && !page_file.file().has_room_to_rewrite() {
            space.note_unerased(Unerased::NoRoom);
            return self.finish(space);
        }
        match self.stage {
            Stage::Collecting(extent) if space.gc.is_none() => {
                tracing::debug!("vacuum: awaiting the checkpoint after the collection");
                self.stage = Stage::Collected(extent);
                let needs_room =
                    (self.garbage.as_mut()).is_some_and(|it| it.is_left(&space.segments));
                space.await_checkpoints(if needs_room {
                    CHECKPOINTS_AFTER_PASS
                } else {
                    1
                });
            }
            Stage::Collected(VacuumExtent::All) => self.collect_or_pack(space, page_file),
            Stage::Collected(extent) => self.begin_pass(space, space.cut_for(extent)),
            Stage::Packed => self.gather_or_move(space),
            Stage::Gathered => self.begin_pass(space, space.cut_for(VacuumExtent::All)),
            Stage::Moved { cut } => self.finish_or_move_again(space, cut),
            _ => {}
        }
    }

    /// Starts a vacuum in place of the running one.
    fn start(
        &mut self,
        space: &mut Space,
        page_file: &PageFile,
        extent: VacuumExtent,
        state: &StoreState,
    ) {
        if space.vacuum.is_running {
            tracing::debug!("vacuum: replacing the running one");
        }
        tracing::debug!("vacuum: started for {extent:?}");
        self.finish(space);
        space.vacuum.is_running = true;
        if extent == VacuumExtent::All {
            return self.start_erasing(space, page_file, state);
        }
        let extent = space.prepare_vacuum(page_file, extent);
        if space.gc.is_some() {
            tracing::debug!("vacuum: collecting garbage");
            self.stage = Stage::Collecting(extent);
        } else {
            self.begin_pass(space, space.cut_for(extent));
        }
    }

    fn start_erasing(&mut self, space: &mut Space, page_file: &PageFile, state: &StoreState) {
        space.largest_batch_pages = 0;
        space.value_stats.unerased = None;
        space.vacuum.erasure = Erasure::Due;
        self.garbage = Some(Garbage::of(&space.segments));
        if !state.has_old_pages {
            return self.collect_or_pack(space, page_file);
        }
        tracing::debug!("vacuum: upgrading pages");
        space.vacuum.is_packing = true;
        self.stage = Stage::Upgrading {
            pass: VacuumPass::new(Goal::Upgrade),
            gained_at_wait: 0,
        };
    }

    fn collect_or_pack(&mut self, space: &mut Space, page_file: &PageFile) {
        if (self.garbage.as_mut()).is_some_and(|it| it.collect(space, page_file)) {
            tracing::debug!("vacuum: collecting garbage");
            self.stage = Stage::Collecting(VacuumExtent::All);
            return;
        }
        // A GC that writes have started would keep its reserved space.
        space.gc = None;
        tracing::debug!("vacuum: packing leaves");
        space.vacuum.is_packing = true;
        self.stage = Stage::Packing {
            pass: VacuumPass::new(Goal::PackLeaves),
            gained_at_wait: 0,
        };
    }

    fn gather_or_move(&mut self, space: &mut Space) {
        match space.cut_for_gathering() {
            Some(cut) => {
                tracing::debug!("vacuum: gathering pages before page {cut}");
                self.has_gathered = true;
                self.stage = Stage::Gathering(VacuumPass::new(Goal::GatherPages(cut)));
            }
            None => self.begin_pass(space, space.cut_for(VacuumExtent::All)),
        }
    }

    fn begin_pass(&mut self, space: &mut Space, cut: PageNumber) {
        let again = if self.passes > 0 { " again" } else { "" };
        tracing::debug!("vacuum: moving pages{again} from page {cut} on");
        self.stage = Stage::Moving(VacuumPass::new(Goal::EmptyEnd(cut)));
        self.passes += 1;
        space.vacuum.cut = Some(cut);
    }

    /// Starts another vacuum pass if pages remain after the vacuum's truncation point once the
    /// checkpoints and the truncation are done. There may be room for those pages by then, or
    /// readers may have released them.
    fn finish_or_move_again(&mut self, space: &mut Space, cut: PageNumber) {
        if space.vacuum.is_truncating {
            return;
        }
        let has_reached_cut = space.vacuum.cut.is_none();
        if self.passes == VACUUM_MAX_PASSES || has_reached_cut && !self.gains_by_moving_again(space)
        {
            return self.sweep_or_finish(space);
        }
        if has_reached_cut {
            self.reached = Some(cut);
            return self.gather_or_move(space);
        }
        if self.has_gathered && self.passes == 1 {
            // The pass has copied the leaves of the moved values, which scatters pages anew.
            space.vacuum.cut = None;
            return self.gather_or_move(space);
        }
        // If the store has grown beyond the vacuum's truncation point, the new vacuum pass leaves
        // room for as much growth again.
        let growth = space.lowest_cut(VacuumExtent::All).saturating_sub(cut.0);
        let possible = space.cut_for(VacuumExtent::All).0;
        let mut next = space.end.min(possible.max(cut.0 + 2 * growth));
        if self.passes > 1 {
            // Aims to truncate less, because the free pages before the old truncation point may be
            // too scattered for overflow runs and segments.
            next = next.max(cut.0.midpoint(space.end));
        }
        self.begin_pass(space, PageNumber(next));
    }

    /// Returns whether a vacuum of all free space, which has reached its truncation point, should choose a
    /// lower one. The old copies of the leaves that its passes changed have become free only now.
    fn gains_by_moving_again(&self, space: &Space) -> bool {
        let has_gained = self.reached.is_none_or(|before| space.end < before.0);
        space.vacuum.erasure == Erasure::Due && has_gained && space.has_much_to_cut()
    }

    fn sweep_or_finish(&mut self, space: &mut Space) {
        if space.vacuum.erasure == Erasure::NotWanted {
            return self.finish(space);
        }
        tracing::debug!("vacuum: zeroing unused bytes");
        self.stage = Stage::Sweeping(Sweep::SegmentEnds(0));
        space.vacuum.cut = None;
        space.vacuum.erasure = Erasure::Sweeping;
    }

    /// Returns the sweep that the next step continues, unless the vacuum waits for a checkpoint.
    pub(crate) fn sweep(&self, space: &Space) -> Option<Sweep> {
        match self.stage {
            Stage::Sweeping(sweep) if space.vacuum.awaited_checkpoints == 0 => Some(sweep),
            _ => None,
        }
    }

    /// Records that a step has advanced the sweeps to `next`, or has completed them.
    pub(crate) fn end_sweep_step(&mut self, space: &mut Space, next: Option<Sweep>) {
        match next {
            Some(sweep) => self.stage = Stage::Sweeping(sweep),
            None => {
                *self = Self::default();
                space.vacuum.erasure = Erasure::Swept;
            }
        }
    }

    fn finish(&mut self, space: &mut Space) {
        *self = Self::default();
        space.vacuum.end();
    }

    /// Returns the vacuum pass that the next step continues, unless the vacuum waits for a
    /// checkpoint.
    pub(crate) fn pass<'v>(&'v self, space: &'v Space) -> Option<&'v VacuumPass> {
        match &self.stage {
            _ if space.vacuum.awaited_checkpoints > 0 || space.has_moved_enough() => None,
            Stage::Collecting(_) => space.gc.as_ref().map(|gc| &gc.pass),
            Stage::Upgrading { pass, .. }
            | Stage::Packing { pass, .. }
            | Stage::Gathering(pass)
            | Stage::Moving(pass) => Some(pass),
            _ => None,
        }
    }

    /// Records that a step has advanced the current vacuum pass to `pass`.
    pub(crate) fn end_step(&mut self, space: &mut Space, pass: VacuumPass, end: StepEnd) {
        match pass.goal {
            Goal::EmptySegments(_) => space.end_gc_step(pass, end),
            Goal::Upgrade => self.end_upgrade_step(space, pass, end),
            Goal::PackLeaves => self.end_packing_step(space, pass, end),
            Goal::GatherPages(_) if end == StepEnd::BudgetSpent => {
                self.stage = Stage::Gathering(pass)
            }
            Goal::GatherPages(_) => {
                self.stage = Stage::Gathered;
                space.vacuum.awaited_checkpoints = 1;
            }
            Goal::EmptyEnd(_) if end == StepEnd::BudgetSpent => self.stage = Stage::Moving(pass),
            Goal::EmptyEnd(cut) => {
                tracing::debug!("vacuum: awaiting the checkpoints after the pass");
                self.stage = Stage::Moved { cut };
                space.vacuum.awaited_checkpoints = CHECKPOINTS_AFTER_PASS;
                if is_on(Mutation::VacuumReplaced) && space.vacuum.request.take().is_some() {
                    space.vacuum.cut = Some(PageNumber(0));
                }
            }
        }
    }

    /// Records the progress of a pass that needs new leaves. Returns whether the pass goes on, at once
    /// or when checkpoints have freed the old leaves.
    fn goes_on(&mut self, space: &mut Space, next: &VacuumPass, end: StepEnd) -> bool {
        let (Stage::Upgrading {
            pass,
            gained_at_wait,
        }
        | Stage::Packing {
            pass,
            gained_at_wait,
        }) = &mut self.stage
        else {
            return true;
        };
        pass.clone_from(next);
        if end == StepEnd::NoRoom && next.gained_leaves > *gained_at_wait {
            tracing::debug!("vacuum: awaiting room to pack more leaves");
            *gained_at_wait = next.gained_leaves;
            space.await_checkpoints(CHECKPOINTS_AFTER_PASS);
            return true;
        }
        space.vacuum.is_packing = end == StepEnd::BudgetSpent;
        space.vacuum.is_packing
    }

    fn end_upgrade_step(&mut self, space: &mut Space, pass: VacuumPass, end: StepEnd) {
        if self.goes_on(space, &pass, end) {
            return;
        }
        if end == StepEnd::NoRoom {
            space.note_unerased(Unerased::NoRoom);
        } else if pass.has_met_damage {
            space.note_unerased(Unerased::Damage);
        }
        self.stage = Stage::Collected(VacuumExtent::All);
        space.await_checkpoints(1);
    }

    fn end_packing_step(&mut self, space: &mut Space, pass: VacuumPass, end: StepEnd) {
        if self.goes_on(space, &pass, end) {
            return;
        }
        if end == StepEnd::NoRoom {
            tracing::warn!(
                "vacuum: some leaves stay unpacked, because a reader holds an old state or \
                 the disk is full; run it again later"
            );
        }
        self.stage = Stage::Packed;
        space.await_checkpoints(u32::from(pass.gained_leaves > 0));
    }
}

impl Space {
    /// Asks the writer for a vacuum. Only a vacuum of all free space replaces a vacuum that is
    /// already requested or running.
    pub(crate) fn request_vacuum(&mut self, extent: VacuumExtent) {
        if extent == VacuumExtent::All || !self.vacuums() {
            self.vacuum.request = Some(extent);
        }
    }

    /// Whether a vacuum is requested or running. A vacuum counts as running until the file is
    /// truncated, and its zeroes are durable.
    pub(crate) fn vacuums(&self) -> bool {
        self.vacuum.request.is_some() || self.vacuum.is_running
    }

    pub(super) fn await_checkpoints(&mut self, count: u32) {
        self.vacuum.awaited_checkpoints = count;
    }

    /// Returns whether a new segment must be zeroed first, because a sweep may have passed it.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.vacuum.erasure == Erasure::Sweeping
    }

    /// Returns whether the vacuum only waits for its zeroes to become durable.
    pub(crate) fn is_swept(&self) -> bool {
        self.vacuum.erasure == Erasure::Swept
    }

    /// Ends the vacuum whose zeroes are now durable, unless another one has replaced it.
    pub(crate) fn end_if_swept(&mut self) {
        if self.is_swept() {
            self.vacuum.end();
        }
    }

    /// Returns the page number at which the running vacuum wants to truncate the file.
    pub(crate) fn vacuum_cut(&self) -> Option<PageNumber> {
        self.vacuum.cut
    }

    /// Whether the vacuum can continue only after a checkpoint.
    pub(super) fn vacuum_needs_checkpoint(&self) -> bool {
        if self.vacuum.awaited_checkpoints == 0 {
            return self.is_swept() || self.vacuum.is_running && self.has_moved_enough();
        }
        // Lets a pending truncation finish first. It may shrink the file far enough that no further
        // checkpoint is needed.
        !(self.vacuum.is_truncating && self.is_cut_in_steps)
    }

    /// Returns whether the vacuum pass has moved enough pages to wait for a checkpoint. Returns
    /// false if other writes would make up most of that checkpoint.
    fn has_moved_enough(&self) -> bool {
        let mut most = VACUUM_MAX_MOVED_PAGES;
        if self.vacuum.is_packing {
            // Packing has a lower limit, because it may make the file grow. Moving only fills free
            // pages.
            most = most.min(VACUUM_MIN_SPARE_PAGES + self.used_pages() / VACUUM_PACKING_DIVISOR);
        }
        self.new_pages.moved >= most.max(self.new_pages.count / 2)
    }
}
