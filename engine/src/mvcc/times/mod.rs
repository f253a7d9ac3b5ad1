//! The time at which revisions were written.
//!
//! TIMES has a *mark* for each second in which something was written:
//!
//! | key | value |
//! |---|---|
//! | the first revision of that second, big-endian | the second, counted from 1970 |
//! | the first of some revisions whose time is unknown | the second of the mark before, negated, or 0 |
//!
//! Invariants:
//! - The absolute value of the second never decreases from one mark to the next.
//! - Members may have different marks. No decision that they must agree on may depend on them.
//! - A compaction keeps the newest mark at or below the compacted revision, and removes the older
//!   marks. So the time of every revision that can be read stays known.

mod dating;
mod reads;

use std::ops::{Bound, ControlFlow};

use super::TIMES;
use super::budget::StepBudget;
use super::entries::scan;
use super::error::{MvccError, Result};
use crate::backend::{Bounds, Direction, KeySpan, Read};
use crate::mvcc::layers::StoredBatch;

pub(super) use self::dating::{Dating, copy_mark, date};

/// An entry of the TIMES tree: the timestamp of a run of revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeMark {
    pub(super) revision: i64,
    /// The time at which the revision was written, in Unix seconds. If that is unknown, the previous known
    /// time negated, or 0.
    pub(super) time: i64,
}

fn mark_key(revision: i64) -> [u8; 8] {
    revision.to_be_bytes()
}

impl TimeMark {
    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        let fields = key.try_into().ok().zip(value.try_into().ok());
        let (revision, time) =
            fields.ok_or_else(|| MvccError::damaged(TIMES, key, "not a mark"))?;
        Ok(Self {
            revision: i64::from_be_bytes(revision),
            time: i64::from_le_bytes(time),
        })
    }

    pub(super) fn known_time(self) -> Option<i64> {
        (self.time > 0).then_some(self.time)
    }

    /// Returns the earliest second in which this time mark's revisions may have been written.
    pub(super) fn earliest(self) -> i64 {
        self.time.saturating_abs()
    }

    pub(super) fn store(self, batch: &mut StoredBatch<'_>) -> Result<()> {
        let value = self.time.to_le_bytes();
        Ok(batch.put(TIMES, &mark_key(self.revision), &value)?)
    }
}

/// Returns the newest time mark that is not above `revision`.
pub(super) fn newest_mark(read: &dyn Read, revision: i64) -> Result<Option<TimeMark>> {
    let last = mark_key(revision);
    let mut found = None;
    let bounds: Bounds<'_> = (Bound::Unbounded, Bound::Included(&last));
    scan(
        read,
        TIMES,
        bounds,
        Direction::Backward,
        &mut |key, value| {
            found = Some(TimeMark::decode(key, value)?);
            Ok(ControlFlow::Break(()))
        },
    )?;
    Ok(found)
}

/// Returns the entry that makes the time unknown for the revisions in `gap`, whose marks are lost.
/// A gap before the first mark needs none.
pub(super) fn mark_of_gap(read: &dyn Read, gap: &KeySpan) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    let mut first = [0; 8];
    (first.iter_mut().zip(&gap.start)).for_each(|(byte, start)| *byte = *start);
    let before = newest_mark(read, i64::from_be_bytes(first))?;
    Ok(before.map(|mark| (first.to_vec(), (-mark.earliest()).to_le_bytes().to_vec())))
}

/// Returns the last revision up to `newest` whose time mark is not later than `time`, or 1.
fn last_revision_until(read: &dyn Read, newest: i64, time: i64) -> Result<i64> {
    let mut found = 1;
    let mut later = newest + 1;
    while later - found > 1 {
        let middle = found + (later - found) / 2;
        match newest_mark(read, middle)? {
            Some(mark) if mark.earliest() > time => later = mark.revision,
            _ => found = middle,
        }
    }
    Ok(found)
}

/// Removes time marks that are not needed once `compacted` is the oldest revision. Returns whether
/// all of them are gone.
pub(super) fn drop_marks(
    batch: &mut StoredBatch<'_>,
    compacted: i64,
    budget: &mut StepBudget,
) -> Result<bool> {
    let Some(kept) = newest_mark(&**batch, compacted)? else {
        return Ok(true);
    };
    let kept = mark_key(kept.revision);
    let mut last = None;
    let mut done = true;
    let below: Bounds<'_> = (Bound::Unbounded, Bound::Excluded(&kept));
    let visit = &mut |key: &[u8], value: &[u8]| {
        if budget.is_spent() {
            done = false;
            return Ok(ControlFlow::Break(()));
        }
        budget.spend(key.len() + value.len());
        last = Some(key.to_vec());
        Ok(ControlFlow::Continue(()))
    };
    scan(&**batch, TIMES, below, Direction::Forward, visit)?;
    if let Some(last) = last {
        batch.delete_range(TIMES, (Bound::Unbounded, Bound::Included(&last)))?;
    }
    Ok(done)
}
