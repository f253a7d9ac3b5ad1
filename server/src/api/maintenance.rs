//! Status, alarms, hashes, and other requests about a node.

use varve_engine::mvcc::CommandResponse;
use varve_etcd_api::{
    AlarmRequest, AlarmResponse, DowngradeAction, DowngradeRequest, EmptyRequest, EmptyResponse,
    HashKvRequest, HashKvResponse, MoveLeaderRequest, StatusResponse,
};
use varve_protocol::{self as protocol, ETCD_VERSION, Empty, Request};
use varve_types::{AlarmAction, Command};

use super::{Answer, Failure, Reply, code, header};
use crate::service::{Gate, ask};

pub async fn status(gate: &Gate, _: EmptyRequest) -> Answer<StatusResponse> {
    let service = gate.admit(&Request::Status(Empty)).await?;
    let status = StatusResponse::new(&header(service), service.status());
    let status = StatusResponse {
        // Clients choose their requests by the version of etcd, which has no such fields.
        version: ETCD_VERSION.to_owned(),
        storage_version: String::new(),
        db_size_quota: 0,
        ..status
    };
    Ok(status.into())
}

pub async fn alarm(gate: &Gate, alarm: AlarmRequest) -> Answer<AlarmResponse> {
    let invalid = |text: &str| Failure::new(code::INVALID_ARGUMENT, text);
    let request = alarm.request();
    let request = request.ok_or_else(|| invalid("the action or the alarm is unknown"))?;
    let needed = Request::Alarm(request);
    let service = gate.admit(&needed).await?;
    if request.action == AlarmAction::Get {
        let read = service.read(false, &|check| needed.needs(check)).await?;
        let header = service.header(read.view.revision(), read.term);
        drop(read);
        return Ok(AlarmResponse::new(&header, service.alarms(&request)).into());
    }
    if request.action == AlarmAction::Activate && request.kind.is_none() {
        return Err(invalid("name the alarm to activate: NOSPACE or CORRUPT"));
    }
    let written = service.write(&Command::Alarm(request)).await?;
    Ok(Reply::written(written, |header, response| {
        let body = match response {
            CommandResponse::Alarm(alarms) => alarms,
            _ => Default::default(),
        };
        AlarmResponse::new(header, body)
    }))
}

/// Makes the file smaller. As in etcd, the reply has no header.
pub async fn defragment(gate: &Gate, _: EmptyRequest) -> Answer<EmptyResponse> {
    let service = gate.admit(&Request::Defragment(Empty)).await?;
    ask(|responder| service.node.defragment(responder)).await?;
    Ok(EmptyResponse::default().into())
}

/// Returns the hash of the live keys at a revision.
pub async fn hash_kv(gate: &Gate, request: HashKvRequest) -> Answer<HashKvResponse> {
    let request = protocol::HashKvRequest {
        revision: request.revision,
    };
    let service = gate.admit(&Request::HashKv(request)).await?;
    let view = service.node.view();
    let hash = service.hash_kv(&view, &request);
    let hash = hash.map_err(|error| service.wire_error(&error, &view))?;
    let header = service.header(view.revision(), service.term());
    Ok(HashKvResponse::new(&header, hash).into())
}

/// Returns the hash of the store.
pub async fn hash(gate: &Gate, _: EmptyRequest) -> Answer<HashKvResponse> {
    let newest = hash_kv(gate, HashKvRequest::default()).await?.message;
    let reply = HashKvResponse {
        // That of an empty store would read as a missing one.
        hash: newest.hash.max(1),
        compact_revision: 0,
        hash_revision: 0,
        ..newest
    };
    Ok(reply.into())
}

/// Makes another member the leader. As in etcd, the reply has no header.
pub async fn move_leader(gate: &Gate, to: MoveLeaderRequest) -> Answer<EmptyResponse> {
    let request = protocol::MemberIdRequest { id: to.target_id };
    let request = Request::MoveLeader(request);
    let service = gate.admit(&request).await?;
    service.change_now(&request).await?;
    Ok(EmptyResponse::default().into())
}

/// Answers as etcd in a cluster that cannot be downgraded: its versions are not Varve's.
pub async fn downgrade(gate: &Gate, downgrade: DowngradeRequest) -> Answer<EmptyResponse> {
    // It would need the same as all maintenance.
    gate.admit_like(&Request::Defragment(Empty)).await?;
    let mut parts = downgrade.version.split('.');
    let is_version = parts.clone().count() >= 2 && parts.all(|part| part.parse::<u32>().is_ok());
    let (code, text) = match downgrade.action.known() {
        Some(DowngradeAction::Cancel) => (
            code::FAILED_PRECONDITION,
            "etcdserver: no inflight downgrade job",
        ),
        _ if !is_version => (
            code::INVALID_ARGUMENT,
            "etcdserver: wrong downgrade target version format",
        ),
        Some(DowngradeAction::Validate) => (
            code::INVALID_ARGUMENT,
            "etcdserver: invalid downgrade target version",
        ),
        _ => (
            code::UNIMPLEMENTED,
            "varve has no versions of etcd to go back to: see `varvectl cluster-version hold`",
        ),
    };
    Err(Failure::new(code, text))
}
