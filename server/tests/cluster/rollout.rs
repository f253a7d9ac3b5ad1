//! Rolling configuration changes. A member reports ready only if the rollout may safely continue.

use crate::common::certificates::{self, Authority};
use crate::common::{Cluster, Member, free_port, get, put, run_varvectl, wait_until};

fn readiness(member: &Member) -> String {
    member.get("/readyz").1
}

/// Starts members that find each other with `--join`.
fn joined(count: usize) -> Cluster {
    let mut cluster = Cluster::prepare(count, &[&format!("--expect={count}")]);
    cluster.uses_discovery = true;
    let urls: Vec<_> = cluster.members.iter().map(Member::peer_url).collect();
    cluster.flags.push(format!("--join={}", urls.join(",")));
    (0..count).for_each(|index| cluster.spawn(index));
    cluster.wait_healthy();
    cluster
}

/// Restarts a member with TLS between members, in all of its flags.
fn restart_with_tls(cluster: &mut Cluster, index: usize, authority: &Authority) {
    let is_about_peers = |flag: &str| {
        ["peer-urls", "initial-cluster", "join"]
            .iter()
            .any(|it| flag.ends_with(it))
    };
    let line = cluster
        .arguments(index)
        .join(" ")
        .replace("--join=", "--join ");
    let words: Vec<_> = line.split(' ').collect();
    let pairs = words.windows(2).filter(|pair| is_about_peers(pair[0]));
    let member = &mut cluster.members[index];
    member.extra = certificates::flags("peer-", &authority.certify(&member.name, &["127.0.0.1"]));
    member
        .extra
        .extend(pairs.map(|pair| pair.join("=").replace("http:", "https:")));
    member.signal("TERM");
    cluster.spawn(index);
}

#[tokio::test]
async fn members_started_with_join_switch_to_tls_in_a_rolling_restart() {
    let mut cluster = joined(3);
    let authority = Authority::new(cluster.path(), "ca");
    for index in 0..3 {
        restart_with_tls(&mut cluster, index, &authority);
        wait_until("it is ready", || {
            readiness(&cluster.members[index]) == "ok\n"
        });
    }
    put(&cluster.client(), "k", "v").await.unwrap();
    let members = cluster
        .client()
        .member_list(true)
        .await
        .unwrap()
        .body
        .members;
    assert!(
        members
            .iter()
            .all(|it| it.peer_urls[0].starts_with("https:"))
    );
}

#[tokio::test]
async fn a_member_that_switched_to_tls_is_not_ready_until_member_update_changes_its_peer_url() {
    let mut cluster = Cluster::start(3, &[]);
    let authority = Authority::new(cluster.path(), "ca");
    restart_with_tls(&mut cluster, 0, &authority);
    let member = &cluster.members[0];
    wait_until("it says why", || {
        readiness(member).contains("where it is not")
    });
    // Its peers cannot connect to the member, but writes succeed over the connections that it
    // opens.
    put(&member.client(), "k", "v").await.unwrap();
    assert!(member.get("/health").0.contains(" 503 "));
    let said = readiness(member);
    let command = said.split('`').nth(1).unwrap();
    let endpoints = format!("--endpoints={}", cluster.members[1].endpoint());
    run_varvectl(
        &command
            .replace("varvectl", &endpoints)
            .split(' ')
            .collect::<Vec<_>>(),
    );
    wait_until("it is ready", || readiness(member) == "ok\n");
}

#[tokio::test]
async fn a_member_that_does_not_listen_on_its_advertised_peer_port_is_not_ready() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[0].signal("TERM");
    cluster.members[0].extra = vec![format!(
        "--listen-peer-urls=http://127.0.0.1:{}",
        free_port()
    )];
    cluster.spawn(0);
    let member = &cluster.members[0];
    wait_until("it says why", || {
        readiness(member).contains("check --listen-peer-urls")
    });
    put(&member.client(), "k", "v").await.unwrap();
    assert!(member.get("/health").0.contains(" 200 ") && member.get("/livez").0.contains(" 200 "));
}

#[tokio::test]
async fn a_member_behind_a_load_balancer_without_ready_backends_becomes_ready() {
    let mut cluster = Cluster::start(3, &[]);
    let member = &mut cluster.members[0];
    member.signal("TERM");
    // A load balancer without a ready backend accepts each connection, and closes it.
    let balancer = std::net::TcpListener::bind(("127.0.0.1", member.peer_port)).unwrap();
    std::thread::spawn(move || balancer.incoming().for_each(drop));
    let listened = format!("--listen-peer-urls=http://127.0.0.1:{}", free_port());
    member.extra = vec![listened];
    cluster.spawn(0);
    put(&cluster.members[0].client(), "k", "v").await.unwrap();
    wait_until("it is ready", || readiness(&cluster.members[0]) == "ok\n");
    assert!(!cluster.members[0].log().contains("cannot call this one"));
}

#[tokio::test]
async fn members_started_with_join_move_to_new_ports_in_a_rolling_restart() {
    let mut cluster = joined(3);
    let ports = [(); 3].map(|()| free_port());
    let urls = ports.map(|port| format!("http://127.0.0.1:{port}"));
    cluster.flags.retain(|flag| !flag.starts_with("--join="));
    cluster.flags.push(format!("--join={}", urls.join(",")));
    for (index, port) in ports.into_iter().enumerate() {
        cluster.members[index].signal("TERM");
        cluster.members[index].peer_port = port;
        cluster.spawn(index);
        wait_until("it is ready", || {
            readiness(&cluster.members[index]) == "ok\n"
        });
    }
    let listed = cluster.client().member_list(true).await.unwrap().body;
    let has_new_url = |member: &varve_protocol::Member| urls.contains(&member.peer_urls[0]);
    assert!(listed.members.iter().all(has_new_url), "{listed:?}");
}

#[tokio::test]
async fn after_member_keep_the_other_members_leave_when_stopped_together_and_rejoin_later() {
    let mut cluster = joined(3);
    let kept = (cluster.leader().await + 1) % 3;
    let others = [(kept + 1) % 3, (kept + 2) % 3];
    let url = cluster.members[kept].peer_url();
    let keep = |name: &str| {
        format!(
            "{:?}",
            run_varvectl(&["--endpoints", &url, "member", "keep", name])
        )
    };
    let name = cluster.members[kept].name.clone();
    assert!(keep("typo").contains("no member has one of these names"));
    cluster.members[others[0]].kill();
    assert!(keep(&name).contains("the rest would have no quorum"));
    cluster.spawn(others[0]);
    cluster.wait_healthy();

    keep(&cluster.members[others[0]].name);
    assert_eq!(keep(&name).matches("leaves when it is stopped").count(), 2);
    cluster.members[kept].signal("TERM");
    assert!(!cluster.members[kept].log().contains("has left"));
    cluster.spawn(kept);
    others
        .iter()
        .for_each(|index| cluster.members[*index].send_signal("TERM"));
    assert!(
        others
            .iter()
            .all(|index| cluster.members[*index].ended().success())
    );
    put(&cluster.members[kept].client(), "k", "alone")
        .await
        .unwrap();
    others.iter().for_each(|index| cluster.spawn(*index));
    cluster.wait_healthy();
    assert_eq!(
        get(&cluster.members[others[0]].client(), "k")
            .await
            .unwrap(),
        "alone"
    );
}
