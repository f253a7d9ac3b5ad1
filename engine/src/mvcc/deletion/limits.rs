//! The size of a piece.

use crate::backend::PackedEntries;

/// Bytes of keys and values at which a piece (a deferred key range of a large deletion) ends.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// How a member divides the work of a deletion. It does not affect the state that members share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletionLimits {
    /// Maximum number of keys in a piece (a deferred key range of a large deletion).
    pub piece_keys: u32,
    /// Number of pieces that the command itself writes out.
    pub pieces_at_once: u32,
}

impl Default for DeletionLimits {
    fn default() -> Self {
        Self {
            piece_keys: 256,
            pieces_at_once: 4,
        }
    }
}

impl DeletionLimits {
    pub(super) fn is_full(self, buffer: &PackedEntries) -> bool {
        buffer.count() >= self.piece_keys as usize || buffer.bytes() >= PIECE_BYTES
    }
}
