//! The forms in which a value is stored.
//!
//! | first byte | meaning |
//! |---|---|
//! | below 128, or no byte at all | the value itself |
//! | 128 | the length of the value, then an LZ4 block of it |
//! | 129 | the value itself follows; its first byte is 128 or more |
//! | 130 | a length `n` (u16), a *head* of `n` bytes of the value, then the stored form of the rest |
//! | 131 | a delta from a [shared base](super::shared_bases) |
//! | 132, 133 | a *packed* value: its length, its id as a base, then an LZ4 block (132) or a zstd frame (133) |
//! | 134 | the length of the value, the id and the length of a base, then a [`delta`] from that base |
//! | 135 | the same, in the version whose bytes have become the base |
//!
//! Numbers without a width are LEB128.
//!
//! Invariant: the compressed part of a stored value decodes to at most [`MAX_PLAIN_BYTES`].

use super::bases::BaseId;
use super::shared_bases::SharedDelta;
use super::{MAX_PLAIN_BYTES, MAX_RATIO, MIN_PLAIN_BYTES};
use crate::compression::{delta, frame, lz4};
use crate::varint;

const LZ4: u8 = 128;
pub(super) const ESCAPED: u8 = 129;
const HEADED: u8 = 130;
const SHARED_DELTA: u8 = 131;
const PACKED_BLOCK: u8 = 132;
const PACKED_FRAME: u8 = 133;
const DELTA: u8 = 134;
const BASE_VERSION: u8 = 135;

/// Maximum size in bytes of the LEB128 length field of a compressed value: enough for [`MAX_PLAIN_BYTES`].
/// A longer field means corruption.
const MAX_LENGTH_BYTES: usize = MAX_PLAIN_BYTES.ilog2() as usize / 7 + 1;
/// A value is compressed alone only if that saves at least its length divided by this.
const MIN_SAVED_DIVISOR: usize = 8;

/// A stored value without its heads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Body<'s> {
    Plain(&'s [u8]),
    Lz4 { length: usize, block: &'s [u8] },
    Packed(Packed<'s>),
    Delta(Delta<'s>),
    Shared(SharedDelta<'s>),
}

/// A value that is compressed alone.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packed<'s> {
    pub(super) length: usize,
    /// The id under which the value is cached, and may become a base.
    pub(super) id: BaseId,
    pub(super) is_frame: bool,
    pub(super) bytes: &'s [u8],
}

/// A value that is stored as its difference from an earlier version of its key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delta<'s> {
    pub(super) length: usize,
    pub(super) base: BaseId,
    pub(super) base_length: usize,
    /// Whether this is the version that the base holds.
    pub(super) is_base: bool,
    pub(super) bytes: &'s [u8],
}

/// Returns whether the first byte of `stored` marks an encoded value.
pub(super) fn is_encoded(stored: &[u8]) -> bool {
    matches!(stored.first(), Some(LZ4..))
}

/// Passes each head of a stored value to `visit`, and returns the stored form of the rest.
pub(super) fn skip_heads<'s>(
    mut stored: &'s [u8],
    mut visit: impl FnMut(&'s [u8]),
) -> Option<&'s [u8]> {
    while let [HEADED, rest @ ..] = stored {
        let (length, rest) = rest.split_first_chunk()?;
        let (head, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        visit(head);
        stored = rest;
    }
    Some(stored)
}

/// Passes each head of a stored value to `visit`, and returns the remaining body. `stored` may be
/// truncated. Returns `None` if it is invalid or too short.
pub(super) fn parse<'s>(stored: &'s [u8], visit: impl FnMut(&'s [u8])) -> Option<Body<'s>> {
    match skip_heads(stored, visit)? {
        value @ ([] | [..LZ4, ..]) => Some(Body::Plain(value)),
        [ESCAPED, value @ ..] => Some(Body::Plain(value)),
        [LZ4, rest @ ..] => {
            let (length, block) = split_length(rest)?;
            (length >= MIN_PLAIN_BYTES).then_some(Body::Lz4 { length, block })
        }
        [SHARED_DELTA, rest @ ..] => SharedDelta::parse(rest).map(Body::Shared),
        [form @ (PACKED_BLOCK | PACKED_FRAME), rest @ ..] => {
            let (length, mut bytes) = split_length(rest)?;
            let id = varint::take(&mut bytes)?;
            Some(Body::Packed(Packed {
                length,
                id,
                is_frame: *form == PACKED_FRAME,
                bytes,
            }))
        }
        [form @ (DELTA | BASE_VERSION), rest @ ..] => {
            let (length, mut rest) = split_length(rest)?;
            let base = varint::take(&mut rest)?;
            let (base_length, bytes) = split_length(rest)?;
            Some(Body::Delta(Delta {
                length,
                base,
                base_length,
                is_base: *form == BASE_VERSION,
                bytes,
            }))
        }
        _ => None,
    }
}

/// Reads the length field at the start of `bytes`. Returns the length and the remaining bytes.
pub(super) fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut rest = bytes;
    let length = varint::take_usize(&mut rest)?;
    let is_valid = bytes.len() - rest.len() <= MAX_LENGTH_BYTES && length <= MAX_PLAIN_BYTES;
    is_valid.then_some((length, rest))
}

/// Returns the bytes to prepend to a stored value so that it decodes with `head` as a prefix.
/// Returns `None` if `head` is too long.
pub(super) fn headed(head: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(head.len()).ok()?;
    Some([&[HEADED][..], &length.to_le_bytes(), head].concat())
}

fn has_paid(length: usize, stored: usize) -> bool {
    stored <= length - length / MIN_SAVED_DIVISOR
}

/// Returns `prefix` followed by the LZ4 form of `value`, or `None` if `value` is too short, is
/// too long, or compresses too little.
pub(super) fn lz4(prefix: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let length = value.len();
    if !(MIN_PLAIN_BYTES..=MAX_PLAIN_BYTES).contains(&length) {
        return None;
    }
    let mut out = [prefix, &[LZ4]].concat();
    varint::put(&mut out, length as u64);
    lz4::pack(value, &mut out)?;
    has_paid(length, out.len()).then_some(out)
}

/// Returns `prefix` followed by the packed form of `value`, or `None` if it compresses too little.
/// Uses LZ4, unless the caller has a zstd `frame` of `value`.
pub(super) fn pack(
    prefix: &[u8],
    value: &[u8],
    id: BaseId,
    frame: Option<&[u8]>,
) -> Option<Vec<u8>> {
    let length = value.len();
    // LZ4 cannot exceed the ratio.
    let frame = frame.filter(|frame| length <= frame.len() * MAX_RATIO);
    let mut out = prefix.to_vec();
    out.push(frame.map_or(PACKED_BLOCK, |_| PACKED_FRAME));
    varint::put(&mut out, length as u64);
    varint::put(&mut out, id);
    match frame {
        Some(frame) => out.extend_from_slice(frame),
        None => lz4::pack(value, &mut out)?,
    }
    has_paid(length, out.len() - prefix.len()).then_some(out)
}

impl Packed<'_> {
    /// Appends the value. Returns `None` if the compressed bytes are invalid.
    pub(super) fn unpack(&self, out: &mut Vec<u8>) -> Option<()> {
        if !self.is_frame {
            return lz4::unpack(self.bytes, self.length, out);
        }
        let end = out.len() + self.length;
        frame::unpack(self.bytes, self.length, out).filter(|()| out.len() == end)
    }
}

impl Delta<'_> {
    /// Returns `prefix` followed by the stored form of this delta.
    pub(super) fn encode(&self, prefix: &[u8]) -> Vec<u8> {
        let most_before = 1 + 2 * MAX_LENGTH_BYTES + 10;
        let mut out = Vec::with_capacity(prefix.len() + most_before + self.bytes.len());
        out.extend_from_slice(prefix);
        out.push(if self.is_base { BASE_VERSION } else { DELTA });
        varint::put(&mut out, self.length as u64);
        varint::put(&mut out, self.base);
        varint::put(&mut out, self.base_length as u64);
        out.extend_from_slice(self.bytes);
        out
    }

    /// Appends the value. Returns `None` if the delta is invalid, or was made for another base.
    pub(super) fn apply(&self, base: &[u8], out: &mut Vec<u8>) -> Option<()> {
        if base.len() != self.base_length {
            return None;
        }
        delta::apply(base, self.bytes, self.length, out)
    }
}
