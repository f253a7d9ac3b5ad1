//! Moves a directory that its file system cannot rename.
//!
//! overlayfs renames the files of a lower layer, but rejects the rename of such a directory with
//! EXDEV. An image that contains data has them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

/// Moves each file of the directory `from` into the directory `to`, durably, and removes `from`.
/// Missing directories get the owner and the permissions of their originals.
///
/// The move is not atomic, but it never removes or replaces a file. After a crash, the same call
/// completes it, and a call with swapped paths reverts it.
///
/// # Errors
/// Fails if a file exists in both directories, or with the operating system's error.
pub fn move_directory(from: &Path, to: &Path) -> io::Result<()> {
    if !to.is_dir() {
        create_like(from, to)?;
    }
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            move_directory(&entry.path(), &target)?;
        } else if target.symlink_metadata().is_ok() {
            let source = entry.path();
            let why = format!("both {} and {} exist", source.display(), target.display());
            return Err(io::Error::new(ErrorKind::AlreadyExists, why));
        } else {
            fs::rename(entry.path(), target)?;
        }
    }
    File::open(to)?.sync_all()?;
    fs::remove_dir(from)?;
    sync_parent(from)
}

fn create_like(model: &Path, dir: &Path) -> io::Result<()> {
    let about = model.metadata()?;
    fs::create_dir(dir)?;
    fs::set_permissions(dir, about.permissions())?;
    if rustix::process::geteuid().is_root() && about.uid() != 0 {
        chown(dir, Some(about.uid()), Some(about.gid()))?;
    }
    sync_parent(dir)
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|it| !it.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
