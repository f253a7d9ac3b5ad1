//! Decodes the system calls that cause disk I/O, and computes how much I/O each one causes.

use std::collections::HashMap;
use std::ops::Range;

use libc::{c_long, seccomp_notif};

use super::kernel::Rule;
use super::page_cache::{PageCache, WHOLE_FILE, whole_blocks};
use super::procfs::{Caller, Inode, OpenFile};
use super::volume::{DiskWork, Transfer};
use super::{DiskModel, Writes};

/// Maximum bytes that Linux writes in one call.
const MAX_WRITE_BYTES: u64 = 0x7fff_f000;

const SYNCS: [c_long; 5] = [
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_msync,
    libc::SYS_syncfs,
    libc::SYS_sync,
];
/// The write system calls that take an offset, and so never go to sockets.
const POSITIONED_WRITES: [c_long; 4] = [
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_copy_file_range,
];
/// The write system calls that programs also use for sockets. A seccomp filter cannot tell sockets
/// from files.
const STREAM_WRITES: [c_long; 4] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_sendfile,
    libc::SYS_splice,
];

impl DiskModel {
    /// Returns the seccomp rules for a member's system calls. The filter cannot see writes through
    /// io_uring, so it rejects io_uring as a kernel without it would.
    pub(super) fn rules(&self) -> Vec<Rule> {
        let mut rules = vec![
            Rule::Refuse(libc::SYS_io_uring_setup, libc::ENOSYS),
            Rule::Refuse(libc::SYS_io_setup, libc::ENOSYS),
        ];
        rules.extend(SYNCS.map(Rule::Hold));
        if self.conditions.limits_writes() {
            rules.push(Rule::Hold(libc::SYS_sync_file_range));
            rules.push(Rule::HoldFlags(
                libc::SYS_fadvise64,
                3,
                libc::POSIX_FADV_DONTNEED,
            ));
            rules.push(Rule::HoldFlags(libc::SYS_mmap, 3, libc::MAP_SHARED));
        }
        if self.writes == Writes::Cached {
            let durable = libc::RWF_DSYNC | libc::RWF_SYNC;
            rules.push(Rule::RefuseFlags(libc::SYS_pwritev2, 5, durable));
            rules.push(Rule::RefuseFlags(libc::SYS_openat, 2, libc::O_DSYNC));
            return rules;
        }
        rules.extend(POSITIONED_WRITES.map(Rule::Hold));
        if self.holds_stream_writes {
            rules.extend(STREAM_WRITES.map(Rule::Hold));
        }
        rules
    }
}

/// The decoded arguments of a write system call, such as `write`, `pwrite` or `pwritev2`.
struct WriteCall {
    /// The file offset of the write, or `None` for the descriptor's current position.
    offset: Option<u64>,
    length: u64,
    /// The `RWF_` flags of `pwritev2`.
    flags: i32,
}

impl WriteCall {
    /// Decodes the arguments of a write call. Returns `None` if the caller's `iovec` array cannot
    /// be read.
    fn decode(call: &seccomp_notif) -> Option<Self> {
        let [_, buffers, count, offset, _, flags] = call.data.args;
        let number = c_long::from(call.data.nr);
        let length = match number {
            libc::SYS_write | libc::SYS_pwrite64 => count,
            _ => Caller(call.pid).vector_bytes(buffers, count)?,
        };
        let has_offset = POSITIONED_WRITES.contains(&number) && offset as i64 != -1;
        let has_flags = number == libc::SYS_pwritev2;
        Some(Self {
            offset: has_offset.then_some(offset),
            length: length.min(MAX_WRITE_BYTES),
            flags: if has_flags { flags as i32 } else { 0 },
        })
    }
}

/// Converts one member's intercepted system calls into work for its simulated disk.
pub(super) struct CallMeter {
    model: DiskModel,
    cache: PageCache,
}

impl CallMeter {
    pub(super) fn new(model: DiskModel) -> Self {
        let cache = PageCache::new(model.conditions.disk_iops.is_some());
        Self { model, cache }
    }

    /// Returns the disk work of an intercepted system call. The caller must call [`Self::finish`]
    /// after the delay.
    pub(super) fn work(&mut self, call: &seccomp_notif) -> DiskWork {
        let [first, _, third, fourth, fifth, _] = call.data.args;
        let caller = Caller(call.pid);
        let work = match c_long::from(call.data.nr) {
            libc::SYS_msync if third as i32 & libc::MS_SYNC == 0 => None,
            libc::SYS_sync_file_range if fourth as u32 & libc::SYNC_FILE_RANGE_WRITE == 0 => None,
            // Only `POSIX_FADV_DONTNEED` starts a writeback. RocksDB uses it while it writes a
            // table for ingestion.
            libc::SYS_fadvise64 if fourth as i32 != libc::POSIX_FADV_DONTNEED => None,
            libc::SYS_sync_file_range | libc::SYS_fadvise64 => Some(self.write_back(call, false)),
            number if SYNCS.contains(&number) => Some(self.write_back(call, true)),
            libc::SYS_mmap => {
                if third as i32 & libc::PROT_WRITE != 0
                    && let Some(file) = caller.file(fifth)
                {
                    self.cache.note_unseen_writes(&file.inode);
                }
                None
            }
            libc::SYS_sendfile => caller.file(first).map(|it| self.unseen_write(&it)),
            libc::SYS_copy_file_range | libc::SYS_splice => {
                caller.file(third).map(|it| self.unseen_write(&it))
            }
            _ => self.write(call),
        };
        work.unwrap_or_default()
    }

    /// Records that the simulated delay of a system call has elapsed.
    pub(super) fn finish(&mut self, call: u64) {
        self.cache.finish(call);
    }

    /// Returns the regular file behind the first argument of a call.
    fn file(&mut self, call: &seccomp_notif) -> Option<OpenFile> {
        let file = Caller(call.pid).file(call.data.args[0])?;
        // A changed file position is the only evidence of a `write` that was not intercepted.
        if !self.model.holds_stream_writes && file.position > 0 {
            self.cache.note_unseen_writes(&file.inode);
        }
        Some(file)
    }

    /// Returns the disk work of a write whose byte range is unknown. Its pages are charged to the
    /// next writeback.
    fn unseen_write(&mut self, file: &OpenFile) -> DiskWork {
        self.cache.note_unseen_writes(&file.inode);
        DiskWork::new(Transfer::default(), file.flags & libc::O_DSYNC != 0)
    }

    /// Returns the work of a write, or `None` if it does not reach the disk now.
    fn write(&mut self, call: &seccomp_notif) -> Option<DiskWork> {
        let file = self.file(call).filter(OpenFile::is_writable)?;
        let Some(write) = WriteCall::decode(call) else {
            return Some(self.unseen_write(&file));
        };
        let has = |of_file, of_call| file.flags & of_file != 0 || write.flags & of_call != 0;
        // On Linux, even `pwrite` appends to a file with `O_APPEND`.
        let appends = has(libc::O_APPEND, libc::RWF_APPEND);
        // `O_SYNC` includes the bit of `O_DSYNC`.
        let is_sync = has(libc::O_DSYNC, libc::RWF_DSYNC | libc::RWF_SYNC);
        let is_direct = has(libc::O_DIRECT, 0) || self.model.writes == Writes::Uncached;
        let start = if appends {
            file.inode.size
        } else {
            write.offset.unwrap_or(file.position)
        };
        if write.length == 0 || !WHOLE_FILE.contains(&start) {
            return None;
        }
        let bytes = start..start + write.length;
        if is_sync || is_direct {
            self.cache.note_write_through(&file.inode, bytes.clone());
            let sent = if is_direct {
                bytes
            } else {
                whole_blocks(bytes)
            };
            return Some(DiskWork::new(
                Transfer::of_run(sent.end - sent.start),
                is_sync,
            ));
        }
        if self.model.conditions.limits_writes() {
            // An append is recorded as reaching to the end of the file, because a concurrent append
            // may come first and shift its offset.
            let end = if appends { WHOLE_FILE.end } else { bytes.end };
            self.cache.note_write(&file.inode, start..end);
        }
        None
    }

    fn write_back(&mut self, call: &seccomp_notif, is_sync: bool) -> DiskWork {
        let mut work = DiskWork::new(Transfer::default(), is_sync);
        if self.model.conditions.limits_writes() {
            for (inode, bytes) in self.written_back(call) {
                self.cache.write_back(call.id, &inode, bytes, &mut work);
            }
        }
        work
    }

    /// Returns the file ranges whose dirty blocks a system call flushes.
    fn written_back(&mut self, call: &seccomp_notif) -> Vec<(Inode, Range<u64>)> {
        let [first, second, third, ..] = call.data.args;
        let caller = Caller(call.pid);
        let bytes = match c_long::from(call.data.nr) {
            libc::SYS_msync => return self.mapped_files(caller, first, second),
            libc::SYS_sync => return self.all_files(caller, None),
            libc::SYS_syncfs => {
                return self.all_files(caller, caller.inode(first).map(|it| it.id.0));
            }
            libc::SYS_fsync | libc::SYS_fdatasync => WHOLE_FILE,
            // `sync_file_range` and `fadvise` take an offset and a length.
            _ if third == 0 => second..WHOLE_FILE.end,
            _ => second..second.saturating_add(third),
        };
        Vec::from_iter(self.file(call).map(|file| (file.inode, bytes)))
    }

    fn mapped_files(
        &mut self,
        caller: Caller,
        address: u64,
        length: u64,
    ) -> Vec<(Inode, Range<u64>)> {
        let ranges = caller.mapped_ranges(address, length).into_iter();
        let files = ranges.filter_map(|range| {
            let inode = Inode::at(range.path).filter(|it| it.is_regular)?;
            // Stores to a writable mapping are not intercepted. Check at each sync, because
            // `mprotect` may have made the mapping writable.
            if range.is_writable {
                self.cache.note_unseen_writes(&inode);
            }
            Some((inode, range.bytes))
        });
        files.collect()
    }

    /// Returns the member's files on the given device, or on all devices if none is given.
    fn all_files(&self, caller: Caller, device: Option<u64>) -> Vec<(Inode, Range<u64>)> {
        let open = caller.writable_files().map(|file| file.inode);
        let all = open.chain(self.cache.known_files());
        let chosen = all.filter(|inode| device.is_none_or(|it| it == inode.id.0));
        let unique: HashMap<_, _> = chosen.map(|inode| (inode.id, inode)).collect();
        unique.into_values().map(|it| (it, WHOLE_FILE)).collect()
    }
}
