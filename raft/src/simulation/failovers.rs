//! One failure at a time, which the clients of the other members must not notice.
//!
//! | failure | rule |
//! |---|---|
//! | any | no write at another member fails (`progress`) |
//! | the leader's process exits | another member leads before an election timeout has passed |
//! | the leader's disk becomes slow | another member leads within 10 s |
//! | the link between the leader and a follower is cut | that follower's clients go on (`progress`) |
//! | a member reaches nobody | it refuses requests within two election timeouts |

use super::event::{Event, Repair};
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::consensus::io::TurnInput;

/// The time of a sync on a slow disk.
const SLOW_SYNC_US: Micros = 150_000;

/// How long all members must have been healthy before the next failure is injected.
const SETTLE_US: Micros = SECOND;

/// A rule that must hold for a member some time after a failure.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expectation {
    IsSucceeded,
    Refuses,
}

impl World {
    /// Injects a failure, unless the previous one has just ended.
    pub(super) fn fail_one(&mut self, id: u64) {
        let is_upgraded = self
            .nodes()
            .all(|node| !node.replica().raft.has_old_version());
        let is_ready = is_upgraded && self.is_calm(SETTLE_US);
        let Some(leader) = self.leader().filter(|_| is_ready) else {
            return;
        };
        match self.rng.below(7) {
            0 | 1 => self.kill_leader(leader),
            2 => self.slow_leader(leader),
            3 | 4 if id != leader => self.cut_link(leader, id),
            5 => self.isolate(id),
            _ => self.isolate(leader),
        }
    }

    fn kill_leader(&mut self, id: u64) {
        self.count_fault("leader killed");
        self.end_process(id);
        self.forget_requests(id);
        self.schedule
            .after(SECOND, Event::Start(id, self.hosts[&id].lives));
        self.excuse(id, 2 * SECOND);
        // Check the election time only with three members, because more followers can split the
        // vote.
        if self.hosts.len() == 3 {
            self.schedule
                .after(800_000, Event::Expect(id, Expectation::IsSucceeded));
        }
    }

    fn slow_leader(&mut self, id: u64) {
        if self
            .node(id)
            .is_some_and(|node| node.replica().status().hand_overs > 0)
        {
            // Skip a leader that has transferred leadership before: it may still be in the cooldown
            // between two transfers.
            return;
        }
        self.count_fault("slow leader");
        let factor = SLOW_SYNC_US / self.plan.sync_us;
        let long = 10 * SECOND;
        self.with_host(id, |host| host.disk_factor = factor);
        self.excuse(id, long);
        self.schedule
            .after(long, Event::Expect(id, Expectation::IsSucceeded));
        self.schedule
            .after(long, Event::Repair(Repair::DiskSpeed(id)));
    }

    fn cut_link(&mut self, leader: u64, follower: u64) {
        self.count_fault("link to the leader cut");
        let mut links = vec![(leader, follower), (follower, leader)];
        if self.rng.chance(40) {
            links.remove(self.rng.below(2) as usize);
        }
        let long = 5 * SECOND;
        self.cut(links, long);
        self.excuse(leader, long);
    }

    fn isolate(&mut self, id: u64) {
        self.cut_off(id, 2_500_000);
        self.excuse(id, 4 * SECOND);
        self.schedule
            .after(2 * SECOND, Event::Expect(id, Expectation::Refuses));
    }

    /// Exempts a member from availability checks for the time `long`, and blocks other failures
    /// meanwhile.
    fn excuse(&mut self, id: u64, long: Micros) {
        let until = self.schedule.now() + long;
        self.with_host(id, |host| host.excused_until = until);
    }

    pub(super) fn expect(&self, id: u64, expectation: Expectation) {
        let holds = match expectation {
            Expectation::IsSucceeded => self.leader().is_some_and(|leader| leader != id),
            Expectation::Refuses => self.node(id).is_some_and(|it| it.handle.refuses_requests()),
        };
        if !holds && !self.is_healing {
            let states = self.states();
            self.violation(&format!(
                "{expectation:?} does not hold for {id:x}: {states}"
            ));
        }
    }

    /// Schedules the moments at which the other members find that a member's process has exited.
    /// They try to connect several times.
    pub(super) fn break_connections(&mut self, id: u64) {
        let others: Vec<u64> = self.running().into_iter().filter(|it| *it != id).collect();
        for other in others {
            for least in [self.plan.latency_us, 40_000, 200_000] {
                let delay = least + self.random_delay(self.plan.latency_us);
                self.schedule.after(delay, Event::Refused((other, id)));
            }
        }
    }

    /// Tells a member that a peer refuses its connection, unless the peer has restarted.
    pub(super) fn connection_refused(&mut self, from: u64, to: u64) {
        if self.node(to).is_none() && !self.network.is_cut((from, to)) {
            self.input(from, TurnInput::Down(to));
        }
    }
}
