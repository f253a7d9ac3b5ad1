//! Membership changes and leadership transfers with real processes.

use std::time::{Duration, Instant};

use crate::common::fill::insist;
use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{self, Cluster, client, get, put, run_to_end, wait_until};
use varve_protocol::{Member, WatchRequest};
use varve_types::ApiError;

const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Runs varvectl with these endpoints. Returns standard output, standard error and exit code.
fn varvectl(endpoints: &[String], arguments: &[&str]) -> (String, String, Option<i32>) {
    let endpoints = endpoints.join(",");
    common::run_varvectl(&[&["--endpoints", endpoints.as_str()], arguments].concat())
}

/// Runs a command that must fail. Returns its error without the line break.
fn refusal(endpoints: &[String], arguments: &[&str]) -> String {
    let (output, errors, code) = varvectl(endpoints, arguments);
    assert_eq!(
        (output.as_str(), code),
        ("", Some(1)),
        "{arguments:?}: {errors}"
    );
    errors.trim_end().to_owned()
}

/// Returns the endpoints of the running members.
fn serving(cluster: &Cluster) -> Vec<String> {
    let running = cluster.members.iter().filter(|member| member.is_running());
    running.map(common::Member::endpoint).collect()
}

/// Returns a member's entry in the member list, found by its peer URL.
async fn known(cluster: &Cluster, index: usize) -> Member {
    let list = client(&serving(cluster)).member_list(true).await.unwrap();
    let url = cluster.members[index].peer_url();
    let mut members = list.body.members.into_iter();
    members
        .find(|member| member.peer_urls == [url.clone()])
        .unwrap()
}

/// Adds a member with varvectl, and starts it with the printed settings.
fn add(cluster: &mut Cluster, index: usize, learner: bool) {
    let endpoints = serving(cluster);
    let name = cluster.members[index].name.clone();
    let url = cluster.members[index].peer_url();
    let urls = format!("--peer-urls={url}");
    let mut arguments = vec!["member", "add", &name, &urls];
    if learner {
        arguments.push("--learner");
    }
    // A member that has just joined does not count until the leader has heard from it.
    let mut said = (String::new(), String::new(), None);
    wait_until("the member is added", || {
        said = varvectl(&endpoints, &arguments);
        said.2 == Some(0)
    });
    let line = |name: &str| {
        let lines = said.0.lines();
        let value = lines
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .next();
        value
            .unwrap_or_else(|| panic!("{said:?}"))
            .trim_matches('"')
            .to_owned()
    };
    assert_eq!(line("VARVE_NAME"), name);
    assert_eq!(line("VARVE_INITIAL_ADVERTISE_PEER_URLS"), url);
    assert_eq!(line("VARVE_INITIAL_CLUSTER_STATE"), "existing");
    cluster.members[index].joins = Some(line("VARVE_INITIAL_CLUSTER"));
    cluster.spawn(index);
}

async fn promote(cluster: &Cluster, index: usize) {
    let id = format!("{:x}", known(cluster, index).await.id);
    let endpoints = serving(cluster);
    wait_until("the learner is promoted", || {
        let (_, errors, code) = varvectl(&endpoints, &["member", "promote", &id]);
        let not_yet = "can only promote a learner member which is in sync with leader";
        assert!(code == Some(0) || errors.contains(not_yet), "{errors}");
        code == Some(0)
    });
    cluster.wait_healthy();
}

/// Removes a member, which then stops as in etcd.
async fn remove(cluster: &mut Cluster, index: usize) {
    let id = known(cluster, index).await.id;
    let endpoints = serving(cluster);
    let mut said = (String::new(), String::new(), None);
    wait_until("the member is removed", || {
        said = varvectl(&endpoints, &["member", "remove", &format!("{id:x}")]);
        said.2 == Some(0)
    });
    assert!(
        said.0
            .starts_with(&format!("Member {id:>16x} removed from cluster ")),
        "{said:?}"
    );
    let member = &mut cluster.members[index];
    assert_eq!(member.ended().code(), Some(0), "as in etcd");
    let log = member.log();
    assert!(log.contains(REMOVED), "{log}");
    assert!(
        log.contains("the data-dir used by this member must be removed"),
        "{log}"
    );
    assert_stays_removed(cluster, index, id);
}

/// Checks that a removed member does not start again, and that the error says why.
fn assert_stays_removed(cluster: &Cluster, index: usize, id: u64) {
    let arguments = cluster.arguments(index);
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (code, text) = run_to_end(&arguments, cluster.path());
    assert_eq!(code, Some(1), "{text}");
    for part in [
        "has been permanently removed from",
        "the data-dir used by this member must be removed",
        &format!("{id:x}"),
        &cluster.members[index].data_dir.display().to_string(),
    ] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

/// The cluster grows from one member to three (or `VARVE_TEST_MEMBERS`) and shrinks back
/// to one under load.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_grows_and_shrinks_under_load() {
    let count = std::env::var("VARVE_TEST_MEMBERS");
    let count: usize = count.map_or(3, |count| count.parse().unwrap());
    let mut cluster = Cluster::found(1, count, &[]);
    let load = Load::start(&cluster, 4);
    load.more(200).await;
    for index in 1..count {
        add(&mut cluster, index, true);
        promote(&cluster, index).await;
        load.more(100).await;
    }
    let list = cluster
        .client()
        .member_list(true)
        .await
        .unwrap()
        .body
        .members;
    assert_eq!(list.len(), count);
    wait_until("all members have published themselves", || {
        let endpoints = serving(&cluster);
        let (list, _, _) = varvectl(&endpoints, &["member", "list", "--consistency=s"]);
        !list.contains("unstarted") && list.lines().count() == count
    });
    cluster.assert_same_state().await;
    // A member that has joined can restart with the same flags.
    cluster.members[count - 1].kill();
    cluster.spawn(count - 1);
    cluster.wait_healthy();
    for left in (1..count).rev() {
        // Removes the leader first, and then any member but the first.
        let leader = cluster.leader().await;
        let index = match leader {
            0 => (1..count)
                .find(|index| cluster.members[*index].is_running())
                .unwrap(),
            leader => leader,
        };
        remove(&mut cluster, index).await;
        load.more(100).await;
        assert_eq!(serving(&cluster).len(), left);
    }
    let outcome = load.end().await;
    println!(
        "{} writes, the slowest took {:?}; failed: {:?}",
        outcome.written.len(),
        outcome.slowest,
        outcome.failed
    );
    assert_nothing_lost(&cluster, &outcome.written).await;
    // The remaining member works alone, also after a restart.
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_nothing_lost(&cluster, &outcome.written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_errors_have_etcds_messages() {
    let mut cluster = Cluster::found(3, 5, &[]);
    voters_refuse(&cluster).await;
    learners_refuse(&mut cluster).await;
    unhealthy_clusters_refuse(&mut cluster).await;
}

fn id(member: &Member) -> String {
    format!("{:x}", member.id)
}

/// Returns the flag with the peer URL of a member.
fn peer_urls(cluster: &Cluster, index: usize) -> String {
    format!("--peer-urls={}", cluster.members[index].peer_url())
}

/// Checks that `varvectl` fails with these texts.
fn assert_refused(endpoints: &[String], refusals: &[(&[&str], &str)]) {
    for (arguments, text) in refusals {
        assert_eq!(
            refusal(endpoints, arguments),
            format!("Error: {text}"),
            "{arguments:?}"
        );
    }
}

async fn voters_refuse(cluster: &Cluster) {
    let endpoints = serving(cluster);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let leader_id = id(&known(cluster, leader).await);
    let other_id = id(&known(cluster, other).await);
    let taken = peer_urls(cluster, 0);
    let fresh = peer_urls(cluster, 3);
    let no_url = cluster
        .client()
        .member_add(&["ftp://x".to_owned()], false)
        .await;
    let no_url = no_url.unwrap_err().to_string();
    assert_eq!(no_url, "etcdserver: given member URLs are invalid");
    let at_follower = [cluster.members[follower].endpoint()];
    // The leader decides, even if a follower is asked.
    let refusals: [(&[&str], &str); 6] = [
        (&["member", "remove", "1f"], "etcdserver: member not found"),
        (&["member", "promote", "1f"], "etcdserver: member not found"),
        (
            &["member", "promote", &other_id],
            "etcdserver: can only promote a learner member",
        ),
        (
            &["member", "update", "1f", &fresh],
            "etcdserver: member not found",
        ),
        (
            &["member", "add", "n4", &taken],
            "etcdserver: Peer URLs already exists",
        ),
        (
            &[
                "member",
                "add",
                "n4",
                &fresh,
                &format!("{taken},{}", &fresh[12..]),
            ],
            "etcdserver: Peer URLs already exists",
        ),
    ];
    assert_refused(&at_follower, &refusals);
    let no_leader = varvectl(&at_follower, &["move-leader", &other_id]);
    assert_eq!(
        no_leader.1,
        format!("Error: no leader endpoint given at [{}]\n", at_follower[0])
    );
    assert_eq!(no_leader.2, Some(128));
    let moved = varvectl(&endpoints, &["move-leader", &other_id]);
    assert_eq!(
        moved.0,
        format!("Leadership transferred from {leader_id} to {other_id}\n")
    );
    assert_eq!(cluster.leader().await, other);
}

/// Adds a learner and checks refusals before and after its start. Then it is promoted.
async fn learners_refuse(cluster: &mut Cluster) {
    let endpoints = serving(cluster);
    let name = cluster.members[3].name.clone();
    let url = cluster.members[3].peer_url();
    let added = cluster.client().member_add(&[url], true).await.unwrap();
    assert!(added.body.member.is_learner && added.body.members.len() == 4);
    let learner_id = id(&added.body.member);
    let second = peer_urls(cluster, 4);
    let refusals: [(&[&str], &str); 3] = [
        (
            &["member", "promote", &learner_id],
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        (
            &["member", "add", "n5", "--learner", &second],
            "etcdserver: too many learner members in cluster",
        ),
        (
            &["move-leader", &learner_id],
            "etcdserver: bad leader transferee",
        ),
    ];
    assert_refused(&endpoints, &refusals);
    let listed: Vec<_> = [0, 1, 2, 3]
        .map(|index| format!("n{}={}", index + 1, cluster.members[index].peer_url()))
        .to_vec();
    assert_eq!(name, "n4");
    cluster.members[3].joins = Some(listed.join(","));
    cluster.spawn(3);
    let member = &cluster.members[3];
    let status = |member: &common::Member| {
        let (table, _, _) = varvectl(&[member.endpoint()], &["endpoint", "status"]);
        table
    };
    wait_until("the learner knows the leader", || {
        let row = status(member);
        row.contains(", false, true, ") && !row.contains("no leader")
    });
    let at_learner = [member.endpoint()];
    let voter = id(&known(cluster, 0).await);
    let requests: [&[&str]; 5] = [
        &["put", "k", "v"],
        &["get", "k"],
        &["member", "list"],
        &["member", "remove", &voter],
        &["compact", "2"],
    ];
    let text = "etcdserver: rpc not supported for learner";
    assert_refused(&at_learner, &requests.map(|arguments| (arguments, text)));
    // A watch continues at a member that serves it. If there is none, it fails.
    let watched = WatchRequest {
        key: b"k",
        ..WatchRequest::default()
    };
    let both = [at_learner[0].clone(), endpoints[0].clone()];
    client(&both).watch(&watched).opened().await.unwrap();
    let refused = client(&at_learner).watch(&watched).opened().await;
    let refused = refused.unwrap_err().api();
    assert_eq!(refused, Some(ApiError::NotSupportedForLearner));
    put(&cluster.client(), "k", "v").await.unwrap();
    wait_until("the learner has it", || {
        varvectl(&at_learner, &["get", "k", "--consistency=s"]).0 == "k\nv\n"
    });
    promote(cluster, 3).await;
    assert_eq!(varvectl(&at_learner, &["get", "k"]).0, "k\nv\n");
}

/// With members down, a change that would lose the quorum is refused, and a change that
/// helps is not.
async fn unhealthy_clusters_refuse(cluster: &mut Cluster) {
    cluster.members[0].kill();
    let endpoints = serving(cluster);
    // Adding a fifth voter is allowed, because the three running voters are a quorum of five.
    let second = peer_urls(cluster, 4);
    let add_voter = ["member", "add", "n5", &second];
    wait_until("a member is added", || {
        varvectl(&endpoints, &add_voter).2 == Some(0)
    });
    let added = id(&known(cluster, 4).await);
    assert_eq!(
        varvectl(&endpoints, &["member", "remove", &added]).2,
        Some(0)
    );
    let down = id(&known(cluster, 0).await);
    assert_eq!(
        varvectl(&endpoints, &["member", "remove", &down]).2,
        Some(0)
    );
    // Three members remain after the removal.
    let list = client(&endpoints)
        .member_list(true)
        .await
        .unwrap()
        .body
        .members;
    assert_eq!(list.len(), 3);

    // The member was removed while it was down, and learns that from its peers.
    let removed_id = u64::from_str_radix(&down, 16).unwrap();
    cluster.spawn(0);
    assert_eq!(cluster.members[0].ended().code(), Some(0));
    let log = cluster.members[0].log();
    assert!(log.contains(REMOVED), "{log}");
    assert_stays_removed(cluster, 0, removed_id);

    // Two of four voters are not a quorum.
    cluster.members[1].kill();
    let endpoints = serving(cluster);
    wait_until("the cluster is not healthy", || {
        let (_, errors, code) = varvectl(&endpoints, &add_voter);
        assert_ne!(code, Some(0));
        errors == "Error: etcdserver: unhealthy cluster\n"
    });
}

/// Clients retry a write that a draining member rejects, but not a write that fails with
/// `server stopped`. Only the writes in flight at the removal may fail that way.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_a_removed_member_fails_over_with_at_most_one_failed_write() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let removed = (leader + 1) % 3;
    let id = known(&cluster, removed).await.id;
    let mut endpoints = cluster.endpoints();
    endpoints.swap(0, removed);
    let writer = client(&endpoints);
    put(&writer, "k", "v").await.unwrap();
    let operator = cluster.members[leader].client();
    insist(|| operator.member_remove(id)).await;
    let mut failed = 0;
    for _ in 0..50 {
        failed += u32::from(put(&writer, "k", "w").await.is_err());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(failed <= 1, "{failed} writes fail");
    assert_eq!(cluster.members[removed].ended().code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_membership_change_is_refused_if_the_started_members_would_be_no_quorum() {
    let mut cluster = Cluster::found(1, 3, &[]);
    let endpoints = serving(&cluster);
    let own = format!("{:x}", known(&cluster, 0).await.id);
    let not_enough = "Error: etcdserver: re-configuration failed due to not enough started members";
    assert_eq!(refusal(&endpoints, &["member", "remove", &own]), not_enough);
    // The second member may be added. It must start before the third.
    add(&mut cluster, 1, false);
    cluster.wait_healthy();
    let urls = format!("--peer-urls={}", cluster.members[2].peer_url());
    let third = ["member", "add", "n3", &urls];
    wait_until("the third is added", || {
        varvectl(&endpoints, &third).2 == Some(0)
    });
    // Two of three have started, so no fourth may be added.
    let fourth = ["member", "add", "n4", "--peer-urls=http://127.0.0.1:9"];
    assert_eq!(refusal(&endpoints, &fourth), not_enough);
    let unstarted = format!("{:x}", known(&cluster, 2).await.id);
    assert_eq!(
        varvectl(&endpoints, &["member", "remove", &unstarted]).2,
        Some(0)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_unknown_to_the_cluster_does_not_start() {
    let mut cluster = Cluster::found(3, 5, &[]);
    for index in 0..3 {
        let published = known(&cluster, index).await;
        assert_eq!(published.name, cluster.members[index].name);
    }
    let run = |cluster: &Cluster, index: usize| {
        let arguments = cluster.arguments(index);
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let (code, text) = run_to_end(&arguments, cluster.path());
        assert_eq!(code, Some(1), "{text}");
        text
    };
    let url = |index: usize| format!("n{}={}", index + 1, cluster.members[index].peer_url());
    let urls: Vec<_> = (0..5).map(url).collect();
    let cluster_id = cluster
        .client()
        .member_list(true)
        .await
        .unwrap()
        .header
        .cluster_id;

    // This member was not added.
    cluster.members[3].joins = Some(urls[..4].join(","));
    let text = run(&cluster, 3);
    assert!(text.contains(&format!(
        "error validating peerURLs {{ClusterID:{cluster_id:x} "
    )));
    assert!(text.contains("}: member count is unequal"), "{text}");
    // A member with another peer URL was added instead of this one.
    let other = cluster.members[4].peer_url();
    let added = cluster
        .client()
        .member_add(std::slice::from_ref(&other), true)
        .await
        .unwrap();
    let id = added.body.member.id;
    let text = run(&cluster, 3);
    let expected = format!("PeerURLs: no match found for existing member ({id:x}, {other})");
    assert!(text.contains(&expected), "{text}");
    // No member answers.
    cluster.members[3].joins = Some(format!(
        "n1=http://127.0.0.1:{},{}",
        common::free_port(),
        urls[3]
    ));
    let text = run(&cluster, 3);
    let expected = "cannot fetch cluster info from peer urls: could not retrieve cluster \
                    information from the given URLs";
    assert!(text.contains(expected), "{text}");
    // Started as a new member with its own `--initial-cluster`, the node would form a second
    // cluster.
    cluster.members[3].joins = None;
    cluster.flags = vec!["--initial-cluster".to_owned(), urls[..4].join(",")];
    cluster.spawn(3);
    wait_until("it names the other cluster", || {
        let log = cluster.members[3].log();
        log.contains("cluster ID mismatch")
            && log.contains(&format!("belongs to cluster {cluster_id:x}"))
    });
    cluster.members[3].kill();
    cluster.flags.clear();

    // A member that has lost its data directory must not start as if it still had it.
    let wiped = known(&cluster, 1).await.id;
    wait_until("all have published themselves", || {
        let (list, _, _) = varvectl(&serving(&cluster), &["member", "list"]);
        list.matches("http://").count() == 7
    });
    cluster.members[1].kill();
    std::fs::remove_dir_all(&cluster.members[1].data_dir).unwrap();
    cluster.flags = vec!["--auto-heal=false".to_owned()];
    for joins in [None, Some([&urls[..3], &urls[4..]].concat().join(","))] {
        cluster.members[1].joins = joins;
        let text = run(&cluster, 1);
        let expected =
            format!("member {wiped:x} of cluster {cluster_id:x} has already been bootstrapped");
        assert!(text.contains(&expected), "{text}");
    }
    cluster.flags.clear();
    // The member comes back under another id.
    let endpoints = serving(&cluster);
    for member in [id, wiped] {
        let removed = varvectl(&endpoints, &["member", "remove", &format!("{member:x}")]);
        assert_eq!(removed.2, Some(0), "{removed:?}");
    }
    add(&mut cluster, 1, true);
    promote(&cluster, 1).await;
    assert_ne!(known(&cluster, 1).await.id, wiped);
    cluster.assert_same_state().await;
}

/// New members are promoted to voters automatically, even under load. Members added with
/// `--learner` stay learners.
#[tokio::test(flavor = "multi_thread")]
async fn learners_are_promoted_once_they_have_caught_up() {
    let mut cluster = Cluster::found(1, 3, &[]);
    let load = Load::start(&cluster, 4);
    load.more(200).await;
    add(&mut cluster, 2, true);
    // Wait until the learner has joined. It would not join if its member list lacked a member that
    // was added meanwhile.
    cluster.wait_healthy();
    let name = cluster.members[1].name.clone();
    let url = cluster.members[1].peer_url();
    let endpoints = serving(&cluster)[..1].to_vec();
    let urls = format!("--peer-urls={url}");
    let said = varvectl(&endpoints, &["member", "add", &name, &urls]);
    assert_eq!(said.2, Some(0), "{said:?}");
    // The learner is not promoted before it has started.
    load.more(200).await;
    assert!(known(&cluster, 1).await.is_learner);
    let listed: Vec<_> = [0, 1, 2]
        .map(|index| format!("n{}={}", index + 1, cluster.members[index].peer_url()))
        .to_vec();
    cluster.members[1].joins = Some(listed.join(","));
    cluster.spawn(1);
    let started = Instant::now();
    while known(&cluster, 1).await.is_learner {
        assert!(started.elapsed() < common::PATIENCE, "it is not promoted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("a voter {:?} after its start", started.elapsed());
    load.more(200).await;
    assert!(known(&cluster, 2).await.is_learner, "it was to be kept one");
    promote(&cluster, 2).await;
    let outcome = load.end().await;
    assert_eq!(outcome.failed, Vec::<String>::new());
    assert_nothing_lost(&cluster, &outcome.written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_wiped_one_by_one_form_an_empty_cluster_with_a_new_initial_cluster_token() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.client(), "old", "v").await.unwrap();
    cluster.flags = vec!["--initial-cluster-token=new".to_owned()];
    for index in 0..3 {
        cluster.members[index].kill();
        std::fs::remove_dir_all(cluster.members[index].files()).unwrap();
        cluster.spawn(index);
        wait_until(
            "the first one waits, and two are a cluster",
            || match index {
                0 => cluster.members[0].log().contains("cluster ID mismatch"),
                _ => cluster.members[index].get("/health").0.contains(" 200 "),
            },
        );
    }
    cluster.wait_healthy();
    assert_eq!(get(&cluster.client(), "old").await, None);
}

/// The only member continues alone if the new member never starts.
#[tokio::test(flavor = "multi_thread")]
async fn adding_an_unreachable_member_does_not_lose_the_quorum() {
    let mut cluster = Cluster::found(1, 2, &[]);
    let endpoints = serving(&cluster);
    let unreachable = format!("--peer-urls=http://127.0.0.1:{}", common::free_port());
    let (said, errors, _) = varvectl(&endpoints, &["member", "add", "n2", &unreachable]);
    assert!(said.contains(" added to cluster "), "{errors}");
    assert!(said.contains("VARVE_INITIAL_CLUSTER=\""), "{said}");
    put(&cluster.client(), "k", "v").await.unwrap();
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    let list = cluster.client().member_list(true).await.unwrap().body;
    let added = list.members.iter().find(|member| member.name.is_empty());
    let added = added.unwrap();
    assert!(added.is_learner);
    // The new member is promoted to voter once it has started.
    let urls = [cluster.members[1].peer_url()];
    let client = cluster.client();
    client.member_update(added.id, &urls).await.unwrap();
    let listed = [0, 1].map(|index| {
        let member = &cluster.members[index];
        format!("{}={}", member.name, member.peer_url())
    });
    cluster.members[1].joins = Some(listed.join(","));
    cluster.spawn(1);
    cluster.wait_healthy();
    assert!(!known(&cluster, 1).await.is_learner);
    assert_eq!(varvectl(&serving(&cluster)[1..], &["get", "k"]).0, "k\nv\n");
}

/// A member sends its peer URLs when it connects, so they must not be longer than the others
/// accept.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_update_with_overlong_peer_urls_is_refused() {
    let mut cluster = Cluster::start(3, &[]);
    let index = (cluster.leader().await + 1) % 3;
    let member = known(&cluster, index).await;
    for bytes in [5 << 10, 1 << 20] {
        let long = format!("http://{}:1", "h".repeat(bytes));
        let urls = [member.peer_urls[0].clone(), long];
        let updated = cluster.client().member_update(member.id, &urls).await;
        let refused = updated.map(drop).map_err(|error| error.api());
        assert_eq!(refused, Err(Some(ApiError::MemberBadUrls)));
    }
    cluster.members[index].kill();
    cluster.spawn(index);
    cluster.wait_healthy();
    assert_eq!(known(&cluster, index).await.peer_urls, member.peer_urls);
}

/// After an update of its peer URL, a member starts at another port.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_moves_to_a_new_peer_url() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let index = (leader + 1) % 3;
    let member = known(&cluster, index).await;
    cluster.members[index].kill();
    let port = common::free_port();
    let url = format!("http://127.0.0.1:{port}");
    let updated = varvectl(
        &serving(&cluster),
        &[
            "member",
            "update",
            &format!("{:x}", member.id),
            &format!("--peer-urls={url}"),
        ],
    );
    assert!(
        updated
            .0
            .starts_with(&format!("Member {:>16x} updated in cluster ", member.id))
    );
    cluster.members[index].peer_port = port;
    cluster.spawn(index);
    cluster.wait_healthy();
    put(&cluster.members[index].client(), "k", "v")
        .await
        .unwrap();
    cluster.assert_same_state().await;
    assert_eq!(known(&cluster, index).await.id, member.id);
}
