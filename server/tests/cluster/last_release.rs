//! Runs the steps of `upgrades.md` with the binary of the last release, whose path is in
//! `VARVE_LAST_RELEASE`.

use std::{env, fs};

use varve_types::ClusterVersion;

use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{Cluster, run_varvectl, wait_for_version, wait_until};

/// The highest cluster version of the last release.
const LAST_VERSION: u8 = 6;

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
