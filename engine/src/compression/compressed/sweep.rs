//! Removes the bases that no value needs any more: mark and sweep, in steps between the writes.
//!
//! A sweep first reads the beginning of each value, and marks its base. Meanwhile the writer marks
//! the base of each value that it writes or moves. Then the sweep removes each unmarked base.
//! Counting references instead would write a counter for each put, and one wrong count would lose
//! values.
//!
//! The sweep of a full vacuum *erases*: it marks a base only at the version that the base holds.
//! That version is the oldest of those that use the base, and the sweep reads the history first, in
//! order. So a delta from an unmarked base depends on a removed version, and is encoded again. So is
//! each delta from a [shared base](super::shared_bases).
//!
//! Invariants:
//! 1. A base is removed only after all values were read and none referred to it. A damaged leaf
//!    therefore aborts the sweep.
//! 2. Marks only grow, and the [`Place`] advances only with a published batch. So a dropped batch loses nothing.
//! 3. The scan of a tree stops at the key that was the tree's last when the scan began, and the
//!    steps read more entries than are put meanwhile. So a sweep finishes under any load.

use std::ops::Bound::{Excluded, Included, Unbounded};

use rustc_hash::FxHashMap;

use super::bases::{self, BaseId, NO_BASE};
use super::ledger::Ledger;
use super::read::{Compressed, Shape};
use super::{OWN_TREE, corrupt, shared_bases};
use crate::backend::{
    Batch, Direction, MAX_TREES, Result, TreeId, break_if, break_on_error, first_key,
};
use crate::tuning::{
    IDLE_SWEEP_DIVISOR, MIN_SWEEP_BYTES, SWEEP_ENTRY_BYTES, SWEEP_STORE_DIVISOR, SWEEP_TURNOVERS,
};

/// The trees in the order in which a sweep reads them: the history first.
const TREES: [u8; MAX_TREES] = [3, 0, 1, 2, 4, 5, 6, 7];

/// The bases that a sweep must keep.
pub(super) struct Marks {
    words: FxHashMap<u64, u64>,
    /// The bases from this id on are newer than the sweep.
    first_new_id: BaseId,
    /// Whether a value still needs a shared base.
    pub(super) keeps_shared: bool,
    /// Whether the sweep erases.
    erases: bool,
}

impl Marks {
    pub(super) fn new(first_new_id: BaseId, erases: bool) -> Self {
        Self {
            words: FxHashMap::default(),
            first_new_id,
            keeps_shared: false,
            erases,
        }
    }

    pub(super) fn add(&mut self, id: BaseId) {
        *self.words.entry(id / 64).or_default() |= 1 << (id % 64);
    }

    fn has(&self, id: BaseId) -> bool {
        let word = self.words.get(&(id / 64));
        id >= self.first_new_id || word.is_some_and(|word| word >> (id % 64) & 1 == 1)
    }

    /// Marks the base of a value.
    pub(super) fn keep(&mut self, shape: Shape) {
        match shape {
            Shape::Delta { base, .. } => self.add(base),
            Shape::Shared { base, .. } => {
                self.keeps_shared = true;
                self.add(base);
            }
            _ => {}
        }
    }

    /// Marks the base of a value and returns true, unless the value is to be encoded again.
    pub(super) fn admit(&mut self, shape: Shape) -> bool {
        let is_stale = match shape {
            Shape::Delta { base, is_base, .. } => !is_base && base != NO_BASE && !self.has(base),
            Shape::Shared { .. } => true,
            _ => false,
        };
        if is_stale && self.erases {
            return false;
        }
        self.keep(shape);
        true
    }
}

/// The writes that a step of a sweep asks for.
#[derive(Default)]
pub(super) struct Findings {
    /// The bases that no value refers to.
    pub(super) unused: Vec<BaseId>,
    /// The shared bases that neither a value nor another base refers to.
    pub(super) unused_shared: Vec<BaseId>,
    /// The values to encode again, in order.
    pub(super) stale: Vec<(TreeId, Vec<u8>, Shape)>,
}

/// The progress of a sweep.
#[derive(Clone)]
pub(super) struct Place {
    /// The position in [`TREES`]. After the last tree, the sweep visits the bases.
    position: usize,
    /// The last key that the sweep has read in the current tree, and the key at which it will stop.
    span: Option<(Vec<u8>, Vec<u8>)>,
    /// The bases from this id on were visited, or are newer than the sweep.
    bases_from: BaseId,
    /// The same for the shared bases, which are visited first.
    shared_from: BaseId,
    /// The ledger as it was when the sweep started.
    before: Ledger,
    pub(super) kept_bytes: u64,
    /// Whether all encoded values so far were put again, with their headers.
    pub(super) adds_headers: bool,
}

/// Returns whether a sweep of unused bases is worthwhile in a store of `used_bytes`.
pub(super) fn is_due(ledger: &Ledger, used_bytes: u64, is_idle: bool) -> bool {
    let bases = ledger.base_bytes();
    let dropped = ledger.dropped_bytes;
    let least = MIN_SWEEP_BYTES.max(used_bytes / SWEEP_STORE_DIVISOR);
    let has_grown = ledger.added_bytes >= least.max(ledger.kept_bytes / 2);
    let has_turned_over = dropped / SWEEP_TURNOVERS >= used_bytes.max(bases);
    let has_time = is_idle && dropped >= bases / IDLE_SWEEP_DIVISOR;
    // `dropped` is only an estimate. The bytes added are exact, so growth triggers a sweep as soon
    // as anything was dropped. That bounds the space of unused bases.
    has_grown && dropped > 0 || bases.min(dropped) >= least && (has_turned_over || has_time)
}

type Store<'b> = Compressed<Box<dyn Batch + 'b>>;

impl Place {
    pub(super) fn new(ledger: &Ledger, adds_headers: bool) -> Self {
        Self {
            position: 0,
            span: None,
            bases_from: ledger.next_id,
            shared_from: ledger.next_id,
            before: *ledger,
            kept_bytes: 0,
            adds_headers,
        }
    }

    pub(super) fn has_read_all_values(&self) -> bool {
        self.position == TREES.len()
    }

    pub(super) fn is_end(&self) -> bool {
        self.bases_from == 0
    }

    /// Reads up to `budget` values, or else bases. The caller must act on the findings in this batch.
    pub(super) fn step(
        &mut self,
        store: &Store<'_>,
        marks: &mut Marks,
        mut budget: usize,
    ) -> Result<Findings> {
        let mut findings = Findings::default();
        while budget > 0 && !self.has_read_all_values() {
            self.mark(store, marks, &mut budget, &mut findings)?;
        }
        // A stale value that cannot be encoded again still marks its base.
        if budget == 0 || !findings.stale.is_empty() {
            return Ok(findings);
        }
        // If no value needs a shared base, the end of the sweep removes them all at once.
        if marks.erases && marks.keeps_shared && self.shared_from > 0 {
            findings.unused_shared = self.visit_shared_bases(store, marks, budget)?;
        } else {
            findings.unused = self.visit_bases(store, marks, budget)?;
        }
        Ok(findings)
    }

    /// Aborts the sweep. All bases count as kept, so that the next sweep is not due at once.
    pub(super) fn give_up(&mut self) {
        self.kept_bytes = self.before.base_bytes();
        self.adds_headers = false;
        self.bases_from = 0;
    }

    /// Records the result of a finished sweep in `ledger`.
    pub(super) fn settle(&self, ledger: &mut Ledger) {
        ledger.kept_bytes = self.kept_bytes;
        ledger.has_plain_sums |= self.adds_headers;
        ledger.added_bytes = ledger.added_bytes.saturating_sub(self.before.added_bytes);
        ledger.dropped_bytes = ledger
            .dropped_bytes
            .saturating_sub(self.before.dropped_bytes);
    }

    /// Marks the bases of the next values in the current tree.
    fn mark(
        &mut self,
        store: &Store<'_>,
        marks: &mut Marks,
        budget: &mut usize,
        findings: &mut Findings,
    ) -> Result<()> {
        let tree = TreeId(TREES[self.position]);
        let (after, last) = match self.span.take() {
            Some((after, last)) => (Some(after), Some(last)),
            None if store.codec().skips(tree) => (None, None),
            None => {
                let bounds = super::bounds_of_values(tree);
                (
                    None,
                    first_key(&*store.inner, tree, bounds, Direction::Backward)?,
                )
            }
        };
        if let Some(last) = last {
            let bounds = (
                after.as_deref().map_or(Unbounded, Excluded),
                Included(&last[..]),
            );
            let lacks_headers = self.adds_headers && store.codec().is_live(tree);
            let mut failed = Ok(());
            (store.inner).peek_scan(tree, bounds, Direction::Forward, &mut |key, stored| {
                let flow = store.shape(tree, key, &stored).map(|shape| {
                    *budget -= 1;
                    if !marks.admit(shape) || lacks_headers && shape.is_encoded() {
                        findings.stale.push((tree, key.to_vec(), shape));
                        let length = shape.length().max(stored.length);
                        *budget = budget.saturating_sub(length / SWEEP_ENTRY_BYTES);
                    }
                    self.span = (*budget == 0).then(|| (key.to_vec(), last.clone()));
                    break_if(*budget == 0)
                });
                break_on_error(flow, &mut failed)
            })?;
            failed?;
        }
        if self.span.is_none() {
            self.position += 1;
        }
        Ok(())
    }

    /// Like [`Place::visit_bases`], and marks the parent of each marked base. On a nearly full disk, the
    /// others make room for the next sweep.
    fn visit_shared_bases(
        &mut self,
        store: &Store<'_>,
        marks: &mut Marks,
        budget: usize,
    ) -> Result<Vec<BaseId>> {
        let found = shared_bases::newest_below(&*store.inner, self.shared_from, budget)?;
        self.shared_from = found.last().map_or(0, |(id, _)| *id);
        let mut unused = Vec::new();
        for (id, parent) in found {
            if marks.has(id) {
                marks.add(parent);
            } else {
                unused.push(id);
            }
        }
        Ok(unused)
    }

    /// Visits up to `budget` bases, newest first. Returns those that are not marked.
    fn visit_bases(
        &mut self,
        store: &Store<'_>,
        marks: &Marks,
        mut budget: usize,
    ) -> Result<Vec<BaseId>> {
        let first = bases::key_of(0);
        let end = bases::key_of(self.bases_from);
        let bounds = (Included(&first[..]), Excluded(&end[..]));
        let mut found = Vec::new();
        (store.inner).peek_scan(OWN_TREE, bounds, Direction::Backward, &mut |key, stored| {
            found.push((bases::id_of(key), stored.length));
            budget -= 1;
            break_if(budget == 0)
        })?;
        // An engine may count the pages that a batch frees only from the next batch on. So the
        // sweep finishes with a step that removes nothing.
        self.bases_from = 0;
        let mut unused = Vec::new();
        for (id, length) in found {
            self.bases_from = id.ok_or_else(|| corrupt("a base is invalid"))?;
            if marks.has(self.bases_from) {
                self.kept_bytes += length as u64;
            } else {
                unused.push(self.bases_from);
            }
        }
        Ok(unused)
    }
}
