//! A series of loads on one system, and its comparison with others: the steps of `load`, `compare` and
//! `kubernetes`.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use itertools::Itertools;
use serde_json::{Value, json};
use varve_harness::http::Metrics;
use varve_harness::warnings::warn;
use varve_harness::{Error, Result};

use crate::drivers::system::{Program, TargetKind};
use crate::generator::team::Team;
use crate::output::figures;
use crate::output::summary::Run;
use crate::output::table::grouped;
use crate::plot::{Axis, Estimate, Plot};
use crate::runs::cluster::Cluster;
use crate::runs::flame::Profiler;
use crate::runs::meter::Meter;
use crate::runs::node_settings;
use crate::runs::runner::Runner;
use crate::runs::session::LoadSession;
use crate::runs::wal_syncs::{LogActivity, LogCounters};
use crate::usage::{name_of, require};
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

/// The cluster on which a series runs.
pub(crate) enum Site {
    /// A fresh cluster with this number of nodes.
    Fresh(Program, usize),
    /// A running cluster with these endpoints, and the other generators that load it.
    Running(TargetKind, Vec<String>, Option<Arc<Team>>),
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
    /// Begins one side of a comparison.
    pub(crate) fn compared() -> Self {
        Self {
            is_compared: true,
            ..Self::default()
        }
    }

    /// Measures each load, at rising rates if it has a sweep, and then reads everything back.
    pub(crate) async fn measure(
        &mut self,
        runner: &mut Runner,
        site: &Site,
        loads: &[Load],
    ) -> Result<()> {
        let shape = &loads[0].1;
        let (session, cluster) = match site {
            Site::Fresh(program, nodes) => {
                let cluster = runner.start(program, *nodes).await?;
                (LoadSession::alone(&cluster, shape).await?, Some(cluster))
            }
            Site::Running(target, endpoints, team) => {
                let mut session =
                    LoadSession::open(*target, endpoints.clone(), shape, false).await?;
                session.team.clone_from(team);
                (session, None)
            }
        };
        self.measure_in(runner, session, cluster, loads)
            .boxed_local()
            .await
    }

    async fn measure_in(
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
            let mut trouble = None;
            for number in 1.. {
                // The backlog of the previous load, or of an attempt that missed its rate, must not
                // distort this measurement.
                if matches!(self.runs.last(), Some(run) if number == 1 || !run.keeps_up) {
                    session.settle().await?;
                }
                let numbered = shape.sweep.map(|_| format!("{name}-{number}"));
                let file_name = numbered.as_ref().unwrap_or(&name);
                let profiler = runner.profile(cluster.as_ref(), file_name)?;
                let (run, counts) = self.once(&mut session, &mut cluster, *op, &shape).await?;
                profiler.map(Profiler::draw).transpose()?;
                runner.keep_run(&run)?;
                if !run.keeps_up && shape.rate > 0.0 && shape.sweep.is_none() {
                    runner.warnings.push(format!(
                        "{target} {} fell behind the rate: operations without an answer count with their \
                         waiting time until the end, so the true latencies are longer",
                        run.op
                    ));
                }
                if let Some(example) = counts
                    .example_of_trouble()
                    .filter(|_| run.keeps_up || shape.sweep.is_none())
                {
                    let label = run.label();
                    let warning = format!("{label}: operations failed, such as: {example}");
                    runner.warnings.push(warning);
                }
                self.runs.push(run);
                trouble = trouble.or(counts.example_of_trouble().cloned());
                save_logs(runner, file_name, &counts)?;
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
                let why = match trouble {
                    Some(it) => {
                        format!("every operation failed or got a wrong answer, such as: {it}")
                    }
                    None => "no answer in the measured time: raise --duration".to_owned(),
                };
                runner.fail(format!("{target} {}: {why}", name_of(*op)));
            }
            save_plots(runner, &name, &json!(self.runs[first..]))?;
        }
        self.print_reports(target);
        let are_right = session.verify(target, &loads[0].1).await?;
        runner.check_answers(target, are_right);
        let has_no_errors = self.runs.iter().all(|run| run.errors == 0);
        if are_right && has_no_errors && self.logs.iter().all(LogActivity::may_be_durable) {
            self.runs.iter_mut().for_each(Run::judge);
            runner.update_runs(&self.runs);
        }
        Ok(())
    }

    /// Prints what the nodes have reported about their settings and their logs.
    fn print_reports(&self, target: &str) {
        let settings = self.runs.iter().map(|run| &run.node_settings);
        for settings in settings.dedup().filter(|it| !it.is_empty()) {
            let mut flags = settings
                .iter()
                .map(|(flag, value)| format!("{flag}={value}"));
            println!("{target} ran with {}", flags.join(", "));
        }
        for log in &self.logs {
            println!("{target} {}", log.describe());
        }
    }

    /// Measures one phase, and records what the nodes report. For a cluster that this program
    /// started, also records the CPU time.
    async fn once(
        &mut self,
        session: &mut LoadSession,
        cluster: &mut Option<Cluster>,
        op: OpMix,
        shape: &LoadShape,
    ) -> Result<(Run, Counts)> {
        let description = shape.describe(op);
        // The metrics must cover the measured load of all generators, and nothing else of theirs.
        session.wait_for_team().await?;
        let before = read_metrics(session, cluster.as_ref()).await?;
        let cpu_before = cluster.as_ref().map_or(0, Cluster::cpu_nanos);
        let meter = Meter::start(cluster.as_ref());
        let counts = session.measure_with_roles(op, shape).await?;
        let mut run = session.run(op, shape, &counts);
        if let Some(cluster) = cluster {
            cluster.check_alive()?;
            let micros = cluster.cpu_nanos().saturating_sub(cpu_before) as f64 / 1e3;
            run.cpu_us_per_op = Some(micros / counts.completed.max(1) as f64);
        }
        let after = read_metrics(session, cluster.as_ref()).await?;
        session.wait_for_team().await?;
        run.node_settings = node_settings::reported(&after);
        run.costs = meter.costs(&before, &after, &counts);
        if description.only_writes() && !before.is_empty() && !after.is_empty() {
            let growth =
                |(after, before)| Ok(LogCounters::of(after)?.since(LogCounters::of(before)?));
            self.logs.push(LogActivity {
                op,
                clients: run.clients,
                // The log has the values of a transaction in compressed form, and a mix may have sizes
                // of its own.
                least_value_size: match op {
                    OpMix::Put => shape.value_size.least,
                    _ => 0,
                },
                puts: counts.completed - counts.conflicts,
                members: after
                    .iter()
                    .zip(&before)
                    .map(growth)
                    .collect::<Result<_>>()?,
                is_whole_cluster: cluster.is_some(),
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

    /// Fails the command at its end unless the members synced their write-ahead logs often enough
    /// for the acknowledged puts.
    pub(crate) fn check_syncs(&self, runner: &mut Runner) {
        let mut faults = self.logs.iter().flat_map(LogActivity::faults);
        if let Some((run, fault)) = self.runs.first().zip(faults.next()) {
            runner.fail(format!("{} answered before its syncs: {fault}", run.target));
        }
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

/// Reads the metrics of each member of etcd or Varve. If a running cluster does not serve them, warns
/// and returns none.
async fn read_metrics(session: &LoadSession, cluster: Option<&Cluster>) -> Result<Vec<Metrics>> {
    if !session.target.speaks_etcd() {
        return Ok(Vec::new());
    }
    let read = async |endpoint: &String| {
        require(!endpoint.starts_with("https://"), "its metrics need TLS")?;
        let metrics = Metrics::read(endpoint).await?;
        LogCounters::of(&metrics)?;
        node_settings::warn_if_unsynced(session.name, &metrics);
        Ok(metrics)
    };
    let endpoints = cluster.map_or_else(|| session.members.clone(), Cluster::plain_endpoints);
    match try_join_all(endpoints.iter().map(read)).await {
        Err(error) if cluster.is_none() => {
            warn(format!(
                "the cluster's syncs and settings are unknown: {error}"
            ));
            Ok(Vec::new())
        }
        read => read,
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
