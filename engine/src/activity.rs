//! The background work of this process, so that the log line of a slow request can name what else ran.
//!
//! There is one record per process, because the disk and the CPUs are shared too. No decision
//! depends on it.

use std::sync::Mutex;
use std::time::Instant;

use crate::sync::lock;
use crate::tuning::MIN_NOTED_ACTIVITY;

/// Work that can delay requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Activity {
    /// A checkpoint writes the store's pages.
    Checkpoint,
    /// A step of a compaction or a vacuum.
    Compaction,
    /// A step of value-log garbage collection.
    GarbageCollection,
    /// The store's file grows.
    FileGrowth,
    /// The store's file or a spare log segment gives its space back.
    Truncation,
    /// The log prepares, begins or releases a segment.
    LogSegment,
    /// The log zero-fills its segment file ahead of the writes.
    LogZeroing,
    /// The applier needs pages that are not in memory, or a warm-up reads them.
    ColdPages,
    /// The scrub reads the files.
    Scrub,
    /// A runnable thread was scheduled late: the process was paused, or had no CPU.
    NoCpu,
}

struct Record {
    /// The background operations in progress, each with its start time.
    running: Vec<(Activity, Instant)>,
    /// For each kind of background work, the time at which it last ended. Operations shorter than
    /// `MIN_NOTED_ACTIVITY` are left out.
    ended: Vec<(Activity, Instant)>,
}

static RECORD: Mutex<Record> = Mutex::new(Record {
    running: Vec::new(),
    ended: Vec::new(),
});

/// A guard for one step of background work. The step ends when the guard is dropped.
#[derive(Debug)]
#[must_use]
pub struct ActivityStep(Activity, Instant);

impl Activity {
    /// Begins a step of this activity. The step is recorded only if it takes some milliseconds.
    pub fn begin(self) -> ActivityStep {
        let now = Instant::now();
        lock(&RECORD).running.push((self, now));
        ActivityStep(self, now)
    }

    /// Notes that the activity has just happened.
    pub fn note(self) {
        let ended = &mut lock(&RECORD).ended;
        ended.retain(|(activity, _)| *activity != self);
        ended.push((self, Instant::now()));
    }

    /// Returns the kinds of background work that ran between `start` and now.
    pub fn since(start: Instant) -> Vec<Self> {
        let Record { running, ended } = &*lock(&RECORD);
        let running = running
            .iter()
            .filter(|(_, began)| began.elapsed() >= MIN_NOTED_ACTIVITY);
        let ended = ended.iter().filter(|(_, at)| *at >= start);
        let mut all: Vec<_> = running
            .chain(ended)
            .map(|(activity, _)| *activity)
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the name for log lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Compaction => "compaction",
            Self::GarbageCollection => "garbage-collection",
            Self::FileGrowth => "file-growth",
            Self::Truncation => "truncation",
            Self::LogSegment => "log-segment",
            Self::LogZeroing => "log-zeroing",
            Self::ColdPages => "cold-pages",
            Self::Scrub => "scrub",
            Self::NoCpu => "no-cpu",
        }
    }
}

impl Drop for ActivityStep {
    fn drop(&mut self) {
        let Self(activity, began) = *self;
        if began.elapsed() >= MIN_NOTED_ACTIVITY {
            activity.note();
        }
        let running = &mut lock(&RECORD).running;
        if let Some(at) = running.iter().position(|it| *it == (activity, began)) {
            running.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses activities that no other test runs, because the record of activities is shared by the
    /// whole process.
    #[test]
    fn long_background_work_is_reported_for_the_requests_that_it_overlaps() {
        let is_named = |start| Activity::since(start).contains(&Activity::NoCpu);
        let before = Instant::now();
        assert!(!is_named(before));
        let step = Activity::NoCpu.begin();
        std::thread::sleep(MIN_NOTED_ACTIVITY);
        assert!(is_named(Instant::now()));
        drop(step);
        assert!(is_named(before));
        assert!(!is_named(Instant::now() + MIN_NOTED_ACTIVITY));
    }
}
