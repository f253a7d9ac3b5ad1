//! The work behind the throughput of a run: syncs, bytes by their cause, and CPU time by thread.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::Serialize;

use crate::output::table::{Table, grouped};

/// A thread is printed only if it has this share of the nodes' CPU time.
const MIN_PRINTED_SHARE: f64 = 0.02;

/// The costs of a run, with its warm-up. The figures of the disk are means of the members, and are
/// `None` if the system does not report them. The field names are those of the JSON.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Costs {
    pub(crate) syncs_per_sec: Option<f64>,
    /// The mean size of a group commit, in writes of clients.
    pub(crate) writes_per_sync: Option<f64>,
    pub(crate) log_bytes_per_op: Option<f64>,
    /// The bytes of pages and values that checkpoints have written, with those of garbage collection.
    pub(crate) checkpoint_bytes_per_op: Option<f64>,
    /// The bytes of values that garbage collection has moved.
    pub(crate) gc_bytes_per_op: Option<f64>,
    /// All bytes that the process has sent to the disk: also new log segments, and pages that
    /// no checkpoint has written yet.
    pub(crate) disk_bytes_per_op: Option<f64>,
    /// The number of checkpoints. For etcd, these are the commits of its backend.
    pub(crate) checkpoints: Option<f64>,
    /// The CPU time of all nodes for one operation, by the name of the thread.
    pub(crate) thread_us_per_op: BTreeMap<String, f64>,
    pub(crate) generator_us_per_op: f64,
    /// The share of its time in which the generator's busiest thread ran.
    pub(crate) generator_busy_percent: f64,
}

impl Costs {
    fn describe_threads(&self) -> String {
        let all: f64 = self.thread_us_per_op.values().sum();
        let threads = self.thread_us_per_op.iter();
        let busy = threads.filter(|(_, micros)| **micros > all * MIN_PRINTED_SHARE);
        let busy = busy.sorted_by(|a, b| b.1.total_cmp(a.1));
        busy.map(|(name, micros)| format!("{name} {micros:.1}"))
            .join(", ")
    }
}

/// Prints the costs of runs, each with its label.
pub(crate) fn print<'c>(runs: impl Iterator<Item = (String, &'c Costs)>) {
    let figures = "syncs/s,writes/sync,log B/op,checkpoint B/op,GC B/op,disk B/op,\
        checkpoints,generator us/op";
    let mut table = Table::new("costs of", figures);
    let mut threads = Vec::new();
    for (label, costs) in runs {
        table.cell(&label);
        for figure in [
            costs.syncs_per_sec,
            costs.writes_per_sync,
            costs.log_bytes_per_op,
            costs.checkpoint_bytes_per_op,
            costs.gc_bytes_per_op,
            costs.disk_bytes_per_op,
            costs.checkpoints,
            Some(costs.generator_us_per_op),
        ] {
            table.cell(figure.map_or("-".into(), grouped));
        }
        let described = costs.describe_threads();
        if !described.is_empty() {
            threads.push(format!("{label}: CPU us/op by thread: {described}"));
        }
    }
    table.print();
    if !threads.is_empty() {
        println!("\n{}", threads.join("\n"));
    }
}
