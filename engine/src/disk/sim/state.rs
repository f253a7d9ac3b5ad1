//! The state of a simulated disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::bytes::Bytes;
use super::content::SimContent;
use super::fault::{FaultOn, Faults};
use super::late::LateWrite;
use super::model::{DiskModel, DiskOp, FileOp, Inode, SECTOR_BYTES};

/// The mutable state of a simulated disk, which its lock protects.
#[derive(Debug)]
pub(super) struct SimState {
    pub(super) names: BTreeMap<PathBuf, Inode>,
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) files: Vec<SimInode>,
    pub(super) history: DiskHistory,
    pub(super) faults: Faults,
    pub(super) capacity: Option<u64>,
    pub(super) has_room_to_rewrite: bool,
    pub(super) kernel_page_bytes: u64,
    pub(super) syncs: u64,
    pub(super) late_writes: Vec<LateWrite>,
}

/// A file as programs see it.
#[derive(Debug)]
pub(super) struct SimInode {
    pub(super) content: SimContent,
    pub(super) handles: usize,
    pub(super) linked: bool,
    /// Byte ranges in which writes through the mapping are lost, because the file grew into them within an
    /// already mapped kernel page. Before Linux 6.13, ext4 leaves such a page writable and never learns of
    /// those writes.
    pub(super) unnoticed: Vec<Range<u64>>,
}

impl SimInode {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self {
            content: SimContent::new(bytes),
            handles: 0,
            linked: true,
            unnoticed: Vec::new(),
        }
    }
}

/// The durable state, with or without the list of recorded operations.
#[derive(Debug)]
pub(super) enum DiskHistory {
    /// Only the current state of the disk, without recorded operations.
    Now(DiskModel),
    /// All operations since the start, and the state after the first `replayed` ones. That state is
    /// cached, because crash states are mostly requested in order.
    Recorded {
        start: DiskModel,
        ops: Vec<DiskOp>,
        replayed: usize,
        replay: DiskModel,
    },
}

impl SimState {
    pub(super) fn find(&self, path: &Path) -> io::Result<Inode> {
        self.names
            .get(path)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn has_dir(&self, dir: &Path) -> bool {
        dir.as_os_str().is_empty() || dir == Path::new("/") || self.dirs.contains(dir)
    }

    pub(super) fn record(&mut self, op: DiskOp) {
        match &mut self.history {
            DiskHistory::Now(model) => model.apply(&op),
            DiskHistory::Recorded { ops, .. } => ops.push(op),
        }
    }

    /// Records the writes made through mappings. If the disk is recording its history, every
    /// operation calls this, because a crash at this point may find these writes.
    pub(super) fn take_map_writes(&mut self) {
        for inode in 0..self.files.len() {
            self.take_map_writes_of(inode, 0..u64::MAX);
        }
    }

    /// Like [`SimState::take_map_writes`], before an operation on `range`. A disk that does not
    /// record its history collects only the writes within `range`, and leaves the rest for later.
    pub(super) fn take_map_writes_in(&mut self, inode: Inode, range: Range<u64>) {
        match self.history {
            DiskHistory::Recorded { .. } => self.take_map_writes(),
            DiskHistory::Now(_) => self.take_map_writes_of(inode, range),
        }
    }

    pub(super) fn take_map_writes_of(&mut self, inode: Inode, range: Range<u64>) {
        for (offset, data) in self.files[inode].content.take_map_writes(range) {
            let unnoticed = &self.files[inode].unnoticed;
            if !unnoticed.iter().any(|range| range.contains(&offset)) {
                self.record(DiskOp::File(inode, FileOp::Write(offset, data)));
            }
        }
    }

    /// Makes the next write to each kernel page in `range` fault, so that the file system notices
    /// it.
    pub(super) fn unmap(&mut self, inode: Inode, range: Range<u64>) {
        let first = range.start - range.start % self.kernel_page_bytes;
        let pages = first..range.end.next_multiple_of(self.kernel_page_bytes);
        let is_unmapped = |unnoticed: &Range<u64>| pages.contains(&unnoticed.start);
        if self.files[inode].unnoticed.iter().any(is_unmapped) {
            self.take_map_writes_of(inode, pages.clone());
            self.files[inode].unnoticed.retain(|it| !is_unmapped(it));
        }
    }

    /// Returns the disk as it was after `prefix` recorded operations, or as it is now if it does
    /// not record.
    pub(super) fn model_after(&mut self, prefix: usize) -> &DiskModel {
        match &mut self.history {
            DiskHistory::Now(model) => model,
            DiskHistory::Recorded {
                start,
                ops,
                replayed,
                replay,
            } => {
                if *replayed > prefix {
                    *replay = start.clone();
                    *replayed = 0;
                }
                let prefix = prefix.min(ops.len());
                for op in &ops[*replayed..prefix] {
                    replay.apply(op);
                }
                *replayed = prefix;
                replay
            }
        }
    }

    pub(super) fn crash(&mut self, seed: u64) -> (BTreeMap<PathBuf, Bytes>, BTreeSet<PathBuf>) {
        self.take_map_writes();
        self.model_after(usize::MAX).crash(seed)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.files
            .iter()
            .map(|node| node.content.len() as u64)
            .sum()
    }

    /// Fails if the file may not grow to `length`.
    pub(super) fn check_growth(&self, inode: Inode, length: u64) -> io::Result<()> {
        let content = &self.files[inode].content;
        let added = length.saturating_sub(content.len() as u64);
        if length > content.limit() as u64 {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        match self.capacity {
            Some(capacity) if added > 0 && self.used_bytes() + added > capacity => {
                Err(io::Error::from_raw_os_error(libc::ENOSPC))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn write(
        &mut self,
        inode: Inode,
        path: &Path,
        buf: &[u8],
        offset: u64,
    ) -> io::Result<()> {
        let end = offset
            .checked_add(buf.len() as u64)
            .ok_or_else(|| io::Error::from_raw_os_error(libc::EFBIG))?;
        self.check_growth(inode, end)?;
        self.take_map_writes_in(inode, offset..end);
        let fault = self.faults.check(FaultOn::Write, path);
        let written = match fault {
            Ok(()) => buf,
            Err(_) => {
                let middle = offset + buf.len() as u64 / 2;
                let sector = middle - middle % SECTOR_BYTES;
                &buf[..sector.saturating_sub(offset) as usize]
            }
        };
        if !written.is_empty() {
            self.files[inode].content.write(written, offset);
            self.record(DiskOp::File(inode, FileOp::Write(offset, written.into())));
        }
        fault
    }

    pub(super) fn sync(&mut self, inode: Inode, path: &Path, done: FileOp) -> io::Result<()> {
        self.syncs += u64::from(!matches!(done, FileOp::WriteBack(_)));
        let range = match &done {
            FileOp::WriteBack(range) | FileOp::Sync(range) => range.clone(),
            _ => 0..u64::MAX,
        };
        self.take_map_writes_in(inode, range);
        let fault = self.faults.check(FaultOn::Sync, path);
        let op = fault.as_ref().map_or(FileOp::SyncFailed, |()| done);
        self.record(DiskOp::File(inode, op));
        fault
    }

    /// Frees the content of a file that has no name and no open handle.
    pub(super) fn tidy(&mut self, inode: Inode) {
        let node = &mut self.files[inode];
        if !node.linked && node.handles == 0 {
            node.content = SimContent::new(Bytes::default());
        }
    }

    pub(super) fn unlink(&mut self, inode: Inode) {
        self.files[inode].linked = false;
        self.tidy(inode);
    }
}
