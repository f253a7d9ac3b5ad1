//! The queues in which this member's clients wait for locks and elections.
//!
//! All clients of a name share one watch, whose events keep the order up to date. An event costs
//! O(log n), and wakes only a client whose turn has come or whose key is gone.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::AbortHandle;
use varve_engine::mvcc::{MvccError, View};
use varve_protocol::WireError;
use varve_types::ApiError;

use super::keys::QueueKeys;
use super::order::{Order, Standing, Turn};
use super::settled::SettledWrites;
use crate::service::Service;

/// Maximum number of lock or election requests that a member adds to wait queues concurrently. Each proposes
/// up to two Raft writes, which continue even if the client disconnects.
const MAX_ENTERING: usize = 4096;

/// The lock and election queues of a member, by name. Each exists while it is in use.
pub struct Queues {
    open: Mutex<HashMap<Vec<u8>, Weak<LockQueue>>>,
    entering: Arc<Semaphore>,
    pub(crate) settled: SettledWrites,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            open: Mutex::default(),
            entering: Arc::new(Semaphore::new(MAX_ENTERING)),
            settled: SettledWrites::default(),
        }
    }
}

impl Queues {
    /// Waits for a permit to enter a queue, which limits the number of concurrent entries.
    pub(super) async fn entry(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let entry = Arc::clone(&self.entering).acquire_owned().await;
        entry.map_err(|_| ApiError::Stopped)
    }

    /// Returns the queue `name`. Calls `create` if nobody uses it yet.
    pub(super) fn get_or_create(
        &self,
        name: &[u8],
        create: impl FnOnce() -> Result<LockQueue, WireError>,
    ) -> Result<Arc<LockQueue>, WireError> {
        let mut open = self.open.lock();
        if let Some(queue) = open.get(name).and_then(Weak::upgrade) {
            return Ok(queue);
        }
        let queue = Arc::new(create()?);
        open.insert(name.to_vec(), Arc::downgrade(&queue));
        Ok(queue)
    }
}

/// The ordered keys of one lock or election.
pub(super) struct LockQueue {
    service: Arc<Service>,
    name: Vec<u8>,
    pub(super) keys: QueueKeys,
    shared: Arc<QueueState>,
    follower: AbortHandle,
}

#[derive(Default)]
pub(super) struct QueueState {
    order: Mutex<Order>,
    /// Publishes the key at the head of the queue (the lock's holder or the election's leader) to observers.
    first: watch::Sender<Option<Turn>>,
}

impl QueueState {
    /// Changes the order, and wakes the clients that `change` returns.
    pub(super) fn update(&self, change: impl FnOnce(&mut Order) -> Vec<Arc<Notify>>) {
        let mut order = self.order.lock();
        let woken = change(&mut order);
        let first = order.first();
        drop(order);
        self.first.send_if_modified(|known| {
            let is_new = *known != first;
            *known = first;
            is_new
        });
        woken.iter().for_each(|client| client.notify_waiters());
    }

    /// Reloads all keys of the queue from `view`.
    pub(super) fn read(&self, keys: &QueueKeys, view: &View) -> Result<(), MvccError> {
        let mut turns = Vec::new();
        keys.scan(view, &mut |kv| turns.push(kv.into()))?;
        self.update(|order| order.restart(view.revision(), turns));
        Ok(())
    }
}

impl LockQueue {
    /// Creates a lock or election queue. The background task `follower` keeps the order of its keys
    /// in `shared` up to date.
    pub(super) fn new(
        service: &Arc<Service>,
        name: &[u8],
        keys: QueueKeys,
        shared: Arc<QueueState>,
        follower: AbortHandle,
    ) -> Self {
        Self {
            service: Arc::clone(service),
            name: name.to_vec(),
            keys,
            shared,
            follower,
        }
    }

    /// Waits until the key with create revision `created` is first in the queue. Returns whether
    /// the key had to wait for another key. Fails if the key is deleted.
    pub(super) async fn turn(&self, key: &Arc<[u8]>, created: i64) -> Result<bool, ApiError> {
        let wake = self.shared.order.lock().enter(key);
        let _client = LockClient(&self.shared, key);
        let mut has_waited = false;
        loop {
            // Register for the wake-up before reading the order, so that no notification is missed.
            let woken = wake.notified();
            let standing = self.shared.order.lock().standing(key, created);
            match standing {
                Standing::First => return Ok(has_waited),
                Standing::Gone => return Err(ApiError::SessionExpired),
                // Until the key's own put is seen, other keys may have held the lock in the
                // meantime.
                Standing::Behind | Standing::Unseen => has_waited = true,
            }
            woken.await;
        }
    }

    /// Returns a receiver that tracks the first key of the queue.
    pub(super) fn first(&self) -> watch::Receiver<Option<Turn>> {
        self.shared.first.subscribe()
    }
}

impl Drop for LockQueue {
    fn drop(&mut self) {
        self.follower.abort();
        let mut open = self.service.queues.open.lock();
        // Remove the map entry only if its queue is gone, because a new queue with the same name
        // may have replaced it.
        if open
            .get(&self.name)
            .is_some_and(|queue| queue.strong_count() == 0)
        {
            open.remove(&self.name);
        }
    }
}

/// A client that waits in [`LockQueue::turn`], with its key.
struct LockClient<'q>(&'q QueueState, &'q [u8]);

impl Drop for LockClient<'_> {
    fn drop(&mut self) {
        self.0.order.lock().leave(self.1);
    }
}
