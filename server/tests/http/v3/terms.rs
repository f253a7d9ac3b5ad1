//! The request headers with which a client sets a deadline or requires a leader.

use super::websocket::Socket;
use super::{post, readable};
use crate::common::http::{Answer, begin_with};
use crate::common::{Cluster, Member, wait_until};

const WATCH: &str = r#"{"create_request":{"key":'a'}}"#;
const NEEDS_LEADER: &str = "Grpc-Metadata-hasleader: true";

fn ask(member: &Member, header: &str, path: &str, body: &str) -> Answer {
    let headers = format!("Host: test\r\n{header}");
    let request = ("POST", &*format!("/v3/{path}"));
    let body = readable(body, true);
    Answer::after(begin_with(member.client_port, &headers, request, &body))
}

fn assert_refused(reply: Answer, status: u16, code: u8, text: &str) {
    let expected = format!(r#"{{"error":"{text}","code":{code},"message":"{text}"}}"#);
    assert_eq!((reply.status, reply.body()), (status, expected));
}

#[test]
fn a_call_times_out_at_its_deadline() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let late = "context deadline exceeded";
    let put = |time| {
        ask(
            member,
            &format!("Grpc-Timeout: {time}"),
            "kv/put",
            r#"{"key":'a'}"#,
        )
    };
    assert_refused(put("5"), 400, 3, "invalid grpc-timeout: 5");
    assert_refused(put("1n"), 504, 4, late);
    assert_refused(put("-1S"), 504, 4, late);
    assert!(!post(member, "kv/range", r#"{"key":'a'}"#).1.contains("kvs"));
    for time in ["1M", "0S", "9223372036854775807H"] {
        assert_eq!(put(time).status, 200, "{time}");
    }

    let lock = |lease| format!(r#"{{"name":'l',"lease":{lease}}}"#);
    for id in [1, 2] {
        post(
            member,
            "lease/grant",
            &format!(r#"{{"ID":{id},"TTL":600}}"#),
        );
    }
    assert_eq!(post(member, "lock/lock", &lock(1)).0, 200);
    let hasty = "Grpc-Timeout: 300m";
    assert_refused(ask(member, hasty, "lock/lock", &lock(2)), 504, 4, late);
    wait_until("the second gives up its place", || {
        !post(member, "kv/range", r#"{"key":'l/2'}"#)
            .1
            .contains("kvs")
    });

    let lines = ask(member, hasty, "watch", WATCH).body();
    assert!(lines.lines().last().unwrap().contains(late), "{lines}");
    let mut socket = Socket::open(member, "watch", hasty);
    assert_eq!(socket.json()["error"]["grpc_code"], 4);
    assert_eq!(socket.close_code(), 1000);
}

#[test]
fn without_a_leader_watches_and_serializable_reads_fail_only_with_the_hasleader_header() {
    let mut cluster = Cluster::start(2, &[]);
    let mut stream = ask(&cluster.members[0], NEEDS_LEADER, "watch", WATCH);
    assert!(stream.chunk().unwrap().contains("created"));
    let mut socket = Socket::open(&cluster.members[0], "watch", NEEDS_LEADER);
    assert_eq!(socket.ask(WATCH)["result"]["created"], true);
    post(&cluster.members[0], "kv/put", r#"{"key":'other'}"#);
    cluster.members[1].kill();
    assert!(
        stream
            .body()
            .starts_with(r#"{"error":{"grpc_code":14,"http_code":503,"code":14,"#)
    );
    assert_eq!(socket.json()["error"]["grpc_code"], 14);
    let member = &cluster.members[0];
    member.wait_for_metric("etcd_server_has_leader", ..1.0);
    let text = "etcdserver: no leader";
    assert_refused(ask(member, NEEDS_LEADER, "watch", WATCH), 503, 14, text);
    let mut socket = Socket::open(member, "watch", "Grpc-Metadata-hasleader: false");
    assert_eq!(socket.ask(WATCH)["result"]["created"], true);
    let local = r#"{"key":'a',"serializable":true}"#;
    assert_refused(ask(member, NEEDS_LEADER, "kv/range", local), 503, 14, text);
    assert_eq!(post(member, "kv/range", local).0, 200);
}
