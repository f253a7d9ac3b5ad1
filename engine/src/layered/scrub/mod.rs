//! Scrubbing: everything on the disk is read and verified from time to time.
//!
//! A checksum detects damage only when a page is read. A page that nobody reads for a
//! year decays unnoticed, until the other copies of it have decayed too. (Bairavasundaram
//! et al., "An analysis of latent sector errors in disk drives", 2007, found most of such
//! errors by scrubbing.)
//!
//! [`Scrubber`] makes passes over store and log. It needs a thread of its own, because a step waits for
//! the disk. An engine without [a scrub of its own](crate::backend::Scrub::scrub_step) has all its entries read.
//!
//! Invariants:
//! 1. A pass finishes within its interval if the disk is fast enough: each pause is a share of the
//!    time left.
//! 2. A pass finishes at any rate of writes. Once it has read more than the store holds, its steps
//!    grow, and no checkpoint can extend the data to be read during a step.
//! 3. A pass resumes after a restart, from its bookmark.
//! 4. A pass counts only if it has read or reported all of store and log.
//! 5. After a restart, known damage is rechecked first: the scrub immediately reads the position
//!    where it found the damage, and then makes a whole pass without pauses. Only a clean pass
//!    clears the bookmark.

mod bookmark;
mod entries;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use self::bookmark::{Bookmark, BookmarkFile, Place};
use self::entries::EntryScan;
use super::LayeredStore;
use crate::backend::{BackendError, Damage, DamageLog, Result, ScrubStep};
use crate::disk::Disk;
use crate::job::JobStatus;
use crate::threads::{Mutex, lock};
use crate::tuning::{
    SCRUB_MIN_STEP_INTERVAL, SCRUB_PASS_SHARE, SCRUB_START_DELAY, SCRUB_START_DIVISOR,
    SCRUB_STEP_BYTES,
};
use crate::wal::{LogScrub, LogScrubStep, WalReader};

pub use bookmark::BOOKMARK_FILE;
pub use entries::{Checksums, EntryChecksum};

/// The progress of the background scrub, for metrics.
#[derive(Debug, Default)]
pub struct ScrubStats {
    /// Number of complete scrub passes over store and WAL since the store was opened.
    pub passes: AtomicU64,
    /// Total bytes that all scrub passes have read since the store was opened.
    pub read_bytes: AtomicU64,
    /// Bytes read by the current scrub pass.
    pub pass_bytes: AtomicU64,
    /// Approximate number of bytes that a scrub pass has to read.
    pub total_bytes: AtomicU64,
    /// Number of corruptions and failed reads that the scrub has found in store and WAL.
    pub errors: AtomicU64,
    job: JobStatus,
    last_pass: Mutex<Option<Instant>>,
    log_damage: DamageLog,
    entry_damage: DamageLog,
    bookmark_file: Mutex<Option<BookmarkFile>>,
}

impl ScrubStats {
    /// Returns when the last complete scrub pass since the start ended.
    pub fn last_pass(&self) -> Option<Instant> {
        *lock(&self.last_pass)
    }

    /// Returns the time of the last complete scrub pass, also before a restart, and whether one is
    /// overdue.
    pub fn job(&self) -> &JobStatus {
        &self.job
    }

    /// Returns the damage found in the log.
    pub fn log_damage(&self) -> Damage {
        self.log_damage.damage()
    }

    /// Returns the damage that [`Scrub::damage`](crate::backend::Scrub::damage) does not report: damage in the log, and in the
    /// store of an engine without a scrub of its own.
    pub fn damage(&self) -> Damage {
        self.entry_damage.damage().and(self.log_damage())
    }

    /// Notes in the [bookmark](Scrubber::with_bookmark) that damage was found, so that the next
    /// start verifies everything at once. The scrub would also note the damage, but its next step
    /// may be hours away. This call waits for the disk, unless the note is already saved.
    pub fn remember_damage(&self) {
        self.remember_damage_at(Place::default());
    }

    fn remember_damage_at(&self, place: Place) {
        if let Some(file) = &mut *lock(&self.bookmark_file) {
            file.save_damage(place, self.job.completed());
        }
    }
}

/// The part of the files that a scrub pass is reading.
#[derive(Debug)]
enum Stage {
    /// The store, with the engine's own scrub.
    Store,
    /// The store, entry by entry.
    Entries(EntryScan),
    Log(LogScrub),
}

/// Runs the background scrub in steps, and spreads the steps over time.
#[derive(Debug)]
pub struct Scrubber {
    interval: Duration,
    stats: Arc<ScrubStats>,
    stage: Stage,
    /// When the current scrub pass began, or when the next one is due.
    began: SystemTime,
    /// Whether this scrubber has run at least once. Its first run checks the saved progress against the
    /// WAL.
    has_stepped: bool,
    /// Whether the current scrub pass has skipped the store after an error other than corruption. Such a
    /// pass does not count as completed.
    has_gap: bool,
    checksums: Checksums,
    /// Whether corruption was known before startup, and no scrub pass has been completed since.
    is_rechecking: bool,
    /// The position of corruption that was known before startup. `None` once the first step has
    /// reread it.
    suspect: Option<Place>,
    /// The storage engine's scrub cursor, as saved before a restart. `None` once it is handed to the
    /// engine.
    resume_at: Option<Vec<u8>>,
}

impl Scrubber {
    /// Plans one scrub pass per `interval`. Returns `None` if the interval is zero.
    pub fn new(interval: Duration) -> Option<Self> {
        let scrubber = Self {
            interval: interval.min(JobStatus::LONGEST_LIMIT),
            stats: Arc::default(),
            stage: Stage::Store,
            began: SystemTime::now(),
            has_stepped: false,
            has_gap: false,
            checksums: EntryChecksum::none,
            is_rechecking: false,
            suspect: None,
            resume_at: None,
        };
        scrubber.set_deadline();
        (!interval.is_zero()).then_some(scrubber)
    }

    /// Keeps the progress in the file [`BOOKMARK_FILE`] of `directory`, and resumes from the
    /// progress saved there.
    #[must_use]
    pub fn with_bookmark(mut self, disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let file = BookmarkFile::new(disk, directory);
        if let Some(bookmark) = file.read() {
            self.stats.job.set_completed(bookmark.completed);
            if bookmark.tells_of_damage() {
                tracing::warn!("damage was found before this start, so all files are verified now");
                self.is_rechecking = true;
                self.suspect = Some(bookmark.place).filter(|place| *place != Place::default());
            } else {
                self.resume(bookmark);
            }
        }
        *lock(&self.stats.bookmark_file) = Some(file);
        self
    }

    fn resume(&mut self, bookmark: Bookmark) {
        self.began = self.began.min(bookmark.began);
        // Without a saved position, the scrub pass starts over.
        if bookmark.place != Place::default() {
            let pass_bytes = &self.stats.pass_bytes;
            pass_bytes.store(bookmark.pass_bytes, Ordering::Relaxed);
        }
        match bookmark.place.lsn {
            Some(lsn) => self.stage = Stage::Log(LogScrub::from_segment_of(lsn)),
            None => self.resume_at = Some(bookmark.place.position),
        }
        self.set_deadline();
    }

    /// Verifies the entries of an engine without a scrub of its own against `checksums`.
    #[must_use]
    pub fn with_checksums(self, checksums: Checksums) -> Self {
        Self { checksums, ..self }
    }

    /// Calls [`LayeredStore::suspect_damage`] if the bookmark tells of damage. Call it before the first
    /// write, which includes the replay of the log.
    pub fn warn_of_known_damage(&self, backend: &LayeredStore) {
        if self.is_rechecking {
            backend.suspect_damage();
        }
    }

    /// Returns the progress.
    pub fn stats(&self) -> Arc<ScrubStats> {
        Arc::clone(&self.stats)
    }

    /// Returns how long to wait before the first scrub step.
    pub(crate) fn first_pause(&self) -> Duration {
        if self.is_rechecking {
            return Duration::ZERO;
        }
        SCRUB_START_DELAY.min(self.interval / SCRUB_START_DIVISOR)
    }

    /// Makes a scrub step. Returns how long to wait before the next one.
    pub fn step(&mut self, backend: &LayeredStore, wal: &WalReader) -> Duration {
        if let Some(place) = self.suspect.take() {
            self.read_again(place, backend, wal);
        }
        let (log_start, log_end) = wal.range();
        let store_bytes = backend.stats().used_bytes + backend.value_stats().dead_bytes;
        let total = store_bytes + (log_end - log_start);
        let is_first_step = !std::mem::replace(&mut self.has_stepped, true);
        if is_first_step && matches!(&self.stage, Stage::Log(log) if log.lsn() > log_end) {
            // The saved position is beyond the end of the log, so the bookmark belongs to a
            // different log. Restart the pass.
            self.stage = Stage::Store;
            self.stats.pass_bytes.store(0, Ordering::Relaxed);
        }
        let done = self.stats.pass_bytes.load(Ordering::Relaxed);
        self.stats.total_bytes.store(total, Ordering::Relaxed);
        // The start of the pass is clamped to the present, because the clock may have gone back.
        self.began = self.began.min(SystemTime::now());
        let step = self.read(backend, wal, step_budget(done, total));
        let add = |counter: &AtomicU64, count| counter.fetch_add(count, Ordering::Relaxed);
        add(&self.stats.read_bytes, step.read_bytes);
        add(&self.stats.pass_bytes, step.read_bytes);
        add(&self.stats.errors, step.damage.len() as u64);
        if backend.damage().first.is_some() {
            self.stats.remember_damage();
        }
        let pause = if step.is_finished {
            self.end_pass()
        } else if self.is_rechecking || matches!(self.stage, Stage::Entries(_)) {
            Duration::ZERO // an entry scan pins a snapshot, so old entries cannot be freed
        } else {
            self.pause_after(step.read_bytes, total.saturating_sub(done))
        };
        self.save_bookmark(backend);
        pause.max(SCRUB_MIN_STEP_INTERVAL)
    }

    /// Rereads the position where corruption was found earlier. Bytes and errors are not counted
    /// here, because the pass that follows counts them.
    fn read_again(&self, place: Place, backend: &LayeredStore, wal: &WalReader) {
        if let Some(lsn) = place.lsn {
            // Even with an unlimited budget, the step reads only this one log segment.
            let step = LogScrub::from_segment_of(lsn).step(wal, u64::MAX);
            note_log_damage(&step, &self.stats);
        } else {
            backend.resume_scrub(&place.position);
            store_step(backend, SCRUB_STEP_BYTES, &self.stats);
            backend.resume_scrub(&[]);
        }
    }

    /// Reads about `budget` bytes in the current stage, and goes on to the next stage at its end.
    fn read(&mut self, backend: &LayeredStore, wal: &WalReader, budget: u64) -> ScrubStep {
        let step = match &mut self.stage {
            Stage::Store => {
                if let Some(position) = self.resume_at.take() {
                    backend.resume_scrub(&position);
                }
                let is_first = self.stats.pass_bytes.load(Ordering::Relaxed) == 0;
                let step = store_step(backend, budget, &self.stats);
                if is_first && step.is_finished && step.read_bytes == 0 && step.damage.is_empty() {
                    return self.begin_scan(backend);
                }
                Ok(step)
            }
            Stage::Entries(scan) => scan.step(SCRUB_STEP_BYTES),
            Stage::Log(log) => return log_step(log, wal, budget, &self.stats),
        };
        self.after_store_step(backend, step)
    }

    fn begin_scan(&mut self, backend: &LayeredStore) -> ScrubStep {
        let scan = EntryScan::begin(backend, self.checksums);
        let begun = scan.map(|scan| self.stage = Stage::Entries(scan));
        self.after_store_step(backend, begun.map(|()| ScrubStep::default()))
    }

    /// Advances to the log stage if the store has been read completely, or if its entries cannot be
    /// read.
    fn after_store_step(&mut self, backend: &LayeredStore, step: Result<ScrubStep>) -> ScrubStep {
        let mut step = step.unwrap_or_else(|error| self.failed(backend, error));
        if std::mem::take(&mut step.is_finished) {
            self.stage = Stage::Log(LogScrub::default());
        }
        step
    }

    /// Converts the error of an entry scan into that scan's final step.
    fn failed(&mut self, backend: &LayeredStore, error: BackendError) -> ScrubStep {
        let mut step = ScrubStep {
            is_finished: true,
            ..ScrubStep::default()
        };
        if entries::is_unreadable(&error) {
            backend.suspect_damage();
            self.stats.remember_damage();
            self.stats.entry_damage.note(0, &error);
            step.damage.push(error);
        } else {
            tracing::warn!("this pass of the scrub leaves out the store: {error}");
            self.has_gap = true;
        }
        step
    }

    /// Returns the pause after a step that has read `read` of the `left` remaining bytes. The
    /// pauses stretch a scrub pass over a fixed fraction of the interval between passes.
    fn pause_after(&self, read: u64, left: u64) -> Duration {
        if read >= left {
            return Duration::ZERO;
        }
        let end = self.began + self.interval.mul_f64(SCRUB_PASS_SHARE);
        time_until(end).mul_f64(read as f64 / left as f64)
    }

    /// Records the completed scrub pass. Returns the time until the next pass.
    fn end_pass(&mut self) -> Duration {
        self.stage = Stage::Store;
        self.stats.pass_bytes.store(0, Ordering::Relaxed);
        self.began = SystemTime::now().max(self.began + self.interval);
        if !std::mem::take(&mut self.has_gap) {
            self.is_rechecking = false;
            self.stats.passes.fetch_add(1, Ordering::Relaxed);
            *lock(&self.stats.last_pass) = Some(Instant::now());
            self.stats.job.complete();
            self.set_deadline();
        }
        time_until(self.began)
    }

    fn set_deadline(&self) {
        self.stats.job.expect_by(self.began + self.interval);
    }

    fn save_bookmark(&self, backend: &LayeredStore) {
        if self.has_gap || self.is_rechecking {
            return;
        }
        let bookmark = Bookmark {
            began: self.began,
            completed: self.stats.job.completed(),
            pass_bytes: self.stats.pass_bytes.load(Ordering::Relaxed),
            place: Place {
                lsn: match &self.stage {
                    Stage::Log(log) => Some(log.lsn()),
                    Stage::Store | Stage::Entries(_) => None,
                },
                position: backend.scrub_position(),
            },
        };
        if let Some(file) = &mut *lock(&self.stats.bookmark_file) {
            file.save_progress(&bookmark);
        }
    }
}

/// Runs one step of the engine's own scrub. If the step finds corruption, saves the position where
/// it started.
fn store_step(backend: &LayeredStore, budget: u64, stats: &ScrubStats) -> ScrubStep {
    let position = backend.scrub_position();
    let step = backend.scrub_step(budget);
    if !step.damage.is_empty() {
        stats.remember_damage_at(Place {
            lsn: None,
            position,
        });
    }
    step
}

fn note_log_damage(step: &LogScrubStep, stats: &ScrubStats) {
    if let Some(error) = &step.damage {
        stats.remember_damage_at(Place {
            lsn: Some(step.lsn),
            position: Vec::new(),
        });
        stats.log_damage.note(step.lsn, error);
    }
}

fn log_step(log: &mut LogScrub, wal: &WalReader, budget: u64, stats: &ScrubStats) -> ScrubStep {
    let step = log.step(wal, budget);
    note_log_damage(&step, stats);
    let errors = u64::from(step.damage.is_some());
    stats.errors.fetch_add(errors, Ordering::Relaxed);
    ScrubStep {
        read_bytes: step.read_bytes,
        is_finished: step.is_finished,
        damage: Vec::new(),
    }
}

/// Returns the byte budget for the next step of a scrub pass that has read `done` of `total` bytes.
/// The budget doubles with each quarter that the pass reads beyond the total: see invariant 2.
fn step_budget(done: u64, total: u64) -> u64 {
    let quarters = done.saturating_sub(total) / (total / 4).max(SCRUB_STEP_BYTES);
    SCRUB_STEP_BYTES << quarters.min(32)
}

fn time_until(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::now()).unwrap_or_default()
}
