//! The command `report`: runs the standard suite and writes one page with plots.
//!
//! Each step is a command of this program that a reader can repeat. The page has the results of all
//! steps as JSON, and draws its plots from them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use varve_engine::backend;
use varve_harness::files::temporary_folder;
use varve_harness::machine::{Machine, commit};
use varve_harness::{Error, Result};

use crate::cli::TargetKind;
use crate::engines;
use crate::peers;

/// The page. Its marker is replaced by the results.
const PAGE: &str = include_str!("page.html");
const MARKER: &str = "__RESULTS__";

/// Arguments of `report`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReportArgs {
    /// Measure for four minutes instead of twenty-five, with fewer keys and wider margins.
    #[arg(long)]
    pub(crate) quick: bool,
    /// The page to write.
    #[arg(long, value_name = "FILE", default_value = "varve-report.html")]
    pub(crate) output: PathBuf,
    /// Folder for temporary files, on the disk to measure [default: the system's].
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
}

/// A command of this program, and how long it takes.
struct Step {
    /// The section of the page that shows its results.
    section: &'static str,
    arguments: Vec<String>,
    seconds: f64,
}

impl Step {
    fn new(section: &'static str, seconds: f64, arguments: &str) -> Self {
        let arguments = arguments.split_whitespace().map(str::to_owned).collect();
        Self {
            section,
            arguments,
            seconds,
        }
    }
}

/// Returns the engines of the node that keep their data on disk. This program may have others.
fn node_engines() -> Vec<&'static str> {
    let node = peers::binary(TargetKind::Varve, None);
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

/// Returns the steps of the suite. Peers take part if they are installed.
fn steps(quick: bool) -> Vec<Step> {
    let (seconds, keys, factor) = match quick {
        true => (1.5, 20_000, 2.0),
        false => (10.0, 100_000, 1.4),
    };
    let peers = TargetKind::value_variants().iter().copied();
    let is_there = |peer: &TargetKind| peers::binary(*peer, None).is_ok();
    let peers = peers.filter(|peer| *peer != TargetKind::VarveEtcd);
    let systems: Vec<TargetKind> = peers.filter(is_there).collect();
    let mut steps = Vec::new();
    if is_there(&TargetKind::Etcd) && is_there(&TargetKind::VarveEtcd) {
        let arguments = format!("kubernetes --keys {keys} --duration {seconds}s");
        steps.push(Step::new("kubernetes", seconds * 20.0 + 40.0, &arguments));
    }
    for nodes in [1, 3] {
        for system in &systems {
            if nodes > 1 && !(system.speaks_etcd() || !quick && *system != TargetKind::Redis) {
                continue;
            }
            let name = system.name();
            let common = format!("load --target {name} --spawn {nodes} --keys {keys} --no-verify");
            let (most, rates) = (seconds * 2.0 + 4.0, seconds * 8.0 + 4.0);
            let op = "--op put,get";
            steps.push(Step::new(
                "systems",
                most,
                &format!("{common} {op} --duration {seconds}s --warmup 500ms"),
            ));
            let is_swept = !quick || nodes == 1 && system.speaks_etcd();
            if is_swept {
                let sweep =
                    format!("--op put --sweep {factor} --duration {seconds}s --warmup 200ms");
                steps.push(Step::new("rates", rates, &format!("{common} {sweep}")));
            }
        }
    }
    let ycsb = "--op ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f --value-size 1000";
    for system in systems.iter().filter(|system| system.speaks_etcd()) {
        let name = system.name();
        let arguments = format!(
            "load --target {name} --spawn 1 --keys {keys} --no-verify {ycsb} --duration {seconds}s \
             --warmup 500ms"
        );
        steps.push(Step::new("ycsb", seconds * 6.0 + 10.0, &arguments));
    }
    // With one engine, this would repeat the step of the whole system.
    let engines = node_engines();
    for engine in engines.iter().filter(|_| engines.len() > 1) {
        let arguments = format!(
            "load --spawn 1 --varve-arg=--engine={engine} --keys {keys} --no-verify --op put,get \
             --duration {seconds}s --warmup 500ms"
        );
        steps.push(Step::new("nodes", seconds * 2.0 + 4.0, &arguments));
    }
    let sizes: &[u32] = match quick {
        true => &[1_000, 30_000, 300_000],
        false => &[1_000, 10_000, 100_000, 1_000_000, 10_000_000],
    };
    for size in sizes {
        let fill = f64::from(*size) / 80_000.0;
        let arguments = format!(
            "load --spawn 1 --keys {size} --prefill --no-verify --op put,get --duration {seconds}s"
        );
        steps.push(Step::new("sizes", seconds * 2.0 + 4.0 + fill, &arguments));
    }
    steps.push(interference(quick, is_there(&TargetKind::Etcd)));
    let (keys, rest) = match quick {
        true => (50_000, 0),
        false => (1_000_000, 5),
    };
    let each = f64::from(keys) / 30_000.0 + f64::from(rest) + 2.0;
    let arguments = format!(
        "engines --keys {keys} --scans {} --rounds 1 --rest-seconds {rest} --touch-mib 256 \
         --repeats 3 --in-flight 1 --step-time 2s",
        keys / 10
    );
    let engines = engines::stores::names().len() as f64;
    steps.push(Step::new("engines", each * engines * 2.0, &arguments));
    steps
}

fn interference(quick: bool, has_etcd: bool) -> Step {
    let (seconds, flags) = match quick {
        true => (15.0, "--keys 50000 --before 1s --jobs snapshot,delete"),
        false => (180.0, "--keys 500000"),
    };
    let (seconds, systems) = match has_etcd {
        true => (seconds * 2.0, "etcd varve"),
        false => (seconds, "varve"),
    };
    Step::new(
        "interference",
        seconds,
        &format!("interference {systems} {flags}"),
    )
}

/// Runs the suite and writes the page. Returns whether all steps succeeded.
pub(crate) fn run(args: &ReportArgs) -> Result<bool> {
    let folder = temporary_folder("varve-report-", args.dir.as_deref())?;
    let steps = steps(args.quick);
    let total: f64 = steps.iter().map(|step| step.seconds).sum();
    eprintln!(
        "{} steps, about {:.0} min",
        steps.len(),
        (total / 60.0).ceil()
    );
    let bar = ProgressBar::new(total as u64);
    let style = ProgressStyle::with_template("{wide_bar} {msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let started = Instant::now();
    let (mut results, mut done, mut is_right) = (Vec::new(), 0.0, true);
    for (index, step) in steps.iter().enumerate() {
        // The estimate learns from the steps so far.
        let pace = match done > 0.0 {
            true => started.elapsed().as_secs_f64() / done,
            false => 1.0,
        };
        let left = Duration::from_secs_f64((total - done) * pace);
        let command = step.arguments.join(" ");
        let progress = format!("{}/{}, {} s left", index + 1, steps.len(), left.as_secs());
        match bar.is_hidden() {
            true => eprintln!("{progress}: {command}"),
            false => bar.set_message(progress),
        }
        let (outcome, error) = match measure(step, folder.path()) {
            Ok(outcome) => (outcome, None),
            Err(error) => {
                bar.suspend(|| eprintln!("varve-bench {command}: {error}"));
                is_right = false;
                (Value::Null, Some(error.to_string()))
            }
        };
        results.push(json!({
            "section": step.section,
            "command": format!("varve-bench {command}"),
            "result": outcome,
            "error": error,
        }));
        done += step.seconds;
        bar.set_position(done as u64);
    }
    bar.finish_and_clear();
    let all = json!({
        "machine": Machine::describe(Some(folder.path())),
        "commit": commit(),
        "quick": args.quick,
        "minutes": started.elapsed().as_secs_f64() / 60.0,
        "steps": results,
    });
    // A script's text ends at the first `</script`, and `<!--` has a meaning too.
    let text = all.to_string().replace('<', "\\u003c");
    let page = PAGE.replace(MARKER, &text);
    std::fs::write(&args.output, page).map_err(Error::io("write", &args.output))?;
    println!("{}", args.output.display());
    Ok(is_right)
}

/// Runs a step and returns the document that it writes.
fn measure(step: &Step, folder: &Path) -> Result<Value> {
    let program = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
    let file = folder.join("result.json");
    let mut command = Command::new(&program);
    command.args(&step.arguments);
    command.arg("--json").arg(&file).arg("--dir").arg(folder);
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(Error::io("start", &program))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let last = errors.lines().last().unwrap_or("no message").to_owned();
        return Err(Error::failed(step.section, last));
    }
    let text = std::fs::read_to_string(&file).map_err(Error::io("read", &file))?;
    serde_json::from_str(&text).map_err(|error| Error::failed(step.section, error))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_step_is_a_valid_command() {
        for quick in [true, false] {
            for step in steps(quick) {
                let arguments = std::iter::once("varve-bench".to_owned()).chain(step.arguments);
                let parsed = Cli::try_parse_from(arguments);
                assert!(parsed.is_ok(), "{}", parsed.unwrap_err());
            }
        }
        assert_eq!(PAGE.matches(MARKER).count(), 1);
    }
}
