//! Packing: puts the entries of a branch's sparse leaves into as few leaves as hold them.
//!
//! A deletion merges a leaf only when that is nearly empty, so scattered deletions can leave all leaves a
//! third full. A vacuum of all free space packs them, as a bulk load would, and merges the branches that
//! this empties.
//!
//! The old leaves are free only after a checkpoint. So packing allocates few pages at a time, and
//! stops if a reader still pins the old leaves after that checkpoint.

use super::batch_pages::BatchPages;
use super::{merge, separators, spill};
use crate::backend::Result;
use crate::btree::page::{BODY_BYTES, Cells, PageNumber, PathStep, Root, TreePage, joined};

/// The leaves of a branch are packed only if that saves at least `leaves / MIN_SAVED_DIVISOR` of
/// them.
const MIN_SAVED_DIVISOR: usize = 8;

/// The result of packing the leaves of one branch.
#[derive(Debug, Default)]
pub(super) struct Packed {
    pub(super) read_leaves: u64,
    pub(super) written_leaves: u64,
    pub(super) saved_leaves: u64,
    /// Whether the branch was merged into its neighbour, so that their leaves can be packed together.
    pub(super) is_merged: bool,
    /// Whether packing stopped early, because the disk is full or a reader pins the old leaves.
    pub(super) lacks_room: bool,
}

/// Packs the leaves of the lowest branch on the path `steps`, if that saves enough leaves, and renews
/// its separators. Then merges each branch on the path into its left neighbour, if both fit one page.
pub(super) fn branch(
    pages: &mut BatchPages<'_>,
    root: &mut Root,
    steps: &mut [PathStep],
) -> Result<Packed> {
    let mut packed = Packed::default();
    if pages.has_reader_before(pages.durable()) {
        packed.lacks_room = true;
        return Ok(packed);
    }
    pack_leaves(pages, root, steps, &mut packed)?;
    packed.lacks_room |= !separators::renew(pages, root, steps)?;
    if !packed.lacks_room {
        merge_branches(pages, root, steps, &mut packed)?;
    }
    Ok(packed)
}

fn pack_leaves(
    pages: &mut BatchPages<'_>,
    root: &mut Root,
    steps: &mut [PathStep],
    packed: &mut Packed,
) -> Result<()> {
    let depth = steps.len();
    let branch = pages.page(steps[depth - 1].page)?;
    packed.read_leaves = branch.count() as u64;
    if !is_worth_packing(pages, branch) {
        return Ok(());
    }
    let mut index = 0;
    while index + 1 < pages.page(steps[depth - 1].page)?.count() {
        if !pages.has_pages_to_pack(depth + 2)? {
            packed.lacks_room = true;
            break;
        }
        pages.make_path_writable(root, steps)?;
        let parent = steps[depth - 1].page;
        if merge::try_merge(pages, parent, index, BODY_BYTES)? {
            packed.saved_leaves += 1;
        } else {
            fill_from_right(pages, parent, index)?;
            packed.written_leaves += 1;
            index += 1;
        }
    }
    Ok(())
}

fn merge_branches(
    pages: &mut BatchPages<'_>,
    root: &mut Root,
    steps: &mut [PathStep],
    packed: &mut Packed,
) -> Result<()> {
    let lowest = steps.len() - 1;
    for depth in (0..lowest).rev() {
        if !may_fit_left(pages, steps[depth]) || !pages.has_pages_to_pack(depth + 2)? {
            continue;
        }
        pages.make_path_writable(root, &mut steps[..=depth])?;
        let parent = steps[depth];
        let is_merged = merge::try_merge(pages, parent.page, parent.index - 1, BODY_BYTES)?;
        packed.is_merged |= is_merged && depth + 1 == lowest;
    }
    if packed.saved_leaves > 0 || packed.is_merged {
        merge::shrink_root(pages, root)?;
    }
    Ok(())
}

/// Returns whether the child selected by `parent` may fit into its left neighbour, and both pages
/// are intact.
fn may_fit_left(pages: &BatchPages<'_>, parent: PathStep) -> bool {
    let used = |index| -> Result<usize> {
        let child = pages.page(parent.page)?.child_page(index);
        Ok(pages.verified(child)?.used())
    };
    let Some(left) = parent.index.checked_sub(1) else {
        return false;
    };
    let both = used(left).and_then(|left| Ok(left + used(parent.index)?));
    both.is_ok_and(|bytes| bytes <= BODY_BYTES)
}

/// Returns whether packing the leaves of `branch` is worthwhile. Also returns false if a leaf is
/// corrupt, which is then recorded in the damage log.
fn is_worth_packing(pages: &BatchPages<'_>, branch: &TreePage) -> bool {
    let count = branch.count();
    let leaves = || (0..count).map(|index| branch.child_page(index));
    for leaf in leaves().filter(|leaf| pages.is_absent(*leaf)) {
        pages.view().will_need(leaf, 1);
    }
    let used = leaves().map(|leaf| pages.page(leaf).map(TreePage::used));
    let Ok(used) = used.sum::<Result<usize>>() else {
        return false;
    };
    let saved = count - used.div_ceil(BODY_BYTES);
    saved * MIN_SAVED_DIVISOR >= count && leaves().all(|leaf| pages.verified(leaf).is_ok())
}

/// Moves the first entries of leaf `index + 1` to leaf `index`, as many as fit, but not all.
fn fill_from_right(pages: &mut BatchPages<'_>, parent: PageNumber, index: usize) -> Result<()> {
    let branch = pages.page(parent)?;
    let left = pages.updated(branch.child_page(index))?;
    let right = pages.updated(branch.child_page(index + 1))?;
    let key = joined(right.key_parts(0));
    let first = right.cell_with(0, &key);
    let cells = Cells::of_merged(&left, &right, &first);
    let fitting = (left.count() + 1..cells.count()).take_while(|end| cells.fits(0..*end));
    if let Some(split) = fitting.last() {
        spill::redistribute(pages, parent, index, &cells, split)?;
    }
    Ok(())
}
