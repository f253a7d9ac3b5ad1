//! Reads the intact records of a log that recovery refuses, for a rescue. Changes nothing.

use std::path::Path;

use super::error::Result;
use super::record::{self, KIND_SEAL, MAX_KIND};
use super::scan::{self, ScanWindow};
use super::segment::{HEADER_BYTES, Segment, SegmentFile, number_of, segment_path};
use super::types::{FIRST_LSN, Identity, Lsn};
use crate::disk::{BLOCK_BYTES, Disk, OpenMode};

/// A record of an intact group.
#[derive(Debug, Clone, Copy)]
pub struct Salvaged<'p> {
    /// The position of the record.
    pub lsn: Lsn,
    /// The kind of the record.
    pub kind: u8,
    /// The content of the record.
    pub payload: &'p [u8],
    /// Whether records may be missing since the previous one, or since the creation of the log.
    pub is_after_gap: bool,
    /// The owner in the header of the record's segment, unless that header is damaged.
    pub owner: Option<Identity>,
}

/// Visits the records of all intact groups in `dir`, in order. Skips damaged groups, damaged headers
/// and missing segments. A missing directory has no records.
///
/// # Errors
/// `Disk` if the directory or a segment cannot be read.
pub fn salvage(disk: &dyn Disk, dir: &Path, visit: &mut dyn FnMut(Salvaged<'_>)) -> Result<()> {
    if !disk.exists(dir)? {
        return Ok(());
    }
    let mut walk = Walk {
        end: FIRST_LSN,
        last_crc: None,
        has_gap: false,
    };
    let names = disk.list(dir)?;
    for number in names.iter().filter_map(|name| number_of(name, "wal")) {
        let path = segment_path(dir, number);
        let file = disk.open(&path, OpenMode::Existing)?;
        let SegmentFile {
            mut segment,
            header,
        } = SegmentFile::read(number, path, file)?;
        if header.is_none() {
            let Some(base_lsn) = base_by_records(&segment, walk.end)? else {
                continue;
            };
            segment.base_lsn = base_lsn;
        }
        walk.segment(&segment, header.map(|it| it.identity), visit)?;
    }
    Ok(())
}

/// Derives the first position of a segment from one of its records. Records before `least` are the
/// remains of an earlier use of the file.
fn base_by_records(segment: &Segment, least: Lsn) -> Result<Option<Lsn>> {
    let found = scan::find_any_record(segment, least, u64::MAX)?;
    Ok(found.and_then(|(offset, lsn)| lsn.checked_sub(offset - HEADER_BYTES)))
}

struct Walk {
    /// The position after the last intact group.
    end: Lsn,
    /// The checksum of that group's last record.
    last_crc: Option<u32>,
    /// Whether records may be missing since the last one that was visited.
    has_gap: bool,
}

impl Walk {
    fn segment(
        &mut self,
        segment: &Segment,
        owner: Option<Identity>,
        visit: &mut dyn FnMut(Salvaged<'_>),
    ) -> Result<()> {
        let mut window = ScanWindow::new(segment);
        let mut lsn = segment.base_lsn;
        while lsn < segment.limit_lsn() {
            let Ok((whole, group)) = window.group(lsn, None)? else {
                lsn = lsn.saturating_add(BLOCK_BYTES as u64);
                continue;
            };
            self.has_gap |= !self.continues_with(group, lsn);
            for (offset, kind, payload) in record::records_of(group) {
                if kind <= MAX_KIND {
                    visit(Salvaged {
                        lsn: lsn + offset as u64,
                        kind,
                        payload,
                        is_after_gap: std::mem::take(&mut self.has_gap),
                        owner,
                    });
                }
            }
            lsn = lsn.saturating_add(whole.padded_bytes());
            self.end = lsn;
            self.last_crc = Some(whole.last_crc);
            if whole.last_kind == KIND_SEAL {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the group at `lsn` was written directly after the last intact one.
    fn continues_with(&self, group: &[u8], lsn: Lsn) -> bool {
        let is_chained = |crc| record::decode_header(group, lsn).is_ok_and(|it| it.prev_crc == crc);
        self.last_crc.map_or(lsn == FIRST_LSN, is_chained)
    }
}
