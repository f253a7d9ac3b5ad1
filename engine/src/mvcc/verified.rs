//! Verifies each value against the hash in its record, for engines that may return decayed bytes.
//!
//! The B+tree verifies a checksum of its own at each read, and so needs none of this.
//!
//! Invariant: a peek at a damaged value returns the fields of its record. So it can still be
//! overwritten, deleted and compacted.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use super::hash::record_hash;
use super::record::{LogEntry, VersionRecord};
use super::{LATEST, UNDO_LOG};
use crate::backend::names::BTREE;
use crate::backend::{
    Applied, Backend, BackendError, Batch, Bounds, Direction, Encoding, Entry, Keep, Peek,
    PeekVisitor, Read, Result, Snapshot, Sums, TreeId, Visitor, break_on_error,
};
use crate::forward::forward;

/// A snapshot or a batch whose reads fail instead of returning a damaged value.
struct Verified<S>(S);

/// A snapshot or a batch.
trait Source: Deref<Target: Read> {
    /// Tells the engine of damage. A batch need not, because its caller cannot go on.
    fn report(&self, _what: &str) {}
}

impl Source for Box<dyn Batch + '_> {}

impl Source for Arc<dyn Snapshot> {
    fn report(&self, what: &str) {
        self.note_damage(what);
    }
}

pub(super) fn snapshot(backend: &dyn Backend, stored: Arc<dyn Snapshot>) -> Arc<dyn Snapshot> {
    if backend.name() == BTREE {
        return stored;
    }
    Arc::new(Verified(stored))
}

pub(super) fn batch<'b>(backend: &dyn Backend, stored: Box<dyn Batch + 'b>) -> Box<dyn Batch + 'b> {
    if backend.name() == BTREE {
        return stored;
    }
    Box::new(Verified(stored))
}

/// Returns the length of the value with which `entry` ends, if that value does not match its hash.
fn damaged_length(tree: TreeId, key: &[u8], entry: &[u8]) -> Option<usize> {
    let (key, record) = match tree {
        LATEST => (key, VersionRecord::decode(entry)?),
        UNDO_LOG => {
            let change = LogEntry::decode(entry)?;
            (change.key, change.replaced()??)
        }
        _ => return None,
    };
    (record.hash? != record_hash(key, &record)).then_some(record.value.len())
}

fn verify(source: &impl Source, tree: TreeId, key: &[u8], entry: &[u8]) -> Result<()> {
    if damaged_length(tree, key, entry).is_none() {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    let what = format!(
        "tree {}, key {key:?}: the value does not match its hash",
        tree.0
    );
    source.report(&what);
    Err(BackendError::corrupt("revisions", what))
}

fn without_damaged_value<'p>(tree: TreeId, key: &[u8], mut found: Peek<'p>) -> Peek<'p> {
    if found.is_whole()
        && let Some(length) = damaged_length(tree, key, &found.bytes)
    {
        found.bytes = Cow::Owned(found.bytes[..found.length - length].to_vec());
    }
    found
}

impl<S: Source> Read for Verified<S> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let found = self.0.get(tree, key)?;
        (found.iter()).try_for_each(|entry| verify(&self.0, tree, key, entry))?;
        Ok(found)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let mut failed = Ok(());
        self.0.scan(tree, bounds, direction, &mut |key, entry| {
            let flow = verify(&self.0, tree, key, entry).map(|()| visit(key, entry));
            break_on_error(flow, &mut failed)
        })?;
        failed
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let found = self.0.peek(tree, key)?;
        Ok(found.map(|found| without_damaged_value(tree, key, found)))
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        (self.0).peek_scan(tree, bounds, direction, &mut |key, found| {
            visit(key, without_damaged_value(tree, key, found))
        })
    }

    forward! { 0:
        fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums>;
    }
}

impl Snapshot for Verified<Arc<dyn Snapshot>> {
    forward! { 0:
        fn applied(&self) -> Applied;
        fn may_wait(&self, get: Option<(TreeId, &[u8])>) -> bool;
        fn note_damage(&self, what: &str);
        fn saved_bytes(&self) -> i64;
    }
}

impl Batch for Verified<Box<dyn Batch + '_>> {
    fn publish(self: Box<Self>, applied: Applied) -> Result<()> {
        self.0.publish(applied)
    }

    forward! { 0:
        fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()>;
        fn put_near(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()>;
        fn put_apart(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()>;
        fn put_and_keep(&mut self, tree: TreeId, key: &[u8], value: &[u8], keep: Keep<'_>) -> Result<()>;
        fn put_encoded(&mut self, tree: TreeId, key: &[u8], value: &[u8], keep: Option<Keep<'_>>, encoding: Encoding<'_>) -> Result<bool>;
        fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()>;
        fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool>;
        fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64>;
        fn keeps_without_copy(&self, length: usize) -> bool;
        fn reserve(&mut self, bytes: usize) -> Result<()>;
        fn use_reserve(&mut self);
        fn prefer_speed(&mut self);
        fn prefetch(&self, tree: TreeId, keys: &[&[u8]]);
        fn read_ahead(&mut self, tree: TreeId, keys: &[&[u8]], whole: bool);
        fn vacuum_step(&mut self) -> Result<bool>;
    }
}
