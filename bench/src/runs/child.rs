//! Runs a *part* of a command, such as one trial, in a child process of this program.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use varve_harness::cgroup::{self, Cgroup};
use varve_harness::files::write_json;
use varve_harness::profile::ProfileArgs;
use varve_harness::slow_disk::{DiskModel, Writes};
use varve_harness::{Error, Result};

use crate::output::results;
use crate::tuning::CHILD_POLL_INTERVAL;
use crate::workload::corpus::copies_of_pipes;

/// An environment variable that tells a command that its parent repeats it, and computes the intervals.
pub(crate) const ONE_OF_REPEATS: &str = "VARVE_BENCH_ONE_OF_REPEATS";

/// Returns a command that starts this program.
pub(crate) fn this_program() -> Result<Command> {
    let program = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
    Ok(build_at(&program))
}

/// Returns a command that starts a build of this program.
pub(crate) fn build_at(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.envs(copies_of_pipes());
    command
}

/// Waits for a process to exit. Cancel-safe.
pub(crate) async fn wait(child: &mut Child) -> Result<ExitStatus> {
    let failed = Error::io("wait for", Path::new("a process"));
    loop {
        match child.try_wait().map_err(&failed)? {
            Some(status) => return Ok(status),
            None => tokio::time::sleep(CHILD_POLL_INTERVAL).await,
        }
    }
}

/// A child process that is killed when this value is dropped.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The disk that the process of a part gets, and the flags with which this program gives it its part.
#[derive(Debug, Clone, Args)]
pub(crate) struct PartArgs {
    #[command(flatten)]
    disk: ProfileArgs,
    /// The task that this child process runs: one case of an engine benchmark, or the `load` or `work` phase
    /// of `varve-bench big`.
    #[arg(long, hide = true, requires = "store")]
    part: Option<String>,
    /// The folder of the store that this child process measures. It writes its result to a JSON file beside
    /// the folder.
    #[arg(long, hide = true)]
    store: Option<PathBuf>,
    /// The cgroup that this child process joins to limit its memory.
    #[arg(long, hide = true)]
    group: Option<PathBuf>,
    /// The folder with the input that the parent has prepared for this child process.
    #[arg(long, hide = true, requires = "part")]
    pub(crate) prepared: Option<PathBuf>,
}

impl PartArgs {
    /// Returns the part that this child process runs and the path of its store, or `None` if the
    /// user started the process.
    pub(crate) fn given(&self) -> Option<(&str, &Path)> {
        self.part.as_deref().zip(self.store.as_deref())
    }

    /// Returns the flags of the simulated disk. The round-trip time is left out, because an engine
    /// has no network.
    pub(crate) fn disk(&self) -> ProfileArgs {
        let mut disk = self.disk;
        disk.set_rtt(Duration::ZERO);
        disk
    }

    /// Returns whether this process runs a part under a memory limit.
    pub(crate) fn is_limited(&self) -> bool {
        self.group.is_some()
    }

    /// Limits the memory that this process takes from now on.
    pub(crate) fn limit_memory(&self) -> Result<()> {
        self.group.as_deref().map_or(Ok(()), cgroup::join)
    }
}

/// Writes a child process's result to the file from which [`run_part`] reads it in the parent.
pub(crate) fn leave(store: &Path, result: Value) -> Result<bool> {
    // The result is wrapped in a list, because `write_json` would add the field `origin` to an
    // object.
    write_json(&store.with_extension("json"), &[result]).map(|()| true)
}

/// Runs one part of this command in a child process with the same command line, and returns its
/// result. `name` appears in error messages.
pub(crate) async fn run_part<T: serde::de::DeserializeOwned>(
    args: &PartArgs,
    name: &str,
    part: &str,
    store: &Path,
    cgroup: Option<&Cgroup>,
) -> Result<T> {
    let conditions = args.disk().conditions();
    let reads = cgroup::limit_reads(conditions, store.parent().unwrap_or(store), cgroup)?;
    let program = this_program()?;
    let words = cgroup::command_line(reads.as_slice(), program.get_program().as_ref());
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command.envs(copies_of_pipes());
    command.args(std::env::args_os().skip(1));
    command.args(["--part", part]).arg("--store").arg(store);
    if let Some(cgroup) = cgroup {
        command.arg("--group").arg(cgroup.path());
    }
    if let Some(folder) = &args.prepared {
        command.arg("--prepared").arg(folder);
    }
    // The child gets its own process group, so that Ctrl-C does not kill it and look like a failure
    // of the engine.
    command.process_group(0);
    let disk = DiskModel::new(conditions, Writes::ByFlags).holding_stream_writes(true);
    let start = || {
        command
            .spawn()
            .map_err(Error::io("run", Path::new("this program")))
    };
    let mut child = Running(disk.start(start)?);
    let status = wait(&mut child.0).await?;
    if !status.success() {
        let killed = cgroup.filter(|_| status.code().is_none());
        let advice = killed.map_or("", |_| "; it may need more --memory-mib");
        return Err(Error::failed(name, format!("{status}{advice}")));
    }
    let file = store.with_extension("json");
    serde_json::from_value(results::read(&file)?[0].take()).map_err(Error::io("read", &file))
}
