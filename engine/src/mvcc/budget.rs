//! Limits on how many entries and bytes a transaction, or one step of a long scan, may read.
//!
//! Whether a transaction exceeds its budget affects its reply, so that budget counts only things
//! that are equal on all members: keys, values and changes. Members may differ in the length of a
//! stored record, and in the number of compacted tombstones that are left.

use super::options::{CompactBudget, RangeLimits};
use super::state::MvccState;
use crate::mutations::{Mutation, is_on};

/// The cost of looking up a key's old version, in scanned entries, as charged to a range read's work budget.
pub(super) const LOOKUP_ENTRIES: usize = 8;

#[cfg(test)]
thread_local! {
    /// The number of entries that this thread has charged to any budget.
    pub(super) static ENTRIES_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The entries and bytes that a scan step may still read.
#[derive(Debug)]
pub(super) struct StepBudget {
    entries: usize,
    bytes: usize,
    /// The store's compacted revision if this is a transaction's budget, otherwise `None`. Tombstones up to
    /// it are not charged, because members remove them at different times.
    compacted: Option<i64>,
    /// Whether any entry has been charged to this budget.
    pub(super) is_used: bool,
}

impl StepBudget {
    /// Creates a budget. Every scan step may read at least one entry, so that the scan makes
    /// progress.
    fn new(entries: usize, bytes: usize) -> Self {
        Self {
            entries: entries.max(1),
            bytes: bytes.max(1),
            compacted: None,
            is_used: false,
        }
    }

    pub(super) fn unbounded() -> Self {
        Self::new(usize::MAX, usize::MAX)
    }

    /// Returns the budget of a transaction. Its compares get one such budget, and its ranges
    /// another.
    pub(super) fn of_txn(state: &MvccState) -> Self {
        Self {
            compacted: Some(state.compacted),
            ..Self::new(state.limits.keys, state.limits.value_bytes)
        }
    }

    pub(super) fn is_of_txn(&self) -> bool {
        self.compacted.is_some()
    }

    /// Returns whether a tombstone of this revision is charged to the budget.
    pub(super) fn counts_tombstone(&self, revision: i64) -> bool {
        self.compacted.is_none_or(|compacted| revision > compacted)
    }

    /// Charges one entry of `bytes` bytes to the budget.
    pub(super) fn spend(&mut self, bytes: usize) {
        #[cfg(test)]
        ENTRIES_READ.set(ENTRIES_READ.get() + 1);
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.is_used = true;
    }

    /// Charges `count` entries to the budget, without any bytes.
    pub(super) fn spend_entries(&mut self, count: usize) {
        self.entries = self.entries.saturating_sub(count);
    }

    /// Charges the lookup of an old version to the budget. Does nothing for a transaction's budget,
    /// which counts keys instead of lookups.
    pub(super) fn spend_lookup(&mut self) {
        if !self.is_of_txn() {
            self.entries = self.entries.saturating_sub(LOOKUP_ENTRIES);
        }
    }

    /// Returns whether the budget is exhausted, so that the scan step should stop.
    pub(super) fn is_spent(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    /// Returns half of the budget's remaining entry count.
    pub(super) fn half(&mut self) -> usize {
        if is_on(Mutation::BudgetHalved) && self.is_of_txn() {
            self.entries /= 2;
        }
        self.entries / 2
    }
}

impl From<RangeLimits> for StepBudget {
    fn from(limits: RangeLimits) -> Self {
        Self::new(limits.scanned, limits.bytes)
    }
}

impl From<CompactBudget> for StepBudget {
    fn from(budget: CompactBudget) -> Self {
        Self::new(budget.entries, budget.bytes)
    }
}
