//! A running node: its threads, from start to shutdown.
//!
//! | thread | task | owns | waits for |
//! |---|---|---|---|
//! | core | [`core::Core`] | the replica | inputs, the next tick |
//! | log | [`LogWriter`](varve_engine::wal::LogWriter) | the write-ahead log | log writes, the disk |
//! | apply | [`applier::AppliedMember`] | the store's writer | committed entries, page faults |
//! | maintenance (`varve-upkeep`) | [`maintenance::Maintenance`] | the checkpoint schedule | time, the disk |
//! | log reader | [`log_reader::LogReader`] | nothing; reads old entries for followers that lag | the disk |
//! | scrub | [`Scrub`] | the progress of the scrub | time, the disk |
//!
//! The server runs the core on a thread that also carries the messages of other members (see
//! [`Node::start_with_core`]). Each thread has a queue. No thread does the work of another one, except
//! that the log thread may [run a turn](core_task) of that core. They publish state for each other and
//! for handles through [`shared::Shared`].

pub(crate) mod applier;
mod batch;
pub(crate) mod clock;
pub(crate) mod core;
pub(crate) mod core_task;
pub(crate) mod handle;
pub(crate) mod log_reader;
pub(crate) mod maintenance;
pub(crate) mod metrics;
mod notices;
mod observers;
pub(crate) mod offline;
pub(crate) mod old_version;
mod open_batch;
pub(crate) mod parts;
mod polling;
mod recent_history;
pub(crate) mod shared;
pub(crate) mod snapshot_receiver;
pub(crate) mod state_machine;
pub(crate) mod watchers;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{self, Receiver, Sender};
use varve_engine::backend::StoreHint;
use varve_engine::disk::Disk;
use varve_engine::layered::Scrubber;
use varve_engine::mvcc;
use varve_engine::pipeline::{self, Scrub, Task};
use varve_engine::wal::{Wal, WalConfig};

use crate::config::Config;
use crate::consensus::io::TurnInput;
use crate::consensus::raft_node::Settings;
use crate::data_dir;
use crate::error::RaftError;
use crate::node::clock::wall_clock;
use crate::node::core_task::CoreTask;
use crate::node::handle::NodeHandle;
use crate::node::parts::{Parts, Surroundings};
use crate::node::shared::{Shared, WakeCore};
use crate::node::watchers::Watchers;
use crate::transport::Transport;
use crate::tuning::{
    MAX_APPLY_BYTES, MAX_PIPELINE_BYTES, READ_INDEX_RETRY_INTERVAL, SHUTDOWN_POLL_INTERVAL,
};

/// A running node. Dropping it stops the threads without a transfer of leadership.
pub struct Node {
    handle: NodeHandle,
    threads: Option<Threads>,
    election_timeout: Duration,
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
}

struct Threads {
    /// The log writer's thread. It returns the log, or `None` after a panic.
    log: JoinHandle<Option<Wal>>,
    /// A channel that disconnects once the Raft event loop has exited.
    core: Receiver<()>,
    tasks: Vec<JoinHandle<()>>,
    /// A sender that stops the background scrub's thread when it is dropped.
    stop_scrub: Sender<()>,
}

impl Node {
    /// Opens the data directory, or creates one, recovers, and starts the threads. The caller
    /// holds the lock on the data directory.
    ///
    /// Fails if the files are damaged or do not fit `config`, and with errors of the disk.
    pub fn start(
        config: Config,
        transport: Box<dyn Transport>,
        watchers: Box<dyn Watchers>,
    ) -> Result<Self, RaftError> {
        // The core's own thread blocks on the input queue, so it needs no wake-up.
        let wake_core = Arc::new(|| {});
        let (core, node) = Self::start_with_core(config, transport, watchers, wake_core)?;
        spawn("varve-core", &node.handle.shared, move |_| core.run())?;
        Ok(node)
    }

    /// Like [`Node::start`], but the caller runs the core: it calls the core's `turn` repeatedly,
    /// including soon after each call of `wake_core`. The node stops only after its core is
    /// dropped. The log thread runs some turns too, and so calls `transport`.
    pub fn start_with_core(
        config: Config,
        transport: Box<dyn Transport>,
        watchers: Box<dyn Watchers>,
        wake_core: WakeCore,
    ) -> Result<(CoreTask, Self), RaftError> {
        let surroundings = Surroundings {
            wal: WalConfig {
                segment_bytes: config.wal_segment_bytes,
                ..WalConfig::default()
            },
            transport,
            watchers,
            wake_core,
            clock: Arc::new(wall_clock),
            now: Instant::now(),
        };
        let settings = |member_id| settings(&config, member_id);
        let (parts, handle) = Parts::open(&config, settings, surroundings)?;
        let (threads, core) = Threads::spawn(parts, &handle.shared, scrubber(&config))?;
        let node = Self {
            handle,
            threads: Some(threads),
            election_timeout: config.election_timeout,
            disk: config.disk,
            data_dir: config.data_dir,
        };
        Ok((core, node))
    }

    /// Returns the handle for connections.
    pub fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    /// Transfers leadership as [`Node::hand_over`] does, stops the threads, and makes a
    /// checkpoint, unless that would take long. Fails if the checkpoint does, or if an
    /// error had stopped the node before.
    pub fn shutdown(mut self) -> Result<(), RaftError> {
        self.hand_over();
        self.stop()
    }

    /// Transfers leadership to another voter, and waits until one leads, for an election
    /// timeout at most. Does nothing if this member is a follower or the only voter.
    pub fn hand_over(&self) {
        let shared = &self.handle.shared;
        let own_id = shared.identity.member_id;
        let is_only_voter = shared.membership.load().voters().count() < 2;
        let is_stopped = shared.is_stopped.load(Ordering::Relaxed);
        if is_only_voter || is_stopped || shared.leader() != own_id {
            return;
        }
        shared.input(TurnInput::HandOver);
        self.wait_while(|| [own_id, 0].contains(&shared.leader()));
    }

    /// Waits until all proposals and reads of this member's clients are answered, for an
    /// election timeout at most. The caller has stopped taking new ones.
    pub fn drain(&self) {
        let shared = &self.handle.shared;
        self.wait_while(|| {
            shared.proposal_bytes.load(Ordering::Relaxed) > 0
                || shared.metrics.proposals_pending.load(Ordering::Relaxed) > 0
                || shared.metrics.reads_pending.load(Ordering::Relaxed) > 0
        });
    }

    fn wait_while(&self, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + self.election_timeout;
        while condition() && Instant::now() < deadline {
            std::thread::sleep(SHUTDOWN_POLL_INTERVAL);
        }
    }

    fn stop(&mut self) -> Result<(), RaftError> {
        let Some(threads) = self.threads.take() else {
            return Ok(());
        };
        let shared = &self.handle.shared;
        shared.current.load().backend.hint(StoreHint::Closing);
        shared.input(TurnInput::Stop);
        drop(threads.stop_scrub);
        // The core drops the senders of the other threads' queues, which makes these threads exit.
        let _ = threads.core.recv();
        let panicked = |_| RaftError::Stopped("a thread panicked".to_owned());
        let tasks = threads.tasks.into_iter().map(JoinHandle::join);
        let tasks: Vec<_> = tasks.collect(); // joins all threads, even if one has panicked
        threads.log.join().map_err(panicked)?;
        tasks
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(panicked)?;
        if let Some(reason) = shared.failure() {
            return Err(RaftError::Stopped(reason));
        }
        if shared.is_removed() {
            data_dir::mark_removed(&*self.disk, &self.data_dir, shared.identity)?;
        }
        match maintenance::checkpoint(shared) {
            // A full disk is harmless here: the log has every write since the last checkpoint.
            Err(error) if error.is_no_space() => {
                tracing::warn!("stopping without a checkpoint: {error}");
                Ok(())
            }
            made => made.map(drop),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            tracing::error!("{error}");
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("handle", &self.handle)
            .finish_non_exhaustive()
    }
}

pub(crate) fn settings(config: &Config, member_id: u64) -> Settings {
    Settings {
        member_id,
        tick_micros: u64::try_from(config.tick().as_micros()).unwrap_or(u64::MAX),
        heartbeat_ticks: config.ticks(config.heartbeat_interval),
        election_ticks: config.ticks(config.election_timeout),
        request_timeout_ticks: config.ticks(config.request_timeout()),
        read_retry_ticks: config.ticks(READ_INDEX_RETRY_INTERVAL),
        disk_limit_ticks: config.ticks(config.disk_limit()),
        max_pending_bytes: config.max_pending_bytes.min(MAX_PIPELINE_BYTES),
        max_queued_bytes: config.max_pending_bytes,
        max_apply_bytes: MAX_APPLY_BYTES,
        catchup_entries: config.snapshot_catchup_entries,
        catchup_bytes: config.snapshot_catchup_bytes,
        incarnation: random(),
        strict_reconfig: config.strict_reconfig_check,
        max_learners: config.max_learners,
        leader_priority: config.leader_priority,
        corrupt_check_ticks: match config.corrupt_check_time {
            Duration::ZERO => 0,
            time => config.ticks(time),
        },
    }
}

fn scrubber(config: &Config) -> Option<Scrubber> {
    let scrubber = Scrubber::new(config.scrub_interval)?.with_checksums(mvcc::entry_checksum);
    Some(scrubber.with_bookmark(Arc::clone(&config.disk), &data_dir::wal_dir(config)))
}

/// Returns a random number from the keys that std draws for its hash maps. It is below half of
/// the range, so that counting up from it does not overflow.
fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish() >> 1
}

impl Threads {
    fn spawn(
        parts: Parts,
        shared: &Arc<Shared>,
        scrubber: Option<Scrubber>,
    ) -> Result<(Self, CoreTask), RaftError> {
        let Parts {
            core,
            mut log,
            applier,
            maintenance,
            log_reader,
        } = parts;
        if let Some(scrubber) = &scrubber {
            scrubber.warn_of_known_damage(&shared.current.load().backend);
            let _ = shared.scrub.set(scrubber.stats());
        }
        let (stop_scrub, scrub_queue) = channel::bounded(0);
        let (core_ended, core_end) = channel::bounded(0);
        let core = CoreTask::new(core, Arc::clone(shared), core_ended);
        let reader = log_reader.reader.clone();
        let log = spawn("varve-log", shared, move |shared| {
            guard("log", shared, move || {
                let Ok(()) = pipeline::run(&mut log);
                log.close()
            })
        })?;
        let mut tasks = vec![
            spawn("varve-apply", shared, move |shared| {
                run(applier, "store", shared);
            })?,
            spawn("varve-upkeep", shared, move |shared| {
                run(maintenance, "checkpoint", shared);
            })?,
            spawn("varve-log-reader", shared, move |shared| {
                run(log_reader, "log reader", shared);
            })?,
        ];
        if let Some(scrubber) = scrubber {
            tasks.push(spawn("varve-scrub", shared, move |shared| {
                let backend = || shared.current.load().backend.clone();
                let mut scrub = Scrub::new(scrubber, reader, backend, scrub_queue);
                guard("scrub", shared, || pipeline::run(&mut scrub));
            })?);
        }
        let threads = Self {
            log,
            core: core_end,
            tasks,
            stop_scrub,
        };
        Ok((threads, core))
    }
}

/// Runs a task to completion. If it fails or panics, the node stops.
fn run<T: Task<Error = RaftError>>(mut task: T, part: &str, shared: &Shared) {
    if let Some(Err(error)) = guard(part, shared, || pipeline::run(&mut task)) {
        shared.fail_on_error(part, &error);
    }
}

/// Returns the result of `work`. If it panics, the node stops.
fn guard<T>(part: &str, shared: &Shared, work: impl FnOnce() -> T) -> Option<T> {
    let result = std::panic::catch_unwind(AssertUnwindSafe(work));
    let on_panic = |panic: Box<dyn Any + Send>| shared.fail_on_panic(part, &*panic);
    result.map_err(on_panic).ok()
}

fn spawn<T: Send + 'static>(
    name: &str,
    shared: &Arc<Shared>,
    run: impl FnOnce(&Arc<Shared>) -> T + Send + 'static,
) -> Result<JoinHandle<T>, RaftError> {
    let shared = Arc::clone(shared);
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || run(&shared))
        .map_err(|error| RaftError::Stopped(format!("cannot start thread {name}: {error}")))
}
