//! Power losses at every point of a recorded workload: acknowledged batches survive, batches are
//! atomic, and the store keeps working.
//!
//! `VARVE_CRASH_STATES` sets how many states are visited, `VARVE_CRASH_SEED`
//! the workload and the crashes.

use varve_engine::backend;
use varve_engine::conformance::Random;
use varve_engine::db::{Db, Options, WriteBatch};
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_types::KeyRange;

use crate::{db_on, db_with, dir, options, until, wal_dir};

fn variable(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect("a number"))
}

/// Number of keys in one batch. All values of a batch equal its number, so that a partly applied
/// batch is detected.
const BATCH_KEYS: u64 = 7;

/// The acknowledgement of a batch: the number of disk operations until then, and the batch's
/// revision.
struct Told {
    operations: usize,
    revision: i64,
}

fn write(db: &Db, number: u64, random: &mut Random) -> i64 {
    db.write(&batch_of(number, random)).unwrap()
}

fn batch_of(number: u64, random: &mut Random) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for key in 0..BATCH_KEYS {
        let value = vec![number as u8; 1 + random.below(900)];
        batch.put([b'k', key as u8], &value).unwrap();
    }
    let own = number.to_be_bytes();
    batch.put(own, own).unwrap();
    batch
}

/// Records a run of many batches, with checkpoints, compactions and reopens between them.
fn record(options: &Options, seed: u64, batches: u64) -> (SimDisk, Vec<Told>) {
    let disk = SimDisk::recording();
    let mut random = Random::new(seed);
    let mut told = Vec::new();
    let mut db = db_with(&disk, options.clone()).unwrap();
    for number in 0..batches {
        match random.below(12) {
            0 => db.checkpoint().unwrap(),
            1 if number > 10 => {
                let _ = db.compact(db.revision() - 20);
            }
            2 => {
                drop(db);
                db = db_with(&disk, options.clone()).unwrap();
            }
            3 => {
                db.close().unwrap();
                db = db_with(&disk, options.clone()).unwrap();
            }
            _ => {}
        }
        let revision = write(&db, number, &mut random);
        told.push(Told {
            operations: disk.op_count(),
            revision,
        });
    }
    (disk, told)
}

/// Opens and verifies the store that a crash has left.
fn visit(disk: &SimDisk, told: &[Told], prefix: usize, seed: u64) {
    let place = format!("prefix {prefix}, seed {seed}");
    let crashed = disk.crash(prefix, seed);
    let db = db_on(&crashed).unwrap_or_else(|error| panic!("{place}: {error}"));
    let acknowledged = told.partition_point(|told| told.operations <= prefix);
    let found = db.iter(KeyRange::Between(b"\0", b"\x01"), 0);
    let found = found.map(Result::unwrap).filter(|kv| kv.key.len() == 8);
    let count = found.count();
    // Only one batch is in flight at a time. So no acknowledged batch is lost, and at most one
    // unacknowledged batch survives.
    assert!(count >= acknowledged, "{place}: {count} of {acknowledged}");
    assert!(count <= acknowledged + 1, "{place}: {count}");
    for key in 0..BATCH_KEYS {
        let kv = db.get([b'k', key as u8]).unwrap();
        match (kv, count.checked_sub(1)) {
            (None, None) => {}
            (Some(kv), Some(last)) => {
                assert!(kv.value.iter().all(|byte| *byte == last as u8), "{place}");
            }
            (kv, last) => panic!("{place}: {kv:?} after batch {last:?}"),
        }
    }
    if count > 0 && count == acknowledged {
        let revision = told[count - 1].revision;
        assert_eq!(db.revision(), revision, "{place}");
    }
    db.check()
        .unwrap_or_else(|error| panic!("{place}: {error}"));
    // The store keeps working normally after the crash.
    write(&db, count as u64, &mut Random::new(seed));
    db.close().unwrap();
    let db = db_on(&crashed.crash_now(0)).unwrap();
    assert!(db.get((count as u64).to_be_bytes()).unwrap().is_some());
    db.check()
        .unwrap_or_else(|error| panic!("{place}: {error}"));
}

#[test]
fn acknowledged_batches_survive_a_power_loss_at_any_point() {
    lose_power_at_any_point(&options());
}

#[test]
fn acknowledged_batches_survive_a_power_loss_with_other_settings_of_log_and_tree() {
    let engine = "btree:wal_group_window_us=100:wal_group_kib=4:fill_percent=50:inline_bytes=900";
    lose_power_at_any_point(&Options {
        engine: engine.to_owned(),
        ..options()
    });
}

fn lose_power_at_any_point(options: &Options) {
    let budget = variable("VARVE_CRASH_STATES", 300);
    let seed = variable("VARVE_CRASH_SEED", 1);
    let (disk, told) = record(options, seed, 120);
    let total = disk.op_count();
    let mut random = Random::new(seed);
    for step in 0..budget {
        let prefix = (step as usize * total / budget as usize).min(total);
        // The crash loses all unsynced data, keeps all of it, or decides for each sector.
        let crash = match step % 3 {
            kind @ (0 | 1) => kind,
            _ => 2 + random.number() % 1_000_000,
        };
        visit(&disk, &told, prefix, crash);
    }
}

/// Log segments start small and double, so it takes several MiB to reach the configured size.
#[test]
fn acknowledged_batches_survive_a_power_loss_between_log_segments_of_the_configured_size() {
    let disk = SimDisk::recording();
    let options = Options {
        engine: "btree:wal_segment_mib=4".to_owned(),
        ..options()
    };
    let db = db_with(&disk, options).unwrap();
    let segments = || {
        let names = disk.list(wal_dir()).unwrap().into_iter();
        let files = names.map(|name| disk.open(&wal_dir().join(name), OpenMode::Existing));
        let lengths = files.map(|file| file.unwrap().len().unwrap());
        Vec::from_iter(lengths.filter(|bytes| *bytes >= 4 << 20))
    };
    let mut random = Random::new(1);
    let mut told: Vec<Told> = Vec::new();
    while segments().len() < 2 {
        assert!(told.len() < 400, "no segments of 4 MiB");
        let mut batch = batch_of(told.len() as u64, &mut random);
        batch.put(b"filler", vec![7; 48 << 10]).unwrap();
        let revision = db.write(&batch).unwrap();
        told.push(Told {
            operations: disk.op_count(),
            revision,
        });
    }
    assert_eq!(segments(), [4 << 20; 2]);
    for prefix in told[told.len() - 2].operations..=disk.op_count() {
        visit(&disk, &told, prefix, prefix as u64 % 3);
    }
}

/// The store schedules its own checkpoints, on its background thread.
#[test]
fn acknowledged_batches_survive_checkpoints_in_the_background() {
    let disk = SimDisk::recording();
    let options = || Options {
        checkpoint_log_bytes: 64 << 10,
        ..options()
    };
    let mut random = Random::new(variable("VARVE_CRASH_SEED", 2));
    let db = db_with(&disk, options()).unwrap();
    let mut told = Vec::new();
    for number in 0..150 {
        let revision = write(&db, number, &mut random);
        told.push(Told {
            operations: disk.op_count(),
            revision,
        });
    }
    drop(db);
    let log = disk.list(wal_dir()).unwrap();
    assert!(!log.contains(&"0000000000000001.wal".to_owned()), "{log:?}");
    let total = disk.op_count();
    for step in 0..100usize {
        let seed = 2 + random.number() % 1_000_000;
        visit(&disk, &told, step * total / 100, seed);
    }
}

/// The log is far too short to need a checkpoint, so only the interval can cause one.
#[test]
fn acknowledged_batches_survive_a_checkpoint_after_the_configured_interval() {
    let disk = SimDisk::recording();
    let options = Options {
        engine: "btree:checkpoint_interval_s=1".to_owned(),
        ..options()
    };
    let db = db_with(&disk, options).unwrap();
    let revision = write(&db, 0, &mut Random::new(1));
    let operations = disk.op_count();
    until("a checkpoint has the batch", || {
        let crashed = disk.crash_now(0);
        let store = backend::open("btree", &crashed, dir(), &crate::options().backend);
        store.unwrap().durable().index > 0
    });
    drop(db);
    let told = [Told {
        operations,
        revision,
    }];
    for prefix in operations..=disk.op_count() {
        visit(&disk, &told, prefix, 2);
    }
}
