//! Automatic compaction while the leader changes.

use std::time::{Duration, Instant};

use varve_types::{ApiError, RangeRequest};

use crate::common::{Cluster, PATIENCE, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_auto_compaction_and_respects_the_retention() {
    const PERIOD: Duration = Duration::from_secs(3);
    let mut cluster = Cluster::start(3, &["--auto-compaction-retention=3s"]);
    let leader = cluster.leader().await;
    let client = cluster.members[(leader + 1) % 3].client();
    let first = put(&client, "k", "first").await.unwrap();
    let started = Instant::now();
    cluster.members[leader].kill();
    cluster.leader().await;
    let sent = Instant::now();
    let second = put(&client, "k", "second").await.unwrap();
    loop {
        let request = RangeRequest {
            key: b"k",
            revision: first,
            ..RangeRequest::default()
        };
        match client.range(&request).await {
            Ok(answer) => assert_eq!(answer.body.kvs[0].value, b"first"),
            Err(error) => {
                assert_eq!(error.api(), Some(ApiError::Compacted));
                break;
            }
        }
        assert!(started.elapsed() < PATIENCE, "no leader compacts");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The first revision was current until the second put, so it must stay readable for a full
    // retention period after that put.
    let kept = sent.elapsed();
    assert!(kept >= PERIOD, "removed after {kept:?}");
    assert!(second > first);
}
