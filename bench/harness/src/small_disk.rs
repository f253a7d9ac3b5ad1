//! A small loop-mounted file system for each member, which a fault can fill up or freeze. Needs
//! root.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::shell;
use crate::tuning::UNMOUNT_BACKOFF;

/// The size in MiB of each member's loop-mounted file system, which the disk-full fault fills. It has room
/// for a few log segments and a store.
const SIZE_MIB: u64 = 768;
/// Bytes that the disk-full fault leaves free.
const LEFT_BYTES: u64 = 64 << 10;
/// The name of the file that fills a disk.
const BALLAST: &str = "ballast";

/// One member's file system. Unmounted when dropped.
#[derive(Debug)]
pub struct SmallDisk {
    mount_point: PathBuf,
    image: PathBuf,
    is_frozen: bool,
}

impl SmallDisk {
    /// Makes a file system in `folder` and mounts it.
    pub(crate) async fn new(folder: &Path, name: &str) -> Result<Self, String> {
        let disk = Self {
            mount_point: folder.join(format!("{name}.disk")),
            image: folder.join(format!("{name}.image")),
            is_frozen: false,
        };
        let image = disk.image.display();
        let point = disk.mount_point.display();
        File::create(&disk.image)
            .and_then(|file| file.set_len(SIZE_MIB << 20))
            .map_err(|error| format!("{image}: {error}"))?;
        std::fs::create_dir(&disk.mount_point).map_err(|error| format!("{point}: {error}"))?;
        shell::run("mkfs.ext4 -q -m 0 -F", &[&disk.image]).await?;
        shell::run("mount -o loop", &[&disk.image, &disk.mount_point]).await?;
        Ok(disk)
    }

    /// Returns a description of these disks for the report.
    pub fn describe() -> String {
        format!("an ext4 of {SIZE_MIB} MiB for each member, loop-mounted")
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Fills all space except 64 KiB.
    pub(crate) fn fill(&self) -> Result<(), String> {
        let failed = |error: &dyn std::fmt::Display| format!("cannot fill a disk: {error}");
        let ballast = self.mount_point.join(BALLAST);
        let file = File::create(&ballast).map_err(|error| failed(&error))?;
        let mut taken = 0;
        // Allocate in several steps, because the file's own metadata takes space as well.
        for _ in 0..20 {
            let space = statvfs(&self.mount_point).map_err(|error| failed(&error))?;
            let free = space.f_bavail * space.f_frsize;
            if free <= LEFT_BYTES {
                break;
            }
            let more = (free - LEFT_BYTES).min((free * 9 / 10).max(4096));
            if fallocate(&file, FallocateFlags::empty(), taken, more).is_err() {
                break; // The member took the space first.
            }
            taken += more;
        }
        match taken {
            0 => Err(failed(&"there is no space to take")),
            _ => Ok(()),
        }
    }

    /// Frees the space that was filled. Fails if the disk is not filled.
    pub(crate) fn empty(&self) -> Result<(), String> {
        std::fs::remove_file(self.mount_point.join(BALLAST))
            .map_err(|error| format!("cannot empty a disk: {error}"))
    }

    /// Makes all writes hang until [`Self::thaw`].
    pub(crate) async fn freeze(&mut self) -> Result<(), String> {
        self.is_frozen = true;
        shell::run("fsfreeze -f", &[&self.mount_point]).await
    }

    /// Lets writes resume.
    pub(crate) async fn thaw(&mut self) -> Result<(), String> {
        shell::run("fsfreeze -u", &[&self.mount_point]).await?;
        self.is_frozen = false;
        Ok(())
    }

    /// Thaws the disk if it is frozen, because a process that is blocked on a frozen disk cannot be
    /// killed.
    pub(crate) fn thaw_blocking(&mut self) {
        if std::mem::take(&mut self.is_frozen) {
            shell::run_blocking("fsfreeze -u", &[&self.mount_point]);
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.thaw_blocking();
        let point = self.mount_point.as_path();
        for _ in 0..50 {
            if shell::run_blocking("umount", &[point]) || !is_mounted(point) {
                return;
            }
            // The kernel may still hold files of a process that was just killed.
            std::thread::sleep(UNMOUNT_BACKOFF);
        }
        eprintln!("varve-bench: {} stays mounted", point.display());
    }
}

fn is_mounted(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
    device(path) != device(&path.join(".."))
}
