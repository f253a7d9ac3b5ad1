//! Notifies watchers about changes to their keys.
//!
//! A watcher is a cursor: the next revision that it has not sent. It is *idle* while the
//! hub guarantees that no earlier event is left for it. With the first matching event it
//! becomes *ready*, until its connection has caught up with the hub. So an event costs
//! one lookup, and all queued events together cost one visit of each watcher that they match.
//! Nothing is queued per watcher.
//!
//! Invariants:
//! - Every event below `position` has been matched against the index.
//! - For an idle watcher, no matching event lies in `[next, position)`.
//! - The connection of a ready watcher has been woken.
//! - While there is a watcher, no queued event waits for a later write.
//!
//! The apply thread only adds a batch to `incoming`, and a task of the runtime does the
//! matching. If the task falls behind or a batch is too large to keep, events are
//! dropped, and every idle watcher reads from the store.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use slab::Slab;
use tokio::sync::Notify;
use varve_engine::mvcc::{EventBatch, LiveEvents, Revision};
use varve_protocol::{ErrorCode, WireError};

use super::Subscriber;
use super::interest::{Interest, KeyChange, OwnedRange};
use super::key_index::KeyIndex;
use super::ring::Ring;
use super::source::{EventSource, RECENT_GAP};
use crate::runtime::wakes;
use crate::tuning::HISTORY_READER_TIMEOUT;

/// Maximum bytes of events that are queued to be matched against the open watches.
const MAX_INCOMING_BYTES: usize = 32 << 20;
/// Maximum number of event batches that a watch takes from the in-memory buffer of recent events per read.
/// They have enough events to show a gap, which the watch then skips.
const BATCHES_AT_ONCE: usize = RECENT_GAP + 1;

/// A batch of events, with the bytes that it takes.
type SizedBatch = (Arc<EventBatch>, usize);

/// A message from the apply thread.
#[derive(Debug)]
enum HubMessage {
    Batch(Arc<EventBatch>, usize),
    /// The events up to this revision are only in the store.
    Lost(i64),
}

#[derive(Debug, Default)]
struct Queue {
    items: Vec<HubMessage>,
    bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatcherState {
    Idle,
    Ready,
}

struct HubWatcher {
    range: OwnedRange,
    next: i64,
    state: WatcherState,
    subscriber: Arc<dyn Subscriber>,
    /// The id under which the owning connection or stream knows this watch. It is passed along with each
    /// wake-up.
    watch: u64,
    /// When [`Hub::oldest_unread`] first found the watcher at its current revision. A watcher that stays
    /// there too long no longer delays the removal of history.
    waits_since: Option<Instant>,
}

impl HubWatcher {
    /// Records that the watcher has sent all events below `next`.
    fn advance(&mut self, next: i64) {
        if next > self.next {
            self.next = next;
            self.waits_since = None;
        }
    }
}

#[derive(Default)]
struct WatchTable {
    ring: Ring,
    position: i64,
    watchers: Slab<HubWatcher>,
    /// The number of watches as counted against `--max-watches`: one each, plus one per KiB of its keys.
    weight: usize,
    interest: Interest,
}

/// The node's registry of watchers. It matches applied events against their key ranges, and wakes
/// their connections.
pub struct Hub {
    queue: Mutex<Queue>,
    wake: Arc<Notify>,
    table: Mutex<WatchTable>,
    /// The revision up to which the subscribers of all events have been woken.
    announced: AtomicI64,
    index: KeyIndex,
    count: AtomicUsize,
    max_watches: usize,
}

impl Hub {
    /// Creates the hub. It refuses further watches when their weights reach `max_watches`.
    pub fn new(max_watches: u32) -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::default(),
            wake: Arc::default(),
            table: Mutex::default(),
            announced: AtomicI64::new(0),
            index: KeyIndex::default(),
            count: AtomicUsize::new(0),
            max_watches: max_watches as usize,
        })
    }

    /// Matches new events until the node stops.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.wake.notified().await;
            self.process();
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn table(&self) -> MutexGuard<'_, WatchTable> {
        self.table.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Returns the number of watchers.
    pub(crate) fn watchers(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the revision up to which the subscribers of all events have been woken.
    pub(crate) fn announced(&self) -> i64 {
        self.announced.load(Ordering::Acquire)
    }

    /// Returns the index of the history, unless there is only one watcher to use it.
    pub(crate) fn index(&self) -> Option<&KeyIndex> {
        (self.watchers() > 1).then_some(&self.index)
    }

    /// Returns the number of watchers that may have unsent events.
    pub(crate) fn behind(&self) -> usize {
        let table = self.table();
        let ready = |(_, watcher): &(usize, &HubWatcher)| watcher.state == WatcherState::Ready;
        table.watchers.iter().filter(ready).count()
    }

    /// Adds a watcher whose next revision is `next`. It starts ready, so its connection
    /// catches up first and then calls [`Hub::settle`]. Fails if the node has too many.
    pub(crate) fn add(
        &self,
        range: OwnedRange,
        next: i64,
        subscriber: Arc<dyn Subscriber>,
        watch: u64,
    ) -> Result<usize, WireError> {
        let mut table = self.table();
        let table = &mut *table;
        if table.weight + range.weight() > self.max_watches {
            let text = format!(
                "the member has too many open watches (--max-watches={}); open this one at \
                 another member or raise the limit",
                self.max_watches
            );
            return Err(WireError::new(ErrorCode::TooManyInFlight, text));
        }
        table.weight += range.weight();
        self.count.fetch_add(1, Ordering::Relaxed);
        let entry = table.watchers.vacant_entry();
        let key = entry.key();
        // The watcher's key fits into a `u32`, because `max_watches` is a `u32`.
        table.interest.insert(key as u32, &range);
        entry.insert(HubWatcher {
            range,
            next,
            state: WatcherState::Ready,
            subscriber,
            watch,
            waits_since: None,
        });
        // Without watchers, the hub has slept while events were queued.
        self.wake.notify_one();
        Ok(key)
    }

    /// Removes a watcher.
    pub(crate) fn remove(&self, key: usize) {
        let mut table = self.table();
        if let Some(watcher) = table.watchers.try_remove(key) {
            table.interest.remove(key as u32, &watcher.range);
            table.weight -= watcher.range.weight();
            self.count.fetch_sub(1, Ordering::Relaxed);
            debug_assert_eq!(self.watchers(), table.watchers.len());
            debug_assert!(!table.watchers.is_empty() || table.weight == 0);
        }
    }

    /// Returns the oldest revision that a watcher has yet to read, or `i64::MAX`. Ignores watchers
    /// that have made no progress for [`HISTORY_READER_TIMEOUT`].
    pub(super) fn oldest_unread(&self, now: Instant) -> i64 {
        let mut table = self.table();
        let waits = |watcher: &mut HubWatcher| {
            let since = *watcher.waits_since.get_or_insert(now);
            now.saturating_duration_since(since) < HISTORY_READER_TIMEOUT
        };
        let watchers = table.watchers.iter_mut().map(|(_, watcher)| watcher);
        let ready = watchers.filter(|watcher| watcher.state == WatcherState::Ready);
        let unread = ready.filter_map(|watcher| waits(watcher).then_some(watcher.next));
        let unread = unread.min().unwrap_or(i64::MAX);
        // Queued events may belong to watchers that still look idle, so the revisions that are not
        // matched yet count as unread.
        if !table.watchers.is_empty() && !self.queue().items.is_empty() {
            unread.min(table.position)
        } else {
            unread
        }
    }

    /// Returns the first revision at or after `next` that can have events for the
    /// watcher, and where to read them. Everything before `next` has been sent.
    pub(crate) fn source(&self, key: usize, next: Revision) -> (Revision, EventSource) {
        let mut table = self.table();
        let position = table.position;
        let next = match table.watchers.get_mut(key) {
            Some(watcher) => {
                if watcher.state == WatcherState::Idle {
                    // Skip the revisions that passed while the watcher was idle. They have no
                    // events for it, and may be compacted.
                    watcher.advance(position);
                }
                watcher.advance(next.main);
                next.max(Revision::first_of(watcher.next))
            }
            None => next,
        };
        if next.main >= table.position {
            // Either there are no new events, or the hub has not received them from the store yet.
            return (next, EventSource::Store);
        }
        let source = match table.ring.since(next.main, BATCHES_AT_ONCE) {
            Some((batches, true)) => EventSource::Recent(batches, table.position),
            Some((batches, false)) => {
                let done = batches
                    .last()
                    .map_or(next.main, |last| last.last_revision() + 1);
                EventSource::Recent(batches, done)
            }
            None => EventSource::Store,
        };
        (next, source)
    }

    /// Returns whether a revision was written so recently that the hub has not dispatched its events. Its pages
    /// are then in memory.
    pub(crate) fn is_new(&self, revision: i64) -> bool {
        revision >= self.table().position
    }

    /// Records that the watcher has sent all events below revision `next`. Returns whether it has
    /// caught up and is idle. If not, there may be more events, and its connection must keep
    /// reading.
    pub(crate) fn settle(&self, key: usize, next: i64) -> bool {
        let mut table = self.table();
        let position = table.position;
        match table.watchers.get_mut(key) {
            Some(watcher) => {
                watcher.advance(next);
                if next >= position {
                    watcher.state = WatcherState::Idle;
                    watcher.waits_since = None;
                }
                watcher.state == WatcherState::Idle
            }
            None => true,
        }
    }

    /// Returns the revision below which an idle watcher has sent everything. Returns
    /// `None` if it is not idle.
    pub(crate) fn done_below(&self, key: usize) -> Option<i64> {
        let table = self.table();
        let watcher = table.watchers.get(key)?;
        (watcher.state == WatcherState::Idle).then(|| watcher.next.max(table.position))
    }

    /// Wakes the connections of all watchers.
    pub(crate) fn wake_all(&self) {
        let mut woken = Woken::default();
        let table = self.table();
        let watchers = table.watchers.iter();
        watchers.for_each(|(_, watcher)| woken.add(watcher));
        drop(table);
        woken.wake();
    }

    /// Takes the events of an applied batch. Called on the apply thread.
    pub(super) fn take(&self, events: LiveEvents) {
        let item = match events {
            LiveEvents::None => return,
            LiveEvents::ReadFromStore { last, .. } => HubMessage::Lost(last),
            LiveEvents::Batch(batch) if self.watchers() > 0 => {
                let bytes = batch.bytes();
                HubMessage::Batch(batch, bytes)
            }
            LiveEvents::Batch(batch) => HubMessage::Lost(batch.last_revision()),
        };
        self.queue().push(item);
        // The count is read again, because a first watcher may have woken the hub before the push.
        if self.watchers() > 0 {
            let wake = Arc::clone(&self.wake);
            wakes::soon(move || wake.notify_one());
        }
    }

    fn process(&self) {
        let mut woken = Woken::default();
        let position = {
            // The queue is emptied under the lock of the table, so that `oldest_unread` sees each
            // event either in the queue or in the table.
            let mut table = self.table();
            let items = {
                let mut queue = self.queue();
                queue.bytes = 0;
                std::mem::take(&mut queue.items)
            };
            let mut batches = Vec::new();
            for item in items {
                match item {
                    HubMessage::Batch(batch, bytes) => batches.push((batch, bytes)),
                    HubMessage::Lost(last) => {
                        debug_assert!(batches.is_empty(), "a loss drops all earlier batches");
                        table.skip_to(last, &mut woken);
                    }
                }
            }
            let follows = |(one, _): &SizedBatch, (next, _): &SizedBatch| {
                one.last_revision() + 1 == next.first_revision()
            };
            for run in batches.chunk_by(follows) {
                table.take_batches(run, &mut woken);
            }
            table.position
        };
        woken.wake();
        self.announced.store(position - 1, Ordering::Release);
    }
}

impl WatchTable {
    /// Matches batches that follow each other without a gap, and adds them to the ring.
    fn take_batches(&mut self, batches: &[SizedBatch], woken: &mut Woken) {
        let (Some((first, _)), Some((last, _))) = (batches.first(), batches.last()) else {
            return;
        };
        // After a start or a gap, events before these batches have not been matched.
        self.skip_to(first.first_revision() - 1, woken);
        debug_assert_eq!(
            first.first_revision(),
            self.position,
            "events come in order, once"
        );
        self.position = self.position.max(last.last_revision() + 1);
        let events = batches.iter().flat_map(|(batch, _)| batch.iter());
        let changes = events.map(|event| KeyChange {
            key: event.kv.key,
            revision: event.kv.mod_revision,
        });
        self.mark_ready(changes.collect(), woken);
        for (batch, bytes) in batches {
            self.ring.push(Arc::clone(batch), *bytes);
        }
    }

    /// Marks the idle watchers of `changes` as ready, unless they start after all of them.
    fn mark_ready(&mut self, mut changes: Vec<KeyChange<'_>>, woken: &mut Woken) {
        changes.sort_unstable();
        self.interest.matches(&changes, &mut |keys, changes| {
            let first = LazyCell::new(|| changes.iter().map(|change| change.revision).min());
            for key in keys {
                if let Some(watcher) = self.watchers.get_mut(*key as usize)
                    && watcher.state == WatcherState::Idle
                    && watcher.next < self.position
                {
                    watcher.next = watcher.next.max(first.unwrap_or_default());
                    watcher.state = WatcherState::Ready;
                    woken.add(watcher);
                }
            }
        });
    }

    /// Skips events up to `last`, which are only in the store.
    fn skip_to(&mut self, last: i64, woken: &mut Woken) {
        if last < self.position {
            return;
        }
        self.ring.clear();
        let before = std::mem::replace(&mut self.position, last + 1);
        for (_, watcher) in &mut self.watchers {
            if watcher.state == WatcherState::Idle && watcher.next <= last {
                watcher.next = watcher.next.max(before);
                watcher.state = WatcherState::Ready;
                woken.add(watcher);
            }
        }
    }
}

/// The subscribers to wake, with their watches.
#[derive(Default)]
struct Woken {
    subscribers: HashMap<*const (), (Arc<dyn Subscriber>, Vec<u64>)>,
}

impl Woken {
    fn add(&mut self, watcher: &HubWatcher) {
        self.subscribers
            .entry(Arc::as_ptr(&watcher.subscriber).cast())
            .or_insert_with(|| (Arc::clone(&watcher.subscriber), Vec::new()))
            .1
            .push(watcher.watch);
    }

    fn wake(self) {
        for (subscriber, watches) in self.subscribers.into_values() {
            subscriber.wake(&watches);
        }
    }
}

impl Queue {
    fn push(&mut self, item: HubMessage) {
        match item {
            HubMessage::Batch(batch, bytes) if self.bytes + bytes <= MAX_INCOMING_BYTES => {
                self.bytes += bytes;
                self.items.push(HubMessage::Batch(batch, bytes));
            }
            HubMessage::Batch(batch, _) => self.lose(batch.last_revision()),
            HubMessage::Lost(last) => self.lose(last),
        }
    }

    /// Records that a batch of events was dropped and must be read from the store. All earlier
    /// batches are dropped too, because the ring buffer of recent events must not have a gap.
    fn lose(&mut self, last: i64) {
        self.items.clear();
        self.items.push(HubMessage::Lost(last));
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::history::testing::TestStore;

    #[derive(Default)]
    struct Woken(Mutex<Vec<u64>>);

    impl Subscriber for Woken {
        fn wake(&self, watches: &[u64]) {
            self.0.lock().unwrap().extend(watches);
        }
    }

    struct Test {
        store: TestStore,
        hub: Arc<Hub>,
        woken: Arc<Woken>,
    }

    impl Test {
        fn new() -> Self {
            let hub = Hub::new(1000);
            Self {
                store: TestStore::new(),
                hub,
                woken: Arc::default(),
            }
        }

        fn put(&mut self, keys: &[&str]) {
            let batch = self.store.put_all(keys);
            self.hub.take(LiveEvents::Batch(batch));
        }

        fn add(&mut self, key: &str, next: i64, watch: u64) -> usize {
            let range = OwnedRange::new(key.as_bytes(), b"");
            let woken = Arc::clone(&self.woken) as Arc<dyn Subscriber>;
            self.hub.add(range, next, woken, watch).unwrap()
        }

        fn source(&self, key: usize, next: i64) -> (i64, EventSource) {
            let (next, source) = self.hub.source(key, Revision::first_of(next));
            (next.main, source)
        }

        fn woken(&self) -> Vec<u64> {
            self.hub.process();
            let mut woken = std::mem::take(&mut *self.woken.0.lock().unwrap());
            woken.sort_unstable();
            woken
        }
    }

    #[test]
    fn a_put_wakes_only_the_watchers_of_its_key_that_are_not_awake_already() {
        let mut test = Test::new();
        let a = test.add("a", 2, 1);
        let b = test.add("b", 2, 2);
        assert!(test.hub.settle(a, 2) && test.hub.settle(b, 2));
        test.put(&["a"]);
        assert_eq!(test.woken(), [1]);
        test.put(&["a", "c"]);
        assert_eq!(test.woken(), [0; 0], "it is awake already");
        assert_eq!(test.hub.behind(), 1);
        // The first watcher reads from the event that woke it. The other one skips
        // earlier events.
        assert!(
            matches!(test.source(a, 2), (2, EventSource::Recent(found, 5)) if found.len() == 2)
        );
        assert_eq!(test.hub.done_below(a), None);
        assert_eq!(test.hub.done_below(b), Some(5));
        assert!(
            !test.hub.settle(a, 4),
            "revision 4 is still to be looked at"
        );
        assert!(test.hub.settle(a, 5));
        test.put(&["b"]);
        assert_eq!(test.woken(), [2]);
        assert!(
            matches!(test.source(b, 2), (5, EventSource::Recent(found, 6)) if found.len() == 1)
        );
    }

    #[test]
    fn a_resumed_watch_gets_the_events_from_the_time_without_watchers_before_the_next_write() {
        let mut test = Test::new();
        let hub = Arc::clone(&test.hub);
        let run_if_woken = || hub.wake.notified().now_or_never().map(|()| hub.process());
        let first = test.add("a", 2, 1);
        test.put(&["other"]);
        run_if_woken();
        hub.remove(first);
        test.put(&["a"]);
        let resumed = test.add("a", 2, 2);
        run_if_woken();
        assert!(matches!(test.source(resumed, 2), (2, EventSource::Store)));
        assert!(!hub.settle(resumed, 3), "revision 3 has its event");
    }

    #[test]
    fn a_watch_from_a_future_revision_waits_for_that_revision() {
        let mut test = Test::new();
        let watcher = test.add("a", 4, 1);
        assert!(test.hub.settle(watcher, 4));
        test.put(&["a", "a"]);
        assert_eq!(test.woken(), [0; 0]);
        test.put(&["a"]);
        assert_eq!(test.woken(), [1]);
        assert!(matches!(
            test.source(watcher, 4),
            (4, EventSource::Recent(..))
        ));
    }

    #[test]
    fn events_that_the_hub_did_not_buffer_are_read_from_the_store() {
        let mut test = Test::new();
        let a = test.add("a", 2, 1);
        let b = test.add("b", 9, 2);
        assert!(test.hub.settle(a, 2) && test.hub.settle(b, 9));
        test.put(&["x"]);
        assert_eq!(test.woken(), [0; 0]);
        test.hub
            .take(LiveEvents::ReadFromStore { first: 3, last: 7 });
        assert_eq!(test.woken(), [1], "the other one starts later");
        // No event before revision 3 can match watcher `a`.
        assert!(matches!(test.source(a, 2), (3, EventSource::Store)));
        assert!(test.hub.settle(a, 8));
    }

    #[test]
    fn an_event_queue_overflow_drops_its_batches_and_wakes_the_watchers() {
        let mut test = Test::new();
        let watcher = test.add("a", 2, 1);
        assert!(test.hub.settle(watcher, 2));
        let batch = test.store.put_all(&["b"]);
        let mut queue = test.hub.queue.lock().unwrap();
        queue.push(HubMessage::Batch(Arc::clone(&batch), MAX_INCOMING_BYTES));
        queue.push(HubMessage::Batch(batch, 1));
        assert!(matches!(queue.items[..], [HubMessage::Lost(2)]));
        drop(queue);
        assert_eq!(test.woken(), [1]);
        assert!(matches!(
            test.source(watcher, 2),
            (2, EventSource::Store) | (3, _)
        ));
    }

    #[test]
    fn history_is_kept_for_watchers_that_make_progress() {
        let mut test = Test::new();
        let a = test.add("a", 2, 1);
        let b = test.add("b", 3, 2);
        let now = Instant::now();
        assert_eq!(test.hub.oldest_unread(now), 2);
        assert!(test.hub.settle(a, 2));
        assert_eq!(test.hub.oldest_unread(now), 3, "an idle one needs nothing");
        let later = now + HISTORY_READER_TIMEOUT;
        test.put(&["x", "b", "b"]);
        test.hub.process();
        assert_eq!(test.source(b, 4).0, 4);
        assert_eq!(test.hub.oldest_unread(later), 4, "it has made progress");
        assert_eq!(
            test.hub.oldest_unread(later + HISTORY_READER_TIMEOUT),
            i64::MAX
        );
        assert!(test.hub.settle(b, 5));
        test.put(&["b"]);
        test.hub.process();
        assert_eq!(test.hub.oldest_unread(later + HISTORY_READER_TIMEOUT), 5);
    }

    #[test]
    fn a_removed_watcher_is_neither_counted_nor_woken() {
        let mut test = Test::new();
        let watcher = test.add("a", 2, 1);
        test.hub.settle(watcher, 2);
        test.put(&["a"]);
        test.hub.remove(watcher);
        test.hub.remove(watcher);
        assert_eq!((test.hub.watchers(), test.woken().len()), (0, 0));
        test.put(&["a"]);
        let late = test.add("a", 2, 3);
        assert_eq!(test.woken(), [0; 0]);
        // Without watchers the ring keeps nothing, so this watcher reads from the store.
        assert!(matches!(test.source(late, 2), (2, EventSource::Store)));
    }
}
