//! Backpressure: passes batches to the log, and makes writers wait while too many bytes are in
//! flight or the log is too long.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crossbeam::channel::Sender;

use super::batch::WriteBatch;
use super::error::{DbError, Result};
use super::options::Options;
use super::pending::{Pending, Waiter};
use crate::backend::{Backend, VacuumExtent, memory};
use crate::wal::{FIRST_LSN, Group, LogQueue, Lsn, WalStats};

/// The number of groups that are kept for reuse.
const SPARE_GROUPS: usize = 8;
/// The largest group that is kept.
const SPARE_GROUP_BYTES: usize = 1 << 20;

/// The time between two checks of a caller that waits for a vacuum.
const VACUUM_POLL: Duration = Duration::from_millis(2);

/// The limits at which writers wait.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    in_flight_bytes: usize,
    checkpoint_log_bytes: u64,
    /// `None` for an engine that needs the whole log at the next open.
    max_log_bytes: Option<u64>,
}

/// The state that writers and the store's threads share. The lock is never held during I/O.
pub(super) struct Gate<T> {
    flow: Mutex<Flow<T>>,
    /// Notified when there may be room, and when the store stops.
    room: Condvar,
    backend: Arc<dyn Backend>,
    log: Arc<WalStats>,
    bounds: Bounds,
}

struct Flow<T> {
    /// `None` once the store is being closed.
    queues: Option<Queues<T>>,
    in_flight_bytes: usize,
    spare_groups: Vec<Group>,
    /// The lsn of the last batch in the last checkpoint.
    durable: Lsn,
    /// The first error that stopped the store.
    stopped: Option<String>,
}

/// The queues of the store's threads. The threads end when these are dropped.
pub(super) struct Queues<T> {
    pub(super) log: LogQueue<Waiter<T>>,
    /// Makes the upkeep thread check whether a checkpoint is due.
    pub(super) upkeep: Sender<()>,
}

impl<T> Gate<T> {
    pub(super) fn new(queues: Queues<T>, backend: Arc<dyn Backend>, options: &Options) -> Self {
        let checkpoint_log_bytes = options.checkpoint_log_bytes.max(1);
        let is_persistent = backend.name() != memory::NAME;
        let bounds = Bounds {
            in_flight_bytes: options.max_in_flight_bytes,
            checkpoint_log_bytes,
            // Below the length at which checkpoints are made, writers would block forever.
            max_log_bytes: is_persistent.then(|| options.max_log_bytes.max(checkpoint_log_bytes)),
        };
        let durable = backend.durable().index.max(FIRST_LSN);
        let log = queues.log.stats();
        Self {
            flow: Mutex::new(Flow {
                queues: Some(queues),
                in_flight_bytes: 0,
                spare_groups: Vec::new(),
                durable,
                stopped: None,
            }),
            room: Condvar::new(),
            backend,
            log,
            bounds,
        }
    }

    /// Ignores poisoning: a panic under the lock cannot leave a half-made change.
    fn lock(&self) -> MutexGuard<'_, Flow<T>> {
        self.flow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a batch for the log. Waits while a limit is exceeded. Fails if the store has
    /// stopped.
    pub(super) fn submit(&self, batch: &WriteBatch, wants_replies: bool) -> Result<Pending<T>> {
        let mut group = self.lock().spare_groups.pop().unwrap_or_default();
        batch.log(&mut group)?;
        let bytes = group.bytes();
        let (waiter, pending) = Waiter::new(wants_replies);
        let mut flow = self.lock();
        while !self.has_room(&flow, bytes)? {
            let waited = self.room.wait(flow);
            flow = waited.unwrap_or_else(PoisonError::into_inner);
        }
        let Some(queues) = &flow.queues else {
            return Err(DbError::Stopped("it was closed".to_owned()));
        };
        queues.log.submit(waiter, group)?;
        flow.in_flight_bytes += bytes;
        Ok(pending)
    }

    /// Waits until no batch is in flight. Fails if the store has stopped.
    pub(super) fn drain(&self) -> Result<()> {
        let is_busy = |flow: &mut Flow<T>| flow.in_flight_bytes > 0 && flow.stopped.is_none();
        drop(self.room.wait_while(self.lock(), is_busy));
        self.stopped().map(DbError::Stopped).map_or(Ok(()), Err)
    }

    fn has_room(&self, flow: &Flow<T>, bytes: usize) -> Result<bool> {
        if let Some(why) = &flow.stopped {
            return Err(DbError::Stopped(why.clone()));
        }
        let in_flight = flow.in_flight_bytes;
        let fits = in_flight == 0 || in_flight + bytes <= self.bounds.in_flight_bytes;
        let max = self.bounds.max_log_bytes;
        Ok(fits && max.is_none_or(|max| self.log_bytes(flow) <= max))
    }

    /// Returns how many bytes of the log the next open would replay.
    fn log_bytes(&self, flow: &Flow<T>) -> u64 {
        let end = self.log.end_lsn.load(Ordering::Relaxed);
        end.saturating_sub(flow.durable)
    }

    /// Notes that batches of `bytes` were applied, and keeps their groups for reuse.
    pub(super) fn applied(&self, bytes: usize, groups: Vec<Group>) {
        let mut flow = self.lock();
        flow.in_flight_bytes = flow.in_flight_bytes.saturating_sub(bytes);
        for mut group in groups {
            if flow.spare_groups.len() < SPARE_GROUPS && group.bytes() <= SPARE_GROUP_BYTES {
                group.clear();
                flow.spare_groups.push(group);
            }
        }
        if self.log_bytes(&flow) >= self.bounds.checkpoint_log_bytes
            && let Some(queues) = &flow.queues
        {
            // If the queue is full, the thread is about to check anyway.
            let _ = queues.upkeep.try_send(());
        }
        drop(flow);
        self.room.notify_all();
    }

    /// Makes the store durable, and releases the log up to it. Returns the lsn of the last
    /// batch that the checkpoint contains.
    pub(super) fn checkpoint(&self) -> Result<Lsn> {
        let applied = self.backend.checkpoint()?.index;
        let mut flow = self.lock();
        if self.bounds.max_log_bytes.is_some() && applied > flow.durable {
            flow.durable = applied;
            // The last batch stays in the log, because the next open looks for it.
            if let Some(queues) = &flow.queues {
                queues.log.release(applied);
            }
        }
        drop(flow);
        self.room.notify_all();
        Ok(applied)
    }

    /// Returns whether checkpoints release the log.
    pub(super) fn releases_log(&self) -> bool {
        self.bounds.max_log_bytes.is_some()
    }

    /// Returns all free space to the file system, and waits until that is done. The applier
    /// moves the pages. This thread makes the checkpoints that free their old places, and the
    /// upkeep thread truncates the file.
    pub(super) fn vacuum(&self) -> Result<()> {
        self.backend.start_vacuum(VacuumExtent::All);
        while self.backend.vacuums() {
            if let Some(why) = self.stopped() {
                return Err(DbError::Stopped(why));
            }
            if self.backend.wants_checkpoint(false) {
                self.checkpoint()?;
                if let Some(queues) = &self.lock().queues {
                    let _ = queues.upkeep.try_send(());
                }
            }
            std::thread::sleep(VACUUM_POLL);
        }
        Ok(())
    }

    /// Refuses all further batches. Only the first reason is kept.
    pub(super) fn stop(&self, why: &str) {
        let mut flow = self.lock();
        if flow.stopped.is_none() {
            tracing::error!("store is read-only after an error: {why}");
            flow.stopped = Some(why.to_owned());
        }
        drop(flow);
        self.room.notify_all();
    }

    /// Accepts no more batches. The first call returns the queues.
    pub(super) fn close(&self) -> Option<Queues<T>> {
        let queues = self.lock().queues.take();
        self.room.notify_all();
        queues
    }

    /// Returns the error that stopped the store.
    pub(super) fn stopped(&self) -> Option<String> {
        self.lock().stopped.clone()
    }

    /// Returns the lsn of the last batch in the last checkpoint.
    pub(super) fn durable(&self) -> Lsn {
        self.lock().durable
    }

    pub(super) fn backend(&self) -> &Arc<dyn Backend> {
        &self.backend
    }

    /// Returns the log's counters.
    pub(super) fn log(&self) -> &Arc<WalStats> {
        &self.log
    }
}

impl<T> std::fmt::Debug for Gate<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}
