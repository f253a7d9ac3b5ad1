//! Takes memory for a connection from the budget that all clients share.
//!
//! If there is none left, a read or an unfinished request is refused. Events wait in the store.
//! Replies to writes cannot be refused, so the connection is closed if the client does not read
//! them.

use std::io;
use std::task::Context;

use varve_types::ApiError;

use super::Connection;
use super::limits::{OUT_HIGH_WATER, OUT_KEPT, SMALL};
use super::tag::RequestTag;
use crate::net::tls::BUFFER_BYTES;
use crate::telemetry::metrics::add;

/// Estimated memory overhead in bytes of an in-flight request, in addition to its body.
const REQUEST_BYTES: usize = 64;

impl Connection {
    /// Returns how much memory the connection holds.
    pub(super) fn held_bytes(&self) -> usize {
        let requests = self.in_flight.bytes + self.in_flight.requests * REQUEST_BYTES;
        let encrypted = if self.out.is_flushed { 0 } else { BUFFER_BYTES };
        let own = self.input.bytes.len() + self.out.bytes.len() + encrypted;
        own + requests + self.reads.held_bytes() + self.tasks.held_bytes()
    }

    /// Reserves memory for everything that is still buffered after a socket write. Fails if the
    /// connection must be closed, because the node has no memory for it or because the client makes
    /// no progress.
    pub(super) fn check_memory(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.memory.is_covered = self.memory.share.cover(self.held_bytes());
        let metrics = &self.service.metrics;
        if !self.memory.is_covered && self.out.unsent() > SMALL {
            add(&metrics.memory_refusals, 1);
            self.log_limited(format_args!(
                "closed, because {} bytes of replies are unread and --client-memory-mib is used up",
                self.out.unsent()
            ));
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        if self.memory.share.is_free() {
            self.memory.stall.stop();
            return Ok(());
        }
        if !self.memory.stall.poll_ended(context) {
            return Ok(());
        }
        let is_unfinished =
            self.input.filled > 0 && !self.input.held && self.in_flight.requests == 0;
        if self.service.memory.is_scarce()
            && self.memory.was_idle()
            && (self.out.unsent() > 0 || !self.out.is_flushed || is_unfinished)
        {
            add(&metrics.stalled, 1);
            self.log_limited(format_args!(
                "closed, because --client-memory-mib is scarce, and the client neither reads its \
                 replies nor finishes its request"
            ));
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.release_buffers();
        self.memory.is_covered = self.memory.share.cover(self.held_bytes());
        Ok(())
    }

    /// Returns whether more replies may be produced: the unsent output is small, or it is below
    /// the high-water mark and fits into the client memory budget.
    pub(super) fn has_room(&mut self) -> bool {
        let unsent = self.out.unsent();
        unsent < SMALL || (unsent < OUT_HIGH_WATER && self.memory.share.cover(self.held_bytes()))
    }

    /// Replaces the reply at offset `start` of the output buffer with an error if the node has no
    /// memory for it plus `sorted` bytes, which are buffered for the rest of a sorted range.
    /// Returns whether the reply was kept.
    pub(super) fn keep_reply(&mut self, start: usize, sorted: usize, request: RequestTag) -> bool {
        if self.out.bytes.len() - start + sorted < SMALL
            || self.memory.share.cover(self.held_bytes() + sorted)
        {
            return true;
        }
        add(&self.service.metrics.memory_refusals, 1);
        self.out.bytes.truncate(start);
        self.out.bytes.shrink_to(OUT_KEPT);
        self.refuse(request, ApiError::TooManyRequests);
        false
    }
}
