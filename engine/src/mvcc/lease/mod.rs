//! Leases and the keys that are attached to them. The layer above decides when a lease expires.
//!
//! | tree | key | value |
//! |---|---|---|
//! | [`LEASES`] | id | the granted time to live in seconds, or 0 once the lease has ended. Negative if the lease belongs to its key |
//! | [`LEASED`] | id, then a user key | nothing |
//!
//! Ids are big-endian. Invariants:
//! - LEASED has an entry for each live key with a lease, and no others.
//! - All keys of a lease are deleted in one revision. Below cluster version 8, a lease with many
//!   keys takes several commands.
//! - A lease whose keys are left for a further command counts as revoked, and no key can be attached
//!   to it.
//! - A lease that a put created belongs to its key: no other key can be attached to it, and it is
//!   revoked when the key is deleted. If the key ends with a slash, it is a directory, and the keys
//!   below it are deleted with it.

pub(super) mod commands;
mod reads;

use std::ops::{Bound, ControlFlow};

use varve_types::{ApiError, KeyRange};
use xxhash_rust::xxh3::xxh3_128;

use super::error::{MvccError, Result};
use super::{LEASED, LEASES};
use crate::backend::{Direction, Read};

/// The stored time to live that marks a lease as revoked while some of its keys are still to be
/// deleted.
const ENDED: i64 = 0;

/// A lease that was granted or revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseChange {
    /// The id of the lease that was granted or revoked.
    pub id: i64,
    /// The lease's time to live in seconds. 0 if the lease is revoked and some of its keys are
    /// left, and `None` if it is gone.
    pub ttl: Option<i64>,
}

fn lease_key(id: i64) -> [u8; 8] {
    (id as u64).to_be_bytes()
}

pub(super) fn leased_key(id: i64, key: &[u8]) -> Vec<u8> {
    [&lease_key(id), key].concat()
}

fn decode_ttl(key: &[u8], bytes: &[u8]) -> Result<i64> {
    let ttl = bytes.try_into().map(i64::from_le_bytes);
    ttl.map_err(|_| MvccError::damaged(LEASES, key, "not the time to live of a lease"))
}

/// Returns a lease's contribution to the hash of all leases.
pub(super) fn lease_hash(key: &[u8], value: &[u8]) -> u128 {
    xxh3_128(&[key, value].concat())
}

/// Returns the stored time to live of a lease.
fn stored_ttl(read: &dyn Read, id: i64) -> Result<Option<i64>> {
    let key = lease_key(id);
    let bytes = read.get(LEASES, &key)?;
    bytes.map(|bytes| decode_ttl(&key, &bytes)).transpose()
}

/// Whether `key` can be put with this lease.
pub(super) fn accepts(read: &dyn Read, id: i64, key: &[u8]) -> Result<bool> {
    match stored_ttl(read, id)? {
        None | Some(ENDED) => Ok(false),
        Some(..ENDED) => has_key(read, id, key),
        Some(_) => Ok(true),
    }
}

/// Whether the lease belongs to a single key, because a v2 put with a TTL created it.
pub(super) fn belongs_to_key(read: &dyn Read, id: i64) -> Result<bool> {
    Ok(stored_ttl(read, id)?.is_some_and(|ttl| ttl < ENDED))
}

/// Returns whether the lease is stored. This includes a revoked lease that still has keys.
pub(super) fn is_stored(read: &dyn Read, id: i64) -> Result<bool> {
    Ok(stored_ttl(read, id)?.is_some())
}

/// Fails if a new lease cannot have this id, because the id is 0 or in use.
pub(super) fn check_new(read: &dyn Read, id: i64) -> Result<()> {
    // 0 stands for no lease in all requests.
    if id == 0 || stored_ttl(read, id)?.is_some() {
        return Err(ApiError::LeaseExists.into());
    }
    Ok(())
}

/// Whether `key` is among the keys of a lease.
pub(super) fn has_key(read: &dyn Read, id: i64, key: &[u8]) -> Result<bool> {
    Ok(read.get(LEASED, &leased_key(id, key))?.is_some())
}

/// Splits a key of LEASED into the lease and the user key.
pub(super) fn split_entry(entry: &[u8]) -> Result<(i64, &[u8])> {
    let (id, key) = entry
        .split_first_chunk()
        .ok_or_else(|| MvccError::damaged(LEASED, entry, "no id of a lease"))?;
    Ok((u64::from_be_bytes(*id) as i64, key))
}

/// Calls `visit` for the keys of a lease from `from` on in order, until it returns `Break`.
pub(super) fn scan_keys(
    read: &dyn Read,
    id: i64,
    from: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<()> {
    let prefix = lease_key(id);
    let first = leased_key(id, from);
    let end = KeyRange::prefix_end(&prefix);
    let (_, end) = KeyRange::new(&prefix, &end).bounds();
    let bounds = (Bound::Included(&first[..]), end);
    read.scan(LEASED, bounds, Direction::Forward, &mut |key, _| {
        visit(&key[prefix.len()..])
    })?;
    Ok(())
}

/// Returns the first key of a lease from `from` on.
pub(super) fn key_from(read: &dyn Read, id: i64, from: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut found = None;
    scan_keys(read, id, from, &mut |key| {
        found = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    Ok(found)
}
