//! Restart points: a store resumes from one only if all its pages are there.

use std::time::Duration;

use varve_engine::backend::conformance::{Model, Random, compare_all};
use varve_engine::backend::{Applied, Backend, TreeId};
use varve_engine::btree::Btree;
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::{check, new_disk, open, path};

/// Publishes a batch of random puts and deletions. Some values fill runs, which the history keeps.
fn change(store: &Btree, model: &mut Model, random: &mut Random) {
    let mut batch = store.begin().unwrap();
    for _ in 0..30 {
        let key = (random.number() % 300).to_be_bytes();
        let length = match random.number() % 400 {
            0..60 => {
                batch.delete(TreeId(1), &key).unwrap();
                model.tree(1).remove(&key[..]);
                continue;
            }
            60 => 1_100_000,
            61..100 => 2_000 + random.number() % 9_000,
            _ => 300,
        };
        let value = vec![random.number() as u8; length as usize];
        batch.put(TreeId(1), &key, &value).unwrap();
        model.tree(1).insert(key.to_vec(), value);
    }
    model.applied.index += 1;
    batch.publish(model.applied).unwrap();
}

fn assert_holds(store: &Btree, model: &Model) {
    check(store);
    let snapshot = store.snapshot().unwrap();
    assert_eq!(snapshot.applied(), model.applied);
    compare_all(&*snapshot, model).unwrap();
}

/// Returns a store with a checkpoint and a later restart point, and the models of both.
fn marked_store(disk: &SimDisk) -> (Btree, Model, Model) {
    let (store, mut model, mut random) = (open(disk).unwrap(), Model::default(), Random::new(1));
    (0..5).for_each(|_| change(&store, &mut model, &mut random));
    store.checkpoint().unwrap();
    let durable = model.clone();
    for _ in 0..4 {
        change(&store, &mut model, &mut random);
        store.mark_restart_point().unwrap();
    }
    (store, durable, model)
}

#[test]
fn a_killed_store_resumes_and_still_keeps_its_checkpoint() {
    let (disk, mut random) = (new_disk(false), Random::new(2));
    let (mut store, durable, mut marked) = marked_store(&disk);
    for life in 0..4 {
        let mut lost = marked.clone();
        (0..5).for_each(|_| change(&store, &mut lost, &mut random));
        drop(store);
        store = open(&disk).unwrap();
        assert_holds(&store, &marked);
        assert_eq!(store.durable(), durable.applied);
        assert_eq!(store.stats().readers, 0, "a restart point is no reader");
        if life % 2 == 0 {
            change(&store, &mut marked, &mut random);
            store.mark_restart_point().unwrap();
        }
        assert_holds(&open(&disk.crash_now(0)).unwrap(), &durable);
    }
    assert_eq!(store.checkpoint().unwrap(), marked.applied);
    assert_holds(&open(&disk.crash_now(0)).unwrap(), &marked);
    assert_eq!(store.stats().readers, 0, "the restart point holds no pages");
    assert_eq!(store.stats().pinned_bytes, 0);
}

#[test]
fn every_crash_state_is_a_checkpoint_or_a_later_restart_point() {
    let (disk, mut random) = (new_disk(true), Random::new(3));
    let (store, mut model) = (open(&disk).unwrap(), Model::default());
    let (mut states, mut checkpoints) = (vec![model.clone()], vec![(disk.op_count(), 0)]);
    for round in 1..=14 {
        change(&store, &mut model, &mut random);
        states.push(model.clone());
        if round % 5 == 0 {
            let index = store.checkpoint().unwrap().index;
            checkpoints.push((disk.op_count(), index));
        } else {
            store.mark_restart_point().unwrap();
        }
    }
    let (first, last) = (checkpoints[0].0, disk.op_count());
    let mut resumed = 0;
    for prefix in (first..=last).step_by(1 + (last - first) / 60) {
        for seed in [0, 1, 2 + prefix as u64] {
            let store = open(&disk.crash(prefix, seed)).unwrap();
            let index = store.snapshot().unwrap().applied().index;
            let done = checkpoints.iter().rfind(|(at, _)| *at <= prefix).unwrap();
            assert!(store.durable().index >= done.1, "{prefix}, seed {seed}");
            assert_holds(&store, &states[index as usize]);
            resumed += u32::from(index > store.durable().index);
        }
    }
    assert!(resumed > 10, "{resumed} stores resumed");
}

/// The page that a lost write leaves can be valid in itself.
#[test]
fn no_lost_write_of_a_page_goes_unnoticed() {
    let disk = new_disk(false);
    let (store, durable, mut marked) = marked_store(&disk);
    let content = |disk: &SimDisk| {
        let file = disk.open(path(), OpenMode::Existing).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    };
    let (old, mut random) = (content(&disk), Random::new(4));
    for _ in 0..2 {
        change(&store, &mut marked, &mut random);
        store.mark_restart_point().unwrap();
    }
    let new = content(&disk);
    let pages = old.chunks(PAGE_BYTES).zip(new.chunks(PAGE_BYTES));
    let changed = pages
        .enumerate()
        .skip(2)
        .filter(|(_, (old, new))| old != new);
    let mut refused = 0;
    for (page, (old, _)) in changed.take(80) {
        let crashed = disk.crash_now(1);
        let file = crashed.open(path(), OpenMode::Existing).unwrap();
        file.write_at(old, (page * PAGE_BYTES) as u64).unwrap();
        let store = open(&crashed).unwrap();
        let is_refused = store.snapshot().unwrap().applied() == durable.applied;
        assert_holds(&store, if is_refused { &durable } else { &marked });
        refused += u32::from(is_refused);
    }
    assert!(refused > 10, "{refused} restart points were refused");
}

#[test]
fn pages_that_a_failed_sync_dropped_are_written_again() {
    let disk = new_disk(false);
    let (store, _, marked) = marked_store(&disk);
    disk.inject(Fault {
        on: FaultOn::Sync,
        after: 0,
        forever: false,
        path_contains: String::new(),
        errno: libc::EIO,
    });
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    file.sync().unwrap_err();
    drop(store);
    let store = open(&disk).unwrap();
    assert_eq!(store.checkpoint().unwrap(), marked.applied);
    assert_holds(&open(&disk.crash_now(0)).unwrap(), &marked);
}

#[test]
fn in_a_hurry_only_a_long_checkpoint_settles_for_a_restart_point() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    store.hurry();
    std::thread::sleep(Duration::from_millis(250));
    let put = |bytes, index| {
        let mut batch = store.begin().unwrap();
        batch.put(TreeId(1), b"key", &vec![1; bytes]).unwrap();
        batch.publish(Applied { term: 1, index }).unwrap();
        store.checkpoint().unwrap().index
    };
    assert_eq!(put(1 << 20, 1), 1);
    assert_eq!(put(34 << 20, 2), 1);
    check(&store);
    drop(store);
    assert_eq!(open(&disk).unwrap().checkpoint().unwrap().index, 2);
}

/// The bytes that `FORMAT.md` describes.
#[test]
fn a_restart_point_is_a_second_sector_and_a_run() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    let mut batch = store.begin().unwrap();
    batch.put(TreeId(0), b"key", b"value").unwrap();
    batch.publish(Applied { term: 3, index: 4 }).unwrap();
    store.mark_restart_point().unwrap();
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    let word = |offset: u64| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, offset).unwrap();
        u64::from_le_bytes(bytes)
    };
    let fields = [16, 24, 32, 40, 48, 56, 64].map(|field| word(4096 + 512 + field));
    assert_eq!(fields, [1, 1, 3, 4, 64, 3, 2]);
    let record = [8, 32, 40].map(|field| word(3 * 4096 + field));
    assert_eq!(record, [8 + 4064, 9_449_203_492_623_329_528, 1 << 2]);
}
