//! Elections, short outages, restarts and slow links fail no call that etcd would complete.

use std::io::Write;
use std::time::Duration;

use prost::Message;
use tokio::time::sleep;
use varve_etcd_api::{LockRequest, PutRequest, RangeResponse, RangeStreamResponse, WatchResponse};

use crate::client::{Call, Grpc, everything, framed, node};
use crate::common::http::{Answer, begin, begin_with, send};
use crate::common::{Cluster, get};
use crate::watch::create;

const LOCK: &str = "v3lockpb.Lock/Lock";
/// Makes the request timeout longer than a test waits for a member to exit.
const PATIENT: &str = "--election-timeout=50000";
/// Longer than a member needs to stop if it waits for no call.
const PLAIN_STOP: Duration = Duration::from_secs(2);
const LARGE_VALUES: usize = 16;

async fn open_watch(grpc: &Grpc) -> Call {
    let mut watch = grpc.open("Watch/Watch");
    watch.send(create("key", |_| ()));
    assert!(watch.next::<WatchResponse>().await.unwrap().created);
    watch
}

/// Writes more than the buffers of a connection hold.
async fn fill(grpc: &Grpc) {
    let value = "v".repeat(1_000_000);
    for key in 0..LARGE_VALUES {
        grpc.put(&key.to_string(), &value).await.unwrap();
    }
}

/// A put of 1 MB, of which only the first bytes have been sent.
struct SlowPut {
    call: Call,
    rest: Vec<u8>,
}

impl SlowPut {
    fn begin(grpc: &Grpc) -> Self {
        let put = PutRequest {
            key: "slow".into(),
            value: vec![0; 1_000_000].into(),
            ..PutRequest::default()
        };
        let mut first = framed(&put.encode_to_vec());
        let rest = first.split_off(100);
        let mut call = grpc.open("KV/Put");
        call.send_bytes(&first, false);
        Self { call, rest }
    }

    fn send_byte(&mut self) {
        self.call.send_bytes(&[self.rest.remove(0)], false);
    }

    async fn finish(mut self) {
        self.call.send_bytes(&self.rest, true);
        assert_eq!(self.call.next::<()>().await, Ok(()));
    }
}

/// Sends SIGTERM to the only member, and waits for longer than a stop without calls takes.
async fn begin_stop(cluster: &Cluster) {
    cluster.members[0].send_signal("TERM");
    sleep(PLAIN_STOP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_require_a_leader_wait_for_an_election() {
    let mut cluster = Cluster::start(3, &["--election-timeout=10000"]);
    let leader = cluster.leader().await;
    let [asked, paused] = [1, 2].map(|step| (leader + step) % 3);
    let grpc = Grpc::to(&cluster.members[asked]).await;
    grpc.put("first", "1").await.unwrap();
    cluster.members[paused].pause();
    cluster.members[leader].kill();
    let member = &cluster.members[asked];
    member.wait_for_metric("etcd_server_has_leader", ..1.0);

    let needy = grpc.with("hasleader", "true");
    let put = PutRequest {
        key: "other".into(),
        ..PutRequest::default()
    };
    let mut put = needy.start("KV/Put", put);
    let mut watch = open_watch(&needy).await;
    let header = "Host: test\r\nGrpc-Metadata-hasleader: true";
    let request = ("POST", "/v3/kv/put");
    let over_json = begin_with(member.client_port, header, request, r#"{"key":"a2V5"}"#);
    member.wait_for_metric("etcd_server_proposals_pending", 2.0..);
    cluster.members[paused].send_signal("CONT");

    assert_eq!(put.next::<()>().await, Ok(()));
    assert_eq!(Answer::after(over_json).status, 200);
    assert_eq!(watch.next::<WatchResponse>().await.unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_outage_closes_only_the_watches_of_clients_that_resume_them() {
    let mut cluster = Cluster::start(2, &[]);
    let grpc = Grpc::to(&cluster.members[0]).await;
    let mut of_go = open_watch(&grpc.with("client-api-version", "3.5")).await;
    let mut of_others = open_watch(&grpc).await;
    cluster.members[1].kill();
    let moved = (14, "etcdserver: leader changed".to_owned());
    assert_eq!(of_go.status().await, moved);

    of_others.send(create("another", |_| ()));
    assert!(of_others.next::<WatchResponse>().await.unwrap().created);
    assert_eq!(of_others.status().await, moved, "the outage never ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_finishes_a_streamed_list_and_an_upload_but_waits_for_no_lock() {
    let (mut cluster, grpc) = node(&[PATIENT]).await;
    fill(&grpc).await;
    let mut list = grpc.start("KV/RangeStream", everything());
    let first: RangeStreamResponse = list.next().await.unwrap();
    let put = SlowPut::begin(&grpc);
    let lock = LockRequest {
        name: "l".into(),
        lease: 0,
    };
    grpc.call::<()>(LOCK, lock.clone()).await.unwrap();
    let _over_grpc = grpc.start(LOCK, lock);
    let member = &cluster.members[0];
    let _over_json = begin(
        member.client_port,
        "POST",
        "/v3/lock/lock",
        r#"{"name":"bA=="}"#,
    );
    let all_keys = LARGE_VALUES as f64 + 3.0;
    member.wait_for_metric("etcd_debugging_mvcc_keys_total", all_keys..);

    begin_stop(&cluster).await;
    put.finish().await;
    let mut merged = RangeResponse::decode(first.range_response).unwrap();
    while merged.header.is_none() {
        let piece: RangeStreamResponse = list.next().await.unwrap();
        merged.merge(piece.range_response).unwrap();
    }
    assert_eq!(merged.kvs.len(), LARGE_VALUES);
    assert_eq!(list.status().await.0, 0);
    assert!(cluster.members[0].ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_finishes_a_list_and_an_upload_over_http() {
    let (mut cluster, grpc) = node(&[PATIENT]).await;
    fill(&grpc).await;
    let member = &cluster.members[0];
    let mut put = std::net::TcpStream::connect(member.endpoint()).unwrap();
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: test\r\nContent-Length: 14\r\n\r\n";
    write!(put, "{head}{{\"key\":").unwrap();
    let all = r#"{"key":"AA==","range_end":"AA=="}"#;
    let list = Answer::to(member.client_port, "POST", "/v3/kv/range", all);

    begin_stop(&cluster).await;
    assert_eq!(list.body().matches(r#""key":"#).count(), LARGE_VALUES);
    put.write_all(br#""a2V5"}"#).unwrap();
    assert_eq!(Answer::after(put).status, 200);
    assert!(cluster.members[0].ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_finishes_a_snapshot_over_the_binary_protocol() {
    let (mut cluster, grpc) = node(&[PATIENT, "--value-compression=none"]).await;
    fill(&grpc).await;
    let client = cluster.client();
    let mut snapshot = client
        .snapshot(&cluster.members[0].endpoint())
        .await
        .unwrap();
    snapshot.next().await.unwrap();

    begin_stop(&cluster).await;
    while snapshot.next().await.unwrap().is_some() {}
    assert!(cluster.members[0].ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_never_finishes_delays_a_stop_only_by_the_request_timeout() {
    let (mut cluster, grpc) = node(&["--election-timeout=100", "--heartbeat-interval=10"]).await;
    let _put = SlowPut::begin(&grpc);
    grpc.put("later", "1").await.unwrap();
    assert!(cluster.members[0].signal("TERM").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_put_outlasts_the_request_timeout_while_earlier_ones_are_arriving() {
    // The connection reads 2 MiB at a time, and the request timeout is 5.2 s.
    let flags = [
        "--client-memory-mib=32",
        "--election-timeout=100",
        "--heartbeat-interval=10",
    ];
    let (_cluster, grpc) = node(&flags).await;
    let mut puts = [(); 3].map(|()| SlowPut::begin(&grpc));
    for _ in 0..30 {
        puts[0].send_byte();
        sleep(Duration::from_millis(200)).await;
    }
    futures_util::future::join_all(puts.map(SlowPut::finish)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_never_end_do_not_block_a_later_long_put() {
    let (_cluster, grpc) = node(&["--client-memory-mib=32", PATIENT]).await;
    let _stalled = [(); 2].map(|()| SlowPut::begin(&grpc));
    grpc.put("short", "1").await.unwrap();
    SlowPut::begin(&grpc).finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_finishes_uploads_over_v2_and_the_binary_protocol() {
    let (mut cluster, _) = node(&[PATIENT]).await;
    let member = &cluster.members[0];
    let connect = || std::net::TcpStream::connect(member.endpoint()).unwrap();
    let mut over_v2 = connect();
    let head = "PUT /v2/keys/a HTTP/1.1\r\nHost: test\r\nContent-Length: 7\r\n\
        Content-Type: application/x-www-form-urlencoded\r\n\r\n";
    write!(over_v2, "{head}value=").unwrap();
    let mut frame = Vec::new();
    let put = varve_types::PutRequest::new(b"binary", b"value");
    varve_protocol::Request::Put(put).encode_frame(&mut frame, 1);
    let (first, last) = frame.split_at(frame.len() - 1);
    let mut binary = connect();
    binary.write_all(first).unwrap();
    // Connections are accepted in order, so the member knows the others after this reply.
    assert_eq!(
        send(member.client_port, "PUT", "/v2/keys/b", "").status,
        201
    );

    begin_stop(&cluster).await;
    over_v2.write_all(b"1").unwrap();
    assert_eq!(Answer::after(over_v2).status, 201);
    binary.write_all(last).unwrap();
    assert!(cluster.members[0].ended().success());
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(
        get(&cluster.client(), "binary").await.as_deref(),
        Some("value")
    );
}

#[test]
fn a_stopping_member_waits_for_no_client_that_has_not_begun_a_request() {
    let mut cluster = Cluster::start(1, &[PATIENT]);
    let member = &mut cluster.members[0];
    let mut half_head = std::net::TcpStream::connect(member.endpoint()).unwrap();
    half_head.write_all(b"GET /hea").unwrap();
    let handshake = "Host: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
    let socket = begin_with(member.client_port, handshake, ("GET", "/v3/kv/put"), "");
    let socket = Answer::after(socket);
    assert_eq!(socket.status, 101);
    assert!(member.signal("TERM").success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_body_of_an_http_request_may_take_any_time_while_it_keeps_arriving() {
    let cluster = Cluster::start(1, &[]);
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: test\r\nContent-Length: 14\r\n\r\n";
    let [mut slow, silent] = [(); 2].map(|()| {
        let mut put = std::net::TcpStream::connect(cluster.members[0].endpoint()).unwrap();
        put.write_all(head.as_bytes()).unwrap();
        put
    });
    for byte in br#"{"key":"a2V5"}"# {
        slow.write_all(&[*byte]).unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(Answer::after(slow).status, 200);
    assert_eq!(Answer::after(silent).status, 400);
}
