//! A handle to the service that enforces the permissions of one client.
//!
//! Invariants:
//! - Each proposal of a client begins with a command that says who sent it, and every member checks
//!   that client's permissions when it applies the remaining commands.
//! - This member may lag behind the one that changed permissions. So permission is denied only
//!   after a linearizable read and a second check.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use varve_engine::mvcc::View;
use varve_protocol::WireError;
use varve_raft::{Auth, BorrowedAuth, Proposal, Replies, Responder};
use varve_types::{ApiError, Caller, Check, Command, push_command};

use super::{Peer, Service, ask, encoded, random_id};
use crate::login::caller_without_password;
use crate::telemetry::audit::Origin;
use crate::telemetry::metrics::{Method, add};
use crate::telemetry::slow_log::SlowRequest;

/// Calls its argument for each permission that a request needs.
pub(crate) type Needs<'n> = dyn Fn(&mut Check<'_>) -> Result<(), ApiError> + Sync + 'n;

/// A handle to the node that checks the permissions of one client. The handle for the node's own
/// tasks may do everything.
#[derive(Clone)]
pub(crate) struct Guarded(Arc<GuardedClient>);

struct GuardedClient {
    service: Arc<Service>,
    /// The identity of the client. `None` for the node itself.
    caller: Option<Caller>,
    /// The client's identity, encoded as a command that is prepended to each of its Raft proposals.
    command: Vec<u8>,
    connection: ClientLink,
    origin: Arc<Origin>,
}

/// The properties of a client's connection.
#[derive(Clone, Copy, Default)]
struct ClientLink {
    /// Identifies the connection for fair scheduling under overload.
    id: u64,
    patience: Patience,
}

/// When a client's new requests wait at a member that is out of service.
#[derive(Clone, Copy, Default)]
pub(crate) enum Patience {
    /// The client repeats a refused request at another member.
    #[default]
    Never,
    /// The client takes an error as final, but moves on if its connection closes.
    UnlessOthersServe,
    /// The client has been steered away already, unless it knows no other member.
    Always,
}

impl Deref for Guarded {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.0.service
    }
}

impl Guarded {
    fn new(
        service: &Arc<Service>,
        caller: Option<Caller>,
        connection: ClientLink,
        mut origin: Origin,
    ) -> Self {
        if let Some(caller) = &caller {
            origin.user.clone_from(&caller.name);
        }
        let command = caller.clone().map(command_of).unwrap_or_default();
        Self(Arc::new(GuardedClient {
            service: Arc::clone(service),
            caller,
            command,
            connection,
            origin: Arc::new(origin),
        }))
    }

    /// Returns the handle for the node's own tasks.
    pub(crate) fn for_node(service: &Arc<Service>) -> Self {
        Self::new(service, None, ClientLink::default(), Origin::default())
    }

    /// Returns the handle for a new connection, whose client is the user in its certificate.
    pub(crate) fn for_peer(service: &Arc<Service>, peer: &Peer, patience: Patience) -> Self {
        let origin = Origin {
            user: String::new(),
            certificate: peer.certificate_user.clone().unwrap_or_default(),
            address: peer.address.clone(),
        };
        let caller = caller_without_password(peer.certificate_user.as_deref());
        let id = random_id() as u64;
        Self::new(service, Some(caller), ClientLink { id, patience }, origin)
    }

    /// Returns the handle for another user on the same connection.
    pub(super) fn for_user(&self, caller: Caller) -> Self {
        let client = &*self.0;
        if client.caller.as_ref() == Some(&caller) {
            return self.clone();
        }
        let origin = Origin::clone(&client.origin);
        Self::new(&client.service, Some(caller), client.connection, origin)
    }

    /// Returns whether `other` is a clone of this handle.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns whether this client's requests wait while the member is out of service. A full disk
    /// does not pass by itself, so nobody waits for it.
    pub(super) fn is_patient(&self) -> bool {
        let waits = match self.0.connection.patience {
            Patience::Never => false,
            Patience::UnlessOthersServe => self.node.is_isolated() || !self.node.do_others_serve(),
            Patience::Always => true,
        };
        waits && !self.node.lacks_space()
    }

    pub(crate) fn service(&self) -> &Arc<Service> {
        &self.0.service
    }

    /// Returns the user and address of this handle's client, for the audit log.
    pub(crate) fn origin(&self) -> &Arc<Origin> {
        &self.0.origin
    }

    /// Returns the encoded command with which each proposal must begin. It is empty for the node's
    /// own proposals.
    pub(super) fn sender(&self) -> &[u8] {
        &self.0.command
    }

    /// Proposes `count` commands, preceded by the identity of their sender. A client's commands go
    /// through admission control, and are refused if they wait too long.
    pub(super) fn submit(
        &self,
        commands: Vec<u8>,
        count: usize,
        reply_bytes: usize,
        responder: Responder<Replies>,
    ) {
        let proposal = Proposal {
            commands: commands.into(),
            // A batch holds far fewer than 2^32 commands.
            count: count as u32 + u32::from(self.0.caller.is_some()),
            reply_bytes,
            responder,
        };
        match self.0.caller {
            Some(_) if !self.node.refuses_requests() || self.is_patient() => {
                self.node.propose_for(self.0.connection.id, proposal);
            }
            // A member that is out of service refuses this at once.
            _ => self.node.propose(proposal),
        }
    }

    /// Returns a slow-request log entry if the request was slow, unless another was logged a moment
    /// ago.
    pub(crate) fn slow_line(&self, method: Method, took: Duration) -> Option<Box<SlowRequest>> {
        if method.waits() || !self.slow_log.covers(took) {
            return None;
        }
        add(&self.metrics.slow_requests, 1);
        let mut line = self.slow_log.line(method, took)?;
        line.address.clone_from(&self.0.origin.address);
        line.user.clone_from(&self.0.origin.user);
        Some(line)
    }

    /// Returns the users and roles, or `None` if this client needs no permission checks. They are
    /// at least as new as any view that the caller has.
    pub(crate) fn auth(&self) -> Option<BorrowedAuth> {
        self.0.caller.as_ref()?;
        self.node.enabled_auth()
    }

    /// Checks whether the client may do something in the state of `view`. The caller must get
    /// `auth` from [`Guarded::auth`] after taking the view.
    pub(crate) fn check(
        &self,
        auth: Option<&Auth>,
        view: &View,
        needs: &Needs<'_>,
    ) -> Result<(), WireError> {
        let (Some(auth), Some(caller)) = (auth, &self.0.caller) else {
            return Ok(());
        };
        let lease_key = |id, from: &[u8]| view.lease_key_from(id, from);
        let checked = auth.check(caller, needs, lease_key);
        checked.map_err(|error| self.wire_error(&error, view))
    }

    /// Checks the client's permissions against the newest state that this member knows.
    pub(crate) fn check_now(&self, needs: &Needs<'_>) -> Result<(), WireError> {
        match self.auth() {
            Some(auth) => {
                self.node.catch_up();
                self.check(Some(&auth), &self.node.borrow_view(), needs)
            }
            None => Ok(()),
        }
    }

    /// Checks the client's permissions against a state with every change that any member
    /// acknowledged before this call.
    pub(crate) async fn permit(&self, needs: &Needs<'_>) -> Result<(), WireError> {
        if self.check_now(needs).is_ok() {
            return Ok(());
        }
        Box::pin(ask(|responder| self.node.read(responder))).await?;
        self.check_now(needs)
    }

    /// Rechecks the permissions of a request in progress if users or roles have changed since the
    /// last check. `checked` is their revision at that check, or 0 if authentication was disabled.
    pub(crate) fn recheck(&self, checked: &mut u64, needs: &Needs<'_>) -> Result<(), WireError> {
        let auth = self.auth();
        let revision = revision_of(auth.as_deref());
        if std::mem::replace(checked, revision) == revision {
            return Ok(());
        }
        self.check(auth.as_deref(), &self.node.view(), needs)
    }
}

fn command_of(caller: Caller) -> Vec<u8> {
    let sender = Command::Caller(caller);
    let mut command = Vec::new();
    push_command(&mut command, sender.opcode(), &encoded(&sender));
    command
}

fn revision_of(auth: Option<&Auth>) -> u64 {
    auth.map_or(0, Auth::revision)
}

/// Wakes all watches after each change of users or roles, so that watches that lost access are
/// canceled.
pub(crate) async fn recheck_watches(service: Arc<Service>) {
    let revision = || revision_of(service.node.enabled_auth().as_deref());
    let mut known = revision();
    loop {
        service.node.until(|| revision() != known).await;
        known = revision();
        service.hub.wake_all();
    }
}
