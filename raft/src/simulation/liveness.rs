//! Repairs just enough members to form a quorum, and checks that they serve clients while the other
//! members stay degraded.
//!
//! Safety checks pass on a cluster that does nothing, and a check after all faults have ended
//! misses a cluster that blocks while one fault lasts. So here each member outside the quorum keeps
//! one [`Ailment`], and its clients keep sending long writes. After [`SETTLE_US`], and for
//! [`OBSERVED_US`]:
//!
//! - each member of the quorum completes a write at least once in [`MAX_GAP_US`];
//! - at most [`MAX_NEW_TERMS`] further leaders are elected;
//! - a lease that nobody renews expires within [`MAX_LEASE_US`].

use std::collections::BTreeMap;

use varve_types::{Command, LeaseGrantRequest};

use super::inbox::Inbox;
use super::network::Link;
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::responder::{Proposal, Responder};

/// The time that the healthy quorum gets to catch up and to replace a degraded leader.
const SETTLE_US: Micros = 10 * SECOND;
const OBSERVED_US: Micros = 18 * SECOND;
/// The longest time without a completed write. A leader with very slow links steps down after 7 s.
/// Two network frames that take 7 s each may still be in flight then, and the heartbeats in them
/// keep a follower from voting. The election takes up to 3 s.
const MAX_GAP_US: Micros = 24 * SECOND;
/// Maximum leader changes while the quorum is observed. A leader may notice only late that its disk
/// is full or slow. With five members, the same can happen to its successor.
const MAX_NEW_TERMS: u64 = 2;
/// The time within which an unrenewed lease of [`LEASE_TTL`] seconds must expire. It allows for a
/// delay of 3 s by long messages, and for a late leader change.
const MAX_LEASE_US: Micros = 15 * SECOND;

/// The id of the lease that nobody renews. The lock clients' lease ids count from 1.
const LEASE_ID: i64 = i64::MAX;
const LEASE_TTL: i64 = 2;

/// The interval at which the clients write, and the persistent faults are reapplied.
const BEAT_US: Micros = 250_000;
const CRAWLING_BYTES_PER_SECOND: u64 = 1_000;
/// Size of a long write. A link that is throttled to the lowest rate needs 40 s for it.
const LONG_WRITE_BYTES: usize = 40_000;
const SLOW_SYNC_US: Micros = 150_000;

/// A persistent fault of a member outside the quorum.
#[derive(Debug, Clone, Copy)]
enum Ailment {
    SendsSlowly,
    ReceivesSlowly,
    Crawls,
    Mute,
    Deaf,
    /// All the member's links are cut and restored in turn, each for this many tenths of `BEAT_US`.
    /// A period of whole seconds could drop every retry of a message.
    Flaps(u64),
    FullStore,
    FullLog,
    SlowDisk,
    StuckDisk,
}

impl Ailment {
    const ALL: [Self; 12] = [
        Self::SendsSlowly,
        Self::SendsSlowly,
        Self::ReceivesSlowly,
        Self::Crawls,
        Self::Mute,
        Self::Deaf,
        Self::Flaps(21),
        Self::Flaps(70),
        Self::FullStore,
        Self::FullLog,
        Self::SlowDisk,
        Self::StuckDisk,
    ];
}

/// The state of the liveness phase: the healthy and the degraded members, and the answers that the
/// quorum's clients got.
struct Trial {
    ailments: BTreeMap<u64, Ailment>,
    /// For each member of the quorum, its new answers and the time of its last one.
    quorum: BTreeMap<u64, (Inbox<()>, Micros)>,
    beats: u64,
}

impl World {
    /// Runs the phase in which only a quorum is healthy.
    pub(super) fn check_liveness(&mut self) {
        let mut trial = self.pick_quorum();
        self.heal();
        // Reset the quorum's connections: earlier faults may have delayed messages by 30 s.
        for &from in trial.quorum.keys() {
            for &to in trial.quorum.keys().filter(|to| **to != from) {
                self.reset((from, to));
                self.network.forget_delays((from, to));
            }
        }
        let start = self.schedule.now() + SETTLE_US;
        while self.schedule.now() < start {
            self.beat(&mut trial);
        }
        let terms = self.invariants.terms_led();
        let grants = Inbox::default();
        let mut granted_at = None;
        let mut has_expired = false;
        while self.schedule.now() < start + OBSERVED_US {
            if granted_at.is_none() {
                self.grant_lease(&trial, grants.clone());
            }
            self.beat(&mut trial);
            let now = self.schedule.now();
            if !grants.take().is_empty() {
                granted_at = Some(now);
            }
            for (id, (_, served)) in &trial.quorum {
                let is_served = now <= served + MAX_GAP_US;
                self.demand(&trial, is_served, &format!("{id:x} completes no write"));
            }
            let is_overdue = granted_at.is_some_and(|at| at + MAX_LEASE_US < now);
            has_expired |= granted_at.is_some() && !self.has_dead_lease(&trial);
            let is_ended = has_expired || !is_overdue;
            self.demand(&trial, is_ended, "a lease outlives its holder");
        }
        let has_settled = self.invariants.terms_led() <= terms + MAX_NEW_TERMS;
        self.demand(&trial, has_settled, "leadership does not settle");
        self.count("quorum served beside degraded members");
    }

    /// Gives a persistent fault to as many members as the cluster can spare. Usually the leader is
    /// among them.
    fn pick_quorum(&mut self) -> Trial {
        let mut healthy: Vec<u64> = self.hosts.keys().copied().collect();
        let mut ailments = BTreeMap::new();
        let mut leader = self.leader().filter(|_| self.rng.chance(60));
        while healthy.len() > self.hosts.len() / 2 + 1 {
            let id = leader.take().or(self.pick(&healthy));
            healthy.retain(|other| Some(*other) != id);
            ailments.extend(id.zip(self.pick(&Ailment::ALL)));
        }
        let quorum = healthy
            .into_iter()
            .map(|id| (id, (Inbox::default(), self.schedule.now())));
        Trial {
            ailments,
            quorum: quorum.collect(),
            beats: 0,
        }
    }

    /// Reapplies the persistent faults, which repairs from the random phase may have removed. Then
    /// lets all clients write.
    fn beat(&mut self, trial: &mut Trial) {
        self.network.heal();
        for (&id, &ailment) in &trial.ailments {
            self.inflict(id, ailment, trial.beats);
            self.write_bytes(id, LONG_WRITE_BYTES, Inbox::default());
        }
        for (&id, (answers, _)) in &trial.quorum {
            self.write_bytes(id, 1, answers.clone());
        }
        let end = self.schedule.now() + BEAT_US;
        while self.schedule.now() < end {
            self.step_to_heal();
        }
        for (answers, served) in trial.quorum.values_mut() {
            if !answers.take().is_empty() {
                *served = end;
            }
        }
        trial.beats += 1;
    }

    fn inflict(&mut self, id: u64, ailment: Ailment, beat: u64) {
        let others = || self.hosts.keys().filter(|other| **other != id);
        let out: Vec<Link> = others().map(|other| (id, *other)).collect();
        let back: Vec<Link> = others().map(|other| (*other, id)).collect();
        let both = [&out[..], &back].concat();
        let mut crawl = |links: &[Link]| {
            for link in links {
                (self.network).set_rate(*link, Some(CRAWLING_BYTES_PER_SECOND));
            }
        };
        match ailment {
            Ailment::SendsSlowly => crawl(&out),
            Ailment::ReceivesSlowly => crawl(&back),
            Ailment::Crawls => crawl(&both),
            Ailment::Mute => self.network.cut(&out),
            Ailment::Deaf => self.network.cut(&back),
            Ailment::Flaps(tenths) if (10 * beat / tenths).is_multiple_of(2) => {
                self.network.cut(&both)
            }
            Ailment::Flaps(_) => {}
            Ailment::FullStore | Ailment::FullLog => self.with_host(id, |host| {
                host.repair_disk();
                host.has_disk_fault = true;
                host.had_disk_fault = true;
                match ailment {
                    Ailment::FullStore => host.fill_store(),
                    _ => host.fill_log(),
                }
            }),
            Ailment::SlowDisk => {
                let factor = SLOW_SYNC_US / self.plan.sync_us;
                self.with_host(id, |host| host.disk_factor = factor);
            }
            Ailment::StuckDisk => {
                let until = self.schedule.now() + 2 * BEAT_US;
                self.with_host(id, |host| host.disk_stuck_until = until);
            }
        }
    }

    /// Asks a member of the quorum to grant the lease that is never renewed. Each answer is
    /// reported to `granted`.
    fn grant_lease(&mut self, trial: &Trial, granted: Inbox<()>) {
        let grant = Command::LeaseGrant(LeaseGrantRequest {
            id: LEASE_ID,
            ttl: LEASE_TTL,
        });
        let responder = Responder::new(move |answer| {
            if answer.is_ok() {
                granted.push(());
            }
        });
        let proposal = Proposal::of(&grant, responder);
        if let Some(id) = trial.quorum.keys().next() {
            self.with_node(*id, |node| node.handle.propose(proposal));
        }
    }

    fn has_dead_lease(&self, trial: &Trial) -> bool {
        let nodes = trial.quorum.keys().filter_map(|id| self.node(*id));
        let mut leases = nodes.flat_map(|node| node.view().leases().unwrap_or_default());
        leases.any(|lease| lease.id == LEASE_ID)
    }

    fn demand(&self, trial: &Trial, holds: bool, otherwise: &str) {
        if !holds {
            let ailments = &trial.ailments;
            let states = self.states();
            self.violation(&format!("{otherwise} beside {ailments:x?}: {states}"));
        }
    }
}
