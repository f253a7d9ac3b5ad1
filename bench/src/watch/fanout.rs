//! Opens all watches of a cluster, puts at a steady rate, and waits for the events. All connections
//! share this thread, because the nodes need the other cores.

use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use varve_harness::{Error, Result};

use super::args::WatchArgs;
use super::deliveries::Deliveries;
use super::link::{Link, Message};
use super::{Run, next_rate};
use crate::cli::TargetKind;
use crate::cluster::Cluster;
use crate::generator::Control;
use crate::generator::pace::{Pace, Schedule, Window};
use crate::generator::progress::{self, Progress, Total};

use crate::generator::value::key_bytes;
use crate::report;

/// Puts without an answer that the writer may have.
const MOST_UNANSWERED: usize = 1_000;
/// The time between two looks at the missing events.
const PAUSE: Duration = Duration::from_millis(10);
/// How long doubled events may come after the last one.
const DOUBLES: Duration = Duration::from_millis(200);
/// The clock is read once for this many events, because it costs as much as taking one.
const EVENTS_PER_TIME: usize = 16;

type Outcome<T> = std::result::Result<T, String>;

/// Measures a cluster at each rate.
pub(super) async fn measure<L: Link>(
    args: &WatchArgs,
    target: TargetKind,
    cluster: &mut Cluster,
    mut keep: impl FnMut(&Run) -> Result<()>,
) -> Result<Vec<Run>> {
    let name = target.name();
    let failed = |what| Error::failed(name, what);
    let endpoints = cluster.endpoints();
    let empty = cluster.memory_bytes();
    let links = endpoints.iter().cycle().take(args.conns);
    let mut links: Vec<L> = try_join_all(links.map(|endpoint| L::connect(endpoint)))
        .await
        .map_err(failed)?;
    let mut writer = L::connect(&endpoints[0]).await.map_err(failed)?;
    let started = Instant::now();
    let opened = links.iter_mut().enumerate();
    let opened = try_join_all(opened.map(|(number, link)| open(args, number, link)));
    opened.await.map_err(failed)?;
    let open_seconds = started.elapsed().as_secs_f64();
    let memory = cluster.memory_bytes().saturating_sub(empty);
    let bytes_per_watcher = memory as f64 / args.watchers as f64 * args.nodes as f64;

    let deliveries = Deliveries::new(args.watchers, args.keys, args.value_size);
    let deliveries = RefCell::new(deliveries);
    let (mut runs, mut next) = (Vec::new(), Some(args.rate));
    while let Some(rate) = next {
        let cpu_before = cluster.cpu_nanos();
        let start = Instant::now();
        let label = format!("{name}, {} puts/s", report::grouped(rate));
        let follow = try_join_all(links.iter_mut().map(|link| follow(link, &deliveries)));
        let deliver = async {
            write(args, rate, start, &mut writer, &deliveries).await?;
            await_events(args.patience, &deliveries).await;
            Ok(())
        };
        let done = tokio::select! {
            ended = follow => ended.map(drop),
            delivered = deliver => delivered,
            never = show(&label, args.duration, &deliveries) => match never {},
        };
        cluster.check_alive()?;
        done.map_err(failed)?;
        let cpu = cluster.cpu_nanos().saturating_sub(cpu_before);
        let tally = deliveries.borrow_mut().finish();
        report::print_trouble(&label, &tally.events);
        let run = Run {
            open_seconds,
            bytes_per_watcher,
            ..Run::new(args, target, rate, start, cpu, &tally)
        };
        keep(&run)?;
        runs.push(run);
        next = next_rate(args, &runs);
    }
    Ok(runs)
}

/// Opens the watches of a connection.
async fn open<L: Link>(args: &WatchArgs, number: usize, link: &mut L) -> Outcome<()> {
    let watchers = args.watchers_of(number);
    let mut missing = watchers.len();
    for watcher in watchers {
        let key = key_bytes((watcher % args.keys) as u32);
        link.watch(watcher, &key)?;
    }
    while missing > 0 {
        let take = |message: Message<'_>| {
            missing -= usize::from(matches!(message, Message::Opened));
        };
        link.receive(take).await?;
    }
    Ok(())
}

/// Takes the events of a connection until it fails.
async fn follow<L: Link>(link: &mut L, deliveries: &RefCell<Deliveries>) -> Outcome<Infallible> {
    loop {
        let (mut now, mut count) = (Instant::now(), 0);
        let take = |message: Message<'_>| {
            if count % EVENTS_PER_TIME == 0 {
                now = Instant::now();
            }
            count += 1;
            if let Message::Event {
                watcher,
                revision,
                value,
            } = message
            {
                let mut deliveries = deliveries.borrow_mut();
                deliveries.event(watcher, revision, value, now);
            }
        };
        link.receive(take).await?;
        // A connection that always has events would not let the others run.
        tokio::task::yield_now().await;
    }
}

/// Puts at a steady rate until the time is over, and waits for the last answers.
async fn write<L: Link>(
    args: &WatchArgs,
    rate: f64,
    start: Instant,
    link: &mut L,
    deliveries: &RefCell<Deliveries>,
) -> Outcome<()> {
    let window = Window {
        measure_from: start,
        stop_at: start + args.duration,
    };
    let schedule = Schedule::new(rate, 0, 1, start, window);
    let mut pace = Pace::Open(schedule.map_err(|error| format!("timer: {error}"))?);
    loop {
        let now = Instant::now();
        let is_over = now >= window.stop_at;
        let mut unanswered = deliveries.borrow().unanswered;
        while !is_over
            && unanswered < MOST_UNANSWERED
            && let Some(due) = pace.due(now)
        {
            let mut deliveries = deliveries.borrow_mut();
            let (number, key, value) = deliveries.put(due);
            link.put(number, &key_bytes(key), value)?;
            pace.issued();
            unanswered += 1;
        }
        if is_over && unanswered == 0 {
            return Ok(());
        }
        let take = |message: Message<'_>| {
            if let Message::Written { put, revision } = message {
                deliveries.borrow_mut().answer(put, revision);
            }
        };
        let is_late = tokio::time::sleep_until((window.stop_at + args.patience).into());
        tokio::select! {
            received = link.receive(take), if unanswered > 0 => received?,
            waited = pace.wait(), if !is_over && unanswered < MOST_UNANSWERED => waited?,
            () = is_late => return Err(format!("{unanswered} puts have no answer")),
        }
    }
}

/// Waits until every watcher has every event and none is doubled, or until no event has arrived for
/// `patience`.
async fn await_events(patience: Duration, deliveries: &RefCell<Deliveries>) {
    let start = Instant::now();
    loop {
        let (undelivered, newest) = {
            let deliveries = deliveries.borrow();
            (deliveries.undelivered, deliveries.tally.newest)
        };
        let quiet = match undelivered {
            0 => DOUBLES,
            _ => patience,
        };
        if newest.max(start).elapsed() > quiet {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Shows the progress.
async fn show(label: &str, time: Duration, deliveries: &RefCell<Deliveries>) -> Infallible {
    let control = Control::default();
    let mut progress = Progress::new(label.to_owned(), Total::Time(time));
    loop {
        tokio::time::sleep(progress::interval()).await;
        let events = deliveries.borrow().tally.events.completed;
        control.done.store(events, Ordering::Relaxed);
        progress.show(&control);
    }
}
