//! Putting and deleting one key.
//!
//! On the way down, every page from the root to the leaf is copied, unless this batch created it.
//! On the way up, the branches' entry and byte counts are updated, and pages are split or merged.
//!
//! An update that replaces one value-log position by another copies no leaf, unless the leaf is
//! sealed. If the value's length is unchanged, it copies no branch either.

use super::batch_pages::BatchPages;
use super::new_value::{NewValue, checked_cell};
use super::split::{self, Split};
use super::{merge, spill};
use crate::backend::{BackendError, Headers, Result, Sums, TreeId};
use crate::btree::page::{
    COPIED_BYTES, CheckedPlace, Child, Delta, Kind, LeafEntry, LongValue, MAX_KEY_BYTES,
    MAX_VALUE_BYTES, NewCell, PageNumber, PathStep, Place, Root, cell_checksum, checksum_of,
    is_position_only, minus,
};
use crate::btree::read::TreeCursor;

/// A writer for one tree within the open batch.
pub(crate) struct TreeWriter<'w, 'b> {
    pub(crate) pages: &'w mut BatchPages<'b>,
    pub(crate) tree: usize,
    pub(crate) root: &'w mut Root,
    pub(crate) cursor: &'w mut TreeCursor,
    pub(crate) headers: Option<&'w dyn Headers>,
    /// A reusable buffer for the payload of a new cell.
    pub(crate) payload: &'w mut Vec<u8>,
}

/// Fails if the key or the value is too long. Called before anything changes.
pub(crate) fn check_length(key: &[u8], value: &[u8]) -> Result<()> {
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

impl TreeWriter<'_, '_> {
    #[inline]
    pub(crate) fn new_value<'v>(&self, key: &[u8], bytes: &'v [u8]) -> NewValue<'v> {
        let tree = TreeId(self.tree as u8);
        let header = self.headers.and_then(|it| it.header(tree, key, bytes));
        NewValue { bytes, header }
    }

    /// Sets `key` to `value`.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        check_length(key, value)?;
        let replaced = self.replace(key, value)?;
        replaced.map_or(Ok(()), |place| self.pages.free_value(place))
    }

    /// Sets `key` to `value`. Returns the place of the old value, which stays allocated.
    pub(crate) fn replace(&mut self, key: &[u8], value: &[u8]) -> Result<Option<Place>> {
        let new = self.new_value(key, value);
        let is_short = self.pages.is_short(key, value);
        let is_position_only = new.header.is_none()
            && !is_short
            && is_position_only(value)
            && self.pages.has_room_for(value)?;
        let old = self.seek(key)?;
        let place = old.and_then(|old| old.value.place());
        if let Some(old) = old.and_then(|old| old.checked_place())
            && is_position_only
        {
            self.replace_position(old, key, value)?;
            return Ok(place);
        }
        let mut payload = std::mem::take(self.payload);
        let cell = self.pages.cell(key, new, &mut payload)?;
        if self.fits_in_place(&cell)? {
            self.make_path_writable()?;
            let leaf = self.cursor.path.leaf();
            let old = self.pages.page_mut(leaf.page).payload_mut(leaf.index);
            old.copy_from_slice(cell.payload);
        } else {
            self.replace_cell(&cell, new.counted_length())?;
        }
        *self.payload = payload;
        Ok(place)
    }

    /// Sets `key` to `value`, which gets an overflow run whatever its length.
    pub(crate) fn put_apart(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        check_length(key, value)?;
        let Some(copied) = value.get(..COPIED_BYTES) else {
            return self.put(key, value);
        };
        let mut payload = Vec::new();
        let place = self.pages.store_in_run(value, true)?;
        LongValue::new(place, copied, Some(checksum_of(value))).append_to(&[], &mut payload);
        self.put_cell(&checked_cell(key, &mut payload, true), value.len())
    }

    /// Sets `key` to `value`, which stays in the leaf. The caller has checked that it fits.
    pub(crate) fn put_inline(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let mut payload = std::mem::take(self.payload);
        value.clone_into(&mut payload);
        self.put_cell(&checked_cell(key, &mut payload, false), value.len())?;
        *self.payload = payload;
        Ok(())
    }

    /// Sets `key` to the intact `head` followed by the damaged `rest`, which no read will return.
    pub(crate) fn put_damaged(&mut self, key: &[u8], head: &[u8], rest: &[u8]) -> Result<()> {
        check_length(key, rest)?;
        let mut payload = Vec::new();
        let length = self.pages.append_damaged(key, head, rest, &mut payload)?;
        self.put_cell(&checked_cell(key, &mut payload, true), length)
    }

    /// Returns whether `cell` and the cell that was found hold values of the same length, with a
    /// checksum and nothing else.
    fn fits_in_place(&self, cell: &NewCell<'_>) -> Result<bool> {
        if !self.cursor.found || cell.overflow {
            return Ok(false);
        }
        let PathStep { page, index } = self.cursor.path.leaf();
        let leaf = self.pages.page(page)?;
        let is_bare = leaf.has_checksum(index) && !leaf.payload_is_overflow(index);
        Ok(is_bare && leaf.payload_range(index).len() == cell.payload.len())
    }

    /// Puts a cell that refers to a value of `length` bytes. No other cell may refer to that value.
    pub(crate) fn put_cell(&mut self, cell: &NewCell<'_>, length: usize) -> Result<()> {
        if let Some(place) = self.seek(cell.key)?.and_then(|old| old.value.place()) {
            self.pages.free_value(place)?;
        }
        self.replace_cell(cell, length)
    }

    /// Moves to `key`, or to its insertion point. Returns the key's entry.
    #[inline]
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<Option<LeafEntry<'_>>> {
        let root = self.root_page()?;
        self.cursor.entry(self.pages.view(), root, key)
    }

    /// Returns the root page. An empty tree gets an empty leaf.
    #[inline]
    pub(super) fn root_page(&mut self) -> Result<PageNumber> {
        if let Some(page) = self.root.page {
            return Ok(page);
        }
        let leaf = self.pages.create(Kind::Leaf, 0)?;
        self.root.page = Some(leaf);
        self.cursor.valid = false;
        Ok(leaf)
    }

    fn replace_position(&mut self, old: CheckedPlace, key: &[u8], value: &[u8]) -> Result<()> {
        let new = CheckedPlace {
            place: self.pages.append(value)?,
            checksum: cell_checksum(key, value),
        };
        let bytes = value.len() as i64 - old.place.value_len() as i64;
        if !self
            .pages
            .update(self.tree, self.cursor.path.leaf(), old, new)?
        {
            self.make_path_writable()?;
            let leaf = self.cursor.path.leaf();
            self.pages.page_mut(leaf.page).set_position(leaf.index, new);
        } else if bytes != 0
            && let [branches @ .., _] = self.cursor.path.steps_mut()
        {
            self.pages.make_path_writable(self.root, branches)?;
        }
        match bytes {
            0 => Ok(()),
            _ => self.propagate(Delta { entries: 0, bytes }, None, false),
        }
    }

    /// Puts a cell at the current position, replacing the cell that has the same key.
    pub(super) fn replace_cell(&mut self, cell: &NewCell<'_>, length: usize) -> Result<()> {
        self.make_path_writable()?;
        let (removed, payload) = self.remove_found()?;
        self.insert(cell, length, removed)?;
        // A smaller cell may leave the leaf underfull. An invalid cursor means that the leaf
        // overflowed, and needs no merge.
        if payload > cell.payload.len() && self.cursor.valid {
            return self.merge_if_underfull();
        }
        Ok(())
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
    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<bool> {
        if self.root.page.is_none() || key.len() > MAX_KEY_BYTES {
            return Ok(false);
        }
        let Some(place) = self.seek(key)?.map(|old| old.value.place()) else {
            return Ok(false);
        };
        if let Some(place) = place {
            self.pages.free_value(place)?;
        }
        self.make_path_writable()?;
        let (removed, _) = self.remove_found()?;
        self.cursor.found = false;
        self.propagate(Delta::removed(removed), None, false)?;
        self.merge_if_underfull()?;
        Ok(true)
    }

    /// Merges the current leaf with a neighbour if it has become underfull.
    fn merge_if_underfull(&mut self) -> Result<()> {
        let leaf = self.pages.page(self.cursor.path.leaf().page)?;
        if merge::is_underfull(leaf) {
            self.cursor.valid = false;
            let steps = self.cursor.path.steps();
            merge::rebalance(self.pages, self.root, &steps[..steps.len() - 1])?;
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

    /// Removes the cell at the cursor if the key was found, but does not free its value. Returns
    /// the cell's entry and byte counts and the length of its payload.
    fn remove_found(&mut self) -> Result<(Sums, usize)> {
        if !self.cursor.found {
            return Ok(Default::default());
        }
        let leaf = self.cursor.path.leaf();
        (self.pages).remove_saved_bytes(leaf.page, leaf.index..leaf.index + 1)?;
        let page = self.pages.page_mut(leaf.page);
        let removed = (
            page.leaf_sums(leaf.index..leaf.index + 1),
            page.payload(leaf.index).len(),
        );
        page.remove_cell(leaf.index);
        Ok(removed)
    }

    /// Applies a change of the leaf's entry and byte counts to all branches above it and to the
    /// root.
    pub(crate) fn propagate(
        &mut self,
        delta: Delta,
        split: Option<Split>,
        overflow: bool,
    ) -> Result<()> {
        let branches = self.cursor.path.steps().len().saturating_sub(1);
        self.propagate_from(branches, delta, split, overflow)
    }

    /// Applies a change of entry and byte counts to the root and to the first `branches` branches
    /// of the path.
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
        let old_number = self.root_page()?;
        let old = self.pages.page(old_number)?;
        let left = Child {
            page: old_number,
            has_overflow: old.has_overflow(),
            sums: left_sums,
        };
        let level = old.level() + 1;
        let number = self.pages.create(Kind::Branch, level)?;
        let root = self.pages.page_mut(number);
        root.insert_cell(0, (&[], &[]), &left.encode(), false);
        root.insert_cell(1, (&split.separator, &[]), &split.right.encode(), false);
        root.note_overflow_below();
        self.root.page = Some(number);
        Ok(())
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
        has_checksum: false,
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
