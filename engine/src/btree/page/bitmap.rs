//! The set of free pages in memory: one bit per page.
//!
//! Allocation takes the lowest free page. So the end of the file stays empty, where a vacuum
//! truncates it. The bits are grouped into chunks, each as large as one bitmap page in the
//! file. A counter per chunk and two hints keep the search from reading full chunks and words
//! again.

use std::sync::Arc;

use super::header::BODY_BYTES;
use super::numbers::PageNumber;
use super::position::SEGMENT_PAGES;

/// Number of 64-bit words in one page of the free-space bitmap.
pub(crate) const CHUNK_WORDS: usize = BODY_BYTES / 8;
/// Number of file pages that one page of the free-space bitmap covers.
pub(crate) const CHUNK_PAGES: u64 = CHUNK_WORDS as u64 * 64;
/// The result of [`Bitmap::of_group`] if all pages of the group are free.
pub(crate) const WHOLE_GROUP: u64 = (1 << SEGMENT_PAGES) - 1;

pub(crate) type ChunkWords = [u64; CHUNK_WORDS];

/// Returns the positions of all set bits.
pub(crate) fn bits_of(words: &[u64]) -> impl Iterator<Item = u64> {
    let words = words.iter().enumerate().filter(|(_, word)| **word != 0);
    words.flat_map(|(index, word)| {
        let base = index as u64 * 64;
        (0..64)
            .filter(move |bit| word >> bit & 1 == 1)
            .map(move |bit| base + bit)
    })
}

/// A set of free pages.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bitmap {
    /// A bit is set if the page is free.
    words: Vec<u64>,
    chunks: Vec<Chunk>,
    /// The bitmap chunk at which a search starts: no lower chunk has a free page.
    lowest_chunk: usize,
    /// The page after the last multi-page allocation. The next search for contiguous free pages starts
    /// here.
    run_cursor: u64,
    count: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Chunk {
    free: u32,
    /// The word at which a search starts: no lower word of the bitmap chunk has a free page.
    lowest_word: u32,
}

impl Bitmap {
    /// Extends the bitmap to cover the pages below `end`. The new pages are not free.
    pub(crate) fn grow(&mut self, end: u64) {
        let chunks = end.div_ceil(CHUNK_PAGES) as usize;
        if chunks > self.chunks.len() {
            self.chunks.resize(chunks, Chunk::default());
            self.words.resize(chunks * CHUNK_WORDS, 0);
        }
    }

    /// Returns the number of free pages.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn contains(&self, page: u64) -> bool {
        let word = self.words.get((page / 64) as usize);
        word.is_some_and(|word| word >> (page % 64) & 1 == 1)
    }

    /// Returns the bits of the [`SEGMENT_PAGES`] pages of a group.
    pub(crate) fn of_group(&self, group: u64) -> u64 {
        let first = group * SEGMENT_PAGES;
        self.words[(first / 64) as usize] >> (first % 64) & WHOLE_GROUP
    }

    /// Adds or removes a page. Returns whether that changed the set.
    pub(crate) fn set(&mut self, page: u64, is_free: bool) -> bool {
        if self.contains(page) == is_free {
            return false;
        }
        let word = (page / 64) as usize;
        self.words[word] ^= 1 << (page % 64);
        let chunk = &mut self.chunks[word / CHUNK_WORDS];
        if is_free {
            chunk.free += 1;
            chunk.lowest_word = chunk.lowest_word.min((word % CHUNK_WORDS) as u32);
            self.lowest_chunk = self.lowest_chunk.min(word / CHUNK_WORDS);
            self.count += 1;
        } else {
            chunk.free -= 1;
            self.count -= 1;
        }
        true
    }

    /// Returns the lowest free page.
    pub(crate) fn lowest(&mut self) -> Option<u64> {
        while self.chunks.get(self.lowest_chunk)?.free == 0 {
            self.lowest_chunk += 1;
        }
        let first = self.lowest_chunk * CHUNK_WORDS;
        let chunk = &mut self.chunks[self.lowest_chunk];
        let from = first + chunk.lowest_word as usize;
        let word = from + self.words[from..].iter().position(|word| *word != 0)?;
        chunk.lowest_word = (word - first) as u32;
        Some(word as u64 * 64 + u64::from(self.words[word].trailing_zeros()))
    }

    /// Returns the first of `pages` consecutive free pages that end before `limit`. Searches from
    /// the end of the previous multi-page allocation, then from the start of the file.
    pub(crate) fn peek_run(&self, pages: u64, limit: u64) -> Option<u64> {
        if self.count < pages {
            return None;
        }
        let limit = limit.min(self.words.len() as u64 * 64);
        self.find_run(self.run_cursor, limit, pages)
            .or_else(|| self.find_run(0, limit.min(self.run_cursor + pages), pages))
    }

    /// Like [`Bitmap::peek_run`], but also makes the next search start after the run.
    pub(crate) fn next_run(&mut self, pages: u64, limit: u64) -> Option<u64> {
        let start = self.peek_run(pages, limit)?;
        self.run_cursor = start + pages;
        Some(start)
    }

    /// Whether a page before `limit` is free.
    pub(crate) fn has_before(&self, limit: u64) -> bool {
        let from = self.lowest_chunk as u64 * CHUNK_PAGES;
        self.find_run(from, limit.min(self.words.len() as u64 * 64), 1)
            .is_some()
    }

    /// Returns the page after the last one in use below `end`, but at least `lowest`.
    pub(crate) fn last_used(&self, lowest: u64, mut end: u64) -> u64 {
        while end > lowest && self.contains(end - 1) {
            // Skips a whole word if all its pages are free.
            let word = self.words[((end - 1) / 64) as usize];
            end = if end.is_multiple_of(64) && word == u64::MAX {
                end - 64
            } else {
                end - 1
            };
        }
        end.max(lowest)
    }

    fn find_run(&self, mut from: u64, limit: u64, pages: u64) -> Option<u64> {
        while from + pages <= limit {
            let word = self.words[(from / 64) as usize] >> (from % 64);
            if word == 0 {
                from = (from / 64 + 1) * 64;
                continue;
            }
            from += u64::from(word.trailing_zeros());
            if from + pages > limit {
                break;
            }
            let run = self.run_at(from, pages);
            if run >= pages {
                return (from + pages <= limit).then_some(from);
            }
            from += run;
        }
        None
    }

    /// Counts the consecutive free pages that start at `from`. Stops counting soon after `pages`.
    fn run_at(&self, from: u64, pages: u64) -> u64 {
        let mut run = 0;
        while run < pages {
            let at = from + run;
            let Some(word) = self.words.get((at / 64) as usize) else {
                break;
            };
            let ones = u64::from((word >> (at % 64)).trailing_ones());
            run += ones;
            if ones < 64 - at % 64 {
                break;
            }
        }
        run
    }
}

/// Returns whether the bit of `page` is set in `chunks`.
pub(crate) fn is_in(chunks: &[Arc<ChunkWords>], page: PageNumber) -> bool {
    let chunk = chunks.get((page.0 / CHUNK_PAGES) as usize);
    chunk.is_some_and(|chunk| has(chunk, page))
}

/// Returns whether the bit of `page` is set in `chunk`.
pub(crate) fn has(chunk: &ChunkWords, page: PageNumber) -> bool {
    let at = page.0 % CHUNK_PAGES;
    chunk[(at / 64) as usize] >> (at % 64) & 1 == 1
}

/// Sets or clears the bit of a page, if there is a bitmap chunk for it.
pub(crate) fn set_used(chunks: &mut [Arc<ChunkWords>], page: PageNumber, used: bool) {
    let Some(chunk) = chunks.get_mut((page.0 / CHUNK_PAGES) as usize) else {
        return;
    };
    let at = page.0 % CHUNK_PAGES;
    let word = &mut Arc::make_mut(chunk)[(at / 64) as usize];
    let bit = 1 << (at % 64);
    *word = if used { *word | bit } else { *word & !bit };
}
