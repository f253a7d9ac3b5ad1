//! Compaction: refused revisions, removed history, and steps.

use std::ops::Bound;
use std::time::Instant;

use varve_types::{ApiError, Command, DeleteRangeRequest};

use super::super::{BatchOptions, DEAD, UNDO_LOG};
use super::engines::Engine;
use super::{ALL, Bench, put};
use crate::backend::TreeId;
use crate::layered::Upkeep;

fn entries(bench: &Bench, tree: TreeId) -> u64 {
    let snapshot = bench.store.backend().snapshot().unwrap();
    let sums = snapshot.sums(tree, (Bound::Unbounded, Bound::Unbounded));
    sums.unwrap().entries
}

fn bytes(bench: &Bench, tree: TreeId) -> u64 {
    let snapshot = bench.store.backend().snapshot().unwrap();
    let sums = snapshot.sums(tree, (Bound::Unbounded, Bound::Unbounded));
    sums.unwrap().bytes
}

#[test]
fn compacted_and_future_revisions_are_refused() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("a", "2");
    assert_eq!(bench.compact(4), Err(ApiError::FutureRevision));
    assert_eq!(bench.compact(-1), Err(ApiError::Compacted));
    assert_eq!(bench.compact(2), Ok(()));
    assert_eq!(bench.compact(2), Err(ApiError::Compacted));
    assert_eq!(bench.compact(1), Err(ApiError::Compacted));
    assert_eq!(bench.compact(3), Ok(()));
    assert_eq!(bench.revision(), 3, "a compaction is no revision");
}

/// With long values, a batch adds more history than a step of the default size removes.
#[test]
fn background_compaction_keeps_the_undo_log_bounded_under_steady_writes_of_long_values() {
    const BATCH: usize = 40;
    let value = "v".repeat(100_000);
    let mut bench = Bench::new();
    let mut upkeep = Upkeep::default();
    for round in 0..12 {
        let applied = bench.next();
        let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
        for key in 0..BATCH {
            let key = format!("k{key}");
            txn.apply(&Command::Put(put(&key, &value))).unwrap();
        }
        txn.publish(applied).unwrap();
        bench
            .store
            .tidy(&mut upkeep, Instant::now(), false)
            .unwrap();
        bench.compact(bench.revision()).unwrap();
        let left = entries(&bench, UNDO_LOG);
        assert!(left <= 3 * BATCH as u64, "round {round}: {left} entries");
    }
}

#[test]
fn an_empty_store_can_be_compacted() {
    let mut bench = Bench::new();
    assert_eq!(bench.compact(0), Ok(()));
    assert_eq!(bench.compact(1), Ok(()));
    assert!(!bench.compact_step(10));
    assert_eq!(bench.put("a", "1"), 2);
    assert_eq!(bench.view().hash_at(1).unwrap(), 0);
}

#[test]
fn compaction_keeps_the_newest_version_of_a_live_key() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("b", "1");
    bench.put("a", "2");
    bench.compact(4).unwrap();
    bench.compact_fully();
    assert_eq!(bench.dump(4), "a=2 b=1");
    assert_eq!(bench.dump(0), "a=2 b=1");
    assert_eq!(entries(&bench, UNDO_LOG), 1);
}

#[test]
fn keys_deleted_at_or_before_the_compaction_are_removed() {
    let mut bench = Bench::new();
    for key in ["a", "b", "c"] {
        bench.put(key, "v");
    }
    for key in ["a", "b", "c"] {
        bench.delete(key);
    }
    bench.compact(6).unwrap();
    bench.compact_fully();
    assert_eq!(entries(&bench, DEAD), 1);
    assert_eq!(bench.dump(6), "c=v");
    bench.put("a", "again");
    assert_eq!(bench.dump(0), "a=again");
    assert_eq!(bench.dump(7), "");
}

#[test]
fn deleting_all_keys_and_compacting_frees_their_space() {
    let mut bench = Bench::new();
    for number in 0..100 {
        bench.put(&format!("k{number}"), &"v".repeat(1000));
    }
    bench.delete_with(DeleteRangeRequest {
        key: b"k",
        range_end: b"l",
        prev_kv: false,
        ..DeleteRangeRequest::default()
    });
    assert!(bytes(&bench, UNDO_LOG) > 100_000);
    bench.compact(bench.revision()).unwrap();
    bench.compact_fully();
    assert!(
        bytes(&bench, UNDO_LOG) < 6_000,
        "{}",
        bytes(&bench, UNDO_LOG)
    );
    assert_eq!(entries(&bench, DEAD), 0);
    assert_eq!(bench.events_from(102, true).unwrap().len(), 100);
}

/// After the compaction, the store holds only the deletion's events, in densely filled pages.
#[test]
fn compacting_at_a_mass_deletion_frees_the_pages_of_its_values() {
    const KEYS: u64 = 3_000;
    for value_bytes in [60, 130, 1000, 3000] {
        let mut bench = Bench::new();
        let applied = bench.next();
        let value = "v".repeat(value_bytes);
        let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
        for number in 0..KEYS {
            let key = format!("k{number:015}");
            txn.apply(&Command::Put(put(&key, &value))).unwrap();
        }
        txn.publish(applied).unwrap();
        bench.delete_with(DeleteRangeRequest::new(b"k", b"l"));
        bench.compact(bench.revision()).unwrap();
        let shared = |bench: &Bench| {
            let view = bench.view();
            let events = bench.events_from(bench.revision(), true);
            (view.hash(), view.bytes_in_use(), events.unwrap())
        };
        let before = shared(&bench);
        while bench.compact_step(1000) {}
        assert!(shared(&bench) == before && before.2.len() as u64 == KEYS);
        bench.check();
        bench.store.backend().checkpoint().unwrap();
        let used = bench.store.backend().stats().used_bytes;
        assert!(
            used < KEYS * 75 + (64 << 10), // plus the value log's tail segment
            "{used} bytes after values of {value_bytes}"
        );
    }
}

#[test]
fn compaction_steps_respect_their_budget() {
    let mut bench = Bench::new();
    for _ in 0..20 {
        bench.put("a", "v");
    }
    bench.compact(21).unwrap();
    assert_eq!(entries(&bench, UNDO_LOG), 20);
    let mut steps = 0;
    while bench.compact_step(5) {
        steps += 1;
        assert_eq!(entries(&bench, UNDO_LOG), (20 - 5 * steps).max(1));
        assert_eq!(bench.dump(21), "a=v");
        assert_eq!(bench.events_from(21, false).unwrap().len(), 1);
    }
    assert_eq!(entries(&bench, UNDO_LOG), 1);
    assert!(!bench.compact_step(5));
}

#[test]
fn removal_of_compacted_history_resumes_after_a_restart() {
    let mut engine = Engine::new(crate::btree::NAME);
    let mut bench = Bench::on(engine.backend());
    for number in 0..30 {
        bench.put("a", "v");
        bench.put(&format!("k{number}"), "v");
    }
    bench.delete_with(DeleteRangeRequest {
        key: b"k",
        range_end: b"l",
        prev_kv: false,
        ..DeleteRangeRequest::default()
    });
    let last = bench.revision();
    bench.compact(last).unwrap();
    let mut restarts = 0;
    loop {
        let more = bench.compact_step(7);
        drop(bench);
        engine = engine.reopen();
        bench = Bench::on(engine.backend());
        assert_eq!(bench.view().compaction_pending(), more);
        if !more {
            break;
        }
        restarts += 1;
    }
    assert_eq!(restarts, (60 + 30) / 7);
    assert_eq!((entries(&bench, UNDO_LOG), entries(&bench, DEAD)), (30, 0));
    assert_eq!(bench.dump(0), "a=v");
}

#[test]
fn a_second_compaction_is_accepted_while_the_first_is_still_removing_history() {
    let mut bench = Bench::new();
    for _ in 0..10 {
        bench.put("a", "v");
        bench.delete("a");
    }
    bench.compact(10).unwrap();
    while bench.view().compaction_pending() && entries(&bench, UNDO_LOG) > 12 {
        bench.compact_step(2);
    }
    bench.compact(15).unwrap();
    bench.compact_fully();
    assert_eq!(entries(&bench, UNDO_LOG), 7);
    assert_eq!(bench.view().count(ALL, 20).unwrap(), 1);
}

#[test]
fn reads_hashes_and_events_are_the_same_whether_or_not_compacted_history_is_physically_removed() {
    let mut benches = [Bench::new(), Bench::new()];
    for (number, bench) in benches.iter_mut().enumerate() {
        for _ in 0..3 {
            bench.put("a", "1");
            bench.delete("a");
        }
        bench.compact(7).unwrap();
        if number == 0 {
            bench.compact_fully();
        }
        bench.put("a", "2");
        bench.put("a", "3");
    }
    let [removed, kept] = &benches;
    assert_eq!(entries(removed, UNDO_LOG) + 5, entries(kept, UNDO_LOG));
    assert_eq!(removed.view().hash(), kept.view().hash());
    for revision in 7..=9 {
        assert_eq!(removed.dump(revision), kept.dump(revision));
        let hash = |bench: &Bench| bench.view().hash_at(revision).unwrap();
        assert_eq!(hash(removed), hash(kept));
        for prev_kv in [false, true] {
            let events = |bench: &Bench| bench.events_from(revision, prev_kv).unwrap();
            assert_eq!(events(removed), events(kept));
        }
    }
}

#[test]
fn the_hash_at_an_old_revision_does_not_change() {
    let mut bench = Bench::new();
    let mut hashes = vec![0, bench.view().hash()];
    for number in 0..20 {
        bench.put(["a", "b", "c"][number % 3], &number.to_string());
        hashes.push(bench.view().hash());
    }
    bench.compact(9).unwrap();
    bench.compact_fully();
    for revision in 9..=21 {
        assert_eq!(
            bench.view().hash_at(revision).unwrap(),
            hashes[revision as usize]
        );
    }
    let refused = |revision| bench.view().hash_at(revision).unwrap_err().api();
    assert_eq!(refused(8), Some(ApiError::Compacted));
    assert_eq!(refused(22), Some(ApiError::FutureRevision));
    assert_eq!(bench.view().hash_at(0).unwrap(), hashes[21]);
}
