//! How busy the members are, for the web console and `varvectl top`.
//!
//! A client may reach only one member, so that member queries the others through their peer URLs.
//! The answers are cached briefly, so that many clients cause no more queries than a single client.

use std::time::Instant;

use futures_util::future::join_all;
use varve_etcd_api::EmptyRequest;
use varve_etcd_api::own::{LoadResponse, MemberLoad, RequestLoad};
use varve_protocol::{Empty, Request};
use varve_raft::Member;

use super::Answer;
use crate::VERSION;
use crate::members::peer_client;
use crate::memory::process_bytes;
use crate::service::{Gate, Service};
use crate::telemetry::metrics::{BOUNDS_US, Kind, get};
use crate::tuning::LOAD_CACHE_TTL;

pub(crate) async fn load(gate: &Gate, _: EmptyRequest) -> Answer<LoadResponse> {
    let service = gate.admit(&Request::Status(Empty)).await?;
    let mut newest = service.cluster.loads.newest.lock().await;
    if newest.0.is_none_or(|time| time.elapsed() > LOAD_CACHE_TTL) {
        let members = service.node.members();
        let loads = join_all(members.members().map(|it| ask(service, it.clone()))).await;
        *newest = (Some(Instant::now()), loads);
    }
    let reply = LoadResponse {
        header: Some((&service.own_header()).into()),
        bounds_us: BOUNDS_US.to_vec(),
        members: newest.1.clone(),
    };
    Ok(reply.into())
}

/// Returns the load of a member, or the reason why it does not answer.
async fn ask(service: &Service, member: Member) -> MemberLoad {
    if member.id == service.identity.member_id {
        return own_load(service);
    }
    match peer_client::load(&service.cluster.dialer, &member.peer_urls).await {
        Ok(load) => load,
        Err(error) => MemberLoad {
            unreachable: error.to_string(),
            ..named(member)
        },
    }
}

fn named(member: Member) -> MemberLoad {
    MemberLoad {
        id: member.id,
        name: member.name,
        client_urls: member.client_urls,
        ..MemberLoad::default()
    }
}

/// Returns this member's load.
pub(crate) fn own_load(service: &Service) -> MemberLoad {
    let status = service.status();
    let stats = service.node.backend().stats();
    let metrics = &service.metrics;
    let view = service.node.view();
    let own = service
        .node
        .members()
        .get(service.identity.member_id)
        .cloned();
    let own = own.unwrap_or_else(|| Member {
        id: service.identity.member_id,
        ..Member::default()
    });
    let clients = metrics.total();
    let used = Kind::ALL
        .into_iter()
        .filter(|kind| clients.requests(*kind) > 0);
    let requests = used.map(|kind| RequestLoad {
        kind: kind.label().to_owned(),
        count: clients.requests(kind),
        latency: clients.latency(kind).counts.to_vec(),
    });
    MemberLoad {
        version: VERSION.to_owned(),
        uptime_ms: service.cluster.loads.started.elapsed().as_millis() as u64,
        leader: status.leader,
        is_learner: status.is_learner,
        raft_term: status.raft_term,
        raft_applied_index: status.raft_applied_index,
        revision: view.revision(),
        compact_revision: view.compacted(),
        db_size: stats.file_bytes.cast_signed(),
        db_size_in_use: stats.used_bytes.cast_signed(),
        quota: status.db_size_quota,
        quota_used: view.bytes_in_use(),
        quota_seconds_left: match get(&metrics.quota_seconds_left) {
            // `u64::MAX` means that the used part of the quota is not growing, which is reported as
            // 0.
            u64::MAX => 0,
            seconds => seconds,
        },
        memory: process_bytes().map_or(0, |[_, resident]| resident),
        connections: get(&metrics.connections),
        watchers: service.hub.watchers() as u64,
        errors: status.errors,
        requests: requests.collect(),
        ..named(own)
    }
}
