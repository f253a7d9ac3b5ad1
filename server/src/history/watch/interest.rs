//! An index from keys to the watchers of these keys.
//!
//! Watchers of one key are found by hash, and watchers of a range in a treap: a search
//! tree that random priorities keep balanced. Adding or removing a watcher takes
//! O(log n), however the ranges overlap. Many events are matched together, so that each watcher is
//! visited at most once for all of them.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use varve_types::KeyRange;

/// The key range of a watcher. Clones share its memory.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct OwnedRange {
    /// The key, followed by `range_end`.
    bytes: Arc<[u8]>,
    key_bytes: usize,
}

impl OwnedRange {
    /// Creates the range of a watch request. An empty key is the smallest key, as in
    /// etcd.
    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> Self {
        let key = if key.is_empty() { &[0][..] } else { key };
        Self {
            bytes: [key, range_end].concat().into(),
            key_bytes: key.len(),
        }
    }

    fn start(&self) -> &[u8] {
        &self.bytes[..self.key_bytes]
    }

    /// Returns the range.
    pub(crate) fn range(&self) -> KeyRange<'_> {
        let (key, range_end) = self.bytes.split_at(self.key_bytes);
        KeyRange::new(key, range_end)
    }

    /// Returns how much a watch of this range counts against the limits of watches.
    pub(crate) fn weight(&self) -> usize {
        1 + self.bytes.len() / 1024
    }

    /// Returns the end of a range of several keys (exclusive), or `None` if it has none.
    fn end(&self) -> Option<&[u8]> {
        match self.range() {
            KeyRange::Between(_, end) => Some(end),
            KeyRange::From(_) | KeyRange::One(_) => None,
        }
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end().is_none_or(|end| key < end)
    }
}

/// An index of watchers by key range. Watchers are identified by small numbers.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    single: HashMap<Arc<[u8]>, BTreeSet<u32>>,
    ranges: Tree,
    priorities: RandomState,
}

impl Interest {
    /// Adds a watcher.
    pub(crate) fn insert(&mut self, watcher: u32, range: &OwnedRange) {
        if let KeyRange::One(_) = range.range() {
            let key = Arc::clone(&range.bytes);
            self.single.entry(key).or_default().insert(watcher);
        } else if !range.range().is_empty() {
            let priority = self.priorities.hash_one(range);
            insert(&mut self.ranges, watcher, range, priority);
        }
    }

    /// Removes a watcher that was added with `range`.
    pub(crate) fn remove(&mut self, watcher: u32, range: &OwnedRange) {
        if let KeyRange::One(key) = range.range() {
            if let Some(watchers) = self.single.get_mut(key) {
                watchers.remove(&watcher);
                if watchers.is_empty() {
                    self.single.remove(key);
                }
            }
        } else {
            remove(&mut self.ranges, watcher, range);
        }
    }

    /// Calls `found` once for each key or range that has watchers and changes, with both. `changes`
    /// must be sorted.
    pub(crate) fn matches(&self, changes: &[KeyChange<'_>], found: &mut Found<'_>) {
        for of_key in changes.chunk_by(|one, other| one.key == other.key) {
            if let Some(watchers) = self.single.get(of_key[0].key) {
                found(watchers, of_key);
            }
        }
        matches(&self.ranges, changes, found);
    }
}

/// The key and the revision of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyChange<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) revision: i64,
}

/// Called with the watchers of a key or range, and with the changes in it.
type Found<'f> = dyn FnMut(&BTreeSet<u32>, &[KeyChange<'_>]) + 'f;

type Tree = Option<Box<RangeNode>>;

/// A node of the treap: a key range with its watchers. Nodes are in the order of
/// [`RangeNode::order`], and no node has a higher priority than its parent.
#[derive(Debug)]
struct RangeNode {
    range: OwnedRange,
    watchers: BTreeSet<u32>,
    priority: u64,
    /// The range in this subtree that ends last.
    latest: OwnedRange,
    left: Tree,
    right: Tree,
}

impl RangeNode {
    /// Compares `range` with the range of this treap node by start, then by end.
    fn order(&self, range: &OwnedRange) -> Ordering {
        let by_start = range.start().cmp(self.range.start());
        by_start.then_with(|| range.bytes.cmp(&self.range.bytes))
    }

    fn update(&mut self) {
        #[cfg(test)]
        tests::count_visit();
        let children = [&self.left, &self.right].into_iter().flatten();
        let latest = children.fold(&self.range, |latest, child| match child.latest.end() {
            Some(end) if latest.ends_after(end) => latest,
            _ => &child.latest,
        });
        self.latest = latest.clone();
    }
}

fn insert(tree: &mut Tree, watcher: u32, range: &OwnedRange, priority: u64) {
    match tree {
        Some(node) if node.range == *range => {
            node.watchers.insert(watcher);
        }
        Some(node) if node.priority >= priority => {
            let side = match node.order(range) {
                Ordering::Less => &mut node.left,
                _ => &mut node.right,
            };
            insert(side, watcher, range, priority);
            node.update();
        }
        // A new node becomes the root of this subtree. The subtree cannot contain an equal range,
        // because equal ranges have equal priorities.
        _ => {
            let (left, right) = split(tree.take(), range);
            let mut node = RangeNode {
                range: range.clone(),
                watchers: BTreeSet::from([watcher]),
                priority,
                latest: range.clone(),
                left,
                right,
            };
            node.update();
            *tree = Some(Box::new(node));
        }
    }
}

/// Splits a tree into the ranges before and after `range`.
fn split(tree: Tree, range: &OwnedRange) -> (Tree, Tree) {
    let Some(mut node) = tree else {
        return (None, None);
    };
    if node.order(range) == Ordering::Less {
        let (before, after) = split(node.left.take(), range);
        node.left = after;
        node.update();
        (before, Some(node))
    } else {
        let (before, after) = split(node.right.take(), range);
        node.right = before;
        node.update();
        (Some(node), after)
    }
}

/// Joins two trees. All ranges of `left` come before those of `right`.
fn join(left: Tree, right: Tree) -> Tree {
    let (mut left, mut right) = match (left, right) {
        (Some(left), Some(right)) => (left, right),
        (left, right) => return left.or(right),
    };
    if left.priority >= right.priority {
        left.right = join(left.right.take(), Some(right));
        left.update();
        Some(left)
    } else {
        right.left = join(Some(left), right.left.take());
        right.update();
        Some(right)
    }
}

fn remove(tree: &mut Tree, watcher: u32, range: &OwnedRange) {
    let Some(node) = tree else {
        return;
    };
    match node.order(range) {
        Ordering::Less => remove(&mut node.left, watcher, range),
        Ordering::Greater => remove(&mut node.right, watcher, range),
        Ordering::Equal => {
            node.watchers.remove(&watcher);
            if node.watchers.is_empty() {
                *tree = join(node.left.take(), node.right.take());
            }
            return;
        }
    }
    node.update();
}

fn matches(tree: &Tree, changes: &[KeyChange<'_>], found: &mut Found<'_>) {
    #[cfg(test)]
    tests::count_visit();
    let Some(node) = tree else {
        return;
    };
    let changes = before_end(changes, &node.latest);
    if changes.is_empty() {
        return;
    }
    matches(&node.left, changes, found);
    let later = &changes[changes.partition_point(|change| change.key < node.range.start())..];
    let own = before_end(later, &node.range);
    if !own.is_empty() {
        found(&node.watchers, own);
    }
    matches(&node.right, later, found);
}

/// Returns those of the sorted `changes` whose keys are below the end of `range`.
fn before_end<'c, 'a>(changes: &'c [KeyChange<'a>], range: &OwnedRange) -> &'c [KeyChange<'a>] {
    &changes[..changes.partition_point(|change| range.ends_after(change.key))]
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        /// The number of treap nodes that this thread has changed or searched.
        static VISITS: Cell<usize> = const { Cell::new(0) };
    }

    pub(super) fn count_visit() {
        VISITS.set(VISITS.get() + 1);
    }

    fn matched(interest: &Interest, key: &[u8]) -> Vec<u32> {
        let mut all = Vec::new();
        let changes = [KeyChange { key, revision: 1 }];
        interest.matches(&changes, &mut |watchers, _| all.extend(watchers));
        all.sort_unstable();
        all
    }

    #[test]
    fn the_watcher_index_matches_single_keys_bounded_ranges_and_open_ended_ranges() {
        let ranges: [(&[u8], &[u8]); 6] = [
            (b"a", b""),
            (b"a", b"c"),
            (b"b", b"\0"),
            (b"", b"\0"),
            (b"c", b"a"),
            (b"a", b""),
        ];
        let ranges = ranges.map(|(key, end)| OwnedRange::new(key, end));
        let mut interest = Interest::default();
        for (i, range) in ranges.iter().enumerate() {
            interest.insert(i as u32, range);
        }
        assert_eq!(matched(&interest, b"a"), [0, 1, 3, 5]);
        assert_eq!(matched(&interest, b"b"), [1, 2, 3]);
        assert_eq!(matched(&interest, b"c"), [2, 3]);
        interest.remove(0, &ranges[0]);
        interest.remove(3, &ranges[3]);
        interest.remove(4, &ranges[4]);
        assert_eq!(matched(&interest, b"a"), [1, 5]);
        interest.remove(5, &ranges[5]);
        interest.remove(1, &ranges[1]);
        interest.remove(2, &ranges[2]);
        assert_eq!(matched(&interest, b"b"), [0; 0]);
        assert!(interest.single.is_empty());
    }

    /// Returns a fixed sequence of pseudo-random bytes.
    fn random_bytes() -> impl FnMut() -> u8 {
        let mut seed = 1_u32;
        move || {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 24) as u8
        }
    }

    #[test]
    fn the_watcher_index_finds_the_same_watchers_as_a_linear_search() {
        let mut next = random_bytes();
        let mut interest = Interest::default();
        let mut watchers: Vec<Option<OwnedRange>> = Vec::new();
        for round in 0..3_000 {
            // Few different keys, so that ranges are equal, nested and overlapping.
            let key = [next() % 16 + 1, next() % 4];
            let end = [next() % 16 + 1];
            let range = match next() % 8 {
                0 => OwnedRange::new(&key, b""),
                1 => OwnedRange::new(&key, b"\0"),
                2 => OwnedRange::new(b"", b"\0"),
                _ => OwnedRange::new(&key, &end),
            };
            interest.insert(watchers.len() as u32, &range);
            watchers.push(Some(range));
            // Later rounds remove more watchers, so that their number first grows, then falls.
            for _ in 0..(round / 1_000) {
                let at = usize::from(next()) * 256 + usize::from(next());
                let at = at % watchers.len();
                if let Some(range) = watchers[at].take() {
                    interest.remove(at as u32, &range);
                }
            }
            let key = [next() % 17 + 1, next() % 4];
            let wants = |range: &OwnedRange| range.range().contains(&key);
            let expected =
                (0..watchers.len()).filter(|at| watchers[*at].as_ref().is_some_and(wants));
            let expected: Vec<_> = expected.map(|at| at as u32).collect();
            assert_eq!(matched(&interest, &key), expected, "round {round}");
        }
        for (at, range) in watchers.iter().enumerate() {
            if let Some(range) = range {
                interest.remove(at as u32, range);
            }
        }
        assert!(interest.single.is_empty() && interest.ranges.is_none());
    }

    #[test]
    fn adding_a_range_and_matching_a_key_visit_logarithmically_many_tree_nodes() {
        const RANGES: u32 = 20_000;
        let range = |start: u32| OwnedRange::new(&start.to_be_bytes(), &(start + 1).to_be_bytes());
        let mut interest = Interest::default();
        for watcher in 0..RANGES {
            interest.insert(watcher, &range(2 * watcher));
        }
        VISITS.set(0);
        let start = RANGES + 1;
        interest.insert(RANGES, &range(start));
        assert_eq!(matched(&interest, &start.to_be_bytes()), [RANGES]);
        // A path has fewer than 80 nodes. The search also looks at their children.
        assert!((1..3 * 80).contains(&VISITS.get()), "{}", VISITS.get());
    }

    #[test]
    fn many_changes_together_visit_each_watched_range_once() {
        let keys: Vec<_> = (1..=1000_u32).map(u32::to_be_bytes).collect();
        let mut interest = Interest::default();
        for (watcher, key) in (0..).zip(&keys) {
            interest.insert(watcher, &OwnedRange::new(key, &keys[999]));
        }
        let changes: Vec<_> = keys
            .iter()
            .map(|key| KeyChange { key, revision: 1 })
            .collect();
        let mut found = Vec::new();
        VISITS.set(0);
        interest.matches(&changes, &mut |_, changes| found.push(changes.len()));
        assert_eq!(found, (1..1000).rev().collect::<Vec<_>>());
        assert!(VISITS.get() < 2000, "{}", VISITS.get());
    }

    #[test]
    fn a_further_watcher_of_a_range_moves_no_earlier_one() {
        let range = OwnedRange::new(b"a", b"b");
        let mut interest = Interest::default();
        let place_of_first = |interest: &Interest| {
            let node = interest.ranges.as_ref().unwrap();
            node.watchers.first().map(std::ptr::from_ref)
        };
        (0..100).for_each(|watcher| interest.insert(watcher, &range));
        let place = place_of_first(&interest);
        for watcher in 100..1000 {
            interest.insert(watcher, &range);
            assert_eq!(place_of_first(&interest), place, "the set was rebuilt");
        }
    }

    /// Returns the number of nodes on the longest path.
    fn depth(tree: &Tree) -> usize {
        let below = |node: &RangeNode| depth(&node.left).max(depth(&node.right));
        tree.as_ref().map_or(0, |node| 1 + below(node))
    }

    #[test]
    fn the_tree_of_watched_ranges_stays_shallow_for_adjacent_nested_and_overlapping_ranges() {
        const RANGES: u32 = 20_000;
        let key = |number: u32| number.to_be_bytes();
        type Range = fn(u32) -> (u32, u32);
        let shapes: [(&str, Range); 3] = [
            ("side by side", |i| (i + 1, i + 2)),
            ("nested", |i| (i + 1, 3 * RANGES - i)),
            ("overlapping", |i| (i + 1, i + RANGES)),
        ];
        for (shape, range) in shapes {
            let mut interest = Interest::default();
            for i in 0..RANGES {
                let (start, end) = range(i);
                interest.insert(i, &OwnedRange::new(&key(start), &key(end)));
            }
            // The expected depth is 2 ln(n), or 20. Much more is practically impossible.
            let depth = depth(&interest.ranges);
            assert!(depth < 80, "{shape}: {depth}");
            let at_middle = matched(&interest, &key(RANGES / 2)).len();
            let expected = if shape == "side by side" {
                1
            } else {
                RANGES / 2
            };
            assert_eq!(at_middle, expected as usize, "{shape}");
        }
    }
}
