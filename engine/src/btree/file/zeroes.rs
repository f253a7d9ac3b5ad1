//! Finds and overwrites the bytes that earlier uses have left in unused parts of the file.

use std::ops::Range;

use super::page_file::{PageFile, disk_error};
use crate::backend::Result;
use crate::btree::page::SEGMENT_BYTES;

static ZEROES: [u8; SEGMENT_BYTES as usize] = [0; SEGMENT_BYTES as usize];

fn zeroes_for(offsets: &Range<u64>) -> &'static [u8] {
    &ZEROES[..(offsets.end - offsets.start) as usize]
}

/// Each range of offsets is at most as long as a segment.
impl PageFile {
    /// Returns whether the file has only zeroes at `offsets`. Avoids the map, because a truncation may be
    /// running.
    pub(crate) fn is_zero(&self, offsets: Range<u64>) -> Result<bool> {
        let zeroes = zeroes_for(&offsets);
        let mut found = zeroes.to_vec();
        let read = self.file().read_at(&mut found, offsets.start);
        read.map_err(disk_error)?;
        Ok(found == zeroes)
    }

    /// Overwrites bytes that no state refers to. Their space stays allocated.
    pub(crate) fn write_zeroes(&self, offsets: Range<u64>) -> Result<()> {
        let written = self.file().write_at(zeroes_for(&offsets), offsets.start);
        written.map_err(disk_error)
    }

    /// Starts writing bytes to the disk, so that the next sync has less to do.
    pub(crate) fn start_write_back(&self, Range { start, end }: Range<u64>) -> Result<()> {
        let started = self.file().start_write_back(start, end - start);
        started.map_err(disk_error)
    }

    /// Makes all changes of the file durable, also those that no checkpoint needs.
    pub(crate) fn sync(&self) -> Result<()> {
        self.file().sync().map_err(disk_error)
    }
}
