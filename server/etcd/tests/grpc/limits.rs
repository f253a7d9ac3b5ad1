//! Requests that are malformed or too large.

use std::io::Write;

use flate2::write::GzEncoder;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use prost::Message;

use varve_etcd_api::PutRequest;

use crate::client::{everything, framed, node};
use crate::watch::create;

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_or_oversized_grpc_message_fails_its_call_but_not_the_connection() {
    let (_cluster, grpc) = node(&[]).await;
    let cases: [(&[u8], _, _); 8] = [
        (b"", 13, "exactly one message"),
        (&[0; 10], 13, "exactly one message"),
        (b"\0\0", 13, "incomplete"),
        (b"\0\0\0\0\x09abc", 13, "incomplete"),
        (b"\x01\0\0\0\0", 13, "compressed"),
        (
            b"\0\xff\xff\xff\xff",
            8,
            "larger than max (4294967295 vs. 2097152)",
        ),
        (&framed(b"\x0a\x09"), 13, "TxnRequest.compare"),
        (
            &framed(&b"\x0a\0".repeat(500_000)),
            13,
            "more than 50000 elements",
        ),
    ];
    for (bytes, code, text) in cases {
        let mut call = grpc.open("KV/Txn");
        call.send_bytes(bytes, true);
        let status = call.status().await;
        assert!(
            status.0 == code && status.1.contains(text),
            "{text}: {status:?}"
        );
    }
    let too_large = (3, "etcdserver: request is too large".to_owned());
    assert_eq!(grpc.put("a", &"v".repeat(1_700_000)).await, Err(too_large));
    assert_eq!(grpc.put("a", &"v".repeat(1_400_000)).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn splitting_a_request_into_data_frames_does_not_change_its_outcome() {
    let (cluster, grpc) = node(&[]).await;
    let byte = prop_oneof![any::<u8>(), 0..3_u8, Just(0x0a), Just(0x12)];
    let inputs = (prop::collection::vec(byte, 0..8), 1..7_usize, any::<bool>());
    let mut random = TestRunner::deterministic();
    for _ in 0..500 {
        let (bytes, step, has_prefix) = inputs.new_tree(&mut random).unwrap().current();
        let bytes = if has_prefix { framed(&bytes) } else { bytes };
        let mut whole = grpc.open("KV/Range");
        let mut divided = grpc.open("KV/Range");
        whole.send_bytes(&bytes, true);
        bytes
            .chunks(step)
            .for_each(|part| divided.send_bytes(part, false));
        divided.send_bytes(b"", true);
        assert_eq!(whole.next::<()>().await, divided.next().await, "{bytes:?}");
    }
    assert!(!cluster.members[0].log().contains("panicked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_replies_stay_within_the_client_memory_limit() {
    let (_cluster, grpc) = node(&["--client-memory-mib=64"]).await;
    for key in 0..50 {
        grpc.put(&key.to_string(), &"v".repeat(100_000))
            .await
            .unwrap();
    }
    let mut unread = Vec::new();
    let refusal = loop {
        let head = grpc.start("KV/Range", everything()).head.await.unwrap();
        if let Some(text) = head.headers().get("grpc-message") {
            break text.clone();
        }
        unread.push(head);
        assert!(unread.len() <= 7, "half of the memory is for connections");
    };
    assert_eq!(refusal, "etcdserver: too many requests");
    assert!(unread.len() >= 4);
    drop(unread);
    grpc.put("a", "1").await.unwrap();
    assert_eq!(grpc.all().await.unwrap().count, 51);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_limit_applies_to_the_uncompressed_message() {
    let (_cluster, grpc) = node(&[]).await;
    let put = async |encoding, length, cut| {
        let put = PutRequest {
            key: "a".into(),
            value: vec![0; length].into(),
            ..PutRequest::default()
        };
        let mut packed = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(&put.encode_to_vec()).unwrap();
        let packed = packed.finish().unwrap();
        let mut bytes = framed(&packed[..packed.len() - cut]);
        bytes[0] = 1;
        let mut call = grpc.with("grpc-encoding", encoding).open("KV/Put");
        call.send_bytes(&bytes, true);
        call.next::<()>().await.map_err(|status| status.0)
    };
    assert_eq!(put("gzip", 1_000_000, 0).await, Ok(()));
    assert_eq!(grpc.all().await.unwrap().kvs[0].value.len(), 1_000_000);
    assert_eq!(put("gzip", 1_700_000, 0).await, Err(3));
    assert_eq!(put("gzip", 50_000_000, 0).await, Err(8));
    assert_eq!(put("gzip", 1000, 3).await, Err(13));
    assert_eq!(put("snappy", 1000, 0).await, Err(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_memory_and_max_concurrent_streams_limit_the_calls_of_a_connection() {
    let (cluster, grpc) = node(&["--client-memory-mib=512"]).await;
    let mut calls = Vec::new();
    for _ in 0..10_500 {
        calls.push(grpc.open("Watch/Watch"));
        calls.last_mut().unwrap().send(create("a", |_| ()));
    }
    calls.last_mut().unwrap().next::<()>().await.unwrap();
    grpc.put("b", "1").await.unwrap();

    let limited = cluster.start_another(1, &["--max-concurrent-streams=7"]);
    let grpc = crate::client::Grpc::to(&limited.members[0]).await;
    grpc.put("b", "1").await.unwrap();
    assert_eq!(grpc.send.current_max_send_streams(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_long_puts_that_exceeds_the_memory_waits_in_its_client() {
    let (_cluster, grpc) = node(&["--client-memory-mib=32", "--election-timeout=10000"]).await;
    let value = "v".repeat(1_000_000);
    let puts = futures_util::future::join_all((0..20).map(|_| grpc.put("long", &value)));
    let (long, short) = tokio::join!(puts, grpc.put("short", "1"));
    assert_eq!(long.into_iter().find_map(Result::err), None);
    short.unwrap();
}
