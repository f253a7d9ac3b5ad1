//! Truncates the part of the log that a checkpoint covers.
//!
//! The replica drops the entries, and writes a marker record with the state that must outlive them.
//! Once the marker is durable, the segments before the first remaining entry are removed.
//!
//! # Invariants
//! 1. The log keeps every entry that the store's last checkpoint lacks. The core checks this against the
//!    store before it removes a segment.
//! 2. On a full disk, every segment that the store does not need is deleted, although [a leader
//!    waits briefly](super::transfers). This also holds without a leader, and while writes wait for
//!    disk space.

use super::replica::Replica;
use crate::error::RaftError;

impl Replica {
    /// Drops the entries that are needed neither by another member nor by the store, whose
    /// checkpoint is at `durable`.
    pub(super) fn release_log(&mut self, durable: u64) -> Result<(), RaftError> {
        let keep_after = self.transfers.releasable(&self.raft, durable);
        if keep_after >= self.raft.log().first() {
            self.compact_log(keep_after)?;
        }
        Ok(())
    }

    /// Drops the entries that are only kept for other members, if that frees a log segment.
    /// Truncating without freeing one would waste the last disk space on marker records.
    pub(super) fn make_room(&mut self, durable: u64) -> Result<(), RaftError> {
        let raft = &self.raft;
        let log = raft.log();
        let Some(end) = log.oldest_segment_end() else {
            return Ok(());
        };
        let mut keep_after = self.transfers.releasable_when_full(raft, durable, end);
        // The first retained entry must be durable. If it is not, its write may be waiting for the
        // disk space that this truncation frees, so one more entry is retained.
        if log.slot(keep_after + 1).is_some_and(|slot| slot.lsn == 0) {
            keep_after = keep_after.saturating_sub(1);
        }
        if log.lies_before(keep_after + 1, end) || self.writes.is_releasing(end) {
            return Ok(());
        }
        self.full_disk_releases += u64::from(self.compact_log(keep_after)?);
        Ok(())
    }

    /// Compacts the log so that it begins after entry `keep_after`. Returns false if that is not
    /// possible yet.
    fn compact_log(&mut self, keep_after: u64) -> Result<bool, RaftError> {
        debug_assert!(
            keep_after <= self.committed.handed(),
            "entry {keep_after} would be released before it is applied"
        );
        let first = self.raft.log().slot(keep_after + 1).map(|slot| slot.lsn);
        let is_position_unknown = first == Some(0);
        if is_position_unknown || self.install.is_recording() {
            return Ok(false);
        }
        let Some(marker) = self.marker_at(keep_after) else {
            return Ok(false);
        };
        self.raft.log_mut().compact(keep_after);
        self.writes.restate(&marker, first)?;
        Ok(true)
    }
}
