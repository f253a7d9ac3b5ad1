//! The state that all connections of a node share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use varve_engine::mvcc::{Limits, MvccError, View};
use varve_protocol::WireError;
use varve_raft::{NodeHandle, is_damaged_store};
use varve_types::{ApiError, ResponseHeader};

use super::coordination::Queues;
use super::parts::{ClusterLinks, HttpSettings, Identity, Lifecycle};
use crate::history::paging::Paging;
use crate::history::watch::Hub;
use crate::login::Login;
use crate::memory::{Account, ClientMemory};
use crate::telemetry::audit::AuditLog;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::slow_log::SlowLog;

/// Limits for client requests.
#[derive(Debug, Clone, Copy)]
pub struct RequestLimits {
    /// Maximum size in bytes of a client request (`--max-request-bytes`).
    pub request_bytes: usize,
    /// The limits on the number of compares and operations in a transaction (`--max-txn-ops`).
    pub store: Limits,
    /// Minimum time to live of a lease in seconds: one and a half election timeouts.
    pub least_lease_ttl: i64,
    /// Interval between progress notifications of an idle watch (`--watch-progress-notify-interval`).
    pub progress_interval: Duration,
}

/// The state of a node that all its connections share, and on which requests are executed.
pub struct Service {
    /// Which member this is, and how it was built and started.
    pub identity: Identity,
    /// The HTTP frontend's settings, and the rate limiters for its warnings.
    pub http: HttpSettings,
    pub(crate) certificates: crate::net::tls::Certificates,
    /// The member's lifecycle state: whether it is ready, stalled or stopping, and whether it replaced a
    /// corrupt member.
    pub lifecycle: Lifecycle,
    /// State for talking to other members outside Raft: connecting, discovery, load reports and the
    /// coordination of repairs.
    pub cluster: ClusterLinks,

    // The components that a request passes through.
    /// The handle for requests to the local Raft node.
    pub node: NodeHandle,
    /// The open watches.
    #[doc(hidden)]
    pub hub: Arc<Hub>,
    /// The passwords and tokens of clients.
    pub login: Arc<Login>,
    /// The locks and elections for which clients wait.
    pub queues: Queues,
    /// Tracks paginated range reads, so that their revisions stay readable after a compaction.
    pub paging: Arc<Paging>,
    /// The memory budget that all client connections share.
    pub memory: Arc<ClientMemory>,
    /// Counters for `/metrics`.
    pub metrics: Arc<Metrics>,
    /// Logs slow requests.
    #[doc(hidden)]
    pub slow_log: SlowLog,
    /// Limits for client requests.
    pub limits: RequestLimits,
    /// Whether transactions are proposed with compressed values. Both flags that turn compression off prevent it.
    pub(crate) compresses_proposals: bool,
    /// Time for which a client may read nothing of a snapshot (`--slow-snapshot-timeout`). After it, the
    /// transfer is aborted if it makes the store grow or delays another snapshot.
    pub(crate) slow_snapshot_timeout: Duration,
    /// The directory for the temporary file of a snapshot in etcd's format. The mutex allows one such export
    /// at a time.
    pub(crate) exports: Arc<tokio::sync::Mutex<PathBuf>>,
    /// The audit log, if there is one.
    #[doc(hidden)]
    pub audit: Option<Arc<AuditLog>>,
    /// Maximum number of concurrent gRPC calls per connection (`--max-concurrent-streams`).
    pub max_streams: u32,
}

impl Service {
    /// Returns the header of a reply from the state at `revision`.
    pub fn header(&self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            revision,
            raft_term,
        }
    }

    /// Returns a header with this member's current revision, for a reply that is not based on a
    /// particular revision.
    pub(crate) fn own_header(&self) -> ResponseHeader {
        self.header(self.node.view().revision(), self.term())
    }

    /// Opens an account for the memory of a connection or a reply.
    pub(crate) fn account(&self) -> Arc<Account> {
        Account::new(&self.memory, &self.metrics)
    }

    /// Returns the id of the damaged member that this member replaces, until this member is
    /// promoted to voter.
    pub(crate) fn healing(&self) -> Option<u64> {
        let known = self.node.members();
        // Trust the membership only once an entry is applied. Until the first snapshot arrives,
        // this node only has the membership that other members have reported.
        let votes = known
            .get(self.identity.member_id)
            .is_some_and(|own| !own.is_learner && self.node.status().applied_index > 0);
        self.lifecycle.healed_from.filter(|_| !votes)
    }

    /// Returns the current Raft term.
    pub fn term(&self) -> u64 {
        self.node.term()
    }

    /// Converts a store error for the client. Unexpected errors are logged. Damage also
    /// starts healing.
    pub(crate) fn wire_error(&self, error: &MvccError, view: &View) -> WireError {
        match error.api() {
            Some(ApiError::Compacted) => WireError::compacted(view.compacted()),
            Some(error) => error.into(),
            None => {
                tracing::error!("cannot read from the store: {error}");
                if is_damaged_store(error) {
                    self.node.report_damage(error.to_string());
                }
                WireError::internal(error.to_string())
            }
        }
    }
}
