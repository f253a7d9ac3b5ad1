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

use std::fmt::Display;
use std::sync::Arc;

use hyper::{Request, StatusCode};
use varve_raft::{Change, Member, Membership};
use varve_types::{ApiError, ClusterVersion};

use super::members::{certificate, list_members};
use super::request;
use super::response::Reply;
use crate::api::Peer;
use crate::frontend::http::body::Incoming;
use crate::members::check_follows;
use crate::members::peer_client::{self, FOLLOWS_HEADER, PeerAnswer, ReplaceRequest};
use crate::net::tls::MemberCertificate;
use crate::service::Service;
use crate::telemetry::audit::Origin;

/// Longest request body.
pub(super) const MAX_BODY_BYTES: usize = 64 << 10;

type Refusal = (StatusCode, String);
/// The membership after a change, or the reason why the change was refused.
pub(super) type MembershipResult = Result<Arc<Membership>, Refusal>;

/// Replaces a damaged member, if the request matches the membership.
pub(super) async fn replace(service: &Service, request: Request<Incoming>, peer: &Peer) -> Reply {
    let replaced = try_replace(service, request, peer).await;
    answer(service, replaced, "replace a damaged member")
}

/// Returns the reply to a node that wants to change the membership.
pub(super) fn answer(service: &Service, outcome: MembershipResult, what: &str) -> Reply {
    let (status, message) = match outcome {
        Ok(members) => return list_members(service, &members),
        Err(refusal) => refusal,
    };
    // A temporary refusal is only a debug line, because the requesting node retries until it
    // succeeds.
    if status == StatusCode::SERVICE_UNAVAILABLE {
        tracing::debug!("cannot {what} yet: {message}");
    } else if let Some(suppressed) = service.http.health_log.pass() {
        tracing::warn!(suppressed, "refused to {what}: {message:?}");
    }
    super::v2::message(status, &message)
}

/// A node that asks to join the cluster, or to replace its damaged member.
pub(super) struct Applicant {
    certificate: Option<MemberCertificate>,
    follows: ClusterVersion,
    /// The identity and address of the node that asks to become a member, for the audit log.
    pub(super) origin: Arc<Origin>,
}

impl Applicant {
    pub(super) fn of(request: &Request<Incoming>, peer: &Peer) -> Self {
        let told = request.headers().get(FOLLOWS_HEADER);
        let told = told.and_then(|value| value.to_str().ok()?.parse().ok());
        let name = certificate(request).and_then(MemberCertificate::common_name);
        Self {
            certificate: certificate(request).cloned(),
            follows: told.map(ClusterVersion).unwrap_or_default(),
            origin: Arc::new(Origin {
                user: String::new(),
                certificate: name.unwrap_or_default(),
                address: peer.address.clone(),
            }),
        }
    }

    pub(super) fn check_certificate(&self, urls: &[String]) -> Result<(), Refusal> {
        if self.certificate.as_ref().is_none_or(|it| it.is_for(urls)) {
            return Ok(());
        }
        let text = "the certificate names no host of the peer URLs ".to_owned() + &urls.join(", ");
        Err((StatusCode::FORBIDDEN, text))
    }

    /// Fails if the requesting node does not support the cluster version, or if this member has no
    /// leader.
    pub(super) fn check_cluster(&self, service: &Service) -> Result<(), Refusal> {
        check_follows(self.follows, &service.node.members())
            .map_err(|it| (StatusCode::CONFLICT, it.to_string()))?;
        if service.node.status().leader == 0 {
            return Err(later(format!("{} has no leader", service.identity.name)));
        }
        Ok(())
    }
}

pub(super) fn bad(error: impl Display) -> Refusal {
    (StatusCode::BAD_REQUEST, error.to_string())
}

pub(super) fn later(why: impl Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, why.to_string())
}

async fn try_replace(
    service: &Service,
    request: Request<Incoming>,
    peer: &Peer,
) -> MembershipResult {
    let applicant = Applicant::of(&request, peer);
    let body = request::read_short(service, request, MAX_BODY_BYTES).await;
    let body = body.map_err(bad)?;
    let request: ReplaceRequest = serde_json::from_slice(&body).map_err(bad)?;
    let id = |text: &str| u64::from_str_radix(text, 16).map_err(bad);
    let cluster = id(&request.cluster_id)?;
    let damaged = id(&request.damaged_id)?;
    let fresh = id(&request.fresh_id)?;
    let by = Member {
        id: fresh,
        name: request.name,
        peer_urls: varve_raft::parse_urls(&request.peer_urls.join(",")).map_err(bad)?,
        ..Member::default()
    };
    if cluster != service.identity.cluster_id {
        let text = format!(
            "cluster ID mismatch (got {cluster:x} want {:x})",
            service.identity.cluster_id
        );
        return Err((StatusCode::CONFLICT, text));
    }
    applicant.check_certificate(&by.peer_urls)?;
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
    applicant.check_cluster(service)?;
    tracing::warn!(
        "member {damaged:x} ({}) reports that it is damaged; replacing it by {fresh:x}",
        by.name
    );
    let change = Change::Replace { id: damaged, by };
    match service.change_for(&applicant.origin, change).await {
        Ok(members) => Ok(members),
        Err(ApiError::Unhealthy) => Err(later(format!(
            "member {damaged:x} was active within the last election timeout, or the other voters \
             are no quorum"
        ))),
        Err(error) => Err(later(error)),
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

/// Returns whether the node at the peer URLs of `by` reports that it is healing under the new id of
/// `by`. This proves that the request came from that node, and that it has stopped serving under
/// its old id.
async fn is_asked_for(service: &Service, by: &Member) -> bool {
    for url in &by.peer_urls {
        if let Ok(PeerAnswer::Healing(fresh)) =
            peer_client::members(&service.cluster.dialer, url).await
        {
            return fresh == by.id;
        }
    }
    false
}
