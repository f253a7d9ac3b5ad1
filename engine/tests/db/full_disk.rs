//! A store whose log shares a small disk with it: the store keeps working, recovers, and can free
//! space.

use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::conformance::Random;
use varve_engine::db::{Kv, Options, Pending, WriteBatch};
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
