//! The path from the root of a tree to a leaf.

use crate::backend::Result;
use crate::btree::file::{SLOT_LINES, StateView};
use crate::btree::page::{LeafEntry, MAX_DEPTH, PageNumber, PathStep, TreePage};

/// The pages from the root (first) to a leaf (last).
///
/// The steps are on the heap, because each batch has a path for each tree, and uses few of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Path {
    steps: Vec<PathStep>,
}

impl Path {
    pub(crate) fn steps(&self) -> &[PathStep] {
        &self.steps
    }

    pub(crate) fn steps_mut(&mut self) -> &mut [PathStep] {
        &mut self.steps
    }

    pub(crate) fn leaf(&self) -> PathStep {
        self.steps.last().copied().unwrap_or_default()
    }

    fn push(&mut self, view: StateView<'_>, page: PageNumber, index: usize) -> Result<()> {
        if self.steps.len() == MAX_DEPTH {
            return Err(view.too_deep(page));
        }
        self.steps.push(PathStep { page, index });
        Ok(())
    }

    /// Moves to `key`, or to its insertion point. Returns whether the key exists.
    pub(crate) fn descend(
        &mut self,
        view: StateView<'_>,
        root: PageNumber,
        key: &[u8],
    ) -> Result<bool> {
        self.steps.clear();
        let mut number = root;
        let mut page = view.page(root)?;
        loop {
            if page.is_leaf() {
                let found = page.find(key);
                self.push(view, number, found.unwrap_or_else(|index| index))?;
                return Ok(found.is_ok());
            }
            let index = page.child_for(key);
            self.push(view, number, index)?;
            number = page.child_page(index);
            view.prefetch(number, SLOT_LINES);
            page = view.page(number).inspect_err(|_| view.suspect(page))?;
        }
    }

    /// Whether the leaf is the last of the tree.
    pub(crate) fn is_rightmost(&self, view: StateView<'_>) -> Result<bool> {
        for step in &self.steps[..self.steps.len().saturating_sub(1)] {
            if step.index + 1 != view.page(step.page)?.count() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The last position in one tree. The next operation on the same key or leaf need not start at
/// the root.
#[derive(Debug, Default)]
pub(crate) struct TreeCursor {
    pub(crate) path: Path,
    /// Whether the cached root-to-leaf path still matches the tree, so that a seek may reuse it.
    pub(crate) valid: bool,
    /// The last key searched for.
    key: Vec<u8>,
    /// Whether the last key searched for exists.
    pub(crate) found: bool,
    /// The leaf of the last verified miss, and whether its branches were verified too.
    verified: Option<(PageNumber, bool)>,
}

impl TreeCursor {
    /// Moves to `key`, or to its insertion point.
    pub(crate) fn seek(&mut self, view: StateView<'_>, root: PageNumber, key: &[u8]) -> Result<()> {
        if self.valid && self.key == key {
            return Ok(());
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        // Reading may fail, so the cursor is marked valid only afterwards.
        let was_valid = std::mem::take(&mut self.valid);
        if !(was_valid && self.seek_in_leaf(view, key)?) {
            self.found = self.path.descend(view, root, key)?;
        }
        self.valid = true;
        Ok(())
    }

    /// Moves like [`TreeCursor::seek`], and returns the entry of `key`.
    #[inline]
    pub(crate) fn entry<'v>(
        &mut self,
        view: StateView<'v>,
        root: PageNumber,
        key: &[u8],
    ) -> Result<Option<LeafEntry<'v>>> {
        self.seek(view, root, key)?;
        let leaf = self.path.leaf();
        if self.found {
            return Ok(Some(view.entry(view.page(leaf.page)?, leaf.index)));
        }
        Ok(None)
    }

    /// Fails if the last key was not found because a page has changed since its first read. It
    /// verifies the pages that [`find`](super::find) does, but not twice in a row.
    pub(crate) fn verify_miss(&mut self, view: StateView<'_>) -> Result<()> {
        let PathStep { page, index } = self.path.leaf();
        let leaf = view.page(page)?;
        let at_edge = index == 0 || index == leaf.count();
        if (self.verified).is_some_and(|(last, all)| last == page && (all || !at_edge)) {
            return Ok(());
        }
        if at_edge {
            for step in self.path.steps() {
                view.verify_again(view.page(step.page)?)?;
            }
        } else {
            view.verify_again(leaf)?;
        }
        self.verified = Some((page, at_edge));
        Ok(())
    }

    /// Moves to `key` if it certainly belongs to the current leaf: between two of its keys, or
    /// after the last key of the tree.
    fn seek_in_leaf(&mut self, view: StateView<'_>, key: &[u8]) -> Result<bool> {
        let leaf: &TreePage = view.page(self.path.leaf().page)?;
        let found = leaf.find(key);
        if let Err(index) = found {
            let belongs = index > 0 && (index < leaf.count() || self.path.is_rightmost(view)?);
            if !belongs {
                return Ok(false);
            }
        }
        self.found = found.is_ok();
        if let Some(last) = self.path.steps_mut().last_mut() {
            last.index = found.unwrap_or_else(|index| index);
        }
        Ok(true)
    }
}
