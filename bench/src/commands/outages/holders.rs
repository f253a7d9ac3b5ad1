//! Holders of short leases that never stop renewing them.
//!
//! Go's client gives a lease up after a TTL without an answer, so it cannot tell whether the cluster
//! would have kept the lease.

use std::convert::Infallible;

use tokio::time::{Instant, sleep, sleep_until};
use varve_etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseIdRequest, LeaseKeepAliveResponse, PutRequest,
};

use super::journal::HarmKind;
use super::scene::{MEMBERS, Reply, Scene, ask, member_name};
use crate::target::etcd::{LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, framed};
use crate::tuning::{OUTAGE_POLL_INTERVAL, RENEWAL_INTERVAL, SHORT_LEASE_TTL};

/// The number of holders. Their renewals are spread evenly over the interval.
pub(super) const HOLDERS: u32 = 12;

/// Holds one lease after the other, and notes each that the cluster ends.
pub(super) async fn hold(scene: &Scene<'_>, number: u32) -> Infallible {
    let name = format!("holder {number}");
    loop {
        scene.await_calm().await;
        sleep(RENEWAL_INTERVAL * number / HOLDERS).await;
        let lease = grant_with_key(scene, &name).await;
        let detail = renew_until_lost(scene, lease, number as usize % MEMBERS.len()).await;
        scene.journal.note_harm(HarmKind::LeaseLost, &name, detail);
    }
}

/// Renews a lease at `member`, and at the next one after each failure. Describes the end of the lease.
async fn renew_until_lost(scene: &Scene<'_>, id: i64, mut member: usize) -> String {
    let mut renewed = Instant::now();
    loop {
        let began = Instant::now();
        let request = framed(&LeaseIdRequest { id });
        let answer = ask(
            &scene.members[member],
            RENEWAL_INTERVAL,
            LEASE_KEEP_ALIVE,
            request,
        );
        match answer.await {
            Ok(LeaseKeepAliveResponse { ttl: 1.., .. }) => renewed = Instant::now(),
            Ok(_) => {
                let member = member_name(member);
                let age = renewed.elapsed();
                return format!("{member} has no lease {id:x}, {age:.1?} after its last renewal");
            }
            Err(_) => member = (member + 1) % MEMBERS.len(),
        }
        sleep_until(began + RENEWAL_INTERVAL).await;
    }
}

/// Returns a new short lease with a key attached. Tries until that works.
pub(super) async fn grant_with_key(scene: &Scene<'_>, holder: &str) -> i64 {
    loop {
        scene.await_calm().await;
        if let Ok(lease) = try_grant(scene, holder).await {
            return lease;
        }
        sleep(OUTAGE_POLL_INTERVAL).await;
    }
}

/// Each call has the deadline of a renewal, so that the lease is still young when it is returned.
async fn try_grant(scene: &Scene<'_>, holder: &str) -> Reply<i64> {
    let client = &scene.anywhere;
    let ttl = SHORT_LEASE_TTL.as_secs() as i64;
    let grant = framed(&LeaseGrantRequest { id: 0, ttl });
    let lease: LeaseGrantResponse = ask(client, RENEWAL_INTERVAL, LEASE_GRANT, grant).await?;
    let attach = framed(&PutRequest {
        key: format!("held/{holder}").into(),
        lease: lease.id,
        ..PutRequest::default()
    });
    ask::<()>(client, RENEWAL_INTERVAL, PUT, attach).await?;
    Ok(lease.id)
}
