//! The command `leases`: the cost of leases, and their effect on the latency of other requests.
//!
//! - [`live`] measures many leases at the same time.
//! - [`heartbeat`] measures the load of a large Kubernetes cluster.
//! - [`lock_queue`] measures clients that wait for one lock.
//! - [`trial`] sends the requests, [`requests`] has most of them.

pub(crate) mod args;
mod heartbeat;
mod live;
mod lock_queue;
mod requests;
mod trial;

use futures_util::FutureExt;
use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::drivers::system::TargetKind;
use crate::output::table::Table;
use crate::plot::{Axis, Plot};
use crate::runs::runner::Runner;
use crate::usage::name_of;
use args::{LeaseKind, LeasesArgs};
use trial::{LeaseTrial, Line};

/// Measures each cluster in turn and prints the results. Returns whether every answer was right.
pub(crate) async fn run(args: &LeasesArgs) -> Result<bool> {
    let program = args.spawn.find(&TargetKind::Varve.into())?;
    let mut runner = Runner::new(Some(&args.spawn), &args.output, json!({}))?;
    runner.document["kind"] = json!(name_of(args.kind));
    let mut columns = Vec::new();
    for nodes in args.clusters() {
        let cluster = unless_interrupted(runner.start(&program, nodes)).await?;
        let mut trial = LeaseTrial::new(args, cluster)?;
        let measured = match args.kind {
            LeaseKind::Live => live::measure(&mut trial).boxed_local(),
            LeaseKind::NodeHeartbeat => heartbeat::measure(&mut trial).boxed_local(),
            LeaseKind::LockQueue => lock_queue::measure(&mut trial).boxed_local(),
        };
        unless_interrupted(measured).await?;
        runner.check_answers(program.name, trial.violations.get() == 0);
        runner.keep("clusters", json!({"nodes": nodes, "results": trial.json}))?;
        let plural = if nodes == 1 { "" } else { "s" };
        columns.push((format!("{nodes} node{plural}"), trial.lines));
    }
    publish(&runner, &columns)?;
    runner.finish()
}

/// Prints a table with one column for each cluster, and plots its rows. A column may be shorter
/// than the others, in which case its last cells are empty.
fn publish(runner: &Runner, columns: &[(String, Vec<Line>)]) -> Result<()> {
    let names: Vec<_> = columns.iter().map(|(name, _)| &name[..]).collect();
    let mut table = Table::new("", &names.join(","));
    let longest = columns.iter().map(|it| &it.1).max_by_key(|it| it.len());
    for (row, Line { label, .. }) in longest.into_iter().flatten().enumerate() {
        let mut plot = Plot::bars(label, &runner.caption(), Axis::linear(label));
        table.cell(label);
        for (name, lines) in columns {
            let line = lines.get(row);
            table.cell(line.map_or("", |it| &it.text));
            plot.add_bar(name, "", line.map_or(f64::NAN, |it| it.number));
        }
        runner.plot(label, &plot)?;
    }
    table.print();
    Ok(())
}
