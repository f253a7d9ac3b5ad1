//! The checksums of entries: no read returns a changed byte, and a damaged value costs only itself.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{ControlFlow, Range};

use varve_engine::backend::{
    Applied, Backend, Batch, Bounds, Direction, Keep, Read, Result, Scrub, Space, TreeId,
    VacuumExtent,
};
use varve_engine::btree::Btree;
use varve_engine::btree::page::{MAX_KEY_BYTES, PAGE_BYTES};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::damage::{bytes_of, is_damage};
use crate::{check, new_disk, open, path};

const TREE: TreeId = TreeId(1);
const HISTORY: TreeId = TreeId(3);
/// A value in its leaf, behind a position alone, in a segment with a beginning, and in a run.
const LENGTHS: [usize; 4] = [40, 200, 2000, 20_000];
const COUNT: u32 = 100;
const VICTIM: u32 = 7;
const ALL_KEYS: Bounds<'_> = (Unbounded, Unbounded);

fn key(number: u32) -> Vec<u8> {
    format!("{number:04}/key").into()
}

/// Returns a value in which each piece of 10 bytes is unique.
fn value(number: u32, length: usize) -> Vec<u8> {
    let pieces = (0..length / 10).map(|piece| format!("<{number:04}{piece:04}>"));
    pieces.collect::<String>().into()
}

fn publish(store: &Btree, change: impl FnOnce(&mut dyn Batch)) {
    let mut batch = store.begin().unwrap();
    change(&mut *batch);
    batch.publish(Applied::default()).unwrap();
}

fn put(batch: &mut dyn Batch, numbers: Range<u32>, length: usize) {
    for number in numbers {
        batch
            .put(TREE, &key(number), &value(number, length))
            .unwrap();
    }
}

/// Returns a store whose values are in no checkpoint yet.
fn build(length: usize) -> (SimDisk, Btree) {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    publish(&store, |batch| put(batch, 0..COUNT, length));
    (disk, store)
}

fn offset_of(disk: &SimDisk, bytes: &[u8]) -> usize {
    let file = bytes_of(disk);
    file.windows(bytes.len())
        .position(|it| it == bytes)
        .unwrap()
}

/// Flips a bit in each copy of `bytes`.
fn flip(disk: &SimDisk, bytes: &[u8]) {
    let file = bytes_of(disk);
    let windows = file.windows(bytes.len()).enumerate();
    for (offset, _) in windows.filter(|(_, it)| *it == bytes) {
        disk.corrupt(path(), offset as u64 + 1, 1).unwrap();
    }
}

fn damage_end_of_victim(disk: &SimDisk, length: usize) {
    flip(disk, &value(VICTIM, length)[length - 10..]);
}

fn overwrite(disk: &SimDisk, offset: usize, bytes: &[u8]) {
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    file.write_at(bytes, offset as u64).unwrap();
}

fn fails<T>(result: Result<T>) -> bool {
    result.is_err_and(|error| is_damage(&error))
}

/// Returns the values whose get reports damage. All others must be right.
fn unreadable(read: &dyn Read, numbers: Range<u32>, length: usize) -> Vec<u32> {
    let is_lost = |number: &u32| {
        let found = read.get(TREE, &key(*number));
        let is_right = |it: &Option<_>| it.as_deref() == Some(&value(*number, length)[..]);
        assert!(found.as_ref().map_or_else(is_damage, is_right), "{number}");
        found.is_err()
    };
    numbers.filter(is_lost).collect()
}

fn scan(read: &dyn Read) -> Result<()> {
    read.scan(TREE, ALL_KEYS, Direction::Forward, &mut |_, _| {
        ControlFlow::Continue(())
    })
}

fn peek_scan(read: &dyn Read) -> Result<()> {
    read.peek_scan(TREE, ALL_KEYS, Direction::Backward, &mut |_, _| {
        ControlFlow::Continue(())
    })
}

pub(crate) fn vacuum(store: &Btree) {
    store.start_vacuum(VacuumExtent::All);
    while store.vacuums() {
        publish(store, |batch| _ = batch.vacuum_step().unwrap());
        store.checkpoint().unwrap();
    }
}

#[test]
fn a_value_that_changes_after_its_first_read_fails_alone() {
    for (length, is_durable) in LENGTHS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (disk, store) = build(length);
        if is_durable {
            store.checkpoint().unwrap();
        }
        let snapshot = store.snapshot().unwrap();
        assert_eq!(unreadable(&*snapshot, 0..COUNT, length), []);
        damage_end_of_victim(&disk, length);
        let batch = store.begin().unwrap();
        for read in [&*snapshot as &dyn Read, &*batch] {
            assert_eq!(unreadable(read, 0..COUNT, length), [VICTIM], "{length}");
            assert!(fails(scan(read)));
            // A peek does not touch the rest of a value whose beginning is in the leaf.
            assert_eq!(fails(read.peek(TREE, &key(VICTIM))), length < 1024);
            assert_eq!(fails(peek_scan(read)), length < 1024);
        }
        assert_eq!(store.damage().places, 1);
    }
}

#[test]
fn a_changed_beginning_fails_each_kind_of_read() {
    for length in [2000, 20_000] {
        let disk = new_disk(false);
        let store = open(&disk).unwrap();
        publish(&store, |batch| put(batch, 0..10, length));
        let file = bytes_of(&disk);
        let leaf = file.chunks(PAGE_BYTES).position(|it| it[4] == 1).unwrap() * PAGE_BYTES;
        let beginning = &value(VICTIM, length)[..64];
        let at = file[leaf..].windows(64).position(|it| it == beginning);
        disk.corrupt(path(), (leaf + at.unwrap()) as u64, 1)
            .unwrap();
        let snapshot = store.snapshot().unwrap();
        assert_eq!(unreadable(&*snapshot, 0..10, length), [VICTIM]);
        assert!(fails(snapshot.peek(TREE, &key(VICTIM))));
        assert!(fails(peek_scan(&*snapshot)));
    }
}

/// Keys, positions, lengths and flags may change too.
#[test]
fn no_flipped_bit_in_the_slots_or_cells_of_a_verified_leaf_gives_a_wrong_entry() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    let length = |number: u32| LENGTHS[number as usize % 4];
    publish(&store, |batch| {
        (0..8).for_each(|it| put(batch, it..it + 1, length(it)))
    });
    let file = bytes_of(&disk);
    let leaf = file.chunks(PAGE_BYTES).position(|it| it[4] == 1).unwrap() * PAGE_BYTES;
    let heap = usize::from(u16::from_le_bytes([file[leaf + 8], file[leaf + 9]]));
    let snapshot = store.snapshot().unwrap();
    let slots = leaf + 32..leaf + 32 + 8 * 8;
    let bytes = slots.chain(leaf + heap..leaf + PAGE_BYTES);
    for bit in bytes.flat_map(|byte| 8 * byte..8 * byte + 8) {
        let toggle = || {
            disk.corrupt(path(), bit as u64 / 8, 1 << (bit % 8))
                .unwrap()
        };
        toggle();
        let mut number = 0;
        let scanned = snapshot.scan(TREE, ALL_KEYS, Direction::Forward, &mut |found, bytes| {
            assert!(found == key(number) && bytes == value(number, length(number)));
            number += 1;
            ControlFlow::Continue(())
        });
        assert!(number == 8 || fails(scanned), "bit {bit}");
        toggle();
    }
}

#[test]
fn a_zeroed_page_of_values_costs_only_the_values_in_it() {
    let (disk, store) = build(1000);
    store.checkpoint().unwrap();
    drop(store);
    let second_page = offset_of(&disk, &value(0, 1000)) + PAGE_BYTES;
    overwrite(&disk, second_page, &[0; PAGE_BYTES]);
    let store = open(&disk).unwrap();
    let lost = || unreadable(&*store.snapshot().unwrap(), 0..COUNT, 1000);
    assert_eq!(lost(), [4, 5, 6, 7, 8]);
    assert_eq!(store.scrub_step(&mut Vec::new(), u64::MAX).damage.len(), 1);
    assert!(fails(store.check()));
    assert_eq!(lost(), [4, 5, 6, 7, 8]);
}

#[test]
fn a_lost_write_does_not_bring_back_an_older_value_of_the_same_key() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    let set = |number| {
        publish(&store, |it| {
            it.put(TREE, b"key", &value(number, 200)).unwrap()
        })
    };
    set(1);
    let older = bytes_of(&disk)[offset_of(&disk, &value(1, 200))..][..256].to_vec();
    set(2);
    overwrite(&disk, offset_of(&disk, &value(2, 200)), &older);
    assert!(fails(store.snapshot().unwrap().get(TREE, b"key")));
}

#[test]
fn a_damaged_value_moves_into_the_history_and_stays_damaged() {
    // With the long key, the history's cell has no room for the head and the beginning.
    for kept in [vec![1; 12], vec![1; MAX_KEY_BYTES]] {
        for length in LENGTHS {
            let (disk, store) = build(length);
            damage_end_of_victim(&disk, length);
            let keep = Keep {
                tree: HISTORY,
                key: &kept,
                head: &[b'h'; 30],
            };
            publish(&store, |it| {
                it.put_and_keep(TREE, &key(VICTIM), b"new", keep).unwrap()
            });
            store.checkpoint().unwrap();
            drop(store);
            let store = open(&disk).unwrap();
            let snapshot = store.snapshot().unwrap();
            assert_eq!(*snapshot.get(TREE, &key(VICTIM)).unwrap().unwrap(), *b"new");
            let peek = snapshot.peek(HISTORY, &kept).unwrap().unwrap();
            assert!(peek.bytes.starts_with(keep.head) && peek.length == 30 + length);
            assert!(fails(snapshot.get(HISTORY, &kept)), "{length}");
        }
    }
}

#[test]
fn a_vacuum_moves_a_damaged_value_and_the_scrub_reports_it_until_it_is_deleted() {
    for length in &LENGTHS[1..] {
        let disk = new_disk(false);
        let store = open(&disk).unwrap();
        let padding = (4 << 20) / *length as u32;
        publish(&store, |batch| put(batch, COUNT..COUNT + padding, *length));
        publish(&store, |batch| put(batch, 0..COUNT, *length));
        store.checkpoint().unwrap();
        let start = &value(VICTIM, *length)[..100];
        let old_offset = offset_of(&disk, start);
        damage_end_of_victim(&disk, *length);
        publish(&store, |batch| {
            (COUNT..COUNT + padding).for_each(|it| assert!(batch.delete(TREE, &key(it)).unwrap()));
        });
        vacuum(&store);
        assert!(offset_of(&disk, start) < old_offset);
        assert!(store.damage().places > 0);
        drop(store);

        let store = open(&disk).unwrap();
        assert_eq!(store.scrub_step(&mut Vec::new(), u64::MAX).damage.len(), 1);
        assert_eq!(
            unreadable(&*store.snapshot().unwrap(), 0..COUNT, *length),
            [VICTIM]
        );
        publish(&store, |batch| {
            assert!(batch.delete(TREE, &key(VICTIM)).unwrap())
        });
        vacuum(&store);
        assert!(
            store
                .scrub_step(&mut Vec::new(), u64::MAX)
                .damage
                .is_empty()
        );
        check(&store);
    }
}

#[test]
fn values_that_follow_a_damaged_one_in_its_segment_are_readable_after_a_restart() {
    let (disk, store) = build(200);
    damage_end_of_victim(&disk, 200);
    publish(&store, |batch| put(batch, COUNT..2 * COUNT, 200));
    store.checkpoint().unwrap();
    drop(store);
    let snapshot = open(&disk).unwrap().snapshot().unwrap();
    assert_eq!(unreadable(&*snapshot, 0..2 * COUNT, 200), [VICTIM]);
}

const CHANGED_KEY: &[u8] = b"0007/marked key";

/// Returns a store in whose file [`CHANGED_KEY`] has changed after its first read.
fn with_changed_key() -> Btree {
    let (disk, store) = build(LENGTHS[1]);
    publish(&store, |batch| {
        batch.put(TREE, CHANGED_KEY, b"value").unwrap()
    });
    store.checkpoint().unwrap();
    let read = store.snapshot().unwrap();
    assert!(read.get(TREE, CHANGED_KEY).unwrap().is_some());
    flip(&disk, b"marked key");
    store
}

#[test]
fn a_key_that_changes_after_its_first_read_is_not_reported_as_absent() {
    let store = with_changed_key();
    assert!(fails(store.snapshot().unwrap().get(TREE, CHANGED_KEY)));
}

#[test]
fn a_batch_does_not_take_a_changed_key_for_absent() {
    let store = with_changed_key();
    assert!(fails(store.begin().unwrap().get(TREE, CHANGED_KEY)));
}

#[test]
fn no_scan_or_count_misses_a_key_that_has_changed_to_lie_beside_its_range() {
    let range = (Included(&b"0007/m"[..]), Excluded(&b"0007/n"[..]));
    let keys = ["0007/ma first", "0007/mb second", "0007/mc third"];
    let changes = [("ma first", b"l"), ("mc third", b"n")];
    let directions = [Direction::Forward, Direction::Backward];
    for (length, (old, new)) in LENGTHS.iter().flat_map(|it| changes.map(|to| (*it, to))) {
        let changed = || {
            let (disk, store) = build(length);
            publish(&store, |batch| {
                for key in keys {
                    batch.put(TREE, key.as_bytes(), &value(0, length)).unwrap();
                }
            });
            store.checkpoint().unwrap();
            let read = store.snapshot().unwrap();
            assert_eq!(read.sums(TREE, range).unwrap().entries, 3);
            overwrite(&disk, offset_of(&disk, old.as_bytes()), new);
            read
        };
        for direction in directions {
            let visit = &mut |_: &[u8], _: &[u8]| ControlFlow::Continue(());
            let scanned = changed().scan(TREE, range, direction, visit);
            assert!(fails(scanned), "{length}, {old}, {direction:?}");
        }
        assert!(fails(changed().sums(TREE, range)), "{length}, {old}");
    }
}

#[test]
fn no_changed_head_of_a_slot_moves_the_end_of_a_scan() {
    let (disk, store) = build(LENGTHS[0]);
    store.checkpoint().unwrap();
    let start = b"0010";
    let end = b"0020";
    let bytes = bytes_of(&disk);
    let leaf = offset_of(&disk, &value(15, LENGTHS[0])) / PAGE_BYTES * PAGE_BYTES;
    drop(store);
    // The slots follow the page's header.
    for (offset, byte) in bytes.iter().enumerate().skip(leaf + 32).take(200) {
        let disk = disk.crash_now(0);
        let store = open(&disk).unwrap();
        let read = store.snapshot().unwrap();
        scan(&*read).unwrap();
        overwrite(&disk, offset, &[byte ^ 2]);
        let mut keys = Vec::new();
        let bounds = (Included(&start[..]), Excluded(&end[..]));
        let scanned = read.scan(TREE, bounds, Direction::Forward, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        });
        let is_right = keys == Vec::from_iter((10..20).map(key));
        assert!(is_right || fails(scanned), "offset {}", offset - leaf);
    }
}

#[test]
fn no_scan_is_short_after_the_count_of_a_leaf_or_a_branch_has_changed() {
    const KIND: usize = 4;
    const SLOTS: usize = 6;
    for kind in [1, 2] {
        let (disk, store) = build(LENGTHS[0]);
        publish(&store, |batch| put(batch, COUNT..1000, LENGTHS[0]));
        store.checkpoint().unwrap();
        let read = store.snapshot().unwrap();
        scan(&*read).unwrap();
        for (number, page) in bytes_of(&disk).chunks(PAGE_BYTES).enumerate().skip(2) {
            if page[KIND] == kind && page[SLOTS] > 1 {
                overwrite(&disk, number * PAGE_BYTES + SLOTS, &[page[SLOTS] - 1]);
            }
        }
        assert!(fails(scan(&*read)), "kind {kind}");
    }
}
