//! Leases in a cluster: the leader decides by its own clock when a lease expires.
//!
//! The log holds the grants, revocations and expiries of leases, but no times and no keep-alives.
//! Each member keeps the deadlines in memory, in ticks of its own monotonic clock, so wall clocks
//! do not matter. This clock stands still while the machine is suspended, so a lease whose holder
//! could not renew it meanwhile does not expire when the machine resumes. Two rules make a lease
//! survive a change of leader without expiring early:
//!
//! 1. A keep-alive is acknowledged only once a quorum has noted it, in the leader's term. So a
//!    deposed leader cannot renew anything.
//! 2. A leader that has not set a lease's deadline itself asks a quorum for the deadline before it
//!    expires the lease. The latest deadline counts, because one member of every quorum noted the
//!    last keep-alive. If too few members know one, the lease gets its full time from the election
//!    on.
//!
//! A member that has restarted, got a snapshot or seen the members change does not know the
//! deadlines. It fetches them from the leader, because otherwise each rolling restart would reset
//! all leases to their full time to live: see [`relearning`].
//!
//! A keep-alive renews its lease when it arrives at the leader, and keeps renewing it while it
//! waits there. So no lease expires because the leader is slow to answer. Leases also do not age
//! while there is no quorum: see [`clock`].

mod clock;
mod expiry;
mod inquiry;
mod message;
mod relearning;
mod table;

use std::collections::{BTreeMap, HashSet};

use varve_engine::mutations::{Mutation, is_on};
use varve_engine::mvcc::LeaseChange;
use varve_types::{ApiError, DecodeError, opcode};

use super::raft_node::{RaftNode, Settings};
use crate::log::entry;
use crate::responder::Responder;
use crate::tuning::MAX_LEASE_REQUESTS;
use clock::LeaseClock;
use inquiry::Inquiry;
use message::{LeaseMessage, Tag};
use relearning::Relearning;
use table::TickUnits;

pub(super) use message::KINDS;
pub use message::LeaseTime;
#[cfg(test)]
pub(crate) use message::describe;
pub(crate) use table::LeaseTable;

/// A client's keep-alive or time-to-live request. The reply has a time for each id.
pub(crate) struct LeaseRequest {
    /// Whether the request is a keep-alive, which resets the leases to their full time to live.
    pub(crate) renew: bool,
    pub(crate) ids: Vec<i64>,
    pub(crate) responder: Responder<Vec<LeaseTime>>,
}

/// The purpose of a lease request to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A client asks for a lower bound of the leases' remaining time.
    TimeToLive = 0,
    /// A client sends a keep-alive, which resets the leases to their full time to live.
    Renewal = 1,
    /// A member asks for an upper bound of the leases' remaining time: see [`relearning`].
    Deadline = 2,
}

/// A lease request that this leader has to answer.
struct Question {
    from: u64,
    number: u64,
    purpose: Purpose,
    ids: Vec<i64>,
    /// The log index that the leader must have applied before it answers this lease request. Otherwise it
    /// could miss a lease that the client already knows.
    index: u64,
}

impl Question {
    fn new(raft: &RaftNode, from: u64, number: u64, purpose: Purpose, ids: Vec<i64>) -> Self {
        Self {
            from,
            number,
            purpose,
            ids,
            index: raft.read_index(),
        }
    }

    /// If this is a keep-alive, renews its leases at this leader, except those whose expiry is
    /// already decided.
    fn keep_alive(&self, table: &mut LeaseTable, now: u64, term: u64) {
        if self.purpose == Purpose::Renewal && !is_on(Mutation::WaitingRenewalIgnored) {
            table.keep_alive(&self.ids, now, term);
        }
    }
}

/// A batch of keep-alives that a quorum must record before they are acknowledged to the clients.
struct KeepAliveRound {
    tag: Tag,
    renewed: Vec<i64>,
    noted_by: HashSet<u64>,
    sent_at: u64,
    /// The leader's replies that wait until a quorum has recorded this batch of lease keep-alives. Each has
    /// the requesting member's id, its request number, and the leases' remaining times.
    answers: Vec<(u64, u64, Vec<LeaseTime>)>,
}

/// This member's state for renewing and expiring leases.
#[derive(Default)]
pub(super) struct Lessor {
    table: LeaseTable,
    /// The clock for all lease deadlines. It pauses while keep-alives cannot get through.
    clock: LeaseClock,
    /// The lease requests that await the leader's answer, keyed by sequence number, each with the tick at
    /// which it times out.
    waiting: BTreeMap<u64, (u64, LeaseRequest)>,
    /// The sequence number from which waiting lease requests must still be sent to the leader. 0 resends all.
    unsent: u64,
    next_number: u64,
    /// The last log index when this process started. A lease granted by an entry up to it is being replayed,
    /// so its remaining time is unknown.
    old_until: u64,
    /// The log index that a new leader must apply before it serves leases, so that it has those of all
    /// earlier terms. `None` on a follower, and until the leader's first commit in its term.
    inherited: Option<u64>,
    questions: Vec<Question>,
    round: Option<KeepAliveRound>,
    inquiry: Option<Inquiry>,
    /// The time of the last leader change, in ticks of the lease clock.
    led_since: u64,
    relearning: Relearning,
}

impl Lessor {
    /// Starts with the leases of the store. `last` is the last index of the log.
    pub(super) fn new(settings: &Settings, mut table: LeaseTable, last: u64) -> Self {
        table.units = TickUnits {
            tick_micros: settings.tick_micros,
            // Deadlines need a safety margin: after a process pause, a member handles queued
            // messages before its clock catches up.
            delay: 2 * settings.heartbeat_ticks,
        };
        Self {
            table,
            // Late replies to requests from before a restart must not match any new request.
            next_number: settings.incarnation,
            old_until: last,
            ..Self::default()
        }
    }

    /// Records the leases that the entries up to `index` granted or removed.
    pub(super) fn applied(&mut self, raft: &RaftNode, index: u64, changes: &[LeaseChange]) {
        let term = if index > self.old_until {
            raft.term()
        } else {
            0
        };
        for change in changes {
            self.table.change(change, self.clock.now(), term);
            self.relearning.forget(change.id);
        }
    }

    /// Replaces the lease table after the store was replaced by a snapshot.
    pub(super) fn replaced(&mut self, mut table: LeaseTable) {
        table.units = self.table.units;
        table.held = self.table.held;
        self.table = table;
        self.relearning = Relearning::default();
    }

    /// Handles a membership change. Earlier keep-alives may have been recorded only by a quorum of
    /// the old membership, so this member trusts only the deadlines that it has set as the current
    /// leader.
    pub(super) fn members_changed(&mut self, raft: &RaftNode) {
        self.table.doubt_all(raft.is_leader().then(|| raft.term()));
        self.relearning = Relearning::default();
    }

    fn next_tag(&mut self, term: u64) -> Tag {
        let number = self.next_number;
        self.next_number += 1;
        Tag { term, number }
    }

    /// Queues a lease request from a client of this member.
    pub(super) fn request(&mut self, raft: &RaftNode, request: LeaseRequest) {
        if self.waiting.len() >= MAX_LEASE_REQUESTS {
            return request.responder.refuse(ApiError::TooManyRequests);
        }
        let until = raft.tick + raft.settings.request_timeout_ticks;
        self.waiting.insert(self.next_number, (until, request));
        self.next_number += 1;
    }

    /// Fails all pending lease requests with `error`.
    pub(super) fn refuse_all(&mut self, error: ApiError) {
        for (_, request) in std::mem::take(&mut self.waiting).into_values() {
            request.responder.refuse(error);
        }
    }

    pub(super) fn leader_changed(&mut self, raft: &RaftNode) {
        self.unsent = 0;
        self.questions.clear();
        if self.inherited.is_some() {
            // A leader's expiry decisions are valid only in its term, and this member may soon lead
            // again.
            let again = self.clock.now() + raft.settings.request_timeout_ticks;
            self.table.forget_decisions(again);
        }
        self.inherited = None;
        self.round = None;
        self.inquiry = None;
        self.relearning = Relearning::default();
        self.led_since = self.clock.now();
    }

    /// Returns whether this leader knows every lease: it has applied all that was committed
    /// before its term.
    fn is_ready(&mut self, raft: &RaftNode) -> bool {
        if self.inherited.is_none() && raft.is_leader() && raft.has_committed_in_term() {
            self.inherited = Some(raft.commit_index());
        }
        raft.is_leader() && self.inherited.is_some_and(|index| raft.applied >= index)
    }

    /// Sends the queued lease requests to the leader. On the leader, begins a keep-alive round.
    pub(super) fn send_queued(&mut self, raft: &mut RaftNode) {
        for (&number, (_, request)) in self.waiting.range(self.unsent..) {
            let purpose = if request.renew {
                Purpose::Renewal
            } else {
                Purpose::TimeToLive
            };
            let ids = request.ids.clone();
            if raft.is_leader() {
                let question = Question::new(raft, raft.own_id(), number, purpose, ids);
                question.keep_alive(&mut self.table, self.clock.now(), raft.term());
                self.questions.push(question);
            } else {
                let question = LeaseMessage::Question {
                    number,
                    purpose,
                    ids,
                };
                raft.outbox.push((raft.leader(), question.encode()));
            }
        }
        self.unsent = self.next_number;
        let is_due = |question: &Question| question.index <= raft.applied;
        if self.round.is_none() && self.is_ready(raft) && self.questions.iter().any(is_due) {
            self.begin_round(raft);
        }
    }

    /// Returns whether lease requests are waiting for this leader's reply.
    pub(super) fn has_questions(&self) -> bool {
        !self.questions.is_empty()
    }

    /// Starts to replicate a batch of keep-alives to a quorum, for the requests whose log index is
    /// applied.
    fn begin_round(&mut self, raft: &mut RaftNode) {
        let now = self.clock.now();
        let term = raft.term();
        let mut renewed = Vec::new();
        let mut answers = Vec::new();
        for question in self.questions.extract_if(.., |it| it.index <= raft.applied) {
            let times = question.ids.iter().map(|id| {
                if question.purpose == Purpose::Deadline {
                    return self.table.deadline_set_in(term, *id, now);
                }
                if question.purpose == Purpose::Renewal && !self.table.is_over(*id, now, term) {
                    self.table.renew(*id, now, term);
                    renewed.push(*id);
                }
                self.table.time_of(*id, now, term)
            });
            answers.push((question.from, question.number, times.collect()));
        }
        let tag = self.next_tag(term);
        self.round = Some(KeepAliveRound {
            tag,
            renewed,
            noted_by: HashSet::from([raft.own_id()]),
            sent_at: raft.tick,
            answers,
        });
        self.send_round(raft);
        self.end_round(raft);
    }

    /// Sends the current batch of keep-alives to the members that have not acknowledged it yet.
    fn send_round(&mut self, raft: &mut RaftNode) {
        let Some(round) = &mut self.round else { return };
        round.sent_at = raft.tick;
        let message = LeaseMessage::Renewed(round.tag, round.renewed.clone()).encode();
        let members = raft.membership.members().map(|member| member.id);
        let missing = members.filter(|id| !round.noted_by.contains(id));
        let messages = missing.map(|id| (id, message.clone()));
        raft.outbox.extend(messages);
    }

    /// Replies to the requests in the current batch of keep-alives, if a quorum has acknowledged
    /// it.
    fn end_round(&mut self, raft: &mut RaftNode) {
        let prs = raft.tracker();
        let is_noted = |round: &mut KeepAliveRound| {
            prs.has_quorum(&round.noted_by.iter().copied().collect())
                || is_on(Mutation::DeposedRenewal)
        };
        let Some(round) = self.round.take_if(is_noted) else {
            return;
        };
        for (from, number, times) in round.answers {
            if from == raft.own_id() {
                self.answered(number, times);
            } else {
                let answer = LeaseMessage::Answer { number, times };
                raft.outbox.push((from, answer.encode()));
            }
        }
    }

    fn answered(&mut self, number: u64, times: Vec<LeaseTime>) {
        let fits = |(_, request): &(u64, LeaseRequest)| request.ids.len() == times.len();
        if self.waiting.get(&number).is_some_and(fits)
            && let Some((_, request)) = self.waiting.remove(&number)
        {
            request.responder.respond(Ok(times));
        }
    }

    /// Handles a lease message from another member.
    pub(super) fn message(
        &mut self,
        raft: &mut RaftNode,
        from: u64,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let message = LeaseMessage::decode(bytes)?;
        let is_from_leader = |tag: &Tag| tag.term == raft.term() && from == raft.leader();
        match message {
            LeaseMessage::Question {
                number,
                purpose,
                ids,
            } => {
                // Dropping the request is safe: its sender repeats it after a leader change.
                if raft.is_leader() && self.questions.len() < MAX_LEASE_REQUESTS {
                    if purpose == Purpose::Deadline {
                        self.inquire_for_member(raft, &ids);
                    }
                    let question = Question::new(raft, from, number, purpose, ids);
                    question.keep_alive(&mut self.table, self.clock.now(), raft.term());
                    self.questions.push(question);
                }
            }
            LeaseMessage::Answer { number, times } if from == raft.leader() => {
                self.learn_deadlines(raft, number, &times);
                self.answered(number, times);
            }
            LeaseMessage::Renewed(tag, ids) if is_from_leader(&tag) => {
                for id in ids {
                    self.table.renew(id, self.clock.now(), tag.term);
                }
                raft.outbox.push((from, LeaseMessage::Noted(tag).encode()));
            }
            LeaseMessage::Noted(tag) => {
                if let Some(round) = self.round.as_mut().filter(|round| round.tag == tag) {
                    round.noted_by.insert(from);
                    self.end_round(raft);
                }
            }
            LeaseMessage::Inquiry(tag, ids) if is_from_leader(&tag) => {
                let known = LeaseMessage::Known(tag, self.known_times(raft, &ids));
                raft.outbox.push((from, known.encode()));
            }
            LeaseMessage::Known(tag, times) => {
                if let Some(inquiry) = self.inquiry.as_mut().filter(|inquiry| inquiry.tag == tag) {
                    inquiry.answered(from, times);
                    self.end_inquiry(raft);
                }
            }
            // Ignore late messages from a former leader.
            LeaseMessage::Answer { .. } | LeaseMessage::Renewed(..) | LeaseMessage::Inquiry(..) => {
            }
        }
        Ok(())
    }

    #[cfg(feature = "simulation")]
    pub(super) fn learned_deadlines(&self) -> u64 {
        self.table.learned
    }

    /// Runs the periodic lease work. Called once per tick.
    pub(super) fn tick(&mut self, raft: &mut RaftNode) {
        self.clock.tick(raft);
        self.table.held = self.clock.held();
        self.ask_for_deadlines(raft);
        let now = raft.tick;
        while let Some(first) = self.waiting.first_entry()
            && first.get().0 <= now
        {
            first.remove().1.responder.refuse(ApiError::Timeout);
        }
        let retry = raft.settings.read_retry_ticks;
        if !raft.is_leader() && now.is_multiple_of(retry) {
            // Resend all waiting requests, because a request or its reply may have been lost.
            self.unsent = 0;
        }
        if matches!(&self.round, Some(round) if round.sent_at + retry <= now) {
            self.send_round(raft);
        }
        // The membership may have changed, and the remaining members may already form a quorum.
        self.end_round(raft);
        if raft.is_leader() && now.is_multiple_of(raft.settings.heartbeat_ticks) {
            self.keep_waiting_alive(raft);
            self.skip_announced_writes(raft);
        }
    }

    /// Lets keep-alives proceed without waiting for uncommitted entries, if those entries only
    /// write keys. Normally they wait, because a follower may have committed the entries early. But
    /// that wait would block them while the disk of the only other working voter hangs.
    fn skip_announced_writes(&mut self, raft: &RaftNode) {
        let committed = raft.commit_index();
        let waits = |question: &Question| {
            question.purpose == Purpose::Renewal && question.index > committed
        };
        if self.questions.iter().any(waits) && only_writes_keys(raft, committed) {
            for question in self.questions.iter_mut().filter(|it| waits(it)) {
                question.index = committed;
            }
        }
    }

    /// Extends the leases whose keep-alives wait for the applier or for a quorum.
    fn keep_waiting_alive(&mut self, raft: &RaftNode) {
        let now = self.clock.now();
        for question in &self.questions {
            question.keep_alive(&mut self.table, now, raft.term());
        }
        if let Some(round) = &self.round {
            self.table.keep_alive(&round.renewed, now, raft.term());
        }
    }
}

/// Returns whether the entries after `index` are in memory, and neither grant, revoke nor expire a
/// lease.
fn only_writes_keys(raft: &RaftNode, index: u64) -> bool {
    let is_of_keys = |(opcode, _)| {
        matches!(
            opcode,
            opcode::PUT
                | opcode::TXN
                | opcode::COMPRESSED_TXN
                | opcode::DELETE_RANGE
                | opcode::COMPACTION
        )
    };
    commands_after(raft, index).is_some_and(|mut commands| commands.all(is_of_keys))
}

/// Returns opcode and body of the commands in the entries after `index`, if these are all in memory.
fn commands_after(raft: &RaftNode, index: u64) -> Option<impl Iterator<Item = (u8, &[u8])>> {
    let entries = raft.log().cached_after(index)?;
    Some(entries.flat_map(|it| entry::commands_in(&it.data)))
}
