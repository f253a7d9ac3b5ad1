//! The ledger: the newest known write of each key. All checks compare answers with it.
//!
//! Several clients write the same key at once. So the store may order their writes differently
//! than their sequence numbers or their acknowledgements. Only revisions show the store's order:
//! the answer to a put has the revision of that put, and later reads show it as the key's mod
//! revision.
//!
//! All threads of a generator share the ledger. So a read must not be older than any answer that the
//! generator got before, on whichever thread.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use super::choice::KnownKeys;
use super::key_table::{KeyRecord, KeyTable, SharedRecord};
use super::keys::KeySpace;

/// The sequence number that stands for a deletion.
pub(crate) const DELETION: u64 = u64::MAX;

/// The newest known write of each key, against which answers are checked. The keys of `--keys` come
/// first, then the inserted keys. Clones share the records.
#[derive(Debug, Clone)]
pub(crate) struct Ledger {
    shared: Arc<Shared>,
    space: KeySpace,
    /// The newest revision of any key that this clone has seen. Each write raises it, so threads
    /// would contend for a shared one.
    newest_revision: i64,
}

#[derive(Debug)]
struct Shared {
    records: KeyTable,
    end: AtomicU32,
    acknowledged_end: AtomicU32,
}

/// Raises `end` beyond `key`. Reads first, because most keys lie below it.
#[inline]
fn extend(end: &AtomicU32, key: u32) {
    if key >= end.load(SeqCst) {
        end.fetch_max(key.saturating_add(1), SeqCst);
    }
}

impl KnownKeys for Ledger {
    fn space(&self) -> &KeySpace {
        &self.space
    }

    fn end(&self) -> u32 {
        self.shared.end.load(SeqCst)
    }

    fn acknowledged_end(&self) -> u32 {
        self.shared.acknowledged_end.load(SeqCst)
    }

    fn has(&self, key: u32) -> bool {
        key < self.space.initial_keys || self.known_revision(key) > 0
    }

    fn known_revision(&self, key: u32) -> i64 {
        self.find(key).map_or(0, SharedRecord::known_revision)
    }
}

impl Default for Ledger {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Ledger {
    pub(crate) fn new(keys: u32) -> Self {
        Self::of(KeySpace::usual(keys))
    }

    pub(crate) fn of(space: KeySpace) -> Self {
        let shared = Shared {
            records: KeyTable::new(space.initial_keys),
            end: space.initial_keys.into(),
            acknowledged_end: space.initial_keys.into(),
        };
        Self {
            shared: Arc::new(shared),
            space,
            newest_revision: 0,
        }
    }

    #[inline]
    fn find(&self, key: u32) -> Option<&SharedRecord> {
        (key < self.end()).then(|| self.shared.records.get(key))
    }

    /// Returns the record of a key, or `None` beyond the last key that was sent.
    pub(crate) fn record(&self, key: u32) -> Option<KeyRecord> {
        self.find(key).map(SharedRecord::copy)
    }

    /// Notes that a deletion is about to be sent.
    pub(crate) fn deletion_issued(&self, key: u32) {
        self.issued(key);
        self.shared
            .records
            .get(key)
            .may_be_deleted
            .store(true, SeqCst);
    }

    /// Returns whether a deletion of `key` was ever sent.
    pub(crate) fn may_be_deleted(&self, key: u32) -> bool {
        self.find(key)
            .is_some_and(|it| it.may_be_deleted.load(SeqCst))
    }

    pub(crate) fn newest_revision(&self) -> i64 {
        self.newest_revision
    }

    /// Takes over the newest revision that a clone has seen.
    pub(crate) fn catch_up(&mut self, clone: &Self) {
        self.newest_revision = self.newest_revision.max(clone.newest_revision);
    }

    /// Returns the number of puts that were sent, and the number that were acknowledged.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let records = (0..self.end()).filter_map(|key| self.record(key));
        records.fold((0, 0), |(issued, acked), record| {
            (
                issued + u64::from(record.issued),
                acked + u64::from(record.acknowledged),
            )
        })
    }

    /// Notes that a put is about to be sent.
    #[inline]
    pub(crate) fn issued(&self, key: u32) {
        extend(&self.shared.end, key);
        self.shared.records.get(key).issued.fetch_add(1, SeqCst);
    }

    /// Records that a write changed nothing: its compare failed, or it deleted an absent key.
    pub(crate) fn rejected(&self, key: u32) {
        self.shared.records.get(key).issued.fetch_sub(1, SeqCst);
    }

    fn count_acknowledged(&self, key: u32) {
        self.shared
            .records
            .get(key)
            .acknowledged
            .fetch_add(1, SeqCst);
        extend(&self.shared.acknowledged_end, key);
    }

    /// Notes that the put with this sequence number was acknowledged at `revision`. Fails if
    /// another write has the same revision.
    pub(crate) fn acknowledged(
        &mut self,
        key: u32,
        revision: i64,
        sequence: u64,
    ) -> Result<(), String> {
        self.count_acknowledged(key);
        if revision <= 0 {
            return Err(format!("a put was acknowledged at revision {revision}"));
        }
        self.observed(key, revision, sequence)
    }

    /// Notes that a put was acknowledged by a system without revisions.
    pub(crate) fn exists(&self, key: u32) {
        self.count_acknowledged(key);
        self.shared.records.get(key).observe_existence();
    }

    /// Notes that `revision` has the value of the write with this sequence number. Fails if that
    /// revision was seen with another value before.
    pub(crate) fn observed(
        &mut self,
        key: u32,
        revision: i64,
        sequence: u64,
    ) -> Result<(), String> {
        self.newest_revision = self.newest_revision.max(revision);
        let observed = self.shared.records.get(key).observe(revision, sequence);
        observed.map_err(|known| {
            format!("revision {revision} belongs to write {sequence} and to write {known}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ledger_keeps_a_keys_highest_revision_if_writes_are_acknowledged_out_of_order() {
        let mut ledger = Ledger::new(2);
        ledger.acknowledged(1, 9, 50).unwrap();
        ledger.acknowledged(1, 7, 60).unwrap();
        assert_eq!(ledger.known_revision(1), 9);
        assert_eq!(ledger.record(1).unwrap().known_sequence, 50);
        assert!(
            ledger.acknowledged(1, 9, 70).is_err(),
            "two at one revision"
        );
        assert!(ledger.acknowledged(0, 0, 1).is_err(), "no revision");
    }

    #[test]
    fn threads_share_one_record_of_each_key_and_each_write_counts_once() {
        const THREADS: u64 = 4;
        const WRITES: u64 = 10_000;
        let ledger = Ledger::new(1);
        let write = |thread| {
            let mut own = ledger.clone();
            for sequence in (1..=WRITES).map(|number| number * THREADS - thread) {
                own.issued(0);
                own.acknowledged(0, sequence as i64, sequence).unwrap();
                let known = own.record(0).unwrap();
                assert_eq!(known.known_sequence, known.known_revision as u64);
            }
        };
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                scope.spawn(move || write(thread));
            }
        });
        assert_eq!(ledger.totals(), (THREADS * WRITES, THREADS * WRITES));
        assert_eq!(ledger.known_revision(0), (THREADS * WRITES) as i64);
        ledger.clone().deletion_issued(0);
        assert!(ledger.may_be_deleted(0));
    }

    #[test]
    fn an_inserted_key_is_expected_to_exist_only_after_its_put_is_acknowledged() {
        let mut ledger = Ledger::new(2);
        let mut one = ledger.clone();
        let two = ledger.clone();
        one.issued(4);
        assert!(one.has(1) && !one.has(4));
        one.acknowledged(4, 9, 1).unwrap();
        two.issued(3);
        ledger.catch_up(&one);
        assert_eq!(
            [2, 3, 4, 5].map(|key| ledger.has(key)),
            [false, false, true, false]
        );
        assert_eq!((ledger.end(), ledger.newest_revision()), (5, 9));
    }
}
