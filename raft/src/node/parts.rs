//! The tasks of a member, and how they are connected. A node runs each on its own thread. The
//! simulation runs the same tasks in virtual time.

use std::sync::Arc;
use std::time::Instant;

use crossbeam::channel;
use varve_engine::backend::StoreHint;
use varve_engine::mvcc::Store;
use varve_engine::pipeline::Applier;
use varve_engine::wal::{Completion, LogWriter, WalConfig};

use crate::config::Config;
use crate::consensus::io::TurnInput;
use crate::consensus::leases::LeaseTable;
use crate::consensus::raft_node::Settings;
use crate::consensus::replica::Replica;
use crate::data_dir::{self, Started, meta};
use crate::error::RaftError;
use crate::log::replay::Replayed;
use crate::membership::Membership;
use crate::node::applier::AppliedMember;
use crate::node::clock::WallClock;
use crate::node::core::{Core, Outlets};
use crate::node::handle::NodeHandle;
use crate::node::log_reader::LogReader;
use crate::node::maintenance::{self, Maintenance};
use crate::node::shared::{Shared, WakeCore};
use crate::node::state_machine::StateMachine;
use crate::node::watchers::Watchers;
use crate::snapshot::incoming::Loading;
use crate::transport::Transport;
use crate::tuning::{LOG_IDLE_TIMEOUT, RELEASE_ROOM_BYTES, RELEASE_ROOM_DIVISOR};

/// The tasks of a member.
pub(crate) struct Parts {
    pub(crate) core: Core,
    pub(crate) log: LogWriter,
    pub(crate) applier: Applier<AppliedMember>,
    pub(crate) maintenance: Maintenance,
    pub(crate) log_reader: LogReader,
}

/// The dependencies that differ between a real node and the simulation.
pub(crate) struct Surroundings {
    pub(crate) wal: WalConfig,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) watchers: Box<dyn Watchers>,
    pub(crate) wake_core: WakeCore,
    pub(crate) clock: WallClock,
    pub(crate) now: Instant,
}

impl Parts {
    /// Opens the data directory, or creates one, recovers, and connects the tasks. `settings`
    /// returns the replica's settings for a member id.
    pub(crate) fn open(
        config: &Config,
        settings: impl FnOnce(u64) -> Settings,
        surroundings: Surroundings,
    ) -> Result<(Self, NodeHandle), RaftError> {
        let Surroundings {
            wal,
            transport,
            watchers,
            wake_core,
            clock,
            now,
        } = surroundings;
        let release_room = RELEASE_ROOM_BYTES.min(wal.segment_bytes / RELEASE_ROOM_DIVISOR);
        let mut started = data_dir::open(config, wal)?;
        started.wal.keep_room_for_release(release_room);
        let loading = recover_loading(config, &started)?;
        let settings = settings(started.identity.member_id);
        let incarnation = settings.incarnation;
        let (inputs, input_queue) = channel::unbounded();
        let auth = meta::auth(&started.store.view())?;
        let shared = Shared::new(config, &started, loading, auth, inputs, wake_core);
        let shared = Arc::new(shared);
        let handle = NodeHandle {
            shared: Arc::clone(&shared),
        };
        let applied = started.store.view().applied().index;
        log_start(&started, applied);
        let reader = started.wal.reader();
        let replayed = started.replayed.log.last();
        let membership = Arc::clone(&started.membership);
        let replica = new_replica(settings, started.replayed, membership, &started.store)?;
        let core = Arc::clone(&shared);
        let (mut log, log_queue) =
            LogWriter::new(started.wal, LOG_IDLE_TIMEOUT, move |completion| {
                core.input_and_run(persisted(completion));
            });
        log.set_group_commit(config.group_commit);
        let (apply, jobs) = channel::unbounded();
        let (fetch, fetches) = channel::unbounded();
        let (maintenance, maintenance_jobs) = channel::unbounded();
        let outlets = Outlets {
            log: log_queue,
            apply,
            fetch,
            maintenance,
            transport,
            is_watched: watchers.probe(),
        };
        let shared_core = Arc::clone(&shared);
        let core = Core::new(
            config,
            incarnation,
            replica,
            input_queue,
            outlets,
            shared_core,
            Arc::clone(&clock),
        );
        let mut state_machine = StateMachine::new(
            started.store,
            Arc::clone(&shared.membership),
            reader.clone(),
            watchers,
            Arc::clone(&shared.auth),
            Arc::clone(&shared.metrics),
        );
        state_machine.tell_time(clock, replayed);
        state_machine.member_id = shared.identity.member_id;
        state_machine.slow_apply = config.slow_apply;
        let parts = Self {
            core,
            log,
            applier: Applier::new(AppliedMember::new(state_machine, Arc::clone(&shared)), jobs),
            maintenance: maintenance::task(Arc::clone(&shared), maintenance_jobs, config, now),
            log_reader: LogReader {
                shared,
                reader,
                fetches,
            },
        };
        Ok((parts, handle))
    }
}

/// Removes the stores that an earlier process left behind, except for a snapshot that can resume.
fn recover_loading(config: &Config, started: &Started) -> Result<Loading, RaftError> {
    let current = started.replayed.marker.store;
    Loading::recover(&started.files, current, config.snapshot_checkpoint_bytes)
}

/// Returns the replica that continues from `store`.
fn new_replica(
    settings: Settings,
    replayed: Replayed,
    membership: Arc<Membership>,
    store: &Store,
) -> Result<Replica, RaftError> {
    let applied = store.view().applied().index;
    let unapplied = replayed.log.cached_commands_after(applied);
    store.backend().hint(StoreHint::RandomWrites(unapplied));
    let leases = match LeaseTable::of_store(&store.view()) {
        // No other member has the lost leases, so they never expire.
        Err(error) if error.is_damage() && membership.members().count() == 1 => {
            LeaseTable::of(store.readable_leases()?)
        }
        leases => leases?,
    };
    Replica::new(settings, replayed, membership, applied, leases)
}

fn log_start(started: &Started, applied: u64) {
    tracing::info!(
        "starting member {:x} in cluster {:x} at commit index {}",
        started.identity.member_id,
        started.identity.cluster_id,
        started.replayed.hard_state.commit.max(applied)
    );
}

fn persisted(completion: Completion) -> TurnInput {
    match completion.result {
        Ok(committed) => TurnInput::Persisted {
            ticket: completion.tag,
            committed,
            group: completion.group,
        },
        Err(error) => TurnInput::LogFailed(error.into()),
    }
}
