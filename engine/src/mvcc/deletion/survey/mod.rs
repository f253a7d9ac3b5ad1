//! The survey: precomputes the hash and size of the keys that a large range deletion will remove.
//!
//! The first change after a deletion stores the state hash, which must exclude the deleted keys. So
//! even a deferred deletion needs the hash of every key, and reading them all at once would delay
//! other writes. A node therefore *announces* a large deletion in the log first. Each member then
//! reads the range in small steps, and keeps a [`Tally`] for each future piece. The node proposes
//! the deletion once its own survey is complete.
//!
//! An announcement is a transaction without compares that has deletions only in its failure branch.
//! That branch never runs, so an announcement changes no data, whichever release applies it.
//!
//! Tallies are only a cache: the command computes those that are missing. Invariants:
//! - Tallies overlap neither each other nor a piece, and none is empty.
//! - A tally is exact, because each write to its interval corrects it ([`BatchWriter::recount`]).
//!   If a write batch is dropped without being published, all tallies are discarded.

mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};
use std::time::Instant;

use varve_types::{KeyRange, TxnRequest};

use super::announcement::collect_ranges;
use super::limits::{DeletionLimits, PIECE_BYTES};
use super::piece::{Order, parts};
use crate::backend::{Bounds, Direction, Peek, Read, break_if};
use crate::mvcc::LATEST;
use crate::mvcc::entries::{decode, has_metadata, peek_scan, whole_unless};
use crate::mvcc::error::Result;
use crate::mvcc::hash::known_hash;
use crate::mvcc::lease::belongs_to_key;
use crate::mvcc::state::MvccState;
use crate::mvcc::usage::{Usage, leased_bytes};
use crate::tuning::SURVEY_TIMEOUT;

/// Maximum number of key ranges whose hash and size one background call precomputes for an upcoming large
/// deletion.
const STEP_TALLIES: usize = 64;
/// The work limit, in bytes of live data, of one background step that precomputes the hash and size of a
/// range about to be deleted. The step ends once it has covered at least this much.
const STEP_BYTES: u64 = 4 << 20;
/// Maximum number of upcoming range deletions queued to have their hash and size precomputed. Further ones
/// are not queued.
const MAX_ANNOUNCED: usize = 128;

#[cfg(test)]
thread_local! {
    /// Number of keys that this thread has read to compute the hash and size of ranges to delete. For tests.
    pub(in crate::mvcc) static KEYS_READ: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// The change in the store's state that results from deleting a set of keys.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Share {
    pub(super) keys: u32,
    hash: u128,
    /// Bytes by which the store's live data shrinks when a set of keys is deleted, in the storage quota's
    /// accounting.
    live: u64,
    /// Bytes by which the store's MVCC history grows when a set of keys is deleted, in the storage quota's
    /// accounting.
    history: u64,
}

impl Share {
    /// Returns the effect of deleting one live key, and the key's lease.
    fn of(stored: &dyn Read, key: &[u8], found: Peek<'_>) -> Result<(Self, i64)> {
        let found = whole_unless(stored, LATEST, key, found, has_metadata)?;
        let record = decode(LATEST, key, &found.bytes)?;
        let value_bytes = found.length - found.bytes.len() + record.value.len();
        let mut usage = Usage::default();
        usage.delete(key.len(), value_bytes);
        if record.lease != 0 {
            usage.remove_live(leased_bytes(key.len()));
        }
        let share = Self {
            keys: 1,
            hash: known_hash(key, &record),
            live: usage.live.wrapping_neg(),
            history: usage.history,
        };
        Ok((share, record.lease))
    }

    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.hash = self.hash.wrapping_add(other.hash);
        self.live += other.live;
        self.history += other.history;
    }

    fn remove(&mut self, other: Self) {
        self.keys -= other.keys;
        self.hash = self.hash.wrapping_sub(other.hash);
        self.live -= other.live;
        self.history -= other.history;
    }

    pub(super) fn delete_from(self, state: &mut MvccState) {
        state.hash = state.hash.wrapping_sub(self.hash);
        state.usage.remove_live(self.live);
        state.usage.history = state.usage.history.wrapping_add(self.history);
    }

    /// Returns whether these keys reach the limit of keys or bytes for `count` deletion pieces
    /// (range tombstones).
    fn fills(&self, count: u32, limits: DeletionLimits) -> bool {
        self.keys / count >= limits.piece_keys || self.live / u64::from(count) >= PIECE_BYTES as u64
    }
}

/// The precomputed hash and size of the live keys from `first` up to `until`.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) first: Vec<u8>,
    pub(super) until: Vec<u8>,
    pub(super) share: Share,
    /// Whether the key range may contain a key whose put created a lease just for that key.
    /// Deleting such a key must also revoke the lease.
    pub(super) has_own_lease: bool,
}

impl Tally {
    /// Reads the first live keys within `bounds`. Skips leading deletion pieces (range
    /// tombstones), and stops at the next one.
    fn read(stored: &dyn Read, bounds: Bounds<'_>, limits: DeletionLimits) -> Result<Option<Self>> {
        let mut tally = Self::default();
        let mut last_lease = 0;
        let forward = Direction::Forward;
        parts(stored, Order::Key, forward, bounds, &mut |part, piece| {
            if piece.is_some() {
                return Ok(ControlFlow::Continue(()));
            }
            peek_scan(stored, LATEST, part, forward, &mut |key, found| {
                tally.until.clear();
                tally.until.extend_from_slice(key);
                if tally.share.keys == 0 {
                    tally.first = key.to_vec();
                } else if tally.share.fills(1, limits) {
                    // The tally (precomputed hash and size) ends where the next one starts, so that
                    // their range tombstones are adjacent, and a scan skips both at once.
                    return Ok(ControlFlow::Break(()));
                }
                tally.until.push(0);
                let (share, lease) = Share::of(stored, key, found)?;
                tally.share.add(share);
                if lease != 0 && std::mem::replace(&mut last_lease, lease) != lease {
                    tally.has_own_lease |= belongs_to_key(stored, lease)?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
            Ok(break_if(tally.share.keys > 0))
        })?;
        #[cfg(test)]
        KEYS_READ.set(KEYS_READ.get() + u64::from(tally.share.keys));
        Ok((tally.share.keys > 0).then_some(tally))
    }
}

/// The key ranges of upcoming large deletions. The hash and the size of the records in each range
/// are computed in advance, so that the deletion need not read them.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Survey {
    /// The key ranges of upcoming deletions whose hash and size are still to be computed: first key, and
    /// exclusive end if any.
    announced: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    /// The hash and size precomputed for each key range of an upcoming deletion, keyed by the range's
    /// exclusive end.
    tallies: BTreeMap<Vec<u8>, Tally>,
    last_step: Option<Instant>,
}

impl Survey {
    /// Queues the key ranges of `txn` for precomputation, if `txn` announces a large deletion.
    pub(in crate::mvcc) fn note(&mut self, txn: &TxnRequest<'_>) {
        if !txn.compare.is_empty() || !txn.success.is_empty() {
            return;
        }
        let mut deletions = Vec::new();
        collect_ranges(txn, &mut deletions);
        for delete in deletions.iter().take(MAX_ANNOUNCED - self.announced.len()) {
            let end = match delete.range() {
                KeyRange::Between(_, end) => Some(end.to_vec()),
                _ => None,
            };
            self.announced.push_back((delete.key.to_vec(), end));
        }
    }

    pub(in crate::mvcc) fn is_pending(&self) -> bool {
        !self.announced.is_empty()
    }

    pub(in crate::mvcc) fn has_tallies(&self) -> bool {
        !self.tallies.is_empty()
    }

    /// Drops the tallies (precomputed hashes and sizes) of an announced deletion that has not
    /// arrived in time.
    pub(in crate::mvcc) fn expire(&mut self, now: Instant) {
        if self
            .last_step
            .take_if(|at| now - *at >= SURVEY_TIMEOUT)
            .is_some()
        {
            self.tallies.clear();
        }
    }

    /// Precomputes hash and size for the next part of the oldest announced deletion. `stored` is
    /// the newest state.
    pub(in crate::mvcc) fn step(
        &mut self,
        stored: &dyn Read,
        limits: DeletionLimits,
        now: Instant,
    ) -> Result<()> {
        let Some((mut from, end)) = self.announced.pop_front() else {
            return Ok(());
        };
        self.last_step = Some(now);
        let mut tallies = 0;
        let mut bytes = 0;
        while tallies < STEP_TALLIES && bytes < STEP_BYTES {
            let Some(tally) = self.take(stored, &from, end.as_deref(), limits)? else {
                return Ok(());
            };
            tallies += 1;
            bytes += tally.share.live;
            from.clone_from(&tally.until);
            self.tallies.insert(tally.until.clone(), tally);
        }
        self.announced.push_front((from, end));
        Ok(())
    }

    /// Returns the tally (precomputed hash and size) of the first live keys from `from` up to
    /// `end`, and removes that tally from the survey.
    pub(super) fn take(
        &mut self,
        stored: &dyn Read,
        from: &[u8],
        end: Option<&[u8]>,
        limits: DeletionLimits,
    ) -> Result<Option<Tally>> {
        let is_inside = |key: &[u8]| end.is_none_or(|end| key < end);
        while is_inside(from) {
            let later = (Bound::Excluded(from), Bound::Unbounded);
            let next = self.tallies.range::<[u8], _>(later).next();
            let Some((_, next)) = next.filter(|(_, next)| is_inside(&next.first)) else {
                let end = end.map_or(Bound::Unbounded, Bound::Excluded);
                return Tally::read(stored, (Bound::Included(from), end), limits);
            };
            let gap = (Bound::Included(from), Bound::Excluded(&next.first[..]));
            if let Some(tally) = Tally::read(stored, gap, limits)? {
                return Ok(Some(tally));
            }
            let fits = from <= &next.first[..] && end.is_none_or(|end| &next.until[..] <= end);
            let until = next.until.clone();
            let next = self.tallies.remove(&until);
            if fits {
                return Ok(next);
            }
        }
        Ok(None)
    }
}

/// The direction in which a write corrects the precomputed hash and size of a key range.
#[derive(Clone, Copy)]
pub(in crate::mvcc) enum Recount {
    /// The key is about to be replaced or deleted.
    Remove,
    /// The key was put.
    Add,
}
