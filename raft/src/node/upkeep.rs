//! The upkeep task: makes checkpoints and restart points, truncates the store after a vacuum, and
//! removes stores that are not needed. It truncates one step per turn, so neither a stop nor a
//! checkpoint waits for more.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, TryRecvError};
use varve_engine::backend::memory;
use varve_engine::pipeline::{CheckpointPolicy, Checkpointer, Next, Position, Task, Truncator};
use varve_types::ApiError;

use crate::consensus::io::{ApplyJob, Input};
use crate::error::RaftError;
use crate::node::config::Config;
use crate::node::shared::Shared;
use crate::snapshot::incoming::LoadedStore;
use crate::snapshot::outgoing::Offer;

/// The time between two checks whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The same while a caller waits for a vacuum, which needs many checkpoints.
const AWAITED_INTERVAL: Duration = Duration::from_millis(50);

/// Slow work that the core leaves to the upkeep thread.
pub(crate) enum UpkeepJob {
    /// Remove a received store that is not used. Unmapping a large file takes long.
    Discard(Box<LoadedStore>),
    /// Drop a snapshot that is not sent again. It may be the last user of a replaced store.
    Release(Arc<Offer>),
}

/// Owner of the checkpoint schedule.
pub(crate) struct Upkeep {
    shared: Arc<Shared>,
    jobs: Receiver<UpkeepJob>,
    checkpointer: Checkpointer,
    truncator: Truncator,
    /// Whether the last checkpoint failed because the disk was full.
    is_full: bool,
}

impl Upkeep {
    pub(crate) fn new(
        shared: Arc<Shared>,
        jobs: Receiver<UpkeepJob>,
        config: &Config,
        now: Instant,
    ) -> Self {
        let durable = shared.current.load().backend.durable().index;
        let covered = Position {
            applied: durable,
            log_end: shared.wal_stats.end_lsn.load(Ordering::Relaxed),
        };
        let policy = CheckpointPolicy {
            log_bytes: config.checkpoint_bytes,
            entries: config.snapshot_count,
            interval: config.checkpoint_interval,
        };
        let checkpointer = Checkpointer::new(policy, now, covered);
        Self {
            shared,
            jobs,
            checkpointer: checkpointer.with_max_log_bytes(config.checkpoint_max_bytes),
            truncator: Truncator::default(),
            is_full: false,
        }
    }

    fn position(&self) -> Position {
        Position {
            applied: self.shared.metrics.applied_index.load(Ordering::Relaxed),
            log_end: self.shared.wal_stats.end_lsn.load(Ordering::Relaxed),
        }
    }

    /// Returns some space to the file system. Returns the pause before the next step, if there may
    /// be more.
    fn truncate(&mut self) -> Result<Option<Duration>, RaftError> {
        let (position, shared) = (self.position(), &self.shared);
        let backend = Arc::clone(&shared.current.load().backend);
        let stepped = self.truncator.step(position, |bytes| {
            let has_cut = backend.truncate_step(bytes);
            has_cut.map(|has_cut| has_cut || shared.files.remove_step(bytes))
        });
        match stepped {
            Err(error) if error.is_no_space() => {
                let refusal = ApplyJob::RefuseVacuums(ApiError::NoSpace);
                shared.input(Input::ForApplier(refusal));
                Ok(None)
            }
            pause => Ok(pause?),
        }
    }

    fn checkpoint_if_due(&mut self, now: Instant) -> Result<(), RaftError> {
        let (position, shared) = (self.position(), &self.shared);
        let backend = Arc::clone(&shared.current.load().backend);
        let is_awaited = shared.is_vacuum_awaited.load(Ordering::Relaxed);
        if !self
            .checkpointer
            .is_due(now, position, &*backend, is_awaited)
        {
            if self.checkpointer.take_restart_point(position) {
                backend.mark_restart_point()?;
            }
            return Ok(());
        }
        let started = Instant::now();
        match checkpoint(shared) {
            Ok(applied) => {
                let covered = Position {
                    applied,
                    ..position
                };
                self.checkpointer
                    .made(now, now + started.elapsed(), covered);
                self.is_full = false;
            }
            Err(error) if error.is_no_space() => {
                // The last checkpoint stays valid, and the log is kept from there on. A vacuum
                // cannot continue without a checkpoint.
                let refusal = ApplyJob::RefuseVacuums(ApiError::NoSpace);
                shared.input(Input::ForApplier(refusal));
                if !std::mem::replace(&mut self.is_full, true) {
                    tracing::warn!("postponing the checkpoint: {error}");
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Task for Upkeep {
    type Message = UpkeepJob;
    type Error = RaftError;

    fn queue(&self) -> &Receiver<UpkeepJob> {
        &self.jobs
    }

    fn turn(&mut self, now: Instant) -> Result<Next, RaftError> {
        loop {
            match self.jobs.try_recv() {
                Ok(UpkeepJob::Discard(loaded)) => {
                    let number = loaded.store_number;
                    let backend = Arc::clone(loaded.store.backend());
                    drop(loaded);
                    if let Err(error) = self.shared.files.retire(number, backend) {
                        tracing::warn!("cannot remove store {number}: {error}");
                    }
                }
                Ok(UpkeepJob::Release(offer)) => drop(offer),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Ok(Next::End),
            }
        }
        self.shared.loading.expire(&self.shared.files);
        self.checkpoint_if_due(now)?;
        let interval = match self.shared.is_vacuum_awaited.load(Ordering::Relaxed) {
            true => AWAITED_INTERVAL,
            false => CHECK_INTERVAL,
        };
        Ok(Next::Within(self.truncate()?.unwrap_or(interval)))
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
    // The memory engine starts empty, so it needs the whole log at the next start.
    if current.backend.name() != memory::NAME {
        shared.input(Input::Checkpointed(index));
    }
    Ok(index)
}
