//! The set of free pages, and the *groups* of 64 KiB that are free enough to hold a value segment.
//!
//! Single pages come from partly used groups first, so that whole ones stay for segments.

use crate::btree::page::{Bitmap, Extent, PageNumber, SEGMENT_PAGES, WHOLE_GROUP, extent_of};

#[derive(Debug, Clone, Default)]
pub(crate) struct FreePages {
    pages: Bitmap,
    /// One bit per segment-sized group of pages, set if some but not all of them are free.
    partial: Bitmap,
    /// One bit per segment-sized group of pages, set if all of them are free.
    whole: Bitmap,
}

impl FreePages {
    /// Extends the set to cover the pages below `end`. The new pages are not free.
    pub(crate) fn grow(&mut self, end: u64) {
        self.pages.grow(end);
        self.partial.grow(end.div_ceil(SEGMENT_PAGES));
        self.whole.grow(end.div_ceil(SEGMENT_PAGES));
    }

    pub(crate) fn pages(&self) -> &Bitmap {
        &self.pages
    }

    pub(crate) fn count(&self) -> u64 {
        self.pages.count()
    }

    pub(crate) fn whole_groups(&self) -> u64 {
        self.whole.count()
    }

    pub(crate) fn has_partial_group(&self) -> bool {
        self.partial.count() > 0
    }

    /// Returns whether a completely free group ends before page `limit`.
    pub(crate) fn has_group_before(&self, limit: PageNumber) -> bool {
        self.whole.has_before(limit.group() as u64)
    }

    /// Marks pages as free or as allocated. None of the pages may already be in that state.
    pub(crate) fn set(&mut self, extent: Extent, is_free: bool) -> Extent {
        for page in extent.iter() {
            let has_changed = self.pages.set(page.0, is_free);
            debug_assert!(has_changed, "page {page} was freed or allocated twice");
        }
        for group in extent.page.0 / SEGMENT_PAGES..extent.end().0.div_ceil(SEGMENT_PAGES) {
            let free = self.pages.of_group(group);
            self.partial.set(group, free != 0 && free != WHOLE_GROUP);
            self.whole.set(group, free == WHOLE_GROUP);
        }
        extent
    }

    /// Allocates a page, which lies before page `cut` if `cut` is set.
    pub(crate) fn take_page(&mut self, cut: Option<PageNumber>) -> Option<Extent> {
        let first =
            |group| group * SEGMENT_PAGES + u64::from(self.pages.of_group(group).trailing_zeros());
        let is_before_cut = |page: &u64| cut.is_none_or(|cut| *page < cut.0);
        let page = self.partial.lowest().map(first).filter(is_before_cut);
        let page = page.or_else(|| self.pages.lowest())?;
        Some(self.set(Extent::one(PageNumber(page)), false))
    }

    /// Allocates `pages` consecutive pages that end before page `limit`.
    pub(crate) fn take_run(&mut self, pages: u64, limit: PageNumber) -> Option<Extent> {
        let page = PageNumber(self.pages.next_run(pages, limit.0)?);
        Some(self.set(Extent { page, pages }, false))
    }

    /// Allocates the lowest completely free group, if it ends before page `limit`.
    pub(crate) fn take_group(&mut self, limit: PageNumber) -> Option<Extent> {
        let extent = extent_of(self.whole.lowest()? as usize);
        (extent.end() <= limit).then(|| self.set(extent, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::CHUNK_PAGES;

    const END: u64 = 3 * CHUNK_PAGES;

    fn with(pages: impl IntoIterator<Item = u64>) -> FreePages {
        let mut free = FreePages::default();
        free.grow(END);
        for page in pages {
            free.set(Extent::one(PageNumber(page)), true);
        }
        free
    }

    fn page(taken: Option<Extent>) -> Option<u64> {
        taken.map(|extent| extent.page.0)
    }

    #[test]
    fn allocation_takes_the_lowest_free_page_across_bitmap_chunks() {
        let far = 2 * CHUNK_PAGES + 70;
        let mut free = with([far, 64, 3]);
        assert_eq!(page(free.take_page(None)), Some(3));
        assert_eq!(page(free.take_page(None)), Some(64));
        free.set(Extent::one(PageNumber(5)), true);
        assert_eq!(page(free.take_page(None)), Some(5));
        assert_eq!(page(free.take_page(None)), Some(far));
        assert_eq!((free.take_page(None), free.count()), (None, 0));
    }

    #[test]
    fn a_single_page_is_taken_from_a_wholly_free_group_only_as_a_last_resort() {
        const GROUP: u64 = SEGMENT_PAGES;
        let mut free = with((GROUP..3 * GROUP).chain([101, 102]));
        assert_eq!(page(free.take_page(None)), Some(101));
        assert_eq!(page(free.take_page(Some(PageNumber(102)))), Some(GROUP));
        assert_eq!(free.take_group(PageNumber(3 * GROUP - 1)), None);
        assert_eq!(
            page(free.take_group(PageNumber(3 * GROUP))),
            Some(2 * GROUP)
        );
        assert_eq!(
            (free.take_group(PageNumber(END)), free.count()),
            (None, GROUP)
        );
    }

    #[test]
    fn the_search_for_consecutive_free_pages_crosses_bitmap_words_and_wraps_around() {
        let mut free = with((60..70).chain(100..103).chain(128..256).chain(END - 5..END));
        assert_eq!(page(free.take_run(10, PageNumber(END))), Some(60));
        assert_eq!(page(free.take_run(128, PageNumber(END))), Some(128));
        assert_eq!(free.take_run(6, PageNumber(END)), None);
        assert_eq!(page(free.take_run(5, PageNumber(END))), Some(END - 5));
        assert_eq!(free.take_run(3, PageNumber(102)), None);
        assert_eq!(page(free.take_run(3, PageNumber(103))), Some(100));
        assert_eq!((free.count(), free.whole_groups()), (0, 0));
    }

    #[test]
    fn last_used_returns_the_page_number_after_the_last_page_in_use() {
        for used in [0, 1, 63, 64, 65, 1000, END - 1] {
            let free = with((0..END).filter(|page| *page != used));
            assert_eq!(free.pages().last_used(0, END), used + 1);
            assert_eq!(free.pages().last_used(70, END), 70.max(used + 1));
        }
        assert_eq!(with(0..END).pages().last_used(0, END), 0);
    }
}
