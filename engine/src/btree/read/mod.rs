//! Reading one key, and scanning ranges in both directions.

mod ahead;
mod keys;
mod path;
pub(super) mod sums;

use std::ops::{Bound, ControlFlow, Range};

use self::ahead::Ahead;
use super::file::{SLOT_LINES, StateView};
use super::page::{Extent, LeafEntry, MAX_DEPTH, PageNumber, Place, Root, TreePage, Value};
use crate::backend::{Bounds, Direction, KeySpan, PeekVisitor, Result, Visitor, is_empty};
use crate::tuning::RUN_LOOK_PAGES;

pub(super) use self::keys::list;
pub(super) use self::path::{Path, TreeCursor};

/// Finds the entry of `key`.
///
/// An entry has its own checksum, but an absent key has none. So a miss verifies the leaf again, and also
/// the branches unless the leaf has keys on both sides.
pub(crate) fn find<'v>(
    view: StateView<'v>,
    root: &Root,
    key: &[u8],
) -> Result<Option<LeafEntry<'v>>> {
    let Some(root) = root.page else {
        return Ok(None);
    };
    let mut leaf = leaf_for(view, root, key, StateView::page)?;
    let mut found = leaf.find(key);
    if let Err(slot) = found
        && (slot == 0 || slot == leaf.count() || leaf.contradicts_its_checksum())
    {
        leaf = leaf_for(view, root, key, StateView::intact_page)?;
        found = leaf.find(key);
    }
    Ok(found.ok().map(|slot| view.entry(leaf, slot)))
}

/// Descends to the leaf that would hold `key`, and gets each page from `read`.
#[inline]
fn leaf_for<'v>(
    view: StateView<'v>,
    root: PageNumber,
    key: &[u8],
    read: impl Fn(&StateView<'v>, PageNumber) -> Result<&'v TreePage>,
) -> Result<&'v TreePage> {
    let mut page = read(&view, root)?;
    for _ in 0..MAX_DEPTH {
        if page.is_leaf() {
            view.verify_old_leaf(page)?;
            return Ok(page);
        }
        let child = page.child_page(page.child_for(key));
        view.prefetch(child, SLOT_LINES);
        page = read(&view, child).inspect_err(|_| view.suspect(page))?;
    }
    Err(view.too_deep(page.number()))
}

/// A position in a scan: a leaf and the branches above it.
struct LeafWalk<'v> {
    view: StateView<'v>,
    direction: Direction,
    /// The branches from the root down, and the child taken in each.
    branches: Vec<(&'v TreePage, usize)>,
    /// Number of leaves to visit until the scan next checks whether the upcoming leaves are in the page
    /// cache.
    until_look: usize,
}

/// Number of leaves that a scan visits between two checks whether the upcoming ones are in the page cache.
/// `scan` first checks after this many, `peek_scan` already at its second leaf.
const LOOK_LEAVES: usize = 16;
/// Maximum number of leaves that a scan reads ahead when it finds them missing from the page cache.
const READ_AHEAD_LEAVES: usize = 64;
/// Bytes of values that a scan visits between two checks whether the next value is in the page cache. After
/// a recent miss it reads ahead regardless.
const LOOK_BYTES: usize = 64 << 10;

impl<'v> LeafWalk<'v> {
    fn new(view: StateView<'v>, direction: Direction, is_whole: bool) -> Self {
        Self {
            view,
            direction,
            branches: Vec::with_capacity(8),
            until_look: if is_whole { LOOK_LEAVES } else { 2 },
        }
    }

    /// Descends from `root` to the leaf where the scan begins.
    fn start(&mut self, root: PageNumber, bounds: Bounds<'_>) -> Result<&'v TreePage> {
        let direction = self.direction;
        self.descend(root, |page| {
            let (first, last) = page.children_within(bounds);
            match direction {
                Direction::Forward => first,
                Direction::Backward => last,
            }
        })
    }

    fn descend(
        &mut self,
        number: PageNumber,
        choose: impl Fn(&TreePage) -> usize,
    ) -> Result<&'v TreePage> {
        let mut page = self.view.page(number)?;
        while page.is_branch() {
            if self.branches.len() == MAX_DEPTH {
                return Err(self.view.too_deep(number));
            }
            let index = choose(page);
            self.branches.push((page, index));
            let child = page.child_page(index);
            self.view.prefetch(child, SLOT_LINES);
            page = (self.view.page(child)).inspect_err(|_| self.view.suspect(page))?;
        }
        Ok(page)
    }

    /// Returns the slots of `leaf` within `bounds`. Fails if a change of the leaf may have misled the
    /// search for them, except in the key beyond their end. Afterwards `key` begins with the leaf's prefix.
    #[inline]
    fn verified_slots(
        &self,
        root: &Root,
        leaf: &'v TreePage,
        bounds: Bounds<'_>,
        key: &mut Vec<u8>,
    ) -> Result<Range<usize>> {
        self.view.verify_old_leaf(leaf)?;
        let slots = leaf.slots_within(bounds);
        let is_misled = |bound, slot| bound != Bound::Unbounded && leaf.has_wrong_head_beside(slot);
        let is_unsure =
            slots.is_empty() || is_misled(bounds.0, slots.start) || is_misled(bounds.1, slots.end);
        let (start, first, before) = match self.direction {
            Direction::Forward => (bounds.0, slots.start, slots.start.wrapping_sub(1)),
            Direction::Backward => (bounds.1, slots.end.wrapping_sub(1), slots.end),
        };
        let has_before = before < leaf.count();
        let starts_at_edge = start != Bound::Unbounded && !has_before;
        self.verify_leaf(root, leaf, starts_at_edge || is_unsure)?;
        key.clear();
        key.extend_from_slice(leaf.prefix());
        if has_before && !slots.is_empty() {
            key.extend_from_slice(leaf.suffix(first));
            // No key can be missing before the one that equals the bound.
            if start != Bound::Included(&key[..]) {
                verify_neighbour(self.view, leaf, before, key)?;
            }
        }
        Ok(slots)
    }

    /// Fails if `leaf` or a branch above it may hide entries, because it has changed since its first read.
    ///
    /// The entries that a scan visits and their neighbours have checksums, and the parent has their
    /// count. So only a scan that is `at_edge` of the leaf's keys, or finds none, must verify whole
    /// pages.
    fn verify_leaf(&self, root: &Root, leaf: &'v TreePage, at_edge: bool) -> Result<()> {
        let parent = self.branches.last();
        let sums = parent.map_or(root.sums, |(page, index)| page.child(*index).sums);
        if at_edge || sums.entries != leaf.count() as u64 {
            for (branch, _) in &self.branches {
                self.view.verify_again(branch)?;
            }
            self.view.verify_again(leaf)?;
        }
        Ok(())
    }

    /// Returns the following leaves that have the same parent.
    fn siblings(&self) -> impl Iterator<Item = PageNumber> {
        let direction = self.direction;
        let last = self.branches.last().copied();
        last.into_iter().flat_map(move |(page, index)| {
            let left = match direction {
                Direction::Forward => page.count() - 1 - index,
                Direction::Backward => index,
            };
            (1..=left).map(move |step| {
                page.child_page(match direction {
                    Direction::Forward => index + step,
                    Direction::Backward => index - step,
                })
            })
        })
    }

    /// Counts a visited leaf. Periodically asks the kernel to read ahead many of the following
    /// leaves.
    fn read_ahead(&mut self) {
        self.until_look -= 1;
        if self.until_look > 0 {
            return;
        }
        self.until_look = LOOK_LEAVES;
        let view = self.view;
        // Checks only the last leaf of the read-ahead range, because the leaves before it may have
        // been requested earlier.
        let last = self.siblings().take(READ_AHEAD_LEAVES).last();
        if last.is_some_and(|leaf| !view.is_resident(leaf)) {
            for leaf in self.siblings().take(READ_AHEAD_LEAVES) {
                view.fetch(Extent::one(leaf));
            }
        }
    }

    /// Returns whether the page that the walk has chosen last lies beyond `bounds`. Its damage must
    /// not fail the scan then.
    #[cold]
    fn has_left(&self, bounds: Bounds<'_>) -> bool {
        let below = |keys: KeySpan, (page, index): &(&TreePage, usize)| keys.of_child(page, *index);
        let KeySpan { start, end } = self.branches.iter().fold(KeySpan::default(), below);
        match self.direction {
            Direction::Forward => is_empty((Bound::Included(&start), bounds.1)),
            Direction::Backward => {
                end.is_some_and(|end| is_empty((bounds.0, Bound::Excluded(&end))))
            }
        }
    }

    /// Moves to the next leaf, in the direction of the scan.
    fn next(&mut self) -> Result<Option<&'v TreePage>> {
        while let Some((page, index)) = self.branches.pop() {
            let next = match self.direction {
                Direction::Forward if index + 1 < page.count() => index + 1,
                Direction::Backward if index > 0 => index - 1,
                _ => {
                    self.view.verify_again(page)?;
                    continue;
                }
            };
            self.branches.push((page, next));
            let forward = self.direction == Direction::Forward;
            let edge = |page: &TreePage| if forward { 0 } else { page.count() - 1 };
            let leaf = self.descend(page.child_page(next), edge);
            return leaf.map(Some).inspect_err(|_| self.view.suspect(page));
        }
        Ok(None)
    }
}

/// Visits the entries within `bounds` in order.
pub(crate) fn scan(
    view: StateView<'_>,
    root: &Root,
    bounds: Bounds<'_>,
    direction: Direction,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    let mut joined = Vec::new();
    walk(view, root, bounds, direction, true, &mut |key, entry| {
        let (before, rest) = view.parts(key, entry)?;
        if before.is_empty() {
            return Ok(visit(key, rest));
        }
        joined.clear();
        joined.extend_from_slice(before);
        joined.extend_from_slice(rest);
        Ok(visit(key, &joined))
    })
}

/// Like [`scan`], but reads values as [`StateView::peek`] does. Begins its read-ahead of leaves earlier,
/// because such scans are expected to be long if they go past one leaf.
pub(crate) fn peek_scan(
    view: StateView<'_>,
    root: &Root,
    bounds: Bounds<'_>,
    direction: Direction,
    visit: &mut PeekVisitor<'_>,
) -> Result<()> {
    walk(view, root, bounds, direction, false, &mut |key, entry| {
        Ok(visit(key, view.peek(key, entry)?))
    })
}

fn walk<'v>(
    view: StateView<'v>,
    root: &Root,
    bounds: Bounds<'_>,
    direction: Direction,
    is_whole: bool,
    visit: &mut impl FnMut(&[u8], &LeafEntry<'v>) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let Some(top) = root.page.filter(|_| !is_empty(bounds)) else {
        return Ok(());
    };
    let mut walk = LeafWalk::new(view, direction, is_whole);
    let mut visited = 0;
    let mut unchecked = 0;
    let mut reads_outside = false;
    let mut key = Vec::with_capacity(64);
    let mut leaf = Some(walk.start(top, bounds)?);
    let mut bounds = bounds;
    while let Some(page) = leaf {
        walk.read_ahead();
        let range = walk.verified_slots(root, page, bounds, &mut key)?;
        // If the end bound lies in this leaf, the scan stops at the slot `beyond`.
        let (start, beyond) = match direction {
            Direction::Forward => (&mut bounds.0, range.end),
            Direction::Backward => (&mut bounds.1, range.start.wrapping_sub(1)),
        };
        let ends = beyond < page.count();
        // The start bound does not apply to the following leaves.
        *start = Bound::Unbounded;
        let next = walk.siblings().next().filter(|_| !ends);
        let prefix = page.prefix().len();
        let slot = |step: usize| match direction {
            Direction::Forward => range.start + step,
            Direction::Backward => range.end - 1 - step,
        };
        let place = |step| read_place(page.value(slot(step)), is_whole);
        let mut ahead = Ahead::new(view, page, range.len(), visited);
        let mut fetched = 0;
        for step in 0..range.len() {
            ahead.cells(step, slot);
            // Many scans want only their first entry, and many only what the leaves hold.
            if reads_outside {
                ahead.values(step, place);
            }
            if let Some(next) = next {
                ahead.next_leaf(step, next);
            }
            visited += 1;
            if step >= fetched && view.misses().are_recent() {
                fetched = range.len().min(step + 4 * visited);
                view.fetch_all((step..fetched).filter_map(place).filter(is_read_ahead));
            } else if unchecked >= LOOK_BYTES {
                view.fetch_all(place(step).filter(is_read_ahead).into_iter());
                unchecked = 0;
            }
            let entry = view.entry(page, slot(step));
            if let Some(place) = read_place(entry.value, is_whole) {
                reads_outside = true;
                unchecked += place.len();
            }
            key.truncate(prefix);
            key.extend_from_slice(page.suffix(slot(step)));
            if visit(&key, &entry)?.is_break() {
                return Ok(());
            }
        }
        if ends {
            if !range.is_empty() {
                verify_neighbour(view, page, beyond, &mut key)?;
            }
            return Ok(());
        }
        leaf = match walk.next() {
            Err(_) if walk.has_left(bounds) => None,
            next => next?,
        };
    }
    Ok(())
}

/// Fails if the key in `slot` has changed, so that it may belong to the range beside it. `key` begins
/// with the leaf's prefix, and is overwritten after it.
fn verify_neighbour<'v>(
    view: StateView<'v>,
    leaf: &'v TreePage,
    slot: usize,
    key: &mut Vec<u8>,
) -> Result<()> {
    let entry = view.entry(leaf, slot);
    if entry.checked_place().is_some() {
        // The entry's checksum needs its value, which may be damaged by itself, or only on the disk.
        return view.verify_again(leaf);
    }
    key.truncate(leaf.prefix().len());
    key.extend_from_slice(leaf.suffix(slot));
    view.verify_cell(key, &entry)
}

/// Returns whether a scan reads this value ahead. Long overflow runs are excluded: they already
/// make full-sized disk requests, and an unneeded read of one would be costly.
fn is_read_ahead(place: &Place) -> bool {
    place.pages().pages < RUN_LOOK_PAGES
}

/// Returns the out-of-line location that a peek of `value` reads, or that a get reads if
/// `is_whole`.
#[inline]
pub(crate) fn read_place(value: Value<'_>, is_whole: bool) -> Option<Place> {
    value
        .place()
        .filter(|_| is_whole || matches!(value, Value::Separated(_)))
}
