//! Replaces the separators that spell out the beginning of a deleted key, because a name may be a secret too.

use super::batch_pages::BatchPages;
use super::split;
use crate::backend::Result;
use crate::btree::page::{
    MAX_DEPTH, NewCell, PageNumber, PathStep, Root, TreePage, common_prefix, joined,
};

/// Renews the separators of the lowest branch on the path `steps`, and those that lead to it.
/// Returns false if the disk is too full for that.
pub(super) fn renew(
    pages: &mut BatchPages<'_>,
    root: &mut Root,
    steps: &mut [PathStep],
) -> Result<bool> {
    let lowest = steps.len() - 1;
    let above = Vec::from_iter((0..lowest).map(|depth| (depth, steps[depth].index)));
    let own = (0..pages.page(steps[lowest].page)?.count()).map(|index| (lowest, index));
    for (depth, index) in above.into_iter().chain(own) {
        let Some(separator) = replacement(pages, steps[depth].page, index) else {
            continue;
        };
        if !pages.has_pages_to_pack(depth + 1)? {
            return Ok(false);
        }
        pages.make_path_writable(root, &mut steps[..=depth])?;
        replace(pages.page_mut(steps[depth].page), index, &separator);
    }
    Ok(true)
}

/// Returns a new separator for child `index` of `branch`, unless the present one is the beginning of
/// that child's first key, or a page is damaged. The new one is no longer than the old one.
fn replacement(pages: &BatchPages<'_>, branch: PageNumber, index: usize) -> Option<Vec<u8>> {
    let page = pages.page(branch).ok()?;
    let left = page.child_page(index.checked_sub(1)?);
    let right = page.child_page(index);
    let first = |_: &TreePage| 0;
    let lowest = outermost_key(right, first, |it| pages.page(it))?;
    if lowest.starts_with(&joined(page.key_parts(index))) {
        return None;
    }
    // A key that has decayed would misplace the separator.
    let mut above = outermost_key(right, first, |it| pages.verified(it))?;
    let below = outermost_key(left, |page| page.count() - 1, |it| pages.verified(it))?;
    above.truncate(common_prefix((&[], &below), (&[], &above)) + 1);
    Some(above)
}

fn outermost_key<'p>(
    mut number: PageNumber,
    slot: fn(&TreePage) -> usize,
    read: impl Fn(PageNumber) -> Result<&'p TreePage>,
) -> Option<Vec<u8>> {
    for _ in 0..MAX_DEPTH {
        let page = read(number).ok().filter(|page| page.count() > 0)?;
        if page.is_leaf() {
            return Some(joined(page.key_parts(slot(page))));
        }
        number = page.child_page(slot(page));
    }
    None
}

/// Gives child `index` another separator, unless that shortens the prefix by more than a full
/// branch can take.
fn replace(branch: &mut TreePage, index: usize, separator: &[u8]) {
    let before = branch.clone();
    let cell = NewCell {
        key: separator,
        payload: &before.child(index).encode(),
        overflow: false,
        has_checksum: false,
    };
    branch.remove_cell(index);
    if !split::try_insert(branch, index, &cell) {
        branch.copy_content(&before);
    }
}
