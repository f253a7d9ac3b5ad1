//! Number and bytes of the entries in a range, computed from the sums in the branches.

use std::ops::{Bound, Range};

use crate::backend::{Bounds, Result, Sums, is_empty};
use crate::btree::file::StateView;
use crate::btree::page::{MAX_DEPTH, PageNumber, Root, TreePage, minus, plus};

impl TreePage {
    /// Returns the first slot of a leaf that is not before `start`.
    pub(crate) fn lower_slot(&self, start: Bound<&[u8]>) -> usize {
        match start {
            Bound::Unbounded => 0,
            Bound::Included(key) => self.find(key).unwrap_or_else(|index| index),
            Bound::Excluded(key) => self.find(key).map_or_else(|index| index, |index| index + 1),
        }
    }

    /// Returns the first slot of a leaf that is after `end`.
    pub(crate) fn upper_slot(&self, end: Bound<&[u8]>) -> usize {
        match end {
            Bound::Unbounded => self.count(),
            Bound::Included(key) => self.lower_slot(Bound::Excluded(key)),
            Bound::Excluded(key) => self.lower_slot(Bound::Included(key)),
        }
    }

    /// Returns the slots of a leaf within `bounds`.
    pub(crate) fn slots_within(&self, bounds: Bounds<'_>) -> Range<usize> {
        let start = self.lower_slot(bounds.0);
        start..self.upper_slot(bounds.1).max(start)
    }

    /// Returns the first and the last child of a branch that may have entries within `bounds`.
    pub(crate) fn children_within(&self, bounds: Bounds<'_>) -> (usize, usize) {
        let first = match bounds.0 {
            Bound::Unbounded => 0,
            Bound::Included(key) | Bound::Excluded(key) => self.child_for(key),
        };
        let last = match bounds.1 {
            Bound::Unbounded => self.count() - 1,
            Bound::Included(key) | Bound::Excluded(key) => self.child_for(key),
        };
        (first, last.max(first))
    }
}

impl<'v> StateView<'v> {
    /// Returns the entry and byte counts that a range of a leaf's entries has in this state.
    pub(crate) fn leaf_sums(&self, leaf: &'v TreePage, slots: Range<usize>) -> Sums {
        leaf.sums_of(slots, |slot| self.value(leaf, slot))
    }
}

/// Returns the entry and byte counts over the entries within `bounds`, in O(height).
pub(crate) fn within(view: StateView<'_>, root: &Root, bounds: Bounds<'_>) -> Result<Sums> {
    let Some(top) = root.page.filter(|_| !is_empty(bounds)) else {
        return Ok(Sums::default());
    };
    let below_end = match bounds.1 {
        Bound::Unbounded => root.sums,
        // `before` takes a start bound. The entries up to and including `key` are those before a
        // range that starts just after `key`.
        Bound::Included(key) => before(view, top, Bound::Excluded(key))?,
        Bound::Excluded(key) => before(view, top, Bound::Included(key))?,
    };
    let below_start = match bounds.0 {
        Bound::Unbounded => Sums::default(),
        start => before(view, top, start)?,
    };
    Ok(minus(below_end, below_start))
}

/// Returns the entry and byte counts over the entries before `start`. Verifies each page again, because
/// no entry's checksum covers the result.
fn before(view: StateView<'_>, root: PageNumber, start: Bound<&[u8]>) -> Result<Sums> {
    let mut sums = Sums::default();
    let mut number = root;
    for _ in 0..MAX_DEPTH {
        let page = view.intact_page(number)?;
        if page.is_leaf() {
            return Ok(plus(sums, view.leaf_sums(page, 0..page.lower_slot(start))));
        }
        let (index, _) = page.children_within((start, Bound::Unbounded));
        sums = plus(sums, page.branch_sums(0..index));
        number = page.child_page(index);
    }
    Err(view.too_deep(number))
}
