//! Errors of the revisioned store.

use thiserror::Error;
use varve_types::ApiError;

use crate::backend::{BackendError, TreeId};

/// The result of operations on the revisioned store.
pub type Result<T> = std::result::Result<T, MvccError>;

/// An error of the revisioned store.
///
/// Each method documents the errors with which it rejects a request, such as `Compacted`. These are
/// variants of [`ApiError`].
///
/// # Errors of the store
/// [`Backend`](Self::Backend) if the storage engine fails or the disk is full, and
/// [`Damaged`](Self::Damaged) if a stored entry is corrupt. After either, drop the open batch.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MvccError {
    /// The request is invalid. The store is not affected.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The storage engine failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// An entry is damaged.
    #[error(
        "tree {}, key \"{}\": {what}; the store is damaged, restore it from a backup",
        tree.0,
        key.escape_ascii()
    )]
    Damaged {
        /// The tree that holds the damaged entry.
        tree: TreeId,
        /// The key of the damaged entry.
        key: Vec<u8>,
        /// A description of the corruption, for the error message.
        what: &'static str,
    },
    /// The data has an unknown format: a newer release or an unreleased build wrote it.
    #[error(
        "{what} has format {found}, which this version of varve does not read; nothing was \
         changed: use the version that wrote it, or a newer one"
    )]
    Format {
        /// The kind of data that has the unknown format.
        what: &'static str,
        /// The format version that was found.
        found: u8,
    },
    /// An earlier process stopped while it loaded a snapshot.
    #[error(
        "the store holds part of a snapshot whose loading did not finish; remove it and load again"
    )]
    HalfLoaded,
    /// The caller used a name in META that is reserved for the store.
    #[error("the name \"{}\" is reserved for the store; use another prefix", .0.escape_ascii())]
    ReservedName(Vec<u8>),
    /// A read-only view was asked to run a transaction that contains writes.
    #[error("a transaction with writes was given to a reader; propose it instead")]
    WriteInReadTxn,
    /// A snapshot cannot be loaded.
    #[error("snapshot: {0}")]
    Snapshot(String),
    /// A snapshot does not continue the one before it.
    #[error("{0}")]
    Chain(String),
    /// A change of another store cannot be imported.
    #[error("revision {revision}, key \"{}\": {what}", key.escape_ascii())]
    Import {
        /// The revision of the change that could not be imported.
        revision: i64,
        /// The key of the change that could not be imported.
        key: Vec<u8>,
        /// The reason why the change could not be imported.
        what: &'static str,
    },
    /// The integrity check failed.
    #[error("integrity check: {0}")]
    Check(String),
}

impl MvccError {
    pub(super) fn damaged(tree: TreeId, key: &[u8], what: &'static str) -> Self {
        Self::Damaged {
            tree,
            key: key.to_vec(),
            what,
        }
    }

    /// Returns whether a page or an entry of the store is damaged.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Backend(error) => error.is_damage(),
            error => matches!(error, Self::Damaged { .. }),
        }
    }

    /// Returns the error to answer the client with, if the request is invalid.
    pub fn api(&self) -> Option<ApiError> {
        match self {
            Self::Api(error) => Some(*error),
            _ => None,
        }
    }
}
