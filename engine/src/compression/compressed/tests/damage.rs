//! The number of values that one damaged byte costs.

use super::*;
use crate::disk::{Disk, OpenMode};

fn path() -> &'static Path {
    Path::new("/store")
}

fn open(disk: &SimDisk, tag: Option<Tag>) -> Bench {
    let tree = Btree::open(disk, path(), Options { map_bytes: 1 << 28 }).unwrap();
    Bench::tagged(Arc::new(tree), Compression::Dense, tag)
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
fn a_store_opens_and_takes_values_although_the_leaf_of_its_ledger_or_newest_base_is_damaged() {
    for is_ledger in [true, false] {
        let disk = SimDisk::new();
        let bench = open(&disk, None);
        (0..=u8::MAX).for_each(|key| bench.put_with_base(&[key], &object(key.into(), 0)));
        let newest = bench.stored(OWN_TREE, &bases::key_of(256));
        let wanted = if is_ledger { ledger::KEY } else { &newest[..5] };
        for at in close_and_find(bench, &disk, wanted) {
            disk.corrupt(path(), at, 1).unwrap();
        }
        let bench = open(&disk, None);
        bench.put_with_base(b"new", &object(999, 0));
        assert_eq!(bench.reopened().get(b"new").unwrap(), object(999, 0));
        let are_read = [0, u8::MAX].map(|key| bench.get(&[key]).is_ok());
        assert_eq!(are_read, [!is_ledger, is_ledger]);
    }
}

#[test]
fn a_damaged_byte_among_similar_values_costs_one_key_and_no_later_write() {
    let value = |key: u8, version: u64| {
        [
            noise(600, 256, 999),
            vec![0; 900],
            vec![version as u8],
            noise(50, 256, key.into()),
        ]
        .concat()
    };
    for tag in [None, Some([9; 16])] {
        let disk = SimDisk::new();
        let bench = open(&disk, tag);
        for key in 0..=u8::MAX {
            (0..=key % 2).for_each(|version| bench.put(&[key], &value(key, version.into())));
        }
        let places = close_and_find(bench, &disk, &noise(50, 256, 0)[..30]);
        let losses = (places[0]..places[0] + 60_000).step_by(1499).map(|at| {
            let disk = disk.crash_now(0);
            disk.corrupt(path(), at, 4).unwrap();
            let bench = open(&disk, tag);
            let is_lost = |key: &u8| match bench.get(&[*key]) {
                Ok(found) => {
                    assert!(found == value(*key, (key % 2).into()), "byte {at}");
                    false
                }
                Err(error) => error.is_damage(),
            };
            let lost = Vec::from_iter((0..=u8::MAX).filter(is_lost));
            for key in &lost {
                bench.put(&[*key], &value(*key, 9));
                assert_eq!(bench.reopened().get(&[*key]).unwrap(), value(*key, 9));
            }
            lost.len()
        });
        assert_eq!(losses.max(), Some(1));
    }
}
