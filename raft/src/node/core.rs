//! The core: the task that owns the replica. It feeds queued inputs to the replica, and passes
//! the outputs to the other tasks, to other members and to readers.
//!
//! The core never waits for a disk write or a client, so neither delays a heartbeat. It reads the
//! store only for the membership, when it starts to send a snapshot.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, TryRecvError};
use raft::eraftpb::Message;
use varve_engine::activity::Activity;
use varve_engine::pipeline::{Next, Task};
use varve_engine::wal::{LogQueue, Lsn};

use crate::config::Config;
use crate::consensus::io::{ApplyJob, TurnInput, TurnOutput};
use crate::consensus::replica::Replica;
use crate::error::RaftError;
use crate::log::Fetch;
use crate::node::clock::WallClock;
use crate::node::maintenance::MaintenanceJob;
use crate::node::old_version::VersionRaise;
use crate::node::polling::{Polling, WriteRate};
use crate::node::shared::Shared;
use crate::node::watchers::WatchProbe;
use crate::responder::ReadView;
use crate::snapshot::outgoing::{Offer, Outgoing};
use crate::transport::{SnapshotOutcome, Transport};
use crate::tuning::{MAX_INPUTS_PER_TURN, MAX_TICKS_PER_TURN, SNAPSHOT_RESUME_TIMEOUT};

/// The queues through which the replica's outputs reach the other tasks. Those tasks exit when the
/// queues are dropped.
pub(crate) struct Outlets {
    pub(crate) log: LogQueue,
    pub(crate) apply: Sender<ApplyJob>,
    pub(crate) fetch: Sender<Fetch>,
    pub(crate) maintenance: Sender<MaintenanceJob>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) is_watched: WatchProbe,
}

/// The Raft event loop, which owns and drives the replica.
pub(crate) struct Core {
    pub(crate) replica: Replica,
    /// Pending I/O, such as log writes, messages and entries to apply. [`Core::poll`] collects it, and
    /// [`Core::carry_out`] dispatches it.
    pub(crate) output: TurnOutput,
    pub(crate) inputs: Receiver<TurnInput>,
    outlets: Outlets,
    shared: Arc<Shared>,
    clock: WallClock,
    /// The length of one tick of Raft's logical clock.
    tick: Duration,
    next_tick: Option<Instant>,
    /// The number of ticks that the idle event loop may sleep through, and catches up on when it wakes: see
    /// [`Replica::deferrable_ticks`].
    deferred_ticks: u32,
    pub(crate) polling: Polling,
    write_rate: WriteRate,
    /// Outgoing snapshots that are kept so that an interrupted transfer can resume, by recipient id, each
    /// with its expiry tick.
    offers: HashMap<u64, (Arc<Offer>, u64)>,
    last_snapshot_id: u64,
    snapshot_chunk_bytes: usize,
    /// Whether the last iteration found that the disk is full and older log segments must be
    /// deleted.
    needs_log_room: bool,
    version_raise: VersionRaise,
}

impl Core {
    /// Creates the Raft event loop for `replica`. The ids of snapshots count up from `incarnation`,
    /// a random number, because an id must not repeat after a restart.
    pub(crate) fn new(
        config: &Config,
        incarnation: u64,
        replica: Replica,
        inputs: Receiver<TurnInput>,
        outlets: Outlets,
        shared: Arc<Shared>,
        clock: WallClock,
    ) -> Self {
        let tick = config.tick();
        shared.set_status(&replica.status(), tick);
        Self {
            replica,
            output: TurnOutput::default(),
            inputs,
            outlets,
            shared,
            clock,
            tick,
            next_tick: None,
            deferred_ticks: 0,
            needs_log_room: false,
            version_raise: VersionRaise::default(),
            polling: Polling::default(),
            write_rate: WriteRate::default(),
            offers: HashMap::new(),
            last_snapshot_id: incarnation,
            snapshot_chunk_bytes: config.snapshot_chunk_bytes,
        }
    }

    /// Returns whether inputs are so frequent that they should wait for the core's thread, and share
    /// its turns.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        let has_batches = self.write_rate.is_high() && !self.polling.is_lone(now);
        has_batches || self.replica.pending_reads() > 0
    }

    /// Measures the rate of the cluster's writes, once in each heartbeat interval.
    fn sample_writes(&mut self) {
        let ticks = self.replica.raft.settings.heartbeat_ticks;
        if !self.replica.raft.tick.is_multiple_of(ticks) {
            return;
        }
        let total = self.shared.metrics.commands_applied.load(Ordering::Relaxed);
        self.write_rate.sample(total, self.tick * ticks as u32);
    }

    /// Passes an input to the replica, after the core's own bookkeeping.
    pub(crate) fn step(&mut self, mut input: TurnInput) -> Result<(), RaftError> {
        match &mut input {
            TurnInput::Applied {
                membership: Some(members),
                ..
            } => self.outlets.transport.members_changed(members),
            TurnInput::Propose(client, proposal) => {
                if let Some(now) = self.replica.stopwatch.now {
                    self.polling
                        .note(*client, self.replica.pending_proposals(), now);
                    let pays = self.polling.pays(now);
                    self.shared
                        .should_applier_poll
                        .store(pays, Ordering::Relaxed);
                }
                let bytes = proposal.commands.len();
                self.shared
                    .proposal_bytes
                    .fetch_sub(bytes, Ordering::Relaxed);
            }
            TurnInput::Peer { bytes, .. } => {
                self.shared
                    .peer_bytes
                    .fetch_sub(bytes.len(), Ordering::Relaxed);
            }
            TurnInput::SnapshotSent { to, broken, .. } => {
                if let Some(offer) = broken.take() {
                    let ticks = SNAPSHOT_RESUME_TIMEOUT.as_nanos() / self.tick.as_nanos().max(1);
                    let until = self.replica.raft.tick + u64::try_from(ticks).unwrap_or(u64::MAX);
                    let replaced = self.offers.insert(*to, (offer, until));
                    self.release(replaced);
                }
            }
            TurnInput::Tick => {
                // Update the time, because a tick may append timestamped entries that expire
                // leases.
                self.replica.raft.time = (self.clock)();
                self.replica.set_lacks_space(self.shared.lacks_space());
                self.sample_writes();
                let now = self.replica.raft.tick;
                let expired = self.offers.extract_if(|_, (_, until)| *until <= now);
                let expired: Vec<_> = expired.map(|(_, offer)| offer).collect();
                self.release(expired);
            }
            TurnInput::Checkpointed(index) | TurnInput::DiskFull(index)
                if !self.is_checkpointed(*index) =>
            {
                return Ok(());
            }
            TurnInput::StoreFull => self.borrow_room(),
            TurnInput::VacuumAwaited => self.wake_maintenance(),
            TurnInput::Checkpointed(index) => return self.checkpointed(*index),
            _ => {}
        }
        self.replica.step(input)
    }

    /// Truncates the part of the log that a checkpoint covers, and asks the maintenance thread to
    /// write a summary of the rest.
    fn checkpointed(&mut self, index: u64) -> Result<(), RaftError> {
        self.replica.step(TurnInput::Checkpointed(index))?;
        if let Some(summary) = self.replica.summarize_log(index) {
            // If the maintenance thread has exited, the node stops too.
            let _ = self
                .outlets
                .maintenance
                .send(MaintenanceJob::Summarize(Box::new(summary)));
        }
        Ok(())
    }

    /// Saves a log summary for the final checkpoint. The core does not run after this call.
    pub(crate) fn stop(&self) -> Next {
        let applied = self.replica.raft.applied;
        *self.shared.last_summary.lock() = self.replica.summarize_log(applied);
        Next::End
    }

    /// Collects the replica's outputs and publishes its status. [`NodeHandle::read`] relies on
    /// the order: the status is published before [`Core::carry_out`] sends anything.
    ///
    /// [`NodeHandle::read`]: crate::NodeHandle::read
    pub(crate) fn poll(&mut self) -> Result<(), RaftError> {
        self.replica.raft.time = (self.clock)();
        self.replica.deferral.is_watched = (self.outlets.is_watched)();
        self.version_raise
            .advance(&mut self.replica, &self.shared)?;
        self.replica.poll(&mut self.output)?;
        self.shared.set_status(&self.replica.status(), self.tick);
        let deferred = self.replica.deferred_index();
        if let Some(index) = deferred {
            self.shared.deferred_index.store(index, Ordering::SeqCst);
        }
        self.shared
            .set_awaits_applier(self.replica.awaits_applier());
        // A watch that was opened during this turn may have missed that index.
        if deferred.is_some() && (self.outlets.is_watched)() {
            self.shared.input(TurnInput::LocalRead);
        }
        Ok(())
    }

    /// Dispatches the collected outputs. Fails if another thread of the node has exited.
    pub(crate) fn carry_out(&mut self) -> Result<(), RaftError> {
        let ended = |thread: &str| RaftError::Stopped(format!("the {thread} thread has ended"));
        for write in self.output.writes.drain(..) {
            self.outlets.log.submit(write.ticket, write.group)?;
        }
        for (to, messages) in self.output.messages.drain(..) {
            self.outlets.transport.send(to, messages);
        }
        if !self.output.reads.is_empty() {
            let view = self.shared.view();
            let term = self.shared.term();
            for responder in self.output.reads.drain(..) {
                let view = Arc::clone(&view);
                responder.respond(Ok(ReadView { view, term }));
            }
        }
        for job in self.output.apply.drain(..) {
            if let ApplyJob::Install(loaded) = &job {
                self.shared.files.set_named(loaded.store_number);
            }
            let sent = self.outlets.apply.send(job);
            sent.map_err(|_| ended("apply"))?;
        }
        for (to, message) in std::mem::take(&mut self.output.snapshots) {
            self.send_snapshot(to, message);
        }
        for fetch in self.output.fetches.drain(..) {
            let sent = self.outlets.fetch.send(fetch);
            sent.map_err(|_| ended("log reader"))?;
        }
        self.release_log();
        let has_lent = self.outlets.log.has_lent_its_room();
        self.shared
            .has_log_lent_its_room
            .store(has_lent, Ordering::Relaxed);
        for loaded in self.output.discard.drain(..) {
            let sent = self
                .outlets
                .maintenance
                .send(MaintenanceJob::Discard(Box::new(loaded)));
            sent.map_err(|_| ended("upkeep"))?;
        }
        Ok(())
    }

    /// Asks the log to free disk space for a store that is out of space, unless a checkpoint may
    /// still free pages in the store.
    fn borrow_room(&self) {
        let applied = self.shared.metrics.applied_index.load(Ordering::Relaxed);
        if applied <= self.shared.current.load().backend.durable().index {
            self.outlets.log.borrow_room();
        }
    }

    /// Tells the log writer which segments to delete, and wakes the maintenance thread when a full
    /// disk needs more deleted.
    fn release_log(&mut self) {
        if let Some(lsn) = self.output.release.take()
            && self.may_release(lsn)
        {
            self.outlets.log.release(lsn);
        }
        if let Some(release) = self.output.early_release.take()
            && self.may_release(release.lsn.unwrap_or(Lsn::MAX))
        {
            self.outlets.log.offer_early_release(release);
        }
        let needed_room = std::mem::replace(&mut self.needs_log_room, self.shared.needs_log_room());
        if self.needs_log_room && !needed_room {
            self.wake_maintenance();
        }
    }

    fn wake_maintenance(&self) {
        // If the maintenance thread has exited, the node stops too.
        let _ = self.outlets.maintenance.send(MaintenanceJob::RunNow);
    }

    /// Asks the store whether its last checkpoint has the entries up to `index`. Logs an error if not.
    fn is_checkpointed(&self, index: u64) -> bool {
        let is_durable = index <= self.shared.current.load().backend.durable().index;
        if !is_durable {
            self.report_needed_entry(index);
        }
        is_durable
    }

    /// Returns whether the log below `lsn` may be deleted: the store's last checkpoint must cover
    /// every entry there that Raft still holds. Logs an error otherwise.
    fn may_release(&self, lsn: Lsn) -> bool {
        let log = self.replica.raft.log();
        let durable = self.shared.current.load().backend.durable().index;
        let needed = log.first().max(durable + 1);
        let is_needed = log.lies_before(needed, lsn);
        if is_needed {
            self.report_needed_entry(needed);
        }
        !is_needed
    }

    fn report_needed_entry(&self, index: u64) {
        tracing::error!(
            "keeping the log: entry {index} was to be released, but the last checkpoint of {} lacks \
             it; no data is lost; please report this bug",
            self.shared
                .files
                .path(self.shared.current.load().number)
                .display()
        );
    }

    /// Starts to send a snapshot to a member.
    fn send_snapshot(&mut self, to: u64, message: Message) {
        let offer = match self.offer_for(to, message) {
            Ok(offer) => offer,
            Err(error) => {
                tracing::warn!("cannot send a snapshot to member {to:x}: {error}");
                return self.shared.input(TurnInput::SnapshotSent {
                    to,
                    delivered: false,
                    broken: None,
                });
            }
        };
        let index = offer.index();
        tracing::info!("sending a snapshot of index {index} to member {to:x}");
        let metrics = Arc::clone(&self.shared.metrics);
        metrics.snapshots_sent.fetch_add(1, Ordering::Relaxed);
        let shared = Arc::clone(&self.shared);
        let report = Box::new(move |offer, outcome| {
            if outcome != SnapshotOutcome::Delivered {
                metrics.snapshots_failed.fetch_add(1, Ordering::Relaxed);
            }
            shared.input(TurnInput::SnapshotSent {
                to,
                delivered: outcome == SnapshotOutcome::Delivered,
                broken: (outcome == SnapshotOutcome::Broken).then_some(offer),
            });
        });
        let stream = Outgoing::new(offer, self.snapshot_chunk_bytes, report);
        self.outlets.transport.send_snapshot(to, Box::new(stream));
    }

    /// Returns the snapshot to send to a member: the one whose transfer was interrupted, if the log
    /// still has the entries after it, or else a snapshot of the newest state.
    fn offer_for(&mut self, to: u64, message: Message) -> Result<Arc<Offer>, RaftError> {
        let first = self.replica.raft.log().first();
        match self.offers.remove(&to) {
            Some((offer, _)) if offer.index() + 1 >= first => return Ok(offer),
            outdated => self.release(outdated),
        }
        self.last_snapshot_id += 1;
        Offer::new(message, self.shared.view(), self.last_snapshot_id).map(Arc::new)
    }

    /// Drops outgoing snapshots on the maintenance thread, because dropping the last snapshot of a
    /// replaced store unmaps that store, which is slow.
    fn release(&self, offers: impl IntoIterator<Item = (Arc<Offer>, u64)>) {
        for (offer, _) in offers {
            // If the maintenance thread has exited, the node stops too.
            let _ = self
                .outlets
                .maintenance
                .send(MaintenanceJob::Release(offer));
        }
    }

    /// Processes the ticks that the core slept through. They come before the inputs that woke the
    /// core, or else a lease would age by time that passed before its keep-alive.
    fn step_deferred_ticks(&mut self, now: Instant) -> Result<(), RaftError> {
        for _ in 0..self.deferred_ticks {
            let Some(due) = self.next_tick.filter(|due| *due <= now) else {
                break;
            };
            self.step(TurnInput::Tick)?;
            self.next_tick = Some(due + self.tick);
        }
        Ok(())
    }

    /// Processes the ticks that are due, and returns the time of the next one.
    ///
    /// A thread that runs late catches up by a few ticks. After a longer pause of the process the
    /// remaining ticks are skipped, so that the replica sees the messages that arrived meanwhile
    /// before its election timeout passes.
    fn tick_until(&mut self, now: Instant) -> Result<Instant, RaftError> {
        let mut next = self.next_tick.unwrap_or(now + self.tick);
        for _ in 0..MAX_TICKS_PER_TURN {
            if now < next {
                return Ok(next);
            }
            self.step(TurnInput::Tick)?;
            next += self.tick;
        }
        if now >= next {
            Activity::NoCpu.note();
        }
        if now >= next && self.replica.raft.is_leader() {
            let late = &self.shared.metrics.late_heartbeats;
            late.fetch_add(1, Ordering::Relaxed);
        }
        Ok(next.max(now + self.tick))
    }
}

impl Task for Core {
    type Message = TurnInput;
    type Error = RaftError;

    fn queue(&self) -> &Receiver<TurnInput> {
        &self.inputs
    }

    fn turn(&mut self, now: Instant) -> Result<Next, RaftError> {
        self.replica.stopwatch.now = Some(now);
        self.step_deferred_ticks(now)?;
        for _ in 0..MAX_INPUTS_PER_TURN {
            match self.inputs.try_recv() {
                Ok(TurnInput::Stop) | Err(TryRecvError::Disconnected) => return Ok(self.stop()),
                Ok(input) => self.step(input)?,
                Err(TryRecvError::Empty) => break,
            }
        }
        let next_tick = self.tick_until(now)?;
        self.next_tick = Some(next_tick);
        self.poll()?;
        self.carry_out()?;
        if !self.inputs.is_empty() {
            self.deferred_ticks = 0;
            return Ok(Next::Now);
        }
        self.deferred_ticks = u32::try_from(self.replica.deferrable_ticks()).unwrap_or(0);
        Ok(Next::Within(
            next_tick + self.tick * self.deferred_ticks - now,
        ))
    }
}
