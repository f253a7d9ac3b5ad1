//! Copies the readable keys of a damaged store into a new store, and names the others.
//!
//! Keys keep their revisions, versions and leases. The copy has no history: it is compacted at
//! the revision of its source.

use std::ops::ControlFlow;

use varve_types::{
    Action, Command, CompactionRequest, EventKind, EventRef, KeyRange, KeyValueRef,
    LeaseGrantRequest, MAX_LEASE_TTL,
};

use super::marks::marked_keys;
use super::unless_damaged;
use crate::backend::{ALL_KEYS, Applied, Direction, Listed, break_on_error};
use crate::layered::Loss;
use crate::mvcc::entries::{decode, has_fields, peek, scan};
use crate::mvcc::error::Result;
use crate::mvcc::keys::RESERVED;
use crate::mvcc::lease::{LeaseChange, split_entry};
use crate::mvcc::options::BatchOptions;
use crate::mvcc::store::Store;
use crate::mvcc::{LATEST, LEASES, META, long_keys};
use crate::tuning::{LOAD_BATCH_BYTES, LOAD_CHECKPOINT_BYTES};

impl Store {
    /// Returns the leases like [`View::leases`](crate::mvcc::View::leases), without those of
    /// damaged pages.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn readable_leases(&self) -> Result<Vec<LeaseChange>> {
        let view = self.view();
        let mut leases = Vec::new();
        let mut add = |key: &[u8]| {
            let (id, _) = split_entry(key)?;
            let ttl = unless_damaged(view.lease_ttl(id))?;
            leases.extend(ttl.map(|ttl| LeaseChange {
                id,
                ttl: ttl.or(Some(0)),
            }));
            Ok(ControlFlow::Continue(()))
        };
        let mut failed = Ok(());
        self.backend()
            .list_keys(LEASES, &mut |listed| match listed {
                Listed::Key(key) => break_on_error(add(key), &mut failed),
                Listed::Lost(_) => ControlFlow::Continue(()),
            })?;
        failed.map(|()| leases)
    }

    /// Copies all readable keys, their leases and the records of other layers into the new store
    /// `copy`, which gets the log position `applied`. Returns the losses. Holds the names of all
    /// keys in memory.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store), of either store.
    pub fn rescue(&self, copy: &mut Self, applied: Applied) -> Result<Vec<Loss>> {
        let mut losses = Vec::new();
        let keys = self.keys_by_revision(&mut losses)?;
        let mut revisions = keys.chunk_by(|one, next| one.0 == next.0).peekable();
        let mut unsaved_bytes = 0;
        let view = self.view();
        while revisions.peek().is_some() {
            let mut txn = copy.begin(BatchOptions::default())?;
            let mut bytes = 0;
            while bytes < LOAD_BATCH_BYTES
                && let Some(revision) = revisions.next()
            {
                for (_, key) in revision {
                    let import = |kv: KeyValueRef<'_>| {
                        bytes += kv.key.len() + kv.value.len();
                        txn.import(&event(EventKind::Put, kv), view.revision())
                    };
                    match unless_damaged(view.get(key, import))? {
                        Some(imported) => drop(imported.transpose()?),
                        None => losses.push(Loss::Key(key.clone())),
                    }
                }
            }
            txn.end_revision();
            txn.publish(applied)?;
            unsaved_bytes += bytes;
            if unsaved_bytes >= LOAD_CHECKPOINT_BYTES {
                copy.backend().checkpoint()?;
                unsaved_bytes = 0;
            }
        }
        self.rescue_the_rest(copy, applied, &mut losses)?;
        Ok(losses)
    }

    /// Returns the keys whose records can be read, each after the revision of its last change.
    fn keys_by_revision(&self, losses: &mut Vec<Loss>) -> Result<Vec<(i64, Vec<u8>)>> {
        let mut names = Vec::new();
        self.backend().list_keys(LATEST, &mut |listed| {
            match listed {
                Listed::Key(key) => names.push(key.to_vec()),
                Listed::Lost(span) => losses.push(Loss::Keys(span.clone())),
            }
            ControlFlow::Continue(())
        })?;
        let stored = self.backend().snapshot()?;
        if !self.is_trie_vacant && !long_keys::list(self.backend(), &*stored, LATEST, &mut names)? {
            losses.push(Loss::LongKeys);
        }
        let view = self.view();
        // A mark within a lost leaf tells nothing new, and may be a boundary instead of a key.
        let is_told = |key: &[u8]| {
            !long_keys::is_long(key)
                && (losses.iter()).any(|it| matches!(it, Loss::Keys(span) if span.contains(key)))
        };
        let marked = marked_keys(view.read(), KeyRange::From(b""))?;
        names.extend(marked.into_iter().filter(|key| !is_told(key)));
        names.sort_unstable();
        names.dedup();
        let mut keys = Vec::new();
        for key in names {
            let revision = peek(view.read(), LATEST, &key, has_fields).and_then(|found| {
                let record = found.as_ref().map(|it| decode(LATEST, &key, &it.bytes));
                Ok(record.transpose()?.map(|record| record.modified.main))
            });
            match unless_damaged(revision)? {
                Some(revision) => keys.extend(revision.map(|revision| (revision, key))),
                None => losses.push(Loss::Key(key)),
            }
        }
        keys.sort_unstable();
        Ok(keys)
    }

    /// Copies the leases and the records of other layers, and compacts the copy.
    fn rescue_the_rest(
        &self,
        copy: &mut Self,
        applied: Applied,
        losses: &mut Vec<Loss>,
    ) -> Result<()> {
        let view = self.view();
        let mut txn = copy.begin(BatchOptions::default())?;
        let grant = |id, ttl| Command::LeaseGrant(LeaseGrantRequest { id, ttl });
        for lease in self.readable_leases()? {
            txn.apply_silent(&grant(lease.id, lease.ttl.unwrap_or(0)))?;
        }
        for id in txn.missing_leases()? {
            txn.apply_silent(&grant(id, MAX_LEASE_TTL))?;
            losses.push(Loss::Lease(id));
        }
        scan(
            view.read(),
            META,
            ALL_KEYS,
            Direction::Forward,
            &mut |name, record| {
                if !name.starts_with(RESERVED) {
                    txn.put_meta(name, record)?;
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        let revision = view.revision();
        if txn.revision() < revision {
            // UNDO_LOG must end with the store's revision, so that deletes a key that does not exist.
            let mut key = b"\0rescue".to_vec();
            while matches!(view.get(&key, |_| ()), Ok(Some(()))) {
                key.push(0);
            }
            let kv = KeyValueRef {
                key: &key,
                mod_revision: revision,
                ..KeyValueRef::default()
            };
            txn.import(&event(EventKind::Delete, kv), revision)?;
            txn.end_revision();
        }
        txn.apply_silent(&Command::Compaction(CompactionRequest {
            revision,
            physical: false,
        }))?;
        txn.publish(applied).map(drop)
    }
}

fn event(kind: EventKind, kv: KeyValueRef<'_>) -> EventRef<'_> {
    EventRef {
        kind,
        kv,
        prev_kv: None,
        action: Action::Plain,
    }
}
