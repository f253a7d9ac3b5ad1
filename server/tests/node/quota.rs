//! A node that reaches `--quota-backend-bytes`.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Instant;

use crate::common::{self, Cluster, Member, put, run_varvectl, wait_until};
use varve_protocol::WatchRequest;
use varve_types::{ApiError, DeleteRangeRequest};

const SPACE_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";
const QUOTA: &str = "--quota-backend-bytes=16777216";
const KEEP: &str = "--early-compaction=false";

/// Runs varvectl and returns its output.
fn varvectl(member: &Member, arguments: &[&str]) -> String {
    let endpoint = member.endpoint();
    let all = [&["--endpoints", endpoint.as_str()], arguments].concat();
    let (output, errors, code) = run_varvectl(&all);
    assert_eq!(code, Some(0), "{arguments:?}: {errors}");
    output
}

fn wait_for_quota(member: &Member, bytes: u32) {
    wait_until("the quota is set", || {
        member.metric("etcd_server_quota_backend_bytes") == f64::from(bytes)
    });
}

/// Puts 1 MiB through varvectl's standard input. Returns the error text if it fails.
fn put_mebibyte(member: &Member, seed: u64) -> Result<(), String> {
    let noise = |index: u64| {
        (index ^ seed)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .to_le_bytes()
    };
    let value: Vec<u8> = (0..1 << 17).flat_map(noise).collect();
    let mut child = common::varvectl()
        .args(["--endpoints", &member.endpoint(), "put", "key"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(&value).unwrap();
    let output = child.wait_with_output().unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_keys_that_filled_most_of_the_quota_stay_readable() {
    let cluster = Cluster::start(1, &["--quota-backend-bytes=1000000"]);
    let client = cluster.client();
    wait_for_quota(&cluster.members[0], 1_000_000);
    let revision = put(&client, "key", &"v".repeat(850_000)).await.unwrap();
    varvectl(&cluster.members[0], &["del", "key"]);
    for beat in ["1", "2", "3"] {
        put(&client, "heartbeat", beat).await.unwrap();
    }
    let at = format!("--rev={revision}");
    let old = varvectl(&cluster.members[0], &["get", "key", "--keys-only", &at]);
    assert_eq!(old.trim(), "key");
}

#[test]
fn a_named_retention_stops_writes_rather_than_losing_history() {
    let cluster = Cluster::start(
        1,
        &[
            "--quota-backend-bytes=4194304",
            "--auto-compaction-retention=24h",
        ],
    );
    let member = &cluster.members[0];
    wait_for_quota(member, 4 << 20);
    assert_eq!(fill(member), 3);
    varvectl(member, &["get", "key", "--keys-only", "--rev=2"]);
}

/// Fills the quota with versions of one key. Returns the number of puts.
fn fill(member: &Member) -> u64 {
    let refused = (0..100).map(|seed| put_mebibyte(member, seed));
    let (puts, error) = refused.enumerate().find(|(_, put)| put.is_err()).unwrap();
    let error = error.unwrap_err();
    assert!(error.contains(SPACE_EXCEEDED), "{error}");
    puts as u64
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_quota_triggers_early_compaction_and_a_slow_watch_delays_it_only_up_to_a_limit() {
    let cluster = Cluster::start(1, &[QUOTA]);
    let member = &cluster.members[0];
    let client = cluster.client();
    wait_for_quota(member, 16 << 20);
    let request = WatchRequest {
        key: b"key",
        prev_kv: true,
        ..WatchRequest::default()
    };
    let value = "v".repeat(1 << 20);
    put(&client, "key", &value).await.unwrap();
    // The watcher has its own connection, and reads only after the puts.
    let watcher = member.client();
    let mut watch = watcher.watch(&request);
    watch.opened().await.unwrap();
    for _ in 0..50 {
        put(&client, "key", &value).await.unwrap();
    }
    let share = |name| member.metric(name) / f64::from(16 << 20);
    assert!((0.75..=0.9).contains(&share("varve_quota_used_bytes")));
    // etcd's alerts compare this size with the quota.
    assert!(share("etcd_mvcc_db_total_size_in_bytes") < 0.55);
    let mut events = 0;
    while events < 50 {
        let update = watch.next().await.unwrap().unwrap();
        assert!(update.events.iter().all(|event| event.prev_kv.is_some()));
        events += update.events.len();
    }

    for _ in 0..150 {
        put(&client, "key", &value).await.unwrap();
    }
    wait_until("at most 64 MiB of history are stored", || {
        member.metric("etcd_debugging_mvcc_db_compaction_keys_total") >= f64::from(200 - 65)
    });
    let error = loop {
        if let Err(error) = watch.next().await.unwrap() {
            break error;
        }
    };
    assert_eq!(error.api(), Some(ApiError::Compacted));
    member.wait_for_log("history still covers");
    let log = member.log();
    assert_eq!(log.matches("history still covers").count(), 1, "{log}");
    assert!(!log.contains("NOSPACE") && !log.contains("% of the quota"));
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_size_alert_fires_before_the_nospace_alarm_and_a_deletion_clears_the_alarm() {
    const BYTES: u32 = 100_000;
    // With compression, the values take far less space in the store than they count towards the
    // quota.
    let flags = ["--quota-backend-bytes=100000", "--value-compression=lz4"];
    let cluster = Cluster::start(1, &[flags[0], flags[1], "--engine=memory"]);
    let member = &cluster.members[0];
    let client = cluster.client();
    wait_for_quota(member, BYTES);
    let value = "v".repeat(2000);
    let mut keys = 0;
    let mut alerts = 0;
    while put(&client, &format!("k{keys:02}"), &value).await.is_ok() {
        let size = member.metric("etcd_mvcc_db_total_size_in_bytes");
        let status = client.status(&member.endpoint()).await.unwrap().body;
        assert_eq!([status.db_size, status.db_size_in_use], [size as i64; 2]);
        alerts += u32::from(size > 0.95 * f64::from(BYTES));
        keys += 1;
    }
    assert_eq!((keys, alerts), (BYTES / 2043, 3));
    assert!(member.metric("varve_store_file_bytes") < 0.95 * f64::from(BYTES));
    assert!(varvectl(member, &["alarm", "list"]).contains("NOSPACE"));
    assert_eq!(varvectl(member, &["del", "--prefix", "k0"]), "10\n");
    put(&client, "k", &value).await.unwrap();
    assert_eq!(varvectl(member, &["alarm", "list"]), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn early_compaction_starts_only_when_no_member_runs_an_earlier_release() {
    let earlier = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--peer-urls=http://{}", earlier.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in earlier.incoming().flatten() {
            let _ = stream.read(&mut [0; 1024]);
            let _ = stream.write_all(b"HTTP/1.0 404 Not Found\r\n\r\n");
        }
    });
    let mut cluster = Cluster::start(1, &[QUOTA, KEEP]);
    wait_for_quota(&cluster.members[0], 16 << 20);
    let add = ["member", "add", "earlier", "--learner", &url];
    let added = varvectl(&cluster.members[0], &add);
    assert!(cluster.members[0].signal("TERM").success());
    cluster.flags = vec![QUOTA.to_owned()];
    cluster.spawn(0);
    cluster.wait_healthy();
    let member = &cluster.members[0];
    wait_for_quota(member, 16 << 20);
    assert_eq!(fill(member), 15);
    // The size reaches the quota, so etcd's size alert would fire.
    member.wait_for_metric(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        f64::from(16 << 20)..,
    );

    let id = added.split_whitespace().nth(1).unwrap();
    varvectl(member, &["member", "remove", id]);
    wait_until("the alarm ends", || put_mebibyte(member, 0).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_and_a_compaction_clear_the_nospace_alarm() {
    let cluster = Cluster::start(1, &[QUOTA, KEEP]);
    let member = &cluster.members[0];
    wait_for_quota(member, 16 << 20);
    assert_eq!(fill(member), 15);

    // The alarm is reported as in etcd, but the probes of service managers stay healthy.
    let client = member.client();
    let id = client.alarm_list().await.unwrap().header.member_id;
    let alarm = format!("memberID:{id} alarm:NOSPACE \n");
    assert_eq!(varvectl(member, &["alarm", "list"]), alarm);
    let (status, body) = member.get("/health");
    assert!(status.contains(" 503 "), "{status}");
    assert_eq!(body, r#"{"health":"false","reason":"ALARM NOSPACE"}"#);
    assert!(member.get("/health?exclude=NOSPACE").0.contains(" 200 "));
    assert!(member.get("/livez").0.contains(" 200 "));
    assert!(member.get("/readyz").0.contains(" 200 "));
    let health = ["--endpoints", &member.endpoint(), "endpoint", "health"];
    let (_, errors, code) = run_varvectl(&health);
    assert!(
        errors.contains("failed to commit proposal: Active Alarm(s): NOSPACE \n"),
        "{errors}"
    );
    assert_eq!(code, Some(1));

    // Refused writes take no space in the log.
    let index = client
        .status(&member.endpoint())
        .await
        .unwrap()
        .body
        .raft_index;
    assert_eq!(
        put(&client, "small", "").await.unwrap_err().to_string(),
        SPACE_EXCEEDED
    );
    let refused = client.lease_grant(60, 0).await.unwrap_err();
    assert_eq!(refused.to_string(), SPACE_EXCEEDED);
    let after = client
        .status(&member.endpoint())
        .await
        .unwrap()
        .body
        .raft_index;
    assert_eq!(index, after);

    let started = Instant::now();
    let delete = DeleteRangeRequest::key(b"key");
    let deleted = client.delete_range(&delete).await.unwrap();
    assert_eq!(deleted.body.deleted, 1);
    varvectl(member, &["compact", &deleted.header.revision.to_string()]);
    put(&client, "key", "value").await.unwrap();
    println!("puts succeed again after {:?}", started.elapsed());
    assert_eq!(varvectl(member, &["alarm", "list"]), "");
    assert!(member.get("/health").0.contains(" 200 "));
}

/// The way out of a full quota that etcd's users know: compact, defragment, disarm.
#[tokio::test(flavor = "multi_thread")]
async fn etcds_compact_defrag_and_disarm_procedure_restores_writes() {
    let cluster = Cluster::start(1, &[QUOTA, KEEP]);
    let member = &cluster.members[0];
    wait_for_quota(member, 16 << 20);
    fill(member);
    let status = varvectl(member, &["endpoint", "status", "--write-out=json"]);
    let (_, revision) = status.split_once("\"revision\":").unwrap();
    let revision = revision.split_once(',').unwrap().0;
    let compacted = format!("compacted revision {revision}\n");
    assert_eq!(varvectl(member, &["compact", revision]), compacted);
    varvectl(member, &["defrag"]);
    assert_eq!(
        varvectl(member, &["alarm", "disarm"]),
        "",
        "it has ended already"
    );
    put_mebibyte(member, 0).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nospace_alarm_survives_a_restart_and_is_cleared_by_a_higher_quota() {
    let mut cluster = Cluster::start(1, &["--quota-backend-bytes=1000000", KEEP]);
    wait_for_quota(&cluster.members[0], 1_000_000);
    let client = cluster.client();
    let value = "v".repeat(100_000);
    let refused = loop {
        if let Err(error) = put(&client, "key", &value).await {
            break error;
        }
    };
    assert_eq!(refused.to_string(), SPACE_EXCEEDED);
    cluster.members[0].kill();
    cluster.spawn(0);
    wait_until("it serves again", || {
        cluster.members[0].get("/readyz").0.contains(" 200 ")
    });
    assert_eq!(
        put(&client, "key", "").await.unwrap_err().to_string(),
        SPACE_EXCEEDED
    );
    wait_until("the node warns", || {
        let log = cluster.members[0].log();
        log.contains("% of the quota are used")
    });

    assert!(cluster.members[0].signal("TERM").success());
    cluster.flags = vec!["--quota-backend-bytes=-1".to_owned()];
    cluster.spawn(0);
    wait_until("there is no quota", || {
        let member = &cluster.members[0];
        member.get("/readyz").0.contains(" 200 ")
            && member.metric("etcd_server_quota_backend_bytes") == -1.0
    });
    put(&client, "key", &value).await.unwrap();
}
