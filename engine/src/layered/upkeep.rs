//! Decides when to free space in the background. A vacuum returns space to the file system, and a
//! checkpoint makes pages reusable within the store.

use std::time::{Duration, Instant};

use super::LayeredStore;
use crate::backend::VacuumExtent;
use crate::tuning::{
    FREEING_CHECKPOINT_FACTOR, FREEING_CHECKPOINT_INTERVAL, VACUUM_BACKOFF_DOUBLINGS,
    VACUUM_CHECK_INTERVAL,
};

/// Decides when a checkpoint that only frees pages would hardly slow down writers. The checkpoint
/// thread owns it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CheckpointPace {
    ended: Instant,
    took: Duration,
}

impl CheckpointPace {
    /// Starts as if a checkpoint had just been made.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            ended: now,
            took: Duration::ZERO,
        }
    }

    /// Notes a checkpoint that began at `started` and ended at `now`.
    pub(crate) fn note(&mut self, started: Instant, now: Instant) {
        self.ended = now;
        self.took = now.saturating_duration_since(started);
    }

    /// Returns how long ago the last checkpoint ended.
    pub(crate) fn since(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.ended)
    }

    /// Whether enough time has passed since the last checkpoint, relative to that checkpoint's
    /// duration, for another one to be cheap.
    pub(crate) fn has_time(&self, now: Instant) -> bool {
        self.since(now) >= FREEING_CHECKPOINT_INTERVAL.max(self.took * FREEING_CHECKPOINT_FACTOR)
    }
}

/// Decides when a vacuum starts. The thread that applies batches owns it, and passes the
/// time, because the engine has no clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct Upkeep {
    /// When the need for a vacuum was last checked, or a vacuum was last seen running. The delay until the
    /// next check counts from this time.
    last_look: Option<Instant>,
    /// The sizes at the start of the running vacuum, to tell afterwards whether it freed anything.
    before: Option<Sizes>,
    /// Number of consecutive vacuums that freed nothing, for example because a reader pins the end of the
    /// file. It sets the backoff.
    futile: u32,
}

impl Upkeep {
    /// Starts a vacuum if one is worthwhile, and returns whether a vacuum is running. `idle` says
    /// that nothing was written for a while.
    pub fn is_vacuum_on(&mut self, backend: &LayeredStore, now: Instant, idle: bool) -> bool {
        if backend.vacuums() {
            self.last_look = Some(now);
            return true;
        }
        if let Some(before) = self.before.take() {
            let is_futile = !Sizes::of(backend).has_gained_on(before);
            self.futile = if is_futile { self.futile + 1 } else { 0 };
        }
        let doublings = if backend.lacks_room() { 0 } else { self.futile };
        let pause = VACUUM_CHECK_INTERVAL * (1 << doublings.min(VACUUM_BACKOFF_DOUBLINGS));
        let last = *self.last_look.get_or_insert(now);
        if now.duration_since(last) < pause {
            return false;
        }
        self.last_look = Some(now);
        if !backend.wants_vacuum(idle) {
            return false;
        }
        self.before = Some(Sizes::of(backend));
        backend.start_vacuum(VacuumExtent::Spare { idle });
        true
    }
}

/// The figures of a store that show whether a vacuum has freed anything.
#[derive(Debug, Clone, Copy)]
struct Sizes {
    file_bytes: u64,
    dead_bytes: u64,
    removed_bases: u64,
}

impl Sizes {
    fn of(backend: &LayeredStore) -> Self {
        let values = backend.value_stats();
        Self {
            file_bytes: backend.stats().file_bytes,
            dead_bytes: values.dead_bytes,
            removed_bases: values.removed_bases,
        }
    }

    fn has_gained_on(self, before: Self) -> bool {
        self.file_bytes < before.file_bytes
            || self.dead_bytes < before.dead_bytes
            || self.removed_bases > before.removed_bases
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::backend::{Applied, Backend, Batch, Result, Snapshot, Space, Stats, ValueStats};
    use crate::engines::memory::Memory;
    use crate::forward::forward;

    /// A store that always wants a vacuum, and whose size a test sets.
    #[derive(Debug)]
    struct Wasteful {
        store: Memory,
        file_bytes: AtomicU64,
        removed_bases: AtomicU64,
    }

    impl Backend for Wasteful {
        forward! { store:
            fn name(&self) -> &'static str;
            fn snapshot(&self) -> Result<Arc<dyn Snapshot>>;
            fn begin(&self) -> Result<Box<dyn Batch + '_>>;
            fn checkpoint(&self) -> Result<Applied>;
            fn durable(&self) -> Applied;
        }

        fn stats(&self) -> Stats {
            Stats {
                file_bytes: self.file_bytes.load(Ordering::Relaxed),
                ..Stats::default()
            }
        }

        fn space(&self) -> &dyn Space {
            self
        }
    }

    impl Space for Wasteful {
        fn wants_vacuum(&self, _idle: bool) -> bool {
            true
        }

        fn value_stats(&self) -> ValueStats {
            ValueStats {
                removed_bases: self.removed_bases.load(Ordering::Relaxed),
                ..ValueStats::default()
            }
        }
    }

    #[test]
    fn the_pause_between_vacuums_doubles_until_one_frees_space() {
        let backend = Arc::new(Wasteful {
            store: Memory::new(),
            file_bytes: AtomicU64::new(2),
            removed_bases: AtomicU64::new(0),
        });
        let store = LayeredStore::from(Arc::clone(&backend));
        let start = Instant::now();
        let mut upkeep = Upkeep::default();
        let mut starts_in = |seconds: std::ops::Range<u64>| -> Vec<u64> {
            let at = |second| start + Duration::from_secs(second);
            let starts = seconds.filter(|it| upkeep.is_vacuum_on(&store, at(*it), true));
            starts.collect()
        };
        assert_eq!(starts_in(0..192), [1, 3, 7, 15, 31, 63, 127, 191]);
        backend.file_bytes.store(1, Ordering::Relaxed);
        assert_eq!(starts_in(192..200), [192, 194, 198]);
        assert_eq!(starts_in(200..207), [206]);
        backend.removed_bases.store(1, Ordering::Relaxed);
        assert_eq!(starts_in(207..210), [207, 209]);
    }

    #[test]
    fn the_pause_between_checkpoints_grows_with_the_duration_of_the_last_one() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut pace = CheckpointPace::new(start);
        assert!(!pace.has_time(at(1_999)));
        assert!(pace.has_time(at(2_000)));
        pace.note(at(2_000), at(2_050));
        assert!(!pace.has_time(at(4_049)));
        assert!(pace.has_time(at(4_050)));
        pace.note(at(5_000), at(6_000));
        assert!(!pace.has_time(at(21_999)));
        assert!(pace.has_time(at(22_000)));
    }
}
