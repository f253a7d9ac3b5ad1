//! The ledger: the newest known write of each key. All checks compare answers with it.
//!
//! Several clients write the same key at once. So the store may order their writes differently
//! than their sequence numbers or their acknowledgements. Only revisions show the store's order:
//! the answer to a put has the revision of that put, and later reads show it as the key's mod
//! revision.

use std::collections::HashSet;

use super::choice::KnownKeys;
use super::keys::KeySpace;

/// The sequence number that stands for a deletion.
pub(crate) const DELETION: u64 = u64::MAX;

/// The ledger's entry for one key.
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

/// The newest known write of each key, against which answers are checked. The keys of `--keys` come
/// first, then the inserted keys.
#[derive(Debug, Clone)]
pub(crate) struct Ledger {
    records: Vec<KeyRecord>,
    space: KeySpace,
    acknowledged_end: u32,
    /// The keys for which a deletion was sent.
    deleted: HashSet<u32>,
    /// Whether other threads send deletions, of which this copy of the ledger knows nothing.
    pub(crate) has_unknown_deletions: bool,
    /// The newest known revision of any key.
    newest_revision: i64,
}

impl KnownKeys for Ledger {
    fn space(&self) -> &KeySpace {
        &self.space
    }

    fn end(&self) -> u32 {
        self.records.len() as u32
    }

    fn acknowledged_end(&self) -> u32 {
        self.acknowledged_end
    }

    fn has(&self, key: u32) -> bool {
        key < self.space.initial_keys || self.known_revision(key) > 0
    }

    fn known_revision(&self, key: u32) -> i64 {
        let record = self.records.get(key as usize);
        record.map_or(0, |record| record.known_revision)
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
        Self {
            records: vec![KeyRecord::default(); space.initial_keys as usize],
            space,
            acknowledged_end: space.initial_keys,
            deleted: HashSet::new(),
            has_unknown_deletions: false,
            newest_revision: 0,
        }
    }

    /// Notes that a deletion was sent.
    pub(crate) fn deletion_issued(&mut self, key: u32) {
        self.issued(key);
        self.deleted.insert(key);
    }

    /// Returns whether a deletion of `key` may ever have been sent.
    pub(crate) fn may_be_deleted(&self, key: u32) -> bool {
        self.has_unknown_deletions || self.deleted.contains(&key)
    }

    pub(crate) fn newest_revision(&self) -> i64 {
        self.newest_revision
    }

    pub(crate) fn records(&self) -> &[KeyRecord] {
        &self.records
    }

    /// Returns a copy for a worker. It has no counts, so that [`Ledger::merge`] adds only the
    /// worker's own.
    pub(crate) fn for_worker(&self) -> Self {
        let mut copy = self.clone();
        for record in &mut copy.records {
            record.issued = 0;
            record.acknowledged = 0;
        }
        copy
    }

    /// Adds the writes and reads of a worker.
    pub(crate) fn merge(&mut self, other: &Self) {
        if other.end() > self.end() {
            self.grow(other.records.len());
        }
        self.newest_revision = self.newest_revision.max(other.newest_revision);
        self.acknowledged_end = self.acknowledged_end.max(other.acknowledged_end);
        self.deleted.extend(&other.deleted);
        for (mine, theirs) in self.records.iter_mut().zip(&other.records) {
            if theirs.known_revision > mine.known_revision {
                mine.known_revision = theirs.known_revision;
                mine.known_sequence = theirs.known_sequence;
            }
            mine.issued += theirs.issued;
            mine.acknowledged += theirs.acknowledged;
        }
    }

    /// Returns the number of puts that were sent, and the number that were acknowledged.
    pub(crate) fn totals(&self) -> (u64, u64) {
        self.records.iter().fold((0, 0), |(issued, acked), record| {
            (
                issued + u64::from(record.issued),
                acked + u64::from(record.acknowledged),
            )
        })
    }

    /// Notes that a put was sent.
    #[inline]
    pub(crate) fn issued(&mut self, key: u32) {
        if key >= self.end() {
            self.grow(key as usize + 1);
        }
        self.records[key as usize].issued += 1;
    }

    /// Records that a write changed nothing: its compare failed, or it deleted an absent key.
    pub(crate) fn rejected(&mut self, key: u32) {
        self.records[key as usize].issued -= 1;
    }

    fn count_acknowledged(&mut self, key: u32) {
        self.records[key as usize].acknowledged += 1;
        self.acknowledged_end = self.acknowledged_end.max(key + 1);
    }

    #[cold]
    fn grow(&mut self, keys: usize) {
        self.records.resize(keys, KeyRecord::default());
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
    pub(crate) fn exists(&mut self, key: u32) {
        self.count_acknowledged(key);
        let record = &mut self.records[key as usize];
        record.known_revision = record.known_revision.max(1);
    }

    /// Notes that `revision` has the value of the write with this sequence number. Fails if that
    /// revision was seen with another value before.
    pub(crate) fn observed(
        &mut self,
        key: u32,
        revision: i64,
        sequence: u64,
    ) -> Result<(), String> {
        let record = &mut self.records[key as usize];
        if revision > record.known_revision {
            record.known_revision = revision;
            record.known_sequence = sequence;
            self.newest_revision = self.newest_revision.max(revision);
        } else if revision == record.known_revision && sequence != record.known_sequence {
            return Err(format!(
                "revision {revision} belongs to write {sequence} and to write {}",
                record.known_sequence
            ));
        }
        Ok(())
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
        assert_eq!(ledger.records()[1].known_sequence, 50);
        assert!(
            ledger.acknowledged(1, 9, 70).is_err(),
            "two at one revision"
        );
        assert!(ledger.acknowledged(0, 0, 1).is_err(), "no revision");
    }

    #[test]
    fn merging_worker_ledgers_counts_each_write_once() {
        let mut ledger = Ledger::new(1);
        ledger.issued(0);
        ledger.acknowledged(0, 2, 1).unwrap();
        let mut one = ledger.for_worker();
        let two = ledger.for_worker();
        one.issued(0);
        one.acknowledged(0, 3, 2).unwrap();
        ledger.merge(&one);
        ledger.merge(&two);
        assert_eq!(ledger.totals(), (2, 2));
        assert_eq!(ledger.known_revision(0), 3);
    }

    #[test]
    fn an_inserted_key_is_expected_to_exist_only_after_its_put_is_acknowledged() {
        let mut ledger = Ledger::new(2);
        let mut one = ledger.for_worker();
        let mut two = ledger.for_worker();
        one.issued(4);
        assert!(one.has(1) && !one.has(4));
        one.acknowledged(4, 9, 1).unwrap();
        two.issued(3);
        ledger.merge(&one);
        ledger.merge(&two);
        assert_eq!(
            [2, 3, 4, 5].map(|key| ledger.has(key)),
            [false, false, true, false]
        );
        assert_eq!((ledger.end(), ledger.newest_revision()), (5, 9));
    }
}
