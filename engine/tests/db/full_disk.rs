//! A store whose log shares a small disk with it: the store keeps working, recovers, and can free
//! space.

use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::conformance::Random;
use varve_engine::db::{DbError, Kv, Options, Pending, WriteBatch};
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, SimDisk};

use crate::{db_on, kv_on};

fn puts(numbers: impl IntoIterator<Item = usize>, key_bytes: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for number in numbers {
        let mut key = format!("key/{number:08}").into_bytes();
        key.resize(key_bytes, b'x');
        batch.put(&key, [1; 500]).unwrap();
    }
    batch
}

/// Returns a fault that lets the store's file grow only `growths` times.
fn full_from(growths: u64) -> Fault {
    Fault {
        on: FaultOn::Allocate,
        after: growths,
        forever: true,
        path_contains: "tree".to_owned(),
        errno: libc::ENOSPC,
    }
}

#[test]
fn replay_collects_garbage_and_checkpoints_between_batches_on_a_full_disk() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    kv.write(&puts(0..4000, 12)).unwrap();
    kv.checkpoint().unwrap();
    let mut random = Random::new(1);
    for _ in 0..60 {
        let numbers = (0..100).map(|_| random.below(4000));
        kv.write(&puts(numbers, 12)).unwrap();
    }
    drop(kv);
    // The log has 3 MB of values, and the store has room for less than 2.
    let disk = disk.crash_now(0);
    let file_bytes = kv_on(&disk.crash_now(1)).unwrap().stats().file_bytes;
    disk.inject(full_from(1));
    let kv = kv_on(&disk).unwrap();
    assert!(kv.stats().file_bytes < file_bytes);
    assert_eq!(kv.check().unwrap().entries, 4000);
}

/// Returns whether a write completes within `seconds`.
fn ends<T>(pending: &Pending<T>, seconds: u64) -> bool {
    let due = Instant::now() + Duration::from_secs(seconds);
    while !pending.is_done() && Instant::now() < due {
        std::thread::sleep(Duration::from_millis(1));
    }
    pending.is_done()
}

#[test]
#[ignore = "slow"]
fn a_deletion_is_not_blocked_by_a_put_that_waits_for_disk_space() {
    for (key_bytes, count) in [(12, 20), (60, 20), (1900, 20), (60, 700)] {
        let disk = SimDisk::new();
        disk.set_capacity(Some(16 << 20));
        let db = db_on(&disk).unwrap();
        let batch = |first| puts(first..first + count, key_bytes);
        let write = |batch: WriteBatch| {
            let pending = db.submit(&batch).unwrap();
            assert!(ends(&pending, 60), "{key_bytes}, {count}: {:?}", db.stats());
            pending.wait().unwrap()
        };
        // Submits puts until one waits for a second, which normally means that the disk is full. If
        // the machine was only slow, the test continues with a disk that is less full.
        let mut puts = (0..)
            .step_by(count)
            .map(|first| db.submit(&batch(first)).unwrap());
        let waiting = puts.find(|pending| !ends(pending, 1)).unwrap();
        let mut deletion = WriteBatch::new();
        deletion.delete_range(..).unwrap();
        let revision = write(deletion).revision;
        waiting.wait().unwrap();
        db.compact(revision).unwrap();
        for first in (0..1400).step_by(count) {
            write(batch(first));
        }
        db.check().unwrap();
    }
}

#[test]
fn a_vacuum_and_a_close_do_not_hang_on_a_full_disk() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    db.write(&puts(0..6000, 12)).unwrap();
    disk.inject(full_from(0));
    // The disk has no space for the history of these keys.
    db.delete_range(..).unwrap();
    assert!(db.vacuum().unwrap_err().is_no_space());
    db.close().unwrap();
}

#[test]
fn a_vacuum_right_after_a_compaction_reclaims_the_space_of_the_compacted_history() {
    let db = db_on(&SimDisk::new()).unwrap();
    db.write(&puts(0..7000, 12)).unwrap();
    db.write(&puts(0..7000, 12)).unwrap();
    db.delete_range(..).unwrap();
    db.compact(db.put(b"last", b"").unwrap()).unwrap();
    db.vacuum().unwrap();
    assert!(db.stats().file_bytes < 2 << 20, "{:?}", db.stats());
}

#[test]
fn behind_a_batch_that_never_finds_space_a_load_fails_and_a_backup_succeeds() {
    let fills: [fn(&SimDisk); 2] = [
        |disk| disk.inject(full_from(0)),
        |disk| disk.set_capacity(Some(disk.used_bytes())),
    ];
    for fill in fills {
        let disk = SimDisk::new();
        let kv = kv_on(&disk).unwrap();
        kv.put(b"before", b"").unwrap();
        fill(&disk);
        let pending = kv.submit(&puts(0..6000, 12)).unwrap();
        let error = kv.load_sorted([("later", "")]).unwrap_err();
        assert!(error.is_no_space(), "{error}");
        let dir = tempfile::tempdir().unwrap();
        kv.backup(dir.path().join("backup")).unwrap();
        assert!(!pending.is_done());
        assert_eq!(kv.iter().unwrap().count(), 1);
    }
}

#[test]
fn deletions_go_on_if_the_disk_fills_after_a_vacuum_on_a_roomy_or_a_full_disk() {
    // Several writes make the log longer than what a vacuum keeps. Long keys share their prefix in the store.
    for (keys, key_bytes, value_bytes, writes, is_full) in [
        (20_000, 12, 10, 1, false),
        (20_000, 12, 150, 1, false),
        (95_000, 12, 10, 6, false),
        (40_000, 64, 8, 6, false),
        (15_000, 200, 0, 6, false),
        (20_000, 12, 10, 4, true),
        (20_000, 12, 150, 4, true),
    ] {
        let disk = SimDisk::new();
        let kv = with_usual_log(&disk);
        let (mut batch, mut deletions) = (WriteBatch::new(), WriteBatch::new());
        let value = vec![1; value_bytes];
        for number in 0..keys {
            let key = format!("{number:0key_bytes$}");
            batch.put(key.as_bytes(), &value).unwrap();
            deletions.delete(key.as_bytes()).unwrap();
        }
        for _ in 0..writes {
            kv.write(&batch).unwrap();
        }
        disk.set_capacity(is_full.then(|| disk.used_bytes()));
        kv.vacuum().unwrap();
        disk.set_capacity(Some(disk.used_bytes()));
        let has_ended = ends(&kv.submit(&deletions).unwrap(), 60);
        assert!(has_ended, "{keys} keys of {key_bytes} bytes");
    }
}

#[test]
fn single_deletions_go_on_if_the_disk_fills_after_a_close_has_shrunk_the_log() {
    let disk = SimDisk::new();
    let kv = with_usual_log(&disk);
    kv.write(&puts(0..6000, 12)).unwrap();
    kv.close().unwrap();
    let kv = with_usual_log(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    (0..300).for_each(|number| delete(&kv, [number]));
}

fn with_usual_log(disk: &SimDisk) -> Kv {
    let options = Options {
        wal: Options::default().wal,
        ..crate::options()
    };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Kv::open_on(&disk, crate::dir(), options).unwrap()
}

/// Deletes keys in one batch. Panics if that does not end.
fn delete(kv: &Kv, numbers: impl IntoIterator<Item = usize>) {
    let mut batch = WriteBatch::new();
    for number in numbers {
        batch.delete(format!("key/{number:08}").as_bytes()).unwrap();
    }
    assert!(ends(&kv.submit(&batch).unwrap(), 60));
}

#[test]
fn a_vacuum_does_not_wait_for_a_transaction_that_waits_for_space() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    kv.put(b"before", b"").unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let pending = kv.submit(&puts(0..6000, 12)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| drop(kv.begin_write().unwrap()));
        std::thread::sleep(Duration::from_millis(50));
        let vacuum = scope.spawn(|| kv.vacuum());
        let due = Instant::now() + Duration::from_secs(60);
        while !vacuum.is_finished() && Instant::now() < due {
            std::thread::sleep(Duration::from_millis(1));
        }
        let has_ended = vacuum.is_finished();
        disk.set_capacity(None);
        assert!(has_ended);
    });
    pending.wait().unwrap();
}

/// Returns a map with `keys` short entries and a short log, on a disk without any free space.
fn on_full_disk(disk: &SimDisk, keys: usize) -> Kv {
    let kv = with_usual_log(disk);
    let entries = (0..keys).map(|number| (format!("key/{number:08}"), [1; 40]));
    kv.load_sorted(entries).unwrap();
    kv.checkpoint().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    kv
}

/// Submits `batch`, and then deletes the key 1. Checks that only `batch` fails, also after a crash.
fn assert_makes_way(batch: &WriteBatch) {
    let disk = SimDisk::new();
    let kv = on_full_disk(&disk, 100_000);
    let pending = kv.submit(batch).unwrap();
    delete(&kv, [1]);
    let error = pending.wait().unwrap_err();
    assert!(error.is_no_space(), "{error}");
    let recovered = with_usual_log(&disk.crash_now(0));
    for kv in [&kv, &recovered] {
        assert_eq!(kv.check().unwrap().entries, 99_999);
        assert_eq!(kv.get("key/00000000").unwrap().unwrap(), [1; 40]);
    }
    delete(&kv, 0..500);
}

fn scattered_deletions(count: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for number in (0..100_000).step_by(100_000 / count) {
        batch.delete(format!("key/{number:08}")).unwrap();
    }
    batch
}

#[test]
#[ignore = "slow"]
fn deletions_that_exceed_the_reserve_fail_and_let_fewer_pass() {
    assert_makes_way(&scattered_deletions(1000));
}

#[test]
#[ignore = "slow"]
fn deletions_that_exceed_the_log_fail_and_let_fewer_pass() {
    assert_makes_way(&scattered_deletions(20_000));
}

#[test]
#[ignore = "slow"]
fn puts_that_exceed_the_reserve_make_way_for_a_deletion() {
    let mut batch = WriteBatch::new();
    for number in (0..100_000).step_by(100) {
        batch.put(format!("key/{number:08}"), "new").unwrap();
    }
    assert_makes_way(&batch);
}

#[test]
#[ignore = "slow"]
fn puts_that_exceed_the_log_make_way_for_a_deletion() {
    assert_makes_way(&puts(0..2000, 12));
}

#[test]
fn deletions_that_exceed_the_reserve_succeed_if_space_returns_soon() {
    let disk = SimDisk::new();
    let kv = on_full_disk(&disk, 100_000);
    let pending = kv.submit(&scattered_deletions(1000)).unwrap();
    assert!(!ends(&pending, 1));
    disk.set_capacity(None);
    pending.wait().unwrap();
}

#[test]
fn a_vacuum_stops_before_its_rewrites_take_the_room_of_deletions() {
    let disk = SimDisk::new();
    let kv = with_usual_log(&disk);
    let entries = (0..2000).map(|number| (format!("key/{number:08}"), [1; 1000]));
    kv.load_sorted(entries).unwrap();
    delete(&kv, (0..2000).step_by(8));
    disk.set_room_to_rewrite(false);
    assert!(kv.vacuum().unwrap_err().is_no_space());
    delete(&kv, [1]);
    disk.set_room_to_rewrite(true);
    kv.vacuum().unwrap();
    assert_eq!(kv.check().unwrap().entries, 1749);
}

/// Overwrites a tenth of the keys of [`with_garbage`] in one transaction, which is too large for the log.
fn overwrite_tenth(kv: &Kv, tenth: usize) -> Result<(), DbError> {
    let transaction = kv.begin_write()?;
    let mut table = transaction.open_table("")?;
    for number in (tenth..45_000).step_by(10) {
        table.put(format!("key/{number:08}"), [2; 1000])?;
    }
    transaction.commit()
}

/// Returns a disk with 45 MB of values, and just enough garbage for the next write to start a collection.
fn with_garbage() -> SimDisk {
    let disk = SimDisk::new();
    let kv = with_usual_log(&disk);
    let entries = (0..45_000).map(|number| (format!("key/{number:08}"), [1; 1000]));
    kv.load_sorted(entries).unwrap();
    let transaction = kv.begin_write().unwrap();
    let mut table = transaction.open_table("").unwrap();
    for number in (0..45_000).filter(|number| number % 10 < 4) {
        table.put(format!("key/{number:08}"), [2; 1000]).unwrap();
    }
    drop(table);
    transaction.commit().unwrap();
    disk.crash_now(0)
}

#[test]
#[ignore = "slow"]
fn a_large_transaction_does_not_fail_for_the_room_of_a_garbage_collection() {
    let disk = with_garbage();
    let mut failures = Vec::new();
    for free_mb in (12..=36).step_by(2) {
        let disk = disk.crash_now(0);
        let kv = with_usual_log(&disk);
        disk.set_capacity(Some(disk.used_bytes() + free_mb * 1_000_000));
        // The second transaction follows the collection that the first one has made due.
        let count = if free_mb < 20 { 1 } else { 2 };
        for tenth in 0..count {
            if overwrite_tenth(&kv, tenth).is_err() {
                failures.push((free_mb, tenth));
            }
        }
    }
    assert_eq!(failures, []);
}
