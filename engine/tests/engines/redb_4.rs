//! A store that a node has written with redb 4, as release 0.5.0 does, opens with today's redb.
#![cfg(feature = "redb")]

use std::fs::File;

use flate2::read::GzDecoder;
use varve_engine::backend::Options;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_engine::mvcc::Store;

#[test]
fn a_store_of_redb_4_opens_with_all_its_keys() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/redb-4.tar.gz");
    let archive = GzDecoder::new(File::open(path).expect("the fixture"));
    tar::Archive::new(archive)
        .unpack(&folder)
        .expect("an archive");
    let opened = registry::open_store(
        "redb",
        &PsyncDisk::new(),
        folder.path(),
        &Options::default(),
    );
    let store = Store::open(opened.expect("the engine opens")).expect("the store opens");
    let view = store.view();
    view.check().expect("an intact store");
    for number in 1..=20 {
        let found = view.get(format!("key{number}").as_bytes(), |kv| kv.value.to_vec());
        let expected = format!("value{number}").into_bytes();
        assert_eq!(found.expect("a read"), Some(expected));
    }
}
