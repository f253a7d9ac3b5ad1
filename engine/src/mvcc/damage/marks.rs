//! The keys that a [detour](super::detour) has marked as [`LOST`].
//!
//! A marked key may exist or not, so a count of a range fails if it has one. META holds the number of marks,
//! so that only a store with marks searches for them.
//!
//! A key that is written again begins a new life. Its change is a lost entry, so that no read of an older revision takes the
//! key for absent.

use std::ops::ControlFlow;

use varve_types::{KeyRange, KeyValue, PutRequest};

use super::{LOST, check_not_lost};
use crate::backend::Read;
use crate::mvcc::entries::{peek_range, put_meta};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::MARKS;
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::write::{BatchWriter, Special};
use crate::mvcc::{LATEST, META, UNDO_LOG};

fn count_marks(read: &dyn Read) -> Result<u64> {
    let Some(record) = read.get(META, MARKS)? else {
        return Ok(0);
    };
    let count = record[..].try_into().map(u64::from_le_bytes);
    count.map_err(|_| MvccError::damaged(META, MARKS, "not a number"))
}

/// Fails if a key of `range` is marked.
pub(in crate::mvcc) fn check_unmarked(read: &dyn Read, range: KeyRange<'_>) -> Result<()> {
    if count_marks(read)? == 0 {
        return Ok(());
    }
    peek_range(read, range, &mut |key, found| {
        if found.is_whole() {
            check_not_lost(LATEST, key, &found.bytes)?;
        }
        Ok(ControlFlow::Continue(()))
    })
}

impl BatchWriter<'_> {
    /// Replaces the record of `key`, which is not marked yet.
    pub(super) fn put_mark(&mut self, key: &[u8]) -> Result<()> {
        self.batch.put(LATEST, key, LOST)?;
        self.add_to_marks(1)
    }

    fn add_to_marks(&mut self, change: i64) -> Result<()> {
        match count_marks(&*self.batch)?.saturating_add_signed(change) {
            0 => Ok(self.batch.delete(META, MARKS).map(drop)?),
            count => put_meta(self.batch.stored_mut(), MARKS, &count.to_le_bytes()),
        }
    }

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
        self.add_to_marks(-1)?;
        self.write_version(put, special, budget)?;
        self.batch.put(UNDO_LOG, &change, LOST)?;
        Ok(None)
    }
}
