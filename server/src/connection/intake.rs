//! Decodes received requests and collects them into batches, one per read of the socket.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use varve_protocol::{
    Empty, ErrorCode, Flags, Frame, FrameHeader, Request, RequestError, WireError, encode_error,
    encode_reply, opcode,
};
use varve_raft::Proposal;
use varve_types::{AlarmAction, ApiError, Command, MAX_REPLY_BYTES, RangeRequest};

use super::Connection;
use super::flight::Load;
use super::inbox::{Delivery, Maintained, Reads, ReadsDone, Unconfirmed, Writes, WritesDone};
use super::leases::Renewals;
use super::slow::ReadTimes;
use super::work::Work;
use crate::memory::Turn;
use crate::metrics::{Kind, Kinds, add};
use crate::service::Announcements;

/// A batch is proposed once it has this size, which is far below the log's limit.
const PROPOSAL_BYTES: usize = 1 << 20;

/// How many used batches a connection keeps for reuse.
const SPARES: usize = 2;
/// Largest batch that is kept. Idle connections should need little memory.
const SPARE_REQUESTS: usize = 256;
const SPARE_BYTES: usize = 8 << 10;

/// Used batches whose memory is reused.
#[derive(Default)]
pub(super) struct Spares {
    reads: Vec<Reads>,
    writes: Vec<Writes>,
}

impl Spares {
    pub(super) fn keep_reads(&mut self, mut reads: Reads) {
        if self.reads.len() < SPARES
            && reads.requests.capacity() <= SPARE_REQUESTS
            && reads.bodies.capacity() <= SPARE_BYTES
        {
            reads.clear();
            self.reads.push(reads);
        }
    }

    pub(super) fn keep_writes(&mut self, mut writes: Writes) {
        if self.writes.len() < SPARES && writes.requests.capacity() <= SPARE_REQUESTS {
            writes.clear();
            self.writes.push(writes);
        }
    }
}

type Preparation = Pin<Box<dyn Future<Output = Result<(), ApiError>> + Send>>;

/// A proposal that waits until the node is prepared for its large deletions, and has room for its
/// replies.
#[derive(Default)]
pub(super) struct Queued {
    proposal: Option<(Bytes, Writes)>,
    preparation: Option<Preparation>,
    turn: Turn,
}

impl Queued {
    pub(super) fn is_empty(&self) -> bool {
        self.proposal.is_none()
    }
}

/// The requests of one read of the socket.
#[derive(Default)]
pub(super) struct Batch {
    /// `[u32 length][u8 opcode][body]` for each write.
    commands: Vec<u8>,
    writes: Writes,
    announced: Announcements,
    /// Reads that must see every write that was acknowledged before.
    linearizable: Reads,
    /// Reads from the newest local state.
    local: Reads,
    renewals: Renewals,
    /// Requests that are answered immediately.
    immediate: Kinds,
    /// Bytes of input, which bounds the size of `commands`.
    input_bytes: usize,
}

impl Batch {
    /// Creates a batch for `input_bytes` bytes of input.
    pub(super) fn new(spares: &mut Spares, input_bytes: usize) -> Self {
        Self {
            writes: spares.writes.pop().unwrap_or_default(),
            linearizable: spares.reads.pop().unwrap_or_default(),
            input_bytes,
            ..Self::default()
        }
    }

    /// Returns whether the writes should be proposed now.
    pub(super) fn is_full(&self) -> bool {
        self.commands.len() >= PROPOSAL_BYTES
    }

    /// Returns the upper bound for keys and values in the replies.
    pub(super) fn reply_bytes(&self) -> usize {
        self.writes.reply_bytes
    }

    /// Adds a write. `sender` is the command that begins the proposal.
    fn push_write(
        &mut self,
        sender: &[u8],
        (header, kind): (&FrameHeader, Kind),
        body: &[u8],
        reply_bytes: usize,
    ) {
        // The decoder limits a body to far less than 4 GiB.
        let length = body.len() as u32 + 1;
        if self.commands.is_empty() {
            self.commands.reserve(sender.len() + self.input_bytes);
            self.commands.extend_from_slice(sender);
        }
        self.commands.extend_from_slice(&length.to_le_bytes());
        self.commands.push(header.opcode);
        self.commands.extend_from_slice(body);
        self.writes
            .requests
            .push((header.request_id, header.opcode));
        self.writes.bytes += body.len();
        self.writes.reply_bytes += reply_bytes;
        self.writes.kinds[kind as usize] += 1;
    }

    fn push_read(&mut self, header: &FrameHeader, kind: Kind, body: &[u8], view: Consistency) {
        let reads = match view {
            Consistency::Local => &mut self.local,
            Consistency::Linearizable => &mut self.linearizable,
        };
        reads.bodies.extend_from_slice(body);
        reads
            .requests
            .push((header.request_id, header.opcode, reads.bodies.len()));
        reads.kinds[kind as usize] += 1;
    }
}

/// The view that answers a read.
#[derive(Clone, Copy)]
enum Consistency {
    /// This member's newest one.
    Local,
    /// One that a quorum has confirmed.
    Linearizable,
}

/// Returns the view that answers a request, or `None` if it needs none.
fn read_of(request: &Request<'_>) -> Option<Consistency> {
    match request {
        Request::Alarm(_)
        | Request::LeaseList(_)
        | Request::Leader(_)
        | Request::History(_)
        | Request::RevisionAt(_)
        | Request::AuthStatus(_)
        | Request::UserGet(_)
        | Request::UserList(_)
        | Request::RoleGet(_)
        | Request::RoleList(_) => Some(Consistency::Linearizable),
        Request::MemberList(list) if list.linearizable => Some(Consistency::Linearizable),
        Request::MemberList(_) | Request::Space(_) => Some(Consistency::Local),
        _ => None,
    }
}

impl Connection {
    /// Takes one request. An invalid request gets an error reply, and the connection
    /// continues.
    pub(super) fn take_request(&mut self, frame: &Frame<'_>, batch: &mut Batch) {
        self.take_once(frame, batch, false);
    }

    /// Takes one request. `is_confirmed` says that this member knows every change of permissions that
    /// was acknowledged before the request was sent.
    fn take_once(&mut self, frame: &Frame<'_>, batch: &mut Batch, is_confirmed: bool) {
        self.note_request(frame, is_confirmed);
        let FrameHeader {
            opcode, request_id, ..
        } = frame.header;
        if let Some(error) = self.service.refusal(opcode, frame.body) {
            add(&self.service.metrics.failed, 1);
            return encode_error(&mut self.out.bytes, opcode, request_id, &error);
        }
        if opcode == opcode::RANGE
            && frame.header.flags == Flags::NONE
            && !RangeRequest::lacks_key(frame.body)
            && let Some(bits) = frame.body.first()
        {
            // The request is decoded and checked when it is answered. Only a missing key is
            // reported now, without waiting for a quorum, as in etcd.
            let (kind, view) = match bits & 1 {
                0 => (Kind::Range, Consistency::Linearizable),
                _ if !is_confirmed && !self.service.has_known_rights() => {
                    return self.confirm(frame);
                }
                _ => (Kind::SerializableRange, Consistency::Local),
            };
            return batch.push_read(&frame.header, kind, frame.body, view);
        }
        let taken = match Request::from_frame(frame) {
            Ok(request) => match self.service.check_now(&|check| request.needs(check)) {
                _ if !is_confirmed && self.service.must_confirm(&request) => {
                    return self.confirm(frame);
                }
                Ok(()) => self.sort_in(&frame.header, &request, frame.body, batch),
                Err(_) if !is_confirmed => return self.confirm(frame),
                Err(error) => Err(error),
            },
            Err(error) => {
                self.note_malformed(&error);
                Err((&error).into())
            }
        };
        if let Err(error) = taken {
            add(&self.service.metrics.failed, 1);
            encode_error(&mut self.out.bytes, opcode, request_id, &error);
        }
    }

    /// Takes a request again once this member knows every acknowledged change of permissions. Another
    /// member may have granted what the request needs.
    fn confirm(&mut self, frame: &Frame<'_>) {
        let request = Unconfirmed {
            header: frame.header,
            body: frame.body.to_vec(),
            flight: self.in_flight.add(Load::one(frame.body.len())),
        };
        let (service, inbox) = (Arc::clone(self.service.service()), Arc::clone(&self.inbox));
        tokio::spawn(async move {
            let confirmed = service.confirm_rights().await;
            inbox.deliver(Delivery::Confirmed(request, confirmed));
        });
    }

    /// Takes a request for the last time.
    pub(super) fn take_again(&mut self, request: Unconfirmed, confirmed: Result<(), WireError>) {
        let Unconfirmed {
            header,
            body,
            flight,
        } = request;
        drop(flight);
        let error = match confirmed {
            // Only one proposal can wait for room.
            Ok(()) if !self.queued.is_empty() => ApiError::TooManyRequests.into(),
            Ok(()) => {
                let mut batch = Batch::new(&mut self.spares, body.len());
                let frame = Frame {
                    header,
                    body: &body,
                };
                self.take_once(&frame, &mut batch, true);
                return self.hand_over(batch);
            }
            Err(error) => error,
        };
        add(&self.service.metrics.failed, 1);
        encode_error(
            &mut self.out.bytes,
            header.opcode,
            header.request_id,
            &error,
        );
    }

    fn note_malformed(&self, error: &RequestError) {
        if error.api().is_some() {
            return;
        }
        add(&self.service.metrics.malformed, 1);
        self.log_limited(format_args!("refused a request: {error}"));
    }

    /// Checks a write and adds it to the batch.
    fn push_write(
        &self,
        (header, kind): (&FrameHeader, Kind),
        command: &Command<'_>,
        body: &[u8],
        batch: &mut Batch,
    ) -> Result<(), WireError> {
        let replies = self.service.check_write(command, body)?;
        if batch.writes.requests.is_empty() {
            batch.writes.subject.set_command(command);
        }
        self.service.announce(command, &mut batch.announced);
        let sender = self.service.sender().unwrap_or_default();
        batch.push_write(sender, (header, kind), body, replies);
        Ok(())
    }

    fn sort_in(
        &mut self,
        header: &FrameHeader,
        request: &Request<'_>,
        body: &[u8],
        batch: &mut Batch,
    ) -> Result<(), WireError> {
        let other = (header, Kind::Other);
        match request {
            Request::Put(put) => {
                self.push_write((header, Kind::Put), &Command::Put(*put), body, batch)
            }
            Request::DeleteRange(delete) => {
                let kind = (header, Kind::DeleteRange);
                self.push_write(kind, &Command::DeleteRange(*delete), body, batch)
            }
            Request::Compaction(compaction) => {
                let (at, kind) = (batch.writes.requests.len(), (header, Kind::Compaction));
                self.push_write(kind, &Command::Compaction(*compaction), body, batch)?;
                if compaction.physical {
                    batch.writes.physical.push(at);
                }
                Ok(())
            }
            Request::Alarm(alarm) if alarm.action != AlarmAction::Get => {
                self.push_write(other, &Command::Alarm(*alarm), body, batch)
            }
            Request::Txn(txn) => {
                let (read_only, local) = (txn.is_read_only(), txn.is_serializable());
                let (kind, command) = ((header, Kind::Txn), Command::Txn(txn.clone()));
                if !read_only {
                    return self.push_write(kind, &command, body, batch);
                }
                self.service.check_command(&command, body)?;
                let view = match local {
                    true => Consistency::Local,
                    false => Consistency::Linearizable,
                };
                batch.push_read(header, Kind::Txn, body, view);
                Ok(())
            }
            Request::LeaseGrant(grant) => {
                let command = Command::LeaseGrant(self.service.complete_grant(grant));
                let mut body = Vec::new();
                command.encode_body(&mut body);
                self.push_write(other, &command, &body, batch)
            }
            Request::LeaseRevoke(revoke) => {
                self.push_write(other, &Command::LeaseRevoke(*revoke), body, batch)
            }
            Request::LeaseKeepAlive(renewal) => {
                batch.immediate[Kind::Other as usize] += 1;
                batch.renewals.push((header.request_id, renewal.id));
                Ok(())
            }
            Request::Range(range) if range.key.is_empty() => Err(ApiError::KeyNotProvided.into()),
            request => match read_of(request) {
                Some(view) => {
                    batch.push_read(header, Kind::Other, body, view);
                    Ok(())
                }
                None => self.answer_at_once(header, request, batch),
            },
        }
    }

    fn answer_at_once(
        &mut self,
        header: &FrameHeader,
        request: &Request<'_>,
        batch: &mut Batch,
    ) -> Result<(), WireError> {
        let id = header.request_id;
        batch.immediate[match request {
            Request::Watch(_) => Kind::Watch,
            _ => Kind::Other,
        } as usize] += 1;
        match request {
            Request::LeaseTimeToLive(request) => self.ask_time_to_live(id, *request),
            Request::Watch(watch) => {
                let (out, watches) = self.watches();
                watches.create(id, watch, out);
            }
            Request::WatchCancel(cancel) => {
                let (out, watches) = self.watches();
                watches.cancel(cancel.watch, out);
            }
            Request::WatchCredit(credit) => self.watches().1.credit(credit.watch, credit.bytes),
            Request::WatchProgress(_) => {
                let (out, watches) = self.watches();
                watches.ask_progress(id, out);
            }
            Request::Defragment(_) => self.defragment((id, header.opcode)),
            Request::Snapshot(full) => self.open_snapshot(header, full.credit, None)?,
            Request::SnapshotSince(since) => {
                self.open_snapshot(header, since.credit, Some(since.base))?;
            }
            Request::SnapshotCredit(credit) => {
                if let Some(snapshot) = &mut self.streams.snapshot {
                    snapshot.add_credit(credit.snapshot, credit.bytes);
                }
            }
            Request::Lock(_)
            | Request::Unlock(_)
            | Request::Campaign(_)
            | Request::Observe(_)
            | Request::Proclaim(_)
            | Request::Resign(_)
            | Request::WaitCancel(_) => self.coordinate(id, request)?,
            Request::AuthChange(_) | Request::Authenticate(_) => self.administer(id, request)?,
            Request::MemberAdd(_)
            | Request::MemberRemove(_)
            | Request::MemberUpdate(_)
            | Request::MemberPromote(_)
            | Request::MoveLeader(_) => self.change_members(id, request)?,
            _ => {
                let view = self.service.node.view();
                let reply_header = self.service.header(view.revision(), self.service.term());
                let (out, service) = (&mut self.out.bytes, &self.service);
                match request {
                    Request::Hello(_) => {
                        encode_reply(out, opcode::HELLO, id, &reply_header, &service.hello());
                    }
                    Request::Ping(_) => encode_reply(out, opcode::PING, id, &reply_header, &Empty),
                    Request::Status(_) => {
                        encode_reply(out, opcode::STATUS, id, &reply_header, &service.status());
                    }
                    Request::HashKv(hash) => {
                        let reply = service.hash_kv(&view, hash);
                        let reply = reply.map_err(|error| service.wire_error(&error, &view))?;
                        encode_reply(out, opcode::HASH_KV, id, &reply_header, &reply);
                    }
                    _ => {
                        return Err(WireError::new(
                            ErrorCode::UnknownOpcode,
                            format!("opcode {} is not served on the client port", header.opcode),
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts a defragmentation for the request with this id and opcode.
    fn defragment(&mut self, request: (u64, u8)) {
        let revision = self.service.node.view().revision();
        let header = self.service.header(revision, self.service.term());
        let _flight = self.in_flight.add(Load::one(0));
        let responder = self.inbox.responder(move |done| {
            Delivery::Maintained(Maintained {
                request,
                outcome: done.map(|()| header),
                _flight,
            })
        });
        self.service.node.defragment(responder);
    }

    /// Proposes the writes and starts the reads of a batch.
    pub(super) fn hand_over(&mut self, batch: Batch) {
        let started = Instant::now();
        let service = self.service.clone();
        let metrics = &service.metrics;
        metrics.count_requests(&batch.immediate);
        let Batch {
            commands,
            mut writes,
            announced,
            linearizable,
            mut local,
            renewals,
            ..
        } = batch;
        if !renewals.is_empty() {
            self.renew(renewals);
        }
        if !writes.requests.is_empty() {
            metrics.count_requests(&writes.kinds);
            writes.flight = Some(self.in_flight.add(Load {
                requests: writes.requests.len(),
                bytes: writes.bytes,
                reply_bytes: writes.reply_bytes,
            }));
            if announced.is_empty() {
                self.propose(Bytes::from(commands), writes);
            } else {
                self.queued.preparation = Some(Box::pin(service.prepare(announced)));
                self.queued.proposal = Some((Bytes::from(commands), writes));
            }
        } else {
            self.spares.keep_writes(writes);
        }
        if !linearizable.requests.is_empty() {
            metrics.count_requests(&linearizable.kinds);
            add(&metrics.read_batches, 1);
            let mut reads = linearizable;
            reads.flight = Some(self.in_flight.add(reads.load()));
            service.node.read(self.inbox.responder(move |outcome| {
                Delivery::Reads(ReadsDone {
                    reads,
                    started,
                    outcome,
                })
            }));
        } else {
            self.spares.keep_reads(linearizable);
        }
        if !local.requests.is_empty() {
            metrics.count_requests(&local.kinds);
            local.flight = Some(self.in_flight.add(local.load()));
            let (view, term) = (service.node.view(), service.term());
            let times = ReadTimes {
                started,
                ready: started,
            };
            let work = Work::new(&service, local, times, view, term);
            self.reads.batches.push_back(work);
        }
    }

    /// Proposes commands. If their replies may be larger than the room that the node has
    /// left, they wait for it, and no further input is taken.
    fn propose(&mut self, commands: Bytes, mut writes: Writes) {
        let service = &self.service;
        if writes.reply_bytes > 0 {
            let line = match writes.reply_bytes {
                MAX_REPLY_BYTES.. => &service.memory.large_replies,
                _ => &service.memory.small_replies,
            };
            let kib = writes.reply_bytes.div_ceil(1024);
            writes.room = self.queued.turn.take(line, kib);
            if writes.room.is_none() {
                self.queued.proposal = Some((commands, writes));
                return;
            }
        }
        add(&service.metrics.proposals, 1);
        let count = writes.requests.len();
        add(&service.metrics.proposed_commands, count as u64);
        let senders = usize::from(service.sender().is_some());
        let (started, reply_bytes) = (Instant::now(), writes.reply_bytes);
        service.submit(Proposal {
            commands,
            // One read of the socket holds far fewer requests.
            count: (senders + count) as u32,
            reply_bytes,
            responder: self.inbox.responder(move |outcome| {
                Delivery::Writes(WritesDone {
                    writes,
                    started,
                    outcome,
                })
            }),
        });
    }

    /// Continues with the commands that waited, or refuses them if the preparation failed or there
    /// was no room for too long. Returns whether it did either.
    pub(super) fn poll_queued(&mut self, context: &mut Context<'_>) -> bool {
        let outcome = if let Some(preparation) = &mut self.queued.preparation {
            let Poll::Ready(outcome) = preparation.as_mut().poll(context) else {
                return false;
            };
            self.queued.preparation = None;
            outcome
        } else if !self.queued.turn.poll(context) {
            return false;
        } else if self.queued.turn.is_reached() {
            Ok(())
        } else {
            add(&self.service.metrics.memory_refusals, 1);
            Err(ApiError::TooManyRequests)
        };
        match (self.queued.proposal.take(), outcome) {
            (Some((commands, writes)), Ok(())) => self.propose(commands, writes),
            (Some((_, writes)), Err(error)) => {
                self.inbox.deliver(Delivery::Writes(WritesDone {
                    writes,
                    started: Instant::now(),
                    outcome: Err(error),
                }));
            }
            (None, _) => {}
        }
        true
    }
}
