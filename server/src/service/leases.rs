//! Leases and their keys. Only the leader knows the remaining time to live of a lease.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use tokio::runtime::Handle;
use varve_engine::mvcc::{CommandResponse, MvccError, Reply, View};
use varve_protocol::{
    Empty, LeaseKeepAliveResponse, LeaseListResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Request, WireError,
};
use varve_raft::{LeaseTime, Replies, Responder};
use varve_types::{ApiError, LeaseGrantRequest, Need};

use super::{Answer, Guarded, Service, ask, random_id};
use crate::tuning::{REVOCATION_POLL_INTERVAL, REVOCATION_STALL_TIMEOUT};

/// Maximum memory of a lease's keys that a socket thread lists without handing its other tasks to another thread.
const SHORT_LEASE_BYTES: usize = 16 << 10;

/// Returns an id for a new lease. A member's ids rise, as in etcd, so that leases with the same deadline are
/// listed in the order of their grants. Random steps keep them hard to guess.
fn next_lease_id() -> i64 {
    static LAST: LazyLock<AtomicI64> = LazyLock::new(|| AtomicI64::new(random_id()));
    let step = 1 + (random_id() >> 31);
    let id = LAST.fetch_add(step, Ordering::Relaxed).wrapping_add(step);
    (id & i64::MAX).max(1)
}

impl Service {
    /// Fills in the defaults of a lease grant. Chooses an id if the client did not, and raises the
    /// TTL so that the lease cannot expire before the cluster can elect a new leader.
    pub(crate) fn complete_grant(&self, grant: &LeaseGrantRequest) -> LeaseGrantRequest {
        LeaseGrantRequest {
            id: match grant.id {
                0 => next_lease_id(),
                id => id,
            },
            ttl: grant.ttl.max(self.limits.least_lease_ttl),
        }
    }

    /// Returns the remaining time of each of these leases.
    pub(crate) async fn lease_times(&self, ids: Vec<i64>) -> Result<Vec<LeaseTime>, ApiError> {
        ask(|responder| self.node.leases(ids, false, responder)).await
    }

    /// Renews leases in one round trip between the members. No renewed lease has expired or been
    /// revoked at the revision of the reply.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Answer<Vec<LeaseKeepAliveResponse>> {
        // Build the reply's header before asking the leader. The leader answers once it has applied
        // everything that is committed by now, so its answer covers the header's revision.
        let header = self.own_header();
        let times = ask(|responder| self.node.leases(ids.to_vec(), true, responder)).await?;
        self.metrics.count_renewed(&times);
        let renewed = ids.iter().zip(times);
        let renewed =
            renewed.map(|(&id, LeaseTime { ttl, .. })| LeaseKeepAliveResponse { id, ttl });
        Ok((header, renewed.collect()))
    }

    /// Returns a responder that passes replies on to `responder` once the last key of each revoked
    /// lease is gone. `revoked` has the index in the replies and the lease id of each revocation.
    pub(super) fn after_revocations(
        self: &Arc<Self>,
        revoked: Vec<(usize, i64)>,
        responder: Responder<Replies>,
    ) -> Responder<Replies> {
        let service = Arc::clone(self);
        let runtime = Handle::current();
        Responder::new(move |replies: Result<Replies, _>| match replies {
            Ok(mut all) if all.replies.iter().any(has_keys_left) => {
                runtime.spawn(async move {
                    for (position, id) in revoked {
                        if let Some(reply) = all.replies.get_mut(position) {
                            service.finish_revocation(id, reply).await;
                        }
                    }
                    responder.respond(Ok(all));
                });
            }
            replies => responder.respond(replies),
        })
    }

    /// Waits until the leader has deleted the remaining keys of a revoked lease, and sets the
    /// reply's revision to the revision at that time.
    async fn finish_revocation(&self, id: i64, reply: &mut Reply) {
        let mut first_left = Vec::new();
        let mut since = Instant::now();
        while has_keys_left(reply) {
            tokio::time::sleep(REVOCATION_POLL_INTERVAL).await;
            let view = self.node.view();
            match first_key_left(&view, id) {
                Ok(None) => {
                    reply.revision = view.revision();
                    reply.result = Ok(CommandResponse::LeaseEnd { more: false });
                }
                Ok(Some(key)) if key != first_left => {
                    first_left = key;
                    since = Instant::now();
                }
                _ if since.elapsed() < REVOCATION_STALL_TIMEOUT => {}
                _ => reply.result = Err(ApiError::Timeout),
            }
        }
    }
}

impl Guarded {
    /// Returns the remaining time of a lease, and its keys if they are requested.
    pub(crate) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Answer<LeaseTimeToLiveResponse> {
        let id = request.id;
        let needed = Request::LeaseTimeToLive(request);
        let read_keys = |view: &View| Ok(lease_keys(view, id, self.memory.reply_bytes)?);
        let read_few = |view: &View| {
            if !request.keys {
                return Ok(Some(Vec::new()));
            }
            let is_cached = !view.may_wait(None);
            let few = is_cached.then(|| lease_keys(view, id, SHORT_LEASE_BYTES));
            Ok(few.and_then(Result::ok))
        };
        let (header, keys) = match self.read_short(&needed, read_few).await? {
            (header, Some(keys)) => (header, keys),
            // The first read has waited for the acknowledged writes.
            (_, None) => self.read_long(&needed, true, read_keys).await?,
        };
        let time = self
            .patiently(|| self.lease_times(vec![id]))
            .await?
            .pop()
            .unwrap_or_default();
        let (ttl, keys) = match time.ttl {
            0 => (-1, Vec::new()),
            _ => ((time.millis_left / 1000) as i64, keys),
        };
        let reply = LeaseTimeToLiveResponse {
            id,
            ttl,
            granted_ttl: time.ttl,
            keys,
        };
        Ok((header, reply))
    }

    /// Lists the leases, in the order of their ids.
    pub(crate) async fn leases(&self) -> Answer<LeaseListResponse> {
        let request = &Request::LeaseList(Empty);
        let (header, ids) = self
            .read_long(request, false, |it| self.readable_leases(it))
            .await?;
        Ok((header, LeaseListResponse { ids }))
    }

    /// Returns the ids of the leases for which the client may read all keys.
    fn readable_leases(&self, view: &View) -> Result<Vec<i64>, WireError> {
        let auth = self.auth();
        let may = |need: Need<'_>| match self.check(auth.as_deref(), view, &|check| check(need)) {
            Err(error) if error.api() == Some(ApiError::PermissionDenied) => Ok(false),
            checked => checked.map(|()| true),
        };
        let is_root = may(Need::Root)?;
        let leases = view.leases();
        let mut ids = Vec::new();
        for lease in leases.map_err(|error| self.wire_error(&error, view))? {
            // A lease with a time to live of 0 has expired or was revoked.
            if lease.ttl != Some(0) && (is_root || may(Need::ReadLease(lease.id))?) {
                ids.push(lease.id);
            }
        }
        Ok(ids)
    }
}

fn has_keys_left(reply: &Reply) -> bool {
    matches!(reply.result, Ok(CommandResponse::LeaseEnd { more: true }))
}

/// Returns the first remaining key of a lease that has expired or was revoked. A new lease with the
/// same id does not count.
fn first_key_left(view: &View, id: i64) -> Result<Option<Vec<u8>>, MvccError> {
    match view.lease_ttl(id)? {
        Some(_) => Ok(None),
        None => view.lease_key_from(id, b""),
    }
}

/// Returns the keys of a lease, if they fit into a reply of `max_bytes`.
fn lease_keys(view: &View, id: i64, max_bytes: usize) -> Result<Vec<Vec<u8>>, ApiError> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let found = view.lease_keys(id, &mut |key| {
        bytes += size_of::<Vec<u8>>() + key.len();
        if bytes > max_bytes {
            return ControlFlow::Break(());
        }
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    });
    match found {
        Ok(()) if bytes > max_bytes => Err(ApiError::RequestTooLarge),
        Ok(()) => Ok(keys),
        Err(error) => {
            tracing::error!("cannot read the keys of a lease: {error}");
            Err(ApiError::Corrupt)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_of_new_leases_are_positive_and_rise() {
        let ids = [(); 100].map(|()| next_lease_id());
        assert!(ids[0] > 0 && ids.is_sorted_by(|old, new| old < new));
    }
}
