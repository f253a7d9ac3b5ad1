//! Real files with io_uring.
//!
//! Only the group commit uses a ring. [`super::psync`] does everything else.
//!
//! A durable write is one submission. If buffer and offset are aligned, it is a WRITE to the
//! direct, O_DSYNC descriptor, otherwise a WRITE linked to an FSYNC. Each file creates its ring at
//! its first durable write and registers its descriptors. Buffers are not registered, because each
//! group has a different buffer, and pinning a buffer takes less than a microsecond, against a
//! hundred for the write.
//!
//! Only a locked file gets a ring. The registered descriptor keeps the lock until the kernel has
//! finished the last write, even if the process has exited by then (`segment_lock.rs`).
#![allow(unsafe_code)] // submissions refer to memory of ours

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use io_uring::{IoUring, Probe, opcode, squeue, types};

use super::psync::{PsyncDisk, SystemFile};
use super::{Disk, DiskError, File, FileId, Map, OpenMode, Result};
use crate::forward::forward;
use crate::sync::lock;

/// Size of an io_uring's submission queue. A durable write needs two entries at most.
const RING_ENTRIES: u32 = 4;

/// Size in bytes below which durable writes bypass io_uring, if `with_short_writes_plain` enables that. From
/// about this size on, io_uring is as fast as a plain system call.
const SHORT_BYTES: usize = 32 << 10;

/// Real files whose group commits go through io_uring.
#[derive(Debug, Clone, Copy)]
pub struct UringDisk {
    names: PsyncDisk,
    plain_bytes: usize,
}

impl UringDisk {
    /// Returns the disk if the kernel supports the necessary io_uring operations. Seccomp
    /// profiles of containers often forbid them with EPERM or ENOSYS.
    ///
    /// # Errors
    /// The kernel's refusal, or `Unsupported` if it lacks an operation.
    pub fn probe() -> io::Result<Self> {
        let refused =
            |e: io::Error| io::Error::new(e.kind(), format!("io_uring is not available: {e}"));
        if super::seccomp::IO_URING.is_fatal() {
            return Err(refused(io::ErrorKind::PermissionDenied.into()));
        }
        let ring = IoUring::new(RING_ENTRIES).map_err(refused)?;
        // A seccomp profile may allow the setup, and forbid only `io_uring_enter`.
        ring.submit().map_err(refused)?;
        let mut probe = Probe::new();
        ring.submitter()
            .register_probe(&mut probe)
            .map_err(refused)?;
        for (code, name) in [
            (opcode::Write::CODE, "WRITE"),
            (opcode::Fsync::CODE, "FSYNC"),
        ] {
            if !probe.is_supported(code) {
                let missing = format!("this kernel's io_uring does not know {name}");
                return Err(io::Error::new(io::ErrorKind::Unsupported, missing));
            }
        }
        Ok(Self {
            names: PsyncDisk::new(),
            plain_bytes: 0,
        })
    }

    /// Makes short durable writes bypass io_uring, because a plain system call is faster for them
    /// (`papers/engine.md`).
    #[must_use]
    pub fn with_short_writes_plain(self) -> Self {
        Self {
            plain_bytes: SHORT_BYTES,
            ..self
        }
    }

    fn with_ring(self, file: SystemFile) -> Arc<dyn File> {
        Arc::new(UringFile {
            file,
            ring: Mutex::new(RingState::Unused),
            plain_bytes: self.plain_bytes,
        })
    }
}

impl Disk for UringDisk {
    fn name(&self) -> &'static str {
        "uring"
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(self.with_ring(SystemFile::open(path, mode, false)?))
    }

    fn open_log(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(self.with_ring(SystemFile::open(path, mode, true)?))
    }

    forward! { names:
        fn exists(&self, path: &Path) -> Result<bool>;
        fn file_id(&self, path: &Path) -> Result<Option<FileId>>;
        fn list(&self, dir: &Path) -> Result<Vec<String>>;
        fn create_dir(&self, dir: &Path) -> Result<()>;
        fn rename(&self, from: &Path, to: &Path) -> Result<()>;
        fn remove(&self, path: &Path) -> Result<()>;
        fn sync_dir(&self, dir: &Path) -> Result<()>;
        fn free_bytes(&self, dir: &Path) -> u64;
    }
}

struct UringFile {
    file: SystemFile,
    ring: Mutex<RingState>,
    /// Size in bytes below which a durable write (`write_durable`) uses plain system calls instead of
    /// io_uring.
    plain_bytes: usize,
}

enum RingState {
    /// There was no durable write yet.
    Unused,
    Ready(Box<Ring>),
    /// The file is not locked, or the kernel refused a ring or its work, usually for lack of locked
    /// memory, descriptors or threads. The file uses plain system calls.
    Refused,
}

debug!(UringFile, path);

impl File for UringFile {
    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        if buf.len() < self.plain_bytes {
            return self.file.write_durable(buf, offset);
        }
        // The ring is usable even if the lock is poisoned: `write` does not panic, and waits for
        // everything that it submits.
        let mut state = lock(&self.ring);
        if matches!(*state, RingState::Unused) {
            let ring = self.file.is_locked().then(|| Ring::new(&self.file));
            *state = match ring {
                Some(Ok(ring)) => RingState::Ready(Box::new(ring)),
                Some(Err(_)) | None => RingState::Refused,
            };
        }
        let RingState::Ready(ring) = &mut *state else {
            drop(state);
            return self.file.write_durable(buf, offset);
        };
        let direct = ring.has_direct && self.file.takes_directly(buf, offset);
        match ring.write(buf, offset, direct) {
            Ok(written) if written == buf.len() => Ok(()),
            // A short write also cancels the linked io_uring sync. Writes the rest and syncs with
            // plain system calls.
            Ok(written) => {
                self.file
                    .write_at(&buf[written..], offset + written as u64)?;
                self.file.sync()
            }
            // Falls back to plain system calls, because this is not a disk error: the kernel did
            // not take the submission, or could not start a worker for it, as at the cgroup limit
            // `pids.max`.
            Err((action, error))
                if action == SUBMIT || error.raw_os_error() == Some(libc::ECANCELED) =>
            {
                // A submission that is still queued refers to the buffer, so the ring is dropped
                // first.
                *state = RingState::Refused;
                drop(state);
                let path = self.path().display();
                tracing::warn!("{path}: io_uring fails, continuing with pwrite: {error}");
                self.file.write_durable(buf, offset)
            }
            Err((_, error)) if direct && self.file.is_refused_direct(&error) => {
                drop(state);
                self.file.write_durable(buf, offset)
            }
            Err((action, error)) => Err(DiskError::io(action, self.path(), offset, error)),
        }
    }

    forward! { file:
        fn path(&self) -> &Path;
        fn len(&self) -> Result<u64>;
        fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;
        fn read_direct_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;
        fn write_at(&self, buf: &[u8], offset: u64) -> Result<()>;
        fn sync(&self) -> Result<()>;
        fn start_write_back(&self, offset: u64, length: u64) -> Result<()>;
        fn write_back(&self, offset: u64, length: u64) -> Result<()>;
        fn sync_written_back(&self, map: &Map) -> Result<()>;
        fn unlock(&self);
        fn allocate(&self, offset: u64, length: u64) -> Result<()>;
        fn check_room(&self) -> Result<()>;
        fn has_room_to_rewrite(&self) -> bool;
        fn free_bytes(&self) -> u64;
        fn truncate(&self, length: u64) -> Result<()>;
        fn map(&self, reserve_bytes: usize) -> Result<Map>;
    }
}

/// Index of the descriptor for buffered I/O among the files registered with io_uring.
const BUFFERED: types::Fixed = types::Fixed(0);
/// Index of the `O_DIRECT` descriptor among the files registered with io_uring, if there is one.
const DIRECT: types::Fixed = types::Fixed(1);

/// The io_uring `user_data` of a write.
const WRITE: u64 = 1;
/// The io_uring `user_data` of a sync.
const SYNC: u64 = 2;

/// The operation name in the error for a failed io_uring submission.
const SUBMIT: &str = "submit";

/// A ring with the registered descriptors of a file. Nothing is in flight between two calls.
struct Ring {
    ring: IoUring,
    has_direct: bool,
}

impl Ring {
    fn new(file: &SystemFile) -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_coop_taskrun()
            .build(RING_ENTRIES)
            // Retries without `IORING_SETUP_COOP_TASKRUN`, which kernels before 5.19 reject.
            .or_else(|_| IoUring::new(RING_ENTRIES))?;
        let direct = file.direct().map(AsRawFd::as_raw_fd);
        let files: Vec<_> = [file.fd()].into_iter().chain(direct).collect();
        ring.submitter().register_files(&files)?;
        Ok(Self {
            ring,
            has_direct: direct.is_some(),
        })
    }

    /// Writes and syncs. Returns the number of bytes written. If it is short, nothing was
    /// synced.
    fn write(
        &mut self,
        buf: &[u8],
        offset: u64,
        direct: bool,
    ) -> std::result::Result<usize, (&'static str, io::Error)> {
        let Ok(length) = u32::try_from(buf.len()) else {
            return Err(("write", io::ErrorKind::FileTooLarge.into()));
        };
        let target = if direct { DIRECT } else { BUFFERED };
        let write = opcode::Write::new(target, buf.as_ptr(), length)
            .offset(offset)
            .build()
            .user_data(WRITE);
        let sync = opcode::Fsync::new(BUFFERED)
            .flags(types::FsyncFlags::DATASYNC)
            .build()
            .user_data(SYNC);
        let count = if direct { 1 } else { 2 };
        {
            let mut queue = self.ring.submission();
            // SAFETY: `buf` outlives the operations, because `reap` returns only after all of
            // them have completed. The descriptors are registered.
            let pushed = unsafe {
                if direct {
                    queue.push(&write)
                } else {
                    queue
                        .push(&write.flags(squeue::Flags::IO_LINK))
                        .and_then(|()| queue.push(&sync))
                }
            };
            debug_assert!(
                pushed.is_ok(),
                "the queue has room for {RING_ENTRIES} and is empty"
            );
        }
        let [written, synced] = self.reap(count).map_err(|e| (SUBMIT, e))?;
        let written = check(written).map_err(|e| ("write", e))?;
        if written == buf.len() && !direct {
            check(synced).map_err(|e| ("sync", e))?;
        }
        Ok(written)
    }

    /// Submits the queue and waits for all operations. Returns the results of the write and of
    /// the sync.
    fn reap(&mut self, count: usize) -> io::Result<[i32; 2]> {
        let mut results = [0; 2];
        let mut done = 0;
        while done < count {
            if let Err(error) = self.ring.submit_and_wait(count - done) {
                let waiting = self.ring.submission().len();
                if waiting == count {
                    if !retries(&error) {
                        return Err(error);
                    }
                } else {
                    // An operation is in flight and must complete before the buffer is dropped. It
                    // will appear in the completion queue, which is shared memory.
                    std::thread::sleep(Duration::from_micros(100));
                }
            }
            for completion in self.ring.completion() {
                match completion.user_data() {
                    WRITE => results[0] = completion.result(),
                    _ => results[1] = completion.result(),
                }
                done += 1;
            }
        }
        Ok(results)
    }
}

fn retries(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINTR | libc::EAGAIN | libc::EBUSY)
    )
}

fn check(result: i32) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
