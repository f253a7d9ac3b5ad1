//! Removes a damaged page from its tree without reading it.
//!
//! Its parent has its entry and byte counts. The places of its values are lost, so they stay
//! allocated until the next open counts the space again.

use super::merge;
use super::tree_writer::TreeWriter;
use crate::backend::Result;
use crate::btree::page::{Delta, MAX_DEPTH, PathStep, Root, StateNumber};

/// The result of [`TreeWriter::discard`].
#[derive(PartialEq, Eq)]
pub(crate) enum Discarded {
    Nothing,
    /// A leaf whose values were all inside it.
    Leaf,
    /// A page that may have referred to other pages.
    WithLeaks,
}

impl TreeWriter<'_, '_> {
    /// Removes the damaged page on the path to `key`, if there is one.
    pub(crate) fn discard(&mut self, key: &[u8]) -> Result<Discarded> {
        self.cursor.valid = false;
        self.pages.copy_updated(self.tree, self.root)?;
        let Some(mut number) = self.root.page else {
            return Ok(Discarded::Nothing);
        };
        let mut steps = Vec::new();
        while let Some(page) = merge::unless_damaged(self.pages, number)? {
            if page.is_leaf() || steps.len() == MAX_DEPTH {
                return Ok(Discarded::Nothing);
            }
            let index = page.child_for(key);
            steps.push(PathStep {
                page: number,
                index,
            });
            number = page.child_page(index);
        }
        self.pages.free_without_reading(number, StateNumber::FIRST);
        self.unlink(&mut steps)
    }

    /// Removes the child at the end of a path of branches, and the branches that have no other child.
    fn unlink(&mut self, mut steps: &mut [PathStep]) -> Result<Discarded> {
        self.pages.make_path_writable(self.root, steps)?;
        let mut has_leaks = true;
        if let Some(last) = steps.last() {
            let parent = self.pages.page(last.page)?;
            has_leaks = parent.child(last.index).has_overflow || parent.level() > 1;
        }
        while let Some(last) = steps.last()
            && self.pages.page(last.page)?.count() == 1
        {
            self.pages.free(last.page)?;
            steps.split_off_last_mut();
        }
        if let Some((last, above)) = steps.split_last() {
            self.remove_child(*last, above)?;
        } else {
            *self.root = Root::default();
        }
        Ok(if has_leaks {
            Discarded::WithLeaks
        } else {
            Discarded::Leaf
        })
    }

    fn remove_child(&mut self, last: PathStep, above: &[PathStep]) -> Result<()> {
        let parent = self.pages.page_mut(last.page);
        let child = parent.child(last.index);
        parent.remove_cell(last.index);
        let delta = Delta::removed(child.sums);
        for step in above {
            let branch = self.pages.page_mut(step.page);
            branch.add_child_sums(step.index, delta);
        }
        self.root.sums = delta.applied_to(self.root.sums);
        merge::rebalance(self.pages, self.root, above)
    }
}
