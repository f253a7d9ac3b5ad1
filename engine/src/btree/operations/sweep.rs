//! The sweeps of a vacuum, which zero the unused ends of segments and the free pages.
//! `space/erasure.rs` has their place among its stages.
//!
//! Invariants:
//! - A step holds the writer's lock after a batch is published. So no batch has pages or values
//!   that the allocator does not know.
//! - A step writes only bytes that no state refers to. So a crash at any point loses nothing.
//! - A step writes nothing where it finds zeroes.
//! - The vacuum ends only when the zeroes are durable.

use std::ops::Range;

use crate::backend::{Result, Unerased};
use crate::btree::page::{PageNumber, SEGMENT_BYTES, StateNumber};
use crate::btree::space::{Holders, Sweep, Vacuum};
use crate::btree::store::TreeStore;
use crate::btree::value_log::Segment;
use crate::tuning::{SWEEP_STEP_PAGES, SWEEP_STEP_SEGMENTS};

/// Takes the next step of a sweep, if one is due. `newest` is the state that was just published. A
/// failure makes the store read-only, unless the disk is full.
pub(super) fn step(store: &TreeStore, vacuum: &mut Vacuum, newest: StateNumber) {
    let Some(sweep) = vacuum.sweep(&store.space()) else {
        return;
    };
    let next = match sweep {
        Sweep::SegmentEnds(first) => segment_ends(store, first, newest).map(Some),
        Sweep::Awaiting(mut holders) => Ok(Some(if holders.poll(&mut store.space(), newest) {
            Sweep::FreePages(PageNumber(0))
        } else {
            Sweep::Awaiting(holders)
        })),
        Sweep::FreePages(first) => free_pages(store, first),
    };
    match next {
        Ok(next) => vacuum.end_sweep_step(&mut store.space(), next),
        Err(error) if error.is_no_space() => {
            let space = &mut store.space();
            space.note_unerased(Unerased::NoRoom);
            vacuum.end_sweep_step(space, None);
        }
        Err(error) => drop(store.stop_writes(error)),
    }
}

/// Makes the zeroes durable and ends the vacuum, if the sweeps are complete. The caller holds the
/// checkpoint lock, without which no later vacuum gets that far.
pub(super) fn sync(store: &TreeStore) -> Result<()> {
    if store.space().is_swept() {
        let synced = store.page_file().sync();
        synced.map_err(|error| store.stop_writes(error))?;
        store.space().end_if_swept();
    }
    Ok(())
}

fn segment_ends(store: &TreeStore, first: usize, newest: StateNumber) -> Result<Sweep> {
    let most = SWEEP_STEP_SEGMENTS as usize;
    let segments: Vec<_> = {
        let space = store.space();
        let table = space.segments().table().iter().copied().enumerate();
        let existing = table.skip(first).filter(|(_, segment)| segment.exists());
        existing.take(most).collect()
    };
    let page_file = store.page_file();
    for &(index, segment) in &segments {
        page_file.request_bytes(end_of(index, segment));
    }
    for &(index, segment) in &segments {
        let mut end = end_of(index, segment);
        end.start += page_file.trailer_bytes(index, segment)?;
        if !page_file.is_zero(end.clone())? {
            page_file.write_zeroes(end.clone())?;
            page_file.start_write_back(end)?;
        }
    }
    Ok(match segments.last() {
        Some((last, _)) if segments.len() == most => Sweep::SegmentEnds(last + 1),
        _ => Sweep::Awaiting(Holders::of_states_before(newest)),
    })
}

/// Returns the offsets of the bytes of a segment that follow its values.
fn end_of(index: usize, segment: Segment) -> Range<u64> {
    let start = index as u64 * SEGMENT_BYTES;
    start + u64::from(segment.length)..start + SEGMENT_BYTES
}

fn free_pages(store: &TreeStore, first: PageNumber) -> Result<Option<Sweep>> {
    let extents = store.space().free_extents(first, SWEEP_STEP_PAGES)?;
    let page_file = store.page_file();
    extents.iter().for_each(|extent| page_file.request(*extent));
    for extent in &extents {
        if page_file.is_zero(extent.bytes())? {
            continue;
        }
        {
            let space = store.space();
            // The file may refer to the pages that a failed checkpoint has freed.
            store.check_writable()?;
            space.zero_free(page_file, *extent)?;
        }
        page_file.start_write_back(extent.bytes())?;
    }
    Ok(extents.last().map(|last| Sweep::FreePages(last.end())))
}
