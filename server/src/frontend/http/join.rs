//! `POST /members/join` on the peer port: a new node asks to be added to the cluster.
//!
//! It becomes a learner that is promoted to voter when it has caught up.
//!
//! | the node | reply |
//! |---|---|
//! | has been added, now or earlier | 200 and the members, as from `GET /members` |
//! | has a peer URL that this member's `--join` does not list, or this member has none | 403 |
//! | shows a certificate that names none of its peer URLs | 403 |
//! | does not confirm the request at its peer URL, or cannot follow the cluster version | 409 |
//! | cannot be added yet: no leader, too few members answer, or another node is being added | 503 |
//! | sent an invalid request | 400 |

use hyper::{Request, StatusCode};
use tokio::time::timeout;
use varve_raft::{Change, Member};
use varve_types::ApiError;

use super::replace::{Applicant, MAX_BODY_BYTES, MembershipResult, answer, bad, is_there, later};
use super::request;
use super::response::Reply;
use crate::api::Peer;
use crate::frontend::http::body::Incoming;
use crate::members::peer_client::{self, JoinRequest, PeerAnswer};
use crate::members::{Directory, JoinTarget, LookupError};
use crate::service::Service;
use crate::tuning::JOIN_DNS_TIMEOUT;

/// Adds the requesting node to the cluster, if this member's `--join` lists the node's peer URLs.
pub(super) async fn join(service: &Service, request: Request<Incoming>, peer: &Peer) -> Reply {
    let added = try_join(service, request, peer).await;
    answer(service, added, "add a node")
}

async fn try_join(service: &Service, request: Request<Incoming>, peer: &Peer) -> MembershipResult {
    let applicant = Applicant::of(&request, peer);
    let body = request::read_short(service, request, MAX_BODY_BYTES).await;
    let request: JoinRequest = serde_json::from_slice(&body.map_err(bad)?).map_err(bad)?;
    let urls = varve_raft::parse_urls(&request.peer_urls.join(","));
    let node = Member {
        id: u64::from_str_radix(&request.id, 16).map_err(bad)?,
        peer_urls: urls.map_err(bad)?,
        is_learner: true,
        is_promotable: true,
        ..Member::default()
    };
    let urls = node.peer_urls.join(", ");
    let Some(directory) = &service.cluster.directory else {
        let text = format!("{} was started without --join", service.identity.name);
        return Err((StatusCode::FORBIDDEN, text));
    };
    applicant.check_certificate(&node.peer_urls)?;
    let members = service.node.members();
    if is_there(&members, &node) {
        return Ok(members);
    }
    let Ok(_turn) = directory.turn.try_lock() else {
        return Err(later("another node is being added"));
    };
    let found = timeout(JOIN_DNS_TIMEOUT, places_of(directory, &node)).await;
    let found = found.map_err(|_| later("DNS does not answer"))?;
    let Some(places) = found.map_err(later)? else {
        let text = format!(
            "--join of {} does not list all of {urls}",
            service.identity.name
        );
        return Err((StatusCode::FORBIDDEN, text));
    };
    if !is_asked_for(service, &node, &places).await {
        let text = format!("no new node with the id {:x} answers at {urls}", node.id);
        return Err((StatusCode::CONFLICT, text));
    }
    applicant.check_cluster(service)?;
    tracing::info!("adding the node at {urls} as member {:x}", node.id);
    let change = Change::Add(node);
    let added = service.change_for(&applicant.origin, change).await;
    added.map_err(|error| match error {
        ApiError::Unhealthy | ApiError::NotEnoughStarted => {
            later(format!("too few members answer to add it ({error})"))
        }
        error => later(error),
    })
}

/// Resolves all peer URLs of a node to addresses. Returns `None` if this member's `--join` does not
/// list one of them. Fails if DNS does not answer.
async fn places_of(
    directory: &Directory,
    node: &Member,
) -> Result<Option<Vec<JoinTarget>>, LookupError> {
    let places = directory.places().await?;
    let mut found = Vec::new();
    for url in &node.peer_urls {
        match directory.find(&places, url).await? {
            Some(place) => found.push(place.clone()),
            None => return Ok(None),
        }
    }
    Ok(Some(found))
}

/// Returns whether a new node with this id answers at the listed addresses of its peer URLs. This
/// proves that the request came from that node. A host in the URLs may also have other addresses
/// that are not listed.
async fn is_asked_for(service: &Service, node: &Member, places: &[JoinTarget]) -> bool {
    for (url, place) in node.peer_urls.iter().zip(places) {
        let dialer = place.dialer(&service.cluster.dialer);
        if let Ok(PeerAnswer::New(_, Some(found))) = peer_client::members(&dialer, url).await {
            return found.id == node.id;
        }
    }
    false
}
