//! The ledger: an entry that marks a store as having encoded values. It also holds the byte counts
//! that decide when a sweep of unused bases is due.
//!
//! Its value is `next id u64, kept u64, added u64, dropped u64`, and a byte 1 if the engine's sums are
//! plain. Releases up to 0.3.0 wrote it empty.

use super::bases::BaseId;
use super::{OWN_TREE, corrupt};
use crate::backend::{Batch, Read, Result};

pub(super) const KEY: &[u8] = b"compressed values";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ledger {
    /// No base has this id or a higher one.
    pub(super) next_id: BaseId,
    /// The stored bytes of the bases that the last sweep has kept.
    pub(super) kept_bytes: u64,
    /// The stored bytes of the bases that were added since the last sweep started.
    pub(super) added_bytes: u64,
    /// The uncompressed bytes of the delta-encoded values that were deleted or overwritten since
    /// the last sweep started.
    pub(super) dropped_bytes: u64,
    /// Whether each live value was stored with its [header](super::header), so that the engine's
    /// sums count its plain length.
    pub(super) has_plain_sums: bool,
    /// Whether the ledger's page is damaged. The store then gets no new base, and no sweep.
    pub(super) is_lost: bool,
}

impl Default for Ledger {
    fn default() -> Self {
        Self {
            next_id: 1,
            kept_bytes: 0,
            added_bytes: 0,
            dropped_bytes: 0,
            has_plain_sums: false,
            is_lost: false,
        }
    }
}

impl Ledger {
    /// Reads the ledger. Returns `None` if the store has never had an encoded value.
    pub(super) fn load(read: &(impl Read + ?Sized)) -> Result<Option<Self>> {
        let stored = match read.get(OWN_TREE, KEY) {
            Ok(Some(stored)) => stored,
            Ok(None) => return Ok(None),
            Err(error) if error.is_damage() => {
                return Ok(Some(Self {
                    next_id: BaseId::MAX,
                    is_lost: true,
                    ..Self::default()
                }));
            }
            Err(error) => return Err(error),
        };
        match stored.as_chunks() {
            ([], []) => Ok(Some(Self::default())),
            (&[next_id, kept_bytes, added_bytes, dropped_bytes], flag @ ([] | [1])) => {
                Ok(Some(Self {
                    next_id: u64::from_le_bytes(next_id),
                    kept_bytes: u64::from_le_bytes(kept_bytes),
                    added_bytes: u64::from_le_bytes(added_bytes),
                    dropped_bytes: u64::from_le_bytes(dropped_bytes),
                    has_plain_sums: !flag.is_empty(),
                    is_lost: false,
                }))
            }
            _ => Err(corrupt("the mark of compressed values is invalid")),
        }
    }

    pub(super) fn store(&self, batch: &mut dyn Batch) -> Result<()> {
        if self.is_lost {
            return Ok(());
        }
        batch.put(OWN_TREE, KEY, &self.encode())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let fields = [
            self.next_id,
            self.kept_bytes,
            self.added_bytes,
            self.dropped_bytes,
        ]
        .map(u64::to_le_bytes);
        let flag = &[1][..self.has_plain_sums.into()];
        [fields.as_flattened(), flag].concat()
    }

    pub(super) fn base_bytes(&self) -> u64 {
        self.kept_bytes.saturating_add(self.added_bytes)
    }
}
