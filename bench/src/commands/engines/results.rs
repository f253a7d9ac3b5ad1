//! The results of `engines`: single trials, their medians, and warnings about their reliability.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::timeline::{Settling, Timeline};
use super::workers::Latencies;
use crate::engines::identity::Identity;
use crate::engines::stores::NOT_DURABLE;
use crate::host::noise::BUSY_CORES;
use crate::host::size::Size;
use crate::output::statistics::{Confidence, Estimate, Ratio, median};
use crate::runs::child::ONE_OF_REPEATS;

/// The factor between the throughput of the first and the last repeat (median over all workloads) above
/// which the results get a warning about drift.
const DRIFT: f64 = 1.1;

/// The fraction of a benchmark's time that the workload generator may take before the results get a
/// warning.
const MAX_GENERATOR_SHARE: f64 = 0.3;

/// The warning of a run with `--repeats 1`.
pub(crate) const SINGLE_REPEAT: &str = "a single repeat has no intervals: raise --repeats";

/// An engine under one load: a row of the tables.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Case {
    pub(super) row: String,
    /// The number of keys, or 0 to use the keys of a trace.
    pub(super) keys: u32,
    /// Number of concurrent write batches. Without pipelining, it is also the number of writer threads and
    /// of reader threads.
    pub(super) in_flight: usize,
    /// Whether this benchmark case measures only writes, with batches submitted before earlier ones complete.
    /// One thread submits them all if the engine supports that; otherwise each batch in flight has a thread.
    pub(super) pipelined: bool,
}

impl Case {
    pub(super) fn has_load_of(&self, other: &Self) -> bool {
        let load = |case: &Self| (case.keys, case.in_flight, case.pipelined);
        load(self) == load(other)
    }

    /// Returns the common prefix of a step's output file names. The prefix does not include the
    /// engine.
    pub(super) fn file_name(&self, step: &str) -> String {
        let suffix = if self.pipelined { "-pipelined" } else { "" };
        match self.keys {
            0 => step.to_owned(),
            keys => format!("{step}-{keys}-{}{suffix}", self.in_flight),
        }
    }
}

impl std::fmt::Display for Case {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let row = &self.row;
        let keys = self.keys;
        let in_flight = self.in_flight;
        if keys == 0 {
            return write!(f, "{row}");
        }
        write!(f, "{row}, {keys} keys, {in_flight} in flight")
    }
}

/// The throughput, latency and resource use of one benchmark step.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Rate {
    /// The number of keys, entries, operations or calls that the measured workload processed.
    pub(super) count: u64,
    pub(super) seconds: f64,
    pub(super) per_second: f64,
    /// The p50, p99, p99.9 and maximum latency of a batch, a get or a scan, in microseconds.
    pub(super) latency_us: [f64; 4],
    /// The CPU time of all threads for one operation in microseconds, including deferred work and the check
    /// of the answer, but not the generator of a mix.
    pub(super) cpu_us: Option<f64>,
    /// The time in microseconds that the generator of a mix takes to choose an operation and to make its value.
    pub(super) generator_us: Option<f64>,
    /// The throughput per second if the time for the engine's deferred work, such as compaction, is
    /// included.
    pub(super) settled_per_second: Option<f64>,
    /// Write amplification: bytes that the disk wrote per byte of keys and values, including the work
    /// that the engine has deferred.
    pub(super) write_amplification: Option<f64>,
    /// Whether the disk wrote far more than this process, which inflates the write amplification.
    #[serde(default)]
    pub(super) has_foreign_writes: bool,
    /// The mean size of the store during a mix or a replay, with its log, in MB.
    pub(super) space_mb: Option<f64>,
    /// Space amplification: the store's mean size divided by the bytes of the live keys and values,
    /// unless a mix has changed their number.
    pub(super) space_amplification: Option<f64>,
    /// Flushes of the disk per batch, without the work that the engine has deferred.
    pub(super) syncs_per_batch: Option<f64>,
}

impl Rate {
    pub(super) fn leave_out_generator(&mut self, generator_us: f64) {
        self.generator_us = Some(generator_us);
        self.cpu_us = self.cpu_us.map(|all| (all - generator_us).max(0.0));
    }
}

/// The latencies of one kind of operation in a mix. The field names are those of the JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OperationLatency {
    pub(super) name: String,
    pub(super) count: u64,
    pub(super) mean_us: f64,
    pub(super) p50_us: f64,
    pub(super) p95_us: f64,
    pub(super) p99_us: f64,
    pub(super) p999_us: f64,
    pub(super) max_us: f64,
}

/// One measurement of a case, on a new store. The field names are those of the JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct RowResults {
    pub(super) durability: String,
    /// A copy of the description in `engine`, under the field name that older result files use.
    pub(super) library: Option<String>,
    #[serde(default)]
    pub(super) engine: Identity,
    /// The number of writer threads.
    pub(super) threads: usize,
    pub(super) size_loaded: Option<Size>,
    /// The store's size after a pause of `--rest-seconds`.
    pub(super) size_rested: Option<Size>,
    pub(super) size_updated: Option<Size>,
    pub(super) size_compacted: Option<Size>,
    pub(super) size_bulk: Option<Size>,
    /// The name of the engine's operation that was run to reclaim disk space, or `None` if none was run.
    pub(super) compaction: Option<String>,
    pub(super) compaction_seconds: f64,
    /// The average number of CPU cores that other programs kept busy during the trial.
    pub(super) foreign_cores: f64,
    /// A hash of the data that the engine returned in a trace replay, for comparing engines. `None` for
    /// other benchmarks.
    pub(super) digest: Option<u64>,
    /// The maximum milliseconds by which a trace replay fell behind the recorded times. `None` without
    /// `--in-time`.
    pub(super) late_ms: Option<f64>,
    /// The time series of throughput, disk writes and disk usage of each operation mix or trace replay, by
    /// its name.
    #[serde(default)]
    pub(super) timelines: BTreeMap<String, Timeline>,
    /// The latencies of each kind of operation, by the name of the mix.
    #[serde(default)]
    pub(super) operations: BTreeMap<String, Vec<OperationLatency>>,
    #[serde(flatten)]
    pub(super) steps: BTreeMap<String, Rate>,
}

impl RowResults {
    /// Adds a benchmark step with the metrics from its time series, and returns those metrics.
    pub(super) fn add(
        &mut self,
        step: &str,
        timeline: Timeline,
        latencies: &Latencies,
    ) -> &mut Rate {
        let last = timeline.samples.last().copied().unwrap_or_default();
        let rate = Rate {
            count: last.operations,
            seconds: last.seconds,
            per_second: timeline.measured().rate().unwrap_or(0.0),
            latency_us: latencies.percentiles_us(),
            write_amplification: timeline.measured().write_amplification(),
            has_foreign_writes: timeline.disk.has_foreign_writes(latencies.count()),
            space_mb: timeline.measured().mean_space().map(|bytes| bytes / 1e6),
            cpu_us: timeline.measured().cpu_us(),
            ..Rate::default()
        };
        self.timelines.insert(step.into(), timeline);
        self.steps.entry(step.into()).insert_entry(rate).into_mut()
    }
}

/// The results of one trial, with its case and repeat number.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) case: Case,
    pub(super) repeat: usize,
    pub(super) outcome: RowResults,
}

/// All trials of a case. There is at least one.
pub(super) struct Row<'t> {
    pub(super) case: &'t Case,
    pub(super) trials: Vec<&'t Trial>,
}

/// Returns the rows of those `cases` that have a trial.
pub(super) fn rows<'t>(cases: &'t [Case], trials: &'t [Trial]) -> Vec<Row<'t>> {
    let rows = cases.iter().map(|case| {
        let trials = trials.iter().filter(|it| it.case == *case).collect();
        Row { case, trials }
    });
    rows.filter(|row| !row.trials.is_empty()).collect()
}

impl Trial {
    fn rate(&self, step: &str) -> Option<f64> {
        Some(self.outcome.steps.get(step)?.per_second)
    }
}

impl Row<'_> {
    pub(super) fn first(&self) -> &RowResults {
        &self.trials[0].outcome
    }

    /// Returns the median of a metric over the trials, with its confidence interval.
    pub(super) fn estimate(&self, figure: impl Fn(&RowResults) -> Option<f64>) -> Option<Estimate> {
        Estimate::of(self.trials.iter().filter_map(|it| figure(&it.outcome)))
    }

    /// Returns the median over the trials of a metric of one benchmark step.
    pub(super) fn of(&self, step: &str, figure: impl Fn(&Rate) -> Option<f64>) -> Option<Estimate> {
        self.estimate(|outcome| figure(outcome.steps.get(step)?))
    }

    pub(super) fn rate(&self, step: &str) -> Option<Estimate> {
        self.of(step, |rate| Some(rate.per_second))
    }

    /// Returns the kinds of operations in a mix.
    pub(super) fn operations(&self, step: &str) -> Vec<&str> {
        let all = self
            .trials
            .iter()
            .filter_map(|it| it.outcome.operations.get(step));
        all.flatten().map(|it| &it.name[..]).unique().collect()
    }

    /// Returns the median of a figure of one kind of operation in a mix.
    pub(super) fn of_operation(
        &self,
        step: &str,
        name: &str,
        figure: fn(&OperationLatency) -> f64,
    ) -> Option<Estimate> {
        self.estimate(|outcome| {
            let mut all = outcome.operations.get(step)?.iter();
            all.find(|it| it.name == name).map(figure)
        })
    }

    /// Returns the throughput as a multiple of the baseline's, from the trials of the same repeats.
    pub(super) fn ratio(&self, step: &str, baseline: &str, rows: &[Self]) -> Option<Estimate> {
        let is_baseline = |it: &&Self| it.case.row == baseline && it.case.has_load_of(self.case);
        let baseline = rows.iter().find(is_baseline)?;
        let pairs = Vec::from_iter(self.trials.iter().filter_map(|own| {
            let other = baseline.trials.iter().find(|it| it.repeat == own.repeat)?;
            Some([other.rate(step)?, own.rate(step)?])
        }));
        let ratio = (!pairs.is_empty()).then(|| Ratio::of(&pairs, Confidence::Usual))?;
        Some(Estimate {
            median: ratio.mean,
            low: ratio.low,
            high: ratio.high,
            confidence: if pairs.len() > 1 { 0.95 } else { 0.0 },
        })
    }

    /// Returns the fraction of the worker threads' time that was spent generating the operations of
    /// a mix.
    fn generator_share(&self, step: &str) -> Option<f64> {
        let threads = self.case.in_flight as f64;
        let share = self.of(step, |it| {
            Some(it.generator_us? / 1e6 * it.per_second / threads)
        });
        Some(share?.median)
    }

    /// Returns whether the disk was flushed often enough for every batch of every trial to be
    /// durable. Batches that are in flight together may share a flush. Returns `None` if the disk's
    /// flushes were not counted.
    pub(super) fn has_synced(&self) -> Option<bool> {
        let rates = self.trials.iter().flat_map(|it| it.outcome.steps.values());
        let fewest = rates.filter_map(|it| it.syncs_per_batch).reduce(f64::min)?;
        Some(fewest >= 1.0 / self.case.in_flight as f64)
    }
}

/// Returns the warnings about the reliability of these results.
pub(super) fn warnings(rows: &[Row<'_>]) -> Vec<String> {
    let mut warnings = Vec::new();
    for row in rows.iter().unique_by(|row| &row.case.row) {
        let flaws = row.first().engine.warnings.iter();
        warnings.extend(flaws.map(|flaw| format!("{}: {flaw}", row.case.row)));
    }
    for row in rows {
        if row.has_synced() == Some(false) && row.first().durability != NOT_DURABLE {
            warnings.push(format!(
                "{}: too few flushes of the disk, so it does not sync each batch, or it writes \
                 with FUA",
                row.case
            ));
        }
        for step in row.first().steps.keys() {
            if let Some(share) = row
                .generator_share(step)
                .filter(|it| *it > MAX_GENERATOR_SHARE)
            {
                warnings.push(format!(
                    "{}: the generator takes {:.0} % of the time of {step}, so the rate is too low: compare the CPU time",
                    row.case,
                    100.0 * share
                ));
            }
        }
        let steps = row.trials.iter().flat_map(|it| &it.outcome.steps);
        let inflated =
            steps.filter(|(_, it)| it.has_foreign_writes && it.write_amplification.is_some());
        let inflated = inflated.map(|(step, _)| step).unique().join(", ");
        if !inflated.is_empty() {
            warnings.push(format!(
                "{}: other programs or the file system raised the write amplification of {inflated}",
                row.case
            ));
        }
        for (step, timeline) in row.trials.iter().flat_map(|it| &it.outcome.timelines) {
            if let Settling::Unsettled(why) = &timeline.settling {
                warnings.push(format!(
                    "{}: {step} has not settled: {why}; raise --settle",
                    row.case
                ));
            }
        }
    }
    let trials = rows.iter().flat_map(|row| &row.trials);
    let cores = trials.clone().map(|trial| trial.outcome.foreign_cores);
    let busy: Vec<f64> = cores.filter(|cores| *cores > BUSY_CORES).collect();
    if !busy.is_empty() {
        warnings.push(format!(
            "the machine was busy: other programs used {:.1} cores in {} of {} trials",
            median(busy.iter().copied()),
            busy.len(),
            trials.count()
        ));
    }
    let changes = rows.iter().filter_map(|row| match row.trials[..] {
        [first, .., last] => Some((first, last)),
        _ => None,
    });
    let changes = changes.flat_map(|(first, last)| {
        let steps = first.outcome.steps.keys();
        steps.filter_map(|step| Some(last.rate(step)? / first.rate(step)?))
    });
    match Estimate::of(changes).map(|change| change.median) {
        None if std::env::var_os(ONE_OF_REPEATS).is_some() => {}
        None => warnings.push(SINGLE_REPEAT.into()),
        Some(change) if !(1.0 / DRIFT..=DRIFT).contains(&change) => warnings.push(format!(
            "the repeats drift: the last was {change:.2} times as fast as the first"
        )),
        Some(_) => {}
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trials(row: &str, in_flight: usize, syncs: f64, rates: &[f64]) -> Vec<Trial> {
        let trial = |(repeat, per_second): (usize, &f64)| {
            let rate = Rate {
                per_second: *per_second,
                syncs_per_batch: Some(syncs),
                ..Rate::default()
            };
            Trial {
                case: Case {
                    row: row.into(),
                    keys: 1000,
                    in_flight,
                    pipelined: in_flight > 1,
                },
                repeat,
                outcome: RowResults {
                    steps: [("load".into(), rate)].into(),
                    ..RowResults::default()
                },
            }
        };
        rates.iter().enumerate().map(trial).collect()
    }

    fn warnings_of(trials: &[Trial]) -> String {
        warnings(&rows(&[trials[0].case.clone()], trials)).join("\n")
    }

    #[test]
    fn throughput_ratios_pair_trials_with_the_same_load_and_repeat_number() {
        let all = [
            trials("a", 16, 1.0, &[7.0, 7.0, 7.0]),
            trials("a", 1, 1.0, &[10.0, 5.0, 20.0]),
            trials("b", 1, 1.0, &[20.0, 10.0, 40.0]),
        ];
        let cases: Vec<_> = all.iter().map(|trials| trials[0].case.clone()).collect();
        let all = all.concat();
        let rows = rows(&cases, &all);
        let ratio = rows[2].ratio("load", "a", &rows).unwrap();
        assert!(
            [ratio.low, ratio.median, ratio.high]
                .iter()
                .all(|it| (it - 2.0).abs() < 1e-9)
        );
        assert_eq!(rows[0].ratio("load", "b", &rows), None);
    }

    #[test]
    fn results_warn_of_too_few_syncs_throughput_drift_and_cpu_use_by_other_processes() {
        let steady = [100.0, 90.0, 103.0];
        assert_eq!(warnings_of(&trials("a", 1, 1.0, &steady)), "");
        assert_eq!(warnings_of(&trials("a", 16, 0.1, &steady)), "");
        assert!(warnings_of(&trials("a", 1, 0.9, &steady)).contains("too few flushes"));
        assert!(warnings_of(&trials("a", 1, 1.0, &[100.0, 90.0, 80.0])).contains("0.80 times"));
        assert!(warnings_of(&trials("a", 1, 1.0, &[100.0])).contains("single repeat"));
        let mut generated = trials("a", 1, 1.0, &[100.0]);
        generated[0]
            .outcome
            .steps
            .values_mut()
            .for_each(|it| it.leave_out_generator(4000.0));
        assert!(warnings_of(&generated).contains("the generator takes 40 %"));
        let mut disturbed = trials("a", 1, 1.0, &steady);
        disturbed[1].outcome.foreign_cores = 0.8;
        assert!(warnings_of(&disturbed).contains("0.8 cores in 1 of 3 trials"));
    }

    #[test]
    fn foreign_writes_cause_a_warning_only_for_a_step_with_a_write_amplification() {
        for (amplification, warns) in [(Some(9.0), true), (None, false)] {
            let mut trials = trials("a", 1, 1.0, &[100.0, 100.0]);
            for rate in trials[1].outcome.steps.values_mut() {
                rate.has_foreign_writes = true;
                rate.write_amplification = amplification;
            }
            assert_eq!(
                warnings_of(&trials).contains("write amplification of load"),
                warns
            );
        }
    }
}
