//! Verifies values before their first use: by their pages if the segment has a [`Trailer`], and
//! otherwise by the whole segment.
//!
//! Invariants:
//! - All 16 pages of a segment are marked as verified when the segment is begun, or verified as a
//!   whole. So an unmarked page belongs to a segment that is unchanged since the store was opened,
//!   or that is marked as corrupt.
//! - Of a segment that is marked as corrupt, only the pages that match its trailer are verified.
//! - Damage is reported only if the checksum of the whole segment is wrong. A damaged trailer alone
//!   is not an error.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use super::page_bits::PageBits;
use super::page_file::PageFile;
use crate::backend::Result;
use crate::btree::page::{Extent, PAGE_BYTES, SEGMENT_BYTES, SEGMENT_PAGES, ValuePlace, extent_of};
use crate::btree::value_log::{Segment, Trailer};
use crate::threads::lock;
use crate::tuning::MAX_MISSING_TRAILERS;

/// Tracks which values in the value log have had their checksums verified.
#[derive(Debug)]
pub(super) struct ValueChecks {
    /// One bit per value-log page, set if the page needs no further checksum verification. Tree pages have
    /// their own bitmap, so that a corrupt reference never makes values pass for a verified tree page.
    pub(super) verified: PageBits,
    /// Whether the first read of a value verifies its whole value-log segment instead of only its
    /// pages. Verifying whole segments is cheaper if most pages will be read.
    is_dense: AtomicBool,
    /// Number of consecutive reads of full value-log segments that found no valid trailer of per-page
    /// checksums.
    missing_trailers: AtomicU32,
}

impl ValueChecks {
    pub(super) fn new(pages: u64) -> Self {
        Self {
            verified: PageBits::new(pages),
            is_dense: AtomicBool::new(false),
            missing_trailers: AtomicU32::new(0),
        }
    }
}

impl PageFile {
    /// Sets whether the first read of a value verifies its whole segment.
    pub(crate) fn set_dense(&self, is_dense: bool) {
        self.checks.is_dense.store(is_dense, Relaxed);
    }

    fn opened_segment(&self, index: usize) -> Segment {
        self.opened_segments.get(index).copied().unwrap_or_default()
    }

    /// Returns the pages that a read of a value needs, and those of the checksum trailer if it
    /// needs that too. `is_moved` means that the caller verifies the whole segment.
    pub(super) fn pages_to_verify(
        &self,
        position: ValuePlace,
        is_moved: bool,
    ) -> (Extent, Option<Extent>) {
        let index = position.segment();
        let segment = self.opened_segment(index);
        let whole = extent_of(index);
        let needed = if is_moved { whole } else { position.pages() };
        if self.checks.verified.contains(needed) || !segment.exists() {
            return (position.pages(), None);
        }
        let needs_whole = is_moved
            || self.checks.is_dense.load(Relaxed)
            || self.checks.missing_trailers.load(Relaxed) > MAX_MISSING_TRAILERS;
        match segment.trailer_place(index) {
            Some(trailer) if !needs_whole => (position.pages(), Some(trailer.pages())),
            _ => {
                let pages = u64::from(segment.length).div_ceil(PAGE_BYTES as u64);
                (Extent { pages, ..whole }, None)
            }
        }
    }

    /// Verifies a value before its first use.
    #[inline]
    pub(super) fn verify_value_once(&self, position: ValuePlace) -> Result<()> {
        if self.checks.verified.contains(position.pages()) {
            return Ok(());
        }
        self.verify_value(position)
    }

    #[cold]
    fn verify_value(&self, position: ValuePlace) -> Result<()> {
        let index = position.segment();
        self.check_condemned(extent_of(index).page)?;
        let is_dense = self.checks.is_dense.load(Relaxed);
        if is_dense && self.verify_segment_once(index).is_ok() || self.verify_pages(position)? {
            return Ok(());
        }
        self.verify_segment_once(index)
    }

    /// Returns whether a checksum trailer proves the pages of a value intact.
    fn verify_pages(&self, position: ValuePlace) -> Result<bool> {
        let index = position.segment();
        let segment = self.opened_segment(index);
        let Some(place) = segment.trailer_place(index) else {
            return Ok(false);
        };
        let content = self.content(index, segment)?;
        let pages = position.pages();
        // The disk reads the value's pages while this thread waits for the checksum trailer.
        let map = self.map.load();
        map.will_need(position.offset() as usize, position.len());
        let trailer = Trailer::decode(self.values(place.offset(), place.len())?, content.len());
        if trailer.crc() != segment.crc {
            self.checks.missing_trailers.fetch_add(1, Relaxed);
            return Ok(false);
        }
        self.checks.missing_trailers.store(0, Relaxed);
        let is_intact = pages.iter().all(|page| {
            self.checks.verified.contains(Extent::one(page))
                || trailer.matches(content, (page.0 % SEGMENT_PAGES) as usize)
        });
        if is_intact {
            self.checks.verified.insert(pages);
        }
        Ok(is_intact)
    }

    /// Verifies a whole value segment, unless all its pages are verified.
    fn verify_segment_once(&self, index: usize) -> Result<()> {
        let extent = extent_of(index);
        if !self.checks.verified.contains(extent) {
            self.check_condemned(extent.page)?;
            self.check_segment(index, self.opened_segment(index))?;
            self.checks.verified.insert(extent);
        }
        Ok(())
    }

    /// Returns whether a value segment is fit for more values, which would share its checksum. Once
    /// damage is known or suspected anywhere, the segment is verified on each call: a check stops at
    /// its first finding, and a layer above cannot name the page.
    pub(crate) fn may_append(&self, index: usize, segment: Segment, is_suspect: bool) -> bool {
        if self.verify_segment_once(index).is_err() {
            return false;
        }
        let damage = self.damage_log();
        if damage.is_empty() && !is_suspect {
            return true;
        }
        !damage.has(extent_of(index).page.0) && self.check_segment(index, segment).is_ok()
    }

    /// Verifies a value segment before its values are relocated. Returns false if the segment was
    /// verified as a whole earlier, and fails its checksum now. Returns true for any other
    /// corruption. The values of the intact pages can still be relocated.
    pub(crate) fn verify_segment_again(&self, index: usize, segment: Segment) -> bool {
        if self.checks.verified.contains(extent_of(index)) {
            return self.check_segment(index, segment).is_ok();
        }
        if self.verify_segment_once(index).is_err() {
            self.condemn_segment(index, segment, None);
        }
        true
    }

    /// Fails if a value segment of a pinned state does not match its checksum. If reads have trusted
    /// the whole segment so far, its damaged pages fail from now on.
    pub(crate) fn check_segment(&self, index: usize, segment: Segment) -> Result<()> {
        let first = extent_of(index).page;
        let bytes = self.content(index, segment)?;
        let map = self.map.load();
        map.will_need(first.offset() as usize, bytes.len());
        segment.check(bytes).map_err(|what| {
            if self.checks.verified.contains(extent_of(index)) {
                self.condemn_segment(index, segment, None);
            }
            self.damaged(first, what)
        })
    }

    /// Marks a value segment as corrupt. A page stays readable if it matches the trailer, both in memory
    /// and in the bytes that were read `on_disk`, and no earlier call has rejected it.
    pub(crate) fn condemn_segment(&self, index: usize, segment: Segment, on_disk: Option<&[u8]>) {
        let extent = extent_of(index);
        let proof = (self.stored_trailer(index, segment)).zip(self.content(index, segment).ok());
        let mut condemned = lock(&self.condemned);
        let is_first = condemned.insert(extent.page);
        for (number, page) in extent.iter().map(Extent::one).enumerate() {
            let matches = proof.is_some_and(|(trailer, content)| {
                trailer.matches(content, number)
                    && on_disk.is_none_or(|bytes| trailer.matches(bytes, number))
            });
            if !matches {
                self.checks.verified.remove(page);
            } else if is_first {
                self.checks.verified.insert(page);
            }
        }
    }

    /// Reads the trailer of a segment, if it has a valid one. Avoids the map, because a batch may
    /// still append to the segment.
    fn stored_trailer(&self, index: usize, segment: Segment) -> Option<Trailer> {
        let place = segment.trailer_place(index)?;
        let mut bytes = vec![0; place.len()];
        self.file().read_at(&mut bytes, place.offset()).ok()?;
        Some(Trailer::decode(&bytes, segment.length.into())).filter(|it| it.crc() == segment.crc)
    }

    /// Computes the checksum trailer of a value segment from its bytes. Returns `None` if they are
    /// damaged.
    pub(crate) fn compute_trailer(&self, index: usize, segment: Segment) -> Option<Trailer> {
        let mut trailer = Trailer::default();
        trailer.append(self.content(index, segment).ok()?);
        (trailer.crc() == segment.crc).then_some(trailer)
    }

    fn content(&self, index: usize, segment: Segment) -> Result<&[u8]> {
        self.values(index as u64 * SEGMENT_BYTES, segment.length.into())
    }
}
