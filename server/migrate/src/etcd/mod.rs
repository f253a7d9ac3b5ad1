//! The data of etcd: the buckets of its database, its log, and the [store](nodes) of its v2 API.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision of a change | [`KeyValue`](messages::KeyValue) |
//! | `lease` | id, big-endian | [`Lease`](messages::Lease) |
//! | `auth` | `authEnabled`, `authRevision` | `u8`, `u64` |
//! | `authUsers`, `authRoles` | name | [`User`](messages::User), [`Role`](messages::Role) |
//! | `members` | id in hexadecimal | [`Member`](members::Member) as JSON |
//! | `alarm` | [`Alarm`](messages::Alarm) | |
//! | `meta` | see [`bucket`] | applied index and term, compacted revision, [voters](members::ConfState) as JSON |
//!
//! etcd records a compaction's revision in `meta` twice: first as scheduled, and then as finished
//! once the history is removed.
//!
//! Source: `server/storage/schema` and `server/storage/mvcc/revision.go` of `etcd-io/etcd`, release
//! 3.6. Releases 3.4 and 3.5 have the same buckets.

pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod nodes;
pub(crate) mod requests;
pub(crate) mod signal;
pub(crate) mod snapshot;
pub(crate) mod wal;

use prost::Message;
use varve_etcd_api::AlarmMember;

use crate::bbolt::Database;
use crate::error::Result;

/// The names of etcd's bbolt buckets, and of the fixed keys in them.
pub(crate) mod bucket {
    pub(crate) const KEY: &[u8] = b"key";
    pub(crate) const LEASE: &[u8] = b"lease";
    pub(crate) const ALARM: &[u8] = b"alarm";
    pub(crate) const MEMBERS: &[u8] = b"members";
    pub(crate) const REMOVED_MEMBERS: &[u8] = b"members_removed";
    pub(crate) const USERS: &[u8] = b"authUsers";
    pub(crate) const ROLES: &[u8] = b"authRoles";

    pub(crate) const CLUSTER: &[u8] = b"cluster";
    pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";

    pub(crate) const AUTH: &[u8] = b"auth";
    pub(crate) const IS_AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";

    pub(crate) const META: &[u8] = b"meta";
    pub(crate) const APPLIED_INDEX: &[u8] = b"consistent_index";
    pub(crate) const APPLIED_TERM: &[u8] = b"term";
    pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
    /// Varve's own entry, which etcd ignores: the key prefix of `/v2` with a final slash.
    pub(crate) const V2_PREFIX: &[u8] = b"varveV2Prefix";
    /// Varve's own entry, if authentication is enabled: 1 if `/v2` admits guests, or else 0.
    pub(crate) const V2_GUESTS: &[u8] = b"varveV2Guests";
    pub(crate) const CONF_STATE: &[u8] = b"confState";
    pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
    pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
}

/// Returns the active alarms in etcd's database.
pub(crate) fn alarms(database: &Database) -> Result<Vec<AlarmMember>> {
    let entries = database.entries(bucket::ALARM)?;
    let decode =
        |key: &[u8]| AlarmMember::decode(key).map_err(|_| database.damaged("an invalid alarm"));
    entries.iter().map(|(key, _)| decode(key)).collect()
}

const SEPARATOR: u8 = b'_';
const DELETION: u8 = b't';

/// A key of the bucket `key`: `main u64 | "_" | sub u64`, big-endian, and a `t` if it is a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChangeKey {
    pub(crate) main: i64,
    pub(crate) sub: i64,
    pub(crate) is_deletion: bool,
}

impl ChangeKey {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, rest) = bytes.split_first_chunk::<8>()?;
        let (sub, mark) = rest.strip_prefix(&[SEPARATOR])?.split_first_chunk::<8>()?;
        let is_known = matches!(mark, [] | [DELETION]);
        is_known.then_some(Self {
            main: i64::try_from(u64::from_be_bytes(*main)).ok()?,
            sub: i64::try_from(u64::from_be_bytes(*sub)).ok()?,
            is_deletion: !mark.is_empty(),
        })
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * size_of::<i64>() + 2);
        bytes.extend_from_slice(&self.main.to_be_bytes());
        bytes.push(SEPARATOR);
        bytes.extend_from_slice(&self.sub.to_be_bytes());
        if self.is_deletion {
            bytes.push(DELETION);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_keys_are_encoded_as_in_etcd() {
        let key = ChangeKey {
            main: 258,
            sub: 3,
            is_deletion: true,
        };
        assert_eq!(key.encode(), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03t");
        assert_eq!(ChangeKey::decode(&key.encode()), Some(key));
        let mut bytes = key.encode();
        for length in (0..bytes.len() - 1).filter(|length| *length != 17) {
            assert_eq!(ChangeKey::decode(&bytes[..length]), None);
        }
        bytes[0] = 0x80;
        assert_eq!(ChangeKey::decode(&bytes), None);
    }
}
