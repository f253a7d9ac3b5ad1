//! The checksums of a leaf's entries.
//!
//! A page's checksum is too costly to verify at each read. So each cell of a leaf ends with a
//! checksum of its own, which is that of its key XOR that of other bytes:
//!
//! | the payload is | other bytes |
//! |---|---|
//! | a position and nothing else | the value |
//! | the value and nothing else | the value |
//! | anything else | the payload, which has the checksum of any bytes outside the leaf |
//!
//! In the last case the lowest bit is inverted, so that a reference never passes for a value.
//!
//! Invariants:
//! - The checksum of a value lies in its leaf. So it also detects a wrong position and a lost write.
//! - A checksum is computed only from bytes that a caller has passed in, or that were just verified.
//!   A value that moves keeps its checksum, and so a damaged one stays damaged.
//!
//! Cells that format versions 2 to 4 wrote have no checksum. `file/old_entries.rs` verifies them.

use xxhash_rust::xxh3::xxh3_64;

use super::header::TreePage;
use super::leaf::{LongValue, Value};
use super::position::ValuePlace;
use super::short_crc;

pub(crate) const CHECKSUM_BYTES: usize = 4;
/// Maximum length of bytes whose checksum is their crc32c. For longer ones XXH3 is faster.
const MAX_CRC_BYTES: usize = 256;

/// Returns the checksum of a value or a payload.
#[inline]
pub(crate) fn checksum_of(bytes: &[u8]) -> u32 {
    if bytes.len() <= MAX_CRC_BYTES {
        short_crc::crc32c(bytes)
    } else {
        xxh3_64(bytes) as u32
    }
}

/// Returns the checksum of a key. It differs from that of an equal value, which would cancel it.
#[inline]
fn key_checksum(key: &[u8]) -> u32 {
    checksum_of(key).rotate_left(16)
}

/// Returns the checksum of the cell of `key` that covers `bytes`.
#[inline]
pub(crate) fn cell_checksum(key: &[u8], bytes: &[u8]) -> u32 {
    key_checksum(key) ^ checksum_of(bytes)
}

#[inline]
fn payload_checksum(key: &[u8], payload: &[u8], overflow: bool) -> u32 {
    cell_checksum(key, payload) ^ u32::from(overflow)
}

/// Appends the checksum to a payload that is not just a position. `overflow` is the flag of its cell.
#[inline]
pub(crate) fn append_checksum(key: &[u8], payload: &mut Vec<u8>, overflow: bool) {
    let checksum = payload_checksum(key, payload, overflow);
    payload.extend_from_slice(&checksum.to_le_bytes());
}

/// The part of a cell that an update replaces in place: a position, and the cell's checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CheckedPlace {
    pub(crate) place: ValuePlace,
    pub(crate) checksum: u32,
}

/// An entry of a leaf, as one state has it. Nothing in it is verified yet.
#[derive(Clone, Copy)]
pub(crate) struct LeafEntry<'p> {
    pub(crate) leaf: &'p TreePage,
    pub(crate) slot: usize,
    pub(crate) value: Value<'p>,
    /// The payload without its checksum. It is empty for a position, which may change.
    pub(super) content: &'p [u8],
    pub(super) overflow: bool,
    /// The checksum of the cell, unless an older format wrote it.
    pub(crate) checksum: Option<u32>,
}

impl<'p> LeafEntry<'p> {
    /// Returns the position and the checksum, if the cell has these and nothing else.
    #[inline]
    pub(crate) fn checked_place(&self) -> Option<CheckedPlace> {
        match (self.value, self.checksum) {
            (Value::Separated(place), Some(checksum)) => Some(CheckedPlace { place, checksum }),
            _ => None,
        }
    }

    /// Returns whether the key or the part of the value that lies in the leaf contradicts the
    /// cell's checksum. A position alone never does: its checksum needs the value.
    #[inline]
    pub(crate) fn is_damaged(&self, key: &[u8]) -> bool {
        match (self.checksum, self.value) {
            (None, _) => self.leaf.is_current(),
            (Some(_), Value::Separated(_)) => false,
            (Some(checksum), _) => checksum != payload_checksum(key, self.content, self.overflow),
        }
    }

    /// Describes the value of `key` and its checksum, if the value lies outside the leaf.
    #[inline]
    pub(crate) fn outside(&self, key: &[u8]) -> Option<LongValue<'p>> {
        let mut long = self.value.outside()?;
        if let Some(checked) = self.checked_place() {
            long.checksum = Some(checked.checksum ^ key_checksum(key));
        }
        Some(long)
    }
}
