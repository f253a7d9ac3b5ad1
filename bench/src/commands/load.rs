//! The command `load`.

use std::sync::Arc;

use clap::Args;
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::drivers::system::{System, TargetKind};
use crate::generator::team::{Team, TeamArgs};
use crate::output::results::OutputArgs;
use crate::output::summary;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::series::{Series, Site};
use crate::runs::sides::{self, Side, TurnArgs};
use crate::usage::{name_of, require};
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
    /// Flags for its nodes may follow, as in "varve --disk=psync".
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
    turns: TurnArgs,
    #[command(flatten)]
    team: TeamArgs,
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
    let starts_nodes = system.binary.is_some() || !system.flags.is_empty();
    let rule = "a path or a flag after the system's name is for a new cluster: add --nodes";
    require(args.nodes.is_some() || !starts_nodes, rule)?;
    let rule = "--cloud, --rtt, --sync-time, --disk-rate and --disk-iops cannot act on a running \
        cluster: add --nodes";
    require(
        args.nodes.is_some() || args.spawn.profile.conditions().is_native(),
        rule,
    )?;
    let spawn = args.nodes.map(|_| &args.spawn);
    let nodes = args.nodes.unwrap_or(args.endpoints.len());
    let team = unless_interrupted(meet_others(args, system.target)).await?;
    let site = match spawn {
        Some(spawn) => Site::Fresh(spawn.find(system)?, nodes),
        None => Site::Running(system.target, args.endpoints.clone(), team.clone()),
    };
    let mut runner = Runner::of_load(spawn, &args.output, shape, nodes)?;
    summary::print_mixes(shape, &args.op);
    if let Some(team) = team {
        let prefixes = team.prefixes.join(", ");
        println!(
            "That is the load of each generator ({prefixes}). The results are those of all together."
        );
        runner.document["parameters"]["generators"] = json!(team.prefixes);
    }
    runner.document["parameters"]["target"] = json!(system.target.name());
    runner.document["parameters"]["spawned"] = json!(spawn.is_some());
    let loads = args.op.iter().map(|op| (*op, shape.clone())).collect();
    let sides = &mut [Side::new(site, loads)];
    let medians = sides::measure(&mut runner, sides, &args.turns, Series::default).await?;
    // etcd is exempt from the sync check: before 3.5.5, a single-member etcd replies before its
    // sync completes.
    if system.target != TargetKind::Etcd {
        sides[0]
            .repeats
            .iter()
            .for_each(|it| it.check_syncs(&mut runner));
    }
    for run in &medians[0].runs {
        if let Some(share) = run.against_goal() {
            println!("{}: {share}", run.op);
        }
    }
    runner.finish()
}

/// Connects to the other generators, if the flags name any. Fails unless their results can be merged.
async fn meet_others(args: &LoadArgs, target: TargetKind) -> Result<Option<Arc<Team>>> {
    let Some(mut team) = Team::meet(&args.team).await? else {
        return Ok(None);
    };
    let shape = &args.shape;
    let mut settings = summary::parameters(shape);
    for own in ["prefix", "threads", "seed"] {
        settings[own].take();
    }
    settings["system"] = json!(target.name());
    settings["endpoints"] = json!(args.endpoints);
    settings["protocol"] = json!(name_of(shape.protocol));
    settings["op"] = args.op.iter().copied().map(name_of).collect();
    settings["repeats"] = json!(args.turns.repeats);
    settings["no_verify"] = json!(shape.no_verify);
    team.agree(shape.prefix.to_string(), settings).await?;
    Ok(Some(Arc::new(team)))
}
