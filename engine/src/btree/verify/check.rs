//! The integrity check of a whole store.
//!
//! Verifies every page of the newest published state: checksum (if a checkpoint has written
//! it), structure, order of keys within and across pages, level, birth, sums and flags. Then
//! verifies the segments, the meta page and the free space: every page of the file must be exactly one of
//! free, in use by the state, in use by the free map, or freed and still needed.

use std::fmt::Display;

use crate::backend::{BackendError, CheckReport, Result, Sums};
use crate::btree::file::{PageFile, StateView, disk_error};
use crate::btree::page::{
    Bitmap, CHUNK_PAGES, Extent, MAX_DEPTH, META_PAGES, Meta, OverflowRef, PAGE_BYTES, PageLink,
    PageNumber, Place, StateNumber, StoreState, TreePage, extent_of, joined, validate,
};
use crate::btree::space::Space;
use crate::btree::store::TreeStore;
use crate::btree::value_log::Segments;

/// Verifies the whole store. Returns the counts, or the first fault found.
pub(crate) fn check(store: &TreeStore) -> Result<CheckReport> {
    // The lock blocks checkpoints, so the free map does not change.
    let last = store.last_checkpoint();
    check_meta(store.page_file(), &last.meta)?;
    let (pin, space) = {
        let space = store.space();
        (store.published().seal(), space.clone())
    };
    let view = store.page_file().pinned(&pin);
    let mut seen = Bitmap::default();
    let end = store.page_file().end();
    seen.grow(end);
    let mut walk = Checker {
        page_file: store.page_file(),
        view,
        durable: last.meta.state.number,
        seen,
        end,
        live: vec![0; space.segments().table().len()],
        segments: space.segments(),
        saved_bytes: 0,
        report: CheckReport::default(),
    };
    walk.state(&pin)?;
    if pin.has_leaks {
        let what = "says that a damaged page was discarded: reopen the store to free its space";
        return Err(walk.wrong(last.meta.page(), what));
    }
    for page in last.free_map.pages() {
        walk.page(page, last.meta.state.number)?;
        walk.mark(Extent::one(page))?;
    }
    let beyond = last.meta.end..last.meta.end.next_multiple_of(CHUNK_PAGES);
    if let Some(page) = (0..META_PAGES)
        .chain(beyond)
        .map(PageNumber)
        .find(|page| last.free_map.is_used(*page))
    {
        return Err(walk.wrong(page, "is marked as used, but is no page for data"));
    }
    walk.segments()?;
    walk.space(&space)?;
    Ok(walk.report)
}

/// Rereads the meta page of the last checkpoint. No other code would detect corruption of that page
/// while the store is open.
fn check_meta(page_file: &PageFile, meta: &Meta) -> Result<()> {
    let mut found = [0; PAGE_BYTES];
    let offset = meta.page().offset();
    let read = page_file.file().read_at(&mut found, offset);
    read.map_err(disk_error)?;
    if found != meta.encode() {
        let what = "is not the meta page written by the last checkpoint";
        return Err(page_file.damaged(meta.page(), what));
    }
    Ok(())
}

struct Checker<'v> {
    page_file: &'v PageFile,
    view: StateView<'v>,
    /// The store state of the last durable checkpoint. Its pages have checksums.
    durable: StateNumber,
    /// One bit per page that was visited.
    seen: Bitmap,
    end: u64,
    segments: &'v Segments,
    /// For each value-log segment, the bytes of live values that the check has found so far.
    live: Vec<usize>,
    /// The [saved bytes](StoreState::saved_bytes) of the leaves so far.
    saved_bytes: i64,
    report: CheckReport,
}

/// The inclusive lower bound and the exclusive upper bound of the keys in a page.
type Separators<'k> = (&'k [u8], Option<&'k [u8]>);

impl<'v> Checker<'v> {
    fn state(&mut self, state: &StoreState) -> Result<()> {
        for root in &state.roots {
            if let Some(link) = PageLink::root(root, state.number) {
                self.subtree(link, (&[], None))?;
            } else if root.sums != Sums::default() {
                let what = format!("has an empty tree with {:?}", root.sums);
                return Err(self.wrong(PageNumber(0), what));
            }
        }
        if state.saved_bytes.unwrap_or(0) != self.saved_bytes {
            let what = "has a wrong count of the bytes that compression saves";
            return Err(self.wrong(PageNumber(0), what));
        }
        Ok(())
    }

    /// Checks a page and all below it. Returns whether its parent needs the overflow flag.
    fn subtree(&mut self, link: PageLink, separators: Separators<'_>) -> Result<bool> {
        if link.depth == MAX_DEPTH {
            return Err(self.view.too_deep(link.page));
        }
        let page = self.page(link.page, link.birth)?;
        self.mark(Extent::one(link.page))?;
        if link.level.is_some_and(|level| level != page.level()) {
            return Err(self.wrong(link.page, format!("is of level {}", page.level())));
        }
        validate(page).map_err(|what| self.wrong(link.page, what))?;
        self.keys(page, separators)?;
        let has_overflow = if page.is_branch() {
            self.branch(page, link, separators)?
        } else if page.is_leaf() {
            self.leaf(page)?
        } else {
            return Err(self.wrong(link.page, "is not a page of a tree"));
        };
        self.sums(link, page.own_sums())?;
        Ok(has_overflow)
    }

    /// Returns a page. Fails if its number, birth (creating state) or checksum is wrong. The page is
    /// then repaired, or later reads of it fail.
    fn page(&mut self, number: PageNumber, parent_birth: StateNumber) -> Result<&'v TreePage> {
        let page = self.view.any_page(number)?;
        self.report.pages += 1;
        let mut checked = self.identity(page, number, parent_birth);
        if page.birth() <= self.durable && page.stored_checksum() != page.checksum() {
            checked = checked.and_then(|()| Err(self.wrong(number, "has a wrong checksum")));
        }
        checked.inspect_err(|_| self.page_file.condemn(number))?;
        Ok(page)
    }

    fn identity(
        &self,
        page: &TreePage,
        number: PageNumber,
        parent_birth: StateNumber,
    ) -> Result<()> {
        if page.number() != number {
            return Err(self.wrong(number, format!("has the number of page {}", page.number())));
        }
        if page.birth() > parent_birth {
            let what = format!("was born in state {}, later than its parent", page.birth());
            return Err(self.wrong(number, what));
        }
        Ok(())
    }

    /// Verifies that all keys lie between the parent's separators. `validate` has checked their
    /// order.
    fn keys(&self, page: &TreePage, (low, high): Separators<'_>) -> Result<()> {
        for index in [page.first_key(), page.count().saturating_sub(1)] {
            if index < page.first_key() || index >= page.count() {
                continue;
            }
            let key = joined(page.key_parts(index));
            if key.as_slice() < low || high.is_some_and(|high| *key >= *high) {
                let what = format!("has key {key:?} outside of its parent's separators");
                return Err(self.wrong(page.number(), what));
            }
        }
        Ok(())
    }

    fn branch(
        &mut self,
        page: &TreePage,
        link: PageLink,
        (low, high): Separators<'_>,
    ) -> Result<bool> {
        let mut has_overflow = false;
        let has_key = |index| 0 < index && index < page.count();
        let key = |index| has_key(index).then(|| joined(page.key_parts(index)));
        for index in 0..page.count() {
            let own = key(index);
            let next = key(index + 1);
            let separators = (own.as_deref().unwrap_or(low), next.as_deref().or(high));
            let is_flagged = page.child(index).has_overflow;
            if self.subtree(link.child(page, index), separators)? && !is_flagged {
                return Err(self.wrong(link.page, "lacks the overflow flag that its child has"));
            }
            has_overflow |= is_flagged;
        }
        if has_overflow && !page.has_overflow() {
            return Err(self.wrong(link.page, "lacks the overflow flag that a child has"));
        }
        Ok(has_overflow)
    }

    fn leaf(&mut self, page: &'v TreePage) -> Result<bool> {
        let has_overflow = (0..page.count()).any(|index| page.payload_is_overflow(index));
        if has_overflow && !page.has_overflow() {
            return Err(self.wrong(page.number(), "has long values, but not the overflow flag"));
        }
        self.saved_bytes += page.saved_bytes(0..page.count());
        for slot in 0..page.count() {
            let entry = page.entry(slot);
            let (_, bytes) = self.view.parts(&joined(page.key_parts(slot)), &entry)?;
            let Some(long) = entry.value.outside() else {
                continue;
            };
            if let Place::Segment(position) = long.place {
                if position.end() > self.segments.get(position.segment()).length.into() {
                    return Err(
                        self.wrong(page.number(), "refers to a value outside of all segments")
                    );
                }
                self.live[position.segment()] += position.len();
            }
            if let Place::Run(run) = long.place {
                self.run(run, page.birth())?;
            }
            if !bytes.starts_with(long.copied()) {
                let what = "has a wrong copy of the start of a long value";
                return Err(self.wrong(page.number(), what));
            }
        }
        self.report.entries += page.count() as u64;
        Ok(has_overflow)
    }

    fn run(&mut self, run: OverflowRef, leaf_birth: StateNumber) -> Result<()> {
        let first = self.view.run(run);
        let first = first.inspect_err(|_| self.page_file.condemn(run.page))?;
        self.identity(first, run.page, leaf_birth)?;
        self.report.pages += run.pages();
        self.mark(Place::Run(run).pages())
    }

    /// Verifies the checksum and the live bytes of each value segment.
    fn segments(&mut self) -> Result<()> {
        let table = self.segments.table().iter().enumerate();
        for (index, segment) in table.filter(|(_, it)| it.exists()) {
            let extent = extent_of(index);
            let live = self.live[index];
            self.page_file.check_segment(index, *segment)?;
            if live != usize::from(segment.live) {
                let what = format!(
                    "starts a segment with {live} live bytes, the table says {}",
                    segment.live
                );
                return Err(self.wrong(extent.page, what));
            }
            self.mark(extent)?;
            self.report.pages += extent.pages;
        }
        Ok(())
    }

    /// Marks pages as in use. Fails if one is marked already.
    fn mark(&mut self, extent: Extent) -> Result<()> {
        for page in extent.iter() {
            if page.0 >= self.end || !self.seen.set(page.0, true) {
                return Err(self.wrong(page, "is in use twice, or lies beyond the end"));
            }
        }
        Ok(())
    }

    /// Verifies that every page of the file has exactly one use.
    fn space(&mut self, space: &Space) -> Result<()> {
        for page in (META_PAGES..space.end()).map(PageNumber) {
            let live = space.is_live(page);
            if live && !self.seen.contains(page.0) {
                return Err(self.wrong(page, "is marked as in use, but nothing refers to it"));
            }
            if space.is_free(page) && self.seen.contains(page.0) {
                return Err(self.wrong(page, "is in use, but marked as free"));
            }
        }
        for extent in space.pending() {
            if extent.iter().any(|page| space.is_free(page)) {
                return Err(self.wrong(
                    extent.page,
                    "was freed and is still needed, but is marked as free",
                ));
            }
            self.mark(extent)?;
        }
        for page in (META_PAGES..space.end()).map(PageNumber) {
            if space.is_free(page) == self.seen.contains(page.0) {
                return Err(self.wrong(page, "is neither in use nor free"));
            }
        }
        Ok(())
    }

    fn wrong(&self, page: PageNumber, what: impl Display) -> BackendError {
        self.view.damaged(page, what)
    }

    fn sums(&self, link: PageLink, found: Sums) -> Result<()> {
        let wrong = link.wrong_sums(found);
        wrong.map_or(Ok(()), |what| Err(self.wrong(link.page, what)))
    }
}
