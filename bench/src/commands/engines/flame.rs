//! Flame graphs of this process: `perf` takes the samples, and the crate inferno draws them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use inferno::collapse::Collapse;
use inferno::collapse::perf::Folder;
use inferno::flamegraph;
use varve_harness::{Error, Result};

/// The sampling frequency of `perf` on each core, in Hz. Each sample copies 16 KiB of stack, so unwinding
/// needs no frame pointers.
const FREQUENCY: &str = "199";

/// Checks that `perf` may profile this process. The error names the remedy.
pub(super) fn check() -> Result<()> {
    record(|| ()).map(drop)
}

/// Runs `work`. With a `file`, writes a flame graph of all threads to it.
pub(super) fn profiled<T>(file: Option<&Path>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let Some(file) = file else {
        return work();
    };
    let (result, samples) = record(work)?;
    let result = result?;
    draw(samples.path(), file).map_err(Error::io("draw", file))?;
    Ok(result)
}

fn record<T>(work: impl FnOnce() -> T) -> Result<(T, tempfile::NamedTempFile)> {
    let unusable = |why: &dyn std::fmt::Display| {
        Error::Usage(format!(
            "--profile cannot run perf: {why}. Install linux-perf (Debian) or perf (Fedora), and \
             run as root or with `sysctl kernel.perf_event_paranoid=1`"
        ))
    };
    // Keep the samples in memory if possible, so that they do not count as writes of the engine.
    let samples = tempfile::NamedTempFile::new_in("/dev/shm");
    let samples = samples.or_else(|_| tempfile::NamedTempFile::new());
    let samples = samples.map_err(|error| unusable(&error))?;
    let mut perf = Command::new("perf")
        .args(["record", "--no-buildid", "--no-buildid-cache"])
        .args(["--call-graph=dwarf,16384", "--freq", FREQUENCY])
        .arg(format!("--pid={}", std::process::id()))
        .arg("--output")
        .arg(samples.path())
        // perf starts this command once it is recording, and exits when the command does.
        .args(["--", "sh", "-c", "echo; exec cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| unusable(&error))?;
    let started = perf.stdout.as_mut().map(|it| it.read_exact(&mut [0]));
    let result = matches!(started, Some(Ok(()))).then(work);
    let ended = perf.wait_with_output().map_err(|error| unusable(&error))?;
    match result {
        Some(result) if ended.status.success() => Ok((result, samples)),
        _ => Err(unusable(&String::from_utf8_lossy(&ended.stderr).trim())),
    }
}

fn draw(samples: &Path, file: &Path) -> io::Result<()> {
    let mut perf = Command::new("perf")
        .args(["script", "--no-inline", "--input"])
        .arg(samples)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let stacks = io::BufReader::new(perf.stdout.take().expect("the output is piped"));
    let mut folded = Vec::new();
    let collapsed = Folder::default().collapse(stacks, &mut folded);
    perf.wait().and(collapsed)?;
    if folded.is_empty() {
        varve_harness::warnings::warn(format!("the step was too short for {}", file.display()));
        return Ok(());
    }
    let mut options = flamegraph::Options::default();
    options.title = file.file_stem().unwrap_or_default().display().to_string();
    options.count_name = "ns".into();
    flamegraph::from_reader(
        &mut options,
        &folded[..],
        io::BufWriter::new(File::create(file)?),
    )
}
