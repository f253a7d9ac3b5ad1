//! The command line.

mod help;
mod idle_flags;

use std::sync::atomic::Ordering;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use varve_harness::warnings::warn;
use varve_harness::{Error, Result};

use crate::commands::compare::{self, CompareArgs};
use crate::commands::compare_builds::{self, BuildsArgs};
use crate::commands::engines::args::{BigArgs, EnginesArgs};
use crate::commands::engines::conformance::{self, ConformanceArgs};
use crate::commands::engines::replay::{self, ReplayArgs};
use crate::commands::failover::{self, FailoverArgs};
use crate::commands::growth::{self, GrowthArgs};
use crate::commands::interference::upkeep::{self, UpkeepArgs};
use crate::commands::interference::{self, InterferenceArgs};
use crate::commands::kubernetes::{self, KubernetesArgs};
use crate::commands::leases::args::LeasesArgs;
use crate::commands::load::{self, LoadArgs};
use crate::commands::moving::{self, MoveArgs};
use crate::commands::new_engine::{self, NewEngineArgs};
use crate::commands::outages::{self, OutagesArgs};
use crate::commands::paper::{self, PaperArgs};
use crate::commands::phases::{self, PhasesArgs};
use crate::commands::repeat::{self, RepeatArgs};
use crate::commands::report::{self, ReportArgs};
use crate::commands::soak::{self, SoakArgs};
use crate::commands::vary::{self, Experiment, Plan};
use crate::commands::watch::args::WatchLoadArgs;
use crate::commands::{engines, leases, watch};
use crate::output::origin;
use crate::plot;

const BARE_PLOTS: &str = "bare-plots";

/// Measures Varve and etcd under load, and checks every answer.
#[derive(Debug, Parser)]
#[command(name = "varve-bench", version)]
#[command(after_help = "Example: varve-bench load --nodes 3 --op put,get")]
pub(crate) struct BenchCli {
    #[command(subcommand)]
    pub(crate) command: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure throughput and latency of puts and gets on one cluster.
    ///
    /// Each client waits for an answer before its next operation, unless --rate is given. At the
    /// end every key is read back, and acknowledged writes that are missing are reported.
    #[command(after_help = "Example: varve-bench load --nodes 3 --op put,get --duration 10s")]
    Load(LoadArgs),
    /// Measure the same load on several systems, one after the other, and print the ratios.
    ///
    /// Each runs with settings that sync a write before its answer. For etcd and Varve, the syncs of
    /// their logs are counted.
    #[command(
        after_help = "Example: varve-bench compare --nodes 3 --latency\n         \
        varve-bench compare etcd redis nats zookeeper varve"
    )]
    Compare(CompareArgs),
    /// Measure whether one build of Varve is faster than another.
    ///
    /// Each build is a commit or the path of a binary. Both serve at the same time, and the load
    /// alternates between them. Prints the differences with their confidence intervals.
    #[command(after_help = "Example: varve-bench compare-builds main HEAD")]
    CompareBuilds(BuildsArgs),
    /// Run the standard suite on engines, nodes and installed peers, and write a page with plots.
    #[command(after_help = "Example: varve-bench report --quick")]
    Report(ReportArgs),
    /// Repeat the measurements of a file in papers/data/, and compare old and new figures.
    #[command(after_help = "Example: varve-bench paper sync-cost")]
    Paper(PaperArgs),
    /// Run the command again that wrote a file of results, and say how build and machine differ.
    #[command(after_help = "Example: varve-bench repeat old.json --json new.json")]
    Repeat(RepeatArgs),
    /// Measure storage engines in this process: loads, updates, gets, scans, deletes, file sizes.
    ///
    /// All get the same work, threads and batches in flight, and sync each batch. Varve's engines run
    /// behind their log, and so do WiredTiger and the engines in shared libraries. RocksDB, BlobDB and
    /// WiredTiger take part if their library is installed, or if ROCKSDB_LIBRARY or WIREDTIGER_LIBRARY names
    /// it. LMDB, redb, fjall and SQLite need a build with --features engines.
    #[command(
        after_help = "Example: varve-bench engines btree varve --keys 1000000 --dir /data\n         \
        varve-bench engines btree rocksdb ./mine.so --op ycsb-a --settle 10m --plots plots"
    )]
    Engines(EnginesArgs),
    /// Play the trace of a node or a cache on storage engines, and check their answers.
    ///
    /// `varve --engine-trace FILE` records a node's calls. A cache trace is a CSV file in Twitter's format,
    /// or in the one that --columns describes.
    /// All engines run behind the trait of a node, without a log.
    #[command(
        after_help = "Example: varve-bench replay bench/traces/kubernetes.trace btree rocksdb"
    )]
    Replay(ReplayArgs),
    /// Test an engine in a shared library against a model, with crashes and power losses.
    ///
    /// Power losses need root and /dev/fuse. A part that cannot run prints NOT TESTED.
    #[command(after_help = "Example: varve-bench conformance ./mine.so")]
    Conformance(ConformanceArgs),
    /// Create a folder for a storage engine of your own, in Rust or C.
    ///
    /// A crate has a small working engine, its conformance test, and programs that run the node and
    /// these benchmarks with it. An engine in C is a shared library, which the usual programs load.
    #[command(
        after_help = "Example: varve-bench new-engine rocks\n         varve-bench new-engine mine --c"
    )]
    NewEngine(NewEngineArgs),
    /// Measure gets and updates of a store that is larger than its memory.
    ///
    /// A memory cgroup limits the process with its page cache, so this needs root.
    #[command(after_help = "Example: varve-bench big --keys 50000000 --bulk --dir /data")]
    Big(BigArgs),
    /// Run the phases of redb's public benchmark on Varve's embedded map and its rivals.
    ///
    /// The rivals redb, LMDB and fjall need a build with `--features engines`.
    #[command(after_help = "Example: varve-bench phases --keys 5000000")]
    Phases(PhasesArgs),
    /// Measure the latency of puts before, during and after a compaction and a vacuum.
    #[command(after_help = "Example: varve-bench upkeep --clients 64 --conns 8 --rate 5000")]
    Upkeep(UpkeepArgs),
    /// Measure how long the requests of a small, steady load wait beside big jobs.
    ///
    /// Backups, mass deletions, compaction, defrag, a stop, a crash, an overload and a join, each on all
    /// stores. Takes about three minutes for each store.
    #[command(after_help = "Example: varve-bench interference etcd varve --plots plots")]
    Interference(InterferenceArgs),
    /// Measure leases and locks: memory, keep-alives, expiries, new leaders, and the effect on puts.
    ///
    /// Starts a cluster of its own. Fails if a lease ends early.
    #[command(
        after_help = "Example: varve-bench leases --nodes 1 --leases 100000\n         \
        varve-bench leases --kind node-heartbeat"
    )]
    Leases(LeasesArgs),
    /// Measure how fast many watchers get each change.
    ///
    /// Starts clusters of its own. Fails unless every watcher gets every event once, in order and
    /// with the right value.
    #[command(after_help = "Example: varve-bench watch etcd varve\n         \
        varve-bench watch --keys 100 --rate 2000 --sweep 2")]
    Watch(WatchLoadArgs),
    /// Measure the load of Kubernetes on etcd and varve-etcd, over gRPC, and print the ratios.
    ///
    /// Puts, update transactions and gets from 1,000 clients and from one, lists of 10,000 objects,
    /// and 5,000 updates a second for 100 watchers. Takes about two minutes.
    #[command(after_help = "Example: varve-bench kubernetes --etcd /usr/bin/etcd --nodes 3")]
    Kubernetes(KubernetesArgs),
    /// Measure puts, gets and the bytes written to the disk for stores of several sizes.
    ///
    /// Each size gets a fresh node. Varve is killed after its puts, and its start is timed. The disk
    /// must have no other writers.
    #[command(after_help = "Example: varve-bench growth redis varve --keys 100000,4000000")]
    Growth(GrowthArgs),
    /// Measure what clients notice of a lost leader, a slow disk, a cut link and distance.
    ///
    /// Each job gets three fresh members with default flags, and every acknowledged write is read
    /// back. Needs no root. Takes about two minutes for each store.
    #[command(after_help = "Example: varve-bench failover etcd varve-etcd --plots plots")]
    Failover(FailoverArgs),
    /// Count the harm that a bad network does to real clients, with the same faults for each store.
    ///
    /// Processes of etcdctl watch, lock, elect and keep leases alive, while the links between three
    /// members fail or crawl, and the members restart or run out of space. Needs etcdctl, and root only
    /// for full disks.
    #[command(
        after_help = "Example: varve-bench outages etcd varve-etcd --duration 20m\n         \
        varve-bench outages --faults drop:all:5.5s,reject --duration 1m"
    )]
    Outages(OutagesArgs),
    /// Measure the pause of writes while `varve-etcd move` replaces a running etcd.
    ///
    /// Fills a fresh etcd, and moves it while a client writes. Every acknowledged write is read back.
    #[command(after_help = "Example: varve-bench move --keys 1000000 --sync-time 10ms")]
    Move(MoveArgs),
    /// Run members for days of their time in minutes, and check that each job ends and nothing keeps growing.
    ///
    /// The members get a fast clock, Kubernetes' writes, watches, leases, locks, logins, a continuous
    /// backup, restarts and flipped bits. Needs a C compiler, and no root.
    #[command(after_help = "Example: varve-bench soak --days 7 --nodes 3 --plots plots")]
    Soak(SoakArgs),
    /// Break a cluster in every way that this machine allows, and check the clients' answers.
    ///
    /// Prints the longest pause of writes after each kind of fault, and whether the history was
    /// linearizable and complete. Some faults need root.
    #[cfg(feature = "torture")]
    #[command(after_help = "Example: varve-bench torture --seed 1 --duration 10m")]
    Torture(varve_torture::TortureArgs),
}

/// Returns the definition of all commands and flags.
pub(crate) fn command_line() -> clap::Command {
    let with_vary = |cli: clap::Command, name| cli.mut_subcommand(name, |it| it.arg(vary::flag()));
    let commands = vary::COMMANDS.into_iter();
    let cli = commands.fold(BenchCli::command(), with_vary);
    help::arrange(cli.mut_subcommands(with_bare_plots))
}

/// Adds `--bare-plots` to a command that draws its plots itself, and not into a page.
fn with_bare_plots(command: clap::Command) -> clap::Command {
    let has_plots = command.get_arguments().any(|it| it.get_id() == "plots");
    if !has_plots || ["report", "repeat"].contains(&command.get_name()) {
        return command;
    }
    let help = "Leave the title, the caption and the warnings out of the plots, for a paper";
    let flag = clap::Arg::new(BARE_PLOTS).long(BARE_PLOTS).help(help);
    command.arg(flag.action(clap::ArgAction::SetTrue))
}

/// Parses the command line, records it for the results, warns about flags without an effect, and
/// runs the command. Returns whether all answers were right and all goals reached.
pub(crate) async fn run() -> Result<bool> {
    let cli = command_line();
    let matches = cli.clone().get_matches();
    let (name, given) = matches.subcommand().expect("clap requires one");
    let subcommand = cli.find_subcommand(name).expect("clap has found it");
    varve_harness::machine::set_origin(origin::describe(subcommand, given));
    let is_bare = matches!(given.try_get_one(BARE_PLOTS), Ok(Some(&true)));
    plot::ARE_BARE.store(is_bare, Ordering::Relaxed);
    if let Some(experiment) = Experiment::of(subcommand, given)? {
        check_runs(&cli, &experiment.plan)?;
        return Box::pin(experiment.run()).await;
    }
    let mut command = BenchCommand::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    idle_flags::warnings(name, given).into_iter().for_each(warn);
    command.adopt_properties(given)?.into_iter().for_each(warn);
    command.run().await
}

/// Validates the command lines that `--vary` generated. Exits the process if one has an invalid
/// value. Fails if a varied flag or property has no effect.
fn check_runs(cli: &clap::Command, plan: &Plan) -> Result<()> {
    let mut workloads = Vec::new();
    let mut idle = Vec::new();
    for point in &plan.points {
        let matches = cli
            .clone()
            .no_binary_name(true)
            .get_matches_from(&point.line);
        let (name, given) = matches.subcommand().expect("clap requires one");
        idle.push(idle_flags::find(name, given));
        let mut command =
            BenchCommand::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        command.adopt_properties(given)?;
        workloads.push(match command {
            BenchCommand::Load(LoadArgs { shape, op, .. })
            | BenchCommand::Compare(CompareArgs { shape, op, .. }) => shape.fingerprint(&op),
            BenchCommand::Engines(args) => args.fingerprint(),
            _ => String::new(),
        });
    }
    for (name, flag) in plan.varied_flags() {
        let reasons = idle
            .iter()
            .map(|at_point| at_point.iter().find(|it| it.0 == flag));
        if let Some([(_, why), ..]) = reasons.collect::<Option<Vec<_>>>().as_deref() {
            return Err(Error::Usage(format!("--vary {name} has no effect {why}")));
        }
    }
    plan.check_effects(&workloads)
}

impl BenchCommand {
    /// Uses the workload's properties as defaults for the flags that are not `given`. Returns
    /// warnings.
    fn adopt_properties(&mut self, given: &ArgMatches) -> Result<Vec<String>> {
        let is_given = &|id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
        match self {
            Self::Load(LoadArgs {
                shape,
                workload,
                op,
                ..
            })
            | Self::Compare(CompareArgs {
                shape,
                workload,
                op,
                ..
            }) => shape.adopt(workload.properties(), op, is_given),
            // The parent process of a trial has already printed the warnings.
            Self::Engines(args) if is_given("part") => {
                args.adopt_properties(is_given).map(|_| Vec::new())
            }
            Self::Engines(args) => args.adopt_properties(is_given),
            _ => Ok(Vec::new()),
        }
    }

    fn run(&self) -> LocalBoxFuture<'_, Result<bool>> {
        match self {
            Self::Load(args) => Box::pin(load::run(args)),
            Self::Compare(args) => Box::pin(compare::run(args)),
            Self::CompareBuilds(args) => Box::pin(compare_builds::run(args)),
            Self::Report(args) => Box::pin(report::run(args)),
            Self::Engines(args) => Box::pin(engines::run(args)),
            Self::Replay(args) => Box::pin(replay::run(args)),
            Self::Conformance(args) => Box::pin(async { conformance::run(args) }),
            Self::Big(args) => Box::pin(engines::big::run(args)),
            Self::Phases(args) => Box::pin(phases::run(args)),
            Self::Upkeep(args) => Box::pin(upkeep::run(args)),
            Self::Leases(args) => Box::pin(leases::run(args)),
            Self::Kubernetes(args) => Box::pin(kubernetes::run(args)),
            Self::Growth(args) => Box::pin(growth::run(args)),
            Self::Interference(args) => Box::pin(interference::run(args)),
            Self::Failover(args) => Box::pin(failover::run(args)),
            Self::Move(args) => Box::pin(moving::run(args)),
            Self::Outages(args) => Box::pin(outages::run(args)),
            Self::Soak(args) => Box::pin(soak::run(args)),
            Self::Watch(args) => Box::pin(watch::run(args)),
            Self::Paper(args) => Box::pin(async { paper::run(args) }),
            Self::Repeat(args) => Box::pin(async { repeat::run(args, &command_line()) }),
            Self::NewEngine(args) => Box::pin(async { new_engine::run(args) }),
            #[cfg(feature = "torture")]
            Self::Torture(args) => Box::pin(varve_torture::run(args.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drivers::system::System;
    use crate::workload::description::OpMix;
    use crate::workload::shape::Protocol;

    #[test]
    fn the_command_line_definition_passes_claps_checks() {
        BenchCli::command().debug_assert();
    }

    #[test]
    fn help_lists_every_command_and_benchmarks_have_the_same_output_flags() {
        let help = command_line().render_help().to_string();
        for command in BenchCli::command().get_subcommands() {
            let name = command.get_name();
            assert!(help.contains(&format!("\n  {name} ")), "{name}");
            let has = |flag| {
                command
                    .get_arguments()
                    .any(|it| it.get_long() == Some(flag))
            };
            let is_other =
                ["paper", "repeat", "new-engine", "conformance", "torture"].contains(&name);
            assert!(
                is_other || has("json") && has("plots") && has("memory-mib"),
                "{name}"
            );
            let has_disks = !is_other || name == "torture";
            for flag in ["cloud", "rtt", "sync-time", "disk-rate", "disk-iops"] {
                assert_eq!(has(flag), has_disks, "{name} --{flag}");
            }
        }
    }

    /// Returns the arguments of each command line in a text. A command name without arguments is
    /// skipped.
    fn command_lines(text: &str) -> Vec<Vec<String>> {
        let text = text.replace("\\\n", " ");
        let lines = text.split("varve-bench ").skip(1).filter_map(|rest| {
            let mut line = rest.split(['\n', '`', '#', '|']).next()?;
            if line.starts_with('-') && !line.contains("--bench") && !line.contains("--example") {
                line = line.split_once("-- ")?.1;
            }
            let parts = line.split('"').zip([false, true].into_iter().cycle());
            let words =
                parts.flat_map(|(part, is_quoted)| part.split(move |it| it == ' ' && !is_quoted));
            let words: Vec<_> = words
                .filter(|it| !it.is_empty())
                .map(str::to_owned)
                .collect();
            (words.len() > 1 && line.starts_with(char::is_lowercase)).then_some(words)
        });
        lines.collect()
    }

    #[test]
    #[cfg(feature = "torture")]
    fn every_command_line_in_the_docs_parses() {
        let mut lines = Vec::new();
        let own = std::env::var("CARGO_MANIFEST_DIR").unwrap();
        let papers = ["papers", "papers/data"];
        let manual = ["server/docs", "server/docs/reference"];
        for folder in ["", "bench", "engine"].iter().chain(&papers).chain(&manual) {
            for entry in std::fs::read_dir(format!("{own}/../{folder}")).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|it| it == "md") {
                    lines.extend(command_lines(&std::fs::read_to_string(path).unwrap()));
                }
            }
        }
        assert!(lines.len() > 20);
        let properties = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&properties, "readproportion=0.5").unwrap();
        for mut line in lines {
            // The parser would read property and value files, which the user has to supply.
            if let Some(flag) = line.iter().position(|word| word == "-P") {
                line[flag + 1] = properties.path().display().to_string();
            }
            if let Some(flag) = line.iter().position(|word| word == "--values") {
                line[flag + 1] = "objects".to_owned();
            }
            let parsed = command_line()
                .no_binary_name(true)
                .try_get_matches_from(&line);
            assert!(parsed.is_ok(), "{line:?}: {}", parsed.unwrap_err());
        }
    }

    #[test]
    fn a_flag_without_an_effect_gets_a_warning() {
        for (line, idle) in [
            ("compare --sweep 2 --etcd a", ""),
            ("growth --sweep 2", "--sweep"),
            ("load --keep", "--keep"),
            ("load --read-ratio 9", "--read-ratio"),
            ("load etcd --nodes 1 --etcd a --varve b", "--varve"),
            (
                "leases --kind lock-queue --clients 5 --leases 5 --varve a",
                "--leases",
            ),
            ("watch --etcd-arg a", "--etcd-arg"),
            ("failover --jobs distance --repeats 2", "--repeats"),
        ] {
            let matches = BenchCli::command()
                .no_binary_name(true)
                .try_get_matches_from(line.split(' '))
                .unwrap();
            let (name, given) = matches.subcommand().unwrap();
            let warnings = idle_flags::warnings(name, given);
            let flags = warnings.iter().filter_map(|it| it.split(' ').next());
            assert_eq!(flags.collect::<String>(), idle, "{line}");
        }
    }

    #[test]
    fn range_reads_are_rejected_for_a_system_without_ordered_keys() {
        let arguments = ["varve-bench", "load", "--op", "get,ycsb-e"];
        let BenchCommand::Load(mut args) = BenchCli::try_parse_from(arguments).unwrap().command
        else {
            panic!("not load")
        };
        let check = |args: &LoadArgs, name: &str| {
            let target = name.parse::<System>().unwrap().target;
            target
                .check(&args.op, &args.shape)
                .map_err(|it| it.to_string())
        };
        assert_eq!(check(&args, "etcd"), Ok(()));
        let refused = check(&args, "nats").unwrap_err();
        assert!(refused.contains("--op ycsb-e"), "{refused}");
        args.shape.protocol = Protocol::Json;
        assert!(check(&args, "etcd").is_err());
    }

    #[test]
    fn compare_defaults_to_1000_clients_and_values_of_256_bytes() {
        let cli = BenchCli::try_parse_from(["varve-bench", "compare", "--nodes", "3"]).unwrap();
        let BenchCommand::Compare(args) = cli.command else {
            panic!("not compare")
        };
        assert_eq!(
            (args.shape.clients, args.shape.conns, args.shape.value_size),
            (1000, 100, 256.into())
        );
        assert_eq!(args.shape.keys, 100_000);
        assert_eq!(args.op, [OpMix::Put, OpMix::Get, OpMix::Sget]);
        let redis: System = "redis".parse().unwrap();
        assert!(redis.target.check(&args.op, &args.shape).is_ok());
    }
}
