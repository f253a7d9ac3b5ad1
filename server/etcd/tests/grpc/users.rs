//! Users and their tokens.

use std::time::Duration;

use varve_client::{Client, ClientConfig, Credentials};
use varve_etcd_api::*;
use varve_types::ApiError;

use crate::client::{Grpc, everything, node};
use crate::common::Cluster;
use crate::common::upgrade::start_before_upgrade;
use crate::watch::create;

pub(crate) async fn enable_auth(grpc: &Grpc) {
    for name in ["root", "guest"] {
        let name = name.to_owned();
        let password = "secret".to_owned();
        let user = UserAddRequest {
            name,
            password,
            ..UserAddRequest::default()
        };
        grpc.call::<()>("Auth/UserAdd", user).await.unwrap();
    }
    let user = "root".to_owned();
    let role = "root".to_owned();
    let grant = UserGrantRoleRequest { user, role };
    grpc.call::<()>("Auth/UserGrantRole", grant).await.unwrap();
    grpc.call::<()>("Auth/AuthEnable", ()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_grpc_call_on_a_shared_connection_is_authorized_by_its_own_token() {
    let (_cluster, grpc) = node(&["--bcrypt-cost=4"]).await;
    enable_auth(&grpc).await;
    let stale = grpc.with("token", "stale");
    let log_in = async |name: &str| grpc.with("token", &token(&stale, name).await);
    let health = stale.call("grpc.health.v1.Health/Check", ()).await;
    assert_eq!(health, Ok(HealthResponse { status: 1 }));
    assert_eq!(log_in("root").await.put("a", "1").await, Ok(2));
    for (client, code, text) in [
        (&log_in("guest").await, 7, "etcdserver: permission denied"),
        (&grpc, 3, "etcdserver: user name is empty"),
        (&stale, 16, "etcdserver: invalid auth token"),
    ] {
        for method in [
            "KV/Range",
            "KV/RangeStream",
            "KV/Put",
            "Maintenance/Snapshot",
        ] {
            let status = client.start(method, everything()).status().await;
            assert_eq!(status, (code, text.to_owned()), "{method}");
        }
    }
}

async fn token(grpc: &Grpc, name: &str) -> String {
    let name = name.to_owned();
    let password = "secret".to_owned();
    let login = grpc.call("Auth/Authenticate", AuthenticateRequest { name, password });
    let login: AuthenticateResponse = login.await.unwrap();
    login.token
}

/// Returns a client of the binary protocol.
fn client_with(cluster: &Cluster, token: &str) -> Client {
    let config = ClientConfig {
        credentials: Some(Credentials::from_token(token)),
        ..ClientConfig::default()
    };
    Client::new(&cluster.endpoints(), config).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_arrive_together_are_each_authorized_as_their_own_user() {
    let (_cluster, grpc) = node(&["--bcrypt-cost=4"]).await;
    enable_auth(&grpc).await;
    let root = grpc.with("token", &token(&grpc, "root").await);
    let guest = grpc.with("token", &token(&grpc, "guest").await);
    let grant = |id| LeaseGrantRequest { id, ttl: 600 };
    let mut calls = Vec::new();
    for id in 1..100 {
        calls.push(guest.start("Lease/LeaseGrant", grant(id)));
        // The members would reject this write if it were proposed under the guest's name.
        calls.push(root.start("KV/Put", everything()));
    }
    for mut call in calls {
        call.next::<()>().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_can_renew_a_lease_only_with_write_permission_for_the_leases_keys() {
    let (cluster, grpc) = node(&["--bcrypt-cost=4"]).await;
    for id in [1, 2] {
        let grant = LeaseGrantRequest { id, ttl: 600 };
        grpc.call::<()>("Lease/LeaseGrant", grant).await.unwrap();
    }
    let put = PutRequest {
        key: "lock".into(),
        lease: 2,
        ..PutRequest::default()
    };
    grpc.call::<()>("KV/Put", put).await.unwrap();
    enable_auth(&grpc).await;
    let guest = token(&grpc, "guest").await;
    let mut call = grpc.with("token", &guest).open("Lease/LeaseKeepAlive");
    (1..=2).for_each(|id| call.send(LeaseIdRequest { id }));
    assert_eq!(
        call.next::<LeaseKeepAliveResponse>().await.unwrap().ttl,
        600
    );
    assert_eq!(call.status().await.0, 7);
    let client = client_with(&cluster, &guest);
    client.lease_keep_alive(1).await.unwrap();
    let refusal = client.lease_keep_alive(2).await.unwrap_err();
    assert_eq!(refusal.api(), Some(ApiError::PermissionDenied));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_opens_further_watches_after_an_upgrade_has_replaced_the_key_for_tokens() {
    let (cluster, upgrade) = start_before_upgrade();
    let grpc = Grpc::to(&cluster.members[0]).await;
    enable_auth(&grpc).await;
    let root = grpc.with("token", &token(&grpc, "root").await);
    let mut stream = root.open("Watch/Watch");
    stream.send(create("a", |_| ()));
    assert!(!stream.next::<WatchResponse>().await.unwrap().canceled);

    upgrade(&cluster);
    assert_eq!(root.put("a", "1").await.unwrap_err().0, 16);
    stream.send(create("b", |_| ()));
    assert!(!stream.next::<WatchResponse>().await.unwrap().canceled);
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_keep_alives_extend_an_auth_token_and_an_expired_token_fails_only_new_watches() {
    let (cluster, grpc) = node(&["--bcrypt-cost=4", "--auth-token-ttl=5"]).await;
    enable_auth(&grpc).await;
    let mut tokens = Vec::new();
    while tokens.len() < 3 {
        tokens.push(token(&grpc, "root").await);
        // The test needs three distinct tokens, but tokens issued in the same second are identical.
        tokens.dedup();
    }
    let [renewing, binary, idle] = [0, 1, 2].map(|at| grpc.with("token", &tokens[at]));
    let mut renewals = renewing.open("Lease/LeaseKeepAlive");
    let client = client_with(&cluster, &tokens[1]);
    let mut early = idle.open("Watch/Watch");
    early.send(create("a", |_| ()));
    assert!(!early.next::<WatchResponse>().await.unwrap().canceled);
    for _ in 0..35 {
        renewals.send(LeaseIdRequest { id: 1 });
        renewals.next::<()>().await.unwrap();
        client.lease_keep_alive(1).await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    binary.all().await.unwrap();
    let mut late = idle.open("Watch/Watch");
    for call in [&mut early, &mut late] {
        call.send(create("a", |_| ()));
        let refused: WatchResponse = call.next().await.unwrap();
        assert!(refused.created && refused.canceled && refused.watch_id == -1);
        let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
        assert_eq!(refused.cancel_reason, reason);
    }
    renewing.put("a", "1").await.unwrap();
    assert_eq!(early.next::<WatchResponse>().await.unwrap().events.len(), 1);
}
