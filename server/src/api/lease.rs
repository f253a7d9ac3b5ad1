//! Leases.

use varve_engine::mvcc::CommandResponse;
use varve_etcd_api::{
    EmptyRequest, EmptyResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseIdRequest,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use varve_protocol::{self as protocol, Empty, Request};
use varve_types::{Command, LeaseRevokeRequest};

use super::answer::{command_reply, reply};
use super::{Answer, Failure, Out, Requests};
use crate::service::Gate;

/// Maximum number of leases for which a lease list reply is sorted by remaining time to live.
const MAX_SORTED: usize = 1000;
/// Maximum number of waiting keep-alive requests of one stream that are handled as one batch.
pub const MAX_RENEWED: usize = 256;

pub async fn grant_lease(gate: &Gate, grant: LeaseGrantRequest) -> Answer<LeaseGrantResponse> {
    let LeaseGrantRequest { id, ttl } = grant;
    let grant = varve_types::LeaseGrantRequest { id, ttl };
    let service = gate.admit(&Request::LeaseGrant(grant)).await?;
    let grant = Command::LeaseGrant(service.complete_grant(&grant));
    let outcome = gate.write(&grant).await?;
    command_reply(outcome, true, |header, response| match response {
        CommandResponse::LeaseGrant(lease) => Some(LeaseGrantResponse::new(header, lease)),
        _ => None,
    })
}

pub async fn revoke_lease(gate: &Gate, lease: LeaseIdRequest) -> Answer<EmptyResponse> {
    let revoke = LeaseRevokeRequest { id: lease.id };
    gate.admit(&Request::LeaseRevoke(revoke)).await?;
    let outcome = gate.write(&Command::LeaseRevoke(revoke)).await?;
    command_reply(outcome, true, |header, response| match response {
        CommandResponse::LeaseEnd { .. } => Some(EmptyResponse::new(header, Empty)),
        _ => None,
    })
}

/// Renews one lease per message, and stops at the first lease that the client may not renew. Queued
/// renewals share one round trip between the members.
pub async fn keep_alive(
    gate: &Gate,
    mut leases: Requests<LeaseIdRequest>,
    out: &Out<LeaseKeepAliveResponse>,
) -> Result<(), Failure> {
    let mut waiting = Vec::new();
    while leases.recv_many(&mut waiting, MAX_RENEWED).await > 0 {
        let gate = gate.again().await?;
        let mut ids = Vec::new();
        let mut refusal = Ok(());
        for LeaseIdRequest { id } in waiting.drain(..) {
            let keep_alive = Request::LeaseKeepAlive(protocol::LeaseKeepAliveRequest { id });
            match gate.admit_like(&keep_alive).await {
                Ok(_) => ids.push(id),
                Err(error) => {
                    refusal = Err(error);
                    break;
                }
            }
        }
        if !ids.is_empty() {
            let (header, renewed) = gate.renew(&ids).await?;
            for lease in renewed {
                out.send(LeaseKeepAliveResponse::new(&header, lease))
                    .await?;
            }
        }
        refusal?;
    }
    Ok(())
}

pub async fn time_to_live(
    gate: &Gate,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Answer<LeaseTimeToLiveResponse> {
    let lease = protocol::LeaseTimeToLiveRequest { id, keys };
    let service = gate.admit(&Request::LeaseTimeToLive(lease)).await?;
    let time = service.time_to_live(lease).await;
    reply(time, LeaseTimeToLiveResponse::new)
}

/// Lists the leases. As in etcd, they are sorted by expiry, unless there are many.
pub async fn leases(gate: &Gate, _: EmptyRequest) -> Answer<LeaseLeasesResponse> {
    let service = gate.admit(&Request::LeaseList(Empty)).await?;
    let (header, mut list) = service.leases().await?;
    if list.ids.len() <= MAX_SORTED {
        let times = service.lease_times(list.ids.clone()).await?;
        let mut sorted: Vec<_> = list.ids.into_iter().zip(times).collect();
        sorted.sort_by_key(|(_, time)| time.millis_left);
        list.ids = sorted.into_iter().map(|(id, _)| id).collect();
    }
    Ok(LeaseLeasesResponse::new(&header, list).into())
}
