//! Tests that all members count the same usage against the quota, and reject the same writes.

use crate::common::{Cluster, put, wait_until};
use tokio::task::JoinSet;
use varve_client::Client;
use varve_types::{CompactionRequest, RangeRequest};

const QUOTA: u32 = 4_000_000;

/// Flags for members that store the same keys in different ways.
const KINDS: [&[&str]; 3] = [
    &["--engine", "btree"],
    &["--engine", "memory"],
    &["--engine", "btree", "--value-compression", "lz4"],
];

fn spawn(cluster: &mut Cluster, index: usize, is_early: bool) {
    let early = format!("--early-compaction={is_early}");
    let quota = format!("--quota-backend-bytes={QUOTA}");
    let kind = KINDS[index].iter().map(|flag| (*flag).to_owned());
    cluster.flags = kind.chain([quota, early]).collect();
    cluster.spawn(index);
}

fn is_full(cluster: &Cluster, index: usize) -> bool {
    let (_, body) = cluster.members[index].get("/health");
    body.contains("ALARM NOSPACE")
}

fn start(is_early: bool) -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]);
    (0..3).for_each(|index| spawn(&mut cluster, index, is_early));
    cluster.wait_healthy();
    wait_until("the quota is set", || {
        let quota = |index: usize| cluster.members[index].metric("etcd_server_quota_backend_bytes");
        (0..3).all(|index| quota(index) == f64::from(QUOTA))
    });
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn members_compact_the_same_history_through_restarts_and_elections() {
    let mut cluster = start(true);
    // All writes of a burst are in flight at once, and together exceed the quota.
    let burst = |client: Client| async move {
        let mut puts = JoinSet::new();
        for _ in 0..60 {
            let client = client.clone();
            puts.spawn(async move { put(&client, "k", &"v".repeat(100_000)).await.unwrap() });
        }
        puts.join_all().await
    };
    let leader = cluster.leader().await;
    burst(cluster.members[(leader + 1) % 3].client()).await;
    cluster.members[leader].kill();
    let next = cluster.leader().await;
    burst(cluster.members[next].client()).await;
    spawn(&mut cluster, leader, true);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    let used = |index: usize| cluster.members[index].metric("varve_quota_used_bytes");
    assert_eq!([used(1), used(2)], [used(0); 2]);
    assert!((0.8..0.9).contains(&(used(0) / f64::from(QUOTA))));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_agree_on_the_quota_through_restarts_and_elections() {
    let mut cluster = start(false);
    let client = cluster.client();
    let mut last = 0;
    let refused = loop {
        // These values compress well.
        let value = last.to_string().repeat(10_000);
        match put(&client, &format!("k{}", last % 20), &value).await {
            Ok(revision) => last = revision,
            Err(error) => break error.to_string(),
        }
    };
    assert_eq!(refused, "etcdserver: mvcc: database space exceeded");
    wait_until("all members know it", || {
        (0..3).all(|index| is_full(&cluster, index))
    });
    let in_use = |cluster: &Cluster| {
        let used = |index: usize| cluster.members[index].metric("varve_quota_used_bytes");
        [used(0), used(1), used(2)]
    };
    cluster.assert_same_state().await;
    let used = in_use(&cluster);
    assert!(used[0] > f64::from(QUOTA) * 0.9 && used[0] <= f64::from(QUOTA));
    assert_eq!(used, [used[0]; 3]);

    // A new leader also rejects writes. Then the former leader restarts.
    let leader = cluster.leader().await;
    cluster.members[leader].kill();
    let next = cluster.leader().await;
    assert!(is_full(&cluster, next));
    let refused = put(&cluster.members[next].client(), "k", "v").await;
    assert_eq!(
        refused.unwrap_err().to_string(),
        "etcdserver: mvcc: database space exceeded"
    );
    spawn(&mut cluster, leader, false);
    wait_until("it has caught up", || {
        cluster.members[leader].get("/readyz").0.contains(" 200 ") && is_full(&cluster, leader)
    });
    assert_eq!(in_use(&cluster), used);

    let compaction = CompactionRequest {
        revision: last,
        physical: false,
    };
    cluster.members[next]
        .client()
        .compact(&compaction)
        .await
        .unwrap();
    put(&cluster.members[next].client(), "k", "v")
        .await
        .unwrap();
    wait_until("the alarm ends everywhere", || {
        (0..3).all(|index| !is_full(&cluster, index))
    });
    cluster.assert_same_state().await;
    assert_eq!(in_use(&cluster), [in_use(&cluster)[0]; 3]);
    for member in &cluster.members {
        put(&member.client(), "k", "v").await.unwrap();
        assert_eq!(member.metric("varve_state_mismatches_total"), 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_with_a_lower_quota_and_retention_than_its_peers_does_not_compact() {
    let mut cluster = Cluster::prepare(3, &["--auto-compaction-retention=0"]);
    let little = [
        "--quota-backend-bytes=1000000",
        "--auto-compaction-retention=100ms",
        "--early-compaction",
    ];
    cluster.members[0].extra = little.map(str::to_owned).to_vec();
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_healthy();
    let client = cluster.client();
    for _ in 0..20 {
        put(&client, "k", &"v".repeat(100_000)).await.unwrap();
    }
    let status = client.status(&cluster.members[0].endpoint()).await.unwrap();
    let leader = cluster.leader().await;
    if leader != 0 {
        let asked = cluster.members[leader].client();
        asked
            .move_leader(&cluster.members[leader].endpoint(), status.header.member_id)
            .await
            .unwrap();
    }
    for warning in [
        "keeps a quota of 2147483648 bytes",
        "this leader does not compact",
    ] {
        wait_until(warning, || cluster.members[0].log().contains(warning));
    }
    let first = RangeRequest {
        key: b"k",
        revision: 2,
        ..RangeRequest::default()
    };
    client.range(&first).await.unwrap();

    // The quota is lowered once the last member asks for the lower value.
    for index in 1..3 {
        cluster.members[index].kill();
        cluster.members[index].extra = vec![little[0].to_owned(), "--early-compaction".to_owned()];
        cluster.spawn(index);
        cluster.wait_healthy();
    }
    wait_until("history has given way", || {
        cluster.members[1].metric("varve_quota_used_bytes") < 1e6
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_retention_on_one_member_makes_room_whoever_leads() {
    for named in 0..2 {
        let mut cluster = Cluster::prepare(2, &["--quota-backend-bytes=4000000"]);
        cluster.members[named].extra = vec!["--auto-compaction-retention=1s".to_owned()];
        (0..2).for_each(|index| cluster.spawn(index));
        cluster.wait_healthy();
        let client = cluster.client();
        let first = client.status(&cluster.members[0].endpoint()).await.unwrap();
        let leader = &cluster.members[cluster.leader().await];
        let asked = leader.client();
        let endpoint = leader.endpoint();
        asked
            .move_leader(&endpoint, first.header.member_id)
            .await
            .unwrap();
        for _ in 0..35 {
            put(&client, "k", &"v".repeat(100_000)).await.unwrap();
        }
        wait_until("the retention has made room", || {
            cluster.members[0].metric("varve_quota_used_bytes") < 3e6
        });
    }
}
