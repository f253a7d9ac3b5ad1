//! Leases.

use varve_engine::mvcc::CommandResponse;
use varve_etcd_api::{
    EmptyRequest, EmptyResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseIdRequest,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use varve_protocol::{self as protocol, Empty, Request};
use varve_raft::LeaseTime;
use varve_types::{Command, LeaseRevokeRequest};

use super::{Answer, Failure, Out, Reply, Requests, header};
use crate::service::{Gate, lease_keys};

/// Leases are sorted by the time that they have left if there are no more than this.
const MAX_SORTED: usize = 1000;
/// The most leases of a stream that are renewed together.
pub const MAX_RENEWED: usize = 256;

pub async fn grant_lease(gate: &Gate, grant: LeaseGrantRequest) -> Answer<LeaseGrantResponse> {
    let request = varve_types::LeaseGrantRequest {
        id: grant.id,
        ttl: grant.ttl,
    };
    let service = gate.admit(&Request::LeaseGrant(request)).await?;
    let request = service.complete_grant(&request);
    let written = service.write(&Command::LeaseGrant(request)).await?;
    Ok(Reply::written(written, |header, response| {
        let body = match response {
            CommandResponse::LeaseGrant(lease) => lease,
            _ => Default::default(),
        };
        LeaseGrantResponse::new(header, body)
    }))
}

pub async fn revoke_lease(gate: &Gate, lease: LeaseIdRequest) -> Answer<EmptyResponse> {
    let request = LeaseRevokeRequest { id: lease.id };
    let service = gate.admit(&Request::LeaseRevoke(request)).await?;
    let written = service.write(&Command::LeaseRevoke(request)).await?;
    Ok(Reply::written(written, |header, _| {
        EmptyResponse::new(header, Empty)
    }))
}

/// Renews a lease for each message. Those that wait share one round between the members.
pub async fn keep_alive(
    gate: &Gate,
    mut leases: Requests<LeaseIdRequest>,
    out: &Out<LeaseKeepAliveResponse>,
) -> Result<(), Failure> {
    let mut waiting = Vec::new();
    while leases.recv_many(&mut waiting, MAX_RENEWED).await > 0 {
        let ids: Vec<_> = waiting.drain(..).map(|lease| lease.id).collect();
        let request = protocol::LeaseKeepAliveRequest { id: ids[0] };
        let service = gate.admit(&Request::LeaseKeepAlive(request)).await?;
        let times = service.lease_times(ids.clone(), true).await?;
        for (id, LeaseTime { ttl, .. }) in ids.into_iter().zip(times) {
            let body = protocol::LeaseKeepAliveResponse { id, ttl };
            let renewed = LeaseKeepAliveResponse::new(&header(service), body);
            out.send(renewed).await?;
        }
    }
    Ok(())
}

pub async fn time_to_live(
    gate: &Gate,
    lease: LeaseTimeToLiveRequest,
) -> Answer<LeaseTimeToLiveResponse> {
    let (id, keys) = (lease.id, lease.keys);
    let request = Request::LeaseTimeToLive(protocol::LeaseTimeToLiveRequest { id, keys });
    let service = gate.admit(&request).await?;
    // The view contains every acknowledged write, and so do the keys.
    let read = service.read(false, &|check| request.needs(check)).await?;
    let times = service.lease_times(vec![id], false).await?;
    let time = times.first().copied().unwrap_or_default();
    let lives = time.ttl != 0;
    let keys = match lives && keys {
        true => {
            let _place = service.memory.long_reads.enter(1).await?;
            let room = service.memory.reply_bytes;
            tokio::task::block_in_place(|| lease_keys(&read.view, id, room))?
        }
        false => Vec::new(),
    };
    let body = protocol::LeaseTimeToLiveResponse {
        id,
        ttl: match lives {
            true => (time.millis_left / 1000) as i64,
            false => -1,
        },
        granted_ttl: time.ttl,
        keys,
    };
    let header = service.header(read.view.revision(), read.term);
    Ok(LeaseTimeToLiveResponse::new(&header, body).into())
}

/// Lists the leases. Those that end first come first, unless there are many.
pub async fn leases(gate: &Gate, _: EmptyRequest) -> Answer<LeaseLeasesResponse> {
    let request = Request::LeaseList(Empty);
    let service = gate.admit(&request).await?;
    let read = service.read(false, &|check| request.needs(check)).await?;
    let place = service.memory.long_reads.enter(1).await?;
    let mut ids = tokio::task::block_in_place(|| service.readable_leases(&read.view))?;
    drop(place);
    let header = service.header(read.view.revision(), read.term);
    drop(read);
    if ids.len() <= MAX_SORTED {
        let times = service.lease_times(ids.clone(), false).await?;
        let mut sorted: Vec<_> = ids.into_iter().zip(times).collect();
        sorted.sort_by_key(|(_, time)| time.millis_left);
        ids = sorted.into_iter().map(|(id, _)| id).collect();
    }
    Ok(LeaseLeasesResponse::new(&header, protocol::LeaseListResponse { ids }).into())
}
