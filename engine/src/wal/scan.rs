//! Reading the bytes of one segment.

use super::record::{
    self, BadGroup, Flaw, GroupScan, HEADER_BYTES as RECORD_HEADER_BYTES, MAX_GROUP_BYTES,
    WholeGroup, decode_group,
};
use super::segment::{HEADER_BYTES, Segment};
use super::types::Lsn;
use crate::disk::{AlignedBuf, BLOCK_BYTES, DiskError};

type Result<T> = std::result::Result<T, DiskError>;

/// Bytes read at a time. Opening a log reads whole segments, which are usually not in the page
/// cache, and large reads are faster.
const WINDOW_BYTES: usize = 4 << 20;
/// Read size in bytes for short searches in a log segment, and for the background checksum scrub, which
/// shares the disk with other work.
const SHORT_WINDOW_BYTES: usize = 256 << 10;

/// A buffered part of a segment file, for sequential scans.
pub(super) struct ScanWindow<'s> {
    segment: &'s Segment,
    /// The file offset of the first buffered byte.
    start: u64,
    bytes: AlignedBuf,
    /// Whether to bypass the page cache.
    direct: bool,
    /// Bytes to read at a time.
    at_once: usize,
}

impl<'s> ScanWindow<'s> {
    pub(super) fn new(segment: &'s Segment) -> Self {
        Self {
            segment,
            start: 0,
            bytes: AlignedBuf::new(),
            direct: false,
            at_once: WINDOW_BYTES,
        }
    }

    /// Creates a window that reads from the device.
    pub(super) fn direct(segment: &'s Segment) -> Self {
        Self {
            direct: true,
            ..Self::new(segment)
        }
    }

    pub(super) fn in_short_steps(self) -> Self {
        Self {
            at_once: SHORT_WINDOW_BYTES,
            ..self
        }
    }

    /// Returns `length` bytes from `offset` on, or fewer at the end of the file.
    fn at(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let have_from = offset >= self.start;
        let end = self.start + self.bytes.len() as u64;
        let wanted_end = (offset + length as u64).min(self.segment.file_bytes);
        if !have_from || wanted_end > end {
            let left = self.segment.file_bytes.saturating_sub(offset) as usize;
            let count = length.max(self.at_once.min(left.next_multiple_of(BLOCK_BYTES)));
            self.bytes.resize(count);
            let read = if self.direct {
                self.segment.file.read_direct_at(&mut self.bytes, offset)?
            } else {
                self.segment.file.read_at(&mut self.bytes, offset)?
            };
            self.bytes.resize(read);
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        let to = (from + length).min(self.bytes.len());
        Ok(&self.bytes[from.min(to)..to])
    }

    /// Returns the record group at `lsn` and its bytes, or why it is not intact.
    pub(super) fn group(
        &mut self,
        lsn: Lsn,
        prev_crc: Option<u32>,
    ) -> Result<std::result::Result<(WholeGroup, &[u8]), BadGroup>> {
        let offset = self.segment.offset_of(lsn);
        let mut length = BLOCK_BYTES;
        loop {
            let bytes = self.at(offset, length)?;
            let at_end = bytes.len() < length;
            match decode_group(bytes, lsn, prev_crc) {
                GroupScan::NeedMore if !at_end => length *= 2,
                GroupScan::NeedMore => {
                    return Ok(Err(BadGroup {
                        offset: 0,
                        flaw: Flaw::Short,
                        whole: 0,
                    }));
                }
                GroupScan::Whole(whole) => {
                    let group = self.at(offset, length)?;
                    return Ok(Ok((whole, &group[..whole.bytes])));
                }
                GroupScan::Bad(bad) => return Ok(Err(bad)),
            }
        }
    }

    /// Searches, starting at `from`, for an intact record that proves that position `durable` was
    /// once durable. Only the first record in a block can be found. Returns that record's position.
    pub(super) fn find_evidence(&mut self, from: Lsn, durable: Lsn) -> Result<Option<Lsn>> {
        let mut lsn = from.next_multiple_of(BLOCK_BYTES as u64);
        while lsn < self.segment.limit_lsn() {
            let offset = self.segment.offset_of(lsn);
            let head = self.at(offset, RECORD_HEADER_BYTES)?;
            if let Ok(header) = record::decode_header(head, lsn)
                && header.durable_lsn > durable
            {
                let length = RECORD_HEADER_BYTES + header.length as usize;
                if record::decode_record(self.at(offset, length)?, lsn).is_ok() {
                    return Ok(Some(lsn));
                }
            }
            lsn += BLOCK_BYTES as u64;
        }
        Ok(None)
    }

    /// Examines the bytes that a torn group at `from` may have written.
    pub(super) fn leftover(&mut self, from: Lsn) -> Result<Leftover> {
        let mut leftover = Leftover {
            zero: true,
            records: None,
        };
        let end = (from + MAX_GROUP_BYTES as u64).min(self.segment.limit_lsn());
        let mut lsn = from;
        while lsn < end {
            let block = self.at(self.segment.offset_of(lsn), BLOCK_BYTES)?;
            if block.is_empty() {
                break;
            }
            if block.iter().any(|byte| *byte != 0) {
                leftover.zero = false;
                let found = (0..block.len().saturating_sub(15))
                    .step_by(8)
                    .any(|at| record::lsn_field(&block[at..]) == lsn + at as u64);
                if found {
                    let start = leftover.records.map_or(lsn, |(start, _)| start);
                    leftover.records = Some((start, lsn + block.len() as u64));
                }
            }
            lsn += BLOCK_BYTES as u64;
        }
        Ok(leftover)
    }

    /// Returns how many records are in the intact groups from `from` on, and where these end.
    pub(super) fn whole_after(&mut self, from: Lsn) -> Result<(u64, Lsn)> {
        let mut lsn = from;
        let mut prev_crc = None;
        let mut records = 0;
        while lsn < self.segment.limit_lsn() {
            let Ok((whole, group)) = self.group(lsn, prev_crc)? else {
                break;
            };
            records += user_records(group);
            prev_crc = Some(whole.last_crc);
            lsn += whole.padded_bytes();
        }
        Ok((records, lsn))
    }
}

/// Returns the position of the group that has a record at `lsn`, if that group is intact.
pub(super) fn group_of(segment: &Segment, lsn: Lsn) -> Result<Option<Lsn>> {
    if lsn >= segment.limit_lsn() {
        return Ok(None);
    }
    let mut window = ScanWindow::new(segment).in_short_steps();
    let head = window.at(segment.offset_of(lsn), RECORD_HEADER_BYTES)?;
    // A record's `durable_lsn` is the start of its group, because the log writes and syncs one
    // group at a time.
    let start = record::decode_header(head, lsn).map(|header| header.durable_lsn);
    let is_possible = |start: &Lsn| {
        (segment.base_lsn..=lsn).contains(start) && start.is_multiple_of(BLOCK_BYTES as u64)
    };
    let Some(start) = start.ok().filter(is_possible) else {
        return Ok(None);
    };
    let has_it = window.group(start, None)?.is_ok_and(|(_, group)| {
        record::records_of(group).any(|(offset, ..)| start + offset as u64 == lsn)
    });
    Ok(has_it.then_some(start))
}

/// Searches the first `bytes` of a segment without a header for an intact record at position `least`
/// or later. Returns its offset and position.
pub(super) fn find_any_record(
    file: &Segment,
    least: Lsn,
    bytes: u64,
) -> Result<Option<(u64, Lsn)>> {
    // The base lsn of the segment is unknown, so each record is checked against its own position.
    let mut window = ScanWindow::new(file).in_short_steps();
    for offset in (HEADER_BYTES..file.file_bytes.min(bytes)).step_by(BLOCK_BYTES) {
        let head = window.at(offset, RECORD_HEADER_BYTES)?;
        if head.len() < RECORD_HEADER_BYTES {
            break;
        }
        let lsn = record::lsn_field(head);
        let Ok(header) = record::decode_header(head, lsn) else {
            continue;
        };
        if lsn < least {
            continue;
        }
        let length = RECORD_HEADER_BYTES + header.length as usize;
        if record::decode_record(window.at(offset, length)?, lsn).is_ok() {
            return Ok(Some((offset, lsn)));
        }
    }
    Ok(None)
}

/// The bytes after the end of the log.
pub(super) struct Leftover {
    /// Whether the bytes after the end of the log are all zero.
    pub(super) zero: bool,
    /// The LSN range of the remains of a torn write: blocks past the end of the log that appear to hold
    /// record headers. `None` if there are none.
    pub(super) records: Option<(Lsn, Lsn)>,
}

pub(super) fn user_records(group: &[u8]) -> u64 {
    record::records_of(group)
        .filter(|(_, kind, _)| *kind <= record::MAX_KIND)
        .count() as u64
}

const _: () = assert!(HEADER_BYTES as usize == BLOCK_BYTES);
