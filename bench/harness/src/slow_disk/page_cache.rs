//! Finds the blocks that the writeback of a file sends to the disk.
//!
//! The kernel reports dirty pages by folios of up to 2 MiB. After a write call, it writes back only the
//! changed blocks of a folio. After a store to a mapping, it writes back all of them.
//!
//! # Invariants
//! 1. If all writes to a file were intercepted, a writeback is charged for the written blocks that
//!    are still dirty. Otherwise it is charged for all dirty pages.
//! 2. Concurrent writebacks of the same range are charged for each block only once.
//! 3. A delayed system call also flushes the blocks that are written during its delay. They are
//!    charged to the file's next writeback.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;

use rangemap::RangeSet;

use super::kernel::dirty_bytes;
use super::procfs::{FileId, Inode};
use super::volume::{DiskWork, Transfer};

/// The size of a block in ext4 and XFS, by default.
const BLOCK_BYTES: u64 = 4096;
/// The byte range that covers every possible file offset.
pub(super) const WHOLE_FILE: Range<u64> = 0..1 << 63;

/// Widens a range of bytes to whole blocks.
pub(super) fn whole_blocks(bytes: Range<u64>) -> Range<u64> {
    let start = bytes.start.min(WHOLE_FILE.end);
    let end = bytes.end.min(WHOLE_FILE.end);
    start - start % BLOCK_BYTES..end.next_multiple_of(BLOCK_BYTES)
}

/// A model of the page cache: the dirty blocks of the files that one member has written.
#[derive(Default)]
pub(super) struct PageCache {
    /// Whether to count contiguous runs of dirty pages, each of which is a separate I/O. Only an
    /// IOPS limit needs that.
    finds_runs: bool,
    files: HashMap<FileId, CachedFile>,
    folders: HashSet<PathBuf>,
    /// The writebacks of the system calls that are being delayed, oldest first.
    waiting: Vec<Writeback>,
}

struct Writeback {
    call: u64,
    id: FileId,
    file: File,
    range: Range<u64>,
}

#[derive(Default)]
struct CachedFile {
    birth: (i64, u32),
    /// The offsets of the blocks written since their last writeback. `None` before the first seen write.
    written: Option<RangeSet<u64>>,
    has_unseen_writes: bool,
    /// The dirty pages that were already charged to delayed system calls, by the byte range of the
    /// call.
    paid: HashMap<Range<u64>, Transfer>,
    /// The blocks that were written while a system call was delayed. They are charged to the next
    /// writeback.
    owed: Transfer,
}

impl PageCache {
    pub(super) fn new(finds_runs: bool) -> Self {
        Self {
            finds_runs,
            ..Self::default()
        }
    }

    fn entry(&mut self, inode: &Inode) -> &mut CachedFile {
        if !self.knows(inode) {
            self.files.remove(&inode.id);
            let path = fs::canonicalize(&inode.path).unwrap_or_default();
            self.folders.extend(path.parent().map(PathBuf::from));
        }
        self.files.entry(inode.id).or_insert_with(|| CachedFile {
            birth: inode.birth,
            ..CachedFile::default()
        })
    }

    fn knows(&self, inode: &Inode) -> bool {
        let file = self.files.get(&inode.id);
        file.is_some_and(|it| it.birth == inode.birth)
    }

    /// Records a buffered write. The byte range must not be empty.
    pub(super) fn note_write(&mut self, inode: &Inode, bytes: Range<u64>) {
        let file = self.entry(inode);
        if !file.has_unseen_writes {
            let written = file.written.get_or_insert_default();
            written.insert(whole_blocks(bytes));
        }
    }

    /// Records a write that reaches the disk immediately. The byte range must not be empty.
    pub(super) fn note_write_through(&mut self, inode: &Inode, bytes: Range<u64>) {
        let written = self.entry(inode).written.get_or_insert_default();
        written.remove(whole_blocks(bytes));
    }

    /// Records that a file can change without an intercepted system call, for example through a
    /// mapping.
    pub(super) fn note_unseen_writes(&mut self, inode: &Inode) {
        self.entry(inode).has_unseen_writes = true;
    }

    /// Returns the tracked files that still exist, even if they were closed or renamed.
    pub(super) fn known_files(&self) -> impl Iterator<Item = Inode> {
        let entries = self.folders.iter().flat_map(fs::read_dir).flatten();
        let inodes = entries.filter_map(|entry| Inode::at(entry.ok()?.path()));
        inodes.filter(|inode| inode.is_regular && self.knows(inode))
    }

    /// Charges the writeback of a byte range to an intercepted system call. The caller must call
    /// [`Self::finish`] after the delay.
    pub(super) fn write_back(
        &mut self,
        call: u64,
        inode: &Inode,
        bytes: Range<u64>,
        work: &mut DiskWork,
    ) {
        let Ok(file) = File::open(&inode.path) else {
            return;
        };
        let range = whole_blocks(bytes);
        let overlaps = |it: &&Writeback| {
            it.id == inode.id && it.range.start < range.end && range.start < it.range.end
        };
        let earlier = self.waiting.iter().filter(overlaps);
        work.behind.extend(earlier.map(|it| it.call));
        let finds_runs = self.finds_runs;
        let cached = self.entry(inode);
        work.transfer += cached.take_unpaid(&file, &range, finds_runs);
        work.transfer += std::mem::take(&mut cached.owed);
        self.waiting.push(Writeback {
            call,
            id: inode.id,
            file,
            range,
        });
    }

    /// Completes the simulated writebacks of a delayed system call, just before the kernel executes
    /// that call.
    pub(super) fn finish(&mut self, call: u64) {
        for ended in self.waiting.extract_if(.., |it| it.call == call) {
            let Some(cached) = self.files.get_mut(&ended.id) else {
                continue;
            };
            // If `paid` lacks the range, the kernel is already writing it back for a concurrent
            // call.
            if cached.is_tracked() || cached.paid.contains_key(&ended.range) {
                let late = cached.take_unpaid(&ended.file, &ended.range, self.finds_runs);
                cached.owed += late;
            }
            cached.paid.remove(&ended.range);
        }
    }
}

impl CachedFile {
    fn is_tracked(&self) -> bool {
        self.written.is_some() && !self.has_unseen_writes
    }

    /// Returns the dirty blocks in `range` that were not charged to any system call yet, and marks
    /// them as charged.
    fn take_unpaid(&mut self, file: &File, range: &Range<u64>, finds_runs: bool) -> Transfer {
        // The last folio may reach beyond the end of the file.
        let size = file.metadata().map_or(0, |it| it.len());
        let within = range.start..range.end.min(whole_blocks(0..size).end);
        if within.is_empty() {
            return Transfer::default();
        }
        if !self.is_tracked() {
            let dirty = dirty_blocks(file, within, finds_runs);
            let paid = self.paid.insert(range.clone(), dirty);
            return dirty.saturating_sub(paid.unwrap_or_default());
        }
        let written = self.written.get_or_insert_default();
        let mut unpaid = Transfer::default();
        for run in written.overlapping(&within) {
            let run = run.start.max(within.start)..run.end.min(within.end);
            unpaid += dirty_blocks(file, run, finds_runs);
        }
        written.remove(within);
        unpaid
    }
}

/// Returns the dirty blocks in `range`, which must not be empty. Without `finds_runs`, they count
/// as contiguous.
fn dirty_blocks(file: &File, range: Range<u64>, finds_runs: bool) -> Transfer {
    let mut runs = RangeSet::new();
    let mut unknown = vec![range];
    while let Some(range) = unknown.pop() {
        let length = range.end - range.start;
        let dirty = dirty_bytes(file, range.start, length).unwrap_or(0);
        if !finds_runs {
            return Transfer::of_run(dirty.min(length));
        }
        if dirty >= length {
            runs.insert(range);
        } else if dirty > 0 {
            let middle = range.start + (length / 2).next_multiple_of(BLOCK_BYTES);
            unknown.extend([range.start..middle, middle..range.end]);
        }
    }
    let mut all = Transfer::default();
    for run in runs {
        all += Transfer::of_run(run.end - run.start);
    }
    all
}
