//! The command `upkeep`: the latency of puts before, during and after a compaction and a vacuum.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::FutureExt;
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use super::ballast::Ballast;

use crate::drivers::REVISION;
use crate::drivers::system::TargetKind;
use crate::output::results::OutputArgs;
use crate::output::summary::Run;
use crate::output::table::{Table, grouped};
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::tuning::{VACUUM_POLL_INTERVAL, VACUUM_TIMEOUT};
use crate::workload::description::OpMix;
use crate::workload::shape::LoadShape;

const BALLAST_VALUE_BYTES: usize = 1024;
/// Number of range deletions that remove the filler keys (`--ballast-mib`) before the vacuum, so that none
/// of them is large.
const BALLAST_PARTS: u32 = 256;

/// The names of the phases in which `upkeep` measures puts, in order: before, during and after compaction
/// and vacuum.
const STRETCHES: [&str; 5] = [
    "before",
    COMPACTION,
    "after compaction",
    VACUUM,
    "after vacuum",
];
const COMPACTION: &str = "during compaction";
const VACUUM: &str = "during vacuum";

/// Arguments of `upkeep`.
#[derive(Debug, Clone, Args)]
pub(crate) struct UpkeepArgs {
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 1)]
    pub(crate) nodes: usize,
    /// Revisions to write before the compaction.
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) revisions: i64,
    /// MiB of extra keys that are deleted before the vacuum, so that it has space to free.
    #[arg(long, default_value_t = 256)]
    pub(crate) ballast_mib: usize,
    #[command(flatten)]
    pub(crate) shape: LoadShape,
    #[command(flatten)]
    pub(crate) spawn: SpawnArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Runs the measurements and prints them. Returns whether every goal was reached and no
/// acknowledged write is missing.
pub(crate) async fn run(args: &UpkeepArgs) -> Result<bool> {
    args.shape.check()?;
    let mut runner = Runner::of_load(Some(&args.spawn), &args.output, &args.shape, args.nodes)?;
    runner.document["parameters"]["revisions"] = json!(args.revisions);
    runner.document["parameters"]["ballast_mib"] = json!(args.ballast_mib);
    runner.document["stretches"] = json!(STRETCHES);
    let runs = unless_interrupted(measure(args, &mut runner)).await?;
    let mut table = Table::new("puts", "ops/s,p50 us,p99 us,p99.9 us,p99 / before");
    for (name, run) in STRETCHES.iter().zip(&runs) {
        let growth = run.p99_us / runs[0].p99_us;
        table.cell(name);
        table.numbers(&[run.ops_per_sec, run.p50_us, run.p99_us, run.p999_us]);
        table.decimal(growth, 2);
        if name.starts_with("during") {
            let goal = format!("{name}: p99 at most twice that before");
            judge(&mut runner, &goal, growth <= 2.0);
        }
    }
    runner.publish(&table)?;
    runner.finish()
}

fn judge(runner: &mut Runner, goal: &str, is_reached: bool) {
    println!("{goal}: {}reached", if is_reached { "" } else { "NOT " });
    if !is_reached {
        runner.fail(format!("not reached: {goal}"));
    }
}

/// Writes old revisions and filler keys, and returns the measurements of each phase in
/// [`STRETCHES`].
async fn measure(args: &UpkeepArgs, runner: &mut Runner) -> Result<Vec<Run>> {
    let target = TargetKind::Varve;
    let shape = &args.shape;
    let program = args.spawn.find(&target.into())?;
    let mut cluster = runner.start(&program, args.nodes).await?;
    let mut session = LoadSession::open(target, cluster.endpoints(), shape, false).await?;
    let ballast = Ballast::new(&cluster, BALLAST_VALUE_BYTES);
    let mut fast = shape.clone();
    fast.rate = 0.0;
    fast.prefill = !shape.no_prefill;
    session.prepare(OpMix::Put, &fast).await?;
    while ballast.perform(REVISION).await? < args.revisions {
        session.measure(OpMix::Put, &fast).await?;
    }
    let keys = ((args.ballast_mib << 20) / BALLAST_VALUE_BYTES) as u32;
    ballast.write(0..keys, 0).await?;
    let mut runs = Vec::new();
    for name in STRETCHES {
        let job = match name {
            COMPACTION => compaction(runner, &ballast, shape.warmup).boxed_local(),
            VACUUM => vacuum(runner, &ballast, free(&ballast, keys).await?).boxed_local(),
            _ => std::future::ready(session.settle().await).boxed_local(),
        };
        let (counts, ()) = tokio::try_join!(session.measure(OpMix::Put, shape), job)?;
        let run = session.run(OpMix::Put, shape, &counts);
        let [rate, p99] = [run.ops_per_sec, run.p99_us].map(grouped);
        println!("{name}: {rate} puts/s, p99 {p99} us");
        runner.keep_run(&run)?;
        runs.push(run);
    }
    cluster.check_alive()?;
    runner.check_answers("varve", session.verify("varve", shape).await?);
    Ok(runs)
}

/// Waits for `warmup`, then compacts up to the revision from before the wait, and records the
/// compaction's duration.
async fn compaction(runner: &mut Runner, ballast: &Ballast, warmup: Duration) -> Result<()> {
    let revisions = ballast.perform(REVISION).await?;
    tokio::time::sleep(warmup).await;
    let started = Instant::now();
    ballast.compact(revisions).await?;
    let count = grouped(revisions as f64);
    let seconds = started.elapsed().as_secs_f64();
    println!("compaction of {count} revisions: {seconds:.2} s");
    runner.document["compaction"] = json!({"revisions": revisions, "seconds": seconds});
    Ok(())
}

/// The state of the store just before the compaction that frees the space of its filler keys.
struct BeforeVacuum {
    file_bytes: f64,
    time: Instant,
}

/// Deletes the filler keys, and compacts the history.
async fn free(ballast: &Ballast, keys: u32) -> Result<BeforeVacuum> {
    let keys = keys.div_ceil(BALLAST_PARTS).max(1);
    let mut revision = 0;
    for part in 0..BALLAST_PARTS {
        revision = ballast.delete(part * keys..(part + 1) * keys).await?;
    }
    let (file_bytes, _) = ballast.sizes().await?;
    let before = BeforeVacuum {
        file_bytes,
        time: Instant::now(),
    };
    ballast.compact(revision).await.map(|_| before)
}

/// Waits until the vacuum has shrunk the file.
async fn vacuum(runner: &mut Runner, ballast: &Ballast, start: BeforeVacuum) -> Result<()> {
    let before = start.file_bytes;
    let (file, used, took) = loop {
        let (file, used) = ballast.sizes().await?;
        let took = start.time.elapsed();
        let is_short = file <= used * 1.3 + f64::from(4 << 20);
        if is_short && file < before || took > VACUUM_TIMEOUT {
            break (file, used, took);
        }
        tokio::time::sleep(VACUUM_POLL_INTERVAL).await;
    };
    let seconds = took.as_secs_f64();
    runner.document["vacuum"] = json!({
        "file_bytes_before": before,
        "file_bytes_after": file,
        "used_bytes_after": used,
        "seconds": seconds,
    });
    let [before, file, used] = [before, file, used].map(|bytes| format!("{:.0} MB", bytes / 1e6));
    println!(
        "vacuum: file of {before} down to {file} ({used} in use) in {seconds:.1} s, compaction included"
    );
    let goal = "file at most 1.3 x its used bytes within 60 s";
    judge(runner, goal, took <= VACUUM_TIMEOUT);
    Ok(())
}
