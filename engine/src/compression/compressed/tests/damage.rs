//! The number of values that one damaged byte costs.

use super::*;
use crate::disk::{Disk, OpenMode};
use crate::tuning::{MAX_UNCOPIED_KEYS, MIN_APART_COPY_KEYS};

/// Returns a value of one of 65 kinds. The even keys share one kind.
fn value(key: u8) -> Vec<u8> {
    let kind = u64::from(key % 2 * (key % 128));
    [object(kind, 0), noise(150, 256, key.into())].concat()
}

fn path() -> &'static Path {
    Path::new("/store")
}

fn open(disk: &SimDisk, tag: Option<Tag>) -> Bench {
    let tree = Btree::open(disk, path(), Options { map_bytes: 1 << 28 }).unwrap();
    let engine: Arc<dyn Backend> = Arc::new(tree);
    let store = wrap_as(engine.clone(), Method::Delta, tag).unwrap();
    Bench { engine, store }
}

/// Closes the store, and returns each offset at which its file has `wanted`.
fn close_and_find(bench: Bench, disk: &SimDisk, wanted: &[u8]) -> Vec<u64> {
    bench.store.checkpoint().unwrap();
    drop(bench);
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    let windows = (0..).zip(bytes.windows(wanted.len()));
    windows
        .filter(|(_, it)| *it == wanted)
        .map(|(at, _)| at)
        .collect()
}

#[test]
fn no_bad_page_hits_a_widely_shared_base_and_its_copy() {
    let disk = SimDisk::new();
    let bench = open(&disk, None);
    (0..MIN_APART_COPY_KEYS).for_each(|key| bench.put(&[key], &object(0, key.into())));
    let base = bench.stored(OWN_TREE, &bases::key_of(1));
    for at in close_and_find(bench, &disk, &base[100..200]) {
        let disk = disk.crash_now(0);
        let page = at - at % 4096;
        (page..page + 4096)
            .step_by(64)
            .for_each(|at| disk.corrupt(path(), at, 1).unwrap());
        assert_eq!(open(&disk, None).get(&[9]).unwrap(), object(0, 9));
    }
}

#[test]
fn a_base_that_decays_after_its_first_read_spoils_neither_its_copy_nor_later_values() {
    for keys in [1, MAX_UNCOPIED_KEYS + 1, MIN_APART_COPY_KEYS + 1] {
        let bench = Bench::new(Method::Delta);
        let put = |key: u8| bench.put(&[key], &object(0, key.into()));
        (0..keys).for_each(put);
        // The engine's checksums accept these bytes, as they do in a page that was verified before.
        let mut base = bench.stored(OWN_TREE, &bases::key_of(1));
        base[500] ^= 1;
        change(&*bench.engine, |batch| {
            batch.put(OWN_TREE, &bases::key_of(1), &base).unwrap();
        });
        (keys..200).for_each(put);
        let bench = bench.reopened();
        let lost = (0..200).filter(|key| bench.get(&[*key]).is_err()).count();
        assert!(lost <= MAX_UNCOPIED_KEYS.into(), "{keys} keys: {lost}");
    }
}

#[test]
fn a_store_opens_and_takes_values_although_the_leaf_of_its_ledger_or_newest_base_is_damaged() {
    for is_ledger in [true, false] {
        let disk = SimDisk::new();
        let bench = open(&disk, None);
        (0..=u8::MAX).for_each(|key| bench.put(&[key], &object(key.into(), 0)));
        let newest = bench.stored(OWN_TREE, &bases::key_of(256));
        let wanted = if is_ledger { ledger::KEY } else { &newest[..7] };
        for at in close_and_find(bench, &disk, wanted) {
            disk.corrupt(path(), at, 1).unwrap();
        }
        let bench = open(&disk, None);
        bench.put(b"new", &object(999, 0));
        assert_eq!(bench.get(b"new").unwrap(), object(999, 0));
        let are_read = [0, u8::MAX].map(|key| bench.get(&[key]).is_ok());
        assert_eq!(are_read, [!is_ledger, is_ledger]);
    }
}

#[test]
fn after_a_scrub_only_the_plain_values_of_the_damaged_page_are_lost() {
    let disk = SimDisk::new();
    let bench = open(&disk, None);
    let value = |key: u8| [vec![0], noise(499, 256, key.into())].concat();
    (0..=u8::MAX).for_each(|key| bench.put(&[key], &value(key)));
    let at = close_and_find(bench, &disk, &value(50))[0];
    disk.corrupt(path(), at, 1).unwrap();
    let bench = open(&disk, None);
    for _ in 0..2 {
        while !bench.store.scrub_step(1 << 20).is_finished {}
        let lost = (0..=u8::MAX).filter(|key| bench.get(&[*key]).ok() != Some(value(*key)));
        assert_eq!(Vec::from_iter(lost), Vec::from_iter(49..=57));
        bench.get(&[50]).unwrap_err();
        bench.vacuum();
    }
}

#[test]
fn a_damaged_byte_among_the_values_costs_at_most_two_keys() {
    for tag in [None, Some([9; 16])] {
        let disk = SimDisk::new();
        let bench = open(&disk, tag);
        (0..=u8::MAX).for_each(|key| bench.put(&[key], &value(key)));
        assert_eq!((bench.bases(), bench.copies()), (65, 1));
        let first_base = bench.stored(OWN_TREE, &bases::key_of(1));
        // The base begins a value segment, unlike its copy.
        let places = close_and_find(bench, &disk, &first_base[10..110]);
        let start = places.into_iter().find(|at| at % (64 << 10) < 10).unwrap();
        let losses = (start..start + 60_000).step_by(1499).map(|at| {
            let disk = disk.crash_now(0);
            disk.corrupt(path(), at, 4).unwrap();
            let bench = open(&disk, tag);
            let is_lost = |key: &u8| match bench.get(&[*key]) {
                Ok(found) => {
                    assert!(found == value(*key), "byte {at}");
                    false
                }
                Err(error) => error.is_damage(),
            };
            let lost = Vec::from_iter((0..=u8::MAX).filter(is_lost));
            assert!(bench.store.damage().places > 0, "byte {at}");
            change(&*bench.store, |batch| {
                lost.iter()
                    .for_each(|key| _ = batch.delete(NEWEST, &[*key]).unwrap());
            });
            let listed = |store: &dyn Backend| {
                let mut keys = 0;
                let visit = &mut |_: &[u8], _: &[u8]| {
                    keys += 1;
                    ControlFlow::Continue(())
                };
                let read = store.snapshot().unwrap();
                read.scan(NEWEST, ALL_KEYS, Direction::Forward, visit)
                    .unwrap();
                keys
            };
            assert_eq!(listed(&*bench.store), 256 - lost.len());
            // A vacuum leaves nothing in the damaged page.
            bench.vacuum();
            assert_eq!(listed(&*bench.engine), 256 - lost.len());
            lost.len()
        });
        let worst = losses.max().unwrap();
        assert_eq!(worst, MAX_UNCOPIED_KEYS.into());
    }
}

#[test]
fn a_base_gets_a_copy_with_its_third_key_and_loses_it_with_its_last() {
    let bench = Bench::new(Method::Delta);
    for version in 0..3 {
        (0..MAX_UNCOPIED_KEYS).for_each(|key| bench.put(&[key], &object(0, version)));
    }
    bench.vacuum();
    assert_eq!(bench.copies(), 0);
    let mut dropped = bench.store.begin().unwrap();
    dropped.put(NEWEST, b"third", &object(0, 0)).unwrap();
    drop(dropped);
    bench.put(b"third", &object(0, 0));
    let copy = bench.stored(OWN_TREE, b"e\0\0\0\0\0\0\0\x01");
    assert_eq!(copy, bench.stored(OWN_TREE, &bases::key_of(1)));
    change(&*bench.engine, |batch| {
        batch.put(OWN_TREE, &bases::key_of(1), b"\0bad").unwrap()
    });
    let bench = bench.reopened();
    assert_eq!(bench.get(b"third").unwrap(), object(0, 0));
    assert_eq!(bench.store.damage().places, 1);
    bench.store.check().unwrap_err();
    change(&*bench.store, |batch| {
        batch.delete_range(NEWEST, ALL_KEYS).unwrap();
    });
    bench.vacuum();
    assert_eq!((bench.bases(), bench.copies()), (0, 0));
}

/// Returns a store without headers and copies, as release 0.4.0 has written it.
fn older_store(disk: &SimDisk) -> Bench {
    let old = Bench::on(Arc::new(Memory::new()), Method::Delta);
    (0..=MAX_UNCOPIED_KEYS).for_each(|key| old.put(&[key], &object(0, key.into())));
    let former = [object(0, 9), noise(150, 256, 1)].concat();
    change(&*old.store, |batch| {
        batch.put(HISTORY, b"former", &former).unwrap()
    });
    let bench = open(disk, None);
    change(&*bench.engine, |batch| {
        for tree in [NEWEST, HISTORY, OWN_TREE] {
            let visit = &mut |key: &[u8], stored: &[u8]| {
                batch.put(tree, key, stored).unwrap();
                ControlFlow::Continue(())
            };
            let read = old.engine.snapshot().unwrap();
            read.scan(tree, ALL_KEYS, Direction::Forward, visit)
                .unwrap();
        }
        assert!(batch.delete(OWN_TREE, &bases::key_of_copy(1)).unwrap());
    });
    bench.reopened()
}

#[test]
fn an_older_store_is_converted_only_once_its_disk_has_room() {
    let disk = SimDisk::new();
    let bench = older_store(&disk);
    let is_converted = || has_plain_sums(&*bench.store.snapshot().unwrap()).unwrap();
    disk.set_capacity(Some(disk.used_bytes() + bench.store.stats().used_bytes));
    bench
        .store
        .start_vacuum(VacuumExtent::Spare { idle: false });
    bench.finish_vacuum();
    assert!(!is_converted() && !bench.store.wants_vacuum(false));
    assert_eq!(bench.copies(), 0);
    disk.set_capacity(None);
    bench.vacuum();
    assert!(is_converted());
}

#[test]
fn a_sweep_adds_the_headers_and_copies_that_an_older_store_lacks() {
    let bench = older_store(&SimDisk::new());
    assert!(!has_plain_sums(&*bench.store.snapshot().unwrap()).unwrap());
    assert!(bench.store.wants_vacuum(false));
    bench
        .store
        .start_vacuum(VacuumExtent::Spare { idle: false });
    bench.finish_vacuum();
    let read = bench.store.snapshot().unwrap();
    assert!(has_plain_sums(&*read).unwrap());
    assert_eq!(read.sums(NEWEST, ALL_KEYS).unwrap().bytes, 3 * 2001);
    let stored = bench.engine.snapshot().unwrap();
    assert!(!stored.peek(HISTORY, b"former").unwrap().unwrap().is_whole());
    assert_eq!(bench.copies(), 1);
    bench.store.check().unwrap();
}
