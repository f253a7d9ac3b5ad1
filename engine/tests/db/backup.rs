//! A backup captures one state of a running store, and is itself a complete store.

use std::sync::atomic::{AtomicBool, Ordering};

use varve_engine::backend::Compression;
use varve_engine::db::{Db, Kv, Options};
use varve_engine::disk::SimDisk;

use crate::{db_with, kv_on, options, value};

#[test]
fn a_backup_during_writes_has_only_complete_transactions() {
    let folder = tempfile::tempdir().unwrap();
    let kv = kv_on(&SimDisk::new()).unwrap();
    let ballast = (0..600_u32).map(|number| (number.to_be_bytes(), [200; 10_000]));
    kv.load_sorted(ballast).unwrap();
    let write = |number: u32| {
        let transaction = kv.begin_write().unwrap();
        for name in ["", "table"] {
            let mut table = transaction.open_table(name).unwrap();
            table.put(b"number", number.to_be_bytes()).unwrap();
        }
        transaction.commit().unwrap();
    };
    write(0);
    let is_done = AtomicBool::new(false);
    let to = folder.path().join("copy");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (1..)
                .take_while(|_| !is_done.load(Ordering::Relaxed))
                .for_each(write)
        });
        let made = kv.backup(&to);
        is_done.store(true, Ordering::Relaxed);
        made.unwrap();
    });
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    let error = kv.backup(&to).unwrap_err().to_string();
    assert!(
        error.ends_with("it exists; name a new directory"),
        "{error}"
    );
    assert!(Db::open(&to, options()).is_err());

    let copy = Kv::open(&to, options()).unwrap();
    assert_eq!(copy.check().unwrap().entries, 602);
    let table = copy.snapshot().unwrap().open_table("table").unwrap();
    assert_eq!(
        table.get(b"number").unwrap().as_deref(),
        copy.get(b"number").unwrap().as_deref()
    );
    assert!(
        copy.iter()
            .unwrap()
            .take(600)
            .all(|entry| entry.unwrap().1 == [200; 10_000])
    );
}

#[test]
fn a_backup_opens_as_a_writable_store_that_includes_old_revisions() {
    let folder = tempfile::tempdir().unwrap();
    let mut compressed = options();
    compressed.backend.compression = Compression::Lz4;
    let db = db_with(&SimDisk::new(), compressed).unwrap();
    let first = db.put(b"key", [1; 9000]).unwrap();
    let second = db.put(b"key", b"second").unwrap();
    let to = folder.path().join("copy");
    db.backup(&to).unwrap();
    db.put(b"key", b"too late").unwrap();

    let copy = Db::open(&to, options()).unwrap();
    assert_eq!(value(&copy, b"key").unwrap(), b"second");
    assert_eq!(copy.put(b"new", [2; 200_000]).unwrap(), second + 1);
    drop(copy);
    let copy = Db::open(&to, options()).unwrap();
    assert_eq!(
        copy.get_at(b"key", first).unwrap().unwrap().value,
        [1; 9000]
    );
    assert_eq!(value(&copy, b"new").unwrap(), [2; 200_000]);
    copy.check().unwrap();
}

#[test]
fn the_memory_engine_rejects_backups_and_values_too_large_for_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let memory = Options {
        engine: "memory".to_owned(),
        ..options()
    };
    let kv = Kv::open(folder.path().join("store"), memory).unwrap();
    assert!(kv.backup(folder.path().join("copy")).is_err());
    assert!(kv.put(b"large", vec![0; 5 << 20]).is_err());
    assert_eq!(kv.get(b"large").unwrap(), None);
}
