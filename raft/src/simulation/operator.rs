//! The simulated operator. It asks for random membership changes during the run.
//!
//! An added member starts some time later. A removed member stops when it learns of its removal:
//! from its log, from another member, or at a restart.

use std::sync::Arc;

use varve_engine::disk::sim::Rng;
use varve_types::{ApiError, AuthChange, ClusterVersion, Command, Quota, opcode};

use super::event::Event;
use super::host::{Condition, Host};
use super::node::SimNode;
use super::plan::Profile;
use super::requests;
use super::schedule::SECOND;
use super::world::{Outcomes, World};
use crate::auth::{Auth, GUEST, ROOT};
use crate::config::Joining;
use crate::membership::change::Change;
use crate::membership::identity;
use crate::membership::{self, Membership};
use crate::responder::{Proposal, Responder};

/// The cluster size at which the simulated operator stops adding members.
const MAX_MEMBERS: usize = 6;

/// The simulation changes users and roles in one of this many runs, selected by the seed.
const AUTH_SEEDS: u64 = 7;
/// One seed in this many simulates an upgrade, in which an operator holds and releases the cluster version at
/// random. The other seeds raise it at once.
const VERSION_SEEDS: u64 = 9;
/// The modulus that maps a simulation's seed to its storage quotas. With remainder 0 a full store refuses
/// writes, with 1 most members compact history early to make room, and otherwise there is no quota.
const QUOTA_SEEDS: u64 = 5;
/// The storage quotas, in bytes, from which each member draws one. They are small enough for clients to
/// reach between two compactions.
const QUOTA_BYTES: [u64; 3] = [5_000, 10_000, 20_000];

/// The prefix that marks the recorded outcome of a membership change as incorrect.
const WRONG: &str = "wrong: ";

/// Returns a responder that counts the outcome of a change, or of a leadership transfer.
fn counted(outcomes: &Outcomes, change: Option<Change>) -> Responder<Arc<Membership>> {
    let outcomes = Arc::clone(outcomes);
    Responder::new(move |outcome| {
        let text = text_of(&outcome, change.as_ref());
        *outcomes.lock().entry(text).or_default() += 1;
    })
}

fn text_of(outcome: &Result<Arc<Membership>, ApiError>, change: Option<&Change>) -> String {
    let (members, change) = match (outcome, change) {
        (Err(error), _) => return format!("change refused: {error}"),
        (Ok(_), None) => return "leadership moved".to_owned(),
        (Ok(members), Some(change)) => (members, change),
    };
    let id = change.member_id();
    let is_fine = match change {
        Change::Remove(_) | Change::Replace { .. } => members.get(id).is_none(),
        // Another change of the same batch may have removed the member.
        _ => members.get(id).is_some() || members.is_removed(id),
    };
    if is_fine {
        return "members changed".to_owned();
    }
    format!("{WRONG}after {change:?} there are {members:?}")
}

impl World {
    /// Asks a random member for a random change, and schedules the next one.
    pub(super) fn operate(&mut self) {
        self.start_missing();
        let delay = if self.is_healing {
            SECOND
        } else {
            self.random_delay(self.plan.change_us.max(1))
        };
        if self.plan.change_us > 0 {
            self.schedule.after(delay, Event::Operator);
        }
        if self.is_healing {
            return;
        }
        let running = self.running();
        let (Some(newest), Some(at)) = (self.newest(), self.pick(&running)) else {
            return;
        };
        let ids: Vec<u64> = newest.members().map(|member| member.id).collect();
        let Some(some) = self.pick(&ids) else {
            return;
        };
        if self.seed.is_multiple_of(AUTH_SEEDS) {
            self.change_auth(at);
        }
        let change = match self.rng.below(10) {
            0..=4 if ids.len() < MAX_MEMBERS => {
                let is_learner = self.rng.chance(50);
                Change::Add(self.new_member(is_learner))
            }
            0..=5 => Change::Remove(some),
            6 => Change::Update {
                id: some,
                peer_urls: self.new_member(false).peer_urls,
            },
            7 | 8 => {
                let mut learners = newest.members().filter(|member| member.is_learner);
                Change::Promote(learners.next().map_or(some, |learner| learner.id))
            }
            _ => {
                let responder = counted(&self.outcomes, None);
                return self.with_node(at, |node| node.handle.move_leader(some, responder));
            }
        };
        self.ask(at, change);
    }

    fn ask(&mut self, at: u64, change: Change) {
        self.trace(|_| format!("{at:x} is asked for {change:?}"));
        let responder = counted(&self.outcomes, Some(change.clone()));
        self.with_node(at, |node| node.handle.change(change, responder));
    }

    /// Makes a member propose its name, unless the membership already records it. If the member is
    /// the leader, it also proposes its own quota.
    pub(super) fn publish_member(&mut self, id: u64) {
        let mut flags = Rng::new(self.seed.wrapping_add(id));
        let own = QUOTA_BYTES[flags.below(3) as usize];
        let bytes = match self.seed % QUOTA_SEEDS {
            1 if flags.chance(80) => Some(own | Quota::GIVES_WAY),
            0 | 1 => Some(own),
            _ => None,
        };
        let Some(node) = self.node(id) else {
            return;
        };
        if node.members().get(id).is_some_and(|own| !own.is_started()) {
            let attributes = varve_types::MemberAttributes {
                member_id: id,
                name: format!("j{id:x}"),
                client_urls: vec![format!("http://10.0.2.{}:2379", id % 256)],
            };
            // The attributes and the quota are proposed repeatedly until the membership has them.
            requests::propose(&node.handle, &Command::MemberAttributes(attributes), |_| {});
        }
        let is_set = matches!(node.members().quota(), Some(set) if set.member_id == id);
        if let Some(bytes) = bytes
            && node.replica().raft.is_leader()
            && !is_set
        {
            let quota = Quota {
                member_id: id,
                bytes,
            };
            requests::propose(&node.handle, &Command::Quota(quota), |_| {});
        }
    }

    /// In an upgrade with faults, makes the first leader set a hold below the oldest version, as release
    /// 0.5.0 could.
    pub(super) fn hold_old_version(&mut self, id: u64) {
        const HELD: &str = "cluster version held below the oldest";
        let may_be_late = matches!(self.plan.profile, Profile::Network | Profile::Everything);
        if !may_be_late || !self.is_upgrade() || self.counts.contains_key(HELD) {
            return;
        }
        let is_first_leader = |node: &SimNode| {
            let raft = &node.replica().raft;
            raft.has_old_version() && raft.is_leader()
        };
        if self.node(id).is_some_and(is_first_leader) {
            let name = ClusterVersion(3).hold_role();
            let hold = Command::Auth(AuthChange::AddRole { name });
            let commands = Proposal::of(&hold, Responder::new(drop)).commands;
            self.with_node(id, |node| {
                node.replica_mut().raft.propose_unawaited(&commands, 1)
            });
            self.count(HELD);
        }
    }

    fn is_upgrade(&self) -> bool {
        self.seed.is_multiple_of(VERSION_SEEDS)
    }

    /// Makes a member propose the newest cluster version, or change a hold.
    pub(super) fn raise_version(&mut self, id: u64) {
        let host = self.hosts.get(&id);
        let Some(node) = host.and_then(|host| host.node.as_ref()) else {
            return;
        };
        if node.members().cluster_version() == ClusterVersion::NEWEST {
            return;
        }
        let choice = self.is_upgrade().then(|| self.rng.below(4));
        let name = ClusterVersion::OLDEST.hold_role();
        let change = match choice {
            Some(0 | 1) => AuthChange::AddRole { name },
            Some(2) => AuthChange::DeleteRole { name },
            _ => {
                let version = [ClusterVersion::NEWEST.0];
                let ignored = Responder::new(|_| {});
                let raise = Proposal::of_encoded(opcode::CLUSTER_VERSION, &version, ignored);
                return node.handle.propose(raise);
            }
        };
        requests::propose(&node.handle, &Command::Auth(change), |_| {});
    }

    /// Proposes a change of users or roles at a member. The simulation compares the members' users
    /// and roles after each entry.
    fn change_auth(&mut self, at: u64) {
        let name = format!("r{}", self.rng.below(4));
        let change = match self.rng.below(4) {
            0 => AuthChange::DeleteRole { name },
            1 if name.as_str() < "r2" => return self.replace_token_key(at),
            1 => AuthChange::Disable,
            2 => AuthChange::AddUser {
                name,
                password: "hash".to_owned(),
            },
            _ => AuthChange::AddRole { name },
        };
        if let Some(node) = self.node(at) {
            requests::propose(&node.handle, &Command::Auth(change), |_| {});
        }
    }

    /// Enables authentication for root and guests with a weak token signing key, replaces that key, and
    /// sets the key prefix of the v2 API and the id of the data.
    fn replace_token_key(&mut self, at: u64) {
        let Some(node) = self.node(at) else {
            return;
        };
        let change = |change| requests::propose(&node.handle, &Command::Auth(change), |_| {});
        for (name, password) in [(ROOT, "hash"), (GUEST, "")] {
            change(AuthChange::AddUser {
                name: name.to_owned(),
                password: password.to_owned(),
            });
        }
        change(AuthChange::GrantRole {
            user: ROOT.to_owned(),
            role: ROOT.to_owned(),
        });
        let weak = b"hash";
        change(AuthChange::Enable {
            secret: weak.to_vec(),
        });
        for (opcode, body) in [
            (opcode::ALLOW_GUESTS, &weak[..]),
            (opcode::TOKEN_KEY, &[at as u8; Auth::KEY_BYTES]),
            (opcode::V2_PREFIX, &at.to_le_bytes()),
            (opcode::DATA_ID, &at.to_le_bytes()),
        ] {
            let proposal = Proposal::of_encoded(opcode, body, Responder::new(drop));
            node.handle.propose(proposal);
        }
    }

    fn new_member(&mut self, is_learner: bool) -> membership::Member {
        let number = self.next_member;
        self.next_member += 1;
        let peer_urls = vec![format!("http://10.0.1.{number}:2380")];
        membership::Member {
            id: identity::added_member_id(&peer_urls, number),
            peer_urls,
            is_learner,
            is_promotable: is_learner && number % 2 == 0,
            ..membership::Member::default()
        }
    }

    /// Starts members that were added and have not run yet.
    pub(super) fn start_missing(&mut self) {
        let Some(newest) = self.newest() else {
            return;
        };
        let missing: Vec<membership::Member> = newest
            .members()
            .filter(|member| !self.hosts.contains_key(&member.id))
            .filter(|member| !self.gone.contains(&member.id))
            .cloned()
            .collect();
        for added in missing {
            let bootstrap = self.initial.membership("sim");
            let bootstrap = bootstrap.unwrap_or_else(|error| self.violation(&error.to_string()));
            let join = Joining {
                cluster_id: bootstrap.cluster_id(),
                member_id: added.id,
                members: (*newest).clone(),
            };
            let host = Host::new(&self.initial, &added, &self.plan, self.seed, Some(join));
            self.hosts.insert(added.id, host);
            self.count_fault("member joined");
            self.start(added.id);
        }
    }

    /// Asks for the replacement of a damaged member, and again every second until it is done. A
    /// learner with a new id takes its place and is promoted automatically.
    pub(super) fn replace(&mut self, id: u64) {
        let running = self.running();
        let (Some(newest), Some(at)) = (self.newest(), self.pick(&running)) else {
            return self.schedule.after(SECOND, Event::Replace(id));
        };
        if let Some(damaged) = newest.get(id) {
            self.schedule.after(SECOND, Event::Replace(id));
            let by = membership::Member {
                // Derive the new id from the old one, so that every retry names the same id.
                id: identity::added_member_id(&damaged.peer_urls, id as i64),
                ..damaged.clone()
            };
            return self.ask(at, Change::Replace { id, by });
        }
        self.hosts.remove(&id);
        self.gone.insert(id);
        self.count_fault("damaged member replaced");
        // This event starts the new member.
        self.schedule.after(SECOND, Event::Operator);
    }

    /// Returns the member ids of the newest membership. Returns `None` if one of these members is
    /// down, or if a damaged member still awaits its replacement.
    pub(super) fn current(&self) -> Option<Vec<u64>> {
        let newest = self.newest()?;
        let runs = |id: &u64| self.hosts.get(id).is_some_and(|host| host.node.is_some());
        let ids: Vec<u64> = newest.members().map(|member| member.id).collect();
        let is_damaged = |host: &Host| matches!(host.condition, Condition::Damaged(_));
        let none_damaged = !self.hosts.values().any(is_damaged);
        (none_damaged && ids.iter().all(runs)).then_some(ids)
    }

    /// Returns the description of a membership change whose outcome was incorrect, if there was
    /// one.
    pub(super) fn wrong_change(&self) -> Option<String> {
        let outcomes = self.outcomes.lock();
        outcomes.keys().find(|it| it.starts_with(WRONG)).cloned()
    }
}
