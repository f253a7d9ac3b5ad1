//! The checkpoint schedule.
//!
//! A checkpoint writes each changed page once, however many puts have changed it. Random puts to a large
//! store change a page each. So the log may grow until it is as long as the pages that the checkpoint
//! would write again (`papers/engine.md`).

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use crate::backend::CheckpointReason;
use crate::layered::{CheckpointPace, LayeredStore};
use crate::tuning::{
    ENGINE_CHECKPOINT_INTERVAL, ENTRIES_CHECKPOINT_INTERVAL, FREEING_CHECKPOINT_LOG_FACTOR,
    FREEING_CHECKPOINT_PATIENCE, FREEING_CHECKPOINT_SLACK_BYTES,
};
use crate::wal::Lsn;

/// The thresholds that trigger a checkpoint. When one is reached, the next checkpoint is due,
/// unless nothing was applied.
#[derive(Debug, Clone, Copy)]
pub struct CheckpointPolicy {
    /// Threshold for the bytes logged since the last checkpoint.
    pub log_bytes: u64,
    /// Threshold for the entries applied since the last checkpoint.
    pub entries: u64,
    /// Threshold for the time since the last checkpoint.
    pub interval: Duration,
}

impl CheckpointPolicy {
    /// The intervals that a flag or a setting accepts, in seconds.
    pub const INTERVAL_SECONDS: RangeInclusive<u32> = 1..=24 * 3600;

    /// No thresholds, for an owner that decides by itself when to request a checkpoint.
    pub const ONLY_ON_REQUEST: Self = Self {
        log_bytes: u64::MAX,
        entries: u64::MAX,
        interval: Duration::MAX,
    };
}

/// The progress of a store and its log.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    /// The index up to which entries are applied.
    pub applied: u64,
    /// The end of the log.
    pub log_end: Lsn,
}

/// Decides when the next checkpoint is due.
#[derive(Debug)]
pub struct Checkpointer {
    policy: CheckpointPolicy,
    /// Hard limit on the WAL bytes written since the last checkpoint. Reaching it triggers a checkpoint,
    /// however many pages that must write.
    max_log_bytes: u64,
    pace: CheckpointPace,
    /// The applied index and the end of the log at the last checkpoint.
    covered: Position,
}

impl Checkpointer {
    /// Returns a checkpoint schedule that assumes a checkpoint at the position `covered` and the
    /// time `now`.
    pub fn new(policy: CheckpointPolicy, now: Instant, covered: Position) -> Self {
        Self {
            policy,
            max_log_bytes: policy.log_bytes,
            pace: CheckpointPace::new(now),
            covered,
        }
    }

    /// Lets the log grow to `max_log_bytes` as long as a checkpoint would rewrite more bytes of
    /// pages than it would release from the log.
    pub fn with_max_log_bytes(self, max_log_bytes: u64) -> Self {
        Self {
            max_log_bytes,
            ..self
        }
    }

    /// Returns whether a checkpoint is due. `is_awaited` says that a caller waits for a vacuum. The
    /// vacuum continues only after the next checkpoint, which is therefore made sooner.
    pub fn is_due(
        &self,
        now: Instant,
        position: Position,
        backend: &LayeredStore,
        is_awaited: bool,
    ) -> bool {
        self.reason(now, position, backend, is_awaited).is_some()
    }

    /// Returns why a checkpoint [is due](Checkpointer::is_due).
    pub fn reason(
        &self,
        now: Instant,
        position: Position,
        backend: &LayeredStore,
        is_awaited: bool,
    ) -> Option<CheckpointReason> {
        let since = self.pace.since(now);
        let entries = position.applied.saturating_sub(self.covered.applied);
        let log_bytes = position.log_end.saturating_sub(self.covered.log_end);
        let is_long = log_bytes >= self.policy.log_bytes
            || entries >= self.policy.entries && since >= ENTRIES_CHECKPOINT_INTERVAL;
        if entries > 0 && log_bytes >= self.max_log_bytes {
            Some(CheckpointReason::FullLog)
        } else if entries > 0 && since >= self.policy.interval {
            Some(CheckpointReason::Time)
        } else if entries > 0 && is_long && log_bytes >= backend.stats().checkpoint_bytes {
            Some(CheckpointReason::LongLog)
        } else if since >= ENGINE_CHECKPOINT_INTERVAL || is_awaited {
            let is_paid = || {
                let allowed =
                    FREEING_CHECKPOINT_SLACK_BYTES + FREEING_CHECKPOINT_LOG_FACTOR * log_bytes;
                since >= FREEING_CHECKPOINT_PATIENCE || backend.stats().checkpoint_bytes <= allowed
            };
            match backend.checkpoint_reason(entries == 0 || self.pace.has_time(now)) {
                Some(CheckpointReason::HeldPages) if entries > 0 && !is_paid() => {
                    backend.checkpoint_reason(false)
                }
                reason => reason,
            }
        } else {
            None
        }
    }

    /// Notes a checkpoint at `covered` that took from `started` to `now`.
    pub(crate) fn made(&mut self, started: Instant, now: Instant, covered: Position) {
        self.pace.note(started, now);
        self.covered = covered;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::backend::{Applied, TreeId};
    use crate::btree::{Btree, Options};
    use crate::disk::SimDisk;

    #[test]
    fn pages_dirtied_by_maintenance_trigger_a_checkpoint_without_log_growth() {
        let options = Options { map_bytes: 1 << 29 };
        let store = Btree::open(&SimDisk::new(), Path::new("/store"), options).unwrap();
        let store = LayeredStore::from(Arc::new(store));
        let mut keys = 0_u32..;
        let mut add = |mib, index| {
            let mut batch = store.begin().unwrap();
            for key in keys.by_ref().take(mib).map(u32::to_be_bytes) {
                batch.put(TreeId(0), &key, &vec![0; 1 << 20]).unwrap();
            }
            batch.publish(Applied { term: 1, index }).unwrap();
            let reason = store.checkpoint_reason(false);
            assert!(reason.is_none_or(|it| it == CheckpointReason::UnloggedPages));
            store.checkpoint_reason(false).is_some()
        };
        assert!(!add(140, 1), "the log decides about its own pages");
        assert!(!add(130, 1), "most new pages are those of the log");
        assert!(add(20, 1));
        store.checkpoint().unwrap();
        assert!(!add(120, 1));
        assert!(add(10, 1));
    }

    #[test]
    fn a_large_checkpoint_that_only_frees_pages_waits_for_log_growth_or_30_seconds() {
        let options = Options { map_bytes: 1 << 28 };
        let store = Btree::open(&SimDisk::new(), Path::new("/store"), options).unwrap();
        let store = LayeredStore::from(Arc::new(store));
        for (index, step) in [(1, 1), (2, 10)] {
            store.checkpoint().unwrap();
            let mut batch = store.begin().unwrap();
            for key in (0..500_000_u32).step_by(step) {
                batch.put(TreeId(0), &key.to_be_bytes(), &[0; 64]).unwrap();
            }
            batch.publish(Applied { term: 1, index }).unwrap();
        }
        drop(store.begin());
        let policy = CheckpointPolicy {
            log_bytes: u64::MAX,
            entries: u64::MAX,
            interval: Duration::MAX,
        };
        let reason = |seconds, log_end| {
            let start = Instant::now();
            let at = |applied, log_end| Position { applied, log_end };
            let now = start + Duration::from_secs(seconds);
            Checkpointer::new(policy, start, at(1, 0)).reason(now, at(2, log_end), &store, false)
        };
        assert_eq!(reason(29, 4 << 20), None);
        assert_eq!(reason(30, 4 << 20), Some(CheckpointReason::HeldPages));
        assert_eq!(reason(2, 16 << 20), Some(CheckpointReason::HeldPages));
    }

    #[test]
    fn a_checkpoint_is_deferred_until_the_log_is_as_large_as_the_pages_to_rewrite() {
        let options = Options { map_bytes: 1 << 26 };
        let store = Btree::open(&SimDisk::new(), Path::new("/store"), options).unwrap();
        let store = LayeredStore::from(Arc::new(store));
        let put_every = |step: usize, index| {
            let mut batch = store.begin().unwrap();
            for key in (0..40_000_u32).step_by(step) {
                batch.put(TreeId(0), &key.to_be_bytes(), &[0; 45]).unwrap();
            }
            batch.publish(Applied { term: 1, index }).unwrap();
            // Beginning a batch frees the replaced pages that are no longer needed.
            drop(store.begin());
        };
        let policy = CheckpointPolicy {
            log_bytes: 100_000,
            entries: u64::MAX,
            interval: Duration::MAX,
        };
        let is_due = |log_end, most| {
            let now = Instant::now();
            let at = |applied, log_end| Position { applied, log_end };
            let schedule = Checkpointer::new(policy, now, at(1, 0)).with_max_log_bytes(most);
            schedule.is_due(now, at(2, log_end), &store, false)
        };
        put_every(1, 1);
        assert!(is_due(100_000, u64::MAX), "all pages are new");
        assert!(!is_due(99_999, u64::MAX));
        store.checkpoint().unwrap();
        put_every(10, 2);
        assert!(!is_due(2_000_000, u64::MAX), "all leaves have changed");
        assert!(is_due(3_000_000, u64::MAX));
        assert!(is_due(1_000_000, 1_000_000));
    }
}
