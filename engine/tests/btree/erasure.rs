//! A vacuum of all free space leaves no byte of a removed value in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use varve_engine::backend::{
    Applied, Backend, Batch, Keep, Placement, Space, TreeId, Unerased, VacuumExtent,
};
use varve_engine::btree::Btree;
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::conformance::Random;
use varve_engine::disk::SimDisk;

use crate::damage::bytes_of;
use crate::marks::{marked, marks_in};
use crate::{check, new_disk, open, path};

const TREE: TreeId = TreeId(1);
const HISTORY: TreeId = TreeId(3);
const LENGTHS: [usize; 8] = [20, 60, 70, 150, 150, 900, 3000, 17_000];

/// The mark and the length of each value, by its tree and key.
type Model = BTreeMap<(u8, u16), (u32, usize)>;

struct Test {
    disk: SimDisk,
    store: Btree,
    model: Model,
    random: Random,
    keys: usize,
    next_mark: u32,
}

impl Test {
    /// Returns a store that has seen each kind of write, also in batches that were dropped.
    fn new(disk: SimDisk, seed: u64, keys: usize) -> Self {
        let mut test = Self {
            store: open(&disk).unwrap(),
            disk,
            model: Model::new(),
            random: Random::new(seed),
            keys,
            next_mark: 0,
        };
        for _ in 0..30 {
            test.write(keys / 10);
            if test.random.below(5) == 0 {
                test.store.checkpoint().unwrap();
            }
        }
        test
    }

    fn write(&mut self, changes: usize) {
        let store = self.store.clone();
        let mut batch = store.begin().unwrap();
        let before = self.model.clone();
        (0..changes).for_each(|_| self.change(&mut *batch));
        match self.random.below(6) {
            0 => self.model = before,
            _ => batch.publish(Applied::default()).unwrap(),
        }
    }

    fn change(&mut self, batch: &mut dyn Batch) {
        let number = self.random.below(self.keys) as u16;
        let key = &number.to_be_bytes();
        self.next_mark += 1;
        let new = (self.next_mark, LENGTHS[self.random.below(LENGTHS.len())]);
        let value = &marked(new.0, new.1);
        match self.random.below(20) {
            0 => {
                let tree = [TREE, HISTORY][self.random.below(2)];
                let end = (number + 9).to_be_bytes();
                batch
                    .delete_range(tree, (Included(key), Excluded(&end)))
                    .unwrap();
                (number..number + 9).for_each(|it| _ = self.model.remove(&(tree.0, it)));
                return;
            }
            1..4 => {
                batch.delete(TREE, key).unwrap();
                self.model.remove(&(TREE.0, number));
                return;
            }
            4..8 => {
                let keep = Keep {
                    tree: HISTORY,
                    key,
                    head: b"",
                };
                batch.put_and_keep(TREE, key, value, keep).unwrap();
                let old = self.model.get(&(TREE.0, number)).copied();
                self.model
                    .insert((HISTORY.0, number), old.unwrap_or_default());
            }
            8 => batch.put_placed(TREE, key, value, Placement::Near).unwrap(),
            9 => batch.append(TREE, &[(key, value)]).unwrap(),
            _ => batch.put(TREE, key, value).unwrap(),
        }
        self.model.insert((TREE.0, number), new);
    }

    fn step(&self) {
        let mut batch = self.store.begin().unwrap();
        let stepped = batch
            .vacuum_step()
            .and_then(|_| batch.publish(Applied::default()));
        assert!(stepped.err().is_none_or(|error| error.is_no_space()));
        if self.store.checkpoint_reason(false).is_some() {
            self.store.checkpoint().unwrap();
        }
    }

    /// Runs a vacuum, and `between` before each step. Returns the marks that were removed before it.
    fn vacuum_with(&mut self, mut between: impl FnMut(&mut Self)) -> BTreeSet<u32> {
        let mut removed = BTreeSet::from_iter(1..=self.next_mark);
        self.model
            .values()
            .for_each(|(mark, _)| _ = removed.remove(mark));
        self.store.start_vacuum(VacuumExtent::All);
        for _ in 0..5000 {
            if !self.store.vacuums() {
                return removed;
            }
            between(self);
            self.step();
        }
        panic!("the vacuum does not end");
    }

    fn vacuum(&mut self) -> BTreeSet<u32> {
        self.vacuum_with(|_| {})
    }

    /// Returns those of the marks `removed` that the file has now, or after a power loss.
    fn left_of(&self, removed: &BTreeSet<u32>) -> Vec<u32> {
        let disks = [&self.disk, &self.disk.crash_now(1), &self.disk.crash_now(2)];
        let found = disks.into_iter().flat_map(|disk| marks_in(&bytes_of(disk)));
        found.filter(|mark| removed.contains(mark)).collect()
    }

    #[track_caller]
    fn assert_erased(&self, removed: &BTreeSet<u32>) {
        assert_eq!(self.store.value_stats().unerased, None);
        assert_eq!(self.left_of(removed), []);
        verify(&self.store, &self.model);
    }
}

fn verify(store: &Btree, model: &Model) {
    check(store);
    let snapshot = store.snapshot().unwrap();
    for ((tree, number), (mark, length)) in model {
        let found = snapshot.get(TreeId(*tree), &number.to_be_bytes()).unwrap();
        assert!(found.unwrap() == marked(*mark, *length));
    }
}

#[test]
fn a_vacuum_erases_the_values_that_any_kind_of_write_has_removed() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut test = Test::new(new_disk(false), seed, [10, 100, 1500][seed as usize % 3]);
        for _ in 0..3 {
            let removed = test.vacuum();
            test.assert_erased(&removed);
            // A little garbage is erased too.
            test.write(3);
        }
    }
}

#[test]
fn a_vacuum_ends_and_erases_while_writes_and_short_reads_go_on() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut test = Test::new(new_disk(false), seed, [100, 1500][seed as usize % 2]);
        let mut reader = None;
        let removed = test.vacuum_with(|test| {
            reader = Some(test.store.snapshot().unwrap());
            test.write(15);
        });
        test.assert_erased(&removed);
    }
}

#[test]
fn a_vacuum_erases_on_a_full_disk_and_keeps_the_reserve_allocated() {
    for seed in 0..4 {
        println!("seed {seed}");
        let mut test = Test::new(new_disk(false), seed, 3000);
        test.vacuum();
        // Each segment gets a little garbage, so that their values do not fit into the reserve at once.
        let mut batch = test.store.begin().unwrap();
        for number in (0..3000_u16).step_by(10) {
            batch.delete(TREE, &number.to_be_bytes()).unwrap();
            test.model.remove(&(TREE.0, number));
        }
        batch.publish(Applied::default()).unwrap();
        test.store.checkpoint().unwrap();
        test.disk.set_capacity(Some(test.disk.used_bytes()));
        let removed = test.vacuum();
        test.assert_erased(&removed);
        let stats = test.store.stats();
        assert!(test.disk.used_bytes() >= stats.file_bytes);
        assert!(stats.file_bytes > stats.used_bytes + (1 << 20));
    }
}

#[test]
fn a_crash_at_any_point_of_an_erasure_loses_nothing() {
    let mut test = Test::new(new_disk(true), 5, 100);
    test.store.checkpoint().unwrap();
    let first = test.disk.op_count();
    test.vacuum();
    for prefix in first..=test.disk.op_count() {
        let crashed = test.disk.crash(prefix, prefix as u64);
        verify(&open(&crashed).unwrap(), &test.model);
    }
}

#[test]
fn a_vacuum_waits_for_a_reader_within_a_bound_and_then_says_so() {
    for (steps, expected) in [(100, None), (usize::MAX, Some(Unerased::Reader))] {
        let mut test = Test::new(new_disk(false), 1, 100);
        let old = test.model.clone();
        let mut reader = Some(test.store.snapshot().unwrap());
        (0..5).for_each(|_| test.write(50));
        let mut step = 0;
        let removed = test.vacuum_with(|_| {
            step += 1;
            reader.take_if(|_| step == steps);
        });
        assert_eq!(test.store.value_stats().unerased, expected);
        assert_eq!(test.left_of(&removed).is_empty(), expected.is_none());
        if let Some(reader) = reader.take() {
            for ((tree, number), (mark, length)) in old {
                let found = reader.get(TreeId(tree), &number.to_be_bytes()).unwrap();
                assert!(found.unwrap() == marked(mark, length));
            }
        }
        let removed = test.vacuum();
        test.assert_erased(&removed);
    }
}

#[test]
fn a_vacuum_ends_beside_a_damaged_leaf_and_says_that_garbage_stays() {
    let mut test = Test::new(new_disk(false), 2, 1500);
    test.vacuum();
    let mut batch = test.store.begin().unwrap();
    let keys = (0..1500_u16).step_by(3).map(u16::to_be_bytes);
    keys.for_each(|key| _ = batch.delete(TREE, &key).unwrap());
    batch.publish(Applied::default()).unwrap();
    test.store.checkpoint().unwrap();
    let is_leaf = |page: &[u8]| page[4] == 1 && page[14] == 3;
    let file = bytes_of(&test.disk);
    let birth = |page: &[u8]| u32::from_le_bytes(page[16..20].try_into().unwrap());
    let leaves = file
        .chunks(PAGE_BYTES)
        .enumerate()
        .filter(|(_, page)| is_leaf(page));
    let (newest, _) = leaves.max_by_key(|(_, page)| birth(page)).unwrap();
    test.disk
        .corrupt(path(), (newest * PAGE_BYTES + 40) as u64, 1)
        .unwrap();
    test.store = open(&test.disk).unwrap();
    test.vacuum();
    assert_eq!(test.store.value_stats().unerased, Some(Unerased::Damage));
}

#[test]
fn a_vacuum_of_a_clean_store_changes_only_its_free_map() {
    let mut test = Test::new(new_disk(true), 3, 1500);
    test.vacuum();
    let moved = test.store.value_stats().moved_bytes;
    let before = bytes_of(&test.disk);
    test.vacuum();
    assert_eq!(test.store.value_stats().moved_bytes, moved);
    let after = bytes_of(&test.disk);
    let pages = before.chunks(PAGE_BYTES).zip(after.chunks(PAGE_BYTES));
    let changed = pages.filter(|(before, after)| before != after).count();
    assert!(changed < 16, "{changed} pages");
}

#[test]
fn a_vacuum_erases_the_names_of_deleted_keys_from_the_branches() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    let mut test = Test {
        disk,
        store,
        model: Model::new(),
        random: Random::new(1),
        keys: 0,
        next_mark: 6000,
    };
    // A separator between the keys of one name holds that name whole.
    let keys_of = |mark| (b'a'..b'e').map(move |last| [marked(mark, 60), vec![last]].concat());
    let removed = BTreeSet::from_iter((1..=test.next_mark).step_by(10));
    let mut batch = test.store.begin().unwrap();
    for key in (1..=test.next_mark).flat_map(keys_of) {
        batch.put(TREE, &key, &[0; 50]).unwrap();
    }
    for key in removed.iter().copied().flat_map(keys_of) {
        assert!(batch.delete(TREE, &key).unwrap());
    }
    batch.publish(Applied::default()).unwrap();
    test.vacuum();
    assert_eq!(test.left_of(&removed), []);
    assert_eq!(test.store.check().unwrap().entries, 4 * 5400);
}
