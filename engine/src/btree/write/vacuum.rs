//! Online vacuum: returns free space to the file system.
//!
//! A *pass* walks over all trees and copies every page at or behind a *cut* to a free page
//! before it. It moves a few pages at a time, as part of ordinary batches: in a copy-on-write
//! tree, a moved page is a changed page. After a checkpoint the old copies are free, and the
//! file is truncated at the cut (`truncation`). A pass reads all branches, but only those leaves
//! that it moves or that have values outside them. The garbage collection uses a pass without a cut.
//!
//! Readers are not disturbed. A page that a reader holds is not free, so the file is not
//! truncated there. The file says nothing about a vacuum. After a crash the next vacuum starts
//! from the beginning.

use super::batch_pages::BatchPages;
use crate::backend::{MAX_TREES, Result};
use crate::btree::page::{MAX_DEPTH, PAGE_BYTES, PathStep, Place, Root, extent_of, joined};
use crate::btree::value_log::VacuumPass;

const PAGE: u64 = PAGE_BYTES as u64;

/// The next place to visit.
enum Visited {
    /// The pass continues at this key.
    Until(Vec<u8>),
    /// The tree is done, and the pass continues in the next one.
    End,
    /// The pass cannot continue: there is no free page before the target end of the file.
    NoRoom,
}

/// The rest of a step's budget, in bytes.
struct VacuumBudget {
    moves: u64,
    visits: u64,
}

impl VacuumBudget {
    fn is_spent(&self) -> bool {
        self.moves == 0 || self.visits == 0
    }

    fn spend(&mut self, visited: u64, moved: u64) {
        self.visits = self.visits.saturating_sub(visited);
        self.moves = self.moves.saturating_sub(moved);
    }
}

impl VacuumPass {
    /// Visits about `bytes`. Returns whether the pass has more to do.
    pub(crate) fn step(
        &mut self,
        pages: &mut BatchPages<'_>,
        roots: &mut [Root; MAX_TREES],
        bytes: u64,
    ) -> Result<bool> {
        // Neither the pages to move nor the free ones need have been used for a long time.
        if !self.is_gc() {
            pages.expect_absent();
        }
        let moves = if self.is_gc() { bytes } else { bytes / 4 };
        let mut budget = VacuumBudget {
            moves,
            visits: bytes,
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
        &mut self,
        pages: &mut BatchPages<'_>,
        root: &mut Root,
        budget: &mut VacuumBudget,
    ) -> Result<Visited> {
        if root.page == 0 {
            return Ok(Visited::End);
        }
        let mut steps = Vec::with_capacity(8);
        let mut next = None;
        let mut number = root.page;
        loop {
            budget.spend(PAGE, 0);
            // A damaged page is in the damage log, and must not keep the others from moving.
            let Ok(page) = pages.page(number) else {
                return Ok(next.map_or(Visited::End, Visited::Until));
            };
            if self.is_gc() && steps.is_empty() && !page.has_overflow() {
                return Ok(Visited::End);
            }
            if page.is_leaf() {
                // The tree is a single leaf.
                let has_overflow = page.has_overflow();
                root.page = self.move_leaf(pages, number, has_overflow, budget)?;
                return Ok(if root.page < self.cut {
                    Visited::End
                } else {
                    Visited::NoRoom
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
            budget.spend(0, steps.len() as u64 * PAGE);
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

    fn must_move(&self, place: Place) -> bool {
        match place {
            Place::Segment(position) => {
                extent_of(position.segment()).end() > self.cut
                    || self.victims.get(position.segment()) == Some(&true)
            }
            Place::Run(_) => place.pages().end() > self.cut,
        }
    }

    /// Moves a leaf and its values, as far as they must move and there is room. Returns the leaf's new
    /// number.
    fn move_leaf(
        &mut self,
        pages: &mut BatchPages<'_>,
        mut number: u64,
        has_overflow: bool,
        budget: &mut VacuumBudget,
    ) -> Result<u64> {
        if has_overflow && pages.page(number).is_err()
            || number >= self.cut && pages.verified(number).is_err()
        {
            return Ok(number);
        }
        if number >= self.cut && pages.has_room_before(self.cut)? {
            number = pages.writable(number)?;
            budget.spend(0, PAGE);
        }
        if !has_overflow {
            return Ok(number);
        }
        let view = pages.view();
        let mut moving = Vec::new();
        budget.spend(PAGE, 0);
        for (slot, long) in view.page(number)?.long_values() {
            if let Place::Segment(position) = long.place {
                budget.spend(position.len() as u64, 0);
            }
            if self.must_move(long.place) {
                view.prefetch_value(long.place);
                moving.push((slot, long.place));
            }
        }
        if !moving.is_empty() && pages.verified(number).is_err() {
            return Ok(number);
        }
        if moving
            .first()
            .is_some_and(|(_, place)| view.fetch(place.pages()) || pages.is_cold())
        {
            view.fetch_to_move(moving.iter().map(|(_, place)| *place));
        }
        let mut copy = Vec::new();
        for (slot, old) in moving {
            if pages.is_intact(old, &mut self.verified)
                && let Some(new) = pages.move_value(old, self.cut, &mut copy)?
            {
                number = pages.writable(number)?;
                new.encode(pages.page_mut(number).payload_mut(slot));
                budget.spend(0, old.len() as u64);
            }
        }
        Ok(number)
    }
}
