//! The steps of a vacuum and of the garbage collection.
//!
//! A *pass* walks over all trees, a few pages at a time, as part of ordinary batches: in a
//! copy-on-write tree, a moved page is a changed page. To return free space to the file system, it
//! copies every page at or after a *cut* to a free page before it. After a checkpoint the old
//! copies are free, and the file is truncated at the cut (`truncation`). Such a pass reads all
//! branches, but only those leaves that it moves or that have values outside them.
//!
//! Invariant: a step reads a value only if there is free space to move it to, and charges all reads
//! to its budget. So the writes queued after the step wait for a few MiB and one value at most.
//!
//! Readers are not disturbed. A page that a reader holds is not free, so the file is not truncated
//! there. A vacuum's progress is not stored in the file. After a crash the next vacuum starts from
//! the beginning.

use super::batch_pages::BatchPages;
use super::pack;
use super::tree_writer::TreeWriter;
use super::upgrade::Upgraded;
use crate::backend::{MAX_TREES, Result};
use crate::btree::page::{
    LongValue, MAX_DEPTH, PAGE_BYTES, PageNumber, PathStep, Place, Root, SEGMENT_BYTES,
    SEGMENT_PAGES, extent_of, joined,
};
use crate::btree::read::TreeCursor;
use crate::btree::value_log::{Goal, StepEnd, VacuumPass};
use crate::tuning::VACUUM_STEP_BYTES;

const PAGE: u64 = PAGE_BYTES as u64;

/// The result of a visit to a branch or a leaf.
enum Visited {
    Whole,
    /// The visit is incomplete, and the vacuum or GC pass continues at this key.
    Until(Vec<u8>),
    /// The vacuum or GC pass cannot continue, because there is no free space to move a page to.
    NoRoom,
}

/// The slot of a value that is about to move, and its place and checksum.
type Moving = (usize, LongValue<'static>);

/// The rest of a vacuum or GC step's budget, in bytes.
struct Budget {
    /// The budget for tree pages, and for the values in segments that their leaves refer to.
    visits: u64,
    /// The budget for the values that move, and for the value segments that are read before a
    /// move.
    reads: u64,
    writes: u64,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.visits == 0 || self.reads == 0 || self.writes == 0
    }

    fn visit(&mut self, bytes: u64) {
        self.visits = self.visits.saturating_sub(bytes);
    }

    fn read(&mut self, bytes: u64) {
        self.reads = self.reads.saturating_sub(bytes);
    }

    fn write(&mut self, bytes: u64) {
        self.writes = self.writes.saturating_sub(bytes);
    }
}

/// One step of a vacuum or GC pass.
struct Step<'s, 'b> {
    pass: &'s mut VacuumPass,
    pages: &'s mut BatchPages<'b>,
    budget: Budget,
    /// The length in pages of the shortest overflow run for which this step has found no free
    /// space. The search is slow, so it is not repeated for runs that are at least as long.
    homeless_run: Option<u64>,
}

impl VacuumPass {
    /// Runs one step of a vacuum or GC pass, which visits about `bytes`.
    pub(crate) fn step(
        &mut self,
        pages: &mut BatchPages<'_>,
        roots: &mut [Root; MAX_TREES],
        bytes: u64,
    ) -> Result<StepEnd> {
        // The pages to move and the free pages may both have been unused for a long time, and so
        // may not be in memory.
        if !self.is_gc() {
            pages.expect_absent();
        }
        let budget = Budget {
            visits: bytes,
            reads: bytes.max(VACUUM_STEP_BYTES),
            writes: if self.is_gc() { bytes } else { bytes / 4 },
        };
        let mut step = Step {
            pass: self,
            pages,
            budget,
            homeless_run: None,
        };
        step.run(roots)
    }
}

impl Step<'_, '_> {
    fn run(&mut self, roots: &mut [Root; MAX_TREES]) -> Result<StepEnd> {
        while let Some(root) = roots.get_mut(self.pass.tree) {
            if self.budget.is_spent() {
                return Ok(StepEnd::BudgetSpent);
            }
            self.pages.work_on(self.pass.tree);
            let mut next = None;
            match (self.visit(root, &mut next)?, next) {
                (Visited::NoRoom, _) => return Ok(StepEnd::NoRoom),
                (Visited::Until(key), _) | (Visited::Whole, Some(key)) => self.pass.key = key,
                (Visited::Whole, None) => {
                    self.pass.tree += 1;
                    self.pass.key.clear();
                }
            }
        }
        Ok(StepEnd::Complete)
    }

    fn is_behind_cut(&self, page: PageNumber) -> bool {
        self.pass.cut().is_some_and(|cut| page >= cut)
    }

    /// Visits the lowest branch on the path to the pass's key. Sets `next` to the first key after
    /// that branch.
    fn visit(&mut self, root: &mut Root, next: &mut Option<Vec<u8>>) -> Result<Visited> {
        let Some(mut number) = root.page else {
            return Ok(Visited::Whole);
        };
        let mut steps = Vec::with_capacity(8);
        loop {
            self.budget.visit(PAGE);
            // A corrupt page is recorded in the damage log, and must not prevent other pages from
            // moving.
            let Ok(page) = self.pages.page(number) else {
                self.pass.has_met_damage = true;
                return Ok(Visited::Whole);
            };
            if self.pass.is_gc() && steps.is_empty() && !page.has_overflow() {
                return Ok(Visited::Whole);
            }
            if page.is_leaf() {
                return match self.pass.goal {
                    Goal::Upgrade => self.upgrade_leaf(root, steps, number),
                    Goal::PackLeaves => Ok(Visited::Whole),
                    _ => self.move_leaf(root.page.insert(number), page.has_overflow()),
                };
            }
            if steps.len() == MAX_DEPTH {
                return Err(self.pages.view().too_deep(number));
            }
            let index = page.child_for(&self.pass.key);
            steps.push(PathStep {
                page: number,
                index,
            });
            if page.level() == 1 {
                break;
            }
            if index + 1 < page.count() {
                *next = Some(joined(page.key_parts(index + 1)));
            }
            number = page.child_page(index);
        }
        match self.pass.goal {
            Goal::Upgrade => self.upgrade_child(root, steps),
            Goal::PackLeaves => self.pack_branch(root, &mut steps),
            _ => self.move_branch(root, &mut steps),
        }
    }

    /// Upgrades the leaf that the last of the branches `steps` leads to.
    fn upgrade_child(&mut self, root: &mut Root, steps: Vec<PathStep>) -> Result<Visited> {
        let PathStep { page, index } = steps[steps.len() - 1];
        if index == 0 {
            self.read_ahead(steps[steps.len() - 1])?;
        }
        let branch = self.pages.page(page)?;
        let next = (index + 1 < branch.count()).then(|| joined(branch.key_parts(index + 1)));
        let leaf = branch.child_page(index);
        Ok(match (self.upgrade_leaf(root, steps, leaf)?, next) {
            (Visited::Whole, Some(next)) => Visited::Until(next),
            (visited, _) => visited,
        })
    }

    fn upgrade_leaf(
        &mut self,
        root: &mut Root,
        mut path: Vec<PathStep>,
        leaf: PageNumber,
    ) -> Result<Visited> {
        path.push(PathStep {
            page: leaf,
            index: 0,
        });
        let mut writer = TreeWriter {
            pages: self.pages,
            tree: self.pass.tree,
            root,
            cursor: &mut TreeCursor::default(),
            headers: None,
            payload: &mut Vec::new(),
        };
        let visited = match writer.upgrade(&mut path, &mut self.budget.reads)? {
            Upgraded::Before => return Ok(Visited::Whole),
            Upgraded::NoRoom => return Ok(Visited::NoRoom),
            Upgraded::Damaged => {
                self.pass.has_met_damage = true;
                return Ok(Visited::Whole);
            }
            Upgraded::Until(key) => Visited::Until(key),
            Upgraded::Now { lacks_checksums } => {
                self.pass.has_left_entries |= lacks_checksums;
                Visited::Whole
            }
        };
        self.budget.write(PAGE);
        self.pass.gained_leaves += 1;
        Ok(visited)
    }

    fn pack_branch(&mut self, root: &mut Root, steps: &mut [PathStep]) -> Result<Visited> {
        let packed = pack::branch(self.pages, root, steps)?;
        self.budget.visit(packed.read_leaves * PAGE);
        self.budget.write(packed.written_leaves * PAGE);
        self.pass.gained_leaves += packed.saved_leaves;
        Ok(if packed.lacks_room {
            Visited::NoRoom
        } else if packed.is_merged {
            Visited::Until(self.pass.key.clone())
        } else {
            Visited::Whole
        })
    }

    /// Relocates, where necessary, the branches on the path `steps`, and the leaves of the lowest
    /// branch from the path's child on. Stops early if the budget or the free space runs out.
    fn move_branch(&mut self, root: &mut Root, steps: &mut [PathStep]) -> Result<Visited> {
        if steps.iter().any(|step| self.is_behind_cut(step.page)) {
            self.pages.make_path_writable(root, steps)?;
            self.budget.write(steps.len() as u64 * PAGE);
            if steps.iter().any(|step| self.is_behind_cut(step.page)) {
                return Ok(Visited::NoRoom);
            }
        }
        let last = steps[steps.len() - 1];
        let mut branch = last.page;
        self.read_ahead(last)?;
        for index in last.index..self.pages.page(branch)?.count() {
            let page = self.pages.page(branch)?;
            let child = page.child(index);
            if index > last.index && self.budget.is_spent() {
                return Ok(Visited::Until(joined(page.key_parts(index))));
            }
            let mut leaf = child.page;
            let visited = self.move_leaf(&mut leaf, child.has_overflow)?;
            if leaf != child.page {
                self.pages.make_path_writable(root, steps)?;
                branch = steps[steps.len() - 1].page;
                self.pages.page_mut(branch).set_child_page(index, leaf);
            }
            if !matches!(visited, Visited::Whole) {
                return Ok(visited);
            }
        }
        Ok(Visited::Whole)
    }

    /// Asks the kernel to read ahead the leaves of a branch that the vacuum or GC pass will read,
    /// starting at `from`.
    fn read_ahead(&self, from: PathStep) -> Result<()> {
        let branch = self.pages.page(from.page)?;
        let reads_all = matches!(self.pass.goal, Goal::Upgrade);
        for child in (from.index..branch.count()).map(|index| branch.child(index)) {
            let is_read = reads_all || self.is_behind_cut(child.page) || child.has_overflow;
            if is_read && self.pages.is_absent(child.page) {
                self.pages.view().will_need(child.page, 1);
            }
        }
        Ok(())
    }

    /// Relocates a leaf that lies at or after the truncation point, and those of its values that
    /// must move, as far as free space allows. Stores the leaf's new page number in `leaf`.
    fn move_leaf(&mut self, leaf: &mut PageNumber, has_overflow: bool) -> Result<Visited> {
        if let Some(cut) = self.pass.cut().filter(|cut| *leaf >= *cut)
            && self.pages.has_room_before(cut)?
            && self.pages.verified(*leaf).is_ok()
        {
            *leaf = self.pages.writable(*leaf)?;
            self.budget.write(PAGE);
        }
        let mut visited = Visited::Whole;
        if has_overflow && self.pages.page(*leaf).is_ok() {
            visited = self.move_values(leaf)?;
        }
        Ok(if self.is_behind_cut(*leaf) {
            Visited::NoRoom
        } else {
            visited
        })
    }

    /// Moves the values of a leaf from the pass's key on, until the budget is spent.
    fn move_values(&mut self, leaf: &mut PageNumber) -> Result<Visited> {
        let (moving, visited) = self.choose_values(*leaf)?;
        let Some(first) = moving.first().map(|(_, long)| long.place) else {
            return Ok(visited);
        };
        if self.pages.verified(*leaf).is_err() {
            return Ok(Visited::Whole);
        }
        let view = self.pages.view();
        if view.lacks(first.pages()) || self.pages.is_cold() {
            view.fetch_segments(moving.iter().map(|(_, long)| long.place));
        }
        view.prefetch_values(moving.iter().map(|(_, long)| long.place));
        let mut copy = Vec::new();
        for (slot, old) in moving {
            if let Some(new) = self.pages.move_value(&old, self.pass.cut(), &mut copy)? {
                *leaf = self.pages.writable(*leaf)?;
                self.pages.page_mut(*leaf).set_place(slot, new);
            }
        }
        Ok(visited)
    }

    /// Returns the values that are to move now, and charges them to the budget.
    fn choose_values(&mut self, leaf: PageNumber) -> Result<(Vec<Moving>, Visited)> {
        let view = self.pages.view();
        let page = view.page(leaf)?;
        let first = page.find(&self.pass.key).unwrap_or_else(|slot| slot);
        let mut moving = Vec::new();
        let mut key = page.prefix().to_vec();
        self.budget.visit(PAGE);
        for (slot, long) in page.long_values().skip_while(|(slot, _)| *slot < first) {
            let place = long.place;
            if let Place::Segment(position) = place {
                self.budget.visit(position.len() as u64);
            }
            if !must_move(&self.pass.goal, place)
                || !has_room(self.pass, self.pages, place, &mut self.homeless_run)
            {
                continue;
            }
            if !moving.is_empty() && (self.budget.reads == 0 || self.budget.writes == 0) {
                return Ok((moving, Visited::Until(joined(page.key_parts(slot)))));
            }
            self.budget.read(bytes_to_read(self.pass, place));
            self.budget.write(place.len() as u64);
            key.truncate(page.prefix_len());
            key.extend_from_slice(page.suffix(slot));
            let checksum = page.entry(slot).outside(&key).and_then(|it| it.checksum);
            moving.push((slot, LongValue::new(place, &[], checksum)));
        }
        Ok((moving, Visited::Whole))
    }
}

fn must_move(goal: &Goal, place: Place) -> bool {
    match (goal, place) {
        (Goal::EmptySegments(victims), Place::Segment(position)) => {
            victims.get(position.segment()) == Some(&true)
        }
        (Goal::EmptyEnd(cut), Place::Segment(position)) => {
            extent_of(position.segment()).end() > *cut
        }
        (Goal::EmptyEnd(cut), Place::Run(_)) => place.pages().end() > *cut,
        (Goal::GatherPages(cut), Place::Run(run)) => {
            run.page >= *cut && run.pages() < (SEGMENT_PAGES / 2).max(2)
        }
        _ => false,
    }
}

/// Returns whether a value would find room before the vacuum's truncation point, if the vacuum or
/// GC pass has one.
fn has_room(
    pass: &VacuumPass,
    pages: &BatchPages<'_>,
    place: Place,
    homeless_run: &mut Option<u64>,
) -> bool {
    let Some(cut) = pass.cut() else {
        return true;
    };
    let Place::Run(run) = place else {
        return pages.can_move_before(place, cut);
    };
    if homeless_run.is_some_and(|shortest| shortest <= run.pages()) {
        return false;
    }
    let has_room = pages.can_move_before(place, cut);
    if !has_room {
        *homeless_run = Some(run.pages());
    }
    has_room
}

/// Returns how many bytes must be read to move the value at `place`. The first value of a segment
/// is charged for reading the whole segment.
fn bytes_to_read(pass: &mut VacuumPass, place: Place) -> u64 {
    let Place::Segment(position) = place else {
        return place.len() as u64;
    };
    let segment = position.segment() as u64;
    pass.read_segments.grow(segment + 1);
    if pass.read_segments.set(segment, true) {
        SEGMENT_BYTES
    } else {
        position.len() as u64
    }
}
