//! `POST /members/replace` on the peer port: a damaged member asks to be replaced.
//!
//! | the damaged member | reply |
//! |---|---|
//! | has been replaced, now or earlier | 200 and the members, as from `GET /members` |
//! | belongs to another cluster, or its name or URLs do not match | 409 |
//! | shows a certificate that names none of its peer URLs | 403 |
//! | cannot follow the cluster version | 409 |
//! | was removed by an operator | 410 |
//! | cannot be replaced yet: no leader, too few voters, or it still seems to run | 503 |
//! | sent an invalid request | 400 |

use std::sync::Arc;

use hyper::{Request, StatusCode};
use varve_raft::{Change, Member, Membership};
use varve_types::{ApiError, ClusterVersion};

use super::{JSON, Reply, certificate, list_members, reply, room};
use crate::api::Peer;
use crate::audit::Origin;
use crate::http::body::Incoming;
use crate::members::check_follows;
use crate::members::peer_client::{self, FOLLOWS_HEADER, PeerAnswer, ReplaceRequest};
use crate::service::Service;
use crate::tls::MemberCertificate;

/// Longest request body.
pub(super) const MAX_BODY_BYTES: usize = 64 << 10;

pub(super) type Refusal = (StatusCode, String);

/// Replaces a damaged member, if the request matches the membership.
pub(super) async fn replace(service: &Service, request: Request<Incoming>, peer: &Peer) -> Reply {
    let replaced = try_replace(service, request, peer).await;
    answer(service, replaced, "replace a damaged member")
}

/// Returns the reply to a node that wants to change the membership.
pub(super) fn answer(
    service: &Service,
    outcome: Result<Arc<Membership>, Refusal>,
    what: &str,
) -> Reply {
    match outcome {
        Ok(members) => list_members(service, &members),
        Err((status, message)) => {
            // The node repeats its request until it succeeds.
            match status {
                StatusCode::SERVICE_UNAVAILABLE => {
                    tracing::debug!("cannot {what} yet: {message}")
                }
                _ => {
                    if let Some(suppressed) = service.health_log.pass() {
                        tracing::warn!(suppressed, "refused to {what}: {message:?}");
                    }
                }
            }
            let body = serde_json::json!({ "message": message });
            reply(status, JSON, body.to_string())
        }
    }
}

/// Refuses a node that could never catch up. Earlier releases do not say what they follow.
pub(super) fn check_release(service: &Service, request: &Request<Incoming>) -> Result<(), Refusal> {
    let told = request.headers().get(FOLLOWS_HEADER);
    let told = told.and_then(|value| value.to_str().ok()?.parse().ok());
    let follows = told.map_or(ClusterVersion::SECOND, ClusterVersion);
    check_follows(follows, &service.node.members()).map_err(|text| (StatusCode::CONFLICT, text))
}

/// Returns who asks, for the audit log.
pub(super) fn origin(certificate: Option<&MemberCertificate>, peer: &Peer) -> Arc<Origin> {
    let certificate = certificate.and_then(MemberCertificate::common_name);
    Arc::new(Origin {
        user: String::new(),
        certificate: certificate.unwrap_or_default(),
        address: peer.address.clone(),
    })
}

async fn try_replace(
    service: &Service,
    request: Request<Incoming>,
    peer: &Peer,
) -> Result<Arc<Membership>, Refusal> {
    let bad = |error: String| (StatusCode::BAD_REQUEST, error);
    let certificate = certificate(&request).cloned();
    let origin = origin(certificate.as_ref(), peer);
    let release = check_release(service, &request);
    let body = room::read_short(service, request, MAX_BODY_BYTES).await;
    let body = body.map_err(bad)?;
    let request: ReplaceRequest =
        serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;
    let id = |text: &str| u64::from_str_radix(text, 16).map_err(|error| bad(error.to_string()));
    let cluster = id(&request.cluster_id)?;
    let (damaged, fresh) = (id(&request.damaged_id)?, id(&request.fresh_id)?);
    let by = Member {
        id: fresh,
        name: request.name,
        peer_urls: varve_raft::parse_urls(&request.peer_urls.join(","))
            .map_err(|error| bad(error.to_string()))?,
        ..Member::default()
    };
    if cluster != service.cluster_id {
        let text = format!(
            "cluster ID mismatch (got {cluster:x} want {:x})",
            service.cluster_id
        );
        return Err((StatusCode::CONFLICT, text));
    }
    if certificate.is_some_and(|certificate| !certificate.is_for(&by.peer_urls)) {
        let urls = by.peer_urls.join(", ");
        let text = format!("the certificate names no host of the peer URLs {urls}");
        return Err((StatusCode::FORBIDDEN, text));
    }
    let members = service.node.members();
    if is_there(&members, &by) {
        return Ok(members);
    }
    check(&members, damaged, &by)?;
    if !is_asked_for(service, &by).await {
        let text = format!(
            "no member that heals as {fresh:x} answers at {}",
            by.peer_urls.join(", ")
        );
        return Err((StatusCode::CONFLICT, text));
    }
    release?;
    let later = |text: String| (StatusCode::SERVICE_UNAVAILABLE, text);
    if service.node.status().leader == 0 {
        return Err(later(format!("{} has no leader", service.name)));
    }
    tracing::warn!(
        "member {damaged:x} ({}) reports that it is damaged; replacing it by {fresh:x}",
        by.name
    );
    let change = Change::Replace { id: damaged, by };
    match service.change_for(&origin, change).await {
        Ok(members) => Ok(members),
        Err(ApiError::Unhealthy) => Err(later(format!(
            "member {damaged:x} was active within the last election timeout, or the other voters \
             are no quorum"
        ))),
        Err(error) => Err(later(error.to_string())),
    }
}

pub(super) fn is_there(members: &Membership, by: &Member) -> bool {
    members
        .get(by.id)
        .is_some_and(|member| member.peer_urls == by.peer_urls)
}

/// Checks that the request matches this cluster's entry of the damaged member.
fn check(members: &Membership, damaged: u64, by: &Member) -> Result<(), Refusal> {
    let conflict = |text: String| Err((StatusCode::CONFLICT, text));
    let Some(former) = members.get(damaged) else {
        if members.is_removed(damaged) {
            let text = format!("member {damaged:x} has been removed from the cluster");
            return Err((StatusCode::GONE, text));
        }
        return conflict(format!("{damaged:x} is not a member of this cluster"));
    };
    if former.peer_urls != by.peer_urls {
        return conflict(format!(
            "member {damaged:x} has the peer URLs {}, not {}",
            former.peer_urls.join(", "),
            by.peer_urls.join(", ")
        ));
    }
    if former.is_started() && former.name != by.name {
        return conflict(format!(
            "member {damaged:x} has the name {:?}, not {:?}",
            former.name, by.name
        ));
    }
    Ok(())
}

/// Returns whether the member at these peer URLs is healing under the fresh id. This
/// proves that the request came from it, and that it no longer serves under its old id.
async fn is_asked_for(service: &Service, by: &Member) -> bool {
    for url in &by.peer_urls {
        if let Ok(PeerAnswer::Healing(fresh)) = peer_client::members(&service.dialer, url).await {
            return fresh == by.id;
        }
    }
    false
}
