//! The state of a connection. The other files of this folder add its methods.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use varve_client::tls::Stream;
use varve_protocol::{ErrorCode, WireError, encode_error};
use varve_types::ApiError;

use super::batches::Unconfirmed;
use super::calls::Calls;
use super::departures::Departures;
use super::inbox::{Inbox, Mail};
use super::limits::LimitShare;
use super::open_tasks::Tasks;
use super::output::ReplyBuffer;
use super::pending_reads::PendingReads;
use super::receive_buffer::InputBuffer;
use super::reservation::Reservation;
use super::tag::RequestTag;
use super::watches::WatchSet;
use crate::net::admission::Slot;
use crate::service::{Guarded, Patience, Peer, RunningBatch, Service};
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::add;
use crate::telemetry::slow_log::SlowRequest;

/// A client connection.
pub struct Connection {
    pub(super) service: Guarded,
    /// The auth token of this connection's last login, and when its expiry was last extended. It is kept
    /// alive because the client needs it to reconnect.
    pub(super) token: Option<(String, Instant)>,
    pub(super) stream: Stream,
    pub(super) slot: Slot,
    pub(super) inbox: Arc<Inbox>,
    /// A spare buffer that is swapped with the contents of the inbox, to reuse its memory.
    pub(super) mail: Mail,
    pub(super) input: InputBuffer,
    pub(super) in_flight: LimitShare,
    /// Batches of writes that cannot be proposed yet. No further input is taken meanwhile.
    pub(super) queued: VecDeque<RunningBatch>,
    pub(super) departures: Departures,
    /// Requests whose authorization is deferred until this member has applied every acknowledged change of
    /// users and roles.
    pub(super) unconfirmed: Vec<Unconfirmed>,
    pub(super) reads: PendingReads,
    pub(super) watches: Option<WatchSet>,
    pub(super) tasks: Tasks,
    pub(super) out: ReplyBuffer,
    pub(super) memory: Reservation,
    pub(super) calls: Calls,
    pub(super) log_limit: Arc<LogLimit>,
    /// A slow request whose reply is not sent yet.
    pub(super) slow: Option<Box<SlowRequest>>,
    /// Whether the first frame in the input began to arrive before the member stopped accepting requests.
    pub(super) began_frame_in_time: bool,
    /// The client has closed its side.
    pub(super) ended: bool,
    /// Whether the connection had a fatal error. It closes once its remaining output is sent.
    pub(super) failed: bool,
}

impl Connection {
    /// Creates the connection. The client acts as the user in its certificate until it
    /// authenticates as another user.
    pub fn new(
        service: &Arc<Service>,
        stream: Stream,
        slot: Slot,
        log_limit: Arc<LogLimit>,
        certificate_user: Option<String>,
    ) -> Self {
        Self {
            service: Guarded::for_peer(
                service,
                &Peer::of(&stream, certificate_user),
                Patience::Never,
            ),
            token: None,
            stream,
            slot,
            inbox: Arc::default(),
            mail: Mail::default(),
            input: InputBuffer::new(service.limits.request_bytes),
            in_flight: LimitShare::default(),
            queued: VecDeque::new(),
            departures: Departures::default(),
            unconfirmed: Vec::new(),
            reads: PendingReads::default(),
            watches: None,
            tasks: Tasks::default(),
            out: ReplyBuffer::default(),
            memory: Reservation::new(&service.memory),
            calls: Calls::default(),
            log_limit,
            slow: None,
            began_frame_in_time: false,
            ended: false,
            failed: false,
        }
    }

    /// Answers a request with an error.
    pub(super) fn refuse(&mut self, request: RequestTag, error: impl Into<WireError>) {
        add(&self.service.metrics.own().failed, 1);
        let mut error = error.into();
        if error.api() == Some(ApiError::NoSpace)
            && self.service.node.lacks_space()
            && self.service.sends_clients_away()
        {
            // The error code `ShuttingDown` makes clients retry at the next member. The write has
            // had no effect.
            let text = "the disk of this member is full: ask another member, or free some space";
            error = WireError::new(ErrorCode::ShuttingDown, text);
        }
        encode_error(&mut self.out.bytes, request.opcode, request.id, &error);
    }

    /// Holds a slow request's log entry until its reply is sent. An earlier entry that is still
    /// held is logged at once.
    pub(super) fn report(&mut self, line: Box<SlowRequest>) {
        if let Some(earlier) = self.slow.replace(line) {
            earlier.log(false);
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(slow) = &self.slow {
            slow.log(false);
        }
        self.inbox.close();
    }
}
