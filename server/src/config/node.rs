//! The settings of a node, after all checks.

use std::path::PathBuf;
use std::time::Duration;

use varve_engine::backend::Compression;
use varve_engine::trace::TraceOptions;
use varve_protocol::EtcdVersion;
use varve_raft::InitialCluster;

use super::auth::AuthToken;
use super::called::Called;
use super::choices::{ClusterState, Console, Disk, Engine};
use super::compaction::AutoCompaction;
use super::discovery::Discovery;
use super::formation::Formation;
use super::http::HttpAccess;
use super::tls::TlsSettings;
use super::urls::Url;
use crate::telemetry::audit::AuditOptions;
use crate::telemetry::logging::{LogLevel, LogOptions};

/// The settings of a node.
#[derive(Debug, Clone, Default)]
#[allow(missing_docs)] // Each is the flag of its name; `--help` describes them.
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// The data directory if no other is set (`--default-data-dir`).
    pub(super) default_data_dir: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    /// The path of `--config-file`.
    pub(crate) file: Option<PathBuf>,
    /// The value of `--engine` as it was given, which may be the path of a library.
    pub(crate) given_engine: Option<String>,
    pub listen_client_urls: Vec<Url>,
    pub listen_client_http_urls: Vec<Url>,
    pub listen_peer_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    /// Whether listeners set `SO_REUSEPORT`, to share a port with another process (`--socket-reuse-port`).
    pub reuse_port: bool,
    /// Idle time after which the node probes a client connection (`--grpc-keepalive-interval`). Zero turns
    /// the probes off.
    pub keepalive_interval: Duration,
    /// Time without an answer to keepalive probes after which a client connection is closed
    /// (`--grpc-keepalive-timeout`).
    pub keepalive_timeout: Duration,
    pub http: HttpAccess,
    pub(super) is_v2_deprecated: bool,
    /// The key prefix of `/v2` without a final slash, if `--experimental-enable-v2v3` names one.
    pub(crate) v2_prefix: Option<String>,
    /// The etcd version that the node reports to clients (`--emulated-etcd-version`).
    pub etcd_version: EtcdVersion,
    pub advertise_client_urls: Vec<Url>,
    pub advertise_peer_urls: Vec<Url>,
    pub initial_cluster: InitialCluster,
    /// This member's name in the initial member list. It differs from `--name` if the list comes from DNS.
    pub listed_name: String,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    pub discovery: Discovery,
    /// The settings for forming or joining a cluster automatically (`--join`, `--expect`, `--forget-after`).
    pub formation: Formation,
    pub strict_reconfig_check: bool,
    pub auto_heal: bool,
    pub max_learners: u16,
    pub leader_priority: i32,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub snapshot_count: u64,
    pub checkpoint_interval_s: u64,
    pub checkpoint_max_log_mib: u64,
    pub wal_segment_mib: u64,
    pub wal_group_window_us: u64,
    pub wal_group_kib: u64,
    pub memory_mlock: bool,
    /// Period in which the background scrub verifies all files once (`--scrub-interval`). Zero turns it off.
    pub scrub_interval: Duration,
    pub snapshot_catchup_entries: u64,
    /// Restart a cluster with this member only, from its own data.
    pub force_new_cluster: bool,
    /// Verify the whole store before serving.
    pub initial_corrupt_check: bool,
    /// Interval between comparisons of the members' states. Zero turns them off.
    pub corrupt_check_time: Duration,
    /// Limit for sending snapshots to other members, in MiB per second. 0 means no limit.
    pub snapshot_rate_limit_mib: u64,
    pub slow_snapshot_timeout: Duration,
    pub cors: Vec<String>,
    pub console: Console,
    pub auth_token: AuthToken,
    pub auth_token_ttl: Duration,
    pub bcrypt_cost: u32,
    /// Certificates and encryption.
    pub tls: TlsSettings,
    /// The retention policy for automatic compaction of history (`--auto-compaction-mode` and
    /// `--auto-compaction-retention`).
    pub auto_compaction: AutoCompaction,
    /// Whether old revisions are compacted before their retention ends if they take too much of the storage
    /// quota (`--early-compaction`).
    pub early_compaction: bool,
    pub(crate) called: Called,
    pub(super) is_zap: bool,
    pub(super) compacts_by_period: bool,
    pub(super) compaction_retention: String,
    pub max_request_bytes: u32,
    /// The storage quota in bytes for keys, values and history (`--quota-backend-bytes`). 0 in this
    /// field means no limit, whereas 0 in the flag selects the default.
    pub quota_bytes: u64,
    pub max_txn_ops: u32,
    pub max_connections: u32,
    pub max_watches: u32,
    pub max_concurrent_streams: u32,
    /// Memory budget in MiB for the requests and replies of all clients. 0 means a quarter of the machine's
    /// memory, but at least ten times `--max-request-bytes`.
    pub client_memory_mib: u64,
    pub engine: Engine,
    /// The options of `--engine-trace`. The path is empty if no trace is wanted.
    pub engine_trace: TraceOptions,
    pub disk: Disk,
    /// Whether the I/O method is chosen per write: psync for short ones, `io_uring` for others
    /// (`--disk auto`).
    pub disk_auto: bool,
    /// Whether fsync is skipped, so that a power loss can destroy the data (`--unsafe-no-fsync`).
    pub unsafe_no_fsync: bool,
    pub value_compression: Compression,
    /// Whether this member compresses its traffic to other members (`--peer-compression zstd`).
    pub peer_compression: bool,
    pub workers: u16,
    pub watch_progress_interval: Duration,
    pub log_level: LogLevel,
    pub log: LogOptions,
    /// Whether `/metrics` adds a latency histogram for each gRPC method (`--metrics extensive`).
    pub extensive_metrics: bool,
    /// Duration above which a request is logged as slow (`--warning-unary-request-duration`). Zero means
    /// never.
    pub slow_request: Duration,
    /// Duration above which applying a batch of writes is logged as slow (`--warning-apply-duration`). Zero
    /// means never.
    pub slow_apply: Duration,
    pub audit: AuditOptions,
    /// `--initial-cluster` was given, so the data directory must match it.
    pub cluster_given: bool,
    /// `--initial-cluster-token` was given.
    pub token_given: bool,
    /// Warnings to log once logging works.
    pub warnings: Vec<String>,
}

impl Config {
    /// Returns how new values are stored. Both `--value-compression` and the engine's setting can turn
    /// deltas off.
    pub(crate) fn compression(&self) -> Compression {
        let flag = self.value_compression;
        // Opening the store reports an invalid setting.
        let chosen = flag.for_engine(self.engine.with_settings()).ok();
        chosen.filter(|_| flag.has_deltas()).unwrap_or(flag)
    }

    /// Returns the directory with all files of the member.
    pub(crate) fn member_dir(&self) -> PathBuf {
        self.data_dir.join(varve_raft::layout::MEMBER_DIR)
    }

    /// Returns the peer URLs that this member advertises, sorted.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        let mut urls = Vec::from_iter(self.advertise_peer_urls.iter().map(Url::to_string));
        urls.sort_unstable();
        urls
    }

    /// Returns the peer URLs of the other members in `--initial-cluster`.
    pub(crate) fn listed_peer_urls(&self) -> Vec<String> {
        let members = self.initial_cluster.members();
        let others = members.filter(|(name, _)| *name != self.listed_name);
        others.flat_map(|(_, urls)| urls.to_vec()).collect()
    }

    /// Returns the request timeout. As in etcd, it is 5 s for queueing and a slow disk, plus the
    /// time for two elections.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(5_000 + 2 * self.election_ms)
    }
}
