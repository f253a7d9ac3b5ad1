//! Finding a key in a page.
//!
//! Each slot holds the first four bytes of its key after the prefix, as a number with the same sort
//! order. A binary search therefore reads the slots only, and cells only where these numbers are
//! equal ("poor man's normalized keys": Graefe and Larson, "B-tree indexes and CPU caches", 2001).

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;

use super::header::{SLOT_BYTES, TreePage};

/// The most cells with equal heads that a search loads at once. The changes of one revision have such keys.
const MAX_LOADED_CELLS: usize = 48;

/// Returns the first four bytes, padded with zeroes, as an integer with the same sort order.
pub(crate) fn head_of(suffix: &[u8]) -> u32 {
    u32::from_be_bytes(match *suffix {
        [a, b, c, d, ..] => [a, b, c, d],
        [a, b, c] => [a, b, c, 0],
        [a, b] => [a, b, 0, 0],
        [a] => [a, 0, 0, 0],
        [] => [0; 4],
    })
}

fn slot_head(slot: &[u8; SLOT_BYTES]) -> u32 {
    u32::from_le_bytes([slot[0], slot[1], slot[2], slot[3]])
}

impl TreePage {
    /// Returns the slot of `key`, or as an error the slot where it would be inserted.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.find_from(0, key)
    }

    /// Returns the child of a branch below which `key` belongs.
    pub(crate) fn child_for(&self, key: &[u8]) -> usize {
        match self.find_from(1, key) {
            Ok(index) => index,
            Err(index) => index - 1,
        }
    }

    /// Returns whether `slot` or the one before it has another head than its key. A search that has
    /// ended there may have been misled, and no checksum of an entry covers its head.
    pub(crate) fn has_wrong_head_beside(&self, slot: usize) -> bool {
        let is_wrong = |at: usize| at < self.count() && self.head(at) != head_of(self.suffix(at));
        is_wrong(slot.wrapping_sub(1)) || is_wrong(slot)
    }

    fn find_from(&self, first: usize, key: &[u8]) -> Result<usize, usize> {
        let (low, suffix) = self.find_head(first, key)?;
        self.find_among_equal_heads(low, head_of(suffix), suffix)
    }

    /// Returns the first slot at or after `first` whose head (the first four bytes after the
    /// prefix) equals that of `key`, and `key` without the page's prefix. Reads no cell.
    #[inline]
    pub(crate) fn find_head<'k>(
        &self,
        first: usize,
        key: &'k [u8],
    ) -> Result<(usize, &'k [u8]), usize> {
        let slots = self.slots();
        let prefix = self.prefix();
        let suffix = if prefix.is_empty() {
            key
        } else {
            let shared = key.len().min(prefix.len());
            match key[..shared].cmp(prefix) {
                Ordering::Less => return Err(first),
                Ordering::Greater => return Err(slots.len()),
                Ordering::Equal => &key[shared..],
            }
        };
        let head = head_of(suffix);
        let searched = slots.get(first..).unwrap_or_default();
        let low = first + searched.partition_point(|slot| slot_head(slot) < head);
        if slots.get(low).is_none_or(|slot| slot_head(slot) != head) {
            return Err(low);
        }
        Ok((low, suffix))
    }

    fn find_among_equal_heads(
        &self,
        mut low: usize,
        head: u32,
        suffix: &[u8],
    ) -> Result<usize, usize> {
        let slots = self.slots();
        let has_head = |slot: &[u8; SLOT_BYTES]| slot_head(slot) == head;
        let mut high = low + 1;
        // Most often only one key has these first four bytes.
        if slots.get(high).is_some_and(has_head) {
            high += slots[high..].partition_point(has_head);
            if self.is_leaf() {
                self.load_cells(low..high);
            }
        }
        while low < high {
            let middle = low + (high - low) / 2;
            match self.suffix(middle).cmp(suffix) {
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
                Ordering::Less => low = middle + 1,
            }
        }
        Err(low)
    }

    /// Reads a byte of some cells. Their cache misses overlap, unlike those of a binary search.
    fn load_cells(&self, slots: Range<usize>) {
        if slots.len() <= MAX_LOADED_CELLS {
            black_box(slots.fold(0, |all, slot| all | self.byte(self.cell_offset(slot))));
        }
    }
}
