//! Sorted bulk load: entries that come after all others in the tree are appended to its last
//! leaf.
//!
//! A leaf is filled to `fill_percent` before its parents are updated. This saves one descent and one
//! update of the parents' entry and byte counts per entry, and each page is written once. A leaf's
//! common key prefix is chosen by looking ahead at the entries that will fill it. (The idea is in
//! Comer, "The ubiquitous B-tree", 1979.)
//!
//! Invariant: `pending` holds the entry and byte counts of the leaf being filled that its parents
//! do not include yet. They are added to the parents before anything else reads the tree, and
//! before [`append`] returns.

use super::split::{self, Split};
use super::tree_writer::{TreeWriter, check_length};
use crate::backend::{Entry, Result, Sums};
use crate::btree::page::{
    BODY_BYTES, Child, Delta, Kind, NewCell, PageNumber, SLOT_BYTES, common_prefix, payload_len,
};

/// Puts `entries`. Any order is correct; ascending keys greater than the tree's last key are fast.
pub(crate) fn append(writer: &mut TreeWriter<'_, '_>, entries: &[Entry<'_>]) -> Result<()> {
    // Validates all lengths before the tree is changed.
    for (key, value) in entries {
        check_length(key, value)?;
    }
    let mut edge = Edge {
        writer,
        leaf: None,
        pending: LeafChanges::default(),
    };
    let mut payload = Vec::new();
    let mut last: Option<&[u8]> = None;
    for (index, (key, value)) in entries.iter().enumerate() {
        if edge.leaf.is_some() && last.is_none_or(|last| *key <= last) {
            edge.close()?;
        }
        last = Some(key);
        match edge.leaf {
            Some(leaf) => edge.push(leaf, &entries[index..], &mut payload)?,
            None => {
                edge.writer.put(key, value)?;
                edge.open(key)?;
            }
        }
    }
    edge.close()
}

/// Changes to the leaf being filled that are not yet recorded in its parents.
#[derive(Debug, Default)]
struct LeafChanges {
    sums: Sums,
    has_overflow: bool,
}

/// The last leaf of a tree that is being filled.
struct Edge<'e, 'w, 'b> {
    writer: &'e mut TreeWriter<'w, 'b>,
    /// Page number of the tree's rightmost leaf, while a bulk load can append to it. The writer's cursor
    /// points to it.
    leaf: Option<PageNumber>,
    pending: LeafChanges,
}

impl Edge<'_, '_, '_> {
    /// Starts appending to the leaf of `key`, which was just put, if `key` is the last key of the
    /// tree.
    fn open(&mut self, key: &[u8]) -> Result<()> {
        let writer = &mut *self.writer;
        let root = writer.root_page()?;
        writer.cursor.seek(writer.pages.view(), root, key)?;
        let leaf = writer.cursor.path.leaf();
        let page = writer.pages.page(leaf.page)?;
        let is_last = leaf.index + 1 == page.count();
        // If the put was an update in place, the leaf belongs to an earlier state, and cannot be
        // appended to.
        let is_own = page.birth() == writer.pages.birth();
        if is_last && is_own && writer.cursor.path.is_rightmost(writer.pages.view())? {
            self.leaf = Some(leaf.page);
        }
        Ok(())
    }

    /// Appends the first of `entries`. `payload` is a reusable buffer.
    fn push(
        &mut self,
        leaf: PageNumber,
        entries: &[Entry<'_>],
        payload: &mut Vec<u8>,
    ) -> Result<()> {
        let Some((key, value)) = entries.first() else {
            return Ok(());
        };
        let value = self.writer.new_value(key, value);
        let cell = self.writer.pages.cell(key, value, payload)?;
        let bytes = (key.len() + value.counted_length()) as u64;
        self.pending.sums.entries += 1;
        self.pending.sums.bytes += bytes;
        self.pending.has_overflow |= cell.overflow;
        let fill_bytes = self.writer.pages.fill_bytes();
        let page = self.writer.pages.page_mut(leaf);
        let end = page.count();
        if page.used() < fill_bytes && split::try_insert(page, end, &cell) {
            return Ok(());
        }
        let separator = {
            let last = page.key_parts(end - 1);
            let common = common_prefix(last, (key, &[]));
            key[..common + 1].to_vec()
        };
        self.next_leaf(separator, &cell, bytes, entries)
    }

    /// Starts a new leaf with `cell`, and updates the parents of both leaves.
    fn next_leaf(
        &mut self,
        separator: Vec<u8>,
        cell: &NewCell<'_>,
        bytes: u64,
        entries: &[Entry<'_>],
    ) -> Result<()> {
        let writer = &mut *self.writer;
        let number = writer.pages.create(Kind::Leaf, 0)?;
        let page = writer.pages.page_mut(number);
        page.set_prefix((&cell.key[..shared_prefix(entries)], &[]));
        let has_room = split::try_insert(page, 0, cell);
        assert!(has_room, "a cell fits an empty leaf");
        let right = Child {
            page: number,
            has_overflow: cell.overflow,
            sums: Sums { entries: 1, bytes },
        };
        let LeafChanges { sums, has_overflow } = std::mem::take(&mut self.pending);
        let split = Split { separator, right };
        writer.propagate(Delta::added(sums), Some(split), has_overflow)?;
        writer.cursor.valid = false;
        self.leaf = None;
        self.open(cell.key)
    }

    /// Updates the parents of the leaf being filled, and stops appending to that leaf.
    fn close(&mut self) -> Result<()> {
        if self.leaf.take().is_some() {
            let LeafChanges { sums, has_overflow } = std::mem::take(&mut self.pending);
            self.writer
                .propagate(Delta::added(sums), None, has_overflow)?;
            self.writer.cursor.valid = false;
        }
        Ok(())
    }
}

/// Returns the common prefix length of those first `entries` that will fill one leaf.
fn shared_prefix(entries: &[Entry<'_>]) -> usize {
    let Some(((first, _), rest)) = entries.split_first() else {
        return 0;
    };
    let mut shared = first.len();
    let mut used = first.len();
    let mut previous = *first;
    for (key, value) in rest {
        let next = common_prefix((&[], first), (&[], key));
        used += SLOT_BYTES + 2 + key.len().saturating_sub(next) + payload_len(value);
        if used > BODY_BYTES || *key <= previous {
            break;
        }
        shared = shared.min(next);
        previous = key;
    }
    if rest.is_empty() {
        // No further key is known, so the leaf gets no common prefix.
        0
    } else {
        shared
    }
}
