//! Snapshots: a sorted stream of all entries, which any storage engine can load.
//!
//! A snapshot is a sequence of chunks: `crc32c u32 | number u64 | kind u8 | body`,
//! little-endian. The checksum covers everything after it. The first chunk describes the
//! snapshot ([`SnapshotInfo`]), and the last one holds the number of entries in each
//! tree. The chunks between them hold entries in the order of tree and key: `tree u8 |
//! key length | value length | key | value`, lengths in LEB128.
//!
//! META comes last, so a half-loaded store has no state.

mod check;
#[cfg(feature = "codecs")]
mod file;
#[cfg(all(feature = "codecs", feature = "simulation"))]
pub mod fuzz;
mod increment;
mod progress;

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use varve_types::Reader;
use varve_types::fields::Field;

use super::damage::check_not_lost;
use super::entries::scan;
use super::error::{MvccError, Result};
use super::keys::LOADING;
use super::layers::{StoredBatch, StoredSnapshot};
use super::upgrade::StreamUpgrade;
use super::view::View;
use super::{DEAD, LATEST, LEASED, LEASES, META, TIMES, UNDO_LOG};
use crate::backend::{ALL_KEYS, Applied, Direction, Entry, TreeId, first_key};
use crate::layered::LayeredStore;
use crate::mutations::{Mutation, is_on};
use crate::varint;

pub(super) use check::take_entry;
pub use check::{EntryVisitor, SnapshotCheck};
#[cfg(feature = "codecs")]
pub use file::{SnapshotFact, SnapshotFileError, SnapshotFileReader, SnapshotFileWriter};
use increment::Increment;
pub use increment::IncrementSink;

pub(super) const ORDER: [TreeId; 7] = [LATEST, DEAD, UNDO_LOG, LEASES, LEASED, TIMES, META];
pub(super) const FORMAT: u8 = 3;
/// The same layout, for records of META that release 0.5.0 would misread.
const NEWER_RECORDS_FORMAT: u8 = 4;
const CRC_BYTES: usize = 4;
/// Byte offset of the body in a snapshot chunk, after checksum, sequence number and kind.
pub(super) const BODY_AT: usize = CRC_BYTES + 8 + 1;

pub(super) const KIND_INFO: u8 = 0;
pub(super) const KIND_ENTRIES: u8 = 1;
pub(super) const KIND_END: u8 = 2;

/// Describes a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SnapshotInfo {
    /// The last log entry whose effect the snapshot includes.
    pub applied: Applied,
    /// The store's revision in the snapshot.
    pub revision: i64,
    /// The compacted revision in the snapshot.
    pub compacted: i64,
    /// The hash of all live keys.
    pub hash: u128,
}

impl SnapshotInfo {
    fn encode(&self, format: u8, out: &mut Vec<u8>) {
        out.push(format);
        self.applied.encode_field(out);
        out.extend_from_slice(&self.revision.to_le_bytes());
        out.extend_from_slice(&self.compacted.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
    }

    pub(super) fn decode(body: &[u8]) -> Result<Self> {
        let is_unknown = |found: &&u8| !matches!(**found, FORMAT | NEWER_RECORDS_FORMAT);
        if let Some(found) = body.first().filter(is_unknown) {
            return Err(MvccError::Format {
                what: "the snapshot",
                found: *found,
            });
        }
        let mut reader = Reader::new(body);
        let mut read = || {
            reader.u8("format")?;
            let info = Self {
                applied: Applied::decode_field(&mut reader, "applied")?,
                revision: reader.i64("revision")?,
                compacted: reader.i64("compacted revision")?,
                hash: reader.u128("hash")?,
            };
            reader.finish()?;
            Ok(info)
        };
        read().map_err(|error: varve_types::DecodeError| refused(error.to_string()))
    }
}

/// Appends an entry to a chunk.
pub(super) fn put_entry(chunk: &mut Vec<u8>, tree: u8, key: &[u8], value: &[u8]) {
    chunk.push(tree);
    varint::put(chunk, key.len() as u64);
    varint::put(chunk, value.len() as u64);
    chunk.extend_from_slice(key);
    chunk.extend_from_slice(value);
}

/// Writes the checksum of a complete chunk.
pub(super) fn seal(chunk: &mut [u8]) {
    let crc = crc32c::crc32c(&chunk[CRC_BYTES..]);
    chunk[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Whether the checksum of a chunk is right.
pub(super) fn is_intact(chunk: &[u8]) -> bool {
    let parts = chunk.split_first_chunk::<CRC_BYTES>();
    parts.is_some_and(|(crc, rest)| crc32c::crc32c(rest) == u32::from_le_bytes(*crc))
}

fn refused(what: impl Into<String>) -> MvccError {
    MvccError::Snapshot(what.into())
}

/// The progress of a transfer: the number of chunks received, and the last entry in them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SnapshotPosition {
    /// Chunks received.
    pub chunks: u64,
    /// Tree and key of the last entry received.
    pub after: Option<(u8, Vec<u8>)>,
}

/// Streams a view as chunks of bytes, each with its own checksum.
pub struct SnapshotSource {
    view: Arc<View>,
    position: SnapshotPosition,
    done: bool,
    /// The progress of an incremental snapshot. `None` in a full snapshot.
    increment: Option<Increment>,
    /// The name of a record of META, and the bytes that the snapshot has in its place.
    replaced: Option<(Vec<u8>, Vec<u8>)>,
    format: u8,
}

impl SnapshotSource {
    /// Starts at the beginning.
    pub fn new(view: Arc<View>) -> Self {
        Self::resume(view, SnapshotPosition::default())
    }

    /// Continues an interrupted transfer. `view` must be the one that the transfer began
    /// with.
    pub fn resume(view: Arc<View>, position: SnapshotPosition) -> Self {
        Self {
            view,
            position,
            done: false,
            increment: None,
            replaced: None,
            format: FORMAT,
        }
    }

    /// Sends `value` in place of the [record of another layer](View::meta) with this name, if the
    /// view has such a record.
    #[must_use]
    pub fn replacing(self, name: &[u8], value: Vec<u8>) -> Self {
        let replaced = Some((name.to_vec(), value));
        Self { replaced, ..self }
    }

    /// Makes release 0.5.0 reject the snapshot, because it would misread the records of another layer.
    #[must_use]
    pub fn with_newer_records(self) -> Self {
        let format = NEWER_RECORDS_FORMAT;
        Self { format, ..self }
    }

    /// Describes the snapshot.
    pub fn info(&self) -> SnapshotInfo {
        SnapshotInfo {
            applied: self.view.applied(),
            revision: self.view.revision(),
            compacted: self.view.compacted(),
            hash: self.view.hash(),
        }
    }

    /// Whether [`SnapshotSource::next_chunk`] has returned the last chunk.
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// Returns the next chunk, or `None` at the end. It has about `max_bytes`, or more if
    /// a single entry does.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        if self.done {
            return Ok(None);
        }
        let mut chunk = vec![0; CRC_BYTES];
        chunk.extend_from_slice(&self.position.chunks.to_le_bytes());
        chunk.push(KIND_ENTRIES);
        let body_at = chunk.len();
        if self.position.chunks == 0 {
            chunk[body_at - 1] = KIND_INFO;
            if let Some(increment) = &self.increment {
                increment.base.encode(&mut chunk);
            }
            self.info().encode(self.format, &mut chunk);
        } else {
            self.entries(&mut chunk, max_bytes)?;
            if chunk.len() == body_at {
                chunk[body_at - 1] = KIND_END;
                self.counts(&mut chunk)?;
                self.done = true;
            }
        }
        seal(&mut chunk);
        self.position.chunks += 1;
        Ok(Some(chunk))
    }

    fn entries(&mut self, chunk: &mut Vec<u8>, max_bytes: usize) -> Result<()> {
        if let Some(increment) = &mut self.increment
            && increment.put_changes(&self.view, chunk, max_bytes)?
        {
            return Ok(());
        }
        let after = self.position.after.take();
        let first = after.as_ref().map_or(0, |(tree, _)| place(*tree));
        let mut last: Option<(u8, Vec<u8>)> = None;
        for (number, tree) in ORDER.iter().enumerate().skip(first) {
            let start = match (&after, self.start_in(*tree)) {
                (_, None) => continue,
                (Some((_, key)), _) if number == first => Bound::Excluded(&key[..]),
                (_, Some(start)) => start,
            };
            let visit = &mut |key: &[u8], value: &[u8]| {
                let value = match &self.replaced {
                    Some((name, replacement)) if *tree == META && name == key => replacement,
                    _ => value,
                };
                check_not_lost(*tree, key, value)?;
                put_entry(chunk, tree.0, key, value);
                if chunk.len() >= max_bytes {
                    last = Some((tree.0, key.to_vec()));
                    return Ok(ControlFlow::Break(()));
                }
                // A long chunk gets its room at once, because doubling would copy each value twice more.
                if chunk.len() >= max_bytes / 16 {
                    chunk.reserve_exact(max_bytes + max_bytes / 4 - chunk.len());
                }
                Ok(ControlFlow::Continue(()))
            };
            let bounds = (start, Bound::Unbounded);
            scan(self.view.read(), *tree, bounds, Direction::Forward, visit)?;
            if last.is_some() {
                break;
            }
        }
        // After all entries, the next chunk is the last one.
        self.position.after = last.or_else(|| Some((END_OF_ENTRIES, Vec::new())));
        Ok(())
    }

    fn counts(&self, chunk: &mut Vec<u8>) -> Result<()> {
        let read = self.view.read();
        for tree in ORDER {
            let count = match (self.start_in(tree), &self.increment) {
                (Some(start), _) => read.sums(tree, (start, Bound::Unbounded))?.entries,
                (None, Some(increment)) if tree == UNDO_LOG => increment.changes,
                (None, _) => 0,
            };
            chunk.extend_from_slice(&count.to_le_bytes());
        }
        Ok(())
    }

    /// Returns the start bound of the entries of `tree` that the snapshot includes, if there are
    /// any.
    fn start_in(&self, tree: TreeId) -> Option<Bound<&[u8]>> {
        let increment = self.increment.as_ref();
        increment.map_or(Some(Bound::Unbounded), |part| part.start_in(tree))
    }
}

/// The sentinel tree id in a `SnapshotPosition` that means that all entries have been sent.
const END_OF_ENTRIES: u8 = u8::MAX;

/// Returns the position of a tree in the stream, or the number of trees if it is not in the stream.
fn place(tree: u8) -> usize {
    ORDER
        .iter()
        .position(|known| known.0 == tree)
        .unwrap_or(ORDER.len())
}

/// Loads chunks into an empty backend.
pub struct SnapshotSink {
    backend: LayeredStore,
    check: SnapshotCheck,
    upgrade: StreamUpgrade,
    /// An opaque id that the caller gave the snapshot. It is saved with the load's progress, and returned
    /// when the load is resumed after a restart.
    label: Vec<u8>,
}

impl SnapshotSink {
    /// Starts to load into `backend`, which must be empty.
    ///
    /// # Errors
    /// `Snapshot` if `backend` is not empty, and `Backend` if it fails.
    pub fn new(backend: LayeredStore) -> Result<Self> {
        Self::labelled(backend, &[])
    }

    /// Starts to load into `backend`, which must be empty. Stores `label` with the
    /// progress, for [`SnapshotSink::resume`].
    ///
    /// # Errors
    /// `Snapshot` if `backend` is not empty, and `Backend` if it fails.
    pub fn labelled(backend: LayeredStore, label: &[u8]) -> Result<Self> {
        let snapshot = StoredSnapshot::newest(&backend)?;
        for tree in ORDER {
            let sums = snapshot.sums(tree, ALL_KEYS)?;
            if sums.entries > 0 {
                return Err(refused(
                    "the store to load into is not empty; remove it first",
                ));
            }
        }
        Ok(Self {
            backend,
            check: SnapshotCheck::default(),
            upgrade: StreamUpgrade::default(),
            label: label.to_vec(),
        })
    }

    /// Continues a load that an earlier process began, as of its last checkpoint. Returns
    /// the sink and the label, or `None` if there is no such load.
    ///
    /// # Errors
    /// `Snapshot` if the stored progress is invalid, and `Backend` if the engine fails.
    pub fn resume(backend: LayeredStore) -> Result<Option<(Self, Vec<u8>)>> {
        let progress = match backend.snapshot()?.get(META, LOADING)? {
            Some(bytes) if !bytes.is_empty() => SnapshotCheck::decode(&bytes)?,
            _ => return Ok(None),
        };
        let (check, label) = progress;
        let sink = Self {
            backend,
            check,
            upgrade: StreamUpgrade::default(),
            label: label.clone(),
        };
        Ok(Some((sink, label)))
    }

    /// Describes the snapshot, once the first chunk is loaded.
    pub fn info(&self) -> Option<SnapshotInfo> {
        self.check.info()
    }

    /// Loads the next chunk. A damaged or misplaced chunk is refused and changes nothing,
    /// so the sender can repeat it.
    ///
    /// # Errors
    /// Returns the errors of [`SnapshotCheck::accept`], `Chain` for an incremental snapshot, and
    /// `Backend` if the engine fails.
    pub fn push(&mut self, chunk: &[u8]) -> Result<()> {
        let mut check = self.check.clone();
        let mut upgrade = self.upgrade.clone();
        let chunk = upgrade.chunk(chunk)?;
        let mut batch = StoredBatch::begin(&self.backend)?;
        // The stream is sorted, so all entries of a tree in the chunk are appended at
        // once.
        let mut parts: Vec<(TreeId, Vec<Entry<'_>>)> = Vec::new();
        check.accept(&chunk, &mut |tree, key, value| {
            match parts.last_mut() {
                Some((last, entries)) if *last == tree => entries.push((key, value)),
                _ => parts.push((tree, vec![(key, value)])),
            }
            Ok(())
        })?;
        check.follows(None)?;
        for (tree, entries) in &parts {
            match *tree {
                META => (entries.iter()).try_for_each(|(name, record)| {
                    super::entries::put_meta(&mut batch, name, record)
                })?,
                tree => batch.append(tree, entries)?,
            }
        }
        if !check.is_complete {
            // The saved progress has no field for the size totals of a format upgrade. So after a
            // crash, loading a snapshot of the old format starts over.
            let progress = if upgrade.is_on() {
                Vec::new()
            } else {
                check.encode(&self.label)
            };
            batch.put(META, LOADING, &progress)?;
            batch.publish(Applied::default())?;
        }
        self.check = check;
        self.upgrade = upgrade;
        Ok(())
    }

    /// Returns the position at which the sender has to continue after an interruption.
    pub fn position(&self) -> SnapshotPosition {
        self.check.position.clone()
    }

    /// Verifies counts and hash, and publishes the loaded state. If it fails, for example
    /// because chunks are missing, the backend holds no valid store and must be removed.
    ///
    /// # Errors
    /// `Snapshot` if chunks are missing or the result differs, and `Backend` if the engine fails.
    pub fn finish(self) -> Result<SnapshotInfo> {
        let info = self.check.finish()?;
        let mut batch = StoredBatch::begin(&self.backend)?;
        for (tree, count) in ORDER.into_iter().zip(self.check.counts) {
            let own = u64::from(tree == META);
            let sums = batch.sums(tree, ALL_KEYS)?;
            if sums.entries != count + own {
                return Err(refused(format!(
                    "tree {} holds {} entries after loading {count}",
                    tree.0, sums.entries
                )));
            }
        }
        batch.delete(META, LOADING)?;
        if is_on(Mutation::SnapshotMissesKey)
            && let Some(key) = first_key(&*batch, LATEST, ALL_KEYS, Direction::Forward)?
        {
            batch.delete(LATEST, &key)?;
        }
        batch.publish(info.applied)?;
        Ok(info)
    }
}
