//! Pieces: range tombstones for runs of keys that are logically deleted, but still stored in
//! LATEST.
//!
//! A piece spans an interval of keys and an interval of revisions. No two pieces overlap in either.
//! Each piece is stored twice, keyed by the end of each interval, so one seek finds it by key or by
//! revision.
//!
//! Damage loses no piece. The engine keeps their leaves twice, and [`END`] keeps a scan within those
//! leaves. An entry with a long key lies elsewhere, but the order of revisions can stand in for it.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow, RangeBounds};

use varve_types::Action;

use super::one_key::Deletion;
use crate::backend::{ALL_KEYS, Bounds, Direction, Peek, Read, StoreHint, TreeId, is_empty};
use crate::layered::Put;
use crate::mvcc::LATEST;
use crate::mvcc::damage::unless_damaged;
use crate::mvcc::entries::{has_metadata, peek_scan, scan, whole_unless};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::Revision;
use crate::mvcc::layers::StoredBatch;
use crate::mvcc::long_keys::is_long;
use crate::mvcc::usage::Usage;
use crate::varint;

/// The tree that holds the range tombstones of large deletions until their keys are physically removed; the
/// tombstones are local to each member and not sent in snapshots. It also stores keys too long for the
/// storage engine, and the marker that compression has been enabled.
pub(super) const PIECES: TreeId = TreeId(7);

/// Without a lost piece, no key could be told from a deleted one.
pub(in crate::mvcc) const KEEP_PIECES_TWICE: StoreHint = StoreHint::KeepFirstTwice {
    tree: PIECES,
    until: &[Order::Revision as u8 + 1],
};

/// The key of an empty entry that follows all pieces, as long as there are any.
const END: &[u8] = &[Order::Revision as u8, 0xff];

/// The order in which deletion pieces (range tombstones) are searched. It is the first byte of
/// their keys in [`PIECES`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    /// By key, as in the trees LATEST and DEAD.
    Key = 0,
    /// By revision, as in the tree UNDO_LOG.
    Revision = 1,
}

impl Order {
    fn entry(self, key: &[u8]) -> Vec<u8> {
        [&[self as u8], key].concat()
    }

    /// Returns a key after all entries in this order.
    fn end(self) -> Vec<u8> {
        match self {
            Self::Key => Self::Revision.entry(&[]),
            Self::Revision => self.entry(&[0x80]),
        }
    }
}

/// A range tombstone: an interval in which one command has deleted all keys of LATEST.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mvcc) struct Piece {
    /// The start of the deleted key range, inclusive.
    pub(super) first: Vec<u8>,
    /// The end of the deleted key range, exclusive.
    pub(super) until: Vec<u8>,
    /// Number of keys in the deleted range.
    pub(super) keys: u32,
    /// The revision at which the first key of this range is deleted.
    pub(in crate::mvcc) revision: Revision,
    pub(super) action: Action,
    /// The hash of all live keys in the store, just before the first key of this range is deleted.
    pub(super) hash: u128,
    /// The store's running total of history bytes, just before the first key of this range is deleted.
    pub(super) history: u64,
}

pub(super) type Flow = Result<ControlFlow<()>>;

impl Piece {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(48 + self.first.len() + self.until.len());
        out.push(self.action as u8);
        out.extend_from_slice(&self.hash.to_le_bytes());
        varint::put(&mut out, self.history);
        varint::put(&mut out, self.revision.main as u64);
        varint::put(&mut out, u64::from(self.revision.sub));
        varint::put(&mut out, u64::from(self.keys));
        varint::put(&mut out, self.first.len() as u64);
        out.extend_from_slice(&self.first);
        out.extend_from_slice(&self.until);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (action, rest) = bytes.split_first()?;
        let (hash, mut rest) = rest.split_first_chunk()?;
        let history = varint::take(&mut rest)?;
        let main = varint::take_i64(&mut rest)?;
        let sub = varint::take_u32(&mut rest)?;
        let keys = varint::take_u32(&mut rest)?;
        let length = varint::take_usize(&mut rest)?;
        let (first, until) = rest.split_at_checked(length)?;
        let is_valid = first < until && sub.checked_add(keys)? > sub;
        is_valid.then_some(Self {
            first: first.to_vec(),
            until: until.to_vec(),
            keys,
            revision: Revision { main, sub },
            action: Action::from_number(*action)?,
            hash: u128::from_le_bytes(*hash),
            history,
        })
    }

    /// Returns the start and the exclusive end of the deletion piece's interval.
    fn span(&self, order: Order) -> (Cow<'_, [u8]>, Cow<'_, [u8]>) {
        let log_key = |keys| {
            let mut revision = self.revision;
            revision.sub += keys;
            Cow::Owned(revision.log_key().to_vec())
        };
        match order {
            Order::Key => (Cow::from(&self.first), Cow::from(&self.until)),
            Order::Revision => (log_key(0), log_key(self.keys)),
        }
    }

    /// Returns whether `bounds` are exactly the deletion piece's interval.
    pub(super) fn spans(&self, order: Order, bounds: Bounds<'_>) -> bool {
        let (first, until) = self.span(order);
        bounds == (Bound::Included(&*first), Bound::Excluded(&*until))
    }

    pub(super) fn store(&self, batch: &mut StoredBatch<'_>) -> Result<()> {
        let value = self.encode();
        for order in [Order::Key, Order::Revision] {
            batch.put_with(PIECES, &order.entry(&self.span(order).1), &value, Put::NEAR)?;
        }
        Ok(())
    }

    pub(super) fn remove(&self, batch: &mut StoredBatch<'_>) -> Result<()> {
        for order in [Order::Key, Order::Revision] {
            let entry = order.entry(&self.span(order).1);
            if !is_long(&entry) || unless_damaged(batch.peek(PIECES, &entry))?.is_some() {
                batch.delete(PIECES, &entry)?;
            }
        }
        Ok(())
    }

    /// Advances the deletion piece (range tombstone) past `deletion`, which is the deletion of its
    /// first key. The caller updates `first`.
    pub(super) fn pass(&mut self, deletion: &Deletion<'_>) {
        self.keys -= 1;
        self.revision.sub += 1;
        self.hash = deletion.hash;
        self.history = deletion.usage.history;
    }

    /// Calls `visit` for the deletion of each key of the deletion piece (range tombstone), in
    /// order, until `visit` returns `Break`.
    pub(super) fn walk(
        &self,
        stored: &dyn Read,
        needs_values: bool,
        visit: &mut dyn FnMut(&Deletion<'_>) -> Flow,
    ) -> Result<()> {
        let changed = || MvccError::damaged(LATEST, &self.first, "deleted keys have changed");
        let mut rest = self.clone();
        let mut flow = ControlFlow::Continue(());
        let keys = (
            Bound::Included(&self.first[..]),
            Bound::Excluded(&self.until[..]),
        );
        let mut pass = |key: &[u8], old: Peek<'_>| {
            if rest.keys == 0 {
                return Err(changed());
            }
            let usage = Usage {
                history: rest.history,
                ..Usage::default()
            };
            let deletion = Deletion::new(key, &old, rest.revision, rest.action, rest.hash, usage)?;
            rest.pass(&deletion);
            flow = visit(&deletion)?;
            Ok(flow)
        };
        if needs_values {
            let visit = &mut |key: &[u8], old: &[u8]| pass(key, Peek::whole(old));
            scan(stored, LATEST, keys, Direction::Forward, visit)?;
        } else {
            peek_scan(stored, LATEST, keys, Direction::Forward, &mut |key, old| {
                pass(key, whole_unless(stored, LATEST, key, old, has_metadata)?)
            })?;
        }
        if flow.is_continue() && rest.keys > 0 {
            return Err(changed());
        }
        Ok(())
    }
}

/// Calls `visit` for the deletion pieces (range tombstones) that end after the start of `bounds`,
/// until it returns `Break`. A backward scan begins with the first piece that ends after the end of
/// `bounds`.
fn each(
    stored: &dyn Read,
    order: Order,
    direction: Direction,
    bounds: Bounds<'_>,
    visit: &mut dyn FnMut(Piece) -> Flow,
) -> Result<()> {
    let start = match bounds.0 {
        Bound::Included(key) | Bound::Excluded(key) => order.entry(key),
        Bound::Unbounded => order.entry(&[]),
    };
    let mut end = order.end();
    if let (Direction::Backward, Bound::Included(key) | Bound::Excluded(key)) =
        (direction, bounds.1)
        && let Some(last) = first_after(stored, order, key)?
    {
        end = order.entry(&last.span(order).1);
    }
    let entries = (Bound::Excluded(&start[..]), Bound::Included(&end[..]));
    let mut visited = 0;
    let mut has_ended = false;
    let scanned = scan(stored, PIECES, entries, direction, &mut |entry, value| {
        let damaged = || MvccError::damaged(PIECES, entry, "not a piece of a deletion");
        let flow = visit(Piece::decode(value).ok_or_else(damaged)?);
        visited += 1;
        has_ended = !matches!(flow, Ok(ControlFlow::Continue(())));
        flow
    });
    match (scanned, order) {
        (Err(error), Order::Key) if error.is_damage() && !has_ended => {
            let mut rest = sorted_by_key(stored, entries, direction)?
                .into_iter()
                .skip(visited);
            while let Some(piece) = rest.next()
                && visit(piece)?.is_continue()
            {}
            Ok(())
        }
        (scanned, _) => scanned,
    }
}

/// Returns the pieces that have these `entries` in the order of keys, without reading those entries.
#[cold]
fn sorted_by_key(
    stored: &dyn Read,
    entries: Bounds<'_>,
    direction: Direction,
) -> Result<Vec<Piece>> {
    let mut pieces = Vec::new();
    each(
        stored,
        Order::Revision,
        Direction::Forward,
        ALL_KEYS,
        &mut |piece| {
            if RangeBounds::<[u8]>::contains(&entries, &Order::Key.entry(&piece.until)[..]) {
                pieces.push(piece);
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    pieces.sort_unstable_by(|one, other| one.until.cmp(&other.until));
    if direction == Direction::Backward {
        pieces.reverse();
    }
    Ok(pieces)
}

/// Prepares a store without pieces for the first one.
pub(super) fn begin(batch: &mut StoredBatch<'_>) -> Result<()> {
    Ok(batch.put(PIECES, END, &[])?)
}

/// Tidies up after the last piece.
pub(super) fn finish(batch: &mut StoredBatch<'_>) -> Result<()> {
    Ok(batch.delete(PIECES, END).map(drop)?)
}

/// Returns the first deletion piece (range tombstone) that ends after `key`.
fn first_after(stored: &dyn Read, order: Order, key: &[u8]) -> Result<Option<Piece>> {
    let mut found = None;
    let rest = (Bound::Included(key), Bound::Unbounded);
    each(stored, order, Direction::Forward, rest, &mut |piece| {
        found = Some(piece);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

pub(super) fn oldest(stored: &dyn Read) -> Result<Option<Piece>> {
    first_after(stored, Order::Revision, &[])
}

/// Returns the deletion piece (range tombstone) whose interval contains `key`.
pub(super) fn covering(stored: &dyn Read, order: Order, key: &[u8]) -> Result<Option<Piece>> {
    let piece = first_after(stored, order, key)?;
    Ok(piece.filter(|piece| &*piece.span(order).0 <= key))
}

/// Returns the part of `bounds` that remains to be scanned when a scan reaches `edge`. A key that
/// equals `edge` counts as above it.
pub(super) fn beyond<'a>(
    bounds: Bounds<'a>,
    direction: Direction,
    edge: Option<&'a [u8]>,
) -> Bounds<'a> {
    match direction {
        Direction::Forward => (edge.map_or(bounds.0, Bound::Included), bounds.1),
        Direction::Backward => (bounds.0, edge.map_or(bounds.1, Bound::Excluded)),
    }
}

/// Returns the part of `bounds` from `first` up to `until`.
fn clip<'a>((start, end): Bounds<'a>, first: &'a [u8], until: &'a [u8]) -> Bounds<'a> {
    let start = match start {
        Bound::Included(key) | Bound::Excluded(key) if key >= first => start,
        _ => Bound::Included(first),
    };
    let end = match end {
        Bound::Included(key) | Bound::Excluded(key) if key < until => end,
        _ => Bound::Excluded(until),
    };
    (start, end)
}

/// Called for a part of a range, with the deletion piece (range tombstone) that it lies in.
pub(super) type PartVisitor<'v> = dyn FnMut(Bounds<'_>, Option<&Piece>) -> Flow + 'v;

/// Splits `bounds` at the boundaries of deletion pieces (range tombstones), and calls `visit` for
/// the parts until it returns `Break`.
pub(super) fn parts(
    stored: &dyn Read,
    order: Order,
    direction: Direction,
    bounds: Bounds<'_>,
    visit: &mut PartVisitor<'_>,
) -> Result<()> {
    if is_empty(bounds) {
        return Ok(());
    }
    let (mut edge, mut flow): (Option<Vec<u8>>, _) = (None, ControlFlow::Continue(()));
    each(stored, order, direction, bounds, &mut |piece| {
        let (first, until) = piece.span(order);
        let inside = clip(bounds, &first, &until);
        let rest = beyond(bounds, direction, edge.as_deref());
        let (gap, next) = match direction {
            Direction::Forward if is_empty(inside) => return Ok(ControlFlow::Break(())),
            Direction::Backward if is_empty(inside) => return Ok(ControlFlow::Continue(())),
            Direction::Forward => ((rest.0, Bound::Excluded(&*first)), &until),
            Direction::Backward => ((Bound::Included(&*until), rest.1), &first),
        };
        if !is_empty(gap) {
            flow = visit(gap, None)?;
        }
        if flow.is_continue() {
            flow = visit(inside, Some(&piece))?;
        }
        edge = Some(next.to_vec());
        Ok(flow)
    })?;
    let rest = beyond(bounds, direction, edge.as_deref());
    if flow.is_continue() && !is_empty(rest) {
        // This is the last part, so a `Break` changes nothing.
        let _ = visit(rest, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Random;

    const GOLDEN: &[u8] = b"\x04\x02\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xac\x02\x09\x05\x03\x02abb";

    #[test]
    fn a_range_tombstone_encodes_to_its_golden_bytes() {
        let piece = Piece {
            first: b"ab".to_vec(),
            until: b"b".to_vec(),
            keys: 3,
            revision: Revision { main: 9, sub: 5 },
            action: Action::Expire,
            hash: 0x0102,
            history: 300,
        };
        assert_eq!(piece.encode(), GOLDEN);
        let entry = |order: Order| order.entry(&piece.span(order).1);
        assert_eq!(entry(Order::Key), b"\0b");
        assert_eq!(entry(Order::Revision), b"\x01\0\0\0\0\0\0\0\x09\0\0\0\x08");
        assert_eq!(Piece::decode(GOLDEN), Some(piece));
    }

    #[test]
    fn corrupt_bytes_never_decode_to_a_range_tombstone_with_an_empty_or_reversed_range() {
        let mut random = Random::new(1);
        for _ in 0..10_000 {
            let mut bytes = GOLDEN.to_vec();
            for _ in 0..=random.below(4) {
                bytes[random.below(GOLDEN.len())] = random.number() as u8;
            }
            bytes.truncate(random.below(2 * GOLDEN.len()));
            let Some(piece) = Piece::decode(&bytes) else {
                continue;
            };
            for (first, until) in [piece.span(Order::Key), piece.span(Order::Revision)] {
                assert!(first < until, "{bytes:?}");
            }
        }
    }
}
