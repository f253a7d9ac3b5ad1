//! A disk on which the store's checkpoints take as long as a test wants, while the log keeps
//! working.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use varve_engine::btree::inspect::{Inspector, MetaPage};
use varve_engine::db::{Db, Kv, Options};
use varve_engine::disk::{Disk, SimDisk};
use varve_types::KeyRange;

use crate::hooked::HookedDisk;
use crate::{db_on, dir, options, until};

/// A disk on which syncs of the store's file block while the test holds the lock `turn`.
struct SlowDisk {
    inner: SimDisk,
    turn: Arc<Mutex<()>>,
}

/// Makes puts that each take one block of the log.
fn put(db: &Db, numbers: std::ops::Range<u32>) {
    for number in numbers {
        db.put(number.to_be_bytes(), [0; 500]).unwrap();
    }
}

fn slow(options: Options) -> (SlowDisk, Arc<Db>) {
    let disk = SlowDisk {
        inner: SimDisk::new(),
        turn: Arc::default(),
    };
    let mut hooked = HookedDisk::new(disk.inner.clone(), "tree.btree");
    let turn = Arc::clone(&disk.turn);
    hooked.sync = Arc::new(move || {
        drop(turn.lock().unwrap_or_else(PoisonError::into_inner));
        true
    });
    let hooked: Arc<dyn Disk> = Arc::new(hooked);
    let db = Db::open_on(&hooked, dir(), options).unwrap();
    (disk, Arc::new(db))
}

#[test]
fn writers_wait_for_a_slow_checkpoint_once_the_log_reaches_max_log_bytes() {
    const BLOCK: u64 = 4096;
    let (disk, db) = slow(Options {
        checkpoint_log_bytes: 16 * BLOCK,
        max_log_bytes: 32 * BLOCK,
        ..options()
    });
    let turn = disk.turn.lock().unwrap();
    let log = Arc::clone(db.wal_stats());
    let end = || log.end_lsn.load(Ordering::Relaxed);
    let writer = {
        let db = Arc::clone(&db);
        std::thread::spawn(move || put(&db, 0..200))
    };
    until("full", || end() > 32 * BLOCK);
    std::thread::sleep(Duration::from_millis(200));
    // The limit allows for the log's first block, the last batch admitted, and a durability marker
    // or seal for each batch.
    assert!(end() <= 40 * BLOCK, "{} blocks", end() / BLOCK);
    assert!(!writer.is_finished());
    drop(turn);
    writer.join().unwrap();
    assert!(end() > 200 * BLOCK);
    db.check().unwrap();
}

/// The part of the log that a running checkpoint covers must not count towards the threshold for
/// the next checkpoint.
#[test]
fn writes_during_a_checkpoint_do_not_trigger_a_redundant_second_checkpoint() {
    const BLOCK: u64 = 4096;
    const SEQUENCE_OF_NEW_STORE: u64 = 1;
    let (disk, db) = slow(Options {
        checkpoint_log_bytes: 16 * BLOCK,
        ..options()
    });
    let sequence = || {
        let inspector = Inspector::open(&disk.inner.crash_now(0), &dir().join("tree.btree"));
        let pages = inspector.unwrap().meta().unwrap();
        let sequence = |page: MetaPage| match page {
            MetaPage::Valid(fields) => fields.sequence,
            _ => 0,
        };
        pages.map(sequence).into_iter().max().unwrap()
    };
    let turn = disk.turn.lock().unwrap();
    put(&db, 0..20);
    std::thread::sleep(Duration::from_millis(100));
    put(&db, 20..25);
    drop(turn);
    until("made", || sequence() > SEQUENCE_OF_NEW_STORE);
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(sequence(), SEQUENCE_OF_NEW_STORE + 1);
    db.check().unwrap();
}

/// The last batch stays in the log. If that batch alone is long enough to request a
/// checkpoint, a checkpoint that advances nothing must not request the next one.
#[test]
fn a_store_closes_even_if_its_last_batch_exceeds_the_checkpoint_threshold() {
    let (_, db) = slow(Options {
        checkpoint_log_bytes: 4096,
        ..options()
    });
    put(&db, 0..3);
    let db = Arc::into_inner(db).unwrap();
    let closes = std::thread::spawn(move || db.close().unwrap());
    until("closed", || closes.is_finished());
    closes.join().unwrap();
}

#[test]
fn batches_logged_during_a_checkpoint_are_kept() {
    let (disk, db) = slow(options());
    put(&db, 0..5);
    let turn = disk.turn.lock().unwrap();
    let checkpoint = {
        let db = Arc::clone(&db);
        std::thread::spawn(move || db.checkpoint().unwrap())
    };
    // Lets the checkpoint take its snapshot and block, and then writes more than two log segments.
    std::thread::sleep(Duration::from_millis(100));
    put(&db, 5..60);
    drop(turn);
    checkpoint.join().unwrap();
    drop(db);
    let db = db_on(&disk.inner.crash_now(0)).unwrap();
    assert_eq!(db.revision(), 61);
    db.check().unwrap();
}

#[test]
fn closing_a_store_stops_the_truncation_of_its_file_after_the_current_step() {
    let mut disk = HookedDisk::new(SimDisk::new(), "tree.btree");
    let steps = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&steps);
    disk.truncate = Arc::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(500));
        true
    });
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let kv = Kv::open_on(&disk, dir(), options()).unwrap();
    for key in 0..12 {
        kv.put([key], [key; 1 << 20]).unwrap();
    }
    kv.delete_range(KeyRange::From(&[1])).unwrap();
    kv.checkpoint().unwrap();
    until("truncated", || steps.load(Ordering::Relaxed) > 0);
    kv.close().unwrap();
    assert_eq!(steps.load(Ordering::Relaxed), 1);
    let kv = Kv::open_on(&disk, dir(), options()).unwrap();
    assert!(kv.stats().file_bytes > 8 << 20);
    kv.check().unwrap();
}
