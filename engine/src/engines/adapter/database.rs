//! The simplest way to add an engine: a [`Database`] with four methods, its [`View`] with two, and
//! [`Wrapped`], which makes a [`Backend`] of them.
//!
//! Three rules hold for every wrapped database:
//!
//! - A batch is one call of [`Database::write`], so it is published as a whole or not at all.
//! - A checkpoint records its log position only after [`Database::sync`] has returned. If the
//!   database reopens with an older state, opening fails.
//! - After a failed sync the store rejects all writes, because the system may have dropped the
//!   unwritten pages. A full disk is the only exception.

use std::borrow::Cow;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use super::overlay::{Commit, OverlayBatch};
use super::store_dir::{Checkpoint, StoreDir, io_error};
use super::tagged::{
    APPLIED, KeyCheck, TAG_BYTES, TaggedKey, borrowed, decode_applied, encode_applied,
    tagged_bounds, untagged,
};
use crate::backend::error::Poison;
use crate::backend::held::HeldCount;
use crate::backend::{
    ALL_KEYS, Applied, Backend, BackendError, Batch, Bounds, CheckReport, Direction, Read, Result,
    Scrub, Settings, Snapshot, Stats, TreeId, Visitor, break_if,
};
use crate::sync::lock;

pub use super::overlay::Changes;

/// The result of operations on a [`Database`]. The operator `?` accepts any error. Report damage, such as a
/// wrong checksum, as an [`io::Error`] of the kind `InvalidData`: a member of a cluster then heals.
pub type Fallible<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// A database with one ordered key space.
pub trait Database: Send + Sync + Sized + 'static {
    /// The name by which users select this storage engine (`--engine`).
    const NAME: &'static str;
    /// Maximum key length in bytes that the database accepts. It must be at least
    /// [`MAX_STORED_KEY_BYTES`](varve_types::MAX_STORED_KEY_BYTES) plus one byte for the tree id that
    /// prefixes each key.
    const MAX_KEY_BYTES: usize;
    /// The names of the settings that [`Database::open_with_settings`] takes. All others are refused.
    const SETTINGS: &'static [&'static str] = &[];
    /// A state of the database.
    type View: View;

    /// Opens the database in the directory `folder`, or creates it there.
    ///
    /// # Errors
    /// Fails if the files cannot be used. The store then does not open.
    fn open(folder: &Path) -> Fallible<Self>;

    /// Opens the database like [`Database::open`], with the settings that follow its name in `--engine`.
    ///
    /// # Errors
    /// Fails like `open`, and also if a setting has an invalid value.
    fn open_with_settings(folder: &Path, _settings: &Settings) -> Fallible<Self> {
        Self::open(folder)
    }

    /// Returns the state after the last [`Database::write`].
    ///
    /// # Errors
    /// May return any error. If the error follows a write, the store rejects all further writes.
    fn view(&self) -> Fallible<Self::View>;

    /// Sets and removes keys as one atomic change, without a sync. `None` removes a key. Never
    /// runs on two threads at a time.
    ///
    /// # Errors
    /// May return any error, provided that nothing was changed. Report a full disk as an
    /// [`io::Error`], so that the write is retried.
    fn write(&self, changes: Changes) -> Fallible<()>;

    /// Makes all completed writes durable. May run concurrently with a write.
    ///
    /// # Errors
    /// May return any error. The store then rejects all further writes, unless the error is an
    /// [`io::Error`] for a full disk.
    fn sync(&self) -> Fallible<()>;

    /// Returns a view whose reads fill no cache, if the database has such views. The scrub reads
    /// the whole view.
    ///
    /// # Errors
    /// May return any error. The scrub pass then does not count as completed.
    fn scrub_view(&self) -> Option<Fallible<Self::View>> {
        None
    }

    /// Returns the bytes in use within the database's files, if the database knows them.
    fn used_bytes(&self) -> Option<u64> {
        None
    }
}

/// A state of a [`Database`]. Later writes do not change it, and many threads read it at once.
pub trait View: Send + Sync + 'static {
    /// Returns the value of `key`, borrowed if possible.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>>;

    /// Calls `visit` for the entries within `bounds` in order, until it returns `Break`. `visit`
    /// may read from the same view. The bounds are never inverted.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Fallible<()>;

    /// Returns the number of keys if the database knows it, for an integrity check.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    fn count(&self) -> Fallible<Option<u64>> {
        Ok(None)
    }
}

/// A [`Database`] as a storage engine.
pub struct Wrapped<D: Database> {
    newest: Mutex<Arc<State<D>>>,
    /// The applied log position and the store's state as of the last checkpoint. The next checkpoint skips
    /// its sync if that state is still current.
    durable: Mutex<(Applied, Weak<State<D>>)>,
    /// The lock that serializes checkpoints.
    checkpoint: Mutex<()>,
    /// The single-writer lock, held while a write batch is open.
    writer: Mutex<()>,
    /// The first fatal error, such as a failed sync. Once it is set, all writes and checkpoints fail.
    poison: Poison,
    held: HeldCount,
    store: Arc<OpenDatabase<D>>,
}

/// The open database. Snapshots keep it open. The fields are dropped in order: the database
/// closes before the directory is unlocked.
struct OpenDatabase<D> {
    database: D,
    dir: StoreDir,
}

/// A published store state.
struct State<D: Database> {
    /// The database's read view. Declared before `store`, so that it is dropped before the database closes.
    view: D::View,
    applied: Applied,
    store: Arc<OpenDatabase<D>>,
}

impl<D: Database> Wrapped<D> {
    /// Maximum key length in bytes that this storage engine accepts.
    pub const MAX_KEY_BYTES: usize = D::MAX_KEY_BYTES - TAG_BYTES;

    /// Opens the store in the directory `path`, or creates one.
    ///
    /// # Errors
    /// `Locked` if the store is open, `Foreign` if the directory has other files, `Corrupt` if the
    /// database is older than its last checkpoint, and the errors of disk and database.
    pub fn open(path: &Path) -> Result<Self> {
        Self::open_with(D::NAME, path, D::open)
    }

    /// Opens a store like [`Wrapped::open`], for a database that is known only at run time.
    pub(in crate::engines) fn open_with(
        name: &'static str,
        path: &Path,
        open: impl FnOnce(&Path) -> Fallible<D>,
    ) -> Result<Self> {
        const { assert!(Self::MAX_KEY_BYTES >= varve_types::MAX_STORED_KEY_BYTES) };
        let (dir, checkpoint) = StoreDir::open(name, path)?;
        let database = open(path).map_err(fault(&dir, "opening"))?;
        let store = Arc::new(OpenDatabase { database, dir });
        let state = Arc::new(State::newest(&store)?);
        if let Some(checkpoint) = &checkpoint {
            store.dir.verify(checkpoint, state.applied)?;
        }
        // If only the process crashed, part of the recovered state may still be unsynced in the
        // page cache.
        store.database.sync().map_err(store.fault("opening"))?;
        store.record(state.applied)?;
        Ok(Self {
            durable: Mutex::new((state.applied, Arc::downgrade(&state))),
            newest: Mutex::new(state),
            checkpoint: Mutex::new(()),
            writer: Mutex::new(()),
            poison: Poison::default(),
            held: HeldCount::default(),
            store,
        })
    }

    fn newest(&self) -> Arc<State<D>> {
        Arc::clone(&lock(&self.newest))
    }
}

impl<D: Database> OpenDatabase<D> {
    /// Records in the `CHECKPOINT` file that the database is durable up to `applied`.
    fn record(&self, applied: Applied) -> Result<()> {
        self.dir.write(&Checkpoint {
            applied,
            ..Checkpoint::default()
        })
    }

    fn fault(&self, action: &'static str) -> impl Fn(Box<dyn Error + Send + Sync>) -> BackendError {
        fault(&self.dir, action)
    }
}

/// Returns a function that converts the database's error during `action` into a `BackendError`.
fn fault(
    dir: &StoreDir,
    action: &'static str,
) -> impl Fn(Box<dyn Error + Send + Sync>) -> BackendError {
    let path = dir.path();
    move |error| match error.downcast::<BackendError>() {
        Ok(error) => *error,
        Err(error) => match error.downcast::<io::Error>() {
            Ok(source) if source.kind() == io::ErrorKind::InvalidData => {
                let what = format!("{action} {}: {source}", path.display());
                BackendError::corrupt(dir.engine(), what)
            }
            Ok(source) => io_error(action, path, *source),
            Err(error) => BackendError::Other {
                engine: dir.engine(),
                message: format!("{action} {}: {error}", path.display()),
            },
        },
    }
}

impl<D: Database> State<D> {
    fn newest(store: &Arc<OpenDatabase<D>>) -> Result<Self> {
        Self::of(store, store.database.view())
    }

    fn of(store: &Arc<OpenDatabase<D>>, view: Fallible<D::View>) -> Result<Self> {
        let view = view.map_err(store.fault("reading"))?;
        let value = view.get(APPLIED).map_err(store.fault("reading"))?;
        Ok(Self {
            applied: decode_applied(store.dir.engine(), value.as_deref())?,
            view,
            store: Arc::clone(store),
        })
    }
}

impl<D: Database> Read for State<D> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let key = TaggedKey::new(tree, key)?;
        if key.len() > D::MAX_KEY_BYTES {
            return Ok(None);
        }
        self.view.get(&key).map_err(self.store.fault("reading"))
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let Some(bounds) = tagged_bounds(tree, bounds, D::MAX_KEY_BYTES)? else {
            return Ok(());
        };
        let mut untag = |key: &[u8], value: &[u8]| visit(untagged(key), value);
        let scanned = self.view.scan(borrowed(&bounds), direction, &mut untag);
        scanned.map_err(self.store.fault("reading"))
    }
}

impl<D: Database> Snapshot for State<D> {
    fn applied(&self) -> Applied {
        self.applied
    }
}

impl<D: Database> Commit for Wrapped<D> {
    const MAX_TAGGED_KEY: usize = D::MAX_KEY_BYTES;

    fn commit(&self, mut changes: Changes, applied: Applied) -> Result<()> {
        self.poison.check()?;
        changes.insert(APPLIED.to_vec(), Some(encode_applied(applied).to_vec()));
        let written = self.store.database.write(changes);
        written.map_err(self.store.fault("publishing"))?;
        // If no new view can be taken, the changes are written but readers cannot see them. The
        // store is then poisoned, so that no later batch builds on the stale view.
        let state = State::newest(&self.store);
        let state = state.map_err(|error| self.poison.set(error))?;
        *lock(&self.newest) = Arc::new(state);
        Ok(())
    }
}

impl<D: Database> Backend for Wrapped<D> {
    fn name(&self) -> &'static str {
        self.store.dir.engine()
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(self.held.hold(self.newest())))
    }

    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        let writer = lock(&self.writer);
        self.poison.check()?;
        Ok(Box::new(OverlayBatch::new(self, self.newest(), writer)))
    }

    fn checkpoint(&self) -> Result<Applied> {
        let _running = lock(&self.checkpoint);
        self.poison.check()?;
        // A batch that is published during the sync may become durable too, but only the next
        // checkpoint records its log position.
        let newest = self.newest();
        let applied = newest.applied;
        let state = Arc::downgrade(&newest);
        // Release the view before the sync. If a later batch were published, the view would pin an
        // old state, and the sync could not free its space.
        drop(newest);
        if !lock(&self.durable).1.ptr_eq(&state) {
            let synced = self.store.database.sync();
            synced.map_err(|error| match self.store.fault("syncing")(error) {
                // A sync that failed on a full disk can be retried.
                error if error.is_no_space() => error,
                error => self.poison.set(error),
            })?;
            self.store.record(applied)?;
            *lock(&self.durable) = (applied, state);
        }
        Ok(applied)
    }

    fn durable(&self) -> Applied {
        lock(&self.durable).0
    }

    fn stats(&self) -> Stats {
        let file_bytes = self.store.dir.bytes();
        Stats {
            file_bytes,
            used_bytes: self.store.database.used_bytes().unwrap_or(file_bytes),
            readers: self.held.get(),
            ..Stats::default()
        }
    }

    fn scrub(&self) -> &dyn Scrub {
        self
    }

    fn check(&self) -> Result<CheckReport> {
        let state = self.newest();
        let mut keys = KeyCheck::default();
        let mut order = Ok(());
        let visit = &mut |key: &[u8], _: &[u8]| {
            order = keys.step(self.name(), key);
            break_if(order.is_err())
        };
        let scanned = state.view.scan(ALL_KEYS, Direction::Forward, visit);
        scanned.map_err(self.store.fault("checking"))?;
        order?;
        let count = state.view.count().map_err(self.store.fault("checking"))?;
        keys.end(self.name(), count.unwrap_or(keys.keys))?;
        Ok(CheckReport {
            pages: 0,
            entries: keys.entries,
        })
    }
}

impl<D: Database> Scrub for Wrapped<D> {
    fn scrub_snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        // Creating a view must not overlap with a write to the database.
        let writer = lock(&self.writer);
        let view = self.store.database.scrub_view();
        drop(writer);
        let state = match view {
            Some(view) => Arc::new(State::of(&self.store, view)?),
            None => self.newest(),
        };
        Ok(Some(Arc::new(self.held.hold(state))))
    }
}
