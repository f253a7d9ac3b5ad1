//! The newest events in memory, for watchers that are nearly up to date.
//!
//! Invariant: the ring holds every event from its first batch up to the hub's position,
//! without a gap. Its size is bounded. Older events are read from the store.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use varve_engine::mvcc::{EventBatch, Revision};
use varve_types::{EventRef, KeyRange};

/// Capacity in bytes of the ring buffer of recent watch events. The newest batch stays even if it is larger.
const MAX_BYTES: usize = 16 << 20;
/// Minimum number of events for which a batch is sorted by key. Smaller batches are scanned.
const SORTED_FROM: usize = 32;

/// A batch of events with an index by key.
#[derive(Debug)]
pub(crate) struct Recent {
    events: Arc<EventBatch>,
    /// Indexes of this batch's events, sorted by key, so that each single-key watch need not scan the whole
    /// batch. Built on first use.
    by_key: OnceLock<Vec<u32>>,
}

impl Recent {
    pub(super) fn new(events: Arc<EventBatch>) -> Self {
        Self {
            events,
            by_key: OnceLock::new(),
        }
    }

    /// Returns the main revision of the first event.
    pub(super) fn first_revision(&self) -> i64 {
        self.events.first_revision()
    }

    /// Returns the main revision of the last event.
    pub(super) fn last_revision(&self) -> i64 {
        self.events.last_revision()
    }

    /// Returns the number of events.
    pub(super) fn events(&self) -> usize {
        self.events.len()
    }

    /// Calls `visit` for the events of `range` from `from` on, in order. If it breaks,
    /// returns the revision of that event.
    pub(super) fn visit(
        &self,
        range: KeyRange<'_>,
        from: Revision,
        visit: &mut impl FnMut(EventRef<'_>) -> ControlFlow<()>,
    ) -> Option<Revision> {
        let events = &self.events;
        let first = events.first_from(from);
        let mut breaks_at = |at: &usize| {
            let event = events.get(*at);
            event.is_some_and(|event| visit(event).is_break())
        };
        let key_at = |at: usize| events.get(at).map(|event| event.kv.key);
        let stopped = match range {
            KeyRange::One(key) if events.len() >= SORTED_FROM => {
                let by_key = self.by_key.get_or_init(|| sorted_by_key(events));
                let start = by_key.partition_point(|at| key_at(*at as usize) < Some(key));
                let later = by_key[start..].iter().map(|at| *at as usize);
                let of_key = later.take_while(|at| key_at(*at) == Some(key));
                of_key.filter(|at| *at >= first).find(&mut breaks_at)
            }
            range => (first..events.len())
                .filter(|at| key_at(*at).is_some_and(|key| range.contains(key)))
                .find(&mut breaks_at),
        };
        events.revision(stopped?)
    }
}

fn sorted_by_key(events: &EventBatch) -> Vec<u32> {
    // The size of a batch is limited, so it has far fewer than 2^32 events.
    let mut positions: Vec<u32> = (0..events.len() as u32).collect();
    // The sort is stable, so the events of a key stay in order.
    positions.sort_by_key(|at| events.get(*at as usize).map(|event| event.kv.key));
    positions
}

/// A ring buffer of the most recent batches of watch events.
#[derive(Debug, Default)]
pub(super) struct Ring {
    batches: VecDeque<(Arc<Recent>, usize)>,
    bytes: usize,
}

impl Ring {
    /// Appends the next batch.
    pub(super) fn push(&mut self, batch: Arc<EventBatch>, bytes: usize) {
        self.bytes += bytes;
        self.batches
            .push_back((Arc::new(Recent::new(batch)), bytes));
        while self.bytes > MAX_BYTES && self.batches.len() > 1 {
            if let Some((_, bytes)) = self.batches.pop_front() {
                self.bytes -= bytes;
            }
        }
    }

    /// Removes all events, because the next batch will not follow them without a gap.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.bytes = 0;
    }

    /// Returns up to `most` batches with the events from `revision` on, and whether these
    /// are all. Returns `None` if some of these events are no longer in the ring.
    pub(super) fn since(&self, revision: i64, most: usize) -> Option<(Vec<Arc<Recent>>, bool)> {
        let (first, _) = self.batches.front()?;
        if first.first_revision() > revision {
            return None;
        }
        let start = self
            .batches
            .partition_point(|(batch, _)| batch.last_revision() < revision);
        let found = self.batches.iter().skip(start).take(most);
        let found: Vec<_> = found.map(|(batch, _)| Arc::clone(batch)).collect();
        let all = start + found.len() == self.batches.len();
        Some((found, all))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::TestStore;
    use super::*;

    fn visited(batch: &Recent, range: KeyRange<'_>, revision: i64) -> Vec<(Vec<u8>, i64)> {
        let mut seen = Vec::new();
        let from = Revision::first_of(revision);
        let stopped = batch.visit(range, from, &mut |event| {
            seen.push((event.kv.key.to_vec(), event.kv.mod_revision));
            ControlFlow::Continue(())
        });
        assert_eq!(stopped, None);
        seen
    }

    #[test]
    fn looking_up_a_key_in_a_batch_of_recent_events_agrees_with_a_linear_scan() {
        let mut store = TestStore::new();
        let keys: Vec<_> = (0..100).map(|i| format!("k{}", i * 7 % 10)).collect();
        let names: Vec<_> = keys.iter().map(String::as_str).collect();
        let large = Recent::new(store.put_all(&names));
        for revision in [0, 2, 50, 101, 102] {
            for key in ["k0", "k3", "k9", "k", "l"] {
                let all = visited(&large, KeyRange::From(b""), revision);
                let expected: Vec<_> = all
                    .into_iter()
                    .filter(|(found, _)| found == key.as_bytes())
                    .collect();
                assert_eq!(
                    visited(&large, KeyRange::One(key.as_bytes()), revision),
                    expected
                );
            }
        }
        let small = Recent::new(store.put_all(&["a", "b", "a"]));
        assert_eq!(visited(&small, KeyRange::One(b"a"), 0).len(), 2);
        assert_eq!(visited(&small, KeyRange::One(b"a"), 103).len(), 1);
    }

    #[test]
    fn a_full_ring_evicts_its_oldest_event_batches() {
        let mut store = TestStore::new();
        let mut ring = Ring::default();
        assert!(ring.since(1, 10).is_none());
        for _ in 0..5 {
            ring.push(store.put_all(&["a"]), MAX_BYTES / 4);
        }
        // Revisions 2 to 6 were added. The ring holds the last four.
        assert!(ring.since(2, 10).is_none());
        let (found, all) = ring.since(3, 10).unwrap();
        assert_eq!((found.len(), all), (4, true));
        let (found, all) = ring.since(4, 2).unwrap();
        assert_eq!((found[0].first_revision(), found.len(), all), (4, 2, false));
        let (found, all) = ring.since(7, 2).unwrap();
        assert_eq!((found.len(), all), (0, true));
        // A batch that is larger than the ring is kept alone.
        ring.push(store.put_all(&["a"]), 2 * MAX_BYTES);
        assert_eq!(ring.since(7, 10).unwrap().0.len(), 1);
        assert!(ring.since(6, 10).is_none());
        ring.clear();
        assert!(ring.since(7, 10).is_none());
    }
}
