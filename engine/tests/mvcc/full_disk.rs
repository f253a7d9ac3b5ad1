//! On a nearly full disk, a deletion and a compaction make room.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use varve_engine::backend::{Applied, Upkeep, VacuumExtent};
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::SimDisk;
use varve_engine::mvcc::{BatchOptions, MvccError, Store};
use varve_types::{
    ClusterVersion, Command, CompactionRequest, DeleteRangeRequest, KeyRange, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest,
};

fn apply<'a>(store: &mut Store, commands: impl IntoIterator<Item = Command<'a>>) -> i64 {
    let mut txn = store.begin(BatchOptions::default()).unwrap();
    txn.follow(ClusterVersion::NEWEST);
    for command in commands {
        txn.apply(&command).unwrap().result.unwrap();
    }
    txn.publish(Applied::default()).unwrap().view.revision()
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    Command::Put(PutRequest::new(key, value))
}

fn compact(store: &mut Store, revision: i64) {
    let physical = false;
    let request = CompactionRequest { revision, physical };
    apply(store, [Command::Compaction(request)]);
}

/// Runs a node's background maintenance until no work is left that the free space allows.
fn tidy(store: &mut Store) {
    loop {
        let step = store.tidy(&mut Upkeep::default(), Instant::now(), false);
        let is_full = matches!(&step, Err(MvccError::Backend(error)) if error.is_no_space());
        let more = !is_full && step.unwrap();
        if more {
            continue;
        }
        if !store.backend().checkpoint_reason(false).is_some() {
            return;
        }
        store.backend().checkpoint().unwrap();
    }
}

#[test]
fn a_deletion_and_a_compaction_free_space_on_a_full_disk() {
    // Each case has the number of keys, the length of their values, the number of old 1 MiB
    // versions, and whether a put follows the deletion.
    for case @ (keys, length, history, is_followed) in [
        (80_000_u32, 1, 8, false),
        (80_000, 1, 0, true),
        (20_000, 500, 0, false),
        (3_000, 4_000, 0, false),
        (8, 1_400_000, 0, false),
    ] {
        println!("{case:?}");
        let disk = SimDisk::new();
        let tree = Btree::open(&disk, Path::new("/store"), Options { map_bytes: 1 << 28 });
        let mut store = Store::open(Arc::new(tree.unwrap())).unwrap();
        let (names, value): (Vec<_>, _) =
            ((0..keys).map(u32::to_be_bytes).collect(), vec![7; length]);
        let filled = apply(&mut store, names.iter().map(|key| put(key, &value)));
        compact(&mut store, filled);
        tidy(&mut store);
        let large = vec![7; 1 << 20];
        apply(&mut store, (0..history).map(|_| put(b"hot", &large)));
        let vacuum = |store: &mut Store| {
            store.backend().checkpoint().unwrap();
            store.backend().start_vacuum(VacuumExtent::All);
            tidy(store);
            disk.used_bytes()
        };
        let full = vacuum(&mut store);
        disk.set_capacity(Some(full + (100 << 10)));

        let delete = DeleteRangeRequest::new(b"\0", b"a");
        let mut revision = apply(&mut store, [Command::DeleteRange(delete)]);
        tidy(&mut store);
        if is_followed {
            revision = apply(&mut store, [put(b"next", b"")]);
        }
        compact(&mut store, revision);
        tidy(&mut store);
        assert!(!store.compaction_pending());
        let left = vacuum(&mut store);
        assert!(left < full * 3 / 4, "{left} of {full} bytes are left");
        store.check().unwrap();
    }
}

#[test]
fn a_large_lease_with_other_keys_between_its_own_ends_on_a_full_disk() {
    for (keys, run) in [(30_000, 1000), (30_000, 50)] {
        let names: Vec<_> = (0..keys).map(|number| format!("{number:0200}")).collect();
        let hashes = [false, true].map(|is_full| {
            let disk = SimDisk::new();
            let tree = Btree::open(&disk, Path::new("/store"), Options { map_bytes: 1 << 28 });
            let mut store = Store::open(Arc::new(tree.unwrap())).unwrap();
            let grant = Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 });
            apply(&mut store, [grant]);
            let puts = names.iter().enumerate().map(|(number, name)| {
                let mut put = PutRequest::new(name.as_bytes(), b"v");
                put.lease = i64::from(number % run != 0);
                Command::Put(put)
            });
            let filled = apply(&mut store, puts);
            store.backend().checkpoint().unwrap();
            disk.set_capacity(is_full.then(|| disk.used_bytes()));

            let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 1 });
            assert_eq!(apply(&mut store, [revoke]), filled + 1);
            let left = store.view().count(KeyRange::From(b"\0"), 0).unwrap();
            assert_eq!(left, (keys / run) as i64);
            compact(&mut store, filled + 1);
            tidy(&mut store);
            store.check().unwrap();
            store.view().hash()
        });
        assert_eq!(hashes[0], hashes[1]);
    }
}

/// The store's newest view must not pin the values that garbage collection frees between two
/// attempts to write the batch.
#[test]
fn a_batch_that_waits_for_space_gets_it_from_garbage_collection() {
    let disk = SimDisk::new();
    let tree = Btree::open(&disk, Path::new("/store"), Options { map_bytes: 1 << 28 });
    let mut store = Store::open(Arc::new(tree.unwrap())).unwrap();
    let (names, value): (Vec<_>, _) = ((0..20_000_u32).map(u32::to_be_bytes).collect(), [7; 500]);
    apply(&mut store, names.iter().map(|key| put(key, &value)));
    let revision = apply(&mut store, names.iter().step_by(4).map(|key| put(key, b"")));
    compact(&mut store, revision);
    tidy(&mut store);
    disk.set_capacity(Some(disk.used_bytes()));
    let free = disk.used_bytes() - store.backend().stats().used_bytes;
    let mut written = 0;
    let keys: Vec<_> = (20_000..20_100_u32).map(u32::to_be_bytes).collect();
    for _ in 0..500 {
        let mut txn = store.begin(BatchOptions::default()).unwrap();
        let applied = keys
            .iter()
            .try_for_each(|key| txn.apply(&put(key, &value)).map(drop));
        match applied.and_then(|()| txn.publish(Applied::default())) {
            Ok(_) => written += 100 * (500 + 70),
            Err(_) => drop(store.backend().checkpoint()),
        }
    }
    assert!(
        free > 3 << 20 && written + (2 << 20) > free,
        "{written} of {free} bytes"
    );
    store.check().unwrap();
}
