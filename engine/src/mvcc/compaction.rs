//! Compaction: dropping history.
//!
//! A compaction at revision C is a command. From then on reads below C fail, on every
//! member at the same place in the log. Each member removes the freed history later, in
//! small steps and at its own pace:
//!
//! 1. UNDO_LOG entries below C are removed, oldest first. With the entry of a deletion, its
//!    tombstone in DEAD is removed too. The first key left in UNDO_LOG shows the progress.
//! 2. UNDO_LOG entries *at* C stay, because a watch may start there. The records that they
//!    replaced are older than C, so these records and the tombstones are removed. Otherwise a
//!    store that is emptied by one deletion and then compacted would keep everything. META
//!    holds the progress.
//!
//! Both phases also process the range tombstones of a deferred [`super::deletion`], in revision
//! order.
//!
//! Removal stops at the oldest revision that a reader of this member still needs, and resumes once
//! the reader has finished or advanced.
//!
//! So an event at C has no previous value, as in etcd. Readers see this from the moment
//! of the compaction, not only once the removal has come this far.

use std::ops::{Bound, ControlFlow};

use varve_types::ApiError;

use super::budget::StepBudget;
use super::damage::{LOST, unless_damaged};
use super::deletion::Remains;
use super::entries::{
    decode, decode_change, has_all_metadata, peek_scan, revision_of, scan, whole_unless,
};
use super::error::{MvccError, Result};
use super::keys::{LogKey, Revision};
use super::layers::StoredBatch;
use super::long_keys::is_long;
use super::record::{ChangeKind, LogEntry};
use super::state::MvccState;
use super::times::drop_marks;
use super::write::BatchWriter;
use super::{DEAD, UNDO_LOG};
use crate::backend::{ALL_KEYS, Bounds, Direction, Read};
use crate::layered::Put;

/// Makes `revision` the compacted revision.
pub(super) fn compact(read: &dyn Read, state: &mut MvccState, revision: i64) -> Result<()> {
    if revision <= state.compacted {
        return Err(ApiError::Compacted.into());
    }
    if revision > state.revision {
        return Err(ApiError::FutureRevision.into());
    }
    // If UNDO_LOG has no change up to `revision`, the compaction frees no further history.
    if let Some(history) = history_up_to(read, revision)? {
        state.usage.compacted = history;
    }
    state.compacted = revision;
    Ok(())
}

/// Returns the bytes of all history up to the last change until `revision` that is not lost.
pub(super) fn history_up_to(read: &dyn Read, revision: i64) -> Result<Option<u64>> {
    let last = Revision::last_of(revision).log_key();
    let bounds = (Bound::Unbounded, Bound::Included(&last[..]));
    let mut history = None;
    peek_scan(
        read,
        UNDO_LOG,
        bounds,
        Direction::Backward,
        &mut |key, found| {
            if found.length == LOST.len() {
                return Ok(ControlFlow::Continue(()));
            }
            let damaged = || MvccError::damaged(UNDO_LOG, key, "not a change");
            history = Some(LogEntry::history_of(&found.bytes).ok_or_else(damaged)?);
            Ok(ControlFlow::Break(()))
        },
    )?;
    Ok(history)
}

/// Removes some compacted history, but keeps revision `needed` and later ones. Counts the changes
/// in `removed`, and returns whether there is more to remove.
pub(super) fn step(
    writer: &mut BatchWriter<'_>,
    needed: i64,
    budget: &mut StepBudget,
    removed: &mut u64,
) -> Result<bool> {
    if !writer.state.compaction_pending() {
        return Ok(false);
    }
    let compacted = writer.state.compacted;
    let oldest = compacted.min(needed);
    let kept = Revision::first_of(oldest);
    loop {
        let piece = writer.oldest_piece()?.filter(|piece| piece.revision < kept);
        let end = piece.as_ref().map_or(kept, |piece| piece.revision);
        if !drop_below(writer.batch.stored_mut(), end, budget, removed)? {
            return Ok(true);
        }
        let Some(piece) = piece else { break };
        match writer.replace(&piece, Remains::Nothing, budget)? {
            Some(next) => *removed += u64::from(next.sub - end.sub),
            None => return Ok(true),
        }
    }
    if !drop_marks(writer.batch.stored_mut(), oldest, budget)? {
        return Ok(true);
    }
    if oldest < compacted {
        return Ok(false);
    }
    let next = Revision::first_of(compacted + 1);
    let mut pruned = writer.state.pruned.max(kept);
    loop {
        let piece = writer.oldest_piece()?.filter(|piece| piece.revision < next);
        let end = piece.as_ref().map_or(next, |piece| piece.revision);
        pruned = drop_replaced(writer.batch.stored_mut(), pruned, end, budget)?;
        if let Some(piece) = piece.filter(|_| pruned == end)
            && let Some(after) = writer.replace(&piece, Remains::Changes, budget)?
        {
            pruned = after;
            continue;
        }
        writer.state.pruned = pruned;
        return Ok(pruned < next);
    }
}

/// A deletion whose tombstone may still be the newest version of its key.
struct Tombstone {
    key: Vec<u8>,
    revision: Revision,
}

fn remove_tombstones(batch: &mut StoredBatch<'_>, tombstones: &[Tombstone]) -> Result<()> {
    for tombstone in tombstones {
        match remove_tombstone(batch, tombstone) {
            // Only the pages of short keys are derived again. A tombstone that stays hides no version.
            Err(error) if error.is_damage() && is_long(&tombstone.key) => {}
            removed => removed?,
        }
    }
    Ok(())
}

fn remove_tombstone(batch: &mut StoredBatch<'_>, tombstone: &Tombstone) -> Result<()> {
    let key = &tombstone.key;
    let is_newest = match batch.get(DEAD, key)? {
        Some(bytes) => decode(DEAD, key, &bytes)?.modified == tombstone.revision,
        None => false,
    };
    if is_newest {
        batch.delete(DEAD, key)?;
    }
    Ok(())
}

/// Finds the tombstones of lost changes, which do not name their keys. Reads all of DEAD.
#[cold]
fn add_tombstones_up_to(read: &dyn Read, last: Revision, found: &mut Vec<Tombstone>) -> Result<()> {
    scan(
        read,
        DEAD,
        ALL_KEYS,
        Direction::Forward,
        &mut |key, bytes| {
            let revision = decode(DEAD, key, bytes)?.modified;
            if revision <= last {
                let key = key.to_vec();
                found.push(Tombstone { key, revision });
            }
            Ok(ControlFlow::Continue(()))
        },
    )
}

/// Removes UNDO_LOG entries below `kept` (the first phase of a compaction) and counts them. Returns
/// whether all are gone.
fn drop_below(
    batch: &mut StoredBatch<'_>,
    kept: Revision,
    budget: &mut StepBudget,
    removed: &mut u64,
) -> Result<bool> {
    let kept = kept.log_key();
    let bounds: Bounds<'_> = (Bound::Unbounded, Bound::Excluded(&kept));
    let mut tombstones = Vec::new();
    let mut last: Option<LogKey> = None;
    let mut done = true;
    let mut last_lost = None;
    let read: &dyn Read = &**batch;
    peek_scan(
        read,
        UNDO_LOG,
        bounds,
        Direction::Forward,
        &mut |key, found| {
            if budget.is_spent() {
                done = false;
                return Ok(ControlFlow::Break(()));
            }
            let revision = revision_of(key)?;
            budget.spend(key.len() + found.length);
            last = Some(revision.log_key());
            if found.length == LOST.len() {
                last_lost = Some(revision);
                return Ok(ControlFlow::Continue(()));
            }
            let is_long_put = !found.is_whole() && LogEntry::is_put(&found.bytes);
            if is_long_put {
                return Ok(ControlFlow::Continue(()));
            }
            let covers_key = |bytes: &[u8]| LogEntry::decode(bytes).is_some();
            let entry = whole_unless(read, UNDO_LOG, key, found, covers_key)?;
            let change = decode_change(revision, &entry.bytes)?;
            if change.kind == ChangeKind::Delete {
                tombstones.push(Tombstone {
                    key: change.key.to_vec(),
                    revision,
                });
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    if let Some(last) = last_lost {
        unless_damaged(add_tombstones_up_to(read, last, &mut tombstones))?;
    }
    remove_tombstones(batch, &tombstones)?;
    if let Some(last) = last {
        *removed += batch.delete_range(UNDO_LOG, (Bound::Unbounded, Bound::Included(&last)))?;
    }
    Ok(done)
}

/// Removes the replaced records from UNDO_LOG entries between `from` and `end` (the second phase of
/// a compaction). Returns the revision to continue from.
fn drop_replaced(
    batch: &mut StoredBatch<'_>,
    from: Revision,
    end: Revision,
    budget: &mut StepBudget,
) -> Result<Revision> {
    if from >= end {
        return Ok(end);
    }
    let first = from.log_key();
    let last = end.log_key();
    let bounds: Bounds<'_> = (Bound::Included(&first), Bound::Excluded(&last));
    let mut tombstones = Vec::new();
    let mut stripped: Vec<(LogKey, Vec<u8>)> = Vec::new();
    let mut next = end;
    let read: &dyn Read = &**batch;
    peek_scan(
        read,
        UNDO_LOG,
        bounds,
        Direction::Forward,
        &mut |key, found| {
            let revision = revision_of(key)?;
            if budget.is_spent() {
                next = revision;
                return Ok(ControlFlow::Break(()));
            }
            if found.length == LOST.len() {
                return Ok(ControlFlow::Continue(()));
            }
            let found = whole_unless(read, UNDO_LOG, key, found, has_all_metadata)?;
            let bytes = &*found.bytes;
            let change = decode_change(revision, bytes)?;
            let replaced = change
                .replaced()
                .ok_or_else(|| MvccError::damaged(UNDO_LOG, key, "not a record"))?;
            budget.spend(key.len() + found.length);
            // A record that was written and replaced within one revision is the value of another
            // watch event of that revision. The record is kept, and so is the tombstone that leads
            // to it.
            if replaced.is_some_and(|record| record.modified.main == revision.main) {
                return Ok(ControlFlow::Continue(()));
            }
            if replaced.is_some() {
                let without = &bytes[..bytes.len() - change.undo.len()];
                stripped.push((revision.log_key(), without.to_vec()));
            }
            if change.kind == ChangeKind::Delete {
                tombstones.push(Tombstone {
                    key: change.key.to_vec(),
                    revision,
                });
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    remove_tombstones(batch, &tombstones)?;
    // The entries are deleted and then put again, because shrinking them in place would leave their
    // pages mostly empty.
    for (key, _) in &stripped {
        batch.delete(UNDO_LOG, key)?;
    }
    for (key, change) in &stripped {
        batch.put_with(UNDO_LOG, key, change, Put::NEAR)?;
    }
    Ok(next)
}
