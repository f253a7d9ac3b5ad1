//! Tests of the first start with the flags that many etcd guides use, and of the founding member of
//! a cluster that has grown.

use varve_raft::InitialCluster;

use crate::common::damage::{known, set_aside, wait_healed};
use crate::common::fill::insist;
use crate::common::{Cluster, PATIENCE, get, http_get, put, wait_until};

/// The last members start with `existing`, and one of them advertises its URL with another name of its
/// host.
#[tokio::test]
async fn some_initial_members_may_start_with_initial_cluster_state_existing() {
    let mut cluster = Cluster::prepare(3, &[]);
    let existing = ["--initial-cluster-state", "existing"].map(str::to_owned);
    let port = cluster.members[0].peer_port;
    let url = format!("http://localhost:{port}");
    cluster.members[0].extra = vec!["--initial-advertise-peer-urls".to_owned(), url];
    cluster.members[1].extra = existing.to_vec();
    cluster.members[2].extra = existing.to_vec();
    cluster.spawn(0);
    wait_until("the first member waits for others", || {
        cluster.members[0].get("/health").1.contains("is new; ")
    });
    // This member helps to form the cluster, and the next one joins it.
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.spawn(2);
    cluster.wait_healthy();

    let urls = cluster.members.iter();
    let urls: Vec<_> = urls
        .map(|member| format!("{}={}", member.name, member.peer_url()))
        .collect();
    let founders = InitialCluster::parse(&urls.join(",")).unwrap();
    let founders = founders.membership("etcd-cluster").unwrap();
    let expected: Vec<_> = founders.members().map(|member| member.id).collect();
    let list = cluster.client().member_list(true).await.unwrap();
    assert_eq!(list.header.cluster_id, founders.cluster_id());
    let mut found: Vec<_> = list.body.members.iter().map(|member| member.id).collect();
    found.sort_unstable();
    assert_eq!(found, expected);
    assert!(list.body.members.iter().all(|member| !member.is_learner));

    // The member restarts with the same flags, and heals if its data directory is lost. The others
    // know that it had a data directory as soon as it has published its client URL.
    wait_until("all have published themselves", || {
        let (_, members) = http_get(port, "/members");
        members.matches("\"clientURLs\":[\"http").count() == 3
    });
    cluster.members[2].kill();
    cluster.spawn(2);
    cluster.wait_healthy();
    cluster.members[2].kill();
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    cluster.spawn(2);
    cluster.wait_healthy();
    cluster.members[2].wait_for_log("has already been bootstrapped");
    cluster.assert_same_state().await;
}

/// Starts a cluster of one member, and adds two more, as kubeadm does. It has the key `k`.
async fn grown_cluster() -> Cluster {
    let mut cluster = Cluster::found(1, 3, &[]);
    let client = cluster.members[0].client();
    put(&client, "k", "v").await.unwrap();
    for index in 1..3 {
        let urls = [cluster.members[index].peer_url()];
        insist(|| client.member_add(&urls, false)).await;
        let listed = cluster.members[..=index].iter();
        let listed: Vec<_> = listed
            .map(|member| format!("{}={}", member.name, member.peer_url()))
            .collect();
        cluster.members[index].joins = Some(listed.join(","));
        cluster.spawn(index);
        cluster.wait_healthy();
    }
    cluster
}

fn lose_first_directory(cluster: &mut Cluster) {
    cluster.members[0].kill();
    std::fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_member_of_a_grown_cluster_heals_after_the_loss_of_its_directory() {
    let mut cluster = grown_cluster().await;
    // In the second round, the cluster knows the member under an id other than the one derived from
    // its flags.
    for _ in 0..2 {
        let former = known(&cluster, 0).await.id;
        lose_first_directory(&mut cluster);
        cluster.spawn(0);
        wait_healed(&cluster, 0, former, PATIENCE).await;
        cluster.wait_healthy();
        assert_eq!(get(&cluster.members[0].client(), "k").await.unwrap(), "v");
        assert_eq!(set_aside(&cluster, 0), 1);
    }
    cluster.members[0].wait_for_log("this node runs as a cluster of its own");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_first_member_that_accepted_writes_alone_keeps_them_and_exits_when_peers_return() {
    let mut cluster = grown_cluster().await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    lose_first_directory(&mut cluster);
    cluster.spawn(0);
    cluster.wait_healthy();
    put(&cluster.members[0].client(), "k", "new").await.unwrap();
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.spawn(1);
    assert_eq!(cluster.members[0].ended().code(), Some(1));
    let log = cluster.members[0].log();
    assert!(log.contains("It has data of its own"), "{log}");
    cluster.members[1].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(get(&cluster.members[0].client(), "k").await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_wiped_first_member_exits_instead_of_healing_if_its_old_peers_have_no_leader() {
    let mut cluster = grown_cluster().await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    lose_first_directory(&mut cluster);
    cluster.spawn(0);
    cluster.spawn(1);
    assert_eq!(cluster.members[0].ended().code(), Some(1));
    cluster.members[0].wait_for_log("Those members have no leader");
    assert_eq!(set_aside(&cluster, 0), 0);
}

/// After a crash, the first member's store lists only one member until the log is applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_founding_member_with_an_intact_log_keeps_its_id_after_a_restart() {
    let mut cluster = grown_cluster().await;
    let former = known(&cluster, 0).await.id;
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(known(&cluster, 0).await.id, former);
}
