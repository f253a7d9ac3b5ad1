//! Locks and elections. As in etcd, their errors have the gRPC code `Unknown`. Only the error
//! for an invalid token keeps its own code.
//!
//! A client that disconnects while it waits leaves the queue.

use varve_etcd_api::{
    CampaignRequest, CampaignResponse, EmptyResponse, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
use varve_protocol::{self as protocol, Request, WireError};
use varve_types::{ApiError, ResponseHeader};

use super::{Answer, Failure, Out, code};
use crate::service::{self, Gate};

fn unknown(error: WireError) -> Failure {
    if error.api() == Some(ApiError::InvalidAuthToken) {
        // Clients log in again only if this error keeps its own status code.
        return error.into();
    }
    Failure::new(code::UNKNOWN, error.message)
}

fn reply<T, M>(answer: service::Answer<T>, message: fn(&ResponseHeader, T) -> M) -> Answer<M> {
    super::answer::reply(Ok(answer.map_err(unknown)?), message)
}

pub async fn lock(gate: &Gate, lock: LockRequest) -> Answer<LockResponse> {
    let request = protocol::LockRequest {
        name: lock.name.into(),
        lease: lock.lease,
    };
    let service = gate.admit(&Request::Lock(request.clone())).await?;
    let locked = service.lock(request, gate.gives_up.clone()).await;
    reply(locked, LockResponse::new)
}

pub async fn unlock(gate: &Gate, unlock: UnlockRequest) -> Answer<EmptyResponse> {
    let key = unlock.key.into();
    let request = protocol::UnlockRequest { key };
    let service = gate.admit(&Request::Unlock(request.clone())).await?;
    reply(service.unlock(&request).await, EmptyResponse::new)
}

pub async fn campaign(gate: &Gate, campaign: CampaignRequest) -> Answer<CampaignResponse> {
    let request = protocol::CampaignRequest {
        name: campaign.name.into(),
        lease: campaign.lease,
        value: campaign.value.into(),
    };
    let service = gate.admit(&Request::Campaign(request.clone())).await?;
    let won = service.campaign(request, gate.gives_up.clone()).await;
    reply(won, CampaignResponse::new)
}

fn leader_key(leader: Option<LeaderKey>) -> Result<protocol::LeaderKey, Failure> {
    let leader = leader.ok_or_else(|| unknown(ApiError::LeaderKeyMissing.into()))?;
    Ok(protocol::LeaderKey {
        name: leader.name.into(),
        key: leader.key.into(),
        revision: leader.revision,
        lease: leader.lease,
    })
}

pub async fn proclaim(gate: &Gate, proclaim: ProclaimRequest) -> Answer<EmptyResponse> {
    let request = protocol::ProclaimRequest {
        leader: leader_key(proclaim.leader)?,
        value: proclaim.value.into(),
    };
    let service = gate.admit(&Request::Proclaim(request.clone())).await?;
    reply(service.proclaim(&request).await, EmptyResponse::new)
}

pub async fn resign(gate: &Gate, resign: ResignRequest) -> Answer<EmptyResponse> {
    let leader = leader_key(resign.leader)?;
    let request = protocol::ResignRequest { leader };
    let service = gate.admit(&Request::Resign(request.clone())).await?;
    reply(service.resign(&request).await, EmptyResponse::new)
}

fn named(election: LeaderRequest) -> protocol::LeaderRequest {
    let name = election.name.into();
    protocol::LeaderRequest { name }
}

pub async fn leader(gate: &Gate, election: LeaderRequest) -> Answer<LeaderResponse> {
    let request = named(election);
    let service = gate.admit(&Request::Leader(request.clone())).await?;
    reply(service.leader(&request).await, LeaderResponse::new)
}

/// Reports the leaders of an election.
pub async fn observe(
    gate: &Gate,
    election: LeaderRequest,
    out: &Out<LeaderResponse>,
) -> Result<(), Failure> {
    let request = named(election);
    let service = gate.admit(&Request::Observe(request.clone())).await?;
    let mut observation = service.observe(&request).await.map_err(unknown)?;
    loop {
        let (header, leader) = observation.next().await.map_err(unknown)?;
        out.send(LeaderResponse::new(&header, leader)).await?;
    }
}
