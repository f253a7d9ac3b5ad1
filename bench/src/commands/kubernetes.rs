//! The command `kubernetes`: the load of an API server on etcd and on `varve-etcd`, with the same
//! gRPC client. Each part of the benchmark runs workloads of the command `compare` or `watch` on
//! fresh clusters.

use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Args, Parser};
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::commands::control_plane::{self, ControlPlaneArgs};
use crate::commands::watch;
use crate::commands::watch::args::WatchLoadArgs;
use crate::drivers::system::{Program, TargetKind};
use crate::output::results::OutputArgs;
use crate::output::statistics::Ratio;
use crate::output::table::{Table, grouped};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::series::{self, Load, Series, Site};
use crate::usage::{require, some, some_time};
use crate::workload::description::OpMix;
use crate::workload::shape::LoadShape;
use crate::workload::value::{MIN_VALUE_SIZE, ValueSize};

/// The load generator's flags for reads and writes of Kubernetes objects. An API server has 61 connections,
/// one for each type of resource.
const OBJECTS: &str = "--clients 1000 --conns 61";
const LISTS: &str = "--keys 10000 --clients 8 --conns 8";
const WATCHES: &str = "watch --watchers 100 --conns 61 --rate 5000";

/// Arguments of `kubernetes`.
#[derive(Debug, Clone, Args)]
pub(crate) struct KubernetesArgs {
    /// Nodes of each cluster.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Time for each measurement: 10s, 1m30s, 500ms, or seconds. With --cluster-nodes, the default is 2m.
    #[arg(long, default_value = "4s", value_parser = some_time)]
    #[arg(default_value_if("cluster_nodes", ArgPredicate::IsPresent, "2m"))]
    duration: Duration,
    /// Number of keys for puts, transactions and gets.
    #[arg(long, default_value_t = 100_000, value_parser = some::<u32>)]
    keys: u32,
    /// Bytes of each value.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u16).range(MIN_VALUE_SIZE as i64..))]
    value_size: u16,
    #[command(flatten)]
    whole: ControlPlaneArgs,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl KubernetesArgs {
    /// Returns the read and write loads of the benchmark, grouped by the cluster that they share.
    fn parts(&self) -> [Vec<Load>; 2] {
        let part = |ops: &[OpMix], flags: &str| {
            let mut shape = LoadShape::of(&format!("{flags} --value-size {}", self.value_size));
            shape.value_size = self
                .whole
                .values
                .map_or(shape.value_size, ValueSize::of_corpus);
            shape.duration = self.duration;
            shape.warmup = self.duration / 8;
            series::compared(ops, &shape, true)
        };
        let objects = format!("{OBJECTS} --keys {}", self.keys);
        [
            part(&[OpMix::Put, OpMix::Txn, OpMix::Get], &objects),
            part(&[OpMix::List], LISTS),
        ]
    }

    fn watch(&self, keys: usize) -> WatchLoadArgs {
        WatchLoadArgs {
            keys,
            nodes: self.nodes,
            duration: self.duration,
            value_size: self.value_size.into(),

            ..WatchLoadArgs::parse_from(WATCHES.split(' '))
        }
    }
}

/// Measures both systems and prints one table. Returns whether all answers and events were right.
pub(crate) async fn run(args: &KubernetesArgs) -> Result<bool> {
    if !args.whole.cluster_nodes.is_empty() {
        let whole = control_plane::run(
            &args.whole,
            args.nodes,
            args.duration,
            &args.spawn,
            &args.output,
        );
        return whole.await;
    }
    let programs = args.spawn.find_all(&args.whole.systems)?;
    let parts = args.parts();
    let targets = programs.iter().map(|program| program.target);
    let rule = "name etcd and then varve-etcd, or add --cluster-nodes";
    require(targets.eq([TargetKind::Etcd, TargetKind::VarveEtcd]), rule)?;
    let mut runner = Runner::of_load(Some(&args.spawn), &args.output, &parts[0][0].1, args.nodes)?;
    let versions: Vec<_> = programs.iter().map(Program::version).collect();
    println!("{} node(s) of {}", args.nodes, versions.join(", then of "));

    let figures = "etcd,varve-etcd,ratio,ratio interval";
    let mut table = Table::new("load,clients,figure", figures);
    for loads in &parts {
        let mut sides = [Series::compared(), Series::compared()];
        for (side, program) in sides.iter_mut().zip(&programs) {
            let site = Site::Fresh(program.clone(), args.nodes);
            unless_interrupted(side.measure(&mut runner, &site, loads)).await?;
        }
        // Only Varve's syncs are checked: a single etcd before 3.5.5 replies before its sync
        // completes, which only makes it faster.
        sides[1].check_syncs(&mut runner);
        for [varve, etcd] in sides[1].pairs(&sides[0]) {
            let rates = [etcd, varve].map(|run| run.ops_per_sec);
            let Ratio { low, high, .. } = varve.ratio_to(etcd);
            table.rows.push(row(&etcd.op, etcd.clients, "ops/s", rates));
            table.cell(format!("{low:.2}-{high:.2}"));
        }
        series::plot_rates(&runner, sides.iter().flat_map(|it| &it.runs).collect(), 1)?;
    }
    for (load, keys) in [("watch, same key", 1), ("watch, own keys", 100)] {
        let part = args.watch(keys);
        let mut both = Vec::new();
        watch::measure(&mut runner, &part, &programs, &mut both).await?;
        let rates = [0, 1].map(|side| both[side].events_per_sec);
        let delays = [0, 1].map(|side| both[side].p99_us / 1e3);
        for (figure, both) in [("events/s", rates), ("p99 ms", delays)] {
            table.rows.push(row(load, part.watchers, figure, both));
            table.cell("-");
        }
    }

    println!("\nA ratio above 1 means that varve-etcd is better.");
    table.print();
    runner.document["versions"] = json!(versions);
    runner.document["table"] = json!(table.rows);
    runner.finish()
}

/// Returns a row of the table. Its ratio is above 1 if Varve has the higher rate or the shorter time.
fn row(load: &str, clients: usize, figure: &str, [etcd, varve]: [f64; 2]) -> Vec<String> {
    let ratio = if figure.ends_with("/s") {
        format!("{:.2}", varve / etcd)
    } else {
        format!("{:.2}", etcd / varve)
    };
    let [clients, etcd, varve] = [clients as f64, etcd, varve].map(grouped);
    vec![load.into(), clients, figure.into(), etcd, varve, ratio]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{BenchCli, BenchCommand};

    #[test]
    fn every_kubernetes_load_is_valid_and_uses_the_given_flags() {
        let line = "varve-bench kubernetes --nodes 3 --etcd true --varve-etcd false";
        let BenchCommand::Kubernetes(args) = BenchCli::parse_from(line.split(' ')).command else {
            panic!("not kubernetes")
        };
        let sides = args.spawn.find_all(&args.whole.systems).unwrap();
        assert_eq!((args.nodes, sides[1].binary.to_str()), (3, Some("false")));
        for (op, shape) in args.parts().concat() {
            sides[1].target.check(&[op], &shape).unwrap();
        }
        assert_eq!(args.watch(1).nodes, 3);
    }

    #[test]
    fn the_ratio_to_etcd_exceeds_one_for_higher_throughput_or_lower_latency() {
        assert_eq!(row("put", 1, "ops/s", [10.0, 30.0])[5], "3.00");
        assert_eq!(row("watch", 1, "p99 ms", [10.0, 5.0])[5], "2.00");
    }
}
