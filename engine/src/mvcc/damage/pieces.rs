//! Finishes a deferred [deletion](crate::mvcc::deletion) whose sweep needs a damaged page.
//!
//! The piece at which the sweep is stuck is replaced by one [`LOST`] change, and a tombstone for each
//! readable key that leads to this change. The other keys stay in LATEST, where their reads fail.

use varve_types::KeyRange;

use super::detour::lease_of;
use super::{LOST, unless_damaged};
use crate::layered::LayeredStore;
use crate::mvcc::error::Result;
use crate::mvcc::keys::Revision;
use crate::mvcc::lease::leased_key;
use crate::mvcc::write::BatchWriter;
use crate::mvcc::{DEAD, LATEST, LEASED, UNDO_LOG};

impl BatchWriter<'_> {
    /// Deletes the readable keys of the piece that covers `key`, without their history. Returns
    /// false if there is no such piece.
    pub(super) fn give_up_piece(&mut self, backend: &LayeredStore, key: &[u8]) -> Result<bool> {
        let Some((keys, last_change)) = self.take_piece(key)? else {
            return Ok(false);
        };
        let range = KeyRange::Between(&keys.start, &keys.end);
        self.batch.stored_mut().below().outdate_lost();
        self.mark_lost_leaves(backend, range)?;
        for key in self.readable_keys(backend, range)? {
            self.delete_without_history(&key, last_change)?;
        }
        self.batch.put(UNDO_LOG, &last_change.log_key(), LOST)?;
        tracing::warn!(
            "the deletion of revision {} needs a damaged page: reads of its history fail until that is compacted",
            last_change.main
        );
        Ok(true)
    }

    fn delete_without_history(&mut self, key: &[u8], change: Revision) -> Result<()> {
        let Some(lease) = lease_of(self, key)? else {
            return self.note_mark(key);
        };
        let entry = leased_key(lease, key);
        if lease != 0 && unless_damaged(self.batch.peek(LEASED, &entry))?.is_some() {
            self.batch.delete(LEASED, &entry)?;
        }
        // If the place of its tombstone is damaged, reads of the key's history fail without one.
        let needs_tombstone = unless_damaged(self.batch.peek(DEAD, key))?.is_some();
        if needs_tombstone && unless_damaged(self.put_tombstone(key, change))?.is_none() {
            // The damaged trie of long keys takes no further node.
            return self.put_mark(key);
        }
        Ok(self.batch.delete(LATEST, key).map(drop)?)
    }
}
