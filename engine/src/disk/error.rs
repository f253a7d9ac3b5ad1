//! Errors of the disk layer.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// An error of a disk operation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The operating system reported an error.
    #[error("{action} {} at offset {offset}: {source}", path.display())]
    Io {
        /// The operation: `open`, `read`, `write`, `overwrite`, `sync`, `allocate`, `truncate`,
        /// `map`, `rename`, `remove`, `list`, `create dir` or `sync dir`.
        action: &'static str,
        /// The path of the file or directory on which the operation failed.
        path: PathBuf,
        /// The offset in the file, or 0 if it has no meaning.
        offset: u64,
        /// The error of the operating system.
        source: io::Error,
    },
    /// No disk has this name.
    #[error("unknown disk {name:?}: use uring or psync")]
    UnknownDisk {
        /// The requested name, which matches no disk I/O implementation.
        name: String,
    },
}

impl DiskError {
    /// Creates a [`DiskError::Io`].
    pub fn io(action: &'static str, path: &Path, offset: u64, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            offset,
            source,
        }
    }

    /// Returns the kind of the operating system's error.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::UnknownDisk { .. } => io::ErrorKind::InvalidInput,
        }
    }

    /// Whether the disk is full, or too many files are open. The operation can be tried again
    /// later.
    pub fn is_no_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self.kind(), StorageFull | QuotaExceeded) || self.is_too_many_files()
    }

    /// Whether this process or the whole system has too many open files.
    pub fn is_too_many_files(&self) -> bool {
        let Self::Io { source, .. } = self else {
            return false;
        };
        matches!(source.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
    }

    /// Whether the file does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind() == io::ErrorKind::NotFound
    }

    /// Returns action, path, offset and source, for errors that store them in another form.
    pub fn into_parts(self) -> (&'static str, PathBuf, u64, io::Error) {
        match self {
            Self::Io {
                action,
                path,
                offset,
                source,
            } => (action, path, offset, source),
            Self::UnknownDisk { name } => (
                "open",
                PathBuf::new(),
                0,
                io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("unknown disk {name:?}"),
                ),
            ),
        }
    }
}
