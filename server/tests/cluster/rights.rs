//! Tests that users and roles are enforced at every member, including a member that was down when
//! they changed.

use std::thread;

use crate::common::http::{send, send_as};
use crate::common::{Cluster, put, run_varvectl, wait_until};

/// Requests that a member answers from its own state.
const LOCAL: [&str; 5] = [
    "get k --consistency=s",
    "space /",
    "endpoint hashkv",
    "snapshot save /dev/null",
    "defrag",
];
/// HTTP requests that a member answers from its local state.
const LOCAL_HTTP: [(&str, &str); 5] = [
    ("kv/range", r#"{"key":"aw==","serializable":true}"#),
    (
        "kv/txn",
        r#"{"success":[{"request_range":{"key":"aw==","serializable":true}}]}"#,
    ),
    ("varve/space", "{}"),
    ("maintenance/hash", "{}"),
    ("maintenance/snapshot", "{}"),
];

/// Runs a command at one member. Returns its output and its error.
fn run(cluster: &Cluster, index: usize, command: &str) -> (String, String) {
    let endpoint = cluster.members[index].endpoint();
    let arguments = ["--endpoints", &endpoint].into_iter();
    let arguments: Vec<_> = arguments.chain(command.split(' ')).collect();
    let (output, error, _) = run_varvectl(&arguments);
    (output, error)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_with_unconfirmed_permissions_refuses_reads() {
    let flags = ["--heartbeat-interval=20", "--election-timeout=200"];
    let mut cluster = Cluster::start(3, &[&flags[..], &["--bcrypt-cost=4"]].concat());
    put(&cluster.client(), "k", "secret").await.unwrap();
    cluster.members[0].kill();
    cluster.wait_healthy();
    for command in ["user add root:pw", "auth enable"] {
        assert_eq!(run(&cluster, 1, command).1, "", "{command}");
    }
    cluster.members[1].kill();
    cluster.members[2].kill();
    cluster.spawn(0);
    let port = cluster.members[0].client_port;
    wait_until("the member runs", || {
        let (status, _) = cluster.members[0].get("/health?serializable=true");
        status.contains(" 200 ")
    });
    thread::scope(|scope| {
        for command in LOCAL {
            let cluster = &cluster;
            scope.spawn(move || {
                let (output, error) = run(cluster, 0, command);
                assert_eq!(output, "", "{command}");
                assert!(error.contains("reached none since"), "{command}: {error}");
            });
        }
        for (path, body) in LOCAL_HTTP {
            scope.spawn(move || {
                let json = ("application/json", body);
                let answer = send_as(port, "POST", &format!("/v3/{path}"), json);
                let status = answer.status;
                let text = answer.text();
                assert_eq!(status, 503, "{path}: {text}");
                assert!(text.contains("reached none since"), "{path}: {text}");
            });
        }
        scope.spawn(move || {
            let text = send(port, "GET", "/v2/keys/k?quorum=false", "").text();
            assert!(text.contains("reached none since"), "{text}");
        });
    });
    // These commands still work, because a client needs them to find another member.
    for command in ["endpoint status", "member list --consistency=s"] {
        assert_ne!(run(&cluster, 0, command).0, "", "{command}");
    }

    cluster.spawn(1);
    cluster.spawn(2);
    cluster.wait_healthy();
    let as_nobody = run(&cluster, 0, LOCAL[0]);
    assert!(as_nobody.1.contains("user name is empty"), "{as_nobody:?}");
    let as_root = format!("--user=root:pw {}", LOCAL[0]);
    assert_eq!(run(&cluster, 0, &as_root).0, "k\nsecret\n");
    // Without a quorum, the member keeps enforcing the permissions that it knows.
    cluster.members[1].kill();
    cluster.members[2].kill();
    let as_nobody = run(&cluster, 0, LOCAL[0]);
    assert_eq!(as_nobody.0, "", "{as_nobody:?}");
}
