//! An open store, shared by all its handles: pages, locks and the newest states.

use std::fmt::Debug;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use super::file::{PageFile, PublishedStates};
use super::page::{Meta, PAGE_BYTES, StateNumber};
use super::space::{FreeMap, Horizon, Space, Vacuum};
use crate::backend::{Applied, BackendError, Result, Stats};
use crate::disk::Disk;
use crate::sync::AtomicU64;
use crate::threads::{Mutex, MutexGuard, lock};
use crate::tuning::CLOSING_CHECKPOINT_TIMEOUT;

/// An open store.
///
/// Lock order: `scrub`, then `writer` (held while a batch is open) or `last_checkpoint` (held
/// during a checkpoint or a scrub step), then `space` (held briefly). Readers take no lock.
#[derive(Debug)]
pub(crate) struct TreeStore {
    page_file: PageFile,
    /// A copy of `Thresholds::inline_bytes`, which needs no lock.
    pub(crate) inline_bytes: usize,
    /// A copy of `Thresholds::in_place`.
    pub(crate) in_place: bool,
    /// A copy of `Thresholds::fill_bytes`.
    pub(crate) fill_bytes: usize,
    readers: PublishedStates,
    /// The writer's lock, held while a batch is open. It also protects the vacuum's state.
    writer: Mutex<Vacuum>,
    last_checkpoint: Mutex<LastCheckpoint>,
    space: Mutex<Space>,
    /// The newest store state for which a checkpoint has begun.
    checkpoint_begun: AtomicU64,
    /// The store state of the last durable checkpoint.
    durable: AtomicU64,
    durable_applied: Mutex<Applied>,
    /// The state number of the last write batch that missed the page cache, or 0 if none has.
    cold: AtomicU64,
    /// The memory budget of the store in bytes, including the page cache.
    memory_bytes: AtomicU64,
    error: OnceLock<String>,
    /// Whether any write batch has read a value from the value log, as the MVCC layer does for each update.
    /// Prefetching then loads old values too.
    reads_values: AtomicBool,
    /// The time at which the store was told that it is about to be closed.
    hurried: OnceLock<Instant>,
    /// A guard for the file lock that keeps other processes out of the store. It is held only to keep the
    /// lock alive.
    pub(crate) file_lock: Option<Arc<dyn Debug + Send + Sync>>,
}

/// The last durable checkpoint. A running checkpoint holds the lock on it.
#[derive(Debug)]
pub(crate) struct LastCheckpoint {
    pub(crate) meta: Meta,
    pub(crate) free_map: FreeMap,
}

impl TreeStore {
    pub(crate) fn new(page_file: PageFile, space: Space, last_checkpoint: LastCheckpoint) -> Self {
        let state = last_checkpoint.meta.state;
        Self {
            page_file,
            inline_bytes: space.thresholds.inline_bytes,
            in_place: space.thresholds.in_place,
            fill_bytes: space.thresholds.fill_bytes,
            readers: PublishedStates::new(state),
            writer: Mutex::default(),
            last_checkpoint: Mutex::new(last_checkpoint),
            space: Mutex::new(space),
            checkpoint_begun: AtomicU64::new(state.number.0),
            durable: AtomicU64::new(state.number.0),
            durable_applied: Mutex::new(state.applied),
            cold: AtomicU64::new(0),
            memory_bytes: AtomicU64::new(0),
            error: OnceLock::new(),
            reads_values: AtomicBool::new(false),
            hurried: OnceLock::new(),
            file_lock: None,
        }
    }

    pub(crate) fn page_file(&self) -> &PageFile {
        &self.page_file
    }

    /// Makes the file leave free space for the WAL on `disk` when the file grows.
    pub(crate) fn share_disk_with_log(&mut self, disk: Arc<dyn Disk>) {
        self.page_file.shared_disk = Some(disk);
    }

    pub(crate) fn published(&self) -> &PublishedStates {
        &self.readers
    }

    pub(crate) fn writer(&self) -> MutexGuard<'_, Vacuum> {
        lock(&self.writer)
    }

    pub(crate) fn last_checkpoint(&self) -> MutexGuard<'_, LastCheckpoint> {
        lock(&self.last_checkpoint)
    }

    pub(crate) fn space(&self) -> MutexGuard<'_, Space> {
        lock(&self.space)
    }

    pub(crate) fn checkpoint_begun(&self) -> StateNumber {
        StateNumber(self.checkpoint_begun.load(SeqCst))
    }

    pub(crate) fn set_checkpoint_begun(&self, state: StateNumber) {
        self.checkpoint_begun.store(state.0, SeqCst);
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Relaxed)
    }

    pub(crate) fn set_memory_bytes(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn set_cold(&self, state: StateNumber) {
        self.cold.store(state.0, SeqCst);
    }

    /// Returns whether a batch has missed the page cache since the last checkpoint began.
    pub(crate) fn is_cold(&self) -> bool {
        StateNumber(self.cold.load(SeqCst)) > self.checkpoint_begun()
    }

    /// Returns whether any of the last 64 batches before state `number` missed the page cache.
    pub(crate) fn was_cold_before(&self, number: StateNumber) -> bool {
        const BATCHES: u64 = 64;
        let last = StateNumber(self.cold.load(SeqCst));
        last > StateNumber::FIRST && number.since(last) <= BATCHES
    }

    /// Returns the state of the last durable checkpoint, and the last log entry applied in it.
    pub(crate) fn durable(&self) -> (StateNumber, Applied) {
        let applied = lock(&self.durable_applied);
        (StateNumber(self.durable.load(SeqCst)), *applied)
    }

    pub(crate) fn set_durable(&self, state: StateNumber, applied: Applied) {
        let mut durable_applied = lock(&self.durable_applied);
        debug_assert!(self.durable.load(SeqCst) <= state.0 && state <= self.checkpoint_begun());
        self.durable.store(state.0, SeqCst);
        *durable_applied = applied;
    }

    pub(crate) fn reads_values(&self) -> bool {
        self.reads_values.load(Relaxed)
    }

    pub(crate) fn set_reads_values(&self) {
        if !self.reads_values() {
            self.reads_values.store(true, Relaxed);
        }
    }

    pub(crate) fn hurry(&self) {
        self.hurried.get_or_init(Instant::now);
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.hurried.get().is_some()
    }

    pub(crate) fn is_out_of_time(&self) -> bool {
        self.hurried
            .get()
            .is_some_and(|since| since.elapsed() > CLOSING_CHECKPOINT_TIMEOUT)
    }

    /// Frees the pages that no reader or checkpoint needs any more. Returns the oldest pinned
    /// state.
    pub(crate) fn recycle(&self) -> StateNumber {
        let mut space = self.space();
        let horizon = Horizon::read(&self.readers, &self.durable);
        space.recycle(&horizon);
        horizon.pins[0]
    }

    /// Fails if an earlier error made the store read-only.
    pub(crate) fn check_writable(&self) -> Result<()> {
        match self.error.get() {
            Some(message) => Err(BackendError::Latched(message.clone())),
            None => Ok(()),
        }
    }

    /// Makes the store read-only. After a failed write or sync the content of the disk is
    /// unknown, and a second sync could report success although data is lost, because the
    /// kernel marks the pages clean (Rebello et al., "Can applications recover from fsync
    /// failures?", 2020).
    pub(crate) fn stop_writes(&self, error: BackendError) -> BackendError {
        if self.error.set(error.to_string()).is_ok() {
            tracing::error!(%error, "store is read-only after an error: fix the cause and reopen it");
        }
        error
    }

    /// Makes the store read-only, unless `error` is a full disk, in which case nothing was written.
    pub(crate) fn stop_writes_unless_full(&self, error: BackendError) -> BackendError {
        match &error {
            BackendError::Io { .. } if !error.is_no_space() => self.stop_writes(error),
            _ => error,
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        let page = PAGE_BYTES as u64;
        let space = self.space();
        let end = self.page_file.end();
        let (pinned, _) = space.pending_pages();
        let (readers, oldest_reader_states) = self.readers.stats();
        Stats {
            file_bytes: end * page,
            used_bytes: (end - space.free_pages()) * page - space.segments().dead_bytes,
            readers,
            oldest_reader_states,
            pinned_bytes: pinned * page,
            checkpoint_bytes: space.replaced_pages() * page,
        }
    }
}

/// The name by which users select this storage engine (`--engine`).
pub const NAME: &str = crate::backend::names::BTREE;
