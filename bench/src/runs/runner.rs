//! The shared driver of every command that measures nodes. It starts their clusters, writes each
//! result to the file of `--json` at once, saves the plots, and warns about noise. The terminal,
//! the file and each plot get all warnings, also after an interrupt.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use varve_harness::cgroup::checked_conditions;
use varve_harness::conditions::Conditions;
use varve_harness::machine::{Machine, commit};
use varve_harness::{Error, Result, warnings};

use crate::drivers::system::Program;
use crate::host::noise::{BUSY_CORES, Neighbours};
use crate::output::figures;
use crate::output::results::{OutputArgs, ResultFile};
use crate::output::summary::{self, Run};
use crate::output::table::Table;
use crate::output::yardstick;
use crate::plot::Plot;
use crate::runs::cluster::{Cluster, SpawnArgs};
use crate::runs::flame::Profiler;
use crate::usage::ERROR_PREFIX;
use crate::workload::shape::LoadShape;

/// Threshold of a rate's 95 % margin of error, in percent, above which it gets a warning.
const NOISY_PERCENT: f64 = 10.0;
/// Threshold of the share of its time in which a thread of the generator ran, above which the generator
/// may have limited the throughput.
const SATURATED_PERCENT: f64 = 90.0;

pub(crate) struct Runner {
    /// The options with which the benchmark starts its next cluster.
    pub(crate) spawn: SpawnArgs,
    /// The content of the JSON file of results. A command may add fields.
    pub(crate) document: Value,
    /// The correctness violations and missed goals so far.
    failures: Vec<String>,
    pub(crate) plots: Option<PathBuf>,
    /// The folder for flame graphs of the nodes, if they are wanted.
    pub(crate) profiles: Option<PathBuf>,
    file: ResultFile,
    /// A meter of the CPU time that unrelated processes use during the benchmark. `None` for an externally
    /// started cluster, whose nodes would count as unrelated.
    neighbours: Option<Neighbours>,
    /// Whether the runner has started a single-node cluster. Used to warn that `--rtt` has no effect on one.
    has_run_alone: Cell<bool>,
    conditions: Conditions,
    pub(crate) warnings: Vec<String>,
    /// The plots so far with the names of their files. They are saved again once all warnings are known.
    saved_plots: RefCell<Vec<(String, Plot)>>,
    /// Whether there are results to which the warnings have not been added yet.
    has_open_results: bool,
}

impl Runner {
    /// Begins a command, and prints a description of the machine. `spawn` is `None` for an
    /// externally started cluster.
    pub(crate) fn new(spawn: Option<&SpawnArgs>, to: &OutputArgs, flags: Value) -> Result<Self> {
        if let Some(folder) = &to.plots {
            std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
        }
        let data = spawn.map(|it| it.dir.clone().unwrap_or_else(std::env::temp_dir));
        let conditions = match spawn.zip(data.as_deref()) {
            Some((spawn, folder)) => checked_conditions(spawn.profile, folder)?,
            None => Conditions::default(),
        };
        let machine = Machine::describe(data.as_deref()).under(conditions);
        println!("{machine}; commit {}", commit());
        let document = summary::document(&machine, flags, &[(); 0]);
        let mut file = ResultFile::new(to.json.as_deref());
        // The results of an earlier run must not pass for those of a command that fails.
        file.save(document.clone())?;
        Ok(Self {
            spawn: spawn.cloned().unwrap_or_default(),
            document,
            failures: Vec::new(),
            plots: to.plots.clone(),
            profiles: None,
            file,
            neighbours: spawn.map(|_| Neighbours::watch()),
            has_run_alone: Cell::new(false),
            conditions,
            warnings: Vec::new(),
            saved_plots: RefCell::default(),
            has_open_results: false,
        })
    }

    /// Begins a command that is configured by load flags, and prints descriptions of the machine
    /// and the load.
    pub(crate) fn of_load(
        spawn: Option<&SpawnArgs>,
        to: &OutputArgs,
        shape: &LoadShape,
        nodes: usize,
    ) -> Result<Self> {
        let mut runner = Self::new(spawn, to, summary::parameters(shape))?;
        runner.document["parameters"]["nodes"] = json!(nodes);
        summary::print_shape(shape);
        runner.warn_of_late_compaction(shape, shape.duration);
        Ok(runner)
    }

    /// Warns if a measurement of `duration` ends before its first compaction.
    pub(crate) fn warn_of_late_compaction(&mut self, shape: &LoadShape, duration: Duration) {
        let length = shape.warmup + duration;
        let is_timed = shape.properties.common().operations.is_none();
        if is_timed && shape.compact_every.is_some_and(|every| every >= length) {
            self.warnings.push(format!(
                "no compaction runs, because each load ends after {length:?}: lower --compact-every"
            ));
        }
    }

    /// Starts a cluster. It must be dropped before [`Self::finish`].
    pub(crate) fn start<'a>(
        &'a self,
        program: &'a Program,
        nodes: usize,
    ) -> LocalBoxFuture<'a, Result<Cluster>> {
        self.has_run_alone.update(|has| has || nodes == 1);
        Box::pin(Cluster::start(program, nodes, &self.spawn))
    }

    /// Begins the flame graph `name` of a cluster that this command has started, if it is wanted.
    pub(crate) fn profile(
        &self,
        cluster: Option<&Cluster>,
        name: &str,
    ) -> Result<Option<Profiler>> {
        let start = |(folder, cluster): (&PathBuf, &Cluster)| {
            Profiler::start(&cluster.pids(), &folder.join(format!("flame-{name}.svg")))
        };
        self.profiles.as_ref().zip(cluster).map(start).transpose()
    }

    /// Makes the command fail at its end, for this reason.
    pub(crate) fn fail(&mut self, reason: String) {
        if !self.failures.contains(&reason) {
            self.failures.push(reason);
            self.document["failures"] = json!(self.failures);
        }
    }

    /// Fails the command at its end unless the answers of `subject` were right.
    pub(crate) fn check_answers(&mut self, subject: &str, are_right: bool) {
        if !are_right {
            self.fail(format!("{subject} gave wrong answers or lost writes"));
        }
    }

    /// Appends a result to the array `list` of the JSON document, and saves the document.
    pub(crate) fn keep(&mut self, list: &str, result: Value) -> Result<()> {
        match &mut self.document[list] {
            Value::Array(results) => results.push(result),
            none => *none = json!([result]),
        }
        self.has_open_results = true;
        self.document["warnings"] = json!(self.all_warnings());
        self.file.save(self.document.clone())
    }

    /// Returns the warnings of this process, and then those about the results.
    fn all_warnings(&self) -> Vec<String> {
        [warnings::so_far(), self.warnings.clone()].concat()
    }

    /// Saves a run of the load generator in the results.
    pub(crate) fn keep_run(&mut self, run: &Run) -> Result<()> {
        if run.margin_percent > NOISY_PERCENT && run.keeps_up {
            self.warnings.push(format!(
                "{} {}, {} clients: the rate is uncertain by {:.0} %: raise --duration",
                run.target, run.op, run.clients, run.margin_percent
            ));
        }
        if run.costs.generator_busy_percent > SATURATED_PERCENT {
            self.warnings.push(format!(
                "{}: the load generator was saturated, so the system may be faster: raise --threads, \
                 or generate the load on other hosts",
                run.label()
            ));
        }
        self.keep("runs", json!(run))
    }

    /// Replaces the runs that were saved last by these, which have been verified since.
    pub(crate) fn update_runs(&mut self, runs: &[Run]) {
        if runs.iter().any(|run| run.yardstick.is_some()) {
            self.document["etcd_documented_writes_per_sec"] = json!(yardstick::WRITES_PER_SEC);
        }
        let saved = self.document["runs"].as_array_mut().into_iter().flatten();
        for (saved, run) in saved.rev().zip(runs.iter().rev()) {
            *saved = json!(run);
        }
    }

    /// Describes the machine for a plot.
    pub(crate) fn caption(&self) -> String {
        figures::machine(&self.document["machine"])
    }

    /// Saves a plot, unless it is empty or plots are disabled. The file name is made of the words
    /// of `name`.
    pub(crate) fn plot(&self, name: &str, plot: &Plot) -> Result<()> {
        let name = name.replace('/', " per ");
        let words = name.split(|letter: char| !letter.is_alphanumeric());
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        let Some(folder) = self.plots.as_ref().filter(|_| !plot.is_empty()) else {
            return Ok(());
        };
        let name = words.join("-");
        plot.save(folder, &name)?;
        self.saved_plots.borrow_mut().push((name, plot.clone()));
        Ok(())
    }

    /// Prints a table, and plots each of its figures.
    pub(crate) fn publish(&self, table: &Table) -> Result<()> {
        table.print();
        let mut plots = table.plots(&self.caption()).into_iter();
        plots.try_for_each(|(name, plot)| self.plot(name, &plot))
    }

    /// Prints the warnings and the reasons of a failure, and completes the file. Returns whether
    /// the command has succeeded.
    pub(crate) fn finish(mut self) -> Result<bool> {
        self.publish_warnings()?;
        let is_sound = self.failures.is_empty();
        self.document["sound"] = json!(is_sound);
        self.file.finish(self.document.take())?;
        if !is_sound {
            eprintln!("{ERROR_PREFIX}{}", self.failures.join("; "));
        }
        Ok(is_sound)
    }

    /// Adds the warnings about the whole run, such as a busy machine. Prints all warnings, and writes
    /// them into the JSON results and the plots.
    fn publish_warnings(&mut self) -> Result<()> {
        self.has_open_results = false;
        let cores = self.neighbours.as_ref().map_or(0.0, Neighbours::cores);
        if cores > BUSY_CORES {
            let busy = format!("the machine was busy: other programs used {cores:.1} cores");
            self.warnings.push(busy);
        }
        if !self.conditions.is_native() {
            println!("\nAll figures are with {}.", self.conditions);
        }
        if self.has_run_alone.get() && !self.conditions.profile.rtt.is_zero() {
            let idle = "--rtt has no effect on a single node: it delays only data between members";
            self.warnings.push(idle.into());
        }
        let all = self.all_warnings();
        warnings::print(&all);
        self.document["warnings"] = json!(all);
        if let Some(folder) = self.plots.as_ref().filter(|_| !all.is_empty()) {
            for (name, mut plot) in self.saved_plots.take() {
                plot.add_warnings(&all);
                plot.save(folder, &name)?;
            }
        }
        Ok(())
    }
}

impl Drop for Runner {
    /// Adds the warnings to the results of a command that has failed or was interrupted.
    fn drop(&mut self) {
        if self.has_open_results {
            // Ignore a failure here, because the command is already reporting another error.
            let _ = self.publish_warnings();
            let _ = self.file.save(self.document.take());
        }
    }
}
