//! The hash of all live keys, which members compare to detect divergence.
//!
//! The state hash is the sum, modulo 2^128, of a 128-bit hash of every live record. A
//! change costs one subtraction and one addition, the order of keys does not matter, and
//! two members can compare their states at any revision that both have (an additive set
//! hash, after Bellare and Micciancio, "A New Paradigm for Collision-Free Hashing",
//! Eurocrypt 1997). It detects faults. It does not resist an attacker who constructs
//! collisions.
//!
//! The record hash is XXH3-128. The algorithm is frozen, so members of all versions
//! agree. A short record takes some ten nanoseconds.

use xxhash_rust::xxh3::xxh3_128;

use super::entry_rules::EntryRules;
use super::record::VersionRecord;

/// Bytes of fixed-size input to the hash of a key's version: revision, sub-revision, create revision, version
/// number, lease id, and the hash of the value.
const FIELDS_BYTES: usize = 8 + 4 + 8 + 8 + 8 + 16;
/// Longest key that is hashed without an allocation.
const SHORT_KEY_BYTES: usize = 256 - FIELDS_BYTES;

/// Size of key plus value, in bytes, from which a record stores its hash under all rules.
pub(super) const LONG_BYTES: usize = 1024;
/// Maximum length of a value that stays beside the fields of its record, which then need no hash.
pub(super) const MAX_SHORT_VALUE_BYTES: usize = 48;

/// Whether the record of a live key stores its hash. It can then be replaced or deleted without its
/// value, which may be damaged. Up to cluster version 2, replies depend on the lengths of records.
pub(super) fn stores_hash(key: &[u8], value_length: usize, rules: EntryRules) -> bool {
    key.len() + value_length >= LONG_BYTES
        || value_length > MAX_SHORT_VALUE_BYTES && rules.limits_plain_replies
}

/// Returns the hash of a record. Reads the value only if the record does not store its
/// hash.
pub(super) fn known_hash(key: &[u8], record: &VersionRecord<'_>) -> u128 {
    record.hash.unwrap_or_else(|| record_hash(key, record))
}

/// Returns a record's contribution to the state hash. A tombstone contributes 0.
pub(super) fn record_hash(key: &[u8], record: &VersionRecord<'_>) -> u128 {
    if !record.live {
        return 0;
    }
    live_hash(key, record, value_hash(record.value))
}

pub(super) fn value_hash(value: &[u8]) -> u128 {
    xxh3_128(value)
}

/// Returns the hash of a live record whose value has the hash `value_hash`.
pub(super) fn live_hash(key: &[u8], record: &VersionRecord<'_>, value_hash: u128) -> u128 {
    let mut buffer = [0; FIELDS_BYTES + SHORT_KEY_BYTES];
    let mut at = 0;
    let mut put = |bytes: &[u8]| {
        buffer[at..at + bytes.len()].copy_from_slice(bytes);
        at += bytes.len();
    };
    put(&record.modified.main.to_le_bytes());
    put(&record.modified.sub.to_le_bytes());
    put(&record.create.to_le_bytes());
    put(&record.version.to_le_bytes());
    put(&record.lease.to_le_bytes());
    put(&value_hash.to_le_bytes());
    if key.len() <= SHORT_KEY_BYTES {
        put(key);
        return xxh3_128(&buffer[..FIELDS_BYTES + key.len()]);
    }
    let mut long = buffer[..FIELDS_BYTES].to_vec();
    long.extend_from_slice(key);
    xxh3_128(&long)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::keys::Revision;
    use crate::mvcc::record::{LiveFields, NewVersion};

    fn hash(key: &[u8], value: &[u8]) -> u128 {
        let mut bytes = Vec::new();
        let version = NewVersion {
            modified: Revision { main: 7, sub: 0 },
            live: Some(LiveFields {
                create: 5,
                version: 2,
                lease: 0,
                value,
                hash: None,
            }),
        };
        version.encode(None, &mut bytes).unwrap();
        record_hash(key, &VersionRecord::decode(&bytes).unwrap())
    }

    #[test]
    fn the_hash_of_a_key_and_value_has_its_golden_value() {
        // Members of all versions must agree on this.
        assert_eq!(hash(b"foo", b"bar"), GOLDEN);
    }

    const GOLDEN: u128 = 0xf1df5cad_8956f14b_4c531a95_4772bf19;

    #[test]
    fn the_hash_depends_on_the_key_the_value_and_the_boundary_between_them() {
        assert_ne!(hash(b"foo", b"bar"), hash(b"foo", b"baz"));
        assert_ne!(hash(b"foo", b"bar"), hash(b"fob", b"bar"));
        assert_ne!(hash(b"a", b"bc"), hash(b"ab", b"c"));
        for length in [
            SHORT_KEY_BYTES - 1,
            SHORT_KEY_BYTES,
            SHORT_KEY_BYTES + 1,
            5000,
        ] {
            let key = vec![b'k'; length];
            assert_ne!(hash(&key, b""), hash(&key[1..], b""));
        }
    }
}
