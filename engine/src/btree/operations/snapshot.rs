//! A snapshot: a reader's view of one published state.

use std::borrow::Cow;
use std::sync::Arc;

use crate::backend::{
    Applied, Bounds, Direction, Peek, PeekVisitor, Read, Result, Snapshot, Sums, TreeId, Visitor,
};
use crate::btree::file::{Pin, StateView};
use crate::btree::page::{Place, Root};
use crate::btree::read::{self, sums};
use crate::btree::store::TreeStore;

/// A pinned store state. Its pages are not reused until this is dropped.
#[derive(Debug)]
pub(crate) struct BtreeSnapshot {
    store: Arc<TreeStore>,
    pin: Pin,
}

impl BtreeSnapshot {
    pub(crate) fn new(store: &Arc<TreeStore>) -> Self {
        Self {
            store: Arc::clone(store),
            pin: store.published().pin(),
        }
    }

    fn tree(&self, tree: TreeId) -> Result<(StateView<'_>, &Root)> {
        let view = self.store.page_file().pinned(&self.pin);
        Ok((view, root_of(&self.pin.roots, tree)?))
    }
}

pub(crate) fn root_of(roots: &[Root], tree: TreeId) -> Result<&Root> {
    Ok(&roots[tree.index()?])
}

impl Read for BtreeSnapshot {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let (view, root) = self.tree(tree)?;
        let Some(entry) = read::find(view, root, key)? else {
            return Ok(None);
        };
        // Reads the value ahead, because each uncached page would otherwise need its own disk read.
        // `whole` does this itself for an overflow run.
        if view.misses().is_worth_a_look()
            && let Some(place @ Place::Segment(_)) = entry.value.place()
        {
            view.fetch_all(std::iter::once(place));
        }
        view.whole(key, &entry).map(Some)
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let (view, root) = self.tree(tree)?;
        let entry = read::find(view, root, key)?;
        entry.map(|entry| view.peek(key, &entry)).transpose()
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let (view, root) = self.tree(tree)?;
        read::scan(view, root, bounds, direction, visit)
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        let (view, root) = self.tree(tree)?;
        read::peek_scan(view, root, bounds, direction, visit)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        let (view, root) = self.tree(tree)?;
        sums::within(view, root, bounds)
    }
}

impl Snapshot for BtreeSnapshot {
    fn applied(&self) -> Applied {
        self.pin.applied
    }

    fn may_wait(&self, get: Option<(TreeId, &[u8])>) -> bool {
        let misses = &self.store.page_file().misses;
        let Some((tree, key)) = get else {
            return misses.are_recent();
        };
        let is_absent = |(view, root): (StateView<'_>, &Root)| {
            root.page.is_some_and(|page| view.is_absent(page, key))
        };
        misses.is_worth_a_look() && self.tree(tree).is_ok_and(is_absent)
    }

    fn saved_bytes(&self) -> i64 {
        self.pin.saved_bytes.unwrap_or(0)
    }
}
