//! Collects the pages that a checkpoint keeps twice.

use std::ops::Bound;

use crate::btree::file::StateView;
use crate::btree::page::{MAX_DEPTH, PageNumber, Place, TreePage, run_head};
use crate::btree::repair::copies::append;

/// Appends the copies of a sealed tree with its overflow runs. With `until`, copies only the leaves
/// and runs of the entries before that key. Leaves out pages that are damaged beyond repair.
pub(super) fn add_tree(
    copies: &mut Vec<u64>,
    view: StateView<'_>,
    root: PageNumber,
    until: Option<&[u8]>,
) {
    let bounds = (
        Bound::Unbounded,
        until.map_or(Bound::Unbounded, Bound::Excluded),
    );
    let mut left = vec![(root, 0)];
    while let Some((number, depth)) = left.pop() {
        let Ok(page) = view.intact_page(number) else {
            continue;
        };
        let slots = page.is_leaf().then(|| page.slots_within(bounds));
        if until.is_none() || slots.as_ref().is_some_and(|slots| !slots.is_empty()) {
            append(copies, number, without_unused_bytes(page));
        }
        if let Some(slots) = slots {
            for (_, long) in page.long_values().filter(|(slot, _)| slots.contains(slot)) {
                if let Place::Run(run) = long.place
                    && let Ok(content) = view.outside(&long)
                {
                    let head = run_head(run.birth, run.page, content);
                    append(copies, run.page, [&head, content].concat());
                }
            }
        } else if depth < MAX_DEPTH {
            let (first, last) = page.children_within(bounds);
            left.extend((first..=last).map(|index| (page.child_page(index), depth + 1)));
        }
    }
}

/// Returns the bytes of `page`, with zeroes for the free space. In a page of an earlier release,
/// that may hold removed values.
fn without_unused_bytes(page: &TreePage) -> Vec<u8> {
    let mut copy = TreePage::zeroed();
    copy.identify(page.birth(), page.number());
    copy.set_tree(page.tree());
    copy.copy_content(page);
    copy.sealed_bytes()
}
