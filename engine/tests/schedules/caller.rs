//! A simulated application thread. It makes random public calls, and compares the answers with the
//! model.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::MutexGuard;

use shuttle::thread::yield_now;
use varve_engine::backend::Unerased;
use varve_engine::db::{Db, Kv, Result};
use varve_engine::disk::sim::Rng;
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_engine::types::ApiError;

use crate::coverage;
use crate::model::{Change, key};
use crate::store::{DIRECTORY, Reader, Store, Wait};
use crate::world::{History, World};

/// Number of calls that each caller makes.
const CALLS: usize = 40;

pub(crate) struct Caller<'w> {
    world: &'w World,
    number: usize,
    random: Rng,
    /// The submitted batches that are not acknowledged yet.
    pending: VecDeque<Wait>,
    /// The number of commits without a sync after the last acknowledged state. They precede `pending`.
    unsynced: usize,
    /// The revision of each acknowledged state of a `Db` but the first.
    revisions: Vec<i64>,
}

impl<'w> Caller<'w> {
    pub(crate) fn new(world: &'w World, number: usize, random: Rng) -> Self {
        Self {
            world,
            number,
            random,
            pending: VecDeque::new(),
            unsynced: 0,
            revisions: Vec::new(),
        }
    }

    pub(crate) fn run(mut self) {
        for _ in 0..CALLS {
            match self.random.below(50) {
                0 => self.reopen(),
                1 => self.lose_power(),
                2..=5 => self.pause(),
                _ => {
                    let store = self.world.store.read().unwrap();
                    self.call(store.as_ref().unwrap());
                }
            }
        }
        self.await_pending();
    }

    /// Makes one call, or a few while a reader is open.
    fn call(&mut self, store: &Store) {
        if self.random.chance(85) {
            return self.call_once(store);
        }
        self.await_pending();
        let reader = store.reader(self.number, 0);
        let state = self.newest();
        for _ in 0..=self.random.below(5) {
            self.call_once(store);
        }
        self.verify("a held reader", reader, state);
    }

    fn call_once(&mut self, store: &Store) {
        match (self.random.below(100), store) {
            (0..15, Store::Kv(kv)) => self.transact(kv, false),
            (0..40, _) => self.write(store),
            (40..50, _) => self.submit(store),
            (50..58, _) => self.read(store),
            (58..66, _) => self.upkeep("vacuum", || unless_read(store.vacuum())),
            (66..74, _) => self.upkeep("checkpoint", || store.checkpoint()),
            (74..78, _) => self.upkeep("check", || store.check()),
            (78..80, _) => self.backup(store),
            (80..83, _) if self.world.may_fill_up => self.fill_disk(),
            (..95, Store::Db(db)) => self.compact(db),
            (_, Store::Db(_)) => self.read_history(store),
            (..95, Store::Kv(kv)) => self.transact(kv, true),
            (_, Store::Kv(kv)) => self.load(store, kv),
        }
    }

    fn history(&self) -> MutexGuard<'w, History> {
        self.world.histories[self.number].lock().unwrap()
    }

    fn newest(&self) -> usize {
        self.history().states.len() - 1
    }

    /// Adds the state after `change` to the history. Returns the number of the change.
    fn expect(&self, change: &Change) -> u64 {
        let states = &mut self.history().states;
        let number = states.len() as u64;
        states.push(states[states.len() - 1].after(change, number));
        number
    }

    fn acknowledge(&mut self, revision: i64) {
        self.revisions.push(revision);
        self.note_sync();
        self.history().acknowledged += 1;
    }

    /// Notes that the commits without a sync have become durable.
    fn note_sync(&mut self) {
        self.history().acknowledged += std::mem::take(&mut self.unsynced);
    }

    fn await_pending(&mut self) {
        while let Some(wait) = self.pending.pop_front() {
            self.acknowledge(wait().expect("a write"));
        }
    }

    fn verify(&self, what: &str, reader: Reader, state: usize) {
        let found: Vec<_> = reader.map(|entry| entry.expect(what)).collect();
        self.world.verify(what, self.number, state..=state, &found);
    }

    /// Returns whether a call has succeeded. Panics on any error except a full disk.
    fn has_succeeded(&self, what: &str, result: Result<()>) -> bool {
        match result {
            Ok(()) => true,
            Err(error) if error.is_no_space() && self.world.may_fill_up => false,
            Err(error) => panic!("{what}: {error}"),
        }
    }

    fn submit(&mut self, store: &Store) {
        coverage::call("write");
        let change = Change::random(&mut self.random);
        let batch = change.batch(self.number, self.expect(&change));
        let wait = store.submit(&batch).expect("a submission");
        self.pending.push_back(wait);
    }

    fn write(&mut self, store: &Store) {
        coverage::call("write");
        let change = Change::random(&mut self.random);
        let batch = change.batch(self.number, self.expect(&change));
        let revision = store.write(&batch).expect("a write");
        self.await_pending();
        self.acknowledge(revision);
    }

    fn read(&mut self, store: &Store) {
        coverage::call("read");
        let first = self.history().acknowledged + self.unsynced;
        let found = store.entries(self.number);
        let allowed = first..=self.newest();
        self.world.verify("a read", self.number, allowed, &found);
    }

    fn read_history(&mut self, store: &Store) {
        let index = self.random.below(1 + self.revisions.len() as u64) as usize;
        let Some(revision) = self.revisions.get(index) else {
            return;
        };
        let mut reader = store.reader(self.number, *revision).peekable();
        let is_compacted =
            matches!(reader.peek(), Some(Err(error)) if error.api() == Some(ApiError::Compacted));
        if !is_compacted {
            self.verify("a read of the history", Box::new(reader), index + 1);
        }
    }

    fn upkeep(&self, what: &'static str, call: impl FnOnce() -> Result<()>) {
        coverage::call(what);
        self.has_succeeded(what, call());
    }

    fn compact(&self, db: &Db) {
        coverage::call("compact");
        if let Err(error) = db.compact(db.revision()) {
            assert_eq!(error.api(), Some(ApiError::Compacted), "{error}");
        }
    }

    /// Commits or drops a transaction. A few are too large for the log, so that a checkpoint commits them.
    fn transact(&mut self, kv: &Kv, is_synced: bool) {
        coverage::call("transaction");
        let change = Change::random(&mut self.random);
        let is_large = self.random.chance(15) && !self.world.may_fill_up;
        let transaction = kv.begin_write().expect("a transaction");
        let mut table = transaction.open_table("").unwrap();
        let mut apply = || -> Result<()> {
            for (key, value) in change.entries(self.number, self.newest() as u64 + 1) {
                table.put(&key, &value)?;
            }
            for number in change.deleted() {
                table.delete(&key(self.number, number))?;
            }
            for _ in 0..if is_large { 1_200 } else { 0 } {
                table.put(&[b'x'; 1_900], b"")?;
                table.delete(&[b'x'; 1_900])?;
            }
            Ok(())
        };
        if self.has_succeeded("a transaction", apply()) && self.random.chance(80) {
            self.expect(&change);
            self.await_pending();
            if is_synced {
                transaction.commit().expect("a commit");
                self.acknowledge(0);
            } else {
                transaction.commit_unsynced().expect("a commit");
                self.unsynced += 1;
            }
        }
    }

    /// Loads a few entries, which the store publishes together. A batch is often still in flight, or a commit
    /// is not logged yet.
    fn load(&mut self, store: &Store, kv: &Kv) {
        let change = Change::random(&mut self.random);
        if matches!(change, Change::Put(..)) && !self.world.may_fill_up {
            if self.random.chance(50) {
                self.submit(store);
            } else {
                self.transact(kv, false);
            }
            coverage::call("load");
            let entries = change.entries(self.number, self.expect(&change));
            kv.load_sorted(entries).expect("a load");
            self.await_pending();
            self.acknowledge(0);
        }
    }

    fn backup(&self, store: &Store) {
        coverage::call("backup");
        self.world.take_image("a backup", || {
            let parent = tempfile::tempdir().unwrap();
            let path = parent.path().join("backup");
            store.backup(&path).expect("a backup");
            let disk = SimDisk::new();
            copy_directory(&path, &disk, Path::new(DIRECTORY));
            disk
        });
    }

    /// Closes or drops the store, and opens it again.
    fn reopen(&mut self) {
        let mut store = self.world.store.write().unwrap();
        coverage::call("close");
        let closing = store.take().unwrap();
        if self.random.chance(70) {
            closing.close().expect("a close");
        } else {
            drop(closing);
        }
        self.note_sync();
        *store = Some(self.world.open(&self.world.disk));
    }

    fn lose_power(&mut self) {
        coverage::call("power loss");
        let seed = self.random.below(8);
        let crash = || self.world.disk.crash_now(seed);
        self.world.take_image("a power loss", crash);
    }

    /// Leaves the store to its background threads and to the other callers.
    fn pause(&mut self) {
        for _ in 0..self.random.below(300) {
            yield_now();
        }
    }

    fn fill_disk(&mut self) {
        coverage::call("full disk");
        let disk = &self.world.disk;
        disk.set_capacity(Some(disk.used_bytes()));
        self.pause();
        disk.set_capacity(None);
    }
}

/// Copies a real directory to the simulated disk.
fn copy_directory(from: &Path, disk: &SimDisk, to: &Path) {
    disk.create_dir(to).unwrap();
    for entry in from.read_dir().unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), disk, &target);
        } else {
            let content = std::fs::read(entry.path()).unwrap();
            let file = disk.open(&target, OpenMode::CreateNew).unwrap();
            file.write_at(&content, 0).unwrap();
        }
    }
}

/// Passes the result of a vacuum, unless it could not erase the state of a reader. Any caller may
/// hold one for long.
fn unless_read(vacuumed: Result<()>) -> Result<()> {
    match vacuumed {
        Err(error) if error.to_string().ends_with(&Unerased::Reader.to_string()) => Ok(()),
        vacuumed => vacuumed,
    }
}
