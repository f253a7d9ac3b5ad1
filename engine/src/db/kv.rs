//! [`Kv`]: an ordered map on a log of its own, without revisions.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use varve_types::{Command, KeyRange};

use super::backup;
use super::batch::{WriteBatch, check_value, decode, raw_commands};
use super::batch_store::{BatchStore, Logged, Room, applied};
use super::directory::Access;
use super::entries::Entries;
use super::error::Result;
use super::identity;
use super::keys::Keys;
use super::load;
use super::open_store::{self, OpenStore};
use super::options::Options;
use super::pending::Pending;
use super::table::{self, OwnedEntry, Prefix};
use super::table::{NAMED, UNNAMED};
use super::transaction::Transaction;
use crate::backend::{CheckReport, Direction, Snapshot, Stats, Sums, ValueStats, Visitor};
use crate::btree;
use crate::disk::Disk;
use crate::layered::{LayeredStore, Lookahead, Upkeep, keys_around, lost_spans};
use crate::wal::WalStats;

/// An embedded, ordered map of byte strings in one directory, like LMDB or redb.
///
/// It works as a [`super::Db`] without revisions: a write replaces the old value for good.
///
/// The methods of `Kv` itself use the unnamed table. [`Kv::begin_write`], [`Kv::snapshot`] and
/// [`WriteBatch::put_in`] give access to named tables.
///
/// A failing disk [raises SIGBUS](crate#a-failing-disk-raises-sigbus), so call
/// [`sigbus::install`](crate::disk::sigbus::install) first.
pub struct Kv {
    /// The snapshot from before a transaction too large for the WAL. Readers get it until a checkpoint has
    /// made that transaction durable.
    pub(super) before_commit: ArcSwapOption<Arc<dyn Snapshot>>,
    pub(super) store: OpenStore<()>,
    options: Options,
}

debug!(Kv, path);

impl Kv {
    /// Opens the store in `dir`, or creates one, as [`Db::open`](super::Db::open).
    ///
    /// # Errors
    /// Returns the errors of [`Db::open`](super::Db::open).
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Write, dir.as_ref(), options)
    }

    /// Opens the store in `dir` without writing anything, as
    /// [`Db::open_read_only`](super::Db::open_read_only).
    ///
    /// ```
    /// # use varve_engine::db::{DbError, Kv, Options};
    /// # let dir = tempfile::tempdir()?;
    /// Kv::open(&dir, Options::default())?.put(b"key", b"value")?;
    ///
    /// let kv = Kv::open_read_only(&dir, Options::default())?;
    /// assert_eq!(kv.get(b"key")?.unwrap(), b"value");
    /// assert!(matches!(kv.delete(b"key"), Err(DbError::ReadOnly)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Db::open_read_only`](super::Db::open_read_only).
    pub fn open_read_only(dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Read, dir.as_ref(), options)
    }

    /// Opens a map like [`Kv::open`], but on the given disk and without a lock on the
    /// directory. Meant for tests on the simulated disk.
    ///
    /// # Errors
    /// Returns the errors of [`Kv::open`].
    pub fn open_on(disk: &Arc<dyn Disk>, dir: impl AsRef<Path>, options: Options) -> Result<Self> {
        Self::new(Access::Unlocked(disk), dir.as_ref(), options)
    }

    pub(super) fn new(access: Access<'_>, dir: &Path, options: Options) -> Result<Self> {
        Ok(Self {
            before_commit: ArcSwapOption::empty(),
            store: open_store::open(access, dir, &options, identity::KV, Map::new)?,
            options,
        })
    }

    /// Begins a transaction, which reads its own writes and commits them together.
    ///
    /// It waits for all earlier writes, and later writes wait until it is committed or dropped. The
    /// thread that holds the transaction can write only through it. Readers never wait.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// let transaction = kv.begin_write()?;
    /// let mut users = transaction.open_table("users")?;
    /// let mut by_year = transaction.open_table("by year")?;
    /// users.put(b"ada", b"1815")?;
    /// by_year.put(b"1815", b"ada")?;
    /// assert_eq!(users.get(b"ada")?.unwrap(), b"1815");
    /// transaction.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes).
    pub fn begin_write(&self) -> Result<Transaction<'_>> {
        Transaction::begin(self)
    }

    /// Sets `key` to `value`. A value of 4 MiB or more is written by a transaction of its own.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// kv.put("name", "Varve")?;
    /// assert_eq!(kv.get("name")?.unwrap(), b"Varve");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Table::put`](super::Table::put) and [`Transaction::commit`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        if check_value(key, value).is_err() {
            let transaction = self.begin_write()?;
            transaction.open_table("")?.put(key, value)?;
            return transaction.commit();
        }
        let mut batch = WriteBatch::new();
        batch.put(key, value)?;
        self.write(&batch)
    }

    /// Removes `key` if it exists.
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::delete`], and those [of
    /// writes](super::DbError#errors-of-writes).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        let mut batch = WriteBatch::new();
        batch.delete(key)?;
        self.write(&batch)
    }

    /// Removes the keys of `range`.
    ///
    /// # Errors
    /// Returns the errors of [`WriteBatch::delete_range`], and those [of
    /// writes](super::DbError#errors-of-writes).
    pub fn delete_range(&self, range: impl Into<Keys>) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.delete_range(range)?;
        self.write(&batch)
    }

    /// Writes a batch. Returns when it is durable and visible.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// let mut batch = WriteBatch::new();
    /// batch.delete(b"old")?;
    /// batch.put(b"new", b"value")?;
    /// kv.write(&batch)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes).
    pub fn write(&self, batch: &WriteBatch) -> Result<()> {
        let turn = self.store.gate().turns.shared()?;
        let pending = self.store.write(batch, false)?;
        drop(turn);
        pending.wait()
    }

    /// Queues a batch without waiting for the disk, as [`super::Db::submit`].
    ///
    /// # Errors
    /// Those [of writes](super::DbError#errors-of-writes). [`Pending::wait`] reports the failures
    /// that come later.
    pub fn submit(&self, batch: &WriteBatch) -> Result<Pending<()>> {
        let _turn = self.store.gate().turns.shared()?;
        self.store.gate().submit(batch, false)
    }

    /// Puts entries with ascending keys. Returns their number when all of them are durable.
    ///
    /// This is the fastest way to fill a map. The entries are not logged, so each byte is
    /// written once. If their keys are above all keys of the map, they fill whole pages.
    /// Existing keys get the new value. Batches that were [submitted](Kv::submit) earlier take
    /// effect first.
    ///
    /// The load is not atomic: entries become visible a few thousand at a time, and other writes
    /// may take effect in between. After an error or a crash, the map contains the entries up to
    /// some point. In that case, repeat the whole load. Memory is bounded, whatever the number of
    /// entries.
    ///
    /// # Errors
    /// [`NotSorted`](super::DbError::NotSorted) if a key is not above the one before it, those of
    /// [`WriteBatch::put`], and those [of writes](super::DbError#errors-of-writes). A full disk
    /// fails the load.
    pub fn load_sorted<K, V>(&self, entries: impl IntoIterator<Item = (K, V)>) -> Result<u64>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        load::load(self, entries)
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = key.as_ref();
        Ok(self.snapshot()?.get(key)?.map(Cow::into_owned))
    }

    /// Returns the newest state. Later writes do not change it.
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// kv.put(b"key", b"old")?;
    /// let snapshot = kv.snapshot()?;
    /// kv.put(b"key", b"new")?;
    /// assert_eq!(*snapshot.get(b"key")?.unwrap(), *b"old");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Backend::snapshot`](crate::backend::Backend::snapshot).
    pub fn snapshot(&self) -> Result<KvSnapshot> {
        // The newest snapshot must be taken before `before_commit` is loaded, because a commit sets
        // `before_commit` before it publishes.
        let newest = self.store.gate().backend().snapshot()?;
        let before_commit = self.before_commit.load();
        Ok(KvSnapshot {
            state: before_commit.as_deref().map_or(newest, Arc::clone),
            prefix: Prefix::default(),
        })
    }

    /// Returns all keys and values of the newest state, as [`KvSnapshot::iter`].
    ///
    /// # Errors
    /// Returns the errors of [`Kv::range`].
    pub fn iter(&self) -> Result<impl DoubleEndedIterator<Item = Result<OwnedEntry>> + use<>> {
        self.range(..)
    }

    /// Returns the keys and values of `range` in the newest state, as [`KvSnapshot::range`].
    ///
    /// ```
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// kv.load_sorted([("a", "1"), ("b", "2"), ("c", "3")])?;
    /// let (key, value) = kv.range("a".."c")?.next_back().unwrap()?;
    /// assert_eq!((&key[..], &value[..]), (&b"b"[..], &b"2"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Kv::snapshot`]. The iterator yields those [of
    /// reads](super::DbError#errors-of-reads).
    pub fn range(&self, range: impl Into<Keys>) -> Result<Entries<Arc<dyn Snapshot>>> {
        Ok(self.snapshot()?.range(range))
    }

    /// Copies the newest state of all tables into the new directory `to`, as
    /// [`super::Db::backup`].
    ///
    /// # Errors
    /// Returns the errors of [`Db::backup`](super::Db::backup).
    pub fn backup(&self, to: impl AsRef<Path>) -> Result<()> {
        self.store.gate().await_earlier_batches();
        let state = self.snapshot()?.state;
        self.check()?; // The copy's new checksums would hide any damage.
        backup::of_state(&*state, to.as_ref(), &self.options, identity::KV)
    }

    pub(super) fn backend(&self) -> &LayeredStore {
        self.store.gate().backend()
    }

    /// Makes a checkpoint, as [`super::Db::checkpoint`].
    ///
    /// # Errors
    /// Returns the errors of [`Db::checkpoint`](super::Db::checkpoint).
    pub fn checkpoint(&self) -> Result<()> {
        self.store.gate().await_earlier_batches();
        self.store.gate().checkpoint().map(drop)
    }

    /// Returns all free space to the file system and erases removed values, as [`super::Db::vacuum`].
    ///
    /// # Errors
    /// Returns the errors of [`super::Db::vacuum`].
    pub fn vacuum(&self) -> Result<()> {
        let gate = self.store.gate();
        gate.turns.check()?;
        // If the commits without a sync were logged later, the vacuum would take them for new writes. It
        // must not wait for a turn, whose holder may wait for the space that it frees.
        gate.try_log_unsynced()?;
        gate.await_earlier_batches();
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

    /// Returns the log's metrics.
    pub fn wal_stats(&self) -> &Arc<WalStats> {
        self.store.gate().log()
    }

    /// Returns the `Kv` store's directory, as an absolute path without symbolic links.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Verifies the whole store.
    ///
    /// # Errors
    /// [`Backend`](super::DbError::Backend) for the first damage, or if the disk fails.
    pub fn check(&self) -> Result<CheckReport> {
        let report = self.store.gate().backend().check();
        Ok(report.inspect_err(|_| self.store.note_failed_check())?)
    }

    /// Finishes all submitted batches, makes a checkpoint, and closes the `Kv` store.
    ///
    /// # Errors
    /// Returns the errors of [`Db::close`](super::Db::close).
    pub fn close(self) -> Result<()> {
        self.store.close()
    }
}

/// A table in a state of a [`Kv`]. Later writes do not change it.
///
/// It stays readable after the map is closed, and keeps the directory locked until it is dropped.
/// So do its iterators.
pub struct KvSnapshot {
    state: Arc<dyn Snapshot>,
    prefix: Prefix,
}

debug!(KvSnapshot);

impl KvSnapshot {
    /// Returns the table `name` in the same state, as [`Transaction::open_table`].
    ///
    /// # Errors
    /// Returns the errors of [`Transaction::open_table`].
    pub fn open_table(&self, name: &str) -> Result<Self> {
        Ok(Self {
            state: Arc::clone(&self.state),
            prefix: Prefix::of(name)?,
        })
    }

    /// Returns the sorted names of all named tables. A table exists as long as it has keys.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn list_tables(&self) -> Result<Vec<String>> {
        table::names(&*self.state)
    }

    /// Returns all keys and values in order, as [`KvSnapshot::range`].
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<OwnedEntry>> + use<> {
        self.range(..)
    }

    /// Returns the keys and values of `range` in order. The iterator copies them, and reads up to 256
    /// ahead; [`KvSnapshot::scan`] does neither.
    pub fn range(&self, range: impl Into<Keys>) -> Entries<Arc<dyn Snapshot>> {
        self.prefix
            .span(&range.into())
            .entries(Arc::clone(&self.state))
    }

    /// Returns the value of `key`. It borrows from the store if the engine can do that.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Cow<'_, [u8]>>> {
        let key = key.as_ref();
        Ok(self.state.get(self.prefix.tree(), &self.prefix.key(key))?)
    }

    /// Returns the number of entries. The B+tree answers in O(log n), unless it has LZ4 values.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn len(&self) -> Result<u64> {
        let span = self.prefix.all();
        Ok(self.state.sums(span.tree, span.bounds())?.entries)
    }

    /// Returns whether the table has no entry.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.first()?.is_none())
    }

    /// Returns the entry with the lowest key.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn first(&self) -> Result<Option<OwnedEntry>> {
        self.prefix
            .all()
            .outermost(&*self.state, Direction::Forward)
    }

    /// Returns the entry with the highest key.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn last(&self) -> Result<Option<OwnedEntry>> {
        self.prefix
            .all()
            .outermost(&*self.state, Direction::Backward)
    }

    /// Calls `visit` with the entries of `range` in order, until it returns `Break`.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn scan(
        &self,
        range: impl Into<Keys>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.prefix
            .span(&range.into())
            .scan(&*self.state, direction, visit)
    }

    /// Returns the number of entries in `range`, and their bytes. The B+tree answers in O(log n).
    /// The result counts uncompressed bytes. So the range is scanned instead if the map has LZ4
    /// values.
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn sums(&self, range: impl Into<Keys>) -> Result<Sums> {
        let span = self.prefix.span(&range.into());
        let mut sums = self.state.sums(span.tree, span.bounds())?;
        sums.bytes -= sums.entries * span.prefix_bytes as u64;
        Ok(sums)
    }
}

/// The trees of a storage engine that batches are applied to.
struct Map {
    backend: LayeredStore,
    upkeep: Upkeep,
}

impl Map {
    fn new(backend: LayeredStore) -> Result<Self> {
        let upkeep = Upkeep::default();
        Ok(Self { backend, upkeep })
    }
}

impl BatchStore for Map {
    type Output = ();
    const LOGGED: btree::LogCoverage = btree::LogCoverage::Partial;
    const HAS_CONDITIONS: bool = false;

    fn backend(&self) -> &LayeredStore {
        &self.backend
    }

    fn apply(&mut self, batches: &[Logged<'_>], room: Room, outputs: &mut Vec<()>) -> Result<()> {
        let Some(last) = batches.last().map(|batch| batch.lsn) else {
            return Ok(());
        };
        let mut changes = self.backend.begin()?;
        if room == Room::Reserve {
            changes.use_reserve();
        }
        let mut ahead = Lookahead::new(raw_commands(batches));
        for batch in batches {
            decode(batch, |tree, command| {
                ahead.step(&mut changes, tree, false);
                match command {
                    Command::Put(put) => changes.put(tree, put.key, put.value)?,
                    Command::DeleteRange(delete) => match delete.range() {
                        KeyRange::One(key) => drop(changes.delete(tree, key)?),
                        range if range.is_empty() => {}
                        range => drop(changes.delete_range(tree, range.bounds())?),
                    },
                    _ => return Err(batch.invalid("a command that needs revisions")),
                }
                Ok(())
            })?;
            outputs.push(());
        }
        changes.publish(applied(last))?;
        Ok(())
    }

    fn replay_around_damage(&mut self, batch: Logged<'_>) -> Result<()> {
        let unnamed = lost_spans(&self.backend, UNNAMED)?;
        let named = lost_spans(&self.backend, NAMED)?;
        let mut changes = self.backend.begin()?;
        changes.use_reserve();
        changes.outdate_lost();
        decode(&batch, |tree, command| {
            let lost = if tree == NAMED { &named } else { &unnamed };
            let is_lost = |key: &[u8]| lost.iter().any(|span| span.contains(key));
            match command {
                Command::Put(put) if is_lost(put.key) => {}
                Command::Put(put) => changes.put(tree, put.key, put.value)?,
                Command::DeleteRange(delete) => {
                    let keys = match delete.range() {
                        KeyRange::One(key) => vec![key.to_vec()],
                        range => keys_around(&self.backend, &*changes, tree, range.bounds())?,
                    };
                    for key in keys.iter().filter(|key| !is_lost(key)) {
                        changes.delete(tree, key)?;
                    }
                }
                _ => return Err(batch.invalid("a command that needs revisions")),
            }
            Ok(())
        })?;
        Ok(changes.publish(applied(batch.lsn))?)
    }

    /// Runs one step of a vacuum.
    fn maintain(&mut self, now: Instant, is_idle: bool) -> Result<bool> {
        if !self.upkeep.is_vacuum_on(&self.backend, now, is_idle) {
            return Ok(false);
        }
        let mut batch = self.backend.begin()?;
        // Read only now, because `begin` may have waited for a transaction's commit.
        let as_of = self.backend.snapshot()?.applied();
        let more = batch.vacuum_step()?;
        batch.publish(as_of)?;
        Ok(more)
    }
}
