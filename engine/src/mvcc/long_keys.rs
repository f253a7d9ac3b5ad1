//! Support for keys that exceed the storage engine's key length limit. They are split into chunks
//! and stored in a trie.
//!
//! Such a key is cut into chunks, which form a trie in tree 7. The long keys of the store's tree
//! `n` are below the trie's root node `n`.
//!
//! | key of an entry | value |
//! |---|---|
//! | 2, node (u64, big-endian), the last chunk of a key | the key's value |
//! | 2, node, a whole chunk, 0 | the node of the keys that go on after this chunk |
//!
//! The entries of a node are in the order of the keys below them. A scan alternates between the
//! tree and the trie, so it need not buffer keys that share a prefix.
//!
//! Invariants: no node is empty, and a node has a higher number than its parent.
//!
//! A store without long keys is read directly. The trie stores no subtree counts, so a count visits
//! each long key.
//!
//! The trie shares its pages with other entries of tree 7. If the page that would hold its end is
//! damaged, reads of long keys fail. So do scans, unless the store knows that the trie is *vacant*.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::{ControlFlow, Deref, RangeBounds};

use varve_types::MAX_STORED_KEY_BYTES;

use super::{DEAD, LATEST, LEASED};
use crate::backend::{
    BackendError, Bounds, Direction, Entry, KeySpan, MAX_TREES, Peek, PeekVisitor, Read, Result,
    Sums, TreeId, Visitor, break_if, first_key, is_empty,
};
use crate::layered::{LayeredBatch, LayeredStore, Put, keys_around, lost_spans};

const TRIE: TreeId = TreeId(7);
/// The prefix byte of the entries of a trie that stores keys too long for the storage engine. The prefixes 0,
/// 1 and 3 in the same tree are taken by deferred range deletions.
const TAG: u8 = 2;
const NODE_BYTES: usize = 9;
const CHUNK_BYTES: usize = MAX_STORED_KEY_BYTES - NODE_BYTES - 1;
const ALL_ENTRIES: Bounds<'_> = (Included(&[TAG]), Excluded(&[TAG + 1]));

/// The highest node id of a trie whose end is damaged. No real node has it.
const UNKNOWN_NODE: u64 = u64::MAX;

/// A snapshot or batch that adds support for keys longer than the engine's limit.
pub(super) struct LongKeys<S> {
    pub(super) stored: S,
    /// The highest node id in the trie that stores over-long keys. `None` if there are no such keys.
    last_node: Option<u64>,
    /// Whether the trie is known to have no live key, although it cannot be read.
    is_vacant: bool,
}

/// Returns whether the end of the trie is damaged.
pub(super) fn is_damaged(read: &dyn Read) -> Result<bool> {
    Ok(LongKeys::new(read)?.last_node == Some(UNKNOWN_NODE))
}

/// Returns whether `key` of the engine's `tree` is an entry of the trie.
#[inline]
pub(super) fn is_entry(tree: TreeId, key: &[u8]) -> bool {
    tree == TRIE && key.first() == Some(&TAG)
}

/// Appends the long keys of `tree` whose names can be read to `keys`. `stored` is the newest state of `store`,
/// or its open batch. Returns false if damage may hide other keys. Reads of those fail.
pub(super) fn list(
    store: &LayeredStore,
    stored: &dyn Read,
    tree: TreeId,
    keys: &mut Vec<Vec<u8>>,
) -> Result<bool> {
    let entries = keys_around(store, stored, TRIE, ALL_ENTRIES)?;
    let lost = lost_spans(store, TRIE)?;
    let mut is_complete = true;
    // The beginning of the keys below each node. The link to a node comes before the node's entries.
    let mut beginnings = BTreeMap::from([(tree.index()? as u64, Vec::new())]);
    for entry in entries {
        let node = node_of(entry.get(1..NODE_BYTES), 0)?;
        let Some(beginning) = beginnings.get(&node) else {
            continue;
        };
        let rest = &entry[NODE_BYTES..];
        let key = [beginning, &rest[..rest.len().min(CHUNK_BYTES)]].concat();
        if rest.len() <= CHUNK_BYTES {
            keys.push(key);
            continue;
        }
        match stored.get(TRIE, &entry) {
            Err(error) if error.is_damage() => is_complete = false,
            Ok(None) => {} // the batch has removed the link
            link => drop(beginnings.insert(node_of(link?.as_deref(), node + 1)?, key)),
        }
    }
    let hides = |span: &KeySpan, node: u64| {
        let ends_later = |end: &Vec<u8>| *end > entry_of(node, &[]);
        span.start < entry_of(node + 1, &[]) && span.end.as_ref().is_none_or(ends_later)
    };
    let hides_any = |span| beginnings.keys().any(|node| hides(span, *node));
    Ok(is_complete && !lost.iter().any(hides_any))
}

/// Returns whether `read` has any long key.
pub(super) fn has_any(read: &dyn Read) -> Result<bool> {
    let last_node = LongKeys::new(read)?.last_node;
    Ok(last_node.is_some_and(|node| node != UNKNOWN_NODE))
}

/// Decrements `left` for each long key of `tree` within `bounds`. Returns false if `left` runs out.
pub(super) fn charge(
    read: &dyn Read,
    tree: TreeId,
    bounds: Bounds<'_>,
    left: &mut usize,
) -> Result<bool> {
    let take = &mut |_| match left.checked_sub(1) {
        Some(rest) => {
            *left = rest;
            ControlFlow::Continue(())
        }
        None => ControlFlow::Break(()),
    };
    let trie = LongKeys::new(read)?;
    if trie.last_node == Some(UNKNOWN_NODE) {
        return Ok(true); // the count itself fails if it needs the trie
    }
    let flow = trie.each_length(tree.index()? as u64, bounds, take)?;
    Ok(flow.is_continue())
}

pub(super) fn is_long(key: &[u8]) -> bool {
    key.len() > MAX_STORED_KEY_BYTES
}

/// Returns whether the keys of `tree` contain users' keys. Those of the pieces of deletions do, which share
/// their tree with the trie.
fn takes_long_keys(tree: TreeId) -> bool {
    matches!(tree, LATEST | DEAD | LEASED | TRIE)
}

/// Returns the stored key of the entry in trie node `node` that leads to `rest`, the part of a key
/// below it.
fn entry_of(node: u64, rest: &[u8]) -> Vec<u8> {
    let (chunk, more) = rest.split_at(rest.len().min(CHUNK_BYTES));
    let mark = &[0][..more.len().min(1)];
    [&[TAG][..], &node.to_be_bytes(), chunk, mark].concat()
}

/// Returns the lower and upper bound of a scan that runs from `start` to `end` in `direction`.
fn directed<'k>(start: Bound<&'k [u8]>, end: Bound<&'k [u8]>, direction: Direction) -> Bounds<'k> {
    match direction {
        Direction::Forward => (start, end),
        Direction::Backward => (end, start),
    }
}

/// Returns the part of `bound` that applies to the keys that continue after `chunk`.
fn bound_below<'k>(chunk: &[u8], bound: Bound<&'k [u8]>) -> Bound<&'k [u8]> {
    match bound {
        Included(rest) | Excluded(rest) if rest.len() > CHUNK_BYTES && rest.starts_with(chunk) => {
            bound.map(|rest| &rest[CHUNK_BYTES..])
        }
        _ => Unbounded,
    }
}

fn unknown_end() -> BackendError {
    BackendError::corrupt("long keys", "their last page cannot be read")
}

/// Reads the number of a trie node, which must be at least `least`.
fn node_of(bytes: Option<&[u8]>, least: u64) -> Result<u64> {
    let node = bytes.and_then(|bytes| bytes.try_into().ok());
    let node = node.map(u64::from_be_bytes);
    let node = node.filter(|node| (least..1 << 63).contains(node));
    node.ok_or_else(|| BackendError::Other {
        engine: "long keys",
        message: "a node is invalid; the store is damaged: restore it from a backup".to_owned(),
    })
}

impl<S: Deref<Target: Read>> LongKeys<S> {
    pub(super) fn new(stored: S) -> Result<Self> {
        Self::unless(false, stored)
    }

    /// Like [`Self::new`]. Scans leave out a damaged trie if it `is_vacant`.
    pub(super) fn unless(is_vacant: bool, stored: S) -> Result<Self> {
        let last_node = match first_key(&*stored, TRIE, ALL_ENTRIES, Direction::Backward) {
            Err(error) if error.is_damage() => Some(UNKNOWN_NODE),
            last => (last?.map(|entry| node_of(entry.get(1..NODE_BYTES), 0))).transpose()?,
        };
        Ok(Self {
            stored,
            last_node,
            is_vacant,
        })
    }

    /// Returns whether there may be long keys.
    pub(super) fn has_trie(&self) -> bool {
        self.last_node.is_some()
    }

    /// Returns whether a scan of `tree` must look into the trie.
    fn scans_trie(&self, tree: TreeId, bounds: Bounds<'_>) -> bool {
        match self.last_node {
            Some(UNKNOWN_NODE) if self.is_vacant => false,
            // Of the pieces of deletions, only those in the order of keys can be long.
            Some(_) if tree == TRIE => !is_empty((bounds.0, Excluded(&[1]))),
            Some(UNKNOWN_NODE) => matches!(tree, LATEST | DEAD | LEASED),
            last_node => last_node.is_some() && takes_long_keys(tree),
        }
    }

    /// Returns the trie node below `node` for `rest`, which is longer than a chunk.
    fn child(&self, node: u64, rest: &[u8]) -> Result<Option<u64>> {
        let value = self.stored.get(TRIE, &entry_of(node, rest))?;
        let child = value.map(|value| node_of(Some(&value), node + 1));
        child.transpose()
    }

    /// Follows `key` down the trie as far as nodes exist. Returns the last trie node, and the rest
    /// of the key.
    fn descend<'k>(&self, tree: TreeId, key: &'k [u8]) -> Result<(u64, &'k [u8])> {
        let mut node = tree.index()? as u64;
        let mut rest = key;
        while rest.len() > CHUNK_BYTES
            && let Some(child) = self.child(node, rest)?
        {
            node = child;
            rest = &rest[CHUNK_BYTES..];
        }
        Ok((node, rest))
    }

    /// Returns the key of the trie's entry that has the value of `key`, if that exists.
    fn entry_for(&self, tree: TreeId, key: &[u8]) -> Result<Vec<u8>> {
        let (node, rest) = self.descend(tree, key)?;
        // A replayed put could not add the nodes of such a key, so it may exist.
        if tree == LATEST && rest.len() > CHUNK_BYTES && self.last_node == Some(UNKNOWN_NODE) {
            return Err(unknown_end());
        }
        Ok(entry_of(node, rest))
    }

    /// Finds the first key at or after `start`, and returns its part below `node`.
    fn seek(&self, node: u64, start: Bound<&[u8]>, way: Direction) -> Result<Option<Vec<u8>>> {
        let below = |rest: &[u8], start| {
            let Some(child) = self.child(node, rest)? else {
                return Ok(None);
            };
            let tail = self.seek(child, start, way)?;
            Ok(tail.map(|tail| [&rest[..CHUNK_BYTES], &tail].concat()))
        };
        let first = entry_of(node, &[]);
        let next = entry_of(node + 1, &[]);
        let (edge, end) = directed(Included(&first), Excluded(&next), way);
        let start = match start {
            Included(rest) | Excluded(rest) if rest.len() > CHUNK_BYTES => {
                if let Some(key) = below(rest, start.map(|rest| &rest[CHUNK_BYTES..]))? {
                    return Ok(Some(key));
                }
                Excluded(entry_of(node, rest))
            }
            Unbounded => edge.map(<[u8]>::to_vec),
            start => start.map(|rest| entry_of(node, rest)),
        };
        let bounds = directed(start.as_ref().map(Vec::as_slice), end, way);
        let entry = first_key(&*self.stored, TRIE, bounds, way)?;
        match entry.map(|mut entry| entry.split_off(NODE_BYTES)) {
            Some(rest) if rest.len() > CHUNK_BYTES => below(&rest, Unbounded),
            rest => Ok(rest),
        }
    }

    /// Returns the first long key within `bounds` that comes after the key `after`, if one is given.
    fn next_key(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        after: Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>> {
        if !self.scans_trie(tree, bounds) {
            return Ok(None);
        }
        let start = after.map_or(directed(bounds.0, bounds.1, direction).0, Excluded);
        let key = self.seek(tree.index()? as u64, start, direction)?;
        Ok(key.filter(|key| RangeBounds::<[u8]>::contains(&bounds, &key[..])))
    }

    /// Calls `visit` for the keys below `node` that lie within `bounds`, until it returns `Break`.
    /// Passes the length of the key's part below `node` plus the length of its value, without
    /// assembling either.
    fn each_length(
        &self,
        node: u64,
        bounds: Bounds<'_>,
        visit: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        // A bound that is longer than a key chunk maps to the entry of a child node.
        let entry = |bound: Bound<&[u8]>| match bound {
            Included(rest) | Excluded(rest) if rest.len() > CHUNK_BYTES => {
                Some(Included(entry_of(node, rest)))
            }
            Unbounded => None,
            bound => Some(bound.map(|rest| entry_of(node, rest))),
        };
        let start = entry(bounds.0).unwrap_or_else(|| Included(entry_of(node, &[])));
        let end = entry(bounds.1).unwrap_or_else(|| Excluded(entry_of(node + 1, &[])));
        let entries = (
            start.as_ref().map(Vec::as_slice),
            end.as_ref().map(Vec::as_slice),
        );
        let mut flow = Ok(ControlFlow::Continue(()));
        let mut visit_entry = |rest: &[u8], value: Peek<'_>| {
            if rest.len() <= CHUNK_BYTES {
                return Ok(visit(rest.len() + value.length));
            }
            let chunk = &rest[..CHUNK_BYTES];
            let below = (bound_below(chunk, bounds.0), bound_below(chunk, bounds.1));
            let child = node_of(Some(&value.bytes), node + 1)?;
            self.each_length(child, below, &mut |bytes| visit(CHUNK_BYTES + bytes))
        };
        self.stored
            .peek_scan(TRIE, entries, Direction::Forward, &mut |entry, value| {
                flow = visit_entry(&entry[NODE_BYTES..], value);
                break_if(!matches!(flow, Ok(ControlFlow::Continue(()))))
            })?;
        flow
    }

    /// Visits the long keys merged in order with the entries that `scan` finds.
    fn merge(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
        is_whole: bool,
        scan: impl Fn(Bounds<'_>, &mut PeekVisitor<'_>) -> Result<()>,
    ) -> Result<()> {
        let (start, end) = directed(bounds.0, bounds.1, direction);
        let mut last = None::<Vec<u8>>;
        let mut flow = ControlFlow::Continue(());
        while flow.is_continue() {
            let next = self.next_key(tree, bounds, direction, last.as_deref())?;
            let start = last.as_deref().map_or(start, Excluded);
            let part = directed(start, next.as_deref().map_or(end, Excluded), direction);
            if !is_empty(part) {
                scan(part, &mut |key, value| {
                    flow = visit(key, value);
                    flow
                })?;
            }
            let Some(key) = next.filter(|_| flow.is_continue()) else {
                break;
            };
            let value = if is_whole {
                self.get(tree, &key)?.map(Peek::whole)
            } else {
                self.peek(tree, &key)?
            };
            flow = value.map_or(flow, |value| visit(&key, value));
            last = Some(key);
        }
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl<S: Deref<Target: Read>> Read for LongKeys<S> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        if !is_long(key) {
            return self.stored.get(tree, key);
        }
        self.stored.get(TRIE, &self.entry_for(tree, key)?)
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        if !is_long(key) {
            return self.stored.peek(tree, key);
        }
        self.stored.peek(TRIE, &self.entry_for(tree, key)?)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        if !self.scans_trie(tree, bounds) {
            return self.stored.scan(tree, bounds, direction, visit);
        }
        let whole = &mut |key: &[u8], value: Peek<'_>| visit(key, &value.bytes);
        self.merge(tree, bounds, direction, whole, true, |part, visit| {
            let peeked = &mut |key: &[u8], value: &[u8]| visit(key, Peek::whole(value));
            self.stored.scan(tree, part, direction, peeked)
        })
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        self.merge(tree, bounds, direction, visit, false, |part, visit| {
            self.stored.peek_scan(tree, part, direction, visit)
        })
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        let mut sums = self.stored.sums(tree, bounds)?;
        if self.scans_trie(tree, bounds) {
            let count = &mut |bytes| {
                sums.entries += 1;
                sums.bytes += bytes as u64;
                ControlFlow::Continue(())
            };
            // The counting visitor never returns `Break`.
            let _ = self.each_length(tree.index()? as u64, bounds, count)?;
        }
        Ok(sums)
    }
}

impl LongKeys<LayeredBatch<'_>> {
    /// Removes the key whose part below trie node `node` is `rest`, and the nodes that become
    /// empty. Returns whether the key existed.
    fn remove(&mut self, node: u64, rest: &[u8]) -> Result<bool> {
        if rest.len() > CHUNK_BYTES {
            let Some(child) = self.child(node, rest)? else {
                return Ok(false);
            };
            let existed = self.remove(child, &rest[CHUNK_BYTES..])?;
            match self.seek(child, Unbounded, Direction::Forward) {
                Ok(None) => {}
                // A damaged page may hold other keys below the link.
                Err(error) if error.is_damage() => return Ok(existed),
                other => return other.map(|_| existed),
            }
        }
        self.stored.delete(TRIE, &entry_of(node, rest))
    }

    /// Returns false if the put is declined.
    #[inline]
    pub(super) fn put(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        put: Put<'_>,
    ) -> Result<bool> {
        match put {
            Put::Encoded(_, keep) if is_long(key) || keep.is_some_and(|it| is_long(it.key)) => {
                Ok(false)
            }
            // The engine moves the old value, also if it is damaged.
            Put::Keeping(keep)
                if is_long(key)
                    && !is_long(keep.key)
                    && let (node, rest) = self.descend(tree, key)?
                    && rest.len() <= CHUNK_BYTES =>
            {
                self.stored
                    .put_with(TRIE, &entry_of(node, rest), value, put)
            }
            Put::Keeping(keep) if is_long(key) || is_long(keep.key) => {
                let kept = keep.value(self.get(tree, key)?);
                self.put(keep.tree, keep.key, &kept, Put::Plain)?;
                self.put(tree, key, value, Put::Plain)
            }
            Put::Plain | Put::Placed(_) if is_long(key) => {
                self.put_long(tree, key, value).map(|()| true)
            }
            Put::Plain | Put::Placed(_) | Put::Keeping(_) | Put::Encoded(..) => {
                self.stored.put_with(tree, key, value, put)
            }
        }
    }

    fn put_long(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        debug_assert!(takes_long_keys(tree), "scans would miss the key");
        let (mut node, mut rest) = self.descend(tree, key)?;
        while rest.len() > CHUNK_BYTES {
            let child = self.last_node.map_or(Some(0), |last| last.checked_add(1));
            let child = child.ok_or_else(unknown_end)?;
            let child = *self.last_node.insert(child.max(MAX_TREES as u64));
            let link = entry_of(node, rest);
            self.stored.put(TRIE, &link, &child.to_be_bytes())?;
            node = child;
            rest = &rest[CHUNK_BYTES..];
        }
        self.stored.put(TRIE, &entry_of(node, rest), value)
    }

    pub(super) fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        if is_long(key) {
            return self.remove(tree.index()? as u64, key);
        }
        self.stored.delete(tree, key)
    }

    pub(super) fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        let mut count = self.stored.delete_range(tree, bounds)?;
        while let Some(key) = self.next_key(tree, bounds, Direction::Forward, None)? {
            count += u64::from(self.delete(tree, &key)?);
        }
        Ok(count)
    }

    pub(super) fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        for run in entries.chunk_by(|a, b| !is_long(a.0) && !is_long(b.0)) {
            match run {
                [(key, value)] if is_long(key) => self.put_long(tree, key, value)?,
                _ => self.stored.append(tree, run)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::mvcc::layers::{StoredBatch, StoredSnapshot};
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::backend::Applied;
    use crate::btree::{Btree, Options};
    use crate::conformance::Random;
    use crate::disk::SimDisk;

    /// Returns a key that ends, or differs from the others, near the end of a key chunk.
    fn key(random: &mut Random) -> Vec<u8> {
        let ends = [1, 1927, 1928, 1929, 3836, 3837, 5754, 5755, 16_392];
        let mut key = vec![0; ends[random.below(ends.len())]];
        for _ in 0..random.below(3) {
            let places = [0, 1917, 1918, 1927, 1928, 3835, 3836, 16_391];
            if let Some(byte) = key.get_mut(places[random.below(places.len())]) {
                *byte = [1, 255][random.below(2)];
            }
        }
        key
    }

    fn bound(random: &mut Random) -> Bound<Vec<u8>> {
        let key = key(random);
        [Unbounded, Included(key.clone()), Excluded(key)][random.below(3)].clone()
    }

    #[test]
    fn a_tree_with_both_long_and_short_keys_behaves_like_an_ordered_map() {
        let options = Options { map_bytes: 1 << 28 };
        let store = Btree::open(&SimDisk::new(), Path::new("/store"), options).unwrap();
        let store = LayeredStore::from(Arc::new(store));
        let random = &mut Random::new(1);
        let mut models = [const { BTreeMap::new() }; 2];
        for step in 0..3000_u32 {
            let at = random.below(2);
            let key = key(random);
            let value = step.to_be_bytes();
            let tree = [LATEST, DEAD][at];
            let model = &mut models[at];
            let range = (bound(random), bound(random));
            let start = range.0.as_ref();
            let end = range.1.as_ref();
            let bounds = (start.map(Vec::as_slice), end.map(Vec::as_slice));
            let mut batch = StoredBatch::begin(&store).unwrap();
            match random.below(50) {
                0 => {
                    let gone = model.extract_if(.., |key, _| range.contains(key)).count();
                    assert_eq!(batch.delete_range(tree, bounds).unwrap(), gone as u64);
                }
                1..15 => {
                    let existed = model.remove(&key).is_some();
                    assert_eq!(batch.delete(tree, &key).unwrap(), existed);
                }
                _ => {
                    batch.append(tree, &[(&key, &value)]).unwrap();
                    model.insert(key.clone(), value.to_vec());
                }
            }
            batch.publish(Applied::default()).unwrap();
            let read = StoredSnapshot::newest(&store).unwrap();
            let found = read.get(tree, &key).unwrap().map(Cow::into_owned);
            assert_eq!(found.as_ref(), model.get(&key));
            let mut expected: Vec<_> = model.iter().filter(|it| range.contains(it.0)).collect();
            let sums = read.sums(tree, bounds).unwrap();
            let bytes: usize = expected.iter().map(|it| it.0.len() + it.1.len()).sum();
            assert_eq!(
                (sums.entries, sums.bytes),
                (expected.len() as u64, bytes as u64)
            );
            for direction in [Direction::Forward, Direction::Backward] {
                let limit = 1 + random.below(40);
                let mut seen = 0;
                let visit = &mut |key: &[u8], value: &[u8]| {
                    assert!(*expected[seen].0 == key && *expected[seen].1 == value);
                    seen += 1;
                    if seen < limit {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                };
                read.scan(tree, bounds, direction, visit).unwrap();
                assert_eq!(seen, limit.min(expected.len()));
                expected.reverse();
            }
        }
        let mut batch = StoredBatch::begin(&store).unwrap();
        let all = (Unbounded, Unbounded);
        for tree in [LATEST, DEAD] {
            assert!(batch.delete_range(tree, all).unwrap() > 0);
        }
        assert_eq!(batch.sums(TRIE, all).unwrap(), Sums::default());
    }

    #[test]
    fn the_trie_entries_of_a_long_key_have_their_golden_bytes() {
        let store = LayeredStore::from(Arc::new(crate::engines::memory::Memory::new()));
        let mut batch = StoredBatch::begin(&store).unwrap();
        batch.put(TreeId(1), &[7; 1930], b"v").unwrap();
        let link = [&[2, 0, 0, 0, 0, 0, 0, 0, 1][..], &[7; 1918], &[0]].concat();
        let last = [&[2, 0, 0, 0, 0, 0, 0, 0, 8][..], &[7; 12]].concat();
        let get = |key| batch.get(TRIE, key).unwrap().unwrap().into_owned();
        assert_eq!(
            [get(&link), get(&last)],
            [&[0, 0, 0, 0, 0, 0, 0, 8][..], b"v"]
        );
    }
}
