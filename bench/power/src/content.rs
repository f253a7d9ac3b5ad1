//! The bytes of one file, and the changes that a power loss may undo.
//!
//! # Invariants
//! 1. The backing file has the bytes that programs see. `pending` has the undo data of each
//!    change that no sync has made durable, oldest first.
//! 2. The undo data of a change never covers bytes that became durable after it. So a power
//!    loss never replaces durable bytes by older ones.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, SeekFrom};
use varve_engine::disk::sim::Rng;

use super::Keeps;

/// The sector size in bytes. A simulated power loss keeps or loses a write to one sector atomically.
const SECTOR_BYTES: u64 = 512;
/// Maximum bytes of undo data (the content before unsynced changes) for one file. Above it the oldest
/// changes count as durable, as if the kernel had written them back by itself.
const MAX_FORMER_BYTES: u64 = 64 << 20;
/// Maximum bytes of one read that saves a file's old content as undo data.
const PIECE_BYTES: u64 = 1 << 20;

/// The content of one file, with the undo data for its unsynced changes.
#[derive(Debug)]
pub(super) struct FileContent {
    file: File,
    past: Mutex<Past>,
}

/// A file's unsynced changes. The lock around them is held during each change of the file.
#[derive(Debug, Default)]
struct Past {
    pending: VecDeque<ContentChange>,
    former_bytes: u64,
    /// The sequence number for the next change to the file's content.
    next: u64,
}

#[derive(Debug)]
struct ContentChange {
    number: u64,
    /// Undo data for a simulated power loss: the bytes that this change overwrote or removed, by file offset.
    former: Vec<(u64, Vec<u8>)>,
    /// The file's length in bytes before this change, or `None` if the length stayed the same.
    former_length: Option<u64>,
    /// The byte range that this change truncated or punched out, or `None` for other changes. A power loss
    /// undoes such a change atomically, and in order with changes of the file's length.
    reshaped: Option<Range<u64>>,
}

impl ContentChange {
    fn is_metadata(&self) -> bool {
        self.former_length.is_some() || self.reshaped.is_some()
    }

    fn former_bytes(&self) -> u64 {
        self.former.iter().map(|(_, b)| b.len() as u64).sum()
    }
}

/// The position in a file's sequence of changes up to which a sync makes them durable.
#[derive(Debug, Clone, Copy)]
pub(super) struct SyncMark(u64);

impl FileContent {
    /// Creates the file. Fails if it exists.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: File::create_new(path)?,
            past: Mutex::default(),
        })
    }

    /// Returns the backing file.
    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Returns `length` bytes from `offset`, or fewer at the end of the file.
    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let count = read_at_most(&self.file, &mut bytes, offset)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Writes `data`, and returns the sync mark that covers this write.
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<SyncMark> {
        let mut past = self.past.lock();
        let length = self.file.metadata()?.len();
        // Bytes beyond the end read as zero.
        let mut former = vec![0; data.len()];
        read_at_most(&self.file, &mut former, offset)?;
        let end = offset + data.len() as u64;
        let mark = past.push(
            vec![(offset, former)],
            (end > length).then_some(length),
            None,
        );
        self.file.write_all_at(data, offset)?;
        Ok(mark)
    }

    pub(super) fn set_length(&self, length: u64) -> io::Result<()> {
        let mut past = self.past.lock();
        let before = self.file.metadata()?.len();
        if before == length {
            return Ok(());
        }
        let cut = length.min(before)..before;
        let former = self.bytes_in(cut.clone())?;
        past.push(former, Some(before), Some(cut));
        self.file.set_len(length)
    }

    /// Does what fallocate(2) does, with the flags that both ext4 and FUSE support.
    pub(super) fn allocate(&self, flags: FallocateFlags, range: Range<u64>) -> io::Result<()> {
        let mut past = self.past.lock();
        let before = self.file.metadata()?.len();
        let keeps_length = flags.contains(FallocateFlags::KEEP_SIZE);
        let grows = range.end > before && !keeps_length;
        let clears = flags.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE);
        if grows || clears {
            let former = if clears {
                self.bytes_in(range.start.min(before)..range.end.min(before))?
            } else {
                Vec::new()
            };
            let reshaped = clears.then(|| range.clone());
            past.push(former, grows.then_some(before), reshaped);
        }
        let length = range.end - range.start;
        rustix::fs::fallocate(&self.file, flags, range.start, length).map_err(Into::into)
    }

    /// Returns the bytes in a range, without holes.
    fn bytes_in(&self, range: Range<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let mut pieces = Vec::new();
        let mut at = range.start;
        while at < range.end {
            at = match rustix::fs::seek(&self.file, SeekFrom::Data(at)) {
                Ok(data) if data < range.end => data,
                Ok(_) | Err(rustix::io::Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            let hole = rustix::fs::seek(&self.file, SeekFrom::Hole(at))?.min(range.end);
            while at < hole {
                let length = PIECE_BYTES.min(hole - at);
                pieces.push((at, self.read(at, length as usize)?));
                at += length;
            }
        }
        Ok(pieces)
    }

    /// Returns the sync mark that covers all changes so far.
    pub(super) fn mark(&self) -> SyncMark {
        SyncMark(self.past.lock().next)
    }

    /// Makes all changes before the mark durable. `if_on` receives a closure that does so, and
    /// calls it only while the power is on.
    pub(super) fn synced(&self, mark: SyncMark, if_on: impl FnOnce(&mut dyn FnMut())) {
        let mut past = self.past.lock();
        if_on(&mut || {
            while past.pending.front().is_some_and(|c| c.number < mark.0) {
                past.forget_oldest();
            }
        });
    }

    /// Makes only the bytes in `range` durable, with the content that the last write before `mark`
    /// gave them. The file length and the blocks needed to read them become durable too. `if_on` is
    /// as in [`Self::synced`].
    pub(super) fn range_synced(
        &self,
        mark: SyncMark,
        range: &Range<u64>,
        if_on: impl FnOnce(&mut dyn FnMut()),
    ) {
        let mut past = self.past.lock();
        if_on(&mut || past.range_synced(mark, range));
    }

    /// Simulates a power loss: undoes unsynced changes at random. Returns the number of reverted
    /// bytes.
    pub(super) fn lose(&self, rng: &mut Rng, keeps: Keeps) -> io::Result<u64> {
        let mut past = self.past.lock();
        past.former_bytes = 0;
        let pending = std::mem::take(&mut past.pending);
        let metadata = pending.iter().filter(|c| c.is_metadata()).count() as u64;
        let kept_metadata = match keeps {
            Keeps::Nothing => 0,
            Keeps::Everything => metadata,
            Keeps::Percent(_) => rng.below(metadata + 1),
        };
        let mut length = self.file.metadata()?.len();
        let mut undone = Undone::default();
        let mut place = metadata;
        for change in pending.into_iter().rev() {
            place -= u64::from(change.is_metadata());
            let is_lost = change.is_metadata() && place >= kept_metadata;
            if let Some(former) = change.former_length.filter(|_| is_lost) {
                length = former;
            }
            for (offset, bytes) in &change.former {
                match change.reshaped {
                    Some(_) if is_lost => undone.put_back(&self.file, *offset, bytes)?,
                    Some(_) => {}
                    None => undone.undo_write(&self.file, *offset, bytes, rng, keeps)?,
                }
            }
            if let Some(range) = change.reshaped.filter(|_| !is_lost) {
                undone.reshaped.push(range);
            }
        }
        let grown = self.file.metadata()?.len();
        if grown != length {
            // Undoing a write may have restored bytes beyond the final length, so `grown` includes
            // those bytes.
            undone.bytes = undone.bytes.max(grown.abs_diff(length));
            self.file.set_len(length)?;
        }
        Ok(undone.bytes)
    }
}

impl Past {
    fn push(
        &mut self,
        former: Vec<(u64, Vec<u8>)>,
        former_length: Option<u64>,
        reshaped: Option<Range<u64>>,
    ) -> SyncMark {
        let change = ContentChange {
            number: self.next,
            former,
            former_length,
            reshaped,
        };
        self.next += 1;
        self.former_bytes += change.former_bytes();
        self.pending.push_back(change);
        while self.former_bytes > MAX_FORMER_BYTES {
            self.forget_oldest();
        }
        SyncMark(self.next)
    }

    fn forget_oldest(&mut self) {
        if let Some(change) = self.pending.pop_front() {
            self.former_bytes -= change.former_bytes();
        }
    }

    fn range_synced(&mut self, mark: SyncMark, range: &Range<u64>) {
        // Earlier length and block changes become durable too, as reading the bytes needs them.
        let mut durable = vec![range.clone()];
        for change in self.pending.iter_mut().rev() {
            if change.number >= mark.0 {
                continue;
            }
            change.former_length = None;
            match change.reshaped.take() {
                Some(reshaped) => {
                    change.former.clear();
                    durable.push(reshaped);
                }
                None => {
                    for range in &durable {
                        subtract(&mut change.former, range);
                    }
                }
            }
        }
        self.pending
            .retain(|change| change.is_metadata() || !change.former.is_empty());
        self.former_bytes = self.pending.iter().map(ContentChange::former_bytes).sum();
    }
}

/// Removes a byte range from the saved undo data.
fn subtract(pieces: &mut Vec<(u64, Vec<u8>)>, range: &Range<u64>) {
    let mut left = Vec::with_capacity(pieces.len());
    for (offset, bytes) in pieces.drain(..) {
        let end = offset + bytes.len() as u64;
        if range.end <= offset || end <= range.start {
            left.push((offset, bytes));
            continue;
        }
        if offset < range.start {
            left.push((offset, bytes[..(range.start - offset) as usize].to_vec()));
        }
        if range.end < end {
            left.push((range.end, bytes[(range.end - offset) as usize..].to_vec()));
        }
    }
    *pieces = left;
}

/// The progress of undoing a file's changes, newest first, in a simulated power loss.
#[derive(Default)]
struct Undone {
    /// The numbers of the sectors in which a newer write survives the power loss. Undoing an older write
    /// skips them.
    settled: HashSet<u64>,
    /// The byte ranges of the newer truncations and punched holes that survive the power loss. Undoing an
    /// older write skips them.
    reshaped: Vec<Range<u64>>,
    bytes: u64,
}

impl Undone {
    fn put_back(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let first = offset;
        let end = offset + bytes.len() as u64;
        self.settled
            .retain(|sector| !overlaps(&sector_range(*sector), &(first..end)));
        self.bytes += bytes.len() as u64;
        file.write_all_at(bytes, offset)
    }

    /// Undoes a write entirely, not at all, from or up to some sector, or in random sectors.
    fn undo_write(
        &mut self,
        file: &File,
        offset: u64,
        bytes: &[u8],
        rng: &mut Rng,
        keeps: Keeps,
    ) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let sectors = offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
        let manner = rng.below(4);
        let cut = sectors.start + rng.below(sectors.end - sectors.start + 1);
        let is_whole = rng.chance(keeps.percent());
        for sector in sectors {
            let range = sector_range(sector);
            let is_settled = self.settled.contains(&sector)
                || self.reshaped.iter().any(|newer| overlaps(newer, &range));
            if is_settled {
                continue;
            }
            let stays = match (keeps, manner) {
                (Keeps::Nothing, _) => false,
                (Keeps::Everything, _) => true,
                (_, 0) => is_whole,
                (_, 1) => sector < cut,
                (_, 2) => sector >= cut,
                _ => rng.chance(keeps.percent()),
            };
            if stays {
                self.settled.insert(sector);
                continue;
            }
            let from = range.start.max(offset);
            let to = range.end.min(end);
            self.bytes += to - from;
            let part = &bytes[(from - offset) as usize..(to - offset) as usize];
            file.write_all_at(part, from)?;
        }
        Ok(())
    }
}

fn sector_range(sector: u64) -> Range<u64> {
    sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES
}

fn overlaps(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Reads into `bytes` from `offset`. Returns the byte count, which is short only at end of file.
fn read_at_most(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}
