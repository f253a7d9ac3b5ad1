//! Prefetching: asks the processor to load memory before it is needed.
//!
//! `papers/engine.md` has the gains.
#![allow(unsafe_code)] // the prefetch instruction

use std::ops::Range;

use super::view::StateView;
use crate::btree::page::{PAGE_BYTES, PageNumber, Place, TreePage};

const LINE_BYTES: usize = 64;
/// Number of CPU cache lines to prefetch at the start of a page, covering its header and 140 entries of its
/// slot array. A binary search would otherwise miss them one by one.
pub(crate) const SLOT_LINES: usize = 18;
/// Number of cache lines in a page.
pub(crate) const PAGE_LINES: usize = PAGE_BYTES / LINE_BYTES;
/// Maximum number of cache lines of a value to prefetch. The CPU's hardware prefetcher loads the
/// rest.
const VALUE_LINES: usize = 8;
/// Number of cache lines that a cell with the fields of a record usually touches.
const CELL_LINES: usize = 2;

impl StateView<'_> {
    /// Prefetches the first `lines` cache lines of a page.
    #[inline]
    pub(crate) fn prefetch(&self, number: PageNumber, lines: usize) {
        prefetch(self.hint_address(number), lines);
    }

    /// Prefetches those cache lines of a page whose numbers are in `lines`.
    #[inline]
    pub(crate) fn prefetch_lines(&self, number: PageNumber, lines: Range<usize>) {
        let start = self
            .hint_address(number)
            .wrapping_add(lines.start * LINE_BYTES);
        prefetch(start, lines.end.min(PAGE_LINES).saturating_sub(lines.start));
    }

    /// Prefetches the first bytes of a value.
    #[inline]
    pub(crate) fn prefetch_value(&self, place: Place) {
        if let Place::Segment(position) = place {
            let offset = position.offset() as usize;
            let lines = (offset % LINE_BYTES + position.len()).div_ceil(LINE_BYTES);
            prefetch(
                self.hint_address(PageNumber(0)).wrapping_add(offset),
                lines.min(VALUE_LINES),
            );
        }
    }

    /// Prefetches the first bytes of several values. It begins with one line of each, because the
    /// processor walks the page tables for several addresses only if their instructions are close together.
    #[inline]
    pub(crate) fn prefetch_values(&self, places: impl Iterator<Item = Place> + Clone) {
        let start = self.hint_address(PageNumber(0));
        for place in places.clone() {
            if let Place::Segment(position) = place {
                prefetch(start.wrapping_add(position.offset() as usize), 1);
            }
        }
        places.for_each(|place| self.prefetch_value(place));
    }
}

/// Prefetches the start of the cell of each slot. Cells lie in the page in any order.
#[inline]
pub(crate) fn prefetch_cells(page: &TreePage, slots: impl Iterator<Item = usize>) {
    let start = std::ptr::from_ref(page).cast::<u8>();
    for index in slots {
        prefetch(start.wrapping_add(page.cell_offset(index)), CELL_LINES);
    }
}

#[inline]
fn prefetch(start: *const u8, lines: usize) {
    #[cfg(target_arch = "x86_64")]
    for line in 0..lines {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch is a hint and never faults, whatever the address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(line * LINE_BYTES).cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (start, lines);
}
