//! The command `move`: measures the pause of writes while `varve-etcd move` replaces a running etcd.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::time::Instant;

use clap::Args;
use serde_json::json;
use tokio::time::sleep;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::member::node_name;
use varve_harness::node::NodeProcess;
use varve_harness::process::{node_failed, start_logged};
use varve_harness::slow_disk::{DiskModel, Writes};
use varve_harness::{Error, Result};

use super::failover::traffic::{KEYS, TimedCall, Traffic, longest_pause};
use super::interference::ballast::Ballast;
use crate::drivers::balancer::Balancer;
use crate::drivers::system::{Program, TargetKind};
use crate::drivers::{Admin, Chore};
use crate::output::results::OutputArgs;
use crate::output::table::Table;
use crate::runs::cluster::{Cluster, SpawnArgs};
use crate::runs::runner::Runner;
use crate::tuning::{FAILOVER_PUT_INTERVAL, LOAD_BEFORE_FAULT, MOVE_STEP_TIMEOUT};

/// Arguments of `move`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MoveArgs {
    /// Number of keys in etcd.
    #[arg(long, default_value_t = 100_000)]
    keys: u32,
    /// Bytes in each value.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(16..=500_000))]
    value_size: u32,
    /// Number of members.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The measured durations of a migration from etcd, in seconds.
#[derive(Default)]
struct Times {
    check: f64,
    /// The time until all copies are ready.
    copy: f64,
    /// The write pause that the migration's preliminary check has estimated.
    estimate: f64,
    pause: f64,
}

/// Migrates one etcd cluster to Varve under load, and prints the durations. Returns whether Varve
/// holds every acknowledged write afterwards.
pub(crate) async fn run(args: &MoveArgs) -> Result<bool> {
    let parameters =
        json!({ "keys": args.keys, "value_size": args.value_size, "nodes": args.nodes });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    let traffic = Traffic::default();
    let times = unless_interrupted(measure(args, &runner, &traffic)).await?;
    let mut table = Table::new("keys", "check s,copy s,estimated pause s,pause s");
    table.cell(args.keys);
    for seconds in [times.check, times.copy, times.estimate, times.pause] {
        table.cell(format!("{seconds:.1}"));
    }
    table.print();
    for problem in traffic.problems.take() {
        runner.fail(problem);
    }
    runner.keep("tables", json!(table.rows))?;
    runner.finish()
}

async fn measure(args: &MoveArgs, runner: &Runner, traffic: &Traffic) -> Result<Times> {
    let etcd = args.spawn.find(&TargetKind::Etcd.into())?;
    let mut site = Site {
        varve: args.spawn.find(&TargetKind::VarveEtcd.into())?,
        disk: DiskModel::new(args.spawn.profile.conditions(), Writes::ByFlags),
        cluster: runner.start(&etcd, args.nodes).await?,
    };
    let ballast = Ballast::new(&site.cluster, args.value_size as usize);
    ballast.write(0..args.keys, 0).await?;
    let client = Balancer::connect(&site.cluster.endpoints()).await?;
    let is_done = Cell::new(false);
    let moved = async {
        let times = site.check_and_move().await;
        is_done.set(true);
        times
    };
    let (times, calls) = tokio::join!(moved, write_until(&is_done, traffic, &client));
    let (mut times, switched) = times?;
    for endpoint in site.cluster.endpoints() {
        let all = Chore::Range(KEYS.start, KEYS.end, 0);
        let page = Admin::once(TargetKind::VarveEtcd, &endpoint, all).await?;
        traffic.check_store(&endpoint, &page.kvs);
    }
    let end = calls.last().map_or(switched, |call| call.ended);
    times.pause = longest_pause(&calls, &(switched..end)).as_secs_f64();
    Ok(times)
}

async fn write_until(is_done: &Cell<bool>, traffic: &Traffic, client: &Balancer) -> Vec<TimedCall> {
    let mut calls = Vec::new();
    while !is_done.get() {
        calls.push(traffic.put(client).await);
        sleep(FAILOVER_PUT_INTERVAL).await;
    }
    calls
}

/// The etcd cluster to migrate, and the program and disk of the `varve-etcd move` commands.
struct Site {
    cluster: Cluster,
    varve: Program,
    /// The simulated disk on which the `varve-etcd move` commands run.
    disk: DiskModel,
}

impl Site {
    /// Checks and then performs the migration. Returns all durations except the write pause, and
    /// the time at which the switchover began.
    async fn check_and_move(&mut self) -> Result<(Times, Instant)> {
        let mut times = Times::default();
        let hosts = 0..self.cluster.endpoints().len();
        let began = Instant::now();
        let said = self.start(0, "check")?.until("can move").await?;
        times.check = began.elapsed().as_secs_f64();
        let estimate = said.split_once("for about ").map(|(_, rest)| rest);
        let estimate = estimate.and_then(|it| it.split(' ').next()?.parse().ok());
        times.estimate = estimate.unwrap_or(f64::NAN);

        let began = Instant::now();
        let copies = hosts.clone().map(|host| self.start(host, "copy"));
        let mut copies = copies.collect::<Result<Vec<_>>>()?;
        for copy in &mut copies {
            copy.until("ready:").await?;
        }
        times.copy = began.elapsed().as_secs_f64();

        let switched = Instant::now();
        self.start(0, "switch")?
            .until("all copies are equal")
            .await?;
        for copy in &mut copies {
            copy.until_ended().await?;
        }
        self.cluster.program = self.varve.clone();
        self.cluster.crash().await?;
        sleep(LOAD_BEFORE_FAULT).await;
        Ok((times, switched))
    }

    fn start(&self, host: usize, name: &str) -> Result<Step> {
        let folder = self.cluster.path().join(node_name(host));
        let log = folder.with_extension(format!("{name}.log"));
        let mut command = NodeProcess::command(&self.varve.binary);
        command.args(["move", name, "--endpoints", &self.cluster.endpoints()[host]]);
        if name != "switch" {
            command.arg("--data-dir").arg(folder);
        }
        let child = self.disk.start(|| start_logged(&mut command, &log))?;
        Ok(Step { host, child, log })
    }
}

/// A running `varve-etcd move` process. Dropping this value stops it.
struct Step {
    host: usize,
    child: Child,
    log: PathBuf,
}

impl Step {
    /// Waits until the command has printed `text`, and returns all that it has printed.
    async fn until(&mut self, text: &str) -> Result<String> {
        self.wait(|said, _| said.contains(text)).await
    }

    async fn until_ended(&mut self) -> Result<String> {
        self.wait(|_, end| end.is_some_and(|it| it.success())).await
    }

    async fn wait(&mut self, is_done: impl Fn(&str, Option<ExitStatus>) -> bool) -> Result<String> {
        let began = Instant::now();
        loop {
            let end = self.child.try_wait().ok().flatten();
            let said = std::fs::read_to_string(&self.log).map_err(Error::io("read", &self.log))?;
            if is_done(&said, end) {
                return Ok(said);
            }
            if end.is_some() || began.elapsed() > MOVE_STEP_TIMEOUT {
                return Err(node_failed(
                    &node_name(self.host),
                    "does not move",
                    &self.log,
                ));
            }
            sleep(FAILOVER_PUT_INTERVAL).await;
        }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use varve_harness::slow_disk::SlowDisk;
    use varve_testing::skip;

    use super::*;

    #[tokio::test]
    #[ignore = "needs etcd and seccomp"]
    async fn a_migration_from_etcd_on_slow_disks_succeeds_without_extra_flags() {
        let command = MoveArgs::augment_args(clap::Command::new("test").no_binary_name(true));
        let matches = command.get_matches_from(["--keys=100", "--sync-time=100ms"]);
        let mut args = MoveArgs::from_arg_matches(&matches).unwrap();
        let Some(etcd) = std::env::var_os("ETCD") else {
            return skip::missing("etcd");
        };
        if let Err(why) = SlowDisk::check(args.spawn.profile.get(), &std::env::temp_dir()) {
            return skip::unsupported(&format!("a slow disk is not permitted: {why}"));
        }
        let programs = varve_testing::programs::build(&["varve-etcd"], &[]);
        args.spawn.varve_etcd = Some(programs.join("varve-etcd"));
        args.spawn.etcd = Some(etcd.into());
        assert!(run(&args).await.unwrap());
    }
}
