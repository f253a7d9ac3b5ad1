//! Assembles a node: its threads, the replica, the service and its tasks.

use std::sync::Arc;

use tokio::task::JoinSet;
use varve_raft::{Node, NodeHandle, RaftError};

use super::error::NodeError;
use super::node::RunningNode;
use super::own_urls::{self, FlagUrls};
use super::ports::Ports;
use super::settings::{client_memory, cluster_links, http_settings, identity, request_limits};
use super::storage::Storage;
use super::{agreement, auto_compaction, force_new_cluster, formation, founder, quota, restored};
use crate::config::Config;
use crate::history::watch::{Feed, Hub};
use crate::login::Login;
use crate::peer::{CoreThread, Peers, RuntimeThread};
use crate::runtime::task::boxed;
use crate::runtime::wakes::Courier;
use crate::service::{
    Lifecycle, Queues, Service, dismiss_clients, get_ready, recheck_watches, share_tokens,
};
use crate::telemetry::audit::{AuditLog, AuditOptions};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::slow_log::SlowLog;
use crate::tuning::FORCED_MEMBER_POLL_INTERVAL;

impl RunningNode {
    /// Starts the replica, the service and its tasks, and accepts connections.
    pub(super) async fn open(
        config: &Config,
        mut raft: varve_raft::Config,
        storage: &Storage,
        ports: &Ports,
        login: &Arc<Login>,
    ) -> Result<Self, NodeError> {
        let audit = open_audit_log(&config.audit, &mut raft)?;
        let metrics = Arc::new(Metrics::default());
        let hub = Hub::new(config.max_watches);
        let failed = |action| move |source| NodeError::Process { action, source };
        let no_thread = failed("cannot start the threads for members");
        let core_thread = CoreThread::start().map_err(no_thread)?;
        // The peer port has its own thread, so that busy clients do not delay handshakes, snapshots
        // and requests for the member list.
        let peer_thread = RuntimeThread::start("varve-peer").map_err(no_thread)?;
        let peers = Peers::new(
            peer_thread.handle().clone(),
            core_thread.handle().clone(),
            Arc::clone(&metrics),
            ports.dialer.clone(),
            config.snapshot_rate_limit_mib << 20,
            raft.election_timeout,
            config.peer_compression,
        );
        let healed_from = varve_raft::healed_from(&raft);
        let damaged_sets = count_damaged_sets(&raft)?;
        let paging = Arc::default();
        let courier = Courier::start().map_err(failed("cannot create a pair of sockets"))?;
        let feed = Feed::new(
            Arc::clone(&hub),
            Arc::clone(&paging),
            audit.clone(),
            courier,
        );
        let node = start_replica(raft, &peers, feed, &core_thread).await?;
        let handle = node.handle().clone();
        if config.force_new_cluster {
            until_alone(&handle).await;
        }
        let began_empty = handle.view().revision() == 1 && handle.auth().revision() == 1;
        peers.set_node(handle.clone());

        let identity = identity(config, storage, &handle);
        let http = http_settings(config);
        let cluster = cluster_links(config, &ports.dialer, handle.member_id(), peers.presence());
        let service = Arc::new(Service {
            identity,
            http,
            certificates: ports.certificates(),
            lifecycle: Lifecycle::new(began_empty, healed_from, damaged_sets),
            cluster,
            node: handle,
            hub,
            login: Arc::clone(login),
            queues: Queues::default(),
            paging,
            memory: client_memory(config),
            metrics,
            slow_log: SlowLog::new(config.slow_request),
            limits: request_limits(config),
            compresses_proposals: config.compression().has_deltas() && config.peer_compression,
            slow_snapshot_timeout: config.slow_snapshot_timeout,
            exports: Arc::new(config.member_dir().into()),
            audit,
            max_streams: config.max_concurrent_streams,
        });
        let mut tasks = start_tasks(&service);
        serve_ports(config, ports, &peers, &service, &mut tasks).await?;
        Ok(Self {
            node,
            service,
            tasks,
            _core_thread: core_thread,
            _peer_thread: peer_thread,
            data_dir: None,
            created: None,
        })
    }
}

/// Opens the data directory, and runs the replica on its thread.
async fn start_replica(
    raft: varve_raft::Config,
    peers: &Peers,
    feed: Feed,
    core_thread: &CoreThread,
) -> Result<Node, NodeError> {
    let transport = peers.transport();
    let watchers = Box::new(feed);
    let wake = core_thread.waker();
    let starting =
        tokio::task::spawn_blocking(move || Node::start_with_core(raft, transport, watchers, wake));
    let started = starting.await;
    let (core, node) = started.map_err(|error| RaftError::Stopped(error.to_string()))??;
    core_thread.run(core);
    Ok(node)
}

/// Starts accepting connections from members, and then from clients.
async fn serve_ports(
    config: &Config,
    ports: &Ports,
    peers: &Peers,
    service: &Arc<Service>,
    tasks: &mut JoinSet<()>,
) -> Result<(), NodeError> {
    let action = "cannot accept connections";
    let failed = |source| NodeError::Process { action, source };
    ports.serve_members(peers, service, tasks).map_err(failed)?;
    founder::wait_for_calls(config, &service.node).await;
    restored::expect_no_split(config, service).await?;
    tasks.spawn(boxed(own_urls::run(
        Arc::clone(service),
        FlagUrls::of(config),
    )));
    ports
        .serve_clients(config, peers, service, tasks)
        .map_err(failed)
}

/// Waits until a node with `--force-new-cluster` is the only member of its cluster. Until then, it
/// must not exchange entries with the other members.
async fn until_alone(handle: &NodeHandle) {
    while handle.members().members().count() > 1 && handle.failure().is_none() {
        tokio::time::sleep(FORCED_MEMBER_POLL_INTERVAL).await;
    }
}

/// Starts the node's background tasks.
fn start_tasks(service: &Arc<Service>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(boxed(Arc::clone(&service.hub).run()));
    tasks.spawn(boxed(get_ready(Arc::clone(service))));
    tasks.spawn(boxed(dismiss_clients(Arc::clone(service))));
    tasks.spawn(boxed(recheck_watches(Arc::clone(service))));
    tasks.spawn(boxed(share_tokens(Arc::clone(service))));
    tasks.spawn(boxed(agreement::run(Arc::clone(service))));
    tasks.spawn(boxed(quota::report(Arc::clone(service))));
    tasks.spawn(boxed(auto_compaction::run(Arc::clone(service))));
    tasks.spawn(boxed(formation::remove_the_gone(Arc::clone(service))));
    tasks
}

/// Opens the audit log, if one is configured, and arranges for `--force-new-cluster` to record its
/// removal of the other members there.
fn open_audit_log(
    options: &AuditOptions,
    raft: &mut varve_raft::Config,
) -> Result<Option<Arc<AuditLog>>, NodeError> {
    let Some(opened) = start_audit_log(options)? else {
        return Ok(None);
    };
    let audited = |check| force_new_cluster::audited(check, Arc::clone(&opened));
    raft.force_new_cluster = raft.force_new_cluster.take().map(audited);
    Ok(Some(opened))
}

pub(super) fn start_audit_log(options: &AuditOptions) -> Result<Option<Arc<AuditLog>>, NodeError> {
    let path = options.path.clone();
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let opened = AuditLog::start(options).map(Some);
    opened.map_err(|source| NodeError::Audit { path, source })
}

/// Counts the sets of damaged files that healing has left behind, and logs them.
fn count_damaged_sets(raft: &varve_raft::Config) -> Result<usize, RaftError> {
    let sets = varve_raft::set_aside(raft)?;
    if !sets.is_empty() {
        tracing::warn!(
            "{} has {} sets of damaged files ({}); remove them when they are no longer needed",
            raft.data_dir.display(),
            sets.len(),
            sets.join(", ")
        );
    }
    Ok(sets.len())
}
