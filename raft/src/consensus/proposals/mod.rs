//! Proposals of this member's clients, until they are committed.
//!
//! Proposals are packed into entries. When such an entry is committed, the responders of its
//! proposals go to the applier together with it.
//!
//! # Invariants
//! 1. Every proposal has a number of its own, and numbers ascend without gaps. An entry names the
//!    numbers of its proposals, and may return from another member's log at any later time. So numbers
//!    must not repeat after a restart, and begin at a random one.
//! 2. No proposal takes effect twice. An entry is *bound* to the term in
//!    which it was sent: only that term's leader may append it. A bound entry that is still
//!    uncommitted when an entry of a later term commits is certainly lost, and is sent again. If a
//!    snapshot has replaced the log, the entry's fate is unknown, so its clients get an error. The
//!    crate `varve-model` checks these rules.
//! 3. A proposal is not sent again once a later one of this member is committed. The resent
//!    proposal could overwrite the later one.
//! 4. No command is sent, for the first time or again, after its caller has stopped waiting: see
//!    [`abandoned`].

mod abandoned;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use bytes::Bytes;
use varve_engine::mutations::{Mutation, is_on};
use varve_engine::wal::MAX_PAYLOAD_BYTES;
use varve_types::{ApiError, Commands};

use crate::log::entry::{self, EntryHeader};
use crate::responder::{Proposal, Replies, Responder};
use crate::tuning::{
    COMMAND_OVERHEAD_BYTES, ENTRY_REPLY_BYTES, ENTRY_TARGET_BYTES, MIN_ENTRY_PROPOSALS,
};

/// Maximum bytes of commands in one proposal. With its headers it must fit a log record.
pub const MAX_PROPOSAL_BYTES: usize = MAX_PAYLOAD_BYTES - 4096;

/// Returns the length that the commands of a proposal would have without compression. The work of the
/// appliers depends on that length.
fn plain_bytes(proposal: &Proposal) -> usize {
    proposal.commands.len() + entry::saved_bytes(Commands::new(&proposal.commands).raw())
}

/// Returns the bytes that a pending proposal counts against the admission limits.
pub(super) fn weight(proposal: &Proposal) -> usize {
    plain_bytes(proposal) + proposal.count.max(1) as usize * COMMAND_OVERHEAD_BYTES
}

/// The responders of an entry's proposals, in order. `None` stands for a proposal that was
/// refused already.
pub(crate) type Responders = Vec<Option<Responder<Replies>>>;

/// A proposal that waits for its commit or its error.
struct WaitingProposal {
    deadline: u64,
    bytes: usize,
    /// Whether a broken connection may have lost the proposal.
    is_in_doubt: bool,
    /// The error to answer with after the grace period. Set if the proposal's entry may never reach
    /// this member: the leader that it was sent to has failed, or a snapshot may contain it.
    lost: Option<ApiError>,
    /// The positions of the proposal's commands that were replaced by empty transactions, because
    /// their callers had stopped waiting.
    left_out: Vec<usize>,
    /// `None` once the proposal has its answer or is committed.
    responder: Option<Responder<Replies>>,
}

/// The commands of a proposal that is not in an entry yet.
struct QueuedProposal {
    commands: Bytes,
    plain_bytes: usize,
    count: u32,
    reply_bytes: usize,
}

/// An entry that was sent to the leader of `term`, and is not committed yet.
struct BoundEntry {
    header: EntryHeader,
    term: u64,
    data: Bytes,
}

/// The proposals of this member that have no answer yet.
#[derive(Default)]
pub(crate) struct Proposals {
    member_id: u64,
    queued: VecDeque<QueuedProposal>,
    /// Encoded entries that must be sent again, because raft-rs refused them or they are certainly
    /// lost.
    packed: VecDeque<Bytes>,
    /// Sent entries that are bound to a term, so that only its leader may append them, in the order of
    /// their numbers. All have the same term.
    bound: VecDeque<BoundEntry>,
    /// The tracked proposals in the order of their sequence numbers, from `first_number` on. The
    /// last ones are not in an entry yet, and their commands are in `queued`.
    waiting: VecDeque<WaitingProposal>,
    first_number: u64,
    waiting_bytes: usize,
    /// The part of `waiting_bytes` that belongs to proposals that a broken connection may have
    /// lost.
    doubted_bytes: usize,
    timeout_ticks: u64,
    /// The term of the last leader that failed, while proposals that were sent to it wait.
    lost_term: Option<u64>,
    /// The tick at which the proposals that may be lost are refused.
    lost_at: Option<u64>,
    grace_ticks: u64,
    /// The number of proposals that were refused or timed out.
    pub(crate) failed: u64,
    /// The number of proposals that were lost with a leader, and are sent again.
    pub(crate) repeated: u64,
}

impl Proposals {
    /// Returns an empty queue. Numbers start at `first_number`, which must be random. After a
    /// leader fails, unbound proposals that were sent to it count as lost `grace_ticks` after the
    /// next leader's first commit.
    pub(crate) fn new(
        member_id: u64,
        first_number: u64,
        timeout_ticks: u64,
        grace_ticks: u64,
    ) -> Self {
        Self {
            member_id,
            first_number,
            timeout_ticks,
            grace_ticks,
            ..Self::default()
        }
    }

    /// Returns the number of waiting proposals, and their bytes.
    pub(crate) fn pending(&self) -> (usize, usize) {
        (self.waiting.len(), self.waiting_bytes)
    }

    /// Returns the bytes of the waiting proposals that count for the admission window. Proposals
    /// that a broken connection may have lost do not count: only the commit of a later proposal can
    /// show that they are lost.
    pub(crate) fn window_bytes(&self) -> usize {
        self.waiting_bytes - self.doubted_bytes
    }

    /// Queues a proposal, or refuses it if it is too large.
    pub(crate) fn push(&mut self, proposal: Proposal, now: u64) {
        let plain_bytes = plain_bytes(&proposal);
        if plain_bytes > MAX_PROPOSAL_BYTES {
            return self.refuse(proposal.responder, ApiError::RequestTooLarge);
        }
        let bytes = weight(&proposal);
        let deadline = now + self.timeout_ticks;
        let last = self.waiting.back();
        debug_assert!(last.is_none_or(|last| last.deadline <= deadline));
        self.waiting_bytes += bytes;
        self.waiting.push_back(WaitingProposal {
            deadline,
            bytes,
            is_in_doubt: false,
            lost: None,
            left_out: Vec::new(),
            responder: Some(proposal.responder),
        });
        self.queued.push_back(QueuedProposal {
            commands: proposal.commands,
            plain_bytes,
            count: proposal.count,
            reply_bytes: proposal.reply_bytes,
        });
    }

    /// Refuses a proposal that is not queued.
    pub(crate) fn refuse(&mut self, responder: Responder<Replies>, error: ApiError) {
        self.failed += 1;
        responder.refuse(error);
    }

    /// Returns the next entry to send.
    pub(crate) fn next_entry(&mut self) -> Option<Bytes> {
        let entry = self.packed.pop_front().or_else(|| self.pack_queued())?;
        Some(self.without_abandoned(entry))
    }

    /// Packs queued proposals into an entry of about [`ENTRY_TARGET_BYTES`], and returns it.
    fn pack_queued(&mut self) -> Option<Bytes> {
        let mut bytes = 0;
        let mut plain_bytes = 0;
        let mut replies = 0;
        let mut count = 0;
        let share = self.waiting.len().div_ceil(2).max(MIN_ENTRY_PROPOSALS);
        for queued in self.queued.iter().take(share) {
            let with = plain_bytes + queued.plain_bytes;
            let with_replies = replies + queued.reply_bytes;
            let is_full = with + (count + 1) * entry::PROPOSAL_HEADER_BYTES > ENTRY_TARGET_BYTES
                || with_replies > ENTRY_REPLY_BYTES;
            if count > 0 && is_full {
                break;
            }
            bytes += queued.commands.len();
            plain_bytes = with;
            replies = with_replies;
            count += 1;
        }
        if count == 0 {
            return None;
        }
        let number = self.first_number + self.waiting.len() as u64 - self.queued.len() as u64;
        let packed = self.queued.iter().take(count);
        let data = entry::encode(
            self.member_id,
            number,
            packed.map(|queued| (&queued.commands[..], queued.count)),
            bytes,
        );
        self.queued.drain(..count);
        Some(data)
    }

    /// Takes back an entry that raft-rs refused. [`Proposals::next_entry`] returns it first.
    pub(crate) fn put_back(&mut self, entry: Bytes) {
        self.packed.push_front(entry);
    }

    /// Notes that an entry was sent, and that only the leader of `term` may append it.
    pub(crate) fn bind(&mut self, header: EntryHeader, term: u64, data: Bytes) {
        debug_assert!(!self.awaits_fate(term));
        self.bound.push_back(BoundEntry { header, term, data });
    }

    /// Returns whether entries from before `term` are neither committed nor known to be lost. Newer
    /// entries must wait meanwhile, or they would overtake the lost entries when those are resent.
    pub(crate) fn awaits_fate(&self, term: u64) -> bool {
        self.bound.front().is_some_and(|entry| entry.term < term)
    }

    /// Returns the responders of a committed entry's proposals, or none if another member
    /// proposed them.
    pub(crate) fn committed(&mut self, header: EntryHeader) -> Responders {
        if header.proposer != self.member_id {
            return Responders::new();
        }
        let is_this = |bound: &BoundEntry| bound.header.number == header.number;
        if let Some(position) = self.bound.iter().position(is_this) {
            self.bound.remove(position);
            self.refuse_overtaken(position);
        }
        // The first proposals of the entry may have timed out and left the queue.
        let forgotten = self.first_number.saturating_sub(header.number);
        let start = header.number.saturating_sub(self.first_number);
        if forgotten >= u64::from(header.count) || start >= self.waiting.len() as u64 {
            return Responders::new();
        }
        let forgotten = forgotten as usize;
        let start = start as usize;
        let end = (start + header.count as usize - forgotten).min(self.waiting.len());
        let mut responders = Responders::new();
        responders.resize_with(forgotten, || None);
        responders.extend((start..end).map(|position| self.take_responder(position)));
        self.forget_answered();
        responders
    }

    /// Fails the proposals of the first `count` sent entries, because a later entry is committed.
    /// Connections and leaders keep the order of entries, so these are lost.
    fn refuse_overtaken(&mut self, count: usize) {
        if count == 0 || is_on(Mutation::OvertakenRepeated) {
            return;
        }
        let overtaken: Vec<_> = self.bound.drain(..count).map(|it| it.header).collect();
        for header in overtaken {
            let end = header.number + u64::from(header.count);
            for number in header.number.max(self.first_number)..end {
                let position = (number - self.first_number) as usize;
                self.refuse_waiting(position, ApiError::TimeoutConnectionLost);
            }
        }
    }

    /// Notes that the proposals that were sent so far may never reach the leader's log.
    pub(crate) fn doubt_sent(&mut self) {
        if is_on(Mutation::LostWritesFillWindow) {
            return;
        }
        let sent = self.sent();
        for waiting in self.waiting.iter_mut().take(sent) {
            if !std::mem::replace(&mut waiting.is_in_doubt, true) {
                self.doubted_bytes += waiting.bytes;
            }
        }
    }

    /// Notes that the leader of `term` has failed. Proposals that were sent to it may be lost.
    /// The others go to the next leader.
    pub(crate) fn leader_lost(&mut self, term: u64) {
        if is_on(Mutation::RepeatedTooEarly) {
            self.repeat_bound();
        }
        let sent = self.sent();
        for waiting in self.waiting.iter_mut().take(sent) {
            waiting.lost = Some(ApiError::TimeoutLeaderFailure);
            self.lost_term = Some(term);
            self.lost_at = None;
        }
    }

    /// Notes that a snapshot replaces the log. It may contain proposals that were sent, and these
    /// would get no reply. So they fail after the grace period. Otherwise they would occupy the
    /// admission window until they time out.
    pub(crate) fn log_replaced(&mut self, now: u64) {
        if !is_on(Mutation::RepeatedAfterSnapshot) {
            self.bound.clear();
        }
        let sent = self.sent();
        for waiting in self.waiting.iter_mut().take(sent) {
            waiting.lost = Some(ApiError::TimeoutConnectionLost);
            self.lost_at = Some(now + self.grace_ticks);
        }
    }

    /// Records that an entry of `term` is committed, and that [`Proposals::committed`] has seen all
    /// entries up to it. Uncommitted entries that are bound to an earlier term are then certainly
    /// lost, and are sent again.
    ///
    /// Another member may still forward an unbound proposal. [`Proposals::expire`] refuses it after
    /// a short grace period, so that its clients need not wait for the full timeout.
    pub(crate) fn settled(&mut self, term: u64, now: u64) {
        if self.awaits_fate(term) {
            self.repeat_bound();
        }
        if self.lost_term.is_some_and(|lost| lost < term) {
            self.lost_term = None;
            self.lost_at = Some(now + self.grace_ticks);
        }
    }

    fn repeat_bound(&mut self) {
        for entry in self.bound.drain(..).rev() {
            self.repeated += u64::from(entry.header.count);
            self.packed.push_front(entry.data);
        }
    }

    /// Refuses proposals that are lost or have waited too long. Those that were sent may still
    /// be committed later.
    pub(crate) fn expire(&mut self, now: u64) {
        if self.lost_at.take_if(|tick| *tick <= now).is_some() {
            for position in 0..self.unbound() {
                if let Some(error) = self.waiting[position].lost {
                    self.refuse_waiting(position, error);
                }
            }
            self.forget_answered();
        }
        let sent = self.waiting.len() - self.queued.len();
        // The deadlines are in ascending order, so the expired proposals form a prefix.
        let expired = self
            .waiting
            .partition_point(|waiting| waiting.deadline <= now);
        for position in 0..expired {
            let error = self.waiting[position].lost.unwrap_or(ApiError::Timeout);
            self.refuse_waiting(position, error);
        }
        // A proposal that was refused before it was sent must never take effect.
        self.queued.drain(..expired.saturating_sub(sent));
        self.forget_answered();
        debug_assert!(self.queued.len() <= self.waiting.len());
        let bytes = || self.waiting.iter().map(|waiting| waiting.bytes).sum();
        debug_assert_eq!(self.waiting_bytes, bytes());
    }

    /// Refuses all proposals with the same error.
    pub(crate) fn refuse_all(&mut self, error: ApiError) {
        for position in 0..self.waiting.len() {
            self.refuse_waiting(position, error);
        }
        self.queued.clear();
        self.packed.clear();
        self.bound.clear();
        self.forget_answered();
    }

    /// Refuses one waiting proposal, unless it has its answer already.
    fn refuse_waiting(&mut self, position: usize, error: ApiError) {
        if let Some(responder) = self.take_responder(position) {
            self.refuse(responder, error);
        }
    }

    /// Marks a proposal as no longer pending. Returns its responder, unless it was already
    /// answered.
    fn take_responder(&mut self, position: usize) -> Option<Responder<Replies>> {
        let waiting = &mut self.waiting[position];
        let bytes = std::mem::take(&mut waiting.bytes);
        self.waiting_bytes -= bytes;
        if waiting.is_in_doubt {
            self.doubted_bytes -= bytes;
        }
        let left_out = std::mem::take(&mut waiting.left_out);
        Some(waiting.responder.take()?.timing_out(left_out))
    }

    /// Returns how many of the waiting proposals may have reached a leader.
    fn sent(&self) -> usize {
        let count = |entry: &Bytes| entry::decode(entry).map_or(0, |(header, _)| header.count);
        let packed: u32 = self.packed.iter().map(count).sum();
        // `unsent` may be too high: an entry that raft-rs refused may hold proposals that have left
        // `waiting` since.
        let unsent = self.queued.len() + packed as usize;
        self.waiting.len().saturating_sub(unsent)
    }

    /// Returns how many of the waiting proposals were sent, but are not bound to a term, and so
    /// cannot be resent. They are at the front of `waiting`.
    fn unbound(&self) -> usize {
        let first_packed = self.packed.front().and_then(|it| entry::decode(it).ok());
        let first_packed = first_packed.map(|(header, _)| header);
        match self.bound.front().map(|it| it.header).or(first_packed) {
            Some(first) => first.number.saturating_sub(self.first_number) as usize,
            None => self.sent(),
        }
    }

    /// Removes answered proposals from the front of `waiting`. Proposals that are not in an entry
    /// yet stay, so that they keep their sequence numbers.
    fn forget_answered(&mut self) {
        let is_answered = |waiting: &mut WaitingProposal| waiting.responder.is_none();
        while self.waiting.len() > self.queued.len()
            && self.waiting.pop_front_if(is_answered).is_some()
        {
            self.first_number += 1;
        }
        let first_number = self.first_number;
        let is_forgotten =
            |it: &mut BoundEntry| it.header.number + u64::from(it.header.count) <= first_number;
        while self.bound.pop_front_if(is_forgotten).is_some() {}
    }
}
