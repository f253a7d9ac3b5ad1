//! Cgroups that limit a process: its memory with its page cache, and its reads from the disk.
//!
//! Version 1 has a hierarchy for each controller, so a process with both limits is in two cgroups. In
//! version 2, one cgroup has both.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{major, minor};
use varve_harness::conditions::Conditions;
use varve_harness::profile::ProfileArgs;
use varve_harness::slow_disk::DiskModel;
use varve_harness::{Error, Result};

/// A cgroup that this process has made. Dropping it removes it; its processes must have exited.
pub(crate) struct Cgroup {
    path: PathBuf,
}

/// The folder in which the cgroups of a controller are made.
struct Hierarchy {
    root: PathBuf,
    is_v2: bool,
}

impl Hierarchy {
    /// Finds a controller by its name in version 2, or else by that in version 1.
    fn find(v2_name: &str, v1_name: &str) -> Option<Self> {
        let mounts = fs::read_to_string("/proc/mounts").ok()?;
        let mounted = |wanted: &dyn Fn(&str, &str) -> bool| {
            mounts.lines().find_map(|line| {
                let mut columns = line.split(' ').skip(1);
                let point = columns.next()?;
                let kind = columns.next()?;
                let options = columns.next()?;
                wanted(kind, options).then(|| PathBuf::from(point))
            })
        };
        if let Some(root) = mounted(&|kind, _| kind == "cgroup2") {
            let controllers = fs::read_to_string(root.join("cgroup.controllers"));
            if controllers.is_ok_and(|names| names.split_whitespace().any(|name| name == v2_name)) {
                // Most systems have this already. If it fails, so does setting the limit.
                let _ = fs::write(root.join("cgroup.subtree_control"), format!("+{v2_name}"));
                return Some(Self { root, is_v2: true });
            }
        }
        let root = mounted(&|kind, options| {
            kind == "cgroup" && options.split(',').any(|it| it == v1_name)
        })?;
        Some(Self { root, is_v2: false })
    }

    fn make_cgroup(&self) -> Result<Cgroup> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let name = format!("varve-bench-{}-{number}", std::process::id());
        let path = self.root.join(name);
        fs::create_dir(&path).map_err(Error::io("make the cgroup", &path))?;
        Ok(Cgroup { path })
    }
}

/// A limit on the reads from one disk. Writes are left to the [`DiskModel`], so that none waits twice.
struct ReadLimit {
    hierarchy: Hierarchy,
    /// The disk's numbers, such as `8:0`.
    device: String,
    iops: u32,
    bytes_per_second: Option<u64>,
}

impl ReadLimit {
    /// Returns the limit for the disk under `folder`, or `None` without `--disk-iops`. Fails if the kernel
    /// does not let this process set it.
    fn probe(conditions: Conditions, folder: &Path) -> Result<Option<Self>> {
        let Some(iops) = conditions.disk_iops else {
            return Ok(None);
        };
        let no_controller = || Error::Usage("this system has no cgroups for I/O".into());
        let no_device = || Error::Usage(format!("{} has no block device", folder.display()));
        let limit = Self {
            hierarchy: Hierarchy::find("io", "blkio").ok_or_else(no_controller)?,
            device: whole_disk(folder).ok_or_else(no_device)?,
            iops: iops.get(),
            bytes_per_second: conditions.profile.disk_rate.map(u64::from),
        };
        limit.apply(None)?;
        Ok(Some(limit))
    }

    /// Sets the limit in `memory` if that is in the same hierarchy. Otherwise returns a new cgroup with it.
    fn apply(&self, memory: Option<&Cgroup>) -> Result<Option<Cgroup>> {
        if let Some(shared) = memory.filter(|it| it.path.parent() == Some(&self.hierarchy.root)) {
            return self.write_to(shared).map(|()| None);
        }
        let own = self.hierarchy.make_cgroup()?;
        self.write_to(&own)?;
        Ok(Some(own))
    }

    fn write_to(&self, cgroup: &Cgroup) -> Result<()> {
        let Self { device, iops, .. } = self;
        if self.hierarchy.is_v2 {
            let rate = self
                .bytes_per_second
                .map_or("max".into(), |it| it.to_string());
            return cgroup.set("io.max", &format!("{device} riops={iops} rbps={rate}"));
        }
        let rate = self.bytes_per_second.unwrap_or(0);
        cgroup.set(
            "blkio.throttle.read_bps_device",
            &format!("{device} {rate}"),
        )?;
        cgroup.set(
            "blkio.throttle.read_iops_device",
            &format!("{device} {iops}"),
        )
    }
}

/// Returns the numbers of the disk under `folder`. The kernel does not throttle a partition.
fn whole_disk(folder: &Path) -> Option<String> {
    let device = fs::metadata(folder).ok()?.dev();
    let mut about = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        major(device),
        minor(device)
    ));
    if about.join("partition").exists() {
        about.push("..");
    }
    Some(fs::read_to_string(about.join("dev")).ok()?.trim().into())
}

/// Returns the conditions that the flags give a process with its files in `folder`. Fails if its writes
/// cannot be limited, and warns if its reads cannot.
pub(crate) fn checked_conditions(flags: ProfileArgs, folder: &Path) -> Result<Conditions> {
    let mut conditions = flags.conditions();
    DiskModel::check(conditions, folder)?;
    match ReadLimit::probe(conditions, folder) {
        Ok(limit) => conditions.limits_reads = limit.is_some(),
        Err(why) => eprintln!(
            "warning: --disk-iops limits only writes: {why}. To limit reads too, run as root with a \
             --dir on ext4 or XFS"
        ),
    }
    Ok(conditions)
}

/// Limits the reads of a process as [`checked_conditions`] has announced. Returns the cgroup that the
/// process must join besides `memory`, if there is one.
pub(crate) fn limit_reads(
    conditions: Conditions,
    folder: &Path,
    memory: Option<&Cgroup>,
) -> Result<Option<Cgroup>> {
    match ReadLimit::probe(conditions, folder) {
        Ok(Some(limit)) => limit.apply(memory),
        Ok(None) | Err(_) => Ok(None),
    }
}

/// Returns a command that is in all `cgroups` before `program` looks at its limits.
pub(crate) fn command(cgroups: &[Cgroup], program: &Path) -> Command {
    let join = ["sh", "-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#];
    let mut words = Vec::new();
    for cgroup in cgroups {
        words.extend(join.map(Path::new));
        words.push(&cgroup.path);
    }
    words.push(program);
    let mut command = Command::new(words[0]);
    command.args(&words[1..]);
    command
}

impl Cgroup {
    /// Makes a cgroup with a memory limit and without swap.
    pub(crate) fn make(limit_bytes: u64) -> Result<Self> {
        let Some(hierarchy) = Hierarchy::find("memory", "memory") else {
            return Err(Error::Usage(
                "a memory limit needs memory cgroups, and this system has none".into(),
            ));
        };
        let [limit, swap] = if hierarchy.is_v2 {
            ["memory.max", "memory.swap.max"]
        } else {
            ["memory.limit_in_bytes", "memory.swappiness"]
        };
        let cgroup = hierarchy.make_cgroup()?;
        cgroup.set(limit, &limit_bytes.to_string())?;
        // The file does not exist on systems without swap.
        let _ = cgroup.set(swap, "0");
        Ok(cgroup)
    }

    fn set(&self, name: &str, value: &str) -> Result<()> {
        let file = self.path.join(name);
        fs::write(&file, value).map_err(Error::io("set the limit", &file))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// Moves this process into the cgroup at `path`. Its later memory counts there.
pub(crate) fn join(path: &Path) -> Result<()> {
    let processes = path.join("cgroup.procs");
    fs::write(&processes, std::process::id().to_string())
        .map_err(Error::io("join the memory cgroup by", &processes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_in(root: &Path, is_v2: bool) -> ReadLimit {
        let root = root.into();
        ReadLimit {
            hierarchy: Hierarchy { root, is_v2 },
            device: "8:0".into(),
            iops: 3000,
            bytes_per_second: Some(125),
        }
    }

    #[test]
    fn a_process_gets_one_cgroup_in_each_hierarchy() {
        let read = |cgroup: &Cgroup, name| fs::read_to_string(cgroup.path.join(name)).unwrap();
        let unified = tempfile::tempdir().unwrap();
        let limit = limit_in(unified.path(), true);
        let memory = limit.hierarchy.make_cgroup().unwrap();
        assert!(limit.apply(Some(&memory)).unwrap().is_none());
        assert_eq!(read(&memory, "io.max"), "8:0 riops=3000 rbps=125");

        let blkio = tempfile::tempdir().unwrap();
        let limit = limit_in(blkio.path(), false);
        let own = limit.apply(Some(&memory)).unwrap().unwrap();
        assert_eq!(read(&own, "blkio.throttle.read_iops_device"), "8:0 3000");
        assert_eq!(read(&own, "blkio.throttle.read_bps_device"), "8:0 125");
    }
}
