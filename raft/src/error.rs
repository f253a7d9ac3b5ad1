//! The errors of a node and its log, store and snapshots.

use std::path::PathBuf;

use thiserror::Error;
use varve_engine::backend::BackendError;
use varve_engine::disk::DiskError;
use varve_engine::mvcc::{MvccError, SnapshotFileError};
use varve_engine::wal::WalError;
use varve_types::DecodeError;

use crate::membership::initial_cluster::InitialClusterError;

/// An error that keeps a node from starting, stops it, or aborts a snapshot transfer.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RaftError {
    /// The initial cluster in the flags is invalid.
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The log failed or is damaged.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] BackendError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] MvccError),
    /// A snapshot transfer was refused or failed.
    #[error("snapshot: {0}")]
    Snapshot(String),
    /// A snapshot was refused because another transfer is in progress.
    #[error("snapshot: another one is being loaded")]
    SnapshotBusy,
    /// A snapshot file cannot be read.
    #[error("snapshot: {0}")]
    SnapshotFile(#[from] SnapshotFileError),
    /// The data directory belongs to another member than the flags describe.
    #[error(
        "{}: this data directory belongs to member {found_member:x} of cluster {found_cluster:x}, \
         but the flags describe member {expected_member:x} of cluster {expected_cluster:x}: \
         use another --data-dir, or the flags it was created with",
        path.display()
    )]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// The member id in the data directory.
        found_member: u64,
        /// The cluster id in the data directory.
        found_cluster: u64,
        /// The member id that the command-line flags imply.
        expected_member: u64,
        /// The cluster id that the command-line flags imply.
        expected_cluster: u64,
    },
    /// The data directory belongs to a member that was removed from its cluster.
    #[error(
        "{}: member {member:x} has been permanently removed from cluster {cluster:x}; {hint}",
        path.display()
    )]
    Removed {
        /// The data directory.
        path: PathBuf,
        /// The id of the removed member.
        member: u64,
        /// The id of the cluster from which the member was removed.
        cluster: u64,
        /// Advice to the operator.
        hint: &'static str,
    },
    /// A log record with a valid checksum does not decode.
    #[error("log record at {lsn} of kind {kind}: {source}")]
    Record {
        /// The record's log sequence number.
        lsn: u64,
        /// The type byte of the log record that does not decode.
        kind: u8,
        /// The decoding error.
        source: DecodeError,
    },
    /// A file or a log record has a format that this version does not read.
    #[error("{0}; nothing was changed: use the version of varve that wrote it, or a newer one")]
    Version(String),
    /// A damaged member cannot be replaced automatically.
    #[error("{0}")]
    CannotHeal(String),
    /// A member cannot be forced into a new cluster.
    #[error("--force-new-cluster is refused: {0}")]
    CannotForce(String),
    /// The log contradicts itself or the store.
    #[error("the log is inconsistent: {0}")]
    Inconsistent(String),
    /// The log directory in the flags does not contain this member's log.
    #[error("{0}")]
    LogDir(String),
    /// A member was restored from a backup although other members have already run together with it
    /// since that backup.
    #[error("{0}")]
    RestoredAgain(String),
    /// The election timeout or the heartbeat interval is invalid.
    #[error("{0}")]
    Settings(String),
    /// The node has stopped.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

impl RaftError {
    /// Returns whether this error means corruption: a file's content differs from the bytes that
    /// were written to it.
    ///
    /// When a node starts, [`RaftError::Inconsistent`] is a sign of damage, too: a part of the log
    /// or of the store is missing. Failed reads and writes are not damage, because the files may be
    /// intact. Neither are files of another member, version or program.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) => error.is_damage(),
            Self::Engine(error) => error.is_damage(),
            Self::Store(error) => is_damaged_store(error),
            _ => false,
        }
    }

    /// Returns whether the disk is full. Nothing was changed, and the operation can be repeated
    /// when there is space.
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Engine(error) | Self::Store(MvccError::Backend(error)) => error.is_no_space(),
            Self::Disk(error) | Self::Log(WalError::Disk(error) | WalError::NoSpace(error)) => {
                error.is_no_space() && !error.is_too_many_files()
            }
            _ => false,
        }
    }
}

/// Returns whether the store found a damaged page or entry.
pub fn is_damaged_store(error: &MvccError) -> bool {
    error.is_damage() || matches!(error, MvccError::HalfLoaded)
}
