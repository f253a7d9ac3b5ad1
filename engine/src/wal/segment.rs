//! Segment files: names and headers.
//!
//! ```text
//! offset  size
//!      0     8  "VARVEWAL"
//!      8     4  format version
//!     12     4  0
//!     16     8  number of the segment, as in its name
//!     24     8  lsn of the first byte after this block
//!     32     8  cluster id
//!     40     8  member id
//!     48     4  checksum field of the last record of the segment before
//!     52     4  crc32c of bytes 0..52
//!     56        zeroes up to 4096
//! ```
//! The first 56 bytes are laid out like this in every version.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::Result;
use super::record::{u32_at, u64_at};
use super::types::{Identity, Lsn};
use crate::disk::{AlignedBuf, BLOCK_BYTES, File};

/// The format version of a new log.
pub(super) const VERSION: u32 = 1;
/// The first WAL format version that allows record payloads above 4 MiB.
pub(super) const LONG_RECORDS_VERSION: u32 = 2;
/// The highest version that this program reads: see [`Wal::raise_format`](super::Wal::raise_format).
pub(super) const NEWEST_VERSION: u32 = 7;
// An earlier release mistakes an unknown cluster version for corruption. So each cluster version
// needs its own log format.
const _: () = assert!(NEWEST_VERSION + 1 >= varve_types::ClusterVersion::NEWEST.0 as u32);

/// The log format that marks an embedded store whose compressed values release 0.3.0 cannot read.
/// The number is far above the formats of nodes, so that those can keep counting up from
/// [`NEWEST_VERSION`].
pub(super) const COMPRESSED_VERSION: u32 = 100;
const _: () = assert!(NEWEST_VERSION < COMPRESSED_VERSION);

const MAGIC: [u8; 8] = *b"VARVEWAL";

/// Bytes of a segment before its first record.
pub(super) const HEADER_BYTES: u64 = BLOCK_BYTES as u64;

const FIELD_BYTES: usize = 56;
const _: () = assert!(FIELD_BYTES <= BLOCK_BYTES);

/// The header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The format version.
    pub version: u32,
    /// The number of the segment, as in its name.
    pub number: u64,
    /// The position of the segment's first record.
    pub base_lsn: Lsn,
    /// The cluster id and member id of the node that owns the WAL.
    pub identity: Identity,
    /// The checksum of the last record in the segment before.
    pub prev_crc: u32,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> AlignedBuf {
        let mut block = AlignedBuf::zeroed(BLOCK_BYTES);
        block[0..8].copy_from_slice(&MAGIC);
        block[8..12].copy_from_slice(&self.version.to_le_bytes());
        block[16..24].copy_from_slice(&self.number.to_le_bytes());
        block[24..32].copy_from_slice(&self.base_lsn.to_le_bytes());
        block[32..40].copy_from_slice(&self.identity.cluster_id.to_le_bytes());
        block[40..48].copy_from_slice(&self.identity.member_id.to_le_bytes());
        block[48..52].copy_from_slice(&self.prev_crc.to_le_bytes());
        let crc = crc32c::crc32c(&block[..52]);
        block[52..56].copy_from_slice(&crc.to_le_bytes());
        block
    }

    /// Decodes a header. Returns `None` if it is damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; FIELD_BYTES] = bytes.get(..FIELD_BYTES)?.try_into().ok()?;
        let header = Self {
            version: u32_at(bytes, 8),
            number: u64_at(bytes, 16),
            base_lsn: u64_at(bytes, 24),
            identity: Identity {
                cluster_id: u64_at(bytes, 32),
                member_id: u64_at(bytes, 40),
            },
            prev_crc: u32_at(bytes, 48),
        };
        let whole = bytes[..8] == MAGIC
            && crc32c::crc32c(&bytes[..52]) == u32_at(bytes, 52)
            && header.base_lsn.is_multiple_of(BLOCK_BYTES as u64)
            && header.base_lsn > 0;
        whole.then_some(header)
    }
}

/// An open log segment.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) base_lsn: Lsn,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    /// The size of the file.
    pub(super) file_bytes: u64,
    /// Bytes at the start of a recycled segment file that its earlier use has already written, so that they
    /// need no zero-filling. 0 if the file is not known to be recycled.
    pub(super) written_bytes: u64,
}

impl Segment {
    /// Returns the offset of `lsn` in the file.
    pub(super) fn offset_of(&self, lsn: Lsn) -> u64 {
        HEADER_BYTES + (lsn - self.base_lsn)
    }

    /// Returns the position after the last byte that fits.
    pub(super) fn limit_lsn(&self) -> Lsn {
        self.base_lsn
            .saturating_add(self.file_bytes.saturating_sub(HEADER_BYTES))
    }
}

/// A segment file as recovery found it. If it has no valid header, its base lsn is 0.
pub(super) struct SegmentFile {
    pub(super) segment: Segment,
    pub(super) header: Option<SegmentHeader>,
}

impl SegmentFile {
    pub(super) fn read(number: u64, path: PathBuf, file: Arc<dyn File>) -> Result<Self> {
        let header = read_header(&*file)?;
        let segment = Segment {
            number,
            base_lsn: header.map_or(0, |header| header.base_lsn),
            path,
            file_bytes: file.len()?,
            written_bytes: 0,
            file,
        };
        Ok(Self { segment, header })
    }
}

/// Returns the header, or `None` if it is missing or damaged.
pub(super) fn read_header(file: &dyn File) -> Result<Option<SegmentHeader>> {
    let mut block = [0; HEADER_BYTES as usize];
    let read = file.read_at(&mut block, 0)?;
    Ok(SegmentHeader::decode(&block[..read]))
}

pub(super) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.wal"))
}

pub(super) fn spare_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.spare"))
}

/// Returns whether a log gives its segments such a file name.
pub fn is_segment_name(name: &str) -> bool {
    number_of(name, "wal").is_some()
}

/// Returns whether a log gives its spare segments such a file name.
pub fn is_spare_name(name: &str) -> bool {
    number_of(name, "spare").is_some()
}

/// Returns the number in the name of a segment file with the extension `kind`.
pub(super) fn number_of(name: &str, kind: &str) -> Option<u64> {
    let digits = name.strip_suffix(kind)?.strip_suffix('.')?;
    (digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}
