//! Logs warnings on each node before the storage quota is exhausted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use varve_engine::mvcc::View;
use varve_raft::wall_clock;

use crate::config::AutoCompaction;
use crate::service::Service;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::get;
use crate::tuning::{
    EARLY_COMPACTION_QUIET_PERIOD, MAINTENANCE_WARNING_INTERVAL, QUOTA_GROWTH_WINDOW,
    QUOTA_POLL_INTERVAL, QUOTA_SAMPLE_INTERVAL,
};

/// Estimates when the quota will be exhausted, warns when 80 % of it is used, and reports when
/// early compaction begins.
pub(super) async fn report(service: Arc<Service>) {
    let mut growth = Growth::default();
    let warnings = LogLimit::new(MAINTENANCE_WARNING_INTERVAL);
    let mut compactions = 0;
    let mut last_compaction = None::<Instant>;
    loop {
        let members = service.node.members();
        let view = service.node.applied_view();
        let now = Instant::now();
        let limit = members.quota().map_or(0, |quota| quota.bytes);
        let in_use = members.counted_bytes(&view);
        growth.note(now, in_use);
        let left = growth.time_left(limit);
        let seconds = left.map_or(u64::MAX, |left| left.as_secs());
        service
            .metrics
            .quota_seconds_left
            .store(seconds, Ordering::Relaxed);
        if limit > 0 && in_use > limit / 5 * 4 && warnings.pass().is_some() {
            warn(in_use, limit, left, members.history_gives_way());
        }
        let newest = get(&service.node.metrics().early_compactions);
        if std::mem::replace(&mut compactions, newest) < newest {
            let last = last_compaction.replace(now);
            if last.is_none_or(|last| now - last > EARLY_COMPACTION_QUIET_PERIOD) {
                announce_early_compaction(&view, limit, service.cluster.wishes.auto_compaction);
            }
        }
        drop(view);
        tokio::time::sleep(QUOTA_POLL_INTERVAL).await;
    }
}

/// Logs how much history is left. That is a warning only if a `retention` asks for more.
fn announce_early_compaction(view: &View, limit: u64, retention: AutoCompaction) {
    // Revision 1 is the empty store. An error of the store is reported elsewhere.
    let oldest = view.compacted().max(2);
    let time = match view.time_of(oldest).ok().flatten() {
        Some(time) => span(wall_clock().saturating_sub(time).max(0).unsigned_abs()),
        None => "an unknown time".to_owned(),
    };
    let line = format!(
        "compacting the oldest history early, to stay within the quota of {limit} bytes; history \
         still covers {time}, from revision {oldest} on: to keep more, raise \
         --quota-backend-bytes on all members"
    );
    match retention {
        AutoCompaction::Off => tracing::info!("{line}"),
        _ => tracing::warn!("{line}"),
    }
}

fn span(seconds: u64) -> String {
    match seconds {
        0 => "less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..120 => format!("{seconds} seconds"),
        _ => format!("{} minutes", seconds / 60),
    }
}

fn warn(in_use: u64, limit: u64, left: Option<Duration>, gives_way: bool) {
    let left = match left.map(|left| span(left.as_secs())) {
        Some(left) => format!("at the rate of the last 5 minutes, the rest lasts {left}"),
        None => "use is not growing".to_owned(),
    };
    let remedy = if gives_way {
        "delete keys"
    } else {
        "compact old revisions, delete keys,"
    };
    tracing::warn!(
        "{} % of the quota are used ({in_use} of {limit} bytes); {left}: {remedy} or raise \
         --quota-backend-bytes on all members",
        u128::from(in_use) * 100 / u128::from(limit)
    );
}

/// Samples of the used quota over the last minutes, from which its growth rate is estimated.
#[derive(Debug, Default)]
struct Growth {
    samples: VecDeque<(Instant, u64)>,
    newest: Option<(Instant, u64)>,
}

impl Growth {
    fn note(&mut self, now: Instant, in_use: u64) {
        self.newest = Some((now, in_use));
        let is_due =
            |(last, _): &(Instant, u64)| now.duration_since(*last) >= QUOTA_SAMPLE_INTERVAL;
        if self.samples.back().is_none_or(is_due) {
            self.samples.push_back((now, in_use));
        }
        let is_old = |(at, _): &mut (Instant, u64)| now.duration_since(*at) > QUOTA_GROWTH_WINDOW;
        while self.samples.pop_front_if(is_old).is_some() {}
    }

    /// Returns when `limit` is reached at the rate of the last minutes. Returns `None` if there is
    /// no limit or no growth.
    fn time_left(&self, limit: u64) -> Option<Duration> {
        let (first, before) = *self.samples.front()?;
        let (now, in_use) = self.newest?;
        let grown = in_use.checked_sub(before).filter(|grown| *grown > 0)?;
        if limit == 0 {
            return None;
        }
        let per_second = grown as f64 / now.duration_since(first).as_secs_f64();
        let left = limit.saturating_sub(in_use) as f64 / per_second;
        Duration::try_from_secs_f64(left).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_until_the_quota_is_reached_is_estimated_from_recent_growth() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut growth = Growth::default();
        assert_eq!(growth.time_left(1000), None);
        growth.note(at(0), 100);
        assert_eq!(growth.time_left(1000), None);
        growth.note(at(10), 200);
        assert_eq!(growth.time_left(1000), Some(Duration::from_secs(80)));
        assert_eq!(growth.time_left(150), Some(Duration::ZERO));
        assert_eq!(growth.time_left(0), None, "no limit");
        // Only the last five minutes count.
        growth.note(at(1000), 200);
        growth.note(at(1100), 300);
        assert_eq!(growth.time_left(1000), Some(Duration::from_secs(700)));
        growth.note(at(1101), 50);
        assert_eq!(growth.time_left(1000), None, "compacted");
    }
}
