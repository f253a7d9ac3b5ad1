//! The Raft log through the interface that raft-rs uses.

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType};
use raft::{Error, GetEntriesContext, Storage, StorageError};
use varve_engine::disk::SimDisk;
use varve_engine::wal::{Group, Wal};

use super::wal;
use crate::log::record;
use crate::log::{self, RaftLog};

fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        data: Bytes::from(vec![index as u8; 100]),
        ..Entry::default()
    }
}

fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
    range.map(|index| entry(index, term)).collect()
}

/// Appends entries and makes them durable.
fn write(log: &mut RaftLog, wal: &mut Wal, entries: &[Entry]) {
    log.append(entries);
    let mut group = Group::new();
    let offsets: Vec<u64> = entries
        .iter()
        .map(|entry| record::push_entry(&mut group, entry).unwrap())
        .collect();
    let committed = wal.commit(&mut group).unwrap();
    for (entry, offset) in entries.iter().zip(offsets) {
        log.set_durable(entry.index, entry.term, committed.first_lsn + offset);
    }
}

fn read(log: &RaftLog, low: u64, high: u64, max: Option<u64>) -> raft::Result<Vec<u64>> {
    let max = max.unwrap_or(u64::MAX);
    let entries = log.entries(low, high, max, GetEntriesContext::empty(false))?;
    for entry in &entries {
        assert!(entry.data.iter().all(|byte| *byte == entry.index as u8));
    }
    Ok(entries.iter().map(|entry| entry.index).collect())
}

/// Returns a log that begins after entry 10 of term 2, with a cache of about three entries.
fn open() -> (RaftLog, Wal) {
    let wal = wal(&SimDisk::new());
    (RaftLog::new(10, 2, 500, wal.reader()), wal)
}

#[test]
fn the_log_reports_its_index_range_and_terms_and_rejects_indexes_outside_it() {
    let (mut log, mut wal) = open();
    assert_eq!((log.first_index(), log.last_index()), (Ok(11), Ok(10)));
    assert_eq!(log.term(10), Ok(2));
    write(&mut log, &mut wal, &entries(11..=15, 3));
    assert_eq!((log.first_index(), log.last_index()), (Ok(11), Ok(15)));
    assert_eq!(log.term(15), Ok(3));
    assert_eq!(log.term(9), Err(Error::Store(StorageError::Compacted)));
    assert_eq!(log.term(16), Err(Error::Store(StorageError::Unavailable)));
    assert_eq!(
        read(&log, 10, 12, None),
        Err(Error::Store(StorageError::Compacted))
    );
    assert_eq!(
        read(&log, 11, 17, None),
        Err(Error::Store(StorageError::Unavailable))
    );
}

#[test]
fn reading_the_log_returns_at_least_one_entry_whatever_the_byte_limit() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=15, 3));
    assert_eq!(read(&log, 11, 16, None).unwrap(), [11, 12, 13, 14, 15]);
    for low in 11..=15 {
        assert_eq!(read(&log, low, 16, Some(0)).unwrap(), [low]);
    }
    assert_eq!(read(&log, 11, 16, Some(400)).unwrap(), [11, 12]);
}

#[test]
fn entries_outside_the_cache_are_read_from_disk() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=30, 3));
    log.set_handed(30);
    // Ranges on disk, in the cache, and across both.
    for (low, high) in [(11, 31), (11, 13), (27, 30), (30, 31)] {
        let expected: Vec<u64> = (low..high).collect();
        assert_eq!(read(&log, low, high, None).unwrap(), expected);
    }
    assert_eq!(read(&log, 11, 31, Some(350)).unwrap(), [11, 12]);
}

#[test]
fn entries_stay_cached_until_they_are_durable_and_passed_to_the_applier() {
    let (mut log, mut wal) = open();
    log.append(&entries(11..=30, 3));
    log.set_handed(30);
    assert_eq!(
        read(&log, 11, 31, None).unwrap().len(),
        20,
        "no entry is on disk"
    );
    let (mut log2, _) = open();
    write(&mut log2, &mut wal, &entries(11..=30, 3));
    drop(wal);
    assert_eq!(read(&log2, 11, 31, None).unwrap().len(), 20);
}

#[test]
fn a_conflicting_entry_replaces_all_entries_from_its_index_on() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=15, 3));
    let old = log.slot(13).unwrap();
    log.append(&entries(13..=13, 4));
    assert_eq!(log.last_index(), Ok(13));
    assert_eq!(log.slot(13).unwrap().lsn, 0);
    // The write of the replaced entry completes late.
    log.set_durable(13, 3, old.lsn);
    assert_eq!(log.slot(13).unwrap().lsn, 0);
    log.set_durable(13, 4, 99_999);
    assert_eq!(log.slot(13).unwrap().lsn, 99_999);
    assert_eq!(read(&log, 11, 14, None).unwrap(), [11, 12, 13]);
}

#[test]
fn log_compaction_and_a_log_reset_advance_the_first_index() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=20, 3));
    log.compact(14);
    assert_eq!(
        (log.first(), log.last(), log.term_at(14)),
        (15, 20, Some(3))
    );
    assert_eq!(log.term_at(13), None);
    log.compact(13);
    assert_eq!(log.first(), 15, "the log never begins earlier again");
    assert_eq!(read(&log, 15, 21, None).unwrap().len(), 6);
    log.compact(20);
    assert_eq!(
        (log.first(), log.last(), log.term_at(20)),
        (21, 20, Some(3))
    );
    log.reset(50, 7);
    assert_eq!(
        (log.first(), log.last(), log.term_at(50)),
        (51, 50, Some(7))
    );
    write(&mut log, &mut wal, &entries(51..=52, 8));
    assert_eq!(read(&log, 51, 53, None).unwrap(), [51, 52]);
}

#[test]
fn log_retention_keeps_the_newest_entries_that_fit_its_byte_limit() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=20, 3));
    assert_eq!(log.index_with_bytes(20, u64::MAX), 10);
    assert_eq!(log.index_with_bytes(20, 0), 20);
    assert_eq!(log.index_with_bytes(20, 400), 18);
}

#[test]
fn uncached_entries_for_a_lagging_follower_are_read_from_disk_asynchronously() {
    let (mut log, mut wal) = open();
    write(&mut log, &mut wal, &entries(11..=30, 3));
    log.set_handed(30);
    let waits = Err(Error::Store(StorageError::LogTemporarilyUnavailable));
    assert_eq!(
        log.entries(12, 31, 400, GetEntriesContext::empty(true)),
        waits
    );
    assert_eq!(
        log.entries(12, 31, 400, GetEntriesContext::empty(true)),
        waits
    );
    let fetches = log.take_fetches();
    assert_eq!(fetches.len(), 1, "both reads share one fetch");
    assert_eq!(
        fetches[0].positions.len(),
        2,
        "only entries within the limit"
    );
    let fetched: Vec<Entry> = (fetches[0].low..)
        .zip(&fetches[0].positions)
        .map(|(index, lsn)| log::read_entry(&wal.reader(), *lsn, index).unwrap())
        .collect();
    assert!(log.fetched(12, fetched.clone()).is_some());
    let entries = log
        .entries(12, 31, 400, GetEntriesContext::empty(true))
        .unwrap();
    assert_eq!(entries, fetched);
    let read = |log: &RaftLog, low| log.entries(low, 31, 400, GetEntriesContext::empty(true));
    // A disk read is discarded if its entries were overwritten meanwhile.
    assert_eq!(read(&log, 12), waits);
    assert!(log.fetched(12, vec![entry(12, 2)]).is_none());
    // A failed read is retried only until the entry is applied. A snapshot is sent after that.
    assert_eq!(read(&log, 12), waits);
    assert!(log.fetched(12, Vec::new()).is_none());
    log.set_applied(12, ConfState::default());
    assert_eq!(read(&log, 12), waits);
    assert!(log.fetched(12, Vec::new()).is_some());
    assert_eq!(read(&log, 12), Err(Error::Store(StorageError::Compacted)));
    assert_eq!(read(&log, 13), waits);
}

#[test]
fn snapshot_metadata_has_the_index_term_and_voters_of_the_last_applied_entry() {
    let (mut log, mut wal) = open();
    let unavailable = Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
    assert_eq!(log.snapshot(0, 1), unavailable);
    write(&mut log, &mut wal, &entries(11..=20, 3));
    let conf_state = ConfState::from((vec![1, 2], vec![]));
    log.set_applied(15, conf_state.clone());
    let snapshot = log.snapshot(0, 1).unwrap();
    assert_eq!(snapshot.get_metadata().index, 15);
    assert_eq!(snapshot.get_metadata().term, 3);
    assert_eq!(*snapshot.get_metadata().get_conf_state(), conf_state);
    assert_eq!(log.snapshot(16, 1), unavailable);
}

#[test]
fn the_log_scan_before_an_election_returns_entry_headers_without_data() {
    let mut wal = wal(&SimDisk::new());
    let mut log = RaftLog::new(0, 0, 1000, wal.reader());
    let mut written = entries(1..=100, 1);
    written[49].entry_type = EntryType::EntryConfChange;
    write(&mut log, &mut wal, &written);
    log.set_handed(100);
    for entry in &mut written {
        entry.data.clear();
    }
    let seen = log.entries(1, 101, None, GetEntriesContext::empty(false));
    assert_eq!(seen.unwrap(), written);
}
