//! Users over HTTP.

use std::time::{Duration, Instant};

use varve_protocol::{AuthenticateRequest, Flags, Request};

use crate::common::http::{Answer, begin_as};
use crate::common::{Cluster, Member, wait_until};
use crate::node::protocol::Raw;

use super::{log_in, post, post_as};

const FLAGS: [&str; 2] = ["--bcrypt-cost", "4"];

/// Adds root, and joe who may use the key `a`. Returns a token of root.
pub(crate) fn enable(member: &Member) -> String {
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", r#"{"name":"joe","password":"pw"}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
        (
            "auth/role/grant",
            r#"{"name":"r","perm":{"permType":"READWRITE","key":'a'}}"#,
        ),
        ("auth/user/grant", r#"{"user":"joe","role":"r"}"#),
        ("auth/enable", "{}"),
    ] {
        let (status, reply) = post(member, path, body);
        assert_eq!(status, 200, "{path}: {reply}");
    }
    log_in(member, "root", "pw")
}

/// A change that one member acknowledges takes effect at all others at once.
#[test]
fn all_members_know_the_same_users() {
    let cluster = Cluster::start(3, &FLAGS);
    let [first, second, third] = &cluster.members[..] else {
        panic!("there are three");
    };
    let root = enable(first);
    for round in 0..20 {
        let token = log_in(second, "joe", "pw");
        let read = |key: &str| post_as(third, &token, "kv/range", &format!(r#"{{"key":{key}}}"#)).0;
        assert_eq!((read("'a'"), read("'b'")), (200, 403));
        let role = format!(r#"{{"name":"r{round}"}}"#);
        let grant = format!(r#"{{"name":"r{round}","perm":{{"key":'b'}}}}"#);
        let user = format!(r#"{{"user":"joe","name":"joe","role":"r{round}"}}"#);
        for (path, body, status) in [
            ("auth/role/add", &role, 403),
            ("auth/role/grant", &grant, 403),
            ("auth/user/grant", &user, 200),
            ("auth/user/revoke", &user, 403),
        ] {
            assert_eq!(post_as(first, &root, path, body).0, 200);
            assert_eq!(read("'b'"), status, "after {path}");
        }
    }
    let change = r#"{"name":"joe","password":"new"}"#;
    let token = log_in(second, "joe", "pw");
    assert_eq!(post_as(first, &root, "auth/user/changepw", change).0, 200);
    assert_eq!(post_as(third, &token, "kv/range", r#"{"key":'a'}"#).0, 401);
    log_in(second, "joe", "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_not_yet_applied_auth_enable_accepts_a_new_token() {
    let cluster = Cluster::start(3, &FLAGS);
    let leader = cluster.leader().await;
    let [leader, late] = [0, 1].map(|step| &cluster.members[(leader + step) % 3]);
    assert_eq!(use_token(late, "means nothing yet"), 200);
    let mut binary = Raw::connect(late.client_port);
    late.pause();
    let token = enable(leader);
    let requests = [&token, "Basic cm9vdDpwdw=="].map(|login| {
        let request = ("POST", "/v3/kv/range");
        begin_as(late.client_port, login, request, r#"{"key":"YQ=="}"#)
    });
    let login = AuthenticateRequest {
        token,
        ..AuthenticateRequest::default()
    };
    binary.request(1, &Request::Authenticate(login));
    late.send_signal("CONT");
    let statuses = requests.map(|it| Answer::after(it).status);
    let is_refused = binary.next().unwrap().header.flags.has(Flags::ERROR);
    assert_eq!((statuses, is_refused), ([200, 200], false));
}

/// Returns the status of a request with a token.
fn use_token(member: &Member, token: &str) -> u16 {
    post_as(member, token, "kv/range", r#"{"key":'a'}"#).0
}

/// Uses a token until more than its time to live has passed since the login.
fn outlive_login(member: &Member, token: &str, ttl: Duration) {
    // Add a second, because the token records the time of the login in whole seconds.
    let end = Instant::now() + ttl + Duration::from_secs(1);
    while Instant::now() < end {
        assert_eq!(use_token(member, token), 200);
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn using_a_token_at_one_member_extends_its_ttl_at_all_members() {
    let flags = ["--bcrypt-cost", "4", "--auth-token-ttl", "4"];
    let mut cluster = Cluster::start(3, &flags);
    let unused = enable(&cluster.members[0]);
    let token = log_in(&cluster.members[0], "joe", "pw");
    outlive_login(&cluster.members[0], &token, Duration::from_secs(4));
    // Restart the second member without its local record of when tokens were last used.
    cluster.members[1].kill();
    let _ = std::fs::remove_file(cluster.members[1].files().join("tokens"));
    cluster.spawn(1);
    wait_until("the second member is back", || {
        assert_eq!(use_token(&cluster.members[0], &token), 200);
        cluster.members[1].get("/health").0.contains(" 200 ")
    });
    assert_eq!(use_token(&cluster.members[1], &token), 200);
    for member in &cluster.members {
        assert_eq!(use_token(member, &unused), 401);
    }
    // The token stays valid at the other members after the member at which it was used has failed.
    cluster.members[0].kill();
    assert_eq!(use_token(&cluster.members[2], &token), 200);
}

#[test]
fn a_recently_used_token_stays_valid_after_a_crash() {
    let flags = ["--bcrypt-cost", "4", "--auth-token-ttl", "5"];
    let mut cluster = Cluster::start(1, &flags);
    let unused = enable(&cluster.members[0]);
    let token = log_in(&cluster.members[0], "joe", "pw");
    outlive_login(&cluster.members[0], &token, Duration::from_secs(5));
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(use_token(&cluster.members[0], &token), 200);
    assert_eq!(use_token(&cluster.members[0], &unused), 401);
}

#[test]
fn a_watch_over_http_is_cancelled_when_its_user_loses_access() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let root = enable(member);
    let token = log_in(member, "joe", "pw");
    let put = || assert_eq!(post_as(member, &root, "kv/put", r#"{"key":'a'}"#).0, 200);
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let watch = begin_as(member.client_port, &token, ("POST", "/v3/watch"), body);
    let mut watch = Answer::after(watch);
    assert!(watch.chunk().unwrap().contains("\"created\":true"));
    put();
    assert!(watch.chunk().unwrap().contains("\"events\""));
    let revoke = r#"{"name":"joe","role":"r"}"#;
    assert_eq!(post_as(member, &root, "auth/user/revoke", revoke).0, 200);
    put();
    let last = watch.chunk().unwrap();
    assert!(
        last.contains("desc = etcdserver: permission denied"),
        "{last}"
    );
    assert!(!last.contains("events"), "{last}");
}

#[test]
fn the_v2_api_has_the_same_users() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let root = "Basic cm9vdDpwdw==";
    let ask = |user: &str, method: &str, path: &str, body: &str| {
        let reply = Answer::after(begin_as(member.client_port, user, (method, path), body));
        (reply.status, reply.body())
    };
    let add = r#"{"user":"root","password":"pw"}"#;
    assert_eq!(ask("", "PUT", "/v2/auth/users/root", add).0, 201);
    assert_eq!(ask("", "PUT", "/v2/auth/enable", "").0, 200);
    assert_eq!(
        ask("", "PUT", "/v2/keys/a?value=1", "").0,
        201,
        "as a guest"
    );
    let revoke = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    assert_eq!(ask("", "PUT", "/v2/auth/roles/guest", revoke).0, 401);
    assert_eq!(ask(root, "PUT", "/v2/auth/roles/guest", revoke).0, 200);
    let denied = r#"{"errorCode":110,"message":"The request requires user authentication","cause":"Insufficient credentials","index":0}"#;
    for (method, path) in [
        ("GET", "/v2/keys/a"),
        ("GET", "/v2/keys/a?wait=true"),
        ("PUT", "/v2/keys/a?value=2"),
        ("DELETE", "/v2/keys/a"),
    ] {
        let (status, body) = ask("", method, path, "");
        assert_eq!((status, body.trim_end()), (401, denied), "{method} {path}");
        assert_eq!(
            ask("Basic cm9vdDp4", method, path, "").0,
            401,
            "a wrong password"
        );
    }
    let role = r#"{"role":"r","permissions":{"kv":{"read":["/d/*"],"write":["/d/*"]}}}"#;
    assert_eq!(ask(root, "PUT", "/v2/auth/roles/r", role).0, 201);
    let joe = r#"{"user":"joe","password":"pw","roles":["r"]}"#;
    let (status, added) = ask(root, "PUT", "/v2/auth/users/joe", joe);
    assert_eq!(
        (status, added.trim_end()),
        (201, r#"{"user":"joe","roles":["r"]}"#)
    );
    assert_eq!(ask(root, "PUT", "/v2/keys/d?dir=true", "").0, 201);
    let joe = "Basic am9lOnB3";
    assert_eq!(ask(joe, "PUT", "/v2/keys/d/x?value=1", "").0, 201);
    assert_eq!(ask(joe, "GET", "/v2/keys/d/x", "").0, 200);
    assert_eq!(ask(joe, "GET", "/v2/keys/a", "").0, 401);
    assert_eq!(ask(joe, "GET", "/v2/keys/?recursive=true", "").0, 401);
    // In the v3 API, the same user has the same permissions for the keys behind the prefix.
    for (key, status) in [("_varve/v2/d/x", 200), ("_varve/v2/a", 403), ("/d/x", 403)] {
        let range = format!(r#"{{"key":'{key}'}}"#);
        assert_eq!(post_as(member, joe, "kv/range", &range).0, status, "{key}");
    }
    // As in etcd, the role's key pattern covers the directory `/d/` with its slash, but not the key
    // `/d`.
    for (user, method, path, status) in [
        (joe, "GET", "d", 401),
        (joe, "GET", "d/", 200),
        (joe, "GET", "d/?recursive=true&wait=true&waitIndex=1", 200),
        (joe, "POST", "d/?value=1", 201),
        (joe, "DELETE", "d/?recursive=true", 200),
        (joe, "GET", "d/", 404),
        (joe, "PUT", "d/y/z?value=1", 201),
        (joe, "DELETE", "d/?recursive=true", 200),
        (joe, "PUT", "d/?dir=true", 201),
        (joe, "DELETE", "d/?dir=true", 200),
        (joe, "PUT", "d/?value=1", 401),
        (root, "PUT", "d?value=hidden", 201),
        (joe, "GET", "d/", 401),
        (joe, "DELETE", "d/?prevValue=x", 401),
    ] {
        let answer = ask(user, method, &format!("/v2/keys/{path}"), "");
        assert_eq!(answer.0, status, "{method} {path}: {}", answer.1);
    }
}

#[test]
fn the_v2_auth_api_accepts_and_returns_json_null_as_etcd_does() {
    let cluster = Cluster::start(1, &FLAGS);
    let none = r#"{"role":"r","permissions":{"kv":{"read":null,"write":null}}}"#;
    let empty = r#"{"role":"r","permissions":{"kv":{"read":[],"write":[]}}}"#;
    let half = r#"{"role":"h","permissions":{"kv":{"read":[],"write":null}}}"#;
    for (method, path, body, expected) in [
        ("GET", "auth/users", "", r#"{"users":null}"#),
        (
            "PUT",
            "auth/users/a",
            r#"{"user":"a","password":"x","roles":null,"grant":null,"revoke":null}"#,
            r#"{"user":"a","roles":null}"#,
        ),
        ("GET", "auth/users", "", r#"{"users":[{"user":"a"}]}"#),
        (
            "PUT",
            "auth/roles/r",
            r#"{"role":"r","permissions":null,"grant":null}"#,
            none,
        ),
        ("PUT", "auth/roles/h", half, half),
        (
            "PUT",
            "auth/roles/r",
            r#"{"role":"r","grant":{"kv":{"read":["/a"]}}}"#,
            r#"{"role":"r","permissions":{"kv":{"read":["/a"],"write":[]}}}"#,
        ),
        (
            "PUT",
            "auth/roles/r",
            r#"{"role":"r","revoke":{"kv":{"read":["/a"]}}}"#,
            empty,
        ),
        ("GET", "auth/roles/r", "", empty),
        (
            "PUT",
            "auth/users/a",
            r#"{"user":"a","password":null,"roles":null,"grant":["r"]}"#,
            r#"{"user":"a","roles":["r"]}"#,
        ),
        (
            "GET",
            "auth/users/a",
            "",
            &format!(r#"{{"user":"a","roles":[{empty}]}}"#),
        ),
        (
            "PUT",
            "auth/users/a",
            r#"{"user":"a","revoke":["r"]}"#,
            r#"{"user":"a","roles":[]}"#,
        ),
        ("GET", "auth/users/a", "", r#"{"user":"a"}"#),
    ] {
        let request = (method, &*format!("/v2/{path}"));
        let reply = Answer::after(begin_as(cluster.members[0].client_port, "", request, body));
        assert_eq!(reply.body().trim_end(), expected, "{method} {path} {body}");
    }
}
