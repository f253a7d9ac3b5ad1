//! The requests in etcd's log, as commands of Varve.
//!
//! Reads, logins and changes of the members change no keys.
//!
//! Source: `raft_internal.proto` and `rpc.proto` below `api/etcdserverpb` of `etcd-io/etcd`.

use prost::{DecodeError, Message};
use varve_etcd_api as etcd;
use varve_types::{
    AuthChange, Command, CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest,
    RequestOp, TxnRequest,
};

/// The user who may do everything.
const ROOT: &[u8] = b"root";

/// The data of a log entry. At most one field is set, besides the header.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(message, optional, tag = "2")]
    pub(super) node: Option<NodeRequest>,
    #[prost(message, optional, tag = "4")]
    put: Option<etcd::PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<etcd::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<etcd::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    compaction: Option<etcd::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub(super) lease_grant: Option<etcd::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<etcd::LeaseIdRequest>,
    #[prost(message, optional, tag = "10")]
    pub(super) alarm: Option<etcd::AlarmRequest>,
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<etcd::EmptyRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<etcd::EmptyRequest>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<AuthRequest>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<AuthRequest>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<AuthRequest>,
    #[prost(message, optional, tag = "1104")]
    user_grant_role: Option<AuthRequest>,
    #[prost(message, optional, tag = "1105")]
    user_revoke_role: Option<AuthRequest>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<AuthRequest>,
    #[prost(message, optional, tag = "1202")]
    role_delete: Option<AuthRequest>,
    #[prost(message, optional, tag = "1203")]
    role_grant_permission: Option<AuthRequest>,
    #[prost(message, optional, tag = "1204")]
    role_revoke_permission: Option<AuthRequest>,
    #[prost(message, optional, tag = "1300")]
    cluster_version: Option<etcd::EmptyRequest>,
    #[prost(message, optional, tag = "1301")]
    member_attributes: Option<etcd::EmptyRequest>,
}

/// The sender of a request, and the revision of users and roles that it knew.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(bytes = "vec", tag = "2")]
    username: Vec<u8>,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// The first fields of any request about users or roles.
#[derive(Clone, PartialEq, Message)]
struct AuthRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    /// By kind of request: a role's name, an encoded permission to grant, or the key of a
    /// permission to revoke.
    #[prost(bytes = "vec", tag = "2")]
    object: Vec<u8>,
    /// The end of the range of a permission that is revoked.
    #[prost(bytes = "vec", tag = "3")]
    end: Vec<u8>,
}

/// A request of the v2 API. Before etcd 3.3, a log entry held such a request without an envelope.
/// Requests for v2 keys are still logged that way.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NodeRequest {
    #[prost(bytes = "vec", tag = "2")]
    pub(super) method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) value: Vec<u8>,
    #[prost(bool, tag = "5")]
    pub(super) is_dir: bool,
    #[prost(bytes = "vec", tag = "6")]
    pub(super) prev_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    pub(super) prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(super) prev_exist: Option<bool>,
    /// When the v2 key expires, in Unix nanoseconds, or 0 for never.
    #[prost(int64, tag = "9")]
    pub(super) expiration: i64,
    /// The v2 request's `Wait` flag, declared only so that protobuf checks its wire type. That check makes a
    /// log entry with a bare v2 request fail to decode as etcd's v3 envelope, which tells the two formats
    /// apart.
    #[prost(bool, tag = "10")]
    wait: bool,
    #[prost(bool, tag = "12")]
    pub(super) is_recursive: bool,
    /// The timestamp of a `SYNC` request, in Unix nanoseconds. The v2 keys that expire by then are removed.
    #[prost(int64, tag = "15")]
    pub(super) time: i64,
    #[prost(bool, tag = "17")]
    pub(super) is_refresh: bool,
}

impl NodeRequest {
    /// Returns whether the request may create a client's key.
    pub(super) fn may_create(&self) -> bool {
        let needs_key =
            self.prev_exist == Some(true) || self.prev_index > 0 || !self.prev_value.is_empty();
        self.path.starts_with(b"/1") && matches!(&self.method[..], b"PUT" | b"POST") && !needs_key
    }
}

/// The data of an entry that changes the members.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MemberChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) node_id: u64,
    /// The member as JSON.
    #[prost(bytes = "vec", tag = "4")]
    pub(super) context: Vec<u8>,
}

impl MemberChange {
    pub(super) const REMOVE: i32 = 1;
    pub(super) const UPDATE: i32 = 2;
}

/// How etcd treats the reads in a transaction when it applies a log entry for which no client is
/// waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplayedReads {
    /// etcd before 3.7 skips the reads, so they cannot fail the transaction. Reads in a nested
    /// transaction are not skipped.
    Dropped,
    /// A read of a compacted or future revision fails the transaction.
    Checked,
}

impl ReplayedReads {
    /// Returns the rule for a cluster version such as `3.5.0`.
    pub(crate) fn of_version(version: &str) -> Self {
        let numbers = version.split('.').map_while(|it| it.parse::<u32>().ok());
        if numbers.ge([3, 7]) {
            Self::Checked
        } else {
            Self::Dropped
        }
    }
}

impl Request {
    /// Decodes the data of a log entry: a v3 envelope or a bare v2 request.
    pub(super) fn of_entry(data: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(data).or_else(|_| {
            Ok(Self {
                node: Some(NodeRequest::decode(data)?),
                ..Self::default()
            })
        })
    }

    /// Returns whether this request enables or disables authentication, or `None` if it does
    /// neither.
    pub(super) fn enables_auth(&self) -> Option<bool> {
        let enable = self.auth_enable.as_ref().map(|_| true);
        enable.or(self.auth_disable.as_ref().map(|_| false))
    }

    /// Returns whether etcd may have refused this request when it applied the entry, because its
    /// sender lacked permissions. `revision` is the auth revision at that time.
    pub(super) fn needs_permission(&self, revision: u64) -> bool {
        let is_checked = self.put.is_some()
            || self.delete_range.is_some()
            || self.txn.is_some()
            || self.lease_revoke.is_some();
        let is_allowed =
            |header: &Header| header.username == ROOT && header.auth_revision >= revision;
        is_checked && !self.header.as_ref().is_some_and(is_allowed)
    }

    /// Returns whether this request changes users or roles.
    pub(super) fn changes_auth(&self) -> bool {
        self.enables_auth().is_none() && self.auth_change().is_some()
    }

    /// Returns the user who sent this request.
    pub(super) fn sender(&self) -> String {
        text(self.header.as_ref().map_or(&[], |header| &header.username))
    }

    /// Returns this request's change of users or roles, without any password.
    pub(super) fn auth_change(&self) -> Option<AuthChange> {
        let secret = Vec::new();
        match self.enables_auth() {
            Some(true) => Some(AuthChange::Enable { secret }),
            Some(false) => Some(AuthChange::Disable),
            None => self.user_change().or_else(|| self.role_change()),
        }
    }

    fn user_change(&self) -> Option<AuthChange> {
        let password = String::new();
        Some(if let Some(it) = &self.user_add {
            let name = text(&it.name);
            AuthChange::AddUser { name, password }
        } else if let Some(it) = &self.user_change_password {
            let name = text(&it.name);
            AuthChange::ChangePassword { name, password }
        } else if let Some(it) = &self.user_grant_role {
            AuthChange::GrantRole {
                user: text(&it.name),
                role: text(&it.object),
            }
        } else if let Some(it) = &self.user_revoke_role {
            AuthChange::RevokeRole {
                user: text(&it.name),
                role: text(&it.object),
            }
        } else {
            let name = text(&self.user_delete.as_ref()?.name);
            AuthChange::DeleteUser { name }
        })
    }

    fn role_change(&self) -> Option<AuthChange> {
        Some(if let Some(it) = &self.role_add {
            let name = text(&it.name);
            AuthChange::AddRole { name }
        } else if let Some(it) = &self.role_grant_permission {
            let permission = etcd::Permission::decode(&it.object[..]).ok();
            AuthChange::GrantPermission {
                role: text(&it.name),
                permission: permission?.request()?,
            }
        } else if let Some(it) = &self.role_revoke_permission {
            AuthChange::RevokePermission {
                role: text(&it.name),
                key: it.object.clone(),
                range_end: it.end.clone(),
            }
        } else {
            let name = text(&self.role_delete.as_ref()?.name);
            AuthChange::DeleteRole { name }
        })
    }

    /// Returns whether this request changes the cluster's metadata in the v2 store.
    pub(super) fn changes_cluster(&self) -> bool {
        self.cluster_version.is_some() || self.member_attributes.is_some()
    }

    /// Returns whether this request is a transaction with a comparison or operation of an unknown
    /// kind. Then [`command`](Self::command) returns `None`.
    pub(super) fn is_unknown(&self) -> bool {
        self.txn.as_ref().is_some_and(|txn| txn.request().is_err())
    }

    /// Returns the command, or `None` if the request changes no keys, leases or alarms.
    /// No client waits for the answer, so the command asks for no keys and values.
    pub(super) fn command(&self, reads: ReplayedReads) -> Option<Command<'_>> {
        if let Some(put) = &self.put {
            let mut put = put.request();
            put.prev_kv = false;
            return Some(Command::Put(put));
        }
        if let Some(delete) = &self.delete_range {
            let mut delete = delete.request();
            delete.prev_kv = false;
            return Some(Command::DeleteRange(delete));
        }
        if let Some(txn) = &self.txn {
            let mut txn = txn.request().ok()?;
            silence(&mut txn);
            if reads == ReplayedReads::Dropped {
                for ops in [&mut txn.success, &mut txn.failure] {
                    ops.retain(|op| !matches!(op, RequestOp::Range(_)));
                }
            }
            return Some(Command::Txn(txn));
        }
        if let Some(compaction) = &self.compaction {
            return Some(Command::Compaction(CompactionRequest {
                revision: compaction.revision,
                physical: false,
            }));
        }
        if let Some(grant) = &self.lease_grant {
            let id = grant.id;
            let ttl = grant.ttl;
            return Some(Command::LeaseGrant(LeaseGrantRequest { id, ttl }));
        }
        if let Some(revoke) = &self.lease_revoke {
            return Some(Command::LeaseRevoke(LeaseRevokeRequest { id: revoke.id }));
        }
        self.alarm.as_ref()?.request().map(Command::Alarm)
    }
}

/// Changes all operations of a transaction so that their replies contain no keys or values.
fn silence(txn: &mut TxnRequest<'_>) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            RequestOp::Put(put) => put.prev_kv = false,
            RequestOp::DeleteRange(delete) => delete.prev_kv = false,
            RequestOp::Txn(txn) => silence(txn),
            // The read keeps its revision, because a read of a compacted revision must still fail
            // the transaction.
            RequestOp::Range(range) => {
                *range = RangeRequest {
                    revision: range.revision,
                    count_only: true,
                    ..RangeRequest::new(range.key, range.range_end)
                }
            }
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_of_a_transaction_are_replayed_only_for_etcd_3_7_and_later() {
        let read = etcd::RequestOp {
            request_range: Some(Box::default()),
            ..etcd::RequestOp::default()
        };
        let txn = etcd::TxnRequest {
            success: vec![read],
            ..etcd::TxnRequest::default()
        };
        let request = Request {
            txn: Some(txn),
            ..Request::default()
        };
        for (version, reads) in [("", 0), ("3.6.0", 0), ("3.7.0", 1), ("3.10.0", 1)] {
            let Some(Command::Txn(txn)) = request.command(ReplayedReads::of_version(version))
            else {
                panic!("no transaction")
            };
            assert_eq!(txn.success.len(), reads, "{version}");
        }
    }
}
