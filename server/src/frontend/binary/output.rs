//! The output buffer, which holds a connection's replies until they are written to the socket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::AsyncWrite;
use varve_client::tls::Stream;
use varve_engine::mvcc::CommandResponse;
use varve_protocol::{Empty, encode_put_reply, encode_reply};

use super::limits::{OUT_HIGH_WATER, OUT_KEPT};
use super::tag::RequestTag;
use crate::service::WriteOutcome;

/// Encoded replies that are not sent yet.
pub(super) struct ReplyBuffer {
    pub(super) bytes: Vec<u8>,
    /// Number of buffered bytes that were written to the socket.
    sent: usize,
    /// Whether the stream has no buffered output. Only TLS ever buffers any.
    pub(super) is_flushed: bool,
}

impl Default for ReplyBuffer {
    fn default() -> Self {
        Self {
            bytes: Vec::new(),
            sent: 0,
            is_flushed: true,
        }
    }
}

impl ReplyBuffer {
    /// Returns how many bytes are not sent yet.
    pub(super) fn unsent(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Returns the buffer length at which `room` bytes would be unsent.
    pub(super) fn length_with(&self, room: usize) -> usize {
        self.sent + room
    }

    /// Appends encoded replies. Large ones are not copied if no other output precedes them.
    pub(super) fn append(&mut self, mut frames: Vec<u8>) {
        if self.bytes.is_empty() && frames.len() > OUT_KEPT {
            self.bytes = frames;
        } else {
            self.bytes.append(&mut frames);
        }
    }

    pub(super) fn is_sent(&self) -> bool {
        self.unsent() == 0 && self.is_flushed
    }

    /// Writes as much as the socket accepts. Returns the number of bytes written.
    pub(super) fn poll_write(
        &mut self,
        stream: &mut Stream,
        context: &mut Context<'_>,
    ) -> io::Result<usize> {
        let before = self.sent;
        while self.sent < self.bytes.len() {
            let rest = &self.bytes[self.sent..];
            match Pin::new(&mut *stream).poll_write(context, rest)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(count) => self.sent += count,
                Poll::Pending => break,
            }
        }
        let written = self.sent - before;
        self.is_flushed = Pin::new(stream).poll_flush(context)?.is_ready();
        if self.unsent() == 0 {
            self.sent = 0;
            self.bytes.clear();
            self.bytes.shrink_to(OUT_KEPT);
        } else if self.sent > OUT_HIGH_WATER.max(self.bytes.len() / 2) {
            self.bytes.drain(..self.sent);
            self.bytes.shrink_to(OUT_HIGH_WATER);
            self.sent = 0;
        }
        Ok(written)
    }
}

/// Appends the reply to a command.
#[inline]
pub(super) fn encode_outcome(out: &mut Vec<u8>, request: RequestTag, outcome: &WriteOutcome) {
    let RequestTag { id, opcode } = request;
    let header = &outcome.header;
    match &outcome.response {
        CommandResponse::Put(put) if put.prev_kv.is_none() => encode_put_reply(out, id, header),
        CommandResponse::Put(put) => encode_reply(out, opcode, id, header, put),
        CommandResponse::DeleteRange(delete) => encode_reply(out, opcode, id, header, delete),
        CommandResponse::Txn(txn) => encode_reply(out, opcode, id, header, txn),
        CommandResponse::LeaseGrant(lease) => encode_reply(out, opcode, id, header, lease),
        // The remaining commands have an empty reply. That includes a lease revocation, whose
        // remaining keys the leader deletes afterwards.
        _ => encode_reply(out, opcode, id, header, &Empty),
    }
}
