//! Members whose states differ are detected, named and no longer served.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{self, Cluster, Member, get, put, wait_until};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BatchOptions, LATEST, Store};
use varve_types::PutRequest;

/// Runs varvectl with these endpoints. Returns its output or error.
fn varvectl(endpoints: &[String], arguments: &[&str]) -> Result<String, String> {
    let endpoints = endpoints.join(",");
    let all = [&["--endpoints", endpoints.as_str()], arguments].concat();
    let (output, errors, code) = common::run_varvectl(&all);
    match code {
        Some(0) => Ok(output),
        _ => Err(errors),
    }
}

/// Opens the store of a stopped member.
fn open_store(data_dir: &Path) -> LayeredStore {
    let store = std::fs::read_dir(data_dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.extension().is_some_and(|extension| extension == "db"))
        .unwrap();
    let disk = PsyncDisk::new();
    let options = registry::Options::default();
    registry::open_store("btree", &disk, &store, &options).unwrap()
}

/// Writes a key directly into a store, bypassing the log and the other members.
fn edit(data_dir: &Path, key: &[u8], value: &[u8]) {
    let backend = open_store(data_dir);
    let mut store = Store::open(backend.clone()).unwrap();
    let applied = store.view().applied();
    let mut txn = store.begin(BatchOptions::default()).unwrap();
    let put = PutRequest::new(key, value);
    txn.apply(&varve_types::Command::Put(put)).unwrap();
    txn.publish(applied).unwrap();
    backend.checkpoint().unwrap();
}

async fn id_of(member: &Member) -> u64 {
    let status = member.client().status(&member.endpoint()).await.unwrap();
    status.header.member_id
}

/// Puts a key at `member`. Returns the error text, or `done` if the put succeeds.
async fn refusal(member: &Member) -> String {
    let put = put(&member.client(), "k", "v").await;
    put.map_or_else(|error| error.to_string(), |_| "done".to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_tampered_store_raises_a_corrupt_alarm_that_names_its_member() {
    let mut cluster = Cluster::start(3, &["--auto-heal=false"]);
    for number in 0..100 {
        let key = format!("k{number}");
        put(&cluster.client(), &key, "value").await.unwrap();
    }
    let leader = cluster.leader().await;
    let bad = (leader + 1) % 3;
    let bad_id = id_of(&cluster.members[bad]).await;
    assert!(cluster.members[bad].signal("TERM").success());
    edit(&cluster.members[bad].files(), b"k7", b"tampered");
    common::run_varvectl(&["version"]); // may have to be built first
    let started = Instant::now();
    cluster.spawn(bad);

    let endpoints = cluster.endpoints();
    let alarm = format!("memberID:{bad_id} alarm:CORRUPT \n");
    let good = [cluster.members[leader].endpoint()];
    wait_until("the alarm is on", || {
        varvectl(&good, &["alarm", "list"]).unwrap() == alarm
    });
    println!("found {:?} after the start", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(10));

    // All members report the corruption and refuse writes, and the corrupt member refuses reads.
    for (index, member) in cluster.members.iter().enumerate() {
        wait_until("it has heard of the alarm", || {
            let (status, body) = member.get("/health");
            status.contains(" 503 ") && body.contains(r#""reason":"ALARM CORRUPT""#)
        });
        let (status, body) = member.get("/readyz");
        assert!(status.contains(" 503 "), "{status}");
        assert!(body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"));
        assert!(
            member
                .get("/readyz?exclude=data_corruption")
                .0
                .contains(" 200 ")
        );
        assert!(member.get("/livez").0.contains(" 200 "));
        assert_eq!(member.get("/health?exclude=CORRUPT").0, "HTTP/1.1 200 OK");
        assert_eq!(refusal(member).await, "etcdserver: corrupt cluster");
        let read = member.client().get(b"k7").await;
        if index == bad {
            assert_eq!(read.unwrap_err().to_string(), "etcdserver: corrupt cluster")
        } else {
            assert_eq!(read.unwrap().unwrap().value, b"value")
        }
    }
    cluster.members[leader].wait_for_metric("varve_state_mismatches_total", 1.0..);
    cluster.members[leader].wait_for_log("data corruption: the members' states differ");
    cluster.members[leader].wait_for_log(&format!("alarm CORRUPT for member {bad_id:x}"));

    // The alarm stays active while the states differ.
    let ended = varvectl(&endpoints, &["alarm", "disarm"]).unwrap();
    assert_eq!(ended, alarm);
    wait_until("the alarm is on again", || {
        varvectl(&good, &["alarm", "list"]).unwrap() == alarm
    });
    // The alarm is cleared when the member is removed.
    varvectl(&good, &["member", "remove", &format!("{bad_id:x}")]).unwrap();
    cluster.members[bad].ended();
    assert_eq!(varvectl(&good, &["alarm", "list"]).unwrap(), "");
    assert_eq!(refusal(&cluster.members[leader]).await, "done");
    assert_eq!(cluster.members[leader].get("/readyz").1, "ok\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_store_diverges_heals() {
    let mut cluster = Cluster::start(3, &[]);
    for number in 0..100 {
        let key = format!("k{number}");
        put(&cluster.client(), &key, "value").await.unwrap();
    }
    let bad = (cluster.leader().await + 1) % 3;
    let bad_id = id_of(&cluster.members[bad]).await;
    assert!(cluster.members[bad].signal("TERM").success());
    edit(&cluster.members[bad].files(), b"k7", b"tampered");
    let started = Instant::now();
    cluster.spawn(bad);
    let endpoints = cluster.endpoints();
    wait_until("it votes again under another id", || {
        let list = varvectl(&endpoints, &["member", "list"]).unwrap_or_default();
        !list.contains(&format!("{bad_id:x}")) && list.matches(", false").count() == 3
    });
    println!("healed {:?} after the start", started.elapsed());
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    assert_eq!(varvectl(&endpoints, &["alarm", "list"]).unwrap(), "");
    assert_eq!(refusal(&cluster.members[bad]).await, "done");
    let read = get(&cluster.members[bad].client(), "k7").await;
    assert_eq!(read.as_deref(), Some("value"));
    cluster.members[bad].wait_for_log("its state differs from that of a majority");
    // The damaged files are kept.
    let names = std::fs::read_dir(cluster.members[bad].files()).unwrap();
    let mut names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert!(names.any(|name| name.starts_with("damaged-")));
}

/// The test alters the store but keeps its page checksums valid, so only the running hash detects
/// the change.
#[tokio::test(flavor = "multi_thread")]
async fn the_initial_corruption_check_stops_a_node_whose_store_has_a_wrong_state_hash() {
    let mut cluster = Cluster::start(
        1,
        &["--experimental-initial-corrupt-check", "--auto-heal=false"],
    );
    put(&cluster.client(), "k", "value").await.unwrap();
    assert!(cluster.members[0].signal("TERM").success());
    let log = cluster.members[0].log();
    assert!(log.contains("initial corruption checking passed"), "{log}");
    let backend = open_store(&cluster.members[0].files());
    let snapshot = backend.snapshot().unwrap();
    let mut record = snapshot.get(LATEST, b"k").unwrap().unwrap().into_owned();
    assert!(record.ends_with(b"value"));
    *record.last_mut().unwrap() ^= 1;
    let mut batch = backend.begin().unwrap();
    batch.put(LATEST, b"k", &record).unwrap();
    batch.publish(snapshot.applied()).unwrap();
    backend.checkpoint().unwrap();
    drop((snapshot, backend));
    cluster.spawn(0);
    assert!(!cluster.members[0].ended().success());
    let log = cluster.members[0].log();
    assert!(log.contains("do not add up to the state hash"), "{log}");
}

/// Two members cannot tell which of them is right.
#[tokio::test(flavor = "multi_thread")]
async fn no_member_is_named_as_corrupt_if_no_majority_has_the_same_hash() {
    let mut cluster = Cluster::start(2, &[]);
    put(&cluster.client(), "k", "v").await.unwrap();
    assert!(cluster.members[1].signal("TERM").success());
    edit(&cluster.members[1].files(), b"k", b"w");
    cluster.spawn(1);
    let endpoints = cluster.endpoints();
    wait_until("the alarm is on", || {
        varvectl(&endpoints, &["alarm", "list"]).is_ok_and(|list| list == "alarm:CORRUPT \n")
    });
    wait_until("it is served", || {
        cluster.members[0]
            .get("/health?exclude=CORRUPT")
            .0
            .contains(" 200 ")
    });
    assert_eq!(
        refusal(&cluster.members[0]).await,
        "etcdserver: corrupt cluster"
    );
    assert_eq!(
        get(&cluster.members[0].client(), "k").await.as_deref(),
        Some("v")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn members_with_equal_states_raise_no_corrupt_alarm_under_load_and_kills() {
    let mut cluster = Cluster::start(3, &["--corrupt-check-time", "20ms"]);
    for round in 0..3 {
        let load = common::load::Load::start(&cluster, 8);
        load.more(500).await;
        let leader = cluster.leader().await;
        cluster.members[(leader + round) % 3].kill();
        load.more(200).await;
        cluster.spawn((leader + round) % 3);
        load.more(200).await;
        common::load::assert_nothing_lost(&cluster, &load.end().await.written).await;
    }
    cluster.wait_healthy();
    let checks: f64 = cluster
        .members
        .iter()
        .map(|member| member.metric("varve_state_checks_total"))
        .sum();
    assert!(checks > 10.0, "{checks}");
    let leader = cluster.leader().await;
    assert_eq!(cluster.members[leader].metric("varve_alarms"), 0.0);
    for member in &cluster.members {
        assert_eq!(member.metric("varve_state_mismatches_total"), 0.0);
    }
}
