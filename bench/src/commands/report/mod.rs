//! The command `report`: runs the standard suite and writes one page with plots.
//!
//! Each step is a command of this program that a reader can repeat. The results are saved after each
//! step, and [`page`] draws them.

mod page;
mod summary;
mod warnings;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;
use std::time::Instant;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use varve_engine::backend;
use varve_harness::conditions::{Conditions, Testbed};
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::interrupted;
use varve_harness::machine::{Machine, commit};
use varve_harness::process::{Signal, ended, send_signal, start_logged};
use varve_harness::profile::ProfileArgs;
use varve_harness::{Error, Result};
use xxhash_rust::xxh3::xxh3_64;

use crate::drivers::system::TargetKind;
use crate::engines::stores;
use crate::host::file_hash::hash_of;
use crate::output::figures::{list, number};
use crate::output::results::{OutputArgs, ResultFile};
use crate::runs::child;
use crate::tuning::STEP_STOP_TIMEOUT;
use crate::usage::{ERROR_PREFIX, require};

/// Arguments of `report`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReportArgs {
    /// Measure for five minutes instead of thirty, with fewer keys and wider margins.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Measure each throughput of a node this many times, in interleaved runs. Error bars then span the
    /// repeats.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) repeats: u8,
    /// Skip the benchmarks that an earlier run with the same --output has finished, and keep their results.
    #[arg(long)]
    pub(crate) resume: bool,
    /// The page to write. Its plots and results go into the folder NAME-files beside it.
    #[arg(long, value_name = "FILE", default_value = "varve-report.html")]
    pub(crate) output: PathBuf,
    /// Folder for temporary files, on the disk to measure [default: the system's].
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// Limit the memory of each node and engine, with its page cache. Needs root.
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u32>,
    #[command(flatten)]
    profile: ProfileArgs,
    #[command(flatten)]
    copies: OutputArgs,
}

/// One step of the report's suite: a `varve-bench` command, and its estimated duration.
#[derive(Clone)]
struct SuiteStep {
    /// The section of the page that shows the step's results.
    section: &'static str,
    arguments: Vec<String>,
    seconds: f64,
}

impl SuiteStep {
    fn new(section: &'static str, seconds: f64, arguments: &str) -> Self {
        let arguments = arguments.split_whitespace().map(str::to_owned).collect();
        Self {
            section,
            arguments,
            seconds,
        }
    }

    fn command(&self) -> String {
        format!("varve-bench {}", self.arguments.join(" "))
    }

    /// Returns a name for the step that stays the same when the report is resumed.
    fn hash(&self) -> String {
        format!("{:08x}", xxh3_64(self.command().as_bytes()) as u32)
    }
}

/// Returns the node's storage engines that keep their data on disk. The benchmark itself may
/// support more engines.
fn node_engines() -> Vec<&'static str> {
    let node = TargetKind::Varve.installed();
    let Ok(Ok(help)) = node.map(|node| Command::new(node).arg("--help").output()) else {
        return Vec::new();
    };
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    let words: Vec<&str> = help
        .split(|letter: char| !letter.is_alphanumeric())
        .collect();
    let mut engines = backend::names();
    engines.retain(|name| *name != "memory" && words.contains(name));
    engines
}

/// Returns the steps of the suite. Third-party systems take part if they are installed and support
/// the simulated conditions.
fn steps(quick: bool, rounds: u8, conditions: Conditions) -> Vec<SuiteStep> {
    let seconds = if quick { 1.5 } else { 10.0 };
    let keys = if quick { 20_000 } else { 100_000 };
    let factor = if quick { 2.0 } else { 1.4 };
    let peers = TargetKind::ALL.iter().copied();
    let is_there = |peer: &TargetKind| peer.installed().is_ok();
    let peers = peers.filter(|peer| *peer != TargetKind::VarveEtcd);
    let systems: Vec<TargetKind> = peers.filter(is_there).collect();
    let mut steps = Vec::new();
    if is_there(&TargetKind::Etcd) && is_there(&TargetKind::VarveEtcd) {
        let arguments = format!(
            "kubernetes --nodes 3 --values objects --keys {} --duration {seconds}s",
            keys.min(30_000)
        );
        steps.push(SuiteStep::new(
            "kubernetes",
            seconds * 20.0 + 40.0,
            &arguments,
        ));
    }
    let mut load = |section, time: f64, keys: u32, flags: String| {
        let arguments = format!("load {flags} --keys {keys} --no-verify --duration {seconds}s");
        steps.push(SuiteStep::new(section, time, &arguments));
    };
    let both = "--op put,get --warmup 500ms";
    let time = seconds * 2.0 + 4.0;
    for nodes in [1, 3] {
        let can_run = |it: TargetKind| {
            it.can_run(nodes) && it.check_rtt(nodes, conditions.profile.rtt).is_ok()
        };
        let takes_part =
            |it: &&TargetKind| nodes == 1 || it.speaks_etcd() || !quick && can_run(**it);
        for system in systems.iter().filter(takes_part) {
            let cluster = format!("{} --nodes {nodes}", system.name());
            load("systems", time, keys, format!("{cluster} {both}"));
            if !quick || nodes == 1 && system.speaks_etcd() {
                let sweep = format!("{cluster} --op put --sweep {factor} --warmup 200ms");
                load("rates", seconds * 10.0 + 6.0, keys, sweep);
            }
        }
    }
    let ycsb = "--op ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f --value-size 1000";
    for system in systems.iter().filter(|system| system.speaks_etcd()) {
        let flags = format!("{} --nodes 1 {ycsb} --warmup 500ms", system.name());
        load("ycsb", seconds * 6.0 + 10.0, keys, flags);
    }
    // With only one engine, this step would duplicate the benchmark of the whole system.
    let engines = node_engines();
    for engine in engines.iter().filter(|_| engines.len() > 1) {
        let flags = format!("--nodes 1 --varve-arg=--engine={engine} {both}");
        load("nodes", time, keys, flags);
    }
    let sizes: &[u32] = if quick {
        &[1_000, 30_000, 300_000]
    } else {
        &[1_000, 10_000, 100_000, 1_000_000, 10_000_000]
    };
    for size in sizes {
        let flags = "--nodes 1 --prefill --op put,get".into();
        load("sizes", time + f64::from(*size) / 80_000.0, *size, flags);
    }
    let is_repeated = |step: &&SuiteStep| !["kubernetes", "rates"].contains(&step.section);
    let round: Vec<SuiteStep> = steps.iter().filter(is_repeated).cloned().collect();
    steps.extend((1..rounds).flat_map(|_| round.clone()));
    steps.push(interference(quick, is_there(&TargetKind::Etcd)));
    steps.push(storage_engines(quick));
    steps.extend(amplification(quick));
    if !conditions.is_native() {
        for step in &mut steps {
            step.arguments.extend(conditions.flags());
        }
    }
    steps
}

fn storage_engines(quick: bool) -> SuiteStep {
    let (keys, rest) = if quick { (50_000, 0) } else { (1_000_000, 5) };
    let each = f64::from(keys) / 30_000.0 + f64::from(rest) + 2.0;
    let arguments = format!(
        "engines --keys {keys} --scans {} --rounds 1 --rest-seconds {rest} --touch-mib 256 \
         --repeats 3 --in-flight 1 --duration 2s",
        keys / 10
    );
    let engines = stores::names().len() as f64;
    SuiteStep::new("engines", each * engines * 2.0, &arguments)
}

/// Returns the steps that measure the write and space amplification of updates, with random and with real values.
fn amplification(quick: bool) -> [SuiteStep; 2] {
    let (seconds, scale) = if quick { (2, 1) } else { (20, 10) };
    let mut engines = stores::names();
    // Skip the engines that write no files, keep old revisions, or duplicate another engine.
    engines.retain(|name| !["memory", "varve", "lmdb-nosync"].contains(&&**name));
    let time = f64::from(seconds * 2) * engines.len() as f64;
    let engines = engines.join(" ");
    [("1000", 100_000), ("objects", 25_000)].map(|(values, keys)| {
        let arguments = format!(
            "engines {engines} --op put --values {values} --keys {} --duration {seconds}s --repeats 1 --touch-mib 0",
            keys * scale
        );
        SuiteStep::new("amplification", time, &arguments)
    })
}

fn interference(quick: bool, has_etcd: bool) -> SuiteStep {
    let (seconds, flags) = if quick {
        (15.0, "--keys 50000 --before 1s --jobs snapshot,delete")
    } else {
        (180.0, "--keys 500000")
    };
    let (seconds, systems) = if has_etcd {
        (seconds * 2.0, "etcd varve")
    } else {
        (seconds, "varve")
    };
    SuiteStep::new(
        "interference",
        seconds,
        &format!("interference {systems} {flags}"),
    )
}

/// Returns the hashes of this program, of the installed systems, and of the libraries that the user has chosen.
fn program_hashes() -> Value {
    let systems = TargetKind::ALL.iter().filter_map(|it| it.installed().ok());
    let variables = ["ROCKSDB_LIBRARY", "WIREDTIGER_LIBRARY"].into_iter();
    let libraries = variables.filter_map(std::env::var_os).map(Into::into);
    let files = systems.chain(std::env::current_exe()).chain(libraries);
    let named = files.filter_map(|it| {
        Some((
            it.file_name()?.display().to_string(),
            hash_of(it.to_str()?)?,
        ))
    });
    named.collect()
}

/// Returns `new`, the still empty results of this run, with the successful steps of the earlier run
/// at `path` added. Fails if the runs differ in machine, build or settings.
fn resume(path: &Path, new: &Value) -> Result<Value> {
    let refuse = |why: String| {
        let path = path.display();
        Error::Usage(format!(
            "cannot resume from {path}: {why}. Start without --resume"
        ))
    };
    let old = crate::output::results::read(path).map_err(|error| refuse(error.to_string()))?;
    for field in ["machine", "commit", "quick", "memory_mib", "programs"] {
        if old[field] != new[field] {
            return Err(refuse(format!(
                "its {field} is {}, not {}",
                old[field], new[field]
            )));
        }
    }
    let finished = list(&old["steps"])
        .iter()
        .filter(|it| it["result"].is_object());
    let mut all = new.clone();
    all["steps"] = finished.cloned().collect();
    all["minutes"] = old["minutes"].clone();
    Ok(all)
}

/// Removes the steps that already have results from an earlier run, one step per result.
fn skip_finished(steps: &mut Vec<SuiteStep>, results: &[Value]) {
    for result in results {
        if let Some(index) = steps
            .iter()
            .position(|it| result["command"] == it.command())
        {
            steps.remove(index);
        }
    }
}

/// Describes the machine and the network and disk profile that the flags select. Fails if the
/// machine cannot simulate that profile.
fn machine(args: &ReportArgs) -> Result<Testbed> {
    let folder = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let conditions = varve_harness::cgroup::checked_conditions(args.profile, &folder)?;
    if !conditions.profile.rtt.is_zero() {
        eprintln!("--rtt acts only on three nodes of etcd and Varve; other systems run alone");
    }
    Ok(Machine::describe(Some(&folder)).under(conditions))
}

/// Runs the suite and writes the page. Returns whether all steps succeeded.
pub(crate) async fn run(args: &ReportArgs) -> Result<bool> {
    let rule = "no `varve` beside this program: build it with `cargo build --release`";
    require(TargetKind::Varve.installed().is_ok(), rule)?;
    let mut interrupt = pin!(interrupted());
    let name = args.output.file_stem().unwrap_or_default().display();
    let files = args.output.with_file_name(format!("{name}-files"));
    let path = files.join("results.json");
    let mut all = json!({
        "machine": machine(args)?,
        "commit": commit(),
        "quick": args.quick,
        "programs": program_hashes(),
        "memory_mib": args.memory_mib,
        "minutes": 0.0,
        "steps": [],
    });
    if args.resume {
        all = resume(&path, &all)?;
    }
    std::fs::create_dir_all(&files).map_err(Error::io("create", &files))?;
    let mut file = ResultFile::with_advice(Some(&path), "Add --resume to go on");
    let mut copy = ResultFile::new(args.copies.json.as_deref());
    let mut steps = steps(args.quick, args.repeats, args.profile.conditions());
    let mut results = list(&all["steps"]).to_vec();
    if let Some(mib) = args.memory_mib {
        for step in &mut steps {
            step.arguments.push(format!("--memory-mib={mib}"));
        }
    }
    skip_finished(&mut steps, &results);
    let total: f64 = steps.iter().map(|step| step.seconds).sum();
    let bar = announce(steps.len(), total);
    let started = Instant::now();
    let earlier = number(&all["minutes"]);
    let mut done = 0.0;
    for (index, step) in steps.iter().enumerate() {
        // Adjust the estimate by the speed of the steps so far.
        let pace = if done > 0.0 {
            started.elapsed().as_secs_f64() / done
        } else {
            1.0
        };
        let left = (total - done) * pace;
        let command = step.command();
        let progress = format!("{}/{}, {left:.0} s left", index + 1, steps.len());
        if bar.is_hidden() {
            eprintln!("{progress}: {command}");
        } else {
            bar.set_message(progress);
        }
        let folder = temporary_folder("varve-report-", args.dir.as_deref())?;
        let log = files.join(format!("step-{}.log", step.hash()));
        let (outcome, error) = match measure(step, folder.path(), &log, &mut interrupt).await {
            Ok(outcome) => (outcome, None),
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            Err(error) => {
                bar.suspend(|| eprintln!("{command}: {error}"));
                (Value::Null, Some(error.to_string()))
            }
        };
        results.push(json!({
            "section": step.section,
            "command": command,
            "result": outcome,
            "error": error,
        }));
        all["steps"] = json!(results);
        all["minutes"] = json!(earlier + started.elapsed().as_secs_f64() / 60.0);
        file.save(all.clone())?;
        copy.save(all.clone())?;
        done += step.seconds;
        bar.set_position(done as u64);
    }
    bar.finish_and_clear();
    page::write(&all, &args.output, &files, args.copies.plots.as_deref())?;
    varve_harness::warnings::print(&warnings::of(&results));
    println!("\n{}\n", summary::results(&results).join("\n"));
    println!("{}", args.output.display());
    let is_right = results.iter().all(|step| step["error"].is_null());
    if is_right {
        copy.finish(all.clone())?;
        file.finish(all)?;
    }
    Ok(is_right)
}

/// Says how long the steps will take, and returns their progress bar, which counts seconds.
fn announce(steps: usize, seconds: f64) -> ProgressBar {
    let minutes = (seconds / 60.0).ceil().abs();
    eprintln!("{steps} steps, about {minutes:.0} min");
    let bar = ProgressBar::new(seconds as u64);
    let style = ProgressStyle::with_template("{wide_bar} {msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Runs a step and returns the document that it writes. At `interrupt` it stops the step. If the step
/// fails, its output is added to the file `kept_log`.
async fn measure(
    step: &SuiteStep,
    folder: &Path,
    kept_log: &Path,
    interrupt: impl Future<Output = ()>,
) -> Result<Value> {
    let file = folder.join("result.json");
    let log = folder.join("step.log");
    let mut command = child::this_program()?;
    command.args(&step.arguments);
    command.arg("--json").arg(&file).arg("--dir").arg(folder);
    let mut child = start_logged(&mut command, &log)?;
    let status = tokio::select! {
        biased;
        () = interrupt => {
            send_signal(&child, Signal::TERM);
            ended(&mut child, STEP_STOP_TIMEOUT).await;
            return Err(Error::Interrupted);
        }
        status = child::wait(&mut child) => status?,
    };
    if !status.success() {
        let output = std::fs::read(&log).map_err(Error::io("read", &log))?;
        let kept = File::options().create(true).append(true).open(kept_log);
        kept.and_then(|mut it| it.write_all(&output))
            .map_err(Error::io("write", kept_log))?;
        let reason = reason_in(&String::from_utf8_lossy(&output));
        let reason = reason.unwrap_or_else(|| status.to_string());
        let what = format!("{reason} (the whole output is in {})", kept_log.display());
        return Err(Error::failed(step.section, what));
    }
    crate::output::results::read(&file)
}

/// Returns the reason that a failed command gives at the end of its output. It may have several
/// lines, such as the end of a node's log.
fn reason_in(output: &str) -> Option<String> {
    let lines = Vec::from_iter(output.lines());
    let first = lines.iter().rposition(|it| it.starts_with(ERROR_PREFIX))?;
    Some(lines[first..].join("\n")[ERROR_PREFIX.len()..].to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use varve_harness::profile::Profile;

    use super::*;
    use crate::cli::BenchCli;

    #[test]
    fn every_step_of_the_report_suite_is_a_valid_command_line() {
        for (quick, profile) in
            itertools::iproduct!([true, false], [Profile::default(), Profile::CLOUD])
        {
            for step in steps(quick, 1, profile.into()) {
                let parsed = BenchCli::try_parse_from(step.command().split(' '));
                assert!(parsed.is_ok(), "{}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn the_reason_of_a_failed_step_is_its_last_error_with_all_lines() {
        let output = "put: 5 ops/s\nvarve-bench: the results so far are in a.json\n\
            varve-bench: node n1: exited; the end of its log:\nno space\n";
        let reason = "node n1: exited; the end of its log:\nno space";
        assert_eq!(reason_in(output).as_deref(), Some(reason));
        assert_eq!(reason_in("put: 5 ops/s\n"), None);
    }

    #[test]
    fn a_report_does_not_resume_with_another_network_or_disk_profile() {
        let results = |profile| json!({"machine": Machine::describe(None).with(profile)});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            json!({"machine": Machine::describe(None)}).to_string(),
        )
        .unwrap();
        assert!(resume(file.path(), &results(Profile::default())).is_ok());
        let refused = resume(file.path(), &results(Profile::CLOUD)).unwrap_err();
        assert!(refused.to_string().contains("syncs of 2 ms"), "{refused}");
    }

    #[test]
    fn a_resumed_report_repeats_only_failed_and_missing_steps() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let done = json!({"command": "varve-bench a", "result": {}});
        let failed = json!({"command": "varve-bench b", "result": null});
        let old = json!({"commit": "1", "steps": [done, failed]});
        std::fs::write(&file, old.to_string()).unwrap();
        let all = resume(file.path(), &json!({"commit": "1"})).unwrap();
        let mut steps = ["a", "b", "a"]
            .map(|it| SuiteStep::new("", 0.0, it))
            .to_vec();
        skip_finished(&mut steps, list(&all["steps"]));
        assert!(steps.iter().map(|step| &step.arguments[0]).eq(["b", "a"]));
        let refused = resume(file.path(), &json!({"commit": "2"})).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("its commit is \"1\", not \"2\"")
        );
    }
}
