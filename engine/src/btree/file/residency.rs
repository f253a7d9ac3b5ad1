//! Finds pages that are not in memory, before a reader waits for them.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use super::page_file::PageFile;
use super::view::StateView;
use crate::btree::page::{
    Extent, MAX_DEPTH, PAGE_BYTES, PageNumber, Place, SEGMENT_PAGES, extent_of,
};
use crate::page_size::pages_for;
use crate::tuning::WARM_UP_BLIND_PAGE_TIME;

/// Maximum number of pages of values that are read from the disk at a time: 32 MiB. With little
/// memory, more would be evicted before they are used.
const MAX_FETCHED_PAGES: u64 = pages_for(32 << 20);
/// Maximum number of adjacent pages that are merged into one read: 128 KiB, which any disk takes.
const JOINED_PAGES: u64 = pages_for(128 << 10);

impl PageFile {
    /// Sets whether a value's whole segment is read ahead of it.
    pub(crate) fn set_dense(&self, is_dense: bool) {
        self.is_dense.store(is_dense, Relaxed);
    }

    #[inline]
    pub(super) fn is_dense(&self) -> bool {
        self.is_dense.load(Relaxed)
    }

    /// Asks the kernel to read pages that are or were part of the file. Does not wait for them.
    pub(crate) fn request(&self, extent: Extent) {
        let (offset, length) = bytes_of(extent);
        self.map.load().will_need(offset, length);
    }

    /// Like [`PageFile::request`], for the pages of the bytes at `offsets`.
    pub(crate) fn request_bytes(&self, offsets: Range<u64>) {
        let length = offsets.end - offsets.start;
        self.map
            .load()
            .will_need(offsets.start as usize, length as usize);
    }

    /// Returns how many bytes of `extent` are not in the page cache. The pages are or were part of
    /// the file.
    pub(crate) fn absent_bytes(&self, extent: Extent) -> u64 {
        let (offset, length) = bytes_of(extent);
        self.map.load().absent_bytes(offset, length) as u64
    }

    /// Waits until the kernel has read the requested pages, and maps them into this process.
    /// Proactive memory reclaim evicts unmapped pages first.
    pub(crate) fn await_pages(&self, extent: Extent) {
        let (offset, length) = bytes_of(extent);
        if !self.map.load_full().populate(offset, length) {
            std::thread::sleep(WARM_UP_BLIND_PAGE_TIME * extent.pages as u32);
        }
    }
}

fn bytes_of(extent: Extent) -> (usize, usize) {
    (
        extent.page.offset() as usize,
        extent.pages as usize * PAGE_BYTES,
    )
}

impl StateView<'_> {
    /// Returns whether a lookup of `key` below page `number` would have to read from the disk.
    /// Touches only pages that are in memory.
    pub(crate) fn is_absent(&self, mut number: PageNumber, key: &[u8]) -> bool {
        for _ in 0..MAX_DEPTH {
            if self.lacks(Extent::one(number)) {
                return true;
            }
            let Ok(page) = self.page(number) else { break };
            if page.is_leaf() {
                let place = page
                    .find(key)
                    .ok()
                    .and_then(|slot| self.value(page, slot).place());
                return place.is_some_and(|place| self.lacks(place.pages()));
            }
            number = page.child_page(page.child_for(key));
        }
        false
    }

    /// Asks the kernel to read the pages that are not in memory. Returns whether there were any.
    pub(crate) fn fetch(&self, extent: Extent) -> bool {
        let is_absent = self.lacks(extent);
        if is_absent && self.misses().is_warming() {
            // During a warm-up, reads whole groups. A single page would cost one I/O
            // operation too, and would split one of the warm-up's reads in two.
            let first = extent_of(extent.page.group()).page;
            self.will_need(
                first,
                extent.end().0.next_multiple_of(SEGMENT_PAGES) - first.0,
            );
        } else if is_absent {
            self.will_need(extent.page, extent.pages);
        }
        is_absent
    }

    /// Asks the kernel to read the values at `places` that are not in memory. Returns whether there
    /// were any.
    pub(crate) fn fetch_all(&self, places: impl Iterator<Item = Place>) -> bool {
        if self.page_file.is_dense() {
            return self.fetch_segments(places);
        }
        self.fetch_joined(places.map(Place::pages))
    }

    /// Like [`StateView::fetch_all`], but reads the whole segment of a value that is not in memory.
    /// That is cheaper if most of its values will be read.
    pub(crate) fn fetch_segments(&self, places: impl Iterator<Item = Place>) -> bool {
        let absent = places.filter(|place| self.lacks(place.pages()));
        self.fetch_joined(absent.map(|place| match place {
            Place::Segment(position) => extent_of(position.segment()),
            Place::Run(_) => place.pages(),
        }))
    }

    /// Asks the kernel to read a whole segment, unless this was done before.
    #[cold]
    pub(super) fn fetch_segment_once(&self, segment: usize) {
        let Extent { page, pages } = extent_of(segment);
        if self.page_file.is_first_read(page) {
            self.will_need(page, pages);
        }
    }

    fn fetch_joined(&self, reads: impl Iterator<Item = Extent>) -> bool {
        let mut fetched = 0;
        for extent in joined(reads) {
            if fetched < MAX_FETCHED_PAGES && self.fetch(extent) {
                fetched += extent.pages;
            }
        }
        fetched > 0
    }
}

/// Merges adjacent extents, so that they need only one read.
fn joined(extents: impl Iterator<Item = Extent>) -> impl Iterator<Item = Extent> {
    let mut extents = extents.peekable();
    std::iter::from_fn(move || {
        let mut run = extents.next()?;
        while let Some(next) = extents.peek() {
            let page = run.page.min(next.page);
            let pages = run.end().max(next.end()).0 - page.0;
            if pages > JOINED_PAGES.min(run.pages + next.pages) {
                break;
            }
            run = Extent { page, pages };
            extents.next();
        }
        Some(run)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_and_overlapping_extents_are_joined_into_one_read() {
        let extent = |(page, pages)| Extent {
            page: PageNumber(page),
            pages,
        };
        let values = [(4, 1), (4, 3), (5, 1), (7, 29), (36, 1), (38, 1), (2, 99)];
        let reads: Vec<_> = joined(values.into_iter().map(extent)).collect();
        assert_eq!(reads, [(4, 32), (36, 1), (38, 1), (2, 99)].map(extent));
    }
}
