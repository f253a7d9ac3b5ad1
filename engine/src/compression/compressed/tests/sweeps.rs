//! Tests of the sweep of unused bases.

use std::collections::BTreeMap;

use super::*;
use crate::backend::Placement;
use crate::tuning::SWEEP_STEP_ENTRIES;

#[test]
fn removing_a_few_long_values_makes_a_sweep_of_bases_due_even_after_a_restart() {
    let ways: [fn(&mut LayeredBatch<'_>, &[u8]); 4] = [
        |batch, key| batch.append(NEWEST, &[(key, b"short")]).unwrap(),
        |batch, key| assert!(batch.delete(NEWEST, key).unwrap()),
        |batch, key| batch.put(NEWEST, key, b"short").unwrap(),
        |batch, key| {
            let bounds = (Bound::Included(key), Bound::Included(key));
            assert_eq!(batch.delete_range(NEWEST, bounds).unwrap(), 1);
        },
    ];
    for remove in ways {
        let bench = Bench::new(Compression::Dense);
        for key in 0..1000_u16 {
            let length = if key < 4 { 200_000 } else { 9 };
            bench.put_with_base(&key.to_be_bytes(), &noise(length, 16, key.into()));
        }
        assert!(!bench.store.wants_vacuum(true));
        for key in 0..4_u16 {
            change(&bench.store, |batch| remove(batch, &key.to_be_bytes()));
        }
        let bench = bench.reopened();
        assert!(bench.store.wants_vacuum(true));
        bench.store.start_vacuum(VacuumExtent::Spare { idle: true });
        bench.finish_vacuum();
        assert_eq!(bench.bases(), 0);
    }
}

#[test]
fn after_large_delta_bases_were_added_overwriting_one_short_value_makes_a_sweep_of_bases_due() {
    let bench = Bench::new(Compression::Dense);
    for key in 0..4 {
        bench.put_with_base(&[key], &noise(200_000, 16, key.into()));
    }
    bench.put_with_base(b"short", &object(9, 0));
    assert!(!bench.store.wants_vacuum(false));
    bench.put(b"short", b"");
    assert!(bench.store.wants_vacuum(false));
}

#[test]
fn a_sweep_that_finds_a_corrupt_value_stops_and_removes_no_delta_base() {
    let bench = Bench::new(Compression::Dense);
    bench.put_with_base(b"key", &object(0, 0));
    let whole = bench.stored(NEWEST, b"key");
    change(&bench.engine.clone().into(), |batch| {
        batch.put(NEWEST, b"key", &whole[..2]).unwrap()
    });
    bench.vacuum();
    assert_eq!(bench.bases(), 1);
    assert!(bench.store.value_stats().base_bytes > 0);
}

/// Returns a store whose running sweep has passed the key "a", but has not reached "z". Only "z"
/// uses the base of object kind 1, and no value uses that of kind 0.
fn in_the_middle_of_a_sweep(erases: bool) -> Bench {
    let bench = Bench::new(Compression::Dense);
    bench.put(b"a", &object(2, 0));
    bench.put_with_base(b"z", &object(0, 0));
    bench.put_with_base(b"z", &object(1, 0));
    change(&bench.store, |batch| {
        for number in 0..2 * SWEEP_STEP_ENTRIES as u32 {
            batch
                .put(NEWEST, &[&b"m"[..], &number.to_be_bytes()].concat(), b"")
                .unwrap();
        }
    });
    if erases {
        bench.store.start_vacuum(VacuumExtent::All);
    }
    bench.start_sweep();
    bench.step();
    bench
}

#[test]
fn a_sweep_keeps_the_base_that_an_already_scanned_key_gets() {
    let bench = in_the_middle_of_a_sweep(false);
    bench.put(b"a", &object(2, 1));
    bench.finish_vacuum();
    assert_eq!(bench.store.value_stats().removed_bases, 1);
    assert_eq!(bench.reopened().get(b"a").unwrap(), object(2, 1));
}

#[test]
fn a_value_that_moves_to_the_scanned_history_keeps_its_base_unless_the_sweep_erases_that() {
    for erases in [false, true] {
        let bench = in_the_middle_of_a_sweep(erases);
        bench.update(b"z", b"", b"former");
        bench.finish_vacuum();
        assert_eq!(bench.bases(), u64::from(!erases));
        let read = bench.reopened().store.snapshot().unwrap();
        assert_eq!(
            *read.get(HISTORY, b"former").unwrap().unwrap(),
            object(1, 0)
        );
    }
}

#[test]
fn a_vacuum_keeps_a_base_exactly_as_long_as_the_store_has_its_version() {
    let bench = Bench::new(Compression::Dense);
    bench.put(b"key", &object(0, 0));
    (1..4).for_each(|version| bench.update(b"key", &object(0, version), &[version as u8]));
    bench.vacuum();
    assert_eq!(bench.store.value_stats().rebased_values, 0);
    assert_eq!(bench.bases(), 1);
    change(&bench.store, |batch| {
        batch.delete(HISTORY, &[1]).unwrap();
    });
    bench.vacuum();
    assert_eq!(bench.store.value_stats().rebased_values, 3);
    assert_eq!(bench.bases(), 0);
    assert_eq!(bench.reopened().get(b"key").unwrap(), object(0, 3));
}

#[test]
fn a_sweep_keeps_the_base_of_a_value_whose_deletion_was_aborted() {
    let bench = in_the_middle_of_a_sweep(false);
    let mut dropped = bench.store.begin().unwrap();
    dropped.delete(NEWEST, b"z").unwrap();
    dropped.vacuum_step().unwrap();
    dropped.vacuum_step().unwrap();
    drop(dropped);
    bench.finish_vacuum();
    assert_eq!(bench.reopened().get(b"z").unwrap(), object(1, 0));
}

#[test]
fn a_vacuum_requested_during_a_sweep_of_bases_runs_another_sweep() {
    let bench = in_the_middle_of_a_sweep(false);
    bench.put(b"a", &object(2, 1));
    change(&bench.store, |batch| {
        batch.delete_range(NEWEST, ALL_KEYS).unwrap();
    });
    bench.vacuum();
    assert_eq!(
        (bench.bases(), bench.store.value_stats().base_bytes),
        (0, 0)
    );
}

#[test]
fn the_number_of_delta_bases_stays_bounded_under_steady_writes() {
    let bench = Bench::new(Compression::Dense);
    let mut most = 0;
    for round in 0..60_u32 {
        change(&bench.store, |batch| {
            for key in 0..100_u8 {
                let value = object(u64::from(round) << 8 | u64::from(key), 0);
                (0..2).for_each(|_| batch.put(NEWEST, &[key], &value).unwrap());
                // New keys keep appearing ahead of the sweep.
                batch
                    .put(HISTORY, &[&round.to_be_bytes()[..], &[key]].concat(), b"")
                    .unwrap();
            }
        });
        if !bench.store.vacuums() && bench.store.wants_vacuum(false) {
            bench
                .store
                .start_vacuum(VacuumExtent::Spare { idle: false });
        }
        bench.step();
        bench.store.checkpoint().unwrap();
        most = bench.bases().max(most);
    }
    assert!(most < 2000, "{most}");
}

#[test]
fn random_changes_and_sweeps_lose_no_value() {
    let mut removed = 0;
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut bench = Bench::new(Compression::Dense);
        let mut model = BTreeMap::<(TreeId, [u8; 2]), Vec<u8>>::new();
        for round in 0..150 {
            let mut changed = model.clone();
            let mut batch = bench.store.begin().unwrap();
            for _ in 0..rng.below(40) {
                let key = (rng.below(100) as u16).to_be_bytes();
                let mut value = object(round / 20, rng.next_u64());
                value.truncate(1700 + rng.below(300) as usize);
                match rng.below(8) {
                    0 => _ = batch.vacuum_step().unwrap(),
                    1 => {
                        let tree = [NEWEST, HISTORY][rng.below(2) as usize];
                        batch
                            .delete_range(
                                tree,
                                (
                                    Bound::Included(&key),
                                    Bound::Included(&[key[0], key[1] | 15]),
                                ),
                            )
                            .unwrap();
                        changed.retain(|it, _| {
                            !((tree, key)..=(tree, [key[0], key[1] | 15])).contains(it)
                        });
                    }
                    2..5 => {
                        let to = (rng.below(800) as u16).to_be_bytes();
                        let keep = Keep {
                            tree: HISTORY,
                            key: &to,
                            head: b"head",
                        };
                        batch
                            .put_with(NEWEST, &key, &value, Put::Keeping(keep))
                            .unwrap();
                        let old = changed.insert((NEWEST, key), value).unwrap_or_default();
                        changed.insert((HISTORY, to), [b"head", &old[..]].concat());
                    }
                    _ => {
                        batch.put(NEWEST, &key, &value).unwrap();
                        changed.insert((NEWEST, key), value);
                    }
                }
            }
            if rng.chance(80) {
                batch.publish(Applied::default()).unwrap();
                model = changed;
            } else {
                drop(batch);
            }
            if rng.chance(50) {
                bench.store.start_vacuum(VacuumExtent::All);
            }
            bench.start_sweep();
            if rng.chance(5) {
                removed += bench.store.value_stats().removed_bases;
                bench = bench.reopened();
                bench.store.check().unwrap();
            }
        }
        let read = bench.reopened().store.snapshot().unwrap();
        let scanned = plain_sums(&*read, NEWEST, ALL_KEYS).unwrap();
        assert_eq!(read.sums(NEWEST, ALL_KEYS).unwrap(), scanned);
        for ((tree, key), value) in &model {
            assert!(
                *read.get(*tree, key).unwrap().unwrap() == **value,
                "seed {seed}"
            );
        }
    }
    assert!(removed > 100, "{removed}");
}

#[test]
fn a_vacuum_gathers_single_pages_to_make_room_for_the_values_at_the_end() {
    let bench = Bench::new(Compression::None);
    let keys = || (0..2048_u16).map(u16::to_be_bytes);
    change(&bench.store, |batch| {
        keys().for_each(|key| {
            let apart = Put::Placed(Placement::Apart);
            batch.put_with(PLAIN_TREE, &key, &[1; 100], apart).unwrap();
        });
        keys().for_each(|key| batch.put(NEWEST, &key, &[2; 3000]).unwrap());
    });
    bench.store.checkpoint().unwrap();
    change(&bench.store, |batch| {
        for key in keys().filter(|key| key[1] % 12 != 0) {
            batch.delete(PLAIN_TREE, &key).unwrap();
        }
    });
    bench.store.checkpoint().unwrap();
    bench.vacuum();
    bench.store.check().unwrap();
    let stats = bench.store.stats();
    assert!(stats.file_bytes < stats.used_bytes + (3 << 20), "{stats:?}");
}
