//! The data directory. It is created with access for the owner only, and locked while the
//! process lives, so that two processes never write to one log.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use varve_engine::disk::psync::create_dirs;

/// The file that is locked. It stays when the process ends, but the lock does not.
const LOCK_FILE: &str = "lock";
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Creating, reading or writing it failed.
    #[error("cannot use data directory {}: {action}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The path exists but is not a directory.
    #[error(
        "cannot use data directory {}: it is not a directory; choose another with --data-dir",
        path.display()
    )]
    NotADirectory {
        /// The path.
        path: PathBuf,
    },
    /// The directory belongs to etcd.
    #[error(
        "cannot use data directory {0}: it contains a \"member\" directory, so it belongs to etcd, \
         and the formats differ; convert it with `varve import --from {0} --data-dir NEW` and start \
         with --data-dir NEW, or choose another directory",
        path.display()
    )]
    OfEtcd {
        /// The directory.
        path: PathBuf,
    },
    /// Another process has locked the directory.
    #[error(
        "data directory {} is in use by another process; stop that process, or choose another \
         directory with --data-dir",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
}

/// A data directory that is locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Holds the lock. The kernel releases it when the process ends for any reason.
    lock: File,
}

impl Drop for DataDir {
    /// Closing the file would not release the lock while a child process is between fork and exec.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |action| {
            move |source| DataDirError::Io {
                path: path.to_owned(),
                action,
                source,
            }
        };
        if path.exists() && !path.is_dir() {
            return Err(DataDirError::NotADirectory {
                path: path.to_owned(),
            });
        }
        if path.join(varve_raft::MEMBER_FILE).is_dir() {
            return Err(DataDirError::OfEtcd {
                path: path.to_owned(),
            });
        }
        create_dirs(path).map_err(failed("create it"))?;
        warn_if_open_to_others(path);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(FILE_MODE)
            .open(path.join(LOCK_FILE))
            .map_err(failed("open its lock file"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                path: path.to_owned(),
                lock,
            }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::Locked {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(source)) => Err(failed("lock it")(source)),
        }
    }

    /// Returns whether a member has been created in this directory.
    pub fn has_member(&self) -> bool {
        self.path.join(varve_raft::MEMBER_FILE).exists()
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn warn_if_open_to_others(path: &Path) {
    let mode = std::fs::metadata(path).map(|metadata| metadata.permissions().mode() & 0o777);
    if let Ok(mode) = mode
        && mode & 0o077 != 0
    {
        tracing::warn!(
            "data directory {} has mode {mode:o}; {DIR_MODE:o} is recommended",
            path.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b.varve");
        let first = DataDir::open(&path).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        // flock applies to one open file, so a second open in the same process is refused
        // as well.
        assert!(matches!(
            DataDir::open(&path),
            Err(DataDirError::Locked { .. })
        ));
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn a_directory_of_etcd_is_refused_and_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(parent.path().join("member/wal")).unwrap();
        let error = DataDir::open(parent.path()).unwrap_err();
        assert!(
            error.to_string().contains("so it belongs to etcd"),
            "{error}"
        );
        let command = format!("`varve import --from {} ", parent.path().display());
        assert!(error.to_string().contains(&command), "{error}");
        assert!(!parent.path().join(LOCK_FILE).exists());
    }

    #[test]
    fn a_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::open(file.path()).unwrap_err();
        assert!(error.to_string().contains("not a directory"), "{error}");
        let error = DataDir::open(&file.path().join("below")).unwrap_err();
        assert!(
            error.to_string().contains("cannot use data directory"),
            "{error}"
        );
    }
}
