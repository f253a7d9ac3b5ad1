//! An open file of the simulated disk.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::super::map::PageTables;
use super::super::{DiskError, File, Map, Result};
use super::SimDisk;
use super::fault::FaultOn;
use super::model::{DiskOp, FileOp, Inode};

#[derive(Debug)]
pub(super) struct SimFile {
    disk: SimDisk,
    inode: Inode,
    path: PathBuf,
}

impl SimFile {
    /// Creates a handle. The caller has already incremented the handle count.
    pub(super) fn new(disk: SimDisk, inode: Inode, path: &Path) -> Self {
        Self {
            disk,
            inode,
            path: path.to_owned(),
        }
    }

    fn fail(&self, action: &'static str, offset: u64) -> impl FnOnce(io::Error) -> DiskError {
        move |e| DiskError::io(action, &self.path, offset, e)
    }

    fn sync_as(&self, done: FileOp, action: &'static str, offset: u64) -> Result<()> {
        let synced = self.disk.lock().sync(self.inode, &self.path, done);
        synced.map_err(self.fail(action, offset))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        state.files[self.inode].handles -= 1;
        state.tidy(self.inode);
    }
}

impl File for SimFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn has_room_to_rewrite(&self) -> bool {
        self.disk.lock().has_room_to_rewrite
    }

    fn free_bytes(&self) -> u64 {
        crate::disk::Disk::free_bytes(&self.disk, &self.path)
    }

    fn len(&self) -> Result<u64> {
        Ok(self.disk.lock().files[self.inode].content.len() as u64)
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        let mut state = self.disk.lock();
        state
            .faults
            .check(FaultOn::Read, &self.path)
            .map_err(self.fail("read", offset))?;
        Ok(state.files[self.inode].content.read(buf, offset))
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        let mut state = self.disk.lock();
        state
            .write(self.inode, &self.path, buf, offset)
            .map_err(self.fail("write", offset))
    }

    fn sync(&self) -> Result<()> {
        self.sync_as(FileOp::Sync(0..u64::MAX), "sync", 0)
    }

    fn write_back(&self, offset: u64, length: u64) -> Result<()> {
        let range = offset..offset.saturating_add(length);
        self.sync_as(FileOp::WriteBack(range), "write back", offset)
    }

    fn sync_written_back(&self, _map: &Map) -> Result<()> {
        self.sync_as(FileOp::Flush, "sync", 0)
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        let mut state = self.disk.lock();
        if let Err(error) = state.faults.check(FaultOn::ProcessEnd, &self.path) {
            state.write_late(self.inode, buf, offset);
            return Err(self.fail("write", offset)(error));
        }
        state
            .write(self.inode, &self.path, buf, offset)
            .map_err(self.fail("write", offset))?;
        let done = FileOp::Sync(offset..offset + buf.len() as u64);
        state
            .sync(self.inode, &self.path, done)
            .map_err(self.fail("sync", offset))
    }

    fn allocate(&self, offset: u64, length: u64) -> Result<()> {
        let mut state = self.disk.lock();
        let end = offset.saturating_add(length);
        state
            .faults
            .check(FaultOn::Allocate, &self.path)
            .and_then(|()| state.check_growth(self.inode, end))
            .map_err(self.fail("allocate", offset))?;
        state.take_map_writes_in(self.inode, 0..0);
        let old_end = state.files[self.inode].content.len() as u64;
        if old_end < end {
            let rest_of_page = old_end..old_end.next_multiple_of(state.kernel_page_bytes);
            let file = &mut state.files[self.inode];
            if file.content.is_mapped() && !rest_of_page.is_empty() {
                file.unnoticed.push(rest_of_page);
            }
            file.content.resize(end as usize);
            state.record(DiskOp::File(self.inode, FileOp::Grow(end)));
        }
        Ok(())
    }

    fn truncate(&self, length: u64) -> Result<()> {
        let mut state = self.disk.lock();
        state
            .faults
            .check(FaultOn::Truncate, &self.path)
            .and_then(|()| state.check_growth(self.inode, length))
            .map_err(self.fail("truncate", length))?;
        state.take_map_writes_in(self.inode, length..u64::MAX);
        state.files[self.inode].content.resize(length as usize);
        state.record(DiskOp::File(self.inode, FileOp::Truncate(length)));
        Ok(())
    }

    fn map(&self, reserve_bytes: usize) -> Result<Map> {
        let mut state = self.disk.lock();
        let map = state.files[self.inode].content.map(reserve_bytes);
        let tables = Arc::new(SimPageTables {
            disk: self.disk.clone(),
            inode: self.inode,
        });
        Ok(map.map_err(self.fail("map", 0))?.with_page_tables(tables))
    }
}

#[derive(Debug)]
struct SimPageTables {
    disk: SimDisk,
    inode: Inode,
}

impl PageTables for SimPageTables {
    fn unmap(&self, range: Range<u64>) {
        self.disk.lock().unmap(self.inode, range);
    }
}
