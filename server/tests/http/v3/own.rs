//! The requests that etcd does not have: space, history, load, and moving the leader from any member.

use serde_json::Value;

use super::api::check_reply;
use super::{log_in, post, post_as, readable};
use crate::common::{Cluster, Member, run_varvectl, wait_until};

/// Sends a request that must succeed, and whose reply must match the OpenAPI description.
fn ask(member: &Member, path: &str, body: &str) -> Value {
    let (status, reply) = post(member, path, body);
    assert_eq!(status, 200, "{path} {body}: {reply}");
    let reply = serde_json::from_str(&reply).unwrap();
    check_reply(member.client_port, path, &reply);
    reply
}

fn put(member: &Member, key: &str, value: &str) {
    ask(
        member,
        "kv/put",
        &format!("{{\"key\":'{key}',\"value\":'{value}'}}"),
    );
}

/// Returns `text` as a JSON string in base64, as replies encode bytes.
fn bytes(text: &str) -> Value {
    serde_json::from_str(&readable(&format!("'{text}'"), true)).unwrap()
}

#[test]
fn the_space_usage_report_is_paginated() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for key in ["/a/1", "/a/2", "/b", "/c/1"] {
        put(member, key, "value");
    }
    let first = ask(
        member,
        "varve/space",
        r#"{"prefix":'/',"separator":'/',"limit":2}"#,
    );
    assert_eq!(first["more"], true);
    let lines = first["lines"].as_array().unwrap();
    assert_eq!(
        (&lines[0]["name"], &lines[0]["directory"], &lines[0]["keys"]),
        (&bytes("/a/"), &true.into(), &"2".into())
    );
    assert_eq!(
        (&lines[1]["name"], &lines[1]["directory"]),
        (&bytes("/b"), &Value::Null)
    );
    // To get the next page, pass the last line of the previous reply as `after`.
    let next = format!(r#"{{"prefix":'/',"separator":'/',"after":{}}}"#, lines[1]);
    let rest = ask(member, "varve/space", &next);
    assert_eq!(rest["lines"].as_array().unwrap().len(), 1);
    assert_eq!(
        (&rest["lines"][0]["name"], &rest["more"]),
        (&bytes("/c/"), &Value::Null)
    );
    let keys = ask(member, "varve/space", r#"{"prefix":'/a/'}"#);
    assert_eq!(
        keys["lines"].as_array().unwrap().len(),
        2,
        "without a separator, all keys"
    );
}

#[test]
fn the_history_of_a_key_is_returned_newest_first() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    put(member, "a", "1");
    put(member, "a", "2");
    ask(member, "kv/deleterange", r#"{"key":'a'}"#);
    let newest = ask(member, "varve/history", r#"{"key":'a',"limit":1}"#);
    assert_eq!(newest["versions"][0]["type"], "DELETE");
    let next = &newest["next"];
    let rest = ask(
        member,
        "varve/history",
        &format!(r#"{{"key":'a',"before":{next}}}"#),
    );
    let versions = rest["versions"].as_array().unwrap();
    let found: Vec<_> = versions
        .iter()
        .map(|version| (&version["version"], &version["value"]))
        .collect();
    assert_eq!(
        found,
        [(&"2".into(), &bytes("2")), (&"1".into(), &bytes("1"))]
    );
    assert!(versions[0]["time"].is_string());
}

#[test]
fn any_member_reports_the_load_of_all_members() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.members[1], "a", "1");
    let load = |member: &Member| {
        ask(member, "varve/load", "")["members"]
            .as_array()
            .unwrap()
            .clone()
    };
    let of = |members: &[Value], name: &str| {
        members
            .iter()
            .find(|member| member["name"] == name)
            .cloned()
            .unwrap_or_default()
    };
    // The members publish their names after they have started.
    wait_until("all members tell their load", || {
        let members = load(&cluster.members[0]);
        ["n1", "n2", "n3"]
            .iter()
            .all(|name| of(&members, name)["version"].is_string())
    });
    let members = load(&cluster.members[0]);
    let second = of(&members, "n2");
    let puts = &second["requests"].as_array().unwrap()[0];
    assert_eq!(
        (&puts["kind"], &puts["count"]),
        (&"put".into(), &"1".into())
    );
    assert_eq!(of(&members, "n1")["leader"], second["leader"]);
    let endpoint = cluster.members[2].endpoint();
    let top = ["--endpoints", &endpoint, "top", "--once", "--interval=1s"];
    let (screen, errors, code) = run_varvectl(&top);
    assert_eq!((errors.as_str(), code), ("", Some(0)));
    for text in ["members 3 ", "\nn1 ", " leader ", "a         1 "] {
        assert!(screen.contains(text), "{text}: {screen}");
    }
    cluster.members[1].kill();
    wait_until("a dead member is named", || {
        of(&load(&cluster.members[0]), "n2")["unreachable"].is_string()
    });
}

#[tokio::test]
async fn any_member_moves_the_leader_or_reports_the_leaders_refusal() {
    let cluster = Cluster::start(3, &[]);
    let first = cluster.leader().await;
    let second = (first + 1) % 3;
    let asked = &cluster.members[second];
    let (status, refusal) = post(asked, "varve/move-leader", r#"{"targetID":1}"#);
    assert_eq!(status, 400, "{refusal}");
    assert!(refusal.contains("bad leader transferee"), "{refusal}");
    // The asked member is a follower in the first round, and the leader in the second.
    for next in [second, first] {
        let status = ask(&cluster.members[next], "maintenance/status", "");
        let target = format!(r#"{{"targetID":{}}}"#, status["header"]["member_id"]);
        ask(asked, "varve/move-leader", &target);
        assert_eq!(cluster.leader().await, next);
    }
}

#[test]
fn varves_own_requests_check_permissions() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]);
    let member = &cluster.members[0];
    super::users::enable(member);
    let joe = log_in(member, "joe", "pw");
    // Joe may read the key `a`.
    for (path, body, status) in [
        ("varve/load", "{}", 200),
        ("varve/history", r#"{"key":'a'}"#, 200),
        ("varve/history", r#"{"key":'b'}"#, 403),
        ("varve/space", r#"{"prefix":'a'}"#, 403),
        ("varve/move-leader", r#"{"targetID":1}"#, 403),
    ] {
        assert_eq!(post_as(member, &joe, path, body).0, status, "{path} {body}");
        assert_eq!(post(member, path, body).0, 400, "{path} without a login");
    }
}
