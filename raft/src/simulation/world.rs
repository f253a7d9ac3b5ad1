//! The state of the simulated world: all machines, the network and the clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::DefaultHasher;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use varve_engine::disk::sim::Rng;
use varve_engine::mvcc::{MvccError, Store};

use super::bad_links::BadLinks;
use super::callers::Callers;
use super::event::Event;
use super::history::{Ledger, Operation};
use super::host::Host;
use super::invariants::Invariants;
use super::network::Network;
use super::node::{SimNode, SimTransfer};
use super::plan::{Profile, RunPlan};
use super::progress::Progress;
use super::requests::Answers;
use super::schedule::{Micros, SECOND, Schedule};
use super::sessions::Sessions;
use super::watchers::SimWatcher;
use crate::consensus::io::TurnInput;
use crate::membership::initial_cluster::InitialCluster;

/// The result of a check of a store: the store's own error, or a text about wrong data.
pub(super) type Checked = Result<(), Box<dyn std::error::Error>>;

/// Counts of the simulated operator's membership changes and leadership transfers, by outcome.
pub(super) type Outcomes = Arc<Mutex<BTreeMap<String, u64>>>;

#[derive(Default)]
pub(super) struct SimClient {
    /// The operation that the client waits for, and the member that got the request.
    pub(super) waits_for: Option<(usize, u64)>,
    /// Writes that were answered after the faults ended.
    pub(super) done_since_heal: u64,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) plan: RunPlan,
    pub(super) rng: Rng,
    pub(super) schedule: Schedule<Event>,
    base: Instant,
    pub(super) initial: InitialCluster,
    pub(super) hosts: BTreeMap<u64, Host>,
    /// Members that have been removed and have stopped.
    pub(super) gone: BTreeSet<u64>,
    pub(super) next_member: i64,
    pub(super) network: Network,
    /// Recent encoded messages between members, each with its sender's id. Fault injection derives invalid
    /// messages from them.
    pub(super) overheard: VecDeque<(u64, Bytes)>,
    pub(super) streams: BTreeMap<u64, SimTransfer>,
    pub(super) next_stream: u64,
    pub(super) clients: Vec<SimClient>,
    /// The index of the client that issued each operation, by operation number.
    pub(super) client_of: Vec<usize>,
    pub(super) operations: Vec<Operation>,
    /// The operation numbers of each connection's writes in the order sent, to check that they apply in that
    /// order. The key is the member id, its process start count and the connection id.
    pub(super) pipelines: BTreeMap<(u64, u64, u64), Vec<usize>>,
    pub(super) answers: Answers,
    pub(super) outcomes: Outcomes,
    pub(super) sessions: Sessions,
    pub(super) progress: Progress,
    pub(super) callers: Callers,
    pub(super) bad_links: BadLinks,
    pub(super) watchers: Vec<SimWatcher>,
    pub(super) backup: Option<Store>,
    pub(super) ledger: Ledger,
    pub(super) invariants: Invariants,
    pub(super) faults: BTreeMap<&'static str, u64>,
    /// Coverage counts: how often each tracked code path or event occurred, by name.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// Whether a fault is armed that pauses the leader's process when it next sends heartbeats for a
    /// ReadIndex request.
    pub(super) is_pause_due: bool,
    pub(super) is_healing: bool,
    /// Whether the run is ending, so that clients begin no new operations.
    pub(super) is_closing: bool,
    pub(super) steps: u64,
    pub(super) digest: DefaultHasher,
    verbose: bool,
    /// Whether the check for equal states is skipped: see [`super::Options::skips_state_check`].
    pub(super) skips_state_check: bool,
}

impl World {
    /// Returns a world without machines and without events.
    pub(super) fn empty(seed: u64, profile: Profile, verbose: bool) -> Self {
        let mut rng = Rng::new(seed);
        let plan = RunPlan::new(profile, &mut rng);
        let list: Vec<String> = (0..plan.members)
            .map(|i| format!("n{i}=http://10.0.0.{i}:2380"))
            .collect();
        let initial = InitialCluster::parse(&list.join(",")).expect("the list is well-formed");
        Self {
            seed,
            rng,
            schedule: Schedule::new(),
            base: Instant::now(),
            initial,
            hosts: BTreeMap::new(),
            gone: BTreeSet::new(),
            next_member: 1,
            network: Network::default(),
            overheard: VecDeque::new(),
            streams: BTreeMap::new(),
            next_stream: 0,
            clients: Vec::new(),
            client_of: Vec::new(),
            operations: Vec::new(),
            pipelines: BTreeMap::new(),
            answers: Answers::default(),
            outcomes: Outcomes::default(),
            sessions: Sessions::default(),
            progress: Progress::default(),
            callers: Callers::default(),
            bad_links: BadLinks::default(),
            watchers: Vec::new(),
            backup: None,
            ledger: Ledger::default(),
            invariants: Invariants::default(),
            faults: BTreeMap::new(),
            counts: BTreeMap::new(),
            is_pause_due: false,
            is_healing: false,
            is_closing: false,
            steps: 0,
            digest: DefaultHasher::new(),
            verbose,
            skips_state_check: false,
            plan,
        }
    }

    /// Returns a random time with this mean.
    pub(super) fn random_delay(&mut self, mean: Micros) -> Micros {
        1 + self.rng.below(2 * mean)
    }

    /// Schedules `event` after a random delay.
    pub(super) fn after_about(&mut self, mean: Micros, event: Event) {
        let delay = self.random_delay(mean);
        self.schedule.after(delay, event);
    }

    /// Aborts the run because an invariant does not hold.
    pub(super) fn violation(&self, what: &str) -> ! {
        panic!("{what}")
    }

    /// Aborts the run if a check failed.
    pub(super) fn require(&self, check: Result<(), String>) {
        if let Err(what) = check {
            self.violation(&what);
        }
    }

    /// Aborts the run if a check of a member's store failed. A store with flipped bits may return
    /// an error, but no wrong data.
    pub(super) fn require_of_store(&self, id: u64, by: &str, check: Checked) {
        let Err(error) = check else { return };
        let is_excused = self.hosts[&id].has_bit_rot && error.is::<MvccError>();
        if !is_excused && !self.skips_state_check {
            self.violation(&format!("{by} of member {id:x}: {error}"));
        }
    }

    /// Prints a line if the run is verbose.
    pub(super) fn trace(&self, text: impl FnOnce(&Self) -> String) {
        if self.verbose {
            let seconds = self.schedule.now() / SECOND;
            let micros = self.schedule.now() % SECOND;
            eprintln!("{seconds:4}.{micros:06} {:>7} {}", self.steps, text(self));
        }
    }

    pub(super) fn count_fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }

    /// Counts one execution of a code path that `mechanisms` tracks for coverage.
    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// Returns whether a member is running and has not restarted since start number `life`.
    pub(super) fn is_alive(&self, id: u64, life: u64) -> bool {
        self.node(id).is_some_and(|node| node.life == life)
    }

    pub(super) fn with_node(&mut self, id: u64, act: impl FnOnce(&mut SimNode)) {
        if let Some(node) = self.hosts.get_mut(&id).and_then(|host| host.node.as_mut()) {
            act(node);
        }
    }

    pub(super) fn with_host(&mut self, id: u64, act: impl FnOnce(&mut Host)) {
        self.hosts.get_mut(&id).map(act);
    }

    /// Returns the member if it runs.
    pub(super) fn node(&self, id: u64) -> Option<&SimNode> {
        self.hosts.get(&id)?.node.as_ref()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &SimNode> {
        self.hosts.values().filter_map(|host| host.node.as_ref())
    }

    /// Puts an input into the queue of a member's core.
    pub(super) fn input(&mut self, id: u64, input: TurnInput) {
        self.with_node(id, |node| node.input(input));
    }

    /// Returns the virtual time as the members' tasks see it.
    pub(super) fn now(&self) -> Instant {
        self.base + Duration::from_micros(self.schedule.now())
    }

    /// Returns the members that run.
    pub(super) fn running(&self) -> Vec<u64> {
        let ids = self.hosts.keys().copied();
        ids.filter(|id| self.node(*id).is_some()).collect()
    }

    pub(super) fn pick<T: Copy>(&mut self, among: &[T]) -> Option<T> {
        (!among.is_empty()).then(|| among[self.rng.below(among.len() as u64) as usize])
    }

    /// Returns a random client key. Client keys sort last, so that an open range excludes the
    /// lock's keys.
    pub(super) fn random_key(&mut self) -> Vec<u8> {
        let number = self.rng.below(self.plan.keys);
        // Key number 7 exceeds the storage engine's key length limit. It occurs only in runs with
        // many keys.
        let width = if number == 7 { 2000 } else { 0 };
        format!("x{number:02}{:width$}", "").into_bytes()
    }

    /// Returns whether these members have the same leader, term and log, have applied all of it,
    /// and have no pending proposals.
    pub(super) fn members_agree(&self, current: &[u64]) -> bool {
        let settled_at = |id: &u64| {
            let status = self.node(*id)?.replica().status();
            let is_idle =
                status.applied_index == status.last_index && status.pending_proposals == 0;
            let position = (status.leader, status.term, status.last_index);
            (status.leader != 0 && is_idle).then_some(position)
        };
        let first = current.first().and_then(settled_at);
        first.is_some() && current.iter().all(|id| settled_at(id) == first)
    }

    /// Returns the membership of the member that has applied most.
    pub(super) fn newest(&self) -> Option<Arc<crate::membership::Membership>> {
        let newest = self
            .nodes()
            .max_by_key(|node| node.replica().raft.applied)?;
        Some(newest.replica().raft.membership.clone())
    }
}
