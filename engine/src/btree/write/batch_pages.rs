//! The pages that the open batch reads, creates, copies and frees.
//!
//! Invariant: all pages above a page that this batch made were made by this batch too. To know
//! that a whole path may be changed in place, it is enough to check the leaf.
//!
//! Invariant: a page that has a checksum is verified before it moves. It may have changed since
//! its first use, and its copy gets a new checksum. A damaged value moves, and stays damaged.
//!
//! A leaf of an earlier state may have pending in-place updates (`updates`). They are applied to
//! its copy, and are dropped when the leaf is freed.

use std::cell::Cell;
use std::ops::Range;

use crate::backend::{BackendError, Result, TreeId};
use crate::btree::file::{BatchToken, Claim, PageFile, StateView};
use crate::btree::page::{
    CHECKSUM_BYTES, CheckedPlace, Extent, Freed, Kind, LongValue, MAX_INLINE_ENTRY_BYTES,
    MAX_SEGMENT_VALUE_BYTES, MAX_SHORT_BYTES, META_PAGES, OverflowRef, PageDamage, PageNumber,
    PathStep, Place, Root, StateNumber, StoreState, TreePage, ValuePlace, checksum_of, joined,
    run_pages,
};
use crate::btree::read::Path;
use crate::btree::space::{Leftovers, Space};
use crate::btree::store::{NAME, TreeStore};
use crate::btree::value_log::Updates;
use crate::threads::MutexGuard;

/// Number of free pages that a write batch takes from the allocator at first: enough for one path.
const FIRST_POOL_PAGES: usize = 4;
/// Number of free pages that a write batch takes from the allocator to refill its private pool.
const POOL_PAGES: usize = 32;
/// Bytes of values that a batch may store inline in leaves when the disk is too full for the value log:
/// enough for a small deletion, and for the state record that each MVCC batch writes.
const MAX_INLINED_BYTES: usize = 8 << 10;

#[derive(Debug)]
pub(crate) struct BatchPages<'b> {
    store: &'b TreeStore,
    token: BatchToken,
    /// A stack of the page numbers that this write batch has allocated but not used yet.
    pool: Vec<PageNumber>,
    /// Number of pages with which the pool is filled next.
    pool_pages: usize,
    leftovers: Leftovers,
    /// Whether this write batch or a recent one missed the page cache. If not, the system calls that check
    /// whether a page is in memory are skipped.
    is_cold: bool,
    /// The newest state that was sealed when this batch began. Its pages must be copied instead of updated in
    /// place.
    sealed: StateNumber,
    /// The store state of the last durable checkpoint. Its pages have checksums.
    durable: StateNumber,
    /// Lower bound for the store states that readers hold.
    oldest_pinned: StateNumber,
    /// The number of the page whose checksum was last verified before copying it, to avoid verifying it
    /// twice in a row.
    last_verified: Cell<Option<PageNumber>>,
    claim: Claim,
    may_use_reserve: bool,
    inlined_bytes: usize,
    /// The [`StoreState::saved_bytes`] of the batch's state.
    pub(crate) saved_bytes: Option<i64>,
}

impl<'b> BatchPages<'b> {
    pub(crate) fn new(
        store: &'b TreeStore,
        birth: StateNumber,
        oldest_pinned: StateNumber,
    ) -> Self {
        let mut pages = Self {
            store,
            token: BatchToken::new(birth),
            sealed: store.published().sealed(),
            durable: store.durable().0,
            oldest_pinned,
            last_verified: Cell::new(None),
            claim: Claim::Entries,
            may_use_reserve: false,
            inlined_bytes: 0,
            saved_bytes: None,
            pool: Vec::new(),
            pool_pages: FIRST_POOL_PAGES,
            leftovers: Leftovers::default(),
            is_cold: store.was_cold_before(birth),
        };
        pages.claim(Claim::Entries);
        pages
    }

    /// Sets the purpose of the batch's allocations. Continues appending to the value log's newest
    /// segment if `claim` may use that segment.
    pub(crate) fn claim(&mut self, claim: Claim) {
        self.claim = claim;
        self.take_tail(claim);
    }

    /// Sets the tree that further new pages belong to.
    pub(crate) fn work_on(&mut self, tree: usize) {
        self.token.tree = Some(TreeId(tree as u8));
    }

    /// Allows log entries to use the full-disk reserve if there is no other free space.
    pub(crate) fn use_reserve(&mut self) {
        if !std::mem::replace(&mut self.may_use_reserve, true) {
            self.take_tail(Claim::Reserve);
        }
    }

    fn take_tail(&mut self, claim: Claim) {
        if self.token.appender.tail().is_some() {
            return;
        }
        if let Some((index, segment)) = self.store.space().tail_for(claim) {
            self.token.appender.continue_in(index, segment);
        }
    }

    /// Stops appending to the current segment if `is_victim` holds for it.
    pub(crate) fn leave_tail_if(&mut self, is_victim: impl Fn(usize) -> bool) -> Result<()> {
        if self.token.appender.tail().is_some_and(is_victim) {
            self.flush()?;
            self.token.appender.leave_tail();
        }
        Ok(())
    }

    fn page_file(&self) -> &'b PageFile {
        self.store.page_file()
    }

    /// Returns the number of the store state that the batch makes.
    pub(crate) fn birth(&self) -> StateNumber {
        self.token.birth()
    }

    pub(crate) fn view(&self) -> StateView<'_> {
        self.page_file().working(&self.token)
    }

    pub(crate) fn page(&self, number: PageNumber) -> Result<&TreePage> {
        self.view().page(number)
    }

    /// Returns a page that is about to be copied or freed. Fails if the page does not match its
    /// checksum.
    pub(crate) fn verified(&self, number: PageNumber) -> Result<&TreePage> {
        let page = self.page(number)?;
        let is_new = (self.durable.next()..=self.birth()).contains(&page.birth());
        if is_new || self.last_verified.get() == Some(number) {
            return Ok(page);
        }
        if page.checksum() != page.stored_checksum() {
            return Err(self.changed(number));
        }
        self.last_verified.set(Some(number));
        Ok(page)
    }

    /// Marks a page that was altered since it was first verified as corrupt, so that further reads
    /// of it fail. Returns the error.
    #[cold]
    fn changed(&self, number: PageNumber) -> BackendError {
        self.page_file().condemn(number);
        self.view().damaged(number, PageDamage::Changed)
    }

    /// Notes that not all of the store is in memory.
    pub(crate) fn set_cold(&mut self) {
        self.is_cold = true;
        self.store.set_cold(self.birth());
    }

    /// Makes this batch ask the kernel which pages are in memory.
    pub(crate) fn expect_absent(&mut self) {
        self.is_cold = true;
    }

    pub(crate) fn is_cold(&self) -> bool {
        self.is_cold
    }

    /// Whether reading the page would wait for the disk. Returns false without asking the kernel
    /// while the store seems to be in memory.
    pub(crate) fn is_absent(&self, number: PageNumber) -> bool {
        self.is_cold && !self.view().is_resident(number)
    }

    /// Whether batches of this store read the values that they replace.
    pub(crate) fn reads_values(&self) -> bool {
        self.store.reads_values()
    }

    pub(crate) fn is_sealed(&self, page: &TreePage) -> bool {
        page.birth() <= self.sealed
    }

    /// Replaces a value-log position in a leaf of an earlier state. Returns false if the leaf must
    /// be copied.
    pub(crate) fn update(
        &mut self,
        tree: usize,
        leaf: PathStep,
        old: CheckedPlace,
        new: CheckedPlace,
    ) -> Result<bool> {
        let page = self.page(leaf.page)?;
        let may_change =
            self.store.in_place && !self.is_sealed(page) && page.birth() < self.birth();
        if may_change && self.token.updates.is_empty() {
            self.page_file().check_room()?;
        }
        Ok(may_change && self.token.updates.add(tree, leaf, old, new))
    }

    /// Returns an in-memory copy of a page, with this batch's pending in-place updates applied.
    pub(crate) fn updated(&self, number: PageNumber) -> Result<TreePage> {
        let page = self.verified(number)?.clone();
        self.token.updates.store(number, &page);
        Ok(page)
    }

    /// Copies the leaves of a tree that have pending in-place updates, so that it has none.
    pub(crate) fn copy_updated(&mut self, tree: usize, root: &mut Root) -> Result<()> {
        let leaves = self.token.updates.leaves().filter(|leaf| leaf.1 == tree);
        let mut path = Path::default();
        for (leaf, _) in leaves.collect::<Vec<_>>() {
            let key = joined(self.page(leaf)?.key_parts(0));
            if let Some(top) = root.page {
                path.descend(self.view(), top, &key)?;
            }
            if path.leaf().page != leaf {
                return Err(self.view().damaged(leaf, "is not where its keys belong"));
            }
            self.make_path_writable(root, path.steps_mut())?;
        }
        Ok(())
    }

    /// Returns mutable access to a page that this batch created.
    pub(crate) fn page_mut(&mut self, number: PageNumber) -> &mut TreePage {
        self.store.page_file().page_mut(&mut self.token, number)
    }

    fn take(&mut self) -> Result<PageNumber> {
        self.fill_pool()?;
        let page = self.pool.pop().ok_or_else(|| BackendError::Other {
            engine: NAME,
            message: "no free page was found".to_owned(),
        })?;
        if self.is_cold {
            self.page_file().zero_if_absent(page)?;
        }
        Ok(page)
    }

    /// Locks the page allocator, to allocate from it.
    fn space(&self) -> Result<MutexGuard<'b, Space>> {
        self.page_file().check_room()?;
        let space = self.store.space();
        // Checks under the lock that the store is still writable, because the pages that a failed
        // checkpoint frees must not be reused.
        self.store.check_writable()?;
        Ok(space)
    }

    /// Calls `allocate` with the claim of this batch. If there is no free space, retries with the
    /// full-disk reserve if the batch may use it.
    fn allocate(&self, allocate: impl Fn(&mut Space, Claim) -> Result<Extent>) -> Result<Extent> {
        let mut space = self.space()?;
        let mut allocated = allocate(&mut space, self.claim);
        let is_full = allocated.as_ref().is_err_and(|error| error.is_no_space());
        if is_full && self.claim == Claim::Entries && space.cancel_gc_for_batch() {
            allocated = allocate(&mut space, self.claim);
        }
        match allocated {
            Err(error) if error.is_no_space() && self.may_use_reserve => {
                allocate(&mut space, Claim::Reserve)
            }
            allocated => allocated,
        }
    }

    fn fill_pool(&mut self) -> Result<()> {
        if !self.pool.is_empty() {
            return Ok(());
        }
        let page_file = self.page_file();
        let first = self.allocate(|space, claim| space.allocate_for_batch(page_file, 1, claim))?;
        self.pool.push(first.page);
        let mut space = self.store.space();
        let wanted = std::mem::replace(&mut self.pool_pages, POOL_PAGES);
        while self.pool.len() < wanted && self.store.check_writable().is_ok() {
            match space.allocate_for_batch(page_file, 1, self.claim) {
                Ok(extent) => self.pool.push(extent.page),
                // If the disk is full, the batch continues with a partly filled pool.
                Err(error) if error.is_no_space() => break,
                Err(error) => return Err(error),
            }
        }
        self.pool.reverse();
        Ok(())
    }

    /// Returns whether the next page that this batch would allocate lies before page `cut`. Does
    /// not grow the file.
    pub(crate) fn has_room_before(&mut self, cut: PageNumber) -> Result<bool> {
        if self.pool.is_empty() && !self.store.space().has_free_before(cut) {
            return Ok(false);
        }
        self.fill_pool()?;
        Ok(self.pool.last().is_some_and(|page| *page < cut))
    }

    /// Sets `count` pages aside for this batch. Returns false if the disk is too full for that.
    pub(crate) fn has_pages_to_pack(&mut self, count: usize) -> Result<bool> {
        let page_file = self.page_file();
        while self.pool.len() < count {
            match self.allocate(|space, _| space.allocate_for_packing(page_file)) {
                Ok(extent) => self.pool.insert(0, extent.page),
                Err(error) if error.is_no_space() => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Returns whether the trees may grow by `pages` pages without using the reserve.
    pub(super) fn may_grow_by(&self, pages: usize) -> Result<bool> {
        match self.space()?.reserve(self.page_file(), pages as u64) {
            Err(error) if error.is_no_space() => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// Creates an empty page and returns its number.
    pub(crate) fn create(&mut self, kind: Kind, level: u8) -> Result<PageNumber> {
        let number = self.take()?;
        self.page_file()
            .adopt(&mut self.token, number)
            .format(kind, level);
        Ok(number)
    }

    /// Returns the page itself if this batch created it, and otherwise a copy.
    pub(crate) fn writable(&mut self, number: PageNumber) -> Result<PageNumber> {
        let birth = self.verified(number)?.birth();
        if birth == self.birth() {
            return Ok(number);
        }
        let copy = self.take()?;
        self.page_file().copy(&mut self.token, number, copy);
        self.page_file()
            .store_updates(&self.token.updates, number, copy);
        self.free_later(Extent::one(number), birth);
        Ok(copy)
    }

    /// Copies the pages of a path that earlier batches made, from the root down.
    pub(crate) fn make_path_writable(
        &mut self,
        root: &mut Root,
        steps: &mut [PathStep],
    ) -> Result<()> {
        let mut parent: Option<PathStep> = None;
        for step in steps {
            let page = self.writable(step.page)?;
            if page != step.page {
                match parent {
                    Some(parent) => self
                        .page_mut(parent.page)
                        .set_child_page(parent.index, page),
                    None => root.page = Some(page),
                }
                step.page = page;
            }
            parent = Some(*step);
        }
        Ok(())
    }

    /// Returns the page itself if this batch created it, and otherwise a new page to replace it,
    /// without the content. Used for a page that is about to be rewritten.
    pub(crate) fn replacement_for(&mut self, number: PageNumber) -> Result<PageNumber> {
        let birth = self.verified(number)?.birth();
        if birth == self.birth() {
            return Ok(number);
        }
        let new = self.take()?;
        self.page_file().adopt(&mut self.token, new);
        self.free_later(Extent::one(number), birth);
        Ok(new)
    }

    /// Frees a page of a tree that nothing refers to any more.
    pub(crate) fn free(&mut self, number: PageNumber) -> Result<()> {
        let birth = self.verified(number)?.birth();
        self.free_without_reading(number, birth);
        Ok(())
    }

    /// Frees a page without reading it. `birth` may be lower than the page's real birth state.
    pub(crate) fn free_without_reading(&mut self, number: PageNumber, birth: StateNumber) {
        if birth == self.birth() {
            self.pool.push(number);
        } else {
            self.free_later(Extent::one(number), birth);
        }
    }

    fn free_later(&mut self, extent: Extent, birth: StateNumber) {
        debug_assert!(birth < self.birth(), "{extent:?} is of this batch");
        self.token.updates.forget(extent.page);
        self.leftovers.freed.push(Freed { extent, birth });
    }

    pub(super) fn add_saved_bytes(&mut self, bytes: i64) {
        *self.saved_bytes.get_or_insert(0) += bytes;
    }

    /// Subtracts the saved bytes of a range of a leaf's entries, which are about to be removed.
    #[inline]
    pub(super) fn remove_saved_bytes(
        &mut self,
        leaf: PageNumber,
        range: Range<usize>,
    ) -> Result<()> {
        if self.saved_bytes.is_some() {
            let saved = self.page(leaf)?.saved_bytes(range);
            self.add_saved_bytes(-saved);
        }
        Ok(())
    }

    /// Returns the bytes up to which keys in ascending order fill a leaf.
    pub(crate) fn fill_bytes(&self) -> usize {
        self.store.fill_bytes
    }

    /// Returns whether a value is short enough to be stored in its leaf.
    #[inline]
    pub(crate) fn is_short(&self, key: &[u8], value: &[u8]) -> bool {
        value.len() <= MAX_SHORT_BYTES
            || value.len() <= self.store.inline_bytes
                && key.len() + value.len() + CHECKSUM_BYTES <= MAX_INLINE_ENTRY_BYTES
    }

    /// Returns whether a value that fits into its leaf must stay there, because the disk is too full
    /// for a segment.
    #[inline]
    pub(super) fn must_inline(&mut self, value: &[u8]) -> Result<bool> {
        let has_room = self.has_room_for(value)?;
        self.inlined_bytes += if has_room { 0 } else { value.len() };
        Ok(!has_room)
    }

    /// Stores `bytes` in a value segment or in an overflow run.
    #[inline]
    pub(super) fn store_outside(&mut self, bytes: &[u8]) -> Result<Place> {
        if bytes.len() <= MAX_SEGMENT_VALUE_BYTES {
            return Ok(Place::Segment(self.append(bytes)?));
        }
        self.store_in_run(bytes, true)
    }

    /// Like [`BatchPages::store_outside`], but the scrub will report the segment or run.
    pub(super) fn store_damaged(&mut self, bytes: &[u8]) -> Result<Place> {
        if bytes.len() > MAX_SEGMENT_VALUE_BYTES {
            return self.store_in_run(bytes, false);
        }
        let position = self.append(bytes)?;
        self.token.appender.note_damage();
        Ok(Place::Segment(position))
    }

    pub(super) fn store_in_run(&mut self, bytes: &[u8], is_intact: bool) -> Result<Place> {
        let pages = run_pages(bytes.len());
        let page_file = self.page_file();
        let extent =
            self.allocate(|space, claim| space.allocate_for_batch(page_file, pages, claim))?;
        self.write_run(extent, bytes, is_intact)
    }

    /// Returns whether `value` can be appended to the value log, and starts a new segment if
    /// needed. Returns false if the disk is too full for a segment, so that the caller stores the
    /// value in its leaf. Fails instead once the batch has stored `MAX_INLINED_BYTES` that way.
    #[inline]
    pub(crate) fn has_room_for(&mut self, value: &[u8]) -> Result<bool> {
        if self.token.appender.has_room(value.len()) {
            return Ok(true);
        }
        if self.inlined_bytes >= MAX_INLINED_BYTES {
            return self.begin_segment().map(|()| true);
        }
        // Does not take a segment from the full-disk reserve, because storing the value in its leaf
        // uses less of the reserve.
        let may_use_reserve = std::mem::take(&mut self.may_use_reserve);
        let begun = self.begin_segment();
        self.may_use_reserve = may_use_reserve;
        match begun {
            Err(error) if error.is_no_space() => Ok(false),
            begun => begun.map(|()| true),
        }
    }

    fn begin_segment(&mut self) -> Result<()> {
        self.flush()?;
        let page_file = self.page_file();
        let extent = self.allocate(|space, claim| space.allocate_segment(page_file, claim))?;
        if self.store.space().is_sweeping() {
            page_file.write_zeroes(extent.bytes())?;
        }
        self.continue_in(extent);
        Ok(())
    }

    /// Makes the new `segment` the tail of the value log.
    fn continue_in(&mut self, segment: Extent) {
        if let Some(empty) = self.token.appender.begin(segment) {
            self.store.space().take_back(empty);
        }
    }

    /// Appends a value to the tail, or to a new value segment.
    #[inline]
    pub(crate) fn append(&mut self, value: &[u8]) -> Result<ValuePlace> {
        if !self.token.appender.has_room(value.len()) {
            self.begin_segment()?;
        }
        Ok(self.token.appender.push(value))
    }

    /// Writes the appended values to the file.
    pub(crate) fn flush(&mut self) -> Result<()> {
        let page_file = self.store.page_file();
        let write_at = |offset, bytes: &[u8]| page_file.write_values(offset, bytes);
        self.token.appender.flush(write_at)
    }

    fn write_run(&self, extent: Extent, value: &[u8], is_intact: bool) -> Result<Place> {
        self.page_file()
            .write_run(&self.token, extent.page, value, is_intact)?;
        Ok(Place::Run(OverflowRef {
            page: extent.page,
            birth: self.birth(),
            length: value.len() as u32,
        }))
    }

    /// Frees the out-of-line storage of a value that was replaced or removed, without reading it.
    pub(crate) fn free_value(&mut self, place: Place) -> Result<()> {
        let extent = place.pages();
        if extent.page.0 < META_PAGES || !self.page_file().contains(extent) {
            let what = "is referred to as a value, but does not exist in the file";
            return Err(self.view().damaged(extent.page, what));
        }
        match place {
            Place::Segment(position) => {
                if let Some(empty) = self.token.appender.remove(position) {
                    self.store.space().take_back(empty);
                }
            }
            Place::Run(run) if run.birth == self.birth() => self.store.space().take_back(extent),
            Place::Run(run) => self.free_later(extent, run.birth),
        }
        Ok(())
    }

    /// Returns whether the value at `place` would find room before page `cut`. Does not read it.
    pub(crate) fn can_move_before(&self, place: Place, cut: PageNumber) -> bool {
        match place {
            Place::Run(run) => self.store.space().has_run_before(run.pages(), cut),
            Place::Segment(position) => {
                self.token.appender.has_room_before(position.len(), cut)
                    || self.store.space().has_group_before(cut)
            }
        }
    }

    /// Copies the bytes of `old` to a new place, before page `cut` if `cut` is set. Returns `None` if
    /// there is no room before the cut. Damage is noted in the damage log, and moves along.
    pub(crate) fn move_value(
        &mut self,
        old: &LongValue<'_>,
        cut: Option<PageNumber>,
        copy: &mut Vec<u8>,
    ) -> Result<Option<Place>> {
        let page_file = self.page_file();
        let view = page_file.working(&self.token);
        let Ok(bytes) = view.unverified(old.place) else {
            return Ok(None);
        };
        let is_intact = view.outside(old).is_ok();
        let new = if let Place::Run(run) = old.place {
            let limit = cut.unwrap_or(PageNumber(page_file.end()));
            let Some(extent) = self.space()?.allocate_below(run.pages(), limit)? else {
                return Ok(None);
            };
            self.write_run(extent, bytes, is_intact)?
        } else {
            bytes.clone_into(copy);
            let needs_suffix = old.checksum.is_none();
            let Some(new) = self.append_moved(copy, needs_suffix, is_intact, cut)? else {
                return Ok(None);
            };
            Place::Segment(new)
        };
        self.free_value(old.place)?;
        Ok(Some(new))
    }

    /// Appends a moving value to a segment that ends before `cut`, if there is room.
    fn append_moved(
        &mut self,
        bytes: &mut Vec<u8>,
        needs_suffix: bool,
        is_intact: bool,
        cut: Option<PageNumber>,
    ) -> Result<Option<ValuePlace>> {
        if needs_suffix {
            let checksum = checksum_of(bytes) ^ u32::from(!is_intact);
            bytes.extend_from_slice(&checksum.to_le_bytes());
        }
        if let Some(cut) = cut
            && !self.token.appender.has_room_before(bytes.len(), cut)
        {
            let Some(extent) = self.space()?.allocate_segment_below(cut)? else {
                return Ok(None);
            };
            self.flush()?;
            self.continue_in(extent);
        }
        let new = self.append(bytes)?;
        if !is_intact {
            self.token.appender.note_damage();
        }
        Ok(Some(if needs_suffix { new.with_suffix() } else { new }))
    }

    /// Whether a checkpoint may hold pages of this birth (creating state).
    pub(crate) fn is_checkpointed(&self, birth: StateNumber) -> bool {
        birth <= self.store.checkpoint_begun()
    }

    /// Returns the store state of the last durable checkpoint when this batch began.
    pub(crate) fn durable(&self) -> StateNumber {
        self.durable
    }

    /// Returns whether a reader pins a state that is older than state `birth`.
    pub(crate) fn has_reader_before(&self, birth: StateNumber) -> bool {
        self.oldest_pinned < birth
    }

    /// Publishes `state`, whose values are flushed. Returns false, and changes nothing, if leaves
    /// with pending in-place updates may have been sealed since the batch began.
    pub(crate) fn publish(&mut self, state: StoreState, is_logged: bool) -> bool {
        let page_file = self.page_file();
        let store = |updates: &Updates| {
            for (leaf, _) in updates.leaves() {
                page_file.store_updates(updates, leaf, leaf);
            }
        };
        // A checkpoint reads the state and the allocator under the same lock, so that they always
        // match.
        let mut space = self.store.space();
        let in_place = self.token.updates.count();
        if !self
            .store
            .published()
            .publish(state, &mut self.token.updates, self.sealed, store)
        {
            return false;
        }
        self.leftovers
            .unused
            .extend(self.pool.drain(..).map(Extent::one));
        let leftovers = std::mem::take(&mut self.leftovers);
        let before = space.unwritten_pages();
        space.publish(state.number, leftovers, &self.token.appender);
        let added = space.unwritten_pages().saturating_sub(before);
        space.count_batch(added, self.claim, is_logged);
        space.count_values(self.claim, self.token.appender.bytes, in_place);
        true
    }
}
