//! Damage in the file of a store: each read returns correct data or an error, and the intact keys
//! stay readable.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use varve_engine::conformance::Random;
use varve_engine::db::{Db, DbError, Kv, Loss, WriteBatch};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::{kv_on, options, until};

const MARKED: [u8; 200] = [b'M'; 200];

fn key(number: usize) -> Vec<u8> {
    format!("key/{number:08}").into_bytes()
}

fn puts(numbers: impl IntoIterator<Item = usize>, value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for number in numbers {
        batch.put(key(number), value).unwrap();
    }
    batch
}

fn tree(dir: &Path) -> Vec<u8> {
    fs::read(dir.join("tree.btree")).unwrap()
}

fn overwrite(dir: &Path, offset: usize, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(dir.join("tree.btree"));
    file.unwrap().write_all_at(bytes, offset as u64).unwrap();
}

fn flip(dir: &Path, offset: usize) {
    overwrite(dir, offset, &[tree(dir)[offset] ^ 1]);
}

fn flip_in_marked_value(dir: &Path) {
    let start = tree(dir).windows(200).position(|it| it == MARKED);
    flip(dir, start.unwrap() + 100);
}

fn is_damage(error: &DbError) -> bool {
    error.to_string().contains("is damaged")
}

/// Returns a `Db` of 5,000 keys, of which key 1000 has the marked value.
fn marked_db(dir: &Path) -> Db {
    let db = Db::open(dir, options()).unwrap();
    db.write(&puts(0..1000, &[1; 200])).unwrap();
    db.put(key(1000), MARKED).unwrap();
    db.write(&puts(1001..5000, &[1; 200])).unwrap();
    db.checkpoint().unwrap();
    db
}

fn unreadable(db: &Db) -> Vec<usize> {
    (0..5000).filter(|it| db.get(key(*it)).is_err()).collect()
}

#[test]
fn bulk_loads_and_large_values_that_bypass_the_log_survive_damage_to_either_meta_page() {
    let damages: [fn(&Path, usize); 3] = [
        |dir, page| flip(dir, page + 400),
        |dir, page| flip(dir, page),
        |dir, page| overwrite(dir, page, &[0; 4096]),
    ];
    for (damage, page) in damages.iter().flat_map(|it| [(it, 0), (it, 4096)]) {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        let backup = dir.path().join("backup");
        let kv = Kv::open(&store, options()).unwrap();
        kv.put(b"logged", b"").unwrap();
        kv.checkpoint().unwrap();
        kv.load_sorted([(b"loaded", b"")]).unwrap();
        kv.put(b"large", vec![1; 5 << 20]).unwrap();
        kv.backup(&backup).unwrap();
        drop(kv);
        for copy in [store, backup] {
            damage(&copy, page);
            let kv = Kv::open(&copy, options()).unwrap();
            assert_eq!(kv.iter().unwrap().count(), 3);
            kv.check().unwrap();
        }
    }
}

/// Simulates a store of an earlier release, which wrote only one of the two meta pages at each
/// checkpoint.
#[test]
fn an_older_checkpoint_is_used_only_if_the_log_has_all_later_changes() {
    // Returns a closed store in which meta page 0 is left over from the previous checkpoint.
    let with_older_meta = |before: &dyn Fn(&Path), after: &dyn Fn(&Path)| {
        let dir = tempfile::tempdir().unwrap();
        before(dir.path());
        let older = tree(dir.path());
        after(dir.path());
        overwrite(dir.path(), 0, &older[..4096]);
        dir
    };
    let load = |name: &'static str| {
        move |dir: &Path| {
            let kv = Kv::open(dir, options()).unwrap();
            kv.put(name.as_bytes(), b"").unwrap();
            kv.load_sorted([(name, name)]).unwrap();
        }
    };
    let dir = with_older_meta(&load("a"), &load("b"));
    flip(dir.path(), 4096 + 400);
    let before = tree(dir.path());
    for open in [Kv::open, Kv::open_read_only] {
        let error = open(dir.path(), options()).unwrap_err().to_string();
        assert!(error.contains("page 1 is damaged"), "{error}");
        assert!(error.contains("restore a backup"), "{error}");
    }
    assert!(tree(dir.path()) == before);

    // Damage to the older page does no harm.
    let dir = with_older_meta(&load("a"), &load("b"));
    flip(dir.path(), 400);
    let kv = Kv::open(dir.path(), options()).unwrap();
    assert_eq!(kv.get(b"b").unwrap().unwrap(), b"b");

    // Opening the store copies the newest checkpoint to the other meta page, so damage to page 1 is
    // then harmless.
    let dir = with_older_meta(&load("a"), &load("b"));
    drop(Kv::open(dir.path(), options()).unwrap());
    flip(dir.path(), 4096 + 400);
    let kv = Kv::open(dir.path(), options()).unwrap();
    assert_eq!(kv.get(b"b").unwrap().unwrap(), b"b");

    let put = |dir: &Path| {
        let db = Db::open(dir, options()).unwrap();
        db.put(b"key", b"").unwrap();
        db.checkpoint().unwrap();
    };
    let dir = with_older_meta(&put, &put);
    flip(dir.path(), 4096 + 400);
    let db = Db::open(dir.path(), options()).unwrap();
    assert_eq!(db.get(b"key").unwrap().unwrap().version, 2);
}

#[test]
fn a_write_to_a_damaged_key_does_not_fail_other_writes() {
    let dir = tempfile::tempdir().unwrap();
    let db = marked_db(dir.path());
    db.put(key(1000), [b'L'; 30]).unwrap();
    db.close().unwrap();
    let in_leaf = tree(dir.path()).windows(30).position(|it| it == [b'L'; 30]);
    flip(dir.path(), in_leaf.unwrap());
    let db = Db::open(&dir, options()).unwrap();
    let damaged = unreadable(&db);
    assert!(damaged.contains(&1000) && damaged.len() < 400);

    let pending = [4000, 1000, 4001].map(|it| db.submit(&puts([it, it + 500], b"new")).unwrap());
    let [first, second, third] = pending.map(|it| it.wait().map(|written| written.revision));
    assert!(is_damage(&second.unwrap_err()));
    assert_eq!((first.unwrap(), third.unwrap()), (5004, 5006));
    drop(db);

    let db = Db::open(&dir, options()).unwrap();
    assert_eq!((db.revision(), unreadable(&db)), (5006, damaged));
    assert_eq!(db.get(key(4001)).unwrap().unwrap().value, b"new");
    assert_eq!(db.get(key(1500)).unwrap().unwrap().value, [1; 200]);
}

#[test]
fn a_log_replay_that_hits_damage_loses_only_the_damaged_keys() {
    let dir = tempfile::tempdir().unwrap();
    let db = marked_db(dir.path());
    db.put(key(3000), b"before").unwrap();
    db.write(&puts([1000, 2500], b"new")).unwrap();
    db.put(key(4000), b"after").unwrap();
    db.delete_range(key(4500)..key(4503)).unwrap();
    let revision = db.revision();
    drop(db);
    flip_in_marked_value(dir.path());
    for open in [Db::open_read_only, Db::open] {
        let db = open(dir.path(), options()).unwrap();
        let value = |number| db.get(key(number)).unwrap().map(|kv| kv.value);
        let expected = [&b"new"[..], b"before", b"after"].map(|it| Some(it.to_vec()));
        assert_eq!([2500, 3000, 4000].map(value), expected);
        assert_eq!((value(4501), db.revision()), (None, revision));
        assert!(
            db.get(key(1000))
                .map_or(true, |kv| kv.unwrap().value == b"new")
        );
        assert!(unreadable(&db).iter().all(|number| *number < 2000));
    }
}

#[test]
fn a_rescue_names_the_lost_keys_and_copies_all_others_with_their_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let rescued = dir.path().join("rescued");
    marked_db(&store).close().unwrap();
    flip_in_marked_value(&store);
    let Err(DbError::Incomplete { lost }) = Db::rescue(&store, &rescued, options()) else {
        panic!("the rescue reports no loss");
    };
    assert!(lost.contains(&Loss::Key(key(1000))));
    let damaged = Db::open(&store, options()).unwrap();
    let copy = Db::open(&rescued, options()).unwrap();
    assert_eq!(copy.revision(), damaged.revision());
    for key in (0..5000).map(key) {
        let found = damaged.get(&key);
        assert_eq!(found.is_err(), lost.contains(&Loss::Key(key.clone())));
        assert_eq!(copy.get(&key).unwrap(), found.unwrap_or(None));
    }
    copy.check().unwrap();
}

/// Returns a copy of the files of a `Kv` as a crash leaves them. Each of its keys took one batch. The
/// last checkpoint has keys 0 to 29, and the log has the others in several segments.
fn crashed_kv() -> tempfile::TempDir {
    // A running store renames its segments at any time. Only a simulated disk is copied in one step.
    let live = SimDisk::new();
    let kv = kv_on(&live).unwrap();
    for number in 0..60 {
        kv.put(key(number), b"value").unwrap();
        if number == 29 {
            kv.checkpoint().unwrap();
        }
    }
    let crashed = live.crash_now(1);
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("wal")).unwrap();
    let segments = crashed.list(crate::wal_dir()).unwrap().into_iter();
    let segments = segments.map(|name| Path::new("wal").join(name));
    for name in segments.chain(["tree.btree".into()]) {
        let file = crashed.open(&crate::dir().join(&name), OpenMode::Existing);
        let file = file.unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        fs::write(copy.path().join(name), bytes).unwrap();
    }
    copy
}

/// Returns the log segment with the batch of a key, and the key's offset there.
fn logged(dir: &Path, number: usize) -> (PathBuf, usize) {
    let key = key(number);
    let mut files = fs::read_dir(dir.join("wal")).unwrap().flatten();
    let find = |file: fs::DirEntry| {
        let bytes = fs::read(file.path()).unwrap();
        Some((
            file.path(),
            bytes.windows(key.len()).position(|it| it == key)?,
        ))
    };
    files.find_map(find).unwrap()
}

#[test]
fn a_rescue_replays_a_damaged_log_up_to_its_first_missing_batch() {
    fn flip_at(path: &Path, offset: usize) {
        let mut bytes = fs::read(path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    fn record(dir: &Path) {
        let (segment, offset) = logged(dir, 45);
        flip_at(&segment, offset);
    }
    let header: fn(&Path) = |dir| flip_at(&logged(dir, 45).0, 20);
    let all: fn(&Path) = |dir| fs::remove_dir_all(dir.join("wal")).unwrap();
    for (damage, keys) in [(header, 60), (record, 45), (all, 30)] {
        let dir = crashed_kv();
        damage(dir.path());
        assert!(Kv::open_read_only(dir.path(), options()).is_err());
        let rescued = dir.path().join("rescued");
        let Err(DbError::Incomplete { lost }) = Kv::rescue(dir.path(), &rescued, options()) else {
            panic!("the rescue reports no loss");
        };
        assert_eq!(lost, [Loss::LastWrites]);
        let copy = Kv::open(&rescued, options()).unwrap();
        assert_eq!(copy.iter().unwrap().count(), keys);
        assert!(copy.get(key(keys - 1)).unwrap().is_some());
    }
}

#[test]
fn a_rescue_corrects_a_flipped_bit_in_a_leaf() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let kv = Kv::open(&store, options()).unwrap();
    kv.write(&puts(0..2000, b"")).unwrap();
    kv.put(key(1000), &MARKED[..40]).unwrap();
    kv.close().unwrap();
    let start = tree(&store).windows(40).position(|it| *it == MARKED[..40]);
    flip(&store, start.unwrap());
    let damaged = tree(&store);
    Kv::rescue(&store, dir.path().join("rescued"), options()).unwrap();
    let copy = Kv::open(dir.path().join("rescued"), options()).unwrap();
    assert_eq!(copy.get(key(1000)).unwrap().unwrap(), MARKED[..40]);
    assert_eq!(copy.iter().unwrap().count(), 2000);
    assert!(tree(&store) == damaged);
}

#[test]
fn a_backup_does_not_give_a_damaged_value_a_new_checksum() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let db = marked_db(&store);
    flip_in_marked_value(&store);
    assert!(is_damage(
        &db.backup(dir.path().join("backup")).unwrap_err()
    ));
}

#[test]
fn a_put_into_a_corrupt_leaf_fails_instead_of_copying_the_leaf() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open(&dir, options()).unwrap();
    kv.write(&puts(0..2000, b"")).unwrap();
    kv.put(key(1000), &MARKED[..40]).unwrap();
    kv.checkpoint().unwrap();
    let file = tree(dir.path());
    let start = file.windows(40).position(|it| *it == MARKED[..40]);
    flip(dir.path(), start.unwrap());
    assert!(is_damage(&kv.put(key(1001), b"neighbour").unwrap_err()));
    assert!(is_damage(&kv.get(key(1000)).unwrap_err()));
    kv.put(key(1), b"far away").unwrap();
}

/// Each round flips a bit anywhere in a closed store, writes more, and finishes with or without a
/// close.
#[test]
fn a_store_used_after_damage_returns_correct_data_or_an_error() {
    let mut refused_writes = 0;
    for seed in 0..12 {
        let mut random = Random::new(seed);
        let dir = tempfile::tempdir().unwrap();
        let mut model = BTreeMap::new();
        for round in 0..8 {
            let db = match Db::open(&dir, options()) {
                Err(error) if is_damage(&error) => break,
                db => db.unwrap(),
            };
            for _ in 0..20 {
                let numbers: Vec<_> = (0..10).map(|_| random.below(500)).collect();
                let value = vec![round; [10, 100, 900, 2000, 17_000][random.below(5)]];
                match db.write(&puts(numbers.clone(), &value)) {
                    Ok(_) => model.extend(numbers.iter().map(|it| (*it, value.clone()))),
                    Err(error) => {
                        assert!(is_damage(&error), "seed {seed}: {error}");
                        refused_writes += 1;
                    }
                }
            }
            if random.below(2) == 0 {
                drop(db.close());
            } else {
                drop(db);
            }
            // A damaged value refuses no write, so every second flip goes to a leaf.
            let file = tree(dir.path());
            let is_leaf =
                |at: usize, page: &[u8]| page[4] == 1 && page[24..32] == (at as u64).to_le_bytes();
            let pages = file.chunks(4096).enumerate();
            let pages =
                Vec::from_iter(pages.filter(|(at, page)| round % 2 == 0 || is_leaf(*at, page)));
            if let Some((page, _)) = pages.get(random.below(pages.len().max(1))) {
                flip(dir.path(), page * 4096 + random.below(4096));
            }
            let Ok(db) = Db::open_read_only(&dir, options()) else {
                break;
            };
            for number in 0..500 {
                let found = db.get(key(number)).map(|kv| kv.map(|kv| kv.value));
                let is_right = |found: Option<_>| found.as_ref() == model.get(&number);
                assert!(found.map_or(true, is_right), "seed {seed}, key {number}");
            }
        }
    }
    assert!(refused_writes > 0);
}

#[test]
fn a_compaction_gets_past_damaged_history() {
    let dir = tempfile::tempdir().unwrap();
    let db = marked_db(dir.path());
    let revision = db.write(&puts(0..5000, &[2; 200])).unwrap();
    db.close().unwrap();
    let content = tree(dir.path());
    for (at, _) in (0..).zip(content.windows(4)).filter(|it| it.1 == b"2500") {
        overwrite(dir.path(), at, b"#");
    }
    let db = Db::open(dir.path(), options()).unwrap();
    db.compact(revision).unwrap();
    until("compacted", || !db.view().compaction_pending());
    assert!(db.damage().places > 0);
    db.put(b"later", b"yes").unwrap();
    assert_eq!(db.get(b"later").unwrap().unwrap().value, b"yes");
}

#[test]
fn a_store_without_a_checkpoint_opens_although_its_first_meta_page_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, options()).unwrap();
    db.put(b"key", b"value").unwrap();
    drop(db);
    flip(dir.path(), 400);
    let db = Db::open(&dir, options()).unwrap();
    assert_eq!(db.get(b"key").unwrap().unwrap().value, b"value");
}
