//! Removing all entries of a range.
//!
//! Only the pages along the two edges of the range change. Subtrees inside it are freed as a whole.
//! A leaf is freed without being read if its parent has no overflow flag for it (no out-of-line
//! values), and is old enough that a checkpoint and all readers may hold the leaf anyway.

use std::ops::Bound::Unbounded;
use std::ops::Range;

use super::merge;
use super::tree_writer::TreeWriter;
use crate::backend::{Bounds, Result, Sums};
use crate::btree::page::{Child, Delta, MAX_DEPTH, PageNumber, StateNumber, TreePage, plus};
use crate::btree::read::sums;

/// The root of the remaining subtree, which may be empty, and the entry and byte counts of the
/// removed entries.
type Cut = (PageNumber, Sums);

impl TreeWriter<'_, '_> {
    /// Removes the entries within `bounds`. Returns how many there were.
    pub(crate) fn delete_range(&mut self, bounds: Bounds<'_>) -> Result<u64> {
        let inside = sums::within(self.pages.view(), self.root, bounds)?;
        if inside.entries == 0 {
            return Ok(0);
        }
        self.cursor.valid = false;
        self.pages.copy_updated(self.tree, self.root)?;
        let root = self.root_page()?;
        let (page, removed) = self.cut(root, bounds, 0)?;
        debug_assert_eq!(removed, inside, "sums and entries differ");
        self.root.page = Some(page);
        self.root.sums = Delta::removed(removed).applied_to(self.root.sums);
        merge::shrink_root(self.pages, self.root)?;
        Ok(removed.entries)
    }

    fn cut(&mut self, number: PageNumber, bounds: Bounds<'_>, depth: usize) -> Result<Cut> {
        let view = self.pages.view();
        if depth == MAX_DEPTH {
            return Err(view.too_deep(number));
        }
        let page = view.page(number)?;
        if page.is_leaf() {
            self.cut_leaf(number, bounds)
        } else {
            self.cut_branch(number, bounds, depth)
        }
    }

    fn cut_leaf(&mut self, number: PageNumber, bounds: Bounds<'_>) -> Result<Cut> {
        let page = self.pages.page(number)?;
        let range = page.slots_within(bounds);
        let removed = page.leaf_sums(range.clone());
        if range.is_empty() {
            return Ok((number, removed));
        }
        let number = self.pages.writable(number)?;
        self.free_values(number, range.clone())?;
        self.pages.page_mut(number).remove_cells(range);
        Ok((number, removed))
    }

    fn cut_branch(&mut self, number: PageNumber, bounds: Bounds<'_>, depth: usize) -> Result<Cut> {
        let (edges, inner) = edges_and_inner_children(self.pages.page(number)?, bounds);
        let mut removed = self.pages.page(number)?.branch_sums(inner.clone());
        let mut cuts = Vec::with_capacity(2);
        for (index, bounds) in edges {
            let child = self.pages.page(number)?.child_page(index);
            let cut = self.cut(child, bounds, depth + 1)?;
            removed = plus(removed, cut.1);
            cuts.push((index, cut));
        }
        if removed.entries == 0 {
            return Ok((number, removed));
        }
        for index in inner.clone() {
            let page = self.pages.page(number)?;
            self.drop_child(page.child(index), page.level() - 1, page.birth())?;
        }
        let number = self.pages.writable(number)?;
        let page = self.pages.page_mut(number);
        for &(index, (child, sums)) in &cuts {
            page.set_child_page(index, child);
            page.add_child_sums(index, Delta::removed(sums));
        }
        page.remove_cells(inner.clone());
        for &(index, _) in cuts.iter().rev() {
            merge::fix_child(self.pages, number, index.min(inner.start))?;
        }
        Ok((number, removed))
    }

    /// Frees a whole subtree. `birth` is the parent's birth (creating state), which is an upper
    /// bound for the births in the subtree.
    fn drop_child(&mut self, child: Child, level: u8, birth: StateNumber) -> Result<()> {
        if level == 0 {
            if child.has_overflow || !self.pages.is_checkpointed(birth) {
                return self.drop_leaf(child.page);
            }
            // If an older reader exists, reads the leaf to learn its birth (creating state). A leaf
            // that is freed unread counts as part of every older state, so that reader would retain
            // a page that it never used.
            if self.pages.has_reader_before(birth) && self.pages.free(child.page).is_ok() {
                return Ok(());
            }
            self.pages
                .free_without_reading(child.page, StateNumber::FIRST);
            return Ok(());
        }
        let page: TreePage = self.pages.verified(child.page)?.clone();
        for index in 0..page.count() {
            self.drop_child(page.child(index), level - 1, page.birth())?;
        }
        self.pages.free(child.page)
    }

    fn drop_leaf(&mut self, number: PageNumber) -> Result<()> {
        let count = self.pages.verified(number)?.count();
        self.free_values(number, 0..count)?;
        self.pages.free(number)
    }

    /// Frees the values of a range of a leaf's entries.
    fn free_values(&mut self, number: PageNumber, range: Range<usize>) -> Result<()> {
        if !self.pages.page(number)?.has_overflow() {
            return Ok(());
        }
        self.pages.remove_saved_bytes(number, range.clone())?;
        for index in range {
            if let Some(place) = self.pages.page(number)?.value(index).place() {
                self.pages.free_value(place)?;
            }
        }
        Ok(())
    }
}

/// Returns the one or two children of `branch` in which the range ends, each with its part of `bounds`,
/// and the children that lie inside the range. The former take over the keys of the latter.
fn edges_and_inner_children<'k>(
    branch: &TreePage,
    bounds: Bounds<'k>,
) -> (Vec<(usize, Bounds<'k>)>, Range<usize>) {
    let (first, last) = branch.children_within(bounds);
    match bounds {
        (Unbounded, _) => (vec![(last, bounds)], first..last),
        _ if bounds.1 == Unbounded || first == last => (vec![(first, bounds)], first + 1..last + 1),
        (start, end) => {
            let edges = vec![(first, (start, Unbounded)), (last, (Unbounded, end))];
            (edges, first + 1..last)
        }
    }
}
