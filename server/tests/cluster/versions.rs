//! Tests of the cluster version, with mock members of earlier releases.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use flate2::read::GzDecoder;
use ring::hmac;
use varve_protocol::peer::{Channel, PeerHello, encode_hello};
use varve_types::{Caller, ClusterVersion};

use crate::common::http::{Answer, begin_as, send};
use crate::common::upgrade::start_before_upgrade;
use crate::common::{
    Cluster, Member, free_port, get, has_version, put, run_to_end, run_varvectl, varvectl,
    wait_for_version,
};

/// Sends the first member a hello of the third, with this version. Returns the answer as text.
async fn greet_as(cluster: &Cluster, server_version: &str) -> String {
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
        server_version: server_version.to_owned(),
        peer_urls: Vec::new(),
    };
    let mut bytes = Vec::new();
    let mut answer = [0; 4096];
    encode_hello(&mut bytes, &hello);
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].peer_port)).unwrap();
    stream.write_all(&bytes).unwrap();
    let length = stream.read(&mut answer).unwrap();
    String::from_utf8_lossy(&answer[..length]).into_owned()
}

/// Runs `varvectl` against the first member. Returns all its output.
fn ctl(cluster: &Cluster, line: &str) -> String {
    let endpoint = format!("--endpoints={}", cluster.members[0].endpoint());
    let words = Vec::from_iter([&*endpoint].into_iter().chain(line.split(' ')));
    let (out, error, _) = run_varvectl(&words);
    out + &error
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_version_rises_as_far_as_members_and_operator_allow() {
    let (cluster, upgrade) = start_before_upgrade();
    let endpoint = cluster.members[0].endpoint();
    let shown = |state| format!("cluster version {state}\n{endpoint} follows up to version 8\n");
    assert!(
        greet_as(&cluster, "0.5.0+cluster.7")
            .await
            .contains("+cluster.8")
    );
    for older in ["0.4.0+cluster.6", "0.1.0"] {
        let answer = greet_as(&cluster, older).await;
        assert!(answer.contains("upgrade all to 0.5.0 first"), "{answer}");
    }
    assert!(ctl(&cluster, "cluster-version hold 6").contains("has risen to 7 already"));
    assert_eq!(ctl(&cluster, "cluster-version hold"), shown("7, held at 7"));

    assert_eq!(
        ctl(&cluster, "cluster-version release"),
        shown("7, not held")
    );
    upgrade(&cluster);
    let answer = greet_as(&cluster, "0.5.0+cluster.7").await;
    assert!(answer.contains("cannot follow"), "{answer}");
    assert_eq!(ctl(&cluster, "cluster-version"), shown("8, not held"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_hold_below_the_oldest_version_is_replaced_before_the_first_write() {
    let source = Cluster::start(1, &[]);
    let file = source.path().join("snapshot").display().to_string();
    for held in [1, 6] {
        ctl(
            &source,
            &format!("role add {}", ClusterVersion(held).hold_role()),
        );
    }
    ctl(&source, &format!("snapshot save {file}"));

    let cluster = source.restore_another(&file);
    let client = cluster.client();
    // Below version 3, the members would refuse such a key.
    let long = "k".repeat(2000);
    put(&client, &long, "v").await.unwrap();
    assert_eq!(get(&client, &long).await.as_deref(), Some("v"));
    assert!(ctl(&cluster, "cluster-version").starts_with("cluster version 7, held at 7\n"));
    let roles = ctl(&cluster, "role list");
    assert_eq!(roles.trim(), ClusterVersion::OLDEST.hold_role());
    cluster.members[0].wait_for_log("the cluster version is held at 1");
    ctl(&cluster, "cluster-version release");
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
}

/// Listens as a running member of an earlier release, whose answer to `/members` is `members`. Returns its
/// peer URL.
fn earlier_member(members: String, features: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            let asks_features = request.starts_with(b"GET /features");
            let answer = if asks_features { features } else { &members };
            let _ = stream.write_all(answer.as_bytes());
        }
    });
    url
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

/// Starts a mock member of the cluster `cluster_id`. `release` is a commit before 0.5.0. Returns its peer URL.
fn member_of(running: &Member, release: &str, cluster_id: &str) -> String {
    let listed = send(running.peer_port, "GET", "/members", "");
    let own_id = listed.header("x-etcd-cluster-id").unwrap();
    let head = listed.head.replace("http/1.0", "HTTP/1.0");
    let members = head.replace(own_id, cluster_id) + &listed.text();
    if release == "6837613" {
        let without_stamp = members.replace("x-varve-node:", "x-other:");
        return earlier_member(without_stamp, "HTTP/1.0 404 Not Found\r\n\r\n");
    }
    earlier_member(
        members,
        "HTTP/1.0 200 OK\r\n\r\nearly-compaction\n{\"follows\":6}\n",
    )
}

/// Unpacks a data directory of a release into `directory`. Returns its cluster's id.
fn unpack(release: &str, directory: &Path) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let archive = root.join(format!("../raft/tests/released/{release}-killed.tar.gz"));
    let archive = GzDecoder::new(File::open(archive).unwrap());
    tar::Archive::new(archive).unpack(directory).unwrap();
    let owner = fs::read_to_string(directory.join("member")).unwrap();
    let id = owner.lines().find_map(|line| line.strip_prefix("cluster "));
    id.unwrap().to_owned()
}

#[test]
fn a_node_exits_and_changes_no_file_if_a_member_of_a_release_before_0_5_answers() {
    let running = Cluster::start(1, &[]);
    for (release, has_data) in [("f28ace1", true), ("6837613", true), ("f28ace1", false)] {
        let folder = tempfile::tempdir().unwrap();
        let cluster_id = has_data.then(|| unpack(release, folder.path()));
        let before = contents(folder.path());
        let other = member_of(
            &running.members[0],
            release,
            cluster_id.as_deref().unwrap_or("1"),
        );
        let own = format!("http://127.0.0.1:{}", free_port());
        let flags = [
            "--name=keep",
            "--data-dir=.",
            &format!("--initial-advertise-peer-urls={own}"),
            &format!("--initial-cluster=keep={own},other={other}"),
        ];
        let (code, output) = run_to_end(&flags, folder.path());
        assert_eq!(code, Some(1), "{output}");
        let reason = format!("the member at {other} runs a release before 0.5.0");
        assert!(output.contains(&reason), "{output}");
        assert!(contents(folder.path()) == before, "{release}");
    }
}

#[test]
fn an_earlier_release_in_another_cluster_does_not_keep_a_node_from_upgrading() {
    let running = Cluster::start(1, &[]);
    let foreign = member_of(&running.members[0], "f28ace1", "1");
    let mut cluster = running.prepare_another(1, &[]);
    let member = &mut cluster.members[0];
    unpack("f28ace1", &member.data_dir);
    member.joins = Some(format!(
        "{}={},other={foreign}",
        member.name,
        member.peer_url()
    ));
    cluster.spawn(0);
    cluster.members[0].wait_for_log("upgraded the log's format");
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
    assert!(has_version(&cluster.members[0], 7));
}

#[test]
fn a_change_of_roots_password_does_not_make_its_hash_the_key_for_tokens() {
    const HASH: &str = "$2b$04$E/ezSmtUMOtBzDmXxyTPb.d4q2MB5Cj1cRRljSSv3SwC8k1Sdudou";
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
    enable_auth(&cluster.members[0]);
    let post = |authorization: &str, path: &str, body: &str| {
        let port = cluster.members[0].client_port;
        Answer::after(begin_as(port, authorization, ("POST", path), body)).status
    };
    let root = format!("Basic {}", STANDARD.encode("root:pw"));
    let hash = STANDARD.encode(HASH);
    let change = format!(r#"{{"name":"root","hashedPassword":"{hash}"}}"#);
    assert_eq!(post(&root, "/v3/auth/user/changepw", &change), 200);
    for revision in 1..8 {
        let revision = Caller::BY_TOKEN | revision;
        let issued = varve_raft::wall_clock().to_le_bytes();
        let content = [&revision.to_le_bytes()[..], &issued, b"root"].concat();
        let code = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, HASH.as_bytes()),
            &content,
        );
        let token = URL_SAFE_NO_PAD.encode([code.as_ref(), &content].concat());
        assert_eq!(post(&token, "/v3/kv/put", r#"{"key":"aw=="}"#), 401);
    }
}
