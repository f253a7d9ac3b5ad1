//! Executes v2 writes: plans a transaction on a read view, proposes it, and retries if a concurrent
//! write has invalidated the plan.

use std::time::{Duration, SystemTime};

use varve_engine::mvcc::CommandResponse;
use varve_protocol::WireError;
use varve_types::{
    ApiError, Command, KeyValue, KeyValueRef, LeaseRevokeRequest, MAX_LEASE_TTL, ResponseHeader,
    ResponseOp, in_order_key,
};

use super::access::NodeAccess;
use super::error::{Code, V2Error, ViewRefusal};
use super::json::{NodeChange, NodeEnd, Times};
use super::lease_times::times_of;
use super::node::TreeNode;
use super::plan::{PlanLimits, V2Write, WriteKind, WritePlan};
use super::prefix::Tree;
use crate::service::{Guarded, random_id};

/// Maximum number of attempts at a v2 API write. It is retried if a concurrent write has created or deleted
/// the key or its directory.
const ATTEMPTS: usize = 20;

/// The outcome of a write.
pub(super) struct Done {
    pub(super) change: NodeChange,
    pub(super) times: Times,
    pub(super) header: ResponseHeader,
}

impl Done {
    /// Returns whether the write created the requested v2 key or directory.
    pub(super) fn is_created(&self) -> bool {
        let NodeChange { action, prev, .. } = &self.change;
        *action == "create" || *action == "set" && prev.is_none()
    }
}

/// Executes a write. The first plan is based on this member's local state. If that state is stale,
/// the plan's compares fail. A refusal is returned only once the state is known to be current.
pub(super) async fn write(
    service: &Guarded,
    write: &V2Write,
    access: NodeAccess<'_>,
) -> Result<Done, V2Error> {
    let limits = PlanLimits {
        operations: service.limits.store.max_txn_ops,
        bytes: service.limits.request_bytes,
    };
    let mut is_current = false;
    for _ in 0..ATTEMPTS {
        let view = access.view(service, !is_current).await?.view;
        let (lease, ttl) = match write.ttl.and_then(|ttl| i64::try_from(ttl).ok()) {
            // A TTL beyond the maximum for leases means that the key never expires.
            None | Some(MAX_LEASE_TTL..) => (0, 0),
            Some(ttl) => (random_id(), ttl.max(1)),
        };
        let tree = Tree {
            view: &view,
            prefix: access.prefix,
        };
        let planned = WritePlan::new(tree, write, lease, ttl, limits);
        let mut plan = match planned {
            Ok(plan) => plan,
            Err(ViewRefusal::Store(error)) => return Err(service.wire_error(&error, &view).into()),
            Err(ViewRefusal::Request(error)) if is_current => return Err(error),
            Err(ViewRefusal::Request(_)) => {
                is_current = true;
                continue;
            }
        };
        drop(view);
        plan.keep_within(
            |need| service.check_now(&|check| check(need)).is_ok(),
            &access.prefix.key(&write.path),
        );
        is_current = true;
        // The expiry of the previous v2 key comes from its lease, so it is read before the write.
        let old_lease = plan.old.as_ref().map_or(0, |old| old.lease);
        let mut times = times_of(service, [old_lease]).await;
        if let Some((op, header)) = commit(service, &plan).await? {
            if lease != 0 {
                let ttl = write.ttl.unwrap_or_default();
                let at = SystemTime::now() + Duration::from_secs(ttl);
                times.insert(lease, NodeEnd { at, ttl });
            }
            if write.ttl == Some(0) {
                // A TTL of 0 expires the key at once, by revoking its lease. If the revocation
                // fails, the lease expires after a second.
                let revoke = LeaseRevokeRequest { id: lease };
                let _ = service.write(&Command::LeaseRevoke(revoke)).await;
            }
            return Ok(Done {
                change: change(write, plan, op, header.revision, lease),
                times,
                header,
            });
        }
    }
    let cause = "other writes kept creating and deleting the same node; try again";
    Err(V2Error::invalid(Code::INTERNAL, cause))
}

/// Proposes a plan. Returns the reply of the operation on the requested path, or `None` if the plan
/// was outdated and changed nothing.
async fn commit(
    service: &Guarded,
    plan: &WritePlan,
) -> Result<Option<(ResponseOp, ResponseHeader)>, V2Error> {
    let written = service.write(&Command::Txn(plan.txn())).await;
    let written = match written {
        // A concurrent write has taken the lease id or the name of the in-order key, or has deleted
        // the key. The caller plans the write again.
        Err(error) if is_taken(&error) => return Ok(None),
        written => written?,
    };
    let CommandResponse::Txn(mut reply) = written.response else {
        return Err(WireError::internal("the reply to a transaction is missing").into());
    };
    if !reply.succeeded || plan.named >= reply.responses.len() {
        return Ok(None);
    }
    let named = reply.responses.swap_remove(plan.named);
    Ok(Some((named, written.header)))
}

fn is_taken(error: &WireError) -> bool {
    matches!(
        error.api(),
        Some(ApiError::LeaseExists | ApiError::InOrderKey | ApiError::KeyNotFound)
    )
}

/// Returns the change that a write has made at `index`. `named` is the reply of the operation that
/// returns the previous state of the requested path.
fn change(
    write: &V2Write,
    plan: WritePlan,
    named: ResponseOp,
    index: i64,
    lease: i64,
) -> NodeChange {
    let prev_kv = match named {
        ResponseOp::Put(put) => put.prev_kv,
        ResponseOp::DeleteRange(delete) => delete.prev_kvs.into_iter().next(),
        _ => None,
    };
    let as_node = |kv: &KeyValue| TreeNode {
        path: write.path.clone(),
        ..TreeNode::of(&KeyValueRef::from(kv))
    };
    let implicit = plan.old.filter(|old| old.is_dir);
    let prev = prev_kv.as_ref().map(as_node).or(implicit);
    let created = prev.as_ref().map_or(index, |prev| prev.created);
    let (action, created) = match write.kind {
        WriteKind::Set => ("set", index),
        WriteKind::Create | WriteKind::CreateInOrder => ("create", index),
        WriteKind::Update => ("update", created),
        WriteKind::CompareAndSwap => ("compareAndSwap", created),
        WriteKind::Delete => ("delete", created),
        WriteKind::CompareAndDelete => ("compareAndDelete", created),
    };
    let is_deletion = matches!(write.kind, WriteKind::Delete | WriteKind::CompareAndDelete);
    let is_dir = if is_deletion {
        prev.as_ref().is_some_and(|prev| prev.is_dir)
    } else {
        plan.key.ends_with(b"/")
    };
    let value = match (is_dir || is_deletion, write.is_refresh, &prev) {
        (true, ..) => None,
        (_, true, Some(prev)) => prev.value.clone(),
        _ => Some(write.value.clone()),
    };
    let path = match write.kind {
        WriteKind::CreateInOrder => in_order_key(&plan.key, index).unwrap_or(plan.key),
        _ => write.path.clone(),
    };
    NodeChange {
        action,
        node: TreeNode {
            path: path.strip_suffix(b"/").unwrap_or(&path).to_vec(),
            is_dir,
            value,
            created,
            modified: index,
            lease: if is_deletion { 0 } else { lease },
            has_key: true,
        },
        prev,
    }
}
