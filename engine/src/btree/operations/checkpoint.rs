//! Checkpoint: makes the newest published state durable.
//!
//! A checkpoint runs concurrently with readers and the writer. Invariants:
//! - Before the new meta page is durable, no page of the last durable checkpoint is overwritten,
//!   except that new values may be appended within a segment's last written sector. The state's
//!   changes are in new pages, the free map goes to free pages, and the new meta page replaces the
//!   older of the two meta pages.
//! - The state is sealed, so its leaves are not updated in place.
//! - The meta page is written only after everything that it leads to is synced. Pages that
//!   could not be written for lack of space are written by the next checkpoint.
//! - The other meta page gets the same state only after the first one is durable.
//! - After a failed write or sync the store is read-only. The same data is never synced again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{copies, truncation};
use crate::backend::{Applied, BackendError, Result};
use crate::btree::file::{PageFile, StateView, disk_error};
use crate::btree::page::{
    ChunkWords, Extent, META_PAGES, Meta, PageNumber, SECTOR_BYTES, StoreState, bits_of,
};
use crate::btree::repair::Checkpointed;
use crate::btree::space::{FreeMap, NewPages, ZONE_PAGES};
use crate::btree::store::{LastCheckpoint, NAME, TreeStore};
use crate::btree::value_log::Segment;
use crate::mutations::{Mutation, is_on};
use crate::page_size::pages_for;
use crate::threads;
use crate::tuning::{CLOSING_CHECKPOINT_ZONES, WRITE_BACK_LONGEST_PAUSE, WRITE_BACK_STEP_ZONES};

/// A guard that makes the store read-only if a checkpoint panics, because the pages that the
/// checkpoint took over are then never written.
struct StopWritesOnPanic<'s>(&'s TreeStore);

impl Drop for StopWritesOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop_writes(BackendError::Other {
                engine: NAME,
                message: "a checkpoint panicked".to_owned(),
            });
        }
    }
}

/// Makes the newest published state durable. Returns the last log entry applied in the durable
/// state. That is still the previous checkpoint's entry if the checkpoint was abandoned because the
/// store is shutting down.
pub(crate) fn checkpoint(store: &TreeStore) -> Result<Applied> {
    let mut last = store.last_checkpoint();
    store.check_writable()?;
    let _guard = StopWritesOnPanic(store);

    let newest = store.published().pin().state;
    let lacks_copies = last.meta.copies.is_none() && root_to_copy(store, &newest).is_some();

    // Publishing a batch holds the same lock, so the state and its pages match.
    let (pin, live, segments, mut new_pages) = {
        let mut space = store.space();
        let pin = store.published().seal();
        let damage = store.page_file().damage_log();
        let is_map_damaged = || last.free_map.pages().any(|page| damage.has(page.0));
        if pin.number == last.meta.state.number && !is_map_damaged() && !lacks_copies {
            drop((pin, space));
            store.recycle();
            truncation::after_checkpoint(store)?;
            return Ok(last.meta.state.applied);
        }
        store.page_file().check_room()?;
        (
            pin,
            space.live(),
            Arc::<[_]>::from(space.segments().table()),
            space.take_new_pages(),
        )
    };
    let state = pin.state;
    let is_overwritten = |page| last.free_map.is_used(page);
    let new = || bits_of(&new_pages.without_checksum).map(PageNumber);
    debug_assert!(!new().any(is_overwritten));
    let is_cold = store.is_cold();
    // From now on, a range deletion may free leaves born in or before this state without reading
    // them: see `BatchPages::is_checkpointed`.
    store.set_checkpoint_begun(state.number);

    let page_file = store.page_file();
    let view = page_file.pinned(&pin);
    fill_checksums(page_file, view, &new_pages.without_checksum, is_cold)
        .map_err(|error| store.stop_writes(error))?;

    let copies = second_copies(store, view, &state);

    let planned = plan_free_map(store, &last.free_map, &live, &segments, copies);
    let (free_map, end) = planned.map_err(|error| {
        store.space().add_unwritten(&new_pages);
        store.stop_writes_unless_full(error)
    })?;
    let meta = Meta {
        sequence: last.meta.sequence + 1,
        state,
        end,
        directory: free_map.directory.first().copied(),
        segments: free_map.table.first().copied(),
        copies: free_map.first_copy_page(),
        older_version: None,
    };
    assert_may_follow(&last.meta, &meta, &free_map);
    free_map.write(page_file, state.number, &last.free_map);
    let map_pages = free_map.replaced_by(&last.free_map);
    debug_assert!(!map_pages.iter().copied().any(is_overwritten));
    for page in &map_pages {
        new_pages.add_unwritten(Extent::one(*page));
    }
    let is_durable = make_durable(store, &meta, &new_pages, &free_map);
    if !matches!(is_durable, Ok(true)) {
        // Frees the pages of the new free map. If the new meta page has reached the file and refers
        // to them, they are not reused, because the store has become read-only.
        release(store, &map_pages);
        store.space().add_unwritten(&new_pages);
        return is_durable.map(|_| last.meta.state.applied);
    }

    page_file.repairer().follow(Checkpointed {
        state,
        live,
        segments,
        copies: Arc::clone(&free_map.copies),
    });
    let written_pages = new_pages.count + map_pages.len() as u64 + META_PAGES;
    store.space().count_checkpointed(written_pages);
    adopt(store, &mut last, LastCheckpoint { meta, free_map });
    drop(pin);
    store.recycle();
    debug_assert!(has_a_use_for_each_page(store, &last.free_map));
    last.meta = copy_meta(store, meta)?;
    truncation::after_checkpoint(store)?;
    Ok(state.applied)
}

/// Asserts that `meta` with its `free_map` may be written after the durable meta page `last`.
fn assert_may_follow(last: &Meta, meta: &Meta, free_map: &FreeMap) {
    let mut roots = meta.state.roots.iter().filter_map(|root| root.page);
    debug_assert!(
        meta.state.number >= last.state.number,
        "the checkpoint would go back"
    );
    debug_assert_ne!(
        meta.page(),
        last.page(),
        "a torn write would hit the durable meta page"
    );
    debug_assert!(
        roots.all(|root| free_map.is_used(root)),
        "the free map lacks a root"
    );
    debug_assert!(
        free_map.pages().all(|page| page.0 < meta.end),
        "the free map lies beyond the file"
    );
}

/// Returns the root of the tree that is kept twice, if there is one.
fn root_to_copy(store: &TreeStore, state: &StoreState) -> Option<PageNumber> {
    let tree = store.page_file().repairer().kept_twice?;
    state.roots.get(usize::from(tree.0))?.page
}

/// Returns the copies of the pages that are kept twice.
fn second_copies(store: &TreeStore, view: StateView<'_>, state: &StoreState) -> Option<Vec<u64>> {
    let mut copies = Vec::new();
    copies::add_tree(&mut copies, view, root_to_copy(store, state)?, None);
    let first = store.page_file().repairer().first_kept_twice;
    if let Some((tree, until)) = first
        && let Some(root) = state.roots.get(usize::from(tree.0)).and_then(|it| it.page)
    {
        copies::add_tree(&mut copies, view, root, Some(until));
    }
    Some(copies)
}

/// Makes the durable checkpoint `new` the `last` one, and frees the old free map.
fn adopt(store: &TreeStore, last: &mut LastCheckpoint, new: LastCheckpoint) {
    debug_assert_eq!(new.meta.sequence, last.meta.sequence + 1);
    let replaced = last.free_map.replaced_by(&new.free_map);
    store.space().durable = new.free_map.used();
    *last = new;
    store.set_durable(last.meta.state.number, last.meta.state.applied);
    release(store, &replaced);
}

/// Plans the free map that follows `last`. Also returns the file's length, which is taken before
/// the sync, so that the sync makes it durable.
fn plan_free_map(
    store: &TreeStore,
    last: &FreeMap,
    live: &[Arc<ChunkWords>],
    segments: &Arc<[Segment]>,
    copies: Option<Vec<u64>>,
) -> Result<(FreeMap, u64)> {
    let page_file = store.page_file();
    let mut space = store.space();
    let mut plan = |copies: &[u64]| {
        last.plan(
            page_file,
            &mut space,
            live.to_vec(),
            Arc::clone(segments),
            copies.into(),
        )
    };
    let free_map = match plan(copies.as_deref().unwrap_or_default()) {
        // The reserve has no room for copies, and a full disk needs this checkpoint.
        Err(error) if error.is_no_space() && copies.is_some() => plan(&[])?,
        planned => planned?,
    };
    Ok((free_map, page_file.end()))
}

/// Returns whether every page of the file is accounted for by the meta pages, the durable
/// `free_map` or the known pages.
fn has_a_use_for_each_page(store: &TreeStore, free_map: &FreeMap) -> bool {
    let space = store.space();
    META_PAGES + free_map.pages().count() as u64 + space.known_pages() == space.end()
}

/// Fills in the checksums of new pages. If the store is not all in memory, the kernel may have
/// evicted some of them, so they are read ahead in groups.
fn fill_checksums(
    page_file: &PageFile,
    view: StateView<'_>,
    without_checksum: &[u64],
    is_cold: bool,
) -> Result<()> {
    const WINDOW_WORDS: usize = pages_for(4 << 20) as usize / 64;
    for (window, words) in without_checksum.chunks(WINDOW_WORDS).enumerate() {
        let first = (window * WINDOW_WORDS * 64) as u64;
        let pages = || bits_of(words).map(|page| PageNumber(first + page));
        if is_cold {
            for page in pages() {
                view.fetch(Extent::one(page));
            }
        }
        for page in pages() {
            page_file.fill_checksum(view, page)?;
        }
    }
    Ok(())
}

/// Writes back the new pages in steps, so that log writes wait for at most one step and the final
/// sync has little to do. Returns false if it gave up because the store is shutting down.
fn write_back(store: &TreeStore, new_pages: &NewPages, free_map: &FreeMap) -> Result<bool> {
    let zones: Vec<u64> = bits_of(&new_pages.zones).collect();
    let mut left = &zones[..];
    let mut seen = store.space().logged_pages();
    let mut is_urgent = false;
    while !left.is_empty() {
        if store.is_out_of_time() && left.len() > CLOSING_CHECKPOINT_ZONES {
            return Ok(false);
        }
        let before = std::mem::replace(&mut seen, store.space().logged_pages());
        let (first, pages) = take_step(&mut left, seen.saturating_sub(before));
        let started = Instant::now();
        // Writes only the groups that this checkpoint uses. The others are free, or hold
        // newer pages that would change again before a checkpoint needs them.
        let is_needed = |group: &Extent| group.iter().any(|page| free_map.is_used(page));
        let extents = Extent {
            page: PageNumber(first),
            pages,
        }
        .groups_where(is_needed);
        let written = store.page_file().write_back(&extents);
        written.map_err(|error| store.stop_writes(error))?;
        // Does not pause during a value-log GC. The segments that it empties become free only after
        // this checkpoint and the next, and the file grows meanwhile.
        is_urgent |= store.space().is_collecting() || store.is_hurried();
        if !left.is_empty() && !is_urgent {
            let done = new_pages.count * (zones.len() - left.len()) as u64;
            let done = done / zones.len() as u64;
            threads::sleep(pause(started.elapsed(), done, seen));
        }
    }
    Ok(true)
}

/// Returns the pause after a write-back step of duration `took`. The pause leaves up to 3/4 of
/// the disk's time to clients. It applies only if log entries have dirtied some pages (`added`),
/// but fewer than half as many as the checkpoint has written (`done`), so the checkpoint still
/// outruns the writer.
fn pause(took: Duration, done: u64, added: u64) -> Duration {
    if (1..done / 2).contains(&added) {
        return WRITE_BACK_LONGEST_PAUSE.min(3 * took);
    }
    Duration::ZERO
}

/// Takes adjacent dirty 1 MiB zones for the next write-back step, and returns their first page and
/// their length in pages.
///
/// `added` is the number of pages that log entries dirtied during the previous step. This step aims
/// to cover twice as many, in 1 to [`WRITE_BACK_STEP_ZONES`] zones. The disk alternates between
/// these steps and the log's group commits, so with smaller steps, writes could dirty pages faster
/// than the checkpoint writes them back.
fn take_step(left: &mut &[u64], added: u64) -> (u64, u64) {
    let first = left[0];
    let most = (2 * added).div_ceil(ZONE_PAGES);
    let adjacent = first..first + most.clamp(1, WRITE_BACK_STEP_ZONES);
    let count = adjacent.zip(*left).take_while(|(a, b)| a == *b).count();
    *left = &left[count..];
    (first * ZONE_PAGES, count as u64 * ZONE_PAGES)
}

/// Syncs `new_pages` and everything else that `meta` leads to, then writes and syncs `meta`.
/// Returns false if it gave up before writing `meta`.
fn make_durable(
    store: &TreeStore,
    meta: &Meta,
    new_pages: &NewPages,
    free_map: &FreeMap,
) -> Result<bool> {
    if !write_back(store, new_pages, free_map)? {
        return Ok(false);
    }
    let page_file = store.page_file();
    let stop = |error| store.stop_writes(error);
    page_file.sync_written_back().map_err(stop)?;
    let written = write_meta(page_file, meta);
    written.map_err(|error| store.stop_writes_unless_full(error))?;
    page_file
        .write_back(&[Extent::one(meta.page())])
        .map_err(stop)?;
    page_file.sync_written_back().map_err(stop)?;
    Ok(true)
}

/// Writes the state of the durable `meta` to the other meta page too, so that the store survives
/// damage to either. Returns the newer meta page. The copy needs no sync, and is left out on a full
/// disk.
pub(crate) fn copy_meta(store: &TreeStore, meta: Meta) -> Result<Meta> {
    if is_on(Mutation::OlderMetaTrusted) {
        return Ok(meta);
    }
    let copy = Meta {
        sequence: meta.sequence + 1,
        ..meta
    };
    let page_file = store.page_file();
    match write_meta(page_file, &copy) {
        Err(error) if error.is_no_space() => Ok(meta),
        written => written
            .and_then(|()| page_file.write_back(&[Extent::one(copy.page())]))
            .map(|()| copy)
            .map_err(|error| store.stop_writes(error)),
    }
}

/// Writes a meta page. If the disk is full, the page keeps its old fields, because they are written
/// last and lie in one block of the file system.
fn write_meta(page_file: &PageFile, meta: &Meta) -> Result<()> {
    let page = meta.encode();
    let offset = meta.page().offset();
    let (fields, rest) = page.split_at(SECTOR_BYTES);
    let file = page_file.file();
    file.write_at(rest, offset + SECTOR_BYTES as u64)
        .and_then(|()| file.write_at(fields, offset))
        .map_err(disk_error)
}

fn release(store: &TreeStore, pages: &[PageNumber]) {
    let mut space = store.space();
    for page in pages {
        space.release(Extent::one(*page));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_back_step_grows_with_the_write_rate_and_skips_no_dirty_file_range() {
        let zones: Vec<u64> = (7..40).chain([41]).collect();
        let mut left = &zones[..];
        let steps = [0, 128, 129, 1_000, 9_999, 9_999, 9_999].map(|it| take_step(&mut left, it));
        let expected = [(7, 1), (8, 1), (9, 2), (11, 8), (19, 16), (35, 5), (41, 1)];
        assert_eq!(steps, expected.map(|(at, count)| (at * 256, count * 256)));
        assert!(left.is_empty());
    }

    #[test]
    fn a_checkpoint_pauses_only_if_a_writer_dirties_pages_at_under_half_the_write_back_rate() {
        let millis = |(took, added)| pause(Duration::from_millis(took), 400, added).as_millis();
        let steps = [(2, 0), (2, 1), (2, 199), (2, 200), (5_000, 1)];
        assert_eq!(steps.map(millis), [0, 6, 6, 0, 50]);
    }
}
