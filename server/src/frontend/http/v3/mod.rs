//! etcd's JSON API over HTTP, as its gateway serves it. The paths below `varve/` are Varve's own.
//!
//! [`methods!`](crate::methods) maps each path to a function of [`api`]. The types of requests and replies
//! also describe the API ([`openapi`]).

mod failure;
mod openapi;
mod range;
mod socket;
mod terms;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::body::{Body as _, Bytes};
use hyper::{HeaderMap, Method, Request, StatusCode};
use serde::de::IgnoredAny;
use tokio::sync::mpsc;
use varve_etcd_api::json::{self, Style};
use varve_etcd_api::{Body, Field};
use varve_types::ApiError;

use self::terms::Terms;
use super::body::{self, Incoming, Pieces};
use super::request::{self, ReadError};
use super::response::{JSON, NOT_ALLOWED, PLAIN, Reply, ok, reply};
use super::websocket::{self, Received};
use crate::api::{
    self, Credentials, Failure, Out, Peer, Requests, StreamMethod, UnaryMethod, code,
};
use crate::memory::Share;
use crate::runtime::task::boxed;
use crate::service::{Gate, Guarded, Patience, Service};
use crate::telemetry::metrics::{Call, Metrics, add};

/// The body of a successful reply, or the error to answer with.
type BodyResult = Result<body::Body, Failure>;

/// The URL path prefixes of the v3 HTTP API. All of them serve the same methods.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];
/// The URL path of the OpenAPI document, relative to `/v3/`.
const DESCRIPTION: &str = "openapi.json";
/// Estimated memory of a request while it is carried out, as a multiple of its length.
const COPIES: usize = 3;

/// Legacy URL paths of the lease methods. Each is the current path with `kv/` in front.
const ALIASES: [&str; 3] = ["kv/lease/revoke", "kv/lease/timetolive", "kv/lease/leases"];

/// A request that is not decoded yet.
struct RawRequest {
    service: Arc<Service>,
    gate: Arc<Gate>,
    terms: Terms,
    input: Input,
}

/// The requests of a call, in JSON.
struct Input {
    body: Vec<u8>,
    /// The incoming WebSocket messages, from which a streaming method takes its requests. With `None`, it
    /// takes them from the HTTP body.
    later: Option<mpsc::Receiver<Received>>,
}

impl Input {
    fn whole(body: Vec<u8>) -> Self {
        Self { body, later: None }
    }
}

/// The client of a call, as the request's headers and connection identify it.
struct Caller<'c> {
    service: &'c Arc<Service>,
    peer: &'c Peer,
    /// The user in the client's certificate. `None` also for a request from a web page that is not trusted.
    user: Option<&'c str>,
    credentials: Credentials,
    terms: Terms,
    /// Whether the call began after the member had stopped accepting requests.
    is_too_late: bool,
}

/// Generates the router from the method table. Each path calls the method of [`RawRequest`] that
/// its row names as the kind of call, such as `unary`.
macro_rules! routes {
    ($($_service:literal { $($_method:ident $kind:ident $path:literal $f:ident $_opcodes:tt)+ })+; $($own:literal $g:ident)+) => {
        /// The URL paths of all methods of the v3 HTTP API, without a version prefix such as `/v3/`.
        const PATHS: &[&str] = &[$($($path,)+)+ $($own,)+];

        /// Answers a request to one of the paths in the method table.
        async fn handle(path: &str, mut asked: RawRequest) -> BodyResult {
            match path {
                $($($path => routes!(asked.$kind($f)).await,)+)+
                $($own => asked.unary(api::$g).await,)+
                _ => Err(Failure::new(code::UNKNOWN, "no such path")),
            }
        }
    };
    ($asked:ident.range($_f:ident)) => { $asked.range() };
    ($asked:ident.$kind:ident($f:ident)) => { $asked.$kind(api::$f) };
}

crate::methods!(routes);

impl RawRequest {
    async fn unary<Q: Body, M: Body>(&mut self, method: impl UnaryMethod<Q, M>) -> BodyResult {
        let request = self.one()?;
        let reply = method.call(&self.gate, request).await?;
        let out = json::to_vec(&reply.message, Style::Gateway);
        whole(&self.service, out, reply.is_write)
    }

    async fn range(&mut self) -> BodyResult {
        let request = self.one()?;
        api::RangeReply::with(&self.gate, request, range::answer).await
    }

    async fn stream<Q: Body + Send + 'static, M: Body + 'static>(
        &mut self,
        method: impl StreamMethod<Q, M>,
    ) -> BodyResult {
        let request = self.one()?;
        self.spawn(method, request, pending(), failure::line).await
    }

    async fn both<Q: Body + Send + 'static, M: Body + 'static>(
        &mut self,
        method: impl StreamMethod<Requests<Q>, M>,
    ) -> BodyResult {
        // Only lease keep-alive requests are this small. They get a longer queue, so that several
        // share one round trip to the leader.
        let is_tiny = size_of::<Q>() <= size_of::<i64>();
        let (sender, requests) = mpsc::channel(if is_tiny { api::MAX_RENEWED } else { 1 });
        let Some(messages) = self.input.later.take() else {
            let decoding = decode_body(self.checked_body::<Q>()?, sender);
            // A client that requires a leader has asked for an error, and gets one from etcd too.
            let last = if self.gate.needs_leader {
                failure::line
            } else {
                failure::line_unless_resumable
            };
            return self.spawn(method, requests, decoding, last).await;
        };
        let decoding = decode(Arc::clone(&self.service), messages, sender);
        self.spawn(method, requests, decoding, failure::line).await
    }

    /// Streams a snapshot. An error aborts the body, so that no client mistakes a part for the
    /// whole file.
    async fn snapshot<Q: Body + Send + 'static, M: Body + 'static>(
        &mut self,
        method: impl StreamMethod<Q, M>,
    ) -> BodyResult {
        let request = self.one()?;
        self.spawn(method, request, pending(), |_| None).await
    }

    /// Runs a method in a task, and returns its messages as a body. The body ends early if
    /// `refusal` completes. `last` encodes an error that follows the first message.
    async fn spawn<Q: Send + 'static, M: Body + 'static>(
        &self,
        method: impl StreamMethod<Q, M>,
        request: Q,
        refusal: impl Future<Output = Failure> + Send + 'static,
        last: fn(&Failure) -> Option<Bytes>,
    ) -> BodyResult {
        let gate = Arc::clone(&self.gate);
        let terms = self.terms;
        let (out, mut pieces) = Out::new(&self.service, line);
        tokio::spawn(boxed(async move {
            let running = async {
                tokio::select! {
                    failure = terms.end_of_stream(gate.node()) => Err(failure),
                    ended = method.call(&gate, request, &out) => ended,
                    failure = refusal => Err(failure),
                }
            };
            out.run(running).await;
        }));
        // As in etcd, the response headers are sent with the first message.
        let first = pieces.recv().await.transpose()?;
        Ok(Pieces::body(first, pieces, last))
    }

    /// Decodes the request. As in etcd, an empty body is a request without fields, and messages
    /// after the first are ignored.
    fn one<T: Body>(&mut self) -> Result<T, Failure> {
        let body = std::mem::take(&mut self.input.body);
        let message = json::read_all(&body).next();
        let message = message.unwrap_or_else(|| Ok(T::default()));
        message.map_err(|error| malformed(&self.service.metrics, code::INVALID_ARGUMENT, &error))
    }

    /// Returns the body of a stream, with its memory reserved. Fails if any of its requests is invalid,
    /// because that one and all later ones would be lost. As in etcd, text after the last is ignored.
    fn checked_body<T: Body>(&mut self) -> Result<Bytes, Failure> {
        let body = std::mem::take(&mut self.input.body);
        let invalid = json::read_all::<T>(&body)
            .enumerate()
            .find_map(|(index, request)| Some((index, request.err()?)));
        if let Some((valid, error)) = invalid
            && (valid == 0 || starts_message_after(&body, valid))
        {
            return Err(malformed(&self.service.metrics, code::UNKNOWN, &error));
        }
        Ok(self.service.account().keep(body)?)
    }
}

/// Returns whether a further message starts after the first `count` messages of `body`.
fn starts_message_after(body: &[u8], count: usize) -> bool {
    let mut messages = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
    messages.by_ref().take(count).for_each(drop);
    let rest = &body[messages.byte_offset()..];
    rest.trim_ascii_start().starts_with(b"{")
}

/// Passes the requests in a checked body to their method, as fast as it takes them. Never returns.
async fn decode_body<Q: Body>(body: Bytes, requests: mpsc::Sender<Q>) -> Failure {
    for request in json::read_all(&body).map_while(Result::ok) {
        if requests.send(request).await.is_err() {
            break;
        }
    }
    // The method still executes the requests that it has received.
    drop((body, requests));
    pending().await
}

/// Passes the requests in the messages of a WebSocket to their method. Returns at the first invalid one.
async fn decode<Q: Body>(
    service: Arc<Service>,
    mut messages: mpsc::Receiver<Received>,
    requests: mpsc::Sender<Q>,
) -> Failure {
    while let Some(message) = messages.recv().await {
        for request in json::read_all(&message.bytes) {
            match request {
                // A failed send is ignored: the method may have returned already.
                Ok(request) => drop(requests.send(request).await),
                Err(error) => return malformed(&service.metrics, code::INVALID_ARGUMENT, &error),
            }
        }
    }
    // The method still executes the requests that it has received.
    drop(requests);
    pending().await
}

fn malformed(metrics: &Metrics, code: u8, error: &serde_json::Error) -> Failure {
    add(&metrics.malformed, 1);
    Failure::new(code, error.to_string())
}

/// Returns `out` as the complete, unstreamed body of a reply.
fn whole(service: &Service, out: Vec<u8>, is_write: bool) -> BodyResult {
    let kept = service
        .account()
        .keep(out)
        .map_err(|_| Failure::no_room(is_write));
    Ok(Either::Left(Full::new(kept?)))
}

/// Encodes one message of a streamed reply as a line of JSON.
fn line<M: Body>(message: &M) -> Vec<u8> {
    let mut out = b"{\"result\":".to_vec();
    message.write(Style::Gateway, &mut out);
    out.extend_from_slice(b"}\n");
    out
}

/// Returns the path after the API version, or `None` if it belongs to another API.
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

/// Returns whether a request may change keys, leases, users or roles.
pub(super) fn writes(uri: &hyper::Uri) -> bool {
    use crate::telemetry::metrics::Method::*;
    matches!(
        path(uri.path()).and_then(crate::telemetry::metrics::Method::of_path),
        Some(Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Unlock | Proclaim | Resign)
            | Some(AuthEnable | AuthDisable | UserAdd | UserDelete | UserChangePassword)
            | Some(UserGrantRole | UserRevokeRole | RoleAdd | RoleDelete)
            | Some(RoleGrantPermission | RoleRevokePermission)
    )
}

/// Returns how long a client is willing to wait for an answer, or `None` if it requires a leader
/// and there is none.
pub(super) fn patience(service: &Service, headers: &HeaderMap) -> Option<Duration> {
    Terms::of(headers).ok()?.patience(service)
}

/// Answers a request to `path`.
pub(super) async fn answer(
    service: &Arc<Service>,
    path: &str,
    request: Request<Incoming>,
    peer: &Peer,
) -> Reply {
    if (request.method(), path) == (&Method::GET, DESCRIPTION) {
        return ok(JSON, openapi::description());
    }
    let path = if ALIASES.contains(&path) {
        &path["kv/".len()..]
    } else {
        path
    };
    let Some(path) = PATHS.iter().copied().find(|known| *known == path) else {
        return reply(StatusCode::NOT_FOUND, PLAIN, "Not Found\n");
    };
    let is_handshake = websocket::is_handshake(&request);
    if request.method() != Method::POST && !is_handshake {
        return reply(StatusCode::METHOD_NOT_ALLOWED, PLAIN, NOT_ALLOWED);
    }
    let terms = match Terms::of(request.headers()) {
        Ok(terms) => terms,
        Err(failure) => return failure::refusal(&failure),
    };
    if is_handshake {
        return socket::accept(service, path, request, peer, terms).await;
    }
    let caller = Caller {
        service,
        peer,
        user: peer.user(&service.http.cors, request.headers()),
        credentials: Credentials::of(request.headers()),
        terms,
        is_too_late: service.is_draining(),
    };
    let call = Call::over_http(&service.metrics, path);
    let mut share = Share::new(Arc::clone(&service.memory));
    let input = terms.within(pin!(read(service, request, &mut share))).await;
    match caller.call(path, call, input).await {
        Ok(body) => ok(JSON, "").map(|_| body),
        Err(failure) => failure::refusal(&failure),
    }
}

impl Caller<'_> {
    /// Executes a call unless reading its input has failed, and counts it in the metrics.
    async fn call(
        self,
        path: &str,
        mut call: Option<Call>,
        input: Result<Input, Failure>,
    ) -> BodyResult {
        let metrics = &self.service.metrics;
        let answered = async { self.carry_out(path, call.as_ref(), input?).await }.await;
        if let Some(call) = &mut call {
            call.set_code(answered.as_ref().map_or_else(|failure| failure.code, |_| 0));
        }
        let mut body = answered?;
        add(
            &metrics.own().sent_bytes,
            body.size_hint().exact().unwrap_or(0),
        );
        if let Either::Right(pieces) = &mut body {
            pieces.call = call;
        }
        Ok(body)
    }

    async fn carry_out(self, path: &str, call: Option<&Call>, input: Input) -> BodyResult {
        let terms = self.terms;
        terms.check(self.service)?;
        let connection = Guarded::for_peer(self.service, self.peer, Patience::UnlessOthersServe);
        let method = call.map(Call::method);
        let opening =
            async { Ok(Gate::open(&connection, method, self.credentials, self.user).await?) };
        let mut gate = terms.within(pin!(opening)).await?;
        gate.is_too_late = self.is_too_late;
        let terms = terms.leave_to(&mut gate, method);
        let gate = Arc::new(gate);
        let request_bytes = input.body.len();
        let asked = RawRequest {
            service: Arc::clone(self.service),
            gate: Arc::clone(&gate),
            terms,
            input,
        };
        let mut handling = pin!(handle(path, asked));
        let outcome = terms.within(handling.as_mut()).await;
        // A dropped lock or campaign request reads this flag to decide whether to delete its key.
        gate.gives_up.store(terms.has_expired(), Ordering::Relaxed);
        let error = outcome.as_ref().err().map(|failure| &*failure.message);
        gate.finish(call, request_bytes, error);
        outcome
    }
}

/// Returns the size limit for a JSON request. Base64 adds a third, and names and numbers take more
/// space than in a binary request.
fn request_limit(service: &Service) -> usize {
    2 * service.limits.request_bytes + (64 << 10)
}

/// Returns the body of a request.
async fn read(
    service: &Service,
    request: Request<Incoming>,
    share: &mut Share,
) -> Result<Input, Failure> {
    let body = request::read(service, request, request_limit(service), COPIES, share).await;
    let body = body.inspect(|body| add(&service.metrics.own().received_bytes, body.len() as u64));
    body.map(Input::whole).map_err(|error| match error {
        ReadError::TooLong { .. } => ApiError::RequestTooLarge.into(),
        ReadError::NoMemory => ApiError::TooManyRequests.into(),
        ReadError::Broken(text) => Failure::new(
            code::INVALID_ARGUMENT,
            format!("cannot read the request: {text}"),
        ),
    })
}
