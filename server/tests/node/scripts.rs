//! Endpoints, URLs and requests as scripts build them.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::common::{self, Cluster, PATIENCE, run_to_end, run_varvectl, wait_until};

/// Sends a request and then closes the sending side of the connection, as `nc` does. Returns the
/// whole reply.
fn half_closed(port: u16, request: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("HTTP/1.1\r\nHost: test\r\nContent-Length: {}", body.len());
    let request = format!("{request} {head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

#[test]
fn a_client_that_closes_its_sending_side_is_answered() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for (request, body, text) in [
        ("PUT /v2/keys/a?value=1", "", r#""action":"set""#),
        ("GET /v2/keys/a?wait=true&waitIndex=2", "", r#""value":"1""#),
        ("GET /health", "", r#""health":"true""#),
        ("POST /v3/kv/put", r#"{"key":"YQ=="}"#, "revision"),
        ("POST /v3/kv/range", r#"{"key":"YQ=="}"#, r#""count":"1""#),
        ("POST /v3/lease/keepalive", r#"{"ID":1}"#, "result"),
    ] {
        for _ in 0..10 {
            let reply = half_closed(member.client_port, request, body);
            assert!(reply.contains(text), "{request}: {reply}");
        }
    }
    let reply = half_closed(member.peer_port, "GET /members?confirm=true", "");
    assert!(reply.contains(&member.peer_url()), "{reply}");
    // The node closes a watch after the half-close, because it cannot tell a half-close from a
    // disconnect.
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    let reply = half_closed(member.client_port, "POST /v3/watch", watch);
    assert!(reply.contains("events"), "{reply}");
    wait_until("the watch ends", || {
        member.metric("etcd_debugging_mvcc_watcher_total") == 0.0
    });
}

#[test]
fn a_json_watch_is_created_and_closed_if_its_request_and_the_clients_fin_share_a_packet() {
    let cluster = Cluster::start(1, &[]);
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members[0].client_port)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = "HTTP/1.1\r\nHost: test\r\n";
    write!(stream, "GET /version {head}\r\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();

    socket2::SockRef::from(&stream).set_tcp_cork(true).unwrap();
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let length = format!("Content-Length: {}", watch.len());
    write!(stream, "POST /v3/watch {head}{length}\r\n\r\n{watch}").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert!(replies.contains("created"), "{replies}");
}

#[tokio::test]
async fn endpoints_may_have_commas_quotes_capitals_and_paths() {
    let cluster = Cluster::start(1, &[]);
    let address = cluster.members[0].endpoint();
    for form in [
        ",@",
        "@,",
        "\"@\"",
        "HTTP://@",
        "http://@/v3/",
        "['@', '@']",
    ] {
        let list = form.replace('@', &address);
        let client = common::client(std::slice::from_ref(&list));
        common::put(&client, "a", form).await.unwrap();
        let (value, errors, _) = run_varvectl(&["--endpoints", &list, "get", "a"]);
        assert_eq!(value, format!("a\n{form}\n"), "{errors}");
        let (_, errors, code) = run_varvectl(&["--endpoints", &list, "endpoint", "health"]);
        assert_eq!(code, Some(0), "{form}: {errors}");
    }
    let (_, errors, code) = run_varvectl(&["--endpoints", ",", "endpoint", "health"]);
    assert!(code != Some(0) && errors.contains("endpoint"), "{errors}");
}

#[test]
fn listen_urls_may_share_a_port_only_if_they_have_the_same_scheme_and_purpose() {
    let mut cluster = Cluster::prepare(1, &["--auto-tls"]);
    let port = cluster.members[0].client_port;
    let http = format!("http://127.0.0.1:{port}");
    let https = format!("https://127.0.0.1:{port}");
    for (flag, collision) in [
        (
            format!("--listen-client-urls={http},{https}"),
            format!("{https} for clients collides with {http} for clients"),
        ),
        (
            format!("--listen-metrics-urls={http}"),
            format!("{http} for metrics collides with {http} for clients"),
        ),
    ] {
        let arguments = cluster.arguments(0);
        let arguments: Vec<_> = arguments
            .iter()
            .chain([&flag])
            .map(String::as_str)
            .collect();
        let (code, said) = run_to_end(&arguments, cluster.path());
        assert!(code == Some(1) && said.contains(&collision), "{said}");
    }
    let urls = format!("{http},{http},http://localhost:{port},http://0.0.0.0:{port}");
    cluster.flags.push(format!("--listen-client-urls={urls}"));
    cluster.spawn(0);
    cluster.wait_healthy();
}

#[test]
fn a_duplicate_member_name_is_a_warning_in_member_add_and_an_error_at_startup() {
    let cluster = Cluster::found(1, 2, &[]);
    let [first, second] = [0, 1].map(|index| cluster.members[index].peer_url());
    let endpoint = cluster.members[0].endpoint();
    let add = ["--endpoints", &endpoint, "member", "add", "n1"];
    let (_, warning, code) = run_varvectl(&[&add[..], &["--peer-urls", &second]].concat());
    assert!(
        code == Some(0) && warning.contains("same name"),
        "{warning}"
    );
    for state in ["existing", "new"] {
        let mut arguments = cluster.arguments(1);
        arguments.extend([
            "--name=n1".to_owned(),
            format!("--initial-cluster=n1={first},n1={second}"),
            format!("--initial-cluster-state={state}"),
        ]);
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let (code, said) = run_to_end(&arguments, cluster.path());
        assert!(code == Some(1) && said.contains("same name"), "{said}");
    }
}
