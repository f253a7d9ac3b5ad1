//! Bulk loading of sorted entries, without the log.
//!
//! The entries go directly into the tree ([`crate::backend::Batch::append`]), and checkpoints
//! make them durable. So each byte is written once.
//!
//! Invariant: a load does not change the lsn up to which the store is applied. So after a
//! crash, the next open replays the same batches as without the load.

use super::batch::{WriteBatch, check_key, check_value};
use super::error::{DbError, Result};
use super::gate::Gate;
use super::kv::Kv;
use super::table::UNNAMED;
use crate::backend::{Backend, memory};

/// The most bytes of entries that are published together.
pub(super) const PART_BYTES: usize = 4 << 20;
/// The bytes of entries between two checkpoints. This bounds the memory for changed pages.
pub(super) const CHECKPOINT_BYTES: usize = 64 << 20;

/// Puts `entries` with ascending keys, as [`Kv::load_sorted`]. Holds no lock while the iterator
/// runs, so that may write too.
pub(super) fn load<K, V>(kv: &Kv, entries: impl IntoIterator<Item = (K, V)>) -> Result<u64>
where
    K: AsRef<[u8]>,
    V: AsRef<[u8]>,
{
    let (gate, mut part) = (kv.store.gate(), Part::default());
    let mut last: Option<Vec<u8>> = None;
    let (mut count, mut new_bytes) = (0_u64, 0);
    for (key, value) in entries {
        let (key, value) = (key.as_ref(), value.as_ref());
        check_key(key)?;
        check_value(key, value)?;
        let last = match &mut last {
            Some(last) if key <= &last[..] => return Err(DbError::NotSorted { entry: count }),
            Some(last) => last,
            None => last.insert(Vec::new()),
        };
        last.clear();
        last.extend_from_slice(key);
        if part.bytes.len() + key.len() + value.len() > PART_BYTES && !part.ends.is_empty() {
            new_bytes += part.bytes.len();
            part.publish(kv)?;
            if new_bytes >= CHECKPOINT_BYTES {
                gate.checkpoint()?;
                new_bytes = 0;
            }
        }
        part.push(key, value);
        count += 1;
    }
    part.publish(kv)?;
    gate.checkpoint()?;
    Ok(count)
}

/// Entries that are published together.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// All keys and values, concatenated.
    bytes: Vec<u8>,
    /// The ends of each key and its value in `bytes`.
    ends: Vec<(usize, usize)>,
}

impl Part {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.ends.push((key_end, self.bytes.len()));
    }

    pub(super) fn entries(&self) -> Vec<(&[u8], &[u8])> {
        let mut start = 0;
        let entry = |&(key_end, end): &(usize, usize)| {
            let entry = (&self.bytes[start..key_end], &self.bytes[key_end..end]);
            start = end;
            entry
        };
        self.ends.iter().map(entry).collect()
    }

    /// Publishes the entries, and removes them from the part.
    fn publish(&mut self, kv: &Kv) -> Result<()> {
        let (_turn, gate) = (kv.turns.shared()?, kv.store.gate());
        gate.check_writable()?;
        let backend = &**gate.backend();
        match backend.name() == memory::NAME {
            true => self.log(gate)?,
            false => self.append(backend)?,
        }
        self.bytes.clear();
        self.ends.clear();
        Ok(())
    }

    fn append(&self, backend: &dyn Backend) -> Result<()> {
        let mut batch = backend.begin()?;
        // The open batch is the only writer, so this cannot change before it is published.
        let applied = backend.snapshot()?.applied();
        batch.append(UNNAMED, &self.entries())?;
        Ok(batch.publish(applied)?)
    }

    /// Writes the entries as normal batches, because the memory engine loses all others at its
    /// end.
    fn log<T>(&self, gate: &Gate<T>) -> Result<()> {
        let mut batch = WriteBatch::new();
        for (key, value) in self.entries() {
            if batch.bytes() + key.len() + value.len() > PART_BYTES / 2 && !batch.is_empty() {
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
}
