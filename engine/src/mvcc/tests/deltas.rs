//! A store fares no worse with deltas than without: in reads of the disk, in sizes, and with damage.

use std::ops::Bound;
use std::path::Path;
use std::time::{Duration, Instant};

use varve_types::{
    ClusterVersion, Compare, CompareTarget, LeaseGrantRequest, LeaseRevokeRequest, RequestOp,
};

use super::*;
use crate::backend::VacuumExtent;
use crate::btree::{Btree, Options};
use crate::compression::compressed::Compression;
use crate::disk::sim::Rng;
use crate::disk::{Disk, OpenMode, SimDisk};
use crate::layered::{LayeredStore, Upkeep};
use crate::mvcc::{DeletionLimits, LATEST, LiveEvents, MvccError, UNDO_LOG};

const KEYS: u64 = 40;
const LEASE: i64 = 0x7fff_1234_5678_9abc;

fn path() -> &'static Path {
    Path::new("/store")
}

fn text(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    Vec::from_iter((0..length).map(|_| b'a' + rng.below(16) as u8))
}

fn key(number: u64) -> [u8; 2] {
    [b'k', number as u8]
}

/// Returns a value that begins like all others, and ends with 200 bytes of this version alone.
fn object(number: u64, version: u64) -> Vec<u8> {
    [common_part(3000), own_part(number, version)].concat()
}

/// Returns bytes that compress by their zeroes alone, so that the bytes after them stay as they are.
fn common_part(length: usize) -> Vec<u8> {
    let mut rng = Rng::new(0);
    let mut part = Vec::from_iter((0..length / 5).map(|_| rng.below(256) as u8));
    part.resize(length, 0);
    part
}

/// Returns bytes that no compression changes.
fn own_part(number: u64, version: u64) -> Vec<u8> {
    let mut rng = Rng::new(1 + (number << 8 | version));
    Vec::from_iter((0..200).map(|_| rng.below(256) as u8))
}

fn engine(disk: &SimDisk, has_deltas: bool) -> LayeredStore {
    let tree = Btree::open(disk, path(), Options { map_bytes: 1 << 28 });
    let tree = Arc::new(tree.unwrap());
    if has_deltas {
        return LayeredStore::new(tree, Compression::Dense).unwrap();
    }
    tree.into()
}

/// Returns a reopened store with two versions of each key, in which a byte of each value is damaged.
/// All keys have a lease.
fn damaged(has_deltas: bool) -> Store {
    damaged_with(has_deltas, 3000)
}

/// Like [`damaged`], with values that share `common_bytes`.
fn damaged_with(has_deltas: bool, common_bytes: usize) -> Store {
    let common = common_part(common_bytes);
    let disk = SimDisk::new();
    let mut bench = Bench::on(engine(&disk, has_deltas));
    let grant = LeaseGrantRequest { id: LEASE, ttl: 9 };
    bench.done(&Command::LeaseGrant(grant));
    bench.put_with(PutRequest::new(b"first", &common)).unwrap();
    let unused = text(u64::MAX, 3000);
    for _ in 0..2 {
        bench.put_with(PutRequest::new(b"gone", &unused)).unwrap();
    }
    bench.delete("gone");
    let versions = || (0..2).flat_map(|version| (0..KEYS).map(move |number| (number, version)));
    for (number, version) in versions() {
        let key = key(number);
        let value = [&common[..], &own_part(number, version)].concat();
        let put = PutRequest::new(&key, &value);
        bench
            .put_with(PutRequest {
                lease: LEASE,
                ..put
            })
            .unwrap();
    }
    bench.store.backend().checkpoint().unwrap();
    drop(bench);
    corrupt(
        &disk,
        versions().map(|(number, version)| own_part(number, version)[100..].to_vec()),
    );
    Store::open(engine(&disk, has_deltas)).unwrap()
}

/// Changes the first byte of each of these parts of the store's file.
fn corrupt(disk: &SimDisk, parts: impl IntoIterator<Item = Vec<u8>>) {
    let file = disk.open(path(), OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    drop(file);
    for part in parts {
        let at = bytes.windows(32).position(|it| it == &part[..32]).unwrap();
        disk.corrupt(path(), at as u64, 1).unwrap();
    }
}

/// Applies a command as a member does.
fn run(store: &mut Store, command: &Command<'_>, is_watched: bool) -> (Reply, LiveEvents) {
    let applied = store.view().applied();
    let options = BatchOptions {
        collect_events: is_watched,
        ..BatchOptions::default()
    };
    let mut txn = store.begin(options).unwrap();
    txn.follow(ClusterVersion::NEWEST);
    let reply = txn.apply(command).unwrap();
    (reply, txn.publish(applied).unwrap().events)
}

fn compact_all(store: &mut Store) {
    let request = CompactionRequest {
        revision: store.view().revision(),
        physical: false,
    };
    run(store, &Command::Compaction(request), false);
    finish_upkeep(store);
}

pub(super) fn finish_upkeep(store: &mut Store) {
    while store
        .tidy(&mut Upkeep::default(), Instant::now(), false)
        .unwrap()
    {}
}

fn keys() -> RangeRequest<'static> {
    RangeRequest::new(b"k", b"l")
}

#[test]
fn lists_of_keys_sizes_compactions_and_sweeps_read_no_value() {
    for has_deltas in [false, true] {
        let mut store = damaged(has_deltas);
        let view = store.view();
        let list = RangeRequest {
            keys_only: true,
            ..keys()
        };
        assert_eq!(view.range(&list).unwrap().kvs.len() as u64, KEYS);
        let key = &key(1)[..];
        view.range(&RangeRequest {
            key,
            range_end: b"",
            ..list
        })
        .unwrap();
        let sums = view.live_sums(KeyRange::Between(b"k", b"l")).unwrap();
        assert!((3200 * KEYS..3250 * KEYS).contains(&sums.bytes), "{sums:?}");
        drop(view);
        compact_all(&mut store);
        if has_deltas {
            // The engine's vacuum, which moves values, begins only after the sweep.
            store.backend().start_vacuum(VacuumExtent::All);
            let has_swept = (0..9).any(|_| {
                let upkeep = &mut Upkeep::default();
                store.tidy(upkeep, Instant::now(), false).unwrap();
                store.backend().value_stats().removed_bases > 0
            });
            assert!(has_swept);
        }
        store.view().get(key, |_| ()).unwrap_err();
    }
}

#[test]
fn a_damaged_value_can_be_overwritten_and_deleted_in_each_way() {
    let key = key(3);
    let value = object(3, 9);
    let put = PutRequest::new(&key, &value);
    let delete = DeleteRangeRequest::key(&key);
    let compared = TxnRequest {
        compare: vec![Compare::equal(&key, CompareTarget::Version(2))],
        success: vec![RequestOp::DeleteRange(delete)],
        failure: Vec::new(),
    };
    let commands = [
        (Command::Put(put), KEYS),
        (Command::DeleteRange(delete), KEYS - 1),
        (Command::Txn(compared), KEYS - 1),
        (Command::DeleteRange(DeleteRangeRequest::new(b"k", b"l")), 0),
        (Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }), 0),
    ];
    for (command, left) in &commands {
        let hashes =
            [(false, false), (true, false), (true, true)].map(|(has_deltas, is_watched)| {
                let mut store = damaged(has_deltas);
                store.limit_deletions(DeletionLimits {
                    piece_keys: 4,
                    pieces_at_once: 2,
                });
                let (reply, live) = run(&mut store, command, is_watched);
                reply.result.unwrap();
                assert_eq!(matches!(live, LiveEvents::ReadFromStore { .. }), is_watched);
                let replayed = events(
                    &store.view(),
                    ALL,
                    reply.revision,
                    EventLimits::default(),
                    false,
                );
                assert_eq!(replayed.unwrap().len() as u64, (KEYS - left).max(1));
                compact_all(&mut store);
                let view = store.view();
                assert_eq!(view.count(keys().range(), 0).unwrap() as u64, *left);
                if *left == 0 {
                    view.check()
                        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
                }
                (view.hash(), view.bytes_in_use())
            });
        assert!(hashes.iter().all(|it| *it == hashes[0]), "{command:?}");
    }
}

#[test]
fn a_short_damaged_value_can_be_overwritten_and_deleted_and_its_lease_revoked() {
    for (has_deltas, common_bytes) in [(true, 500), (true, 0), (false, 0)] {
        replace_all(damaged_with(has_deltas, common_bytes));
    }
}

fn replace_all(mut store: Store) {
    for command in [
        Command::Put(PutRequest::new(&key(3), b"new")),
        Command::DeleteRange(DeleteRangeRequest::key(&key(4))),
        Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }),
    ] {
        run(&mut store, &command, true).0.result.unwrap();
    }
    compact_all(&mut store);
    assert_eq!(store.view().range(&keys()).unwrap().kvs.len(), 1);
    store.view().check().unwrap();
}

#[test]
fn a_transaction_that_lists_many_damaged_values_says_whether_it_has_written() {
    let mut store = damaged_with(false, 9000);
    let list = RequestOp::Range(keys());
    let creation = Command::Txn(TxnRequest {
        compare: vec![Compare::equal(b"new", CompareTarget::Version(0))],
        success: vec![RequestOp::Put(put("new", "")), list.clone()],
        failure: vec![list],
    });
    for error in [ApiError::ReplyDamaged, ApiError::Corrupt] {
        assert_eq!(run(&mut store, &creation, false).0.result, Err(error));
    }
}

#[test]
fn a_long_record_of_another_layer_survives_damage_to_the_values_around_it() {
    let mut store = Store::open(engine(&SimDisk::new(), true)).unwrap();
    let users = text(1, 3000);
    let value = text(2, 100);
    let mut txn = store.begin(BatchOptions::default()).unwrap();
    txn.apply(&Command::Put(PutRequest::new(b"key", &value)))
        .unwrap();
    txn.put_meta(b"users", &users).unwrap();
    txn.publish(Applied { term: 1, index: 1 }).unwrap();
    let disk = SimDisk::new();
    let target = engine(&disk, true);
    copy(store.view(), target.clone(), 100_000).unwrap();
    target.checkpoint().unwrap();
    drop(target);
    corrupt(&disk, [value]);
    let view = Store::open(engine(&disk, true)).unwrap().view();
    view.get(b"key", |_| ()).unwrap_err();
    assert_eq!(view.meta(b"users").unwrap(), Some(users));
}

#[test]
fn a_watch_with_previous_values_passes_the_damaged_ones_of_other_keys() {
    let mut store = damaged(true);
    run(&mut store, &Command::Put(put("first", "new")), false);
    let first = KeyRange::One(b"first");
    let found = events(&store.view(), first, 1, EventLimits::default(), true).unwrap();
    assert_eq!(found[1].prev_kv.as_ref().unwrap().value, common_part(3000));
}

#[test]
fn a_write_whose_reply_needs_a_damaged_value_takes_effect_and_says_so() {
    let (key, other) = (key(3), key(4));
    let put = PutRequest::new(&key, b"new");
    let delete = |key, end| DeleteRangeRequest {
        prev_kv: true,
        ..DeleteRangeRequest::new(key, end)
    };
    let read_and_put = TxnRequest {
        success: vec![
            RequestOp::Range(RangeRequest::key(&other)),
            RequestOp::Put(put),
        ],
        ..TxnRequest::default()
    };
    for command in [
        Command::Put(PutRequest {
            prev_kv: true,
            ..put
        }),
        Command::DeleteRange(delete(&key, b"")),
        Command::DeleteRange(delete(b"k", b"l")),
        Command::Txn(read_and_put),
    ] {
        for pieces_at_once in [0, 4] {
            let mut store = damaged(true);
            store.limit_deletions(DeletionLimits {
                pieces_at_once,
                ..DeletionLimits::default()
            });
            let before = store.view().revision();
            let (reply, _) = run(&mut store, &command, false);
            assert_eq!(
                (reply.revision, reply.result),
                (before + 1, Err(ApiError::ReplyDamaged))
            );
            let value = store.view().get(&key, |kv| kv.value.to_vec()).unwrap();
            assert!(value.is_none_or(|it| it == b"new"));
        }
    }
}

#[test]
fn a_snapshot_gives_a_store_of_about_the_size_of_its_source() {
    let mut source = Bench::on(engine(&SimDisk::new(), true));
    for version in 0..20 {
        for number in 0..KEYS {
            let value = [text(0, 1500), text(number + 1, 4000), vec![version]].concat();
            source
                .put_with(PutRequest::new(&key(number), &value))
                .unwrap();
        }
    }
    source.delete_with(DeleteRangeRequest::new(b"k", &key(KEYS / 4)));
    let target = engine(&SimDisk::new(), true);
    copy(source.view(), target.clone(), 100_000).unwrap();
    let [before, after] = [&source, &Bench::on(target)].map(|it| it.view().stored_bytes().unwrap());
    // The newest version of a key is loaded first, and so without a base.
    assert!(after < 2 * before, "{before}, {after}");
}

#[test]
fn the_sums_count_plain_bytes_and_the_stored_bytes_stay_known() {
    let [plain, deltas] = [false, true].map(|has_deltas| {
        let mut bench = Bench::on(engine(&SimDisk::new(), has_deltas));
        for number in 0..3 * KEYS {
            let value = &object(number, 0)[number as usize * 18..];
            bench
                .put_with(PutRequest::new(&key(number % KEYS), value))
                .unwrap();
        }
        bench.delete_with(DeleteRangeRequest::new(&key(5), &key(9)));
        bench
    });
    let sums = |bench: &Bench, tree, end| {
        let bounds = (Bound::Unbounded, Bound::Excluded(&key(end)[..]));
        bench.view().read().sums(tree, bounds).unwrap()
    };
    for end in 0..=KEYS {
        assert_eq!(sums(&plain, LATEST, end), sums(&deltas, LATEST, end));
    }
    assert!(sums(&deltas, UNDO_LOG, 0).bytes < sums(&plain, UNDO_LOG, 0).bytes / 2);
    let [plain, deltas] = [plain, deltas].map(|it| it.view().stored_bytes().unwrap());
    assert!(deltas < plain / 2, "{plain}, {deltas}");
}

#[test]
fn bases_are_swept_although_each_batch_leaves_history_to_compact() {
    let mut bench = Bench::on(engine(&SimDisk::new(), true));
    let mut upkeep = Upkeep::default();
    let start = Instant::now();
    for round in 0..400 {
        bench
            .put_with(PutRequest::new(b"key", &text(round / 2, 8000)))
            .unwrap();
        bench.compact(bench.revision()).unwrap();
        let now = start + Duration::from_secs(round);
        bench.store.tidy(&mut upkeep, now, false).unwrap();
        bench.store.backend().checkpoint().unwrap();
    }
    let stored = bench.view().stored_bytes().unwrap();
    assert!(stored < 600_000, "{stored}");
}

fn vacuum(store: &mut Store) {
    store.backend().start_vacuum(VacuumExtent::All);
    while store.backend().vacuums() {
        let stepped = store.tidy(&mut Upkeep::default(), Instant::now(), false);
        if let Err(error) = stepped {
            assert!(matches!(&error, MvccError::Backend(it) if it.is_no_space()));
        }
        store.backend().checkpoint().unwrap();
    }
}

#[test]
fn a_history_stays_short_when_a_vacuum_removes_its_first_version_whatever_the_setting() {
    // LZ4 shrinks only the first of these values.
    for (mut value, compression) in [
        (common_part(900), Compression::None),
        (text(1, 900), Compression::Dense),
    ] {
        let tree = engine(&SimDisk::new(), false).into_engine();
        let mut bench = Bench::on(LayeredStore::new(tree.clone(), Compression::Dense).unwrap());
        for version in 0..100 {
            value[500] = version;
            bench.put_with(PutRequest::new(b"key", &value)).unwrap();
        }
        bench.compact(5).unwrap();
        finish_upkeep(&mut bench.store);
        let before = bench.view().stored_bytes().unwrap();
        drop(bench);
        let mut bench = Bench::on(LayeredStore::new(tree, compression).unwrap());
        vacuum(&mut bench.store);
        assert!(bench.store.backend().value_stats().rebased_values > 90);
        let after = bench.view().stored_bytes().unwrap();
        assert!(after < before + before / 5, "{before}, {after}");
    }
}

#[test]
fn a_vacuum_removes_old_bases_in_rounds_if_the_disk_cannot_hold_all_new_ones() {
    let disk = SimDisk::new();
    let mut bench = Bench::on(engine(&disk, true));
    for number in (0..2).flat_map(|_| 0..250) {
        let value = text(number, 60_000);
        (bench.put_with(PutRequest::new(&key(number), &value))).unwrap();
    }
    compact_all(&mut bench.store);
    bench.store.backend().checkpoint().unwrap();
    disk.set_capacity(Some(disk.used_bytes() + (2 << 20)));
    vacuum(&mut bench.store);
    let stats = bench.store.backend().value_stats();
    assert_eq!((stats.unerased, stats.base_bytes), (None, 0));
}
