//! The objects of Kubernetes, the transactions that write them, and the check of their events.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use varve_etcd_api::{Compare, CompareField, Enum, Event, RequestOp, TxnRequest};

use crate::random::{Random, hash};
use crate::workload::corpus::Corpus;

/// Writes in the life of a pod: it is created, updated three times and deleted.
const POD_WRITES: u32 = 5;
/// The block size of a synthetic value in bytes. The first half of each block is random, which
/// gives the LZ4 compression ratio of real Kubernetes objects.
const PERIOD_BYTES: usize = 128;

/// Bytes at the start of each value: its slot, the time at which its write was due, and its length.
const HEAD_BYTES: usize = 4 + 8 + 4;

/// A type of object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectKind {
    Lease,
    Node,
    Pod,
}

impl ObjectKind {
    pub(super) const ALL: [Self; 3] = [Self::Lease, Self::Node, Self::Pod];

    pub(super) fn prefix(self) -> &'static str {
        ["/registry/leases/", "/registry/minions/", "/registry/pods/"][self as usize]
    }

    fn value_bytes(self) -> usize {
        [500, 30_000, 10_000][self as usize]
    }
}

/// The real values of each [`ObjectKind`], or `None` for synthetic values of a fixed size that
/// resemble no other value.
#[derive(Clone, Copy, Default)]
pub(super) struct Contents([Option<&'static Corpus>; 3]);

impl Contents {
    /// Selects the values of each object kind from `corpus`. Fails if the corpus lacks a kind.
    pub(super) fn of(corpus: Option<&Corpus>) -> Result<Self, String> {
        let mut contents = Self::default();
        for (kind, part) in ObjectKind::ALL.into_iter().zip(&mut contents.0) {
            // Match keys without `/registry`, because the recorded cluster may use another prefix.
            let folder = kind.prefix().trim_start_matches("/registry");
            let found = corpus.map(|it| it.with_keys(folder)).transpose()?;
            *part = found.map(|it| &*Box::leak(Box::new(it)));
        }
        Ok(contents)
    }

    pub(super) fn mean_bytes(self, kind: ObjectKind) -> f64 {
        self.0[kind as usize].map_or(kind.value_bytes() as f64, Corpus::mean_length)
    }
}

/// Returns a value of which one half is random and unique.
fn half_random(length: usize, random: &mut Random) -> Vec<u8> {
    let mut value = Vec::from_iter((0..length).map(|at| (at % PERIOD_BYTES) as u8));
    for period in value.chunks_mut(PERIOD_BYTES) {
        for word in period.as_chunks_mut().0.iter_mut().take(PERIOD_BYTES / 16) {
            *word = random.next_u64().to_le_bytes();
        }
    }
    value
}

/// Returns whether a value's length equals the length in its header.
pub(super) fn is_whole(value: &[u8]) -> bool {
    let head = value.first_chunk::<HEAD_BYTES>();
    head.is_some_and(|head| head.ends_with(&(value.len() as u32).to_be_bytes()))
}

/// The slot of one object. After a pod is deleted, a pod with another name takes its slot.
#[derive(Clone, Copy, Default)]
struct ObjectSlot {
    /// The object's mod revision, or 0 if it does not exist.
    revision: i64,
    writes: u32,
    is_busy: bool,
    /// The scheduled time of this object's last deletion, since the start of the load. It is kept to measure
    /// the watch event's latency, because a deletion has no value to carry a timestamp.
    deleted: Duration,
}

/// A write in flight.
pub(super) struct ObjectWrite {
    slot: usize,
    pub(super) txn: TxnRequest,
    /// The value to put, or `None` for a deletion.
    pub(super) value: Option<Bytes>,
}

/// The count and checksum of a set of writes, each identified by its object's slot and the revision
/// that it replaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ChangeSum {
    pub(super) count: u64,
    sum: u64,
}

impl ChangeSum {
    fn add(&mut self, slot: usize, replaced: i64) {
        self.count += 1;
        self.sum = self
            .sum
            .wrapping_add(hash(hash(slot as u64) ^ replaced as u64));
    }
}

/// All objects of one kind.
pub(super) struct Objects {
    kind: ObjectKind,
    slots: Vec<ObjectSlot>,
    turn: usize,
    random: Random,
    corpus: Option<&'static Corpus>,
    /// The count and checksum of the acknowledged writes, for comparison with the watch events.
    pub(super) written: ChangeSum,
}

impl Objects {
    /// Plans `count` objects, none of which exists yet.
    pub(super) fn new(kind: ObjectKind, count: usize, contents: Contents) -> Self {
        let mut slots = vec![ObjectSlot::default(); count];
        if kind == ObjectKind::Pod {
            // Spread the pods evenly over their life stages, one of which is "deleted".
            let stages = (0..POD_WRITES - 1).cycle();
            slots
                .iter_mut()
                .zip(stages)
                .for_each(|(it, at)| it.writes = at);
            slots.resize(count + count / 4, ObjectSlot::default());
        }
        Self {
            kind,
            slots,
            turn: 0,
            random: Random::new(kind as u64),
            corpus: contents.0[kind as usize],
            written: ChangeSum::default(),
        }
    }

    /// Returns the slot of the next object to write, skipping those with a write in flight. Node
    /// objects are chosen round-robin, and pods at random.
    pub(super) fn choose(&mut self) -> Option<usize> {
        let count = self.slots.len();
        self.turn = match self.kind {
            ObjectKind::Pod => self.random.below(count as u32) as usize,
            _ => (self.turn + 1) % count,
        };
        (self.turn..count)
            .chain(0..self.turn)
            .find(|at| !self.slots[*at].is_busy)
    }

    /// Builds the next write of the object in `slot`, as an API server sends it.
    pub(super) fn begin(&mut self, slot: usize, due: Duration) -> ObjectWrite {
        let state = &mut self.slots[slot];
        let is_pod = self.kind == ObjectKind::Pod;
        let life = u64::from(is_pod) * u64::from(state.writes / POD_WRITES);
        let name = hash(life << 32 | slot as u64);
        let key = format!(
            "{}namespace-{:03}/object-{name:016x}",
            self.kind.prefix(),
            name % 1000
        );
        let key = Bytes::from(key);
        let mut write = RequestOp::default();
        let mut read = RequestOp::default();
        state.writes += 1;
        state.is_busy = true;
        if is_pod && state.writes.is_multiple_of(POD_WRITES) {
            write.request_delete_range.get_or_insert_default().key = key.clone();
            state.deleted = due;
        } else {
            let mut value = vec![0; HEAD_BYTES];
            if let Some(corpus) = self.corpus {
                let write = corpus.next_write(slot as u32);
                corpus.version(slot as u32, write).push_to(&mut value);
            } else {
                value = half_random(self.kind.value_bytes(), &mut self.random);
            }
            let length = value.len() as u32;
            let mut head = &mut value[..HEAD_BYTES];
            head.put_u32(slot as u32);
            head.put_u64(due.as_micros() as u64);
            head.put_u32(length);
            let put = write.request_put.get_or_insert_default();
            put.key = key.clone();
            put.value = value.into();
        }
        read.request_range.get_or_insert_default().key = key.clone();
        let unchanged = Compare {
            target: Enum::of(CompareField::Mod),
            key,
            mod_revision: state.revision,
            ..Compare::default()
        };
        let value = write.request_put.as_ref().map(|put| put.value.clone());
        let txn = TxnRequest {
            compare: vec![unchanged],
            success: vec![write],
            failure: vec![read],
        };
        ObjectWrite { slot, txn, value }
    }

    /// Records that a write was acknowledged at `revision`.
    pub(super) fn end(&mut self, write: &ObjectWrite, revision: i64) {
        let state = &mut self.slots[write.slot];
        self.written.add(write.slot, state.revision);
        state.revision = write.value.as_ref().map_or(0, |_| revision);
        state.is_busy = false;
    }

    /// Adds an event to `seen`, and returns the scheduled time of its write. Returns `None` if the
    /// event lacks a value.
    pub(super) fn see(&self, event: &Event, seen: &mut ChangeSum) -> Option<Duration> {
        let new = event.kv.as_ref()?;
        let old = event.prev_kv.as_ref();
        let is_deletion = new.version == 0;
        let mut value = &(if is_deletion { old? } else { new }).value[..];
        if !is_whole(value) || old.is_some_and(|old| !is_whole(&old.value)) {
            return None;
        }
        let slot = value.get_u32() as usize;
        let due = Duration::from_micros(value.get_u64());
        seen.add(slot, old.map_or(0, |old| old.mod_revision));
        Some(if is_deletion {
            self.slots.get(slot)?.deleted
        } else {
            due
        })
    }
}

#[cfg(test)]
mod tests {
    use varve_etcd_api::KeyValue;

    use super::*;

    #[test]
    fn a_lost_event_or_previous_value_changes_the_event_checksum() {
        let mut pods = Objects::new(ObjectKind::Pod, 1, Contents::default());
        let mut events = Vec::<Event>::new();
        for revision in 2..8 {
            let write = pods.begin(0, Duration::ZERO);
            assert_eq!(pods.choose(), None);
            assert_eq!(write.value.is_none(), revision == 6);
            pods.end(&write, revision);
            let kv = KeyValue {
                mod_revision: revision,
                version: write.value.is_some().into(),
                value: write.value.unwrap_or_default(),
                ..KeyValue::default()
            };
            let prev_kv = events
                .last()
                .and_then(|it| it.kv.clone())
                .filter(|it| it.version > 0);
            events.push(Event {
                kv: Some(kv),
                prev_kv,
                ..Event::default()
            });
        }
        let is_right = |events: &[Event]| {
            let mut seen = ChangeSum::default();
            events.iter().all(|it| pods.see(it, &mut seen).is_some()) && seen == pods.written
        };
        assert!(is_right(&events) && !is_right(&events[1..]));
        events[2].prev_kv = None;
        assert!(!is_right(&events));
    }
}
