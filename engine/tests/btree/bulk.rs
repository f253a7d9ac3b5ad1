//! Sorted bulk load: appended entries are stored in full pages, whatever the tree held before, and
//! after a power loss at any point the store recovers to a checkpoint.

use std::collections::BTreeMap;

use varve_engine::backend::{Applied, Backend, BackendError, Entry, Result, TreeId};
use varve_engine::btree::inspect::Inspector;
use varve_engine::btree::page::MAX_KEY_BYTES;
use varve_engine::conformance::{Model, Random, compare_all};
use varve_engine::disk::sim::{Fault, FaultOn};

use crate::crash::{Acknowledged, visit};
use crate::{check, new_disk, open, path};

const TREE: TreeId = TreeId(1);

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns sorted entries with short keys, long keys, or keys with a long common prefix.
fn entries(random: &mut Random, count: usize, after: &str) -> Entries {
    let shape = random.below(4);
    let entry = |random: &mut Random| {
        let number = random.number();
        let key = match shape {
            0 => format!("{after}/{number:020}"),
            1 => format!("{after}/{}/{number:08x}", "x".repeat(random.below(700))),
            2 => format!(
                "{after}/{:04}/{}",
                number % 50,
                "y".repeat(random.below(1800))
            ),
            _ => format!(
                "{after}/registry/pods/namespace-{:02}/{number:x}",
                number % 20
            ),
        };
        let value = match random.below(20) {
            0 => 1000 + random.below(9000),
            1 => random.below(2100),
            _ => random.below(120),
        };
        (key.into_bytes(), vec![number as u8; value])
    };
    (0..count).map(|_| entry(random)).collect()
}

fn slices(entries: &Entries) -> Vec<Entry<'_>> {
    entries
        .iter()
        .map(|(key, value)| (&key[..], &value[..]))
        .collect()
}

#[test]
fn a_bulk_append_stores_the_same_entries_as_puts() {
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let disk = new_disk(false);
        let store = open(&disk).expect("a new store");
        let mut model = Model::default();
        for round in 1..=4 + random.below(4) as u64 {
            let mut batch = store.begin().expect("a batch");
            for _ in 0..1 + random.below(3) {
                // The new keys usually sort after all existing keys. Sometimes they sort before or
                // among them, or equal them.
                let after = match random.below(4) {
                    0 => "b".to_owned(),
                    _ => format!("c{round:03}{:03}", model.trees[1].len()),
                };
                let count = random.below(400);
                let part = entries(&mut random, count, &after);
                let mut part_slices = slices(&part);
                if random.below(6) == 0 {
                    part_slices.reverse(); // not sorted at all
                }
                let size = 1 + random.below(part.len() + 1);
                for chunk in part_slices.chunks(size) {
                    batch.append(TREE, chunk).expect("appended");
                }
                model.tree(1).extend(part.clone());
                if random.below(3) == 0
                    && let Some(key) = part.keys().next_back()
                {
                    assert!(batch.delete(TREE, key).expect("deleted"));
                    model.tree(1).remove(key);
                }
            }
            model.applied = Applied {
                term: 1,
                index: round,
            };
            batch.publish(model.applied).expect("publish");
            if random.below(2) == 0 {
                store.checkpoint().expect("checkpoint");
            }
            check(&store);
        }
        compare_all(&*store.snapshot().expect("a snapshot"), &model).expect("as put");
        store.checkpoint().expect("checkpoint");
        drop(store);
        let store = open(&disk).expect("opens again");
        check(&store);
        compare_all(&*store.snapshot().expect("a snapshot"), &model).expect("as put");
    }
}

#[test]
fn a_bulk_append_with_an_oversized_key_is_rejected_and_changes_nothing() {
    let disk = new_disk(false);
    let store = open(&disk).expect("a new store");
    let mut batch = store.begin().expect("a batch");
    let long = vec![b'z'; MAX_KEY_BYTES + 1];
    let entries: [Entry<'_>; 3] = [(b"a", b"1"), (b"b", b"2"), (&long, b"3")];
    let error = batch.append(TREE, &entries).expect_err("refused");
    assert!(matches!(error, BackendError::KeyTooLong { .. }), "{error}");
    assert!(batch.get(TREE, b"a").expect("usable").is_none());
    batch.append(TREE, &entries[..2]).expect("the rest");
    batch.append(TREE, &[]).expect("nothing");
    batch
        .publish(Applied { term: 1, index: 1 })
        .expect("publish");
    check(&store);
}

#[test]
fn a_bulk_load_fills_its_leaves() {
    let disk = new_disk(false);
    let store = open(&disk).expect("a new store");
    let mut random = Random::new(1);
    let all: Entries = (0..200_000)
        .map(|_| {
            let key = format!("{:019}", random.number() % 1_000_000_000_000);
            (key.into_bytes(), vec![1; 256])
        })
        .collect();
    for (round, chunk) in slices(&all).chunks(700).enumerate() {
        let mut batch = store.begin().expect("a batch");
        batch.append(TREE, chunk).expect("appended");
        let index = round as u64 + 1;
        batch.publish(Applied { term: 1, index }).expect("publish");
    }
    store.checkpoint().expect("checkpoint");
    check(&store);
    let tree = Inspector::open(&disk, path())
        .expect("opens")
        .tree(1)
        .expect("the tree");
    assert_eq!(tree.found.entries, all.len() as u64);
    assert!(tree.leaf_fill() > 0.95, "{}", tree.leaf_fill());
    assert!(tree.branch_fill() > 0.7, "{}", tree.branch_fill());
}

#[test]
fn a_power_loss_during_a_bulk_load_recovers_to_a_checkpoint() {
    let disk = new_disk(true);
    let store = open(&disk).expect("a new store");
    let mut random = Random::new(21);
    let mut model = Model::default();
    let mut acknowledged = vec![Acknowledged {
        operations: disk.op_count(),
        model: model.clone(),
    }];
    for round in 1..=12 {
        let part = entries(&mut random, 150, &format!("k{round:04}"));
        let mut batch = store.begin().expect("a batch");
        for chunk in slices(&part).chunks(40) {
            batch.append(TREE, chunk).expect("appended");
        }
        model.tree(1).extend(part);
        model.applied = Applied {
            term: 1,
            index: round,
        };
        batch.publish(model.applied).expect("publish");
        if round % 3 == 0 {
            store.checkpoint().expect("checkpoint");
            acknowledged.push(Acknowledged {
                operations: disk.op_count(),
                model: model.clone(),
            });
        }
    }
    drop(store);
    let operations = disk.op_count();
    let first = acknowledged[0].operations;
    assert!(operations - first > 60, "{operations}");
    for prefix in first..=operations {
        // The seed makes the crash lose all unsynced data, keep all of it, or decide for each
        // sector.
        let seed = match prefix % 3 {
            kind @ (0 | 1) => kind,
            _ => prefix,
        };
        visit(&disk, &acknowledged, prefix, seed as u64).expect("whole");
    }
}

/// A load can be retried after a full disk, but not after any other error. Earlier entries are
/// kept.
#[test]
fn an_io_error_at_any_call_of_a_bulk_load_loses_nothing() {
    let mut random = Random::new(22);
    // The second load makes the file grow.
    let [first, second] =
        [("a", 800), ("b", 2000)].map(|(after, count)| entries(&mut random, count, after));
    for (on, errno) in [
        (FaultOn::Allocate, libc::ENOSPC),
        (FaultOn::Allocate, libc::EIO),
        (FaultOn::Write, libc::EIO),
        (FaultOn::Sync, libc::EIO),
    ] {
        let mut hits = 0;
        for after in 0.. {
            let disk = new_disk(false);
            let store = open(&disk).expect("a new store");
            let mut model = Model::default();
            load(&store, &mut model, &first).expect("the disk works");
            disk.inject(Fault {
                on,
                after,
                // A full disk stays full. Otherwise a smaller allocation would succeed.
                forever: errno == libc::ENOSPC,
                path_contains: String::new(),
                errno,
            });
            let mut loaded = model.clone();
            let outcome = load(&store, &mut loaded, &second);
            let Err(error) = outcome else {
                assert!(
                    disk.fault_count() > 0,
                    "{on:?} {after}: the error is not told"
                );
                break;
            };
            hits += 1;
            disk.clear_faults();
            assert!(
                error.to_string().contains("os error"),
                "{on:?} {after}: {error}"
            );
            check(&store);
            let snapshot = store.snapshot().expect("a snapshot");
            let either = [&model, &loaded];
            let of = |model: &&&Model| model.applied == snapshot.applied();
            let found = either.iter().find(of).expect("before the load or after it");
            compare_all(&*snapshot, found).expect("all of it or nothing");
            drop(snapshot);
            let crashed = disk.crash_now(0);
            if errno == libc::ENOSPC {
                load(&store, &mut loaded, &second).expect("there is room again");
                compare_all(&*store.snapshot().expect("a snapshot"), &loaded).expect("loaded");
            } else {
                assert!(store.begin().is_err(), "{on:?} {after}: not latched");
            }
            let store = open(&crashed).expect("opens after the fault");
            check(&store);
            let snapshot = store.snapshot().expect("a snapshot");
            assert!(snapshot.applied().index >= model.applied.index);
        }
        println!("{on:?}, errno {errno}: {hits} calls");
        assert!(hits > 0, "{on:?} is never called");
    }
}

/// Appends entries in one batch and makes it durable.
fn load(store: &dyn Backend, model: &mut Model, entries: &Entries) -> Result<()> {
    let mut next = model.clone();
    next.applied = Applied {
        term: 1,
        index: model.applied.index + 1,
    };
    let mut batch = store.begin()?;
    for chunk in slices(entries).chunks(100) {
        batch.append(TREE, chunk)?;
    }
    batch.publish(next.applied)?;
    next.tree(1).extend(entries.clone());
    *model = next;
    store.checkpoint().map(drop)
}
