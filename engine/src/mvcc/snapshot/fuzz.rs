//! Code that the fuzz target `snapshot_file` and the mutation test run on arbitrary
//! bytes. Reading a snapshot file must never panic, and verifying and loading must agree.

use std::sync::Arc;

use varve_types::{Command, DeleteRangeRequest, PutRequest, RangeRequest};

use super::file::{FORMAT, HEADER_BYTES, LENGTH_BYTES, header_of};
use super::{
    CRC_BYTES, IncrementSink, SnapshotFileReader, SnapshotFileWriter, SnapshotSink, SnapshotSource,
};
use crate::engines::memory::Memory;
use crate::layered::LayeredStore;
use crate::mvcc::{BatchOptions, MvccError, Store};

/// Length in bytes of the checksum and the sequence number that begin a snapshot chunk.
const CHUNK_HEADER_BYTES: usize = CRC_BYTES + 8;

/// Verifies and loads `data` as a snapshot file. Returns whether it is a valid one.
///
/// # Panics
///
/// If verifying and loading disagree, or the loaded store does not match the description.
pub fn read_snapshot(data: &[u8]) -> bool {
    let open = || SnapshotFileReader::new(data, data.len() as u64);
    let verified = open().and_then(SnapshotFileReader::verify);
    let target = LayeredStore::from(Arc::new(Memory::new()));
    let Ok(mut sink) = SnapshotSink::new(target.clone()) else {
        return false;
    };
    let loaded = open()
        .and_then(|mut reader| reader.chunks(|chunk| sink.push(chunk)))
        .is_ok_and(|()| sink.finish().is_ok());
    let Some(check) = verified.ok().filter(|check| check.since().is_none()) else {
        assert!(!loaded, "loaded, but does not verify as a full snapshot");
        return false;
    };
    assert!(loaded, "verified, but does not load");
    if let (Ok(store), Some(info)) = (Store::open(target), check.info()) {
        let view = store.view();
        assert_eq!((view.revision(), view.hash()), (info.revision, info.hash));
        // A forged history may be inconsistent, but must not cause a panic.
        let _ = view.check();
        for revision in [0, info.compacted, info.revision - 1] {
            let _ = view.range(&RangeRequest {
                revision,
                limit: 100,
                ..RangeRequest::new(b"\0", b"\0")
            });
        }
    }
    true
}

/// Corrects checksums and chunk numbers, for all chunks that the length fields in the file delimit.
/// Random mutation alone does not find a valid checksum.
pub fn repair(data: &[u8]) -> Vec<u8> {
    let mut out = data.to_vec();
    let Some(header) = out.first_chunk_mut::<HEADER_BYTES>() else {
        return out;
    };
    header.copy_from_slice(&header_of(FORMAT));
    let mut at = HEADER_BYTES;
    let mut number = 0_u64;
    while let Some(length) = out[at..].first_chunk_mut::<LENGTH_BYTES>() {
        let announced = u32::from_le_bytes(*length) as usize;
        let start = at + LENGTH_BYTES;
        // A length that reaches beyond the end is clamped.
        let bytes = announced.min(out.len() - start);
        out[at..start].copy_from_slice(&(bytes as u32).to_le_bytes());
        let chunk = &mut out[start..start + bytes];
        if chunk.len() >= CHUNK_HEADER_BYTES {
            chunk[CRC_BYTES..CHUNK_HEADER_BYTES].copy_from_slice(&number.to_le_bytes());
            super::seal(chunk);
        }
        at = start + bytes;
        number += 1;
    }
    out
}

/// Loads `data` as an incremental snapshot after [`seed`]. Returns whether it is a valid one.
///
/// # Panics
///
/// If it loads but does not verify.
pub fn read_increment(data: &[u8]) -> bool {
    let open = || SnapshotFileReader::new(data, data.len() as u64);
    let base = store_after(SEED_WRITES).backend().clone();
    let mut sink = IncrementSink::new(base).expect("memory does not fail");
    let loaded = open()
        .and_then(|mut reader| reader.chunks(|chunk| sink.push(chunk)))
        .is_ok_and(|()| sink.finish().is_ok());
    let verified = open().and_then(SnapshotFileReader::verify);
    assert!(!loaded || verified.is_ok(), "loaded, but does not verify");
    loaded
}

const SEED_WRITES: u64 = 12;

/// Returns a valid file to start from, with live keys, deleted keys and some history.
pub fn seed() -> Vec<u8> {
    file_of(SnapshotSource::new(store_after(SEED_WRITES).view()))
}

/// Returns a valid incremental file that continues [`seed`].
pub fn seed_increment() -> Vec<u8> {
    let older = SnapshotSource::new(store_after(SEED_WRITES).view()).info();
    let source = SnapshotSource::since(store_after(2 * SEED_WRITES).view(), &older);
    file_of(source.expect("the same history"))
}

fn store_after(writes: u64) -> Store {
    let write = || {
        let mut store = Store::open(Arc::new(Memory::new()))?;
        for index in 1..=writes {
            let mut txn = store.begin(BatchOptions::default())?;
            let key = [b'k', (index % 5) as u8];
            txn.apply_silent(&match index % 4 {
                0 => Command::DeleteRange(DeleteRangeRequest::key(&key)),
                _ => Command::Put(PutRequest::new(&key, &[7; 20])),
            })?;
            txn.publish(crate::backend::Applied { term: 1, index })?;
        }
        Ok::<_, MvccError>(store)
    };
    write().expect("memory does not fail")
}

fn file_of(mut source: SnapshotSource) -> Vec<u8> {
    let mut writer = SnapshotFileWriter::new(Vec::new()).expect("memory does not fail");
    while let Some(chunk) = source.next_chunk(120).expect("memory does not fail") {
        writer.push(&chunk).expect("a chunk of the source");
    }
    writer.finish().expect("the chunks are a whole").0
}
