//! The code paths (*mechanisms*) that a long run must exercise, and how each is counted. A verdict
//! proves nothing about code that never ran.

use std::collections::BTreeMap;

use varve_harness::http::Metrics;
use varve_raft::simulation::history::Operation;
use varve_raft::simulation::script::{Found, Step};

use self::CountSource::*;
use crate::args::TortureArgs;
use crate::bulk::LARGE;
use crate::cluster::Cluster;
use crate::fault_kind::FaultKind::{self, *};
use crate::record::Progress;
use crate::tuning::LONG_RUN;

enum CountSource {
    /// Counted by this metric of the members.
    Metric(&'static str),
    /// Counted by the lines with this text in the members' diagnostic logs.
    Log(&'static str),
    /// Counted by the replies to client requests for which this function returns true.
    Reply(fn(&Step, &Found) -> bool),
}

/// The code paths of a node that a long run must exercise. Each has a name, the faults that are sure to
/// trigger it (empty if it needs none), and the source of its count.
#[rustfmt::skip]
const MECHANISMS: &[(&str, &[FaultKind], CountSource)] = &[
    ("new leader seen", &[], Log(": leader is ")),
    ("membership changed", &[ReplaceMember], Log("membership changed at entry")),
    ("snapshot installed", &[ReplaceMember], Log("replaced store ")),
    ("value stored as a delta", &[], Metric("varve_store_deltas_total")),
    ("delta in an entry applied", &[], Metric("varve_wal_applied_deltas_total")),
    ("frame in an entry applied", &[], Metric("varve_wal_applied_frames_total")),
    ("compare of a compressed transaction failed", &[], Metric("varve_wal_outdated_transactions_total")),
    ("snapshot transfer compressed", &[ReplaceMember], Metric("varve_peer_saved_bytes_total")),
    ("stuck disk noticed", &[DiskHangs], Metric("varve_disk_stalls_total")),
    ("states compared", &[], Metric("varve_state_checks_total")),
    ("read confirmed by a quorum", &[], Metric("varve_raft_read_rounds_total")),
    ("read confirmed by a follower's term", &[], Metric("varve_raft_quick_reads_total")),
    ("entry committed early", &[], Metric("varve_raft_early_commits_total")),
    ("election after a broken connection", &[Kill], Log("the election begins at once")),
    ("lost proposal sent again", &[Kill, Pause], Metric("varve_raft_proposals_repeated_total")),
    ("watch read from the store", &[], Metric("varve_watch_store_reads_total")),
    ("checkpoint", &[Kill, Pause], Metric("etcd_disk_backend_commit_duration_seconds_count")),
    ("history gave way", &[], Metric("varve_early_compactions_total")),
    ("compacted change removed", &[], Metric("etcd_debugging_mvcc_db_compaction_keys_total")),
    ("large range deleted", &[], Reply(|step, found| step.is_write() && found.count > LARGE)),
    ("large range read", &[], Reply(|step, found| !step.is_write() && found.count > LARGE)),
];

/// The counters of a member's process, as they were last read.
pub(crate) type Counters = BTreeMap<&'static str, u64>;

/// Extracts the counters of the tracked code paths from a member's metrics.
pub(crate) fn counters(page: &Metrics) -> Counters {
    let counter = |(name, _, source): &(&'static str, _, CountSource)| match source {
        Metric(metric) => Some((*name, page.find(metric)? as u64)),
        _ => None,
    };
    MECHANISMS.iter().filter_map(counter).collect()
}

/// Returns how often each mechanism ran. A mechanism is omitted if the run had none of the faults
/// that trigger it, unless it ran anyway.
pub(crate) fn count(cluster: &Cluster, progress: &Progress, operations: &[Operation]) -> Counters {
    let members = cluster.local.members.iter();
    let logs = members.map(|member| std::fs::read(&member.log).unwrap_or_default());
    let logs = logs.collect::<Vec<_>>().concat();
    let logs = String::from_utf8_lossy(&logs);
    let times = |(name, needs, source): &(&'static str, &[FaultKind], CountSource)| {
        let times = match source {
            Metric(_) => {
                let processes = cluster.counters.values();
                processes.filter_map(|counters| counters.get(name)).sum()
            }
            Log(text) => logs.matches(text).count() as u64,
            Reply(shows) => {
                let steps = operations.iter().flat_map(Operation::steps);
                steps.filter(|(step, found)| shows(step, found)).count() as u64
            }
        };
        let happened = |fault: &FaultKind| progress.faults.contains_key(fault.name());
        (times > 0 || needs.is_empty() || needs.iter().any(happened)).then_some((*name, times))
    };
    MECHANISMS.iter().filter_map(times).collect()
}

/// Returns the required code paths that never ran, which fail the run. A short run is exempt. So
/// is a run with extra node arguments or `--engines`, because those may disable any path.
pub(crate) fn never_ran(args: &TortureArgs, counts: &Counters) -> Vec<&'static str> {
    let is_judged =
        args.duration >= LONG_RUN && args.varve_arg.is_empty() && args.engines.is_empty();
    let idle = counts.iter().filter(|(_, times)| is_judged && **times == 0);
    idle.map(|(name, _)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_run_must_exercise_every_tracked_code_path() {
        let counts = Counters::from([("checkpoint", 3), ("history gave way", 0)]);
        let missed = |words: &[&str]| never_ran(&TortureArgs::of(words), &counts);
        assert_eq!(missed(&["--duration=5m"]), ["history gave way"]);
        assert!(missed(&["--duration=4m"]).is_empty());
        assert!(missed(&["--duration=5m", "--varve-arg=--early-compaction=false"]).is_empty());
    }
}
