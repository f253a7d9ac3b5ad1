//! Tests of cross-origin requests and DNS rebinding from web pages.

use crate::common::http::{Answer, begin_with, send};
use crate::common::{Cluster, Member, wait_until};
use crate::http::v3::{enable_users, post, post_as};

const PUT: &str = r#"{"key":"YQ==","value":"Yg=="}"#;
const GET: &str = r#"{"key":"YQ=="}"#;
const BROWSER: &str = "Accept: text/html";

fn ask(member: &Member, headers: &str, request: (&str, &str), body: &str) -> Answer {
    Answer::after(begin_with(member.client_port, headers, request, body))
}

/// Requests a path with the given `Host` header.
fn ask_host(member: &Member, host: &str, request: (&str, &str)) -> (u16, String) {
    let reply = ask(member, &format!("Host: {host}\r\n{BROWSER}"), request, GET);
    (reply.status, reply.body())
}

#[test]
fn a_cross_origin_request_changes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let user = r#"{"name":"root","user":"root","password":"pw"}"#;
    for origin in ["https://a.example", "http://test:8080", "null"] {
        let headers = format!("Host: test\r\nOrigin: {origin}\r\n{BROWSER}");
        for (method, path, body) in [
            ("POST", "/v3/kv/put", PUT),
            ("POST", "/v3/auth/user/add", user),
            ("PUT", "/v2/keys/a", "value=b"),
            ("POST", "/v2/keys/a", "value=b"),
            ("PUT", "/v2/auth/users/root", user),
            ("OPTIONS", "/v3/kv/put", ""),
            ("GET", "/", ""),
        ] {
            let refused = ask(member, &headers, (method, path), body);
            assert_eq!(refused.status, 403, "{origin} {method} {path}");
            assert!(!refused.head.contains("access-control"));
            assert!(refused.body().contains("add the origin to --cors"));
        }
        assert_eq!(ask(member, &headers, ("GET", "/health"), "").status, 200);
    }
    let status = post(member, "maintenance/status", "{}").1;
    assert!(status.contains(r#""revision":"1""#), "{status}");
    assert!(!post(member, "auth/user/list", "{}").1.contains("root"));
    for own in [
        "Host: test",
        "Host: test\r\nOrigin: http://test",
        "Host: test\r\nOrigin: https://test",
        "Host: 10.0.0.1:2379\r\nOrigin: https://a.example\r\nSec-Fetch-Site: same-origin",
    ] {
        let done = ask(member, own, ("POST", "/v3/kv/put"), PUT);
        assert_eq!(done.status, 200, "{own}");
    }
    let join = begin_with(
        member.peer_port,
        "Host: test\r\nOrigin: http://test",
        ("POST", "/members/join"),
        "{}",
    );
    assert_eq!(Answer::after(join).status, 403);
}

#[test]
fn web_pages_may_use_the_api_if_their_origin_is_allowed() {
    let page = "Host: test\r\nOrigin: https://a.example";
    let cluster = Cluster::start(1, &["--cors", "*"]);
    for (path, status) in [("/v3/kv/put", 200), ("/v3/none", 404), ("/health", 405)] {
        let reply = ask(&cluster.members[0], page, ("POST", path), PUT);
        assert_eq!(reply.status, status);
        let all = "access-control-allow-origin: *\r\n";
        assert!(reply.head.contains(all), "{path}");
    }
    for (listed, status) in [("https://a.example", 200), ("https://b.example", 403)] {
        let some = cluster.start_another(1, &["--cors", listed]);
        let reply = ask(&some.members[0], page, ("POST", "/v3/kv/put"), PUT);
        assert_eq!(reply.status, status, "{listed}");
        let own = "access-control-allow-origin: https://a.example\r\n";
        assert_eq!(reply.head.contains(own), status == 200, "{listed}");
    }
}

#[test]
fn a_web_page_cannot_read_data_through_dns_rebinding() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]);
    let member = &cluster.members[0];
    let read = ("POST", "/v3/kv/range");
    for request in [
        read,
        ("GET", "/v2/keys"),
        ("GET", "/"),
        ("DELETE", "/v2/keys/a"),
    ] {
        let (status, text) = ask_host(member, "Attacker.example.com:2379", request);
        assert_eq!(status, 421, "{request:?}");
        assert!(text.contains("is not in --host-whitelist"), "{text}");
    }
    let warnings = || member.log().matches("requests for the host").count();
    wait_until("the log has a warning", || warnings() > 0);
    assert_eq!(warnings(), 1);
    for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
        let (status, _) = ask_host(member, "attacker.example.com", ("GET", path));
        assert_eq!(status, 200, "{path}");
    }
    for host in [
        "localhost:1",
        "127.0.0.1",
        "node1",
        "varve.default.svc.cluster.local",
    ] {
        assert_eq!(ask_host(member, host, read).0, 200, "{host}");
    }

    // A host name is allowed once a member advertises it.
    assert_eq!(ask_host(member, "n2.example.com", read).0, 421);
    let urls = r#"{"peerURLs":["http://n2.example.com:2380"],"isLearner":true}"#;
    assert_eq!(post(member, "cluster/member/add", urls).0, 200);
    assert_eq!(ask_host(member, "N2.example.com.", read).0, 200);

    // With authentication, a rebinding page fails for lack of a password. Guest access needs no
    // password, so the host check applies again once `/v2` admits guests.
    let root = enable_users(member);
    assert_eq!(ask_host(member, "attacker.example.com", read).0, 400);
    assert_eq!(post_as(member, &root, "auth/disable", "{}").0, 200);
    let enabled = send(member.client_port, "PUT", "/v2/auth/enable", "");
    assert_eq!(enabled.status, 200);
    assert_eq!(ask_host(member, "attacker.example.com", read).0, 421);
}

#[test]
fn browsers_do_not_cache_replies_with_data() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for (request, caching) in [
        (("POST", "/v3/kv/range"), "no-store"),
        (("POST", "/v3/auth/authenticate"), "no-store"),
        (("GET", "/v2/keys"), "no-store"),
        (("GET", "/"), "no-cache"),
    ] {
        let reply = ask(member, &format!("Host: test\r\n{BROWSER}"), request, GET);
        let caching = format!("\r\ncache-control: {caching}\r\n");
        assert!(reply.head.contains(&caching), "{request:?}: {}", reply.head);
        assert!(
            reply
                .head
                .contains("\r\nx-content-type-options: nosniff\r\n")
        );
    }
}
