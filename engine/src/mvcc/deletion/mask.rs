//! The mask: a read layer that shows the trees as if all deferred range deletions had been carried
//! out key by key.
//!
//! | tree | within a deletion piece (range tombstone) |
//! |---|---|
//! | LATEST, LEASED | the stored entries are hidden |
//! | DEAD, UNDO_LOG | entries are computed from the records in LATEST |
//! | PIECES | has a computed entry for each hidden record: see [`unswept`] |
//!
//! Through the mask, the state record in META has its usual format. The only visible difference
//! from a key-by-key deletion is that the byte counts of DEAD and UNDO_LOG leave out the computed
//! entries.
//!
//! A store without pieces is read directly.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow, Deref};

use super::PackedPeeks;
use super::piece::{Flow, Order, PIECES, Piece, beyond, covering, parts};
use crate::backend::{
    self, Applied, BackendError, Bounds, Direction, Peek, PeekVisitor, Read, Sums, TreeId, Visitor,
    is_empty,
};
use crate::mvcc::entries::{peek_scan, scan};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::{LogKey, Revision, STATE};
use crate::mvcc::layers::{SharedRead, StoredBatch};
use crate::mvcc::lease::split_entry;
use crate::mvcc::state::without_pieces;
use crate::mvcc::{DEAD, LATEST, LEASED, META, UNDO_LOG};

/// A snapshot or a batch, seen through the mask that hides the keys of deferred range deletions.
pub(in crate::mvcc) struct Mask<S>(pub(in crate::mvcc) S);

/// The stored trees behind a [`Mask`].
pub(in crate::mvcc) trait Stored {
    fn trees(&self) -> &dyn Read;
}

impl Stored for SharedRead {
    fn trees(&self) -> &dyn Read {
        &**self
    }
}

impl Stored for StoredBatch<'_> {
    fn trees(&self) -> &dyn Read {
        &**self
    }
}

/// The result of looking up a key through the deferred-deletion mask.
enum Value {
    /// The deferred-deletion mask does not affect the key: its stored value applies, if there is
    /// one.
    Stored,
    Hidden,
    Computed(Peek<'static>),
    /// The value is stored in LATEST, under the suffix of the key that begins at this offset.
    Latest(usize),
}

fn order_of(tree: TreeId) -> Order {
    match tree {
        UNDO_LOG => Order::Revision,
        _ => Order::Key,
    }
}

fn backend_error(error: MvccError) -> BackendError {
    match error {
        MvccError::Backend(error) => error,
        error => BackendError::other("deletion", error.to_string()),
    }
}

/// The tag byte of a lookup key (tag, revision, user key) that fetches a range-deleted record before its
/// physical removal. Such keys are never stored, but share the [`PIECES`] tree with tags 0 and 1 (range
/// tombstones) and 2 (long keys).
const UNSWEPT: u8 = 3;

/// Returns whether `read` goes through the mask.
pub(in crate::mvcc) fn is_masked(read: &dyn Read) -> Result<bool> {
    Ok(read.peek(PIECES, &[UNSWEPT])?.is_some())
}

/// Returns the last record of `key`, if a deletion piece (range tombstone) deletes it after
/// `target`. The same record is in UNDO_LOG, but computing that entry means reading the whole
/// piece. Returns `None` if the mask is not active.
pub(in crate::mvcc) fn unswept<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
) -> Result<Option<Cow<'r, [u8]>>> {
    Ok(read.get(PIECES, &[&[UNSWEPT], &target.log_key()[..], key].concat())?)
}

/// Calls `visit` for the entries of DEAD or UNDO_LOG that `piece` has within `bounds`, in order.
/// Unless `is_whole`, they may lack the deleted values.
fn computed(
    stored: &dyn Read,
    piece: &Piece,
    tree: TreeId,
    is_whole: bool,
    bounds: Bounds<'_>,
    visit: &mut EntryVisitor<'_>,
) -> Result<()> {
    let mut value = Vec::new();
    let mut piece = Cow::Borrowed(piece);
    if let (DEAD, Bound::Included(first) | Bound::Excluded(first)) = (tree, bounds.0)
        && first > &piece.first[..]
    {
        // Skips the piece's keys before `first` by counting them. They need not be read, because an
        // entry of DEAD holds no running hash or size.
        let passed = (Bound::Included(&piece.first[..]), Bound::Excluded(first));
        let passed = stored.sums(LATEST, passed)?.entries as u32;
        let rest = piece.to_mut();
        rest.first = first.to_vec();
        rest.keys = rest.keys.saturating_sub(passed);
        rest.revision.sub += passed;
    }
    // A lookup of one entry passes the values before it unread.
    let is_lookup = bounds.0 == bounds.1 && bounds.0 != Bound::Unbounded;
    let needs_values = is_whole && tree == UNDO_LOG;
    piece.walk(stored, needs_values && !is_lookup, &mut |deletion| {
        let log_key = deletion.revision.log_key();
        let key = match tree {
            UNDO_LOG => &log_key[..],
            _ => deletion.key,
        };
        if is_empty((Bound::Included(key), bounds.1)) {
            return Ok(ControlFlow::Break(()));
        }
        if is_empty((bounds.0, Bound::Included(key))) {
            return Ok(ControlFlow::Continue(()));
        }
        if tree != UNDO_LOG {
            deletion.tombstone(&mut value)?;
            return visit(key, Peek::whole(&value[..]));
        }
        deletion.change(&mut value);
        let length = value.len() + deletion.unread;
        if needs_values && deletion.unread > 0 {
            let record = stored.get(LATEST, deletion.key)?.unwrap_or_default();
            value.extend(record.iter().skip(deletion.old.len()));
        }
        let bytes = Cow::Borrowed(&value[..]);
        visit(key, Peek { bytes, length })
    })
}

/// Returns the entries of DEAD or UNDO_LOG that `piece` has within `bounds`, in order.
fn collected(
    stored: &dyn Read,
    piece: &Piece,
    tree: TreeId,
    is_whole: bool,
    bounds: Bounds<'_>,
) -> Result<PackedPeeks> {
    let mut entries = PackedPeeks::default();
    computed(stored, piece, tree, is_whole, bounds, &mut |key, value| {
        entries.push(key, &value);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(entries)
}

fn value_of(stored: &dyn Read, tree: TreeId, key: &[u8], is_whole: bool) -> Result<Value> {
    let place = match tree {
        LATEST | DEAD | UNDO_LOG => key,
        LEASED => split_entry(key)?.1,
        META if key == STATE => {
            let state = stored.get(tree, key)?;
            return Ok(state.map_or(Value::Stored, |state| {
                Value::Computed(Peek::whole(without_pieces(&state)))
            }));
        }
        PIECES if key == [UNSWEPT] => return Ok(Value::Computed(Peek::whole(&[][..]))),
        PIECES if key.first() == Some(&UNSWEPT) => {
            let at = 1 + size_of::<LogKey>();
            let piece = covering(stored, Order::Key, &key[at..])?;
            let is_later = piece.is_some_and(|piece| piece.revision.log_key()[..] > key[1..at]);
            return Ok(if is_later {
                Value::Latest(at)
            } else {
                Value::Hidden
            });
        }
        _ => return Ok(Value::Stored),
    };
    let Some(piece) = covering(stored, order_of(tree), place)? else {
        return Ok(Value::Stored);
    };
    if matches!(tree, LATEST | LEASED) {
        return Ok(Value::Hidden);
    }
    let one = (Bound::Included(key), Bound::Included(key));
    let entries = collected(stored, &piece, tree, is_whole, one)?;
    let entry = entries.iter().next();
    Ok(entry.map_or(Value::Stored, |(_, Peek { bytes, length })| {
        let bytes = Cow::Owned(bytes.into_owned());
        Value::Computed(Peek { bytes, length })
    }))
}

type EntryVisitor<'v> = dyn FnMut(&[u8], Peek<'_>) -> Flow + 'v;

/// A scan through the deferred-deletion mask.
struct MaskedScan<'s> {
    stored: &'s dyn Read,
    tree: TreeId,
    direction: Direction,
    /// Whether the scan must read complete values. If false, the first bytes of each value are enough.
    is_whole: bool,
}

impl<'s> MaskedScan<'s> {
    fn new(stored: &'s dyn Read, tree: TreeId, direction: Direction, is_whole: bool) -> Self {
        Self {
            stored,
            tree,
            direction,
            is_whole,
        }
    }

    fn run(&self, bounds: Bounds<'_>, visit: &mut EntryVisitor<'_>) -> Result<()> {
        match self.tree {
            LATEST | DEAD | UNDO_LOG => parts(
                self.stored,
                order_of(self.tree),
                self.direction,
                bounds,
                &mut |part, piece| match piece {
                    None => self.plain(part, visit),
                    Some(_) if self.tree == LATEST => Ok(ControlFlow::Continue(())),
                    Some(piece) => self.merged(part, piece, visit),
                },
            ),
            LEASED => self.leased(bounds, visit),
            tree => {
                let visit = &mut |key: &[u8], value: Peek<'_>| {
                    if tree == META && key == STATE {
                        visit(key, Peek::whole(without_pieces(&value.bytes)))
                    } else {
                        visit(key, value)
                    }
                };
                self.plain(bounds, visit).map(|_| ())
            }
        }
    }

    /// Visits the stored entries within `bounds`, without applying the mask.
    fn plain(&self, bounds: Bounds<'_>, visit: &mut EntryVisitor<'_>) -> Flow {
        let mut flow = ControlFlow::Continue(());
        let mut pass = |key: &[u8], value: Peek<'_>| {
            flow = visit(key, value)?;
            Ok(flow)
        };
        if self.is_whole {
            let pass = &mut |key: &[u8], value: &[u8]| pass(key, Peek::whole(value));
            scan(self.stored, self.tree, bounds, self.direction, pass)?;
        } else {
            peek_scan(self.stored, self.tree, bounds, self.direction, &mut pass)?;
        }
        Ok(flow)
    }

    /// Visits the computed entries of `piece`, and the tombstones of older deletions between them.
    fn merged(&self, bounds: Bounds<'_>, piece: &Piece, visit: &mut EntryVisitor<'_>) -> Flow {
        let is_forward = self.direction == Direction::Forward;
        if is_forward && self.tree == UNDO_LOG {
            let mut flow = ControlFlow::Continue(());
            computed(
                self.stored,
                piece,
                UNDO_LOG,
                self.is_whole,
                bounds,
                &mut |key, value| {
                    flow = visit(key, value)?;
                    Ok(flow)
                },
            )?;
            return Ok(flow);
        }
        let entries = collected(self.stored, piece, self.tree, self.is_whole, bounds)?;
        let mut entries: Vec<_> = entries.iter().collect();
        if !is_forward {
            entries.reverse();
        }
        let mut entries = entries.into_iter().peekable();
        let flow = self.plain(bounds, &mut |next, stored| {
            let is_before = |(key, _): &(&[u8], Peek<'_>)| (*key < next) == is_forward;
            while let Some((key, value)) = entries.next_if(is_before) {
                if visit(key, value)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            visit(next, stored)
        })?;
        for (key, value) in entries {
            if flow.is_break() || visit(key, value)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(flow)
    }

    /// Visits the entries of LEASED. Uses one seek to skip the keys of a lease that lie in a
    /// deletion piece (range tombstone).
    fn leased(&self, bounds: Bounds<'_>, visit: &mut EntryVisitor<'_>) -> Result<()> {
        let mut edge: Option<Vec<u8>> = None;
        loop {
            let rest = beyond(bounds, self.direction, edge.as_deref());
            let mut next = None;
            if is_empty(rest) {
                return Ok(());
            }
            let _ = self.plain(rest, &mut |entry, value| {
                let (_, key) = split_entry(entry)?;
                let Some(piece) = covering(self.stored, Order::Key, key)? else {
                    return visit(entry, value);
                };
                let passed = match self.direction {
                    Direction::Forward => piece.until,
                    Direction::Backward => piece.first,
                };
                next = Some([&entry[..entry.len() - key.len()], &passed].concat());
                Ok(ControlFlow::Break(()))
            })?;
            if next.is_none() {
                return Ok(());
            }
            edge = next;
        }
    }
}

fn sums_of(stored: &dyn Read, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
    let order = order_of(tree);
    let forward = Direction::Forward;
    let mut sums = match tree {
        LATEST | LEASED => Sums::default(),
        _ => stored.sums(tree, bounds)?,
    };
    match tree {
        LATEST => parts(stored, order, forward, bounds, &mut |part, piece| {
            if piece.is_none() {
                let live = stored.sums(tree, part)?;
                sums.entries += live.entries;
                sums.bytes += live.bytes;
            }
            Ok(ControlFlow::Continue(()))
        })?,
        DEAD | UNDO_LOG => parts(stored, order, forward, bounds, &mut |part, piece| {
            sums.entries += match piece {
                None => 0,
                Some(piece) if piece.spans(order, part) => u64::from(piece.keys),
                Some(piece) => collected(stored, piece, tree, false, part)?.count() as u64,
            };
            Ok(ControlFlow::Continue(()))
        })?,
        LEASED => {
            MaskedScan::new(stored, tree, forward, false).leased(bounds, &mut |entry, _| {
                sums.entries += 1;
                sums.bytes += entry.len() as u64;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        _ => {}
    }
    Ok(sums)
}

#[deny(clippy::missing_trait_methods)]
impl<S: Stored> Read for Mask<S> {
    fn get(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Cow<'_, [u8]>>> {
        match value_of(self.0.trees(), tree, key, true).map_err(backend_error)? {
            Value::Stored => self.0.trees().get(tree, key),
            Value::Latest(at) => self.0.trees().get(LATEST, &key[at..]),
            Value::Hidden => Ok(None),
            Value::Computed(value) => Ok(Some(value.bytes)),
        }
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Peek<'_>>> {
        match value_of(self.0.trees(), tree, key, false).map_err(backend_error)? {
            Value::Stored => self.0.trees().peek(tree, key),
            Value::Latest(at) => self.0.trees().peek(LATEST, &key[at..]),
            Value::Hidden => Ok(None),
            Value::Computed(value) => Ok(Some(value)),
        }
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> backend::Result<()> {
        MaskedScan::new(self.0.trees(), tree, direction, true)
            .run(bounds, &mut |key, value| Ok(visit(key, &value.bytes)))
            .map_err(backend_error)
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> backend::Result<()> {
        MaskedScan::new(self.0.trees(), tree, direction, false)
            .run(bounds, &mut |key, value| Ok(visit(key, value)))
            .map_err(backend_error)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> backend::Result<Sums> {
        sums_of(self.0.trees(), tree, bounds).map_err(backend_error)
    }
}

/// The writer's batch. It dereferences to its reads, which go through the mask as long as there may be
/// deletion pieces (range tombstones). Writes bypass the mask.
pub(in crate::mvcc) struct MaskedBatch<'b> {
    mask: Mask<StoredBatch<'b>>,
    pub(in crate::mvcc) is_on: bool,
}

impl<'b> MaskedBatch<'b> {
    pub(in crate::mvcc) fn new(batch: StoredBatch<'b>, is_on: bool) -> Self {
        Self {
            mask: Mask(batch),
            is_on,
        }
    }

    pub(super) fn stored(&self) -> &dyn Read {
        self.mask.0.trees()
    }

    pub(in crate::mvcc) fn keeps_without_copy(&self, length: usize) -> bool {
        self.mask.0.keeps_without_copy(length)
    }

    pub(in crate::mvcc) fn stored_mut(&mut self) -> &mut StoredBatch<'b> {
        &mut self.mask.0
    }

    pub(in crate::mvcc) fn put(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
    ) -> backend::Result<()> {
        self.mask.0.put(tree, key, value)
    }

    pub(in crate::mvcc) fn delete(&mut self, tree: TreeId, key: &[u8]) -> backend::Result<bool> {
        self.mask.0.delete(tree, key)
    }

    /// Removes the entries within `bounds` that the mask does not hide. Returns their number.
    pub(in crate::mvcc) fn delete_range(
        &mut self,
        tree: TreeId,
        bounds: Bounds<'_>,
    ) -> backend::Result<u64> {
        if !self.is_on {
            return self.mask.0.delete_range(tree, bounds);
        }
        let mut keys = Vec::new();
        self.scan(tree, bounds, Direction::Forward, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        })?;
        for key in &keys {
            self.delete(tree, key)?;
        }
        Ok(keys.len() as u64)
    }

    pub(in crate::mvcc) fn publish(self, applied: Applied) -> backend::Result<()> {
        self.mask.0.publish(applied)
    }
}

impl<'b> Deref for MaskedBatch<'b> {
    type Target = dyn Read + 'b;

    #[inline]
    fn deref(&self) -> &Self::Target {
        if self.is_on {
            &self.mask
        } else {
            &*self.mask.0
        }
    }
}
