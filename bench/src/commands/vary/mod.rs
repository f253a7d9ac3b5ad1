//! The flag `--vary`: runs a command for each combination of the values of some settings, and plots the
//! results against the first setting.
//!
//! Each run is a process with the same command line and the settings of its [point](plan). With
//! repeats, the points take turns, so that a change of the machine's speed affects all of them and
//! shows in their intervals.

mod curves;
mod observations;
mod plan;
mod scale;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{ArgAction, ArgMatches, FromArgMatches};
use serde_json::{Value, json};
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::{Error, Result};

use self::curves::Curves;
pub(crate) use self::plan::Plan;
use self::plan::Variation;
use crate::output::figures;
use crate::output::results::{self, OutputArgs, ResultFile};
use crate::runs::child::{self, Running};

/// The subcommands that have `--vary`.
pub(crate) const COMMANDS: [&str; 4] = ["load", "compare", "engines", "replay"];
/// The folder to which the plots are written if `--plots` is not given.
const PLOTS: &str = "varve-plots";

/// Returns the flag `--vary`.
pub(crate) fn flag() -> clap::Arg {
    let help = "Run the command for each value of a flag (batch=10,100), a property (skew=0.5,0.99), a node's \
        flag (varve:wal-group-kib=4,64), an engine's setting (btree:gc_pace=3,12) or the folder of the programs \
        (build=old,new), and plot the results against it, into --plots or varve-plots. \
        Each further --vary gives a curve for each of its values";
    clap::Arg::new("vary")
        .long("vary")
        .value_name("NAME=LIST")
        .help(help)
        .action(ArgAction::Append)
        .allow_hyphen_values(true)
        .value_parser(Variation::from_str)
}

/// The runs of a command with `--vary`.
pub(crate) struct Experiment {
    pub(crate) plan: Plan,
    output: OutputArgs,
    resumes: bool,
}

/// The results of one run.
struct Outcome {
    /// The index of its point in the plan.
    point: usize,
    /// The JSON that the run has written.
    document: Value,
}

impl Experiment {
    /// Returns the experiment that this process's command line asks for, if any. Fails if `command`
    /// lacks a varied setting.
    pub(crate) fn of(command: &clap::Command, given: &ArgMatches) -> Result<Option<Self>> {
        let Ok(Some(variations)) = given.try_get_many::<Variation>("vary") else {
            return Ok(None);
        };
        let words = std::env::args_os().skip(1);
        let words = Vec::from_iter(words.map(|it| it.to_string_lossy().into_owned()));
        let repeats = given.try_get_one::<u16>("repeats").ok().flatten();
        let repeats = repeats.copied().unwrap_or(1);
        Ok(Some(Self {
            resumes: words.iter().any(|it| it == "--resume"),
            plan: Plan::new(variations.cloned().collect(), command, words, repeats)?,
            output: OutputArgs::from_arg_matches(given).unwrap_or_else(|error| error.exit()),
        }))
    }

    /// Executes the runs, and publishes the finished ones, even after a failure or Ctrl-C.
    pub(crate) async fn run(&self) -> Result<bool> {
        let plots = self.output.plots.clone().unwrap_or_else(|| PLOTS.into());
        std::fs::create_dir_all(&plots).map_err(Error::io("create", &plots))?;
        let mut outcomes = Vec::new();
        let measured = self.measure(&plots, &mut outcomes).await;
        Curves::of(&self.plan, &outcomes, measured.is_ok()).publish(&plots)?;
        measured.map(|()| true)
    }

    async fn measure(&self, plots: &Path, outcomes: &mut Vec<Outcome>) -> Result<()> {
        let temporary = temporary_folder("varve-vary-", None)?;
        let json = self.output.json.as_deref();
        let base = json
            .and_then(results::replaceable)
            .unwrap_or_else(|| temporary.path().join("run"));
        let mut file = ResultFile::with_advice(json, "`engines` and `replay` go on with --resume");
        for (repeat, point) in self.plan.turns() {
            file.save(self.document(outcomes))?;
            let document = self.measure_point(point, repeat, &base, plots).await?;
            outcomes.push(Outcome { point, document });
        }
        file.finish(self.document(outcomes))
    }

    /// Runs one repeat of a point, and returns its JSON. That file lies beside `base`.
    async fn measure_point(
        &self,
        point: usize,
        repeat: usize,
        base: &Path,
        plots: &Path,
    ) -> Result<Value> {
        let mut label = self.plan.label(point, 0);
        let mut command = match &self.plan.points[point].program {
            Some(program) => child::build_at(program),
            None => child::this_program()?,
        };
        if self.plan.repeats > 1 {
            label += &format!(",repeat={}", repeat + 1);
            command.env(child::ONE_OF_REPEATS, "1");
        }
        println!("\n## {label}\n");
        let file_name = label.trim_start_matches(['.', '/']).replace('/', "_");
        let part: PathBuf = base.with_extension(format!("{file_name}.json"));
        command.args(&self.plan.points[point].line);
        command.args(self.resumes.then_some("--resume"));
        command.arg("--json").arg(&part);
        command.arg("--plots").arg(plots.join(file_name));
        if !self.resumes {
            // A run that fails early must not be explained by the file of an earlier experiment.
            let _ = std::fs::remove_file(&part);
        }
        let status = finish(&mut command).await?;
        if !status.success() {
            let document = results::read(&part).unwrap_or_default();
            let reasons = figures::list(&document["failures"]);
            let reason = reasons.first().map_or("see above", figures::text);
            return Err(Error::failed(label, format!("{status}: {reason}")));
        }
        let mut document = results::read(&part)?;
        document["point"] = self.plan.settings(point).collect();
        document["repeat"] = json!(repeat);
        Ok(document)
    }

    fn document(&self, outcomes: &[Outcome]) -> Value {
        let first = &self.plan.variations[0];
        json!({
            "machine": outcomes.first().map(|it| &it.document["machine"]),
            "varied": first.name,
            "values": first.values,
            "results": Vec::from_iter(outcomes.iter().map(|it| &it.document)),
        })
    }
}

/// Runs a command to completion. Forwards an interrupt, and lets the command clean up.
async fn finish(command: &mut std::process::Command) -> Result<std::process::ExitStatus> {
    let spawned = command.spawn();
    let mut running = Running(spawned.map_err(Error::io("run", Path::new(command.get_program())))?);
    let status = unless_interrupted(child::wait(&mut running.0)).await;
    if let Err(Error::Interrupted) = status {
        let pid = rustix::process::Pid::from_child(&running.0);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::INT);
        child::wait(&mut running.0).await?;
    }
    status
}
