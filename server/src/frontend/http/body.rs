//! Bodies of requests and replies. A reply is either complete in memory, or streamed in chunks as
//! they are produced.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http_body_util::combinators::BoxBody;
use http_body_util::{Either, Full};
use hyper::body::{Body as HttpBody, Bytes, Frame};
use tokio::sync::mpsc;

use crate::api::Failure;
use crate::telemetry::metrics::Call;

/// Maximum number of chunks of a streamed response body that are queued for the client. The producing task
/// waits while the queue is full.
const WAITING_PIECES: usize = 2;

/// The body of a request, over any version of HTTP.
pub type Incoming = BoxBody<Bytes, std::io::Error>;

/// The body of a reply.
pub(crate) type Body = Either<Full<Bytes>, Pieces>;

/// The sender of the chunks of a streamed body. No chunk follows an error.
pub(crate) type Sender = mpsc::Sender<Result<Bytes, Failure>>;

/// The error with which a producer aborts its reply, so that the client does not consider it
/// complete.
#[derive(Debug, thiserror::Error)]
#[error("broke off a reply")]
pub(crate) struct BrokenOff;

/// A streamed response body. Each item is sent as one HTTP chunk.
pub(crate) struct Pieces {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Result<Bytes, Failure>>,
    /// Encodes an error as the final chunk of the response body. If it returns `None`, the body is aborted.
    last: fn(&Failure) -> Option<Bytes>,
    is_aborted: bool,
    /// The request's metrics tracker, which counts the request as running until the response body ends.
    pub(super) call: Option<Call>,
}

impl Pieces {
    /// Returns a streamed body, and the sender of its chunks. Dropping the sender completes the
    /// body. Sending fails once the client has disconnected.
    pub(crate) fn new() -> (Sender, Body) {
        let (sender, rest) = mpsc::channel(WAITING_PIECES);
        (sender, Self::body(None, rest, |_| None))
    }

    /// Returns a streamed body that yields the chunks from the given receiver.
    pub(crate) fn body(
        first: Option<Bytes>,
        rest: mpsc::Receiver<Result<Bytes, Failure>>,
        last: fn(&Failure) -> Option<Bytes>,
    ) -> Body {
        Either::Right(Self {
            first,
            rest,
            last,
            is_aborted: false,
            call: None,
        })
    }
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = BrokenOff;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        if self.is_aborted {
            return Poll::Ready(Some(Err(BrokenOff)));
        }
        let piece = match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => ready!(self.rest.poll_recv(context)),
        };
        let piece = match piece {
            Some(Err(failure)) => (self.last)(&failure),
            Some(Ok(piece)) => Some(piece),
            None => return Poll::Ready(None),
        };
        let Some(piece) = piece else {
            // Yield once, because the connection discards its buffered chunks when the body fails.
            // The last one may tell a watch where to resume.
            self.is_aborted = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        };
        if let Some(call) = &self.call {
            call.sent(piece.len());
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}
