//! The load generator.
//!
//! A phase of load runs on a few threads. Each has a single-threaded runtime and its share of the
//! connections. The threads share only the ledger. They start together, and their results are
//! merged at the end.
//!
//! [`progress`] displays a phase's progress, and [`verify`] reads every key back after the last
//! phase. A [`team`] joins the generators of several hosts.

pub(crate) mod progress;
pub(crate) mod team;
pub(crate) mod verify;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tokio::runtime::Builder;
use tokio::sync::{Barrier, SetOnce, oneshot};
use tokio::task::{JoinSet, LocalSet};
use varve_harness::{Error, Result};

use crate::drivers::LoadLink;
use crate::drivers::script::SharedScript;
use crate::drivers::system::TargetKind;
use crate::host::noise::with_cpu_time;
use crate::tuning::{
    CONNECT_TIMEOUT, FILL_TIMEOUT, RETRY_BACKOFF, STOPPED_PHASE_TIMEOUT, WORKER_POLL_INTERVAL,
};
use crate::workload::choice::{KnownKeys, Workload, seed_of};
use crate::workload::counts::Counts;
use crate::workload::description::OpMix;
use crate::workload::ledger::Ledger;
use crate::workload::operation::OpKind;
use crate::workload::pace::{OpPace, Schedule, TimeWindow};
use crate::workload::shape::LoadShape;
use crate::workload::slots::{ClientSlot, OpPlan, Worker};
use progress::Total;
use team::Team;

/// The stop flag, start time and progress counters that the threads of a load phase share.
#[derive(Debug, Default)]
pub(crate) struct Control {
    /// Whether the load generator's threads were asked to end the current phase early.
    stop: AtomicBool,
    /// Whether the load waits for [`Control::release`].
    is_held: bool,
    /// Set once all threads have opened their connections.
    connected: SetOnce<()>,
    released: SetOnce<()>,
    /// The time at which the load began, shared by all threads.
    pub(crate) start: OnceLock<Instant>,
    /// Successful operations, for the progress display.
    done: AtomicU64,
    /// Failed operations, for the progress display.
    failed: AtomicU64,
}

impl Control {
    /// Stops the phase early.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
        self.release();
    }

    fn release(&self) {
        let _ = self.released.set(());
    }

    /// Returns once the load may begin. The caller has seen all threads connect.
    async fn await_release(&self) {
        let _ = self.connected.set(());
        if self.is_held {
            self.released.wait().await;
        }
    }

    /// Returns the numbers of successful and of failed operations so far.
    pub(crate) fn counts(&self) -> [u64; 2] {
        [&self.done, &self.failed].map(|count| count.load(Ordering::Relaxed))
    }
}

/// Stops the threads of a phase if its caller is cancelled.
struct StopOnDrop<'a>(&'a Control);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// The work of a phase.
#[derive(Clone)]
pub(crate) enum Work {
    /// Write every key once.
    Fill,
    /// Read every key once.
    ReadBack,
    /// Measure an operation.
    Measure(OpMix),
    /// Measure puts and gets, and record the timing of each operation in [`Counts::trace`].
    Trace,
    /// Send the given number of a script's requests. With `None`, measure the script's requests
    /// instead. The load must have one thread.
    Script(SharedScript, Option<u64>),
}

/// One phase of load.
#[derive(Clone)]
pub(crate) struct LoadPhase {
    pub(crate) target: TargetKind,
    /// The endpoints, over which the connections are spread round-robin.
    pub(crate) endpoints: Vec<String>,
    pub(crate) shape: LoadShape,
    pub(crate) work: Work,
    pub(crate) control: Arc<Control>,
}

/// The state that carries over from one phase to the next.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub(crate) ledger: Ledger,
    /// The next unused sequence number for written values. It carries over from one load phase to the next.
    pub(crate) sequence: u64,
    /// The number of load phases so far. It seeds the key choice, so that each phase uses a
    /// different key sequence.
    pub(crate) phases: u64,
}

impl LoadPhase {
    pub(crate) fn new(target: TargetKind, to: &[String], shape: &LoadShape, work: Work) -> Self {
        Self {
            target,
            endpoints: to.to_vec(),
            shape: shape.clone(),
            work,
            control: Arc::default(),
        }
    }

    /// Runs the phase, and shows its progress.
    pub(crate) async fn show(&self, label: &str, memory: &mut Memory) -> Result<Counts> {
        let total = self.total(&memory.ledger);
        let counts = || self.control.counts();
        tokio::select! {
            counts = self.run(memory) => counts,
            never = progress::show(label, total, &counts) => never,
        }
    }

    /// Runs the phase like [`Self::show`], at the same time as the other generators of `team`.
    /// Returns the merged counts of all of them.
    pub(crate) async fn show_with(
        mut self,
        team: &Team,
        label: &str,
        memory: &mut Memory,
    ) -> Result<Counts> {
        self.control = Arc::new(Control {
            is_held: true,
            ..Control::default()
        });
        let start_together = async {
            self.control.connected.wait().await;
            team.wait_for_all().await?;
            self.control.release();
            Ok(())
        };
        let (own, ()) = tokio::try_join!(self.show(label, memory), start_together)?;
        let mut all = team.exchange(&own).await?;
        let mut merged: Counts = all.remove(0);
        all.into_iter().for_each(|counts| merged.merge(counts));
        Ok(merged)
    }

    /// Runs the phase, and returns the merged counts of its threads.
    pub(crate) async fn run(&self, memory: &mut Memory) -> Result<Counts> {
        let _stop = StopOnDrop(&self.control);
        let barrier = Arc::new(Barrier::new(self.shape.threads()));
        let mut results = Vec::new();
        for thread in 0..self.shape.threads() {
            let (send, receive) = oneshot::channel();
            let worker = self.worker(thread, memory);
            let phase = self.clone();
            let barrier = Arc::clone(&barrier);
            // The send fails only if the run was cancelled.
            let run = move || drop(send.send(phase.run_thread(thread, worker, &barrier)));
            let spawned = std::thread::Builder::new().name("load".into()).spawn(run);
            spawned.map_err(Error::io("start thread", Path::new("load")))?;
            results.push(receive);
        }
        memory.phases += 1;
        let mut merged: Option<Counts> = None;
        for receive in results {
            let worker = receive.await.map_err(|_| thread_died())??;
            memory.ledger.catch_up(&worker.ledger);
            memory.sequence = memory.sequence.max(worker.sequence);
            match &mut merged {
                Some(counts) => counts.merge(worker.counts),
                None => merged = Some(worker.counts),
            }
        }
        merged.ok_or_else(thread_died)
    }

    fn total(&self, ledger: &Ledger) -> Total {
        match self.work {
            Work::Fill | Work::ReadBack => Total::Operations(ledger.end().into()),
            Work::Script(_, Some(count)) => Total::Operations(count),
            _ => self.operations().map_or(
                Total::Time(self.shape.warmup + self.shape.duration),
                Total::Operations,
            ),
        }
    }

    /// Returns the number of operations after which a measurement ends, if it has one.
    fn operations(&self) -> Option<u64> {
        let operations = self.shape.properties.common().operations;
        operations.filter(|_| matches!(self.work, Work::Measure(_)))
    }

    /// Creates the worker state of a load generator thread, with its share of the keys.
    fn worker(&self, thread: usize, memory: &Memory) -> Worker {
        let shape = &self.shape;
        let ledger = memory.ledger.clone();
        let own = thread as u64;
        let threads = shape.threads() as u64;
        let edge = |part| (u64::from(ledger.end()) * part / threads) as u32;
        let each = |kind| OpPlan::Each(kind, (edge(own)..edge(own + 1)).rev().collect());
        let workload = |mix| Workload::new(&shape.describe(mix), &ledger, thread, shape.threads());
        let random = |mix| OpPlan::Random(workload(mix).into());
        let plan = match self.work {
            Work::Fill => each(OpKind::Put { is_new: true }),
            Work::ReadBack => each(OpKind::Get {
                serializable: false,
            }),
            Work::Measure(mix) => random(mix),
            Work::Trace => random(OpMix::Mixed),
            Work::Script(_, count) => OpPlan::Scripted(count.unwrap_or(u64::MAX)),
        };
        let seed = seed_of(shape.seed, memory.phases, thread);
        let sequence = memory.sequence + own;
        let mut worker = Worker::new(plan, seed, shape.value_size, sequence, threads, ledger);
        worker.counts.trace = matches!(self.work, Work::Trace).then(Vec::new);
        worker.is_paced = shape.rate > 0.0;
        worker.operations_left = self.operations().map(|count| (count + own) / threads);
        worker
    }

    fn run_thread(self, thread: usize, worker: Worker, barrier: &Barrier) -> Result<Worker> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Error::io("start runtime", Path::new("load")))?;
        let worker = Rc::new(RefCell::new(worker));
        // Dropping the set cancels its tasks, which releases their references to the worker.
        let run =
            || LocalSet::new().block_on(&runtime, self.run_connections(thread, &worker, barrier));
        let started = Instant::now();
        let (result, cpu_time) = with_cpu_time(run);
        result?;
        let mut worker = Rc::into_inner(worker).ok_or_else(thread_died)?.into_inner();
        worker.counts.cpu_time = cpu_time;
        worker.counts.busy_share = cpu_time.div_duration_f64(started.elapsed());
        worker.finish();
        Ok(worker)
    }

    async fn run_connections(
        &self,
        thread: usize,
        worker: &Rc<RefCell<Worker>>,
        barrier: &Barrier,
    ) -> Result<()> {
        let opened = self.open_all(thread).await;
        let opened = opened.inspect_err(|_| self.control.stop());
        // A thread that failed must wait as well, or the others would never start.
        barrier.wait().await;
        self.control.await_release().await;
        let shape = &self.shape;
        let start = *self.control.start.get_or_init(Instant::now);
        let is_timed = matches!(
            self.work,
            Work::Measure(_) | Work::Trace | Work::Script(_, None)
        );
        let window = TimeWindow {
            measure_from: start + shape.warmup,
            stop_at: start + shape.warmup + shape.duration,
        };
        if is_timed {
            worker.borrow_mut().open_window(window);
        }
        let mut tasks = JoinSet::new();
        for (number, link) in opened? {
            let phase = self.clone();
            let worker = Rc::clone(worker);
            let mut pace = OpPace::Closed;
            if is_timed && shape.rate > 0.0 {
                let schedule = Schedule::new(shape.rate, number, shape.conns, start, window);
                pace = OpPace::Open(schedule.map_err(Error::io("make timer", Path::new("load")))?);
            }
            tasks.spawn_local(async move { phase.drive(number, link, pace, &worker).await });
        }
        let deadline = is_timed.then(|| window.stop_at + shape.patience);
        supervise(&mut tasks, worker, deadline, self).await
    }

    fn endpoint(&self, number: usize) -> &str {
        &self.endpoints[number % self.endpoints.len()]
    }

    async fn connect(&self, number: usize) -> std::result::Result<LoadLink, String> {
        let endpoint = self.endpoint(number);
        match &self.work {
            Work::Script(script, _) => LoadLink::scripted(Arc::clone(script), endpoint).await,
            _ => LoadLink::connect(self.target, self.shape.protocol, endpoint).await,
        }
    }

    /// Opens the connections of a thread. Returns each with its index among the connections of all
    /// threads.
    async fn open_all(&self, thread: usize) -> Result<Vec<(usize, LoadLink)>> {
        let mut links = Vec::new();
        let mut number = thread;
        let started = Instant::now();
        while number < self.shape.conns {
            match self.connect(number).await {
                Ok(link) => {
                    links.push((number, link));
                    number += self.shape.threads();
                }
                Err(_) if started.elapsed() < CONNECT_TIMEOUT => {
                    tokio::time::sleep(RETRY_BACKOFF).await
                }
                Err(what) => return Err(Error::failed(self.endpoint(number), what)),
            }
        }
        Ok(links)
    }

    /// Drives one connection until the phase ends, and reconnects to the next endpoint if the
    /// connection breaks. A scripted load fails instead, because it needs every answer.
    async fn drive(
        &self,
        mut number: usize,
        link: LoadLink,
        pace: OpPace,
        worker: &RefCell<Worker>,
    ) -> Result<()> {
        let clients = (self.shape.clients - number).div_ceil(self.shape.conns);
        let slots = vec![ClientSlot::idle(); clients];
        let Clients { slots, pace, .. } = &mut Clients {
            slots,
            pace,
            worker,
        };
        let mut link = Ok(link);
        loop {
            let member = number % self.endpoints.len();
            slots.iter_mut().for_each(|slot| slot.member = member);
            // Register the member, so that it gets a table row even if it never answers.
            worker.borrow_mut().counts.member(member);
            let driven = match link {
                Ok(mut link) => link.drive(slots, pace, worker).await,
                Err(why) => Err(why),
            };
            let Err(why) = driven else { return Ok(()) };
            if let Work::Script(..) = self.work {
                return Err(Error::failed(self.endpoint(number), why));
            }
            let now = Instant::now();
            worker.borrow_mut().lost(slots, &why, now);
            if worker.borrow().is_over(now) {
                return Ok(());
            }
            number += 1;
            tokio::time::sleep(RETRY_BACKOFF).await;
            link = self.connect(number).await;
        }
    }
}

/// The clients of a connection. Their pending operations are abandoned when the task finishes or is
/// cancelled.
struct Clients<'w> {
    slots: Vec<ClientSlot>,
    pace: OpPace,
    worker: &'w RefCell<Worker>,
}

impl Drop for Clients<'_> {
    fn drop(&mut self) {
        self.worker
            .borrow_mut()
            .give_up(&self.slots, &self.pace, Instant::now());
    }
}

fn thread_died() -> Error {
    Error::failed("load generator", "a thread panicked; its message is above")
}

/// Waits for the connections to finish, or for the deadline. Passes the counts on to the progress
/// display meanwhile. Fails if a phase without a deadline makes no progress.
async fn supervise(
    tasks: &mut JoinSet<Result<()>>,
    worker: &RefCell<Worker>,
    mut deadline: Option<Instant>,
    phase: &LoadPhase,
) -> Result<()> {
    let control = &phase.control;
    let is_counted = phase.operations().is_some();
    let mut shown_done = 0;
    let mut shown_failed = 0;
    let mut moved_at = Instant::now();
    let mut tick = tokio::time::interval(WORKER_POLL_INTERVAL);
    loop {
        tokio::select! {
            ended = tasks.join_next() => match ended {
                None => break,
                Some(Ok(driven)) => driven?,
                Some(Err(_)) => return Err(thread_died()),
            },
            _ = tick.tick() => {}
        }
        let now = Instant::now();
        if control.stop.load(Ordering::Relaxed) {
            worker.borrow_mut().stop();
            let soon = now + STOPPED_PHASE_TIMEOUT;
            deadline = Some(deadline.map_or(soon, |deadline| deadline.min(soon)));
        }
        let done = worker.borrow().counts.completed;
        let failed = worker.borrow().counts.errors;
        if done != shown_done {
            moved_at = now;
        }
        control.done.fetch_add(done - shown_done, Ordering::Relaxed);
        control
            .failed
            .fetch_add(failed - shown_failed, Ordering::Relaxed);
        shown_done = done;
        shown_failed = failed;
        if (deadline.is_none() || is_counted) && now.duration_since(moved_at) > FILL_TIMEOUT {
            let worker = worker.borrow();
            let messages = worker.counts.messages.iter();
            let most_frequent = messages.max_by_key(|(_, count)| **count);
            let why = most_frequent.map_or("no answers", |(message, _)| message);
            let done = worker.counts.completed;
            let what = format!("stopped after {done} operations: {why}");
            return Err(Error::failed(phase.target.name(), what));
        }
        if deadline.is_some_and(|deadline| now >= deadline) {
            break;
        }
    }
    Ok(())
}
