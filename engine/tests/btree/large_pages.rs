//! Kernels with pages of 64 KiB, on which a file must not grow from inside a mapped page.

use varve_engine::backend::{Applied, Backend, Space, TreeId, VacuumExtent};
use varve_engine::btree::Btree;
use varve_engine::disk::{Disk, OpenMode};

use crate::{check, new_disk, open, path};

fn put(store: &Btree, keys: u32, value_bytes: usize) {
    let mut batch = store.begin().unwrap();
    for key in (0..keys).map(u32::to_be_bytes) {
        batch.put(TreeId(0), &key, &vec![7; value_bytes]).unwrap();
    }
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
}

#[test]
fn the_file_grows_and_shrinks_at_multiples_of_64_kib() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    put(&store, 3, 1_200_000);
    let grown = disk.used_bytes();
    put(&store, 3, 0);
    store.start_vacuum(VacuumExtent::All);
    while store.vacuums() {
        let mut batch = store.begin().unwrap();
        batch.vacuum_step().unwrap();
        batch.publish(Applied::default()).unwrap();
        store.checkpoint().unwrap();
    }
    let shrunk = disk.used_bytes();
    assert!(shrunk < grown);
    assert_eq!([grown, shrunk].map(|bytes| bytes % (64 << 10)), [0, 0]);
}

#[test]
fn a_file_whose_length_is_not_a_multiple_of_64_kib_loses_nothing_when_it_grows() {
    let disk = new_disk(false);
    put(&open(&disk).unwrap(), 1, 0);
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    file.allocate(file.len().unwrap(), 3 * 4096).unwrap();
    put(&open(&disk).unwrap(), 20_000, 40);
    check(&open(&disk.crash_now(0)).unwrap());
}
