//! Members that start, join, stop, or lose their leader.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use varve_etcd_api::{
    HealthResponse, MemberAddRequest, PutRequest, RangeRequest, RangeResponse, StatusResponse,
    WatchResponse,
};

use crate::client::{Grpc, everything, post};
use crate::common::{Cluster, Member, PATIENCE, wait_until};
use crate::pages::fetch;
use crate::watch::create;

/// The types of frames of HTTP/2.
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

/// Connects as a gRPC client that waits for the member's SETTINGS frame.
async fn greet(member: &Member) -> TcpStream {
    let mut socket = TcpStream::connect(member.endpoint()).await.unwrap();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    socket.write_all(preface).await.unwrap();
    socket
}

/// Returns the type of the next frame.
async fn next_frame(socket: &mut TcpStream) -> u8 {
    read_frame(socket).await.0[3]
}

async fn read_frame(socket: &mut TcpStream) -> ([u8; 9], Vec<u8>) {
    let mut head = [0; 9];
    let read = timeout(PATIENCE, socket.read_exact(&mut head));
    read.await.expect("no frame").unwrap();
    let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
    socket.read_exact(&mut body).await.unwrap();
    (head, body)
}

fn wait_until_alive(member: &Member) {
    let is_alive = || member.get("/health?serializable=true").0.contains(" 200 ");
    wait_until("the member runs", is_alive);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_compaction_a_leaderless_member_sends_progress_before_it_closes_idle_watches() {
    // With this short election timeout, three timeouts usually pass before the member counts as
    // isolated.
    let mut cluster = Cluster::start(2, &["--election-timeout=250", "--heartbeat-interval=25"]);
    let grpc = Grpc::to(&cluster.members[0]).await;
    let needy = grpc.with("hasleader", "true");
    let mut calls = [grpc.open("Watch/Watch"), needy.open("Watch/Watch")];
    for call in &mut calls {
        call.send(create("a", |_| ()));
        call.next::<()>().await.unwrap();
    }
    let mut busy = grpc.open("Watch/Watch");
    busy.send(create("busy", |_| ()));
    busy.next::<()>().await.unwrap();
    grpc.put("busy", "1").await.unwrap();
    busy.next::<()>().await.unwrap();
    let revision = grpc.put("other", "1").await.unwrap();
    let compaction = varve_types::CompactionRequest {
        revision,
        physical: false,
    };
    let client = cluster.members[0].client();
    client.compact(&compaction).await.unwrap();
    cluster.members[1].kill();
    // This watch needs no progress notification, because it can resume after its last event.
    assert!(busy.next::<WatchResponse>().await.is_err());
    for call in &mut calls {
        let progress: WatchResponse = call.next().await.unwrap();
        assert_eq!(progress.header.unwrap().revision, revision);
        assert!(progress.events.is_empty() && !progress.canceled);
        assert_eq!(call.status().await.0, 14);
    }
    let needy = Grpc::to(&cluster.members[0])
        .await
        .with("hasleader", "true");
    let no_leader = (14, "etcdserver: no leader".to_owned());
    assert_eq!(needy.put("a", "1").await, Err(no_leader));
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_and_timed_out_writes_are_not_resent_to_the_next_leader() {
    let mut cluster = Cluster::start(3, &["--election-timeout=3000"]);
    let leader = cluster.leader().await;
    let grpc = Grpc::to(&cluster.members[(leader + 1) % 3]).await;
    grpc.put("first", "1").await.unwrap();
    let put = |key: &'static str| PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    cluster.members[leader].pause();
    let canceled = grpc.start("KV/Put", put("canceled"));
    let hasty = grpc.with("grpc-timeout", "200m");
    let mut late = hasty.start("KV/Put", put("late"));
    let mut patient = grpc.start("KV/Put", put("patient"));
    assert_eq!(late.status().await.0, 4);
    drop(canceled);
    // After this round trip, the member has seen the cancellation.
    grpc.call::<()>("Maintenance/Status", ()).await.unwrap();
    cluster.members[leader].kill();
    patient.next::<()>().await.unwrap();
    let keys: Vec<_> = grpc
        .all()
        .await
        .unwrap()
        .kvs
        .into_iter()
        .map(|it| it.key)
        .collect();
    assert_eq!(keys, ["first", "patient"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_one_endpoint_stays_connected_and_gets_the_no_leader_error() {
    let mut cluster = Cluster::start(2, &[]);
    Grpc::to(&cluster.members[0])
        .await
        .put("a", "1")
        .await
        .unwrap();
    cluster.members[1].kill();
    let member = &cluster.members[0];
    member.wait_for_metric("varve_raft_isolated", 1.0..);
    // As gRPC does, the client retries a call that GOAWAY rejected, with the original deadline.
    let deadline = Instant::now() + PATIENCE;
    let ask = async |method| loop {
        let grpc = Grpc::to(member).await;
        let left = (deadline - Instant::now()).as_micros();
        assert!(left > 0, "the client is sent away each time");
        let timed = grpc.with("grpc-timeout", &format!("{left}u"));
        // Each of the methods accepts a message with only a key.
        let request = PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        };
        let mut call = timed.start(method, request);
        if let Ok(head) = (&mut call.head).await {
            break (head.headers()["grpc-message"].clone(), grpc);
        }
    };
    let ((read, grpc), (write, _)) = tokio::join!(ask("KV/Range"), ask("KV/Put"));
    assert_eq!(read, "etcdserver: no leader");
    assert_eq!(write, "etcdserver: request timed out");
    let stale = RangeRequest {
        serializable: true,
        ..everything()
    };
    let found: RangeResponse = grpc.call("KV/Range", stale).await.unwrap();
    assert_eq!(found.kvs.len(), 1);
    let health = grpc.call::<HealthResponse>("grpc.health.v1.Health/Check", ());
    assert_eq!(health.await.unwrap().status, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_waits_at_an_isolated_member_is_refused_in_time_for_a_retry() {
    let cluster = Cluster::start(2, &[]);
    let grpc = Grpc::to(&cluster.members[0]).await;
    grpc.put("a", "1").await.unwrap();
    cluster.members[1].pause();
    let timed = grpc.with("grpc-timeout", "5S");
    let read = timed.call::<RangeResponse>("KV/Range", everything()).await;
    assert_eq!(read, Err((14, "etcdserver: no leader".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_at_a_follower_wait_for_the_leader_however_long_it_pauses() {
    let cluster = Cluster::start(3, &["--election-timeout=10000", "--workers=32"]);
    let leader = cluster.leader().await;
    let follower = &cluster.members[(leader + 1) % 3];
    let grpc = Grpc::to(follower).await;
    let long = "v".repeat(100_000);
    grpc.put("short", "1").await.unwrap();
    grpc.put("long", &long).await.unwrap();
    let get = |key: &'static str, serializable| RangeRequest {
        key: key.into(),
        serializable,
        ..RangeRequest::default()
    };
    for pause in [20, 400].map(Duration::from_millis) {
        cluster.members[leader].pause();
        let mut calls =
            ["short", "long", "none"].map(|key| grpc.start("KV/Range", get(key, false)));
        let hasty = grpc.with("grpc-timeout", "10m");
        let late = hasty.call::<()>("KV/Range", get("short", false)).await;
        assert_eq!(late.unwrap_err().0, 4);
        let stale: RangeResponse = grpc.call("KV/Range", get("short", true)).await.unwrap();
        assert_eq!(stale.count, 1);
        assert!(timeout(pause, &mut calls[0].head).await.is_err());
        cluster.members[leader].send_signal("CONT");
        for (call, value) in calls.iter_mut().zip([Some("1"), Some(&long), None]) {
            let found: RangeResponse = call.next().await.unwrap();
            let found = found.kvs.first().map(|kv| &kv.value[..]);
            assert_eq!(found, value.map(str::as_bytes));
        }
    }
    cluster.members[leader].pause();
    let before = follower.metric("varve_read_batches_total");
    let mut call = grpc.start("KV/Range", get("short", false));
    sleep(Duration::from_millis(400)).await;
    cluster.members[leader].send_signal("CONT");
    call.next::<()>().await.unwrap();
    let confirmations = follower.metric("varve_read_batches_total") - before;
    assert_eq!(confirmations, 1.0, "a long wait does not begin anew");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_or_timed_out_write_does_not_fail_the_writes_batched_with_it() {
    let cluster = Cluster::start(2, &["--election-timeout=3000"]);
    let grpc = Grpc::to(&cluster.members[0]).await;
    grpc.put("first", "1").await.unwrap();
    let put = |key: &'static str| PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    cluster.members[1].pause();
    let canceled = grpc.start("KV/Put", put("canceled"));
    let mut late = grpc
        .with("grpc-timeout", "50m")
        .start("KV/Put", put("late"));
    let mut patient = grpc.start("KV/Put", put("patient"));
    let status = late.status().await;
    drop(canceled);
    cluster.members[1].send_signal("CONT");
    assert_eq!(status, (4, "context deadline exceeded".to_owned()));
    patient.next::<()>().await.unwrap();
    assert_eq!(patient.status().await, (0, String::new()));
}

/// Sends a call with a message of three bytes on a connection from [`greet`].
async fn send_call(socket: &mut TcpStream, stream: u8, method: &str, message: &[u8; 3]) {
    let path = format!("/etcdserverpb.{method}");
    let fields = [
        &b"\x83\x86\x41\x01a\x44"[..],
        &[path.len() as u8],
        path.as_bytes(),
        b"\x5f\x10application/grpc",
    ];
    let fields = fields.concat();
    let head = [0, 0, fields.len() as u8, 1, 4, 0, 0, 0, stream];
    let data = [0, 0, 8, 0, 1, 0, 0, 0, stream, 0, 0, 0, 0, 3];
    let frames = [&head[..], &fields, &data, message].concat();
    socket.write_all(&frames).await.unwrap();
}

/// Returns the last-stream-id of the next GOAWAY frame. Fails if a later stream gets a reply first.
async fn last_stream(socket: &mut TcpStream) -> u8 {
    let mut answered = 0;
    loop {
        let (head, body) = read_frame(socket).await;
        if head[3] == GOAWAY {
            assert!(answered <= body[3], "stream {answered} got a frame");
            return body[3];
        }
        answered = answered.max(head[8]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_member_sends_goaway_so_that_clients_retry_their_calls_at_another_member() {
    const KEY: &[u8; 3] = b"\x0a\x01b";
    let cluster = Cluster::start(2, &[]);
    let mut idle = greet(&cluster.members[0]).await;
    let grpc = Grpc::to(&cluster.members[0]).await;
    grpc.put("a", "1").await.unwrap();
    let mut watch = grpc.open("Watch/Watch");
    watch.send(create("a", |_| ()));
    watch.next::<()>().await.unwrap();
    cluster.members[1].pause();
    let member = &cluster.members[0];
    assert_eq!(last_stream(&mut idle).await, 0);
    // Clients resume their watches after this error.
    assert_eq!(
        watch.status().await,
        (14, "etcdserver: leader changed".to_owned())
    );

    for method in ["KV/Put", "KV/Range"] {
        let mut socket = greet(member).await;
        // Send the calls well after the SETTINGS frame. The member then assumes that they did not
        // wait for that frame, and that the client can reach other members.
        assert_eq!(next_frame(&mut socket).await, SETTINGS);
        sleep(Duration::from_millis(100)).await;
        send_call(&mut socket, 1, "Maintenance/Status", KEY).await;
        send_call(&mut socket, 3, method, KEY).await;
        // While the isolation is young, a first GOAWAY only steers later calls away.
        let last = match last_stream(&mut socket).await {
            u8::MAX => last_stream(&mut socket).await,
            last => last,
        };
        assert_eq!(last, 1, "{method}");
    }
    // A client without other members is still served for calls that need no leader.
    assert_eq!(next_frame(&mut greet(member).await).await, SETTINGS);
    let grpc = Grpc::to(member).await;
    let stale = RangeRequest {
        serializable: true,
        ..everything()
    };
    let found: RangeResponse = grpc.call("KV/Range", stale).await.unwrap();
    assert_eq!(found.kvs.len(), 1);
    let no_leader = (14, "etcdserver: no leader".to_owned());
    let refusal = grpc.with("hasleader", "true").put("b", "1").await;
    assert_eq!(refusal, Err(no_leader.clone()));
    // A watch that requires a leader gets the error only after four election timeouts.
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "the watch never gets that error");
        let needy = Grpc::to(member).await.with("hasleader", "true");
        let status = needy.open("Watch/Watch").status().await;
        if status == no_leader {
            break;
        }
        assert_eq!(status.1, "etcdserver: leader changed");
        sleep(Duration::from_millis(100)).await;
    }

    cluster.members[1].send_signal("CONT");
    cluster.wait_healthy();
    let grpc = Grpc::to(&cluster.members[0]).await;
    assert_eq!(grpc.put("b", "1").await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_delays_its_settings_frame_and_its_watches_until_it_is_ready() {
    let mut cluster = Cluster::start(2, &[]);
    Grpc::to(&cluster.members[0])
        .await
        .put("a", "1")
        .await
        .unwrap();
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.spawn(0);
    let member = &cluster.members[0];
    wait_until_alive(member);
    let mut patient = greet(member).await;
    let hasty = Grpc::to(member).await;
    let mut watch = hasty.open("Watch/Watch");
    watch.send(create("a", |watch| watch.start_revision = 1));
    let probe = fetch(&hasty, "GET http://localhost/health", "").await;
    assert_eq!(probe.status(), 503);
    // The put is sent after the watch, so its refusal leaves the member time to refuse the watch
    // too. The watch must stay open instead.
    let refusal = hasty.put("a", "2").await;
    assert_eq!(refusal, Err((14, "etcdserver: no leader".to_owned())));
    let early = timeout(Duration::from_millis(100), next_frame(&mut patient));
    assert!(early.await.is_err());
    cluster.spawn(1);
    assert_eq!(
        timeout(PATIENCE, next_frame(&mut patient)).await,
        Ok(SETTINGS)
    );
    assert!(!watch.next::<WatchResponse>().await.unwrap().canceled);
    assert_eq!(watch.next::<WatchResponse>().await.unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_sends_goaway_and_answers_open_calls() {
    let mut cluster = Cluster::start(1, &[]);
    let mut idle = greet(&cluster.members[0]).await;
    let grpc = Grpc::to(&cluster.members[0]).await;
    let mut watch = grpc.open("Watch/Watch");
    watch.send(create("a", |_| ()));
    watch.next::<()>().await.unwrap();
    let stop = std::thread::spawn(move || cluster.members[0].signal("TERM"));
    // The idle connection gets a GOAWAY, although it has no call that could be refused.
    while next_frame(&mut idle).await != GOAWAY {}
    // Simulate a put that the client sent before it saw the GOAWAY.
    send_call(&mut idle, 1, "KV/Put", b"\x0a\x01b").await;
    // Wait for a DATA frame (type 0), which shows that the put was served instead of refused.
    while next_frame(&mut idle).await != 0 {}
    assert_eq!(
        watch.status().await,
        (14, "etcdserver: server stopped".to_owned())
    );
    assert!(stop.join().unwrap().success());
}

/// Adds the second member to the running cluster, and starts it.
async fn join(cluster: &mut Cluster, is_learner: bool) {
    let [first, second] = [0, 1].map(|at| cluster.members[at].peer_url());
    let add = MemberAddRequest {
        peer_urls: vec![second.clone()],
        is_learner,
    };
    let grpc = Grpc::to(&cluster.members[0]).await;
    grpc.put("a", "1").await.unwrap();
    grpc.call::<()>("Cluster/MemberAdd", add).await.unwrap();
    cluster.members[1].joins = Some(format!("n1={first},n2={second}"));
    cluster.spawn(1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_rejects_calls_with_the_status_code_that_the_clients_version_retries_on() {
    let mut cluster = Cluster::found(1, 2, &[]);
    join(&mut cluster, true).await;
    cluster.wait_healthy();
    let learner = Grpc::to(&cluster.members[1]).await;
    for (version, code) in [("3.5", 14), ("3.6", 9)] {
        let grpc = learner.with("client-api-version", version);
        let text = "etcdserver: rpc not supported for learner".to_owned();
        assert_eq!(grpc.put("a", "2").await, Err((code, text.clone())));
        assert_eq!(grpc.open("Watch/Watch").status().await, (14, text));
    }
    assert_eq!(
        post(&cluster.members[1], "kv/put", r#"{"key":"YQ=="}"#).status,
        503
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_accepts_writes_as_soon_as_it_sends_its_settings_frame() {
    let mut cluster = Cluster::found(1, 2, &[]);
    join(&mut cluster, false).await;
    wait_until_alive(&cluster.members[1]);
    next_frame(&mut greet(&cluster.members[1]).await).await;
    assert_eq!(
        Grpc::to(&cluster.members[1]).await.put("a", "2").await,
        Ok(3)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_member_rejects_grpc_status_calls_while_it_has_not_caught_up() {
    // At this rate limit, the snapshot takes half a minute to reach the new member.
    let mut cluster = Cluster::found(1, 2, &["--snapshot-rate-limit-mib=1"]);
    let leader = Grpc::to(&cluster.members[0]).await;
    let value = "v".repeat(1 << 20);
    for number in 0..30 {
        leader.put(&number.to_string(), &value).await.unwrap();
    }
    join(&mut cluster, false).await;
    let member = &cluster.members[1];
    wait_until_alive(member);
    let grpc = Grpc::to(member).await;
    let refusal = grpc
        .call::<StatusResponse>("Maintenance/Status", ())
        .await
        .unwrap_err();
    assert!(
        refusal.0 == 14 && refusal.1.contains("not caught up"),
        "{refusal:?}"
    );
    assert_eq!(post(member, "maintenance/status", "{}").status, 503);
    let status = member.client().status(&member.endpoint()).await.unwrap();
    assert_eq!(status.header.revision, 0);
}
