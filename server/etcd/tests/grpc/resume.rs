//! A client misses no event if it resumes a watch after the header revision of the last message
//! with events that it received.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use tokio::task::{LocalSet, spawn_local};
use varve_etcd_api::*;

use crate::client::{Grpc, node, post};
use crate::common::Member;
use crate::watch::create;

/// The revision in the header of each message of a watch, and the revisions of its events.
type Messages = Vec<(i64, Vec<i64>)>;

/// The key whose event makes each watcher stop, and the end of the watched range.
const LAST: &str = "a~";
const END: &str = "b";

fn is_last(events: &[Event]) -> bool {
    (events.last()).is_some_and(|event| event.kv.as_ref().unwrap().key == LAST)
}

/// Reads messages up to the last key.
async fn collect(mut next: impl AsyncFnMut() -> WatchResponse) -> Messages {
    let mut messages = Vec::new();
    loop {
        let message = next().await;
        let revisions = message.events.iter().flat_map(|it| &it.kv);
        let revisions = revisions.map(|kv| kv.mod_revision).collect();
        if !message.created {
            messages.push((message.header.unwrap().revision, revisions));
        }
        if is_last(&message.events) {
            assert!(!message.fragment);
            return messages;
        }
    }
}

async fn over_grpc(grpc: Grpc, fragment: bool) -> Messages {
    let mut call = grpc.open("Watch/Watch");
    call.send(create("a", |watch| {
        watch.range_end = END.into();
        watch.start_revision = 1;
        watch.fragment = fragment;
    }));
    collect(async || call.next().await.unwrap()).await
}

async fn over_json(member: &Member) -> Messages {
    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","start_revision":1}}"#;
    let mut answer = post(member, "watch", create);
    let next = async || {
        let line = answer.line();
        let result = &line.as_bytes()["{\"result\":".len()..line.len() - 1];
        json::read_all(result).next().unwrap().unwrap()
    };
    collect(next).await
}

async fn over_binary(client: varve_client::Client) -> Messages {
    let mut watch = client.watch(&varve_protocol::WatchRequest {
        key: b"a",
        range_end: END.as_bytes(),
        start_revision: 1,
        ..Default::default()
    });
    collect(async || {
        let update = watch.next().await.unwrap().unwrap();
        WatchResponse {
            header: Some((&update.header).into()),
            events: update.events.into_iter().map(Into::into).collect(),
            ..WatchResponse::default()
        }
    })
    .await
}

/// Returns transactions of puts inside and outside the watched range.
fn transactions() -> Vec<TxnRequest> {
    let size = prop_oneof![6 => 0..100_usize, 3 => 0..20_000_usize, 1 => 0..250_000_usize];
    let puts = prop::collection::vec((any::<bool>(), size), 1..6);
    let all = prop::collection::vec(puts, 600).new_tree(&mut TestRunner::deterministic());
    let put = |(at, (is_watched, size)): (usize, (bool, usize))| {
        let mut op = RequestOp::default();
        let put = op.request_put.insert(Box::default());
        put.key = format!("{}{at}", if is_watched { "a" } else { "c" }).into();
        put.value = vec![0; size].into();
        op
    };
    let txn = |puts: Vec<_>| TxnRequest {
        success: puts.into_iter().enumerate().map(put).collect(),
        ..TxnRequest::default()
    };
    all.unwrap().current().into_iter().map(txn).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_watch_response_header_has_a_revision_beyond_the_events_sent_so_far() {
    LocalSet::new().run_until(write_and_watch()).await;
}

async fn write_and_watch() {
    let (cluster, grpc) = node(&[]).await;
    let member = &cluster.members[0];
    let mut expected = Vec::new();
    let mut watches = Vec::new();
    for (round, txns) in transactions().chunks(20).enumerate() {
        // Some watches keep up with the writes, and some have to catch up.
        if round % 12 == 0 {
            watches.push(spawn_local(over_grpc(grpc.clone(), false)));
            watches.push(spawn_local(over_grpc(grpc.clone(), true)));
            watches.push(spawn_local(over_binary(member.client())));
        }
        let calls: Vec<_> = txns
            .iter()
            .map(|it| grpc.start("KV/Txn", it.clone()))
            .collect();
        for (mut call, txn) in calls.into_iter().zip(txns) {
            let revision = call
                .next::<TxnResponse>()
                .await
                .unwrap()
                .header
                .unwrap()
                .revision;
            let puts = txn.success.iter().flat_map(|op| &op.request_put);
            expected.extend(puts.filter(|put| put.key[0] == b'a').map(|_| revision));
        }
    }
    expected.push(grpc.put(LAST, "").await.unwrap());
    expected.sort_unstable();
    let mut all = vec![over_json(member).await];
    for watch in watches {
        all.push(watch.await.unwrap());
    }
    for (number, messages) in all.into_iter().enumerate() {
        assert!(messages.len() > 3, "watch {number} never had to wait");
        let mut missing = &expected[..];
        for (header, events) in messages {
            missing = missing.strip_prefix(&events[..]).expect("each event once");
            let next = missing.first().unwrap_or(&i64::MAX);
            assert!(header < *next, "watch {number}: {header} skips {next}");
            // Only a fragment may leave its last revision incomplete.
            assert!(header >= events[events.len() - 1] - i64::from(events.contains(next)));
        }
        assert!(missing.is_empty());
    }
}
