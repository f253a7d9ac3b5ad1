//! Collects the pages of the tree that a checkpoint keeps twice.

use crate::btree::file::{PageFile, StateView};
use crate::btree::page::{MAX_DEPTH, OverflowRef, PageNumber, Place, TreePage, run_head};
use crate::btree::repair::copies::append;

/// Returns the copies of a sealed tree with its overflow runs. Leaves out pages that are damaged
/// beyond repair.
pub(super) fn of_tree(page_file: &PageFile, view: StateView<'_>, root: PageNumber) -> Vec<u64> {
    let mut copies = Vec::new();
    let mut left = vec![(root, 0)];
    while let Some((number, depth)) = left.pop() {
        let Some(page) = intact_page(page_file, view, number) else {
            continue;
        };
        append(&mut copies, number, without_unused_bytes(page));
        if page.is_leaf() {
            for (_, long) in page.long_values() {
                if let Place::Run(run) = long.place
                    && let Some(bytes) = intact_run(page_file, view, run)
                {
                    append(&mut copies, run.page, bytes);
                }
            }
        } else if depth < MAX_DEPTH {
            left.extend((0..page.count()).map(|index| (page.child_page(index), depth + 1)));
        }
    }
    copies
}

fn intact_page<'v>(
    page_file: &PageFile,
    view: StateView<'v>,
    number: PageNumber,
) -> Option<&'v TreePage> {
    let page = view.page(number).ok()?;
    if page.checksum() != page.stored_checksum() {
        note_change(page_file, number);
    }
    view.page(number).ok()
}

fn intact_run(page_file: &PageFile, view: StateView<'_>, run: OverflowRef) -> Option<Vec<u8>> {
    if !view.has_its_checksum(run) {
        note_change(page_file, run.page);
    }
    let content = view.bytes(Place::Run(run)).ok()?;
    Some([&run_head(run.birth, run.page, content)[..], content].concat())
}

/// Reports a page as damaged, which also restores it from the last checkpoint's copy.
fn note_change(page_file: &PageFile, number: PageNumber) {
    page_file.damaged(number, "has changed since it was first read");
    page_file.condemn(number);
}

/// Returns the bytes of `page`, with zeroes for the free space. That may hold removed values of
/// the page's earlier use.
fn without_unused_bytes(page: &TreePage) -> Vec<u8> {
    let mut copy = TreePage::zeroed();
    copy.identify(page.birth(), page.number());
    copy.set_tree(page.tree());
    copy.copy_content(page);
    copy.sealed_bytes()
}
