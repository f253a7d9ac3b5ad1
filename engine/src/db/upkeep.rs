//! The background checkpoint task of an embedded database.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam::channel::Receiver;

use super::directory::Directory;
use super::error::{DbError, Result};
use super::gate::Gate;
use crate::backend::CheckpointReason;
use crate::layered::{LayeredStore, ScrubStats};
use crate::pipeline::{CheckpointPolicy, Checkpointer, Position, StoreOwner, UpkeepTask};
use crate::threads;

pub(super) struct DbOwner<T> {
    pub(super) gate: Arc<Gate<T>>,
    pub(super) directory: Directory,
    pub(super) scrub: Option<Arc<ScrubStats>>,
}

/// Returns the checkpoint task. Its schedule starts a checkpoint when the engine requests one, or
/// by `policy`. All other checkpoints are triggered by the backpressure limits of the gate, or by damage.
pub(super) fn task<T>(
    owner: DbOwner<T>,
    queue: Receiver<()>,
    policy: CheckpointPolicy,
) -> UpkeepTask<DbOwner<T>> {
    // An embedded store uses the LSN of a batch as its applied index.
    let applied = owner.gate.backend().durable().index;
    let covered = Position {
        applied,
        log_end: applied,
    };
    let schedule = Checkpointer::new(policy, threads::now(), covered);
    UpkeepTask::new(owner, queue, schedule)
}

impl<T> StoreOwner for DbOwner<T> {
    type Job = ();
    type Error = DbError;
    const INTERVAL: Duration = Duration::from_secs(1);

    fn prepare(&self, _: Vec<()>) -> Result<Option<(LayeredStore, Position)>> {
        let gate = &self.gate;
        if let Some(scrub) = &self.scrub
            && gate.backend().damage().places > 0
        {
            scrub.remember_damage();
        }
        if gate.check_writable().is_err() {
            return Ok(None);
        }
        gate.fit(self.directory.free_bytes());
        let position = Position {
            applied: gate.backend().snapshot()?.applied().index,
            log_end: gate.log().end_lsn.load(Ordering::Relaxed),
        };
        Ok(Some((gate.backend().clone(), position)))
    }

    fn reason(&self) -> Option<CheckpointReason> {
        self.gate.checkpoint_reason()
    }

    fn damaged_places(&self) -> u64 {
        let in_log = self.scrub.as_ref().map_or(0, |it| it.damage().places);
        self.gate.backend().damage().places + in_log
    }

    fn checkpoint(&self) -> Result<u64> {
        self.gate.checkpoint()
    }

    fn note_if_full(&self, error: &DbError) -> bool {
        error.is_no_space()
    }
}
