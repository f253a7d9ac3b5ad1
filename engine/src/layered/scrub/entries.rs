//! The fallback scrub for an engine without its own scrub: reads all entries of one snapshot. That
//! makes the engine verify its checksums, if it has any. The entries are also verified against a
//! checksum from the layer above.

use std::ops::Bound::{self, Excluded, Unbounded};
use std::sync::Arc;

use super::ScrubStep;
use crate::backend::{
    BackendError, Direction, MAX_TREES, Read, Result, Snapshot, TreeId, break_if,
};
use crate::layered::LayeredStore;

/// Returns the checksum that the entries of a snapshot must have.
pub type Checksums = fn(Arc<dyn Snapshot>) -> Result<EntryChecksum>;

/// Entries with a common checksum: the sum of their hashes, modulo 2^128.
pub struct EntryChecksum {
    /// The snapshot whose entries the checksum covers.
    pub entries: Arc<dyn Read + Send + Sync>,
    /// Returns the hash of a key and its value.
    pub hash: fn(TreeId, &[u8], &[u8]) -> u128,
    /// The expected checksum: the wrapping sum of the hashes of all entries.
    pub sum: u128,
}

impl EntryChecksum {
    /// Returns a checksum that accepts any entries.
    pub(super) fn none(entries: Arc<dyn Snapshot>) -> Result<Self> {
        Ok(Self {
            entries,
            hash: |_, _, _| 0,
            sum: 0,
        })
    }
}

/// A scrub pass over the entries of one snapshot.
pub(super) struct EntryScan {
    engine: &'static str,
    expected: EntryChecksum,
    tree: u8,
    from: Bound<Vec<u8>>,
    sum: u128,
}

impl EntryScan {
    pub(super) fn begin(backend: &LayeredStore, checksums: Checksums) -> Result<Self> {
        Ok(Self {
            engine: backend.name(),
            expected: checksums(backend.scrub_snapshot()?)?,
            tree: 0,
            from: Unbounded,
            sum: 0,
        })
    }

    /// Reads about `budget` bytes, and at least one entry. Fails if the engine returns an error, or
    /// at the end of the scan if the checksum is wrong.
    pub(super) fn step(&mut self, budget: u64) -> Result<ScrubStep> {
        let mut step = ScrubStep::default();
        while usize::from(self.tree) < MAX_TREES {
            let tree = TreeId(self.tree);
            let from = std::mem::replace(&mut self.from, Unbounded);
            let bounds = (from.as_ref().map(Vec::as_slice), Unbounded);
            let EntryChecksum { entries, hash, .. } = &self.expected;
            entries.scan(tree, bounds, Direction::Forward, &mut |key, value| {
                self.sum = self.sum.wrapping_add(hash(tree, key, value));
                step.read_bytes += (key.len() + value.len()) as u64;
                if step.read_bytes >= budget {
                    self.from = Excluded(key.to_vec());
                }
                break_if(step.read_bytes >= budget)
            })?;
            if self.from != Unbounded {
                return Ok(step);
            }
            self.tree += 1;
        }
        if self.sum != self.expected.sum {
            let what = "its entries do not add up to the state hash";
            return Err(BackendError::corrupt(self.engine, what));
        }
        step.is_finished = true;
        Ok(step)
    }
}

impl std::fmt::Debug for EntryScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EntryScan").field(&self.tree).finish()
    }
}

/// Returns whether an error means that stored entries are lost, as opposed to a lack of memory or
/// descriptors.
pub(super) fn is_unreadable(error: &BackendError) -> bool {
    match error {
        BackendError::Io { source, .. } => source.raw_os_error() == Some(libc::EIO),
        error => error.is_damage(),
    }
}
