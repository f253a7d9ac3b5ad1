//! redb.

use std::ops::Bound;
use std::path::Path;

use ::redb::{
    CompactionMode, Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, TableDefinition,
};

use super::sequence::{AnyResult, CACHE_BYTES, Contender, Key, RANGE_ENTRIES, Value};

type Bytes = &'static [u8];
type Table<'t> = ::redb::Table<'t, Bytes, Bytes>;

const TABLE: TableDefinition<'static, Bytes, Bytes> = TableDefinition::new("table");

pub(super) struct Redb(Database);

impl Redb {
    fn commit(
        &self,
        durability: Durability,
        work: impl FnOnce(&mut Table<'_>) -> AnyResult,
    ) -> AnyResult {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(durability)?;
        work(&mut transaction.open_table(TABLE)?)?;
        Ok(transaction.commit()?)
    }

    fn snapshot(&self) -> AnyResult<ReadOnlyTable<Bytes, Bytes>> {
        Ok(self.0.begin_read()?.open_table(TABLE)?)
    }
}

fn put(table: &mut Table<'_>, (key, value): (Key, Value)) -> AnyResult {
    table.insert(&key[..], &value[..])?;
    Ok(())
}

impl Contender for Redb {
    fn open(folder: &Path) -> AnyResult<Self> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES);
        Ok(Self(builder.create(folder.join("data.redb"))?))
    }

    fn insert(&self, mut entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        self.commit(Durability::Immediate, |table| {
            entries.try_for_each(|entry| put(table, entry))
        })
    }

    fn insert_unsynced(&self, mut entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        entries.try_for_each(|entry| self.commit(Durability::None, |table| put(table, entry)))
    }

    fn append(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        self.commit(Durability::Immediate, |table| {
            let mut cursor = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
            for (key, value) in entries {
                cursor.insert_before(&key[..], &value[..])?;
            }
            Ok(cursor.close()?)
        })
    }

    fn len(&self) -> AnyResult<u64> {
        Ok(self.snapshot()?.len()?)
    }

    fn get(&self, keys: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let table = self.snapshot()?;
        for key in keys {
            let value = table.get(&key[..])?;
            see(value.ok_or("a key is missing")?.value());
        }
        Ok(())
    }

    fn ranges(&self, starts: impl Iterator<Item = Key>, mut see: impl FnMut(&[u8])) -> AnyResult {
        let table = self.snapshot()?;
        for start in starts {
            for entry in table.range(&start[..]..)?.take(RANGE_ENTRIES) {
                see(entry?.1.value());
            }
        }
        Ok(())
    }

    fn remove(&self, keys: impl Iterator<Item = Key>) -> AnyResult {
        self.commit(Durability::Immediate, |table| {
            for key in keys {
                table.remove(&key[..])?;
            }
            Ok(())
        })
    }

    fn retain(&self, mut keep: impl FnMut() -> bool) -> AnyResult {
        self.commit(Durability::Immediate, |table| {
            Ok(table.retain(|_, _| keep())?)
        })
    }

    fn pop(&self, count: u64) -> AnyResult {
        self.commit(Durability::Immediate, |table| {
            for _ in 0..count {
                table.pop_first()?;
                table.pop_last()?;
            }
            Ok(())
        })
    }

    fn compact(mut self) -> AnyResult<Self> {
        self.0.compact(CompactionMode::Maximum)?;
        Ok(self)
    }
}
