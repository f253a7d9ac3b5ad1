//! Benchmarks and tests of storage engines without a node: the commands `engines`, `replay`, `big`
//! and `conformance`.
//!
//! [`crate::engines`] has the engines, and their keys and values. The commands `engines` and
//! `replay` run a `series` of trials, which `results` sums up. A trial runs the default steps
//! (`measure`), the workloads of the load generator (`mix`), or a trace (`replay`). These rules
//! keep the comparison fair:
//!
//! - A case gives every engine the same work, the same memory and the same number of batches in flight.
//! - Each step reads and checks all bytes that it counts.
//! - All trials in a table row use the same build and settings of the engine (`identity`).
//! - The disk's own `counters` say how much an engine writes, and whether it syncs.
//! - The `timeline` of a step says whether it has reached a steady state.

pub(crate) mod args;
pub(crate) mod big;
mod charts;
pub(crate) mod conformance;
mod counters;
mod measure;
mod mix;
pub(crate) mod replay;
mod results;
mod series;
mod table;
mod timeline;
mod workers;

use itertools::Itertools;
use serde_json::{Value, json};
use varve_harness::{Error, Result};

use self::args::EnginesArgs;
use self::measure::{GETS_PER_SAMPLE, SCAN, TrialPlan};
pub(crate) use self::results::SINGLE_REPEAT;
pub(crate) use self::series::SINGLE_RUN;
use self::series::{PROBE, SeriesPlan};
use crate::engines::stores;
use crate::output::table::grouped;
use crate::runs::child;
use crate::usage::name_of;

/// The maximum that the free-space check requires for the log and the history of a trial. Their
/// size depends on the engine and its speed, and a full disk only fails that trial.
const MOST_GROWTH_BYTES: u64 = 4 << 30;

/// Measures all trials and prints the results, or runs the one trial that this process was started
/// for.
pub(crate) async fn run(args: &EnginesArgs) -> Result<bool> {
    let has_mixes = !args.mixes().is_empty();
    if let Some((case, store)) = args.child.given() {
        if let Some(row) = case.strip_prefix(PROBE) {
            let (opened, engine) =
                stores::open_engine(row, store, &args.data.store, args.budget(0))?;
            opened.close()?;
            return child::leave(store, json!(engine));
        }
        let case = serde_json::from_str(case).map_err(|error| Error::failed("--part", error))?;
        if has_mixes {
            return child::leave(store, json!(mix::measure(args, &case, store)?));
        }
        let plan = TrialPlan::new(args, &case, store);
        args.child.limit_memory()?;
        return child::leave(store, json!(plan.measure()?));
    }
    args.check()?;
    let plan = SeriesPlan {
        cases: args.cases(),
        baseline: args.baseline(),
        repeats: args.repeats,
        settings: settings(args),
        parameters: parameters(args),
        most_bytes: most_bytes(args),
        memory_mib: args.memory_mib,
        dir: args.data.dir.as_deref(),
        resume: args.resume,
        step: &args.step,
        output: &args.output,
        child: &args.child,
    };
    plan.run().await
}

/// Returns an estimate of the disk space that one trial needs.
fn most_bytes(args: &EnginesArgs) -> u64 {
    let data = args.data_bytes(args.keys.iter().copied().max().unwrap_or(0));
    // Allow for twice the checkpoint threshold, because the log keeps growing during a checkpoint.
    let log = (args.data.store.checkpoint_log_mib).saturating_mul(2 << 20);
    // Allow for dead values, or for an LSM tree before its compaction.
    let files = 3 * data;
    // Allow for the history, because a revisioned store keeps each update.
    let updates = u64::from(args.rounds).saturating_mul(data);
    let growth = if args.mixes().is_empty() {
        updates.saturating_add(log.min(data.saturating_add(updates)))
    } else {
        log
    };
    files + growth.min(MOST_GROWTH_BYTES)
}

/// Returns the settings that all trials of a file of results share.
fn parameters(args: &EnginesArgs) -> Value {
    json!({
        "key_bytes": args.properties.common().key_bytes,
        "value_size": args.data.value_size,
        "compressible": args.data.compressible,
        "batch": args.data.batch,
        "op": args.mixes().into_iter().map(|it| name_of(it.mix)).collect::<Vec<_>>(),
        "properties": args.properties.values(),
        "distribution": args.distribution.map(name_of),
        "bulk": args.bulk,
        "rounds": args.rounds,
        "scans": args.scans,
        "scan_entries": SCAN,
        "step_us": args.step_time.map(|time| time.as_micros() as u64),
        "touch_mib": args.touch_mib,
        "rest_seconds": args.rest_seconds,
        "memory_mib": args.memory_mib,
        "cache_mib": args.budget(0).cache_mib,
        "checkpoint_log_mib": args.data.store.checkpoint_log_mib,
    })
}

/// Returns a description of the workload settings, to print with the results.
fn settings(args: &EnginesArgs) -> String {
    let size = args.data.value_size;
    let values = match size.corpus {
        Some(_) => size.describe(),
        None if args.data.compressible => format!("compressible values of {size} bytes"),
        None => format!("random values of {size} bytes"),
    };
    let batch = grouped(args.batch() as f64);
    let load = if args.mixes().is_empty() {
        let bulk = if args.bulk { ", after a bulk load" } else { "" };
        format!(
            "{batch} random keys per synced batch{bulk}. One get in {GETS_PER_SAMPLE} is timed."
        )
    } else {
        let mixes = args.mixes().iter().join(". ");
        format!("{batch} operations per synced batch, after a bulk load. {mixes}.")
    };
    let time = args
        .step_time
        .map(|time| format!(" Steps after the load end after {time:?}."));
    format!(
        "Keys of {} bytes, {values}, {load}{} An engine that takes cache_mib gets {} \
         unless its name sets it; Varve and SQLite checkpoint after {} MiB of log.",
        args.properties.common().key_bytes,
        time.unwrap_or_default(),
        args.budget(0).cache_mib,
        args.data.store.checkpoint_log_mib,
    )
}
