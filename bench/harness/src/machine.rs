//! The machine and the commit behind a result, and this process's use of the machine.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use rustix::fs::{major, minor};
use serde::Serialize;
use serde_json::Value;

use crate::profile::Profile;

/// The build and the command line of this process, as JSON. Result files record them as their provenance.
static ORIGIN: OnceLock<Value> = OnceLock::new();

/// Sets the description of this build and its command line, which every result file then has as its
/// field `origin`. [`commit`] returns the description's field `commit`.
pub fn set_origin(origin: Value) {
    let _ = ORIGIN.set(origin);
}

/// Returns the build description that was passed to [`set_origin`], if any.
pub fn origin() -> Option<&'static Value> {
    ORIGIN.get()
}

/// The parts of the machine that influence a measurement.
#[derive(Debug, Clone, Serialize)]
pub struct Machine {
    /// Model of the processor.
    pub cpu: String,
    /// Processors that this program may use.
    pub cores: usize,
    /// Memory in GiB.
    pub memory_gib: f64,
    /// Kernel release.
    pub kernel: String,
    /// Type of the file system under the nodes' data, or "not ours" if this program did not start the
    /// cluster.
    pub file_system: String,
    /// The simulated network latency and disk speed with which the members ran.
    #[serde(skip_serializing_if = "Profile::is_native")]
    pub profile: Profile,
}

impl Machine {
    /// Describes this machine. `data` is the folder of the nodes' data, if this program
    /// started them.
    pub fn describe(data: Option<&Path>) -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let unknown = || "unknown".to_owned();
        let memory = proc_bytes("/proc/meminfo", "MemTotal").unwrap_or(0) as f64;
        let kernel = read("/proc/sys/kernel/osrelease").trim().to_owned();
        Self {
            cpu: field(&read("/proc/cpuinfo"), "model name").map_or_else(unknown, str::to_owned),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_gib: (memory / f64::from(1 << 30) * 10.0).round() / 10.0,
            kernel: if kernel.is_empty() { unknown() } else { kernel },
            file_system: data.map_or_else(|| "not ours".into(), file_system),
            profile: Profile::default(),
        }
    }

    /// Returns the description of this machine with `profile` applied.
    #[must_use]
    pub fn with(self, profile: Profile) -> Self {
        Self { profile, ..self }
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} ({} cores, {} GiB), Linux {}, {}",
            self.cpu, self.cores, self.memory_gib, self.kernel, self.file_system
        )?;
        if !self.profile.is_native() {
            write!(f, ", with {}", self.profile)?;
        }
        Ok(())
    }
}

/// Returns a field of a file such as `/proc/meminfo` or `/proc/self/io` in bytes, or `None`
/// if there is no such field.
pub fn proc_bytes(path: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let value = field(&text, name)?;
    match value.strip_suffix("kB") {
        Some(kib) => Some(kib.trim().parse::<u64>().ok()? << 10),
        None => value.parse().ok(),
    }
}

/// Returns the bytes that the device under `path` has written so far, for all processes. Returns `None`
/// for file systems without a device of their own, such as tmpfs, btrfs and overlays.
pub fn device_bytes_written(path: &Path) -> Option<u64> {
    /// Bytes per sector in Linux's disk statistics. It is the same for every device.
    const SECTOR_BYTES: u64 = 512;
    Some(device_counter(path, 6)? * SECTOR_BYTES)
}

/// Returns how often the disk under `path` has flushed its cache so far, for all processes. Each sync
/// that has something to write causes a flush, unless the disk has no volatile cache.
pub fn device_flushes(path: &Path) -> Option<u64> {
    device_counter(path, 15)
}

/// Returns a column of the I/O statistics of the whole disk under `path`. A partition's statistics
/// would lack the flushes.
fn device_counter(path: &Path, column: usize) -> Option<u64> {
    let device = std::fs::metadata(path).ok()?.dev();
    let mut folder = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    if Path::new(&folder).join("partition").exists() {
        folder += "/..";
    }
    let counters = std::fs::read_to_string(folder + "/stat").ok()?;
    counters.split_whitespace().nth(column)?.parse().ok()
}

/// Returns the value of the first line `name: value`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then(|| value.trim())
    })
}

/// Returns the type of the file system that holds `path`. Its mount point is the longest one that
/// is a prefix of `path`.
fn file_system(path: &Path) -> String {
    let mounts = procfs::mounts().unwrap_or_default().into_iter();
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    mounts
        .filter(|mount| path.starts_with(&mount.fs_file))
        .max_by_key(|mount| mount.fs_file.len())
        .map_or_else(|| "unknown".into(), |mount| mount.fs_vfstype)
}

/// Returns the commit that was embedded at build time, or else [`work_tree_commit`].
pub fn commit() -> String {
    let built = origin().and_then(|origin| origin["commit"].as_str());
    built.map_or_else(work_tree_commit, str::to_owned)
}

/// Returns the commit of the work tree that contains this program, or else of the current
/// folder. Uncommitted changes add `-dirty`, except those of `papers/`, which is not compiled.
pub fn work_tree_commit() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let mut folders = program.parent().into_iter().chain([Path::new(".")]);
    folders.find_map(commit_in).unwrap_or("unknown".into())
}

fn commit_in(folder: &Path) -> Option<String> {
    let git = |line: &str| {
        let mut git = Command::new("git");
        let output = git.arg("-C").arg(folder).args(line.split(' ')).output();
        let output = output.ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let commit = git("rev-parse --short=12 HEAD")?;
    let changes = git("status --porcelain -uno -- :(top) :(top,exclude)papers");
    let is_dirty = changes.is_some_and(|changes| !changes.is_empty());
    Some(if is_dirty { commit + "-dirty" } else { commit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_of_a_proc_file_is_found_by_its_name() {
        assert_eq!(
            field("a\t: b\nMemTotal:  12 kB\n", "MemTotal"),
            Some("12 kB")
        );
        assert_eq!(field("a: b", "c"), None);
    }

    #[test]
    fn memory_and_io_counters_are_read_from_proc() {
        assert!(proc_bytes("/proc/self/status", "RssAnon") > Some(4096));
        assert!(proc_bytes("/proc/self/io", "write_bytes").is_some());
        assert_eq!(proc_bytes("/proc/self/status", "NoSuchField"), None);
    }

    #[test]
    #[ignore = "needs temporary files on a disk"]
    fn a_synced_write_raises_the_block_devices_byte_counter() {
        assert_eq!(device_bytes_written(Path::new("/proc")), None);
        let file = tempfile::NamedTempFile::new().unwrap();
        let Some(before) = device_bytes_written(file.path()) else {
            return varve_testing::skip::unsupported("temporary files have no block device");
        };
        std::fs::write(file.path(), vec![1; 1 << 20]).unwrap();
        file.as_file().sync_all().unwrap();
        assert!(device_bytes_written(file.path()) >= Some(before + (1 << 20)));
    }

    #[test]
    fn the_machine_description_has_cores_memory_and_file_system() {
        let machine = Machine::describe(Some(Path::new("/")));
        assert!(machine.cores > 0 && machine.memory_gib > 0.0);
        assert_ne!(machine.file_system, "");
    }
}
