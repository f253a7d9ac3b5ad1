//! A simulated machine: a disk, and the process of a member if it runs.

use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use varve_engine::backend::{Backend, Direction};
use varve_engine::btree::{self, Btree};
use varve_engine::compression::compressed::Compression;
use varve_engine::disk::sim::{Fault, FaultOn, Rng};
use varve_engine::disk::{Disk, SimDisk};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{LATEST, UNDO_LOG};

use super::inbox::Inbox;
use super::node::SimNode;
use super::plan::RunPlan;
use super::schedule::Micros;
use crate::config::{Config, Joining, StoreOpener};
use crate::error::RaftError;
use crate::membership;
use crate::membership::initial_cluster::InitialCluster;
use crate::test_stores::TestStores;

/// The state of a member's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    Running,
    Down,
    /// The member found damage in its files and must be replaced.
    Damaged(String),
}

/// A member's storage engine.
enum SimEngine {
    Btree,
    /// An in-memory engine whose checkpoints survive a restart.
    Memory(TestStores),
}

pub(super) struct Host {
    pub(super) config: Config,
    pub(super) disk: SimDisk,
    engine: SimEngine,
    /// The storage engines that the host has opened, without their compression wrapper, so that checks can
    /// read the stored bytes.
    opened: Inbox<Weak<dyn Backend>>,
    /// The host's simulated wall clock, in seconds.
    clock: Arc<AtomicI64>,
    seed: u64,
    /// How often the member's process has been started on this host.
    pub(super) lives: u64,
    pub(super) node: Option<SimNode>,
    pub(super) condition: Condition,
    /// Length of a Raft tick on this host in simulated microseconds, including the host's clock drift.
    pub(super) tick_us: Micros,
    /// The time until which the member's process is paused.
    pub(super) paused_until: Micros,
    /// Ticks that the member missed during a pause.
    pub(super) missed_ticks: u64,
    /// Factor by which the host's disk is slower than usual.
    pub(super) disk_factor: u64,
    /// The time until which no log write completes.
    pub(super) disk_stuck_until: Micros,
    /// The time until which the member's applier does not run.
    pub(super) store_stuck_until: Micros,
    /// The simulated time at which the member's store gets disk space again after [`Host::fill_store`]. Only
    /// the faults in `stuck_disks.rs` set it.
    pub(super) store_full_until: Micros,
    /// The time until which the member is exempt from availability checks, because the profile `Failovers`
    /// has injected a failure.
    pub(super) excused_until: Micros,
    /// Whether the host's disk returns errors or is full.
    pub(super) has_disk_fault: bool,
    /// Whether the disk returned errors or was full at any time since the member started.
    pub(super) had_disk_fault: bool,
    /// Whether the host must reboot, dropping its page cache, when the member's process exits. It
    /// is set when the sync of a memory-mapped file is made to fail, because the simulated disk
    /// would not notice the same bytes being written again.
    must_reboot: bool,
    /// Whether bits of the member's files were flipped.
    pub(super) has_bit_rot: bool,
}

impl Host {
    pub(super) fn new(
        initial: &InitialCluster,
        member: &membership::Member,
        plan: &RunPlan,
        seed: u64,
        join: Option<Joining>,
    ) -> Self {
        let mut rng = Rng::new(seed ^ member.id);
        let disk = SimDisk::new();
        disk.set_kernel_page_bytes(64 << 10);
        let engine = if rng.chance(plan.btree_percent) {
            SimEngine::Btree
        } else {
            SimEngine::Memory(TestStores::default())
        };
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut config = Config::new("/data", shared.clone(), opener(&engine, shared));
        // An added member gets its name from its own flags.
        config.name = match &join {
            Some(_) => format!("j{:x}", member.id),
            None => member.name.clone(),
        };
        config.join = join;
        config.advertise_peer_urls = member.peer_urls.clone();
        config.initial_cluster = initial.clone();
        config.initial_cluster_token = "sim".to_owned();
        config.snapshot_catchup_entries = plan.catchup_entries;
        // Use small chunks, so that snapshot transfers are interrupted and resume.
        config.snapshot_chunk_bytes = 4 << 10;
        config.snapshot_checkpoint_bytes = 16 << 10;
        config.wal_segment_bytes = plan.segment_bytes;
        // Make a checkpoint due whenever the maintenance task runs. The `RunPlan` decides when that
        // is.
        config.checkpoint_interval = Duration::ZERO;
        config.log_cache_bytes = plan.log_cache_bytes;
        config.strict_reconfig_check = plan.strict;
        if plan.has_priorities {
            config.leader_priority = (member.id % 3) as i32;
        }
        Self {
            config,
            disk,
            engine,
            opened: Inbox::default(),
            clock: Arc::default(),
            seed: seed ^ member.id,
            lives: 0,
            node: None,
            condition: Condition::Down,
            tick_us: drifted(plan, &mut rng),
            paused_until: 0,
            missed_ticks: 0,
            disk_factor: 1,
            disk_stuck_until: 0,
            store_stuck_until: 0,
            store_full_until: 0,
            excused_until: 0,
            has_disk_fault: false,
            had_disk_fault: false,
            must_reboot: false,
            has_bit_rot: false,
        }
    }

    /// Starts the member from its disk. Each start decides anew how it compresses values.
    pub(super) fn start(&mut self, plan: &RunPlan, now: Instant) -> Result<(), RaftError> {
        self.lives += 1;
        self.had_disk_fault = self.has_disk_fault;
        let life = self.seed ^ self.lives.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let incarnation = Rng::new(life).next_u64() >> 1;
        self.config.open_store = self.compressing(match incarnation % 4 {
            0 => Compression::None,
            1 => Compression::Lz4,
            2 => Compression::Dense,
            _ => Compression::Delta,
        });
        let clock = Arc::clone(&self.clock);
        let node = SimNode::start(&self.config, plan, self.lives, incarnation, clock, now)?;
        self.node = Some(node);
        self.condition = Condition::Running;
        self.paused_until = 0;
        self.missed_ticks = 0;
        Ok(())
    }

    fn compressing(&self, compression: Compression) -> StoreOpener {
        let open = opener(&self.engine, Arc::clone(&self.config.disk));
        let opened = self.opened.clone();
        Arc::new(move |path| {
            let engine = open(path)?.into_engine();
            opened.push(Arc::downgrade(&engine));
            LayeredStore::new(engine, compression)
        })
    }

    /// Returns how many values the member's engine holds in compressed form. Each opened engine is
    /// counted only once, so a repeated call returns 0.
    pub(super) fn compressed_values(&self) -> u64 {
        let mut count = 0;
        let all = (Bound::Unbounded, Bound::Unbounded);
        let engines = self.opened.take().into_iter().filter_map(|it| it.upgrade());
        for stored in engines.filter_map(|engine| engine.snapshot().ok()) {
            for tree in [LATEST, UNDO_LOG] {
                // Ignore errors here, because the store's integrity check reports damage.
                let _ = stored.scan(tree, all, Direction::Forward, &mut |_, value| {
                    count += u64::from(value.first() == Some(&LZ4));
                    ControlFlow::Continue(())
                });
            }
        }
        count
    }

    /// Sets the wall clock. Each member has a different time, which jumps forward or backward every
    /// second.
    pub(super) fn set_clock(&self, now: Micros) {
        let jump = (self.seed >> (now / 1_000_000 % 32)) % 100;
        // The wall clock runs ten times as fast as simulated time, because a run is short.
        self.clock
            .store((now / 100_000 + jump) as i64, Ordering::Relaxed);
    }

    /// Notes that a sync of the files with `path` in their name will fail.
    pub(super) fn note_sync_failure(&mut self, on: FaultOn, path: &str) {
        let is_mapped = matches!(self.engine, SimEngine::Btree) && path != "wal";
        self.must_reboot |= is_mapped && on == FaultOn::Sync;
    }

    /// Kills the process. Its writes stay in the page cache, and the kernel finishes a log write in
    /// progress later. A store in memory falls back to its last checkpoint.
    pub(super) fn kill(&mut self, now: Instant) {
        if let Some(node) = self.node.as_mut().filter(|node| node.is_syncing)
            && !self.has_disk_fault
        {
            self.disk.inject(fault(FaultOn::ProcessEnd, 0, "wal", EIO));
            node.end_sync(now);
            self.disk.clear_faults();
        }
        self.end_process();
        if std::mem::take(&mut self.must_reboot) {
            self.reboot(self.seed ^ self.lives);
        }
    }

    fn end_process(&mut self) {
        self.node = None;
        self.condition = Condition::Down;
        // Copy the in-memory stores, so that handles left over from this process cannot change them
        // after the restart.
        if let SimEngine::Memory(stores) = &self.engine {
            self.engine = SimEngine::Memory(stores.after_power_loss());
        }
    }

    /// Cuts the machine's power. Unsynced writes are lost or torn, among them a log write or a
    /// checkpoint in progress.
    pub(super) fn lose_power(&mut self, rng: &mut Rng, now: Instant) {
        if let Some(node) = &mut self.node
            && !self.has_disk_fault
        {
            let on = FaultOn::Sync;
            if node.is_syncing {
                self.disk.inject(fault(on, 0, "wal", EIO));
                node.end_sync(now);
            }
            if rng.chance(30) {
                let after = rng.below(4);
                self.disk.inject(fault(on, after, "store-", EIO));
                let _ = node.handle.checkpoint();
            }
        }
        self.end_process();
        self.must_reboot = false;
        let seed = rng.next_u64() >> rng.below(64);
        self.reboot(seed);
    }

    /// Reboots with the disk in a state that a power loss could leave.
    fn reboot(&mut self, seed: u64) {
        self.disk = self.disk.crash_now(seed);
        self.config.disk = Arc::new(self.disk.clone());
        self.has_disk_fault = false;
    }

    /// Makes the disk full for the store, but not for the log. The B+tree notices only when it has
    /// to grow.
    pub(super) fn fill_store(&mut self) {
        self.had_disk_fault = true;
        match &self.engine {
            SimEngine::Memory(stores) => stores.set_full(true),
            SimEngine::Btree => self
                .disk
                .inject(fault(FaultOn::Allocate, 0, "store-", ENOSPC)),
        }
    }

    /// Prevents the log from getting another segment, even by reusing a freed one. Its writes then
    /// block, and truncation markers have to be written ahead of them.
    pub(super) fn fill_log(&mut self) {
        self.disk
            .inject(fault(FaultOn::Allocate, 0, ".wal", ENOSPC));
        self.disk
            .inject(fault(FaultOn::Rename, 0, ".spare", ENOSPC));
    }

    /// Returns the end of the member's last pause, stall or failure.
    pub(super) fn unhealthy_until(&self) -> Micros {
        let stalled = self.store_stuck_until.max(self.store_full_until);
        let halted = self.disk_stuck_until.max(self.paused_until);
        stalled.max(halted).max(self.excused_until)
    }

    pub(super) fn repair_disk(&mut self) {
        if let SimEngine::Memory(stores) = &self.engine {
            stores.set_full(false);
        }
        self.disk.clear_faults();
        self.disk.set_capacity(None);
        self.has_disk_fault = false;
    }

    /// Returns whether the member runs and is not paused.
    pub(super) fn is_awake(&self, now: Micros) -> bool {
        self.node.is_some() && self.paused_until <= now
    }
}

/// Returns the length of a tick for a clock with a random error.
pub(super) fn drifted(plan: &RunPlan, rng: &mut Rng) -> Micros {
    let percent = 100 - plan.drift_percent + rng.below(2 * plan.drift_percent + 1);
    plan.tick_us * percent / 100
}

/// The tag byte that starts a stored value if it is LZ4-compressed.
const LZ4: u8 = 128;

/// The error number for a failed read or write on Linux.
pub(super) const EIO: i32 = 5;
/// The error number for a full disk on Linux.
const ENOSPC: i32 = 28;

/// Returns a disk fault that persists once it has begun.
pub(super) fn fault(on: FaultOn, after: u64, path_contains: &str, errno: i32) -> Fault {
    Fault {
        on,
        after,
        forever: true,
        path_contains: path_contains.to_owned(),
        errno,
    }
}

fn opener(engine: &SimEngine, disk: Arc<dyn Disk>) -> StoreOpener {
    match engine {
        SimEngine::Memory(stores) => stores.opener(disk),
        SimEngine::Btree => Arc::new(move |path| {
            let map_bytes = 64 << 20;
            let tree = Btree::open(&*disk, path, btree::Options { map_bytes })?;
            Ok(Arc::new(tree).into())
        }),
    }
}
