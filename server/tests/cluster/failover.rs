//! Clients of the other members do not notice a lost leader, and the member with the highest
//! priority becomes leader.

use std::time::Duration;

use tokio::time::sleep;
use varve_types::{ApiError, ClusterVersion};

use crate::common::{Cluster, get, put, wait_for_version, wait_until};

/// Starts three members, and waits until all use the newest cluster version. Returns the cluster
/// and the leader's index.
async fn upgraded(mut cluster: Cluster) -> (Cluster, usize) {
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_healthy();
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    let leader = cluster.leader().await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_is_lost_with_a_killed_leader_takes_effect_once() {
    let (mut cluster, leader) = upgraded(Cluster::prepare(3, &[])).await;
    let follower = (leader + 1) % 3;
    let client = cluster.members[follower].client();
    let before = put(&client, "a", "1").await.unwrap();
    cluster.members[leader].pause();
    let putting = tokio::spawn(async move { put(&client, "a", "2").await });
    // On a slow machine, a new leader may be elected and finish the put before the test sees it
    // pending.
    wait_until("the put is on its way", || {
        let pending = cluster.members[follower].metric("etcd_server_proposals_pending");
        pending > 0.0 || putting.is_finished()
    });
    cluster.members[leader].kill();
    assert_eq!(putting.await.unwrap().unwrap(), before + 1);
    let client = cluster.members[follower].client();
    assert_eq!(put(&client, "b", "1").await.unwrap(), before + 2);
    assert_eq!(get(&client, "a").await.unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_detect_a_killed_leader_at_once() {
    let (mut cluster, leader) = upgraded(Cluster::prepare(3, &[])).await;
    cluster.members[leader].kill();
    let others = [1, 2].map(|step| &cluster.members[(leader + step) % 3]);
    put(&others[0].client(), "a", "1").await.unwrap();
    for member in others {
        member.wait_for_log("the election begins at once");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_member_with_the_highest_priority_becomes_leader() {
    let mut cluster = Cluster::prepare(3, &["--election-timeout=500", "--heartbeat-interval=50"]);
    cluster.members[0].extra = vec!["--leader-priority".to_owned(), "-1".to_owned()];
    let (mut cluster, leader) = upgraded(cluster).await;
    let favourite = if leader == 1 { 2 } else { 1 };
    cluster.members[favourite].signal("TERM");
    cluster.members[favourite].extra = vec!["--leader-priority=5".to_owned()];
    cluster.spawn(favourite);
    cluster.wait_healthy();
    cluster.members[favourite].wait_for_metric("etcd_server_is_leader", 1.0..);
    let logs = cluster.members.iter().map(|member| member.log());
    assert!(
        logs.collect::<String>()
            .contains("its --leader-priority is 5")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_does_not_count_as_isolated_when_leadership_moves() {
    let mut cluster = Cluster::found(3, 4, &[]);
    wait_for_version(&cluster.members[..3], ClusterVersion::NEWEST.0);
    let urls = cluster
        .members
        .iter()
        .map(|it| format!("{}={}", it.name, it.peer_url()));
    cluster.members[3].joins = Some(urls.collect::<Vec<_>>().join(","));
    let client = cluster.members[0].client();
    client
        .member_add(&[cluster.members[3].peer_url()], true)
        .await
        .unwrap();
    cluster.spawn(3);
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    // Wait a second before each transfer, so that the followers report which members they hear
    // from. They never hear from a learner.
    for _ in 0..2 {
        sleep(Duration::from_secs(1)).await;
        let leader = cluster.leader().await;
        let next = &cluster.members[(leader + 1) % 3];
        let id = next
            .client()
            .status(&next.endpoint())
            .await
            .unwrap()
            .header
            .member_id;
        client
            .move_leader(&cluster.members[leader].endpoint(), id)
            .await
            .unwrap();
    }
    cluster.members[3].wait_for_metric("etcd_server_leader_changes_seen_total", 3.0..);
    assert!(!cluster.members[3].log().contains("reaches no leader"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_member_rejects_requests_until_it_reaches_its_peers_again() {
    let (cluster, leader) = upgraded(Cluster::prepare(3, &[])).await;
    let others = [1, 2].map(|step| &cluster.members[(leader + step) % 3]);
    let lonely = &cluster.members[leader];
    others.iter().for_each(|member| member.pause());
    lonely.wait_for_metric("varve_raft_isolated", 1.0..);
    let (status, body) = lonely.get("/health");
    assert!(status.contains(" 503 "), "{status} {body}");
    let refusal = put(&lonely.client(), "a", "1").await.unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains(&ApiError::NoLeader.to_string()),
        "{refusal}"
    );
    others.iter().for_each(|member| member.send_signal("CONT"));
    lonely.wait_for_metric("varve_raft_isolated", ..1.0);
    cluster.wait_healthy();
    assert_eq!(get(&lonely.client(), "a").await, None);
}
