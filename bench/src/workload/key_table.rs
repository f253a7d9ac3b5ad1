//! The records of the [ledger](super::ledger), one for each key. All threads of a generator share
//! them, so their memory does not depend on the number of threads.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};
use std::sync::{LazyLock, OnceLock};

use parking_lot::Mutex;

/// Number of records of inserted keys that are allocated at a time: 2 MiB.
const CHUNK_KEYS: usize = 1 << 16;

/// A copy of the record of one key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyRecord {
    /// The highest revision of this key that a put's answer or a read has shown. A later linearizable read
    /// must not return an older one.
    pub(crate) known_revision: i64,
    /// The load generator's sequence number of the newest write of this key that was acknowledged or read.
    pub(crate) known_sequence: u64,
    /// The number of writes of this key that were sent.
    pub(crate) issued: u32,
    /// The number of writes of this key that were acknowledged.
    pub(crate) acknowledged: u32,
}

/// The fields of a [`KeyRecord`], as the threads share them.
#[derive(Debug, Default)]
pub(super) struct SharedRecord {
    /// Guards the pair of revision and sequence number. The revision alone can be read without it.
    lock: Mutex<()>,
    known_revision: AtomicI64,
    known_sequence: AtomicU64,
    pub(super) issued: AtomicU32,
    pub(super) acknowledged: AtomicU32,
    /// Whether a deletion of this key was ever sent.
    pub(super) may_be_deleted: AtomicBool,
}

const _: () = assert!(size_of::<SharedRecord>() == 32);

impl SharedRecord {
    #[inline]
    pub(super) fn known_revision(&self) -> i64 {
        self.known_revision.load(Acquire)
    }

    /// Makes a write the known one, unless a newer one is known. Fails with the sequence number of
    /// the known write if that is another write with the same revision.
    #[inline]
    pub(super) fn observe(&self, revision: i64, sequence: u64) -> Result<(), u64> {
        let _pair = self.lock.lock();
        let known_revision = self.known_revision();
        let known_sequence = self.known_sequence.load(Relaxed);
        if revision > known_revision {
            self.known_sequence.store(sequence, Relaxed);
            self.known_revision.store(revision, Release);
        } else if revision == known_revision && sequence != known_sequence {
            return Err(known_sequence);
        }
        Ok(())
    }

    /// Notes that the key exists, in a system without revisions.
    pub(super) fn observe_existence(&self) {
        self.known_revision.fetch_max(1, Release);
    }

    pub(super) fn copy(&self) -> KeyRecord {
        let _pair = self.lock.lock();
        KeyRecord {
            known_revision: self.known_revision(),
            known_sequence: self.known_sequence.load(Relaxed),
            issued: self.issued.load(Relaxed),
            acknowledged: self.acknowledged.load(Relaxed),
        }
    }
}

type Chunk = Box<[SharedRecord]>;

fn chunk_of(keys: usize) -> Chunk {
    (0..keys).map(|_| SharedRecord::default()).collect()
}

/// A record for each key number. Records never move, so an insert stops no other thread.
#[derive(Debug)]
pub(super) struct KeyTable {
    initial: Chunk,
    inserted: LazyLock<Box<[OnceLock<Chunk>]>>,
}

impl KeyTable {
    pub(super) fn new(initial_keys: u32) -> Self {
        let no_chunks = || {
            let firsts = (0..=u32::MAX).step_by(CHUNK_KEYS);
            firsts.map(|_| OnceLock::new()).collect()
        };
        Self {
            initial: chunk_of(initial_keys as usize),
            inserted: LazyLock::new(no_chunks),
        }
    }

    #[inline]
    pub(super) fn get(&self, key: u32) -> &SharedRecord {
        let key = key as usize;
        let Some(index) = key.checked_sub(self.initial.len()) else {
            return &self.initial[key];
        };
        let chunk = self.inserted[index / CHUNK_KEYS].get_or_init(|| chunk_of(CHUNK_KEYS));
        &chunk[index % CHUNK_KEYS]
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[test]
    fn each_key_has_a_record_of_its_own() {
        let table = KeyTable::new(3);
        let edge = 3 + CHUNK_KEYS as u32;
        let keys = [0, 2, 3, 4, edge - 1, edge, u32::MAX];
        let address = |key| std::ptr::from_ref(table.get(key));
        assert!(keys.into_iter().map(address).all_unique());
        assert_eq!(keys.map(address), keys.map(address));
    }
}
