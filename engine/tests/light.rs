//! A build without features has a store, and refuses those that need a feature. `.ci/light` runs this.
#![cfg(not(any(feature = "codecs", feature = "libraries")))]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use tar::Archive;
use tempfile::{TempDir, tempdir};
use varve_engine::backend::Compression;
#[cfg(feature = "revisions")]
use varve_engine::db::Db;
use varve_engine::db::{DbError, Kv, Options};

fn unpack(fixture: &str) -> TempDir {
    let folder = tempdir().unwrap();
    let path = format!(
        "{}/tests/released/{fixture}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut archive = Archive::new(GzDecoder::new(fs::File::open(path).unwrap()));
    archive.unpack(&folder).unwrap();
    folder
}

/// Returns the content of each file below `folder`.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.append(&mut files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

fn assert_needs<T: std::fmt::Debug>(feature: &str, opened: Result<T, DbError>) {
    let error = opened.unwrap_err();
    assert!(
        error.to_string().contains(&format!("feature `{feature}`")),
        "{error}"
    );
    assert!(!error.is_damage(), "{error}");
}

#[test]
fn a_kv_keeps_long_values_without_any_feature() {
    let folder = tempdir().unwrap();
    let value = "long ".repeat(5000).into_bytes();
    Kv::open(&folder, Options::default())
        .unwrap()
        .put("key", &value)
        .unwrap();
    let kv = Kv::open(&folder, Options::default()).unwrap();
    kv.vacuum().unwrap();
    assert_eq!(kv.get("key").unwrap().unwrap(), value);
}

#[test]
fn a_released_store_without_compression_opens() {
    let folder = unpack("6837613");
    let kv = Kv::open(folder.path().join("kv"), Options::default()).unwrap();
    assert_eq!(kv.check().unwrap().entries, 23);
    #[cfg(feature = "revisions")]
    {
        let db = Db::open(folder.path().join("db"), Options::default()).unwrap();
        db.vacuum().unwrap();
        db.check().unwrap();
        assert!(db.revision() > 300);
    }
}

#[test]
fn a_store_with_compressed_values_is_refused_and_keeps_every_byte() {
    let folder = unpack("deltas-1");
    let before = files(folder.path());
    assert_needs(
        "codecs",
        Kv::open(folder.path().join("kv"), Options::default()),
    );
    #[cfg(feature = "revisions")]
    assert_needs(
        "codecs",
        Db::open(folder.path().join("db"), Options::default()),
    );
    #[cfg(feature = "revisions")]
    assert_needs(
        "codecs",
        Db::open_read_only(folder.path().join("db"), Options::default()),
    );
    assert!(files(folder.path()) == before);
}

#[test]
fn options_that_need_a_feature_are_refused_before_a_directory_is_created() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("new");
    let with_engine = |engine: &str| Options {
        engine: engine.to_owned(),
        ..Options::default()
    };
    let mut with_lz4 = Options::default();
    with_lz4.backend.compression = Compression::Lz4;
    for (feature, options) in [
        ("codecs", with_lz4),
        ("codecs", with_engine("btree:deltas=true")),
        ("libraries", with_engine("./mine.so")),
    ] {
        #[cfg(feature = "revisions")]
        assert_needs(feature, Db::open(&path, options.clone()));
        assert_needs(feature, Kv::open(&path, options));
        assert!(!path.exists());
    }
}
