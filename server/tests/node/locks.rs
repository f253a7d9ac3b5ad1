//! Locks and elections as clients of one node see them.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use varve_client::{Client, Election, Lock, RawConnection, Session};
use varve_protocol::{
    CampaignRequest, Flags, LeaderRequest, LockRequest, LockResponse, Request, UnlockRequest,
    WaitCancelRequest, WireError, decode_reply,
};
use varve_types::{ApiError, Compare, CompareTarget, PutRequest, Reader, RequestOp, TxnRequest};

use crate::common::{self, Cluster, PATIENCE, all, put};

const TTL: Duration = Duration::from_secs(60);

/// Waits until `count` clients hold or want the lock `name`.
async fn queue_has(client: &Client, name: &str, count: usize) {
    let deadline = Instant::now() + PATIENCE;
    while all(client, &format!("{name}/")).await.len() != count {
        assert!(Instant::now() < deadline, "not {count} clients in {name}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_get_a_lock_in_the_order_in_which_they_asked() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let (report, mut reports) = mpsc::unbounded_channel();
    let first = Session::open(&client, TTL).await.unwrap();
    let held = Lock::acquire(&first, "job").await.unwrap();
    for number in 1..6 {
        let own = cluster.client();
        let report = report.clone();
        tokio::spawn(async move {
            let session = Session::open(&own, TTL).await.unwrap();
            let lock = Lock::acquire(&session, "job").await.unwrap();
            report.send((number, lock.token())).unwrap();
            lock.release().await.unwrap();
        });
        queue_has(&client, "job", number + 1).await;
    }
    assert!(reports.try_recv().is_err(), "the lock is held");
    let mut last = held.token();
    held.release().await.unwrap();
    for number in 1..6 {
        let (next, token) = reports.recv().await.unwrap();
        assert_eq!(next, number);
        assert!(token > last, "tokens grow");
        last = token;
    }
    queue_has(&client, "job", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_times_out_or_disconnects_leaves_the_lock_queue() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let sessions = [(); 3].map(|()| Session::open(&client, TTL));
    let [first, second, third] = sessions;
    let first = first.await.unwrap();
    let second = second.await.unwrap();
    let third = third.await.unwrap();
    let held = Lock::acquire(&first, "job").await.unwrap();
    let waiting = tokio::time::timeout(Duration::from_millis(200), Lock::acquire(&second, "job"));
    assert!(waiting.await.is_err());
    queue_has(&client, "job", 1).await;
    // A client whose connection breaks also leaves the queue.
    let mut raw = connect(&cluster).await;
    raw.queue(1, &lock_request("job", third.lease()));
    raw.flush().await.unwrap();
    queue_has(&client, "job", 2).await;
    drop(raw);
    queue_has(&client, "job", 1).await;
    assert_eq!(all(&client, "job/").await[0].0.as_bytes(), held.key());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_lost_only_when_its_lease_is_revoked_or_cannot_be_renewed() {
    let mut cluster = Cluster::start(1, &["--election-timeout=500"]);
    let client = cluster.client();
    let ttl = Duration::from_secs(2);
    let revoked = Session::open(&client, ttl);
    let cut_off = Session::open(&client, ttl);
    let revoked = revoked.await.unwrap();
    let cut_off = cut_off.await.unwrap();
    tokio::time::sleep(2 * ttl).await;
    assert!(!revoked.is_lost() && !cut_off.is_lost());
    client.lease_revoke(revoked.lease()).await.unwrap();
    tokio::time::timeout(PATIENCE, revoked.lost())
        .await
        .unwrap();
    assert!(!cut_off.is_lost());
    cluster.members[0].kill();
    tokio::time::timeout(PATIENCE, cut_off.lost())
        .await
        .unwrap();
}

/// Two tasks of a program that share a session exclude each other as well.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_not_reentrant_within_a_session() {
    let cluster = Cluster::start(1, &[]);
    let session = Session::open(&cluster.client(), TTL).await.unwrap();
    let held = Lock::acquire(&session, "job").await.unwrap();
    let other = Lock::acquire(&session, "other").await.unwrap();
    let again = tokio::time::timeout(Duration::from_millis(200), Lock::acquire(&session, "job"));
    assert!(again.await.is_err());
    let token = held.token();
    drop(held);
    let again = Lock::acquire(&session, "job").await.unwrap();
    assert!(again.token() > token && other.token() > token);
    session.clone().close().await.unwrap();
    assert!(session.is_lost());
    let late = Lock::acquire(&session, "late").await.unwrap_err();
    assert_eq!(late.api(), Some(ApiError::SessionExpired));
}

/// The protected resource is a key, and the transaction checks the fencing token.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_the_fencing_token_of_an_expired_lock_holder_fails() {
    let cluster = Cluster::start(1, &["--election-timeout=500"]);
    let client = cluster.client();
    let write = async |key: &[u8], token: i64| {
        let txn = TxnRequest {
            compare: vec![Compare::equal(key, CompareTarget::Create(token))],
            success: vec![RequestOp::Put(PutRequest::new(b"resource", b"v"))],
            failure: Vec::new(),
        };
        client.txn(txn).await.unwrap().body.succeeded
    };
    // This client never renews its lease or releases the lock.
    let lease = client.lease_grant(1, 0).await.unwrap().body.id;
    let mut raw = connect(&cluster).await;
    let gone = locked(&mut raw, "job", lease).await.unwrap();
    assert!(write(&gone.key, gone.revision).await);
    let session = Session::open(&client, TTL).await.unwrap();
    let held = Lock::acquire(&session, "job").await.unwrap();
    assert!(held.token() > gone.revision);
    assert!(!write(&gone.key, gone.revision).await);
    assert!(write(held.key(), held.token()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn election_observers_are_notified_of_every_leader() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let election = Election::new(&client, "boss");
    assert!(election.leader().await.unwrap().is_none());
    let mut leaders = election.observe();
    let seen = async |leaders: &mut varve_client::Leaders| {
        let leader = tokio::time::timeout(PATIENCE, leaders.next()).await;
        let leader = leader.expect("a leader").unwrap().body;
        (
            leader.create_revision,
            String::from_utf8(leader.value).unwrap(),
        )
    };
    let one = Session::open(&client, TTL);
    let two = Session::open(&client, TTL);
    let one = one.await.unwrap();
    let two = two.await.unwrap();
    let first = election.campaign(&one, "first").await.unwrap();
    assert_eq!(
        seen(&mut leaders).await,
        (first.token(), "first".to_owned())
    );
    first.proclaim("1").await.unwrap();
    assert_eq!(seen(&mut leaders).await, (first.token(), "1".to_owned()));
    let second = tokio::spawn({
        let election = election.clone();
        let two = two.clone();
        async move { election.campaign(&two, "second").await.unwrap() }
    });
    queue_has(&client, "boss", 2).await;
    let leader = election.leader().await.unwrap().unwrap().body;
    assert_eq!(
        (leader.value, leader.create_revision),
        (b"1".to_vec(), first.token())
    );
    first.resign().await.unwrap();
    let second = second.await.unwrap();
    assert_eq!(
        seen(&mut leaders).await,
        (second.token(), "second".to_owned())
    );
    two.close().await.unwrap();
    let late = second.proclaim("2").await.unwrap_err();
    assert_eq!(late.api(), Some(ApiError::ElectionNotLeader));
}

async fn connect(cluster: &Cluster) -> RawConnection {
    let endpoint = cluster.members[0].endpoint();
    RawConnection::connect(endpoint, PATIENCE).await.unwrap()
}

fn lock_request(name: &str, lease: i64) -> Request<'static> {
    Request::Lock(LockRequest {
        name: name.into(),
        lease,
    })
}

type Reply<T> = Result<T, WireError>;

fn reply_of<T: varve_protocol::Reply>(flags: Flags, body: &[u8]) -> Reply<T> {
    if flags.has(Flags::ERROR) {
        Err(WireError::decode(&mut Reader::new(body)).unwrap())
    } else {
        Ok(decode_reply(body).unwrap().1)
    }
}

/// Sends a request and waits for one reply.
async fn ask<T: varve_protocol::Reply>(raw: &mut RawConnection, request: &Request<'_>) -> Reply<T> {
    raw.queue(9, request);
    next(raw).await.1
}

async fn next<T: varve_protocol::Reply>(raw: &mut RawConnection) -> (u64, Reply<T>) {
    let mut reply = None;
    let received = raw.receive(|frame| {
        assert!(reply.is_none(), "one reply at a time");
        let header = frame.header;
        reply = Some((header.request_id, reply_of(header.flags, frame.body)));
    });
    tokio::time::timeout(PATIENCE, received)
        .await
        .expect("a reply")
        .unwrap();
    reply.unwrap()
}

async fn locked(raw: &mut RawConnection, name: &str, lease: i64) -> Reply<LockResponse> {
    ask(raw, &lock_request(name, lease)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_lock_and_observe_requests_can_be_cancelled() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let mut raw = connect(&cluster).await;
    // If the request has the lease id 0, the node grants a lease for the lock.
    let held = locked(&mut raw, "job", 0).await.unwrap();
    let lives = client.lease_time_to_live(held.lease, true).await.unwrap();
    assert_eq!(
        (lives.body.granted_ttl, lives.body.keys),
        (60, vec![held.key.clone()])
    );
    assert_eq!(held.key, format!("job/{:x}", held.lease).into_bytes());
    raw.queue(1, &lock_request("job", 0));
    let name = b"job".to_vec();
    raw.queue(2, &Request::Observe(LeaderRequest { name: name.clone() }));
    let leader: (u64, Reply<varve_protocol::LeaderResponse>) = next(&mut raw).await;
    assert_eq!((leader.0, leader.1.unwrap().kv.key), (2, held.key.clone()));
    queue_has(&client, "job", 2).await;
    for request in [1, 2] {
        raw.queue(3, &Request::WaitCancel(WaitCancelRequest { request }));
        let (id, reply) = next::<LockResponse>(&mut raw).await;
        assert_eq!(id, request);
        assert_eq!(reply.unwrap_err().api(), Some(ApiError::RequestCanceled));
    }
    queue_has(&client, "job", 1).await;
    assert_eq!(client.lease_list().await.unwrap().body.ids, [held.lease]);
    let unlock = Request::Unlock(UnlockRequest { key: held.key });
    ask::<varve_protocol::Empty>(&mut raw, &unlock)
        .await
        .unwrap();
    let leader = Request::Leader(LeaderRequest { name });
    let none = ask::<varve_protocol::LeaderResponse>(&mut raw, &leader).await;
    assert_eq!(none.unwrap_err().api(), Some(ApiError::ElectionNoLeader));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_waiter_is_refused_until_there_is_client_memory_for_it() {
    // Waiters may take 768 KiB, at 5 KiB each.
    const FITTING: u64 = 153;
    let cluster = Cluster::start(1, &["--client-memory-mib=2"]);
    let client = cluster.client();
    let mut raw = connect(&cluster).await;
    locked(&mut raw, "job", 0).await.unwrap();
    for id in 1..=FITTING {
        raw.queue(id, &lock_request("job", 0));
    }
    raw.flush().await.unwrap();
    queue_has(&client, "job", 1 + FITTING as usize).await;
    let mut other = connect(&cluster).await;
    let refusal = locked(&mut other, "free", 0).await.unwrap_err();
    assert_eq!(refusal.api(), Some(ApiError::TooManyRequests));
    put(&client, "key", "value").await.unwrap();

    raw.queue(0, &Request::WaitCancel(WaitCancelRequest { request: 1 }));
    assert_eq!(next::<LockResponse>(&mut raw).await.0, 1);
    locked(&mut other, "free", 0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_lock_and_election_requests_are_rejected() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let mut raw = connect(&cluster).await;
    let refused = locked(&mut raw, "job", 77).await.unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::LeaseNotFound));
    let refused = locked(&mut raw, &"n".repeat(16 << 10), 0)
        .await
        .unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::RequestTooLarge));
    let nobody = Request::Resign(varve_protocol::ResignRequest::default());
    let refused = ask::<varve_protocol::Empty>(&mut raw, &nobody)
        .await
        .unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::LeaderKeyMissing));
    let campaign = Request::Campaign(CampaignRequest {
        name: b"boss".to_vec(),
        lease: 0,
        value: vec![b'v'; 1_600_000],
    });
    let refused = ask::<varve_protocol::Empty>(&mut raw, &campaign)
        .await
        .unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::RequestTooLarge));
    // The node revokes the leases that it granted for the cancelled requests.
    let deadline = Instant::now() + PATIENCE;
    while !client.lease_list().await.unwrap().body.ids.is_empty() {
        assert!(Instant::now() < deadline, "a lease is left");
    }
    // Keys under the lock's prefix that are not named after a lease do not block the lock.
    put(&client, "job/config", "x").await.unwrap();
    locked(&mut raw, "job", 0).await.unwrap();
}

/// Each release of the lock wakes only one waiter, so the total time is linear in the number of
/// waiters, not quadratic.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_thousand_clients_that_wait_for_one_lock_all_acquire_it() {
    const CLIENTS: u64 = 2_000;
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let mut raw = connect(&cluster).await;
    for lease in 1..=CLIENTS {
        client.lease_grant(600, lease as i64).await.unwrap();
        raw.queue(lease, &lock_request("job", lease as i64));
        raw.flush().await.unwrap();
    }
    queue_has(&client, "job", CLIENTS as usize).await;
    let started = Instant::now();
    let mut tokens = Vec::new();
    let mut keys = Vec::new();
    while tokens.len() < CLIENTS as usize {
        let received = raw.receive(|frame| {
            if frame.header.opcode == varve_protocol::opcode::LOCK {
                let lock: LockResponse = reply_of(frame.header.flags, frame.body).unwrap();
                tokens.push(lock.revision);
                keys.push(lock.key);
            }
        });
        tokio::time::timeout(PATIENCE, received)
            .await
            .expect("a grant")
            .unwrap();
        assert!(keys.len() <= 1, "two clients hold the lock");
        for key in keys.drain(..) {
            raw.queue(CLIENTS + 1, &Request::Unlock(UnlockRequest { key }));
        }
    }
    let took = started.elapsed();
    assert!(tokens.is_sorted());
    println!("{:?} for each grant", took / CLIENTS as u32);
    common::wait_until("all watches are closed", || {
        cluster.members[0].metric("etcd_debugging_mvcc_watcher_total") == 0.0
    });
}
