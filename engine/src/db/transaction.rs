//! [`Transaction`]: a write transaction on a [`Kv`], which reads its own uncommitted changes.
//!
//! A transaction changes an open batch of the storage engine, which answers its reads, and records
//! the same changes in a [`WriteBatch`]. The size of the changes decides how the transaction
//! commits:
//!
//! | the changes | commit |
//! |---|---|
//! | fit into a record of the log | the record is logged, and the engine's batch is published. [Without a sync](super::unsynced), the record is logged later |
//! | are larger | the engine's batch is published, and a checkpoint makes it durable |
//!
//! If anything unusual has happened, such as a full disk, the engine's batch is dropped, and the record is
//! written like any other batch.
//!
//! Invariants:
//! 1. From the start of a transaction to the end of its commit, no other write is in flight. So
//!    transactions are serializable, and no batch is logged while the checkpoint that commits a
//!    large transaction is unfinished.
//! 2. Until the checkpoint of a large transaction is durable, readers see the state from before
//!    that transaction.
//! 3. No commit contains a part of a call's changes.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

use varve_types::{Command, DeleteRangeRequest, KeyRange, PutRequest};

use super::batch::{WriteBatch, check_value, ends};
use super::batch_store::applied;
use super::entries::Entries;
use super::error::{DbError, Result};
use super::gate::Gate;
use super::keys::Keys;
use super::kv::Kv;
use super::table::{OwnedEntry, Prefix};
use super::turn::Turn;
use crate::backend::{self, BackendError, Bounds, Direction, Read, Sums, TreeId, Visitor};
use crate::layered::{LayeredBatch, LayeredStore};
use crate::mutations::{Mutation, is_on};
use crate::threads;
use crate::tuning::LOG_TIGHT_DISK_BYTES;

/// The one write transaction of a [`Kv`]: see [`Kv::begin_write`]. Dropping it undoes its changes.
#[must_use = "the changes are lost without `commit`"]
pub struct Transaction<'k> {
    kv: &'k Kv,
    batch: RefCell<LayeredBatch<'k>>,
    /// The transaction's changes as a WAL record, or an error once they exceed a record's size limit. Such a
    /// transaction bypasses the WAL, and is made durable by a checkpoint.
    record: RefCell<Result<WriteBatch>>,
    /// Whether a change has failed, and may be half done in `batch`.
    has_failed: Cell<bool>,
    /// The number of calls of [`Table::retain`] that have begun and not succeeded. The predicate of one call
    /// may start another.
    unfinished: Cell<usize>,
    /// The number of changes through all tables.
    changes: Cell<u64>,
    /// The number of damaged places that were known when the transaction began.
    damaged_places: u64,
    /// The transaction's exclusive right to write. The last field, because it must be released last.
    _turn: Turn<'k>,
}

debug!(Transaction<'_>);

impl<'k> Transaction<'k> {
    pub(super) fn begin(kv: &'k Kv) -> Result<Self> {
        let gate = kv.store.gate();
        let turn = gate.turns.exclusive()?;
        gate.log_due_unsynced()?;
        gate.drain()?;
        Ok(Self {
            kv,
            damaged_places: gate.backend().damage().places,
            batch: RefCell::new(gate.backend().begin()?),
            record: RefCell::new(Ok(WriteBatch::new())),
            has_failed: Cell::new(false),
            unfinished: Cell::new(0),
            changes: Cell::new(0),
            _turn: turn,
        })
    }

    /// Returns the table `name`, which is empty if it is new. The name `""` stands for the table
    /// of [`Kv::put`]. Any number of tables can be open at once.
    ///
    /// # Errors
    /// [`NameTooLong`](DbError::NameTooLong) above 64 bytes.
    pub fn open_table(&self, name: &str) -> Result<Table<'_>> {
        Ok(Table {
            prefix: Prefix::of(name)?,
            batch: &self.batch,
            record: &self.record,
            has_failed: &self.has_failed,
            unfinished: &self.unfinished,
            changes: &self.changes,
            pops: None,
        })
    }

    /// Removes the table `name` with all its keys, and returns whether it had any.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// let transaction = kv.begin_write()?;
    /// transaction.open_table("old")?.put("key", "value")?;
    /// transaction.open_table("older")?.put("key", "value")?;
    /// assert!(transaction.delete_table("old")?);
    /// assert!(!transaction.delete_table("old")?);
    /// transaction.commit()?;
    /// assert_eq!(kv.snapshot()?.list_tables()?, ["older"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Transaction::open_table`] and [`Table::delete`].
    pub fn delete_table(&self, name: &str) -> Result<bool> {
        Ok(self.open_table(name)?.delete_range(..)? > 0)
    }

    /// Makes all changes durable and visible together.
    ///
    /// # Errors
    /// Those [of writes](DbError#errors-of-writes). Above 4 MiB of changes, a full disk
    /// stops the store too, and the engine `memory` refuses with
    /// [`BatchTooLarge`](DbError::BatchTooLarge). Such a commit also fails, and changes
    /// nothing, if new damage was found while the transaction was open.
    /// [`Poisoned`](DbError::Poisoned) after a [`Table::retain`] that failed or panicked.
    pub fn commit(self) -> Result<()> {
        self.finish(true)
    }

    /// Makes all changes visible together, and returns without waiting for the disk.
    ///
    /// A crash, also of the process alone, may lose the last of these commits: each as a whole, and never
    /// one before a commit that survives. They become durable with the next [`commit`](Self::commit) or
    /// [write](Kv::write), even an empty one, with a checkpoint, and when the store is closed or dropped. The
    /// store also syncs them by itself after about a second, or when the transaction that is open then ends.
    /// A checkpoint of the engine `memory` writes nothing, and so does not count.
    ///
    /// A transaction with over 1 MiB of changes is synced anyway, and so is one that meets a long log.
    /// While the disk has no room for the log, only a checkpoint makes the commits durable. Closing tries
    /// one, which may need space with other engines than the B+tree; `close` then returns the error.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// let transaction = kv.begin_write()?;
    /// transaction.open_table("")?.put(b"visits", b"1")?;
    /// transaction.commit_unsynced()?;
    /// assert_eq!(kv.get(b"visits")?.unwrap(), b"1");
    /// kv.write(&WriteBatch::new())?; // Now it is durable.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Transaction::commit`].
    pub fn commit_unsynced(self) -> Result<()> {
        self.finish(false)
    }

    fn finish(self, is_synced: bool) -> Result<()> {
        if self.unfinished.get() > 0 {
            return Err(DbError::Poisoned);
        }
        let store = &self.kv.store;
        let gate = store.gate();
        gate.assert_alone();
        let batch = self.batch.into_inner();
        // The batch's values may share a checksum or a delta base with the damaged bytes.
        let has_new_damage = gate.backend().damage().places > self.damaged_places;
        let record = match self.record.into_inner() {
            Ok(record) => record,
            Err(too_large) if !gate.releases_log() => return Err(too_large),
            Err(_) if has_new_damage => {
                let what = "damage was found during the transaction, so it was undone; repeat it";
                return Err(BackendError::corrupt(gate.backend().name(), what).into());
            }
            Err(_) => return commit_by_checkpoint(self.kv, batch),
        };
        if record.is_empty() {
            drop(batch);
            return if is_synced { gate.sync() } else { Ok(()) };
        }
        if has_new_damage || self.has_failed.get() {
            drop(batch);
        } else if is_synced || !gate.admits_unsynced(&record) {
            return store.commit(&record, |it| batch.publish(applied(it.lsn)).ok());
        } else if batch.publish(gate.backend().snapshot()?.applied()).is_ok() {
            gate.add_unsynced(&record);
            return Ok(());
        }
        gate.submit(&record, false)?.wait()
    }
}

/// Publishes the `batch` of a transaction that is too large for the log, and makes it durable.
fn commit_by_checkpoint(kv: &Kv, batch: LayeredBatch<'_>) -> Result<()> {
    let gate = kv.store.gate();
    let before = gate.backend().snapshot()?;
    let applied = before.applied();
    kv.before_commit.store(Some(Arc::new(before)));
    let published = batch.publish(applied);
    if published.is_ok() {
        if !is_on(Mutation::UnsyncedReplayedLate) {
            gate.discard_unsynced();
        }
        gate.assert_all_logged();
        // A failed checkpoint stops the store, because no write may build on changes that a crash would
        // undo.
        let checkpoint = beside_garbage_collection(gate.backend(), || gate.checkpoint());
        checkpoint.inspect_err(|error| gate.stop(&error.to_string()))?;
    }
    kv.before_commit.store(None);
    published?;
    collect_after_checkpoint(gate);
    Ok(())
}

/// Does the due garbage collection on a nearly full disk, and frees its victims by a checkpoint.
/// The next transaction would otherwise begin with that collection, and find both copies of the moved values.
fn collect_after_checkpoint(gate: &Gate<()>) {
    let backend = gate.backend();
    if !backend.is_collection_due() || backend.free_bytes() >= backend.stats().file_bytes {
        return;
    }
    collect(backend);
    // The transaction is durable already, so an error is not its own.
    if let Err(error) = gate.checkpoint()
        && !error.is_no_space()
    {
        gate.stop(&format!("checkpoint: {error}"));
    }
}

/// Runs the steps of garbage collection that are due. The engine runs them at the start of a batch.
fn collect(backend: &LayeredStore) {
    while backend.is_collection_due() && backend.begin().is_ok() {}
}

/// Runs `checkpoint`, which mostly waits for the disk. Meanwhile another thread does the garbage collection
/// that a large transaction has made due, and for which the next write would otherwise wait.
///
/// A tight disk gets no such thread, because the collection could take the room that the checkpoint needs.
fn beside_garbage_collection<T>(backend: &LayeredStore, checkpoint: impl FnOnce() -> T) -> T {
    // Each of the two may write the whole store.
    let is_tight = || backend.free_bytes() < LOG_TIGHT_DISK_BYTES + 2 * backend.stats().file_bytes;
    if !backend.is_collection_due() || is_tight() {
        return checkpoint();
    }
    let backend = backend.clone();
    // No other write adds to the collection's work meanwhile.
    let collector = threads::Builder::new()
        .name("collect".to_owned())
        .spawn(move || collect(&backend));
    let result = checkpoint();
    if let Ok(Err(panic)) = collector.map(threads::JoinHandle::join) {
        std::panic::resume_unwind(panic);
    }
    result
}

/// A change of a batch, which returns the number of entries that it has removed.
type Change<'c> = dyn Fn(&mut LayeredBatch<'_>) -> backend::Result<u64> + 'c;

/// The batch that all tables of a transaction share. Each call borrows it only while it runs, and
/// runs no application code meanwhile.
trait SharedBatch: Read {
    fn change(&self, change: &Change<'_>) -> backend::Result<u64>;
}

impl SharedBatch for RefCell<LayeredBatch<'_>> {
    fn change(&self, change: &Change<'_>) -> backend::Result<u64> {
        change(&mut self.borrow_mut())
    }
}

#[doc(hidden)]
impl Read for RefCell<LayeredBatch<'_>> {
    fn get(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Cow<'_, [u8]>>> {
        Ok(self
            .borrow()
            .get(tree, key)?
            .map(|it| it.into_owned().into()))
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> backend::Result<()> {
        self.borrow().scan(tree, bounds, direction, visit)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> backend::Result<Sums> {
        self.borrow().sums(tree, bounds)
    }
}

/// A table in a [`Transaction`]. Its reads see the transaction's changes.
pub struct Table<'t> {
    prefix: Prefix,
    batch: &'t dyn SharedBatch,
    record: &'t RefCell<Result<WriteBatch>>,
    has_failed: &'t Cell<bool>,
    unfinished: &'t Cell<usize>,
    changes: &'t Cell<u64>,
    pops: Option<Pops<'t>>,
}

/// A run of pops that no other change has interrupted. From its second pop on, it reads ahead.
struct Pops<'t> {
    /// The transaction's number of changes after the last pop.
    changes: u64,
    rest: Option<Entries<&'t dyn Read>>,
}

debug!(Table<'_>);

impl Table<'_> {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Those [of reads](DbError#errors-of-reads).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = key.as_ref();
        let value = self.batch.get(self.prefix.tree(), &self.prefix.key(key))?;
        Ok(value.map(Cow::into_owned))
    }

    /// Returns all keys and values, as [`super::KvSnapshot::iter`].
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<OwnedEntry>> {
        self.range(..)
    }

    /// Returns the keys and values of `range`, as [`super::KvSnapshot::range`].
    ///
    /// The iterator reads ahead. So it may or may not show changes that another handle makes to the
    /// same table meanwhile.
    pub fn range(&self, range: impl Into<Keys>) -> Entries<&dyn Read> {
        self.prefix.span(&range.into()).entries(self.batch)
    }

    /// Returns the number of entries. The B+tree answers in O(log n), unless it has LZ4 values.
    ///
    /// # Errors
    /// Those [of reads](DbError#errors-of-reads).
    pub fn len(&self) -> Result<u64> {
        let span = self.prefix.all();
        Ok(self.batch.sums(span.tree, span.bounds())?.entries)
    }

    /// Returns whether the table has no entry.
    ///
    /// # Errors
    /// Those [of reads](DbError#errors-of-reads).
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.first()?.is_none())
    }

    /// Returns the entry with the lowest key.
    ///
    /// # Errors
    /// Those [of reads](DbError#errors-of-reads).
    pub fn first(&self) -> Result<Option<OwnedEntry>> {
        self.prefix.all().outermost(self.batch, Direction::Forward)
    }

    /// Returns the entry with the highest key.
    ///
    /// # Errors
    /// Those [of reads](DbError#errors-of-reads).
    pub fn last(&self) -> Result<Option<OwnedEntry>> {
        self.prefix.all().outermost(self.batch, Direction::Backward)
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// [`Api`](DbError::Api) if the key is empty. [`Backend`](DbError::Backend) if it
    /// has more than 1,920 bytes together with the table's name, or if the value is too long for
    /// the engine. The transaction is unchanged then. Also those of [`Table::delete`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        self.prefix.check(key)?;
        let tree = self.prefix.tree();
        let key = &*self.prefix.key(key);
        self.change(&|batch| batch.put(tree, key, value).map(|()| 0))?;
        if let Err(too_large) = check_value(key, value) {
            *self.record.borrow_mut() = Err(too_large);
        }
        let put = PutRequest::new(key, value);
        self.note(tree, &Command::Put(put));
        Ok(())
    }

    /// Removes `key`, and returns whether it existed.
    ///
    /// # Errors
    /// [`Backend`](DbError::Backend) if the disk is full or fails, or if a page is damaged.
    /// Drop the transaction then.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = key.as_ref();
        let tree = self.prefix.tree();
        let key = &*self.prefix.key(key);
        let existed = self.change(&|batch| batch.delete(tree, key).map(u64::from))? > 0;
        if existed {
            self.note_deletion(tree, KeyRange::One(key));
        }
        Ok(existed)
    }

    /// Removes the keys of `range`, and returns their number.
    ///
    /// # Errors
    /// Returns the errors of [`Table::delete`].
    pub fn delete_range(&mut self, range: impl Into<Keys>) -> Result<u64> {
        let span = self.prefix.span(&range.into());
        let count = self.change(&|batch| batch.delete_range(span.tree, span.bounds()))?;
        if count > 0 {
            self.note_deletion(span.tree, span.range());
        }
        Ok(count)
    }

    /// Removes the entry with the lowest key, and returns it.
    ///
    /// # Errors
    /// Returns the errors of [`Table::delete`].
    pub fn pop_first(&mut self) -> Result<Option<OwnedEntry>> {
        self.pop(Direction::Forward)
    }

    /// Removes the entry with the highest key, and returns it.
    ///
    /// # Errors
    /// Returns the errors of [`Table::delete`].
    pub fn pop_last(&mut self) -> Result<Option<OwnedEntry>> {
        self.pop(Direction::Backward)
    }

    /// Calls `keep` with each key and value in order, and removes the entries for which it returns false.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// kv.load_sorted([("a", "done"), ("b", "open"), ("c", "open")])?;
    /// let transaction = kv.begin_write()?;
    /// let mut jobs = transaction.open_table("")?;
    /// jobs.retain(|_, state| state == b"open")?;
    /// assert_eq!(jobs.pop_first()?.unwrap().0, b"b");
    /// assert_eq!(jobs.len()?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Table::delete`]. After an error, or a panic of `keep`, the transaction
    /// cannot be committed.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
        self.unfinished.update(|calls| calls + 1);
        let mut entries = self.prefix.all().entries(self.batch);
        while let Some((key, value)) = entries.step(Direction::Forward)? {
            if !keep(key, value) {
                self.delete(key)?;
            }
        }
        self.unfinished.update(|calls| calls - 1);
        Ok(())
    }

    fn change(&self, change: &Change<'_>) -> Result<u64> {
        self.changes.update(|count| count + 1);
        let changed = self.batch.change(change);
        Ok(changed.inspect_err(|_| self.has_failed.set(true))?)
    }

    fn pop(&mut self, direction: Direction) -> Result<Option<OwnedEntry>> {
        let all = || self.prefix.all();
        let run = self
            .pops
            .take()
            .filter(|it| it.changes == self.changes.get());
        let mut rest = run.map(|it| it.rest.unwrap_or_else(|| all().entries(self.batch)));
        let entry = match rest.as_mut().and_then(|it| it.copy_next(direction)) {
            Some(Ok(entry)) => Some(entry),
            // An error may concern only a later entry.
            _ => {
                rest = None;
                all().outermost(self.batch, direction)?
            }
        };
        if let Some((key, _)) = &entry {
            self.delete(key)?;
            let changes = self.changes.get();
            self.pops = Some(Pops { changes, rest });
        }
        Ok(entry)
    }

    fn note_deletion(&mut self, tree: TreeId, range: KeyRange<'_>) {
        let (key, range_end) = ends(range);
        let delete = DeleteRangeRequest::new(key, range_end);
        self.note(tree, &Command::DeleteRange(delete));
    }

    /// Appends a change to the transaction's log record, as long as the record fits into the log.
    fn note(&mut self, tree: TreeId, command: &Command<'_>) {
        let record = &mut *self.record.borrow_mut();
        if let Ok(changes) = record
            && let Err(too_large) = changes.push_for(tree, command)
        {
            *record = Err(too_large);
        }
    }
}
