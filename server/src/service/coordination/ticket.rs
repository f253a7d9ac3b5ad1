//! A client's key in the wait queue of a lock or election.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use varve_protocol::WireError;
use varve_types::{
    ApiError, Command, CompareTarget, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RequestOp,
};

use super::keys::QueueKeys;
use super::retry::is_temporary;
use super::settled::is_settled;
use crate::runtime::task::boxed;
use crate::service::Guarded;
use crate::tuning::LOCK_RETRY_INTERVAL;

/// The time to live in seconds of the lease that the node grants for a lock or campaign request without one,
/// as in etcd.
const OWN_LEASE_TTL: i64 = 60;

/// A key in a queue. Dropping the ticket deletes the key, unless [`Ticket::keep`] was called.
///
/// An earlier request of the same client may have written the key, perhaps through another member,
/// where the client may meanwhile hold the lock. In that case, a lost connection deletes nothing,
/// and the key expires with its lease. The key is deleted only if the client cancels explicitly.
pub(super) struct Ticket {
    service: Guarded,
    pub(super) key: Arc<[u8]>,
    pub(super) lease: i64,
    /// Whether the node has granted the lease just for this lock or campaign request.
    owns_lease: bool,
    /// The create revision of this request's key in a lock or election queue, which decides its position.
    pub(super) created: i64,
    /// The revision at which this request wrote its key in a lock or election queue, or 0 if it has not. A
    /// later request of the same client takes the key over by rewriting it.
    changed: i64,
    is_kept: bool,
    gives_up: GivesUp,
}

impl Ticket {
    /// Puts the key for `lease` into the queue. A key that already exists keeps its place. It is
    /// not rewritten if its client already holds the lock and the value is unchanged. If `lease` is
    /// 0, the node grants a lease.
    pub(super) async fn take(
        service: Guarded,
        keys: &QueueKeys,
        lease: i64,
        value: &[u8],
        gives_up: GivesUp,
    ) -> Result<Self, WireError> {
        let grant = service.complete_grant(&LeaseGrantRequest {
            id: lease,
            ttl: OWN_LEASE_TTL,
        });
        let mut ticket = Self {
            key: keys.of_lease(grant.id),
            lease: grant.id,
            owns_lease: lease == 0,
            created: 0,
            changed: 0,
            is_kept: false,
            gives_up,
            service: service.clone(),
        };
        if ticket.owns_lease {
            service.write(&Command::LeaseGrant(grant)).await?;
        }
        let put = PutRequest {
            lease: ticket.lease,
            ..PutRequest::new(&ticket.key, value)
        };
        let is_missing = CompareTarget::Create(0);
        let create = service.write_if(&ticket.key, is_missing, RequestOp::Put(put));
        let (header, is_created) = create.await?;
        if is_created {
            ticket.created = header.revision;
            ticket.changed = header.revision;
            return Ok(ticket);
        }
        if let Some(created) = ticket.held_since(value).await? {
            ticket.created = created;
            return Ok(ticket);
        }
        ticket.changed = service.write(&Command::Put(put)).await?.header.revision;
        let view = service.node.view();
        let created = view.get(&ticket.key, |kv| kv.create_revision);
        let created = created.map_err(|error| service.wire_error(&error, &view))?;
        // Ignore a key that was created after this request's write: the request's key was deleted,
        // and a newer key has the same name.
        let created = created.filter(|created| *created <= ticket.changed);
        ticket.created = created.ok_or(ApiError::SessionExpired)?;
        Ok(ticket)
    }

    /// Returns the key's create revision if an earlier request of the client has written the key
    /// with this value, and was granted.
    async fn held_since(&self, value: &[u8]) -> Result<Option<i64>, WireError> {
        let found = {
            let view = self.service.node.view();
            let found = view.get(&self.key, |kv| {
                let is_same = kv.value == value && kv.lease == self.lease;
                is_same.then_some((kv.create_revision, kv.mod_revision))
            });
            found.map_err(|error| self.service.wire_error(&error, &view))?
        };
        let Some((created, changed)) = found.flatten() else {
            return Ok(None);
        };
        Ok(is_settled(&self.service, changed).await.then_some(created))
    }

    /// Hands the key over to the client, so that dropping the ticket does not delete it.
    pub(super) fn keep(mut self) {
        if self.changed > 0 {
            self.service.queues.settled.insert(self.changed);
        }
        self.is_kept = true;
    }

    /// Renews the lease while the client waits, if the node has granted it.
    pub(super) async fn keep_alive(&self) -> ! {
        if !self.owns_lease {
            std::future::pending::<()>().await;
        }
        loop {
            tokio::time::sleep(Duration::from_secs(OWN_LEASE_TTL as u64 / 3)).await;
            // If this renewal fails, the next one may succeed in time.
            let _ = self.service.renew(&[self.lease]).await;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let is_own = self.created == self.changed || self.gives_up.load(Ordering::Relaxed);
        let is_used = self.owns_lease || (self.changed > 0 && is_own);
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        if self.is_kept || !is_used {
            return;
        }
        // The client may have lost access meanwhile, but the key must not block others.
        let node = Guarded::for_node(self.service.service());
        let key = Arc::clone(&self.key);
        let lease = self.owns_lease.then_some(self.lease);
        runtime.spawn(boxed(give_back(node, key, lease, self.changed)));
    }
}

/// Deletes the key, or revokes the lease that was granted for it. Retries until the cluster has a
/// leader or the node stops, because the key would block the clients behind it.
async fn give_back(node: Guarded, key: Arc<[u8]>, lease: Option<i64>, changed: i64) {
    loop {
        let done = match lease {
            Some(id) => {
                let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id });
                node.write(&revoke).await.map(|_| ())
            }
            None => {
                let delete = RequestOp::DeleteRange(DeleteRangeRequest::key(&key));
                let unchanged = CompareTarget::Mod(changed);
                node.write_if(&key, unchanged, delete).await.map(|_| ())
            }
        };
        match done {
            Err(error) if is_temporary(&error) => tokio::time::sleep(LOCK_RETRY_INTERVAL).await,
            _ => return,
        }
    }
}

/// Set when the client cancels explicitly, before the request is dropped.
pub type GivesUp = Arc<AtomicBool>;
