//! A file system that loses unsynced data when its power is cut.
//!
//! It is a FUSE file system over a plain folder, mounted without a helper, so it needs root. All
//! data goes straight to files in that folder. In memory it keeps the data that undoes the changes
//! since the last sync: the former bytes of each write, truncation and hole, and each change of a
//! name.
//!
//! A power loss takes these steps:
//! 1. From now on no sync succeeds.
//! 2. The node is killed. The kernel writes back its mapped pages; they count as unsynced.
//! 3. The mount is removed, and with it the kernel's page cache.
//! 4. Unsynced changes are undone at random. Writes are undone in sectors of 512 bytes. Changes of
//!    a file's length and punched holes are undone from a random point onwards. Directory changes
//!    are undone either from a random point onwards or independently of each other.
//!
//! `engine/FORMAT.md` expects all of this from a disk that loses power, and nothing worse.
//!
//! `varve-bench torture` runs nodes on a [`PowerDisk`], and [`check_database`] tests any storage
//! engine on one.
//!
//! Only [`check_database`] and [`check_engine`] are stable. The rest may change in any release.

mod conformance;
mod content;
mod fuse;
mod image;
mod names;
#[cfg(test)]
mod tests;
mod tuning;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fuser::BackgroundSession;
use parking_lot::Mutex;
use rustix::mount::{UnmountFlags, unmount};
use varve_engine::disk::sim::Rng;

pub use conformance::{check_database, check_engine};
use image::Image;

/// Number of threads that serve one mount. Each operation on a hanging disk blocks one thread: the
/// kernel issues up to 12 such operations, and the node a few.
const THREADS: usize = 24;

/// The share of unsynced changes that survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeps {
    Nothing,
    Everything,
    Percent(u64),
}

impl Keeps {
    fn random(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 | 1 => Self::Nothing,
            2 => Self::Everything,
            3 | 4 => Self::Percent(10),
            5 | 6 => Self::Percent(50),
            _ => Self::Percent(90),
        }
    }

    fn percent(self) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Everything => 100,
            Self::Percent(percent) => percent,
        }
    }
}

/// The data that a power loss discarded.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Lost {
    /// Bytes that the power loss reverted.
    pub bytes: u64,
    /// Creations, renames and removals that were undone.
    pub names: u64,
}

/// The file system of one member. Unmounted when dropped.
#[derive(Debug)]
pub struct PowerDisk {
    mount_point: PathBuf,
    image: Arc<Image>,
    session: Mutex<Option<BackgroundSession>>,
}

impl PowerDisk {
    /// Creates the folder `below` for the backing files, and mounts an empty file system in
    /// `folder`.
    pub fn new(folder: &Path, name: &str, below: &Path) -> Result<Self, String> {
        let mount_point = folder.join(format!("{name}.power"));
        for folder in [below, &mount_point] {
            std::fs::create_dir(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
        }
        let disk = Self {
            mount_point,
            image: Arc::new(Image::new(below)),
            session: Mutex::new(None),
        };
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the path of the member's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.mount_point.join("data")
    }

    /// Cuts the power: nothing becomes durable any more, and syncs hang.
    pub fn cut(&self) {
        self.image.power().cut();
    }

    /// Makes the syncs that hang fail, so that the killed process can exit.
    pub fn release(&self) {
        self.image.power().release();
    }

    /// Undoes unsynced changes, as the seed decides, and restores the power. The member's process
    /// must have exited.
    pub fn lose(&self, seed: u64) -> Result<Lost, String> {
        let mut rng = Rng::new(seed);
        self.unmount()?;
        let keeps = Keeps::random(&mut rng);
        let lost = self.image.lose(&mut rng, keeps);
        let lost = lost.map_err(|e| format!("cannot undo unsynced changes: {e}"))?;
        self.image.power().restore();
        self.mount()?;
        Ok(lost)
    }

    fn mount(&self) -> Result<(), String> {
        let session = fuse::mount(&self.image, &self.mount_point, THREADS)
            .map_err(|e| format!("cannot mount {}: {e}", self.mount_point.display()))?;
        *self.session.lock() = Some(session);
        Ok(())
    }

    /// Unmounts the file system and waits for its threads.
    fn unmount(&self) -> Result<(), String> {
        let Some(session) = self.session.lock().take() else {
            return Ok(());
        };
        // Force the unmount, because the members' network namespaces hold copies of the mount.
        let flags = UnmountFlags::FORCE | UnmountFlags::DETACH;
        unmount(&self.mount_point, flags)
            .map_err(|e| format!("cannot unmount {}: {e}", self.mount_point.display()))?;
        match session.join() {
            // This error only means that a FUSE thread was reading a request during the unmount.
            Err(e) if e.kind() == std::io::ErrorKind::ConnectionAborted => Ok(()),
            ended => ended.map_err(|e| format!("{}: {e}", self.mount_point.display())),
        }
    }
}

impl Drop for PowerDisk {
    fn drop(&mut self) {
        self.release();
        if let Err(what) = self.unmount() {
            eprintln!("{what}");
        }
    }
}
