//! `varvectl make-mirror` between two clusters of one node.

use std::io::Read;
use std::process::{Child, Stdio};

use varve_client::{
    Client, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use varve_types::{ClusterVersion, RequestOp};

use crate::common::{Cluster, PATIENCE, all, run_varvectl, varvectl, wait_for_version, wait_until};

/// A running mirror. It is killed when it is dropped.
struct Mirror(Child);

impl Mirror {
    fn start(source: &Cluster, destination: &Cluster, flags: &[&str]) -> Self {
        let child = varvectl()
            .args(["--endpoints", &source.members[0].endpoint(), "make-mirror"])
            .args(flags)
            .arg(destination.members[0].endpoint())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        Self(child.unwrap())
    }

    /// Waits until the mirror fails with an error that contains `reason`.
    fn await_refusal(mut self, reason: &str) {
        wait_until("the mirror exits", || self.0.try_wait().unwrap().is_some());
        let mut errors = String::new();
        let mut stderr = self.0.stderr.take().unwrap();
        stderr.read_to_string(&mut errors).unwrap();
        assert_eq!(self.0.wait().unwrap().code(), Some(1), "{errors}");
        assert!(errors.contains(reason), "{errors}");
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

async fn compact(client: &Client) {
    let revision = client.member_list(true).await.unwrap().header.revision;
    let physical = true;
    let request = CompactionRequest { revision, physical };
    client.compact(&request).await.unwrap();
}

/// Returns the key and the value of the only marker.
async fn marker(destination: &Client) -> (String, String) {
    all(destination, "/_varve/mirror/").await.remove(0)
}

/// Removes the id of the source's data from the marker, as if the source had none.
async fn forget_data_id(destination: &Client) {
    let (key, position) = marker(destination).await;
    let (rest, _) = position.split_once(" id=").unwrap();
    put(destination, &key, rest).await;
}

/// Restarts a node without its data. The same flags give it the same cluster id.
fn empty(cluster: &mut Cluster) {
    cluster.members[0].kill();
    std::fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
}

/// Returns a source with the keys `a` and `b`, a destination with their copies, and the mirror.
async fn mirrored() -> (Cluster, Cluster, Mirror) {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    wait_for_version(&source.members, ClusterVersion::NEWEST.0);
    put(&source.client(), "a", "old").await;
    let mirror = Mirror::start(&source, &destination, &[]);
    wait_for(&destination.client(), &["a=old"]).await;
    put(&source.client(), "b", "old").await;
    wait_for(&destination.client(), &["a=old", "b=old"]).await;
    (source, destination, mirror)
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
    compact(&from).await;
    Mirror::start(&source, &destination, &flags).await_refusal("\"/copy/3\"");
    assert_eq!(contents(&to).await, ["/copy/3=new", "/copy/4=new"]);
    let flags = [&flags[..], &["--overwrite"]].concat();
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

const OTHER_SOURCE: &str = "the source is not the one that this mirror has followed";

#[tokio::test]
async fn a_running_mirror_stops_if_its_source_comes_back_empty() {
    let (mut source, destination, mirror) = mirrored().await;
    empty(&mut source);
    mirror.await_refusal(OTHER_SOURCE);
    assert_eq!(contents(&destination.client()).await, ["a=old", "b=old"]);
}

#[tokio::test]
async fn a_mirror_refuses_an_emptied_source_at_any_revision_until_its_marker_is_deleted() {
    let (mut source, destination, mirror) = mirrored().await;
    drop(mirror);
    empty(&mut source);
    let from = source.client();
    let to = destination.client();
    let start = || Mirror::start(&source, &destination, &["--overwrite"]);
    start().await_refusal("revision has gone back");
    for key in ["a", "b", "c", "c"] {
        put(&from, key, "new").await;
    }
    start().await_refusal("its data has another id");
    compact(&from).await;
    start().await_refusal(OTHER_SOURCE);
    assert_eq!(contents(&to).await, ["a=old", "b=old"]);
    delete(&to, &marker(&to).await.0).await;
    let _mirror = start();
    wait_for(&to, &["a=new", "b=new", "c=new"]).await;
}

#[tokio::test]
async fn a_mirror_refuses_another_cluster_with_the_same_keys() {
    let (source, destination, mirror) = mirrored().await;
    drop(mirror);
    let foreign = source.start_another(1, &[]);
    for key in ["a", "b"] {
        put(&foreign.client(), key, "foreign").await;
    }
    Mirror::start(&foreign, &destination, &[]).await_refusal("another cluster id");
    assert_eq!(contents(&destination.client()).await, ["a=old", "b=old"]);
}

#[tokio::test]
async fn a_mirror_goes_on_after_a_restart_of_its_source() {
    let (mut source, destination, _mirror) = mirrored().await;
    let to = destination.client();
    put(&source.client(), "a", "new").await;
    delete(&source.client(), "b").await;
    wait_for(&to, &["a=new"]).await;
    source.members[0].kill();
    source.spawn(0);
    source.wait_healthy();
    put(&source.client(), "c", "new").await;
    wait_for(&to, &["a=new", "c=new"]).await;
}

#[tokio::test]
async fn a_comparison_after_a_compaction_keeps_the_keys_of_the_destinations_clients() {
    let (source, destination, mirror) = mirrored().await;
    let to = destination.client();
    put(&to, "own", "1").await;
    drop(mirror);
    for key in ["a", "b", "c"] {
        put(&source.client(), key, "new").await;
    }
    compact(&source.client()).await;
    let _mirror = Mirror::start(&source, &destination, &[]);
    wait_for(&to, &["a=new", "b=new", "c=new", "own=1"]).await;
}

#[tokio::test]
async fn a_position_without_a_digest_resumes_with_the_same_source_only() {
    let (mut source, destination, mirror) = mirrored().await;
    drop(mirror);
    let to = destination.client();
    let (key, _) = marker(&to).await;
    put(&to, &key, "3").await;
    put(&to, "own", "1").await;
    delete(&source.client(), "a").await;
    let mirror = Mirror::start(&source, &destination, &[]);
    wait_for(&to, &["b=old", "own=1"]).await;
    drop(mirror);
    put(&to, &key, "4").await;
    empty(&mut source);
    for _ in 0..4 {
        put(&source.client(), "b", "new").await;
    }
    Mirror::start(&source, &destination, &[]).await_refusal(OTHER_SOURCE);
    assert_eq!(contents(&to).await, ["b=old", "own=1"]);
}

#[tokio::test]
async fn a_mirror_from_a_revision_copies_no_older_key() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    for key in ["a", "b"] {
        put(&source.client(), key, "1").await;
    }
    let _mirror = Mirror::start(&source, &destination, &["--rev=3"]);
    wait_for(&destination.client(), &["b=1"]).await;
}

#[tokio::test]
async fn overwrite_lets_no_emptied_source_empty_the_destination_with_any_kind_of_position() {
    let (mut source, destination, mirror) = mirrored().await;
    let to = destination.client();
    put(&source.client(), "c", "old").await;
    wait_for(&to, &["a=old", "b=old", "c=old"]).await;
    drop(mirror);
    empty(&mut source);
    // An application writes one of its keys again.
    for key in ["a", "other", "other", "other", "other"] {
        put(&source.client(), key, "old").await;
    }
    let start = || Mirror::start(&source, &destination, &["--overwrite"]);
    let (key, position) = marker(&to).await;
    forget_data_id(&to).await;
    start().await_refusal("other keys or values");
    compact(&source.client()).await;
    for position in [&marker(&to).await.1, &position, "4", "0"] {
        put(&to, &key, position).await;
        start().await_refusal(OTHER_SOURCE);
    }
    assert_eq!(contents(&to).await, ["a=old", "b=old", "c=old"]);
}

#[tokio::test]
async fn a_source_with_the_same_data_id_may_have_replaced_all_keys() {
    let (source, destination, mirror) = mirrored().await;
    drop(mirror);
    let from = source.client();
    for key in ["a", "b"] {
        delete(&from, key).await;
    }
    put(&from, "c", "new").await;
    compact(&from).await;
    let _mirror = Mirror::start(&source, &destination, &["--overwrite"]);
    wait_for(&destination.client(), &["c=new"]).await;
}

#[tokio::test]
async fn a_comparison_repairs_the_keys_that_a_client_of_the_destination_has_changed() {
    for has_id in [true, false] {
        let (source, destination, mirror) = mirrored().await;
        let from = source.client();
        let to = destination.client();
        put(&to, "a", "edited").await;
        delete(&to, "b").await;
        put(&from, "c", "old").await;
        wait_for(&to, &["a=edited", "c=old"]).await;
        drop(mirror);
        if !has_id {
            forget_data_id(&to).await;
        }
        for value in ["newer", "new"] {
            put(&from, "c", value).await;
        }
        compact(&from).await;
        let _mirror = Mirror::start(&source, &destination, &[]);
        wait_for(&to, &["a=old", "b=old", "c=new"]).await;
    }
}

#[tokio::test]
async fn a_position_without_a_digest_resumes_although_clients_have_written_at_the_destination() {
    let (source, destination, mirror) = mirrored().await;
    drop(mirror);
    let to = destination.client();
    delete(&to, "a").await;
    for key in ["x", "y"] {
        put(&to, key, "own").await;
    }
    put(&to, &marker(&to).await.0, "3").await;
    put(&source.client(), "c", "new").await;
    let _mirror = Mirror::start(&source, &destination, &[]);
    wait_for(&to, &["b=old", "c=new", "x=own", "y=own"]).await;
}

#[tokio::test]
async fn a_mirror_starts_and_resumes_at_exactly_the_compacted_revision() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    let from = source.client();
    let to = destination.client();
    put(&to, "own", "1").await;
    for key in ["a", "b"] {
        put(&from, key, "1").await;
    }
    compact(&from).await;
    let start = || Mirror::start(&source, &destination, &["--rev=3"]);
    let mirror = start();
    wait_for(&to, &["b=1", "own=1"]).await;
    drop(mirror);
    delete(&from, "b").await;
    compact(&from).await;
    let mirror = start();
    wait_for(&to, &["own=1"]).await;
    drop(mirror);
    put(&from, "c", "1").await;
    let _mirror = start();
    wait_for(&to, &["c=1", "own=1"]).await;
}

#[tokio::test]
async fn a_user_that_may_read_only_the_prefix_can_run_a_mirror() {
    let source = Cluster::start(1, &[]);
    let destination = source.start_another(1, &[]);
    put(&source.client(), "a", "1").await;
    let endpoint = source.members[0].endpoint();
    for line in [
        "user add root:pw",
        "user add ada:pw",
        "role add reader",
        "role grant-permission reader read a --prefix",
        "user grant-role ada reader",
        "auth enable",
    ] {
        let line = format!("--endpoints {endpoint} {line}");
        let (_, errors, code) = run_varvectl(&Vec::from_iter(line.split(' ')));
        assert_eq!(code, Some(0), "{errors}");
    }
    let _mirror = Mirror::start(&source, &destination, &["--user=ada:pw", "--prefix=a"]);
    wait_for(&destination.client(), &["a=1"]).await;
}

#[tokio::test]
async fn overwrite_lets_no_older_copy_of_the_sources_directory_roll_the_destination_back() {
    let (mut source, destination, mirror) = mirrored().await;
    let dir = source.members[0].data_dir.clone();
    let older = source.path().join("older");
    let restart = |source: &mut Cluster, between: &dyn Fn()| {
        source.members[0].kill();
        between();
        source.spawn(0);
        source.wait_healthy();
    };
    delete(&source.client(), "b").await;
    restart(&mut source, &|| {
        let mut copy = std::process::Command::new("cp");
        assert!(
            copy.arg("-a")
                .args([&dir, &older])
                .status()
                .unwrap()
                .success()
        );
    });
    put(&source.client(), "a", "new").await;
    put(&source.client(), "c", "new").await;
    wait_for(&destination.client(), &["a=new", "c=new"]).await;
    drop(mirror);

    restart(&mut source, &|| {
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(&older, &dir).unwrap();
    });
    for _ in 0..5 {
        put(&source.client(), "other", "key").await;
    }
    compact(&source.client()).await;
    Mirror::start(&source, &destination, &["--overwrite"]).await_refusal("is not the one");
    assert_eq!(contents(&destination.client()).await, ["a=new", "c=new"]);
}
