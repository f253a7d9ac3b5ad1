//! The results of the failover scenarios: their measurements, the table of all stores, and the
//! plots of latency over time.

use std::ops::Range;
use std::time::Instant;

use clap::ValueEnum;
use itertools::Itertools;
use serde::Serialize;

use super::leader_watches::WATCHES;
use super::traffic::{TimedCall, longest_pause, millis};
use crate::drivers::system::{Program, TargetKind};
use crate::output::statistics::median;
use crate::output::table::{Table, grouped};
use crate::plot::{Axis, Plot};
use crate::tuning::{FAILOVER_CALL_TIMEOUT, FAILOVER_PUT_INTERVAL};
use crate::usage::name_of;

/// Maximum number of wrong answers that are printed for one failover scenario. The JSON has all.
const PRINTED_PROBLEMS: usize = 5;
/// Number of consecutive failed puts that the latency plot shows as an outage, by a gap in its curve. It
/// equals the number of members, so that one dead member alone causes no gap.
const OUTAGE_FAILURES: usize = 3;
/// Seconds between two tick marks on the latency plot's time axis. The plot begins this long before the
/// fault.
const TICK_SECONDS: f64 = 0.5;

/// A fault, or the distance between members. They run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FailoverJob {
    /// `kill -9` of the leader.
    Kill,
    /// SIGSTOP of the leader.
    Pause,
    /// The leader's links stall: they deliver nothing, and report no error.
    LostHost,
    /// Each sync of the leader takes 50 ms.
    SlowDisk,
    /// The link between the leader and one follower stalls for 8 s.
    CutLink,
    /// A follower reaches no other member, and a client has all endpoints.
    Isolated,
    /// Round trips of 20 ms between all members, whatever --rtt says.
    Distance,
}

/// The results of one failover scenario on one store. The field names are those of the JSON.
#[derive(Serialize)]
pub(super) struct FailoverOutcome {
    pub(super) job: FailoverJob,
    store: &'static str,
    /// The scenario's measurements, each with its label in the result table. An infinite duration is shown as
    /// `never`, and is null in the JSON.
    figures: Vec<(String, f64)>,
    /// The number of acknowledged puts in all runs. Each put was verified by a read.
    pub(super) acknowledged: usize,
    /// A description of each correctness violation that the scenario found, such as a lost acknowledged put.
    pub(super) problems: Vec<String>,
    /// A record of each run in which the scenario made the leader fail.
    pub(super) losses: Vec<LeaderLoss>,
}

/// The puts before and after one leader failure.
#[derive(Serialize)]
pub(super) struct LeaderLoss {
    gap_ms: f64,
    failed_at_others: usize,
    ended_watches: usize,
    puts: Vec<PlottedPut>,
}

#[derive(Serialize)]
struct PlottedPut {
    /// The seconds from the fault to the start of the put.
    second: f64,
    latency_ms: f64,
    is_at_old_leader: bool,
    error: Option<String>,
}

impl LeaderLoss {
    /// Summarizes the puts of one run. `span` lasts from the fault to the end of the load.
    pub(super) fn new(
        puts: &[TimedCall],
        leader: usize,
        span: &Range<Instant>,
        ended_watches: usize,
    ) -> Self {
        let plotted = puts.iter().map(|put| {
            let after = put.began.saturating_duration_since(span.start);
            let before = span.start.saturating_duration_since(put.began);
            PlottedPut {
                second: after.as_secs_f64() - before.as_secs_f64(),
                latency_ms: millis(put.latency()),
                is_at_old_leader: put.member == Some(leader),
                error: put.error.clone(),
            }
        });
        let failed = puts.iter().filter(|put| put.is_failed());
        Self {
            gap_ms: millis(longest_pause(puts, span)),
            failed_at_others: failed.filter(|put| put.member != Some(leader)).count(),
            ended_watches,
            puts: plotted.collect(),
        }
    }
}

impl FailoverOutcome {
    pub(super) fn new(job: FailoverJob, store: &'static str) -> Self {
        Self {
            job,
            store,
            figures: Vec::new(),
            acknowledged: 0,
            problems: Vec::new(),
            losses: Vec::new(),
        }
    }

    /// Adds a measurement to the result table. The papers look up their cells by `name`.
    pub(super) fn add(&mut self, name: &str, value: f64) {
        self.figures.push((name.to_owned(), value));
    }

    /// Adds the measurements that summarize all leader failures.
    pub(super) fn sum_up_losses(&mut self) {
        let gaps: Vec<_> = self.losses.iter().map(|loss| loss.gap_ms).collect();
        let worst = gaps.iter().copied().fold(0.0, f64::max);
        let failed = self.losses.iter().map(|loss| loss.failed_at_others).max();
        self.add("longest gap of writes, worst run, ms", worst.round());
        self.add(
            "longest gap of writes, median run, ms",
            median(gaps).round(),
        );
        let failed = failed.unwrap_or(0) as f64;
        self.add("failed puts at the others, worst run", failed);
        let ended = self.losses.iter().map(|loss| loss.ended_watches).max();
        let name = format!("ended watches of {WATCHES}, worst run");
        self.add(&name, ended.unwrap_or(0) as f64);
    }

    pub(super) fn summary(&self) -> String {
        let puts = grouped(self.acknowledged as f64);
        if self.problems.is_empty() {
            return format!("all {puts} acknowledged puts were read back");
        }
        let count = self.problems.len();
        let first = self.problems.iter().take(PRINTED_PROBLEMS).join("\n  ");
        format!("{count} WRONG ANSWERS with {puts} acknowledged puts:\n  {first}")
    }

    fn cell(&self, figure: &str) -> Option<String> {
        let (_, value) = self.figures.iter().find(|(name, _)| name == figure)?;
        if value.is_infinite() {
            return Some("never".to_owned());
        }
        Some(grouped(*value))
    }

    /// Returns the run with the median write outage. Of two middle runs, returns the worse.
    fn median_loss(&self) -> Option<&LeaderLoss> {
        let by_gap = |one: &&LeaderLoss, other: &&LeaderLoss| one.gap_ms.total_cmp(&other.gap_ms);
        let mut losses = self.losses.iter().sorted_by(by_gap);
        losses.nth(self.losses.len() / 2)
    }

    /// Returns the store's name in plots. The name `varve-etcd` is avoided, because its colour is a
    /// blue that resembles etcd's.
    fn series(&self) -> &'static str {
        if self.store == TargetKind::VarveEtcd.name() {
            return TargetKind::Varve.name();
        }
        self.store
    }
}

/// Returns a row for each figure and a column for each store. A job that failed has empty cells.
pub(super) fn table(programs: &[Program], outcomes: &[FailoverOutcome]) -> Table {
    let stores = programs.iter().map(|program| program.name).join(",");
    let mut table = Table::new("job,figure", &stores);
    let rows = outcomes.iter().flat_map(|outcome| {
        let names = outcome.figures.iter();
        names.map(|(name, _)| (outcome.job, name))
    });
    for (job, figure) in rows.unique() {
        table.cell(name_of(job)).cell(figure);
        for program in programs {
            let mut outcomes = outcomes.iter();
            let own = outcomes.find(|it| it.job == job && it.store == program.name);
            table.cell(own.and_then(|it| it.cell(figure)).unwrap_or_default());
        }
    }
    table
}

/// Returns the plot of all stores' latency over time in one failover scenario. It is empty unless
/// the scenario made the leader fail.
pub(super) fn plot(outcomes: &[FailoverOutcome], machine: &str) -> Plot {
    let fault = match outcomes[0].job {
        FailoverJob::Kill => "kill -9 of the leader",
        FailoverJob::Pause => "a pause of the leader",
        _ => "the loss of the leader's host",
    };
    let mut caption = format!(
        "Three members with default flags. A put starts every {} ms and has {} s. Hollow points \
         are failed puts.",
        FAILOVER_PUT_INTERVAL.as_millis(),
        FAILOVER_CALL_TIMEOUT.as_secs()
    );
    let runs = outcomes
        .iter()
        .filter_map(|it| Some((it.series(), it.median_loss()?)));
    for (series, loss) in runs.clone() {
        let gap = grouped(loss.gap_ms.round());
        let failed = loss.puts.iter().filter(|put| put.error.is_some()).count();
        caption += &format!(" {series}: {gap} ms without a write, {failed} failed.");
    }
    if let runs @ 2.. = outcomes[0].losses.len() {
        caption += &format!(" The median of {runs} runs.");
    }
    let puts = runs.clone().flat_map(|(_, loss)| &loss.puts);
    let ticks = (puts.map(|put| put.second).fold(0.0, f64::max) / TICK_SECONDS).round();
    let mut plot = Plot::curves(
        &format!("Latency of puts through {fault}"),
        &format!("{caption} {machine}"),
        time_axis(ticks as i32),
        Axis::log("latency (ms)"),
    );
    let shown = -TICK_SECONDS..=ticks * TICK_SECONDS;
    for (series, loss) in runs {
        let puts = loss.puts.iter().filter(|put| shown.contains(&put.second));
        add_puts(&mut plot, series, puts);
    }
    plot
}

/// Adds a curve through the acknowledged puts, and a hollow point for each failed one.
fn add_puts<'a>(plot: &mut Plot, series: &str, puts: impl Iterator<Item = &'a PlottedPut>) {
    let mut failed_in_a_row = 0;
    for put in puts {
        if put.error.is_some() {
            failed_in_a_row += 1;
            plot.add_apart(series, put.second, put.latency_ms);
            continue;
        }
        // A line across an outage would suggest that puts succeeded during it.
        if std::mem::take(&mut failed_in_a_row) >= OUTAGE_FAILURES {
            plot.add(series, put.second, f64::NAN);
        }
        plot.add(series, put.second, put.latency_ms);
    }
}

fn time_axis(last_tick: i32) -> Axis {
    let seconds = (-1..=last_tick).map(|tick| f64::from(tick) * TICK_SECONDS);
    let labels: Vec<_> = seconds.map(|at| (at, at.to_string())).collect();
    let ticks: Vec<_> = labels.iter().map(|(at, it)| (*at, it.as_str())).collect();
    Axis::linear("start of the put, in seconds after the fault").with_ticks(&ticks)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns a run whose puts fail at all members for `outage` milliseconds after the fault.
    fn loss(outage: u64) -> LeaderLoss {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let put = |number: u64| TimedCall {
            member: Some(number as usize % 3),
            began: at(number * 10),
            ended: at(number * 10 + 1),
            error: (1000..1000 + outage)
                .contains(&(number * 10))
                .then(String::new),
        };
        let puts: Vec<_> = (0..300).map(put).collect();
        LeaderLoss::new(&puts, 0, &(at(1000)..at(3000)), outage as usize / 100)
    }

    #[test]
    fn the_table_shows_the_worst_and_median_run_and_the_plot_shows_the_median_run() {
        let mut kill = FailoverOutcome::new(FailoverJob::Kill, "etcd");
        kill.losses = [1200, 30, 300].map(loss).into();
        kill.sum_up_losses();
        let mut isolated = FailoverOutcome::new(FailoverJob::Isolated, "varve-etcd");
        isolated.add("s", f64::INFINITY);
        let outcomes = [kill, isolated];
        let programs = [TargetKind::Etcd, TargetKind::VarveEtcd];
        let programs = programs.map(|target| Program::new(target, target.name().into()));
        let rows = table(&programs, &outcomes).rows;
        let cells: Vec<_> = rows.iter().map(|row| row[2..].join("|")).collect();
        assert_eq!(
            cells,
            ["etcd|varve-etcd", "1,210|", "310|", "80|", "12|", "|never"]
        );
        let csv = plot(&outcomes[..1], "").csv();
        assert_eq!(csv.matches(",true\n").count(), 30);
        assert!(csv.contains("\netcd,-0.5,1,"), "{csv}");
        assert!(csv.contains("\netcd,0.3,,"), "the curve has a gap: {csv}");
        assert!(plot(&outcomes[1..], "").is_empty());
    }
}
