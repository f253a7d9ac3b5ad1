//! The model of a network volume: decides when each call is done. It has no clock of its own.
//!
//! # Invariants
//! 1. The bytes of all calls together pass at no more than the rate. Idle time earns no credit.
//! 2. Calls take turns of [`TURN_BYTES`], so a short write does not wait for all of a long one.
//! 3. A sync takes the sync time after its last byte. The sync times of several calls overlap.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::profile::Profile;

/// Maximum bytes of one write request to the simulated volume, as on common network volumes. Larger writes
/// are split, so that concurrent ones interleave.
const TURN_BYTES: u64 = 256 << 10;

/// The work that a call still needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DiskWork {
    pub(super) bytes: u64,
    pub(super) is_sync: bool,
}

pub(super) struct Volume {
    profile: Profile,
    /// The time at which the simulated volume finishes the writes scheduled so far. The next one waits until
    /// then.
    free_at: Instant,
    /// The remaining work of each delayed system call, keyed by the time at which it can proceed and by its
    /// id.
    calls: BTreeMap<(Instant, u64), DiskWork>,
}

impl Volume {
    pub(super) fn new(profile: Profile, now: Instant) -> Self {
        Self {
            profile,
            free_at: now,
            calls: BTreeMap::new(),
        }
    }

    /// Changes the time of the syncs that have not begun.
    pub(super) fn set_sync_time(&mut self, time: Duration) {
        self.profile.sync_time = time;
    }

    pub(super) fn submit(&mut self, id: u64, work: DiskWork, now: Instant) {
        self.calls.insert((now, id), work);
    }

    /// Returns the time from which [`Self::pop_done`] has something to do.
    pub(super) fn next_step(&self) -> Option<Instant> {
        self.calls.first_key_value().map(|((due, _), _)| *due)
    }

    /// Takes the steps that are due, until a call is done. Returns its id.
    pub(super) fn pop_done(&mut self, now: Instant) -> Option<u64> {
        while self.next_step()? <= now {
            let ((due, id), mut work) = self.calls.pop_first()?;
            let Some(next) = self.step(&mut work, due) else {
                return Some(id);
            };
            self.calls.insert((next, id), work);
        }
        None
    }

    /// Begins the next step of a call and returns its end, or `None` if the call is done.
    fn step(&mut self, work: &mut DiskWork, start: Instant) -> Option<Instant> {
        if let Some(rate) = self.profile.disk_rate.filter(|_| work.bytes > 0) {
            let bytes = work.bytes.min(TURN_BYTES);
            work.bytes -= bytes;
            let time = Duration::from_nanos((bytes * 1_000_000_000).div_ceil(rate.get()));
            self.free_at = self.free_at.max(start) + time;
            return Some(self.free_at);
        }
        std::mem::take(&mut work.is_sync).then(|| start + self.profile.sync_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits calls, each with its start in µs, to a cloud's volume. Returns their ends in µs.
    fn ends(calls: &[(u64, u64, bool)]) -> Vec<u128> {
        let zero = Instant::now();
        let mut volume = Volume::new(Profile::CLOUD, zero);
        for (id, &(start, bytes, is_sync)) in (0..).zip(calls) {
            let start = zero + Duration::from_micros(start);
            volume.submit(id, DiskWork { bytes, is_sync }, start);
        }
        let mut ends = vec![0; calls.len()];
        while let Some(now) = volume.next_step() {
            if let Some(id) = volume.pop_done(now) {
                ends[id as usize] = (now - zero).as_micros();
            }
        }
        ends
    }

    #[test]
    fn syncs_overlap_and_other_calls_have_no_sync_time() {
        let calls = [(0, 0, true), (500, 0, true), (600, 0, false)];
        assert_eq!(ends(&calls), [2000, 2500, 600]);
    }

    #[test]
    fn a_sync_begins_after_its_bytes_and_idle_time_earns_nothing() {
        assert_eq!(ends(&[(1_000_000, 125_000, true)]), [1_003_000]);
    }

    #[test]
    fn calls_share_the_rate() {
        let ends = ends(&[(0, 125_000_000, false); 2]);
        assert!(ends[0] > 1_990_000);
        assert_eq!(ends[1], 2_000_000);
    }

    #[test]
    fn a_short_write_waits_for_one_turn_of_a_long_one() {
        let calls = [(0, 125_000_000, false), (1, 1250, true)];
        assert_eq!(ends(&calls), [1_000_010, 2097 + 10 + 2000]);
    }
}
