//! The errors of the crate.

use std::io;
use std::path::{Path, PathBuf};

use varve_client::ClientError;
use varve_engine::backend::BackendError;
use varve_engine::mvcc::{Loss, MvccError, SnapshotFileError};
use varve_raft::RaftError;

use crate::new_member::NewMemberError;

/// Why data could not be moved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// A file or directory cannot be used.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file of etcd is damaged, or is not one of etcd's at all.
    #[error("{}: {what}", path.display())]
    Damaged {
        /// The path of the damaged file.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The data is intact, but cannot be moved as it is.
    #[error("{0}")]
    Refused(String),
    /// The copy of etcd's data must not grow, because the running etcd needs the remaining disk
    /// space.
    #[error("{} has only {} MB left, which etcd needs", path.display(), free_bytes / 1_000_000)]
    NoRoom {
        /// The data directory.
        path: PathBuf,
        /// The free space of its file system.
        free_bytes: u64,
    },
    /// The new data directory cannot be created.
    #[error(transparent)]
    NewMember(#[from] NewMemberError),
    /// A snapshot of varve cannot be read.
    #[error("snapshot {}: {source}", path.display())]
    Snapshot {
        /// The path of the snapshot file.
        path: PathBuf,
        /// Why the snapshot file could not be read.
        source: SnapshotFileError,
    },
    /// It is unclear which data directory is meant.
    #[error(transparent)]
    Location(#[from] crate::location::LocationError),
    /// A node did not send its data.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The store or the log is damaged, so the export has only its readable keys.
    #[error(
        "{damage}\nrescued all readable keys of revision {revision}, without their history, to {}{}",
        path.display(),
        lost_lines(lost)
    )]
    Rescued {
        /// The snapshot that was written.
        path: PathBuf,
        /// The first damage that the export met.
        damage: Box<Self>,
        /// The revision of the snapshot.
        revision: i64,
        /// The keys and leases that the snapshot lacks.
        lost: Vec<Loss>,
    },
    /// A store failed.
    #[error(transparent)]
    Store(#[from] MvccError),
    /// A storage engine failed.
    #[error(transparent)]
    Engine(#[from] BackendError),
    /// A data directory of varve cannot be read or written.
    #[error(transparent)]
    Raft(#[from] RaftError),
}

impl MigrateError {
    pub(crate) fn is_damaged_store(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_damage())
    }
}

/// A result with this crate's error by default.
pub(crate) type Result<T, E = MigrateError> = std::result::Result<T, E>;

/// Returns from the function with a formatted [`MigrateError::Refused`].
macro_rules! refuse {
    ($($text:tt)+) => { return Err($crate::MigrateError::Refused(format!($($text)+))) };
}
pub(crate) use refuse;

/// Returns the error for a damaged file of etcd.
pub(crate) fn damaged(path: &Path, what: impl ToString) -> MigrateError {
    let path = path.to_owned();
    let what = what.to_string();
    MigrateError::Damaged { path, what }
}

/// Returns a function that adds the operation and the path to an error.
pub(crate) fn io_failed(
    action: &'static str,
    path: &Path,
) -> impl Fn(io::Error) -> MigrateError + use<> {
    let path = path.to_owned();
    move |source| MigrateError::Io {
        action,
        path: path.clone(),
        source,
    }
}

fn lost_lines(lost: &[Loss]) -> String {
    if lost.is_empty() {
        return "; no key is lost".to_owned();
    }
    lost.iter().map(|loss| format!("\nlost: {loss}")).collect()
}
