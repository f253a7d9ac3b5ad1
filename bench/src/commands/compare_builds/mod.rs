//! The command `compare-builds`: whether one build of Varve is faster than another.
//!
//! Machines change their speed from minute to minute, often by more than the difference between two
//! builds. So both builds serve at the same time, and the load alternates between them several
//! times a second. A process's speed also depends on the memory and processors that it happens to
//! get, which last for its lifetime. So each round starts new processes, and counts as one
//! observation.

mod binary;

use std::time::Duration;

use clap::Args;
use serde_json::json;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::speed_verdict::{Better, SpeedVerdict, order_in_pair};
use varve_harness::{Error, Result};

use crate::drivers::system::{Program, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::statistics::{Confidence, Ratio};
use crate::output::table::Table;
use crate::plot::{Axis, Estimate, Plot};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::tuning::BUILD_SLICE;
use crate::usage::name_of;
use crate::workload::counts::Counts;
use crate::workload::description::OpMix;
use crate::workload::shape::LoadShape;

/// Arguments of `compare-builds`.
#[derive(Debug, Clone, Args)]
// Each slice has its warm-up, because new connections are slower at first.
#[command(mut_arg("warmup", |warmup| warmup.default_value("50ms").help("Time of load before each slice of 250ms")))]
pub(crate) struct BuildsArgs {
    /// The builds: a commit, which is built first, or the path of a `varve` binary.
    #[arg(num_args = 2, value_names = ["OLD", "NEW"], required = true)]
    pub(crate) builds: Vec<String>,
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: usize,
    /// Operations to measure. --duration is the time for each operation and build in a repeat.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get")]
    pub(crate) op: Vec<OpMix>,
    /// Number of times that both builds are started anew.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(3..=1000))]
    pub(crate) repeats: u32,
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The metrics on which two builds are compared.
const QUANTITIES: [(&str, Better); 4] = [
    ("ops/s", Better::Higher),
    ("CPU/op", Better::Lower),
    ("p50", Better::Lower),
    ("p99", Better::Lower),
];

/// For each operation, the [`QUANTITIES`] of the old and of the new build.
type Round = Vec<[[f64; 4]; 2]>;

/// Measures both builds and prints the differences. Returns whether every answer was right.
pub(crate) async fn run(args: &BuildsArgs) -> Result<bool> {
    let target = TargetKind::Varve;
    let nodes = args.nodes;
    let repeats = args.repeats;
    target.check(&args.op, &args.shape)?;
    let old = &args.builds[0];
    let new = &args.builds[1];
    let binaries = [binary::resolve(old)?, binary::resolve(new)?];
    let programs = binaries.map(|binary| Program::new(target, binary));
    let mut runner = Runner::of_load(Some(&args.spawn), &args.output, &args.shape, nodes)?;
    runner.document["parameters"]["builds"] = json!(args.builds);
    runner.warn_of_late_compaction(&args.shape, BUILD_SLICE);
    println!("old: {old}, new: {new}; {nodes} node(s) each, {repeats} rounds");
    let mut rounds = Vec::new();
    for round in 1..=repeats {
        eprintln!("round {round} of {repeats}");
        rounds.push(unless_interrupted(measure(args, &mut runner, &programs, round)).await?);
    }
    publish(&mut runner, &args.op, &rounds)?;
    runner.finish()
}

/// Starts both builds, and lets the load of each operation alternate between them.
async fn measure(
    args: &BuildsArgs,
    runner: &mut Runner,
    programs: &[Program; 2],
    round: u32,
) -> Result<Round> {
    let mut shape = args.shape.clone();
    let mut sides = Vec::new();
    let mut all = Vec::new();
    shape.duration = BUILD_SLICE;
    shape.prefill = !shape.no_prefill;
    for program in programs {
        let cluster = runner.start(program, args.nodes).await?;
        let mut session = LoadSession::alone(&cluster, &shape).await?;
        session.prepare(OpMix::Put, &shape).await?;
        sides.push((session, cluster));
    }
    for op in &args.op {
        let mut loads = [(Counts::new(), 0), (Counts::new(), 0)];
        for slice in 0..slices(args.shape.duration) {
            for index in order_in_pair((slice + round) as usize) {
                let (session, cluster) = &mut sides[index];
                let (counts, cpu) = &mut loads[index];
                let before = cluster.cpu_nanos();
                counts.merge(session.measure(*op, &shape).await?);
                *cpu += cluster.cpu_nanos() - before;
                cluster.check_alive()?;
            }
        }
        if let Some(index) = loads.iter().position(|(counts, _)| counts.measured == 0) {
            let what = format!("no answer to any {} in round {round}", name_of(*op));
            return Err(Error::failed(&args.builds[index], what));
        }
        all.push(loads.map(|(counts, cpu)| {
            let [p50, p99] = [0.5, 0.99].map(|it| counts.latency.value_at_quantile(it) as f64);
            let cpu = cpu as f64 / counts.completed as f64;
            [counts.measured as f64, cpu, p50, p99]
        }));
    }
    for ((session, _), build) in sides.iter_mut().zip(&args.builds) {
        runner.check_answers(build, session.verify(build, &shape).await?);
    }
    Ok(all)
}

/// Returns the number of time slices that each build gets for each operation in a round.
fn slices(duration: Duration) -> u32 {
    let slices = duration.as_secs_f64() / BUILD_SLICE.as_secs_f64();
    (slices.round() as u32).max(1)
}

fn publish(runner: &mut Runner, ops: &[OpMix], rounds: &[Round]) -> Result<()> {
    let mut table = Table::new("op,", "new / old,99.9 % interval,verdict");
    let caption = format!("With 99.9 % intervals. {}", runner.caption());
    let mut plot = Plot::bars("Two builds", &caption, Axis::linear("new / old"));
    for (index, op) in ops.iter().copied().map(name_of).enumerate() {
        for (at, (name, better)) in QUANTITIES.into_iter().enumerate() {
            let pairs: Vec<_> = rounds.iter().map(|it| it[index].map(|it| it[at])).collect();
            let change = Ratio::of(&pairs, Confidence::Strict);
            let mean = change.mean;
            let low = change.low;
            let high = change.high;
            table.cell(&op).cell(name).cell(percent(mean));
            table.cell(format!("{} to {}", percent(low), percent(high)));
            table.cell(match change.verdict(better) {
                SpeedVerdict::Same => "no difference found",
                SpeedVerdict::Better => "better",
                SpeedVerdict::Worse => "WORSE",
            });
            plot.add_bar(name, &op, Estimate::new(mean, low, high));
            if let Some(round) = change.outlier.map(|index| index + 1) {
                runner.warnings.push(format!(
                    "{op} {name}: round {round} is far from the others. Another program may have \
                     disturbed it; repeat the measurement on an idle machine"
                ));
            }
            let result = json!({"op": op, "quantity": name, "rounds": pairs, "change": change});
            runner.keep("changes", result)?;
        }
    }
    table.print();
    runner.plot("builds", &plot)
}

/// Formats a ratio as a change in percent, such as `-5.0 %` for 0.95.
fn percent(ratio: f64) -> String {
    format!("{:+.1} %", (ratio - 1.0) * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_is_divided_into_at_least_one_time_slice() {
        assert_eq!(slices(Duration::from_secs(10)), 40);
        assert_eq!(slices(Duration::from_millis(1)), 1);
        assert_eq!(percent(0.95), "-5.0 %");
    }
}
