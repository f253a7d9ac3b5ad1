//! The files of an etcd member, and the facts that can be read from them without asking etcd.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use varve_engine::disk::psync::create_dirs;
use varve_raft::layout::{LOCK_FILE, Layout, MEMBER_DIR};

use super::record::{MoveRecord, Seal};
use crate::error::{MigrateError, Result, io_failed, refuse};
use crate::etcd::members::Member;
use crate::etcd::signal::Signal;
use crate::etcd::wal::{EtcdIdentity, Tail, UnfencedChange, log_files};
use crate::import::auth::EtcdAuth;
use crate::import::{SNAP_DIR, nodes};

/// The directory below a `--wal-dir` that has etcd's log after the takeover.
pub(super) const KEPT_LOG: &str = "etcd";

/// The data directory of a current or former etcd member.
#[derive(Debug, Clone)]
pub struct EtcdDir {
    /// etcd's `--data-dir`.
    pub path: PathBuf,
    /// etcd's `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
}

/// The state of a sealed copy, according to etcd's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SealState {
    /// The copy has the state of etcd, and the switch waits for other hosts.
    Pending,
    /// All hosts have the same copy, and may replace etcd.
    Agreed,
    /// etcd may have changed since the copy was sealed, for this reason.
    Broken(String),
}

impl EtcdDir {
    pub(super) fn member(&self) -> PathBuf {
        self.path.join(MEMBER_DIR)
    }

    /// Returns the directory of Varve's copy of the etcd member.
    pub fn copy(&self) -> PathBuf {
        self.path.join("member.move")
    }

    /// Returns the directory that has etcd's files after the takeover.
    pub fn kept(&self) -> PathBuf {
        self.path.join("member.etcd")
    }

    pub(super) fn undone(&self) -> PathBuf {
        self.path.join("member.undo")
    }

    /// Returns the path of etcd's database.
    pub fn database(&self) -> PathBuf {
        self.path.join(SNAP_DIR).join("db")
    }

    /// Returns the directory of etcd's log.
    pub fn log_dir(&self) -> PathBuf {
        let given = self.wal_dir.clone();
        given.unwrap_or_else(|| self.member().join("wal"))
    }

    /// Returns the path of `--wal-dir` relative to `member`, if it is inside that directory. The
    /// log then moves with the directory.
    pub(super) fn inner_log(&self) -> Option<PathBuf> {
        let dir = std::path::absolute(self.wal_dir.as_ref()?).ok()?;
        let member = std::path::absolute(self.member()).ok()?;
        Some(dir.strip_prefix(member).ok()?.to_owned())
    }

    /// Returns `--wal-dir` and the subdirectory to which a takeover moves etcd's log. Returns
    /// `None` if `--wal-dir` is unset or inside the directory `member`.
    pub(super) fn outer_log(&self) -> Option<(&Path, PathBuf)> {
        let dir = self.wal_dir.as_deref()?;
        self.inner_log()
            .is_none()
            .then(|| (dir, dir.join(KEPT_LOG)))
    }

    /// Returns whether the directory `member` holds etcd's files.
    pub fn is_of_etcd(&self) -> bool {
        Layout::of(&self.path) == Layout::Etcd
    }

    /// Returns whether an etcd runs with this directory.
    pub fn is_in_use(&self) -> bool {
        let is_locked =
            |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        File::open(self.database()).is_ok_and(is_locked)
    }

    /// Returns the member of etcd that the directory belongs to.
    pub fn identity(&self) -> Result<EtcdIdentity> {
        let path = self.path.display();
        fs::read_dir(&self.path).map_err(io_failed("read", &self.path))?;
        if !self.is_of_etcd() {
            refuse!("{path} has no member of etcd: name etcd's --data-dir");
        }
        if !self.log_dir().is_dir() {
            refuse!("{path} has no log: if this etcd has a --wal-dir, give it here, too");
        }
        Ok(beside_etcd(|| Tail::open_end(&self.log_dir(), u64::MAX))?.identity)
    }

    /// Returns the number of files and directories of the v2 API.
    pub fn v2_keys(&self) -> Result<usize> {
        beside_etcd(|| nodes::count(&self.path.join(SNAP_DIR), &self.log_dir()))
    }

    /// Returns the members of a restored cluster, unless etcd has run in it since the restore.
    pub(crate) fn restored_members(&self) -> Option<Vec<Member>> {
        let dir = self.log_dir();
        log_files(&dir).ok().filter(|files| files.len() == 1)?;
        Tail::open_end(&dir, 0).ok()?.only_members().ok()?
    }

    /// Returns whether the copy is sealed, and no entry of etcd's log invalidates the seal.
    pub fn is_sealed(&self) -> Result<bool> {
        let Some(MoveRecord {
            seal: Some(seal),
            auth,
            ..
        }) = MoveRecord::read(&self.copy())?
        else {
            return Ok(false);
        };
        Ok(!matches!(
            self.state_of(&seal, &auth)?,
            SealState::Broken(_)
        ))
    }

    pub(super) fn state_of(&self, seal: &Seal, auth: &EtcdAuth) -> Result<SealState> {
        let read = || Tail::open_end(&self.log_dir(), seal.index)?.unfenced_changes();
        let changes = match beside_etcd(read) {
            Err(MigrateError::Refused(_)) => {
                let why = "etcd's log does not reach back to the switch";
                return Ok(SealState::Broken(why.to_owned()));
            }
            changes => changes?,
        };
        let mut state = SealState::Pending;
        for change in changes {
            match change {
                UnfencedChange::Cleared(Signal::Fence(fence)) if fence == seal.fence => {
                    return Ok(SealState::Broken("the switch was undone".to_owned()));
                }
                UnfencedChange::Auth { sender, change } => {
                    if auth.is_changed_by(&sender, &change)? {
                        let why = "etcd's users or roles have changed";
                        return Ok(SealState::Broken(why.to_owned()));
                    }
                }
                UnfencedChange::Other(what) => {
                    return Ok(SealState::Broken(format!("etcd's {what} have changed")));
                }
                UnfencedChange::Raised(Signal::Go(digest)) if digest == seal.digest => {
                    state = SealState::Agreed;
                }
                UnfencedChange::Raised(_) | UnfencedChange::Cleared(_) => {}
            }
        }
        Ok(state)
    }

    /// Creates the directory of the copy if it is missing, and locks it.
    pub(super) fn lock_copy(&self) -> Result<CopyLock> {
        let dir = self.copy();
        create_dirs(&dir).map_err(io_failed("create", &dir))?;
        let path = dir.join(LOCK_FILE);
        let opened = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path);
        let file = opened.map_err(io_failed("open", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(CopyLock(file)),
            Err(TryLockError::WouldBlock) => {
                let dir = dir.display();
                refuse!("{dir} is in use: wait for `varve-etcd move copy` on this host, or stop it")
            }
            Err(TryLockError::Error(source)) => Err(io_failed("lock", &path)(source)),
        }
    }
}

/// The lock on the directory of the copy.
pub(super) struct CopyLock(File);

impl Drop for CopyLock {
    /// Closing the file is not enough: a child that another thread is starting shares the lock.
    fn drop(&mut self) {
        // Unlocking a locked file cannot fail.
        let _ = self.0.unlock();
    }
}

/// Reads etcd's log, with up to three attempts. A running etcd may be writing a record or removing
/// a file.
pub(super) fn beside_etcd<T>(read: impl Fn() -> Result<T>) -> Result<T> {
    read().or_else(|_| read()).or_else(|_| read())
}

/// Removes a file or a whole directory, if it exists.
pub(super) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_failed("remove", path)(error)),
        _ => Ok(()),
    }
}
