//! Reading committed records while the log is written.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::error::{Result, WalError};
use super::record::{self, HEADER_BYTES};
use super::segment::Segment;
use super::types::Lsn;

/// Bytes read to fetch a WAL record before its length is known. Most records fit, and need no second read.
const FIRST_READ_BYTES: usize = 4096;

/// State shared by the writer and its readers. The list of segments changes only at rotation and
/// release.
#[derive(Debug)]
pub(super) struct SegmentList {
    pub(super) segments: RwLock<Vec<Arc<Segment>>>,
    /// The log position below which all records are durable.
    pub(super) end_lsn: AtomicU64,
    /// Whether the log has [lent](super::lending) the store nearly all the disk space that it can
    /// spare.
    pub(super) has_lent_its_room: AtomicBool,
}

impl SegmentList {
    /// Returns the log segments. The list is consistent even after a panic.
    pub(super) fn segments(&self) -> Vec<Arc<Segment>> {
        self.read().clone()
    }

    fn read(&self) -> RwLockReadGuard<'_, Vec<Arc<Segment>>> {
        self.segments.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Vec<Arc<Segment>>> {
        let segments = self.segments.write();
        segments.unwrap_or_else(PoisonError::into_inner)
    }

    fn segment_of(&self, lsn: Lsn) -> Option<Arc<Segment>> {
        let segments = self.read();
        let after = segments.partition_point(|segment| segment.base_lsn <= lsn);
        segments.get(after.checked_sub(1)?).cloned()
    }

    pub(super) fn start_lsn(&self) -> Lsn {
        self.read().first().map_or(0, |segment| segment.base_lsn)
    }
}

/// Reads committed records. Cheap to clone, and usable from any thread.
#[derive(Debug, Clone)]
pub struct WalReader {
    pub(super) shared: Arc<SegmentList>,
}

impl WalReader {
    /// Returns a reader of no log.
    pub fn empty() -> Self {
        let shared = Arc::new(SegmentList {
            segments: RwLock::default(),
            end_lsn: AtomicU64::new(0),
            has_lent_its_room: AtomicBool::new(false),
        });
        Self { shared }
    }

    /// Returns kind and payload of the record at `lsn`.
    ///
    /// # Errors
    /// [`WalError::OutOfRange`] if the log does not hold `lsn`, [`WalError::DamagedRecord`] if no
    /// intact record begins there, and [`WalError::Disk`].
    pub fn read(&self, lsn: Lsn) -> Result<(u8, Vec<u8>)> {
        let mut payload = Vec::new();
        let kind = self.read_into(lsn, &mut payload)?;
        Ok((kind, payload))
    }

    /// Like [`WalReader::read`], but reads the payload into a buffer and returns the kind.
    ///
    /// # Errors
    /// Returns the errors of [`WalReader::read`].
    pub(crate) fn read_into(&self, lsn: Lsn, payload: &mut Vec<u8>) -> Result<u8> {
        let end = self.shared.end_lsn.load(Ordering::Acquire);
        let Some(segment) = self.shared.segment_of(lsn).filter(|_| lsn < end) else {
            return Err(self.out_of_range(lsn, end));
        };
        let offset = segment.offset_of(lsn);
        payload.resize(FIRST_READ_BYTES, 0);
        let mut read = segment.file.read_at(payload, offset)?;
        let damaged = |flaw: record::Flaw| {
            // If the segment was released and reused meanwhile, this is not damage.
            match self.shared.segment_of(lsn) {
                Some(now) if now.number == segment.number => WalError::DamagedRecord {
                    path: segment.path.clone(),
                    offset,
                    lsn,
                    what: flaw.as_str(),
                },
                _ => self.out_of_range(lsn, end),
            }
        };
        let header = record::decode_header(&payload[..read], lsn).map_err(damaged)?;
        let length = HEADER_BYTES + header.length as usize;
        if length > read {
            payload.resize(length, 0);
            read = segment.file.read_at(payload, offset)?;
        }
        record::decode_record(&payload[..read], lsn).map_err(damaged)?;
        payload.truncate(length);
        payload.drain(..HEADER_BYTES);
        Ok(header.kind)
    }

    /// Returns the first position in the log, and the end of what is committed.
    pub fn range(&self) -> (Lsn, Lsn) {
        (
            self.shared.start_lsn(),
            self.shared.end_lsn.load(Ordering::Acquire),
        )
    }

    /// Returns the lowest position up to which the log must be released to remove a segment, or
    /// `None` if the log has only one.
    pub fn oldest_segment_end(&self) -> Option<Lsn> {
        self.shared.read().get(1).map(|second| second.base_lsn)
    }

    fn out_of_range(&self, lsn: Lsn, end: Lsn) -> WalError {
        WalError::OutOfRange {
            lsn,
            start: self.shared.start_lsn(),
            end,
        }
    }
}
