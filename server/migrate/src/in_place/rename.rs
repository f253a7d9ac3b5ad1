//! Renames the directories of a takeover, also if they come from a lower layer of overlayfs.
//!
//! overlayfs cannot rename such a directory. Its files then move one by one into `NAME.moving`,
//! which can be renamed. After a crash, [`recover`] moves them back. So the steps of a takeover and
//! of an undo still see each rename as atomic, and no file is ever removed.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use varve_engine::disk::piecewise::move_directory;
use varve_raft::layout::MEMBER_DIR;

use super::directory::{EtcdDir, KEPT_LOG};
use crate::error::{Result, io_failed};
use crate::new_member::put_in_place;

/// The extension of a directory whose files are being moved.
const UNFINISHED: &str = "moving";

impl EtcdDir {
    /// Reverts the renames that a crash has interrupted.
    pub(super) fn recover_renames(&self) -> Result<()> {
        recover(&self.path)?;
        self.outer_log().map_or(Ok(()), |(dir, _)| recover(dir))
    }
}

/// Durably renames the directory `from` within its parent.
pub(super) fn rename_dir(from: &Path, to: &Path) -> Result<()> {
    let parent = from.parent().filter(|it| !it.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    match fs::rename(from, to) {
        Ok(()) => {
            let synced = File::open(parent).and_then(|it| it.sync_all());
            synced.map_err(io_failed("sync", parent))
        }
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let renamed = rename_in_pieces(from, to, parent);
            // A full disk must not leave the directory in two halves. The first error is the cause.
            renamed.inspect_err(|_| drop(recover(parent)))
        }
        Err(error) => Err(io_failed("rename", from)(error)),
    }
}

fn rename_in_pieces(from: &Path, to: &Path, parent: &Path) -> Result<()> {
    let _lock = lock(parent)?;
    let unfinished = from.with_added_extension(UNFINISHED);
    move_directory(from, &unfinished).map_err(io_failed("move the files of", from))?;
    Ok(put_in_place(&unfinished, to)?)
}

/// Reverts an interrupted [`rename_dir`] of each directory in `parent`.
fn recover(parent: &Path) -> Result<()> {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_ours = (path.file_prefix()).is_some_and(|it| it == MEMBER_DIR || it == KEPT_LOG);
        if !is_ours || path.extension().is_none_or(|it| it != UNFINISHED) {
            continue;
        }
        // Waits for a process that is still moving the files.
        let _lock = lock(parent)?;
        if path.exists() {
            let original = path.with_extension("");
            move_directory(&path, &original).map_err(io_failed("move back the files of", &path))?;
        }
    }
    Ok(())
}

fn lock(dir: &Path) -> Result<File> {
    let locked = File::open(dir).and_then(|file| file.lock().map(|()| file));
    locked.map_err(io_failed("lock", dir))
}
