//! The gate that each request of a client passes, whatever its encoding.
//!
//! Invariants:
//! - A handler gets the node only from [`Gate::admit`], which checks the request first. The binary
//!   protocol checks each request when it arrives.
//! - A read is checked again with the view that answers it, and so is each later piece of a long
//!   reply. Users and roles are at least as new as the view.
//! - If only this member checks a request, it has applied everything that a leader had committed, at
//!   least once since its start. It may have been down while permissions changed.
//! - Each proposal of a client begins with a command that says who sent it, and every member checks
//!   the rest when it applies them.
//! - This member may lag behind the one that changed permissions. So a refusal counts only after a
//!   linearizable read.

use std::fmt::Display;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::time::timeout;
use varve_engine::mvcc::View;
use varve_protocol::{ErrorCode, Request, WireError, opcode};
use varve_raft::{Auth, Proposal, Stages};
use varve_types::{ApiError, Caller, Check, Command, push_command};

use super::calls::random_id;
use super::{GivesUp, Service, ask};
use crate::audit::{Origin, Pending};
use crate::metrics::{Call, Metrics, add};
use crate::slow_log::{SlowRequest, Subject};

/// Pause between checks whether users or roles have changed.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long a request waits for the first contact with a leader. Clients wait 5 s for a reply, and
/// shall see why there is none.
const PATIENCE: Duration = Duration::from_secs(3);

/// Calls its argument for everything that a request needs.
pub(crate) type Needs<'n> = dyn Fn(&mut Check<'_>) -> Result<(), ApiError> + Sync + 'n;

/// The way of a request over HTTP or gRPC to the node.
pub struct Gate {
    service: Guarded,
    origin: Arc<Origin>,
    /// The request, if the audit log gets its outcome.
    pending: Mutex<Option<Pending>>,
    /// Its keys.
    subject: OnceLock<Subject>,
    /// A front sets this before it drops a request that its client has canceled.
    pub gives_up: GivesUp,
}

impl Gate {
    pub(crate) fn new(service: Guarded, origin: Origin) -> Self {
        Self {
            service,
            origin: Arc::new(origin),
            pending: Mutex::default(),
            subject: OnceLock::new(),
            gives_up: GivesUp::default(),
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.service.metrics
    }

    /// Returns who sends the request.
    pub(crate) fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    fn pending(&self) -> MutexGuard<'_, Option<Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the outcome of the admitted request.
    pub(crate) fn end(&self, error: Option<&dyn Display>) {
        if let Some(pending) = self.pending().take() {
            pending.end(error);
        }
    }

    /// Records the outcome of the admitted request, and logs it if it was slow.
    pub fn finish(&self, call: Option<&Call>, request_bytes: usize, error: Option<&str>) {
        self.end(error.as_ref().map(|error| error as &dyn Display));
        if let Some(call) = call {
            self.report(call, |line| {
                line.request_bytes = request_bytes;
                line.error = error.map(str::to_owned);
            });
        }
    }

    /// Returns the node, unless it refuses the request or the client may not send it.
    pub(crate) async fn admit(&self, request: &Request<'_>) -> Result<&Guarded, WireError> {
        if let Some(log) = &self.service.audit {
            *self.pending() = log.begin(&self.origin, request);
        }
        // Only the first request counts.
        let _ = self.subject.set(Subject::of(request));
        self.admit_like(request).await
    }

    /// Logs the request if it was slow. `describe` adds to the line.
    pub(crate) fn report(&self, call: &Call, describe: impl FnOnce(&mut SlowRequest)) {
        let (service, took) = (&self.service, call.took());
        if call.method().waits() || !service.slow_log.covers(took) {
            return;
        }
        add(&service.metrics.slow_requests, 1);
        let Some(mut line) = service.slow_log.line(call.method(), took) else {
            return;
        };
        line.address.clone_from(&self.origin.address);
        line.user.clone_from(&self.origin.user);
        if let Some(subject) = self.subject.get() {
            line.subject.clone_from(subject);
        }
        if let Some(client) = &service.client
            && let Some(stages) = client.stages.get()
        {
            line.set_write(call.started(), stages);
        }
        describe(&mut line);
        line.log(false);
    }

    /// Does the same for a request that needs as much as this one, and that is recorded elsewhere.
    pub(crate) async fn admit_like(&self, request: &Request<'_>) -> Result<&Guarded, WireError> {
        self.admit_if(request, &|check| request.needs(check)).await
    }

    /// Does the same for a request with these needs. The node otherwise treats it as `similar`.
    pub(crate) async fn admit_if(
        &self,
        similar: &Request<'_>,
        needs: &Needs<'_>,
    ) -> Result<&Guarded, WireError> {
        let service = &self.service;
        let is_local = matches!(similar, Request::Range(range) if range.serializable);
        if let Some(refusal) = service.refusal(similar.opcode(), &[u8::from(is_local)]) {
            return Err(refusal);
        }
        if service.must_confirm(similar) {
            service.confirm_rights().await?;
        }
        service.permit(needs).await?;
        Ok(service)
    }
}

/// Returns whether nobody checks the request again when it takes effect. So this member must know
/// every acknowledged change of permissions first.
fn is_unlogged_change(opcode: u8) -> bool {
    matches!(opcode, opcode::MEMBER_ADD..=opcode::MOVE_LEADER)
}

/// Returns whether this member alone checks the request, by the rights that it knows. All members
/// check a write when they apply it, and other reads wait for a leader. Status and members are left
/// out: they show operators and clients without a leader where to look for one.
fn is_checked_here(request: &Request<'_>) -> bool {
    match request {
        Request::Range(range) => range.serializable,
        Request::Txn(txn) => txn.is_serializable(),
        Request::Watch(_)
        | Request::Space(_)
        | Request::Snapshot(_)
        | Request::SnapshotSince(_)
        | Request::HashKv(_)
        | Request::Defragment(_)
        | Request::LeaseKeepAlive(_)
        | Request::LeaseTimeToLive(_) => true,
        _ => false,
    }
}

impl Service {
    /// Returns whether this member has known all users and roles at some time since its start.
    pub(crate) fn has_known_rights(&self) -> bool {
        // A thread that sees the flag also sees those users and roles.
        self.has_known_rights.load(Ordering::Acquire)
    }

    /// Returns whether [`Service::confirm_rights`] must come before the check of this request.
    pub(crate) fn must_confirm(&self, request: &Request<'_>) -> bool {
        is_unlogged_change(request.opcode())
            || (!self.has_known_rights() && is_checked_here(request))
    }

    /// Waits until this member knows every change of permissions that was acknowledged before this
    /// call.
    pub(crate) async fn confirm_rights(&self) -> Result<(), WireError> {
        let read = ask(|responder| self.node.read(responder));
        if self.has_known_rights() {
            return Ok(read.await.map(drop)?);
        }
        let read = timeout(PATIENCE, read).await;
        read.map_err(|_| {
            let lacks = match self.node.status().leader {
                0 => "reached none",
                _ => "not caught up with it",
            };
            let text = format!(
                "{}: member {:x} has {lacks} since it started, and cannot know who may read its data",
                ApiError::NoLeader,
                self.member_id
            );
            WireError::new(ErrorCode::Api(ApiError::NoLeader), text)
        })??;
        self.has_known_rights.store(true, Ordering::Release);
        Ok(())
    }
}

/// Learns users and roles from the first leader after the start, so that requests need not wait.
pub(crate) async fn learn_rights(service: Arc<Service>) {
    // Without a time limit, because a member that was down for long has much to apply.
    while ask(|responder| service.node.read(responder)).await.is_err() {
        tokio::time::sleep(INTERVAL).await;
    }
    service.has_known_rights.store(true, Ordering::Release);
}

/// The node for one client, or for the node's own tasks, which may do everything.
#[derive(Clone)]
pub(crate) struct Guarded {
    service: Arc<Service>,
    client: Option<Arc<Client>>,
}

struct Client {
    caller: Caller,
    /// The command that begins each of its proposals.
    command: Vec<u8>,
    /// Names its connection. In an overload, the connections take turns.
    connection: u64,
    /// The times of its first proposal over HTTP.
    stages: OnceLock<Stages>,
}

impl Deref for Guarded {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl Guarded {
    /// Returns the node for its own tasks.
    pub(crate) fn for_node(service: &Arc<Service>) -> Self {
        Self {
            service: Arc::clone(service),
            client: None,
        }
    }

    /// Returns the node for a client, for all requests of its connection.
    pub(crate) fn for_client(service: &Arc<Service>, caller: Caller) -> Self {
        Self::on_connection(service, caller, random_id() as u64)
    }

    /// Returns the node for one request of the client at `address`.
    pub(crate) fn for_request(service: &Arc<Service>, caller: Caller, address: &str) -> Self {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Self::on_connection(service, caller, hasher.hash_one(address))
    }

    fn on_connection(service: &Arc<Service>, caller: Caller, connection: u64) -> Self {
        let command = Command::Caller(caller.clone());
        let (mut body, mut encoded) = (Vec::new(), Vec::new());
        command.encode_body(&mut body);
        push_command(&mut encoded, command.opcode(), &body);
        Self {
            service: Arc::clone(service),
            client: Some(Arc::new(Client {
                caller,
                command: encoded,
                connection,
                stages: OnceLock::new(),
            })),
        }
    }

    /// Proposes commands. Those of a client wait for their turn, and are refused if it comes too late.
    pub(crate) fn submit(&self, proposal: Proposal) {
        match &self.client {
            Some(client) => self.node.propose_for(client.connection, proposal),
            None => self.node.propose(proposal),
        }
    }

    pub(crate) fn service(&self) -> &Arc<Service> {
        &self.service
    }

    /// Returns the client's user, or an empty name.
    pub(crate) fn user(&self) -> &str {
        let client = self.client.as_ref();
        client.map_or("", |client| &client.caller.name)
    }

    pub(super) fn note_stages(&self, stages: Option<Stages>) {
        if let (Some(client), Some(stages)) = (&self.client, stages) {
            let _ = client.stages.set(stages);
        }
    }

    /// Returns the encoded command with which each proposal must begin. The node's own have none.
    pub(crate) fn sender(&self) -> Option<&[u8]> {
        self.client.as_ref().map(|client| &client.command[..])
    }

    /// Returns the users and roles, or `None` if this client is not checked. They are at least as new
    /// as any view that the caller has.
    pub(crate) fn auth(&self) -> Option<Arc<Auth>> {
        self.client.as_ref()?;
        self.node.enabled_auth()
    }

    /// Checks whether the client may do something in the state of `view`. `auth` comes from
    /// [`Guarded::auth`], after the view.
    pub(crate) fn check(
        &self,
        auth: Option<&Auth>,
        view: &View,
        needs: &Needs<'_>,
    ) -> Result<(), WireError> {
        let (Some(auth), Some(client)) = (auth, &self.client) else {
            return Ok(());
        };
        let lease_key = |id, from: &[u8]| view.lease_key_from(id, from);
        let checked = auth.check(&client.caller, needs, lease_key);
        checked.map_err(|error| self.wire_error(&error, view))
    }

    /// Checks the same in the newest state that this member knows.
    pub(crate) fn check_now(&self, needs: &Needs<'_>) -> Result<(), WireError> {
        match self.auth() {
            Some(auth) => self.check(Some(&auth), &self.node.view(), needs),
            None => Ok(()),
        }
    }

    /// Checks the same in a state with every change that any member acknowledged before this call.
    pub(crate) async fn permit(&self, needs: &Needs<'_>) -> Result<(), WireError> {
        if self.check_now(needs).is_ok() {
            return Ok(());
        }
        ask(|responder| self.node.read(responder)).await?;
        self.check_now(needs)
    }

    /// Checks a request in progress again if users or roles have changed since the last time.
    /// `checked` is their revision then, or 0 if nobody was checked.
    pub(crate) fn recheck(&self, checked: &mut u64, needs: &Needs<'_>) -> Result<(), WireError> {
        let auth = self.auth();
        let revision = revision_of(auth.as_deref());
        if std::mem::replace(checked, revision) == revision {
            return Ok(());
        }
        self.check(auth.as_deref(), &self.node.view(), needs)
    }
}

fn revision_of(auth: Option<&Auth>) -> u64 {
    auth.map_or(0, Auth::revision)
}

/// Wakes all watches after each change of users or roles, so that those that lost access end.
pub(crate) async fn recheck_watches(service: Arc<Service>) {
    let revision = || revision_of(service.node.enabled_auth().as_deref());
    let mut known = revision();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let newest = revision();
        if std::mem::replace(&mut known, newest) != newest {
            service.hub.wake_all();
        }
    }
}
