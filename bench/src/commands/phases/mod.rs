//! The command `phases`: the phases of the public benchmark of redb (github.com/cberner/redb), on `Kv` and
//! on redb, LMDB and fjall.
//!
//! Unlike `engines`, it has no common interface for writes: each engine uses the calls that its own users
//! would choose. Each run has a process of its own, the engines take turns, and the best run counts.

#[cfg(feature = "engines")]
mod fjall;
mod kv;
#[cfg(feature = "engines")]
mod lmdb;
#[cfg(feature = "engines")]
mod redb;
mod sequence;

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::PossibleValuesParser;
use itertools::Itertools;
use serde_json::json;
use varve_harness::cgroup::Cgroup;
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::{Error, Result};

use self::sequence::{AnyResult, Figure, Outcome};
use crate::host::size::need_space;
use crate::output::results::OutputArgs;
use crate::output::table::Table;
use crate::runs::child::{self, PartArgs};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;

/// Runs all phases on a new store in a folder, with a number of keys.
type Run = fn(&Path, u64) -> AnyResult<Outcome>;

/// The name of `Kv`, as in `engines`.
const OWN: &str = "btree";
const ENGINES: &[(&str, Run)] = &[
    (OWN, sequence::run::<varve_engine::Kv>),
    #[cfg(feature = "engines")]
    ("redb", sequence::run::<redb::Redb>),
    #[cfg(feature = "engines")]
    ("lmdb", sequence::run::<lmdb::Lmdb>),
    #[cfg(feature = "engines")]
    ("fjall", sequence::run::<fjall::Fjall>),
];
/// Disk space for each key, which suffices for the largest store and its compacted copy.
const BYTES_PER_KEY: u64 = 1200;
/// Times below this many milliseconds count as equal.
const TIE_MS: f64 = 1.0;

/// Arguments of `phases`.
#[derive(Debug, Clone, Args)]
pub(crate) struct PhasesArgs {
    /// The engines to measure [default: all]. A build with `--features engines` also has redb, lmdb and fjall.
    #[arg(value_name = "ENGINE", value_parser = PossibleValuesParser::new(names()))]
    engines: Vec<String>,
    /// Keys of the first phase. The other phases are in proportion. redb's benchmark has 5,000,000.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..=20_000_000))]
    keys: u32,
    /// Runs of each engine. The best figure of each phase counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    repeats: u8,
    /// Limit each engine to this much memory with its page cache. Needs root.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(16..))]
    memory_mib: Option<u32>,
    /// Folder for temporary files, on the disk to measure [default: the system's].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    child: PartArgs,
}

fn names() -> impl Iterator<Item = &'static str> {
    ENGINES.iter().map(|(name, _)| *name)
}

/// Measures all engines and prints the results. In a child process, runs the engine that the parent has
/// named.
pub(crate) async fn run(args: &PhasesArgs) -> Result<bool> {
    let Some((engine, store)) = args.child.given() else {
        return unless_interrupted(measure(args)).await;
    };
    let found = ENGINES.iter().find(|(name, _)| *name == engine);
    let (_, run) = found.ok_or_else(|| Error::Usage(format!("there is no engine {engine:?}")))?;
    args.child.limit_memory()?;
    let outcome = run(store, args.keys.into()).map_err(|error| Error::failed(engine, error))?;
    child::leave(store, json!(outcome))
}

async fn measure(args: &PhasesArgs) -> Result<bool> {
    let is_chosen =
        |name: &&str| args.engines.is_empty() || args.engines.iter().any(|it| it == name);
    let engines = Vec::from_iter(names().filter(is_chosen));
    let place = SpawnArgs {
        dir: args.dir.clone(),
        profile: args.child.disk(),
        ..SpawnArgs::default()
    };
    let parameters = json!({"keys": args.keys, "memory_mib": args.memory_mib});
    let mut runner = Runner::new(Some(&place), &args.output, parameters)?;
    if cfg!(debug_assertions) {
        let warning = "this is a debug build: use --release";
        runner.warnings.push(warning.into());
    }
    let mut runs: Vec<(&str, Outcome)> = Vec::new();
    for repeat in 0..args.repeats.into() {
        for &engine in engines.iter().cycle().skip(repeat).take(engines.len()) {
            let folder = temporary_folder("varve-phases-", args.dir.as_deref())?;
            need_space(folder.path(), u64::from(args.keys) * BYTES_PER_KEY)?;
            let store = folder.path().join("store");
            let limit = args.memory_mib.map(|mib| u64::from(mib) << 20);
            let cgroup = limit.map(Cgroup::make).transpose()?;
            let outcome: Outcome =
                child::run_part(&args.child, engine, engine, &store, cgroup.as_ref()).await?;
            if let Some((other, _)) = runs.iter().find(|it| it.1.answers != outcome.answers) {
                let what = format!("it has read other values than {other}");
                return Err(Error::failed(engine, what));
            }
            runner.keep(
                "runs",
                json!({"engine": engine, "figures": outcome.figures}),
            )?;
            runs.push((engine, outcome));
        }
    }
    print(&runner, &engines, &runs)?;
    runner.finish()
}

/// Returns the lowest figure that `engine` has reached in `phase`, if it has that phase.
fn best(runs: &[(&str, Outcome)], engine: &str, phase: &str) -> Option<f64> {
    let own = runs.iter().filter(|(name, _)| *name == engine);
    let figures = own.flat_map(|(_, outcome)| &outcome.figures);
    let figures = figures.filter(|it| it.phase == phase);
    figures.map(|it| it.value).reduce(f64::min)
}

fn print(runner: &Runner, engines: &[&str], runs: &[(&str, Outcome)]) -> Result<()> {
    let figures = runs.iter().flat_map(|(_, outcome)| &outcome.figures);
    let mut table = Table::new("phase,unit", &format!("{},ratio", engines.join(",")));
    let mut ratios = Vec::new();
    for Figure { phase, unit, .. } in figures.unique_by(|it| &it.phase) {
        let of = |engine: &&str| best(runs, engine, phase);
        table.cell(phase).cell(unit);
        for engine in engines {
            match of(engine) {
                Some(figure) => table.numbers(&[figure]),
                None => table.cell("-"),
            };
        }
        let rivals = engines.iter().filter(|it| **it != OWN).filter_map(of);
        let pair = of(&OWN).zip(rivals.reduce(f64::min));
        let ratio = pair.map(|(own, rival)| own.max(TIE_MS) / rival.max(TIE_MS));
        match ratio {
            Some(ratio) => table.decimal(ratio, 2),
            None => table.cell("-"),
        };
        ratios.extend(ratio);
    }
    runner.publish(&table)?;
    println!(
        "\nLower is better. {OWN} is Varve's `Kv`, and the ratio divides its figure by the best other."
    );
    if !ratios.is_empty() {
        let first = ratios.iter().filter(|ratio| **ratio <= 1.0).count();
        println!(
            "It is first or level in {first} of {} phases.",
            ratios.len()
        );
    }
    Ok(())
}
