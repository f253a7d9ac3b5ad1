//! Measures the [`Costs`] of a run, from the members' metrics and the kernel's counters.

use std::collections::BTreeMap;
use std::time::Instant;

use varve_harness::http::Metrics;
use varve_harness::machine::proc_bytes;

use crate::host::noise::{self, NANOS_PER_TICK};
use crate::output::costs::Costs;
use crate::runs::cluster::Cluster;
use crate::runs::wal_syncs::LogCounters;
use crate::workload::counts::Counts;

/// The kernel's counters of the nodes at the start of a run.
pub(super) struct Meter {
    started: Instant,
    /// The processes of the nodes. A running cluster has none on this host.
    pids: Vec<u32>,
    thread_ticks: BTreeMap<String, u64>,
    disk_bytes: Option<u64>,
}

impl Meter {
    pub(super) fn start(cluster: Option<&Cluster>) -> Self {
        let pids = cluster.map(Cluster::pids).unwrap_or_default();
        Self {
            started: Instant::now(),
            thread_ticks: noise::ticks_by_thread_name(&pids),
            disk_bytes: disk_bytes(&pids),
            pids,
        }
    }

    /// Returns the costs since the start. `before` and `after` have the metrics of each member.
    pub(super) fn costs(self, before: &[Metrics], after: &[Metrics], counts: &Counts) -> Costs {
        let seconds = self.started.elapsed().as_secs_f64();
        let ops = counts.completed.max(1) as f64;
        let growth = |name| mean_growth(before, after, |member| member.find(name));
        let per_op = |name| growth(name).map(|it| it / ops);
        let syncs = mean_growth(before, after, |member| {
            Some(LogCounters::of(member).ok()?.syncs)
        });
        let writes = growth("etcd_debugging_mvcc_current_revision");
        let written = self.disk_bytes.zip(disk_bytes(&self.pids));
        let written = written.map(|(before, after)| after.saturating_sub(before) as f64);
        let threads = noise::ticks_by_thread_name(&self.pids)
            .into_iter()
            .map(|(name, ticks)| {
                let ticks =
                    ticks.saturating_sub(self.thread_ticks.get(&name).copied().unwrap_or(0));
                (name, (ticks * NANOS_PER_TICK) as f64 / 1e3 / ops)
            });
        Costs {
            syncs_per_sec: syncs.map(|it| it / seconds),
            writes_per_sync: writes
                .zip(syncs)
                .filter(|it| it.1 > 0.0)
                .map(|(a, b)| a / b),
            log_bytes_per_op: per_op("etcd_disk_wal_write_bytes_total"),
            checkpoint_bytes_per_op: per_op("varve_store_checkpointed_bytes_total"),
            gc_bytes_per_op: per_op("varve_store_moved_bytes_total"),
            disk_bytes_per_op: written.map(|it| it / self.pids.len() as f64 / ops),
            checkpoints: growth("etcd_disk_backend_commit_duration_seconds_count"),
            thread_us_per_op: threads.collect(),
            generator_us_per_op: counts.cpu_time.as_secs_f64() * 1e6 / ops,
            generator_busy_percent: counts.busy_share * 100.0,
        }
    }
}

/// Returns the bytes that these processes have sent to the disk, or `None` if there is none or the
/// kernel does not count them.
fn disk_bytes(pids: &[u32]) -> Option<u64> {
    let bytes = |pid| proc_bytes(&format!("/proc/{pid}/io"), "write_bytes");
    pids.iter()
        .map(bytes)
        .sum::<Option<u64>>()
        .filter(|_| !pids.is_empty())
}

/// Returns the mean growth of a counter. Returns `None` if a member lacks it, or if it has fallen
/// because a member has restarted.
fn mean_growth(
    before: &[Metrics],
    after: &[Metrics],
    counter: impl Fn(&Metrics) -> Option<f64>,
) -> Option<f64> {
    let growth = |(before, after): (&Metrics, &Metrics)| {
        Some(counter(after)? - counter(before)?).filter(|it| *it >= 0.0)
    };
    let all: Vec<f64> = before
        .iter()
        .zip(after)
        .map(growth)
        .collect::<Option<_>>()?;
    (!all.is_empty()).then(|| all.iter().sum::<f64>() / all.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::wal_syncs::SYNCS;

    #[test]
    fn the_costs_are_means_of_the_members_and_unknown_without_a_metric() {
        let member = |(syncs, revision, bytes)| {
            let page = format!(
                "{SYNCS} {syncs}\netcd_debugging_mvcc_current_revision {revision}\n\
                 etcd_disk_wal_write_bytes_total {bytes}\n"
            );
            Metrics::parse("", page)
        };
        let before = [(5, 100, 1000), (0, 100, 0)].map(member);
        let after = [(15, 300, 3000), (30, 300, 6000)].map(member);
        let mut counts = Counts::new();
        counts.completed = 400;
        let costs = Meter::start(None).costs(&before, &after, &counts);
        assert_eq!(costs.writes_per_sync, Some(10.0));
        assert_eq!(costs.log_bytes_per_op, Some(10.0));
        assert_eq!(
            (costs.gc_bytes_per_op, costs.disk_bytes_per_op),
            (None, None)
        );
        let restarted = Meter::start(None).costs(&after, &before, &counts);
        assert_eq!(restarted.syncs_per_sec, None);
    }
}
