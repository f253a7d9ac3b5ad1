//! Reading a log without opening it, for `varvectl inspect wal`. Changes nothing, and never panics
//! on any input.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::Result;
use super::record::{self, Flaw, HEADER_BYTES as RECORD_HEADER_BYTES, Header, KIND_SEAL};
use super::recovery::{self, Recovered};
use super::scan::ScanWindow;
use super::segment::{NEWEST_VERSION, Segment, SegmentFile, number_of, segment_path};
use super::types::{Identity, Lsn};
use crate::disk::{Disk, OpenMode};

pub use super::segment::SegmentHeader;

/// A segment file and its header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentView {
    /// The path of the WAL segment's file.
    pub path: PathBuf,
    /// The segment number in the file's name.
    pub number: u64,
    /// The size of the file.
    pub file_bytes: u64,
    /// The segment's decoded header. `None` if it is invalid, because this is the preallocated next segment
    /// or the header is damaged.
    pub header: Option<SegmentHeader>,
}

/// A part of a log, as [`walk`] finds it.
#[derive(Debug)]
pub enum Item<'i> {
    /// The start of a segment.
    Segment(&'i SegmentView),
    /// A record of an intact group.
    Record {
        /// The header. Its checksum is correct.
        header: Header,
        /// The offset in the segment's file.
        offset: u64,
        /// The content of the record.
        payload: &'i [u8],
    },
    /// There is no intact group here, and the rest of the segment is skipped. In the last
    /// segment this is usually the end of the log.
    Stop {
        /// The position of the first bad record.
        lsn: Lsn,
        /// The offset of the first bad record in the segment's file.
        offset: u64,
        /// The reason why the first bad record is invalid.
        flaw: Flaw,
    },
}

/// Returns whether the log in `dir` has the format that this release gives the log of a node. Reads only the
/// headers of its segments.
///
/// # Errors
/// `Disk` if the directory or a segment cannot be read.
pub fn has_newest_format(disk: &dyn Disk, dir: &Path) -> Result<bool> {
    for number in disk
        .list(dir)?
        .iter()
        .filter_map(|name| number_of(name, "wal"))
    {
        let path = segment_path(dir, number);
        let file = disk.open(&path, OpenMode::Existing)?;
        let header = SegmentFile::read(number, path, file)?.header;
        if header.is_some_and(|header| header.version >= NEWEST_VERSION) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Visits the log in `dir` from its start, until `visit` breaks.
///
/// # Errors
/// `Disk` if the directory or a segment cannot be read. Damage is no error.
pub fn walk(
    disk: &dyn Disk,
    dir: &Path,
    visit: &mut dyn FnMut(Item<'_>) -> ControlFlow<()>,
) -> Result<()> {
    let names = disk.list(dir)?;
    let mut prev_crc = None;
    for number in names.iter().filter_map(|name| number_of(name, "wal")) {
        let path = segment_path(dir, number);
        let file = disk.open(&path, OpenMode::Existing)?;
        let SegmentFile { segment, header } = SegmentFile::read(number, path.clone(), file)?;
        let view = SegmentView {
            path,
            number,
            file_bytes: segment.file_bytes,
            header,
        };
        if visit(Item::Segment(&view)).is_break() {
            return Ok(());
        }
        let Some(header) = view.header else {
            prev_crc = None;
            continue;
        };
        // Continues the previous segment's checksum chain. If this segment is not its successor,
        // the first record fails the chain check.
        let first = prev_crc.take().unwrap_or(header.prev_crc);
        match walk_segment(&segment, first, visit)? {
            ControlFlow::Continue(last) => prev_crc = last,
            ControlFlow::Break(()) => return Ok(()),
        }
    }
    Ok(())
}

/// Visits the record groups of one segment. Returns its last checksum if it is sealed, for the next
/// segment.
fn walk_segment(
    segment: &Segment,
    mut prev_crc: u32,
    visit: &mut dyn FnMut(Item<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<(), Option<u32>>> {
    let mut window = ScanWindow::new(segment);
    let mut lsn = segment.base_lsn;
    while lsn < segment.limit_lsn() {
        let (whole, group) = match window.group(lsn, Some(prev_crc))? {
            Ok(found) => found,
            Err(bad) => {
                let lsn = lsn.saturating_add(bad.offset as u64);
                let offset = segment.offset_of(lsn);
                let flaw = bad.flaw;
                return Ok(visit(Item::Stop { lsn, offset, flaw }).map_continue(|()| None));
            }
        };
        for (offset, _, payload) in record::records_of(group) {
            let at = lsn + offset as u64;
            let head = &group[offset..offset + RECORD_HEADER_BYTES];
            let Ok(header) = record::decode_header(head, at) else {
                continue; // cannot happen: the group was valid
            };
            let item = Item::Record {
                header,
                offset: segment.offset_of(at),
                payload,
            };
            if visit(item).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        prev_crc = whole.last_crc;
        lsn += whole.padded_bytes();
        if whole.last_kind == KIND_SEAL {
            return Ok(ControlFlow::Continue(Some(prev_crc)));
        }
    }
    Ok(ControlFlow::Continue(None))
}

/// Returns the identity in the first valid header, if there is one.
///
/// # Errors
/// `Disk` if the directory or a segment cannot be read. Damage is no error.
pub fn identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>> {
    let mut found = None;
    walk(disk, dir, &mut |item| match item {
        Item::Segment(view) if view.header.is_none() => ControlFlow::Continue(()),
        Item::Segment(view) => {
            found = view.header.map(|header| header.identity);
            ControlFlow::Break(())
        }
        _ => ControlFlow::Break(()),
    })?;
    Ok(found)
}

/// Recovers the log in `dir` as opening it would. Use a disk that ignores writes:
/// [`FrozenDisk`](crate::disk::frozen::FrozenDisk).
///
/// # Errors
///
/// Fails if the log could not be opened: see [`Case`](super::Case).
pub fn check(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    visit: &mut dyn FnMut(Lsn, u8, &[u8]),
) -> Result<Recovered> {
    check_from(0, disk, dir, identity, visit)
}

/// Like [`check`], but skips the records before `first`, as [`Wal::open_from`](super::Wal::open_from) does.
pub(crate) fn check_from(
    first: Lsn,
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    visit: &mut dyn FnMut(Lsn, u8, &[u8]),
) -> Result<Recovered> {
    Ok(recovery::recover(disk, dir, identity, first, visit)?.recovered)
}

/// Recovers the log in `dir` as opening it would, and returns a reader of it. Use a disk that ignores
/// writes.
///
/// # Errors
///
/// As [`check`].
pub fn reader(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    visit: &mut dyn FnMut(Lsn, u8, &[u8]),
) -> Result<super::WalReader> {
    let found = recovery::recover(disk, dir, identity, 0, visit)?;
    let shared = Arc::new(super::reader::SegmentList {
        has_lent_its_room: false.into(),
        segments: found.segments.into(),
        end_lsn: found.recovered.end_lsn.into(),
    });
    Ok(super::WalReader { shared })
}
