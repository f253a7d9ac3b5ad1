//! Groups: records that are committed together.

use super::error::{Result, WalError};
use super::record::{
    FLAG_GROUP_END, HEADER_BYTES, Header, MAX_GROUP_BYTES, MAX_KIND, MAX_PAYLOAD_BYTES,
    record_bytes, records_of,
};
use super::types::Lsn;
use crate::disk::{AlignedBuf, align};

/// Records to commit together. [`Group::clear`] keeps the memory for the next ones.
///
/// The records already have their layout on disk. A commit only fills in positions and
/// checksums.
#[derive(Debug, Default)]
pub struct Group {
    buf: AlignedBuf,
    records: usize,
    last_kind: u8,
}

impl Group {
    /// Returns an empty group.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a record whose payload is the concatenation of `parts`. Returns its offset in the
    /// group: the record's position in the log will be the group's first position plus this
    /// offset.
    ///
    /// # Errors
    /// [`WalError::TooLarge`] if the payload exceeds [`MAX_PAYLOAD_BYTES`] or the group would
    /// exceed [`MAX_GROUP_BYTES`]. The group is then unchanged.
    ///
    /// # Panics
    /// If `kind` is 0 or above [`MAX_KIND`], because the log uses these kinds itself.
    pub fn push(&mut self, kind: u8, parts: &[&[u8]]) -> Result<u64> {
        assert!(
            (1..=MAX_KIND).contains(&kind),
            "kind {kind} is reserved for the log"
        );
        self.push_any(kind, parts)
    }

    /// Adds a record like [`Group::push`], but also accepts the record kinds that the log reserves
    /// for itself.
    pub(super) fn push_any(&mut self, kind: u8, parts: &[&[u8]]) -> Result<u64> {
        let length = parts.iter().map(|part| part.len()).sum();
        check_size("record", length, MAX_PAYLOAD_BYTES)?;
        let offset = self.buf.len();
        let end = offset + record_bytes(length);
        check_size("group", align::round_up(end), MAX_GROUP_BYTES)?;
        self.buf.reserve(end - offset);
        let mut head = [0; HEADER_BYTES];
        head[..4].copy_from_slice(&(length as u32).to_le_bytes());
        head[4] = kind;
        self.buf.extend_from_slice(&head);
        for part in parts {
            self.buf.extend_from_slice(part);
        }
        self.buf.resize(end);
        self.records += 1;
        self.last_kind = kind;
        Ok(offset as u64)
    }

    /// Appends the records of `other`, and returns the offset at which they start.
    pub(super) fn append(&mut self, other: &Self) -> u64 {
        let offset = self.buf.len();
        self.buf.extend_from_slice(&other.buf);
        self.records += other.records;
        if !other.is_empty() {
            self.last_kind = other.last_kind;
        }
        offset as u64
    }

    /// Returns whether both groups together fit into `limit` bytes.
    pub(super) fn fits(&self, other: &Self, limit: usize) -> bool {
        align::round_up(self.buf.len() + other.buf.len()) <= limit
    }

    /// Fills in the positions and checksums of all records. Each record contains the checksum of
    /// the previous record, which is `prev_crc` for the first record. Returns the last checksum.
    pub(super) fn finish(&mut self, first_lsn: Lsn, mut prev_crc: u32, durable_lsn: Lsn) -> u32 {
        let mut offset = 0;
        let bytes = self.buf.len();
        while offset < bytes {
            let record = &mut self.buf[offset..];
            let length = u32::from_le_bytes([record[0], record[1], record[2], record[3]]);
            let end = offset + record_bytes(length as usize);
            let is_last = end == bytes;
            let header = Header {
                length,
                kind: record[4],
                flags: if is_last { FLAG_GROUP_END } else { 0 },
                lsn: first_lsn + offset as u64,
                durable_lsn,
                prev_crc,
                crc: 0,
            };
            prev_crc = header.seal(record);
            offset = end;
        }
        debug_assert_eq!(offset, bytes, "the last record ends the group");
        debug_assert_eq!(self.iter().last().map(|it| it.1), Some(self.last_kind));
        prev_crc
    }

    /// Calls `write` with the bytes of the record group, padded to whole blocks.
    pub(super) fn with_padding<T>(&mut self, write: impl FnOnce(&[u8]) -> T) -> T {
        let length = self.buf.len();
        self.buf.resize(align::round_up(length));
        let result = write(&self.buf);
        self.buf.resize(length);
        result
    }

    /// Returns the kind of the last record, or 0 if the group is empty.
    pub(super) fn last_kind(&self) -> u8 {
        self.last_kind
    }

    /// Returns the length with padding.
    pub(super) fn padded_bytes(&self) -> usize {
        align::round_up(self.buf.len())
    }

    /// Returns the number of records.
    pub fn records(&self) -> usize {
        self.records
    }

    /// Returns whether the group has no records.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns the length of the records with their headers.
    pub fn bytes(&self) -> usize {
        self.buf.len()
    }

    /// Returns the offset, kind and payload of each record.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u8, &[u8])> {
        records_of(&self.buf).map(|(offset, kind, payload)| (offset as u64, kind, payload))
    }

    /// Removes all records.
    pub fn clear(&mut self) {
        self.buf.clear();
        self.records = 0;
        self.last_kind = 0;
    }
}

#[inline]
pub(super) fn check_size(what: &'static str, length: usize, limit: usize) -> Result<()> {
    if length > limit {
        return Err(WalError::TooLarge {
            what,
            length,
            limit,
        });
    }
    Ok(())
}
