//! [`Db`]: an embedded key-value store with revisions.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use varve_types::{
    ApiError, Command, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, KeyRange,
    KeyValue, KeyValueRef, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use super::backup;
use super::batch::{WriteBatch, decode, ends, raw_commands};
use super::batch_store::{BatchStore, Logged, Room, applied};
use super::directory::Access;
use super::error::{DbError, Result};
use super::gate::Gate;
use super::identity;
use super::iter::Iter;
use super::keys::Keys;
use super::open_store::{self, OpenStore};
use super::options::Options;
use super::pending::Pending;
use super::table::NAMED;
use super::watch::{Waiting, Watch};
use crate::backend::{Damage, Direction, Stats, ValueStats};
use crate::btree;
use crate::disk::Disk;
use crate::layered::{LayeredStore, Lookahead, ScrubStats, Upkeep};
use crate::mvcc::{
    BatchOptions, CommandResponse, Failures, MvccReport, Reader, Reply, Store, View, has_long_key,
    validate, validate_range, validate_read_txn,
};
use crate::wal::WalStats;

/// The result of a batch.
#[derive(Debug)]
pub struct Written {
    /// The store's revision after the batch.
    pub revision: i64,
    replies: Vec<Reply>,
}

/// An embedded key-value store with revisions, in one directory.
///
/// Only one process can write to it at a time. All threads of the process can use it.
///
/// A write returns when it is durable in the log and visible to readers. Threads that write at
/// the same time share one write to the disk and one sync. Readers and writers never wait for
/// each other.
///
/// Dropping a `Db` finishes all submitted writes, and makes a checkpoint only if its open has replayed
/// a long log. [`Db::close`] always makes one, so
/// that the next open has nothing to replay, and shrinks the log. Views and iterators stay readable
/// after both, and keep the directory locked until they are dropped.
///
/// A failing disk [raises SIGBUS](crate#a-failing-disk-raises-sigbus), so call
/// [`sigbus::install`](crate::disk::sigbus::install) first.
pub struct Db {
    store: OpenStore<Written>,
    reader: Reader,
    waiting: Arc<Waiting>,
    options: Options,
}

debug!(Db, path, revision);

impl Db {
    /// Opens the store in `dir`, or creates one, and replays the log after the last checkpoint.
    ///
    /// The path is resolved now, so the program may change its working directory afterwards.
    ///
    /// # Errors
    /// - [`DbError::Locked`] if the store is open already, or a view or an iterator of it still exists.
    /// - [`DbError::Inconsistent`] if log and store do not belong together.
    /// - [`DbError::Wal`], [`DbError::Record`], [`DbError::Backend`] or [`DbError::Mvcc`] if either is
    ///   damaged, or of another kind or a newer version, or if there is no such engine.
    /// - [`DbError::Io`] or [`DbError::Disk`] if the directory cannot be created or locked.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Write, dir.as_ref(), options)
    }

    /// Opens the store in `dir` without writing anything, so it works without write permission and
    /// on a read-only file system. Any number of programs can do so at a time, but not while the
    /// store is open for writing.
    ///
    /// If the store was not closed, or an earlier release wrote it, it is brought up to date in
    /// memory. That takes as much memory as the pages that change. All writes fail with
    /// [`DbError::ReadOnly`].
    ///
    /// # Errors
    /// Returns the errors of [`Db::open`]. Also fails if there is no store, and with
    /// [`DbError::Io`] for other engines than `btree` and `memory`.
    pub fn open_read_only(dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Read, dir.as_ref(), options)
    }

    /// Opens a store like [`Db::open`], but on the given disk and without a lock on the
    /// directory. Meant for tests on the simulated disk.
    ///
    /// # Errors
    /// Returns the errors of [`Db::open`].
    pub fn open_on(disk: &Arc<dyn Disk>, dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Unlocked(disk), dir.as_ref(), options)
    }

    pub(super) fn new(access: Access<'_>, dir: &Path, options: Options) -> Result<Self> {
        let mut reader = None;
        let waiting = Arc::<Waiting>::default();
        let make = |backend| {
            let store = Store::open(backend)?;
            let upkeep = Upkeep::default();
            reader = Some(store.reader());
            Ok(Revisioned {
                store,
                upkeep,
                waiting: Arc::clone(&waiting),
            })
        };
        let store = open_store::open(access, dir, &options, identity::DB, make)?;
        let reader = reader.ok_or_else(|| DbError::Stopped("it was never made".to_owned()))?;
        Ok(Self {
            store,
            reader,
            waiting,
            options,
        })
    }

    /// Sets `key` to `value`, and returns the new revision.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(&dir, Options::default())?;
    /// let revision = db.put("name", "Varve")?;
    /// assert_eq!(db.get("name")?.unwrap().mod_revision, revision);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::put`], and those [of
    /// writes](super::DbError#errors-of-writes).
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64> {
        let key = key.as_ref();
        let value = value.as_ref();
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        self.write(&batch)
    }

    /// Removes `key`, and returns whether it existed.
    ///
    /// # Errors
    /// [`DbError::Api`] if the key is empty, and those
    /// [of writes](super::DbError#errors-of-writes).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = key.as_ref();
        Ok(self.delete_range(KeyRange::One(key))?.deleted > 0)
    }

    /// Removes the keys of `range` in one revision, and returns how many there were.
    ///
    /// # Errors
    /// Returns the errors of [`Db::apply`].
    pub fn delete_range(&self, range: impl Into<Keys>) -> Result<DeleteRangeResponse> {
        let range = range.into();
        let (key, range_end) = ends(range.as_range());
        let request = DeleteRangeRequest::new(key, range_end);
        match self.apply(&Command::DeleteRange(request))?.1 {
            CommandResponse::DeleteRange(response) => Ok(response),
            other => Err(mismatch(&other)),
        }
    }

    /// Runs a transaction: its comparisons choose a branch, whose operations take effect in one
    /// revision. A transaction that only reads does not use the log.
    ///
    /// # Errors
    /// [`DbError::Api`] if the request is invalid, exceeds [`Options::limits`], or names a revision
    /// or a lease that does not exist. Nothing has changed then. Also those of [`Db::apply`], or
    /// those [of reads](super::DbError#errors-of-reads) if it only reads.
    pub fn txn(&self, request: &TxnRequest<'_>) -> Result<TxnResponse> {
        if request.is_read_only() {
            validate_read_txn(request, &self.options.limits)?;
            return Ok(self.view().read_txn(request)?);
        }
        match self.apply(&Command::Txn(request.clone()))?.1 {
            CommandResponse::Txn(response) => Ok(response),
            other => Err(mismatch(&other)),
        }
    }

    /// Makes the history before `revision` unreadable. Its space is freed in the background.
    ///
    /// # Errors
    /// [`DbError::Api`] with `Compacted` or `FutureRevision`, and those
    /// [of writes](super::DbError#errors-of-writes).
    pub fn compact(&self, revision: i64) -> Result<()> {
        let request = CompactionRequest {
            revision,
            ..CompactionRequest::default()
        };
        self.apply(&Command::Compaction(request)).map(drop)
    }

    /// Runs any command. Returns the revision after it, and its response.
    ///
    /// # Errors
    /// [`DbError::Api`] if the command is rejected, for example because it needs a cluster.
    /// [`DbError::BatchTooLarge`] if it exceeds 4 MiB. Also those [of
    /// writes](super::DbError#errors-of-writes).
    pub fn apply(&self, command: &Command<'_>) -> Result<(i64, CommandResponse)> {
        validate(command, &self.options.limits)?;
        if has_long_key(command) {
            return Err(ApiError::RequestTooLarge.into());
        }
        if matches!(command, Command::MemberAttributes(_)) {
            return Err(ApiError::NotCapable.into());
        }
        let mut batch = WriteBatch::new();
        batch.push(command)?;
        let pending = match command {
            // The applier begins to remove the history as soon as it has applied the command.
            Command::Compaction(_) => self.store.gate().submit(&batch, true)?,
            _ => self.store.write(&batch, true)?,
        };
        let written = pending.wait()?;
        let reply = written.replies.into_iter().next();
        let Reply { revision, result } =
            reply.ok_or_else(|| DbError::Stopped("a command was not answered".to_owned()))?;
        Ok((revision, result?))
    }

    /// Writes a batch, and returns the new revision.
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes).
    pub fn write(&self, batch: &WriteBatch) -> Result<i64> {
        check_unnamed(batch)?;
        Ok(self.store.write(batch, false)?.wait()?.revision)
    }

    /// Queues a batch without waiting for the disk. Batches take effect in the order in which
    /// they are submitted. Waits while a limit of [`Options`] is exceeded.
    ///
    /// A later checkpoint, backup or vacuum includes the batch, unless the disk is too full for it
    /// or the store has stopped. Reads do not wait for it.
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes). [`Pending::wait`] reports the failures
    /// that come later. [`DbError::NoTables`] if the batch changes a named table.
    pub fn submit(&self, batch: &WriteBatch) -> Result<Pending<Written>> {
        check_unnamed(batch)?;
        self.store.gate().submit(batch, false)
    }

    /// Returns the newest state, for several reads that must agree. Later writes do not change it.
    /// The disk space of that state cannot be reused until the view is dropped.
    pub fn view(&self) -> Arc<View> {
        self.reader.view()
    }

    /// Returns the value of `key`, with its revisions and its lease.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        let key = key.as_ref();
        Ok(self.view().get(key, |kv: KeyValueRef<'_>| kv.to_owned())?)
    }

    /// Returns the value that `key` had at `revision`.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(&dir, Options::default())?;
    /// let first = db.put(b"key", b"old")?;
    /// db.put(b"key", b"new")?;
    /// assert_eq!(db.get_at(b"key", first)?.unwrap().value, b"old");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`DbError::Api`] with `Compacted` or `FutureRevision`, and those
    /// [of reads](super::DbError#errors-of-reads).
    pub fn get_at(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<Option<KeyValue>> {
        let key = key.as_ref();
        Ok(self.view().get_at(key, revision, |kv| kv.to_owned())?)
    }

    /// Answers a range request, with etcd's limits, revisions, sort orders and filters. The
    /// result must fit into memory; use [`Db::iter`] for large ranges.
    ///
    /// # Errors
    /// Returns the errors of [`Db::get_at`]. Also [`DbError::Api`] if the key is empty, or if there
    /// is too much to sort.
    pub fn range(&self, request: &RangeRequest<'_>) -> Result<RangeResponse> {
        validate_range(request)?;
        Ok(self.view().range(request)?)
    }

    /// Streams the keys of `range` at `revision` in order. Revision 0 is the newest.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(&dir, Options::default())?;
    /// db.put(b"user/ada", b"1815")?;
    /// for entry in db.iter(Keys::prefix("user/"), 0) {
    ///     assert_eq!(entry?.value, b"1815");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The iterator yields those of [`Db::get_at`], and then ends.
    pub fn iter(&self, range: impl Into<Keys>, revision: i64) -> Iter {
        Iter::new(self.view(), &range.into(), revision, Direction::Forward)
    }

    /// Streams the keys like [`Db::iter`], but from the last to the first.
    pub fn iter_backward(&self, range: impl Into<Keys>, revision: i64) -> Iter {
        Iter::new(self.view(), &range.into(), revision, Direction::Backward)
    }

    /// Returns the changes of `range` from `revision` on, and then waits for new ones. With revision 0,
    /// it begins at the next change. A change is durable when the watch returns it.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # use std::time::Duration;
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(&dir, Options::default())?;
    /// let mut jobs = db.watch(Keys::prefix("job/"), 0);
    /// let change = std::thread::scope(|threads| {
    ///     threads.spawn(|| db.put("job/1", "open"));
    ///     jobs.next()
    /// });
    /// assert_eq!(change.unwrap()?.kv.value, b"open");
    /// assert!(jobs.next_within(Duration::from_millis(1))?.is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The watch yields [`DbError::Api`] with `Compacted` if a compaction has passed the revisions that it
    /// has read while no call of it was waiting, and those [of reads](super::DbError#errors-of-reads). After
    /// the last change of a store that takes no writes, it yields [`DbError::ReadOnly`] or [`DbError::Stopped`].
    pub fn watch(&self, range: impl Into<Keys>, revision: i64) -> Watch<'_> {
        let revision = match revision {
            ..=0 => self.revision() + 1,
            _ => revision,
        };
        Watch::new(self, range.into(), revision)
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> i64 {
        self.view().revision()
    }

    /// Makes a checkpoint now, so that the next open has less to replay. Acknowledged writes
    /// are durable without it.
    ///
    /// # Errors
    /// [`DbError::ReadOnly`], or [`DbError::Backend`] if the disk is full or fails. No acknowledged
    /// write is lost.
    pub fn checkpoint(&self) -> Result<()> {
        self.store.gate().await_earlier_batches();
        self.store.gate().checkpoint().map(drop)
    }

    /// Copies the newest state with its history into the new directory `to`, while reads and
    /// writes continue. The copy opens like any store of the same engine.
    ///
    /// The copy is written to a directory named `to` plus the suffix `.partial`, and renamed when
    /// it is durable. Remove that directory if a crash leaves it behind.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let db = Db::open(&dir, Options::default())?;
    /// # let elsewhere = tempfile::tempdir()?;
    /// # let to = elsewhere.path().join("backup");
    /// db.put(b"key", b"value")?;
    /// db.backup(&to)?;
    /// let copy = Db::open_read_only(&to, Options::default())?;
    /// assert_eq!(copy.revision(), db.revision());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`DbError::Io`] if `to` or the `.partial` directory exists or cannot be created, and for the
    /// engine `memory`. [`DbError::Backend`] or [`DbError::Wal`] if a disk fails or is full, or if
    /// the store is damaged; use [`Db::rescue`] then. The incomplete copy is removed.
    pub fn backup(&self, to: impl AsRef<Path>) -> Result<()> {
        self.store.gate().await_earlier_batches();
        let backend = self.store.gate().backend();
        let state = backend.snapshot()?;
        backend.check()?; // The copy's new checksums would hide any damage.
        backup::of_state(&*state, to.as_ref(), &self.options, identity::DB)
    }

    pub(super) fn gate(&self) -> &Gate<Written> {
        self.store.gate()
    }

    pub(super) fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    pub(super) fn backend(&self) -> &LayeredStore {
        self.store.gate().backend()
    }

    /// Returns all free space to the file system, and waits until that is done. Reads and
    /// writes continue meanwhile. Space that stays free for long is returned without this call, but only this
    /// call packs the leaves that scattered deletions have left sparse. It also erases from the store's file
    /// each value that was removed before the call. The history keeps a value until it is compacted.
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes), and a full disk. [`Backend`](super::DbError::Backend)
    /// if such values [may remain](crate::backend::Unerased), as when a reader holds an old state for 10 seconds.
    pub fn vacuum(&self) -> Result<()> {
        let gate = self.store.gate();
        gate.await_earlier_batches();
        // Compacted history frees its space only once it has been physically removed.
        let compacted = self.view().compacted();
        gate.await_maintenance(self.path(), || {
            let view = self.view();
            !view.compaction_pending() || view.compacted() > compacted
        })?;
        self.store.vacuum()
    }

    /// Returns the sizes of the store.
    pub fn stats(&self) -> Stats {
        self.store.gate().backend().stats()
    }

    /// Returns statistics of the value log and of deltas.
    pub fn value_stats(&self) -> ValueStats {
        self.store.gate().backend().value_stats()
    }

    /// Returns the damage that reads and the scrub found in the store since it was opened, and
    /// that the scrub found in the log.
    pub fn damage(&self) -> Damage {
        let store = self.store.gate().backend().damage();
        match self.store.scrub_stats() {
            Some(stats) => store.and(stats.damage()),
            None => store,
        }
    }

    /// Returns the progress of the scrub, or `None` if [`Options::scrub_interval`] turns it
    /// off.
    pub fn scrub_stats(&self) -> Option<&Arc<ScrubStats>> {
        self.store.scrub_stats()
    }

    /// Returns the log's metrics.
    pub fn wal_stats(&self) -> &Arc<WalStats> {
        self.store.gate().log()
    }

    /// Returns the store's directory, as an absolute path without symbolic links.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Verifies the whole store.
    ///
    /// # Errors
    /// [`DbError::Backend`] or [`DbError::Mvcc`] for the first damage, or if the disk fails.
    pub fn check(&self) -> Result<MvccReport> {
        let check = || {
            self.store.gate().backend().check()?;
            Ok(self.view().check()?)
        };
        check().inspect_err(|_| self.store.note_failed_check())
    }

    /// Finishes all submitted writes, makes a checkpoint, and closes the store.
    ///
    /// # Errors
    /// [`DbError::Stopped`] if the store had stopped, and [`DbError::Backend`] if the checkpoint
    /// fails. A full disk is no error. In any case the store is closed, and no acknowledged write
    /// is lost.
    pub fn close(self) -> Result<()> {
        self.store.close()
    }
}

/// Fails if `batch` changes a named table.
fn check_unnamed(batch: &WriteBatch) -> Result<()> {
    if batch.has_named_tables() {
        return Err(DbError::NoTables);
    }
    Ok(())
}

/// Returns the error for a response of the wrong type. Only a bug in the store can cause this.
fn mismatch(other: &CommandResponse) -> DbError {
    DbError::Stopped(format!("a command was answered with {other:?}"))
}

/// A store with revisions that batches are applied to.
struct Revisioned {
    store: Store,
    upkeep: Upkeep,
    waiting: Arc<Waiting>,
}

impl Revisioned {
    fn replay_with_detours(&mut self, batch: Logged<'_>, failures: &mut Failures) -> Result<()> {
        let mut txn = self.store.begin(BatchOptions::default())?;
        txn.follow_embedded_rules();
        txn.use_reserve();
        let mut position = 0;
        decode(&batch, |_, command| {
            position += 1;
            match failures.enter(position) {
                Some(detour) => txn.apply_detour(&command, detour, true)?,
                None => txn.apply_replayed(&command, &Default::default(), false)?,
            };
            Ok(())
        })?;
        failures.leave();
        Ok(txn.publish(applied(batch.lsn)).map(drop)?)
    }
}

impl BatchStore for Revisioned {
    type Output = Written;
    const LOGGED: btree::LogCoverage = btree::LogCoverage::Complete;
    const HAS_CONDITIONS: bool = true;

    fn backend(&self) -> &LayeredStore {
        self.store.backend()
    }

    fn apply(
        &mut self,
        batches: &[Logged<'_>],
        room: Room,
        outputs: &mut Vec<Written>,
    ) -> Result<()> {
        let Some(last) = batches.last().map(|batch| batch.lsn) else {
            return Ok(());
        };
        let mut txn = self.store.begin(BatchOptions::default())?;
        txn.follow_embedded_rules();
        if room == Room::Reserve {
            txn.use_reserve();
        }
        let mut ahead = Lookahead::new(raw_commands(batches));
        for batch in batches {
            let mut replies = Vec::new();
            decode(batch, |tree, command| {
                txn.look_ahead(&mut ahead);
                if tree == NAMED || matches!(command, Command::MemberAttributes(_)) {
                    return Err(batch.invalid("a command that a `Db` does not take"));
                }
                if batch.wants_replies {
                    replies.push(txn.apply(&command)?)
                } else {
                    drop(txn.apply_silent(&command)?)
                }
                Ok(())
            })?;
            outputs.push(Written {
                revision: txn.revision(),
                replies,
            });
        }
        txn.publish(applied(last))?;
        Ok(())
    }

    fn mend(&mut self) -> Result<()> {
        Ok(self.store.mend().map(drop)?)
    }

    fn replay_around_damage(&mut self, batch: Logged<'_>) -> Result<()> {
        let mut failures = Failures::default();
        loop {
            match self.replay_with_detours(batch, &mut failures) {
                Err(error) if error.is_damage() && (self.store.mend()? || failures.count()) => {}
                replayed => return replayed,
            }
        }
    }

    fn maintain(&mut self, now: Instant, is_idle: bool) -> Result<bool> {
        self.store.keep_from(self.waiting.oldest());
        Ok(self.store.tidy_and_mend(&mut self.upkeep, now, is_idle)?)
    }
}
