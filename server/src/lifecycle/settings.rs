//! Translates the node's flags into the settings of its parts.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use varve_engine::btree;
use varve_engine::mvcc::Limits;
use varve_engine::wal::GroupCommit;
use varve_raft::{InitialCluster, NodeHandle};

use super::storage::lock_in_memory;
use crate::config::{ClusterState, Config, join};
use crate::lifecycle::data_dir::DataDir;
use crate::lifecycle::ports::Ports;
use crate::lifecycle::storage::Storage;
use crate::lifecycle::{force_new_cluster, restored};
use crate::members::peer_client::NodeStamp;
use crate::members::{Directory, Leave, Presence, Wishes};
use crate::memory::{ClientMemory, memory_bytes, replica_bytes};
use crate::net::tls::Dialer;
use crate::service::{ClusterLinks, HttpSettings, Identity, Loads, RequestLimits, random_id};
use crate::telemetry::log_limit::{LogLimit, OncePerText};
use crate::tuning::{WARNING_INTERVAL, WATCH_PROGRESS_INTERVAL_MIN};

pub(super) fn identity(config: &Config, storage: &Storage, node: &NodeHandle) -> Identity {
    Identity {
        name: config.name.clone(),
        cluster_id: node.cluster_id(),
        member_id: node.member_id(),
        engine: config.engine.name(),
        disk: storage.disk.name(),
        disk_fallback: storage.fallback.is_some(),
        storage_settings: storage_settings(config, storage),
        started_at: SystemTime::now(),
        etcd_version: config.etcd_version,
        features: features(config),
    }
}

/// Returns the settings of log and store that are in effect, by the names of their flags. The page
/// size has no flag, because the build chooses it.
fn storage_settings(config: &Config, storage: &Storage) -> Vec<(&'static str, String)> {
    let disk = match storage.disk.name() {
        "uring" if config.disk_auto => "auto",
        name => name,
    };
    let numbers = [
        ("wal-group-window-us", config.wal_group_window_us),
        ("wal-group-kib", config.wal_group_kib),
        ("wal-segment-mib", config.wal_segment_mib),
        ("checkpoint-interval-s", config.checkpoint_interval_s),
        ("checkpoint-max-log-mib", config.checkpoint_max_log_mib),
    ];
    let names = [("engine", config.engine.with_settings()), ("disk", disk)];
    let names = names.map(|(flag, name)| (flag, name.to_owned()));
    let numbers = numbers.map(|(flag, number)| (flag, number.to_string()));
    let mut settings = Vec::from_iter(names.into_iter().chain(numbers));
    if config.engine.name() == btree::NAME {
        settings.push(("page-kib", (btree::page::PAGE_BYTES >> 10).to_string()));
    }
    settings
}

pub(super) fn http_settings(config: &Config) -> HttpSettings {
    HttpSettings {
        access: config.http.clone(),
        cors: config.cors.clone(),
        console: config.console,
        extensive_metrics: config.extensive_metrics,
        health_log: LogLimit::new(WARNING_INTERVAL),
        refused_log: OncePerText::default(),
    }
}

pub(super) fn cluster_links(
    config: &Config,
    dialer: &Dialer,
    member: u64,
    presence: Arc<Presence>,
) -> ClusterLinks {
    let listed = config
        .initial_cluster
        .membership(&config.initial_cluster_token);
    ClusterLinks {
        stamp: NodeStamp {
            member,
            start: random_id(),
            listed: listed.map_or(0, |listed| listed.cluster_id()),
        },
        presence,
        dialer: dialer.clone(),
        directory: Directory::new(config),
        leave: Leave::default(),
        loads: Loads::default(),
        wishes: Wishes::of(config),
        election_timeout: Duration::from_millis(config.election_ms),
        request_timeout: config.request_timeout(),
    }
}

fn features(config: &Config) -> [(&'static str, bool); 3] {
    [
        ("CompactHashCheck", !config.corrupt_check_time.is_zero()),
        ("InitialCorruptCheck", config.initial_corrupt_check),
        ("LeaseCheckpoint", true),
    ]
}

pub(super) fn client_memory(config: &Config) -> Arc<ClientMemory> {
    ClientMemory::new(match config.client_memory_mib {
        0 => ClientMemory::default_bytes(memory_bytes(), config.max_request_bytes as usize),
        mib => (mib << 20) as usize,
    })
}

pub(super) fn request_limits(config: &Config) -> RequestLimits {
    RequestLimits {
        request_bytes: config.max_request_bytes as usize,
        store: Limits {
            max_txn_ops: config.max_txn_ops as usize,
        },
        least_lease_ttl: (3 * config.election_ms).div_ceil(2000) as i64,
        progress_interval: (config.watch_progress_interval).max(WATCH_PROGRESS_INTERVAL_MIN),
    }
}

pub(super) fn raft_config(
    config: &Config,
    data_dir: &DataDir,
    storage: &Storage,
    ports: &Ports,
) -> varve_raft::Config {
    // Without `--initial-cluster` and `--initial-cluster-token`, the data directory defines the
    // cluster. A member that joined an existing cluster got its id from that cluster, never from
    // the flags.
    let joined = config.initial_cluster_state == ClusterState::Existing;
    let named = !data_dir.has_member() || ((config.cluster_given || config.token_given) && !joined);
    let initial_cluster = if named {
        config.initial_cluster.clone()
    } else {
        InitialCluster::single("", join(&config.advertise_peer_urls))
    };
    let compression = config.compression();
    let by_setting = compression.for_engine(config.engine.with_settings());
    if by_setting.is_ok_and(|it| it != compression) {
        tracing::warn!(
            "ignoring the engine's setting deltas=true: --value-compression is not delta"
        );
    }
    let trace = Some(config.engine_trace.clone()).filter(|it| !it.path.as_os_str().is_empty());
    let mut open_store = storage.recording_opener(config.engine, compression, trace);
    if config.memory_mlock {
        let open = open_store;
        open_store = Arc::new(move |path| open(path).inspect(lock_in_memory));
    }
    let usual = varve_raft::Config::new(data_dir.path(), Arc::clone(&storage.disk), open_store);
    let most_bytes = replica_bytes(memory_bytes(), config.max_request_bytes as usize);
    varve_raft::Config {
        log_cache_bytes: usual.log_cache_bytes.min(most_bytes),
        max_pending_bytes: usual.max_pending_bytes.min(most_bytes),
        name: config.listed_name.clone(),
        wal_dir: config.wal_dir.clone(),
        advertise_peer_urls: config.peer_urls(),
        initial_cluster,
        strict_reconfig_check: config.strict_reconfig_check,
        max_learners: config.max_learners.into(),
        leader_priority: config.leader_priority,
        initial_cluster_token: config.initial_cluster_token.clone(),
        heartbeat_interval: Duration::from_millis(config.heartbeat_ms),
        election_timeout: Duration::from_millis(config.election_ms),
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        snapshot_count: config.snapshot_count,
        checkpoint_max_bytes: config.checkpoint_max_log_mib.saturating_mul(1 << 20),
        checkpoint_interval: Duration::from_secs(config.checkpoint_interval_s),
        wal_segment_bytes: config.wal_segment_mib << 20,
        group_commit: GroupCommit {
            window: Duration::from_micros(config.wal_group_window_us),
            max_bytes: (config.wal_group_kib as usize) << 10,
        },
        scrub_interval: config.scrub_interval,
        corrupt_check_time: config.corrupt_check_time,
        force_new_cluster: config
            .force_new_cluster
            .then(|| force_new_cluster::check_others(ports.dialer.clone())),
        check_restored: Some(restored::check(config, ports)),
        initial_corrupt_check: config.initial_corrupt_check,
        slow_apply: config.slow_apply,
        ..usual
    }
}
