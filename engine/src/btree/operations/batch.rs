//! The open batch. It reads its own changes, and is finally either published or rolled back.
//!
//! Invariant: until it is published, a batch changes only pages that it made itself, the unused end
//! of a segment, and its own copy of the state. Rolling the batch back therefore only has to free
//! its pages. If an operation fails halfway, the trees of the batch are incomplete, and the batch
//! can only be dropped.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use super::snapshot::root_of;
use super::sweep;
use crate::activity::Activity;
use crate::backend::{
    Applied, BackendError, Batch, BatchHint, BatchUpkeep, Bounds, Direction, Entry, Headers, Keep,
    MAX_TREES, Peek, PeekVisitor, Placement, Read, Result, Sums, TreeId, Unerased, Visitor,
};
use crate::btree::file::Claim;
use crate::btree::page::{
    CHECKSUM_BYTES, LeafEntry, LongValue, MAX_INLINE_ENTRY_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    NewCell, PAGE_BYTES, Root, StoreState, TreePage, Value, append_checksum,
};
use crate::btree::read::{self, TreeCursor, sums};
use crate::btree::space::{Sweep, Vacuum};
use crate::btree::store::{NAME, TreeStore};
use crate::btree::value_log::{Goal, StepEnd, VacuumPass};
use crate::btree::write::{BatchPages, Discarded, TreeWriter, bulk, check_length, prefetch};
use crate::mutations::{Mutation, is_on};
use crate::threads::MutexGuard;
use crate::tuning::{MAX_NEAR_BYTES, VACUUM_STEP_BYTES};

#[derive(Debug)]
pub(crate) struct WriteBatch<'b> {
    store: &'b TreeStore,
    /// The guard of the store's writer lock, which also protects the vacuum's state.
    vacuum: MutexGuard<'b, Vacuum>,
    state: StoreState,
    pages: BatchPages<'b>,
    /// For each tree, a cursor at the last key accessed, which saves a descent for a nearby key.
    cursors: [RefCell<TreeCursor>; MAX_TREES],
    /// A reusable buffer for an old value that `put_and_keep` moves to another key.
    kept: Vec<u8>,
    /// A reusable buffer for the leaf payload of a new value.
    payload: Vec<u8>,
    headers: Option<Arc<dyn Headers>>,
    /// The count of branches that repairs had reshaped when the batch began.
    reshaped_branches: u64,
    deferred: Option<DeferredStep>,
    /// The error that made the batch unusable.
    broken: Option<String>,
}

/// The part of a vacuum's step that must wait until its batch is published.
#[derive(Debug)]
enum DeferredStep {
    /// The progress of an upgrade. If the batch were dropped, the pass would skip pages.
    Upgrade(VacuumPass, StepEnd),
    Sweep,
}

/// How `put_and_keep` keeps an old value, and what its buffer holds for that.
enum Keeping {
    /// The payload of a cell that takes over the value, which has `length` bytes with its head.
    Reference { length: usize, has_checksum: bool },
    /// The head and a copy of a value that lay in its leaf.
    NearCopy,
    /// The head and a copy of any other value.
    Copy,
    /// The head and a copy of a damaged value.
    DamagedCopy,
}

/// Returns whether the entry `keep` can refer to `long` without exceeding a size limit.
fn can_take_over(keep: &Keep<'_>, long: &LongValue<'_>) -> bool {
    keep.key.len() + long.encoded_len(keep.head) + CHECKSUM_BYTES <= MAX_INLINE_ENTRY_BYTES
        && keep.key.len() <= MAX_KEY_BYTES
        && keep.head.len() + long.len() <= MAX_VALUE_BYTES
}

impl<'b> WriteBatch<'b> {
    /// Starts a batch, after running the garbage collection steps that are due.
    pub(crate) fn begin(store: &'b TreeStore) -> Result<Self> {
        const MAX_STEPS: usize = 16;
        for _ in 0..MAX_STEPS {
            let mut batch = Self::new(store)?;
            let Some((mut pass, bytes)) = store.space().due_gc(store.page_file()) else {
                return Ok(batch);
            };
            let _busy = Activity::GarbageCollection.begin();
            let applied = batch.state.applied;
            let end = batch.step(&mut pass, bytes);
            match end.and_then(|end| batch.finish(applied).map(|()| end)) {
                // The step is retried when there is free space.
                Err(error) if error.is_no_space() => break,
                // Any other error means that the store is read-only or damaged, so the garbage
                // collection is treated as complete.
                end => store
                    .space()
                    .end_gc_step(pass, end.unwrap_or(StepEnd::Complete)),
            }
        }
        Self::new(store)
    }

    /// Publishes the state that follows a recount of the space. The pages of the old free map are
    /// free now. Their next content has a later birth, so no open after a crash takes it for that map.
    pub(crate) fn publish_recount(store: &'b TreeStore) -> Result<()> {
        let mut batch = Self::new(store)?;
        batch.state.has_leaks = false;
        batch.finish(batch.state.applied)
    }

    fn new(store: &'b TreeStore) -> Result<Self> {
        let mut vacuum = store.writer();
        store.check_writable()?;
        let oldest_pinned = store.recycle();
        let state = store.published().pin().state;
        vacuum.advance(&mut store.space(), store.page_file(), &state);
        let mut pages = BatchPages::new(store, state.number.next(), oldest_pinned);
        pages.saved_bytes = state.saved_bytes;
        Ok(Self {
            store,
            vacuum,
            state,
            pages,
            cursors: Default::default(),
            kept: Vec::new(),
            payload: Vec::new(),
            headers: None,
            reshaped_branches: store.page_file().reshaped_branches(),
            deferred: None,
            broken: None,
        })
    }

    /// Returns whether the entry and byte counts recorded for a tree match its root page. An
    /// unreadable root page is not compared.
    fn has_sums(&self, root: &Root) -> bool {
        let view = self.pages.view();
        let sums = |page: &TreePage| {
            if page.is_leaf() {
                view.leaf_sums(page, 0..page.count())
            } else {
                page.own_sums()
            }
        };
        match root.page {
            None => root.sums == Sums::default(),
            Some(page) => view.page(page).map_or(true, |page| sums(page) == root.sums),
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
        operation: impl FnOnce(&mut TreeWriter<'_, 'b>) -> Result<T>,
    ) -> Result<T> {
        self.check_broken()?;
        let index = usize::from(tree.0);
        root_of(&self.state.roots, tree)?;
        self.pages.work_on(index);
        let done = operation(&mut TreeWriter {
            pages: &mut self.pages,
            tree: index,
            root: &mut self.state.roots[index],
            cursor: self.cursors[index].get_mut(),
            headers: self.headers.as_deref(),
            payload: &mut self.payload,
        });
        done.map_err(|error| self.note(error))
    }

    /// Finds the entry of `key`.
    fn find(&self, tree: TreeId, key: &[u8]) -> Result<Option<LeafEntry<'_>>> {
        self.check_broken()?;
        let Some(root) = root_of(&self.state.roots, tree)?.page else {
            return Ok(None);
        };
        // Keeps the cursor position, because a key that is read is often written next.
        let mut cursor = self.cursors[usize::from(tree.0)].borrow_mut();
        let view = self.pages.view();
        let entry = cursor.entry(view, root, key)?;
        view.verify_old_leaf(view.page(cursor.path.leaf().page)?)?;
        if entry.is_none() {
            cursor.verify_miss(view)?;
        }
        Ok(entry)
    }

    /// Finds an entry whose value the caller is about to read.
    fn read(&self, tree: TreeId, key: &[u8]) -> Result<Option<LeafEntry<'_>>> {
        let entry = self.find(tree, key)?;
        if entry.is_some_and(|it| matches!(it.value, Value::Separated(_))) {
            self.store.set_reads_values();
        }
        Ok(entry)
    }

    /// Decides how the entry `keep` gets the value of `key`, and fills `buffer` accordingly.
    fn plan_keeping(
        &self,
        tree: TreeId,
        key: &[u8],
        keep: &Keep<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Keeping> {
        buffer.clear();
        let Some(entry) = self.find(tree, key)? else {
            buffer.extend_from_slice(keep.head);
            return Ok(Keeping::Copy);
        };
        let view = self.pages.view();
        if let Some(long) = entry.outside(key)
            && can_take_over(keep, &long)
            && view.verify_cell(key, &entry).is_ok()
        {
            long.append_to(keep.head, buffer);
            return Ok(Keeping::Reference {
                length: keep.head.len() + long.len(),
                has_checksum: long.checksum.is_some(),
            });
        }
        buffer.extend_from_slice(keep.head);
        let is_intact = view.copy_value(key, &entry, buffer)?;
        Ok(match entry.value {
            _ if !is_intact => Keeping::DamagedCopy,
            Value::Inline(_) => Keeping::NearCopy,
            _ => Keeping::Copy,
        })
    }

    /// Copies every leaf that has pending in-place updates.
    fn copy_updated(&mut self) -> Result<()> {
        for tree in 0..MAX_TREES as u8 {
            self.write(TreeId(tree), |writer| {
                writer.cursor.valid = false;
                writer.pages.copy_updated(writer.tree, writer.root)
            })?;
        }
        Ok(())
    }

    fn advance_vacuum(&mut self) {
        let page_file = self.store.page_file();
        self.vacuum
            .advance(&mut self.store.space(), page_file, &self.state);
    }

    /// Returns whether the vacuum has work to do that waits for neither a checkpoint nor a reader.
    fn can_vacuum(&self) -> bool {
        let space = self.store.space();
        let sweep = self.vacuum.sweep(&space);
        self.vacuum.pass(&space).is_some()
            || sweep.is_some_and(|it| !matches!(it, Sweep::Awaiting(_)))
    }

    /// Advances a vacuum pass by about `bytes`.
    fn step(&mut self, pass: &mut VacuumPass, bytes: u64) -> Result<StepEnd> {
        self.copy_updated()?;
        let left = self.pages.leave_tail_if(|segment| pass.empties(segment));
        left.map_err(|error| self.note(error))?;
        self.pages.claim(Claim::Maintenance);
        let end = pass.step(&mut self.pages, &mut self.state.roots, bytes);
        end.map_err(|error| self.note(error))
    }

    fn finish(&mut self, applied: Applied) -> Result<()> {
        self.check_broken()?;
        self.store.check_writable()?;
        if self.store.page_file().reshaped_branches() != self.reshaped_branches {
            let what = "a branch was repaired during this write, which had no effect; repeat it";
            return Err(BackendError::corrupt(NAME, what));
        }
        self.pages.flush().map_err(|error| self.note(error))?;
        self.state.number = self.pages.birth();
        self.state.saved_bytes = self.pages.saved_bytes;
        let is_logged = std::mem::replace(&mut self.state.applied, applied) != applied;
        debug_assert!(self.state.roots.iter().all(|root| self.has_sums(root)));
        // Publishing fails if leaves with pending in-place updates were sealed meanwhile. Once
        // those leaves are copied, the batch has no in-place updates, so the retry succeeds.
        while !self.pages.publish(self.state, is_logged) {
            self.copy_updated()?;
        }
        Ok(())
    }

    fn note(&mut self, error: BackendError) -> BackendError {
        // These two errors are detected before anything is changed, so the batch stays usable.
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
        let entry = self.read(tree, key)?;
        entry
            .map(|entry| self.pages.view().whole(key, &entry))
            .transpose()
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let entry = self.read(tree, key)?;
        entry
            .map(|entry| self.pages.view().peek(key, &entry))
            .transpose()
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
    fn hint(&mut self, hint: BatchHint<'_>) -> bool {
        match hint {
            BatchHint::Prefetch { tree, keys } => {
                if let Ok(root) = root_of(&self.state.roots, tree) {
                    prefetch::leaves(&self.pages, root, keys);
                }
            }
            BatchHint::ReadAhead { tree, keys, whole } => {
                if let Ok(root) = root_of(&self.state.roots, tree)
                    && prefetch::read_ahead(&self.pages, root, keys, whole)
                {
                    Activity::ColdPages.note();
                    self.pages.set_cold();
                }
            }
            BatchHint::Headers(headers) => self.headers = Some(headers),
        }
        true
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
        root_of(&self.state.roots, keep.tree)?;
        let mut kept = std::mem::take(&mut self.kept);
        let keeping = self.plan_keeping(tree, key, &keep, &mut kept)?;
        match keeping {
            Keeping::Reference {
                length,
                has_checksum,
            } => {
                if has_checksum {
                    append_checksum(keep.key, &mut kept, true);
                }
                let cell = NewCell {
                    key: keep.key,
                    payload: &kept,
                    overflow: true,
                    has_checksum,
                };
                self.write(tree, |writer| writer.replace(key, value))?;
                self.write(keep.tree, |writer| writer.put_cell(&cell, length))?;
                self.kept = kept;
                return Ok(());
            }
            Keeping::NearCopy => self.put_placed(keep.tree, keep.key, &kept, Placement::Near)?,
            Keeping::Copy => self.put(keep.tree, keep.key, &kept)?,
            Keeping::DamagedCopy => {
                let (head, old) = kept.split_at(keep.head.len());
                self.write(keep.tree, |writer| writer.put_damaged(keep.key, head, old))?;
            }
        }
        self.kept = kept;
        self.put(tree, key, value)
    }

    fn put_placed(&mut self, tree: TreeId, key: &[u8], value: &[u8], at: Placement) -> Result<()> {
        if at == Placement::Apart {
            return self.write(tree, |writer| writer.put_apart(key, value));
        }
        let header = (self.headers.as_ref()).and_then(|it| it.header(tree, key, value));
        let needs_count = header.is_some_and(|it| it.plain_length.is_some());
        if key.len() + value.len() > MAX_NEAR_BYTES || needs_count {
            return self.put(tree, key, value);
        }
        self.write(tree, |writer| writer.put_inline(key, value))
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

    fn upkeep(&mut self) -> &mut dyn BatchUpkeep {
        self
    }

    fn publish(mut self: Box<Self>, applied: Applied) -> Result<()> {
        self.finish(applied)?;
        match self.deferred.take() {
            Some(DeferredStep::Upgrade(pass, end)) => {
                self.vacuum.end_step(&mut self.store.space(), pass, end);
            }
            Some(DeferredStep::Sweep) => {
                sweep::step(self.store, &mut self.vacuum, self.state.number)
            }
            None => {}
        }
        Ok(())
    }
}

impl BatchUpkeep for WriteBatch<'_> {
    fn outdate_lost(&mut self) {
        self.state.has_outdated_leaves = true;
    }

    fn discard_lost(&mut self, tree: TreeId, key: &[u8]) -> Result<()> {
        let discarded = self.write(tree, |writer| writer.discard(key))?;
        self.state.has_leaks |= discarded == Discarded::WithLeaks;
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        let pages = bytes.div_ceil(PAGE_BYTES) as u64;
        let reserved = self.store.space().reserve(self.store.page_file(), pages);
        reserved.map_err(|error| self.store.stop_writes_unless_full(error))
    }

    fn use_reserve(&mut self) {
        if !is_on(Mutation::NoRoomToDelete) {
            self.pages.use_reserve();
        }
    }

    fn vacuum_step(&mut self) -> Result<bool> {
        self.check_broken()?;
        let is_damaged = || !self.store.page_file().damage_log().is_empty();
        if self.state.has_leaks || self.state.has_outdated_leaves && is_damaged() {
            self.store.space().note_unerased(Unerased::Damage);
        }
        if self.deferred.is_some() {
            return Ok(false);
        }
        self.advance_vacuum();
        let Some(mut pass) = self.vacuum.pass(&self.store.space()).cloned() else {
            let sweep = self.vacuum.sweep(&self.store.space());
            self.deferred = sweep.map(|_| DeferredStep::Sweep);
            return Ok(self.can_vacuum());
        };
        let end = self.step(&mut pass, VACUUM_STEP_BYTES)?;
        if matches!(pass.goal, Goal::Upgrade) {
            self.state.has_old_pages =
                end != StepEnd::Complete || pass.has_left_entries || pass.has_met_damage;
            self.deferred = Some(DeferredStep::Upgrade(pass, end));
            return Ok(true);
        }
        self.vacuum.end_step(&mut self.store.space(), pass, end);
        self.advance_vacuum();
        Ok(self.can_vacuum())
    }
}

impl Drop for WriteBatch<'_> {
    fn drop(&mut self) {
        // Does nothing if the batch was published.
        self.store.space().abort();
    }
}
