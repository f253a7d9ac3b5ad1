//! Clients on Unix sockets.

use std::path::Path;

use varve_client::http::{HttpClient, Method, url_at};
use varve_client::tls::TlsFiles;
use varve_client::{Client, ClientConfig, V2Client};

use crate::common::certificates::{Authority, connector, flags};
use crate::common::{Cluster, PATIENCE, get, put, run_to_end, varvectl, wait_until};

/// Prepares a node whose only client URL is `url`.
fn prepare(url: &str) -> Cluster {
    Cluster::prepare(
        1,
        &["--listen-client-urls", url, "--advertise-client-urls", url],
    )
}

fn start(cluster: &mut Cluster) {
    let starts = |cluster: &Cluster| cluster.members[0].log().matches("ready to serve").count();
    let before = starts(cluster);
    cluster.spawn(0);
    wait_until("the node is ready", || starts(cluster) > before);
}

/// Returns the output of a node that must not start.
fn refusal(cluster: &Cluster, flag: &str) -> String {
    let arguments = cluster.arguments(0);
    let arguments: Vec<_> = arguments.iter().map(String::as_str).chain([flag]).collect();
    let (code, text) = run_to_end(&arguments, cluster.path());
    assert!(matches!(code, Some(1 | 2)), "{text}");
    text
}

fn url(file: &Path) -> String {
    format!("unix://{}", file.display())
}

fn client(url: &str, files: Option<TlsFiles>) -> Client {
    let config = ClientConfig {
        dial_timeout: PATIENCE,
        command_timeout: PATIENCE,
        tls: files.map(connector),
        ..ClientConfig::default()
    };
    Client::new(&[url], config).unwrap()
}

async fn status(url: &str, path: &str, files: Option<TlsFiles>) -> Option<u16> {
    let mut http = HttpClient::new(PATIENCE);
    let url = url_at(url, path);
    http.tls = files.map(connector);
    let reply = http.send(Method::GET, &url, "", String::new()).await;
    reply.ok().map(|reply| reply.status)
}

#[tokio::test]
async fn clients_and_metrics_are_served_on_unix_sockets() {
    let mut cluster = prepare("unix://localhost:1");
    let [binary, http, metrics] =
        ["localhost:1", "http %41.sock", "metrics"].map(|name| url(&cluster.path().join(name)));
    cluster.flags.extend([
        format!("--listen-client-http-urls={http}"),
        format!("--listen-metrics-urls={metrics}"),
        "--enable-v2".to_owned(),
    ]);
    start(&mut cluster);
    // The value is larger than a socket buffer.
    let value = "v".repeat(1 << 20);
    put(&client(&binary, None), "a", &value).await.unwrap();
    let mut command = varvectl();
    command.args(["--dial-timeout=30s", "--command-timeout=30s"]);
    command.args(["--endpoints=unix://localhost:1", "get", "a"]);
    let output = command.current_dir(cluster.path()).output().unwrap();
    assert!(output.stdout == format!("a\n{value}\n").as_bytes());
    assert_eq!(status(&metrics, "/metrics", None).await, Some(200));
    let v2 = V2Client::new(vec![http], HttpClient::new(PATIENCE));
    let members = v2.members().await.unwrap();
    assert_eq!(members[0].client_urls, ["unix://localhost:1"]);
}

#[tokio::test]
async fn a_stale_socket_is_replaced_but_a_live_socket_or_a_regular_file_is_not() {
    let mut cluster = prepare("unix://a.sock");
    let file = cluster.path().join("a.sock");
    let same = format!("--listen-client-urls={}", url(&file));
    let other = cluster.prepare_another(1, &[]);
    start(&mut cluster);
    assert!(refusal(&other, &same).contains("the socket is in use"));
    put(&client(&url(&file), None), "a", "1").await.unwrap();

    cluster.members[0].kill();
    assert!(file.exists());
    start(&mut cluster);
    assert_eq!(get(&client(&url(&file), None), "a").await.unwrap(), "1");
    assert!(cluster.members[0].signal("TERM").success());
    assert!(!file.exists());

    start(&mut cluster);
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, "kept").unwrap();
    assert!(cluster.members[0].signal("TERM").success());
    assert!(refusal(&other, &same).contains("is not a socket"));
    assert_eq!(std::fs::read(&file).unwrap(), b"kept");
}

#[tokio::test]
async fn tls_and_the_host_whitelist_apply_to_unix_sockets() {
    let mut cluster = prepare("unixs://node:1,unixs://other,unix://plain");
    let authority = Authority::new(cluster.path(), "ca");
    let files = authority.certify("node", &["node"]);
    cluster.flags.extend(flags("", &files));
    cluster.flags.push("--host-whitelist=node".to_owned());
    let text = refusal(&cluster, "--listen-client-urls=unix://plain");
    assert!(text.contains("--client-cert-auth: use unixs://"), "{text}");
    start(&mut cluster);

    let [node, other] =
        ["node:1", "other"].map(|name| format!("unixs://{}/{name}", cluster.path().display()));
    let own = || Some(files.clone());
    put(&client(&node, own()), "a", "1").await.unwrap();
    assert_eq!(status(&node, "/version", own()).await, Some(200));
    assert_eq!(status(&other, "/version", own()).await, None);
    let anonymous = TlsFiles {
        cert: None,
        key: None,
        ..files
    };
    assert_eq!(status(&node, "/version", Some(anonymous)).await, None);
    let plain = url(&cluster.path().join("plain"));
    assert_eq!(status(&plain, "/v2/keys", None).await, Some(421));
}

#[test]
fn invalid_unix_socket_urls_fail_startup_with_the_reason() {
    let cluster = Cluster::prepare(1, &[]);
    let long = format!("--listen-client-urls=unix://{}", "a".repeat(108));
    for (flag, expected) in [
        ("--listen-peer-urls=unix://a:1", "only for clients"),
        ("--initial-cluster=n2=unixs://a:1", "only for clients"),
        ("--listen-client-urls=unix://", "must name a file"),
        (&long, "at most 107 bytes"),
        ("--listen-client-urls=unix://no/a", "unix://no/a: No such"),
        ("--listen-client-urls=unixs://a", "needs --cert-file"),
    ] {
        let text = refusal(&cluster, flag);
        assert!(text.contains(expected), "{flag}: {text}");
    }
}
