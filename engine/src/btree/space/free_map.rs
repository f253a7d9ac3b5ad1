//! The free map: the record of free space that a checkpoint writes to the file.
//!
//! Bitmap page i says which pages of chunk i are in use, by the state or by the free map
//! itself. The directory, a chain of pages, lists the bitmap pages. A checkpoint writes a new
//! directory, and new bitmap pages for the chunks that changed. All of them go to free pages.
//!
//! The table of segments is a second chain, and the copies of the tree that is kept twice are a
//! third. Both are written anew too.
//!
//! The body of a page in a chain: the next page u64 (0 for none), then u64 entries, whose count is in
//! the header. The body of a bitmap: one bit per page.

use std::sync::Arc;

use super::Space;
use crate::backend::{BackendError, Result};
use crate::btree::file::{BatchToken, Claim, PageFile, StateView};
use crate::btree::page::{
    BODY_BYTES, CHUNK_PAGES, CHUNK_WORDS, ChunkWords, Extent, Kind, Meta, PageNumber,
    SEGMENT_PAGES, StateNumber, TreePage, has, set_used,
};
use crate::btree::value_log::Segment;

/// Number of `u64` entries per page in the on-disk lists of free-space bitmap pages and of value-log
/// segments. One page of the former covers 64 GB.
const CHAIN_ENTRIES: usize = BODY_BYTES / 8 - 1;
/// Number of free-space bitmap pages that one directory page lists. Unit tests use 2, so that small files
/// have several directory pages.
const DIRECTORY_ENTRIES: usize = if cfg!(test) { 2 } else { CHAIN_ENTRIES };

#[derive(Debug, Clone, Default)]
pub(crate) struct FreeMap {
    /// The numbers of the pages that list the pages of the free-space bitmap, in order.
    pub(crate) directory: Vec<PageNumber>,
    /// The page number and content of each page of the free-space bitmap, in order.
    pub(crate) chunks: Vec<(PageNumber, Arc<ChunkWords>)>,
    /// The pages that store the table of value segments, in order.
    pub(crate) table: Vec<PageNumber>,
    /// The table of value segments.
    pub(crate) segments: Arc<[Segment]>,
    /// The pages that store the copies, in order.
    copy_pages: Vec<PageNumber>,
    /// The [copies](crate::btree::repair::copies) of the tree that is kept twice.
    pub(crate) copies: Arc<[u64]>,
}

impl FreeMap {
    /// Reads the free map of a checkpoint. A new store has none.
    pub(crate) fn load(view: StateView<'_>, meta: &Meta) -> Result<Self> {
        let read = |number| view.any_page(number).cloned();
        let wrong = |number, what: &str| view.damaged(number, what);
        let (directory, bitmaps) =
            read_chain(meta.directory, meta.end.div_ceil(CHUNK_PAGES), read, wrong)?;
        let bitmaps: Vec<_> = bitmaps.into_iter().map(PageNumber).collect();
        // Requests all bitmap pages at once, because they may lie anywhere in the file.
        bitmaps.iter().for_each(|number| view.will_need(*number, 1));
        let mut chunks = Vec::new();
        for number in bitmaps {
            let bitmap = view.any_page(number)?;
            if bitmap.kind() != Some(Kind::Bitmap) {
                return Err(view.damaged(number, "is not a bitmap page"));
            }
            chunks.push((
                number,
                Arc::new(std::array::from_fn(|index| word(bitmap, index))),
            ));
        }
        let (table, words) = read_chain(meta.segments, meta.end / SEGMENT_PAGES, read, wrong)?;
        let segments = words.into_iter().map(Segment::decode).collect();
        let (copy_pages, copies) = read_chain(meta.copies, most_words(meta), read, wrong)?;
        Ok(Self {
            directory,
            chunks,
            table,
            segments,
            copy_pages,
            copies: copies.into(),
        })
    }

    /// Returns a map without pages, with those parts of a damaged map that are still readable.
    pub(crate) fn remains(view: StateView<'_>, meta: &Meta) -> Self {
        let words = |first| {
            let read = |number| view.any_page(number).cloned();
            let wrong = |number, what: &str| view.damaged(number, what);
            let chain = read_chain(first, most_words(meta), read, wrong);
            chain.map(|(_, words)| words).unwrap_or_default()
        };
        Self {
            segments: words(meta.segments)
                .into_iter()
                .map(Segment::decode)
                .collect(),
            copies: words(meta.copies).into(),
            ..Self::default()
        }
    }

    pub(crate) fn first_copy_page(&self) -> Option<PageNumber> {
        self.copy_pages.first().copied()
    }

    pub(crate) fn is_used(&self, page: PageNumber) -> bool {
        let chunk = self.chunks.get((page.0 / CHUNK_PAGES) as usize);
        chunk.is_some_and(|(_, words)| has(words, page))
    }

    /// Returns the pages that the free map itself occupies.
    pub(crate) fn pages(&self) -> impl Iterator<Item = PageNumber> {
        let bitmaps = self.chunks.iter().map(|(page, _)| *page);
        self.chains().chain(bitmaps)
    }

    /// Returns the pages of all linked lists: the bitmap directory, the table of value segments
    /// and the copies.
    pub(crate) fn chains(&self) -> impl Iterator<Item = PageNumber> {
        let chains = [&self.directory, &self.table, &self.copy_pages];
        chains.into_iter().flatten().copied()
    }

    /// Returns the pages in use by the state or by the free map itself.
    pub(crate) fn used(&self) -> Vec<Arc<ChunkWords>> {
        let chunks = self.chunks.iter();
        chunks.map(|(_, words)| Arc::clone(words)).collect()
    }

    /// Returns the pages in use by the state: all but the free map's own.
    pub(crate) fn live(&self) -> Vec<Arc<ChunkWords>> {
        let mut live = self.used();
        for page in self.pages() {
            set_used(&mut live, page, false);
        }
        live
    }

    /// Plans the next free map, for a state that uses the pages `live`. Allocating the map's own
    /// pages changes the bitmaps again, so planning repeats until nothing changes.
    pub(crate) fn plan(
        &self,
        page_file: &PageFile,
        space: &mut Space,
        mut live: Vec<Arc<ChunkWords>>,
        segments: Arc<[Segment]>,
        copies: Arc<[u64]>,
    ) -> Result<Self> {
        let mut taken = Vec::new();
        let plan = self.try_plan(page_file, space, &mut live, segments, copies, &mut taken);
        if plan.is_err() {
            for page in taken {
                space.release(Extent::one(page));
            }
        }
        plan
    }

    fn try_plan(
        &self,
        page_file: &PageFile,
        space: &mut Space,
        used: &mut Vec<Arc<ChunkWords>>,
        segments: Arc<[Segment]>,
        copies: Arc<[u64]>,
        taken: &mut Vec<PageNumber>,
    ) -> Result<Self> {
        let cut = space.vacuum_cut();
        // The next open needs every bitmap page, so a damaged one is written again from memory.
        let must_move = |page: PageNumber| {
            cut.is_some_and(|cut| page >= cut) || page_file.damage_log().has(page.0)
        };
        let mut take = |used: &mut Vec<Arc<ChunkWords>>| -> Result<PageNumber> {
            let page = space.allocate(page_file, 1, Claim::Reserve)?.page;
            taken.push(page);
            let chunks = page_file.end().div_ceil(CHUNK_PAGES) as usize;
            used.resize(chunks.max(used.len()), Arc::new([0; CHUNK_WORDS]));
            set_used(used, page, true);
            Ok(page)
        };
        // After a vacuum there may be fewer bitmap chunks than before.
        let chunks = page_file.end().div_ceil(CHUNK_PAGES) as usize;
        used.truncate(chunks);
        let kept = self.chunks.iter().take(chunks);
        let mut bitmaps: Vec<_> = kept.map(|(page, _)| Some(*page)).collect();
        for page in bitmaps.iter().flatten() {
            set_used(used, *page, true);
        }
        let table = segments.chunks(CHAIN_ENTRIES).map(|_| take(used));
        let table = table.collect::<Result<_>>()?;
        let copy_pages = copies.chunks(CHAIN_ENTRIES).map(|_| take(used));
        let copy_pages = copy_pages.collect::<Result<_>>()?;
        let mut directory = Vec::new();
        let mut index = 0;
        let mut changed = false;
        // Goes over all bitmap chunks until a round changes nothing.
        loop {
            while directory.len() * DIRECTORY_ENTRIES < used.len() {
                directory.push(take(used)?);
                changed = true;
            }
            bitmaps.resize(used.len().max(bitmaps.len()), None);
            if index == bitmaps.len() {
                if !changed {
                    break;
                }
                index = 0;
                changed = false;
            }
            if self.is_stale(index, bitmaps[index], &used[index], must_move) {
                if let Some(stale) = bitmaps[index] {
                    set_used(used, stale, false);
                }
                bitmaps[index] = Some(take(used)?);
                changed = true;
            }
            index += 1;
        }
        let chunks = bitmaps
            .into_iter()
            .flatten()
            .zip(used.iter().cloned())
            .collect();
        Ok(Self {
            directory,
            chunks,
            table,
            segments,
            copy_pages,
            copies,
        })
    }

    /// Returns whether chunk `index` needs a new bitmap page. `bitmap` is the page planned so far:
    /// the current page, a new page, or none.
    fn is_stale(
        &self,
        index: usize,
        bitmap: Option<PageNumber>,
        used: &Arc<ChunkWords>,
        must_move: impl Fn(PageNumber) -> bool,
    ) -> bool {
        match self.chunks.get(index) {
            Some((page, words)) => bitmap == Some(*page) && (words != used || must_move(*page)),
            None => bitmap.is_none(),
        }
    }

    /// Writes the pages of this free map that `old` does not have.
    pub(crate) fn write(&self, page_file: &PageFile, birth: StateNumber, old: &Self) {
        let mut token = BatchToken::new(birth);
        for (index, (number, words)) in self.chunks.iter().enumerate() {
            if old.chunks.get(index).is_none_or(|(page, _)| page != number) {
                let page = page_file.adopt(&mut token, *number);
                page.format(Kind::Bitmap, 0);
                put_words(page, words.iter().copied());
                page.set_checksum(page.checksum());
            }
        }
        let bitmaps: Vec<_> = self.chunks.iter().map(|(page, _)| page.0).collect();
        let segments: Vec<_> = self.segments.iter().map(|it| it.encode()).collect();
        let chains = [
            (&self.directory, bitmaps.chunks(DIRECTORY_ENTRIES)),
            (&self.table, segments.chunks(CHAIN_ENTRIES)),
            (&self.copy_pages, self.copies.chunks(CHAIN_ENTRIES)),
        ];
        for (chain, parts) in chains {
            for (index, part) in parts.enumerate() {
                let page = page_file.adopt(&mut token, chain[index]);
                page.format(Kind::Directory, 0);
                page.set_count(part.len());
                let next = PageNumber::encode(chain.get(index + 1).copied());
                put_words(page, std::iter::once(next).chain(part.iter().copied()));
                page.set_checksum(page.checksum());
            }
        }
    }

    /// Returns the pages of this free map that `next` does not have.
    pub(crate) fn replaced_by(&self, next: &Self) -> Vec<PageNumber> {
        let mut successors = next.chunks.iter().map(|(page, _)| *page);
        let bitmaps = self.chunks.iter().map(|(page, _)| *page);
        let bitmaps = bitmaps.filter(|page| successors.next() != Some(*page));
        self.chains().chain(bitmaps).collect()
    }
}

/// Returns the number of entries that a chain would have if it filled the file.
fn most_words(meta: &Meta) -> u64 {
    meta.end.saturating_mul(CHAIN_ENTRIES as u64)
}

/// Returns the pages and the entries of the linked list of pages that begins at page `next`. The
/// chain may have at most `most` entries.
pub(crate) fn read_chain(
    mut next: Option<PageNumber>,
    most: u64,
    read: impl Fn(PageNumber) -> Result<TreePage>,
    damaged: impl Fn(PageNumber, &str) -> BackendError,
) -> Result<(Vec<PageNumber>, Vec<u64>)> {
    let mut pages = Vec::new();
    let mut entries = Vec::new();
    while let Some(number) = next {
        let page = read(number)?;
        if page.kind() != Some(Kind::Directory)
            || !(1..=CHAIN_ENTRIES).contains(&page.count())
            || (entries.len() + page.count()) as u64 > most
        {
            return Err(damaged(number, "is not part of the free map's directory"));
        }
        pages.push(number);
        entries.extend((1..=page.count()).map(|entry| word(&page, entry)));
        next = PageNumber::decode(word(&page, 0));
    }
    Ok((pages, entries))
}

/// Returns whether the bit for page `index` of the bitmap chunk is set in this bitmap page.
pub(crate) fn is_bit_set(bitmap: &TreePage, index: u64) -> bool {
    word(bitmap, (index / 64) as usize) >> (index % 64) & 1 == 1
}

fn word(page: &TreePage, index: usize) -> u64 {
    let words = page.body().as_chunks::<8>().0;
    words.get(index).map_or(0, |word| u64::from_le_bytes(*word))
}

fn put_words(page: &mut TreePage, words: impl Iterator<Item = u64>) {
    let body = page.body_mut();
    body.fill(0);
    for (field, word) in body.as_chunks_mut::<8>().0.iter_mut().zip(words) {
        *field = word.to_le_bytes();
    }
}
