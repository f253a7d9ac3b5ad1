//! A restored cluster never adopts the data that the restore replaced, even if members of the
//! former cluster still run.

use std::path::Path;

use crate::common::damage::wait_published;
use crate::common::{Cluster, get, put, run_to_end, run_varvectl, wait_until};

const SAYS_WHAT_TO_DO: &str = "Stop the one that is left over from the former cluster";

/// Stops a member and deletes its data.
pub(super) fn lose(cluster: &mut Cluster, index: usize) {
    cluster.members[index].kill();
    std::fs::remove_dir_all(&cluster.members[index].data_dir).unwrap();
}

/// Restores the data directory of a member, and returns the cluster's id.
pub(super) fn restore(cluster: &Cluster, index: usize, file: &Path) -> String {
    let mut arguments = vec!["snapshot".to_owned(), "restore".to_owned()];
    arguments.push(file.display().to_string());
    let flags = cluster.arguments(index);
    for pair in flags.chunks(2) {
        let is_wanted = ["--name", "--data-dir", "--initial-cluster"].contains(&&*pair[0])
            || pair[0] == "--initial-advertise-peer-urls";
        if is_wanted {
            arguments.extend_from_slice(pair);
        }
    }
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (_, text, code) = run_varvectl(&arguments);
    assert_eq!(code, Some(0), "{text}");
    text.trim_end().rsplit(' ').next().unwrap().to_owned()
}

/// Starts three members and saves a snapshot, after which they write more.
async fn cluster_with_backup() -> (Cluster, std::path::PathBuf) {
    let cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    put(&client, "k", "good").await.unwrap();
    let file = cluster.path().join("backup");
    let endpoint = cluster.members[0].endpoint();
    let path = file.display().to_string();
    let (_, error, code) = run_varvectl(&["--endpoints", &endpoint, "snapshot", "save", &path]);
    assert_eq!(code, Some(0), "{error}");
    put(&client, "k", "broken").await.unwrap();
    for number in 0..12 {
        put(&client, &format!("n{number}"), "1").await.unwrap();
    }
    cluster.assert_same_state().await;
    (cluster, file)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_refuses_members_of_the_former_cluster() {
    let (mut cluster, file) = cluster_with_backup().await;
    let former = cluster.client().member_list(true).await.unwrap().header;
    lose(&mut cluster, 0);
    lose(&mut cluster, 1);
    let id = restore(&cluster, 0, &file);
    assert_ne!(id, format!("{:x}", former.cluster_id));
    // The third member keeps running.
    cluster.spawn(0);
    for index in [0, 2] {
        wait_until("it says why it has no quorum", || {
            cluster.members[index].log().contains(SAYS_WHAT_TO_DO)
        });
    }
    // A member without data cannot know whether to join the restored cluster or the former one.
    cluster.spawn(1);
    wait_until("it asks the operator", || {
        let (_, reason) = cluster.members[1].get("/health");
        reason.contains("stop the members of the former cluster and restore them, too")
    });
    lose(&mut cluster, 1);

    assert_eq!(restore(&cluster, 1, &file), id);
    cluster.spawn(1);
    for member in &cluster.members[..2] {
        wait_until("the restored members are a quorum", || {
            member.get("/health").0.contains(" 200 ")
        });
        let client = member.client();
        assert_eq!(get(&client, "k").await.as_deref(), Some("good"));
        assert_eq!(get(&client, "n1").await, None);
    }
    assert!(cluster.members[2].get("/health").0.contains(" 503 "));

    // The last member gets its data from the others, although its flags give the former id.
    lose(&mut cluster, 2);
    cluster.spawn(2);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    let restored = cluster.members[2].client().member_list(true).await.unwrap();
    assert_eq!(format!("{:x}", restored.header.cluster_id), id);
    wait_published(&cluster).await;

    // Later it heals under the id of the restored cluster.
    lose(&mut cluster, 2);
    cluster.spawn(2);
    wait_until("it has healed", || {
        cluster.members[2].log().contains("healed: member")
    });
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

/// Both restores use the same snapshot and flags, so ids alone cannot tell the two clusters apart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_twice_restored_cluster_rejects_members_of_the_first_restore() {
    let (mut cluster, file) = cluster_with_backup().await;
    for index in 0..3 {
        lose(&mut cluster, index);
        restore(&cluster, index, &file);
    }
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    put(&cluster.client(), "k", "since the first restore")
        .await
        .unwrap();
    cluster.assert_same_state().await;
    wait_published(&cluster).await;

    lose(&mut cluster, 0);
    lose(&mut cluster, 1);
    restore(&cluster, 0, &file);
    let arguments = cluster.arguments(0);
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (code, text) = run_to_end(&arguments, cluster.path());
    assert_eq!(code, Some(1), "{text}");
    let url = cluster.members[2].peer_url();
    let expected = format!("it has run before together with the member at {url}");
    assert!(text.contains(&expected), "{text}");
    assert!(text.contains("--initial-cluster-token"), "{text}");

    lose(&mut cluster, 2);
    for index in 1..3 {
        restore(&cluster, index, &file);
    }
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let value = get(&cluster.client(), "k").await;
    assert_eq!(value.as_deref(), Some("good"));
}

/// The Kubernetes documentation restores with only `--data-dir`, and then starts the node with
/// flags that list all three members.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_restored_alone_serves_as_a_separate_cluster_while_its_former_peers_run() {
    let (mut cluster, file) = cluster_with_backup().await;
    for _ in 0..2 {
        lose(&mut cluster, 0);
        let [file, dir] = [&file, &cluster.members[0].data_dir].map(|it| it.to_str().unwrap());
        let (_, text, code) = run_varvectl(&["snapshot", "restore", file, "--data-dir", dir]);
        assert_eq!(code, Some(0), "{text}");
        cluster.spawn(0);
        cluster.wait_healthy();
        let [own, former] = [0, 1].map(|index| cluster.members[index].client());
        assert_eq!(get(&own, "k").await.as_deref(), Some("good"));
        put(&own, "k", "since the restore").await.unwrap();
        assert_eq!(get(&former, "k").await.as_deref(), Some("broken"));
    }
}
