//! The cells of one or two pages plus one new cell, which are to be redistributed over one or two
//! pages. Page splits, rebalancing between siblings, and merges use this.

use std::cmp::Ordering;
use std::ops::Range;

use super::header::{BODY_BYTES, SLOT_BYTES, TreePage};
use super::slotted::{KeyParts, NewCell, common_prefix, joined, truncate};
use super::validate::validate;

/// Maximum number of cells (entries) that a page split or rebalance handles: two full leaves, plus the cell
/// being inserted.
const MAX_CELLS: usize = 2 * (BODY_BYTES / (SLOT_BYTES + 2)) + 2;

/// The cells that a split, a rebalance or a merge redistributes, in key order.
pub(crate) struct Cells<'c> {
    first: &'c TreePage,
    /// The right-hand page if the cells come from two siblings, and how many of its first cells to skip.
    second: Option<(&'c TreePage, usize)>,
    /// The position of the cell being inserted, among all cells that are redistributed.
    at: usize,
    new: &'c NewCell<'c>,
    count: usize,
    /// Prefix sums of the cell sizes in bytes ([`Cells::cost`]): element `i` is the total of the cells
    /// before index `i`.
    ends: [u32; MAX_CELLS],
}

enum CellSource<'c> {
    Page(&'c TreePage, usize),
    New,
}

impl<'c> Cells<'c> {
    pub(crate) fn of_page(page: &'c TreePage, at: usize, new: &'c NewCell<'c>) -> Self {
        Self::new(page, None, at, new)
    }

    /// Returns the cells of the leaves together with a new cell. `at` counts from the first cell of
    /// `left`.
    pub(crate) fn of_leaves(
        left: &'c TreePage,
        right: &'c TreePage,
        at: usize,
        new: &'c NewCell<'c>,
    ) -> Self {
        Self::new(left, Some((right, 0)), at, new)
    }

    /// Returns all cells of two pages, with `new` in place of the first cell of `right`.
    pub(crate) fn of_merged(left: &'c TreePage, right: &'c TreePage, new: &'c NewCell<'c>) -> Self {
        Self::new(left, Some((right, 1)), left.count(), new)
    }

    fn new(
        first: &'c TreePage,
        second: Option<(&'c TreePage, usize)>,
        at: usize,
        new: &'c NewCell<'c>,
    ) -> Self {
        let mut cells = Self {
            first,
            second,
            at,
            new,
            count: first.count() + second.map_or(0, |(page, skip)| page.count() - skip) + 1,
            ends: [0; MAX_CELLS],
        };
        let mut end = 0;
        for index in 0..cells.count {
            end += cells.cost(index) as u32;
            cells.ends[index + 1] = end;
        }
        cells
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the size in bytes of a range of cells, including their full keys and their slots.
    fn bytes(&self, range: &Range<usize>) -> usize {
        (self.ends[range.end] - self.ends[range.start]) as usize
    }

    pub(crate) fn is_branch(&self) -> bool {
        self.first.is_branch()
    }

    fn source(&self, index: usize) -> CellSource<'c> {
        let index = match index.cmp(&self.at) {
            Ordering::Less => index,
            Ordering::Equal => return CellSource::New,
            Ordering::Greater => index - 1,
        };
        match self.second {
            Some((second, skip)) if index >= self.first.count() => {
                CellSource::Page(second, index - self.first.count() + skip)
            }
            _ => CellSource::Page(self.first, index),
        }
    }

    pub(crate) fn key(&self, index: usize) -> KeyParts<'c> {
        match self.source(index) {
            CellSource::Page(page, index) => page.key_parts(index),
            CellSource::New => (self.new.key, &[]),
        }
    }

    /// Returns the size in bytes of a cell, including its full key and its slot.
    fn cost(&self, index: usize) -> usize {
        let cell = match self.source(index) {
            CellSource::Page(page, index) if index < page.first_key() => page.cell_len(index),
            CellSource::Page(page, index) => page.cell_len(index) + page.prefix_len(),
            CellSource::New => 2 + self.new.key.len() + self.new.payload.len(),
        };
        SLOT_BYTES + cell
    }

    /// Returns the index that splits the cells into two halves of about the same size.
    pub(crate) fn middle(&self) -> usize {
        // Each half stores the common prefix once. Counting it for each key would balance the
        // number of keys instead of the bytes, and the larger half might not fit.
        let shared = self.prefix_len(&(0..self.count()));
        let bytes = |range: Range<usize>| {
            let keys = self.keys(&range).len();
            self.bytes(&range) - keys * shared
        };
        let total = bytes(0..self.count);
        let mut best = 1;
        let mut best_larger = usize::MAX;
        for index in 1..self.count {
            let left = bytes(0..index);
            let larger = left.max(total - left);
            if larger < best_larger {
                best = index;
                best_larger = larger;
            }
        }
        best
    }

    /// Whether a range of the cells fits one page.
    pub(crate) fn fits(&self, range: Range<usize>) -> bool {
        self.needed_bytes(&range) <= BODY_BYTES
    }

    /// Returns the bytes that a range of the cells takes in one page, which stores their common
    /// prefix once.
    pub(crate) fn needed_bytes(&self, range: &Range<usize>) -> usize {
        let keys = self.keys(range).len();
        self.bytes(range) - self.prefix_len(range) * keys.saturating_sub(1)
    }

    /// Returns the cells of `range` that keep their key if the range becomes a page: all of them in
    /// a leaf, and all but the first in a branch.
    fn keys(&self, range: &Range<usize>) -> Range<usize> {
        let first = range.start + usize::from(self.is_branch());
        first..range.end.max(first)
    }

    pub(crate) fn prefix_len(&self, range: &Range<usize>) -> usize {
        let keys = self.keys(range);
        match keys.len() {
            0 => 0,
            // The page has a single entry. Use the prefix that its key shares with the preceding
            // key, because keys that are added later will probably share as much.
            1 if !self.is_branch() && keys.start > 0 => {
                common_prefix(self.key(keys.start - 1), self.key(keys.start))
            }
            1 => 0,
            _ => common_prefix(self.key(keys.start), self.key(keys.end - 1)),
        }
    }

    /// Fills `page` with a range of the cells.
    pub(crate) fn fill(&self, page: &mut TreePage, range: Range<usize>) {
        debug_assert!(
            self.fits(range.clone()),
            "cells {range:?} do not fit a page"
        );
        page.format_like(self.first);
        let prefix_len = self.prefix_len(&range);
        if prefix_len > 0 {
            page.set_prefix(truncate(self.key(self.keys(&range).start), prefix_len));
        }
        for index in range.clone() {
            let keyless = self.is_branch() && index == range.start;
            match self.source(index) {
                CellSource::Page(from, index) => page.append_from(from, index, keyless),
                CellSource::New => page.append_new(self.new, keyless),
            }
        }
        page.note_overflow_below();
        debug_assert_eq!(validate(page), Ok(()));
    }

    /// Returns a key that separates the cells before `split` from the others. For leaves, this is
    /// the shortest such key (Bayer and Unterauer, "Prefix B-trees", 1977). For branches it is the
    /// key of the right half's first child, which moves to the parent.
    pub(crate) fn separator(&self, split: usize) -> Vec<u8> {
        let right = self.key(split);
        if self.is_branch() {
            return joined(right);
        }
        let common = common_prefix(self.key(split - 1), right);
        joined(truncate(right, common + 1))
    }
}
