//! Links from a parent page to a child page: the references that branches store, and the steps of a
//! search path.

use super::header::TreePage;
use super::numbers::{PageNumber, StateNumber};
use super::state::Root;
use crate::backend::Sums;

/// Maximum number of levels of a tree. Each level at least doubles the number of leaves, so no real
/// tree is that deep.
pub(crate) const MAX_DEPTH: usize = 40;

/// A reference from a branch or a state to a page, with the properties that the page must have. The
/// check, the scrub and the inspector follow these links and compare them with the pages.
#[derive(Clone, Copy)]
pub(crate) struct PageLink {
    pub(crate) page: PageNumber,
    /// Upper bound for the birth (creating state) of the linked page. No page is newer than its
    /// parent.
    pub(crate) birth: StateNumber,
    /// The expected level of the page. `None` for a root, which may have any level.
    pub(crate) level: Option<u8>,
    pub(crate) sums: Sums,
    pub(crate) depth: usize,
}

impl PageLink {
    /// Returns the link to the root of a tree in `state`, unless the tree is empty.
    pub(crate) fn root(root: &Root, state: StateNumber) -> Option<Self> {
        Some(Self {
            page: root.page?,
            birth: state,
            level: None,
            sums: root.sums,
            depth: 0,
        })
    }

    /// Returns the link to a child of `branch`, which is the page of this link.
    pub(crate) fn child(self, branch: &TreePage, index: usize) -> Self {
        Self {
            page: branch.child_page(index),
            birth: branch.birth(),
            level: Some(branch.level() - 1),
            sums: branch.child(index).sums,
            depth: self.depth + 1,
        }
    }

    /// Returns whether `page` is a tree page of the expected level.
    pub(crate) fn fits(self, page: &TreePage) -> bool {
        (page.is_leaf() || page.is_branch()) && self.level.is_none_or(|level| level == page.level())
    }

    /// Returns whether `page` has the level, the birth and the counts that this link expects.
    pub(crate) fn describes(self, page: &TreePage) -> bool {
        self.fits(page) && page.birth() <= self.birth && page.own_sums() == self.sums
    }

    /// Returns a description of the corruption if the entry and byte counts `found` in the page
    /// differ from the link's.
    pub(crate) fn wrong_sums(self, found: Sums) -> Option<String> {
        (found != self.sums)
            .then(|| format!("holds {found:?}, but its parent says {:?}", self.sums))
    }
}

/// One step of a root-to-leaf path: a page, and the slot that the search chose in it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PathStep {
    pub(crate) page: PageNumber,
    pub(crate) index: usize,
}
