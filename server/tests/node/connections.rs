//! Tests that many connections neither use up the file descriptors that the log needs, nor lock out
//! other clients.

use std::net::TcpStream;

use crate::common::fill::patient_client;
use crate::common::{Cluster, free_port, get, http_get, put};
use crate::node::protocol::Raw;

/// Opens connections that send nothing.
fn silent(port: u16, count: usize) -> Vec<TcpStream> {
    let connect = |_| TcpStream::connect(("127.0.0.1", port)).unwrap();
    (0..count).map(connect).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_enough_file_descriptors_for_new_wal_segments() {
    let flags = ["--max-request-bytes", "4000000"];
    let mut cluster = Cluster::prepare(1, &flags);
    cluster.spawn_with_files(0, 256);
    cluster.wait_healthy();
    let member = &cluster.members[0];
    let client = patient_client(&member.endpoint());
    put(&client, "first", "").await.unwrap();
    let _silent = silent(member.client_port, 300);
    // The log grows to a third segment.
    let value = "v".repeat(3 << 20);
    for number in 0..5 {
        let written = put(&client, "key", &value).await;
        written.unwrap_or_else(|error| panic!("put {number}: {error}"));
    }
    let text = "at most 128 client connections are accepted, not 10000";
    member.wait_for_log(text);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_send_nothing_do_not_block_other_clients() {
    let metrics_port = free_port();
    let metrics_url = format!("http://127.0.0.1:{metrics_port}");
    let flags = ["--max-connections", "8", "--listen-metrics-urls"];
    let cluster = Cluster::start(1, &[&flags[..], &[&metrics_url]].concat());
    let member = &cluster.members[0];
    // Clients that have made a request keep their connections.
    let connect = |_| {
        let mut client = Raw::connect(member.client_port);
        client.assert_serves();
        client
    };
    let mut clients: Vec<Raw> = (0..8).map(connect).collect();
    assert!(!member.get("/health").0.contains(" 200 "));
    let _silent = silent(metrics_port, 100);
    for path in ["/health", "/livez", "/readyz", "/metrics", "/version"] {
        let (status, _) = http_get(metrics_port, path);
        assert!(status.contains(" 200 "), "{path}: {status}");
    }
    clients.iter_mut().for_each(Raw::assert_serves);

    clients.truncate(1);
    cluster.wait_healthy();
    let _silent = silent(member.client_port, 20);
    cluster.wait_healthy();
    assert_eq!(get(&member.client(), "key").await, None);
    clients[0].assert_serves();
}

#[test]
fn a_grpc_client_is_told_to_use_varve_etcd() {
    use std::io::{Read, Write};

    let cluster = Cluster::start(1, &[]);
    let mut socket = TcpStream::connect(cluster.members[0].endpoint()).unwrap();
    // The HTTP/2 connection preface, a SETTINGS frame, and a HEADERS frame on stream 3.
    let call =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x01\x01\x04\0\0\0\x03\x83";
    socket.write_all(call).unwrap();
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    let mut reply = Vec::new();
    socket.read_to_end(&mut reply).unwrap();
    let (settings, status) = reply.split_at(18);
    assert_eq!(settings, b"\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0");
    assert_eq!(
        status[..9],
        [0, 0, status.len() as u8 - 9, 1, 5, 0, 0, 0, 3]
    );
    assert!(status.ends_with(b"start varve-etcd instead of varve"));
    cluster.members[0].wait_for_log("This is varve, which has no gRPC");
}
