//! A value that is written after damage was found does not depend on the damaged bytes: neither on
//! a delta base, nor on the checksum of the newest value segment, nor on an earlier log record.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use varve_engine::conformance::Random;
use varve_engine::db::{Db, Keys, Options};
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_types::RangeRequest;

use crate::hooked::HookedDisk;
use crate::{db_with, dir, until, value, wal_dir};

const ENGINES: [&str; 2] = ["btree", "btree:deltas=true"];
const DAY: Duration = Duration::from_secs(86_400);
/// Too long for a leaf, and too short for a delta.
const MARKER: [u8; 120] = [b'M'; 120];

fn options(engine: &str, scrub_interval: Duration) -> Options {
    Options {
        engine: engine.to_owned(),
        scrub_interval,
        ..crate::options()
    }
}

fn tree() -> PathBuf {
    dir().join("tree.btree")
}

fn object(number: u8) -> Vec<u8> {
    let mut random = Random::new(1);
    let common = (0..3000).map(|_| random.below(16) as u8);
    common.chain([number]).collect()
}

/// Stores the first object. Returns the offset of one of its bytes, or of its base.
fn put_first(db: &Db, disk: &SimDisk) -> u64 {
    db.put(b"marker", MARKER).unwrap();
    db.put([0], object(0)).unwrap();
    offset_of(db, disk, &MARKER) + 1000
}

/// Returns bytes that no compression shortens.
fn random_marker() -> Vec<u8> {
    let mut random = Random::new(2);
    (0..400).map(|_| random.below(256) as u8).collect()
}

/// Makes a checkpoint, and returns the offset of `wanted` in the store's file.
fn offset_of(db: &Db, disk: &SimDisk, wanted: &[u8]) -> u64 {
    db.checkpoint().unwrap();
    find(disk, wanted)
}

fn content(disk: &SimDisk) -> Vec<u8> {
    let file = disk.open(&tree(), OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

fn find(disk: &SimDisk, wanted: &[u8]) -> u64 {
    let bytes = content(disk);
    let offset = bytes.windows(wanted.len()).position(|it| it == wanted);
    offset.unwrap() as u64
}

fn put_later(db: &Db) {
    for number in 1..5 {
        db.put([number], object(number)).unwrap();
    }
}

fn assert_only_the_first_is_lost(disk: &SimDisk) {
    let db = crate::db_on(disk).unwrap();
    db.get([0]).unwrap_err();
    for number in 1..5 {
        assert_eq!(value(&db, &[number]), Some(object(number)));
    }
}

#[test]
fn values_written_after_a_scrub_or_a_check_has_found_damage_survive_a_restart() {
    for engine in ENGINES {
        for scrub_interval in [Duration::ZERO, Duration::from_millis(50)] {
            let disk = SimDisk::new();
            let db = db_with(&disk, options(engine, scrub_interval)).unwrap();
            disk.corrupt(&tree(), put_first(&db, &disk), 1).unwrap();
            if scrub_interval.is_zero() {
                db.check().unwrap_err();
            }
            until("found", || db.damage().places > 0);
            put_later(&db);
            db.close().unwrap();
            assert_only_the_first_is_lost(&disk);
        }
    }
}

#[test]
fn values_written_after_a_read_has_found_a_damaged_delta_survive_a_restart() {
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[1], Duration::ZERO)).unwrap();
    db.put([0], object(0)).unwrap();
    db.put([0], [&object(0)[..], &random_marker()].concat())
        .unwrap();
    disk.corrupt(
        &tree(),
        offset_of(&db, &disk, &random_marker()[100..200]),
        1,
    )
    .unwrap();
    for _ in 0..2 {
        db.get([0]).unwrap_err();
        assert_eq!(db.damage().places, 1);
    }
    put_later(&db);
    db.close().unwrap();
    assert_only_the_first_is_lost(&disk);
}

#[test]
fn values_written_after_a_read_has_found_a_damaged_record_survive_a_restart() {
    let reads: [fn(&Db) -> bool; 3] = [
        |db| db.get([0]).is_err(),
        |db| db.range(&RangeRequest::key(&[0])).is_err(),
        |db| db.iter(Keys::prefix([0]), 0).any(|it| it.is_err()),
    ];
    for fails in reads {
        let disk = SimDisk::new();
        let db = db_with(&disk, options(ENGINES[0], Duration::ZERO)).unwrap();
        db.put([0], MARKER).unwrap();
        let offset = offset_of(&db, &disk, &MARKER);
        disk.corrupt(&tree(), offset, 0x40).unwrap();
        assert!(fails(&db) && fails(&db));
        assert_eq!(db.damage().places, 1);
        put_later(&db);
        db.close().unwrap();
        assert_only_the_first_is_lost(&disk);
    }
}

#[test]
fn a_store_opens_although_its_newest_value_segment_is_damaged() {
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[0], Duration::ZERO)).unwrap();
    let offset = put_first(&db, &disk);
    db.close().unwrap();
    disk.corrupt(&tree(), offset, 1).unwrap();
    let db = crate::db_on(&disk).unwrap();
    put_later(&db);
    db.close().unwrap();
    assert_only_the_first_is_lost(&disk);
}

#[test]
fn a_damaged_page_of_the_free_map_is_replaced_without_a_later_write() {
    const BITMAP: u8 = 4;
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[0], Duration::from_millis(50))).unwrap();
    put_first(&db, &disk);
    let bytes = content(&disk);
    let pages = (0..).zip(bytes.chunks(4096));
    for (number, _) in pages.filter(|(_, page)| page[4..8] == [BITMAP, 0, 0, 0]) {
        disk.corrupt(&tree(), number * 4096 + 2000, 1).unwrap();
    }
    until("found", || db.damage().places > 0);
    until("replaced", || crate::db_on(&disk.crash_now(0)).is_ok());
    db.close().unwrap();
    let db = crate::db_on(&disk).unwrap();
    db.check().unwrap();
    assert_eq!(value(&db, &[0]), Some(object(0)));
}

#[test]
fn values_written_after_a_check_has_stopped_at_earlier_damage_survive_a_restart() {
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[0], Duration::ZERO)).unwrap();
    let large = random_marker().repeat(200);
    db.put(b"large", &large).unwrap();
    disk.corrupt(&tree(), offset_of(&db, &disk, &large[..1000]) + 9000, 1)
        .unwrap();
    db.check().unwrap_err();
    db.get(b"large").unwrap_err();
    disk.corrupt(&tree(), put_first(&db, &disk), 1).unwrap();
    db.check().unwrap_err();
    put_later(&db);
    db.get([0]).unwrap_err();
    db.close().unwrap();
    assert_only_the_first_is_lost(&disk);
}

#[test]
fn a_power_loss_keeps_the_finding_of_a_check_and_the_values_written_after_it() {
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[1], DAY)).unwrap();
    disk.corrupt(&tree(), put_first(&db, &disk), 1).unwrap();
    db.check().unwrap_err();
    put_later(&db);
    let recovered = || db_with(&disk.crash_now(0), options(ENGINES[1], DAY));
    until("a checkpoint beyond the damage", || recovered().is_ok());
    let db = recovered().unwrap();
    assert_eq!(value(&db, &[4]), Some(object(4)));
    // Without that knowledge, the scrub would first pause for a minute.
    until("found", || db.damage().places > 0);
}

#[test]
fn pops_return_each_entry_before_a_damaged_one() {
    let disk = SimDisk::new();
    let kv = crate::kv_on(&disk).unwrap();
    for number in 0..5 {
        kv.put([number], object(number)).unwrap();
    }
    kv.put([5], MARKER).unwrap();
    kv.checkpoint().unwrap();
    disk.corrupt(&tree(), find(&disk, &MARKER) + 100, 1)
        .unwrap();
    let transaction = kv.begin_write().unwrap();
    let mut table = transaction.open_table("").unwrap();
    for number in 0..5 {
        let entry = (vec![number], object(number));
        assert_eq!(table.pop_first().unwrap(), Some(entry));
    }
    table.pop_first().unwrap_err();
}

#[test]
fn a_large_transaction_fails_if_damage_was_found_while_it_was_open() {
    let disk = SimDisk::new();
    let kv = crate::kv_on(&disk).unwrap();
    kv.put(b"marker", MARKER).unwrap();
    kv.checkpoint().unwrap();
    let commit_around = |event: &dyn Fn()| {
        let transaction = kv.begin_write()?;
        let mut table = transaction.open_table("")?;
        table.put(b"small", object(0))?;
        event();
        table.put(b"large", vec![1; 5 << 20])?;
        transaction.commit()
    };
    let find_damage = || {
        disk.corrupt(&tree(), find(&disk, &MARKER) + 100, 1)
            .unwrap();
        kv.check().unwrap_err();
    };
    let error = commit_around(&find_damage).unwrap_err();
    assert!(error.to_string().contains("repeat it"), "{error}");
    assert_eq!(kv.get(b"small").unwrap(), None);
    commit_around(&|| ()).unwrap();
    let recovered = crate::kv_on(&disk.crash_now(0)).unwrap();
    assert_eq!(recovered.get(b"small").unwrap(), Some(object(0)));
}

#[test]
fn values_written_after_a_scrub_has_found_damage_in_the_log_survive_a_power_loss() {
    let disk = SimDisk::new();
    let db = db_with(&disk, options(ENGINES[0], Duration::from_millis(50))).unwrap();
    db.put([0], object(0)).unwrap();
    let log = wal_dir().join("0000000000000001.wal");
    disk.corrupt(&log, 4096 + 1000, 1).unwrap();
    until("found", || db.damage().places > 0);
    put_later(&db);
    let recovered = || crate::db_on(&disk.crash_now(0));
    until("a checkpoint beyond the damage", || recovered().is_ok());
    let recovered = recovered().unwrap();
    for number in 0..5 {
        assert_eq!(value(&recovered, &[number]), Some(object(number)));
    }
}

#[test]
fn a_replay_avoids_known_damage_that_the_page_cache_hides() {
    for engine in ENGINES {
        let disk = SimDisk::new();
        let db = db_with(&disk, options(engine, DAY)).unwrap();
        let offset = put_first(&db, &disk);
        drop(db);

        // Only the scrub reads from the device.
        let device = disk.crash_now(0);
        device.corrupt(&tree(), offset, 1).unwrap();
        let mut cached = HookedDisk::new(disk.clone(), "tree.btree");
        cached.device = Some(device);
        let cached: Arc<dyn Disk> = Arc::new(cached);
        let db = Db::open_on(&cached, dir(), options(engine, Duration::from_millis(50))).unwrap();
        until("found", || db.damage().places > 0);
        drop(db);

        // Without a scrub there is no checkpoint, so the next open replays these writes.
        let db = db_with(&disk, options(engine, Duration::ZERO)).unwrap();
        db.put([0], object(9)).unwrap();
        drop(db);
        let db = db_with(&disk, options(engine, DAY)).unwrap();
        db.close().unwrap();

        disk.corrupt(&tree(), offset, 1).unwrap();
        let db = crate::db_on(&disk).unwrap();
        db.check().unwrap_err();
        assert_eq!(value(&db, &[0]), Some(object(9)), "{engine}");
    }
}
