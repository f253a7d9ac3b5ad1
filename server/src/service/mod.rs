//! The state that all connections of a node share, and the requests it answers directly.

mod calls;
mod coordination;
mod gate;
mod history;
mod leases;
mod loads;
mod local_watch;
pub(crate) mod membership;
mod room;
pub(crate) mod snapshots;
mod token_uses;
mod users;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::oneshot;
use varve_engine::mvcc::{Limits, MvccError, SpaceQuery, View};
use varve_protocol::{
    ErrorCode, HashKvRequest, HashKvResponse, HelloResponse, SpaceLine, SpaceRequest,
    SpaceResponse, StatusResponse, WireError,
};
use varve_raft::{NodeHandle, Responder, is_damaged_store};
use varve_types::{AlarmRequest, AlarmResponse, ApiError, ClusterVersion, ResponseHeader};

use crate::VERSION;
use crate::audit::AuditLog;
use crate::config::{Console, HttpAccess};
use crate::log_limit::{LogLimit, OncePerText};
use crate::login::Login;
use crate::members::{Directory, Leave, Wishes};
use crate::memory::ClientMemory;
use crate::metrics::Metrics;
use crate::paging::Paging;
use crate::slow_log::SlowLog;
use crate::tls::Dialer;
use crate::watch::Hub;

pub(crate) use calls::{Announcements, Written, propose_own, random_id};
pub use coordination::GivesUp;
pub(crate) use coordination::{Queues, first_in};
pub use gate::Gate;
pub(crate) use gate::{Guarded, Needs, learn_rights, recheck_watches};
pub(crate) use history::history;
pub(crate) use leases::lease_keys;
pub(crate) use loads::Loads;
pub(crate) use local_watch::LocalWatch;
pub(crate) use room::{keep, kept_soon};
pub(crate) use token_uses::share_tokens;

/// A reply with its header.
pub(crate) type Answer<T> = Result<(ResponseHeader, T), WireError>;

/// Limit of lines in one reply to a space request. They take a few milliseconds.
const MAX_SPACE_LINES: usize = 256;

/// Makes a request of the node and waits for the answer.
pub(crate) async fn ask<T: Send + 'static>(
    request: impl FnOnce(Responder<T>),
) -> Result<T, ApiError> {
    let (sender, receiver) = oneshot::channel();
    request(Responder::new(move |answer| {
        // The caller may have given up.
        let _ = sender.send(answer);
    }));
    receiver.await.unwrap_or(Err(ApiError::Stopped))
}

/// Limits for client requests.
#[derive(Debug, Clone, Copy)]
pub struct RequestLimits {
    /// `--max-request-bytes`.
    pub request_bytes: usize,
    /// Limits that the store checks.
    pub store: Limits,
    /// Least time to live of a lease in seconds: one and a half election timeouts.
    pub least_lease_ttl: i64,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
}

/// The node as its connections see it.
pub struct Service {
    /// The replica's handle.
    pub node: NodeHandle,
    /// The open watches.
    pub hub: Arc<Hub>,
    /// The passwords and tokens of clients.
    pub login: Arc<Login>,
    /// The locks and elections for which clients wait.
    pub queues: Queues,
    /// Old revisions that clients read page by page.
    pub paging: Arc<Paging>,
    /// The memory that connections share.
    pub memory: Arc<ClientMemory>,
    /// Counters for `/metrics`.
    pub metrics: Arc<Metrics>,
    /// `--metrics extensive`: histograms of all requests.
    pub extensive_metrics: bool,
    /// Logs slow requests.
    pub slow_log: SlowLog,
    /// etcd's names of features that this node has, and whether each is on.
    pub features: [(&'static str, bool); 3],
    /// Limits for client requests.
    pub limits: RequestLimits,
    /// This member's flags for the history of the whole cluster.
    pub(crate) wishes: Wishes,
    /// `--election-timeout`.
    pub(crate) election_timeout: Duration,
    /// The directory for a snapshot in etcd's format, which is locked while it holds one.
    pub(crate) exports: Arc<tokio::sync::Mutex<PathBuf>>,
    /// The audit log, if there is one.
    pub audit: Option<Arc<AuditLog>>,
    /// `--cors`: the origins of web pages that may use the API. `*` stands for all.
    pub cors: Vec<String>,
    /// The parts of HTTP on the client port that can be switched off.
    pub http: HttpAccess,
    /// `--console`.
    pub console: Console,
    /// How busy the members are.
    pub(crate) loads: Loads,
    /// This member's name.
    pub name: String,
    /// The storage engine's name.
    pub engine: &'static str,
    /// The disk's name.
    pub disk: &'static str,
    /// Whether another disk was asked for.
    pub disk_fallback: bool,
    /// Limits log lines about failed health checks and refused HTTP requests.
    pub health_log: LogLimit,
    /// Logs the hosts and origins of refused HTTP requests.
    pub(crate) refused_log: OncePerText,
    /// When the node started.
    pub started_at: SystemTime,
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Set when the node stops: it refuses new requests.
    pub draining: AtomicBool,
    /// See [`Service::has_known_rights`].
    pub(crate) has_known_rights: AtomicBool,
    /// Coordinates which damaged member may leave to heal.
    pub leave: Leave,
    /// Finds the nodes that `--join` lists.
    pub(crate) directory: Option<Arc<Directory>>,
    /// Opens connections to other members.
    pub(crate) dialer: Dialer,
    /// The id of the damaged member that this one replaced.
    pub healed_from: Option<u64>,
    /// How many sets of damaged files the data directory had at the start.
    pub damaged_sets: usize,
}

impl Service {
    /// Returns the header of a reply from the state at `revision`.
    pub fn header(&self, revision: i64, raft_term: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term,
        }
    }

    /// Refuses new requests from now on.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Returns whether new requests are refused.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Returns the id of the damaged member that this one replaces, until this one has
    /// its vote.
    pub fn healing(&self) -> Option<u64> {
        let known = self.node.members();
        // Before the first snapshot arrives, the membership is the one reported by other
        // members.
        let votes = known
            .get(self.member_id)
            .is_some_and(|own| !own.is_learner && self.node.status().applied_index > 0);
        self.healed_from.filter(|_| !votes)
    }

    /// Returns the current Raft term.
    pub fn term(&self) -> u64 {
        self.node.term()
    }

    /// Converts a store error for the client. Unexpected errors are logged. Damage also
    /// starts healing.
    pub fn wire_error(&self, error: &MvccError, view: &View) -> WireError {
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

    /// Returns the reply to a hello.
    pub fn hello(&self) -> HelloResponse {
        HelloResponse {
            server_version: ClusterVersion::NEWEST.tag(VERSION),
            cluster_version: self.node.members().cluster_version().tag(VERSION),
            member_name: self.name.clone(),
            max_request_bytes: self.limits.request_bytes as u64,
        }
    }

    /// Returns the store's hash at the requested revision.
    pub fn hash_kv(
        &self,
        view: &View,
        request: &HashKvRequest,
    ) -> Result<HashKvResponse, MvccError> {
        let started = Instant::now();
        let hash = view.hash_at(request.revision)?;
        let [newest, older] = &self.metrics.hash_times;
        let (times, hash_revision) = match request.revision {
            ..=0 => (newest, view.revision()),
            revision => (older, revision),
        };
        times.observe(started.elapsed(), 1);
        Ok(HashKvResponse {
            hash,
            hash_revision,
            compact_revision: view.compacted(),
        })
    }

    /// Returns the alarms that match `request`.
    pub fn alarms(&self, request: &AlarmRequest) -> AlarmResponse {
        let members = self.node.members();
        let alarms = members.alarms().filter(|alarm| request.matches(alarm));
        AlarmResponse {
            alarms: alarms.copied().collect(),
        }
    }

    /// Returns the reply to a status request.
    pub fn status(&self) -> StatusResponse {
        let mut status = self.node.status();
        if let Some(damaged) = self.healing() {
            status.errors.push(format!(
                "HEALING: member {damaged:x} was damaged; {:x} is in its place and catches up as \
                 a learner",
                self.member_id
            ));
        }
        let stats = self.node.backend().stats();
        let quota = self.node.members().quota();
        StatusResponse {
            version: VERSION.to_owned(),
            storage_version: VERSION.to_owned(),
            engine: self.engine.to_owned(),
            db_size: signed(stats.file_bytes),
            db_size_in_use: signed(stats.used_bytes),
            db_size_quota: signed(quota.map_or(0, |quota| quota.bytes)),
            leader: status.leader,
            raft_index: status.commit_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            is_learner: status.is_learner,
            errors: status.errors,
        }
    }
}

/// Returns the refusal of a key, or of a name that becomes part of one.
pub(crate) fn too_long(what: &str, most_bytes: usize) -> WireError {
    let error = ApiError::RequestTooLarge;
    let text = format!("{error}: the {what} is too long, it may have at most {most_bytes} bytes");
    WireError::new(ErrorCode::Api(error), text)
}

/// Returns how much space the keys take, by path component.
pub fn space(view: &View, request: &SpaceRequest<'_>) -> Result<SpaceResponse, MvccError> {
    let query = SpaceQuery {
        prefix: request.prefix,
        separator: request.separator,
        depth: request.depth as usize,
        after: request.after,
    };
    let limit = match request.limit as usize {
        0 => MAX_SPACE_LINES,
        limit => limit.min(MAX_SPACE_LINES),
    };
    let mut reply = SpaceResponse::default();
    view.space(&query, &mut |line| {
        if reply.lines.len() == limit {
            reply.more = true;
            return ControlFlow::Break(());
        }
        reply.lines.push(SpaceLine {
            name: line.name,
            is_directory: line.is_directory,
            keys: line.sums.keys,
            bytes: line.sums.bytes,
        });
        ControlFlow::Continue(())
    })?;
    Ok(reply)
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
