//! Gives the directories of a node to the user of its service, after root has filled them.
//!
//! Invariant: the files of other programs keep their owner, and so does a folder that the user can
//! already use.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use varve_engine::disk::psync::create_dirs;

use crate::new_member::{NewMemberError, files_of_node, io_failed};
use crate::service::Owner;

const PARENT_MODE: u32 = 0o755;

/// The data directory of a node and the directory of its log, with the user who must get them.
#[derive(Debug)]
pub struct Gift {
    owner: Owner,
    /// The absolute paths, that of the data directory first.
    folders: Vec<PathBuf>,
}

impl Gift {
    /// Creates the gift of these absolute paths.
    pub fn new(owner: Owner, data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let folders = [data_dir].into_iter().chain(wal_dir).map(Into::into);
        Self {
            owner,
            folders: folders.collect(),
        }
    }

    /// Returns the gift if root is about to fill a directory below one of the packaged service's user.
    pub(crate) fn if_due(data_dir: &Path, wal_dir: Option<&Path>) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let gift = Self::new(Owner::of_service()?, data_dir, wal_dir);
        let is_due = gift.folders.iter().any(|it| gift.is_below_own(it));
        is_due.then_some(gift)
    }

    /// Returns whether `path` or a folder above it belongs to the user.
    fn is_below_own(&self, path: &Path) -> bool {
        let is_own = |it: &Path| it.metadata().is_ok_and(|it| it.uid() == self.owner.user);
        path.ancestors().any(is_own)
    }

    /// Creates the missing folders above the directories, so that the user can pass them. Leaves the
    /// data directory empty, and the folders that the user will get.
    pub fn open_way(&self) -> Result<(), NewMemberError> {
        for parent in self.folders.iter().filter_map(|it| it.parent()) {
            if !parent.starts_with(&self.folders[0]) && !self.is_below_own(parent) {
                create_open(parent).map_err(io_failed("create", parent))?;
            }
        }
        Ok(())
    }

    /// Creates the directories if they are missing. Gives the user root's files of the node in them, and
    /// the closed folders on the way.
    pub fn give(&self) -> Result<(), NewMemberError> {
        self.open_way()?;
        // Both are created first, because one may lie in the other.
        let mut all = Vec::new();
        for folder in &self.folders {
            let created = create_dirs(folder).and_then(|()| folder.canonicalize());
            all.push(created.map_err(io_failed("create", folder))?);
        }
        let failed = |folder| io_failed("change the owner of", folder);
        for folder in &all {
            self.give_files(folder, &all).map_err(failed(folder))?;
        }
        let is_inside =
            |it: &&Path| self.is_below_own(it) || all.iter().any(|top| it.starts_with(top));
        let above = all.iter().flat_map(|it| it.ancestors().skip(1));
        for folder in above.filter(is_inside) {
            self.give_way(folder, &all).map_err(failed(folder))?;
        }
        Ok(())
    }

    /// Gives away root's files of the node in a directory. Gives away a directory of root too, if that has
    /// nothing but the way to another of `all` the node's directories, or has such files and is closed.
    fn give_files(&self, folder: &Path, all: &[PathBuf]) -> io::Result<()> {
        let own = files_of_node(folder)?;
        for path in &own {
            if path.metadata().is_ok_and(|it| it.uid() == 0) {
                self.owner.take(path)?;
            }
        }
        let about = folder.metadata()?;
        let is_open = self.rights(&about) == 0o7;
        if about.uid() == 0 && (is_only_a_way(folder, all)? || !own.is_empty() && !is_open) {
            chown(folder, Some(self.owner.user), Some(self.owner.group))?;
        }
        Ok(())
    }

    /// Gives away a folder of root, if it has nothing but the way to one of `all` the node's directories,
    /// and the user cannot pass it.
    fn give_way(&self, folder: &Path, all: &[PathBuf]) -> io::Result<()> {
        let about = folder.metadata()?;
        let is_open = self.rights(&about) & 0o5 == 0o5;
        if about.uid() == 0 && !is_open && is_only_a_way(folder, all)? {
            chown(folder, Some(self.owner.user), Some(self.owner.group))?;
        }
        Ok(())
    }

    /// Returns the three bits of permission that the user has for a file of another user.
    fn rights(&self, about: &Metadata) -> u32 {
        let is_in_group = about.gid() == self.owner.group;
        (about.mode() >> if is_in_group { 3 } else { 0 }) & 0o7
    }
}

/// Returns whether each entry of a folder leads to one of `all` the node's directories.
fn is_only_a_way(folder: &Path, all: &[PathBuf]) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if !path.ends_with("lost+found") && !all.iter().any(|it| it.starts_with(&path)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Durably creates a folder and those above it, if they are missing, so that all users can enter them
/// under any umask.
fn create_open(folder: &Path) -> io::Result<()> {
    folder.parent().map_or(Ok(()), create_open)?;
    if !folder.exists() {
        create_dirs(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(PARENT_MODE))?;
    }
    Ok(())
}
