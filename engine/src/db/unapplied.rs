//! The keys that a read-only store must not serve, because corruption has stopped its log replay
//! before their last writes.
//!
//! The store then has the state of the last batch before the damage. That state is correct for
//! every key that the rest of the log does not write.
//!
//! Invariant: a read fails if it reaches a key that the rest of the log writes.

use std::borrow::Cow;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use varve_types::{Command, KeyRange, PutRequest, RequestOp};

use crate::backend::{
    Applied, Backend, BackendError, Batch, Bounds, CheckReport, Damage, Direction, Read, Result,
    Snapshot, Stats, Sums, TreeId, Visitor, is_empty, successor,
};
use crate::forward::forward;

/// The keys of a tree from `first` up to `until`, or up to the end of the tree if `until` is
/// `None`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    tree: u8,
    first: Vec<u8>,
    until: Option<Vec<u8>>,
}

/// The keys that the unapplied rest of the log writes, and the corruption that prevents applying
/// it.
#[derive(Debug)]
pub(super) struct UnappliedKeys {
    /// The key ranges that the unapplied batches write. Sorted and disjoint after
    /// [`UnappliedKeys::finish`].
    intervals: Vec<Interval>,
    path: PathBuf,
    page: u64,
    what: String,
}

impl UnappliedKeys {
    /// Returns an empty set, or `None` if `cause` is not corruption.
    pub(super) fn after(cause: &BackendError) -> Option<Self> {
        let BackendError::Damaged { path, page, what } = cause else {
            return None;
        };
        Some(Self {
            intervals: Vec::new(),
            path: path.clone(),
            page: *page,
            what: format!("{what}; so the last writes in the log could not be applied"),
        })
    }

    /// Adds the keys of `tree` that `command` may write.
    pub(super) fn add(&mut self, tree: TreeId, command: &Command<'_>) {
        match command {
            Command::Put(put) => self.add_put(tree, put),
            Command::DeleteRange(delete) => self.add_range(tree, delete.range()),
            Command::Txn(txn) => self.add_ops(tree, txn.success.iter().chain(&txn.failure)),
            Command::Compaction(_) | Command::LeaseGrant(_) => {}
            _ => self.add_range(tree, KeyRange::From(b"")),
        }
    }

    fn add_ops<'o>(&mut self, tree: TreeId, ops: impl Iterator<Item = &'o RequestOp<'o>>) {
        let mut ops: Vec<_> = ops.collect();
        while let Some(op) = ops.pop() {
            match op {
                RequestOp::Put(put) => self.add_put(tree, put),
                RequestOp::DeleteRange(delete) => self.add_range(tree, delete.range()),
                RequestOp::Txn(nested) => ops.extend(nested.success.iter().chain(&nested.failure)),
                RequestOp::Range(_) => {}
            }
        }
    }

    fn add_put(&mut self, tree: TreeId, put: &PutRequest<'_>) {
        // An in-order put of the v2 API generates its key from its revision, which is unknown here.
        // So all keys count as written.
        if put.node.in_order {
            return self.add_range(tree, KeyRange::From(b""));
        }
        self.add_range(tree, KeyRange::One(put.key));
    }

    fn add_range(&mut self, tree: TreeId, range: KeyRange<'_>) {
        let (first, until) = match range {
            _ if range.is_empty() => return,
            KeyRange::One(key) => (key, Some(successor(key))),
            KeyRange::Between(first, until) => (first, Some(until.to_vec())),
            KeyRange::From(first) => (first, None),
        };
        self.intervals.push(Interval {
            tree: tree.0,
            first: first.to_vec(),
            until,
        });
    }

    /// Sorts the intervals, and joins those that overlap.
    pub(super) fn finish(mut self) -> Self {
        self.intervals.sort_unstable();
        self.intervals.dedup_by(|next, kept| {
            let is_apart = kept.until.as_ref().is_some_and(|end| *end < next.first);
            if kept.tree != next.tree || is_apart {
                return false;
            }
            let ends = kept.until.take().zip(next.until.take());
            kept.until = ends.map(|(one, other)| one.max(other));
            true
        });
        self
    }

    /// Returns the intervals that overlap `bounds`.
    fn within(&self, tree: TreeId, bounds: Bounds<'_>) -> &[Interval] {
        if is_empty(bounds) {
            return &[];
        }
        let is_before = |it: &Interval| {
            let until = it.until.as_deref().map_or(Unbounded, Excluded);
            it.tree < tree.0 || it.tree == tree.0 && is_empty((bounds.0, until))
        };
        let rest = &self.intervals[self.intervals.partition_point(is_before)..];
        let overlaps =
            |it: &Interval| it.tree == tree.0 && !is_empty((Included(&it.first), bounds.1));
        &rest[..rest.partition_point(overlaps)]
    }

    fn error(&self) -> BackendError {
        BackendError::Damaged {
            path: self.path.clone(),
            page: self.page,
            what: self.what.clone(),
        }
    }
}

/// A store or a snapshot whose reads of unapplied keys fail, once those keys are known.
pub(super) struct WithoutUnapplied<S> {
    pub(super) stored: S,
    pub(super) unapplied: Arc<OnceLock<UnappliedKeys>>,
}

impl<S> WithoutUnapplied<S> {
    fn check_range(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<()> {
        match self.unapplied.get() {
            Some(keys) if !keys.within(tree, bounds).is_empty() => Err(keys.error()),
            _ => Ok(()),
        }
    }
}

impl Read for WithoutUnapplied<Arc<dyn Snapshot>> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        self.check_range(tree, (Included(key), Included(key)))?;
        self.stored.get(tree, key)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let unapplied = self.unapplied.get();
        let intervals = unapplied.map_or(&[][..], |keys| keys.within(tree, bounds));
        // The part of the range that the scan covers before it reaches the first unapplied key.
        let known = match (direction, intervals) {
            (_, []) => return self.stored.scan(tree, bounds, direction, visit),
            (Direction::Forward, [first, ..]) => Some((bounds.0, Excluded(&first.first[..]))),
            (Direction::Backward, [.., last]) => {
                last.until.as_deref().map(|end| (Included(end), bounds.1))
            }
        };
        let mut flow = ControlFlow::Continue(());
        if let Some(known) = known {
            self.stored
                .scan(tree, known, direction, &mut |key, value| {
                    flow = visit(key, value);
                    flow
                })?;
        }
        if flow.is_break() {
            return Ok(());
        }
        self.check_range(tree, bounds)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        self.check_range(tree, bounds)?;
        self.stored.sums(tree, bounds)
    }
}

impl Snapshot for WithoutUnapplied<Arc<dyn Snapshot>> {
    forward! { stored:
        fn applied(&self) -> Applied;
        fn note_damage(&self, what: &str);
        fn saved_bytes(&self) -> i64;
    }
}

impl Backend for WithoutUnapplied<Arc<dyn Backend>> {
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(WithoutUnapplied {
            stored: self.stored.snapshot()?,
            unapplied: Arc::clone(&self.unapplied),
        }))
    }

    fn check(&self) -> Result<CheckReport> {
        match self.unapplied.get() {
            Some(keys) => Err(keys.error()),
            None => self.stored.check(),
        }
    }

    forward! { stored:
        fn name(&self) -> &'static str;
        fn begin(&self) -> Result<Box<dyn Batch + '_>>;
        fn checkpoint(&self) -> Result<Applied>;
        fn durable(&self) -> Applied;
        fn expect_writes(&self, count: u64);
        fn stats(&self) -> Stats;
        fn damage(&self) -> Damage;
    }
}
