//! Calls over WebSockets. The client writes its own frames, so that it can write wrong ones too.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{enable_users, log_in, post, readable};
use crate::common::http::{Answer, begin_with};
use crate::common::{Cluster, Member, wait_until};

/// The first byte of each kind of WebSocket frame: the FIN bit and the opcode.
const TEXT: u8 = 0x81;
const FIRST_FRAGMENT: u8 = 0x01;
const FRAGMENT: u8 = 0x00;
const LAST_FRAGMENT: u8 = 0x80;
const CLOSE: u8 = 0x88;
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;

const UPGRADE: &str = "Upgrade: websocket\r\nConnection: keep-alive, upgrade";
const KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
const VERSION: &str = "Sec-WebSocket-Version: 13";
const WATCH: &str = r#"{"create_request":{"key":'a'}}"#;
const MEMORY: &str = "varve_client_memory_bytes";

fn get(member: &Member, path: &str, headers: &[&str]) -> Answer {
    let request = ("GET", &*format!("/v3/{path}"));
    let headers = headers.join("\r\n");
    Answer::after(begin_with(
        member.client_port,
        headers.trim_end(),
        request,
        "",
    ))
}

fn handshake(member: &Member, path: &str, headers: &str) -> Answer {
    get(
        member,
        path,
        &["Host: test", UPGRADE, KEY, VERSION, headers],
    )
}

pub(super) struct Socket(BufReader<TcpStream>);

impl Socket {
    pub(super) fn open(member: &Member, path: &str, headers: &str) -> Self {
        let reply = handshake(member, path, headers);
        assert_eq!(reply.status, 101);
        let proof = reply.header("sec-websocket-accept");
        assert_eq!(proof, Some("s3pplmbitxaq9kygzzhzrbk+xoo="));
        Self(reply.into_connection())
    }

    /// Sends the head of a frame, with a mask of zeros.
    fn announce(&mut self, kind: u8, length: usize) {
        let mut head = vec![kind];
        match length {
            ..126 => head.push(0x80 | length as u8),
            126..=0xffff => head.extend([0xfe].into_iter().chain((length as u16).to_be_bytes())),
            _ => head.extend([0xff].into_iter().chain((length as u64).to_be_bytes())),
        }
        head.extend([0; 4]);
        self.0.get_mut().write_all(&head).unwrap();
    }

    fn write(&mut self, kind: u8, payload: &[u8]) {
        self.announce(kind, payload.len());
        self.0.get_mut().write_all(payload).unwrap();
    }

    fn send(&mut self, text: &str) {
        self.write(TEXT, readable(text, true).as_bytes());
    }

    fn take(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    fn frame(&mut self) -> (u8, Vec<u8>) {
        let head = self.take(2);
        let digits = match head[1] {
            126 => self.take(2),
            127 => self.take(8),
            length => vec![length],
        };
        let length = digits.iter().fold(0, |sum, it| sum << 8 | usize::from(*it));
        (head[0], self.take(length))
    }

    pub(super) fn text(&mut self) -> String {
        let (kind, payload) = self.frame();
        assert_eq!(kind, TEXT, "{}", payload.escape_ascii());
        String::from_utf8(payload).unwrap()
    }

    pub(super) fn json(&mut self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    pub(super) fn ask(&mut self, text: &str) -> Value {
        self.send(text);
        self.json()
    }

    /// Expects a close frame and then the end of the connection. Returns the close code.
    pub(super) fn close_code(mut self) -> u16 {
        let (kind, payload) = self.frame();
        assert_eq!(kind, CLOSE, "{}", payload.escape_ascii());
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
        u16::from_be_bytes([payload[0], payload[1]])
    }
}

fn put(member: &Member, key: &str, value: &str) {
    let put = format!(r#"{{"key":'{key}',"value":'{value}'}}"#);
    assert_eq!(post(member, "kv/put", &put).0, 200);
}

#[test]
fn a_client_adds_and_cancels_watches_and_asks_for_their_progress() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let mut socket = Socket::open(member, "watch", "");
    for (key, id) in [("a", "1"), ("b", "2")] {
        let create = format!(r#"{{"create_request":{{"key":'{key}',"watch_id":{id}}}}}"#);
        assert_eq!(socket.ask(&create)["result"]["watch_id"], id);
    }
    put(member, "b", &"v".repeat(100_000));
    let events = &socket.json()["result"];
    assert_eq!(events["watch_id"], "2");
    assert_eq!(events["events"][0]["kv"]["mod_revision"], "2");
    let canceled = socket.ask(r#"{"cancel_request":{"watch_id":2}}"#);
    assert_eq!(canceled["result"]["canceled"], true);
    put(member, "b", "v");
    socket.write(FIRST_FRAGMENT, br#"{"progress_"#);
    socket.write(PING, b"there?");
    assert_eq!(socket.frame(), (PONG, b"there?".to_vec()));
    socket.write(LAST_FRAGMENT, br#"request":{}}"#);
    assert_eq!(socket.json()["result"]["header"]["revision"], "3");
    socket.write(CLOSE, &1000_u16.to_be_bytes());
    assert_eq!(socket.close_code(), 1000);
    member.wait_for_metric("etcd_debugging_mvcc_watch_stream_total", 0.0..=0.0);
}

#[test]
fn keep_alive_observe_and_snapshot_stream_over_a_websocket() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    post(member, "lease/grant", r#"{"ID":7,"TTL":600}"#);
    let mut renewals = Socket::open(member, "lease/keepalive?method=POST", "");
    (0..300).for_each(|_| renewals.send(r#"{"ID":7}"#));
    (0..300).for_each(|_| assert_eq!(renewals.json()["result"]["TTL"], "600"));

    let mut leaders = Socket::open(member, "election/observe", "");
    leaders.send(r#"{"name":'e'}"#);
    post(member, "election/campaign", r#"{"name":'e',"lease":7}"#);
    assert_eq!(leaders.json()["result"]["kv"]["lease"], "7");

    let mut snapshot = Socket::open(member, "maintenance/snapshot", "");
    snapshot.send("{}");
    let whole = post(member, "maintenance/snapshot", "{}").1;
    for line in whole.lines() {
        let expected: Value = serde_json::from_str(line).unwrap();
        let blob = |message: &Value| STANDARD.decode(message["result"]["blob"].as_str().unwrap());
        assert_eq!(
            blob(&snapshot.json()).unwrap().len(),
            blob(&expected).unwrap().len()
        );
    }
    assert_eq!(snapshot.close_code(), 1000);
}

#[test]
fn a_unary_method_over_a_websocket_sends_one_reply_and_closes_the_socket() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let once = |path, request: &str| {
        let mut socket = Socket::open(member, path, "");
        let reply = socket.ask(request);
        assert_eq!(socket.close_code(), 1000);
        reply
    };
    let value = "v".repeat(1_000_000);
    for key in 0..4 {
        let put = format!(r#"{{"key":'{key}',"value":'{value}'}}"#);
        assert!(once("kv/put", &put)["header"].is_object());
    }
    let all = once("kv/range", r#"{"key":'0',"range_end":'9'}"#);
    assert_eq!(all["kvs"].as_array().unwrap().len(), 4);
    assert_eq!(once("kv/range", "{}")["code"], 3);
    member.wait_for_metric(MEMORY, 0.0..=0.0);
}

#[test]
fn a_handshake_with_a_bad_origin_host_or_upgrade_header_is_rejected() {
    let cluster = Cluster::start(1, &["--cors", "https://known.example"]);
    let member = &cluster.members[0];
    for (origin, status) in [
        ("https://other.example", 403),
        ("null", 403),
        ("https://known.example", 101),
        ("http://test", 101),
    ] {
        let reply = handshake(member, "watch", &format!("Origin: {origin}"));
        assert_eq!(reply.status, status, "{origin}");
    }
    let host = "Host: test";
    for (headers, status) in [
        (&["Host: other.example.com", UPGRADE, KEY, VERSION][..], 421),
        (&[host, UPGRADE, VERSION], 400),
        (&[host, UPGRADE, KEY, "Sec-WebSocket-Version: 8"], 400),
        (&[host, KEY, VERSION], 405),
    ] {
        assert_eq!(get(member, "watch", headers).status, status, "{headers:?}");
    }
    assert_eq!(handshake(member, "nothing", "").status, 404);
}

#[test]
fn a_token_is_accepted_in_a_header_a_subprotocol_or_a_cookie() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4", "--cors", "*"]);
    let member = &cluster.members[0];
    enable_users(member);
    let token = log_in(member, "joe", "pw");
    let protocols = format!("Sec-WebSocket-Protocol: Bearer, {token}");
    let chosen = handshake(member, "watch", &protocols);
    assert_eq!(chosen.header("sec-websocket-protocol"), Some("bearer"));
    let cookie = format!("Cookie: token={token}");
    for (headers, is_joe) in [
        (format!("Authorization: {token}"), true),
        (format!("{protocols}\r\nOrigin: https://a.example"), true),
        (format!("{cookie}\r\nOrigin: https://a.example"), false),
        (cookie, true),
        ("Sec-WebSocket-Protocol: Bearer, wrong".to_owned(), false),
        (String::new(), false),
    ] {
        let mut socket = Socket::open(member, "watch", &headers);
        let is_refused = socket.ask(WATCH)["result"]["canceled"] == true;
        assert_eq!(is_refused, !is_joe, "{headers}");
        let foreign = socket.ask(r#"{"create_request":{"key":'b'}}"#);
        assert_eq!(foreign["result"]["canceled"], true, "{headers}");
    }
    let refused = Socket::open(member, "maintenance/snapshot", &protocols).ask("{}");
    assert_eq!(refused["error"]["http_code"], 403);
}

#[test]
fn a_malformed_or_oversized_message_closes_only_its_own_websocket() {
    let cluster = Cluster::start(1, &["--max-request-bytes", "100000"]);
    let member = &cluster.members[0];
    let open = || Socket::open(member, "watch", "");
    let mut bystander = open();

    let mut socket = open();
    assert_eq!(socket.ask(WATCH)["result"]["created"], true);
    assert_eq!(socket.ask("{")["error"]["grpc_code"], 3);
    assert_eq!(socket.close_code(), 1000);

    let mut socket = open();
    socket.announce(TEXT, 1 << 40);
    assert_eq!(socket.close_code(), 1009);

    let mut socket = open();
    for kind in [FIRST_FRAGMENT, FRAGMENT, FRAGMENT] {
        socket.write(kind, &[b' '; 100_000]);
    }
    assert_eq!(socket.close_code(), 1009);

    let mut socket = open();
    socket.write(LAST_FRAGMENT, b"{}");
    assert_eq!(socket.close_code(), 1002);

    assert_eq!(bystander.ask(WATCH)["result"]["created"], true);
    member.wait_for_metric(MEMORY, 0.0..=0.0);
}

#[test]
fn partly_received_requests_and_unsent_events_count_against_the_client_memory_limit() {
    let cluster = Cluster::start(1, &["--client-memory-mib", "16"]);
    let member = &cluster.members[0];
    let begin = || {
        let mut socket = Socket::open(member, "watch", "");
        socket.announce(TEXT, 2_500_001);
        // The node may reject the message before all of it is sent.
        let _ = socket.0.get_mut().write_all(&[b' '; 2_500_000]);
        socket
    };
    let _only_heads = [(); 8].map(|()| {
        let mut socket = Socket::open(member, "kv/put", "");
        socket.announce(TEXT, 2_500_000);
        socket
    });
    let begun = [begin(), begin()];
    member.wait_for_metric(MEMORY, 5e6..5.2e6);
    let mut refused = begin();
    assert!(refused.text().contains("too many requests"));
    assert_eq!(refused.close_code(), 1013);
    drop(begun);
    member.wait_for_metric(MEMORY, 0.0..=0.0);

    let mut idle = Socket::open(member, "watch", "");
    assert_eq!(idle.ask(WATCH)["result"]["created"], true);
    let value = "v".repeat(200_000);
    let count = 100;
    (0..count).for_each(|_| put(member, "a", &value));
    member.wait_for_metric(MEMORY, 2e5..);
    let mut seen = 0;
    while seen < count {
        seen += idle.json()["result"]["events"].as_array().unwrap().len();
    }
    member.wait_for_metric(MEMORY, 0.0..=0.0);
}

#[test]
fn a_websocket_counts_as_a_connection_and_is_closed_when_its_member_stops() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &mut cluster.members[0];
    let mut sockets = [(); 3].map(|()| Socket::open(member, "watch", ""));
    for socket in &mut sockets {
        assert_eq!(socket.ask(WATCH)["result"]["created"], true);
    }
    member.wait_for_metric("varve_connections", 4.0..=4.0);
    for _ in 0..2 {
        post(member, "kv/put", r#"{"key":'other'}"#);
    }
    post(member, "kv/compaction", r#"{"revision":3}"#);
    let mut up_to_date = Socket::open(member, "watch", "");
    assert_eq!(up_to_date.ask(WATCH)["result"]["created"], true);
    assert!(member.signal("TERM").success());
    assert_eq!(up_to_date.json()["error"]["code"], 14);
    for mut socket in sockets {
        assert_eq!(socket.json()["result"]["header"]["revision"], "3");
        assert_eq!(socket.json()["error"]["grpc_code"], 14);
        assert_eq!(socket.close_code(), 1001);
    }
}

#[test]
fn a_complete_request_is_executed_although_a_close_frame_follows_it() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let frame =
        |kind, payload: &[u8]| [&[kind, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat();
    for round in 0..20 {
        let mut socket = Socket::open(member, "kv/put", "");
        let request = readable(&format!(r#"{{"key":'k{round}'}}"#), true);
        let frames = [
            frame(TEXT, request.as_bytes()),
            frame(CLOSE, &1000_u16.to_be_bytes()),
        ];
        socket.0.get_mut().write_all(&frames.concat()).unwrap();
        assert_eq!(socket.close_code(), 1000);
        let (_, found) = post(member, "kv/range", &format!(r#"{{"key":'k{round}'}}"#));
        assert!(found.to_string().contains("kvs"), "{found}");
    }
}

#[test]
fn a_member_that_has_started_without_a_quorum_refuses_the_handshake_of_a_watch() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.spawn(0);
    let member = &cluster.members[0];
    wait_until("it listens", || member.get("/version").0.contains("200"));
    let refusal = handshake(member, "watch", "");
    assert_eq!(refusal.status, 503);
    assert!(refusal.body().contains("no leader"));
}
