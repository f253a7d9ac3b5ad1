//! Bulk loading of sorted entries, without the log.
//!
//! The entries go directly into the tree ([`crate::backend::Batch::append`]), and checkpoints
//! make them durable. So each byte is written once.
//!
//! Invariants:
//! 1. A load does not change the lsn up to which the store is applied. So after a crash, the next
//!    open replays the same batches as without the load.
//! 2. An entry is published only after the batches that were submitted before it was read. They
//!    would otherwise overwrite or delete it, at once or in a replay.

use std::io::ErrorKind;

use super::batch::{WriteBatch, check_key, check_value};
use super::error::{DbError, Result};
use super::gate::Gate;
use super::kv::Kv;
use super::table::UNNAMED;
use crate::backend::PackedEntries;
use crate::disk::DiskError;
use crate::engines::memory;
use crate::layered::LayeredStore;
use crate::mutations::{Mutation, is_on};
use crate::tuning::{LOAD_BATCH_BYTES, LOAD_CHECKPOINT_BYTES};

/// Puts `entries` with ascending keys, as [`Kv::load_sorted`]. Holds no lock while the iterator
/// runs, so the iterator may itself write to the store.
pub(super) fn load<K, V>(kv: &Kv, entries: impl IntoIterator<Item = (K, V)>) -> Result<u64>
where
    K: AsRef<[u8]>,
    V: AsRef<[u8]>,
{
    let gate = kv.store.gate();
    let mut part = PackedEntries::default();
    let mut last = Vec::new(); // below all keys, because none is empty
    let mut count = 0_u64;
    let mut new_bytes = 0;
    for (key, value) in entries {
        let key = key.as_ref();
        let value = value.as_ref();
        check_key(key)?;
        check_value(key, value)?;
        if key <= &last[..] {
            return Err(DbError::NotSorted { entry: count });
        }
        key.clone_into(&mut last);
        if part.bytes() + key.len() + value.len() > LOAD_BATCH_BYTES && part.count() > 0 {
            new_bytes += part.bytes();
            publish(&mut part, kv)?;
            if new_bytes >= LOAD_CHECKPOINT_BYTES {
                gate.checkpoint()?;
                new_bytes = 0;
            }
        }
        part.push(key, value);
        count += 1;
    }
    publish(&mut part, kv)?;
    gate.checkpoint()?;
    Ok(count)
}

/// Publishes the buffered entries of a bulk load as one batch, and empties `part`.
fn publish(part: &mut PackedEntries, kv: &Kv) -> Result<()> {
    let gate = kv.store.gate();
    let _turn = gate.turns.shared()?;
    if !is_on(Mutation::UnsyncedReplayedLate) {
        gate.log_unsynced()?;
    }
    let is_next = is_on(Mutation::LoadOvertakes) || gate.await_earlier_batches();
    gate.check_writable()?;
    if !is_next {
        let full = ErrorKind::StorageFull.into();
        return Err(DiskError::io("load into", kv.path(), 0, full).into());
    }
    gate.assert_all_logged();
    let backend = gate.backend();
    if backend.name() == memory::NAME {
        log(part, gate)?
    } else {
        append(part, backend)?
    }
    part.clear();
    Ok(())
}

fn append(part: &PackedEntries, backend: &LayeredStore) -> Result<()> {
    let mut batch = backend.begin()?;
    // The open batch is the only writer, so the applied position cannot change before the batch is
    // published.
    let applied = backend.snapshot()?.applied();
    batch.append(UNNAMED, &Vec::from_iter(part.iter()))?;
    Ok(batch.publish(applied)?)
}

/// Writes the entries as logged batches, because the memory engine loses unlogged changes when it
/// is closed.
fn log<T>(part: &PackedEntries, gate: &Gate<T>) -> Result<()> {
    let mut batch = WriteBatch::new();
    for (key, value) in part.iter() {
        if batch.bytes() + key.len() + value.len() > LOAD_BATCH_BYTES / 2 && !batch.is_empty() {
            gate.submit(&batch, false)?.wait()?;
            batch.clear();
        }
        batch.put(key, value)?;
    }
    if !batch.is_empty() {
        gate.submit(&batch, false)?.wait()?;
    }
    Ok(())
}
