//! The command `watch`: how fast many watchers get the changes of a key.
//!
//! - [`fanout`] opens the watches, and puts at each rate.
//! - [`deliveries`] checks and times every event.
//! - [`link`] is a connection, [`varve`] and [`etcd`] speak the protocols.

pub(crate) mod args;
mod deliveries;
mod etcd;
mod fanout;
mod link;
mod varve;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;
use serde_json::json;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::{Machine, commit};
use varve_harness::{Error, Result};

use crate::cli::TargetKind;
use crate::cluster::Cluster;
use crate::peers;
use crate::report::{self, grouped};
use crate::results::ResultFile;
use crate::sweep::{self, KEEPS_UP, LATE_MICROS};
use args::WatchArgs;
use deliveries::Tally;

/// The goal for the p99 of a delivery to 10,000 watchers.
const GOAL: Duration = Duration::from_millis(50);

/// The results at one rate. The field names are those of the JSON.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Run {
    target: &'static str,
    nodes: usize,
    keys: usize,
    /// The time until all watches were open.
    open_seconds: f64,
    /// Memory of a node for each of its watchers, with its part of the connection.
    bytes_per_watcher: f64,
    rate: f64,
    puts: u64,
    events: u64,
    pub(crate) events_per_sec: f64,
    /// From the due time of a put to the event at each watcher.
    p50_us: f64,
    pub(crate) p99_us: f64,
    max_us: f64,
    /// From the due time of a put to the last watcher's event.
    last_p50_us: f64,
    last_p99_us: f64,
    /// CPU time of all nodes for each event.
    cpu_us_per_event: f64,
    pub(crate) violations: u64,
}

impl Run {
    fn new(
        args: &WatchArgs,
        target: TargetKind,
        rate: f64,
        start: Instant,
        cpu_nanos: u64,
        tally: &Tally,
    ) -> Self {
        let micros = |latency: &Histogram<u64>, quantile| {
            let nanos = latency.value_at_quantile(quantile);
            (nanos as f64 / 100.0).round() / 10.0
        };
        let (latency, last) = (&tally.events.latency, &tally.last);
        let events = tally.events.completed;
        let time = tally.newest.saturating_duration_since(start);
        Self {
            target: target.name(),
            nodes: args.nodes,
            keys: args.keys,
            rate,
            puts: tally.puts,
            events,
            events_per_sec: events as f64 / time.max(args.duration).as_secs_f64(),
            p50_us: micros(latency, 0.5),
            p99_us: micros(latency, 0.99),
            max_us: micros(latency, 1.0),
            last_p50_us: micros(last, 0.5),
            last_p99_us: micros(last, 0.99),
            cpu_us_per_event: cpu_nanos as f64 / 1e3 / events.max(1) as f64,
            violations: tally.events.violations,
            ..Self::default()
        }
    }
}

/// Returns the next rate of `--sweep`, unless events were wrong, or late or slow in all tries.
fn next_rate(args: &WatchArgs, runs: &[Run]) -> Option<f64> {
    let tried = runs.iter().map(|run| {
        let wanted = run.rate * args.watchers as f64 / args.keys as f64;
        let keeps_up = run.events_per_sec >= wanted * KEEPS_UP && run.p99_us <= LATE_MICROS;
        (run.rate, keeps_up)
    });
    sweep::next_rate(args.sweep, tried).filter(|_| runs.iter().all(|run| run.violations == 0))
}

/// Measures each system in turn and prints the results. Returns whether every watcher got every
/// event once and in order.
pub(crate) async fn run(args: WatchArgs) -> Result<bool> {
    args.check().map_err(Error::Usage)?;
    let binaries = args
        .target
        .iter()
        .map(|target| peers::binary(*target, args.spawn.given(*target)));
    let binaries = binaries.collect::<Result<Vec<PathBuf>>>()?;
    let folder = args.spawn.dir.clone().unwrap_or_else(std::env::temp_dir);
    let machine = Machine::describe(Some(&folder));
    println!("{machine}; commit {}", commit());
    println!(
        "{} watchers on {} connections, {} key(s), {}-byte values, {:.1} s of puts",
        grouped(args.watchers as f64),
        args.conns,
        grouped(args.keys as f64),
        args.value_size,
        args.duration.as_secs_f64(),
    );
    let parameters = json!({
        "watchers": args.watchers,
        "conns": args.conns,
        "keys": args.keys,
        "value_size": args.value_size,
        "seconds": args.duration.as_secs_f64(),
    });
    let (mut file, mut runs) = (ResultFile::new(args.json.as_deref()), Vec::new());
    for (target, binary) in args.target.iter().zip(&binaries) {
        let keep = |run: &Run| {
            runs.push(run.clone());
            file.save(report::document(&machine, parameters.clone(), &runs))
        };
        let measured = unless_interrupted(measure(&args, *target, binary, keep)).await;
        measured.inspect_err(|_| print(&runs))?;
    }
    print(&runs);
    file.finish(report::document(&machine, parameters, &runs))?;
    Ok(runs.iter().all(|run| run.violations == 0))
}

/// Starts a cluster, measures it at each rate, and stops it. Passes each run to `keep` at once.
pub(crate) async fn measure(
    args: &WatchArgs,
    target: TargetKind,
    binary: &Path,
    keep: impl FnMut(&Run) -> Result<()>,
) -> Result<Vec<Run>> {
    let mut cluster = Cluster::start(target, binary, args.nodes, &args.spawn).await?;
    match target {
        TargetKind::Varve => {
            fanout::measure::<varve::VarveLink>(args, target, &mut cluster, keep).await
        }
        _ => fanout::measure::<etcd::EtcdLink>(args, target, &mut cluster, keep).await,
    }
}

/// Prints a table with one run per line, and compares the latency with the goal.
fn print(runs: &[Run]) {
    let header = [
        "target",
        "nodes",
        "keys",
        "puts/s",
        "opened s",
        "bytes each",
        "events/s",
        "p50 ms",
        "p99 ms",
        "max ms",
        "last p50",
        "last p99",
        "CPU us/event",
        "wrong",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    let millis = |micros: f64| format!("{:.1}", micros / 1e3);
    rows.extend(runs.iter().map(|run| {
        [
            run.target.to_owned(),
            run.nodes.to_string(),
            grouped(run.keys as f64),
            grouped(run.rate),
            format!("{:.2}", run.open_seconds),
            grouped(run.bytes_per_watcher.round()),
            grouped(run.events_per_sec.round()),
            millis(run.p50_us),
            millis(run.p99_us),
            millis(run.max_us),
            millis(run.last_p50_us),
            millis(run.last_p99_us),
            format!("{:.2}", run.cpu_us_per_event),
            run.violations.to_string(),
        ]
    }));
    report::print_table(&rows, 4);
    for runs in runs.chunk_by(|one, next| one.target == next.target) {
        println!("{}", against_goal(runs));
    }
}

/// Names the highest rate at which a system reached the goal.
fn against_goal(runs: &[Run]) -> String {
    let target = runs.first().map_or("", |run| run.target);
    let micros = GOAL.as_micros();
    let is_good = |run: &&Run| run.violations == 0 && run.events > 0 && run.p99_us <= micros as f64;
    let rates = runs.chunk_by(|one, next| one.rate == next.rate);
    let good = rates.map_while(|tries| tries.iter().find(is_good)).last();
    let goal = format!("{target}: p99 within {} ms", micros / 1000);
    match good {
        Some(run) => {
            let (rate, events) = (grouped(run.rate), grouped(run.events_per_sec.round()));
            format!("{goal} up to {rate} puts/s ({events} events/s)")
        }
        None => format!("{goal} NOT reached"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn args(line: &str) -> WatchArgs {
        WatchArgs::parse_from(line.split(' '))
    }

    #[test]
    fn every_watcher_has_one_connection() {
        let args = args("watch --watchers 10 --conns 3");
        assert_eq!(args.check(), Ok(()));
        let watchers: Vec<_> = (0..3).flat_map(|conn| args.watchers_of(conn)).collect();
        assert_eq!(watchers, (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_sweep_ends_when_events_are_late_slow_or_wrong() {
        let args = args("watch --watchers 100 --keys 10 --conns 1 --sweep 2");
        let good = Run {
            rate: 10.0,
            events_per_sec: 99.0,
            p99_us: 1e3,
            ..Run::default()
        };
        assert_eq!(next_rate(&args, std::slice::from_ref(&good)), Some(20.0));
        let late = Run {
            p99_us: 2e6,
            ..good.clone()
        };
        let slow = Run {
            events_per_sec: 50.0,
            ..good.clone()
        };
        let wrong = Run {
            violations: 1,
            ..good.clone()
        };
        assert_eq!(next_rate(&args, &[wrong]), None);
        for run in [late, slow] {
            let tries = vec![run; 3];
            assert_eq!(next_rate(&args, &tries[1..]), Some(10.0));
            assert_eq!(next_rate(&args, &tries), None);
        }
        let once = WatchArgs {
            sweep: None,
            ..args
        };
        assert_eq!(next_rate(&once, &[good]), None);
    }
}
