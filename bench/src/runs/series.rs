//! A series of loads on one system, and its comparison with others: the steps of `load`, `compare` and
//! `kubernetes`.

use futures_util::FutureExt;
use serde_json::{Value, json};
use varve_harness::{Error, Result};

use crate::drivers::system::Program;
use crate::output::figures;
use crate::output::summary::Run;
use crate::output::table::grouped;
use crate::plot::{Axis, Estimate, Plot};
use crate::runs::cluster::Cluster;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::runs::wal_syncs::{LogActivity, LogCounters};
use crate::usage::name_of;
use crate::workload::counts::Counts;
use crate::workload::description::OpMix;
use crate::workload::shape::LoadShape;
use crate::workload::sweep;

/// The initial request rate of `--sweep` in operations per second, if there is no `--rate`.
const FIRST_RATE: f64 = 1_000.0;

/// An operation mix, and the load settings with which it is measured.
pub(crate) type Load = (OpMix, LoadShape);

/// Returns the loads of a comparison: each operation on preloaded keys. If `latency` is set, each
/// operation is repeated with a single client.
pub(crate) fn compared(ops: &[OpMix], shape: &LoadShape, latency: bool) -> Vec<Load> {
    let mut shape = shape.clone();
    shape.prefill = !shape.no_prefill;
    let mut loads: Vec<_> = ops.iter().map(|op| (*op, shape.clone())).collect();
    if latency {
        shape.clients = 1;
        shape.conns = 1;
        shape.threads = Some(1);
        loads.extend(ops.iter().map(|op| (*op, shape.clone())));
    }
    loads
}

/// The results of one system.
#[derive(Default)]
pub(crate) struct Series {
    pub(crate) runs: Vec<Run>,
    pub(crate) logs: Vec<LogActivity>,
    /// Whether these measurements are part of a comparison of systems. If so, plot names include the system
    /// and the client count.
    is_compared: bool,
}

impl Series {
    /// Measures the loads on a fresh cluster, as one side of a comparison.
    pub(crate) async fn compare(
        &mut self,
        runner: &mut Runner,
        program: &Program,
        nodes: usize,
        loads: &[Load],
    ) -> Result<()> {
        self.is_compared = true;
        let cluster = runner.start(program, nodes).await?;
        let session = LoadSession::alone(&cluster, &loads[0].1).await?;
        let measured = self.measure(runner, session, Some(cluster), loads);
        measured.boxed_local().await
    }

    /// Measures each load, at rising rates if it has a sweep, and then reads everything back.
    pub(crate) async fn measure(
        &mut self,
        runner: &mut Runner,
        mut session: LoadSession,
        mut cluster: Option<Cluster>,
        loads: &[Load],
    ) -> Result<()> {
        let target = session.name;
        for (op, shape) in loads {
            let first = self.runs.len();
            let mut shape = shape.clone();
            let mut name = name_of(*op);
            if self.is_compared {
                name = format!("{target}-{name}-{}", shape.clients);
            }
            if shape.sweep.is_some() && shape.rate == 0.0 {
                shape.rate = FIRST_RATE;
            }
            session.prepare(*op, &shape).await?;
            for number in 1.. {
                // The backlog of the previous load, or of an attempt that missed its rate, must not
                // distort this measurement.
                if matches!(self.runs.last(), Some(run) if number == 1 || !run.keeps_up) {
                    session.settle().await?;
                }
                let (run, counts) = self.once(&mut session, &mut cluster, *op, &shape).await?;
                runner.keep_run(&run)?;
                if !run.keeps_up && shape.rate > 0.0 && shape.sweep.is_none() {
                    runner.warnings.push(format!(
                        "{target} {} fell behind the rate: operations without an answer count with their \
                         waiting time until the end, so the true latencies are longer",
                        run.op
                    ));
                }
                self.runs.push(run);
                let numbered = shape.sweep.map(|_| format!("{name}-{number}"));
                save_logs(runner, numbered.as_ref().unwrap_or(&name), &counts)?;
                let tried = self.runs[first..].iter().map(|it| (it.rate, it.keeps_up));
                match sweep::next_rate(shape.sweep, tried) {
                    Some(rate) => shape.rate = rate,
                    None => break,
                }
            }
            let passed = self.runs[first..].iter().rfind(|run| run.keeps_up);
            if let Some(limit) = shape.p99_limit {
                let rate = passed.map_or("none".to_owned(), |run| grouped(run.rate));
                println!(
                    "{target} {}: highest rate with a p99 within {limit:?}: {rate}",
                    name_of(*op)
                );
            }
            // Require an answer in at least one attempt of a sweep, not in each, because a stall
            // can span a whole attempt.
            if self.runs[first..].iter().all(|run| run.ops == 0) {
                println!(
                    "{target} {}: no answer in the measured time: raise --duration",
                    name_of(*op)
                );
                runner.is_right = false;
            }
            save_plots(runner, &name, &json!(self.runs[first..]))?;
        }
        for log in &self.logs {
            println!("{target} {}", log.describe());
        }
        runner.is_right &= session.verify(target, &loads[0].1).await?;
        Ok(())
    }

    /// Measures one phase. For a cluster that this program started, also records the CPU time and
    /// the syncs.
    async fn once(
        &mut self,
        session: &mut LoadSession,
        cluster: &mut Option<Cluster>,
        op: OpMix,
        shape: &LoadShape,
    ) -> Result<(Run, Counts)> {
        let is_txn = op == OpMix::Txn;
        let only_writes = is_txn || !shape.describe(op).needs_keys();
        let has_log = only_writes && session.target.speaks_etcd();
        let logged = cluster.as_ref().filter(|_| has_log);
        let members = logged.map(Cluster::plain_endpoints).unwrap_or_default();
        let before = LogCounters::read_all(&members).await?;
        let cpu_before = cluster.as_ref().map_or(0, Cluster::cpu_nanos);
        let counts = session.measure_with_roles(op, shape).await?;
        let mut run = session.run(op, shape, &counts);
        if let Some(cluster) = cluster {
            cluster.check_alive()?;
            let micros = cluster.cpu_nanos().saturating_sub(cpu_before) as f64 / 1e3;
            run.cpu_us_per_op = Some(micros / counts.completed.max(1) as f64);
        }
        if !members.is_empty() {
            let after = LogCounters::read_all(&members).await?;
            self.logs.push(LogActivity {
                op,
                clients: shape.clients,
                // The log has the values of a transaction in compressed form.
                least_value_size: if is_txn { 0 } else { shape.value_size.least },
                puts: counts.completed - counts.conflicts,
                members: after.iter().zip(before).map(|(a, b)| a.since(b)).collect(),
            });
        }
        Ok((run, counts))
    }

    /// Combines repeats of the same loads into their medians. An interrupted repeat contributes
    /// only the loads that it finished.
    pub(crate) fn median(repeats: &[Self]) -> Self {
        let count = repeats.first().map_or(0, |first| first.runs.len());
        let median = |at| Run::median(repeats.iter().filter_map(|it| it.runs.get(at)).collect());
        Self {
            runs: (0..count).map(median).collect(),
            ..Self::default()
        }
    }

    /// Returns whether the members synced their write-ahead logs often enough for the acknowledged
    /// puts.
    pub(crate) fn has_synced(&self) -> bool {
        self.logs.iter().all(|log| log.faults().is_empty())
    }

    /// Returns, for each load that both systems ran, the last run of this system and of `other`.
    pub(crate) fn pairs<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = [&'a Run; 2]> {
        let same = |a: &Run, b: &Run| (&a.op, a.clients, a.rate) == (&b.op, b.clients, b.rate);
        let is_retry = move |a: &Run, b: &Run| same(a, b) && a.rate > 0.0 && !a.keeps_up;
        let last = |side: &'a Self| side.runs.chunk_by(is_retry).filter_map(<[Run]>::last);
        let mut theirs: Vec<_> = last(other).collect();
        last(self).filter_map(move |ours| {
            let at = theirs.iter().position(|it| same(ours, it))?;
            Some([ours, theirs.remove(at)])
        })
    }
}

/// Plots the rates of all systems as bars, with a plot for each operation.
pub(crate) fn plot_rates(runner: &Runner, mut runs: Vec<&Run>, repeats: u16) -> Result<()> {
    let intervals = match repeats {
        1 => "With 95 % intervals".to_owned(),
        _ => format!("Medians of {repeats} repeats"),
    };
    runs.sort_by_key(|run| &run.op);
    for runs in runs.chunk_by(|one, next| one.op == next.op) {
        let op = &runs[0].op;
        let load = figures::settings(&json!(runs[0]));
        let caption = format!("{intervals}. {load} {}", runner.caption());
        let mut plot = Plot::bars(op, &caption, Axis::linear("operations per second"));
        for run in runs {
            let rate = Estimate::within(run.ops_per_sec, run.margin_percent);
            plot.add_bar(run.target, &format!("{} client(s)", run.clients), rate);
        }
        if op == "put" {
            figures::add_yardstick(&mut plot);
        }
        runner.plot(op, &plot)?;
    }
    Ok(())
}

/// Writes an HdrHistogram log for each kind of operation.
fn save_logs(runner: &Runner, name: &str, counts: &Counts) -> Result<()> {
    if let Some(folder) = &runner.plots {
        for class in counts.timeline.classes() {
            let path = folder.join(format!("{name}-{}.hlog", class.name()));
            std::fs::write(&path, counts.timeline.log(class)).map_err(Error::io("write", &path))?;
        }
    }
    Ok(())
}

/// Plots the runs of one load: a single run against time, or a sweep's latency against its rates.
fn save_plots(runner: &Runner, name: &str, runs: &Value) -> Result<()> {
    let runs: Vec<&Value> = figures::list(runs).iter().collect();
    let plots = match runs[..] {
        [run] => figures::over_time(run, &runner.caption()).to_vec(),
        _ => vec![("sweep", figures::sweep(&runs, &runner.caption()))],
    };
    let save = |(what, plot)| runner.plot(&format!("{name}-{what}"), &plot);
    plots.into_iter().try_for_each(save)
}
