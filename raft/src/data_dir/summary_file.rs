//! The file with the [summary](crate::log::summary) of a member's log. It is only a cache, so it is
//! overwritten in place, and no failure matters.

use std::path::PathBuf;
use std::sync::Arc;

use varve_engine::disk::{Disk, OpenMode};
use varve_engine::wal::{Identity, Lsn};

use crate::config::Config;
use crate::data_dir::{wal_dir, whole_file};
use crate::log::summary::LogSummary;
use crate::tuning::SUMMARY_SEGMENT_DIVISOR;

/// The name of the file, in the log's directory, that indexes the checkpointed entries so that startup need
/// not read them.
pub(crate) const SUMMARY_FILE: &str = "summary";

/// Maximum bytes of the log's summary file, enough for three million entries. A longer file is ignored.
const MAX_BYTES: u64 = 64 << 20;

/// The file that indexes the checkpointed log entries, so that startup need not read them.
pub(crate) struct SummaryFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    owner: Identity,
    /// Minimum bytes of WAL that startup must be able to skip for the summary file to be worth writing.
    least_bytes: u64,
}

impl SummaryFile {
    pub(crate) fn new(config: &Config, owner: Identity) -> Self {
        Self {
            disk: Arc::clone(&config.disk),
            path: wal_dir(config).join(SUMMARY_FILE),
            owner,
            least_bytes: config.wal_segment_bytes / SUMMARY_SEGMENT_DIVISOR,
        }
    }

    /// Returns whether `summary` saves enough of the startup with a log that begins at `start`.
    pub(crate) fn is_worthwhile(&self, summary: &LogSummary, start: Lsn) -> bool {
        summary.resume_at() >= start + self.least_bytes
    }

    /// Replaces the summary. After a failure or a crash, the next startup reads the whole log.
    pub(crate) fn write(&self, summary: &LogSummary) {
        let bytes = summary.encode(self.owner);
        let written = self
            .disk
            .open(&self.path, OpenMode::Create)
            .and_then(|file| {
                file.write_at(&bytes, 0)?;
                file.truncate(bytes.len() as u64)?;
                file.sync()
            });
        if let Err(error) = written {
            tracing::debug!("cannot write the summary of the log: {error}");
        }
    }

    /// Returns the summary, unless reading it fails in any way.
    pub(crate) fn read(&self) -> Option<LogSummary> {
        let bytes = whole_file::read_optional(&*self.disk, &self.path, MAX_BYTES)?;
        LogSummary::decode(&bytes, self.owner)
    }
}
