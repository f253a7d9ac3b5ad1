//! The background checkpoint task of an embedded database.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam::channel::Receiver;

use super::directory::Directory;
use super::error::{DbError, Result};
use super::gate::Gate;
use crate::backend::{Backend, CheckpointReason};
use crate::pipeline::{CheckpointPolicy, Checkpointer, Position, StoreOwner, UpkeepTask};
use crate::threads;

pub(super) struct DbOwner<T>(Arc<Gate<T>>, Directory);

/// Returns the checkpoint task. Its schedule starts a checkpoint only when the engine requests one.
/// All other checkpoints are triggered by the backpressure limits of `gate`.
pub(super) fn task<T>(
    gate: Arc<Gate<T>>,
    queue: Receiver<()>,
    directory: Directory,
) -> UpkeepTask<DbOwner<T>> {
    // An embedded store uses the LSN of a batch as its applied index.
    let applied = gate.backend().durable().index;
    let covered = Position {
        applied,
        log_end: applied,
    };
    let schedule = Checkpointer::new(CheckpointPolicy::ONLY_ON_REQUEST, threads::now(), covered);
    UpkeepTask::new(DbOwner(gate, directory), queue, schedule)
}

impl<T> StoreOwner for DbOwner<T> {
    type Job = ();
    type Error = DbError;
    const INTERVAL: Duration = Duration::from_secs(1);

    fn prepare(&self, _: Vec<()>) -> Result<Option<(Arc<dyn Backend>, Position)>> {
        let Self(gate, directory) = self;
        if gate.check_writable().is_err() {
            return Ok(None);
        }
        gate.fit(directory.free_bytes());
        let position = Position {
            applied: gate.backend().snapshot()?.applied().index,
            log_end: gate.log().end_lsn.load(Ordering::Relaxed),
        };
        Ok(Some((Arc::clone(gate.backend()), position)))
    }

    fn reason(&self) -> Option<CheckpointReason> {
        self.0.checkpoint_reason()
    }

    fn checkpoint(&self) -> Result<u64> {
        self.0.checkpoint()
    }

    fn note_if_full(&self, error: &DbError) -> bool {
        error.is_no_space()
    }
}
