//! The deletion of a single key: encodes its tombstone and its undo-log entry.

use varve_types::Action;

use crate::backend::{Keep, Peek};
use crate::layered::Put;
use crate::mvcc::entries::decode;
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::hash::known_hash;
use crate::mvcc::keys::Revision;
use crate::mvcc::layers::StoredBatch;
use crate::mvcc::record::{ChangeKind, LogEntry, NewVersion, VersionRecord};
use crate::mvcc::usage::Usage;
use crate::mvcc::{LATEST, UNDO_LOG};

/// The record at the end of a deletion's entry in UNDO_LOG.
#[derive(Clone, Copy)]
pub(super) struct Undo {
    /// The bytes of the record that the entry in memory has.
    read: usize,
    length: usize,
}

impl Undo {
    /// Puts the entry `change` of the deletion of `key`. The caller then removes `key` from LATEST.
    pub(super) fn put(
        self,
        batch: &mut StoredBatch<'_>,
        key: &[u8],
        log_key: &[u8],
        change: &[u8],
    ) -> Result<()> {
        let Self { read, length } = self;
        if read < length || batch.keeps_without_copy(length) {
            let keep = Keep {
                tree: UNDO_LOG,
                key: log_key,
                head: &change[..change.len() - read],
            };
            batch.put_with(LATEST, key, &[], Put::Keeping(keep))?;
        } else {
            batch.put_with(UNDO_LOG, log_key, change, Put::NEAR)?;
        }
        Ok(())
    }
}

/// The deletion of one key.
pub(super) struct Deletion<'a> {
    pub(super) key: &'a [u8],
    /// The live record that is deleted, encoded. It lacks the last `unread` bytes of its value.
    pub(super) old: &'a [u8],
    pub(super) unread: usize,
    /// The live record that is deleted, decoded.
    pub(super) replaced: VersionRecord<'a>,
    pub(super) revision: Revision,
    pub(super) action: Action,
    /// The hash of all live keys in the store after this deletion.
    pub(super) hash: u128,
    /// The store's logical size in bytes after this deletion, as the storage quota counts it.
    pub(super) usage: Usage,
}

impl<'a> Deletion<'a> {
    /// Describes the deletion of `key` from a store with this hash and usage.
    pub(super) fn new(
        key: &'a [u8],
        found: &'a Peek<'_>,
        revision: Revision,
        action: Action,
        hash: u128,
        mut usage: Usage,
    ) -> Result<Self> {
        let old = &*found.bytes;
        let unread = found.length - old.len();
        let replaced = decode(LATEST, key, old)?;
        usage.delete(key.len(), replaced.value.len() + unread);
        Ok(Self {
            key,
            old,
            unread,
            replaced,
            revision,
            action,
            hash: hash.wrapping_sub(known_hash(key, &replaced)),
            usage,
        })
    }

    pub(super) fn undo(&self) -> Undo {
        Undo {
            read: self.old.len(),
            length: self.old.len() + self.unread,
        }
    }

    /// Replaces the content of `out` with the deletion's entry in DEAD.
    pub(super) fn tombstone(&self, out: &mut Vec<u8>) -> Result<()> {
        out.clear();
        let tombstone = NewVersion {
            modified: self.revision,
            live: None,
        };
        tombstone
            .encode(Some(&self.replaced), out)
            .ok_or_else(|| MvccError::damaged(LATEST, self.key, "invalid anchors"))
    }

    /// Replaces the content of `out` with the deletion's entry in UNDO_LOG, without the unread bytes.
    pub(super) fn change(&self, out: &mut Vec<u8>) {
        LogEntry::start(
            ChangeKind::Delete,
            self.action,
            self.hash,
            self.usage.history,
            self.key,
            out,
        );
        out.extend_from_slice(self.old);
    }
}
