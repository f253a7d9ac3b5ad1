//! Streams of watches.

use varve_etcd_api::*;

use crate::client::{Call, node};

/// Returns the request for a watch of a key.
pub(crate) fn create(
    key: &'static str,
    change: impl FnOnce(&mut WatchCreateRequest),
) -> WatchRequest {
    let mut request = WatchRequest::default();
    let create = request.create_request.insert(Box::default());
    create.key = key.into();
    change(create);
    request
}

fn progress() -> WatchRequest {
    let progress_request = Some(Box::default());
    WatchRequest {
        progress_request,
        ..WatchRequest::default()
    }
}

/// Returns the next message, and the revision in its header.
async fn next(call: &mut Call) -> (WatchResponse, i64) {
    let mut message: WatchResponse = call.next().await.unwrap();
    let revision = message.header.take().unwrap().revision;
    (message, revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_progress_reply_comes_after_all_events_up_to_its_revision_and_before_later_ones() {
    let (_cluster, grpc) = node(&[]).await;
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let grpc = grpc.clone();
        writers.spawn(async move {
            for _ in 0..100 {
                grpc.put("a", &"v".repeat(5_000)).await.unwrap();
            }
        });
    }
    let mut call = grpc.open("Watch/Watch");
    let mut seen = Vec::new();
    while seen.first() != Some(&801) {
        writers.try_join_next().transpose().unwrap();
        // Some watches have to catch up, while others follow the writes.
        if seen.len() as i64 * 200 < *seen.first().unwrap_or(&1) {
            call.send(create("a", |watch| watch.start_revision = 2));
            seen.push(1);
        }
        let acknowledged = grpc.all().await.unwrap().header.unwrap().revision;
        call.send(progress());
        loop {
            let (message, revision) = next(&mut call).await;
            let Ok(id) = usize::try_from(message.watch_id) else {
                assert!(revision >= acknowledged);
                assert_eq!(seen, vec![revision; seen.len()]);
                break;
            };
            for event in message.events {
                seen[id] += 1;
                assert_eq!(event.kv.unwrap().mod_revision, seen[id]);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_progress_notification_never_lowers_a_clients_revision() {
    let (_cluster, grpc) = node(&[]).await;
    let mut call = grpc.open("Watch/Watch");
    call.send(create("a", |watch| watch.start_revision = 3));
    call.send(progress());
    call.send(create("b", |_| ()));
    assert!(next(&mut call).await.0.created);
    assert!(next(&mut call).await.0.created);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_is_not_cancelled_by_a_compaction() {
    let (_cluster, grpc) = node(&[]).await;
    let mut call = grpc.open("Watch/Watch");
    call.send(create("idle", |_| ()));
    next(&mut call).await;
    // Write more events than the node keeps in memory.
    for _ in 0..40 {
        grpc.put("busy", &"v".repeat(1 << 20)).await.unwrap();
    }
    let compaction = CompactionRequest {
        revision: 41,
        physical: true,
    };
    grpc.call::<()>("KV/Compact", compaction).await.unwrap();
    call.send(progress());
    let (message, revision) = next(&mut call).await;
    assert_eq!((message.watch_id, revision), (-1, 41), "{message:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_of_events_is_sent_in_messages_under_4_mib() {
    let (_cluster, grpc) = node(&[]).await;
    let mut call = grpc.open("Watch/Watch");
    call.send(create("a", |_| ()));
    next(&mut call).await;
    for _ in 0..40 {
        grpc.put("a", &"v".repeat(500_000)).await.unwrap();
    }
    let mut left = 40;
    while left > 0 {
        let events = next(&mut call).await.0.events.len();
        assert!(events * 500_000 < 4 << 20, "{events} events");
        left -= events;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_not_read_delays_no_other_call_and_loses_nothing() {
    let (cluster, grpc) = node(&[]).await;
    let mut call = grpc.open("Watch/Watch");
    call.send(create("a", |watch| watch.fragment = true));
    next(&mut call).await;
    for _ in 0..30 {
        grpc.put("a", &"v".repeat(500_000)).await.unwrap();
    }
    let mut revisions = Vec::new();
    while revisions.len() < 30 {
        let events = next(&mut call).await.0.events;
        assert!(events.len() <= 3, "a fragment has 1.5 MiB");
        revisions.extend(events.into_iter().map(|it| it.kv.unwrap().mod_revision));
    }
    assert!(revisions.into_iter().eq(2..32));
    drop(call);
    let watches = || cluster.members[0].metric("etcd_debugging_mvcc_watcher_total");
    crate::common::wait_until("the watch ends", || watches() == 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_a_negative_revision_is_refused_with_a_reason() {
    let (_cluster, grpc) = node(&[]).await;
    let mut call = grpc.open("Watch/Watch");
    call.send(create("a", |watch| watch.start_revision = -1));
    let refused = next(&mut call).await.0;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    assert!(refused.cancel_reason.ends_with("has been compacted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_wait_if_client_memory_runs_out_and_split_a_revision_only_if_asked_to_fragment() {
    let (cluster, grpc) = node(&["--client-memory-mib=16"]).await;
    let mut txn = TxnRequest::default();
    for key in ["a1", "a2", "a3"] {
        let mut op = RequestOp::default();
        let put = op.request_put.insert(Box::default());
        put.key = key.into();
        put.value = vec![0; 200_000].into();
        txn.success.push(op);
    }
    for _ in 0..10 {
        grpc.call::<()>("KV/Txn", txn.clone()).await.unwrap();
    }
    let mut calls: Vec<_> = (0..20).map(|_| grpc.open("Watch/Watch")).collect();
    // A round trip on each stream makes the node reserve the stream's memory before the events use
    // up the memory budget.
    for call in &mut calls {
        call.send(progress());
        next(call).await;
    }
    for (number, call) in calls.iter_mut().enumerate() {
        call.send(create("a", |watch| {
            watch.range_end = "b".into();
            watch.start_revision = 2;
            watch.fragment = number % 2 == 0;
        }));
    }
    let refusals = || cluster.members[0].metric("varve_client_memory_refusals_total");
    crate::common::wait_until("the memory is used up", || refusals() > 0.0);
    // Sleep longer than a request would wait for memory.
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
    let read = async |mut call: Call| {
        let mut revisions = Vec::new();
        while revisions.len() < 30 {
            let message = next(&mut call).await.0;
            assert!(!message.canceled, "{}", message.cancel_reason);
            revisions.extend(
                message
                    .events
                    .into_iter()
                    .flat_map(|it| it.kv)
                    .map(|kv| kv.mod_revision),
            );
            assert!(message.fragment || revisions.len() % 3 == 0);
        }
        assert!(revisions.into_iter().eq((2..12).flat_map(|it| [it; 3])));
    };
    futures_util::future::join_all(calls.into_iter().map(read)).await;
}
