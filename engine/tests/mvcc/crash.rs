//! Crash enumeration: after a power loss at any moment, log and store recover the state
//! after some entry. No acknowledged entry is missing.
//!
//! `VARVE_CRASH_STATES` sets the number of crash states, and `VARVE_CRASH_SEED` the first
//! workload. Use a release build for a campaign.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use varve_engine::conformance::Random;
use varve_engine::disk::SimDisk;

use crate::system::{Failed, Logged, Model, System, new_disk, random_command, random_update};
use crate::variable;

/// Number of log entries in a workload.
const ENTRIES: u64 = 300;

/// Most crash states of one workload.
const STATES_PER_WORKLOAD: u64 = 16_000;

/// Deliberate mistakes that the test must detect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    /// The log is deleted up to the last applied entry, not up to the checkpoint.
    ReleaseEarly,
    /// Entries are applied and made durable before they are in the log.
    ApplyEarly,
}

/// The entries that must survive a crash after a given number of disk operations.
#[derive(Clone, Copy, Default)]
struct Known {
    operations: usize,
    /// The last acknowledged entry.
    logged: u64,
    /// The last entry of the last acknowledged checkpoint.
    checkpoint: u64,
}

struct Workload {
    disk: SimDisk,
    model: Model,
    known: Vec<Known>,
    checkpoints: usize,
    rotations: u64,
    /// Whether the log has compressed transactions, and the store has deltas.
    has_deltas: bool,
    /// The numbers of composed deltas, of plain values that became bases, and of adopted frames.
    forms: [u64; 3],
}

impl Workload {
    fn record(seed: u64, entries: u64, mistake: Mistake, has_deltas: bool) -> Self {
        let mut random = Random::new(seed);
        let disk = new_disk(true);
        let (mut system, _) = System::open_with(&disk, has_deltas).expect("a new store");
        let mut work = Self {
            model: Model::new(),
            known: vec![Known {
                operations: disk.op_count(),
                ..Known::default()
            }],
            disk,
            checkpoints: 0,
            rotations: 0,
            has_deltas,
            forms: [0; 3],
        };
        for index in 1..=entries {
            let commands: Vec<Logged> = (0..1 + random.below(4))
                .map(|_| {
                    let view = work.model.at(index - 1).expect("the last");
                    if has_deltas && random.below(2) == 0 {
                        return random_update(&mut random, view);
                    }
                    random_command(&mut random, view.revision())
                })
                .collect();
            work.model.apply(&commands);
            work.step(&mut system, index, &commands, &mut random, mistake);
            if mistake == Mistake::None && random.below(40) == 0 {
                work.count(&system);
                drop(system);
                (system, _) = System::open_with(&work.disk, has_deltas).expect("a clean restart");
            }
        }
        work.count(&system);
        work
    }

    fn step(
        &mut self,
        system: &mut System,
        index: u64,
        commands: &[Logged],
        random: &mut Random,
        mistake: Mistake,
    ) {
        let checkpoint = random.below(8);
        let mut durable = None;
        if mistake == Mistake::ApplyEarly {
            system.apply(index, commands).expect("applied");
            if checkpoint == 0 {
                system.backend.checkpoint().expect("a checkpoint");
            }
            system.log(index, commands).expect("logged");
            self.note(|known| known.logged = index);
        } else {
            system.log(index, commands).expect("logged");
            self.note(|known| known.logged = index);
            if checkpoint == 0 {
                durable = Some(
                    system
                        .apply_beside_checkpoint(index, commands)
                        .expect("both"),
                );
            } else {
                system.apply(index, commands).expect("applied");
            }
        }
        if random.below(3) == 0 {
            system.compact_step().expect("a step");
        }
        if checkpoint == 1 {
            durable = Some(system.backend.checkpoint().expect("a checkpoint").index);
        }
        if let Some(durable) = durable {
            self.checkpoints += 1;
            self.note(|known| known.checkpoint = durable);
            if random.below(3) > 0 {
                system.release(durable);
            }
        }
        if mistake == Mistake::ReleaseEarly {
            system.release(index);
        }
    }

    /// Adds the counters of a process that is about to exit.
    fn count(&mut self, system: &System) {
        self.rotations += system.wal.stats().rotations.load(Relaxed);
        let stats = system.backend.value_stats();
        self.forms[0] += stats.composed_deltas;
        self.forms[1] += stats.promoted_values;
        self.forms[2] += stats.adopted_frames;
    }

    fn note(&mut self, change: impl FnOnce(&mut Known)) {
        let mut known = *self.known.last().expect("the first");
        known.operations = self.disk.op_count();
        change(&mut known);
        self.known.push(known);
    }

    /// Opens the disk after a crash, and compares the state with the guarantees.
    fn visit(&self, prefix: usize, seed: u64, go_on: bool) -> Result<(), Failed> {
        let disk = self.disk.crash(prefix, seed);
        let at = self
            .known
            .partition_point(|known| known.operations <= prefix);
        let known = self.known[at - 1];
        let (system, found) = System::open_with(&disk, self.has_deltas)?;
        if found.applied().index < known.checkpoint {
            let found = found.applied().index;
            return Err(
                format!("checkpoint {} is lost: {found} came back", known.checkpoint).into(),
            );
        }
        self.model.compare(&found)?;
        drop(found);
        let index = system.index();
        if index < known.logged {
            return Err(format!("entry {} is lost: {index} is the last", known.logged).into());
        }
        // One unacknowledged entry may survive, because its write was in progress at the crash.
        if index > known.logged + 1 {
            return Err(format!("entry {index} came out of nothing").into());
        }
        self.model.compare(&system.store.view())?;
        system.store.check()?;
        if go_on {
            self.go_on(&disk, system)?;
        }
        Ok(())
    }

    /// Checks that the recovered store accepts entries and checkpoints, and survives another crash.
    fn go_on(&self, disk: &SimDisk, mut system: System) -> Result<(), Failed> {
        let mut random = Random::new(system.index());
        let before = system.store.view().revision();
        for index in system.index() + 1..system.index() + 6 {
            let commands = [random_command(&mut random, 1)];
            system.log(index, &commands)?;
            system.apply(index, &commands)?;
            system.compact_step()?;
            if index % 3 == 0 {
                let durable = system.backend.checkpoint()?.index;
                system.release(durable);
            }
        }
        let last = system.store.view();
        assert!(last.revision() >= before);
        drop(system);
        let (again, _) = System::open_with(&disk.crash_now(0), self.has_deltas)?;
        again.store.check()?;
        let marks = |view: &varve_engine::mvcc::View| (view.applied(), view.hash());
        if marks(&again.store.view()) != marks(&last) {
            return Err("what was done after the crash is lost by the next one".into());
        }
        Ok(())
    }
}

/// Visits about `budget` crash states of one workload. A state is a prefix of the disk
/// operations, with all unsynced data lost, with all of it kept, or with some sectors
/// lost.
fn enumerate(seed: u64, budget: u64, has_deltas: bool) -> u64 {
    let work = Workload::record(seed, ENTRIES, Mistake::None, has_deltas);
    let start = work.known[0].operations;
    let total = (work.disk.op_count() - start) as u64 + 1;
    let seeds = budget.div_ceil(total).max(3);
    let prefixes = budget.div_ceil(seeds).clamp(1, total);
    let mut random = Random::new(seed);
    let mut visited = 0;
    let started = Instant::now();
    for step in 0..prefixes {
        // If there are more crash points than the budget allows, the chosen ones are spread evenly.
        let from = step * total / prefixes;
        let to = (step + 1) * total / prefixes;
        let prefix = start + (from + random.number() % (to - from)) as usize;
        for number in 0..seeds {
            let crash = if number < 2 {
                number
            } else {
                2 + random.number() % 1_000_000
            };
            let go_on = visited % 16 == 15;
            work.visit(prefix, crash, go_on).unwrap_or_else(|what| {
                panic!("VARVE_CRASH_SEED={seed}, operation {prefix}, crash {crash}: {what}")
            });
            visited += 1;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "seed {seed}: {visited} crash states, {prefixes} of {total} points, {} checkpoints, {} \
         segments, {:.0} states/s",
        work.checkpoints,
        work.rotations,
        visited as f64 / seconds
    );
    assert!(work.checkpoints > 20 && work.rotations > 5);
    assert_eq!(work.forms.map(|count| count > 0), [has_deltas; 3]);
    visited
}

#[test]
fn every_acknowledged_entry_survives_a_power_loss_at_every_operation() {
    enumerate_workloads(false);
}

#[test]
fn every_compressed_transaction_survives_a_power_loss_at_every_operation() {
    enumerate_workloads(true);
}

fn enumerate_workloads(has_deltas: bool) {
    let budget = variable("VARVE_CRASH_STATES", 300);
    let first = variable("VARVE_CRASH_SEED", 1);
    let started = Instant::now();
    let workloads = budget.div_ceil(STATES_PER_WORKLOAD);
    let next = AtomicU64::new(0);
    let visited = AtomicU64::new(0);
    let run = || {
        loop {
            let number = next.fetch_add(1, Relaxed);
            if number >= workloads {
                return;
            }
            let states = STATES_PER_WORKLOAD.min(budget - number * STATES_PER_WORKLOAD);
            visited.fetch_add(enumerate(first + number, states, has_deltas), Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, |count| count.get());
        for _ in 0..threads {
            scope.spawn(run);
        }
    });
    let visited = visited.into_inner();
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{visited} crash states in {seconds:.0} s, {:.0} a second",
        visited as f64 / seconds
    );
    assert!(visited >= budget);
}

/// Proves the checker: it must find the mistakes.
#[test]
fn applying_before_logging_and_releasing_the_log_too_early_are_caught() {
    for mistake in [Mistake::ApplyEarly, Mistake::ReleaseEarly] {
        let work = Workload::record(5, 120, mistake, false);
        let start = work.known[0].operations;
        let mut states = (start..=work.disk.op_count())
            .flat_map(|prefix| (0..3).map(move |seed| (prefix, seed)));
        let caught = states.find_map(|(prefix, seed)| work.visit(prefix, seed, false).err());
        println!("caught: {}", caught.expect("the mistake shows"));
    }
}
