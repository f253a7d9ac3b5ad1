//! Range deletions. A large deletion takes effect immediately, and its per-key tombstones and
//! history entries are written later.
//!
//! Deleting a key moves its record from LATEST to UNDO_LOG and leaves a tombstone in DEAD. For
//! millions of keys this takes seconds. So the command moves only the first keys. For each run of a
//! few hundred further keys it stores a range tombstone, a [`Piece`], from which their tombstones
//! and changes can be computed.
//!
//! | module | does |
//! |---|---|
//! | `survey` | precomputes the hash and size of the future pieces, if the deletion is announced in advance |
//! | `piece` | stores and finds pieces, and computes their entries |
//! | `mask` | shows the trees as if all pieces were replaced by per-key entries |
//! | `sweep` | replaces pieces by per-key entries, in small steps |
//! | this one | deletes keys |
//!
//! Invariants:
//! 1. Seen through the mask, the trees have the same bytes as if the command had moved every key.
//!    So replies, events, hashes and snapshots do not depend on a member's `DeletionLimits` or on
//!    the progress of its sweep.
//! 2. The keys of a piece do not change in LATEST, and no key is added between them. A put first
//!    splits the piece ([`BatchWriter::settle`]).
//! 3. Compaction removes a piece when it reaches that piece, and never skips one. It writes only
//!    those per-key entries of the piece that must survive the compaction, so it needs no disk
//!    space for values.
//! 4. Neither the command nor the sweep uses the last free disk space for entries that can wait. On
//!    a full disk, adjacent pieces are merged, and are stored in the engine's full-disk reserve.
//! 5. A record that has its hash is deleted without its value, which may be damaged.
//!
//! Pieces are stored in the same atomic batch as their deletion, so the sweep continues after a
//! crash.

mod announcement;
mod limits;
mod mask;
mod one_key;
mod packed_peeks;
mod piece;
mod survey;
mod sweep;

use std::ops::{Bound, ControlFlow};

use varve_types::{Action, DeleteRangeResponse, KeyRange};

use self::one_key::Deletion;
use self::piece::Piece;
use super::entries::{
    complete_if_intact, decode, has_metadata, peek_range, peek_scan, scan, whole_unless,
};
use super::error::{MvccError, Result};
use super::events::event_of;
use super::record::{ChangeKind, VersionRecord};
use super::reply::ReplyBudget;
use super::write::{BatchWriter, Scratch};
use super::{DEAD, LATEST};
use crate::backend::{self, Bounds, Direction, Peek, break_if, is_empty, successor};

pub use announcement::announcement;
pub use limits::DeletionLimits;
pub(super) use mask::{Mask, MaskedBatch, is_masked, unswept};
pub(super) use packed_peeks::PackedPeeks;
pub(super) use piece::KEEP_PIECES_TWICE;
#[cfg(test)]
pub(super) use survey::KEYS_READ;
pub(super) use survey::{Recount, Survey};
pub(super) use sweep::Remains;

/// Maximum number of adjacent chunks of a large range deletion that are merged into one range tombstone on a
/// full disk. Merging makes the tombstones fit into the space reserved for deletions, even with long keys.
const JOINED_PIECES: u32 = 32;

/// Bytes of storage that a range deletion leaves free for other commands and for compaction. It postpones its
/// per-key writes rather than use them.
const SPARE_BYTES: usize = 512 << 10;
/// Maximum bytes of keys and records that a deletion moves to the history without first reserving disk
/// space.
const FEW_BYTES: usize = 16 << 10;

impl BatchWriter<'_> {
    /// Deletes the live keys of `range`.
    pub(super) fn delete_range(
        &mut self,
        range: KeyRange<'_>,
        action: Action,
        prev_kv: bool,
        budget: &mut ReplyBudget,
    ) -> Result<DeleteRangeResponse> {
        self.counts.deletions += 1;
        let first_sub = self.changes;
        if self.state.has_marks && !prev_kv {
            self.delete_marks(range, action)?;
        }
        let prev_kv = prev_kv && budget.wanted;
        let mut prev_kvs = Vec::new();
        let mut keep = |key: &[u8], record: &VersionRecord<'_>| {
            prev_kvs.extend(budget.keep(prev_kv, key, Some(record)));
        };
        let mut is_damaged = false;
        let (first, at_once) = match range {
            KeyRange::One(key) => (key, u32::MAX),
            KeyRange::From(first) | KeyRange::Between(first, _) => {
                (first, self.limits.pieces_at_once)
            }
        };
        let mut next: Option<Vec<u8>> = None;
        for pieces in 0.. {
            // Starts after the keys that are deleted already. Some storage engines would otherwise
            // scan over the deleted keys again.
            let from = next.as_deref().unwrap_or(first);
            let rest = (Bound::Included(from), range.bounds().1);
            if is_empty(rest) {
                break;
            }
            if pieces < at_once {
                is_damaged |= !self.read_some(rest, prev_kv)?;
                if self.has_room_for_buffer()? {
                    next = self.delete_buffer(action, &mut keep)?;
                    match next {
                        Some(_) => continue,
                        None => break,
                    }
                }
            }
            if prev_kv {
                let visit = &mut |key: &[u8], old: &[u8]| {
                    keep(key, &decode(LATEST, key, old)?);
                    Ok(ControlFlow::Continue(()))
                };
                match scan(&*self.batch, LATEST, rest, Direction::Forward, visit) {
                    Err(MvccError::Backend(error)) if self.as_etcd && error.is_damage() => {
                        is_damaged = true;
                    }
                    scanned => scanned?,
                }
            }
            let end = match rest.1 {
                Bound::Included(last) => Some(successor(last)),
                Bound::Excluded(end) => Some(end.to_vec()),
                Bound::Unbounded => None,
            };
            self.defer(from, end.as_deref(), action)?;
            break;
        }
        budget.is_damaged |= prev_kv && is_damaged;
        Ok(DeleteRangeResponse {
            deleted: i64::from(self.changes - first_sub),
            prev_kvs,
        })
    }

    /// Reads the first keys within `bounds` into the buffer, at most as many as a deletion piece
    /// (range tombstone) holds. Reads their values only for watchers and for `prev_kv`, and returns
    /// false if one of those is damaged.
    fn read_some(&mut self, bounds: Bounds<'_>, prev_kv: bool) -> Result<bool> {
        let wants_values = prev_kv || self.is_watched();
        let may_do_without = self.as_etcd || !prev_kv;
        let buffer = &mut self.scratch.deletions;
        let limits = self.limits;
        let read = &*self.batch;
        let forward = Direction::Forward;
        // A scan would also visit the key's neighbours, which may be damaged.
        let only_key = match bounds {
            (Bound::Included(first), Bound::Included(last)) if first == last => Some(first),
            _ => None,
        };
        if wants_values {
            buffer.clear();
            let scanned = match only_key {
                Some(key) => (read.get(LATEST, key).map_err(MvccError::from)).map(|found| {
                    if let Some(record) = found {
                        buffer.push(key, &Peek::whole(record));
                    }
                }),
                None => scan(read, LATEST, bounds, forward, &mut |key, record| {
                    buffer.push(key, &Peek::whole(record));
                    Ok(break_if(limits.is_full(buffer)))
                }),
            };
            match scanned {
                Err(MvccError::Backend(error)) if error.is_damage() && may_do_without => {}
                scanned => return scanned.map(|()| true),
            }
        }
        buffer.clear();
        let mut is_intact = true;
        let mut visit = |key: &[u8], found: Peek<'_>| {
            let mut found = whole_unless(read, LATEST, key, found, has_metadata)?;
            is_intact &= !wants_values || complete_if_intact(read, key, &mut found)?;
            buffer.push(key, &found);
            Ok(break_if(limits.is_full(buffer)))
        };
        match only_key {
            Some(key) => peek_range(read, KeyRange::One(key), &mut visit)?,
            None => peek_scan(read, LATEST, bounds, forward, &mut visit)?,
        }
        Ok(is_intact)
    }

    fn has_room_for_buffer(&mut self) -> Result<bool> {
        let buffer = &self.scratch.deletions;
        if buffer.bytes() <= FEW_BYTES && !self.limits.is_full(buffer) {
            return Ok(true);
        }
        self.has_room(buffer.bytes())
    }

    /// Returns whether entries of `bytes` bytes fit, and leave space for other commands.
    pub(super) fn has_room(&mut self, bytes: usize) -> Result<bool> {
        match self.reserve(bytes) {
            Err(error) if error.is_no_space() => Ok(false),
            reserved => Ok(reserved.map(|()| true)?),
        }
    }

    /// Fails with a disk-full error unless entries of `bytes` bytes fit without using the space
    /// that is left for other commands.
    fn reserve(&mut self, bytes: usize) -> backend::Result<()> {
        self.batch
            .stored_mut()
            .below()
            .reserve(2 * bytes + SPARE_BYTES)
    }

    /// Deletes the keys in the buffer, and passes them to `keep`. Returns the key to continue from,
    /// if there may be more.
    fn delete_buffer(
        &mut self,
        action: Action,
        keep: &mut dyn FnMut(&[u8], &VersionRecord<'_>),
    ) -> Result<Option<Vec<u8>>> {
        let buffer = std::mem::take(&mut self.scratch.deletions);
        let limits = self.limits;
        for (key, old) in buffer.iter() {
            let deletion = Deletion::new(
                key,
                &old,
                self.next_revision(),
                action,
                self.state.hash,
                self.state.usage,
            )?;
            self.log_deletion(&deletion)?;
            keep(key, &deletion.replaced);
        }
        let mut next = None;
        if let Some((first, last)) = buffer.span() {
            let removed = if buffer.count() == 1 {
                u64::from(self.batch.delete(LATEST, first)?)
            } else {
                let bounds = (Bound::Included(first), Bound::Included(last));
                self.batch.delete_range(LATEST, bounds)?
            };
            debug_assert_eq!(removed, buffer.count() as u64, "each has a tombstone");
            next = limits.is_full(&buffer).then(|| successor(last));
        }
        self.scratch.deletions = buffer;
        Ok(next)
    }

    /// Writes the tombstone and the UNDO_LOG entry of a deletion. The caller removes the key
    /// from LATEST.
    fn log_deletion(&mut self, deletion: &Deletion<'_>) -> Result<()> {
        let &Deletion { key, revision, .. } = deletion;
        self.recount(key, Recount::Remove)?;
        let Scratch { record, change, .. } = &mut *self.scratch;
        deletion.tombstone(record)?;
        deletion.change(change);
        if let Some(collector) = &mut self.collector {
            if deletion.unread > 0 {
                collector.skip(revision.main);
            }
            let event = event_of(
                ChangeKind::Delete,
                deletion.action,
                key,
                revision,
                None,
                Some(&deletion.replaced),
            );
            collector.push(revision.sub, &event);
        }
        self.batch.put(DEAD, key, record)?;
        let log_key = revision.log_key();
        (deletion.undo()).put(self.batch.stored_mut(), key, &log_key, change)?;
        let logged = log_key.len() + change.len() + deletion.unread;
        self.count_change(logged, deletion.hash, deletion.usage);
        self.move_key(key, deletion.replaced.lease, 0)
    }

    /// Deletes the keys from `from` up to `end` by storing deletion pieces (range tombstones).
    pub(super) fn defer(&mut self, from: &[u8], end: Option<&[u8]>, action: Action) -> Result<()> {
        let mut from = from.to_vec();
        let limits = self.limits;
        self.batch.stored_mut().below().use_reserve();
        let mut is_full = false;
        // The last range tombstone, which is not stored yet, and the number of precomputed key
        // ranges (tallies) that it joins.
        let mut open: Option<(Piece, u32)> = None;
        while let Some(tally) = self.survey.take(self.batch.stored(), &from, end, limits)? {
            from.clone_from(&tally.until);
            is_full = is_full || !self.has_room(0)?;
            let joins = |(piece, tallies): &(Piece, u32)| {
                is_full && *tallies < JOINED_PIECES && piece.until == tally.first
            };
            if let Some((piece, _)) = open.take_if(|open| tally.has_own_lease || !joins(open)) {
                self.store_piece(&piece)?;
            }
            if tally.has_own_lease {
                // Deletes these keys now instead of deferring them: a lease that belongs to a key
                // is revoked with that key, and the store's caller must learn of that immediately.
                let mut next = Some(tally.first);
                while let Some(first) = next.filter(|first| *first < from) {
                    let rest = (Bound::Included(&first[..]), Bound::Excluded(&from[..]));
                    self.read_some(rest, false)?;
                    next = self.delete_buffer(action, &mut |_, _| {})?;
                }
                continue;
            }
            let (piece, tallies) =
                open.get_or_insert_with(|| (self.piece_at(tally.first, action), 0));
            piece.until = tally.until;
            piece.keys += tally.share.keys;
            *tallies += 1;
            self.changes += tally.share.keys;
            tally.share.delete_from(&mut self.state);
        }
        open.map_or(Ok(()), |(piece, _)| self.store_piece(&piece))
    }

    /// Returns a deletion piece (range tombstone) without keys, which begins with the next change.
    fn piece_at(&self, first: Vec<u8>, action: Action) -> Piece {
        Piece {
            first,
            until: Vec::new(),
            keys: 0,
            revision: self.next_revision(),
            action,
            hash: self.state.hash,
            history: self.state.usage.history,
        }
    }

    fn store_piece(&mut self, piece: &Piece) -> Result<()> {
        if !std::mem::replace(&mut self.batch.is_on, true) {
            piece::begin(self.batch.stored_mut())?;
        }
        piece.store(self.batch.stored_mut())?;
        if let Some(collector) = &mut self.collector {
            collector.skip(piece.revision.main);
        }
        Ok(())
    }
}
