//! A simulated disk in memory, with a crash model and injected faults.
//!
//! # The crash model
//! - Writes are durable only after a sync of the file. A durable write makes only its own bytes
//!   durable.
//! - Creations, renames and removals are durable only after a sync of the directory, even if
//!   the file was synced. (Directories themselves are durable at once.)
//! - After a power loss, each 512-byte sector of an unsynced write survives or is lost
//!   independently. So writes can be lost, torn and reordered. This includes writes through a map.
//! - A file's new length may be lost, or may survive without the appended bytes.
//! - After a failed sync, the writes before it never become durable, whatever later syncs
//!   report.
//! - A process can die during a durable write ([`FaultOn::ProcessEnd`]). The kernel then does the
//!   write at any later time, until the next process has opened the log file.
//! - If a mapped file grows from inside a page of the kernel, stores to the rest of that page are
//!   lost until the page is unmapped ([`SimDisk::set_kernel_page_bytes`]).
//!
//! All state is behind one lock, which is held for one operation.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, DiskError, File, FileId, OpenMode, Result};
use crate::mutations::{Mutation, is_on};
use crate::threads::{Mutex, MutexGuard, lock};

mod bytes;
mod content;
mod fault;
mod file;
mod late;
mod model;
mod rng;
mod state;
#[cfg(test)]
mod tests;

pub use fault::{Fault, FaultOn};
pub use rng::Rng;

use bytes::Bytes;
use fault::Faults;
use file::SimFile;
use model::{DiskModel, DiskOp, FileOp, NameChange};
use state::{DiskHistory, SimInode, SimState};

/// A simulated disk. Clones share it.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Arc<Mutex<SimState>>,
}

impl SimDisk {
    /// Creates an empty disk that does not record operations. [`SimDisk::crash_now`] works, and
    /// [`SimDisk::crash`] always uses the current state.
    pub fn new() -> Self {
        Self::from_images(&BTreeMap::new(), &BTreeSet::new(), false)
    }

    /// Creates an empty disk that records every operation.
    pub fn recording() -> Self {
        Self::from_images(&BTreeMap::new(), &BTreeSet::new(), true)
    }

    /// Creates a recording disk with the current content, all of it durable and without faults.
    #[cfg(test)]
    pub(crate) fn fork_recording(&self) -> Self {
        let (files, dirs) = self.lock().crash(1);
        self.successor(&files, &dirs, true)
    }

    /// Creates a disk with other content, with the same simulated kernel settings.
    fn successor(
        &self,
        images: &BTreeMap<PathBuf, Bytes>,
        dirs: &BTreeSet<PathBuf>,
        recording: bool,
    ) -> Self {
        let disk = Self::from_images(images, dirs, recording);
        disk.set_kernel_page_bytes(self.lock().kernel_page_bytes);
        disk
    }

    fn from_images(
        images: &BTreeMap<PathBuf, Bytes>,
        dirs: &BTreeSet<PathBuf>,
        recording: bool,
    ) -> Self {
        let model = DiskModel::durable(images, dirs);
        let history = if recording {
            DiskHistory::Recorded {
                start: model.clone(),
                ops: Vec::new(),
                replayed: 0,
                replay: model,
            }
        } else {
            DiskHistory::Now(model)
        };
        let state = SimState {
            names: images.keys().cloned().zip(0..).collect(),
            dirs: dirs.clone(),
            files: images.values().cloned().map(SimInode::new).collect(),
            history,
            faults: Faults::default(),
            capacity: None,
            has_room_to_rewrite: true,
            kernel_page_bytes: bytes::PAGE_BYTES as u64,
            syncs: 0,
            late_writes: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, SimState> {
        // Ignores lock poisoning, because other threads keep running after a test thread has
        // panicked.
        let mut state = lock(&self.state);
        state.land_late_writes(None);
        state
    }

    /// Returns the number of recorded operations, including writes through maps. Writes acknowledged
    /// by now must survive a crash at this count or a later one.
    pub fn op_count(&self) -> usize {
        let mut state = self.lock();
        state.take_map_writes();
        match &state.history {
            DiskHistory::Now(_) => 0,
            DiskHistory::Recorded { ops, .. } => ops.len(),
        }
    }

    /// Records the current content of mapped files, because the kernel may write it back at any
    /// time. Every other operation does this too.
    pub fn mark(&self) {
        let mut state = self.lock();
        state.take_map_writes();
        state.record(DiskOp::Mark);
    }

    /// Returns the disk as it may be after a power loss that follows the first `prefix`
    /// operations. Seed 0 loses all unsynced changes, and seed 1 keeps all of them. Any other
    /// seed decides for each sector, name and length. The new disk does not record and has no
    /// faults. Fastest if `prefix` increases from call to call.
    pub fn crash(&self, prefix: usize, seed: u64) -> Self {
        let mut state = self.lock();
        state.take_map_writes();
        // Each prefix gets different random choices. Seeds 0 and 1 keep their special meaning.
        let seed = match &state.history {
            DiskHistory::Recorded { ops, .. } if seed > 1 => {
                let prefix = prefix.min(ops.len()) as u64;
                Rng::new(seed ^ prefix.rotate_left(32)).next_u64() | 2
            }
            _ => seed,
        };
        let (files, dirs) = state.model_after(prefix).crash(seed);
        drop(state);
        self.successor(&files, &dirs, false)
    }

    /// Like [`SimDisk::crash`], at the current point. Works without recording.
    pub fn crash_now(&self, seed: u64) -> Self {
        let (files, dirs) = self.lock().crash(seed);
        self.successor(&files, &dirs, false)
    }

    /// Adds a fault.
    pub fn inject(&self, fault: Fault) {
        self.lock().faults.add(fault);
    }

    /// Returns how many faults are still active.
    pub fn fault_count(&self) -> usize {
        self.lock().faults.count()
    }

    /// Removes all faults.
    pub fn clear_faults(&self) {
        self.lock().faults.clear();
    }

    /// Limits the total size of all files. Growing further fails with ENOSPC.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Sets the answer of [`File::has_room_to_rewrite`], which is false on a nearly full btrfs.
    pub fn set_room_to_rewrite(&self, has_room: bool) {
        self.lock().has_room_to_rewrite = has_room;
    }

    /// Sets the size of the kernel's pages, which is 4 KiB at first. ARM and POWER servers may have
    /// 16 or 64 KiB. Disks that result from a simulated crash inherit this page size.
    pub fn set_kernel_page_bytes(&self, bytes: u64) {
        self.lock().kernel_page_bytes = bytes.max(1);
    }

    /// Returns the total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// Flips bits of a stored byte, on the disk and in the page cache.
    ///
    /// # Errors
    /// `NotFound` if there is no such file.
    pub fn corrupt(&self, path: &Path, offset: u64, xor: u8) -> Result<()> {
        let mut state = self.lock();
        let inode = state
            .find(path)
            .map_err(|e| DiskError::io("corrupt", path, offset, e))?;
        state.take_map_writes();
        state.files[inode].content.corrupt(offset, xor);
        state.record(DiskOp::File(inode, FileOp::Corrupt(offset, xor)));
        Ok(())
    }

    /// Returns the number of file syncs, including those of durable writes.
    pub fn sync_count(&self) -> u64 {
        self.lock().syncs
    }
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl Disk for SimDisk {
    fn name(&self) -> &'static str {
        "sim"
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        let fail = |kind: io::ErrorKind| Err(DiskError::io("open", path, 0, kind.into()));
        let mut state = self.lock();
        let faulty = |error| DiskError::io("open", path, 0, error);
        state.faults.check(FaultOn::Open, path).map_err(faulty)?;
        let inode = match (state.names.get(path).copied(), mode) {
            (Some(_), OpenMode::CreateNew) => return fail(io::ErrorKind::AlreadyExists),
            (Some(inode), _) => inode,
            (None, OpenMode::Existing) => return fail(io::ErrorKind::NotFound),
            (None, _) => {
                if !path.parent().is_some_and(|dir| state.has_dir(dir)) {
                    return fail(io::ErrorKind::NotFound);
                }
                let inode = state.files.len();
                state.files.push(SimInode::new(Bytes::default()));
                state.names.insert(path.to_owned(), inode);
                state.take_map_writes();
                state.record(DiskOp::Name(NameChange::Create(path.to_owned(), inode)));
                inode
            }
        };
        state.files[inode].handles += 1;
        Ok(Arc::new(SimFile::new(self.clone(), inode, path)))
    }

    fn open_log(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        let file = self.open(path, mode)?;
        let mut state = self.lock();
        if let Ok(inode) = state.find(path)
            && !is_on(Mutation::LateWriteIgnored)
        {
            state.land_late_writes(Some(inode));
        }
        Ok(file)
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        let state = self.lock();
        Ok(state.names.contains_key(path) || state.has_dir(path))
    }

    fn file_id(&self, path: &Path) -> Result<Option<FileId>> {
        let inode = self.lock().find(path).ok();
        Ok(inode.map(|inode| FileId {
            device: 0,
            inode: inode as u64,
        }))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let state = self.lock();
        if !state.has_dir(dir) {
            return Err(not_found("list", dir));
        }
        let inside = |path: &&PathBuf| path.parent() == Some(dir);
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        Ok(state.names.keys().filter(inside).filter_map(name).collect())
    }

    fn create_dir(&self, dir: &Path) -> Result<()> {
        let mut state = self.lock();
        for dir in dir.ancestors() {
            if !state.has_dir(dir) {
                state.dirs.insert(dir.to_owned());
                state.record(DiskOp::CreateDir(dir.to_owned()));
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let mut state = self.lock();
        let fault = state.faults.check(FaultOn::Rename, from);
        let inode = fault
            .and_then(|()| state.find(from))
            .map_err(|e| DiskError::io("rename", from, 0, e))?;
        if !to.parent().is_some_and(|dir| state.has_dir(dir)) {
            return Err(not_found("rename", to));
        }
        if from == to {
            return Ok(());
        }
        state.names.remove(from);
        if let Some(replaced) = state.names.insert(to.to_owned(), inode) {
            state.unlink(replaced);
        }
        state.take_map_writes();
        let from = from.to_owned();
        let to = to.to_owned();
        state.record(DiskOp::Name(NameChange::Rename { from, to }));
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<()> {
        let mut state = self.lock();
        let fault = state.faults.check(FaultOn::Remove, path);
        let inode = fault
            .and_then(|()| state.find(path))
            .map_err(|e| DiskError::io("remove", path, 0, e))?;
        state.names.remove(path);
        state.take_map_writes();
        state.unlink(inode);
        state.record(DiskOp::Name(NameChange::Remove(path.to_owned())));
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> u64 {
        let state = self.lock();
        let free = |capacity: u64| capacity.saturating_sub(state.used_bytes());
        state.capacity.map_or(u64::MAX, free)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        let mut state = self.lock();
        let fail = |e| DiskError::io("sync dir", dir, 0, e);
        if !state.has_dir(dir) {
            return Err(fail(io::ErrorKind::NotFound.into()));
        }
        state.faults.check(FaultOn::SyncDir, dir).map_err(fail)?;
        state.take_map_writes();
        state.record(DiskOp::SyncDir(dir.to_owned()));
        Ok(())
    }
}

fn not_found(action: &'static str, path: &Path) -> DiskError {
    DiskError::io(action, path, 0, io::ErrorKind::NotFound.into())
}
