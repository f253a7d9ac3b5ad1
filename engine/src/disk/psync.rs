//! Real files with plain system calls: pread, pwrite, fdatasync.
#![allow(unsafe_code)] // sync_file_range has no safe form in std

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::fs::{AtFlags, CWD, FallocateFlags, StatxFlags, fallocate, fstatfs, makedev, statx};
use rustix::io::{Errno, retry_on_intr};

use super::map::Region;
use super::{
    BLOCK_BYTES, Disk, DiskError, File, FileId, Map, OpenMode, Result, align, disk_quota,
    free_space, piecewise, segment_lock,
};
use crate::mutations::{Mutation, is_on};
use crate::tuning::{GROWTH_ROOM_BYTES, OVERWRITE_ROOM_BYTES, REWRITE_ROOM_BYTES};

/// The permission bits of new files: owner only, even in a directory that is open to others.
const FILE_MODE: u32 = 0o600;
/// The permission bits of new directories: owner only.
const DIR_MODE: u32 = 0o700;
/// The `f_type` of the file systems that need new space for each overwrite: btrfs, ZFS, bcachefs and NILFS.
const COPYING_SYSTEMS: [libc::c_long; 4] = [
    libc::BTRFS_SUPER_MAGIC,
    0x2fc1_2fc1,
    0xca45_1a4e,
    libc::NILFS_SUPER_MAGIC,
];

/// Real files with one system call per operation. Works on every Linux.
#[derive(Debug, Default, Clone, Copy)]
pub struct PsyncDisk;

impl PsyncDisk {
    /// Creates the disk.
    pub fn new() -> Self {
        Self
    }
}

impl Disk for PsyncDisk {
    fn name(&self) -> &'static str {
        "psync"
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(Arc::new(SystemFile::open(path, mode, false)?))
    }

    fn open_log(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(Arc::new(SystemFile::open(path, mode, true)?))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        path.try_exists()
            .map_err(|e| DiskError::io("look up", path, 0, e))
    }

    fn file_id(&self, path: &Path) -> Result<Option<FileId>> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        match look_up(path) {
            Ok(id) => Ok(Some(id)),
            Err(e) if matches!(e.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
                Ok(None)
            }
            Err(e) => Err(DiskError::io("look up", path, 0, e)),
        }
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let fail = |e| DiskError::io("list", dir, 0, e);
        let mut names = Vec::new();
        for entry in fs::read_dir(dir).map_err(fail)? {
            // Skips names that are not UTF-8. Varve makes none.
            names.extend(entry.map_err(fail)?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> Result<()> {
        create_dirs(dir).map_err(|e| DiskError::io("create dir", dir, 0, e))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let renamed = match fs::rename(from, to) {
            Err(e) if e.kind() == io::ErrorKind::CrossesDevices && from.is_dir() => {
                piecewise::move_directory(from, to)
            }
            renamed => renamed,
        };
        renamed.map_err(|e| DiskError::io("rename", from, 0, e))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        // Engines of other crates keep a store in a directory.
        remove_all(path).map_err(|e| DiskError::io("remove", path, 0, e))?;
        disk_quota::note_release(directory_of(path));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        if is_on(Mutation::NamesNotSynced) {
            return Ok(());
        }
        let fail = |e| DiskError::io("sync dir", dir, 0, e);
        fs::File::open(dir).map_err(fail)?.sync_all().map_err(fail)
    }

    fn free_bytes(&self, dir: &Path) -> u64 {
        free_space::free_bytes(dir).unwrap_or(u64::MAX)
    }
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Returns the identity of a file. Does not ask for its times, because from Linux 6.13 on the next
/// write would then have to update the inode.
fn look_up(path: &Path) -> io::Result<FileId> {
    match statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
        Ok(about) => Ok(FileId {
            device: makedev(about.stx_dev_major, about.stx_dev_minor),
            inode: about.stx_ino,
        }),
        // Before Linux 4.11, or forbidden.
        Err(Errno::NOSYS | Errno::PERM) => path.metadata().map(|about| FileId {
            device: about.dev(),
            inode: about.ino(),
        }),
        Err(error) => Err(error.into()),
    }
}

/// Creates a directory and its missing parents durably, accessible to their owner only.
///
/// # Errors
/// Fails if a directory cannot be created or synced. The missing target of a symbolic link is not
/// created, because it may be a volume that is not mounted.
pub fn create_dirs(dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    if let Some(link) = missing.last()
        && let Ok(target) = fs::read_link(link)
    {
        let why = format!(
            "{} is a link to {}, which is not an accessible directory; create or mount that \
             directory, or remove the link",
            link.display(),
            target.display()
        );
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(DIR_MODE).create(dir)?;
    if is_on(Mutation::NamesNotSynced) {
        return Ok(());
    }
    for made in missing {
        fs::File::open(directory_of(made))?.sync_all()?;
    }
    Ok(())
}

/// Removes a file, or a directory with all that it holds.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return fs::remove_dir_all(path);
    }
    fs::remove_file(path)
}

/// An open file of the operating system. [`super::uring`] replaces its `write_durable`.
#[derive(Debug)]
pub(super) struct SystemFile {
    path: PathBuf,
    file: fs::File,
    /// The file opened again for direct and durable writes (O_DIRECT and O_DSYNC). Only for
    /// logs, and if the file system supports it.
    direct: Option<fs::File>,
    /// Whether the kernel has refused a direct write because of its alignment.
    refuses_direct: AtomicBool,
    /// Whether this handle has taken a file lock. Only WAL segments are locked.
    is_locked: bool,
    /// The file opened again for direct reads, at the first such read. `None` if the file
    /// system does not support it.
    direct_reads: OnceLock<Option<fs::File>>,
    /// Whether syncing a part of the file also syncs its metadata and the disk's cache.
    syncs_ranges: AtomicBool,
    /// Whether even an overwrite may need free space: the file system copies on write, or has
    /// reserved nothing when the file grew.
    copies_on_write: AtomicBool,
}

impl SystemFile {
    pub(super) fn open(path: &Path, mode: OpenMode, log: bool) -> Result<Self> {
        let fail = |e| DiskError::io("open", path, 0, e);
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).mode(FILE_MODE);
        options.create(mode == OpenMode::Create).truncate(false);
        options.create_new(mode == OpenMode::CreateNew);
        let file = options.open(path).map_err(fail)?;
        let is_locked = log && segment_lock::lock(&file, path).map_err(fail)?;
        let direct = if log && takes_direct_blocks(&file) {
            open_direct(path).map_err(fail)?
        } else {
            None
        };
        let system = fstatfs(&file).map_or(0, |system| system.f_type);
        Ok(Self {
            path: path.to_owned(),
            syncs_ranges: AtomicBool::new(syncs_ranges(system)),
            copies_on_write: AtomicBool::new(COPYING_SYSTEMS.contains(&system)),
            file,
            direct,
            refuses_direct: AtomicBool::new(false),
            is_locked,
            direct_reads: OnceLock::new(),
        })
    }

    /// Returns the handle for direct reads, if there is one. Reopens the file through its
    /// descriptor, because its path may meanwhile name another file.
    fn direct_reads(&self) -> Option<&fs::File> {
        if let Some(known) = self.direct_reads.get() {
            return known.as_ref();
        }
        if !takes_direct_blocks(&self.file) {
            return self.direct_reads.get_or_init(|| None).as_ref();
        }
        let opened = fs::OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_DIRECT)
            .open(format!("/proc/self/fd/{}", self.fd()));
        match opened {
            // Does not cache this failure, because the open may succeed later, for example when
            // fewer files are open.
            Err(error) if error.raw_os_error() != Some(libc::EINVAL) => None,
            opened => self.direct_reads.get_or_init(|| opened.ok()).as_ref(),
        }
    }

    fn sync_range(&self, offset: u64, length: u64, how: libc::c_uint) -> Result<()> {
        let (Ok(start), Ok(count)) = (i64::try_from(offset), i64::try_from(length)) else {
            return Err(self.fail("write back", offset, io::ErrorKind::FileTooLarge.into()));
        };
        loop {
            // SAFETY: the descriptor is open as long as `self.file` lives.
            if unsafe { libc::sync_file_range(self.fd(), start, count, how) } == 0 {
                return Ok(());
            }
            let error = io::Error::last_os_error();
            match error.raw_os_error() {
                Some(libc::EINTR) => {}
                // The file system does not support `sync_file_range`. The next sync writes the
                // whole file.
                Some(libc::ESPIPE | libc::ENOSYS) => {
                    self.syncs_ranges.store(false, Ordering::Relaxed);
                    return Ok(());
                }
                _ => return Err(self.fail("write back", offset, error)),
            }
        }
    }

    pub(super) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    pub(super) fn direct(&self) -> Option<&fs::File> {
        self.direct.as_ref()
    }

    pub(super) fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// Returns whether [`SystemFile::direct`] is expected to accept a write of `buf` at `offset`.
    pub(super) fn takes_directly(&self, buf: &[u8], offset: u64) -> bool {
        align::is_aligned(buf, offset) && !self.refuses_direct.load(Ordering::Relaxed)
    }

    /// Returns whether a direct write failed because the disk requires a larger alignment, which
    /// some kernels do not report in advance. In that case nothing was written, and later writes go
    /// through the page cache.
    pub(super) fn is_refused_direct(&self, error: &io::Error) -> bool {
        let is_refused = error.raw_os_error() == Some(libc::EINVAL);
        self.refuses_direct.fetch_or(is_refused, Ordering::Relaxed);
        is_refused
    }

    fn copies_on_write(&self) -> bool {
        self.copies_on_write.load(Ordering::Relaxed)
    }

    /// Reserves space by fallocate, or else by writing. Notes if neither takes space on the disk.
    fn reserve(&self, offset: u64, length: u64) -> Result<()> {
        let about = || self.file.metadata().map_err(|e| self.fail("stat", 0, e));
        let before = about()?;
        let end = offset.saturating_add(length);
        // The space may have been allocated ahead, so the file must also have less than its length.
        let lacks_space = || {
            let blocks = about()?.blocks();
            Ok(end > before.len() && blocks <= before.blocks() && blocks * 512 < end)
        };
        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), offset, length)) {
            Ok(()) if self.copies_on_write() || !lacks_space()? => return Ok(()),
            // NFS and some others have no fallocate, or one that only sets the length.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            Err(error) => return Err(self.fail("allocate", offset, error.into())),
        }
        self.write_zeroes(before.len(), end)?;
        // A file system that compresses stores no zeroes.
        self.copies_on_write
            .fetch_or(lacks_space()?, Ordering::Relaxed);
        Ok(())
    }

    /// Grows the file from `start` to `end` by writing zeroes, so that the disk has space for all of it.
    /// If the disk is full, a write to a mapped hole would kill the process.
    fn write_zeroes(&self, start: u64, end: u64) -> Result<()> {
        static ZEROES: [u8; 1 << 16] = [0; 1 << 16];
        let write = || {
            for at in (start..end).step_by(ZEROES.len()) {
                let count = (end - at).min(ZEROES.len() as u64);
                self.write_at(&ZEROES[..count as usize], at)?;
            }
            // Writes the zeroes back at once, because some file systems report a full disk only
            // then.
            self.write_back(start, end.saturating_sub(start))
        };
        write().inspect_err(|_| {
            // Restores the old length, so that the next attempt writes these zeroes again.
            let _ = self.truncate(start);
        })
    }

    pub(super) fn fail(&self, action: &'static str, offset: u64, error: io::Error) -> DiskError {
        DiskError::io(action, &self.path, offset, error)
    }
}

impl Drop for SystemFile {
    /// Releases the lock explicitly, because an io_uring ring keeps the file open for some time
    /// after it is closed.
    fn drop(&mut self) {
        self.unlock();
    }
}

/// Fails if less than `bytes` are `free`, for a file whose overwrites need space.
fn expect_free(free: u64, bytes: u64) -> io::Result<()> {
    if free >= bytes {
        return Ok(());
    }
    let text = format!(
        "{} MiB are free, but {} are needed, because this file system may need space to \
         overwrite a file",
        free >> 20,
        bytes.div_ceil(1 << 20)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Reads until `buf` is full or the file ends. An error is returned with the offset at which it
/// occurred.
pub(super) fn read_all(
    file: &fs::File,
    buf: &mut [u8],
    offset: u64,
) -> std::result::Result<usize, (u64, io::Error)> {
    let mut done = 0;
    while done < buf.len() {
        match file.read_at(&mut buf[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err((offset + done as u64, e)),
        }
    }
    Ok(done)
}

/// Returns whether direct I/O on `file` accepts units of [`BLOCK_BYTES`]. Also returns true if the
/// kernel does not report the alignment: see [`SystemFile::is_refused_direct`].
fn takes_direct_blocks(file: &fs::File) -> bool {
    let Ok(about) = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return true; // before Linux 4.11, or forbidden
    };
    let says = about.stx_mask & StatxFlags::DIOALIGN.bits() != 0; // since Linux 6.1
    !says || is_unit_of_blocks(about.stx_dio_mem_align, about.stx_dio_offset_align)
}

/// Returns whether multiples of [`BLOCK_BYTES`] satisfy the direct I/O alignments that the kernel
/// reports for buffers (`memory`) and file offsets (`offset`). An alignment of 0 means that the
/// file does not support direct I/O.
fn is_unit_of_blocks(memory: u32, offset: u32) -> bool {
    [memory, offset]
        .iter()
        .all(|unit| *unit != 0 && BLOCK_BYTES.is_multiple_of(*unit as usize))
}

/// Opens a log for direct, durable writes. Returns `None` if the file system does not support
/// direct I/O (EINVAL).
fn open_direct(path: &Path) -> io::Result<Option<fs::File>> {
    let opened = fs::OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
        .open(path);
    match opened {
        Ok(file) => Ok(Some(file)),
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Whether syncing a part of a file commits all of its metadata and flushes the disk's cache,
/// and whether `sync_file_range` writes every page. This holds for ext4 (`ext4_sync_file`) and
/// XFS (`xfs_file_fsync`) from Linux 5.2 on, where `sync_file_range` with both wait flags
/// writes like a sync (WB_SYNC_ALL). On other file systems the whole file is synced.
fn syncs_ranges(system: libc::c_long) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release.split('.').map(|part| part.parse::<u32>().ok());
    let release = (numbers.next().flatten(), numbers.next().flatten());
    matches!(system, libc::EXT4_SUPER_MAGIC | libc::XFS_SUPER_MAGIC)
        && release >= (Some(5), Some(2))
}

impl File for SystemFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> Result<u64> {
        let metadata = self.file.metadata();
        Ok(metadata.map_err(|e| self.fail("stat", 0, e))?.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        read_all(&self.file, buf, offset).map_err(|(at, e)| self.fail("read", at, e))
    }

    fn read_direct_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        if align::is_aligned(buf, offset)
            && let Some(file) = self.direct_reads()
        {
            match read_all(file, buf, offset) {
                // Falls back to a buffered read. Some file systems reject direct I/O only at the
                // read, and not at the open.
                Err((_, e)) if e.raw_os_error() == Some(libc::EINVAL) => {}
                result => return result.map_err(|(at, e)| self.fail("read", at, e)),
            }
        }
        self.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.file
            .write_all_at(buf, offset)
            .map_err(|e| self.fail("write", offset, e))
    }

    fn sync(&self) -> Result<()> {
        if is_on(Mutation::FilesNotSynced) {
            return Ok(());
        }
        self.file.sync_data().map_err(|e| self.fail("sync", 0, e))
    }

    fn start_write_back(&self, offset: u64, length: u64) -> Result<()> {
        self.sync_range(offset, length, libc::SYNC_FILE_RANGE_WRITE)
    }

    fn write_back(&self, offset: u64, length: u64) -> Result<()> {
        let how = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        self.sync_range(offset, length, how)
    }

    fn sync_written_back(&self, map: &Map) -> Result<()> {
        if !self.syncs_ranges.load(Ordering::Relaxed) || is_on(Mutation::FilesNotSynced) {
            return self.sync();
        }
        map.sync_first_block().map_err(|e| self.fail("sync", 0, e))
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        if let Some(direct) = &self.direct
            && self.takes_directly(buf, offset)
        {
            match direct.write_all_at(buf, offset) {
                Err(error) if self.is_refused_direct(&error) => {}
                written => return written.map_err(|e| self.fail("write", offset, e)),
            }
        }
        self.write_at(buf, offset)?;
        self.sync()
    }

    fn check_room(&self) -> Result<()> {
        if !self.copies_on_write() {
            return Ok(());
        }
        // Each batch calls this, so it does not probe for a quota. Growth has left room under that.
        let system = fstatfs(&self.file).map_err(|e| self.fail("overwrite", 0, e.into()))?;
        if system.f_blocks == 0 {
            return Ok(());
        }
        let free = system.f_bavail.saturating_mul(system.f_bsize as u64);
        expect_free(free, OVERWRITE_ROOM_BYTES).map_err(|e| self.fail("overwrite", 0, e))
    }

    fn has_room_to_rewrite(&self) -> bool {
        let free = || free_space::free_bytes(directory_of(&self.path));
        !self.copies_on_write() || free().is_none_or(|free| free >= REWRITE_ROOM_BYTES)
    }

    fn free_bytes(&self) -> u64 {
        let kept = u64::from(self.copies_on_write()) * GROWTH_ROOM_BYTES;
        let free = free_space::free_bytes(directory_of(&self.path));
        free.map_or(u64::MAX, |free| free.saturating_sub(kept))
    }

    fn unlock(&self) {
        if self.is_locked {
            // Unlocking a locked file cannot fail.
            let _ = self.file.unlock();
        }
    }

    fn allocate(&self, offset: u64, length: u64) -> Result<()> {
        let dir = directory_of(&self.path);
        if self.copies_on_write() {
            let free = free_space::free_bytes(dir).unwrap_or(u64::MAX);
            expect_free(free, length.saturating_add(GROWTH_ROOM_BYTES))
                .map_err(|e| self.fail("allocate", offset, e))?;
        }
        let reserved = self.reserve(offset, length);
        match &reserved {
            Ok(()) => disk_quota::note_growth(dir, length),
            Err(error) if error.is_no_space() => disk_quota::note_refusal(dir, length),
            Err(_) => {}
        }
        reserved
    }

    fn truncate(&self, length: u64) -> Result<()> {
        self.file
            .set_len(length)
            .map_err(|e| self.fail("truncate", length, e))?;
        disk_quota::note_release(directory_of(&self.path));
        Ok(())
    }

    fn map(&self, reserve_bytes: usize) -> Result<Map> {
        let region = Region::new(Some(self.fd()), reserve_bytes)
            .map_err(|e| self.fail("map", 0, e))?
            .guarded(&self.file, &self.path.to_string_lossy());
        Ok(Map::new(Arc::new(region), reserve_bytes))
    }
}
