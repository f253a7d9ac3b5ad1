//! Errors of the log.

use std::path::PathBuf;

use thiserror::Error;

use super::types::{Case, Lsn};
use crate::disk::DiskError;

/// An error of a log operation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WalError {
    /// A disk operation failed.
    #[error("log: {0}")]
    Disk(#[from] DiskError),
    /// There is no room for the group or for the next segment, too many files are open, or an
    /// [anchored](super::Anchors) file is gone. The same group can be committed later.
    #[error("log: {0}; {remedy}", remedy = remedy(.0))]
    NoSpace(DiskError),
    /// An earlier write or sync failed. The log takes no more writes until it is reopened.
    #[error(
        "the log stopped taking writes after an earlier error; restart after fixing the disk: {0}"
    )]
    Latched(String),
    /// A record is longer than [`super::MAX_PAYLOAD_BYTES`], or a group is longer than
    /// [`super::MAX_GROUP_BYTES`].
    #[error("log: {what} of {length} bytes is over the limit of {limit}")]
    TooLarge {
        /// The name of the oversized item, for the error message: `record`, or `group` for a batch of
        /// records.
        what: &'static str,
        /// Length of the record or group in bytes.
        length: usize,
        /// Maximum allowed length in bytes.
        limit: usize,
    },
    /// There is no record at this position: it was released, or the log ends before it.
    #[error("log: no record at lsn {lsn}: the log holds {start} to {end}")]
    OutOfRange {
        /// The requested position.
        lsn: Lsn,
        /// The first position in the log.
        start: Lsn,
        /// The end of the log.
        end: Lsn,
    },
    /// The bytes of a record are not what was written.
    #[error(
        "log: {}: record at offset {offset} (lsn {lsn}) is damaged: {what}", path.display()
    )]
    DamagedRecord {
        /// The segment's file.
        path: PathBuf,
        /// The offset in the file.
        offset: u64,
        /// The position of the record.
        lsn: Lsn,
        /// A description of the corruption, for the error message.
        what: &'static str,
    },
    /// Recovery cannot open this log.
    #[error("log: {}: {message}", path.display())]
    Unrecoverable {
        /// The kind of problem that crash recovery found in the WAL.
        case: Case,
        /// The file of the segment, or the directory.
        path: PathBuf,
        /// Describes the damage, the intact part of the log, and the remedy.
        message: String,
        /// The position of the damage, if there is one.
        lsn: Option<Lsn>,
    },
    /// The log was closed with the group still waiting.
    #[error("log: it was closed")]
    Closed,
}

impl WalError {
    /// Returns whether the log's files differ from the bytes that were written to them.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::DamagedRecord { .. } => true,
            Self::Unrecoverable { case, .. } => matches!(
                case,
                Case::DamagedMiddle | Case::DamagedHeader | Case::MissingSegment
            ),
            _ => false,
        }
    }
}

fn remedy(error: &DiskError) -> &'static str {
    if error.is_too_many_files() {
        return "raise the limit of open files";
    }
    if error.is_not_found() {
        return "put the file back";
    }
    "free some space on the disk of the log"
}

/// The result of log operations.
pub type Result<T> = std::result::Result<T, WalError>;
