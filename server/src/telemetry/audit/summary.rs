//! Describes requests for the audit log. Passwords, tokens and values are left out.

use serde_json::json;
use varve_client::display::addresses_without_passwords;
use varve_protocol::Request;
use varve_raft::Change;
use varve_types::{
    Access, AlarmAction, AlarmKind, AuthChange, DeleteRangeRequest, PutRequest, RequestOp,
    TxnRequest,
};

use crate::telemetry::logging::JsonObject;

/// Describes a request by its type alone.
fn only(kind: &str) -> JsonObject {
    JsonObject::of("type", kind)
}

/// Describes an administrative request, or with `writes` also a write.
pub(super) fn describe(request: &Request<'_>, writes: bool) -> Option<String> {
    let summary = match administrative(request) {
        None if writes => write(request),
        summary => summary,
    };
    Some(summary?.to_string())
}

/// Describes a change made through the v2 API. The path identifies the changed object.
pub(super) fn describe_v2(method: &str, path: &str, writes: bool) -> Option<String> {
    let is_read = matches!(method, "GET" | "HEAD" | "OPTIONS");
    let is_recorded = writes || !path.starts_with("/v2/keys");
    let request = json!({ "type": "v2", "method": method, "path": path });
    (!is_read && is_recorded).then(|| request.to_string())
}

/// Describes a membership change that no client requested.
pub(super) fn describe_change(change: &Change) -> String {
    let (kind, by, peer_urls) = match change {
        Change::Add(member) => ("member_add", None, Some(&member.peer_urls)),
        Change::Remove(_) => ("member_remove", None, None),
        Change::Update { peer_urls, .. } => ("member_update", None, Some(peer_urls)),
        Change::Promote(_) => ("member_promote", None, None),
        Change::Replace { by, .. } => ("member_replace", Some(by.id), Some(&by.peer_urls)),
    };
    member(kind, change.member_id())
        .with("by", by.map(|id| format!("{id:x}")))
        .with("peer_urls", peer_urls.cloned())
        .to_string()
}

fn member(kind: &str, id: u64) -> JsonObject {
    only(kind).with("member", format!("{id:x}"))
}

fn with_range(summary: JsonObject, key: &[u8], range_end: &[u8]) -> JsonObject {
    let range_end = (!range_end.is_empty()).then(|| text(range_end));
    summary.with("key", text(key)).with("range_end", range_end)
}

fn administrative(request: &Request<'_>) -> Option<JsonObject> {
    Some(match request {
        Request::AuthChange(change) => auth_change(change),
        Request::Authenticate(login) => {
            // A login with a token has no user name.
            only("authenticate").with("name", login.token.is_empty().then_some(&*login.name))
        }
        Request::MemberAdd(add) => only("member_add").with("peer_urls", shown(&add.peer_urls)),
        Request::MemberUpdate(to) => {
            member("member_update", to.id).with("peer_urls", shown(&to.peer_urls))
        }
        Request::MemberRemove(to) => member("member_remove", to.id),
        Request::MemberPromote(to) => member("member_promote", to.id),
        Request::MoveLeader(to) => member("move_leader", to.id),
        Request::Compaction(at) => only("compaction").with("revision", at.revision),
        Request::Alarm(alarm) => {
            let kind = match alarm.action {
                AlarmAction::Get => return None,
                AlarmAction::Activate => "alarm_activate",
                AlarmAction::Deactivate => "alarm_deactivate",
            };
            let summary = only(kind).with("name", alarm.kind.map(AlarmKind::name));
            summary.with("member", format!("{:x}", alarm.member_id))
        }
        Request::Defragment(_) => only("defragment"),
        Request::Snapshot(_) | Request::SnapshotSince(_) => only("snapshot"),
        _ => return None,
    })
}

fn auth_change(change: &AuthChange) -> JsonObject {
    let about = |kind, name: &str| only(kind).with("name", name);
    let roles = |kind, name, role: &str| about(kind, name).with("role", role);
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
        AuthChange::GrantPermission { role, permission } => {
            let access = match permission.access {
                Access::Read => "read",
                Access::Write => "write",
                Access::ReadWrite => "readwrite",
            };
            let summary = about("role_grant_permission", role).with("access", access);
            with_range(summary, &permission.key, &permission.range_end)
        }
        AuthChange::RevokePermission {
            role,
            key,
            range_end,
        } => with_range(about("role_revoke_permission", role), key, range_end),
    }
}

fn write(request: &Request<'_>) -> Option<JsonObject> {
    let lease = |kind, id: i64| only(kind).with("lease", format!("{id:016x}"));
    let key = |kind, key| only(kind).with("key", text(key));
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

fn put(put: &PutRequest<'_>) -> JsonObject {
    let lease = (put.lease != 0).then(|| format!("{:016x}", put.lease));
    only("put").with("key", text(put.key)).with("lease", lease)
}

fn delete_range(delete: &DeleteRangeRequest<'_>) -> JsonObject {
    with_range(only("delete_range"), delete.key, delete.range_end)
}

fn txn(request: &TxnRequest<'_>) -> JsonObject {
    let write = |op: &RequestOp<'_>| match op {
        RequestOp::Range(_) => None,
        RequestOp::Put(request) => Some(put(request)),
        RequestOp::DeleteRange(request) => Some(delete_range(request)),
        RequestOp::Txn(request) => Some(txn(request)),
    };
    only("txn")
        .with_list("success", request.success.iter().filter_map(write))
        .with_list("failure", request.failure.iter().filter_map(write))
}

/// Returns a key as text. Bytes that are not UTF-8 become escapes such as `\xff`.
pub(crate) fn text(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) => text.to_owned(),
        Err(_) => key.escape_ascii().to_string(),
    }
}

/// Returns the URLs of a request, which may be invalid, without their passwords.
fn shown(urls: &[String]) -> Vec<String> {
    Vec::from_iter(urls.iter().map(|url| addresses_without_passwords(url)))
}
