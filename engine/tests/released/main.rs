//! Stores that earlier releases wrote still open, with all keys and old revisions.
//!
//! `9d6d053.tar.gz` and the like are named after the commit of the release, or after a format that
//! has none yet. To add one, run `write_a_fixture` with `--ignored` in a checkout of that commit, and pack the
//! folder that it names.

use std::path::Path;

use flate2::read::GzDecoder;
use tar::Archive;
use varve_engine::db::{Db, Kv, Options, WriteBatch};
use varve_engine::mvcc::{SnapshotFileReader, SnapshotFileWriter, SnapshotSource};
use varve_engine::wal::WalConfig;
use varve_types::{KeyRange, KeyValue};

#[path = "../marks/mod.rs"]
mod marks;
mod old_entries;

const RELEASES: [&str; 6] = [
    "9d6d053", "6837613", "store-3", "deltas-1", "store-4", "store-5",
];

fn options() -> Options {
    Options {
        wal: WalConfig {
            segment_bytes: 1 << 20,
            ..WalConfig::default()
        },
        ..Options::default()
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key{:02}", number * 7 % 23).into_bytes()
}

/// Returns the value of key `number`. Every ninth is about 5,000 bytes long, too long for a leaf.
fn value(number: usize) -> Vec<u8> {
    let length = if number.is_multiple_of(9) { 5000 } else { 9 };
    format!("{number:09}").into_bytes().repeat(length / 9)
}

/// Writes a history with deletions, a compaction, and batches after the last checkpoint.
fn fill(db: &Db) {
    for number in 0..400 {
        match number % 10 {
            7 => drop(db.delete(key(number)).unwrap()),
            8 => {
                let mut batch = WriteBatch::new();
                batch.put(key(number), value(number)).unwrap();
                batch
                    .delete_range(KeyRange::Between(b"key05", b"key08"))
                    .unwrap();
                db.write(&batch).unwrap();
            }
            _ => drop(db.put(key(number), value(number)).unwrap()),
        }
        match number {
            150 => db.compact(100).unwrap(),
            300 => db.checkpoint().unwrap(),
            _ => {}
        }
    }
}

fn fill_kv(kv: &Kv) {
    for number in 0..400 {
        let mut batch = WriteBatch::new();
        batch.put(key(number), value(number)).unwrap();
        kv.write(&batch).unwrap();
        if number == 300 {
            kv.checkpoint().unwrap();
        }
    }
}

/// The stores are not closed, so their logs have batches that are in no checkpoint.
#[test]
#[ignore = "writes the fixture of a release"]
fn write_a_fixture() {
    let folder = tempfile::tempdir().unwrap().keep();
    let options = Options {
        engine: "btree:deltas=true".to_owned(),
        ..options()
    };
    let db = Db::open(folder.join("db"), options.clone()).unwrap();
    let kv = Kv::open(folder.join("kv"), options).unwrap();
    fill(&db);
    fill_kv(&kv);
    let mut source = SnapshotSource::new(db.view());
    let mut writer = SnapshotFileWriter::compressed(Vec::new()).unwrap();
    while let Some(chunk) = source.next_chunk(20_000).unwrap() {
        writer.push(&chunk).unwrap();
    }
    std::fs::write(folder.join("snapshot"), writer.finish().unwrap().0).unwrap();
    println!("{}", folder.display());
    std::mem::forget((db, kv));
}

fn keys(db: &Db, revision: i64) -> Vec<KeyValue> {
    let found = db.iter(KeyRange::From(b""), revision);
    found.map(Result::unwrap).collect()
}

#[test]
fn stores_of_earlier_releases_open_with_all_their_data() {
    let folder = tempfile::tempdir().unwrap();
    let new = Db::open(folder.path().join("new"), options()).unwrap();
    fill(&new);
    for release in RELEASES {
        let path = folder.path().join(release);
        let fixture = format!(
            "{}/tests/released/{release}.tar.gz",
            env!("CARGO_MANIFEST_DIR")
        );
        let fixture = std::fs::File::open(fixture).unwrap();
        Archive::new(GzDecoder::new(fixture)).unpack(&path).unwrap();
        // The read-only open upgrades the format in memory only. The second open upgrades the
        // files, and the third finds an upgraded store.
        let tree = || std::fs::read(path.join("db/tree.btree")).unwrap();
        let released = tree();
        for open in [Db::open_read_only, Db::open, Db::open] {
            let old = open(path.join("db"), options()).unwrap();
            old.check().unwrap();
            let old_view = old.view();
            let new_view = new.view();
            assert_eq!(old_view.revision(), new_view.revision());
            assert_eq!(old_view.compacted(), new_view.compacted());
            assert_eq!(old_view.hash(), new_view.hash());
            assert_eq!(old_view.bytes_in_use(), new_view.bytes_in_use());
            for revision in new_view.compacted()..=new_view.revision() {
                assert_eq!(keys(&old, revision), keys(&new, revision), "{revision}");
            }
            let is_read_only = old.checkpoint().is_err();
            old.close().unwrap();
            assert_eq!(tree() == released, is_read_only);
        }
        if release == "deltas-1" {
            let file = std::fs::read(path.join("snapshot")).unwrap();
            let reader = SnapshotFileReader::new(&file[..], file.len() as u64).unwrap();
            assert_eq!(
                reader.verify().unwrap().info().unwrap().hash,
                new.view().hash()
            );
        }
        compare_kv(
            &path.join("kv"),
            &folder.path().join(format!("kv-{release}")),
        );
    }
}

fn compare_kv(old: &Path, new: &Path) {
    let old = Kv::open(old, options()).unwrap();
    let new = Kv::open(new, options()).unwrap();
    fill_kv(&new);
    for number in 0..23 {
        let found = old.get(key(number)).unwrap();
        let expected = new.get(key(number)).unwrap();
        assert!(expected.is_some());
        assert_eq!(found, expected);
    }
}
