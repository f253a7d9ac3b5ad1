//! The directories of a store and its log: their paths and their lock.
//!
//! Invariants:
//! 1. The paths are resolved once. A later change of the working directory, or of a symbolic link,
//!    does not move the store.
//! 2. The lock is held as long as anything reads the store's files, including a reader that
//!    outlives its database. A writable database holds it exclusively, and read-only databases
//!    share it.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::{DbError, Result};
use super::options::Options;
use super::settings::StoreSettings;
use crate::backend::{self, Backend, BackendError};
use crate::btree::{self, Btree, LogCoverage};
use crate::disk::frozen::FrozenDisk;
use crate::disk::{self, Disk};
use crate::engines::{self, memory};

/// The name of the file that is locked while the store is open.
const LOCK_FILE: &str = "lock";

/// The ways to open a store.
#[derive(Clone, Copy)]
pub(super) enum Access<'d> {
    Write,
    Read,
    /// Like `Read`, but replays a damaged or lost log as far as it goes.
    Salvage,
    /// Opens the store on the given disk, without locking its directory.
    Unlocked(&'d Arc<dyn Disk>),
}

/// The location of a store and its log.
#[derive(Clone)]
pub(super) struct Directory {
    /// The disk of the store. In a read-only store it is frozen: no write reaches the files.
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) wal: PathBuf,
    /// Whether the access is [`Access::Salvage`].
    pub(super) is_salvaged: bool,
    lock: Arc<Lock>,
}

impl Directory {
    /// Finds or creates both directories, and locks them.
    pub(super) fn open(
        access: Access<'_>,
        path: &Path,
        options: &Options,
        settings: &StoreSettings,
    ) -> Result<Self> {
        let disk = match access {
            Access::Write => settings.disk(),
            Access::Read | Access::Salvage => Arc::new(FrozenDisk),
            Access::Unlocked(disk) => Arc::clone(disk),
        };
        let resolve = |path: &Path| {
            if !disk.is_frozen() {
                disk.create_dir(path)?;
            }
            if !disk.is_frozen() && !disk::NAMES.contains(&disk.name()) {
                return Ok(path.to_owned()); // the disk may have no real files
            }
            let real = Path::new(".").join(path).canonicalize();
            real.map_err(|source| DbError::io("open", path, source))
        };
        let path = resolve(path)?;
        let wal = options.wal_dir.clone().unwrap_or_else(|| path.join("wal"));
        let is_salvaged = matches!(access, Access::Salvage);
        let wal = if is_salvaged { wal } else { resolve(&wal)? };
        let lock = Arc::new(match access {
            Access::Unlocked(_) => Lock::default(),
            _ => Lock::take(&path, &wal, disk.is_frozen())?,
        });
        Ok(Self {
            disk,
            path,
            wal,
            is_salvaged,
            lock,
        })
    }

    /// Opens the storage engine, without compression. Its snapshots keep the store locked.
    pub(super) fn open_backend(
        &self,
        options: &Options,
        coverage: LogCoverage,
    ) -> Result<Arc<dyn Backend>> {
        let disk = &*self.disk;
        let name = engines::registry::named(&options.engine)?;
        let (engine, settings) = backend::Settings::split(name);
        self.check_engine(engine)?;
        let path = store_path(&self.path, name);
        if engine == btree::NAME {
            let thresholds = btree::Thresholds::of(&settings)?;
            let lock = self.lock.clone();
            let tree = Btree::open_embedded(
                &self.disk,
                &path,
                options.backend.btree,
                thresholds,
                coverage,
                lock,
            )?;
            return Ok(Arc::new(tree));
        }
        if disk.is_frozen() && name != memory::NAME {
            let why = format!("engine {name} writes to its files whenever it opens them");
            let source = io::Error::new(ErrorKind::Unsupported, why);
            return Err(DbError::io("open read-only", &self.path, source));
        }
        // The other file-based engines lock their files themselves, so they are not given
        // `self.lock`.
        engines::open_uncompressed(name, disk, &path, &options.backend).map_err(|error| match error
        {
            BackendError::Locked { .. } => DbError::Locked(self.path.clone()),
            error => error.into(),
        })
    }

    /// Fails if the directory holds no store of the engine `name`, but holds a store of another
    /// engine.
    fn check_engine(&self, name: &str) -> Result<()> {
        if store_path(&self.path, name).exists() {
            return Ok(());
        }
        for file in self.path.read_dir().into_iter().flatten().flatten() {
            if file.file_name().as_encoded_bytes().starts_with(b"tree.") {
                engines::owner::check(name, &file.path())?;
            }
        }
        Ok(())
    }

    /// Returns the free bytes of the store's disk or the log's disk, whichever is less.
    pub(super) fn free_bytes(&self) -> u64 {
        let free = |dir| self.disk.free_bytes(dir);
        free(&self.path).min(free(&self.wal))
    }
}

/// Returns the path of the store that the engine `name` keeps in `dir`. Settings in `name` are
/// ignored.
pub(super) fn store_path(dir: &Path, name: &str) -> PathBuf {
    let (engine, _) = backend::Settings::split(name);
    dir.join(format!("tree.{engine}"))
}

/// The file locks on a store's lock file and on its log directory.
#[derive(Debug, Default)]
struct Lock {
    files: Vec<File>,
    /// The id of the process that locked the files.
    process: u32,
}

impl Lock {
    /// Locks the lock file, and the directory of the log. A read-only open (`is_shared`) skips a
    /// missing file, because a backup has no lock file, and such an open cannot create one.
    fn take(dir: &Path, wal: &Path, is_shared: bool) -> Result<Self> {
        let path = dir.join(LOCK_FILE);
        let mut options = File::options();
        options.read(is_shared).write(!is_shared).create(!is_shared);
        let files = Vec::new();
        let process = std::process::id();
        let mut lock = Self { files, process };
        for (path, file) in [(&*path, options.open(&path)), (wal, File::open(wal))] {
            let file = match file {
                Err(error) if is_shared && error.kind() == ErrorKind::NotFound => continue,
                file => file.map_err(|source| DbError::io("open", path, source))?,
            };
            let locked = if is_shared {
                file.try_lock_shared()
            } else {
                file.try_lock()
            };
            match locked {
                Ok(()) => lock.files.push(file),
                Err(TryLockError::WouldBlock) => return Err(DbError::Locked(dir.to_owned())),
                // Not every file system can lock a directory.
                Err(_) if path == wal => {}
                Err(TryLockError::Error(source)) => return Err(DbError::io("lock", path, source)),
            }
        }
        Ok(lock)
    }
}

impl Drop for Lock {
    /// Unlocks the files explicitly. Closing them is not enough, because a child process that is
    /// just starting holds a copy of each descriptor. A forked child must not release its parent's
    /// locks.
    fn drop(&mut self) {
        if self.process == std::process::id() {
            // Unlocks in reverse order, so that an opener that gets the first lock also gets the
            // second.
            self.files.iter().rev().for_each(|file| drop(file.unlock()));
        }
    }
}
