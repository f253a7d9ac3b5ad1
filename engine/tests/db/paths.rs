//! Tests that an open store keeps using its directory when the working directory or a symlink
//! changes.

use std::env::set_current_dir;
use std::fs;
use std::os::unix::fs::symlink;

use varve_engine::db::{Kv, Options};

use crate::{in_own_process, options};

/// Fills many segments of the log.
fn fill(kv: &Kv) {
    for number in 0..100 {
        kv.put([number], [number; 10_000]).unwrap();
    }
}

#[test]
fn an_open_store_keeps_its_paths_when_the_working_directory_changes() {
    in_own_process("", |dir| {
        let open = |place| {
            fs::create_dir_all(dir.join(place)).unwrap();
            set_current_dir(dir.join(place)).unwrap();
            let wal_dir = Some("log".into());
            let options = Options {
                wal_dir,
                ..options()
            };
            Kv::open("store", options).unwrap()
        };
        let ours = open("ours");
        open("other").put(b"key", b"value").unwrap();
        fill(&ours);
        assert_eq!(ours.path(), dir.canonicalize().unwrap().join("ours/store"));
        ours.close().unwrap();
        assert_eq!(open("ours").iter().unwrap().count(), 100);
        assert_eq!(open("other").iter().unwrap().count(), 1);
    });
}

#[test]
fn retargeting_a_symlink_does_not_redirect_the_writes_of_an_open_store() {
    let dir = tempfile::tempdir().unwrap();
    let [link, ours, other] = ["link", "ours", "other"].map(|name| dir.path().join(name));
    for store in [&ours, &other] {
        Kv::open(store, options()).unwrap();
    }
    symlink(&ours, &link).unwrap();
    let kv = Kv::open(&link, options()).unwrap();
    fs::remove_file(&link).unwrap();
    symlink(&other, &link).unwrap();
    fill(&kv);
    drop(kv);
    let count = |store| Kv::open(store, options()).unwrap().iter().unwrap().count();
    assert_eq!([ours, other].map(count), [100, 0]);
}
