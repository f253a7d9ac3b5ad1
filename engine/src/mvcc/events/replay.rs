//! Replay of events from an old revision.
//!
//! UNDO_LOG is in the order of revisions, so a replay reads it sequentially. The entry of a
//! deletion is enough for its event. The value of a put is stored with the versions of
//! its key. Finding it takes one descent if it is the newest version, and a walk
//! otherwise.

use std::cell::Cell;
use std::ops::{Bound, ControlFlow};

use varve_types::{ApiError, EventRef, KeyRange};

use super::event_of;
use crate::backend::{Direction, Peek, Read, break_if};
use crate::mvcc::UNDO_LOG;
use crate::mvcc::entries::{
    PeekVisitor, decode_change, peek_scan, revision_of, scan, whole_unless,
};
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::history::{Trails, live_record};
use crate::mvcc::keys::{LogKey, Revision};
use crate::mvcc::options::{EventLimits, EventsEnd};
use crate::mvcc::record::{ChangeKind, LogEntry};
use crate::mvcc::view::View;

/// The number of changes of other keys in a row after which a replay reads only the previous values that it needs.
const READ_AHEAD_GAP: usize = 4;

/// Visits the changes from `start` on. As long as the visitor `wants_values`, reads their previous values
/// ahead, up to the first that is damaged, because the visitor may not need that one.
fn scan_changes(
    read: &dyn Read,
    start: LogKey,
    wants_values: &dyn Fn() -> bool,
    visit: &mut PeekVisitor<'_>,
) -> Result<()> {
    let mut rest = Bound::Included(start);
    if wants_values() {
        let mut has_ended = false;
        let all = (Bound::Included(&start[..]), Bound::Unbounded);
        let pass = &mut |key: &[u8], entry: &[u8]| {
            rest = key.try_into().map_or(rest, Bound::Excluded);
            let flow = visit(key, Peek::whole(entry));
            has_ended = !matches!(flow, Ok(ControlFlow::Continue(())));
            Ok(break_if(flow?.is_break() || !wants_values()))
        };
        match scan(read, UNDO_LOG, all, Direction::Forward, pass) {
            Err(MvccError::Backend(error)) if error.is_damage() && !has_ended => {}
            Ok(()) if !has_ended && !wants_values() => {}
            scanned => return scanned,
        }
    }
    let rest = (rest.as_ref().map(|key| &key[..]), Bound::Unbounded);
    peek_scan(read, UNDO_LOG, rest, Direction::Forward, visit)
}

impl View {
    /// Calls `visit` for the events of `range` from `from` on, in order. If `visit` returns
    /// `Break`, the replay stops before that event. Events of the compacted revision itself have no
    /// previous value.
    ///
    /// # Errors
    /// `Compacted` if `from` is below [`View::compacted`], and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn events(
        &self,
        range: KeyRange<'_>,
        from: Revision,
        limits: EventLimits,
        prev_kv: bool,
        visit: &mut dyn FnMut(EventRef<'_>) -> ControlFlow<()>,
    ) -> Result<EventsEnd> {
        let read = self.read();
        let state = self.state();
        if from.main < state.compacted {
            return Err(ApiError::Compacted.into());
        }
        let newest = Revision::first_of(state.revision.saturating_add(1));
        let mut end = EventsEnd {
            next: from.max(newest),
            done: true,
            events: 0,
            scanned: 0,
            gap: 0,
        };
        if range.is_empty() || from >= newest {
            return Ok(end);
        }
        let mut bytes = 0;
        let wants_values = Cell::new(prev_kv);
        let mut trails = Trails::default();
        let mut pass = |key: &[u8], entry: Peek<'_>| {
            let revision = revision_of(key)?;
            let full = end.events >= limits.events
                || bytes >= limits.bytes
                || end.scanned >= limits.scanned
                || end.gap >= limits.gap;
            if full && end.scanned > 0 {
                end.next = revision;
                end.done = false;
                return Ok(ControlFlow::Break(()));
            }
            end.scanned += 1;
            // Events at the compacted revision get no previous value, because compaction
            // removes those values.
            let has_previous = prev_kv && revision.main > state.compacted;
            let suffices = |bytes: &[u8]| {
                LogEntry::decode(bytes).is_some_and(|it| !has_previous || !range.contains(it.key))
            };
            let entry = whole_unless(read, UNDO_LOG, key, entry, suffices)?;
            let change = decode_change(revision, &entry.bytes)?;
            if !range.contains(change.key) {
                end.gap += 1;
                wants_values.update(|wants| wants && end.gap < READ_AHEAD_GAP);
                return Ok(ControlFlow::Continue(()));
            }
            end.gap = 0;
            let replaced = if has_previous {
                change
                    .replaced()
                    .ok_or_else(|| MvccError::damaged(UNDO_LOG, key, "not a record"))?
            } else {
                None
            };
            let lost =
                || MvccError::damaged(UNDO_LOG, key, "the version that this put wrote is missing");
            let version;
            let new = if change.kind == ChangeKind::Put {
                version = trails.version_at(read, change.key, revision)?;
                let record = live_record(version.as_ref()).filter(|it| it.modified == revision);
                Some(record.ok_or_else(lost)?)
            } else {
                None
            };
            let event = event_of(
                change.kind,
                change.action,
                change.key,
                revision,
                new.as_ref(),
                replaced.as_ref(),
            );
            if visit(event).is_break() {
                end.next = revision;
                end.done = false;
                return Ok(ControlFlow::Break(()));
            }
            end.events += 1;
            bytes += event.encoded_len();
            Ok(ControlFlow::Continue(()))
        };
        let ended = scan_changes(read, from.log_key(), &|| wants_values.get(), &mut pass);
        self.noted(ended.map(|()| end))
    }

    /// Calls `visit` with the revision and the key of each change from `from` on, in order, until it
    /// returns `Break`. Reads no value.
    ///
    /// # Errors
    /// Those of [`View::events`].
    pub fn changed_keys(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(Revision, &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        let read = self.read();
        if from.main < self.compacted() {
            return Err(ApiError::Compacted.into());
        }
        self.noted(scan_changes(
            read,
            from.log_key(),
            &|| false,
            &mut |key, entry| {
                let revision = revision_of(key)?;
                let has_key = |bytes: &[u8]| LogEntry::decode(bytes).is_some();
                let entry = whole_unless(read, UNDO_LOG, key, entry, has_key)?;
                Ok(visit(revision, decode_change(revision, &entry.bytes)?.key))
            },
        ))
    }
}
