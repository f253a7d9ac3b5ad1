//! Receives the request messages of a gRPC call. Each message has a five-byte prefix: a compression
//! flag and the length.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Read;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use flate2::bufread::MultiGzDecoder;
use futures_util::FutureExt;
use h2::RecvStream;
use http::HeaderValue;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout};
use varve::api::{Failure, code};
use varve::memory::Charge;
use varve::service::Session;
use varve::telemetry::metrics::{Method, add};
use varve_etcd_api::{Body, protobuf};
use varve_types::ApiError;

use crate::context::CallContext;
use crate::flow::{CALL_WINDOW_BYTES, LongWrites};
use crate::replies::{PREFIX_BYTES, gone};
use crate::tuning::{MESSAGE_STALL_TIMEOUT, UPLOAD_SILENCE};

/// Bytes by which the gRPC message size limit exceeds `--max-request-bytes`. A slightly oversized request
/// thus reaches its handler and gets etcd's error, not gRPC's.
const SLACK_BYTES: usize = 512 << 10;
/// Estimated memory in bytes of a call, without its request.
pub(crate) const CALL_BYTES: usize = 8 << 10;
/// Maximum number of requests of a stream that wait for their method. Their replies share a write to the socket.
pub(crate) const QUEUED_REQUESTS: usize = 32;
/// After a request that is longer than this, a stream queues only one. So [`CALL_BYTES`] covers the queue.
const QUEUED_REQUEST_BYTES: usize = CALL_BYTES / QUEUED_REQUESTS;
/// The factor by which the length of a gRPC call's longest request is multiplied to estimate the call's
/// memory use. A write's copy in the Raft proposal is not included.
const COPIES: usize = 2;
/// Maximum number of leading bytes of a request that [`CallReceiver::peek_hash`] hashes to recognise a retry.
/// It is small, so that the request's first HTTP/2 `DATA` frame suffices.
const HASHED_BYTES: usize = 1 << 10;

/// The receiving half of a call.
pub(crate) struct CallReceiver {
    session: Arc<Session>,
    method: Option<Method>,
    body: RecvStream,
    /// The call's `grpc-encoding` header, which names the algorithm of its compressed messages.
    encoding: Option<HeaderValue>,
    /// The bytes of the last received HTTP/2 `DATA` frame that have not been consumed yet.
    unread: Bytes,
    /// Length in bytes of the longest request message of this call so far.
    pub(crate) longest: usize,
    pub(crate) charge: Charge,
    long_writes: Arc<LongWrites>,
    /// The place of this call among the connection's long writes in progress.
    turn: Option<OwnedSemaphorePermit>,
}

impl CallReceiver {
    /// Creates the receiver. Fails if the node has no memory for another call.
    pub(crate) fn new(
        link: &CallContext,
        body: RecvStream,
        method: Option<Method>,
        encoding: Option<HeaderValue>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            session: Arc::clone(&link.session),
            method,
            body,
            encoding,
            unread: Bytes::new(),
            longest: 0,
            charge: link.session.account.charge(CALL_BYTES)?,
            long_writes: Arc::clone(&link.long_writes),
            turn: None,
        })
    }

    /// Returns the only message of a call.
    pub(crate) async fn one<M: Body>(&mut self) -> Result<M, Failure> {
        let message = self.next().await?;
        match (message, self.fill().await?) {
            (Some(message), false) => Ok(message),
            _ => Err(self.malformed("the method takes exactly one message")),
        }
    }

    /// Returns the only message of a call without consuming it, if it is uncompressed and complete.
    pub(crate) fn peek_one<M: Body>(&mut self) -> Option<M> {
        self.fill().now_or_never()?.ok()?;
        if !self.body.is_end_stream() {
            // Read one more frame, because some clients close the stream with an empty `DATA`
            // frame.
            let more = self.next_frame().now_or_never()?.ok()??;
            if !more.is_empty() {
                self.unread = [&self.unread[..], &more].concat().into();
            }
        }
        let (prefix, bytes) = self.unread.split_first_chunk::<PREFIX_BYTES>()?;
        let length = bytes.len();
        let is_whole = prefix[0] == 0 && prefix[1..] == (length as u32).to_be_bytes();
        if !(is_whole && self.body.is_end_stream())
            || length > self.session.service.limits.request_bytes
        {
            return None;
        }
        self.cover(length).ok()?;
        protobuf::read_request(self.unread.slice(PREFIX_BYTES..)).ok()
    }

    /// Returns a hash of the method and of the first bytes of the message, if those have arrived. They
    /// stay unread.
    pub(crate) fn peek_hash(&self) -> u64 {
        let start = &self.unread[..self.unread.len().min(HASHED_BYTES)];
        let method = self.method.map(|it| it as usize);
        BuildHasherDefault::<DefaultHasher>::new().hash_one((method, start))
    }

    /// Consumes the message of [`CallReceiver::peek_one`]. Returns the call's memory charge.
    pub(crate) fn take_peeked(self) -> Charge {
        self.session
            .service
            .metrics
            .own()
            .count_received(self.method, self.longest);
        self.charge
    }

    /// Forwards the call's request messages to the channel `to`, until either side closes.
    pub(crate) async fn forward<M: Body>(&mut self, to: mpsc::Sender<M>) -> Result<(), Failure> {
        loop {
            let is_short = self.longest <= QUEUED_REQUEST_BYTES;
            let places = if is_short { 1 } else { to.max_capacity() };
            let reserved = to.reserve_many(places).await;
            let Some(place) = reserved.ok().and_then(|mut places| places.next()) else {
                return Ok(());
            };
            let Some(message) = self.next().await? else {
                return Ok(());
            };
            place.send(message);
        }
    }

    async fn next<M: Body>(&mut self) -> Result<Option<M>, Failure> {
        if !self.fill().await? {
            return Ok(None);
        }
        let mut prefix = self.take(PREFIX_BYTES).await?;
        let is_compressed = prefix.get_u8() != 0;
        let length = prefix.get_u32() as usize;
        let most = self.session.service.limits.request_bytes + SLACK_BYTES;
        if length > most {
            let text = format!("grpc: received message larger than max ({length} vs. {most})");
            return Err(Failure::new(code::RESOURCE_EXHAUSTED, text));
        }
        let is_write = matches!(self.method, Some(Method::Put | Method::Txn));
        if is_write && length > CALL_WINDOW_BYTES as usize {
            Box::pin(self.await_turn(length)).await?;
        }
        let mut bytes = self.take(length).await?;
        if is_compressed {
            bytes = self.inflate(&bytes, most)?;
        }
        self.cover(bytes.len())?;
        self.session
            .service
            .metrics
            .own()
            .count_received(self.method, length);
        let message = protobuf::read_request(bytes);
        message.map(Some).map_err(|why| self.malformed(&why))
    }

    /// Leaves a long write unread until its turn. Fails if the node has kept it waiting for the
    /// request timeout.
    async fn await_turn(&mut self, length: usize) -> Result<(), ApiError> {
        // The last quarter of the memory is for running writes and for other requests.
        let (used, limit) = self.session.service.memory.usage();
        if used > limit / 4 * 3 && self.long_writes.has_paused() {
            return Err(ApiError::TooManyRequests);
        }
        self.charge
            .cover(CALL_BYTES + self.unread.len() + CALL_WINDOW_BYTES as usize)?;
        let turn = self
            .long_writes
            .turn(length, self.session.service.request_timeout());
        self.turn = Some(turn.await.ok_or(ApiError::TooManyRequests)?);
        self.charge.cover(CALL_BYTES)
    }

    /// Decompresses a message. Fails if the result is longer than `most`.
    fn inflate(&self, bytes: &[u8], most: usize) -> Result<Bytes, Failure> {
        let encoding = self.encoding.as_ref().and_then(|it| it.to_str().ok());
        match encoding.unwrap_or("identity") {
            "gzip" => {}
            "identity" => return Err(self.malformed("it is compressed, but has no grpc-encoding")),
            other => {
                let text =
                    format!("grpc: Decompressor is not installed for grpc-encoding {other:?}");
                return Err(Failure::new(code::UNIMPLEMENTED, text));
            }
        }
        let mut inflated = Vec::new();
        let read = (MultiGzDecoder::new(bytes).take(most as u64 + 1)).read_to_end(&mut inflated);
        if read.map_err(|error| self.malformed(&error.to_string()))? > most {
            let text = format!("grpc: received message after decompression larger than max {most}");
            return Err(Failure::new(code::RESOURCE_EXHAUSTED, text));
        }
        Ok(inflated.into())
    }

    /// Returns the next `count` bytes. Reserves memory only for the bytes that have arrived.
    async fn take(&mut self, count: usize) -> Result<Bytes, Failure> {
        if self.unread.len() >= count {
            return Ok(self.unread.split_to(count));
        }
        let mut joined = Vec::new();
        while joined.len() < count {
            Box::pin(self.await_more()).await?;
            let part = self.unread.len().min(count - joined.len());
            self.cover(joined.len() + part)?;
            joined.extend_from_slice(&self.unread.split_to(part));
        }
        Ok(joined.into())
    }

    /// Waits for the next bytes of a message. A long write gives up its turn if its connection's uploads
    /// are silent. Fails if the bytes are overdue while memory is scarce.
    async fn await_more(&mut self) -> Result<(), Failure> {
        let awaited = Instant::now();
        loop {
            match timeout(UPLOAD_SILENCE, self.fill()).await {
                Ok(Ok(true)) => break,
                Ok(Ok(false)) => return Err(self.malformed("the message is incomplete")),
                Ok(Err(failure)) => return Err(failure),
                Err(_) => drop(self.turn.take_if(|_| self.long_writes.is_silent())),
            }
            if awaited.elapsed() >= MESSAGE_STALL_TIMEOUT && self.session.service.memory.is_scarce()
            {
                return Err(ApiError::TooManyRequests.into());
            }
        }
        if self.turn.is_some() {
            self.long_writes.note_arrival(awaited);
        }
        Ok(())
    }

    /// Waits for unread bytes. Returns false once the client has closed its half of the call.
    pub(crate) async fn fill(&mut self) -> Result<bool, Failure> {
        while self.unread.is_empty() {
            let Some(frame) = self.next_frame().await? else {
                return Ok(false);
            };
            self.unread = frame;
        }
        Ok(true)
    }

    async fn next_frame(&mut self) -> Result<Option<Bytes>, Failure> {
        let frame = self.body.data().await.transpose().map_err(gone)?;
        if let Some(frame) = &frame {
            let window = self.body.flow_control();
            window.release_capacity(frame.len()).map_err(gone)?;
        }
        Ok(frame)
    }

    fn cover(&mut self, length: usize) -> Result<(), Failure> {
        self.longest = self.longest.max(length);
        Ok(self.charge.cover(CALL_BYTES + COPIES * self.longest)?)
    }

    fn malformed(&self, why: &str) -> Failure {
        add(&self.session.service.metrics.malformed, 1);
        let text = format!("grpc: error unmarshalling request: {why}");
        Failure::new(code::INTERNAL, text)
    }
}
