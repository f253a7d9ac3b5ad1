//! A limit on the writes of one process to one disk, by the kernel's control groups. A write that is
//! held back reaches the disk even if the process ends meanwhile. Needs root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The mount point of the cgroup v1 block I/O controller, which throttles a node's writes.
const CONTROLLER: &str = "/sys/fs/cgroup/blkio";
/// The write bandwidth of a throttled node. A group commit of a few KiB then takes longer than a restart
/// of the node.
const BYTES_PER_SECOND: u64 = 10_000;

/// A control group. Removed when dropped.
pub(crate) struct SlowWrites {
    group: PathBuf,
}

impl SlowWrites {
    pub(crate) fn is_available() -> bool {
        Path::new(CONTROLLER)
            .join("blkio.throttle.write_bps_device")
            .exists()
    }

    /// Limits the writes of process `pid` to the disk at `mount_point`.
    pub(crate) fn of(pid: u32, mount_point: &Path) -> Result<Self, String> {
        let group = Path::new(CONTROLLER).join(format!("varve-torture-{pid}"));
        let limit = || {
            fs::create_dir(&group)?;
            let disk = fs::metadata(mount_point)?.dev();
            let major = rustix::fs::major(disk);
            let minor = rustix::fs::minor(disk);
            let limit = format!("{major}:{minor} {BYTES_PER_SECOND}");
            fs::write(group.join("blkio.throttle.write_bps_device"), limit)?;
            fs::write(group.join("cgroup.procs"), pid.to_string())
        };
        let limited = limit().map_err(|error| format!("{}: {error}", group.display()));
        let slow = Self { group };
        limited.map(|()| slow)
    }

    /// Ends the limit.
    pub(crate) fn lift(&self) -> Result<(), String> {
        let file = self.group.join("blkio.throttle.write_bps_device");
        let lifted = fs::read_to_string(&file).and_then(|limit| {
            let disk = limit.split(' ').next().unwrap_or_default();
            fs::write(&file, format!("{disk} 0"))
        });
        lifted.map_err(|error| format!("{}: {error}", file.display()))
    }
}

impl Drop for SlowWrites {
    fn drop(&mut self) {
        // Fails while the process lives. An empty group does no harm.
        let _ = fs::remove_dir(&self.group);
    }
}
