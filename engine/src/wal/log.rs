//! The log: commit, rotation and release.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Instant;

use super::WalConfig;
use super::anchors::Anchors;
use super::error::{Result, WalError};
use super::group::{Group, check_size};
use super::lending::Lending;
use super::reader::{SegmentList, WalReader};
use super::record::{FIRST_MAX_PAYLOAD_BYTES, KIND_MARK, KIND_SEAL, MAX_GROUP_BYTES};
use super::recovery::{self, Recovered, RecoveredLog, Visit};
use super::segment::{
    HEADER_BYTES, LONG_RECORDS_VERSION, NEWEST_VERSION, Segment, SegmentHeader, VERSION, number_of,
    read_header,
};
use super::segment_pool::{MIN_SEGMENT_BYTES, SegmentFiles, SegmentPool, suitable_bytes};
use super::stats::WalStats;
use super::types::{FIRST_LSN, Identity, Lsn};
use super::zeroing::Zeroing;
use crate::activity::Activity;
use crate::disk::{AlignedBuf, BLOCK_BYTES, Disk};
use crate::mutations::{Mutation, is_on};

/// Divisor of the segment size that gives the low-space threshold. The log reports low space if the current
/// segment has fewer bytes left and the next one cannot be allocated.
const RESERVED_DIVISOR: u64 = 4;

/// The position of a committed record group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    /// Position of the group's first record. Add the offset that [`Group::push`] returned to
    /// get the position of another record.
    pub first_lsn: Lsn,
    /// The log position below which all records are durable.
    pub end_lsn: Lsn,
}

/// A request to remove old log segments. On a full disk, it may overtake the record groups that
/// wait for space.
///
/// The owner of a log may have to append some records again before the segments with their older
/// copies can be removed. On a full disk, these records would otherwise queue behind groups that
/// wait for the space of those very segments.
#[derive(Debug)]
pub struct EarlyRelease {
    /// The number of submitted groups that were complete when `group` was made. The release is
    /// dropped once another group completes, because `group` may then be outdated.
    pub after_groups: u64,
    /// The records that must be durable before the release.
    pub group: Group,
    /// The log position below which segments are then removed. `None` stands for the position of
    /// `group`.
    pub lsn: Option<Lsn>,
}

/// An open log. One owner writes, and [`WalReader`]s read in parallel.
pub struct Wal {
    dir: PathBuf,
    identity: Identity,
    /// The format version of new segments.
    version: u32,
    shared: Arc<SegmentList>,
    stats: Arc<WalStats>,
    pool: SegmentPool,
    /// The disk space that the log has lent to the store. `None` in a growing log, whose segments
    /// begin small and lend nothing.
    lending: Option<Lending>,
    active: Arc<Segment>,
    /// The log position of the next group commit: always the start of a block.
    end: Lsn,
    /// The checksum of the last record.
    prev_crc: u32,
    last_kind: u8,
    /// The error that stopped the log.
    poison: Option<String>,
    /// Whether the last write or change of segments failed because the disk was full, or an anchored
    /// file was gone.
    is_full: bool,
    /// The bytes at the end of each segment that only [`Wal::release_early`] may use.
    kept_bytes: u64,
    /// A reusable buffer for the log's internal records: durability markers and end-of-segment records.
    own: Group,
    zeroing: Zeroing,
    anchors: Option<Arc<Anchors>>,
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal")
            .field("dir", &self.dir)
            .field("end", &self.end)
            .field("poison", &self.poison)
            .finish_non_exhaustive()
    }
}

impl Wal {
    /// Opens the log in `dir`, or creates it. Removes a torn group at its end, and calls
    /// `visit` with every record in order. [`super::Case`] lists everything that can be found.
    /// If the log cannot be opened, no file is changed, although some records may have been
    /// visited.
    ///
    /// # Errors
    /// [`WalError::Unrecoverable`] if the log is damaged, or of another owner or version.
    /// [`WalError::Disk`] if the disk fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: WalConfig,
        identity: Identity,
        visit: &mut Visit<'_>,
    ) -> Result<(Self, Recovered)> {
        Self::open_from(0, disk, dir, config, identity, visit)
    }

    /// Opens a log like [`Wal::open`], but neither reads nor visits the records before the one at
    /// `first`. The skipped records are verified when they are read or scrubbed. Visits all records
    /// if the log has no such record.
    ///
    /// # Errors
    /// Returns the errors of [`Wal::open`].
    pub fn open_from(
        first: Lsn,
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: WalConfig,
        identity: Identity,
        visit: &mut Visit<'_>,
    ) -> Result<(Self, Recovered)> {
        let found = recover(&*disk, dir, identity, first, visit)?;
        Self::resume(found, false, disk, dir, config, identity)
    }

    /// Like [`Wal::open_from`], but opens a growing log: its segments begin small and double in size.
    pub(crate) fn open_growing(
        first: Lsn,
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: WalConfig,
        identity: Identity,
        visit: &mut Visit<'_>,
    ) -> Result<(Self, Recovered)> {
        let found = recover(&*disk, dir, identity, first, visit)?;
        Self::resume(found, true, disk, dir, config, identity)
    }

    /// Makes a recovered log ready for commits. Creates its first segment if it has none.
    fn resume(
        found: RecoveredLog,
        is_growing: bool,
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: WalConfig,
        identity: Identity,
    ) -> Result<(Self, Recovered)> {
        let stats = Arc::new(WalStats::default());
        let mut files = SegmentFiles {
            disk,
            dir: dir.to_owned(),
            config,
            last_bytes: is_growing.then(|| found.segments.last().map_or(0, |it| it.file_bytes)),
            suitable_bytes: suitable_bytes(0),
            spares: found.spares,
            released: VecDeque::new(),
        };
        let mut segments = found.segments;
        let mut recovered = found.recovered;
        if segments.is_empty() {
            let mut first = files.prepare(1, 0, false)?;
            first.base_lsn = FIRST_LSN;
            write_header(&first, VERSION, identity, 0)?;
            segments.push(Arc::new(first));
            recovered.segments = 1;
        }
        let active = segments[segments.len() - 1].clone();
        debug_assert!(
            segments.is_sorted_by(|a, b| a.number + 1 == b.number),
            "the log has a gap"
        );
        debug_assert!(
            segments.is_sorted_by_key(|it| it.base_lsn),
            "positions rise with the segments"
        );
        debug_assert!(
            active.base_lsn <= recovered.end_lsn,
            "the log ends in its last segment"
        );
        stats.segments.store(recovered.segments, Ordering::Relaxed);
        stats
            .start_lsn
            .store(recovered.start_lsn, Ordering::Relaxed);
        stats.end_lsn.store(recovered.end_lsn, Ordering::Relaxed);
        let shared = SegmentList {
            segments: RwLock::new(segments),
            end_lsn: AtomicU64::new(recovered.end_lsn),
            has_lent_its_room: AtomicBool::new(false),
        };
        let mut wal = Self {
            dir: dir.to_owned(),
            identity,
            version: VERSION,
            shared: Arc::new(shared),
            lending: (!is_growing).then(|| Lending::new(&files)),
            pool: SegmentPool::new(files, stats.clone())?,
            stats,
            end: recovered.end_lsn,
            prev_crc: found.prev_crc,
            last_kind: found.last_kind,
            poison: None,
            is_full: false,
            kept_bytes: 0,
            own: Group::new(),
            zeroing: Zeroing::default(),
            anchors: None,
            active,
        };
        wal.pool.promised = wal.active.number + u64::from(wal.last_kind == KIND_SEAL);
        wal.pool.prepare_ahead(wal.active.number + 1, wal.end);
        Ok((wal, recovered))
    }

    /// Raises the newest segment and all later ones to format 7, so that earlier releases refuse
    /// the log before they change anything. Call it after each open. A group that is too large for
    /// format 1 raises the format to 2. Returns whether the format was lower.
    ///
    /// # Errors
    ///
    /// Returns the disk's error. Only the first sector changes, so after a crash the header has
    /// either the old or the new format.
    pub fn raise_format(&mut self) -> Result<bool> {
        self.raise_format_to(NEWEST_VERSION)
    }

    /// Like [`Wal::raise_format`], but raises the log to the format that marks an embedded store
    /// whose compressed values release 0.3.0 cannot read.
    pub(crate) fn raise_format_for_compression(&mut self) -> Result<bool> {
        self.raise_format_to(super::segment::COMPRESSED_VERSION)
    }

    fn raise_format_to(&mut self, version: u32) -> Result<bool> {
        let header = read_header(&*self.active.file)?;
        let lower = header.filter(|header| header.version < version);
        if let Some(header) = lower {
            write_header(&self.active, version, self.identity, header.prev_crc)?;
        }
        self.version = header.map_or(version, |header| header.version.max(version));
        Ok(lower.is_some())
    }

    /// Whether nothing was released from the log in `dir`: it still has its first segment, or
    /// no segment at all. Reads only the names of files.
    ///
    /// # Errors
    /// [`WalError::Disk`] if the directory cannot be read.
    pub fn holds_its_start(disk: &dyn Disk, dir: &Path) -> Result<bool> {
        let names = disk.list(dir)?;
        let numbers = names.iter().filter_map(|name| number_of(name, "wal"));
        Ok(numbers.min().is_none_or(|first| first == 1))
    }

    /// Makes each later commit fail with [`WalError::NoSpace`] while the active segment, or the store
    /// of `anchors`, is not under its name, and while [`Anchors::survey`] misses an older segment.
    ///
    /// # Errors
    /// [`WalError::Disk`] if one of them is gone already.
    pub fn anchor(&mut self, anchors: Arc<Anchors>) -> Result<()> {
        for segment in self.shared.segments() {
            anchors.add_segment(&segment.path)?;
        }
        self.anchors = Some(anchors);
        Ok(())
    }

    /// Fails while an anchored file is gone. The log's paths may then name the files of another
    /// log, so it must not create or remove any.
    fn check_anchors(&self) -> Result<()> {
        let checked = self.anchors.as_ref().map_or(Ok(()), |it| it.check());
        checked.map_err(WalError::NoSpace)
    }

    /// Keeps `bytes` at the end of each segment for the group of an [`EarlyRelease`].
    pub fn keep_room_for_release(&mut self, bytes: u64) {
        self.kept_bytes = bytes.next_multiple_of(BLOCK_BYTES as u64);
        if let Some(lending) = &mut self.lending {
            lending.kept_bytes = self.kept_bytes;
        }
    }

    /// Returns the position at which the next record group is written, unless it needs a new
    /// segment.
    pub fn next_lsn(&self) -> Lsn {
        self.end
    }

    /// Writes the record group and makes it durable with one write and one sync, or three if it
    /// starts a new segment. The group keeps its records, so clear it before using it again. An
    /// empty group does nothing.
    ///
    /// If the disk is full, some blocks of the group may have been written. The next group starts
    /// at the same position. Leftover blocks after it are never mistaken for records, because they
    /// do not continue the chain of checksums.
    ///
    /// # Errors
    /// After [`WalError::TooLarge`] and [`WalError::NoSpace`] the log remains usable. After any
    /// other error, every later call fails with [`WalError::Latched`].
    pub fn commit(&mut self, group: &mut Group) -> Result<Committed> {
        self.check_poison()?;
        if group.is_empty() {
            return Ok(Committed {
                first_lsn: self.end,
                end_lsn: self.end,
            });
        }
        let bytes = group.padded_bytes();
        check_size("group", bytes, MAX_GROUP_BYTES)?;
        let committed = self.try_commit(group, bytes as u64);
        let committed = committed.map_err(|error| self.poison_unless_full(error));
        self.note_space();
        committed
    }

    fn try_commit(&mut self, group: &mut Group, bytes: u64) -> Result<Committed> {
        let is_long = |(_, _, payload): (_, _, &[u8])| payload.len() > FIRST_MAX_PAYLOAD_BYTES;
        if self.version < LONG_RECORDS_VERSION
            && (group.bytes() > 2 * FIRST_MAX_PAYLOAD_BYTES || group.iter().any(is_long))
        {
            self.raise_format_to(LONG_RECORDS_VERSION)?;
        }
        if self.last_kind == KIND_SEAL || !self.has_room(bytes) {
            let rotated = self.rotate(bytes);
            self.is_full = matches!(rotated, Err(WalError::NoSpace { .. }));
            rotated?;
        }
        debug_assert!(
            self.has_room(bytes),
            "the group would leave no room for the seal"
        );
        let first_lsn = self.append(group)?;
        self.stats.batch_records.record(group.records() as u64);
        self.stats.batch_bytes.record(bytes);
        self.zeroing.note_group(bytes);
        self.pool.prepare_ahead(self.active.number + 1, self.end);
        self.take_room_back();
        Ok(Committed {
            first_lsn,
            end_lsn: self.end,
        })
    }

    /// Returns whether the active segment has room for `bytes`, besides its seal record and the
    /// space reserved for an early release.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.end + bytes + self.kept_bytes + BLOCK_BYTES as u64 <= self.active.limit_lsn()
    }

    /// Writes the record group to the active segment, which has room for it.
    fn append(&mut self, group: &mut Group) -> Result<Lsn> {
        let first_lsn = self.end;
        debug_assert!(self.poison.is_none(), "a write follows a failed one");
        debug_assert_ne!(self.last_kind, KIND_SEAL, "the segment is sealed");
        debug_assert!(
            first_lsn.is_multiple_of(BLOCK_BYTES as u64),
            "the group would share a block with durable records"
        );
        let crc = group.finish(first_lsn, self.prev_crc, first_lsn);
        let offset = self.active.offset_of(first_lsn);
        let started = Instant::now();
        self.stats.writing.store(1, Ordering::Relaxed);
        let written = group.with_padding(|bytes| {
            if is_on(Mutation::AckBeforeSync) {
                self.active.file.write_at(bytes, offset)
            } else {
                self.active.file.write_durable(bytes, offset)
            }
        });
        self.stats.writing.store(0, Ordering::Relaxed);
        let written = written.map_err(|error| no_space(error.into()));
        let written = written.and_then(|()| self.check_anchors());
        self.is_full = matches!(written, Err(WalError::NoSpace(_)));
        written?;
        self.stats
            .sync_us
            .record(started.elapsed().as_micros() as u64);
        self.stats.syncs.fetch_add(1, Ordering::Relaxed);
        self.prev_crc = crc;
        self.last_kind = group.last_kind();
        self.end = first_lsn + group.padded_bytes() as u64;
        self.stats.end_lsn.store(self.end, Ordering::Relaxed);
        self.shared.end_lsn.store(self.end, Ordering::Release);
        Ok(first_lsn)
    }

    /// Writes zeroes after the end of the log, if that speeds up the next groups. A failure stops
    /// the log as a failed group commit does, unless the disk is merely full.
    pub(super) fn zero_ahead(&mut self) {
        let is_writable = self.poison.is_none() && self.last_kind != KIND_SEAL;
        if is_writable && let Some(range) = self.zeroing.take_due(&self.active, self.end) {
            debug_assert!(
                range.start >= self.active.offset_of(self.end),
                "the zeroes would overwrite records"
            );
            let _busy = Activity::LogZeroing.begin();
            let zeroes = AlignedBuf::zeroed((range.end - range.start) as usize);
            if let Err(error) = self.active.file.write_durable(&zeroes, range.start) {
                let error = self.poison_unless_full(no_space(error.into()));
                if self.poison.is_some() {
                    tracing::error!(%error, "the log takes no more writes");
                }
            }
        }
    }

    /// Starts the next segment, with room for a record group of `bytes`.
    fn rotate(&mut self, bytes: u64) -> Result<()> {
        let _busy = Activity::LogSegment.begin();
        self.check_anchors()?;
        let room = HEADER_BYTES + bytes + self.kept_bytes + BLOCK_BYTES as u64;
        // The next segment must exist before this one is sealed.
        let next = self.pool.take(self.active.number + 1, room);
        let mut segment = next.map_err(no_space)?;
        // Even a seal whose write fails may reach the disk.
        self.pool.promised = segment.number;
        if self.last_kind != KIND_SEAL {
            self.append_own(KIND_SEAL)?;
        }
        debug_assert_eq!(self.last_kind, KIND_SEAL, "only the last segment is open");
        debug_assert_eq!(segment.number, self.active.number + 1);
        segment.base_lsn = self.end;
        write_header(&segment, self.version, self.identity, self.prev_crc).map_err(no_space)?;
        if let Some(anchors) = &self.anchors {
            (anchors.add_segment(&segment.path)).map_err(WalError::NoSpace)?;
        }
        self.stats.syncs.fetch_add(1, Ordering::Relaxed);
        self.active = Arc::new(segment);
        self.last_kind = 0;
        self.shared.write().push(self.active.clone());
        self.stats.rotations.fetch_add(1, Ordering::Relaxed);
        self.stats.segments.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn append_own(&mut self, kind: u8) -> Result<()> {
        let mut own = std::mem::take(&mut self.own);
        own.clear();
        let appended = own.push_any(kind, &[]).and_then(|_| self.append(&mut own));
        self.own = own;
        appended.map(drop)
    }

    /// Writes a durability marker, unless the last record is one. The mark proves that everything
    /// before it was durable, and so is not a torn end. Called when the log is idle and at
    /// shutdown.
    ///
    /// # Errors
    /// Returns the errors of [`Wal::commit`].
    pub fn sync_mark(&mut self) -> Result<()> {
        self.check_poison()?;
        let full = !self.has_room(BLOCK_BYTES as u64);
        if !self.wants_mark() {
            return Ok(());
        }
        // If the segment has no room for both a durability marker and a seal record, seals it
        // instead. The seal record also proves that the earlier records were durable.
        let done = if full {
            self.rotate(0)
        } else {
            self.append_own(KIND_MARK)
        };
        let done = done.map_err(|error| self.poison_unless_full(error));
        self.note_space();
        done
    }

    /// Tries again to prepare the next segment, after the disk was full.
    pub(super) fn retry_space(&mut self) {
        if self.check_anchors().is_ok() {
            self.pool.retry(self.active.number + 1, self.end);
        }
        self.note_space();
    }

    /// Whether the next segment could not be prepared.
    pub(super) fn lacks_space(&self) -> bool {
        self.poison.is_none() && self.stats.prepare_failed.load(Ordering::Relaxed) != 0
    }

    /// [Lends](super::lending) some disk space to the store.
    pub(super) fn lend_room(&mut self) {
        if self.check_anchors().is_err() {
            return;
        }
        let Some(lending) = &self.lending else { return };
        self.pool.prepare_ahead(self.active.number + 1, self.end);
        self.pool.await_next(self.end);
        let lent = if self.pool.shorten_spare(lending.loan_bytes()) {
            Ok(())
        } else if let Some(next) = self.pool.prepared() {
            lending.lend(next, 0)
        } else {
            // Readers keep a `Segment` with the old file size. That is safe, because they read
            // nothing beyond the end of the log.
            let mut shorter = Segment::clone(&self.active);
            let lent = lending.lend(&mut shorter, self.active.offset_of(self.end));
            self.active = Arc::new(shorter);
            lent
        };
        if let Err(error) = lent {
            tracing::warn!(%error, "cannot shorten a log segment");
        }
        self.note_space();
    }

    /// Takes back the space lent to the store, so that all of it can be lent again the next time
    /// that the disk is full.
    fn take_room_back(&mut self) {
        if let (Some(lending), Some(next)) = (&mut self.lending, self.pool.prepared())
            && let Err(error) = lending.take_back(next, self.end)
        {
            tracing::warn!(%error, "cannot lengthen the next log segment again");
        }
    }

    /// Updates the log's low-space flags. The low-space warning comes before the log is full, so
    /// that Raft votes and pending entries can still be logged.
    fn note_space(&mut self) {
        if let Some(lending) = &self.lending {
            let lacks_next = self.lacks_space();
            let used = self.active.offset_of(self.end);
            let has_lent = match self.pool.prepared() {
                Some(next) => lending.is_nearly_spent(next, 0),
                None => lacks_next && lending.is_nearly_spent(&self.active, used),
            };
            let flag = &self.shared.has_lent_its_room;
            flag.store(has_lent, Ordering::Relaxed);
        }
        let left = self.active.limit_lsn().saturating_sub(self.end);
        let segment = self.active.limit_lsn() - self.active.base_lsn;
        let low = self.is_full || self.lacks_space() && left < segment / RESERVED_DIVISOR;
        self.stats
            .low_space
            .store(u64::from(low), Ordering::Relaxed);
    }

    /// Whether something was committed since the last durability marker.
    pub(super) fn wants_mark(&self) -> bool {
        self.poison.is_none() && !matches!(self.last_kind, KIND_MARK | KIND_SEAL | 0)
    }

    pub(super) fn stats_ref(&self) -> &WalStats {
        &self.stats
    }

    /// Removes all segments that end before `lsn`. Returns quickly and never fails: a segment that
    /// cannot be removed now is tried again at the next release. The owner of the log must check
    /// that its store's last checkpoint needs none of them.
    pub fn release(&mut self, lsn: Lsn) {
        if self.check_anchors().is_err() {
            return;
        }
        let released: Vec<_> = {
            let mut segments = self.shared.write();
            let successors = segments.iter().skip(1);
            let count = successors.take_while(|next| next.base_lsn <= lsn).count();
            segments.drain(..count).collect()
        };
        if released.is_empty() {
            return;
        }
        if let Some(anchors) = &self.anchors {
            anchors.release_segments(released.len());
        }
        self.pool.released_at_bytes = self.pool.log_bytes();
        let start = self.shared.start_lsn();
        debug_assert!(
            start <= lsn,
            "records from {lsn} to {start} are still needed"
        );
        debug_assert!(
            released.iter().all(|it| it.number < self.active.number),
            "the active segment stays"
        );
        self.stats.start_lsn.store(start, Ordering::Relaxed);
        self.stats
            .segments
            .fetch_sub(released.len() as u64, Ordering::Relaxed);
        let files = released.iter().map(|segment| {
            segment.file.unlock();
            (segment.number, segment.path.clone())
        });
        self.pool.dispose(files.collect());
        if self.lacks_space() {
            self.retry_space();
        }
    }

    /// Commits the group of `release` into the reserved space, and then releases the log. Returns
    /// false if that would remove no segment, or if the group cannot be written.
    pub(super) fn release_early(&mut self, mut release: EarlyRelease) -> bool {
        let lsn = release.lsn.unwrap_or(self.end);
        let oldest_end = self.reader().oldest_segment_end();
        if oldest_end.is_none_or(|end| lsn < end) {
            return false;
        }
        let kept_bytes = std::mem::take(&mut self.kept_bytes);
        let committed = self.commit(&mut release.group);
        self.kept_bytes = kept_bytes;
        if committed.is_err() {
            return false;
        }
        self.release(lsn);
        true
    }

    /// Keeps all further segments of a growing log small, because it is about to be closed.
    pub(crate) fn stop_growing(&mut self) {
        self.pool.stop_growing();
    }

    /// Removes the spare segment files of a growing log. If the log has much larger segments than
    /// `kept_bytes`, continues in one of that size and returns true, so that the large ones can be released.
    pub(crate) fn shrink(&mut self, kept_bytes: u64) -> Result<bool> {
        self.check_poison()?;
        self.pool.shrink(kept_bytes);
        let most = (kept_bytes + kept_bytes / 2).max(2 * MIN_SEGMENT_BYTES);
        let is_large = self.shared.segments().iter().any(|it| it.file_bytes > most);
        if is_large {
            self.rotate(0)?;
        } else if kept_bytes > 0 {
            // The disk may be full by the time of the next write.
            self.pool.prepare_ahead(self.active.number + 1, self.end);
            self.pool.await_next(self.end);
        }
        Ok(is_large)
    }

    /// Returns a reader.
    pub fn reader(&self) -> WalReader {
        WalReader {
            shared: self.shared.clone(),
        }
    }

    /// Returns the log's counters.
    pub fn stats(&self) -> Arc<WalStats> {
        self.stats.clone()
    }

    fn check_poison(&self) -> Result<()> {
        match &self.poison {
            Some(text) => Err(WalError::Latched(text.clone())),
            None => Ok(()),
        }
    }

    fn poison_unless_full(&mut self, error: WalError) -> WalError {
        if !matches!(error, WalError::NoSpace(_)) {
            self.poison = Some(error.to_string());
            self.stats.latched.store(1, Ordering::Relaxed);
        }
        error
    }
}

impl Drop for Wal {
    /// Unlocks the segments explicitly, because readers may keep them open.
    fn drop(&mut self) {
        for segment in self.shared.segments() {
            segment.file.unlock();
        }
    }
}

/// Recovers the log in `dir`. First creates the directory if it is missing, and syncs it so that
/// the names of its spare segments are durable.
fn recover(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    first: Lsn,
    visit: &mut Visit<'_>,
) -> Result<RecoveredLog> {
    disk.create_dir(dir)?;
    disk.sync_dir(dir)?;
    recovery::recover(disk, dir, identity, first, visit)
}

/// Turns a full disk into [`WalError::NoSpace`].
fn no_space(error: WalError) -> WalError {
    match error {
        WalError::Disk(error) if error.is_no_space() => WalError::NoSpace(error),
        error => error,
    }
}

fn write_header(segment: &Segment, version: u32, identity: Identity, prev_crc: u32) -> Result<()> {
    let header = SegmentHeader {
        version,
        number: segment.number,
        base_lsn: segment.base_lsn,
        identity,
        prev_crc,
    };
    Ok(segment.file.write_durable(&header.encode(), 0)?)
}
