//! The command `outages`: counts the harm that faults of networks and members do to real clients.
//!
//! [`schedule`] plans the faults, and [`nemesis`] injects them, some with [`ballast`]. The clients
//! share a [`scene`]: [`bystanders`] are processes of `etcdctl`, whose [`events`] are checked, and
//! [`holders`], [`http_locks`], [`patient`], [`probes`] and [`writers`] make their own calls. All
//! report to a [`journal`], which makes the table.

mod ballast;
mod bystanders;
mod events;
mod holders;
mod http_locks;
mod journal;
mod nemesis;
mod patient;
mod probes;
mod scene;
mod schedule;
mod writers;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use serde_json::json;
use tokio::time::sleep;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::member::node_name;
use varve_harness::{Error, Result};

use self::bystanders::Bystander;
use self::holders::Holder;
use self::http_locks::HttpLock;
use self::journal::Journal;
use self::nemesis::Nemesis;
use self::scene::{MEMBERS, Scene};
use self::schedule::{DEFAULT_FAULTS, FaultKind, FaultPattern, PlannedFault};
use self::writers::SteadyWriter;
use crate::drivers::system::{Program, System};
use crate::output::results::OutputArgs;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::tuning::{MAX_JOB_TIME, OUTAGE_COMPACTION_INTERVAL, SHORT_LEASE_TTL};
use crate::usage::{require, some_time};

/// Arguments of `outages`.
#[derive(Debug, Clone, Args)]
pub(crate) struct OutagesArgs {
    /// The stores to measure: varve-etcd or etcd. Write NAME=PATH to choose a store's binary.
    #[arg(default_values = ["varve-etcd"], value_name = "SYSTEM")]
    systems: Vec<System>,
    /// Total length of the fault schedule for each store, including the pauses between faults. Time spent
    /// waiting for recovery comes on top.
    #[arg(long, default_value = "20m", value_parser = some_time)]
    duration: Duration,
    /// Chooses the targets and the lengths of the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The faults, which come in turn, each as KIND, KIND:TARGET, KIND:TARGET:LENGTH or
    /// KIND:TARGET:LENGTH:REPEATS.
    ///
    /// The kinds are drop, reject, reset, dead, narrow, reset-restart, catch-up, crawl, restarts,
    /// disk-pause, pause, kill and full-disk, which needs root. The targets are leader, follower, link and all.
    #[arg(long, value_delimiter = ',', default_value = DEFAULT_FAULTS)]
    faults: Vec<FaultPattern>,
    /// Inject this many random faults instead: of links, disks or processes, at one member or all, for
    /// 0.3 to 10 s, once or repeated.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["faults", "duration"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    draw: Option<u32>,
    /// Compact only before each fault, so that no watch falls behind a compaction during one.
    #[arg(long)]
    calm_compactions: bool,
    /// The etcdctl binary.
    #[arg(long, value_name = "PATH", default_value = "etcdctl")]
    etcdctl: PathBuf,
    #[command(flatten)]
    spawn: SpawnArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Injects the same faults into each store, and prints the table of client disruptions. Returns
/// whether all runs completed without a wrong answer.
pub(crate) async fn run(args: &OutagesArgs) -> Result<bool> {
    require(args.duration <= MAX_JOB_TIME, "--duration is at most 24h")?;
    let programs = args.spawn.find_with_grpc(&args.systems)?;
    let etcdctl = bystanders::etcdctl_version(&args.etcdctl)?;
    let mut faults = match args.draw {
        Some(count) => schedule::drawn(count, args.seed),
        None => schedule::plan(&args.faults, args.seed, args.duration),
    };
    let fills_disk = |fault: &PlannedFault| fault.kind == FaultKind::FullDisk;
    if !rustix::process::geteuid().is_root() && faults.iter().any(fills_disk) {
        println!("not available: full-disk (needs root)");
        faults.retain(|fault| !fills_disk(fault));
    }
    let parameters = json!({
        "seed": args.seed,
        "seconds": args.duration.as_secs_f64(),
        "draw": args.draw,
        "calm_compactions": args.calm_compactions,
        "etcdctl": etcdctl,
    });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    runner.spawn.can_cut_links = true;
    runner.spawn.can_fill_disks = faults.iter().any(fills_disk);
    runner.spawn.can_slow_disks = faults.iter().any(|it| it.kind == FaultKind::DiskPause);
    runner.spawn.serves_v2 = true;
    println!("{} faults from seed {}; {etcdctl}", faults.len(), args.seed);
    let mut journals = Vec::new();
    let mut measured = Ok(());
    for program in &programs {
        measured = measure(args, &faults, program, &mut runner, &mut journals).await;
        if measured.is_err() {
            break;
        }
    }
    publish(&journals, &mut runner)?;
    measured.and_then(|()| runner.finish())
}

/// Runs the faults on one store, and keeps its journal even if the run ends early. Fails on Ctrl-C.
async fn measure(
    args: &OutagesArgs,
    faults: &[PlannedFault],
    program: &Program,
    runner: &mut Runner,
    journals: &mut Vec<Journal>,
) -> Result<()> {
    let journal = Journal::new(program);
    let ended = unless_interrupted(Box::pin(endure(args, faults, runner, &journal))).await;
    if let Err(error) = &ended {
        journal.print(format_args!("the run ends early: {error}"));
        journal.failure.replace(Some(error.to_string()));
    }
    match &ended {
        Ok(_) => runner.check_answers(journal.program.name, journal.is_right()),
        Err(error) => runner.fail(format!("{}: {error}", journal.program.name)),
    }
    runner.keep("runs", journal.to_json())?;
    journals.push(journal);
    match ended {
        Err(Error::Interrupted) => ended,
        _ => Ok(()),
    }
}

/// Starts a cluster and its clients, and injects the faults.
async fn endure(
    args: &OutagesArgs,
    faults: &[PlannedFault],
    runner: &Runner,
    journal: &Journal,
) -> Result<()> {
    let mut cluster = runner.start(&journal.program, MEMBERS.len()).await?;
    let scene = &Scene::connect(journal, cluster.endpoints()).await?;
    let bystanders = &Bystander::all();
    let writer = SteadyWriter::default();
    let script = async {
        let cluster = &mut cluster;
        Nemesis {
            cluster,
            scene,
            bystanders,
        }
        .run(faults)
        .await?;
        // Wait one TTL, because a lease that missed keep-alives in the last fault may expire that
        // late.
        sleep(SHORT_LEASE_TTL).await;
        writer.verify(scene).await
    };
    let ended = tokio::select! {
        ended = script => ended,
        failed = run_clients(args, scene, bystanders, &writer) => failed.map(|never| match never {}),
    };
    writer.end_pause(scene);
    let ended = ended.and_then(|()| cluster.check_alive());
    // Kill the members: after SIGTERM, a leader would wait to hand over to a member that is gone.
    cluster.local.kill_all();
    ended
}

/// Runs all clients. Returns only if one cannot be started.
async fn run_clients(
    args: &OutagesArgs,
    scene: &Scene<'_>,
    bystanders: &[Bystander],
    writer: &SteadyWriter,
) -> Result<!> {
    let newest_term = Cell::new(0);
    let mut patients = vec![(scene::connect(&scene.endpoints).await?, "all".to_owned())];
    for (member, endpoint) in scene.endpoints.chunks(1).enumerate() {
        patients.push((scene::connect(endpoint).await?, node_name(member)));
    }
    let mut own: Vec<LocalBoxFuture<'_, !>> = vec![Box::pin(writer.run(scene))];
    for member in MEMBERS {
        own.push(Box::pin(writers::write_and_read_back(scene, member)));
        own.push(Box::pin(probes::probe(scene, member)));
        own.push(Box::pin(probes::count_elections(
            scene,
            member,
            &newest_term,
        )));
    }
    for (client, at) in &patients {
        own.push(Box::pin(patient::write_and_read(
            scene,
            client,
            format!("patient client at {at}"),
        )));
    }
    for holder in Holder::all() {
        own.push(Box::pin(holder.run(scene)));
    }
    own.push(Box::pin(holders::abandon_leases(scene)));
    for lock in HttpLock::all() {
        own.push(Box::pin(lock.run(scene)));
    }
    if !args.calm_compactions {
        own.push(Box::pin(compact_regularly(scene)));
    }
    let own = own.into_iter().map(|client| client.map(Ok).boxed_local());
    let processes = bystanders
        .iter()
        .map(|it| it.run(scene, &args.etcdctl).boxed_local());
    let mut clients: FuturesUnordered<_> = own.chain(processes).collect();
    clients.next().await.expect("a run has clients")
}

async fn compact_regularly(scene: &Scene<'_>) -> ! {
    loop {
        sleep(OUTAGE_COMPACTION_INTERVAL).await;
        // Without a quorum the compaction fails, and the next one makes up for it.
        let _ = scene.compact().await;
    }
}

/// Prints and saves the table of client disruptions, and the rows in which Varve is worse than
/// etcd.
fn publish(journals: &[Journal], runner: &mut Runner) -> Result<()> {
    let table = journal::table(journals);
    table.print();
    runner.keep("tables", json!(table.rows))?;
    runner.plot("outages", &journal::plot(journals, &runner.caption()))?;
    if journals.iter().any(|it| it.failure.borrow().is_some()) {
        let warning = "a run ended early, so its figures cover fewer faults";
        runner.warnings.push(warning.into());
        return Ok(());
    }
    for (store, rows) in journal::worse_rows(journals) {
        if rows.is_empty() {
            println!("\n{store} is worse than etcd in no row.");
        } else {
            println!("\n{store} is worse than etcd in: {}.", rows.join("; "));
        }
        runner.keep("worse_than_etcd", json!({ "store": store, "rows": rows }))?;
    }
    for line in journal::worse_faults(journals) {
        println!("{line}");
        runner.keep("worse_faults", json!(line))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use serde_json::Value;
    use varve_testing::skip;

    use super::*;
    use crate::output::figures::{list, text};

    fn parsed(words: &[&str]) -> OutagesArgs {
        let command = OutagesArgs::augment_args(clap::Command::new("test").no_binary_name(true));
        OutagesArgs::from_arg_matches(&command.get_matches_from(words)).unwrap()
    }

    #[tokio::test]
    async fn a_missing_etcdctl_is_reported_before_a_cluster_starts() {
        let args = parsed(&["etcd=unused", "--etcdctl=/nonexistent/etcdctl"]);
        let error = run(&args).await.unwrap_err().to_string();
        assert!(error.ends_with("pass --etcdctl PATH"), "{error}");
    }

    #[tokio::test]
    #[ignore = "needs etcdctl"]
    async fn short_network_outages_cause_only_the_expected_client_disruptions() {
        // The long outage is last, so that no compaction overtakes a client that is still in its backoff.
        let faults = "drop:follower:2.5s,reset-restart:link:2s,reject:follower:2.5s,\
            dead:link:1.8s,drop:leader:2.5s,drop:all:8s";
        let mut args = parsed(&["--calm-compactions", "--duration=35s", "--faults", faults]);
        if bystanders::etcdctl_version(&args.etcdctl).is_err() {
            return skip::missing("etcdctl");
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("results.json");
        let programs = varve_testing::programs::build(&["varve-etcd"], &[]);
        args.spawn.varve_etcd = Some(programs.join("varve-etcd"));
        args.output.json = Some(path.clone());
        assert!(run(&args).await.unwrap());

        let run = &crate::output::results::read(&path).unwrap()["runs"][0];
        assert_eq!(list(&run["faults"]).len(), args.faults.len());
        let is_expected = |harm: &&Value| match text(&harm["kind"]) {
            // `etcdctl watch` requires a leader, so etcd cancels its watch too.
            "watch-ended" => text(&harm["detail"]).contains("canceled (etcdserver: no leader)"),
            "keep-alive-exited" | "leader-changed" | "writes-paused" => true,
            // A probe has a deadline, so its failure depends on the machine's speed.
            "probe-failed" => true,
            // A write in flight has an unknown outcome, and no lock is guaranteed to survive a lost
            // quorum.
            "http-error" => true,
            // Only a link that loses data, or an outage beyond the request timeout, fails a call.
            "write-failed" | "read-failed" => harm["after_fault"] != 1 || harm["count"] == 1,
            "http-lock-lost" => harm["after_fault"] == args.faults.len(),
            _ => false,
        };
        let harms = list(&run["harms"]).iter();
        let unexpected: Vec<_> = harms.filter(|harm| !is_expected(harm)).collect();
        assert!(unexpected.is_empty(), "{:#}", json!(unexpected));
    }
}
