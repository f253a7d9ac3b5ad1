//! Users and roles, as in etcd, and the permissions that a request needs.

use crate::fields::{byte_enums, message, messages, variants};
use crate::{
    ApiError, Command, DeleteRangeRequest, IN_ORDER_DIGITS, KeyRange, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};

byte_enums! {
    /// The access that a permission allows. The numbers are etcd's.
    #[derive(PartialOrd, Ord)]
    Access {
        /// Reading keys.
        Read = 0,
        /// Writing keys.
        Write = 1,
        /// Reading and writing keys.
        ReadWrite = 2,
    }
}

messages! {
    /// Allows the access to a range of keys.
    Permission: PartialOrd, Ord {
        /// The kind of access granted: read, write or both.
        access: Access,
        /// The key that the permission covers, or the first key of its range.
        key: Vec<u8>,
        /// The exclusive end of the key range. Empty selects only the one key, and `\0` all keys from it on
        /// ([`KeyRange`]).
        range_end: Vec<u8>,
    }
}

impl Permission {
    /// Returns the key range that the permission covers.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.key, &self.range_end)
    }
}

/// A change of users or roles.
///
/// Clients and the log use the same encoding with one difference: clients send passwords, and the
/// node replaces them by their hashes before it proposes the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthChange {
    /// Enables authentication. Requires a user `root` that has the role `root`.
    Enable {
        /// The key that signs tokens. The node chooses it, and clients leave it empty.
        secret: Vec<u8>,
    },
    /// Disables authentication, so that every client may do everything.
    Disable,
    /// Adds a user.
    AddUser {
        /// The user's name.
        name: String,
        /// The user's password. Without one, only a certificate proves who the user is.
        password: String,
    },
    /// Removes a user.
    DeleteUser {
        /// The user's name.
        name: String,
    },
    /// Changes a user's password. Invalidates all sessions of that user.
    ChangePassword {
        /// The name of the user whose password changes.
        name: String,
        /// The new password.
        password: String,
    },
    /// Gives a role to a user.
    GrantRole {
        /// The name of the user who gets the role.
        user: String,
        /// The name of the role to grant.
        role: String,
    },
    /// Takes a role from a user.
    RevokeRole {
        /// The name of the user who loses the role.
        user: String,
        /// The name of the role to revoke.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// The role's name.
        name: String,
    },
    /// Removes a role, also from all users.
    DeleteRole {
        /// The role's name.
        name: String,
    },
    /// Adds a permission to a role. If the role has one for exactly this key range, replaces its
    /// kind of access.
    GrantPermission {
        /// The name of the role that gets the permission.
        role: String,
        /// The key range and the kind of access to grant.
        permission: Permission,
    },
    /// Removes the permission for exactly this range.
    RevokePermission {
        /// The name of the role that loses the permission.
        role: String,
        /// The key that the permission covers, or the first key of its range.
        key: Vec<u8>,
        /// The exclusive end of the key range. Empty selects only the one key, and `\0` all keys from it on
        /// ([`KeyRange`]).
        range_end: Vec<u8>,
    },
}

variants! {
    AuthChange, "change of users or roles";
    0 => Enable { secret },
    1 => Disable,
    2 => AddUser { name, password },
    3 => DeleteUser { name },
    4 => ChangePassword { name, password },
    5 => GrantRole { user, role },
    6 => RevokeRole { user, role },
    7 => AddRole { name },
    8 => DeleteRole { name },
    9 => GrantPermission { role, permission },
    10 => RevokePermission { role, key, range_end },
}

/// A command that occurs only in the Raft log, and names the user who sent the following commands
/// of a proposal. Without it, the node itself sent them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller {
    /// The name of the authenticated user. Empty for an anonymous client.
    pub name: String,
    /// The auth revision at which the client's login password was set, so that a password change
    /// invalidates the session. It is 0 for a client certificate; for a token, see
    /// [`Caller::BY_TOKEN`].
    pub since: u64,
}

message!(Caller { since, name });

impl Caller {
    /// The bit in `Caller::since` that marks a client authenticated by token, in the Raft log from cluster
    /// version 5 on. The other bits hold the auth revision at which the user's tokens were last revoked, for
    /// example by a change of the root password.
    pub const BY_TOKEN: u64 = 1 << 63;
}

/// A permission that a request requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need<'a> {
    /// The caller must be an authenticated user.
    User,
    /// The caller must have the role root.
    Root,
    /// The caller must be this user, or have the role root.
    UserNamed(&'a str),
    /// The caller must have this role, or the role root.
    Role(&'a str),
    /// The caller must have read permission for these keys.
    Read(KeyRange<'a>),
    /// The caller must have write permission for these keys.
    Write(KeyRange<'a>),
    /// The caller must have read permission for all keys of this lease.
    ReadLease(i64),
    /// The caller must have write permission for all keys of this lease.
    WriteLease(i64),
}

/// A callback that checks one required permission.
pub type Check<'c> = dyn FnMut(Need<'_>) -> Result<(), ApiError> + 'c;

/// The range that covers every key. It can start at `\0` because keys are never empty.
const ALL_KEYS: KeyRange<'_> = KeyRange::From(b"\0");

impl RangeRequest<'_> {
    /// Calls `check` for each permission that the request requires.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        check(Need::Read(self.range()))
    }
}

impl PutRequest<'_> {
    /// Calls `check` for each permission that the request requires.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        if self.node.in_order {
            // The revision that becomes part of the key is not known yet, so the put needs
            // permission for every key that it may generate.
            let key = self.key.strip_suffix(b"/").unwrap_or(self.key);
            let name = &key[..key.len().saturating_sub(IN_ORDER_DIGITS)];
            let first = [name, b"0"].concat();
            let end = [name, b":"].concat();
            check(Need::Write(KeyRange::Between(&first, &end)))?;
        } else if self.node.ttl > 0 && self.key.ends_with(b"/") {
            // An expiring directory is deleted with its content, so the put needs permission for
            // all keys below it.
            let end = KeyRange::prefix_end(self.key);
            check(Need::Write(KeyRange::Between(self.key, &end)))?;
        } else {
            check(Need::Write(KeyRange::One(self.key)))?;
        }
        if self.prev_kv {
            check(Need::Read(KeyRange::One(self.key)))?;
        }
        // Revoking a lease deletes all its keys, so attaching a key to a lease needs write
        // permission for that lease's other keys. With a time to live, the put creates the lease.
        match self.lease {
            0 => Ok(()),
            _ if self.node.ttl > 0 => Ok(()),
            lease => check(Need::WriteLease(lease)),
        }
    }
}

impl DeleteRangeRequest<'_> {
    /// Calls `check` for each permission that the request requires.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        check(Need::Write(self.range()))?;
        if self.prev_kv {
            check(Need::Read(self.range()))?;
        }
        Ok(())
    }
}

impl TxnRequest<'_> {
    /// Calls `check` for each permission that the request requires, in both branches and at any
    /// depth.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        for compare in &self.compare {
            check(Need::Read(KeyRange::new(compare.key, compare.range_end)))?;
        }
        let mut ops = self.success.iter().chain(&self.failure);
        ops.try_for_each(|op| match op {
            RequestOp::Range(range) => range.needs(check),
            RequestOp::Put(put) => put.needs(check),
            RequestOp::DeleteRange(delete) => delete.needs(check),
            RequestOp::Txn(nested) => nested.needs(check),
        })
    }
}

impl Command<'_> {
    /// Calls `check` for each permission that the command requires.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        match self {
            Self::Put(put) => put.needs(check),
            Self::DeleteRange(delete) => delete.needs(check),
            Self::Txn(txn) => txn.needs(check),
            Self::Compaction(_) => check(Need::Write(ALL_KEYS)),
            Self::LeaseGrant(_) => check(Need::User),
            Self::LeaseRevoke(revoke) => check(Need::WriteLease(revoke.id)),
            Self::Auth(_)
            | Self::Alarm(_)
            | Self::MemberAttributes(_)
            | Self::Quota(_)
            | Self::LeaseExpire(_) => check(Need::Root),
            Self::Caller(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Reader;
    use crate::{Compare, CompareTarget, NodePut};

    #[test]
    fn auth_changes_round_trip() {
        let name = "u".to_owned();
        let password = "p".to_owned();
        let user = name.clone();
        let role = "r".to_owned();
        let key = b"k".to_vec();
        let range_end = vec![0xff];
        let permission = Permission {
            access: Access::ReadWrite,
            key: key.clone(),
            range_end: range_end.clone(),
        };
        let changes = [
            AuthChange::Enable { secret: vec![0xff] },
            AuthChange::Disable,
            AuthChange::AddUser {
                name: name.clone(),
                password: password.clone(),
            },
            AuthChange::DeleteUser { name: name.clone() },
            AuthChange::ChangePassword {
                name: name.clone(),
                password,
            },
            AuthChange::GrantRole {
                user: user.clone(),
                role: role.clone(),
            },
            AuthChange::RevokeRole {
                user,
                role: role.clone(),
            },
            AuthChange::AddRole { name: name.clone() },
            AuthChange::DeleteRole { name },
            AuthChange::GrantPermission {
                role: role.clone(),
                permission,
            },
            AuthChange::RevokePermission {
                role,
                key,
                range_end,
            },
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut bytes = Vec::new();
            change.encode(&mut bytes);
            assert_eq!(usize::from(bytes[0]), number);
            let mut reader = Reader::new(&bytes);
            assert_eq!(AuthChange::decode(&mut reader), Ok(change));
            reader.finish().unwrap();
            for cut in 0..bytes.len() {
                assert!(AuthChange::decode(&mut Reader::new(&bytes[..cut])).is_err());
            }
        }
    }

    fn needs_of(command: &Command<'_>) -> Vec<String> {
        let mut needs = Vec::new();
        let mut note = |need: Need<'_>| {
            needs.push(format!("{need:?}"));
            Ok(())
        };
        command.needs(&mut note).unwrap();
        needs
    }

    fn all(needs: &[Need<'_>]) -> Vec<String> {
        needs.iter().map(|need| format!("{need:?}")).collect()
    }

    #[test]
    fn a_transaction_needs_the_permissions_of_all_its_operations() {
        let put = PutRequest {
            key: b"p",
            lease: 7,
            prev_kv: true,
            ..PutRequest::default()
        };
        let compare = Compare::equal(b"c", CompareTarget::Version(0));
        let nested = TxnRequest {
            compare: vec![compare],
            success: Vec::new(),
            failure: vec![RequestOp::Put(put)],
        };
        let delete = DeleteRangeRequest {
            key: b"d",
            range_end: b"e",
            prev_kv: true,
            ..DeleteRangeRequest::default()
        };
        let txn = TxnRequest {
            success: vec![RequestOp::DeleteRange(delete)],
            failure: vec![RequestOp::Txn(nested)],
            ..TxnRequest::default()
        };
        let deleted = KeyRange::Between(b"d", b"e");
        let expected = all(&[
            Need::Write(deleted),
            Need::Read(deleted),
            Need::Read(KeyRange::One(b"c")),
            Need::Write(KeyRange::One(b"p")),
            Need::Read(KeyRange::One(b"p")),
            Need::WriteLease(7),
        ]);
        assert_eq!(needs_of(&Command::Txn(txn)), expected);
    }

    #[test]
    fn a_v2_in_order_put_needs_write_permission_for_every_key_it_may_generate() {
        let put = PutRequest {
            key: b"q/00000000000000000000",
            lease: 7,
            node: NodePut {
                in_order: true,
                ttl: 5,
                ..NodePut::default()
            },
            ..PutRequest::default()
        };
        let written = KeyRange::Between(b"q/0", b"q/:");
        assert_eq!(needs_of(&Command::Put(put)), all(&[Need::Write(written)]));
    }
}
