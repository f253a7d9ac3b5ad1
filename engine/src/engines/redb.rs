//! The `redb` engine.
//!
//! Publishing is a commit with `Durability::None`. A checkpoint is an empty commit with
//! `Durability::Immediate`, which makes the earlier commits durable. After a crash redb returns to
//! the last checkpoint, and after a clean shutdown to the last batch. Checkpoints also save redb's
//! allocator state ("quick repair"), so that opening after a crash does not read the whole file.
//!
//! redb has one write slot for commits of both kinds, so publishing waits for the sync of
//! a running checkpoint. Open batches do not occupy the slot (see `adapter::overlay`).
//!
//! redb verifies page checksums when it repairs a file, but not when it reads one.
//! [`Backend::check`](crate::backend::Backend::check) verifies the order and number of keys.

use std::borrow::Cow;
use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;

use ::redb::{
    Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition,
};

use super::{Changes, Database, Fallible, View, Wrapped};
use crate::backend::{BackendError, Bounds, Direction, Settings, Visitor};

/// The name by which users select this storage engine (`--engine`).
pub const NAME: &str = Redb::NAME;

/// The longest key. redb itself allows gigabytes, but keys are held in memory.
pub const MAX_KEY_BYTES: usize = Wrapped::<Redb>::MAX_KEY_BYTES;

const DATA: &str = "store.redb";
const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("varve");

/// Default size of redb's page cache.
const CACHE_BYTES: u64 = 256 << 20;

/// A database of redb.
pub struct Redb(::redb::Database);

/// Converts an error of redb.
fn fault(error: impl Into<::redb::Error>) -> Box<dyn Error + Send + Sync> {
    match error.into() {
        ::redb::Error::Io(error) => error.into(),
        ::redb::Error::Corrupted(what) => BackendError::corrupt(NAME, what).into(),
        ::redb::Error::PreviousIo => {
            BackendError::Latched("an earlier read, write or sync failed".to_owned()).into()
        }
        error => error.into(),
    }
}

impl Database for Redb {
    const NAME: &'static str = crate::backend::names::REDB;
    const MAX_KEY_BYTES: usize = (1 << 20) + 1;
    const SETTINGS: &'static [&'static str] = &[Settings::CACHE_MIB];
    type View = ReadOnlyTable<&'static [u8], &'static [u8]>;

    fn open(folder: &Path) -> Fallible<Self> {
        Self::open_with_settings(folder, &Settings::default())
    }

    fn open_with_settings(folder: &Path, settings: &Settings) -> Fallible<Self> {
        let cache_bytes = settings.cache_bytes()?.unwrap_or(CACHE_BYTES);
        let mut builder = ::redb::Database::builder();
        builder.set_cache_size(cache_bytes as usize);
        let database = builder.create(folder.join(DATA)).map_err(fault)?;
        let transaction = database.begin_write().map_err(fault)?;
        transaction.open_table(TABLE).map_err(fault)?;
        transaction.commit().map_err(fault)?;
        Ok(Self(database))
    }

    fn view(&self) -> Fallible<Self::View> {
        let transaction = self.0.begin_read().map_err(fault)?;
        transaction.open_table(TABLE).map_err(fault)
    }

    fn write(&self, changes: Changes) -> Fallible<()> {
        let mut transaction = self.0.begin_write().map_err(fault)?;
        transaction
            .set_durability(Durability::None)
            .map_err(fault)?;
        let mut table = transaction.open_table(TABLE).map_err(fault)?;
        for (key, change) in &changes {
            let changed = match change {
                Some(value) => table.insert(key.as_slice(), value.as_slice()),
                None => table.remove(key.as_slice()),
            };
            changed.map_err(fault)?;
        }
        drop(table);
        transaction.commit().map_err(fault)
    }

    fn sync(&self) -> Fallible<()> {
        let mut transaction = self.0.begin_write().map_err(fault)?;
        transaction.set_quick_repair(true);
        transaction.commit().map_err(fault)
    }
}

impl View for ReadOnlyTable<&'static [u8], &'static [u8]> {
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>> {
        let value = ReadableTable::get(self, key).map_err(fault)?;
        // redb lends a value as long as its guard exists, which a `Cow` cannot hold.
        Ok(value.map(|value| Cow::Owned(value.value().to_vec())))
    }

    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Fallible<()> {
        let mut range = self.range(bounds).map_err(fault)?;
        let mut next = || match direction {
            Direction::Forward => range.next(),
            Direction::Backward => range.next_back(),
        };
        while let Some(entry) = next() {
            let (key, value) = entry.map_err(fault)?;
            if let ControlFlow::Break(()) = visit(key.value(), value.value()) {
                break;
            }
        }
        Ok(())
    }

    fn count(&self) -> Fallible<Option<u64>> {
        self.len().map(Some).map_err(fault)
    }
}
