//! The sweep: replaces the range tombstones (pieces) of deferred deletions with per-key tombstones
//! and undo-log entries.

use std::ops::{Bound, ControlFlow, Range};

use super::limits::PIECE_BYTES;
use super::one_key::Undo;
use super::piece::{self, Order, Piece};
use crate::backend::{Direction, Peek, Read, successor};
use crate::layered::Put;
use crate::mvcc::budget::StepBudget;
use crate::mvcc::entries::peek_scan;
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::{LogKey, Revision};
use crate::mvcc::layers::StoredBatch;
use crate::mvcc::lease::leased_key;
use crate::mvcc::write::BatchWriter;
use crate::mvcc::{DEAD, LATEST, LEASED, UNDO_LOG};

/// Room for the fields of an entry of UNDO_LOG, or for a usual tombstone.
const CHANGE_FIELDS_BYTES: usize = 32;

/// The entries that the keys of a deletion piece (range tombstone) leave behind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::mvcc) enum Remains {
    /// Per-key tombstones, and undo-log entries that include the deleted records.
    All,
    /// Only the undo-log entries, without the replaced records, because the deletion is at the
    /// compacted revision.
    Changes,
    /// No entries remain, because the deletion's revision is below the compacted one.
    Nothing,
}

impl BatchWriter<'_> {
    /// Takes `key` out of its deletion piece (range tombstone), if it is in one, so that it can be
    /// written.
    pub(in crate::mvcc) fn settle(&mut self, key: &[u8]) -> Result<()> {
        if self.batch.is_on
            && let Some(piece) = piece::covering(self.batch.stored(), Order::Key, key)?
        {
            let part = (key, &successor(key)[..]);
            Rows::of(self.batch.stored(), &piece, part, Remains::All)
                .and_then(|rows| rows.write(self.batch.stored_mut()))
                .inspect_err(|error| self.note_if_stuck(&piece, error))?;
        }
        Ok(())
    }

    #[cold]
    fn note_if_stuck(&mut self, piece: &Piece, error: &MvccError) {
        self.scratch.stuck_key = error.is_damage().then(|| piece.first.clone());
    }

    /// Removes the piece that covers `key`, so that its keys are live again. Returns their range and
    /// the piece's last change.
    pub(in crate::mvcc) fn take_piece(
        &mut self,
        key: &[u8],
    ) -> Result<Option<(Range<Vec<u8>>, Revision)>> {
        let Some(piece) = piece::covering(self.batch.stored(), Order::Key, key)? else {
            return Ok(None);
        };
        piece.remove(self.batch.stored_mut())?;
        let mut last_change = piece.revision;
        last_change.sub += piece.keys - 1;
        Ok(Some((piece.first..piece.until, last_change)))
    }

    /// Returns the oldest deletion piece (range tombstone). Deactivates the mask if there is none.
    pub(in crate::mvcc) fn oldest_piece(&mut self) -> Result<Option<Piece>> {
        if !self.batch.is_on {
            return Ok(None);
        }
        let piece = piece::oldest(self.batch.stored())?;
        if piece.is_none() {
            piece::finish(self.batch.stored_mut())?;
            self.batch.is_on = false;
        }
        Ok(piece)
    }

    /// Converts the oldest deletion pieces (range tombstones) into deletions of single keys, as far
    /// as the budget and the free space allow.
    pub(in crate::mvcc) fn sweep(&mut self, budget: &mut StepBudget) -> Result<()> {
        while let Some(piece) = self.oldest_piece()? {
            if self.replace(&piece, Remains::All, budget)?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Replaces the range tombstone `piece` with the per-key entries that `remains` selects. If
    /// `piece` was joined from several on a full disk, replaces only its first part. Returns the
    /// revision after the last replaced change, or `None` if the step must stop first. Fails with a
    /// disk-full error if there is no space and the step has done nothing else.
    pub(in crate::mvcc) fn replace(
        &mut self,
        piece: &Piece,
        remains: Remains,
        budget: &mut StepBudget,
    ) -> Result<Option<Revision>> {
        if budget.is_spent() {
            return Ok(None);
        }
        self.replace_part(piece, remains, budget)
            .inspect_err(|error| self.note_if_stuck(piece, error))
    }

    fn replace_part(
        &mut self,
        piece: &Piece,
        remains: Remains,
        budget: &mut StepBudget,
    ) -> Result<Option<Revision>> {
        let until = self.end_of_step(piece)?;
        let part = (&piece.first[..], &until[..]);
        let rows = Rows::of(self.batch.stored(), piece, part, remains)?;
        if rows.added_bytes > rows.freed_bytes {
            match self.reserve(rows.added_bytes) {
                Err(error) if error.is_no_space() && budget.is_used => return Ok(None),
                reserved => reserved?,
            }
        }
        let bytes = rows.added_bytes.max(rows.freed_bytes);
        let next = rows.after.revision;
        let keys = (piece.keys - rows.after.keys) as usize;
        (0..keys).for_each(|_| budget.spend(bytes / keys));
        rows.write(self.batch.stored_mut())?;
        Ok(Some(next))
    }

    /// Returns the end of the part of `piece` that is replaced at once. That part is the whole
    /// deletion piece (range tombstone), unless several pieces were joined because the disk was
    /// full.
    fn end_of_step(&self, piece: &Piece) -> Result<Vec<u8>> {
        let mut until = piece.until.clone();
        let mut keys = 0;
        let mut bytes = 0;
        let visit = &mut |key: &[u8], found: Peek<'_>| {
            if keys / 2 >= self.limits.piece_keys.max(1) || bytes / 2 >= PIECE_BYTES {
                key.clone_into(&mut until);
                return Ok(ControlFlow::Break(()));
            }
            keys += 1;
            bytes += key.len() + found.length;
            Ok(ControlFlow::Continue(()))
        };
        let all = (
            Bound::Included(&piece.first[..]),
            Bound::Excluded(&piece.until[..]),
        );
        peek_scan(self.batch.stored(), LATEST, all, Direction::Forward, visit)?;
        Ok(until)
    }
}

/// The writes that replace a part of a deletion piece (range tombstone).
struct Rows<'p> {
    piece: &'p Piece,
    /// The subrange of a range tombstone to turn into deletions of single keys, as (first key, exclusive
    /// end).
    part: (&'p [u8], &'p [u8]),
    /// The part of the range tombstone that remains to the left of the subrange whose keys are deleted
    /// individually.
    before: Piece,
    /// The part of the range tombstone that remains to the right of the subrange whose keys are deleted
    /// individually.
    after: Piece,
    tombstones: Vec<(Vec<u8>, Vec<u8>)>,
    changes: Vec<Change>,
    /// The first and the last entry in the lease-to-key index (`LEASED`) of each run of deleted keys that
    /// have the same lease. No other entry lies between them.
    leased: Vec<(Vec<u8>, Vec<u8>)>,
    added_bytes: usize,
    freed_bytes: usize,
}

/// The undo-log entry of one deleted key.
struct Change {
    log_key: LogKey,
    entry: Vec<u8>,
    /// The deleted key and its record, if the entry ends with that record.
    record: Option<(Vec<u8>, Undo)>,
}

impl Change {
    fn write(&self, batch: &mut StoredBatch<'_>) -> Result<()> {
        match &self.record {
            Some((key, undo)) => undo.put(batch, key, &self.log_key, &self.entry),
            None => {
                batch.put_with(UNDO_LOG, &self.log_key, &self.entry, Put::NEAR)?;
                Ok(())
            }
        }
    }
}

impl<'p> Rows<'p> {
    fn of(
        stored: &dyn Read,
        piece: &'p Piece,
        part: (&'p [u8], &'p [u8]),
        remains: Remains,
    ) -> Result<Self> {
        let mut rows = Self {
            piece,
            part,
            before: Piece {
                until: part.0.to_vec(),
                keys: 0,
                ..piece.clone()
            },
            after: piece.clone(),
            tombstones: Vec::new(),
            changes: Vec::new(),
            leased: Vec::new(),
            added_bytes: 0,
            freed_bytes: 0,
        };
        let mut lease = 0;
        piece.walk(stored, false, &mut |deletion| {
            let key = deletion.key;
            let replaced = deletion.replaced;
            if key >= part.1 {
                rows.after.first = key.to_vec();
                return Ok(ControlFlow::Break(()));
            }
            rows.after.pass(deletion);
            if key < part.0 {
                rows.before.keys += 1;
                return Ok(ControlFlow::Continue(()));
            }
            rows.freed_bytes += key.len() + deletion.old.len() + deletion.unread;
            let is_same_lease = std::mem::replace(&mut lease, replaced.lease) == replaced.lease;
            if lease != 0 {
                let entry = leased_key(lease, key);
                match rows.leased.last_mut().filter(|_| is_same_lease) {
                    Some((_, last)) => *last = entry,
                    None => rows.leased.push((entry.clone(), entry)),
                }
            }
            if remains == Remains::Nothing {
                return Ok(ControlFlow::Continue(()));
            }
            let mut tombstone = Vec::with_capacity(CHANGE_FIELDS_BYTES);
            let mut change =
                Vec::with_capacity(CHANGE_FIELDS_BYTES + key.len() + deletion.old.len());
            let mut record = None;
            deletion.change(&mut change);
            // A compaction keeps a record that was replaced within its own revision.
            if remains == Remains::All || replaced.modified.main == deletion.revision.main {
                deletion.tombstone(&mut tombstone)?;
                rows.added_bytes += key.len() + tombstone.len() + deletion.unread;
                rows.tombstones.push((key.to_vec(), tombstone));
                record = Some((key.to_vec(), deletion.undo()));
            } else {
                change.truncate(change.len() - deletion.old.len());
            }
            rows.added_bytes += size_of::<LogKey>() + change.len();
            rows.changes.push(Change {
                log_key: deletion.revision.log_key(),
                entry: change,
                record,
            });
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(rows)
    }

    fn write(self, batch: &mut StoredBatch<'_>) -> Result<()> {
        for (key, tombstone) in &self.tombstones {
            batch.put(DEAD, key, tombstone)?;
        }
        for change in &self.changes {
            change.write(batch)?;
        }
        for (first, last) in &self.leased {
            if first == last {
                batch.delete(LEASED, first)?;
            } else {
                batch.delete_range(LEASED, (Bound::Included(first), Bound::Included(last)))?;
            }
        }
        let (first, until) = self.part;
        batch.delete_range(LATEST, (Bound::Included(first), Bound::Excluded(until)))?;
        self.piece.remove(batch)?;
        for rest in [self.before, self.after].iter().filter(|it| it.keys > 0) {
            rest.store(batch)?;
        }
        Ok(())
    }
}
