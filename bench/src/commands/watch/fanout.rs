//! Opens all watches of a cluster, puts at a steady rate, and waits for the events. All connections
//! share this thread, because the nodes need the other cores.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde::Serialize;
use varve_harness::{Error, Result};

use super::args::WatchLoadArgs;
use crate::drivers::{Admin, LoadLink, Notice};
use crate::generator::progress::{self, Total};
use crate::output::summary::{self, micros};
use crate::output::table::grouped;
use crate::runs::cluster::Cluster;
use crate::tuning::{DUPLICATE_EVENTS_TIMEOUT, MISSING_EVENTS_POLL_INTERVAL};
use crate::workload::deliveries::Deliveries;
use crate::workload::keys::KeySpace;
use crate::workload::ledger::Ledger;
use crate::workload::pace::{OpPace, Schedule, TimeWindow};
use crate::workload::shape::Protocol;
use crate::workload::slots::{ClientSlot, OpPlan, Worker};

/// Maximum puts that the writer has in flight.
const MAX_UNANSWERED: usize = 1_000;
/// Number of received watch events that share one arrival timestamp. Reading the clock costs as much as
/// receiving an event.
const EVENTS_PER_TIME: usize = 16;

type FanoutResult<T> = std::result::Result<T, String>;

/// The results at one rate. The field names are those of the JSON.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct WatchRun {
    pub(super) target: &'static str,
    pub(super) nodes: usize,
    pub(super) keys: usize,
    /// The time until all watches were open.
    pub(super) open_seconds: f64,
    /// The bytes of memory that a node uses per watcher, including the watcher's share of its connection.
    pub(super) bytes_per_watcher: f64,
    pub(super) rate: f64,
    pub(super) puts: u64,
    pub(super) events: u64,
    pub(crate) events_per_sec: f64,
    /// Median latency in microseconds from the due time of a put to the event at each watcher.
    pub(super) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(super) max_us: f64,
    /// Median latency in microseconds from the due time of a put to the last watcher's event.
    pub(super) last_p50_us: f64,
    pub(super) last_p99_us: f64,
    /// CPU time in microseconds per delivered watch event, summed over all nodes.
    pub(super) cpu_us_per_event: f64,
    pub(crate) violations: u64,
}

/// A cluster with all its watches.
pub(super) struct Fanout<'a> {
    args: &'a WatchLoadArgs,
    links: Vec<Admin>,
    /// The state of the load generator that sends the puts. It also tracks the events that each watcher has
    /// received.
    worker: RefCell<Worker>,
    cluster: Cluster,
    open_seconds: f64,
    /// The bytes by which opening the watches increased the anonymous memory of the largest node.
    memory: u64,
}

impl<'a> Fanout<'a> {
    pub(super) async fn open(args: &'a WatchLoadArgs, cluster: Cluster) -> Result<Self> {
        let target = cluster.program.target;
        let empty = cluster.memory_bytes();
        let endpoints = cluster.endpoints();
        let links = endpoints.iter().cycle().take(args.conns);
        let mut links = try_join_all(links.map(|at| Admin::connect(target, at))).await?;
        let started = Instant::now();
        let opened = links.iter_mut().enumerate();
        let opened = try_join_all(opened.map(|(number, link)| open(args, number, link))).await;
        opened.map_err(|what| Error::failed(target.name(), what))?;
        let deliveries = Deliveries::new(args.watchers, args.keys, args.value_size);
        let plan = OpPlan::Watched(deliveries.into());
        let size = args.value_size.into();
        Ok(Self {
            args,
            links,
            open_seconds: started.elapsed().as_secs_f64(),
            worker: Worker::new(plan, 0, size, 0, 1, Ledger::new(args.keys as u32)).into(),
            memory: cluster.memory_bytes().saturating_sub(empty),
            cluster,
        })
    }

    /// Puts at one rate, and waits for the events.
    pub(super) async fn measure(&mut self, rate: f64) -> Result<WatchRun> {
        let args = self.args;
        let worker = &self.worker;
        let cluster = &mut self.cluster;
        let target = cluster.program.name;
        let cpu_before = cluster.cpu_nanos();
        let label = format!("{target}, {} puts/s", grouped(rate));
        let start = Instant::now();
        let follow = try_join_all(self.links.iter_mut().map(|link| follow(link, worker)));
        let counts = || [worker.borrow_mut().deliveries().tally.events.completed, 0];
        let done = tokio::select! {
            ended = follow => ended.map(drop),
            delivered = deliver(args, rate, cluster, worker) => delivered,
            never = progress::show(&label, Total::Time(args.duration), &counts) => never,
        };
        cluster.check_alive()?;
        done.map_err(|what| Error::failed(target, what))?;
        let cpu = cluster.cpu_nanos().saturating_sub(cpu_before);
        let tally = worker.borrow_mut().deliveries().finish();
        summary::print_trouble(&label, &tally.events);
        let events = tally.events.completed;
        let latency = &tally.events.latency;
        let time = tally.newest.saturating_duration_since(start);
        Ok(WatchRun {
            target,
            nodes: args.nodes,
            keys: args.keys,
            open_seconds: self.open_seconds,
            bytes_per_watcher: self.memory as f64 / args.watchers as f64 * args.nodes as f64,
            rate,
            puts: tally.puts,
            events,
            events_per_sec: events as f64 / time.max(args.duration).as_secs_f64(),
            p50_us: micros(latency, 0.5),
            p99_us: micros(latency, 0.99),
            max_us: micros(latency, 1.0),
            last_p50_us: micros(&tally.last, 0.5),
            last_p99_us: micros(&tally.last, 0.99),
            cpu_us_per_event: cpu as f64 / 1e3 / events.max(1) as f64,
            violations: tally.events.violations,
        })
    }
}

/// Opens the watches of a connection.
async fn open(args: &WatchLoadArgs, number: usize, link: &mut Admin) -> FanoutResult<()> {
    let keys = KeySpace::usual(args.keys as u32);
    let with_key = |watcher| (watcher, keys.bytes((watcher % args.keys) as u32));
    let watchers: Vec<_> = args.watchers_of(number).map(with_key).collect();
    link.watch(&watchers).await?;
    let mut missing = watchers.len();
    while missing > 0 {
        let take = |notice: Notice<'_>| missing -= usize::from(matches!(notice, Notice::Opened));
        link.notices(take).await?;
    }
    Ok(())
}

/// Receives the events of a connection until it fails.
async fn follow(link: &mut Admin, worker: &RefCell<Worker>) -> FanoutResult<!> {
    loop {
        let mut now = Instant::now();
        let mut count = 0;
        let take = |notice: Notice<'_>| {
            if count % EVENTS_PER_TIME == 0 {
                now = Instant::now();
            }
            count += 1;
            if let Notice::Event(watcher, revision, value) = notice {
                let mut worker = worker.borrow_mut();
                worker.deliveries().event(watcher, revision, value, now);
            }
        };
        link.notices(take).await?;
        // Yield, so that a connection that always has events does not starve the others.
        tokio::task::yield_now().await;
    }
}

/// Puts at a steady rate until the time is over, and waits for the last answers and events. Fails if
/// a put does.
async fn deliver(
    args: &WatchLoadArgs,
    rate: f64,
    to: &Cluster,
    by: &RefCell<Worker>,
) -> FanoutResult<()> {
    let mut link = LoadLink::connect(to.program.target, Protocol::Own, &to.endpoints()[0]).await?;
    let mut slots = vec![ClientSlot::idle(); MAX_UNANSWERED];
    let start = Instant::now();
    let window = TimeWindow {
        measure_from: start,
        stop_at: start + args.duration,
    };
    by.borrow_mut().open_window(window);
    let schedule = Schedule::new(rate, 0, 1, start, window);
    let mut pace = OpPace::Open(schedule.map_err(|error| format!("timer: {error}"))?);
    let puts = link.drive(&mut slots, &mut pace, by);
    let puts = tokio::time::timeout(args.duration + args.patience, puts).await;
    let unanswered = by.borrow_mut().deliveries().unanswered;
    puts.map_err(|_| format!("{unanswered} puts have no answer"))??;
    if let Some((refusal, _)) = by.borrow_mut().counts.messages.pop_first() {
        return Err(refusal);
    }
    // Some puts were never sent, because all clients were busy. Record their waiting time so far as
    // their latency.
    for (due, count) in pace.backlog(window) {
        let events = count * args.watchers.div_ceil(args.keys) as u64;
        let nanos = due.elapsed().as_nanos() as u64;
        let mut worker = by.borrow_mut();
        let tally = &mut worker.deliveries().tally;
        tally.events.latency.saturating_record_n(nanos, events);
        tally.last.saturating_record_n(nanos, count);
    }
    await_events(args.patience, by).await;
    Ok(())
}

/// Waits until every watcher has every event and none is duplicated, or until no event has arrived
/// for `timeout`.
async fn await_events(timeout: Duration, worker: &RefCell<Worker>) {
    let start = Instant::now();
    let is_over = |it: &Deliveries| {
        let quiet = it.tally.newest.max(start).elapsed();
        let limit = if it.undelivered > 0 {
            timeout
        } else {
            DUPLICATE_EVENTS_TIMEOUT
        };
        quiet > limit
    };
    while !is_over(worker.borrow_mut().deliveries()) {
        tokio::time::sleep(MISSING_EVENTS_POLL_INTERVAL).await;
    }
}
