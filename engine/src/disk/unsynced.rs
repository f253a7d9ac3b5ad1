//! Real files without syncs, for `--unsafe-no-fsync`.
//!
//! Writes are safe from a crash of the process, because they are in the page cache. A crash of the
//! machine can lose or mix them, and destroy the store.

use std::path::Path;
use std::sync::Arc;

use super::psync::PsyncDisk;
use super::{Disk, File, FileId, Map, OpenMode, Result};
use crate::forward::forward;

/// Files that are never synced.
#[derive(Debug, Default, Clone, Copy)]
pub struct UnsyncedDisk;

impl Disk for UnsyncedDisk {
    fn name(&self) -> &'static str {
        "unsynced"
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(Arc::new(UnsyncedFile(PsyncDisk.open(path, mode)?)))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        PsyncDisk.exists(path)
    }

    fn file_id(&self, path: &Path) -> Result<Option<FileId>> {
        PsyncDisk.file_id(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        PsyncDisk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> Result<()> {
        PsyncDisk.create_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        PsyncDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        PsyncDisk.remove(path)
    }

    fn sync_dir(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct UnsyncedFile(Arc<dyn File>);

impl File for UnsyncedFile {
    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.0.write_at(buf, offset)
    }

    forward! { 0:
        fn path(&self) -> &Path;
        fn len(&self) -> Result<u64>;
        fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;
        fn write_at(&self, buf: &[u8], offset: u64) -> Result<()>;
        fn allocate(&self, offset: u64, length: u64) -> Result<()>;
        fn check_room(&self) -> Result<()>;
        fn has_room_to_rewrite(&self) -> bool;
        fn free_bytes(&self) -> u64;
        fn truncate(&self, length: u64) -> Result<()>;
        fn map(&self, reserve_bytes: usize) -> Result<Map>;
    }
}
