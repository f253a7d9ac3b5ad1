//! Limits of replies: a range is truncated and sets `more`. If the previous values are too large,
//! the command is refused before it changes anything.

use varve_types::{MAX_REPLY_BYTES, RequestOp, ResponseOp};

use super::super::reply_bytes;
use super::*;
use crate::compression::compressed::Compression;
use crate::layered::LayeredStore;

/// Writes keys `k00` to `k63`, whose previous values make a reply of exactly the limit.
fn full(engine: &'static str, one_more_byte: bool) -> Bench {
    let mut bench = Bench::on(Engine::new(engine).backend());
    let length = MAX_REPLY_BYTES / 64 - KeyValue::LEAST_SIZE - 3;
    let value = "v".repeat(length + 1);
    for number in 0..64 {
        let longer = usize::from(one_more_byte && number == 40);
        bench.put(&format!("k{number:02}"), &value[..length + longer]);
    }
    bench
}

fn delete_all(prev_kv: bool) -> DeleteRangeRequest<'static> {
    DeleteRangeRequest {
        key: b"k",
        range_end: b"l",
        prev_kv,
        ..DeleteRangeRequest::default()
    }
}

/// Returns a transaction of two range deletions with a put between them. All three request their
/// previous values.
fn in_pieces() -> TxnRequest<'static> {
    let part = |key, range_end| {
        RequestOp::DeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: true,
            ..DeleteRangeRequest::default()
        })
    };
    let replace = PutRequest {
        prev_kv: true,
        ..put("k30", "new")
    };
    TxnRequest {
        success: vec![
            part(b"k00", b"k30"),
            RequestOp::Put(replace),
            RequestOp::Txn(TxnRequest {
                success: vec![part(b"k31", b"l")],
                ..TxnRequest::default()
            }),
        ],
        ..TxnRequest::default()
    }
}

fn previous_in(reply: &CommandResponse) -> usize {
    fn of_txn(txn: &TxnResponse) -> usize {
        let each = txn.responses.iter().map(|response| match response {
            ResponseOp::Put(put) => usize::from(put.prev_kv.is_some()),
            ResponseOp::DeleteRange(delete) => delete.prev_kvs.len(),
            ResponseOp::Txn(txn) => of_txn(txn),
            ResponseOp::Range(_) => 0,
        });
        each.sum()
    }
    match reply {
        CommandResponse::DeleteRange(delete) => delete.prev_kvs.len(),
        CommandResponse::Txn(txn) => of_txn(txn),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_returns_all_previous_values_if_they_fit_the_reply_size_limit() {
    for command in [
        Command::DeleteRange(delete_all(true)),
        Command::Txn(in_pieces()),
    ] {
        let mut bench = full(crate::btree::NAME, false);
        assert_eq!(previous_in(&bench.done(&command)), 64);
    }
}

#[test]
fn a_write_whose_previous_values_exceed_the_reply_size_limit_is_rejected_and_changes_nothing() {
    // Members with another engine, or without a client, reach the same decision.
    for engine in [crate::btree::NAME, crate::engines::memory::NAME] {
        let mut bench = full(engine, true);
        let before = (bench.revision(), bench.view().hash());
        for command in [
            Command::DeleteRange(delete_all(true)),
            Command::Txn(in_pieces()),
        ] {
            assert_eq!(
                bench.apply(&command).result,
                Err(ApiError::PreviousValuesTooLarge)
            );
            let applied = bench.next();
            let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
            txn.apply_silent(&command).unwrap();
            txn.publish(applied).unwrap();
            assert_eq!((bench.revision(), bench.view().hash()), before);
        }
        let gone = bench.delete_with(delete_all(false));
        assert_eq!((gone.deleted, gone.prev_kvs.len()), (64, 0));
    }
}

#[test]
fn previous_values_count_towards_the_reply_size_limit_with_their_uncompressed_length() {
    let backend = Engine::new(crate::btree::NAME).backend();
    let mut bench = Bench::on(LayeredStore::new(backend, Compression::Lz4).unwrap());
    bench.put("k", &"v".repeat(1 << 20));
    let txn = TxnRequest {
        success: vec![RequestOp::DeleteRange(delete_all(true)); 66],
        ..TxnRequest::default()
    };
    assert_eq!(bench.txn(txn), Err(ApiError::PreviousValuesTooLarge));
}

#[test]
fn at_cluster_version_2_the_reply_limit_counts_deltas_as_uncompressed() {
    let backend = Engine::new(crate::btree::NAME).backend();
    let mut bench = Bench::on(LayeredStore::new(backend, Compression::Dense).unwrap());
    bench.put("k", &"v".repeat(1 << 20));
    let command = Command::Txn(TxnRequest {
        success: vec![RequestOp::DeleteRange(delete_all(true)); 66],
        ..TxnRequest::default()
    });
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    txn.follow(ClusterVersion(2));
    let reply = txn.apply_silent(&command).unwrap();
    assert_eq!(reply.result, Err(ApiError::PreviousValuesTooLarge));
}

#[test]
fn the_error_for_an_oversized_reply_names_the_limit() {
    let text = ApiError::PreviousValuesTooLarge.to_string();
    assert!(text.starts_with(&ApiError::RequestTooLarge.to_string()));
    assert!(text.contains(&format!("{} MiB", MAX_REPLY_BYTES >> 20)));
}

#[test]
fn ranges_share_the_reply_limit_with_previous_values_and_report_truncation() {
    let mut bench = Bench::new();
    for key in ["a", "b", "c"] {
        bench.put(key, &"v".repeat(1000));
    }
    let options = BatchOptions {
        max_reply_bytes: 2500,
        ..BatchOptions::default()
    };
    let applied = bench.next();
    let mut txn = bench.store.begin(options).unwrap();
    let replace = PutRequest {
        prev_kv: true,
        ..put("c", "")
    };
    let request = TxnRequest {
        success: vec![
            RequestOp::Range(all()),
            RequestOp::Range(all()),
            RequestOp::Put(replace),
        ],
        ..TxnRequest::default()
    };
    let reply = txn.apply(&Command::Txn(request)).unwrap();
    let Ok(CommandResponse::Txn(response)) = reply.result else {
        panic!("{reply:?}");
    };
    let [
        ResponseOp::Range(first),
        ResponseOp::Range(second),
        ResponseOp::Put(put),
    ] = &response.responses[..]
    else {
        panic!("{response:?}");
    };
    // The limit of 2500 bytes, less one previous value, has room for one key. The second key
    // exceeds the limit, but is still included.
    assert_eq!((first.kvs.len(), first.more, first.count), (2, true, 3));
    assert_eq!((second.kvs.len(), second.more, second.count), (0, true, 3));
    assert!(put.prev_kv.is_some());
    assert_eq!(txn.reply_bytes(), 3 * (KeyValue::LEAST_SIZE + 1001));
    txn.publish(applied).unwrap();
}

#[test]
fn a_reply_is_never_larger_than_its_estimate() {
    const VALUE: usize = 1000;
    let mut bench = Bench::new();
    for key in ["a", "b", "c"] {
        bench.put(key, &"v".repeat(VALUE));
    }
    let range = |limit, keys_only, count_only| {
        RequestOp::Range(RangeRequest {
            limit,
            keys_only,
            count_only,
            ..all()
        })
    };
    let of = |success, failure| {
        Command::Txn(TxnRequest {
            success,
            failure,
            ..TxnRequest::default()
        })
    };
    let one = KeyValue::LEAST_SIZE + varve_types::MAX_LONG_KEY_BYTES + VALUE;
    let asks = PutRequest {
        prev_kv: true,
        ..put("a", "x")
    };
    let single = DeleteRangeRequest {
        key: b"b",
        prev_kv: true,
        ..DeleteRangeRequest::default()
    };
    for (command, most) in [
        (Command::Put(put("a", "x")), 0),
        (Command::Put(asks), one),
        (Command::DeleteRange(delete_all(false)), 0),
        (Command::DeleteRange(delete_all(true)), MAX_REPLY_BYTES),
        (Command::DeleteRange(single), one),
        (of(vec![range(0, false, true)], vec![]), 0),
        (of(vec![range(2, false, false)], vec![]), 2 * one),
        (of(vec![range(2, true, false)], vec![]), 2 * (one - VALUE)),
        (of(vec![range(0, true, false)], vec![]), MAX_REPLY_BYTES),
        (
            of(vec![range(i64::MAX, false, false); 3], vec![]),
            MAX_REPLY_BYTES,
        ),
        // The chosen branch is unknown, so the larger one counts.
        (
            of(vec![RequestOp::Put(asks)], vec![range(3, false, false)]),
            3 * one,
        ),
        (
            of(
                vec![RequestOp::DeleteRange(single), RequestOp::Put(asks)],
                vec![],
            ),
            2 * one,
        ),
    ] {
        assert_eq!(reply_bytes(&command, VALUE), most, "{command:?}");
        let size = bench.view().reply_size(&command, usize::MAX).unwrap();
        let likely = bench.view().likely_reply_bytes(&command, VALUE);
        let applied = bench.next();
        let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
        let reply = txn.apply(&command).unwrap().result;
        assert!(txn.reply_bytes() <= most.min(size), "{command:?}");
        assert!((txn.reply_bytes()..=most).contains(&likely), "{command:?}");
        assert_eq!(reply.map_or(0, |it| it.reply_bytes()), txn.reply_bytes());
        txn.publish(applied).unwrap();
    }
}

#[test]
fn the_reply_estimate_of_a_txn_includes_the_value_that_its_failure_branch_reads() {
    let mut bench = Bench::on(Engine::new("btree").backend());
    bench.put("pod", &"v".repeat(5000));
    let likely = |key, revision| {
        let read = RangeRequest {
            key,
            revision,
            ..RangeRequest::default()
        };
        let update = Command::Txn(TxnRequest {
            success: vec![RequestOp::Put(put("pod", "new"))],
            failure: vec![RequestOp::Range(read)],
            ..TxnRequest::default()
        });
        bench.view().likely_reply_bytes(&update, 1 << 20)
    };
    assert_eq!(likely(b"pod", 0), KeyValue::LEAST_SIZE + 3 + 5000);
    assert_eq!(likely(b"absent", 0), 0);
    assert!(likely(b"pod", 1) > 1 << 20, "an old value may be longer");
}
