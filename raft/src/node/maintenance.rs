//! A node's maintenance task: it deletes obsolete stores, and reports checkpoints to the Raft event
//! loop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::Receiver;
use varve_engine::backend::CheckpointReason;
use varve_engine::engines::memory;
use varve_engine::layered::LayeredStore;
use varve_engine::pipeline::{CheckpointPolicy, Checkpointer, Position, StoreOwner, UpkeepTask};
use varve_types::ApiError;

use crate::config::Config;
use crate::consensus::io::{ApplyJob, TurnInput};
use crate::error::RaftError;
use crate::log::summary::LogSummary;
use crate::node::shared::Shared;
use crate::snapshot::incoming::LoadedStore;
use crate::snapshot::outgoing::Offer;
use crate::tuning::{MAINTENANCE_INTERVAL, PERIODIC_JOB_DELAY};

/// Slow work that the core leaves to the maintenance thread.
pub(crate) enum MaintenanceJob {
    /// Remove a received store that is not used. Unmapping a large file takes long.
    Discard(Box<LoadedStore>),
    /// Drop a snapshot that is not sent again. It may be the last user of a replaced store.
    Release(Arc<Offer>),
    /// Write the summary of the log up to the last checkpoint.
    Summarize(Box<LogSummary>),
    /// Runs maintenance at once, because a caller waits for a vacuum, or the disk has become full.
    /// Deletions can fill the last log segment before the next regular run.
    RunNow,
}

pub(crate) struct NodeOwner {
    shared: Arc<Shared>,
    checkpoint_interval: Duration,
    /// The time between two comparisons of the members' states, or zero for none.
    comparison_interval: Duration,
}

impl NodeOwner {
    /// Returns the index of the last checkpoint if the disk is full, and the log before it can be
    /// released to free space.
    fn durable_on_full_disk(&self) -> Option<u64> {
        let backend = &self.shared.current.load().backend;
        let can_make_room = self.shared.needs_log_room() && releases_log(backend);
        can_make_room.then(|| backend.durable().index)
    }

    /// Sets the deadlines of the periodic jobs, for monitoring.
    fn expect_jobs(&self, backend: &LayeredStore, applied: u64) {
        let metrics = &self.shared.metrics;
        let limit = |interval: Duration| interval.saturating_add(PERIODIC_JOB_DELAY);
        if applied > backend.durable().index {
            metrics
                .checkpoint_job
                .expect_within(limit(self.checkpoint_interval));
        }
        let is_alone = self.shared.membership.load().members().count() < 2;
        if is_alone || self.comparison_interval.is_zero() {
            metrics.comparison_job.expect_nothing();
        } else {
            metrics
                .comparison_job
                .expect_within(limit(self.comparison_interval));
        }
    }
}

pub(crate) type Maintenance = UpkeepTask<NodeOwner>;

pub(crate) fn task(
    shared: Arc<Shared>,
    jobs: Receiver<MaintenanceJob>,
    config: &Config,
    now: Instant,
) -> Maintenance {
    let covered = Position {
        applied: shared.current.load().backend.durable().index,
        log_end: uncompressed_end(&shared),
    };
    let policy = CheckpointPolicy {
        log_bytes: config.checkpoint_bytes,
        entries: config.snapshot_count,
        interval: config.checkpoint_interval,
    };
    let schedule = Checkpointer::new(policy, now, covered);
    let schedule = schedule.with_max_log_bytes(config.checkpoint_max_bytes);
    let owner = NodeOwner {
        shared,
        checkpoint_interval: config.checkpoint_interval,
        comparison_interval: config.corrupt_check_time,
    };
    UpkeepTask::new(owner, jobs, schedule)
}

/// Returns where the log would end without compression. The duration of crash recovery depends on
/// that length.
fn uncompressed_end(shared: &Shared) -> u64 {
    let saved = shared.metrics.log_saved_bytes.load(Ordering::Relaxed);
    shared.wal_stats.end_lsn.load(Ordering::Relaxed) + saved
}

impl StoreOwner for NodeOwner {
    type Job = MaintenanceJob;
    type Error = RaftError;
    const INTERVAL: Duration = MAINTENANCE_INTERVAL;

    fn prepare(
        &self,
        jobs: Vec<MaintenanceJob>,
    ) -> Result<Option<(LayeredStore, Position)>, RaftError> {
        let shared = &self.shared;
        for job in jobs {
            match job {
                MaintenanceJob::Discard(loaded) => {
                    let number = loaded.store_number;
                    let backend = loaded.store.backend().clone();
                    drop(loaded);
                    if let Err(error) = shared.files.retire(number, backend) {
                        tracing::warn!("cannot remove store {number}: {error}");
                    }
                }
                MaintenanceJob::Release(offer) => drop(offer),
                MaintenanceJob::Summarize(summary) => write_summary(shared, &summary),
                MaintenanceJob::RunNow => {}
            }
        }
        if let Some(durable) = self.durable_on_full_disk() {
            shared.input(TurnInput::DiskFull(durable));
        }
        shared.loading.expire(&shared.files);
        if shared.known_damage().first.is_some() {
            shared.remember_damage();
            // Wake the tasks that wait for damage here, because readers and the scrub report damage
            // only to the storage engine.
            shared.observers.wake();
        }
        let position = Position {
            applied: shared.metrics.applied_index.load(Ordering::Relaxed),
            log_end: uncompressed_end(shared),
        };
        let backend = shared.current.load().backend.clone();
        self.expect_jobs(&backend, position.applied);
        Ok(Some((backend, position)))
    }

    fn reason(&self) -> Option<CheckpointReason> {
        let applied = self.shared.metrics.applied_index.load(Ordering::Relaxed);
        let reason = if self.shared.is_store_full.load(Ordering::Relaxed) {
            CheckpointReason::HeldPages
        } else {
            self.durable_on_full_disk()
                .map(|_| CheckpointReason::FullLog)?
        };
        (applied > self.shared.current.load().backend.durable().index).then_some(reason)
    }

    fn damaged_places(&self) -> u64 {
        self.shared.known_damage().places + u64::from(self.shared.damage().is_some())
    }

    fn is_awaited(&self) -> bool {
        self.shared.is_vacuum_awaited.load(Ordering::Relaxed)
    }

    fn checkpoint(&self) -> Result<u64, RaftError> {
        checkpoint(&self.shared)
    }

    fn remove_step(&self, bytes: u64) -> bool {
        self.shared.files.remove_step(bytes)
    }

    /// Returns whether `error` means that the disk is full, and if so fails the pending vacuums.
    fn note_if_full(&self, error: &RaftError) -> bool {
        if error.is_no_space() {
            let refusal = ApplyJob::RefuseVacuums(ApiError::NoSpace);
            self.shared.input(TurnInput::ForApplier(refusal));
        }
        error.is_no_space()
    }
}

/// Makes the store durable, and reports to the core how much of the log it covers. Returns that
/// index.
///
/// A checkpoint never gets ahead of the log, because entries are durable in this member's log
/// before they are applied.
pub(crate) fn checkpoint(shared: &Shared) -> Result<u64, RaftError> {
    let started = Instant::now();
    let current = shared.current.load_full();
    let index = current.backend.checkpoint()?.index;
    let duration = &shared.metrics.checkpoint_duration;
    duration.observe(started.elapsed());
    shared.metrics.checkpoint_job.complete();
    if releases_log(&current.backend) {
        shared.input(TurnInput::Checkpointed(index));
        let last_summary = shared.last_summary.lock().take_if(|it| it.last() <= index);
        if let Some(summary) = last_summary {
            write_summary(shared, &summary);
        }
    }
    Ok(index)
}

/// Returns whether a checkpoint makes the log before it unnecessary. The memory engine starts empty, so it
/// needs the whole log at the next start.
fn releases_log(backend: &LayeredStore) -> bool {
    backend.name() != memory::NAME
}

fn write_summary(shared: &Shared, summary: &LogSummary) {
    let start = shared.wal_stats.start_lsn.load(Ordering::Relaxed);
    // A sole member cannot heal. With the summary, it starts without reading the damaged record.
    let scrub = shared.scrub.get();
    let is_damaged = scrub.is_some_and(|it| it.log_damage().places > 0);
    if is_damaged || shared.summary_file.is_worthwhile(summary, start) {
        shared.summary_file.write(summary);
    }
}
