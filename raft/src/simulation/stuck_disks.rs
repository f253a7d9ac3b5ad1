//! Injects hanging logs and hanging or full stores, and checks two rules: a short hang must not
//! cause an election, and a leader that is stalled for long must stop leading.

use super::event::{Event, Repair};
use super::plan::Profile;
use super::schedule::{Micros, SECOND};
use super::world::World;

/// The time that a member gets to catch up after its fault has ended.
const CATCH_UP_US: Micros = 3 * SECOND;

impl World {
    /// Lets a disk hang for half a second, unless another disk hangs or this one has hung in the
    /// last 5 s. If it hung every second, it would count as slow, and its member would rightly give
    /// up leadership.
    pub(super) fn slow_disk_for_a_sync(&mut self, id: u64) {
        let last = self.hosts[&id].disk_stuck_until;
        if self.is_calm(0) && last + 5 * SECOND <= self.schedule.now() {
            self.count_fault("sync of 500 ms");
            let until = self.schedule.now() + 500_000;
            self.with_host(id, |host| host.disk_stuck_until = until);
        }
    }

    /// Lets a disk hang for longer than three election timeouts, unless another one hangs or has
    /// just recovered.
    pub(super) fn stick_one_disk(&mut self, id: u64) {
        if self.is_calm(CATCH_UP_US) {
            self.count_fault("disk stuck");
            let until = self.schedule.now() + 4 * SECOND + self.random_delay(2 * SECOND);
            self.with_host(id, |host| host.disk_stuck_until = until);
        }
    }

    /// Fills a store or lets it hang, unless another one is stalled or has just recovered. The log
    /// keeps working.
    pub(super) fn stall_one_store(&mut self, id: u64) {
        if !self.is_calm(CATCH_UP_US) {
            return;
        }
        let now = self.schedule.now();
        if self.rng.chance(20) {
            self.count_fault("store stuck");
            let until = now + 6 * SECOND + self.random_delay(3 * SECOND);
            return self.with_host(id, |host| host.store_stuck_until = until);
        }
        self.count_fault("store full");
        let until = now + self.random_delay(3 * SECOND);
        self.with_host(id, |host| {
            host.fill_store();
            host.store_full_until = until;
        });
        self.schedule.at(until, Event::Repair(Repair::Disk(id)));
    }

    /// Checks a member that has been stalled for long: it must not lead. If there are no other faults,
    /// another member must lead.
    pub(super) fn check_stalled_leader(&self, id: u64) {
        let Some(node) = self.node(id).filter(|node| !node.replica().raft.is_alone()) else {
            return;
        };
        let election_ticks = 10 * self.plan.heartbeat_ticks;
        let waits = &node.waits;
        // Only in this profile is another member certain to take over. In the others, a member with
        // a stuck store may remain the leader.
        let has_successor = self.plan.profile == Profile::FullStores;
        let is_only_fault = matches!(self.plan.profile, Profile::StuckDisks | Profile::FullStores);
        let stall = if is_only_fault && waits.log > 3 * election_ticks {
            "its log has hung for three election timeouts"
        } else if waits.log > 9 * election_ticks {
            "its log has hung for nine election timeouts"
        } else if has_successor && waits.full_store > 2 * election_ticks {
            "its store has been full for two election timeouts"
        } else if has_successor && waits.store > 9 * election_ticks {
            "it has applied nothing for nine election timeouts"
        } else {
            return;
        };
        if node.replica().raft.is_leader() {
            self.violation(&format!("{id:x} still leads, although {stall}"));
        }
        if is_only_fault && self.leader().is_none() {
            self.violation(&format!("no member leads for {id:x}, although {stall}"));
        }
    }
}
