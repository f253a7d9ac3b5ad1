//! `/v2/members` and `/v2/machines`.

use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request, StatusCode};
use serde::{Deserialize, Serialize};
use varve_protocol::{Member, MemberAddRequest, MemberUpdateRequest, WireError};
use varve_raft::{Change, parse_urls};
use varve_types::ApiError;

use super::{content_type, json_reply, message, method_not_allowed, or_default};
use crate::http::body::Incoming;
use crate::http::{JSON, PLAIN, Reply, reply, room};
use crate::service::{Guarded, Service};

/// Largest body of a request about members.
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Serialize)]
struct Shown<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

#[derive(Serialize)]
struct List<'a> {
    members: Vec<Shown<'a>>,
}

#[derive(Deserialize)]
struct Urls {
    #[serde(rename = "peerURLs", default, deserialize_with = "or_default")]
    peer_urls: Vec<String>,
}

fn shown(member: &Member) -> Shown<'_> {
    Shown {
        id: format!("{:x}", member.id),
        name: &member.name,
        peer_urls: &member.peer_urls,
        client_urls: &member.client_urls,
    }
}

/// Answers a request to `/v2/members` or below it. `name` is the rest of the path.
pub(super) async fn answer(service: &Guarded, name: &str, request: Request<Incoming>) -> Reply {
    match (request.method().clone(), name) {
        (Method::GET, "") => json_reply(&List {
            members: service.members().members.iter().map(shown).collect(),
        }),
        (Method::GET, "leader") => {
            let leader = service.node.status().leader;
            match service.members().members.iter().find(|it| it.id == leader) {
                Some(leader) => json_reply(&shown(leader)),
                None => message(StatusCode::SERVICE_UNAVAILABLE, "During election"),
            }
        }
        (Method::GET, _) => message(StatusCode::NOT_FOUND, "Not found"),
        (Method::POST, "") => match urls_of(service, request).await {
            Ok(urls) => add(service, urls).await,
            Err(refused) => refused,
        },
        (Method::PUT | Method::DELETE, "") => method_not_allowed("GET, POST"),
        (Method::PUT, name) => {
            let Some(id) = known(service, name) else {
                return no_such(name);
            };
            let update = match urls_of(service, request).await {
                Ok(peer_urls) => MemberUpdateRequest { id, peer_urls },
                Err(refused) => return refused,
            };
            change(service, (id, name), service.update_member(&update)).await
        }
        (Method::DELETE, name) => match known(service, name) {
            Some(id) => change(service, (id, name), service.change(Change::Remove(id))).await,
            None => no_such(name),
        },
        _ => method_not_allowed("GET, POST, PUT, DELETE"),
    }
}

/// Answers `/v2/machines`: the URLs for clients, for those that look for other members.
pub(super) fn machines(service: &Service) -> Reply {
    let members = service.node.members();
    let urls = members.members().flat_map(|member| &member.client_urls);
    let urls: Vec<_> = urls.map(String::as_str).collect();
    reply(StatusCode::OK, PLAIN, urls.join(", "))
}

/// Returns the id that `name` stands for, if the cluster has or had such a member.
fn known(service: &Service, name: &str) -> Option<u64> {
    let id = u64::from_str_radix(name, 16).ok()?;
    let members = service.node.members();
    (members.get(id).is_some() || members.is_removed(id)).then_some(id)
}

fn no_such(name: &str) -> Reply {
    message(StatusCode::NOT_FOUND, &format!("No such member: {name}"))
}

/// Returns the peer URLs in the body of a request, or the refusal.
async fn urls_of(service: &Service, request: Request<Incoming>) -> Result<Vec<String>, Reply> {
    let kind = content_type(&request);
    if kind.split(';').next().map(str::trim) != Some(JSON) {
        let text = format!("Bad Content-Type {kind}, accept {JSON}");
        return Err(message(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text));
    }
    let bad = |text: String| message(StatusCode::BAD_REQUEST, &text);
    let body = room::read_short(service, request, MAX_BODY_BYTES).await;
    let body = body.map_err(bad)?;
    let urls: Urls = serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;
    if urls.peer_urls.is_empty() {
        return Err(bad("no valid URLs given".to_owned()));
    }
    for url in &urls.peer_urls {
        parse_urls(url).map_err(|error| bad(error.to_string()))?;
    }
    Ok(urls.peer_urls)
}

async fn add(service: &Guarded, peer_urls: Vec<String>) -> Reply {
    let add = MemberAddRequest {
        peer_urls,
        is_learner: false,
    };
    match service.add_member(&add).await {
        Ok((_, reply)) => {
            let mut added = json_reply(&shown(&reply.member));
            *added.status_mut() = StatusCode::CREATED;
            added
        }
        Err(error) => refused(&error, ""),
    }
}

/// Runs a change of the member with this id and name.
async fn change<T>(
    service: &Service,
    (id, name): (u64, &str),
    change: impl Future<Output = Result<T, WireError>>,
) -> Reply {
    if service.node.members().is_removed(id) {
        let text = format!("Member permanently removed: {name}");
        return message(StatusCode::GONE, &text);
    }
    match change.await {
        Ok(_) => {
            let mut done = reply(StatusCode::NO_CONTENT, JSON, "");
            done.headers_mut().remove(CONTENT_TYPE);
            done
        }
        Err(error) => refused(&error, name),
    }
}

fn refused(error: &WireError, name: &str) -> Reply {
    match error.api() {
        // An id is computed from the URLs.
        Some(ApiError::PeerUrlExists | ApiError::MemberExists) => {
            message(StatusCode::CONFLICT, "membership: peerURL exists")
        }
        Some(ApiError::MemberNotFound) => no_such(name),
        _ => message(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
