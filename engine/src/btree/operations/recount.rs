//! Finds the pages and the live bytes of value segments that a state uses, by reading all its
//! leaves. A store does that when it opens with a damaged free map, or with leaks.
//!
//! The values of a damaged leaf count as free, because nothing can read them any more.

use std::sync::Arc;

use crate::backend::Result;
use crate::btree::file::{PageFile, StateView, disk_error};
use crate::btree::page::{
    CHUNK_PAGES, CHUNK_WORDS, ChunkWords, Extent, MAX_DEPTH, PageLink, Place, StoreState,
    ValuePlace, extent_of, set_used,
};
use crate::btree::value_log::Segment;

pub(super) struct Recount<'v> {
    view: StateView<'v>,
    pub(super) live: Vec<Arc<ChunkWords>>,
    pub(super) segments: Vec<Segment>,
}

impl<'v> Recount<'v> {
    /// Counts `state`. Segments keep their length and checksum if the table `known` has them.
    /// Fails if a branch is damaged, because the intact pages below it would count as free.
    pub(super) fn of(
        page_file: &PageFile,
        view: StateView<'v>,
        state: &StoreState,
        known: &[Segment],
    ) -> Result<Self> {
        let chunks = page_file.end().div_ceil(CHUNK_PAGES) as usize;
        let mut recount = Self {
            view,
            live: (0..chunks).map(|_| Arc::new([0; CHUNK_WORDS])).collect(),
            segments: Vec::new(),
        };
        let roots = state.roots.iter();
        for link in roots.filter_map(|root| PageLink::root(root, state.number)) {
            recount.subtree(page_file, link)?;
        }
        for index in 0..recount.segments.len() {
            let known = known.get(index).filter(|it| it.exists());
            recount.finish_segment(page_file, index, known)?;
        }
        Ok(recount)
    }

    fn subtree(&mut self, page_file: &PageFile, link: PageLink) -> Result<()> {
        self.mark(Extent::one(link.page));
        let page = match self.view.page(link.page) {
            Ok(_) if link.depth == MAX_DEPTH => return Err(self.view.too_deep(link.page)),
            Err(_) if link.level == Some(0) && page_file.contains(Extent::one(link.page)) => {
                return Ok(());
            }
            page => page?,
        };
        if page.is_branch() {
            let children = (0..page.count()).map(|index| link.child(page, index));
            (children.clone()).for_each(|child| self.view.will_need(child.page, 1));
            return children
                .into_iter()
                .try_for_each(|child| self.subtree(page_file, child));
        }
        for (_, long) in page.long_values() {
            match long.place {
                place if !page_file.contains(place.pages()) => {
                    return Err(self.view.damaged(link.page, "refers to a missing value"));
                }
                Place::Segment(position) => self.count_value(position),
                run => self.mark(run.pages()),
            }
        }
        Ok(())
    }

    fn count_value(&mut self, position: ValuePlace) {
        let index = position.segment();
        let count = self.segments.len().max(index + 1);
        self.segments.resize(count, Segment::default());
        let segment = &mut self.segments[index];
        segment.live = segment.live.saturating_add(position.len() as u16);
        segment.length = segment.length.max(position.end() as u16);
    }

    fn finish_segment(
        &mut self,
        page_file: &PageFile,
        index: usize,
        known: Option<&Segment>,
    ) -> Result<()> {
        let segment = &mut self.segments[index];
        if !segment.exists() {
            return Ok(());
        }
        let extent = extent_of(index);
        if let Some(known) = known {
            segment.length = known.length;
            segment.crc = known.crc;
        } else {
            let mut bytes = vec![0; segment.length.into()];
            let file = page_file.file();
            let read = file.read_exact_at(&mut bytes, extent.page.offset());
            read.map_err(disk_error)?;
            segment.crc = crc32c::crc32c(&bytes);
        }
        self.mark(extent);
        Ok(())
    }

    fn mark(&mut self, extent: Extent) {
        for page in extent.iter() {
            set_used(&mut self.live, page, true);
        }
    }
}
