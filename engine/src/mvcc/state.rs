//! The store's state record (revisions, hashes and size) in the META tree. It is written with every
//! batch that changes it.

use varve_types::{DecodeError, Reader};

use super::META;
use super::entries::put_meta;
use super::error::{MvccError, Result};
use super::keys::{LOADING, PRUNED, Revision, STATE};
use super::layers::StoredBatch;
use super::options::CommandLimits;
use super::times::Dating;
use super::usage::Usage;
use crate::backend::Read;

const FORMAT: u8 = 3;
/// The format version of a store that has unfinished deferred range deletions. Releases without
/// deferred deletions refuse to open such a store.
const FORMAT_WITH_PIECES: u8 = 4;
const STATE_BYTES: usize = 1 + 8 + 8 + 16 + 16 + 3 * 8;

/// Revisions, hashes and size of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MvccState {
    /// The store's current revision, that is, the revision of its last change. A new store is at 1, as in
    /// etcd.
    pub(super) revision: i64,
    /// Revision of the last compaction; -1 before the first.
    pub(super) compacted: i64,
    /// Sum of the hashes of all live records.
    pub(super) hash: u128,
    /// Sum of the hashes of all leases.
    pub(super) lease_hash: u128,
    /// The logical size of the store's live data and history in bytes, as the storage quota counts it. It is
    /// the same on all members, whatever their file sizes.
    pub(super) usage: Usage,
    /// The revision below which history is physically removed. While [`super::compaction`] is at work it
    /// lags the compacted revision. It differs between members.
    pub(super) pruned: Revision,
    /// Bookkeeping for assigning wall-clock times to revisions. It is local to this member, and not
    /// serialized with this struct.
    pub(super) dating: Dating,
    /// Whether a large range [`super::deletion`] may be unfinished: logically done, but with per-key writes
    /// left to background work. It can differ between members.
    pub(super) has_pieces: bool,
    /// Whether a key is [marked as lost](super::damage). It is not serialized with this struct.
    pub(super) has_marks: bool,
    /// The limits on how much one command may read and return. They are not serialized with this struct.
    pub(super) limits: CommandLimits,
}

impl Default for MvccState {
    fn default() -> Self {
        Self {
            revision: 1,
            compacted: -1,
            hash: 0,
            lease_hash: 0,
            usage: Usage::default(),
            pruned: Revision::default(),
            dating: Dating::default(),
            has_pieces: false,
            has_marks: false,
            limits: CommandLimits::default(),
        }
    }
}

/// Returns the encoded state record as it will be once all deletion pieces (range tombstones) are
/// written out.
pub(super) fn without_pieces(record: &[u8]) -> Vec<u8> {
    match record {
        [FORMAT_WITH_PIECES, fields @ ..] => [&[FORMAT], fields].concat(),
        _ => record.to_vec(),
    }
}

impl MvccState {
    /// Whether compacted history is still to be removed.
    pub(super) fn compaction_pending(&self) -> bool {
        self.pruned < Revision::first_of(self.compacted.saturating_add(1))
    }

    /// Reads the record. An empty store has the default.
    pub(super) fn load(read: &dyn Read) -> Result<Self> {
        if read.get(META, LOADING)?.is_some() {
            return Err(MvccError::HalfLoaded);
        }
        let Some(bytes) = read.get(META, STATE)? else {
            return Ok(Self::default());
        };
        let mut state = Self::decode(&without_pieces(&bytes))?;
        state.has_pieces = bytes.first() == Some(&FORMAT_WITH_PIECES);
        if let Some(bytes) = read.get(META, PRUNED)? {
            state.pruned = Revision::from_log_key(&bytes)
                .ok_or_else(|| MvccError::damaged(META, PRUNED, "not a revision"))?;
        }
        state.dating = Dating::of(read)?;
        state.has_marks = super::damage::has_marks(read)?;
        Ok(state)
    }

    /// Decodes the part of the state that all members share.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        if let Some(found) = bytes.first().filter(|found| **found != FORMAT) {
            return Err(MvccError::Format {
                what: "the store",
                found: *found,
            });
        }
        Self::decode_fields(bytes)
            .map_err(|_| MvccError::damaged(META, STATE, "not a state record"))
    }

    fn decode_fields(bytes: &[u8]) -> std::result::Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8("format")?;
        let state = Self {
            revision: reader.i64("revision")?,
            compacted: reader.i64("compacted revision")?,
            hash: reader.u128("hash")?,
            lease_hash: reader.u128("hash of the leases")?,
            usage: Usage {
                live: reader.u64("live bytes")?,
                history: reader.u64("bytes of history")?,
                compacted: reader.u64("compacted bytes")?,
            },
            ..Self::default()
        };
        reader.finish()?;
        Ok(state)
    }

    pub(super) fn encode(&self) -> [u8; STATE_BYTES] {
        let mut bytes = [0; STATE_BYTES];
        bytes[0] = FORMAT;
        bytes[1..9].copy_from_slice(&self.revision.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.compacted.to_le_bytes());
        bytes[17..33].copy_from_slice(&self.hash.to_le_bytes());
        bytes[33..49].copy_from_slice(&self.lease_hash.to_le_bytes());
        bytes[49..57].copy_from_slice(&self.usage.live.to_le_bytes());
        bytes[57..65].copy_from_slice(&self.usage.history.to_le_bytes());
        bytes[65..].copy_from_slice(&self.usage.compacted.to_le_bytes());
        bytes
    }

    /// Writes the parts of the state that differ from `before`.
    pub(super) fn store(&self, before: &Self, batch: &mut StoredBatch<'_>) -> Result<()> {
        let mut record = self.encode();
        if record != before.encode() || self.has_pieces != before.has_pieces {
            if self.has_pieces {
                record[0] = FORMAT_WITH_PIECES;
            }
            put_meta(batch, STATE, &record)?;
        }
        if self.pruned != before.pruned {
            batch.put(META, PRUNED, &self.pruned.log_key())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mvcc_state_encodes_to_its_golden_bytes() {
        let state = MvccState {
            revision: 258,
            compacted: -1,
            hash: 3,
            lease_hash: 4,
            usage: Usage {
                live: 5,
                history: 6,
                compacted: 7,
            },
            ..MvccState::default()
        };
        let mut expected = b"\x03\x02\x01\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\x03".to_vec();
        expected.resize(33, 0);
        expected.push(4);
        expected.resize(49, 0);
        for bytes in [5_u64, 6, 7] {
            expected.extend_from_slice(&bytes.to_le_bytes());
        }
        assert_eq!(state.encode()[..], expected);
        assert_eq!(MvccState::decode(&expected).unwrap(), state);
        for cut in [b"", &expected[..49]] {
            let error = MvccState::decode(cut);
            assert!(matches!(error, Err(MvccError::Damaged { .. })), "{error:?}");
        }
        expected[0] = 2;
        let error = MvccState::decode(&expected);
        assert!(matches!(error, Err(MvccError::Format { found: 2, .. })));
    }
}
