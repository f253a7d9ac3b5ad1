//! A set of pages that threads share without a lock.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::btree::page::{Extent, PageNumber};

/// Number of 64-bit words in each lazily allocated part of the bitmap: enough for 1 GiB of 4 KiB pages.
const PART_WORDS: usize = 4096;

/// A bitmap with one bit per page. Each part of it is allocated when its first bit is set. All
/// pages passed to one method call must have their bits in the same 64-bit word, as the pages of a
/// value segment do.
#[derive(Debug)]
pub(super) struct PageBits(Box<[OnceLock<Box<[AtomicU64]>>]>);

impl PageBits {
    pub(super) fn new(pages: u64) -> Self {
        let parts = pages.div_ceil(64 * PART_WORDS as u64);
        Self((0..parts).map(|_| OnceLock::new()).collect())
    }

    /// Returns the word with the bit of a page, if its part exists.
    #[inline]
    fn word(&self, page: PageNumber) -> Option<&AtomicU64> {
        let word = (page.0 / 64) as usize;
        self.0.get(word / PART_WORDS)?.get()?.get(word % PART_WORDS)
    }

    /// Returns whether all of `pages` are in the set.
    #[inline]
    pub(super) fn contains(&self, pages: Extent) -> bool {
        let word = self.word(pages.page);
        word.is_some_and(|word| !word.load(Ordering::Acquire) & mask(pages) == 0)
    }

    pub(super) fn insert(&self, pages: Extent) {
        // Most pages are reused pages, whose bit is already set. Reading the bit first avoids an
        // atomic write, which would wait for all of this core's earlier memory writes.
        if !self.contains(pages) {
            let word = (pages.page.0 / 64) as usize;
            let zeroes = || (0..PART_WORDS).map(|_| AtomicU64::new(0)).collect();
            let part = self.0[word / PART_WORDS].get_or_init(zeroes);
            part[word % PART_WORDS].fetch_or(mask(pages), Ordering::AcqRel);
        }
    }

    pub(super) fn remove(&self, pages: Extent) {
        if let Some(word) = self.word(pages.page) {
            word.fetch_and(!mask(pages), Ordering::AcqRel);
        }
    }
}

#[inline]
fn mask(pages: Extent) -> u64 {
    debug_assert!(pages.page.0 % 64 + pages.pages <= 64, "{pages:?}");
    ((1 << pages.pages) - 1) << (pages.page.0 % 64)
}
