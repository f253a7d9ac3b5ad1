//! Old versions of keys that have many versions.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;

use varve_types::{KeyRange, RangeRequest, SortOrder};

use super::super::UNDO_LOG;
use super::super::history::{Trails, version_at};
use super::super::keys::Revision;
use super::super::range::{self, ReadAt};
use super::{ALL, Bench, all, put, show};
use crate::backend::{Bounds, Direction, Read, Result, Snapshot, TreeId, Visitor};

/// Counts reads of UNDO_LOG.
struct Counting {
    snapshot: Arc<dyn Snapshot>,
    reads: Cell<usize>,
}

impl Read for Counting {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        self.reads
            .set(self.reads.get() + usize::from(tree == UNDO_LOG));
        self.snapshot.get(tree, key)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.snapshot.scan(tree, bounds, direction, visit)
    }
}

#[test]
fn reading_an_old_revision_of_a_key_with_5000_versions_takes_at_most_40_lookups() {
    let mut bench = Bench::new();
    let applied = bench.next();
    let mut txn = bench.store.begin(Default::default()).unwrap();
    for number in 2..=5000 {
        let value = number.to_string();
        txn.apply(&varve_types::Command::Put(put("k", &value)))
            .unwrap();
    }
    txn.publish(applied).unwrap();
    let counting = Counting {
        snapshot: bench.store.backend().snapshot().unwrap(),
        reads: Cell::new(0),
    };
    let mut most = 0;
    let mut total = 0;
    for revision in 2..=5000 {
        counting.reads.set(0);
        let version = version_at(&counting, b"k", Revision::last_of(revision), true).unwrap();
        let version = version.unwrap();
        assert_eq!(
            version.record().unwrap().value,
            revision.to_string().as_bytes()
        );
        most = most.max(counting.reads.get());
        total += counting.reads.get();
    }
    println!("steps: at most {most}, {} in total", total);
    // 5,000 is below 8^5: at most 8 steps for each of 5 levels.
    assert!(most <= 40, "{most}");
    assert!(total / 5000 <= 20, "{}", total / 5000);

    counting.reads.set(0);
    let mut trails = Trails::default();
    for revision in 2..=5000 {
        let version = trails.version_at(&counting, b"k", Revision::first_of(revision));
        let version = version.unwrap().unwrap();
        assert_eq!(version.record().unwrap().modified.main, revision);
    }
    let total = counting.reads.get();
    assert!(total < 3 * 5000, "a replay takes {total} steps");
}

#[test]
fn a_count_at_an_old_revision_looks_up_only_the_keys_that_were_deleted_since() {
    let mut bench = Bench::new();
    let put_all = |bench: &mut Bench, keys: std::ops::Range<u32>| {
        for key in keys {
            bench.put(&format!("k{key}"), "v");
        }
    };
    put_all(&mut bench, 0..50);
    let old = bench.revision();
    bench.delete("k7");
    put_all(&mut bench, 0..80);
    put_all(&mut bench, 0..80);
    let counting = Counting {
        snapshot: bench.store.backend().snapshot().unwrap(),
        reads: Cell::new(0),
    };
    assert_eq!(
        range::count(&counting, ReadAt::Revision(old), ALL).unwrap(),
        50
    );
    assert_eq!(counting.reads.get(), 3, "the three later changes of k7");
}

#[test]
fn a_list_at_an_old_revision_is_right_after_it_stops_reading_newer_values() {
    let mut bench = Bench::new();
    let value = |key: usize, round: usize| format!("{key} {round} ").repeat(400);
    for key in 0..60 {
        bench.put(&format!("k{key:02}"), &value(key, 0));
    }
    let old = bench.revision();
    let expected = bench.range(&all()).unwrap().kvs;
    for key in 0..70 {
        match key % 7 {
            0 => {}
            1 => _ = bench.delete(&format!("k{key:02}")),
            _ => _ = bench.put(&format!("k{key:02}"), &value(key, 1)),
        }
    }
    for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
        let request = RangeRequest {
            revision: old,
            sort_order,
            ..all()
        };
        let mut kvs = bench.range(&request).unwrap().kvs;
        if sort_order == SortOrder::Descend {
            kvs.reverse();
        }
        assert_eq!(kvs, expected);
    }
}

#[test]
fn keys_with_many_versions_and_deletions_read_correctly_at_every_revision() {
    let mut bench = Bench::new();
    let mut dumps = vec![String::new(), String::new()];
    let mut number = 1u64;
    while dumps.len() < 700 {
        number = number
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        let key = ["a", "b"][(number >> 40) as usize % 2];
        if (number >> 50).is_multiple_of(7) {
            bench.delete(key);
        } else {
            bench.put(key, &number.to_string());
        }
        if bench.revision() as usize == dumps.len() {
            dumps.push(bench.dump(0));
        }
    }
    let verify = |bench: &Bench, from: usize| {
        for (revision, dump) in dumps.iter().enumerate().skip(from) {
            assert_eq!(&bench.dump(revision as i64), dump);
            let count = bench.view().count(ALL, revision as i64).unwrap();
            assert_eq!(count as usize, dump.split_whitespace().count());
        }
    };
    verify(&bench, 1);
    for compacted in [300, 301, 690] {
        bench.compact(compacted).unwrap();
        verify(&bench, compacted as usize);
        while bench.compact_step(50) {
            verify(&bench, compacted as usize);
        }
        verify(&bench, compacted as usize);
    }
}

#[test]
fn a_wide_range_at_an_old_revision_includes_keys_that_were_deleted_since() {
    let mut bench = Bench::new();
    for number in 0..1000 {
        bench.put(&format!("k{number:03}"), "v");
    }
    let before = bench.revision();
    // Deletes many more keys than a range read fetches at a time, and then creates some of them
    // again.
    for number in (0..1000).filter(|number| number % 3 != 0) {
        bench.delete(&format!("k{number:03}"));
    }
    for number in (0..1000).step_by(5) {
        bench.put(&format!("k{number:03}"), "new");
    }
    for _ in 0..3000 {
        bench.put("busy", "v");
    }
    let mut forward = all();
    let mut backward = all();
    forward.revision = before;
    backward.revision = before;
    backward.sort_order = SortOrder::Descend;
    let mut expected: Vec<_> = (0..1000).map(|number| format!("k{number:03}=v")).collect();
    let answer = bench.range(&forward).unwrap();
    assert_eq!(show(&answer.kvs), expected.join(" "));
    expected.reverse();
    let answer = bench.range(&backward).unwrap();
    assert_eq!(show(&answer.kvs), expected.join(" "));
    // Reads one page of results in each direction. There are more changes than keys, so the count
    // visits the keys instead of undoing the changes.
    for mut request in [forward, backward] {
        request.limit = 300;
        request.key = b"k100";
        request.range_end = b"k900";
        let answer = bench.range(&request).unwrap();
        assert_eq!(
            (answer.kvs.len(), answer.count, answer.more),
            (300, 800, true)
        );
    }
    let one = RangeRequest {
        key: b"k001",
        revision: before,
        ..RangeRequest::default()
    };
    assert_eq!(show(&bench.range(&one).unwrap().kvs), "k001=v");
    assert_eq!(
        bench.view().count(KeyRange::One(b"k001"), before).unwrap(),
        1
    );
    assert_eq!(bench.view().count(KeyRange::One(b"k001"), 0).unwrap(), 0);
}
