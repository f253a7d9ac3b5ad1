//! Tests that file sizes and address space stay proportional to the use of a store.

use std::path::Path;
use std::sync::Arc;

use varve_engine::db::{Db, Kv, Options, WriteBatch};
use varve_engine::disk::{Disk, SimDisk};

use crate::{dir, files, in_own_process, kv_on, value};

fn bytes(dir: &Path) -> u64 {
    let files = files(dir).into_iter().filter(|path| path.is_file());
    files.map(|path| path.metadata().unwrap().len()).sum()
}

/// Opens a store with the default options, but without any thread whose timing would change the
/// order of operations.
fn on(disk: &SimDisk) -> Db {
    let mut options = Options::default();
    options.wal.prepare_in_background = false;
    crate::db_with(disk, options).unwrap()
}

#[test]
fn a_store_with_one_key_takes_less_than_a_megabyte() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..40 {
        let db = Db::open(&dir, Options::default()).unwrap();
        db.put(b"key", b"value").unwrap();
        db.close().unwrap();
        assert!(bytes(dir.path()) < 1_000_000, "{}", bytes(dir.path()));
    }
}

#[test]
fn the_log_grows_with_its_use_and_shrinks_at_the_close() {
    let dir = tempfile::tempdir().unwrap();
    // Segments also keep growing from one open to the next.
    for _ in 0..20 {
        let kv = Kv::open(&dir, Options::default()).unwrap();
        (0..20).for_each(|round| kv.put(b"key", [round; 20_000]).unwrap());
    }
    let log = dir.path().join("wal");
    assert!(files(&log).len() < 12, "{:?}", files(&log));
    assert!(bytes(&log) < 40 << 20, "{}", bytes(&log));
    let open = || Kv::open(&dir, Options::default()).unwrap();
    open().close().unwrap();
    assert_eq!(bytes(&log), 128 << 10);
    assert_eq!(open().get(b"key").unwrap().unwrap(), [19; 20_000]);
}

#[test]
fn no_power_loss_loses_a_write_while_the_log_grows_or_shrinks() {
    let disk = SimDisk::recording();
    let db = on(&disk);
    let put = |number| db.put([number], [number; 50_000]).map(|_| disk.op_count());
    let mut acknowledged: Vec<_> = (0..4).map(|number| put(number).unwrap()).collect();
    db.vacuum().unwrap();
    acknowledged.extend((4..8).map(|number| put(number).unwrap()));
    db.close().unwrap();
    assert_eq!(disk.list(crate::wal_dir()).unwrap().len(), 2);
    for operations in 0..=disk.op_count() {
        let db = on(&disk.crash(operations, operations as u64));
        for (number, _) in (0..).zip(&acknowledged).filter(|it| *it.1 <= operations) {
            assert!(value(&db, &[number]).unwrap() == [number; 50_000]);
        }
        db.put(b"more", b"").unwrap();
        db.check().unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn a_store_on_a_50_mib_disk_accepts_overwrites_of_many_times_that_size() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(50 << 20));
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let kv = Kv::open_on(&disk, dir(), Options::default()).unwrap();
    for round in 0..2000_u32 {
        let mut batch = WriteBatch::new();
        for number in 0..100 {
            let key = (round * 100 + number) % 10_000;
            batch.put(key.to_be_bytes(), [round as u8; 1000]).unwrap();
        }
        drop(kv.submit(&batch).unwrap());
    }
    for round in 0..15 {
        kv.put(b"large", vec![round; 4_000_000]).unwrap();
    }
    assert_eq!(kv.check().unwrap().entries, 10_001);
    kv.close().unwrap();
}

#[test]
fn a_dozen_open_stores_do_not_exhaust_the_address_space() {
    in_own_process("ulimit -v 4000000;", |dir| {
        let open = |number: u8| {
            let path = dir.join(number.to_string());
            let kv = Kv::open(&path, Options::default()).unwrap();
            kv.put(b"key", b"value").unwrap();
            if number.is_multiple_of(2) {
                return kv;
            }
            drop(kv);
            Kv::open_read_only(path, Options::default()).unwrap()
        };
        let stores: Vec<_> = (0..12).map(open).collect();
        stores[0].put(b"large", vec![7; 50 << 20]).unwrap();
        Vec::<u8>::new().try_reserve(3 << 30).unwrap();
    });
}

#[test]
fn a_store_reopened_for_each_put_grows_in_proportion_to_its_data() {
    let disk = SimDisk::new();
    let file_bytes_after = |puts: u32, key_of: fn(u32) -> u32, value: &[u8]| {
        for number in 0..puts {
            let kv = kv_on(&disk).unwrap();
            kv.put(key_of(number).to_be_bytes(), value).unwrap();
            kv.close().unwrap();
        }
        kv_on(&disk).unwrap().stats().file_bytes
    };
    assert!(file_bytes_after(100, |number| number, &[1; 100]) <= 1 << 20);
    // Every fourth value is never overwritten, so only garbage collection can free a value segment.
    let mostly_the_same = |number| if number % 4 == 0 { number } else { 1 };
    let file_bytes = file_bytes_after(600, mostly_the_same, &[1; 16_000]);
    assert!(file_bytes < 8 << 20, "{file_bytes} bytes for 2.4 MB");
}

#[test]
fn a_reader_does_not_pin_pages_allocated_and_freed_after_its_snapshot() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    kv.put(b"a", b"").unwrap();
    let _reader = kv.snapshot().unwrap();
    for _ in 0..3 {
        let queue = (0..30_000).map(|number| (format!("queue/{number:08}"), [1; 60]));
        kv.load_sorted(queue).unwrap();
        kv.delete_range("queue/".."queue0").unwrap();
    }
    kv.checkpoint().unwrap();
    assert!(kv.stats().pinned_bytes <= 4096, "{:?}", kv.stats());
}

#[test]
fn a_transaction_reuses_the_space_of_values_that_it_has_written_and_removed() {
    for (keys, value_bytes, deletes) in [(100, 1000, false), (3, 100_000, false), (1, 9000, true)] {
        let disk = SimDisk::new();
        let kv = kv_on(&disk).unwrap();
        kv.put(b"older", [7; 500]).unwrap();
        let transaction = kv.begin_write().unwrap();
        let mut table = transaction.open_table("").unwrap();
        let rounds = 20_000_000 / (usize::from(keys) * value_bytes);
        let value = |round: usize, key: u8| vec![round as u8 ^ key; value_bytes];
        for round in 1..=rounds {
            for key in 0..keys {
                assert!(!deletes || table.delete([key]).unwrap() == (round > 1));
                table.put([key], value(round, key)).unwrap();
            }
        }
        transaction.commit().unwrap();
        assert!(kv.stats().file_bytes <= 2 << 20, "{:?}", kv.stats());
        let kv = kv_on(&disk.crash_now(0)).unwrap();
        assert_eq!(kv.check().unwrap().entries, u64::from(keys) + 1);
        assert!((0..keys).all(|key| kv.get([key]).unwrap() == Some(value(rounds, key))));
    }
}

#[test]
fn the_vacuum_of_an_emptied_store_also_shrinks_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open(&dir, Options::default()).unwrap();
    for round in 0..2 {
        (0..30).for_each(|key| kv.put([key], vec![round; 1_000_000]).unwrap());
        if round == 0 {
            kv.delete_range(..).unwrap();
        } else {
            let transaction = kv.begin_write().unwrap();
            transaction
                .open_table("")
                .unwrap()
                .delete_range(..)
                .unwrap();
            transaction.commit_unsynced().unwrap();
        }
        kv.vacuum().unwrap();
        let log_bytes = bytes(&dir.path().join("wal"));
        assert!(log_bytes <= 256 << 10, "{log_bytes}");
        assert!(bytes(dir.path()) < 2 << 20, "{}", bytes(dir.path()));
    }
    kv.put(b"key", b"value").unwrap();
    drop(kv);
    let kv = Kv::open(&dir, Options::default()).unwrap();
    assert_eq!(kv.check().unwrap().entries, 1);
}
