//! Answers read requests and encodes the replies to writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use varve_engine::mvcc::{CommandResponse, Reply, View};
use varve_protocol::{
    Empty, LeaderResponse, LeaseListResponse, Request, RequestError, WireError, encode_error,
    encode_put_reply, encode_reply, opcode,
};
use varve_raft::{Auth, Replies};
use varve_types::{ApiError, Command, ResponseHeader};

use super::budget::Budget;
use super::flight::{InFlight, Load};
use super::inbox::{Delivery, Inbox, Maintained, Reads, Writes};
use super::ranges::{self, PausedRange};
use super::slow::ReadTimes;
use super::users::about_users;
use super::{OUT_KEPT, OUT_READ_LIMIT};
use crate::memory::NO_ROOM_FOR_REPLY;
use crate::metrics::add;
use crate::service::{Guarded, Service, first_in, history, space};

/// A batch of reads, answered one after the other.
pub(super) struct Work {
    reads: Reads,
    /// The number of answered requests, and the start of the next body.
    done: usize,
    body_start: usize,
    times: ReadTimes,
    /// The position of the request that took longest, and how long.
    slowest: (usize, Duration),
    pub(super) reply_bytes: usize,
    /// Released at the end of a poll, even if requests remain. They are answered from a
    /// newer view, and a client that does not read keeps no old pages in use.
    view: Option<Source>,
}

/// A batch of reads that are answered.
pub(super) struct Answered {
    pub(super) reads: Reads,
    pub(super) times: ReadTimes,
    /// The position of the one that took longest.
    pub(super) slowest: usize,
    pub(super) reply_bytes: usize,
}

struct Source {
    view: Arc<View>,
    header: ResponseHeader,
    /// See [`Guarded::auth`].
    auth: Option<Arc<Auth>>,
}

impl Source {
    fn new(service: &Guarded, view: Arc<View>, term: u64) -> Self {
        Self {
            header: service.header(view.revision(), term),
            auth: service.auth(),
            view,
        }
    }

    /// Returns why the client may not read this.
    fn refusal(
        &self,
        service: &Guarded,
        decoded: &Result<Request<'_>, RequestError>,
    ) -> Option<WireError> {
        let (auth, request) = (self.auth.as_deref()?, decoded.as_ref().ok()?);
        let checked = service.check(Some(auth), &self.view, &|check| request.needs(check));
        checked.err()
    }
}

impl Work {
    pub(super) fn new(
        service: &Guarded,
        reads: Reads,
        times: ReadTimes,
        view: Arc<View>,
        term: u64,
    ) -> Self {
        Self {
            reads,
            done: 0,
            body_start: 0,
            times,
            slowest: (0, Duration::ZERO),
            reply_bytes: 0,
            view: Some(Source::new(service, view, term)),
        }
    }

    /// Releases the view.
    pub(super) fn release(&mut self) {
        self.view = None;
    }

    /// Answers the next request, and returns its id and opcode. An incomplete range is added
    /// to `paused`, and a read that may take long to `long`.
    pub(super) fn step(
        &mut self,
        service: &Guarded,
        out: &mut Vec<u8>,
        budget: &mut Budget,
        (paused, long): (&mut VecDeque<PausedRange>, &mut VecDeque<LongRead>),
    ) -> (u64, u8) {
        let source = self
            .view
            .get_or_insert_with(|| Source::new(service, service.node.view(), service.term()));
        let (id, opcode, end) = self.reads.requests[self.done];
        let body = &self.reads.bodies[self.body_start..end];
        self.done += 1;
        self.body_start = end;
        let decoded = Request::decode(opcode, body);
        let units = match &decoded {
            Ok(Request::Range(range)) if range.range_end.is_empty() => Budget::KEY,
            _ => Budget::SCAN,
        };
        if let Some(refusal) = source.refusal(service, &decoded) {
            add(&service.metrics.failed, 1);
            encode_error(out, opcode, id, &refusal);
        } else {
            match decoded {
                Ok(Request::Range(range)) => {
                    let Source { view, header, .. } = source;
                    let answered = (id, self.times);
                    let rest = ranges::answer(service, out, view, answered, *header, &range);
                    if let Some(rest) = rest {
                        paused.push_back(rest);
                    }
                }
                Ok(request) if is_long(&request) => long.push_back(LongRead {
                    request: (id, opcode),
                    body: body.to_vec(),
                    times: self.times,
                }),
                decoded => answer_read(service, out, source, (id, opcode), decoded),
            }
        }
        let took = budget.charge(units);
        if took > self.slowest.1 {
            self.slowest = (self.done - 1, took);
        }
        if (opcode, units) == (opcode::RANGE, Budget::SCAN) {
            service.metrics.range_times.observe(took, 1);
        }
        (id, opcode)
    }

    /// Returns the batch and its duration once all requests are answered.
    pub(super) fn finished(&mut self, service: &Service) -> Option<(Answered, Duration)> {
        if self.done < self.reads.requests.len() {
            return None;
        }
        let took = self.times.started.elapsed();
        service.metrics.observe(&self.reads.kinds, took);
        let answered = Answered {
            reads: std::mem::take(&mut self.reads),
            times: self.times,
            slowest: self.slowest.0,
            reply_bytes: self.reply_bytes,
        };
        Some((answered, took))
    }
}

/// A read that may scan many keys or build a large reply in one step. It waits for one of
/// the node's places for such reads, and other requests do not wait for it.
pub(super) struct LongRead {
    request: (u64, u8),
    body: Vec<u8>,
    pub(super) times: ReadTimes,
}

impl LongRead {
    pub(super) fn request(&self) -> Result<Request<'_>, RequestError> {
        Request::decode(self.request.1, &self.body)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.body.len()
    }

    /// Answers the request from the newest view, and returns its id and opcode. The worker's
    /// other connections move to another thread meanwhile.
    pub(super) fn answer(&self, service: &Guarded, out: &mut Vec<u8>) -> (u64, u8) {
        let (_, opcode) = self.request;
        tokio::task::block_in_place(|| {
            let source = Source::new(service, service.node.view(), service.term());
            let decoded = Request::decode(opcode, &self.body);
            match source.refusal(service, &decoded) {
                Some(refusal) => encode_error(out, opcode, self.request.0, &refusal),
                None => answer_read(service, out, &source, self.request, decoded),
            }
        });
        self.request
    }
}

/// Returns whether the request belongs into a [`LongRead`]. Some engines scan all keys to
/// tell how much space they take.
fn is_long(request: &Request<'_>) -> bool {
    match request {
        Request::Txn(txn) => txn.names_ranges(),
        Request::Space(_) | Request::LeaseList(_) | Request::Leader(_) | Request::History(_) => {
            true
        }
        _ => false,
    }
}

/// Answers a read other than a range.
fn answer_read(
    service: &Guarded,
    out: &mut Vec<u8>,
    Source { view, header, .. }: &Source,
    (id, opcode): (u64, u8),
    decoded: Result<Request<'_>, RequestError>,
) {
    let result = match decoded {
        Ok(Request::Txn(txn)) => {
            let command = Command::Txn(txn.clone());
            if let Err(error) = service.check_reply(&command, || Arc::clone(view)) {
                add(&service.metrics.failed, 1);
                return encode_error(out, opcode, id, &error);
            }
            view.read_txn(&txn).map(|reply| {
                encode_reply(out, opcode, id, header, &reply);
            })
        }
        Ok(Request::Space(request)) => space(view, &request).map(|reply| {
            encode_reply(out, opcode, id, header, &reply);
        }),
        Ok(Request::History(request)) => history(view, &request).map(|reply| {
            encode_reply(out, opcode, id, header, &reply);
        }),
        Ok(Request::RevisionAt(request)) => match service.revision_at(view, request.time) {
            Ok(reply) => {
                encode_reply(out, opcode, id, header, &reply);
                Ok(())
            }
            Err(error) => {
                add(&service.metrics.failed, 1);
                return encode_error(out, opcode, id, &error);
            }
        },
        Ok(Request::LeaseList(_)) => match service.readable_leases(view) {
            Ok(ids) => return encode_reply(out, opcode, id, header, &LeaseListResponse { ids }),
            Err(error) => {
                add(&service.metrics.failed, 1);
                return encode_error(out, opcode, id, &error);
            }
        },
        Ok(Request::Leader(request)) => first_in(view, &request.name).map(|leader| match leader {
            Some(kv) => encode_reply(out, opcode, id, header, &LeaderResponse { kv }),
            None => encode_error(out, opcode, id, &ApiError::ElectionNoLeader.into()),
        }),
        Ok(Request::MemberList(_)) => {
            encode_reply(out, opcode, id, header, &service.members());
            Ok(())
        }
        Ok(Request::Alarm(request)) => {
            encode_reply(out, opcode, id, header, &service.alarms(&request));
            Ok(())
        }
        Ok(
            request @ (Request::AuthStatus(_)
            | Request::UserGet(_)
            | Request::UserList(_)
            | Request::RoleGet(_)
            | Request::RoleList(_)),
        ) => about_users(service, out, (id, header), &request),
        Ok(_) => {
            let error = WireError::internal("a queued request was modified");
            return encode_error(out, opcode, id, &error);
        }
        Err(error) => {
            add(&service.metrics.malformed, u64::from(error.api().is_none()));
            add(&service.metrics.failed, 1);
            return encode_error(out, opcode, id, &(&error).into());
        }
    };
    if let Err(error) = result {
        add(&service.metrics.failed, 1);
        encode_error(out, opcode, id, &service.wire_error(&error, view));
    }
}

/// Appends the same error for each request.
pub(super) fn refuse_all(
    service: &Service,
    out: &mut Vec<u8>,
    requests: impl Iterator<Item = (u64, u8)>,
    error: ApiError,
) {
    let error = WireError::from(error);
    for (id, opcode) in requests {
        add(&service.metrics.failed, 1);
        encode_error(out, opcode, id, &error);
    }
}

/// Returns whether the connection has memory for its output.
pub(super) type Fits<'f> = dyn FnMut(&[u8]) -> bool + 'f;

/// Appends the replies to a proposal. Some compactions are answered later, because their old revisions
/// are not removed yet. If `fits` says that a long reply has no room, the client learns that the write
/// was carried out.
pub(super) fn answer_writes(
    service: &Service,
    (inbox, in_flight): (&Arc<Inbox>, &InFlight),
    (out, fits): (&mut Vec<u8>, &mut Fits<'_>),
    writes: &Writes,
    answer: Replies,
) {
    let mut replies = answer.replies.into_iter();
    for (at, &(id, opcode)) in writes.requests.iter().enumerate() {
        match replies.next() {
            Some(reply) if reply.result.is_ok() && writes.physical.contains(&at) => {
                let header = service.header(reply.revision, answer.term);
                let _flight = in_flight.add(Load::one(0));
                let responder = inbox.responder(move |removed| {
                    Delivery::Maintained(Maintained {
                        request: (id, opcode),
                        outcome: removed.map(|()| header),
                        _flight,
                    })
                });
                service.node.await_compaction(responder);
            }
            Some(reply) => {
                let start = out.len();
                answer_write(service, out, (id, opcode), reply, answer.term);
                if out.len() - start > OUT_READ_LIMIT && !fits(out) {
                    add(&service.metrics.memory_refusals, 1);
                    out.truncate(start);
                    out.shrink_to(OUT_KEPT);
                    encode_error(out, opcode, id, &WireError::internal(NO_ROOM_FOR_REPLY));
                }
            }
            None => encode_error(
                out,
                opcode,
                id,
                &WireError::internal("the replica returned too few replies"),
            ),
        }
    }
}

/// Appends the reply to a finished compaction or defragmentation.
pub(super) fn answer_maintained(service: &Service, out: &mut Vec<u8>, done: Maintained) {
    let (id, opcode) = done.request;
    match done.outcome {
        Ok(header) => encode_reply(out, opcode, id, &header, &Empty),
        Err(error) => refuse_all(service, out, std::iter::once((id, opcode)), error),
    }
}

fn answer_write(
    service: &Service,
    out: &mut Vec<u8>,
    (id, opcode): (u64, u8),
    reply: Reply,
    term: u64,
) {
    let header = service.header(reply.revision, term);
    match reply.result {
        Ok(CommandResponse::Put(put)) if put.prev_kv.is_none() => {
            encode_put_reply(out, id, &header);
        }
        Ok(CommandResponse::Put(put)) => encode_reply(out, opcode, id, &header, &put),
        Ok(CommandResponse::DeleteRange(delete)) => {
            encode_reply(out, opcode, id, &header, &delete);
        }
        Ok(CommandResponse::Alarm(alarms)) => encode_reply(out, opcode, id, &header, &alarms),
        Ok(CommandResponse::Txn(txn)) => encode_reply(out, opcode, id, &header, &txn),
        Ok(CommandResponse::LeaseGrant(lease)) => encode_reply(out, opcode, id, &header, &lease),
        // If there are more keys, the leader deletes them next.
        Ok(
            CommandResponse::Compaction
            | CommandResponse::MemberAttributes
            | CommandResponse::Quota
            | CommandResponse::Auth
            | CommandResponse::LeaseEnd { .. },
        ) => encode_reply(out, opcode, id, &header, &Empty),
        Err(error) => {
            add(&service.metrics.failed, 1);
            let error = match error {
                ApiError::Compacted => WireError::compacted(service.node.view().compacted()),
                error => error.into(),
            };
            encode_error(out, opcode, id, &error);
        }
    }
}
