//! The order in which the waiting keys acquire a lock or win an election.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::Notify;
use varve_types::{Event, EventKind, KeyValueRef};

/// A key in a queue, with its create revision and mod revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) key: Arc<[u8]>,
    pub(super) created: i64,
    pub(super) changed: i64,
}

impl From<KeyValueRef<'_>> for Turn {
    fn from(kv: KeyValueRef<'_>) -> Self {
        Self {
            key: kv.key.into(),
            created: kv.create_revision,
            changed: kv.mod_revision,
        }
    }
}

/// The position of a key in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The watch event for the key's put has not been applied to this order yet.
    Unseen,
    Behind,
    First,
    Gone,
}

/// The keys of a queue at one revision, and the clients of this member that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The store revision up to which this in-memory copy of a lock or election queue is current.
    revision: i64,
    /// The revision at which this lock or election queue was loaded from the store. Later changes arrive as
    /// watch events.
    read_at: i64,
    /// The keys in this lock or election queue, each with its create revision, which decides its position.
    keys: HashMap<Arc<[u8]>, i64>,
    /// The keys that queue for a lock or election, ordered by create revision, each with its mod revision.
    turns: BTreeMap<(i64, Arc<[u8]>), i64>,
    waiting: HashMap<Arc<[u8]>, KeyWaiters>,
}

/// The clients that wait for one key to become first in its lock or election queue. There are
/// several if a client repeats its request.
#[derive(Debug, Default)]
struct KeyWaiters {
    clients: usize,
    wake: Arc<Notify>,
}

impl Order {
    /// Replaces all keys with those that exist at `revision`. Returns all waiting clients, so that
    /// they can be woken.
    pub(super) fn restart(&mut self, revision: i64, turns: Vec<Turn>) -> Vec<Arc<Notify>> {
        self.keys.clear();
        self.turns.clear();
        self.revision = revision;
        self.read_at = revision;
        turns.into_iter().for_each(|turn| self.put(turn));
        let waiting = self.waiting.values();
        waiting.map(|waiting| Arc::clone(&waiting.wake)).collect()
    }

    fn put(&mut self, turn: Turn) {
        self.keys.insert(Arc::clone(&turn.key), turn.created);
        self.turns.insert((turn.created, turn.key), turn.changed);
    }

    /// Applies events. Returns the clients to wake: those whose key was deleted, and the client
    /// whose turn has come. If `is_partial` is set, more events of the last revision may follow.
    pub(super) fn take(&mut self, events: &[Event], is_partial: bool) -> Vec<Arc<Notify>> {
        let mut wake = Vec::new();
        let before = self.first().map(|first| first.key);
        for event in events {
            let complete = event.kv.mod_revision - i64::from(is_partial);
            self.revision = self.revision.max(complete);
            if event.kv.mod_revision <= self.read_at {
                continue;
            }
            if event.kind == EventKind::Put {
                self.put(Turn::from(KeyValueRef::from(&event.kv)));
            } else if let Some((key, created)) = self.keys.remove_entry(&event.kv.key[..]) {
                wake.extend(self.waker_of(&key));
                self.turns.remove(&(created, key));
            }
        }
        let first = self.first().map(|first| first.key);
        if let Some(first) = first.filter(|first| before.as_ref() != Some(first)) {
            wake.extend(self.waker_of(&first));
        }
        wake
    }

    fn waker_of(&self, key: &[u8]) -> Option<Arc<Notify>> {
        let waiting = self.waiting.get(key);
        waiting.map(|waiting| Arc::clone(&waiting.wake))
    }

    /// Returns the first key of the queue, which holds the lock or leads the election.
    pub(super) fn first(&self) -> Option<Turn> {
        let ((created, key), changed) = self.turns.first_key_value()?;
        Some(Turn {
            key: Arc::clone(key),
            created: *created,
            changed: *changed,
        })
    }

    /// Returns the position of the key that was created at `created`.
    pub(super) fn standing(&self, key: &[u8], created: i64) -> Standing {
        if self.keys.get(key) == Some(&created) {
            let first = self.turns.first_key_value();
            return if first.is_some_and(|((_, first), _)| **first == *key) {
                Standing::First
            } else {
                Standing::Behind
            };
        }
        if self.revision < created {
            return Standing::Unseen;
        }
        Standing::Gone
    }

    /// Registers a client that waits for `key` to become first in the queue. Returns the handle
    /// that wakes the client.
    pub(super) fn enter(&mut self, key: &Arc<[u8]>) -> Arc<Notify> {
        let waiting = self.waiting.entry(Arc::clone(key)).or_default();
        waiting.clients += 1;
        Arc::clone(&waiting.wake)
    }

    /// Unregisters a client that waited for `key` to become first in the queue.
    pub(super) fn leave(&mut self, key: &[u8]) {
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.clients -= 1;
            if waiting.clients == 0 {
                self.waiting.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_types::KeyValue;

    use super::*;

    fn put(key: &str, created: i64, changed: i64) -> Event {
        Event {
            kind: EventKind::Put,
            kv: KeyValue {
                key: key.into(),
                create_revision: created,
                mod_revision: changed,
                ..KeyValue::default()
            },
            prev_kv: None,
        }
    }

    fn delete(key: &str, revision: i64) -> Event {
        Event {
            kind: EventKind::Delete,
            ..put(key, 0, revision)
        }
    }

    /// Returns an order in which clients wait for these keys.
    fn with_waiting(keys: &[&str]) -> Order {
        let mut order = Order::default();
        for key in keys {
            order.enter(&key.as_bytes().into());
        }
        order
    }

    fn woken(order: &mut Order, events: &[Event]) -> Vec<String> {
        let woken = order.take(events, false);
        let name = |woken: &Arc<Notify>| {
            let mut waiting = order.waiting.iter();
            let (key, _) = waiting
                .find(|(_, one)| Arc::ptr_eq(&one.wake, woken))
                .unwrap();
            String::from_utf8(key.to_vec()).unwrap()
        };
        woken.iter().map(name).collect()
    }

    #[test]
    fn deleting_a_lock_key_wakes_only_its_client_and_the_next_lock_holder() {
        let mut order = with_waiting(&["a", "b", "c", "d"]);
        assert_eq!(woken(&mut order, &[put("c", 2, 2)]), ["c"]);
        let others = [put("a", 3, 3), put("b", 4, 4), put("d", 5, 5)];
        assert!(woken(&mut order, &others).is_empty());
        assert_eq!(order.standing(b"c", 2), Standing::First);
        assert_eq!(order.standing(b"a", 3), Standing::Behind);
        assert_eq!(order.standing(b"e", 6), Standing::Unseen);
        assert_eq!(woken(&mut order, &[delete("c", 6)]), ["c", "a"]);
        assert_eq!(order.standing(b"c", 2), Standing::Gone);
        assert_eq!(woken(&mut order, &[delete("b", 7)]), ["b"]);
        assert_eq!(woken(&mut order, &[put("a", 3, 8)]), [""; 0]);
        assert_eq!(order.first().map(|first| first.changed), Some(8));
        assert_eq!(woken(&mut order, &[delete("a", 9)]), ["a", "d"]);
    }

    #[test]
    fn a_lock_queue_ignores_events_from_before_the_revision_at_which_it_was_read() {
        let mut order = with_waiting(&["a", "b"]);
        let turn = Turn::from(KeyValueRef::from(&put("a", 8, 8).kv));
        assert_eq!(order.restart(9, vec![turn]).len(), 2);
        let old = [
            put("b", 5, 5),
            delete("a", 6),
            delete("b", 7),
            put("a", 8, 8),
        ];
        assert!(woken(&mut order, &old).is_empty());
        assert_eq!(order.standing(b"a", 8), Standing::First);
        assert_eq!(order.standing(b"b", 5), Standing::Gone);
    }

    #[test]
    fn a_lock_key_that_is_deleted_and_written_again_moves_to_the_back_of_the_queue() {
        let mut order = with_waiting(&["a", "b"]);
        woken(&mut order, &[put("a", 2, 2), put("b", 3, 3)]);
        let again = [delete("a", 4), put("a", 5, 5)];
        assert_eq!(woken(&mut order, &again), ["a", "b"]);
        assert_eq!(order.standing(b"a", 2), Standing::Gone);
        assert_eq!(order.standing(b"a", 5), Standing::Behind);
    }
}
