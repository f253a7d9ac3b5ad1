//! Online vacuum: returns free space to the file system.
//!
//! A *pass* walks over all trees and copies every page at or behind a *cut* to a free page
//! before it. It moves a few pages at a time, as part of ordinary batches: in a copy-on-write
//! tree, a moved page is a changed page. After a checkpoint the old copies are free, and the
//! file is truncated at the cut (`truncation`). A pass reads all branches, but only those leaves
//! that it moves or that have overflow runs.
//!
//! Readers are not disturbed. A page that a reader holds is not free, so the file is not
//! truncated there. The file says nothing about a vacuum. After a crash the next vacuum starts
//! from the beginning.

use super::batch_pages::BatchPages;
use super::leaf::Value;
use super::path::{MAX_DEPTH, PathStep};
use super::slotted::joined;
use super::state::Root;
use crate::backend::{MAX_TREES, Result};

/// Pages that one step moves, about: 1 MiB.
const STEP_PAGES: u64 = 256;
/// Pages that one step reads at most if it moves none.
const STEP_VISITS: u64 = 1024;

/// The progress of a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VacuumPass {
    /// Pages from this one on are moved before it.
    cut: u64,
    tree: usize,
    /// The key in this tree where the next step starts.
    key: Vec<u8>,
}

/// The next place to visit.
enum Visited {
    /// At this key.
    Until(Vec<u8>),
    /// In the next tree.
    End,
    /// Nowhere: there is no free page before the cut.
    NoRoom,
}

/// The rest of a step's budget.
struct Budget {
    pages: u64,
    visits: u64,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.pages == 0 || self.visits == 0
    }
}

impl VacuumPass {
    /// Starts a pass that empties the file from page `cut` on.
    pub(super) fn new(cut: u64) -> Self {
        Self {
            cut,
            tree: 0,
            key: Vec::new(),
        }
    }

    /// Moves some pages. Returns whether the pass has more to do.
    pub(super) fn step(
        &mut self,
        pages: &mut BatchPages<'_>,
        roots: &mut [Root; MAX_TREES],
    ) -> Result<bool> {
        // Neither the pages to move nor the free ones need have been used for a long time.
        pages.expect_absent();
        let mut budget = Budget {
            pages: STEP_PAGES,
            visits: STEP_VISITS,
        };
        while let Some(root) = roots.get_mut(self.tree) {
            if budget.is_spent() {
                return Ok(true);
            }
            match self.visit(pages, root, &mut budget)? {
                Visited::Until(key) => self.key = key,
                Visited::End => {
                    self.tree += 1;
                    self.key.clear();
                }
                Visited::NoRoom => return Ok(false),
            }
        }
        Ok(false)
    }

    /// Moves the branches on the path to the pass's key, and the leaves from there to the end
    /// of the last branch.
    fn visit(
        &self,
        pages: &mut BatchPages<'_>,
        root: &mut Root,
        budget: &mut Budget,
    ) -> Result<Visited> {
        if root.page == 0 {
            return Ok(Visited::End);
        }
        let mut steps = Vec::with_capacity(8);
        let mut next = None;
        let mut number = root.page;
        loop {
            let page = pages.page(number)?;
            budget.visits = budget.visits.saturating_sub(1);
            if page.is_leaf() {
                // The tree is a single leaf.
                let has_overflow = page.has_overflow();
                root.page = self.move_leaf(pages, number, has_overflow, budget)?;
                return Ok(match root.page < self.cut {
                    true => Visited::End,
                    false => Visited::NoRoom,
                });
            }
            if steps.len() == MAX_DEPTH {
                return Err(pages.view().too_deep(number));
            }
            let index = page.child_for(&self.key);
            steps.push(PathStep {
                page: number,
                index,
            });
            if page.level() == 1 {
                break;
            }
            if index + 1 < page.count() {
                next = Some(joined(page.key_parts(index + 1)));
            }
            number = page.child_page(index);
        }
        if steps.iter().any(|step| step.page >= self.cut) {
            pages.make_path_writable(root, &mut steps)?;
            budget.pages = budget.pages.saturating_sub(steps.len() as u64);
            if steps.iter().any(|step| step.page >= self.cut) {
                return Ok(Visited::NoRoom);
            }
        }
        let last = steps[steps.len() - 1];
        let mut branch = last.page;
        self.read_ahead(pages, last)?;
        for index in last.index..pages.page(branch)?.count() {
            let page = pages.page(branch)?;
            let child = page.child(index);
            if index > last.index && budget.is_spent() {
                return Ok(Visited::Until(joined(page.key_parts(index))));
            }
            let moved = self.move_leaf(pages, child.page, child.has_overflow, budget)?;
            if moved != child.page {
                pages.make_path_writable(root, &mut steps)?;
                branch = steps[steps.len() - 1].page;
                pages.page_mut(branch).set_child_page(index, moved);
            }
            if moved >= self.cut {
                return Ok(Visited::NoRoom);
            }
        }
        Ok(next.map_or(Visited::End, Visited::Until))
    }

    /// Asks the kernel for all leaves of a branch that the pass reads, from `from` on.
    fn read_ahead(&self, pages: &BatchPages<'_>, from: PathStep) -> Result<()> {
        let branch = pages.page(from.page)?;
        for child in (from.index..branch.count()).map(|index| branch.child(index)) {
            if (child.page >= self.cut || child.has_overflow) && pages.is_absent(child.page) {
                pages.view().will_need(child.page, 1);
            }
        }
        Ok(())
    }

    /// Moves a leaf and its overflow runs before the cut, if there is room. Returns the leaf's
    /// new number.
    fn move_leaf(
        &self,
        pages: &mut BatchPages<'_>,
        mut number: u64,
        has_overflow: bool,
        budget: &mut Budget,
    ) -> Result<u64> {
        if number >= self.cut && pages.has_room_before(self.cut)? {
            number = pages.writable(number)?;
            budget.pages = budget.pages.saturating_sub(1);
        }
        if has_overflow {
            budget.visits = budget.visits.saturating_sub(1);
            let view = pages.view();
            let runs = view.page(number)?.long_values().map(|long| long.run);
            let mut ahead = budget.pages;
            for run in runs.filter(|run| run.end() > self.cut) {
                if ahead == 0 {
                    break;
                }
                ahead = ahead.saturating_sub(run.pages());
                if !view.is_resident(run.page) {
                    view.will_need(run.page, run.pages());
                }
            }
            for index in 0..pages.page(number)?.count() {
                let Value::Long(long) = pages.page(number)?.value(index) else {
                    continue;
                };
                let old = long.run;
                // A run stays if there is no room for it before the cut.
                if let Some(new) = pages.move_run(old, self.cut)? {
                    number = pages.writable(number)?;
                    new.replace_in(pages.page_mut(number).payload_mut(index));
                    budget.pages = budget.pages.saturating_sub(old.pages());
                }
            }
        }
        Ok(number)
    }
}
