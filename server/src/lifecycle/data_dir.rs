//! The data directory. It is created with access for the owner only. The member's subdirectory is
//! locked while the process lives, so that two processes never write to one log.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use varve_engine::disk::psync::create_dirs;
use varve_raft::layout::{LOCK_FILE, Layout, MEMBER_DIR, RESTORING, upgrade_step};

use crate::tuning::{DATA_DIR_LOCK_POLL_INTERVAL, DATA_DIR_LOCK_TIMEOUT};

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Creating, reading or writing the data directory failed.
    #[error("cannot use data directory {}: {action}: {source}", path.display())]
    Io {
        /// The path of the directory in which the operation failed.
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
        /// The path that should be a directory, but is not.
        path: PathBuf,
    },
    /// The directory belongs to etcd.
    #[error(
        "cannot use data directory {0}: its \"member\" has etcd's files, so it belongs to etcd, \
         and the formats differ. Start etcd again, and use `varve-etcd move`. Or convert it with \
         `varve import --from {0} --data-dir NEW`, which for several members takes the same data and \
         their --initial-cluster on each host. Or choose another directory",
        path.display()
    )]
    OfEtcd {
        /// The path of the directory that holds etcd's data.
        path: PathBuf,
    },
    /// The directory has a copy of etcd's data or a restored etcd, but cannot be converted for
    /// Varve.
    #[error("cannot take data directory {} over from etcd: {why}", path.display())]
    Takeover {
        /// The path of the data directory.
        path: PathBuf,
        /// The reason, with advice for the operator.
        why: String,
    },
    /// Another process has locked the directory.
    #[error(
        "data directory {} is in use by another process; stop that process, or choose another \
         directory with --data-dir",
        path.display()
    )]
    Locked {
        /// The path of the directory that another process has locked.
        path: PathBuf,
    },
}

/// A data directory that is locked by this process.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// The open file that holds the exclusive lock on the data directory. The kernel releases the
    /// lock when the process exits for any reason.
    lock: File,
}

impl Drop for DataDir {
    /// Unlocks the file explicitly. Closing it would not release the lock while a child process is
    /// between fork and exec.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Creates the directory if it is missing, upgrades its layout, and locks it.
    #[cfg(test)]
    fn open(path: &Path) -> Result<Self, DataDirError> {
        Self::open_with_log_in(path, None)
    }

    /// Creates, upgrades and locks the data directory of a node with this `--wal-dir`, waiting for
    /// the lock. Scripts start a node before the previous process has exited, because etcd also
    /// waits for the lock.
    pub(crate) async fn wait_for(
        path: &Path,
        wal_dir: Option<&Path>,
    ) -> Result<Self, DataDirError> {
        let started = Instant::now();
        let mut is_logged = false;
        loop {
            match Self::open_with_log_in(path, wal_dir) {
                Err(DataDirError::Locked { .. }) if started.elapsed() < DATA_DIR_LOCK_TIMEOUT => {}
                outcome => return outcome,
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("waiting for the process that uses {}", path.display());
            }
            tokio::time::sleep(DATA_DIR_LOCK_POLL_INTERVAL).await;
        }
    }

    fn open_with_log_in(path: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let owned = path.to_owned();
        let member = path.join(MEMBER_DIR);
        if path.exists() && !path.is_dir() {
            return Err(DataDirError::NotADirectory { path: owned });
        }
        let is_flat = match Layout::of(path) {
            Layout::Etcd => return Err(DataDirError::OfEtcd { path: owned }),
            Layout::Flat | Layout::Upgrading => true,
            Layout::Empty if path.join(RESTORING).exists() => {
                let why =
                    format!("a restore is running or was interrupted; wait, or remove {RESTORING}");
                return Err(failed(path, "start in it")(io::Error::other(why)));
            }
            _ => false,
        };
        // Earlier releases keep their lock file at the top of the data directory.
        let flat_lock = path.join(LOCK_FILE);
        let flat = (is_flat || flat_lock.exists()).then(|| Self::lock(path, path));
        let flat = flat.transpose()?;
        if is_flat {
            while upgrade_step(path, wal_dir).map_err(failed(path, "upgrade it"))? {}
            tracing::info!("moved the files of the member into {}", member.display());
        } else if !member.exists() && flat.is_some() {
            tracing::warn!(
                "{} is missing, so this member starts without data. Stores and a log beside it are \
                 of an earlier release and stay unused",
                member.display()
            );
        }
        create_dirs(&member).map_err(failed(path, "create it"))?;
        let locked = Self::lock(path, &member)?;
        if flat.is_some() {
            let _ = std::fs::remove_file(flat_lock);
        }
        if wal_dir.is_none() && member.join("wal").is_symlink() {
            tracing::warn!(
                "{}/wal is a link, so a copy or removal of the member misses its log",
                member.display()
            );
        }
        warn_if_open_to_others(path);
        Ok(locked)
    }

    /// Locks the file in `directory`. The file remains when the process exits, but the lock is
    /// released.
    fn lock(path: &Path, directory: &Path) -> Result<Self, DataDirError> {
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(FILE_MODE)
            .open(directory.join(LOCK_FILE))
            .map_err(failed(path, "open its lock file"))?;
        let path = path.to_owned();
        match lock.try_lock() {
            Ok(()) => Ok(Self { path, lock }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::Locked { path }),
            Err(TryLockError::Error(source)) => Err(failed(&path, "lock it")(source)),
        }
    }

    /// Returns whether a member has been created in this directory.
    pub(crate) fn has_member(&self) -> bool {
        let directory = self.path.join(MEMBER_DIR);
        directory.join(varve_raft::MEMBER_FILE).exists()
    }

    /// Returns the path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| DataDirError::Io {
        path: path.to_owned(),
        action,
        source,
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
    fn a_data_directory_is_private_and_locked_against_a_second_open() {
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
        std::fs::create_dir_all(parent.path().join("member/snap")).unwrap();
        let error = DataDir::open(parent.path()).unwrap_err();
        assert!(
            error.to_string().contains("so it belongs to etcd"),
            "{error}"
        );
        let command = format!("`varve import --from {} ", parent.path().display());
        assert!(error.to_string().contains(&command), "{error}");
        assert_eq!(files(parent.path()), []);
    }

    /// Returns the path and the text of each file below a directory.
    fn files(top: &Path) -> Vec<(String, String)> {
        let mut found = Vec::new();
        let mut left = vec![top.to_owned()];
        while let Some(path) = left.pop() {
            match std::fs::read_dir(&path) {
                Ok(entries) => left.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => {
                    let name = path.strip_prefix(top).unwrap().display().to_string();
                    found.push((name, std::fs::read_to_string(path).unwrap()));
                }
            }
        }
        found.sort();
        found
    }

    /// Creates a directory with these files. The content of each file is its name.
    fn flat(names: &[&str]) -> tempfile::TempDir {
        let top = tempfile::tempdir().unwrap();
        for name in names {
            let path = top.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, name).unwrap();
        }
        top
    }

    #[test]
    fn an_interrupted_layout_upgrade_resumes_after_any_step() {
        let running = [
            "member",
            "wal/1.wal",
            "store-000002.db",
            "tokens",
            "removed/member",
        ];
        let healing = ["healing", "damaged-1/member", "store-000001.db/data"];
        for names in [&running[..], &healing, &["removed/member"]] {
            let moved = names
                .iter()
                .map(|name| (format!("member/{name}"), (*name).to_owned()));
            let others = [("member/lock", ""), ("notes", "notes")];
            let others = others.map(|(name, text)| (name.to_owned(), text.to_owned()));
            let mut expected: Vec<_> = moved.chain(others).collect();
            expected.sort();
            for steps in 0.. {
                let top = flat(&[names, &["lock", "notes"]].concat());
                let is_cut = (0..steps).all(|_| upgrade_step(top.path(), None).unwrap());
                drop(DataDir::open(top.path()).unwrap());
                assert_eq!(files(top.path()), expected, "after {steps} steps");
                if !is_cut {
                    assert!(steps > names.len() + 2);
                    break;
                }
            }
        }
    }

    #[test]
    fn the_layout_upgrade_moves_nothing_while_an_earlier_release_holds_the_lock() {
        let top = flat(&["member", "wal/1.wal", "lock"]);
        let before = files(top.path());
        let _running = DataDir::lock(top.path(), top.path());
        let opened = DataDir::open(top.path());
        assert!(matches!(opened, Err(DataDirError::Locked { .. })));
        assert_eq!(files(top.path()), before);
    }

    #[test]
    fn the_layout_upgrade_does_not_move_a_configured_or_symlinked_wal_dir() {
        let named = flat(&["member", "wal/1.wal"]);
        DataDir::open_with_log_in(named.path(), Some(&named.path().join("wal"))).unwrap();
        let linked = flat(&["member", "fast/1.wal"]);
        std::os::unix::fs::symlink("fast", linked.path().join("wal")).unwrap();
        DataDir::open(linked.path()).unwrap();
        for top in [named, linked] {
            let is_there = |name| top.path().join(name).exists();
            assert!(is_there("wal/1.wal") && is_there("member/wal/1.wal"));
        }
    }

    #[test]
    fn a_data_directory_with_an_unfinished_restore_cannot_be_opened() {
        let top = flat(&["member.restore/store-000002.db"]);
        let error = DataDir::open(top.path()).unwrap_err().to_string();
        assert!(error.contains("a restore is running"), "{error}");
    }

    #[test]
    fn a_dangling_link_as_data_directory_is_named_and_its_target_is_not_created() {
        let top = flat(&[]);
        let link = top.path().join("data");
        std::os::unix::fs::symlink("volume", &link).unwrap();
        let error = DataDir::open(&link).unwrap_err().to_string();
        assert!(error.contains("data is a link to volume"), "{error}");
        std::fs::create_dir(top.path().join("volume")).unwrap();
        DataDir::open(&link).unwrap();
    }

    #[test]
    fn an_old_layout_directory_without_a_member_file_opens_as_having_no_member() {
        let top = flat(&["wal/1.wal", "store-000001.db", "damaged-1/member", "lock"]);
        assert!(!DataDir::open(top.path()).unwrap().has_member());
        assert_eq!(files(&top.path().join(MEMBER_DIR)).len(), 1);
        assert!(top.path().join("store-000001.db").exists());
    }

    #[tokio::test]
    async fn startup_waits_for_the_previous_process_to_release_the_lock() {
        let top = flat(&[]);
        let former = DataDir::open(top.path()).unwrap();
        let (opened, ()) =
            tokio::join!(biased; DataDir::wait_for(top.path(), None), async { drop(former) });
        opened.unwrap();
    }

    #[test]
    fn a_regular_file_is_rejected_as_a_data_directory() {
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
