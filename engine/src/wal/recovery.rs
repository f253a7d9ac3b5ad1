//! Log recovery: the states in which a log can be found when it is opened, and how each is handled.
//!
//! A group that is not intact at position *p* is *damage* if something proves that *p* had been
//! durable: an intact record later in the segment whose `durable_lsn` is greater than *p*, a later
//! segment with a header, or a record in the prepared next segment. Otherwise the power failed
//! while the group was written.
//!
//! | what is found | case | what is done |
//! |---|---|---|
//! | no segment, or only a first one without header and records | `New` | a log is created |
//! | intact groups, then zeroes | `CleanEnd` | the log goes on there |
//! | intact groups, then old bytes of a reused segment (records of lower positions) | `StaleRecords` | the log goes on there and overwrites them |
//! | the last group is not intact from its first record on, and nothing proves it was durable | `TornTail` | its remains are zeroed, and the log goes on there |
//! | the last group starts with intact records, and nothing proves it was durable | `TornGroup` | the same |
//! | a file for the next segment without header and records | `HalfPreparedSegment` | used as the next segment |
//! | a group is not intact, and something proves it was durable | `DamagedMiddle` | error; nothing is changed |
//! | the last segment ends within a group, or has no room for its seal record: its file was cut short | `DamagedMiddle` | error; nothing is changed |
//! | a segment has no valid header, but others or records follow it; or it does not follow its predecessor | `DamagedHeader` | error; nothing is changed |
//! | a number is missing, or a sealed segment has no successor | `MissingSegment` | error; nothing is changed |
//! | a header has another cluster id | `ForeignCluster` | error; nothing is changed |
//! | a header has another member id | `ForeignMember` | error; nothing is changed |
//! | a header has version 0 | `OlderVersion` | error; nothing is changed |
//! | a header has a higher version | `NewerVersion` | error; nothing is changed |
//!
//! A torn group is removed as a whole, even if some of its records are intact. It was never
//! acknowledged. Its remains are zeroed durably before anything new is written. Otherwise they
//! could look like the end of a later, shorter group.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{Result, WalError};
use super::record::{self, Flaw, KIND_SEAL};
use super::scan::{self, ScanWindow};
use super::segment::{
    COMPRESSED_VERSION, HEADER_BYTES, NEWEST_VERSION, Segment, SegmentFile, SegmentHeader, VERSION,
    number_of, read_header, segment_path,
};
use super::types::{Case, FIRST_LSN, Identity, Lsn};
use crate::disk::{self, AlignedBuf, Disk, OpenMode};
use crate::tuning::LOG_UNSEALED_SEARCH_BYTES;

/// The result of opening a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// How the log ended: `New`, `CleanEnd`, `StaleRecords`, `TornTail` or `TornGroup`.
    pub case: Case,
    /// Whether recovery found a preallocated, still unused next segment ([`Case::HalfPreparedSegment`]). This
    /// is normal, and no sign of damage.
    pub half_prepared: bool,
    /// The first position in the log.
    pub start_lsn: Lsn,
    /// The position of the next record.
    pub end_lsn: Lsn,
    /// Bytes that recovery cut from the end of the log because the last group commit was only partly written.
    pub truncated_bytes: u64,
    /// Number of log records that recovery passed to the caller for replay.
    pub records: u64,
    /// Number of segment files in the recovered log, not counting a preallocated one that is still unused.
    pub segments: u64,
}

/// A recovered log, ready for writing.
pub(super) struct RecoveredLog {
    pub(super) recovered: Recovered,
    /// The log's segments, in order. Empty if there is no log yet.
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) spares: Vec<PathBuf>,
    pub(super) prev_crc: u32,
    pub(super) last_kind: u8,
}

/// Called with position, kind and payload of a record.
pub(super) type Visit<'v> = dyn FnMut(Lsn, u8, &[u8]) + 'v;

/// Recovers the log in `dir`, which must exist, from the record at `first` on if it has one.
pub(super) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    first: Lsn,
    visit: &mut Visit<'_>,
) -> Result<RecoveredLog> {
    let names = disk.list(dir)?;
    let spares = names
        .iter()
        .filter(|name| number_of(name, "spare").is_some());
    let spares = spares.map(|name| dir.join(name)).collect();
    let numbers = names.iter().filter_map(|name| number_of(name, "wal"));
    if let Some(first) = numbers.clone().next() {
        // Checks the owner first. Opening a segment for writing waits for its file lock, and
        // another running member would never release that lock.
        let path = segment_path(dir, first);
        let header = read_header(&*disk.open(&path, OpenMode::Existing)?)?;
        check_owner(&path, header, identity)?;
    }
    let mut files = open_all(disk, dir, numbers)?;
    for file in &files {
        check_owner(&file.segment.path, file.header, identity)?;
    }
    let next = take_headerless_last(dir, &mut files)?;
    let segments = into_segments(files)?;
    let Some(last) = segments.last() else {
        if let Some(file) = &next {
            check_headerless(file, FIRST_LSN, u64::MAX)?;
        }
        return Ok(empty(spares, next.is_some()));
    };
    let mut walk = LogWalk::new(&segments);
    let skipped = walk.skip_to(first)?;
    for (at, segment) in segments.iter().enumerate().skip(skipped) {
        walk.segment(segment, segments.get(at + 1).map(|next| &**next), visit)?;
    }
    if let Some(file) = &next {
        // If the previous segment has no seal record, the headerless file can have records only if
        // that seal was lost too. So only the start of the file is searched.
        let is_sealed = walk.last_kind == KIND_SEAL;
        let bytes = if is_sealed {
            u64::MAX
        } else {
            LOG_UNSEALED_SEARCH_BYTES
        };
        check_headerless(file, walk.lsn, bytes)?;
        // A segment is sealed only after its successor has got its length.
        if is_sealed && file.file_bytes < HEADER_BYTES {
            return Err(cut_short(file, walk.lsn));
        }
    } else if walk.last_kind == KIND_SEAL {
        return Err(missing(dir, last.number + 1, walk.lsn));
    }
    check_not_cut_short(last, &walk)?;
    let (case, truncated_bytes) = cut_tail(last, &walk)?;
    // The last group may have been written but not synced when the process exited. From now on it
    // counts as durable, so it is written again and synced. A sync alone is not enough: after a
    // failed sync, the kernel may show data that the disk does not have, and not write it again.
    write_again(last, walk.last_group.max(last.base_lsn), walk.lsn)?;
    last.file.sync()?;
    let recovered = Recovered {
        case,
        half_prepared: next.is_some(),
        start_lsn: segments[0].base_lsn,
        end_lsn: walk.lsn,
        truncated_bytes,
        records: walk.records,
        segments: segments.len() as u64,
    };
    Ok(RecoveredLog {
        recovered,
        spares,
        prev_crc: walk.prev_crc.unwrap_or(0),
        last_kind: walk.last_kind,
        segments,
    })
}

fn empty(spares: Vec<PathBuf>, half_prepared: bool) -> RecoveredLog {
    let recovered = Recovered {
        case: Case::New,
        half_prepared,
        start_lsn: FIRST_LSN,
        end_lsn: FIRST_LSN,
        truncated_bytes: 0,
        records: 0,
        segments: 0,
    };
    RecoveredLog {
        recovered,
        segments: Vec::new(),
        spares,
        prev_crc: 0,
        last_kind: 0,
    }
}

/// Opens all segments. Fails if a number is missing.
fn open_all(
    disk: &dyn Disk,
    dir: &Path,
    numbers: impl Iterator<Item = u64>,
) -> Result<Vec<SegmentFile>> {
    let mut files: Vec<SegmentFile> = Vec::new();
    for number in numbers {
        if let Some(before) = files.last().map(|file| &file.segment)
            && before.number + 1 != number
        {
            return Err(missing(dir, before.number + 1, before.base_lsn));
        }
        let path = segment_path(dir, number);
        let file = disk.open_log(&path, OpenMode::Existing)?;
        files.push(SegmentFile::read(number, path, file)?);
    }
    Ok(files)
}

/// Fails if the header has another version, cluster or member.
fn check_owner(path: &Path, header: Option<SegmentHeader>, identity: Identity) -> Result<()> {
    let Some(header) = header else {
        return Ok(());
    };
    let version = header.version;
    let found = header.identity;
    let (case, message) = if version > NEWEST_VERSION && version != COMPRESSED_VERSION {
        let message = format!(
            "format {version} is newer than this program's {NEWEST_VERSION}; run a newer varve"
        );
        (Case::NewerVersion, message)
    } else if version < VERSION {
        let message = format!(
            "format {version} is older than this program's {VERSION}, and there is no way to read it; run an older varve"
        );
        (Case::OlderVersion, message)
    } else if found.cluster_id != identity.cluster_id {
        let theirs = found.cluster_id;
        let ours = identity.cluster_id;
        let message = format!(
            "this is the log of cluster {theirs:x}, not of {ours:x}; check the data directory and the initial cluster settings"
        );
        (Case::ForeignCluster, message)
    } else if found.member_id != identity.member_id {
        let theirs = found.member_id;
        let ours = identity.member_id;
        let message = format!(
            "this is the log of member {theirs:x}, not of {ours:x}; check the data directory"
        );
        (Case::ForeignMember, message)
    } else {
        return Ok(());
    };
    Err(unrecoverable(case, path, message, None))
}

/// Removes the last file from the list if it has no header. It is probably the next segment, or
/// the first one of a new log.
fn take_headerless_last(dir: &Path, files: &mut Vec<SegmentFile>) -> Result<Option<Segment>> {
    let Some(last) = files.pop_if(|last| last.header.is_none()) else {
        return Ok(None);
    };
    if files.is_empty() && last.segment.number != 1 {
        let what = format!(
            "the header is damaged, and the segments before it are gone from {}",
            dir.display()
        );
        return Err(damaged_header(&last.segment, &what, None));
    }
    Ok(Some(last.segment))
}

fn into_segments(files: Vec<SegmentFile>) -> Result<Vec<Arc<Segment>>> {
    let mut segments: Vec<Arc<Segment>> = Vec::new();
    for SegmentFile { segment, header } in files {
        let follows = segments
            .last()
            .is_none_or(|before| segment.base_lsn > before.base_lsn);
        let names_itself = header.is_some_and(|header| header.number == segment.number);
        if !names_itself || !follows {
            let what = "the header is damaged; the records in it may be whole";
            return Err(damaged_header(&segment, what, None));
        }
        segments.push(Arc::new(segment));
    }
    Ok(segments)
}

/// Fails if a file without a header has a record at or after `end` in its first `bytes`. Records
/// are written only after the header, so the header must then have been damaged.
fn check_headerless(file: &Segment, end: Lsn, bytes: u64) -> Result<()> {
    let Some((offset, lsn)) = scan::find_any_record(file, end, bytes)? else {
        return Ok(());
    };
    let what = format!(
        "the header is damaged, but there are records in it (lsn {lsn} at offset {offset})"
    );
    Err(damaged_header(file, &what, Some(lsn)))
}

/// Visits all record groups of all segments.
struct LogWalk<'s> {
    segments: &'s [Arc<Segment>],
    lsn: Lsn,
    /// The log position at which replay starts. Earlier records are not passed to the caller.
    first: Lsn,
    /// The log position at which the last intact group commit read so far begins.
    last_group: Lsn,
    /// The checksum of the last record, unless none was read yet.
    prev_crc: Option<u32>,
    /// The kind of the last record in the segment, or 0 if there is none.
    last_kind: u8,
    records: u64,
    /// Why the scan of the last segment stopped: the flaw of the next record, and the number of
    /// intact records before it in the same group.
    end: (Flaw, usize),
}

impl<'s> LogWalk<'s> {
    fn new(segments: &'s [Arc<Segment>]) -> Self {
        let lsn = segments[0].base_lsn;
        Self {
            segments,
            lsn,
            first: 0,
            last_group: lsn,
            prev_crc: None,
            last_kind: 0,
            records: 0,
            end: (Flaw::Empty, 0),
        }
    }

    /// Skips to the group with the record at `first`, if that group is intact. Returns the number
    /// of segments before the walk's position.
    fn skip_to(&mut self, first: Lsn) -> Result<usize> {
        let after = self.segments.partition_point(|it| it.base_lsn <= first);
        if let Some(at) = after.checked_sub(1)
            && let Some(group) = scan::group_of(&self.segments[at], first)?
        {
            self.lsn = group;
            self.first = first;
            return Ok(at);
        }
        Ok(0)
    }

    /// Fails unless `segment` continues the records read so far, in both position and checksum
    /// chain.
    fn enter(&mut self, segment: &Segment) -> Result<()> {
        let header_crc = read_header(&*segment.file)?.map_or(0, |header| header.prev_crc);
        if self.lsn != segment.base_lsn || self.prev_crc.is_some_and(|crc| crc != header_crc) {
            let end = self.lsn;
            let what =
                format!("the segment does not follow the one before it, which ends at lsn {end}");
            return Err(damaged_header(segment, &what, Some(segment.base_lsn)));
        }
        self.prev_crc = Some(header_crc);
        self.last_kind = 0;
        Ok(())
    }

    /// Visits the records of one segment. If there is a next segment, this one must be
    /// complete.
    fn segment(
        &mut self,
        segment: &Segment,
        next: Option<&Segment>,
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        let begins_inside = self.prev_crc.is_none() && self.lsn > segment.base_lsn;
        if !begins_inside {
            self.enter(segment)?;
        }
        // Reads sealed segments with direct I/O. They can add up to a gigabyte that is never read
        // again, and would fill the page cache.
        let mut window = match next {
            Some(_) => ScanWindow::direct(segment),
            None => ScanWindow::new(segment),
        };
        let mut sealed = false;
        while !sealed && self.lsn < segment.limit_lsn() {
            let (whole, group) = match window.group(self.lsn, self.prev_crc)? {
                Ok(found) => found,
                Err(bad) => {
                    let lsn = self.lsn + bad.offset as u64;
                    self.end = (bad.flaw, bad.whole);
                    return self.check_not_durable(segment, next, &mut window, lsn);
                }
            };
            for (offset, kind, payload) in record::records_of(group) {
                let lsn = self.lsn + offset as u64;
                if kind <= record::MAX_KIND && lsn >= self.first {
                    visit(lsn, kind, payload);
                    self.records += 1;
                }
            }
            self.last_group = self.lsn;
            self.lsn += whole.padded_bytes();
            self.prev_crc = Some(whole.last_crc);
            self.last_kind = whole.last_kind;
            sealed = whole.last_kind == KIND_SEAL;
        }
        self.end = (Flaw::Empty, 0);
        match next {
            Some(_) if !sealed => self.check_not_durable(segment, next, &mut window, self.lsn),
            _ => Ok(()),
        }
    }

    /// Fails if a later record proves that the invalid data at position `bad` was once durable, and
    /// so is corrupt instead of torn.
    fn check_not_durable(
        &self,
        segment: &Segment,
        next: Option<&Segment>,
        window: &mut ScanWindow<'_>,
        bad: Lsn,
    ) -> Result<()> {
        let evidence = window.find_evidence(bad + 1, bad)?;
        if evidence.is_none() && next.is_none() {
            return Ok(());
        }
        let mut whole = String::new();
        if let Some(from) = evidence {
            let (records, to) = window.whole_after(from)?;
            whole = format!("; after it {records} records from lsn {from} to {to} are whole");
        }
        if let (Some(next), Some(last)) = (next, self.segments.last()) {
            whole += &format!("; segments {} to {} follow it", next.number, last.number);
        }
        let message = format!(
            "record at offset {} (lsn {bad}) of segment {} is damaged: {}. It had been synced{whole}. Records before it, up to lsn {}, are whole. Nothing was changed: set the directory aside and restore it from a backup",
            segment.offset_of(bad),
            segment.number,
            self.end.0.as_str(),
            self.lsn,
        );
        Err(unrecoverable(
            Case::DamagedMiddle,
            &segment.path,
            message,
            Some(bad),
        ))
    }
}

/// Fails if the last segment ends within a group, or leaves no room for its seal record. A commit is
/// written only where it leaves that room, so the end of the file is missing, as after an incomplete copy.
fn check_not_cut_short(last: &Segment, walk: &LogWalk<'_>) -> Result<()> {
    let has_room = walk.lsn + disk::BLOCK_BYTES as u64 <= last.limit_lsn();
    if walk.last_kind == KIND_SEAL || has_room && walk.end.0 != Flaw::Short {
        return Ok(());
    }
    Err(cut_short(last, walk.lsn))
}

fn cut_short(segment: &Segment, end: Lsn) -> WalError {
    let message = format!(
        "the file was cut short after {} bytes, so later records may be missing. Nothing was changed: bring the whole file back, or set the directory aside and restore it from a backup",
        segment.file_bytes
    );
    unrecoverable(Case::DamagedMiddle, &segment.path, message, Some(end))
}

/// Zeroes the remains of a torn group. Returns how the log ended, and how many bytes were
/// removed.
fn cut_tail(last: &Segment, walk: &LogWalk<'_>) -> Result<(Case, u64)> {
    if walk.last_kind == KIND_SEAL {
        return Ok((Case::CleanEnd, 0));
    }
    let leftover = ScanWindow::new(last).leftover(walk.lsn)?;
    let (from, to) = match leftover.records {
        Some(records) => records,
        // No block after the end looks like a record at its position, so nothing needs to be
        // zeroed.
        None if leftover.zero => return Ok((Case::CleanEnd, 0)),
        None => return Ok((Case::StaleRecords, 0)),
    };
    let zeroes = AlignedBuf::zeroed((to - from) as usize);
    last.file.write_durable(&zeroes, last.offset_of(from))?;
    let case = if walk.end.1 == 0 {
        Case::TornTail
    } else {
        Case::TornGroup
    };
    Ok((case, to - walk.lsn))
}

/// Writes the last group and the header again. The header may be the last thing written before
/// a failed sync.
fn write_again(last: &Segment, group: Lsn, end: Lsn) -> Result<()> {
    write_range_again(last, 0, HEADER_BYTES)?;
    if group < end {
        return write_range_again(last, last.offset_of(group), last.offset_of(end));
    }
    Ok(())
}

fn write_range_again(segment: &Segment, from: u64, to: u64) -> Result<()> {
    let mut bytes = AlignedBuf::zeroed((to - from) as usize);
    segment.file.read_exact_at(&mut bytes, from)?;
    Ok(disk::write_again(&*segment.file, &bytes, from)?)
}

fn missing(dir: &Path, number: u64, lsn: Lsn) -> WalError {
    let message = format!(
        "segment {number} is missing, though others show that it was there. Nothing was changed: bring the file back, or set the directory aside and restore it from a backup"
    );
    let path = segment_path(dir, number);
    unrecoverable(Case::MissingSegment, &path, message, Some(lsn))
}

fn damaged_header(segment: &Segment, what: &str, lsn: Option<Lsn>) -> WalError {
    let message = format!(
        "{what}. Nothing was changed: set the directory aside and restore it from a backup"
    );
    unrecoverable(Case::DamagedHeader, &segment.path, message, lsn)
}

fn unrecoverable(case: Case, path: &Path, message: String, lsn: Option<Lsn>) -> WalError {
    WalError::Unrecoverable {
        case,
        path: path.to_owned(),
        message,
        lsn,
    }
}
