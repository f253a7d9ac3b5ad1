//! Walks the branches of a checkpoint, to find the damaged ones and the pages that are reached.
//!
//! It reads through the file and verifies each page, whatever readers have seen before.

use rustc_hash::{FxHashMap, FxHashSet};

use super::{Checkpointed, flipped_bit};
use crate::backend::{KeySpan, TreeId};
use crate::btree::page::{
    self, Bitmap, MAX_DEPTH, PAGE_BYTES, PageLink, PageNumber, TreePage, joined,
};
use crate::disk::File;

/// The place of a page in its tree.
#[derive(Clone)]
pub(super) struct Spot {
    pub(super) tree: TreeId,
    pub(super) link: PageLink,
    pub(super) keys: KeySpan,
}

pub(super) struct Survey<'s> {
    pub(super) file: &'s dyn File,
    pub(super) checkpointed: &'s Checkpointed,
    kept_twice: Option<TreeId>,
    /// The pages that a root or a readable branch refers to.
    pub(super) reached: Bitmap,
    /// The branches, and the leaves of the tree that is kept twice, that are intact or have one flipped bit.
    readable: FxHashMap<PageNumber, PageLink>,
    /// The unreadable pages that are branches, or may be.
    pub(super) holes: Vec<Spot>,
}

impl<'s> Survey<'s> {
    pub(super) fn of(
        file: &'s dyn File,
        checkpointed: &'s Checkpointed,
        kept_twice: Option<TreeId>,
    ) -> Self {
        let mut survey = Self {
            file,
            checkpointed,
            kept_twice,
            reached: Bitmap::default(),
            readable: FxHashMap::default(),
            holes: Vec::new(),
        };
        survey.reached.grow(survey.end());
        let state = &checkpointed.state;
        for (tree, root) in (0..).map(TreeId).zip(&state.roots) {
            if let Some(link) = PageLink::root(root, state.number) {
                let keys = KeySpan::default();
                survey.visit(Spot { tree, link, keys });
            }
        }
        survey
    }

    /// Returns the number of pages in the file.
    pub(super) fn end(&self) -> u64 {
        self.file.len().unwrap_or(0) / PAGE_BYTES as u64
    }

    fn visit(&mut self, spot: Spot) {
        let Spot { tree, link, .. } = spot;
        if link.depth == MAX_DEPTH {
            return;
        }
        // A store of an earlier release has no copies yet, so a flipped bit is corrected there too.
        let is_own = self.kept_twice == Some(tree);
        let Some((page, is_corrected)) = self.linked(link) else {
            self.holes.extend((link.level != Some(0)).then_some(spot));
            return;
        };
        if is_corrected && !self.is_confirmed(&page, &spot) {
            self.holes.push(spot);
            return;
        }
        if page.is_branch() || is_own {
            self.readable.insert(link.page, link);
        }
        self.reach(link.page);
        if page.is_leaf() {
            return;
        }
        for index in 0..page.count() {
            let link = link.child(&page, index);
            self.reach(link.page);
            if page.level() > 1 || is_own {
                let keys = spot.keys.of_child(&page, index);
                self.visit(Spot { tree, link, keys });
            }
        }
    }

    fn reach(&mut self, number: PageNumber) {
        if number.0 < self.checkpointed.live.len() as u64 * page::CHUNK_PAGES {
            self.reached.grow(number.0 + 1);
            self.reached.set(number.0, true);
        }
    }

    /// Returns whether the readable children of a corrected page are those that it describes.
    fn is_confirmed(&self, page: &TreePage, spot: &Spot) -> bool {
        let is_right = |index| {
            let link = spot.link.child(page, index);
            let keys = spot.keys.of_child(page, index);
            self.page(link.page).is_none_or(|(child, _)| {
                let mut slots = child.first_key()..child.count();
                link.describes(&child)
                    && slots.all(|slot| keys.contains(&joined(child.key_parts(slot))))
            })
        };
        page.is_leaf() || (0..page.count()).all(is_right)
    }

    /// Returns a leaf or a branch, and whether a flipped bit was corrected in it.
    pub(super) fn page(&self, number: PageNumber) -> Option<(TreePage, bool)> {
        let mut bytes = read(self.file, number)?;
        let is_corrected = flipped_bit::correct(&mut bytes);
        page::verify(&bytes, number).ok()?;
        let page = TreePage::parse(&bytes);
        (page.is_leaf() || page.is_branch()).then_some((page, is_corrected))
    }

    fn linked(&self, link: PageLink) -> Option<(TreePage, bool)> {
        let found = self.page(link.page);
        found.filter(|(page, _)| link.describes(page))
    }

    /// Returns the content of a page that needs no orphans.
    pub(super) fn readable(&self, number: PageNumber) -> Option<Vec<u8>> {
        let (page, _) = self.linked(*self.readable.get(&number)?)?;
        Some(page.sealed_bytes())
    }

    /// Returns the pages that are readable or holes.
    pub(super) fn inspected(&self) -> FxHashSet<PageNumber> {
        let holes = self.holes.iter().map(|hole| hole.link.page);
        self.readable.keys().copied().chain(holes).collect()
    }
}

pub(super) fn read(file: &dyn File, number: PageNumber) -> Option<[u8; PAGE_BYTES]> {
    let mut bytes = [0; PAGE_BYTES];
    let offset = number.0.checked_mul(PAGE_BYTES as u64)?;
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}
