//! The command `interference`: how long the requests of a small, steady load wait beside big jobs.
//!
//! [`jobs`] has the jobs and the state that each needs. [`outcome`] makes tables and plots of the
//! latencies. [`upkeep`] measures a configurable load of puts during a compaction and a vacuum.
//! [`ballast`] has the filler keys on which the jobs operate.

pub(super) mod ballast;
mod jobs;
mod outcome;
pub(crate) mod upkeep;

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;
use varve_harness::Result;
use varve_harness::duration::parse_duration;
use varve_harness::interrupt::unless_interrupted;

use self::outcome::BigJob;
use crate::drivers::system::{Program, System, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::table::{Table, grouped};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::usage::{name_of, require, some_time};
use crate::workload::value::MIN_VALUE_SIZE;

/// Arguments of `interference`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InterferenceArgs {
    /// The systems to benchmark: varve, varve-etcd or etcd. NAME=PATH also selects the executable.
    #[arg(default_values = ["varve"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// The heavy operations, such as a backup or a defrag, to run beside the steady load [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    jobs: Vec<BigJob>,
    /// Nodes of each cluster [default: 3 for overload and join, else 1].
    #[arg(long)]
    nodes: Option<usize>,
    /// Keys in the store.
    #[arg(long, default_value_t = 1_000_000, value_parser = keys())]
    keys: u32,
    /// Keys in the store of etcd [default: --keys].
    #[arg(long, value_name = "KEYS", value_parser = keys())]
    etcd_keys: Option<u32>,
    /// Bytes of each value that the store is filled with.
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u32).range(MIN_VALUE_SIZE as i64..=1 << 20))]
    value_size: u32,
    /// Operations a second of the steady load. Half are puts, half linearizable gets.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    rate: u32,
    /// Number of clients that flood the cluster in the overload job. They share 300 connections.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(300..))]
    clients: u32,
    /// How long the steady load runs alone before each heavy operation.
    #[arg(long, default_value = "3s", value_parser = some_time)]
    before: Duration,
    /// How long the overload job floods the cluster, and how long the crash job writes before `kill -9`.
    #[arg(long, default_value = "12s", value_parser = some_time)]
    duration: Duration,
    /// Time after which a backup, defrag, stop or join counts as unfinished.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    patience: Duration,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

fn keys() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(100..=500_000_000)
}

/// A system under test.
struct Subject {
    /// The name of the measured store in tables and plots.
    name: String,
    program: Program,
    keys: u32,
}

impl InterferenceArgs {
    fn subject(&self, system: &System) -> Result<Subject> {
        let target = system.target;
        let name = system.target.name();
        let rule = format!("{name} has no such jobs: name varve, varve-etcd or etcd");
        require(target.speaks_etcd(), &rule)?;
        let same = self.systems.iter().filter(|other| other.target == target);
        let path = system.binary.as_ref().filter(|_| same.count() > 1);
        let keys = self.etcd_keys.filter(|_| target == TargetKind::Etcd);
        Ok(Subject {
            name: path.map_or(name.to_owned(), |path| path.display().to_string()),
            program: self.spawn.find(system)?,
            keys: keys.unwrap_or(self.keys),
        })
    }
}

/// Runs the jobs on each store and prints the results. Returns whether all jobs ran and all answers
/// were right.
pub(crate) async fn run(args: &InterferenceArgs) -> Result<bool> {
    let subjects = args.systems.iter().map(|system| args.subject(system));
    let subjects = subjects.collect::<Result<Vec<_>>>()?;
    let parameters = json!({
        "keys": args.keys,
        "etcd_keys": args.etcd_keys,
        "value_size": args.value_size,
        "rate": args.rate,
        "clients": args.clients,
    });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    let mut jobs = BigJob::value_variants().to_vec();
    jobs.retain(|job| args.jobs.is_empty() || args.jobs.contains(job));
    let mut outcomes = Vec::new();
    let measured = async {
        for subject in &subjects {
            let name = &subject.name;
            let keys = grouped(subject.keys.into());
            let size = args.value_size;
            let rate = grouped(args.rate.into());
            println!("{name}: {keys} keys of {size} bytes, beside {rate} operations a second");
            // The overload and each job after it get a fresh cluster.
            for jobs in jobs.chunk_by(|_, next| *next < BigJob::Overload) {
                // If a store fails, its results so far are kept, and the other measurements still
                // run.
                let measured = jobs::measure(args, &mut runner, subject, jobs, &mut outcomes);
                if let Err(error) = measured.await {
                    eprintln!("varve-bench: {name}: {error}");
                    runner.fail(format!("{name}: {error}"));
                }
            }
        }
        Ok(())
    };
    let measured = unless_interrupted(measured).await;
    outcomes.sort_by_key(|outcome| outcome.job);
    let tables = outcome::tables(&outcomes);
    println!("\nEach pair of times is without / with the job.");
    tables.iter().for_each(Table::print);
    runner.document["tables"] = json!(tables.map(|table| table.rows));
    runner.document["runs"] = json!(outcomes);
    runner.document["plots"] = json!([]);
    for outcomes in outcomes.chunk_by(|one, next| one.job == next.job) {
        let job = name_of(outcomes[0].job);
        let plot = outcome::plot(outcomes);
        runner.keep("plots", json!({ "job": job, "svg": plot.svg() }))?;
        runner.plot(&job, &plot)?;
    }
    measured.and_then(|()| runner.finish())
}
