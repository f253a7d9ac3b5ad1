//! Tests a node whose diagnostic log output is never read.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::common::{Cluster, PATIENCE, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_full_or_closed_stderr_pipe_blocks_neither_requests_nor_shutdown() {
    let mut cluster = Cluster::prepare(1, &["--log-level", "debug"]);
    let stderr = cluster.spawn_with_pipe(0);
    cluster.wait_healthy();
    let port = cluster.members[0].client_port;
    let client = cluster.client();
    // Each request logs a line, together more than a pipe holds.
    for _ in 0..1500 {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(b"NONSENSE\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(" 400 "), "{answer}");
    }
    put(&client, "key", "full").await.unwrap();
    drop(stderr);
    // Adding a member makes the node log the new configuration, into the pipe that was just closed.
    let learner = ["http://127.0.0.1:1".to_owned()];
    client.member_add(&learner, true).await.unwrap();
    put(&client, "key", "closed").await.unwrap();
    cluster.wait_healthy();
    assert!(cluster.members[0].signal("TERM").success());
}
