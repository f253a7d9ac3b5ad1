//! `varve-sim` runs the simulation of a cluster, one seed after another.
//!
//! Exit codes: 0 if no seed failed, 1 if one did or a long run never reached some mechanism, 2 for
//! wrong flags. With `--mutation` a run succeeds if the simulation finds the deliberate bug.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use parking_lot::Mutex;
use varve_raft::simulation::mutations::Mutation;
use varve_raft::simulation::{DEFAULT_STEPS, Options, Profile, Report, run};

/// Time between two progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum number of seeds from which the simulator fails if a tracked code path never ran. The check also
/// requires at least [`LONG_RUN_STEPS`] steps per seed.
const LONG_RUN_SEEDS: u64 = 1_000;
const LONG_RUN_STEPS: u64 = 10_000;

/// The value of `--mutation` that means every deliberate bug.
const ALL: &str = "all";

/// Runs a simulated cluster with random faults and checks it after every step.
///
/// A seed decides everything, so the same seed repeats the same run. The program stops at the
/// first seed that fails and prints the command that repeats it. From 1000 seeds of 10000 steps
/// on, it also fails if a mechanism never ran.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "varve-sim",
    after_help = "Example: run 1000 seeds, starting at 5000, with failing disks:\n  \
        varve-sim --seed 5000 --seeds 1000 --profile disks"
)]
struct Arguments {
    /// First seed
    #[arg(long, value_name = "FIRST", default_value_t = 0)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "N", default_value_t = 100)]
    seeds: u64,
    /// Steps of a run before its faults end
    #[arg(long, value_name = "K", default_value_t = DEFAULT_STEPS)]
    steps: u64,
    /// Number of threads [default: one per processor]
    #[arg(long, value_name = "J")]
    jobs: Option<u64>,
    /// The faults that can happen [default: each seed chooses]
    #[arg(long, value_name = "NAME", value_enum, ignore_case = true)]
    profile: Option<Profile>,
    /// Switch on a deliberate bug and run seeds until one finds it. Needs a build with
    /// `--features mutations`
    #[arg(long, value_name = "NAME", value_parser = mutation_names())]
    mutation: Option<String>,
    /// Print every event to standard error. Uses one thread
    #[arg(long)]
    verbose: bool,
}

fn mutation_names() -> PossibleValuesParser {
    let names = Mutation::ALL.iter().map(|(name, _)| *name);
    PossibleValuesParser::new(std::iter::once(ALL).chain(names))
}

impl Arguments {
    fn threads(&self) -> u64 {
        match self.jobs {
            _ if self.verbose => 1,
            Some(jobs) => jobs.max(1),
            None => std::thread::available_parallelism().map_or(1, |n| n.get() as u64),
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A failed run panics. The report prints the panic message next to the seed.
    std::panic::set_hook(Box::new(|_| ()));
    let is_good = match &arguments.mutation {
        None => {
            let (totals, took) = run_seeds(&arguments, None, true);
            conclude(&arguments, totals, took)
        }
        Some(_) if !cfg!(feature = "mutations") => {
            eprintln!("this build has no mutations: build with --features mutations");
            return ExitCode::from(2);
        }
        Some(name) => find_mutations(&arguments, name),
    };
    if is_good {
        return ExitCode::SUCCESS;
    }
    ExitCode::FAILURE
}

/// The statistics summed over all seeds.
#[derive(Default)]
struct Totals {
    seeds: u64,
    sums: Report,
    /// When the last progress line was printed, as the time since the simulator started.
    reported: Duration,
    /// The lowest seed that failed, and what it violated.
    failed: Option<(u64, String)>,
}

impl Totals {
    fn add(&mut self, seed: u64, mut report: Report) {
        self.seeds += 1;
        let failed = report.violation.take().map(|violation| (seed, violation));
        self.failed = self.failed.take().into_iter().chain(failed).min();
        self.sums.add(report);
    }
}

/// Runs seeds on several threads until one fails.
fn run_seeds(
    arguments: &Arguments,
    mutation: Option<Mutation>,
    prints_progress: bool,
) -> (Totals, Duration) {
    let started = Instant::now();
    let totals = Mutex::new(Totals::default());
    let next = AtomicU64::new(arguments.seed);
    let work = || {
        switch_on(mutation);
        while totals.lock().failed.is_none() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= arguments.seed.saturating_add(arguments.seeds) {
                break;
            }
            let report = run(Options {
                steps: arguments.steps,
                profile: arguments.profile,
                verbose: arguments.verbose,
                ..Options::of_seed(seed)
            });
            if arguments.verbose || arguments.seeds == 1 {
                println!("seed {seed}: digest {:016x}", report.digest);
            }
            let mut totals = totals.lock();
            totals.add(seed, report);
            if prints_progress && started.elapsed() >= totals.reported + PROGRESS_INTERVAL {
                totals.reported = started.elapsed();
                let seeds = totals.seeds;
                let rate = seeds as f64 / started.elapsed().as_secs_f64();
                eprintln!("{seeds} runs, {rate:.1} per second");
            }
        }
        switch_on(None);
    };
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads() {
            scope.spawn(work);
        }
    });
    (totals.into_inner(), started.elapsed())
}

#[cfg(feature = "mutations")]
fn switch_on(mutation: Option<Mutation>) {
    varve_raft::simulation::mutations::switch_on(mutation);
}

#[cfg(not(feature = "mutations"))]
fn switch_on(_mutation: Option<Mutation>) {}

/// Prints the totals of a run. Returns whether the run passed.
fn conclude(arguments: &Arguments, totals: Totals, took: Duration) -> bool {
    let seconds = took.as_secs_f64();
    println!(
        "{} runs of {} steps in {seconds:.1} s on {} threads: {:.1} runs per second, \
         {} steps in all, {:.1} simulated hours",
        totals.seeds,
        arguments.steps,
        arguments.threads(),
        totals.seeds as f64 / seconds,
        totals.sums.steps,
        totals.sums.simulated_us as f64 / 3.6e9,
    );
    for (title, counts) in [
        ("faults", &totals.sums.faults),
        ("operations", &totals.sums.operations),
        ("mechanisms", &totals.sums.mechanisms),
    ] {
        println!("{title}:");
        for (name, times) in counts {
            println!("  {times:>10} {name}");
        }
    }
    let is_long = totals.seeds >= LONG_RUN_SEEDS && arguments.steps >= LONG_RUN_STEPS;
    let never_ran = totals.sums.never_ran();
    match totals.failed {
        None if is_long && !never_ran.is_empty() => {
            println!(
                "FAILED: no violation, but never ran: {}",
                never_ran.join(", ")
            );
            false
        }
        None => {
            println!("no violation");
            true
        }
        Some((seed, violation)) => {
            let profile = arguments.profile;
            let profile = profile.map_or(String::new(), |p| format!(" --profile {p:?}"));
            println!(
                "seed {seed} FAILED: {violation}\nrepeat it with: cargo run -p varve-raft --bin \
                 varve-sim -- --seed {seed} --seeds 1 --steps {}{profile} --verbose",
                arguments.steps
            );
            false
        }
    }
}

/// Returns the fault profile in which a deliberate bug shows soonest. `None` stands for the usual
/// mix of profiles.
fn revealing_profile(mutation: Mutation) -> Option<Profile> {
    Some(match mutation {
        // This bug shows only when members leave, and rarely.
        Mutation::UnsettledCommit => Profile::Membership,
        // Only this fault profile checks the rules that these deliberate bugs break.
        Mutation::AbandonedSent
        | Mutation::OvertakenRepeated
        | Mutation::LostWritesFillWindow
        | Mutation::ArrivingBytesUnheard
        | Mutation::LeasesAgeWithoutQuorum => Profile::BadLinks,
        // These bugs appear when a leader is partitioned from the other members but not from a
        // client.
        Mutation::DeposedRenewal | Mutation::StaleRead => Profile::Network,
        // These bugs appear when a member restarts during an election.
        Mutation::VoteNotPersisted | Mutation::TermForgotten => Profile::Disks,
        Mutation::CrawlingLeaderLeads | Mutation::LeasesHeldForEver => Profile::Degraded,
        Mutation::CutLinkIgnored
        | Mutation::DownLeaderAwaited
        | Mutation::IsolationUnnoticed
        | Mutation::SlowLeaderLeads => Profile::Failovers,
        Mutation::StuckDiskUnnoticed
        | Mutation::UnboundedBacklog
        | Mutation::WaitingRenewalIgnored => Profile::StuckDisks,
        Mutation::FullLeaderLeads => Profile::FullStores,
        Mutation::LeaderStarved => Profile::Crowded,
        Mutation::LateWriteIgnored => Profile::Single,
        Mutation::ContextRepeated => Profile::Pauses,
        _ => return None,
    })
}

/// Runs seeds with one deliberate bug, or with each in turn. Returns whether every bug was
/// found.
fn find_mutations(arguments: &Arguments, name: &str) -> bool {
    let mut all_found = true;
    for (known, mutation) in Mutation::ALL {
        if name != ALL && name != known {
            continue;
        }
        let arguments = &Arguments {
            profile: arguments.profile.or(revealing_profile(mutation)),
            ..arguments.clone()
        };
        let (totals, took) = run_seeds(arguments, Some(mutation), false);
        let seconds = took.as_secs_f64();
        match totals.failed {
            Some((seed, violation)) => {
                let count = seed - arguments.seed + 1;
                let line = violation.lines().next().unwrap_or_default();
                let line: String = line.chars().take(160).collect();
                println!("{known}: found by seed {seed} (run {count}) in {seconds:.1} s: {line}");
            }
            None => {
                all_found = false;
                println!(
                    "{known}: NOT found by {} seeds in {seconds:.1} s",
                    totals.seeds
                );
            }
        }
    }
    all_found
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, error::ErrorKind};

    use super::*;

    #[test]
    fn a_run_of_1000_seeds_fails_if_a_code_path_tracked_for_coverage_never_ran() {
        let passes = |seeds, times| {
            let mut totals = Totals {
                seeds,
                ..Totals::default()
            };
            totals.sums.mechanisms.insert("defrag".to_owned(), times);
            conclude(
                &Arguments::parse_from(["varve-sim"]),
                totals,
                PROGRESS_INTERVAL,
            )
        };
        assert!(passes(999, 0) && passes(1000, 1) && !passes(1000, 0));
    }

    #[test]
    fn help_works_and_invalid_flags_exit_with_code_2() {
        Arguments::command().debug_assert();
        let help = Arguments::try_parse_from(["varve-sim", "--help"]).unwrap_err();
        assert_eq!(help.kind(), ErrorKind::DisplayHelp);
        for wrong in [["--seeds", "x"], ["--profile", "x"], ["--bogus", "1"]] {
            let error = Arguments::try_parse_from(["varve-sim"].iter().chain(&wrong));
            assert_eq!(error.unwrap_err().exit_code(), 2, "{wrong:?}");
        }
    }
}
