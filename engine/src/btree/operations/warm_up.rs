//! Warm-up: reads a cold store into memory in large pieces, because cloud volumes limit IOPS.
//!
//! Invariants:
//! - Only page-cache misses start a *pass*, which reads the whole store. A store that is hardly
//!   used is not read.
//! - A store that does not fit into the memory gets no pass.
//! - Passes that do not help become rare: see [`Backoff`].
//! - A pass has at most two reads under way, so other reads and the log wait for no more than these.
//! - A pass only advises the kernel, and reads no byte itself. So it needs no pin, and the file may
//!   shrink.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::activity::Activity;
use crate::btree::page::{Extent, PAGE_BYTES, PageNumber};
use crate::btree::store::TreeStore;
use crate::disk::cache_bytes;
use crate::tuning::{
    WARM_UP_FIT_PERCENT, WARM_UP_GROWTH_DIVISOR, WARM_UP_LOST_DIVISOR, WARM_UP_MAX_PAUSE,
    WARM_UP_MIN_MISSES, WARM_UP_MISS_WINDOW, WARM_UP_PAGES_PER_MISS, WARM_UP_POLL_INTERVAL,
    WARM_UP_STEP_PAGES, WARM_UP_USEFUL_TIME,
};

/// The warm-up thread of a store. The first page-cache miss starts the thread, and dropping this
/// value stops it.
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
        let mut backoff = Backoff::default();
        while !self.is_ended.load(Relaxed) {
            if misses.count() == 0 {
                thread::park();
                continue;
            }
            let is_wanted = self.await_many_misses();
            // This call also refreshes the memory limit that is used to schedule the checkpoints of
            // a cold store.
            let room = cache_bytes(self.store.memory_bytes());
            if is_wanted {
                if self.fits(room) && backoff.allows(Instant::now(), room) {
                    backoff.note(self.measured_pass(room));
                } else {
                    self.sleep(WARM_UP_MISS_WINDOW);
                }
            }
            misses.restart_count();
        }
    }

    /// Returns whether `room` bytes of page cache hold all pages in use, and those that writes add.
    fn fits(&self, room: u64) -> bool {
        self.used_bytes() <= room / 100 * WARM_UP_FIT_PERCENT
    }

    fn used_bytes(&self) -> u64 {
        let space = self.store.space();
        (space.end() - space.free_pages()) * PAGE_BYTES as u64
    }

    /// Returns the bytes that a warm-up pass would have to read.
    fn absent_bytes(&self) -> u64 {
        let page_file = self.store.page_file();
        let extents = self.used_extents(true);
        extents.map(|extent| page_file.absent_bytes(extent)).sum()
    }

    /// Runs a warm-up pass, and checks whether its pages are still in memory afterwards.
    fn measured_pass(&self, room: u64) -> Pass {
        let misses = &self.store.page_file().misses;
        let started = Instant::now();
        let used = self.used_bytes().max(1);
        let share = self.absent_bytes().min(used) as f64 / used as f64;
        misses.begin_warming();
        self.pass();
        misses.end_warming();
        // Before Linux 5.14, the last two reads may still be under way, so their pages do not count
        // as evicted.
        let under_way = 2 * WARM_UP_STEP_PAGES * PAGE_BYTES as u64;
        Pass {
            has_lost_pages: self.absent_bytes() > under_way + used / WARM_UP_LOST_DIVISOR,
            cost: started.elapsed() + WARM_UP_USEFUL_TIME.mul_f64(share),
            ended: Instant::now(),
            room,
        }
    }

    /// Waits for page-cache misses. Returns true once they justify reading the whole store.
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

    /// Sleeps for `time`. Returns false immediately if the store is closed.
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

    /// Reads the store into the page cache: first the tree pages, which every request needs, and
    /// then the value segments.
    fn pass(&self) {
        let page_file = self.store.page_file();
        let mut pending = None;
        for extent in self.used_extents(false).chain(self.used_extents(true)) {
            let _busy = Activity::ColdPages.begin();
            page_file.request(extent);
            if let Some(earlier) = pending.replace(extent) {
                page_file.await_pages(earlier);
            }
        }
        if let Some(last) = pending {
            page_file.await_pages(last);
        }
    }

    /// Returns the pages in use, including the value segments if `has_values`. Stops early if the
    /// store is closed.
    fn used_extents(&self, has_values: bool) -> impl Iterator<Item = Extent> {
        let steps = (0..self.store.page_file().end()).step_by(WARM_UP_STEP_PAGES as usize);
        steps
            .flat_map(move |first| self.used_groups(PageNumber(first), has_values))
            .take_while(|_| !self.is_ended.load(Relaxed) && !self.store.is_hurried())
    }

    /// Returns the adjacent groups of one step that are in use, including the value
    /// segments if `has_values`.
    fn used_groups(&self, first: PageNumber, has_values: bool) -> Vec<Extent> {
        let space = self.store.space();
        let pages = space.end().saturating_sub(first.0).min(WARM_UP_STEP_PAGES);
        Extent { page: first, pages }.groups_where(|group| {
            let is_segment = space.segments().get(group.page.group()).exists();
            (has_values || !is_segment) && group.iter().any(|page| space.is_live(page))
        })
    }
}

/// The outcome of a warm-up pass, which reads the whole store into the page cache.
#[derive(Debug, Clone, Copy)]
struct Pass {
    ended: Instant,
    /// How long the store must stay free of misses for the warm-up pass to have been worth its
    /// reads.
    cost: Duration,
    /// Whether many pages were missing right after the warm-up pass.
    has_lost_pages: bool,
    /// The estimated capacity of the page cache before the warm-up pass, in bytes.
    room: u64,
}

/// Decides when the next warm-up pass may start. The estimated capacity of the page cache is not
/// enough for this, because a container sees neither all memory limits nor all processes that share
/// them.
///
/// | the last pass | the next one starts |
/// |---|---|
/// | had many of its pages evicted before it finished | after [`WARM_UP_MAX_PAUSE`] |
/// | prevented misses for less than its `cost` | first at once, then with exponential backoff |
/// | prevented misses for longer, or had much less page cache than there is now | at once |
#[derive(Debug, Default)]
struct Backoff {
    last: Option<Pass>,
    /// The delay between the last warm-up pass and the next. `None` until it is decided, which is
    /// usually when page-cache misses recur.
    pause: Option<Duration>,
    /// The current backoff. If page-cache misses recur too soon after a warm-up pass, the next pass
    /// is delayed by this long.
    next_pause: Duration,
}

impl Backoff {
    fn note(&mut self, pass: Pass) {
        self.last = Some(pass);
        self.pause = pass.has_lost_pages.then_some(WARM_UP_MAX_PAUSE);
    }

    /// Returns whether a warm-up pass may start. Called when there are enough misses to justify a
    /// pass.
    fn allows(&mut self, now: Instant, room: u64) -> bool {
        let Some(last) = self.last else {
            return true;
        };
        let since = now - last.ended;
        let pause = self.pause.unwrap_or_else(|| self.judge(last.cost, since));
        self.pause = Some(pause);
        since >= pause || room > last.room + last.room / WARM_UP_GROWTH_DIVISOR
    }

    /// Returns the backoff after a warm-up pass that had this `cost` and was followed by a `quiet`
    /// time without misses.
    fn judge(&mut self, cost: Duration, quiet: Duration) -> Duration {
        if quiet >= cost {
            self.next_pause = Duration::ZERO;
            return Duration::ZERO;
        }
        let pause = self.next_pause;
        self.next_pause = WARM_UP_MAX_PAUSE.min(2 * (pause + cost));
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 200 << 20;

    /// Simulates an hour, and returns the seconds at which warm-up passes start. `host` receives
    /// the current second and the seconds since the last pass. It returns the capacity of the page
    /// cache, or `None` if there are no misses.
    fn passes(has_lost_pages: bool, host: impl Fn(u64, u64) -> Option<u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut backoff = Backoff::default();
        let mut passes = Vec::new();
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            let since = passes.last().map_or(u64::MAX, |last| second - last);
            if let Some(room) = host(second, since)
                && backoff.allows(now, room)
            {
                backoff.note(Pass {
                    ended: now,
                    cost: WARM_UP_USEFUL_TIME,
                    has_lost_pages,
                    room,
                });
                passes.push(second);
            }
        }
        passes
    }

    #[test]
    fn a_warm_up_whose_pages_are_evicted_at_once_repeats_after_the_maximum_backoff() {
        let passes = passes(true, |_, _| Some(ROOM));
        assert_eq!(passes, [0, 600, 1200, 1800, 2400, 3000]);
    }

    #[test]
    fn warm_ups_back_off_if_their_pages_are_soon_evicted() {
        let passes = passes(false, |_, since| (since >= 5).then_some(ROOM));
        assert_eq!(passes, [0, 5, 65, 245, 665, 1265, 1865, 2465, 3065]);
    }

    #[test]
    fn a_warm_up_whose_pages_stay_cached_resets_the_backoff() {
        let stays = |second| if second < 100 { 5 } else { 60 };
        let host = |second: u64, since: u64| {
            let began = second.saturating_sub(since);
            (since >= stays(began)).then_some(ROOM)
        };
        assert_eq!(passes(false, host)[..7], [0, 5, 65, 245, 305, 365, 425]);
    }

    #[test]
    fn more_memory_cancels_the_backoff_between_warm_ups_but_fluctuating_memory_does_not() {
        let raised = |second, _| Some(if second < 50 { ROOM } else { 2 * ROOM });
        assert_eq!(passes(true, raised)[..3], [0, 50, 650]);
        let swinging = |second, _| Some(ROOM + second / 10 % 2 * ROOM);
        assert!(passes(true, swinging).len() <= 12);
    }
}
