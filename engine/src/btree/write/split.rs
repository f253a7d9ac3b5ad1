//! Making room for a cell: by compacting a page, shortening its prefix, or splitting it.
//!
//! Splitting in two is always enough. No cell takes more than half a page (see the assertions in
//! `page/header.rs`). A key that does not start with the page's prefix comes before or after all
//! others, so it can get a page of its own if the rest does not fit with a shorter prefix.

use super::batch_pages::BatchPages;
use crate::backend::Result;
use crate::btree::page::{
    BODY_BYTES, Cells, Child, Kind, NewCell, PageNumber, SLOT_BYTES, TreePage, common_prefix,
};

/// The new right half of a split page.
#[derive(Debug)]
pub(crate) struct Split {
    /// The separator key for the parent: greater than all keys of the left half, and not greater than any
    /// of the right half.
    pub(crate) separator: Vec<u8>,
    pub(crate) right: Child,
}

/// Inserts a cell, and compacts the page or shortens its prefix if necessary. Returns false if
/// there is no room.
pub(crate) fn try_insert(page: &mut TreePage, index: usize, cell: &NewCell<'_>) -> bool {
    let prefix = page.prefix_len();
    if !cell.key.starts_with(page.prefix()) {
        let shared = common_prefix((&[], page.prefix()), (&[], cell.key));
        let need = SLOT_BYTES + 2 + cell.key.len() - shared + cell.payload.len();
        if page.used_with_prefix(shared) + need > BODY_BYTES {
            return false;
        }
        page.rebuild(shared);
    } else {
        let need = SLOT_BYTES + 2 + cell.key.len() - prefix + cell.payload.len();
        if need > page.contiguous_free() {
            if need > page.total_free() {
                return false;
            }
            page.rebuild(prefix);
        }
    }
    page.insert_new(index, cell);
    true
}

/// Returns the index of the first cell of the right half, for a new cell at the end of the tree. The
/// left half keeps at most `fill_bytes`, as far as the right one has room for the rest.
fn append_point(cells: &Cells<'_>, fill_bytes: usize) -> usize {
    let count = cells.count();
    let mut point = count - 1;
    while point > 1 && cells.needed_bytes(&(0..point)) > fill_bytes && cells.fits(point - 1..count)
    {
        point -= 1;
    }
    point
}

/// Returns the index of the first cell of the right half, for halves of about the same size.
fn middle_point(cells: &Cells<'_>, old: &TreePage, at: usize, new: &NewCell<'_>) -> usize {
    let last = cells.count() - 1;
    let middle = cells.middle();
    if cells.fits(0..middle) && cells.fits(middle..cells.count()) {
        return middle;
    }
    debug_assert!(!new.key.starts_with(old.prefix()), "halves do not fit");
    // The new key does not share the prefix. It gets a page of its own: the left one if it is
    // the first key, else the right one.
    if at == last { last } else { at + 1 }
}

/// Splits page `number` and inserts a new cell at `index`. With `append` the page is the last
/// of the tree: a cell at its end starts a new page, and the old one stays full. A leaf stays as
/// full as the setting `fill_percent` says.
pub(crate) fn split(
    pages: &mut BatchPages<'_>,
    number: PageNumber,
    index: usize,
    new: &NewCell<'_>,
    append: bool,
) -> Result<Split> {
    let old = pages.page(number)?.clone();
    let cells = Cells::of_page(&old, index, new);
    let point = if !append || index < old.count() {
        middle_point(&cells, &old, index, new)
    } else if old.is_leaf() {
        append_point(&cells, pages.fill_bytes())
    } else {
        index
    };
    debug_assert!((1..cells.count()).contains(&point), "one half is empty");
    let kind = if old.is_branch() {
        Kind::Branch
    } else {
        Kind::Leaf
    };
    let right_number = pages.create(kind, old.level())?;
    let right = pages.page_mut(right_number);
    cells.fill(right, point..cells.count());
    let right = right.as_child(right_number);
    // A leaf that keeps all its cells is rewritten only if that gains room.
    let keeps_all = old.is_leaf() && index == point && point == old.count();
    if !keeps_all || old.garbage() > 0 || cells.prefix_len(&(0..point)) != old.prefix_len() {
        cells.fill(pages.page_mut(number), 0..point);
    }
    Ok(Split {
        separator: cells.separator(point),
        right,
    })
}
