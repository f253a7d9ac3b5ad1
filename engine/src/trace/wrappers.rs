//! Wrappers for an engine, its snapshots and its batches, which record their calls on a [`Tape`].
//!
//! Failed calls are not recorded. Neither are hints and vacuum steps, which are specific to an
//! engine.

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;

use super::call::{BATCH, Call};
use super::tape::Tape;
use crate::backend::{
    Applied, Backend, Batch, BatchHint, BatchUpkeep, Bounds, CheckReport, Damage, Direction, Entry,
    Keep, ListVisitor, Peek, PeekVisitor, Placement, Read, Result, Scrub, ScrubStep, Snapshot,
    Space, Stats, StoreHint, Sums, TreeId, Visitor,
};
use crate::forward::forward;

pub(super) struct RecordedBackend {
    inner: Arc<dyn Backend>,
    tape: Arc<Tape>,
}

impl RecordedBackend {
    pub(super) fn new(inner: Arc<dyn Backend>, tape: Arc<Tape>) -> Self {
        Self { inner, tape }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Backend for RecordedBackend {
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        if !self.tape.is_on() {
            return self.inner.snapshot();
        }
        let (inner, number) = self.tape.snapshot(|| self.inner.snapshot());
        let Some(number) = number else {
            return inner;
        };
        let tape = Arc::clone(&self.tape);
        let notes = SnapshotNotes { tape, number };
        Ok(Arc::new(Recorded {
            notes,
            inner: inner?,
        }))
    }

    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        let inner = self.inner.begin()?;
        if !self.tape.is_on() {
            return Ok(inner);
        }
        let notes = BatchNotes {
            tape: &self.tape,
            calls: RefCell::default(),
            end: Call::Abandon,
        };
        notes.note(Call::Begin);
        Ok(Box::new(Recorded { notes, inner }))
    }

    fn checkpoint(&self) -> Result<Applied> {
        self.tape.push(Call::Checkpoint);
        self.inner.checkpoint()
    }

    fn scrub(&self) -> &dyn Scrub {
        self
    }

    forward! { inner:
        fn name(&self) -> &'static str;
        fn durable(&self) -> Applied;
        fn hint(&self, hint: StoreHint) -> bool;
        fn stats(&self) -> Stats;
        fn check(&self) -> Result<CheckReport>;
        fn space(&self) -> &dyn Space;
    }
}

#[deny(clippy::missing_trait_methods)]
impl Scrub for RecordedBackend {
    fn scrub_step(&self, position: &mut Vec<u8>, budget_bytes: u64) -> ScrubStep {
        self.inner.scrub().scrub_step(position, budget_bytes)
    }

    /// Never falls back to [`Backend::snapshot`], whose reads are recorded.
    fn scrub_snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        self.inner.scrub_snapshot().map(Some)
    }

    fn damage(&self) -> Damage {
        self.inner.scrub().damage()
    }

    fn list_keys(&self, tree: TreeId, visit: &mut ListVisitor<'_>) -> Result<bool> {
        self.inner.scrub().list_keys(tree, visit)
    }
}

/// A snapshot or a batch whose calls are recorded.
struct Recorded<T, N> {
    notes: N,
    inner: T,
}

/// The destination for the recorded calls of a snapshot or a batch.
trait Notes {
    /// Returns the number that identifies this snapshot or batch in the `from` field of its reads.
    fn number(&self) -> u64;
    fn note(&self, call: Call<'_>);
}

struct SnapshotNotes {
    tape: Arc<Tape>,
    number: u64,
}

impl Notes for SnapshotNotes {
    fn number(&self) -> u64 {
        self.number
    }

    fn note(&self, call: Call<'_>) {
        self.tape.push(call);
    }
}

impl Drop for SnapshotNotes {
    fn drop(&mut self) {
        self.note(Call::Release(self.number));
    }
}

/// The calls of a batch, which are appended to the in-memory trace together when the batch is
/// published or dropped.
struct BatchNotes<'t> {
    tape: &'t Tape,
    calls: RefCell<Vec<u8>>,
    end: Call<'static>,
}

impl Notes for BatchNotes<'_> {
    fn number(&self) -> u64 {
        BATCH
    }

    #[inline]
    fn note(&self, call: Call<'_>) {
        call.encode(&mut self.calls.borrow_mut());
    }
}

impl Drop for BatchNotes<'_> {
    fn drop(&mut self) {
        self.note(self.end);
        self.tape.push_batch(self.calls.get_mut());
    }
}

/// The entries that a scan has visited.
#[derive(Default)]
struct Visited {
    found: Sums,
    is_stopped: bool,
}

impl Visited {
    fn count(&mut self, bytes: usize, flow: ControlFlow<()>) -> ControlFlow<()> {
        self.found.entries += 1;
        self.found.bytes += bytes as u64;
        self.is_stopped = flow.is_break();
        flow
    }
}

impl<T, N: Notes> Recorded<T, N> {
    fn note_get(&self, tree: TreeId, key: &[u8], is_peek: bool, length: Option<usize>) {
        let from = self.notes.number();
        self.notes.note(Call::Get {
            from,
            tree,
            key,
            is_peek,
            length,
        });
    }

    fn note_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        is_peek: bool,
        visited: Visited,
    ) {
        let from = self.notes.number();
        let Visited { found, is_stopped } = visited;
        self.notes.note(Call::Scan {
            from,
            tree,
            bounds,
            direction,
            is_peek,
            is_stopped,
            found,
        });
    }

    fn note_put(&self, tree: TreeId, key: &[u8], value: &[u8], is_near: bool) {
        let length = value.len();
        self.notes.note(Call::Put {
            tree,
            key,
            length,
            is_near,
        });
    }
}

#[deny(clippy::missing_trait_methods)]
impl<T: Deref<Target: Read>, N: Notes> Read for Recorded<T, N> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let value = self.inner.get(tree, key)?;
        self.note_get(tree, key, false, value.as_deref().map(<[u8]>::len));
        Ok(value)
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let value = self.inner.peek(tree, key)?;
        self.note_get(tree, key, true, value.as_ref().map(|it| it.length));
        Ok(value)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let mut visited = Visited::default();
        self.inner
            .scan(tree, bounds, direction, &mut |key, value| {
                visited.count(key.len() + value.len(), visit(key, value))
            })?;
        self.note_scan(tree, bounds, direction, false, visited);
        Ok(())
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        let mut visited = Visited::default();
        self.inner
            .peek_scan(tree, bounds, direction, &mut |key, value| {
                visited.count(key.len() + value.length, visit(key, value))
            })?;
        self.note_scan(tree, bounds, direction, true, visited);
        Ok(())
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        let found = self.inner.sums(tree, bounds)?;
        let from = self.notes.number();
        self.notes.note(Call::Sums {
            from,
            tree,
            bounds,
            found,
        });
        Ok(found)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Snapshot for Recorded<Arc<dyn Snapshot>, SnapshotNotes> {
    forward! { inner:
        fn applied(&self) -> Applied;
        fn may_wait(&self, get: Option<(TreeId, &[u8])>) -> bool;
        fn saved_bytes(&self) -> i64;
    }
}

#[deny(clippy::missing_trait_methods)]
impl Batch for Recorded<Box<dyn Batch + '_>, BatchNotes<'_>> {
    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.inner.put(tree, key, value)?;
        self.note_put(tree, key, value, false);
        Ok(())
    }

    fn put_placed(&mut self, tree: TreeId, key: &[u8], value: &[u8], at: Placement) -> Result<()> {
        self.inner.put_placed(tree, key, value, at)?;
        self.note_put(tree, key, value, at == Placement::Near);
        Ok(())
    }

    fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        self.inner.append(tree, entries)?;
        for (key, value) in entries {
            self.note_put(tree, key, value, false);
        }
        Ok(())
    }

    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        self.inner.put_and_keep(tree, key, value, keep)?;
        self.notes.note(Call::PutAndKeep {
            tree,
            key,
            length: value.len(),
            keep_tree: keep.tree,
            keep_key: keep.key,
            head_length: keep.head.len(),
        });
        Ok(())
    }

    fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        let existed = self.inner.delete(tree, key)?;
        self.notes.note(Call::Delete { tree, key, existed });
        Ok(existed)
    }

    fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        let count = self.inner.delete_range(tree, bounds)?;
        self.notes.note(Call::DeleteRange {
            tree,
            bounds,
            count,
        });
        Ok(count)
    }

    fn publish(self: Box<Self>, applied: Applied) -> Result<()> {
        let Self { mut notes, inner } = *self;
        notes.tape.begin_publication();
        // The batch's calls are appended to the trace only after the engine has released its writer
        // lock. Their order is therefore right only with a single writer thread.
        inner.publish(applied)?;
        notes.end = Call::Publish;
        Ok(())
    }

    forward! { inner:
        fn hint(&mut self, hint: BatchHint<'_>) -> bool;
        fn upkeep(&mut self) -> &mut dyn BatchUpkeep;
    }
}
