//! Maps each gRPC path to its method of [`api`].

use std::future::pending;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::sync::mpsc;
use varve::api::{
    self, Answer, Failure, Framing, Gate, Out, RangeReply, Requests, StreamMethod, UnaryMethod,
    code,
};
use varve::memory::Charge;
use varve::telemetry::metrics::{Call, Method};
use varve_etcd_api::protobuf::range_key;
use varve_etcd_api::{Body, HealthRequest, HealthResponse, RangeRequest, RangeStreamResponse};

use crate::context::CallContext;
use crate::replies::{PREFIX_BYTES, RANGE_REPLY_BYTES, framed, message_buffer, write_prefix};
use crate::requests::{CallReceiver, QUEUED_REQUESTS};

/// The value of [`HealthResponse::status`] for a service that works.
const SERVING: u32 = 1;
const SERVICE_UNKNOWN: u32 = 3;

/// The method that a request path selects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Etcd(Method),
    RangeStream,
    HealthCheck,
    HealthWatch,
}

impl Route {
    pub(crate) fn of(path: &str) -> Result<Self, Failure> {
        match (Method::of_grpc_path(path), path) {
            (Some(method), _) => Ok(Self::Etcd(method)),
            (_, "/etcdserverpb.KV/RangeStream") => Ok(Self::RangeStream),
            (_, "/grpc.health.v1.Health/Check") => Ok(Self::HealthCheck),
            (_, "/grpc.health.v1.Health/Watch") => Ok(Self::HealthWatch),
            _ => Err(Failure::new(
                code::UNIMPLEMENTED,
                format!("unknown method {path}"),
            )),
        }
    }

    /// Returns the method under which the metrics count this route.
    pub(crate) fn method(self) -> Option<Method> {
        match self {
            Self::Etcd(method) => Some(method),
            Self::RangeStream => Some(Method::RangeStream),
            Self::HealthCheck | Self::HealthWatch => None,
        }
    }

    /// Returns whether the method has one reply. Other methods run in separate tasks.
    pub(crate) fn is_unary(self) -> bool {
        matches!(self, Self::Etcd(method) if method.is_unary()) || self == Self::HealthCheck
    }

    /// Returns whether the method is a stream that only its client closes.
    pub(crate) fn is_endless(self) -> bool {
        use Method::{LeaseKeepAlive, Observe, Watch};
        matches!(
            self,
            Self::Etcd(Watch | LeaseKeepAlive | Observe) | Self::HealthWatch
        )
    }

    /// Returns whether a call finishes by itself, whatever other clients do.
    pub(crate) fn is_finite(self) -> bool {
        !self.is_endless() && !matches!(self, Self::Etcd(Method::Lock | Method::Campaign))
    }
}

/// The encoded reply of a method.
pub(crate) enum EncodedReply {
    /// A single message: its first buffer, and any further buffers.
    One(Bytes, Vec<Bytes>),
    /// A stream of messages. Dropping the receiver cancels the method.
    Stream(mpsc::Receiver<Result<Bytes, Failure>>),
}

/// A call whose request is not read yet.
pub(crate) struct UnreadCall<'c> {
    pub(crate) link: &'c CallContext,
    pub(crate) call: Option<&'c Call>,
    pub(crate) gate: Gate,
    pub(crate) incoming: CallReceiver,
}

/// The future for the reply of a method.
type Answering<'c> = BoxFuture<'c, Result<EncodedReply, Failure>>;

/// Routes each gRPC method to the method of [`UnreadCall`] that handles its kind of call.
macro_rules! routes {
    ($($_service:literal { $($method:ident $kind:ident $_path:literal $f:ident $_opcodes:tt)+ })+; $($_own:tt)+) => {
        /// Reads the request, and calls its method.
        pub(crate) fn answer(route: Route, asked: Box<UnreadCall<'_>>) -> Answering<'_> {
            match route {
                $($(Route::Etcd(Method::$method) => routes!(asked.$kind($f)),)+)+
                Route::RangeStream | Route::Etcd(Method::RangeStream) => asked.stream(range_stream),
                Route::HealthCheck => asked.unary(check_health),
                Route::HealthWatch => asked.stream(watch_health),
            }
        }
    };
    ($asked:ident.range($_f:ident)) => { Box::pin($asked.range()) };
    ($asked:ident.snapshot($_f:ident)) => { $asked.stream(api::etcd_snapshot) };
    ($asked:ident.$kind:ident($f:ident)) => { $asked.$kind(api::$f) };
}

varve::methods!(routes);

/// Returns the message of a failure.
pub(crate) fn text_of<T>(outcome: &Result<T, Failure>) -> Option<&str> {
    outcome.as_ref().err().map(|failure| &*failure.message)
}

/// Records the completion of a unary method, and encodes its reply. The reply takes over the
/// request's memory reservation, `charge`. Fails if the method failed or the reply gets no memory.
pub(crate) fn encode(
    gate: &Gate,
    call: Option<&Call>,
    request_bytes: usize,
    mut charge: Charge,
    answer: Answer<impl Message>,
) -> Result<Bytes, Failure> {
    gate.finish(call, request_bytes, text_of(&answer));
    let reply = answer?;
    let bytes = framed(&reply.message);
    // A short reply fits into the memory that is already reserved for its request.
    let covered = charge.cover(bytes.len());
    covered.map_err(|_| Failure::no_room(reply.is_write))?;
    Ok(charge.hold(bytes))
}

/// Records the completion of a streaming method.
fn finish_stream(gate: &Gate, ended: Result<(), Failure>) -> Result<(), Failure> {
    gate.finish(None, 0, text_of(&ended));
    ended
}

impl<'c> UnreadCall<'c> {
    fn unary<Q: Body + Send + 'static, M: Message + 'static>(
        mut self: Box<Self>,
        method: impl UnaryMethod<Q, M>,
    ) -> Answering<'c> {
        Box::pin(async move {
            let answer = method.call(&self.gate, self.incoming.one().await?).await;
            self.encode(answer)
        })
    }

    /// Runs a method with one request and a stream of replies in a task.
    fn stream<Q: Body + Send + 'static, M: Message + 'static>(
        self,
        method: impl StreamMethod<Q, M>,
    ) -> Answering<'c> {
        let (out, reply) = self.open_replies();
        let Self {
            gate, mut incoming, ..
        } = self;
        tokio::spawn(async move {
            out.run(async {
                let ended = match incoming.one().await {
                    Ok(request) => method.call(&gate, request, &out).await,
                    Err(failure) => Err(failure),
                };
                finish_stream(&gate, ended)
            })
            .await;
        });
        reply
    }

    /// Runs a method with streams of requests and of replies in a task.
    fn both<Q: Body + Send + 'static, M: Message + 'static>(
        self,
        method: impl StreamMethod<Requests<Q>, M>,
    ) -> Answering<'c> {
        // Queue many keep-alives, because they are tiny and the queued ones share a round trip.
        let is_keep_alive = self.call.map(Call::method) == Some(Method::LeaseKeepAlive);
        let capacity = if is_keep_alive {
            api::MAX_RENEWED
        } else {
            QUEUED_REQUESTS
        };
        let (sender, requests) = mpsc::channel(capacity);
        let (out, reply) = self.open_replies();
        let Self {
            gate, mut incoming, ..
        } = self;
        tokio::spawn(async move {
            out.run(async {
                let ended = tokio::select! {
                    Err(failure) = incoming.forward(sender) => Err(failure),
                    ended = method.call(&gate, requests, &out) => ended,
                };
                finish_stream(&gate, ended)
            })
            .await;
        });
        reply
    }

    /// Returns the sender of a stream of replies, and the reply that carries them.
    fn open_replies<M: Message>(&self) -> (Out<M>, Answering<'c>) {
        let (mut out, messages) = Out::charging(self.link.session.account.clone(), framed);
        out.pass_protobuf(Framing {
            prefix_bytes: PREFIX_BYTES,
            write_prefix,
        });
        (out, Box::pin(async { Ok(EncodedReply::Stream(messages)) }))
    }

    fn encode(self, answer: Answer<impl Message>) -> Result<EncodedReply, Failure> {
        let CallReceiver {
            longest, charge, ..
        } = self.incoming;
        let reply = encode(&self.gate, self.call, longest, charge, answer)?;
        Ok(EncodedReply::One(reply, Vec::new()))
    }

    async fn range(mut self: Box<Self>) -> Result<EncodedReply, Failure> {
        let range = self.incoming.one().await?;
        let link = self.link;
        let reply = RangeReply::with(&self.gate, range, |reply| whole_range(link, reply)).await;
        self.gate
            .finish(self.call, self.incoming.longest, text_of(&reply));
        reply
    }
}

/// Encodes a range as one message. All of it is in memory, because its length comes first.
async fn whole_range(link: &CallContext, mut reply: RangeReply) -> Result<EncodedReply, Failure> {
    let mut pieces = Vec::new();
    let mut length = 0;
    let mut out = message_buffer(RANGE_REPLY_BYTES);
    loop {
        let end = reply.piece(&mut out, range_key).await?;
        end.as_ref().inspect(|end| end.encode_raw(&mut out));
        length += out.len();
        let Ok(length) = i32::try_from(length - PREFIX_BYTES) else {
            let text = "the reply is larger than gRPC's 2 GiB; read the range with a limit";
            return Err(Failure::new(code::RESOURCE_EXHAUSTED, text));
        };
        pieces.push((link.session.account.charge(out.capacity())?, out));
        if end.is_some() {
            pieces[0].1[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
            let mut pieces = pieces.into_iter().map(|(charge, bytes)| charge.hold(bytes));
            let first = pieces.next().unwrap_or_default();
            return Ok(EncodedReply::One(first, pieces.collect()));
        }
        out = Vec::with_capacity(RangeReply::PIECE_CAPACITY);
    }
}

/// Sends each chunk of a range as a message. As in etcd, the message with the last key also has the
/// header, the count and `more`, because Kubernetes fails a list request if it receives a message
/// without keys. So each chunk is held back until the next is read.
async fn range_stream(
    gate: &Gate,
    range: RangeRequest,
    out: &Out<RangeStreamResponse>,
) -> Result<(), Failure> {
    let mut reply = RangeReply::with(gate, range, async |reply| Ok(reply)).await?;
    let mut held = Vec::new();
    loop {
        let mut piece = Vec::new();
        let end = reply.piece(&mut piece, range_key).await?;
        if !piece.is_empty() {
            let before = std::mem::replace(&mut held, piece);
            if !before.is_empty() {
                let range_response = before.into();
                out.send(RangeStreamResponse { range_response }).await?;
            }
        }
        if let Some(end) = end {
            end.encode_raw(&mut held);
            let range_response = held.into();
            return Ok(out.send(RangeStreamResponse { range_response }).await?);
        }
    }
}

async fn check_health(_: &Gate, request: HealthRequest) -> Answer<HealthResponse> {
    match &*request.service {
        "" => Ok(HealthResponse { status: SERVING }.into()),
        _ => Err(Failure::new(code::NOT_FOUND, "unknown service")),
    }
}

async fn watch_health(
    gate: &Gate,
    request: HealthRequest,
    out: &Out<HealthResponse>,
) -> Result<(), Failure> {
    let checked = check_health(gate, request).await;
    let status = checked.map_or(SERVICE_UNKNOWN, |reply| reply.message.status);
    out.send(HealthResponse { status }).await?;
    pending().await
}
