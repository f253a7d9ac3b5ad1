//! Transactions of a `Kv` read their own writes, and are serializable and atomic at any size.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};
use std::panic::{AssertUnwindSafe, catch_unwind};

use varve_engine::backend::Direction;
use varve_engine::conformance::Random;
use varve_engine::db::{DbError, Keys, Kv, WriteBatch};
use varve_engine::disk::SimDisk;
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_types::KeyRange;

use crate::{db_on, kv_on};

type Entry = (Vec<u8>, Vec<u8>);
type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Table names in sorted order. Some are prefixes of others.
const TABLES: [&str; 4] = ["", "a", "ab", "b"];

fn within(model: &Model, range: KeyRange<'_>) -> VecDeque<Entry> {
    let entries = model.iter().filter(|(key, _)| range.contains(key));
    entries
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Consumes all entries, each from a randomly chosen end of the iterator, and compares them.
fn compare(
    mut entries: impl DoubleEndedIterator<Item = Result<Entry, DbError>>,
    mut expected: VecDeque<Entry>,
    random: &mut Random,
) {
    for _ in 0..expected.len() + 2 {
        let (entry, expected) = match random.below(2) {
            0 => (entries.next(), expected.pop_front()),
            _ => (entries.next_back(), expected.pop_back()),
        };
        assert_eq!(entry.transpose().unwrap(), expected);
    }
}

fn compare_all(kv: &Kv, models: &[Model; 4], random: &mut Random) {
    let snapshot = kv.snapshot().unwrap();
    let all = KeyRange::From(b"");
    let mut names = Vec::new();
    for (name, model) in TABLES.into_iter().zip(models) {
        let table = snapshot.open_table(name).unwrap();
        compare(table.iter(), within(model, all), random);
        let mut scanned = Model::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            scanned.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        };
        table.scan(all, Direction::Backward, visit).unwrap();
        assert_eq!(&scanned, model);
        let bytes = model
            .iter()
            .map(|(key, value)| (key.len() + value.len()) as u64);
        assert_eq!(table.sums(all).unwrap().bytes, bytes.sum());
        names.extend((!name.is_empty() && !model.is_empty()).then_some(name));
    }
    assert_eq!(snapshot.list_tables().unwrap(), names);
}

#[test]
fn tables_agree_with_a_model_through_aborts_and_power_losses() {
    let random = &mut Random::new(1);
    let key = |random: &mut Random| -> Vec<u8> {
        let bytes = (0..random.below(5)).map(|_| [0, b'a', b'b', 255][random.below(4)]);
        bytes.collect()
    };
    let mut disk = SimDisk::new();
    let mut kv = kv_on(&disk).unwrap();
    let mut committed = <[Model; 4]>::default();
    for round in 0..60 {
        let mut models = committed.clone();
        let transaction = kv.begin_write().unwrap();
        for _ in 0..random.below(100) {
            let which = random.below(4);
            let model = &mut models[which];
            let mut table = transaction.open_table(TABLES[which]).unwrap();
            let (key, end) = (key(random), key(random));
            let ranges = [
                KeyRange::One(&key),
                KeyRange::From(&key),
                KeyRange::Between(&key, &end),
            ];
            let range = ranges[random.below(3)];
            match random.below(30) {
                0 => {
                    let count = table.delete_range(range).unwrap();
                    assert_eq!(count as usize, within(model, range).len());
                    model.retain(|key, _| !range.contains(key));
                }
                1..4 => assert_eq!(table.delete(&key).unwrap(), model.remove(&key).is_some()),
                4..8 => compare(table.range(range), within(model, range), random),
                _ if key.is_empty() => assert!(table.put(&key, b"").is_err()),
                _ => {
                    // Long enough that an iterator reads a table in several steps.
                    let value = vec![random.number() as u8; random.below(4) * 4000];
                    table.put(&key, &value).unwrap();
                    model.insert(key.clone(), value);
                }
            }
            assert_eq!(table.get(&key).unwrap().as_ref(), model.get(&key));
        }
        compare_all(&kv, &committed, random);
        if round % 4 == 0 {
            drop(transaction);
        } else {
            transaction.commit().unwrap();
            committed = models;
        }
        if round % 10 == 9 {
            disk = disk.crash_now(round);
            kv = kv_on(&disk).unwrap();
        }
    }
    compare_all(&kv, &committed, random);
    kv.check().unwrap();
}

#[test]
fn concurrent_transactions_lose_no_update_and_see_batches_submitted_before_them() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let count = |thread: u8| {
        for number in 0..50 {
            let mut batch = WriteBatch::new();
            batch.put([thread], [number]).unwrap();
            let _pending = kv.submit(&batch).unwrap();
            let transaction = kv.begin_write().unwrap();
            let mut table = transaction.open_table("").unwrap();
            assert_eq!(table.get([thread]).unwrap().unwrap(), [number]);
            let count = table.get(b"count").unwrap().map_or(0, |count| count[0]);
            table.put(b"count", [count + 1]).unwrap();
            transaction.commit().unwrap();
        }
    };
    std::thread::scope(|scope| {
        for thread in 0..4 {
            scope.spawn(move || count(thread));
        }
    });
    assert_eq!(kv.get(b"count").unwrap().unwrap(), [200]);
}

#[test]
fn a_value_larger_than_a_log_record_is_durable_and_keeps_the_write_order() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    let large = vec![7; 9 << 20];
    kv.put(b"a", b"before").unwrap();
    kv.put(b"a", &large).unwrap();
    kv.put(b"b", &large[..4 << 20]).unwrap();
    kv.put(b"b", b"after").unwrap();
    for kv in [kv_on(&disk.crash_now(1)).unwrap(), kv] {
        assert!(kv.get(b"a").unwrap().unwrap() == large);
        assert_eq!(kv.get(b"b").unwrap().unwrap(), b"after");
    }
}

#[test]
fn a_large_transaction_is_atomic_across_any_power_loss() {
    let disk = SimDisk::recording();
    let kv = kv_on(&disk).unwrap();
    kv.put(b"a", b"old").unwrap();
    let before = disk.op_count();
    let transaction = kv.begin_write().unwrap();
    for name in TABLES {
        transaction
            .open_table(name)
            .unwrap()
            .put(b"a", vec![7; 1 << 20])
            .unwrap();
    }
    transaction.commit().unwrap();
    let after = disk.op_count();
    for operations in (before..=after)
        .rev()
        .step_by((after - before).div_ceil(12))
    {
        let kv = kv_on(&disk.crash(operations, operations as u64)).unwrap();
        let is_new = kv.get(b"a").unwrap().unwrap() != b"old";
        assert_eq!(kv.check().unwrap().entries, if is_new { 4 } else { 1 });
        assert!(is_new || operations < after);
    }
}

#[test]
fn a_large_value_is_not_visible_if_its_checkpoint_fails() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    kv.put(b"a", b"old").unwrap();
    disk.inject(Fault {
        on: FaultOn::Sync,
        after: 0,
        forever: true,
        path_contains: "tree.btree".to_owned(),
        errno: libc::EIO,
    });
    kv.put(b"a", vec![7; 5 << 20]).unwrap_err();
    assert_eq!(kv.get(b"a").unwrap().unwrap(), b"old");
    assert!(matches!(kv.put(b"b", b""), Err(DbError::Stopped(_))));
}

#[test]
fn rejected_writes_and_panics_in_a_transaction_leave_the_kv_usable() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let transaction = kv.begin_write().unwrap();
        transaction
            .open_table("")
            .unwrap()
            .put(b"lost", b"")
            .unwrap();
        panic!("a bug of the caller");
    }));
    assert!(panicked.is_err());
    let transaction = kv.begin_write().unwrap();
    let error = transaction.open_table(&"n".repeat(65)).err().unwrap();
    assert_eq!(
        error.to_string(),
        "table name of 65 bytes is over the limit of 64"
    );
    let mut table = transaction.open_table(&"n".repeat(64)).unwrap();
    let error = table.put([1; 1857], b"").unwrap_err();
    assert_eq!(
        error.to_string(),
        "key of 1857 bytes is over the limit of 1856"
    );
    assert!(!table.delete([1; 5000]).unwrap());
    table.put([1; 1856], b"").unwrap();
    transaction.commit().unwrap();
    assert_eq!(kv.check().unwrap().entries, 1);
}

#[test]
fn kv_writes_from_a_thread_with_an_open_write_transaction_fail_instead_of_deadlocking() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let transaction = kv.begin_write().unwrap();
    let refusals = [
        kv.put(b"key", b""),
        kv.put(b"key", vec![0; 5 << 20]),
        kv.delete(b"key"),
        kv.delete_range(..),
        kv.submit(&WriteBatch::new()).map(drop),
        kv.load_sorted([("key", "")]).map(drop),
        kv.begin_write().map(drop),
        kv.vacuum(),
    ];
    for refused in refusals {
        assert!(
            matches!(refused, Err(DbError::InTransaction)),
            "{refused:?}"
        );
    }
    kv.checkpoint().unwrap();
    kv.check().unwrap();
    std::thread::scope(|scope| {
        // A put from another thread waits until the transaction has committed.
        scope.spawn(|| kv.put(b"key", b"second").unwrap());
        let mut table = transaction.open_table("").unwrap();
        table.put(b"key", b"first").unwrap();
        transaction.commit().unwrap();
    });
    assert_eq!(kv.get(b"key").unwrap().unwrap(), b"second");
    kv.vacuum().unwrap();
}

#[test]
fn the_input_iterator_of_a_bulk_load_can_run_transactions() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let entries = [("a", ""), ("b", "")].into_iter().inspect(|(key, _)| {
        let transaction = kv.begin_write().unwrap();
        let mut seen = transaction.open_table("seen").unwrap();
        seen.put(key.as_bytes(), b"").unwrap();
        transaction.commit().unwrap();
    });
    assert_eq!(kv.load_sorted(entries).unwrap(), 2);
    assert_eq!(kv.check().unwrap().entries, 4);
}

#[test]
fn a_transaction_can_write_to_one_table_while_it_iterates_over_another() {
    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    let entries = (0..1000_u32).map(|number| (number.to_be_bytes(), (!number).to_be_bytes()));
    kv.load_sorted(entries).unwrap();
    let transaction = kv.begin_write().unwrap();
    let [table, mut index] = ["", "index"].map(|name| transaction.open_table(name).unwrap());
    for entry in table.iter() {
        let (key, value) = entry.unwrap();
        index.put(&value, &key).unwrap();
    }
    transaction.commit().unwrap();
    let snapshot = kv_on(&disk.crash_now(1)).unwrap().snapshot().unwrap();
    let index = snapshot.open_table("index").unwrap();
    let keys = index.iter().rev().map(|entry| entry.unwrap().1);
    assert!(keys.eq((0..1000_u32).map(u32::to_be_bytes)));
}

#[test]
fn ranges_and_prefixes_select_the_same_keys_in_every_table() {
    let keys: [&[u8]; 6] = [b"\0", b"a", b"a\0", b"a\xff\x01", b"b", b"\xff\xff"];
    let cases = [
        (Keys::from(..), 0..6),
        (Keys::from("a".."b"), 1..4),
        (Keys::from(b"a"..=b"a"), 1..2),
        (Keys::from(b"a\0".to_vec()..), 2..6),
        (Keys::from(.."a"), 0..1),
        (Keys::from(..=""), 0..0),
        (Keys::from("b".."a"), 0..0),
        (
            Keys::from((Bound::Excluded("a"), Bound::Included("b"))),
            2..5,
        ),
        (Keys::from(KeyRange::One(b"a")), 1..2),
        (Keys::prefix("a"), 1..4),
        (Keys::prefix(b"a\xff"), 3..4),
        (Keys::prefix(b"\xff"), 5..6),
        (Keys::prefix(""), 0..6),
    ];
    let kv = kv_on(&SimDisk::new()).unwrap();
    let db = db_on(&SimDisk::new()).unwrap();
    for (range, expected) in cases {
        let expected = &keys[expected];
        let transaction = kv.begin_write().unwrap();
        for name in TABLES {
            let mut table = transaction.open_table(name).unwrap();
            keys.iter().for_each(|key| table.put(key, b"").unwrap());
            let found = table.range(range.clone()).map(|entry| entry.unwrap().0);
            assert_eq!(found.collect::<Vec<_>>(), expected, "{range:?} in {name:?}");
        }
        transaction.commit().unwrap();
        kv.delete_range(range.clone()).unwrap();
        assert_eq!(kv.iter().unwrap().count(), keys.len() - expected.len());

        for key in keys {
            db.put(key, b"").unwrap();
        }
        let found = db.iter(range.clone(), 0).map(|entry| entry.unwrap().key);
        assert_eq!(found.collect::<Vec<_>>(), expected, "{range:?}");
        let deleted = db.delete_range(range).unwrap().deleted;
        assert_eq!(deleted as usize, expected.len());
    }
}

#[test]
fn a_run_of_pops_sees_the_changes_through_each_handle() {
    let random = &mut Random::new(1);
    let kv = kv_on(&SimDisk::new()).unwrap();
    let transaction = kv.begin_write().unwrap();
    let mut handles = [(); 2].map(|()| transaction.open_table("a").unwrap());
    let mut model = Model::new();
    let key = |random: &mut Random| (random.below(300) as u16).to_be_bytes().to_vec();
    for round in 0..3000_u32 {
        let table = &mut handles[random.below(2)];
        match random.below(4) {
            0 => {
                for _ in 0..random.below(80) {
                    let key = key(random);
                    table.put(&key, round.to_be_bytes()).unwrap();
                    model.insert(key, round.to_be_bytes().to_vec());
                }
            }
            1 => {
                let key = key(random);
                assert_eq!(table.delete(&key).unwrap(), model.remove(&key).is_some());
            }
            _ => {
                for _ in 0..random.below(25) {
                    match random.below(2) {
                        0 => assert_eq!(table.pop_first().unwrap(), model.pop_first()),
                        _ => assert_eq!(table.pop_last().unwrap(), model.pop_last()),
                    }
                }
            }
        }
    }
}

/// Commits a large transaction to a store with much garbage. Returns the bytes that were moved until then.
fn collected_by_a_large_commit(disk: &SimDisk) -> u64 {
    let kv = kv_on(disk).unwrap();
    let random = &mut Random::new(1);
    let value = Vec::from_iter((0..1000).map(|_| random.below(256) as u8));
    let put = |numbers: std::ops::Range<u32>| {
        let transaction = kv.begin_write().unwrap();
        let mut table = transaction.open_table("").unwrap();
        numbers.for_each(|number| table.put(number.to_be_bytes(), &value).unwrap());
        transaction.commit().unwrap();
    };
    put(0..20_000);
    let transaction = kv.begin_write().unwrap();
    let mut table = transaction.open_table("").unwrap();
    table.retain(|key, _| key[3] % 2 == 0).unwrap();
    transaction.commit().unwrap();
    put(20_000..26_000);
    let moved_bytes = kv.value_stats().moved_bytes;
    kv.check().unwrap();
    moved_bytes
}

#[test]
fn a_large_commit_collects_its_garbage_unless_the_disk_is_tight() {
    assert!(collected_by_a_large_commit(&SimDisk::new()) > 1 << 20);
    let tight = SimDisk::new();
    tight.set_capacity(Some(200 << 20));
    assert_eq!(collected_by_a_large_commit(&tight), 0);
}

#[test]
fn len_first_last_pop_and_retain_agree_with_a_model_in_each_table() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    let entry = |number: u32| (number.to_be_bytes().to_vec(), vec![7; number as usize * 9]);
    let mut batch = WriteBatch::new();
    for name in TABLES {
        for (key, value) in (0..400).map(entry) {
            batch.put_in(name, &key, &value).unwrap();
        }
        batch.delete_in(name, &entry(0).0).unwrap();
    }
    kv.write(&batch).unwrap();
    for name in TABLES {
        let mut model = Model::from_iter((1..400).map(entry));
        let transaction = kv.begin_write().unwrap();
        let mut table = transaction.open_table(name).unwrap();
        table
            .retain(|key, value| !(key[3] as usize + value.len()).is_multiple_of(4))
            .unwrap();
        model.retain(|key, value| !(key[3] as usize + value.len()).is_multiple_of(4));
        while model.len() > 2 {
            assert_eq!(table.len().unwrap(), model.len() as u64);
            assert_eq!(table.pop_first().unwrap(), model.pop_first());
            assert_eq!(table.pop_last().unwrap(), model.pop_last());
        }
        transaction.commit().unwrap();
        let table = kv.snapshot().unwrap().open_table(name).unwrap();
        assert_eq!(table.len().unwrap(), 2);
        assert_eq!(table.first().unwrap(), model.pop_first());
        assert_eq!(table.last().unwrap(), model.pop_last());
    }
    let transaction = kv.begin_write().unwrap();
    let mut table = transaction.open_table("aa").unwrap();
    assert!(table.is_empty().unwrap() && table.pop_last().unwrap().is_none());
}

#[test]
fn a_db_refuses_a_batch_for_a_named_table_before_it_reaches_the_log() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    let mut batch = WriteBatch::new();
    batch.put_in("", b"key", b"value").unwrap();
    db.write(&batch).unwrap();
    batch.put_in("named", b"key", b"value").unwrap();
    assert!(matches!(db.write(&batch), Err(DbError::NoTables)));
    drop(db);
    assert_eq!(
        db_on(&disk).unwrap().get(b"key").unwrap().unwrap().version,
        1
    );
}

#[test]
fn a_transaction_whose_retain_has_panicked_commits_nothing() {
    let kv = kv_on(&SimDisk::new()).unwrap();
    kv.load_sorted([("a", "1"), ("b", "2"), ("c", "3")])
        .unwrap();
    // The second value makes the transaction too large for the log.
    for length in [1, 5 << 20] {
        let transaction = kv.begin_write().unwrap();
        let mut table = transaction.open_table("").unwrap();
        table.put(b"d", vec![0; length]).unwrap();
        let keep = |key: &[u8], _: &[u8]| {
            assert_eq!(key, b"a", "the predicate fails");
            false
        };
        assert!(catch_unwind(AssertUnwindSafe(|| table.retain(keep))).is_err());
        table.retain(|_, _| true).unwrap();
        assert!(matches!(transaction.commit(), Err(DbError::Poisoned)));
        assert_eq!(kv.iter().unwrap().count(), 3);
        assert!(kv.get(b"a").unwrap().is_some());
    }
}
