//! Before a full leaf splits, it tries to share its entries with a neighbour (Bayer and
//! McCreight's overflow, 1972). Random inserts then fill leaves to 84 % on average instead of
//! 70 %.

use super::batch_pages::BatchPages;
use super::merge::unless_damaged;
use super::split::try_insert;
use crate::backend::Result;
use crate::btree::page::{BODY_BYTES, Cells, Child, NewCell, PageNumber, PathStep, TreePage};

/// Minimum free bytes for a sibling to take cells from a full leaf. With a lower threshold, leaves
/// get fuller but are rebalanced more often.
const WORTHWHILE_BYTES: usize = BODY_BYTES / 12;

/// Distributes the cells of the full leaf below `parent`, and a new cell at slot `at`, over this
/// leaf and one of its neighbours. Returns false if they do not fit. This batch must have created
/// or copied the parent and the leaf. Updates the parent's entry and byte counts of both leaves.
pub(crate) fn share(
    pages: &mut BatchPages<'_>,
    parent: PathStep,
    at: usize,
    new: &NewCell<'_>,
) -> Result<bool> {
    let Some(left_index) = choose(pages, parent)? else {
        return Ok(false);
    };
    let branch = pages.page(parent.page)?;
    let left = pages.updated(branch.child_page(left_index))?;
    let right = pages.updated(branch.child_page(left_index + 1))?;
    let at = if parent.index == left_index {
        at
    } else {
        left.count() + at
    };
    let cells = Cells::of_leaves(&left, &right, at, new);
    redistribute(pages, parent.page, left_index, &cells, cells.middle())
}

/// Puts the `cells` before `middle` into leaf `left_index` of `parent`, and the others into the
/// next leaf. Returns false if they do not fit. This batch must have created or copied the parent.
pub(super) fn redistribute(
    pages: &mut BatchPages<'_>,
    parent: PageNumber,
    left_index: usize,
    cells: &Cells<'_>,
    middle: usize,
) -> Result<bool> {
    let count = cells.count();
    if !cells.fits(0..middle) || !cells.fits(middle..count) {
        return Ok(false);
    }
    let mut branch = pages.page(parent)?.clone();
    let left = branch.child_page(left_index);
    let right = branch.child_page(left_index + 1);
    // Tries the new separator in a copy of the parent first, because it may not fit.
    branch.remove_cell(left_index + 1);
    let separator = cells.separator(middle);
    let placeholder = Child::default().encode();
    let cell = NewCell {
        key: &separator,
        payload: &placeholder,
        overflow: false,
        has_checksum: false,
    };
    if !try_insert(&mut branch, left_index + 1, &cell) {
        return Ok(false);
    }
    let left = refill(pages, left, cells, 0..middle)?;
    let right = refill(pages, right, cells, middle..count)?;
    branch.set_child(left_index, left);
    branch.set_child(left_index + 1, right);
    pages.page_mut(parent).copy_content(&branch);
    Ok(true)
}

fn refill(
    pages: &mut BatchPages<'_>,
    number: PageNumber,
    cells: &Cells<'_>,
    range: std::ops::Range<usize>,
) -> Result<Child> {
    let number = pages.replacement_for(number)?;
    let page: &mut TreePage = pages.page_mut(number);
    cells.fill(page, range);
    Ok(page.as_child(number))
}

/// Chooses the two leaves that will share the cells: the full leaf and its emptier neighbour under
/// the same parent. Returns the left one of the two.
fn choose(pages: &BatchPages<'_>, parent: PathStep) -> Result<Option<usize>> {
    let view = pages.view();
    let branch = view.page(parent.page)?;
    let room = |index: usize| -> Result<usize> {
        match branch.child_page(index) {
            // Reading this neighbour from the disk would cost more time than sharing saves.
            page if pages.is_absent(page) => Ok(0),
            page => Ok(unless_damaged(pages, page)?.map_or(0, TreePage::total_free)),
        }
    };
    let right = Some(parent.index + 1).filter(|index| *index < branch.count());
    let left = parent.index.checked_sub(1);
    // Both neighbours are probably not in the CPU cache, so both are prefetched at once.
    for index in [left, right].into_iter().flatten() {
        view.prefetch(branch.child_page(index), 1);
    }
    let left = left.map_or(Ok(0), room)?;
    let right = right.map_or(Ok(0), room)?;
    Ok(if left.max(right) < WORTHWHILE_BYTES {
        None
    } else if left > right {
        Some(parent.index - 1)
    } else {
        Some(parent.index)
    })
}
