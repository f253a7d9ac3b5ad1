//! The second copies that a checkpoint keeps of one tree's pages.
//!
//! They are a list of words. Each page or run has its number, its count of pages, and its bytes.

use crate::btree::page::{PAGE_BYTES, PageNumber};

const PAGE_WORDS: usize = PAGE_BYTES / 8;

/// Appends the copy of the page or run at `number`. Pads `bytes` to whole pages.
pub(crate) fn append(copies: &mut Vec<u64>, number: PageNumber, mut bytes: Vec<u8>) {
    let pages = bytes.len().div_ceil(PAGE_BYTES);
    bytes.resize(pages * PAGE_BYTES, 0);
    copies.extend([number.0, pages as u64]);
    let words = bytes.as_chunks().0.iter();
    copies.extend(words.map(|word| u64::from_le_bytes(*word)));
}

/// Returns the copy of the page or run at `number`.
pub(super) fn find(mut copies: &[u64], number: PageNumber) -> Option<Vec<u8>> {
    while let [page, pages, rest @ ..] = copies {
        let length = usize::try_from(*pages).ok()?.checked_mul(PAGE_WORDS)?;
        let (words, others) = rest.split_at_checked(length)?;
        if *page == number.0 {
            return Some(words.iter().flat_map(|word| word.to_le_bytes()).collect());
        }
        copies = others;
    }
    None
}
