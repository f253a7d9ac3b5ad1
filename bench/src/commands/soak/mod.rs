//! The command `soak`: runs a cluster for simulated days in a few minutes of real time.
//!
//! The members run on an accelerated [`clock`], under a steady [`load`] and with a [`backup`]. The
//! [`keeper`] restarts them, injects corruption ([`damage`]), and samples their resource metrics
//! ([`vitals`]).

mod backup;
mod clock;
mod damage;
mod keeper;
mod load;
mod vitals;

use clap::Args;
use serde_json::json;
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::{Error, Result};

use self::backup::Backup;
use self::clock::{DAY, FastClock};
use self::keeper::{Findings, Keeper};
use self::load::Load;
use crate::drivers::system::{Program, System, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::table::grouped;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::tuning::SOAK_TRUE_SLACK;
use crate::usage::{require, some, within};

/// The command-line flags of each member in a soak test. Its clock runs about 1,000 times too fast, so they
/// set the longest allowed Raft timeouts and the cheapest password hashing. Without a retention, the history would
/// grow until its room is needed, and hide any other growth of the files.
const FLAGS: [&str; 5] = [
    "--election-timeout=50000",
    "--heartbeat-interval=10000",
    "--bcrypt-cost=4",
    "--quota-backend-bytes=0",
    "--auto-compaction-retention=1h",
];

/// Arguments of `soak`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SoakArgs {
    /// The store: varve or varve-etcd, or NAME=PATH of its program. varvectl must be beside it.
    #[arg(default_value = "varve-etcd", value_name = "SYSTEM")]
    system: System,
    /// The length of the run, by the members' clocks.
    #[arg(long, default_value_t = 7.0, value_parser = within(1.0, 3650.0))]
    days: f64,
    /// The number of members.
    #[arg(long, default_value_t = 1, value_parser = some::<usize>)]
    nodes: usize,
    /// The factor by which the members' clocks run faster than real time.
    #[arg(long, default_value_t = 800, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    speed: u32,
    /// Maximum updates per second, by the members' accelerated clocks.
    #[arg(long, default_value_t = 25, value_parser = some::<u32>)]
    rate: u32,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs a soak test, and prints its resource metrics and failed checks. Returns whether all checks
/// passed.
pub(crate) async fn run(args: &SoakArgs) -> Result<bool> {
    let is_varve = matches!(
        args.system.target,
        TargetKind::Varve | TargetKind::VarveEtcd
    );
    require(
        is_varve,
        "the fast clock works only for varve and varve-etcd",
    )?;
    let program = args.spawn.find(&args.system)?;
    let parameters =
        json!({ "days": args.days, "nodes": args.nodes, "speed": args.speed, "rate": args.rate });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    let folder = temporary_folder("varve-clock-", None)?;
    runner.spawn.preload = Some(clock::compile(args.speed, folder.path())?);
    runner.spawn.varve_arg.splice(..0, FLAGS.map(str::to_owned));
    let minutes = args.days * 24.0 * 60.0 / f64::from(args.speed);
    println!(
        "{} days of {} × {} take {minutes:.1} minutes",
        args.days, args.nodes, program.name
    );
    let mut findings = Findings::default();
    let ended = unless_interrupted(Box::pin(soak(args, &program, &runner, &mut findings))).await;
    publish(findings, &mut runner)?;
    ended.and_then(|()| runner.finish())
}

async fn soak(
    args: &SoakArgs,
    program: &Program,
    runner: &Runner,
    findings: &mut Findings,
) -> Result<()> {
    // Retry the start. With the accelerated clock, startup fails if the process gets no CPU time
    // for a few real milliseconds.
    let started = std::time::Instant::now();
    let mut cluster = loop {
        match runner.start(program, args.nodes).await {
            Err(Error::Failed { .. }) if started.elapsed() < SOAK_TRUE_SLACK => {}
            cluster => break cluster?,
        }
    };
    let endpoints = &cluster.endpoints();
    let clock = FastClock::start(args.speed);
    let load = Load::prepare(endpoints, clock).await;
    let load = &load.map_err(|error| Error::failed("the setup", error.to_string()))?;
    let varvectl = program.binary.with_file_name("varvectl");
    let backup = &Backup::start(&varvectl, endpoints, cluster.path(), clock)?;
    let mut keeper = Keeper::new(
        &mut cluster,
        load,
        backup,
        clock,
        DAY.mul_f64(args.days),
        findings,
    );
    let ended = tokio::select! {
        ended = keeper.run() => ended,
        never = load.run(args.rate) => never,
    };
    let rate = load.writes.get() as f64 / clock.now().as_secs_f64();
    println!("\n{rate:.1} updates in a second of the members");
    for (name, count) in [
        ("updates", &load.writes),
        ("events", &load.events),
        ("locks", &load.locks),
        ("logins", &load.logins),
    ] {
        println!("{} {name}", grouped(count.get() as f64));
        if count.get() == 0 {
            findings
                .faults
                .insert(name.to_owned(), format!("the load has no {name}"));
        }
    }
    println!("{} failed calls", grouped(load.failed_calls.get() as f64));
    ended
}

fn publish(findings: Findings, runner: &mut Runner) -> Result<()> {
    let slowest = findings.days_to_find.iter().copied().fold(0.0, f64::max);
    println!(
        "{} restarts, {} passes of the scrub",
        findings.restarts, findings.scrubs
    );
    println!(
        "{} values stored as deltas, {} bases removed",
        findings.deltas, findings.removed_bases
    );
    println!(
        "{} flipped bits found, after at most {slowest:.1} days",
        findings.days_to_find.len()
    );
    let (table, growing) = findings.vitals.judge();
    table.print();
    for (name, plot) in findings.vitals.plots(&runner.caption()) {
        runner.plot(&format!("soak {name}"), &plot)?;
    }
    let faults: Vec<_> = findings.faults.into_values().chain(growing).collect();
    println!("\n{} faults", faults.len());
    faults.iter().for_each(|fault| println!("- {fault}"));
    faults.iter().for_each(|fault| runner.fail(fault.clone()));
    runner.keep("tables", json!(table.rows))?;
    let run = json!({
        "faults": faults,
        "days_to_find": findings.days_to_find,
        "scrubs": findings.scrubs,
        "deltas": findings.deltas,
        "removed_bases": findings.removed_bases,
    });
    runner.keep("runs", run)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use crate::output::figures::list;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_member_stays_healthy_for_four_simulated_days() {
        let command = SoakArgs::augment_args(clap::Command::new("test").no_binary_name(true));
        let matches = command.get_matches_from(["varve", "--days=4", "--speed=2000", "--rate=1"]);
        let mut args = SoakArgs::from_arg_matches(&matches).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("results.json");
        let programs = varve_testing::programs::build(&["varve", "varvectl"], &[]);
        args.spawn.varve = Some(programs.join("varve"));
        args.output.json = Some(path.clone());
        run(&args).await.unwrap();

        let run = &crate::output::results::read(&path).unwrap()["runs"][0];
        // The write rate varies with the load of other tests on this machine. So trends in times
        // and sizes mean nothing in so short a run, and are ignored.
        let is_of_load = |fault: &str| fault.contains(" time") || fault.contains("MiB");
        let mut faults = list(&run["faults"]).iter().filter_map(|it| it.as_str());
        assert!(faults.all(is_of_load), "{run:#}");
        assert!(run["scrubs"].as_u64() >= Some(2), "{run:#}");
        assert!(run["deltas"].as_u64() >= Some(100), "{run:#}");
        assert!(!list(&run["days_to_find"]).is_empty(), "{run:#}");
    }
}
