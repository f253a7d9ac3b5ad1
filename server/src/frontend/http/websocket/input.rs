//! Charges the input buffer of a WebSocket to the client memory budget.
//!
//! The decoder allocates capacity for a whole frame as soon as it knows the length, and keeps that
//! capacity. Its pages become resident only when they are written. So the charge follows the bytes
//! that have arrived, up to that capacity, and never shrinks.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use varve_types::ApiError;

use crate::memory::{Account, Charge, StallDetector};
use crate::service::Service;
use crate::telemetry::metrics::add;
use crate::tuning::HTTP_REQUEST_TIMEOUT;

/// Size in bytes up to which a WebSocket's input buffer is not charged to the memory budget.
const SMALL_BYTES: usize = 32 << 10;
/// Maximum bytes of one read from a WebSocket's connection. The cap keeps the unused part of a large input
/// buffer from becoming resident memory.
const READ_BYTES: usize = SMALL_BYTES / 2;
/// Size in bytes of the frame header of a client's ping or pong.
const CONTROL_HEAD_BYTES: usize = 6;

/// The input stream of a WebSocket, which charges its buffer to the client memory budget.
pub(super) struct Metered<R> {
    input: R,
    service: Arc<Service>,
    account: Arc<Account>,
    /// Total number of bytes received.
    arrived: usize,
    /// Number of bytes received since the last complete message.
    unfinished: usize,
    /// Limit for the bytes of an incomplete message.
    limit: usize,
    /// The memory reservation for a WebSocket's input buffer, and its permit from the budget for long-lived
    /// streams. `None` while the buffer is too small to be charged.
    large: Option<(Charge, Box<dyn Send>)>,
    stall: StallDetector,
    refusal: Option<ApiError>,
}

impl<R> Metered<R> {
    pub(super) fn new(
        input: R,
        service: &Arc<Service>,
        account: &Arc<Account>,
        message_bytes: usize,
    ) -> Self {
        Self {
            input,
            service: Arc::clone(service),
            account: Arc::clone(account),
            arrived: 0,
            unfinished: 0,
            // The limit is doubled, because the frame headers of a fragmented message count too.
            limit: 2 * message_bytes,
            large: None,
            stall: StallDetector::new(HTTP_REQUEST_TIMEOUT),
            refusal: None,
        }
    }

    /// Returns why reading has stopped. This is not reported as a read error, because the decoder
    /// would send nothing after one.
    pub(super) fn refusal(&self) -> Option<ApiError> {
        self.refusal
    }

    pub(super) fn has_begun(&self) -> bool {
        self.arrived > 0
    }

    pub(super) fn end_message(&mut self) {
        self.unfinished = 0;
    }

    /// Notes a ping or pong, which may come between the fragments of a message.
    pub(super) fn end_control_frame(&mut self, payload_bytes: usize) {
        self.unfinished = (self.unfinished).saturating_sub(CONTROL_HEAD_BYTES + payload_bytes);
    }

    pub(super) fn into_inner(self) -> R {
        self.input
    }

    /// Reserves memory for a buffer with `room` free bytes. Fails if no memory is available, or if
    /// the buffer has been large for a while and other clients need the memory.
    fn cover(&mut self, context: &mut Context<'_>, room: usize) -> Result<(), ApiError> {
        if self.unfinished > self.limit {
            return Err(ApiError::RequestTooLarge);
        }
        let memory = &self.service.memory;
        let written = (self.unfinished + room).min(self.arrived.saturating_add(READ_BYTES));
        let bytes = written.next_multiple_of(SMALL_BYTES);
        let held = self.large.as_ref().map(|(charge, _)| charge.bytes());
        if bytes > held.unwrap_or(SMALL_BYTES) {
            self.large = None;
            let charge = self.account.charge(bytes)?;
            self.large = Some((charge, Box::new(memory.admit_stream(bytes)?)));
        }
        if self.large.is_some() && self.stall.poll_ended(context) && memory.is_scarce() {
            add(&self.service.metrics.stalled, 1);
            return Err(ApiError::TooManyRequests);
        }
        Ok(())
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Metered<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        if let Err(refusal) = self.cover(context, room) {
            self.refusal = Some(refusal);
            return Poll::Pending;
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room.min(READ_BYTES)));
        ready!(Pin::new(&mut self.input).poll_read(context, &mut part))?;
        let count = part.filled().len();
        buffer.advance(count);
        self.arrived = self.arrived.saturating_add(count);
        self.unfinished += count;
        Poll::Ready(Ok(()))
    }
}
