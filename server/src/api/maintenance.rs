//! Status, alarms, hashes, and other requests about a node.

use varve_etcd_api::{
    AlarmRequest, AlarmResponse, DowngradeAction, DowngradeInfo, DowngradeRequest, EmptyRequest,
    EmptyResponse, HashKvRequest, HashKvResponse, MoveLeaderRequest, StatusResponse,
};
use varve_protocol::{self as protocol, Empty, Request};

use super::answer::reply;
use super::{Answer, Failure, code};
use crate::service::Gate;

/// Returns the member's status. Fails while the member catches up, because its revision would be
/// outdated.
pub async fn status(gate: &Gate, _: EmptyRequest) -> Answer<StatusResponse> {
    let service = gate.admit(&Request::Status(Empty)).await?;
    let (header, mut status) = service.own_status().await?;
    if header.revision == 0 {
        return Err(Failure::new(code::UNAVAILABLE, status.errors.join("; ")));
    }
    if service.node.members().quota().is_none() {
        // No leader has set the cluster's quota yet, so report this member's configured quota.
        status.db_size_quota = service.cluster.wishes.quota_bytes as i64;
    }
    let etcd = service.identity.etcd_version;
    etcd.restate(&mut status);
    let status = StatusResponse {
        downgrade_info: etcd.storage().map(|_| DowngradeInfo::default()),
        ..StatusResponse::new(&header, status)
    };
    Ok(status.into())
}

pub async fn alarm(gate: &Gate, alarm: AlarmRequest) -> Answer<AlarmResponse> {
    let unknown = || Failure::new(code::INVALID_ARGUMENT, "the action or the alarm is unknown");
    let request = alarm.request().ok_or_else(unknown)?;
    let service = gate.admit(&Request::Alarm(request)).await?;
    reply(service.alarm(request).await, AlarmResponse::new)
}

/// Shrinks the store's file. As in etcd, the reply has no header.
pub async fn defragment(gate: &Gate, _: EmptyRequest) -> Answer<EmptyResponse> {
    let service = gate.admit(&Request::Defragment(Empty)).await?;
    reply(service.defragment().await, |_, _| EmptyResponse::default())
}

/// Returns the hash of the live keys at a revision.
pub async fn hash_kv(gate: &Gate, request: HashKvRequest) -> Answer<HashKvResponse> {
    let revision = request.revision;
    let request = protocol::HashKvRequest { revision };
    let service = gate.admit(&Request::HashKv(request)).await?;
    reply(service.hash(&request), HashKvResponse::new)
}

/// Returns the hash of the store.
pub async fn hash(gate: &Gate, _: EmptyRequest) -> Answer<HashKvResponse> {
    let newest = hash_kv(gate, HashKvRequest::default()).await?.message;
    let reply = HashKvResponse {
        compact_revision: 0,
        hash_revision: 0,
        ..newest
    };
    Ok(reply.into())
}

/// Makes another member the leader. As in etcd, the reply has no header.
pub async fn move_leader(gate: &Gate, to: MoveLeaderRequest) -> Answer<EmptyResponse> {
    let request = Request::MoveLeader(protocol::MemberIdRequest { id: to.target_id });
    let moved = gate.admit(&request).await?.move_leader(to.target_id);
    reply(moved.await, |_, _| EmptyResponse::default())
}

/// Like [`move_leader`], but a follower forwards the request. The web console reaches only one member.
pub(crate) async fn move_leader_from_any_member(
    gate: &Gate,
    to: MoveLeaderRequest,
) -> Answer<EmptyResponse> {
    let request = Request::MoveLeader(protocol::MemberIdRequest { id: to.target_id });
    let service = gate.admit(&request).await?;
    let moved = service.move_leader_or_forward(to.target_id).await;
    reply(moved, EmptyResponse::new)
}

/// Answers as etcd does in a cluster that cannot be downgraded, because etcd's versions do not
/// apply to Varve.
pub async fn downgrade(gate: &Gate, downgrade: DowngradeRequest) -> Answer<EmptyResponse> {
    // A downgrade requires the same permissions as other maintenance requests.
    gate.admit_like(&Request::Defragment(Empty)).await?;
    let mut parts = downgrade.version.split('.');
    let is_version = parts.clone().count() >= 2 && parts.all(|part| part.parse::<u32>().is_ok());
    let invalid = |text| (code::INVALID_ARGUMENT, text);
    let (code, text) = match downgrade.action.known() {
        Some(DowngradeAction::Cancel) => (
            code::FAILED_PRECONDITION,
            "etcdserver: no inflight downgrade job",
        ),
        _ if !is_version => invalid("etcdserver: wrong downgrade target version format"),
        Some(DowngradeAction::Validate) => invalid("etcdserver: invalid downgrade target version"),
        _ => (
            code::UNIMPLEMENTED,
            "varve has no versions of etcd to go back to: see `varvectl cluster-version hold`",
        ),
    };
    Err(Failure::new(code, text))
}
