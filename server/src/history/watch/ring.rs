//! The newest events in memory, for watchers that are nearly up to date.
//!
//! Invariant: the ring holds every event from its first batch up to the hub's position,
//! without a gap. Its size is bounded. Older events are read from the store.

use std::collections::VecDeque;
use std::sync::Arc;

use varve_engine::mvcc::EventBatch;

/// Capacity in bytes of the ring buffer of recent watch events. The newest batch stays even if it is larger.
const MAX_BYTES: usize = 16 << 20;

/// A ring buffer of the most recent batches of watch events.
#[derive(Debug, Default)]
pub(super) struct Ring {
    batches: VecDeque<(Arc<EventBatch>, usize)>,
    bytes: usize,
}

impl Ring {
    /// Appends the next batch.
    pub(super) fn push(&mut self, batch: Arc<EventBatch>, bytes: usize) {
        self.bytes += bytes;
        self.batches.push_back((batch, bytes));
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
    pub(super) fn since(&self, revision: i64, most: usize) -> Option<(Vec<Arc<EventBatch>>, bool)> {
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
    use super::*;
    use crate::history::testing::TestStore;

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
