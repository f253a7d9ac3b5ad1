//! The scrub of the log: reads it again from the disk and verifies every group. A pass ends where the log
//! ended at its start.

use std::sync::Arc;

use super::error::WalError;
use super::reader::WalReader;
use super::record::KIND_SEAL;
use super::scan::ScanWindow;
use super::segment::{HEADER_BYTES, Segment, SegmentHeader};
use super::types::Lsn;
use crate::disk::AlignedBuf;

/// The progress of a scrub pass, which verifies the checksums of all log segments, including the
/// active one.
#[derive(Debug, Default)]
pub(crate) struct LogScrub {
    /// The position up to which the current scrub pass has verified the log.
    lsn: Lsn,
    /// The checksum of the last verified record, to which the next record must chain. `None` at the start
    /// of a segment.
    prev_crc: Option<u32>,
    /// The log position at which the scrub pass stops: the end of the log when it began. `None` before
    /// that.
    until: Option<Lsn>,
}

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct LogScrubStep {
    /// Bytes read.
    pub(crate) read_bytes: u64,
    /// Whether the scrub pass has ended. The next step begins a new one.
    pub(crate) is_finished: bool,
    /// The damage or the read error, if there was one. The scrub pass continues with the next
    /// segment.
    pub(crate) damage: Option<WalError>,
    /// The log position of the corruption or read error, if this scrub step found one.
    pub(crate) lsn: Lsn,
}

/// A log position, and the error found there.
type Fault = (Lsn, WalError);

impl LogScrub {
    /// Returns a scrub pass that resumes at the start of the segment that contains `lsn`. It relies
    /// on no other state from before a restart, because the log may have been replaced since.
    pub(crate) fn from_segment_of(lsn: Lsn) -> Self {
        Self {
            lsn,
            ..Self::default()
        }
    }

    /// Returns the position before which the log has been verified.
    pub(crate) fn lsn(&self) -> Lsn {
        self.lsn
    }

    /// Continues the scrub pass by about `budget` bytes, within one segment.
    pub(crate) fn step(&mut self, log: &WalReader, budget: u64) -> LogScrubStep {
        let mut step = LogScrubStep::default();
        let Some((segment, end)) = self.segment(log) else {
            *self = Self::default();
            step.is_finished = true;
            return step;
        };
        if let Err((lsn, error)) = self.walk(&segment, budget, end, &mut step.read_bytes) {
            // If the segment was released meanwhile, it may have been reused.
            let segments = log.shared.segments();
            if segments.iter().any(|held| Arc::ptr_eq(held, &segment)) {
                step.damage = Some(error);
                step.lsn = lsn;
            }
            self.lsn = end;
            self.prev_crc = None;
        }
        step
    }

    /// Returns the segment that the scrub pass is in, and the position at which its records end.
    /// Returns `None` if the pass is complete.
    fn segment(&mut self, log: &WalReader) -> Option<(Arc<Segment>, Lsn)> {
        let until = *self.until.get_or_insert_with(|| log.range().1);
        let segments = log.shared.segments();
        let ends = segments
            .iter()
            .skip(1)
            .map(|next| next.base_lsn)
            .chain([until]);
        let has_rest = |(segment, end): &(&Arc<Segment>, Lsn)| {
            self.lsn.max(segment.base_lsn) < until.min(*end)
        };
        let (segment, end) = segments.iter().zip(ends).find(has_rest)?;
        if self.lsn < segment.base_lsn || self.prev_crc.is_none() {
            self.lsn = segment.base_lsn;
            self.prev_crc = None;
        }
        Some((segment.clone(), end))
    }

    fn walk(
        &mut self,
        segment: &Segment,
        budget: u64,
        end: Lsn,
        read_bytes: &mut u64,
    ) -> Result<(), Fault> {
        let mut prev_crc = match self.prev_crc {
            Some(crc) => crc,
            None => {
                *read_bytes += HEADER_BYTES;
                header(segment)?.prev_crc
            }
        };
        let mut window = ScanWindow::direct(segment).in_short_steps();
        // Each step reads at least one group, whatever the budget. This guarantees that a scrub
        // pass finishes.
        loop {
            let group = window.group(self.lsn, Some(prev_crc));
            let group = group.map_err(|error| (self.lsn, WalError::Disk(error)))?;
            let (whole, _) = group.map_err(|bad| {
                let lsn = self.lsn + bad.offset as u64;
                (lsn, damaged(segment, lsn, bad.flaw.as_str()))
            })?;
            *read_bytes += whole.padded_bytes();
            self.lsn += whole.padded_bytes();
            prev_crc = whole.last_crc;
            self.prev_crc = Some(prev_crc);
            if whole.last_kind == KIND_SEAL {
                self.lsn = end;
                self.prev_crc = None;
                return Ok(());
            }
            if Some(self.lsn) == self.until {
                return Ok(());
            }
            if self.lsn >= end {
                let lsn = self.lsn;
                return Err((lsn, damaged(segment, lsn, "the segment has no seal")));
            }
            if *read_bytes >= budget {
                return Ok(());
            }
        }
    }
}

fn header(segment: &Segment) -> Result<SegmentHeader, Fault> {
    let at = segment.base_lsn;
    let mut block = AlignedBuf::zeroed(HEADER_BYTES as usize);
    let read = segment.file.read_direct_at(&mut block, 0);
    let read = read.map_err(|error| (at, WalError::Disk(error)))?;
    let header = SegmentHeader::decode(&block[..read]);
    let header = header
        .filter(|header| header.number == segment.number && header.base_lsn == segment.base_lsn);
    header.ok_or_else(|| {
        let error = WalError::DamagedRecord {
            path: segment.path.clone(),
            offset: 0,
            lsn: at,
            what: "the segment's header is not the one that was written",
        };
        (at, error)
    })
}

fn damaged(segment: &Segment, lsn: Lsn, what: &'static str) -> WalError {
    WalError::DamagedRecord {
        path: segment.path.clone(),
        offset: segment.offset_of(lsn),
        lsn,
        what,
    }
}

#[cfg(test)]
impl WalReader {
    /// Returns the bytes of the log before its active segment.
    pub(crate) fn sealed_bytes(&self) -> u64 {
        let segments = self.shared.segments();
        let (start, _) = self.range();
        segments
            .last()
            .map_or(0, |last| last.base_lsn.saturating_sub(start))
    }
}
