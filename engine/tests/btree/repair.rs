//! Damaged branches, free maps and pages of the tree that is kept twice cost no entry.

use std::ops::Bound::Included;
use std::ops::ControlFlow;

use varve_engine::backend::{
    Applied, Backend, Direction, Placement, Scrub, Space, StoreHint, TreeId, VacuumExtent,
};
use varve_engine::btree::Btree;
use varve_engine::btree::inspect::{Inspector, Payload};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::conformance::{Model, Random, compare_all};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::damage::bytes_of;
use crate::{check, new_disk, open, path};

/// Creates a closed store. Each of `trees` gets `count` keys from `key`.
fn build(
    trees: &[u8],
    count: usize,
    mut key: impl FnMut(u8, usize) -> Vec<u8>,
) -> (SimDisk, Model) {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    let mut model = Model::default();
    let mut batch = store.begin().unwrap();
    for (tree, number) in trees
        .iter()
        .flat_map(|tree| (0..count).map(|it| (*tree, it)))
    {
        let key = key(tree, number);
        let length = if number % 100 == 0 {
            20_000
        } else {
            50 + number % 30
        };
        let value = vec![100 + tree; length];
        batch.put(TreeId(tree), &key, &value).unwrap();
        model.tree(tree).insert(key, value);
    }
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
    (disk, model)
}

/// Returns a key that gives a tree of 2,000 keys three levels.
fn long_key(_: u8, number: usize) -> Vec<u8> {
    format!("{:03}{:/<150}{number}", number / 50, "").into_bytes()
}

/// Returns all pages of the trees, each with its level.
fn pages(disk: &SimDisk) -> Vec<(u64, u8)> {
    let inspector = Inspector::open(disk, path()).unwrap();
    let roots = (0..8).map(|tree| inspector.tree(tree).unwrap().root);
    let mut left: Vec<_> = roots.filter(|root| *root != 0).collect();
    let mut pages = Vec::new();
    while let Some(number) = left.pop() {
        let page = inspector.page(number).unwrap();
        pages.push((number, page.header.level));
        left.extend(page.slots.iter().filter_map(|(_, payload)| match payload {
            Payload::Child { page, .. } => Some(*page),
            _ => None,
        }));
    }
    pages
}

fn of_level(disk: &SimDisk, level: u8) -> Vec<u64> {
    let pages = pages(disk).into_iter().filter(|page| page.1 == level);
    let numbers: Vec<_> = pages.map(|page| page.0).collect();
    assert!(!numbers.is_empty());
    numbers
}

fn overwrite(disk: &SimDisk, page: u64, bytes: &[u8]) {
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    file.write_at(bytes, page * PAGE_BYTES as u64).unwrap();
}

fn zero(disk: &SimDisk, pages: &[u64]) {
    for page in pages {
        overwrite(disk, *page, &[0; PAGE_BYTES]);
    }
}

/// Removes the tree from each page's header, as in a file of an earlier release.
fn forget_trees(disk: &SimDisk) {
    let file = bytes_of(disk);
    for (number, _) in pages(disk) {
        let mut page = file[number as usize * PAGE_BYTES..][..PAGE_BYTES].to_vec();
        page[23] = 0;
        let crc = crc32c::crc32c(&page[4..]);
        page[..4].copy_from_slice(&crc.to_le_bytes());
        overwrite(disk, number, &page);
    }
}

fn assert_whole(disk: &SimDisk, model: &Model) -> Btree {
    let store = open(disk).unwrap();
    compare_all(&*store.snapshot().unwrap(), model).unwrap();
    check(&store);
    store
}

#[test]
fn a_flipped_bit_in_each_branch_of_a_file_of_an_earlier_release_costs_nothing() {
    let (disk, model) = build(&[1, 2], 2000, long_key);
    forget_trees(&disk);
    let branches = [of_level(&disk, 1), of_level(&disk, 2)].concat();
    let mut random = Random::new(1);
    for page in &branches {
        let offset = page * PAGE_BYTES as u64 + random.below(PAGE_BYTES) as u64;
        disk.corrupt(path(), offset, 1 << random.below(8)).unwrap();
    }
    let store = assert_whole(&disk, &model);
    assert_eq!(store.damage().places, branches.len() as u64);
}

#[test]
fn zeroed_branches_of_trees_with_the_same_keys_get_their_own_children() {
    for level in [1, 2] {
        let (disk, model) = build(&[1, 2, 3], 2000, long_key);
        zero(&disk, &of_level(&disk, level));
        drop(assert_whole(&disk, &model));
        assert_eq!(assert_whole(&disk, &model).damage().places, 0);
    }
}

#[test]
fn in_a_file_of_an_earlier_release_zeroed_branches_are_rebuilt_only_if_their_children_are_certain()
{
    let apart = |tree, number| format!("{tree}/{number}").into_bytes();
    let (disk, mut model) = build(&[1, 2], 1000, apart);
    let store = open(&disk).unwrap();
    let mut batch = store.begin().unwrap();
    batch.delete(TreeId(1), b"1/0").unwrap();
    model.tree(1).remove(&b"1/0"[..]);
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    forget_trees(&disk);
    zero(&disk, &of_level(&disk, 1));
    assert_whole(&disk, &model);

    // Both trees have the same counts, so either could have either half of the leaves.
    let (disk, _) = build(&[1, 2], 1000, apart);
    forget_trees(&disk);
    zero(&disk, &of_level(&disk, 1));
    let snapshot = open(&disk).unwrap().snapshot().unwrap();
    assert!(snapshot.get(TreeId(1), b"1/5").is_err() && snapshot.get(TreeId(2), b"1/5").is_err());
}

#[test]
fn a_rebuilt_branch_fits_its_page_whatever_the_keys_share() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let key = |_, _| {
            let mut key = vec![[0, 7, 255][random.below(3)]; random.below(4) * 100];
            key.extend((0..1 + random.below(9)).map(|_| [0, 1, 254, 255][random.below(4)]));
            key
        };
        let (disk, model) = build(&[1], 3000, key);
        zero(&disk, &of_level(&disk, 1));
        assert_whole(&disk, &model);
    }
}

#[test]
fn a_branch_that_decays_in_an_open_store_is_repaired_for_old_snapshots_and_for_writes() {
    let (disk, model) = build(&[1], 2000, long_key);
    let store = assert_whole(&disk, &model);
    let old = store.snapshot().unwrap();
    for page in of_level(&disk, 1) {
        disk.corrupt(path(), page * PAGE_BYTES as u64 + 1, 0xff)
            .unwrap();
    }
    let put = || {
        let mut batch = store.begin()?;
        batch.put(TreeId(1), b"0", b"new")?;
        batch.publish(Applied::default())
    };
    assert!(put().unwrap_err().is_damage());
    put().unwrap();
    let position = &mut Vec::new();
    while !store.scrub_step(position, 1 << 20).is_finished {}
    compare_all(&*old, &model).unwrap();
    check(&store);
}

#[test]
fn a_damaged_free_map_is_rebuilt_and_a_power_loss_afterwards_loses_nothing() {
    for field in [56, 256] {
        let (disk, model) = build(&[1, 2], 500, long_key);
        let first = u64::from_le_bytes(bytes_of(&disk)[field..][..8].try_into().unwrap());
        zero(&disk, &[first]);
        let store = assert_whole(&disk, &model);
        let mut batch = store.begin().unwrap();
        batch.put(TreeId(3), b"key", &[1; 50_000]).unwrap();
        batch.publish(Applied::default()).unwrap();
        for seed in 0..8 {
            assert_whole(&disk.crash_now(seed), &model);
        }
        store.checkpoint().unwrap();
        drop(store);
        let store = open(&disk).unwrap();
        check(&store);
        assert_eq!(store.damage().places, 0);
    }
}

#[test]
fn the_tree_that_is_kept_twice_survives_the_loss_of_all_its_pages() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    store.hint(StoreHint::KeepTwice(TreeId(0)));
    let mut model = Model::default();
    let mut batch = store.begin().unwrap();
    for number in 0..200 {
        batch
            .put_placed(TreeId(0), &[number], &[100; 99], Placement::Near)
            .unwrap();
        model.tree(0).insert(vec![number], vec![100; 99]);
    }
    batch
        .put_placed(TreeId(0), b"long", &[101; 9000], Placement::Apart)
        .unwrap();
    model.tree(0).insert(b"long".to_vec(), vec![101; 9000]);
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let file = bytes_of(&disk);
    let run = file
        .chunks(PAGE_BYTES)
        .position(|page| page[4] == 3)
        .unwrap() as u64;
    zero(
        &disk,
        &[of_level(&disk, 0), of_level(&disk, 1), vec![run + 1]].concat(),
    );
    assert_whole(&disk, &model);
}

#[test]
fn a_flipped_bit_in_the_tree_that_is_kept_twice_costs_nothing_before_its_first_copy() {
    let (disk, model) = build(&[0], 99, |_, number| vec![number as u8]);
    for page in of_level(&disk, 0) {
        disk.corrupt(path(), page * PAGE_BYTES as u64 + 4000, 2)
            .unwrap();
    }
    let store = open(&disk).unwrap();
    store.hint(StoreHint::KeepTwice(TreeId(0)));
    compare_all(&*store.snapshot().unwrap(), &model).unwrap();
}

#[test]
fn a_read_of_a_page_that_was_zeroed_after_its_first_read_fails_or_repairs_it() {
    let (disk, model) = build(&[1], 2000, long_key);
    let store = assert_whole(&disk, &model);
    let leaves = of_level(&disk, 0);
    zero(&disk, &of_level(&disk, 2));
    let snapshot = store.snapshot().unwrap();
    compare_all(&*snapshot, &model).unwrap();
    zero(&disk, &leaves);
    assert!(
        snapshot
            .get(TreeId(1), &long_key(1, 5))
            .unwrap_err()
            .is_damage()
    );
}

#[test]
fn a_scan_that_ends_beside_a_damaged_leaf_succeeds() {
    let (disk, model) = build(&[1], 500, long_key);
    zero(&disk, &of_level(&disk, 0)[2..3]);
    let snapshot = open(&disk).unwrap().snapshot().unwrap();
    for key in model.trees[1].keys() {
        for direction in [Direction::Forward, Direction::Backward] {
            let visit = &mut |_: &[u8], _: &[u8]| ControlFlow::Continue(());
            let scanned =
                snapshot.scan(TreeId(1), (Included(key), Included(key)), direction, visit);
            assert_eq!(scanned.is_ok(), snapshot.get(TreeId(1), key).is_ok());
        }
    }
}

#[test]
fn the_values_of_a_discarded_leaf_are_reported_until_the_next_open_frees_them() {
    let (disk, _) = build(&[1], 1, long_key);
    zero(&disk, &of_level(&disk, 0));
    let store = open(&disk).unwrap();
    let mut batch = store.begin().unwrap();
    batch.upkeep().discard_lost(TreeId(1), b"").unwrap();
    batch.publish(Applied::default()).unwrap();
    store.start_vacuum(VacuumExtent::All);
    while store.vacuums() {
        let mut batch = store.begin().unwrap();
        batch.vacuum_step().unwrap();
        batch.publish(Applied::default()).unwrap();
        store.checkpoint().unwrap();
    }
    assert!(store.value_stats().unerased.is_some() && store.check().is_err());
    drop(store);
    assert_whole(&disk, &Model::default());
}

#[test]
fn a_damaged_leaf_never_takes_over_the_keys_of_a_neighbour_that_is_emptied() {
    const TREE: TreeId = TreeId(1);
    for seed in 0..24 {
        let random = &mut Random::new(seed);
        let (disk, mut model) = build(&[1], 2000, long_key);
        let leaves = of_level(&disk, 0);
        let chosen = [0, leaves.len() - 1, random.below(leaves.len())];
        zero(&disk, &[leaves[chosen[(seed as usize % 6).min(2)]]]);
        let mut store = open(&disk).unwrap();
        let keys = Vec::from_iter(model.trees[1].keys().cloned());
        let read = store.snapshot().unwrap();
        let is_lost = Vec::from_iter(keys.iter().map(|key| read.get(TREE, key).is_err()));
        drop(read);
        let first = is_lost.iter().position(|it| *it).unwrap();
        let sides = [
            0..first,
            first + is_lost.iter().filter(|it| **it).count()..2000,
        ];
        for round in 0..12 {
            let mut batch = store.begin().unwrap();
            for side in sides.iter().filter(|side| !side.is_empty()) {
                let mut ends = [0; 2].map(|_| side.start + random.below(side.len()));
                ends.sort_unstable();
                let from = [side.start, ends[0]][random.below(2)];
                let to = [side.end - 1, ends[1]][random.below(2)];
                let action = if round < 2 {
                    seed as usize % 2
                } else {
                    random.below(3)
                };
                if action == 0 {
                    let bounds = (Included(&keys[from][..]), Included(&keys[to][..]));
                    batch.delete_range(TREE, bounds).unwrap();
                }
                for key in &keys[from..=to] {
                    if action == 2 {
                        batch.put(TREE, key, b"again").unwrap();
                        model.tree(1).insert(key.clone(), b"again".to_vec());
                    } else {
                        let existed = model.tree(1).remove(key).is_some();
                        assert_eq!(batch.delete(TREE, key).unwrap(), existed && action == 1);
                    }
                }
            }
            batch.publish(Applied::default()).unwrap();
            if round % 3 == 1 {
                store.checkpoint().unwrap();
                drop(store);
                store = open(&disk).unwrap();
            }
            let read = store.snapshot().unwrap();
            for (key, is_lost) in keys.iter().zip(&is_lost) {
                let found = read.get(TREE, key).ok().map(|it| it.map(Vec::from));
                let expected = (!is_lost).then(|| model.trees[1].get(key).cloned());
                assert!(found == expected, "seed {seed}, round {round}");
            }
        }
        let mut batch = store.begin().unwrap();
        batch.upkeep().discard_lost(TREE, &keys[first]).unwrap();
        batch.publish(Applied::default()).unwrap();
        for key in &keys[first..sides[1].start] {
            model.tree(1).remove(key);
        }
        store.checkpoint().unwrap();
        drop(store);
        let store = assert_whole(&disk, &model);
        crate::checksums::vacuum(&store);
        compare_all(&*store.snapshot().unwrap(), &model).unwrap();
        check(&store);
    }
}
