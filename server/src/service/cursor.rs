//! The position of a watch in the events of its keys. Every frontend reads its events through such
//! a cursor.
//!
//! No events are queued: an event that cannot be sent at once is read later, from the watch hub's
//! ring buffer or the store. This also holds within a revision, however many events it has.
//!
//! Invariant: the reader has every event up to [`WatchCursor::revision`]. The header of a message
//! with events has no later revision, because clients resume after it.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::Revision;
use varve_protocol::{WatchRequest, WireError};
use varve_types::{ApiError, EventKind, EventRef, Need};

use super::dismissal::Resumption;
use super::{Guarded, cold};
use crate::history::watch::{EventSource, OwnedRange, Subscriber, Wanted};
use crate::telemetry::metrics::add;

/// A watch of a key range. Dropping the cursor cancels the watch.
pub(crate) struct WatchCursor {
    client: Guarded,
    hub_key: usize,
    pub(crate) range: OwnedRange,
    /// The key ranges that the client needs permission to read; empty means the whole watched range. A v2
    /// watch sets them because it subscribes to more keys than it reports.
    pub(crate) needed: Vec<OwnedRange>,
    /// The revision of users and roles at the last permission check, or 0. See [`Guarded::recheck`].
    checked: u64,
    resumption: Resumption,
    /// The number of times that this member had cancelled such watches, on a stall or shutdown,
    /// when this watch began. The watch is canceled once that count changes.
    dismissals: u64,
    /// The position of the next event. Every earlier event has been read.
    next: Revision,
    /// The revision of the last event that was read.
    last: i64,
    /// The watch's options: the request that created it, without key and range end.
    options: WatchRequest<'static>,
}

impl WatchCursor {
    /// Opens a watch. The subscriber must read it until it [settles](WatchCursor::settle), and is
    /// then woken with `id`. Fails if the node has too many watches, or if its first revision is
    /// compacted. Just after [an outage](varve_raft::NodeHandle::had_outage), it is enough that this
    /// revision is still stored.
    pub(crate) fn open(
        client: &Guarded,
        request: &WatchRequest<'_>,
        resumption: Resumption,
        subscriber: Arc<dyn Subscriber>,
        id: u64,
    ) -> Result<Self, WireError> {
        let view = client.node.view();
        let next = match request.start_revision {
            0 => view.revision() + 1,
            start if start >= view.compacted().max(0) => start,
            // After an outage, accept a compacted revision that is still stored: a failing member
            // may have canceled this watch before it had read that far.
            start @ 1..
                if client.node.had_outage() && view.resumed(start - 1).compacted() < start =>
            {
                start
            }
            _ => return Err(WireError::compacted(view.compacted().max(0))),
        };
        let range = OwnedRange::new(request.key, request.range_end);
        Ok(Self {
            client: client.clone(),
            hub_key: client.hub.add(range.clone(), next, subscriber, id)?,
            range,
            needed: Vec::new(),
            checked: 0,
            resumption,
            dismissals: client.lifecycle.dismissals.count(resumption),
            next: Revision::first_of(next),
            last: 0,
            options: WatchRequest {
                key: &[],
                range_end: &[],
                ..*request
            },
        })
    }

    /// Sets the client's identity. The next read checks its permissions.
    pub(crate) fn set_client(&mut self, client: &Guarded) {
        self.client = client.clone();
        self.checked = 0;
    }

    /// Returns the revision up to which all events have been read.
    pub(crate) fn revision(&self) -> i64 {
        self.next.main - 1
    }

    /// Returns the revision up to which all events have been read, including later revisions in
    /// which the hub has found no events for this watch. Returns `None` unless the watch is caught
    /// up and idle.
    pub(crate) fn settled_revision(&self) -> Option<i64> {
        Some(self.client.hub.done_below(self.hub_key)? - 1)
    }

    /// Returns the revision after which the reader must resume, if the watch is canceled at this
    /// point. That is later than [`WatchCursor::revision`] if other keys have changed since the
    /// last read.
    pub(crate) fn resume_revision(&self) -> i64 {
        let (next, _) = self.client.hub.source(self.hub_key, self.next);
        next.main - 1
    }

    /// Returns whether a reader that knows only revision `told` needs a progress notification in
    /// order to resume, because the history after `told` is compacted. Other notifications would
    /// surprise programs that expect only events.
    pub(crate) fn needs_report(&self, told: i64) -> bool {
        told < self.resume_revision() && told + 1 < self.client.node.view().compacted()
    }

    /// Returns whether the revision of the last event may have more events.
    pub(crate) fn is_partial(&self) -> bool {
        self.next.sub > 0 && self.next.main == self.last
    }

    /// Rewinds the cursor to the first event of the revision that was read only partly.
    pub(crate) fn repeat_partial(&mut self) {
        self.next.sub = 0;
    }

    /// Passes the next events to `take`. If `take` breaks, the next read begins with the same
    /// event. Returns whether all events were read. Fails if they are compacted, or if the client
    /// has lost permission to read them. Fails with [`ApiError::NoLeader`] or [`ApiError::Stopped`]
    /// if the client must resume at another member.
    pub(crate) fn read(
        &mut self,
        mut take: impl FnMut(EventRef<'_>) -> ControlFlow<()>,
    ) -> Result<bool, WireError> {
        let client = &self.client;
        let range = self.range.range();
        let options = &self.options;
        if client.lifecycle.dismissals.count(self.resumption) != self.dismissals {
            let is_leaving = *client.lifecycle.leaving.borrow();
            return Err(WireError::from(if is_leaving {
                ApiError::Stopped
            } else {
                ApiError::NoLeader
            }));
        }
        let (next, source) = client.hub.source(self.hub_key, self.next);
        let view = client.node.view();
        let is_stored = matches!(source, EventSource::Store);
        if is_stored {
            add(&client.metrics.watch_store_reads, 1);
        }
        // Permissions are checked after the events were fetched, so that no event after a
        // revocation is shown.
        client.recheck(&mut self.checked, &|check| match &self.needed[..] {
            [] => check(Need::Read(range)),
            needed => (needed.iter()).try_for_each(|one| check(Need::Read(one.range()))),
        })?;
        let visit = &mut |event: EventRef<'_>| {
            let is_unwanted = match event.kind {
                EventKind::Put => options.no_put,
                EventKind::Delete => options.no_delete,
            };
            if !is_unwanted {
                let prev_kv = event.prev_kv.filter(|_| options.prev_kv);
                take(EventRef { prev_kv, ..event })?;
                self.last = event.kv.mod_revision;
            }
            ControlFlow::Continue(())
        };
        let wanted = Wanted {
            range,
            prev_kv: options.prev_kv,
        };
        let mut read = || source.read(&view, client.hub.index(), wanted, next, visit);
        let end = if is_stored && next.main <= view.revision() && !client.hub.is_new(next.main) {
            cold::scan(&view, read)
        } else {
            read()
        };
        let end = end.map_err(|error| client.wire_error(&error, &view))?;
        self.next = end.next;
        Ok(end.is_complete)
    }

    /// Marks the watch as idle after a read that found no more events. Returns false if new events
    /// may have arrived, so that the caller must read again. Otherwise the hub signals the next
    /// event.
    pub(crate) fn settle(&self) -> bool {
        self.client.hub.settle(self.hub_key, self.next.main)
    }
}

impl Drop for WatchCursor {
    fn drop(&mut self) {
        self.client.hub.remove(self.hub_key);
    }
}
