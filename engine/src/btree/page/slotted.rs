//! Slots and cells, which leaves and branches have in common.
//!
//! The header is followed by the prefix that all keys of the page share, then by the slots in
//! key order. Cells fill the page from its end down, in any order. A cell is `payload length
//! u16, key suffix, payload`. The top bit of the length says that the payload refers to a
//! value outside the leaf. The next bit says that the payload ends with a checksum (`entry.rs`). The first
//! child of a branch has no key, because it covers everything below the
//! second child's separator: see [`TreePage::first_key`].
//!
//! Invariant: a change leaves zeroes in place of the bytes that it removes.

use std::ops::Range;

use super::entry::CHECKSUM_BYTES;
use super::header::{HEADER_BYTES, Kind, PAGE_BYTES, SLOT_BYTES, TreePage};
use super::search::head_of;

const OVERFLOW_BIT: u16 = 0x8000;
const CHECKSUM_BIT: u16 = 0x4000;
const LENGTH_BITS: u16 = CHECKSUM_BIT - 1;

/// A key in two parts: the page's prefix and the rest.
pub(crate) type KeyParts<'p> = (&'p [u8], &'p [u8]);

/// A cell to be inserted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewCell<'c> {
    pub(crate) key: &'c [u8],
    pub(crate) payload: &'c [u8],
    pub(crate) overflow: bool,
    /// Whether the payload ends with a checksum.
    pub(crate) has_checksum: bool,
}

/// The place of a cell's payload in its page, and the cell's flags.
pub(super) struct Shape {
    /// The payload without its checksum.
    pub(super) content: Range<usize>,
    pub(super) overflow: bool,
    pub(super) has_checksum: bool,
}

impl NewCell<'_> {
    fn flags(&self) -> u16 {
        (u16::from(self.overflow) * OVERFLOW_BIT) | (u16::from(self.has_checksum) * CHECKSUM_BIT)
    }
}

impl TreePage {
    pub(crate) fn slots(&self) -> &[[u8; SLOT_BYTES]] {
        let start = self.slot_offset(0);
        let end = start + self.count() * SLOT_BYTES;
        self.span(start..end).as_chunks().0
    }

    /// Returns the offset of slot `index`. The prefix lies between header and slots, so that a
    /// search reads one contiguous range of memory.
    pub(crate) fn slot_offset(&self, index: usize) -> usize {
        HEADER_BYTES + self.prefix_len() + index * SLOT_BYTES
    }

    pub(crate) fn head(&self, index: usize) -> u32 {
        let slot = &self.slots()[index];
        u32::from_le_bytes([slot[0], slot[1], slot[2], slot[3]])
    }

    /// Returns the offset of a cell. It lies in the page even if the slot has changed since the page
    /// was validated, so that the cell's checksum can report the damage.
    pub(crate) fn cell_offset(&self, index: usize) -> usize {
        let slot = &self.slots()[index];
        usize::from(u16::from_le_bytes([slot[4], slot[5]])).clamp(HEADER_BYTES, PAGE_BYTES - 2)
    }

    pub(crate) fn suffix_len(&self, index: usize) -> usize {
        let slot = &self.slots()[index];
        usize::from(u16::from_le_bytes([slot[6], slot[7]]))
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        self.span(HEADER_BYTES..HEADER_BYTES + self.prefix_len())
    }

    pub(crate) fn suffix(&self, index: usize) -> &[u8] {
        let start = self.cell_offset(index) + 2;
        self.span(start..PAGE_BYTES.min(start + self.suffix_len(index)))
    }

    #[inline(always)]
    pub(crate) fn key_parts(&self, index: usize) -> KeyParts<'_> {
        (self.prefix(), self.suffix(index))
    }

    /// Returns the first slot that has a key.
    pub(crate) fn first_key(&self) -> usize {
        usize::from(self.is_branch())
    }

    pub(crate) fn payload(&self, index: usize) -> &[u8] {
        let range = self.payload_range(index);
        self.span(range)
    }

    pub(crate) fn payload_mut(&mut self, index: usize) -> &mut [u8] {
        let range = self.payload_range(index);
        self.span_mut(range)
    }

    pub(crate) fn payload_is_overflow(&self, index: usize) -> bool {
        self.u16_at(self.cell_offset(index)) & OVERFLOW_BIT != 0
    }

    pub(crate) fn has_checksum(&self, index: usize) -> bool {
        self.u16_at(self.cell_offset(index)) & CHECKSUM_BIT != 0
    }

    #[inline(always)]
    pub(crate) fn payload_range(&self, index: usize) -> Range<usize> {
        let offset = self.cell_offset(index);
        let length = usize::from(self.u16_at(offset) & LENGTH_BITS);
        let start = offset + 2 + self.suffix_len(index);
        start..start + length
    }

    /// Returns the shape of a cell's payload, or `None` if damage has moved it outside the page.
    #[inline(always)]
    pub(super) fn shape(&self, index: usize) -> Option<Shape> {
        let offset = self.cell_offset(index);
        let start = offset + 2 + self.suffix_len(index);
        let length = self.u16_at(offset);
        let end = start + usize::from(length & LENGTH_BITS);
        let has_checksum = length & CHECKSUM_BIT != 0;
        let checksum = usize::from(has_checksum) * CHECKSUM_BYTES;
        (start + checksum <= end && end <= PAGE_BYTES).then(|| Shape {
            content: start..end - checksum,
            overflow: length & OVERFLOW_BIT != 0,
            has_checksum,
        })
    }

    /// Returns a payload without its checksum.
    pub(crate) fn content(&self, index: usize) -> &[u8] {
        self.shape(index).map_or(&[], |it| self.span(it.content))
    }

    /// Returns a copy of cell `index` with the whole key `key`.
    pub(crate) fn cell_with<'c>(&'c self, index: usize, key: &'c [u8]) -> NewCell<'c> {
        NewCell {
            key,
            payload: self.payload(index),
            overflow: self.payload_is_overflow(index),
            has_checksum: self.has_checksum(index),
        }
    }

    pub(crate) fn cell_len(&self, index: usize) -> usize {
        let offset = self.cell_offset(index);
        2 + self.suffix_len(index) + usize::from(self.u16_at(offset) & LENGTH_BITS)
    }

    /// Returns the free bytes between slots and cells.
    pub(crate) fn contiguous_free(&self) -> usize {
        self.heap() - self.slot_offset(self.count())
    }

    /// Returns the free bytes that the page would have if it were rebuilt without garbage.
    pub(crate) fn total_free(&self) -> usize {
        self.contiguous_free() + self.garbage()
    }

    /// Returns the bytes in use after the header.
    pub(crate) fn used(&self) -> usize {
        PAGE_BYTES - HEADER_BYTES - self.total_free()
    }

    /// Skips empty parts, which are frequent, because each copy is a call.
    #[inline]
    fn put_bytes(&mut self, at: usize, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.span_mut(at..at + bytes.len()).copy_from_slice(bytes);
        }
    }

    /// Sets the prefix of a page without cells.
    pub(crate) fn set_prefix(&mut self, prefix: KeyParts<'_>) {
        debug_assert_eq!(self.count(), 0, "the prefix would move the slots");
        let length = prefix.0.len() + prefix.1.len();
        self.put_bytes(HEADER_BYTES, prefix.0);
        self.put_bytes(HEADER_BYTES + prefix.0.len(), prefix.1);
        self.set_prefix_len(length);
        self.set_heap(PAGE_BYTES);
    }

    /// Inserts a cell at `index`. The caller has removed the prefix from the key and checked
    /// that the cell fits between slots and cells.
    pub(crate) fn insert_cell(
        &mut self,
        index: usize,
        suffix: KeyParts<'_>,
        payload: &[u8],
        overflow: bool,
    ) {
        self.insert_flagged(index, suffix, payload, u16::from(overflow) * OVERFLOW_BIT);
    }

    /// Inserts a cell that fits, and whose key starts with this page's prefix.
    pub(crate) fn insert_new(&mut self, index: usize, cell: &NewCell<'_>) {
        debug_assert!(cell.key.starts_with(self.prefix()), "the key would change");
        let suffix = &cell.key[self.prefix_len()..];
        self.insert_flagged(index, (suffix, &[]), cell.payload, cell.flags());
    }

    fn insert_flagged(&mut self, index: usize, suffix: KeyParts<'_>, payload: &[u8], flags: u16) {
        let at = self.reserve_cell(index, suffix, payload.len(), flags);
        self.put_bytes(at, suffix.0);
        self.put_bytes(at + suffix.0.len(), suffix.1);
        self.put_bytes(at + suffix.0.len() + suffix.1.len(), payload);
    }

    /// Inserts the slot and the length field of a cell. Returns the offset at which the caller must
    /// write the suffix and then the payload.
    #[inline(always)]
    fn reserve_cell(
        &mut self,
        index: usize,
        suffix: KeyParts<'_>,
        payload_len: usize,
        flags: u16,
    ) -> usize {
        let key_len = suffix.0.len() + suffix.1.len();
        let count = self.count();
        debug_assert!(index <= count, "slot {index} leaves a gap");
        debug_assert!(
            payload_len <= usize::from(LENGTH_BITS),
            "the length would set a flag"
        );
        debug_assert!(
            SLOT_BYTES + 2 + key_len + payload_len <= self.contiguous_free(),
            "the cell would overwrite slots"
        );
        let offset = self.heap() - (2 + key_len + payload_len);
        let slot = self.slot_offset(index);
        if index < count {
            self.shift(slot..self.slot_offset(count), slot + SLOT_BYTES);
        }
        self.set_u16(offset, payload_len as u16 | flags);
        self.put_bytes(slot, &head_of_parts(suffix).to_le_bytes());
        self.set_u16(slot + 4, offset as u16);
        self.set_u16(slot + 6, key_len as u16);
        self.set_heap(offset);
        self.set_count(count + 1);
        if flags & OVERFLOW_BIT != 0 {
            self.set_has_overflow();
        }
        if flags & CHECKSUM_BIT == 0 && self.is_leaf() {
            self.clear_current();
        }
        offset + 2
    }

    /// Removes the cell at `index`. If it is the first child of a branch, the next child
    /// becomes the first one and loses its key.
    pub(crate) fn remove_cell(&mut self, index: usize) {
        self.remove_cells(index..index + 1);
    }

    /// Removes a range of cells, like [`TreePage::remove_cell`].
    pub(crate) fn remove_cells(&mut self, range: Range<usize>) {
        let count = self.count();
        debug_assert!(range.end <= count, "{range:?} of {count} cells");
        let mut freed = 0;
        for index in range.clone() {
            let cell = self.cell_offset(index)..self.payload_range(index).end;
            freed += cell.len();
            self.span_mut(cell).fill(0);
        }
        let from = self.slot_offset(range.end);
        let to = self.slot_offset(range.start);
        self.shift(from..self.slot_offset(count), to);
        self.set_count(count - range.len());
        let unused_slots = self.slot_offset(self.count())..self.slot_offset(count);
        self.span_mut(unused_slots).fill(0);
        self.set_garbage(self.garbage() + freed);
        if range.start == 0 && self.is_branch() && self.count() > 0 {
            self.drop_first_key();
        }
    }

    /// Removes the key of a branch's first child.
    fn drop_first_key(&mut self) {
        let offset = self.cell_offset(0);
        let key_len = self.suffix_len(0);
        if key_len == 0 {
            return;
        }
        // Moves the cell's length field next to its payload. The bytes before it become garbage.
        let length = self.u16_at(offset);
        self.span_mut(offset..offset + key_len).fill(0);
        self.set_u16(offset + key_len, length);
        self.set_garbage(self.garbage() + key_len);
        let slot = self.slot_offset(0);
        self.span_mut(slot..slot + 4).fill(0);
        self.set_u16(slot + 4, (offset + key_len) as u16);
        self.set_u16(slot + 6, 0);
    }

    /// Appends cell `index` of `from`, without its key if `keyless`. The key must start with
    /// this page's prefix, and the cell must fit.
    pub(crate) fn append_from(&mut self, from: &TreePage, index: usize, keyless: bool) {
        let (prefix, suffix) = from.key_parts(index);
        let cut = self.prefix_len();
        let parts = if keyless || suffix.is_empty() && index < from.first_key() {
            (&[][..], &[][..])
        } else if cut <= prefix.len() {
            (&prefix[cut..], suffix)
        } else {
            (&[][..], &suffix[cut - prefix.len()..])
        };
        let flags = from.u16_at(from.cell_offset(index)) & !LENGTH_BITS;
        let payload = from.payload_range(index);
        let at = self.reserve_cell(self.count(), parts, payload.len(), flags);
        self.put_bytes(at, parts.0);
        // The end of the key and the payload are adjacent, so one copy moves both.
        let rest = from.span(payload.start - parts.1.len()..payload.end);
        self.put_bytes(at + parts.0.len(), rest);
    }

    /// Appends a new cell, like [`TreePage::append_from`].
    pub(crate) fn append_new(&mut self, cell: &NewCell<'_>, keyless: bool) {
        debug_assert!(
            keyless || cell.key.starts_with(self.prefix()),
            "the key would change"
        );
        let suffix = if keyless {
            &[][..]
        } else {
            &cell.key[self.prefix_len()..]
        };
        self.insert_flagged(self.count(), (suffix, &[]), cell.payload, cell.flags());
    }

    /// Rewrites the page without garbage and with a shorter prefix of `prefix_len` bytes. The
    /// cells must still fit.
    pub(crate) fn rebuild(&mut self, prefix_len: usize) {
        let old = self.clone();
        self.format_like(&old);
        self.set_prefix((&old.prefix()[..prefix_len], &[]));
        for index in 0..old.count() {
            self.append_from(&old, index, false);
        }
        self.note_overflow_below();
        debug_assert_eq!((self.count(), self.garbage()), (old.count(), 0));
    }

    /// Makes this an empty page of the same kind and level as `model`.
    pub(crate) fn format_like(&mut self, model: &TreePage) {
        let kind = if model.is_branch() {
            Kind::Branch
        } else {
            Kind::Leaf
        };
        self.format(kind, model.level());
    }

    /// Returns the value that [`TreePage::used`] would have with a prefix of `prefix_len` bytes.
    pub(crate) fn used_with_prefix(&self, prefix_len: usize) -> usize {
        let keys = self.count() - self.first_key().min(self.count());
        self.used() + keys * self.prefix_len() - keys * prefix_len + prefix_len - self.prefix_len()
    }
}

/// Returns the head of a key suffix that comes in two parts.
#[inline(always)]
fn head_of_parts(suffix: KeyParts<'_>) -> u32 {
    match suffix {
        (whole, []) | ([], whole) => head_of(whole),
        (first, second) => {
            let shift = u8::BITS * first.len() as u32;
            head_of(first) | head_of(second).unbounded_shr(shift)
        }
    }
}

/// Returns the length of the common prefix of two keys.
pub(crate) fn common_prefix(left: KeyParts<'_>, right: KeyParts<'_>) -> usize {
    // Keys of the same page always have equal prefixes, and keys of neighbouring pages often do.
    // Empty ones skip `memcmp`, whose AVX-512 version takes 100 ns for a dangling pointer.
    if left.0.is_empty() && right.0.is_empty() || left.0 == right.0 {
        return left.0.len() + common_bytes(left.1, right.1);
    }
    let left = left.0.iter().chain(left.1);
    let right = right.0.iter().chain(right.1);
    left.zip(right).take_while(|(l, r)| l == r).count()
}

/// Returns the length of the common prefix of two slices. Compares eight bytes at a time.
pub(crate) fn common_bytes(left: &[u8], right: &[u8]) -> usize {
    let chunks = left.as_chunks::<8>().0.iter().zip(right.as_chunks().0);
    let same = 8 * chunks.take_while(|(l, r)| l == r).count();
    let rest = left[same..].iter().zip(&right[same..]);
    same + rest.take_while(|(l, r)| l == r).count()
}

/// Returns the first `length` bytes of a key.
pub(crate) fn truncate(key: KeyParts<'_>, length: usize) -> KeyParts<'_> {
    let first = length.min(key.0.len());
    (&key.0[..first], &key.1[..length - first])
}

pub(crate) fn joined(key: KeyParts<'_>) -> Vec<u8> {
    [key.0, key.1].concat()
}
