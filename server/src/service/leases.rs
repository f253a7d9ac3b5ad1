//! Leases and their keys. Only the leader knows how long a lease lives.

use std::ops::ControlFlow;

use varve_engine::mvcc::View;
use varve_protocol::{
    Empty, LeaseKeepAliveResponse, LeaseListResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Request, WireError,
};
use varve_raft::LeaseTime;
use varve_types::{ApiError, LeaseGrantRequest, Need};

use super::{Answer, Guarded, Service, ask, random_id};

impl Service {
    /// Completes a request for a lease: the node chooses an id if the client did not, and no
    /// lease ends before the cluster can elect a new leader.
    pub(crate) fn complete_grant(&self, grant: &LeaseGrantRequest) -> LeaseGrantRequest {
        LeaseGrantRequest {
            id: match grant.id {
                0 => random_id(),
                id => id,
            },
            ttl: grant.ttl.max(self.limits.least_lease_ttl),
        }
    }

    /// Returns how long each of these leases lives.
    pub(crate) async fn lease_times(&self, ids: Vec<i64>) -> Result<Vec<LeaseTime>, ApiError> {
        ask(|responder| self.node.leases(ids, false, responder)).await
    }

    /// Renews leases with one round between the members. No renewed lease has ended at the revision of
    /// the reply.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Answer<Vec<LeaseKeepAliveResponse>> {
        // The leader answers once it has applied everything that is committed by now.
        let header = self.own_header();
        let times = ask(|responder| self.node.leases(ids.to_vec(), true, responder)).await?;
        self.metrics.count_renewed(&times);
        let renewed = ids.iter().zip(times);
        let renewed =
            renewed.map(|(&id, LeaseTime { ttl, .. })| LeaseKeepAliveResponse { id, ttl });
        Ok((header, renewed.collect()))
    }
}

impl Guarded {
    /// Returns how long a lease lives, and its keys if they are wanted.
    pub(crate) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Answer<LeaseTimeToLiveResponse> {
        let (id, needed) = (request.id, Request::LeaseTimeToLive(request));
        let read_keys = |view: &View| Ok(lease_keys(view, id, self.memory.reply_bytes)?);
        let (header, keys) = match request.keys {
            true => self.read_long((&needed, false), read_keys).await?,
            false => self.read_short(&needed, |_| Ok(Vec::new())).await?,
        };
        let time = self.lease_times(vec![id]).await?.pop().unwrap_or_default();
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
        let request = (&Request::LeaseList(Empty), false);
        let (header, ids) = self
            .read_long(request, |it| self.readable_leases(it))
            .await?;
        Ok((header, LeaseListResponse { ids }))
    }

    /// Returns the ids of the leases whose keys the client may all read.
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
            // Those with a time to live of 0 have ended.
            if lease.ttl != Some(0) && (is_root || may(Need::ReadLease(lease.id))?) {
                ids.push(lease.id);
            }
        }
        Ok(ids)
    }
}

/// Returns the keys of a lease, if they fit into a reply of `max_bytes`.
fn lease_keys(view: &View, id: i64, max_bytes: usize) -> Result<Vec<Vec<u8>>, ApiError> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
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
