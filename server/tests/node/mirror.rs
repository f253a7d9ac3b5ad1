//! `varvectl make-mirror` between two clusters of one node.

use std::process::{Child, Stdio};

use varve_client::{
    Client, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use varve_types::RequestOp;

use crate::common::{Cluster, PATIENCE, run_varvectl, varvectl};

/// A running mirror. It is killed when it is dropped.
struct Mirror(Child);

impl Mirror {
    fn start(source: &Cluster, destination: &Cluster, flags: &[&str]) -> Self {
        let child = varvectl()
            .args(["--endpoints", &source.members[0].endpoint(), "make-mirror"])
            .args(flags)
            .arg(destination.members[0].endpoint())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Self(child.unwrap())
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn put(client: &Client, key: &str, value: &str) {
    let request = PutRequest::new(key.as_bytes(), value.as_bytes());
    client.put(&request).await.unwrap();
}

async fn delete(client: &Client, key: &str) {
    let request = DeleteRangeRequest::key(key.as_bytes());
    client.delete_range(&request).await.unwrap();
}

/// Returns all keys and values as `key=value`, without the markers of mirrors.
async fn contents(client: &Client) -> Vec<String> {
    let all = RangeRequest::new(&[0], &[0]);
    let kvs = client.range(&all).await.unwrap().body.kvs.into_iter();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    kvs.filter(|kv| !kv.key.starts_with(b"/_varve/mirror/"))
        .map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)))
        .collect()
}

async fn wait_for(client: &Client, expected: &[&str]) {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        let found = contents(client).await;
        if found == expected {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "found {found:?}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_mirror_copies_changes_and_catches_up_on_deletions_after_a_restart() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    let from = source.client();
    let to = destination.client();
    for key in ["/a/1", "/a/2", "/a/3", "/b/1"] {
        put(&from, key, "old").await;
    }
    let flags = ["--prefix", "/a/", "--dest-prefix", "/copy/"];
    let mirror = Mirror::start(&source, &destination, &flags);
    wait_for(&to, &["/copy/1=old", "/copy/2=old", "/copy/3=old"]).await;
    put(&from, "/a/4", "new").await;
    put(&from, "/b/2", "new").await;
    delete(&from, "/a/1").await;
    wait_for(&to, &["/copy/2=old", "/copy/3=old", "/copy/4=new"]).await;

    // While the mirror is down, make changes that stay in the source's history.
    drop(mirror);
    delete(&from, "/a/2").await;
    put(&from, "/a/3", "new").await;
    let mirror = Mirror::start(&source, &destination, &flags);
    wait_for(&to, &["/copy/3=new", "/copy/4=new"]).await;

    // While the mirror is down, make changes that are then compacted.
    drop(mirror);
    delete(&from, "/a/3").await;
    put(&from, "/a/5", "new").await;
    let revision = from.member_list(true).await.unwrap().header.revision;
    let physical = true;
    let request = CompactionRequest { revision, physical };
    from.compact(&request).await.unwrap();
    let _mirror = Mirror::start(&source, &destination, &flags);
    wait_for(&to, &["/copy/4=new", "/copy/5=new"]).await;
    put(&from, "/a/5", "newer").await;
    wait_for(&to, &["/copy/4=new", "/copy/5=newer"]).await;
}

#[tokio::test]
async fn a_revision_larger_than_a_transaction_is_mirrored() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    let from = source.client();
    let to = destination.client();
    let keys: Vec<_> = (10..90).map(|number| format!("k{number}")).collect();
    let flags = ["--max-txn-ops", "8"];
    let _mirror = Mirror::start(&source, &destination, &flags);
    let puts = keys
        .iter()
        .map(|key| RequestOp::Put(PutRequest::new(key.as_bytes(), b"x")));
    let request = TxnRequest {
        success: puts.collect(),
        ..TxnRequest::default()
    };
    from.txn(request).await.unwrap();
    // With its key, a value of this length leaves no room for the mirror's marker key.
    let large = "v".repeat(1_572_864 - 512);
    put(&from, "large", &large).await;
    let mut expected: Vec<_> = keys.iter().map(|key| format!("{key}=x")).collect();
    expected.push(format!("large={large}"));
    let expected: Vec<_> = expected.iter().map(String::as_str).collect();
    wait_for(&to, &expected).await;
}

#[tokio::test]
async fn make_mirror_needs_the_overwrite_flag_to_delete_keys_that_the_source_lacks() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    let from = source.client();
    let to = destination.client();
    put(&from, "a", "1").await;
    put(&to, "precious", "1").await;
    let source_endpoint = source.members[0].endpoint();
    let endpoint = destination.members[0].endpoint();
    let arguments = ["--endpoints", &source_endpoint, "make-mirror", &endpoint];
    let (_, errors, code) = run_varvectl(&arguments);
    assert_eq!(code, Some(1));
    assert!(
        errors.contains("\"precious\"") && errors.contains("--overwrite"),
        "{errors}"
    );
    assert_eq!(contents(&to).await, ["precious=1"]);
    let _mirror = Mirror::start(&source, &destination, &["--overwrite"]);
    wait_for(&to, &["a=1"]).await;
}
