//! Automatic compaction: the leader removes old history, as `--auto-compaction-retention` says.
//! It removes none while another member is set to keep more. Without a retention, history stays until
//! the quota is nearly used, or until a member's disk runs short of room.
//!
//! Every member notes which revision was the newest at what time, by its monotonic clock. So a new
//! leader knows the age of everything that was written since it started, and a wall clock that
//! jumps removes nothing too early. The wall clock counts only for older revisions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use varve_raft::wall_clock;
use varve_types::{ApiError, Command, CompactionRequest};

use super::disk_room;
use crate::config::AutoCompaction;
use crate::lifecycle::agreement::ask_members;
use crate::service::{Guarded, Service};
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{
    AUTO_COMPACTION_DELAY, AUTO_COMPACTION_INTERVAL_MAX, AUTO_COMPACTION_START_DELAY,
    MAINTENANCE_WARNING_INTERVAL, REVISION_COUNT_POLL_INTERVAL, REVISION_TIME_TOLERANCE,
};

/// Number of revisions in excess of the retention count that triggers automatic compaction without waiting
/// for its regular interval ([`AUTO_COMPACTION_INTERVAL_MAX`]).
const MANY_REVISIONS: i64 = 100_000;

/// Compacts the store whenever this member leads and there is enough history, or its disk needs that.
pub(super) async fn run(service: Arc<Service>) {
    match service.cluster.wishes.retention() {
        Some(AutoCompaction::Off) => tracing::info!("{}", AutoCompaction::Off),
        Some(retention) => {
            tracing::info!("{retention}");
            keep_retention(&service).await;
        }
        None => {
            match service.cluster.wishes.quota_bytes {
                0 => tracing::info!("{}", AutoCompaction::Off),
                _ => tracing::info!("history stays until its room is needed"),
            }
            tokio::join!(keep_retention(&service), disk_room::keep(&service));
        }
    }
}

/// Compacts the history that is beyond the retention, whenever this member leads.
async fn keep_retention(service: &Arc<Service>) {
    let warnings = LogLimit::new(MAINTENANCE_WARNING_INTERVAL);
    let job = &service.metrics.auto_compaction;
    let mut kept = AutoCompaction::Off;
    let mut policy = None;
    let mut longest_pause = AUTO_COMPACTION_START_DELAY;
    loop {
        let retention = retention_in_force(service).await;
        if kept != retention {
            kept = retention;
            policy = Policy::of(retention);
        }
        let interval = policy
            .as_ref()
            .map_or(REVISION_COUNT_POLL_INTERVAL, Policy::interval);
        let revision = policy.as_mut().and_then(|it| due_revision(service, it));
        let waits_for_room = service.cluster.wishes.retention().is_none() && !needs_room(service);
        if waits_for_room || !leads(service) {
            job.expect_nothing();
        } else if let Some(revision) = revision {
            job.expect_within(interval + AUTO_COMPACTION_DELAY);
            if may_compact(service, retention, &warnings).await && compact(service, revision).await
            {
                job.complete();
            }
        }
        tokio::time::sleep(interval.min(longest_pause)).await;
        longest_pause = Duration::MAX;
    }
}

fn leads(service: &Service) -> bool {
    service.node.metrics().is_leader.load(Ordering::Relaxed)
}

/// Returns this member's retention. A leader without one takes the longest of the other members, if their
/// flags keep the quota from compacting.
async fn retention_in_force(service: &Service) -> AutoCompaction {
    if let Some(own) = service.cluster.wishes.retention() {
        return own;
    }
    let members = service.node.members();
    if !leads(service) || members.quota().is_none() || members.history_gives_way() {
        return AutoCompaction::Off;
    }
    let answers = ask_members(service).await.unwrap_or_default();
    let named = answers
        .iter()
        .filter_map(|(_, it)| it.as_ref()?.retention());
    let longest = named.reduce(|most, other| if most.covers(other) { most } else { other });
    longest.unwrap_or_default()
}

/// Returns the revision to compact at, if a compaction is due and there is history to remove.
fn due_revision(service: &Service, policy: &mut Policy) -> Option<i64> {
    let view = service.node.view();
    let compacted = view.compacted();
    let revision = policy.revision(Instant::now(), view.revision(), compacted, |age| {
        let age = age.saturating_add(REVISION_TIME_TOLERANCE).as_secs();
        let age = i64::try_from(age).unwrap_or(i64::MAX);
        // An error of the store is reported elsewhere.
        let found = view.revision_at(wall_clock().saturating_sub(age));
        found.ok().flatten()
    })?;
    // Revision 1 is the empty store.
    if revision <= compacted.max(1) {
        service.metrics.auto_compaction.expect_nothing();
        return None;
    }
    Some(revision)
}

/// Returns whether only a retention can make room: the quota is mostly used and compacts nothing, or there is
/// no quota.
fn needs_room(service: &Service) -> bool {
    let members = service.node.members();
    let quota = members.quota().map_or(u64::MAX, |it| it.bytes);
    !members.history_gives_way() && service.node.view().bytes_in_use() >= quota - quota / 4
}

/// Returns whether no member is set to keep more history than `retention`. One without a retention keeps all
/// history until its room is needed.
async fn may_compact(service: &Service, retention: AutoCompaction, warnings: &LogLimit) -> bool {
    let by_default = (!needs_room(service)).then_some(AutoCompaction::Off);
    let Some(answers) = ask_members(service).await else {
        return false;
    };
    let mut others = answers.iter().filter_map(|(id, answer)| {
        let features = answer.as_ref().filter(|it| it.wishes.is_some())?;
        Some((id, features.retention().or(by_default)?))
    });
    let Some((id, other)) = others.find(|(_, other)| !retention.covers(*other)) else {
        return true;
    };
    if warnings.pass().is_some() {
        tracing::warn!(
            "this leader does not compact, because at member {id:x} {other}; give all members the \
             same --auto-compaction-mode and --auto-compaction-retention"
        );
    }
    false
}

/// Compacts the history before `revision`. Returns whether that succeeded or was already done.
pub(super) async fn compact(service: &Arc<Service>, revision: i64) -> bool {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    let node = Guarded::for_node(service);
    match node.write(&Command::Compaction(request)).await {
        Ok(_) => tracing::debug!("compacted the history before revision {revision}"),
        // A client has already compacted this revision.
        Err(error) if error.api() == Some(ApiError::Compacted) => {}
        Err(error) => {
            tracing::warn!("automatic compaction at revision {revision}: {error}");
            return false;
        }
    }
    true
}

/// Decides which history may be compacted.
enum Policy {
    Period {
        period: Duration,
        /// Samples of (time, store revision), oldest first, from which periodic compaction picks its
        /// revision. The first sample predates the retention period if any does.
        seen: VecDeque<(Instant, i64)>,
    },
    Count {
        kept: i64,
        /// The time of the last compaction.
        last: Instant,
    },
}

impl Policy {
    fn of(retention: AutoCompaction) -> Option<Self> {
        match retention {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(period) => Some(Self::Period {
                period,
                seen: VecDeque::new(),
            }),
            AutoCompaction::Revisions(kept) => Some(Self::Count {
                kept,
                last: Instant::now(),
            }),
        }
    }

    /// Returns the time between two calls of [`Policy::revision`].
    fn interval(&self) -> Duration {
        match self {
            Self::Period { period, .. } => AUTO_COMPACTION_INTERVAL_MAX.min(*period / 10),
            Self::Count { .. } => REVISION_COUNT_POLL_INTERVAL,
        }
    }

    /// Returns the revision to compact at, if a compaction is due. `newest_at` returns the newest
    /// revision that is at least a given age by the wall clock.
    fn revision(
        &mut self,
        now: Instant,
        newest: i64,
        compacted: i64,
        newest_at: impl FnOnce(Duration) -> Option<i64>,
    ) -> Option<i64> {
        match self {
            Self::Period { period, seen } => {
                seen.push_back((now, newest));
                let is_old = |(at, _): &(Instant, i64)| now.duration_since(*at) >= *period;
                while seen.get(1).is_some_and(is_old) {
                    seen.pop_front();
                }
                let first = seen.front()?;
                if is_old(first) {
                    Some(first.1)
                } else {
                    newest_at(*period).map(|revision| revision.min(first.1))
                }
            }
            Self::Count { kept, last } => {
                let is_due = now.duration_since(*last) >= AUTO_COMPACTION_INTERVAL_MAX;
                if !is_due && newest - compacted <= kept.saturating_add(MANY_REVISIONS) {
                    return None;
                }
                *last = now;
                Some(newest - *kept)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn periodic_compaction_keeps_a_full_retention_period_readable() {
        let start = Instant::now();
        let mut policy = Policy::Period {
            period: 60 * MINUTE,
            seen: VecDeque::new(),
        };
        // The test writes one revision per minute, and checks every 5 minutes.
        for minute in (0..600).step_by(5) {
            let now = start + minute * MINUTE;
            let revision = policy.revision(now, i64::from(minute), -1, |_| None);
            let expected = minute.checked_sub(60).map(i64::from);
            assert_eq!(revision, expected, "minute {minute}");
        }
    }

    #[test]
    fn a_wall_clock_jump_compacts_at_most_the_history_from_before_startup() {
        let start = Instant::now();
        let mut policy = Policy::Period {
            period: 60 * MINUTE,
            seen: VecDeque::new(),
        };
        assert_eq!(policy.revision(start, 100, -1, |_| Some(40)), Some(40));
        let next = start + 5 * MINUTE;
        assert_eq!(policy.revision(next, 200, 40, |_| Some(199)), Some(100));
        let late = start + 60 * MINUTE;
        assert_eq!(policy.revision(late, 300, 100, |_| Some(299)), Some(100));
        let later = start + 65 * MINUTE;
        assert_eq!(policy.revision(later, 400, 100, |_| Some(0)), Some(200));
    }

    #[test]
    fn revision_mode_compacts_every_five_minutes_or_after_many_revisions() {
        let last = Instant::now();
        let mut policy = Policy::Count { kept: 1000, last };
        let mut revision = |minutes, newest, compacted| {
            let now = last + minutes * MINUTE;
            policy.revision(now, newest, compacted, |_| None)
        };
        assert_eq!(revision(1, 50_000, -1), None);
        assert_eq!(revision(2, 101_001, -1), Some(100_001));
        assert_eq!(revision(6, 150_000, 100_001), None);
        assert_eq!(revision(7, 150_000, 100_001), Some(149_000));
    }
}
