//! Reads the pages and values of one state.
#![allow(unsafe_code)] // the invariants of `page_file.rs` guard the pages

use std::borrow::Cow;
use std::fmt::Display;

use super::misses::Misses;
use super::page_file::{BatchToken, PageFile};
use super::published_states::PublishedState;
use crate::backend::{BackendError, Result};
use crate::btree::page::{
    Extent, HEADER_BYTES, MAX_DEPTH, OverflowRef, PAGE_BYTES, PageNumber, Place, TreePage, Value,
    ValuePlace,
};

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

    /// Returns the pages that a read of a value needs, and those of a checksum trailer if the read
    /// needs one. `is_moved` means that the value is about to move, which verifies its whole
    /// segment.
    pub(super) fn pages_to_read(&self, place: Place, is_moved: bool) -> (Extent, Option<Extent>) {
        match place {
            Place::Segment(position) => self.page_file.pages_to_verify(position, is_moved),
            Place::Run(_) => (place.pages(), None),
        }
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
        self.page_file.checked(number, false)
    }

    /// Returns a page of a tree. Fails if it is damaged.
    #[inline]
    pub(crate) fn page(&self, number: PageNumber) -> Result<&'v TreePage> {
        if !self.page_file.is_verified(number) {
            self.page_file.verify(number, false)?;
        }
        // SAFETY: verified pages are inside the file, and the pages of the viewed state do not
        // change while `'v` holds its pin or its token.
        Ok(unsafe { &*self.page_file.address(number) })
    }

    /// Returns the value that a slot of a leaf has in this state.
    #[inline]
    pub(crate) fn value(&self, leaf: &'v TreePage, slot: usize) -> Value<'v> {
        match (leaf.value(slot), self.reader) {
            (Value::Separated(seen), ViewSource::Snapshot(state)) => {
                Value::Separated(state.position(leaf.number(), slot, seen))
            }
            (Value::Separated(old), ViewSource::Batch(token)) => {
                let update = token.updates.find(leaf.number(), slot);
                Value::Separated(update.map_or(old, |update| update.new))
            }
            (value, _) => value,
        }
    }

    /// Returns a value in a value segment. Fails if its pages cannot be verified.
    #[inline]
    pub(crate) fn bytes_at(&self, position: ValuePlace) -> Result<&'v [u8]> {
        if let ViewSource::Batch(token) = self.reader
            && let Some(bytes) = token.appender.buffered(position)
        {
            return Ok(bytes);
        }
        self.page_file.verify_value_once(position)?;
        self.page_file.values(position.offset(), position.len())
    }

    /// Returns the first page of an overflow run that the caller is about to read. Fails if the run is
    /// damaged.
    pub(crate) fn run(&self, run: OverflowRef) -> Result<&'v TreePage> {
        let is_verified = self.page_file.is_verified(run.page);
        if !is_verified || self.misses().is_run_worth_a_look(run.pages()) {
            // Reads the whole run ahead. Otherwise each uncached page would need its own disk read.
            self.fetch(Place::Run(run).pages());
        }
        if !is_verified {
            self.page_file.verify(run.page, true)?;
        }
        // SAFETY: as in `page`.
        Ok(unsafe { &*self.page_file.address(run.page) })
    }

    /// Returns the out-of-line bytes of a value, from its value segment or overflow run. Fails if
    /// they are damaged.
    pub(crate) fn bytes(&self, place: Place) -> Result<&'v [u8]> {
        let run = match place {
            Place::Segment(position) => return self.bytes_at(position),
            Place::Run(run) => run,
        };
        let page = self.run(run)?;
        let checked = run.check_start(page);
        checked.map_err(|what| self.page_file.damaged(run.page, what))?;
        Ok(self.run_bytes(run.page, page))
    }

    /// Returns a whole value. Copies it only if it lies partly in the leaf.
    #[inline]
    pub(crate) fn whole(&self, value: Value<'v>) -> Result<Cow<'v, [u8]>> {
        Ok(match value {
            Value::Inline(bytes) => Cow::Borrowed(bytes),
            Value::Separated(position) => Cow::Borrowed(self.bytes_at(position)?),
            Value::Long(long) if long.before().is_empty() => self.bytes(long.place)?.into(),
            Value::Long(long) => [long.before(), self.bytes(long.place)?].concat().into(),
        })
    }

    /// Returns a value whose beginning is in its leaf, without verifying the rest in its segment.
    pub(crate) fn unverified(&self, value: Value<'v>) -> Option<Vec<u8>> {
        let Value::Long(long) = value else {
            return None;
        };
        let Place::Segment(position) = long.place else {
            return None;
        };
        let stored = self.page_file.values(position.offset(), position.len());
        Some([long.beginning, &stored.ok()?[long.copied().len()..]].concat())
    }

    /// Computes the checksum of an overflow run.
    pub(crate) fn run_checksum(&self, overflow: OverflowRef) -> Result<u32> {
        let page = self.run(overflow)?;
        Ok(page.run_checksum(self.run_bytes(overflow.page, page)))
    }

    /// Returns whether an overflow run can be read, and has the checksum that it was written with.
    pub(crate) fn has_its_checksum(&self, run: OverflowRef) -> bool {
        self.run(run).is_ok_and(|first| {
            run.check_start(first).is_ok()
                && first.stored_checksum() == first.run_checksum(self.run_bytes(run.page, first))
        })
    }

    fn run_bytes(&self, number: PageNumber, page: &TreePage) -> &'v [u8] {
        // SAFETY: as in `page`. The run's length was verified or written by this process, so it
        // ends inside the file.
        unsafe {
            let start = self
                .page_file
                .address(number)
                .cast::<u8>()
                .add(HEADER_BYTES);
            std::slice::from_raw_parts(start, page.run_length())
        }
    }

    #[cold]
    pub(crate) fn too_deep(&self, page: PageNumber) -> BackendError {
        let what = format!("lies more than {} levels deep", MAX_DEPTH);
        self.page_file.damaged(page, what)
    }

    /// Returns an error that names the page, and adds the page to the list of corrupt pages.
    pub(crate) fn damaged(&self, page: PageNumber, what: impl Display) -> BackendError {
        self.page_file.damaged(page, what)
    }
}
