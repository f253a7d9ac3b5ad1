//! Simulated clients of a distributed lock. Each holds a lease, queues for one lock, and writes as
//! the lock's owner, until it revokes its lease or stops renewing it.
//!
//! The lock is the usual recipe, which also elects leaders: each client creates a key with its
//! lease. The key with the lowest create revision owns the lock, and this revision is the owner's
//! token. The owner's writes have the condition that its key still has this create revision.
//!
//! [`super::promises`] checks:
//!
//! 1. A lease lives for the time to live that was confirmed to its holder, measured by the run's
//!    fastest clock. In profiles that never stop or cut off a single member, the lease also lives
//!    while its keep-alive is pending or refused.
//! 2. A lease without keep-alives expires soon after its time to live, as long as a leader serves.
//! 3. Only the first client in the queue can write with its token, and tokens never decrease.

use std::ops::ControlFlow;

use varve_engine::mvcc::{CommandResponse, View};
use varve_types::{
    ApiError, Command, Compare, CompareTarget, KeyRange, KeyValueRef, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::event::Event;
use super::inbox::Inbox;
use super::plan::Profile;
use super::promises::{GUARDED, LATE_US, Promises, QUEUE};
use super::requests;
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::consensus::leases::LeaseTime;
use crate::responder::{ReadView, Responder};

/// Mean interval in microseconds at which a simulated client renews its lease and sends its next request.
/// Several intervals fit into the shortest time to live.
const TURN_US: Micros = 200_000;

/// The longest that a lease may outlive its time to live under faults: 4 s for lost requests and
/// expiry proposals, and 3 s for long messages that delay the expiry.
const LATE_AFTER_FAULTS_US: Micros = 7 * SECOND;

/// A lock client's phase, which determines its next request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ClientPhase {
    #[default]
    Grant,
    Enqueue,
    /// The client waits until its key has the lowest create revision.
    Wait,
    /// The client owns the lock with this token.
    Own(i64),
    Revoke,
}

#[derive(Debug, Default)]
struct SimSession {
    /// The id of the session's lease, or 0 if it has none.
    lease: i64,
    /// The id of the member to which the session sends its keep-alives, until a keep-alive fails.
    member: u64,
    phase: ClientPhase,
    /// Whether the session waits for the answer to a request other than a keep-alive.
    is_waiting: bool,
}

/// A member's answer to a lock client.
#[derive(Debug)]
pub(super) struct MemberAnswer {
    session: usize,
    lease: i64,
    sent: Micros,
    result: SessionReply,
}

#[derive(Debug)]
enum SessionReply {
    Renewed(Result<LeaseTime, ApiError>),
    Written(Result<CommandResponse, ApiError>),
    Queue(Result<QueuePosition, ApiError>),
}

/// Create revisions of the first key in the queue and of the session's own key.
#[derive(Debug, Clone, Copy, Default)]
struct QueuePosition {
    first: Option<i64>,
    own: Option<i64>,
}

#[derive(Default)]
pub(super) struct Sessions {
    all: Vec<SimSession>,
    answers: Inbox<MemberAnswer>,
    pub(super) promises: Promises,
}

fn queue_key(lease: i64) -> Vec<u8> {
    [QUEUE, format!("{lease:016x}").as_bytes()].concat()
}

impl Sessions {
    /// Makes a lock client give up its lock: it revokes its lease, or stops renewing it.
    fn leave(&mut self, session: usize, revokes: bool) {
        let session = &mut self.all[session];
        match self.promises.leases.get_mut(&session.lease) {
            Some(promise) if revokes => {
                promise.is_revoked = true;
                session.phase = ClientPhase::Revoke;
            }
            _ => *session = SimSession::default(),
        }
    }

    /// Handles an answer. Fails if it violates a guarantee of the lease. Only `percent` of a time
    /// to live is guaranteed.
    fn take(&mut self, now: Micros, percent: u64, answer: MemberAnswer) -> Result<(), String> {
        let MemberAnswer {
            session,
            lease,
            sent,
            result,
        } = answer;
        let promises = &mut self.promises;
        let is_gone = match &result {
            SessionReply::Renewed(Ok(time)) => time.ttl == 0,
            SessionReply::Written(result) => matches!(result, Err(ApiError::LeaseNotFound)),
            _ => false,
        };
        if is_gone {
            promises.is_gone(lease, now)?;
        }
        let is_renewal = matches!(result, SessionReply::Renewed(_));
        if is_renewal && let Some(promise) = promises.leases.get_mut(&lease) {
            promise.open -= 1;
        }
        match &result {
            SessionReply::Written(Ok(CommandResponse::LeaseGrant(_))) => {
                promises.lives(lease, sent, percent)?;
                promises.answered(lease, now);
            }
            SessionReply::Renewed(renewed) => {
                if renewed.is_ok() && !is_gone {
                    promises.lives(lease, sent, percent)?;
                }
                promises.answered(lease, now);
            }
            _ => {}
        }
        let session = &mut self.all[session];
        if session.lease == lease {
            session.is_waiting &= is_renewal;
            match session.next_phase(result).filter(|_| !is_gone) {
                Some(phase) => session.phase = phase,
                None => *session = SimSession::default(),
            }
        }
        Ok(())
    }
}

impl SimSession {
    /// Returns the phase after an answer, or `None` if the session begins again.
    fn next_phase(&mut self, result: SessionReply) -> Option<ClientPhase> {
        match (self.phase, result) {
            (phase, SessionReply::Renewed(renewed)) => {
                if renewed.is_err() {
                    self.member = 0;
                }
                Some(phase)
            }
            (ClientPhase::Grant, SessionReply::Written(Ok(_))) => Some(ClientPhase::Enqueue),
            // It is unknown whether the lease exists.
            (ClientPhase::Grant, _) => None,
            (ClientPhase::Enqueue, SessionReply::Written(Ok(_))) => Some(ClientPhase::Wait),
            (ClientPhase::Wait, SessionReply::Queue(Ok(place))) => match place.own {
                Some(own) if place.first == Some(own) => Some(ClientPhase::Own(own)),
                own => own.map(|_| ClientPhase::Wait),
            },
            (ClientPhase::Own(_), SessionReply::Written(Ok(CommandResponse::Txn(txn))))
                if !txn.succeeded =>
            {
                None
            }
            (ClientPhase::Revoke, SessionReply::Written(Ok(_))) => None,
            (phase, _) => Some(phase),
        }
    }
}

impl World {
    pub(super) fn add_session(&mut self, number: usize) {
        self.sessions.all.push(SimSession::default());
        self.after_about(TURN_US, Event::Session(number));
    }

    /// Lets a session renew its lease and take its next step.
    pub(super) fn session(&mut self, number: usize) {
        self.after_about(TURN_US, Event::Session(number));
        let now = self.schedule.now();
        let promises = &mut self.sessions.promises;
        if self.is_closing {
            // The clients have stopped writing, so no answered write can show that a leader works.
            // Assume that one does, so that overdue leases are still detected.
            promises.served(now, self.invariants.terms_led());
        }
        let late_us = match self.plan.fault_us {
            0 => LATE_US,
            _ => LATE_AFTER_FAULTS_US,
        };
        let checked = promises.check_late(now, self.plan.drift_percent, late_us);
        self.require(checked);
        if self.is_closing {
            return;
        }
        let running = self.running();
        let member = self.sessions.all[number].member;
        let same = Some(member).filter(|member| running.contains(member));
        if let Some(member) = same.or_else(|| self.pick(&running)) {
            self.sessions.all[number].member = member;
            self.renew(number, member);
        }
        // The session's next request may go to a different member than its keep-alive did.
        if let Some(member) = self.pick(&running)
            && !self.sessions.all[number].is_waiting
        {
            self.advance(number, member);
        }
    }

    fn renew(&mut self, number: usize, member: u64) {
        let SimSession { lease, phase, .. } = self.sessions.all[number];
        let Some(promise) = self.sessions.promises.leases.get_mut(&lease) else {
            return;
        };
        if matches!(phase, ClientPhase::Grant | ClientPhase::Revoke) {
            return;
        }
        promise.open += 1;
        if self.plan.profile.keeps_leases() {
            let percent = 100 - self.plan.drift_percent;
            let promises = &mut self.sessions.promises;
            promises.asked(lease, self.schedule.now(), percent);
        }
        let answer = self.answer_to(number);
        self.with_node(member, |node| {
            let responder = Responder::new(move |times: Result<Vec<LeaseTime>, _>| {
                let time = times.map(|times| times.first().copied().unwrap_or_default());
                answer(SessionReply::Renewed(time));
            });
            node.handle.leases(vec![lease], true, responder);
        });
    }

    /// Returns the callback for the answer to the request that a lock client is sending.
    fn answer_to(&self, session: usize) -> impl FnOnce(SessionReply) + use<> {
        let answers = self.sessions.answers.clone();
        let sent = self.schedule.now();
        let lease = self.sessions.all[session].lease;
        move |result| {
            answers.push(MemberAnswer {
                session,
                lease,
                sent,
                result,
            });
        }
    }

    /// Sends the request that the lock client's current phase calls for.
    fn advance(&mut self, number: usize, member: u64) {
        let SimSession { lease, phase, .. } = self.sessions.all[number];
        let key = queue_key(lease);
        match phase {
            ClientPhase::Grant => {
                // In `BadLinks`, grant at least 2 s, as real nodes do. Members need more than a
                // second to notice an outage.
                let least = 1 + u64::from(self.plan.profile == Profile::BadLinks);
                let ttl = least + self.rng.below(3);
                let id = self.sessions.promises.begin(ttl * SECOND);
                self.sessions.all[number].lease = id;
                let ttl = ttl as i64;
                let grant = Command::LeaseGrant(LeaseGrantRequest { id, ttl });
                self.write(number, member, &grant);
            }
            ClientPhase::Enqueue => {
                let put = PutRequest {
                    lease,
                    ..PutRequest::new(&key, b"")
                };
                self.write(number, member, &put_if(&key, 0, put));
            }
            ClientPhase::Wait => self.look_at_queue(number, member),
            ClientPhase::Own(_) if self.rng.chance(15) => {
                let revokes = self.rng.chance(50);
                self.sessions.leave(number, revokes);
            }
            ClientPhase::Own(token) => {
                let value = token.to_be_bytes();
                let put = PutRequest::new(GUARDED, &value);
                self.write(number, member, &put_if(&key, token, put));
            }
            ClientPhase::Revoke => {
                let revoke = LeaseRevokeRequest { id: lease };
                self.write(number, member, &Command::LeaseRevoke(revoke));
            }
        }
    }

    fn write(&mut self, number: usize, member: u64, command: &Command<'_>) {
        self.sessions.all[number].is_waiting = true;
        let answer = self.answer_to(number);
        self.with_node(member, |node| {
            requests::propose(&node.handle, command, move |replies| {
                let reply = replies.and_then(|mut replies| replies.replies.remove(0).result);
                answer(SessionReply::Written(reply));
            });
        });
    }

    fn look_at_queue(&mut self, number: usize, member: u64) {
        self.sessions.all[number].is_waiting = true;
        let own = queue_key(self.sessions.all[number].lease);
        let answer = self.answer_to(number);
        self.with_node(member, |node| {
            node.handle
                .read(Responder::new(move |read: Result<ReadView, _>| {
                    answer(SessionReply::Queue(
                        read.and_then(|read| place(&read.view, &own)),
                    ));
                }));
        });
    }

    /// Takes the answers that the members gave to sessions.
    pub(super) fn take_session_answers(&mut self) {
        let now = self.schedule.now();
        let term = self.invariants.terms_led();
        // Only this share of a time to live is guaranteed, because a fast clock expires leases
        // early.
        let percent = 100 - self.plan.drift_percent;
        for answer in self.sessions.answers.take() {
            self.trace(|_| format!("{answer:?}"));
            if let SessionReply::Written(Ok(_)) = &answer.result {
                self.sessions.promises.served(now, term);
            }
            let checked = self.sessions.take(now, percent, answer);
            self.require(checked);
        }
    }
}

/// Returns the position of a client's key in the lock's queue.
fn place(view: &View, own: &[u8]) -> Result<QueuePosition, ApiError> {
    let mut place = QueuePosition::default();
    let end = KeyRange::prefix_end(QUEUE);
    let request = RangeRequest::new(QUEUE, &end);
    let visit = &mut |kv: KeyValueRef<'_>| {
        let create = kv.create_revision;
        place.first = Some(place.first.map_or(create, |first| first.min(create)));
        if kv.key == own {
            place.own = Some(create);
        }
        ControlFlow::Continue(())
    };
    // A session does not care why a member cannot read its store.
    view.range_with(&request, visit)
        .map_err(|_| ApiError::Corrupt)?;
    Ok(place)
}

/// Returns a transaction that executes `put` if `owner` has this create revision.
fn put_if<'a>(owner: &'a [u8], create: i64, put: PutRequest<'a>) -> Command<'a> {
    Command::Txn(TxnRequest {
        compare: vec![Compare::equal(owner, CompareTarget::Create(create))],
        success: vec![RequestOp::Put(put)],
        failure: Vec::new(),
    })
}
