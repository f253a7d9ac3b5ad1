//! The memory of a node is bounded, however many clients request large replies and never read them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::common::{Cluster, PATIENCE, http, put, wait_until};
use varve_client::{Client, ClientConfig};
use varve_protocol::{Flags, Request, WatchRequest, encode_frame};
use varve_types::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};

const KEYS: usize = 24;
const VALUE: usize = 1 << 20;
const BUDGET_MIB: usize = 64;
/// Memory in MiB outside the client memory budget: the log's caches, the replies that are being
/// built, and the free memory that the allocator keeps.
const BASE_MIB: usize = 256;

fn frame(id: u64, request: &Request<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode_frame(&mut out, request.opcode(), Flags::NONE, id, |out| {
        request.encode(out);
    });
    out
}

/// Sends `bytes` on `count` new connections.
fn send(node: &Cluster, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let connect = || TcpStream::connect(("127.0.0.1", node.members[0].client_port)).unwrap();
    let mut streams: Vec<_> = (0..count).map(|_| connect()).collect();
    for stream in &mut streams {
        // The node may have closed the connection already.
        let _ = stream.write_all(bytes);
    }
    streams
}

fn patient(node: &Cluster) -> Client {
    let config = ClientConfig {
        command_timeout: PATIENCE,
        ..ClientConfig::default()
    };
    Client::new(&node.endpoints(), config).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_stall_large_requests_or_replies_neither_exhaust_memory_nor_block_others() {
    let budget = BUDGET_MIB.to_string();
    let node = Cluster::start(1, &["--disk", "psync", "--client-memory-mib", &budget]);
    let member = &node.members[0];
    let client = patient(&node);
    let value = vec![b'v'; VALUE];
    for number in 0..KEYS {
        let key = format!("k{number:02}");
        let put = PutRequest::new(key.as_bytes(), &value);
        client.put(&put).await.unwrap();
    }
    let before = member.anonymous_bytes();

    let all = RangeRequest::new(b"k", b"l");
    let txn = |success| {
        Request::Txn(TxnRequest {
            success,
            ..TxnRequest::default()
        })
    };
    let unfinished = frame(1, &Request::Put(PutRequest::new(b"u", &value)));
    let returning = frame(
        1,
        &Request::Put(PutRequest {
            key: b"r",
            value: &value,
            prev_kv: true,
            ..PutRequest::default()
        }),
    );
    let written = PutRequest {
        key: b"w",
        ..PutRequest::default()
    };
    let sorted = RangeRequest {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Descend,
        ..all
    };
    let one = RangeRequest::key(b"k00");
    let watch = WatchRequest {
        key: b"k",
        range_end: b"l",
        start_revision: 1,
        ..WatchRequest::default()
    };
    let kinds = [
        ("announced requests", 200, unfinished[..24].to_vec()),
        ("unfinished requests", 200, unfinished[..VALUE].to_vec()),
        ("gets", 100, frame(1, &Request::Range(one)).repeat(8)),
        ("sorted ranges", 20, frame(1, &Request::Range(sorted))),
        (
            "read transactions",
            20,
            frame(1, &txn(vec![RequestOp::Range(all)])),
        ),
        (
            "write transactions",
            20,
            frame(
                1,
                &txn(vec![RequestOp::Put(written), RequestOp::Range(all)]),
            ),
        ),
        ("puts that return a value", 100, returning),
        ("watches", 20, frame(1, &Request::Watch(watch))),
    ];
    let mut greedy = Vec::new();
    for (what, count, bytes) in kinds {
        greedy.extend(send(&node, count, &bytes));
        let started = Instant::now();
        let mut most = 0;
        let mut longest = Duration::ZERO;
        while started.elapsed() < Duration::from_millis(400) {
            let asked = Instant::now();
            put(&client, "honest", what).await.unwrap();
            assert_eq!(
                client.get(b"honest").await.unwrap().unwrap().value,
                what.as_bytes()
            );
            longest = longest.max(asked.elapsed());
            most = most.max(member.anonymous_bytes().saturating_sub(before) >> 20);
        }
        println!("{what}: {most} MiB more, the slowest put and get took {longest:?}");
        assert!(most < BUDGET_MIB + BASE_MIB, "{what}: {most} MiB more");
    }
    drop(greedy);
    wait_until("the memory is returned", || {
        member.metric("varve_client_memory_bytes") == 0.0
    });
}

/// Writes values of 1 MiB under `/d/`.
async fn fill(client: &Client, count: usize) {
    let value = vec![b'v'; VALUE];
    for number in 0..count {
        let key = format!("/d/{number}");
        let put = PutRequest::new(key.as_bytes(), &value);
        client.put(&put).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_exceeds_memory_is_refused_before_anything_is_read_or_deleted() {
    // Replies may take 4 MiB.
    let flags = ["--client-memory-mib=16", "--experimental-enable-v2v3=/"];
    let node = Cluster::start(1, &flags);
    let client = patient(&node);
    let port = node.members[0].client_port;
    fill(&client, 6).await;
    let delete = |range_end| DeleteRangeRequest {
        key: b"/d/",
        range_end,
        prev_kv: true,
        ..DeleteRangeRequest::default()
    };
    let all = RangeRequest::new(b"/d/", b"/d0");
    let txn = |op| TxnRequest {
        success: vec![op],
        ..TxnRequest::default()
    };
    let refusals = [
        client.delete_range(&delete(b"/d0")).await.err(),
        client.txn(txn(RequestOp::Range(all))).await.err(),
        client
            .txn(txn(RequestOp::DeleteRange(delete(b"/d0"))))
            .await
            .err(),
    ];
    let mut texts = refusals.map(|error| error.unwrap().to_string()).to_vec();
    let range = r#"{"key":"L2Qv","range_end":"L2Qw","prev_kv":true}"#;
    let read =
        format!(r#"{{"success":[{{"request_range":{range}}}]}}"#).replace(",\"prev_kv\":true", "");
    for (path, body) in [("deleterange", range), ("txn", &read)] {
        let json = ("application/json", body);
        texts.push(http::send_as(port, "POST", &format!("/v3/kv/{path}"), json).text());
    }
    for text in texts {
        assert!(text.contains("a quarter of --client-memory-mib"), "{text}");
    }
    let sorted = RangeRequest {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Ascend,
        keys_only: true,
        ..all
    };
    let refusal = client.txn(txn(RequestOp::Range(sorted))).await.unwrap_err();
    assert!(refusal.to_string().contains("that it sorts"), "{refusal}");
    let listing = http::send(port, "GET", "/v2/keys/d?recursive=true", "").text();
    assert!(listing.contains("request is too large"), "{listing}");
    // Three values fit, and all six are still there.
    let gone = client.delete_range(&delete(b"/d/3")).await.unwrap().body;
    assert_eq!((gone.deleted, gone.prev_kvs.len()), (3, 3));
    assert_eq!(client.range(&all).await.unwrap().body.count, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_without_memory_for_its_reply_reports_that_it_was_applied() {
    let node = Cluster::start(1, &["--client-memory-mib", "32"]);
    let member = &node.members[0];
    let client = patient(&node);
    fill(&client, 6).await;
    let value = vec![b'v'; VALUE];
    let unfinished = PutRequest::new(b"u", &value);
    let unfinished = frame(1, &Request::Put(unfinished));
    let _greedy = send(&node, 12, &unfinished[..VALUE]);
    wait_until("little memory is left", || {
        member.metric("varve_client_memory_bytes") > 11.0 * VALUE as f64
    });
    let delete = DeleteRangeRequest {
        key: b"/d/",
        range_end: b"/d0",
        prev_kv: true,
        ..DeleteRangeRequest::default()
    };
    let error = client.delete_range(&delete).await.unwrap_err().to_string();
    assert!(
        error.contains("the request was carried out, but"),
        "{error}"
    );
    assert!(client.get(b"/d/0").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn large_reads_are_queued_and_delay_no_other_request() {
    const KEYS: usize = 20_000;
    let node = Cluster::start(1, &["--max-txn-ops", "1000"]);
    let member = &node.members[0];
    let client = patient(&node);
    let keys: Vec<_> = (0..KEYS).map(|number| format!("k{number:05}")).collect();
    for keys in keys.chunks(1000) {
        let puts = keys.iter().map(|key| {
            RequestOp::Put(PutRequest {
                key: key.as_bytes(),
                ..PutRequest::default()
            })
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        client.txn(txn).await.unwrap();
    }
    let nothing = RangeRequest {
        key: b"k",
        range_end: b"l",
        min_mod_revision: i64::MAX,
        ..RangeRequest::default()
    };
    let long = Request::Txn(TxnRequest {
        success: vec![RequestOp::Range(nothing); 50],
        ..TxnRequest::default()
    });
    let short = Request::Range(RangeRequest::key(b"k00000"));
    let before = member.threads();
    let both = [frame(1, &long), frame(2, &short)].concat();
    let mut greedy = send(&node, 300, &both);
    for _ in 0..50 {
        put(&client, "honest", "value").await.unwrap();
        client.get(b"honest").await.unwrap();
    }
    // A read that waits does not even delay the next request of its own connection.
    let mut header = [0; 24];
    greedy.last_mut().unwrap().read_exact(&mut header).unwrap();
    assert_eq!(header[8], 2, "the first reply is for the short read");
    let more = member.threads() - before;
    println!("{more} more threads");
    assert!(more <= 8, "{more} more threads");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_watch_events_wait_for_free_memory_at_the_client_memory_limit_and_all_arrive() {
    let events = 24;
    let value = "v".repeat(500_000);
    let node = Cluster::start(1, &["--client-memory-mib", "4"]);
    let client = patient(&node);
    for _ in 0..events {
        put(&client, "k", &value).await.unwrap();
    }
    let watch = Request::Watch(WatchRequest {
        key: b"k",
        start_revision: 1,
        ..WatchRequest::default()
    });
    let watchers = send(&node, 10, &frame(1, &watch));
    let member = &node.members[0];
    let limit = member.metric("varve_client_memory_limit_bytes");
    // Wait until the client memory budget is nearly used up. A watcher needs memory for its next
    // event in addition to the unsent rest of the previous one.
    wait_until("no further event fits", || {
        member.metric("varve_client_memory_bytes") + 2.0 * value.len() as f64 > limit
    });
    std::thread::scope(|scope| {
        for mut watcher in watchers {
            let mut bytes = vec![0; events * value.len()];
            scope.spawn(move || watcher.read_exact(&mut bytes).unwrap());
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_is_cancelled_at_an_event_that_can_never_fit_in_the_memory_limit() {
    let mut node = Cluster::start(1, &[]);
    for _ in 0..2 {
        put(&node.client(), "k", &"v".repeat(VALUE)).await.unwrap();
    }
    node.members[0].kill();
    node.members[0].extra.push("--client-memory-mib=4".into());
    node.spawn(0);
    node.wait_healthy();
    let watch = Request::Watch(WatchRequest {
        key: b"k",
        start_revision: 3,
        prev_kv: true,
        ..WatchRequest::default()
    });
    let mut watcher = send(&node, 1, &frame(1, &watch)).remove(0);
    watcher.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut seen = String::new();
    let mut bytes = [0; 4096];
    while !seen.contains("over half of --client-memory-mib") {
        let length = watcher.read(&mut bytes).unwrap();
        assert!(length > 0, "{seen}");
        seen += &String::from_utf8_lossy(&bytes[..length]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_returns_a_prev_kv_that_exceeds_the_memory_usually_reserved_for_its_reply() {
    let flags = ["--client-memory-mib=64", "--max-request-bytes=33554432"];
    let node = Cluster::start(1, &flags);
    let client = patient(&node);
    let value = vec![b'v'; 6 << 20];
    for (value, before) in [(&b"v"[..], None), (&value, Some(1)), (b"", Some(6 << 20))] {
        let request = PutRequest {
            key: b"k",
            value,
            prev_kv: true,
            ..PutRequest::default()
        };
        let previous = client.put(&request).await.unwrap().body.prev_kv;
        assert_eq!(previous.map(|kv| kv.value.len()), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_clients_are_disconnected_when_memory_is_scarce() {
    let node = Cluster::start(1, &["--client-memory-mib", "2"]);
    let member = &node.members[0];
    let used = || member.metric("varve_client_memory_bytes");
    let half = member.metric("varve_client_memory_limit_bytes") / 2.0;
    let watch = Request::Watch(WatchRequest {
        key: b"k",
        ..WatchRequest::default()
    });
    let mut idle = send(&node, 1, &frame(1, &watch));
    let value = vec![b'v'; 500_000];
    let put = frame(1, &Request::Put(PutRequest::new(b"k", &value)));
    let unfinished = send(&node, 4, &put[..200_000]);
    wait_until("memory is scarce", || used() > half);
    wait_until("half is free", || used() <= half);
    member.wait_for_metric("varve_connections_stalled_total", 1.0..);
    drop(unfinished);
    // An idle watch holds no client memory, so its connection stays open.
    send(&node, 1, &put);
    let mut events = vec![0; value.len()];
    idle[0].read_exact(&mut events).unwrap();
}

#[test]
fn a_node_locks_its_store_in_memory_only_if_it_is_asked_to() {
    for (flags, is_asked) in [(&[][..], false), (&["--experimental-memory-mlock"], true)] {
        let node = Cluster::start(1, flags);
        let member = &node.members[0];
        member.wait_for_log("ready to serve");
        // `VmLck` shows only the store's lock, because io_uring's memory is counted elsewhere.
        let is_locked = member.process_status("VmLck:") > 0;
        let is_refused = member.log().contains("continuing without the lock");
        assert_eq!(is_locked || is_refused, is_asked);
    }
}

#[test]
#[ignore = "needs a mount namespace"]
fn the_limits_of_watches_and_connections_shrink_with_the_memory_unless_they_are_given() {
    let given = ["--max-watches=9000", "--max-connections=270"];
    for (flags, watches, connections) in [(&[][..], 8192, 256), (&given, 9000, 270)] {
        let mut node = Cluster::prepare(1, flags);
        if !node.spawn_with_memory(0, 64) {
            return varve_testing::skip::unsupported("a mount namespace is not permitted");
        }
        node.wait_healthy();
        let member = &node.members[0];
        // Each of these watches counts as a thousand.
        let key = vec![b'k'; 999 << 10];
        let watch = Request::Watch(WatchRequest {
            key: &key,
            ..WatchRequest::default()
        });
        let mut stream = send(&node, 1, &[]).remove(0);
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut reply = [0; 1024];
        let mut length = 0;
        for id in 0..=watches / 1000 {
            stream.write_all(&frame(id + 1, &watch)).unwrap();
            length = stream.read(&mut reply).unwrap();
        }
        let last = String::from_utf8_lossy(&reply[..length]);
        assert!(last.contains(&format!("max-watches={watches}")), "{last}");

        let _unfinished = send(&node, 280, b"GET /version HTTP/1.1\r\nX: y");
        member.wait_for_log(&format!("{connections} connections of clients"));
        assert!(member.get("/health").0.contains(" 200 "));
    }
}
