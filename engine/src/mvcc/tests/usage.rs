//! The bytes in use, and writes that do not fit.

use std::time::Instant;

use varve_types::{
    ApiError, ClusterVersion, Command, Compare, CompareTarget, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};

use super::Bench;
use crate::layered::Upkeep;
use crate::mvcc::entries::oldest_change;
use crate::mvcc::options::BatchOptions;
use crate::mvcc::usage::always_grows;

fn put(key: &'static [u8], value: &'static [u8]) -> PutRequest<'static> {
    PutRequest::new(key, value)
}

fn delete(key: &'static [u8]) -> DeleteRangeRequest<'static> {
    DeleteRangeRequest::key(key)
}

/// A transaction that puts `key` if it does not exist, and deletes it otherwise.
fn toggle(key: &'static [u8]) -> TxnRequest<'static> {
    TxnRequest {
        compare: vec![Compare::equal(key, CompareTarget::Version(0))],
        success: vec![RequestOp::Put(put(key, b""))],
        failure: vec![RequestOp::DeleteRange(delete(key))],
    }
}

#[test]
fn a_write_over_the_quota_changes_nothing_and_deletions_are_always_accepted() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9 }));
    let in_use = bench.view().bytes_in_use();
    let applied = bench.next();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    // A new key takes an entry in two trees.
    let needed = in_use + 2 * 41 + 5;
    txn.limit_bytes(needed - 1);
    for command in [
        Command::Put(put(b"b", b"value")),
        Command::Txn(toggle(b"b")),
        Command::LeaseGrant(LeaseGrantRequest { id: 8, ttl: 9 }),
    ] {
        txn.limit_bytes(match command {
            Command::Put(_) => needed - 1,
            _ => in_use,
        });
        let reply = txn.apply(&command).unwrap();
        assert_eq!(reply.result, Err(ApiError::NoSpace), "{command:?}");
        assert_eq!((txn.bytes_in_use(), txn.revision()), (in_use, 2));
    }
    txn.limit_bytes(needed);
    assert!(
        txn.apply(&Command::Put(put(b"b", b"value")))
            .unwrap()
            .result
            .is_ok()
    );
    assert_eq!(txn.bytes_in_use(), needed);
    txn.limit_bytes(0);
    for command in [
        Command::Txn(toggle(b"b")),
        Command::DeleteRange(delete(b"a")),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
    ] {
        assert!(txn.apply(&command).unwrap().result.is_ok(), "{command:?}");
    }
    txn.publish(applied).unwrap();
    bench.check();
    bench.compact(bench.revision()).unwrap();
    assert_eq!(bench.view().bytes_in_use(), 0);
}

#[test]
fn always_grows_is_true_only_for_commands_that_put_and_cannot_delete() {
    let only_puts = TxnRequest {
        failure: vec![],
        ..toggle(b"a")
    };
    assert!(always_grows(&Command::Put(put(b"a", b""))));
    assert!(always_grows(&Command::Txn(only_puts.clone())));
    assert!(!always_grows(&Command::Txn(toggle(b"a"))));
    assert!(!always_grows(&Command::Txn(TxnRequest::default())));
    let nested = TxnRequest {
        success: vec![RequestOp::Txn(toggle(b"a"))],
        ..only_puts
    };
    assert!(!always_grows(&Command::Txn(nested)));
    assert!(!always_grows(&Command::DeleteRange(delete(b"a"))));
}

/// Applies a command, and compacts history to stay within `quota`. Returns the compacted revision.
fn within(bench: &mut Bench, quota: u64, command: &Command<'_>) -> i64 {
    let applied = bench.next();
    let before = bench.view().compacted();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    txn.follow(bench.version.unwrap_or(ClusterVersion::NEWEST));
    txn.apply(command).unwrap().result.unwrap();
    let gave_way = txn.give_way(quota).unwrap();
    let compacted = txn.publish(applied).unwrap().view.compacted();
    assert_eq!(gave_way, compacted > before);
    compacted
}

#[test]
fn history_stays_until_nine_tenths_of_the_quota_are_used() {
    // The key takes 100 bytes, and so does each of its old versions.
    let command = Command::Put(put(b"k", &[0; 59]));
    let mut bench = Bench::new();
    while within(&mut bench, 10_000, &command) < 0 {}
    assert_eq!(bench.revision(), 91);
    for _ in 0..100 {
        within(&mut bench, 10_000, &command);
        assert!((8300..=9000).contains(&bench.view().bytes_in_use()));
    }
}

#[test]
fn history_keeps_half_of_the_room_that_large_live_data_leaves() {
    let mut bench = Bench::new();
    bench.put("large", &"v".repeat(92_000));
    for _ in 0..100 {
        within(&mut bench, 100_000, &Command::Put(put(b"k", &[0; 59])));
    }
    let history = bench.view().bytes_in_use() - bench.view().live_bytes();
    assert!((3600..4000).contains(&history), "{history}");
}

#[test]
fn below_cluster_version_8_history_keeps_half_the_free_quota_even_if_removal_lags() {
    // The key takes 100 bytes, and so does each of its old versions.
    let command = Command::Put(put(b"k", &[0; 59]));
    let mut eager = Bench::new();
    let mut lazy = Bench::new();
    eager.version = Some(ClusterVersion(7));
    lazy.version = eager.version;
    let mut compactions = Vec::new();
    for _ in 0..42 {
        let compacted = within(&mut eager, 6500, &command);
        eager.compact_fully();
        assert_eq!(within(&mut lazy, 6500, &command), compacted);
        assert!(lazy.view().bytes_in_use() <= 100 + 3200);
        compactions.push((compacted, lazy.revision()));
    }
    compactions.dedup_by_key(|(compacted, _)| *compacted);
    assert_eq!(compactions, [(-1, 2), (4, 34), (7, 37), (10, 40), (13, 43)]);
    // `oldest_within` also returns compacted revisions, unless their history is already removed.
    let oldest = |bench: &Bench, from, bytes| bench.view().oldest_within(from, bytes).unwrap();
    assert_eq!(oldest(&lazy, 1, u64::MAX), 1);
    assert_eq!(oldest(&lazy, 1, 3500), 8);
    assert_eq!(oldest(&lazy, 9, 3500), 9);
    assert_eq!(oldest(&eager, 1, 3500), 13);
}

#[test]
fn quota_compaction_keeps_the_values_that_the_last_write_replaced_if_they_fit() {
    let mut bench = Bench::new();
    let command = Command::Put(put(b"k", &[0; 59]));
    assert_eq!(within(&mut bench, 200, &command), -1);
    assert_eq!(within(&mut bench, 200, &command), 2);
    assert_eq!(within(&mut bench, 200, &command), 3);
    let deletion = Command::DeleteRange(delete(b"k"));
    assert_eq!(within(&mut bench, 140, &deletion), 5);
    assert_eq!(bench.view().bytes_in_use(), 0);
}

/// The writer is never idle, and the quota compacts thousands of short values to make room for each
/// long one.
#[test]
fn physical_compaction_lags_by_one_step_at_most_when_long_values_follow_short_ones() {
    const QUOTA: u64 = 4_000_000;
    // The writes that make a step due, the last value, and the extra part that the quota compacts.
    const LAG: u64 = (1 << 20) + 100_000 + QUOTA / 16;
    let mut bench = Bench::new();
    let applied = bench.next();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    for _ in 0..40_000 {
        txn.apply(&Command::Put(put(b"k", b""))).unwrap();
    }
    txn.publish(applied).unwrap();
    let mut upkeep = Upkeep::default();
    let now = Instant::now();
    bench.store.tidy(&mut upkeep, now, false).unwrap();
    let value = "v".repeat(100_000);
    for _ in 0..100 {
        within(&mut bench, QUOTA, &Command::Put(super::put("k", &value)));
        if bench.store.is_tidy_due() {
            bench.store.tidy(&mut upkeep, now, false).unwrap();
        }
        let view = bench.view();
        let stored = oldest_change(view.read()).unwrap().unwrap().main;
        let most = view.bytes_in_use() + LAG;
        assert_eq!(view.oldest_within(stored, most).unwrap(), stored);
    }
    assert!(bench.store.removed_changes() > 40_060);
}

/// The quota's count should roughly match the store size that operators see.
#[test]
fn the_bytes_counted_for_the_quota_are_close_to_the_size_of_the_pages_in_use() {
    for (bytes, keys, versions) in [
        (10, 20_000, 1),
        (100, 10_000, 3),
        (1000, 4000, 2),
        (20_000, 200, 2),
    ] {
        let mut bench = Bench::new();
        let value = "v".repeat(bytes);
        for version in 0..versions {
            for number in 0..keys {
                // The keys are written in scattered order.
                let key = (number as u32 + version).wrapping_mul(0x9e37_79b1);
                bench.put(&format!("/registry/pods/{key:08x}"), &value);
            }
        }
        for _ in 0..3 {
            bench.store.backend().checkpoint().unwrap();
            bench.put("k", "");
        }
        let counted = bench.view().bytes_in_use() as f64;
        let used = bench.store.backend().stats().used_bytes as f64;
        println!(
            "{keys} keys of {bytes} bytes, {versions} versions: {:.2}",
            used / counted
        );
        assert!((0.7..1.8).contains(&(used / counted)), "{used} {counted}");
    }
}
