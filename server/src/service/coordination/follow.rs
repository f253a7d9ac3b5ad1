//! Opens the wait queue of a lock or election, and keeps its order up to date with a watch.

use std::sync::Arc;

use varve_protocol::{ErrorCode, WireError};
use varve_types::KeyRange;

use super::keys::{MAX_NAME_BYTES, QueueKeys};
use super::queue::{LockQueue, QueueState};
use crate::runtime::task::boxed;
use crate::service::{Guarded, LocalWatch, Resumption, Service, too_long};
use crate::tuning::LOCK_RETRY_INTERVAL;

/// Maximum number of keys in a lock's queue, that is, with the prefix `<lock name>/`. A member keeps them in
/// memory while its clients wait.
const MAX_KEYS: usize = 1_000_000;
/// Estimated memory in bytes of a key in a queue, in addition to the lock's name.
const KEY_BYTES: usize = 200;

/// Returns the queue `name`, and opens it for its first client. Fails if the member has too many
/// watches, or if too many keys start with the name.
pub(super) fn join_queue(service: &Arc<Service>, name: &[u8]) -> Result<Arc<LockQueue>, WireError> {
    if name.len() > MAX_NAME_BYTES {
        return Err(too_long("name", MAX_NAME_BYTES));
    }
    service.queues.get_or_create(name, || open(service, name))
}

fn open(service: &Arc<Service>, name: &[u8]) -> Result<LockQueue, WireError> {
    let keys = QueueKeys::new(name);
    let (start, end) = keys.range();
    let view = service.node.view();
    let count = view.count(KeyRange::new(&start, &end), 0);
    let (_, room) = service.memory.usage();
    let most = MAX_KEYS.min(room / (KEY_BYTES + name.len()));
    if count.map_err(|error| service.wire_error(&error, &view))? > most as i64 {
        let text = format!(
            "more than {most} keys start with {:?}; choose another name",
            String::from_utf8_lossy(&[name, b"/"].concat())
        );
        return Err(WireError::new(ErrorCode::TooManyInFlight, text));
    }
    // The watch runs as the node, because all clients of the queue share it.
    let node = Guarded::for_node(service);
    let watch = LocalWatch::open(&node, &start, &end, 0, false, Resumption::Automatic)?;
    let shared = Arc::<QueueState>::default();
    let following = follow(node, keys.clone(), Arc::clone(&shared), watch);
    let follower = tokio::spawn(boxed(following)).abort_handle();
    Ok(LockQueue::new(service, name, keys, shared, follower))
}

/// Keeps the queue's order up to date. The watch starts before the initial read of the keys, and
/// events that this read already reflects are ignored.
async fn follow(service: Guarded, keys: QueueKeys, shared: Arc<QueueState>, mut watch: LocalWatch) {
    let (start, end) = keys.range();
    loop {
        let permit = service.memory.long_reads.wait(1).await;
        let view = service.node.view();
        let read = shared.read(&keys, &view);
        drop(permit);
        if let Err(error) = &read {
            // `wire_error` is called for its side effect: it reports any corruption, so that the
            // member heals.
            service.wire_error(error, &view);
        }
        drop(view);
        while read.is_ok()
            && let Ok((mut events, _)) = watch.read()
        {
            events.retain(|event| keys.contain(&event.kv.key));
            shared.update(|order| order.take(&events, watch.cursor.is_partial()));
            watch.changed().await;
        }
        // The events were compacted before this task could read them, or the member is stalled.
        // Start again with a new watch.
        watch = loop {
            tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
            if let Ok(watch) =
                LocalWatch::open(&service, &start, &end, 0, false, Resumption::Automatic)
            {
                break watch;
            }
        };
    }
}
