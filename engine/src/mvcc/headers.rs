//! Tells the engine which bytes of a record to keep beside its key: its fields.
//!
//! Overwriting, deleting or compacting a version needs only those. So it reads no value, and
//! succeeds if the value is damaged.

use std::sync::{Arc, LazyLock};

use super::hash::{LONG_BYTES, MAX_SHORT_VALUE_BYTES};
use super::record::{LogEntry, VersionRecord};
use super::{LATEST, UNDO_LOG, long_keys};
use crate::backend::{Header, Headers, TreeId, Version};

/// The number of leading bytes that the B+tree keeps of each value of [`LONG_BYTES`] or more. It
/// keeps them as a copy, which spares a read the joining of two parts.
const COPIED_BYTES: usize = 64;

#[derive(Debug)]
struct RecordHeaders;

pub(super) fn of_records() -> Arc<dyn Headers> {
    static HEADERS: LazyLock<Arc<dyn Headers>> = LazyLock::new(|| Arc::new(RecordHeaders));
    Arc::clone(&HEADERS)
}

/// Returns the live record with which an entry of `tree` ends.
fn record_in(tree: TreeId, entry: &[u8]) -> Option<VersionRecord<'_>> {
    let record = match tree {
        LATEST => VersionRecord::decode(entry),
        UNDO_LOG => LogEntry::decode(entry)?.replaced()?,
        _ => None,
    };
    record.filter(|it| it.live)
}

impl Headers for RecordHeaders {
    fn header(&self, tree: TreeId, key: &[u8], stored: &[u8]) -> Option<Header> {
        // An entry of the trie does not name its tree. Any other than a record is read whole anyway.
        let tree = if long_keys::is_entry(tree, key) {
            LATEST
        } else {
            tree
        };
        let record = record_in(tree, stored)?;
        let fields_bytes = stored.len() - record.value.len();
        let bytes = match record.hash {
            _ if record.value.len() <= MAX_SHORT_VALUE_BYTES => stored.len(),
            _ if stored.len() >= LONG_BYTES && fields_bytes <= COPIED_BYTES => return None,
            // An older record without a hash cannot be replaced without its value.
            None if tree == LATEST => return None,
            _ => fields_bytes,
        };
        Some(Header {
            bytes,
            plain_length: None,
        })
    }

    fn version(&self, tree: TreeId, beginning: &[u8]) -> Option<Version> {
        let record = record_in(tree, beginning)?;
        Some(Version {
            fields_bytes: beginning.len() - record.value.len(),
            predecessor: (UNDO_LOG, record.modified.log_key()),
        })
    }
}
