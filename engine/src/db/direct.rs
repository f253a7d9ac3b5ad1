//! Direct writes: a caller that finds no batch in flight logs and applies its batch on its own thread.
//! That saves three thread switches, which take as long as the sync of a fast disk.
//!
//! Only the usual case is handled here. After any error, the threads of the store take over the batch.
//!
//! Invariant: the caller holds the log until its batch is applied or queued for the applier. So no later
//! batch overtakes it.

use std::sync::Arc;
use std::time::Instant;

use crossbeam::channel::Receiver;

use super::applier::{Job, logged};
use super::batch::WriteBatch;
use super::batch_store::{BatchStore, Logged, Room};
use super::error::Result;
use super::gate::Gate;
use super::pending::{Pending, Waiter};
use crate::task::{Next, Task};
use crate::threads::{self, Mutex};
use crate::tuning::FULL_DISK_TIMEOUT;
use crate::wal::{LogRequest, LogWriter};

/// The log, which its thread shares with the callers. It is `None` while the store has no such thread.
pub(super) type SharedLog<T> = Arc<Mutex<Option<LogWriter<Waiter<T>>>>>;

/// The store, which the applier shares with the callers.
pub(super) trait SharedStore<T>: Send + Sync {
    /// Applies `batch`. Returns `None`, and changes nothing, if the store is busy or fails.
    fn try_apply(&self, batch: Logged<'_>) -> Option<T>;
}

impl<S: BatchStore> SharedStore<S::Output> for Mutex<S> {
    fn try_apply(&self, batch: Logged<'_>) -> Option<S::Output> {
        let mut outputs = Vec::new();
        let mut store = self.try_lock().ok()?;
        store.apply(&[batch], Room::Usual, &mut outputs).ok()?;
        outputs.pop()
    }
}

/// Logs `batch` and calls `apply` with it, if no other batch is in flight. Otherwise drops `apply`, and
/// submits the batch. The applier also gets a batch for which `apply` returns `None`.
pub(super) fn write<T>(
    gate: &Gate<T>,
    log: &SharedLog<T>,
    batch: &WriteBatch,
    wants_replies: bool,
    apply: impl FnOnce(Logged<'_>) -> Option<T>,
) -> Result<Pending<T>> {
    if let Ok(mut log) = log.try_lock()
        && let Some(writer) = &mut *log
        && !writer.has_window()
        && let Some(group) = gate.admit_alone(batch)
    {
        let guard = StopOnPanic(gate);
        let (waiter, pending) = Waiter::of(batch, wants_replies);
        let finish = |job: Job<T>| {
            let batch = logged(&job);
            gate.assert_next(batch.as_slice());
            let Some(output) = batch.and_then(apply) else {
                return Some(job);
            };
            job.tag.answer(Ok(output));
            gate.applied(job.group.bytes(), [job.group]);
            None
        };
        if writer.commit_alone(waiter, group, threads::now(), finish) {
            gate.wake_log();
        }
        std::mem::forget(guard);
        return Ok(pending);
    }
    drop(apply); // It may hold the engine's batch, which the applier needs.
    gate.submit(batch, wants_replies)
}

/// Stops the store if a direct write panics, because its batch may be logged and not applied.
struct StopOnPanic<'g, T>(&'g Gate<T>);

impl<T> Drop for StopOnPanic<'_, T> {
    fn drop(&mut self) {
        self.0.stop("write: a bug; see the panic on standard error");
    }
}

/// The task of the log's thread. It leaves the log to the callers while it sleeps.
pub(super) struct LogTask<T> {
    pub(super) log: SharedLog<T>,
    pub(super) queue: Receiver<LogRequest<Waiter<T>>>,
}

impl<T> Task for LogTask<T> {
    type Message = LogRequest<Waiter<T>>;
    type Error = !;

    fn queue(&self) -> &Receiver<Self::Message> {
        &self.queue
    }

    fn turn(&mut self, now: Instant) -> std::result::Result<Next, !> {
        // After the panic of a direct write, the store would lack a batch before those in the queue.
        let Ok(mut log) = self.log.lock() else {
            return Ok(Next::End);
        };
        let Some(writer) = log.as_mut() else {
            return Ok(Next::End);
        };
        let next = writer.turn(now);
        while writer.has_waited_for_space(now, FULL_DISK_TIMEOUT)
            && must_make_way(writer)
            && writer.finish_first()
        {}
        next
    }
}

/// Returns whether the first batch that waits for the log frees space, or holds up one that does.
/// Commits without a sync never make way, because they are visible already.
fn must_make_way<T>(writer: &LogWriter<Waiter<T>>) -> bool {
    let may_fail = writer.waiting().next().is_some_and(|it| !it.is_published);
    may_fail && writer.waiting().any(|it| it.makes_room)
}
