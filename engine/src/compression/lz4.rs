//! Compresses one value into an LZ4 block.

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

/// Appends the block of `value` to `out`.
pub(crate) fn pack(value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    out.resize(start + get_maximum_output_size(value.len()), 0);
    let written = compress_into(value, &mut out[start..]).ok()?;
    out.truncate(start + written);
    Some(())
}

/// Decompresses the `block` of a value of `length` bytes, and appends the value to `out`.
pub(crate) fn unpack(block: &[u8], length: usize, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    out.resize(start + length, 0);
    let written = decompress_into(block, &mut out[start..]).ok()?;
    (written == length).then_some(())
}
