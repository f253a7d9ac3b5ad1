//! State that the threads of a node publish for each other and for handles.
//!
//! Each field is written by one thread, or is a counter or a first-error-wins cell.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use crossbeam::channel::Sender;
use crossbeam::utils::CachePadded;
use parking_lot::Mutex;
use varve_engine::backend::{Damage, ScrubStats};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{Reader, Store, View};
use varve_engine::wal::{Identity, WalStats};
use varve_types::ApiError;

use crate::auth::Auth;
use crate::config::Config;
use crate::consensus::io::TurnInput;
use crate::data_dir::Started;
use crate::data_dir::store_files::StoreFiles;
use crate::data_dir::summary_file::SummaryFile;
use crate::error::RaftError;
use crate::log::summary::LogSummary;
use crate::membership::Membership;
use crate::node::core_task::CoreSlot;
use crate::node::metrics::Metrics;
use crate::node::observers::Observers;
use crate::snapshot::incoming::Loading;
use crate::status::ReplicaStatus;
use crate::tuning::{CATCH_UP_POLL_INTERVAL, CATCH_UP_TIMEOUT};

/// The store in use.
pub(crate) struct Current {
    pub(crate) reader: Reader,
    pub(crate) backend: LayeredStore,
    pub(crate) number: u64,
}

impl Current {
    pub(crate) fn of(store: &Store, number: u64) -> Self {
        Self {
            reader: store.reader(),
            backend: store.backend().clone(),
            number,
        }
    }
}

/// A callback that wakes the Raft event loop. Called after each queued input, on any thread.
pub type WakeCore = Arc<dyn Fn() + Send + Sync>;

/// The shared state of one node.
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    /// The sender of the Raft event loop's input queue.
    inputs: Sender<TurnInput>,
    wake_core: WakeCore,
    pub(super) core: CachePadded<CoreSlot>,
    /// Whether the Raft event loop has work that waits for entries to be applied.
    awaits_applier: CachePadded<AtomicBool>,
    /// Whether the recent proposals came back to back from a few clients. If so, the apply thread clears
    /// the flag and [polls](super::polling) its queue before it sleeps, to save a wake-up.
    pub(crate) should_applier_poll: CachePadded<AtomicBool>,
    /// The last entry that the core has ever deferred, unless a reader has given up on it.
    pub(crate) deferred_index: AtomicU64,
    pub(crate) observers: Observers,
    /// The store in use. The applier replaces it when it installs a snapshot.
    pub(crate) current: ArcSwap<Current>,
    /// The applied membership. The applier replaces it after each change.
    pub(crate) membership: Arc<ArcSwap<Membership>>,
    /// Users and roles. Replaced by the applier before the changed state becomes visible.
    pub(crate) auth: Arc<ArcSwap<Auth>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) wal_stats: Arc<WalStats>,
    pub(crate) files: StoreFiles,
    pub(crate) summary_file: SummaryFile,
    /// The summary of the log that the Raft event loop leaves at shutdown. It shortens the next startup.
    pub(crate) last_summary: Mutex<Option<LogSummary>>,
    pub(crate) loading: Arc<Loading>,
    /// Bytes of proposals in the Raft event loop's input queue.
    pub(crate) proposal_bytes: CachePadded<AtomicUsize>,
    /// Bytes of other members' messages in the Raft event loop's input queue.
    pub(crate) peer_bytes: CachePadded<AtomicUsize>,
    pub(crate) max_pending_bytes: usize,
    /// Whether the Raft event loop has exited.
    pub(crate) is_stopped: AtomicBool,
    /// Whether a caller waits for a vacuum. A vacuum needs checkpoints to advance, so the maintenance
    /// thread then makes them sooner.
    pub(crate) is_vacuum_awaited: AtomicBool,
    /// Whether the applier is blocked because the store has no disk space.
    pub(crate) is_store_full: AtomicBool,
    /// Whether the disk is full and the store has only its reserved space left, for commands that free
    /// space.
    pub(crate) is_on_reserve: AtomicBool,
    /// Whether the log has freed nearly all the disk space that it can spare for a full store.
    pub(crate) has_log_lent_its_room: AtomicBool,
    /// The progress and findings of the background scrub. Unset if the scrub is turned off.
    pub(crate) scrub: OnceLock<Arc<ScrubStats>>,
    /// The first error that stopped the node.
    failure: OnceLock<String>,
    /// A description of the first corruption that was found in this member's files.
    damage: OnceLock<String>,
    status: SharedStatus,
    /// When this member last lost its leader, or else when it started.
    leader_lost_at: Mutex<Instant>,
}

/// Publishes a number that only the core changes. A store of the same value would take its cache line
/// from the threads that read it for each request.
fn set(cell: &AtomicU64, value: u64) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Relaxed);
    }
}

/// Like [`set`], and returns whether the flag has changed.
fn flag(cell: &AtomicBool, value: bool) -> bool {
    let changes = cell.load(Ordering::Relaxed) != value;
    if changes {
        cell.store(value, Ordering::SeqCst);
    }
    changes
}

/// The newest [`ReplicaStatus`], field by field.
#[derive(Default)]
struct SharedStatus {
    term: AtomicU64,
    leader: AtomicU64,
    last_index: CachePadded<AtomicU64>,
    is_learner: AtomicBool,
    decides_alone: AtomicBool,
    is_removed: AtomicBool,
    doubted_remover: AtomicU64,
    is_corrupt: AtomicBool,
    must_heal: AtomicBool,
    is_store_stuck: AtomicBool,
    is_store_overdue: AtomicBool,
    refuses_requests: AtomicBool,
    had_outage: AtomicBool,
    is_quorum_down: AtomicBool,
    do_others_serve: AtomicBool,
}

impl Shared {
    /// Returns the state of a member that starts with an opened data directory.
    pub(crate) fn new(
        config: &Config,
        started: &Started,
        loading: Loading,
        auth: Auth,
        inputs: Sender<TurnInput>,
        wake_core: WakeCore,
    ) -> Self {
        let number = started.replayed.marker.store;
        Self {
            identity: started.identity,
            inputs,
            wake_core,
            core: CachePadded::default(),
            awaits_applier: CachePadded::default(),
            should_applier_poll: CachePadded::default(),
            deferred_index: AtomicU64::new(0),
            observers: Observers::default(),
            current: ArcSwap::from_pointee(Current::of(&started.store, number)),
            membership: Arc::new(ArcSwap::new(Arc::clone(&started.membership))),
            auth: Arc::new(ArcSwap::from_pointee(auth)),
            metrics: Arc::default(),
            wal_stats: started.wal.stats(),
            files: started.files.clone(),
            summary_file: SummaryFile::new(config, started.identity),
            last_summary: Mutex::default(),
            loading: Arc::new(loading),
            proposal_bytes: CachePadded::default(),
            peer_bytes: CachePadded::default(),
            max_pending_bytes: config.max_pending_bytes,
            is_stopped: AtomicBool::new(false),
            is_vacuum_awaited: AtomicBool::new(false),
            is_store_full: AtomicBool::new(false),
            is_on_reserve: AtomicBool::new(false),
            has_log_lent_its_room: AtomicBool::new(false),
            scrub: OnceLock::new(),
            failure: OnceLock::new(),
            damage: OnceLock::new(),
            status: SharedStatus::default(),
            leader_lost_at: Mutex::new(Instant::now()),
        }
    }

    /// Queues an input for the core. If the core has exited, the input is dropped, and its
    /// responder answers [`ApiError::Stopped`].
    pub(crate) fn input(&self, input: TurnInput) {
        let _ = self.inputs.send(input);
        (self.wake_core)();
    }

    /// Like [`Shared::input`], but [runs a quiet core](super::core_task) on the calling thread. The
    /// caller must hold no lock that a responder takes.
    pub(crate) fn input_and_run(&self, input: TurnInput) {
        let _ = self.inputs.send(input);
        if !self.core.try_turn(self) {
            (self.wake_core)();
        }
    }

    pub(super) fn has_inputs(&self) -> bool {
        !self.inputs.is_empty()
    }

    /// Queues the applier's report of a batch. Wakes the Raft event loop only if a request waits
    /// for the report. Otherwise the loop takes it with its next input or tick.
    pub(crate) fn report_progress(&self, applied: TurnInput) {
        let _ = self.inputs.send(applied);
        fence(Ordering::SeqCst);
        if self.awaits_applier.load(Ordering::Relaxed) {
            (self.wake_core)();
        }
    }

    /// Publishes whether the core waits for the applier. The core must look at its queue
    /// afterwards: either it finds a report there, or the applier sees this flag.
    pub(crate) fn set_awaits_applier(&self, awaits: bool) {
        self.awaits_applier.store(awaits, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Returns the newest published state.
    pub(crate) fn view(&self) -> Arc<View> {
        self.current.load().reader.view()
    }

    /// Asks the core to release the entries that it has deferred. Returns the index of the last one,
    /// or `None` if all are applied.
    pub(crate) fn ask_for_deferred(&self) -> Option<u64> {
        let deferred = self.deferred_index.load(Ordering::SeqCst);
        if self.has_applied(deferred) {
            return None;
        }
        self.input(TurnInput::LocalRead);
        Some(deferred)
    }

    fn has_applied(&self, index: u64) -> bool {
        index <= self.metrics.applied_index.load(Ordering::Acquire)
    }

    /// Waits until the entries that the core has deferred are applied, for [`CATCH_UP_TIMEOUT`] at most.
    pub(crate) fn catch_up(&self) {
        let Some(deferred) = self.ask_for_deferred() else {
            return;
        };
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while !self.has_applied(deferred) && Instant::now() < deadline {
            std::thread::sleep(CATCH_UP_POLL_INTERVAL);
        }
        // Later readers must not wait for an applier that is stuck.
        let order = Ordering::SeqCst;
        let _ = (self.deferred_index).compare_exchange(deferred, 0, order, order);
    }

    /// Publishes that the core has exited, and that this member is no longer the leader.
    pub(crate) fn core_ended(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.status.decides_alone.store(false, Ordering::SeqCst);
        self.metrics.has_leader.store(false, Ordering::Relaxed);
        self.metrics.is_leader.store(false, Ordering::Relaxed);
    }

    /// Publishes the replica's status and metrics. `tick` is the replica's unit of time.
    pub(crate) fn set_status(&self, status: &ReplicaStatus, tick: Duration) {
        let own = &self.status;
        let observed = || {
            (
                self.leader(),
                self.must_heal(),
                self.is_removed(),
                self.refuses_requests(),
            )
        };
        let before = observed();
        set(&own.term, status.term);
        if status.leader == 0 && self.leader() != 0 {
            *self.leader_lost_at.lock() = Instant::now();
        }
        set(&own.leader, status.leader);
        set(&own.last_index, status.last_index);
        flag(&own.is_learner, status.is_learner);
        flag(&own.is_corrupt, status.is_corrupt);
        flag(&own.must_heal, status.must_heal);
        flag(&own.is_removed, status.is_removed);
        flag(&own.had_outage, status.had_outage);
        flag(&own.is_quorum_down, status.is_quorum_down);
        flag(&own.do_others_serve, status.do_others_serve);
        set(&own.doubted_remover, status.doubted_remover);
        // Must be visible before any message of this turn leaves; see `NodeHandle::read`.
        flag(&own.decides_alone, status.decides_alone);
        let metrics = &*self.metrics;
        set(&metrics.committed_index, status.commit_index);
        let applied_index = &metrics.applied_index;
        applied_index.fetch_max(status.applied_index, Ordering::Relaxed);
        set(&metrics.proposals_pending, status.pending_proposals as u64);
        set(&metrics.reads_pending, status.pending_reads as u64);
        set(&metrics.proposals_failed, status.failed_proposals);
        set(&metrics.reads_failed, status.failed_reads);
        set(&metrics.reads_slow, status.slow_reads);
        set(&metrics.read_rounds, status.read_rounds);
        set(&metrics.quick_reads, status.quick_reads);
        set(&metrics.early_commits, status.early_commits);
        set(&metrics.proposals_repeated, status.repeated_proposals);
        set(&metrics.quick_elections, status.quick_elections);
        set(&metrics.log_saved_bytes, status.log_saved_bytes);
        set(&metrics.hand_overs, status.hand_overs);
        set(&metrics.state_checks, status.state_checks);
        set(&metrics.state_mismatches, status.state_mismatches);
        if metrics.state_answers.load(Ordering::Relaxed) != status.state_answers {
            set(&metrics.state_answers, status.state_answers);
            metrics.comparison_job.complete();
        }
        let changes = status.leader_changes;
        if metrics.leader_changes.swap(changes, Ordering::Relaxed) != changes {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let now = now.map_or(0, |now| now.as_millis() as u64);
            set(&metrics.leader_since_ms, now);
        }
        set(&metrics.disk_stalls, status.disk_stalls);
        flag(&metrics.has_leader, status.leader != 0);
        flag(&metrics.is_leader, status.is_leader);
        let tick_ms = u64::try_from(tick.as_millis()).unwrap_or(u64::MAX);
        let waited_ms = status.log_waits_ticks.saturating_mul(tick_ms);
        set(&metrics.log_waits_ms, waited_ms);
        self.set_stalls(status, waited_ms);
        flag(&own.is_store_overdue, status.is_store_overdue);
        // Comes last, so that whoever sees the refusal also sees its reason.
        flag(&own.refuses_requests, status.refuses_requests);
        if observed() != before {
            self.observers.wake();
        }
    }

    /// Publishes whether the log and the store are stuck and the member is isolated, and logs each change.
    fn set_stalls(&self, status: &ReplicaStatus, waited_ms: u64) {
        if flag(&self.metrics.is_disk_stuck, status.is_disk_stuck) {
            if status.is_disk_stuck {
                tracing::error!(
                    "the disk is stuck: no log write has completed for {waited_ms} ms; until one \
                     does, this member leaves its clients and leadership to others that work (check the \
                     device of the data directory)"
                );
            } else {
                tracing::warn!("the disk completes log writes again");
            }
        }
        if flag(&self.status.is_store_stuck, status.is_store_stuck) {
            if status.is_store_stuck {
                tracing::error!(
                    "the store applies no entries; until it does, this member sends its clients \
                     away and leaves leadership to others that work (check the \
                     free space and the device of the data directory)"
                );
            } else {
                tracing::warn!("the store applies entries again");
            }
        }
        if flag(&self.metrics.is_isolated, status.is_isolated) {
            if status.is_isolated {
                tracing::error!(
                    "this member reaches no leader, and no quorum that elects one; until it does, it \
                     sends its clients away (check the other members, and the network to their peer URLs)"
                );
            } else {
                tracing::warn!("this member reaches its cluster again");
            }
        }
    }

    pub(crate) fn is_store_stuck(&self) -> bool {
        self.status.is_store_stuck.load(Ordering::Relaxed)
    }

    pub(crate) fn is_stuck(&self) -> bool {
        let has_others = || self.membership.load().voters().count() > 1;
        (self.is_disk_stuck() || self.is_store_stuck()) && has_others()
            || self.status.is_store_overdue.load(Ordering::Relaxed)
    }

    pub(crate) fn leaderless_for(&self) -> Duration {
        if self.is_stopped.load(Ordering::Relaxed) {
            Duration::MAX
        } else if self.leader() == 0 {
            self.leader_lost_at.lock().elapsed()
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn refuses_requests(&self) -> bool {
        self.status.refuses_requests.load(Ordering::Acquire)
    }

    pub(crate) fn had_outage(&self) -> bool {
        self.status.had_outage.load(Ordering::Relaxed)
    }

    pub(crate) fn is_quorum_down(&self) -> bool {
        self.status.is_quorum_down.load(Ordering::Relaxed)
    }

    pub(crate) fn do_others_serve(&self) -> bool {
        self.status.do_others_serve.load(Ordering::Relaxed)
    }

    pub(crate) fn is_disk_stuck(&self) -> bool {
        self.metrics.is_disk_stuck.load(Ordering::Relaxed)
    }

    /// Returns the error for writes while the log or the store is out of disk space, or the log
    /// cannot open its next file.
    pub(crate) fn shortage(&self) -> Option<ApiError> {
        if self.is_store_full.load(Ordering::Relaxed) {
            return Some(ApiError::NoSpace);
        }
        let log = &self.wal_stats;
        if log.low_space.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(match log.too_many_files.load(Ordering::Relaxed) {
            0 => ApiError::NoSpace,
            _ => ApiError::TooManyFiles,
        })
    }

    /// Returns whether the disk has no room for the log's next segment.
    pub(crate) fn has_last_segment(&self) -> bool {
        let log = &self.wal_stats;
        log.prepare_failed.load(Ordering::Relaxed) != 0
            && log.too_many_files.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a full disk has left the store only its reserved space, or the log only its
    /// last segment.
    pub(crate) fn lives_on_reserve(&self) -> bool {
        self.has_last_segment() || self.is_on_reserve.load(Ordering::Relaxed)
    }

    /// Returns whether a full disk makes this member refuse some writes.
    pub(crate) fn lacks_space(&self) -> bool {
        self.shortage() == Some(ApiError::NoSpace) || self.lives_on_reserve()
    }

    /// Returns whether the log or the store needs the space of older log segments, and such
    /// segments exist.
    pub(crate) fn needs_log_room(&self) -> bool {
        let is_full = self.has_last_segment() || self.shortage() == Some(ApiError::NoSpace);
        is_full && self.wal_stats.segments.load(Ordering::Relaxed) > 1
    }

    pub(crate) fn term(&self) -> u64 {
        self.status.term.load(Ordering::Relaxed)
    }

    pub(crate) fn leader(&self) -> u64 {
        self.status.leader.load(Ordering::Relaxed)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.status.last_index.load(Ordering::Relaxed)
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.status.is_learner.load(Ordering::Relaxed)
    }

    pub(crate) fn decides_alone(&self) -> bool {
        self.status.decides_alone.load(Ordering::SeqCst)
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        self.status.is_corrupt.load(Ordering::Relaxed)
    }

    pub(crate) fn must_heal(&self) -> bool {
        self.status.must_heal.load(Ordering::Relaxed)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.status.is_removed.load(Ordering::Relaxed)
    }

    /// Returns the id of a peer that claims, without confirmation, that this member was removed.
    pub(crate) fn doubted_remover(&self) -> Option<u64> {
        let id = self.status.doubted_remover.load(Ordering::Relaxed);
        (id != 0).then_some(id)
    }

    /// Stops the node. [`Shared::failure`] returns the first reason.
    pub(crate) fn fail(&self, reason: String) {
        tracing::error!("stopping the node: {reason}");
        let _ = self.failure.set(reason);
        self.input(TurnInput::Stop);
        self.observers.wake();
    }

    /// Stops the node after a panic in `part`.
    pub(crate) fn fail_on_panic(&self, part: &str, panic: &(dyn std::any::Any + Send)) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("unknown");
        self.fail(format!("a bug in the {part}: {text}"));
    }

    /// Stops the node after an error in `part`. Also records the error as damage if it indicates
    /// corruption.
    pub(crate) fn fail_on_error(&self, part: &str, error: &RaftError) {
        if error.is_damage() {
            self.note_damage(error.to_string());
        }
        self.fail(format!("{part}: {error}"));
    }

    /// Records damage in a file of this member. Only the first is kept.
    pub(crate) fn note_damage(&self, found: String) {
        let text = format!("this member is damaged: {found}");
        if self.damage.get().is_none() {
            self.current.load().backend.suspect_damage();
            self.remember_damage();
        }
        if self.damage.set(found).is_ok() {
            tracing::error!("{text}");
            self.observers.wake();
        }
    }

    /// Makes the next startup check for damage at once. The first call blocks on the disk.
    pub(crate) fn remember_damage(&self) {
        if let Some(scrub) = self.scrub.get() {
            scrub.remember_damage();
        }
    }

    /// Returns the first recorded damage.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Returns the damage found in the store in use, and by the scrub in the log.
    pub(crate) fn known_damage(&self) -> Damage {
        let store = self.current.load().backend.damage();
        match self.scrub.get() {
            Some(stats) => store.and(stats.damage()),
            None => store,
        }
    }

    /// Returns the error that stopped the node.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }
}
