//! Runs the sequence of `varve-bench phases` on `Kv`, and prints its figures as JSON.
//!
//! The same source is compiled with the engines of both commits, so it uses only the calls of
//! release 0.3.0. It shows what an existing program notices when it updates the engine.
#![allow(clippy::needless_borrows_for_generic_args)]

#[path = "../../bench/src/random.rs"]
#[allow(dead_code, unreachable_pub)]
mod random;
#[path = "../../bench/src/commands/phases/sequence.rs"]
#[allow(dead_code, unexpected_cfgs)]
mod sequence;
#[path = "../../bench/src/host"]
#[allow(dead_code)]
mod host {
    pub(crate) mod size;
}

use std::path::Path;

use varve_engine::db::{self, Kv, Options, Table, WriteBatch};

use crate::sequence::{AnyResult, Contender, Key, RANGE_ENTRIES, Value};

const KEYS: u64 = 1_000_000;

fn main() -> AnyResult {
    let folder = tempfile::tempdir()?;
    let outcome = sequence::run::<Kv>(folder.path(), KEYS)?;
    println!("{}", serde_json::to_string(&outcome.figures)?);
    Ok(())
}

fn commit(kv: &Kv, work: impl FnOnce(&mut Table<'_>) -> db::Result<()>) -> AnyResult {
    let transaction = kv.begin_write()?;
    work(&mut transaction.open_table("")?)?;
    Ok(transaction.commit()?)
}

fn batch(entries: impl IntoIterator<Item = (Key, Value)>) -> db::Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    for (key, value) in entries {
        batch.put(&key, &value)?;
    }
    Ok(batch)
}

impl Contender for Kv {
    fn open(folder: &Path) -> AnyResult<Self> {
        Ok(Self::open(folder, Options::default())?)
    }

    fn insert(&self, mut entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        commit(self, |table| {
            entries.try_for_each(|(key, value)| table.put(&key, &value))
        })
    }

    fn insert_few(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        Ok(self.write(&batch(entries)?)?)
    }

    /// Submits all entries before it waits, which is the nearest that these calls have.
    fn insert_unsynced(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        let submitted = entries.map(|entry| self.submit(&batch([entry])?));
        for pending in Vec::from_iter(submitted) {
            pending?.wait()?;
        }
        Ok(())
    }

    fn append(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        Ok(self.load_sorted(entries).map(drop)?)
    }

    fn len(&self) -> AnyResult<u64> {
        Ok(self.snapshot()?.sums(..)?.entries)
    }

    fn get(&self, keys: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let snapshot = self.snapshot()?;
        for key in keys {
            see(&snapshot.get(&key)?.ok_or("a key is missing")?);
        }
        Ok(())
    }

    fn ranges(&self, starts: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let snapshot = self.snapshot()?;
        for entry in starts.flat_map(|start| snapshot.range(start..).take(RANGE_ENTRIES)) {
            see(&entry?.1);
        }
        Ok(())
    }

    fn remove(&self, mut keys: impl Iterator<Item = Key>) -> AnyResult {
        commit(self, |table| {
            keys.try_for_each(|key| table.delete(&key).map(drop))
        })
    }

    fn retain(&self, mut keep: impl FnMut() -> bool) -> AnyResult {
        let before = self.snapshot()?;
        commit(self, |table| {
            let mut unwanted = before.iter().filter(|entry| entry.is_err() || !keep());
            unwanted.try_for_each(|entry| table.delete(&entry?.0).map(drop))
        })
    }

    fn pop(&self, count: u64) -> AnyResult {
        commit(self, |table| {
            for _ in 0..count {
                let first = table.iter().next();
                let last = table.iter().next_back();
                for entry in first.into_iter().chain(last) {
                    table.delete(&entry?.0)?;
                }
            }
            Ok(())
        })
    }

    fn compact(self) -> AnyResult<Self> {
        self.vacuum()?;
        Ok(self)
    }

    /// Otherwise a build with a slow phase has time for a checkpoint in the background, and gains
    /// in the later phases, which reuse the freed pages.
    fn settle(&self) -> AnyResult {
        Ok(self.checkpoint()?)
    }
}
