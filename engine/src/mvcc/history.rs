//! Versions of a key at old revisions.
//!
//! The newest version of a key is its *head*: a record in LATEST or a tombstone in DEAD.
//! The UNDO_LOG entry of a change holds a copy of the version that the change replaced. A walk
//! therefore goes from newer versions to older ones:
//!
//! ```text
//! LATEST[k]          UNDO_LOG[rev 9]            UNDO_LOG[rev 6]
//! k@9 = "c"   --9->  undo: k@6 = "b" --6-> undo: k@3 = "a" --3-> ...
//! ```
//!
//! A replaced record keeps its anchors (see [`super::record`]), which point to older
//! versions. Each step chooses the oldest anchor that is still newer than the target, so
//! a walk over n versions takes at most 8 steps for each factor of 8 in n. (Myers, "An
//! applicative random-access stack", IPL 1983, has the idea of skip pointers in an
//! append-only list.) Every entry that the walk reads is newer than the target, so it is
//! never compacted.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow};

use varve_types::KeyRange;

use super::budget::StepBudget;
use super::deletion::unswept;
use super::entries::{
    decode, decode_change, has_all_metadata, has_fields, peek, peek_scan, scan, whole_unless,
};
use super::error::{MvccError, Result};
use super::keys::Revision;
use super::range::Filter;
use super::record::VersionRecord;
use super::{DEAD, LATEST, UNDO_LOG};
use crate::backend::{Bounds, Direction, Read, TreeId};

/// A version of a key, and the stored bytes that hold it.
pub(super) struct Version<'r> {
    bytes: Cow<'r, [u8]>,
    record_at: usize,
}

impl Version<'_> {
    /// Returns the record. It was decoded once before, so this succeeds.
    pub(super) fn record(&self) -> Option<VersionRecord<'_>> {
        VersionRecord::decode(self.bytes.get(self.record_at..)?)
    }
}

/// Returns the version of `key` that was the newest at `target`. It may be a tombstone.
pub(super) fn version_at<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
) -> Result<Option<Version<'r>>> {
    match read.get(LATEST, key)? {
        Some(head) => from_head(read, LATEST, key, head, target, true),
        None => version_of_deleted(read, key, target, true),
    }
}

/// Returns the same version as [`version_at`], but reads no other version's value. Unless it
/// `needs_value`, the version may have only the beginning of its own.
fn peek_version_at<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    let suffices = |bytes: &[u8]| {
        VersionRecord::decode(bytes).is_some_and(|head| !needs_value || head.modified > target)
    };
    match peek(read, LATEST, key, suffices)? {
        Some(head) => from_head(read, LATEST, key, head.bytes, target, needs_value),
        None => version_of_deleted(read, key, target, needs_value),
    }
}

/// Returns the version that was the newest at `target`, for a key that is not live. It may be a tombstone.
fn version_of_deleted<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    if let Some(head) = unswept(read, key, target)? {
        return from_head(read, LATEST, key, head, target, needs_value);
    }
    let tombstone = read.get(DEAD, key)?;
    tombstone.map_or(Ok(None), |head| {
        from_head(read, DEAD, key, head, target, needs_value)
    })
}

fn from_head<'r>(
    read: &'r dyn Read,
    tree: TreeId,
    key: &[u8],
    bytes: Cow<'r, [u8]>,
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    let head = decode(tree, key, &bytes)?;
    if head.modified > target {
        return older_version(read, key, &head, target, needs_value);
    }
    Ok(Some(Version {
        bytes,
        record_at: 0,
    }))
}

/// Returns the version of `key` that was the newest at `target`. The search starts at `newer`, a
/// version of the key that was written after `target`. Unless the caller `needs_value`, the result may
/// have only the beginning of its value.
pub(super) fn older_version<'r>(
    read: &'r dyn Read,
    key: &[u8],
    newer: &VersionRecord<'_>,
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    let mut step = next_step(newer, target)
        .ok_or_else(|| MvccError::damaged(LATEST, key, "invalid anchors"))?;
    loop {
        let log_key = step.log_key();
        let damaged = |what| MvccError::damaged(UNDO_LOG, &log_key, what);
        let found = peek(read, UNDO_LOG, &log_key, has_all_metadata)?
            .ok_or_else(|| damaged("missing, but a newer version names it"))?;
        let change = decode_change(step, &found.bytes)?;
        if change.key != key {
            return Err(damaged("a change of another key than the newer version's"));
        }
        let Some(replaced) = change.replaced().ok_or_else(|| damaged("not a record"))? else {
            return Ok(None);
        };
        if replaced.modified >= step {
            return Err(damaged("replaces a version that is not older"));
        }
        if replaced.modified > target {
            step = next_step(&replaced, target).ok_or_else(|| damaged("invalid anchors"))?;
            continue;
        }
        let record_at = found.bytes.len() - change.undo.len();
        let bytes = whole_unless(read, UNDO_LOG, &log_key, found, |_| !needs_value)?.bytes;
        return Ok(Some(Version { bytes, record_at }));
    }
}

/// Returns the oldest earlier version that `record` points to and that is newer than `target`. The
/// record itself must be newer than `target`.
fn next_step(record: &VersionRecord<'_>, target: Revision) -> Option<Revision> {
    let anchors = record.anchors()?;
    let farthest = anchors
        .as_slice()
        .iter()
        .rev()
        .find(|anchor| **anchor > target && **anchor <= record.modified);
    Some(farthest.copied().unwrap_or(record.modified))
}

/// Called for each key with its record, until it returns `Break`.
pub(super) type VersionVisitor<'v> =
    dyn FnMut(&[u8], &VersionRecord<'_>) -> Result<ControlFlow<()>> + 'v;

/// The options for walking a range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Walk {
    pub(super) direction: Direction,
    /// If false, the visitor may get only the beginning of each value.
    pub(super) needs_values: bool,
    /// The same holds for the keys that do not pass this filter.
    pub(super) filter: Filter,
}

impl Walk {
    /// Calls `visit` with the newest versions within `bounds`, and the full lengths of their
    /// values. A budget is therefore charged the same, whether or not the engine returns only the
    /// beginning of a value.
    fn scan_latest(
        self,
        read: &dyn Read,
        bounds: Bounds<'_>,
        visit: &mut impl FnMut(&[u8], &VersionRecord<'_>, usize) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        let mut pass = |key: &[u8], bytes: &[u8], unread: usize| {
            let record = decode(LATEST, key, bytes)?;
            visit(key, &record, record.value.len() + unread)
        };
        if self.needs_values && self.filter == Filter::NONE {
            return scan(read, LATEST, bounds, self.direction, &mut |key, bytes| {
                pass(key, bytes, 0)
            });
        }
        peek_scan(read, LATEST, bounds, self.direction, &mut |key, found| {
            let mut found = whole_unless(read, LATEST, key, found, has_fields)?;
            if self.needs_values && self.filter.passes(&decode(LATEST, key, &found.bytes)?) {
                found = whole_unless(read, LATEST, key, found, |_| false)?;
            }
            pass(key, &found.bytes, found.length - found.bytes.len())
        })
    }
}

/// Calls `visit` for the live keys of `range` after `after`, in order and within `budget`. If the
/// budget ran out, returns the key to continue after.
pub(super) fn walk_latest_from(
    read: &dyn Read,
    range: KeyRange<'_>,
    after: Option<&[u8]>,
    walk: Walk,
    budget: &mut StepBudget,
    visit: &mut VersionVisitor<'_>,
) -> Result<Option<Vec<u8>>> {
    if range.is_empty() {
        return Ok(None);
    }
    if let KeyRange::One(key) = range {
        let found = if walk.needs_values {
            read.get(LATEST, key)?
        } else {
            peek(read, LATEST, key, has_fields)?.map(|found| found.bytes)
        };
        if let Some(bytes) = found {
            // There is only one visit, so a `Break` changes nothing.
            let _ = visit(key, &decode(LATEST, key, &bytes)?)?;
        }
        return Ok(None);
    }
    let mut paused_at = None;
    let bounds = bounds_after(range.bounds(), walk.direction, after);
    walk.scan_latest(read, bounds, &mut |key, record, value_bytes| {
        let flow = visit(key, record)?;
        budget.spend(key.len() + value_bytes);
        if flow.is_continue() && budget.is_spent() {
            paused_at = Some(key.to_vec());
            return Ok(ControlFlow::Break(()));
        }
        Ok(flow)
    })?;
    Ok(paused_at)
}

/// Maximum number of tombstones that a range read at an old revision fetches at a time.
const DEAD_CHUNK: usize = 256;

/// Calls `visit` for the keys of `range` after `after` that were live at the end of main
/// revision `revision`, in order and within `budget`. If the budget ran out, returns the
/// key to continue after.
pub(super) fn walk_at(
    read: &dyn Read,
    range: KeyRange<'_>,
    revision: i64,
    after: Option<&[u8]>,
    way: Walk,
    budget: &mut StepBudget,
    visit: &mut VersionVisitor<'_>,
) -> Result<Option<Vec<u8>>> {
    if range.is_empty() {
        return Ok(None);
    }
    let target = Revision::last_of(revision);
    if let KeyRange::One(key) = range {
        let version = peek_version_at(read, key, target, way.needs_values)?;
        if let Some(record) = live_record(version.as_ref()) {
            let _ = visit(key, &record)?;
        }
        return Ok(None);
    }
    if budget.is_of_txn() && budget.is_spent() {
        return Ok(Some(Vec::new())); // a placeholder key: a transaction never resumes a read
    }
    let direction = way.direction;
    let mut walk = OldWalk {
        read,
        target,
        way,
        budget,
        visit,
        end: None,
    };
    // Deleted keys are read in chunks. One scan then reads the live keys in each chunk's range.
    let mut from: Option<Vec<u8>> = after.map(<[u8]>::to_vec);
    loop {
        let bounds = bounds_after(range.bounds(), direction, from.as_deref());
        let DeadChunk { keys, until } = walk.dead_chunk(bounds)?;
        walk.merge(bounds_until(bounds, direction, until.as_deref()), &keys)?;
        if let Some(end) = walk.end {
            return Ok(end);
        }
        if until.is_none() || walk.budget.is_spent() {
            return Ok(until);
        }
        from = until;
    }
}

/// Returns the record of a version, unless it is a tombstone.
pub(super) fn live_record<'v>(version: Option<&'v Version<'_>>) -> Option<VersionRecord<'v>> {
    version?.record().filter(|record| record.live)
}

/// Returns the part of `bounds` after the key `after`.
pub(super) fn bounds_after<'a>(
    bounds: Bounds<'a>,
    direction: Direction,
    after: Option<&'a [u8]>,
) -> Bounds<'a> {
    match (after, direction) {
        (None, _) => bounds,
        (Some(after), Direction::Forward) => (Bound::Excluded(after), bounds.1),
        (Some(after), Direction::Backward) => (bounds.0, Bound::Excluded(after)),
    }
}

/// Returns the part of `bounds` up to and including `until`.
fn bounds_until<'a>(
    bounds: Bounds<'a>,
    direction: Direction,
    until: Option<&'a [u8]>,
) -> Bounds<'a> {
    match (until, direction) {
        (None, _) => bounds,
        (Some(until), Direction::Forward) => (bounds.0, Bound::Included(until)),
        (Some(until), Direction::Backward) => (Bound::Included(until), bounds.1),
    }
}

struct OldWalk<'r, 'v> {
    read: &'r dyn Read,
    target: Revision,
    way: Walk,
    budget: &'r mut StepBudget,
    visit: &'r mut VersionVisitor<'v>,
    /// Why this scan of an old revision stopped: `Some(Some(key))` if it reached its work limit at
    /// `key`, `Some(None)` if the caller's callback stopped it. `None` while it runs.
    end: Option<Option<Vec<u8>>>,
}

/// The next deleted keys that a range read at an old revision has fetched, in scan order.
struct DeadChunk {
    keys: Vec<Vec<u8>>,
    /// The key after which the scan for deleted keys must resume, or `None` if it reached the end of the
    /// range.
    until: Option<Vec<u8>>,
}

impl OldWalk<'_, '_> {
    /// Reads the next keys within `bounds` that were deleted after the target revision. Leaves at
    /// least half of the budget for the live keys between them.
    fn dead_chunk(&mut self, bounds: Bounds<'_>) -> Result<DeadChunk> {
        let mut keys = Vec::new();
        let mut until = None;
        let mut left = self.budget.half().clamp(1, DEAD_CHUNK);
        scan(
            self.read,
            DEAD,
            bounds,
            self.way.direction,
            &mut |key, bytes| {
                let deleted = decode(DEAD, key, bytes)?.modified;
                if deleted > self.target {
                    keys.push(key.to_vec());
                } else if self.budget.counts_tombstone(deleted.main) {
                    self.budget.spend(0);
                } else {
                    return Ok(ControlFlow::Continue(()));
                }
                left -= 1;
                if left > 0 {
                    return Ok(ControlFlow::Continue(()));
                }
                until = Some(key.to_vec());
                Ok(ControlFlow::Break(()))
            },
        )?;
        Ok(DeadChunk { keys, until })
    }

    /// Visits the live keys within `bounds` and the `dead` ones, in order.
    fn merge(&mut self, bounds: Bounds<'_>, dead: &[Vec<u8>]) -> Result<()> {
        let mut dead = dead.iter().map(Vec::as_slice).peekable();
        let read = self.read;
        let way = self.way;
        let target = self.target;
        let is_forward = way.direction == Direction::Forward;
        way.scan_latest(read, bounds, &mut |key, head, value_bytes| {
            while let Some(deleted) = dead.next_if(|deleted| (*deleted < key) == is_forward) {
                let version = version_of_deleted(read, deleted, target, true)?;
                if self.pass_old(deleted, version)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            if head.modified <= target {
                self.pass(key, Some(head), value_bytes)
            } else {
                self.pass_old(key, older_version(read, key, head, target, true)?)
            }
        })?;
        while let Some(deleted) = dead.next().filter(|_| self.end.is_none()) {
            let _ = self.pass_old(deleted, version_of_deleted(read, deleted, target, true)?)?;
        }
        Ok(())
    }

    fn pass_old(&mut self, key: &[u8], version: Option<Version<'_>>) -> Result<ControlFlow<()>> {
        self.budget.spend_lookup();
        let record = live_record(version.as_ref());
        let value_bytes = record.map_or(0, |record| record.value.len());
        self.pass(key, record.as_ref(), value_bytes)
    }

    /// Charges a key to the read budget, and visits it if it was live. Returns whether the walk
    /// continues.
    fn pass(
        &mut self,
        key: &[u8],
        record: Option<&VersionRecord<'_>>,
        value_bytes: usize,
    ) -> Result<ControlFlow<()>> {
        self.budget.spend(key.len() + value_bytes);
        if let Some(record) = record
            && (self.visit)(key, record)?.is_break()
        {
            self.end = Some(None);
        } else if self.budget.is_spent() {
            self.end = Some(Some(key.to_vec()));
        } else {
            return Ok(ControlFlow::Continue(()));
        }
        Ok(ControlFlow::Break(()))
    }
}
