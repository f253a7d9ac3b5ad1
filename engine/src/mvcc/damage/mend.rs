//! Replaces the damaged pages of UNDO_LOG, DEAD, LEASED and TIMES, each in one batch.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::time::Instant;

use varve_types::MAX_STORED_KEY_BYTES;

use super::{LOST, unless_damaged};
use crate::backend::{
    ALL_KEYS, Direction, KeySpan, Listed, Read, TreeId, break_if, break_on_error, first_key,
};
use crate::layered::{LayeredStore, Upkeep, lost_spans};
use crate::mvcc::deletion::Survey;
use crate::mvcc::entries::{
    decode, decode_change, has_all_metadata, has_fields, peek, peek_scan, revision_of, whole_unless,
};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::Revision;
use crate::mvcc::lease::leased_key;
use crate::mvcc::record::{ChangeKind, LogEntry, NewVersion};
use crate::mvcc::state::MvccState;
use crate::mvcc::store::Store;
use crate::mvcc::times::mark_of_gap;
use crate::mvcc::{DEAD, LATEST, LEASED, META, TIMES, UNDO_LOG};

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

impl Store {
    /// Replaces the damaged pages whose entries the store can derive or do without, if damage was
    /// found since the last call. Reads the keys of all history then. Otherwise gives up the history
    /// of a deferred deletion that is still stuck. Returns whether it did either.
    ///
    /// A member of a cluster must not call this, because it would differ from the others.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store), except for damage.
    pub fn mend(&mut self) -> Result<bool> {
        let stuck_key = self.scratch.stuck_key.take();
        if self.backend().damage().places == self.mended_places {
            return stuck_key.map_or(Ok(false), |key| self.give_up_piece(&key));
        }
        let backend = self.backend();
        let state = *self.view().state();
        // Listing a tree makes the engine verify its pages, and restore those of META.
        first_lost_span(backend, META)?;
        for tree in [UNDO_LOG, DEAD, LEASED, TIMES] {
            // Each span is found anew, because it grows when its neighbour is discarded.
            while let Some(span) = first_lost_span(backend, tree)?
                && unless_damaged(replace_page(backend, &state, tree, &span))?.is_some()
            {
            }
        }
        let places = backend.damage().places;
        self.reload()?;
        self.mended_places = places;
        Ok(true)
    }

    fn give_up_piece(&mut self, key: &[u8]) -> Result<bool> {
        let is_given_up = self.upkeep_step(|txn| {
            txn.use_reserve();
            txn.writer.give_up_piece(txn.backend, key)
        });
        Ok(unless_damaged(is_given_up)? == Some(true))
    }

    /// Does a step like [`Store::tidy`], and gets past damage like [`Store::mend`].
    ///
    /// # Errors
    /// Those of [`Store::tidy`]. Damage is an error only if the step cannot get past it.
    pub fn tidy_and_mend(&mut self, upkeep: &mut Upkeep, now: Instant, idle: bool) -> Result<bool> {
        self.mend()?;
        let is_surveying = self.survey.is_pending();
        match self.tidy(upkeep, now, idle) {
            // A deletion does not need its survey. It is refused if it meets the same damage.
            Err(error) if error.is_damage() && is_surveying => {
                self.survey = Survey::default();
                Ok(true)
            }
            Err(error) if error.is_damage() => {
                let is_mended = self.mend()? | self.forget_unreadable_changes()?;
                is_mended.then_some(true).ok_or(error)
            }
            more => more,
        }
    }

    /// Marks the compacted changes that a compaction cannot read as lost. Returns whether there were any.
    fn forget_unreadable_changes(&mut self) -> Result<bool> {
        let backend = self.backend();
        let stored = backend.snapshot()?;
        let last = Revision::last_of(self.view().compacted()).log_key();
        let mut unreadable = Vec::new();
        backend.list_keys(UNDO_LOG, &mut |listed| {
            let Listed::Key(key) = listed else {
                return ControlFlow::Continue(());
            };
            let is_compacted = *key <= last[..];
            let found = || peek(&*stored, UNDO_LOG, key, has_all_metadata);
            if is_compacted && found().is_err_and(|error| error.is_damage()) {
                unreadable.push(key.to_vec());
            }
            break_if(!is_compacted)
        })?;
        if unreadable.is_empty() {
            return Ok(false);
        }
        let mut batch = backend.begin()?;
        batch.use_reserve();
        for key in &unreadable {
            batch.put(UNDO_LOG, key, LOST)?;
        }
        batch.publish(stored.applied())?;
        self.reload().map(|()| true)
    }
}

fn first_lost_span(backend: &LayeredStore, tree: TreeId) -> Result<Option<KeySpan>> {
    Ok(unless_damaged(lost_spans(backend, tree))?.and_then(|spans| spans.into_iter().next()))
}

/// Discards the damaged page of `span`, and puts the entries that take its place.
fn replace_page(
    backend: &LayeredStore,
    state: &MvccState,
    tree: TreeId,
    span: &KeySpan,
) -> Result<()> {
    let applied = backend.snapshot()?.applied();
    let mut batch = backend.begin()?;
    batch.use_reserve();
    // A neighbour that is damaged too would take over the keys of the span.
    let mut span = span.clone();
    for next in lost_spans(backend, tree)? {
        if next.start == span.start || Some(&next.start) == span.end.as_ref() {
            batch.discard_lost(tree, &next.start)?;
            span.end = next.end;
        }
    }
    let entries = match tree {
        UNDO_LOG => lost_changes(&*batch, state, &span)?,
        DEAD => tombstones(&*batch, &span)?,
        LEASED => leased_keys(backend, &*batch, &span)?,
        _ => Vec::from_iter(mark_of_gap(&*batch, &span)?),
    };
    for (key, value) in &entries {
        batch.put(tree, key, value)?;
    }
    batch.publish(applied)?;
    let result = match tree {
        UNDO_LOG => "reads of its history fail until that is compacted",
        TIMES => "the times of its revisions are unknown",
        _ => "nothing is lost",
    };
    tracing::warn!("replaced a damaged page of tree {}: {result}", tree.0);
    Ok(())
}

/// Returns a lost entry at the end of each revision in `span`, so that every read of such a revision
/// meets one.
fn lost_changes(read: &dyn Read, state: &MvccState, span: &KeySpan) -> Result<Entries> {
    let neighbour = |bounds, direction| -> Result<Option<Revision>> {
        let key = first_key(read, UNDO_LOG, bounds, direction)?;
        key.map(|key| revision_of(&key)).transpose()
    };
    let start = &span.start[..];
    let before = neighbour(
        (Bound::Unbounded, Bound::Excluded(start)),
        Direction::Backward,
    )?;
    let after = neighbour(
        (Bound::Included(start), Bound::Unbounded),
        Direction::Forward,
    )?;
    let first = before.map_or(2, |it| it.main).max(state.compacted);
    let last = after.map_or(Revision::last_of(state.revision), Revision::previous);
    let ends = (first..last.main).map(Revision::last_of).chain([last]);
    let keys = ends.map(|revision| revision.log_key().to_vec());
    let keys = keys.filter(|key| *key >= span.start);
    Ok(keys.map(|key| (key, LOST.to_vec())).collect())
}

/// Derives the tombstones of `span` from the deletions in UNDO_LOG.
fn tombstones(read: &dyn Read, span: &KeySpan) -> Result<Entries> {
    let mut newest = BTreeMap::new();
    peek_scan(
        read,
        UNDO_LOG,
        ALL_KEYS,
        Direction::Forward,
        &mut |key, found| {
            if found.length == LOST.len() || LogEntry::is_put(&found.bytes) {
                return Ok(ControlFlow::Continue(()));
            }
            let modified = revision_of(key)?;
            let found = whole_unless(read, UNDO_LOG, key, found, has_all_metadata)?;
            let change = decode_change(modified, &found.bytes)?;
            let is_wanted = span.contains(change.key) && change.key.len() <= MAX_STORED_KEY_BYTES;
            if change.kind == ChangeKind::Delete && is_wanted {
                let invalid = || MvccError::damaged(UNDO_LOG, key, "not a record");
                let mut tombstone = Vec::new();
                // A compaction removes a tombstone together with the record that it replaced.
                if let Some(replaced) = change.replaced().ok_or_else(invalid)? {
                    let live = None;
                    let encoded =
                        NewVersion { modified, live }.encode(Some(&replaced), &mut tombstone);
                    encoded.ok_or_else(invalid)?;
                }
                newest.insert(change.key.to_vec(), tombstone);
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    newest.retain(|key, tombstone| {
        !tombstone.is_empty() && matches!(read.peek(LATEST, key), Ok(None))
    });
    Ok(newest.into_iter().collect())
}

/// Derives the entries of LEASED in `span` from the readable records of LATEST.
fn leased_keys(backend: &LayeredStore, read: &dyn Read, span: &KeySpan) -> Result<Entries> {
    let mut entries = Entries::new();
    let mut add = |key: &[u8]| -> Result<()> {
        let Some(found) = peek(read, LATEST, key, has_fields)? else {
            return Ok(());
        };
        let lease = decode(LATEST, key, &found.bytes)?.lease;
        let entry = leased_key(lease, key);
        if lease != 0 && span.contains(&entry) && entry.len() <= MAX_STORED_KEY_BYTES {
            entries.push((entry, Vec::new()));
        }
        Ok(())
    };
    let mut failed = Ok(());
    backend.list_keys(LATEST, &mut |listed| {
        let added = match listed {
            Listed::Key(key) => unless_damaged(add(key)),
            Listed::Lost(_) => Ok(None),
        };
        break_on_error(added.map(|_| ControlFlow::Continue(())), &mut failed)
    })?;
    failed.map(|()| entries)
}
