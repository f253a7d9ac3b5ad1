//! Imports keys and their history from another store, such as etcd's.
//!
//! The caller imports all changes in order, ends each batch with [`WriteTxn::end_revision`], and
//! then compacts. The other store may have removed compacted history. So changes at or below the
//! compacted revision need not follow from each other, but those above it must.

use std::ops::Bound;

use varve_types::{Action, EventKind, EventRef, KeyRange, KeyValueRef, PutRequest};

use super::entries::{decode, has_fields, peek};
use super::error::{MvccError, Result};
use super::lease::{is_stored, split_entry};
use super::record::{ChangeKind, LogEntry, NewVersion};
use super::reply::ReplyBudget;
use super::store::WriteTxn;
use super::usage::entry_bytes;
use super::write::{BatchWriter, Scratch, Special};
use super::{DEAD, LATEST, LEASED, UNDO_LOG};
use crate::backend::{Direction, first_key};

impl WriteTxn<'_> {
    /// Applies a change at the revision that it had in the other store. `compacted` is that store's
    /// compacted revision.
    ///
    /// Returns false if the change reveals a gap in the history after `compacted`. In that case,
    /// the caller must compact at the revision of this change or a later one.
    ///
    /// # Errors
    /// [`MvccError::Import`] if the change is invalid, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn import(&mut self, event: &EventRef<'_>, compacted: i64) -> Result<bool> {
        self.import_at(event, 0, compacted)
    }

    /// Like [`WriteTxn::import`], for a change whose zero-based sub-revision was `place`. A
    /// compaction in the other store may have removed the earlier changes of that revision. The
    /// sub-revision is part of the state hash, so passing it gives an import the same hash before
    /// and after that compaction.
    ///
    /// # Errors
    /// Returns the errors of [`WriteTxn::import`].
    pub fn import_at(&mut self, event: &EventRef<'_>, place: i32, compacted: i64) -> Result<bool> {
        let kv = &event.kv;
        if self.writer.wrote() && kv.mod_revision != self.revision() + 1 {
            self.end_revision();
        }
        let before = self.revision();
        check(event, before).map_err(|what| MvccError::Import {
            revision: kv.mod_revision,
            key: kv.key.to_vec(),
            what,
        })?;
        self.skip_revisions(kv.mod_revision - before - 1)?;
        if kv.mod_revision <= compacted {
            self.writer.changes = self.writer.changes.max(place.max(0).unsigned_abs());
        }
        let follows = match event.kind {
            EventKind::Put => self.writer.import_put(kv)?,
            EventKind::Delete => self.writer.import_deletion(kv.key)?,
        };
        let has_gap = kv.mod_revision > before.max(compacted) + 1;
        Ok(kv.mod_revision <= compacted || follows && !has_gap)
    }

    /// Completes the revision of the last imported change. The next batch must begin with a
    /// different revision.
    pub fn end_revision(&mut self) {
        self.writer.end_command();
    }

    /// Returns the leases that have keys but do not exist.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn missing_leases(&self) -> Result<Vec<i64>> {
        let batch = &*self.writer.batch;
        let mut missing = Vec::new();
        let mut next = Some(0_u64);
        while let Some(from) = next.take() {
            let first = from.to_be_bytes();
            let rest = (Bound::Included(&first[..]), Bound::Unbounded);
            if let Some(entry) = first_key(batch, LEASED, rest, Direction::Forward)? {
                let (id, _) = split_entry(&entry)?;
                if !is_stored(batch, id)? {
                    missing.push(id);
                }
                next = (id as u64).checked_add(1);
            }
        }
        Ok(missing)
    }
}

/// Fails with a reason if the change cannot follow revision `before`.
fn check(event: &EventRef<'_>, before: i64) -> std::result::Result<(), &'static str> {
    let kv = &event.kv;
    let is_put = event.kind == EventKind::Put;
    match () {
        () if kv.mod_revision <= before => Err("it is out of order"),
        () if kv.key.is_empty() => Err("the key is empty"),
        () if kv.key.len() > varve_types::MAX_LONG_KEY_BYTES => {
            Err("the key is too long for varve")
        }
        () if is_put && !(2..=kv.mod_revision).contains(&kv.create_revision) => {
            Err("invalid create revision")
        }
        () if is_put && kv.version < 1 => Err("invalid version"),
        () => Ok(()),
    }
}

impl BatchWriter<'_> {
    /// Returns create revision and version of a live key.
    fn life(&self, key: &[u8]) -> Result<Option<(i64, i64)>> {
        let Some(found) = peek(&*self.batch, LATEST, key, has_fields)? else {
            return Ok(None);
        };
        let record = decode(LATEST, key, &found.bytes)?;
        Ok(Some((record.create, record.version)))
    }

    /// Puts a key with its create revision and version. Returns whether they are consistent with
    /// the key's previous version.
    fn import_put(&mut self, kv: &KeyValueRef<'_>) -> Result<bool> {
        let life = (kv.create_revision, kv.version);
        let next = self
            .life(kv.key)?
            .map(|(create, version)| (create, version + 1));
        let put = PutRequest {
            lease: kv.lease,
            ..PutRequest::new(kv.key, kv.value)
        };
        let special = Special {
            life: Some(life),
            ..Special::default()
        };
        self.put_version(&put, special, &mut ReplyBudget::new(&self.state, false, 0))?;
        Ok(life == next.unwrap_or((kv.mod_revision, 1)))
    }

    /// Deletes a key, and returns whether it existed. The deletion is recorded as an event even if
    /// the key did not exist.
    fn import_deletion(&mut self, key: &[u8]) -> Result<bool> {
        let budget = &mut ReplyBudget::new(&self.state, false, 0);
        if self
            .delete_range(KeyRange::One(key), Action::Plain, false, budget)?
            .deleted
            > 0
        {
            return Ok(true);
        }
        self.settle(key)?;
        let modified = self.next_revision();
        let Scratch { record, change, .. } = &mut *self.scratch;
        record.clear();
        let tombstone = NewVersion {
            modified,
            live: None,
        };
        tombstone
            .encode(None, record)
            .ok_or_else(|| MvccError::damaged(DEAD, key, "invalid anchors"))?;
        let hash = self.state.hash;
        let mut usage = self.state.usage;
        usage.add_live(entry_bytes(key.len(), 0));
        usage.delete(key.len(), 0);
        LogEntry::start(
            ChangeKind::Delete,
            Action::Plain,
            hash,
            usage.history,
            key,
            change,
        );
        let log_key = modified.log_key();
        self.batch.put(DEAD, key, record)?;
        self.batch.put(UNDO_LOG, &log_key, change)?;
        let logged = log_key.len() + change.len();
        self.count_change(logged, hash, usage);
        Ok(false)
    }
}
