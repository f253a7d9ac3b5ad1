//! Reads the events of a watcher from memory or from the store.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::{EventBatch, EventLimits, Result, Revision, View};
use varve_types::{EventRef, KeyRange};

use super::key_index::KeyIndex;

/// Maximum number of key changes that a watch scans in one step, so that a watch with few matches does not
/// monopolize its thread.
const MAX_SCANNED: usize = 4_000;
/// The number of changes of other keys in a row after which a watch that reads the store asks the [`KeyIndex`].
const STORED_GAP: usize = 16;
/// The same for the events in memory, which a watch passes over much faster.
pub(super) const RECENT_GAP: usize = 100;
/// A search in the [`KeyIndex`] counts as this many scanned changes.
const SEARCH_COST: usize = 16;

/// The source of a watcher's next events.
pub(crate) enum EventSource {
    /// Recent event batches from memory, and a revision. After reading the batches, the watcher has
    /// seen all events below that revision.
    Recent(Vec<Arc<EventBatch>>, i64),
    /// The store.
    Store,
}

/// The events that a watcher wants.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'w> {
    pub(crate) range: KeyRange<'w>,
    pub(crate) prev_kv: bool,
}

/// The position at which a read of watch events stopped.
pub(crate) struct ReadEnd {
    /// The revision to continue from.
    pub(crate) next: Revision,
    /// Whether the source has no more events.
    pub(crate) is_complete: bool,
}

/// The end of one scan of consecutive changes.
struct ScanEnd {
    end: ReadEnd,
    scanned: usize,
    /// Whether the scan stopped because it had met too many changes of other keys.
    is_in_gap: bool,
}

impl EventSource {
    /// Calls `visit` for the `wanted` events from `next` on, in order. If it breaks, the next
    /// read starts with that event. A compaction since the watch began does not matter, as long as
    /// the history has not been removed yet. Without an `index`, every change is scanned.
    pub(crate) fn read(
        &self,
        view: &Arc<View>,
        mut index: Option<&KeyIndex>,
        wanted: Wanted<'_>,
        mut next: Revision,
        visit: &mut impl FnMut(EventRef<'_>) -> ControlFlow<()>,
    ) -> Result<ReadEnd> {
        let mut left = MAX_SCANNED;
        while left > 0 {
            let limits = EventLimits {
                scanned: left,
                gap: index.map_or(usize::MAX, |_| self.gap()),
                ..EventLimits::default()
            };
            let scan = match self {
                Self::Recent(batches, done) => {
                    scan_recent(batches, *done, wanted.range, next, limits, visit)
                }
                Self::Store => scan_store(view, wanted, next, limits, visit)?,
            };
            if index.is_none() || !scan.is_in_gap {
                return Ok(scan.end);
            }
            next = scan.end.next;
            left = left.saturating_sub(scan.scanned);
            while left > 0 && next.main <= view.revision() {
                let Some(skipped) = index.and_then(|it| it.skip(view, wanted.range, next)) else {
                    index = None;
                    break;
                };
                left = left.saturating_sub(SEARCH_COST + skipped.scanned);
                if std::mem::replace(&mut next, skipped.next) == next || skipped.is_event {
                    break;
                }
            }
        }
        Ok(ReadEnd {
            next,
            is_complete: false,
        })
    }

    fn gap(&self) -> usize {
        match self {
            Self::Recent(..) => RECENT_GAP,
            Self::Store => STORED_GAP,
        }
    }
}

impl ScanEnd {
    fn complete(next: Revision) -> Self {
        Self {
            end: ReadEnd {
                next,
                is_complete: true,
            },
            scanned: 0,
            is_in_gap: false,
        }
    }
}

fn scan_store(
    view: &Arc<View>,
    wanted: Wanted<'_>,
    next: Revision,
    limits: EventLimits,
    visit: &mut impl FnMut(EventRef<'_>) -> ControlFlow<()>,
) -> Result<ScanEnd> {
    if next.main > view.revision() {
        return Ok(ScanEnd::complete(next));
    }
    // Resume the view at the preceding revision, so that the events from `next` on can
    // be read even if they were compacted since.
    let view = view.resumed(next.main - 1);
    let end = view.events(wanted.range, next, limits, wanted.prev_kv, visit)?;
    Ok(ScanEnd {
        end: ReadEnd {
            next: end.next,
            is_complete: end.done,
        },
        scanned: end.scanned,
        is_in_gap: !end.done && end.gap >= limits.gap,
    })
}

fn scan_recent(
    batches: &[Arc<EventBatch>],
    done: i64,
    range: KeyRange<'_>,
    from: Revision,
    limits: EventLimits,
    visit: &mut impl FnMut(EventRef<'_>) -> ControlFlow<()>,
) -> ScanEnd {
    let mut scanned = 0;
    let mut gap = 0;
    let passed = batches.partition_point(|batch| batch.last_revision() < from.main);
    for batch in &batches[passed..] {
        for (next, event) in batch.since(from) {
            let is_wanted = range.contains(event.kv.key);
            let is_in_gap = !is_wanted && gap >= limits.gap;
            if is_in_gap || scanned >= limits.scanned || is_wanted && visit(event).is_break() {
                let end = ReadEnd {
                    next,
                    is_complete: false,
                };
                return ScanEnd {
                    end,
                    scanned,
                    is_in_gap,
                };
            }
            scanned += 1;
            gap = if is_wanted { 0 } else { gap + 1 };
        }
    }
    ScanEnd::complete(from.max(Revision::first_of(done)))
}

#[cfg(test)]
mod tests {
    use varve_engine::conformance::Random;
    use varve_types::Event;

    use super::*;
    use crate::history::testing::TestStore;

    /// Reads all events from `from` on, at most `at_once` in each read. Also returns the number of reads.
    fn read_all(
        source: &EventSource,
        view: &Arc<View>,
        index: Option<&KeyIndex>,
        range: KeyRange<'_>,
        from: i64,
        at_once: usize,
    ) -> (Result<Vec<Event>>, usize) {
        let wanted = Wanted {
            range,
            prev_kv: true,
        };
        let mut events = Vec::new();
        let mut next = Revision::first_of(from);
        let mut reads = 0;
        loop {
            reads += 1;
            let most = events.len() + at_once;
            let read = source.read(view, index, wanted, next, &mut |event| {
                if events.len() == most {
                    return ControlFlow::Break(());
                }
                events.push(event.to_owned());
                ControlFlow::Continue(())
            });
            match read {
                Ok(end) if end.is_complete => return (Ok(events), reads),
                Ok(end) => next = end.next,
                Err(error) => return (Err(error), reads),
            }
        }
    }

    /// Applies one random command. Most change keys below `a`, so the others have long gaps.
    fn change(store: &mut TestStore, random: &mut Random) -> Option<Arc<EventBatch>> {
        let key = |random: &mut Random| match random.below(60) {
            0 => format!("{}/{}", ["b", "c", "d"][random.below(3)], random.below(9)),
            _ => format!("a/{}", random.below(500)),
        };
        let count = 1 + random.below(120);
        let mut keys = Vec::from_iter((0..count).map(|_| key(random)));
        keys.sort();
        keys.dedup();
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        match random.below(10) {
            0 => store.delete(keys[0], keys[keys.len() - 1]),
            1..5 => Some(store.put_together(&keys)),
            _ => Some(store.put_all(&keys)),
        }
    }

    #[test]
    fn watches_get_the_same_events_with_the_shared_index_as_without_it_across_compactions() {
        let ranges = [
            KeyRange::One(b"b/3"),
            KeyRange::One(b"a/77"),
            KeyRange::Between(b"c/", b"c0"),
            KeyRange::Between(b"a/49", b"b/5"),
            KeyRange::From(b"d"),
            KeyRange::From(b"e"),
        ];
        for seed in 0..8 {
            let mut random = Random::new(seed);
            let mut store = TestStore::new();
            let index = KeyIndex::default();
            let mut batches = Vec::new();
            for _ in 0..60 {
                batches.extend(change(&mut store, &mut random));
                let revision = store.view().revision();
                if random.below(12) == 0 {
                    store.compact(revision - random.below(revision as usize / 2) as i64);
                }
                store.prune();
                let view = store.view();
                let recent = EventSource::Recent(batches.clone(), revision + 1);
                for source in [&EventSource::Store, &recent] {
                    let range = ranges[random.below(ranges.len())];
                    let from = 2 + random.below(revision as usize) as i64;
                    let at_once = 1 + random.below(5);
                    let read = |index| {
                        let (events, _) = read_all(source, &view, index, range, from, at_once);
                        events.map_err(|error| error.api())
                    };
                    assert_eq!(
                        read(Some(&index)),
                        read(None),
                        "seed {seed}, {range:?} from {from}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_lagging_watch_passes_a_long_history_in_one_step_once_another_has_read_it() {
        let mut store = TestStore::new();
        let mut keys = Vec::from_iter((0..10 * MAX_SCANNED).map(|it| format!("other/{it}")));
        keys[5 * MAX_SCANNED] = "own".to_owned();
        let batch = store.put_all(&Vec::from_iter(keys.iter().map(String::as_str)));
        let view = store.view();
        let recent = EventSource::Recent(vec![batch], view.revision() + 1);
        for source in [&EventSource::Store, &recent] {
            let index = KeyIndex::default();
            let reads = || {
                let own = KeyRange::One(b"own");
                let (events, reads) = read_all(source, &view, Some(&index), own, 2, 9);
                assert_eq!(events.unwrap().len(), 1);
                reads
            };
            assert!(reads() > 5, "each step is short");
            assert_eq!(reads(), 1);
        }
    }
}
