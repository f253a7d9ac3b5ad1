//! The load generator.
//!
//! A phase of load runs on a few threads. Each has a single-threaded runtime and its share of the
//! connections, so operations need no locks. The threads start together, and their results are
//! merged at the end.
//!
//! - [`slots`] has the clients of a thread, [`workload`] chooses their operations, and [`pace`] the
//!   times of these. [`timeline`] keeps their latencies.
//! - [`value`] makes values that prove which write they belong to, and [`ledger`] keeps the newest
//!   known write of each key. Every answer is checked against both ([`range`] checks the keys of a
//!   long one), and [`verify`] reads every key back at the end.

pub(crate) mod counts;
pub(crate) mod ledger;
pub(crate) mod operation;
pub(crate) mod pace;
pub(crate) mod progress;
mod range;
pub(crate) mod slots;
pub(crate) mod timeline;
pub(crate) mod value;
pub(crate) mod verify;
pub(crate) mod workload;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{Barrier, oneshot};
use tokio::task::LocalSet;
use varve_harness::{Error, Result};

use crate::cli::{LoadShape, OpMix, TargetKind};
use crate::target::LoadLink;
use counts::Counts;
use ledger::Ledger;
use operation::OpKind;
use pace::{Pace, Schedule, Window};
use slots::{Plan, Slot, Worker};
use workload::Workload;

/// How long to try to connect before the run fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a lost connection or a refused operation.
pub(crate) const BACK_OFF: Duration = Duration::from_millis(20);
/// A phase that visits each key fails after this time without an answer.
const FILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Shared by the threads of a phase.
#[derive(Debug, Default)]
pub(crate) struct Control {
    /// Ends the phase early.
    stop: AtomicBool,
    /// The start of the load on all threads.
    start: OnceLock<Instant>,
    /// Successful operations, for the progress display.
    pub(crate) done: AtomicU64,
    /// Failed operations, for the progress display.
    pub(crate) failed: AtomicU64,
}

impl Control {
    /// Ends the phase early.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether the phase ends early.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// The work of a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Write every key once.
    Fill,
    /// Read every key once.
    ReadBack,
    /// Measure an operation.
    Measure(OpMix),
}

/// One phase of load.
#[derive(Debug, Clone)]
pub(crate) struct Phase {
    pub(crate) target: TargetKind,
    /// The connections go to these in turn.
    pub(crate) endpoints: Vec<String>,
    pub(crate) shape: LoadShape,
    pub(crate) work: Work,
    /// Whether [`Counts::trace`] gets every operation.
    pub(crate) is_traced: bool,
}

impl Phase {
    async fn connect(&self, endpoint: &str) -> std::result::Result<LoadLink, String> {
        LoadLink::connect(self.target, self.shape.protocol, endpoint).await
    }
}

/// The state that goes from one phase to the next.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) ledger: Ledger,
    /// The next sequence number.
    pub(crate) sequence: u64,
}

struct ThreadPlan {
    phase: Phase,
    worker: Worker,
    connections: Vec<ConnectionPlan>,
}

#[derive(Clone, Copy)]
struct ConnectionPlan {
    /// The number among all connections.
    number: usize,
    /// The index of its first endpoint.
    endpoint: usize,
    clients: usize,
}

struct ThreadResult {
    counts: Counts,
    ledger: Ledger,
    sequence: u64,
}

/// Runs one phase. Merges the threads' ledgers into `memory` and returns their counts.
pub(crate) async fn run_phase(
    phase: &Phase,
    memory: &mut Memory,
    control: &Arc<Control>,
) -> Result<Counts> {
    let shape = &phase.shape;
    let barrier = Arc::new(Barrier::new(shape.threads));
    let mut results = Vec::new();
    for plan in split(phase, memory) {
        let (send, receive) = oneshot::channel();
        let (control, barrier) = (Arc::clone(control), Arc::clone(&barrier));
        std::thread::Builder::new()
            .name("load".into())
            .spawn(move || {
                // Without a receiver the run was cancelled.
                let _ = send.send(run_thread(plan, &control, &barrier));
            })
            .map_err(Error::io("start thread", Path::new("load")))?;
        results.push(receive);
    }
    let mut merged: Option<Counts> = None;
    let mut failure = None;
    for receive in results {
        match receive.await.map_err(|_| thread_died())? {
            Err(error) => failure = Some(error),
            Ok(result) => {
                memory.ledger.merge(&result.ledger);
                memory.sequence = memory.sequence.max(result.sequence);
                match &mut merged {
                    Some(counts) => counts.merge(result.counts),
                    None => merged = Some(result.counts),
                }
            }
        }
    }
    match (failure, merged) {
        (Some(error), _) => Err(error),
        (None, Some(counts)) => Ok(counts),
        (None, None) => Err(thread_died()),
    }
}

fn thread_died() -> Error {
    Error::failed("load generator", "a thread panicked; its message is above")
}

/// Distributes connections, clients and keys among the threads.
fn split(phase: &Phase, memory: &Memory) -> Vec<ThreadPlan> {
    let shape = &phase.shape;
    let threads = shape.threads;
    (0..threads)
        .map(|thread| {
            let share = |total: usize, parts: usize, part: usize| {
                total / parts + usize::from(part < total % parts)
            };
            let connections = (thread..shape.conns)
                .step_by(threads)
                .map(|conn| ConnectionPlan {
                    number: conn,
                    endpoint: conn % phase.endpoints.len(),
                    clients: share(shape.clients, shape.conns, conn),
                })
                .collect();
            let all = u64::from(memory.ledger.end());
            let edge = |part: usize| (all * part as u64 / threads as u64) as u32;
            let keys = || (edge(thread)..edge(thread + 1)).rev().collect();
            let read = OpKind::Get {
                serializable: false,
            };
            let plan = match phase.work {
                Work::Fill => Plan::Each(OpKind::Put { is_new: true }, keys()),
                Work::ReadBack => Plan::Each(read, keys()),
                Work::Measure(mix) => {
                    Plan::Random(Workload::new(mix, shape, &memory.ledger, thread))
                }
            };
            ThreadPlan {
                phase: phase.clone(),
                worker: Worker::new(
                    plan,
                    shape.seed.wrapping_add(thread as u64),
                    shape.value_size,
                    memory.sequence + thread as u64,
                    threads as u64,
                    memory.ledger.for_worker(),
                ),
                connections,
            }
        })
        .collect()
}

fn run_thread(plan: ThreadPlan, control: &Arc<Control>, barrier: &Barrier) -> Result<ThreadResult> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Error::io("start runtime", Path::new("load")))?;
    LocalSet::new().block_on(&runtime, run_connections(plan, control, barrier))
}

async fn run_connections(
    plan: ThreadPlan,
    control: &Arc<Control>,
    barrier: &Barrier,
) -> Result<ThreadResult> {
    let phase = Rc::new(plan.phase);
    let opened = open_all(&phase, &plan.connections).await;
    if opened.is_err() {
        control.stop();
    }
    // A thread that failed must wait as well, or the others would never start.
    barrier.wait().await;
    let links = opened?;

    let start = *control.start.get_or_init(Instant::now);
    let mut worker = plan.worker;
    worker.counts.trace = phase.is_traced.then(Vec::new);
    let (mut window, mut deadline) = (None, None);
    if let Work::Measure(_) = phase.work {
        let measure_from = start + phase.shape.warmup;
        let stop_at = measure_from + phase.shape.duration;
        let counted = Window {
            measure_from,
            stop_at,
        };
        worker.open_window(counted);
        window = Some(counted);
        deadline = Some(stop_at + phase.shape.patience);
    }
    let worker = Rc::new(RefCell::new(worker));
    let mut tasks = tokio::task::JoinSet::new();
    for (link, connection) in links.into_iter().zip(plan.connections) {
        let (phase, worker) = (Rc::clone(&phase), Rc::clone(&worker));
        let pace = pace(&phase.shape, connection.number, start, window)?;
        tasks.spawn_local(async move {
            run_connection(&phase, link, connection, pace, &worker).await;
        });
    }
    supervise(&mut tasks, &worker, control, deadline, &phase).await?;
    drop(tasks);
    let mut worker = worker.borrow_mut();
    worker.finish();
    let counts = std::mem::replace(&mut worker.counts, Counts::new());
    Ok(ThreadResult {
        counts,
        sequence: worker.next_sequence(),
        ledger: std::mem::replace(&mut worker.ledger, Ledger::new(0)),
    })
}

/// Returns the pace of a connection. A phase that visits each key has no window, and so no rate.
fn pace(shape: &LoadShape, number: usize, start: Instant, window: Option<Window>) -> Result<Pace> {
    let Some(window) = window.filter(|_| shape.rate > 0.0) else {
        return Ok(Pace::Closed);
    };
    Schedule::new(shape.rate, number, shape.conns, start, window)
        .map(Pace::Open)
        .map_err(Error::io("make timer", Path::new("load")))
}

async fn open_all(phase: &Phase, connections: &[ConnectionPlan]) -> Result<Vec<LoadLink>> {
    let mut links = Vec::with_capacity(connections.len());
    let give_up_at = Instant::now() + CONNECT_TIMEOUT;
    for connection in connections {
        let endpoint = &phase.endpoints[connection.endpoint];
        loop {
            match phase.connect(endpoint).await {
                Ok(link) => {
                    links.push(link);
                    break;
                }
                Err(what) if Instant::now() >= give_up_at => {
                    return Err(Error::failed(endpoint, what));
                }
                Err(_) => tokio::time::sleep(BACK_OFF).await,
            }
        }
    }
    Ok(links)
}

/// Drives one connection to the end of the phase. After a loss it reconnects to the next endpoint.
async fn run_connection(
    phase: &Phase,
    link: LoadLink,
    connection: ConnectionPlan,
    mut pace: Pace,
    worker: &RefCell<Worker>,
) {
    let mut slots = vec![Slot::idle(); connection.clients];
    let mut endpoint = connection.endpoint;
    let mut link = Some(link);
    loop {
        let why = match link.take() {
            Some(mut live) => match live.drive(&mut slots, &mut pace, worker).await {
                Ok(()) => return,
                Err(why) => why,
            },
            None => match phase.connect(&phase.endpoints[endpoint]).await {
                Ok(live) => {
                    link = Some(live);
                    continue;
                }
                Err(why) => why,
            },
        };
        let now = Instant::now();
        worker.borrow_mut().lost(&mut slots, &why, now);
        if worker.borrow().is_over(now) {
            return;
        }
        endpoint = (endpoint + 1) % phase.endpoints.len();
        tokio::time::sleep(BACK_OFF).await;
    }
}

/// Waits for the connections to finish, or for the deadline. Passes the counts on to the progress
/// display meanwhile. Fails if a phase without one makes no progress.
async fn supervise(
    tasks: &mut tokio::task::JoinSet<()>,
    worker: &RefCell<Worker>,
    control: &Control,
    mut deadline: Option<Instant>,
    phase: &Phase,
) -> Result<()> {
    let mut shown = (0, 0);
    let mut moved_at = Instant::now();
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    loop {
        tokio::select! {
            ended = tasks.join_next() => match ended {
                None => break,
                Some(Ok(())) => continue,
                Some(Err(_)) => return Err(thread_died()),
            },
            _ = tick.tick() => {}
        }
        let now = Instant::now();
        if control.is_stopped() {
            worker.borrow_mut().stop();
            let soon = now + Duration::from_secs(1);
            deadline = Some(deadline.map_or(soon, |deadline| deadline.min(soon)));
        }
        let seen = {
            let worker = worker.borrow();
            (worker.counts.completed, worker.counts.errors)
        };
        if seen.0 != shown.0 {
            moved_at = now;
        }
        control.done.fetch_add(seen.0 - shown.0, Ordering::Relaxed);
        control
            .failed
            .fetch_add(seen.1 - shown.1, Ordering::Relaxed);
        shown = seen;
        if deadline.is_none() && now.duration_since(moved_at) > FILL_TIMEOUT {
            let worker = worker.borrow();
            let messages = worker.counts.messages.iter();
            let most_frequent = messages.max_by_key(|(_, count)| **count);
            let why = most_frequent.map_or("no answers", |(message, _)| message);
            let (done, keys) = (worker.counts.completed, phase.shape.keys);
            let what = format!("stopped after {done} of {keys} keys: {why}");
            return Err(Error::failed(phase.target.name(), what));
        }
        if deadline.is_some_and(|deadline| now >= deadline) {
            break;
        }
    }
    Ok(())
}
