//! The maintenance task: makes checkpoints, and truncates files after a vacuum. Each iteration of
//! its loop runs one truncation step, so a shutdown or a checkpoint waits for at most one step.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, TryRecvError};

use super::{Checkpointer, Position, Truncator};
use crate::activity::Activity;
use crate::backend::{BackendError, CheckpointReason};
use crate::layered::LayeredStore;
use crate::task::{Next, Task};
use crate::threads;
use crate::tuning::AWAITED_VACUUM_INTERVAL;

/// An embedded database or a node, as its [`UpkeepTask`] sees it.
pub trait StoreOwner {
    /// A request for other slow work that the maintenance task runs for the owner.
    type Job;
    /// The error that stops the task.
    type Error: From<BackendError> + Display;
    /// The time between two checks whether a checkpoint is due.
    const INTERVAL: Duration;

    /// Runs the queued `jobs` and any periodic work of the database or node. Returns the storage
    /// engine in use with the applied index and the end of the log, or `None` to stop the task.
    ///
    /// # Errors
    /// Returns any error of the owner.
    fn prepare(&self, jobs: Vec<Self::Job>) -> Prepared<Self::Error>;

    /// Returns a reason if the database or node needs a checkpoint, regardless of the schedule.
    fn reason(&self) -> Option<CheckpointReason> {
        None
    }

    /// Returns the number of places in store and log at which damage was found.
    fn damaged_places(&self) -> u64 {
        0
    }

    /// Whether a caller waits for a vacuum.
    fn is_awaited(&self) -> bool {
        false
    }

    /// Makes a checkpoint and releases the log before it. Returns the index that it covers.
    ///
    /// # Errors
    /// Returns the errors of [`LayeredStore::checkpoint`] and of the log.
    fn checkpoint(&self) -> Result<u64, Self::Error>;

    /// Frees up to the given number of bytes by shrinking or removing obsolete files. Returns
    /// whether there was such a file.
    fn remove_step(&self, _bytes: u64) -> bool {
        false
    }

    /// Returns whether `error` is due to a full disk. The owner may also react to a full disk here,
    /// for example by failing the requests that wait for a vacuum.
    fn note_if_full(&self, error: &Self::Error) -> bool;
}

type Prepared<E> = Result<Option<(LayeredStore, Position)>, E>;

/// The background task that makes checkpoints on schedule and truncates files.
pub struct UpkeepTask<O: StoreOwner> {
    owner: O,
    jobs: Receiver<O::Job>,
    checkpointer: Checkpointer,
    truncator: Truncator,
    /// Whether the last checkpoint failed because the disk was full.
    is_full: bool,
    damaged_places: u64,
    /// The applied index when `damaged_places` last changed.
    damaged_at: Option<u64>,
    /// Whether no checkpoint has succeeded since then.
    has_new_damage: bool,
}

impl<O: StoreOwner> UpkeepTask<O> {
    /// Returns a task that runs until the senders of `jobs` are dropped.
    pub fn new(owner: O, jobs: Receiver<O::Job>, checkpointer: Checkpointer) -> Self {
        Self {
            owner,
            jobs,
            checkpointer,
            truncator: Truncator::default(),
            is_full: false,
            damaged_places: 0,
            damaged_at: None,
            has_new_damage: false,
        }
    }

    /// Returns whether the last checkpoint is older than a finding of damage, or than the first
    /// write after it. A recovery from that checkpoint might need the damaged bytes.
    fn is_behind_damage(&mut self, applied: u64, backend: &LayeredStore) -> bool {
        let places = self.owner.damaged_places();
        if std::mem::replace(&mut self.damaged_places, places) != places {
            self.damaged_at = Some(applied);
            self.has_new_damage = true;
        }
        self.has_new_damage
            || self.damaged_at.is_some_and(|damaged_at| {
                let durable = backend.durable().index;
                durable <= damaged_at && durable < applied
            })
    }

    fn checkpoint(&mut self, now: Instant, position: Position) -> Result<(), O::Error> {
        let _busy = Activity::Checkpoint.begin();
        let started = threads::now();
        match self.owner.checkpoint() {
            Ok(applied) => {
                let covered = Position {
                    applied,
                    ..position
                };
                let ended = now + (threads::now() - started);
                self.checkpointer.made(now, ended, covered);
                self.is_full = false;
                self.has_new_damage = false;
            }
            // The last checkpoint stays valid, and the log is kept from there on.
            Err(error) if self.owner.note_if_full(&error) => {
                if !std::mem::replace(&mut self.is_full, true) {
                    tracing::warn!("postponing the checkpoint: {error}");
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl<O: StoreOwner> Task for UpkeepTask<O> {
    type Message = O::Job;
    type Error = O::Error;

    fn queue(&self) -> &Receiver<O::Job> {
        &self.jobs
    }

    fn turn(&mut self, now: Instant) -> Result<Next, O::Error> {
        let mut jobs = Vec::new();
        let is_closed = loop {
            match self.jobs.try_recv() {
                Ok(job) => jobs.push(job),
                Err(error) => break error == TryRecvError::Disconnected,
            }
        };
        let Some((backend, position)) = self.owner.prepare(jobs)?.filter(|_| !is_closed) else {
            return Ok(Next::End);
        };
        let is_behind_damage = self.is_behind_damage(position.applied, &backend);
        let urgent = is_behind_damage.then_some(CheckpointReason::Damage);
        let schedule = &self.checkpointer;
        let is_awaited = self.owner.is_awaited();
        let scheduled = || schedule.reason(now, position, &backend, is_awaited);
        if let Some(reason) = self.owner.reason().or(urgent).or_else(scheduled) {
            tracing::debug!("making a checkpoint: {reason:?}");
            self.checkpoint(now, position)?;
        }
        let cut = |bytes| Ok(backend.truncate_step(bytes)? || self.owner.remove_step(bytes));
        let pause = match self.truncator.step(position, cut) {
            Err(error) if self.owner.note_if_full(&error) => None,
            pause => pause?,
        };
        Ok(Next::Within(if self.owner.is_awaited() {
            pause.unwrap_or(AWAITED_VACUUM_INTERVAL)
        } else {
            pause.unwrap_or(O::INTERVAL)
        }))
    }
}
