//! etcd's JSON API over HTTP, as its gateway serves it. The paths below `varve/` are Varve's own.
//!
//! [`ROUTES`] maps each path to a method of [`api`]. The types of requests and replies also describe
//! the API ([`openapi`]).

mod failure;
mod openapi;
mod range;

use std::sync::Arc;

use http_body_util::{Either, Full};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use tokio::sync::mpsc;
use varve_etcd_api::json::{self, Style};
use varve_etcd_api::{self as etcd, Body, Field, Shape, own};
use varve_types::ApiError;

use super::body::{self, Pieces};
use super::room::{self, ReadError};
use super::{JSON, PLAIN, Reply, reply};
use crate::api::{self, Credentials, Failure, Out, Peer, Requests, code};
use crate::memory::Share;
use crate::metrics::{Call, add};
use crate::service::{Gate, Service, keep};

/// The body of a successful reply, or the error to answer with.
type Outcome = Result<body::Body, Failure>;

/// The versions of the API that clients may name. All mean the same.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];
/// Path of the description of the API.
const DESCRIPTION: &str = "openapi.json";
/// A request takes about so many times its length in memory while it is carried out.
const COPIES: usize = 3;

/// A path of the API.
struct Route {
    path: &'static str,
    request: fn() -> Shape,
    reply: fn() -> Shape,
    /// Whether the reply is a stream of messages.
    streams: bool,
}

/// A request that is not decoded yet.
struct Asked {
    path: &'static str,
    service: Arc<Service>,
    gate: Arc<Gate>,
    body: Vec<u8>,
}

macro_rules! routes {
    ($($kind:ident $path:literal => $method:path, $request:ty => $reply:ty;)+) => {
        /// All paths, without the version in front.
        const ROUTES: &[Route] = &[$(Route {
            path: $path,
            request: <$request as Body>::shape,
            reply: <$reply as Body>::shape,
            streams: matches!(stringify!($kind).as_bytes(), b"stream" | b"both"),
        },)+];

        /// Answers the request.
        async fn handle(mut asked: Asked) -> Outcome {
            match asked.path {
                $($path => call!($kind $method, $request, $reply, asked),)+
                _ => Err(Failure::new(code::UNKNOWN, "no such path")),
            }
        }
    };
}

macro_rules! call {
    // One request has one reply.
    (unary $method:path, $request:ty, $reply:ty, $asked:ident) => {{
        let request = $asked.one::<$request>()?;
        let reply = $method(&$asked.gate, request).await?;
        let out = json::to_vec(&reply.message, Style::Gateway);
        whole(&$asked.service, out, reply.is_write)
    }};
    // The method writes JSON.
    (written $method:path, $request:ty, $reply:ty, $asked:ident) => {{
        let request = $asked.one::<$request>()?;
        $method(&$asked.gate, request).await
    }};
    // One request has a stream of replies.
    (stream $method:path, $request:ty, $reply:ty, $asked:ident) => {{
        let request = $asked.one::<$request>()?;
        call!($method, $reply, request, $asked)
    }};
    // The body may have several requests.
    (both $method:path, $request:ty, $reply:ty, $asked:ident) => {{
        let requests = $asked.all::<$request>()?;
        call!($method, $reply, requests, $asked)
    }};
    ($method:path, $reply:ty, $request:ident, $asked:ident) => {{
        let (out, pieces) = Out::new(&$asked.service, line::<$reply>);
        let gate = $asked.gate;
        tokio::spawn(async move { out.run($method(&gate, $request, &out)).await });
        stream(pieces, $asked.path).await
    }};
}

routes! {
    written "kv/range" => range::range, etcd::RangeRequest => etcd::RangeResponse;
    unary "kv/put" => api::put, etcd::PutRequest => etcd::PutResponse;
    unary "kv/deleterange" => api::delete_range, etcd::DeleteRangeRequest
        => etcd::DeleteRangeResponse;
    unary "kv/txn" => api::txn, etcd::TxnRequest => etcd::TxnResponse;
    unary "kv/compaction" => api::compact, etcd::CompactionRequest => etcd::EmptyResponse;
    both "watch" => api::watch, etcd::WatchRequest => etcd::WatchResponse;
    unary "lease/grant" => api::grant_lease, etcd::LeaseGrantRequest => etcd::LeaseGrantResponse;
    unary "lease/revoke" => api::revoke_lease, etcd::LeaseIdRequest => etcd::EmptyResponse;
    unary "kv/lease/revoke" => api::revoke_lease, etcd::LeaseIdRequest => etcd::EmptyResponse;
    both "lease/keepalive" => api::keep_alive, etcd::LeaseIdRequest
        => etcd::LeaseKeepAliveResponse;
    unary "lease/timetolive" => api::time_to_live, etcd::LeaseTimeToLiveRequest
        => etcd::LeaseTimeToLiveResponse;
    unary "kv/lease/timetolive" => api::time_to_live, etcd::LeaseTimeToLiveRequest
        => etcd::LeaseTimeToLiveResponse;
    unary "lease/leases" => api::leases, etcd::EmptyRequest => etcd::LeaseLeasesResponse;
    unary "kv/lease/leases" => api::leases, etcd::EmptyRequest => etcd::LeaseLeasesResponse;
    unary "cluster/member/list" => api::list_members, etcd::MemberListRequest
        => etcd::MemberListResponse;
    unary "cluster/member/add" => api::add_member, etcd::MemberAddRequest
        => etcd::MemberAddResponse;
    unary "cluster/member/remove" => api::remove_member, etcd::MemberIdRequest
        => etcd::MemberListResponse;
    unary "cluster/member/update" => api::update_member, etcd::MemberUpdateRequest
        => etcd::MemberListResponse;
    unary "cluster/member/promote" => api::promote_member, etcd::MemberIdRequest
        => etcd::MemberListResponse;
    unary "maintenance/status" => api::status, etcd::EmptyRequest => etcd::StatusResponse;
    unary "maintenance/alarm" => api::alarm, etcd::AlarmRequest => etcd::AlarmResponse;
    unary "maintenance/defragment" => api::defragment, etcd::EmptyRequest => etcd::EmptyResponse;
    unary "maintenance/hash" => api::hash, etcd::EmptyRequest => etcd::HashKvResponse;
    unary "maintenance/hashkv" => api::hash_kv, etcd::HashKvRequest => etcd::HashKvResponse;
    stream "maintenance/snapshot" => api::snapshot, etcd::EmptyRequest => etcd::SnapshotResponse;
    unary "maintenance/transfer-leadership" => api::move_leader, etcd::MoveLeaderRequest
        => etcd::EmptyResponse;
    unary "maintenance/downgrade" => api::downgrade, etcd::DowngradeRequest
        => etcd::EmptyResponse;
    unary "varve/space" => api::space, own::SpaceRequest => own::SpaceResponse;
    unary "varve/history" => api::history, own::HistoryRequest => own::HistoryResponse;
    unary "varve/load" => api::load, etcd::EmptyRequest => own::LoadResponse;
    unary "lock/lock" => api::lock, etcd::LockRequest => etcd::LockResponse;
    unary "lock/unlock" => api::unlock, etcd::UnlockRequest => etcd::EmptyResponse;
    unary "election/campaign" => api::campaign, etcd::CampaignRequest => etcd::CampaignResponse;
    unary "election/proclaim" => api::proclaim, etcd::ProclaimRequest => etcd::EmptyResponse;
    unary "election/leader" => api::leader, etcd::LeaderRequest => etcd::LeaderResponse;
    stream "election/observe" => api::observe, etcd::LeaderRequest => etcd::LeaderResponse;
    unary "election/resign" => api::resign, etcd::ResignRequest => etcd::EmptyResponse;
    unary "auth/status" => api::auth_status, etcd::EmptyRequest => etcd::AuthStatusResponse;
    unary "auth/enable" => api::enable_auth, etcd::EmptyRequest => etcd::EmptyResponse;
    unary "auth/disable" => api::disable_auth, etcd::EmptyRequest => etcd::EmptyResponse;
    unary "auth/authenticate" => api::authenticate, etcd::AuthenticateRequest
        => etcd::AuthenticateResponse;
    unary "auth/user/list" => api::list_users, etcd::EmptyRequest => etcd::UserListResponse;
    unary "auth/user/add" => api::add_user, etcd::UserAddRequest => etcd::EmptyResponse;
    unary "auth/user/get" => api::get_user, etcd::NameRequest => etcd::RoleListResponse;
    unary "auth/user/delete" => api::delete_user, etcd::NameRequest => etcd::EmptyResponse;
    unary "auth/user/changepw" => api::change_user_password, etcd::UserChangePasswordRequest
        => etcd::EmptyResponse;
    unary "auth/user/grant" => api::grant_role, etcd::UserGrantRoleRequest => etcd::EmptyResponse;
    unary "auth/user/revoke" => api::revoke_role, etcd::UserRevokeRoleRequest
        => etcd::EmptyResponse;
    unary "auth/role/list" => api::list_roles, etcd::EmptyRequest => etcd::RoleListResponse;
    unary "auth/role/add" => api::add_role, etcd::NameRequest => etcd::EmptyResponse;
    unary "auth/role/get" => api::get_role, etcd::RoleRequest => etcd::RoleGetResponse;
    unary "auth/role/delete" => api::delete_role, etcd::RoleRequest => etcd::EmptyResponse;
    unary "auth/role/grant" => api::grant_permission, etcd::RoleGrantPermissionRequest
        => etcd::EmptyResponse;
    unary "auth/role/revoke" => api::revoke_permission, etcd::RoleRevokePermissionRequest
        => etcd::EmptyResponse;
}

impl Asked {
    /// Returns the request. As in etcd, an empty body is one without fields, and more than one message
    /// is ignored.
    fn one<T: Body>(&mut self) -> Result<T, Failure> {
        let body = std::mem::take(&mut self.body);
        let message = json::read_all(&body).next();
        let message = message.unwrap_or_else(|| Ok(T::default()));
        message.map_err(|error| self.malformed(code::INVALID_ARGUMENT, &error))
    }

    /// Returns the requests up to the first invalid one.
    fn all<T: Body>(&mut self) -> Result<Requests<T>, Failure> {
        let body = std::mem::take(&mut self.body);
        let mut messages = Vec::new();
        for message in json::read_all(&body) {
            match message {
                Ok(message) => messages.push(message),
                Err(error) if messages.is_empty() => {
                    return Err(self.malformed(code::UNKNOWN, &error));
                }
                Err(_) => break,
            }
        }
        let (sender, requests) = mpsc::channel(messages.len().max(1));
        for message in messages {
            // There is room for all.
            let _ = sender.try_send(message);
        }
        Ok(requests)
    }

    fn malformed(&self, code: u8, error: &serde_json::Error) -> Failure {
        add(&self.service.metrics.malformed, 1);
        Failure::new(code, error.to_string())
    }
}

/// Returns `out` as the whole body of a reply.
fn whole(service: &Service, out: Vec<u8>, is_write: bool) -> Outcome {
    let kept = keep(service, out).map_err(|_| Failure::no_room(is_write));
    Ok(Either::Left(Full::new(kept?)))
}

/// Returns a message of a stream.
fn line<M: Body>(message: &M) -> Vec<u8> {
    let mut out = b"{\"result\":".to_vec();
    message.write(Style::Gateway, &mut out);
    out.extend_from_slice(b"}\n");
    out
}

/// Returns a stream as a body. As in etcd, the head of the reply comes with the first message.
async fn stream(mut pieces: mpsc::Receiver<Result<Bytes, Failure>>, path: &str) -> Outcome {
    let first = pieces.recv().await.transpose()?;
    let last = match path {
        // Nobody shall take a part for the whole file.
        "maintenance/snapshot" => |_: &Failure| None,
        _ => failure::line,
    };
    Ok(Pieces::body(first, pieces, last))
}

/// Returns the path behind the version of the API, or `None` if it belongs to another API.
pub(super) fn path(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

/// Returns whether a request could wait forever for other clients.
pub(super) fn waits(uri: &hyper::Uri) -> bool {
    matches!(
        path(uri.path()),
        Some("watch" | "lock/lock" | "election/campaign" | "election/observe")
    )
}

/// Answers a request to `path`.
pub(super) async fn answer(
    service: &Arc<Service>,
    path: &str,
    request: Request<Incoming>,
    peer: &Peer,
) -> Reply {
    if (request.method(), path) == (&Method::GET, DESCRIPTION) {
        return reply(StatusCode::OK, JSON, openapi::description());
    }
    let Some(route) = ROUTES.iter().find(|route| route.path == path) else {
        return reply(StatusCode::NOT_FOUND, PLAIN, "Not Found\n");
    };
    if request.method() != Method::POST {
        return reply(
            StatusCode::METHOD_NOT_ALLOWED,
            PLAIN,
            "Method Not Allowed\n",
        );
    }
    let mut call = Call::over_http(&service.metrics, path);
    let mut share = Share::new(Arc::clone(&service.memory));
    let credentials = Credentials::of(request.headers());
    let user = peer.user(&service.cors, request.headers());
    let answer = async {
        let body = read(service, request, &mut share).await?;
        let request_bytes = body.len();
        add(&service.metrics.received_bytes, request_bytes as u64);
        // A login needs no other one.
        let credentials = match route.path {
            "auth/authenticate" => Credentials::None,
            _ => credentials,
        };
        let gate = Arc::new(credentials.gate(service, peer, user).await?);
        let asked = Asked {
            path: route.path,
            service: Arc::clone(service),
            gate: Arc::clone(&gate),
            body,
        };
        let outcome = handle(asked).await;
        let error = outcome.as_ref().err().map(|failure| &*failure.message);
        gate.finish(call.as_ref(), request_bytes, error);
        outcome
    };
    let answered = answer.await;
    if let Some(call) = &mut call {
        call.set_code(answered.as_ref().map_or_else(|failure| failure.code, |_| 0));
    }
    match answered {
        Ok(body) => {
            let length = body.size_hint().exact().unwrap_or(0);
            add(&service.metrics.sent_bytes, length);
            let body = match body {
                Either::Right(pieces) => Either::Right(pieces.of(call)),
                whole => whole,
            };
            let mut answer = Reply::new(body);
            let json = HeaderValue::from_static(JSON);
            answer.headers_mut().insert(CONTENT_TYPE, json);
            answer
        }
        Err(failure) => failure::refusal(&failure),
    }
}

/// Returns the body of a request.
async fn read(
    service: &Service,
    request: Request<Incoming>,
    share: &mut Share,
) -> Result<Vec<u8>, Failure> {
    // Base64 adds a third, and names and numbers take more than in a binary request.
    let limit = 2 * service.limits.request_bytes + (64 << 10);
    let body = room::read(service, request, (limit, COPIES), share).await;
    body.map_err(|error| match error {
        ReadError::TooLong => ApiError::RequestTooLarge.into(),
        ReadError::NoMemory => ApiError::TooManyRequests.into(),
        ReadError::Broken(text) => Failure::new(
            code::INVALID_ARGUMENT,
            format!("cannot read the request: {text}"),
        ),
    })
}
