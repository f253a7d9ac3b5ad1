//! Tests of the cluster version, with a mock member of an earlier release.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::hmac;
use varve_protocol::peer::{Channel, PeerHello, encode_hello};
use varve_types::{ApiError, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::common::http::{Answer, begin_as, send};
use crate::common::upgrade::{ABSENT, stand_in};
use crate::common::{
    Cluster, Member, free_port, has_version, run_varvectl, varvectl, wait_for_version,
};

const FIRST_RELEASE: &str = "HTTP/1.0 404 Not Found\r\n\r\n404 page not found\n";
pub(super) const SECOND_RELEASE: &str = "HTTP/1.0 200 OK\r\n\r\nearly-compaction";

/// Returns whether the first member accepts an earlier release's hello from the third member.
async fn welcomes_the_third(cluster: &Cluster) -> bool {
    let list = cluster.members[0]
        .client()
        .member_list(false)
        .await
        .unwrap();
    let third = list.body.members.iter().find(|it| it.name == "n3").unwrap();
    let hello = PeerHello {
        cluster_id: list.header.cluster_id,
        from: third.id,
        to: list.header.member_id,
        channel: Channel::Messages,
        server_version: "0.1.0".to_owned(),
        peer_urls: Vec::new(),
    };
    let mut bytes = Vec::new();
    let mut answer = [0; 4096];
    encode_hello(&mut bytes, &hello);
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].peer_port)).unwrap();
    stream.write_all(&bytes).unwrap();
    let length = stream.read(&mut answer).unwrap();
    let answer = String::from_utf8_lossy(&answer[..length]);
    let is_welcome = answer.contains(concat!(env!("CARGO_PKG_VERSION"), "+cluster.8"));
    assert!(is_welcome || answer.contains("cannot follow"), "{answer}");
    is_welcome
}

async fn replace_all(member: &Member) -> Option<ApiError> {
    let delete = DeleteRangeRequest::new(b"\0", b"\0");
    let put = PutRequest {
        key: b"k",
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        success: vec![RequestOp::DeleteRange(delete), RequestOp::Put(put)],
        ..TxnRequest::default()
    };
    let answer = member.client().txn(txn).await;
    answer.err().map(|error| error.api().unwrap())
}

/// Returns the errors of a put with a long key, and of one with a large value.
async fn put_beyond_old_limits(member: &Member) -> Vec<String> {
    let mut errors = Vec::new();
    for (key, value) in [(1921, 1), (1, 4 << 20)] {
        let key = vec![b'k'; key];
        let value = vec![b'v'; value];
        let request = PutRequest::new(&key, &value);
        let answer = member.client().put(&request).await;
        errors.extend(answer.err().map(|error| error.to_string()));
    }
    errors
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_version_rises_as_far_as_members_and_operator_allow() {
    let mut cluster = Cluster::prepare(3, &["--max-request-bytes=10485760"]);
    let third = Arc::new(Mutex::new(FIRST_RELEASE));
    let becomes = |answer| *third.lock().unwrap() = answer;
    stand_in(cluster.members[2].peer_port, Arc::clone(&third));
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    let endpoint = cluster.members[0].endpoint();
    let ctl = |words: &[&str]| {
        let start = ["--endpoints", &endpoint, "cluster-version"];
        let (out, error, _) = run_varvectl(&[&start, words].concat());
        out + &error
    };
    let shown = |state| format!("cluster version {state}\n{endpoint} follows up to version 8\n");

    // The transaction is rejected, because the earlier release would refuse it when applying it.
    assert_eq!(
        replace_all(&cluster.members[0]).await,
        Some(ApiError::NotCapable)
    );
    assert!(welcomes_the_third(&cluster).await);
    assert_eq!(ctl(&["hold"]), shown("1, held at 1"));
    assert_eq!(ctl(&["hold", "2"]), shown("1, held at 2"));

    becomes(SECOND_RELEASE);
    wait_for_version(&cluster.members[..2], 2);
    assert_eq!(replace_all(&cluster.members[1]).await, None);
    assert!(welcomes_the_third(&cluster).await);
    becomes(FIRST_RELEASE);
    assert!(!welcomes_the_third(&cluster).await);

    becomes(ABSENT);
    for index in 0..2 {
        cluster.members[index].kill();
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    assert_eq!(ctl(&[]), shown("2, held at 2"));
    let errors = put_beyond_old_limits(&cluster.members[0]).await;
    let is_explained = |error: &String| error.contains("needs cluster version 3");
    assert!(
        errors.len() == 2 && errors.iter().all(is_explained),
        "{errors:?}"
    );
    assert!(ctl(&["release"]).contains(", not held\n"));
    wait_for_version(&cluster.members[..2], 8);
    assert_eq!(put_beyond_old_limits(&cluster.members[0]).await, [""; 0]);
    becomes(SECOND_RELEASE);
    assert!(!welcomes_the_third(&cluster).await, "however late it comes");
    assert!(ctl(&["hold", "2"]).contains("has risen to 8 already"));
    assert_eq!(ctl(&[]), shown("8, not held"));
}

#[tokio::test]
async fn the_first_request_of_a_new_cluster_runs_at_the_newest_cluster_version() {
    let cluster = Cluster::start(1, &[]);
    assert_eq!(replace_all(&cluster.members[0]).await, None);
}

#[tokio::test]
async fn the_first_request_of_a_new_cluster_may_exceed_the_size_limits_of_older_cluster_versions() {
    let cluster = Cluster::start(1, &["--max-request-bytes=10485760"]);
    assert_eq!(put_beyond_old_limits(&cluster.members[0]).await, [""; 0]);
}

pub(super) fn enable_auth(member: &Member) {
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        let request = begin_as(member.client_port, "", ("POST", path), body);
        assert_eq!(Answer::after(request).status, 200);
    }
}

fn log_in(member: &Member) {
    let body = r#"{"name":"root","password":"pw"}"#;
    let request = begin_as(
        member.client_port,
        "",
        ("POST", "/v3/auth/authenticate"),
        body,
    );
    assert_eq!(Answer::after(request).status, 200);
}

/// Starts two members behind proxies, which drop each features request.
fn start_behind_filters() -> Cluster {
    let carry = |from: &TcpStream, to: &TcpStream| {
        let _ = std::io::copy(&mut &*from, &mut &*to);
        let _ = to.shutdown(Shutdown::Both);
    };
    let forward = move |near: TcpStream, port: u16| {
        let mut request = [0; 16];
        let _ = near.peek(&mut request);
        let is_dropped = request.starts_with(b"GET /features");
        if !is_dropped && let Ok(far) = TcpStream::connect(("127.0.0.1", port)) {
            std::thread::scope(|scope| {
                scope.spawn(|| carry(&near, &far));
                carry(&far, &near);
            });
        }
    };
    let mut cluster = Cluster::prepare(2, &["--bcrypt-cost=4"]);
    for index in 0..2 {
        let member = &mut cluster.members[index];
        let port = free_port();
        member.extra = vec![format!("--listen-peer-urls=http://127.0.0.1:{port}")];
        let proxy = TcpListener::bind(("127.0.0.1", member.peer_port)).unwrap();
        std::thread::spawn(move || {
            for near in proxy.incoming().flatten() {
                std::thread::spawn(move || forward(near, port));
            }
        });
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    cluster
}

/// Below version 5, a lagging member would accept a write with a revoked token.
#[test]
fn a_new_cluster_has_the_newest_version_once_authentication_is_enabled() {
    let mut cluster = Cluster::prepare(3, &["--bcrypt-cost=4"]);
    // A member that accepts connections and never answers delays the agreement on the version.
    let _third = TcpListener::bind(("127.0.0.1", cluster.members[2].peer_port)).unwrap();
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    enable_auth(&cluster.members[0]);
    assert!(has_version(&cluster.members[0], 8));
}

/// Returns a cluster of one with authentication, and the path of its snapshot.
pub(super) fn snapshot_with_auth() -> (Cluster, String) {
    let source = Cluster::start(1, &["--bcrypt-cost=4"]);
    enable_auth(&source.members[0]);
    let file = source.path().join("snapshot").display().to_string();
    let endpoint = format!("--endpoints={}", source.members[0].endpoint());
    let saved = run_varvectl(&[&endpoint, "--user=root:pw", "snapshot", "save", &file]);
    assert_eq!(saved.2, Some(0), "{saved:?}");
    (source, file)
}

#[test]
fn a_restored_cluster_has_the_newest_version_once_it_issues_a_token() {
    let (source, file) = snapshot_with_auth();

    let mut cluster = source.prepare_another(3, &[]);
    let _third = TcpListener::bind(("127.0.0.1", cluster.members[2].peer_port)).unwrap();
    for index in 0..2 {
        let mut restore = varvectl();
        restore
            .args(["snapshot", "restore", &file])
            .args(cluster.identity(index));
        assert!(restore.output().unwrap().status.success());
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    log_in(&cluster.members[0]);
    assert!(has_version(&cluster.members[0], 8));
}

#[test]
fn authentication_and_v2_work_although_the_members_never_agree_on_a_version() {
    let cluster = start_behind_filters();
    let port = cluster.members[0].client_port;
    assert_eq!(send(port, "PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(send(port, "GET", "/v2/keys/a", "").status, 200);
    enable_auth(&cluster.members[0]);
    log_in(&cluster.members[0]);
    assert!(has_version(&cluster.members[0], 1));
}

#[test]
fn tokens_signed_with_roots_password_hash_are_rejected_once_a_random_key_replaces_it() {
    const HASH: &str = "$2b$04$E/ezSmtUMOtBzDmXxyTPb.d4q2MB5Cj1cRRljSSv3SwC8k1Sdudou";
    let mut cluster = Cluster::prepare(3, &["--bcrypt-cost=4"]);
    let third = Arc::new(Mutex::new(SECOND_RELEASE));
    stand_in(cluster.members[2].peer_port, Arc::clone(&third));
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    let port = cluster.members[0].client_port;
    let post = |authorization: &str, path: &str, body: &str| {
        let request = ("POST", &*format!("/v3/{path}"));
        Answer::after(begin_as(port, authorization, request, body)).status
    };
    let admin = format!("Basic {}", STANDARD.encode("admin:pw"));
    for name in ["admin", "root"] {
        post(
            "",
            "auth/user/add",
            &format!(r#"{{"name":"{name}","password":"pw"}}"#),
        );
        post(
            "",
            "auth/user/grant",
            &format!(r#"{{"user":"{name}","role":"root"}}"#),
        );
    }
    assert_eq!(post("", "auth/enable", "{}"), 200);
    let apply_template = || {
        let body = format!(
            r#"{{"name":"root","hashedPassword":"{}"}}"#,
            STANDARD.encode(HASH)
        );
        assert_eq!(post(&admin, "auth/user/changepw", &body), 200);
    };
    // Build a token for admin, a user created at auth revision 2. Sign it as earlier releases do,
    // with root's password hash as the key.
    let content = [
        &2_u64.to_le_bytes()[..],
        &varve_raft::wall_clock().to_le_bytes(),
        b"admin",
    ]
    .concat();
    let code = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, HASH.as_bytes()),
        &content,
    );
    let token = URL_SAFE_NO_PAD.encode([code.as_ref(), &content].concat());
    let put = || post(&token, "kv/put", r#"{"key":"aw=="}"#);
    apply_template();
    assert_eq!(put(), 200, "all releases have the same key");

    *third.lock().unwrap() = ABSENT;
    cluster.members[0].wait_for_log("a random key signs tokens from now on");
    assert_eq!(put(), 401);
    apply_template();
    assert_eq!(put(), 401);
    assert_eq!(cluster.members[0].log().matches("a random key").count(), 1);
}
