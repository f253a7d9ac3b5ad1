//! Decodes and checks received requests, and sorts them into batches, one set for each socket read.

use std::sync::Arc;
use std::time::Instant;

use varve_protocol::{Empty, Flags, Frame, Request, RequestError, WireError, encode_reply, opcode};
use varve_types::{ApiError, Command, RangeRequest};

use super::Connection;
use super::batches::{Batches, Unconfirmed, is_batched};
use super::inbox::Delivery;
use super::limits::LimitShare;
use super::tag::RequestTag;
use super::watches::WatchSet;
use crate::service::encoded;
use crate::telemetry::metrics::{Kind, add};
use crate::tuning::TOKEN_USE_INTERVAL;

impl Connection {
    /// Handles one request. An invalid request gets an error reply, and the connection stays open.
    /// `is_confirmed` means that this member has applied every permission change that was
    /// acknowledged before the request was sent.
    pub(super) fn take_request(&mut self, frame: &Frame<'_>, to: &mut Batches, is_confirmed: bool) {
        let header = &frame.header;
        let service = &self.service;
        if (header.opcode, header.flags) == (opcode::RANGE, Flags::NONE)
            && !RangeRequest::lacks_key(frame.body)
            && let Some(bits) = frame.body.first()
            && service.is_ready()
            && service.refusal(opcode::RANGE, frame.body).is_none()
        {
            // The request is decoded and authorized when it is answered.
            return match bits & 1 {
                0 => to.push_read(frame, Kind::Range, false),
                _ => to.push_read(frame, Kind::SerializableRange, true),
            };
        }
        let request = match Request::from_frame(frame) {
            Ok(request) => request,
            Err(error) => return self.refuse_malformed(RequestTag::of(header), &error),
        };
        let taken = if is_batched(header.opcode) {
            let is_too_late = service.is_draining() && !self.began_frame_in_time;
            let refusal = service.refusal_of(header.opcode, frame.body, is_too_late);
            let allowed = service.check_now(&|check| request.needs(check));
            // A request queues behind earlier deferred ones, so that writes keep their order and a
            // watch is created before it is canceled.
            let is_next = self.unconfirmed.is_empty()
                || matches!(request, Request::Hello(_) | Request::Ping(_));
            let is_sure =
                is_confirmed || (is_next && allowed.is_ok() && !service.must_confirm(&request));
            match refusal {
                None if !is_sure => return self.line_up(frame, &request, to),
                None => allowed.and_then(|()| self.sort_in(frame, &request, to)),
                Some(refusal) => Err(refusal),
            }
        } else {
            to.others[Kind::Other as usize] += 1;
            self.start_task(RequestTag::of(header), frame.body)
        };
        if let Err(error) = taken {
            if let Some(pending) = self.audit(&request) {
                pending.end(Some(&error));
            }
            self.refuse(RequestTag::of(header), error);
        }
    }

    /// Queues a request to be retried once this member has applied every acknowledged permission
    /// change. The required permission may have been granted through another member.
    fn line_up(&mut self, frame: &Frame<'_>, request: &Request<'_>, to: &mut Batches) {
        to.must_confirm |= self.unconfirmed.is_empty();
        let request = Unconfirmed {
            header: frame.header,
            body: frame.body.to_vec(),
            pending: self.audit(request),
            load: self.in_flight.add(1, frame.body.len(), 0),
        };
        self.unconfirmed.push(request);
    }

    /// Asks the leader to confirm that this member is up to date, on behalf of the requests that
    /// are queued for authorization.
    fn confirm(&self) {
        let service = self.service.clone();
        let inbox = Arc::clone(&self.inbox);
        let count = self.unconfirmed.len();
        tokio::spawn(async move {
            let confirmed = service.confirm_rights().await;
            inbox.deliver(LimitShare::default(), Delivery::Confirmed(count, confirmed));
        });
    }

    /// Retries the first `count` queued requests, without queuing them again. If `confirmed` is an
    /// error, all of them fail with it.
    pub(super) fn take_again(&mut self, count: usize, confirmed: Result<(), WireError>) {
        let mut line = std::mem::take(&mut self.unconfirmed);
        if confirmed.is_ok() {
            self.unconfirmed = line.split_off(count);
        }
        let mut batches = Batches::new(line.iter().map(|it| it.body.len()).sum());
        batches.must_confirm = !self.unconfirmed.is_empty();
        for request in line {
            self.in_flight.remove(request.load);
            let header = request.header;
            let body = &request.body[..];
            match (request.pending, &confirmed) {
                (Some(pending), Ok(())) => pending.forget(),
                (Some(pending), Err(error)) => pending.end(Some(error)),
                (None, _) => {}
            }
            match &confirmed {
                Ok(()) => self.take_request(&Frame { header, body }, &mut batches, true),
                Err(error) => self.refuse(RequestTag::of(&header), error.clone()),
            }
        }
        self.submit_batches(batches);
    }

    pub(super) fn refuse_malformed(&mut self, request: RequestTag, error: &RequestError) {
        if error.api().is_none() {
            add(&self.service.metrics.malformed, 1);
            self.log_limited(format_args!("refused a request: {error}"));
        }
        self.refuse(request, error);
    }

    /// Adds an authorized request to the batch for its type, or answers it directly.
    fn sort_in(
        &mut self,
        frame: &Frame<'_>,
        request: &Request<'_>,
        to: &mut Batches,
    ) -> Result<(), WireError> {
        let command = match request {
            Request::Put(put) => Command::Put(*put),
            Request::DeleteRange(delete) => Command::DeleteRange(*delete),
            Request::Compaction(compaction) => Command::Compaction(*compaction),
            Request::LeaseRevoke(revoke) => Command::LeaseRevoke(*revoke),
            Request::Txn(txn) if !txn.is_read_only() => Command::Txn(txn.clone()),
            Request::LeaseGrant(grant) => {
                let command = Command::LeaseGrant(self.service.complete_grant(grant));
                let completed = Frame {
                    header: frame.header,
                    body: &encoded(&command),
                };
                return self.push_write(&completed, request, &command, to);
            }
            Request::Txn(_) if frame.body.len() > self.service.limits.request_bytes => {
                return Err(ApiError::RequestTooLarge.into());
            }
            Request::Txn(txn) => {
                self.service.metrics.own().count_read_txn(txn);
                to.push_read(frame, Kind::Txn, txn.is_serializable());
                return Ok(());
            }
            Request::Range(range) if range.key.is_empty() => {
                return Err(ApiError::KeyNotProvided.into());
            }
            Request::Range(range) => {
                to.push_read(frame, Kind::Range, range.serializable);
                return Ok(());
            }
            _ => {
                self.answer_at_once(frame.header.request_id, request, to);
                return Ok(());
            }
        };
        self.push_write(frame, request, &command, to)
    }

    fn answer_at_once(&mut self, id: u64, request: &Request<'_>, to: &mut Batches) {
        let is_watch = matches!(request, Request::Watch(_));
        let kind = if is_watch { Kind::Watch } else { Kind::Other };
        to.others[kind as usize] += 1;
        let service = &self.service;
        let out = &mut self.out.bytes;
        match request {
            Request::LeaseKeepAlive(keep_alive) => {
                to.keep_alive_requests.push(id);
                to.keep_alive_leases.push(keep_alive.id);
            }
            Request::Hello(_) => {
                encode_reply(
                    out,
                    opcode::HELLO,
                    id,
                    &service.own_header(),
                    &service.hello(),
                );
            }
            Request::Ping(_) => encode_reply(out, opcode::PING, id, &service.own_header(), &Empty),
            Request::SnapshotCredit(credit) => self.tasks.add_credit(credit.snapshot, credit.bytes),
            Request::WaitCancel(cancel) => {
                self.tasks.cancel(cancel.request);
                if self.in_flight.requests > 0 {
                    self.departures
                        .cancel(cancel.request, to.writes.batches.len());
                }
            }
            _ => {
                let new = || WatchSet::new(service.clone(), Arc::clone(&self.inbox));
                self.watches.get_or_insert_with(new).take(id, request, out);
            }
        }
    }

    /// Proposes the writes, and starts the reads and the keep-alives.
    pub(super) fn submit_batches(&mut self, mut batches: Batches) {
        self.service.metrics.own().count_requests(&batches.others);
        if batches.must_confirm {
            self.confirm();
        }
        self.propose(&mut batches.writes);
        self.start_reads(batches.linearizable, false);
        self.start_reads(batches.local, true);
        if !batches.keep_alive_leases.is_empty() {
            self.renew(batches.keep_alive_requests, batches.keep_alive_leases);
        }
        // Extend the auth token's expiry, because the client needs the token to reconnect.
        if let Some((token, noted)) = &mut self.token
            && noted.elapsed() > TOKEN_USE_INTERVAL
        {
            *noted = Instant::now();
            self.service.note_use(token);
        }
    }
}
