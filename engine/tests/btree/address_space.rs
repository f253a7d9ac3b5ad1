//! If the system limits the address space of the process, each memory map is sized in proportion to
//! its store.

use std::path::Path;
use std::process::Command;

use varve_engine::backend::{Applied, Backend, StoreHint, TreeId};
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::Disk;
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::disk::psync::PsyncDisk;

use crate::check;

const STORE: &str = "VARVE_TEST_STORE_IN_LITTLE_SPACE";

#[test]
fn a_store_opens_and_grows_in_8_gib_of_address_space() {
    if let Some(path) = std::env::var_os(STORE) {
        return open_and_grow(Path::new(&path));
    }
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new("sh")
        .args(["-c", r#"ulimit -v 8388608 && exec "$0" "$@""#])
        .arg(std::env::current_exe().expect("this test"))
        .args(["--exact", "--nocapture"])
        .arg(std::thread::current().name().unwrap())
        .env(STORE, dir.path().join("store"))
        .output()
        .expect("a shell");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(dir.path().join("store").exists(), "{text}");
}

/// Opens and grows a store. Runs in the child process whose address space is limited.
fn open_and_grow(path: &Path) {
    let open = || Btree::open(&PsyncDisk::new(), path, Options::default());
    let first = open().expect("a new store");
    let mut batch = first.begin().expect("a batch");
    batch.put(TreeId(0), b"key", b"value").expect("put");
    batch.publish(Applied::default()).expect("publish");
    first.checkpoint().expect("checkpoint");
    check(&first);
    // A member that receives a snapshot has two stores open.
    check(&open().expect("a second map"));
    drop(first);

    let path = Path::new(&path);
    let before = std::fs::read(path).expect("the file");
    outgrow_maps(&FrozenDisk::new(), path);
    assert!(std::fs::read(path).expect("the file") == before);
    let _store = outgrow_maps(&PsyncDisk::new(), path);
    Vec::<u8>::new().try_reserve(7 << 30).expect("addresses");
}

/// Writes 70 MiB, so that the file outgrows several maps. Values borrowed from each mapping must
/// stay valid.
fn outgrow_maps(disk: &dyn Disk, path: &Path) -> Btree {
    let store = Btree::open(disk, path, Options::default()).expect("a store");
    if !disk.is_frozen() {
        store.hint(StoreHint::LockInMemory);
    }
    let value = |round: u8| vec![round; 1 << 20];
    let snapshots: Vec<_> = (0..70).map(|_| std::cell::OnceCell::new()).collect();
    let mut borrowed = Vec::new();
    for (round, snapshot) in (0..).zip(&snapshots) {
        let mut batch = store.begin().expect("a batch");
        batch.put(TreeId(0), &[round], &value(round)).expect("put");
        batch.publish(Applied::default()).expect("publish");
        let snapshot = snapshot.get_or_init(|| store.snapshot().expect("a snapshot"));
        borrowed.push(snapshot.get(TreeId(0), &[round]).expect("get"));
        if round % 16 == 0 {
            store.checkpoint().expect("checkpoint");
        }
    }
    let newest = store.snapshot().expect("a snapshot");
    for (round, borrowed) in (0..).zip(borrowed) {
        assert!(borrowed.expect("a value") == value(round), "{round}");
        let read = newest.get(TreeId(0), &[round]).expect("get");
        assert!(read.expect("a value") == value(round), "{round}");
    }
    check(&store);
    store
}

/// The mapping must be small, because an emulator such as qemu-user 7.2 uses memory for each mapped
/// page.
#[test]
fn an_empty_store_maps_little_address_space() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("store");
    let _store = Btree::open(&PsyncDisk::new(), &path, Options::default()).expect("a store");
    let maps = std::fs::read_to_string("/proc/self/maps").expect("the maps");
    let name = path.canonicalize().expect("a path").display().to_string();
    let line = maps.lines().find(|line| line.ends_with(&name));
    let addresses = line.expect("a map").split([' ', '-']).take(2);
    let ends: Vec<_> = addresses
        .flat_map(|it| u64::from_str_radix(it, 16))
        .collect();
    assert_eq!(ends[1] - ends[0], 4 << 20);
}
