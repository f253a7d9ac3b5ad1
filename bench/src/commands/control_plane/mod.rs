//! `kubernetes --cluster-nodes`: tests whether a store sustains the whole load of a Kubernetes
//! cluster with the given number of nodes.

mod load;
mod objects;

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, sleep_until};
use varve_harness::duration::parse_duration;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::process::Signal;
use varve_harness::{Error, Result};

use self::load::{ApiServers, ClusterSize};
use self::objects::Contents;
use crate::drivers::system::{System, TargetKind};
use crate::drivers::{Admin, Chore};
use crate::host::size::Size;
use crate::output::results::OutputArgs;
use crate::output::table::Table;
use crate::plot::{Axis, Plot};
use crate::runs::cluster::{Cluster, SpawnArgs};
use crate::runs::runner::Runner;
use crate::tuning::FINAL_HEALTH_TIMEOUT;
use crate::usage::require;
use crate::workload::corpus::Corpus;

/// The p99 latency of updates of Kubernetes Lease objects, in milliseconds, at which a trial fails as too
/// slow.
const LEASE_LIMIT: f64 = 50.0;
/// The p99 latency from a write to its watch event, in milliseconds, at which a trial fails as too slow.
const EVENT_LIMIT: f64 = 100.0;
/// Maximum growth of the store's files in the last quarter of a run, as a fraction of the value bytes
/// written in that time. [`GROWTH_SLACK_BYTES`] is allowed on top.
const MAX_GROWTH_SHARE: f64 = 0.25;
/// Extra bytes that the check for unbounded growth of a store's files tolerates, so that one new log segment
/// does not fail a trial.
const GROWTH_SLACK_BYTES: f64 = 70e6;
/// Precision of the search for the largest Kubernetes cluster that a store sustains. It ends once a failing
/// size is at most this many times a passing one.
const PRECISION: f64 = 1.25;
const SIZES: std::ops::RangeInclusive<i64> = 100..=10_000_000;

/// The arguments of `kubernetes` for a whole cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct ControlPlaneArgs {
    /// Simulate the full load of Kubernetes clusters with these node counts, over TLS. A one-member store
    /// gets 1 pod per node and 1 API server; a larger one gets 30 pods per node and 3 API servers.
    #[arg(long, value_name = "N", value_delimiter = ',', conflicts_with_all = ["keys", "value_size"])]
    #[arg(value_parser = clap::value_parser!(u32).range(SIZES))]
    pub(crate) cluster_nodes: Vec<u32>,
    /// The stores to benchmark (etcd or varve-etcd), each as NAME, or as NAME=PATH to choose its executable.
    #[arg(default_values = ["etcd", "varve-etcd"], value_name = "SYSTEM")]
    pub(crate) systems: Vec<System>,
    /// Use real values, except in the measurements of watches: `objects` for generated ones, or a file with the
    /// output of `etcdctl watch` or `etcdctl get` with `-w json`.
    #[arg(long, value_name = "CORPUS", value_parser = Corpus::named)]
    pub(crate) values: Option<&'static Corpus>,
    /// Search for the largest Kubernetes cluster that passes, starting from the sizes of --cluster-nodes.
    #[arg(long, requires = "cluster_nodes")]
    search: bool,
    /// Time between two compactions [default: a quarter of --duration].
    #[arg(long, value_parser = parse_duration, requires = "cluster_nodes")]
    compact_every: Option<Duration>,
    /// Kill a follower halfway through each trial, and restart it after a twelfth of --duration.
    #[arg(long, requires = "cluster_nodes")]
    kill_member: bool,
}

/// The results of one system at one size. The field names are those of the JSON.
#[derive(Serialize, Default)]
struct Trial {
    system: &'static str,
    cluster_nodes: u32,
    lease_p99_ms: f64,
    event_p99_ms: f64,
    list_seconds: f64,
    /// The mean CPU usage of all members together, in cores.
    cores: f64,
    /// The peak resident anonymous memory of any one member, in bytes.
    heap_bytes: u64,
    /// The peak disk usage of the whole cluster in bytes, divided by the number of members.
    file_bytes: u64,
    /// The reason why the trial failed, if it did.
    failure: Option<String>,
}

/// Measures each system on a cluster of `members` members for the duration `time`. Returns whether
/// `varve-etcd` passed at every size or, in a search, at any size.
pub(crate) async fn run(
    args: &ControlPlaneArgs,
    members: usize,
    time: Duration,
    spawn: &SpawnArgs,
    output: &OutputArgs,
) -> Result<bool> {
    let compact_every = args.compact_every.unwrap_or(time / 4);
    let speaks_grpc = |it: &System| matches!(it.target, TargetKind::Etcd | TargetKind::VarveEtcd);
    let rule = "--kill-member needs --nodes 3 or more";
    require(!args.kill_member || members >= 3, rule)?;
    let rule = "Kubernetes needs gRPC: name etcd or varve-etcd";
    require(args.systems.iter().all(speaks_grpc), rule)?;
    let rule = "--duration must span four compactions, at least 500ms apart";
    let allowed = Duration::from_millis(500)..=time / 4;
    require(allowed.contains(&compact_every), rule)?;
    let contents = Contents::of(args.values).map_err(Error::Usage)?;
    let values = args.values.map(|corpus| &corpus.name);
    let parameters = json!({"nodes": members, "values": values, "seconds": time.as_secs_f64(), "compact_seconds": compact_every.as_secs_f64()});
    let mut runner = Runner::new(Some(spawn), output, parameters)?;
    let mut trials = Vec::new();
    runner.spawn.has_tls = true;
    for program in spawn.find_all(&args.systems)? {
        let first = trials.len();
        let mut sizes = args.cluster_nodes.iter().copied();
        while let Some(size) = sizes
            .next()
            .or(next_size(&trials[first..]).filter(|_| args.search))
        {
            let mut trial = Trial {
                system: program.name,
                cluster_nodes: size,
                ..Trial::default()
            };
            unless_interrupted(async {
                let mut cluster = runner.start(&program, members).await?;
                let measured = trial.measure(
                    &mut cluster,
                    contents,
                    time,
                    compact_every,
                    args.kill_member,
                );
                trial.failure = measured.await.err();
                Ok(())
            })
            .await?;
            println!("{}, {size} nodes: {}", trial.system, trial.verdict());
            runner.keep("runs", json!(trial))?;
            trials.push(trial);
        }
        trials[first..].sort_by_key(|it| it.cluster_nodes);
    }
    print(&trials);
    runner.document["runs"] = json!(trials);
    for (name, plot) in plots(&trials, members) {
        runner.plot(name, &plot)?;
    }
    trials.retain(|it| it.system == TargetKind::VarveEtcd.name());
    let passed = trials.iter().filter(|it| it.failure.is_none()).count();
    if !(args.search && passed > 0) {
        for failure in trials.iter().filter_map(|it| it.failure.as_ref()) {
            runner.fail(format!("varve-etcd: {failure}"));
        }
    }
    runner.finish()
}

/// Returns the next cluster size that a search tries after these trials.
fn next_size(trials: &[Trial]) -> Option<u32> {
    let sizes = |passes| {
        trials
            .iter()
            .filter(move |it| it.failure.is_none() == passes)
            .map(|it| it.cluster_nodes)
    };
    let good = sizes(true).max();
    let next = match (good, sizes(false).filter(|bad| Some(*bad) > good).min()) {
        (Some(good), Some(bad)) if f64::from(bad) <= PRECISION * f64::from(good) => return None,
        (Some(good), Some(bad)) => good.midpoint(bad),
        (Some(good), None) => 2 * good,
        (None, bad) => bad? / 2,
    };
    SIZES.contains(&next.into()).then_some(next)
}

impl Trial {
    /// Runs one trial and records its measurements. Fails if the store does not sustain that
    /// cluster size.
    async fn measure(
        &mut self,
        cluster: &mut Cluster,
        contents: Contents,
        time: Duration,
        compact_every: Duration,
        kills: bool,
    ) -> std::result::Result<(), String> {
        let members = cluster.endpoints().len();
        let model = ClusterSize::new(self.cluster_nodes, members > 1, contents);
        let servers = ApiServers::fill(model, cluster.endpoints()).await?;
        let mut settled_bytes = 0;
        let mut cpu = cluster.cpu_nanos();
        let mut busy = 0;
        let observe = async {
            const LOOKS: u32 = 120;
            for look in 1..=LOOKS {
                sleep_until((servers.start + time * look / LOOKS).into()).await;
                let before = std::mem::replace(&mut cpu, cluster.cpu_nanos());
                busy += cpu.saturating_sub(before);
                self.cores = busy as f64 / servers.start.elapsed().as_nanos() as f64;
                self.heap_bytes = self.heap_bytes.max(cluster.memory_bytes());
                let files = Size::of(cluster.path()).map_err(|it| it.to_string())?;
                self.file_bytes = self.file_bytes.max(files.allocated / members as u64);
                if look == LOOKS * 3 / 4 {
                    settled_bytes = self.file_bytes;
                } else if kills && look == LOOKS / 2 {
                    restart_follower(cluster, time / 12).await?;
                }
            }
            cluster
                .wait_healthy(FINAL_HEALTH_TIMEOUT)
                .await
                .map_err(|it| it.to_string())
        };
        let outcome = tokio::try_join!(servers.run(time, compact_every), observe);
        self.lease_p99_ms = servers.leases.borrow().value_at_quantile(0.99) as f64 / 1e3;
        self.event_p99_ms = servers.events.borrow().value_at_quantile(0.99) as f64 / 1e3;
        self.list_seconds = servers.longest_list.get().as_secs_f64();
        outcome?;
        let written = model.bytes_per_second() * time.as_secs_f64() / 4.0;
        let growth = (self.file_bytes - settled_bytes) as f64;
        if self.lease_p99_ms >= LEASE_LIMIT || self.event_p99_ms >= EVENT_LIMIT {
            Err("too slow".into())
        } else if growth > MAX_GROWTH_SHARE * written + GROWTH_SLACK_BYTES {
            Err(format!("files grew by {:.0} MB", growth / 1e6))
        } else {
            Ok(())
        }
    }

    fn verdict(&self) -> &str {
        self.failure.as_deref().unwrap_or("passes")
    }
}

async fn restart_follower(
    cluster: &mut Cluster,
    pause: Duration,
) -> std::result::Result<(), String> {
    let status = Admin::once(TargetKind::Etcd, &cluster.endpoints()[1], Chore::Status).await;
    let index = 1 + usize::from(status.map_err(|it| it.to_string())?.leads);
    cluster.local.members[index].signal(Signal::KILL);
    sleep(pause).await;
    cluster.local.restart(index).map_err(|it| it.to_string())
}

fn print(trials: &[Trial]) {
    let figures = "lease p99 ms,event p99 ms,list s,cores,heap MB,files MB,passes";
    let mut table = Table::new("system,cluster nodes", figures);
    for it in trials {
        table.cell(it.system).numbers(&[it.cluster_nodes.into()]);
        table.numbers(&[it.lease_p99_ms, it.event_p99_ms, it.list_seconds, it.cores]);
        table.numbers(&[it.heap_bytes, it.file_bytes].map(|bytes| bytes as f64 / 1e6));
        table.cell(if it.failure.is_none() { "yes" } else { "no" });
    }
    table.print();
}

/// Returns the latency plots of Lease updates and of watch events, each with its name.
fn plots(trials: &[Trial], members: usize) -> [(&'static str, Plot); 2] {
    let mut leases = latency_plot("lease updates", LEASE_LIMIT, members);
    let mut events = latency_plot("events", EVENT_LIMIT, members);
    for trial in trials {
        let nodes = trial.cluster_nodes.into();
        leases.add(trial.system, nodes, trial.lease_p99_ms);
        events.add(trial.system, nodes, trial.event_p99_ms);
    }
    [("control-plane", leases), ("control-plane-events", events)]
}

fn latency_plot(subject: &str, limit_ms: f64, members: usize) -> Plot {
    let title = format!("The whole load of Kubernetes: {subject}");
    let caption = format!(
        "{members} member(s), one run for each point. The grey line is the limit of {limit_ms} ms."
    );
    let x = Axis::log("nodes of Kubernetes");
    let y = Axis::log("99th percentile, ms");
    let mut plot = Plot::curves(&title, &caption, x, y);
    plot.set_limit(limit_ms);
    plot
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_the_largest_sustainable_kubernetes_cluster_stops_close_to_the_true_limit() {
        for (limit, expected) in [(70_000, Some(70_000)), (1_000, Some(937)), (0, None)] {
            let mut trials = Vec::new();
            let mut next = Some(5_000);
            while let Some(cluster_nodes) = next {
                let failure = (cluster_nodes > limit).then(String::new);
                trials.push(Trial {
                    cluster_nodes,
                    failure,
                    ..Trial::default()
                });
                next = next_size(&trials);
            }
            let passed = trials.iter().filter(|it| it.failure.is_none());
            assert_eq!(passed.map(|it| it.cluster_nodes).max(), expected);
        }
    }
}
