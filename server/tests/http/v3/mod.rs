//! etcd's JSON API. The transcripts were recorded from etcd 3.5.

mod api;
mod locks;
mod own;
mod ranges;
mod terms;
mod users;
mod watch;
mod websocket;

pub(crate) use self::users::enable as enable_users;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::common::http::{Answer, begin_as};
use crate::common::{Cluster, Member, wait_until};

/// Sends a request and returns status and body.
pub(crate) fn post(member: &Member, path: &str, body: &str) -> (u16, String) {
    post_as(member, "", path, body)
}

/// Sends a request with this `Authorization` header, unless it is empty. Returns status and body.
pub(crate) fn post_as(
    member: &Member,
    authorization: &str,
    path: &str,
    body: &str,
) -> (u16, String) {
    let path = if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/v3/{path}")
    };
    let request = ("POST", &*path);
    let body = readable(body, true);
    let reply = Answer::after(begin_as(member.client_port, authorization, request, &body));
    (reply.status, reply.body())
}

/// Returns a token.
fn log_in(member: &Member, name: &str, password: &str) -> String {
    let login = serde_json::json!({ "name": name, "password": password });
    let (status, reply) = post(member, "auth/authenticate", &login.to_string());
    assert_eq!(status, 200, "{reply}");
    let reply: serde_json::Value = serde_json::from_str(&reply).unwrap();
    reply["token"].as_str().unwrap().to_owned()
}

/// Replaces `'text'` by the text in base64, as a JSON string.
fn readable(text: &str, is_request: bool) -> String {
    let parts = text
        .split('\'')
        .enumerate()
        .map(|(number, part)| match number % 2 {
            1 => format!("\"{}\"", STANDARD.encode(part)),
            _ => part.to_owned(),
        });
    let text: String = parts.collect();
    assert!(is_request || !text.contains('\''));
    text
}

/// Replaces each header of a reply by its revision, because its ids and terms differ from node
/// to node.
fn without_ids(mut reply: &str) -> String {
    let mut out = String::new();
    while let Some((before, header)) = reply.split_once("{\"cluster_id\":") {
        let (header, after) = header.split_once('}').unwrap();
        assert!(header.contains("\"member_id\":\"") && header.contains("\"raft_term\":\""));
        let revision = header.split_once("\"revision\":\"");
        let revision = revision.map_or("0", |(_, rest)| rest.split('"').next().unwrap());
        out += before;
        out += revision;
        reply = after;
    }
    out + reply
}

/// Sends the requests of a transcript to a new node, and compares the replies. Each line with a
/// request is followed by the reply. `as NAME PASSWORD` sends the following ones as this user, and
/// `as nobody` without a token.
fn replay(transcript: &str) {
    let cluster = Cluster::start(1, &["--max-learners", "1", "--bcrypt-cost", "4"]);
    let member = &cluster.members[0];
    let members = || post(member, "cluster/member/list", "{}").1;
    wait_until("the member publishes its URLs", || {
        members().contains("clientURLs")
    });
    let members = members();
    let id = members
        .split("\"ID\":\"")
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap();
    let client = format!("http://{}", member.endpoint());
    let names = [
        ("PEER", member.peer_url()),
        ("CLIENT", client),
        ("ME", id.to_owned()),
    ];
    let named = |text: &str| {
        names.iter().fold(text.to_owned(), |text, (name, value)| {
            text.replace(name, value)
        })
    };
    let mut lines = transcript
        .lines()
        .filter(|line| !line.starts_with('#'))
        .peekable();
    let mut token = String::new();
    while let Some(request) = lines.next() {
        if let Some(user) = request.strip_prefix("as ") {
            let login = user.split_once(' ');
            token = login.map_or_else(String::new, |(name, word)| log_in(member, name, word));
            continue;
        }
        let mut expected = lines.next().unwrap().to_owned();
        while let Some(more) = lines.next_if(|line| line.starts_with("    ")) {
            expected += "\n";
            expected += more.trim_start();
        }
        let (path, body) = request.split_once(' ').unwrap_or((request, ""));
        let (status, reply) = post_as(member, &token, path, &named(body));
        let got = format!("{status} {}", without_ids(&reply));
        assert_eq!(
            got.trim_end(),
            named(&readable(&expected, false)),
            "{request}"
        );
    }
}

#[test]
fn ranges_are_answered_as_by_etcd() {
    replay(include_str!("ranges.txt"));
}

#[test]
fn writes_are_answered_as_by_etcd() {
    replay(include_str!("writes.txt"));
}

#[test]
fn transactions_are_answered_as_by_etcd() {
    replay(include_str!("txns.txt"));
}

#[test]
fn leases_are_answered_as_by_etcd() {
    replay(include_str!("leases.txt"));
}

#[test]
fn locks_and_elections_are_answered_as_by_etcd() {
    replay(include_str!("locks.txt"));
}

#[test]
fn members_and_alarms_are_answered_as_by_etcd() {
    replay(include_str!("cluster.txt"));
}

#[test]
fn requests_may_use_the_alternative_json_encodings_that_etcd_accepts() {
    replay(include_str!("json.txt"));
}

#[test]
fn users_and_roles_are_answered_as_by_etcd() {
    replay(include_str!("auth.txt"));
}
