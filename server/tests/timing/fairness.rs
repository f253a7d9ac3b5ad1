//! Long scans of one connection do not starve the other connections of the same socket
//! worker, and do not keep old pages in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Cluster, http_get, put};
use varve_client::{Client, ClientConfig, RawConnection};
use varve_protocol::{Request, WatchRequest, decode_reply};
use varve_types::{
    CompactionRequest, KeyRange, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};

const SOON: Duration = Duration::from_secs(60);
const FLAGS: [&str; 4] = ["--workers", "1", "--max-txn-ops", "1000"];

/// Puts the keys `prefix/number`, 500 in each transaction.
async fn fill(client: &Client, prefix: &str, numbers: std::ops::Range<usize>, value: &[u8]) -> i64 {
    let mut revision = 0;
    let numbers: Vec<_> = numbers.collect();
    for numbers in numbers.chunks(500) {
        let keys: Vec<_> = numbers
            .iter()
            .map(|number| format!("{prefix}/{number:06}"))
            .collect();
        let success = keys
            .iter()
            .map(|key| RequestOp::Put(PutRequest::new(key.as_bytes(), value)));
        let txn = TxnRequest {
            success: success.collect(),
            ..TxnRequest::default()
        };
        revision = client.txn(txn).await.unwrap().header.revision;
    }
    revision
}

/// Creates a client that tolerates the pauses of slow test disks.
fn patient(node: &Cluster) -> Client {
    let config = ClientConfig {
        command_timeout: SOON,
        ..ClientConfig::default()
    };
    Client::new(&[node.members[0].endpoint()], config).unwrap()
}

async fn raw(node: &Cluster) -> RawConnection {
    let endpoint = node.members[0].endpoint();
    RawConnection::connect(endpoint, SOON).await.unwrap()
}

/// Reads from another connection while `load` runs. Returns the number of replies and the
/// longest time between two.
async fn gets_beside(
    node: &Cluster,
    load: impl Future<Output = ()> + Send + 'static,
) -> (u32, Duration) {
    let other = patient(node);
    other.get(b"warm").await.unwrap();
    let ended = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&ended);
    let load = tokio::spawn(async move {
        load.await;
        flag.store(true, Ordering::Relaxed);
    });
    let mut gets = 0;
    let mut longest = Duration::ZERO;
    while !ended.load(Ordering::Relaxed) {
        let started = Instant::now();
        other.get(b"warm").await.unwrap();
        if !ended.load(Ordering::Relaxed) {
            gets += 1;
            longest = longest.max(started.elapsed());
        }
    }
    load.await.unwrap();
    (gets, longest)
}

/// Checks that the scans took long, and that the other connection made progress meanwhile.
fn assert_fair(what: &str, took: Duration, (gets, longest): (u32, Duration)) {
    println!("{what}: {took:?}, meanwhile {gets} gets, the longest {longest:?}");
    assert!(
        took > Duration::from_millis(100),
        "{what} took only {took:?}"
    );
    assert!(gets >= 10, "{what}: {gets} gets in {took:?}");
    assert!(
        longest < took / 4,
        "{what}: a get took {longest:?} of {took:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn scans_of_one_connection_do_not_delay_gets_on_other_connections() {
    const KEYS: usize = 100_000;
    let node = Cluster::start(1, &FLAGS);
    let client = patient(&node);
    let old = fill(&client, "k", 0..KEYS, b"v1").await;
    let new = fill(&client, "k", 0..KEYS, b"v2").await;
    let end = KeyRange::prefix_end(b"k/");
    let all = RangeRequest::new(b"k/", Box::leak(end.into_boxed_slice()));
    let nothing = RangeRequest {
        min_mod_revision: new + 1,
        ..all
    };
    let old_count = RangeRequest {
        count_only: true,
        revision: old - 10,
        ..all
    };
    let old_nothing = RangeRequest {
        revision: old,
        ..nothing
    };
    for (what, request, times) in [
        ("ranges that find nothing", nothing, 60),
        ("counts at an old revision", old_count, 20),
        (
            "ranges that find nothing at an old revision",
            old_nothing,
            10,
        ),
    ] {
        let mut scanner = raw(&node).await;
        let started = Instant::now();
        let beside = gets_beside(&node, async move {
            for id in 0..times {
                scanner.queue(id, &Request::Range(request));
            }
            let mut left = times;
            while left > 0 {
                let received = scanner.receive(|frame| {
                    let (_, reply) = decode_reply::<RangeResponse>(frame.body).unwrap();
                    let expected = if request.count_only {
                        KEYS - 10 * 500
                    } else {
                        KEYS
                    };
                    assert_eq!((reply.kvs.len(), reply.count), (0, expected as i64));
                    left -= 1;
                });
                tokio::time::timeout(SOON, received).await.unwrap().unwrap();
            }
        });
        let beside = beside.await;
        assert_fair(what, started.elapsed(), beside);
    }

    // Watches that read the whole history for one key.
    const WATCHES: u64 = 150;
    let mut watcher = raw(&node).await;
    let started = Instant::now();
    let beside = gets_beside(&node, async move {
        for id in 0..WATCHES {
            let watch = WatchRequest {
                key: b"k/000000",
                start_revision: 2,
                ..WatchRequest::default()
            };
            watcher.queue(id, &Request::Watch(watch));
        }
        let progress = varve_protocol::Empty;
        watcher.queue(WATCHES, &Request::WatchProgress(progress));
        let mut done = false;
        while !done {
            let received = watcher.receive(|frame| done |= frame.header.request_id == WATCHES);
            tokio::time::timeout(SOON, received).await.unwrap().unwrap();
        }
    });
    let beside = beside.await;
    assert_fair("watches that read the past", started.elapsed(), beside);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_peer_port_answers_faster_than_a_client_port_that_is_saturated_with_scans() {
    let node = Cluster::start(1, &FLAGS);
    fill(&patient(&node), "k", 0..20_000, b"v").await;
    let nothing = RangeRequest {
        key: b"k",
        range_end: b"l",
        min_mod_revision: i64::MAX,
        ..RangeRequest::default()
    };
    let mut busy = Vec::new();
    for _ in 0..300 {
        let mut scanner = raw(&node).await;
        (0..100).for_each(|id| scanner.queue(id, &Request::Range(nothing)));
        scanner.flush().await.unwrap();
        busy.push(scanner);
    }
    let member = &node.members[0];
    let time = |port| {
        let started = Instant::now();
        assert!(http_get(port, "/version").0.contains(" 200 "));
        started.elapsed()
    };
    let mut clients = Duration::ZERO;
    let mut members = Duration::ZERO;
    for _ in 0..4 {
        clients += time(member.client_port);
        members += time(member.peer_port);
    }
    println!("client port: {clients:?}, peer port: {members:?}");
    assert!(
        members < clients / 2,
        "{members:?}, clients wait {clients:?}"
    );
}

/// Opens a connection that requests a long range and reads nothing yet.
async fn stalled(node: &Cluster) -> (RawConnection, RangeRequest<'static>) {
    let mut stalled = raw(node).await;
    let request = RangeRequest::new(b"long/", b"long0");
    stalled.queue(1, &Request::Range(request));
    stalled.flush().await.unwrap();
    // The node fills the socket buffers and stops.
    let sent = || node.members[0].metric("etcd_network_client_grpc_sent_bytes_total");
    let mut before = -1.0;
    while sent() > before {
        before = sent();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    (stalled, request)
}

/// Reads all parts of a reply.
async fn answer_of(
    raw: &mut RawConnection,
) -> Result<Vec<RangeResponse>, varve_protocol::WireError> {
    use varve_protocol::{Flags, WireError};
    let mut parts = Vec::new();
    let mut end = None;
    while end.is_none() {
        let received = raw.receive(|frame| {
            if frame.header.flags.has(Flags::ERROR) {
                let mut reader = varve_types::Reader::new(frame.body);
                end = Some(Err(WireError::decode(&mut reader).unwrap()));
                return;
            }
            let (_, reply) = decode_reply::<RangeResponse>(frame.body).unwrap();
            parts.push(reply);
            if !frame.header.flags.has(Flags::MORE) {
                end = Some(Ok(()));
            }
        });
        tokio::time::timeout(SOON, received).await.unwrap().unwrap();
    }
    end.unwrap().map(|()| parts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_range_reply_to_a_stalled_client_stays_consistent_despite_writes_and_a_compaction() {
    // Far more than the socket buffers hold.
    const KEYS: usize = 2_000;
    let value = vec![b'x'; 20_000];
    let node = Cluster::start(1, &FLAGS);
    let client = patient(&node);
    for first in (0..KEYS).step_by(50) {
        fill(&client, "long", first..first + 50, &value).await;
    }
    let (mut slow, _) = stalled(&node).await;
    // Changes all keys, deletes some and adds others.
    for first in (0..KEYS).step_by(50) {
        fill(&client, "long", first..first + 50, b"changed").await;
    }
    let deleted = varve_types::DeleteRangeRequest::new(b"long/001500", b"long/001800");
    client.delete_range(&deleted).await.unwrap();
    put(&client, "long/001700/more", "new").await.unwrap();
    // The stalled client's reply still shows the store as it was before these changes.
    let parts = answer_of(&mut slow).await.unwrap();
    assert!(parts.len() > 10);
    let last = parts.last().unwrap();
    assert_eq!((last.count, last.more), (KEYS as i64, false));
    let kvs = parts.iter().flat_map(|part| &part.kvs);
    let names: Vec<_> = kvs.clone().map(|kv| kv.key.clone()).collect();
    let expected = (0..KEYS).map(|number| format!("long/{number:06}").into_bytes());
    assert_eq!(names, expected.collect::<Vec<_>>());
    assert!(kvs.clone().all(|kv| kv.value == value));

    // A compaction does not interrupt the reply.
    for first in (0..KEYS).step_by(50) {
        fill(&client, "long", first..first + 50, &value).await;
    }
    let (mut slow, _) = stalled(&node).await;
    let revision = put(&client, "other", "v").await.unwrap();
    let compaction = CompactionRequest {
        revision,
        physical: false,
    };
    client.compact(&compaction).await.unwrap();
    let parts = answer_of(&mut slow).await.unwrap();
    let kvs = parts.iter().flat_map(|part| &part.kvs);
    assert_eq!(kvs.filter(|kv| kv.value == value).count(), KEYS);
    // The connection still works.
    slow.queue_get(2, b"other", false);
    assert_eq!(answer_of(&mut slow).await.unwrap()[0].count, 1);
}
