//! Reads the pages of one state.
#![allow(unsafe_code)] // the invariants of `page_file.rs` guard the pages

use std::fmt::Display;

use super::misses::Misses;
use super::page_file::{BatchToken, PageFile};
use super::published_states::PublishedState;
use crate::backend::{BackendError, Result};
use crate::btree::page::{Extent, MAX_DEPTH, PAGE_BYTES, PageNumber, TreePage};

/// Read access to the pages of one store state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StateView<'v> {
    pub(super) page_file: &'v PageFile,
    pub(super) reader: ViewSource<'v>,
}

/// The snapshot or write batch that a view reads for. It supplies the value positions and the
/// buffered values that differ from the file's current content.
#[derive(Debug, Clone, Copy)]
pub(super) enum ViewSource<'v> {
    Snapshot(&'v PublishedState),
    Batch(&'v BatchToken),
}

impl<'v> StateView<'v> {
    /// Returns the address of a page, which need not exist, for [`cache_hints`](super::cache_hints).
    #[inline]
    pub(crate) fn hint_address(&self, number: PageNumber) -> *const u8 {
        self.page_file.address(number).cast()
    }

    /// Whether the page is in memory, so that reading it does not wait for the disk.
    pub(crate) fn is_resident(&self, number: PageNumber) -> bool {
        self.page_file.is_resident(number)
    }

    pub(crate) fn misses(&self) -> &'v Misses {
        &self.page_file.misses
    }

    /// Returns whether any of these pages is not in memory.
    pub(crate) fn lacks(&self, extent: Extent) -> bool {
        let is_miss = self.page_file.contains(extent) && self.page_file.absent_bytes(extent) > 0;
        self.misses().note(is_miss);
        is_miss
    }

    /// Asks the kernel to read `pages` pages from `number` on.
    pub(crate) fn will_need(&self, number: PageNumber, pages: u64) {
        let pages = pages.min(self.page_file.end().saturating_sub(number.0));
        if pages > 0 {
            let map = self.page_file.map.load();
            map.will_need(number.offset() as usize, pages as usize * PAGE_BYTES);
        }
    }

    /// Returns a page of a tree or of the free map. Fails if it is damaged. The page may be
    /// verified again at each call.
    pub(crate) fn any_page(&self, number: PageNumber) -> Result<&'v TreePage> {
        if self.page_file.is_verified(number) {
            return self.page(number);
        }
        self.page_file.checked(number)
    }

    /// Returns a page of a tree. Fails if it is damaged.
    #[inline]
    pub(crate) fn page(&self, number: PageNumber) -> Result<&'v TreePage> {
        if !self.page_file.is_verified(number) {
            self.page_file.verify(number)?;
        }
        // SAFETY: verified pages are inside the file, and the pages of the viewed state do not
        // change while `'v` holds its pin or its token.
        let page = unsafe { &*self.page_file.address(number) };
        if page.is_blank() {
            return self.page_after_change(number);
        }
        Ok(page)
    }

    #[cold]
    pub(crate) fn too_deep(&self, page: PageNumber) -> BackendError {
        let what = format!("lies more than {} levels deep", MAX_DEPTH);
        self.page_file.damaged(page, what)
    }

    /// Returns an error that names the page, and adds the page to the list of corrupt pages.
    #[cold]
    pub(crate) fn damaged(&self, page: PageNumber, what: impl Display) -> BackendError {
        self.page_file.damaged(page, what)
    }
}
