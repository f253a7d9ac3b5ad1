//! The log that a replay rebuilds from records.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_engine::wal::{Group, Identity, Lsn};

use super::{membership, wal};
use crate::config::Config;
use crate::data_dir::summary_file::{SUMMARY_FILE, SummaryFile};
use crate::error::RaftError;
use crate::log::record::{self, Marker};
use crate::log::replay::{Replay, Replayed};
use crate::log::summary::LogSummary;

enum Put {
    Entry(u64, u64),
    State(u64),
    Marker { index: u64, term: u64, reset: bool },
}
use Put::{Entry as E, Marker as M, State as S};

const BEGIN: Put = M {
    index: 1,
    term: 1,
    reset: true,
};

fn replay(records: &[Put]) -> Result<Option<Replayed>, RaftError> {
    replay_after(None, records)
}

/// Replays the records that `summary` does not cover.
fn replay_after(
    summary: Option<LogSummary>,
    records: &[Put],
) -> Result<Option<Replayed>, RaftError> {
    let mut group = Group::new();
    for record in records {
        match *record {
            E(index, term) => {
                let data = Bytes::from_static(b"\x01data");
                let entry = Entry {
                    index,
                    term,
                    data,
                    ..Entry::default()
                };
                record::push_entry(&mut group, &entry)?;
            }
            S(commit) => {
                let state = HardState {
                    term: 1,
                    commit,
                    ..HardState::default()
                };
                record::push_hard_state(&mut group, &state)?;
            }
            M { index, term, reset } => {
                let marker = Marker {
                    index,
                    term,
                    store: 1,
                    reset,
                    membership: membership(),
                };
                record::push_marker(&mut group, &marker)?;
            }
        }
    }
    let mut replay = Replay::new(1 << 20);
    let first = summary.map_or(0, |summary| replay.resume_after(summary));
    for (offset, kind, payload) in group.iter().filter(|(offset, ..)| offset + 4096 >= first) {
        replay.visit(offset as Lsn + 4096, kind, payload);
    }
    replay.finish(wal(&SimDisk::new()).reader())
}

/// Returns the first index, the last index and the last term.
fn shape(records: &[Put]) -> (u64, u64, u64) {
    let log = replay(records).unwrap().unwrap().log;
    (log.first(), log.last(), log.term_at(log.last()).unwrap())
}

fn error(records: &[Put]) -> String {
    replay(records).unwrap_err().to_string()
}

#[test]
fn replaying_an_empty_wal_returns_no_raft_log() {
    assert!(replay(&[]).unwrap().is_none());
}

#[test]
fn during_replay_a_later_entry_record_replaces_all_entries_from_its_index_on() {
    assert_eq!(shape(&[BEGIN]), (2, 1, 1));
    assert_eq!(shape(&[BEGIN, E(2, 1), E(3, 1), S(3)]), (2, 3, 1));
    assert_eq!(
        shape(&[BEGIN, E(2, 1), E(3, 1), E(4, 1), E(3, 2)]),
        (2, 3, 2)
    );
    assert_eq!(shape(&[BEGIN, E(2, 1), E(2, 2), E(3, 2)]), (2, 3, 2));
}

#[test]
fn the_replayed_log_starts_after_the_index_in_the_last_log_start_marker() {
    let keep = |index| M {
        index,
        term: 1,
        reset: false,
    };
    assert_eq!(
        shape(&[BEGIN, E(2, 1), E(3, 1), E(4, 1), keep(3)]),
        (4, 4, 1)
    );
    assert_eq!(shape(&[BEGIN, E(2, 1), keep(2)]), (3, 2, 1));
    let snapshot = M {
        index: 9,
        term: 3,
        reset: true,
    };
    assert_eq!(shape(&[BEGIN, E(2, 1), snapshot]), (10, 9, 3));
    let inside = M {
        index: 2,
        term: 3,
        reset: true,
    };
    assert_eq!(
        shape(&[BEGIN, E(2, 1), E(3, 1), inside, E(3, 3)]),
        (3, 3, 3)
    );
}

#[test]
fn replay_rebuilds_a_log_whose_oldest_segments_were_deleted() {
    let keep = |index| M {
        index,
        term: 1,
        reset: false,
    };
    // The marker record is written after entries that it retains.
    assert_eq!(shape(&[E(5, 1), E(6, 1), keep(4), E(7, 1)]), (5, 7, 1));
    // The log begins with an entry that a later record overwrites.
    assert_eq!(shape(&[E(9, 1), E(5, 2), E(6, 2), keep(4)]), (5, 6, 2));
    // The entries after the older marker are deleted. The newer marker does not need them.
    assert_eq!(shape(&[E(8, 1), keep(4), E(9, 1), keep(7)]), (8, 9, 1));
    assert_eq!(shape(&[keep(4), E(8, 1), E(9, 1), keep(7)]), (8, 9, 1));
}

#[test]
fn a_log_start_marker_with_a_lower_index_than_an_earlier_one_is_ignored() {
    let keep = |index| M {
        index,
        term: 1,
        reset: false,
    };
    assert_eq!(shape(&[E(8, 1), keep(7), E(9, 1), keep(4)]), (8, 9, 1));
}

#[test]
fn replay_rejects_gaps_falling_terms_a_missing_start_marker_and_a_commit_past_the_end() {
    let keep = |index| M {
        index,
        term: 1,
        reset: false,
    };
    assert!(error(&[E(2, 1)]).contains("no marker for its beginning"));
    assert!(error(&[S(2)]).contains("no marker"));
    let gap = "begins after entry 1, but its first entry is 4";
    assert!(error(&[BEGIN, E(2, 1), E(4, 1)]).contains(gap));
    assert!(error(&[E(8, 1), keep(4), E(9, 1)]).contains("begins after entry 4"));
    assert!(error(&[BEGIN, E(2, 1), S(3)]).contains("committed up to 3, but the last one is 2"));
    assert!(
        error(&[BEGIN, E(2, 2), E(3, 1)]).contains("has term 1, but the one before it has term 2")
    );
}

#[test]
fn replay_evicts_old_entries_from_the_cache_and_they_are_read_from_disk() {
    let mut replay = Replay::new(1000);
    let mut group = Group::new();
    let marker = Marker {
        index: 1,
        term: 1,
        store: 1,
        reset: true,
        membership: membership(),
    };
    record::push_marker(&mut group, &marker).unwrap();
    for index in 2..=100 {
        // The sizes are mixed, so that a small entry would still fit into the cache after a large
        // one did not.
        let data = Bytes::from(vec![1; if index % 7 == 0 { 700 } else { 50 }]);
        let entry = Entry {
            index,
            term: 1,
            data,
            ..Entry::default()
        };
        record::push_entry(&mut group, &entry).unwrap();
    }
    let mut wal = wal(&SimDisk::new());
    let first = wal.commit(&mut group).unwrap().first_lsn;
    for (offset, kind, payload) in group.iter() {
        replay.visit(first + offset, kind, payload);
    }
    let log = replay.finish(wal.reader()).unwrap().unwrap().log;
    use raft::Storage;
    let entries = log
        .entries(2, 101, u64::MAX, raft::GetEntriesContext::empty(false))
        .unwrap();
    assert_eq!(entries.len(), 99);
    assert!(
        entries
            .iter()
            .all(|e| e.data.len() == if e.index % 7 == 0 { 700 } else { 50 })
    );
}

#[test]
fn an_entry_of_an_unknown_format_is_a_version_error_and_not_corruption() {
    let entry = Entry {
        index: 7,
        term: 1,
        data: Bytes::from_static(b"\x04data"),
        ..Entry::default()
    };
    let mut group = Group::new();
    record::push_entry(&mut group, &entry).unwrap();
    let mut replay = Replay::new(1000);
    for (offset, kind, payload) in group.iter() {
        replay.visit(offset, kind, payload);
    }
    let error = replay.finish(wal(&SimDisk::new()).reader()).unwrap_err();
    assert!(matches!(error, RaftError::Version(_)) && !error.is_damage());
    let text = error.to_string();
    assert!(
        text.starts_with("entry 7 of the log has format 4"),
        "{text}"
    );
}

const fn keep_after(index: u64) -> Put {
    M {
        index,
        term: 1,
        reset: false,
    }
}

/// A sequence of log records in which entries are overwritten, the log is truncated twice, and then
/// a snapshot replaces the log.
#[rustfmt::skip]
const HISTORY: [Put; 17] = [
    BEGIN, E(2, 1), E(3, 1), S(3), E(4, 1), E(5, 1), E(6, 1), E(5, 2), keep_after(2), E(6, 2), S(5),
    keep_after(3), E(7, 2), S(7), M { index: 9, term: 3, reset: true }, E(10, 3), S(10),
];

/// Returns the log summary up to entry `last` that a member would write after the first `records`
/// records of [`HISTORY`].
fn summary_of(records: usize, last: u64) -> Option<LogSummary> {
    let Replayed {
        log,
        hard_state,
        mut marker,
    } = replay(&HISTORY[..records]).unwrap().unwrap();
    marker.reset = false;
    LogSummary::of(&log, marker, &hard_state, last).filter(|_| last <= hard_state.commit)
}

#[test]
fn replay_resumed_from_a_log_summary_file_of_any_age_gives_the_same_log_as_a_full_replay() {
    let content = |replayed: Result<Option<Replayed>, _>| {
        let Replayed {
            log,
            hard_state,
            marker,
        } = replayed.unwrap().unwrap();
        let slots: Vec<_> = (log.first()..=log.last()).map(|it| log.slot(it)).collect();
        (slots, hard_state, marker.index, marker.term, marker.store)
    };
    let mut compared = 0;
    for made in 1..=HISTORY.len() {
        for summary in (0..=10).filter_map(|last| summary_of(made, last)) {
            for records in (made..=HISTORY.len()).map(|end| &HISTORY[..end]) {
                let resumed = replay_after(Some(summary.clone()), records);
                assert_eq!(content(resumed), content(replay(records)), "{summary:?}");
                compared += 1;
            }
        }
    }
    assert!(compared > 100, "{compared}");
}

#[test]
fn replay_accepts_a_summary_file_that_is_newer_than_the_last_log_start_marker() {
    let replayed = replay_after(summary_of(12, 4), &HISTORY[..11])
        .unwrap()
        .unwrap();
    assert_eq!((replayed.log.first(), replayed.log.last()), (4, 6));
}

#[test]
fn replay_rejects_the_summary_file_of_a_different_log() {
    let other = [BEGIN, E(2, 2), E(3, 2), S(3)];
    let error = replay_after(summary_of(4, 3), &other).unwrap_err();
    assert!(matches!(error, RaftError::Inconsistent(_)), "{error}");
}

#[test]
fn a_log_summary_file_that_is_corrupt_or_belongs_to_another_member_is_ignored() {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/data/wal")).unwrap();
    let open = |_: &Path| unreachable!("no store is opened");
    let config = Config::new("/data", Arc::new(disk.clone()), Arc::new(open));
    let owner = |member_id| Identity {
        cluster_id: 1,
        member_id,
    };
    let file_of = |member_id| SummaryFile::new(&config, owner(member_id));
    let summary = summary_of(14, 7).unwrap();
    file_of(2).write(&summary);
    assert_eq!(file_of(2).read(), Some(summary));
    assert_eq!(file_of(3).read(), None);

    let path = Path::new("/data/wal").join(SUMMARY_FILE);
    let file = disk.open(&path, OpenMode::Existing).unwrap();
    let mut whole = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut whole, 0).unwrap();
    let fields = [1, 2, 1, 0, 7, 0, 3, 1, 1].map(u64::to_le_bytes);
    let golden: [&[u8]; 4] = [
        b"VARVESUM\x01\0\0\0",
        fields.as_flattened(),
        &[4, 0, 0, 0],
        &1_u64.to_le_bytes(),
    ];
    assert!(whole.starts_with(&golden.concat()), "{whole:?}");
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0xff;
        file.write_at(&bytes, 0).unwrap();
        assert_eq!(file_of(2).read(), None, "byte {at}");
        // The parser must not panic on corrupt content with a valid checksum either.
        for content in [&bytes[..bytes.len() - 4], &bytes[..at]] {
            let sealed = [content, &crc32c::crc32c(content).to_le_bytes()].concat();
            let _ = LogSummary::decode(&sealed, owner(2));
        }
    }
}
