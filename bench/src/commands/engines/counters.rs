//! The kernel's counters of the disk. They include the I/O of all processes, so they are calibrated
//! with a write of known size.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use serde::Serialize;
use varve_harness::machine::{device_bytes_written, device_flushes, proc_bytes};
use varve_harness::{Error, Result};

/// Number of synced writes of known size that check the accuracy of the disk's byte and flush counters.
const PIECES: u64 = 8;
const PIECE_BYTES: u64 = 1 << 20;
/// Bytes that a file system's journal may write for each synced batch. No process is charged for them.
const JOURNAL_BYTES_PER_BATCH: u64 = 48 << 10;
/// Bytes that the kernel may write during any measurement, such as for inodes and bitmaps.
const METADATA_BYTES: u64 = 1 << 20;
/// The ratio of counted to expected bytes above which other programs are taken to write to the disk.
const SHARED_DISK_RATIO: f64 = 1.25;

/// The counters of the disk under a folder. `/proc/self/io` is no substitute: it counts a whole folio
/// of the page cache when one of its blocks is written.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskCounters {
    pub(super) bytes: Option<u64>,
    pub(super) flushes: Option<u64>,
    /// An upper bound of the bytes that this process has written, from `/proc/self/io`.
    own_bytes: Option<u64>,
}

impl DiskCounters {
    pub(super) fn now(folder: &Path) -> Self {
        Self {
            bytes: device_bytes_written(folder),
            flushes: device_flushes(folder),
            own_bytes: proc_bytes("/proc/self/io", "write_bytes"),
        }
    }

    /// Flushes the file system's dirty data, and then reads the disk's counters.
    pub(super) fn settled(folder: &Path) -> Result<Self> {
        let synced = File::open(folder).and_then(|file| Ok(rustix::fs::syncfs(file)?));
        synced.map_err(Error::io("sync the file system of", folder))?;
        Ok(Self::now(folder))
    }

    pub(super) fn since(self, before: Self) -> Self {
        let since = |now: Option<u64>, before: Option<u64>| now?.checked_sub(before?);
        Self {
            bytes: since(self.bytes, before.bytes),
            flushes: since(self.flushes, before.flushes),
            own_bytes: since(self.own_bytes, before.own_bytes),
        }
    }

    /// Returns whether the disk wrote far more than this process and the file system account for,
    /// in a step with at most this many synced batches.
    pub(super) fn has_foreign_writes(self, batches: u64) -> bool {
        let (Some(bytes), Some(own)) = (self.bytes, self.own_bytes) else {
            return false;
        };
        let journal = batches * JOURNAL_BYTES_PER_BATCH;
        bytes as f64 > (own + journal + METADATA_BYTES) as f64 * SHARED_DISK_RATIO
    }
}

/// The counter readings for a known write, as multiples of the true amount. 0 means that there is
/// no counter.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Calibration {
    pub(super) bytes: f64,
    pub(super) syncs: f64,
}

impl Calibration {
    pub(super) fn measure(folder: &Path) -> Result<Self> {
        let failed = Error::io("write a file in", folder);
        let mut file = tempfile::tempfile_in(folder).map_err(&failed)?;
        let piece = vec![1; PIECE_BYTES as usize];
        let before = DiskCounters::settled(folder)?;
        for _ in 0..PIECES {
            let written = file.write_all(&piece).and_then(|()| file.sync_data());
            written.map_err(&failed)?;
        }
        let counted = DiskCounters::now(folder).since(before);
        Ok(Self {
            bytes: counted.bytes.unwrap_or(0) as f64 / (PIECES * PIECE_BYTES) as f64,
            syncs: counted.flushes.unwrap_or(0) as f64 / PIECES as f64,
        })
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let checks = [
            (
                self.bytes < 1.0,
                "the disk does not count its bytes: choose a --dir on ext4 or XFS",
            ),
            (
                self.bytes > SHARED_DISK_RATIO,
                "other programs write to this disk: bytes and syncs are too high",
            ),
            (
                self.syncs < 1.0,
                "syncs do not flush this disk: durability is not proven",
            ),
        ];
        let failed = checks.into_iter().filter(|(has_failed, _)| *has_failed);
        failed.map(|(_, text)| text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_foreign_unless_the_process_or_the_journal_accounts_for_them() {
        let counted = |own_mib: Option<u64>| DiskCounters {
            bytes: Some(40 << 20),
            flushes: Some(5000),
            own_bytes: own_mib.map(|mib| mib << 20),
        };
        assert!(counted(Some(10)).has_foreign_writes(100));
        assert!(!counted(Some(36)).has_foreign_writes(100));
        assert!(!counted(Some(10)).has_foreign_writes(2500));
        assert!(!counted(None).has_foreign_writes(100));
    }
}
