//! Describes the records of a log for `varvectl inspect`.

use bytes::Bytes;

use crate::error::RaftError;
use crate::log::entry;
use crate::log::record::{self, LogRecord};

/// A short description of a log record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSummary {
    /// The name of the record's type: `entry`, `config change`, `hard state` or `marker`.
    pub kind: &'static str,
    /// The record's log index, if it has one.
    pub index: Option<u64>,
    /// The record's term.
    pub term: u64,
    /// A human-readable description of the contents that are specific to the record's type.
    pub detail: String,
    /// The number in the name of the store file on which the log builds, if this record is a marker that
    /// names one.
    pub store: Option<u64>,
}

/// Describes the record at `lsn`.
///
/// # Errors
///
/// `RaftError::Record` if it does not decode.
pub fn summary(lsn: u64, kind: u8, payload: &[u8]) -> Result<RecordSummary, RaftError> {
    let record = record::decode(lsn, kind, Bytes::copy_from_slice(payload))?;
    Ok(match record {
        LogRecord::Entry(entry) => {
            let is_change = entry.get_entry_type() != raft::eraftpb::EntryType::EntryNormal;
            RecordSummary {
                kind: if is_change { "config change" } else { "entry" },
                index: Some(entry.index),
                term: entry.term,
                detail: match entry::command_count(&entry.data) {
                    Some(count) if !is_change => format!("{count} commands"),
                    _ => String::new(),
                },
                store: None,
            }
        }
        LogRecord::HardState(state) => RecordSummary {
            kind: "hard state",
            index: None,
            term: state.term,
            detail: format!("vote {:x}, commit {}", state.vote, state.commit),
            store: None,
        },
        LogRecord::Marker(marker) => RecordSummary {
            kind: "marker",
            index: Some(marker.index),
            term: marker.term,
            detail: format!(
                "store {:06}, {}{}",
                marker.store,
                varve_types::counted(marker.membership.members().count(), "member"),
                if marker.reset {
                    ", voids what was before"
                } else {
                    ""
                }
            ),
            store: Some(marker.store),
        },
    })
}
