//! Errors of storage engines.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use thiserror::Error;

use crate::page_size::PAGE_BYTES;

/// The result of operations on a storage engine.
pub type Result<T> = std::result::Result<T, BackendError>;

/// An error of a storage engine.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackendError {
    /// The disk failed.
    #[error("{action} {} at offset {offset}: {source}", path.display())]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The path of the file or directory on which the operation failed.
        path: PathBuf,
        /// Offset in the file. 0 if it is unknown or does not apply.
        offset: u64,
        /// The system's error.
        source: io::Error,
    },
    /// A page is damaged.
    #[error("{}: page {page} is damaged: {what}", path.display())]
    Damaged {
        /// The path of the damaged file.
        path: PathBuf,
        /// The number of the damaged page.
        page: u64,
        /// A description of the corruption, for the error message.
        what: String,
    },
    /// The store is damaged, and its engine does not report which page.
    #[error("{engine}: the store is damaged: {what}")]
    Corrupt {
        /// The engine's name.
        engine: &'static str,
        /// A description of the corruption, for the error message.
        what: String,
    },
    /// The file belongs to another program, or to an unidentified engine.
    #[error("{}: {what}", path.display())]
    Foreign {
        /// The path of the file that is not a store of this engine.
        path: PathBuf,
        /// A description of how the file differs from the expected one, for the error message.
        what: String,
    },
    /// The file has a format that this version does not read.
    #[error(
        "{}: {what}; nothing was changed: use the version of varve that wrote it, or a newer one",
        path.display()
    )]
    Version {
        /// The path of the file whose format version is not supported.
        path: PathBuf,
        /// The format found, and the one that this version reads.
        what: String,
    },
    /// The store is open already, or a snapshot of it still exists.
    #[error("{}: the store is open already, in this process or another", path.display())]
    Locked {
        /// The path of the store that is already open.
        path: PathBuf,
    },
    /// A key is too long for the engine.
    #[error("key of {length} bytes is over the limit of {limit}")]
    KeyTooLong {
        /// Length of the key in bytes.
        length: usize,
        /// Maximum key length in bytes that the engine accepts.
        limit: usize,
    },
    /// A value is too long for the engine.
    #[error("value of {length} bytes is over the limit of {limit}")]
    ValueTooLong {
        /// Length of the value in bytes.
        length: usize,
        /// Maximum value length in bytes that the engine accepts.
        limit: usize,
    },
    /// A tree does not exist.
    #[error("there is no tree {tree}: ids go up to {}", super::MAX_TREES - 1)]
    UnknownTree {
        /// The number of the requested tree.
        tree: u8,
    },
    /// This build has no engine of that name.
    #[error("there is no engine {name:?}: the engines are {}, or name a shared library such as ./mine.so{}", super::names::names().join(", "), super::names::feature_hint(name))]
    UnknownEngine {
        /// The requested engine name, which matches no engine.
        name: String,
    },
    /// The shared library of an engine is missing, or is incompatible.
    #[error("cannot load the engine in {}: {what}", path.display())]
    Library {
        /// The path of the shared library that could not be loaded.
        path: PathBuf,
        /// A description of the problem and how to fix it, for the error message.
        what: String,
    },
    /// The engine does not know a setting, or refuses its value.
    #[error("invalid setting {setting}: {what}")]
    Setting {
        /// The refused setting, as `name=value`.
        setting: String,
        /// Advice on how to correct the setting, for the error message.
        what: String,
    },
    /// The engine is read-only since a write or sync failed.
    #[error("the store stopped taking writes after an earlier error: {0}")]
    Latched(String),
    /// An earlier operation of the batch failed half-way, so the batch can only be
    /// dropped.
    #[error("the batch can only be dropped after an earlier error: {0}")]
    BrokenBatch(String),
    /// Any other error of an engine.
    #[error("{engine}: {message}")]
    Other {
        /// The engine's name.
        engine: &'static str,
        /// The error message of the engine.
        message: String,
    },
    /// The store belongs to another engine. It is not damaged.
    #[error(
        "{}: the store belongs to the engine {owner:?}, not to {requested:?}; set --engine \
         (`Options::engine` in an embedded store) to {}",
        path.display(),
        choice_of(owner)
    )]
    WrongEngine {
        /// The path of the store, or of its data directory.
        path: PathBuf,
        /// The name of the engine that created the store.
        owner: String,
        /// The name of the engine that was to open it.
        requested: String,
    },
    /// A build with another page size wrote the B+tree. It is not damaged.
    #[error(
        "{}: the store has pages of {found} KiB, and this program was built for {} KiB; nothing was \
         changed: use a program that was built with VARVE_PAGE_KIB={found}. To change the page size, \
         restore that program's snapshot with this one, or copy the keys of an embedded store into a new one",
        path.display(),
        PAGE_BYTES >> 10,
        found = page_bytes >> 10
    )]
    PageSize {
        /// The path of the store.
        path: PathBuf,
        /// The size of the store's pages in bytes.
        page_bytes: usize,
    },
}

/// Describes the value of `--engine` that selects the engine `name`.
fn choice_of(name: &str) -> String {
    if super::names::names().contains(&name) {
        return name.to_owned();
    }
    format!("the path of its shared library, or to {name} in a program that is built with it")
}

impl BackendError {
    pub(crate) fn other(engine: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Other { engine, message }
    }

    pub(crate) fn corrupt(engine: &'static str, what: impl Into<String>) -> Self {
        let what = what.into();
        Self::Corrupt { engine, what }
    }

    /// Returns whether the error means that stored data is corrupt. A cluster member then heals,
    /// that is, it is replaced by a new member on the same node.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Corrupt { .. })
    }

    /// Returns whether the error means that the disk is full. The failed batch or checkpoint
    /// changed nothing and can be repeated once there is space.
    pub fn is_no_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}

/// The first fatal error, after which an engine rejects all writes.
#[derive(Default)]
pub(crate) struct Poison(OnceLock<String>);

impl Poison {
    pub(crate) fn set(&self, error: BackendError) -> BackendError {
        self.0.get_or_init(|| error.to_string());
        error
    }

    pub(crate) fn check(&self) -> Result<()> {
        let first = self.0.get().cloned();
        first.map(BackendError::Latched).map_or(Ok(()), Err)
    }
}
