//! The position of a value in the value log, and the size of a value segment.

use super::entry::CHECKSUM_BYTES;
use super::extent::Extent;
use super::header::PAGE_BYTES;
use super::numbers::PageNumber;
use crate::page_size::pages_for;

pub(crate) const SEGMENT_BYTES: u64 = 64 << 10;
/// Size of a value-log segment, in pages. Its first page number is a multiple of this.
pub(crate) const SEGMENT_PAGES: u64 = pages_for(SEGMENT_BYTES);
/// Maximum bytes of values in a value segment.
pub(crate) const SEGMENT_CAPACITY: usize = u16::MAX as usize;
/// Maximum length in bytes of a value in the value log. A longer one gets contiguous overflow pages.
pub(crate) const MAX_SEGMENT_VALUE_BYTES: usize = 16 << 10;

const _: () = assert!(SEGMENT_CAPACITY as u64 + 1 == SEGMENT_BYTES);

/// The location of a value in the value log: its offset in the file (47 bits), a bit for a
/// [suffix](ValuePlace::with_suffix), its length (15 bits), and a marker bit that is always set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValuePlace(pub(crate) u64);

impl ValuePlace {
    /// The bit that distinguishes a position in the value log from the page number of an overflow run.
    pub(crate) const MARK: u64 = 1 << 63;
    const SUFFIX: u64 = 1 << 47;

    pub(crate) fn new(offset: u64, length: usize) -> Self {
        Self(Self::MARK | (length as u64) << 48 | offset)
    }

    pub(crate) fn offset(self) -> u64 {
        self.0 & (Self::SUFFIX - 1)
    }

    /// Marks the last bytes at this position as a checksum of the others. A value of an older format
    /// gets this *suffix* when it moves, because its leaf may have no room for a checksum.
    pub(crate) fn with_suffix(self) -> Self {
        Self(self.0 | Self::SUFFIX)
    }

    pub(crate) fn has_suffix(self) -> bool {
        self.0 & Self::SUFFIX != 0
    }

    /// Returns the number of bytes at this position, without a suffix.
    pub(crate) fn value_len(self) -> usize {
        let suffix = usize::from(self.has_suffix()) * CHECKSUM_BYTES;
        self.len().saturating_sub(suffix)
    }

    pub(crate) fn len(self) -> usize {
        ((self.0 & !Self::MARK) >> 48) as usize
    }

    pub(crate) fn segment(self) -> usize {
        (self.offset() / SEGMENT_BYTES) as usize
    }

    /// Returns the offset of the value's end in its value segment.
    pub(crate) fn end(self) -> usize {
        (self.offset() % SEGMENT_BYTES) as usize + self.len()
    }

    /// Returns the pages that hold the value.
    pub(crate) fn pages(self) -> Extent {
        let page = self.offset() / PAGE_BYTES as u64;
        let end = (self.offset() + self.len() as u64).div_ceil(PAGE_BYTES as u64);
        let pages = end - page;
        Extent {
            page: PageNumber(page),
            pages,
        }
    }

    pub(crate) fn is_valid(self) -> bool {
        self.0 & Self::MARK != 0 && self.value_len() > 0 && self.end() <= SEGMENT_CAPACITY
    }
}

/// Returns the pages of a value segment.
pub(crate) fn extent_of(segment: usize) -> Extent {
    Extent {
        page: PageNumber(segment as u64 * SEGMENT_PAGES),
        pages: SEGMENT_PAGES,
    }
}

impl Extent {
    /// Returns the groups of [`SEGMENT_PAGES`] pages within this extent for which `is_chosen`
    /// holds. Adjacent groups are joined.
    pub(crate) fn groups_where(self, is_chosen: impl Fn(&Self) -> bool) -> Vec<Self> {
        let indexes = self.page.0.div_ceil(SEGMENT_PAGES) as usize..self.end().group();
        let mut joined: Vec<Self> = Vec::new();
        for group in indexes.map(extent_of).filter(is_chosen) {
            match joined.last_mut() {
                Some(last) if last.end() == group.page => last.pages += group.pages,
                _ => joined.push(group),
            }
        }
        joined
    }
}
