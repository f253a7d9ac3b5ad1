//! Remembers that pages were not in memory.
//!
//! A look is a system call. So readers look rarely, until a page was missing.

use std::cell::Cell;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// Number of page-cache residency checks that must hit in a row after a miss. Readers then assume again that
/// the store is in memory, and check only rarely.
const WARY_LOOKS: u32 = 8192;

/// Remembers that pages were missing.
#[derive(Debug, Default)]
pub(crate) struct Misses {
    looks_left: AtomicU32,
}

impl Misses {
    #[inline]
    pub(crate) fn are_recent(&self) -> bool {
        self.looks_left.load(Relaxed) > 0
    }

    /// Returns true after a miss, and otherwise for one of 256 calls of a thread.
    #[inline]
    pub(crate) fn is_worth_a_look(&self) -> bool {
        thread_local!(static CALLS: Cell<u8> = const { Cell::new(0) });
        CALLS.replace(CALLS.get().wrapping_add(1)) == 0 || self.are_recent()
    }

    /// Counts a look. A count that another thread overwrites does no harm.
    pub(crate) fn note(&self, is_miss: bool) {
        if is_miss {
            self.looks_left.store(WARY_LOOKS, Relaxed);
        } else if let left @ 1.. = self.looks_left.load(Relaxed) {
            self.looks_left.store(left - 1, Relaxed);
        }
    }
}
