//! Verifies the entries that format versions 2 to 4 wrote, which have no checksum of their own. A
//! vacuum of all free space gives them one.
//!
//! Each read verifies the smallest unit that has a checksum:
//!
//! | bytes | unit |
//! |---|---|
//! | in a leaf | the leaf. A copy of a leaf has no checksum until the next checkpoint |
//! | in an overflow run | the run |
//! | in a value segment with a [`Trailer`] | the pages of the value |
//! | in another value segment | the segment |
//! | in a value segment to which this format has moved them | the value: see [`ValuePlace::with_suffix`] |
//!
//! Invariant: no value without a checksum is appended. So the table of segments, as it was when the
//! store was opened, describes all those without a suffix.

use super::page_file::PageFile;
use super::view::StateView;
use crate::backend::Result;
use crate::btree::page::{
    CHECKSUM_BYTES, OverflowRef, PageDamage, Place, SEGMENT_PAGES, TreePage, ValuePlace,
    checksum_of,
};
use crate::btree::value_log::{Segment, Trailer};

impl<'v> StateView<'v> {
    /// Fails if a leaf has entries without a checksum, and does not match its own.
    #[inline]
    pub(crate) fn verify_old_leaf(&self, leaf: &TreePage) -> Result<()> {
        if leaf.is_current() || !leaf.contradicts_its_checksum() {
            return Ok(());
        }
        Err(self.damaged(leaf.number(), PageDamage::Changed))
    }

    /// Returns the bytes at `place`, for which the leaf has no checksum. Fails if they are damaged.
    #[cold]
    pub(super) fn old_bytes(&self, place: Place) -> Result<&'v [u8]> {
        let bytes = self.unverified(place)?;
        match place {
            Place::Run(run) => self.run(run).map(drop)?,
            Place::Segment(position) if position.has_suffix() => {
                let suffix = &self.stored_at(position)?[bytes.len()..];
                let expected: [u8; CHECKSUM_BYTES] = checksum_of(bytes).to_le_bytes();
                if suffix != expected {
                    return Err(self.damaged_value(place));
                }
            }
            Place::Segment(position) => self.page_file.verify_old_value(position)?,
        }
        Ok(bytes)
    }

    /// Returns the first page of an overflow run. Fails unless the run matches the checksum there.
    pub(crate) fn run(&self, run: OverflowRef) -> Result<&'v TreePage> {
        let first = self.page_file.check(run.page, true);
        let first = first.and_then(|first| run.check_start(first).map(|()| first));
        first.map_err(|what| self.damaged(run.page, what))
    }
}

impl PageFile {
    /// Fails only if the whole segment is damaged, so a damaged trailer alone is not an error.
    fn verify_old_value(&self, position: ValuePlace) -> Result<()> {
        let index = position.segment();
        let segment = self.opened_segments.get(index).copied().unwrap_or_default();
        if position.end() > segment.length.into() {
            return Err(self.damaged(position.pages().page, PageDamage::NoSegment));
        }
        if self.matches_trailer(position, segment)? {
            return Ok(());
        }
        self.check_segment(index, segment)
    }

    /// Returns whether the trailer of `segment` proves the pages of a value intact.
    fn matches_trailer(&self, position: ValuePlace, segment: Segment) -> Result<bool> {
        let Some(trailer) = self.trailer(position.segment(), segment)? else {
            return Ok(false);
        };
        let content = self.content(position.segment(), segment)?;
        let mut pages = position.pages().iter();
        Ok(pages.all(|page| trailer.matches(content, (page.0 % SEGMENT_PAGES) as usize)))
    }

    /// Returns the trailer of a segment, if it has one. The caller makes sure that the segment does not grow.
    fn trailer(&self, index: usize, segment: Segment) -> Result<Option<Trailer>> {
        let Some(place) = segment.trailer_place(index) else {
            return Ok(None);
        };
        let bytes = self.values(place.offset(), place.len())?;
        let trailer = Trailer::decode(bytes, segment.length.into());
        Ok((trailer.crc() == segment.crc).then_some(trailer))
    }

    /// Returns the length of a segment's trailer, or 0 if it has none. The caller holds the writer's lock.
    pub(crate) fn trailer_bytes(&self, index: usize, segment: Segment) -> Result<u64> {
        let trailer = self.trailer(index, segment)?;
        Ok(trailer.map_or(0, |_| Trailer::bytes_for(segment.length.into()) as u64))
    }
}
