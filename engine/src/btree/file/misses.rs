//! Tracks page-cache misses.
//!
//! Checking whether a page is in memory takes a system call. So readers check rarely, until a page
//! is found missing.

use std::cell::Cell;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crate::tuning::RUN_LOOK_PAGES;

/// Number of page-cache residency checks that must hit in a row after a miss. Readers then assume again that
/// the store is in memory, and check only rarely.
const WARY_LOOKS: u32 = 8192;
/// Number of page-cache misses after which the callback that starts the warm-up thread is called
/// again, in case that thread could not start.
const MISSES_PER_CALL: u64 = 4096;

/// Tracks page-cache misses.
#[derive(Default)]
pub(crate) struct Misses {
    looks_left: AtomicU32,
    count: AtomicU64,
    /// Whether a warm-up is reading the whole store.
    is_warming: AtomicBool,
    /// The callback for the first page-cache miss after each reset of the count. It is called again
    /// after each [`MISSES_PER_CALL`] misses.
    on_first: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl fmt::Debug for Misses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} misses", self.count())
    }
}

impl Misses {
    pub(crate) fn on_first(&self, call: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_first.set(Box::new(call));
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) fn restart_count(&self) {
        self.count.store(0, Relaxed);
    }

    pub(crate) fn is_warming(&self) -> bool {
        self.is_warming.load(Relaxed)
    }

    pub(crate) fn begin_warming(&self) {
        self.is_warming.store(true, Relaxed);
    }

    /// Records that the warm-up has finished, so that all pages are in memory.
    pub(crate) fn end_warming(&self) {
        self.is_warming.store(false, Relaxed);
        self.looks_left.store(0, Relaxed);
    }

    #[inline]
    pub(crate) fn are_recent(&self) -> bool {
        self.looks_left.load(Relaxed) > 0
    }

    /// Returns whether to check if a page is in memory: always after a recent page-cache miss, and
    /// otherwise once in 251 calls of a thread. The number is prime, so that if a thread alternates
    /// between several call sites, each of them is sampled.
    #[inline]
    pub(crate) fn is_worth_a_look(&self) -> bool {
        thread_local!(static CALLS: Cell<u8> = const { Cell::new(0) });
        CALLS.replace((CALLS.get() + 1) % 251) == 0 || self.are_recent()
    }

    /// Returns whether to check if an overflow run is in memory: always after a miss, and otherwise
    /// once for each [`RUN_LOOK_PAGES`] pages of runs that a thread reads. The check then costs
    /// little compared with copying those pages.
    #[inline]
    pub(crate) fn is_run_worth_a_look(&self, pages: u64) -> bool {
        thread_local!(static PAGES: Cell<u64> = const { Cell::new(0) });
        let unseen = PAGES.get() + pages;
        PAGES.set(unseen % RUN_LOOK_PAGES);
        unseen >= RUN_LOOK_PAGES || self.are_recent()
    }

    /// Records the result of a residency check. An update lost to another thread is harmless.
    pub(crate) fn note(&self, is_miss: bool) {
        if is_miss {
            self.looks_left.store(WARY_LOOKS, Relaxed);
            if self
                .count
                .fetch_add(1, Relaxed)
                .is_multiple_of(MISSES_PER_CALL)
                && let Some(call) = self.on_first.get()
            {
                call();
            }
        } else if let left @ 1.. = self.looks_left.load(Relaxed) {
            self.looks_left.store(left - 1, Relaxed);
        }
    }
}
