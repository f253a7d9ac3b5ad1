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

use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};

use varve_types::KeyRange;

use super::budget::StepBudget;
use super::deletion::{PackedPeeks, is_masked, unswept};
use super::entries::{
    decode, decode_change, has_all_metadata, has_fields, peek, peek_scan, scan, whole_unless,
};
use super::error::{MvccError, Result};
use super::keys::Revision;
use super::range::Filter;
use super::record::VersionRecord;
use super::{DEAD, LATEST, UNDO_LOG};
use crate::backend::{Bounds, Direction, Peek, Read, TreeId};
use crate::tuning::{LOOKUP_COST_BYTES, MAX_WASTED_SCAN_BYTES};

/// A version of a key, and the stored bytes that hold it.
pub(super) struct Version<'r> {
    entry: Peek<'r>,
    record_at: usize,
}

impl<'r> Version<'r> {
    fn of_head(entry: Peek<'r>) -> Self {
        Self {
            entry,
            record_at: 0,
        }
    }

    /// Returns the record. It was decoded once before, so this succeeds.
    pub(super) fn record(&self) -> Option<VersionRecord<'_>> {
        VersionRecord::decode(self.entry.bytes.get(self.record_at..)?)
    }

    /// Returns the number of bytes at the end of the value that [`Version::record`] lacks.
    fn unread(&self) -> usize {
        self.entry.length - self.entry.bytes.len()
    }
}

/// Returns the version of `key` that was the newest at `target`. It may be a tombstone. Reads no other
/// version's value. Unless the caller `needs_value`, the version may have only the beginning of its own.
pub(super) fn version_at<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    let head = head_at(read, key, target, needs_value, &mut Masking::default())?;
    from_head(read, key, head, target, needs_value)
}

/// Remembers whether a read goes through the mask of deferred deletions. Asking for each deleted key
/// would double the cost of finding its version.
#[derive(Default)]
struct Masking(Option<bool>);

impl Masking {
    fn is_on(&mut self, read: &dyn Read) -> Result<bool> {
        match self.0 {
            Some(is_on) => Ok(is_on),
            None => Ok(*self.0.insert(is_masked(read)?)),
        }
    }
}

/// The entry at which the search for a version begins, and its tree.
type Head<'r> = (TreeId, Peek<'r>);

/// Returns the head of `key`. It has its whole value if the caller `needs_value` and it is not newer than `target`.
fn head_at<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
    needs_value: bool,
    masking: &mut Masking,
) -> Result<Option<Head<'r>>> {
    let suffices = |bytes: &[u8]| {
        VersionRecord::decode(bytes).is_some_and(|head| !needs_value || head.modified > target)
    };
    match peek(read, LATEST, key, suffices)? {
        Some(head) => Ok(Some((LATEST, head))),
        None => match unswept_head(read, key, target, masking)? {
            None => Ok(read.get(DEAD, key)?.map(|head| (DEAD, Peek::whole(head)))),
            head => Ok(head),
        },
    }
}

/// Returns the last record of `key` in place of its tombstone, if a deferred deletion after `target` has
/// yet to move that record.
fn unswept_head<'r>(
    read: &'r dyn Read,
    key: &[u8],
    target: Revision,
    masking: &mut Masking,
) -> Result<Option<Head<'r>>> {
    if !masking.is_on(read)? {
        return Ok(None);
    }
    Ok(unswept(read, key, target)?.map(|head| (LATEST, Peek::whole(head))))
}

fn from_head<'r>(
    read: &'r dyn Read,
    key: &[u8],
    head: Option<Head<'r>>,
    target: Revision,
    needs_value: bool,
) -> Result<Option<Version<'r>>> {
    let Some((tree, entry)) = head else {
        return Ok(None);
    };
    let head = decode(tree, key, &entry.bytes)?;
    if head.modified > target {
        return older_version(read, key, &head, target, needs_value);
    }
    Ok(Some(Version::of_head(entry)))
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
    let step = first_step(key, newer, target)?;
    walk_back(read, key, step, target, needs_value, |_| ())
}

fn first_step(key: &[u8], newer: &VersionRecord<'_>, target: Revision) -> Result<Revision> {
    next_step(newer, target).ok_or_else(|| MvccError::damaged(LATEST, key, "invalid anchors"))
}

/// Returns the same as [`older_version`], but starts at `step`, a change of the key after `target`. Calls
/// `pass` with each change that it reads.
fn walk_back<'r>(
    read: &'r dyn Read,
    key: &[u8],
    mut step: Revision,
    target: Revision,
    needs_value: bool,
    mut pass: impl FnMut(Revision),
) -> Result<Option<Version<'r>>> {
    loop {
        pass(step);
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
        let entry = whole_unless(read, UNDO_LOG, &log_key, found, |_| !needs_value)?;
        return Ok(Some(Version { entry, record_at }));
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

/// Finds versions in the order of their revisions, as a replay needs them.
///
/// A walk to one version passes newer ones. The walk to the key's next version starts at the oldest
/// of those instead of the head, so it takes about two steps, however many versions the key has.
#[derive(Default)]
pub(super) struct Trails {
    /// For each key with many later versions, the changes that walks have passed, newest first.
    passed: HashMap<Vec<u8>, Vec<Revision>>,
    masking: Masking,
}

impl Trails {
    /// Returns the same as [`version_at`], with the whole value.
    pub(super) fn version_at<'r>(
        &mut self,
        read: &'r dyn Read,
        key: &[u8],
        target: Revision,
    ) -> Result<Option<Version<'r>>> {
        if let Some(trail) = self.passed.get_mut(key) {
            trail.truncate(trail.partition_point(|step| *step > target));
            if let Some(step) = trail.pop() {
                return walk_back(read, key, step, target, true, |step| trail.push(step));
            }
        }
        let Some((tree, entry)) = head_at(read, key, target, true, &mut self.masking)? else {
            return Ok(None);
        };
        let head = decode(tree, key, &entry.bytes)?;
        if head.modified <= target {
            return Ok(Some(Version::of_head(entry)));
        }
        let mut trail = Vec::new();
        let step = first_step(key, &head, target)?;
        let version = walk_back(read, key, step, target, true, |step| trail.push(step))?;
        if trail.len() >= MIN_TRAIL_STEPS {
            self.passed.insert(key.to_vec(), trail);
        }
        Ok(version)
    }
}

/// The number of steps from which a walk is worth remembering.
const MIN_TRAIL_STEPS: usize = 3;

/// Called for each key with its record, until it returns `Break`.
pub(super) type VersionVisitor<'v> =
    dyn FnMut(&[u8], &VersionRecord<'_>) -> Result<ControlFlow<()>> + 'v;

/// The part of each version that the visitor of a walk needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// Only its key. The visitor may get the record of a newer version.
    Key,
    /// Its record. The visitor may get only the beginning of the value.
    Fields,
    /// Its record with the whole value.
    Value,
}

/// The options for walking a range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Walk {
    pub(super) direction: Direction,
    pub(super) detail: Detail,
    /// The visitor needs no value of the keys that do not pass this filter.
    pub(super) filter: Filter,
}

impl Walk {
    fn needs_values(self) -> bool {
        self.detail == Detail::Value
    }

    /// Calls `visit` with the newest versions within `bounds`, and the full lengths of their
    /// values. A budget is therefore charged the same, whether or not the engine returns only the
    /// beginning of a value.
    fn scan_latest(
        self,
        read: &dyn Read,
        bounds: Bounds<'_>,
        visit: &mut impl FnMut(&[u8], &VersionRecord<'_>, usize) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        if self.needs_values() && self.filter == Filter::NONE {
            return scan(read, LATEST, bounds, self.direction, &mut |key, bytes| {
                let record = decode(LATEST, key, bytes)?;
                visit(key, &record, record.value.len())
            });
        }
        peek_scan(read, LATEST, bounds, self.direction, &mut |key, found| {
            let lacks_value = |record: &VersionRecord<'_>| {
                self.needs_values() && !found.is_whole() && self.filter.passes(record)
            };
            if let Some(record) = VersionRecord::decode(&found.bytes).filter(|it| !lacks_value(it))
            {
                let unread = found.length - found.bytes.len();
                return visit(key, &record, record.value.len() + unread);
            }
            let found = whole_unless(read, LATEST, key, found, |_| false)?;
            let record = decode(LATEST, key, &found.bytes)?;
            visit(key, &record, record.value.len())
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
        let found = if walk.needs_values() {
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
        let version = version_at(read, key, target, way.needs_values())?;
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
        wasted_bytes: 0,
        masking: Masking::default(),
        end: None,
    };
    // Deleted keys are read in chunks. One scan then reads the live keys in each chunk's range.
    let mut from: Option<Vec<u8>> = after.map(<[u8]>::to_vec);
    loop {
        let bounds = bounds_after(range.bounds(), direction, from.as_deref());
        let DeadChunk { tombstones, until } = walk.dead_chunk(bounds)?;
        walk.merge(
            bounds_until(bounds, direction, until.as_deref()),
            &tombstones,
        )?;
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
    /// The bytes of newer values that the scan has read in vain, less the cost of the lookups that it has
    /// saved. From [`MAX_WASTED_SCAN_BYTES`] on, the walk looks up each value that it needs.
    wasted_bytes: usize,
    masking: Masking,
    /// Why this scan of an old revision stopped: `Some(Some(key))` if it reached its work limit at
    /// `key`, `Some(None)` if the caller's callback stopped it. `None` while it runs.
    end: Option<Option<Vec<u8>>>,
}

/// The next deleted keys that a range read at an old revision has fetched, in scan order.
struct DeadChunk {
    tombstones: PackedPeeks,
    /// The key after which the scan for deleted keys must resume, or `None` if it reached the end of the
    /// range.
    until: Option<Vec<u8>>,
}

impl OldWalk<'_, '_> {
    /// Reads the next keys within `bounds` that were deleted after the target revision. Leaves at
    /// least half of the budget for the live keys between them.
    fn dead_chunk(&mut self, bounds: Bounds<'_>) -> Result<DeadChunk> {
        let mut tombstones = PackedPeeks::default();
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
                    tombstones.push(key, &Peek::whole(bytes));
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
        Ok(DeadChunk { tombstones, until })
    }

    /// Visits the live keys within `bounds` and the `dead` ones, in order.
    fn merge(&mut self, bounds: Bounds<'_>, dead: &PackedPeeks) -> Result<()> {
        let mut dead = dead.iter().peekable();
        let direction = self.way.direction;
        let mut after = None;
        loop {
            let heads = self.way_of_heads();
            let from = after.take();
            let rest = bounds_after(bounds, direction, from.as_deref());
            heads.scan_latest(self.read, rest, &mut |key, head, value_bytes| {
                let is_before = |(deleted, _): &(&[u8], _)| {
                    (*deleted < key) == (direction == Direction::Forward)
                };
                while let Some(deleted) = dead.next_if(is_before) {
                    if self.pass_deleted(deleted)?.is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                let flow = self.pass_live(key, head, value_bytes)?;
                if flow.is_continue() && self.way_of_heads().filter != heads.filter {
                    after = Some(key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                Ok(flow)
            })?;
            if after.is_none() {
                break;
            }
        }
        while let Some(deleted) = dead.next().filter(|_| self.end.is_none()) {
            let _ = self.pass_deleted(deleted)?;
        }
        Ok(())
    }

    /// Returns the way to scan the newest versions. A scan of all values is the fastest, unless many of
    /// them are newer than the target.
    fn way_of_heads(&self) -> Walk {
        if self.wasted_bytes < MAX_WASTED_SCAN_BYTES {
            return self.way;
        }
        Walk {
            filter: self.way.filter.up_to(self.target.main),
            ..self.way
        }
    }

    /// Passes the old version of a key whose newest version is `head`.
    fn pass_live(
        &mut self,
        key: &[u8],
        head: &VersionRecord<'_>,
        value_bytes: usize,
    ) -> Result<ControlFlow<()>> {
        let is_newer = head.modified > self.target;
        if self.way.needs_values() && self.wasted_bytes < MAX_WASTED_SCAN_BYTES {
            self.wasted_bytes = if is_newer {
                self.wasted_bytes + value_bytes
            } else {
                self.wasted_bytes.saturating_sub(LOOKUP_COST_BYTES)
            };
        }
        let was_created = head.create <= self.target.main;
        if self.way.detail == Detail::Key && was_created {
            return self.pass(key, Some(head), 0);
        }
        if !is_newer {
            return self.pass(key, Some(head), value_bytes);
        }
        if !was_created && head.is_of_first_life() {
            return self.pass(key, None, 0);
        }
        let needs_value = self.way.needs_values();
        let version = older_version(self.read, key, head, self.target, needs_value)?;
        self.pass_old(key, version)
    }

    fn pass_deleted(&mut self, (key, tombstone): (&[u8], Peek<'_>)) -> Result<ControlFlow<()>> {
        let head = unswept_head(self.read, key, self.target, &mut self.masking)?;
        let head = head.or(Some((DEAD, tombstone)));
        let version = from_head(self.read, key, head, self.target, self.way.needs_values())?;
        self.pass_old(key, version)
    }

    fn pass_old(&mut self, key: &[u8], version: Option<Version<'_>>) -> Result<ControlFlow<()>> {
        self.budget.spend_lookup();
        let record = live_record(version.as_ref());
        let unread = version.as_ref().map_or(0, Version::unread);
        let value_bytes = record.map_or(0, |record| record.value.len() + unread);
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
