//! Manages the files of future and released log segments: preallocation, reuse and removal.
//!
//! The next segment is prepared in advance, usually by a thread. Released segments are kept to be
//! used again, because a write to a new file also changes its metadata. The thread keeps as many of
//! these spares as the log has lately needed, and at least a few.
//!
//! A segment has about a quarter of the log's length, from 8 MiB to the configured size. So the unused parts
//! of the files stay in proportion. The segments of a *growing* log begin even smaller and double, as far
//! as the disk has room.
//!
//! # Invariants
//! 1. Before a segment is sealed, the next one exists durably under its final name, without a
//!    header. Its content is zeroes or old records. From then on it is *promised*: it stays even on
//!    a full disk, because a seal without a successor means that a file was lost.
//! 2. Segments are created and removed in order, each durably before the next. So a crash
//!    leaves no gap.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};

use super::WalConfig;
use super::error::{Result, WalError};
use super::lending::is_long_enough;
use super::segment::{HEADER_BYTES, Segment, segment_path, spare_path};
use super::stats::WalStats;
use super::types::Lsn;
use crate::activity::Activity;
use crate::disk::{AlignedBuf, BLOCK_BYTES, Disk, DiskError, File, OpenMode};
use crate::threads::{self, JoinHandle};
use crate::tuning::{
    LOG_BUSY_TIME, LOG_CLOSING_REMOVALS, LOG_LEAST_SEGMENT_BYTES, LOG_REMOVAL_PAUSE,
    LOG_REMOVAL_STEP_BYTES, LOG_SEGMENT_DIVISOR, LOG_SPARE_CHECK_INTERVAL, LOG_TIGHT_DISK_BYTES,
};

/// Size in bytes of the first and smallest segment of a WAL whose segments start small and double.
pub(super) const MIN_SEGMENT_BYTES: u64 = 64 << 10;
/// Limits a log segment to the disk's free space divided by this, but not to less than the minimum
/// segment size. With a larger divisor, a long log would need more file descriptors than a node
/// reserves.
const FREE_DIVISOR: u64 = 8;
/// The counterpart of [`FREE_DIVISOR`] for the log of an embedded database, which may share a small disk.
pub(crate) const GROWING_FREE_DIVISOR: u64 = 64;

/// Returns the size of a log segment for a log of this length.
pub(super) fn suitable_bytes(log_bytes: u64) -> u64 {
    1 << (log_bytes / LOG_SEGMENT_DIVISOR)
        .max(LOG_LEAST_SEGMENT_BYTES)
        .ilog2()
}

/// Creates, reuses and removes segment files.
pub(super) struct SegmentFiles {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) config: WalConfig,
    /// Size in bytes of the newest segment, which the next one may double. `None` unless the log is growing.
    pub(super) last_bytes: Option<u64>,
    /// The size in bytes that suits the length of the log, before the configured limit applies.
    pub(super) suitable_bytes: u64,
    /// Files of released segments, oldest first. The newest file is reused first, so that the small
    /// files of a new log stay small until they are removed.
    pub(super) spares: Vec<PathBuf>,
    /// Number and path of the segments that the log no longer needs and that await recycling or deletion,
    /// oldest first.
    pub(super) released: VecDeque<(u64, PathBuf)>,
}

impl SegmentFiles {
    /// Prepares log segment `number` with room for at least `bytes`. If the disk is too full for
    /// that, removes the file, unless it `is_promised`.
    pub(super) fn prepare(
        &mut self,
        number: u64,
        bytes: u64,
        is_promised: bool,
    ) -> Result<Segment> {
        let _busy = Activity::LogSegment.begin();
        let path = segment_path(&self.dir, number);
        let prepared = self.prepare_at(&path, number, bytes);
        if let Err(WalError::Disk(error)) = &prepared
            && error.is_no_space()
            && !is_promised
            && let Err(error) = self.disk.remove(&path)
            && !error.is_not_found()
        {
            // A half-prepared segment is useless, and occupies disk space that may be needed.
            tracing::warn!(%error, "cannot remove a half-prepared log segment");
        }
        prepared
    }

    fn prepare_at(&mut self, path: &Path, number: u64, bytes: u64) -> Result<Segment> {
        let mut written_bytes = 0;
        let file = match self.spares.last() {
            Some(spare) if !self.disk.exists(path)? => {
                let file = self.disk.open_log(spare, OpenMode::Existing)?;
                clear_header(&*file)?;
                self.disk.rename(spare, path)?;
                self.spares.pop();
                written_bytes = file.len()?;
                file
            }
            _ => {
                let file = self.disk.open_log(path, OpenMode::Create)?;
                clear_header(&*file)?;
                file
            }
        };
        let free = self.disk.free_bytes(&self.dir);
        let length = file.len()?;
        // An oversized spare, left from a time when the log was longer, is truncated gradually,
        // because freeing many blocks may stall the disk.
        let mut most = (2 * self.suitable_bytes)
            .min(self.config.segment_bytes)
            .max(length.saturating_sub(LOG_REMOVAL_STEP_BYTES));
        if let Some(last) = self.last_bytes {
            let room = free / GROWING_FREE_DIVISOR;
            most = most
                .min(self.config.segment_bytes)
                .min(room.min(2 * last).max(MIN_SEGMENT_BYTES));
        }
        let wanted = most
            .min(self.config.segment_bytes)
            .min(self.suitable_bytes)
            .min(LOG_LEAST_SEGMENT_BYTES.max(free / FREE_DIVISOR));
        if length > file_size(most) {
            file.truncate(file_size(most))?;
        }
        let file_bytes = match grow(&*file, wanted.max(bytes)) {
            // On a full disk, a file that is shorter than wanted is accepted. The log may have lent
            // the rest of its space to the store.
            Err(WalError::Disk(error))
                if error.is_no_space() && length >= bytes && is_long_enough(length, wanted) =>
            {
                grow(&*file, 0)?
            }
            grown => grown?,
        };
        self.disk.sync_dir(&self.dir)?;
        self.last_bytes = self.last_bytes.map(|_| file_bytes);
        Ok(Segment {
            number,
            base_lsn: 0, // set when the log reaches the segment
            path: path.to_owned(),
            file,
            file_bytes,
            written_bytes,
        })
    }

    fn is_tight(&self) -> bool {
        self.last_bytes.is_some() && self.disk.free_bytes(&self.dir) < LOG_TIGHT_DISK_BYTES
    }

    /// Keeps up to `most` spare segment files, and removes the other released segments.
    fn dispose(&mut self, most: usize) -> Result<()> {
        while let Some((number, path)) = self.released.front() {
            let spare = spare_path(&self.dir, *number);
            // The file is already renamed if an earlier attempt failed in its sync.
            let is_renamed = !self.disk.exists(path)?;
            let is_kept = self.spares.len() < most && !self.is_tight();
            match (is_kept, is_renamed) {
                (true, false) => self.disk.rename(path, &spare)?,
                (true, true) => {}
                (false, false) => self.disk.remove(path)?,
                (false, true) => self.disk.remove(&spare)?,
            }
            self.disk.sync_dir(&self.dir)?;
            // The file becomes a spare only after the sync. A spare loses its header when it is
            // reused, and must not reappear under its old name.
            if is_kept {
                self.spares.push(spare);
            }
            self.released.pop_front();
        }
        Ok(())
    }

    /// Removes a spare segment file if there are too many. Returns whether it did.
    fn remove_extra_spare(&mut self) -> bool {
        let is_extra = self.spares.len() > self.config.spare_segments || self.is_tight();
        is_extra && self.remove_oldest_spare()
    }

    fn shrink(&mut self, next_bytes: u64) {
        self.last_bytes = self.last_bytes.map(|_| next_bytes / 2);
        while self.remove_oldest_spare() {}
    }

    fn remove_oldest_spare(&mut self) -> bool {
        // If the removal fails, the next startup finds the file.
        !self.spares.is_empty() && self.disk.remove(&self.spares.remove(0)).is_ok()
    }

    /// If there are more spare segment files than are configured and more than are `wanted`,
    /// truncates a spare by one step and eventually removes it. On a nearly full disk, none are
    /// wanted. Returns whether a spare was truncated or removed.
    pub(super) fn shorten_extra_spare(&mut self, wanted: usize) -> bool {
        let count = self.spares.len();
        if count == 0 {
            return false;
        }
        let is_extra = count > self.config.spare_segments
            && (count > wanted || self.disk.free_bytes(&self.dir) < LOG_TIGHT_DISK_BYTES);
        (is_extra || self.is_tight()) && self.shorten_spare(LOG_REMOVAL_STEP_BYTES)
    }

    /// Truncates the oldest spare segment file by `bytes`, or removes it if it is no longer than
    /// that. Returns whether it did either.
    fn shorten_spare(&mut self, bytes: u64) -> bool {
        let Some(spare) = self.spares.first() else {
            return false;
        };
        let _busy = Activity::Truncation.begin();
        let shortened = self.disk.open(spare, OpenMode::Existing).and_then(|file| {
            let left = file.len()?.saturating_sub(bytes);
            file.truncate(left).map(|()| left > 0)
        });
        shortened.unwrap_or(false) || self.remove_oldest_spare()
    }

    fn dispose_or_warn(&mut self, most: usize) {
        if let Err(error) = self.dispose(most) {
            // The failure loses no data. The disposal is retried when the log next releases
            // segments.
            tracing::warn!(%error, "cannot dispose of a released log segment yet");
        }
    }
}

/// Clears the header of a reused file durably, before the file gets its new name. Also clears
/// it if it seems to be zero: after a failed sync, the page cache may hold zeroes that the disk
/// does not have and that no later sync writes.
fn clear_header(file: &dyn File) -> std::result::Result<(), DiskError> {
    if !file.is_empty()? {
        file.write_durable(&AlignedBuf::zeroed(BLOCK_BYTES), 0)?;
    }
    Ok(())
}

/// Returns the size of a log segment file with room for `bytes`.
fn file_size(bytes: u64) -> u64 {
    bytes.next_multiple_of(HEADER_BYTES).max(2 * HEADER_BYTES)
}

/// Reserves room for `bytes` in the file, durably. Returns its length.
pub(super) fn grow(file: &dyn File, bytes: u64) -> Result<u64> {
    let bytes = file_size(bytes);
    let length = file.len()?;
    if length < bytes {
        file.allocate(length, bytes - length)?;
    }
    // Syncs even if the file was long enough, because an earlier attempt may have failed before its
    // sync.
    file.sync()?;
    Ok(length.max(bytes))
}

enum PoolJob {
    Prepare {
        number: u64,
        suitable_bytes: u64,
        is_promised: bool,
        reply: Sender<Result<Segment>>,
    },
    Dispose(Vec<(u64, PathBuf)>),
    ShortenSpare {
        bytes: u64,
        reply: Sender<bool>,
    },
    Shrink {
        next_bytes: u64,
        reply: Sender<()>,
    },
}

enum NextSegment {
    /// Not prepared yet, or the last attempt failed.
    None,
    Ready(Segment),
    Pending(Receiver<Result<Segment>>),
}

/// Prepares log segments, either directly or on a background thread.
pub(super) struct SegmentPool {
    next: NextSegment,
    /// The number of the newest segment whose predecessor may have a seal on the disk.
    pub(super) promised: u64,
    /// The position that the log must reach before a failed preallocation of the next segment is retried.
    retry_at: Lsn,
    /// The length of the log in bytes just before it last released segments.
    pub(super) released_at_bytes: u64,
    stats: Arc<WalStats>,
    config: WalConfig,
    /// The manager of the segment files. `None` if the background thread owns it.
    files: Option<SegmentFiles>,
    thread: Option<(Sender<PoolJob>, JoinHandle<SegmentFiles>)>,
}

impl SegmentPool {
    pub(super) fn new(files: SegmentFiles, stats: Arc<WalStats>) -> Result<Self> {
        let config = files.config.clone();
        let mut own = None;
        let mut thread = None;
        if config.prepare_in_background {
            let (jobs, queue) = unbounded();
            let dir = files.dir.clone();
            let handle = threads::Builder::new()
                .name("wal-segments".into())
                .spawn(move || run(files, &queue))
                .map_err(|e| DiskError::io("start a thread for", &dir, 0, e))?;
            thread = Some((jobs, handle));
        } else {
            own = Some(files);
        }
        Ok(Self {
            next: NextSegment::None,
            promised: 0,
            retry_at: 0,
            released_at_bytes: 0,
            stats,
            config,
            files: own,
            thread,
        })
    }

    /// Starts preparing segment `number`, unless that is done or running. `end` is the current end
    /// of the log. A failure is reported in the stats, and retried once the log has grown by a
    /// sixteenth of a small segment.
    pub(super) fn prepare_ahead(&mut self, number: u64, end: Lsn) {
        self.poll(end);
        if !matches!(self.next, NextSegment::None) || end < self.retry_at {
            return;
        }
        let suitable_bytes = self.suitable_bytes();
        if let Some(files) = &mut self.files {
            files.suitable_bytes = suitable_bytes;
            let result = files.prepare(number, 0, number == self.promised);
            self.arrived(result, end);
        } else if let Some(receiver) = self.ask_thread(number) {
            self.next = NextSegment::Pending(receiver);
        }
    }

    /// Asks the background thread to prepare segment `number`. Returns `None` if there is no thread.
    fn ask_thread(&self, number: u64) -> Option<Receiver<Result<Segment>>> {
        let (jobs, _) = self.thread.as_ref()?;
        let (reply, receiver) = bounded(1);
        let job = PoolJob::Prepare {
            number,
            suitable_bytes: self.suitable_bytes(),
            is_promised: number == self.promised,
            reply,
        };
        jobs.send(job).ok().map(|()| receiver)
    }

    /// Like [`SegmentPool::prepare_ahead`], but tries again at once after a failure.
    pub(super) fn retry(&mut self, number: u64, end: Lsn) {
        self.retry_at = 0;
        self.prepare_ahead(number, end);
    }

    pub(super) fn log_bytes(&self) -> u64 {
        let [start, end] =
            [&self.stats.start_lsn, &self.stats.end_lsn].map(|it| it.load(Ordering::Relaxed));
        end.saturating_sub(start)
    }

    fn suitable_bytes(&self) -> u64 {
        suitable_bytes(self.log_bytes().max(self.released_at_bytes))
    }

    fn poll(&mut self, end: Lsn) {
        if let NextSegment::Pending(receiver) = &self.next
            && let Ok(result) = receiver.try_recv()
        {
            self.arrived(result, end);
        }
    }

    /// Reports in the stats whether preparing a segment failed, and why.
    fn note(&self, result: &Result<Segment>) {
        let too_many_files =
            matches!(result, Err(WalError::Disk(error)) if error.is_too_many_files());
        let stats = &self.stats;
        stats
            .too_many_files
            .store(too_many_files.into(), Ordering::Relaxed);
        stats
            .prepare_failed
            .store(result.is_err().into(), Ordering::Relaxed);
    }

    fn arrived(&mut self, result: Result<Segment>, end: Lsn) {
        self.note(&result);
        self.next = match result {
            Ok(prepared) => NextSegment::Ready(prepared),
            Err(error) => {
                tracing::warn!(%error, "cannot prepare the next log segment yet");
                self.retry_at = end + self.config.segment_bytes.min(LOG_LEAST_SEGMENT_BYTES) / 16;
                NextSegment::None
            }
        };
    }

    /// Waits for a running preparation to finish. `end` is the current end of the log.
    pub(super) fn await_next(&mut self, end: Lsn) {
        if let NextSegment::Pending(receiver) = &self.next {
            let result = threads::receive(receiver).unwrap_or(Err(WalError::Closed));
            self.arrived(result, end);
        }
    }

    /// Returns log segment `number` with room for `bytes`. Waits until it is prepared.
    pub(super) fn take(&mut self, number: u64, bytes: u64) -> Result<Segment> {
        self.await_next(0);
        let next = std::mem::replace(&mut self.next, NextSegment::None);
        let mut segment = if let NextSegment::Ready(segment) = next {
            segment
        } else {
            // Tries again. This time the caller needs the segment, so an error is returned.
            let result = if let Some(files) = &mut self.files {
                files.prepare(number, bytes, number == self.promised)
            } else {
                let receiver = self.ask_thread(number).ok_or(WalError::Closed)?;
                threads::receive(&receiver).unwrap_or(Err(WalError::Closed))
            };
            self.note(&result);
            result?
        };
        // A record group that is larger than a segment gets a larger segment.
        if segment.file_bytes < file_size(bytes) {
            segment.file_bytes = grow(&*segment.file, bytes)?;
        }
        Ok(segment)
    }

    /// Returns the next log segment, if it is prepared.
    pub(super) fn prepared(&mut self) -> Option<&mut Segment> {
        match &mut self.next {
            NextSegment::Ready(segment) => Some(segment),
            NextSegment::None | NextSegment::Pending(_) => None,
        }
    }

    /// Frees up to `bytes` of a spare segment file. Returns whether there was one.
    pub(super) fn shorten_spare(&mut self, bytes: u64) -> bool {
        if let Some(files) = &mut self.files {
            return files.shorten_spare(bytes);
        }
        let (reply, receiver) = bounded(1);
        let job = PoolJob::ShortenSpare { bytes, reply };
        let is_asked = (self.thread.as_ref()).is_some_and(|(jobs, _)| jobs.send(job).is_ok());
        is_asked && threads::receive(&receiver).unwrap_or(false)
    }

    /// Disposes of released segments, oldest first.
    pub(super) fn dispose(&mut self, released: Vec<(u64, PathBuf)>) {
        if let Some(files) = &mut self.files {
            files.released.extend(released);
            files.dispose_or_warn(self.config.spare_segments);
        } else if let Some((jobs, _)) = &self.thread {
            // If the thread has exited, the next startup finds the files.
            let _ = jobs.send(PoolJob::Dispose(released));
        }
    }

    /// Removes all spare segment files of a growing log. The next segment will have about `next_bytes`, and at
    /// least the minimum size.
    pub(super) fn shrink(&mut self, next_bytes: u64) {
        self.await_next(0);
        self.next = NextSegment::None;
        self.released_at_bytes = 0;
        let (reply, receiver) = bounded(1);
        if let Some(files) = &mut self.files {
            files.shrink(next_bytes);
        } else if let Some((jobs, _)) = &self.thread
            && jobs.send(PoolJob::Shrink { next_bytes, reply }).is_ok()
        {
            let _ = threads::receive(&receiver);
        }
    }

    /// Stops the thread. From now on, segments have the minimum size, and none is kept as a spare.
    pub(super) fn stop_growing(&mut self) {
        self.end_thread();
        self.config.spare_segments = 0;
        self.config.segment_bytes = self.config.segment_bytes.min(MIN_SEGMENT_BYTES);
        if let Some(files) = &mut self.files {
            files.config = self.config.clone();
        }
    }

    /// Stops the thread, and takes over the management of the files.
    fn end_thread(&mut self) {
        if let Some((jobs, thread)) = self.thread.take() {
            drop(jobs);
            self.files = thread.join().ok();
        }
    }
}

impl Drop for SegmentPool {
    fn drop(&mut self) {
        self.end_thread();
    }
}

/// The recent peak number of segments in the log. The log will probably need as many again.
#[derive(Default)]
struct Demand {
    /// The number of segments in the log, minus their number when the log was opened.
    segments: i64,
    /// The values of `segments` just before the recent releases, with their times.
    peaks: VecDeque<(Instant, i64)>,
}

impl Demand {
    fn release(&mut self, count: usize, now: Instant) {
        self.peaks.push_back((now, self.segments));
        self.segments -= count as i64;
    }

    fn wanted_spares(&mut self, now: Instant) -> usize {
        self.peaks.retain(|(at, _)| now - *at < LOG_BUSY_TIME);
        let missing = self.peaks.iter().map(|(_, peak)| peak - self.segments);
        missing.fold(0, i64::max) as usize
    }
}

fn run(mut files: SegmentFiles, queue: &Receiver<PoolJob>) -> SegmentFiles {
    let mut demand = Demand::default();
    let mut next_check = threads::now() + LOG_SPARE_CHECK_INTERVAL;
    loop {
        let limit = next_check.saturating_duration_since(threads::now());
        match threads::receive_within(queue, limit) {
            Ok(PoolJob::Prepare {
                number,
                suitable_bytes,
                is_promised,
                reply,
            }) => {
                files.suitable_bytes = suitable_bytes;
                let prepared = files.prepare(number, 0, is_promised);
                demand.segments += i64::from(prepared.is_ok());
                let _ = reply.send(prepared);
            }
            Ok(PoolJob::Dispose(released)) => {
                demand.release(released.len(), threads::now());
                files.released.extend(released);
                let _busy = Activity::LogSegment.begin();
                files.dispose_or_warn(usize::MAX);
            }
            Ok(PoolJob::ShortenSpare { bytes, reply }) => {
                let _ = reply.send(files.shorten_spare(bytes));
            }
            Ok(PoolJob::Shrink { next_bytes, reply }) => {
                files.shrink(next_bytes);
                let _ = reply.send(());
            }
            Err(RecvTimeoutError::Timeout) => {
                let pause = if files.shorten_extra_spare(demand.wanted_spares(threads::now())) {
                    LOG_REMOVAL_PAUSE
                } else {
                    LOG_SPARE_CHECK_INTERVAL
                };
                next_check = threads::now() + pause;
            }
            Err(RecvTimeoutError::Disconnected) => {
                for _ in 0..LOG_CLOSING_REMOVALS {
                    files.remove_extra_spare();
                }
                return files;
            }
        }
    }
}
