//! Peer connections that drop packets, are rejected or reset, die silently or become
//! slow affect clients no more than with etcd.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use varve_client::{Client, ClientConfig, Watch};
use varve_protocol::WatchRequest;
use varve_types::{ApiError, CompactionRequest};

use super::network::{Network, others};
use crate::common::http::{Answer, begin};
use crate::common::{Cluster, Member, PATIENCE, client, get, put, wait_until};

const PENDING: &str = "etcd_server_proposals_pending";

async fn open_watch(client: &Client, key: &str) -> Watch {
    let mut watch = client.watch(&WatchRequest::new(key.as_bytes(), b""));
    watch.opened().await.unwrap();
    watch
}

/// Writes other keys, and compacts all history. Returns the compacted revision.
async fn move_on(client: &Client) -> i64 {
    let mut revision = 0;
    for _ in 0..3 {
        revision = put(client, "other", "x").await.unwrap();
    }
    let request = CompactionRequest {
        revision,
        ..CompactionRequest::default()
    };
    client.compact(&request).await.unwrap();
    revision
}

/// Returns the revision of the next event.
async fn next_event(watch: &mut Watch) -> i64 {
    loop {
        let update = timeout(PATIENCE, watch.next()).await.unwrap();
        if let Some(event) = update.unwrap().unwrap().events.first() {
            return event.kv.mod_revision;
        }
    }
}

/// Asserts that a JSON watch reports its progress up to `revision`, and that its connection then breaks.
/// Clients resume after a broken connection, and give up after an error line.
fn assert_resumable_at(mut watch: Answer, revision: i64) {
    let progress = watch.chunk().unwrap();
    assert!(
        progress.contains(&format!(r#""revision":"{revision}""#)),
        "{progress}"
    );
    assert!(watch.breaks_off());
}

fn json_watch(member: &Member) -> Answer {
    let create = r#"{"create_request":{"key":"cXVpZXQ="}}"#;
    let mut watch = Answer::to(member.client_port, "POST", "/v3/watch", create);
    assert!(watch.chunk().unwrap().contains(r#""created":true"#));
    watch
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_resumes_after_a_compaction_and_the_isolation_of_its_member() {
    let network = Network::start(&[]).await;
    let [lone, _] = network.followers;
    let client = network.member(lone).client();
    let mut watch = open_watch(&client, "quiet").await;
    let compacted = move_on(&client).await;
    network.set_isolated(lone, true);
    let progress = watch.next().await.unwrap().unwrap();
    assert_eq!(
        (progress.header.revision, progress.events),
        (compacted, vec![])
    );
    watch.opened().await.unwrap();
    network.set_isolated(lone, false);
    network.cluster.wait_healthy();
    let revision = put(&client, "quiet", "1").await.unwrap();
    assert_eq!(next_event(&mut watch).await, revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_on_a_member_that_has_compacted_since_the_partition() {
    let network = Network::start(&[]).await;
    let [lone, other] = network.followers;
    // A follower notices a missing member only if it has received reports from that member.
    let heard = format!(
        "etcd_network_peer_received_bytes_total{{From=\"{:x}\"}}",
        network.id(lone).await
    );
    network.member(other).wait_for_metric(&heard, 200.0..);
    // Those bytes may have been votes.
    let more = network.member(other).metric(&heard) + 1.0;
    network.member(other).wait_for_metric(&heard, more..);
    let endpoints = [lone, other].map(|index| network.member(index).endpoint());
    let mut watch = open_watch(&client(&endpoints), "quiet").await;
    let writer = network.member(other).client();
    put(&network.member(lone).client(), "other", "x")
        .await
        .unwrap();
    network.set_isolated(lone, true);
    let revision = put(&writer, "quiet", "1").await.unwrap();
    move_on(&writer).await;
    assert_eq!(next_event(&mut watch).await, revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_its_peers_reject_sends_a_progress_notification_and_fails_its_watches() {
    let network = Network::start(&[]).await;
    let [lone, _] = network.followers;
    let watch = json_watch(network.member(lone));
    let compacted = move_on(&network.member(lone).client()).await;
    for other in others(lone) {
        network.proxies.set_rejecting(lone, other, true);
    }
    assert_resumable_at(watch, compacted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_sends_progress_notifications_so_watches_resume_after_a_compaction() {
    let mut cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let over_json = json_watch(&cluster.members[0]);
    let mut watch = open_watch(&client, "quiet").await;
    let compacted = move_on(&client).await;
    assert!(cluster.members[0].signal("TERM").success());
    assert_resumable_at(over_json, compacted);
    cluster.spawn(0);
    cluster.wait_healthy();
    let revision = put(&cluster.client(), "quiet", "1").await.unwrap();
    assert_eq!(next_event(&mut watch).await, revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_not_resent_to_a_new_leader_after_its_client_has_given_up() {
    let mut network = Network::start(&["--election-timeout=3000"]).await;
    let [follower, _] = network.followers;
    let member = network.member(follower);
    network.proxies.set_cut(follower, network.leader, true);
    let config = ClientConfig {
        command_timeout: Duration::from_millis(500),
        ..ClientConfig::default()
    };
    let impatient = Client::new(&[member.endpoint()], config).unwrap();
    let leaving = member.client();
    let patient = member.client();
    let v3 = begin(
        member.client_port,
        "POST",
        "/v3/kv/put",
        r#"{"key":"djM="}"#,
    );
    let v2 = begin(member.client_port, "PUT", "/v2/keys/v2?value=1", "");
    let closed = tokio::spawn(async move { put(&leaving, "closed", "1").await });
    let awaited = tokio::spawn(async move { put(&patient, "awaited", "1").await });
    put(&impatient, "timed out", "1").await.unwrap_err();
    closed.abort();
    drop((v3, v2));
    // After this round trip, the member has seen the clients leave.
    impatient.status(&member.endpoint()).await.unwrap();
    sleep(Duration::from_millis(100)).await;

    network.cluster.members[network.leader].kill();
    let revision = awaited.await.unwrap().unwrap();
    let client = network.member(follower).client();
    assert_eq!((revision, put(&client, "last", "1").await.unwrap()), (2, 3));
    assert_eq!(
        network.member(follower).get("/v2/keys/v2").0,
        "HTTP/1.1 404 Not Found"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_lost_in_a_connection_reset_neither_block_nor_undo_a_later_write() {
    let mut network = Network::start(&["--election-timeout=3000"]).await;
    let [follower, _] = network.followers;
    let member = network.member(follower);
    network.proxies.set_cut(follower, network.leader, true);
    // Together these writes reach the member's limit of writes in flight.
    let lost = [(); 3].map(|()| {
        let client = member.client();
        tokio::spawn(async move { put(&client, "key", &"o".repeat(1_000_000)).await })
    });
    member.wait_for_metric(PENDING, 3.0..);
    network.proxies.reset(follower, network.leader);
    network.proxies.set_cut(follower, network.leader, false);
    let connected = "established TCP streaming connection";
    wait_until("it has connected again", || {
        let log = member.log();
        let (_, since) = log.rsplit_once("lost the connection").unwrap_or_default();
        since.contains(connected)
    });
    let client = member.client();
    put(&client, "key", "new").await.unwrap();
    for put in lost {
        let error = put.await.unwrap().unwrap_err();
        assert_eq!(error.api(), Some(ApiError::TimeoutConnectionLost));
    }
    network.cluster.members[network.leader].signal("TERM");
    put(&client, "other", "x").await.unwrap();
    assert_eq!(get(&client, "key").await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_die_behind_a_proxy_are_replaced() {
    let network = Network::start(&[]).await;
    let [lone, _] = network.followers;
    for other in others(lone) {
        network.proxies.black_hole(lone, other);
    }
    network.member(lone).wait_for_log("has been answered for");
    network.cluster.wait_healthy();
    put(&network.member(lone).client(), "a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lease_expires_because_of_time_without_a_quorum() {
    const TTL: Duration = Duration::from_secs(3);
    let network = Network::start(&[]).await;
    let client = network.member(network.leader).client();
    let ttl = TTL.as_secs().cast_signed();
    client.lease_grant(ttl, 7).await.unwrap();
    (0..3).for_each(|index| network.set_isolated(index, true));
    sleep(TTL + Duration::from_secs(1)).await;
    (0..3).for_each(|index| network.set_isolated(index, false));
    // Give the new leader time to check the lease for expiry before the next keep-alive.
    while put(&client, "a", "1").await.is_err() {}
    sleep(Duration::from_millis(200)).await;
    assert_eq!(client.lease_keep_alive(7).await.unwrap().body.ttl, ttl);
    // Without further keep-alives, the lease still expires.
    let deadline = Instant::now() + PATIENCE;
    while client.lease_time_to_live(7, false).await.unwrap().body.ttl >= 0 {
        assert!(Instant::now() < deadline, "the lease does not end");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_catches_up_over_a_slow_link_without_an_election() {
    const VALUE_BYTES: usize = 1_000_000;
    const VALUES: usize = 4;
    let mut network = Network::start(&[]).await;
    let [far, _] = network.followers;
    network.cluster.members[far].kill();
    let client = network.member(network.leader).client();
    for key in 0..VALUES {
        put(&client, &key.to_string(), &"v".repeat(VALUE_BYTES))
            .await
            .unwrap();
    }
    // Sending each value takes longer than the election timeout and the ping timeout.
    let rate = VALUE_BYTES as u64 / 4;
    network.proxies.set_rate(network.leader, far, Some(rate));
    let term = || {
        network
            .member(network.leader)
            .metric("etcd_server_leader_changes_seen_total")
    };
    let changes = term();
    network.spawn(far);
    let member = network.member(far);
    // Wait for one revision at a time, so that each gets a full timeout.
    for revision in 2..=VALUES + 1 {
        member.wait_for_metric("etcd_debugging_mvcc_current_revision", revision as f64..);
    }
    let leader = network.member(network.leader);
    assert_eq!(
        leader.metric("etcd_server_leader_changes_seen_total"),
        changes
    );
    assert!(!leader.log().contains("has been answered for"));
}
