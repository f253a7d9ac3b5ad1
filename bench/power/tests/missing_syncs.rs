//! Tests that a simulated power loss exposes each file sync that a deliberate bug omits.

use varve_engine::backend::{Applied, Options, TreeId};
use varve_engine::disk::psync::{PsyncDisk, create_dirs};
use varve_engine::engines::registry::open_store;
use varve_engine::mutations::{Mutation, switch_on};
use varve_power::PowerDisk;

const TREE: TreeId = TreeId(1);

/// Makes a store with one durable key, and cuts the power. Returns whether the key is still there.
fn survives(disk: &PowerDisk, name: &str, seed: u64) -> bool {
    let folder = disk.data_dir().join(format!("{name}-{seed}"));
    let open = || {
        open_store(
            "btree",
            &PsyncDisk::new(),
            &folder.join("store"),
            &Options::default(),
        )
    };
    create_dirs(&folder).unwrap();
    let store = open().unwrap();
    let mut batch = store.begin().unwrap();
    batch.put(TREE, b"key", b"value").unwrap();
    batch.publish(Applied { term: 1, index: 1 }).unwrap();
    store.checkpoint().unwrap();
    disk.cut();
    disk.release();
    drop(store);
    disk.lose(seed).unwrap();
    let state = open().and_then(|store| store.snapshot());
    state.is_ok_and(|state| matches!(state.get(TREE, b"key"), Ok(Some(_))))
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_checkpoint_survives_a_power_loss_unless_file_or_directory_syncs_are_omitted() {
    let folder = tempfile::tempdir().unwrap();
    let Ok(disk) = PowerDisk::new(folder.path(), "disk", &folder.path().join("files")) else {
        return varve_testing::skip::unsupported("no file system that loses power can be mounted");
    };
    for (name, bug) in [
        ("none", None),
        ("files-not-synced", Some(Mutation::FilesNotSynced)),
        ("names-not-synced", Some(Mutation::NamesNotSynced)),
    ] {
        switch_on(bug);
        let lost = (0..20).filter(|seed| !survives(&disk, name, *seed)).count();
        println!("{name}: {lost} of 20 power losses lost a checkpoint");
        assert_eq!(lost > 0, bug.is_some(), "{name}");
    }
}
