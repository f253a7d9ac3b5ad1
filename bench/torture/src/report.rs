//! The result of a run, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::time::Duration;

use serde::Serialize;
use varve_harness::conditions::Testbed;
use varve_harness::machine::{Machine, commit};
use varve_raft::simulation::history::{Operation, Outcome};

use crate::args::TortureArgs;
use crate::cluster::Cluster;
use crate::mechanisms::{self, Counters};
use crate::record::RunRecord;
use crate::verdict::RunVerdict;

/// Maximum characters of a violation that the text report shows, because a history may be long.
const SHOWN_CHARS: usize = 4000;

#[derive(Debug, Default, Clone, Copy, Serialize)]
struct Outcomes {
    done: u64,
    not_done: u64,
    unknown: u64,
}

#[derive(Debug, Serialize)]
struct FaultCount {
    name: String,
    times: u64,
    longest_pause_ms: u64,
}

/// The result. The field names are those of the JSON.
#[derive(Debug, Serialize)]
pub(crate) struct RunReport {
    commit: String,
    machine: Testbed,
    seed: u64,
    seconds: f64,
    members: usize,
    clients: usize,
    network: &'static str,
    not_available: Vec<(&'static str, String)>,
    faults: Vec<FaultCount>,
    /// The number of power losses, including those during a recovery.
    power_losses: u64,
    unsynced_bytes_lost: u64,
    unsynced_names_lost: u64,
    operations: BTreeMap<&'static str, Outcomes>,
    /// How often the nodes ran each tracked code path, such as a snapshot install, by name.
    mechanisms: Counters,
    /// The names of the tracked code paths that no node ran, although a run of this length must exercise
    /// them.
    never_ran: Vec<&'static str>,
    longest_pause_ms: u64,
    longest_pause_during: String,
    /// Milliseconds for which the test process itself was suspended. They do not count as write stalls of
    /// the cluster.
    stopped_ms: u64,
    #[serde(flatten)]
    verdict: RunVerdict,
}

impl RunReport {
    pub(crate) fn new(
        args: &TortureArgs,
        cluster: &Cluster,
        record: &RunRecord,
        verdict: RunVerdict,
    ) -> Self {
        let progress = record.progress.lock();
        let (pause, during) = progress.longest();
        let faults = progress
            .faults
            .iter()
            .map(|(name, (times, pause))| FaultCount {
                name: name.clone(),
                times: *times,
                longest_pause_ms: millis(*pause),
            });
        let mechanisms = mechanisms::count(cluster, &progress, &verdict.operations);
        Self {
            commit: commit(),
            machine: Machine::describe(Some(cluster.path())).under(cluster.conditions),
            seed: args.seed,
            seconds: args.duration.as_secs_f64(),
            members: cluster.count(),
            clients: args.clients,
            network: cluster.local.network.describe(),
            not_available: cluster.unavailable.clone(),
            faults: faults.collect(),
            power_losses: progress.power_losses,
            unsynced_bytes_lost: progress.lost.bytes,
            unsynced_names_lost: progress.lost.names,
            operations: count(&verdict.operations),
            never_ran: mechanisms::never_ran(args, &mechanisms),
            mechanisms,
            longest_pause_ms: millis(pause),
            longest_pause_during: during.to_owned(),
            stopped_ms: millis(progress.stopped),
            verdict,
        }
    }

    /// Returns whether some writes succeeded, no guarantee was violated, and every required code
    /// path ran.
    pub(crate) fn is_passed(&self) -> bool {
        let verdict = &self.verdict;
        verdict.writes_acknowledged > 0
            && verdict.violations.is_empty()
            && self.never_ran.is_empty()
            && verdict.linearizable
            && verdict.hashes_equal
            && verdict.writes_lost == 0
    }
}

impl Display for RunReport {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(
            out,
            "\nseed {}, with {}",
            self.seed, self.machine.conditions
        )?;
        writeln!(
            out,
            "\n{:<32} {:>6} {:>24}",
            "fault", "times", "longest pause of writes"
        )?;
        for fault in &self.faults {
            let pause = seconds(fault.longest_pause_ms);
            writeln!(out, "{:<32} {:>6} {:>22} s", fault.name, fault.times, pause)?;
        }
        for (what, why) in &self.not_available {
            writeln!(out, "not available: {what} ({why})")?;
        }
        if self.power_losses > 0 {
            writeln!(
                out,
                "power losses: {}, which took {} unsynced bytes and {} unsynced changes of names",
                self.power_losses, self.unsynced_bytes_lost, self.unsynced_names_lost
            )?;
        }
        let done = "done";
        let not_done = "not done";
        let unknown = "unknown";
        writeln!(
            out,
            "\n{:<32} {done:>10} {not_done:>10} {unknown:>10}",
            "operation"
        )?;
        for (name, o) in &self.operations {
            let done = o.done;
            let not_done = o.not_done;
            let unknown = o.unknown;
            writeln!(out, "{name:<32} {done:>10} {not_done:>10} {unknown:>10}")?;
        }
        writeln!(out, "\n{:<32} {:>10}", "mechanism", "times")?;
        for (name, times) in &self.mechanisms {
            writeln!(out, "{name:<32} {times:>10}")?;
        }
        for name in &self.never_ran {
            writeln!(out, "NEVER RAN: {name}")?;
        }
        let verdict = &self.verdict;
        let yes = |is: bool| if is { "yes" } else { "NO" };
        writeln!(out, "\nevents watched: {}", verdict.events_watched)?;
        writeln!(
            out,
            "longest time without progress: {} s (during or after: {})",
            seconds(self.longest_pause_ms),
            self.longest_pause_during
        )?;
        if self.stopped_ms > 0 {
            let stopped = seconds(self.stopped_ms);
            writeln!(
                out,
                "not counted: {stopped} s in which this program itself was stopped"
            )?;
        }
        writeln!(
            out,
            "histories linearizable: {} (search given up on {} keys)",
            yes(verdict.linearizable),
            verdict.keys_given_up
        )?;
        writeln!(
            out,
            "acknowledged writes lost: {} of {}",
            verdict.writes_lost, verdict.writes_acknowledged
        )?;
        writeln!(
            out,
            "hashes of all members equal at revision {}: {}",
            verdict.revision,
            yes(verdict.hashes_equal)
        )?;
        for violation in &verdict.violations {
            let shown: String = violation.chars().take(SHOWN_CHARS).collect();
            writeln!(out, "VIOLATION: {shown}")?;
        }
        writeln!(
            out,
            "{}",
            if self.is_passed() { "passed" } else { "FAILED" }
        )
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn seconds(millis: u64) -> String {
    format!("{:.2}", millis as f64 / 1000.0)
}

fn count(operations: &[Operation]) -> BTreeMap<&'static str, Outcomes> {
    let mut counts: BTreeMap<&'static str, Outcomes> = BTreeMap::new();
    for operation in operations {
        let count = counts.entry(operation.action.name()).or_default();
        match operation.outcome {
            Outcome::Unknown => count.unknown += 1,
            Outcome::NotDone(_) | Outcome::Refused(_) => count.not_done += 1,
            _ => count.done += 1,
        }
    }
    counts
}
