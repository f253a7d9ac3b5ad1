//! Members of the cluster.

use varve_etcd_api::{
    MemberAddRequest, MemberAddResponse, MemberIdRequest, MemberListRequest, MemberListResponse,
    MemberUpdateRequest,
};
use varve_protocol::{self as protocol, Request};
use varve_raft::Change;

use super::{Answer, reply};
use crate::service::{self, Gate};

/// Returns an answer without its revision, which etcd's replies about members lack.
fn timeless<T>(answer: service::Answer<T>) -> service::Answer<T> {
    let (mut header, body) = answer?;
    header.revision = 0;
    Ok((header, body))
}

pub async fn list_members(gate: &Gate, list: MemberListRequest) -> Answer<MemberListResponse> {
    let linearizable = list.linearizable;
    let list = protocol::MemberListRequest { linearizable };
    let service = gate.admit(&Request::MemberList(list)).await?;
    let members = service.list_members(list).await;
    reply(timeless(members), MemberListResponse::new)
}

pub async fn add_member(gate: &Gate, add: MemberAddRequest) -> Answer<MemberAddResponse> {
    let add = protocol::MemberAddRequest {
        peer_urls: add.peer_urls,
        is_learner: add.is_learner,
    };
    let service = gate.admit(&Request::MemberAdd(add.clone())).await?;
    let added = service.add_member(&add).await;
    reply(timeless(added), MemberAddResponse::new)
}

pub async fn remove_member(gate: &Gate, member: MemberIdRequest) -> Answer<MemberListResponse> {
    let request = Request::MemberRemove(protocol::MemberIdRequest { id: member.id });
    let removed = gate
        .admit(&request)
        .await?
        .change(Change::Remove(member.id));
    reply(timeless(removed.await), MemberListResponse::new)
}

pub async fn update_member(gate: &Gate, member: MemberUpdateRequest) -> Answer<MemberListResponse> {
    let MemberUpdateRequest { id, peer_urls } = member;
    let update = protocol::MemberUpdateRequest { id, peer_urls };
    let service = gate.admit(&Request::MemberUpdate(update.clone())).await?;
    let updated = service.update_member(&update).await;
    reply(timeless(updated), MemberListResponse::new)
}

pub async fn promote_member(gate: &Gate, member: MemberIdRequest) -> Answer<MemberListResponse> {
    let request = Request::MemberPromote(protocol::MemberIdRequest { id: member.id });
    let promoted = gate
        .admit(&request)
        .await?
        .change(Change::Promote(member.id));
    reply(timeless(promoted.await), MemberListResponse::new)
}
