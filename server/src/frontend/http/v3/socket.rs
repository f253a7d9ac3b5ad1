//! Calls over WebSockets. A WebSocket is one call: the client's messages are its requests, and each
//! line of its reply is a message.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use http_body_util::{BodyExt, Either};
use hyper::Request;
use hyper::body::Bytes;
use hyper::upgrade::Upgraded;
use tokio::sync::mpsc;
use varve_types::ApiError;

use super::terms::Terms;
use super::{COPIES, Caller, Input, failure, request_limit};
use crate::api::{self, Credentials, Failure, Peer};
use crate::frontend::http::body::{Body, BrokenOff, Incoming};
use crate::frontend::http::client::offers_bearer;
use crate::frontend::http::response::{Reply, with_header};
use crate::frontend::http::websocket::{self, CloseCode, Closed, Received, WebSocket};
use crate::service::Service;
use crate::telemetry::metrics::{Call, Method};
use crate::tuning::HALF_CLOSE_WINDOW;

/// Maximum number of received WebSocket messages that are queued for their handler. Reading ahead lets the
/// node answer pings and notice a disconnect.
const WAITING_MESSAGES: usize = 64;
/// Size in bytes above which an incoming WebSocket message waits until the handler's queue is empty.
const SHORT_BYTES: usize = 1 << 10;

/// Why a WebSocket is closed before its reply is complete.
enum Interruption {
    Failed(Failure, CloseCode),
    BrokenOff,
    Closed,
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure, CloseCode::NORMAL_CLOSURE)
    }
}

impl From<BrokenOff> for Interruption {
    fn from(BrokenOff: BrokenOff) -> Self {
        Self::BrokenOff
    }
}

impl From<Closed> for Interruption {
    fn from(Closed: Closed) -> Self {
        Self::Closed
    }
}

/// Answers a handshake, and serves the call after it.
pub(super) async fn accept(
    service: &Arc<Service>,
    path: &'static str,
    request: Request<Incoming>,
    peer: &Peer,
    terms: Terms,
) -> Reply {
    // Refuse a watch during the handshake if this member has not reached a leader yet. Clients have
    // a timeout only for the handshake, so an accepted watch would hang without an error.
    if Method::of_path(path) == Some(Method::Watch)
        && !service.is_ready()
        && let Err(error) = service.confirm_rights().await
    {
        return failure::refusal(&error.into());
    }
    let headers = request.headers();
    let credentials = Credentials::of_websocket(&service.http.cors, headers);
    let user = peer.user(&service.http.cors, headers).map(str::to_owned);
    let offers_bearer = offers_bearer(headers);
    let service = Arc::clone(service);
    let peer = peer.clone();
    let reply = websocket::accept(request, move |connection| async move {
        let caller = Caller {
            service: &service,
            peer: &peer,
            user: user.as_deref(),
            credentials,
            terms,
            is_too_late: service.is_draining(),
        };
        serve(caller, path, connection).await;
    });
    if offers_bearer {
        // Browsers fail unless the node chooses one of the subprotocols that they offer.
        return with_header(reply, "sec-websocket-protocol", "Bearer");
    }
    reply
}

async fn serve(caller: Caller<'_>, path: &str, connection: Upgraded) {
    let service = caller.service;
    let method = Method::of_path(path);
    let is_endless = matches!(
        method,
        Some(Method::Watch | Method::LeaseKeepAlive | Method::Observe)
    );
    // A member that shuts down waits until this guard is dropped, so that the stream can notify its
    // client first.
    let _presence = is_endless.then(|| service.leaving());
    let is_finite = !is_endless && !matches!(method, Some(Method::Lock | Method::Campaign));
    let socket = WebSocket::new(service, connection, request_limit(service));
    let (sender, messages) = mpsc::channel(WAITING_MESSAGES);
    let ended = tokio::select! {
        ended = answer(&socket, caller, path, messages) => ended,
        never = delay_stop(service, &socket), if is_finite => never,
        interruption = receive(&socket, service, method, sender) => Err(interruption),
        // Close the stream when this member leaves, so that the client resumes at another member.
        failure = api::member_left(service), if is_endless => {
            Err(Interruption::Failed(failure, CloseCode::GOING_AWAY))
        }
    };
    let (last, code) = match ended {
        // A watch stream has already sent its final messages itself.
        Ok(()) if is_endless && *service.leaving().borrow() => (None, CloseCode::GOING_AWAY),
        Ok(()) | Err(Interruption::Closed) => (None, CloseCode::NORMAL_CLOSURE),
        Err(Interruption::BrokenOff) => (None, CloseCode::INTERNAL_SERVER_ERROR),
        Err(Interruption::Failed(error, code)) if is_stream(method) => {
            (failure::line(&error).map(without_newline), code)
        }
        Err(Interruption::Failed(error, code)) => (Some(failure::body(&error).into()), code),
    };
    socket.close(last, code).await;
}

/// Keeps a stopping member running until this future is dropped, if the client has begun its request.
async fn delay_stop(service: &Service, socket: &WebSocket) -> ! {
    let mut finishing = service.finishing();
    let _ = finishing.wait_for(|has_begun| *has_begun).await;
    let _kept = socket.has_input_begun().then_some(finishing);
    pending().await
}

fn is_stream(method: Option<Method>) -> bool {
    method.is_some_and(|method| !method.is_unary())
}

/// Returns whether a request of this method takes effect even if its client does not wait for the
/// reply.
fn outlasts_client(method: Option<Method>) -> bool {
    method.is_some_and(|it| it == Method::LeaseKeepAlive || !it.waits())
}

/// Forwards the client's messages until it disconnects or a message is rejected. If the client
/// disconnects just after a request, it does not want the reply, and the call continues. If it
/// disconnects later, it has abandoned the call.
async fn receive(
    socket: &WebSocket,
    service: &Service,
    method: Option<Method>,
    messages: mpsc::Sender<Received>,
) -> Interruption {
    let mut received_at = None::<Instant>;
    loop {
        let message = match socket.receive(COPIES).await {
            Ok(Some(message)) => message,
            Ok(None) => {
                let is_prompt = received_at.is_some_and(|it| it.elapsed() < HALF_CLOSE_WINDOW);
                if is_prompt && outlasts_client(method) {
                    drop(messages);
                    pending::<()>().await;
                }
                return Interruption::Closed;
            }
            Err(error @ ApiError::RequestTooLarge) => {
                return Interruption::Failed(error.into(), CloseCode::MESSAGE_TOO_BIG);
            }
            Err(error) => return Interruption::Failed(error.into(), CloseCode::SERVICE_OVERLOAD),
        };
        service
            .metrics
            .own()
            .count_received(method, message.bytes.len());
        if message.bytes.len() > SHORT_BYTES {
            drop(messages.reserve_many(WAITING_MESSAGES).await);
        }
        // A method that takes a single request ignores further messages.
        let _ = messages.send(message).await;
        received_at = Some(Instant::now());
    }
}

/// Carries out the call, and sends its reply.
async fn answer(
    socket: &WebSocket,
    caller: Caller<'_>,
    path: &str,
    mut messages: mpsc::Receiver<Received>,
) -> Result<(), Interruption> {
    let service = caller.service;
    let method = Method::of_path(path);
    let call = method.map(|method| Call::of_any_kind(&service.metrics, method));
    let reply = if matches!(method, Some(Method::Watch | Method::LeaseKeepAlive)) {
        let input = Input {
            body: Vec::new(),
            later: Some(messages),
        };
        caller.call(path, call, Ok(input)).await?
    } else {
        let first = caller
            .terms
            .within(pin!(async { Ok(messages.recv().await) }))
            .await?;
        drop(messages);
        let Received { bytes, charge } = first.ok_or(Closed)?;
        let reply = caller.call(path, call, Ok(Input::whole(bytes))).await?;
        drop(charge);
        reply
    };
    let mut reply = match reply {
        Either::Right(_) if !is_stream(method) => {
            let whole = join(service, reply).await?;
            return Ok(socket.send(whole).await?);
        }
        reply => reply,
    };
    while let Some(piece) = next_piece(&mut reply).await? {
        let sent = socket.send(without_newline(piece)).await;
        // Ignore a failed send after the client's close frame, so that queued keep-alives still
        // run.
        if !(socket.has_input_ended() && outlasts_client(method)) {
            sent?;
        }
    }
    Ok(())
}

async fn next_piece(reply: &mut Body) -> Result<Option<Bytes>, BrokenOff> {
    let frame = reply.frame().await.transpose().map_err(|_| BrokenOff)?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

/// Joins the chunks of a long range reply into one message. Fails if the client memory budget has
/// no room for it.
async fn join(service: &Service, mut reply: Body) -> Result<Bytes, Interruption> {
    let mut whole = Vec::new();
    let mut charge = service.account().charge(0).map_err(Failure::from)?;
    while let Some(piece) = next_piece(&mut reply).await? {
        let length = whole.len() + piece.len();
        if length > whole.capacity() {
            let capacity = length + length / 4;
            charge.cover(capacity).map_err(Failure::from)?;
            whole.reserve_exact(capacity - whole.len());
        }
        whole.extend_from_slice(&piece);
    }
    Ok(charge.hold(whole))
}

fn without_newline(mut line: Bytes) -> Bytes {
    line.truncate(line.trim_ascii_end().len());
    line
}
