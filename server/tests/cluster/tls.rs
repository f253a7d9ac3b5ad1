//! Clusters with TLS. Member `nN` has the address 127.0.0.(10+N) for TLS, and plain HTTP for
//! clients on 127.0.0.1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use varve_client::tls::{ClientTls, Connector, TlsFiles};
use varve_client::{Client, ClientConfig};

use crate::common::certificates::{self, Authority, connector, https_get, replace};
use crate::common::{Cluster, Member, PATIENCE, free_port, get, put, run_varvectl, wait_until};

fn host(index: usize) -> String {
    format!("127.0.0.{}", 11 + index)
}

fn client_address(cluster: &Cluster, index: usize) -> String {
    format!("{}:{}", host(index), cluster.members[index].client_port)
}

fn peer_address(cluster: &Cluster, index: usize) -> String {
    format!("{}:{}", host(index), cluster.members[index].peer_port)
}

/// Gives the members `https` URLs, as in etcd's usual configurations. The first `founders` of them
/// are the initial cluster.
fn encrypt(cluster: &mut Cluster, founders: usize) {
    let all = 0..cluster.members.len();
    let peer = |index| format!("https://{}", peer_address(cluster, index));
    let named = |index: usize| format!("{}={}", cluster.members[index].name, peer(index));
    let list = |count: usize| (0..count).map(named).collect::<Vec<_>>().join(",");
    let extra = all.map(|index| {
        let client = client_address(cluster, index);
        let plain = cluster.members[index].endpoint();
        vec![
            format!("--listen-client-urls=https://{client},http://{plain}"),
            format!("--advertise-client-urls=https://{client}"),
            format!("--listen-peer-urls={}", peer(index)),
            format!("--initial-advertise-peer-urls={}", peer(index)),
            format!("--initial-cluster={}", list(founders.max(index + 1))),
        ]
    });
    let extra: Vec<_> = extra.collect();
    for (member, flags) in cluster.members.iter_mut().zip(extra) {
        member.extra = flags;
    }
}

/// Adds the flags that make a member use these certificate files on its client and peer ports.
fn certify(member: &mut Member, files: &TlsFiles) {
    for peer in ["", "peer-"] {
        member.extra.extend(certificates::flags(peer, files));
        // This flag has no effect if certificate files are given.
        member.extra.push(format!("--{peer}auto-tls=true"));
    }
}

/// Prepares members whose certificates name their own addresses.
fn prepare(count: usize, founders: usize) -> (Cluster, Authority) {
    let mut cluster = Cluster::prepare(count, &[]);
    let authority = Authority::new(cluster.path(), "ca");
    encrypt(&mut cluster, founders);
    for (index, member) in cluster.members.iter_mut().enumerate() {
        let files = authority.certify(&format!("n{}", index + 1), &[&host(index)]);
        certify(member, &files);
    }
    (cluster, authority)
}

fn client(cluster: &Cluster, connector: &Arc<Connector>) -> Client {
    let all = 0..cluster.members.len();
    let endpoints: Vec<_> = all
        .map(|index| format!("https://{}", client_address(cluster, index)))
        .collect();
    let config = ClientConfig {
        tls: Some(Arc::clone(connector)),
        ..ClientConfig::default()
    };
    Client::new(&endpoints, config).unwrap()
}

#[tokio::test]
async fn client_peer_and_metrics_ports_refuse_connections_without_a_valid_certificate() {
    let (mut cluster, authority) = prepare(3, 3);
    let list = authority.revoke(&[]);
    cluster
        .flags
        .push(format!("--client-crl-file={}", list.display()));
    let metrics = format!("127.0.0.11:{}", free_port());
    let flag = format!("--listen-metrics-urls=https://{metrics}");
    cluster.members[0].extra.push(flag);
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let alice = authority.certify("alice", &[]);
    let known = connector(alice.clone());
    let with_tls = client(&cluster, &known);
    put(&with_tls, "a", "1").await.unwrap();
    // The URL with plain HTTP on the loopback address serves too.
    assert_eq!(get(&cluster.members[2].client(), "a").await.unwrap(), "1");
    let warning = format!("http://{} admits everybody", cluster.members[2].endpoint());
    cluster.members[2].wait_for_log(&warning);
    let list = https_get(&known, &peer_address(&cluster, 0), "/members").await;
    assert!(list.unwrap().contains(&peer_address(&cluster, 2)));

    let nobody = TlsFiles {
        ca: Some(authority.file.clone()),
        ..TlsFiles::default()
    };
    let healthy = https_get(&known, &metrics, "/health").await;
    assert!(healthy.unwrap().starts_with("HTTP/1.1 200"));
    let other = Authority::new(cluster.path(), "other");
    let stranger = TlsFiles {
        ca: Some(authority.file.clone()),
        ..other.certify("mallory", &[])
    };
    for (files, reason) in [
        (nobody, "the client has no certificate"),
        (
            stranger,
            "the client's certificate is signed by an unknown authority",
        ),
    ] {
        let refused = connector(files);
        for address in [
            client_address(&cluster, 0),
            peer_address(&cluster, 0),
            metrics.clone(),
        ] {
            let reply = https_get(&refused, &address, "/version").await;
            assert!(reply.is_err(), "{reply:?}");
        }
        wait_until("all refusals are logged", || {
            cluster.members[0].log().matches(reason).count() == 3
        });
    }
    authority.revoke(&[&alice]);
    let address = client_address(&cluster, 0);
    let deadline = Instant::now() + PATIENCE;
    while !cluster.members[0]
        .log()
        .contains("the client's certificate has been revoked")
    {
        let _ = https_get(&known, &address, "/version").await;
        assert!(Instant::now() < deadline, "the list is not read again");
    }
    assert!(https_get(&known, &address, "/version").await.is_err());
    while https_get(&known, &metrics, "/metrics").await.is_ok() {
        assert!(
            Instant::now() < deadline,
            "the metrics port ignores the list"
        );
    }
    let mut plain = TcpStream::connect(client_address(&cluster, 0))
        .await
        .unwrap();
    plain
        .write_all(b"GET /version HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    let mut reply = String::new();
    plain.read_to_string(&mut reply).await.unwrap();
    assert!(reply.starts_with("HTTP/1.0 400") && reply.contains("https://"));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_is_refused_if_its_peer_certificate_names_another_host() {
    let (mut cluster, authority) = prepare(4, 3);
    // The third member shows a certificate of the right authority, but not its own.
    let own = cluster.members[2].extra.clone();
    let foreign = authority.certify("foreign", &["127.0.0.99"]);
    certify(&mut cluster.members[2], &foreign);
    for index in 0..3 {
        cluster.spawn(index);
    }
    let answers = |member: &Member| member.get("/health").0.contains(" 200 ");
    wait_until("two members serve", || {
        cluster.members[..2].iter().all(answers)
    });
    // The third member is refused if it connects to the others, and also if they connect to it.
    wait_until("the third one is refused", || {
        let logs = [0, 1].map(|index| cluster.members[index].log());
        let text = "names no host of its peer URLs https://127.0.0.13";
        logs.iter().all(|log| log.contains(text))
            && logs
                .concat()
                .contains("is for 127.0.0.99, not for 127.0.0.13")
    });
    assert!(!answers(&cluster.members[2]));
    cluster.members[2].kill();
    cluster.members[2].extra = own;
    cluster.spawn(2);
    cluster.wait_healthy();

    // A request to confirm that a member may leave needs that member's own certificate.
    let known = connector(authority.certify("alice", &[]));
    let second = connector(authority.certify("second", &[&host(1)]));
    let endpoint = cluster.members[1].endpoint();
    let status = cluster.members[1].client().status(&endpoint).await;
    let id = status.unwrap().header.member_id;
    let path = format!("/members?confirm=true&leaves={id:x}");
    for (connector, certainty) in [(&known, "unconfirmed"), (&second, "confirmed")] {
        let reply = https_get(connector, &peer_address(&cluster, 0), &path).await;
        let reply = reply.unwrap().to_lowercase();
        let header = format!("x-varve-members: {certainty}");
        assert!(reply.contains(&header), "{reply}");
    }

    let client = client(&cluster, &known);
    let url = format!("https://{}", peer_address(&cluster, 3));
    client.member_add(&[url], false).await.unwrap();
    // The member's own advertised peer URL overrides its entry in `--initial-cluster`.
    cluster.members[3].joins = Some("n4=https://127.0.0.14:1".to_owned());
    cluster.spawn(3);
    cluster.wait_healthy();
    // A member that has lost its data is replaced, and receives the store.
    cluster.members[1].kill();
    std::fs::remove_dir_all(&cluster.members[1].data_dir).unwrap();
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

#[tokio::test]
async fn a_certificate_without_a_host_or_a_known_user_works_for_peers_and_health_probes() {
    let (mut cluster, authority) = prepare(2, 2);
    let files = authority.certify("member", &[]);
    let cert = files.cert.as_ref().unwrap();
    let key = files.key.as_ref().unwrap();
    cluster.flags = vec![
        format!("--peer-client-cert-file={}", cert.display()),
        format!("--peer-client-key-file={}", key.display()),
        "--experimental-peer-skip-client-san-verification".to_owned(),
    ];
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.members[1].wait_for_log("established TCP streaming connection with remote peer");
    let plain = format!("--endpoints={}", cluster.members[0].endpoint());
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let arguments: Vec<_> = [&*plain].into_iter().chain(line.split(' ')).collect();
        let (_, error, code) = run_varvectl(&arguments);
        assert_eq!(code, Some(0), "{error}");
    }
    let probe = client(&cluster, &connector(files));
    probe.member_list(true).await.unwrap();
    probe.alarm_list().await.unwrap();
    let denied = probe.get(b"health").await.unwrap_err();
    assert!(denied.to_string().contains("permission denied"), "{denied}");
}

/// Clients that send requests continuously: one puts over a long-lived connection, and the others
/// open a new connection for each health check.
struct Load {
    ends: Arc<AtomicBool>,
    requests: Arc<AtomicUsize>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster, known: &Arc<Connector>) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let requests = Arc::default();
        let lasting = client(cluster, known);
        let lasting = {
            let ends = Arc::clone(&ends);
            let requests = Arc::clone(&requests);
            tokio::spawn(async move {
                while !ends.load(Ordering::Relaxed) {
                    put(&lasting, "a", "1").await.unwrap();
                    AtomicUsize::fetch_add(&requests, 1, Ordering::Relaxed);
                }
            })
        };
        let mut tasks = vec![lasting];
        for index in 0..cluster.members.len() {
            let address = client_address(cluster, index);
            let ends = Arc::clone(&ends);
            let known = Arc::clone(known);
            tasks.push(tokio::spawn(async move {
                while !ends.load(Ordering::Relaxed) {
                    let reply = https_get(&known, &address, "/health").await.unwrap();
                    assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");
                }
            }));
        }
        Self {
            ends,
            requests,
            tasks,
        }
    }

    async fn end(self) {
        let deadline = Instant::now() + PATIENCE;
        let has_enough = || self.requests.load(Ordering::Relaxed) > 100;
        while !has_enough() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.ends.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
        assert!(self.requests.load(Ordering::Relaxed) > 100);
    }
}

/// Waits until every member has reloaded the certificate files of its client port, and the clients
/// have reloaded theirs.
async fn reloaded(cluster: &Cluster, times: usize) {
    let deadline = Instant::now() + PATIENCE;
    let has_reloaded = |member: &Member| member.log().matches("reloaded ").count() >= times;
    while !cluster.members.iter().all(has_reloaded) {
        assert!(Instant::now() < deadline, "the files are not read again");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Members and clients check their files once a second.
    tokio::time::sleep(Duration::from_millis(1500)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn certificates_and_their_authority_are_replaced_under_load() {
    let (mut cluster, old) = prepare(3, 3);
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let known = connector(old.certify("alice", &[]));
    let load = Load::start(&cluster, &known);
    let new = Authority::new(cluster.path(), "new");
    replace(&old.file, &(old.pem() + &new.pem()));
    reloaded(&cluster, 1).await;
    for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        new.certify(name, &[&host(index)]);
    }
    new.certify("alice", &[]);
    reloaded(&cluster, 2).await;
    replace(&old.file, &new.pem());
    reloaded(&cluster, 3).await;
    // After an invalid CA file, the members keep using the earlier certificates.
    replace(&old.file, "-----BEGIN CERTIFICATE-----\n");
    wait_until_logged(&cluster, "still using the earlier certificates: ").await;
    replace(&old.file, &new.pem());
    load.end().await;

    let late = old.certify("late", &[]);
    let reply = https_get(&connector(late), &client_address(&cluster, 0), "/health").await;
    assert!(reply.is_err(), "the old authority is trusted: {reply:?}");
    // Members find each other with the new certificates.
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
}

async fn wait_until_logged(cluster: &Cluster, text: &str) {
    let deadline = Instant::now() + PATIENCE;
    while !cluster
        .members
        .iter()
        .all(|member| member.log().contains(text))
    {
        assert!(Instant::now() < deadline, "no member logs {text:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn unfinished_tls_handshakes_do_not_delay_other_clients() {
    let (mut cluster, authority) = prepare(1, 1);
    cluster.spawn(0);
    cluster.wait_healthy();
    let address = client_address(&cluster, 0);
    let mut unfinished = Vec::new();
    for _ in 0..500 {
        let mut socket = TcpStream::connect(&address).await.unwrap();
        // Send only the beginning of a TLS handshake record.
        socket.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
        unfinished.push(socket);
    }
    let known = connector(authority.certify("alice", &[]));
    let reply = https_get(&known, &address, "/health").await.unwrap();
    assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");
    // The reply did not wait for any of these handshakes to time out.
    for socket in &unfinished {
        let read = socket.try_read(&mut [0; 64]).map_err(|error| error.kind());
        assert_eq!(read, Err(std::io::ErrorKind::WouldBlock));
    }
    for mut socket in unfinished {
        let ended = tokio::time::timeout(PATIENCE, socket.read(&mut [0; 64])).await;
        ended.expect("the node closes the connection").ok();
    }
}

#[tokio::test]
async fn a_cluster_works_with_self_signed_certificates_from_auto_tls() {
    let mut cluster = Cluster::prepare(3, &["--auto-tls", "--peer-auto-tls"]);
    encrypt(&mut cluster, 3);
    for index in 0..3 {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let anyone = ClientTls {
        skip_verify: true,
        ..ClientTls::default()
    };
    let client = client(&cluster, &Connector::new(anyone).unwrap());
    put(&client, "a", "1").await.unwrap();
}

#[test]
fn the_metrics_report_the_expiry_time_of_the_certificates_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let cert = |line: &str| {
        let dir = ["cert", "--force", "--dir", folder.path().to_str().unwrap()];
        let (_, error, code) =
            run_varvectl(&Vec::from_iter(dir.into_iter().chain(line.split(' '))));
        assert_eq!(code, Some(0), "{error}");
    };
    let path = |name: &str| folder.path().join(name);
    cert("ca --days 30");
    cert("member n=127.0.0.11 --days 2");
    cert("member new=127.0.0.11 --days 365");
    let files = TlsFiles {
        cert: Some(path("n.pem")),
        key: Some(path("n-key.pem")),
        ca: Some(path("ca.pem")),
        crl: None,
    };
    let mut cluster = Cluster::prepare(1, &[]);
    encrypt(&mut cluster, 1);
    certify(&mut cluster.members[0], &files);
    cluster.spawn(0);
    cluster.wait_healthy();
    let member = &cluster.members[0];
    let days = |labels: &str| {
        let end = member.metric(&format!(
            "varve_certificate_expiry_timestamp_seconds{{{labels}}}"
        ));
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        ((end - now) / 86_400.0).round() as i64
    };
    let own = r#"port="client""#;
    assert_eq!([own, r#"port="peer""#].map(days), [2, 2]);
    assert_eq!(days(r#"port="client",of="authority""#), 30);

    std::fs::rename(path("new.pem"), path("n.pem")).unwrap();
    wait_until("the node refuses a certificate without its key", || {
        assert_eq!(days(own), 2);
        member
            .log()
            .contains("still using the earlier certificates")
    });
    assert_eq!(days(own), 2);
    std::fs::rename(path("new-key.pem"), path("n-key.pem")).unwrap();
    wait_until("the metric follows", || days(own) == 365);
}
