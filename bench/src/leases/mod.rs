//! The command `leases`: what leases cost, and what they delay.
//!
//! - [`live`] measures many leases at the same time.
//! - [`heartbeat`] measures the load of a large Kubernetes cluster.
//! - [`lock_queue`] measures clients that wait for one lock.
//! - [`load`] sends the requests, [`requests`] has most of them.

pub(crate) mod args;
mod heartbeat;
mod live;
mod load;
mod lock_queue;
mod requests;

use serde_json::{Value, json};
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::{Machine, commit};
use varve_harness::process::varve_binary;
use varve_harness::{Error, Result};

use crate::cli::TargetKind;
use crate::cluster::Cluster;
use crate::report;
use crate::results::ResultFile;
use args::{LeaseKind, LeasesArgs};

/// The results of one cluster.
struct Findings {
    /// Pairs of a label and a value, in the order of the table.
    lines: Vec<(String, String)>,
    json: Value,
    /// Whether every answer was right, and no lease ended early.
    is_right: bool,
}

/// Measures each cluster in turn and prints the results. Returns whether every answer was right.
pub(crate) async fn run(args: LeasesArgs) -> Result<bool> {
    args.check().map_err(Error::Usage)?;
    let binary = varve_binary(args.spawn.varve.as_deref())?;
    let (mut all, mut machine) = (Vec::new(), None);
    let mut file = ResultFile::new(args.json.as_deref());
    for nodes in args.clusters() {
        let start = Cluster::start(TargetKind::Varve, &binary, nodes, &args.spawn);
        let mut cluster = unless_interrupted(start).await?;
        if machine.is_none() {
            let described = Machine::describe(Some(cluster.path()));
            println!("{described}; commit {}", commit());
            machine = Some(described);
        }
        let findings = match args.kind {
            LeaseKind::Live => unless_interrupted(live::measure(&args, &mut cluster)).await?,
            LeaseKind::NodeHeartbeat => {
                unless_interrupted(heartbeat::measure(&args, &mut cluster)).await?
            }
            LeaseKind::LockQueue => {
                unless_interrupted(lock_queue::measure(&args, &mut cluster)).await?
            }
        };
        all.push((nodes, findings));
        file.save(document(&args, machine.as_ref(), &all))?;
    }
    print(&all);
    file.finish(document(&args, machine.as_ref(), &all))?;
    Ok(all.iter().all(|(_, findings)| findings.is_right))
}

fn document(args: &LeasesArgs, machine: Option<&Machine>, all: &[(usize, Findings)]) -> Value {
    let results = all
        .iter()
        .map(|(nodes, findings)| json!({ "nodes": nodes, "results": findings.json }));
    json!({
        "machine": machine,
        "commit": commit(),
        "kind": args.kind.name(),
        "clusters": results.collect::<Vec<_>>(),
    })
}

/// Prints a table with one column for each cluster.
fn print(all: &[(usize, Findings)]) {
    let heads = all.iter().map(|(nodes, _)| match nodes {
        1 => "1 node".to_owned(),
        nodes => format!("{nodes} nodes"),
    });
    let mut rows = vec![
        std::iter::once(String::new())
            .chain(heads)
            .collect::<Vec<_>>(),
    ];
    for (column, (_, findings)) in all.iter().enumerate() {
        for (label, value) in &findings.lines {
            let row = rows.iter().position(|row| row[0] == *label);
            let row = row.unwrap_or_else(|| {
                rows.push(vec![String::new(); all.len() + 1]);
                rows.len() - 1
            });
            rows[row][0].clone_from(label);
            rows[row][column + 1].clone_from(value);
        }
    }
    report::print_table(&rows, 1);
}
