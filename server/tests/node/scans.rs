//! Many clients read a whole store at the same time. The node's memory grows neither with
//! the amount of data nor with slow clients.
//!
//! `VARVE_TEST_MIB=1024` uses more data than the default of 64 MiB.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::common::fill::{VALUE_BYTES, fill, insist, patient_client};
use crate::common::{self, Cluster, PLAIN};
use varve_client::RawConnection;
use varve_protocol::{Flags, Request};
use varve_types::{PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest};

const MIB: usize = 1 << 20;
const SCANS: usize = 50;
/// Limit for the additional memory. Each client has a few reply chunks of 256 KiB in flight.
const MAX_BYTES: usize = 64 * MIB;

fn mib() -> usize {
    std::env::var("VARVE_TEST_MIB").map_or(64, |text| text.parse().expect("a number"))
}

fn name(number: usize) -> String {
    format!("scan/{number:08}")
}

/// Reads all keys and discards them. Returns the received bytes.
async fn scan(endpoint: String, pause: Duration) -> usize {
    let connected = RawConnection::connect(endpoint, common::PATIENCE).await;
    let mut connection = connected.unwrap();
    let range = RangeRequest::new(b"scan/", b"scan0");
    connection.queue(1, &Request::Range(range));
    let mut bytes = 0;
    let mut is_over = false;
    while !is_over {
        let received = connection.receive(|frame| {
            let flags = frame.header.flags;
            assert!(!flags.has(Flags::ERROR), "{frame:?}");
            bytes += frame.body.len();
            is_over = !flags.has(Flags::MORE);
        });
        received.await.unwrap();
        tokio::time::sleep(pause).await;
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn concurrent_full_scans_add_little_memory() {
    let keys = mib() * MIB / VALUE_BYTES;
    let mut cluster = Cluster::start(1, &[PLAIN]);
    let endpoint = cluster.members[0].endpoint();
    fill(&endpoint, keys, name).await;
    // Restart the node, so that it has no freed memory that the scans could reuse.
    cluster.members[0].signal("TERM");
    cluster.spawn(0);
    cluster.wait_healthy();
    let before = cluster.members[0].anonymous_bytes();
    let started = Instant::now();
    let scans: Vec<_> = (0..SCANS)
        .map(|number| {
            // Every fifth client is slow, and the node must wait for it.
            let pause = Duration::from_millis(if number % 5 == 0 { 10 } else { 0 });
            tokio::spawn(scan(endpoint.clone(), pause))
        })
        .collect();
    let mut most = 0;
    while scans.iter().any(|scan| !scan.is_finished()) {
        let now = cluster.members[0].anonymous_bytes();
        most = most.max(now.saturating_sub(before));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for scan in scans {
        let bytes = scan.await.unwrap();
        assert!(bytes > keys * VALUE_BYTES, "{bytes} bytes are not all");
    }
    let files = std::fs::read_dir(cluster.members[0].files()).unwrap();
    let blocks = files.map(|file| file.unwrap().metadata().unwrap().blocks());
    println!(
        "{SCANS} scans of {} MiB ({} MiB on disk) in {:.1} s: {:.1} MiB more of memory",
        mib(),
        blocks.sum::<u64>() * 512 / MIB as u64,
        started.elapsed().as_secs_f64(),
        most as f64 / MIB as f64
    );
    assert!(most <= MAX_BYTES, "{} MiB more", most / MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_whose_count_only_ranges_cover_too_many_long_keys_is_rejected() {
    let cluster = Cluster::start(1, &[]);
    let client = patient_client(&cluster.members[0].endpoint());
    let keys: Vec<_> = (0..1000).map(|it| format!("k/{it:x<2000}")).collect();
    let put = |key| RequestOp::Put(PutRequest::new(key, b""));
    let txn = |success| TxnRequest {
        success,
        ..TxnRequest::default()
    };
    for keys in keys.chunks(125) {
        let puts = keys.iter().map(|key| put(key.as_bytes())).collect();
        client.txn(txn(puts)).await.unwrap();
    }
    let counts = |times| {
        let count = RequestOp::Range(RangeRequest {
            key: b"k/",
            range_end: b"k0",
            count_only: true,
            ..RangeRequest::default()
        });
        let mut ops = vec![count; times];
        ops.push(put(b"mine"));
        txn(ops)
    };
    let refusal = client.txn(counts(101)).await.unwrap_err().to_string();
    assert!(refusal.contains("too many keys over 1928"), "{refusal}");
    assert_eq!(client.get(b"mine").await.unwrap(), None);
    let reply = client.txn(counts(100)).await.unwrap().body;
    assert!(matches!(&reply.responses[99], ResponseOp::Range(range) if range.count == 1000));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_store_grows_to_256_mib_under_an_address_space_limit_of_1_gib() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.spawn_with_limit(0, "-v 1048576");
    let client = patient_client(&cluster.members[0].endpoint());
    let value = "v".repeat(MIB);
    for number in 0..256 {
        let key = name(number);
        insist(|| common::put(&client, &key, &value)).await;
    }
}
