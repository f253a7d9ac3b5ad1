//! The command `compare`: the same load on several systems, one after the other.

use clap::Args;
use serde_json::{Value, json};
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::cluster::SpawnArgs;
use crate::drivers::system::{Program, System, TargetKind};
use crate::results::OutputArgs;
use crate::runner::Runner;
use crate::series::{self, Series};
use crate::summary;
use crate::table::{Table, grouped};
use crate::usage::name_of;
use crate::wal_syncs::LogActivity;
use crate::workload::choice::OpMix;
use crate::workload::shape::LoadShape;

/// Arguments of `compare`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CompareArgs {
    /// The systems: NAME, or NAME=PATH of its program. The last one is compared with the others.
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
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl CompareArgs {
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
            let mut ops = self.op.clone();
            ops.retain(|op| !self.installed || system.target.lacks(*op).is_none());
            system.target.check(&ops, &self.shape).map(|()| ops)
        });
        let ops = ops.collect::<Result<Vec<_>>>()?;
        Ok(std::iter::zip(self.spawn.find_all(&systems)?, ops).collect())
    }
}

/// Measures all systems and prints the ratios. Returns whether all did everything right.
pub(crate) async fn run(args: &CompareArgs) -> Result<bool> {
    let sides = args.find()?;
    let nodes = args.nodes;
    let mut runner = Runner::of_load(Some(&args.spawn), &args.output, &args.shape, nodes)?;
    println!("{nodes} node(s) of each system, one after the other:");
    let mut all = Vec::new();
    let mut systems = Vec::new();
    let mut measured = Ok(());
    for (program, ops) in &sides {
        let name = program.name;
        let settings = program.target.settings();
        let binary = program.binary.display();
        let version = program.version();
        println!("- {name}: {binary} ({version}); {settings}");
        for op in &args.op {
            if let Some(feature) = program.target.lacks(*op) {
                println!("  without {}: it has no {feature}", name_of(*op));
            }
        }
        if ops.is_empty() {
            continue;
        }
        let loads = series::compared(ops, &args.shape, args.latency);
        let mut series = Series::default();
        measured = unless_interrupted(series.compare(&mut runner, program, nodes, &loads)).await;

        runner.is_right &= series.has_synced();
        let wal: Value = series.logs.iter().map(LogActivity::json).collect();
        systems.push(json!({"target": name, "version": version, "settings": settings, "wal": wal}));
        all.push(series);
        if measured.is_err() {
            break;
        }
    }
    let runs: Vec<_> = all.iter().flat_map(|series| &series.runs).collect();
    summary::print_runs(&runs);
    measured?;
    if args.shape.sweep.is_none() {
        series::plot_rates(&runner, runs)?;
    }
    runner.document["parameters"]["systems"] = json!(systems);
    let subject = all.pop().unwrap_or_default();
    runner.document["comparison"] = print_ratios(&subject, &all).into();
    // The documented rate is for many clients.
    for run in subject.runs.iter().filter(|run| run.clients > 1) {
        if let Some(share) = run.against_goal() {
            println!("{} {}: {share}", run.target, run.op);
        }
    }
    runner.finish()
}

/// Prints the ratios of a system's results to those of the others, and returns them for the JSON.
fn print_ratios(subject: &Series, others: &[Series]) -> Vec<Value> {
    let figures = "ops/s,ratio,p50 us,p99 us,ratio interval";
    let mut table = Table::new("nodes,op,clients,compared", figures);
    let mut ratios = Vec::new();
    for [ours, theirs] in others.iter().flat_map(|other| subject.pairs(other)) {
        let both = |ours, theirs| format!("{} / {}", grouped(ours), grouped(theirs));
        let ratio = ours.ops_per_sec / theirs.ops_per_sec;
        let [low, high] = series::ratio_interval(ours, theirs);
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
