//! A member that is far behind receives the store. Broken transfers resume, memory use is
//! bounded, and clients are not slowed down much.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::common::damage::{files, known, wait_healed, wait_published};
use crate::common::{Cluster, Member, PATIENCE, free_port, get, put, wait_until};

/// The log before each checkpoint is removed, so a member that was away needs a snapshot.
const FLAGS: [&str; 4] = ["--snapshot-count", "50", "--snapshot-catchup-entries", "5"];
const CHECKPOINTS: &str = "etcd_disk_backend_commit_duration_seconds_count";
const RECEIVED: &str = "varve_snapshot_received_bytes_total";
const RESUMED: &str = "varve_snapshots_resumed_total";
const MIB: f64 = (1 << 20) as f64;

/// Limit for the additional memory of a transfer, regardless of the store's size: 16
/// chunks of 1 MiB in transfer and the allocator's overhead.
const MAX_MEMORY: usize = 64 << 20;

/// The size of the receiver's cache of delta compression bases, which also counts towards its
/// memory.
const BASE_CACHE_BYTES: usize = 64 << 20;

/// Writes `mebibytes` MiB of distinct values.
async fn fill(member: &Member, mebibytes: usize) {
    const WRITERS: usize = 8;
    let each = mebibytes * 16 / WRITERS;
    let writers = (0..WRITERS).map(|writer| {
        let client = member.client();
        tokio::spawn(async move {
            for number in 0..each {
                let value: String = (0_u32..8192)
                    .map(|i| {
                        let mixed =
                            (i ^ ((writer * each + number) as u32) << 13).wrapping_mul(0x9E37_79B9);
                        format!("{mixed:08x}")
                    })
                    .collect();
                let key = format!("fill/{writer}/{number:06}");
                put(&client, &key, &value).await.unwrap();
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
}

/// Stops a member and writes `mebibytes` MiB that it will lack. Returns the cluster and
/// its leader.
async fn one_behind(mut cluster: Cluster, behind: usize, mebibytes: usize) -> (Cluster, usize) {
    cluster.members[behind].kill();
    let leader = cluster.leader().await;
    // Count the checkpoints before the writes, because on a slow machine the only one may come at
    // their end.
    let checkpoints = cluster.members[leader].metric(CHECKPOINTS);
    fill(&cluster.members[leader], mebibytes).await;
    put(&cluster.client(), "last", "v").await.unwrap();
    wait_until("the leader makes a checkpoint", || {
        cluster.members[leader].metric(CHECKPOINTS) > checkpoints
    });
    (cluster, leader)
}

/// Imitates a Kubernetes pod, which is not in DNS until it is ready: the member listens on a port
/// that its peers do not know.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_member_that_accepts_no_connections_still_gets_messages_and_a_snapshot() {
    let (mut cluster, _) = one_behind(Cluster::start(3, &FLAGS), 2, 8).await;
    let elsewhere = format!("--listen-peer-urls=http://127.0.0.1:{}", free_port());
    cluster.members[2].extra = vec![elsewhere];
    cluster.spawn(2);
    cluster.wait_healthy();
    put(&cluster.members[2].client(), "k", "v").await.unwrap();
    assert!(cluster.members[2].metric(RECEIVED) > MIB);
}

/// Returns the p99 latency of small puts by eight clients while `run` returns true.
async fn put_p99(member: &Member, mut run: impl FnMut() -> bool) -> (usize, Duration) {
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let client = member.client();
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let mut times = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    put(&client, &format!("small/{writer}"), "v").await.unwrap();
                    times.push(started.elapsed());
                }
                times
            })
        })
        .collect();
    while run() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut all = Vec::new();
    for writer in writers {
        all.extend(writer.await.unwrap());
    }
    all.sort_unstable();
    (all.len(), all[all.len() * 99 / 100])
}

/// Returns, for each resumed snapshot transfer, the number of chunks that the member had already
/// received.
fn resumed_at(member: &Member) -> Vec<u64> {
    let logged = || member.log().matches("going on with a snapshot").count() as f64;
    wait_until("the log has them", || logged() >= member.metric(RESUMED));
    let log = member.log();
    log.lines()
        .filter(|line| line.contains("going on with a snapshot"))
        .map(|line| {
            let (before, _) = line.split_once(" chunks are there").unwrap();
            before.rsplit(' ').next().unwrap().parse().unwrap()
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_snapshot_transfer_uses_bounded_memory_and_resumes_after_the_receiver_is_killed() {
    let mut flags = FLAGS.to_vec();
    flags.extend(["--snapshot-rate-limit-mib", "40"]);
    // The winner of an election during the transfer would send a snapshot of its own.
    flags.push("--election-timeout=3000");
    let cluster = Cluster::start(3, &flags);
    let behind = (cluster.leader().await + 1) % 3;
    let (mut cluster, leader) = one_behind(cluster, behind, 176).await;
    let end = Instant::now() + Duration::from_secs(1);
    let (_, quiet) = put_p99(&cluster.members[leader], || Instant::now() < end).await;

    let before = cluster.members[leader].anonymous_bytes();
    cluster.spawn(behind);
    wait_until("it serves", || {
        cluster.members[behind].get("/metrics").0.contains(" 200 ")
    });
    let fresh = cluster.members[behind].anonymous_bytes();
    let mut most = 0;
    let mut most_behind = 0;
    let (count, busy) = put_p99(&cluster.members[leader], || {
        most = most.max(cluster.members[leader].anonymous_bytes());
        most_behind = most_behind.max(cluster.members[behind].anonymous_bytes());
        cluster.members[behind].metric(RECEIVED) < 96.0 * MIB
    })
    .await;
    println!(
        "put p99 {quiet:?} before, {busy:?} during the transfer ({count} puts); memory: leader \
         {} + {} MiB, receiver {} + {} MiB",
        before >> 20,
        most.saturating_sub(before) >> 20,
        fresh >> 20,
        most_behind.saturating_sub(fresh) >> 20,
    );
    assert!(most < before + MAX_MEMORY, "{before} to {most}");
    let allowed = fresh + MAX_MEMORY + BASE_CACHE_BYTES;
    assert!(most_behind < allowed, "{fresh} to {most_behind}");

    cluster.members[behind].kill();
    cluster.spawn(behind);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    let resumed = resumed_at(&cluster.members[behind]);
    // The receiver syncs the partial snapshot after 64 MiB, so the transfer resumes about there.
    assert!(matches!(resumed[..], [at] if at >= 60), "{resumed:?}");
    cluster.members[behind].wait_for_metric(RESUMED, 1.0..=1.0);
    let received = cluster.members[behind].metric(RECEIVED) / MIB;
    assert!(received < 134.0, "{received} MiB after the restart");
    let said = format!("has {} chunks of the snapshot", resumed[0]);
    cluster.members[leader].wait_for_log(&said);
    // The next start uses the complete store.
    cluster.members[behind].kill();
    cluster.spawn(behind);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

/// Forwards connections to a port, and cuts each one after `after` bytes.
fn cutting_proxy(from: TcpListener, to: u16, after: usize) -> Arc<AtomicUsize> {
    let cuts = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&cuts);
    std::thread::spawn(move || {
        for near in from.incoming() {
            let Ok(near) = near else { return };
            let Ok(far) = TcpStream::connect(("127.0.0.1", to)) else {
                continue;
            };
            let mut back_from = far.try_clone().unwrap();
            let mut back_to = near.try_clone().unwrap();
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut back_from, &mut back_to);
                let _ = back_to.shutdown(Shutdown::Both);
            });
            let counter = Arc::clone(&counter);
            std::thread::spawn(move || {
                let mut near = near;
                let mut far = far;
                let mut buffer = vec![0; 64 << 10];
                let mut passed = 0;
                while let Ok(count @ 1..) = near.read(&mut buffer) {
                    passed += count;
                    if passed > after {
                        counter.fetch_add(1, Ordering::Relaxed);
                        break;
                    }
                    if far.write_all(&buffer[..count]).is_err() {
                        break;
                    }
                }
                let _ = (near.shutdown(Shutdown::Both), far.shutdown(Shutdown::Both));
            });
        }
    });
    cuts
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_broken_snapshot_transfer_resumes_at_the_last_chunk() {
    let mut cluster = Cluster::prepare(3, &[&FLAGS[..], &["--peer-compression=none"]].concat());
    // The other members reach this one through the proxy.
    let proxy = TcpListener::bind(("127.0.0.1", cluster.members[2].peer_port)).unwrap();
    let port = free_port();
    let cuts = cutting_proxy(proxy, port, 24 << 20);
    cluster.members[2].extra = vec![
        "--listen-peer-urls".to_owned(),
        format!("http://127.0.0.1:{port}"),
    ];
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let (mut cluster, leader) = one_behind(cluster, 2, 80).await;
    cuts.store(0, Ordering::Relaxed);
    cluster.spawn(2);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
    let resumed = resumed_at(&cluster.members[2]);
    let cuts = cuts.load(Ordering::Relaxed);
    println!("{cuts} cuts, gone on with after {resumed:?} chunks");
    assert!(cuts >= 3 && resumed.len() >= 3, "{cuts} {resumed:?}");
    assert!(resumed.is_sorted_by(|a, b| a + 10 < *b), "{resumed:?}");
    assert_eq!(cluster.members[2].metric(RESUMED), resumed.len() as f64);
    let sent = cluster.members[leader].metric("varve_snapshot_sent_bytes_total") / MIB;
    let whole = 80.0 + cuts as f64 * 17.0;
    assert!(sent < whole + 8.0, "{sent} MiB were sent");
}

/// The member has no store file, and its log begins after the snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_the_engine_memory_restarts_from_a_received_snapshot_and_heals_if_that_is_damaged()
 {
    let mut cluster = Cluster::start(3, &FLAGS);
    wait_published(&cluster).await;
    let former = known(&cluster, 2).await.id;
    cluster.members[2].kill();
    // Without its files, the member joins again, and gets a snapshot.
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    put(&cluster.client(), "in the snapshot", "1")
        .await
        .unwrap();
    cluster.members[2].extra = vec!["--engine=memory".to_owned()];
    cluster.spawn(2);
    wait_healed(&cluster, 2, former, PATIENCE).await;
    assert!(cluster.members[2].metric(RECEIVED) > 0.0);
    put(&cluster.client(), "in the log", "2").await.unwrap();
    let id = known(&cluster, 2).await.id;
    let damaged_sets = |cluster: &Cluster| cluster.members[2].metric("varve_damaged_file_sets");
    let at_first = damaged_sets(&cluster);

    for _ in 0..4 {
        cluster.members[2].kill();
        cluster.spawn(2);
        cluster.wait_healthy();
        assert_eq!(known(&cluster, 2).await.id, id);
        assert_eq!(damaged_sets(&cluster), at_first);
        let client = cluster.members[2].client();
        assert_eq!(get(&client, "in the snapshot").await.as_deref(), Some("1"));
        assert_eq!(get(&client, "in the log").await.as_deref(), Some("2"));
    }

    cluster.members[2].kill();
    let [copy] = &files(&cluster.members[2].files(), ".snapshot")[..] else {
        panic!("the member keeps one snapshot")
    };
    let mut bytes = std::fs::read(copy).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(copy, bytes).unwrap();
    cluster.spawn(2);
    wait_healed(&cluster, 2, id, PATIENCE).await;
    assert_eq!(damaged_sets(&cluster), at_first + 1.0);
}
