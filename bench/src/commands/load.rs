//! The command `load`.

use clap::Args;
use serde_json::json;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::{Error, Result};

use crate::drivers::system::System;
use crate::output::results::OutputArgs;
use crate::output::summary;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::series::Series;
use crate::runs::session::LoadSession;
use crate::usage::require;
use crate::workload::description::OpMix;
use crate::workload::properties::WorkloadArgs;
use crate::workload::shape::LoadShape;

/// Arguments of `load`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadArgs {
    /// Operations to measure, one after the other.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put")]
    pub(crate) op: Vec<OpMix>,
    /// The system: varve, varve-etcd, etcd, redis, nats or zookeeper, or NAME=PATH of its program.
    #[arg(default_value = "varve")]
    system: System,
    /// The system as a flag, for scripts that add it to a list of flags.
    #[arg(long, hide = true, conflicts_with = "system")]
    target: Option<System>,
    /// Client endpoints of a running cluster.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Start this many nodes in a temporary folder, and stop them at the end.
    #[arg(long, conflicts_with = "endpoints")]
    nodes: Option<usize>,
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Measures each operation in turn and prints the results. Returns whether every answer was
/// right and no acknowledged write is missing.
pub(crate) async fn run(args: &LoadArgs) -> Result<bool> {
    let system = args.target.as_ref().unwrap_or(&args.system);
    let shape = &args.shape;
    system.target.check(&args.op, shape)?;
    if system.binary.is_some() && args.nodes.is_none() {
        return Err(Error::Usage(
            "NAME=PATH starts a program: add --nodes".into(),
        ));
    }
    let rule = "--cloud, --rtt, --sync-time, --disk-rate and --disk-iops cannot act on a running \
        cluster: add --nodes";
    require(
        args.nodes.is_some() || args.spawn.profile.conditions().is_native(),
        rule,
    )?;
    let spawn = args.nodes.map(|_| &args.spawn);
    let mut members = args.endpoints.clone();
    let nodes = args.nodes.unwrap_or(members.len());
    let mut runner = Runner::of_load(spawn, &args.output, shape, nodes)?;
    summary::print_mixes(shape, &args.op);
    runner.document["parameters"]["target"] = json!(system.target.name());
    runner.document["parameters"]["spawned"] = json!(spawn.is_some());
    let mut series = Series::default();
    let measured = async {
        let mut cluster = None;
        if let Some(spawn) = spawn {
            let started = runner.start(&spawn.find(system)?, nodes).await?;
            members = cluster.insert(started).endpoints();
        }
        let session = LoadSession::open(system.target, members, shape, cluster.is_some()).await?;
        let loads: Vec<_> = args.op.iter().map(|op| (*op, shape.clone())).collect();
        series.measure(&mut runner, session, cluster, &loads).await
    };
    let measured = unless_interrupted(measured).await;
    summary::print_runs(&Vec::from_iter(&series.runs));
    measured?;
    // etcd is exempt from the sync check: before 3.5.5, a single-member etcd replies before its
    // sync completes.
    runner.is_right &= series.has_synced() || system.target.name() == "etcd";
    for run in &series.runs {
        if let Some(share) = run.against_goal() {
            println!("{}: {share}", run.op);
        }
    }
    runner.finish()
}
