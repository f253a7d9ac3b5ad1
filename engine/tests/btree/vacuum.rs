//! A vacuum makes the file shorter, beside readers and batches, and loses nothing.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use varve_engine::backend::{
    Applied, Backend, BackendError, Direction, Read, Scrub, Space, TreeId, VacuumExtent,
};
use varve_engine::btree::inspect::Inspector;
use varve_engine::btree::{Btree, Options};
use varve_engine::conformance::Random;
use varve_engine::disk::SimDisk;
use varve_engine::disk::sim::{Fault, FaultOn};

use crate::hooked::HookedDisk;
use crate::{check, new_disk, open};

const TREE: TreeId = TreeId(1);
type Model = BTreeMap<Vec<u8>, Vec<u8>>;

struct Test {
    disk: SimDisk,
    store: Btree,
    model: Model,
    index: u64,
}

impl Test {
    /// Creates a store with `keys` random keys and deletes those for which `keep` is false.
    fn new(keys: u64, value_bytes: usize, keep: impl Fn(u64) -> bool) -> Self {
        Self::on(new_disk(false), keys, value_bytes, keep)
    }

    fn on(disk: SimDisk, keys: u64, value_bytes: usize, keep: impl Fn(u64) -> bool) -> Self {
        let store = open(&disk).expect("a new store");
        Self::with(disk, store, keys, value_bytes, keep)
    }

    fn with(
        disk: SimDisk,
        store: Btree,
        keys: u64,
        value_bytes: usize,
        keep: impl Fn(u64) -> bool,
    ) -> Self {
        let mut test = Self {
            disk,
            store,
            model: Model::new(),
            index: 0,
        };
        let mut random = Random::new(7);
        let keys: Vec<_> = (0..keys)
            .map(|_| random.number().to_be_bytes().to_vec())
            .collect();
        for part in keys.chunks(500) {
            test.batch(|batch, model| {
                for key in part {
                    let value = vec![key[0]; value_bytes];
                    batch.put(TREE, key, &value).expect("put");
                    model.insert(key.clone(), value);
                }
            });
        }
        test.store.checkpoint().expect("checkpoint");
        test.batch(|batch, model| {
            for (_, key) in (0..).zip(&keys).filter(|(number, _)| !keep(*number)) {
                assert!(batch.delete(TREE, key).expect("delete"));
                model.remove(key);
            }
        });
        test
    }

    fn batch(&mut self, change: impl FnOnce(&mut dyn varve_engine::backend::Batch, &mut Model)) {
        self.index += 1;
        let applied = Applied {
            term: 1,
            index: self.index,
        };
        let mut batch = self.store.begin().expect("a batch");
        change(&mut *batch, &mut self.model);
        batch.publish(applied).expect("publish");
    }

    fn step(&mut self) {
        self.batch(|batch, _| {
            batch.vacuum_step().expect("a step");
        });
    }

    /// Vacuums until nothing is left to do. Returns the number of steps.
    fn vacuum(&mut self) -> usize {
        let mut steps = 0;
        while self.store.vacuums() {
            self.step();
            steps += 1;
            assert!(steps < 10_000, "a vacuum ends");
            if self.store.checkpoint_reason(false).is_some() {
                self.store.checkpoint().expect("checkpoint");
            }
        }
        steps
    }

    fn file_bytes(&self) -> u64 {
        self.store.stats().file_bytes
    }

    fn verify(&self) {
        check(&self.store);
        compare(&*self.store.snapshot().expect("a snapshot"), &self.model);
    }

    /// Opens a copy of the disk as it is after a power loss now.
    fn copy(&self) -> Self {
        let disk = self.disk.crash_now(0);
        let store = open(&disk).expect("the store opens");
        Self {
            disk,
            store,
            model: self.model.clone(),
            index: self.index,
        }
    }
}

fn compare(reader: &(impl Read + ?Sized), model: &Model) {
    let mut expected = model.iter();
    let all = (Bound::Unbounded, Bound::Unbounded);
    reader
        .scan(TREE, all, Direction::Forward, &mut |key, value| {
            assert_eq!(expected.next(), Some((&key.to_vec(), &value.to_vec())));
            ControlFlow::Continue(())
        })
        .expect("a scan");
    assert_eq!(expected.next(), None);
}

/// Batches allocate pages while the file is being truncated, and the pages that are added to the
/// file meanwhile are kept.
#[test]
fn batches_continue_while_the_file_is_truncated() {
    let mut disk = HookedDisk::new(new_disk(false), "store");
    let (begun, begins) = mpsc::channel();
    let (end, ends) = mpsc::channel::<()>();
    let ends = Mutex::new(ends);
    let has_waited = Arc::new(AtomicBool::new(false));
    let waited = Arc::clone(&has_waited);
    disk.truncate = Arc::new(move || {
        let _ = begun.send(());
        if !waited.load(Ordering::Relaxed) {
            let told = ends.lock().unwrap().recv_timeout(Duration::from_secs(10));
            waited.store(told == Err(RecvTimeoutError::Timeout), Ordering::Relaxed);
        }
        true
    });
    let options = Options { map_bytes: 1 << 28 };
    let store = Btree::open(&disk, crate::path(), options).expect("a new store");
    let mut test = Test::with(disk.inner, store, 60_000, 60, |number| number % 8 == 0);
    test.store.checkpoint().expect("checkpoint");
    test.store.start_vacuum(VacuumExtent::Spare { idle: true });
    while test.store.checkpoint_reason(false).is_none() {
        test.step();
    }
    let store = &test.store;
    let model = &mut test.model;
    let index = &mut test.index;
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| store.checkpoint().expect("checkpoint"));
        begins
            .recv_timeout(Duration::from_secs(20))
            .expect("it is cut");
        let short = store.stats().file_bytes;
        let mut put = |keys: std::ops::Range<u64>| {
            *index += 1;
            let mut batch = store.begin().expect("a batch");
            for key in keys.map(u64::to_be_bytes) {
                batch.put(TREE, &key, &[9; 1000]).expect("put");
                model.insert(key.to_vec(), vec![9; 1000]);
            }
            let applied = Applied {
                term: 1,
                index: *index,
            };
            batch.publish(applied).expect("publish");
        };
        put(0..100);
        let grower = scope.spawn(move || put(100..20_000));
        // Gives the batch time to use up the free pages and to block.
        std::thread::sleep(Duration::from_millis(100));
        assert!(!checkpoint.is_finished());
        drop(end);
        grower.join().expect("it grows");
        assert!(store.stats().file_bytes > short, "it has grown");
        checkpoint.join().expect("it is cut");
    });
    assert!(
        !has_waited.load(Ordering::Relaxed),
        "a batch waited for the cut"
    );
    test.verify();
    test.store.checkpoint().expect("checkpoint");
    test.copy().verify();
}

/// Returns a store in which a second vacuum was requested while the first was running. The request
/// arrived during the last step of a pass, while that step wrote the values that it moved.
fn interrupted_vacuum() -> Test {
    let mut disk = HookedDisk::new(new_disk(false), "store");
    let to_interrupt: Arc<Mutex<Option<Btree>>> = Arc::default();
    let interrupted = Arc::clone(&to_interrupt);
    disk.write = Arc::new(move || {
        if let Some(store) = interrupted.lock().unwrap().take() {
            store.start_vacuum(VacuumExtent::All);
        }
        true
    });
    let options = Options { map_bytes: 1 << 28 };
    let store = Btree::open(&disk, crate::path(), options).expect("a new store");
    // A tenth of the values are dead, so only the second vacuum begins with a garbage collection.
    let is_kept = |number| number >= 11_000 && number % 10 != 0;
    let mut test = Test::with(disk.inner, store, 12_000, 700, is_kept);
    test.store.checkpoint().expect("checkpoint");
    test.store.start_vacuum(VacuumExtent::Spare { idle: true });
    *to_interrupt.lock().unwrap() = Some(test.store.clone());
    test.step();
    assert!(to_interrupt.lock().unwrap().is_none(), "the step wrote");
    test
}

#[test]
fn requesting_a_vacuum_during_a_step_of_a_running_vacuum_loses_nothing() {
    let mut test = interrupted_vacuum();
    let before = test.file_bytes();
    test.vacuum();
    let after = test.file_bytes();
    assert!((600 << 10..before / 3).contains(&after), "{after} bytes");
    test.verify();
    test.copy().verify();
}

#[cfg(feature = "mutations")]
#[test]
fn deliberate_bugs_of_a_vacuum_are_caught_before_the_file_is_truncated() {
    use varve_engine::mutations::{Mutation, switch_on};
    switch_on(Some(Mutation::VacuumReplaced));
    let test = interrupted_vacuum();
    let before = test.file_bytes();
    let error = test.store.checkpoint().expect_err("it is refused");
    switch_on(None);
    assert!(
        error.to_string().contains("refusing to truncate"),
        "{error}"
    );
    assert_eq!(test.file_bytes(), before);
    assert!(test.store.begin().is_err(), "the store is read-only");
    test.verify();
    test.copy().verify();
}

/// Puts `count` values of `bytes` under keys that begin with `prefix`.
fn put_values(test: &mut Test, prefix: u8, count: u16, bytes: usize) {
    test.batch(|batch, model| {
        for number in 0..count {
            let key = [&[prefix][..], &number.to_be_bytes()].concat();
            batch.put(TREE, &key, &vec![prefix; bytes]).expect("put");
            model.insert(key, vec![prefix; bytes]);
        }
    });
}

/// Deletes the keys of [`put_values`] that begin with `prefix` and whose number `is_chosen`.
fn delete_values(test: &mut Test, prefix: u8, is_chosen: impl Fn(u8) -> bool) {
    test.batch(|batch, model| {
        let is_chosen = |key: &Vec<u8>, _: &mut _| key[0] == prefix && is_chosen(key[2]);
        for (key, _) in model.extract_if(.., is_chosen) {
            batch.delete(TREE, &key).expect("delete");
        }
    });
    test.store.checkpoint().expect("checkpoint");
}

/// The large values are corrupted, so the store would report damage if the vacuum read them.
#[test]
fn a_vacuum_does_not_read_values_that_fit_into_no_free_extent() {
    let mut test = Test::new(0, 0, |_| true);
    put_values(&mut test, 1, 800, 20_000);
    put_values(&mut test, 2, 12, 1 << 20);
    delete_values(&mut test, 1, |number| number % 4 != 0);
    let end = test.file_bytes();
    for mib in 3..9 {
        let offset = end - (mib << 20);
        test.disk.corrupt(crate::path(), offset, 1).expect("a file");
    }
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    assert_eq!(test.store.damage(), Default::default());
    test.store.check().expect_err("the values are damaged");
}

#[test]
fn a_vacuum_step_can_stop_inside_a_leaf_of_large_values() {
    let mut test = Test::new(0, 0, |_| true);
    put_values(&mut test, 1, 20, 1 << 20);
    put_values(&mut test, 2, 16, 1 << 20);
    delete_values(&mut test, 1, |_| true);
    test.store.start_vacuum(VacuumExtent::All);
    for _ in 0..20 {
        let used = test.store.stats().used_bytes;
        test.step();
        let moved = test.store.stats().used_bytes.saturating_sub(used);
        assert!(moved < 2 << 20, "{moved} bytes");
    }
    test.vacuum();
    assert!(test.file_bytes() < 22 << 20, "{}", test.file_bytes());
    test.verify();
}

/// Returns the bytes in use of a store into which the entries of `model` were loaded in order.
fn loaded_bytes(model: &Model) -> u64 {
    let mut fresh = Test::new(0, 0, |_| true);
    let entries = model.iter().map(|(key, value)| (&key[..], &value[..]));
    let entries: Vec<_> = entries.collect();
    fresh.batch(|batch, _| batch.append(TREE, &entries).expect("a load"));
    fresh.store.checkpoint().expect("checkpoint");
    fresh.store.stats().used_bytes
}

#[test]
fn a_vacuum_packs_sparse_leaves_about_as_densely_as_a_bulk_load() {
    for (keys, value_bytes, kept_of_ten) in [(90_000, 35, 3), (60_000, 8, 6), (60_000, 70, 3)] {
        let mut test = Test::new(keys, value_bytes, |number| number % 10 < kept_of_ten);
        test.store.start_vacuum(VacuumExtent::All);
        test.vacuum();
        test.store.checkpoint().expect("checkpoint");
        let used = test.store.stats().used_bytes;
        let loaded = loaded_bytes(&test.model);
        assert!(used * 10 <= loaded * 11, "{used} bytes against {loaded}");
        test.verify();
        test.copy().verify();
    }
}

/// Returns a store in which `keys` long keys were put, and 7 of every 10 deleted again. Each group
/// of 8 keys differs only in the last byte, so the branches have few children.
fn long_keys(keys: u32) -> Test {
    let mut test = Test::new(0, 0, |_| true);
    let key = |number: u32| [&(number / 8).to_be_bytes().repeat(125)[..], &[number as u8]].concat();
    test.batch(|batch, model| {
        for key in (0..keys).map(key) {
            batch.put(TREE, &key, &[1; 60]).expect("put");
            model.insert(key, vec![1; 60]);
        }
        for key in (0..keys).filter(|number| number % 10 >= 3).map(key) {
            batch.delete(TREE, &key).expect("delete");
            model.remove(&key);
        }
    });
    test.store.checkpoint().expect("checkpoint");
    test
}

#[test]
fn a_vacuum_packs_a_tree_of_long_keys_and_low_fan_out_about_as_densely_as_a_bulk_load() {
    let mut test = long_keys(12_000);
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    let used = test.store.stats().used_bytes;
    let loaded = loaded_bytes(&test.model);
    assert!(used * 10 <= loaded * 12, "{used} bytes against {loaded}");
    test.verify();
}

#[test]
fn a_vacuum_packs_the_other_branches_if_one_branch_is_damaged() {
    let test = long_keys(4_000);
    let inspector = Inspector::open(&test.disk, crate::path()).expect("the file");
    let is_lowest_branch = |page: &u64| {
        let view = inspector.page(*page).expect("a page");
        view.is_used == Some(true) && view.header.kind == Some("branch") && view.header.level == 1
    };
    let branches: Vec<_> = (2..inspector.pages()).filter(is_lowest_branch).collect();
    for page in branches.iter().step_by(5) {
        let offset = page * 4096 + 4000;
        test.disk.corrupt(crate::path(), offset, 1).expect("a file");
    }
    let mut test = test.copy();
    let before = test.store.stats().used_bytes;
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    assert!(test.store.stats().used_bytes < before * 9 / 10);
}

#[test]
fn a_vacuum_stops_merging_sparse_leaves_while_a_reader_pins_the_old_ones() {
    let mut test = Test::new(0, 0, |_| true);
    for prefix in 0..6 {
        put_values(&mut test, prefix, u16::MAX, 60);
        delete_values(&mut test, prefix, |number| number % 10 < 3);
    }
    test.store.start_vacuum(VacuumExtent::Spare { idle: true });
    test.vacuum();
    let before = test.file_bytes();
    let held = test.store.snapshot().expect("a snapshot");
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    let growth = test.file_bytes().saturating_sub(before);
    assert!(growth < 7 << 20, "{growth} bytes more than {before}");
    compare(&*held, &test.model);
}

#[test]
fn a_vacuum_writes_no_leaf_that_is_packed_already() {
    let mut test = Test::new(30_000, 35, |number| number % 2 == 0);
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    test.store.start_vacuum(VacuumExtent::All);
    let used = test.store.stats().used_bytes;
    test.step();
    assert_eq!(test.store.stats().used_bytes, used);
}

#[test]
fn a_vacuum_on_a_full_disk_packs_the_leaves_only_if_checkpoints_can_free_pages() {
    for is_held in [false, true] {
        let mut test = Test::new(0, 0, |_| true);
        put_values(&mut test, 1, u16::MAX, 60);
        for residue in 0..6 {
            // The keys are deleted in small batches with checkpoints between them, so that the file
            // has few free pages.
            for part in 0..8 {
                test.batch(|batch, model| {
                    let is_chosen =
                        |key: &Vec<u8>, _: &mut _| key[1] / 32 == part && key[2] % 10 == residue;
                    for (key, _) in model.extract_if(.., is_chosen) {
                        batch.delete(TREE, &key).expect("delete");
                    }
                });
                test.store.checkpoint().expect("checkpoint");
            }
        }
        test.disk.set_capacity(Some(test.disk.used_bytes()));
        let held = is_held.then(|| test.store.snapshot().expect("a snapshot"));
        test.store.start_vacuum(VacuumExtent::All);
        test.vacuum();
        let used = test.store.stats().used_bytes;
        let is_packed = used * 10 <= loaded_bytes(&test.model) * 12;
        assert_eq!(is_packed, held.is_none(), "{used} bytes");
        test.verify();
    }
}

/// With truncation in steps, a checkpoint or a shutdown waits for at most one step.
#[test]
fn checkpoints_do_not_truncate_the_file_if_the_caller_truncates_it_in_steps() {
    const STEP: u64 = 256 << 10;
    let mut test = Test::new(4_000, 1000, |number| number % 8 == 0);
    test.store.checkpoint().expect("checkpoint");
    assert!(!test.store.truncate_step(STEP).expect("nothing to do"));
    test.store.start_vacuum(VacuumExtent::All);
    let before = test.file_bytes();
    let mut steps = 0;
    while test.store.vacuums() {
        let length = test.file_bytes();
        test.step();
        test.store.checkpoint().expect("checkpoint");
        assert!(test.file_bytes() >= length);
        test.copy().verify();
        if test.store.truncate_step(STEP).expect("a step") {
            steps += 1;
            assert!((1..=STEP).contains(&(length - test.file_bytes())));
            assert!(test.store.checkpoint_reason(false).is_none());
        }
    }
    assert!(steps > 8 && test.file_bytes() < before / 2, "{steps} steps");
    test.verify();
}

#[test]
fn a_vacuum_moves_about_64_mib_and_then_waits_for_a_checkpoint() {
    let mut test = Test::new(0, 0, |_| true);
    for keys in [0..70_u8, 70..140] {
        test.batch(|batch, _| {
            for key in keys {
                batch.put(TREE, &[key; 1000], &[key; 1 << 20]).expect("put");
            }
        });
    }
    test.batch(|batch, _| {
        let bounds = (Bound::Unbounded, Bound::Excluded(&[70][..]));
        batch.delete_range(TREE, bounds).expect("delete");
    });
    test.store.checkpoint().expect("checkpoint");
    let used = test.store.stats().used_bytes;
    test.store.start_vacuum(VacuumExtent::All);
    for _ in 0..100 {
        test.step();
    }
    let moved_mib = (test.store.stats().used_bytes - used) >> 20;
    assert!((60..=67).contains(&moved_mib), "{moved_mib} MiB");
    test.vacuum();
    assert!(test.file_bytes() < used + (4 << 20));
}

/// New keys take the free space that the vacuum planned to use for the pages at the end of the
/// file.
#[test]
fn a_store_that_grows_during_a_vacuum_still_shrinks() {
    let mut test = Test::new(0, 0, |_| true);
    let put = |test: &mut Test, keys: std::ops::Range<u32>| {
        test.batch(|batch, model| {
            for key in keys.map(u32::to_be_bytes) {
                batch.put(TREE, &key, &[7; 1000]).expect("put");
                model.insert(key.to_vec(), vec![7; 1000]);
            }
        });
    };
    put(&mut test, 100_000..160_000);
    test.batch(|batch, model| {
        for key in (100_000..145_000).map(u32::to_be_bytes) {
            batch.delete(TREE, &key).expect("delete");
            model.remove(&key[..]);
        }
    });
    test.store.checkpoint().expect("checkpoint");
    let before = test.file_bytes();
    test.store.start_vacuum(VacuumExtent::All);
    for first in (0..).step_by(150) {
        put(&mut test, first..first + 150);
        test.step();
        if test.store.checkpoint_reason(false).is_some() {
            test.store.checkpoint().expect("checkpoint");
        }
        if !test.store.vacuums() {
            break;
        }
    }
    let after = test.file_bytes();
    assert!(after < before / 2, "{after} of {before} bytes");
    test.verify();
}

#[test]
fn leaves_are_freed_when_their_values_shrink() {
    let mut test = Test::new(3_000, 1000, |_| true);
    test.batch(|batch, model| {
        for (key, value) in model {
            value.truncate(10);
            batch.put(TREE, key, value).expect("put");
        }
    });
    test.store.checkpoint().expect("checkpoint");
    let used = test.store.stats().used_bytes;
    assert!(used < 3_000 * 100, "{used} bytes");
    test.verify();
}

#[test]
fn a_store_shrinks_to_its_remaining_keys_after_most_are_deleted() {
    for value_bytes in [900, 3000] {
        let mut test = Test::new(12_000, value_bytes, |number| number % 4 == 0);
        test.store.checkpoint().expect("checkpoint");
        let before = test.file_bytes();
        assert!(test.store.wants_vacuum(true));
        test.store.start_vacuum(VacuumExtent::Spare { idle: true });
        let steps = test.vacuum();
        println!("{value_bytes}-byte values: {steps} steps, from {before} bytes");
        assert!(steps > 2);
        let after = test.file_bytes();
        let used = test.store.stats().used_bytes;
        assert!(after * 2 < before, "{before} to {after} bytes");
        assert!(
            after <= used + used / 8 + (5 << 20),
            "{used} of {after} used"
        );
        assert!(!test.store.wants_vacuum(true));
        test.verify();
        // The next sync makes the new length durable.
        test.batch(|_, _| {});
        test.store.checkpoint().expect("checkpoint");
        test = test.copy();
        assert_eq!(test.file_bytes(), after);
        test.verify();
        // The file grows again.
        test.batch(|batch, model| {
            for number in 0..30_000_u64 {
                let key = number.to_be_bytes().to_vec();
                batch.put(TREE, &key, &[9; 300]).expect("put");
                model.insert(key, vec![9; 300]);
            }
        });
        test.store.checkpoint().expect("checkpoint");
        assert!(test.file_bytes() > after);
        test.copy().verify();
    }
}

#[test]
fn a_store_under_write_load_keeps_free_pages_for_copy_on_write() {
    let mut test = Test::new(12_000, 300, |_| true);
    let keys: Vec<_> = test.model.keys().cloned().collect();
    for round in 0..6_u8 {
        for part in keys.chunks(1000) {
            test.batch(|batch, model| {
                for key in part {
                    batch.put(TREE, key, &[round; 300]).expect("put");
                    model.insert(key.clone(), vec![round; 300]);
                }
            });
            assert!(!test.store.wants_vacuum(false), "round {round}");
        }
        test.store.checkpoint().expect("checkpoint");
    }
    test.verify();
}

#[test]
fn readers_and_batches_continue_during_a_vacuum() {
    let mut test = Test::new(9000, 400, |number| number % 5 == 0);
    test.store.checkpoint().expect("checkpoint");
    let held = test.store.snapshot().expect("a snapshot");
    let held_model = test.model.clone();
    let before = test.file_bytes();
    test.store.start_vacuum(VacuumExtent::All);
    let mut random = Random::new(3);
    for _ in 0..40 {
        test.batch(|batch, model| {
            for _ in 0..20 {
                let key = random.number().to_be_bytes().to_vec();
                batch.put(TREE, &key, &[1; 2000]).expect("put");
                model.insert(key, vec![1; 2000]);
            }
            batch.vacuum_step().expect("a step");
        });
        if test.store.checkpoint_reason(false).is_some() {
            test.store.checkpoint().expect("checkpoint");
        }
    }
    compare(&*held, &held_model);
    test.vacuum();
    compare(&*held, &held_model);
    test.verify();
    drop(held);
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    let used = test.store.stats().used_bytes;
    let slack = 2 << 20;
    assert!(
        test.file_bytes() <= used + slack,
        "{used} of {}",
        test.file_bytes()
    );
    assert!(test.file_bytes() < before);
    test.copy().verify();
}

#[test]
fn a_file_truncated_below_its_used_pages_fails_to_open() {
    let mut test = Test::new(3000, 400, |_| true);
    test.store.checkpoint().expect("checkpoint");
    test.store.start_vacuum(VacuumExtent::All);
    test.vacuum();
    let length = test.file_bytes();
    drop(test.store);
    use varve_engine::disk::{Disk, OpenMode};
    let file = test
        .disk
        .open(crate::path(), OpenMode::Existing)
        .expect("the file");
    file.truncate(length / 2).expect("a shorter file");
    drop(file);
    let error = open(&test.disk)
        .expect_err("half of it is missing")
        .to_string();
    assert!(error.contains("is missing"), "{error}");
}

/// Vacuums and truncates in steps until nothing is left to do, or until an error.
fn try_vacuum(test: &mut Test) -> Result<(), BackendError> {
    test.store.start_vacuum(VacuumExtent::All);
    while test.store.vacuums() {
        test.index += 1;
        let mut batch = test.store.begin()?;
        batch.vacuum_step()?;
        batch.publish(Applied {
            term: 1,
            index: test.index,
        })?;
        while test.store.truncate_step(64 << 10)? {}
        if test.store.checkpoint_reason(false).is_some() {
            test.store.checkpoint()?;
        }
    }
    Ok(())
}

/// Creates a store with two of five keys left, on a recording disk.
fn sparse() -> Test {
    let mut test = Test::on(new_disk(true), 4000, 700, |number| number % 5 < 2);
    test.batch(|batch, model| {
        for number in 0..4_u64 {
            let key = number.to_be_bytes().to_vec();
            batch.put(TREE, &key, &[8; 20_000]).expect("put");
            model.insert(key, vec![8; 20_000]);
        }
    });
    test.store.checkpoint().expect("checkpoint");
    test
}

/// A vacuum does not change the entries, so every crash state holds the same keys.
#[test]
fn every_crash_state_of_a_vacuum_holds_all_keys() {
    let mut test = sparse();
    let start = test.disk.op_count();
    let before = test.file_bytes();
    try_vacuum(&mut test).expect("the disk works");
    test.batch(|_, _| {});
    test.store.checkpoint().expect("checkpoint");
    let end = test.disk.op_count();
    let after = test.file_bytes();
    assert!(after * 3 < before * 2, "{before} to {after} bytes");
    let budget = std::env::var("VARVE_CRASH_STATES").ok();
    let budget: usize = budget.map_or(100, |text| text.parse().expect("a number"));
    let mut random = Random::new(11);
    let mut cut = 0;
    for state in 0..budget {
        let prefix = start + (end - start) * state / budget;
        let seed = match state % 3 {
            kind @ (0 | 1) => kind as u64,
            _ => 2 + random.number() % 1_000_000,
        };
        let disk = test.disk.crash(prefix, seed);
        let opened = open(&disk);
        let store = opened.unwrap_or_else(|error| panic!("prefix {prefix}, seed {seed}: {error}"));
        check(&store);
        compare(&*store.snapshot().expect("a snapshot"), &test.model);
        cut += usize::from(store.stats().file_bytes < before);
    }
    println!(
        "{budget} states of {} operations, {cut} with a shorter file",
        end - start
    );
    assert!(cut > 0);
}

#[test]
#[ignore = "slow"]
fn an_error_at_any_call_of_a_vacuum_loses_nothing() {
    let sparse = sparse();
    for (on, errno) in [
        (FaultOn::Write, libc::EIO),
        (FaultOn::Sync, libc::EIO),
        (FaultOn::Truncate, libc::EIO),
        (FaultOn::Allocate, libc::ENOSPC),
    ] {
        let mut hits = 0;
        for after in 0.. {
            let mut test = sparse.copy();
            test.disk.inject(Fault {
                on,
                after,
                forever: false,
                path_contains: String::new(),
                errno,
            });
            let outcome = try_vacuum(&mut test);
            if test.disk.fault_count() > 0 {
                outcome.expect("without a fault");
                break;
            }
            hits += 1;
            let error = outcome.expect_err("the error is told");
            let text = error.to_string();
            assert!(text.contains("os error"), "{on:?} {after}: {text}");
            test.verify();
            for seed in 0..4 {
                let store = open(&test.disk.crash_now(seed)).expect("opens after the fault");
                check(&store);
                compare(&*store.snapshot().expect("a snapshot"), &test.model);
            }
        }
        println!("{on:?}: {hits} calls");
        assert!(
            hits > 0 || on == FaultOn::Allocate,
            "{on:?} is never called"
        );
    }
}
