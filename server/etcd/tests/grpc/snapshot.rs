//! Snapshots over gRPC: their format, and slow readers.

use std::time::Duration;

use varve_etcd_api::SnapshotResponse;

use crate::client::{Call, Grpc, Status, node, post};
use crate::common::run_varvectl;

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_snapshot_has_etcds_format_and_varvectl_restores_it() {
    let (mut cluster, grpc) = node(&[]).await;
    grpc.put("a", &"v".repeat(600_000)).await.unwrap();
    let before = grpc.all().await.unwrap();
    let mut call = grpc.start("Maintenance/Snapshot", ());
    let mut parts = Vec::new();
    while let Ok(part) = call.next::<SnapshotResponse>().await {
        parts.push(part.blob);
    }
    assert_eq!(parts.last().unwrap().len(), 32, "the checksum");
    assert_eq!(parts.concat().len() % 512, 32, "etcdctl checks this");
    let file = cluster.path().join("backup.db");
    std::fs::write(&file, parts.concat()).unwrap();

    let member = &mut cluster.members[0];
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    let file = file.display();
    let directory = member.data_dir.display();
    let url = member.peer_url();
    let (_, errors, code) = run_varvectl(&[
        "snapshot",
        "restore",
        &file.to_string(),
        &format!("--data-dir={directory}"),
        "--name=n1",
        &format!("--initial-cluster=n1={url}"),
        &format!("--initial-advertise-peer-urls={url}"),
    ]);
    assert_eq!(code, Some(0), "{errors}");
    cluster.spawn(0);
    cluster.wait_healthy();
    let after = Grpc::to(&cluster.members[0]).await.all().await.unwrap();
    assert!(after.kvs == before.kvs);
}

/// Reads the rest of a snapshot, and returns its status.
async fn end_of(mut call: Call) -> Status {
    loop {
        if let Err(status) = call.next::<SnapshotResponse>().await {
            return status;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_snapshot_download_is_aborted_if_another_snapshot_waits_for_it_but_not_otherwise() {
    let flags = ["--slow-snapshot-timeout=2s"];
    let (cluster, grpc) = node(&flags).await;
    let other = cluster.start_another(1, &flags);
    let member = &cluster.members[0];
    let busy = Grpc::to(&other.members[0]).await;
    for key in 0..40 {
        for grpc in [&grpc, &busy] {
            let value = "v".repeat(1 << 20);
            grpc.put(&key.to_string(), &value).await.unwrap();
        }
    }
    let [mut alone, mut first] = [&grpc, &busy].map(|it| it.start("Maintenance/Snapshot", ()));
    for call in [&mut alone, &mut first] {
        call.next::<()>().await.unwrap();
    }
    let second = busy.start("Maintenance/Snapshot", ());
    let json = post(member, "maintenance/snapshot", "{}");
    let client = member.client();
    let mut binary = client.snapshot(&member.endpoint()).await.unwrap();
    // Sleep longer than `--slow-snapshot-timeout` plus the interval between two checks of it.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(end_of(second).await.0, 0);
    assert!(end_of(first).await.1.contains("another snapshot waits"));
    assert_eq!(end_of(alone).await.0, 0);
    let json = json.text();
    assert!(json.len() > 40 << 20 && !json.lines().last().unwrap().contains("remaining_bytes"));
    while binary.next().await.unwrap().is_some() {}
}
