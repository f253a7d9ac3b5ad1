//! Processes that are paused, as by SIGSTOP or the migration of a virtual machine.
//!
//! Messages wait in the sockets meanwhile. After the pause, the process reads its sockets in any
//! order, so it may see one member's old answers after another member's new requests.

use super::schedule::{Micros, SECOND};
use super::world::World;

/// Minimum length of a leader's pause that lets the other members elect a new leader and write.
const ELECTION_US: Micros = 1_800_000;

impl World {
    /// Pauses a member for a random time.
    pub(super) fn pause(&mut self, id: u64) {
        let long = self.random_delay(2 * SECOND);
        self.pause_for(id, long);
    }

    /// Pauses one member, unless a member was unhealthy in the last second. Usually the pause is
    /// deferred, and hits the leader when it next waits for a quorum to confirm a read. Otherwise
    /// member `id` is paused at once.
    pub(super) fn pause_one(&mut self, id: u64) {
        if !self.is_calm(SECOND) {
            return;
        }
        self.is_pause_due = self.rng.chance(80);
        if !self.is_pause_due {
            self.pause(id);
        }
    }

    /// Pauses a leader that has just sent heartbeats for a read, if `pause_one` has armed this
    /// fault.
    pub(super) fn pause_if_due(&mut self, id: u64) {
        if std::mem::take(&mut self.is_pause_due) && !self.is_healing {
            let long = ELECTION_US + self.rng.below(SECOND / 2);
            self.pause_for(id, long);
        }
    }

    fn pause_for(&mut self, id: u64, long: Micros) {
        self.count_fault("member paused");
        let until = self.schedule.now() + long;
        for other in self.hosts.keys() {
            self.network.stall((*other, id), until);
        }
        self.with_host(id, |host| host.paused_until = host.paused_until.max(until));
    }
}
