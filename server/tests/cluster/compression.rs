//! Tests that values are compressed in stores, logs and snapshots, and that links reveal no likeness.

use std::fs;

use varve_client::Client;
use varve_engine::random;
use varve_types::{
    ClusterVersion, Compare, CompareTarget, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::restore::{lose, restore};
use crate::common::{Cluster, Member, run_varvectl, wait_for_version};

const VALUES: usize = 200;
const VALUE_BYTES: usize = 4000;
const PUT_BYTES: f64 = (VALUES * VALUE_BYTES) as f64;
const SAVED_IN_LOG: &str = "varve_wal_saved_bytes_total";

/// Creates and updates objects as Kubernetes does. They compress to about half individually.
async fn put_objects(client: &Client, mut seed: u64) {
    let words = (0..VALUE_BYTES / 16)
        .map(|_| format!("\"phase\": \"{:04x}\",", random::next(&mut seed) as u16));
    let mut value = String::from_iter(words).into_bytes();
    for number in 0..VALUES {
        value[100..108].copy_from_slice(&number.to_le_bytes());
        let key = format!("pod{}", number % 50);
        let key = key.as_bytes();
        let former = client
            .range(&RangeRequest::key(key))
            .await
            .unwrap()
            .body
            .kvs;
        let revision = former.first().map_or(0, |it| it.mod_revision);
        let update = TxnRequest {
            compare: vec![Compare::equal(key, CompareTarget::Mod(revision))],
            success: vec![RequestOp::Put(PutRequest::new(key, &value))],
            failure: Vec::new(),
        };
        assert!(client.txn(update).await.unwrap().body.succeeded);
        let found = client
            .range(&RangeRequest::key(key))
            .await
            .unwrap()
            .body
            .kvs;
        assert!(found[0].value == value);
    }
}

/// Returns the bytes that `member` has sent to all others.
fn sent_bytes(member: &Member) -> f64 {
    let (_, page) = member.get("/metrics");
    let lines = page
        .lines()
        .filter(|it| it.starts_with("etcd_network_peer_sent_bytes_total"));
    lines
        .map(|it| it.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .sum()
}

/// Writes some values, and returns the bytes that the leader sends to its peers per byte of those
/// values.
async fn cost_of_links(cluster: &Cluster, seed: u64) -> f64 {
    let leader = &cluster.members[cluster.leader().await];
    let before = sent_bytes(leader);
    put_objects(&leader.client(), seed).await;
    cluster.assert_same_state().await;
    (sent_bytes(leader) - before) / PUT_BYTES
}

fn varvectl(member: &Member, arguments: &[&str]) -> String {
    let endpoints = format!("--endpoints={}", member.endpoint());
    let (output, errors, code) = run_varvectl(&[&[&*endpoints], arguments].concat());
    assert_eq!(code, Some(0), "{errors}");
    output
}

/// Returns the format and the length of a snapshot file.
fn snapshot_of(cluster: &Cluster, name: &str) -> (u8, f64) {
    let path = cluster.path().join(name);
    for action in ["save", "status"] {
        varvectl(
            &cluster.members[0],
            &["snapshot", action, path.to_str().unwrap()],
        );
    }
    let file = fs::read(path).unwrap();
    (file[8], file.len() as f64)
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_are_compressed_in_store_wal_snapshot_and_transit_and_survive_a_crash() {
    let mut cluster = Cluster::start(3, &[]);
    assert!(cost_of_links(&cluster, 1).await < 1.0);
    for member in &cluster.members {
        assert_eq!(member.metric("varve_store_packed_values_total"), 50.0);
        assert_eq!(member.metric("varve_store_deltas_total"), 150.0);
        assert!(member.metric("varve_store_stored_bytes") < PUT_BYTES / 5.0);
        assert!(member.metric("varve_quota_used_bytes") > PUT_BYTES);
        assert!(member.metric(SAVED_IN_LOG) > 0.5 * PUT_BYTES);
    }
    let (format, bytes) = snapshot_of(&cluster, "snapshot");
    assert!(format == 2 && bytes < PUT_BYTES / 10.0, "{format}, {bytes}");

    cluster.members[1].kill();
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    assert!(cluster.members[1].signal("TERM").success());
    let directory = cluster.members[1].data_dir.to_str().unwrap();
    let (check, ..) = run_varvectl(&["inspect", "check", directory]);
    assert!(
        check.contains("are bases") && check.contains("no damage"),
        "{check}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_link_nor_a_store_carries_fewer_bytes_for_a_value_that_another_key_has() {
    let cluster = Cluster::start(3, &[]);
    let leader = &cluster.members[cluster.leader().await];
    let client = leader.client();
    let mut seed = 7;
    let secret = (0..250).map(|_| format!("{:016x}", random::next(&mut seed)));
    let secret = String::from_iter(secret);
    let sent_before = sent_bytes(leader);
    let mut stored = Vec::new();
    for number in 10..30 {
        let stored_before = leader.metric("varve_store_stored_bytes");
        let key = format!("guess{number}");
        let put = PutRequest::new(key.as_bytes(), secret.as_bytes());
        client.put(&put).await.unwrap();
        cluster.assert_same_state().await;
        stored.push(leader.metric("varve_store_stored_bytes") - stored_before);
    }
    // Each follower gets each value whole. The counter may lag by the last one.
    assert!(sent_bytes(leader) - sent_before >= 2.0 * 19.0 * secret.len() as f64);
    let least = secret.len() as f64 / 2.0;
    assert!(stored.iter().all(|it| *it > least), "{stored:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_compression_can_be_disabled_by_a_flag() {
    let cluster = Cluster::start(3, &["--value-compression=none", "--peer-compression=none"]);
    assert!(cost_of_links(&cluster, 1).await > 2.0);
    for name in [
        "varve_store_deltas_total",
        SAVED_IN_LOG,
        "varve_peer_saved_bytes_total",
    ] {
        assert_eq!(cluster.members[0].metric(name), 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_are_logged_whole_with_either_flag_or_with_too_few_voters_to_heal() {
    for (count, flags) in [
        (3, &["--peer-compression=none"][..]),
        (
            3,
            &["--value-compression=none", "--engine=btree:deltas=true"],
        ),
        (2, &[]),
    ] {
        let cluster = Cluster::start(count, flags);
        let member = &cluster.members[0];
        put_objects(&member.client(), 1).await;
        assert_eq!(member.metric(SAVED_IN_LOG), 0.0, "{flags:?}");
        let stores_deltas = member.metric("varve_store_deltas_total") > 0.0;
        assert_eq!(stores_deltas, flags.len() < 2, "{flags:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_are_logged_whole_while_the_quorum_can_spare_no_voter() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    cluster.members[(leader + 1) % 3].kill();
    let leader = &cluster.members[leader];
    loop {
        let before = leader.metric(SAVED_IN_LOG);
        put_objects(&leader.client(), 1).await;
        if leader.metric(SAVED_IN_LOG) == before {
            break;
        }
        assert!(before < 50.0 * PUT_BYTES, "it goes on proposing deltas");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_expands_deltas_from_the_restored_values() {
    let mut cluster = Cluster::start(3, &[]);
    put_objects(&cluster.members[0].client(), 1).await;
    snapshot_of(&cluster, "snapshot");
    for index in 0..3 {
        lose(&mut cluster, index);
        restore(&cluster, index, &cluster.path().join("snapshot"));
    }
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_healthy();
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    put_objects(&cluster.members[1].client(), 1).await;
    cluster.assert_same_state().await;
    assert!(cluster.members[1].metric(SAVED_IN_LOG) > 0.5 * PUT_BYTES);
}
