//! The cost of a transaction grows with its operations, and not with their pairs.

use std::borrow::Cow;
use std::cell::Cell;

use varve_types::{RequestOp, ResponseOp, SortOrder, SortTarget};

use super::super::budget::ENTRIES_READ;
use super::super::state::MvccState;
use super::super::txn::deleted_keys::DeletedKeys;
use super::super::txn::rehearsal::check_ranges;
use super::super::txn::{self, Path};
use super::*;
use crate::backend::{self, Bounds, Direction, Peek, Read, Sums, TreeId, Visitor};
use crate::random;

/// Counts the calls of `sums`, and the bytes that `get` returns.
struct Counting<'r> {
    read: &'r dyn Read,
    sums: Cell<usize>,
    bytes: Cell<usize>,
}

impl<'r> Counting<'r> {
    fn of(view: &'r View) -> Self {
        Self {
            read: view.read(),
            sums: Cell::new(0),
            bytes: Cell::new(0),
        }
    }
}

impl Read for Counting<'_> {
    fn get(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Cow<'_, [u8]>>> {
        let found = self.read.get(tree, key)?;
        let length = found.as_deref().map_or(0, <[u8]>::len);
        self.bytes.update(|bytes| bytes + length);
        Ok(found)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> backend::Result<()> {
        self.read.scan(tree, bounds, direction, visit)
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Peek<'_>>> {
        self.read.peek(tree, key)
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> backend::Result<Sums> {
        self.sums.update(|sums| sums + 1);
        self.read.sums(tree, bounds)
    }
}

fn of(success: Vec<RequestOp<'_>>) -> TxnRequest<'_> {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k{number:03}")).collect()
}

#[test]
fn the_dry_run_of_a_txn_counts_each_deletion_once_for_all_its_ranges() {
    let mut bench = Bench::new();
    let keys = names(100);
    for key in &keys {
        bench.put(key, "v");
    }
    let old = RangeRequest {
        revision: 2,
        ..RangeRequest::key(b"k000")
    };
    let first = RangeRequest { limit: 1, ..all() };
    let deletions = keys
        .iter()
        .map(|key| DeleteRangeRequest::key(key.as_bytes()));
    let mut ops: Vec<_> = deletions.map(RequestOp::DeleteRange).collect();
    ops.extend([old, first].repeat(50).into_iter().map(RequestOp::Range));
    let request = of(ops);
    let view = bench.view();
    let read = Counting::of(&view);
    let state = MvccState::load(view.read()).unwrap();
    let path = Path::choose(&read, &state, &request).unwrap();
    check_ranges(&read, &state, &request, &path, 1 << 20).unwrap();
    assert!(read.sums.get() <= 300, "{}", read.sums.get());
}

#[test]
fn the_count_of_deleted_keys_is_the_sum_of_the_overlaps_with_each_deletion() {
    let mut bench = Bench::new();
    let mut keys = names(12);
    keys.extend(["k003\0".to_owned(), "k005".repeat(600)]);
    let mut seed = 1;
    let mut below = |end: usize| random::next(&mut seed) as usize % end;
    let live: Vec<_> = keys
        .iter()
        .skip(1)
        .filter(|key| !key.ends_with(['4', '8']))
        .collect();
    for key in &live {
        bench.put(key, "v");
    }
    let view = bench.view();
    for round in 0..500 {
        let mut any_range = || {
            let key = keys[below(keys.len())].as_bytes();
            let end = keys[below(keys.len())].as_bytes();
            KeyRange::new(key, [b"", &b"\0"[..], end, end][below(4)])
        };
        let deletions = [(); 6].map(|()| any_range());
        let ranges = [(); 3].map(|()| any_range());
        let mut deleted = DeletedKeys::new(view.read(), &deletions, &ranges).unwrap();
        let mut expected = [0; 3];
        for deletion in deletions {
            deleted.add(deletion);
            for (range, sum) in ranges.iter().zip(&mut expected) {
                let keys = live.iter().map(|key| key.as_bytes());
                *sum += keys
                    .filter(|key| range.contains(key) && deletion.contains(key))
                    .count();
            }
            assert_eq!(
                ranges.map(|range| deleted.count(range)),
                expected,
                "round {round}"
            );
        }
    }
}

#[test]
fn a_range_at_an_old_revision_does_not_visit_the_writes_of_its_txn() {
    let mut bench = Bench::new();
    bench.version = Some(ClusterVersion::NEWEST);
    let revision = bench.put("a", "old");
    let keys = names(100);
    let listed = RangeRequest { revision, ..all() };
    let counted = RangeRequest {
        revision,
        count_only: true,
        ..RangeRequest::key(b"a")
    };
    let mut ops: Vec<_> = keys
        .iter()
        .map(|key| RequestOp::Put(put(key, "v")))
        .collect();
    let reads = [listed, RangeRequest::key(b"k000"), counted];
    ops.extend(reads.repeat(50).into_iter().map(RequestOp::Range));
    ENTRIES_READ.set(0);
    let response = bench.txn(of(ops)).unwrap();
    assert!(ENTRIES_READ.get() <= 250, "{}", ENTRIES_READ.get());
    let shown = response
        .responses
        .iter()
        .filter_map(|response| match response {
            ResponseOp::Range(range) => Some(format!("{} {}", range.count, show(&range.kvs))),
            _ => None,
        });
    assert_eq!(
        shown.collect::<Vec<_>>(),
        ["1 a=old", "1 k000=v", "1 "].repeat(50)
    );
}

#[test]
fn a_read_of_one_key_fetches_no_value_that_it_does_not_return() {
    let mut bench = Bench::new();
    let short = bench.put("k", "short");
    let long = bench.put("k", &"1".repeat(100_000));
    bench.put("k", &"2".repeat(100_000));
    let view = bench.view();
    let state = MvccState::load(view.read()).unwrap();
    let key = RangeRequest::key(b"k");
    let keys_only = RangeRequest {
        keys_only: true,
        ..key
    };
    for (request, expected) in [
        (
            RangeRequest {
                revision: short,
                ..key
            },
            "k=short",
        ),
        (
            RangeRequest {
                revision: long,
                ..keys_only
            },
            "k=",
        ),
        (
            RangeRequest {
                sort_target: SortTarget::Value,
                ..keys_only
            },
            "k=",
        ),
        (
            RangeRequest {
                max_mod_revision: short,
                ..key
            },
            "",
        ),
        (
            RangeRequest {
                max_mod_revision: short,
                revision: long,
                ..key
            },
            "",
        ),
    ] {
        let read = Counting::of(&view);
        let response = txn::read(&read, &state, &of(vec![RequestOp::Range(request)]), true);
        let [ResponseOp::Range(range)] = &response.unwrap().0.responses[..] else {
            panic!("{request:?}");
        };
        assert_eq!((&*show(&range.kvs), range.count), (expected, 1));
        assert!(read.bytes.get() < 1000, "{request:?}");
    }
}

#[test]
fn the_memory_estimate_of_a_txn_includes_each_value_that_its_order_may_make_it_hold() {
    let mut bench = Bench::new();
    for key in names(10) {
        bench.put(&key, "v");
    }
    bench.put("z", &"v".repeat(5000));
    for (sort_target, keys_only) in [
        (SortTarget::Value, true),
        (SortTarget::Mod, false),
        (SortTarget::Key, false),
    ] {
        let last = RangeRequest {
            limit: 1,
            keys_only,
            sort_target,
            sort_order: SortOrder::Descend,
            ..all()
        };
        let command = Command::Txn(of(vec![RequestOp::Range(last)]));
        let size = bench.view().reply_size(&command, usize::MAX).unwrap();
        assert!((5000..5200).contains(&size), "{sort_target:?}: {size}");
    }
}
