//! Consecutive pages.

use std::ops::Range;

use super::numbers::{PageNumber, StateNumber};

/// A range of consecutive pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Extent {
    pub(crate) page: PageNumber,
    pub(crate) pages: u64,
}

impl Extent {
    pub(crate) fn one(page: PageNumber) -> Self {
        Self { page, pages: 1 }
    }

    /// Returns the number of the first page after this extent.
    pub(crate) fn end(self) -> PageNumber {
        self.page + self.pages
    }

    /// Returns the offsets of these pages' bytes in the file.
    pub(crate) fn bytes(self) -> Range<u64> {
        self.page.offset()..self.end().offset()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = PageNumber> {
        self.page.until(self.end())
    }
}

/// Freed pages, and the number of the state that created them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Freed {
    pub(crate) extent: Extent,
    pub(crate) birth: StateNumber,
}
