//! Verifies the chunks of a snapshot, whether they come from a file or a connection.

use varve_types::Reader;

use super::increment::Base;
use super::{
    CRC_BYTES, KIND_END, KIND_ENTRIES, KIND_INFO, ORDER, SnapshotInfo, SnapshotPosition, is_intact,
    place, refused,
};
use crate::backend::TreeId;
use crate::mvcc::entries::decode;
use crate::mvcc::error::Result;
use crate::mvcc::hash::record_hash;
use crate::mvcc::keys::STATE;
use crate::mvcc::lease::lease_hash;
use crate::mvcc::state::MvccState;
use crate::mvcc::{LATEST, LEASES, META, UNDO_LOG};
use crate::varint;

/// Called with the tree, key and value of each entry.
pub type EntryVisitor<'v, 'c> = dyn FnMut(TreeId, &'c [u8], &'c [u8]) -> Result<()> + 'v;

/// Verifies the chunks of a snapshot one after another.
#[derive(Debug, Clone, Default)]
pub struct SnapshotCheck {
    pub(super) position: SnapshotPosition,
    pub(super) info: Option<SnapshotInfo>,
    /// The state that an incremental snapshot continues. `None` in a full snapshot.
    pub(super) base: Option<Base>,
    pub(super) counts: [u64; ORDER.len()],
    pub(super) hash: u128,
    pub(super) lease_hash: u128,
    pub(super) state: Option<Vec<u8>>,
    pub(super) is_complete: bool,
}

impl SnapshotCheck {
    /// Describes the snapshot, once the first chunk was accepted.
    pub fn info(&self) -> Option<SnapshotInfo> {
        self.info
    }

    /// Returns the revision that an incremental snapshot continues, or `None` for a full one.
    pub fn since(&self) -> Option<i64> {
        self.base.map(|base| base.revision)
    }

    /// Returns the number of changes so far.
    pub fn changes(&self) -> u64 {
        self.counts[place(UNDO_LOG.0)]
    }

    /// Returns the number of live keys so far.
    pub fn live_keys(&self) -> u64 {
        self.counts[place(LATEST.0)]
    }

    /// Verifies the next chunk and calls `visit` for its entries. After an error the
    /// check is not usable any more. To retry the chunk, continue with a copy made
    /// before.
    ///
    /// # Errors
    /// `Snapshot` if the chunk is damaged or out of order, `Format` if it is of another version,
    /// and those of `visit`.
    pub fn accept<'c>(&mut self, chunk: &'c [u8], visit: &mut EntryVisitor<'_, 'c>) -> Result<()> {
        if !is_intact(chunk) {
            return Err(refused(format!(
                "chunk {} is damaged (checksum); send it again",
                self.position.chunks
            )));
        }
        let (number, rest) = chunk[CRC_BYTES..]
            .split_first_chunk::<8>()
            .ok_or_else(|| refused("a chunk is too short"))?;
        let number = u64::from_le_bytes(*number);
        if number != self.position.chunks || self.is_complete {
            return Err(refused(format!(
                "got chunk {number}, expected chunk {}",
                self.position.chunks
            )));
        }
        match rest {
            [KIND_INFO, body @ ..] if number == 0 => {
                let (base, info) = Base::split(body)?;
                (self.base, self.info) = (base, Some(SnapshotInfo::decode(info)?));
            }
            [KIND_ENTRIES, body @ ..] if number > 0 => self.entries(body, visit)?,
            [KIND_END, body @ ..] if number > 0 => self.end(body)?,
            _ => return Err(refused(format!("chunk {number} has an unknown kind"))),
        }
        self.position.chunks += 1;
        Ok(())
    }

    fn entries<'c>(&mut self, body: &'c [u8], visit: &mut EntryVisitor<'_, 'c>) -> Result<()> {
        let previous = self.position.after.take();
        let mut after = previous.as_ref().map(|(tree, key)| (*tree, &key[..]));
        let mut input = body;
        while !input.is_empty() {
            let (tree, key, value) = take_entry(&mut input)?;
            let number = place(tree);
            let count = self
                .counts
                .get_mut(number)
                .ok_or_else(|| refused(format!("an entry of the unknown tree {tree}")))?;
            let ordered =
                after.is_none_or(|(previous, before)| (place(previous), before) < (number, key));
            if !ordered {
                return Err(refused("entries are out of order"));
            }
            *count += 1;
            if ORDER[number] == LATEST {
                let record = decode(LATEST, key, value)?;
                let hash = record_hash(key, &record);
                if record.hash.is_some_and(|kept| kept != hash) {
                    return Err(refused("a stored hash does not match its record"));
                }
                self.hash = self.hash.wrapping_add(hash);
            }
            if ORDER[number] == LEASES {
                self.lease_hash = self.lease_hash.wrapping_add(lease_hash(key, value));
            }
            if ORDER[number] == META && key == STATE {
                self.state = Some(value.to_vec());
            }
            visit(ORDER[number], key, value)?;
            after = Some((tree, key));
        }
        self.position.after = after.map(|(tree, key)| (tree, key.to_vec()));
        Ok(())
    }

    fn end(&mut self, body: &[u8]) -> Result<()> {
        let mut reader = Reader::new(body);
        let mut expected = [0; ORDER.len()];
        for count in &mut expected {
            *count = reader
                .u64("entries of a tree")
                .map_err(|error| refused(error.to_string()))?;
        }
        if reader.finish().is_err() || expected != self.counts {
            return Err(refused(format!(
                "the number of entries per tree is wrong (loaded: {:?}); load it again",
                self.counts
            )));
        }
        self.is_complete = true;
        Ok(())
    }

    /// Verifies, after the last chunk, that the content matches the description in the
    /// first one.
    ///
    /// # Errors
    /// `Snapshot` if chunks are missing, or if the content does not match.
    pub fn finish(&self) -> Result<SnapshotInfo> {
        let (Some(info), true) = (self.info, self.is_complete) else {
            return Err(refused(format!(
                "it ended after {} chunks, before its last one; load it again",
                self.position.chunks
            )));
        };
        // The hash after an incremental snapshot is verified when it is loaded.
        if self.base.is_none() && self.hash != info.hash {
            return Err(refused(format!(
                "the loaded data has the hash {:032x}, the source has {:032x}",
                self.hash, info.hash
            )));
        }
        let state = match &self.state {
            Some(bytes) => MvccState::decode(bytes)?,
            None => MvccState::default(),
        };
        if (state.revision, state.compacted, state.hash)
            != (info.revision, info.compacted, info.hash)
            || state.lease_hash != self.lease_hash
        {
            return Err(refused("the loaded state does not match the first chunk"));
        }
        Ok(info)
    }
}

/// Consumes the next entry of a chunk, and returns its tree, key and value.
pub(in crate::mvcc) fn take_entry<'a>(input: &mut &'a [u8]) -> Result<(u8, &'a [u8], &'a [u8])> {
    let mut take = || {
        let tree = *varint::take_bytes(input, 1)?.first()?;
        let key_length = varint::take_usize(input)?;
        let value_length = varint::take_usize(input)?;
        let key = varint::take_bytes(input, key_length)?;
        let value = varint::take_bytes(input, value_length)?;
        Some((tree, key, value))
    };
    take().ok_or_else(|| refused("an entry is cut off; send the chunk again"))
}
