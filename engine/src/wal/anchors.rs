//! Notices that the files of a running log and its store have lost their names.
//!
//! A file that was removed, renamed or replaced still takes writes through its handle, but the next
//! start does not find them. So an [anchored](super::Wal::anchor) log looks up its active segment and
//! the store after each sync, before it acknowledges the group. A log can have many sealed segments,
//! so its owner [looks those up](Anchors::survey) at intervals.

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

/// The files that must keep their names: the log's segments, and the store.
#[derive(Debug)]
pub struct Anchors {
    disk: Arc<dyn Disk>,
    segment: Mutex<Option<Anchor>>,
    /// The segments before the active one, oldest first.
    sealed: Mutex<Vec<Anchor>>,
    store: Mutex<Option<Anchor>>,
    missing: Mutex<Option<PathBuf>>,
}

impl Anchors {
    /// Creates the anchors, which require no file yet.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            segment: Mutex::default(),
            sealed: Mutex::default(),
            store: Mutex::default(),
            missing: Mutex::default(),
        }
    }

    /// Requires the file or directory that is now at `path`, instead of the former store. Requires
    /// none if there is none, as with a store in memory.
    pub fn set_store(&self, path: &Path) {
        *lock(&self.store) = self.find(path).ok();
    }

    /// Requires the segment at `path` as the active one, and the former one as a sealed one. Fails
    /// if either is not in place.
    pub(super) fn add_segment(&self, path: &Path) -> Result<(), DiskError> {
        let next = self.find(path)?;
        // If the directory was replaced, `next` is a stranger, and only the former segment shows that.
        self.check()?;
        let former = lock(&self.segment).replace(next);
        lock(&self.sealed).extend(former);
        Ok(())
    }

    /// Stops requiring the `count` oldest segments, so that the log may remove them.
    pub(super) fn release_segments(&self, count: usize) {
        lock(&self.sealed).drain(..count);
    }

    /// Looks up the store and every segment. If one is gone, the log rejects writes until a later
    /// call finds them all. Returns whether [`Anchors::missing`] has changed.
    pub fn survey(&self) -> bool {
        let sealed = lock(&self.sealed);
        let lost_sealed = || sealed.iter().find_map(|anchor| self.lost(anchor));
        let found = self.lost_in_use().or_else(lost_sealed);
        let mut missing = lock(&self.missing);
        let has_changed = *missing != found;
        *missing = found;
        has_changed
    }

    /// Returns a path that named no file, or another one, at the last [`Anchors::survey`].
    pub fn missing(&self) -> Option<PathBuf> {
        lock(&self.missing).clone()
    }

    /// Looks up the active segment and the store. Fails with `NotFound` if one of them is gone, or
    /// if the last survey missed a file.
    pub(super) fn check(&self) -> Result<(), DiskError> {
        let lost = self.missing().or_else(|| self.lost_in_use());
        lost.map_or(Ok(()), |path| Err(vanished(&path)))
    }

    fn lost_in_use(&self) -> Option<PathBuf> {
        // The lock is held during the look-up, because the owner may remove a former store.
        let lost = |anchor: &Mutex<Option<Anchor>>| self.lost(lock(anchor).as_ref()?);
        lost(&self.segment).or_else(|| lost(&self.store))
    }

    /// Returns the path if it names no file, or another one. A failed look-up proves nothing.
    fn lost(&self, anchor: &Anchor) -> Option<PathBuf> {
        let found = self.disk.file_id(&anchor.path).ok()?;
        (found != Some(anchor.id)).then(|| anchor.path.clone())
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
