//! Verifies each value against the hash in its record, for engines that may return decayed bytes.
//!
//! The B+tree verifies a checksum of its own at each read, and so needs none of this.
//!
//! Invariant: a peek at a damaged value returns the fields of its record. So it can still be
//! overwritten, deleted and compacted.

use std::borrow::Cow;
use std::sync::Arc;

use super::hash::record_hash;
use super::record::{LogEntry, VersionRecord};
use super::{LATEST, UNDO_LOG};
use crate::backend::{
    BackendError, Bounds, DamageLog, Direction, Peek, PeekVisitor, Read, Result, Sums, TreeId,
    Visitor, break_on_error,
};
use crate::forward::forward;

/// A snapshot or a batch whose reads fail instead of returning a damaged value.
pub(super) struct Verified<R> {
    pub(super) inner: R,
    /// The place to note such a value, if any.
    damage: Option<Arc<DamageLog>>,
}

impl<R> Verified<R> {
    pub(super) fn new(inner: R, damage: Option<Arc<DamageLog>>) -> Self {
        Self { inner, damage }
    }

    fn verify(&self, tree: TreeId, key: &[u8], entry: &[u8]) -> Result<()> {
        if damaged_length(tree, key, entry).is_none() {
            return Ok(());
        }
        let key = String::from_utf8_lossy(key);
        let what = format!(
            "tree {}, key {key:?}: the value does not match its hash",
            tree.0
        );
        if let Some(damage) = &self.damage {
            damage.note_unplaced(&what);
        }
        Err(BackendError::corrupt("revisions", what))
    }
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

fn without_damaged_value<'p>(tree: TreeId, key: &[u8], mut found: Peek<'p>) -> Peek<'p> {
    if found.is_whole()
        && let Some(length) = damaged_length(tree, key, &found.bytes)
    {
        found.bytes = Cow::Owned(found.bytes[..found.length - length].to_vec());
    }
    found
}

#[deny(clippy::missing_trait_methods)]
impl<R: Read> Read for Verified<R> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let found = self.inner.get(tree, key)?;
        (found.iter()).try_for_each(|entry| self.verify(tree, key, entry))?;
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
        self.inner
            .scan(tree, bounds, direction, &mut |key, entry| {
                let flow = self.verify(tree, key, entry).map(|()| visit(key, entry));
                break_on_error(flow, &mut failed)
            })?;
        failed
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let found = self.inner.peek(tree, key)?;
        Ok(found.map(|found| without_damaged_value(tree, key, found)))
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .peek_scan(tree, bounds, direction, &mut |key, found| {
                visit(key, without_damaged_value(tree, key, found))
            })
    }

    forward! { inner:
        fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums>;
    }
}
