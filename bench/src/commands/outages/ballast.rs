//! The large puts that fill a throttled link or a disk, or give a stopped member a backlog.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_etcd_api::DeleteRangeRequest;
use varve_harness::Result;

use super::scene::{Reply, Scene, ask, put, retry};
use crate::drivers::etcd::{DELETE_RANGE, framed};
use crate::random::Random;
use crate::tuning::{BALLAST_INTERVAL, OUTAGE_CHORE_TIMEOUT};

/// The size in bytes of each large value.
const VALUE_BYTES: usize = 250_000;
/// The number of large values that are put to give a stopped follower a backlog: 40 MB, or 20 s on a
/// throttled link. The load that saturates a link cycles through as many keys.
const BACKLOG_VALUES: u64 = 160;

/// Sends large puts to a member for `length`, and ignores their failures.
pub(super) async fn put_for(scene: &Scene<'_>, member: usize, length: Duration) {
    let fill = async {
        for number in (0..BACKLOG_VALUES).cycle() {
            let _ = tokio::join!(put_one(scene, member, number), sleep(BALLAST_INTERVAL));
        }
    };
    let _ = timeout(length, fill).await;
}

/// Puts a backlog through a member. Returns its last revision.
pub(super) async fn put_backlog(scene: &Scene<'_>, member: usize) -> Result<i64> {
    let mut revision = 0;
    for number in 0..BACKLOG_VALUES {
        revision = retry("a large put", async || put_one(scene, member, number).await).await?;
    }
    Ok(revision)
}

/// Puts a large value that cannot be compressed. Returns its revision.
async fn put_one(scene: &Scene<'_>, member: usize, number: u64) -> Reply<i64> {
    let mut random = Random::new(number);
    let mut value = vec![0; VALUE_BYTES];
    for word in value.as_chunks_mut().0 {
        *word = random.next_u64().to_le_bytes();
    }
    let key = format!("ballast/{number}");
    put(&scene.members[member], OUTAGE_CHORE_TIMEOUT, &key, &value).await
}

/// Deletes all large values.
pub(super) async fn delete(scene: &Scene<'_>) -> Result<()> {
    let request = framed(&DeleteRangeRequest {
        key: "ballast/".into(),
        range_end: "ballast0".into(),
        prev_kv: false,
    });
    let client = &scene.anywhere;
    let delete = async || ask(client, OUTAGE_CHORE_TIMEOUT, DELETE_RANGE, request.clone()).await;
    retry("a deletion", delete).await
}
