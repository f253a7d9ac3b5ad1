//! Node processes: their start, their binary, and the tail of a log.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, kill_process};

pub use rustix::process::Signal;

use crate::error::{Error, Result};
use crate::tuning::EXIT_POLL_INTERVAL;

/// Lines of a failed node's log that go into an error message.
const LOG_TAIL_LINES: usize = 15;

/// Starts a command. Its output is appended to `log`.
pub fn start_logged(command: &mut Command, log: &Path) -> Result<Child> {
    let open = || {
        let output = File::options().create(true).append(true).open(log)?;
        Ok::<_, io::Error>((output.try_clone()?, output))
    };
    let (output, errors) = open().map_err(Error::io("open", log))?;
    let command = command.stdin(Stdio::null()).stdout(output).stderr(errors);
    let program = PathBuf::from(command.get_program());
    command.spawn().map_err(Error::io("start", &program))
}

/// Sends a signal to a child. Does nothing if the process has already exited.
pub fn send_signal(child: &Child, signal: Signal) {
    let _ = kill_process(Pid::from_child(child), signal);
}

/// Waits for a child to exit. Kills it and returns `None` if that takes longer than `limit`.
pub async fn ended(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let started = Instant::now();
    while started.elapsed() < limit {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    let _ = child.kill();
    let _ = child.wait();
    None
}

/// Fails with the tail of the node's log if its process has exited.
pub(crate) fn check_alive(child: &mut Child, name: &str, log: &Path) -> Result<()> {
    match child.try_wait() {
        Ok(Some(status)) => Err(node_failed(name, &format!("exited with {status}"), log)),
        _ => Ok(()),
    }
}

/// Returns an error about a node, with the tail of its log.
pub fn node_failed(name: &str, what: &str, log: &Path) -> Error {
    let tail = log_tail(log);
    let what = format!("{what}; the end of its log ({}):\n{tail}", log.display());
    Error::failed(format!("node {name}"), what)
}

/// Returns the last lines of a log, or an empty string if it cannot be read.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// Returns the path of the node binary: `given`, or else this program's path without `-bench`. A
/// test binary uses `varve` in its parent folder.
pub fn varve_binary(given: Option<&Path>) -> Result<PathBuf> {
    given.map_or_else(|| node_beside(""), |path| Ok(path.to_owned()))
}

/// Returns the path of a node binary in this program's folder. `suffix`, such as `-etcd`, is
/// appended to the binary's name. Fails if the binary is not built.
pub fn node_beside(suffix: &str) -> Result<PathBuf> {
    let own = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
    let name = own.file_name().unwrap_or_default().to_string_lossy();
    let name = name.strip_suffix("-bench").unwrap_or("varve").to_owned() + suffix;
    own.ancestors()
        .skip(1)
        .take(2)
        .map(|folder| folder.join(&name))
        .find(|path| path.is_file())
        .ok_or_else(|| {
            Error::Usage(format!(
                "no `{name}` beside {}: build it with `cargo build --release --workspace --bin \
                 {name}`, or pass --varve{suffix} PATH",
                own.display()
            ))
        })
}
