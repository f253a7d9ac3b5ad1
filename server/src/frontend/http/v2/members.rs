//! `/v2/members` and `/v2/machines`.

use hyper::{Method, Request, StatusCode};
use serde::Deserialize;
use varve_client::display::addresses_without_passwords;
use varve_protocol::{Member, MemberAddRequest, MemberUpdateRequest, WireError};
use varve_raft::{Change, parse_urls};
use varve_types::ApiError;

use super::request::{content_type, or_default};
use super::response::message;
use crate::frontend::http::body::Incoming;
use crate::frontend::http::request;
use crate::frontend::http::response::{JSON, PLAIN, Reply, ok, reply, without_body, wrong_method};
use crate::service::{Guarded, Service};
use crate::telemetry::logging::JsonObject;

/// Largest body of a request about members.
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
struct Urls {
    #[serde(rename = "peerURLs", default, deserialize_with = "or_default")]
    peer_urls: Vec<String>,
}

fn shown(member: &Member) -> String {
    JsonObject::of("id", format!("{:x}", member.id))
        .with("name", &*member.name)
        .with("peerURLs", &*member.peer_urls)
        .with("clientURLs", &*member.client_urls)
        .to_string()
}

/// Answers a request to `/v2/members` or below it. `name` is the rest of the path.
pub(super) async fn answer(service: &Guarded, name: &str, request: Request<Incoming>) -> Reply {
    match (request.method().clone(), name) {
        (Method::GET, "") => {
            let list = Vec::from_iter(service.members().members.iter().map(shown)).join(",");
            ok(JSON, format!("{{\"members\":[{list}]}}\n"))
        }
        (Method::GET, "leader") => {
            let leader = service.node.status().leader;
            match service.members().members.iter().find(|it| it.id == leader) {
                Some(leader) => ok(JSON, shown(leader) + "\n"),
                None => message(StatusCode::SERVICE_UNAVAILABLE, "During election"),
            }
        }
        (Method::GET, _) => message(StatusCode::NOT_FOUND, "Not found"),
        (Method::POST, "") => match urls_of(service, request).await {
            Ok(urls) => add(service, urls).await,
            Err(refused) => *refused,
        },
        (Method::PUT | Method::DELETE, "") => wrong_method("GET, POST"),
        (Method::PUT, name) => {
            let Some(id) = known(service, name) else {
                return no_such(name);
            };
            let update = match urls_of(service, request).await {
                Ok(peer_urls) => MemberUpdateRequest { id, peer_urls },
                Err(refused) => return *refused,
            };
            change(service, id, name, service.update_member(&update)).await
        }
        (Method::DELETE, name) => match known(service, name) {
            Some(id) => change(service, id, name, service.change(Change::Remove(id))).await,
            None => no_such(name),
        },
        _ => wrong_method("GET, POST, PUT, DELETE"),
    }
}

/// Answers `/v2/machines` with the client URLs, from which clients discover the other members.
pub(super) fn machines(service: &Service) -> Reply {
    let members = service.node.members();
    let urls = members.members().flat_map(|member| &member.client_urls);
    let urls: Vec<_> = urls.map(String::as_str).collect();
    ok(PLAIN, urls.join(", "))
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
async fn urls_of(service: &Service, request: Request<Incoming>) -> Result<Vec<String>, Box<Reply>> {
    let kind = content_type(&request);
    if kind.split(';').next().map(str::trim) != Some(JSON) {
        let text = format!("Bad Content-Type {kind}, accept {JSON}");
        return Err(Box::new(message(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text)));
    }
    let bad = |text: String| Box::new(message(StatusCode::BAD_REQUEST, &text));
    let body = request::read_short(service, request, MAX_BODY_BYTES).await;
    let body = body.map_err(|error| bad(error.to_string()))?;
    let urls: Urls = serde_json::from_slice(&body).map_err(|error| bad(error.to_string()))?;
    if urls.peer_urls.is_empty() {
        return Err(bad("no valid URLs given".to_owned()));
    }
    for url in &urls.peer_urls {
        parse_urls(&addresses_without_passwords(url)).map_err(|error| bad(error.to_string()))?;
    }
    Ok(urls.peer_urls)
}

async fn add(service: &Guarded, peer_urls: Vec<String>) -> Reply {
    let add = MemberAddRequest {
        peer_urls,
        is_learner: false,
    };
    match service.add_member(&add).await {
        Ok((_, added)) => reply(StatusCode::CREATED, JSON, shown(&added.member) + "\n"),
        Err(error) => refused(&error, ""),
    }
}

/// Runs a membership change for the member with this id and name.
async fn change<T>(
    service: &Service,
    id: u64,
    name: &str,
    change: impl Future<Output = Result<T, WireError>>,
) -> Reply {
    if service.node.members().is_removed(id) {
        let text = format!("Member permanently removed: {name}");
        return message(StatusCode::GONE, &text);
    }
    match change.await {
        Ok(_) => without_body(StatusCode::NO_CONTENT),
        Err(error) => refused(&error, name),
    }
}

fn refused(error: &WireError, name: &str) -> Reply {
    match error.api() {
        // A member's id is derived from its URLs, so both errors mean that the URLs are in use.
        Some(ApiError::PeerUrlExists | ApiError::MemberExists) => {
            message(StatusCode::CONFLICT, "membership: peerURL exists")
        }
        Some(ApiError::MemberNotFound) => no_such(name),
        _ => message(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
