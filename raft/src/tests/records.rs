//! The bytes of log records.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState};
use varve_engine::wal::Group;

use super::membership;
use crate::error::RaftError;
use crate::log::record::{self, LogRecord, Marker};

fn only_record(group: &Group) -> (u8, Vec<u8>) {
    let mut records = group.iter();
    let (_, kind, payload) = records.next().unwrap();
    assert!(records.next().is_none());
    (kind, payload.to_vec())
}

#[test]
fn an_entry_record_matches_the_golden_bytes_and_round_trips() {
    let mut entry = Entry {
        index: 0x0102,
        term: 3,
        data: Bytes::from_static(b"data"),
        ..Entry::default()
    };
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    let mut group = Group::new();
    record::push_entry(&mut group, &entry).unwrap();
    let (kind, payload) = only_record(&group);
    assert_eq!(kind, 1);
    assert_eq!(
        payload,
        [
            2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, b'd', b'a',
            b't', b'a'
        ]
    );
    assert_eq!(
        record::decode(0, kind, payload.into()).unwrap(),
        LogRecord::Entry(entry)
    );
}

#[test]
fn a_compressed_entry_decodes_from_the_golden_bytes_and_a_wrong_length_is_rejected() {
    let entry = Entry {
        index: 2,
        term: 3,
        data: vec![b'a'; 1024].into(),
        ..Entry::default()
    };
    let head = [
        [2, 3, 0].map(u64::to_le_bytes).as_flattened(),
        &[0, 4, 0, 0],
    ]
    .concat();
    // A literal, a match of 1018 bytes, and 5 literals.
    let mut payload = [&head[..], b"\x1fa\x01\0\xff\xff\xff\xea\x50aaaaa"].concat();
    let decoded = record::decode(0, 4, payload.clone().into());
    assert_eq!(decoded.unwrap(), LogRecord::Entry(entry));
    for length in [0, 1023, 1025, u32::MAX] {
        payload[24..28].copy_from_slice(&length.to_le_bytes());
        assert!(record::decode(0, 4, payload.clone().into()).is_err());
    }
}

#[test]
fn a_hard_state_record_matches_the_golden_bytes_and_round_trips() {
    let state = HardState {
        term: 1,
        vote: 2,
        commit: 3,
        ..HardState::default()
    };
    let mut group = Group::new();
    record::push_hard_state(&mut group, &state).unwrap();
    let (kind, payload) = only_record(&group);
    assert_eq!(kind, 2);
    let expected: Vec<u8> = [1u64, 2, 3]
        .iter()
        .flat_map(|field| field.to_le_bytes())
        .collect();
    assert_eq!(payload, expected);
    assert_eq!(
        record::decode(0, kind, payload.into()).unwrap(),
        LogRecord::HardState(state)
    );
}

#[test]
fn a_log_start_marker_matches_the_golden_bytes_and_round_trips() {
    let marker = Marker {
        index: 9,
        term: 8,
        store: 7,
        reset: true,
        membership: membership(),
    };
    let mut group = Group::new();
    record::push_marker(&mut group, &marker).unwrap();
    let (kind, payload) = only_record(&group);
    assert_eq!(kind, 3);
    let mut expected: Vec<u8> = [9u64, 8, 7, 1]
        .iter()
        .flat_map(|f| f.to_le_bytes())
        .collect();
    marker.membership.encode(&mut expected);
    assert_eq!(payload, expected);
    assert_eq!(
        record::decode(0, kind, payload.into()).unwrap(),
        LogRecord::Marker(marker)
    );
}

#[test]
fn a_malformed_log_record_is_rejected_with_an_error_that_gives_its_position() {
    for (kind, payload) in [(1, vec![0; 23]), (2, vec![0; 25]), (3, vec![0; 31])] {
        let error = record::decode(4096, kind, payload.into())
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with(&format!("log record at 4096 of kind {kind}: ")),
            "{error}"
        );
    }
    let mut payload = vec![0; 24];
    payload[16] = 3;
    assert!(
        record::decode(0, 1, payload.into()).is_err(),
        "an unknown entry type"
    );
    let error = record::decode(4096, 9, Bytes::new()).unwrap_err();
    assert!(matches!(error, RaftError::Version(_)), "{error}");
}
