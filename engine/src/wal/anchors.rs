//! Notices that the files of a running log and its store have lost their names.
//!
//! A file that was removed, renamed or replaced still takes writes through its handle, but the next
//! start does not find them. So an [anchored](super::Wal::anchor) log looks up both names after each
//! sync, before it acknowledges the group.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::disk::{Disk, DiskError, FileId};
use crate::sync::lock;

/// A path, and the file that it must name.
#[derive(Debug)]
struct Anchor {
    path: PathBuf,
    id: FileId,
}

/// The files that must keep their names: the log's active segment, and the store.
#[derive(Debug)]
pub struct Anchors {
    disk: Arc<dyn Disk>,
    segment: Mutex<Option<Anchor>>,
    store: Mutex<Option<Anchor>>,
}

impl Anchors {
    /// Creates the anchors, which require no file yet.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            segment: Mutex::default(),
            store: Mutex::default(),
        }
    }

    /// Requires the file or directory that is now at `path`, instead of the former store. Requires
    /// none if there is none, as with a store in memory.
    pub fn set_store(&self, path: &Path) {
        *lock(&self.store) = self.find(path).ok();
    }

    /// Requires the segment at `path` instead of the former one. Fails if either is not in place.
    pub(super) fn set_segment(&self, path: &Path) -> Result<(), DiskError> {
        let next = self.find(path)?;
        // If the directory was replaced, `next` is a stranger, and only the former segment shows that.
        self.check()?;
        *lock(&self.segment) = Some(next);
        Ok(())
    }

    /// Checks that each path still names its file. A failed look-up proves nothing, and passes.
    ///
    /// # Errors
    /// Fails with `NotFound` and the first path that names no file, or another one.
    pub fn check(&self) -> Result<(), DiskError> {
        for anchor in [&self.segment, &self.store] {
            // The lock is held during the look-up, because the owner may remove a former store.
            if let Some(Anchor { path, id }) = &*lock(anchor)
                && (self.disk.file_id(path)).is_ok_and(|found| found != Some(*id))
            {
                return Err(vanished(path));
            }
        }
        Ok(())
    }

    fn find(&self, path: &Path) -> Result<Anchor, DiskError> {
        let id = self.disk.file_id(path)?.ok_or_else(|| vanished(path))?;
        let path = path.to_owned();
        Ok(Anchor { path, id })
    }
}

fn vanished(path: &Path) -> DiskError {
    let why = "it was removed, renamed or replaced while it was in use";
    DiskError::io(
        "look up",
        path,
        0,
        io::Error::new(io::ErrorKind::NotFound, why),
    )
}
