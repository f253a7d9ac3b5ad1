//! The scrub finds damage on disk that no request reads, and reports it in the log, the
//! metrics and the health check.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::common::{Cluster, client, put, wait_until};
use varve_types::PutRequest;

const PAGE_BYTES: usize = 4096;
const LEAF: u8 = 1;
/// The value of the key that health checks read.
const PROBED: &str = "in the leaf of the probes";

/// Returns the path of the node's only store file.
fn store_of(data_dir: &std::path::Path) -> PathBuf {
    let mut dirs = vec![data_dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() {
                dirs.push(path);
            } else if name.starts_with("store-") {
                return path;
            }
        }
    }
    panic!("no store in {}", data_dir.display());
}

/// Flips a bit in every leaf of a store's file that does not hold [`PROBED`].
fn damage(path: &std::path::Path) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let pages = file.metadata().unwrap().len() / PAGE_BYTES as u64;
    let mut bytes = [0; PAGE_BYTES];
    for page in 2..pages {
        file.read_exact_at(&mut bytes, page * PAGE_BYTES as u64)
            .unwrap();
        let is_probed = bytes
            .windows(PROBED.len())
            .any(|it| it == PROBED.as_bytes());
        if bytes[4] == LEAF && !is_probed {
            let at = page * PAGE_BYTES as u64 + 3000;
            file.write_all_at(&[bytes[3000] ^ 4], at).unwrap();
        }
    }
}

#[test]
fn a_member_of_a_three_member_cluster_heals_when_its_scrub_finds_damage() {
    let mut cluster = Cluster::start(3, &["--scrub-interval", "300ms"]);
    cluster.wait_healthy();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = client(&cluster.endpoints());
        for number in 0..300_u32 {
            let key = format!("/registry/pods/{number:05}");
            let request = PutRequest::new(key.as_bytes(), &[b'v'; 300]);
            client.put(&request).await.unwrap();
        }
    });
    // A clean stop makes a checkpoint, which the scrub then reads.
    assert!(cluster.members[1].signal("TERM").success());
    cluster.spawn(1);
    cluster.wait_healthy();
    let member = &cluster.members[1];
    wait_until("a clean pass", || {
        member.metric("varve_scrub_passes_total") >= 1.0
    });
    let store = store_of(&member.files());
    damage(&store);
    wait_until("the member to heal", || {
        member.log().contains("has replaced the damaged member")
    });
    cluster.wait_healthy();
}

#[test]
fn a_value_corrupted_on_disk_while_the_node_runs_is_detected_and_not_served() {
    let cluster = Cluster::start(1, &["--scrub-interval", "200ms"]);
    cluster.wait_healthy();
    let member = &cluster.members[0];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = cluster.client();
    runtime
        .block_on(put(&client, "key", "the true value"))
        .unwrap();
    let read = runtime.block_on(client.get(b"key")).unwrap().unwrap();
    assert_eq!(read.value, b"the true value");
    let passes = || member.metric("varve_scrub_passes_total");
    let before = passes();
    // Wait for two scrub passes, because the one in progress may have begun before the put.
    wait_until("a pass over the value", || passes() >= before + 2.0);

    let path = store_of(&member.files());
    let file = File::options().write(true).open(&path).unwrap();
    let bytes = std::fs::read(&path).unwrap();
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(b"the true value") {
            file.write_all_at(b"the fake value", at as u64).unwrap();
        }
    }
    wait_until("the damage to be found", || {
        member.metric("varve_damaged_places") > 0.0
    });
    let (head, body) = member.get("/health");
    let is_reported = head.contains("503") && body.contains(" is damaged: ");
    assert!(is_reported, "{head} {body}");
    let read = runtime.block_on(client.get(b"key"));
    assert!(read.is_err(), "{read:?}");
}

#[test]
#[ignore = "slow"]
fn damage_that_no_request_reads_is_found_and_reported() {
    let mut cluster = Cluster::start(1, &["--scrub-interval", "200ms"]);
    cluster.wait_healthy();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = client(&cluster.endpoints());
        put(&client, "health", PROBED).await.unwrap();
        for number in 0..2000_u32 {
            let key = format!("/registry/pods/{number:05}");
            let value = vec![b'v'; 300];
            client
                .put(&PutRequest::new(key.as_bytes(), &value))
                .await
                .unwrap();
        }
    });
    // A clean stop makes a checkpoint, and a start does not read the leaves.
    let member = &mut cluster.members[0];
    assert!(member.signal("TERM").success());
    cluster.spawn(0);
    cluster.wait_healthy();
    let member = &cluster.members[0];
    wait_until("a clean pass", || {
        member.metric("varve_scrub_passes_total") >= 1.0
    });
    assert_eq!(member.metric("varve_damaged_places"), 0.0);
    assert!(member.get("/health").0.contains("200"));

    let path = store_of(&member.files());
    damage(&path);
    wait_until("the damage to be found", || {
        member.metric("varve_damaged_places") > 2.0
    });
    let (head, body) = member.get("/health");
    assert!(
        head.contains("503") && body.contains("ALARM CORRUPT"),
        "{head} {body}"
    );
    assert!(body.contains(" is damaged: "), "{body}");
    assert!(member.get("/readyz/data_corruption").0.contains("503"));
    assert!(member.get("/livez").0.contains("200"));
    let named = format!("{}: page ", path.display());
    member.wait_for_log("damage: ");
    member.wait_for_log(&named);
    wait_until("the scrub's count", || {
        member.metric("varve_scrub_errors_total") > 2.0
    });
    assert!(member.is_running());
}

#[test]
fn a_sole_member_keeps_the_writes_behind_a_damaged_log_record() {
    let mut cluster = Cluster::start(1, &["--scrub-interval", "200ms"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = cluster.client();
    runtime.block_on(put(&client, "old", "in the log")).unwrap();
    let member = &mut cluster.members[0];
    let path = member.files().join("wal/0000000000000001.wal");
    let bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(10).position(|it| it == b"in the log");
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"fake", at.unwrap() as u64).unwrap();
    file.sync_all().unwrap();
    member.wait_for_metric("varve_damaged_places", 1.0..=f64::MAX);
    runtime.block_on(put(&client, "new", "behind it")).unwrap();
    assert!(member.signal("TERM").success());

    cluster.spawn(0);
    for (key, value) in [("old", "in the log"), ("new", "behind it")] {
        wait_until("it serves the key", || {
            let read = runtime.block_on(cluster.client().get(key.as_bytes()));
            read.is_ok_and(|it| it.unwrap().value == value.as_bytes())
        });
    }
}

#[test]
fn damage_that_a_read_has_found_is_reported_again_after_a_kill() {
    let mut cluster = Cluster::start(1, &["--value-compression=none"]);
    cluster.wait_healthy();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // Neither a start nor a health check reads a value in the middle of the store.
    let client = cluster.client();
    for number in 0..100 {
        let value = format!("true value {number:03}").repeat(2000);
        let key = format!("key{number:03}");
        runtime.block_on(put(&client, &key, &value)).unwrap();
    }
    assert!(cluster.members[0].signal("TERM").success());
    let path = store_of(&cluster.members[0].files());
    let bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(14).position(|it| it == b"true value 050");
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"fake", at.unwrap() as u64).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
    runtime
        .block_on(cluster.client().get(b"key050"))
        .unwrap_err();

    cluster.members[0].signal("KILL");
    cluster.spawn(0);
    let member = &cluster.members[0];
    member.wait_for_log("damage was found before this start");
    member.wait_for_metric("varve_damaged_places", 1.0..=f64::MAX);
    assert!(member.get("/health").0.contains("503"));
}
