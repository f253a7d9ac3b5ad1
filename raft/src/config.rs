//! The settings of a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use varve_engine::backend::BackendError;
use varve_engine::disk::Disk;
use varve_engine::layered::LayeredStore;
use varve_engine::wal::GroupCommit;

use crate::membership::initial_cluster::InitialCluster;
use crate::membership::{Member, Membership};
use crate::paths::member_dir;
use crate::tuning::{BASE_REQUEST_TIMEOUT, MIN_DISK_STALL_TIMEOUT, MIN_TICK, TICKS_PER_HEARTBEAT};

/// Opens the store in the file at a path, or creates it.
pub type StoreOpener = Arc<dyn Fn(&Path) -> Result<LayeredStore, BackendError> + Send + Sync>;

/// A running cluster to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joining {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The id that the cluster gave this member when it was added.
    pub member_id: u64,
    /// The members as an existing member reported them. Only their addresses are used: the
    /// first snapshot says which of them vote.
    pub members: Membership,
}

/// A callback that probes the given members of the cluster with the given id. Fails if one of them
/// answers.
pub type CheckOthers = Arc<dyn Fn(u64, Vec<Member>) -> Result<(), String> + Send + Sync>;

/// A callback that fails if another member has already been in contact with this member, which was
/// just restored from a backup. Its arguments are the cluster id, this member's id and the other
/// members.
pub type CheckRestored = Arc<dyn Fn(u64, u64, Vec<Member>) -> Result<(), String> + Send + Sync>;

/// The settings of a node. The defaults are etcd's, where etcd has the same setting.
#[derive(Clone)]
pub struct Config {
    /// The directory with the member's files. [`Config::new`] uses the subdirectory `member` of its
    /// argument if that exists, and otherwise the argument itself.
    pub data_dir: PathBuf,
    /// The directory for the log, if it is not below `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// This member's name. `initial_cluster` must contain it.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub advertise_peer_urls: Vec<String>,
    /// The members of a new cluster. Ignored once the data directory is initialised.
    pub initial_cluster: InitialCluster,
    /// The running cluster to join instead of founding a new one. Ignored once the data directory is
    /// initialised.
    pub join: Option<Joining>,
    /// A string that is hashed into the ids of a new cluster and its members. It distinguishes clusters
    /// whose members have the same URLs.
    pub initial_cluster_token: String,
    /// The file system interface through which the node accesses its files.
    pub disk: Arc<dyn Disk>,
    /// Opens the storage engine.
    pub open_store: StoreOpener,
    /// The time between two heartbeats of the leader.
    pub heartbeat_interval: Duration,
    /// The time without a heartbeat after which a follower may stand for election.
    pub election_timeout: Duration,
    /// This member's priority for leadership. Among members that are equally healthy, connected and fast,
    /// leadership moves to the one with the highest number.
    pub leader_priority: i32,
    /// Maximum number of entries from before the last checkpoint that the log retains for lagging
    /// followers. A leader may retain more for the receiver of a snapshot.
    pub snapshot_catchup_entries: u64,
    /// Maximum bytes of entries before the last checkpoint that the log retains for followers that lag. A
    /// leader retains up to 16 times as much for the receiver of a snapshot, and the only member of a
    /// cluster a sixteenth.
    pub snapshot_catchup_bytes: u64,
    /// The size of the chunks in which snapshots are sent. A chunk that ends with a large entry
    /// may be longer.
    pub snapshot_chunk_bytes: usize,
    /// How many bytes of a received or restored snapshot are loaded between two checkpoints. After a
    /// restart the transfer continues at the last one.
    pub snapshot_checkpoint_bytes: usize,
    /// The number of applied entries after which a checkpoint is due. It is postponed if the last one was
    /// very recent, or if it would write more bytes than were logged since then.
    pub snapshot_count: u64,
    /// The number of logged bytes after which a checkpoint is due. It is postponed while it would write
    /// more bytes than were logged since the last one.
    pub checkpoint_bytes: u64,
    /// The number of logged bytes after which a checkpoint is made, however much it has to write.
    pub checkpoint_max_bytes: u64,
    /// The time after which a checkpoint is made if there were changes.
    pub checkpoint_interval: Duration,
    /// The time in which the scrub reads and verifies store and log once. Zero turns it off.
    pub scrub_interval: Duration,
    /// The maximum size of a log segment file.
    pub wal_segment_bytes: u64,
    /// How long the log waits for more writes before a sync, and how many it merges.
    pub group_commit: GroupCommit,
    /// How many bytes of recent log entries are kept in memory.
    pub log_cache_bytes: usize,
    /// Maximum bytes of this member's proposals that may be queued or uncommitted. Further ones are
    /// refused.
    pub max_pending_bytes: usize,
    /// Whether membership changes that endanger the quorum are refused.
    pub strict_reconfig_check: bool,
    /// If set, startup removes all other members, and this member continues as a single-member
    /// cluster. The callback runs first, and aborts startup with an error if another member still
    /// answers.
    pub force_new_cluster: Option<CheckOthers>,
    /// A check that runs at the first start after a restore from backup. It aborts the start if another
    /// member has already run with this one, because the restore would then have rolled back this member's
    /// Raft state.
    pub check_restored: Option<CheckRestored>,
    /// The number of revisions that a restore adds to the backup's revision. All older history is then
    /// compacted. 0 keeps the backup's revision and history.
    pub restore_bump: i64,
    /// Whether to verify the whole store before using it.
    pub initial_corrupt_check: bool,
    /// Maximum number of learners that the cluster may have.
    pub max_learners: usize,
    /// The time between two comparisons of the members' states. Zero turns them off.
    pub corrupt_check_time: Duration,
    /// Threshold for the time to apply a batch of entries, above which it is logged as slow. Zero turns
    /// this off.
    pub slow_apply: Duration,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("data_dir", &self.data_dir)
            .field("name", &self.name)
            .field("initial_cluster", &self.initial_cluster)
            .field("disk", &self.disk)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// Returns etcd's default settings for a single member named `default`.
    pub fn new(data_dir: impl Into<PathBuf>, disk: Arc<dyn Disk>, open_store: StoreOpener) -> Self {
        let url = "http://localhost:2380".to_owned();
        Self {
            data_dir: member_dir(&data_dir.into()),
            wal_dir: None,
            name: "default".to_owned(),
            advertise_peer_urls: vec![url.clone()],
            initial_cluster: InitialCluster::single("default", url),
            join: None,
            initial_cluster_token: "etcd-cluster".to_owned(),
            disk,
            open_store,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            leader_priority: 0,
            snapshot_catchup_entries: 5000,
            snapshot_catchup_bytes: 256 << 20,
            snapshot_chunk_bytes: 1 << 20,
            snapshot_checkpoint_bytes: 64 << 20,
            snapshot_count: 10_000,
            checkpoint_bytes: 64 << 20,
            checkpoint_max_bytes: 1 << 30,
            checkpoint_interval: Duration::from_secs(30),
            scrub_interval: Duration::from_secs(24 * 60 * 60),
            wal_segment_bytes: 64 << 20,
            group_commit: GroupCommit::default(),
            log_cache_bytes: 64 << 20,
            max_pending_bytes: 256 << 20,
            strict_reconfig_check: true,
            force_new_cluster: None,
            check_restored: None,
            restore_bump: 0,
            initial_corrupt_check: false,
            max_learners: 1,
            corrupt_check_time: Duration::from_millis(500),
            slow_apply: Duration::from_millis(100),
        }
    }

    /// Returns the time after which a request is refused: 5 s and two election timeouts, as in
    /// etcd.
    pub fn request_timeout(&self) -> Duration {
        BASE_REQUEST_TIMEOUT + 2 * self.election_timeout
    }

    /// Returns how long a log write may take before the disk counts as stuck. A healthy disk
    /// stays below it even under heavy load.
    pub fn disk_limit(&self) -> Duration {
        (2 * self.election_timeout).max(MIN_DISK_STALL_TIMEOUT)
    }

    /// Returns the length of one tick of Raft's logical clock. It is a tenth of the heartbeat
    /// interval, so that members seldom stand for election at the same tick.
    pub(crate) fn tick(&self) -> Duration {
        (self.heartbeat_interval / TICKS_PER_HEARTBEAT).max(MIN_TICK)
    }

    /// Returns `duration` in ticks, rounded up, and at least 1.
    pub(crate) fn ticks(&self, duration: Duration) -> u64 {
        let ticks = duration.as_micros().div_ceil(self.tick().as_micros());
        u64::try_from(ticks).unwrap_or(u64::MAX).max(1)
    }
}
