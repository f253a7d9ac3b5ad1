//! The task that makes checkpoints, and truncates the file after a vacuum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, TryRecvError};

use super::directory::Directory;
use super::error::{DbError, Result};
use super::gate::Gate;
use crate::pipeline::{CheckpointPolicy, Checkpointer, Next, Position, Task, Truncator};
use crate::wal::Lsn;

/// The time between two checks whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The owner of the checkpoint schedule.
pub(super) struct Upkeep<T> {
    gate: Arc<Gate<T>>,
    queue: Receiver<()>,
    directory: Directory,
    /// Schedules the checkpoints that the engine asks for. The gate asks for all others.
    checkpointer: Checkpointer,
    truncator: Truncator,
}

impl<T> Upkeep<T> {
    pub(super) fn new(gate: Arc<Gate<T>>, queue: Receiver<()>, directory: Directory) -> Self {
        let policy = CheckpointPolicy {
            log_bytes: u64::MAX,
            entries: u64::MAX,
            interval: Duration::MAX,
        };
        let covered = at_batch(gate.backend().durable().index);
        Self {
            gate,
            queue,
            directory,
            checkpointer: Checkpointer::new(policy, Instant::now(), covered),
            truncator: Truncator::default(),
        }
    }
}

/// Returns the position of the batch at `lsn`. Its index is its lsn.
fn at_batch(lsn: Lsn) -> Position {
    Position {
        applied: lsn,
        log_end: lsn,
    }
}

impl<T> Task for Upkeep<T> {
    type Message = ();
    type Error = DbError;

    fn queue(&self) -> &Receiver<()> {
        &self.queue
    }

    fn turn(&mut self, now: Instant) -> Result<Next> {
        if self.queue.try_recv() == Err(TryRecvError::Disconnected)
            || self.gate.check_writable().is_err()
        {
            return Ok(Next::End);
        }
        let backend = self.gate.backend();
        self.gate.fit(self.directory.free_bytes());
        let position = Position {
            applied: backend.snapshot()?.applied().index,
            log_end: self.gate.log().end_lsn.load(Ordering::Relaxed),
        };
        if self.gate.wants_checkpoint()?
            || self.checkpointer.is_due(now, position, &**backend, false)
        {
            let applied = match self.gate.checkpoint() {
                // The last checkpoint stays valid, and the log is kept from there on.
                Err(error) if error.is_no_space() => {
                    tracing::warn!("postponing the checkpoint: {error}");
                    return Ok(Next::Within(CHECK_INTERVAL));
                }
                applied => applied?,
            };
            self.checkpointer
                .made(now, Instant::now(), at_batch(applied));
        }
        let truncate = |bytes| backend.truncate_step(bytes);
        let pause = match self.truncator.step(position, truncate) {
            Err(error) if error.is_no_space() => None,
            pause => pause?,
        };
        Ok(Next::Within(pause.unwrap_or(CHECK_INTERVAL)))
    }
}
