//! How many bytes the store uses, for the quota.
//!
//! Each member decides whether a write fits into the quota when it applies the write, so they must
//! count alike, whatever engine they run. File sizes differ, and so does the time at which a member
//! removes compacted history. So this counts entries by the length of their keys and values:
//!
//! - *Live* are all keys with their newest values, and the leases.
//! - *History* is what changes leave behind: each adds an entry to UNDO_LOG, with the value that it
//!   replaced, and a deletion also adds a tombstone. The sum only grows. UNDO_LOG holds it with each
//!   change, so that a compaction knows what it frees without reading the history.
//!
//! So members can also agree, without a further command, on the history that is compacted to free
//! space for new writes: see [`WriteTxn::give_way`].

use std::ops::RangeInclusive;

use varve_types::{Command, PutRequest, RequestOp, TxnRequest};

use super::compaction::history_up_to;
use super::error::Result;
use super::record::{ChangeKind, LogEntry, VersionRecord};
use crate::backend::Read;

/// Bytes of overhead that the storage quota charges per entry, on top of its key and value. It brings the
/// store's logical size close to the B+tree's real disk usage.
const ENTRY_BYTES: u64 = 40;
/// Length of a lease's id.
const LEASE_ID_BYTES: usize = 8;

/// The byte counters that the quota is based on. They are equal on all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Usage {
    /// Logical bytes of the live keys, their newest values and the leases, as the storage quota counts them.
    pub(super) live: u64,
    /// Logical bytes of all MVCC history ever written, including history that has since been compacted.
    pub(super) history: u64,
    /// Bytes of history that have been compacted since the first revision.
    pub(super) compacted: u64,
}

/// Returns the bytes that the quota charges for an entry.
pub(super) fn entry_bytes(key: usize, value: usize) -> u64 {
    (key + value) as u64 + ENTRY_BYTES
}

/// Returns the bytes that the quota charges for the entry that attaches a key to its lease.
pub(super) fn leased_bytes(key: usize) -> u64 {
    entry_bytes(LEASE_ID_BYTES + key, 0)
}

/// Returns the bytes that the quota charges for a lease.
pub(super) fn lease_bytes() -> u64 {
    entry_bytes(LEASE_ID_BYTES, 8)
}

impl Usage {
    pub(super) fn total(&self) -> u64 {
        self.live.saturating_add(self.readable())
    }

    /// Returns the bytes of history that is not compacted.
    pub(super) fn readable(&self) -> u64 {
        self.history.saturating_sub(self.compacted)
    }

    /// Returns the first of `revisions` that is followed by at most `bytes` of history, or the last
    /// revision if there is none.
    pub(super) fn first_within(
        &self,
        read: &dyn Read,
        revisions: RangeInclusive<i64>,
        bytes: u64,
    ) -> Result<i64> {
        let before = self.history.saturating_sub(bytes);
        let (mut first, mut last) = revisions.into_inner();
        // The first revision is tried first, because it is often the answer.
        let mut tried = first;
        while first < last {
            if history_up_to(read, tried)?.unwrap_or(0) >= before {
                last = tried;
            } else {
                first = tried + 1;
            }
            tried = first + (last - first) / 2;
        }
        Ok(last)
    }

    /// Counts a put. `old` is the length of the value that it replaces, if the key was live.
    pub(super) fn put(&mut self, key: usize, value: usize, old: Option<usize>) {
        self.add_live(entry_bytes(key, value));
        if let Some(old) = old {
            self.remove_live(entry_bytes(key, old));
        }
        self.history = self
            .history
            .wrapping_add(entry_bytes(key, old.unwrap_or(0)));
    }

    /// Counts the deletion of a key with a value of `old` bytes.
    pub(super) fn delete(&mut self, key: usize, old: usize) {
        self.remove_live(entry_bytes(key, old));
        let added = entry_bytes(key, old) + entry_bytes(key, 0);
        self.history = self.history.wrapping_add(added);
    }

    pub(super) fn add_live(&mut self, bytes: u64) {
        self.live = self.live.wrapping_add(bytes);
    }

    pub(super) fn remove_live(&mut self, bytes: u64) {
        self.live = self.live.wrapping_sub(bytes);
    }
}

/// Returns the running total of history bytes after `change`, which replaced the live record `old`.
pub(super) fn history_after(
    history: u64,
    change: &LogEntry<'_>,
    old: Option<&VersionRecord<'_>>,
) -> u64 {
    let key = change.key.len();
    let old = old.map(|old| old.value.len());
    let mut usage = Usage::default();
    match change.kind {
        ChangeKind::Put => usage.put(key, 0, old),
        ChangeKind::Delete => usage.delete(key, old.unwrap_or(0)),
    }
    history.wrapping_add(usage.history)
}

/// Returns how many bytes a put may add to the usage, besides the value that it keeps with
/// `ignore_value`. This does not depend on a value that it replaces, which stays as history.
pub(super) fn growth_of_put(put: &PutRequest<'_>) -> u64 {
    let leased = match put.lease {
        0 => 0,
        _ if put.node.ttl > 0 => lease_bytes() + leased_bytes(put.key.len()),
        _ => leased_bytes(put.key.len()),
    };
    entry_bytes(put.key.len(), put.value.len()) + entry_bytes(put.key.len(), 0) + leased
}

/// Returns whether the command can add data but cannot delete any: a put, a lease grant, or a
/// transaction with puts and without deletions in any branch.
pub fn always_grows(command: &Command<'_>) -> bool {
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(txn) => {
            let (puts, deletes) = writes(txn);
            puts && !deletes
        }
        _ => false,
    }
}

/// Returns whether `command` adds a key or a lease in any of its branches.
pub fn may_grow(command: &Command<'_>) -> bool {
    match command {
        Command::Txn(txn) => writes(txn).0,
        _ => always_grows(command),
    }
}

/// Returns whether the transaction has puts, and whether it has deletions, in any branch.
fn writes(txn: &TxnRequest<'_>) -> (bool, bool) {
    let ops = txn.success.iter().chain(&txn.failure);
    ops.fold((false, false), |(puts, deletes), op| match op {
        RequestOp::Put(_) => (true, deletes),
        RequestOp::DeleteRange(_) => (puts, true),
        RequestOp::Txn(nested) => {
            let nested = writes(nested);
            (puts | nested.0, deletes | nested.1)
        }
        RequestOp::Range(_) => (puts, deletes),
    })
}
