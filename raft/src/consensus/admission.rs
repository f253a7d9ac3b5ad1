//! Admission control: queues the writes of this member's clients while too many are in flight.
//!
//! A proposal that has left a member cannot be refused any more, and every later one waits behind
//! it, on the links, in the logs and at the appliers. So a member limits the bytes of its proposals
//! in flight (the admission window). Further proposals wait here, in one queue for each client.
//!
//! Invariants:
//! 1. A proposal that is refused here has reached no log.
//! 2. The proposals of one client leave in their order.
//! 3. The clients are served fairly by bytes, so a client that sends little hardly waits for the
//!    others (self-clocked fair queueing: S. J. Golestani, 1994).
//!
//! 4. A proposal waits for the request timeout, also while the member is out of service.
//!
//! If the queues are full, the refusal is delayed by an election timeout. Clients that repeat a
//! refused write at once would otherwise keep the member busy with refusals.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use varve_types::ApiError;

use super::proposals::weight;
use super::replica::Replica;
use crate::responder::{Proposal, Replies, Responder};
use crate::tuning::{
    HEAVY_CLIENT_FACTOR, LIGHT_CLIENT_BYTES, MAX_APPLY_GAP, MAX_DELAYED_REFUSALS, MAX_TURN_BYTES,
    WINDOW_DIVISOR,
};

/// The queued proposals of one client, each with the tick of its arrival.
#[derive(Default)]
struct ClientQueue {
    proposals: VecDeque<(u64, Proposal)>,
    bytes: usize,
}

impl ClientQueue {
    /// Returns the fair-queueing cost of this client's next proposal: its capped bytes, multiplied
    /// by a penalty if the client has more than `light_bytes` queued behind its next command.
    fn steps(&self, light_bytes: usize) -> u64 {
        let (_, first) = &self.proposals[0];
        let is_heavy = self.bytes - weight(first) / first.count.max(1) as usize > light_bytes;
        let factor = if is_heavy { HEAVY_CLIENT_FACTOR } else { 1 };
        (factor * weight(first).min(MAX_TURN_BYTES)) as u64
    }
}

/// The proposals that wait for admission, and the committed but unapplied ones that still count
/// against the limit on bytes in flight (the window).
#[derive(Default)]
pub(super) struct Admission {
    /// The proposals that wait for admission, by client id. No queue is empty. The map is ordered so that
    /// its drop order is deterministic in the simulation.
    queues: BTreeMap<u64, ClientQueue>,
    /// The schedule of fair queueing: `(virtual finish time of the next proposal, client id)` for each
    /// client that has a queue. The lowest is admitted next.
    turns: BTreeSet<(u64, u64)>,
    /// The virtual clock of weighted fair queueing among clients, in weighted bytes. It advances to the
    /// virtual finish time of each admitted proposal.
    turn: u64,
    count: usize,
    bytes: usize,
    /// Arrival tick and responder of each proposal that was shed under overload. Its refusal is delayed to
    /// slow down the client's retries.
    dropped: VecDeque<(u64, Responder<Replies>)>,
    /// Index and bytes of this member's entries that are committed, but not applied.
    applying: VecDeque<(u64, usize)>,
    applying_bytes: usize,
}

impl Admission {
    /// Returns the number of waiting proposals.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns the maximum bytes that a client may have queued and still count as light, which
    /// gives it priority. With a fixed bound, one pause would make a steady client count as heavy,
    /// and its share would then be too small to catch up.
    fn light_bytes(&self) -> usize {
        let average = self.bytes / self.queues.len().max(1);
        (average / 2).clamp(LIGHT_CLIENT_BYTES, 4 * LIGHT_CLIENT_BYTES)
    }

    /// Returns whether a proposal of `client` fits into the queue, given `sent` uncommitted bytes.
    /// The last quarter of `limit` is reserved for clients with short queues, and half of that for
    /// the shortest.
    fn fits(&self, client: Option<u64>, proposal: &Proposal, sent: usize, limit: usize) -> bool {
        let waiting = client.map(|client| self.queues.get(&client).map_or(0, |it| it.bytes));
        let eighths = match waiting {
            Some(bytes) if bytes > self.light_bytes() => 6,
            Some(bytes) if bytes + weight(proposal) > LIGHT_CLIENT_BYTES => 7,
            _ => 8,
        };
        sent + self.bytes + weight(proposal) <= limit / 8 * eighths
    }

    fn push(&mut self, client: u64, proposal: Proposal, now: u64) {
        let light_bytes = self.light_bytes();
        let queue = self.queues.entry(client).or_default();
        let bytes = weight(&proposal);
        queue.proposals.push_back((now, proposal));
        queue.bytes += bytes;
        if queue.proposals.len() == 1 {
            self.turns
                .insert((self.turn + queue.steps(light_bytes), client));
        }
        self.bytes += bytes;
        self.count += 1;
    }

    /// Removes and returns the next proposal in fair-queueing order.
    fn pop(&mut self) -> Option<Proposal> {
        let (turn, client) = self.turns.pop_first()?;
        let proposal = self.take(client, u64::MAX);
        self.turn = turn;
        if let Some(queue) = self.queues.get(&client) {
            let steps = queue.steps(self.light_bytes());
            self.turns.insert((turn + steps, client));
        }
        proposal
    }

    /// Takes all proposals that arrived at `tick` or earlier.
    fn take_until(&mut self, tick: u64) -> Vec<Proposal> {
        let mut taken = Vec::new();
        let mut turns = std::mem::take(&mut self.turns);
        turns.retain(|(_, client)| {
            taken.extend(std::iter::from_fn(|| self.take(*client, tick)));
            self.queues.contains_key(client)
        });
        self.turns = turns;
        debug_assert_eq!(self.turns.len(), self.queues.len());
        debug_assert!(!self.turns.is_empty() || (self.count, self.bytes) == (0, 0));
        taken
    }

    /// Takes the first proposal of a client, if it arrived at `tick` or earlier.
    fn take(&mut self, client: u64, tick: u64) -> Option<Proposal> {
        let queue = self.queues.get_mut(&client)?;
        let is_due = |(arrival, _): &mut (u64, Proposal)| *arrival <= tick;
        let (_, proposal) = queue.proposals.pop_front_if(is_due)?;
        queue.bytes -= weight(&proposal);
        self.bytes -= weight(&proposal);
        self.count -= 1;
        if queue.proposals.is_empty() {
            self.queues.remove(&client);
        }
        Some(proposal)
    }

    /// Notes that the entry at `index` is committed, with `bytes` of this member's proposals.
    pub(super) fn committed(&mut self, index: u64, bytes: usize) {
        if bytes > 0 {
            self.applying.push_back((index, bytes));
            self.applying_bytes += bytes;
        }
    }

    /// Notes that entries up to `index` are applied.
    pub(super) fn applied(&mut self, index: u64) {
        while let Some((_, bytes)) = self.applying.pop_front_if(|(at, _)| *at <= index) {
            self.applying_bytes -= bytes;
        }
    }
}

impl Replica {
    /// Accepts a proposal. A client's proposal is subject to fair queueing; the member's own
    /// bypasses it, and is refused while the member is out of service.
    pub(super) fn propose(&mut self, client: Option<u64>, proposal: Proposal) {
        let is_final = |error: &ApiError| client.is_none() || *error == ApiError::Stopped;
        if let Some(error) = self.refusal().filter(is_final) {
            return self.proposals.refuse(proposal.responder, error);
        }
        let raft = &self.raft;
        let (_, sent) = self.proposals.pending();
        let now = raft.tick;
        let limit = raft.settings.max_queued_bytes;
        let committed = raft.commit_index();
        let gap = committed.saturating_sub(raft.applied);
        if gap > MAX_APPLY_GAP || !self.admission.fits(client, &proposal, sent, limit) {
            let responder = proposal.responder;
            let dropped = &mut self.admission.dropped;
            if client.is_some() && dropped.len() < MAX_DELAYED_REFUSALS {
                dropped.push_back((now, responder));
            } else {
                self.proposals.refuse(responder, ApiError::TooManyRequests);
            }
            return;
        }
        match client.filter(|_| self.admission.count > 0 || !self.has_room()) {
            Some(client) => self.admission.push(client, proposal, now),
            None => self.proposals.push(proposal, now),
        }
    }

    /// Returns the number of proposals that wait for admission.
    #[cfg(feature = "simulation")]
    pub(crate) fn unadmitted(&self) -> usize {
        self.admission.count
    }

    /// Admits queued proposals in fair-queueing order until the window is full.
    pub(super) fn admit(&mut self) {
        while self.admission.count > 0
            && self.has_room()
            && let Some(proposal) = self.admission.pop()
        {
            self.proposals.push(proposal, self.raft.tick);
        }
    }

    /// Returns whether this member's bytes in flight are low enough to admit another client
    /// proposal.
    fn has_room(&self) -> bool {
        let voters = self.raft.membership.voters();
        let window = self.raft.settings.max_pending_bytes / WINDOW_DIVISOR / voters.count().max(1);
        self.proposals.window_bytes() + self.admission.applying_bytes <= window
    }

    /// Refuses the proposals that have waited for the request timeout. Proposals that were
    /// dropped under overload are refused after an election timeout. The search for timed-out proposals
    /// visits every waiting client, so it runs only once per heartbeat interval.
    pub(super) fn expire_unadmitted(&mut self) {
        let now = self.raft.tick;
        let settings = &self.raft.settings;
        let timeout = settings.request_timeout_ticks;
        let is_due = |(arrival, _): &mut (u64, _)| *arrival + settings.election_ticks <= now;
        while let Some((_, responder)) = self.admission.dropped.pop_front_if(is_due) {
            self.proposals.refuse(responder, ApiError::TooManyRequests);
        }
        if now.is_multiple_of(settings.heartbeat_ticks)
            && let Some(tick) = now.checked_sub(timeout)
        {
            let error = match self.raft.leader() {
                0 => ApiError::NoLeader,
                _ => ApiError::TooManyRequests,
            };
            self.refuse_unadmitted(tick, error);
        }
    }

    /// Refuses the proposals that have been queued since `tick` or earlier.
    pub(super) fn refuse_unadmitted(&mut self, tick: u64, error: ApiError) {
        for proposal in self.admission.take_until(tick) {
            self.proposals.refuse(proposal.responder, error);
        }
    }
}
