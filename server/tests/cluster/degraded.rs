//! Tests that a member that cannot serve sends HTTP clients no answer that they would treat as
//! final.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::network::Network;
use crate::common::http::{Answer, begin, begin_with, rest_of};
use crate::common::{Cluster, get, put};

const ISOLATED: &str = "varve_raft_isolated";

fn is_silent(stream: &mut TcpStream) -> bool {
    let usual = stream.read_timeout().unwrap();
    let moment = Duration::from_millis(200);
    stream.set_read_timeout(Some(moment)).unwrap();
    let read = stream.read(&mut [0]);
    stream.set_read_timeout(usual).unwrap();
    read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_member_fails_requests_at_their_timeout_or_at_once_with_the_hasleader_header() {
    let network = Network::start(&[]).await;
    let [lone, _] = network.followers;
    let port = network.member(lone).client_port;
    let wait = Answer::to(port, "GET", "/v2/keys/quiet?wait=true", "");
    network.set_isolated(lone, true);
    network.member(lone).wait_for_metric(ISOLATED, 1.0..);
    assert_eq!(rest_of(wait.into_connection()), "", "it breaks off");

    let has_leader = "Host: test\r\nGrpc-Metadata-hasleader: true";
    let v3_put = ("POST", "/v3/kv/put");
    let refused = Answer::after(begin_with(port, has_leader, v3_put, r#"{"key":"YQ=="}"#));
    assert_eq!(refused.status, 503);
    let local = r#"{"key":"YQ==","serializable":true}"#;
    assert_eq!(Answer::to(port, "POST", "/v3/kv/range", local).status, 200);

    let mut waiting = [
        begin(port, "PUT", "/v2/keys/lock?value=me", ""),
        begin(port, "POST", "/v3/lease/keepalive", r#"{"ID":7}"#),
        begin(port, "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    ];
    assert!(waiting.iter_mut().all(is_silent));
    // The member answers once the request timeout has passed.
    for stream in waiting {
        let answer = Answer::after(stream);
        assert!(answer.status >= 500);
        let body = answer.body();
        assert!(
            body.contains("no leader") || body.contains("timed out"),
            "{body}"
        );
    }

    // Once the member is reconnected, it executes only the requests whose clients still wait.
    let long = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(100_000));
    let mut held = begin(port, "POST", "/v3/kv/put", &long);
    assert!(is_silent(&mut held));
    // A busy member may take this for a half-close at first, so the test waits until it hangs up.
    held.shutdown(Shutdown::Write).unwrap();
    assert_eq!(rest_of(held), "");
    let mut waiting = [
        begin(port, "POST", "/v3/kv/put", r#"{"key":"Yg=="}"#),
        begin(port, "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#),
    ];
    assert!(waiting.iter_mut().all(is_silent));
    network.set_isolated(lone, false);
    assert_eq!(waiting.map(|it| Answer::after(it).status), [200, 200]);
    network.cluster.wait_healthy();
    assert_eq!(get(&network.member(lone).client(), "a").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_answers_v2_requests_or_closes_the_connection_but_sends_no_error() {
    let mut cluster = Cluster::start(3, &[]);
    let member = &mut cluster.members[0];
    let port = member.client_port;
    put(&member.client(), "_varve/v2/key", "1").await.unwrap();
    let wait = Answer::to(port, "GET", "/v2/keys/quiet?wait=true", "");
    member.send_signal("TERM");
    while let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let request = b"GET /v2/keys/key HTTP/1.0\r\n\r\n";
        // The process may have exited.
        let _ = stream.write_all(request);
        let reply = rest_of(stream);
        assert!(reply.is_empty() || reply.contains(" 200 OK"), "{reply}");
    }
    assert_eq!(rest_of(wait.into_connection()), "", "it breaks off");
    assert!(member.ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_sends_no_progress_notification_if_a_watch_can_resume_without_one() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    let create = r#"{"create_request":{"key":"cXVpZXQ="}}"#;
    let mut watch = Answer::to(member.client_port, "POST", "/v3/watch", create);
    assert!(watch.chunk().unwrap().contains(r#""created":true"#));
    put(&member.client(), "other", "x").await.unwrap();
    assert!(member.signal("TERM").success());
    assert!(watch.breaks_off());
}
