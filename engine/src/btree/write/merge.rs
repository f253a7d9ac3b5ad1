//! Merging a page that has become underfull with a neighbour.
//!
//! A page that is less than a quarter full is merged into a neighbour under the same parent, if
//! that has room. Otherwise it stays, and the next change tries again. So there is no lower
//! limit on how full a page is, and a branch may have a single child.
//!
//! An empty leaf is removed, and a neighbour takes over its range of keys. A damaged leaf must not, because
//! these keys would become unreadable. So a leaf stays empty if it has no intact neighbour.

use super::batch_pages::BatchPages;
use crate::backend::Result;
use crate::btree::page::{
    BODY_BYTES, Cells, Child, MAX_DEPTH, PageNumber, PathStep, Root, StateNumber, TreePage, joined,
    plus,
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

/// Frees an empty tree, and removes the root as long as it has a single child.
pub(crate) fn shrink_root(pages: &mut BatchPages<'_>, root: &mut Root) -> Result<()> {
    if let Some(number) = root.page.take_if(|_| root.sums.entries == 0) {
        return free_empty(pages, number, 0);
    }
    while let Some(number) = root.page
        && let Some(page) = unless_damaged(pages, number)?
        && page.is_branch()
        && page.count() == 1
    {
        root.page = Some(page.child_page(0));
        pages.free(number)?;
    }
    Ok(())
}

/// Removes child `index` of a branch if it is empty, or merges it if it is underfull. Returns
/// whether the branch may need the same. This batch must have created or copied the branch.
pub(crate) fn fix_child(
    pages: &mut BatchPages<'_>,
    parent: PageNumber,
    index: usize,
) -> Result<bool> {
    let branch = pages.page(parent)?;
    let count = branch.count();
    let child = branch.child(index);
    if child.sums.entries == 0 {
        return Ok(count == 1 || remove_empty(pages, parent, index)?);
    }
    if !unless_damaged(pages, child.page)?.is_some_and(is_underfull) {
        return Ok(false);
    }
    if index + 1 < count && merge_with(pages, parent, index, index + 1)? {
        return Ok(true);
    }
    Ok(index > 0 && merge_with(pages, parent, index, index - 1)?)
}

/// Removes a child without entries, if an intact leaf can take over its range. Returns whether it did.
fn remove_empty(pages: &mut BatchPages<'_>, parent: PageNumber, index: usize) -> Result<bool> {
    let branch = pages.page(parent)?;
    let empty = branch.child_page(index);
    let last = |page: &TreePage| page.count() - 1;
    if index > 0 && has_intact_edge(pages, branch.child_page(index - 1), last)? {
        pages.page_mut(parent).remove_cell(index);
    } else if index + 1 < branch.count()
        && has_intact_edge(pages, branch.child_page(index + 1), |_| 0)?
    {
        let heir = branch.child(index + 1);
        let branch = pages.page_mut(parent);
        branch.set_child(index, heir);
        branch.remove_cell(index + 1);
    } else {
        return Ok(false);
    }
    free_empty(pages, empty, 0)?;
    Ok(true)
}

/// Returns whether the leaf is readable that `edge` leads to from page `number`.
fn has_intact_edge(
    pages: &BatchPages<'_>,
    mut number: PageNumber,
    edge: fn(&TreePage) -> usize,
) -> Result<bool> {
    for _ in 0..MAX_DEPTH {
        match unless_damaged(pages, number)? {
            Some(page) if page.is_branch() => number = page.child_page(edge(page)),
            leaf => return Ok(leaf.is_some()),
        }
    }
    Ok(false)
}

/// Frees a subtree without entries.
fn free_empty(pages: &mut BatchPages<'_>, number: PageNumber, depth: usize) -> Result<()> {
    let Some(page) = unless_damaged(pages, number)?.filter(|_| depth < MAX_DEPTH) else {
        pages.free_without_reading(number, StateNumber::FIRST);
        return Ok(());
    };
    if page.is_branch() {
        for child in Vec::from_iter((0..page.count()).map(|index| page.child_page(index))) {
            free_empty(pages, child, depth + 1)?;
        }
    }
    pages.free(number)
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
    if right.count() == 0 {
        return remove_empty(pages, parent, index + 1);
    }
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
