//! The background maintenance that a node would give an engine: checkpoints and truncation on a thread of
//! their own, and the steps of a vacuum between batches.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Sender, bounded};
use parking_lot::Mutex;
use varve_engine::backend::{self, Applied, BackendError, CheckpointReason, Upkeep};
use varve_engine::layered::{LayeredBatch, LayeredStore};
use varve_engine::pipeline::{
    self, BATCHES_PER_MAINTENANCE_STEP, CheckpointPolicy, Checkpointer, Position, StoreOwner,
    UpkeepTask,
};
use varve_harness::{Error, Result};

use crate::tuning::REPLAY_CHECKPOINT_CHECK_INTERVAL;

/// An engine with its maintenance.
pub(super) struct Maintained<'b> {
    pub(super) backend: &'b LayeredStore,
    checkpoints: Sender<()>,
    upkeep: Upkeep,
    /// The replay's progress as a log position. The bytes that it has put stand in for the size of
    /// a node's write-ahead log.
    position: Arc<Mutex<Position>>,
    /// The bytes of puts between two checkpoints, or `None` if the trace has its own checkpoints.
    checkpoint_bytes: Option<u64>,
    /// The bytes of puts since the last checkpoint.
    unsynced_bytes: u64,
}

/// Runs `work` while a node's maintenance task runs on a background thread.
pub(super) fn with_upkeep<'b, T>(
    backend: &'b LayeredStore,
    checkpoint_bytes: Option<u64>,
    work: impl FnOnce(Maintained<'b>) -> Result<T>,
) -> Result<T> {
    let start = Position {
        applied: 0,
        log_end: 0,
    };
    let position = Arc::new(Mutex::new(start));
    let owner = ReplayOwner {
        backend: backend.clone(),
        position: Arc::clone(&position),
        is_requested: Cell::new(false),
    };
    let (checkpoints, requests) = bounded(0);
    // The replay requests its own checkpoints, because it must block if a checkpoint is due while
    // the previous one is still running.
    let schedule = Checkpointer::new(CheckpointPolicy::ONLY_ON_REQUEST, Instant::now(), start);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| pipeline::run(&mut UpkeepTask::new(owner, requests, schedule)));
        let result = work(Maintained {
            backend,
            checkpoints,
            upkeep: Upkeep::default(),
            position,
            checkpoint_bytes,
            unsynced_bytes: 0,
        });
        let made = thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        made.map_err(|error| Error::failed(backend.name(), error))?;
        result
    })
}

/// The adapter through which a node's maintenance task accesses the replayed store. Each job that
/// the task receives is a request for a checkpoint.
struct ReplayOwner {
    backend: LayeredStore,
    position: Arc<Mutex<Position>>,
    is_requested: Cell<bool>,
}

impl StoreOwner for ReplayOwner {
    type Job = ();
    type Error = BackendError;
    const INTERVAL: Duration = REPLAY_CHECKPOINT_CHECK_INTERVAL;

    fn prepare(&self, jobs: Vec<()>) -> backend::Result<Option<(LayeredStore, Position)>> {
        self.is_requested.set(!jobs.is_empty());
        Ok(Some((self.backend.clone(), *self.position.lock())))
    }

    fn reason(&self) -> Option<CheckpointReason> {
        self.is_requested.get().then_some(CheckpointReason::FullLog)
    }

    fn checkpoint(&self) -> backend::Result<u64> {
        Ok(self.backend.checkpoint()?.index)
    }

    /// Returns false, so that a full disk fails the trial. Its figures would be wrong otherwise.
    fn note_if_full(&self, _: &BackendError) -> bool {
        false
    }
}

impl Maintained<'_> {
    /// Returns a function for `map_err` that adds the engine's name.
    pub(super) fn failed(&self) -> impl Fn(BackendError) -> Error + use<> {
        let name = self.backend.name();
        move |error| Error::failed(name, error)
    }

    /// Starts a checkpoint that the trace has recorded, unless checkpoints are triggered by written
    /// bytes instead.
    pub(super) fn begin_recorded_checkpoint(&self) {
        if self.checkpoint_bytes.is_none() {
            self.begin_checkpoint();
        }
    }

    /// Starts a checkpoint once the previous one has finished.
    fn begin_checkpoint(&self) {
        // If the thread has exited, its error is reported at the end.
        let _ = self.checkpoints.send(());
    }

    pub(super) fn publish(
        &mut self,
        batch: LayeredBatch<'_>,
        put_bytes: u64,
    ) -> backend::Result<()> {
        let last = *self.position.lock();
        let index = last.applied + 1;
        let applied = Applied { term: 0, index };
        batch.publish(applied)?;
        *self.position.lock() = Position {
            applied: index,
            log_end: last.log_end + put_bytes,
        };
        if index.is_multiple_of(BATCHES_PER_MAINTENANCE_STEP.into())
            && self
                .upkeep
                .is_vacuum_on(self.backend, Instant::now(), false)
        {
            let mut batch = self.backend.begin()?;
            batch.vacuum_step()?;
            batch.publish(applied)?;
        }
        self.unsynced_bytes += put_bytes;
        if self
            .checkpoint_bytes
            .is_some_and(|most| self.unsynced_bytes >= most)
        {
            self.unsynced_bytes = 0;
            self.begin_checkpoint();
        }
        Ok(())
    }
}
