//! Counts the syncs of the members' write-ahead logs. Too few syncs prove that a put was
//! acknowledged before it was durable. Enough syncs do not prove that every put was durable.

use serde_json::{Value, json};
use varve_harness::Result;
use varve_harness::http::Metrics;

use crate::output::table::grouped;
use crate::runs::node_settings::skips_syncs;
use crate::usage::name_of;
use crate::workload::description::OpMix;

/// The metric in which etcd and Varve count the syncs of their logs.
pub(super) const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

/// The write-ahead log activity of all members during a load phase of puts or transactions.
pub(crate) struct LogActivity {
    pub(crate) op: OpMix,
    pub(crate) clients: usize,
    /// The size in bytes of the smallest value that the load puts. The write-ahead log must grow by at least
    /// this much per put.
    pub(crate) least_value_size: usize,
    /// Acknowledged puts, including the warm-up.
    pub(crate) puts: u64,
    /// The increase of each member's write-ahead log metrics during the load, in the order of the endpoints.
    pub(crate) members: Vec<LogCounters>,
    /// Whether `members` is known to be the whole cluster. Otherwise others may have made the syncs.
    pub(crate) is_whole_cluster: bool,
}

/// Counters of one member's log, from its `/metrics`.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub(crate) struct LogCounters {
    /// The number of syncs of the write-ahead log, from a metric that etcd and Varve both export.
    pub(super) syncs: f64,
    /// The number of group commits to the write-ahead log. `None` for etcd, which does not count them.
    batches: Option<f64>,
    /// The bytes that group commits wrote to the write-ahead log, if the member reports them.
    bytes: Option<f64>,
    /// Whether the member runs with `--unsafe-no-fsync`.
    skips_syncs: bool,
}

impl LogCounters {
    /// Fails if the metrics have no count of syncs.
    pub(crate) fn of(metrics: &Metrics) -> Result<Self> {
        let counted = metrics.get(SYNCS)?;
        let skips_syncs = skips_syncs(metrics);
        Ok(Self {
            syncs: if skips_syncs { 0.0 } else { counted },
            batches: metrics.find("varve_wal_batch_records_count"),
            bytes: metrics.find("varve_wal_batch_bytes_sum"),
            skips_syncs,
        })
    }

    /// Returns the growth of the counters.
    pub(crate) fn since(self, before: Self) -> Self {
        let difference = |after: Option<f64>, before: Option<f64>| Some(after? - before?);
        Self {
            syncs: self.syncs - before.syncs,
            batches: difference(self.batches, before.batches),
            bytes: difference(self.bytes, before.bytes),
            ..self
        }
    }
}

impl LogActivity {
    /// Returns the highest value of a counter that at least a quorum of members has reached.
    fn quorum(&self, counter: impl Fn(&LogCounters) -> Option<f64>) -> Option<f64> {
        let mut values: Vec<f64> = self.members.iter().filter_map(counter).collect();
        values.sort_by(|a, b| b.total_cmp(a));
        values.get(self.members.len() / 2).copied()
    }

    fn puts_per_sync(&self) -> f64 {
        let syncs = self.quorum(|member| Some(member.syncs));
        self.puts as f64 / syncs.unwrap_or(0.0)
    }

    /// Returns whether a member skips its syncs on purpose.
    fn is_unsynced(&self) -> bool {
        self.members.iter().any(|member| member.skips_syncs)
    }

    /// Returns whether the known members have synced enough for the acknowledged writes.
    pub(crate) fn may_be_durable(&self) -> bool {
        !self.is_unsynced() && self.shortfalls().is_empty()
    }

    /// Returns proofs that a write was acknowledged before it was synced. There are none for a part
    /// of a cluster, or if the user has turned the syncs off.
    pub(crate) fn faults(&self) -> Vec<String> {
        if !self.is_whole_cluster || self.is_unsynced() {
            return Vec::new();
        }
        self.shortfalls()
    }

    /// Returns the signs that the known members alone have not made the writes durable:
    ///
    /// - More puts per sync than clients. A client sends its next put after the last answer, so no
    ///   sync covers two puts of one client. Each put needs syncs of a quorum, but not always of
    ///   the same members. One more sync of each member may be under way when the counters are
    ///   read. This check catches a single-member etcd before 3.5.5, which answers during the sync
    ///   (etcd issue 14370).
    /// - A group commit without a sync.
    /// - Fewer bytes in the log than in the values.
    fn shortfalls(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let quorum = self.members.len() / 2 + 1;
        let syncs: f64 = self.members.iter().map(|member| member.syncs + 1.0).sum();
        if self.puts as f64 * quorum as f64 > syncs * self.clients as f64 {
            faults.push("more puts per sync than clients".to_owned());
        }
        for (index, member) in self.members.iter().enumerate() {
            // One group may commit between the readings of the two counters.
            if let Some(batches) = member.batches
                && batches > member.syncs + 1.0
            {
                let name = index + 1;
                let syncs = member.syncs;
                faults.push(format!("{batches} group commits of n{name}, {syncs} syncs"));
            }
        }
        if let Some(bytes) = self.quorum(|member| member.bytes)
            && bytes < (self.puts * self.least_value_size as u64) as f64
        {
            faults.push(format!("only {bytes} bytes in the log"));
        }
        faults
    }

    /// Describes the syncs of the phase in a line.
    pub(crate) fn describe(&self) -> String {
        let each = |counter: &dyn Fn(&LogCounters) -> Option<f64>| {
            let values: Option<Vec<String>> = self
                .members
                .iter()
                .map(|member| counter(member).map(grouped))
                .collect();
            values.map(|values| values.join(" / "))
        };
        let mut line = format!(
            "{}, {} clients: {} acknowledged, {} WAL syncs",
            name_of(self.op),
            self.clients,
            grouped(self.puts as f64),
            each(&|member| Some(member.syncs)).unwrap_or_default(),
        );
        if let Some(batches) = each(&|member| member.batches) {
            line.push_str(&format!(" for {batches} group commits"));
        }
        if self.is_unsynced() {
            return line + ": NOT DURABLE, because of --unsafe-no-fsync";
        }
        line.push_str(&format!(" ({:.1} puts per sync): ", self.puts_per_sync()));
        let faults = self.shortfalls();
        if !self.is_whole_cluster && !faults.is_empty() {
            line.push_str("TOO FEW, unless members that --endpoints leaves out have synced them");
        } else if !self.is_whole_cluster {
            line.push_str("no verdict, because a running cluster may have more members");
        } else if faults.is_empty() {
            line.push_str("enough syncs were counted for one before each answer");
        } else {
            line.push_str(&format!("NOT SYNCED FIRST: {}", faults.join("; ")));
        }
        line
    }

    /// Returns the activity for the JSON.
    pub(crate) fn json(&self) -> Value {
        json!({
            "op": name_of(self.op),
            "clients": self.clients,
            "acknowledged": self.puts,
            "members": self.members,
            "acknowledged_per_sync": self.puts_per_sync(),
            "faults": self.faults(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activity(members: &[(f64, Option<f64>, Option<f64>)]) -> LogActivity {
        LogActivity {
            op: OpMix::Put,
            clients: 10,
            least_value_size: 256,
            puts: 100,
            members: members
                .iter()
                .map(|&(syncs, batches, bytes)| LogCounters {
                    syncs,
                    batches,
                    bytes,
                    skips_syncs: false,
                })
                .collect(),
            is_whole_cluster: true,
        }
    }

    #[test]
    fn too_few_syncs_for_the_acknowledged_puts_are_reported() {
        let syncs = |syncs: &[f64]| {
            let members: Vec<_> = syncs.iter().map(|syncs| (*syncs, None, None)).collect();
            activity(&members).faults().len()
        };
        assert_eq!(syncs(&[10.0]), 0);
        assert_eq!(syncs(&[9.0]), 0, "one sync is under way");
        assert_eq!(syncs(&[8.0]), 1);
        assert_eq!(syncs(&[10.0, 0.0, 11.0]), 0, "a quorum synced");
        assert_eq!(syncs(&[10.0, 4.0, 5.0]), 0, "changing quorums");
        assert_eq!(syncs(&[10.0, 2.0, 3.0]), 1, "too few for a quorum");
        assert_eq!(syncs(&[0.0]), 1, "never");
    }

    #[test]
    fn a_running_cluster_with_too_few_syncs_is_neither_accused_nor_taken_for_durable() {
        let running = |syncs| LogActivity {
            is_whole_cluster: false,
            ..activity(&[(syncs, None, None)])
        };
        assert!(running(10.0).may_be_durable());
        let unsynced = running(0.0);
        assert!(unsynced.faults().is_empty() && !unsynced.may_be_durable());
        assert!(unsynced.describe().contains("TOO FEW"));
    }

    #[test]
    fn an_unsynced_group_commit_or_too_few_wal_bytes_are_reported() {
        let faults = |batches, bytes| activity(&[(20.0, Some(batches), Some(bytes))]).faults();
        assert!(faults(20.0, 40_000.0).is_empty());
        assert_eq!(faults(22.0, 40_000.0).len(), 1);
        assert_eq!(faults(20.0, 25_000.0).len(), 1);
    }
}
