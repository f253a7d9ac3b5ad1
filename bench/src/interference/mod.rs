//! The command `interference`: how long the requests of a small, steady load wait beside big jobs.
//!
//! [`jobs`] has the jobs and the state that each needs. [`outcome`] makes tables and plots of the
//! latencies.

mod jobs;
mod outcome;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use varve_harness::duration::parse_duration;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::{Machine, commit};
use varve_harness::{Error, Result};

use self::jobs::{Job, Store};
use self::outcome::Outcome;
use crate::cli::{SpawnArgs, System, TargetKind};
use crate::generator::value::MIN_VALUE_SIZE;
use crate::peers;
use crate::report::{self, grouped};
use crate::results::ResultFile;

/// Arguments of `interference`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InterferenceArgs {
    /// The stores: varve, varve-etcd or etcd, or NAME=PATH of its program.
    #[arg(default_values = ["varve"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// The jobs [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    jobs: Vec<Job>,
    /// Keys in the store.
    #[arg(long, default_value_t = 1_000_000, value_parser = keys())]
    keys: u32,
    /// Keys in the store of etcd [default: --keys].
    #[arg(long, value_name = "KEYS", value_parser = keys())]
    etcd_keys: Option<u32>,
    /// Bytes of each of their values.
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u32).range(MIN_VALUE_SIZE as i64..=1 << 20))]
    value_size: u32,
    /// Operations a second of the steady load. Half are puts, half linearizable gets.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    rate: u32,
    /// Clients of the overload. They share 300 connections.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(300..))]
    clients: u32,
    /// Time of the steady load before each job.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    before: Duration,
    /// Time of the overload, and of the writes before `kill -9`.
    #[arg(long, default_value = "12s", value_parser = parse_duration)]
    duration: Duration,
    /// Time after which a backup, defrag or stop counts as unfinished.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    patience: Duration,
    /// Write the latency over time into this folder, as JOB.svg, JOB.pdf and JOB.csv.
    #[arg(long, value_name = "PATH")]
    plots: Option<PathBuf>,
    #[command(flatten)]
    spawn: SpawnArgs,
    /// Write the results to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn keys() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(100..=500_000_000)
}

/// A system under test.
struct Subject {
    /// Its name in tables and plots.
    name: String,
    target: TargetKind,
    binary: PathBuf,
    keys: u32,
}

impl InterferenceArgs {
    fn subject(&self, System { target, binary }: &System) -> Result<Subject> {
        let (target, name) = (*target, target.name());
        if !target.speaks_etcd() {
            let what = format!("{name} has no such jobs: name varve, varve-etcd or etcd");
            return Err(Error::Usage(what));
        }
        let same = self.systems.iter().filter(|other| other.target == target);
        let path = binary.as_ref().filter(|_| same.count() > 1);
        let keys = self.etcd_keys.filter(|_| target == TargetKind::Etcd);
        Ok(Subject {
            name: path.map_or(name.to_owned(), |path| path.display().to_string()),
            target,
            binary: peers::binary(target, binary.as_deref().or(self.spawn.given(target)))?,
            keys: keys.unwrap_or(self.keys),
        })
    }
}

/// Runs the jobs on each store and prints the results. Returns whether all jobs ran and all answers
/// were right.
pub(crate) async fn run(args: &InterferenceArgs) -> Result<bool> {
    if args.before.is_zero() || args.duration.is_zero() {
        let what = "--before and --duration must not be zero";
        return Err(Error::Usage(what.into()));
    }
    let subjects = args.systems.iter().map(|system| args.subject(system));
    let subjects = subjects.collect::<Result<Vec<_>>>()?;
    if let Some(folder) = &args.plots {
        std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
    }
    let folder = args.spawn.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::describe(Some(&folder));
    println!("{machine}; commit {}", commit());
    let mut jobs = Job::value_variants().to_vec();
    jobs.retain(|job| args.jobs.is_empty() || args.jobs.contains(job));
    let (mut outcomes, mut is_right) = (Vec::new(), true);
    let mut is_interrupted = false;
    'all: for subject in &subjects {
        let (name, keys) = (&subject.name, grouped(subject.keys.into()));
        let (size, rate) = (args.value_size, grouped(args.rate.into()));
        println!("{name}: {keys} keys of {size} bytes, beside {rate} operations a second");
        for jobs in jobs.chunk_by(|one, next| one.nodes() == next.nodes()) {
            // A store that fails leaves the results so far, and those of the others.
            match unless_interrupted(measure(args, subject, jobs, &mut outcomes)).await {
                Ok(is_clean) => is_right &= is_clean,
                Err(Error::Interrupted) => {
                    is_interrupted = true;
                    break 'all;
                }
                Err(error) => {
                    eprintln!("varve-bench: {name}: {error}");
                    is_right = false;
                }
            }
        }
    }
    outcomes.sort_by_key(|outcome| outcome.job);
    let document = publish(args, &machine, &outcomes)?;
    let mut file = ResultFile::new(args.json.as_deref());
    match is_interrupted {
        true => file.save(document).and(Err(Error::Interrupted)),
        false => file.finish(document).map(|()| is_right),
    }
}

/// Runs jobs on one cluster. Returns whether all of them ran and all answers were right.
async fn measure(
    args: &InterferenceArgs,
    subject: &Subject,
    jobs: &[Job],
    outcomes: &mut Vec<Outcome>,
) -> Result<bool> {
    let mut store = Store::start(args, subject, jobs[0].nodes()).await?;
    let mut is_right = true;
    for job in jobs {
        let label = format!("{} {}", subject.name, job.name());
        match store.measure(*job).await {
            Ok(Some(outcome)) => {
                println!("{label}: {}", outcome.summary());
                is_right &= outcome.is_right;
                outcomes.push(outcome);
            }
            Ok(None) => println!("{label}: no tool beside the node can do this"),
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            Err(error) => {
                eprintln!("varve-bench: {label}: {error}");
                is_right = false;
            }
        }
    }
    Ok(store.verify().await? && is_right)
}

/// Prints the tables, writes the plots, and returns the document of `--json`.
fn publish(args: &InterferenceArgs, machine: &Machine, outcomes: &[Outcome]) -> Result<Value> {
    let tables = [outcome::latencies(outcomes), outcome::figures(outcomes)];
    println!("\nEach pair of times is without / with the job.\n");
    report::print_table(&tables[0], 2);
    println!();
    report::print_table(&tables[1], 3);
    let mut plots = Vec::new();
    for outcomes in outcomes.chunk_by(|one, next| one.job == next.job) {
        let (job, plot) = (outcomes[0].job.name(), outcome::plot(outcomes));
        plots.push(json!({ "job": job, "svg": plot.svg() }));
        if let Some(folder) = &args.plots {
            plot.save(folder, &job)?;
        }
    }
    let parameters = json!({
        "keys": args.keys,
        "etcd_keys": args.etcd_keys,
        "value_size": args.value_size,
        "rate": args.rate,
        "clients": args.clients,
    });
    let mut document = report::document(machine, parameters, outcomes);
    (document["tables"], document["plots"]) = (json!(tables), json!(plots));
    Ok(document)
}
