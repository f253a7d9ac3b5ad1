//! The `/v2` API as curl and old clients of etcd see it.

use std::time::{Duration, Instant};

use serde_json::Value;
use varve_types::{CompactionRequest, PutRequest};

use crate::common::http::{Answer, send};
use crate::common::{Cluster, all, get, put, wait_until};

/// Requests, each followed by the answer of etcd 3.4.23: status, index and body. Indexes are
/// relative: `+2` is two more than the index at the beginning of the file's section.
const REQUESTS: &str = include_str!("v2_requests.txt");

/// The flag with which `/v2` and the other APIs have the same keys.
const SHARED: &str = "--experimental-enable-v2v3=/";

fn keys(cluster: &Cluster, method: &str, path: &str, form: &str) -> Answer {
    let path = format!("/v2/keys{path}");
    send(cluster.members[0].client_port, method, &path, form)
}

fn json(answer: Answer) -> Value {
    let text = answer.text();
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn index(cluster: &Cluster) -> u64 {
    let answer = keys(cluster, "GET", "", "");
    answer.header("X-Etcd-Index").unwrap().parse().unwrap()
}

/// Rewrites the indexes in `text` as offsets from `base`, and replaces expiration times with a
/// placeholder.
fn relative(text: &str, base: u64) -> String {
    let mut out = String::new();
    for part in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let digits = part.trim_end_matches(|c: char| !c.is_ascii_digit());
        match digits.parse::<u64>() {
            Ok(number) if (base..=base + 20).contains(&number) => {
                out += &format!("+{}{}", number - base, &part[digits.len()..]);
            }
            _ => out += part,
        }
    }
    if let Some((before, after)) = out.split_once("\"expiration\":\"") {
        let after = after.split_once('"').unwrap().1;
        // `prevNode` may contain another such field.
        return format!(
            "{before}\"expiration\":\"{{time}}\"{}",
            relative(after, u64::MAX - 20)
        );
    }
    out
}

#[test]
fn v2_requests_are_answered_as_by_etcd() {
    let cluster = Cluster::start(1, &[]);
    let mut base = 0;
    let mut lines = REQUESTS.lines();
    while let Some(request) = lines.next() {
        if request.is_empty() {
            continue;
        }
        if request.starts_with('#') {
            base = index(&cluster);
            continue;
        }
        let mut sent = request.to_owned();
        while let Some(at) = sent.find("Index=+") {
            let at = at + "Index=".len();
            let digits = sent[at + 1..].find(|c: char| !c.is_ascii_digit());
            let end = digits.map_or(sent.len(), |digits| at + 1 + digits);
            let number: u64 = sent[at + 1..end].parse().unwrap();
            sent.replace_range(at..end, &(base + number).to_string());
        }
        let mut parts = sent.splitn(3, ' ');
        let method = parts.next().unwrap();
        let path = parts.next().unwrap();
        let form = parts.next().unwrap_or_default();
        let answer = send(cluster.members[0].client_port, method, path, form);
        let status = answer.status;
        let at = answer.header("X-Etcd-Index").unwrap_or("-").to_owned();
        let body = answer.text();
        let got = format!(
            "{status} {} {}",
            relative(&at, base),
            relative(body.trim_end(), base)
        );
        assert_eq!(got.trim_end(), lines.next().unwrap().trim(), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_prefix_the_v2_and_v3_apis_share_their_keys() {
    let cluster = Cluster::start(1, &[SHARED]);
    let client = cluster.client();
    assert_eq!(keys(&cluster, "PUT", "/hello", "value=world").status, 201);
    assert_eq!(get(&client, "/hello").await.unwrap(), "world");
    let revision = put(&client, "/app/one", "1").await.unwrap();
    put(&client, "/app/two", "2").await.unwrap();
    put(&client, "outside", "x").await.unwrap();
    let listed = json(keys(&cluster, "GET", "/app?sorted=true", ""));
    assert_eq!(listed["node"]["createdIndex"], revision);
    assert_eq!(listed["node"]["nodes"][1]["value"], "2");
    let root = json(keys(&cluster, "GET", "/?recursive=true", ""));
    assert_eq!(root["node"]["nodes"].as_array().unwrap().len(), 2);
    // A directory is a key that ends with a slash.
    assert_eq!(
        keys(&cluster, "PUT", "/app/sub/three", "value=3").status,
        201
    );
    let found: Vec<_> = all(&client, "/app")
        .await
        .into_iter()
        .map(|(key, _)| key)
        .collect();
    let expected = [
        "/app/",
        "/app/one",
        "/app/sub/",
        "/app/sub/three",
        "/app/two",
    ];
    assert_eq!(found, expected);
    // If a key has others below it, the directory hides its value.
    put(&client, "/app", "hidden").await.unwrap();
    assert_eq!(json(keys(&cluster, "GET", "/app", ""))["node"]["dir"], true);
    assert_eq!(
        keys(&cluster, "DELETE", "/app?recursive=true", "").status,
        200
    );
    assert!(all(&client, "/app").await.is_empty());
}

#[test]
fn a_v2_wait_returns_the_next_change() {
    let cluster = Cluster::start(1, &[]);
    assert_eq!(keys(&cluster, "PUT", "/a/key", "value=one").status, 201);
    let before = index(&cluster);
    // The response headers arrive before any key changes.
    let mut stream = keys(
        &cluster,
        "GET",
        "/a?wait=true&stream=true&recursive=true",
        "",
    );
    let inside = keys(&cluster, "GET", "/a/key?wait=true", "");
    let absent = keys(&cluster, "GET", "/a/none?wait=true", "");
    assert_eq!(stream.header("X-Etcd-Index"), Some(&*before.to_string()));
    wait_until("three wait", || {
        let stats = cluster.members[0].get("/v2/stats/store").1;
        stats.contains("\"watchers\":3")
    });
    for (method, path, form) in [
        ("PUT", "/a/_hidden", "value=x"),
        ("PUT", "/b", "value=x"),
        ("PUT", "/a/new/key", "value=two"),
        ("PUT", "/a/new/key", "refresh=true&ttl=900&prevExist=true"),
        ("DELETE", "/a?recursive=true", ""),
        ("PUT", "/a/none", "value=x"),
    ] {
        assert!(keys(&cluster, method, path, form).status < 300, "{path}");
    }
    let created: Value = serde_json::from_str(&stream.line()).unwrap();
    assert_eq!(created["node"]["key"], "/a/new/key");
    let deleted = stream.line();
    let event: Value = serde_json::from_str(&deleted).unwrap();
    assert_eq!(
        (&event["action"], &event["node"]["dir"]),
        (&"delete".into(), &true.into())
    );
    assert_eq!(event["node"]["key"], "/a");
    // A wait on a v2 key that is deleted with its directory reports the directory, and then
    // finishes.
    assert_eq!(inside.text().trim_end(), deleted);
    assert_eq!(json(absent)["node"]["key"], "/a/none");
    drop(stream);
    wait_until("no wait is left", || {
        let stats = cluster.members[0].get("/v2/stats/store").1;
        stats.contains("\"watchers\":0")
    });
}

/// Some servers have reported a TTL of 17 s for a key with a TTL of 10 s, because their clocks
/// differ. In Varve, only the leader's monotonic clock matters.
#[test]
fn a_v2_key_expires_after_its_ttl() {
    let cluster = Cluster::start(1, &[]);
    let wait = keys(&cluster, "GET", "/key?wait=true&stream=true", "");
    let started = Instant::now();
    let set = json(keys(&cluster, "PUT", "/key", "value=x&ttl=2"));
    let answered = started.elapsed();
    assert_eq!(set["node"]["ttl"], 2);
    let got = json(keys(&cluster, "GET", "/key", ""));
    assert_eq!(got["node"]["ttl"], 2);
    let mut wait = wait;
    assert!(wait.line().contains("\"action\":\"set\""));
    let expired: Value = serde_json::from_str(&wait.line()).unwrap();
    let lived = started.elapsed();
    assert_eq!(expired["action"], "expire");
    assert_eq!(expired["prevNode"]["value"], "x");
    assert!(lived >= Duration::from_secs(2), "{lived:?}");
    println!(
        "expired {:?} late",
        lived - answered - Duration::from_secs(2)
    );
    assert!(lived < answered + Duration::from_secs(4), "{lived:?}");
    // A TTL of 0 expires at once, and an expired directory is deleted with its content.
    assert_eq!(keys(&cluster, "PUT", "/key", "value=x&ttl=0").status, 201);
    assert_eq!(keys(&cluster, "GET", "/key", "").status, 404);
    assert_eq!(keys(&cluster, "PUT", "/dir", "dir=true&ttl=1").status, 201);
    let inside = keys(&cluster, "GET", "/dir/key?wait=true&stream=true", "");
    assert_eq!(keys(&cluster, "PUT", "/dir/key", "value=x").status, 201);
    let mut inside = inside;
    inside.line();
    let expired: Value = serde_json::from_str(&inside.line()).unwrap();
    assert_eq!(
        (&expired["action"], &expired["node"]["key"]),
        (&"expire".into(), &"/dir".into())
    );
    assert_eq!(keys(&cluster, "GET", "/dir", "").status, 404);
}

#[test]
fn concurrent_v2_writes_lose_no_update() {
    const CLIENTS: usize = 8;
    const WRITES: usize = 25;
    let cluster = Cluster::start(1, &[]);
    assert_eq!(keys(&cluster, "PUT", "/counter", "value=0").status, 201);
    let mut names = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| {
                scope.spawn(|| {
                    let mut names = Vec::new();
                    for _ in 0..WRITES {
                        let created = json(keys(&cluster, "POST", "/queue", "value=x"));
                        let node = &created["node"];
                        let name = node["key"].as_str().unwrap().to_owned();
                        let by_index =
                            format!("/queue/{:020}", node["createdIndex"].as_u64().unwrap());
                        assert_eq!(name, by_index);
                        names.push(name);
                        count_up(&cluster);
                    }
                    names
                })
            })
            .collect();
        clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect::<Vec<_>>()
    });
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), CLIENTS * WRITES);
    let counter = json(keys(&cluster, "GET", "/counter", ""));
    assert_eq!(counter["node"]["value"], (CLIENTS * WRITES).to_string());
}

/// Adds 1 to a number with compare-and-swap.
fn count_up(cluster: &Cluster) {
    loop {
        let node = json(keys(cluster, "GET", "/counter", ""))["node"].take();
        let value: usize = node["value"].as_str().unwrap().parse().unwrap();
        let form = format!("value={}&prevIndex={}", value + 1, node["modifiedIndex"]);
        match keys(cluster, "PUT", "/counter", &form).status {
            200 => return,
            status => assert_eq!(status, 412),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_v2_wait_for_compacted_history_is_refused() {
    let cluster = Cluster::start(1, &[SHARED]);
    let client = cluster.client();
    put(&client, "/key", "1").await.unwrap();
    let revision = put(&client, "/key", "2").await.unwrap();
    put(&client, "/key", "3").await.unwrap();
    let compaction = CompactionRequest {
        revision,
        physical: true,
    };
    client.compact(&compaction).await.unwrap();
    let from = |index| {
        keys(
            &cluster,
            "GET",
            &format!("/key?wait=true&waitIndex={index}"),
            "",
        )
    };
    let refused = from(revision - 1);
    assert_eq!(refused.status, 400);
    assert_eq!(json(refused)["errorCode"], 401);
    assert_eq!(json(from(revision))["node"]["value"], "2");
}

/// A lease that a client of the v3 API has attached belongs to that client.
#[tokio::test(flavor = "multi_thread")]
async fn replacing_a_v2_key_does_not_revoke_a_lease_that_a_v3_client_attached() {
    let cluster = Cluster::start(1, &[SHARED]);
    let client = cluster.client();
    let lease = client.lease_grant(600, 0).await.unwrap().body.id;
    let with = PutRequest {
        key: b"/key",
        lease,
        ..PutRequest::default()
    };
    client.put(&with).await.unwrap();
    assert_eq!(json(keys(&cluster, "GET", "/key", ""))["node"]["ttl"], 600);
    assert_eq!(keys(&cluster, "PUT", "/key", "value=x&ttl=900").status, 200);
    assert_eq!(keys(&cluster, "PUT", "/key", "value=x&ttl=800").status, 200);
    assert_eq!(client.lease_list().await.unwrap().body.ids.len(), 2);
    assert_eq!(keys(&cluster, "DELETE", "/key", "").status, 200);
    assert_eq!(client.lease_list().await.unwrap().body.ids, [lease]);
}
