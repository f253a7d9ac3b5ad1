//! Applies batches that are durable in the log, and replies to their writers.
//!
//! Batches are applied in groups. If a group hits a full disk or damage, its batches are applied
//! one by one:
//!
//! | a single batch meets | result |
//! |---|---|
//! | a full disk | the batch waits. If it or a later batch only deletes or compacts, it may use the reserved space, and is skipped after a timeout |
//! | a damaged page | the store repairs or replaces the page if it can. Otherwise it skips the batch, makes a checkpoint, and then returns the error to its writer |

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::batch::EMPTY_RECORD;
use super::batch_store::{BatchStore, Logged, Room};
use super::error::{DbError, Result};
use super::gate::Gate;
use super::pending::Waiter;
use super::space_wait::SpaceWait;
use crate::layered::LayeredStore;
use crate::pipeline::Machine;
use crate::threads::{self, Mutex, lock};
use crate::wal::{Completion, Group, WalError};

/// Maximum number of logged write batches that are applied in one commit of the storage engine.
pub(super) const MAX_BATCHES: usize = 4096;
/// Payload bytes after which no more logged write batches join the same commit of the storage engine.
pub(super) const MAX_BYTES: usize = 4 << 20;

/// The result of writing one batch to the log.
pub(super) type Job<T> = Completion<Waiter<T>>;

/// The state of the applier thread: the store, and what is needed to reply to its writers.
pub(super) struct Batches<S: BatchStore> {
    pub(super) store: Arc<Mutex<S>>,
    pub(super) gate: Arc<Gate<S::Output>>,
    /// A reusable buffer for the results of the write batches being applied.
    pub(super) outputs: Vec<S::Output>,
    /// Number of batches still to be applied one at a time, after applying them as a group has failed.
    pub(super) singles: usize,
    /// The wait for space that has begun since the last applied batch, if any.
    pub(super) space_wait: Option<SpaceWait>,
}

/// Returns the write batch in `job`, or `None` if writing it to the log has failed.
pub(super) fn logged<T>(job: &Job<T>) -> Option<Logged<'_>> {
    let (offset, _, payload) = job.group.iter().next()?;
    Some(Logged {
        lsn: job.result.as_ref().ok()?.first_lsn + offset,
        payload: if job.tag.is_published {
            EMPTY_RECORD
        } else {
            payload
        },
        wants_replies: job.tag.wants_replies,
    })
}

/// Returns whether the log has rejected the batch in `job` for lack of space.
fn found_log_full<T>(job: &Job<T>) -> bool {
    matches!(job.result, Err(WalError::NoSpace(_)))
}

impl<S: BatchStore> Batches<S> {
    /// Applies as many of `jobs` as fit into one group. Returns false if they must be applied one
    /// by one.
    fn apply_group(&mut self, jobs: &VecDeque<Job<S::Output>>) -> Result<bool> {
        let mut batches = Vec::new();
        let mut bytes = 0;
        for batch in jobs.iter().take(MAX_BATCHES).map_while(logged) {
            bytes += batch.payload.len();
            batches.push(batch);
            if bytes >= MAX_BYTES {
                break;
            }
        }
        self.gate.assert_next(&batches);
        let applied = lock(&self.store).apply(&batches, Room::Usual, &mut self.outputs);
        match applied {
            Err(error) if error.is_no_space() || error.is_damage() => {
                self.singles = batches.len();
                Ok(false)
            }
            applied => applied.map(|()| true),
        }
    }

    /// Applies `first`, which is the first of `jobs`. Returns the error for its writer if the batch had
    /// to be skipped.
    fn apply_alone(
        &mut self,
        first: Logged<'_>,
        jobs: &VecDeque<Job<S::Output>>,
    ) -> Result<Option<DbError>> {
        let room = if jobs.iter().any(|job| job.tag.makes_room) {
            Room::Reserve
        } else {
            Room::Usual
        };
        self.gate.assert_next(&[first]);
        let applied = lock(&self.store).apply_and_mend(first, room, &mut self.outputs);
        match applied {
            Err(damage) if damage.is_damage() => {
                self.pass(first, &damage)?;
                Ok(Some(damage))
            }
            Err(full) if full.is_no_space() && room == Room::Reserve => {
                self.time_out(first, full)?;
                Ok(Some(DbError::DiskFull))
            }
            applied => applied.map(|()| None),
        }
    }

    /// Skips `batch`, for which even the reserve is too small, if its wait has timed out. Fails with
    /// `full` until then.
    fn time_out(&mut self, batch: Logged<'_>, full: DbError) -> Result<()> {
        let now = threads::now();
        let used_bytes = self.gate.backend().stats().used_bytes;
        let wait = self.space_wait.get_or_insert(SpaceWait::new(now));
        if !wait.times_out(now, used_bytes) {
            return Err(full);
        }
        // The batch keeps waiting if this checkpoint finds no space. A failure after the skip would stop the store.
        self.gate.checkpoint()?;
        self.pass(batch, &full)
    }

    /// Skips `batch`: durably advances the store past it, without applying its changes.
    fn pass(&mut self, batch: Logged<'_>, cause: &DbError) -> Result<()> {
        let empty = Logged {
            payload: EMPTY_RECORD,
            ..batch
        };
        let stopped = |error| DbError::Stopped(format!("{cause}; then: {error}"));
        let applied = lock(&self.store).apply(&[empty], Room::Reserve, &mut Vec::new());
        match applied {
            Err(error) if error.is_no_space() => Err(error),
            Err(error) => Err(stopped(error)),
            Ok(()) => self.gate.checkpoint().map(drop).map_err(stopped),
        }
    }

    /// Answers the first jobs, one for each of `answers`, and removes them.
    fn answer(
        gate: &Gate<S::Output>,
        jobs: &mut VecDeque<Job<S::Output>>,
        answers: impl ExactSizeIterator<Item = Result<S::Output>>,
    ) {
        let mut groups = Vec::with_capacity(answers.len());
        for (job, answer) in jobs.drain(..answers.len()).zip(answers) {
            job.tag.answer(answer);
            groups.push(job.group);
        }
        gate.applied(groups.iter().map(Group::bytes).sum(), groups);
    }

    /// Applies one or more of `jobs`, or prepares to apply them one by one.
    fn try_apply(&mut self, jobs: &mut VecDeque<Job<S::Output>>) -> Result<()> {
        if jobs.front().is_some_and(found_log_full) && !self.gate.is_closed() {
            Self::answer(&self.gate, jobs, std::iter::once(Err(DbError::DiskFull)));
            return Ok(());
        }
        let Some(first) = jobs.front().and_then(logged) else {
            self.refuse_first(jobs);
            return Ok(());
        };
        // A failed attempt may have left outputs behind.
        self.outputs.clear();
        if self.singles == 0 {
            if !self.apply_group(jobs)? {
                return Ok(());
            }
        } else {
            let skipped = self.apply_alone(first, jobs)?;
            self.singles -= 1;
            if let Some(error) = skipped {
                Self::answer(&self.gate, jobs, std::iter::once(Err(error)));
                return Ok(());
            }
        }
        self.space_wait = None;
        Self::answer(&self.gate, jobs, self.outputs.drain(..).map(Ok));
        Ok(())
    }

    /// Fails the first job with the error of its log write, and stops the store, because the log
    /// accepts no more batches.
    ///
    /// If the store closes on a full disk, the job may have commits without a sync. A checkpoint saves
    /// them, because their pages are allocated already.
    fn refuse_first(&self, jobs: &mut VecDeque<Job<S::Output>>) {
        if let Some(job) = jobs.pop_front() {
            let error = job.result.map_or_else(DbError::from, |_| {
                DbError::Stopped("the log returned an empty group".to_owned())
            });
            let can_save = job.tag.is_published && error.is_no_space() && self.gate.releases_log();
            if can_save && self.gate.checkpoint().is_ok() {
                return;
            }
            self.gate.stop(&error.to_string());
            job.tag.answer(Err(error));
        }
    }

    /// Stops the store, and rejects all waiting batches.
    fn fail(&self, error: &DbError, jobs: &mut VecDeque<Job<S::Output>>) {
        let why = error.to_string();
        self.gate.stop(&why);
        for job in jobs.drain(..) {
            job.tag.answer(Err(DbError::Stopped(why.clone())));
        }
    }
}

impl<S: BatchStore> Machine for Batches<S> {
    type Job = Job<S::Output>;
    type Error = DbError;

    fn apply(&mut self, jobs: &mut VecDeque<Self::Job>) -> Result<()> {
        self.try_apply(jobs).inspect_err(|error| {
            if error.is_no_space() {
                self.gate.note_full_store();
            } else {
                self.fail(error, jobs);
            }
        })
    }

    fn tidy(&mut self, now: Instant, is_idle: bool) -> Result<bool> {
        if is_idle {
            self.space_wait = None;
        }
        self.gate.try_log_due_unsynced(now)?;
        if self.gate.maintenance_damage().is_some() {
            return Ok(false);
        }
        let is_idle = is_idle && self.gate.is_idle(now);
        // The lock is poisoned if a direct write has panicked, and has stopped the store.
        let Ok(mut store) = self.store.lock() else {
            return Ok(false);
        };
        let step = store.maintain(now, is_idle).or_else(|error| {
            if !error.is_damage() {
                return Err(error);
            }
            self.gate.end_maintenance(&error);
            Ok(false)
        });
        let is_full = step.as_ref().is_err_and(DbError::is_no_space);
        self.gate.note_maintenance(!is_full);
        step
    }

    fn backend(&self) -> &LayeredStore {
        self.gate.backend()
    }

    fn is_no_space(error: &DbError) -> bool {
        error.is_no_space()
    }
}
