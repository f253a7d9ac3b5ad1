//! Clients that keep renewing short leases, and one client that never renews its leases.
//!
//! etcd's Go client abandons a lease after one TTL without an answer, so it cannot show whether the
//! cluster would have kept the lease.

use itertools::Itertools;
use tokio::time::{Instant, sleep};
use varve_etcd_api::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseIdRequest, LeaseKeepAliveResponse, PutRequest,
    RangeResponse,
};
use varve_harness::member::node_name;

use super::journal::HarmKind;
use super::scene::{MEMBERS, Reply, Scene, ask};
use crate::drivers::etcd::{LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, framed, range_request};
use crate::tuning::{
    BOUND_RENEWAL_TIMEOUT, OUTAGE_POLL_INTERVAL, RENEWAL_INTERVAL, SHORT_LEASE_TTL,
};

/// Number of lease-holding clients in each of two groups: one stays with a fixed member, the other fails
/// over. Their keep-alives are staggered evenly in time.
const HOLDERS_OF_A_KIND: u32 = 12;

pub(super) struct Holder {
    number: u32,
    /// Whether this client sends all lease keep-alives to one member, with a long timeout. If false, it uses
    /// a short timeout and fails over to the next member.
    is_bound: bool,
}

impl Holder {
    /// Returns all lease-holding clients of a run.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let kinds = (0..HOLDERS_OF_A_KIND).cartesian_product([false, true]);
        kinds.map(|(number, is_bound)| Self { number, is_bound })
    }

    /// Keeps a lease alive. Whenever the cluster expires it, records the loss and grants a new
    /// lease.
    pub(super) async fn run(self, scene: &Scene<'_>) -> ! {
        let member = self.number as usize % MEMBERS.len();
        let (kind, name) = if self.is_bound {
            let name = format!("holder {} at {}", self.number, node_name(member));
            (HarmKind::BoundLeaseLost, name)
        } else {
            let name = format!("holder {} at all members", self.number);
            (HarmKind::LeaseLost, name)
        };
        loop {
            scene.await_calm().await;
            sleep(RENEWAL_INTERVAL * self.number / HOLDERS_OF_A_KIND).await;
            let lease = grant_with_key(scene, &name).await;
            let detail = self.renew_until_lost(scene, lease, member).await;
            scene.journal.note_harm(kind, &name, detail);
        }
    }

    /// Renews a lease, first at `member`. Returns a description of how the lease was lost.
    async fn renew_until_lost(&self, scene: &Scene<'_>, id: i64, mut member: usize) -> String {
        let deadline = if self.is_bound {
            BOUND_RENEWAL_TIMEOUT
        } else {
            RENEWAL_INTERVAL
        };
        let mut renewed = Instant::now();
        loop {
            let request = framed(&LeaseIdRequest { id });
            match ask(&scene.members[member], deadline, LEASE_KEEP_ALIVE, request).await {
                Ok(LeaseKeepAliveResponse { ttl: 1.., .. }) => renewed = Instant::now(),
                Ok(_) => {
                    let member = node_name(member);
                    let age = renewed.elapsed();
                    return format!(
                        "{member} has no lease {id:x}, {age:.1?} after its last renewal"
                    );
                }
                Err(_) if self.is_bound => {}
                Err(_) => member = (member + 1) % MEMBERS.len(),
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }
}

/// Repeatedly grants a short lease without renewing it, and records for how long each lease
/// outlives its TTL.
pub(super) async fn abandon_leases(scene: &Scene<'_>) -> ! {
    const NAME: &str = "dead holder";
    let request = range_request(format!("held/{NAME}").as_bytes(), b"", 0, false);
    loop {
        grant_with_key(scene, NAME).await;
        let due = Instant::now() + SHORT_LEASE_TTL;
        loop {
            sleep(OUTAGE_POLL_INTERVAL).await;
            let asked = Instant::now();
            match ask(&scene.anywhere, RENEWAL_INTERVAL, RANGE, request.clone()).await {
                Ok(RangeResponse { count: 0, .. }) => break,
                Ok(_) => scene.journal.note_overtime(asked - due),
                Err(_) => {}
            }
        }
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

/// Makes one attempt to grant a lease and attach a key. Each call has the short timeout of a
/// keep-alive, so that most of the TTL is left on return.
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
