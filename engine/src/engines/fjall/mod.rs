//! The `fjall` engine: a log-structured merge tree.
//!
//! Publishing is a batch of fjall without a sync, which goes to fjall's journal and
//! memtable. A checkpoint syncs the journal. All trees share one keyspace (see
//! `adapter::tagged`), so a flushed memtable always holds whole batches. After a crash
//! the store is therefore in some published state at or after the last checkpoint,
//! however much of the unsynced journal is lost. fjall cannot open every journal that a
//! power loss leaves behind, so `journal` first cuts off a torn end.
//!
//! fjall's journal has one lock, so publishing waits for the sync of a running checkpoint.

mod journal;

use std::borrow::Cow;
use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;

use ::fjall::{Keyspace, KeyspaceCreateOptions, PersistMode, Readable};

use super::{Changes, Database, Fallible, View, Wrapped};
use crate::backend::{BackendError, Bounds, Direction, Settings, Visitor};

/// The name by which users select this storage engine (`--engine`).
pub const NAME: &str = Fjall::NAME;

/// Maximum key length in bytes that this storage engine accepts.
pub const MAX_KEY_BYTES: usize = Wrapped::<Fjall>::MAX_KEY_BYTES;

const DATA: &str = "data";
const KEYSPACE: &str = "varve";

/// Default size of fjall's block cache.
const CACHE_BYTES: u64 = 256 << 20;

/// A database of fjall.
pub struct Fjall {
    keyspace: Keyspace,
    database: ::fjall::Database,
    cut: journal::Cut,
}

impl Drop for Fjall {
    /// Empties the buffer of the journal. fjall leaves that to the last thread that holds the journal, which
    /// may be a worker that exits only after the store has been opened again.
    fn drop(&mut self) {
        // Nothing after the last checkpoint is promised to survive.
        let _ = self.database.persist(PersistMode::Buffer);
    }
}

/// A snapshot of fjall.
pub struct FjallView {
    snapshot: ::fjall::Snapshot,
    keyspace: Keyspace,
}

/// Converts an error of fjall.
fn fault(error: ::fjall::Error) -> Box<dyn Error + Send + Sync> {
    match error {
        ::fjall::Error::Io(error) | ::fjall::Error::Storage(::fjall::LsmError::Io(error)) => {
            error.into()
        }
        ::fjall::Error::Storage(
            error @ (::fjall::LsmError::ChecksumMismatch { .. }
            | ::fjall::LsmError::InvalidHeader(_)
            | ::fjall::LsmError::InvalidTag(_)
            | ::fjall::LsmError::InvalidTrailer),
        ) => BackendError::corrupt(NAME, error.to_string()).into(),
        ::fjall::Error::Poisoned => {
            BackendError::Latched("an earlier write or sync of fjall failed".to_owned()).into()
        }
        error => error.into(),
    }
}

impl Database for Fjall {
    const NAME: &'static str = crate::backend::names::FJALL;
    const MAX_KEY_BYTES: usize = u16::MAX as usize;
    const SETTINGS: &'static [&'static str] = &[Settings::CACHE_MIB];
    type View = FjallView;

    fn open(folder: &Path) -> Fallible<Self> {
        Self::open_with_settings(folder, &Settings::default())
    }

    fn open_with_settings(folder: &Path, settings: &Settings) -> Fallible<Self> {
        let cache_bytes = settings.cache_bytes()?.unwrap_or(CACHE_BYTES);
        let data = folder.join(DATA);
        let cut = journal::repair(&data, folder)?;
        let database = ::fjall::Database::builder(&data).cache_size(cache_bytes);
        let database = database.open().map_err(fault)?;
        let keyspace = database.keyspace(KEYSPACE, KeyspaceCreateOptions::default);
        Ok(Self {
            keyspace: keyspace.map_err(fault)?,
            database,
            cut,
        })
    }

    fn view(&self) -> Fallible<Self::View> {
        Ok(FjallView {
            snapshot: self.database.snapshot(),
            keyspace: self.keyspace.clone(),
        })
    }

    fn write(&self, changes: Changes) -> Fallible<()> {
        let database = self.database.clone();
        let mut batch = ::fjall::OwnedWriteBatch::with_capacity(database, changes.len());
        for (key, change) in changes {
            match change {
                Some(value) => batch.insert(&self.keyspace, key, value),
                None => batch.remove(&self.keyspace, key),
            }
        }
        batch.commit().map_err(fault)
    }

    fn sync(&self) -> Fallible<()> {
        self.database.persist(PersistMode::SyncAll).map_err(fault)?;
        self.cut.delete_copy();
        Ok(())
    }

    /// Returns the size of the tables, including overwritten entries that are not compacted yet.
    /// The other files are the journal.
    fn used_bytes(&self) -> Option<u64> {
        Some(self.keyspace.disk_space())
    }
}

impl View for FjallView {
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>> {
        let value = self.snapshot.get(&self.keyspace, key).map_err(fault)?;
        // fjall returns a reference-counted value, which a `Cow` cannot hold.
        Ok(value.map(|value| Cow::Owned(value.to_vec())))
    }

    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Fallible<()> {
        let mut range = self.snapshot.range::<&[u8], _>(&self.keyspace, bounds);
        let mut next = || match direction {
            Direction::Forward => range.next(),
            Direction::Backward => range.next_back(),
        };
        while let Some(entry) = next() {
            let (key, value) = entry.into_inner().map_err(fault)?;
            if let ControlFlow::Break(()) = visit(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_store_has_its_last_batch_in_the_journal_although_a_thread_of_fjall_lingers() {
        let folder = tempfile::tempdir().unwrap();
        let store = Fjall::open(folder.path()).unwrap();
        let change = (b"key".to_vec(), Some(b"the last value".to_vec()));
        store.write(Changes::from([change])).unwrap();
        let _lingering = store.database.clone();
        drop(store);
        let journal = std::fs::read(folder.path().join(DATA).join("0.jnl")).unwrap();
        let start = &journal[..journal.len().min(4096)];
        assert!(start.windows(14).any(|bytes| bytes == b"the last value"));
    }
}
