//! Buffers for direct I/O.
#![allow(unsafe_code)] // blocks are viewed as bytes

use std::ops::{Deref, DerefMut};

/// The unit of log writes and of direct I/O. A torn write never damages an earlier block.
pub const BLOCK_BYTES: usize = 4096;

/// Rounds `length` up to whole blocks.
pub(crate) const fn round_up(length: usize) -> usize {
    length.next_multiple_of(BLOCK_BYTES)
}

/// Returns the offset and length of the whole kernel pages that cover `length` bytes at `offset`.
/// `page_bytes` is the kernel's page size, which is 16 or 64 KiB on many ARM servers
/// ([`rustix::param::page_size`]).
pub(super) const fn kernel_pages(
    offset: usize,
    length: usize,
    page_bytes: usize,
) -> (usize, usize) {
    let start = offset - offset % page_bytes;
    (
        start,
        (offset + length - start).next_multiple_of(page_bytes),
    )
}

/// Whether a write of `buf` at `offset` can bypass the page cache.
pub(crate) fn is_aligned(buf: &[u8], offset: u64) -> bool {
    (buf.as_ptr() as usize).is_multiple_of(BLOCK_BYTES)
        && buf.len().is_multiple_of(BLOCK_BYTES)
        && offset.is_multiple_of(BLOCK_BYTES as u64)
}

/// A byte buffer that starts at a multiple of [`BLOCK_BYTES`] in memory and grows like a `Vec`.
/// All bytes up to the capacity are initialised.
#[derive(Default)]
pub struct AlignedBuf {
    blocks: Vec<Block>,
    /// Number of bytes in use, at most the buffer's capacity.
    length: usize,
}

#[repr(C, align(4096))]
struct Block([u8; BLOCK_BYTES]);

const _: () = assert!(align_of::<Block>() == BLOCK_BYTES);

debug!(AlignedBuf, len, capacity);

impl AlignedBuf {
    /// Creates an empty buffer without allocating.
    pub const fn new() -> Self {
        Self {
            blocks: Vec::new(),
            length: 0,
        }
    }

    /// Creates an empty buffer with room for `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut buf = Self::new();
        buf.reserve(capacity);
        buf
    }

    /// Creates a buffer of `length` zeroes.
    pub fn zeroed(length: usize) -> Self {
        let mut buf = Self::with_capacity(length);
        buf.length = length;
        buf
    }

    /// Makes room for `additional` more bytes.
    pub fn reserve(&mut self, additional: usize) {
        let needed = self
            .length
            .checked_add(additional)
            .expect("buffer fits the address space");
        if needed > self.capacity() {
            let count = needed.div_ceil(BLOCK_BYTES).max(2 * self.blocks.len());
            self.blocks.reserve_exact(count - self.blocks.len());
            self.blocks.resize_with(count, || Block([0; BLOCK_BYTES]));
        }
    }

    /// Sets the length. New bytes are zero.
    pub fn resize(&mut self, length: usize) {
        if length > self.length {
            let old = self.length;
            self.reserve(length - old);
            self.length = length;
            self[old..].fill(0);
        } else {
            self.length = length;
        }
    }

    /// Appends `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        let old = self.length;
        self.length += bytes.len();
        self[old..].copy_from_slice(bytes);
    }

    /// Removes the content and keeps the memory.
    pub fn clear(&mut self) {
        self.length = 0;
    }

    /// Returns how many bytes fit without allocating.
    pub fn capacity(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the blocks are adjacent, have no padding, and hold at least `length` bytes.
        unsafe { std::slice::from_raw_parts(self.blocks.as_ptr().cast(), self.length) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and the borrow is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.blocks.as_mut_ptr().cast(), self.length) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_ranges_are_rounded_out_to_whole_pages_for_any_kernel_page_size() {
        const KIB: usize = 1 << 10;
        // Each case has (offset, length), and the resulting ranges for kernel pages of 4, 16 and 64
        // KiB.
        let cases = [
            ((0, 4), [(0, 4), (0, 16), (0, 64)]),
            ((12, 4), [(12, 4), (0, 16), (0, 64)]),
            ((12, 8), [(12, 8), (0, 32), (0, 64)]),
            ((60, 8), [(60, 8), (48, 32), (0, 128)]),
            ((64, 1024), [(64, 1024), (64, 1024), (64, 1024)]),
            ((68, 1024), [(68, 1024), (64, 1040), (64, 1088)]),
        ];
        for ((offset, length), expected) in cases {
            for (page, (start, covered)) in [4, 16, 64].into_iter().zip(expected) {
                let pages = kernel_pages(offset * KIB, length * KIB, page * KIB);
                assert_eq!(
                    pages,
                    (start * KIB, covered * KIB),
                    "{length} KiB at {offset} KiB, pages of {page} KiB"
                );
            }
        }
        let one_byte = kernel_pages(5 * KIB, 1, 4 * KIB);
        assert_eq!(one_byte, (4 * KIB, 4 * KIB));
    }

    #[test]
    fn an_aligned_buffer_keeps_its_alignment_and_content_when_it_grows() {
        let mut buf = AlignedBuf::new();
        assert!(buf.is_empty());
        for round in 0..3000u32 {
            buf.extend_from_slice(&round.to_le_bytes());
        }
        assert!(is_aligned(&buf[..BLOCK_BYTES], 0));
        assert_eq!(buf.len(), 12_000);
        assert_eq!(buf[4 * 2999..], 2999u32.to_le_bytes());
        buf.resize(4);
        buf.resize(8);
        assert_eq!(buf[..], [0, 0, 0, 0, 0, 0, 0, 0]);
        assert!(!is_aligned(&buf, 0), "8 bytes are no block");
    }
}
