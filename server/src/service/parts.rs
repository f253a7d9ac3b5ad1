//! The parts of the service that are not on the path of a request.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use tokio::sync::{SetOnce, watch};
use varve_protocol::EtcdVersion;

use super::dismissal::Dismissals;
use super::loads::Loads;
use crate::config::{Console, HttpAccess};
use crate::members::peer_client::NodeStamp;
use crate::members::{Directory, FormerCluster, Leave, Presence, Wishes};
use crate::net::tls::Dialer;
use crate::telemetry::log_limit::{LogLimit, OncePerText};

/// Which member this is, and how it was built and started.
pub struct Identity {
    /// This member's name.
    pub name: String,
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// The storage engine's name.
    pub engine: &'static str,
    /// The name of the disk I/O backend in use.
    pub disk: &'static str,
    /// Whether the node fell back to another I/O backend than the one requested with `--disk`.
    pub disk_fallback: bool,
    /// The settings of log and store that are in effect, by the names of their flags.
    pub storage_settings: Vec<(&'static str, String)>,
    /// When the node started.
    pub started_at: SystemTime,
    /// The version of etcd that clients see.
    pub etcd_version: EtcdVersion,
    /// The features of this node under etcd's names, and whether each is enabled.
    pub features: [(&'static str, bool); 3],
}

/// The settings of the HTTP frontend, and the limits of its log lines.
pub struct HttpSettings {
    /// The HTTP APIs that are enabled on the client port, and the host names that requests may use.
    pub access: HttpAccess,
    /// `--cors`: the origins of web pages that may use the API. `*` stands for all.
    pub cors: Vec<String>,
    /// The mode of the web console: off, read-only or read-write (`--console`).
    pub console: Console,
    /// Whether `/metrics` adds a latency histogram for each gRPC method (`--metrics extensive`).
    pub extensive_metrics: bool,
    /// Limits log lines about failed health checks and refused HTTP requests.
    #[doc(hidden)]
    pub health_log: LogLimit,
    /// Logs the hosts and origins of refused HTTP requests.
    pub(crate) refused_log: OncePerText,
}

/// The member's lifecycle state: how it was started, and whether it is ready, stalled or stopping.
pub struct Lifecycle {
    /// Set once this member has caught up with a leader.
    pub(crate) ready: SetOnce<()>,
    /// Set once a quorum has worked without telling its features, as behind a proxy that passes only Raft.
    pub(crate) cannot_agree: SetOnce<()>,
    /// Whether this member had neither keys nor users when it started.
    pub(crate) began_empty: bool,
    /// Turns true when this member is about to stop serving, so that connections send their clients to other
    /// members.
    pub(crate) leaving: watch::Sender<bool>,
    /// Set when the node stops: it refuses new requests.
    pub draining: AtomicBool,
    /// Turns true together with `draining`. Each connection that may have finite calls holds a receiver.
    pub(super) finishing: watch::Sender<bool>,
    /// Records how often and when this member canceled all its watches because it was stalled.
    pub(crate) dismissals: Dismissals,
    /// The cluster that this node belonged to before it lost its data. Set once a member of it has connected.
    pub(crate) former_cluster: SetOnce<FormerCluster>,
    /// When this member was last told to leave its cluster at its next shutdown.
    pub(crate) retired_at: parking_lot::Mutex<Option<std::time::Instant>>,
    /// The id of the damaged member that this one replaced.
    pub healed_from: Option<u64>,
    /// Number of directories with corrupt files that earlier automatic repairs set aside, counted at startup.
    pub damaged_sets: usize,
}

/// The state with which this member finds and asks the others.
pub struct ClusterLinks {
    /// Opens connections to other members.
    pub(crate) dialer: Dialer,
    /// The identity of this running node, which it sends along with its member list.
    pub(crate) stamp: NodeStamp,
    /// Whether this node is at the peer URLs of its member.
    pub(crate) presence: Arc<Presence>,
    /// Finds the nodes that `--join` lists.
    pub(crate) directory: Option<Arc<Directory>>,
    /// Decides with the other voters when this member may go offline to rebuild corrupt data, so that a
    /// quorum remains.
    pub leave: Leave,
    /// A cache of the members' load reports.
    pub(crate) loads: Loads,
    /// This member's quota and compaction settings, which apply to the whole cluster when it leads.
    pub(crate) wishes: Wishes,
    /// The Raft election timeout (`--election-timeout`).
    pub(crate) election_timeout: Duration,
    /// The time after which a request to the replica fails.
    pub(crate) request_timeout: Duration,
}

impl Lifecycle {
    /// Returns the state of a member that has just started.
    pub(crate) fn new(began_empty: bool, healed_from: Option<u64>, damaged_sets: usize) -> Self {
        Self {
            ready: SetOnce::new(),
            cannot_agree: SetOnce::new(),
            began_empty,
            leaving: watch::Sender::new(false),
            draining: AtomicBool::new(false),
            finishing: watch::Sender::new(false),
            dismissals: Dismissals::default(),
            former_cluster: SetOnce::new(),
            retired_at: parking_lot::Mutex::default(),
            healed_from,
            damaged_sets,
        }
    }
}
