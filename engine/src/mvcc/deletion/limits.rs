//! Size limits for the chunks (pieces) into which a large range deletion is divided.

use super::PackedPeeks;

/// Bytes of keys and values per chunk of a large range deletion. A chunk ends at this size or at its key
/// limit.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// How a member divides the work of a deletion. It does not affect the state that members share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletionLimits {
    /// Number of keys per chunk of a large range deletion. Chunks are the unit in which tombstones are
    /// written or deferred.
    pub piece_keys: u32,
    /// Number of chunks of a range deletion whose tombstones and history the command writes immediately.
    /// The rest is deferred to the background.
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
    pub(super) fn is_full(self, buffer: &PackedPeeks) -> bool {
        buffer.count() >= self.piece_keys as usize || buffer.bytes() >= PIECE_BYTES
    }
}
