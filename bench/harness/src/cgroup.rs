//! Cgroups that limit a process: its memory with its page cache, and its reads from or writes to a disk.
//!
//! Version 1 has a hierarchy for each controller, so a process with both limits is in two cgroups. In
//! version 2, one cgroup has both.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{major, minor};

use crate::conditions::Conditions;
use crate::error::{Error, Result};
use crate::profile::ProfileArgs;
use crate::slow_disk::DiskModel;
use crate::warnings::warn;

/// A cgroup that this process has made. Dropping it removes it; its processes must have exited.
#[derive(Debug)]
pub struct Cgroup {
    path: PathBuf,
}

/// The folder in which the cgroups of a controller are made.
struct Hierarchy {
    root: PathBuf,
    is_v2: bool,
}

impl Hierarchy {
    /// Finds the hierarchy of the controller `v2_name` in cgroup v2, or else of `v1_name` in cgroup
    /// v1.
    fn find(v2_name: &str, v1_name: &str) -> Option<Self> {
        let mounts = procfs::mounts().ok()?;
        let mounted = |kind| mounts.iter().filter(move |it| it.fs_vfstype == kind);
        if let Some(mount) = mounted("cgroup2").next() {
            let root = PathBuf::from(&mount.fs_file);
            let controllers = fs::read_to_string(root.join("cgroup.controllers"));
            if controllers.is_ok_and(|names| names.split_whitespace().any(|name| name == v2_name)) {
                // Most systems have the controller enabled already. If enabling it fails, so does
                // setting the limit.
                let _ = fs::write(root.join("cgroup.subtree_control"), format!("+{v2_name}"));
                return Some(Self { root, is_v2: true });
            }
        }
        let mount = mounted("cgroup").find(|it| it.fs_mntops.contains_key(v1_name))?;
        let root = PathBuf::from(&mount.fs_file);
        Some(Self { root, is_v2: false })
    }

    fn of_io() -> Result<Self> {
        let missing = || Error::Usage("this system has no cgroups for I/O".into());
        Self::find("io", "blkio").ok_or_else(missing)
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

/// A limit on the reads from one disk. Writes are left to the [`DiskModel`], so that no write is
/// delayed twice.
struct ReadLimit {
    hierarchy: Hierarchy,
    /// The disk's major and minor device numbers, such as `8:0`.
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
        let limit = Self {
            hierarchy: Hierarchy::of_io()?,
            device: whole_disk(folder)?,
            iops: iops.get(),
            bytes_per_second: conditions.profile.disk_rate.map(u64::from),
        };
        limit.apply(None)?;
        Ok(Some(limit))
    }

    /// Sets the limit in the cgroup `memory` if that is in the same hierarchy. Otherwise returns a
    /// new cgroup with the limit.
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

/// A limit on the writes of one process to one disk. A write that is held back reaches the disk even if the
/// process exits meanwhile.
#[derive(Debug)]
pub struct WriteLimit {
    cgroup: Cgroup,
    is_v2: bool,
    device: String,
}

impl WriteLimit {
    /// Returns whether this system has the cgroup controller that limits writes.
    pub fn is_available() -> bool {
        Hierarchy::of_io().is_ok()
    }

    /// Limits the writes of process `pid` to the disk under `folder`. Needs root.
    pub fn of(pid: u32, folder: &Path, bytes_per_second: u64) -> Result<Self> {
        let limit = Self::new(&Hierarchy::of_io()?, whole_disk(folder)?)?;
        limit.set(Some(bytes_per_second))?;
        limit.cgroup.set("cgroup.procs", &pid.to_string())?;
        Ok(limit)
    }

    fn new(hierarchy: &Hierarchy, device: String) -> Result<Self> {
        Ok(Self {
            cgroup: hierarchy.make_cgroup()?,
            is_v2: hierarchy.is_v2,
            device,
        })
    }

    /// Removes the bandwidth limit.
    pub fn lift(&self) -> Result<()> {
        self.set(None)
    }

    fn set(&self, bytes_per_second: Option<u64>) -> Result<()> {
        let device = &self.device;
        if self.is_v2 {
            let rate = bytes_per_second.map_or("max".into(), |it| it.to_string());
            return self.cgroup.set("io.max", &format!("{device} wbps={rate}"));
        }
        let limit = format!("{device} {}", bytes_per_second.unwrap_or(0));
        self.cgroup.set("blkio.throttle.write_bps_device", &limit)
    }
}

/// Releases a process that is still running, because the kernel removes only an empty cgroup.
impl Drop for WriteLimit {
    fn drop(&mut self) {
        let path = &self.cgroup.path;
        let processes = fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
        for pid in processes.lines() {
            // The process may have exited meanwhile.
            let _ = self.lift();
            let _ = fs::write(path.with_file_name("cgroup.procs"), pid);
        }
    }
}

/// Returns the device numbers of the disk under `folder`. The kernel does not throttle a partition.
fn whole_disk(folder: &Path) -> Result<String> {
    let device = fs::metadata(folder)
        .map_err(Error::io("find", folder))?
        .dev();
    let numbers = format!("{}:{}", major(device), minor(device));
    let mut about = Path::new("/sys/dev/block").join(numbers);
    if about.join("partition").exists() {
        about.push("..");
    }
    let missing = |_| Error::Usage(format!("{} has no block device", folder.display()));
    let numbers = fs::read_to_string(about.join("dev")).map_err(missing)?;
    Ok(numbers.trim().into())
}

/// Returns the network and disk conditions that `flags` select for a process with its files in
/// `folder`. Fails if writes cannot be throttled, and warns if reads cannot.
pub fn checked_conditions(flags: ProfileArgs, folder: &Path) -> Result<Conditions> {
    let mut conditions = flags.conditions();
    DiskModel::check(conditions, folder)?;
    match ReadLimit::probe(conditions, folder) {
        Ok(limit) => conditions.limits_reads = limit.is_some(),
        Err(why) => warn(format!(
            "--disk-iops limits only writes: {why}. To limit reads too, run as root with a \
             --dir on ext4 or XFS"
        )),
    }
    Ok(conditions)
}

/// Throttles the disk reads of a process, if [`checked_conditions`] found that possible. Returns
/// the cgroup that the process must join besides `memory`, if there is one.
pub fn limit_reads(
    conditions: Conditions,
    folder: &Path,
    memory: Option<&Cgroup>,
) -> Result<Option<Cgroup>> {
    match ReadLimit::probe(conditions, folder) {
        Ok(Some(limit)) => limit.apply(memory),
        Ok(None) | Err(_) => Ok(None),
    }
}

/// Returns the words of a command that joins all `cgroups` before it executes `program`, so that
/// the program sees its limits at startup.
pub fn command_line<'a>(cgroups: &'a [Cgroup], program: &'a Path) -> Vec<&'a Path> {
    let join = ["sh", "-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#];
    let mut words = Vec::new();
    for cgroup in cgroups {
        words.extend(join.map(Path::new));
        words.push(&cgroup.path);
    }
    words.push(program);
    words
}

impl Cgroup {
    /// Makes a cgroup with a memory limit and without swap.
    pub fn make(limit_bytes: u64) -> Result<Self> {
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

    /// Returns the cgroup's folder.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// Moves this process into the cgroup at `path`. Memory that it allocates afterwards is charged to
/// that cgroup.
pub fn join(path: &Path) -> Result<()> {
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

    #[test]
    fn a_dropped_write_limit_releases_its_running_process() {
        let root = tempfile::tempdir().unwrap();
        let hierarchy = limit_in(root.path(), true).hierarchy;
        let limit = WriteLimit::new(&hierarchy, "8:0".into()).unwrap();
        limit.set(Some(7)).unwrap();
        limit.cgroup.set("cgroup.procs", "42\n").unwrap();
        let rate = limit.cgroup.path.join("io.max");
        drop(limit);
        let read = |path| fs::read_to_string(path).unwrap();
        assert_eq!(read(rate), "8:0 wbps=max");
        assert_eq!(read(root.path().join("cgroup.procs")), "42");
    }

    #[test]
    fn a_write_limit_is_set_and_lifted_in_cgroup_v1_and_v2() {
        for (is_v2, file, limited, lifted) in [
            (true, "io.max", "8:0 wbps=7", "8:0 wbps=max"),
            (false, "blkio.throttle.write_bps_device", "8:0 7", "8:0 0"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let hierarchy = limit_in(root.path(), is_v2).hierarchy;
            let limit = WriteLimit::new(&hierarchy, "8:0".into()).unwrap();
            let read = || fs::read_to_string(limit.cgroup.path.join(file)).unwrap();
            limit.set(Some(7)).unwrap();
            assert_eq!(read(), limited);
            limit.lift().unwrap();
            assert_eq!(read(), lifted);
        }
    }
}
