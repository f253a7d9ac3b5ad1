//! Dry runs of the copy and of the steps of a takeover, while etcd is still running.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use varve_engine::backend::Compression;
use varve_engine::btree;
use varve_engine::mvcc::View;
use varve_raft::open_store_to_restore;

use super::copy::open_snapshot;
use super::directory::{EtcdDir, remove};
use super::room::{RESERVE_BYTES, available_bytes};
use crate::error::{MigrateError, Result, io_failed, refuse};
use crate::import::auth::EtcdAuth;
use crate::import::leases;
use crate::import::store::Loader;
use crate::new_member::offline_config;
use crate::output::Output;

/// The bytes that the quota counts for a lease, without its keys.
const LEASE_BYTES: u64 = 56;

/// The bytes that etcd's data counts for Varve's quota.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Usage {
    /// Keys with their newest values, and leases.
    pub live_bytes: u64,
    /// The same with the history.
    pub all_bytes: u64,
}

impl Usage {
    /// Returns the usage of a store once it has got `leases` further leases.
    pub fn of(view: &View, leases: usize) -> Self {
        let added = leases as u64 * LEASE_BYTES;
        Self {
            live_bytes: view.live_bytes() + added,
            all_bytes: view.bytes_in_use() + added,
        }
    }
}

impl EtcdDir {
    /// Returns the directory for the files of a trial node.
    pub fn trial(&self) -> PathBuf {
        self.path.join("member.trial")
    }

    /// Removes the files of a trial node.
    pub fn remove_trial(&self) -> Result<()> {
        remove(&self.trial())
    }

    /// Loads the snapshot that `download` writes, as a copy and its takeover would. Its files have no
    /// names, so even a killed process leaves none.
    pub fn try_copy<E: From<MigrateError>>(
        &self,
        download: impl FnOnce(&File) -> Result<(), E>,
    ) -> Result<Usage, E> {
        let file = tempfile::tempfile_in(&self.path).map_err(io_failed("write to", &self.path))?;
        download(&file)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok(self.try_load(&path)?)
    }

    fn try_load(&self, snapshot: &Path) -> Result<Usage> {
        let database = open_snapshot(snapshot)?;
        let scratch =
            tempfile::tempdir_in(&self.path).map_err(io_failed("write to", &self.path))?;
        let backend = open_store_to_restore(&offline_config(
            scratch.path(),
            btree::NAME,
            Compression::None,
        ))?;
        drop(scratch);
        let mut loader = Loader::new(&backend, &database)?;
        loader.keys_while(&|| self.expect_room())?;
        let mut notes = Vec::new();
        leases::grant(&mut loader.store, &leases::read(&database)?, &mut notes)?;
        EtcdAuth::read(&database)?.convert(false, &mut notes)?;
        Ok(Usage::of(&loader.store.view(), 0))
    }

    /// Fails if this process could not rename `member`, or create Varve's log.
    pub fn try_takeover(&self) -> Result<()> {
        self.try_renames()?;
        // The takeover replaces `move.json` in this way.
        let failed = io_failed("write to", &self.path);
        let scratch = tempfile::tempdir_in(&self.path).map_err(&failed)?;
        let output = Output::create(&scratch.path().join("record"), 0o600);
        output.and_then(Output::finish).map_err(&failed)?;
        if let Some((dir, _)) = self.outer_log() {
            tempfile::tempdir_in(dir).map_err(io_failed("write to", dir))?;
            if available_bytes(dir, RESERVE_BYTES)? < RESERVE_BYTES {
                let needed = RESERVE_BYTES / 1_000_000;
                refuse!(
                    "Varve's log needs {needed} MB in {}: make room",
                    dir.display()
                );
            }
        }
        Ok(())
    }

    /// Fails if `member` cannot be renamed, or has a mount point. That mount would follow etcd's files,
    /// and cover Varve's after the next boot.
    pub(super) fn try_renames(&self) -> Result<()> {
        let member = self.member();
        if is_mount_point(&member, &self.path)? {
            refuse!(
                "{} is a mount point, so it cannot be renamed: mount that disk at the data directory instead, \
                 or give a snapshot to `varve import`",
                member.display()
            );
        }
        for entry in fs::read_dir(&member).map_err(io_failed("read", &member))? {
            let path = entry.map_err(io_failed("read", &member))?.path();
            if path.is_dir() && is_mount_point(&path, &member)? {
                refuse!(
                    "{} is a mount point, so it cannot move with etcd's files: mount that disk elsewhere, and \
                     name it with --wal-dir if it has the log. Or give a snapshot to `varve import`",
                    path.display()
                );
            }
        }
        Ok(())
    }
}

/// Returns whether a mount keeps `path` from being renamed. Fails if something else does.
fn is_mount_point(path: &Path, parent: &Path) -> Result<bool> {
    match try_rename(path, parent)? {
        None => Ok(false),
        Some(error) if error.kind() == ErrorKind::ResourceBusy => Ok(true),
        Some(error) => Err(io_failed("rename", path)(error)),
    }
}

/// Returns why `path` could not be renamed within `parent`. The probe renames it onto a non-empty
/// directory. That always fails, but the kernel checks all other obstacles first.
fn try_rename(path: &Path, parent: &Path) -> Result<Option<io::Error>> {
    let failed = io_failed("write to", parent);
    // This probe never removes anything recursively, so it is safe even if the rename succeeds.
    let target = tempfile::tempdir_in(parent).map_err(&failed)?.keep();
    let content = target.join("trial");
    let renamed = fs::create_dir(&content).map(|()| fs::rename(path, &target));
    let removed = fs::remove_dir(&content).and(fs::remove_dir(&target));
    let renamed = renamed.map_err(&failed)?;
    removed.map_err(&failed)?;
    let expected = [
        ErrorKind::DirectoryNotEmpty,
        ErrorKind::AlreadyExists,
        // The rename fails with this error if `path` is a symbolic link.
        ErrorKind::IsADirectory,
        // The takeover moves such a directory file by file.
        ErrorKind::CrossesDevices,
    ];
    Ok(renamed.err().filter(|it| !expected.contains(&it.kind())))
}
