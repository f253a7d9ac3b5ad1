//! Calls to one node.

use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use varve::telemetry::metrics::Method;
use varve_client::tls::{ClientTls, Connector};
use varve_etcd_api::*;

use crate::client::{Grpc, everything, framed, node};
use crate::common::certificates::{Authority, flags, https_get};
use crate::common::{Cluster, get, wait_until};
use crate::users::enable_auth;

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_grpc_http_and_the_binary_protocol() {
    let (cluster, grpc) = node(&[]).await;
    let member = &cluster.members[0];
    assert_eq!(grpc.put("a", "1").await, Ok(2));
    assert_eq!(get(&member.client(), "a").await.unwrap(), "1");
    let refusal = (3, "etcdserver: key is not provided".to_owned());
    assert_eq!(grpc.put("", "1").await, Err(refusal));
    let page = member.get("/metrics").1;
    let counts = |line: &str| line.contains("\"Put\"") && line.contains("\"InvalidArgument\"");
    assert!(
        page.lines()
            .any(|line| counts(line) && line.ends_with(" 1"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_debug_log_omits_http2_frames() {
    let (mut cluster, grpc) = node(&["--log-level=debug"]).await;
    assert_eq!(grpc.put("a", "1").await, Ok(2));
    drop(grpc);
    assert!(cluster.members[0].signal("TERM").success());
    let log = cluster.members[0].log();
    assert!(log.contains("DEBUG") && !log.contains("h2::"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_calls_that_arrive_together_are_batched_into_shared_proposals_and_read_batches() {
    let cluster = Cluster::start(2, &[]);
    let member = &cluster.members[0];
    let grpc = Grpc::to(&cluster.members[0]).await;
    let put = |number: usize| PutRequest {
        key: number.to_string().into(),
        value: number.to_string().into(),
        // Only put number 7 fails, because it names a lease that does not exist.
        lease: i64::from(number == 7),
        prev_kv: number.is_multiple_of(50),
        ..PutRequest::default()
    };
    let puts: Vec<_> = (0..500).map(|it| grpc.start("KV/Put", put(it))).collect();
    let mut revisions = Vec::new();
    for (number, mut call) in puts.into_iter().enumerate() {
        let reply = call.next::<PutResponse>().await;
        assert_eq!(reply.is_err(), number == 7, "{reply:?}");
        revisions.extend(reply.map(|it| (put(number).key, it.header.unwrap().revision)));
    }
    let get = |key: &bytes::Bytes| RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    };
    let gets = revisions
        .iter()
        .map(|(key, _)| grpc.start("KV/Range", get(key)));
    for (mut call, (key, revision)) in gets.collect::<Vec<_>>().into_iter().zip(&revisions) {
        let kv = call.next::<RangeResponse>().await.unwrap().kvs.remove(0);
        assert_eq!((&kv.value, kv.mod_revision), (key, *revision));
    }
    // A `RangeStream` call is not batched, and must work alongside the batched calls.
    let piece = grpc
        .start("KV/RangeStream", everything())
        .next::<()>()
        .await;
    assert_eq!(piece, Ok(()));
    for name in ["varve_proposals_total", "varve_read_batches_total"] {
        assert!((1.0..250.0).contains(&member.metric(name)), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_that_expires_in_a_partly_sent_reply_resets_the_stream() {
    let (_cluster, grpc) = node(&[]).await;
    grpc.put("a", &"v".repeat(1 << 20)).await.unwrap();
    // This client grants no flow-control credit for the rest of the reply.
    let call = grpc
        .with("grpc-timeout", "2S")
        .start("KV/Range", everything());
    assert_eq!(call.reset().await, Some(h2::Reason::CANCEL));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_reads_at_a_negative_revision_fails_as_compacted() {
    let (_cluster, grpc) = node(&[]).await;
    grpc.put("a", "1").await.unwrap();
    let reads_at = async |revision, is_taken: bool, writes: bool| {
        let mut ops = vec![RequestOp::default(); 1 + usize::from(writes)];
        **ops[0].request_range.insert(Box::default()) = RangeRequest {
            revision,
            ..everything()
        };
        if let Some(op) = ops.get_mut(1) {
            op.request_put.insert(Box::default()).key = "b".into();
        }
        let mut txn = TxnRequest::default();
        *(if is_taken {
            &mut txn.success
        } else {
            &mut txn.failure
        }) = ops;
        grpc.call::<()>("KV/Txn", txn).await.map_err(|it| it.0)
    };
    for writes in [false, true] {
        assert_eq!(reads_at(-1, true, writes).await, Ok(()));
        assert_eq!(reads_at(-2, true, writes).await, Err(11));
    }
    let compaction = CompactionRequest {
        revision: 2,
        physical: false,
    };
    grpc.call::<()>("KV/Compact", compaction).await.unwrap();
    for writes in [false, true] {
        assert_eq!(reads_at(-1, true, writes).await, Err(11));
        assert_eq!(reads_at(-1, false, writes).await, Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successful_keep_alive_reports_a_revision_from_before_the_lease_was_revoked() {
    let cluster = Cluster::start(3, &[]);
    for (id, member) in (1..40).zip(cluster.members.iter().cycle()) {
        let grpc = Grpc::to(member).await;
        let lease = LeaseIdRequest { id };
        let grant = LeaseGrantRequest { ttl: 600, id };
        grpc.call::<()>("Lease/LeaseGrant", grant).await.unwrap();
        let put = PutRequest {
            key: "k".into(),
            lease: id,
            ..PutRequest::default()
        };
        let put: PutResponse = grpc.call("KV/Put", put).await.unwrap();
        let mut renewals = grpc.open("Lease/LeaseKeepAlive");
        (0..40).for_each(|_| renewals.send(lease.clone()));
        let _revocation = grpc.start("Lease/LeaseRevoke", lease.clone());
        while let Ok(LeaseKeepAliveResponse {
            header, ttl: 1.., ..
        }) = renewals.next().await
        {
            assert_eq!(
                header.unwrap().revision,
                put.header.as_ref().unwrap().revision
            );
            renewals.send(lease.clone());
        }
    }
}

#[test]
fn help_version_and_log_identify_the_program_as_varve_etcd() {
    let cluster = Cluster::start(1, &[]);
    let texts = ["--help", "--version"].map(|flag| {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_varve-etcd"));
        String::from_utf8(program.arg(flag).output().unwrap().stdout).unwrap()
    });
    for text in texts.into_iter().chain([cluster.members[0].log()]) {
        assert!(text.contains("This is varve-etcd, "), "{text}");
        assert!(text.contains("varve is the same node without it"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_unknown_grpc_methods_return_the_status_unimplemented() {
    let (_cluster, grpc) = node(&[]).await;
    let grpc = grpc.with("grpc-timeout", "500m");
    for method in Method::ALL {
        let (service, name, _) = method.labels();
        let first = grpc
            .start(&format!("{service}/{name}"), ())
            .next::<()>()
            .await;
        assert!(!matches!(first, Err((12 | 13, _))), "{name}: {first:?}");
    }
    assert_eq!(grpc.start("KV/Other", ()).status().await.0, 12);
    let patient = grpc.with("grpc-timeout", "1M");
    let health = patient.call("grpc.health.v1.Health/Check", ()).await;
    assert_eq!(health, Ok(HealthResponse { status: 1 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_range_arrives_as_one_message_or_as_a_stream_of_chunks() {
    let (_cluster, grpc) = node(&[]).await;
    let value = "v".repeat(100_000);
    for key in 10..60 {
        grpc.put(&key.to_string(), &value).await.unwrap();
    }
    let range = RangeRequest {
        limit: 49,
        ..everything()
    };
    let whole: RangeResponse = grpc.call("KV/Range", range.clone()).await.unwrap();
    assert_eq!((whole.kvs.len(), whole.count, whole.more), (49, 50, true));
    assert!(whole.kvs.iter().all(|kv| kv.value == value));

    let mut call = grpc.start("KV/RangeStream", range);
    let mut merged = RangeResponse::default();
    while merged.header.is_none() {
        let piece: RangeStreamResponse = call.next().await.unwrap();
        assert!(piece.range_response.len() < 1 << 20);
        merged.merge(piece.range_response).unwrap();
    }
    assert!(merged == whole);
    assert_eq!(call.status().await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn range_stream_messages_follow_etcds_layout_at_any_chunk_boundary() {
    let (_cluster, grpc) = node(&[]).await;
    let mut seed = 63_u64;
    let mut below = |bound| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % bound
    };
    for key in 10..30 {
        let length = [0, 100_000, 131_000, 300_000][below(4) as usize];
        grpc.put(&key.to_string(), &"v".repeat(length))
            .await
            .unwrap();
    }
    for limit in 0..22 {
        let range = RangeRequest {
            limit,
            key: (10 + below(4) * below(9)).to_string().into(),
            count_only: limit == 21,
            ..everything()
        };
        let whole: RangeResponse = grpc.call("KV/Range", range.clone()).await.unwrap();
        let mut call = grpc.start("KV/RangeStream", range);
        let mut keys = Vec::new();
        let last = loop {
            let message: RangeStreamResponse = call.next().await.unwrap();
            let piece = RangeResponse::decode(message.range_response).unwrap();
            assert!(
                !piece.kvs.is_empty() || whole.kvs.is_empty(),
                "limit {limit}"
            );
            keys.extend(piece.kvs.iter().cloned());
            if piece.header.is_some() {
                break piece;
            }
            assert_eq!((piece.more, piece.count), (false, 0));
        };
        assert!(
            RangeResponse { kvs: keys, ..last } == whole,
            "limit {limit}"
        );
        assert_eq!(call.status().await.0, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alives_are_answered_in_order_even_for_unknown_leases() {
    let (_cluster, grpc) = node(&[]).await;
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    grpc.call::<()>("Lease/LeaseGrant", grant).await.unwrap();
    let mut call = grpc.open("Lease/LeaseKeepAlive");
    (1..10_000).for_each(|id| call.send(LeaseIdRequest { id }));
    call.send_bytes(b"", true);
    for id in 1..10_000 {
        let renewed: LeaseKeepAliveResponse = call.next().await.unwrap();
        assert_eq!(
            (renewed.id, renewed.ttl),
            (id, if id == 7 { 600 } else { 0 })
        );
    }
    assert_eq!(call.status().await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_waiter_leaves_the_queue_when_its_grpc_call_is_cancelled_or_times_out() {
    const LOCK: &str = "v3lockpb.Lock/Lock";
    let (cluster, grpc) = node(&[]).await;
    let keys = || cluster.members[0].metric("etcd_debugging_mvcc_keys_total");
    let lock = LockRequest {
        name: "l".into(),
        lease: 0,
    };
    grpc.call::<()>(LOCK, lock.clone()).await.unwrap();
    let waiting = grpc.start(LOCK, lock.clone());
    wait_until("the second caller waits", || keys() == 2.0);
    drop(waiting);
    wait_until("it has left", || keys() == 1.0);
    let mut hasty = grpc.with("grpc-timeout", "300m").start(LOCK, lock.clone());
    assert_eq!(hasty.status().await.0, 4);
    wait_until("the third caller has left", || keys() == 1.0);

    // A retried lock request finds the key of its lease already in the queue.
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    grpc.call::<()>("Lease/LeaseGrant", grant).await.unwrap();
    let repeated = LockRequest { lease: 7, ..lock };
    let revision = || cluster.members[0].metric("etcd_debugging_mvcc_current_revision");
    let before = grpc.put("l/7", "").await.unwrap();
    let waiting = grpc.start(LOCK, repeated);
    wait_until("the repeated call waits", || revision() > before as f64);
    drop(waiting);
    wait_until("the repeated call has left", || keys() == 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_negotiates_http1_or_http2_and_the_client_certificate_identifies_the_user() {
    let mut cluster = Cluster::prepare(1, &["--bcrypt-cost=4"]);
    let files = Authority::new(cluster.path(), "ca").certify("root", &["127.0.0.1"]);
    let address = cluster.members[0].endpoint();
    cluster.flags.extend(flags("", &files));
    let urls = ["listen", "advertise"].map(|it| format!("--{it}-client-urls=https://{address}"));
    cluster.flags.extend(urls);
    cluster.spawn(0);
    wait_until("it serves", || {
        cluster.members[0].log().contains("ready to serve")
    });
    let offering = |protocols: &[&str]| {
        let protocols = protocols.iter().map(|name| (*name).into()).collect();
        let files = files.clone();
        Connector::new(ClientTls {
            files,
            protocols,
            ..ClientTls::default()
        })
        .unwrap()
    };
    let page = https_get(&offering(&["http/1.1"]), &address, "/version").await;
    assert!(page.unwrap().contains("etcdserver"));
    for protocols in [&["http/1.1", "h2"][..], &[]] {
        let socket = TcpStream::connect(&address).await.unwrap();
        let stream = offering(protocols).connect("127.0.0.1", socket).await;
        let grpc = Grpc::over(stream.unwrap()).await;
        if !protocols.is_empty() {
            enable_auth(&grpc).await;
        }
        grpc.put("a", "1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_succeeds_when_sent_byte_by_byte_with_an_invalid_authority_header() {
    let (cluster, grpc) = node(&[]).await;
    let frame = |kind, flags, stream, body: &[u8]| {
        [
            &[0, 0, body.len() as u8, kind, flags, 0, 0, 0, stream],
            body,
        ]
        .concat()
    };
    let fields =
        b"\x83\x86\x41\x10#initially=[a:1]\x44\x14/etcdserverpb.KV/Put\x5f\x10application/grpc";
    let bytes = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, b""),
        frame(1, 4, 1, fields),
        frame(0, 1, 1, &framed(b"\x0a\x01a")),
        // The same fields, from the HPACK table.
        frame(1, 4, 3, b"\x83\x86\xc0\xbf\xbe"),
        frame(0, 1, 3, &framed(b"\x0a\x01b")),
    ];
    let mut socket = TcpStream::connect(cluster.members[0].endpoint())
        .await
        .unwrap();
    socket.set_nodelay(true).unwrap();
    for byte in bytes.concat() {
        socket.write_u8(byte).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    while grpc.all().await.unwrap().count < 2 {
        let mut answers = [0; 1000];
        let read = tokio::time::timeout(crate::common::PATIENCE, socket.read(&mut answers));
        assert!(read.await.unwrap().unwrap() > 0);
    }
}
