//! Flame graphs of this process or of nodes: `perf` takes the samples, and the crate inferno draws them.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use inferno::collapse::Collapse;
use inferno::collapse::perf::Folder;
use inferno::flamegraph;
use itertools::Itertools;
use tempfile::NamedTempFile;
use varve_harness::{Error, Result};

/// The sampling frequency of `perf` on each core, in Hz. Each sample copies 16 KiB of stack, so unwinding
/// needs no frame pointers.
const FREQUENCY: &str = "199";

/// The folder of the flame graphs if `--plots` is not given.
const PROFILES: &str = "varve-profiles";

/// Returns the folder for flame graphs, given that of the plots.
pub(crate) fn folder(plots: Option<&Path>) -> &Path {
    plots.unwrap_or(Path::new(PROFILES))
}

/// Checks that `perf` may take samples, and creates and returns the [`folder`]. The error names the
/// remedy.
pub(crate) fn prepare(plots: Option<&Path>) -> Result<PathBuf> {
    let folder = folder(plots);
    Profiler::start(&[std::process::id()], folder)?.stop()?;
    std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
    Ok(folder.to_owned())
}

/// Runs `work`. With a `file`, writes a flame graph of all threads to it.
pub(crate) fn profiled<T>(file: Option<&Path>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = |file| Profiler::start(&[std::process::id()], file);
    let profiler = file.map(start).transpose()?;
    let result = work()?;
    profiler.map(Profiler::draw).transpose()?;
    Ok(result)
}

/// A running `perf`. If this is dropped, its input closes, and it exits.
pub(crate) struct Profiler {
    perf: Child,
    samples: NamedTempFile,
    /// The file of the flame graph.
    file: PathBuf,
}

impl Profiler {
    /// Returns once `perf` takes samples of all threads of these processes.
    pub(crate) fn start(pids: &[u32], file: &Path) -> Result<Self> {
        // Keep the samples in memory if possible, so that they do not count as writes of the engine.
        let samples = NamedTempFile::new_in("/dev/shm").or_else(|_| NamedTempFile::new());
        let samples = samples.map_err(unusable)?;
        let mut perf = Command::new("perf")
            .args(["record", "--no-buildid", "--no-buildid-cache"])
            .args(["--call-graph=dwarf,16384", "--freq", FREQUENCY])
            .arg(format!("--pid={}", pids.iter().join(",")))
            .arg("--output")
            .arg(samples.path())
            // perf starts this command once it is recording, and exits when the command does.
            .args(["--", "sh", "-c", "echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(unusable)?;
        let output = perf.stdout.as_mut().expect("the output is piped");
        let started = output.read_exact(&mut [0]);
        let file = file.to_owned();
        let profiler = Self {
            perf,
            samples,
            file,
        };
        match started {
            Ok(()) => Ok(profiler),
            Err(error) => Err(profiler.stop().err().unwrap_or_else(|| unusable(error))),
        }
    }

    /// Stops `perf`, and returns the file with its samples.
    fn stop(self) -> Result<NamedTempFile> {
        let ended = self.perf.wait_with_output().map_err(unusable)?;
        if !ended.status.success() {
            return Err(unusable(String::from_utf8_lossy(&ended.stderr).trim()));
        }
        Ok(self.samples)
    }

    /// Stops `perf`, and writes the flame graph.
    pub(crate) fn draw(self) -> Result<()> {
        let file = self.file.clone();
        draw(self.stop()?.path(), &file).map_err(Error::io("draw", &file))
    }
}

fn unusable(why: impl std::fmt::Display) -> Error {
    Error::Usage(format!(
        "--profile cannot run perf: {why}. Install linux-perf (Debian) or perf (Fedora), and \
         run as root or with `sysctl kernel.perf_event_paranoid=1`"
    ))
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
