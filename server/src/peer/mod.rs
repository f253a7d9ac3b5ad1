//! Carries messages and snapshots between members over TCP, or over TLS if their URLs say so.
//!
//! Each member opens one connection to every other member for its messages, and one for
//! each snapshot that it sends. So messages do not wait behind a snapshot, and messages
//! to one member keep their order. Each member also *offers* an idle connection to every other one,
//! which uses this *reverse connection* if it cannot open its own. So it is enough that one of two
//! members reaches the other.
//!
//! Invariants:
//! - Messages to a member arrive in order or not at all. Unsent messages of a broken
//!   connection are dropped, and a replaced connection delivers nothing more.
//! - A connection is replaced if its receiver stops answering, and never because it is slow.
//! - The queue to a member is bounded in bytes. If it is full, messages are dropped and
//!   the member is reported as unreachable. Raft sends them again.
//! - With certificates, a connection carries messages only for the member whose peer URLs the
//!   other side's certificate names.
//! - Once this member has applied a rise of the cluster version, it exchanges no more messages with
//!   a member that does not support that version.

mod accept;
mod compression;
mod frame_writer;
mod handshake;
mod link;
mod liveness;
mod offer;
mod pace;
mod snapshot_in;
mod snapshot_out;
mod thread;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;
use varve_client::tls::Stream;
use varve_protocol::peer::Refusal;
use varve_raft::{Membership, NodeHandle, SnapshotStream, Transport};
use varve_types::ClusterVersion;

use crate::members::{Presence, check_follows};
use crate::net::tls::Dialer;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::{Metrics, add};
use crate::tuning::WARNING_INTERVAL;
use compression::FramePacker;
use handshake::PeerError;
use link::PeerLink;
use pace::SendPace;

pub(crate) use accept::PeerPort;
pub(crate) use thread::{CoreThread, RuntimeThread};

/// Maximum number of unknown peers (connecting, but not yet in the membership) whose URLs are remembered.
const MAX_NEWCOMERS: usize = 64;

/// The state that the parts of the transport share.
pub(crate) struct TransportState {
    /// The async runtime on which snapshot transfers run.
    runtime: Handle,
    /// The async runtime on which the connections for Raft messages run.
    core_thread: Handle,
    metrics: Arc<Metrics>,
    dialer: Dialer,
    presence: Arc<Presence>,
    /// The handle of the local Raft replica, set once it runs. Nothing is sent before that.
    node: OnceLock<NodeHandle>,
    log_limit: LogLimit,
    /// Limits the rate of all outgoing snapshots together.
    snapshot_pace: SendPace,
    /// The Raft election timeout (`--election-timeout`).
    election_timeout: Duration,
    /// Whether this member compresses the snapshots that it sends (`--peer-compression`).
    may_compress: bool,
    /// Peer URLs of connecting members that are not in the membership yet.
    newcomers: Mutex<HashMap<u64, Vec<String>>>,
    /// The latest reverse connection from each member, by member id. A member opens one in case this node
    /// cannot connect to it.
    offered: Mutex<HashMap<u64, Stream>>,
    /// Counts changes of the membership.
    changes: watch::Sender<u64>,
}

impl TransportState {
    /// Returns the cluster's id, or 0 before the replica runs.
    fn cluster_id(&self) -> u64 {
        self.node.get().map_or(0, NodeHandle::cluster_id)
    }

    /// Returns this member's id, or 0 before the replica runs.
    fn member_id(&self) -> u64 {
        self.node.get().map_or(0, NodeHandle::member_id)
    }

    /// Returns a member's peer URLs from the newest membership.
    fn urls_of(&self, member: u64) -> Vec<String> {
        let members = self.node.get().map(NodeHandle::members);
        let known = members.and_then(|members| Some(members.get(member)?.peer_urls.clone()));
        known
            .or_else(|| self.newcomers().get(&member).cloned())
            .unwrap_or_default()
    }

    /// Returns this member's own peer URLs, as far as they fit into a hello. The data of an
    /// earlier release may have URLs of any length.
    fn own_urls(&self) -> Vec<String> {
        varve_raft::fitting_urls(&self.urls_of(self.member_id())).to_vec()
    }

    /// Fails if a member that supports cluster versions only up to `follows` is too old for this
    /// cluster.
    fn check_follows(&self, follows: ClusterVersion) -> Result<(), PeerError> {
        let Some(node) = self.node.get().filter(|_| follows < ClusterVersion::NEWEST) else {
            return Ok(());
        };
        let checked = check_follows(follows, &node.members());
        checked.map_err(|error| PeerError::Refused(Refusal::Other(error.to_string())))
    }

    /// Returns the bytes to send for `frame`, compressed with the connection's `packer` if
    /// compression is allowed.
    fn packed<'f>(&self, packer: &'f mut FramePacker, frame: &'f [u8]) -> &'f [u8] {
        if !self.may_compress {
            return frame;
        }
        let packed = packer.pack(frame);
        let saved = frame.len().saturating_sub(packed.len());
        add(&self.metrics.peer_saved_bytes, saved as u64);
        packed
    }

    fn newcomers(&self) -> MutexGuard<'_, HashMap<u64, Vec<String>>> {
        self.newcomers.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn offered(&self) -> MutexGuard<'_, HashMap<u64, Stream>> {
        self.offered.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Handles a refusal by member `by`. If the reason is that this member was removed, tells the
    /// replica.
    fn refused_by(&self, by: u64, error: &PeerError) {
        if let PeerError::RefusedByPeer(Refusal::Removed { member }) = error
            && *member == self.member_id()
            && let Some(node) = self.node.get()
        {
            node.told_removed(by);
        }
    }

    /// Tells the Raft replica that a member's process is down: its connection has broken, and new
    /// connections are refused.
    fn down(&self, member: u64) {
        if let Some(node) = self.node.get() {
            node.peer_down(member);
        }
    }

    fn unreachable(&self, member: u64) {
        if let Some(node) = self.node.get() {
            node.peer_unreachable(member);
        }
    }
}

/// The transport between members.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<TransportState>,
}

impl Peers {
    /// Creates a transport. Snapshots are sent on `runtime`, messages on `core_thread`. All
    /// outgoing snapshots together are limited to `snapshot_bytes_per_second`, where 0 means
    /// no limit.
    pub(crate) fn new(
        runtime: Handle,
        core_thread: Handle,
        metrics: Arc<Metrics>,
        dialer: Dialer,
        snapshot_bytes_per_second: u64,
        election_timeout: Duration,
        may_compress: bool,
    ) -> Self {
        Self {
            shared: Arc::new(TransportState {
                runtime,
                core_thread,
                metrics,
                dialer,
                presence: Arc::default(),
                node: OnceLock::new(),
                log_limit: LogLimit::new(WARNING_INTERVAL),
                snapshot_pace: SendPace::new(snapshot_bytes_per_second),
                election_timeout,
                may_compress,
                newcomers: Mutex::default(),
                offered: Mutex::default(),
                changes: watch::Sender::new(0),
            }),
        }
    }

    /// Returns the runtime of the thread that handles all peer traffic except Raft messages.
    pub fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Returns the presence state, which decides whether this node may connect to other members.
    pub(crate) fn presence(&self) -> Arc<Presence> {
        Arc::clone(&self.shared.presence)
    }

    /// Returns the sending half of the transport, which the Raft replica uses.
    pub(crate) fn transport(&self) -> Box<dyn Transport> {
        Box::new(Outgoing {
            shared: Arc::clone(&self.shared),
            links: HashMap::new(),
            urls: HashMap::new(),
        })
    }

    /// Sets the replica that receives messages.
    pub(crate) fn set_node(&self, node: NodeHandle) {
        // Setting cannot fail, because a node sets its replica only once.
        let _ = self.shared.node.set(node);
    }
}

/// The sending half of the transport, which the Raft replica uses.
struct Outgoing {
    shared: Arc<TransportState>,
    links: HashMap<u64, Arc<PeerLink>>,
    /// The peer URLs of each member as of the last membership change, to detect changed URLs.
    urls: HashMap<u64, Vec<String>>,
}

impl Transport for Outgoing {
    fn send(&mut self, to: u64, messages: Vec<Bytes>) {
        self.links
            .entry(to)
            .or_insert_with(|| PeerLink::start(&self.shared, to))
            .push(messages);
    }

    fn members_changed(&mut self, members: &Membership) {
        self.links.retain(|id, link| {
            let is_removed = members.is_removed(*id);
            if is_removed {
                link.close();
            }
            !is_removed
        });
        let urls: HashMap<_, _> = members
            .members()
            .map(|member| (member.id, member.peer_urls.clone()))
            .collect();
        for (id, former) in &self.urls {
            let has_moved = urls.get(id).is_some_and(|urls| urls != former);
            if let (true, Some(link)) = (has_moved, self.links.get(id)) {
                link.reconnect();
            }
        }
        self.urls = urls;
        self.shared
            .newcomers()
            .retain(|id, _| members.get(*id).is_none() && !members.is_removed(*id));
        self.shared
            .offered()
            .retain(|id, _| !members.is_removed(*id));
        self.shared.changes.send_modify(|count| *count += 1);
    }

    fn send_snapshot(&mut self, to: u64, stream: Box<dyn SnapshotStream>) {
        let shared = Arc::clone(&self.shared);
        self.shared
            .runtime
            .spawn(async move { snapshot_out::send(&shared, to, stream).await });
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        for link in self.links.values() {
            link.close();
        }
    }
}
