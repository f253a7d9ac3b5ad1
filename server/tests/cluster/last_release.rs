//! Runs the steps of `upgrades.md` with the binary of the last release, whose path is in
//! `VARVE_LAST_RELEASE`. Its `varvectl` must be in the same directory.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use varve_types::ClusterVersion;

use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{Cluster, run_varvectl, wait_for_version, wait_until};

/// The highest cluster version of the last release.
const LAST_VERSION: u8 = 7;

async fn upgrade(cluster: &mut Cluster, load: &Load) {
    for index in 0..3 {
        assert!(cluster.members[index].signal("TERM").success());
        cluster.spawn(index);
        cluster.wait_healthy();
        load.more(500).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release"]
async fn an_upgrade_and_a_rollback_lose_no_write() {
    let Some(last) = env::var_os("VARVE_LAST_RELEASE") else {
        return varve_testing::skip::unsupported("VARVE_LAST_RELEASE names no program");
    };
    let mut cluster = Cluster::prepare(3, &[]);
    for index in 0..3 {
        cluster.spawn_build(index, last.as_ref());
    }
    wait_for_version(&cluster.members, LAST_VERSION);
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    let varvectl = |command, action| run_varvectl(&[&endpoints, command, action]);
    assert_eq!(varvectl("cluster-version", "hold").2, Some(0));
    let load = Load::start(&cluster, 4);
    load.more(500).await;
    upgrade(&mut cluster, &load).await;

    for index in 0..3 {
        assert!(cluster.members[index].signal("TERM").success());
        fs::remove_dir_all(&cluster.members[index].data_dir).unwrap();
        cluster.spawn_build(index, last.as_ref());
        cluster.wait_healthy();
        wait_until("all three vote", || {
            varvectl("member", "list").0.matches(", false").count() == 3
        });
        load.more(500).await;
    }

    upgrade(&mut cluster, &load).await;
    assert_eq!(varvectl("cluster-version", "release").2, Some(0));
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    load.more(500).await;
    let written = load.end().await.written;
    assert_nothing_lost(&cluster, &written).await;
    println!("{} acknowledged writes, none lost", written.len());
}

/// Starts three members of the last release, restored from a snapshot that holds the version at `held`.
fn start_held(last: &Path, held: u8) -> Cluster {
    let mut source = Cluster::prepare(1, &[]);
    source.spawn_build(0, last);
    source.wait_healthy();
    let last_varvectl = || Command::new(last.with_file_name("varvectl"));
    let succeeds = |command: &mut Command| assert!(command.output().unwrap().status.success());
    let endpoint = format!("--endpoints={}", source.members[0].endpoint());
    let role = ClusterVersion(held).hold_role();
    let file = source.path().join("held").display().to_string();
    succeeds(last_varvectl().args([&endpoint, "role", "add", &role]));
    succeeds(last_varvectl().args([&endpoint, "snapshot", "save", &file]));
    let mut cluster = source.prepare_another(3, &[]);
    for index in 0..3 {
        let identity = cluster.identity(index);
        succeeds(
            last_varvectl()
                .args(["snapshot", "restore", &file])
                .args(identity),
        );
        cluster.spawn_build(index, last);
    }
    cluster.wait_healthy();
    wait_for_version(&cluster.members, held);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release"]
async fn a_cluster_that_the_last_release_holds_back_upgrades_under_either_leader() {
    let Some(last) = env::var_os("VARVE_LAST_RELEASE") else {
        return varve_testing::skip::unsupported("VARVE_LAST_RELEASE names no program");
    };
    for (held, new_one_leads) in [(1, false), (1, true), (6, false), (6, true)] {
        let mut cluster = start_held(last.as_ref(), held);
        let load = Load::start(&cluster, 4);
        load.more(200).await;
        if new_one_leads {
            // Two upgraded members elect one of them, and the third then follows it with the last release.
            (0..3).for_each(|index| cluster.members[index].kill());
            (0..2).for_each(|index| cluster.spawn(index));
            cluster.wait_healthy();
            cluster.spawn_build(2, last.as_ref());
            cluster.wait_healthy();
            load.more(200).await;
        }
        upgrade(&mut cluster, &load).await;
        wait_for_version(&cluster.members, LAST_VERSION);
        let endpoint = format!("--endpoints={}", cluster.members[0].endpoint());
        let (shown, ..) = run_varvectl(&[&endpoint, "cluster-version"]);
        assert!(shown.starts_with("cluster version 7, held at 7"), "{shown}");
        let written = load.end().await.written;
        assert_nothing_lost(&cluster, &written).await;
    }
}
