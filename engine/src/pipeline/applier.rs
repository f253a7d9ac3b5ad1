//! The applier: applies committed writes to a store, and does its maintenance in between.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, TryRecvError};

use crate::layered::LayeredStore;
use crate::task::{Next, Task};
use crate::threads;
use crate::tuning::{
    APPLIER_IDLE_TIME, APPLIER_POLLING_TIME, AWAITED_VACUUM_INTERVAL, BATCHES_PER_MAINTENANCE_STEP,
    FULL_DISK_RETRY_INTERVAL, VACUUM_POLL_INTERVAL,
};

/// A store that an [`Applier`] writes to.
pub trait Machine {
    /// A committed write, or another request that must be handled in order with the writes.
    type Job;
    /// The error that stops the applier.
    type Error: std::fmt::Display;

    /// Applies one or more jobs from the front as one batch, publishes it, answers its callers,
    /// and removes the jobs. `jobs` is not empty. If the disk is full, this fails without any
    /// change, so that it can be tried again.
    ///
    /// # Errors
    /// Returns the store's error. Any error except a [full disk](Machine::is_no_space) stops the
    /// applier.
    fn apply(&mut self, jobs: &mut VecDeque<Self::Job>) -> Result<(), Self::Error>;

    /// Runs one step of compaction or vacuum. Returns whether there is more to do. `is_idle` means
    /// that no write arrived for a while.
    ///
    /// # Errors
    /// Returns the store's error. Any error except a [full disk](Machine::is_no_space) stops the
    /// applier.
    fn tidy(&mut self, now: Instant, is_idle: bool) -> Result<bool, Self::Error>;

    /// Returns whether a job may change the store. Only such jobs reset the store's idle timer.
    fn is_write(_job: &Self::Job) -> bool {
        true
    }

    /// Returns whether the last batches have written so much that a maintenance step must follow at
    /// once.
    fn is_tidy_due(&self) -> bool {
        false
    }

    /// Returns whether a caller waits for the running vacuum.
    fn is_vacuum_awaited(&self) -> bool {
        false
    }

    /// Returns whether the next job is probably due so soon that the applier should poll for it. The
    /// applier asks once before each sleep.
    fn expects_job(&mut self) -> bool {
        false
    }

    /// Returns the storage engine.
    fn backend(&self) -> &LayeredStore;

    /// Returns whether the operation failed because the disk is full.
    fn is_no_space(error: &Self::Error) -> bool;
}

/// The task that owns a store's writer.
pub struct Applier<M: Machine> {
    /// The state machine to which log entries are applied.
    pub machine: M,
    queue: Receiver<M::Job>,
    jobs: VecDeque<M::Job>,
    batches: u32,
    last_job: Option<Instant>,
    /// When maintenance last had a step to take.
    last_step: Option<Instant>,
    /// When to retry applying log entries after the disk was found full. `None` if the last attempt
    /// succeeded.
    retry_at: Option<Instant>,
}

impl<M: Machine> Applier<M> {
    /// Returns a task that applies the jobs in `queue` to `machine`.
    pub fn new(machine: M, queue: Receiver<M::Job>) -> Self {
        Self {
            machine,
            queue,
            jobs: VecDeque::new(),
            batches: 0,
            last_job: None,
            last_step: None,
            retry_at: None,
        }
    }

    /// Returns whether there are jobs to apply.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty() || !self.queue.is_empty()
    }

    /// Takes all jobs off the queue. Returns whether the queue still has a sender.
    fn take_jobs(&mut self) -> bool {
        loop {
            match self.queue.try_recv() {
                Ok(job) => self.jobs.push_back(job),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }

    /// Returns whether a caller waits for a vacuum that competes with no writes.
    fn is_hurried(&self, now: Instant) -> bool {
        let is_quiet = (self.last_job).is_none_or(|at| now - at >= VACUUM_POLL_INTERVAL);
        is_quiet && self.machine.is_vacuum_awaited()
    }

    fn tidy(&mut self, now: Instant, is_idle: bool) -> Result<Next, M::Error> {
        let step = self.machine.tidy(now, is_idle);
        if !matches!(step, Ok(false)) {
            self.last_step = Some(now);
        }
        match step {
            Ok(true) if self.is_hurried(now) => Ok(Next::Now),
            Ok(true) => Ok(Next::Yield),
            Ok(false) if self.is_hurried(now) => {
                // Most waits are for a short checkpoint, but one for a reader may take seconds.
                let waited = now - self.last_step.unwrap_or(now);
                let pause = (waited / 8).clamp(AWAITED_VACUUM_INTERVAL, VACUUM_POLL_INTERVAL);
                Ok(Next::Within(pause))
            }
            Ok(false) if self.machine.backend().vacuums() => Ok(Next::Within(VACUUM_POLL_INTERVAL)),
            Ok(false) => Ok(Next::Within(APPLIER_IDLE_TIME)),
            Err(error) if M::is_no_space(&error) => Ok(Next::Within(APPLIER_IDLE_TIME)),
            Err(error) => Err(error),
        }
    }

    /// Continues maintenance while a job waits for free space, because compacted history may occupy
    /// that space.
    fn make_room(&mut self, now: Instant, pause: Duration) -> Result<Next, M::Error> {
        Ok(match self.tidy(now, false)? {
            Next::Now | Next::Yield => Next::Yield,
            _ => Next::Within(pause),
        })
    }
}

impl<M: Machine> Task for Applier<M> {
    type Message = M::Job;
    type Error = M::Error;

    fn queue(&self) -> &Receiver<M::Job> {
        &self.queue
    }

    fn sleep(&mut self, limit: Duration) {
        if self.machine.expects_job() {
            let end = Instant::now() + APPLIER_POLLING_TIME.min(limit);
            while self.queue.is_empty() && Instant::now() < end {
                std::thread::yield_now();
            }
        }
        self.jobs
            .extend(threads::receive_within(&self.queue, limit));
    }

    fn turn(&mut self, now: Instant) -> Result<Next, M::Error> {
        let is_open = self.take_jobs();
        if self.jobs.is_empty() {
            let last_job = *self.last_job.get_or_insert(now);
            return if is_open {
                self.tidy(now, now - last_job >= APPLIER_IDLE_TIME)
            } else {
                Ok(Next::End)
            };
        }
        if self.jobs.iter().any(M::is_write) {
            self.last_job = Some(now);
        }
        if is_open
            && let Some(at) = self.retry_at
            && now < at
        {
            return self.make_room(now, at - now);
        }
        match self.machine.apply(&mut self.jobs) {
            Ok(()) => self.retry_at = None,
            Err(error) if is_open && M::is_no_space(&error) => {
                if self.retry_at.is_none() {
                    tracing::error!("the disk is full, so the store waits for space: {error}");
                }
                self.retry_at = Some(now + FULL_DISK_RETRY_INTERVAL);
                return self.make_room(now, FULL_DISK_RETRY_INTERVAL);
            }
            Err(error) => return Err(error),
        }
        self.batches = self.batches.wrapping_add(1);
        if self.batches.is_multiple_of(BATCHES_PER_MAINTENANCE_STEP) || self.machine.is_tidy_due() {
            self.tidy(now, false)?;
        }
        Ok(Next::Now)
    }
}
