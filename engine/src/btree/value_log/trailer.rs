//! The trailer that format versions 3 and 4 gave a full value segment: checksums with which a reader
//! verifies single pages.
//!
//! The trailer directly follows the content. Word *i* is the crc32c of the content up to the end of
//! page *i*, so the last word is the checksum in the table. That ties a trailer to its content. A
//! trailer may be missing, stale or damaged: it can prove a page intact, but never damaged.

use crate::btree::page::{PAGE_BYTES, SEGMENT_PAGES};

const WORD_BYTES: usize = size_of::<u32>();

/// The running checksums of a value segment's content.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Trailer {
    words: [u32; SEGMENT_PAGES as usize],
    /// Bytes of the segment that the trailer's checksums cover.
    length: usize,
}

impl Trailer {
    pub(crate) const MAX_BYTES: usize = SEGMENT_PAGES as usize * WORD_BYTES;

    /// Returns the size of the segment's checksum trailer for `length` bytes of content.
    pub(crate) fn bytes_for(length: usize) -> usize {
        length.div_ceil(PAGE_BYTES) * WORD_BYTES
    }

    /// Returns the checksum of all content.
    pub(crate) fn crc(&self) -> u32 {
        self.words[self.length.saturating_sub(1) / PAGE_BYTES]
    }

    /// Reads the segment's checksum trailer for `length` bytes of content.
    pub(crate) fn decode(bytes: &[u8], length: usize) -> Self {
        let mut words = [0; SEGMENT_PAGES as usize];
        for (word, bytes) in words.iter_mut().zip(bytes.as_chunks().0) {
            *word = u32::from_le_bytes(*bytes);
        }
        Self { words, length }
    }

    /// Returns whether a page of `content` matches its checksum. Reads no other page.
    pub(crate) fn matches(&self, content: &[u8], page: usize) -> bool {
        let before = page.checked_sub(1).map_or(0, |page| self.words[page]);
        let bytes = content.chunks(PAGE_BYTES).nth(page);
        bytes.is_some_and(|bytes| crc32c::crc32c_append(before, bytes) == self.words[page])
    }
}
