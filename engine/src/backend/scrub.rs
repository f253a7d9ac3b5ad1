//! Scrubbing: everything on the disk is read and verified from time to time.
//!
//! A checksum detects damage only when a page is read. A page that nobody reads for a
//! year decays unnoticed, until the other copies of it have decayed too. (Bairavasundaram
//! et al., "An analysis of latent sector errors in disk drives", 2007, found most of such
//! errors by scrubbing.)
//!
//! [`Scrubber`] spreads a pass over store and log evenly over an interval. It needs a thread of its own, because a step waits for the disk.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::{Backend, BackendError};
use crate::sync::lock;
use crate::tuning::{SCRUB_LEAST_STEP_INTERVAL, SCRUB_START_DELAY, SCRUB_STEP_BYTES};
use crate::wal::{LogScrub, WalReader};

/// Most damaged places that are remembered. Further ones are only counted.
const MAX_PLACES: usize = 1024;

/// The result of one step.
#[derive(Debug, Default)]
pub struct ScrubStep {
    /// Bytes read.
    pub read_bytes: u64,
    /// Whether the pass is complete. The next step then starts a new one.
    pub is_finished: bool,
    /// Each place that is damaged or cannot be read.
    pub damage: Vec<BackendError>,
}

/// Damage found since a store was opened, by a reader, a batch, a check or a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Damage {
    /// Number of damaged places.
    pub places: u64,
    /// Description of the first one.
    pub first: Option<String>,
}

impl Damage {
    /// Adds up two reports.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            places: self.places + other.places,
            first: self.first.or(other.first),
        }
    }
}

/// Remembers damaged places, and logs each of them once.
#[derive(Debug, Default)]
pub struct DamageLog {
    found: Mutex<(BTreeSet<u64>, Damage)>,
}

impl DamageLog {
    /// Notes damage at `place`, which is a page number or a position.
    pub fn note(&self, place: u64, what: &dyn std::fmt::Display) {
        let mut found = lock(&self.found);
        let (places, damage) = &mut *found;
        if places.contains(&place) {
            return;
        }
        if places.len() < MAX_PLACES {
            places.insert(place);
            tracing::error!("damage: {what}");
        }
        damage.places += 1;
        damage.first.get_or_insert_with(|| what.to_string());
    }

    /// Returns the damage noted so far.
    pub fn damage(&self) -> Damage {
        lock(&self.found).1.clone()
    }
}

/// Progress of scrubbing, for metrics.
#[derive(Debug, Default)]
pub struct ScrubStats {
    /// Complete passes over store and log since the start.
    pub passes: AtomicU64,
    /// Bytes read since the start.
    pub read_bytes: AtomicU64,
    /// Bytes read by the current pass.
    pub pass_bytes: AtomicU64,
    /// Approximate number of bytes that a pass has to read.
    pub total_bytes: AtomicU64,
    /// Damaged places found in store and log.
    pub errors: AtomicU64,
    last_pass: Mutex<Option<Instant>>,
    log_damage: DamageLog,
}

impl ScrubStats {
    /// Returns when the last complete pass ended.
    pub fn last_pass(&self) -> Option<Instant> {
        *lock(&self.last_pass)
    }

    /// Returns the damage found in the log. The store reports its own damage:
    /// [`Backend::damage`].
    pub fn log_damage(&self) -> Damage {
        self.log_damage.damage()
    }
}

/// Makes the steps of a scrub, and spreads them over time.
#[derive(Debug)]
pub struct Scrubber {
    interval: Duration,
    stats: Arc<ScrubStats>,
    log: LogScrub,
    /// Whether the pass has finished the store and is now reading the log.
    in_log: bool,
    pass_start: Option<Instant>,
}

impl Scrubber {
    /// Plans one pass per `interval`. Returns `None` if the interval is zero.
    pub fn new(interval: Duration) -> Option<Self> {
        (!interval.is_zero()).then(|| Self {
            interval,
            stats: Arc::default(),
            log: LogScrub::default(),
            in_log: false,
            pass_start: None,
        })
    }

    /// Returns the progress.
    pub fn stats(&self) -> Arc<ScrubStats> {
        Arc::clone(&self.stats)
    }

    /// Returns how long to wait before the first step.
    pub fn first_pause(&self) -> Duration {
        SCRUB_START_DELAY.min(self.interval)
    }

    /// Makes a step. Returns how long to wait before the next one.
    pub fn step(&mut self, backend: &dyn Backend, wal: &WalReader) -> Duration {
        let start = *self.pass_start.get_or_insert_with(Instant::now);
        let stats = Arc::clone(&self.stats);
        let (log_start, log_end) = wal.range();
        let total = backend.stats().used_bytes + (log_end - log_start);
        stats.total_bytes.store(total, Ordering::Relaxed);
        let (read_bytes, is_finished) = if self.in_log {
            let step = self.log.step(wal, SCRUB_STEP_BYTES);
            if let Some(error) = &step.damage {
                stats.errors.fetch_add(1, Ordering::Relaxed);
                stats.log_damage.note(step.lsn, error);
            }
            (step.read_bytes, step.is_finished)
        } else {
            let step = backend.scrub_step(SCRUB_STEP_BYTES);
            let errors = step.damage.len() as u64;
            stats.errors.fetch_add(errors, Ordering::Relaxed);
            self.in_log = step.is_finished;
            (step.read_bytes, false)
        };
        stats.read_bytes.fetch_add(read_bytes, Ordering::Relaxed);
        stats.pass_bytes.fetch_add(read_bytes, Ordering::Relaxed);
        if !is_finished {
            let share = read_bytes as f64 / total.max(read_bytes).max(1) as f64;
            return self.interval.mul_f64(share).max(SCRUB_LEAST_STEP_INTERVAL);
        }
        stats.passes.fetch_add(1, Ordering::Relaxed);
        stats.pass_bytes.store(0, Ordering::Relaxed);
        *lock(&stats.last_pass) = Some(Instant::now());
        self.in_log = false;
        self.pass_start = None;
        self.interval
            .saturating_sub(start.elapsed())
            .max(SCRUB_LEAST_STEP_INTERVAL)
    }
}
