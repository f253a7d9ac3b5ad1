//! The keys and the guests of `/v2`, in new, upgraded and restored clusters.

use std::sync::{Arc, Mutex};

use super::versions::{ABSENT, SEVENTH_VERSION, stand_in};
use crate::common::http::{send, send_as};
use crate::common::{
    Cluster, Member, get, put, run_to_end, run_varvectl, wait_for_version, wait_until,
};

const SHARED: &str = "--experimental-enable-v2v3=/";

fn status(member: &Member, method: &str, path: &str) -> u16 {
    let path = format!("/v2/keys{path}");
    send(member.client_port, method, &path, "value=of-v2").status
}

fn ctl(member: &Member, line: &str) {
    let endpoint = format!("--endpoints={}", member.endpoint());
    let words = Vec::from_iter([&*endpoint].into_iter().chain(line.split(' ')));
    let (_, errors, code) = run_varvectl(&words);
    assert_eq!(code, Some(0), "{line}: {errors}");
}

/// Starts two of three members at cluster version 7. The returned function lets the version rise.
fn start_before_upgrade() -> (Cluster, impl Fn(&Cluster)) {
    let mut cluster = Cluster::prepare(3, &["--bcrypt-cost=4"]);
    let third = Arc::new(Mutex::new(SEVENTH_VERSION));
    stand_in(cluster.members[2].peer_port, Arc::clone(&third));
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    wait_for_version(&cluster.members[..2], 7);
    let upgrade = move |cluster: &Cluster| {
        *third.lock().unwrap() = ABSENT;
        wait_for_version(&cluster.members[..2], 8);
    };
    (cluster, upgrade)
}

/// Returns a cluster of one that is restored from a snapshot of `source`.
fn restored(source: &Cluster) -> Cluster {
    let file = source.path().join("snapshot").display().to_string();
    ctl(&source.members[0], &format!("snapshot save {file}"));
    source.restore_another(&file)
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_neither_shows_nor_deletes_the_keys_of_the_other_apis() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let client = cluster.client();
    put(&client, "/app/key", "of-v3").await.unwrap();
    assert_eq!(status(member, "GET", "/app/key"), 404);
    assert_eq!(status(member, "PUT", "/app/key"), 201);
    assert_eq!(get(&client, "_varve/v2/app/key").await.unwrap(), "of-v2");
    let copy = restored(&cluster);
    assert_eq!(
        status(&copy.members[0], "DELETE", "/app?recursive=true"),
        200
    );
    assert_eq!(get(&copy.client(), "/app/key").await.unwrap(), "of-v3");
}

#[test]
fn an_upgrade_or_a_restore_keeps_the_keys_that_v2_has_written_without_a_prefix() {
    for path in ["/service/leader", "/top"] {
        let (cluster, upgrade) = start_before_upgrade();
        assert_eq!(status(&cluster.members[0], "PUT", path), 201);
        assert_eq!(status(&restored(&cluster).members[0], "GET", path), 200);
        upgrade(&cluster);
        assert_eq!(status(&cluster.members[1], "GET", path), 200);
        assert_eq!(status(&restored(&cluster).members[0], "GET", path), 200);
    }
}

#[test]
fn a_snapshot_in_the_format_of_etcd_keeps_the_keys_of_v2() {
    let exported = |source: &Cluster| {
        let endpoint = format!("--endpoints={}", source.members[0].endpoint());
        let (code, said) = run_to_end(&["export", &endpoint, "--to=file"], source.path());
        assert_eq!(code, Some(0), "{said}");
        source.restore_another(&source.path().join("file").display().to_string())
    };
    let (held, _) = start_before_upgrade();
    let named = held.start_another(1, &["--experimental-enable-v2v3=old"]);
    for source in [&held, &named] {
        assert_eq!(status(&source.members[0], "PUT", "/dir/key"), 201);
        assert_eq!(status(&exported(source).members[0], "GET", "/dir/key"), 200);
    }
}

#[test]
fn an_upgraded_cluster_that_has_not_used_v2_gets_the_prefix() {
    let (cluster, upgrade) = start_before_upgrade();
    let member = &cluster.members[0];
    ctl(member, "put /registry/pod live");
    assert_eq!(status(member, "GET", "/registry/pod"), 200);
    upgrade(&cluster);
    assert_eq!(status(member, "DELETE", "/registry?recursive=true"), 404);
}

#[test]
#[ignore = "slow"]
fn the_prefix_changes_only_once_all_members_name_it_and_aborts_the_waits() {
    let mut cluster = Cluster::start(3, &[]);
    ctl(&cluster.members[0], "put /key of-v3");
    let restart = |cluster: &mut Cluster, index: usize, flags: &[&str]| {
        assert!(cluster.members[index].signal("TERM").success());
        cluster.members[index].extra = flags.iter().map(|flag| (*flag).to_owned()).collect();
        cluster.spawn(index);
        cluster.wait_healthy();
    };
    for index in 0..2 {
        restart(&mut cluster, index, &[SHARED]);
        for member in &cluster.members {
            assert_eq!(status(member, "GET", "/key"), 404);
        }
    }
    let waits = |member: &Member| !member.get("/v2/stats/store").1.contains("\"watchers\":0");
    let _wait = send(
        cluster.members[0].client_port,
        "GET",
        "/v2/keys/key?wait=true",
        "",
    );
    wait_until("the wait runs", || waits(&cluster.members[0]));
    restart(&mut cluster, 2, &[SHARED]);
    wait_until("the keys are shared", || {
        status(&cluster.members[0], "GET", "/key") == 200
    });
    wait_until("the wait is aborted", || !waits(&cluster.members[0]));
    restart(&mut cluster, 1, &[]);
    assert_eq!(status(&cluster.members[1], "GET", "/key"), 200);
}

fn enable_through_v2(member: &Member) {
    let root = ("application/json", r#"{"user":"root","password":"pw"}"#);
    let port = member.client_port;
    assert_eq!(
        send_as(port, "PUT", "/v2/auth/users/root", root).status,
        201
    );
    assert_eq!(send(port, "PUT", "/v2/auth/enable", "").status, 200);
}

#[test]
fn guests_are_admitted_only_while_v2_has_enabled_authentication() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4", SHARED]);
    let member = &cluster.members[0];
    enable_through_v2(member);
    assert_eq!(status(member, "PUT", "/key"), 201);
    ctl(member, "--user=root:pw auth disable");
    ctl(member, "auth enable");
    assert_eq!(status(member, "GET", "/key"), 401);
    let port = member.client_port;
    assert_eq!(send(port, "PUT", "/v2/auth/enable", "").status, 401);
    assert_eq!(status(member, "GET", "/key"), 401);
}

#[test]
fn an_upgrade_keeps_the_guests_of_v2() {
    let (cluster, upgrade) = start_before_upgrade();
    enable_through_v2(&cluster.members[0]);
    assert_eq!(status(&cluster.members[0], "PUT", "/dir/key"), 201);
    upgrade(&cluster);
    assert_eq!(status(&cluster.members[0], "GET", "/dir/key"), 200);
}
