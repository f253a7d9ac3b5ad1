//! Tracks the writes to lock and election keys that no request will undo.
//!
//! A request that finishes without being granted deletes its key, unless the key was written again.
//! So a retry must rewrite the key as long as the earlier request may still delete it, perhaps at a
//! member that is cut off. The retry can skip that write once the earlier request has been granted.
//! Only the member that granted it knows that. If that member is down or has evicted the record,
//! the key is rewritten.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::members::peer_client;
use crate::service::Service;

/// Capacity of the cache of revisions written by granted lock and election requests; the oldest is evicted
/// first. The cache saves a retried request from rewriting its key.
const MAX_WRITES: usize = 1 << 16;

/// The revisions of this member's most recent settled writes. A write is settled once its lock or
/// campaign was granted, so that no request will undo it.
#[derive(Debug, Default)]
pub(crate) struct SettledWrites(Mutex<BTreeSet<i64>>);

impl SettledWrites {
    pub(super) fn insert(&self, revision: i64) {
        let mut revisions = self.0.lock();
        revisions.insert(revision);
        if revisions.len() > MAX_WRITES {
            revisions.pop_first();
        }
    }

    pub(crate) fn contains(&self, revision: i64) -> bool {
        self.0.lock().contains(&revision)
    }
}

/// Returns whether this member or another one has granted the lock or campaign request that wrote
/// its key at `revision`. If so, that request will not delete the key. A member that does not
/// answer counts as not having granted it.
pub(super) async fn is_settled(service: &Service, revision: i64) -> bool {
    if service.queues.settled.contains(revision) {
        return true;
    }
    let members = service.node.members();
    let mut asking = FuturesUnordered::new();
    for member in members.members() {
        if member.id != service.identity.member_id {
            let dialer = &service.cluster.dialer;
            asking.push(peer_client::is_settled(dialer, &member.peer_urls, revision));
        }
    }
    while let Some(is_settled) = asking.next().await {
        if is_settled {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_of_revisions_written_by_granted_lock_requests_evicts_the_oldest_when_full() {
        let writes = SettledWrites::default();
        (0..=MAX_WRITES as i64).for_each(|revision| writes.insert(revision));
        assert!(!writes.contains(0) && writes.contains(1));
    }
}
