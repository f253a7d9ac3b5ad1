//! Snapshots with real processes: a snapshot is saved, inspected and restored as a
//! cluster of three.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{self, Cluster, Member, PLAIN, put, run_varvectl};
use varve_engine::random;
use varve_types::{CompactionRequest, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest};

/// Writes more data than fits into one flow-control window of a snapshot stream, and also
/// overwrites, deletes and compacts keys.
async fn fill(member: &Member) {
    let client = member.client();
    let mut seed = 1;
    for number in 0..200 {
        let key = format!("key{number:03}");
        // One value in ten is compressible.
        let mask = if number % 10 == 0 { 1 } else { u8::MAX };
        let value = Vec::from_iter((0..40_000).map(|_| random::next(&mut seed) as u8 & mask));
        client
            .put(&PutRequest::new(key.as_bytes(), &value))
            .await
            .unwrap();
        put(&client, "counter", &number.to_string()).await.unwrap();
    }
    let revision = put(&client, "last", "before the compaction").await.unwrap();
    let request = CompactionRequest {
        revision: revision - 100,
        physical: true,
    };
    client.compact(&request).await.unwrap();
    let request = DeleteRangeRequest::new(b"key01", b"key02");
    assert_eq!(
        client.delete_range(&request).await.unwrap().body.deleted,
        10
    );
}

async fn everything(member: &Member, revision: i64) -> (Vec<KeyValue>, u128) {
    let client = member.client();
    let request = RangeRequest {
        key: &[0],
        range_end: &[0],
        revision,
        serializable: true,
        ..RangeRequest::default()
    };
    let kvs = client.range(&request).await.unwrap().body.kvs;
    let hash = client.hash_kv(&member.endpoint(), revision).await.unwrap();
    (kvs, hash.body.hash)
}

/// Fills a node and saves a snapshot of it to `file`. Returns its revision and contents.
async fn saved(file: &Path) -> (i64, [(Vec<KeyValue>, u128); 2]) {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    fill(member).await;
    let hash = member
        .client()
        .hash_kv(&member.endpoint(), 0)
        .await
        .unwrap();
    let revision = hash.body.hash_revision;
    let states = [
        everything(member, revision).await,
        everything(member, revision - 50).await,
    ];
    let path = file.to_str().unwrap();
    let endpoint = member.endpoint();
    let (out, error, code) = run_varvectl(&["--endpoints", &endpoint, "snapshot", "save", path]);
    assert_eq!(
        (out, error.as_str(), code),
        (format!("Snapshot saved at {path}\n"), "", Some(0))
    );
    assert!(!file.with_extension("db.part").exists());
    let (out, _, code) = run_varvectl(&["snapshot", "status", path, "-w", "json"]);
    let size = std::fs::metadata(file).unwrap().len();
    assert!(
        size > 6 << 20,
        "it takes more than a window of credit: {size}"
    );
    assert_eq!(
        (out, code),
        (
            format!(
                "{{\"hash\":{},\"revision\":{revision},\"totalKey\":192,\"totalSize\":{size}}}\n",
                hash.body.hash32()
            ),
            Some(0)
        )
    );
    (revision, states)
}

/// Restores the data directory of a member.
fn restore(cluster: &Cluster, index: usize, file: &Path) -> (String, String, Option<i32>) {
    let arguments = cluster.arguments(index);
    let value = |flag: &str| {
        let at = arguments.iter().position(|text| text == flag).unwrap();
        arguments[at + 1].clone()
    };
    let mut all = ["snapshot", "restore", "--bump-revision", "0"]
        .map(str::to_owned)
        .to_vec();
    all.push(file.display().to_string());
    for flag in [
        "--name",
        "--initial-cluster",
        "--initial-advertise-peer-urls",
        "--data-dir",
    ] {
        all.extend([flag.to_owned(), value(flag)]);
    }
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    run_varvectl(&all)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_restored_as_a_cluster_of_three() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.db");
    let (revision, states) = saved(&file).await;

    let mut cluster = Cluster::prepare(3, &[]);
    for index in 0..3 {
        let (_, error, code) = restore(&cluster, index, &file);
        assert_eq!(code, Some(0), "{error}");
    }
    let (_, error, code) = restore(&cluster, 0, &file);
    let path = cluster.members[0].data_dir.display().to_string();
    assert_eq!(
        (error, code),
        (
            format!("Error: data-dir {path:?} not empty or could not be read\n"),
            Some(1)
        )
    );
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    for member in &cluster.members {
        for (state, revision) in states.iter().zip([revision, revision - 50]) {
            assert!(
                everything(member, revision).await == *state,
                "{}",
                member.name
            );
        }
    }
    // The members work as one cluster and survive a change of the leader.
    let client = cluster.client();
    let members = client.member_list(true).await.unwrap();
    assert_eq!(members.body.members.len(), 3);
    assert_eq!(put(&client, "new", "value").await.unwrap(), revision + 1);
    let leader = cluster.leader().await;
    cluster.members[leader].kill();
    cluster.leader().await;
    common::wait_until("the others elect", || {
        let others = cluster.members.iter().filter(|member| member.is_running());
        others.clone().count() == 2
            && others
                .clone()
                .all(|member| member.get("/health").0.contains(" 200 "))
    });
    put(&cluster.client(), "newer", "value").await.unwrap();
    cluster.spawn(leader);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.db");
    saved(&file).await;
    let whole = std::fs::read(&file).unwrap();
    let cluster = Cluster::prepare(1, &[]);
    let data_dir = &cluster.members[0].data_dir;
    let path = file.display().to_string();
    for (bytes, says) in [
        (
            {
                let mut bytes = whole.clone();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 4;
                bytes
            },
            "damaged at offset ",
        ),
        (
            whole[..whole.len() / 2].to_vec(),
            "it is cut off: at offset ",
        ),
        (
            b"not a snapshot, whatever".to_vec(),
            "it is not a snapshot of varve",
        ),
    ] {
        std::fs::write(&file, bytes).unwrap();
        for (_, error, code) in [
            restore(&cluster, 0, &file),
            run_varvectl(&["snapshot", "status", &path]),
        ] {
            let begins = format!("Error: snapshot {path}: {says}");
            assert!(error.starts_with(&begins), "{error}");
            assert_eq!(code, Some(1));
        }
        let left = std::fs::read_dir(data_dir.parent().unwrap())
            .unwrap()
            .count();
        assert_eq!(left, 0, "a failed restore leaves nothing");
    }
}

/// A client that requests a snapshot and reads nothing must not keep old pages in use
/// while the file grows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_stalled_snapshot_download_is_cancelled_and_stops_pinning_old_pages() {
    const BEHIND: &str = "varve_store_oldest_reader_states";
    let cluster = Cluster::start(1, &["--slow-snapshot-timeout=20s", PLAIN]);
    let member = &cluster.members[0];
    let client = member.client();
    let value = "v".repeat(100_000);
    for number in 0..300 {
        put(&client, &format!("k{number}"), &value).await.unwrap();
    }
    let mut snapshot = client.snapshot(&member.endpoint()).await.unwrap();
    snapshot.next().await.unwrap().unwrap();
    let started = Instant::now();
    let large = "v".repeat(1 << 20);
    let mut most: f64 = 0.0;
    while member.metric("etcd_mvcc_db_total_size_in_bytes") < f64::from(400 << 20) {
        put(&client, "k0", &large).await.unwrap();
        most = most.max(member.metric(BEHIND));
    }
    let filled = Instant::now();
    let before = member.anonymous_bytes();
    loop {
        // The value is small, because cached log entries count towards the measured memory.
        put(&client, "k0", "v").await.unwrap();
        let behind = member.metric(BEHIND);
        most = most.max(behind);
        if most >= 20.0 && behind < 5.0 {
            break;
        }
        assert!(
            filled.elapsed() < 4 * common::PATIENCE,
            "the download still holds a state that is {behind} behind"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!("let go after {:?}, {most} states behind", started.elapsed());
    assert!(
        started.elapsed() > Duration::from_secs(10),
        "no time was given"
    );
    let grown = member.anonymous_bytes().saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes more");
    let end = loop {
        match snapshot.next().await {
            Ok(Some(_)) => {}
            other => break other,
        }
    };
    let error = end.unwrap_err().to_string();
    assert!(error.contains("taken in too slowly"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_cancelled_if_its_client_disconnects_without_giving_flow_control_credit() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let client = member.client();
    let value = "v".repeat(1 << 20);
    for number in 0..30 {
        put(&client, &format!("k{number}"), &value).await.unwrap();
    }
    let mut raw = std::net::TcpStream::connect(member.endpoint()).unwrap();
    let mut frame = Vec::new();
    let request = varve_protocol::SnapshotRequest { credit: 1 };
    let opcode = varve_protocol::opcode::SNAPSHOT;
    let flags = varve_protocol::Flags::NONE;
    varve_protocol::encode_frame(&mut frame, opcode, flags, 1, |out| request.encode(out));
    raw.write_all(&frame).unwrap();
    raw.shutdown(std::net::Shutdown::Write).unwrap();
    raw.set_read_timeout(Some(common::PATIENCE)).unwrap();
    std::io::copy(&mut raw, &mut std::io::sink()).unwrap();
}
