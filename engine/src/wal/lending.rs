//! On a full disk, truncates the log's preallocated, unwritten space, so that the store can use it
//! (a loan).
//!
//! A deletion writes before it frees anything. A logged deletion that exceeds the store's own
//! reserve would block the compaction after it forever. So the log shortens its spares, and then
//! its newest segment. That is the prepared segment, or the active segment if the disk had no room
//! to prepare another.
//!
//! # Invariants
//! 1. A loan takes no written byte, and leaves the newest segment room for further groups: half the
//!    size of a small segment.
//! 2. The prepared segment gets its size back soon after the disk has room again.

use std::path::PathBuf;
use std::sync::Arc;

use super::error::WalError;
use super::segment::{HEADER_BYTES, Segment};
use super::segment_pool::{SegmentFiles, grow};
use super::types::Lsn;
use crate::disk::{BLOCK_BYTES, Disk, DiskError};
use crate::tuning::{LOG_LAST_LOANS, LOG_LEAST_SEGMENT_BYTES, LOG_LOAN_DIVISOR};

/// The disk space that one log has lent to the store.
pub(super) struct Lending {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The usual size of a log segment while the log is short, in bytes. Loans are fractions of it.
    usual_bytes: u64,
    /// The bytes at the end of each log segment that ordinary record groups may not use.
    pub(super) kept_bytes: u64,
    /// The position that the log must reach before it tries again to reclaim the space that it lent
    /// to the store.
    retry_at: Lsn,
}

impl Lending {
    pub(super) fn new(files: &SegmentFiles) -> Self {
        Self {
            disk: Arc::clone(&files.disk),
            dir: files.dir.clone(),
            usual_bytes: files.config.segment_bytes.min(LOG_LEAST_SEGMENT_BYTES),
            kept_bytes: 0,
            retry_at: 0,
        }
    }

    pub(super) fn loan_bytes(&self) -> u64 {
        (self.usual_bytes / LOG_LOAN_DIVISOR).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Returns how much `segment` can lend if its records end at offset `used`.
    fn lendable_bytes(&self, segment: &Segment, used: u64) -> u64 {
        let for_groups = (self.usual_bytes / 2).next_multiple_of(BLOCK_BYTES as u64);
        let for_seal = BLOCK_BYTES as u64;
        let least = used.max(HEADER_BYTES) + for_groups + self.kept_bytes + for_seal;
        segment.file_bytes.saturating_sub(least)
    }

    /// Truncates `segment`, whose records end at offset `used`, to free disk space for the store.
    /// Frees `loan_bytes`, or less if the segment cannot spare that much.
    pub(super) fn lend(&self, segment: &mut Segment, used: u64) -> Result<(), DiskError> {
        let loan = self.loan_bytes().min(self.lendable_bytes(segment, used));
        if loan > 0 {
            // The recorded size is reduced before the truncation, because a failed truncation may
            // still have shortened the file.
            segment.file_bytes -= loan;
            segment.written_bytes = segment.written_bytes.min(segment.file_bytes);
            segment.file.truncate(segment.file_bytes)?;
            segment.file.sync()?;
        }
        Ok(())
    }

    pub(super) fn is_nearly_spent(&self, segment: &Segment, used: u64) -> bool {
        self.lendable_bytes(segment, used) <= LOG_LAST_LOANS * self.loan_bytes()
    }

    /// Restores a shortened `next` to its usual size, if the disk has twice that much free space.
    /// The margin keeps the store from losing a loan that it has just received. `end` is the end of
    /// the log.
    pub(super) fn take_back(&mut self, next: &mut Segment, end: Lsn) -> Result<(), WalError> {
        if next.file_bytes >= self.usual_bytes
            || end < self.retry_at
            || self.disk.free_bytes(&self.dir) < 2 * self.usual_bytes
        {
            return Ok(());
        }
        self.retry_at = end + self.loan_bytes();
        match grow(&*next.file, self.usual_bytes) {
            Ok(bytes) => next.file_bytes = bytes,
            // Under a disk quota, growing can fail despite the reported free space. The file may
            // have grown partly, so it is truncated again to leave the whole loan to the store.
            Err(WalError::Disk(error)) if error.is_no_space() => {
                next.file.truncate(next.file_bytes)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Returns whether a file of `length` bytes is large enough for a segment if the disk is too full
/// for the `wanted` size.
pub(super) fn is_long_enough(length: u64, wanted: u64) -> bool {
    length > wanted / 2
}
