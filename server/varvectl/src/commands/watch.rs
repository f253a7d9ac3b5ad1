//! `watch`, also in interactive mode.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use tokio::sync::mpsc;
use varve_client::{ClientError, Watch};
use varve_types::{ApiError, Event};

use super::watch_args::{EnvKeys, WatchOp};
use crate::arguments::WatchArgs;
use crate::failure::{CtlError, CtlResult, EXIT_ERROR, EXIT_INTERRUPTED, failed};
use crate::go_format::quote;
use crate::output::{note, say, to_stdout};
use crate::printer::{Printer, WatchNews};
use crate::settings::Settings;
use crate::words;

pub(super) async fn run(args: WatchArgs, settings: &Settings) -> CtlResult {
    let env = EnvKeys::read().map_err(CtlError::bad_args)?;
    if args.interactive {
        return interactive(settings, &env).await;
    }
    let separator = std::env::args_os().any(|word| word == "--");
    let op = WatchOp::new(args.target, separator, &env).map_err(CtlError::bad_args)?;
    let client = settings.client()?;
    let printer = settings.printer()?;
    report(client.watch(&op.request()), printer, op.command).await?;
    Err(CtlError::new(
        EXIT_INTERRUPTED,
        "watch is canceled by the server",
    ))
}

/// Reads watches from standard input, one per line. All of them use one connection.
async fn interactive(settings: &Settings, env: &EnvKeys) -> CtlResult {
    let client = settings.client()?;
    let printer = settings.printer()?;
    let mut lines = standard_input();
    // If a watch cannot continue, because its command failed or standard output is closed, the
    // program exits.
    let (fatal, mut failures) = mpsc::unbounded_channel();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failures.recv() => return Err(failure),
        };
        let line = line.ok_or_else(|| read_error("EOF"))?.map_err(read_error)?;
        let mut words = words::split(&line)?.into_iter();
        match words.next().as_deref().map(OsStrExt::as_bytes) {
            None => note!("Invalid command: {line} (watch and progress supported)"),
            Some(b"watch") => {
                if words.len() == 0 && env.key.is_none() {
                    note!("Invalid command {line} (command type or key is not provided)");
                    continue;
                }
                let op = WatchOp::from_words(words.collect(), env).map_err(CtlError::bad_args)?;
                let watch = client.watch(&op.request());
                let fatal = fatal.clone();
                tokio::spawn(async move {
                    if let Err(failure) = report(watch, printer, op.command).await {
                        // Fails only if the program is already exiting.
                        drop(fatal.send(failure));
                    }
                });
                // Yield, so that the new task opens its watch before the next line is read.
                tokio::task::yield_now().await;
            }
            Some(b"progress") => say!("progress notify: {}", client.watch_progress().await?)?,
            Some(_) => note!("Invalid command {line} (only support watch)"),
        }
    }
}

fn read_error(reason: impl Display) -> CtlError {
    CtlError::invalid_input(format!("Error reading watch request line: {reason}"))
}

/// Reads lines from standard input on a separate thread.
fn standard_input() -> mpsc::Receiver<std::io::Result<String>> {
    let (lines, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        while let Some(line) = crate::stdin::line().transpose() {
            if lines.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Prints updates and runs the command for each event until the watch is canceled.
async fn report(mut watch: Watch, printer: Printer, command: Vec<OsString>) -> CtlResult {
    while let Some(news) = watch.next().await {
        let update = match news {
            Ok(update) => update,
            Err(error) if error.api() == Some(ApiError::AuthFailed) => return Err(error.into()),
            Err(error) => return report_end(&watch, &error, printer),
        };
        if update.events.is_empty() {
            say!("progress notify: {}", update.header.revision)?;
        }
        to_stdout(&printer.watch(&WatchNews {
            header: update.header,
            events: &update.events,
            canceled: false,
            compact_revision: 0,
        })?)?;
        if !command.is_empty() {
            for event in update.events {
                let command = command.clone();
                let revision = update.header.revision;
                let ran = tokio::task::spawn_blocking(move || execute(&command, revision, &event));
                ran.await.map_err(failed)??;
            }
        }
    }
    Ok(())
}

fn report_end(watch: &Watch, error: &ClientError, printer: Printer) -> CtlResult {
    note!("watch was canceled ({error})");
    let mut header = watch.last_header();
    header.revision = 0;
    to_stdout(&printer.watch(&WatchNews {
        header,
        events: &[],
        canceled: true,
        compact_revision: error.compact_revision().unwrap_or(0),
    })?)
}

fn execute(command: &[OsString], revision: i64, event: &Event) -> CtlResult {
    let Some((program, args)) = command.split_first() else {
        return Ok(());
    };
    let kind = quote(event.kind.name().as_bytes());
    let status = Command::new(program)
        .args(args)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", kind)
        .env("ETCD_WATCH_KEY", quote(&event.kv.key))
        .env("ETCD_WATCH_VALUE", quote(&event.kv.value))
        .status();
    let reason = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => describe(status),
        Err(error) => cannot_start(program, &error),
    };
    let words: Vec<_> = command
        .iter()
        .map(|word| quote(OsStr::as_bytes(word)))
        .collect();
    note!("command [{}] error ({reason})", words.join(" "));
    Err(CtlError::silent(EXIT_ERROR))
}

/// Returns the error text that Go prints for a program that cannot be started.
pub(super) fn cannot_start(program: &OsStr, error: &std::io::Error) -> String {
    let on_path = !program.as_bytes().contains(&b'/');
    if on_path && error.kind() == std::io::ErrorKind::NotFound {
        let program = quote(program.as_bytes());
        return format!("exec: {program}: executable file not found in $PATH");
    }
    let reason = error.to_string().to_lowercase();
    let reason = reason.split(" (os error").next().unwrap_or_default();
    format!("fork/exec {}: {reason}", program.to_string_lossy())
}

/// Formats an exit status as Go does.
fn describe(status: ExitStatus) -> String {
    let signal = match (status.code(), status.signal()) {
        (Some(code), _) => return format!("exit status {code}"),
        (None, Some(signal)) => signal,
        (None, None) => return status.to_string(),
    };
    match signal {
        1 => "signal: hangup".to_owned(),
        2 => "signal: interrupt".to_owned(),
        3 => "signal: quit".to_owned(),
        6 => "signal: aborted".to_owned(),
        9 => "signal: killed".to_owned(),
        11 => "signal: segmentation fault".to_owned(),
        13 => "signal: broken pipe".to_owned(),
        15 => "signal: terminated".to_owned(),
        other => format!("signal: signal {other}"),
    }
}
