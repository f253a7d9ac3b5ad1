//! Writes continue while leaders are killed, stopped and restarted.

use std::time::{Duration, Instant};

use crate::common::load::{Load, assert_nothing_lost};
use crate::common::{self, Cluster, put};
use varve_types::RangeRequest;

/// The members' default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

/// Kills member `leader` and returns the time until a write is acknowledged that began
/// after the kill. A write begins every 20 ms at another member. Writes that were already
/// forwarded to the old leader do not count.
async fn kill_and_write(cluster: &mut Cluster, leader: usize) -> Duration {
    let members = cluster.members.iter().enumerate();
    let others: Vec<_> = members
        .filter(|(index, _)| *index != leader)
        .map(|(_, member)| member.client())
        .collect();
    for client in &others {
        put(client, "before", "v").await.unwrap();
    }
    let (acknowledged, mut first) = tokio::sync::mpsc::channel(1);
    let killed = Instant::now();
    cluster.members[leader].kill();
    for client in others.iter().cycle() {
        let client = client.clone();
        let acknowledged = acknowledged.clone();
        tokio::spawn(async move {
            if put(&client, "after", "v").await.is_ok() {
                // Only the first acknowledgement counts.
                let _ = acknowledged.try_send(killed.elapsed());
            }
        });
        let pause = tokio::time::timeout(Duration::from_millis(20), first.recv());
        if let Ok(Some(pause)) = pause.await {
            return pause;
        }
        assert!(killed.elapsed() < common::PATIENCE, "writes do not go on");
    }
    unreachable!("there are other members")
}

/// How many leaders are killed. `VARVE_TEST_KILLS` raises it for manual runs.
fn kills() -> usize {
    std::env::var("VARVE_TEST_KILLS").map_or(4, |text| text.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn writes_resume_after_the_leader_is_killed_and_none_is_lost() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::start(&cluster, 8);
    let mut pauses = Vec::new();
    for _ in 0..kills() {
        load.more(500).await;
        let leader = cluster.leader().await;
        let pause = kill_and_write(&mut cluster, leader).await;
        println!("writes went on {pause:?} after the leader was killed");
        pauses.push(pause);
        cluster.spawn(leader);
        cluster.wait_healthy();
    }
    load.more(500).await;
    let written = load.end().await.written;
    assert!(written.len() >= 1500);
    assert_nothing_lost(&cluster, &written).await;
    pauses.sort();
    let median = pauses[pauses.len() / 2];
    let worst = pauses[pauses.len() - 1];
    println!("{} kills: median {median:?}, worst {worst:?}", pauses.len());
    // Allow 20 ms more, because the test starts a write only every 20 ms.
    let most = ELECTION_TIMEOUT.mul_f64(1.5) + Duration::from_millis(20);
    assert!(worst <= most, "{pauses:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_graceful_stop_transfers_leadership() {
    // Without a leadership transfer, the other members would wait for this long election timeout.
    let mut cluster = Cluster::start(3, &["--election-timeout", "5000"]);
    let leader = cluster.leader().await;
    assert!(cluster.members[leader].signal("TERM").success());
    let started = Instant::now();
    put(&cluster.client(), "k", "v").await.unwrap();
    assert!(
        started.elapsed() < Duration::from_millis(2500),
        "{:?}",
        started.elapsed()
    );
}

/// The members restart one after the other. No request fails, and no write waits as long
/// as an election takes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rolling_restart_fails_no_request() {
    let mut cluster = Cluster::start(3, &[]);
    let load = Load::start(&cluster, 8);
    load.more(500).await;
    for round in 0..6 {
        // Every second restart hits the leader, so leadership is certainly handed over.
        let leader = cluster.leader().await;
        let index = if round % 2 == 0 {
            leader
        } else {
            (leader + 1) % 3
        };
        let started = Instant::now();
        let status = cluster.members[index].signal("TERM");
        assert!(status.success(), "{status}");
        println!(
            "stopped {index} (leader {leader}) in {:?}",
            started.elapsed()
        );
        load.more(100).await;
        cluster.spawn(index);
        cluster.wait_healthy();
        load.more(100).await;
    }
    let outcome = load.end().await;
    println!(
        "{} writes, the slowest took {:?}",
        outcome.written.len(),
        outcome.slowest
    );
    assert_eq!(outcome.failed, Vec::<String>::new());
    assert!(outcome.slowest < ELECTION_TIMEOUT, "{:?}", outcome.slowest);
    assert_nothing_lost(&cluster, &outcome.written).await;
    let end = *b"m";
    let request = RangeRequest {
        key: b"load/",
        range_end: &end,
        count_only: true,
        ..RangeRequest::default()
    };
    let count = cluster.client().range(&request).await.unwrap().body.count;
    assert_eq!(
        count as usize,
        outcome.written.len(),
        "what failed was written twice or lost"
    );
}
