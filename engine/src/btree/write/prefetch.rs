//! Looking up many keys at the same time, to load their pages into the processor's cache or
//! from the disk.
//!
//! A put to a large tree waits for memory several times: for the leaf's slots, for a cell, and for the
//! old value or the rest of a page that it copies. Descending for several keys in turn overlaps
//! these waits (Kiriansky et al., "Cimple: instruction and memory level parallelism", 2018).

use super::batch_pages::BatchPages;
use crate::btree::file::{PAGE_LINES, SLOT_LINES, StateView, prefetch_cells};
use crate::btree::page::{Extent, PageNumber, Place, Root, TreePage, Value};
use crate::btree::read::read_place;

/// Number of B+tree lookups that prefetching interleaves: about as many cache misses as a core can have
/// outstanding.
const LANES: usize = 16;

/// Prefetches the cache lines that puts of `keys` will read. Ignores damaged pages, because the operation itself will
/// report them.
pub(crate) fn leaves(pages: &BatchPages<'_>, root: &Root, keys: &[&[u8]]) {
    let view = pages.view();
    let Some(top) = top_of(view, root) else {
        return;
    };
    for keys in keys.chunks(LANES) {
        let mut lanes = [top.number(); LANES];
        for _ in 0..top.level() {
            for (lane, key) in lanes.iter_mut().zip(keys) {
                go_down(view, lane, key);
                view.prefetch(*lane, SLOT_LINES);
            }
        }
        let mut cells = [None; LANES];
        for ((cell, lane), key) in cells.iter_mut().zip(lanes).zip(keys) {
            let leaf = view.page(lane).ok().filter(|page| page.is_leaf());
            *cell = leaf.and_then(|leaf| Some((leaf, leaf.find_head(0, key).ok()?.0)));
            if let Some((leaf, slot)) = *cell {
                prefetch_cells(leaf, slot..slot + 1);
            }
        }
        for ((cell, lane), key) in cells.into_iter().zip(lanes).zip(keys) {
            let value = cell.and_then(|(leaf, _)| Some((leaf, leaf.value(leaf.find(key).ok()?))));
            if !matches!(value, Some((leaf, Value::Separated(_))) if !pages.is_sealed(leaf)) {
                view.prefetch(lane, PAGE_LINES);
            }
            match value {
                Some((_, Value::Separated(position))) if pages.reads_values() => {
                    view.prefetch_value(Place::Segment(position));
                }
                // A value with a header is mostly a delta, which its update reads.
                Some((_, Value::Long(long))) if !long.before().is_empty() => {
                    view.prefetch_value(long.place);
                }
                _ => {}
            }
        }
    }
}

fn top_of<'v>(view: StateView<'v>, root: &Root) -> Option<&'v TreePage> {
    view.page(root.page?).ok()
}

/// Sampling interval, in keys: read-ahead checks one key in this many for whether its pages are in the page
/// cache.
const SAMPLE: usize = 32;

/// Asks the kernel to read the uncached pages of `keys`, and those of the values that the batch
/// will read (of all values if `whole`). Returns whether any page was missing. Blocks until the
/// branches are read, and also the leaves if their values are needed, but reads all pages of one
/// level concurrently. Unless the store is known to be cold, samples a few keys first.
pub(crate) fn read_ahead(pages: &BatchPages<'_>, root: &Root, keys: &[&[u8]], whole: bool) -> bool {
    let view = pages.view();
    let Some(top) = top_of(view, root) else {
        return false;
    };
    let has_values = top.has_overflow() && (whole || pages.reads_values());
    let place_of = |leaf: PageNumber, key: &[u8]| {
        let page = has_values.then(|| view.page(leaf).ok())??;
        let slot = page.is_leaf().then(|| page.find(key).ok())??;
        read_place(page.value(slot), whole)
    };
    if !pages.is_cold() {
        let is_there = |key: &&[u8]| {
            let mut leaf = top.number();
            (0..top.level()).for_each(|_| go_down(view, &mut leaf, key));
            view.is_resident(leaf)
                && place_of(leaf, key).is_none_or(|it| view.is_resident(it.pages().page))
        };
        if keys.iter().step_by(SAMPLE).all(is_there) {
            return false;
        }
    }
    let mut some_absent = false;
    let mut lanes = vec![top.number(); keys.len()];
    for _ in 0..top.level() {
        for (lane, key) in lanes.iter_mut().zip(keys) {
            go_down(view, lane, key);
        }
        // Many keys share a page, so duplicates are removed before the pages are requested.
        let mut below = lanes.clone();
        below.sort_unstable();
        below.dedup();
        for page in below {
            some_absent |= view.fetch(Extent::one(page));
        }
    }
    let places = lanes.iter().zip(keys);
    view.fetch_all(places.filter_map(|(leaf, key)| place_of(*leaf, key))) || some_absent
}

/// Moves one level down. Stays at a damaged page, because the operation itself will report it.
fn go_down(view: StateView<'_>, lane: &mut PageNumber, key: &[u8]) {
    if let Ok(page) = view.page(*lane)
        && page.is_branch()
    {
        *lane = page.child_page(page.child_for(key));
    }
}
