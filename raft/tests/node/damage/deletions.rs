//! Damage that meets a large deletion before its sweep has finished.

use std::path::Path;

use varve_types::KeyRange;

use super::long_keys::{delete_all, filled, long_key};
use super::stores::{Damaged, Kind, value_at};
use super::{copy_of, key, pages};
use crate::common::command;

const SHORT_KEYS: usize = 400;
/// The most of them that a leaf holds.
const KEYS_OF_A_LEAF: usize = 160;
const SPARED: [&[u8]; 2] = [b"a", b"z"];

/// Leaves a closed store with a deferred deletion. Returns the revision before it.
fn with_pending_deletion(dir: &Path) -> i64 {
    let (store, _) = filled(dir, SHORT_KEYS, 100);
    for key in SPARED {
        store.apply(&command(key, b"spared")).unwrap();
    }
    let revision = store.view().unwrap().revision();
    store.checkpoint();
    store.close();
    // The last but one piece has short keys, and ends among the long ones.
    Kind::Member.defer(dir, &delete_all(), 67);
    revision
}

/// Zeroes each leaf of a tree in turn. Returns the most deleted keys, and the most others, that one has cost.
fn worst_loss(tree: &str) -> (usize, usize) {
    let dir = tempfile::tempdir().unwrap();
    let before = with_pending_deletion(dir.path());
    let long = (SHORT_KEYS..SHORT_KEYS + 3).map(long_key);
    let deleted = Vec::from_iter((0..SHORT_KEYS).map(key).chain(long));
    let kinds = pages::kinds(&Kind::Member.store_file(dir.path()), Kind::Member.trees());
    let mut worst = (0, 0);
    for leaf in &kinds[&format!("leaf of {tree}")] {
        let copy = copy_of(dir.path());
        pages::zero(&Kind::Member.store_file(copy.path()), *leaf);
        let store = Kind::Member.open(copy.path());
        store.await_sweep();
        let view = store.view().unwrap();
        let was_absent = |key: &Vec<u8>| value_at(&view, key, before) == Ok(None);
        assert!(!deleted.iter().any(was_absent), "leaf {leaf}");
        drop(view);
        store.compact();
        let is_lost = |key: &[u8], value: Option<&[u8]>| match store.get(key) {
            Ok(found) => {
                assert_eq!(found.as_deref(), value, "leaf {leaf}");
                false
            }
            Err(Damaged) => true,
        };
        let of_deleted = deleted.iter().filter(|key| is_lost(key, None));
        let of_spared = SPARED.iter().filter(|key| is_lost(key, Some(b"spared")));
        worst = (
            worst.0.max(of_deleted.count()),
            worst.1.max(of_spared.count()),
        );
    }
    worst
}

#[test]
fn a_damaged_leaf_of_deleted_keys_costs_only_its_keys_and_stops_no_compaction() {
    let (deleted, spared) = worst_loss("LATEST");
    assert!((1..=KEYS_OF_A_LEAF).contains(&deleted), "{deleted}");
    assert_eq!(spared, 1);
}

#[test]
fn a_damaged_leaf_of_range_tombstones_or_long_keys_costs_no_short_key() {
    let (deleted, spared) = worst_loss("tree 7");
    assert!(deleted <= 3, "{deleted}");
    assert_eq!(spared, 0);
}

#[test]
fn keys_whose_deletion_misses_their_damaged_leaf_are_neither_counted_nor_rescued() {
    for is_replayed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let closed = if is_replayed {
            let (store, _) = filled(dir.path(), SHORT_KEYS, 100);
            store.apply(&delete_all()).unwrap();
            copy_of(dir.path())
        } else {
            with_pending_deletion(dir.path());
            dir
        };
        let kinds = pages::kinds(
            &Kind::Member.store_file(closed.path()),
            Kind::Member.trees(),
        );
        let mut missed = 0;
        for leaf in &kinds["leaf of LATEST"] {
            let copy = copy_of(closed.path());
            pages::flip(&Kind::Member.store_file(copy.path()), *leaf, 32_000);
            let store = Kind::Member.open(copy.path());
            store.await_sweep();
            store.compact();
            let counted = store
                .view()
                .unwrap()
                .count(KeyRange::Between(b"k", b"l"), 0);
            match counted {
                Ok(count) => assert_eq!(count, 0, "leaf {leaf}"),
                Err(error) => {
                    assert!(error.is_damage() && !store.vacuum(), "leaf {leaf}");
                    missed += 1;
                }
            }
            store.close();
            let keys = Vec::from_iter((0..SHORT_KEYS).map(key));
            let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
            let (_, values) = Kind::Member.rescue(copy.path(), &keys);
            assert!(values.iter().all(Option::is_none), "leaf {leaf}");
        }
        assert!(missed > 1);
    }
}
