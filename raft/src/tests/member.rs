//! One member without threads. The test decides when a log write completes, and plays the other
//! members.

use std::collections::VecDeque;
use std::sync::Arc;

use varve_engine::disk::{Disk, SimDisk};
use varve_engine::mvcc::View;
use varve_engine::wal::{Wal, WalConfig};
use varve_types::ClusterVersion;

use crate::auth::Auth;
use crate::config::{Config, Joining};
use crate::consensus::io::{ApplyJob, LogWrite, TurnInput, TurnOutput};
use crate::consensus::leases::LeaseTable;
use crate::consensus::raft_node::Settings;
use crate::consensus::replica::Replica;
use crate::data_dir;
use crate::data_dir::store_files::StoreFiles;
use crate::error::RaftError;
use crate::log;
use crate::membership;
use crate::membership::initial_cluster::InitialCluster;
use crate::node::state_machine::StateMachine;
use crate::responder::ReadView;
use crate::test_stores::TestStores;
use crate::tuning::MAX_APPLY_BATCH_ENTRIES;

pub(crate) struct Member {
    pub(crate) config: Config,
    disk: SimDisk,
    stores: TestStores,
    boot_seed: u64,
    pub(crate) lives: u64,
    wal: Wal,
    pub(crate) replica: Replica,
    state_machine: StateMachine,
    files: StoreFiles,
    writes: VecDeque<LogWrite>,
    jobs: VecDeque<ApplyJob>,
}

impl Member {
    pub(crate) fn new(
        initial: &InitialCluster,
        member: &membership::Member,
        catchup_entries: u64,
        boot_seed: u64,
        join: Option<Joining>,
    ) -> Self {
        let disk = SimDisk::new();
        let stores = TestStores::default();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut config = Config::new("/data", shared.clone(), stores.opener(shared));
        // An added member gets its name from its own flags.
        config.name = match &join {
            Some(_) => format!("j{:x}", member.id),
            None => member.name.clone(),
        };
        config.join = join;
        config.advertise_peer_urls = member.peer_urls.clone();
        config.initial_cluster = initial.clone();
        config.initial_cluster_token = "sim".to_owned();
        config.snapshot_catchup_entries = catchup_entries;
        // Small, so that entries leave the cache and are read from disk.
        config.log_cache_bytes = 4 << 10;
        Self::boot(config, disk, stores, boot_seed, 0).unwrap()
    }

    /// Starts from the disk. Fails if the member has been removed.
    fn boot(
        config: Config,
        disk: SimDisk,
        stores: TestStores,
        boot_seed: u64,
        lives: u64,
    ) -> Result<Self, RaftError> {
        let wal_config = WalConfig {
            segment_bytes: 64 << 10,
            prepare_in_background: false,
            ..WalConfig::default()
        };
        let mut started = match data_dir::open(&config, wal_config) {
            Err(removed @ RaftError::Removed { .. }) => return Err(removed),
            started => started.unwrap(),
        };
        // The member has no core that could raise the version of its founding entry.
        let members = Arc::make_mut(&mut started.membership);
        let newest = [ClusterVersion::NEWEST.0];
        members.raise_version(&newest, &Auth::default()).unwrap();
        let id = started.identity.member_id;
        let settings = Settings {
            member_id: id,
            tick_micros: 50_000,
            heartbeat_ticks: 2,
            election_ticks: 20,
            request_timeout_ticks: 140,
            read_retry_ticks: 10,
            disk_limit_ticks: 40,
            max_pending_bytes: 1 << 20,
            max_queued_bytes: 1 << 20,
            max_apply_bytes: 2 << 10,
            catchup_entries: config.snapshot_catchup_entries,
            catchup_bytes: 1 << 20,
            strict_reconfig: config.strict_reconfig_check,
            max_learners: config.max_learners,
            leader_priority: config.leader_priority,
            corrupt_check_ticks: 5,
            incarnation: boot_seed.wrapping_add(lives.wrapping_mul(0x9E37_79B9_7F4A_7C15)) >> 1,
        };
        let applied = started.store.view().applied().index;
        let reader = started.wal.reader();
        let replica = Replica::new(
            settings,
            started.replayed,
            started.membership.clone(),
            applied,
            LeaseTable::of_store(&started.store.view()).unwrap(),
        )
        .unwrap();
        let state_machine = StateMachine::new(
            started.store,
            Arc::new(started.membership.into()),
            reader,
            Box::new(()),
            Arc::default(),
            Arc::default(),
        );
        Ok(Self {
            config,
            disk,
            stores,
            boot_seed,
            lives,
            wal: started.wal,
            replica,
            state_machine,
            files: started.files,
            writes: VecDeque::new(),
            jobs: VecDeque::new(),
        })
    }

    /// Returns the newest state of the store.
    pub(crate) fn view(&self) -> Arc<View> {
        self.state_machine.view()
    }

    /// Returns the jobs for the applier.
    pub(crate) fn jobs(&self) -> &VecDeque<ApplyJob> {
        &self.jobs
    }

    /// Cuts the power and restarts. Incomplete log writes are lost, and so are all changes of the
    /// store since its last checkpoint.
    pub(crate) fn crash(&mut self, seed: u64) {
        let disk = self.disk.crash_now(seed);
        let stores = self.stores.after_power_loss();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut config = self.config.clone();
        config.open_store = stores.opener(shared.clone());
        // A member with a data directory does not join again.
        config.join = None;
        config.disk = shared;
        *self = Self::boot(config, disk, stores, self.boot_seed, self.lives + 1).unwrap();
    }

    pub(crate) fn step(&mut self, input: TurnInput) {
        self.replica.step(input).unwrap();
    }

    /// Carries out the replica's outputs, except for messages, which it returns.
    pub(crate) fn poll(&mut self) -> TurnOutput {
        let mut output = TurnOutput::default();
        self.replica.poll(&mut output).unwrap();
        self.writes.extend(output.writes.drain(..));
        self.jobs.extend(output.apply.drain(..));
        for responder in output.reads.drain(..) {
            let view = self.state_machine.view();
            responder.respond(Ok(ReadView { view, term: 0 }));
        }
        if let Some(lsn) = output.release.take() {
            self.wal.release(lsn);
        }
        for fetch in std::mem::take(&mut output.fetches) {
            let reader = self.wal.reader();
            let entries = (fetch.low..)
                .zip(fetch.positions)
                .map_while(|(index, lsn)| log::read_entry(&reader, lsn, index).ok())
                .collect();
            self.step(TurnInput::Fetched {
                low: fetch.low,
                entries,
            });
        }
        for loaded in output.discard.drain(..) {
            let number = loaded.store_number;
            drop(loaded);
            self.files.remove(number).unwrap();
        }
        output
    }

    /// Completes the oldest log write.
    pub(crate) fn complete_write(&mut self) {
        let Some(LogWrite { ticket, mut group }) = self.writes.pop_front() else {
            return;
        };
        let committed = self.wal.commit(&mut group).unwrap();
        self.step(TurnInput::Persisted {
            ticket,
            committed,
            group,
        });
    }

    /// Completes all log writes and applies all committed entries.
    pub(crate) fn settle(&mut self) {
        self.poll();
        while !self.writes.is_empty() || !self.jobs.is_empty() {
            self.complete_write();
            self.apply();
            self.poll();
        }
    }

    /// Does the applier's jobs.
    pub(crate) fn apply(&mut self) {
        while let Some(job) = self.jobs.front() {
            if let ApplyJob::Entry(_) = job {
                let batch = self
                    .state_machine
                    .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut self.jobs, 0)
                    .unwrap();
                self.step(TurnInput::Applied {
                    index: batch.index,
                    membership: batch.membership,
                    changes: batch.changes,
                    leases: batch.leases,
                    state: batch.state,
                });
            } else if let Some(ApplyJob::Compare { from, mark }) = self.jobs.pop_front() {
                self.state_machine.compare(from, mark);
            }
            if let Some(compared) = self.state_machine.compared() {
                self.step(compared);
            }
        }
    }
}
