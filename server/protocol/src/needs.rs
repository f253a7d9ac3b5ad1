//! The permissions that each request needs.

use varve_types::{AlarmAction, ApiError, Check, Command, KeyRange, Need};

use crate::Request;

impl Request<'_> {
    /// Calls `check` for each permission that the request needs.
    pub fn needs(&self, check: &mut Check<'_>) -> Result<(), ApiError> {
        match self {
            Self::Range(range) => range.needs(check),
            Self::Put(put) => put.needs(check),
            Self::DeleteRange(delete) => delete.needs(check),
            Self::Txn(txn) => txn.needs(check),
            Self::Compaction(compaction) => Command::Compaction(*compaction).needs(check),
            Self::LeaseRevoke(revoke) => Command::LeaseRevoke(*revoke).needs(check),
            Self::Watch(watch) => check(Need::Read(watch.range())),
            Self::History(history) => check(Need::Read(KeyRange::One(history.key))),
            Self::Space(space) => with_prefix(space.prefix, |keys| check(Need::Read(keys))),
            Self::LeaseTimeToLive(request) if request.keys => check(Need::ReadLease(request.id)),
            Self::LeaseKeepAlive(renewal) => check(Need::WriteLease(renewal.id)),
            Self::Lock(lock) => queue(&lock.name, lock.lease, check),
            Self::Campaign(campaign) => queue(&campaign.name, campaign.lease, check),
            Self::Unlock(unlock) => check(Need::Write(KeyRange::One(&unlock.key))),
            Self::Proclaim(proclaim) => check(Need::Write(KeyRange::One(&proclaim.leader.key))),
            Self::Resign(resign) => check(Need::Write(KeyRange::One(&resign.leader.key))),
            Self::Leader(election) | Self::Observe(election) => {
                let prefix = [&election.name[..], b"/"].concat();
                with_prefix(&prefix, |keys| check(Need::Read(keys)))
            }
            Self::UserGet(user) => check(Need::UserNamed(&user.name)),
            Self::RoleGet(role) => check(Need::Role(&role.name)),
            Self::Alarm(alarm) if alarm.action == AlarmAction::Get => probe(check),
            Self::MemberList(_) | Self::Status(_) => probe(check),
            Self::LeaseGrant(_)
            | Self::LeaseTimeToLive(_)
            // Any user may list leases, because the reply leaves out leases with keys that the user
            // may not read.
            | Self::LeaseList(_)
            | Self::RevisionAt(_) => check(Need::User),
            Self::Alarm(_)
            | Self::AuthChange(_)
            | Self::UserList(_)
            | Self::RoleList(_)
            | Self::HashKv(_)
            | Self::MemberAdd(_)
            | Self::MemberRemove(_)
            | Self::MemberUpdate(_)
            | Self::MemberPromote(_)
            | Self::MoveLeader(_)
            | Self::Defragment(_)
            | Self::Snapshot(_)
            | Self::SnapshotSince(_) => check(Need::Root),
            // No permission is needed, because a client sends this request to learn whether it must
            // log in.
            Self::AuthStatus(_) => Ok(()),
            // These requests need no permission: they concern the connection, or an earlier request
            // that was already checked.
            Self::Hello(_)
            | Self::Ping(_)
            | Self::Authenticate(_)
            | Self::SnapshotCredit(_)
            | Self::WatchCancel(_)
            | Self::WatchProgress(_)
            | Self::WatchCredit(_)
            | Self::WaitCancel(_) => Ok(()),
        }
    }
}

/// Checks the permission for a health query. Any user may send it, and so may a certificate whose
/// name is not a user.
fn probe(check: &mut Check<'_>) -> Result<(), ApiError> {
    match check(Need::User) {
        Err(ApiError::PermissionDenied) => Ok(()),
        checked => checked,
    }
}

fn with_prefix(
    prefix: &[u8],
    check: impl FnOnce(KeyRange<'_>) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    match prefix {
        b"" => check(KeyRange::From(b"\0")),
        prefix => check(KeyRange::new(prefix, &KeyRange::prefix_end(prefix))),
    }
}

/// Checks the permissions to queue for a lock or an election. Each queue entry is a key below the
/// queue's name. The caller also reads the keys before its own.
fn queue(name: &[u8], lease: i64, check: &mut Check<'_>) -> Result<(), ApiError> {
    let prefix = [name, b"/"].concat();
    with_prefix(&prefix, |keys| {
        check(Need::Read(keys))?;
        check(Need::Write(keys))
    })?;
    match lease {
        0 => Ok(()),
        lease => check(Need::WriteLease(lease)),
    }
}
