//! The keys that a [detour](super::detour) has marked as [`LOST`].
//!
//! A marked key may exist or not, so a count of a range fails if it has one. META has a record with each marked
//! key, so that a count need not search its range.
//!
//! A key that is put again begins a new life. The change of that put, or of a deletion, is a lost entry, so that
//! no read of an older revision takes the key for absent.

use std::ops::{Bound, ControlFlow};

use varve_types::{Action, KeyRange, KeyValue, PutRequest};

use super::{LOST, check_not_lost};
use crate::backend::{DamageLog, Direction, Read, break_if, first_key};
use crate::layered::{LayeredStore, lost_spans};
use crate::mvcc::entries::{decode, has_metadata, peek, put_meta, scan};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::events::event_of;
use crate::mvcc::hash::{known_hash, value_hash};
use crate::mvcc::keys::{MARKED, Revision};
use crate::mvcc::record::{ChangeKind, NewVersion};
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::usage::entry_bytes;
use crate::mvcc::write::{BatchWriter, Special};
use crate::mvcc::{DEAD, LATEST, META, UNDO_LOG};

/// The name of a mark's record has at most this many bytes of its key.
const NAMED_BYTES: usize = 256;

/// Returns the part of a record's name that orders it by `key`.
fn beginning_of_name(key: &[u8]) -> Vec<u8> {
    [MARKED, &key[..key.len().min(NAMED_BYTES)]].concat()
}

fn name_of(key: &[u8]) -> Vec<u8> {
    let mut name = beginning_of_name(key);
    if key.len() > NAMED_BYTES {
        name.extend(value_hash(key).to_le_bytes());
    }
    name
}

/// Fails if a key of `range` is marked.
pub(in crate::mvcc) fn check_unmarked(read: &dyn Read, range: KeyRange<'_>) -> Result<()> {
    each_marked(read, range, &mut |key| check_not_lost(LATEST, key, LOST))
}

pub(super) fn marked_keys(read: &dyn Read, range: KeyRange<'_>) -> Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    each_marked(read, range, &mut |key| {
        keys.push(key.to_vec());
        Ok(())
    })?;
    Ok(keys)
}

/// Returns whether any key is marked.
pub(in crate::mvcc) fn has_marks(read: &dyn Read) -> Result<bool> {
    let end = KeyRange::prefix_end(MARKED);
    let bounds = (Bound::Included(MARKED), Bound::Excluded(&end[..]));
    Ok(first_key(read, META, bounds, Direction::Forward)?.is_some())
}

/// Reports the marked keys as damage. No page shows them, so a start would forget them otherwise.
pub(in crate::mvcc) fn report_marks(read: &dyn Read, log: &DamageLog) -> Result<()> {
    each_marked(read, KeyRange::From(b""), &mut |key| {
        let key = key.escape_ascii();
        let step = "put or delete it, and rescue the store if that is refused";
        log.note_unplaced(&format!("key \"{key}\" is lost: {step}"));
        Ok(())
    })
}

fn each_marked(
    read: &dyn Read,
    range: KeyRange<'_>,
    visit: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let (KeyRange::One(first) | KeyRange::From(first) | KeyRange::Between(first, _)) = range;
    let start = beginning_of_name(first);
    let end = KeyRange::prefix_end(MARKED);
    let bounds = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
    scan(read, META, bounds, Direction::Forward, &mut |name, key| {
        if range.contains(key) {
            return visit(key).map(ControlFlow::Continue);
        }
        // Keys with the same beginning are in no order. Any other key lies beyond the range.
        Ok(break_if(key.len() <= NAMED_BYTES && *name != start))
    })
}

impl BatchWriter<'_> {
    /// Replaces the record of `key` by a mark.
    pub(super) fn put_mark(&mut self, key: &[u8]) -> Result<()> {
        self.batch.put(LATEST, key, LOST)?;
        self.note_mark(key)
    }

    /// Notes that `key` is marked.
    pub(super) fn note_mark(&mut self, key: &[u8]) -> Result<()> {
        self.state.has_marks = true;
        put_meta(self.batch.stored_mut(), &name_of(key), key)
    }

    /// Marks the first possible key of each damaged leaf that has keys of `range`, whose deletion it
    /// misses. A count would otherwise take the leaf's old number of keys from its parent.
    pub(super) fn mark_lost_leaves(
        &mut self,
        backend: &LayeredStore,
        range: KeyRange<'_>,
    ) -> Result<()> {
        let (KeyRange::One(first) | KeyRange::From(first) | KeyRange::Between(first, _)) = range;
        for span in lost_spans(backend, LATEST)? {
            if range.contains(&span.start) {
                self.note_mark(&span.start)?;
            } else if span.contains(first) {
                self.note_mark(first)?;
            }
        }
        Ok(())
    }

    /// Takes `key` out of the hash, the sizes and its lease, without reading its value and without a change
    /// in UNDO_LOG. The caller then marks it.
    pub(super) fn discount(&mut self, key: &[u8]) -> Result<()> {
        let Some(found) = peek(&*self.batch, LATEST, key, has_metadata)? else {
            return Ok(());
        };
        let record = decode(LATEST, key, &found.bytes)?;
        let value_bytes = found.length - found.bytes.len() + record.value.len();
        let lease = record.lease;
        self.state.hash = self.state.hash.wrapping_sub(known_hash(key, &record));
        (self.state.usage).remove_live(entry_bytes(key.len(), value_bytes));
        drop(found);
        self.move_key(key, lease, 0)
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
        let revision = self.next_revision();
        self.remove_mark(put.key)?;
        // Without a predecessor, the new version would claim that the key never existed before.
        self.put_tombstone(put.key, revision.previous())?;
        self.write_version(put, special, budget)?;
        self.batch.put(UNDO_LOG, &revision.log_key(), LOST)?;
        Ok(None)
    }

    /// Deletes the marked keys of `range`. Their events have no previous value.
    #[cold]
    pub(in crate::mvcc) fn delete_marks(
        &mut self,
        range: KeyRange<'_>,
        action: Action,
    ) -> Result<()> {
        if self.keeps_marks {
            return check_unmarked(&*self.batch, range);
        }
        for key in &marked_keys(&*self.batch, range)? {
            // A record that is still there may be in the hash and in a lease, and nobody can tell its share.
            let found = self.batch.peek(LATEST, key)?;
            if found.is_some_and(|it| it.length != LOST.len()) {
                return check_not_lost(LATEST, key, LOST);
            }
            let revision = self.next_revision();
            self.remove_mark(key)?;
            self.put_tombstone(key, revision)?;
            self.batch.put(UNDO_LOG, &revision.log_key(), LOST)?;
            self.changes += 1;
            if let Some(collector) = &mut self.collector {
                let event = event_of(ChangeKind::Delete, action, key, revision, None, None);
                collector.push(revision.sub, &event);
            }
        }
        Ok(())
    }

    fn remove_mark(&mut self, key: &[u8]) -> Result<()> {
        self.batch.delete(LATEST, key)?;
        self.batch.delete(META, &name_of(key))?;
        self.state.has_marks = has_marks(&*self.batch)?;
        Ok(())
    }

    /// Puts a tombstone that begins the history of `key`.
    pub(super) fn put_tombstone(&mut self, key: &[u8], modified: Revision) -> Result<()> {
        let mut record = Vec::new();
        let live = None;
        let encoded = NewVersion { modified, live }.encode(None, &mut record);
        encoded.ok_or_else(|| MvccError::damaged(DEAD, key, "invalid anchors"))?;
        Ok(self.batch.put(DEAD, key, &record)?)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::conformance::Random;
    use crate::engines::memory::Memory;
    use crate::layered::LayeredStore;
    use crate::mvcc::layers::StoredBatch;

    /// Returns a key that is short, or that ends near the end of a name.
    fn key(random: &mut Random) -> Vec<u8> {
        let mut key = vec![1; [1, NAMED_BYTES - 1][random.below(2)]];
        key.extend((0..random.below(4)).map(|_| random.below(3) as u8));
        key
    }

    #[test]
    fn exactly_the_marked_keys_of_a_range_are_found() {
        let random = &mut Random::new(1);
        for _ in 0..200 {
            let store = LayeredStore::from(Arc::new(Memory::new()));
            let mut batch = StoredBatch::begin(&store).unwrap();
            let marked = [(); 4].map(|()| key(random));
            for key in &marked {
                put_meta(&mut batch, &name_of(key), key).unwrap();
            }
            for _ in 0..50 {
                let [first, end] = [(); 2].map(|()| key(random));
                let between = KeyRange::Between(&first, &end);
                for range in [KeyRange::One(&first), KeyRange::From(&first), between] {
                    let within = marked.iter().filter(|key| range.contains(key));
                    let expected = BTreeSet::from_iter(within.cloned());
                    let found = marked_keys(&*batch, range).unwrap();
                    assert_eq!(BTreeSet::from_iter(found), expected);
                    assert_eq!(check_unmarked(&*batch, range).is_ok(), expected.is_empty());
                }
            }
        }
    }
}
