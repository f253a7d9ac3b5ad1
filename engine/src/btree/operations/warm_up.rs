//! Warm-up: reads a cold store into memory in large pieces, because a cloud's volume limits the number of reads.
//!
//! Invariants:
//! - Only misses start a pass. A store that is hardly used is not read.
//! - A store that does not fit into the memory gets no pass.
//! - A pass has at most two reads under way, so other reads and the log wait for no more than these.
//! - It only advises the kernel, and reads no byte itself. So it needs no pin, and the file may shrink.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::activity::Activity;
use crate::btree::page::{Extent, PAGE_BYTES, SEGMENT_PAGES};
use crate::btree::store::TreeStore;
use crate::disk::cache_bytes;
use crate::tuning::{
    WARM_UP_FIT_PERCENT, WARM_UP_MAX_PAUSE, WARM_UP_MIN_MISSES, WARM_UP_MISS_WINDOW,
    WARM_UP_PAGES_PER_MISS, WARM_UP_POLL_INTERVAL, WARM_UP_STEP_PAGES,
};

/// The thread of a store's warm-up, which the first miss starts. It ends when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct WarmUp {
    is_ended: Arc<AtomicBool>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl WarmUp {
    pub(crate) fn of(store: &Arc<TreeStore>) -> Self {
        let warm_up = Self::default();
        let is_ended = Arc::clone(&warm_up.is_ended);
        let thread = Arc::clone(&warm_up.thread);
        let weak = Arc::downgrade(store);
        store.page_file().misses.on_first(move || {
            let mut thread = crate::sync::lock(&thread);
            if thread.is_none()
                && !is_ended.load(Relaxed)
                && let Some(store) = weak.upgrade()
            {
                let is_ended = Arc::clone(&is_ended);
                let run = move || Warmer { store, is_ended }.run();
                *thread = thread::Builder::new()
                    .name("warm-up".into())
                    .spawn(run)
                    .ok();
            }
            thread.iter().for_each(|it| it.thread().unpark());
        });
        warm_up
    }
}

impl Drop for WarmUp {
    fn drop(&mut self) {
        self.is_ended.store(true, Relaxed);
        let thread = crate::sync::lock(&self.thread).take();
        if let Some(thread) = thread {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

struct Warmer {
    store: Arc<TreeStore>,
    is_ended: Arc<AtomicBool>,
}

impl Warmer {
    fn run(&self) {
        let misses = &self.store.page_file().misses;
        let mut pause = Duration::ZERO;
        let mut quiet_since = Instant::now();
        while !self.is_ended.load(Relaxed) {
            if misses.count() == 0 {
                thread::park();
                continue;
            }
            if !fits(&self.store) {
                self.sleep(WARM_UP_MISS_WINDOW);
            } else if self.await_many_misses() {
                let started = Instant::now();
                misses.begin_warming();
                self.pass();
                misses.end_warming();
                pause = next_pause(pause, started - quiet_since, started.elapsed());
                self.sleep(pause);
                quiet_since = Instant::now();
            }
            misses.restart_count();
        }
    }

    /// Returns whether there are soon so many misses that a pass is cheaper.
    fn await_many_misses(&self) -> bool {
        let misses = &self.store.page_file().misses;
        let wanted = WARM_UP_MIN_MISSES + self.store.page_file().end() / WARM_UP_PAGES_PER_MISS;
        let started = Instant::now();
        while misses.count() < wanted {
            let pause = WARM_UP_POLL_INTERVAL + started.elapsed() / 8;
            if started.elapsed() >= WARM_UP_MISS_WINDOW || !self.sleep(pause) {
                return false;
            }
        }
        true
    }

    /// Returns false at once if the store is closed.
    fn sleep(&self, time: Duration) -> bool {
        let started = Instant::now();
        while !self.is_ended.load(Relaxed) {
            match time.checked_sub(started.elapsed()) {
                Some(left) => thread::park_timeout(left),
                None => return true,
            }
        }
        false
    }

    /// Reads the trees, which every request needs, and then the values.
    fn pass(&self) {
        let page_file = self.store.page_file();
        let mut pending = None;
        for has_values in [false, true] {
            for first in (0..page_file.end()).step_by(WARM_UP_STEP_PAGES as usize) {
                for extent in self.used_groups(first, has_values) {
                    if self.is_ended.load(Relaxed) || self.store.is_hurried() {
                        return;
                    }
                    let _busy = Activity::ColdPages.begin();
                    page_file.request(extent);
                    if let Some(earlier) = pending.replace(extent) {
                        page_file.await_pages(earlier);
                    }
                }
            }
        }
        if let Some(last) = pending {
            page_file.await_pages(last);
        }
    }

    /// Returns the adjacent groups of one step that are in use, with the value segments or without.
    fn used_groups(&self, first: u64, has_values: bool) -> Vec<Extent> {
        let space = self.store.space();
        let pages = space.end().saturating_sub(first).min(WARM_UP_STEP_PAGES);
        Extent { page: first, pages }.groups_where(|group| {
            let is_segment = space
                .segments()
                .get((group.page / SEGMENT_PAGES) as usize)
                .exists();
            (has_values || !is_segment) && group.iter().any(|page| space.is_live(page))
        })
    }
}

/// Returns whether the page cache has room for all pages in use, and for those that writes add.
fn fits(store: &TreeStore) -> bool {
    let room = cache_bytes(store.memory_bytes());
    let space = store.space();
    (space.end() - space.free_pages()) * PAGE_BYTES as u64 <= room / 100 * WARM_UP_FIT_PERCENT
}

/// Returns the pause after a pass that `took` so long, and that began a `quiet` time after the `last` pause.
/// If the pages do not stay, passes become rare.
fn next_pause(last: Duration, quiet: Duration, took: Duration) -> Duration {
    WARM_UP_MAX_PAUSE.min((2 * last).saturating_sub(quiet) + took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn useless_passes_become_rare_until_the_pages_stay() {
        let second = Duration::from_secs(1);
        let longest = (0..12).fold(Duration::ZERO, |last, _| next_pause(last, second, second));
        assert_eq!(longest, WARM_UP_MAX_PAUSE);
        assert_eq!(next_pause(longest, 2 * longest, second), second);
    }
}
