//! The copy of a received snapshot, for a store of the engine `memory`.
//!
//! Such a store starts empty, and is rebuilt from the log. After a snapshot, the log no longer begins
//! at the first entry. So the member saves the snapshot as an ordinary snapshot file before the log
//! names the new store, and loads it at each start.

use std::io::{self, BufReader, Read};
use std::path::Path;

use varve_engine::disk::{Disk, File, OpenMode};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{
    SnapshotFileError, SnapshotFileReader, SnapshotFileWriter, SnapshotSink, SnapshotSource, Store,
};

use crate::error::RaftError;

const CHUNK_BYTES: usize = 1 << 20;

/// Writes the content of `store` to a new file, and syncs the file.
pub(super) fn save(disk: &dyn Disk, path: &Path, store: &Store) -> Result<(), RaftError> {
    let file = disk.open(path, OpenMode::Create)?;
    let mut source = SnapshotSource::new(store.view());
    let mut writer = SnapshotFileWriter::new(Vec::new())?;
    let mut offset = 0;
    while let Some(chunk) = source.next_chunk(CHUNK_BYTES)? {
        writer.push(&chunk)?;
        let bytes = std::mem::take(writer.output());
        file.write_at(&bytes, offset)?;
        offset += bytes.len() as u64;
    }
    writer.finish()?;
    Ok(file.sync()?)
}

/// Loads the file into an empty store. Fails with [`RaftError::Inconsistent`] if the file is
/// damaged, so that the member heals.
pub(super) fn load(disk: &dyn Disk, path: &Path, store: &LayeredStore) -> Result<(), RaftError> {
    let file = disk.open(path, OpenMode::Existing)?;
    let input = BufReader::new(FileReader {
        file: &*file,
        offset: 0,
    });
    let mut sink = SnapshotSink::new(store.clone())?;
    let read = SnapshotFileReader::new(input, file.len()?)
        .and_then(|mut reader| reader.chunks(|chunk| sink.push(chunk)));
    let why = match read {
        Ok(()) => match sink.finish() {
            Ok(_) => return Ok(()),
            Err(error) => error.to_string(),
        },
        // The file may be intact.
        Err(error @ (SnapshotFileError::Io { .. } | SnapshotFileError::Format(_))) => {
            return Err(error.into());
        }
        Err(error) => error.to_string(),
    };
    Err(RaftError::Inconsistent(format!(
        "it begins after the snapshot {}, which is damaged ({why}): this member must be replaced",
        path.display()
    )))
}

struct FileReader<'f> {
    file: &'f dyn File,
    offset: u64,
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset);
        let count = read.map_err(io::Error::other)?;
        self.offset += count as u64;
        Ok(count)
    }
}
