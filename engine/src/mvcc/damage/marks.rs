//! Writes a key again that a [detour](super::detour) has marked as [`LOST`].
//!
//! The key begins a new life. Its change is a lost entry, so that no read of an older revision takes the
//! key for absent.

use varve_types::{KeyValue, PutRequest};

use super::LOST;
use crate::mvcc::error::Result;
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::write::{BatchWriter, Special};
use crate::mvcc::{LATEST, UNDO_LOG};

impl BatchWriter<'_> {
    /// Returns whether the key of `put` is marked, and `put` needs nothing of its former version.
    #[cold]
    pub(in crate::mvcc) fn can_replace_mark(&self, put: &PutRequest<'_>) -> bool {
        let needs_former = put.prev_kv || put.ignore_value || put.ignore_lease;
        let found = self.batch.peek(LATEST, put.key).ok().flatten();
        !needs_former && !self.keeps_marks && found.is_some_and(|it| it.length == LOST.len())
    }

    #[cold]
    pub(in crate::mvcc) fn replace_mark(
        &mut self,
        put: &PutRequest<'_>,
        special: Special<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        let change = self.next_revision().log_key();
        self.batch.delete(LATEST, put.key)?;
        self.write_version(put, special, budget)?;
        self.batch.put(UNDO_LOG, &change, LOST)?;
        Ok(None)
    }
}
