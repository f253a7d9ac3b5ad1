//! Link faults, one at a time, that must affect clients no more than they would on etcd.
//!
//! | fault | rule |
//! |---|---|
//! | links are throttled, and carry a large write | the leader stays, because the write takes less than the request timeout |
//! | a connection reset loses a full admission window of writes | the next write at that member succeeds at once |
//! | no member hears another | no lease expires whose holder keeps renewing it (`promises`) |
//!
//! A reset is often followed by a change of the leader, after which the member resends its lost
//! writes. `callers` checks that it resends no abandoned ones.

use varve_types::{Command, DeleteRangeRequest};

use super::event::{Event, Repair};
use super::inbox::Inbox;
use super::network::Link;
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::consensus::io::TurnInput;
use crate::responder::{Proposal, Responder};

/// The client connection id of the writes that test faulty network links.
const CONNECTION: u64 = u64::MAX - 1;

const NARROW_BYTES_PER_SECOND: u64 = 60_000;
const LONG_WRITE_BYTES: usize = 150_000;

/// The size in bytes of the test write that is sent just before a simulated connection reset. It exceeds the
/// bytes that admission control lets a member have in flight.
const WINDOW_WRITE_BYTES: usize = 50_000;

/// How long the simulated connection-reset fault stalls a connection between members before it resets it.
const STALL_US: Micros = 400_000;

/// A scheduled follow-up action or check of a link fault.
#[derive(Debug, Clone, Copy)]
pub(super) enum LinkStep {
    Reset(Link),
    /// Checks that the write sent after a connection reset has been answered.
    ExpectWrite,
    ReplaceLeader,
    /// Checks that at most this many leaders have been elected in the run.
    ExpectTerms(u64),
}

#[derive(Default)]
pub(super) struct BadLinks {
    /// The earliest time at which the next fault may begin.
    pub(super) calm_at: Micros,
    /// Acknowledgements of the probe writes that check that a member still serves writes after a simulated
    /// connection reset.
    written: Inbox<()>,
}

impl World {
    /// Begins a link fault, unless the previous one is still active.
    pub(super) fn spoil_links(&mut self, id: u64) {
        let now = self.schedule.now();
        if !self.is_settled() {
            // Allow no fault until a second after the cluster has settled: the members need that
            // time to receive each other's health reports.
            self.bad_links.calm_at = self.bad_links.calm_at.max(now + SECOND);
        }
        let Some(leader) = self.leader().filter(|_| now >= self.bad_links.calm_at) else {
            return;
        };
        let long = match self.rng.below(4) {
            0 => self.narrow_links(leader, id),
            1 => self.cut_all(),
            _ if id != leader => self.stall_before_reset((id, leader)),
            _ => return,
        };
        self.bad_links.calm_at = now + long + SECOND;
    }

    /// Returns whether all members serve under one leader.
    fn is_settled(&self) -> bool {
        let leader = self.leader();
        let serves = |id: &u64| {
            self.node(*id).is_some_and(|node| {
                let raft = &node.replica().raft;
                !raft.has_old_version()
                    && Some(raft.leader()) == leader
                    && !node.handle.refuses_requests()
            })
        };
        self.hosts.keys().all(serves)
    }

    /// Throttles all links of member `id`, and sends a large write to it. Returns the duration of
    /// the fault.
    fn narrow_links(&mut self, leader: u64, id: u64) -> Micros {
        self.count_fault("narrow links");
        let long = 6 * SECOND;
        let others = self.hosts.keys().filter(|other| **other != id);
        let links: Vec<_> = others.flat_map(|it| [(id, *it), (*it, id)]).collect();
        for link in links {
            self.narrow(link, NARROW_BYTES_PER_SECOND, long);
        }
        let writer = if self.rng.chance(50) { leader } else { id };
        self.write_bytes(writer, LONG_WRITE_BYTES, Inbox::default());
        let step = LinkStep::ExpectTerms(self.invariants.terms_led());
        self.schedule.after(long, Event::LinkStep(step));
        long
    }

    pub(super) fn narrow(&mut self, link: Link, bytes_per_second: u64, long: Micros) {
        self.network.set_rate(link, Some(bytes_per_second));
        self.schedule
            .after(long, Event::Repair(Repair::LinkRate(link)));
    }

    /// Cuts all links. Returns the duration of the fault, including the election after it.
    fn cut_all(&mut self) -> Micros {
        self.count_fault("all links cut");
        let long = self.random_delay(3 * SECOND);
        let ids = || self.hosts.keys().copied();
        let links = ids().flat_map(|one| ids().map(move |other| (one, other)));
        self.cut(links.collect(), long);
        long + 2 * SECOND
    }

    /// Fills a follower's admission window while its connection delivers nothing. Returns the
    /// duration of the fault.
    fn stall_before_reset(&mut self, link: Link) -> Micros {
        self.count_fault("connection reset");
        self.network.stall(link, self.schedule.now() + STALL_US + 1);
        self.write_bytes(link.0, WINDOW_WRITE_BYTES, Inbox::default());
        let reset = Event::LinkStep(LinkStep::Reset(link));
        self.schedule.after(STALL_US, reset);
        STALL_US + 2 * SECOND
    }

    /// Breaks a connection, and reports the break to the sending member.
    pub(super) fn reset(&mut self, link: Link) {
        self.network.break_connection(link);
        self.input(link.0, TurnInput::Unreachable(link.1));
    }

    pub(super) fn take_link_step(&mut self, step: LinkStep) {
        match step {
            _ if self.is_healing => {}
            LinkStep::Reset(link) => {
                self.reset(link);
                self.write_bytes(link.0, 1, self.bad_links.written.clone());
                self.schedule
                    .after(SECOND, Event::LinkStep(LinkStep::ExpectWrite));
            }
            LinkStep::ExpectWrite => {
                if self.bad_links.written.take().is_empty() {
                    self.violation("a write after a reset has not passed within a second");
                }
                self.count("write passed after a reset");
                if self.rng.chance(70) {
                    self.after_about(200_000, Event::LinkStep(LinkStep::ReplaceLeader));
                }
            }
            LinkStep::ReplaceLeader => {
                if let Some(leader) = self.leader() {
                    self.input(leader, TurnInput::HandOver);
                }
            }
            LinkStep::ExpectTerms(terms) if self.invariants.terms_led() > terms => {
                self.violation(&format!(
                    "a narrow link moved the leader: {}",
                    self.states()
                ));
            }
            LinkStep::ExpectTerms(_) => {}
        }
    }

    /// Sends a write of about `bytes` bytes that changes nothing. Its success is reported to
    /// `written`.
    pub(super) fn write_bytes(&mut self, id: u64, bytes: usize, written: Inbox<()>) {
        let key = vec![b'-'; bytes];
        let command = Command::DeleteRange(DeleteRangeRequest::key(&key));
        let responder = Responder::new(move |answer| {
            if answer.is_ok() {
                written.push(());
            }
        });
        let proposal = Proposal::of(&command, responder);
        self.with_node(id, |node| node.handle.propose_for(CONNECTION, proposal));
    }
}
