//! The command `compare`: the same load on several systems, one after the other.

use clap::Args;
use serde_json::{Value, json};
use varve_harness::Result;

use crate::drivers::system::{Program, System, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::statistics::{Confidence, Ratio};
use crate::output::summary;
use crate::output::table::{Table, grouped};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::series::{self, Series, Site};
use crate::runs::sides::{self, Side, TurnArgs};
use crate::runs::wal_syncs::LogActivity;
use crate::usage::{name_of, require};
use crate::workload::description::OpMix;
use crate::workload::properties::WorkloadArgs;
use crate::workload::shape::LoadShape;

/// Arguments of `compare`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CompareArgs {
    /// The systems: NAME, or NAME=PATH of its program. The last one is compared with the others.
    /// Flags for the nodes of one system may follow its name, as in "varve --disk=psync".
    #[arg(default_values = ["etcd", "varve"], value_name = "SYSTEM")]
    pub(crate) systems: Vec<System>,
    /// Compare Varve with all systems that are installed.
    #[arg(long, conflicts_with = "systems")]
    pub(crate) installed: bool,
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: usize,
    /// Operations to measure, one after the other.
    #[arg(long, value_delimiter = ',', default_value = "put,get,sget")]
    pub(crate) op: Vec<OpMix>,
    /// Also measure one client on one connection.
    #[arg(long)]
    pub(crate) latency: bool,
    /// Use mutual TLS for clients and members. Only for Varve and etcd, which then serves gRPC on
    /// a port of its own.
    #[arg(long, conflicts_with = "installed")]
    tls: bool,
    #[command(flatten)]
    turns: TurnArgs,
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl CompareArgs {
    /// Describes the settings of a system, with the flags that the command line adds.
    fn settings_of(&self, program: &Program) -> String {
        let target = program.target;
        let added = self.spawn.node_flags(program);
        match added[..] {
            [] => target.settings().to_owned(),
            _ => format!("{}, except {}", target.settings(), added.join(" ")),
        }
    }

    /// Finds the programs of all systems, each with its operations. Fails if a system on the command
    /// line does not have an operation.
    fn find(&self) -> Result<Vec<(Program, Vec<OpMix>)>> {
        let mut systems = self.systems.clone();
        if self.installed {
            systems = TargetKind::ALL[1..].iter().map(|it| (*it).into()).collect();
            systems.retain(|it| it.target.can_run(self.nodes) && self.spawn.find(it).is_ok());
            systems.push(TargetKind::Varve.into());
        }
        let ops = systems.iter().map(|system| {
            let rtt = self.spawn.profile.get().rtt;
            system.target.check_rtt(self.nodes, rtt)?;
            let is_other = matches!(system.target, TargetKind::Other(_));
            require(!(self.tls && is_other), "--tls is only for Varve and etcd")?;
            let mut ops = self.op.clone();
            ops.retain(|op| {
                !self.installed || system.target.lacks(&self.shape.describe(*op)).is_none()
            });
            system.target.check(&ops, &self.shape).map(|()| ops)
        });
        let ops = ops.collect::<Result<Vec<_>>>()?;
        Ok(std::iter::zip(self.spawn.find_all(&systems)?, ops).collect())
    }
}

/// Prints the systems to compare, and returns those that support at least one of the operations.
fn introduce(args: &CompareArgs, found: Vec<(Program, Vec<OpMix>)>) -> Vec<Side> {
    println!(
        "{} node(s) of each system{}, one after the other:",
        args.nodes,
        if args.tls { " with mutual TLS" } else { "" }
    );
    let mut sides = Vec::new();
    for (program, ops) in found {
        let settings = args.settings_of(&program);
        let binary = program.binary.display();
        println!(
            "- {}: {binary} ({}); {settings}",
            program.name,
            program.version()
        );
        for op in &args.op {
            if let Some(feature) = program.target.lacks(&args.shape.describe(*op)) {
                println!("  without {}: it has no {feature}", name_of(*op));
            }
        }
        if !ops.is_empty() {
            let loads = series::compared(&ops, &args.shape, args.latency);
            sides.push(Side::new(Site::Fresh(program, args.nodes), loads));
        }
    }
    sides
}

/// Measures all systems and prints the ratios. Returns whether all of them passed every check.
pub(crate) async fn run(args: &CompareArgs) -> Result<bool> {
    let found = args.find()?;
    let mut runner = Runner::of_load(Some(&args.spawn), &args.output, &args.shape, args.nodes)?;
    summary::print_mixes(&args.shape, &args.op);
    let mut sides = introduce(args, found);
    runner.spawn.has_tls = args.tls;
    let mut medians =
        sides::measure(&mut runner, &mut sides, &args.turns, Series::compared).await?;
    for series in sides.iter().flat_map(|it| &it.repeats) {
        series.check_syncs(&mut runner);
    }
    if args.shape.sweep.is_none() {
        let runs = medians.iter().flat_map(|series| &series.runs).collect();
        series::plot_rates(&runner, runs, args.turns.repeats)?;
    }
    let systems = sides.iter().filter_map(|Side { site, repeats, .. }| {
        let Site::Fresh(program, _) = site else {
            return None;
        };
        let wal: Value = repeats.iter().flat_map(|it| &it.logs).map(LogActivity::json).collect();
        let settings = args.settings_of(program);
        Some(json!({"target": program.name, "version": program.version(), "settings": settings, "wal": wal}))
    });
    runner.document["parameters"]["systems"] = systems.collect();
    let subject = medians.pop().unwrap_or_default();
    runner.document["comparison"] = print_ratios(&subject, &medians, &sides).into();
    for run in &subject.runs {
        if let Some(share) = run.against_goal() {
            println!("{} {}: {share}", run.target, run.op);
        }
    }
    runner.finish()
}

/// Prints the ratios of a system's results to those of the others, and returns them for the JSON.
fn print_ratios(subject: &Series, others: &[Series], sides: &[Side]) -> Vec<Value> {
    let figures = "ops/s,ratio,p50 us,p99 us,ratio interval";
    let mut table = Table::new("nodes,op,clients,compared", figures);
    let mut ratios = Vec::new();
    let pairs = others.iter().zip(sides).flat_map(|(other, side)| {
        subject
            .pairs(other)
            .enumerate()
            .map(move |pair| (side, pair))
    });
    for (side, (load, [ours, theirs])) in pairs {
        let both = |ours, theirs| format!("{} / {}", grouped(ours), grouped(theirs));
        let repeated = repeated_ratio(&sides[others.len()], side, load);
        let Ratio {
            mean: ratio,
            low,
            high,
            ..
        } = repeated.unwrap_or_else(|| ours.ratio_to(theirs));
        table.cell(ours.nodes).cell(&ours.op);
        table.numbers(&[ours.clients as f64]);
        table.cell(format!("{} / {}", ours.target, theirs.target));
        table.cell(both(ours.ops_per_sec, theirs.ops_per_sec));
        table.cell(format!("{ratio:.2}"));
        table.cell(both(ours.p50_us, theirs.p50_us));
        table.cell(both(ours.p99_us, theirs.p99_us));
        table.cell(format!("{low:.2}-{high:.2}"));
        ratios.push(json!({
            "target": ours.target,
            "other": theirs.target,
            "op": ours.op,
            "clients": ours.clients,
            "ops_ratio": ratio,
            "ops_ratio_interval": [low, high],
            "p50_ratio": ours.p50_us / theirs.p50_us,
            "p99_ratio": ours.p99_us / theirs.p99_us,
        }));
    }
    table.print();
    ratios
}

/// Returns the throughput ratio of two systems under one workload. `load` is its index among the
/// workloads that both ran. Returns `None` with fewer than two repeats.
fn repeated_ratio(ours: &Side, theirs: &Side, load: usize) -> Option<Ratio> {
    let repeats = std::iter::zip(&ours.repeats, &theirs.repeats);
    let pairs = repeats.filter_map(|(ours, theirs)| ours.pairs(theirs).nth(load));
    let pairs = Vec::from_iter(pairs.map(|[ours, theirs]| [theirs.ops_per_sec, ours.ops_per_sec]));
    (pairs.len() > 1).then(|| Ratio::of(&pairs, Confidence::Usual))
}
