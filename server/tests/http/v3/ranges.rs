//! Range replies that are too long for one chunk.

use crate::common::Cluster;
use crate::common::http::{Answer, begin};

use super::post;

/// Starts a node with `count` values of 1 MiB, each divided among `parts` keys.
fn filled(count: usize, parts: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, flags);
    let value = "v".repeat((1 << 20) / parts);
    for number in 0..count {
        let puts = (0..parts).map(|part| {
            format!("{{\"request_put\":{{\"key\":'{number:04}-{part:02}',\"value\":'{value}'}}}}")
        });
        let puts: Vec<_> = puts.collect();
        let txn = format!("{{\"success\":[{}]}}", puts.join(","));
        assert_eq!(post(&cluster.members[0], "kv/txn", &txn).0, 200);
    }
    cluster
}

const ALL: &str = r#"{"key":"AA==","range_end":"AA=="}"#;

#[test]
#[ignore = "slow"]
fn streaming_a_long_range_reply_takes_little_memory() {
    let cluster = filled(100, 64, &["--client-memory-mib", "64"]);
    let member = &cluster.members[0];
    let before = member.anonymous_bytes();
    let range = || {
        let reply = Answer::to(member.client_port, "POST", "/v3/kv/range", ALL);
        assert_eq!(reply.status, 200);
        reply
    };
    // Clients that do not read.
    let stalled: Vec<_> = (0..8).map(|_| range()).collect();
    let mut reply = range();
    let mut bytes = 0;
    let mut last = String::new();
    while let Some(chunk) = reply.chunk() {
        assert!(chunk.len() < 1 << 20, "{}", chunk.len());
        bytes += chunk.len();
        last = chunk;
    }
    assert!(bytes > (100 << 20) * 4 / 3, "{bytes}");
    assert!(last.ends_with(r#"],"count":"6400"}"#));
    let more = member.anonymous_bytes().saturating_sub(before);
    assert!(more < 48 << 20, "took {} MiB", more >> 20);
    drop(stalled);
}

#[test]
fn a_long_range_reply_completes_despite_a_concurrent_compaction() {
    let cluster = filled(30, 1, &[]);
    let member = &cluster.members[0];
    let mut reply = Answer::to(member.client_port, "POST", "/v3/kv/range", ALL);
    assert_eq!(reply.status, 200);
    assert_eq!(post(member, "kv/put", r#"{"key":'x'}"#).0, 200);
    assert_eq!(post(member, "kv/compaction", r#"{"revision":32}"#).0, 200);
    let last = std::iter::from_fn(|| reply.chunk()).last().unwrap();
    assert!(last.ends_with(r#"],"count":"30"}"#), "without the new key");
}

#[test]
fn requests_that_are_too_long_are_refused() {
    let cluster = Cluster::start(1, &["--max-request-bytes", "100000"]);
    let member = &cluster.members[0];
    for bytes in [100_000, 1_000_000] {
        let put = format!("{{\"key\":'k',\"value\":'{}'}}", "v".repeat(bytes));
        let (status, reply) = post(member, "kv/put", &put);
        assert_eq!(status, 400);
        assert!(
            reply.contains("etcdserver: request is too large"),
            "{reply}"
        );
    }
    let put = format!("{{\"key\":'k',\"value\":'{}'}}", "v".repeat(99_000));
    assert_eq!(post(member, "kv/put", &put).0, 200);
    let unfinished = begin(member.client_port, "POST", "/v3/kv/put", "");
    drop(unfinished);
}
