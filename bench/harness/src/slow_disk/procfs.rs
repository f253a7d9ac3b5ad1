//! Reads from `/proc` the open files and the memory of a thread whose system call was intercepted.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};

/// The device and the inode of a file.
pub(super) type FileId = (u64, u64);

/// A file of any type, with a path by which this process reaches it.
pub(super) struct Inode {
    pub(super) path: PathBuf,
    pub(super) id: FileId,
    /// The time of creation. It distinguishes the file from a deleted one with the same inode
    /// number.
    pub(super) birth: (i64, u32),
    pub(super) size: u64,
    pub(super) is_regular: bool,
}

impl Inode {
    pub(super) fn at(path: PathBuf) -> Option<Self> {
        let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::SIZE | StatxFlags::BTIME;
        // `STATX_DONT_SYNC` avoids a request to a FUSE server, which may hang.
        let about = statx(CWD, &path, AtFlags::STATX_DONT_SYNC, wanted).ok()?;
        let device = makedev(about.stx_dev_major, about.stx_dev_minor);
        Some(Self {
            path,
            id: (device, about.stx_ino),
            birth: (about.stx_btime.tv_sec, about.stx_btime.tv_nsec),
            size: about.stx_size,
            is_regular: FileType::from_raw_mode(about.stx_mode.into()).is_file(),
        })
    }
}

/// A regular file with the state of one of its descriptors.
pub(super) struct OpenFile {
    pub(super) inode: Inode,
    pub(super) flags: i32,
    pub(super) position: u64,
}

impl OpenFile {
    pub(super) fn is_writable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }
}

/// The file range that backs an address range of a shared mapping.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MappedRange {
    pub(super) path: PathBuf,
    pub(super) bytes: std::ops::Range<u64>,
    pub(super) is_writable: bool,
}

/// The id of the thread that made an intercepted system call. All lookups return nothing once the
/// thread was killed.
#[derive(Clone, Copy)]
pub(super) struct Caller(pub(super) u32);

impl Caller {
    pub(super) fn inode(self, descriptor: u64) -> Option<Inode> {
        Inode::at(format!("/proc/{}/fd/{}", self.0, descriptor as i32).into())
    }

    /// Returns the regular file behind `descriptor`, or `None` for a folder, a socket or a pipe.
    pub(super) fn file(self, descriptor: u64) -> Option<OpenFile> {
        let inode = self.inode(descriptor).filter(|it| it.is_regular)?;
        let path = format!("/proc/{}/fdinfo/{}", self.0, descriptor as i32);
        // The text begins with "pos: N" and "flags: N".
        let mut text = [0; 64];
        let length = File::open(path).ok()?.read(&mut text).ok()?;
        let mut words = str::from_utf8(&text[..length]).ok()?.split_whitespace();
        Some(OpenFile {
            inode,
            position: words.nth(1)?.parse().ok()?,
            flags: i32::from_str_radix(words.nth(1)?, 8).ok()?,
        })
    }

    pub(super) fn writable_files(self) -> impl Iterator<Item = OpenFile> {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.0));
        let entries = entries.into_iter().flatten().flatten();
        entries
            .filter_map(move |entry| self.file(entry.file_name().to_str()?.parse().ok()?))
            .filter(OpenFile::is_writable)
    }

    /// Returns the total length of the `count` buffers that an array of `iovec` describes.
    pub(super) fn vector_bytes(self, address: u64, count: u64) -> Option<u64> {
        if count > libc::UIO_MAXIOV as u64 {
            return None;
        }
        let mut array = vec![0; count as usize * size_of::<libc::iovec>()];
        let memory = File::open(format!("/proc/{}/mem", self.0)).ok()?;
        memory.read_exact_at(&mut array, address).ok()?;
        let mut lengths = array.as_chunks().0.iter().skip(1).step_by(2);
        lengths.try_fold(0u64, |sum, it| {
            sum.checked_add(usize::from_ne_bytes(*it) as u64)
        })
    }

    /// Returns the file ranges that are mapped at the `length` bytes from `address`. There may be
    /// several, because `madvise` can split a mapping.
    pub(super) fn mapped_ranges(self, address: u64, length: u64) -> Vec<MappedRange> {
        let maps = Process::new(self.0 as i32).and_then(|it| it.maps());
        let maps = maps.into_iter().flatten();
        maps.filter_map(|it| range_in(it, address, length))
            .collect()
    }
}

fn range_in(mapping: MemoryMap, address: u64, length: u64) -> Option<MappedRange> {
    let MMapPath::Path(path) = mapping.pathname else {
        return None;
    };
    let (base, limit) = mapping.address;
    let start = address.max(base);
    let end = address.saturating_add(length).min(limit);
    let is_shared = mapping.perms.contains(MMPermissions::SHARED);
    (is_shared && start < end).then(|| MappedRange {
        path,
        bytes: mapping.offset + (start - base)..mapping.offset + (end - base),
        is_writable: mapping.perms.contains(MMPermissions::WRITE),
    })
}

#[cfg(test)]
mod tests {
    use procfs::FromBufRead;
    use procfs::process::MemoryMaps;

    use super::*;

    fn parsed(line: &str) -> MemoryMap {
        let maps = MemoryMaps::from_buf_read(line.as_bytes()).unwrap();
        maps.into_iter().next().unwrap()
    }

    #[test]
    fn mapped_addresses_resolve_to_their_file_offsets() {
        let mapping = "7f000000-7f004000 rw-s 00002000 fe:00 42      /data/a store";
        let place = MappedRange {
            path: "/data/a store".into(),
            bytes: 0x3000..0x6000,
            is_writable: true,
        };
        assert_eq!(range_in(parsed(mapping), 0x7f00_1000, 0x9000), Some(place));
        assert_eq!(range_in(parsed(mapping), 0x7f00_4000, 1), None);
        let heap = "1000-2000 rw-p 00000000 00:00 0 [heap]";
        assert_eq!(range_in(parsed(heap), 0x1000, 1), None);
    }
}
