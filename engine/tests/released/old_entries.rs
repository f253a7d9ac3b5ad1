//! A `Kv` of release 0.5.0, whose entries have no checksums and whose file has removed values.
//!
//! `marked-0.5.0.tar.gz` is the result of `fill` in that release.

use std::collections::BTreeSet;
use std::path::Path;

use flate2::read::GzDecoder;
use tar::Archive;
use varve_engine::backend::{Applied, Backend, Batch, Keep, Space, TreeId, VacuumExtent};
use varve_engine::btree::Btree;
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::db::{Kv, Options, WriteBatch};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::marks::{marked, marks_in};

const KEYS: u32 = 3000;
const TREE: TreeId = TreeId(0);
const FILE: &str = "/store";
/// Keys whose values lie in a leaf, behind a position alone, behind a beginning, and in a run.
const VICTIMS: [u32; 4] = [1201, 1202, 1203, 1200];

fn key(number: u32) -> Vec<u8> {
    format!("key{number:05}").into()
}

/// Returns the value of a key in a round of `fill`. The marks of round 0 are the numbers of the keys.
fn value(number: u32, round: u32) -> Vec<u8> {
    let length = match number {
        _ if number.is_multiple_of(200) => 20_000,
        _ => [150, 40, 300, 1500][number as usize % 4],
    };
    marked(round * KEYS + number, length)
}

fn is_live(number: &u32) -> bool {
    number % 7 != 1
}

fn fill(kv: &Kv) {
    for round in [2, 1, 0] {
        let is_written = |number: &u32| round != 1 || number.is_multiple_of(3);
        let mut batch = WriteBatch::new();
        for number in (0..KEYS).filter(is_written) {
            batch.put(key(number), value(number, round)).unwrap();
        }
        kv.write(&batch).unwrap();
        kv.checkpoint().unwrap();
    }
    let mut batch = WriteBatch::new();
    for number in (0..KEYS).filter(|it| !is_live(it)) {
        batch.delete(key(number)).unwrap();
    }
    kv.write(&batch).unwrap();
}

fn unpack() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let fixture = include_bytes!("marked-0.5.0.tar.gz");
    Archive::new(GzDecoder::new(&fixture[..]))
        .unpack(&folder)
        .unwrap();
    folder
}

/// Returns a disk with the fixture's B+tree.
fn old_disk() -> SimDisk {
    let disk = SimDisk::new();
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    let bytes = std::fs::read(unpack().path().join("tree.btree")).unwrap();
    file.write_at(&bytes, 0).unwrap();
    disk
}

fn open(disk: &SimDisk) -> Btree {
    Btree::open(disk, Path::new(FILE), Default::default()).unwrap()
}

fn bytes_of(disk: &SimDisk) -> Vec<u8> {
    let file = disk.open(Path::new(FILE), OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn live_marks() -> BTreeSet<u32> {
    (0..KEYS).filter(is_live).collect()
}

/// Flips a bit at the end of each copy of a key's value.
fn damage(disk: &SimDisk, number: u32) {
    let value = value(number, 0);
    let bytes = bytes_of(disk);
    let windows = bytes.windows(value.len()).enumerate();
    for (at, _) in windows.filter(|(_, it)| it[..10] == value[..10] && *it == value) {
        let last = at + value.len() - 1;
        disk.corrupt(Path::new(FILE), last as u64, 1).unwrap();
    }
}

/// Returns the keys whose get reports damage. All others must be right.
fn unreadable(store: &Btree) -> Vec<u32> {
    let snapshot = store.snapshot().unwrap();
    let is_lost = |number: &u32| match snapshot.get(TREE, &key(*number)) {
        Ok(found) => {
            assert!(found.unwrap() == value(*number, 0), "{number}");
            false
        }
        Err(error) => error.is_damage(),
    };
    live_marks().into_iter().filter(is_lost).collect()
}

fn publish(store: &Btree, change: impl FnOnce(&mut dyn Batch)) {
    let mut batch = store.begin().unwrap();
    change(&mut *batch);
    batch.publish(Applied::default()).unwrap();
}

/// Runs a vacuum. One of all free space takes its first step in a batch that is dropped.
fn vacuum(store: &Btree, extent: VacuumExtent) {
    store.start_vacuum(extent);
    let mut drops = extent == VacuumExtent::All;
    while store.vacuums() {
        let mut batch = store.begin().unwrap();
        let stepped = batch.vacuum_step();
        if std::mem::take(&mut drops) {
            continue;
        }
        let published = stepped.and_then(|_| batch.publish(Applied::default()));
        assert!(published.err().is_none_or(|error| error.is_no_space()));
        store.checkpoint().unwrap();
    }
}

/// Returns whether the meta page says that the file may have pages of older formats.
fn has_old_pages(disk: &SimDisk) -> bool {
    let meta = &bytes_of(disk)[..PAGE_BYTES];
    meta[8] < 5 || meta[504] == 1
}

#[test]
fn the_vacuum_of_a_kv_erases_what_this_or_an_earlier_release_has_removed() {
    let new = tempfile::tempdir().unwrap();
    fill(&Kv::open(&new, Options::default()).unwrap());
    for folder in [unpack(), new] {
        let marks = || marks_in(&std::fs::read(folder.path().join("tree.btree")).unwrap());
        let kv = Kv::open(&folder, Options::default()).unwrap();
        assert!(marks().len() > live_marks().len() + 100);
        kv.vacuum().unwrap();
        assert_eq!(marks(), live_marks());
        kv.check().unwrap();
        let is_right = |it: &u32| kv.get(key(*it)).unwrap().unwrap() == value(*it, 0);
        assert!(live_marks().iter().all(is_right));
    }
}

#[test]
fn a_vacuum_erases_an_old_store_on_a_full_disk() {
    let disk = old_disk();
    let store = open(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    vacuum(&store, VacuumExtent::All);
    assert_eq!(store.value_stats().unerased, None);
    assert_eq!(marks_in(&bytes_of(&disk)), live_marks());
    assert_eq!(unreadable(&store), []);
    store.check().unwrap();
}

#[test]
fn an_old_value_that_changes_after_its_first_read_is_not_returned() {
    for victim in VICTIMS {
        let disk = old_disk();
        let store = open(&disk);
        assert_eq!(unreadable(&store), []);
        damage(&disk, victim);
        let lost = unreadable(&store);
        assert!(lost.contains(&victim) && lost.len() < 120, "{lost:?}");
    }
}

#[test]
fn after_a_vacuum_a_damaged_value_of_an_old_store_costs_only_itself() {
    let disk = old_disk();
    let store = open(&disk);
    assert!(has_old_pages(&disk));
    vacuum(&store, VacuumExtent::All);
    assert!(!has_old_pages(&disk));
    VICTIMS.into_iter().for_each(|victim| damage(&disk, victim));
    assert_eq!(unreadable(&store), [1200, 1201, 1202, 1203]);
}

#[test]
fn a_damaged_old_value_stays_damaged_when_it_gets_a_checksum() {
    for victim in &VICTIMS[1..] {
        let disk = old_disk();
        damage(&disk, *victim);
        let store = open(&disk);
        let lost = unreadable(&store);
        vacuum(&store, VacuumExtent::All);
        assert!(!has_old_pages(&disk) && lost.contains(victim));
        assert_eq!(unreadable(&store), lost);
    }
}

#[test]
fn old_values_stay_protected_when_a_garbage_collection_or_a_put_moves_them() {
    let disk = old_disk();
    let store = open(&disk);
    let added = |number: u32| key(KEYS + number);
    // Deleting most values makes the others move.
    let stays = |number: &u32| number % 100 < 4;
    publish(&store, |batch| {
        for number in (0..KEYS).filter(|it| !stays(it)) {
            batch.delete(TREE, &key(number)).unwrap();
        }
    });
    vacuum(&store, VacuumExtent::Spare { idle: true });
    assert!(store.value_stats().moved_bytes > 0 && has_old_pages(&disk));
    publish(&store, |batch| {
        for number in VICTIMS {
            let keep = Keep {
                tree: TREE,
                key: &added(number),
                head: b"head",
            };
            batch
                .put_and_keep(TREE, &key(number), b"new", keep)
                .unwrap();
        }
    });
    store.checkpoint().unwrap();
    drop(store);
    let store = open(&disk);
    store.check().unwrap();
    let snapshot = store.snapshot().unwrap();
    for number in &VICTIMS[1..] {
        let found = snapshot.get(TREE, &added(*number)).unwrap().unwrap();
        assert!(found == [b"head", &value(*number, 0)[..]].concat());
        damage(&disk, *number);
        assert!(snapshot.get(TREE, &added(*number)).unwrap_err().is_damage());
    }
}
