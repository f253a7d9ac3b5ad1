//! A running member. It has the tasks of a real node, but no threads: the simulation schedules each
//! task.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use varve_engine::mvcc::{DeletionLimits, LiveEvents, RangeCursor, View};
use varve_engine::pipeline::{Next, Task};
use varve_engine::wal::WalConfig;
use varve_types::ApiError;

use super::history::Version;
use super::inbox::Inbox;
use super::invariants::Invariants;
use super::mechanisms;
use super::plan::RunPlan;
use crate::config::Config;
use crate::consensus::io::TurnInput;
use crate::consensus::raft_node::Settings;
use crate::consensus::replica::Replica;
use crate::error::RaftError;
use crate::membership::Membership;
use crate::node::handle::NodeHandle;
use crate::node::metrics::Metrics;
use crate::node::parts::{Parts, Surroundings};
use crate::node::snapshot_receiver::SnapshotReceiver;
use crate::node::state_machine::StateMachine;
use crate::node::watchers::{WatchProbe, Watchers};
use crate::transport::{SnapshotOutcome, SnapshotStream, Transport};

/// A batch of events, and the store after it.
type Notification = (LiveEvents, Arc<View>);

/// Receives the applier's watch events, and tells the applier which revision a slow reader protects
/// from compaction.
struct Feed {
    notifications: Inbox<Notification>,
    held: Arc<AtomicI64>,
    /// Whether the core is told of watches. The events are checked either way.
    is_watched: bool,
}

impl Watchers for Feed {
    fn wanted(&self) -> bool {
        true
    }

    fn probe(&self) -> WatchProbe {
        let is_watched = self.is_watched;
        Box::new(move || is_watched)
    }

    fn notify(&mut self, events: LiveEvents, view: Arc<View>) {
        self.notifications.push((events, view));
    }

    fn oldest_needed(&mut self, _compacted: i64, _now: Instant, _is_waiting: bool) -> i64 {
        self.held.load(Ordering::Relaxed)
    }
}

/// A transmission from one member to another.
pub(super) enum Transmission {
    Messages(Vec<Bytes>),
    Snapshot(Box<dyn SnapshotStream>),
}

/// Collects a member's outgoing messages and snapshots, each with the receiver's id.
struct Outbox(Inbox<(u64, Transmission)>);

impl Transport for Outbox {
    fn send(&mut self, to: u64, messages: Vec<Bytes>) {
        self.0.push((to, Transmission::Messages(messages)));
    }

    fn members_changed(&mut self, _members: &Membership) {}

    fn send_snapshot(&mut self, to: u64, stream: Box<dyn SnapshotStream>) {
        self.0.push((to, Transmission::Snapshot(stream)));
    }
}

/// A slow read in progress. A member has at most one, and it is aborted when the process exits.
#[derive(Default)]
pub(super) struct OpenRead {
    pub(super) revision: i64,
    /// Number of snapshots that the member had installed when the read began.
    pub(super) installed: u64,
    pub(super) cursor: RangeCursor,
    pub(super) found: Vec<(Vec<u8>, Version)>,
}

/// The member's tasks that are already scheduled to run.
#[derive(Default)]
pub(super) struct Planned {
    pub(super) core: bool,
    pub(super) apply: bool,
    pub(super) fetch: bool,
}

/// The ticks for which a member has waited for its disk without progress.
#[derive(Default)]
pub(super) struct DiskWaits {
    pub(super) log: u64,
    pub(super) store: u64,
    /// The ticks for which the member has applied none of its pending entries while its store was full.
    pub(super) full_store: u64,
    /// The applied index at the last tick.
    applied: u64,
}

pub(super) struct SimNode {
    pub(super) id: u64,
    /// Number of times that the member has been started, including this start. Simulator events of an earlier
    /// start are ignored.
    pub(super) life: u64,
    parts: Parts,
    pub(super) handle: NodeHandle,
    pub(super) planned: Planned,
    /// Whether an input has woken the Raft event loop since it last ran.
    is_woken: Arc<AtomicBool>,
    /// The number of ticks that the idle Raft event loop may still sleep through.
    deferrable_ticks: u64,
    /// The number of ticks that the idle Raft event loop has slept through.
    deferred_ticks: u64,
    /// Whether a log write is in progress.
    pub(super) is_syncing: bool,
    notifications: Inbox<Notification>,
    sent: Inbox<(u64, Transmission)>,
    /// The next revision to deliver to watchers that have caught up. They have all earlier events.
    pub(super) watch_position: i64,
    pub(super) waits: DiskWaits,
    pub(super) reader: Option<OpenRead>,
    /// The revision that a simulated long-running read protects from compaction, or `i64::MAX` if no read is
    /// open.
    pub(super) held: Arc<AtomicI64>,
    pub(super) is_defragmenting: bool,
    pub(super) defragmented: Inbox<Result<(), ApiError>>,
    /// The last value of each coverage gauge in `mechanisms::GAUGED`. A rise shows that its code path has
    /// run.
    pub(super) gauges: Vec<u64>,
    /// The last value of the metric of this name.
    pub(super) applied_deltas: u64,
}

impl SimNode {
    pub(super) fn start(
        config: &Config,
        plan: &RunPlan,
        life: u64,
        incarnation: u64,
        clock: Arc<AtomicI64>,
        now: Instant,
    ) -> Result<Self, RaftError> {
        let heartbeat = plan.heartbeat_ticks;
        let settings = |member_id| Settings {
            member_id,
            tick_micros: plan.tick_us,
            heartbeat_ticks: heartbeat,
            election_ticks: 10 * heartbeat,
            request_timeout_ticks: 70 * heartbeat,
            read_retry_ticks: 5 * heartbeat,
            disk_limit_ticks: 20 * heartbeat,
            max_pending_bytes: plan.max_pending_bytes,
            max_queued_bytes: plan.max_pending_bytes,
            max_apply_bytes: plan.max_apply_bytes,
            catchup_entries: config.snapshot_catchup_entries,
            catchup_bytes: 1 << 20,
            strict_reconfig: config.strict_reconfig_check,
            max_learners: config.max_learners,
            leader_priority: config.leader_priority,
            corrupt_check_ticks: heartbeat,
            incarnation,
        };
        let notifications = Inbox::default();
        let sent = Inbox::default();
        let held = Arc::new(AtomicI64::new(i64::MAX));
        let is_woken = Arc::new(AtomicBool::new(true));
        let woken = Arc::clone(&is_woken);
        let surroundings = Surroundings {
            wal: WalConfig {
                segment_bytes: plan.segment_bytes,
                prepare_in_background: false,
                ..WalConfig::default()
            },
            transport: Box::new(Outbox(sent.clone())),
            watchers: Box::new(Feed {
                notifications: notifications.clone(),
                held: Arc::clone(&held),
                is_watched: incarnation.is_multiple_of(4),
            }),
            wake_core: Arc::new(move || woken.store(true, Ordering::Relaxed)),
            clock: Arc::new(move || clock.load(Ordering::Relaxed)),
            now,
        };
        let (mut parts, handle) = Parts::open(config, settings, surroundings)?;
        // The members' states must agree whether a member executes a large deletion at once or in
        // later steps.
        let machine = &mut parts.applier.machine.state_machine;
        machine.limit_deletions(DeletionLimits {
            piece_keys: 1 + (incarnation % 3) as u32,
            pieces_at_once: u32::from(handle.member_id().is_multiple_of(3)),
        });
        // Far fewer commands wait here than in a busy node.
        machine.busy_commands = usize::from(incarnation.is_multiple_of(5));
        let mut node = Self {
            id: handle.member_id(),
            life,
            parts,
            handle,
            planned: Planned::default(),
            is_woken,
            deferrable_ticks: 0,
            deferred_ticks: 0,
            is_syncing: false,
            notifications,
            sent,
            watch_position: 0,
            waits: DiskWaits::default(),
            reader: None,
            held,
            is_defragmenting: false,
            defragmented: Inbox::default(),
            gauges: Vec::new(),
            applied_deltas: 0,
        };
        node.gauges = mechanisms::gauges(&node);
        Ok(node)
    }

    pub(super) fn machine(&self) -> &StateMachine {
        &self.parts.applier.machine.state_machine
    }

    pub(super) fn metrics(&self) -> &Metrics {
        self.handle.metrics()
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.parts.core.replica
    }

    pub(super) fn replica_mut(&mut self) -> &mut Replica {
        &mut self.parts.core.replica
    }

    /// Puts an input into the core's queue.
    pub(super) fn input(&self, input: TurnInput) {
        self.handle.shared.input(input);
    }

    pub(super) fn has_inputs(&self) -> bool {
        !self.parts.core.inputs.is_empty()
    }

    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        !self.parts.core.is_busy(now)
    }

    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Relaxed)
    }

    /// Skips a tick if the idle Raft event loop would sleep through it. Returns whether the tick
    /// was skipped.
    pub(super) fn defer_tick(&mut self) -> bool {
        let sleeps = self.deferrable_ticks > 0;
        if sleeps {
            self.deferrable_ticks -= 1;
            self.deferred_ticks += 1;
        }
        sleeps
    }

    pub(super) fn early_releases(&self) -> u64 {
        self.parts.log.early_releases()
    }

    pub(super) fn has_jobs(&self) -> bool {
        self.parts.applier.has_jobs()
    }

    pub(super) fn has_fetches(&self) -> bool {
        !self.parts.log_reader.fetches.is_empty()
    }

    /// Runs the core on all queued inputs. Checks the invariants on its inputs and outputs.
    pub(super) fn turn(&mut self, invariants: &mut Invariants) -> Result<(), TurnFailure> {
        use TurnFailure::{Member, Violation};
        self.planned.core = false;
        self.is_woken.store(false, Ordering::Relaxed);
        for _ in 0..std::mem::take(&mut self.deferred_ticks) {
            self.parts.core.step(TurnInput::Tick).map_err(Member)?;
        }
        while let Ok(input) = self.parts.core.inputs.try_recv() {
            if let TurnInput::Persisted { group, .. } = &input {
                invariants.durable(self, group).map_err(Violation)?;
            }
            self.parts.core.step(input).map_err(Member)?;
        }
        self.parts.core.poll().map_err(Member)?;
        invariants
            .after_turn(self, &self.parts.core.output)
            .map_err(Violation)?;
        self.parts.core.carry_out().map_err(Member)?;
        self.deferrable_ticks = self.replica().deferrable_ticks();
        Ok(())
    }

    /// Returns the messages and snapshots that the core has sent since the last call.
    pub(super) fn take_sent(&self) -> Vec<(u64, Transmission)> {
        self.sent.take()
    }

    /// Begins a log write if there is something to write and none is in progress. Returns
    /// whether it did.
    pub(super) fn begin_sync(&mut self, now: Instant) -> bool {
        if self.is_syncing {
            return false;
        }
        self.parts.log.take_requests(now);
        self.is_syncing = self.parts.log.has_groups();
        self.is_syncing
    }

    /// Completes the log write. Returns whether the log waits for disk space.
    pub(super) fn end_sync(&mut self, now: Instant) -> bool {
        self.is_syncing = false;
        self.parts.log.commit_taken(now);
        let waits = self.parts.log.has_groups();
        if waits {
            // A request to delete old segments may free disk space.
            self.parts.log.take_requests(now);
        } else {
            self.waits.log = 0;
        }
        waits
    }

    pub(super) fn count_disk_ticks(&mut self, ticks: u64) {
        let status = self.replica().status();
        let is_full = self.handle.shared.is_store_full.load(Ordering::Relaxed);
        let waits = &mut self.waits;
        let before = std::mem::replace(&mut waits.applied, status.applied_index);
        let is_behind = before == status.applied_index && before < status.commit_index;
        let count = |sum: u64, is_waiting| if is_waiting { sum + ticks } else { 0 };
        waits.log = count(waits.log, self.is_syncing);
        waits.store = count(waits.store, is_behind);
        waits.full_store = count(waits.full_store, is_behind && is_full);
    }

    /// Appends a durability marker, which proves that the earlier log records were synced. Does
    /// nothing during a log write.
    pub(super) fn mark(&mut self) {
        if !self.is_syncing {
            self.parts.log.mark();
        }
    }

    /// Runs the applier once.
    pub(super) fn apply(&mut self, now: Instant) -> Result<Next, RaftError> {
        self.planned.apply = false;
        self.parts.applier.turn(now)
    }

    /// Runs the applier and the log writer once if they are idle: they also have work when
    /// nothing arrives.
    pub(super) fn idle_turn(&mut self, now: Instant) -> Result<(), RaftError> {
        if !self.has_jobs() {
            self.parts.applier.turn(now)?;
        }
        if !self.is_syncing {
            let Ok(_) = self.parts.log.turn(now);
        }
        Ok(())
    }

    pub(super) fn checkpoint(&mut self, now: Instant) -> Result<(), RaftError> {
        self.parts.maintenance.turn(now).map(drop)
    }

    pub(super) fn fetch(&mut self, now: Instant) -> Result<(), RaftError> {
        self.planned.fetch = false;
        self.parts.log_reader.turn(now).map(drop)
    }

    /// Fails the log reader's next request, as if its first entry could not be read from disk.
    pub(super) fn fail_fetch(&mut self) {
        if let Ok(fetch) = self.parts.log_reader.fetches.try_recv() {
            let low = fetch.low;
            let entries = Vec::new();
            self.handle
                .shared
                .input(TurnInput::Fetched { low, entries });
        }
    }

    /// Stops the core and makes a checkpoint, as a graceful shutdown does.
    pub(super) fn stop(&mut self) {
        self.parts.core.stop();
        // A member with a faulty disk stops without a checkpoint.
        let _ = self.handle.checkpoint();
    }

    /// Returns the number of snapshots that this member has installed.
    pub(super) fn installed(&self) -> u64 {
        self.metrics().snapshots_received.load(Ordering::Relaxed)
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.handle.applied_view()
    }

    pub(super) fn members(&self) -> Arc<Membership> {
        self.handle.members()
    }

    /// Returns the events since the last call.
    pub(super) fn take_notifications(&self) -> Vec<Notification> {
        self.notifications.take()
    }
}

/// Why an iteration of the Raft event loop failed.
#[derive(Debug)]
pub(super) enum TurnFailure {
    /// The member stops with this error.
    Member(RaftError),
    /// An invariant does not hold.
    Violation(String),
}

/// A snapshot transfer in progress.
pub(super) struct SimTransfer {
    pub(super) from: u64,
    pub(super) from_life: u64,
    pub(super) to: u64,
    pub(super) to_life: u64,
    /// The sending and the receiving side of this snapshot transfer. `None` once it has finished.
    ends: Option<(Box<dyn SnapshotStream>, SnapshotReceiver)>,
}

impl SimTransfer {
    /// Starts a snapshot transfer. Returns `None` if the receiver refuses it, which the stream
    /// reports to the sender.
    pub(super) fn new(
        from: &SimNode,
        to: &SimNode,
        mut stream: Box<dyn SnapshotStream>,
    ) -> Option<Self> {
        let announcement = stream.announcement();
        let receiver = match to.handle.snapshot_receiver(from.id, &announcement) {
            Ok(receiver) => receiver,
            Err(RaftError::SnapshotBusy) => return None,
            Err(_) => {
                stream.finished(SnapshotOutcome::Refused);
                return None;
            }
        };
        stream.go_on_from(&receiver.position()).ok()?;
        Some(Self {
            from: from.id,
            from_life: from.life,
            to: to.id,
            to_life: to.life,
            ends: Some((stream, receiver)),
        })
    }

    /// Transfers the next chunk. Returns whether there are more.
    pub(super) fn advance(&mut self) -> bool {
        let Some((mut stream, mut receiver)) = self.ends.take() else {
            return false;
        };
        let outcome = match stream.next_chunk() {
            Err(_) => return false,
            Ok(Some(chunk)) if receiver.chunk(&chunk).is_ok() => {
                self.ends = Some((stream, receiver));
                return true;
            }
            Ok(None) if receiver.finish().is_ok() => SnapshotOutcome::Delivered,
            Ok(_) => SnapshotOutcome::Refused,
        };
        stream.finished(outcome);
        false
    }
}
