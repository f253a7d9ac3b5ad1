//! A series of trials: their order, their processes, and the results so far.
//!
//! - Each trial has a new process and a new store, so that none inherits memory or threads.
//! - A repeat measures each case once, and starts with a different case than the previous repeat.

use std::collections::BTreeMap;
use std::path::Path;

use itertools::Itertools;
use serde_json::{Value, json};
use varve_harness::cgroup::{Cgroup, checked_conditions};
use varve_harness::conditions::Testbed;
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::{Machine, commit};
use varve_harness::{Error, Result, warnings};

use super::args::StepArgs;
use super::charts::Charts;
use super::counters::Calibration;
use super::results::{self, Case, Row, RowResults, Trial};
use super::table;
use crate::engines::data::wrong_answer;
use crate::engines::identity::Identity;
use crate::host::size::need_space;
use crate::output::origin;
use crate::output::results::OutputArgs;
use crate::output::statistics::Estimate;
use crate::runs::child::{self, PartArgs};

/// The prefix of the `--part` value for a child process that only opens a store and returns its
/// [`Identity`]. The engine name follows the prefix.
pub(super) const PROBE: &str = "probe ";

/// The end of the description of a run with `--repeats 1`.
pub(crate) const SINGLE_RUN: &str = "One run, without intervals";

/// The disk space that even an empty store may take, for preallocated files.
const SPARE_BYTES: u64 = 256 << 20;

/// The trials that a command asks for.
pub(super) struct SeriesPlan<'a> {
    /// The cases to measure. Cases that are compared with each other are adjacent.
    pub(super) cases: Vec<Case>,
    pub(super) baseline: String,
    pub(super) repeats: u16,
    /// A description of the workload's settings, to print with the results.
    pub(super) settings: String,
    /// The settings that all trials of a file of results share.
    pub(super) parameters: Value,
    /// An estimate of the disk space that the largest store needs, in bytes. Free space is checked against
    /// it first.
    pub(super) most_bytes: u64,
    pub(super) memory_mib: Option<u32>,
    pub(super) dir: Option<&'a Path>,
    pub(super) resume: bool,
    pub(super) step: &'a StepArgs,
    pub(super) output: &'a OutputArgs,
    pub(super) child: &'a PartArgs,
}

impl SeriesPlan<'_> {
    /// Measures all trials and prints the results. At a wrong answer or Ctrl-C, prints the results so far
    /// and fails.
    pub(super) async fn run(mut self) -> Result<bool> {
        let base = temporary_folder("varve-engines-", self.dir)?;
        need_space(base.path(), self.most_bytes.saturating_add(SPARE_BYTES))?;
        let disk = checked_conditions(self.child.disk(), base.path())?;
        if let Some(folder) = &self.output.plots {
            std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
        }
        self.step.prepare(self.output)?;
        self.parameters["settle_ms"] = json!(self.step.settle.map(|it| it.as_millis() as u64));
        self.parameters["disk"] = json!(disk);
        let args = &self;
        let engines = unless_interrupted(identify(args, base.path())).await?;
        let mut series = EngineTrials {
            args,
            trials: resumed(args, &engines, base.path())?,
            engines,
            machine: Machine::describe(Some(base.path())).under(disk),
            calibration: Calibration::measure(base.path())?,
        };
        println!("{}; commit {}", series.machine, commit());
        println!("{}", args.description());
        let measured = unless_interrupted(series.measure(base.path())).await;
        series.print();
        if measured.is_err() {
            let kept = args
                .output
                .json
                .as_deref()
                .and_then(crate::output::results::replaceable);
            let advice = match kept {
                Some(file) => format!("{} has them, and --resume goes on", file.display()),
                None => "with --json FILE, --resume can go on after an interruption".into(),
            };
            let done = series.trials.len();
            let total = series.total();
            println!(
                "INCOMPLETE: {done} of {total} trials, so the intervals are less sure; {advice}"
            );
        }
        if let Some(folder) = &args.output.plots {
            let rows = results::rows(&args.cases, &series.trials);
            let mut caption = format!(
                "{}{} {}; commit {}.",
                args.description(),
                table::versions(&Vec::from_iter(&rows)),
                series.machine,
                commit()
            );
            if measured.is_err() {
                caption += " The run is incomplete.";
            }
            let warnings = series.warnings(&rows);
            Charts {
                folder,
                caption,
                warnings,
            }
            .save(&rows)?;
        }
        if let Some(folder) = args.step.flame_folder(args.output) {
            println!("{} has the flame graphs", folder.display());
        }
        measured.map(|()| true)
    }

    /// Returns a description of the workload and of the confidence intervals.
    fn description(&self) -> String {
        let settings = &self.settings;
        let settle = self
            .step
            .settle
            .map(|most| format!(" Each step runs until it has settled, at most {most:?}."));
        let memory = self
            .memory_mib
            .map(|mib| format!(" {mib} MiB of memory, page cache included."));
        let figures = match Estimate::of((0..self.repeats).map(f64::from)) {
            Some(it) if self.repeats > 1 => format!(
                "Medians of {} repeats with {:.0} % confidence intervals",
                self.repeats,
                it.confidence * 100.0
            ),
            _ => SINGLE_RUN.into(),
        };
        format!(
            "{settings}{}{} {figures}.",
            settle.unwrap_or_default(),
            memory.unwrap_or_default()
        )
    }
}

/// The trials of one run.
struct EngineTrials<'a> {
    args: &'a SeriesPlan<'a>,
    trials: Vec<Trial>,
    /// The version, settings and file hashes of each row's engine at the start of the run.
    engines: BTreeMap<String, Identity>,
    machine: Testbed,
    calibration: Calibration,
}

impl EngineTrials<'_> {
    fn total(&self) -> usize {
        self.args.cases.len() * usize::from(self.args.repeats)
    }

    /// Runs the missing trials, and saves the results after each.
    async fn measure(&mut self, base: &Path) -> Result<()> {
        self.save()?;
        let count = self.args.cases.len();
        let repeats = usize::from(self.args.repeats);
        for position in 0..self.total() {
            let repeat = position / count;
            let first = repeat * count.div_ceil(repeats);
            let case = self.args.cases[(first + position) % count].clone();
            let is_done = |trial: &Trial| trial.repeat == repeat && trial.case == case;
            if self.trials.iter().any(is_done) {
                continue;
            }
            let mut outcome = run_trial(self.args, &case, base).await?;
            if let Some(file) = outcome.engine.changed_file(&self.engines[&case.row]) {
                let what = format!("{file} has changed during the run; start it again");
                return Err(Error::failed(&case.row, what));
            }
            outcome.library = Some(outcome.engine.description.clone());
            // Drop the figures from a disk counter that undercounted the calibration write.
            for rate in outcome.steps.values_mut() {
                rate.write_amplification
                    .take_if(|_| self.calibration.bytes < 1.0);
                rate.syncs_per_batch
                    .take_if(|_| self.calibration.syncs < 1.0);
            }
            self.compare_answers(&case, &outcome)?;
            let line = table::line(&outcome);
            let progress = format!("{}/{} {case}: {line}", position + 1, self.total());
            self.trials.push(Trial {
                case,
                repeat,
                outcome,
            });
            self.save()?;
            eprintln!("{progress}");
        }
        Ok(())
    }

    /// Fails if the engine returned different data in a replay than in an earlier trial.
    fn compare_answers(&self, case: &Case, outcome: &RowResults) -> Result<()> {
        match self
            .trials
            .iter()
            .find(|it| it.outcome.digest != outcome.digest)
        {
            Some(other) => Err(wrong_answer(format!(
                "{} has read other keys or values than {}; `varve-bench conformance` finds the fault",
                case.row, other.case.row
            ))),
            None => Ok(()),
        }
    }

    fn warnings(&self, rows: &[Row<'_>]) -> Vec<String> {
        let mut warnings = warnings::so_far();
        warnings.extend(self.calibration.warnings());
        if cfg!(debug_assertions) {
            warnings.push("this is a debug build: use --release".into());
        }
        warnings.extend(results::warnings(rows));
        warnings
    }

    fn print(&self) {
        let rows = results::rows(&self.args.cases, &self.trials);
        let engines = rows
            .iter()
            .map(|row| (&row.case.row, &row.first().engine.description));
        for (name, description) in engines.unique() {
            println!("{name}: {description}");
        }
        let Calibration { bytes, syncs } = self.calibration;
        println!(
            "for a known write, the disk counted {bytes:.2} x the bytes and {syncs:.2} x the syncs"
        );
        table::print(&rows, &self.args.baseline);
        warnings::print(&self.warnings(&rows));
    }

    fn save(&self) -> Result<()> {
        let Some(file) = &self.args.output.json else {
            return Ok(());
        };
        let rows = results::rows(&self.args.cases, &self.trials);
        let baseline = &self.args.baseline;
        let summaries = |pipelined: bool| {
            let chosen = rows.iter().filter(|row| row.case.pipelined == pipelined);
            chosen
                .map(|row| summary(row, baseline, &rows))
                .collect::<Value>()
        };
        let document = json!({
            "machine": self.machine,
            "commit": commit(),
            "parameters": self.args.parameters,
            "description": self.args.description(),
            "calibration": self.calibration,
            "baseline": baseline,
            "warnings": self.warnings(&rows),
            "rows": summaries(false),
            "pipelined": summaries(true),
            "trials": self.trials,
        });
        crate::output::results::replace(file, document, self.trials.len() == self.total()).map(drop)
    }
}

/// Returns the JSON summary of a benchmark case: the median and confidence interval of each
/// throughput, and its ratio to the baseline engine.
fn summary(row: &Row<'_>, baseline: &str, rows: &[Row<'_>]) -> Value {
    let mut summary = json!(row.case);
    summary["version"] = json!(row.first().engine.version);
    for (step, _) in table::STEPS {
        summary[step] = json!(row.rate(step).map(|rate| json!({
            "per_second": rate.median,
            "low": rate.low,
            "high": rate.high,
            "confidence": rate.confidence,
            "cpu_us": row.of(step, |it| it.cpu_us).map(|it| it.median),
            "write_amplification": row.of(step, |it| it.write_amplification),
            "space_amplification": row.of(step, |it| it.space_amplification),
            "ratio": row.ratio(step, baseline, rows),
        })));
    }
    summary
}

/// Returns the trials that `--resume` reuses. Fails if they do not belong to this run.
fn resumed(
    args: &SeriesPlan<'_>,
    engines: &BTreeMap<String, Identity>,
    folder: &Path,
) -> Result<Vec<Trial>> {
    let Some(file) = args
        .output
        .json
        .as_ref()
        .filter(|it| args.resume && it.exists())
    else {
        return Ok(Vec::new());
    };
    let mut old = crate::output::results::read(file)?;
    let trials: Vec<Trial> =
        serde_json::from_value(old["trials"].take()).map_err(Error::io("resume", file))?;
    let mut differences = origin::differences(&old, folder);
    if old["parameters"] != args.parameters {
        differences.push(format!("the settings were {}", old["parameters"]));
    }
    let is_wanted = |it: &Trial| args.cases.contains(&it.case) && it.repeat < args.repeats.into();
    if let Some(other) = trials.iter().find(|trial| !is_wanted(trial)) {
        differences.push(format!(
            "it also has repeat {} of {}",
            other.repeat + 1,
            other.case
        ));
    }
    let changed = trials
        .iter()
        .filter_map(|it| it.outcome.engine.changed_file(engines.get(&it.case.row)?));
    differences.extend(changed.unique().map(|file| format!("{file} has changed")));
    if differences.is_empty() {
        Ok(trials)
    } else {
        Err(Error::Usage(format!(
            "cannot resume {}: {}. Use the same command and build, or another file",
            file.display(),
            differences.join("; ")
        )))
    }
}

/// Opens each engine in a process of its own. So a wrong library or setting fails before any trial, and two
/// builds of a library can be compared.
async fn identify(args: &SeriesPlan<'_>, base: &Path) -> Result<BTreeMap<String, Identity>> {
    let mut engines = BTreeMap::new();
    for row in args.cases.iter().map(|case| &case.row).unique() {
        let folder = temporary_folder("probe-", Some(base))?;
        let store = folder.path().join("store");
        let part = format!("{PROBE}{row}");
        engines.insert(
            row.clone(),
            child::run_part(args.child, row, &part, &store, None).await?,
        );
    }
    Ok(engines)
}

/// Runs a trial in a process of its own. Leaves neither the process nor its files behind.
async fn run_trial(args: &SeriesPlan<'_>, case: &Case, base: &Path) -> Result<RowResults> {
    let folder = temporary_folder("trial-", Some(base))?;
    let limit = args.memory_mib.map(|mib| u64::from(mib) << 20);
    let cgroup = limit.map(Cgroup::make).transpose()?;
    let part = json!(case).to_string();
    let store = folder.path().join("store");
    child::run_part(
        args.child,
        &case.to_string(),
        &part,
        &store,
        cgroup.as_ref(),
    )
    .await
}
