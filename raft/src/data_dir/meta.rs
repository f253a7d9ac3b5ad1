//! The membership, users and roles in the store. They are written in the same batch as the log
//! entries that change them, so they are always consistent with the applied index.

use std::sync::Arc;

use varve_engine::mvcc::{SnapshotSource, View};
use varve_types::{ClusterVersion, DecodeError, Reader, Rule};

use crate::auth::Auth;
use crate::error::RaftError;
use crate::membership::Membership;

/// Key of the membership among the store's metadata.
pub(crate) const MEMBERS: &[u8] = b"raft/members";

/// Key of users and roles among the store's metadata.
pub(crate) const AUTH: &[u8] = b"raft/auth";

/// Name of the record with the id of the cluster's data: the cluster's id, and random bytes. A cluster
/// that has lost all its data has the same cluster id as before, but another such record.
pub const DATA_ID_RECORD: &[u8] = b"raft/data-id";

/// Reads users and roles from the store. Returns the default, with authentication disabled, if
/// there are none.
pub fn auth(view: &View) -> Result<Auth, RaftError> {
    let Some(bytes) = view.meta(AUTH)? else {
        return Ok(Auth::default());
    };
    Auth::decode(&bytes).map_err(|error| {
        RaftError::Inconsistent(format!("the users and roles in the store: {error}"))
    })
}

/// Returns `source`, which streams `view`, as a backup. It lacks the key that signs tokens, so it is no
/// credential of the running cluster. A release that lacks its cluster version rejects it. Fails if
/// the members, users and roles cannot be read.
pub fn as_backup(mut source: SnapshotSource, view: &View) -> Result<SnapshotSource, RaftError> {
    if members(view)?.is_some_and(|it| it.cluster_version().has(Rule::V2Prefix)) {
        source = source.with_newer_records();
    }
    let mut auth = auth(view)?;
    auth.retire_key();
    let mut bytes = Vec::new();
    auth.encode(&mut bytes);
    Ok(source.replacing(AUTH, bytes))
}

/// Reads the membership. Returns `None` for a new store.
pub fn members(view: &View) -> Result<Option<Arc<Membership>>, RaftError> {
    let Some(bytes) = view.meta(MEMBERS)? else {
        return Ok(None);
    };
    let members = decode_members(&bytes).map_err(|error| {
        RaftError::Inconsistent(format!("the membership in the store: {error}"))
    })?;
    Ok(Some(Arc::new(members)))
}

/// Returns the cluster version, if this record of a store or a snapshot is the membership.
pub fn cluster_version_in(name: &[u8], value: &[u8]) -> Option<ClusterVersion> {
    let members = (name == MEMBERS).then(|| decode_members(value))?;
    members.ok().map(|members| members.cluster_version())
}

/// Returns whether this record of a store or a snapshot has the users and roles.
pub fn is_auth_record(name: &[u8]) -> bool {
    name == AUTH
}

/// Encodes the membership for the store.
pub(crate) fn encode_members(members: &Membership) -> Vec<u8> {
    let mut bytes = Vec::new();
    members.encode(&mut bytes);
    bytes
}

pub(crate) fn decode_members(bytes: &[u8]) -> Result<Membership, DecodeError> {
    let mut reader = Reader::new(bytes);
    let members = Membership::decode(&mut reader)?;
    reader.finish().map(|()| members)
}
