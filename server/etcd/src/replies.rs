//! Sends the reply messages of a gRPC call, and its final status.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use varve::api::{Failure, code};
use varve::memory::Stall;
use varve::service::GivesUp;

use crate::context::CallContext;

/// The content type of requests and replies.
pub(crate) const GRPC: &str = "application/grpc";
/// Size in bytes of the prefix of a gRPC message.
pub(crate) const PREFIX_BYTES: usize = 5;
/// Initial capacity in bytes of the reply to a range.
pub(crate) const RANGE_REPLY_BYTES: usize = 512;
/// Maximum size in bytes of a reply buffer that is passed to `h2` whole. Longer ones are split to fit the
/// flow-control window.
const SHORT_BYTES: usize = 32 << 10;
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Returns a buffer for a message, which begins with a zeroed prefix.
pub(crate) fn message_buffer(capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(capacity);
    out.resize(PREFIX_BYTES, 0);
    out
}

/// Encodes a message with its gRPC length prefix.
pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    let mut out = message_buffer(PREFIX_BYTES + message.encoded_len());
    message.encode_raw(&mut out);
    write_prefix(&mut out);
    out
}

/// Writes the length of a message into the zeroed prefix with which it begins.
pub(crate) fn write_prefix(message: &mut [u8]) {
    let length = (message.len() - PREFIX_BYTES) as u32;
    message[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Returns the `Canceled` status for a call whose client has cancelled it or disconnected.
pub(crate) fn gone<T>(_: T) -> Failure {
    Failure::new(code::CANCELED, "context canceled")
}

/// The sending half of a call.
pub(crate) struct Replies {
    respond: SendResponse<Bytes>,
    /// The stream of the response body. `None` until the response headers are sent with the first message.
    body: Option<SendStream<Bytes>>,
    stall: Stall,
    /// Whether a short first message is sent without waiting for flow-control credit. False if memory is
    /// scarce, because no timeout frees such a message if the client leaves it unread.
    is_eager: bool,
    /// Whether a gRPC message has been sent only in part.
    pub(crate) is_inside_message: bool,
    /// Shared flag that is set when the client cancels the call or its deadline passes, but not when the
    /// connection is lost.
    pub(crate) gives_up: GivesUp,
}

impl Replies {
    pub(crate) fn new(link: &CallContext, respond: SendResponse<Bytes>) -> Self {
        Self {
            respond,
            body: None,
            stall: Stall::new(&link.session.account),
            is_eager: !link.service.memory.is_scarce(),
            is_inside_message: false,
            gives_up: GivesUp::default(),
        }
    }

    /// Runs `work`, and drops it if the client cancels the call.
    pub(crate) fn unless_canceled<T>(
        &mut self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> impl Future<Output = Result<T, Failure>> {
        poll_fn(move |context| {
            if let Poll::Ready(done) = Pin::new(&mut work).poll(context) {
                return Poll::Ready(Ok(done));
            }
            self.poll_canceled(context).map(Err)
        })
    }

    /// Returns the outcome of the call once the client has canceled it, or is gone.
    pub(crate) fn poll_canceled(&mut self, context: &mut Context<'_>) -> Poll<Failure> {
        let reset = ready!(match &mut self.body {
            Some(body) => body.poll_reset(context),
            None => self.respond.poll_reset(context),
        });
        self.gives_up.store(reset.is_ok(), Ordering::Relaxed);
        Poll::Ready(gone(()))
    }

    /// Sends the response headers.
    pub(crate) fn begin(&mut self, head: Response<()>) -> Result<(), Failure> {
        self.body = Some(self.respond.send_response(head, false).map_err(gone)?);
        Ok(())
    }

    /// Returns whether [`Replies::send_at_once`] may send `piece` without flow-control credit. It
    /// must be the call's first message and short, and memory must not be scarce.
    pub(crate) fn may_send_at_once(&self, piece: &[u8]) -> bool {
        self.body.is_none() && piece.len() <= SHORT_BYTES && self.is_eager
    }

    /// Sends the response headers and the first message, without waiting for flow-control credit.
    pub(crate) fn send_at_once(&mut self, piece: Bytes) -> Result<(), Failure> {
        self.begin(head(HeaderMap::with_capacity(1)))?;
        let body = self.body.as_mut().ok_or_else(|| gone(()))?;
        body.send_data(piece, false).map_err(gone)
    }

    /// Sends a buffer as fast as the client reads it. The buffer's memory stays reserved until it
    /// is written to the socket.
    pub(crate) async fn send(&mut self, mut piece: Bytes) -> Result<(), Failure> {
        if self.may_send_at_once(&piece) {
            return self.send_at_once(piece);
        }
        if self.body.is_none() {
            self.begin(head(HeaderMap::with_capacity(1)))?;
        }
        let is_short = piece.len() <= SHORT_BYTES;
        let body = self.body.as_mut().ok_or_else(|| gone(()))?;
        while !piece.is_empty() {
            body.reserve_capacity(piece.len());
            while body.capacity() == 0 {
                let room = poll_fn(|context| match body.poll_capacity(context) {
                    Poll::Ready(Some(Ok(_))) => self.stall.check(context, Poll::Ready(Ok(()))),
                    Poll::Ready(_) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                    Poll::Pending => self.stall.check(context, Poll::Pending),
                });
                if let Err(error) = room.await {
                    // Clients resume their watches after a reset with this code.
                    body.send_reset(Reason::INTERNAL_ERROR);
                    return Err(gone(error));
                }
            }
            let part = if is_short || body.capacity() >= piece.len() {
                std::mem::take(&mut piece)
            } else {
                piece.split_to(body.capacity())
            };
            body.send_data(part, false).map_err(gone)?;
        }
        Ok(())
    }

    /// Finishes the call with a status. If no message was sent, the status goes into the response
    /// headers.
    pub(crate) fn end(mut self, outcome: Result<(), Failure>) {
        // The client may be gone.
        let _ = match &mut self.body {
            // Reset the stream, because the client would mistake a status for the rest of the
            // partly sent message. The client's own deadline has passed too.
            Some(_) if self.is_inside_message => return self.reset(Reason::CANCEL),
            Some(body) => body.send_trailers(status(outcome)),
            None => (self.respond.send_response(head(status(outcome)), true)).map(drop),
        };
    }

    /// Finishes the body of a plain HTTP reply, without gRPC status trailers. Fails if the headers
    /// have not been sent.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        let body = self.body.as_mut().ok_or_else(|| gone(()))?;
        body.send_data(Bytes::new(), true).map_err(gone)
    }

    /// Aborts the call by resetting its stream.
    pub(crate) fn reset(mut self, reason: Reason) {
        self.respond.send_reset(reason);
    }
}

fn head(mut headers: HeaderMap) -> Response<()> {
    headers.insert(CONTENT_TYPE, const { HeaderValue::from_static(GRPC) });
    let mut head = Response::new(());
    *head.headers_mut() = headers;
    head
}

fn status(outcome: Result<(), Failure>) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(1);
    let Err(Failure { code, message }) = outcome else {
        headers.insert(STATUS, const { HeaderValue::from_static("0") });
        return headers;
    };
    headers.insert(STATUS, u16::from(code).into());
    if let Ok(text) = utf8_percent_encode(&message, ESCAPED).to_string().parse() {
        headers.insert("grpc-message", text);
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grpc_status_message_is_percent_encoded() {
        let status = status(Err(Failure::new(3, "100 %\nä")));
        let expected = ["3", "100 %25%0A%C3%A4"];
        assert_eq!([&status[STATUS], &status["grpc-message"]], expected);
    }
}
