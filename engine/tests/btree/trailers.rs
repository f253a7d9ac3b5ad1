//! Trailers of value segments: a read verifies only the pages of its value.

use std::ops::Range;

use varve_engine::backend::{Applied, Backend, Batch, TreeId, VacuumExtent};
use varve_engine::btree::Btree;
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::damage::{bytes_of, is_damage};
use crate::{check, new_disk, open, path};

const TREE: TreeId = TreeId(1);
const VALUE_BYTES: usize = 1000;
/// Values in a full value segment.
const FULL: u32 = 65;
const CONTENT_BYTES: usize = FULL as usize * VALUE_BYTES;
const TRAILER_BYTES: usize = 64;
/// The values of the first value segment that touch its second page.
const IN_SECOND_PAGE: [u32; 5] = [4, 5, 6, 7, 8];

fn value(number: u32) -> Vec<u8> {
    format!("<{number:08}>").repeat(VALUE_BYTES / 10).into()
}

fn put(batch: &mut dyn Batch, numbers: Range<u32>) {
    for number in numbers {
        let key = number.to_be_bytes();
        batch.put(TREE, &key, &value(number)).unwrap();
    }
}

fn write(store: &Btree, change: impl FnOnce(&mut dyn Batch)) {
    let index = store.durable().index + 1;
    let mut batch = store.begin().unwrap();
    change(&mut *batch);
    batch.publish(Applied { term: 1, index }).unwrap();
    store.checkpoint().unwrap();
}

/// Returns a closed store with the values `0..count`.
fn build(count: u32) -> SimDisk {
    let disk = new_disk(false);
    write(&open(&disk).unwrap(), |batch| put(batch, 0..count));
    disk
}

fn offset_of(disk: &SimDisk, number: u32) -> usize {
    let value = value(number);
    let bytes = bytes_of(disk);
    let mut windows = bytes.windows(VALUE_BYTES);
    windows.position(|window| window == value).unwrap()
}

fn flip(disk: &SimDisk, offset: usize) {
    disk.corrupt(path(), offset as u64, 1).unwrap();
}

fn overwrite(disk: &SimDisk, offset: usize, bytes: &[u8]) {
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    file.write_at(bytes, offset as u64).unwrap();
}

/// Returns the values whose read reports damage. All others must be right.
fn unreadable(store: &Btree, numbers: Range<u32>) -> Vec<u32> {
    let snapshot = store.snapshot().unwrap();
    let fails = |number: &u32| match snapshot.get(TREE, &number.to_be_bytes()) {
        Ok(found) => {
            assert!(found.unwrap() == value(*number), "value {number} is wrong");
            false
        }
        Err(error) => {
            assert!(is_damage(&error), "{error}");
            true
        }
    };
    numbers.filter(fails).collect()
}

/// Damages the second page of the first value segment, and opens the store.
fn open_damaged(disk: &SimDisk) -> Btree {
    flip(disk, offset_of(disk, 6));
    open(disk).unwrap()
}

fn assert_has_trailer(disk: &SimDisk) {
    let store = open_damaged(&disk.crash_now(0));
    assert_eq!(unreadable(&store, 0..FULL), IN_SECOND_PAGE);
}

#[test]
fn a_read_verifies_only_the_pages_of_its_value() {
    let disk = build(200);
    let start = offset_of(&disk, 0);
    for page in (0..16).filter(|page| *page != 1) {
        flip(&disk, start + page * PAGE_BYTES);
    }
    let store = open(&disk).unwrap();
    assert_eq!(unreadable(&store, 5..8), []);
    assert_eq!(store.damage().places, 0);
    // Values 4 and 8 are unreadable, because they extend from the one intact page into a damaged
    // one.
    assert_eq!(unreadable(&store, 4..9), [4, 8]);
}

#[test]
fn corruption_in_one_page_of_a_segment_leaves_its_other_pages_readable() {
    let disk = build(200);
    let start = offset_of(&disk, 0);
    for page in 0..16 {
        let disk = disk.crash_now(0);
        flip(&disk, start + page * PAGE_BYTES + 77);
        let store = open(&disk).unwrap();
        let first = (page * PAGE_BYTES / VALUE_BYTES) as u32;
        let end = ((page + 1) * PAGE_BYTES).div_ceil(VALUE_BYTES) as u32;
        let expected: Vec<_> = (first..end.min(FULL)).collect();
        assert_eq!(unreadable(&store, 0..200), expected);
        assert_eq!(store.damage().places, 1);
        store.check().unwrap_err();
    }
}

#[test]
fn corruption_in_a_segment_trailer_leaves_all_values_readable() {
    let disk = build(200);
    let trailer = offset_of(&disk, 0) + CONTENT_BYTES;
    for at in (0..TRAILER_BYTES).step_by(3) {
        let disk = disk.crash_now(0);
        flip(&disk, trailer + at);
        let store = open(&disk).unwrap();
        assert_eq!(unreadable(&store, 0..200), []);
        check(&store);
        assert!(store.scrub_step(u64::MAX).damage.is_empty());
        assert_eq!(store.damage().places, 0);
    }
}

#[test]
fn reads_from_a_stale_value_segment_fail_even_though_its_trailer_matches_its_content() {
    let disk = build(200);
    let start = offset_of(&disk, 0);
    // The disk has lost the write of a value segment, and shows an earlier one of the same length.
    let other = offset_of(&disk, FULL);
    let stale = &bytes_of(&disk)[other..][..CONTENT_BYTES + TRAILER_BYTES];
    overwrite(&disk, start, stale);
    let failed = unreadable(&open(&disk).unwrap(), 0..200);
    assert_eq!(failed, Vec::from_iter(0..FULL));
}

#[test]
fn a_segment_without_a_trailer_is_verified_as_a_whole() {
    let disk = build(200);
    let trailer = offset_of(&disk, 0) + CONTENT_BYTES;
    overwrite(&disk, trailer, &[0; TRAILER_BYTES]);
    assert_eq!(unreadable(&open(&disk).unwrap(), 0..200), []);
    let failed = unreadable(&open_damaged(&disk), 0..200);
    assert_eq!(failed, Vec::from_iter(0..FULL));
}

#[test]
fn a_value_segment_omits_its_trailer_if_that_makes_room_for_another_value() {
    let disk = new_disk(false);
    let long = |key| vec![key; 16_383];
    write(&open(&disk).unwrap(), |batch| {
        (0..9).for_each(|key| batch.put(TREE, &[key], &long(key)).unwrap());
    });
    let store = open(&disk).unwrap();
    let snapshot = store.snapshot().unwrap();
    assert!((0..9).all(|key| snapshot.get(TREE, &[key]).unwrap().unwrap() == long(key)));
    let four: Vec<_> = (4..8).flat_map(long).collect();
    let bytes = bytes_of(&disk);
    assert!(bytes.chunks(1 << 16).any(|it| it.starts_with(&four)));
    check(&store);
}

#[test]
fn reads_verify_whole_value_segments_when_many_writes_are_expected() {
    // The threshold is more than 4 expected writes per value segment, and the store has 4 segments.
    for (writes, places) in [(16, 0), (17, 1)] {
        let store = open_damaged(&build(200));
        store.expect_writes(writes);
        assert_eq!(unreadable(&store, 30..31), []);
        assert_eq!(store.damage().places, places);
        assert_eq!(unreadable(&store, 0..200), IN_SECOND_PAGE);
    }
}

#[test]
fn a_trailer_covers_values_written_in_many_batches_and_across_a_reopen() {
    let disk = build(20);
    let store = open(&disk).unwrap();
    // The value of the last batch does not fit into the first segment, so that batch adds only the
    // checksum trailer to it.
    for number in 20..=FULL {
        write(&store, |batch| put(batch, number..number + 1));
    }
    assert_has_trailer(&disk);
}

#[test]
fn a_dropped_batch_does_not_affect_the_checksums_in_a_segment_trailer() {
    let disk = build(20);
    let store = open(&disk).unwrap();
    for numbers in [20..60, 60..100] {
        put(&mut *store.begin().unwrap(), 1000..1100);
        write(&store, |batch| put(batch, numbers));
    }
    assert_has_trailer(&disk);
}

#[test]
fn values_may_overwrite_the_trailer_of_a_dropped_batch() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    write(&store, |batch| put(batch, 0..60));
    let mut batch = store.begin().unwrap();
    batch.put(TREE, b"long", &[1; 16_000]).unwrap();
    drop(batch);
    write(&store, |batch| put(batch, 60..100));
    assert_has_trailer(&disk);
}

#[test]
fn the_intact_pages_of_a_segment_stay_readable_after_the_scrub_has_marked_it_corrupt() {
    let store = open_damaged(&build(200));
    assert_eq!(unreadable(&store, 0..200), IN_SECOND_PAGE);
    assert_eq!(store.scrub_step(u64::MAX).damage.len(), 1);
    assert_eq!(unreadable(&store, 0..200), IN_SECOND_PAGE);
}

#[test]
fn a_garbage_collection_moves_only_the_intact_values_of_a_damaged_segment() {
    let disk = build(1000);
    let start = offset_of(&disk, 0);
    let store = open(&disk).unwrap();
    // The page is corrupted after a read has already verified it.
    assert_eq!(unreadable(&store, 0..10), []);
    flip(&disk, offset_of(&disk, 6));
    write(&store, |batch| {
        for number in (10..1000_u32).filter(|number| number % FULL >= 10) {
            batch.delete(TREE, &number.to_be_bytes()).unwrap();
        }
    });
    store.start_vacuum(VacuumExtent::All);
    while store.vacuums() {
        write(&store, |batch| drop(batch.vacuum_step()));
    }
    flip(&disk, start);
    assert_eq!(unreadable(&open(&disk).unwrap(), 0..10), IN_SECOND_PAGE);
}
