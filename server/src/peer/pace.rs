//! Limits the rate of all outgoing snapshots together.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::tuning::SNAPSHOT_BURST_PERIOD;

/// A rate limiter for outgoing bytes.
#[derive(Debug)]
pub(super) struct SendPace {
    /// The rate limit in bytes per second. 0 means no limit.
    bytes_per_second: u64,
    /// The earliest time at which the rate limit lets the next snapshot chunk be sent. `None` before the
    /// first chunk.
    next: Mutex<Option<Instant>>,
}

impl SendPace {
    /// Creates a limit. 0 means no limit.
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            next: Mutex::new(None),
        }
    }

    /// Schedules `bytes` bytes. Returns when they may be sent, or `None` without a limit.
    pub(super) fn take(&self, bytes: usize) -> Option<Instant> {
        (self.bytes_per_second > 0).then(|| self.take_at(bytes, Instant::now()))
    }

    fn take_at(&self, bytes: usize, now: Instant) -> Instant {
        let mut next = self.next.lock();
        let earliest = now.checked_sub(SNAPSHOT_BURST_PERIOD).unwrap_or(now);
        let due = next.map_or(now, |next| next.max(earliest));
        *next = Some(due + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_outgoing_snapshots_share_one_rate_limit() {
        assert_eq!(SendPace::new(0).take(1 << 30), None);
        let pace = SendPace::new(1000);
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(pace.take_at(500, start), start);
        assert_eq!(pace.take_at(500, start), at(500));
        assert_eq!(pace.take_at(100, start), at(1000));
        // After a pause, only a short burst is allowed.
        assert_eq!(pace.take_at(1000, at(5000)), at(4900));
        assert_eq!(pace.take_at(1000, at(5000)), at(5900));
    }
}
