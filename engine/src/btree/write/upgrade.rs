//! Brings the leaves and branches of older formats to version 5: it zeroes their unused bytes, and
//! gives each entry a checksum. A vacuum of all free space does this in a pass of its own.
//!
//! Invariants:
//! - An entry gets a matching checksum only if its older checksum has just proved it intact.
//! - Checksums make leaves split, so they are left out on a full disk. Zeroing needs no more pages.

use super::tree_writer::TreeWriter;
use crate::backend::Result;
use crate::btree::page::{
    LeafEntry, MAX_INLINE_ENTRY_BYTES, NewCell, PAGE_BYTES, PageNumber, PathStep, Value,
    append_checksum, cell_checksum, checksum_of, joined,
};

type Key = Vec<u8>;

/// The result of upgrading one leaf and the branches above it.
#[derive(Debug)]
pub(super) enum Upgraded {
    /// They were of version 5 already.
    Before,
    /// They have no old bytes any more. `lacks_checksums` says whether some entry stays without one.
    Now {
        lacks_checksums: bool,
    },
    /// The budget is spent before the entry with this key.
    Until(Key),
    Damaged,
    NoRoom,
}

impl TreeWriter<'_, '_> {
    /// Upgrades the pages of `path`, which leads from the root to a leaf. Subtracts the bytes that it
    /// reads from `budget`.
    pub(super) fn upgrade(&mut self, path: &mut [PathStep], budget: &mut u64) -> Result<Upgraded> {
        let is_current =
            |step: &PathStep| self.pages.page(step.page).is_ok_and(|it| it.is_current());
        if path.iter().all(is_current) {
            return Ok(Upgraded::Before);
        }
        if path
            .iter()
            .any(|step| self.pages.verified(step.page).is_err())
        {
            return Ok(Upgraded::Damaged);
        }
        // The path is copied and may split, and the leaf may share its cells with both neighbours.
        let pages = 2 * path.len() + 3;
        if !self.pages.has_pages_to_pack(pages)? {
            return Ok(Upgraded::NoRoom);
        }
        self.pages.make_path_writable(self.root, path)?;
        path.iter().for_each(|step| self.rebuild_if_old(step.page));
        if !self.pages.may_grow_by(pages)? {
            return Ok(Upgraded::Now {
                lacks_checksums: true,
            });
        }
        self.add_checksums(path[path.len() - 1].page, budget)
    }

    /// Rebuilds a page of this batch, unless it is of version 5. It becomes so if all its entries
    /// have checksums.
    fn rebuild_if_old(&mut self, number: PageNumber) {
        let page = self.pages.page_mut(number);
        if !page.is_current() {
            page.rebuild(page.prefix_len());
        }
    }

    fn add_checksums(&mut self, leaf: PageNumber, budget: &mut u64) -> Result<Upgraded> {
        let (keys, next) = self.choose_entries(leaf, budget)?;
        let mut lacks_checksums = false;
        for key in &keys {
            lacks_checksums |= !self.add_checksum(key)?;
        }
        // Splits may have spread the entries over several leaves.
        let mut rebuilt = None;
        for key in &keys {
            self.seek(key)?;
            let leaf = self.cursor.path.leaf().page;
            if rebuilt.replace(leaf) != Some(leaf) {
                self.rebuild_if_old(leaf);
            }
        }
        Ok(match next {
            Some(next) if !lacks_checksums => Upgraded::Until(next),
            _ => Upgraded::Now { lacks_checksums },
        })
    }

    /// Returns the keys of the entries that get a checksum now, and the next one if `budget` is spent.
    fn choose_entries(
        &self,
        leaf: PageNumber,
        budget: &mut u64,
    ) -> Result<(Vec<Key>, Option<Key>)> {
        let page = self.pages.page(leaf)?;
        let mut old = (0..page.count()).filter(|slot| !page.has_checksum(*slot));
        let mut slots = Vec::new();
        while (slots.is_empty() || *budget > 0)
            && let Some(slot) = old.next()
        {
            let pages = page.value(slot).place().map_or(0, |it| it.pages().pages);
            *budget = budget.saturating_sub(pages * PAGE_BYTES as u64);
            slots.push(slot);
        }
        let places = slots.iter().filter_map(|slot| page.value(*slot).place());
        self.pages.view().fetch_segments(places);
        let key = |slot| joined(page.key_parts(slot));
        Ok((slots.into_iter().map(key).collect(), old.next().map(key)))
    }

    /// Gives the entry of `key` a checksum. Returns false if its cell would become too long.
    fn add_checksum(&mut self, key: &[u8]) -> Result<bool> {
        self.seek(key)?;
        let PathStep { page, index } = self.cursor.path.leaf();
        let leaf = self.pages.page(page)?;
        let entry = leaf.entry(index);
        let payload = self.checked_payload(key, &entry);
        if key.len() + payload.len() > MAX_INLINE_ENTRY_BYTES {
            return Ok(false);
        }
        let cell = NewCell {
            key,
            payload: &payload,
            overflow: leaf.payload_is_overflow(index),
            has_checksum: true,
        };
        let length = leaf.counted_length(index).unwrap_or(entry.value.len());
        let saved_bytes = leaf.saved_bytes(index..index + 1);
        self.replace_cell(&cell, length)?;
        self.pages.add_saved_bytes(saved_bytes);
        Ok(true)
    }

    /// Returns the payload of an old entry with its checksums. A damaged value gets a wrong one.
    fn checked_payload(&self, key: &[u8], entry: &LeafEntry<'_>) -> Vec<u8> {
        let mut payload = entry.leaf.content(entry.slot).to_vec();
        if let Some(long) = entry.value.outside() {
            let view = self.pages.view();
            let (bytes, flaw) = match view.outside(&long) {
                Ok(intact) => (intact, 0),
                Err(_) => (view.unverified(long.place).unwrap_or_default(), u32::MAX),
            };
            if matches!(entry.value, Value::Separated(_)) {
                payload.extend((cell_checksum(key, bytes) ^ flaw).to_le_bytes());
                return payload;
            }
            payload.extend((checksum_of(bytes) ^ flaw).to_le_bytes());
        }
        append_checksum(
            key,
            &mut payload,
            entry.leaf.payload_is_overflow(entry.slot),
        );
        payload
    }
}
