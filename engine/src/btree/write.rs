//! Putting and deleting one key.
//!
//! On the way down, every page from the root to the leaf becomes a page of the batch. On the
//! way up, the sums of the branches are updated, and pages are split or merged.

use super::batch_pages::BatchPages;
use super::branch::{Child, Delta, minus};
use super::leaf::{LongValue, Value, is_long};
use super::merge;
use super::page::{Kind, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use super::path::{Cursor, Path, PathStep};
use super::slotted::NewCell;
use super::spill;
use super::split::{self, Split};
use super::state::Root;
use crate::backend::{BackendError, Result, Sums};

/// One tree that the open batch changes.
pub(super) struct Writer<'w, 'b> {
    pub(super) pages: &'w mut BatchPages<'b>,
    pub(super) root: &'w mut Root,
    pub(super) cursor: &'w mut Cursor,
}

/// Fails if the key or the value is too long. Called before anything changes.
pub(super) fn check_length(key: &[u8], value: &[u8]) -> Result<()> {
    if key.len() > MAX_KEY_BYTES {
        return Err(BackendError::KeyTooLong {
            length: key.len(),
            limit: MAX_KEY_BYTES,
        });
    }
    if value.len() > MAX_VALUE_BYTES {
        return Err(BackendError::ValueTooLong {
            length: value.len(),
            limit: MAX_VALUE_BYTES,
        });
    }
    Ok(())
}

impl Writer<'_, '_> {
    /// Sets `key` to `value`.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        check_length(key, value)?;
        self.seek_for_write(key)?;
        if self.overwrite(value) {
            return Ok(());
        }
        let removed = self.remove_old()?;
        self.insert_value(key, value, removed)?;
        // After a split the cursor is invalid, and the leaves are full enough.
        match removed.bytes > (key.len() + value.len()) as u64 && self.cursor.valid {
            true => self.merge_if_underfull(),
            false => Ok(()),
        }
    }

    /// Puts `value` in place of a long value, whose run stays allocated. Returns the payload
    /// that referred to the run.
    pub(super) fn replace_keeping_run(&mut self, key: &[u8], value: &[u8]) -> Result<Vec<u8>> {
        self.seek_for_write(key)?;
        let leaf = self.cursor.path.leaf();
        let former = self.pages.page(leaf.page)?.payload(leaf.index).to_vec();
        let removed = self.remove_found();
        self.insert_value(key, value, removed)?;
        Ok(former)
    }

    /// Sets `key` to `head` followed by the value `long`. Nothing else may refer to its run.
    pub(super) fn put_kept_run(
        &mut self,
        key: &[u8],
        head: &[u8],
        long: &LongValue<'_>,
    ) -> Result<()> {
        self.seek_for_write(key)?;
        let removed = self.remove_old()?;
        let cell = NewCell {
            key,
            payload: &long.encode(head),
            overflow: true,
        };
        self.insert(&cell, head.len() + long.len(), removed)
    }

    /// Moves to `key`, or to where it belongs, and makes the pages on the path writable.
    fn seek_for_write(&mut self, key: &[u8]) -> Result<()> {
        if self.root.page == 0 {
            self.root.page = self.pages.create(Kind::Leaf, 0)?;
            self.cursor.valid = false;
        }
        self.cursor.seek(self.pages.view(), self.root.page, key)?;
        self.make_path_writable()
    }

    /// Inserts an entry at the current position. `removed` are the sums of the entry that was
    /// there.
    fn insert_value(&mut self, key: &[u8], value: &[u8], removed: Sums) -> Result<()> {
        let mut long = Vec::new();
        let cell = NewCell {
            key,
            payload: self.pages.payload(key, value, &mut long)?,
            overflow: is_long(key, value),
        };
        self.insert(&cell, value.len(), removed)
    }

    /// Inserts a cell at the current position, for a value of `length` bytes.
    fn insert(&mut self, cell: &NewCell<'_>, length: usize, removed: Sums) -> Result<()> {
        let added = Sums {
            entries: 1,
            bytes: (cell.key.len() + length) as u64,
        };
        let leaf = self.cursor.path.leaf();
        let page = self.pages.page_mut(leaf.page);
        let delta = Delta::between(removed, added);
        if split::try_insert(page, leaf.index, cell) {
            self.cursor.found = true;
            return self.propagate(delta, None, cell.overflow);
        }
        self.cursor.valid = false;
        let append = removed.entries == 0 && self.is_at_last_leaf()?;
        let steps = self.cursor.path.steps();
        if let [.., parent, _] = *steps
            && !append
            && spill::share(self.pages, parent, leaf.index, cell)?
        {
            let above = steps.len() - 2;
            return self.propagate_from(above, delta, None, cell.overflow);
        }
        let split = split::split(self.pages, leaf.page, leaf.index, cell, append)?;
        self.propagate(delta, Some(split), cell.overflow)
    }

    /// Whether the current leaf is the last of the tree. Then a new key at its end is probably
    /// one of many to come.
    fn is_at_last_leaf(&self) -> Result<bool> {
        self.cursor.path.is_rightmost(self.pages.view())
    }

    /// Removes `key`. Returns whether it existed.
    pub(super) fn delete(&mut self, key: &[u8]) -> Result<bool> {
        if self.root.page == 0 || key.len() > MAX_KEY_BYTES {
            return Ok(false);
        }
        self.cursor.seek(self.pages.view(), self.root.page, key)?;
        if !self.cursor.found {
            return Ok(false);
        }
        self.make_path_writable()?;
        let removed = self.remove_old()?;
        self.cursor.found = false;
        self.propagate(Delta::removed(removed), None, false)?;
        self.merge_if_underfull()?;
        Ok(true)
    }

    /// Merges the current leaf with a neighbour if it has become too empty.
    fn merge_if_underfull(&mut self) -> Result<()> {
        let leaf = self.pages.page(self.cursor.path.leaf().page)?;
        if merge::is_underfull(leaf) {
            self.cursor.valid = false;
            let path = self.cursor.path.clone();
            self.rebalance(&path)?;
        }
        Ok(())
    }

    fn make_path_writable(&mut self) -> Result<()> {
        let leaf = self.cursor.path.leaf().page;
        let is_own = |page| {
            self.pages
                .page(page)
                .map(|page| page.birth() == self.pages.birth())
        };
        if is_own(leaf)? {
            let mut above = self.cursor.path.steps().iter();
            debug_assert!(above.all(|step| is_own(step.page).is_ok_and(|own| own)));
            return Ok(());
        }
        self.pages
            .make_path_writable(self.root, self.cursor.path.steps_mut())
    }

    /// Overwrites the old value in place. Returns false if it does not have the same length, or
    /// lies in a run.
    fn overwrite(&mut self, value: &[u8]) -> bool {
        if !self.cursor.found {
            return false;
        }
        let leaf = self.cursor.path.leaf();
        let page = self.pages.page_mut(leaf.page);
        if page.payload_is_overflow(leaf.index) || page.payload(leaf.index).len() != value.len() {
            return false;
        }
        page.payload_mut(leaf.index).copy_from_slice(value);
        true
    }

    /// Removes the entry at the current position, if it has the key, and its run.
    fn remove_old(&mut self) -> Result<Sums> {
        if !self.cursor.found {
            return Ok(Sums::default());
        }
        let leaf = self.cursor.path.leaf();
        if let Value::Long(long) = self.pages.page(leaf.page)?.value(leaf.index) {
            let run = long.run;
            self.pages.free_run(run)?;
        }
        Ok(self.remove_found())
    }

    /// Removes the cell at the current position, but not its run.
    fn remove_found(&mut self) -> Sums {
        let leaf = self.cursor.path.leaf();
        let page = self.pages.page_mut(leaf.page);
        let sums = page.leaf_sums(leaf.index..leaf.index + 1);
        page.remove_cell(leaf.index);
        sums
    }

    /// Applies a change of the leaf to all branches above it and to the root.
    pub(super) fn propagate(
        &mut self,
        delta: Delta,
        split: Option<Split>,
        overflow: bool,
    ) -> Result<()> {
        let branches = self.cursor.path.steps().len().saturating_sub(1);
        self.propagate_from(branches, delta, split, overflow)
    }

    /// Applies a change to the root and to the first `branches` branches of the path.
    fn propagate_from(
        &mut self,
        branches: usize,
        delta: Delta,
        mut split: Option<Split>,
        overflow: bool,
    ) -> Result<()> {
        let steps = self.cursor.path.steps();
        let append = split.is_some() && self.is_at_last_leaf()?;
        for step in steps[..branches].iter().rev() {
            let branch = self.pages.page_mut(step.page);
            branch.add_child_sums(step.index, delta);
            if overflow {
                branch.set_child_overflow(step.index);
            }
            if let Some(below) = split.take() {
                branch.add_child_sums(step.index, Delta::removed(below.right.sums));
                split = insert_child(self.pages, *step, &below, append)?;
            }
        }
        let total = delta.applied_to(self.root.sums);
        if let Some(split) = split {
            self.grow_root(&split, minus(total, split.right.sums))?;
        }
        self.root.sums = total;
        Ok(())
    }

    /// Creates a new root above the two halves of the old one.
    fn grow_root(&mut self, split: &Split, left_sums: Sums) -> Result<()> {
        let old = self.pages.page(self.root.page)?;
        let left = Child {
            page: self.root.page,
            has_overflow: old.has_overflow(),
            sums: left_sums,
        };
        let level = old.level() + 1;
        let number = self.pages.create(Kind::Branch, level)?;
        let root = self.pages.page_mut(number);
        root.insert_cell(0, (&[], &[]), &left.encode(), false);
        root.insert_cell(1, (&split.separator, &[]), &split.right.encode(), false);
        root.note_overflow_below();
        self.root.page = number;
        Ok(())
    }

    /// Merges pages that became too empty, from the leaf up.
    fn rebalance(&mut self, path: &Path) -> Result<()> {
        for step in path.steps()[..path.steps().len().saturating_sub(1)]
            .iter()
            .rev()
        {
            if !merge::fix_child(self.pages, step.page, step.index)? {
                break;
            }
        }
        self.shrink_root()
    }

    /// Removes the root as long as it is empty or has a single child.
    pub(super) fn shrink_root(&mut self) -> Result<()> {
        loop {
            let page = self.pages.page(self.root.page)?;
            let next = match page.count() {
                0 => 0,
                1 if page.is_branch() => page.child_page(0),
                _ => return Ok(()),
            };
            self.pages.free(self.root.page)?;
            self.root.page = next;
            if next == 0 {
                return Ok(());
            }
        }
    }
}

/// Inserts the right half of a split child into its branch. Splits the branch if necessary.
fn insert_child(
    pages: &mut BatchPages<'_>,
    step: PathStep,
    below: &Split,
    append: bool,
) -> Result<Option<Split>> {
    let payload = below.right.encode();
    let cell = NewCell {
        key: &below.separator,
        payload: &payload,
        overflow: false,
    };
    let branch = pages.page_mut(step.page);
    if split::try_insert(branch, step.index + 1, &cell) {
        if below.right.has_overflow {
            branch.set_has_overflow();
        }
        return Ok(None);
    }
    split::split(pages, step.page, step.index + 1, &cell, append).map(Some)
}
