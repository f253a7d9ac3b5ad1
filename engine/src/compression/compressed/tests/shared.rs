//! Tests of the stores of earlier releases, whose bases many keys share.

use super::*;
use shared_bases::samples;

const KEYS: u8 = 5;

/// Returns a store without headers, as release 0.4.0 has written it. Its base is no key's value.
fn older_store(disk: &SimDisk) -> Bench {
    let tree = Btree::open(disk, Path::new("/store"), Options { map_bytes: 1 << 28 });
    let engine: Arc<dyn Backend> = Arc::new(tree.unwrap());
    let base = object(0, 99);
    let stored = samples::base(&base, false, None);
    change(&engine.clone().into(), |batch| {
        for is_copy in [false, true] {
            (batch.put(OWN_TREE, &samples::key(1, is_copy), &stored)).unwrap();
        }
        for key in 0..KEYS {
            let value = samples::value(&object(0, key.into()), 1, &base);
            batch.put(NEWEST, &[key], &value).unwrap();
        }
        let ledger = Ledger {
            next_id: 2,
            added_bytes: 2 * stored.len() as u64,
            ..Ledger::default()
        };
        batch.put(OWN_TREE, ledger::KEY, &ledger.encode()).unwrap();
    });
    Bench::on(engine, Compression::Dense)
}

fn assert_whole(bench: &Bench) {
    for key in 0..KEYS {
        assert_eq!(bench.reopened().get(&[key]).unwrap(), object(0, key.into()));
    }
}

#[test]
fn a_vacuum_converts_shared_bases_and_adds_headers_once_the_disk_has_room() {
    let disk = SimDisk::new();
    let bench = older_store(&disk);
    let is_converted = || has_plain_sums(&*bench.store.snapshot().unwrap()).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    bench.vacuum();
    assert!(!is_converted() && bench.bases() == 2);
    assert_eq!(bench.store.value_stats().unerased, Some(Unerased::NoRoom));
    assert_whole(&bench);
    disk.set_capacity(None);
    bench.vacuum();
    assert!(is_converted() && bench.bases() == 0);
    assert_whole(&bench);
    let read = bench.store.snapshot().unwrap();
    let bytes = read.sums(NEWEST, ALL_KEYS).unwrap().bytes;
    assert_eq!(bytes, u64::from(KEYS) * 2001);
    bench.store.check().unwrap();
}

#[test]
fn no_new_value_uses_a_shared_base_and_a_sweep_removes_it_with_its_last_user() {
    let bench = older_store(&SimDisk::new());
    for key in 0..KEYS {
        assert_eq!(bench.bases(), 2);
        bench.put(&[key], &object(0, key.into()));
        bench.sweep();
        assert_whole(&bench);
    }
    assert_eq!(bench.bases(), 0);
}

#[test]
fn the_copy_of_a_shared_base_is_read_if_the_base_is_damaged() {
    let bench = older_store(&SimDisk::new());
    change(&bench.engine.clone().into(), |batch| {
        (batch.put(OWN_TREE, &samples::key(1, false), b"\0bad")).unwrap()
    });
    assert_eq!(bench.get(&[1]).unwrap(), object(0, 1));
    assert_eq!(bench.store.damage().places, 1);
    bench.store.check().unwrap_err();
}

#[test]
fn no_damage_of_a_shared_delta_or_its_base_gives_a_wrong_value() {
    let bench = Bench::on(fuzz::sample().unwrap(), Compression::Dense);
    let places = (0..fuzz::SHARED).flat_map(|it| [it, fuzz::VALUES + it]);
    for (tree, key) in places.map(fuzz::place) {
        let key = &key[..];
        let whole = bench.stored(tree, key);
        let mut damaged = Vec::from_iter((1..whole.len()).map(|end| whole[..end].to_vec()));
        // The first byte is skipped: only the engine's checksum can detect that it was changed.
        for (at, xor) in (1..whole.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
            damaged.push(whole.clone());
            damaged.last_mut().unwrap()[at] ^= xor;
        }
        for bytes in damaged.iter().chain([&whole]) {
            change(&bench.engine.clone().into(), |batch| {
                batch.put(tree, key, bytes).unwrap()
            });
            let reopened = bench.reopened();
            for (key, value) in (0..).zip(fuzz::values()) {
                match reopened.get(&[key]) {
                    Ok(found) => assert_eq!(found, value),
                    Err(error) => assert!(error.is_damage() && *bytes != whole, "{error}"),
                }
            }
        }
    }
}

#[test]
fn a_vacuum_that_cannot_convert_all_values_removes_the_shared_bases_that_none_needs() {
    let disk = SimDisk::new();
    let bench = older_store(&disk);
    let (parent, child) = (object(1, 0), object(1, 1));
    change(&bench.engine.clone().into(), |batch| {
        let bases = [
            (2, samples::base(&parent, false, None)),
            (3, samples::base(&object(2, 0), false, None)),
            (4, samples::base(&child, false, Some((2, &parent)))),
        ];
        for (id, stored) in bases {
            (batch.put(OWN_TREE, &samples::key(id, false), &stored)).unwrap();
        }
        let value = samples::value(&object(1, 2), 4, &child);
        batch.put(NEWEST, b"child", &value).unwrap();
        let ledger = Ledger::load(&**batch).unwrap().unwrap();
        let ledger = Ledger {
            next_id: 5,
            ..ledger
        };
        batch.put(OWN_TREE, ledger::KEY, &ledger.encode()).unwrap();
    });
    disk.set_capacity(Some(disk.used_bytes()));
    bench.vacuum();
    assert_eq!(bench.store.value_stats().unerased, Some(Unerased::NoRoom));
    let stored = bench.engine.snapshot().unwrap();
    let has = |id| {
        stored
            .get(OWN_TREE, &samples::key(id, false))
            .unwrap()
            .is_some()
    };
    assert_eq!([1, 2, 3, 4].map(has), [true, true, false, true]);
    assert_whole(&bench);
    assert_eq!(bench.reopened().get(b"child").unwrap(), object(1, 2));
}
