//! The life cycle of one gRPC call: its metadata, its deadline, and its final status.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, timeout};
use varve::api::{self, Credentials, Failure, Gate, code};
use varve::service::{Confirmation, GivesUp};
use varve::telemetry::metrics::{Call, Method};
use varve_etcd_api::RangeRequest;
use varve_types::ApiError;

use crate::context::CallContext;
use crate::finish::FiniteCall;
use crate::get_table::{Get, GetTable};
use crate::methods::{self, EncodedReply, Route, UnreadCall};
use crate::replies::{GRPC, Replies};
use crate::requests::{CALL_BYTES, CallReceiver};
use crate::returns::CallPrint;
use crate::tuning::{FIRST_CALLS_PERIOD, READ_RETRY_DIVISOR};
use crate::write_table::{BegunWrite, WriteTable};

const API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// Returns whether a request is a gRPC call.
pub(crate) fn is_grpc(request: &Request<RecvStream>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(GRPC.as_bytes()))
}

fn needs_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|it| it == "true")
}

/// The metadata that a client sends with a call.
pub(crate) struct CallMetadata<'l> {
    pub(crate) credentials: Credentials,
    /// The user name in the client's TLS certificate, if any. It is `None` for a browser request from an
    /// untrusted origin.
    pub(crate) user: Option<&'l str>,
    pub(crate) needs_leader: bool,
    /// Whether the call comes from etcd's Go client, the only one that sends its API version.
    is_go_client: bool,
    /// The batch of reads that a get has joined before it became an ordinary call.
    pub(crate) confirmation: Option<Confirmation>,
}

impl<'l> CallMetadata<'l> {
    fn of(link: &'l CallContext, headers: &HeaderMap, route: Route) -> Self {
        let token = headers.get("token").or(headers.get(AUTHORIZATION));
        // The health check needs no authentication, so its token is ignored.
        let token = token.filter(|_| route.method().is_some());
        Self {
            credentials: token.map_or(Credentials::None, |it| Credentials::parse(it.as_bytes())),
            user: link.peer.user(&link.service.http.cors, headers),
            needs_leader: needs_leader(headers),
            is_go_client: headers.contains_key(API_VERSION),
            confirmation: None,
        }
    }

    /// Returns the gate for a call that is to wait in a table. Returns `None` if it must run as an
    /// ordinary call.
    pub(crate) fn gate_at_once(&self, link: &CallContext) -> Option<Gate> {
        let lacks_leader = self.needs_leader && api::require_leader(&link.service).is_err();
        // Under memory pressure, a canceled call must release its memory at once.
        if lacks_leader || link.service.memory.is_scarce() {
            return None;
        }
        link.session.gate_at_once(&self.credentials, self.user)
    }
}

/// Returns whether this `client-api-version` belongs to etcd's client 3.6 or later.
fn is_recent(version: &HeaderValue) -> bool {
    let mut numbers = version.to_str().unwrap_or_default().split('.');
    [(); 2].map(|()| numbers.next().and_then(|it| it.parse().ok())) >= [Some(3), Some(6_u32)]
}

/// The facts that decide how one of etcd's clients reacts to an error.
#[derive(Clone, Copy, Default)]
struct Caller {
    /// Whether the call is an open-ended stream, such as a watch or lease keep-alive ([`Route::is_endless`]).
    is_stream: bool,
    is_login: bool,
    is_recent: bool,
    needs_leader: bool,
}

impl Caller {
    /// Adjusts the code and message of an error, so that etcd's client retries or gives up
    /// correctly.
    fn understood(self, mut failure: Failure) -> Failure {
        let is = |error| failure.is(error);
        let wants_to_know = self.needs_leader && is(ApiError::NoLeader);
        if self.is_login && failure.code == code::UNAVAILABLE && !wants_to_know {
            // Change the message. etcd's client logs in before each stream, and abandons its
            // watches if the login fails with one of etcd's exact messages.
            failure.message += ": cannot check the password";
        } else if is(ApiError::NoLeader) && self.is_stream && !self.needs_leader {
            // Report a leader change instead. After `NoLeader`, the client would abandon its
            // watches permanently.
            failure = ApiError::LeaderChanged.into();
        } else if is(ApiError::NoLeader) {
            // Go clients compare the whole error message, so the explanation is removed.
            failure = ApiError::NoLeader.into();
        } else if is(ApiError::NotSupportedForLearner) && self.is_recent && !self.is_stream {
            // From 3.6 on, the client tries another member only after this code.
            failure.code = code::FAILED_PRECONDITION;
        } else if is(ApiError::TooManyRequests) && self.is_stream {
            // The client reopens a stream only after this code.
            failure.code = code::UNAVAILABLE;
        }
        failure
    }
}

fn lacks_leader(outcome: &Result<(), Failure>) -> bool {
    matches!(outcome, Err(failure) if failure.is(ApiError::NoLeader))
}

/// A gRPC call whose final status has not been sent yet.
pub(crate) struct OpenCall {
    id: u32,
    route: Route,
    caller: Caller,
    /// Whether the member was sending its clients away when the call arrived, and cannot serve it alone.
    may_leave: bool,
    pub(crate) counted: Option<Call>,
    pub(crate) deadline: Option<Instant>,
    pub(crate) replies: Replies,
    _finite: Option<FiniteCall>,
}

/// A call whose request is unread.
pub(crate) struct FreshCall<'l> {
    pub(crate) call: OpenCall,
    pub(crate) metadata: CallMetadata<'l>,
    pub(crate) incoming: CallReceiver,
}

impl<'l> FreshCall<'l> {
    /// Runs it as an ordinary call.
    pub(crate) fn run(self, link: &'l CallContext) -> impl Future<Output = ()> + use<'l> {
        self.call.run(link, self.metadata, self.incoming)
    }
}

/// The calls that a connection has accepted in one turn, and that need no future of their own.
#[derive(Default)]
pub(crate) struct Tables<'l> {
    writes: WriteTable,
    gets: GetTable<'l>,
}

impl<'l> Tables<'l> {
    /// Returns the futures that finish these calls.
    pub(crate) fn take_futures(
        &mut self,
        link: &'l CallContext,
    ) -> impl Iterator<Item = BoxFuture<'l, ()>> {
        let writes = self.writes.take_batches(link);
        writes.chain(self.gets.take_futures(link))
    }
}

/// Starts a call. Returns a future that completes it, or `None` if the call has already finished or
/// waits in `tables`.
pub(crate) fn answer<'l>(
    link: &'l CallContext,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    tables: &mut Tables<'l>,
) -> Option<impl Future<Output = ()> + use<'l>> {
    let id = respond.stream_id().as_u32();
    let replies = Replies::new(link, respond);
    let route = match Route::of(request.uri().path()) {
        Ok(route) => route,
        Err(failure) => {
            replies.end(Err(failure));
            return None;
        }
    };
    let headers = request.headers();
    let metadata = CallMetadata::of(link, headers, route);
    let encoding = headers.get("grpc-encoding").cloned();
    let time = headers.get("grpc-timeout");
    let time = time.and_then(|time| api::parse_timeout(time.as_bytes()));
    // A client that requires a leader must be told if there is none. Open-ended streams are the
    // exception, because the client reopens them itself.
    let lacks_leader = metadata.needs_leader && api::require_leader(&link.service).is_err();
    let may_move = !lacks_leader || route.is_endless();
    let movable = route.method().filter(|_| may_move);
    let call = OpenCall {
        id,
        route,
        may_leave: link.turn_away.begin(&link.service, id, movable),
        caller: Caller {
            is_stream: route.is_endless(),
            is_login: route.method() == Some(Method::Authenticate),
            is_recent: headers.get(API_VERSION).is_some_and(is_recent),
            needs_leader: metadata.needs_leader,
        },
        counted: route
            .method()
            .map(|method| Call::begin(&link.service.metrics, method)),
        deadline: time.and_then(|time| Instant::now().checked_add(time)),
        replies,
        _finite: route.is_finite().then(|| link.finite_calls.begin()),
    };
    let incoming = match CallReceiver::new(link, request.into_body(), route.method(), encoding) {
        Ok(incoming) => incoming,
        Err(failure) => {
            call.end(link, Err(failure));
            return None;
        }
    };
    let mut fresh = FreshCall {
        call,
        metadata,
        incoming,
    };
    if fresh.call.may_leave {
        return Some(fresh.run(link));
    }
    if let Some(begun) = BegunWrite::of(link, route, &fresh.metadata, &mut fresh.incoming) {
        tables.writes.add(link, fresh.call, fresh.incoming, begun);
        return None;
    }
    if let Some(get) = Get::of(link, route, &mut fresh) {
        tables.gets.add(link, fresh, get);
        return None;
    }
    Some(fresh.run(link))
}

impl OpenCall {
    /// Runs the call's method, which is dropped as soon as the client is gone.
    async fn run(
        mut self,
        link: &CallContext,
        metadata: CallMetadata<'_>,
        mut incoming: CallReceiver,
    ) {
        if self.may_leave && Box::pin(self.is_redirected(link, &mut incoming)).await {
            return self.turn_away();
        }
        let deadline = self.deadline;
        let gives_up = self.replies.gives_up.clone();
        let is_read = self.route == Route::Etcd(Method::Range);
        let expired = async {
            // etcd's clients repeat a refused read at another member, if they have time left.
            if let Some(deadline) = deadline.filter(|_| is_read) {
                let early = deadline - (deadline - Instant::now()) / READ_RETRY_DIVISOR;
                link.deadlines.reached(Some(early)).await;
                if link.service.sends_clients_away() {
                    return ApiError::NoLeader.into();
                }
            }
            link.deadlines.reached(deadline).await;
            gives_up.store(true, Ordering::Relaxed);
            api::deadline_exceeded()
        };
        // A thousand calls may wait at a time, so the futures of short-lived steps are boxed to
        // keep this future small.
        let method = async {
            let counted = self.counted.as_ref();
            let opened = Box::pin(open(
                link, self.route, counted, metadata, incoming, &gives_up,
            ));
            let (answer, _permit) = self.replies.unless_canceled(opened).await??;
            match self.replies.unless_canceled(answer).await?? {
                EncodedReply::One(only, rest)
                    if rest.is_empty() && self.replies.may_send_at_once(&only) =>
                {
                    self.send_at_once(only)
                }
                reply => Box::pin(self.deliver(link, reply)).await,
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = method => outcome,
            failure = expired => Err(failure),
        };
        self.end(link, outcome);
    }

    /// Waits for the decision whether to redirect this call. Returns true if the client will retry
    /// it at another member.
    async fn is_redirected(&mut self, link: &CallContext, incoming: &mut CallReceiver) -> bool {
        // An error is ignored here, because the next read reports it again.
        let _ = timeout(FIRST_CALLS_PERIOD, incoming.fill()).await;
        let is_range = matches!(
            self.route.method(),
            Some(Method::Range | Method::RangeStream)
        );
        if is_range
            && incoming
                .peek_one()
                .is_some_and(|it: RangeRequest| it.serializable)
        {
            return false;
        }
        let call = CallPrint {
            deadline: self.deadline,
            hash: incoming.peek_hash(),
        };
        link.turn_away.redirects(&link.service, self.id, call).await
    }

    /// Counts a redirected call in the metrics, and refuses it as unprocessed so that the client
    /// retries it.
    fn turn_away(mut self) {
        if let Some(call) = &mut self.counted {
            call.set_code(code::UNAVAILABLE);
        }
        self.replies.reset(Reason::REFUSED_STREAM);
    }

    /// Sends the only message of the reply, if it [needs no credit](Replies::may_send_at_once).
    fn send_at_once(&mut self, message: Bytes) -> Result<(), Failure> {
        self.counted
            .as_ref()
            .inspect(|call| call.sent(message.len()));
        self.replies.send_at_once(message)
    }

    /// Finishes the call with its only message. Returns a future if that must wait for flow-control
    /// credit from the client.
    pub(crate) fn reply(
        mut self,
        link: &CallContext,
        reply: Result<Bytes, Failure>,
    ) -> Option<impl Future<Output = ()>> {
        match reply {
            Ok(reply) if !self.replies.may_send_at_once(&reply) => Some(async move {
                let deadline = self.deadline;
                let outcome = tokio::select! {
                    biased;
                    outcome = self.deliver(link, EncodedReply::One(reply, Vec::new())) => outcome,
                    () = link.deadlines.reached(deadline) => Err(api::deadline_exceeded()),
                };
                self.end(link, outcome);
            }),
            reply => {
                let outcome = reply.and_then(|reply| self.send_at_once(reply));
                self.end(link, outcome);
                None
            }
        }
    }

    /// Sends the reply as fast as the client takes it.
    async fn deliver(&mut self, link: &CallContext, reply: EncodedReply) -> Result<(), Failure> {
        let call = self.counted.as_ref();
        let replies = &mut self.replies;
        match reply {
            EncodedReply::One(first, rest) => {
                send([first].into_iter().chain(rest), call, replies).await
            }
            EncodedReply::Stream(messages) => {
                // A watch stream is not closed here if the leader is lost. It closes itself, after
                // it has reported the progress of its watches.
                let is_watch = self.route == Route::Etcd(Method::Watch);
                let needs_leader = self.caller.needs_leader && !is_watch;
                Box::pin(stream(
                    link,
                    self.route,
                    call,
                    needs_leader,
                    messages,
                    replies,
                ))
                .await
            }
        }
    }

    /// Records the call in the metrics, and sends its gRPC status.
    pub(crate) fn end(mut self, link: &CallContext, outcome: Result<(), Failure>) {
        let caller = Caller {
            needs_leader: self.caller.needs_leader
                && !(lacks_leader(&outcome) && api::is_briefly_away(&link.service)),
            ..self.caller
        };
        let outcome = outcome.map_err(|failure| caller.understood(failure));
        if let Some(call) = &mut self.counted {
            call.set_code(outcome.as_ref().err().map_or(0, |failure| failure.code));
        }
        self.replies.end(outcome);
    }
}

/// Authenticates the caller. Returns the future of the method's reply, and a memory permit if the
/// call is an open-ended stream.
async fn open<'c>(
    link: &'c CallContext,
    route: Route,
    call: Option<&'c Call>,
    metadata: CallMetadata<'_>,
    incoming: CallReceiver,
    gives_up: &GivesUp,
) -> Result<
    (
        BoxFuture<'c, Result<EncodedReply, Failure>>,
        impl Send + use<>,
    ),
    Failure,
> {
    let service = &link.service;
    let method = route.method();
    let permit = (route
        .is_endless()
        .then(|| service.memory.admit_stream(CALL_BYTES)))
    .transpose()?;
    if metadata.needs_leader {
        api::require_leader(service)?;
    }
    let credentials = metadata.credentials;
    let kind = (method, route.is_unary());
    let mut gate = link.session.gate(kind, credentials, metadata.user).await?;
    gate.gives_up = gives_up.clone();
    gate.needs_leader = metadata.needs_leader;
    gate.resumes_watches = metadata.is_go_client;
    gate.confirmation = metadata.confirmation;
    let asked = Box::new(UnreadCall {
        link,
        call,
        gate,
        incoming,
    });
    Ok((methods::answer(route, asked), permit))
}

/// Sends the messages of a stream, until its method returns or the client should go to another
/// member.
async fn stream(
    link: &CallContext,
    route: Route,
    call: Option<&Call>,
    needs_leader: bool,
    mut messages: Receiver<Result<Bytes, Failure>>,
    replies: &mut Replies,
) -> Result<(), Failure> {
    let service = &link.service;
    let mut ended = pin!(async {
        tokio::select! {
            lost = api::leader_lost(service), if needs_leader => lost,
            // Close an open-ended stream with an error, so that the client resumes at another
            // member.
            left = api::member_left(service), if route.is_endless() => left,
            else => pending().await,
        }
    });
    loop {
        let next = pin!(async {
            tokio::select! {
                biased;
                message = messages.recv() => message,
                failure = &mut ended => Some(Err(failure)),
            }
        });
        match replies.unless_canceled(next).await? {
            Some(message) => send([message?], call, replies).await?,
            None => return Ok(()),
        }
    }
}

/// Sends one gRPC message that is split over several buffers.
async fn send(
    pieces: impl IntoIterator<Item = Bytes>,
    call: Option<&Call>,
    replies: &mut Replies,
) -> Result<(), Failure> {
    replies.is_inside_message = true;
    for piece in pieces {
        call.inspect(|call| call.sent(piece.len()));
        replies.send(piece).await?;
    }
    replies.is_inside_message = false;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_depend_on_the_clients_version_and_the_kind_of_call() {
        let code = |error: ApiError, is_stream, version| {
            let is_recent = is_recent(&HeaderValue::from_static(version));
            let caller = Caller {
                is_stream,
                is_recent,
                ..Caller::default()
            };
            caller.understood(error.into()).code
        };
        let learner = ApiError::NotSupportedForLearner;
        for (version, expected) in [("", 14), ("3.5", 14), ("x", 14), ("3.6", 9), ("3.10", 9)] {
            assert_eq!(code(learner, false, version), expected, "{version}");
            assert_eq!(code(learner, true, version), 14, "{version}");
        }
        let busy = [false, true].map(|is_stream| code(ApiError::TooManyRequests, is_stream, ""));
        assert_eq!(busy, [8, 14]);
        let explained = Failure::new(14, "etcdserver: no leader: a reason");
        let text = Caller::default().understood(explained).message;
        assert_eq!(text, "etcdserver: no leader");
        let watch = Caller {
            is_stream: true,
            ..Caller::default()
        };
        let resumed = watch.understood(ApiError::NoLeader.into());
        assert!(resumed.code == 14 && resumed.message != text);
        let login = Caller {
            is_login: true,
            ..Caller::default()
        };
        for error in ApiError::ALL {
            let is_of_etcd = login.understood((*error).into()).message == error.to_string();
            assert_eq!(is_of_etcd, Failure::from(*error).code != 14, "{error}");
        }
    }
}
