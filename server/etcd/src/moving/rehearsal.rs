//! Rehearses the node's startup in a separate process, which has etcd's flags, user and view of the
//! file system. The process prints one line for each finding.

use std::ffi::OsString;
use std::process::Command;

use varve::config::{self, Called, Config, Invocation};
use varve::lifecycle::rehearsal::{self, Findings};
use varve_migrate::in_place::EtcdDir;
use varve_types::counted;

use super::arguments::{HostArgs, OWN_PROGRAM, RehearsalArgs, flag};
use super::error::{Result, refuse};
use super::process::{Process, file_id};
use super::quota::Quota;

const PROBLEM: &str = "problem: ";
const NOTE: &str = "note: ";
pub(super) const HOW_TO_CHANGE: &str =
    "Restart etcd with other flags, or name Varve's after `move copy --`";

/// Runs the rehearsal process, and returns its findings.
pub(super) fn start(args: &RehearsalArgs) -> Result<Findings> {
    let mut flags = vec![flag("v2v3-keys", args.v2v3_keys.to_string())];
    flags.extend(args.engine.iter().map(|it| flag("engine", it)));
    flags.extend(args.own_url.iter().map(|it| flag("own-url", it)));
    flags.extend(args.other_url.iter().map(|it| flag("other-url", it)));
    let said = output_of("rehearse", &args.host, &flags)?;
    let of_kind = |kind| {
        let lines = said.lines().filter_map(|line| line.strip_prefix(kind));
        lines.map(str::to_owned).collect()
    };
    Ok(Findings {
        problems: of_kind(PROBLEM),
        notes: of_kind(NOTE),
    })
}

/// Returns the quota that Varve will have, or `None` if its settings are unknown.
pub(super) fn quota(host: &HostArgs) -> Result<Option<Quota>> {
    Ok(output_of("quota", host, &[])?.trim().parse().ok())
}

/// Runs a hidden command of `move` in a process of its own, and returns its output.
fn output_of(name: &str, host: &HostArgs, flags: &[OsString]) -> Result<String> {
    let dir = host.dir();
    let mut command = Command::new(OWN_PROGRAM);
    command.args(["move", name]).args(flags);
    command.arg(flag("data-dir", std::path::absolute(&dir.path)?));
    if let Some(path) = dir.wal_dir {
        command.arg(flag("wal-dir", std::path::absolute(path)?));
    }
    let output = command.arg("--").args(&host.flags).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        refuse!(
            "the rehearsal of Varve's start has failed ({}): {}",
            output.status,
            said.trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs the main function of the process that reports the quota.
pub(super) fn print_quota(host: &HostArgs) -> Result<()> {
    if let Some(config) = settings(&host.dir(), &host.flags, &mut Findings::default())? {
        println!("{}", Quota::of(&config));
    }
    Ok(())
}

/// Runs the main function of the rehearsal process.
pub(super) fn run(args: &RehearsalArgs) -> Result<()> {
    let mut found = Findings::default();
    rehearse(args, &mut found)?;
    for (kind, texts) in [(NOTE, found.notes), (PROBLEM, found.problems)] {
        for text in texts {
            println!("{kind}{}", text.replace('\n', " "));
        }
    }
    Ok(())
}

fn rehearse(args: &RehearsalArgs, found: &mut Findings) -> Result<()> {
    let dir = args.host.dir();
    let files = files_of(&dir);
    let Some(config) = settings(&dir, &args.host.flags, found)? else {
        return Ok(());
    };
    found.notes.extend_from_slice(&config.warnings);
    if args.v2v3_keys > 0 && rehearsal::names_v2_prefix(&config) {
        found.problems.push(format!(
            "the v2 API has {} under --experimental-enable-v2v3, in a layout that Varve's /v2 does not read: \
             save them through /v2, restart etcd without that flag, and write them again after the move",
            counted(args.v2v3_keys, "key")
        ));
    }
    let engine = config.engine.name();
    if let Some(wanted) = args.engine.as_ref().filter(|it| *it != engine) {
        let why =
            format!("the flags name engine {engine}, and the copy {wanted}: give both the same");
        found.problems.push(why);
    }
    let named = EtcdDir {
        path: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
    };
    if files_of(&named) != files {
        let why = "with these flags and etcd's user, Varve would not find etcd's files: give the move and the \
                   flags the same --data-dir and --wal-dir";
        found.problems.push(why.to_owned());
        return Ok(());
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let of_start = runtime.block_on(rehearsal::run(&config, &args.own_url, &args.other_url));
    found.problems.extend(of_start.problems);
    found.notes.extend(of_start.notes);
    Ok(())
}

fn files_of(dir: &EtcdDir) -> [Option<(u64, u64)>; 2] {
    [file_id(&dir.database()), file_id(&dir.log_dir())]
}

/// Enters etcd's environment, and reads the settings there. `given` replaces etcd's flags if it
/// names a data directory or a config file. Otherwise it is added to them.
fn settings(dir: &EtcdDir, given: &[String], found: &mut Findings) -> Result<Option<Config>> {
    let mut flags = Vec::new();
    let mut variables = Vec::new();
    let is_addition = !given.iter().any(|it| names_files(it));
    if let Some(etcd) = Process::with_file(&dir.database()) {
        if is_addition {
            flags.extend(etcd.command_line()?.into_iter().skip(1));
            variables = etcd.variables()?;
        }
        if !etcd.imitate()? {
            let why = "the start is tried outside of etcd's container or sandbox, which only root may enter";
            found.notes.push(why.to_owned());
        }
    } else if given.is_empty() {
        let why = "the start is not tried, because etcd's process is not visible: give its flags after --";
        found.notes.push(why.to_owned());
        found
            .problems
            .extend(dir.try_takeover().err().map(|it| it.to_string()));
        return Ok(None);
    } else if is_addition {
        flags.push(format!("--data-dir={}", dir.path.display()));
        flags.extend(
            dir.wal_dir
                .iter()
                .map(|it| format!("--wal-dir={}", it.display())),
        );
    }
    flags.extend_from_slice(given);
    let why = match config::load_as(Called::Etcd, &flags, variables.into_iter()) {
        Ok(Invocation::Run(config)) => return Ok(Some(*config)),
        Ok(Invocation::Print(_)) => "they start no node".to_owned(),
        Err(error) => error.to_string(),
    };
    let problem = format!("Varve refuses the flags: {why}. {HOW_TO_CHANGE}");
    found.problems.push(problem);
    Ok(None)
}

fn names_files(flag: &str) -> bool {
    let name = flag.split('=').next().unwrap_or_default();
    name.starts_with('-') && ["data-dir", "config-file"].contains(&name.trim_start_matches('-'))
}
