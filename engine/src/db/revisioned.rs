//! [`Db`]: an embedded key-value store with revisions.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use varve_types::{
    Command, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, KeyRange, KeyValue,
    KeyValueRef, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use super::backup;
use super::batch::{WriteBatch, decode, ends, raw_commands};
use super::batch_store::{BatchStore, Logged, applied};
use super::error::{DbError, Result};
use super::iter::Iter;
use super::open_store::{self, OpenStore};
use super::options::Options;
use super::pending::Pending;
use super::table::NAMED;
use crate::backend::{Backend, Damage, Direction, Lookahead, ScrubStats, Stats, Upkeep};
use crate::disk::Disk;
use crate::mvcc::{
    BatchOptions, CommandResponse, MvccReport, Reader, Reply, Store, View, validate,
    validate_range, validate_read_txn,
};
use crate::wal::{Identity, WalStats};

/// Marks the log, so that neither a [`super::Kv`] nor a node opens it.
pub(super) const IDENTITY: Identity = Identity {
    cluster_id: u64::from_le_bytes(*b"varve-db"),
    member_id: 1,
};

/// The result of a batch.
#[derive(Debug)]
pub struct Written {
    /// The store's revision after the batch.
    pub revision: i64,
    replies: Vec<Reply>,
}

/// An embedded key-value store with revisions, in one directory.
///
/// Only one process can open it at a time. All threads of the process can use it.
///
/// A write returns when it is durable in the log and visible to readers. Threads that write at
/// the same time share one write to the disk and one sync. Readers and writers never wait for
/// each other.
///
/// Dropping a `Db` finishes all submitted writes. [`Db::close`] also makes a checkpoint, so
/// that the next open has nothing to replay.
pub struct Db {
    store: OpenStore<Written>,
    reader: Reader,
    options: Options,
}

impl Db {
    /// Opens the store in `dir`, or creates one, and replays the log after the last checkpoint.
    ///
    /// Fails with [`DbError::Locked`] if the store is open already, with
    /// [`DbError::Inconsistent`] if log and store do not belong together, and if either is
    /// damaged.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        let mut reader = None;
        let make = |backend| Revisioned::new(backend, &mut reader);
        let store = open_store::open(dir.as_ref(), &options, IDENTITY, make)?;
        Self::new(store, reader, options)
    }

    /// Opens a store like [`Db::open`], but on the given disk and without a lock on the
    /// directory. Meant for tests on the simulated disk.
    pub fn open_on(disk: &Arc<dyn Disk>, dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        let mut reader = None;
        let make = |backend| Revisioned::new(backend, &mut reader);
        let store = open_store::open_on(disk, dir.as_ref(), &options, IDENTITY, make)?;
        Self::new(store, reader, options)
    }

    fn new(store: OpenStore<Written>, reader: Option<Reader>, options: Options) -> Result<Self> {
        let reader = reader.ok_or_else(|| DbError::Stopped("it was never made".to_owned()))?;
        Ok(Self {
            store,
            reader,
            options,
        })
    }

    /// Sets `key` to `value`, and returns the new revision.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<i64> {
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        self.write(&batch)
    }

    /// Removes `key`, and returns whether it existed.
    pub fn delete(&self, key: &[u8]) -> Result<bool> {
        Ok(self.delete_range(KeyRange::One(key))?.deleted > 0)
    }

    /// Removes the keys of `range` in one revision, and returns how many there were.
    pub fn delete_range(&self, range: KeyRange<'_>) -> Result<DeleteRangeResponse> {
        let (key, range_end) = ends(range);
        let request = DeleteRangeRequest {
            key,
            range_end,
            ..DeleteRangeRequest::default()
        };
        match self.apply(&Command::DeleteRange(request))?.1 {
            CommandResponse::DeleteRange(response) => Ok(response),
            other => Err(mismatch(&other)),
        }
    }

    /// Runs a transaction: its comparisons choose a branch, whose operations take effect in one
    /// revision. A transaction that only reads does not use the log.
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
    pub fn compact(&self, revision: i64) -> Result<()> {
        let request = CompactionRequest {
            revision,
            ..CompactionRequest::default()
        };
        self.apply(&Command::Compaction(request)).map(drop)
    }

    /// Runs any command. Returns the revision after it, and its response.
    pub fn apply(&self, command: &Command<'_>) -> Result<(i64, CommandResponse)> {
        validate(command, &self.options.limits)?;
        let mut batch = WriteBatch::new();
        batch.push(command)?;
        let written = self.store.gate().submit(&batch, true)?.wait()?;
        let reply = written.replies.into_iter().next();
        let Reply { revision, result } =
            reply.ok_or_else(|| DbError::Stopped("a command was not answered".to_owned()))?;
        Ok((revision, result?))
    }

    /// Writes a batch, and returns the new revision.
    pub fn write(&self, batch: &WriteBatch) -> Result<i64> {
        Ok(self.submit(batch)?.wait()?.revision)
    }

    /// Queues a batch without waiting for the disk. Batches take effect in the order in which
    /// they are submitted. Waits while a limit of [`Options`] is exceeded.
    pub fn submit(&self, batch: &WriteBatch) -> Result<Pending<Written>> {
        self.store.gate().submit(batch, false)
    }

    /// Returns the newest state, for several reads that must agree. Later writes do not change
    /// it. Its space cannot be reused before it is dropped.
    pub fn view(&self) -> Arc<View> {
        self.reader.view()
    }

    /// Returns the value of `key`, with its revisions and its lease.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        Ok(self.view().get(key, |kv: KeyValueRef<'_>| kv.to_owned())?)
    }

    /// Returns the value that `key` had at `revision`. Fails if that revision is compacted.
    pub fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>> {
        Ok(self.view().get_at(key, revision, |kv| kv.to_owned())?)
    }

    /// Answers a range request, with etcd's limits, revisions, sort orders and filters. The
    /// result must fit into memory; use [`Db::iter`] for large ranges.
    pub fn range(&self, request: &RangeRequest<'_>) -> Result<RangeResponse> {
        validate_range(request)?;
        Ok(self.view().range(request)?)
    }

    /// Streams the keys of `range` at `revision` in order. Revision 0 is the newest.
    pub fn iter(&self, range: KeyRange<'_>, revision: i64) -> Iter {
        Iter::new(self.view(), range, revision, Direction::Forward)
    }

    /// Streams the keys like [`Db::iter`], but from the last to the first.
    pub fn iter_backward(&self, range: KeyRange<'_>, revision: i64) -> Iter {
        Iter::new(self.view(), range, revision, Direction::Backward)
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> i64 {
        self.view().revision()
    }

    /// Makes a checkpoint now, so that the next open has less to replay. Acknowledged writes
    /// are durable without it.
    pub fn checkpoint(&self) -> Result<()> {
        self.store.gate().checkpoint().map(drop)
    }

    /// Copies the newest state with its history into the new directory `to`, while reads and
    /// writes continue. The copy opens like any store of the same engine.
    ///
    /// It is written as `to` with the ending `.partial`, and renamed when it is durable. Remove
    /// that directory if a crash leaves it behind. Fails if either exists, and for the engine
    /// `memory`.
    pub fn backup(&self, to: impl AsRef<Path>) -> Result<()> {
        let state = self.store.gate().backend().snapshot()?;
        backup::write(&*state, to.as_ref(), &self.options, IDENTITY)
    }

    /// Returns all free space to the file system, and waits until that is done. Reads and
    /// writes continue meanwhile. Space that stays free for long is returned without this call.
    pub fn vacuum(&self) -> Result<()> {
        self.store.gate().vacuum()
    }

    /// Returns the sizes of the store.
    pub fn stats(&self) -> Stats {
        self.store.gate().backend().stats()
    }

    /// Returns the damage that reads and the scrub found in the store since it was opened, and
    /// that the scrub found in the log.
    pub fn damage(&self) -> Damage {
        let store = self.store.gate().backend().damage();
        match self.store.scrub_stats() {
            Some(stats) => store.and(stats.log_damage()),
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

    /// Returns the store's directory.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Verifies the whole store. Fails if it is damaged.
    pub fn check(&self) -> Result<MvccReport> {
        self.store.gate().backend().check()?;
        Ok(self.view().check()?)
    }

    /// Finishes all submitted writes, makes a checkpoint, and closes the store.
    pub fn close(self) -> Result<()> {
        self.store.close()
    }
}

/// Returns the error for a response of the wrong type. It can only be a bug in the store.
fn mismatch(other: &CommandResponse) -> DbError {
    DbError::Stopped(format!("a command was answered with {other:?}"))
}

/// A store with revisions that batches are applied to.
struct Revisioned {
    store: Store,
    upkeep: Upkeep,
}

impl Revisioned {
    /// Opens the store in `backend`, and puts its reader into `reader`.
    fn new(backend: Arc<dyn Backend>, reader: &mut Option<Reader>) -> Result<Self> {
        let store = Store::open(backend)?;
        *reader = Some(store.reader());
        let upkeep = Upkeep::default();
        Ok(Self { store, upkeep })
    }
}

impl BatchStore for Revisioned {
    type Output = Written;

    fn backend(&self) -> &Arc<dyn Backend> {
        self.store.backend()
    }

    fn apply(&mut self, batches: &[Logged<'_>], outputs: &mut Vec<Written>) -> Result<()> {
        let Some(last) = batches.last().map(|batch| batch.lsn) else {
            return Ok(());
        };
        let mut txn = self.store.begin(BatchOptions::default())?;
        let mut ahead = Lookahead::new(raw_commands(batches));
        for batch in batches {
            let mut replies = Vec::new();
            decode(batch, |tree, command| {
                txn.look_ahead(&mut ahead);
                if tree == NAMED || matches!(command, Command::MemberAttributes(_)) {
                    return Err(batch.invalid("a command of a table or of a cluster member"));
                }
                match batch.wants_replies {
                    true => replies.push(txn.apply(&command)?),
                    false => drop(txn.apply_silent(&command)?),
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

    fn tidy(&mut self, is_idle: bool) -> Result<bool> {
        Ok(self.store.tidy(&mut self.upkeep, Instant::now(), is_idle)?)
    }
}
