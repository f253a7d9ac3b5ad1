//! The file system abstraction that the engine uses, with real and simulated implementations.
//!
//! - [`Disk`] is a file system: it opens, lists, renames and removes files.
//! - [`File`] is an open file.
//! - [`Map`] is a file mapped as memory.
//!
//! There are four writable disks: [`uring`] and [`psync`] for real files, [`unsynced`] for tests
//! that need no durability, and [`sim`] in memory with a crash model and injected faults. The engine uses only the traits, so the crash
//! tests run the same code as production.
//!
//! `engine/FORMAT.md` lists what is assumed of a disk.

use std::path::Path;
use std::sync::Arc;

pub(crate) mod align;
mod cgroup;
mod disk_quota;
mod error;
mod free_space;
#[doc(hidden)]
pub mod frozen;
#[doc(hidden)]
pub mod map;
mod memory;
mod mounts;
#[doc(hidden)]
pub mod piecewise;
#[doc(hidden)]
pub mod psync;
pub mod seccomp;
mod segment_lock;
pub mod sigbus;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod unsynced;
#[doc(hidden)]
pub mod uring;

#[cfg(test)]
mod forbid;
#[cfg(test)]
mod tests;

pub use align::{AlignedBuf, BLOCK_BYTES};
#[doc(hidden)]
pub use disk_quota::available_bytes;
pub use error::DiskError;
pub use map::Map;
#[doc(hidden)]
pub use memory::memory_bytes;
pub(crate) use memory::{cache_bytes, recent_memory_bytes};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use sim::SimDisk;

/// The result of disk operations.
pub type Result<T> = std::result::Result<T, DiskError>;

/// How to treat a file that exists, or does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// The file is created if it does not exist.
    Create,
    /// The file must not exist.
    CreateNew,
}

/// The identity of a file, which stays the same under any name: its device and its inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

/// A file system.
pub trait Disk: Send + Sync + std::fmt::Debug {
    /// Returns the name that selects this I/O implementation in `--disk`.
    fn name(&self) -> &'static str;

    /// Opens `path` for reading and writing. A new file survives a crash only after
    /// [`Disk::sync_dir`] of its directory.
    ///
    /// # Errors
    /// Returns the operating system's error, such as `NotFound` or `AlreadyExists` if the file is
    /// not as `mode` requires.
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>>;

    /// Opens a log file, which is written by [`File::write_durable`]. Writes whose buffer,
    /// offset and length are multiples of [`BLOCK_BYTES`] may then bypass the page cache.
    ///
    /// Locks the file, and waits until no write of an earlier process can change it any more: the
    /// kernel may finish such a write at any time after the process has exited.
    ///
    /// # Errors
    /// Fails like [`Disk::open`].
    fn open_log(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        self.open(path, mode)
    }

    /// Whether a file or a directory exists at `path`.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn exists(&self, path: &Path) -> Result<bool>;

    /// Returns the identity of the file or directory at `path`, or `None` if there is none. The
    /// default suits a disk that cannot tell files apart.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn file_id(&self, path: &Path) -> Result<Option<FileId>> {
        let same = FileId {
            device: 0,
            inode: 0,
        };
        Ok(self.exists(path)?.then_some(same))
    }

    /// Returns the sorted names of the files in `dir`, and of the directories if the disk has
    /// them.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn list(&self, dir: &Path) -> Result<Vec<String>>;

    /// Creates `dir` and its missing parents, durably. Does nothing if it exists.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn create_dir(&self, dir: &Path) -> Result<()>;

    /// Renames the file `from` to `to`, and replaces a file of that name. A directory that cannot be
    /// renamed moves [file by file](piecewise), so the caller must repeat the call after a crash.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;

    /// Removes the file `path`, or the directory with all its content: some engines keep a
    /// store in a directory.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn remove(&self, path: &Path) -> Result<()>;

    /// Makes all creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn sync_dir(&self, dir: &Path) -> Result<()>;

    /// Returns the free bytes that this process can use on the file system with `dir`, or `u64::MAX` if
    /// they are unknown.
    fn free_bytes(&self, _dir: &Path) -> u64 {
        u64::MAX
    }

    /// Whether writes never reach the files, which may belong to a running process.
    fn is_frozen(&self) -> bool {
        false
    }
}

/// An open file. All methods may be called from any thread.
pub trait File: Send + Sync + std::fmt::Debug {
    /// Returns the path that the file was opened at, even if it was renamed later.
    fn path(&self) -> &Path;

    /// Returns the length in bytes.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn len(&self) -> Result<u64>;

    /// Whether the file has no bytes.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads into `buf` from `offset`. Returns the byte count, which is short only at the end
    /// of the file.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;

    /// Like [`File::read_at`], but reads from the device and not from the page cache, if the file
    /// system can do that. This is used to find corruption on the disk. Works only if `offset`, and
    /// the address and length of `buf`, are multiples of [`BLOCK_BYTES`].
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn read_direct_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.read_at(buf, offset)
    }

    /// Fills `buf` from `offset`.
    ///
    /// # Errors
    /// Fails with `UnexpectedEof` if the file is too short, and otherwise like [`File::read_at`].
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        let length = buf.len();
        let read = self.read_at(buf, offset)?;
        if read == length {
            return Ok(());
        }
        Err(DiskError::io(
            "read",
            self.path(),
            offset,
            std::io::Error::new(
                std::io::ErrorKind::UnexpectedEof,
                format!("the file ends {} bytes too early", length - read),
            ),
        ))
    }

    /// Writes `buf` at `offset` and grows the file if necessary. Durable only after
    /// [`File::sync`].
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()>;

    /// Makes the file's length and all earlier writes durable, including writes through a [`Map`]
    /// (fdatasync).
    ///
    /// # Errors
    /// Returns the operating system's error. It is then unknown which writes are durable. A second
    /// call may report success although data is lost, so the caller must stop using the file.
    fn sync(&self) -> Result<()>;

    /// Writes the range to the disk and waits for that. The data is not durable yet, because the
    /// metadata and the disk's cache are not flushed. Doing this in small steps before a large sync
    /// keeps the disk's queue short for the log's writes.
    ///
    /// # Errors
    /// Fails like [`File::sync`], with the same consequence.
    fn write_back(&self, _offset: u64, _length: u64) -> Result<()> {
        Ok(())
    }

    /// Starts to write the range to the disk, so that several writes can be in flight. It is only a
    /// hint: a later [`File::write_back`] writes the range in any case.
    ///
    /// # Errors
    /// Fails like [`File::sync`], with the same consequence.
    fn start_write_back(&self, _offset: u64, _length: u64) -> Result<()> {
        Ok(())
    }

    /// Makes the file's length, and everything that [`File::write_back`] wrote, durable. `map` must
    /// be a map of the file. In contrast to [`File::sync`] this does not write pages that were
    /// dirtied since, because the next write to each of them would then cause another page fault.
    ///
    /// # Errors
    /// Fails like [`File::sync`], with the same consequence.
    fn sync_written_back(&self, _map: &Map) -> Result<()> {
        self.sync()
    }

    /// Writes `buf` at `offset` and makes these bytes durable in one step: the group commit. Other
    /// unsynced writes may stay unsynced.
    ///
    /// # Errors
    /// Fails like [`File::sync`], with the same consequence.
    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()>;

    /// Releases the lock that [`Disk::open_log`] took. No write may follow. The lock is released
    /// separately from the handle, because readers may keep the handle for a long time, while the
    /// same process opens the log again.
    fn unlock(&self) {}

    /// Reserves disk space for `length` bytes from `offset` on, and grows the file if necessary
    /// (fallocate). New bytes are zero.
    ///
    /// # Errors
    /// Returns the operating system's error, such as a [full disk](DiskError::is_no_space).
    fn allocate(&self, offset: u64, length: u64) -> Result<()>;

    /// Checks for free space. Called before writes through a [`Map`], which cannot fail.
    ///
    /// # Errors
    /// Fails with `StorageFull` if the disk is nearly full, and the file system needs new space for
    /// each overwrite, as btrfs does.
    fn check_room(&self) -> Result<()> {
        Ok(())
    }

    /// Returns false if further overwrites by maintenance would take the space that deletions need.
    fn has_room_to_rewrite(&self) -> bool {
        true
    }

    /// Returns the bytes by which the file can grow, as [`Disk::free_bytes`] does.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Sets the length. New bytes are zero.
    ///
    /// # Errors
    /// Returns the operating system's error as [`DiskError::Io`].
    fn truncate(&self, length: u64) -> Result<()>;

    /// Maps the file shared and writable. Reserves `reserve_bytes` of addresses, so that the
    /// file can grow. Accessing bytes beyond the end of the file raises SIGBUS. A file that outgrows
    /// its map can be mapped again.
    ///
    /// # Errors
    /// Returns the operating system's error, such as `OutOfMemory` if the address space is
    /// exhausted.
    fn map(&self, reserve_bytes: usize) -> Result<Map>;
}

/// Rewrites `bytes`, which the file already appears to contain, and makes them durable. After a
/// failed sync, the kernel may show data that the disk does not have. If the disk is full, succeeds
/// provided that the disk already holds these bytes.
pub(crate) fn write_again(file: &dyn File, bytes: &AlignedBuf, offset: u64) -> Result<()> {
    let written = file.write_durable(bytes, offset);
    if !written.as_ref().is_err_and(DiskError::is_no_space) {
        return written;
    }
    let mut stored = AlignedBuf::zeroed(bytes.len());
    file.read_direct_at(&mut stored, offset)?;
    if stored[..] == bytes[..] {
        return file.sync();
    }
    written
}

/// An opened disk implementation, and the reason for a fallback if it is not the preferred one.
#[derive(Debug, Clone)]
pub struct Opened {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// Why io_uring is not used although it was wanted.
    pub fallback: Option<String>,
}

/// Returns the best I/O implementation for this machine: io_uring, or [`psync`] if the kernel or a
/// container's seccomp profile forbids io_uring.
pub fn open_default() -> Opened {
    or_psync(uring::UringDisk::probe())
}

/// Like [`open_default`], but short durable writes bypass io_uring, because that is faster.
pub(crate) fn open_fastest() -> Opened {
    or_psync(uring::UringDisk::probe().map(uring::UringDisk::with_short_writes_plain))
}

fn or_psync(probed: std::io::Result<uring::UringDisk>) -> Opened {
    match probed {
        Ok(disk) => Opened {
            disk: Arc::new(disk),
            fallback: None,
        },
        Err(reason) => Opened {
            disk: Arc::new(psync::PsyncDisk::new()),
            fallback: Some(reason.to_string()),
        },
    }
}

/// The names that [`by_name`] takes.
pub const NAMES: [&str; 2] = ["uring", "psync"];

/// Returns the disk that `--disk` names. If io_uring is forbidden, `uring` falls back to
/// `psync`.
///
/// # Errors
/// [`DiskError::UnknownDisk`] for a name that is not in [`NAMES`].
pub fn by_name(name: &str) -> Result<Opened> {
    match name {
        "uring" => Ok(open_default()),
        "psync" => Ok(Opened {
            disk: Arc::new(psync::PsyncDisk::new()),
            fallback: None,
        }),
        _ => Err(DiskError::UnknownDisk {
            name: name.to_owned(),
        }),
    }
}
