//! Reads the values of one state.
//!
//! Invariant: each read verifies the bytes that it returns, however often they were read before.
//! `page/entry.rs` defines the checksums.

use std::borrow::Cow;

use super::view::{StateView, ViewSource};
use crate::backend::{BackendError, Peek, Result};
use crate::btree::page::{
    CheckedPlace, HEADER_BYTES, LeafEntry, LongValue, PageDamage, Place, TreePage, Value,
    ValuePlace, cell_checksum, checksum_of, extent_of,
};
use crate::mutations::{Mutation, is_on};

impl<'v> StateView<'v> {
    /// Returns the entry that a slot of a leaf has in this state.
    #[inline(always)]
    pub(crate) fn entry(&self, leaf: &'v TreePage, slot: usize) -> LeafEntry<'v> {
        let mut entry = leaf.entry(slot);
        if let Some(seen) = entry.checked_place() {
            let own = match self.reader {
                ViewSource::Snapshot(state) => state.position(leaf.number(), slot, seen),
                ViewSource::Batch(token) => {
                    let update = token.updates.find(leaf.number(), slot);
                    update.map_or(seen, |update| update.new)
                }
            };
            entry.value = Value::Separated(own.place);
            entry.checksum = Some(own.checksum);
        }
        entry
    }

    /// Returns the value that a slot of a leaf has in this state, without verifying it.
    #[inline]
    pub(crate) fn value(&self, leaf: &'v TreePage, slot: usize) -> Value<'v> {
        self.entry(leaf, slot).value
    }

    /// Returns the value of `key` in two parts: the bytes that only the leaf has before those outside
    /// it, and all others. Fails if they are damaged. The caller has called
    /// [`StateView::verify_old_leaf`].
    #[inline(always)]
    pub(crate) fn parts(&self, key: &[u8], entry: &LeafEntry<'v>) -> Result<(&'v [u8], &'v [u8])> {
        self.verify_cell(key, entry)?;
        Ok(match (&entry.value, entry.checksum) {
            (Value::Inline(bytes), _) => (&[], bytes),
            (&Value::Separated(place), Some(checksum)) => {
                let checked = CheckedPlace { place, checksum };
                (&[], self.separated(key, checked, entry.leaf)?)
            }
            (Value::Separated(place), None) => (&[], self.old_bytes(Place::Segment(*place))?),
            (Value::Long(long), _) => (long.before(), self.outside(long)?),
        })
    }

    /// Like [`StateView::parts`], but joins the parts. Copies only if there are two.
    #[inline]
    pub(crate) fn whole(&self, key: &[u8], entry: &LeafEntry<'v>) -> Result<Cow<'v, [u8]>> {
        Ok(match self.parts(key, entry)? {
            ([], all) => Cow::Borrowed(all),
            (before, rest) => Cow::Owned([before, rest].concat()),
        })
    }

    /// Like [`StateView::whole`], but returns only the beginning of a value if the leaf holds it.
    /// The rest is then neither read nor verified.
    #[inline]
    pub(crate) fn peek(&self, key: &[u8], entry: &LeafEntry<'v>) -> Result<Peek<'v>> {
        let Value::Long(long) = &entry.value else {
            return Ok(Peek::whole(self.parts(key, entry)?.1));
        };
        self.verify_cell(key, entry)?;
        Ok(Peek {
            bytes: Cow::Borrowed(long.beginning),
            length: long.len(),
        })
    }

    /// Appends the value of `key` to `buffer`, even if it is damaged. Returns whether it is intact.
    pub(crate) fn copy_value(
        &self,
        key: &[u8],
        entry: &LeafEntry<'v>,
        buffer: &mut Vec<u8>,
    ) -> Result<bool> {
        let verified = self.parts(key, entry);
        let is_intact = verified.is_ok();
        let (before, rest) = match (verified, entry.value.outside()) {
            (Ok(parts), _) => parts,
            (Err(_), Some(long)) => (long.before(), self.unverified(long.place)?),
            (Err(_), None) => (&[][..], entry.value.inline().unwrap_or_default()),
        };
        buffer.extend_from_slice(before);
        buffer.extend_from_slice(rest);
        Ok(is_intact)
    }

    /// Fails if the part of an entry that lies in its leaf is damaged.
    #[inline]
    pub(crate) fn verify_cell(&self, key: &[u8], entry: &LeafEntry<'_>) -> Result<()> {
        if entry.is_damaged(key) {
            let what = PageDamage::Entry { slot: entry.slot };
            return Err(self.damaged(entry.leaf.number(), what));
        }
        Ok(())
    }

    #[inline(always)]
    fn separated(&self, key: &[u8], at: CheckedPlace, leaf: &TreePage) -> Result<&'v [u8]> {
        let bytes = self.in_segment(at.place)?;
        if cell_checksum(key, bytes) == at.checksum || is_on(Mutation::ReadUnverified) {
            Ok(bytes)
        } else if leaf.contradicts_its_checksum() {
            Err(self.damaged(leaf.number(), PageDamage::Changed))
        } else {
            Err(self.damaged_value(Place::Segment(at.place)))
        }
    }

    /// Returns the bytes of a value that lie outside its leaf. Fails if they are damaged.
    #[inline]
    pub(crate) fn outside(&self, long: &LongValue<'_>) -> Result<&'v [u8]> {
        match self.outside_as_it_is(long) {
            Err(_) if self.page_file.restore(long.place) => self.outside_as_it_is(long),
            bytes => bytes,
        }
    }

    #[inline]
    fn outside_as_it_is(&self, long: &LongValue<'_>) -> Result<&'v [u8]> {
        let Some(checksum) = long.checksum else {
            return self.old_bytes(long.place);
        };
        let bytes = self.unverified(long.place)?;
        if checksum_of(bytes) != checksum && !is_on(Mutation::ReadUnverified) {
            return Err(self.damaged_value(long.place));
        }
        Ok(bytes)
    }

    /// Returns the bytes of a value at `place` as they are. Fails if they lie outside the file.
    #[inline]
    pub(crate) fn unverified(&self, place: Place) -> Result<&'v [u8]> {
        let run = match place {
            Place::Segment(position) => return self.in_segment(position),
            Place::Run(run) => run,
        };
        let pages = place.pages();
        if run.page.0 >= self.page_file.end() || !self.page_file.contains(pages) {
            return Err(self.damaged(run.page, PageDamage::RunBeyondFile));
        }
        if self.page_file.is_first_read(run.page) || self.misses().is_run_worth_a_look(pages.pages)
        {
            // Reads the whole run ahead. Otherwise each uncached page would need its own disk read.
            self.fetch(pages);
        }
        let offset = run.page.offset() + HEADER_BYTES as u64;
        self.page_file.values(offset, place.len())
    }

    #[inline(always)]
    fn in_segment(&self, position: ValuePlace) -> Result<&'v [u8]> {
        Ok(&self.stored_at(position)?[..position.value_len()])
    }

    /// Returns all bytes that a position covers.
    #[inline(always)]
    pub(super) fn stored_at(&self, position: ValuePlace) -> Result<&'v [u8]> {
        if let ViewSource::Batch(token) = self.reader
            && let Some(bytes) = token.appender.buffered(position)
        {
            return Ok(bytes);
        }
        if self.page_file.is_dense() {
            self.fetch_segment_once(position.segment());
        }
        self.page_file.values(position.offset(), position.len())
    }

    /// Returns the error for a value that contradicts its checksum. It names the first page of the
    /// value's segment or run, as the scrub does.
    #[cold]
    pub(super) fn damaged_value(&self, place: Place) -> BackendError {
        let (page, offset) = match place {
            Place::Segment(position) => (extent_of(position.segment()).page, position.offset()),
            Place::Run(run) => (run.page, run.page.offset() + HEADER_BYTES as u64),
        };
        let length = place.len();
        self.damaged(page, PageDamage::Value { offset, length })
    }
}
