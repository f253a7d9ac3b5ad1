//! The `/v2` API of etcd on the client port. A v2 node (a file or directory) is a key behind a
//! [`prefix`], an index is a revision, and a time to live is a lease. See [`node`] for the tree.

mod access;
mod auth;
mod error;
mod form;
mod json;
mod keys;
mod lease_times;
mod members;
mod node;
mod parameters;
mod plan;
mod prefix;
mod request;
mod response;
mod stats;
mod wait;
mod write;

use std::fmt::Display;
use std::sync::Arc;

use hyper::header::{HeaderValue, LOCATION};
use hyper::{Method, Request, StatusCode};
use varve_protocol::{Empty, MemberIdRequest, WireError};

pub(super) use self::auth::guest;
pub(super) use self::response::message;
use self::response::refused;
use crate::api::{Credentials, Peer};
use crate::frontend::http::body::Incoming;
use crate::frontend::http::response::{
    PLAIN, Reply, not_found, of_cluster, reply, without_body, wrong_method,
};
use crate::service::{Gate, Service};

/// Returns whether a path belongs to the v2 API.
pub(super) fn has(path: &str) -> bool {
    path.starts_with("/v2/")
}

/// Returns whether a request could wait forever for a change.
pub(super) fn waits(uri: &hyper::Uri) -> bool {
    let mut form = form::Form::default();
    let query = uri.query().unwrap_or_default();
    has(uri.path()) && form.add(query.as_bytes()).is_ok() && form.flag("wait") == Some(true)
}

/// Answers a request whose path starts with `/v2/`.
pub(super) async fn answer(
    service: &Arc<Service>,
    request: Request<Incoming>,
    peer: &Peer,
) -> Reply {
    let Ok(path) = form::unescape(request.uri().path().as_bytes(), false) else {
        return reply(StatusCode::BAD_REQUEST, PLAIN, "400 Bad Request\n");
    };
    let clean = form::clean_path(&path);
    if clean != path {
        return redirect(&clean, request.uri().query());
    }
    let credentials = Credentials::of(request.headers());
    let user = peer.user(&service.http.cors, request.headers());
    let is_user = |name: &&str| service.node.auth().user(name).is_some();
    let needs_newest_users = match credentials {
        // A write that is authenticated by password needs this member's users to be up to date. The
        // write is applied only if it names the user's newest password change. A stale member could
        // name an older one, if the password was set again to the same text.
        Credentials::Password(..) => !request.method().is_safe(),
        _ => user.is_some_and(|name| !is_user(&name)) && guest(service).is_some(),
    };
    if needs_newest_users && service.node.auth().is_enabled() {
        service.confirm_rights_if_led().await;
    }
    // As in etcd, a client whose certificate names no known user is a guest.
    let user = user.filter(is_user).or_else(|| guest(service)).or(user);
    let gate = credentials.gate(service, peer, user).await;
    let pending = gate.as_ref().ok().and_then(|gate| {
        let log = service.audit.as_ref()?;
        let path = request.uri().path();
        log.begin_v2(gate.origin(), request.method().as_str(), path)
    });
    let answer = answer_client(service, gate, path, request).await;
    if let Some(pending) = pending {
        let status = answer.status();
        pending.end((!status.is_success()).then_some(&status as &dyn Display));
    }
    answer
}

async fn answer_client(
    service: &Arc<Service>,
    gate: Result<Gate, WireError>,
    path: Vec<u8>,
    request: Request<Incoming>,
) -> Reply {
    if let Some(key) = path.strip_prefix(b"/v2/keys") {
        if key.is_empty() || key.starts_with(b"/") {
            return match *request.method() {
                Method::GET | Method::HEAD | Method::PUT | Method::POST | Method::DELETE => {
                    keys::answer(service, gate, key, request).await
                }
                Method::OPTIONS => without_body(StatusCode::OK),
                _ => wrong_method("HEAD, GET, PUT, POST, DELETE"),
            };
        }
        return not_found();
    }
    let path = String::from_utf8_lossy(&path).into_owned();
    match gate {
        Ok(gate) if path.starts_with("/v2/auth/") => {
            let answer = auth::answer(&gate, &path["/v2/auth/".len()..], request).await;
            of_cluster(service.identity.cluster_id, answer)
        }
        Ok(gate) => about_node(&gate, &path, request).await,
        Err(error) => refused(&error),
    }
}

/// Answers a request about members or statistics.
async fn about_node(gate: &Gate, path: &str, request: Request<Incoming>) -> Reply {
    let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
    let needed = if is_get {
        varve_protocol::Request::Status(Empty)
    } else {
        // All membership changes need the same permissions.
        varve_protocol::Request::MemberRemove(MemberIdRequest { id: 0 })
    };
    let service = match gate.admit_like(&needed).await {
        Ok(service) => service,
        Err(error) => return refused(&error),
    };
    if let Some(name) = path.strip_prefix("/v2/members")
        && (name.is_empty() || name.starts_with('/'))
    {
        let name = name.strip_prefix('/').unwrap_or(name);
        let answer = members::answer(service, name, request).await;
        return of_cluster(service.identity.cluster_id, answer);
    }
    let is_get = request.method() == Method::GET;
    match path {
        "/v2/machines" if is_get || request.method() == Method::HEAD => members::machines(service),
        "/v2/machines" => wrong_method("GET, HEAD"),
        "/v2/stats/self" if is_get => stats::own(service),
        "/v2/stats/store" if is_get => stats::store(service),
        "/v2/stats/leader" if is_get => stats::leader(service),
        "/v2/stats/self" | "/v2/stats/store" | "/v2/stats/leader" => wrong_method("GET"),
        _ => not_found(),
    }
}

fn redirect(path: &[u8], query: Option<&str>) -> Reply {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let to = HeaderValue::from_str(&(form::escape_path(path) + &query));
    let mut moved = without_body(StatusCode::MOVED_PERMANENTLY);
    match to {
        Ok(to) => moved.headers_mut().insert(LOCATION, to),
        Err(_) => return not_found(),
    };
    moved
}
