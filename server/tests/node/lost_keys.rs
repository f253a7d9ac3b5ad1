//! Keys of a sole member that are lost together with their lease, because one checksum covers both.

use varve_client::{Client, DeleteRangeRequest, PutRequest};
use varve_engine::conformance::Random;

use crate::common::{Cluster, damage, get, put, run_varvectl};

const KEY: &str = "service";

fn lease(cluster: &Cluster, line: &str) -> String {
    let line = format!("--endpoints {} lease {line}", cluster.members[0].endpoint());
    let (output, errors, code) = run_varvectl(&Vec::from_iter(line.split(' ')));
    assert_eq!(code, Some(0), "{errors}");
    output
}

fn restart(cluster: &mut Cluster) -> Client {
    cluster.spawn(0);
    cluster.members[0].wait_for_metric("etcd_server_has_leader", 1.0..);
    cluster.client()
}

/// Returns a stopped member whose checkpoint has a leased key, the lease's id, and a part of the stored value.
async fn with_leased_key() -> (Cluster, String, Vec<u8>) {
    let mut cluster = Cluster::start(1, &["--value-compression=lz4"]);
    let granted = lease(&cluster, "grant 600");
    let id = granted.split(' ').nth(1).unwrap().to_owned();
    let random = &mut Random::new(1);
    let mut value = Vec::from_iter((0..1000).map(|_| random.below(256) as u8));
    value.resize(3000, 0);
    let request = PutRequest {
        lease: i64::from_str_radix(&id, 16).unwrap(),
        ..PutRequest::new(KEY.as_bytes(), &value)
    };
    cluster.client().put(&request).await.unwrap();
    cluster.members[0].signal("TERM");
    (cluster, id, value[500..532].to_vec())
}

fn damage_store(cluster: &Cluster, bytes: &[u8]) {
    let store = &damage::files(&cluster.members[0].files(), ".db")[0];
    let content = std::fs::read(store).unwrap();
    let offset = content.windows(bytes.len()).position(|it| it == bytes);
    damage::flip(store, offset.unwrap() as u64, 1);
}

#[tokio::test]
async fn the_end_of_a_lost_keys_former_lease_deletes_no_acknowledged_write() {
    let (mut cluster, id, stored) = with_leased_key().await;
    put(&restart(&mut cluster), KEY, "replayed").await.unwrap();
    cluster.members[0].kill();
    damage_store(&cluster, &stored);
    let client = restart(&mut cluster);
    // The member may refuse these writes, but must keep one that it acknowledges.
    let _ = client
        .delete_range(&DeleteRangeRequest::key(KEY.as_bytes()))
        .await;
    let is_written = put(&client, KEY, "without a lease").await.is_ok();
    lease(&cluster, &format!("revoke {id}"));
    if is_written {
        assert_eq!(get(&client, KEY).await.as_deref(), Some("without a lease"));
    } else {
        assert!(client.get(KEY.as_bytes()).await.is_err());
    }
}

#[tokio::test]
async fn a_lease_that_is_granted_again_does_not_inherit_a_lost_key() {
    let (mut cluster, id, stored) = with_leased_key().await;
    damage_store(&cluster, &stored);
    let client = restart(&mut cluster);
    lease(&cluster, &format!("revoke {id}"));
    let number = i64::from_str_radix(&id, 16).unwrap();
    client.lease_grant(600, number).await.unwrap();
    let found = lease(&cluster, &format!("timetolive {id} --keys"));
    assert!(found.contains("attached keys([])"), "{found}");
}
