//! The WebSocket transport (RFC 6455). It does not interpret the messages.
//!
//! Invariants:
//! - A WebSocket runs in the task of its connection. So it still counts against the port's
//!   connection limit, and is closed when the node stops.
//! - Its input and its messages count against the memory for clients. Output is never copied, so a
//!   message keeps its charge until it is written.
//! - Nothing is read while a pong is waiting to be written to the client.

mod handshake;
mod input;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::{SinkExt, StreamExt};
use hyper::body::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt, Join, ReadHalf, WriteHalf};
pub(super) use tokio_websockets::CloseCode;
use tokio_websockets::{Config, Error, Limits, Message, ServerBuilder, WebSocketStream};
use varve_types::ApiError;

pub(super) use self::handshake::{Successor, accept, is_handshake};
use self::input::Metered;
use crate::memory::{Account, Charge};
use crate::service::Service;
use crate::telemetry::metrics::add;
use crate::tuning::WEBSOCKET_CLOSE_TIMEOUT;

type Connection = TokioIo<Upgraded>;
type Frames = WebSocketStream<Join<Metered<ReadHalf<Connection>>, WriteHalf<Connection>>>;

/// An open WebSocket. One task receives and sends concurrently.
pub(super) struct WebSocket {
    frames: Mutex<Frames>,
    has_input_ended: AtomicBool,
    account: Arc<Account>,
    service: Arc<Service>,
}

/// A message of the client.
pub(super) struct Received {
    pub(super) bytes: Vec<u8>,
    /// The memory reserved for this WebSocket message and for the copies made while it is handled.
    pub(super) charge: Charge,
}

/// The client has closed the WebSocket, has broken its protocol, or has not read for too long.
pub(super) struct Closed;

impl WebSocket {
    /// Creates a WebSocket that accepts messages of up to `limit` bytes.
    pub(super) fn new(service: &Arc<Service>, connection: Upgraded, limit: usize) -> Self {
        let account = service.account();
        let (input, output) = tokio::io::split(TokioIo::new(connection));
        let input = Metered::new(input, service, &account, limit);
        let frames = ServerBuilder::new()
            .limits(Limits::default().max_payload_len(Some(limit)))
            // Never fragment outgoing messages, because some clients treat each frame as a message.
            .config(Config::default().frame_size(usize::MAX))
            .serve(tokio::io::join(input, output));
        Self {
            frames: Mutex::new(frames),
            has_input_ended: AtomicBool::new(false),
            account,
            service: Arc::clone(service),
        }
    }

    /// Returns the next message, with memory for the given number of `copies` of it, or `None` once the
    /// WebSocket is closed. Fails if the message is too long, or if there is no memory for it.
    pub(super) async fn receive(&self, copies: usize) -> Result<Option<Received>, ApiError> {
        let message = self.next_message(copies).await?;
        self.has_input_ended
            .store(message.is_none(), Ordering::Relaxed);
        Ok(message)
    }

    /// Returns whether the client has sent any byte since the handshake.
    pub(super) fn has_input_begun(&self) -> bool {
        self.frames.lock().get_ref().reader().has_begun()
    }

    /// Returns whether the client has closed the WebSocket.
    pub(super) fn has_input_ended(&self) -> bool {
        self.has_input_ended.load(Ordering::Relaxed)
    }

    async fn next_message(&self, copies: usize) -> Result<Option<Received>, ApiError> {
        loop {
            let message = match self.next_frames().await? {
                Some(Ok(message)) if !message.is_close() => message,
                Some(Err(Error::PayloadTooLong { .. })) => return Err(ApiError::RequestTooLarge),
                Some(Err(Error::Protocol(error))) => {
                    add(&self.service.metrics.malformed, 1);
                    tracing::debug!("WebSocket: {error}");
                    return Ok(None);
                }
                _ => return Ok(None),
            };
            let payload = message.as_payload();
            if message.is_text() || message.is_binary() {
                self.frames.lock().get_mut().reader_mut().end_message();
                // The input buffer already accounts for one of the copies.
                let charge = self.account.charge((copies - 1) * payload.len())?;
                let bytes = payload.to_vec();
                return Ok(Some(Received { bytes, charge }));
            }
            (self.frames.lock().get_mut().reader_mut()).end_control_frame(payload.len());
            if self.flush().await.is_err() {
                return Ok(None);
            }
        }
    }

    async fn next_frames(&self) -> Result<Option<Result<Message, Error>>, ApiError> {
        poll_fn(|context| {
            let mut frames = self.frames.lock();
            let next = frames.poll_next_unpin(context);
            match frames.get_ref().reader().refusal() {
                Some(refusal) => Poll::Ready(Err(refusal)),
                None => next.map(Ok),
            }
        })
        .await
    }

    /// Sends a text, and waits until it is written.
    pub(super) async fn send(&self, text: Bytes) -> Result<(), Closed> {
        self.queue(Message::text(text))?;
        self.flush().await
    }

    fn queue(&self, message: Message) -> Result<(), Closed> {
        let queued = self.frames.lock().start_send_unpin(message);
        queued.map_err(|_| Closed)
    }

    async fn flush(&self) -> Result<(), Closed> {
        let flushed = poll_fn(|context| self.frames.lock().poll_flush_unpin(context));
        flushed.await.map_err(|_| Closed)
    }

    /// Sends a final text and the close code, unless the WebSocket is already closed. Then gives
    /// the client a moment to read them, because closing with unread input would reset the
    /// connection.
    pub(super) async fn close(self, last: Option<Bytes>, code: CloseCode) {
        let last = last.map(Message::text);
        for message in last.into_iter().chain([Message::close(Some(code), "")]) {
            let _ = self.queue(message);
        }
        let closing = async {
            self.flush().await.ok()?;
            let (input, mut output) = self.frames.into_inner().into_inner().into_inner();
            output.shutdown().await.ok()?;
            let mut input = input.into_inner();
            tokio::io::copy(&mut input, &mut tokio::io::sink())
                .await
                .ok()
        };
        let _ = tokio::time::timeout(WEBSOCKET_CLOSE_TIMEOUT, closing).await;
    }
}
