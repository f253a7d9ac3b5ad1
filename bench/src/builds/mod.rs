//! The command `compare-builds`: whether one build of Varve is faster than another.
//!
//! Machines change their speed from minute to minute, often by more than the difference between
//! two builds. So both builds serve at the same time, and the load alternates between them several
//! times a second. A process also has luck with its memory and its processors, which lasts for its
//! lifetime. So each round starts new processes, and counts as one observation.

mod binary;
pub(crate) mod statistics;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use varve_harness::files::write_json;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::Machine;
use varve_harness::{Error, Result};

use crate::cli::{LoadShape, OpMix, SpawnArgs, TargetKind};
use crate::cluster::Cluster;
use crate::generator::counts::Counts;
use crate::report;
use crate::session::Session;
use statistics::{Ratio, Verdict};

/// The load changes sides after this time.
const SLICE: Duration = Duration::from_millis(250);
/// Load before each slice. New connections are slower at first.
const SLICE_WARMUP: Duration = Duration::from_millis(50);

/// Arguments of `compare-builds`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BuildsArgs {
    /// The builds: a commit, which is built first, or the path of a `varve` binary.
    #[arg(num_args = 2, value_names = ["OLD", "NEW"], required = true)]
    pub(crate) builds: Vec<String>,
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: usize,
    /// Operations to measure. --duration is the time for each operation and build in a round.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get")]
    pub(crate) op: Vec<OpMix>,
    /// Number of times that both builds are started anew.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(3..=1000))]
    pub(crate) rounds: u32,
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    /// Write the results to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

/// A build under test in one round.
struct Side {
    session: Session,
    /// Declared after the session, so that the nodes outlive its connections.
    cluster: Cluster,
}

/// The load of one operation on one build in a round.
struct Load {
    counts: Counts,
    cpu_nanos: u64,
}

impl Side {
    async fn start(binary: &Path, shape: &LoadShape, args: &BuildsArgs) -> Result<Self> {
        let start = Cluster::start(TargetKind::Varve, binary, args.nodes, &args.spawn);
        let cluster = unless_interrupted(start).await?;
        let open = Session::open(TargetKind::Varve, cluster.endpoints(), shape, true);
        let mut session = unless_interrupted(open).await?;
        session.fill(shape).await?;
        Ok(Self { session, cluster })
    }

    /// Adds a slice of time to `load`.
    async fn measure(&mut self, op: OpMix, shape: &LoadShape, load: &mut Load) -> Result<()> {
        let before = self.cluster.cpu_nanos();
        load.counts.merge(self.session.measure(op, shape).await?);
        load.cpu_nanos += self.cluster.cpu_nanos() - before;
        self.cluster.check_alive()
    }
}

/// A measured quantity of an operation.
struct Quantity {
    op: OpMix,
    name: &'static str,
    is_better_if_higher: bool,
    read: fn(&Load) -> f64,
    /// Its values in each round, old and new.
    rounds: Vec<[f64; 2]>,
}

/// Measures both builds and prints the differences. Returns whether every answer was right.
pub(crate) async fn run(args: BuildsArgs) -> Result<bool> {
    let checked = args.shape.check(&args.op, TargetKind::Varve);
    checked.map_err(Error::Usage)?;
    let binaries = [
        binary::resolve(&args.builds[0])?,
        binary::resolve(&args.builds[1])?,
    ];
    let folder = args.spawn.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::describe(Some(&folder));
    report::print_machine(&machine, &args.shape);
    println!(
        "old: {}, new: {}; {} node(s) each, {} rounds",
        args.builds[0], args.builds[1], args.nodes, args.rounds
    );
    let slices = slices(args.shape.duration);
    let shape = LoadShape {
        duration: SLICE,
        warmup: SLICE_WARMUP,
        ..args.shape.clone()
    };
    let mut quantities: Vec<_> = args.op.iter().flat_map(|op| quantities(*op)).collect();
    let mut is_right = true;
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        let mut sides = [
            Side::start(&binaries[0], &shape, &args).await?,
            Side::start(&binaries[1], &shape, &args).await?,
        ];
        for op in &args.op {
            let mut loads = [0, 0].map(|cpu_nanos| Load {
                counts: Counts::new(),
                cpu_nanos,
            });
            for slice in 0..slices {
                // Old, new, new, old: a steady change of the machine's speed then cancels out.
                let first = (slice + round) as usize % 2;
                for index in [first, 1 - first] {
                    let load = &mut loads[index];
                    sides[index].measure(*op, &shape, load).await?;
                }
            }
            for (load, build) in loads.iter().zip(&args.builds) {
                is_right &= load.counts.violations == 0;
                if load.counts.measured == 0 {
                    let what = format!("no answer to any {} in round {}", op.name(), round + 1);
                    return Err(Error::failed(build, what));
                }
            }
            for quantity in quantities.iter_mut().filter(|one| one.op == *op) {
                quantity.rounds.push(loads.each_ref().map(quantity.read));
            }
        }
    }
    let changes: Vec<_> = quantities
        .iter()
        .map(|one| Ratio::of(&one.rounds))
        .collect();
    print(&quantities, &changes);
    if let Some(path) = &args.json {
        let results = quantities.iter().zip(&changes).map(|(quantity, change)| {
            json!({
                "op": quantity.op.name(),
                "quantity": quantity.name,
                "rounds": quantity.rounds,
                "change": change,
            })
        });
        let mut parameters = report::parameters(&args.shape);
        parameters["nodes"] = json!(args.nodes);
        parameters["builds"] = json!(args.builds);
        let mut document = report::document(&machine, parameters, &[(); 0]);
        document["changes"] = results.collect();
        write_json(path, &document)?;
    }
    Ok(is_right)
}

/// Returns the number of slices for each build and operation in a round.
fn slices(duration: Duration) -> u32 {
    let slices = duration.as_secs_f64() / SLICE.as_secs_f64();
    (slices.round() as u32).max(1)
}

fn quantities(op: OpMix) -> [Quantity; 4] {
    let new = |name, is_better_if_higher, read| Quantity {
        op,
        name,
        is_better_if_higher,
        read,
        rounds: Vec::new(),
    };
    [
        new("ops/s", true, |load| load.counts.measured as f64),
        new("CPU/op", false, |load| {
            load.cpu_nanos as f64 / load.counts.completed.max(1) as f64
        }),
        new("p50", false, |load| {
            load.counts.latency.value_at_quantile(0.5) as f64
        }),
        new("p99", false, |load| {
            load.counts.latency.value_at_quantile(0.99) as f64
        }),
    ]
}

fn print(quantities: &[Quantity], changes: &[Ratio]) {
    let header = ["op", "", "new / old", "99.9 % interval", "verdict"];
    let mut rows = vec![header.map(str::to_owned)];
    for (quantity, change) in quantities.iter().zip(changes) {
        let verdict = match (change.verdict(), quantity.is_better_if_higher) {
            (Verdict::Same, _) => "no difference found",
            (Verdict::Higher, true) | (Verdict::Lower, false) => "better",
            _ => "WORSE",
        };
        rows.push([
            quantity.op.name().to_owned(),
            quantity.name.to_owned(),
            percent(change.mean),
            format!("{} to {}", percent(change.low), percent(change.high)),
            verdict.to_owned(),
        ]);
    }
    println!();
    report::print_table(&rows, 2);
    for (quantity, change) in quantities.iter().zip(changes) {
        if let Some(round) = change.outlier {
            println!(
                "warning: {} {}: round {} is far from the others. Another program may have disturbed \
                 it; repeat the measurement on an idle machine",
                quantity.op.name(),
                quantity.name,
                round + 1
            );
        }
    }
}

/// Formats a ratio as a difference.
fn percent(ratio: f64) -> String {
    format!("{:+.1} %", (ratio - 1.0) * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_is_divided_into_slices() {
        assert_eq!(slices(Duration::from_secs(10)), 40);
        assert_eq!(slices(Duration::from_millis(1)), 1);
        assert_eq!(percent(0.95), "-5.0 %");
    }
}
