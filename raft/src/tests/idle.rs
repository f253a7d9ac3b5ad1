//! How long the core of a single member sleeps, and what wakes it. Time is virtual.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use varve_engine::disk::SimDisk;
use varve_engine::engines::memory::Memory;
use varve_engine::pipeline::{Next, Task};
use varve_engine::wal::WalConfig;
use varve_types::{Command, LeaseGrantRequest, PutRequest};

use crate::consensus::io::TurnInput;
use crate::node::core_task::CoreTask;
use crate::node::parts::{Parts, Surroundings};
use crate::node::settings;
use crate::tuning::CATCH_UP_TIMEOUT;
use crate::{Config, NoTransport, NodeHandle, Proposal, Responder};

const TICK: Duration = Duration::from_millis(10);

fn put() -> Command<'static> {
    Command::Put(PutRequest::new(b"k", b"v"))
}

struct Sleeper {
    parts: Parts,
    handle: NodeHandle,
    wakes: Arc<AtomicU32>,
    now: Instant,
}

impl Sleeper {
    fn start() -> Self {
        let open = |_: &Path| Ok(Arc::new(Memory::new()).into());
        let config = Config::new("/data", Arc::new(SimDisk::new()), Arc::new(open));
        let wakes = Arc::<AtomicU32>::default();
        let counted = Arc::clone(&wakes);
        let now = Instant::now();
        let surroundings = Surroundings {
            wal: WalConfig {
                segment_bytes: 1 << 20,
                prepare_in_background: false,
                ..WalConfig::default()
            },
            transport: Box::new(NoTransport),
            watchers: Box::new(()),
            wake_core: Arc::new(move || _ = counted.fetch_add(1, Relaxed)),
            clock: Arc::new(|| 0),
            now,
        };
        let (parts, handle) =
            Parts::open(&config, |id| settings(&config, id), surroundings).unwrap();
        let mut sleeper = Self {
            parts,
            handle,
            wakes,
            now,
        };
        sleeper.settle();
        sleeper
    }

    /// Runs all tasks until none has work. Returns how long the core wants to sleep then.
    fn settle(&mut self) -> Duration {
        let Parts {
            core, log, applier, ..
        } = &mut self.parts;
        loop {
            let next = core.turn(self.now).unwrap();
            log.turn(self.now).unwrap();
            applier.turn(self.now).unwrap();
            if let Next::Within(time) = next
                && core.queue().is_empty()
            {
                return time;
            }
        }
    }

    fn propose(&self, command: &Command<'_>) {
        self.handle
            .propose(Proposal::of(command, Responder::new(drop)));
    }

    /// Commits a command without applying it.
    fn commit(&mut self, command: &Command<'_>) {
        self.propose(command);
        self.parts.core.turn(self.now).unwrap();
        self.parts.log.turn(self.now).unwrap();
        self.parts.core.turn(self.now).unwrap();
    }

    /// Returns whether applying the committed entries wakes the core.
    fn apply(&mut self) -> bool {
        let before = self.wakes.load(Relaxed);
        self.parts.applier.turn(self.now).unwrap();
        assert!(!self.parts.core.queue().is_empty());
        self.wakes.load(Relaxed) > before
    }
}

#[test]
fn an_idle_leader_wakes_once_for_each_heartbeat() {
    let mut sleeper = Sleeper::start();
    for heartbeats in 1..=5 {
        let time = sleeper.settle();
        assert_eq!(time, 10 * TICK);
        sleeper.now += time;
        sleeper.settle();
        assert_eq!(sleeper.parts.core.replica.raft.tick, 10 * heartbeats);
    }
}

#[test]
fn a_lease_renewed_while_the_raft_thread_sleeps_expires_on_time() {
    let mut sleeper = Sleeper::start();
    sleeper.propose(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 2 }));
    sleeper.settle();
    sleeper.now += 5 * TICK;
    let renewed = sleeper.now;
    sleeper.handle.leases(vec![7], true, Responder::new(drop));
    loop {
        let time = sleeper.settle();
        if sleeper.handle.view().lease_ttl(7).unwrap().is_none() {
            break;
        }
        sleeper.now += time;
    }
    let margin = 20 * TICK; // two heartbeat intervals
    assert_eq!(sleeper.now - renewed, Duration::from_secs(2) + margin);
}

#[test]
fn the_applier_wakes_the_raft_thread_only_if_a_request_is_waiting_for_entries_to_be_applied() {
    let mut sleeper = Sleeper::start();
    sleeper.commit(&put());
    assert!(!sleeper.apply());
    sleeper.commit(&put());
    sleeper.handle.leases(vec![7], false, Responder::new(drop));
    sleeper.parts.core.turn(sleeper.now).unwrap();
    assert!(sleeper.apply());
}

#[test]
fn the_applier_wakes_the_raft_thread_for_a_new_lease() {
    let mut sleeper = Sleeper::start();
    sleeper.commit(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 2 }));
    assert!(sleeper.apply());
}

#[test]
fn a_write_in_flight_adds_no_wake_up_for_a_tick() {
    let mut sleeper = Sleeper::start();
    sleeper.propose(&put());
    for _ in 0..2 {
        let next = sleeper.parts.core.turn(sleeper.now).unwrap();
        assert_eq!(next, Next::Within(10 * TICK));
        sleeper.parts.log.turn(sleeper.now).unwrap();
    }
}

#[test]
fn the_core_is_busy_only_while_writes_are_frequent() {
    let mut sleeper = Sleeper::start();
    for (puts, is_busy) in [(100, false), (300, true), (100, false)] {
        (0..puts).for_each(|_| sleeper.propose(&put()));
        sleeper.settle();
        sleeper.now += 10 * TICK;
        sleeper.settle();
        assert_eq!(sleeper.parts.core.is_busy(sleeper.now), is_busy);
    }
}

#[test]
fn a_reader_waits_only_once_for_deferred_entries_that_are_never_applied() {
    let mut sleeper = Sleeper::start();
    let shared = Arc::clone(&sleeper.handle.shared);
    shared.deferred_index.store(100, Relaxed);
    let started = Instant::now();
    sleeper.handle.view();
    assert!(started.elapsed() >= CATCH_UP_TIMEOUT);
    assert!(matches!(
        sleeper.parts.core.inputs.try_recv(),
        Ok(TurnInput::LocalRead)
    ));
    sleeper.settle();
    sleeper.handle.view();
    assert!(sleeper.parts.core.inputs.is_empty());
}

/// Returns how often the completion of a write wakes the core's thread, and whether it leaves the
/// write committed. `meanwhile` runs after the core has submitted the write.
fn complete_write(meanwhile: impl FnOnce(&NodeHandle)) -> (u32, bool) {
    let Sleeper {
        parts,
        handle,
        wakes,
        now,
    } = Sleeper::start();
    let Parts {
        core,
        mut log,
        applier: _applier,
        ..
    } = parts;
    let (ended, _) = crossbeam::channel::bounded(0);
    let mut task = CoreTask::new(core, Arc::clone(&handle.shared), ended);
    handle.propose(Proposal::of(&put(), Responder::new(drop)));
    task.turn().unwrap();
    meanwhile(&handle);
    let before = wakes.load(Relaxed);
    log.turn(now).unwrap();
    let status = handle.status();
    (
        wakes.load(Relaxed) - before,
        status.commit_index == status.last_index,
    )
}

#[test]
fn the_log_thread_commits_a_write_without_waking_the_raft_thread() {
    assert_eq!(complete_write(|_| ()), (0, true));
}

#[test]
fn the_log_thread_wakes_the_raft_thread_if_its_turn_stops_the_node() {
    let stop = |handle: &NodeHandle| handle.shared.input(TurnInput::Stop);
    assert_eq!(complete_write(stop), (1, false));
}
