//! Old revisions: how long they are retained, and how clients read them by timestamp.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use varve_client::{Client, ClientError};
use varve_protocol::{HistoryRequest, KeyVersion, WatchRequest};
use varve_types::{
    ApiError, CompactionRequest, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest,
    RangeResponse, RequestOp, TxnRequest,
};

use crate::common::{Cluster, PATIENCE, put, run_varvectl};

async fn read_at(client: &Client, revision: i64) -> Result<RangeResponse, ClientError> {
    let request = RangeRequest {
        key: b"k",
        revision,
        ..RangeRequest::default()
    };
    client.range(&request).await.map(|answer| answer.body)
}

async fn compact(client: &Client, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    client.compact(&request).await.unwrap();
}

#[tokio::test]
async fn automatic_compaction_keeps_the_history_of_the_whole_retention_period() {
    const PERIOD: Duration = Duration::from_secs(2);
    let node = Cluster::start(1, &["--auto-compaction-retention=2s"]);
    node.members[0].wait_for_log("keeps the history of the last 2s");
    let client = node.client();
    let started = Instant::now();
    let first = put(&client, "k", "0").await.unwrap();
    // When each write began, and its revision.
    let mut written = VecDeque::from([(started, first)]);
    while read_at(&client, first).await.is_ok() {
        assert!(started.elapsed() < PATIENCE, "the history is never removed");
        let begun = Instant::now();
        written.push_back((begun, put(&client, "k", "1").await.unwrap()));
        let is_old = |(begun, _): &(Instant, i64)| begun.elapsed() >= PERIOD;
        while written.get(1).is_some_and(is_old) {
            written.pop_front();
        }
        // The revision that was current one retention period ago must still be readable.
        if let Err(error) = read_at(&client, written[0].1).await {
            assert!(written.get(1).is_some_and(is_old), "too early: {error}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(started.elapsed() >= PERIOD);
}

/// Writes 8 MB under `r/`, in revisions of 100 keys, and returns the last one.
async fn fill(client: &Client) -> i64 {
    let value = "v".repeat(1000);
    let mut revision = 0;
    for part in 0..80 {
        let keys: Vec<_> = (0..100).map(|key| format!("r/{part:02}{key:02}")).collect();
        let puts = keys
            .iter()
            .map(|key| RequestOp::Put(PutRequest::new(key.as_bytes(), value.as_bytes())));
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        revision = client.txn(txn).await.unwrap().header.revision;
    }
    revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_interrupts_neither_paginated_reads_nor_watches() {
    let node = Cluster::start(1, &["--auto-compaction-retention=0"]);
    let client = node.client();
    let revision = fill(&client).await;
    let end = KeyRange::prefix_end(b"r/");
    let page = |after: Vec<u8>| {
        let client = client.clone();
        let end = end.clone();
        async move {
            let request = RangeRequest {
                key: &[&after[..], b"\0"].concat(),
                range_end: &end,
                limit: 1000,
                revision,
                ..RangeRequest::default()
            };
            client.range(&request).await.map(|answer| answer.body)
        }
    };
    let mut read = page(b"r/".to_vec()).await.unwrap().kvs;
    // The watch gets some of the events, and then waits for the client.
    let all = WatchRequest {
        key: b"r/",
        range_end: &end,
        start_revision: 2,
        ..WatchRequest::default()
    };
    let mut watch = client.watch(&all);
    watch.opened().await.unwrap();

    fill(&client).await;
    let newest = fill(&client).await;
    compact(&client, newest).await;
    let from_start = page(b"r/".to_vec()).await.unwrap_err();
    assert_eq!(from_start.api(), Some(ApiError::Compacted), "a new reader");
    let mut late = client.watch(&all);
    let refused = late.next().await.unwrap().unwrap_err();
    assert_eq!(refused.compact_revision(), Some(newest));

    while read.len() < 8000 {
        let next = page(read.last().unwrap().key.clone()).await.unwrap();
        assert_eq!(next.kvs.len(), 1000);
        read.extend(next.kvs);
    }
    assert!(read.iter().all(|kv| kv.mod_revision <= revision));
    let mut events = 0;
    while events < 24_000 {
        let update = watch.next().await.unwrap().unwrap();
        events += update.events.len();
    }
    assert_eq!(events, 24_000);
    // The paginated read and the watch have caught up, so the compacted history can be removed.
    let stored = || node.members[0].metric("varve_store_compaction_pending");
    crate::common::wait_until("the history is removed", || stored() == 0.0);
}

#[tokio::test]
async fn old_versions_can_be_read_by_timestamp() {
    let node = Cluster::start(1, &[]);
    let client = node.client();
    let endpoint = format!("--endpoints={}", node.members[0].endpoint());
    let run = |arguments: &[&str]| run_varvectl(&[&[&endpoint[..]], arguments].concat());
    let first = put(&client, "k", "old").await.unwrap();
    let history = || async {
        let request = HistoryRequest {
            key: b"k",
            ..HistoryRequest::default()
        };
        client.history(&request).await.unwrap().body.versions
    };
    let time = history().await[0].time;
    // Write until a version gets a later timestamp, which shows that the next second has begun.
    let mut last = time;
    while last == time {
        put(&client, "k", "new").await.unwrap();
        last = history().await[0].time;
    }
    let newest = client.get(b"k").await.unwrap().unwrap().mod_revision;
    let deletion = DeleteRangeRequest::key(b"k");
    client.delete_range(&deletion).await.unwrap();

    let versions = history().await;
    let KeyVersion {
        is_deletion,
        revision,
        ..
    } = versions[0];
    assert_eq!((is_deletion, revision), (true, newest + 1));
    assert_eq!(versions.last().unwrap().value, b"old");
    assert!(versions.is_sorted_by(|a, b| a.revision > b.revision && a.time >= b.time));

    let (shown, _, _) = run(&["history", "k", "--limit=2"]);
    let lines: Vec<_> = shown.lines().collect();
    let utc = lines[1].split(", ").nth(1).unwrap();
    assert_eq!(lines.len(), 2, "{shown}");
    assert!(
        lines[0].starts_with(&format!("{}, 20", newest + 1)),
        "{shown}"
    );
    assert!(lines[0].ends_with("Z, DELETE"), "{shown}");
    assert!(
        lines[1].ends_with(&format!(", PUT, {}, new", newest - 1)),
        "{shown}"
    );
    let (json, _, _) = run(&["history", "k", "-w", "json"]);
    assert!(
        json.contains(&format!("\"revision\":{newest},\"time\":\"{utc}\"")),
        "{json}"
    );
    assert!(
        json.contains("\"type\":\"DELETE\"") && json.contains("\"value\":\"b2xk\""),
        "{json}"
    );

    let before = client.revision_at(time).await.unwrap().body.revision;
    assert_eq!(before, newest - 1, "the last revision of the first second");
    let ago = client.revision_at(-3600).await.unwrap().body.revision;
    assert_eq!(ago, 1, "the store was empty");
    assert_eq!(run(&["get", "k", "--at=-1h"]).0, "");
    assert_eq!(run(&["get", "k", "--at", utc]).0, "");
    compact(&client, newest).await;
    for (arguments, message) in [
        (
            &["--at=-1h"][..],
            "that time is compacted: the history begins ",
        ),
        (
            &["--at=2100-01-01T00:00:00Z"],
            "the time is in the future: the clock of member ",
        ),
        (
            &["--at=-1h", "--rev=2"],
            "`--at` and `--rev` cannot be set at the same time",
        ),
        (
            &["--at=yesterday"],
            "invalid argument \"yesterday\" for \"--at\" flag: expected a time",
        ),
    ] {
        let (out, error, _) = run(&[&["get", "k"], arguments].concat());
        assert!(
            out.is_empty() && error.contains(message),
            "{arguments:?}: {error}"
        );
    }
    assert!(first < newest);
}
