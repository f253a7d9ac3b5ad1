//! The content of a simulated file, as programs see it.
#![allow(unsafe_code)] // programs may hold a map of the file

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::super::map::{Map, Region};
use super::bytes::{Bytes, PAGE_BYTES};
use super::model::SECTOR_BYTES;

/// Minimum bytes of address space reserved for a simulated mapped file, if the system allows. All mappings
/// of the file share that space.
const REGION_BYTES: usize = 16 << 30;

/// The content of a file.
#[derive(Debug)]
pub(super) struct SimContent {
    /// The file's content as the simulation last recorded it. Writes through a memory mapping may be
    /// missing.
    bytes: Bytes,
    /// The memory that backs all mappings of the simulated file, if it is mapped. It then holds the file's
    /// current content.
    region: Option<Arc<Region>>,
}

impl SimContent {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self {
            bytes,
            region: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_mapped(&self) -> bool {
        let region = self.region.as_ref();
        region.is_some_and(|region| Arc::strong_count(region) > 1)
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let start = start.min(self.len());
        let count = buf.len().min(self.len() - start);
        let buf = &mut buf[..count];
        match &self.region {
            None => self.bytes.read(buf, start),
            // SAFETY: the range is within the region. Uses raw pointers, because programs may
            // hold the map.
            Some(region) => unsafe {
                let from = region.base().add(start);
                from.copy_to_nonoverlapping(buf.as_mut_ptr(), count);
            },
        }
        count
    }

    /// Writes, and grows the file if necessary. The caller has checked that it may grow.
    pub(super) fn write(&mut self, buf: &[u8], offset: u64) {
        let start = offset as usize;
        if start + buf.len() > self.len() {
            self.resize(start + buf.len());
        }
        self.bytes.write(buf, start);
        if let Some(region) = &self.region {
            // SAFETY: the range is within the file, which is within the region.
            unsafe {
                let to = region.base().add(start);
                to.copy_from_nonoverlapping(buf.as_ptr(), buf.len());
            }
        }
    }

    /// Sets the length. New bytes are zero. The caller has checked that the file may grow.
    pub(super) fn resize(&mut self, length: usize) {
        let old = self.len();
        self.bytes.resize(length);
        if let Some(region) = &self.region {
            let from = old.min(length);
            let to = old.max(length);
            // SAFETY: both lengths are within the region.
            unsafe { region.base().add(from).write_bytes(0, to - from) };
        }
    }

    /// Returns the maximum length of the file.
    pub(super) fn limit(&self) -> usize {
        let region = self.region.as_ref();
        region.map_or(isize::MAX as usize, |region| region.length())
    }

    /// Flips bits of one byte, if it exists.
    pub(super) fn corrupt(&mut self, offset: u64, xor: u8) {
        let mut byte = [0u8];
        if self.read(&mut byte, offset) == 1 {
            self.write(&[byte[0] ^ xor], offset);
        }
    }

    /// Maps the file. A second map must fit into the region of the first.
    pub(super) fn map(&mut self, reserve_bytes: usize) -> io::Result<Map> {
        let invalid = |what| Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        if reserve_bytes == 0 || reserve_bytes < self.len() {
            return invalid("the reservation is shorter than the file");
        }
        let region = match &self.region {
            Some(region) => region,
            None => {
                let region = Region::new(None, reserve_bytes.max(REGION_BYTES));
                let region = region.or_else(|_| Region::new(None, reserve_bytes))?;
                for (offset, page) in self.bytes.written_pages() {
                    let count = PAGE_BYTES.min(self.bytes.len() - offset);
                    // SAFETY: the new region is at least as long as the file.
                    unsafe {
                        let to = region.base().add(offset);
                        to.copy_from_nonoverlapping(page.as_ptr(), count);
                    }
                }
                self.region.insert(Arc::new(region))
            }
        };
        if reserve_bytes > region.length() {
            return invalid("the file is mapped already, with a smaller reservation");
        }
        Ok(Map::new(region.clone(), reserve_bytes))
    }

    /// Returns what was written through the map since the last call, for the pages in `range`, as
    /// runs of whole sectors in order.
    pub(super) fn take_map_writes(&mut self, range: Range<u64>) -> Vec<(u64, Arc<[u8]>)> {
        let mut runs = Vec::new();
        let Some(region) = &self.region else {
            return runs;
        };
        let last = self.bytes.len().min(range.end as usize);
        for index in range.start as usize / PAGE_BYTES..last.div_ceil(PAGE_BYTES) {
            let start = index * PAGE_BYTES;
            let count = PAGE_BYTES.min(self.bytes.len() - start);
            let recorded = self.bytes.page(index).as_ptr();
            // SAFETY: the range is within the region, and `count` is at most a page.
            let is_same = unsafe {
                libc::memcmp(region.base().add(start).cast(), recorded.cast(), count) == 0
            };
            if !is_same {
                let mut page = [0u8; PAGE_BYTES];
                let page = &mut page[..count];
                // SAFETY: as above. Raw copy as in `read`.
                unsafe {
                    let from = region.base().add(start);
                    from.copy_to_nonoverlapping(page.as_mut_ptr(), count);
                }
                changed_sectors(page, &self.bytes.page(index)[..count], start, &mut runs);
                self.bytes.write(page, start);
            }
        }
        runs
    }
}

/// Adds the sectors in which `page` differs from `recorded`, as runs.
fn changed_sectors(page: &[u8], recorded: &[u8], start: usize, runs: &mut Vec<(u64, Arc<[u8]>)>) {
    let mut run: Option<usize> = None;
    let sector = SECTOR_BYTES as usize;
    for at in (0..page.len()).step_by(sector) {
        let to = (at + sector).min(page.len());
        if page[at..to] != recorded[at..to] {
            run.get_or_insert(at);
        } else if let Some(from) = run.take() {
            runs.push(((start + from) as u64, page[from..at].into()));
        }
    }
    if let Some(from) = run {
        runs.push(((start + from) as u64, page[from..].into()));
    }
}
