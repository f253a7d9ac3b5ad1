//! Merging a page that has become underfull with a neighbour.
//!
//! A page that is less than a quarter full is merged into a neighbour under the same parent, if
//! that has room. Otherwise it stays, and the next change tries again. So no page is empty, but
//! there is no lower limit on how full a page is, and a branch may have a single child.

use super::batch_pages::BatchPages;
use crate::backend::Result;
use crate::btree::page::{
    BODY_BYTES, Cells, Child, PageNumber, PathStep, Root, TreePage, joined, plus,
};

/// Merge threshold: a page with fewer bytes in use is merged with a sibling.
const UNDERFULL_BYTES: usize = BODY_BYTES / 4;
/// Maximum bytes in use of a merged page. The rest is left free, so that the next insert does not
/// split it again.
const MERGED_BYTES: usize = BODY_BYTES - BODY_BYTES / 8;

pub(crate) fn is_underfull(page: &TreePage) -> bool {
    page.count() == 0 || page.used() < UNDERFULL_BYTES
}

/// Merges the pages below `branches` that have become underfull, from the lowest up. `branches` is
/// a path from the root, whose pages this batch must have created or copied.
pub(crate) fn rebalance(
    pages: &mut BatchPages<'_>,
    root: &mut Root,
    branches: &[PathStep],
) -> Result<()> {
    for step in branches.iter().rev() {
        if !fix_child(pages, step.page, step.index)? {
            break;
        }
    }
    shrink_root(pages, root)
}

/// Removes the root as long as it is empty or has a single child.
pub(crate) fn shrink_root(pages: &mut BatchPages<'_>, root: &mut Root) -> Result<()> {
    while let Some(number) = root.page {
        let Some(page) = unless_damaged(pages, number)? else {
            break;
        };
        let next = match page.count() {
            0 => None,
            1 if page.is_branch() => Some(page.child_page(0)),
            _ => break,
        };
        pages.free(number)?;
        root.page = next;
    }
    Ok(())
}

/// Removes child `index` of a branch if it is empty, or merges it if it is underfull. Returns
/// whether the branch has lost a child. This batch must have created or copied the branch.
pub(crate) fn fix_child(
    pages: &mut BatchPages<'_>,
    parent: PageNumber,
    index: usize,
) -> Result<bool> {
    let branch = pages.page(parent)?;
    let count = branch.count();
    let number = branch.child_page(index);
    let Some(child) = unless_damaged(pages, number)?.filter(|child| is_underfull(child)) else {
        return Ok(false);
    };
    if child.count() == 0 {
        pages.free(number)?;
        pages.page_mut(parent).remove_cell(index);
        return Ok(true);
    }
    if index + 1 < count && merge_with(pages, parent, index, index + 1)? {
        return Ok(true);
    }
    Ok(index > 0 && merge_with(pages, parent, index, index - 1)?)
}

/// Merges child `index` with the child `neighbour`, if they fit.
fn merge_with(
    pages: &mut BatchPages<'_>,
    parent: PageNumber,
    index: usize,
    neighbour: usize,
) -> Result<bool> {
    let number = pages.page(parent)?.child_page(neighbour);
    if unless_damaged(pages, number)?.is_none() {
        return Ok(false);
    }
    try_merge(pages, parent, index.min(neighbour), MERGED_BYTES)
}

/// Returns a page beside a write, or `None` if it is damaged. The write does not need it, and must not fail.
pub(super) fn unless_damaged<'p>(
    pages: &'p BatchPages<'_>,
    number: PageNumber,
) -> Result<Option<&'p TreePage>> {
    match pages.page(number) {
        Err(error) if error.is_damage() => Ok(None),
        page => page.map(Some),
    }
}

/// Merges children `index` and `index + 1`. Returns false if they would take more than `most_bytes`.
pub(super) fn try_merge(
    pages: &mut BatchPages<'_>,
    parent: PageNumber,
    index: usize,
    most_bytes: usize,
) -> Result<bool> {
    let branch = pages.page(parent)?;
    let children = (branch.child(index), branch.child(index + 1));
    let separator = joined(branch.key_parts(index + 1));
    let view = pages.view();
    let left = view.page(children.0.page)?;
    let right = view.page(children.1.page)?;
    // Checks a cheap lower bound of the merged page's size first. Most attempts fail this check.
    if left.used() + right.used() > most_bytes + right.prefix_len() {
        return Ok(false);
    }
    let left = &pages.updated(children.0.page)?;
    let right = &pages.updated(children.1.page)?;
    // The key of a branch's first child is in its parent.
    let key = if right.is_branch() {
        separator
    } else {
        joined(right.key_parts(0))
    };
    let first = right.cell_with(0, &key);
    let cells = Cells::of_merged(left, right, &first);
    let all = 0..cells.count();
    if cells.needed_bytes(&all) > most_bytes {
        return Ok(false);
    }
    let mut page = TreePage::zeroed();
    cells.fill(&mut page, all);
    let number = pages.writable(children.0.page)?;
    pages.page_mut(number).copy_content(&page);
    pages.free(children.1.page)?;
    let merged = Child {
        page: number,
        has_overflow: children.0.has_overflow || children.1.has_overflow,
        sums: plus(children.0.sums, children.1.sums),
    };
    let branch = pages.page_mut(parent);
    branch.set_child(index, merged);
    branch.remove_cell(index + 1);
    Ok(true)
}
