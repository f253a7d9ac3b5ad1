//! Commits without a sync are visible at once. A crash loses only a suffix of them, each as a whole.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use varve_engine::conformance::Random;
use varve_engine::db::{Kv, WriteBatch};
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, SimDisk};

use crate::{kv_on, until};

/// Adds key `number` to a named table, and overwrites two others. So any mixture of commits is noticed.
fn commit(kv: &Kv, number: u8, is_synced: bool, filler_bytes: usize) {
    let transaction = kv.begin_write().unwrap();
    let mut numbers = transaction.open_table("numbers").unwrap();
    numbers.put([number], vec![0; filler_bytes]).unwrap();
    let mut table = transaction.open_table("").unwrap();
    table.delete_range(..).unwrap();
    table.put([number], [number; 300]).unwrap();
    if is_synced {
        transaction.commit().unwrap();
    } else {
        transaction.commit_unsynced().unwrap();
    }
}

/// Returns the number of commits in `kv`. Panics unless these are the first ones, each as a whole.
fn commits(kv: &Kv) -> u8 {
    let snapshot = kv.snapshot().unwrap();
    let numbers = snapshot.open_table("numbers").unwrap();
    let count = numbers.len().unwrap() as u8;
    assert!(numbers.iter().map(|it| it.unwrap().0[0]).eq(1..=count));
    let last = (count > 0).then(|| (vec![count], vec![count; 300]));
    assert!(snapshot.iter().map(Result::unwrap).eq(last));
    count
}

fn after_power_loss(disk: &SimDisk) -> Kv {
    kv_on(&disk.crash_now(0)).unwrap()
}

#[test]
fn a_power_loss_at_any_point_loses_only_a_suffix_of_the_commits_without_a_sync() {
    let disk = SimDisk::recording();
    let mut random = Random::new(1);
    let mut kv = kv_on(&disk).unwrap();
    // For each number, the count of disk operations at which that commit was known to be durable.
    let mut durable_at = vec![0];
    for number in 1..=120 {
        let kind = random.below(24);
        let filler_bytes = if number == 60 { 5 << 20 } else { 200 };
        commit(&kv, number, kind == 0, filler_bytes);
        assert_eq!(commits(&kv), number);
        match kind {
            0 => {}
            1 | 2 => kv.checkpoint().unwrap(),
            3 => kv.write(&WriteBatch::new()).unwrap(),
            4 => kv.begin_write().unwrap().commit().unwrap(),
            5 => {
                drop(kv);
                kv = kv_on(&disk).unwrap();
            }
            _ => continue,
        }
        durable_at.resize(usize::from(number) + 1, disk.op_count());
    }
    drop(kv);
    for operations in 0..=disk.op_count() {
        let kv = kv_on(&disk.crash(operations, operations as u64 % 5)).unwrap();
        let durable = durable_at.partition_point(|at| *at <= operations) - 1;
        assert!(usize::from(commits(&kv)) >= durable, "at {operations}");
    }
    assert_eq!(commits(&after_power_loss(&disk)), 120);
}

#[test]
fn commits_without_a_sync_share_a_record_that_an_idle_store_logs_by_itself() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    (1..=200).for_each(|number| commit(&kv, number, false, 0));
    until("logged", || commits(&after_power_loss(&disk)) == 200);
    let records = kv.wal_stats().groups.load(Ordering::Relaxed);
    assert!(records < 100, "{records} records");
}

#[test]
fn transactions_that_change_nothing_do_not_keep_a_commit_out_of_the_log() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    commit(&kv, 1, false, 0);
    let open = kv.begin_write().unwrap();
    std::thread::sleep(Duration::from_millis(1100));
    drop(open);
    let _next = kv.begin_write().unwrap();
    assert_eq!(commits(&after_power_loss(&disk)), 1);
}

#[test]
fn two_threads_that_run_transactions_let_other_writers_in() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let transactions = AtomicU32::new(0);
    let puts = AtomicU32::new(0);
    let is_going_on =
        || transactions.load(Ordering::Relaxed) < 2000 && puts.load(Ordering::Relaxed) < 20;
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while is_going_on() {
                    let _open = kv.begin_write().unwrap();
                    transactions.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
        }
        until("both have begun", || {
            transactions.load(Ordering::Relaxed) > 5
        });
        while is_going_on() {
            kv.put(b"key", b"value").unwrap();
            puts.fetch_add(1, Ordering::Relaxed);
        }
    });
    assert!(transactions.into_inner() < 2000, "{puts:?} puts");
}

#[test]
fn closing_saves_the_commits_for_which_the_log_has_no_room() {
    for end in [drop, |kv: Kv| kv.close().unwrap()] {
        let disk = SimDisk::new();
        let kv = kv_on(&disk).unwrap();
        disk.inject(Fault {
            on: FaultOn::Allocate,
            after: 0,
            forever: true,
            path_contains: "wal".to_owned(),
            errno: libc::ENOSPC,
        });
        commit(&kv, 1, false, 900_000);
        end(kv);
        assert_eq!(commits(&after_power_loss(&disk)), 1);
    }
}

#[test]
fn a_write_that_bypasses_the_log_is_not_undone_by_the_replay_of_an_earlier_commit() {
    let large = vec![2; 5 << 20];
    let load = |kv: &Kv| kv.load_sorted([([1], [2])]).map(drop);
    for write in [&load as &dyn Fn(&Kv) -> _, &|kv| kv.put([1], &large)] {
        let disk = SimDisk::new();
        let kv = kv_on(&disk).unwrap();
        commit(&kv, 1, false, 0);
        write(&kv).unwrap();
        kv.put(b"later", b"").unwrap();
        assert_eq!(after_power_loss(&disk).get([1]).unwrap().unwrap()[0], 2);
    }
}

#[test]
fn endless_commits_without_a_sync_keep_the_log_bounded() {
    let disk = SimDisk::new();
    let mut options = crate::options();
    options.checkpoint_log_bytes = 2 << 20;
    options.max_log_bytes = 4 << 20;
    let shared: std::sync::Arc<dyn Disk> = std::sync::Arc::new(disk.clone());
    let kv = Kv::open_on(&shared, crate::dir(), options).unwrap();
    for round in 0..600 {
        let transaction = kv.begin_write().unwrap();
        let mut table = transaction.open_table("").unwrap();
        table.put(b"key", vec![round as u8; 100_000]).unwrap();
        transaction.commit_unsynced().unwrap();
        assert!(disk.used_bytes() < 20 << 20, "round {round}");
    }
    assert!(kv.wal_stats().end_lsn.load(Ordering::Relaxed) > 50 << 20);
}
