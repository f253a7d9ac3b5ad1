//! The longest keys and the largest requests, in the log, in snapshots and after a restart.

use std::time::Duration;

use varve_client::{Client, ClientConfig};
use varve_types::ClusterVersion;

use crate::common::{Cluster, Member, all, put, run_varvectl, wait_for_version};

/// Returns a client whose timeout allows for 32 MiB on a busy machine.
fn patient_client(member: &Member) -> Client {
    let config = ClientConfig {
        command_timeout: Duration::from_secs(60),
        keepalive_timeout: Duration::from_secs(60),
        ..ClientConfig::default()
    };
    Client::new(&[member.endpoint()], config).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_longest_keys_and_the_largest_request_reach_every_member() {
    // Unoptimized members take seconds for such a request.
    let flags = [
        "--max-request-bytes=33554432",
        "--heartbeat-interval=300",
        "--election-timeout=3000",
    ];
    let mut cluster = Cluster::start(3, &flags);
    // Wait before a member is killed, because the cluster version rises only while all members
    // answer.
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let absent = (leader + 2) % 3;
    cluster.members[absent].kill();
    let client = patient_client(&cluster.members[follower]);
    let key = |length: usize, last| "k".repeat(length - 1) + last;
    let mut expected = Vec::new();
    for length in [1920, 1929, 16 << 10] {
        expected.extend(["a", "z"].map(|last| (key(length, last), length.to_string())));
    }
    expected.push((key(5, "k"), "v".repeat((32 << 20) - 64)));
    for (key, value) in &expected {
        put(&client, key, value).await.unwrap();
    }
    expected.sort();

    cluster.members[follower].kill();
    cluster.spawn(follower);
    cluster.spawn(absent);
    cluster.wait_healthy();
    for member in &cluster.members {
        assert!(all(&patient_client(member), "k").await == expected);
    }
    cluster.assert_same_state().await;

    let file = cluster.path().join("saved");
    let endpoint = cluster.members[0].endpoint();
    let mut restored = Cluster::prepare(1, &[]);
    let directory = restored.members[0].data_dir.to_str().unwrap();
    let file = file.to_str().unwrap();
    for words in [
        ["snapshot", "save", file, "--endpoints", &endpoint],
        ["snapshot", "restore", file, "--data-dir", directory],
    ] {
        let (_, errors, code) = run_varvectl(&words);
        assert_eq!(code, Some(0), "{errors}");
    }
    restored.spawn(0);
    restored.wait_healthy();
    assert!(all(&patient_client(&restored.members[0]), "k").await == expected);
}
