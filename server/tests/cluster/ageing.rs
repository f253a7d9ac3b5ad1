//! Tests that background jobs finish and no failure repeats forever, despite restarts and
//! corruption.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;
use varve_client::{Lock, Session};
use varve_engine::btree::inspect::{Inspector, Payload};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::disk::frozen::FrozenDisk;
use varve_types::{ClusterVersion, CompactionRequest, PutRequest};

use crate::common::damage::{files, flip};
use crate::common::fill::insist;
use crate::common::{Cluster, get, put, wait_for_version};

const LAST_SCRUB: &str = "varve_job_last_completion_timestamp_seconds{task=\"scrub\"}";

/// Kills and restarts the members in turn, with a second in between, until `is_done`. Fails after 40 restarts.
async fn restart_until(cluster: &mut Cluster, is_done: impl AsyncFn(&Cluster) -> bool) {
    for member in (0..cluster.members.len()).cycle().take(40) {
        cluster.members[member].signal("KILL");
        cluster.spawn(member);
        cluster.wait_healthy();
        sleep(Duration::from_secs(1)).await;
        if is_done(cluster).await {
            return;
        }
    }
    panic!("40 restarts have passed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_completes_despite_frequent_restarts() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.members[0].metric(LAST_SCRUB), 0.0);
    let client = cluster.client();
    for number in 0..200_u8 {
        client
            .put(&PutRequest::new(&[number], &[number; 16_000]))
            .await
            .unwrap();
    }
    cluster.flags.push("--scrub-interval=8s".to_owned());
    let has_scrubbed = async |cluster: &Cluster| cluster.members[0].metric(LAST_SCRUB) > 0.0;
    restart_until(&mut cluster, has_scrubbed).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_lease_expires_while_three_members_are_killed_in_turn() {
    const TTL: Duration = Duration::from_secs(8);
    let mut cluster = Cluster::start(3, &[]);
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    let client = cluster.client();
    let asked = Instant::now();
    let lease = client
        .lease_grant(TTL.as_secs() as i64, 0)
        .await
        .unwrap()
        .body
        .id;
    client
        .put(&PutRequest {
            lease,
            ..PutRequest::new(b"held", b"")
        })
        .await
        .unwrap();
    let has_ended = async |_: &Cluster| insist(|| client.get(b"held")).await.is_none();
    restart_until(&mut cluster, has_ended).await;
    assert!(asked.elapsed() >= TTL);
}

/// The saved remaining time is not trusted, because the data directory might be a copy from before
/// the lease's last renewal.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restart_of_the_only_member_resets_a_lease_to_its_full_ttl() {
    const TTL: i64 = 600;
    let mut cluster = Cluster::start(1, &[]);
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    let client = cluster.client();
    let lease = client.lease_grant(TTL, 0).await.unwrap().body.id;
    sleep(Duration::from_secs(5)).await;
    cluster.members[0].signal("TERM");
    let stopped = Instant::now();
    cluster.spawn(0);
    cluster.wait_healthy();
    let left = insist(|| client.lease_time_to_live(lease, false)).await;
    let age = TTL - left.body.ttl;
    assert!(age <= stopped.elapsed().as_secs() as i64 + 1, "{age} s");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_a_snapshot_instead_of_a_damaged_entry() {
    const MARK: &str = "the record that decays";
    let mut cluster = Cluster::start(3, &["--value-compression=none"]);
    let leader = cluster.leader().await;
    let [behind, lost] = [1, 2].map(|step| (leader + step) % 3);
    cluster.members[behind].signal("TERM");
    let client = cluster.members[leader].client();
    put(&client, "early", MARK).await.unwrap();
    // Write so much log data that startup reads only the log's summary, and misses the damaged
    // entry.
    let value = vec![1; 1 << 19];
    let later = PutRequest::new(b"later", &value);
    for _ in 0..24 {
        insist(|| client.put(&later)).await;
    }
    cluster.members[lost].kill();
    cluster.members[leader].signal("TERM");
    let segment = &files(&cluster.members[leader].files().join("wal"), "wal")[0];
    let content = fs::read(segment).unwrap();
    let at = content
        .windows(MARK.len())
        .position(|it| it == MARK.as_bytes());
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"#", at.unwrap() as u64).unwrap();

    cluster.spawn(leader);
    cluster.spawn(behind);
    cluster.members[leader].wait_for_log("cannot read entry");
    cluster.members[behind].wait_for_log("replaced store");
    let client = cluster.members[behind].client();
    insist(|| put(&client, "again", "yes")).await;
    assert_eq!(get(&client, "early").await.as_deref(), Some(MARK));
}

/// Damages the leaves of the undo log that name `key`. A search of the file would also find it in the
/// unused bytes of other pages.
fn damage_history_of(store: &Path, key: &[u8]) {
    let inspector = Inspector::open(&FrozenDisk::new(), store).unwrap();
    let names_key = |(_, payload): &(_, Payload)| match payload {
        Payload::Inline(change) => change.windows(key.len()).any(|it| it == key),
        _ => false,
    };
    for page in 2..inspector.pages() {
        let slots = inspector.page(page).map(|it| it.slots).unwrap_or_default();
        if slots.iter().any(names_key) {
            flip(store, (page + 1) * PAGE_BYTES as u64 - 1, 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_gets_past_damaged_history_on_a_sole_member() {
    let mut cluster = Cluster::start(1, &["--scrub-interval=0"]);
    let client = cluster.client();
    let keys: Vec<_> = (0..2000).map(|it| format!("key/{it:04}")).collect();
    for value in ["old", "new"] {
        let puts = join_all(keys.iter().map(|key| put(&client, key, value))).await;
        assert!(puts.iter().all(Result::is_ok));
    }
    assert!(cluster.members[0].signal("TERM").success());
    damage_history_of(&files(&cluster.members[0].files(), ".db")[0], b"key/1000");

    cluster.spawn(0);
    let client = cluster.client();
    insist(|| client.get(b"key/0000")).await;
    let compaction = CompactionRequest {
        revision: 4001,
        physical: true,
    };
    client.compact(&compaction).await.unwrap();
    cluster.members[0].wait_for_log("replaced a damaged page");
    assert_eq!(get(&client, "key/0000").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_with_many_different_names_start_no_extra_threads() {
    let cluster = Cluster::start(1, &[]);
    assert_that_locks_start_no_threads(&cluster).await;
}

pub(crate) async fn assert_that_locks_start_no_threads(cluster: &Cluster) {
    let client = cluster.client();
    let session = Session::open(&client, Duration::from_secs(600))
        .await
        .unwrap();
    let before = cluster.members[0].threads();
    for round in 0..5 {
        let names = (0..300).map(|number| format!("job/{round}/{number}"));
        let locks = join_all(names.map(|name| Lock::acquire(&session, name))).await;
        assert!(locks.iter().all(Result::is_ok));
    }
    let after = cluster.members[0].threads();
    assert!(after <= before + 4, "{before} threads became {after}");
}
