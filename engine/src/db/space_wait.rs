//! The timeout of a batch that waits for space in the store.

use std::time::Instant;

use crate::tuning::FULL_DISK_TIMEOUT;

/// A wait for space. Its timeout restarts whenever maintenance has shrunk the store further.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpaceWait {
    last_progress: Instant,
    least_used_bytes: u64,
}

impl SpaceWait {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_progress: now,
            least_used_bytes: u64::MAX,
        }
    }

    /// Notes a failed attempt, and returns whether the wait has timed out.
    pub(super) fn times_out(&mut self, now: Instant, used_bytes: u64) -> bool {
        if used_bytes < self.least_used_bytes {
            self.least_used_bytes = used_bytes;
            self.last_progress = now;
        }
        now - self.last_progress >= FULL_DISK_TIMEOUT
    }
}
