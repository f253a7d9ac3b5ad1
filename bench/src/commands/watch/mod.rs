//! The command `watch`: how fast many watchers get the changes of a key.
//!
//! [`fanout`] opens the watches, and puts at each rate.

pub(crate) mod args;
mod fanout;

use std::time::Duration;

use serde_json::json;
use varve_harness::Result;
use varve_harness::interrupt::unless_interrupted;

use crate::drivers::system::Program;
use crate::output::table::{Table, grouped};
use crate::runs::runner::Runner;
use crate::workload::sweep::{self, KEEPS_UP, LATE_MICROS};
use args::WatchLoadArgs;
use fanout::{Fanout, WatchRun};

/// The target p99 latency from a put to its watch event, chosen for 10,000 watchers.
const GOAL: Duration = Duration::from_millis(50);

/// Returns the next put rate of `--sweep`. Returns `None` if a watcher's events failed their check,
/// or if every attempt at the last rate missed the latency or throughput goal.
fn next_rate(args: &WatchLoadArgs, runs: &[WatchRun]) -> Option<f64> {
    let tried = runs.iter().map(|run| {
        let wanted = run.rate * args.watchers as f64 / args.keys as f64;
        let keeps_up = run.events_per_sec >= wanted * KEEPS_UP && run.p99_us <= LATE_MICROS;
        (run.rate, keeps_up)
    });
    sweep::next_rate(args.sweep, tried).filter(|_| runs.iter().all(|run| run.violations == 0))
}

/// Measures each system in turn and prints the results. Returns whether every watcher got every
/// event once and in order.
pub(crate) async fn run(args: &WatchLoadArgs) -> Result<bool> {
    args.check()?;
    let programs = args.spawn.find_all(&args.systems)?;
    let parameters = json!({
        "watchers": args.watchers,
        "conns": args.conns,
        "keys": args.keys,
        "value_size": args.value_size,
        "seconds": args.duration.as_secs_f64(),
    });
    let mut runner = Runner::new(Some(&args.spawn), &args.output, parameters)?;
    println!(
        "{} watchers on {} connections, {} key(s), {}-byte values, {:.1} s of puts",
        grouped(args.watchers as f64),
        args.conns,
        grouped(args.keys as f64),
        args.value_size,
        args.duration.as_secs_f64(),
    );
    let mut runs = Vec::new();
    let measured = measure(&mut runner, args, &programs, &mut runs).await;
    runner.publish(&table(&runs))?;
    for runs in runs.chunk_by(|one, next| one.target == next.target) {
        println!("{}", against_goal(runs));
    }
    measured.and_then(|()| runner.finish())
}

/// Measures a fresh cluster of each program at each rate, and adds the results to `runs`.
pub(crate) async fn measure(
    runner: &mut Runner,
    args: &WatchLoadArgs,
    programs: &[Program],
    runs: &mut Vec<WatchRun>,
) -> Result<()> {
    let measured = async {
        for program in programs {
            let mut fanout = Fanout::open(args, runner.start(program, args.nodes).await?).await?;
            let first = runs.len();
            let mut next = Some(args.rate);
            while let Some(rate) = next {
                let run = fanout.measure(rate).await?;
                runner.check_answers(program.name, run.violations == 0);
                runner.keep("runs", json!(run))?;
                runs.push(run);
                next = next_rate(args, &runs[first..]);
            }
        }
        Ok(())
    };
    unless_interrupted(measured).await
}

fn table(runs: &[WatchRun]) -> Table {
    let figures =
        "opened s,bytes each,events/s,p50 ms,p99 ms,max ms,last p50,last p99,CPU us/event,wrong";
    let mut table = Table::new("target,nodes,keys,puts/s", figures);
    for it in runs {
        table.cell(it.target).cell(it.nodes);
        table.numbers(&[it.keys as f64, it.rate]);
        table.decimal(it.open_seconds, 2);
        table.numbers(&[it.bytes_per_watcher.round(), it.events_per_sec.round()]);
        let last = [it.last_p50_us, it.last_p99_us];
        for micros in [it.p50_us, it.p99_us, it.max_us].iter().chain(&last) {
            table.decimal(micros / 1e3, 1);
        }
        table.decimal(it.cpu_us_per_event, 2);
        table.decimal(it.violations as f64, 0);
    }
    table
}

/// Describes the highest put rate at which a system met the latency goal.
fn against_goal(runs: &[WatchRun]) -> String {
    let target = runs.first().map_or("", |run| run.target);
    let micros = GOAL.as_micros();
    let is_good =
        |run: &&WatchRun| run.violations == 0 && run.events > 0 && run.p99_us <= micros as f64;
    let rates = runs.chunk_by(|one, next| one.rate == next.rate);
    let good = rates.map_while(|tries| tries.iter().find(is_good)).last();
    let goal = format!("{target}: p99 within {} ms", micros / 1000);
    match good {
        Some(run) => {
            let rate = grouped(run.rate);
            let events = grouped(run.events_per_sec.round());
            format!("{goal} up to {rate} puts/s ({events} events/s)")
        }
        None => format!("{goal} NOT reached"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn args(line: &str) -> WatchLoadArgs {
        WatchLoadArgs::parse_from(line.split(' '))
    }

    #[test]
    fn every_watcher_is_assigned_to_exactly_one_connection() {
        let args = args("watch --watchers 10 --conns 3");
        args.check().unwrap();
        let watchers: Vec<_> = (0..3).flat_map(|conn| args.watchers_of(conn)).collect();
        assert_eq!(watchers, (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_rate_sweep_stops_at_high_latency_low_throughput_or_wrong_events() {
        let args = args("watch --watchers 100 --keys 10 --conns 1 --sweep 2");
        let good = WatchRun {
            rate: 10.0,
            events_per_sec: 99.0,
            p99_us: 1e3,
            ..WatchRun::default()
        };
        assert_eq!(next_rate(&args, std::slice::from_ref(&good)), Some(20.0));
        let late = WatchRun {
            p99_us: 2e6,
            ..good.clone()
        };
        let slow = WatchRun {
            events_per_sec: 50.0,
            ..good.clone()
        };
        let wrong = WatchRun {
            violations: 1,
            ..good.clone()
        };
        assert_eq!(next_rate(&args, &[wrong]), None);
        for run in [late, slow] {
            let tries = vec![run; 3];
            assert_eq!(next_rate(&args, &tries[1..]), Some(10.0));
            assert_eq!(next_rate(&args, &tries), None);
        }
        let once = WatchLoadArgs {
            sweep: None,
            ..args
        };
        assert_eq!(next_rate(&once, &[good]), None);
    }
}
