//! Writes large files without delaying the log of a node on the same disk.
//!
//! Left alone, the kernel collects gigabytes of dirty pages. It then throttles all processes that
//! write, and sends the pages to the disk at once. Each sync of the log waits behind them.
//!
//! Invariant: at most `STRETCH_BYTES` of a file are not synced. Writeback without a sync would not
//! be enough, because the next sync of the log would have to flush the data from the disk's cache.

use std::io::{self, Write};
use std::os::fd::AsFd;

use rustix::fs::{Advice, fadvise, fdatasync};
use rustix::io::Errno;

/// Bytes written to a large file between two syncs. A longer backlog would delay the log syncs of a node on
/// the same disk.
const STRETCH_BYTES: usize = 2 << 20;

/// A file or pipe that is synced in small chunks as it is written. The caller syncs the last chunk.
#[derive(Debug)]
pub struct Paced<F> {
    file: F,
    unsynced: usize,
    stays_cached: bool,
}

impl<F: Write + AsFd> Paced<F> {
    /// Writes to `file` and drops it from the page cache, which a node needs for its store.
    pub fn new(file: F) -> Self {
        Self {
            file,
            unsynced: 0,
            stays_cached: false,
        }
    }

    /// Writes to a file that is read again soon.
    pub(crate) fn cached(file: F) -> Self {
        Self {
            stays_cached: true,
            ..Self::new(file)
        }
    }

    pub(crate) fn into_file(self) -> F {
        self.file
    }

    fn end_stretch(&mut self) -> io::Result<()> {
        match fdatasync(&self.file) {
            // Pipes and terminals cannot be synced.
            Ok(()) | Err(Errno::INVAL) => self.unsynced = 0,
            Err(error) => return Err(error.into()),
        }
        if !self.stays_cached {
            // A failure of this hint is harmless.
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        Ok(())
    }
}

impl<F: Write + AsFd> Write for Paced<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced == STRETCH_BYTES {
            self.end_stretch()?;
        }
        let length = bytes.len().min(STRETCH_BYTES - self.unsynced);
        let written = self.file.write(&bytes[..length])?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use varve_engine::disk::psync::PsyncDisk;
    use varve_engine::disk::{Disk, OpenMode};

    use super::*;

    fn content() -> Vec<u8> {
        b"seven b".repeat(STRETCH_BYTES / 2)
    }

    /// The kernel evicts only clean pages, so a page that has left the page cache has been written
    /// to the disk.
    #[test]
    fn paced_writes_leave_at_most_one_chunk_of_the_file_in_the_page_cache() {
        // Use the test program's directory, because the system's temporary directory may be a
        // tmpfs.
        let program = std::env::current_exe().unwrap();
        let file = tempfile::NamedTempFile::new_in(program.parent().unwrap()).unwrap();
        let content = content();
        Paced::new(file.as_file()).write_all(&content).unwrap();
        let opened = PsyncDisk.open(file.path(), OpenMode::Existing).unwrap();
        let map = opened.map(content.len()).unwrap();
        let pages = (0..content.len()).step_by(4096);
        let cached = pages.filter(|at| map.is_resident(*at)).count() * 4096;
        assert!(cached <= STRETCH_BYTES, "{cached} bytes");
        assert!(std::fs::read(file.path()).unwrap() == content);
    }

    #[test]
    fn paced_writes_to_a_pipe_deliver_all_bytes() {
        let (mut reader, writer) = io::pipe().unwrap();
        let writing = std::thread::spawn(|| Paced::new(writer).write_all(&content()));
        let mut read = Vec::new();
        reader.read_to_end(&mut read).unwrap();
        writing.join().unwrap().unwrap();
        assert!(read == content());
    }
}
