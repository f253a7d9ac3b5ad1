//! Describes requests for the audit log. Passwords, tokens and values are left out.

use serde_json::json;
use varve_protocol::Request;
use varve_raft::Change;
use varve_types::{
    Access, AlarmAction, AlarmKind, AuthChange, DeleteRangeRequest, PutRequest, RequestOp,
    TxnRequest,
};

/// A request, as a JSON object.
#[derive(Debug, Default, serde::Serialize)]
struct Summary<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    /// A user, a role or an alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<String>,
    /// A member in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
    /// The member that replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer_urls: Option<&'a [String]>,
    /// A lease in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    /// The writes of a transaction.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    success: Vec<Self>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failure: Vec<Self>,
}

/// Describes an administrative request, or with `writes` also a write.
pub(super) fn describe(request: &Request<'_>, writes: bool) -> Option<String> {
    let summary = match administrative(request) {
        None if writes => write(request),
        summary => summary,
    };
    // Writing to memory cannot fail.
    serde_json::to_string(&summary?).ok()
}

/// Describes a change over etcd's older API. Its path names what is changed.
pub(super) fn describe_v2(method: &str, path: &str, writes: bool) -> Option<String> {
    let is_read = matches!(method, "GET" | "HEAD" | "OPTIONS");
    let is_recorded = writes || !path.starts_with("/v2/keys");
    let request = json!({ "type": "v2", "method": method, "path": path });
    (!is_read && is_recorded).then(|| request.to_string())
}

/// Describes a change of the members that no client asks for.
pub(super) fn describe_change(change: &Change) -> String {
    let (kind, by, peer_urls) = match change {
        Change::Add(member) => ("member_add", None, Some(&member.peer_urls)),
        Change::Remove(_) => ("member_remove", None, None),
        Change::Update { peer_urls, .. } => ("member_update", None, Some(peer_urls)),
        Change::Promote(_) => ("member_promote", None, None),
        Change::Replace { by, .. } => ("member_replace", Some(by.id), Some(&by.peer_urls)),
    };
    let summary = Summary {
        by: by.map(|id| format!("{id:x}")),
        peer_urls: peer_urls.map(|urls| &urls[..]),
        ..member(kind, change.member_id())
    };
    // Writing to memory cannot fail.
    serde_json::to_string(&summary).unwrap_or_default()
}

fn member(kind: &'static str, id: u64) -> Summary<'static> {
    Summary {
        kind,
        member: Some(format!("{id:x}")),
        ..Summary::default()
    }
}

fn administrative<'a>(request: &'a Request<'_>) -> Option<Summary<'a>> {
    let only = |kind| Summary {
        kind,
        ..Summary::default()
    };
    Some(match request {
        Request::AuthChange(change) => auth_change(change),
        Request::Authenticate(login) => Summary {
            // With a token, there is no name.
            name: login.token.is_empty().then_some(login.name.as_str()),
            ..only("authenticate")
        },
        Request::MemberAdd(add) => Summary {
            peer_urls: Some(&add.peer_urls),
            ..only("member_add")
        },
        Request::MemberUpdate(update) => Summary {
            peer_urls: Some(&update.peer_urls),
            ..member("member_update", update.id)
        },
        Request::MemberRemove(to) => member("member_remove", to.id),
        Request::MemberPromote(to) => member("member_promote", to.id),
        Request::MoveLeader(to) => member("move_leader", to.id),
        Request::Compaction(compaction) => Summary {
            revision: Some(compaction.revision),
            ..only("compaction")
        },
        Request::Alarm(alarm) => {
            let kind = match alarm.action {
                AlarmAction::Get => return None,
                AlarmAction::Activate => "alarm_activate",
                AlarmAction::Deactivate => "alarm_deactivate",
            };
            Summary {
                name: alarm.kind.map(AlarmKind::name),
                ..member(kind, alarm.member_id)
            }
        }
        Request::Defragment(_) => only("defragment"),
        Request::Snapshot(_) | Request::SnapshotSince(_) => only("snapshot"),
        _ => return None,
    })
}

fn auth_change(change: &AuthChange) -> Summary<'_> {
    let only = |kind| Summary {
        kind,
        ..Summary::default()
    };
    let about = |kind, name| Summary {
        name: Some(name),
        ..only(kind)
    };
    let roles = |kind, name, role| Summary {
        role: Some(role),
        ..about(kind, name)
    };
    let keys = |kind, role, key, range_end| Summary {
        key: Some(text(key)),
        range_end: end_of(range_end),
        ..about(kind, role)
    };
    match change {
        AuthChange::Enable { .. } => only("auth_enable"),
        AuthChange::Disable => only("auth_disable"),
        AuthChange::AddUser { name, .. } => about("user_add", name),
        AuthChange::DeleteUser { name } => about("user_delete", name),
        AuthChange::ChangePassword { name, .. } => about("user_change_password", name),
        AuthChange::GrantRole { user, role } => roles("user_grant_role", user, role),
        AuthChange::RevokeRole { user, role } => roles("user_revoke_role", user, role),
        AuthChange::AddRole { name } => about("role_add", name),
        AuthChange::DeleteRole { name } => about("role_delete", name),
        AuthChange::GrantPermission { role, permission } => Summary {
            access: Some(match permission.access {
                Access::Read => "read",
                Access::Write => "write",
                Access::ReadWrite => "readwrite",
            }),
            ..keys(
                "role_grant_permission",
                role,
                &permission.key,
                &permission.range_end,
            )
        },
        AuthChange::RevokePermission {
            role,
            key,
            range_end,
        } => keys("role_revoke_permission", role, key, range_end),
    }
}

fn write(request: &Request<'_>) -> Option<Summary<'static>> {
    let lease = |kind, id: i64| Summary {
        kind,
        lease: Some(format!("{id:016x}")),
        ..Summary::default()
    };
    let key = |kind, key| Summary {
        kind,
        key: Some(text(key)),
        ..Summary::default()
    };
    Some(match request {
        Request::Put(request) => put(request),
        Request::DeleteRange(request) => delete_range(request),
        Request::Txn(request) if !request.is_read_only() => txn(request),
        Request::LeaseGrant(grant) => lease("lease_grant", grant.id),
        Request::LeaseRevoke(revoke) => lease("lease_revoke", revoke.id),
        Request::Lock(lock) => key("lock", &lock.name),
        Request::Unlock(unlock) => key("unlock", &unlock.key),
        Request::Campaign(campaign) => key("campaign", &campaign.name),
        Request::Proclaim(proclaim) => key("proclaim", &proclaim.leader.key),
        Request::Resign(resign) => key("resign", &resign.leader.key),
        _ => return None,
    })
}

fn put(put: &PutRequest<'_>) -> Summary<'static> {
    Summary {
        kind: "put",
        key: Some(text(put.key)),
        lease: (put.lease != 0).then(|| format!("{:016x}", put.lease)),
        ..Summary::default()
    }
}

fn delete_range(delete: &DeleteRangeRequest<'_>) -> Summary<'static> {
    Summary {
        kind: "delete_range",
        key: Some(text(delete.key)),
        range_end: end_of(delete.range_end),
        ..Summary::default()
    }
}

fn txn(request: &TxnRequest<'_>) -> Summary<'static> {
    let writes = |ops: &[RequestOp<'_>]| {
        let writes = ops.iter().filter_map(|op| match op {
            RequestOp::Range(_) => None,
            RequestOp::Put(request) => Some(put(request)),
            RequestOp::DeleteRange(request) => Some(delete_range(request)),
            RequestOp::Txn(request) => Some(txn(request)),
        });
        writes.collect()
    };
    Summary {
        kind: "txn",
        success: writes(&request.success),
        failure: writes(&request.failure),
        ..Summary::default()
    }
}

fn end_of(range_end: &[u8]) -> Option<String> {
    (!range_end.is_empty()).then(|| text(range_end))
}

/// Returns a key. One that is not UTF-8 gets escapes such as `\xff`.
pub(crate) fn text(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) => text.to_owned(),
        Err(_) => key.escape_ascii().to_string(),
    }
}
