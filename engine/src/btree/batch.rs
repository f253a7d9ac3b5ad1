//! The open batch. It reads its own changes, and ends published or undone.
//!
//! Invariant: a batch changes only pages that it made itself, and its own copy of the state. To
//! undo it is therefore to free its pages. If an operation fails halfway, the trees of the
//! batch are incomplete, and the batch can only be dropped.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::MutexGuard;

use super::batch_pages::BatchPages;
use super::bulk;
use super::leaf::{LongValue, OVERFLOW_REF_BYTES, Value};
use super::page::{MAX_INLINE_ENTRY_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use super::path::Cursor;
use super::prefetch;
use super::read;
use super::snapshot::root_of;
use super::state::{Root, StoreState};
use super::store::Store;
use super::sums;
use super::write::{Writer, check_length};
use crate::backend::{
    Applied, BackendError, Batch, Bounds, Direction, Entry, Keep, MAX_TREES, Peek, PeekVisitor,
    Read, Result, Sums, TreeId, Visitor, put_with_copy,
};

#[derive(Debug)]
pub(super) struct WriteBatch<'b> {
    store: &'b Store,
    _writer: MutexGuard<'b, ()>,
    state: StoreState,
    pages: BatchPages<'b>,
    /// The last position in each tree.
    cursors: [RefCell<Cursor>; MAX_TREES],
    /// The error that made the batch unusable.
    broken: Option<String>,
}

impl<'b> WriteBatch<'b> {
    pub(super) fn begin(store: &'b Store) -> Result<Self> {
        let writer = store.writer();
        store.check_writable()?;
        store.recycle();
        let state = *store.published().pin();
        Ok(Self {
            store,
            _writer: writer,
            state,
            pages: BatchPages::new(store, state.number + 1),
            cursors: Default::default(),
            broken: None,
        })
    }

    /// Returns whether the sums of a tree are those of its root page, if that can be read.
    fn has_sums(&self, root: &Root) -> bool {
        match root.page {
            0 => root.sums == Sums::default(),
            page => self
                .pages
                .page(page)
                .map_or(true, |page| page.own_sums() == root.sums),
        }
    }

    fn check_broken(&self) -> Result<()> {
        match &self.broken {
            Some(message) => Err(BackendError::BrokenBatch(message.clone())),
            None => Ok(()),
        }
    }

    /// Runs an operation on one tree. If it fails, the batch becomes unusable.
    fn write<T>(
        &mut self,
        tree: TreeId,
        operation: impl FnOnce(&mut Writer<'_, 'b>) -> Result<T>,
    ) -> Result<T> {
        self.check_broken()?;
        let index = usize::from(tree.0);
        root_of(&self.state.roots, tree)?;
        let done = operation(&mut Writer {
            pages: &mut self.pages,
            root: &mut self.state.roots[index],
            cursor: self.cursors[index].get_mut(),
        });
        done.map_err(|error| self.note(error))
    }

    /// Finds the value of `key`.
    fn find(&self, tree: TreeId, key: &[u8]) -> Result<Option<Value<'_>>> {
        self.check_broken()?;
        let root = root_of(&self.state.roots, tree)?;
        if root.page == 0 {
            return Ok(None);
        }
        // Keeps the position, because a key that is read is often written next.
        let mut cursor = self.cursors[usize::from(tree.0)].borrow_mut();
        let view = self.pages.view();
        cursor.seek(view, root.page, key)?;
        if !cursor.found {
            return Ok(None);
        }
        let leaf = cursor.path.leaf();
        Ok(Some(view.page(leaf.page)?.value(leaf.index)))
    }

    /// Whether [`Batch::put_and_keep`] can move the old value's run to the other entry. The old
    /// value must lie in a run as a whole, and the new reference to it must fit a leaf.
    fn can_keep_run(&self, tree: TreeId, key: &[u8], keep: &Keep<'_>) -> Result<bool> {
        let Some(Value::Long(long)) = self.find(tree, key)? else {
            return Ok(false);
        };
        let entry = keep.key.len() + OVERFLOW_REF_BYTES + keep.head.len() + long.beginning.len();
        let value = keep.head.len() + long.len();
        Ok(long.before().is_empty()
            && entry <= MAX_INLINE_ENTRY_BYTES
            && keep.key.len() <= MAX_KEY_BYTES
            && value <= MAX_VALUE_BYTES)
    }

    fn note(&mut self, error: BackendError) -> BackendError {
        // These two are found before anything changes.
        let harmless = matches!(
            error,
            BackendError::KeyTooLong { .. } | BackendError::ValueTooLong { .. }
        );
        if harmless {
            return error;
        }
        self.broken = Some(error.to_string());
        self.store.stop_writes_unless_full(error)
    }
}

impl Read for WriteBatch<'_> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let value = self.find(tree, key)?;
        let whole = |value| read::whole(self.pages.view(), &value);
        value.map(whole).transpose()
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        Ok(self.find(tree, key)?.as_ref().map(read::peek))
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.check_broken()?;
        let root = root_of(&self.state.roots, tree)?;
        read::scan(self.pages.view(), root, bounds, direction, visit)
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        self.check_broken()?;
        let root = root_of(&self.state.roots, tree)?;
        read::peek_scan(self.pages.view(), root, bounds, direction, visit)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        self.check_broken()?;
        sums::within(self.pages.view(), root_of(&self.state.roots, tree)?, bounds)
    }
}

impl Batch for WriteBatch<'_> {
    fn prefetch(&self, tree: TreeId, keys: &[&[u8]]) {
        if let Ok(root) = root_of(&self.state.roots, tree) {
            prefetch::leaves(self.pages.view(), root, keys);
        }
    }

    fn read_ahead(&mut self, tree: TreeId, keys: &[&[u8]], whole: bool) {
        if let Ok(root) = root_of(&self.state.roots, tree)
            && prefetch::read_ahead(&self.pages, root, keys, whole)
        {
            self.pages.set_cold();
        }
    }

    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.write(tree, |writer| writer.put(key, value))
    }

    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        check_length(key, value)?;
        if !self.can_keep_run(tree, key, &keep)? {
            return put_with_copy(self, tree, key, value, keep);
        }
        root_of(&self.state.roots, keep.tree)?;
        let former = self.write(tree, |writer| writer.replace_keeping_run(key, value))?;
        let former = LongValue::decode(&former);
        self.write(keep.tree, |writer| {
            writer.put_kept_run(keep.key, keep.head, &former)
        })
    }

    fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        self.write(tree, |writer| bulk::append(writer, entries))
    }

    fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        self.write(tree, |writer| writer.delete(key))
    }

    fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        self.write(tree, |writer| writer.delete_range(bounds))
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        let pages = bytes.div_ceil(super::page::PAGE_BYTES) as u64;
        let reserved = self.store.space().reserve(self.store.page_file(), pages);
        reserved.map_err(|error| self.store.stop_writes_unless_full(error))
    }

    fn vacuum_step(&mut self) -> Result<bool> {
        self.check_broken()?;
        let Some(mut pass) = self.store.space().vacuum_pass() else {
            return Ok(false);
        };
        for cursor in &mut self.cursors {
            cursor.get_mut().valid = false;
        }
        let more = pass.step(&mut self.pages, &mut self.state.roots);
        let more = more.map_err(|error| self.note(error))?;
        self.store.space().set_vacuum_pass(more.then_some(pass));
        Ok(more)
    }

    fn publish(mut self: Box<Self>, applied: Applied) -> Result<()> {
        self.check_broken()?;
        self.store.check_writable()?;
        self.state.number = self.pages.birth();
        let is_logged = std::mem::replace(&mut self.state.applied, applied) != applied;
        debug_assert!(self.state.roots.iter().all(|root| self.has_sums(root)));
        // A checkpoint reads state and space under the same lock, so that they always match.
        let mut space = self.store.space();
        self.store.published().publish(self.state);
        let before = space.unwritten_pages();
        space.publish(self.state.number, self.pages.take_leftovers());
        if !is_logged {
            let added = space.unwritten_pages().saturating_sub(before);
            space.add_unlogged(added);
        }
        Ok(())
    }
}

impl Drop for WriteBatch<'_> {
    fn drop(&mut self) {
        // Does nothing if the batch was published.
        self.store.space().abort();
    }
}
