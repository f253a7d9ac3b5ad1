//! An open store: its threads, from start to shutdown.
//!
//! | thread | work | waits for |
//! |---|---|---|
//! | callers | encode batches and queue them for the log, or write a lone one [directly](direct) | the limits of [`Gate`], their answers |
//! | `log` | writes and syncs all queued batches together | the disk |
//! | `apply` | applies durable batches in order, and does the store's maintenance | the log |
//! | `checkpoint` | makes the store durable when the log gets long | the disk |
//! | `scrub` | verifies store and log | time, the disk |
//!
//! A read-only store has none of them.

use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use crossbeam::channel::{Sender, bounded, unbounded};

use super::applier::Batches;
use super::batch::WriteBatch;
use super::batch_store::{BatchStore, Logged, applied};
use super::direct::{self, LogTask, SharedLog, SharedStore};
use super::directory::{Access, Directory};
use super::error::{DbError, Result};
use super::gate::{Gate, Queues};
use super::identity;
use super::options::Options;
use super::pending::{Pending, Waiter};
use super::recovery;
use super::settings::StoreSettings;
use super::upkeep;
use crate::backend::{ALL_KEYS, BackendError, MAX_TREES, TreeId, Unerased};
use crate::disk::DiskError;
use crate::layered::{LayeredStore, ScrubStats, Scrubber};
#[cfg(feature = "revisions")]
use crate::mvcc;
use crate::pipeline::{Applier, Scrub};
use crate::task::{self, Task};
use crate::threads::{self, JoinHandle, Mutex, lock};
use crate::tuning::{
    CLOSING_DEAD_BYTES, DELETION_LOG_BYTES, LOG_MARK_DELAY, MAX_DIRECT_BYTES, VACUUMED_LOG_BYTES,
    VACUUMED_LOG_DIVISOR,
};
use crate::wal::{GROWING_FREE_DIVISOR, Group, Identity, LogWriter, Wal};

/// An open store.
pub(super) struct OpenStore<T: Send + 'static> {
    gate: Arc<Gate<T>>,
    log: SharedLog<T>,
    log_thread: Option<JoinHandle<Option<Wal>>>,
    /// `None` if the store is read-only.
    store: Option<Arc<dyn SharedStore<T>>>,
    threads: Vec<JoinHandle<()>>,
    /// The scrub's statistics, and a sender that stops the scrub when it is dropped.
    scrub: Option<(Arc<ScrubStats>, Sender<()>)>,
    /// The store's directory. The last field, because its lock must be released last.
    directory: Directory,
}

/// Opens the store in `dir`, and starts its threads. `make` builds the store on top of the opened
/// storage engine.
pub(super) fn open<S: BatchStore>(
    access: Access<'_>,
    dir: &Path,
    options: &Options,
    identity: Identity,
    make: impl FnOnce(LayeredStore) -> Result<S>,
) -> Result<OpenStore<S::Output>> {
    let (settings, options) = &StoreSettings::take_from(options)?;
    options.check()?;
    let directory = Directory::open(access, dir, options, settings)?;
    let scrubber = scrubber(&directory, options, identity);
    let (store, wal) = recovery::open(&directory, options, identity, |backend| {
        if let Some(scrubber) = &scrubber {
            scrubber.warn_of_known_damage(&backend);
        }
        make(backend)
    })?;
    let backend = store.backend().clone();
    let Some(wal) = wal else {
        return Ok(OpenStore::new(Gate::new(None, backend, options), directory));
    };
    let log_reader = wal.reader();
    let (jobs, job_queue) = unbounded();
    let (mut writer, log) = LogWriter::new(wal, LOG_MARK_DELAY, move |completion| {
        // If the applier has exited, dropping the completion rejects the batch.
        let _ = jobs.send(completion);
    });
    writer.set_group_commit(settings.group_commit);
    let (upkeep, upkeep_queue) = bounded(1);
    let gate = Gate::new(Some(Queues { log, upkeep }), backend.clone(), options);
    gate.end_replay()?;
    gate.fit(directory.free_bytes());
    let mut open = OpenStore::new(gate, directory.clone());
    let gate = Arc::clone(&open.gate);
    open.spawn_log(writer)?;
    let store = Arc::new(Mutex::new(store));
    open.store = Some(Arc::clone(&store) as _);
    let batches = Batches {
        store,
        gate: Arc::clone(&gate),
        outputs: Vec::new(),
        singles: 0,
        space_wait: None,
    };
    open.spawn_task("apply", Applier::new(batches, job_queue))?;
    let owner = upkeep::DbOwner {
        gate,
        directory,
        scrub: scrubber.as_ref().map(Scrubber::stats),
    };
    let checkpoints = upkeep::task(owner, upkeep_queue, settings.checkpoints);
    open.spawn_task("checkpoint", checkpoints)?;
    if let Some(scrubber) = scrubber {
        let (stop, stopped) = bounded(0);
        let stats = scrubber.stats();
        let backend = move || backend.clone();
        let mut scrub = Scrub::new(scrubber, log_reader, backend, stopped);
        let thread = open.spawn("scrub", move || {
            let Ok(()) = task::run(&mut scrub);
        })?;
        open.threads.push(thread);
        open.scrub = Some((stats, stop));
    }
    Ok(open)
}

/// Returns the store's scrubber, unless the options turn it off or the store is read-only.
fn scrubber(directory: &Directory, options: &Options, identity: Identity) -> Option<Scrubber> {
    let Directory { disk, wal, .. } = directory;
    let scrubber = Scrubber::new(options.scrub_interval).filter(|_| !disk.is_frozen())?;
    let scrubber = match identity {
        #[cfg(feature = "revisions")]
        identity::DB => scrubber.with_checksums(mvcc::entry_checksum),
        _ => scrubber,
    };
    Some(scrubber.with_bookmark(Arc::clone(disk), wal))
}

impl<T: Send + 'static> OpenStore<T> {
    fn new(gate: Gate<T>, directory: Directory) -> Self {
        Self {
            gate: Arc::new(gate),
            log: Arc::default(),
            log_thread: None,
            store: None,
            threads: Vec::new(),
            scrub: None,
            directory,
        }
    }

    fn spawn<R: Send + 'static>(
        &self,
        name: &str,
        run: impl FnOnce() -> R + Send + 'static,
    ) -> Result<JoinHandle<R>> {
        let thread = threads::Builder::new().name(name.to_owned());
        let failed = |source| DbError::io("start a thread for", self.path(), source);
        thread.spawn(run).map_err(failed)
    }

    /// Runs `writer` on a thread, which returns the log. The store stops if the thread panics.
    fn spawn_log(&mut self, writer: LogWriter<Waiter<T>>) -> Result<()> {
        let gate = Arc::clone(&self.gate);
        let mut task = LogTask {
            log: Arc::clone(&self.log),
            queue: writer.queue().clone(),
        };
        *lock(&self.log) = Some(writer);
        let thread = self.spawn("log", move || {
            let ran = std::panic::catch_unwind(AssertUnwindSafe(|| task::run(&mut task)));
            if ran.is_err() {
                gate.stop("a bug in the log");
            }
            let writer = lock(&task.log).take();
            writer.filter(|_| ran.is_ok()).map(LogWriter::close)
        })?;
        self.log_thread = Some(thread);
        Ok(())
    }

    /// Runs `task` on a thread. The store stops if the task fails or panics.
    fn spawn_task<K>(&mut self, name: &'static str, mut task: K) -> Result<()>
    where
        K: Task<Error = DbError> + Send + 'static,
    {
        let gate = Arc::clone(&self.gate);
        let thread = self.spawn(name, move || {
            match std::panic::catch_unwind(AssertUnwindSafe(|| task::run(&mut task))) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => gate.stop(&format!("{name}: {error}")),
                Err(_) => gate.stop(&format!("{name}: a bug; see the panic on standard error")),
            }
        })?;
        self.threads.push(thread);
        Ok(())
    }

    /// Returns the progress of the scrub, or `None` if it is turned off.
    pub(super) fn scrub_stats(&self) -> Option<&Arc<ScrubStats>> {
        self.scrub.as_ref().map(|(stats, _)| stats)
    }

    /// Keeps later writes independent of the stored bytes, also in the replay after a crash.
    pub(super) fn note_failed_check(&self) {
        self.gate.backend().suspect_damage();
        if let Some(scrub) = self.scrub_stats() {
            scrub.remember_damage();
        }
    }

    pub(super) fn gate(&self) -> &Gate<T> {
        &self.gate
    }

    pub(super) fn path(&self) -> &Path {
        &self.directory.path
    }

    /// Submits a batch whose caller waits for it. A short one may be written [directly](direct).
    pub(super) fn write(&self, batch: &WriteBatch, wants_replies: bool) -> Result<Pending<T>> {
        match &self.store {
            Some(store) if batch.bytes() <= MAX_DIRECT_BYTES => {
                let apply = |logged: Logged<'_>| store.try_apply(logged);
                direct::write(&self.gate, &self.log, batch, wants_replies, apply)
            }
            _ => self.gate.submit(batch, wants_replies),
        }
    }

    /// Logs the `record` of a transaction, and then calls `publish` with it. If that fails, or the log is
    /// busy, the applier makes the record's changes again.
    pub(super) fn commit(
        &self,
        record: &WriteBatch,
        publish: impl FnOnce(Logged<'_>) -> Option<T>,
    ) -> Result<T> {
        direct::write(&self.gate, &self.log, record, false, publish)?.wait()
    }

    /// Returns the free space of the store to the file system. Also that of the log, unless writes have
    /// arrived meanwhile: they would wait for its removal, and need it again. Fails if removed
    /// values may remain in the store's file.
    pub(super) fn vacuum(&self) -> Result<()> {
        let applied = || Ok::<_, DbError>(self.gate.backend().snapshot()?.applied());
        let before = applied()?;
        self.gate.vacuum(self.path())?;
        let backend = self.gate.backend();
        let unerased = backend.value_stats().unerased;
        if applied()? == before && self.gate.releases_log() {
            match self.shrink_open_log() {
                Err(error) if error.is_no_space() => {}
                shrunk => shrunk?,
            }
        }
        let Some(reason) = unerased else {
            return Ok(());
        };
        Err(match reason {
            Unerased::Reader => BackendError::other(backend.name(), reason.to_string()).into(),
            Unerased::Damage => BackendError::corrupt(backend.name(), reason.to_string()).into(),
            Unerased::NoRoom => {
                let full = io::Error::new(ErrorKind::StorageFull, reason);
                DiskError::io("vacuum", self.path(), 0, full).into()
            }
        })
    }

    /// Replaces the log's segments by one that suits the store. The last batch must stay in the log, so an empty batch
    /// takes its place. Does nothing on a nearly full disk, where new segments would be too small for deletions.
    fn shrink_open_log(&self) -> Result<()> {
        let kept_bytes = self.vacuumed_log_bytes()?;
        let Directory { disk, wal, .. } = &self.directory;
        if disk.free_bytes(wal) / GROWING_FREE_DIVISOR < kept_bytes.min(VACUUMED_LOG_BYTES) {
            return Ok(());
        }
        let shrink = |durable| match &mut *lock(&self.log) {
            Some(writer) => {
                writer.wal().release(durable);
                writer.wal().shrink(kept_bytes)
            }
            None => Ok(false),
        };
        if shrink(0)?
            && let Some(turn) = self.gate.turns.try_shared()
        {
            drop(self.gate.submit(&WriteBatch::new(), false)?);
            drop(turn);
            self.gate.await_earlier_batches();
            shrink(self.gate.checkpoint()?)?;
        }
        Ok(())
    }

    /// Returns the size of the log segment that a vacuum keeps.
    fn vacuumed_log_bytes(&self) -> Result<u64> {
        let used_bytes = self.gate.backend().stats().used_bytes;
        let mut wanted = 2 * used_bytes;
        if wanted < VACUUMED_LOG_BYTES {
            // The store shares prefixes among its keys, but the log holds each deleted key whole.
            let state = self.gate.backend().snapshot()?;
            let mut deletions = 0;
            for tree in 0..MAX_TREES as u8 {
                let sums = state.sums(TreeId(tree), ALL_KEYS)?;
                deletions += sums.bytes + sums.entries * DELETION_LOG_BYTES;
            }
            wanted = wanted.max(deletions);
        }
        Ok((used_bytes / VACUUMED_LOG_DIVISOR).max(wanted.min(VACUUMED_LOG_BYTES)))
    }

    /// Finishes all submitted batches, makes a checkpoint, and releases the log. If the disk is
    /// full, the log is kept instead. Fails if the store had stopped.
    pub(super) fn close(mut self) -> Result<()> {
        // Vacuums if there is much garbage, because a program that opens its store only for a few
        // writes never leaves time for garbage collection.
        let backend = self.gate.backend();
        let values = backend.value_stats();
        let dead_bytes = values.dead_bytes + values.dead_base_bytes;
        let live_bytes = (backend.stats().used_bytes).saturating_sub(values.dead_base_bytes);
        if dead_bytes > CLOSING_DEAD_BYTES + live_bytes && !backend.lacks_room() {
            // A full disk is not an error here, and a stopped store is reported below.
            let _ = self.gate.vacuum(self.path());
        }
        let mut wal = self.end().filter(|_| self.gate.releases_log());
        match self.gate.check_writable() {
            Err(DbError::ReadOnly) => return Ok(()),
            writable => writable?,
        }
        if let Some(Err(error)) = wal.as_mut().map(|wal| self.shrink(wal)) {
            tracing::warn!("cannot shrink the log: {error}");
        }
        let durable = match self.gate.checkpoint() {
            // Skipping the checkpoint loses nothing: the log has every write since the last one.
            Err(error) if error.is_no_space() => {
                tracing::warn!("closing without a checkpoint: {error}");
                return Ok(());
            }
            made => made?,
        };
        if let Some(mut wal) = wal {
            wal.release(durable);
        }
        Ok(())
    }

    /// Lets the next checkpoint release all large log segments. The last batch must stay in the
    /// log, so an empty batch in a small segment takes its place.
    fn shrink(&self, wal: &mut Wal) -> Result<()> {
        wal.stop_growing();
        if wal.shrink(0)? {
            let mut group = Group::new();
            WriteBatch::new().log(&mut group)?;
            let lsn = wal.commit(&mut group)?.first_lsn;
            self.gate.backend().begin()?.publish(applied(lsn))?;
            wal.sync_mark()?;
        }
        Ok(())
    }

    /// Stops all threads. The first call returns the log.
    fn end(&mut self) -> Option<Wal> {
        drop(self.gate.close()?);
        self.scrub = None;
        let wal = self.log_thread.take()?.join();
        for thread in self.threads.drain(..) {
            // A panic is ignored here, because the thread that panicked has already stopped the
            // store.
            let _ = thread.join();
        }
        wal.ok()?
    }
}

impl<T: Send + 'static> Drop for OpenStore<T> {
    fn drop(&mut self) {
        self.end();
    }
}
