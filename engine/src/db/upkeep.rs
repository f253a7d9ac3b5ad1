//! The task that makes checkpoints, and truncates the file after a vacuum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, TryRecvError};

use super::error::{DbError, Result};
use super::gate::Gate;
use super::options::Options;
use crate::backend::memory;
use crate::pipeline::{CheckpointPolicy, Checkpointer, Next, Position, Task, Truncator};

/// The time between two checks whether a checkpoint is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The owner of the checkpoint schedule.
pub(super) struct Upkeep<T> {
    gate: Arc<Gate<T>>,
    queue: Receiver<()>,
    checkpointer: Checkpointer,
    truncator: Truncator,
}

impl<T> Upkeep<T> {
    pub(super) fn new(gate: Arc<Gate<T>>, queue: Receiver<()>, options: &Options) -> Self {
        let policy = CheckpointPolicy {
            log_bytes: match gate.backend().name() {
                memory::NAME => u64::MAX,
                _ => options.checkpoint_log_bytes.max(1),
            },
            entries: u64::MAX,
            interval: Duration::MAX,
        };
        let durable = gate.durable();
        let covered = Position {
            applied: durable,
            log_end: durable,
        };
        Self {
            gate,
            queue,
            checkpointer: Checkpointer::new(policy, Instant::now(), covered),
            truncator: Truncator::default(),
        }
    }
}

impl<T> Task for Upkeep<T> {
    type Message = ();
    type Error = DbError;

    fn queue(&self) -> &Receiver<()> {
        &self.queue
    }

    fn turn(&mut self, now: Instant) -> Result<Next> {
        if self.queue.try_recv() == Err(TryRecvError::Disconnected) || self.gate.stopped().is_some()
        {
            return Ok(Next::End);
        }
        let backend = self.gate.backend();
        let position = Position {
            applied: backend.snapshot()?.applied().index,
            log_end: self.gate.log().end_lsn.load(Ordering::Relaxed),
        };
        if self.checkpointer.is_due(now, position, &**backend, false) {
            let applied = match self.gate.checkpoint() {
                // The last checkpoint stays valid, and the log is kept from there on.
                Err(error) if error.is_no_space() => {
                    tracing::warn!("postponing the checkpoint: {error}");
                    return Ok(Next::Within(CHECK_INTERVAL));
                }
                applied => applied?,
            };
            // The index of a batch is its lsn.
            let covered = Position {
                applied,
                log_end: applied,
            };
            self.checkpointer.made(now, Instant::now(), covered);
        }
        let truncate = |bytes| backend.truncate_step(bytes);
        let pause = match self.truncator.step(position, truncate) {
            Err(error) if error.is_no_space() => None,
            pause => pause?,
        };
        Ok(Next::Within(pause.unwrap_or(CHECK_INTERVAL)))
    }
}
