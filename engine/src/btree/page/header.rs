//! One page: its header and its checksum.
//!
//! All integers are little-endian. `engine/FORMAT.md` has the same table.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | crc32c of bytes 4.. (of the whole run, in an overflow run) |
//! | 4 | 1 | kind |
//! | 5 | 1 | level: 0 in a leaf, above that the height over the leaves |
//! | 6 | 2 | count of slots |
//! | 8 | 2 | heap: where the lowest cell starts |
//! | 10 | 2 | garbage: bytes of removed cells inside the heap |
//! | 12 | 2 | length of the key prefix, which follows the header |
//! | 14 | 2 | flags |
//! | 16 | 7 | birth: the number of the state that made the page |
//! | 23 | 1 | the tree of a leaf or a branch plus 1, or 0 if it is unknown |
//! | 24 | 8 | number of the page itself |
//!
//! In the first page of an overflow run, offset 8 holds the length of its content as a u32.
//!
//! Invariant: a published page changes in two ways only, both atomic: a leaf gets new positions
//! until it is sealed, and then a checkpoint fills in the checksum. So only the writer may copy an
//! unsealed leaf, or read it as a whole.
#![allow(unsafe_code)] // positions change while readers use the other bytes

use std::cell::UnsafeCell;
use std::ops::Range;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use super::numbers::{PageNumber, StateNumber};
use crate::backend::TreeId;
pub use crate::page_size::PAGE_BYTES;
use crate::page_size::PAGE_SIZES;

/// Bytes of the header of every page.
pub const HEADER_BYTES: usize = 32;
/// Size in bytes of an entry in a page's slot array. It holds the first four bytes of the key after the
/// page's common prefix (`u32`), the cell's offset (`u16`), and the key's length without that prefix (`u16`).
pub(crate) const SLOT_BYTES: usize = 8;
/// Bytes of a page after its header. They hold the common key prefix, the slot array and the cells.
pub(crate) const BODY_BYTES: usize = PAGE_BYTES - HEADER_BYTES;
/// Maximum key length in bytes. For page splits to work, a branch page must fit three keys of this length,
/// and a leaf two.
pub const MAX_KEY_BYTES: usize = 1928;
/// The longest value. Its length must fit 32 bits.
pub const MAX_VALUE_BYTES: usize = 1 << 30;
/// Maximum bytes of key and payload in one cell of a page. It keeps a cell within half of the smallest
/// page, so that an overfull page can always be split in two.
pub const MAX_INLINE_ENTRY_BYTES: usize =
    (PAGE_SIZES[0] - HEADER_BYTES) / 2 - SLOT_BYTES - CELL_LENGTH_BYTES;
/// Bytes of the length field at the start of a cell.
const CELL_LENGTH_BYTES: usize = 2;

/// The page-header flag that says that a value in the page's subtree is stored outside its leaf. It may
/// outlive the last such value until the page is rebuilt.
pub(crate) const FLAG_OVERFLOW: u16 = 1;
/// The page-header flag of a leaf or branch that is wholly of format version 5: each of its entries
/// has a checksum, and its unused bytes are zero.
const FLAG_CURRENT: u16 = 2;

pub(crate) const CRC_BYTES: usize = 4;
pub(super) const KIND: usize = 4;
const LEVEL: usize = 5;
const COUNT: usize = 6;
const HEAP: usize = 8;
const GARBAGE: usize = 10;
const PREFIX: usize = 12;
const FLAGS: usize = 14;
const BIRTH: usize = 16;
const TREE: usize = 23;
const NUMBER: usize = 24;

const _: () = {
    assert!(NUMBER + 8 == HEADER_BYTES);
    assert!(PAGE_BYTES <= u16::MAX as usize);
    assert!(size_of::<TreePage>() == PAGE_BYTES);
    // Two cells of the largest size fit a leaf.
    assert!(2 * (SLOT_BYTES + CELL_LENGTH_BYTES + MAX_INLINE_ENTRY_BYTES) <= BODY_BYTES);
    // This limit is documented in FORMAT.md.
    assert!(MAX_INLINE_ENTRY_BYTES == 2022);
};

/// The kind of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Entries of a tree.
    Leaf = 1,
    /// Children of a tree.
    Branch = 2,
    /// The first page of a run with one long value.
    Overflow = 3,
    /// Part of the free-space bitmap.
    Bitmap = 4,
    /// Part of a linked list that locates the free-space bitmap pages or describes the value
    /// segments.
    Directory = 5,
}

/// One page. The checksum is a field of its own, because a checkpoint fills it in while readers
/// use the page.
#[repr(C, align(8))]
pub(crate) struct TreePage {
    crc: AtomicU32,
    rest: UnsafeCell<[u8; PAGE_BYTES - CRC_BYTES]>,
}

impl Clone for TreePage {
    fn clone(&self) -> Self {
        Self::of(self.span(CRC_BYTES..PAGE_BYTES))
    }
}

impl TreePage {
    pub(crate) const fn zeroed() -> Self {
        Self {
            crc: AtomicU32::new(0),
            rest: UnsafeCell::new([0; PAGE_BYTES - CRC_BYTES]),
        }
    }

    fn of(rest: &[u8]) -> Self {
        let mut page = Self::zeroed();
        page.rest.get_mut().copy_from_slice(rest);
        page
    }

    /// Parses the first page of `bytes`, without its checksum.
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        Self::of(&bytes[CRC_BYTES..PAGE_BYTES])
    }

    #[inline]
    fn cells(&self, range: Range<usize>) -> &[AtomicU8] {
        // SAFETY: an atomic byte has the layout of a byte in an `UnsafeCell`.
        let all = unsafe { &*self.rest.get().cast::<[AtomicU8; PAGE_BYTES - CRC_BYTES]>() };
        &all[range.start - CRC_BYTES..range.end - CRC_BYTES]
    }

    /// Returns a range of the page's bytes. Offsets count from the start of the page; the
    /// checksum cannot be reached.
    #[inline]
    pub(crate) fn span(&self, range: Range<usize>) -> &[u8] {
        let cells = self.cells(range);
        // SAFETY: by the invariant of this module, the range contains no value position that is
        // updated in place.
        unsafe { std::slice::from_raw_parts(cells.as_ptr().cast(), cells.len()) }
    }

    pub(crate) fn span_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        &mut self.rest.get_mut()[range.start - CRC_BYTES..range.end - CRC_BYTES]
    }

    /// Reads bytes that may be changing concurrently. Loads each byte separately, because
    /// cells are not aligned.
    #[inline]
    pub(crate) fn load<const N: usize>(&self, at: usize) -> [u8; N] {
        let cells = self.cells(at..at + N);
        std::array::from_fn(|at| cells[at].load(Ordering::Relaxed))
    }

    pub(crate) fn store<const N: usize>(&self, at: usize, bytes: [u8; N]) {
        for (cell, byte) in self.cells(at..at + N).iter().zip(bytes) {
            cell.store(byte, Ordering::Relaxed);
        }
    }

    pub(crate) fn shift(&mut self, range: Range<usize>, to: usize) {
        self.rest.get_mut().copy_within(
            range.start - CRC_BYTES..range.end - CRC_BYTES,
            to - CRC_BYTES,
        );
    }

    #[inline]
    pub(super) fn byte(&self, at: usize) -> u8 {
        self.span(at..at + 1)[0]
    }

    /// Makes this an empty page without a prefix.
    pub(crate) fn format(&mut self, kind: Kind, level: u8) {
        self.span_mut(KIND..LEVEL + 1)
            .copy_from_slice(&[kind as u8, level]);
        self.set_u16(COUNT, 0);
        self.set_u16(HEAP, PAGE_BYTES as u16);
        self.set_u16(GARBAGE, 0);
        self.set_u16(PREFIX, 0);
        let is_slotted = matches!(kind, Kind::Leaf | Kind::Branch);
        self.set_u16(FLAGS, if is_slotted { FLAG_CURRENT } else { 0 });
        self.body_mut().fill(0);
    }

    /// Copies the content of `from`, a page of a tree. This page keeps its own checksum, birth
    /// state and page number, and the free bytes between slots and cells become zero.
    pub(crate) fn copy_content(&mut self, from: &TreePage) {
        let heap = from.heap();
        let slots_end = heap - from.contiguous_free();
        for range in [KIND..BIRTH, HEADER_BYTES..slots_end, heap..PAGE_BYTES] {
            self.span_mut(range.clone())
                .copy_from_slice(from.span(range));
        }
        self.span_mut(slots_end..heap).fill(0);
    }

    /// Makes this a new page, which has no checksum yet.
    pub(crate) fn identify(&mut self, birth: StateNumber, number: PageNumber) {
        *self.crc.get_mut() = 0;
        self.set_u64(BIRTH, birth.0);
        self.set_u64(NUMBER, number.0);
    }

    pub(crate) fn u16_at(&self, at: usize) -> u16 {
        let bytes = self.span(at..at + 2);
        u16::from_le_bytes([bytes[0], bytes[1]])
    }

    pub(crate) fn set_u16(&mut self, at: usize, value: u16) {
        self.span_mut(at..at + 2)
            .copy_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u64_at(&self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(self.span(at..at + 8));
        u64::from_le_bytes(bytes)
    }

    pub(crate) fn set_u64(&mut self, at: usize, value: u64) {
        self.span_mut(at..at + 8)
            .copy_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        Some(match self.byte(KIND) {
            1 => Kind::Leaf,
            2 => Kind::Branch,
            3 => Kind::Overflow,
            4 => Kind::Bitmap,
            5 => Kind::Directory,
            _ => return None,
        })
    }

    /// Returns whether the header has no kind, as in a page that the disk has zeroed.
    #[inline]
    pub(crate) fn is_blank(&self) -> bool {
        self.byte(KIND) == 0
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.byte(KIND) == Kind::Leaf as u8
    }

    pub(crate) fn is_branch(&self) -> bool {
        self.byte(KIND) == Kind::Branch as u8
    }

    pub(crate) fn level(&self) -> u8 {
        self.byte(LEVEL)
    }

    pub(crate) fn count(&self) -> usize {
        usize::from(self.u16_at(COUNT))
    }

    pub(crate) fn set_count(&mut self, count: usize) {
        self.set_u16(COUNT, count as u16);
    }

    pub(crate) fn heap(&self) -> usize {
        usize::from(self.u16_at(HEAP))
    }

    pub(crate) fn set_heap(&mut self, heap: usize) {
        self.set_u16(HEAP, heap as u16);
    }

    pub(crate) fn garbage(&self) -> usize {
        usize::from(self.u16_at(GARBAGE))
    }

    pub(crate) fn set_garbage(&mut self, garbage: usize) {
        self.set_u16(GARBAGE, garbage as u16);
    }

    pub(crate) fn prefix_len(&self) -> usize {
        usize::from(self.u16_at(PREFIX))
    }

    pub(crate) fn set_prefix_len(&mut self, length: usize) {
        self.set_u16(PREFIX, length as u16);
    }

    pub(crate) fn has_overflow(&self) -> bool {
        self.u16_at(FLAGS) & FLAG_OVERFLOW != 0
    }

    pub(crate) fn set_has_overflow(&mut self) {
        let flags = self.u16_at(FLAGS) | FLAG_OVERFLOW;
        self.set_u16(FLAGS, flags);
    }

    /// Returns whether this page has the [`FLAG_CURRENT`].
    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        self.u16_at(FLAGS) & FLAG_CURRENT != 0
    }

    pub(super) fn clear_current(&mut self) {
        let flags = self.u16_at(FLAGS) & !FLAG_CURRENT;
        self.set_u16(FLAGS, flags);
    }

    pub(crate) fn birth(&self) -> StateNumber {
        StateNumber(self.u64_at(BIRTH) & (u64::MAX >> 8))
    }

    /// Returns the tree that a leaf or a branch belongs to. Only a repair needs it, and pages from
    /// before format version 5 lack it.
    pub(crate) fn tree(&self) -> Option<TreeId> {
        self.byte(TREE).checked_sub(1).map(TreeId)
    }

    /// Sets the tree. [`TreePage::identify`] clears it.
    pub(crate) fn set_tree(&mut self, tree: Option<TreeId>) {
        self.span_mut(TREE..TREE + 1)[0] = tree.map_or(0, |tree| tree.0 + 1);
    }

    /// Returns all bytes of the page, with a new checksum.
    pub(crate) fn sealed_bytes(&self) -> Vec<u8> {
        let content = self.span(CRC_BYTES..PAGE_BYTES);
        [&self.checksum().to_le_bytes(), content].concat()
    }

    pub(crate) fn number(&self) -> PageNumber {
        PageNumber(self.u64_at(NUMBER))
    }

    /// Computes the checksum of the page.
    pub(crate) fn checksum(&self) -> u32 {
        crc32c::crc32c(self.span(CRC_BYTES..PAGE_BYTES))
    }

    /// Returns whether a checkpoint has given the page a checksum, and the page no longer matches it.
    pub(crate) fn contradicts_its_checksum(&self) -> bool {
        let stored = self.stored_checksum();
        stored != 0 && stored != self.checksum()
    }

    /// Computes the checksum of the overflow run that starts here and holds `value`.
    pub(crate) fn run_checksum(&self, value: &[u8]) -> u32 {
        let header = crc32c::crc32c(self.span(CRC_BYTES..HEADER_BYTES));
        crc32c::crc32c_append(header, value)
    }

    pub(crate) fn stored_checksum(&self) -> u32 {
        u32::from_le(self.crc.load(Ordering::Acquire))
    }

    /// Fills in the checksum of a page whose content no longer changes.
    pub(crate) fn set_checksum(&self, crc: u32) {
        self.crc.store(crc.to_le(), Ordering::Release);
    }

    /// Returns the number of bytes in the overflow run that starts here.
    pub(crate) fn run_length(&self) -> usize {
        usize::from(self.u16_at(HEAP)) | usize::from(self.u16_at(GARBAGE)) << 16
    }

    /// Makes this the first page of an overflow run.
    pub(crate) fn format_run(&mut self, length: u32) {
        self.format(Kind::Overflow, 0);
        self.set_u16(HEAP, length as u16);
        self.set_u16(GARBAGE, (length >> 16) as u16);
    }

    pub(crate) fn body(&self) -> &[u8] {
        self.span(HEADER_BYTES..PAGE_BYTES)
    }

    pub(crate) fn body_mut(&mut self) -> &mut [u8] {
        self.span_mut(HEADER_BYTES..PAGE_BYTES)
    }
}

/// Returns the header of an overflow run at page `number` that holds `value`.
pub(crate) fn run_head(birth: StateNumber, number: PageNumber, value: &[u8]) -> [u8; HEADER_BYTES] {
    let mut page = TreePage::zeroed();
    page.identify(birth, number);
    page.format_run(value.len() as u32);
    let mut head = [0; HEADER_BYTES];
    head[CRC_BYTES..].copy_from_slice(page.span(CRC_BYTES..HEADER_BYTES));
    head[..CRC_BYTES].copy_from_slice(&page.run_checksum(value).to_le_bytes());
    head
}

/// Computes the checksum of a page or of an overflow run.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(&bytes[CRC_BYTES..])
}

/// Returns how many bytes the checksum in `header` covers: one page, or a whole overflow run.
pub(crate) fn checked_bytes(header: &[u8]) -> usize {
    if header[KIND] != Kind::Overflow as u8 {
        return PAGE_BYTES;
    }
    let length = [0, 1, 2, 3].map(|byte| header[HEAP + byte]);
    HEADER_BYTES + u32::from_le_bytes(length) as usize
}

pub(crate) fn stored_checksum(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Returns how many pages an overflow run with `length` bytes takes.
pub(crate) fn run_pages(length: usize) -> u64 {
    (HEADER_BYTES + length).div_ceil(PAGE_BYTES) as u64
}
