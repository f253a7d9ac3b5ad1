//! Keeps the copy from filling the disk, which would crash the running etcd.

use std::path::Path;

use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::{self, Disk};

use super::copy::clear;
use super::directory::EtcdDir;
use crate::error::{MigrateError, Result, io_failed};

/// The space that a copy leaves free. etcd needs 64 MB for each new file of its log, and the copy
/// may grow by about as much between two checks. Once etcd has exited, this space holds the first
/// two segments of Varve's log.
pub const RESERVE_BYTES: u64 = 160_000_000;

impl EtcdDir {
    /// Returns the free space of the data directory.
    pub fn free_bytes(&self) -> Result<u64> {
        free_bytes(&self.path)
    }

    /// Returns how many of `wanted` bytes the data directory has room for, also under a disk quota.
    pub fn available_bytes(&self, wanted: u64) -> Result<u64> {
        available_bytes(&self.path, wanted)
    }

    /// Fails if less than [`RESERVE_BYTES`] are free. Call this before each write to the copy.
    pub fn expect_room(&self) -> Result<()> {
        let free_bytes = self.free_bytes()?;
        if free_bytes < RESERVE_BYTES {
            let path = self.path.clone();
            return Err(MigrateError::NoRoom { path, free_bytes });
        }
        Ok(())
    }

    /// Frees the disk space of the copy.
    pub fn empty_copy(&self) -> Result<()> {
        clear(self).map(drop)
    }
}

pub(super) fn available_bytes(dir: &Path, wanted: u64) -> Result<u64> {
    Ok(free_bytes(dir)?.min(disk::available_bytes(dir, wanted)))
}

/// Returns the free space without the reserve for root, because etcd may run as another user.
fn free_bytes(dir: &Path) -> Result<u64> {
    let space = rustix::fs::statvfs(dir).map_err(std::io::Error::from);
    let space = space.map_err(io_failed("find the free space of", dir))?;
    let reported = space.f_bavail.saturating_mul(space.f_frsize);
    Ok(reported.min(PsyncDisk.free_bytes(dir)))
}
