//! Errors of the embedded databases.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use varve_types::{ApiError, MAX_KEY_BYTES};

use super::table::MAX_NAME_BYTES;
use crate::backend::BackendError;
use crate::disk::DiskError;
use crate::layered::Loss;
#[cfg(feature = "revisions")]
use crate::mvcc::MvccError;
use crate::wal::{Lsn, WalError};

/// The result of an operation on an embedded database.
pub type Result<T> = std::result::Result<T, DbError>;

/// The error of an operation on an embedded database.
///
/// Each method names its own errors, and refers to these lists for those that many share.
///
/// # Errors of reads
/// [`Backend`](Self::Backend) or [`Mvcc`](Self::Mvcc) if a page or an entry is damaged. Other keys may
/// still be readable. A page that the disk cannot read [raises SIGBUS](crate#a-failing-disk-raises-sigbus) instead.
///
/// # Errors of writes
/// | error | cause | the write |
/// |---|---|---|
/// | [`ReadOnly`](Self::ReadOnly) | the store was opened read-only | has no effect |
/// | [`InTransaction`](Self::InTransaction) | this thread holds the [`Transaction`](super::Transaction) of a `Kv` | has no effect |
/// | [`Backend`](Self::Backend) or [`Mvcc`](Self::Mvcc) with [`Damaged`](BackendError::Damaged) | the write needs a damaged page | has no effect, and other writes go on |
/// | [`DiskFull`](Self::DiskFull) | the write deletes or holds up a deletion, and has found no space for 10 s | has no effect, and other writes go on |
/// | [`Wal`](Self::Wal), [`Backend`](Self::Backend), [`Stopped`](Self::Stopped) | the disk failed, now or earlier, or maintenance found corruption | is either fully applied or absent after the next open |
///
/// On a [full disk](super#a-full-disk), all other batches wait for space. Other operations fail,
/// and can be retried: see [`DbError::is_no_space`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DbError {
    /// The request is invalid, or the store's state does not allow it. Nothing changed.
    #[error("{}", refusal(*.0))]
    Api(ApiError),
    /// The log failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The storage engine failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The revisioned store failed.
    #[cfg(feature = "revisions")]
    #[error(transparent)]
    Mvcc(MvccError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The directory could not be opened, locked or copied, or a thread could not be started.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path of the file or directory on which the operation failed.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The store is open in this or another process, or a snapshot, view or iterator of it still
    /// exists.
    #[error(
        "{} is open already; close that store and drop its snapshots and iterators, or use \
         another directory",
        .0.display()
    )]
    Locked(PathBuf),
    /// A batch for a [`Db`](super::Db) changes a named table.
    #[error("a `Db` has no named tables; give the keys a prefix, or use a `Kv`")]
    NoTables,
    /// The batch does not fit into one record of the log.
    #[error("batch of {bytes} bytes is over the limit of {limit}; split it")]
    BatchTooLarge {
        /// The encoded size of the rejected batch, in bytes.
        bytes: usize,
        /// Maximum encoded size of a batch, in bytes.
        limit: usize,
    },
    /// The entries of a bulk load are not sorted.
    #[error(
        "entry {entry} of the load does not have a higher key than the one before it; sort the \
         keys as byte strings, and remove duplicates"
    )]
    NotSorted {
        /// Index of the first out-of-order entry in the bulk load, counted from 0.
        entry: u64,
    },
    /// The log and the store in a directory do not belong together.
    #[error("{}: log and store do not belong together: {what}", path.display())]
    Inconsistent {
        /// The directory of the store that does not match its log.
        path: PathBuf,
        /// The mismatch, and how to resolve it.
        what: String,
    },
    /// A record of the log is intact, but not a batch that this database can apply.
    #[error(
        "log: invalid record at lsn {lsn}: {what}; another program or a newer version wrote it"
    )]
    Record {
        /// The log position of the invalid record.
        lsn: Lsn,
        /// The reason why the log record is invalid.
        what: String,
    },
    /// An earlier error stopped the store, or it was closed.
    #[error("store is read-only after an error: {0}; fix the cause and reopen it")]
    Stopped(String),
    /// The name of a table is too long.
    #[error("table name of {bytes} bytes is over the limit of {MAX_NAME_BYTES}")]
    NameTooLong {
        /// The length of the rejected table name, in bytes.
        bytes: usize,
    },
    /// The store was opened read-only.
    #[error("store was opened read-only; reopen it with `open` to write")]
    ReadOnly,
    /// The call would wait forever for a transaction that the same thread holds.
    #[error("this thread has an open transaction; write through it, or end it first")]
    InTransaction,
    /// A call of the transaction failed or panicked after a part of its changes. The commit has changed
    /// nothing.
    #[error(
        "a `retain` of this transaction failed or panicked, so the transaction was undone; repeat it"
    )]
    Poisoned,
    /// The batch has found no space on a [full disk](super#a-full-disk). It has changed nothing.
    #[error(
        "the disk is full, so the batch was not applied; delete a range or fewer keys at a time, \
         drop old snapshots, or free disk space"
    )]
    DiskFull,
    /// A rescue has copied all readable keys, but not these.
    #[error("the copy has all readable keys, but lacks {}", listed(lost))]
    Incomplete {
        /// The keys and ranges of keys that could not be read.
        lost: Vec<Loss>,
    },
}

fn listed(lost: &[Loss]) -> String {
    Vec::from_iter(lost.iter().map(Loss::to_string)).join(", ")
}

/// Returns the message for `error`, worded for an embedded store instead of a server.
fn refusal(error: ApiError) -> String {
    match error {
        ApiError::KeyNotProvided => "key is empty; a key needs at least one byte".to_owned(),
        ApiError::RequestTooLarge => format!(
            "key is over the limit of {MAX_KEY_BYTES} bytes, or a range is too large to sort"
        ),
        error => error
            .to_string()
            .replace("etcdserver: ", "")
            .replace("mvcc: ", ""),
    }
}

impl From<ApiError> for DbError {
    fn from(error: ApiError) -> Self {
        Self::Api(error)
    }
}

#[cfg(feature = "revisions")]
impl From<MvccError> for DbError {
    fn from(error: MvccError) -> Self {
        match error {
            MvccError::Api(error) => Self::Api(error),
            error => Self::Mvcc(error),
        }
    }
}

impl DbError {
    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io {
            action,
            path,
            source,
        }
    }

    /// Returns whether the disk is full. The operation can be tried again once there is space.
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Wal(WalError::NoSpace(_)) | Self::DiskFull => true,
            Self::Backend(error) => error.is_no_space(),
            #[cfg(feature = "revisions")]
            Self::Mvcc(MvccError::Backend(error)) => error.is_no_space(),
            Self::Disk(error) => error.is_no_space(),
            _ => false,
        }
    }

    /// Returns whether a page, an entry or the log is damaged. [`Db::rescue`](super::Db::rescue) and
    /// [`Kv::rescue`](super::Kv::rescue) save the other keys.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_damage(),
            Self::Backend(error) => error.is_damage(),
            #[cfg(feature = "revisions")]
            Self::Mvcc(error) => error.is_damage(),
            _ => false,
        }
    }

    /// Returns the API error that a node would reply with, if the request was rejected.
    pub fn api(&self) -> Option<ApiError> {
        match self {
            Self::Api(error) => Some(*error),
            _ => None,
        }
    }
}
