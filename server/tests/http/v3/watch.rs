//! Watches over HTTP. Each message must be one chunk, because some clients parse each chunk
//! alone.

use std::net::TcpStream;
use std::time::Duration;

use crate::common::http::{Answer, begin};
use crate::common::{Cluster, Member, wait_until};

use super::{post, readable, without_ids};

fn watch(member: &Member, body: &str) -> Answer {
    let body = readable(body, true);
    Answer::to(member.client_port, "POST", "/v3/watch", &body)
}

/// Returns the next message.
fn next(watch: &mut Answer) -> String {
    let chunk = watch.chunk().unwrap();
    let message = chunk.strip_suffix('\n').unwrap();
    assert!(!message.contains('\n'), "{message}");
    without_ids(message)
}

fn expected(text: &str) -> String {
    readable(text, false)
}

fn put(member: &Member, key: &str) {
    let (status, reply) = post(
        member,
        "kv/put",
        &format!("{{\"key\":'{key}',\"value\":'v'}}"),
    );
    assert_eq!(status, 200, "{reply}");
}

#[test]
fn a_watch_streams_its_creation_and_then_its_events_in_one_response() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let mut watch = watch(
        member,
        r#"{"create_request":{"key":'a',"range_end":'c',"prev_kv":true}}"#,
    );
    assert_eq!(watch.status, 200);
    assert!(watch.head.contains("content-type: application/json"));
    assert_eq!(
        next(&mut watch),
        r#"{"result":{"header":1,"created":true}}"#
    );
    put(member, "a");
    assert_eq!(
        next(&mut watch),
        expected(
            r#"{"result":{"header":2,"events":[{"kv":{"key":'a',"create_revision":"2","mod_revision":"2","version":"1","value":'v'}}]}}"#
        )
    );
    put(member, "c");
    assert_eq!(post(member, "kv/deleterange", r#"{"key":'a'}"#).0, 200);
    assert_eq!(
        next(&mut watch),
        expected(
            r#"{"result":{"header":4,"events":[{"type":"DELETE","kv":{"key":'a',"mod_revision":"4"},"prev_kv":{"key":'a',"create_revision":"2","mod_revision":"2","version":"1","value":'v'}}]}}"#
        )
    );
}

#[test]
fn one_request_can_open_several_watches() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let mut watch = watch(
        member,
        r#"{"create_request":{"key":'a',"watch_id":7}}
           {"create_request":{"key":'b',"filters":["NODELETE"]}}
           {"create_request":{"key":'b',"watch_id":"7"}}
           {"create_request":{"key":'b',"range_end":'a'}}
           {"cancel_request":{"watch_id":"7"}}{"progress_request":{}}"#,
    );
    for message in [
        r#"{"result":{"header":1,"watch_id":"7","created":true}}"#,
        r#"{"result":{"header":1,"created":true}}"#,
        r#"{"result":{"header":1,"watch_id":"-1","created":true,"canceled":true,"cancel_reason":"mvcc: duplicate watch ID provided on the WatchStream"}}"#,
        r#"{"result":{"header":1,"watch_id":"-1","created":true,"canceled":true,"cancel_reason":"mvcc: watcher range is empty"}}"#,
        r#"{"result":{"header":1,"watch_id":"7","canceled":true}}"#,
        r#"{"result":{"header":1,"watch_id":"-1"}}"#,
    ] {
        assert_eq!(next(&mut watch), message);
    }
    put(member, "a");
    put(member, "b");
    assert!(next(&mut watch).starts_with(r#"{"result":{"header":3,"events":"#));
    assert_eq!(post(member, "kv/deleterange", r#"{"key":'b'}"#).0, 200);
    put(member, "b");
    assert!(next(&mut watch).starts_with(r#"{"result":{"header":5,"events":"#));
}

#[test]
fn a_compacted_start_revision_cancels_the_watch_but_keeps_the_stream() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for key in ["a", "b", "a", "b"] {
        put(member, key);
    }
    assert_eq!(post(member, "kv/compaction", r#"{"revision":4}"#).0, 200);
    let mut watch = watch(
        member,
        r#"{"create_request":{"key":'a',"start_revision":2}}{"create_request":{"key":'a',"watch_id":1}}"#,
    );
    assert_eq!(
        next(&mut watch),
        r#"{"result":{"header":5,"created":true}}"#
    );
    assert_eq!(
        next(&mut watch),
        r#"{"result":{"header":0,"canceled":true,"compact_revision":"4"}}"#
    );
    assert_eq!(
        next(&mut watch),
        r#"{"result":{"header":5,"watch_id":"1","created":true}}"#
    );
    put(member, "a");
    assert!(next(&mut watch).starts_with(r#"{"result":{"header":6,"watch_id":"1","events":"#));
}

#[test]
fn the_events_of_a_large_revision_are_split_only_if_the_watch_sets_fragment() {
    let cluster = Cluster::start(1, &["--max-request-bytes", "4000000"]);
    let member = &cluster.members[0];
    let value = "v".repeat(600_000);
    let puts =
        (0..4).map(|n| format!("{{\"request_put\":{{\"key\":'a{n}',\"value\":'{value}'}}}}"));
    let puts: Vec<_> = puts.collect();
    let txn = format!("{{\"success\":[{}]}}", puts.join(","));
    assert_eq!(post(member, "kv/txn", &txn).0, 200);
    let events = |message: &str| message.matches("\"kv\":").count();

    let create = r#"{"create_request":{"key":'a',"range_end":'b',"start_revision":1}}"#;
    let mut whole = watch(member, create);
    next(&mut whole);
    assert_eq!(events(&next(&mut whole)), 4);

    let mut divided = watch(member, &create.replace(":1}", ":1,\"fragment\":true}"));
    next(&mut divided);
    let first = next(&mut divided);
    assert!(first.contains(r#","fragment":true,"events":["#));
    let second = next(&mut divided);
    assert!(!second.contains("fragment"));
    assert_eq!(events(&first) + events(&second), 4);
}

#[test]
fn idle_watches_get_progress_notifications() {
    let cluster = Cluster::start(1, &["--watch-progress-notify-interval", "200ms"]);
    let member = &cluster.members[0];
    let mut watch = watch(
        member,
        r#"{"create_request":{"key":'a',"progress_notify":true}}"#,
    );
    next(&mut watch);
    put(member, "b");
    while next(&mut watch) != r#"{"result":{"header":2}}"# {}
}

#[test]
fn a_watch_is_cancelled_when_its_client_disconnects() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let watches = || member.metric("etcd_debugging_mvcc_watcher_total");
    let mut watch = watch(member, r#"{"create_request":{"key":'a'}}"#);
    next(&mut watch);
    wait_until("the watch counts", || watches() == 1.0);
    // A request that creates no watch gets no message, and so no response head. The node must still
    // close its connection.
    let silent = begin(member.client_port, "POST", "/v3/watch", "{}");
    silent
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    assert!(silent.peek(&mut [0]).is_err());
    drop((watch, silent));
    wait_until("the watch ends", || watches() == 0.0);
}

#[test]
fn watches_of_a_client_that_does_not_read_take_little_memory() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let mut watch = watch(member, &r#"{"create_request":{"key":'a'}}"#.repeat(5_000));
    for _ in 0..5_000 {
        next(&mut watch);
    }
    let before = member.anonymous_bytes();
    let put_long = format!("{{\"key\":'a',\"value\":'{}'}}", "v".repeat(20_000));
    for _ in 0..3 {
        assert_eq!(post(member, "kv/put", &put_long).0, 200);
    }
    // The first message shows that the node has begun to deliver the events.
    assert!(next(&mut watch).contains("events"));
    std::thread::sleep(Duration::from_secs(1));
    let more = member.anonymous_bytes().saturating_sub(before);
    assert!(more < 32 << 20, "took {} MiB", more >> 20);
}

#[test]
fn learners_refuse_watches() {
    let mut cluster = Cluster::found(1, 2, &[]);
    let url = cluster.members[1].peer_url();
    let add = format!("{{\"peerURLs\":[\"{url}\"],\"isLearner\":true}}");
    assert_eq!(post(&cluster.members[0], "cluster/member/add", &add).0, 200);
    let first = cluster.members[0].peer_url();
    cluster.members[1].joins = Some(format!("n1={first},n2={url}"));
    cluster.spawn(1);
    let learner = &cluster.members[1];
    let refusal = "etcdserver: rpc not supported for learner";
    wait_until("the learner answers", || {
        TcpStream::connect(("127.0.0.1", learner.client_port)).is_ok()
            && post(learner, "kv/range", r#"{"key":'a'}"#)
                .1
                .contains(refusal)
    });
    let over_v3 = watch(learner, r#"{"create_request":{"key":'a'}}"#);
    let over_v2 = Answer::to(learner.client_port, "GET", "/v2/keys/a?wait=true", "");
    for reply in [over_v3, over_v2] {
        assert_ne!(reply.status, 200);
        let body = reply.body();
        assert!(body.contains(refusal), "{body}");
    }
}
