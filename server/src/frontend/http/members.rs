//! `/members` on the peer port: lists the members for another node, and handles the requests to
//! retire this member and to move the leader.

use std::time::Instant;

use hyper::{Method, Request, StatusCode};
use varve_raft::Membership;
use varve_types::ApiError;

use super::body::Incoming;
use super::health;
use super::response::{JSON, PLAIN, Reply, of_cluster, ok, reply, with_header};
use crate::members::peer_client::{Certainty, MemberJson, NodeStamp};
use crate::net::tls::MemberCertificate;
use crate::service::Service;
use crate::tuning::{MEMBER_LIST_CONFIRM_TIMEOUT, RETIREMENT_PERIOD};

/// Lists the members for another node. With `confirm=true`, a header tells whether the list is
/// confirmed by the leader. With `leaves=ID`, that member asks to leave, and the list is confirmed
/// only if this member promises to stay.
pub(super) async fn members(service: &Service, request: &Request<Incoming>) -> Reply {
    let query = request.uri().query().unwrap_or("");
    let pairs = || query.split('&');
    let leaving = pairs().find_map(|pair| pair.strip_prefix("leaves="));
    // A member without its files takes no writes, so the others have no quorum with it.
    let can_stay = leaving.is_some() && service.check_files().await;
    let stays = leaving.is_none_or(|id| {
        let id = u64::from_str_radix(id, 16);
        let id = id.ok().filter(|id| is_from(service, request, *id));
        can_stay && id.is_some_and(|id| service.cluster.leave.promise(id, Instant::now()))
    });
    let certainty = if stays && pairs().any(|pair| pair == "confirm=true") {
        certainty(service).await
    } else {
        Certainty::Unconfirmed
    };
    let answer = list_members(service, &service.node.members());
    let answer = with_header(answer, Certainty::HEADER, certainty.name());
    let stamp = serde_json::to_string(&service.cluster.stamp).unwrap_or_default();
    with_header(answer, NodeStamp::HEADER, &stamp)
}

/// Makes this member leave its cluster at its next clean shutdown. `DELETE` withdraws the request.
/// If certificates are in use, the request must present this member's own.
pub(super) fn retire(service: &Service, request: &Request<Incoming>) -> Reply {
    if !is_from(service, request, service.identity.member_id) {
        let why = "the certificate names no host of this member's peer URLs\n";
        return reply(StatusCode::FORBIDDEN, PLAIN, why);
    }
    let retires = request.method() == Method::POST;
    *service.lifecycle.retired_at.lock() = retires.then(Instant::now);
    if retires {
        tracing::warn!(
            "this member leaves its cluster if it is stopped within {RETIREMENT_PERIOD:?}"
        );
    }
    ok(PLAIN, "ok\n")
}

/// Hands leadership to the member whose id is the query. The follower that forwards the request has
/// checked its client's permission. The body of a refusal is the number of its [`ApiError`].
pub(super) async fn move_leader(service: &Service, request: &Request<Incoming>) -> Reply {
    let members = service.node.members();
    if !members.members().any(|it| is_from(service, request, it.id)) {
        let why = "the certificate names no host of a member's peer URLs\n";
        return reply(StatusCode::FORBIDDEN, PLAIN, why);
    }
    let query = request.uri().query().unwrap_or("");
    let Ok(to) = u64::from_str_radix(query, 16) else {
        let why = "the query is not a member id\n";
        return reply(StatusCode::BAD_REQUEST, PLAIN, why);
    };
    match service.move_leader(to).await {
        Ok(_) => ok(PLAIN, "ok\n"),
        Err(error) => {
            let error = error.api().unwrap_or(ApiError::NotLeader);
            reply(StatusCode::CONFLICT, PLAIN, error.number().to_string())
        }
    }
}

/// Returns whether a request on the peer port comes from the member `id`. Without client
/// certificates there is no way to tell, so every request passes.
fn is_from(service: &Service, request: &Request<Incoming>, id: u64) -> bool {
    let members = service.node.members();
    let urls = members
        .get(id)
        .map_or(&[][..], |member| &member.peer_urls[..]);
    certificate(request).is_none_or(|certificate| certificate.is_for(urls))
}

/// Returns the certificate with which a request arrived on the peer port.
pub(super) fn certificate(request: &Request<Incoming>) -> Option<&MemberCertificate> {
    request.extensions().get()
}

/// Returns how reliable this member's list of members is.
async fn certainty(service: &Service) -> Certainty {
    let status = service.node.status();
    // Detect a log that holds only the bootstrap entry, which has index 1 and term 1. Every vote
    // and every leader's first entry has a higher term.
    if (status.term, status.last_index) == (1, 1) {
        return Certainty::BootstrapOnly;
    }
    let read = health::read_index(service);
    match tokio::time::timeout(MEMBER_LIST_CONFIRM_TIMEOUT, read).await {
        Ok(Ok(_)) if status.leader != 0 => Certainty::Confirmed,
        _ => Certainty::Unconfirmed,
    }
}

pub(super) fn list_members(service: &Service, members: &Membership) -> Reply {
    let members: Vec<_> = members.members().map(MemberJson::from).collect();
    // Writing to a string cannot fail.
    let body = serde_json::to_string(&members).unwrap_or_default() + "\n";
    of_cluster(service.identity.cluster_id, ok(JSON, body))
}
