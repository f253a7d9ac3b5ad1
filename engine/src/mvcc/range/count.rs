//! Counting the keys of a range at an old revision.
//!
//! There are two ways: visit the keys of the range, or take the current count and subtract the
//! changes since the revision. The count takes the cheaper way. So a page of a long list
//! costs about as much at a recent revision as at the newest.
//!
//! Both ways work in steps, and each step may use a newer state than the one before. This
//! is correct because neither the keys of a revision nor the changes between two
//! revisions ever change.

use std::ops::{Bound, ControlFlow};

use varve_types::KeyRange;

use crate::backend::{Direction, Read, first_key};
use crate::mvcc::budget::{LOOKUP_ENTRIES, StepBudget};
use crate::mvcc::entries::{peek_scan, range_sums};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::history::{Detail, Walk, walk_at};
use crate::mvcc::keys::Revision;
use crate::mvcc::record::{ChangeKind, LogEntry, VersionRecord};
use crate::mvcc::{DEAD, LATEST, UNDO_LOG};

/// A fixed estimate of the tombstones in a key range, used by transactions to choose the cheaper way to count
/// keys at an old revision. All members must choose alike, and their real counts differ.
const ASSUMED_TOMBSTONES: u64 = 4096;

/// The progress of counting the keys of a range at an old revision.
#[derive(Debug, Default)]
pub(super) enum Count {
    /// Not begun.
    #[default]
    Start,
    /// The keys up to `after` are counted.
    Keys { count: i64, after: Option<Vec<u8>> },
    /// Counts backwards from a newer state by undoing changes. `count` is the newer state's count
    /// with the changes up to `after` undone. Changes after `last` are later than that state.
    Changes {
        count: i64,
        after: Vec<u8>,
        last: Vec<u8>,
    },
}

impl Count {
    /// Continues the count. Once it is complete, returns the number of keys of `range`
    /// that were live at the end of main revision `revision`.
    pub(super) fn step(
        &mut self,
        read: &dyn Read,
        range: KeyRange<'_>,
        revision: i64,
        budget: &mut StepBudget,
    ) -> Result<Option<i64>> {
        if let Self::Start = self {
            *self = Self::choose(read, range, revision, budget)?;
        }
        match self {
            Self::Start => Ok(Some(0)),
            Self::Keys { count, after } => {
                let from = after.as_deref();
                // A transaction's budget counts the bytes of the old versions.
                let detail = if budget.is_of_txn() {
                    Detail::Fields
                } else {
                    Detail::Key
                };
                let forward = Walk {
                    direction: Direction::Forward,
                    detail,
                    filter: super::Filter::NONE,
                };
                let visit = &mut |_: &[u8], _: &VersionRecord<'_>| {
                    *count += 1;
                    Ok(ControlFlow::Continue(()))
                };
                *after = walk_at(read, range, revision, from, forward, budget, visit)?;
                Ok(after.is_none().then_some(*count))
            }
            Self::Changes { count, after, last } => {
                let (growth, paused_at) = net_growth(read, range, after, last, budget)?;
                *count -= growth;
                let total = paused_at.is_none().then_some(*count);
                *after = paused_at.unwrap_or_default();
                Ok(total)
            }
        }
    }

    fn choose(
        read: &dyn Read,
        range: KeyRange<'_>,
        revision: i64,
        budget: &StepBudget,
    ) -> Result<Self> {
        let live = range_sums(read, LATEST, range)?.entries;
        let since = Revision::last_of(revision).log_key();
        let newer = (Bound::Excluded(&since[..]), Bound::Unbounded);
        let changes = read.sums(UNDO_LOG, newer)?.entries;
        let cost_of_dead = if budget.is_of_txn() {
            ASSUMED_TOMBSTONES
        } else {
            // A key that was deleted since needs a lookup of its old version.
            range_sums(read, DEAD, range)?.entries * LOOKUP_ENTRIES as u64
        };
        if changes > live + cost_of_dead {
            return Ok(Self::Keys {
                count: 0,
                after: None,
            });
        }
        let last = first_key(read, UNDO_LOG, newer, Direction::Backward)?;
        Ok(Self::Changes {
            count: live as i64,
            after: since.to_vec(),
            last: last.unwrap_or_else(|| since.to_vec()),
        })
    }
}

/// Returns how much the number of keys of `range` grew by the changes after `after` up to
/// `last`. If the budget ran out, also returns the change that it reached.
fn net_growth(
    read: &dyn Read,
    range: KeyRange<'_>,
    after: &[u8],
    last: &[u8],
    budget: &mut StepBudget,
) -> Result<(i64, Option<Vec<u8>>)> {
    let mut net_growth = 0;
    let mut paused_at = None;
    if after >= last {
        return Ok((net_growth, None));
    }
    let bounds = (Bound::Excluded(after), Bound::Included(last));
    peek_scan(
        read,
        UNDO_LOG,
        bounds,
        Direction::Forward,
        &mut |key, found| {
            let whole;
            let is_enough = |it: &LogEntry<'_>| found.is_whole() || !it.undo.is_empty();
            let change = match LogEntry::decode(&found.bytes).filter(is_enough) {
                Some(change) => change,
                None => {
                    whole = read.get(UNDO_LOG, key)?.unwrap_or_default();
                    let damaged = || MvccError::damaged(UNDO_LOG, key, "not a change");
                    LogEntry::decode(&whole).ok_or_else(damaged)?
                }
            };
            let growth = i64::from(change.kind == ChangeKind::Put) - i64::from(change.was_live());
            if growth != 0 && range.contains(change.key) {
                net_growth += growth;
            }
            budget.spend(change.key.len());
            if budget.is_spent() {
                paused_at = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok((net_growth, paused_at))
}
