//! Grants and revokes leases.

use varve_types::{Action, ApiError, KeyRange, LeaseGrantRequest, LeaseGrantResponse};

use super::{
    ENDED, LeaseChange, belongs_to_key, check_new, key_from, lease_hash, lease_key, leased_key,
    scan_keys, stored_ttl,
};
use crate::backend::{Read, break_if, successor};
use crate::mvcc::entries::range_sums;
use crate::mvcc::error::Result;
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::usage::{lease_bytes, leased_bytes};
use crate::mvcc::write::BatchWriter;
use crate::mvcc::{LATEST, LEASED, LEASES};

/// The number of deleted keys after which a command begins no further lease. Below cluster version 8, the
/// command also stops within a lease. All members must agree, so this is not a setting.
const MAX_KEYS_PER_COMMAND: usize = 10_000;

/// The number of keys that the end of a lease deletes one by one after it has found [`ROOM_BYTES`] free.
const KEYS_PER_ROOM_CHECK: usize = 64;
/// The bytes of pages that the deletion of [`KEYS_PER_ROOM_CHECK`] scattered keys may write.
const ROOM_BYTES: usize = 1 << 20;

/// The bytes of keys that the end of a lease holds in memory at a time.
const CHUNK_BYTES: usize = 4 << 20;

/// Consecutive keys of a lease.
pub(in crate::mvcc) struct KeyChunk {
    pub(in crate::mvcc) keys: Vec<Vec<u8>>,
    /// The key that follows them, if there is one.
    next: Option<Vec<u8>>,
}

impl KeyChunk {
    /// Reads up to `count` keys of a lease from `from` on. Stops early at [`CHUNK_BYTES`].
    pub(in crate::mvcc) fn read(
        read: &dyn Read,
        id: i64,
        from: &[u8],
        count: usize,
    ) -> Result<Self> {
        let mut keys = Vec::new();
        let mut next = None;
        let mut bytes = 0;
        scan_keys(read, id, from, &mut |key| {
            if keys.len() < count && bytes < CHUNK_BYTES {
                bytes += key.len();
                keys.push(key.to_vec());
            } else {
                next = Some(key.to_vec());
            }
            break_if(next.is_some())
        })?;
        Ok(Self { keys, next })
    }
}

impl BatchWriter<'_> {
    /// Moves `key` from one lease to another, where 0 means no lease. Revokes the former lease if
    /// it was created for this key.
    pub(in crate::mvcc) fn move_key(&mut self, key: &[u8], from: i64, to: i64) -> Result<()> {
        if to != 0 {
            self.batch.put(LEASED, &leased_key(to, key), b"")?;
            self.state.usage.add_live(leased_bytes(key.len()));
        }
        if from == 0 {
            return Ok(());
        }
        let entry = leased_key(from, key);
        let is_lost = || (self.batch.peek(LEASED, &entry)).is_err_and(|error| error.is_damage());
        if !(self.passes_lost_leases && is_lost()) {
            self.batch.delete(LEASED, &entry)?;
        }
        self.state.usage.remove_live(leased_bytes(key.len()));
        let is_own = match belongs_to_key(&*self.batch, from) {
            Err(error) if error.is_damage() && self.passes_lost_leases => false,
            is_own => is_own?,
        };
        if is_own {
            self.set_lease(from, None)?;
        }
        Ok(())
    }

    /// Creates a lease that exists only for one key, as a v2 put with a TTL does. The caller has
    /// checked that `id` is free.
    pub(in crate::mvcc) fn grant_to_key(&mut self, id: i64, ttl: i64) -> Result<()> {
        self.set_lease(id, Some(-ttl))
    }

    pub(in crate::mvcc) fn set_lease(&mut self, id: i64, ttl: Option<i64>) -> Result<()> {
        let key = lease_key(id);
        if let Some(old) = self.batch.get(LEASES, &key)? {
            let hash = lease_hash(&key, &old);
            self.state.lease_hash = self.state.lease_hash.wrapping_sub(hash);
            self.state.usage.remove_live(lease_bytes());
        }
        match ttl {
            Some(ttl) => {
                let value = ttl.to_le_bytes();
                let hash = lease_hash(&key, &value);
                self.state.lease_hash = self.state.lease_hash.wrapping_add(hash);
                self.state.usage.add_live(lease_bytes());
                self.batch.put(LEASES, &key, &value)?;
            }
            None => {
                self.batch.delete(LEASES, &key)?;
            }
        }
        let ttl = ttl.map(i64::abs);
        self.leases.push(LeaseChange { id, ttl });
        Ok(())
    }

    pub(in crate::mvcc) fn grant_lease(
        &mut self,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse> {
        let &LeaseGrantRequest { id, ttl } = request;
        self.check_space(lease_bytes())?;
        check_new(&*self.batch, id)?;
        let ttl = ttl.max(1);
        self.set_lease(id, Some(ttl))?;
        Ok(LeaseGrantResponse { id, ttl })
    }

    /// Revokes a lease. Returns whether some of its keys remain to be deleted by a further command.
    pub(in crate::mvcc) fn revoke_lease(&mut self, id: i64) -> Result<bool> {
        if stored_ttl(&*self.batch, id)?.is_none() {
            return Err(ApiError::LeaseNotFound.into());
        }
        let mut most = MAX_KEYS_PER_COMMAND;
        self.end_lease(id, &mut most)
    }

    /// Expires leases in order, each in its own revision. Ignores leases that no longer exist.
    /// Returns whether the command must be repeated, because the leases have too many keys.
    pub(in crate::mvcc) fn expire_leases(&mut self, ids: &[i64]) -> Result<bool> {
        let mut most = MAX_KEYS_PER_COMMAND;
        let mut more = false;
        for id in ids {
            if stored_ttl(&*self.batch, *id)?.is_some() {
                more |= self.end_lease(*id, &mut most)?;
                self.end_command();
            }
        }
        Ok(more)
    }

    /// Deletes the keys of a lease and subtracts them from `most`. Deletes the lease itself if no key
    /// is left. Returns whether keys are left for a further command.
    fn end_lease(&mut self, id: i64, most: &mut usize) -> Result<bool> {
        if belongs_to_key(&*self.batch, id)? {
            return self.end_with_key(id, most);
        }
        let deletes_all = self.rules.ends_leases_at_once && *most > 0;
        let mut from = Vec::new();
        let more = loop {
            let count = if deletes_all {
                MAX_KEYS_PER_COMMAND
            } else {
                *most
            };
            let KeyChunk { keys, next } = KeyChunk::read(&*self.batch, id, &from, count)?;
            *most = most.saturating_sub(keys.len());
            let is_full =
                keys.len() == MAX_KEYS_PER_COMMAND || next.is_some() && keys.len() < count;
            // Range tombstones leave most of the work to the background.
            if is_full && self.are_adjacent(&keys)? {
                self.defer_runs(&keys)?;
            } else {
                self.expire_keys(&keys, keys.len() > KEYS_PER_ROOM_CHECK || !from.is_empty())?;
            }
            match next {
                Some(next) if deletes_all || *most > 0 => from = next,
                next => break next.is_some(),
            }
        };
        self.set_lease(id, more.then_some(ENDED))?;
        Ok(more)
    }

    /// Deletes `keys`, which are live and in order. If the disk is full, many keys become range
    /// tombstones, which take little space.
    fn expire_keys(&mut self, keys: &[Vec<u8>], are_many: bool) -> Result<()> {
        let budget = &mut ReplyBudget::new(&self.state, false, 0);
        for (number, key) in keys.iter().enumerate() {
            if are_many && number % KEYS_PER_ROOM_CHECK == 0 && !self.has_room(ROOM_BYTES)? {
                return self.defer_runs(&keys[number..]);
            }
            self.delete_range(KeyRange::One(key), Action::Expire, false, budget)?;
        }
        Ok(())
    }

    /// Deletes each run of adjacent `keys` by range tombstones.
    fn defer_runs(&mut self, mut keys: &[Vec<u8>]) -> Result<()> {
        while !keys.is_empty() {
            // Doubles the step while the run goes on, and then halves it.
            let (mut length, mut step) = (1, 1);
            while step > 0 {
                match keys.get(length - 1..length + step) {
                    Some(further) if self.are_adjacent(further)? => {
                        length += step;
                        step *= 2;
                    }
                    _ => step /= 2,
                }
            }
            let (run, rest) = keys.split_at(length);
            self.defer(&run[0], Some(&successor(&run[length - 1])), Action::Expire)?;
            keys = rest;
        }
        Ok(())
    }

    /// Returns whether no other key lies between `keys`, which are live and in order.
    fn are_adjacent(&self, keys: &[Vec<u8>]) -> Result<bool> {
        let [first, .., last] = keys else {
            return Ok(true);
        };
        let end = successor(last);
        let sums = range_sums(&*self.batch, LATEST, KeyRange::Between(first, &end))?;
        Ok(sums.entries == keys.len() as u64)
    }

    /// Deletes the key that a lease belongs to, which revokes the lease. A directory is deleted
    /// together with its content. Returns whether the deletion must wait for the next command,
    /// because this command has reached its limit.
    fn end_with_key(&mut self, id: i64, most: &mut usize) -> Result<bool> {
        if *most == 0 {
            // The lease is kept, and the leader proposes its expiry again.
            let ttl = Some(ENDED);
            self.leases.push(LeaseChange { id, ttl });
            return Ok(true);
        }
        let Some(key) = key_from(&*self.batch, id, b"")? else {
            return self.set_lease(id, None).map(|()| false);
        };
        let budget = &mut ReplyBudget::new(&self.state, false, 0);
        let mut deleted = self
            .delete_range(KeyRange::One(&key), Action::Expire, false, budget)?
            .deleted;
        if key.ends_with(b"/") {
            let end = KeyRange::prefix_end(&key);
            deleted += self
                .delete_range(KeyRange::Between(&key, &end), Action::Silent, false, budget)?
                .deleted;
        }
        *most = most.saturating_sub(deleted.unsigned_abs() as usize);
        Ok(false)
    }
}
