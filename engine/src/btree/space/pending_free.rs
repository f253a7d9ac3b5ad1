//! Freed pages that a reader or the last checkpoint may still need.
//!
//! A page that was born in state b and freed by the batch that made state f belongs to the
//! states b to f - 1. It can be reused when no reader holds one of these states, and the last
//! durable checkpoint is not one of them. So a reader that holds an old state keeps only the
//! pages of that state, not the ones made and freed since.
//!
//! Invariants:
//! - The pins are read before the durable state. A reader that pins later pins the newest
//!   state, which does not have the freed pages.
//! - A checkpoint pins its state until that state is the durable one.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

use crate::btree::file::PublishedStates;
use crate::btree::page::{Extent, Freed, SEGMENT_PAGES, StateNumber, extent_of};
use crate::mutations::{Mutation, is_on};
use crate::sync::AtomicU64;

/// The store states whose pages may still be needed.
#[derive(Debug, Clone)]
pub(crate) struct Horizon {
    /// The store states that readers hold, in ascending order.
    pub(crate) pins: Vec<StateNumber>,
    /// The state of the last durable checkpoint. Must be read after the pins, to avoid a race with a
    /// checkpoint.
    pub(crate) durable: StateNumber,
}

impl Horizon {
    /// Reads the current horizon. `durable` holds the state of the last durable checkpoint.
    pub(crate) fn read(readers: &PublishedStates, durable: &AtomicU64) -> Self {
        let early = is_on(Mutation::DurableBeforePins).then(|| durable.load(SeqCst));
        let pins = readers.held();
        let durable = StateNumber(early.unwrap_or_else(|| durable.load(SeqCst)));
        Self { pins, durable }
    }

    /// Returns the oldest pinned state that uses pages born in state `birth` and freed by the batch
    /// of state `number`.
    fn reader_of(&self, birth: StateNumber, number: StateNumber) -> Option<StateNumber> {
        let first = self.pins.partition_point(|state| *state < birth);
        let state = self.pins.get(first).copied();
        state.filter(|state| *state < number)
    }
}

/// Freed pages that cannot be reused yet, grouped by the event that they wait for.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingFree {
    /// Pages freed since the last call of [`PendingFree::release`], each list with the number of
    /// the first store state that does not use them.
    fresh: Vec<(StateNumber, Vec<Freed>)>,
    /// Freed pages that readers still need, keyed by the oldest pinned state that uses them. Each
    /// comes with the number of the first state that does not use it.
    pinned: BTreeMap<StateNumber, Vec<(StateNumber, Freed)>>,
    /// Freed pages that wait for the next checkpoint, keyed by the number of the first store state
    /// that does not use them.
    checkpointed: BTreeMap<StateNumber, Vec<Freed>>,
    held_by_readers: u64,
    held_by_checkpoint: u64,
    segment_pages_held_by_checkpoint: u64,
}

impl PendingFree {
    /// Adds the pages that the batch of state `number` freed.
    pub(crate) fn add(&mut self, number: StateNumber, freed: Vec<Freed>) {
        debug_assert!(
            freed.iter().all(|it| it.birth <= number),
            "a page is freed before its birth"
        );
        debug_assert!(
            self.fresh.last().is_none_or(|(last, _)| *last < number),
            "states are published in order"
        );
        if !freed.is_empty() {
            self.held_by_readers += count(&freed);
            self.fresh.push((number, freed));
        }
    }

    /// Calls `give` with every extent that is no longer needed.
    pub(crate) fn release(&mut self, horizon: &Horizon, mut give: impl FnMut(Extent)) {
        debug_assert!(horizon.pins.is_sorted(), "the searches need sorted pins");
        let is_held = |state: &StateNumber| horizon.pins.binary_search(state).is_ok();
        let released: Vec<_> = self
            .pinned
            .extract_if(.., |state, _| !is_held(state))
            .collect();
        for (number, freed) in released.into_iter().flat_map(|(_, held)| held) {
            self.classify(number, freed, horizon, &mut give);
        }
        for (number, freed) in std::mem::take(&mut self.fresh) {
            for freed in freed {
                self.classify(number, freed, horizon, &mut give);
            }
        }
        let later = self.checkpointed.split_off(&horizon.durable.next());
        for (number, freed) in std::mem::replace(&mut self.checkpointed, later) {
            let is_read = |freed: &Freed| horizon.reader_of(freed.birth, number).is_some();
            debug_assert!(!freed.iter().any(is_read), "a reader pinned an old state");
            self.held_by_checkpoint -= count(&freed);
            self.segment_pages_held_by_checkpoint -= freed.iter().map(segment_pages).sum::<u64>();
            freed.into_iter().for_each(|freed| give(freed.extent));
        }
        debug_assert_eq!(self.held_by_readers == 0, self.pinned.is_empty());
        debug_assert_eq!(self.held_by_checkpoint == 0, self.checkpointed.is_empty());
    }

    /// Decides whether freed pages must wait for a reader or a checkpoint, and otherwise passes
    /// them to `give`. Before this call, the pages count as held by readers.
    fn classify(
        &mut self,
        number: StateNumber,
        freed: Freed,
        horizon: &Horizon,
        give: &mut impl FnMut(Extent),
    ) {
        if let Some(state) = horizon.reader_of(freed.birth, number) {
            let held = self.pinned.entry(state).or_default();
            held.push((number, freed));
            return;
        }
        self.held_by_readers -= freed.extent.pages;
        if freed.birth <= horizon.durable && horizon.durable < number {
            self.held_by_checkpoint += freed.extent.pages;
            self.segment_pages_held_by_checkpoint += segment_pages(&freed);
            self.checkpointed.entry(number).or_default().push(freed);
        } else {
            give(freed.extent);
        }
    }

    /// Returns how many pages wait for readers, including those that no call of
    /// [`PendingFree::release`] has seen yet.
    pub(crate) fn held_by_readers(&self) -> u64 {
        self.held_by_readers
    }

    /// Returns how many pages wait for the next checkpoint.
    pub(crate) fn held_by_checkpoint(&self) -> u64 {
        self.held_by_checkpoint
    }

    pub(crate) fn segment_pages_held_by_checkpoint(&self) -> u64 {
        self.segment_pages_held_by_checkpoint
    }

    /// Returns whether readers may hold pages that only states before `state` have.
    pub(crate) fn has_reader_before(&self, state: StateNumber) -> bool {
        let fresh = self.fresh.iter().map(|(number, _)| number);
        let pinned = self.pinned.range(..state).flat_map(|(_, held)| held);
        fresh
            .chain(pinned.map(|(number, _)| number))
            .any(|number| *number <= state)
    }

    /// Returns whether the last checkpoint holds pages that only states before `state` have.
    pub(crate) fn has_checkpoint_before(&self, state: StateNumber) -> bool {
        self.checkpointed.range(..=state).next().is_some()
    }

    /// Returns the pages that readers may hold.
    pub(crate) fn extents_of_readers(&self) -> impl Iterator<Item = Extent> {
        let fresh = self.fresh.iter().flat_map(|(_, freed)| freed);
        let pinned = self.pinned.values().flatten().map(|(_, freed)| freed);
        fresh.chain(pinned).map(|freed| freed.extent)
    }

    /// Returns all freed pages that cannot be reused yet.
    pub(crate) fn extents(&self) -> impl Iterator<Item = Extent> {
        let checkpointed = self.checkpointed.values().flatten();
        self.extents_of_readers()
            .chain(checkpointed.map(|freed| freed.extent))
    }
}

/// Returns the pages of `freed` if it has the shape of a value segment, and otherwise 0.
fn segment_pages(freed: &Freed) -> u64 {
    let is_segment = freed.extent == extent_of(freed.extent.page.group());
    SEGMENT_PAGES * u64::from(is_segment)
}

fn count(freed: &[Freed]) -> u64 {
    freed.iter().map(|freed| freed.extent.pages).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::PageNumber;

    fn freed(page: u64, birth: u64) -> Freed {
        Freed {
            extent: Extent::one(PageNumber(page)),
            birth: StateNumber(birth),
        }
    }

    fn release(pending: &mut PendingFree, pins: &[u64], durable: u64) -> Vec<u64> {
        let horizon = Horizon {
            pins: pins.iter().copied().map(StateNumber).collect(),
            durable: StateNumber(durable),
        };
        let mut pages = Vec::new();
        pending.release(&horizon, |extent| {
            pages.extend(extent.iter().map(|page| page.0))
        });
        pages.sort_unstable();
        pages
    }

    #[test]
    fn a_reader_delays_the_reuse_only_of_the_pages_in_its_snapshot() {
        let mut pending = PendingFree::default();
        pending.add(StateNumber(6), vec![freed(10, 3), freed(11, 5)]);
        pending.add(StateNumber(7), vec![freed(12, 6), freed(13, 4)]);
        // State 4 has pages 10 and 13, not 11 and 12, which came later.
        assert_eq!(release(&mut pending, &[4, 7], 0), [11, 12]);
        assert_eq!(pending.held_by_readers(), 2);
        assert_eq!(release(&mut pending, &[4, 9], 0), [0; 0]);
        // Page 10 is also in state 3, page 13 is not.
        pending.add(StateNumber(8), vec![freed(14, 8)]);
        assert_eq!(release(&mut pending, &[3, 9], 0), [13, 14]);
        assert_eq!(release(&mut pending, &[9], 0), [10]);
        assert_eq!(
            (pending.held_by_readers(), pending.extents().count()),
            (0, 0)
        );
    }

    #[test]
    fn a_freed_page_is_retained_until_its_last_reader_releases_it() {
        let mut pending = PendingFree::default();
        pending.add(StateNumber(9), vec![freed(10, 2)]);
        for pins in [&[3, 5, 9][..], &[5, 9], &[8, 9]] {
            assert_eq!(release(&mut pending, pins, 0), [0; 0], "{pins:?}");
        }
        assert_eq!(release(&mut pending, &[9], 0), [10]);
    }

    #[test]
    fn a_freed_page_of_the_durable_checkpoint_is_not_reused_until_a_later_one_is_durable() {
        let mut pending = PendingFree::default();
        pending.add(StateNumber(6), vec![freed(10, 4), freed(11, 5)]);
        assert_eq!(release(&mut pending, &[6], 4), [11]);
        assert_eq!(pending.held_by_checkpoint(), 1);
        assert_eq!(
            release(&mut pending, &[6], 5),
            [0; 0],
            "5 is without it, too: not yet 6"
        );
        assert_eq!(release(&mut pending, &[6], 6), [10]);
        assert_eq!(pending.held_by_checkpoint(), 0);
    }
}
