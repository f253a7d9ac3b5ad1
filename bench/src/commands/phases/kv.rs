//! Varve's `Kv`, with the default options.

use std::path::Path;

use varve_engine::backend::Direction;
use varve_engine::db::{self, Kv, Options, Table, Transaction, WriteBatch};

use super::sequence::{AnyResult, Contender, Key, RANGE_ENTRIES, Value};

fn change(
    kv: &Kv,
    work: impl FnOnce(&mut Table<'_>) -> db::Result<()>,
) -> AnyResult<Transaction<'_>> {
    let transaction = kv.begin_write()?;
    work(&mut transaction.open_table("")?)?;
    Ok(transaction)
}

impl Contender for Kv {
    fn open(folder: &Path) -> AnyResult<Self> {
        Ok(Self::open(folder, Options::default())?)
    }

    fn insert(&self, mut entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        let put = |table: &mut Table<'_>| entries.try_for_each(|it| table.put(it.0, it.1));
        Ok(change(self, put)?.commit()?)
    }

    fn insert_few(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        let mut batch = WriteBatch::new();
        for (key, value) in entries {
            batch.put(key, value)?;
        }
        Ok(self.write(&batch)?)
    }

    fn insert_unsynced(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        for (key, value) in entries {
            change(self, |table| table.put(key, value))?.commit_unsynced()?;
        }
        Ok(())
    }

    fn append(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        self.load_sorted(entries)?;
        Ok(())
    }

    fn len(&self) -> AnyResult<u64> {
        Ok(self.snapshot()?.len()?)
    }

    fn get(&self, keys: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let snapshot = self.snapshot()?;
        for key in keys {
            see(&snapshot.get(key)?.ok_or("a key is missing")?);
        }
        Ok(())
    }

    fn ranges(&self, starts: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let snapshot = self.snapshot()?;
        for start in starts {
            let mut cursor = snapshot.range(start..);
            for _ in 0..RANGE_ENTRIES {
                if let Some((_, value)) = cursor.step(Direction::Forward)? {
                    see(value);
                }
            }
        }
        Ok(())
    }

    fn remove(&self, mut keys: impl Iterator<Item = Key>) -> AnyResult {
        let delete = |table: &mut Table<'_>| keys.try_for_each(|key| table.delete(key).map(drop));
        Ok(change(self, delete)?.commit()?)
    }

    fn retain(&self, mut keep: impl FnMut() -> bool) -> AnyResult {
        Ok(change(self, |table| table.retain(|_, _| keep()))?.commit()?)
    }

    fn pop(&self, count: u64) -> AnyResult {
        let pop = |table: &mut Table<'_>| {
            for _ in 0..count {
                table.pop_first()?;
                table.pop_last()?;
            }
            Ok(())
        };
        Ok(change(self, pop)?.commit()?)
    }

    fn close(self) -> AnyResult {
        Ok(Self::close(self)?)
    }

    fn compact(self) -> AnyResult<Self> {
        self.vacuum()?;
        Ok(self)
    }
}
