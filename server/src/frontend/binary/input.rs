//! Reads the socket and splits the input into requests.
//!
//! The input buffer grows with the data that has arrived, not with the length that a frame
//! announces.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use varve_protocol::{FrameError, FrameHeader, Step, WireError, encode_connection_error};
use varve_types::ApiError;

use super::Connection;
use super::batches::Batches;
use super::limits::MAX_IN_FLIGHT_REPLY_BYTES;
use super::receive_buffer::{FIRST_SIZE, InputBuffer, USUAL_SIZE};
use super::tag::RequestTag;
use crate::telemetry::metrics::add;
use crate::tuning::CONNECTION_LINGER_TIMEOUT;

/// Maximum bytes that a connection reads and discards after a fatal error, while it waits for the client to
/// close.
const LINGER_BYTES: usize = 4 << 20;

impl Connection {
    /// Reads once from the socket and handles the received frames. The buffer has free
    /// space, because it holds no complete frame.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.input.bytes[self.input.filled..]);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        if read.is_pending() && self.in_flight.requests > 0 {
            self.departures.input_paused();
        }
        ready!(read)?;
        let count = buffer.filled().len();
        if count == 0 {
            self.ended = true;
            self.departures.input_ended();
            self.tasks.input_ended();
            if let Err(error) = self
                .input
                .decoder
                .finish(&self.input.bytes[..self.input.filled])
            {
                self.fail(&error);
            }
            return Poll::Ready(Ok(()));
        }
        self.departures.input_arrived();
        self.input.filled += count;
        self.memory.stall.moved(count);
        add(&self.service.metrics.own().received_bytes, count as u64);
        self.take_frames();
        Poll::Ready(Ok(()))
    }

    /// Handles all complete request frames in the input buffer.
    pub(super) fn take_frames(&mut self) {
        let mut batches = Batches::new(self.input.filled);
        let input = std::mem::take(&mut self.input.bytes);
        let mut start = 0;
        self.input.held = false;
        let needed = loop {
            if !self.queued.is_empty() || self.in_flight.reply_bytes >= MAX_IN_FLIGHT_REPLY_BYTES {
                self.input.held = true;
                break 0;
            }
            match self.input.decoder.step(&input[start..self.input.filled]) {
                Ok(Step::Frame(frame, length)) => {
                    (self.calls).received(&self.service.metrics, frame.header.opcode);
                    self.take_request(&frame, &mut batches, false);
                    self.began_frame_in_time = false;
                    start += length;
                }
                Ok(Step::TooLarge(header, length)) => {
                    self.refuse_unread(&header, ApiError::RequestTooLarge);
                    start += length;
                }
                Ok(Step::Skipped(length)) => start += length,
                Ok(Step::NeedMore(needed)) => break needed,
                Err(error) => {
                    self.fail(&error);
                    break 0;
                }
            }
        };
        self.calls.count_requests(&self.service.metrics);
        self.input.bytes = input;
        if start > 0 {
            self.slot.identified();
        }
        self.submit_batches(batches);
        self.keep_rest(start, needed);
    }

    /// Moves unread bytes to the front of the buffer and makes room for more. `needed` is the
    /// length of the next frame in bytes.
    fn keep_rest(&mut self, start: usize, needed: usize) {
        let size = self.input.bytes.len();
        let was_full = self.input.filled == size;
        self.input.bytes.copy_within(start..self.input.filled, 0);
        self.input.filled -= start;
        let wanted = (size * 2).min(needed.max(USUAL_SIZE));
        if was_full && wanted > size {
            if self.memory.share.cover(self.held_bytes() + wanted - size) {
                self.input.bytes.resize(wanted, 0);
            } else if self.input.filled == size && !self.input.held {
                self.refuse_unfinished();
            }
        } else if size > USUAL_SIZE && self.input.filled == 0 {
            self.input.bytes.truncate(USUAL_SIZE);
            self.input.bytes.shrink_to_fit();
        }
    }

    /// Rejects the partly received request in the buffer, because the node has no memory for the
    /// rest of it.
    fn refuse_unfinished(&mut self) {
        let InputBuffer { decoder, bytes, .. } = &mut self.input;
        if let Some(header) = decoder.skip_unfinished(bytes) {
            add(&self.service.metrics.memory_refusals, 1);
            self.refuse_unread(&header, ApiError::TooManyRequests);
            self.input.filled = 0;
        }
    }

    /// Rejects a request without buffering its body, which is skipped.
    fn refuse_unread(&mut self, header: &FrameHeader, error: ApiError) {
        self.calls.received(&self.service.metrics, header.opcode);
        self.calls.count_requests(&self.service.metrics);
        self.refuse(RequestTag::of(header), error);
    }

    /// Releases the buffer memory that earlier requests needed, if the connection is idle.
    pub(super) fn release_buffers(&mut self) {
        if self.input.filled == 0 && self.in_flight.requests == 0 {
            self.input.bytes = vec![0; FIRST_SIZE];
        }
    }

    /// Sends the error, and closes the connection once it is written.
    fn fail(&mut self, error: &FrameError) {
        self.failed = true;
        add(&self.service.metrics.malformed, 1);
        self.log_limited(format_args!("closing the connection: {error}"));
        encode_connection_error(&mut self.out.bytes, &WireError::from(error));
    }

    pub(super) fn log_limited(&self, what: fmt::Arguments<'_>) {
        if let Some(suppressed) = self.log_limit.pass() {
            let address = &self.service.origin().address;
            tracing::warn!(suppressed, "connection of {address}: {what}");
        }
    }

    /// Shuts down the sending side, and discards input for a limited time. Closing a socket with
    /// unread input resets the connection, and the client would lose the error reply.
    pub(super) async fn linger(&mut self) {
        let _ = self.stream.shutdown().await;
        let drain = async {
            let mut thrown = 0;
            let mut buffer = [0; 4096];
            while thrown < LINGER_BYTES {
                match self.stream.read(&mut buffer).await {
                    Ok(0) | Err(_) => break,
                    Ok(count) => thrown += count,
                }
            }
        };
        let _ = tokio::time::timeout(CONNECTION_LINGER_TIMEOUT, drain).await;
    }
}
