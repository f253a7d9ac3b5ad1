//! Reads the events of a watcher from memory or from the store.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::{EventLimits, Result, Revision, View};
use varve_types::{EventRef, KeyRange};

use super::ring::Recent;

/// Maximum number of key changes that a watch scans in one step, so that a watch with few matches does not
/// monopolize its thread. An in-memory batch of events is always scanned to its end.
const MAX_SCANNED: usize = 4_000;

/// The source of a watcher's next events.
pub(crate) enum EventSource {
    /// Recent event batches from memory, and a revision. After reading the batches, the watcher has
    /// seen all events below that revision.
    Recent(Vec<Arc<Recent>>, i64),
    /// The store.
    Store,
}

/// The position at which a read of watch events stopped.
pub(crate) struct ReadEnd {
    /// The revision to continue from.
    pub(crate) next: Revision,
    /// Whether the source has no more events.
    pub(crate) is_complete: bool,
}

impl EventSource {
    /// Calls `visit` for the events of `range` from `next` on, in order. If it breaks, the next
    /// read starts with that event. A compaction since the watch began does not matter, as long as
    /// the history has not been removed yet.
    pub(crate) fn read(
        &self,
        view: &Arc<View>,
        range: KeyRange<'_>,
        next: Revision,
        prev_kv: bool,
        visit: &mut impl FnMut(EventRef<'_>) -> ControlFlow<()>,
    ) -> Result<ReadEnd> {
        let (batches, done) = match self {
            Self::Recent(batches, done) => (batches, *done),
            Self::Store if next.main > view.revision() => {
                return Ok(ReadEnd {
                    next,
                    is_complete: true,
                });
            }
            Self::Store => {
                let limits = EventLimits {
                    scanned: MAX_SCANNED,
                    ..EventLimits::default()
                };
                // Resume the view at the preceding revision, so that the events from `next` on can
                // be read even if they were compacted since.
                let view = view.resumed(next.main - 1);
                let end = view.events(range, next, limits, prev_kv, visit)?;
                return Ok(ReadEnd {
                    next: end.next,
                    is_complete: end.done,
                });
            }
        };
        let mut scanned = 0;
        let stopped = batches.iter().find_map(|batch| {
            if scanned >= MAX_SCANNED {
                return Some(Revision::first_of(batch.first_revision()));
            }
            scanned += batch.events();
            batch.visit(range, next, visit)
        });
        Ok(ReadEnd {
            next: stopped.unwrap_or(Revision::first_of(done)),
            is_complete: stopped.is_none(),
        })
    }
}
