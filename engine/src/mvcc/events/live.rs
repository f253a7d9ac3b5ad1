//! The events of one batch, for live watchers.
//!
//! They are collected in one buffer while the batch is applied. If they exceed a limit
//! they are dropped, and watchers read them from the store instead.

use std::sync::Arc;

use varve_types::{Action, EventKind, EventRef, KeyValueRef};

use crate::mutations::{Mutation, is_on};
use crate::mvcc::keys::Revision;

/// The events of one batch, ordered by (main, sub), in one allocation.
#[derive(Debug, Default)]
pub struct EventBatch {
    bytes: Vec<u8>,
    events: Vec<PackedEvent>,
}

/// An event whose key, value and previous value lie one after another in the buffer.
#[derive(Debug, Clone, Copy)]
struct PackedEvent {
    kind: EventKind,
    action: Action,
    /// The event's sub-revision: its index among the changes of one transaction, from 0.
    sub: u32,
    start: usize,
    key_end: usize,
    value_end: usize,
    prev_end: usize,
    metadata: KeyMeta,
    prev: Option<KeyMeta>,
}

#[derive(Debug, Clone, Copy)]
struct KeyMeta {
    create: i64,
    modified: i64,
    version: i64,
    lease: i64,
}

impl KeyMeta {
    fn new(kv: &KeyValueRef<'_>) -> Self {
        Self {
            create: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }

    #[inline]
    fn with<'a>(&self, key: &'a [u8], value: &'a [u8]) -> KeyValueRef<'a> {
        KeyValueRef {
            key,
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            value,
            lease: self.lease,
        }
    }
}

impl PackedEvent {
    #[inline]
    fn revision(&self) -> Revision {
        Revision {
            main: self.metadata.modified,
            sub: self.sub,
        }
    }
}

impl EventBatch {
    /// Returns the main revision of the first event, or 0 if there is none.
    pub fn first_revision(&self) -> i64 {
        self.events.first().map_or(0, |it| it.metadata.modified)
    }

    /// Returns the main revision of the last event, or 0 if there is none.
    pub fn last_revision(&self) -> i64 {
        self.events
            .last()
            .map_or(0, |event| event.metadata.modified)
    }

    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns whether the batch has no events.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns the events in order. `prev_kv` is set if the key existed before.
    pub fn iter(&self) -> impl Iterator<Item = EventRef<'_>> {
        self.events.iter().map(|event| self.event(event))
    }

    /// Returns the events from `revision` on, in order and with their revisions.
    #[inline]
    pub fn since(&self, revision: Revision) -> impl Iterator<Item = (Revision, EventRef<'_>)> {
        let passed = self.events.partition_point(|it| it.revision() < revision);
        let events = self.events[passed..].iter();
        events.map(|event| (event.revision(), self.event(event)))
    }

    /// Returns the memory that the events take, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.capacity() + self.events.capacity() * size_of::<PackedEvent>()
    }

    #[inline]
    fn event(&self, event: &PackedEvent) -> EventRef<'_> {
        let key = &self.bytes[event.start..event.key_end];
        let value = &self.bytes[event.key_end..event.value_end];
        let prev = &self.bytes[event.value_end..event.prev_end];
        EventRef {
            kind: event.kind,
            kv: event.metadata.with(key, value),
            prev_kv: event.prev.map(|metadata| metadata.with(key, prev)),
            action: event.action,
        }
    }

    fn push(&mut self, sub: u32, event: &EventRef<'_>) {
        let main = event.kv.mod_revision;
        let follows = match self.events.last().map(PackedEvent::revision) {
            Some(last) if last.main == main => sub == last.sub + 1,
            last => sub == 0 && last.is_none_or(|last| last.main < main),
        };
        debug_assert!(
            follows,
            "change {sub} of revision {main} has a gap before it"
        );
        let start = self.bytes.len();
        self.bytes.extend_from_slice(event.kv.key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(event.kv.value);
        let value_end = self.bytes.len();
        if let Some(prev) = &event.prev_kv {
            self.bytes.extend_from_slice(prev.value);
        }
        self.events.push(PackedEvent {
            kind: event.kind,
            action: event.action,
            sub,
            start,
            key_end,
            value_end,
            prev_end: self.bytes.len(),
            metadata: KeyMeta::new(&event.kv),
            prev: event.prev_kv.as_ref().map(KeyMeta::new),
        });
    }
}

/// The events of a published batch.
#[derive(Debug, Clone)]
pub enum LiveEvents {
    /// The batch changed no key, or events were not collected.
    None,
    /// All events of the batch.
    Batch(Arc<EventBatch>),
    /// The batch had too many events to keep. Read these revisions from the view.
    ReadFromStore {
        /// First main revision of the batch.
        first: i64,
        /// Last main revision of the batch.
        last: i64,
    },
}

impl LiveEvents {
    /// Returns the main revision of the last event, or `None` if there is none.
    pub(in crate::mvcc) fn last_revision(&self) -> Option<i64> {
        match self {
            Self::None => None,
            Self::Batch(batch) => Some(batch.last_revision()),
            Self::ReadFromStore { last, .. } => Some(*last),
        }
    }
}

/// Collects a batch's events up to a limit.
#[derive(Debug)]
pub(in crate::mvcc) struct EventCollector {
    max_bytes: usize,
    batch: EventBatch,
    /// The first and last revision of a write batch whose events are not kept in memory, so that watchers
    /// must read them from the store. `None` until events are discarded.
    over: Option<(i64, i64)>,
}

impl EventCollector {
    pub(in crate::mvcc) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            batch: EventBatch::default(),
            over: None,
        }
    }

    /// Whether the collector keeps the next event. If not, it only notes the revision.
    pub(in crate::mvcc) fn is_open(&self) -> bool {
        self.max_bytes > 0 && self.over.is_none()
    }

    /// Adds the event of the change with the number `sub` in its revision.
    pub(in crate::mvcc) fn push(&mut self, sub: u32, event: &EventRef<'_>) {
        let revision = event.kv.mod_revision;
        if !self.is_open() {
            return self.skip(revision);
        }
        self.batch.push(sub, event);
        if self.batch.bytes() > self.max_bytes {
            self.skip(revision);
        }
    }

    /// Drops all events, so that watchers read those up to `revision` from the store.
    pub(in crate::mvcc) fn skip(&mut self, revision: i64) {
        let (_, last) = self.over.get_or_insert_with(|| {
            let dropped = std::mem::take(&mut self.batch);
            let first = dropped.events.first();
            (first.map_or(revision, |it| it.metadata.modified), revision)
        });
        *last = revision;
    }

    pub(in crate::mvcc) fn finish(mut self) -> LiveEvents {
        if is_on(Mutation::LostWatchEvent) && self.batch.len() > 1 {
            self.batch.events.pop();
        }
        match self.over {
            Some((first, last)) => LiveEvents::ReadFromStore { first, last },
            None if self.batch.is_empty() => LiveEvents::None,
            None => LiveEvents::Batch(Arc::new(self.batch)),
        }
    }
}
