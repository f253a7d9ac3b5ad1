//! Loads the next entries of a scan into the processor's cache.
//!
//! Each value lies on another page, so even its prefetch waits for the page tables. Most scans are short,
//! and would spend much of their time on entries that they never visit. So a scan prefetches only its
//! first few entries, until it has passed them.

use crate::btree::file::{PAGE_LINES, StateView, prefetch_cells};
use crate::btree::page::{PageNumber, Place, TreePage};
use crate::tuning::FIRST_READ_AHEAD_KEYS;

/// Number of entries after which a scan counts as long: those of an iterator's first read.
const SHORT_SCAN_ENTRIES: usize = FIRST_READ_AHEAD_KEYS;
/// Number of values that are prefetched together, so that their waits for the page tables overlap.
const VALUES: usize = 12;
/// Number of entries for which a long scan still has prefetched values when it prefetches the next.
const VALUES_LEFT: usize = 4;

/// The prefetching in one leaf. A *step* counts the leaf's entries in the order of the scan.
pub(super) struct Ahead<'v> {
    view: StateView<'v>,
    leaf: &'v TreePage,
    /// Number of entries that the scan may visit in this leaf.
    steps: usize,
    /// The step from which the scan is long.
    long_from: usize,
    /// The step up to which cells are prefetched.
    cells: usize,
    /// The step up to which values are prefetched.
    values: usize,
}

impl<'v> Ahead<'v> {
    /// Starts in `leaf`, after the scan has `visited` entries of other leaves.
    pub(super) fn new(
        view: StateView<'v>,
        leaf: &'v TreePage,
        steps: usize,
        visited: usize,
    ) -> Self {
        Self {
            view,
            leaf,
            steps,
            long_from: SHORT_SCAN_ENTRIES.saturating_sub(visited),
            cells: 0,
            values: 0,
        }
    }

    /// Returns the step up to which a scan that has reached `step` will probably go.
    #[inline]
    fn horizon(&self, step: usize) -> usize {
        if step < self.long_from {
            return self.steps.min(self.long_from);
        }
        self.steps
    }

    /// Prefetches the cells from `step` on. `slot` returns the slot of a step.
    #[inline]
    pub(super) fn cells(&mut self, step: usize, slot: impl Fn(usize) -> usize) {
        if step == self.cells {
            self.cells = self.horizon(step);
            prefetch_cells(self.leaf, (step..self.cells).map(slot));
        }
    }

    /// Prefetches the next values, if few are left. `place` returns the place of a step's value.
    #[inline]
    pub(super) fn values(&mut self, step: usize, place: impl Fn(usize) -> Option<Place>) {
        let start = self.values.max(step);
        if start > step + VALUES_LEFT || start >= self.horizon(step) {
            return;
        }
        self.values = self.horizon(step).min(start + VALUES);
        let mut places = [None; VALUES];
        for (found, step) in places.iter_mut().zip(start..self.values) {
            *found = place(step);
        }
        self.view.prefetch_values(places.iter().flatten().copied());
    }

    /// Prefetches a part of the `next` leaf at each step, because all lines at once would stall the scan.
    #[inline]
    pub(super) fn next_leaf(&self, step: usize, next: PageNumber) {
        if step >= self.long_from {
            let lines = PAGE_LINES.div_ceil(self.steps - self.long_from);
            let first = (step - self.long_from) * lines;
            self.view.prefetch_lines(next, first..first + lines);
        }
    }
}
