//! The model of a network volume: decides when each call is done. It has no clock of its own.
//!
//! # Invariants
//! 1. All calls together exceed neither the rate nor the limit of operations. Idle time earns no credit.
//! 2. Calls take turns of one operation, so a short write does not wait for all of a long one.
//! 3. A sync takes the sync time after its last byte. The sync times of several calls overlap.
//! 4. A writeback waits for the bytes of earlier writebacks of the same blocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::conditions::Conditions;

/// Maximum bytes of one write request to the simulated volume, as on common network volumes. Larger writes
/// are split, so that concurrent ones interleave.
const OPERATION_BYTES: u64 = 256 << 10;

/// The size of a disk write, in bytes and in I/O operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) bytes: u64,
    pub(super) operations: u64,
}

impl Transfer {
    /// Returns the transfer for one contiguous range of `bytes` bytes.
    pub(super) fn of_run(bytes: u64) -> Self {
        let operations = bytes.div_ceil(OPERATION_BYTES);
        Self { bytes, operations }
    }

    /// Subtracts `other`, stopping at zero. The result has at least as many operations as its bytes
    /// need.
    pub(super) fn saturating_sub(self, other: Self) -> Self {
        let mut rest = Self::of_run(self.bytes.saturating_sub(other.bytes));
        let operations = self.operations.saturating_sub(other.operations);
        rest.operations = rest.operations.max(operations);
        rest
    }
}

impl std::ops::AddAssign for Transfer {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.operations += other.operations;
    }
}

/// The remaining disk work of a delayed system call.
#[derive(Debug, Default)]
pub(super) struct DiskWork {
    pub(super) transfer: Transfer,
    pub(super) is_sync: bool,
    /// The ids of the delayed system calls whose writes must finish before this call proceeds.
    pub(super) behind: Vec<u64>,
    is_transferred: bool,
}

impl DiskWork {
    pub(super) fn new(transfer: Transfer, is_sync: bool) -> Self {
        Self {
            transfer,
            is_sync,
            ..Self::default()
        }
    }
}

pub(super) struct Volume {
    conditions: Conditions,
    /// The time at which the simulated volume finishes the writes scheduled so far. The next one waits until
    /// then.
    free_at: Instant,
    /// The remaining work of each delayed system call, keyed by the time at which it can proceed and by its
    /// id.
    calls: BTreeMap<(Instant, u64), DiskWork>,
}

impl Volume {
    pub(super) fn new(conditions: Conditions, now: Instant) -> Self {
        Self {
            conditions,
            free_at: now,
            calls: BTreeMap::new(),
        }
    }

    /// Sets the latency of the syncs that have not begun.
    pub(super) fn set_sync_time(&mut self, time: Duration) {
        self.conditions.profile.sync_time = time;
    }

    pub(super) fn submit(&mut self, id: u64, work: DiskWork, now: Instant) {
        self.calls.insert((now, id), work);
    }

    /// Returns the earliest time at which [`Self::pop_done`] can advance a delayed call.
    pub(super) fn next_step(&self) -> Option<Instant> {
        self.calls.first_key_value().map(|((due, _), _)| *due)
    }

    /// Advances the delayed calls up to `now`, and returns the id of the first call that completes.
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

    /// Schedules the next stage of a delayed system call, such as one write operation or its sync.
    /// Returns the time at which that stage finishes, or `None` if the call is done.
    fn step(&mut self, work: &mut DiskWork, start: Instant) -> Option<Instant> {
        if work.transfer.operations > 0 && self.conditions.limits_writes() {
            let bytes = work.transfer.bytes / work.transfer.operations;
            work.transfer.bytes -= bytes;
            work.transfer.operations -= 1;
            self.free_at = self.free_at.max(start) + self.operation_time(bytes);
            return Some(self.free_at);
        }
        work.is_transferred = true;
        let mut others = self.calls.iter();
        let ahead = others.rfind(|((_, id), it)| !it.is_transferred && work.behind.contains(id));
        if let Some(((due, _), _)) = ahead {
            // An earlier writeback of the same blocks is unfinished. Check again right after its
            // next step.
            return Some(*due + Duration::from_nanos(1));
        }
        std::mem::take(&mut work.is_sync).then(|| start + self.conditions.profile.sync_time)
    }

    /// Returns the duration of one I/O operation under the bandwidth or IOPS limit, whichever is
    /// stricter.
    fn operation_time(&self, bytes: u64) -> Duration {
        let nanos = |count: u64, per_second| (count * 1_000_000_000).div_ceil(per_second);
        let by_rate = self
            .conditions
            .profile
            .disk_rate
            .map(|it| nanos(bytes, it.get()));
        let by_count = self
            .conditions
            .disk_iops
            .map(|it| nanos(1, it.get().into()));
        Duration::from_nanos(by_rate.max(by_count).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::Profile;

    /// Submits calls, each with its start time in µs, to a cloud volume. Returns their completion
    /// times in µs.
    fn ends(calls: &[(u64, u64, bool)]) -> Vec<u128> {
        let work =
            |&(start, bytes, is_sync)| (start, DiskWork::new(Transfer::of_run(bytes), is_sync));
        ends_under(Profile::CLOUD.into(), calls.iter().map(work).collect())
    }

    fn ends_under(conditions: Conditions, calls: Vec<(u64, DiskWork)>) -> Vec<u128> {
        let zero = Instant::now();
        let mut volume = Volume::new(conditions, zero);
        let mut ends = vec![0; calls.len()];
        for (id, (start, work)) in (0..).zip(calls) {
            volume.submit(id, work, zero + Duration::from_micros(start));
        }
        while let Some(now) = volume.next_step() {
            if let Some(id) = volume.pop_done(now) {
                ends[id as usize] = (now - zero).as_micros();
            }
        }
        ends
    }

    #[test]
    fn concurrent_syncs_wait_out_the_sync_delay_in_parallel_and_other_calls_are_not_delayed() {
        let calls = [(0, 0, true), (500, 0, true), (600, 0, false)];
        assert_eq!(ends(&calls), [2000, 2500, 600]);
    }

    #[test]
    fn the_sync_delay_follows_the_data_transfer_and_an_idle_disk_earns_no_burst_credit() {
        assert_eq!(ends(&[(1_000_000, 125_000, true)]), [1_003_000]);
    }

    #[test]
    fn the_stricter_of_the_iops_and_bandwidth_limits_sets_a_writes_duration() {
        let mut conditions = Conditions::from(Profile::CLOUD);
        conditions.disk_iops = 1000.try_into().ok();
        for (bytes, operations, end) in [(40_960, 10, 10_000), (2_500_000, 10, 20_000)] {
            let work = DiskWork::new(Transfer { bytes, operations }, false);
            assert_eq!(ends_under(conditions, vec![(0, work)]), [end]);
        }
    }

    #[test]
    fn a_second_sync_of_a_file_waits_until_the_first_sync_has_transferred_its_bytes() {
        let first = DiskWork::new(Transfer::of_run(1_250_000), true);
        let mut second = DiskWork::new(Transfer::default(), true);
        second.behind.push(0);
        let calls = vec![(0, first), (1, second)];
        assert_eq!(ends_under(Profile::CLOUD.into(), calls), [12_000; 2]);
    }

    #[test]
    fn concurrent_writes_share_the_bandwidth() {
        let ends = ends(&[(0, 125_000_000, false); 2]);
        assert!(ends[0] > 1_990_000);
        assert_eq!(ends[1], 2_000_000);
    }

    #[test]
    fn a_small_write_waits_for_only_one_chunk_of_a_large_write() {
        let calls = [(0, 125_000_000, false), (1, 1250, true)];
        assert_eq!(ends(&calls), [1_000_010, 2096 + 10 + 2000]);
    }
}
