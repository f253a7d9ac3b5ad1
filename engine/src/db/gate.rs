//! Backpressure: passes batches to the log, and makes writers wait while too many bytes are in
//! flight or the log is too long.
//!
//! The limits are those of the options, or less on a small disk: a log that fills the disk would
//! leave no room for the checkpoint that releases it.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;

use super::batch::WriteBatch;
use super::batch_store::Logged;
use super::error::{DbError, Result};
use super::options::Options;
use super::pending::{Pending, Waiter};
use super::turn::Turns;
use super::unsynced::Unsynced;
use crate::backend::{CheckpointReason, VacuumExtent};
use crate::disk::DiskError;
use crate::engines::memory;
use crate::layered::LayeredStore;
use crate::mutations::{Mutation, is_on};
use crate::threads::{self, Condvar, Mutex, lock};
use crate::tuning::{
    APPLIER_IDLE_TIME, CHECKPOINT_CHECK_BYTES, FULL_DISK_RETRY_INTERVAL, REPEATED_REPLAY_BYTES,
    VACUUM_CALLER_POLL_INTERVAL,
};
use crate::wal::{FIRST_LSN, Group, LogQueue, Lsn, WalStats};

/// Capacity of the pool of log buffers (`Group`) that are kept for reuse.
const SPARE_GROUPS: usize = 8;
/// Maximum size of a log buffer (`Group`) that is kept for reuse.
const SPARE_GROUP_BYTES: usize = 1 << 20;

/// Number of consecutive maintenance steps that find the disk full before a caller that waits for a
/// vacuum gives up.
const MAX_STEPS_WITHOUT_ROOM: u32 = 3;

/// The divisor that turns free disk space into a backpressure limit in bytes. The limit applies separately to
/// the WAL's length and to the write batches that are not applied yet.
const FREE_DIVISOR: u64 = 16;
/// Floor in bytes for the backpressure limit that shrinks with free disk space. The limit applies separately
/// to the WAL's length and to the write batches that are not applied yet.
const MIN_ROOM_BYTES: u64 = 256 << 10;

/// The limits at which writers are blocked (backpressure).
#[derive(Debug, Clone, Copy)]
struct Bounds {
    in_flight_bytes: usize,
    checkpoint_log_bytes: u64,
    /// The length of the log above which writers wait for a checkpoint. `None` for an engine that
    /// needs the whole log at the next open.
    max_log_bytes: Option<u64>,
}

/// The state that writers and the store's threads share. The lock is never held during I/O.
pub(super) struct Gate<T> {
    pub(super) turns: Turns,
    flow: Mutex<Flow<T>>,
    /// Notified when writers under backpressure may be able to continue, when a batch is applied, and
    /// when the store stops.
    room: Condvar,
    backend: LayeredStore,
    log: Arc<WalStats>,
    bounds: Bounds,
    is_read_only: bool,
}

struct Flow<T> {
    /// The queues to the store's threads. `None` if the store is read-only or being closed.
    queues: Option<Queues<T>>,
    in_flight_bytes: usize,
    unsynced: Unsynced,
    /// The time of the last write that its caller has applied itself.
    last_direct_write: Option<Instant>,
    /// The bytes of all batches that were applied since the store was opened.
    applied_bytes: u64,
    /// Whether the next batch waits for space in the store.
    is_store_full: bool,
    /// The backpressure limit in bytes that is derived from free disk space ([`FREE_DIVISOR`]). It applies
    /// separately to the WAL's length and to the write batches that are not applied yet.
    room_bytes: u64,
    /// The bytes of batches written since the checkpoint thread was last woken because of the write
    /// volume.
    unseen_bytes: usize,
    spare_groups: Vec<Group>,
    /// The lsn of the last batch in the last checkpoint.
    durable: Lsn,
    steps_without_room: u32,
    /// Description of the corruption that background maintenance has found, if any. Maintenance is
    /// suspended from then on, and writes continue.
    maintenance_damage: Option<String>,
    /// The first error that stopped the store.
    stopped: Option<String>,
}

impl<T> Flow<T> {
    fn queue(&mut self, waiter: Waiter<T>, group: Group) -> Result<()> {
        let Some(queues) = &self.queues else {
            return Err(DbError::Stopped("it was closed".to_owned()));
        };
        debug_assert!(
            self.unsynced.is_empty(),
            "a batch overtakes commits without a sync"
        );
        let bytes = group.bytes();
        queues.log.submit(waiter, group)?;
        self.in_flight_bytes += bytes;
        Ok(())
    }

    fn queue_unsynced(&mut self) -> Result<()> {
        let Some(record) = self.unsynced.take() else {
            return Ok(());
        };
        tracing::debug!("logging commits without a sync");
        let mut group = self.spare_groups.pop().unwrap_or_default();
        record.log(&mut group)?;
        let (mut waiter, _) = Waiter::new(false);
        waiter.is_published = true;
        self.queue(waiter, group)
    }
}

/// The queues of the store's threads. The threads exit when these are dropped.
pub(super) struct Queues<T> {
    pub(super) log: LogQueue<Waiter<T>>,
    /// Makes the checkpoint thread check whether a checkpoint is due.
    pub(super) upkeep: Sender<()>,
}

impl<T> Gate<T> {
    /// Creates the gate. Without `queues`, the store is read-only.
    pub(super) fn new(queues: Option<Queues<T>>, backend: LayeredStore, options: &Options) -> Self {
        let checkpoint_log_bytes = options.checkpoint_log_bytes.max(1);
        let is_persistent = backend.name() != memory::NAME;
        let bounds = Bounds {
            in_flight_bytes: options.max_in_flight_bytes,
            checkpoint_log_bytes,
            // If the limit were below the length that triggers a checkpoint, writers would block
            // forever.
            max_log_bytes: is_persistent.then(|| options.max_log_bytes.max(checkpoint_log_bytes)),
        };
        let durable = backend.durable().index.max(FIRST_LSN);
        Self {
            log: queues
                .as_ref()
                .map_or_else(Arc::default, |it| it.log.stats()),
            is_read_only: queues.is_none(),
            turns: Turns::default(),
            flow: Mutex::new(Flow {
                queues,
                in_flight_bytes: 0,
                unsynced: Unsynced::default(),
                last_direct_write: None,
                applied_bytes: 0,
                is_store_full: false,
                room_bytes: MIN_ROOM_BYTES,
                unseen_bytes: 0,
                spare_groups: Vec::new(),
                durable,
                steps_without_room: 0,
                maintenance_damage: None,
                stopped: None,
            }),
            room: Condvar::new(),
            backend,
            bounds,
        }
    }

    /// Queues a batch for the log. Waits while a limit is exceeded. Fails if the store has
    /// stopped.
    pub(super) fn submit(&self, batch: &WriteBatch, wants_replies: bool) -> Result<Pending<T>> {
        let mut group = lock(&self.flow).spare_groups.pop().unwrap_or_default();
        batch.log(&mut group)?;
        let bytes = group.bytes();
        let (waiter, pending) = Waiter::of(batch, wants_replies);
        let mut flow = lock(&self.flow);
        while !self.has_room(&flow, bytes, batch.adds())? {
            let waited = self.room.wait(flow);
            flow = waited.unwrap_or_else(PoisonError::into_inner);
        }
        flow.queue_unsynced()?;
        flow.queue(waiter, group)?;
        Ok(pending)
    }

    /// Counts `batch` as in flight and returns its record, if it is the only one and need not wait.
    pub(super) fn admit_alone(&self, batch: &WriteBatch) -> Option<Group> {
        let mut flow = lock(&self.flow);
        if !self.is_clear(&flow) || !flow.unsynced.is_empty() {
            return None;
        }
        let mut group = flow.spare_groups.pop().unwrap_or_default();
        batch.log(&mut group).ok()?;
        flow.in_flight_bytes = group.bytes();
        flow.last_direct_write = Some(threads::now());
        Some(group)
    }

    /// Returns whether no batch is in flight, and the next one need not wait.
    fn is_clear(&self, flow: &Flow<T>) -> bool {
        flow.in_flight_bytes == 0 && matches!(self.has_room(flow, 0, true), Ok(true))
    }

    /// Makes the log's thread take a turn.
    pub(super) fn wake_log(&self) {
        if let Some(queues) = &lock(&self.flow).queues {
            queues.log.wake();
        }
    }

    /// Returns whether callers have applied no write for a while. The applier does not see their writes.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        let last = lock(&self.flow).last_direct_write;
        last.is_none_or(|last| now - last >= APPLIER_IDLE_TIME)
    }

    /// Returns whether the open transaction may publish `commit` before it is logged.
    pub(super) fn admits_unsynced(&self, commit: &WriteBatch) -> bool {
        Unsynced::takes(commit) && self.is_clear(&lock(&self.flow))
    }

    /// Notes that the open transaction has published `commit` without logging it.
    pub(super) fn add_unsynced(&self, commit: &WriteBatch) {
        let now = threads::now();
        let mut flow = lock(&self.flow);
        debug_assert!(
            self.turns.is_held(),
            "only a transaction commits without a sync"
        );
        debug_assert_eq!(flow.in_flight_bytes, 0, "a commit overtakes a batch");
        debug_assert!(
            Unsynced::takes(commit),
            "the record may exceed the log's limit"
        );
        flow.last_direct_write = Some(now);
        flow.unsynced.add(commit, now);
    }

    /// Queues the commits without a sync for the log. The caller must have a turn.
    pub(super) fn log_unsynced(&self) -> Result<()> {
        lock(&self.flow).queue_unsynced()
    }

    /// Makes the commits without a sync durable. The caller must have a transaction's turn.
    pub(super) fn sync(&self) -> Result<()> {
        debug_assert!(self.turns.is_held(), "other writers could prolong the wait");
        self.log_unsynced()?;
        self.drain()
    }

    /// Queues the commits without a sync for the log if they are due. The caller must have a turn.
    pub(super) fn log_due_unsynced(&self) -> Result<()> {
        let mut flow = lock(&self.flow);
        if !flow.unsynced.is_empty() && flow.unsynced.is_due(threads::now()) {
            flow.queue_unsynced()?;
        }
        Ok(())
    }

    /// Does the same without a turn, unless a transaction is open.
    pub(super) fn try_log_due_unsynced(&self, now: Instant) -> Result<()> {
        if !lock(&self.flow).unsynced.is_due(now) {
            return Ok(());
        }
        self.try_log_unsynced()
    }

    /// Queues the commits without a sync for the log, unless a transaction is open.
    pub(super) fn try_log_unsynced(&self) -> Result<()> {
        let turn = self.turns.try_shared();
        turn.map_or(Ok(()), |_turn| self.log_unsynced())
    }

    /// Forgets the commits without a sync, because the next checkpoint makes them durable.
    pub(super) fn discard_unsynced(&self) {
        lock(&self.flow).unsynced.take();
    }

    /// Asserts that this thread's transaction is the only write in flight.
    pub(super) fn assert_alone(&self) {
        debug_assert!(self.turns.is_held(), "the transaction has lost its turn");
        debug_assert_eq!(lock(&self.flow).in_flight_bytes, 0, "a batch is in flight");
    }

    /// Asserts that no commit without a sync waits for the log. Its replay would undo a write that
    /// bypasses the log.
    pub(super) fn assert_all_logged(&self) {
        debug_assert!(
            lock(&self.flow).unsynced.is_empty() || is_on(Mutation::UnsyncedReplayedLate),
            "commits without a sync would be replayed over a later write"
        );
    }

    /// Asserts that `batches` follow the applied ones, in the order of the log.
    pub(super) fn assert_next(&self, batches: &[Logged<'_>]) {
        let lsns = batches.iter().map(|batch| batch.lsn);
        let applied = || self.backend.snapshot().map(|it| it.applied().index);
        debug_assert!(
            applied().into_iter().chain(lsns).is_sorted_by(|a, b| a < b),
            "a batch is applied twice, or out of the log's order"
        );
    }

    /// Waits until no batch is in flight. Fails if the store has stopped.
    pub(super) fn drain(&self) -> Result<()> {
        let is_busy = |flow: &mut Flow<T>| flow.in_flight_bytes > 0 && flow.stopped.is_none();
        drop(self.room.wait_while(lock(&self.flow), is_busy));
        self.check_writable()
    }

    /// Waits until the batches submitted before this call are applied. Later ones do not prolong
    /// the wait. Returns false if it gives up, because the disk is full or the store has stopped.
    pub(super) fn await_earlier_batches(&self) -> bool {
        let mut flow = lock(&self.flow);
        let end = flow.applied_bytes + flow.in_flight_bytes as u64;
        // Space may have returned since the last attempt, so a batch gets the time for another.
        let retried_at = threads::now() + 2 * FULL_DISK_RETRY_INTERVAL;
        while flow.applied_bytes < end {
            let is_full = flow.is_store_full || self.log.low_space.load(Ordering::Relaxed) > 0;
            if flow.stopped.is_some() || is_full && threads::now() >= retried_at {
                return false;
            }
            let waited = self.room.wait_timeout(flow, FULL_DISK_RETRY_INTERVAL);
            (flow, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
        true
    }

    /// Waits until a batch has made `is_done` true, or until `deadline`. Fails if no batch can come.
    pub(super) fn await_batch(
        &self,
        deadline: Option<Instant>,
        is_done: impl Fn() -> bool,
    ) -> Result<()> {
        let mut flow = lock(&self.flow);
        while !is_done() {
            self.check(&flow)?;
            flow = match deadline.map(|it| it.saturating_duration_since(threads::now())) {
                None => self.room.wait(flow).unwrap_or_else(PoisonError::into_inner),
                Some(Duration::ZERO) => break,
                Some(left) => {
                    let waited = self.room.wait_timeout(flow, left);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        Ok(())
    }

    /// Notes that the next batch waits for space in the store.
    pub(super) fn note_full_store(&self) {
        lock(&self.flow).is_store_full = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.flow).queues.is_none()
    }

    /// Fails if the store is read-only or has stopped.
    pub(super) fn check_writable(&self) -> Result<()> {
        self.check(&lock(&self.flow))
    }

    fn check(&self, flow: &Flow<T>) -> Result<()> {
        match &flow.stopped {
            Some(why) => Err(DbError::Stopped(why.clone())),
            None if self.is_read_only => Err(DbError::ReadOnly),
            None => Ok(()),
        }
    }

    fn has_room(&self, flow: &Flow<T>, bytes: usize, adds: bool) -> Result<bool> {
        self.check(flow)?;
        let in_flight = flow.in_flight_bytes;
        let room = flow.room_bytes;
        // On a full disk, a deletion must be admitted even while puts are waiting for the space
        // that it will free.
        let fits_disk = in_flight + bytes <= room as usize || !adds;
        let fits = in_flight + bytes <= self.bounds.in_flight_bytes && fits_disk;
        let is_long = |max: u64| self.log_bytes(flow) > max.min(2 * room);
        let must_wait = self.bounds.max_log_bytes.is_some_and(is_long) && self.can_release(flow)?;
        Ok((fits || in_flight == 0) && !must_wait)
    }

    /// Returns whether a checkpoint would release any of the log. A checkpoint keeps the last
    /// batch, which may exceed any limit.
    fn can_release(&self, flow: &Flow<T>) -> Result<bool> {
        Ok(self.releases_log() && self.backend.snapshot()?.applied().index > flow.durable)
    }

    fn is_log_due(&self, flow: &Flow<T>) -> bool {
        self.log_bytes(flow) >= self.bounds.checkpoint_log_bytes.min(flow.room_bytes)
    }

    /// Returns whether the log needs a checkpoint. On a full disk, small segments run out of space long
    /// before the log is due.
    fn is_log_full(&self, flow: &Flow<T>) -> bool {
        self.is_log_due(flow) || self.log.low_space.load(Ordering::Relaxed) > 0
    }

    /// Returns why a checkpoint is due, if the log's length or the pages that wait for a checkpoint
    /// have reached their limit.
    pub(super) fn checkpoint_reason(&self) -> Option<CheckpointReason> {
        let waiting = self.backend.stats().checkpoint_bytes;
        let flow = lock(&self.flow);
        let reason = if self.is_log_full(&flow) {
            Some(CheckpointReason::FullLog)
        } else {
            (waiting >= flow.room_bytes).then_some(CheckpointReason::HeldPages)
        };
        // A checkpoint is due only if it would release some of the log. If `can_release` fails, the
        // checkpoint runs and reports the error.
        reason.filter(|_| self.can_release(&flow).unwrap_or(true))
    }

    /// Adjusts the backpressure limits to a disk with `free_bytes` of free space.
    pub(super) fn fit(&self, free_bytes: u64) {
        lock(&self.flow).room_bytes = MIN_ROOM_BYTES.max(free_bytes / FREE_DIVISOR);
        self.room.notify_all();
    }

    /// Returns how many bytes of the log the next open would replay.
    fn log_bytes(&self, flow: &Flow<T>) -> u64 {
        let end = self.log.end_lsn.load(Ordering::Relaxed);
        end.saturating_sub(flow.durable)
    }

    /// Notes that batches of `bytes` were applied, and keeps their log buffers for reuse.
    pub(super) fn applied(&self, bytes: usize, groups: impl IntoIterator<Item = Group>) {
        let mut flow = lock(&self.flow);
        debug_assert!(bytes <= flow.in_flight_bytes, "a batch was not admitted");
        flow.in_flight_bytes = flow.in_flight_bytes.saturating_sub(bytes);
        flow.applied_bytes += bytes as u64;
        flow.is_store_full = false;
        for mut group in groups {
            if flow.spare_groups.len() < SPARE_GROUPS && group.bytes() <= SPARE_GROUP_BYTES {
                group.clear();
                flow.spare_groups.push(group);
            }
        }
        flow.unseen_bytes += bytes;
        let has_grown = flow.unseen_bytes >= CHECKPOINT_CHECK_BYTES;
        flow.unseen_bytes %= CHECKPOINT_CHECK_BYTES;
        if (has_grown || self.is_log_full(&flow))
            && let Some(queues) = &flow.queues
        {
            // If the queue is full, the checkpoint thread already has a wake-up pending.
            let _ = queues.upkeep.try_send(());
        }
        drop(flow);
        self.room.notify_all();
    }

    /// Makes the store durable, and releases the log up to that point. Returns the lsn of the last
    /// batch that the checkpoint contains.
    pub(super) fn checkpoint(&self) -> Result<Lsn> {
        if self.is_read_only {
            return Err(DbError::ReadOnly);
        }
        let applied = self.backend.checkpoint()?.index;
        self.check_releasable(applied)?;
        let mut flow = lock(&self.flow);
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

    /// Makes a checkpoint if the open has replayed much. A program that never closes its store would
    /// otherwise repeat that replay at each open.
    pub(super) fn end_replay(&self) -> Result<()> {
        let applied = self.backend.snapshot()?.applied().index;
        let replayed = applied.saturating_sub(lock(&self.flow).durable);
        if replayed > REPEATED_REPLAY_BYTES && self.releases_log() {
            match self.checkpoint() {
                Ok(_) => {}
                Err(error) if error.is_no_space() => {
                    tracing::warn!("the next open replays the log again: {error}");
                }
                Err(error) => self.stop(&format!("checkpoint: {error}")),
            }
        }
        Ok(())
    }

    /// Stops the store, and fails, if the engine's durable state lacks a batch up to `lsn`. The log
    /// is then kept.
    fn check_releasable(&self, lsn: Lsn) -> Result<()> {
        let durable = self.backend.durable().index;
        if lsn <= durable || !self.releases_log() {
            return Ok(());
        }
        let why = format!(
            "refusing to release the log up to {lsn}, because engine {} is durable only up to {durable}; \
             this is a bug of the engine, and the next open recovers all writes",
            self.backend.name()
        );
        self.stop(&why);
        Err(DbError::Stopped(why))
    }

    /// Returns whether checkpoints release the log.
    pub(super) fn releases_log(&self) -> bool {
        self.bounds.max_log_bytes.is_some()
    }

    /// Returns all free space of the store at `path` to the file system, and waits until that is
    /// done. The applier moves the pages. This thread makes the checkpoints that free the old
    /// copies of those pages, and the checkpoint thread truncates the file.
    pub(super) fn vacuum(&self, path: &Path) -> Result<()> {
        self.check_writable()?;
        self.backend.start_vacuum(VacuumExtent::All);
        self.await_maintenance(path, || !self.backend.vacuums())
    }

    /// Waits until `is_done`, and makes the checkpoints that maintenance needs meanwhile. Fails if
    /// maintenance runs out of disk space, or has found corruption.
    pub(super) fn await_maintenance(&self, path: &Path, is_done: impl Fn() -> bool) -> Result<()> {
        self.note_maintenance(true);
        while !is_done() {
            self.check_writable()?;
            if let Some(what) = self.maintenance_damage() {
                return Err(
                    crate::backend::BackendError::corrupt(self.backend.name(), what).into(),
                );
            }
            if lock(&self.flow).steps_without_room >= MAX_STEPS_WITHOUT_ROOM {
                let full = ErrorKind::StorageFull.into();
                return Err(DiskError::io("vacuum", path, 0, full).into());
            }
            if self.backend.checkpoint_reason(false).is_some() {
                self.checkpoint()?;
                if let Some(queues) = &lock(&self.flow).queues {
                    let _ = queues.upkeep.try_send(());
                }
            }
            threads::sleep(VACUUM_CALLER_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the corruption that has suspended maintenance, if any.
    pub(super) fn maintenance_damage(&self) -> Option<String> {
        lock(&self.flow).maintenance_damage.clone()
    }

    /// Suspends maintenance, which would otherwise hit the same corruption at every step.
    pub(super) fn end_maintenance(&self, damage: &DbError) {
        tracing::error!("compaction and vacuum are off: {damage}");
        lock(&self.flow).maintenance_damage = Some(damage.to_string());
    }

    /// Records whether a maintenance step found enough free disk space.
    pub(super) fn note_maintenance(&self, has_found_room: bool) {
        let steps = &mut lock(&self.flow).steps_without_room;
        *steps = if has_found_room {
            0
        } else {
            steps.saturating_add(1)
        };
    }

    /// Rejects all further batches. Only the first reason is kept.
    pub(super) fn stop(&self, why: &str) {
        let mut flow = lock(&self.flow);
        if flow.stopped.is_none() {
            tracing::error!("store is read-only after an error: {why}");
            flow.stopped = Some(why.to_owned());
        }
        drop(flow);
        self.room.notify_all();
    }

    /// Stops accepting batches. Returns the queues of the store's threads on the first call, and
    /// `None` afterwards.
    pub(super) fn close(&self) -> Option<Queues<T>> {
        let mut flow = lock(&self.flow);
        // This fails only if the log's thread has panicked, which has stopped the store.
        let _ = flow.queue_unsynced();
        let queues = flow.queues.take();
        drop(flow);
        self.room.notify_all();
        queues
    }

    pub(super) fn backend(&self) -> &LayeredStore {
        &self.backend
    }

    /// Returns the log's counters.
    pub(super) fn log(&self) -> &Arc<WalStats> {
        &self.log
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Applied, Backend};
    use crate::btree::Btree;
    use crate::disk::SimDisk;

    #[test]
    fn releasing_log_records_newer_than_the_last_checkpoint_fails_and_stops_the_store() {
        let store = Btree::open(&SimDisk::new(), Path::new("/store"), Default::default()).unwrap();
        let applied = Applied { term: 0, index: 7 };
        store.begin().unwrap().publish(applied).unwrap();
        store.checkpoint().unwrap();
        let gate = Gate::<()>::new(None, Arc::new(store).into(), &Options::default());
        gate.check_releasable(7).unwrap();
        gate.check_releasable(8).unwrap_err();
        assert!(matches!(gate.check_writable(), Err(DbError::Stopped(_))));
    }
}
