//! The pages that the open batch reads, creates, copies and frees.
//!
//! Invariant: all pages above a page that this batch made were made by this batch too. To know
//! that a whole path may be changed in place, it is enough to check the leaf.

use super::leaf::{LongValue, OverflowRef, is_long};
use super::meta::META_PAGES;
use super::page::{Kind, Page};
use super::page_file::{BatchToken, PageFile, View, run_pages};
use super::path::PathStep;
use super::space::{Extent, Freed, Leftovers};
use super::state::Root;
use super::store::Store;
use crate::backend::{BackendError, Result};

/// Pages allocated from the store's free space at a time.
const POOL_PAGES: usize = 32;

#[derive(Debug)]
pub(super) struct BatchPages<'b> {
    store: &'b Store,
    token: BatchToken,
    /// Allocated pages that are not in use. The next one to use is the last.
    pool: Vec<u64>,
    leftovers: Leftovers,
    /// Whether this batch or a recent one needed pages that were not in memory. Only then is it
    /// worth asking the kernel which pages are.
    is_cold: bool,
}

impl<'b> BatchPages<'b> {
    pub(super) fn new(store: &'b Store, birth: u64) -> Self {
        Self {
            store,
            token: BatchToken::new(birth),
            pool: Vec::new(),
            leftovers: Leftovers::default(),
            is_cold: store.was_cold_before(birth),
        }
    }

    fn page_file(&self) -> &'b PageFile {
        self.store.page_file()
    }

    /// Returns the number of the state that the batch makes.
    pub(super) fn birth(&self) -> u64 {
        self.token.birth()
    }

    pub(super) fn view(&self) -> View<'_> {
        self.page_file().working(&self.token)
    }

    pub(super) fn page(&self, number: u64) -> Result<&Page> {
        self.view().page(number)
    }

    /// Notes that not all of the store is in memory.
    pub(super) fn set_cold(&mut self) {
        self.is_cold = true;
        self.store.set_cold(self.birth());
    }

    /// Makes this batch ask the kernel which pages are in memory.
    pub(super) fn expect_absent(&mut self) {
        self.is_cold = true;
    }

    pub(super) fn is_cold(&self) -> bool {
        self.is_cold
    }

    /// Whether reading the page would wait for the disk. Says no without asking the kernel
    /// while the store seems to be in memory.
    pub(super) fn is_absent(&self, number: u64) -> bool {
        self.is_cold && !self.view().is_resident(number)
    }

    /// Returns a page that this batch made, to be changed.
    pub(super) fn page_mut(&mut self, number: u64) -> &mut Page {
        self.store.page_file().page_mut(&mut self.token, number)
    }

    fn take(&mut self) -> Result<u64> {
        self.fill_pool()?;
        let page = self.pool.pop().ok_or_else(|| BackendError::Other {
            engine: super::NAME,
            message: "no free page was found".to_owned(),
        })?;
        if self.is_cold {
            self.page_file().zero_if_absent(page)?;
        }
        Ok(page)
    }

    fn fill_pool(&mut self) -> Result<()> {
        if !self.pool.is_empty() {
            return Ok(());
        }
        self.page_file().check_room()?;
        let mut space = self.store.space();
        // Checked under the lock, because the pages that a failed checkpoint frees must not be
        // reused.
        self.store.check_writable()?;
        for taken in 0..POOL_PAGES {
            match space.allocate_for_batch(self.store.page_file(), 1) {
                Ok(extent) => self.pool.push(extent.page),
                // If the disk is full, a few pages are better than none.
                Err(error) if taken > 0 && error.is_no_space() => break,
                Err(error) => return Err(error),
            }
        }
        self.pool.reverse();
        Ok(())
    }

    /// Whether the next page to use lies before `cut`. Does not grow the file.
    pub(super) fn has_room_before(&mut self, cut: u64) -> Result<bool> {
        if self.pool.is_empty() && !self.store.space().has_free_before(cut) {
            return Ok(false);
        }
        self.fill_pool()?;
        Ok(self.pool.last().is_some_and(|page| *page < cut))
    }

    /// Creates an empty page and returns its number.
    pub(super) fn create(&mut self, kind: Kind, level: u8) -> Result<u64> {
        let number = self.take()?;
        self.page_file()
            .adopt(&mut self.token, number)
            .format(kind, level);
        Ok(number)
    }

    /// Returns the page itself if this batch made it, or else a copy.
    pub(super) fn writable(&mut self, number: u64) -> Result<u64> {
        let birth = self.page(number)?.birth();
        if birth == self.birth() {
            return Ok(number);
        }
        let copy = self.take()?;
        self.page_file().copy(&mut self.token, number, copy);
        self.free_later(Extent::one(number), birth);
        Ok(copy)
    }

    /// Copies the pages of a path that earlier batches made, from the root down.
    pub(super) fn make_path_writable(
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
                    None => root.page = page,
                }
                step.page = page;
            }
            parent = Some(*step);
        }
        Ok(())
    }

    /// Returns the page itself if this batch made it, or else a new page in its place, without
    /// the content. For a page that is about to be rewritten.
    pub(super) fn replacement_for(&mut self, number: u64) -> Result<u64> {
        let birth = self.page(number)?.birth();
        if birth == self.birth() {
            return Ok(number);
        }
        let new = self.take()?;
        self.page_file().adopt(&mut self.token, new);
        self.free_later(Extent::one(number), birth);
        Ok(new)
    }

    /// Frees a page of a tree that nothing refers to any more.
    pub(super) fn free(&mut self, number: u64) -> Result<()> {
        let birth = self.page(number)?.birth();
        self.free_without_reading(number, birth);
        Ok(())
    }

    /// Frees a page without reading it. `birth` may be lower than its real one.
    pub(super) fn free_without_reading(&mut self, number: u64, birth: u64) {
        if birth == self.birth() {
            self.pool.push(number);
        } else {
            self.free_later(Extent::one(number), birth);
        }
    }

    fn free_later(&mut self, extent: Extent, birth: u64) {
        debug_assert!(birth < self.birth(), "{extent:?} is of this batch");
        self.leftovers.freed.push(Freed { extent, birth });
    }

    /// Returns the payload of `value` for a leaf. A long value is written to a run, and `long`
    /// receives the reference to it.
    ///
    /// Inlined for a reason that was measured (`papers/memory-latency.md`): a short value's
    /// pointer and length stay in registers. In memory, reading them back would wait for all
    /// stores before, such as those that copied the leaf.
    #[inline(always)]
    pub(super) fn payload<'p>(
        &mut self,
        key: &[u8],
        value: &'p [u8],
        long: &'p mut Vec<u8>,
    ) -> Result<&'p [u8]> {
        if !is_long(key, value) {
            return Ok(value);
        }
        *long = LongValue::payload_of(self.create_run(value)?, value);
        Ok(long)
    }

    fn create_run(&mut self, value: &[u8]) -> Result<OverflowRef> {
        let page_file = self.page_file();
        let pages = run_pages(value.len());
        let extent = {
            let mut space = self.store.space();
            self.store.check_writable()?;
            space.allocate_for_batch(page_file, pages)?
        };
        page_file.write_run(&self.token, extent.page, value)?;
        Ok(OverflowRef {
            page: extent.page,
            birth: self.birth(),
            length: value.len() as u32,
        })
    }

    /// Frees the run of a value that was replaced or removed, without reading it.
    pub(super) fn free_run(&mut self, run: OverflowRef) -> Result<()> {
        if run.page < META_PAGES || run.end() > self.page_file().end() {
            let what = "is referred to as a run, but does not exist in the file";
            return Err(self.view().damaged(run.page, what));
        }
        let extent = Extent {
            page: run.page,
            pages: run.pages(),
        };
        if run.birth == self.birth() {
            self.leftovers.unused.push(extent);
        } else {
            self.free_later(extent, run.birth);
        }
        Ok(())
    }

    /// Moves a run that reaches beyond page `cut` before it. Returns `None` if it lies before
    /// `cut` already, or if there is no room.
    pub(super) fn move_run(&mut self, old: OverflowRef, cut: u64) -> Result<Option<OverflowRef>> {
        if old.end() <= cut {
            return Ok(None);
        }
        let new = {
            let mut space = self.store.space();
            self.store.check_writable()?;
            space.allocate_below(old.pages(), cut)
        };
        let Some(new) = new else {
            return Ok(None);
        };
        let page_file = self.page_file();
        let value = page_file.working(&self.token).run_value(old)?;
        page_file.write_run(&self.token, new.page, value)?;
        self.free_run(old)?;
        Ok(Some(OverflowRef {
            page: new.page,
            birth: self.birth(),
            ..old
        }))
    }

    /// Whether a checkpoint may hold pages of this birth.
    pub(super) fn is_checkpointed(&self, birth: u64) -> bool {
        birth <= self.store.checkpoint_begun()
    }

    /// Returns what the batch freed and did not use, for
    /// [`Space::publish`](super::space::Space::publish).
    pub(super) fn take_leftovers(&mut self) -> Leftovers {
        let unused = self.pool.drain(..).map(Extent::one);
        self.leftovers.unused.extend(unused);
        std::mem::take(&mut self.leftovers)
    }
}
