//! The policy of group commit: how long the log waits for more writes, and how many it merges.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::record::MAX_GROUP_BYTES;
use crate::tuning::{GROUP_COMMIT_BYTES, MAX_GROUP_COMMIT_WINDOW_MICROS};

/// The settings of group commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupCommit {
    /// How long the first write of a commit waits for others. With zero, a commit has only the
    /// writes that arrived during the previous one.
    pub window: Duration,
    /// The maximum bytes merged into one commit. A larger group of records is written alone.
    pub max_bytes: usize,
}

impl GroupCommit {
    /// The valid windows, in microseconds.
    pub const WINDOW_MICROS: RangeInclusive<u32> = 0..=MAX_GROUP_COMMIT_WINDOW_MICROS;
    /// The valid values of `max_bytes`, in KiB. The log writes whole blocks of 4 KiB.
    pub const MAX_KIB: RangeInclusive<u32> = 4..=32 << 10;
}

const _: () = assert!((*GroupCommit::MAX_KIB.end() as usize) << 10 <= MAX_GROUP_BYTES);

impl Default for GroupCommit {
    fn default() -> Self {
        Self {
            window: Duration::ZERO,
            max_bytes: GROUP_COMMIT_BYTES,
        }
    }
}

/// The window in which writes gather for the next commit.
#[derive(Debug)]
pub(super) struct Window {
    opened: Instant,
    bytes: usize,
}

impl Window {
    pub(super) fn open(now: Instant) -> Self {
        Self {
            opened: now,
            bytes: 0,
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Returns how long the window stays open, or `None` if its time is over or the commit is full.
    pub(super) fn time_left(&self, policy: GroupCommit, now: Instant) -> Option<Duration> {
        let left = policy.window.saturating_sub(now - self.opened);
        (!left.is_zero() && self.bytes < policy.max_bytes).then_some(left)
    }
}
