//! An embedded store with compression gives the same answers as one without, in less space.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use varve_engine::backend::{self, Applied, Compression, TreeId};
use varve_engine::conformance::Random;
use varve_engine::db::{Db, DbError, Kv, Options, WriteBatch};
use varve_engine::disk::SimDisk;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_engine::wal::inspect::{self, Item};

const MARK: &[u8] = b"compressed values";
const TAG_KEY: &[u8] = b"compression tag";
const DELTAS: &str = "btree:deltas=true";
const TAG: &[u8; 16] = b"0123456789abcdef";
const TABLES: [&str; 2] = ["", "named"];

/// The entries of each of [`TABLES`].
type Model = [BTreeMap<Vec<u8>, Vec<u8>>; 2];

fn options(compression: Compression) -> Options {
    let mut options = super::options();
    options.backend.compression = compression;
    options
}

/// Writes entries to the trees of the store in `dir`, as they are to be stored.
fn store_raw(dir: &Path, entries: &[(u8, &[u8], &[u8])]) {
    let options = super::options().backend;
    let path = dir.join("tree.btree");
    let store = registry::open_uncompressed("btree", &PsyncDisk, &path, &options).unwrap();
    let mut batch = store.begin().unwrap();
    for (tree, key, value) in entries {
        batch.put(TreeId(*tree), key, value).unwrap();
    }
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
}

fn read_raw(dir: &Path, tree: u8, key: &[u8]) -> Option<Vec<u8>> {
    let options = super::options().backend;
    let path = dir.join("tree.btree");
    let store = registry::open_uncompressed("btree", &PsyncDisk, &path, &options).unwrap();
    let snapshot = store.snapshot().unwrap();
    let value = snapshot.get(TreeId(tree), key).unwrap();
    value.map(Vec::from)
}

fn assert_holds(kv: &Kv, model: &Model, context: &str) {
    let snapshot = kv.snapshot().unwrap();
    for (name, expected) in TABLES.iter().zip(model) {
        let table = snapshot.open_table(name).unwrap();
        let found = BTreeMap::from_iter(table.iter().map(Result::unwrap));
        assert!(found == *expected, "{context}");
        let mut bytes = 0;
        for (key, value) in expected {
            assert!(*table.get(key).unwrap().unwrap() == **value, "{context}");
            bytes += (key.len() + value.len()) as u64;
        }
        let sums = table.sums(..).unwrap();
        assert_eq!(sums.entries, expected.len() as u64, "{context}");
        assert_eq!(sums.bytes, bytes, "{context}");
    }
    let names = snapshot.list_tables().unwrap();
    assert!(names.iter().all(|name| name == TABLES[1]), "{context}");
}

/// Returns a value that may compress or not, and may look like an encoded one.
fn tricky_value(random: &mut Random) -> Vec<u8> {
    let beginnings: [&[u8]; 6] = [b"", b"\x80\xd0\x0f", b"\x81", b"\x82\x01", b"\xff", TAG];
    let mut value = beginnings[random.below(6)].to_vec();
    let length = [0, 7, 500, 1024, 5000, 40_000][random.below(6)];
    let noise = length * random.below(3) / 2;
    value.extend((0..noise).map(|_| random.below(256) as u8));
    value.extend((noise..length).map(|_| b'x'));
    value
}

/// Applies the same changes to the `Kv` store and the model, using every write method.
fn change(kv: &Kv, model: &mut Model, random: &mut Random) {
    let mut entry = || (vec![random.below(40) as u8], tricky_value(random));
    let loaded = BTreeMap::from_iter((0..5).map(|_| entry()));
    kv.load_sorted(&loaded).unwrap();
    model[0].extend(loaded);
    let transaction = kv.begin_write().unwrap();
    for index in [0, 1].repeat(5) {
        let (key, value) = entry();
        let mut table = transaction.open_table(TABLES[index]).unwrap();
        table.put(&key, &value).unwrap();
        assert!(table.get(&key).unwrap().unwrap() == value);
        model[index].insert(key, value);
    }
    transaction.commit().unwrap();
    for (key, value) in (0..5).map(|_| entry()) {
        kv.put(&key, &value).unwrap();
        model[0].insert(key, value);
    }
}

#[test]
fn a_kv_returns_the_same_values_with_and_without_compression_on_every_engine() {
    let engines = backend::names();
    for (seed, engine) in engines
        .iter()
        .flat_map(|it| [1, 2, 3].map(|seed| (seed, *it)))
    {
        let random = &mut Random::new(seed);
        let folder = tempfile::tempdir().unwrap();
        let mut dir = folder.path().to_owned();
        if engine == "btree" && seed == 1 {
            store_raw(&dir, &[(7, TAG_KEY, TAG)]);
        }
        let mut model = Model::default();
        for round in 0..8 {
            let context = format!("{engine}, seed {seed}, round {round}");
            let compression = [Compression::None, Compression::Lz4][random.below(2)];
            let mut options = options(compression);
            options.engine = engine.to_owned();
            if engine == "btree" && random.below(2) == 0 {
                options.engine = DELTAS.to_owned();
            }
            if engine == "btree" && round > 0 {
                let kv = Kv::open_read_only(&dir, options.clone()).unwrap();
                assert_holds(&kv, &model, &context);
            }
            let kv = Kv::open(&dir, options).unwrap();
            assert_holds(&kv, &model, &context);
            change(&kv, &mut model, random);
            if round % 2 == 1 {
                kv.vacuum().unwrap();
            }
            assert_holds(&kv, &model, &context);
            if engine != "memory" && round % 3 == 2 {
                dir = folder.path().join(format!("backup-{round}"));
                kv.backup(&dir).unwrap();
            }
            // Without a close, the next open replays the last puts.
            if random.below(2) == 0 {
                kv.close().unwrap();
            }
        }
    }
}

#[test]
fn every_write_method_compresses_its_values() {
    let folder = tempfile::tempdir().unwrap();
    let kv = Kv::open(folder.path().join("kv"), options(Compression::Lz4)).unwrap();
    let value = b"{'state': 'waiting'}".repeat(50_000);
    kv.put(b"put", &value).unwrap();
    kv.load_sorted([(b"loaded", &value)]).unwrap();
    let transaction = kv.begin_write().unwrap();
    for key in 0..5 {
        let mut table = transaction.open_table("named").unwrap();
        table.put([key], &value).unwrap();
    }
    transaction.commit().unwrap();
    kv.backup(folder.path().join("copy")).unwrap();
    let copy = Kv::open(folder.path().join("copy"), options(Compression::None)).unwrap();
    for map in [kv, copy] {
        assert!(map.stats().used_bytes < value.len() as u64 / 2);
        assert!(map.get(b"put").unwrap().unwrap() == value);
    }
}

/// With compression enabled, release 0.3.0 wrote only an empty marker entry (`MARK`), and stored
/// all values uncompressed.
#[test]
fn values_written_before_compression_was_enabled_are_never_decompressed() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let mut model = Model::default();
    let mut entries = vec![(7, MARK, &[][..])];
    let values = Vec::from_iter((126..=131).map(|first| [first; 1500]));
    let named = Vec::from_iter(values.iter().map(|it| [b"\x05named", &it[..1]].concat()));
    for (value, named) in values.iter().zip(&named) {
        entries.extend([(0, &value[..1], &value[..]), (7, named, value)]);
        for table in &mut model {
            table.insert(value[..1].to_vec(), value.to_vec());
        }
    }
    store_raw(dir, &entries);
    for compression in [Compression::None, Compression::Lz4, Compression::None] {
        let kv = Kv::open(dir, options(compression)).unwrap();
        assert_holds(&kv, &model, &format!("{compression:?}"));
        kv.close().unwrap();
    }
    assert_eq!(read_raw(dir, 7, TAG_KEY).unwrap().len(), 16);
}

#[test]
fn compressed_values_are_stored_as_their_golden_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    // Form 128, the length 1024, and an LZ4 block: a literal, a match of 1018 bytes, and 5 literals.
    let block = b"\x80\x80\x08\x1fa\x01\0\xff\xff\xff\xea\x50aaaaa";
    store_raw(
        dir,
        &[
            (7, MARK, &[]),
            (7, TAG_KEY, TAG),
            (0, b"old", &[&TAG[..], block].concat()),
        ],
    );
    let kv = Kv::open(dir, options(Compression::Lz4)).unwrap();
    assert_eq!(kv.get(b"old").unwrap().unwrap(), [b'a'; 1024]);
    kv.put(b"long", [b'a'; 1024]).unwrap();
    kv.put(b"short", b"\x80abc").unwrap();
    kv.put(b"tag", TAG).unwrap();
    kv.close().unwrap();
    let stored = |key: &[u8]| read_raw(dir, 0, key).unwrap();
    assert_eq!(stored(b"long")[..19], *b"0123456789abcdef\x80\x80\x08");
    assert_eq!(stored(b"short"), b"\x80abc");
    assert_eq!(stored(b"tag"), b"0123456789abcdef\x810123456789abcdef");
}

/// Returns the format of the newest segment of the log in `dir`. Release 0.3.0 rejects formats
/// above 4.
fn log_format(dir: &Path) -> u32 {
    let mut format = 0;
    let visit = &mut |item: Item<'_>| {
        if let Item::Segment(segment) = item {
            format = segment.header.map_or(format, |header| header.version);
        }
        ControlFlow::Continue(())
    };
    inspect::walk(&PsyncDisk, &dir.join("wal"), visit).unwrap();
    format
}

#[test]
fn earlier_releases_reject_the_log_once_a_kv_has_used_compression() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("kv");
    let rounds = [
        (Compression::None, 1, 1),
        (Compression::Lz4, 100, 100),
        (Compression::None, 100, 1),
    ];
    for (round, (compression, format, of_backup)) in rounds.into_iter().enumerate() {
        let kv = Kv::open(&dir, options(compression)).unwrap();
        // Each put begins a new segment.
        for key in 0..3 {
            kv.put([key], [7; 100_000]).unwrap();
        }
        let copy = folder.path().join(round.to_string());
        kv.backup(&copy).unwrap();
        kv.close().unwrap();
        assert_eq!(log_format(&dir), format);
        assert_eq!(log_format(&copy), of_backup);
    }
}

#[test]
fn a_failed_open_does_not_raise_the_format_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("tree.btree");
    let mut versions = Vec::new();
    for round in 0..2 {
        let kv = Kv::open(&dir, options(Compression::None)).unwrap();
        for key in 0..3 {
            kv.put([key], [round; 100_000]).unwrap();
        }
        kv.close().unwrap();
        versions.push(std::fs::read(&store).unwrap());
    }
    std::fs::write(&store, &versions[0]).unwrap();
    let refusal = Kv::open(&dir, options(Compression::Lz4)).unwrap_err();
    assert!(matches!(refusal, DbError::Inconsistent { .. }), "{refusal}");
    assert_eq!(log_format(dir.path()), 1);
}

fn with_deltas() -> Options {
    Options {
        engine: DELTAS.to_owned(),
        ..super::options()
    }
}

#[test]
fn earlier_releases_reject_the_log_once_a_db_has_stored_deltas() {
    let dir = tempfile::tempdir().unwrap();
    let rounds = [
        (options(Compression::Lz4), 1),
        (with_deltas(), 100),
        (options(Compression::None), 100),
    ];
    for (options, format) in rounds {
        let db = Db::open(&dir, options).unwrap();
        for key in 0..3 {
            db.put([key], [7; 100_000]).unwrap();
        }
        db.close().unwrap();
        assert_eq!(log_format(dir.path()), format);
    }
}

/// Returns the value that revision `number` writes. It resembles those of the revisions around it.
fn object(number: i64) -> Vec<u8> {
    let mut text = Random::new(number as u64 / 30);
    let mut value = Vec::from_iter((0..3000).map(|_| text.below(16) as u8));
    value.extend(number.to_le_bytes());
    value
}

#[test]
fn no_power_loss_separates_a_delta_from_its_base() {
    let disk = SimDisk::recording();
    let db = super::db_with(&disk, with_deltas()).unwrap();
    let mut acknowledged = Vec::new();
    for number in 2..120 {
        db.put([number as u8 % 5], object(number)).unwrap();
        acknowledged.push(disk.op_count());
        if number % 25 == 0 {
            db.compact(number - 3).unwrap();
            while db.view().compaction_pending() {
                std::thread::yield_now();
            }
            db.vacuum().unwrap();
        }
    }
    let stats = db.value_stats();
    assert!(stats.deltas > 80 && stats.removed_bases > 5, "{stats:?}");
    drop(db);
    for prefix in acknowledged[0]..disk.op_count() {
        let db = super::db_with(&disk.crash(prefix, prefix as u64), with_deltas()).unwrap();
        db.check().unwrap();
        let revision = db.revision();
        assert!(revision > acknowledged.partition_point(|at| *at <= prefix) as i64);
        let newest = super::value(&db, &[revision as u8 % 5]);
        assert_eq!(newest, Some(object(revision)), "after {prefix} operations");
    }
}

/// Returns a value that compresses to half, and resembles no value with another `seed`.
fn unique(seed: u64, length: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    Vec::from_iter((0..length / 2).map(|_| random.below(16) as u8)).repeat(2)
}

#[test]
fn a_deletion_after_a_restart_does_not_compress_the_deleted_values_again() {
    // A deletion of 5 keys is carried out immediately, and one of 1500 partly in the background.
    for (keys, length) in [(5, 500), (5, 2000), (1500_u16, 500), (1500, 2000)] {
        for options in [with_deltas(), options(Compression::None)] {
            let dir = tempfile::tempdir().unwrap();
            let db = Db::open(&dir, with_deltas()).unwrap();
            let keys =
                Vec::from_iter((1..=keys).map(|it| (it.to_be_bytes(), unique(it.into(), length))));
            let mut batch = WriteBatch::new();
            for (key, value) in &keys {
                batch.put(key, value).unwrap();
            }
            db.write(&batch).unwrap();
            let stored_bytes = db.view().stored_bytes().unwrap();
            db.close().unwrap();

            let db = Db::open(&dir, options).unwrap();
            let revision = db.revision();
            db.delete_range(..).unwrap();
            while db.view().has_pieces() {
                std::thread::yield_now();
            }
            let stats = db.value_stats();
            assert_eq!((stats.deltas, stats.packed_values), (0, 0));
            let added = db.view().stored_bytes().unwrap() - stored_bytes;
            assert!(added < 100 * keys.len() as u64, "{added}");
            let old = db.iter(.., revision);
            assert!(
                old.map(|it| it.unwrap().value)
                    .eq(keys.into_iter().map(|it| it.1))
            );
        }
    }
}

#[test]
fn a_range_deletion_counts_the_delta_bases_of_its_values_as_dead_even_after_many_short_values() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open(&dir, with_deltas()).unwrap();
    let value = |key: u16| unique(key.into(), if key < 5000 { 8 } else { 2000 });
    let entries = (0..5050_u16).map(|key| (key.to_be_bytes(), value(key)));
    kv.load_sorted(entries).unwrap();
    for key in 5000..5050_u16 {
        kv.put(key.to_be_bytes(), value(key)).unwrap();
    }
    kv.delete_range(..).unwrap();
    let stats = kv.value_stats();
    assert!(
        stats.deltas >= 50 && stats.dead_base_bytes == stats.base_bytes,
        "{stats:?}"
    );
}

#[test]
fn a_kv_that_is_opened_only_briefly_does_not_accumulate_delta_bases() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..16 {
        let kv = Kv::open(&dir, with_deltas()).unwrap();
        let stats = kv.value_stats();
        // Closing leaves as many dead bytes as live ones, and 1 MiB.
        assert!(stats.base_bytes < 4 << 20, "round {round}: {stats:?}");
        for key in 0..4 {
            kv.put([key as u8], unique(round / 2 * 4 + key, 300_000))
                .unwrap();
        }
        kv.close().unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn a_compaction_counts_the_bases_of_replaced_and_deleted_values_of_any_size_as_dead() {
    type Removal = fn(&Db, &[Vec<u8>]);
    let ways: [Removal; 3] = [
        |db, keys| {
            keys.iter()
                .for_each(|key| assert!(db.put(key, b"short").is_ok()))
        },
        |db, keys| keys.iter().for_each(|key| assert!(db.delete(key).unwrap())),
        |db, _| assert!(db.delete_range(..).is_ok()),
    ];
    for length in [1000, 14_000, 30_000, 300_000] {
        for (key_bytes, remove) in [6, 50].into_iter().flat_map(|it| ways.map(|way| (it, way))) {
            let db = super::db_with(&SimDisk::new(), with_deltas()).unwrap();
            let keys = Vec::from_iter((1..=4).map(|key| vec![key; key_bytes]));
            // The second version of a key makes the first one a base.
            for (seed, key) in (0..).zip(&keys) {
                db.put(key, unique(seed, length)).unwrap();
                db.put(key, unique(seed, length)).unwrap();
            }
            remove(&db, &keys);
            // The vacuum below sweeps the bases. It finds that the history uses all of them, and
            // resets the count of dead bytes.
            while db.view().compaction_pending() {
                std::thread::yield_now();
            }
            db.vacuum().unwrap();
            db.compact(db.put(b"last", b"").unwrap()).unwrap();
            while db.view().compaction_pending() {
                std::thread::yield_now();
            }
            // All remaining bases count as dead. A background sweep may already have removed them.
            let stats = db.value_stats();
            assert!(stats.deltas >= 4, "{stats:?}");
            assert_eq!(
                stats.dead_base_bytes, stats.base_bytes,
                "{length}, {key_bytes}"
            );
        }
    }
}

#[test]
fn a_thread_that_exits_can_write_and_read_deltas_in_a_destructor() {
    struct Last(std::sync::Arc<Kv>);
    impl Drop for Last {
        fn drop(&mut self) {
            for number in [2, 70] {
                self.0.put(b"last", object(number)).unwrap();
            }
        }
    }
    thread_local!(static LAST: std::cell::OnceCell<Last> = const { std::cell::OnceCell::new() });
    let dir = tempfile::tempdir().unwrap();
    let kv = std::sync::Arc::new(Kv::open(dir.path(), with_deltas()).unwrap());
    let own = kv.clone();
    let work = move || {
        // Destructors run in the reverse order of the first uses.
        LAST.with(|last| drop(last.set(Last(own.clone()))));
        (0..2).for_each(|number| own.put(b"first", object(number)).unwrap());
    };
    std::thread::spawn(work).join().unwrap();
    assert_eq!(kv.get(b"last").unwrap(), Some(object(70)));
}
