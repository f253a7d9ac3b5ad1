//! The erasure that belongs to a vacuum of all free space. When that vacuum has ended, the file has
//! no byte of a value that was removed before it began.
//!
//! | such bytes may lie in | they go when |
//! |---|---|
//! | the unused parts of leaves and branches | a change removes them. A pass rewrites the pages of older formats (`write/upgrade.rs`) |
//! | segments | the garbage collection has emptied each segment that had dead bytes at the start |
//! | the unused ends of segments | the first *sweep* zeroes them |
//! | pages that a reader or the last checkpoint holds | these let go, for which the vacuum waits |
//! | free pages | the second sweep zeroes them |
//!
//! `operations/sweep.rs` takes the steps of the sweeps.
//!
//! Invariants:
//! - A free page that is used again loses all its old bytes. From the first sweep on, that holds for
//!   a new segment too. So a page that is freed after the first sweep needs no erasure, and the vacuum
//!   ends under steady writes.
//! - If any bytes may stay, [`ValueStats::unerased`](crate::backend::ValueStats::unerased) says why.

use std::time::Instant;

use super::{Space, refusal};
use crate::backend::{Result, Unerased};
use crate::btree::file::PageFile;
use crate::btree::page::{Extent, PageNumber, SEGMENT_PAGES, StateNumber};
use crate::btree::value_log::Segments;
use crate::threads;
use crate::tuning::{VACUUM_READER_POLLS, VACUUM_READER_TIMEOUT};

/// The segments that had dead bytes when the vacuum began.
#[derive(Debug)]
pub(super) struct Garbage {
    /// The index and the birth of each segment that is left, in ascending order. Another segment may
    /// get the same index later.
    left: Vec<(usize, StateNumber)>,
    /// Those of them that the last garbage collection was to empty.
    victims: Vec<(usize, StateNumber)>,
}

impl Garbage {
    pub(super) fn of(segments: &Segments) -> Self {
        let is_garbage = |index: &usize| {
            segments.get(*index).has_dead_values() || segments.is_worth_collecting(*index)
        };
        let indexes = (0..segments.table().len()).filter(is_garbage);
        Self {
            left: indexes
                .map(|index| (index, segments.birth(index)))
                .collect(),
            victims: Vec::new(),
        }
    }

    /// Forgets the segments that are gone. Returns whether any are left.
    pub(super) fn is_left(&mut self, segments: &Segments) -> bool {
        self.left.retain(|(index, birth)| {
            segments.get(*index).exists() && segments.birth(*index) == *birth
        });
        !self.left.is_empty()
    }

    /// Starts a garbage collection of as many segments as the disk has room for. Returns false if there
    /// is none to start. Gives up on the victims of a collection that has emptied none of them.
    pub(super) fn collect(&mut self, space: &mut Space, page_file: &PageFile) -> bool {
        self.is_left(&space.segments);
        let victims = std::mem::take(&mut self.victims);
        if victims.iter().all(|it| self.left.binary_search(it).is_ok()) {
            self.left.retain(|it| victims.binary_search(it).is_err());
            let is_damaged = !page_file.damage_log().is_empty();
            space.note_left(
                &victims,
                if is_damaged {
                    Unerased::Damage
                } else {
                    Unerased::NoRoom
                },
            );
        }
        if self.left.is_empty() {
            return false;
        }
        let indexes: Vec<_> = self.left.iter().map(|(index, _)| *index).collect();
        space.start_gc_of(page_file, &indexes);
        let Some(gc) = &space.gc else {
            space.note_left(&self.left, Unerased::NoRoom);
            return false;
        };
        let victims = self
            .left
            .iter()
            .filter(|(index, _)| gc.pass.empties(*index));
        self.victims = victims.copied().collect();
        true
    }
}

/// The last stages of an erasure, in their order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sweep {
    /// The unused ends of the segments from this index on are to be zeroed.
    SegmentEnds(usize),
    Awaiting(Holders),
    /// The free pages from this one on are to be zeroed.
    FreePages(PageNumber),
}

/// The wait for the readers and the checkpoint that hold pages which may have old bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Holders {
    /// The first state that has none of those pages.
    state: StateNumber,
    since: Instant,
    /// The state at the last poll.
    polled: StateNumber,
    /// Number of polls that have followed another without a write between them.
    idle_polls: u32,
}

impl Holders {
    pub(crate) fn of_states_before(state: StateNumber) -> Self {
        Self {
            state,
            since: threads::now(),
            polled: state,
            idle_polls: 0,
        }
    }

    /// Returns whether the wait is over in state `newest`. Asks for a checkpoint if that helps.
    pub(crate) fn poll(&mut self, space: &mut Space, newest: StateNumber) -> bool {
        self.idle_polls += u32::from(newest == self.polled.next());
        self.polled = newest;
        if space.pending.has_checkpoint_before(self.state) {
            space.await_checkpoints(1);
            return false;
        }
        if !space.pending.has_reader_before(self.state) {
            return true;
        }
        let is_over = self.idle_polls > VACUUM_READER_POLLS
            || threads::now() > self.since + VACUUM_READER_TIMEOUT;
        if is_over {
            space.note_unerased(Unerased::Reader);
        }
        is_over
    }
}

impl Space {
    /// Notes that the running vacuum leaves bytes of removed values in the file.
    pub(crate) fn note_unerased(&mut self, reason: Unerased) {
        if self.value_stats.unerased.is_none() {
            tracing::warn!("vacuum: {reason}");
            self.value_stats.unerased = Some(reason);
        }
    }

    fn note_left(&mut self, segments: &[(usize, StateNumber)], reason: Unerased) {
        let mut left = segments.iter().map(|(index, _)| self.segments.get(*index));
        if left.any(|segment| segment.has_dead_values()) {
            self.note_unerased(reason);
        }
    }

    /// Returns about `most` free pages from page `from` on, as extents that lie within one group each.
    /// Fails if a reader holds a free page.
    pub(crate) fn free_extents(&self, from: PageNumber, most: u64) -> Result<Vec<Extent>> {
        let mut held = self.pending.extents_of_readers().flat_map(Extent::iter);
        if let Some(page) = held.find(|page| self.is_free(*page)) {
            return Err(refusal("erase", page));
        }
        let free = from
            .until(PageNumber(self.end))
            .filter(|page| self.is_free(*page));
        let mut extents: Vec<Extent> = Vec::new();
        for page in free.take(most as usize) {
            match extents.last_mut() {
                Some(last) if last.end() == page && !page.0.is_multiple_of(SEGMENT_PAGES) => {
                    last.pages += 1;
                }
                _ => extents.push(Extent::one(page)),
            }
        }
        Ok(extents)
    }

    /// Zeroes those of `pages` that are still free: a checkpoint may have taken some. Fails if the
    /// newest state or the durable checkpoint uses one of them.
    pub(crate) fn zero_free(&self, page_file: &PageFile, pages: Extent) -> Result<()> {
        for page in pages.iter().filter(|page| self.is_free(*page)) {
            page_file.write_zeroes(self.check_unused("erase", Extent::one(page))?.bytes())?;
        }
        Ok(())
    }
}
