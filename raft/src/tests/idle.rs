//! How long the core of a single member sleeps, and what wakes it. Time is virtual.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use varve_engine::backend::Backend;
use varve_engine::backend::memory::Memory;
use varve_engine::disk::SimDisk;
use varve_engine::pipeline::{Next, Task};
use varve_engine::wal::WalConfig;
use varve_types::{Command, LeaseGrantRequest, PutRequest};

use crate::node::parts::{Parts, Surroundings};
use crate::node::settings;
use crate::{Config, NoTransport, NodeHandle, Proposal, Responder};

const TICK: Duration = Duration::from_millis(10);

struct Sleeper {
    parts: Parts,
    handle: NodeHandle,
    wakes: Arc<AtomicU32>,
    now: Instant,
}

impl Sleeper {
    fn start() -> Self {
        let open = |_: &Path| Ok(Arc::new(Memory::new()) as Arc<dyn Backend>);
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

    /// Commits a put without applying it.
    fn commit_put(&mut self) {
        self.propose(&Command::Put(PutRequest::new(b"k", b"v")));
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
    sleeper.commit_put();
    assert!(!sleeper.apply());
    sleeper.commit_put();
    sleeper.handle.leases(vec![7], false, Responder::new(drop));
    assert_eq!(
        sleeper.parts.core.turn(sleeper.now).unwrap(),
        Next::Within(TICK)
    );
    assert!(sleeper.apply());
}
