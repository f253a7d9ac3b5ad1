//! The bytes of a file in shared pages, so that copying a disk costs little.

use std::ops::Range;
use std::sync::Arc;

pub(super) const PAGE_BYTES: usize = 4096;

type Page = [u8; PAGE_BYTES];

static ZEROES: Page = [0; PAGE_BYTES];

/// A byte vector whose clones share their pages until one of them changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Bytes {
    /// The simulated file's content, page by page. `None` is a page of zeroes.
    pages: Vec<Option<Arc<Page>>>,
    length: usize,
}

impl Bytes {
    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// Sets the length. New bytes are zero.
    pub(super) fn resize(&mut self, length: usize) {
        let rest = length % PAGE_BYTES;
        if length < self.length && rest > 0 {
            self.page_mut(length / PAGE_BYTES)[rest..].fill(0);
        }
        self.pages.resize(length.div_ceil(PAGE_BYTES), None);
        self.length = length;
    }

    /// Makes the file at least `length` bytes long.
    pub(super) fn grow(&mut self, length: usize) {
        if self.length < length {
            self.resize(length);
        }
    }

    /// Fills `buf` from `offset`. The file must be long enough.
    pub(super) fn read(&self, buf: &mut [u8], offset: usize) {
        for (page, source, target) in parts(offset, buf.len()) {
            buf[target].copy_from_slice(&self.page(page)[source]);
        }
    }

    /// Writes `data` at `offset`, and grows the file if necessary.
    pub(super) fn write(&mut self, data: &[u8], offset: usize) {
        self.grow(offset + data.len());
        for (page, target, source) in parts(offset, data.len()) {
            self.page_mut(page)[target].copy_from_slice(&data[source]);
        }
    }

    /// Flips bits of one byte, if it exists.
    pub(super) fn flip(&mut self, offset: usize, xor: u8) {
        if offset < self.length {
            self.page_mut(offset / PAGE_BYTES)[offset % PAGE_BYTES] ^= xor;
        }
    }

    pub(super) fn page(&self, index: usize) -> &Page {
        self.pages[index].as_deref().unwrap_or(&ZEROES)
    }

    /// Returns all pages that were written, with their offsets. The last page may extend beyond the
    /// end of the file.
    pub(super) fn written_pages(&self) -> impl Iterator<Item = (usize, &Page)> {
        let pages = self.pages.iter().enumerate();
        pages.filter_map(|(index, page)| Some((index * PAGE_BYTES, page.as_deref()?)))
    }

    fn page_mut(&mut self, index: usize) -> &mut Page {
        Arc::make_mut(self.pages[index].get_or_insert_with(|| Arc::new(ZEROES)))
    }
}

/// Splits a range of a file into its pages. Returns for each part the page, the range in the
/// page, and the range in the buffer that is read or written.
fn parts(
    offset: usize,
    length: usize,
) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done;
        let start = at % PAGE_BYTES;
        let from = done;
        done += (PAGE_BYTES - start).min(length - done);
        (done > from).then_some((at / PAGE_BYTES, start..start + done - from, from..done))
    })
}
