//! Deletions of many keys, which are announced in the Raft log, prepared, and then written to the
//! store in steps.

use varve_protocol::WatchRequest;
use varve_types::{DeleteRangeRequest, EventKind};

use crate::common::fill::{fill, patient_client};
use crate::common::{Cluster, all, http, put};

const MANY: usize = 2500;

#[tokio::test(flavor = "multi_thread")]
async fn a_large_deletion_is_one_revision_and_is_applied_before_later_writes() {
    let cluster = Cluster::start(3, &[]);
    let follower = &cluster.members[(cluster.leader().await + 1) % 3];
    let endpoint = follower.endpoint();
    fill(&endpoint, 2 * MANY, |n| format!("{}/{n:04}", n / MANY)).await;
    let client = patient_client(&endpoint);
    let mut watch = client.watch(&WatchRequest {
        key: b"0/",
        range_end: b"00",
        ..WatchRequest::default()
    });
    watch.opened().await.unwrap();
    let applied = async || {
        let status = client.status(&endpoint).await.unwrap();
        status.body.raft_applied_index
    };
    let before = applied().await;

    let delete = DeleteRangeRequest::new(b"0/", b"00");
    let (deleted, again) = tokio::join!(
        biased;
        client.delete_range(&delete),
        put(&client, "0/2000", "again")
    );
    let deleted = deleted.unwrap();
    let again = again.unwrap();
    assert_eq!(deleted.body.deleted, MANY as i64);
    assert_eq!(again, deleted.header.revision + 1);
    let mut events = Vec::new();
    while events.len() <= MANY {
        events.extend(watch.next().await.unwrap().unwrap().events);
    }
    assert_eq!(events.pop().unwrap().kv.mod_revision, again);
    for (number, event) in events.iter().enumerate() {
        assert_eq!(event.kv.key, format!("0/{number:04}").as_bytes());
        assert_eq!(event.kv.mod_revision, deleted.header.revision);
        assert_eq!(event.kind, EventKind::Delete);
    }
    assert!(applied().await >= before + 2, "it was announced");

    // Delete the keys from `1/` up to `10` through the JSON API, which takes them in base64.
    let body = ("application/json", r#"{"key":"MS8=","range_end":"MTA="}"#);
    let port = endpoint.rsplit(':').next().unwrap().parse().unwrap();
    let text = http::send_as(port, "POST", "/v3/kv/deleterange", body).text();
    assert!(text.contains(&format!(r#""deleted":"{MANY}""#)), "{text}");
    assert_eq!(all(&client, "0").await, [("0/2000".into(), "again".into())]);
    assert_eq!(all(&client, "1").await, []);
    cluster.assert_same_state().await;
}
