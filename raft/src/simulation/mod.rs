//! A deterministic simulation of a cluster, in the manner of FoundationDB's and
//! TigerBeetle's VOPR. A seed decides everything: the same seed repeats the same run to the
//! byte, and [`Report::digest`] proves it.
//!
//! # The real parts and the simulated ones
//!
//! Each member runs the tasks of a real node (`crate::node::parts::Parts`): core, log writer,
//! applier, maintenance and log reader. They have no threads here. `World::step` takes the next
//! event from the schedule and handles it. Then `World::plan_turns` schedules a run of each task
//! that has something in its queue, after a random delay.
//!
//! | simulated | module |
//! |---|---|
//! | time | `schedule`, `event`, `event_loop` |
//! | machines: disks, clocks, starts, crashes | `host`, `lifecycle` |
//! | connections between members | `network`, `delivery` |
//! | clients and their requests | `clients`, `callers`, `requests`, `script` |
//! | clients with leases and a lock | `sessions` |
//! | watchers | `watchers` |
//! | slow readers that protect history from compaction | `readers` |
//! | an operator who changes the membership, sets quotas and pins the cluster version | `operator` |
//! | incremental backups, defragmentation | `maintenance` |
//! | faults, and the size and speed of everything | `faults`, `failovers`, `bad_links`, `nonsense`, `pauses`, `stuck_disks`, `plan` |
//!
//! # Checks
//!
//! During the run, each event is checked when it happens:
//!
//! - A term has one leader, and that leader has every committed entry (`invariants`).
//! - Two log entries with the same index and term are equal, and so are their predecessors.
//! - A committed entry is durable on a quorum, and stays committed. No proposal is in two committed
//!   entries.
//! - A member applies only entries that are committed and durable in its own log.
//! - Members with the same applied index have the same state, whatever their engine, compression,
//!   own quota and pace of deletions. With early compaction, history never exceeds the quota.
//! - All members emit the same events, and a watcher gets each of its events once, in order
//!   (`watchers`).
//! - A lease lasts for the time to live that its holder was told, and not much longer. Only the
//!   owner of a lock can write with its fencing token (`promises`).
//! - A slow reader gets the keys of its revision, also after a compaction (`readers`).
//! - A backup with its increments equals the store, and a defragmented store is intact
//!   (`maintenance`).
//! - A leader whose log hangs, or whose store hangs or is full, stops leading (`stuck_disks`).
//! - While a quorum works, the clients of each healthy member complete writes (`progress`).
//! - A single failure of a leader, a disk or a link fails no write at another member (`failovers`).
//! - Throttled links cause no leader change, a connection reset delays no later write, and a
//!   renewed lease does not expire while there is no quorum (`bad_links`).
//! - No member sends a write after its client has given up, or after a later one took effect (`callers`).
//! - The entries that a member holds for its disk are bounded (`invariants`).
//!
//! In the profile `Degraded`, `liveness` then repairs just enough members to form a quorum. This
//! quorum must serve within stated times, while the other members stay faulty.
//!
//! At the end, `verdict` repairs everything. The cluster must answer again, all members must
//! agree, and all stores must pass their checks. The clients' history must be linearizable:
//! `history` judges it by revisions, and `single_key` searches for a valid order without them.
//! Without faults, or with short hangs of disks, the first leader must still lead.
//! Under one leader, the writes of a connection must have taken effect in their order.
//!
//! # Repeat a seed
//!
//! A failed run prints its command. `--verbose` prints every event:
//!
//! ```text
//! cargo run -p varve-raft --bin varve-sim -- --seed 7 --seeds 1 --steps 20000 --verbose
//! ```
//!
//! # Add a fault
//!
//! 1. Add a case to `network_fault` or `disk_fault` in `faults`. Name it with `count_fault`.
//! 2. If the fault lasts, plan its end as an `Event::Repair`, and end it in `World::heal` too.
//! 3. Assert in `tests` that the fault occurs.
//!
//! A new case changes the random choices, and so the run of every seed.
//!
//! # Add a mechanism
//!
//! Add a line to `GAUGED` in `mechanisms`, with a metric of the member that rises when the
//! mechanism runs. If there is no such metric, add the name to `COUNTED` and call `World::count`. A
//! long run of `varve-sim` fails if a listed mechanism never ran.
//!
//! # Add an invariant
//!
//! 1. Add a method to `Invariants` that returns an error text. Call it from `after_turn` (the
//!    core has run), `durable` (a log write is complete), `sent` (a message leaves) or
//!    `after_apply` (a batch is applied). Checks of the final state belong in `verdict`.
//! 2. Prove that it works: add a deliberate bug to `varve_engine::mutations` and its list `ALL`,
//!    and run `varve-sim --mutation NAME` in a build with the feature `mutations`.

mod bad_links;
mod callers;
mod clients;
mod delivery;
mod event;
mod event_loop;
mod failovers;
mod faults;
pub mod history;
mod host;
mod inbox;
mod invariants;
mod lifecycle;
mod liveness;
mod maintenance;
mod mechanisms;
mod network;
mod node;
mod nonsense;
mod operator;
mod pauses;
mod plan;
mod progress;
mod promises;
mod readers;
mod report;
pub mod requests;
mod schedule;
pub mod script;
mod sessions;
pub mod single_key;
mod stuck_disks;
mod tasks;
#[cfg(test)]
mod tests;
#[cfg(test)]
#[path = "../tests/transcripts.rs"]
mod transcripts;
mod verdict;
mod watchers;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use plan::Profile;
pub use report::Report;
pub use varve_engine::mutations;

use world::World;

/// Default number of steps before the faults end.
pub const DEFAULT_STEPS: u64 = 20_000;

/// Options of a run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub seed: u64,
    /// Steps before the faults end.
    pub steps: u64,
    /// The faults that can happen. `None` lets the seed choose.
    pub profile: Option<Profile>,
    /// Prints every event to standard error.
    pub verbose: bool,
    /// Skips the check for equal states, so that only the members' own comparison of state hashes
    /// can find a difference.
    pub skips_state_check: bool,
}

impl Options {
    /// Returns the default options for a seed.
    pub fn of_seed(seed: u64) -> Self {
        Self {
            seed,
            steps: DEFAULT_STEPS,
            profile: None,
            verbose: false,
            skips_state_check: false,
        }
    }
}

/// Runs a seed. A panic anywhere counts as a violation.
pub fn run(options: Options) -> Report {
    let profile = options.profile.unwrap_or(Profile::of(options.seed));
    let mut world = None;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let world = world.insert(World::new(options.seed, profile, options.verbose));
        world.skips_state_check = options.skips_state_check;
        while world.steps < options.steps {
            world.step();
        }
        world.finish();
    }));
    let mut report = world.as_ref().map_or_else(Report::default, World::report);
    if let Err(panic) = outcome {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        report.violation = Some(text.unwrap_or_else(|| "a panic".to_owned()));
    }
    // After a panic, dropping a half-finished world may panic again.
    if report.violation.is_some() {
        let _ = catch_unwind(AssertUnwindSafe(|| drop(world)));
    }
    report
}
