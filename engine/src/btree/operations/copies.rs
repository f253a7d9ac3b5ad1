//! Collects the pages of the tree that a checkpoint keeps twice.

use crate::btree::file::StateView;
use crate::btree::page::{MAX_DEPTH, PageNumber, Place, TreePage, run_head};
use crate::btree::repair::copies::append;

/// Returns the copies of a sealed tree with its overflow runs. Leaves out pages that are damaged
/// beyond repair.
pub(super) fn of_tree(view: StateView<'_>, root: PageNumber) -> Vec<u64> {
    let mut copies = Vec::new();
    let mut left = vec![(root, 0)];
    while let Some((number, depth)) = left.pop() {
        let Ok(page) = view.intact_page(number) else {
            continue;
        };
        append(&mut copies, number, without_unused_bytes(page));
        if page.is_leaf() {
            for (_, long) in page.long_values() {
                if let Place::Run(run) = long.place
                    && let Ok(content) = view.outside(&long)
                {
                    let head = run_head(run.birth, run.page, content);
                    append(&mut copies, run.page, [&head, content].concat());
                }
            }
        } else if depth < MAX_DEPTH {
            left.extend((0..page.count()).map(|index| (page.child_page(index), depth + 1)));
        }
    }
    copies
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
