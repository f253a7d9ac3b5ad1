//! Reads and decodes the entries of the trees, and fetches only as much of each value as the caller
//! needs.

use std::ops::{Bound, ControlFlow};

use varve_types::{KeyRange, KeyValueRef};

use super::error::{MvccError, Result};
use super::keys::Revision;
use super::layers::StoredBatch;
use super::record::{LogEntry, VersionRecord};
use super::{LATEST, META, UNDO_LOG};
use crate::backend::{Bounds, Direction, Peek, Placement, Read, Sums, TreeId, break_on_error};
use crate::layered::Put;
use crate::tuning::MAX_NEAR_BYTES;

/// Decodes `bytes`, the value of `key` in `tree`.
pub(super) fn decode<'a>(tree: TreeId, key: &[u8], bytes: &'a [u8]) -> Result<VersionRecord<'a>> {
    VersionRecord::decode(bytes).ok_or_else(|| MvccError::damaged(tree, key, "not a record"))
}

/// Decodes `bytes`, the UNDO_LOG entry of `revision`.
pub(super) fn decode_change(revision: Revision, bytes: &[u8]) -> Result<LogEntry<'_>> {
    LogEntry::decode(bytes)
        .ok_or_else(|| MvccError::damaged(UNDO_LOG, &revision.log_key(), "not a change"))
}

/// Returns a field of the last change up to the end of `revision`, or `None` if UNDO_LOG has no such
/// change. `field` reads it from the first bytes of the entry.
pub(super) fn newest_change<T>(
    read: &dyn Read,
    revision: i64,
    field: fn(&[u8]) -> Option<T>,
) -> Result<Option<T>> {
    let last = Revision::last_of(revision).log_key();
    let bounds = (Bound::Unbounded, Bound::Included(&last[..]));
    let mut found = None;
    peek_scan(
        read,
        UNDO_LOG,
        bounds,
        Direction::Backward,
        &mut |key, peek| {
            let damaged = || MvccError::damaged(UNDO_LOG, key, "not a change");
            found = Some(field(&peek.bytes).ok_or_else(damaged)?);
            Ok(ControlFlow::Break(()))
        },
    )?;
    Ok(found)
}

/// Puts a record of META. A start may need it, so it shares no checksum with users' values.
pub(super) fn put_meta(batch: &mut StoredBatch<'_>, name: &[u8], record: &[u8]) -> Result<()> {
    let at = if name.len() + record.len() <= MAX_NEAR_BYTES {
        Placement::Near
    } else {
        Placement::Apart
    };
    batch.put_with(META, name, record, Put::Placed(at))?;
    Ok(())
}

/// Converts a stored key and its record into the form used in responses.
pub(super) fn key_value<'a>(key: &'a [u8], record: &VersionRecord<'a>) -> KeyValueRef<'a> {
    KeyValueRef {
        key,
        create_revision: record.create,
        mod_revision: record.modified.main,
        version: record.version,
        value: record.value,
        lease: record.lease,
    }
}

/// Called for each entry of a tree, until it returns `Break`.
pub(super) type EntryVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>> + 'v;

/// Returns the value of `key`. If the engine stores the value apart from the key and its
/// first bytes satisfy `suffices`, returns only these.
pub(super) fn peek<'r>(
    read: &'r dyn Read,
    tree: TreeId,
    key: &[u8],
    suffices: impl FnOnce(&[u8]) -> bool,
) -> Result<Option<Peek<'r>>> {
    let found = read.peek(tree, key)?;
    found
        .map(|found| whole_unless(read, tree, key, found, suffices))
        .transpose()
}

/// Returns `found` if it is whole or satisfies `suffices`, and otherwise reads the whole
/// value.
pub(super) fn whole_unless<'f>(
    read: &'f dyn Read,
    tree: TreeId,
    key: &[u8],
    found: Peek<'f>,
    suffices: impl FnOnce(&[u8]) -> bool,
) -> Result<Peek<'f>> {
    if found.is_whole() || suffices(&found.bytes) {
        return Ok(found);
    }
    // The key exists: it was just found in the same state.
    Ok(Peek::whole(read.get(tree, key)?.unwrap_or_default()))
}

/// Replaces `found`, the beginning of the newest record of `key`, by the whole record. Returns false,
/// and changes nothing, if the engine finds the rest damaged.
pub(super) fn complete_if_intact<'f>(
    read: &'f dyn Read,
    key: &[u8],
    found: &mut Peek<'f>,
) -> Result<bool> {
    if !found.is_whole() {
        match read.get(LATEST, key) {
            Err(error) if error.is_damage() => return Ok(false),
            whole => *found = Peek::whole(whole?.unwrap_or_default()),
        }
    }
    Ok(true)
}

/// Whether the first bytes of a record hold its revisions and its lease.
pub(super) fn has_fields(beginning: &[u8]) -> bool {
    VersionRecord::decode(beginning).is_some()
}

/// Whether the first bytes of a record hold everything but the value, including its hash.
pub(super) fn has_metadata(beginning: &[u8]) -> bool {
    VersionRecord::decode(beginning).is_some_and(|record| !record.live || record.hash.is_some())
}

/// Whether the first bytes of an UNDO_LOG entry hold everything but the value.
pub(super) fn has_all_metadata(beginning: &[u8]) -> bool {
    LogEntry::decode(beginning).is_some_and(|change| has_fields(change.undo))
}

/// Scans a tree with a visitor that may fail.
pub(super) fn scan(
    read: &dyn Read,
    tree: TreeId,
    bounds: Bounds<'_>,
    direction: Direction,
    visit: &mut EntryVisitor<'_>,
) -> Result<()> {
    let mut failed = Ok(());
    read.scan(tree, bounds, direction, &mut |key, value| {
        break_on_error(visit(key, value), &mut failed)
    })?;
    failed
}

/// Called for each entry of a tree with what [`Read::peek`] returns, until it returns
/// `Break`.
pub(super) type PeekVisitor<'v> = dyn FnMut(&[u8], Peek<'_>) -> Result<ControlFlow<()>> + 'v;

/// Like [`scan`], but reads only the first bytes of a value that is stored apart from its key.
pub(super) fn peek_scan(
    read: &dyn Read,
    tree: TreeId,
    bounds: Bounds<'_>,
    direction: Direction,
    visit: &mut PeekVisitor<'_>,
) -> Result<()> {
    let mut failed = Ok(());
    read.peek_scan(tree, bounds, direction, &mut |key, found| {
        break_on_error(visit(key, found), &mut failed)
    })?;
    failed
}

/// Calls `visit` for the live keys of `range` like [`peek_scan`].
pub(super) fn peek_range(
    read: &dyn Read,
    range: KeyRange<'_>,
    visit: &mut PeekVisitor<'_>,
) -> Result<()> {
    match range {
        KeyRange::One(key) => {
            let found = read.peek(LATEST, key)?;
            found.map_or(Ok(()), |found| visit(key, found).map(drop))
        }
        range if range.is_empty() => Ok(()),
        range => peek_scan(read, LATEST, range.bounds(), Direction::Forward, visit),
    }
}

/// Returns the entry and byte counts over the entries of `tree` whose key is in `range`.
pub(super) fn range_sums(read: &dyn Read, tree: TreeId, range: KeyRange<'_>) -> Result<Sums> {
    if range.is_empty() {
        return Ok(Sums::default());
    }
    Ok(read.sums(tree, range.bounds())?)
}

/// Returns the oldest undo-log entry that compaction has not removed yet.
pub(super) fn oldest_change(read: &dyn Read) -> Result<Option<Revision>> {
    let mut found = None;
    let all = (Bound::Unbounded, Bound::Unbounded);
    peek_scan(read, UNDO_LOG, all, Direction::Forward, &mut |key, _| {
        found = Some(revision_of(key)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

pub(super) fn revision_of(key: &[u8]) -> Result<Revision> {
    Revision::from_log_key(key).ok_or_else(|| MvccError::damaged(UNDO_LOG, key, "not a revision"))
}
