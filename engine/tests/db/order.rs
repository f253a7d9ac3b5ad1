//! Calls that bypass the log take effect after the batches that were submitted before them.

use varve_engine::db::{Db, Kv, Pending, WriteBatch};
use varve_engine::disk::SimDisk;

use crate::{db_on, kv_on, options};

/// Without the wait for earlier batches, nearly every round fails.
const ROUNDS: u8 = 10;

fn submit_clear(kv: &Kv) -> Pending<()> {
    let mut batch = WriteBatch::new();
    batch.delete_range(..).unwrap();
    kv.submit(&batch).unwrap()
}

fn put(value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(b"key", value).unwrap();
    batch
}

#[test]
fn an_earlier_deletion_does_not_hit_a_write_that_bypasses_the_log() {
    let writes: [fn(&Kv); 3] = [
        |kv| _ = kv.load_sorted([("key", "value")]).unwrap(),
        |kv| {
            let entries = [("key", "value")].into_iter();
            let entries = entries.inspect(|_| drop(submit_clear(kv)));
            kv.load_sorted(entries).unwrap();
        },
        |kv| kv.put(b"key", vec![1; 5 << 20]).unwrap(),
    ];
    for write in writes {
        let disk = SimDisk::new();
        let kv = kv_on(&disk).unwrap();
        for _ in 0..ROUNDS {
            drop(submit_clear(&kv));
            write(&kv);
            kv.put(b"last", b"").unwrap();
            assert!(kv.get(b"key").unwrap().is_some());
        }
        let recovered = kv_on(&disk.crash_now(0)).unwrap();
        assert!(recovered.get(b"key").unwrap().is_some());
    }
}

#[test]
fn a_checkpoint_and_a_vacuum_wait_for_earlier_batches() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let db = db_on(&SimDisk::new()).unwrap();
    for _ in 0..ROUNDS {
        for call in [Kv::checkpoint, Kv::vacuum] {
            let pending = kv.submit(&put(b"value")).unwrap();
            call(&kv).unwrap();
            assert!(pending.is_done());
        }
        for call in [Db::checkpoint, Db::vacuum] {
            let pending = db.submit(&put(b"value")).unwrap();
            call(&db).unwrap();
            assert!(pending.is_done());
        }
    }
}

#[test]
fn a_backup_contains_the_batches_submitted_before_it() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let db = db_on(&SimDisk::new()).unwrap();
    for round in 0..ROUNDS {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("kv");
        drop(kv.submit(&put(&[round])).unwrap());
        kv.backup(&to).unwrap();
        let copy = Kv::open_read_only(&to, options()).unwrap();
        assert_eq!(copy.get(b"key").unwrap(), Some(vec![round]));

        let to = dir.path().join("db");
        drop(db.submit(&put(&[round])).unwrap());
        db.backup(&to).unwrap();
        let copy = Db::open_read_only(&to, options()).unwrap();
        assert_eq!(crate::value(&copy, b"key"), Some(vec![round]));
    }
}
