//! A connection that many calls share.
//!
//! Calls append their frames to a shared buffer. A writer task sends the buffer, so calls
//! made at the same time are sent together. A reader task delivers replies by request id.
//! Retries happen in [`crate::Client`].
//!
//! Invariants: if the connection is closed, each call learns whether its request may have reached
//! the server. No call keeps waiting on a closed connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::AbortHandle;
use varve_protocol::{
    Decoder, Empty, ErrorCode, Flags, Frame, FrameError, Request, Step, WaitCancelRequest,
    WireError, opcode,
};
use varve_types::{ApiError, DecodeError, Reader};

use crate::refusal::{is_logged_out, is_refused};
use crate::reply::Joined;
use crate::tls::Stream;
use crate::tuning::CLOSING_ERROR_TIMEOUT;
use crate::{Answer, ClientConfig, ClientError, ConnectionError, Endpoint};

/// Threshold in bytes of a connection's output buffer above which new calls wait.
const MAX_QUEUED_BYTES: usize = 8 * 1024 * 1024;
/// The first bytes of a TLS alert record.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];
/// Buffer space in bytes for one read from the socket.
const READ_BYTES: usize = 64 * 1024;
/// Size in bytes of the parts in which a long output is written, so that its progress shows.
const UPLOAD_PART_BYTES: usize = 64 << 10;
/// The error text for a call whose reply channel closed without a result, which happens only when the async
/// runtime stops.
const SHUTDOWN: &str = "the client is shutting down";

/// Why a call has no reply.
#[derive(Debug)]
pub(crate) struct CallError {
    pub(crate) error: ClientError,
    /// False if the request has certainly not reached the server.
    pub(crate) is_sent: bool,
}

impl CallError {
    pub(crate) fn unsent(error: ClientError) -> Self {
        let is_sent = false;
        Self { error, is_sent }
    }

    pub(crate) fn sent(error: ClientError) -> Self {
        let is_sent = true;
        Self { error, is_sent }
    }

    /// Returns whether another attempt is safe and may succeed. Unless `is_repeatable` is set, a
    /// retry is safe only if this attempt had no effect.
    pub(crate) fn may_repeat(&self, is_repeatable: bool) -> bool {
        match &self.error {
            error if !self.is_sent => !is_refused(error),
            ClientError::ConnectionLost { .. } => is_repeatable,
            ClientError::Server(error) => match error.api() {
                None => error.code == ErrorCode::ShuttingDown,
                // The node refuses such a request before it proposes anything.
                Some(ApiError::NoLeader) => true,
                Some(
                    ApiError::LeaderChanged
                    | ApiError::Stopped
                    | ApiError::Timeout
                    | ApiError::TimeoutLeaderFailure
                    | ApiError::TimeoutConnectionLost
                    | ApiError::TimeoutWaitAppliedIndex,
                ) => is_repeatable,
                _ => false,
            },
            _ => false,
        }
    }
}

impl From<CallError> for ClientError {
    fn from(failure: CallError) -> Self {
        failure.error
    }
}

/// The bodies of a reply's frames. Most replies have one.
pub(crate) type Bodies = Vec<Bytes>;

/// One received frame of a streamed reply, such as a watch or a snapshot.
#[derive(Debug)]
pub(crate) struct StreamFrame {
    pub(crate) flags: Flags,
    pub(crate) body: Bytes,
}

/// The stream of frames that answer one request. Frames that arrive after it is dropped are
/// ignored.
#[derive(Debug)]
pub(crate) struct ReplyStream {
    pub(crate) connection: Arc<NodeConnection>,
    pub(crate) id: u64,
    frames: mpsc::UnboundedReceiver<Result<StreamFrame, CallError>>,
    /// The request that cancels this stream on the server. It is sent when the stream is dropped.
    pub(crate) cancel: Option<Request<'static>>,
}

impl ReplyStream {
    /// Waits for the next frame of the stream. No frame is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Result<StreamFrame, CallError> {
        let frame = self.frames.recv().await;
        frame.unwrap_or_else(|| Err(self.connection.shared.lost(true, SHUTDOWN)))
    }
}

impl Drop for ReplyStream {
    fn drop(&mut self) {
        self.connection.shared.state.lock().waiting.remove(&self.id);
        if let Some(cancel) = &self.cancel {
            self.connection.tell(cancel);
        }
    }
}

#[derive(Debug)]
enum Sink {
    Call {
        reply: oneshot::Sender<Result<Bodies, CallError>>,
        earlier: Bodies,
    },
    Stream(mpsc::UnboundedSender<Result<StreamFrame, CallError>>),
}

impl Sink {
    fn fail(self, error: CallError) {
        // The caller may have dropped its receiver, so a failed send is ignored.
        match self {
            Self::Call { reply, .. } => drop(reply.send(Err(error))),
            Self::Stream(frames) => drop(frames.send(Err(error))),
        }
    }
}

#[derive(Debug)]
struct PendingCall {
    sink: Sink,
    /// Offset of this request's end among all bytes ever queued on the connection. After a failure, it tells
    /// whether the request may have been sent.
    end: u64,
}

#[derive(Debug, Default)]
struct ConnectionState {
    output: Vec<u8>,
    /// Total bytes that the writer task has taken from the output buffer to send them.
    taken: u64,
    last_id: u64,
    waiting: HashMap<u64, PendingCall>,
    ended: Option<String>,
    /// Whether the client has credentials, and so authenticates this connection.
    logs_in: bool,
    /// Whether the server has reported that this connection's login expired, so that new calls must not use
    /// it.
    is_logged_out: bool,
}

impl ConnectionState {
    fn queue(&mut self, request: &Request<'_>) -> u64 {
        self.last_id += 1;
        request.encode_frame(&mut self.output, self.last_id);
        self.last_id
    }

    /// Returns whether an error says that the login has expired. If so, new requests need another
    /// connection.
    fn is_logout(&mut self, opcode: u8, error: &WireError) -> bool {
        let is_logout = self.logs_in && is_logged_out(opcode, error);
        self.is_logged_out |= is_logout;
        is_logout
    }
}

#[derive(Debug)]
struct ConnectionCore {
    /// The server's address, for error messages.
    endpoint: String,
    state: Mutex<ConnectionState>,
    /// Wakes the writer task when the output buffer has new requests, or the connection is closed.
    work: Notify,
    /// Wakes calls that wait for space in the output buffer.
    room: Notify,
    /// Counts the further parts of long outputs that the socket has accepted.
    uploaded_parts: AtomicU64,
}

impl ConnectionCore {
    fn lost(&self, is_sent: bool, reason: &str) -> CallError {
        let endpoint = self.endpoint.clone();
        let reason = reason.to_owned();
        let error = ClientError::ConnectionLost { endpoint, reason };
        CallError { error, is_sent }
    }

    fn end(&self, reason: &str) {
        let mut state = self.state.lock();
        if state.ended.is_some() {
            return;
        }
        state.ended = Some(reason.to_owned());
        let taken = state.taken;
        let waiting = std::mem::take(&mut state.waiting);
        state.output = Vec::new();
        drop(state);
        for entry in waiting.into_values() {
            // A server ignores an incomplete request, so a request counts as sent only if its last
            // byte may have been sent.
            entry.sink.fail(self.lost(entry.end <= taken, reason));
        }
        self.work.notify_one();
        self.room.notify_waiters();
    }
}

/// A connection to one node, shared by many calls. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    shared: Arc<ConnectionCore>,
    tasks: [AbortHandle; 2],
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.shared.end("connection closed by the client");
    }
}

/// A guard that unregisters a call whose future is dropped. If the call is an unanswered write, the
/// guard tells the node not to send the write to a later leader.
struct Forget<'c> {
    shared: &'c ConnectionCore,
    id: u64,
    is_write: bool,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        let is_unanswered = state.waiting.remove(&self.id).is_some();
        if is_unanswered && self.is_write && state.ended.is_none() {
            state.queue(&Request::WaitCancel(WaitCancelRequest { request: self.id }));
            drop(state);
            self.shared.work.notify_one();
        }
    }
}

impl NodeConnection {
    pub(crate) async fn open(
        endpoint: &Endpoint,
        config: &ClientConfig,
    ) -> Result<Self, ConnectionError> {
        let stream = tokio::time::timeout(config.dial_timeout, connect(endpoint, config))
            .await
            .map_err(|_| ConnectionError::DialTimeout(config.dial_timeout))??;
        Ok(match stream {
            // Unlike `tokio::io::split`, `into_split` needs no lock between the two halves.
            Stream::Plain(socket) => Self::over(socket.into_split(), endpoint, config),
            tls @ Stream::Tls(_) => Self::over(tokio::io::split(tls), endpoint, config),
        })
    }

    fn over<R, W>((read, write): (R, W), endpoint: &Endpoint, config: &ClientConfig) -> Self
    where
        R: AsyncRead + Unpin + Send + 'static,
        W: AsyncWrite + Unpin + Send + 'static,
    {
        let shared = Arc::new(ConnectionCore {
            endpoint: endpoint.text().to_owned(),
            state: Mutex::new(ConnectionState {
                logs_in: config.credentials.is_some(),
                ..ConnectionState::default()
            }),
            work: Notify::new(),
            room: Notify::new(),
            uploaded_parts: AtomicU64::new(0),
        });
        let reader = ReplyReader {
            shared: Arc::clone(&shared),
            decoder: Decoder::new(config.max_reply_frame_bytes),
            input: BytesMut::new(),
            keepalive_time: config.keepalive_time,
            keepalive_timeout: config.keepalive_timeout,
        };
        let reader = tokio::spawn(reader.run(read)).abort_handle();
        let writer = tokio::spawn(write_queue(Arc::clone(&shared), write)).abort_handle();
        Self {
            shared,
            tasks: [reader, writer],
        }
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.shared.endpoint
    }

    /// Decodes a reply that this connection has received.
    pub(crate) fn decode<R: Joined>(&self, bodies: &[Bytes]) -> Result<Answer<R>, ClientError> {
        R::join(bodies).map_err(|source| self.malformed(source))
    }

    pub(crate) fn malformed(&self, source: DecodeError) -> ClientError {
        let endpoint = self.endpoint().to_owned();
        ClientError::MalformedReply { endpoint, source }
    }

    pub(crate) fn is_open(&self) -> bool {
        let state = self.shared.state.lock();
        state.ended.is_none() && !state.is_logged_out
    }

    /// Sends a request and waits for the complete reply.
    pub(crate) async fn call(&self, request: &Request<'_>) -> Result<Bodies, CallError> {
        let (reply, answer) = oneshot::channel();
        let earlier = Bodies::new();
        let id = self.start(request, Sink::Call { reply, earlier }).await?;
        let _forget = Forget {
            shared: &self.shared,
            id,
            is_write: matches!(
                request.opcode(),
                opcode::PUT
                    | opcode::DELETE_RANGE
                    | opcode::TXN
                    | opcode::LEASE_GRANT
                    | opcode::LEASE_REVOKE
            ),
        };
        answer.await.map_err(|_| self.shared.lost(true, SHUTDOWN))?
    }

    /// Sends a request that opens a stream.
    pub(crate) async fn open_stream(
        self: Arc<Self>,
        request: &Request<'_>,
    ) -> Result<ReplyStream, CallError> {
        // The stream's flow-control credit limits how much the server sends, so the channel can be
        // unbounded.
        let (sender, frames) = mpsc::unbounded_channel();
        Ok(ReplyStream {
            id: self.start(request, Sink::Stream(sender)).await?,
            connection: self,
            frames,
            cancel: None,
        })
    }

    /// Sends a request that has no reply. Does nothing if the connection is closed.
    pub(crate) fn tell(&self, request: &Request<'_>) {
        let mut state = self.shared.state.lock();
        if state.ended.is_none() {
            state.queue(request);
            drop(state);
            self.shared.work.notify_one();
        }
    }

    /// Returns whether a watch was canceled because the login has expired, so that it can resume on
    /// another connection.
    pub(crate) fn is_logout(&self, error: &WireError) -> bool {
        self.shared.state.lock().is_logout(opcode::WATCH, error)
    }

    async fn start(&self, request: &Request<'_>, sink: Sink) -> Result<u64, CallError> {
        loop {
            let room = self.shared.room.notified();
            let mut room = std::pin::pin!(room);
            room.as_mut().enable();
            {
                let mut state = self.shared.state.lock();
                if let Some(reason) = &state.ended {
                    return Err(self.shared.lost(false, reason));
                }
                if state.output.len() < MAX_QUEUED_BYTES {
                    let id = state.queue(request);
                    let end = state.taken + state.output.len() as u64;
                    state.waiting.insert(id, PendingCall { sink, end });
                    drop(state);
                    self.shared.work.notify_one();
                    return Ok(id);
                }
            }
            room.await;
        }
    }
}

async fn connect(endpoint: &Endpoint, config: &ClientConfig) -> Result<Stream, ConnectionError> {
    let connector = endpoint.connector(config)?;
    let socket = crate::socket::connect(endpoint.address()).await?;
    Ok(match connector {
        None => Stream::Plain(socket),
        Some(connector) => connector.connect(endpoint.host(), socket).await?,
    })
}

async fn write_queue(shared: Arc<ConnectionCore>, mut socket: impl AsyncWrite + Unpin) {
    let mut sending = Vec::new();
    loop {
        sending.clear();
        {
            let mut state = shared.state.lock();
            if state.ended.is_some() {
                return;
            }
            std::mem::swap(&mut sending, &mut state.output);
            state.taken += sending.len() as u64;
        }
        if sending.is_empty() {
            shared.work.notified().await;
            continue;
        }
        shared.room.notify_waiters();
        let sent = async {
            for (number, part) in sending.chunks(UPLOAD_PART_BYTES).enumerate() {
                socket.write_all(part).await?;
                // The first part proves nothing, because the kernel accepts it from a silent server too.
                (shared.uploaded_parts).fetch_add(u64::from(number > 0), Ordering::Relaxed);
            }
            // TLS may still buffer the last bytes.
            socket.flush().await
        };
        if let Err(error) = sent.await {
            // Wait before closing, because the reader task may still receive the server's reason
            // for closing the connection.
            tokio::time::sleep(CLOSING_ERROR_TIMEOUT).await;
            shared.end(&ConnectionError::Io(error).to_string());
            return;
        }
        if sending.capacity() > MAX_QUEUED_BYTES {
            sending = Vec::new();
        }
    }
}

struct ReplyReader {
    shared: Arc<ConnectionCore>,
    decoder: Decoder,
    input: BytesMut,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
}

impl ReplyReader {
    async fn run(mut self, mut socket: impl AsyncRead + Unpin) {
        let ended = loop {
            match self.read(&mut socket).await {
                Ok(()) => {}
                Err(ConnectionError::Frame(FrameError::BadMagic { found: TLS_ALERT })) => {
                    break ConnectionError::NeedsTls;
                }
                Err(error) => break error,
            }
        };
        self.shared.end(&ended.to_string());
    }

    /// Reads once from the socket. Fails if the server does not answer pings.
    async fn read(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> Result<(), ConnectionError> {
        self.input.reserve(READ_BYTES);
        let quiet = tokio::time::timeout(self.keepalive_time, socket.read_buf(&mut self.input));
        let read = match quiet.await {
            Ok(read) => read?,
            Err(_) => {
                self.shared.state.lock().queue(&Request::Ping(Empty));
                self.shared.work.notify_one();
                self.await_answer(socket).await?
            }
        };
        if read == 0 {
            self.decoder.finish(&self.input)?;
            return Err(ConnectionError::Closed);
        }
        self.dispatch()
    }

    /// Reads the first bytes after a ping. The ping may be queued behind a long request, so the wait goes on
    /// while that request is being uploaded.
    async fn await_answer(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
    ) -> Result<usize, ConnectionError> {
        let uploaded = || self.shared.uploaded_parts.load(Ordering::Relaxed);
        loop {
            let before = uploaded();
            let answer = socket.read_buf(&mut self.input);
            match tokio::time::timeout(self.keepalive_timeout, answer).await {
                Ok(read) => return Ok(read?),
                Err(_) if uploaded() > before => {}
                Err(_) => {
                    let silence = self.keepalive_time + self.keepalive_timeout;
                    return Err(ConnectionError::Silent(silence));
                }
            }
        }
    }

    /// Delivers all complete frames while holding the lock once.
    fn dispatch(&mut self) -> Result<(), ConnectionError> {
        let mut state = self.shared.state.lock();
        let deliver = |frame: Frame<'_>| deliver(&self.shared, &mut state, &frame);
        take_replies(&mut self.decoder, &mut self.input, deliver).map(drop)
    }
}

/// Removes all complete frames from `input`, and passes them to `on_reply`. Returns their number.
pub(crate) fn take_replies(
    decoder: &mut Decoder,
    input: &mut BytesMut,
    mut on_reply: impl FnMut(Frame<'_>) -> Result<(), ConnectionError>,
) -> Result<usize, ConnectionError> {
    let mut at = 0;
    let mut replies = 0;
    loop {
        match decoder.step(&input[at..])? {
            Step::Frame(frame, used) => {
                if frame.header.opcode == opcode::CONNECTION {
                    return Err(ConnectionError::refused(frame.body));
                }
                at += used;
                replies += 1;
                on_reply(frame)?;
            }
            Step::NeedMore(_) => break,
            Step::Skipped(used) => at += used,
            Step::TooLarge(header, _) => {
                let length = header.body_length;
                let limit = decoder.limit();
                return Err(FrameError::TooLarge { length, limit }.into());
            }
        }
    }
    input.advance(at);
    Ok(replies)
}

fn deliver(
    shared: &ConnectionCore,
    state: &mut ConnectionState,
    frame: &Frame<'_>,
) -> Result<(), ConnectionError> {
    let flags = frame.header.flags;
    let id = frame.header.request_id;
    if !flags.has(Flags::REPLY) {
        return Err(ConnectionError::NotAReply(frame.header.opcode));
    }
    // Ignore replies to pings and to abandoned calls, because no caller waits for them.
    let Some(waiting) = state.waiting.get_mut(&id) else {
        return Ok(());
    };
    let goes_on = match (&mut waiting.sink, flags.has(Flags::ERROR)) {
        (_, true) => false,
        (Sink::Call { earlier, .. }, _) if flags.has(Flags::MORE) => {
            earlier.push(Bytes::copy_from_slice(frame.body));
            true
        }
        (Sink::Call { .. }, _) => false,
        (Sink::Stream(frames), _) => {
            let body = Bytes::copy_from_slice(frame.body);
            frames.send(Ok(StreamFrame { flags, body })).is_ok() && !flags.has(Flags::END)
        }
    };
    if goes_on {
        return Ok(());
    }
    let Some(waiting) = state.waiting.remove(&id) else {
        return Ok(());
    };
    if flags.has(Flags::ERROR) {
        let error = WireError::decode(&mut Reader::new(frame.body))
            .unwrap_or_else(|error| WireError::internal(format!("unreadable error: {error}")));
        let error = if state.is_logout(frame.header.opcode, &error) {
            // The request can be repeated on another connection, which logs in again.
            shared.lost(false, &error.message)
        } else {
            CallError::sent(ClientError::Server(error))
        };
        waiting.sink.fail(error);
    } else if let Sink::Call { reply, mut earlier } = waiting.sink {
        earlier.push(Bytes::copy_from_slice(frame.body));
        // The caller may have stopped waiting for the reply.
        drop(reply.send(Ok(earlier)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;
    use varve_types::PutRequest;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_is_given_up_only_once_it_stops_reading_a_long_request() {
        let (near, mut far) = tokio::io::duplex(UPLOAD_PART_BYTES);
        let endpoint = Endpoint::parse("127.0.0.1:1").unwrap();
        let config = ClientConfig::default();
        let connection = NodeConnection::over(tokio::io::split(near), &endpoint, &config);
        let value = vec![0; 40 * UPLOAD_PART_BYTES];
        connection.tell(&Request::Put(PutRequest::new(b"k", &value)));
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            far.read_exact(&mut vec![0; UPLOAD_PART_BYTES])
                .await
                .unwrap();
        }
        assert!(connection.is_open());
        sleep(3 * config.keepalive_timeout).await;
        assert!(!connection.is_open());
    }
}
