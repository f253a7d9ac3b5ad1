//! A read-only disk: real files that never change.
//!
//! Writes are ignored. Writes through a map go to private memory of this process. So the code
//! that opens, recovers and checks a store also works on files that must not change: a backup,
//! a damaged member, or one that is running.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::map::Region;
use super::psync::{PsyncDisk, read_all};
use super::{Disk, DiskError, File, Map, OpenMode, Result};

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

    /// The file must exist, whatever the mode.
    fn open(&self, path: &Path, _mode: OpenMode) -> Result<Arc<dyn File>> {
        let file = fs::File::open(path).map_err(|e| DiskError::io("open", path, 0, e))?;
        Ok(Arc::new(FrozenFile {
            path: path.to_owned(),
            file,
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
    let source = std::io::ErrorKind::ReadOnlyFilesystem.into();
    Err(DiskError::io(action, path, 0, source))
}

#[derive(Debug)]
struct FrozenFile {
    path: PathBuf,
    file: fs::File,
}

impl File for FrozenFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> Result<u64> {
        let metadata = self.file.metadata();
        let metadata = metadata.map_err(|e| DiskError::io("stat", &self.path, 0, e))?;
        Ok(metadata.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        read_all(&self.file, buf, offset)
            .map_err(|(at, e)| DiskError::io("read", &self.path, at, e))
    }

    /// Ignores the write. Recovery only writes what is there already, or zeroes over the rest
    /// of a torn group, and neither matters for reading.
    fn write_at(&self, _buf: &[u8], _offset: u64) -> Result<()> {
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn write_durable(&self, _buf: &[u8], _offset: u64) -> Result<()> {
        Ok(())
    }

    /// Always fails.
    fn allocate(&self, offset: u64, _length: u64) -> Result<()> {
        let source = std::io::ErrorKind::ReadOnlyFilesystem.into();
        Err(DiskError::io("allocate", &self.path, offset, source))
    }

    fn truncate(&self, _length: u64) -> Result<()> {
        Ok(())
    }

    /// Maps the file privately. The file never sees what is written to the map.
    fn map(&self, reserve_bytes: usize) -> Result<Map> {
        let region = Region::private(self.file.as_raw_fd(), reserve_bytes)
            .map_err(|e| DiskError::io("map", &self.path, 0, e))?
            .guarded(&self.file, &self.path.to_string_lossy());
        Ok(Map::new(Arc::new(region), reserve_bytes))
    }
}
