//! etcd's rules of transactions, one by one.

use varve_types::{
    ApiError, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Event, EventKind,
    PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

use super::super::{BatchOptions, MvccError, RangeLimits};
use super::{Bench, all, put, show};

fn op<'a>(key: &'a str, value: &'a str) -> RequestOp<'a> {
    RequestOp::Put(put(key, value))
}

fn delete(key: &str) -> RequestOp<'_> {
    RequestOp::DeleteRange(DeleteRangeRequest::key(key.as_bytes()))
}

fn read_all() -> RequestOp<'static> {
    RequestOp::Range(all())
}

fn read_at(revision: i64) -> RequestOp<'static> {
    RequestOp::Range(RangeRequest { revision, ..all() })
}

fn compare<'a>(
    key: &'a str,
    range_end: &'a str,
    result: CompareResult,
    target: CompareTarget<'a>,
) -> Compare<'a> {
    Compare {
        result,
        target,
        key: key.as_bytes(),
        range_end: range_end.as_bytes(),
    }
}

fn of(success: Vec<RequestOp<'_>>) -> TxnRequest<'_> {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

/// Returns one string for each range in a reply.
fn reads(response: &TxnResponse) -> Vec<String> {
    let mut found = Vec::new();
    for response in &response.responses {
        match response {
            ResponseOp::Range(range) => found.push(show(&range.kvs)),
            ResponseOp::Txn(nested) => found.extend(reads(nested)),
            _ => {}
        }
    }
    found
}

#[test]
fn all_writes_of_a_txn_share_one_revision() {
    let mut bench = Bench::new();
    bench
        .txn(of(vec![op("a", "1"), op("b", "2"), delete("z")]))
        .unwrap();
    assert_eq!(bench.revision(), 2);
    bench.txn(of(vec![op("c", "3"), delete("a")])).unwrap();
    assert_eq!(bench.revision(), 3);
    assert_eq!(bench.dump(0), "b=2 c=3");
    assert_eq!(bench.dump(2), "a=1 b=2");
}

#[test]
fn a_txn_that_writes_nothing_does_not_bump_the_revision() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.txn(of(vec![read_all(), delete("z")])).unwrap();
    bench.txn(of(vec![])).unwrap();
    assert_eq!(bench.revision(), 2);
}

#[test]
fn a_read_in_a_txn_sees_the_earlier_writes_of_that_txn() {
    let mut bench = Bench::new();
    bench.put("a", "0");
    let response = bench
        .txn(of(vec![
            read_all(),
            op("a", "1"),
            read_all(),
            delete("b"),
            op("c", "2"),
            read_all(),
        ]))
        .unwrap();
    assert_eq!(reads(&response), ["a=0", "a=1", "a=1 c=2"]);
}

#[test]
fn a_read_at_an_explicit_revision_does_not_see_the_earlier_writes_of_its_txn() {
    let mut bench = Bench::new();
    bench.put("a", "0");
    bench.put("b", "0");
    let response = bench
        .txn(of(vec![
            op("a", "1"),
            delete("b"),
            op("c", "1"),
            read_at(3),
            read_at(2),
            read_all(),
        ]))
        .unwrap();
    assert_eq!(reads(&response), ["a=0 b=0", "a=0", "a=1 c=1"]);
}

#[test]
fn a_txn_can_compare_the_value_version_create_revision_mod_revision_and_lease() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("a", "2");
    for (result, target, expected) in [
        (Equal, CompareTarget::Value(b"2"), true),
        (Greater, CompareTarget::Value(b"1"), true),
        (Less, CompareTarget::Value(b"2"), false),
        (NotEqual, CompareTarget::Value(b"2"), false),
        (Equal, CompareTarget::Version(2), true),
        (Equal, CompareTarget::Create(2), true),
        (Greater, CompareTarget::Mod(2), true),
        (Less, CompareTarget::Mod(3), false),
        (Equal, CompareTarget::Lease(0), true),
    ] {
        let txn = TxnRequest {
            compare: vec![compare("a", "", result, target)],
            ..TxnRequest::default()
        };
        assert_eq!(
            bench.txn(txn).unwrap().succeeded,
            expected,
            "{result:?} {target:?}"
        );
    }
}

#[test]
fn a_missing_key_has_zero_version_revisions_and_lease_and_fails_every_value_compare() {
    use CompareResult::{Equal, NotEqual};
    let mut bench = Bench::new();
    for (result, target, expected) in [
        (Equal, CompareTarget::Version(0), true),
        (Equal, CompareTarget::Create(0), true),
        (Equal, CompareTarget::Mod(0), true),
        (Equal, CompareTarget::Lease(0), true),
        (NotEqual, CompareTarget::Version(0), false),
        (Equal, CompareTarget::Value(b""), false),
        (NotEqual, CompareTarget::Value(b"x"), false),
    ] {
        for range_end in ["", "z", "\0"] {
            let txn = TxnRequest {
                compare: vec![compare("a", range_end, result, target)],
                ..TxnRequest::default()
            };
            assert_eq!(bench.txn(txn).unwrap().succeeded, expected);
        }
    }
}

#[test]
fn a_range_compare_must_hold_for_all_keys() {
    let mut bench = Bench::new();
    bench.put("a1", "x");
    bench.put("a2", "x");
    bench.put("b", "y");
    for (range_end, expected) in [("b", true), ("c", false), ("\0", false)] {
        let value = CompareTarget::Value(b"x");
        let txn = TxnRequest {
            compare: vec![compare("a", range_end, CompareResult::Equal, value)],
            ..TxnRequest::default()
        };
        assert_eq!(bench.txn(txn).unwrap().succeeded, expected);
    }
}

#[test]
fn nested_compares_see_the_state_before_the_txn() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    let nested = RequestOp::Txn(TxnRequest {
        compare: vec![compare(
            "b",
            "",
            CompareResult::Equal,
            CompareTarget::Version(0),
        )],
        success: vec![op("c", "then"), read_all()],
        failure: vec![op("c", "else")],
    });
    let response = bench.txn(of(vec![op("b", "1"), nested])).unwrap();
    assert_eq!(reads(&response), ["a=1 b=1 c=then"]);
    assert_eq!(bench.revision(), 3);
}

#[test]
fn a_future_revision_in_the_branch_not_taken_does_not_fail_the_txn() {
    let mut bench = Bench::new();
    let txn = TxnRequest {
        success: vec![op("a", "1")],
        failure: vec![read_at(99)],
        ..TxnRequest::default()
    };
    assert!(bench.txn(txn).is_ok());
}

#[test]
fn a_txn_that_reads_a_future_or_compacted_revision_fails_and_changes_nothing() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("a", "2");
    bench.put("a", "3");
    bench.compact(3).unwrap();
    for (revision, error) in [(5, ApiError::FutureRevision), (2, ApiError::Compacted)] {
        let deep = RequestOp::Txn(of(vec![read_at(revision)]));
        assert_eq!(bench.txn(of(vec![op("b", "1"), deep])), Err(error));
    }
    let missing = RequestOp::Put(PutRequest {
        ignore_value: true,
        ..put("none", "")
    });
    assert_eq!(
        bench.txn(of(vec![op("b", "1"), missing])),
        Err(ApiError::KeyNotFound)
    );
    let lease = RequestOp::Put(PutRequest {
        lease: 1,
        ..put("c", "")
    });
    assert_eq!(
        bench.txn(of(vec![op("b", "1"), lease])),
        Err(ApiError::LeaseNotFound)
    );
    assert_eq!(bench.revision(), 4);
    assert_eq!(bench.dump(0), "a=3");
}

#[test]
fn a_txn_that_puts_a_key_twice_is_also_rejected_at_apply_time() {
    let mut bench = Bench::new();
    let txn = of(vec![op("a", "1"), op("a", "2")]);
    assert_eq!(bench.txn(txn), Err(ApiError::DuplicateKey));
    assert_eq!(bench.revision(), 1);
}

#[test]
fn the_limit_on_operations_is_not_enforced_when_a_txn_is_applied() {
    let mut bench = Bench::new();
    let keys: Vec<String> = (0..200).map(|number| format!("k{number:03}")).collect();
    let txn = of(keys.iter().map(|key| op(key, "v")).collect());
    assert!(bench.txn(txn).is_ok());
    assert_eq!(bench.view().count(super::ALL, 0).unwrap(), 200);
}

/// Returns a store with 5,000 keys. Scanning all of them 200 times uses up a transaction's read
/// budget.
fn with_many_keys() -> Bench {
    let mut bench = Bench::new();
    let keys: Vec<String> = (0..5000).map(|number| format!("k{number:04}")).collect();
    bench
        .txn(of(keys.iter().map(|key| op(key, "v")).collect()))
        .unwrap();
    bench
}

#[test]
fn a_txn_whose_compares_visit_too_many_keys_changes_nothing() {
    let mut bench = with_many_keys();
    let exists = compare("k", "l", CompareResult::Greater, CompareTarget::Version(0));
    let nested = |compares| {
        RequestOp::Txn(TxnRequest {
            compare: vec![exists; compares],
            success: vec![op("b", "1")],
            ..TxnRequest::default()
        })
    };
    let txn = |compares| TxnRequest {
        compare: vec![exists; 100],
        success: vec![op("a", "1"), nested(compares)],
        ..TxnRequest::default()
    };
    let before = bench.view();
    let refused = Err(ApiError::TxnReadsTooMuch);
    assert_eq!(bench.txn(txn(101)), refused);
    // A member with no client waiting for the response reaches the same decision.
    let mut silent = bench.store.begin(BatchOptions::default()).unwrap();
    silent.apply_silent(&Command::Txn(txn(101))).unwrap();
    assert_eq!(silent.revision(), before.revision());
    drop(silent);
    assert_eq!(bench.view().hash(), before.hash());
    assert!(bench.txn(txn(100)).unwrap().succeeded);
    let reading = TxnRequest {
        compare: vec![exists; 201],
        ..TxnRequest::default()
    };
    let error = bench.view().read_txn(&reading).unwrap_err();
    assert_eq!(error.api(), Some(ApiError::TxnReadsTooMuch));
}

#[test]
fn a_short_read_of_a_txn_gives_the_whole_reply_or_none() {
    let view = with_many_keys().view();
    let limits = RangeLimits {
        scanned: 100,
        bytes: 16 << 10,
    };
    let until = |end: &'static str| RangeRequest::new(b"k", end.as_bytes());
    let filtered = RangeRequest {
        min_mod_revision: 3,
        ..all()
    };
    let each_exists = TxnRequest {
        compare: vec![compare(
            "k",
            "l",
            CompareResult::Greater,
            CompareTarget::Version(0),
        )],
        ..TxnRequest::default()
    };
    for (txn, is_short) in [
        (of(vec![RequestOp::Range(until("k0010")); 2]), true),
        (of(vec![RequestOp::Range(until("k0010")); 200]), false),
        (of(vec![read_all()]), false),
        (of(vec![RequestOp::Range(filtered)]), false),
        (each_exists, false),
    ] {
        let whole = view.read_txn_as_etcd(&txn).unwrap();
        assert_eq!(view.read_short_txn(&txn, limits), is_short.then_some(whole));
    }
}

#[test]
fn ranges_of_a_txn_are_truncated_if_they_visit_too_many_keys() {
    let mut bench = with_many_keys();
    let changed_later = RequestOp::Range(RangeRequest {
        min_mod_revision: 3,
        ..all()
    });
    let mut ops = vec![changed_later; 202];
    ops.push(op("a", "1"));
    let answers = bench.txn(of(ops.clone())).unwrap().responses;
    ops.pop();
    let read = bench.view().read_txn(&of(ops)).unwrap().responses;
    for (answers, keys) in [(answers, 5000), (read, 5001)] {
        let cut: Vec<bool> = answers
            .iter()
            .filter_map(|answer| match answer {
                ResponseOp::Range(range) => {
                    assert_eq!(range.count, keys);
                    Some(range.more)
                }
                _ => None,
            })
            .collect();
        assert_eq!((cut[0], cut[198], cut[201]), (false, false, true));
    }
}

#[test]
fn ranges_at_an_old_revision_return_the_same_inside_a_txn_as_outside() {
    let mut bench = with_many_keys();
    let revision = bench.revision();
    bench.delete_with(DeleteRangeRequest::new(b"k", b"k4000"));
    let range = RangeRequest { revision, ..all() };
    let outside = bench.range(&range).unwrap();
    assert_eq!((outside.kvs.len(), outside.count), (5000, 5000));
    let answers = bench.txn(of(vec![RequestOp::Range(range); 30])).unwrap();
    assert!(answers.responses == vec![ResponseOp::Range(outside); 30]);
}

#[test]
fn a_key_that_changes_twice_in_a_txn_has_both_events() {
    // In etcd a later nested transaction may delete a key that an earlier one put.
    let mut bench = Bench::new();
    bench.put("a", "0");
    let first = RequestOp::Txn(of(vec![op("a", "1")]));
    let second = RequestOp::Txn(of(vec![delete("a")]));
    bench.txn(of(vec![first, second])).unwrap();
    assert_eq!(bench.revision(), 3);
    assert_eq!(
        (bench.dump(0), bench.dump(2)),
        (String::new(), "a=0".into())
    );
    bench.compact(3).unwrap();
    bench.compact_fully();
    let events = bench.events_from(3, false).unwrap();
    let values: Vec<_> = events.iter().map(|event| &event.kv.value[..]).collect();
    assert_eq!(values, [&b"1"[..], b""]);
}

#[test]
fn a_txn_may_delete_all_keys_and_then_recreate_one_of_them() {
    let clear = || RequestOp::DeleteRange(DeleteRangeRequest::new(b"\0", b"\0"));
    let mut bench = Bench::new();
    bench.put("a", "0");
    bench.put("b", "0");
    bench.txn(of(vec![clear(), op("a", "1")])).unwrap();
    assert_eq!(
        (bench.dump(3), bench.dump(4)),
        ("a=0 b=0".into(), "a=1".into())
    );
    let reborn = bench
        .view()
        .get(b"a", |kv| (kv.create_revision, kv.version));
    assert_eq!(reborn.unwrap(), Some((4, 1)));
    bench
        .txn(of(vec![clear(), op("a", "2"), clear(), read_all()]))
        .unwrap();
    assert_eq!(
        (bench.dump(4), bench.dump(0)),
        ("a=1".into(), String::new())
    );
    let kinds = |bench: &Bench, from| {
        let events = bench.events_from(from, false).unwrap();
        let event = |event: &Event| (event.kind, event.kv.key.clone());
        events.iter().map(event).collect::<Vec<_>>()
    };
    let event = |kind| (kind, b"a".to_vec());
    let expected = [EventKind::Delete, EventKind::Put, EventKind::Delete].map(event);
    assert_eq!(kinds(&bench, 5), expected);
    let kept = RequestOp::Put(PutRequest {
        ignore_value: true,
        ..put("a", "")
    });
    bench.put("a", "3");
    assert_eq!(
        bench.txn(of(vec![clear(), kept])),
        Err(ApiError::KeyNotFound)
    );
    bench.compact(4).unwrap();
    bench.compact_fully();
    assert_eq!(bench.dump(4), "a=1");
}

#[test]
fn a_read_only_txn_can_run_on_a_read_view_without_the_writer() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("a", "2");
    let nested = RequestOp::Txn(TxnRequest {
        compare: vec![compare(
            "a",
            "",
            CompareResult::Equal,
            CompareTarget::Version(1),
        )],
        success: vec![],
        failure: vec![read_all()],
    });
    let response = bench
        .view()
        .read_txn(&of(vec![read_at(2), nested]))
        .unwrap();
    assert!(response.succeeded);
    assert_eq!(reads(&response), ["a=1", "a=2"]);
    let refused = bench.view().read_txn(&of(vec![read_at(9)]));
    assert_eq!(refused.unwrap_err().api(), Some(ApiError::FutureRevision));
    let write = bench.view().read_txn(&of(vec![op("a", "3")]));
    assert!(matches!(write, Err(MvccError::WriteInReadTxn)));
}
