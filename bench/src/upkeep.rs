//! The command `upkeep`: the latency of puts before, during and after a compaction and a vacuum.

use std::time::{Duration, Instant};

use serde_json::json;
use varve_harness::files::write_json;
use varve_harness::http::Metrics;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::Machine;
use varve_harness::process::varve_binary;
use varve_harness::{Error, Result};

use crate::ballast::Ballast;
use crate::cli::{LoadShape, OpMix, TargetKind, UpkeepArgs};
use crate::cluster::Cluster;
use crate::generator::counts::Counts;
use crate::report::{self, Run, grouped};
use crate::session::Session;
use crate::target::{Admin, Chore};

const BALLAST_VALUE_BYTES: usize = 1024;
/// Number of requests that delete the ballast, so that none of them is large.
const BALLAST_PARTS: u32 = 256;
/// How long the file may take to get shorter.
const VACUUM_TIMEOUT: Duration = Duration::from_secs(60);

/// One measurement of puts.
struct Measurement {
    name: &'static str,
    run: Run,
}

/// Runs the measurements and prints them. Returns whether every goal was reached and no
/// acknowledged write is missing.
pub(crate) async fn run(args: UpkeepArgs) -> Result<bool> {
    let checked = args.shape.check(&[OpMix::Put], TargetKind::Varve);
    checked.map_err(Error::Usage)?;
    let binary = varve_binary(args.spawn.varve.as_deref())?;
    let start = Cluster::start(TargetKind::Varve, &binary, args.nodes, &args.spawn);
    let mut cluster = unless_interrupted(start).await?;
    let machine = Machine::describe(Some(cluster.path()));
    report::print_machine(&machine, &args.shape);
    let endpoints = cluster.endpoints();
    let ballast = Ballast {
        target: TargetKind::Varve,
        endpoint: endpoints[0].clone(),
        value_size: BALLAST_VALUE_BYTES,
    };
    let mut upkeep = Upkeep {
        session: Session::open(TargetKind::Varve, endpoints, &args.shape, false).await?,
        ballast,
        args: &args,
        measurements: Vec::new(),
    };
    unless_interrupted(upkeep.make_history()).await?;
    unless_interrupted(upkeep.ballast.write(0..upkeep.ballast_keys(), 0)).await?;
    upkeep.session.settle().await?;
    upkeep.measure("before").await?;
    let compacted = upkeep.compaction().await?;
    upkeep.session.settle().await?;
    upkeep.measure("after compaction").await?;
    let vacuum = upkeep.vacuum().await?;
    upkeep.session.settle().await?;
    upkeep.measure("after vacuum").await?;
    cluster.check_alive()?;

    let Upkeep {
        mut session,
        measurements,
        ..
    } = upkeep;
    let reached = print(&measurements, &compacted, &vacuum);
    let verdict = unless_interrupted(session.verify(&args.shape)).await?;
    report::print_verdict("varve", &verdict);
    if let Some(path) = &args.json {
        let mut parameters = report::parameters(&args.shape);
        parameters["nodes"] = json!(args.nodes);
        parameters["revisions"] = json!(args.revisions);
        parameters["ballast_mib"] = json!(args.ballast_mib);
        let runs: Vec<Run> = measurements
            .iter()
            .map(|measurement| measurement.run.clone())
            .collect();
        let mut document = report::document(&machine, parameters, &runs);
        document["stretches"] = measurements
            .iter()
            .map(|measurement| measurement.name)
            .collect();
        document["compaction"] = json!({
            "revisions": compacted.revisions,
            "seconds": compacted.took.as_secs_f64(),
        });
        document["vacuum"] = json!({
            "file_bytes_before": vacuum.file_before,
            "file_bytes_after": vacuum.file_after,
            "used_bytes_after": vacuum.used_after,
            "seconds": vacuum.took.as_secs_f64(),
        });
        write_json(path, &document)?;
    }
    Ok(reached && verdict.is_clean())
}

struct Compacted {
    revisions: i64,
    took: Duration,
}

struct Vacuum {
    file_before: f64,
    file_after: f64,
    used_after: f64,
    took: Duration,
}

struct Upkeep<'a> {
    session: Session,
    ballast: Ballast,
    args: &'a UpkeepArgs,
    measurements: Vec<Measurement>,
}

impl Upkeep<'_> {
    async fn revision(&self) -> Result<i64> {
        let mut admin = Admin::connect(TargetKind::Varve, &self.ballast.endpoint).await?;
        Ok(admin.range(b"revision", b"", 1).await?.revision)
    }

    /// Puts keys until the store has `--revisions`.
    async fn make_history(&mut self) -> Result<()> {
        let fast = LoadShape {
            rate: 0.0,
            ..self.args.shape.clone()
        };
        self.session.fill(&fast).await?;
        while self.revision().await? < self.args.revisions {
            self.session.measure(OpMix::Put, &fast).await?;
        }
        Ok(())
    }

    fn ballast_keys(&self) -> u32 {
        ((self.args.ballast_mib << 20) / BALLAST_VALUE_BYTES) as u32
    }

    async fn measure(&mut self, name: &'static str) -> Result<()> {
        let counts = self.session.measure(OpMix::Put, &self.args.shape).await?;
        self.note(name, &counts);
        Ok(())
    }

    fn note(&mut self, name: &'static str, counts: &Counts) {
        let run = Run::new(
            TargetKind::Varve,
            self.args.nodes,
            OpMix::Put,
            &self.args.shape,
            counts,
        );
        println!(
            "{name}: {} puts/s, p99 {} us",
            grouped(run.ops_per_sec),
            grouped(run.p99_us)
        );
        self.measurements.push(Measurement { name, run });
    }

    /// Compacts everything during a measurement, after its warm-up.
    async fn compaction(&mut self) -> Result<Compacted> {
        let revision = self.revision().await?;
        let (ballast, warmup) = (&self.ballast, self.args.shape.warmup);
        let compact = async move {
            tokio::time::sleep(warmup).await;
            let (started, physical) = (Instant::now(), true);
            let answer = ballast.perform(Chore::Compact { revision, physical }).await;
            answer.map(|_| started.elapsed())
        };
        let (counts, took) =
            tokio::join!(self.session.measure(OpMix::Put, &self.args.shape), compact);
        let took = took?;
        self.note("during compaction", &counts?);
        Ok(Compacted {
            revisions: revision,
            took,
        })
    }

    /// Deletes the ballast, compacts, and waits during a measurement until the file is shorter.
    async fn vacuum(&mut self) -> Result<Vacuum> {
        let keys = self.ballast_keys().div_ceil(BALLAST_PARTS).max(1);
        for part in 0..BALLAST_PARTS {
            self.ballast.delete(part * keys..(part + 1) * keys).await?;
        }
        let (revision, physical) = (self.revision().await?, true);
        let endpoint = self.ballast.endpoint.clone();
        let file_before = sizes(&endpoint).await?.0;
        let started = Instant::now();
        self.ballast
            .perform(Chore::Compact { revision, physical })
            .await?;
        let shorter = async move {
            loop {
                let (file, used) = sizes(&endpoint).await?;
                let is_short = file <= used * 1.3 + f64::from(4 << 20);
                if is_short && file < file_before || started.elapsed() > VACUUM_TIMEOUT {
                    return Ok::<_, Error>(started.elapsed());
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let (counts, took) =
            tokio::join!(self.session.measure(OpMix::Put, &self.args.shape), shorter);
        self.note("during vacuum", &counts?);
        let (file_after, used_after) = sizes(&self.ballast.endpoint).await?;
        Ok(Vacuum {
            file_before,
            file_after,
            used_after,
            took: took?,
        })
    }
}

/// Returns the length of a member's store file, and the bytes in use.
pub(crate) async fn sizes(endpoint: &str) -> Result<(f64, f64)> {
    let metrics = Metrics::read(endpoint).await?;
    Ok((
        metrics.get("etcd_mvcc_db_total_size_in_bytes")?,
        metrics.get("etcd_mvcc_db_total_size_in_use_in_bytes")?,
    ))
}

/// Prints the results and returns whether the goals were reached.
fn print(measurements: &[Measurement], compacted: &Compacted, vacuum: &Vacuum) -> bool {
    let mut rows = vec![
        [
            "puts",
            "ops/s",
            "p50 us",
            "p99 us",
            "p99.9 us",
            "p99 / before",
        ]
        .map(str::to_owned),
    ];
    let before = measurements.first().map_or(0.0, |first| first.run.p99_us);
    rows.extend(measurements.iter().map(|Measurement { name, run }| {
        [
            (*name).to_owned(),
            grouped(run.ops_per_sec),
            grouped(run.p50_us),
            grouped(run.p99_us),
            grouped(run.p999_us),
            format!("{:.2}", run.p99_us / before),
        ]
    }));
    report::print_table(&rows, 1);
    println!(
        "compaction of {} revisions: {:.2} s",
        grouped(compacted.revisions as f64),
        compacted.took.as_secs_f64()
    );
    let mb = |bytes: f64| format!("{:.0} MB", bytes / 1e6);
    println!(
        "vacuum: file of {} down to {} ({} in use) in {:.1} s, compaction included",
        mb(vacuum.file_before),
        mb(vacuum.file_after),
        mb(vacuum.used_after),
        vacuum.took.as_secs_f64()
    );
    let mut reached = true;
    for Measurement { name, run } in measurements {
        if name.starts_with("during") {
            let is_within = run.p99_us <= 2.0 * before;
            let verb = if is_within { "reached" } else { "NOT reached" };
            println!("{name}: p99 at most twice that before: {verb}");
            reached &= is_within;
        }
    }
    let is_short = vacuum.took <= VACUUM_TIMEOUT;
    let verb = if is_short { "reached" } else { "NOT reached" };
    println!("file at most 1.3 x its used bytes within 60 s: {verb}");
    reached && is_short
}
