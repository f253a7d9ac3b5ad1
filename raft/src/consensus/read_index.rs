//! Linearizable reads, with ReadIndex of the Raft thesis (section 6.4).
//!
//! A round asks the leader for an index that covers every write acknowledged before the round
//! began. Once this member has applied that index, it serves the readers of the round. Readers
//! that arrive later share the next round.
//!
//! Two rounds may always be in flight, and each tick allows some more. So their number grows with
//! the round-trip time, and over a high-latency link a reader need not wait for the answer to an
//! earlier round.
//!
//! Invariant: no two requests that reach raft-rs have the same context, not even a repeated one or
//! one after a restart. The leader's heartbeats carry a request's context, and their answers
//! confirm that request and all earlier ones. With a repeated context, answers from before a pause
//! would confirm a leader that was deposed meanwhile (etcd #20418).

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message, MessageType};
use varve_engine::mutations::{Mutation, is_on};
use varve_types::ApiError;

use crate::responder::{ReadView, Responder};
use crate::tuning::{
    MAX_READ_ROUNDS, MAX_WAITING_READERS, MIN_READ_ROUNDS, QUICK_READ_ROUNDS_PER_TICK,
    READ_ROUNDS_PER_TICK,
};

/// Length in bytes of the context that identifies a ReadIndex request: the member's id, its incarnation and
/// the request's sequence number.
pub(super) const CONTEXT_BYTES: usize = 3 * size_of::<u64>();

/// Linearizable reads with their deadline ticks, in order of arrival.
type Readers = VecDeque<(u64, Responder<ReadView>)>;

struct ReadRound {
    /// The sequence number of the first ReadIndex request for this batch of reads. The answer to it or to
    /// any later request serves the batch.
    number: u64,
    /// The tick at which a ReadIndex request for this batch of reads was last sent. `None` if one must be
    /// sent now.
    asked: Option<u64>,
    readers: Readers,
}

/// The linearizable reads that wait at this member.
#[derive(Default)]
pub(crate) struct ReadIndex {
    /// The first bytes of the context that identifies each ReadIndex request: the member's id and
    /// incarnation.
    context_prefix: Vec<u8>,
    next_number: u64,
    /// Linearizable reads that wait for the next ReadIndex request to be sent.
    queued: Readers,
    rounds: VecDeque<ReadRound>,
    /// Number of further ReadIndex requests that the rate limit allows in this tick. Requests sent while
    /// fewer than [`MIN_READ_ROUNDS`] are in flight do not count.
    spare_rounds: usize,
    /// Batches of reads that wait for their read index to be applied, each with that index.
    indexed: VecDeque<(u64, Readers)>,
    count: usize,
    timeout_ticks: u64,
    retry_ticks: u64,
    /// The number of readers that were refused or timed out.
    pub(crate) failed: u64,
    /// The number of ReadIndex requests that the leader did not answer within the retry interval.
    pub(crate) slow: u64,
}

impl ReadIndex {
    /// Returns an empty queue of readers. `incarnation` must differ after each start of the
    /// member.
    pub(crate) fn new(
        member_id: u64,
        incarnation: u64,
        timeout_ticks: u64,
        retry_ticks: u64,
    ) -> Self {
        Self {
            context_prefix: [member_id, incarnation].map(u64::to_le_bytes).concat(),
            next_number: 1,
            timeout_ticks,
            retry_ticks,
            ..Self::default()
        }
    }

    /// Queues a read for the next ReadIndex request, or refuses it if too many reads wait.
    pub(crate) fn push(&mut self, responder: Responder<ReadView>, now: u64) {
        if self.count >= MAX_WAITING_READERS {
            self.failed += 1;
            return responder.refuse(ApiError::TooManyRequests);
        }
        self.count += 1;
        self.queued.push_back((now + self.timeout_ticks, responder));
    }

    /// Returns how many readers wait.
    pub(crate) fn pending(&self) -> usize {
        self.count
    }

    /// Returns whether [`ReadIndex::ask`] has a request to send.
    pub(crate) fn has_unasked(&self) -> bool {
        self.is_round_due() || self.rounds.iter().any(|round| round.asked.is_none())
    }

    fn is_round_due(&self) -> bool {
        let most = if self.spare_rounds > 0 {
            MAX_READ_ROUNDS
        } else {
            MIN_READ_ROUNDS
        };
        !self.queued.is_empty() && self.rounds.len() < most
    }

    /// Assigns `index` to all waiting readers without a ReadIndex round. This is correct only if no
    /// other member could have acknowledged later writes.
    pub(crate) fn index_without_round(&mut self, index: u64) {
        let mut readers = std::mem::take(&mut self.queued);
        for round in self.rounds.drain(..).rev() {
            for reader in round.readers.into_iter().rev() {
                readers.push_front(reader);
            }
        }
        if !readers.is_empty() {
            self.indexed.push_back((index, readers));
        }
    }

    /// Groups the queued reads into a batch (a round), and returns the context of one ReadIndex
    /// request for all batches that need a request.
    pub(crate) fn ask(&mut self, now: u64) -> Vec<u8> {
        if self.is_round_due() {
            self.spare_rounds -= usize::from(self.rounds.len() >= MIN_READ_ROUNDS);
            let readers = std::mem::take(&mut self.queued);
            self.rounds.push_back(ReadRound {
                number: self.next_number,
                asked: None,
                readers,
            });
        } else if is_on(Mutation::ContextRepeated) {
            self.next_number -= 1;
        }
        for round in &mut self.rounds {
            round.asked.get_or_insert(now);
        }
        self.next_context()
    }

    fn next_context(&mut self) -> Vec<u8> {
        let number = self.next_number.to_le_bytes();
        self.next_number += 1;
        [&self.context_prefix[..], &number].concat()
    }

    /// Prepends a unique context (request id) of this leader to another member's ReadIndex request,
    /// because a late copy of a request repeats its context. raft-rs uses the first context, and replies
    /// with both.
    pub(super) fn add_own_context(&mut self, request: &mut Message) {
        if !is_on(Mutation::ContextRepeated) {
            let own = Entry {
                data: self.next_context().into(),
                ..Entry::default()
            };
            request.entries.insert(0, own);
        }
    }

    /// Handles the leader's ReadIndex reply, which serves all reads that were batched before the
    /// request was sent. Ignores contexts of other members and from before a restart.
    pub(crate) fn answered(&mut self, context: &[u8], index: u64) {
        let number = context.strip_prefix(&self.context_prefix[..]);
        let Some(number) = number.and_then(|it| it.try_into().map(u64::from_le_bytes).ok()) else {
            return;
        };
        while let Some(round) = self.rounds.pop_front_if(|round| round.number <= number) {
            self.indexed.push_back((index, round.readers));
        }
    }

    /// Moves the readers whose index is applied to `ready`.
    pub(crate) fn take_ready(&mut self, applied: u64, ready: &mut Vec<Responder<ReadView>>) {
        while let Some((_, readers)) = self.indexed.pop_front_if(|(index, _)| *index <= applied) {
            self.count -= readers.len();
            ready.extend(readers.into_iter().map(|(_, responder)| responder));
        }
    }

    /// Schedules all ReadIndex requests to be resent, because a leader change may have lost them.
    /// Reads with an index beyond `committed` also get a new request, because the next leader's log
    /// may not reach that index.
    pub(crate) fn ask_again(&mut self, committed: u64) {
        let is_open = |(index, _): &mut (u64, Readers)| *index > committed;
        while let Some((_, readers)) = self.indexed.pop_back_if(is_open) {
            let later = self.rounds.front().map(|round| round.number);
            self.rounds.push_front(ReadRound {
                number: later.unwrap_or(self.next_number),
                asked: None,
                readers,
            });
        }
        for round in &mut self.rounds {
            round.asked = None;
        }
    }

    /// Returns whether reads wait for their first ReadIndex request.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Fails the reads whose deadline has passed, and schedules unanswered ReadIndex requests for a
    /// retry. Runs once per tick.
    pub(crate) fn expire(&mut self, now: u64) {
        let is_old = |round: &ReadRound| round.asked.is_none_or(|asked| asked + 1 < now);
        self.spare_rounds = if self.rounds.front().is_some_and(is_old) {
            READ_ROUNDS_PER_TICK
        } else {
            QUICK_READ_ROUNDS_PER_TICK
        };
        for round in &mut self.rounds {
            let is_recent = |asked: &u64| asked + self.retry_ticks > now;
            if round.asked.take_if(|asked| !is_recent(asked)).is_some() {
                self.slow += 1;
            }
        }
        let mut refused = 0;
        let mut expire = |readers: &mut Readers, error: ApiError| {
            while let Some((_, responder)) = readers.pop_front_if(|(deadline, _)| *deadline <= now)
            {
                refused += 1;
                responder.refuse(error);
            }
        };
        for (_, readers) in &mut self.indexed {
            expire(readers, ApiError::TimeoutWaitAppliedIndex);
        }
        for round in &mut self.rounds {
            expire(&mut round.readers, ApiError::Timeout);
        }
        expire(&mut self.queued, ApiError::Timeout);
        self.indexed.retain(|(_, readers)| !readers.is_empty());
        self.rounds.retain(|round| !round.readers.is_empty());
        self.count -= refused;
        self.failed += refused as u64;
        let rounds = self.rounds.iter().map(|round| &round.readers);
        let waiting = rounds.chain(self.indexed.iter().map(|(_, readers)| readers));
        let count = waiting.map(Readers::len).sum::<usize>() + self.queued.len();
        debug_assert_eq!(self.count, count);
    }

    /// Refuses all waiting readers.
    pub(crate) fn refuse_all(&mut self, error: ApiError) {
        let rounds = self.rounds.drain(..).map(|round| round.readers);
        let indexed = self.indexed.drain(..).map(|(_, readers)| readers);
        for (_, responder) in indexed.chain(rounds).flatten().chain(self.queued.drain(..)) {
            responder.refuse(error);
        }
        self.failed += self.count as u64;
        self.count = 0;
    }
}

/// Reverts [`ReadIndex::add_own_context`] if `message` is the answer to such a request.
pub(super) fn remove_own_context(message: &mut Message) {
    if message.get_msg_type() == MessageType::MsgReadIndexResp && message.entries.len() > 1 {
        message.entries.remove(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    fn reader(errors: &Arc<Mutex<Vec<ApiError>>>) -> Responder<ReadView> {
        let errors = Arc::clone(errors);
        Responder::new(move |outcome| errors.lock().unwrap().extend(outcome.err()))
    }

    fn new() -> (ReadIndex, Arc<Mutex<Vec<ApiError>>>) {
        (ReadIndex::new(1, 77, 10, 5), Arc::default())
    }

    fn ready(reads: &mut ReadIndex, applied: u64) -> usize {
        let mut ready = Vec::new();
        reads.take_ready(applied, &mut ready);
        ready.len()
    }

    #[test]
    fn reads_that_arrive_together_share_one_read_index_request() {
        let (mut reads, errors) = new();
        for _ in 0..50 {
            reads.push(reader(&errors), 0);
        }
        let context = reads.ask(0);
        assert!(!reads.has_unasked());
        reads.answered(&context, 8);
        assert_eq!(ready(&mut reads, 7), 0);
        assert_eq!(ready(&mut reads, 8), 50);
    }

    #[test]
    fn the_reply_to_a_later_read_index_request_also_serves_the_reads_of_an_earlier_one() {
        let (mut reads, errors) = new();
        let mut contexts = Vec::new();
        for _ in 0..3 {
            reads.push(reader(&errors), 0);
            contexts.extend(reads.has_unasked().then(|| reads.ask(0)));
        }
        assert_eq!(contexts.len(), 2);
        reads.answered(&contexts[1], 5);
        assert_eq!(ready(&mut reads, 5), 2);
        assert!(reads.has_unasked());
    }

    #[test]
    fn the_limit_on_read_index_requests_in_flight_grows_with_the_round_trip_time() {
        let mut reads = ReadIndex::new(1, 77, 1000, 1000);
        let errors = Arc::default();
        for tick in 1..100 {
            reads.expire(tick);
            for _ in 0..100 {
                reads.push(reader(&errors), tick);
                reads.has_unasked().then(|| reads.ask(tick));
            }
            // From the third tick on, the first request is over a tick old, so the higher rate
            // limit applies.
            let quick = tick.min(2) as usize;
            let allowed = MIN_READ_ROUNDS
                + quick * QUICK_READ_ROUNDS_PER_TICK
                + (tick as usize - quick) * READ_ROUNDS_PER_TICK;
            assert_eq!(reads.rounds.len(), allowed.min(MAX_READ_ROUNDS));
        }
    }

    #[test]
    fn after_a_leader_change_a_read_requests_a_new_read_index_if_its_old_one_is_not_committed() {
        let (mut reads, errors) = new();
        for index in [5, 9] {
            reads.push(reader(&errors), 0);
            let context = reads.ask(0);
            reads.answered(&context, index);
        }
        reads.ask_again(5);
        let context = reads.ask(0);
        assert_eq!(ready(&mut reads, 6), 1);
        reads.answered(&context, 6);
        assert_eq!(ready(&mut reads, 6), 1);
    }

    #[test]
    fn read_index_replies_for_another_member_or_from_before_a_restart_are_ignored() {
        let (mut reads, errors) = new();
        reads.push(reader(&errors), 0);
        let context = reads.ask(0);
        for byte in [0, 8] {
            let mut other = context.clone();
            other[byte] ^= 1;
            reads.answered(&other, 1);
        }
        reads.answered(b"short", 1);
        assert_eq!(ready(&mut reads, 1), 0);
        reads.answered(&context, 1);
        assert_eq!(ready(&mut reads, 1), 1);
    }

    #[test]
    fn lost_read_index_requests_are_retried_until_the_reads_time_out() {
        let (mut reads, errors) = new();
        reads.push(reader(&errors), 0);
        let first = reads.ask(0);
        reads.expire(4);
        assert!(!reads.has_unasked());
        reads.expire(5);
        assert!(reads.has_unasked());
        let second = reads.ask(5);
        reads.ask_again(0);
        assert!(reads.has_unasked());
        let third = reads.ask(6);
        assert!(first != second && second != third && third != first);
        reads.expire(10);
        assert_eq!(*errors.lock().unwrap(), [ApiError::Timeout]);
        assert!(!reads.has_unasked());
    }

    #[test]
    fn a_late_read_index_reply_serves_only_reads_that_arrived_before_its_request() {
        let (mut reads, errors) = new();
        reads.push(reader(&errors), 0);
        reads.ask(0);
        reads.expire(5);
        let repeated = reads.ask(5);
        reads.push(reader(&errors), 5);
        reads.ask(5);
        reads.answered(&repeated, 1);
        assert_eq!(ready(&mut reads, 1), 1);
    }

    #[test]
    fn a_read_whose_read_index_is_not_applied_in_time_fails_with_the_applied_index_timeout_error() {
        let (mut reads, errors) = new();
        reads.push(reader(&errors), 0);
        reads.index_without_round(3);
        reads.expire(10);
        assert_eq!(*errors.lock().unwrap(), [ApiError::TimeoutWaitAppliedIndex]);
        reads.push(reader(&errors), 10);
        reads.refuse_all(ApiError::Stopped);
        assert_eq!(errors.lock().unwrap()[1], ApiError::Stopped);
        assert_eq!(reads.failed, 2);
    }
}
