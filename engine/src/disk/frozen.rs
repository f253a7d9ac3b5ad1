//! A read-only disk: real files that never change.
//!
//! A file that is mapped keeps its writes and its growth in private memory of this process. Writes
//! to other files are ignored. So the code that opens, recovers, upgrades and checks a store also
//! works on files that must not change: a backup, a damaged member, or a running member.
//!
//! Mapping a file again with a larger address range copies the previous map, which then does not
//! see later writes. So only one thread may write.
#![allow(unsafe_code)] // reads and writes go to the map

use std::fs;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::map::Region;
use super::psync::{PsyncDisk, read_all};
use super::{Disk, DiskError, File, Map, OpenMode, Result};
use crate::sync::lock;

/// Real files that never change. Files are neither created nor removed.
#[derive(Debug, Default, Clone, Copy)]
pub struct FrozenDisk;

impl FrozenDisk {
    /// Creates the disk.
    pub fn new() -> Self {
        Self
    }
}

impl Disk for FrozenDisk {
    fn name(&self) -> &'static str {
        "frozen"
    }

    /// Opens an existing file, whatever the mode.
    fn open(&self, path: &Path, _mode: OpenMode) -> Result<Arc<dyn File>> {
        let file = fs::File::open(path).map_err(|e| DiskError::io("open", path, 0, e))?;
        Ok(Arc::new(FrozenFile {
            path: path.to_owned(),
            file,
            memory: Mutex::default(),
        }))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        PsyncDisk.exists(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        PsyncDisk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> Result<()> {
        refuse("create dir", dir)
    }

    fn rename(&self, from: &Path, _to: &Path) -> Result<()> {
        refuse("rename", from)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        refuse("remove", path)
    }

    fn sync_dir(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }

    fn is_frozen(&self) -> bool {
        true
    }
}

fn refuse(action: &'static str, path: &Path) -> Result<()> {
    let source = ErrorKind::ReadOnlyFilesystem.into();
    Err(DiskError::io(action, path, 0, source))
}

#[derive(Debug)]
struct FrozenFile {
    path: PathBuf,
    file: fs::File,
    /// The private in-memory image of the file and its length in bytes, once the file is mapped.
    memory: Mutex<Option<(Map, usize)>>,
}

impl File for FrozenFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> Result<u64> {
        if let Some((_, length)) = *lock(&self.memory) {
            return Ok(length as u64);
        }
        let metadata = self.file.metadata();
        let metadata = metadata.map_err(|e| DiskError::io("stat", &self.path, 0, e))?;
        Ok(metadata.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        if let Some((map, length)) = &*lock(&self.memory) {
            let start = (offset as usize).min(*length);
            let count = buf.len().min(length - start);
            // SAFETY: the file has these bytes, and the lock keeps other writes away.
            buf[..count].copy_from_slice(unsafe { map.slice(start, count) });
            return Ok(count);
        }
        read_all(&self.file, buf, offset)
            .map_err(|(at, e)| DiskError::io("read", &self.path, at, e))
    }

    /// Ignores the write unless the file is mapped. The log's recovery only rewrites existing
    /// bytes, or writes zeroes over the rest of a torn group, and neither matters for reading.
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        let Some((map, _)) = lock(&self.memory).clone() else {
            return Ok(());
        };
        self.allocate(offset, buf.len() as u64)?;
        // SAFETY: the file has these bytes, and callers write only bytes that nothing reads.
        unsafe { map.slice_mut(offset as usize, buf.len()) }.copy_from_slice(buf);
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.write_at(buf, offset)
    }

    /// Grows the file in memory only. Fails unless the file is mapped and the mapping is large
    /// enough.
    fn allocate(&self, offset: u64, length: u64) -> Result<()> {
        let end = offset.saturating_add(length) as usize;
        match &mut *lock(&self.memory) {
            Some((map, length)) if end <= map.reserved_bytes() => *length = end.max(*length),
            _ => return refuse("allocate", &self.path),
        }
        Ok(())
    }

    fn truncate(&self, _length: u64) -> Result<()> {
        Ok(())
    }

    /// Maps the file privately. Writes to the mapping never reach the file.
    fn map(&self, reserve_bytes: usize) -> Result<Map> {
        let length = self.len()? as usize;
        let mut memory = lock(&self.memory);
        let old = memory.as_ref().map(|(map, _)| map);
        if let Some(map) = old.filter(|map| reserve_bytes <= map.reserved_bytes()) {
            return Ok(map.clone());
        }
        let region = Region::private(
            self.file.as_raw_fd(),
            old.map_or(length, |_| 0),
            reserve_bytes,
        )
        .map_err(|e| DiskError::io("map", &self.path, 0, e))?
        .guarded(&self.file, &self.path.to_string_lossy());
        let map = Map::new(Arc::new(region), reserve_bytes.max(length));
        if let Some(old) = old {
            // SAFETY: both maps have these bytes, and the caller is the only thread that writes.
            unsafe {
                map.slice_mut(0, length)
                    .copy_from_slice(old.slice(0, length))
            };
        }
        *memory = Some((map.clone(), length));
        Ok(map)
    }
}
