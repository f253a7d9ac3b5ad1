//! redb, with a commit of the default durability for each batch.

use std::path::Path;

use ::redb::{
    CompactionMode, Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition,
};
use varve_engine::backend::Settings;
use varve_harness::Result;

use super::interface::{BenchStore, Change, Reads, Snapshot, Store, cache_bytes, failed};

const TABLE: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("table");

struct Redb {
    database: Database,
}

pub(super) fn open(path: &Path, settings: &Settings) -> Result<Box<dyn BenchStore>> {
    settings
        .check_names("redb", &[Settings::CACHE_MIB])
        .map_err(failed("redb"))?;
    let cache_bytes = cache_bytes("redb", settings)?;
    std::fs::create_dir_all(path).map_err(failed("redb"))?;
    let mut builder = Database::builder();
    builder.set_cache_size(cache_bytes as usize);
    let database = builder.create(path.join("data.redb"));
    let database = database.map_err(failed("redb"))?;
    let txn = database.begin_write().map_err(failed("redb"))?;
    txn.open_table(TABLE).map_err(failed("redb"))?;
    txn.commit().map_err(failed("redb"))?;
    Ok(Box::new(Redb { database }))
}

impl BenchStore for Redb {
    fn commit(&self, changes: &[Change<'_>]) -> Result<()> {
        let txn = self.database.begin_write().map_err(failed("redb"))?;
        {
            let mut table = txn.open_table(TABLE).map_err(failed("redb"))?;
            for change in changes {
                match change.value {
                    Some(value) => drop(table.insert(change.key, value).map_err(failed("redb"))?),
                    None => drop(table.remove(change.key).map_err(failed("redb"))?),
                }
            }
        }
        txn.commit().map_err(failed("redb"))
    }
}

impl Store for Redb {
    fn durability(&self) -> &'static str {
        "commit synced"
    }

    fn write(&mut self, changes: &[Change<'_>]) -> Result<()> {
        self.commit(changes)
    }

    fn read(&self, reads: &mut Reads<'_>) -> Result<()> {
        let txn = self.database.begin_read().map_err(failed("redb"))?;
        let table = txn.open_table(TABLE).map_err(failed("redb"))?;
        reads(&RedbReader { table })
    }

    fn compact(&mut self) -> Result<Option<&'static str>> {
        while self
            .database
            .compact(CompactionMode::Maximum)
            .map_err(failed("redb"))?
        {}
        Ok(Some("compact(Maximum), offline"))
    }
}

struct RedbReader {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
}

impl Snapshot for RedbReader {
    fn get(&self, key: &[u8], found: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let value = self.table.get(key).map_err(failed("redb"))?;
        Ok(value.map(|value| found(value.value())).is_some())
    }

    fn scan(&self, from: &[u8], limit: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<()> {
        let range = self.table.range(from..).map_err(failed("redb"))?;
        for entry in range.take(limit) {
            let (key, value) = entry.map_err(failed("redb"))?;
            visit(key.value(), value.value());
        }
        Ok(())
    }
}
