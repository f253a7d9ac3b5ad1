//! Attacks both ports with HTTP.

use crate::attacker::Attacker;
use crate::findings;

const METHODS: [&str; 8] = [
    "GET", "GET", "GET", "POST", "HEAD", "OPTIONS", "PRI", "G\0T",
];
const PATHS: [&str; 20] = [
    "/v3/kv/range",
    "/v3/kv/txn",
    "/v3/watch",
    "/v3/auth/authenticate",
    "/v3/auth/user/list",
    "/v2/auth/users",
    "/v3beta/maintenance/snapshot",
    "/v3/openapi.json",
    "/health",
    "/health?serializable=true",
    "/metrics",
    "/livez?verbose&exclude=x",
    "/readyz",
    "/version",
    "/members",
    "/members?confirm=true&leaves=ffffffffffffffff",
    "/members?leaves=",
    "/members/replace",
    "*",
    "/%00/../..//?&&==",
];
const HEADERS: [&str; 9] = [
    "Host: x\r\n",
    "Connection: keep-alive\r\n",
    "Authorization: Basic cm9vdDpwdw==\r\n",
    "Authorization: Bearer \u{e9}\r\n",
    "Transfer-Encoding: chunked\r\n",
    "Content-Length: 18446744073709551615\r\n",
    "Content-Length: -1\r\n",
    "Expect: 100-continue\r\n",
    "Upgrade: h2c\r\n",
];

/// Sends some requests on a new connection.
pub(crate) async fn attack(attacker: &mut Attacker) {
    let mut bytes = Vec::new();
    for _ in 0..=attacker.few(100) {
        let mut request = if attacker.chance(20) {
            replace(attacker)
        } else {
            any(attacker)
        };
        findings::note(attacker.number, &String::from_utf8_lossy(&request));
        if attacker.chance(10) {
            attacker.damage(&mut request);
        }
        bytes.extend(request);
    }
    let target = attacker.target();
    let address = attacker.one_of(&[target.client_address, target.peer_address]);
    attacker.send(&address, &bytes).await;
}

fn any(attacker: &mut Attacker) -> Vec<u8> {
    let method = attacker.one_of(&METHODS);
    let path = attacker.one_of(&PATHS);
    let mut request = format!("{method} {path} HTTP/1.1\r\n");
    for _ in 0..attacker.few(5) {
        request += attacker.one_of(&HEADERS);
    }
    if attacker.chance(5) {
        request += &"X: y\r\n".repeat(attacker.few(100_000));
    }
    request += "\r\n";
    request += &"5\r\nhello\r\n".repeat(attacker.few(10));
    request.into()
}

/// Returns a forged `POST /members/replace`, the request with which a damaged member asks to be
/// replaced. No member is really damaged.
fn replace(attacker: &mut Attacker) -> Vec<u8> {
    let target = attacker.target();
    let url = attacker.one_of(&[
        target.peer_url(),
        "http://127.0.0.1:1".to_owned(),
        String::new(),
    ]);
    let body = format!(
        r#"{{"clusterId":"{:x}","damagedId":"{:x}","freshId":"{:x}","name":"n1","peerURLs":["{url}"]}}"#,
        target.handle.cluster_id(),
        attacker.member_id(),
        attacker.member_id(),
    );
    let length = body.len() + attacker.one_of(&[0, 0, 0, 1, 1 << 40]);
    format!("POST /members/replace HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}")
        .into()
}
