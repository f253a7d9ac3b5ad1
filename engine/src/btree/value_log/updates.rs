//! Updates in place: the value-log positions that a batch replaces in leaves of earlier states.
//!
//! While the batch is open, the leaves are unchanged and its reads take the new positions from its
//! `Updates`. Publishing stores them in the leaves. From then on, older snapshots take the old
//! positions from those `Updates`.

use rustc_hash::FxHashMap;

use crate::btree::page::{CheckedPlace, PageNumber, PathStep, TreePage};

/// Maximum number of in-place updates of one leaf in a batch. A leaf with more is copied, which keeps
/// the lookups short.
const MAX_PER_LEAF: usize = 16;

/// An in-place update of one value position in a leaf.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Update {
    slot: u16,
    pub(crate) old: CheckedPlace,
    pub(crate) new: CheckedPlace,
    /// Index of the previous in-place update of the same leaf in the batch's list of updates, if there is
    /// one.
    earlier: Option<u32>,
}

/// The in-place updates of one batch.
#[derive(Debug, Default)]
pub(crate) struct Updates {
    /// Maps the page number of each leaf updated in place to its tree id and the index of its newest
    /// update.
    leaves: FxHashMap<PageNumber, (u8, u32)>,
    list: Vec<Update>,
    /// Number of recorded in-place updates that are obsolete, because the batch has since replaced or freed
    /// their leaf.
    forgotten: usize,
}

impl Updates {
    pub(crate) fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    pub(crate) fn count(&self) -> u64 {
        (self.list.len() - self.forgotten) as u64
    }

    /// Returns the leaves with pending in-place updates, each with its tree.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = (PageNumber, usize)> {
        let leaves = self.leaves.iter();
        leaves.map(|(leaf, (tree, _))| (*leaf, usize::from(*tree)))
    }

    fn indexes(&self, leaf: PageNumber) -> impl Iterator<Item = usize> {
        let last = self.leaves.get(&leaf).map(|(_, last)| *last);
        std::iter::successors(last, |at| self.list[*at as usize].earlier).map(|at| at as usize)
    }

    fn of(&self, leaf: PageNumber) -> impl Iterator<Item = &Update> {
        self.indexes(leaf).map(|at| &self.list[at])
    }

    #[inline]
    pub(crate) fn find(&self, leaf: PageNumber, slot: usize) -> Option<&Update> {
        self.of(leaf).find(|it| usize::from(it.slot) == slot)
    }

    /// Stores the new value-log positions of `leaf` in `page`: the leaf itself, or the writer's
    /// copy of it.
    pub(crate) fn store(&self, leaf: PageNumber, page: &TreePage) {
        for update in self.of(leaf) {
            page.set_position(update.slot.into(), update.new);
        }
    }

    /// Records an in-place update of a value-log position from `old` to `new`. Returns false if the
    /// leaf has too many updates.
    pub(crate) fn add(
        &mut self,
        tree: usize,
        leaf: PathStep,
        old: CheckedPlace,
        new: CheckedPlace,
    ) -> bool {
        let slot = leaf.index as u16;
        let mut count = 0;
        let mut known = self.indexes(leaf.page).inspect(|_| count += 1);
        let same = known.find(|at| self.list[*at].slot == slot);
        drop(known);
        if let Some(at) = same {
            self.list[at].new = new;
        } else if count < MAX_PER_LEAF {
            let last = (tree as u8, self.list.len() as u32);
            let earlier = self.leaves.insert(leaf.page, last).map(|(_, at)| at);
            self.list.push(Update {
                slot,
                old,
                new,
                earlier,
            });
        }
        same.is_some() || count < MAX_PER_LEAF
    }

    /// Drops the pending in-place updates of a leaf that the batch has replaced or freed.
    pub(crate) fn forget(&mut self, leaf: PageNumber) {
        self.forgotten += self.of(leaf).count();
        self.leaves.remove(&leaf);
    }
}
