//! [`Transaction`]: changes of a [`Kv`] that are read before they are committed.
//!
//! A transaction changes an open batch of the storage engine, which answers its reads, and notes
//! the same changes in a [`WriteBatch`]. Its size decides how it commits:
//!
//! | the changes | commit |
//! |---|---|
//! | fit into a record of the log | the engine's batch is dropped, and the record is written like any other |
//! | are larger | the engine's batch is published, and a checkpoint makes it durable |
//!
//! Invariants:
//! 1. From the begin to the end of the commit, no other write is in flight. So transactions are
//!    serializable, and the log has no batch that follows an unfinished checkpoint of one.
//! 2. Readers get the state before a large transaction until its checkpoint is durable.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError, RwLockWriteGuard};

use varve_types::{Command, DeleteRangeRequest, KeyRange, PutRequest};

use super::batch::{WriteBatch, check_value, ends};
use super::error::Result;
use super::kv::Kv;
use super::table::{OwnedEntry, Prefix};
use crate::backend::{Batch, TreeId};

/// The one write transaction of a [`Kv`]: see [`Kv::begin_write`]. Dropping it undoes its changes.
#[must_use = "the changes are lost without `commit`"]
pub struct Transaction<'k> {
    kv: &'k Kv,
    batch: Box<dyn Batch + 'k>,
    /// The changes for the log, or the reason why they do not fit.
    record: Result<WriteBatch>,
    /// The last field, because it must be released last.
    _turn: RwLockWriteGuard<'k, ()>,
}

impl<'k> Transaction<'k> {
    pub(super) fn begin(kv: &'k Kv) -> Result<Self> {
        let turn = kv.turn.write().unwrap_or_else(PoisonError::into_inner);
        let gate = kv.store.gate();
        gate.drain()?;
        Ok(Self {
            kv,
            batch: gate.backend().begin()?,
            record: Ok(WriteBatch::new()),
            _turn: turn,
        })
    }

    /// Returns the table `name`, which is empty if it is new. The name `""` stands for the table
    /// of [`Kv::put`]. This costs nothing, so open a table again to return to it.
    ///
    /// Fails if the name has more than 64 bytes.
    pub fn open_table(&mut self, name: &str) -> Result<Table<'_>> {
        Ok(Table {
            prefix: Prefix::of(name)?,
            batch: &mut *self.batch,
            record: &mut self.record,
        })
    }

    /// Makes all changes durable and visible together.
    ///
    /// After an error of the disk, the next open finds all of them or none. Above 4 MiB of changes,
    /// a full disk is such an error too, and the engine `memory` refuses the commit with
    /// [`super::DbError::BatchTooLarge`].
    pub fn commit(self) -> Result<()> {
        let gate = self.kv.store.gate();
        match self.record {
            Ok(record) if record.is_empty() => Ok(()),
            Ok(record) => {
                drop(self.batch);
                gate.submit(&record, false)?.wait()
            }
            Err(too_large) if !gate.releases_log() => Err(too_large),
            Err(_) => {
                let before = gate.backend().snapshot()?;
                let applied = before.applied();
                self.kv.before_commit.store(Some(Arc::new(before)));
                let published = self.batch.publish(applied);
                if published.is_ok() {
                    // No write may build on changes that a crash would undo.
                    let checkpoint = gate.checkpoint();
                    checkpoint.inspect_err(|error| gate.stop(&error.to_string()))?;
                }
                self.kv.before_commit.store(None);
                Ok(published?)
            }
        }
    }
}

/// A table in a [`Transaction`]. Its reads see the transaction's changes.
pub struct Table<'t> {
    prefix: Prefix,
    batch: &'t mut dyn Batch,
    record: &'t mut Result<WriteBatch>,
}

impl Table<'_> {
    /// Returns the value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = self.batch.get(self.prefix.tree(), &self.prefix.key(key))?;
        Ok(value.map(Cow::into_owned))
    }

    /// Returns all keys and values, as [`super::KvSnapshot::iter`].
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<OwnedEntry>> {
        self.range(KeyRange::From(b""))
    }

    /// Returns the keys and values of `range`, as [`super::KvSnapshot::range`].
    pub fn range<'s>(
        &'s self,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = Result<OwnedEntry>> + use<'s> {
        let batch: &'s dyn Batch = self.batch;
        self.prefix.span(range).entries(batch)
    }

    /// Sets `key` to `value`. Fails if the key is empty, if it has more than 1,920 bytes together
    /// with the table's name, or if the value is too long for the engine.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.prefix.check(key)?;
        let (tree, key) = (self.prefix.tree(), &*self.prefix.key(key));
        self.batch.put(tree, key, value)?;
        if let Err(too_large) = check_value(key, value) {
            *self.record = Err(too_large);
        }
        let put = PutRequest {
            key,
            value,
            ..PutRequest::default()
        };
        self.note(tree, &Command::Put(put));
        Ok(())
    }

    /// Removes `key`, and returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool> {
        let (tree, key) = (self.prefix.tree(), &*self.prefix.key(key));
        let existed = self.batch.delete(tree, key)?;
        if existed {
            self.note_deletion(tree, KeyRange::One(key));
        }
        Ok(existed)
    }

    /// Removes the keys of `range`, and returns their number. `KeyRange::From(b"")` removes the
    /// table.
    pub fn delete_range(&mut self, range: KeyRange<'_>) -> Result<u64> {
        let span = self.prefix.span(range);
        let count = self.batch.delete_range(span.tree, span.range().bounds())?;
        if count > 0 {
            self.note_deletion(span.tree, span.range());
        }
        Ok(count)
    }

    fn note_deletion(&mut self, tree: TreeId, range: KeyRange<'_>) {
        let (key, range_end) = ends(range);
        let delete = DeleteRangeRequest {
            key,
            range_end,
            ..DeleteRangeRequest::default()
        };
        self.note(tree, &Command::DeleteRange(delete));
    }

    /// Adds a change to the record, as long as that fits into the log.
    fn note(&mut self, tree: TreeId, command: &Command<'_>) {
        if let Ok(record) = self.record
            && let Err(too_large) = record.push_for(tree, command)
        {
            *self.record = Err(too_large);
        }
    }
}
