//! Checks progress: while a quorum works, the clients of each healthy member get their writes through,
//! whatever the other members' clients do.
//!
//! In the profiles in which at most one member is unhealthy, each member has a steady client. It
//! deletes a key that does not exist, so its writes go through the whole write path and leave no
//! history. It sends without waiting for answers. In the profile `Crowded`, some of these clients
//! flood their members.

use std::collections::BTreeMap;

use varve_types::{ApiError, Command, DeleteRangeRequest};

use super::event::Event;
use super::inbox::Inbox;
use super::node::SimNode;
use super::plan::Profile;
use super::schedule::{Micros, SECOND};
use super::world::World;
use crate::responder::{Proposal, Responder};

/// The connection id of the client that writes continuously to each member to check liveness.
const CONNECTION: u64 = u64::MAX;

/// The nonexistent key that the liveness check's clients keep deleting. It is long, so that the log of a
/// member that stalls fills within a run.
const KEY: [u8; 1000] = [b'-'; 1000];

/// Mean time between two writes of a client that overloads its member.
const FLOOD_US: Micros = 1_000;

/// The state of the probe clients that write continuously to each member to check liveness.
#[derive(Default)]
pub(super) struct Progress {
    /// The time of each member's last successful liveness probe write, by member id. Until one succeeds, it
    /// is the time of the member's first check.
    served: BTreeMap<u64, Micros>,
    /// Unprocessed answers to the liveness check's writes: member id, send time, and the error if there was
    /// one.
    answers: Inbox<(u64, Micros, Option<ApiError>)>,
}

/// Returns the mean time between two writes of a liveness probe client, and the longest allowed
/// time without a completed write. Returns `None` if the profile's faults may break the quorum.
fn pace(profile: Profile) -> Option<(Micros, Micros)> {
    match profile {
        Profile::Crowded => Some((10_000, 200_000)),
        Profile::Fair | Profile::SlowDisks => Some((200_000, 2 * SECOND)),
        // Allow a longer gap: with only one tick per heartbeat interval, the vote can split twice.
        Profile::Pauses => Some((200_000, 6 * SECOND)),
        Profile::StuckDisks | Profile::FullStores | Profile::Failovers => {
            Some((200_000, 4 * SECOND))
        }
        _ => None,
    }
}

impl World {
    /// Gives a member a liveness probe client, if the fault profile uses them.
    pub(super) fn add_steady_client(&mut self, id: u64) {
        if let Some((usual, _)) = pace(self.plan.profile) {
            let floods = self.plan.profile == Profile::Crowded && self.rng.chance(60);
            let gap = if floods { FLOOD_US } else { usual };
            self.schedule.after(SECOND, Event::SteadyWrite(id, gap));
        }
    }

    /// Sends the next write of a member's liveness probe client, and checks that earlier writes
    /// succeed.
    pub(super) fn steady_write(&mut self, id: u64, gap: Micros) {
        if self.is_healing {
            return;
        }
        let has_had_leader = |node: &&SimNode| node.replica().status().leader_changes > 0;
        let Some(node) = self.node(id).filter(has_had_leader) else {
            return self.after_about(100_000, Event::SteadyWrite(id, gap));
        };
        let sent = self.schedule.now();
        let answers = self.progress.answers.clone();
        let responder = Responder::new(move |answer| answers.push((id, sent, answer.err())));
        let command = Command::DeleteRange(DeleteRangeRequest::key(&KEY));
        let proposal = Proposal::of(&command, responder);
        node.handle.propose_for(CONNECTION, proposal);
        self.check_progress(id);
        self.after_about(gap, Event::SteadyWrite(id, gap));
    }

    fn check_progress(&mut self, id: u64) {
        let now = self.schedule.now();
        for (member, sent, error) in self.progress.answers.take() {
            let Some(error) = error else {
                self.count("steady write done");
                self.progress.served.insert(member, now);
                continue;
            };
            // `TimeoutConnectionLost` is allowed, because a member that has installed a snapshot
            // cannot know the outcome of its writes.
            let is_excused = sent < self.hosts[&member].excused_until
                || error == ApiError::TimeoutConnectionLost;
            if self.plan.profile == Profile::Failovers && !is_excused {
                self.violation(&format!(
                    "a write at the healthy member {member:x} failed: {error}"
                ));
            }
        }
        let served = *self.progress.served.entry(id).or_insert(now);
        let waited = now.saturating_sub(served.max(self.hosts[&id].unhealthy_until()));
        if pace(self.plan.profile).is_some_and(|(_, limit)| waited > limit) {
            self.violation(&format!(
                "the clients of the healthy member {id:x} have completed no write for {waited} us:{}",
 self.states()
            ));
        }
    }

    /// Returns whether all members have been healthy for this long.
    pub(super) fn is_calm(&self, long: Micros) -> bool {
        let now = self.schedule.now();
        let mut hosts = self.hosts.values();
        hosts.all(|host| host.unhealthy_until() + long <= now)
    }
}
