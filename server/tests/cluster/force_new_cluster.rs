//! One member continues alone after the others are lost.

use crate::common::damage::says;
use crate::common::http::{begin, rest_of};
use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{Cluster, Member, all, get, put, run_to_end, wait_until};

const DOUBT: &str = "says that this member was removed from the cluster, but neither the log nor \
                     most of the other voters confirm it";

#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_makes_a_single_member_cluster_that_keeps_the_data() {
    let mut cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    let mut revision = 0;
    for number in 0..50 {
        revision = put(&client, &format!("k{number:02}"), "v").await.unwrap();
    }
    cluster.assert_same_state().await;
    let former = client.member_list(true).await.unwrap();
    for member in &mut cluster.members {
        member.kill();
    }
    // A single member of three has no quorum.
    cluster.spawn(1);
    wait_until("it has no leader", || {
        let (_, body) = cluster.members[1].get("/health");
        body.contains("RAFT NO LEADER")
    });
    cluster.members[1].kill();

    let audit = cluster.path().join("audit.log");
    let flags = [
        "--force-new-cluster",
        "--audit-log",
        audit.to_str().unwrap(),
    ];
    cluster.members[1].extra = flags.map(str::to_owned).to_vec();
    cluster.spawn(1);
    cluster.wait_healthy();
    let audit = || std::fs::read_to_string(&audit).unwrap();
    let removed = || audit().matches(r#""type":"member_remove""#).count();
    wait_until("both removals are recorded", || removed() >= 2);
    assert_eq!(removed(), 2);
    let member = &cluster.members[1];
    member.wait_for_log("forcing a new cluster: member");
    let list = member.client().member_list(true).await.unwrap();
    assert_eq!(list.header.cluster_id, former.header.cluster_id);
    let ids: Vec<_> = list.body.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [list.header.member_id]);
    assert_eq!(list.header.revision, revision);
    assert_eq!(all(&member.client(), "k").await.len(), 50);
    let next = put(&member.client(), "after", "alone").await.unwrap();
    assert_eq!(next, revision + 1);

    // Restart with and without the flag.
    cluster.members[1].kill();
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.members[1].wait_for_log("is alone already");
    cluster.members[1].kill();
    cluster.members[1].extra.clear();
    cluster.spawn(1);
    cluster.wait_healthy();
    let found = get(&cluster.members[1].client(), "after").await;
    assert_eq!(found.as_deref(), Some("alone"));

    // A former member reports that the others have removed it, and keeps its data.
    cluster.spawn(0);
    wait_until("it hears of its removal", || {
        says(&cluster, 0).1.contains(DOUBT)
    });
    cluster.members[0].kill();

    // The cluster grows again.
    let client = cluster.members[1].client();
    let url = cluster.members[2].peer_url();
    client.member_add(&[url], false).await.unwrap();
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    let own = &cluster.members[1];
    let joining = &cluster.members[2];
    let list = [own, joining].map(|member| format!("{}={}", member.name, member.peer_url()));
    cluster.members[2].joins = Some(list.join(","));
    cluster.spawn(2);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    assert_eq!(all(&cluster.members[2].client(), "k").await.len(), 50);
}

/// `--force-new-cluster` is left in the unit file of one of three healthy members.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn force_new_cluster_is_refused_while_the_other_members_have_a_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::start(&cluster, 4);
    load.more(100).await;
    let index = cluster.leader().await;
    cluster.members[index].kill();
    cluster.members[index].extra = vec!["--force-new-cluster".to_owned()];
    let arguments = cluster.arguments(index);
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (code, text) = run_to_end(&arguments, cluster.path());
    assert_eq!(code, Some(1), "{text}");
    let expected = "--force-new-cluster is refused: member ";
    assert!(text.contains(expected), "{text}");
    let others = (0..3).filter(|other| *other != index);
    let mut urls = others.map(|other| cluster.members[other].peer_url());
    let names_one = urls.any(|url| text.contains(&format!(") answers at {url}")));
    assert!(names_one, "{text}");
    cluster.members[index].extra.clear();
    cluster.spawn(index);
    load.more(100).await;
    let written = load.end().await.written;
    cluster.wait_healthy();
    assert_nothing_lost(&cluster, &written).await;
    cluster.assert_same_state().await;
}

/// A member was forced into a new cluster while the others were down. They come back and are a
/// quorum.
#[tokio::test(flavor = "multi_thread")]
async fn members_left_out_by_force_new_cluster_keep_their_data_and_refuse_writes_while_it_runs() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::start(&cluster, 4);
    load.more(200).await;
    for member in &mut cluster.members {
        member.kill();
    }
    let written = load.end().await.written;
    cluster.members[0].extra = vec!["--force-new-cluster".to_owned()];
    cluster.spawn(0);
    cluster.wait_healthy();
    let forced = cluster.members[0].client();
    put(&forced, "other", "cluster").await.unwrap();
    for index in [1, 2] {
        cluster.spawn(index);
    }
    for index in [1, 2] {
        let health = || cluster.members[index].get("/health").1;
        wait_until("it hears of its removal", || health().contains(DOUBT));
        assert!(cluster.members[index].get("/livez").0.contains(" 503 "));
        let port = cluster.members[index].client_port;
        let write = begin(port, "PUT", "/v2/keys/this?value=cluster", "");
        assert_eq!(rest_of(write), "");
    }
    assert_eq!(get(&forced, "other").await.as_deref(), Some("cluster"));

    // The operator stops the forced member, and continues with the former cluster.
    cluster.members.iter_mut().for_each(Member::kill);
    [1, 2].into_iter().for_each(|index| cluster.spawn(index));
    cluster.wait_healthy();
    let others = crate::common::client(&cluster.endpoints()[1..]);
    assert_eq!(get(&others, "other").await, None);
    assert_eq!(get(&others, "/this").await, None);
    assert_nothing_lost(&cluster, &written).await;
}

/// Covers two practices from runbooks: testing a backup while the original cluster runs, and
/// forcing a new cluster without stopping the remaining members.
#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_works_on_a_copied_data_directory_and_after_quorum_loss() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.client(), "a", "1").await.unwrap();
    cluster.assert_same_state().await;
    let mut copy = Cluster::prepare(1, &["--force-new-cluster"]);
    cluster.members[0].kill();
    let mut cp = std::process::Command::new("cp");
    cp.arg("-a").arg(&cluster.members[0].data_dir);
    assert!(
        cp.arg(&copy.members[0].data_dir)
            .status()
            .unwrap()
            .success()
    );
    cluster.spawn(0);
    cluster.wait_healthy();
    copy.spawn(0);
    copy.wait_healthy();
    assert_eq!(get(&copy.client(), "a").await.as_deref(), Some("1"));
    put(&copy.client(), "a", "copy").await.unwrap();
    assert_eq!(get(&cluster.client(), "a").await.as_deref(), Some("1"));

    cluster.members[2].kill();
    cluster.members[1].kill();
    cluster.members[1].extra = vec!["--force-new-cluster".to_owned()];
    cluster.spawn(1);
    wait_until("it serves alone", || says(&cluster, 1).0.contains("true"));
    put(&cluster.members[1].client(), "a", "2").await.unwrap();
    cluster.members[1].wait_for_log("and is removed; stop it");
}
