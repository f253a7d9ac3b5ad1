//! The admission and permission checks that every client request passes, whatever its protocol.
//!
//! Invariants:
//! - A handler gets the node only from [`Gate::admit`], which checks the request first. The binary
//!   protocol does the same checks for each request of a batch.
//! - A read's permissions are checked again against the view that answers it, and for each later
//!   chunk of a long reply. Users and roles are at least as new as the view.
//! - Until a member [is ready](Service::is_ready), it accepts only requests about itself.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use futures_util::future::Either;
use parking_lot::Mutex;
use varve_engine::mvcc::BorrowedView;
use varve_protocol::{
    AuthenticateRequest, AuthenticateResponse, LeaseKeepAliveResponse, Request, WireError,
};
use varve_raft::Stages;
use varve_types::{ApiError, Command};

use super::credentials::PasswordCheck;
use super::{
    Answer, BatchedWrite, Confirmation, Credentials, GivesUp, Guarded, Needs, Service, Session,
    WriteOutcome,
};
use crate::login::caller_without_password;
use crate::telemetry::audit::{Origin, Pending};
use crate::telemetry::metrics::{Call, Method, add};
use crate::telemetry::slow_log::Subject;

/// The entry point through which a request reaches the node. Thousands of requests wait at a time,
/// so their futures are kept small: rare steps are boxed.
pub struct Gate {
    pub(super) service: Guarded,
    credentials: Credentials,
    /// The session that batches the connection's requests. With `None`, the request is a batch of its own.
    pub(super) session: Option<Arc<Session>>,
    /// The request's audit log record, which waits for the outcome. `None` if the request is not audited.
    pending: Mutex<Option<Pending>>,
    /// The request's keys, for the log of slow requests.
    subject: OnceLock<Subject>,
    /// When this request's write was sent, committed and applied, for the slow request log.
    stages: OnceLock<Stages>,
    /// Whether the client has canceled the request or its deadline has passed. A frontend sets it before it
    /// drops the request.
    pub gives_up: GivesUp,
    /// Whether the client wants its watch stream to be closed once the member has no leader. A
    /// frontend sets it.
    pub needs_leader: bool,
    /// Whether the client is known to resume the watches of a stream that the member closes. A frontend
    /// sets it.
    pub resumes_watches: bool,
    /// The batch of reads that the request has joined since it arrived, if any. A frontend sets it.
    pub confirmation: Option<Confirmation>,
    /// Whether the request began after the member had stopped accepting requests. An earlier one is
    /// executed, however late its last bytes arrive.
    pub(crate) is_too_late: bool,
    /// Whether the request is a gRPC call. Only the gRPC frontend has sessions.
    pub(crate) is_grpc: bool,
}

impl Gate {
    pub(crate) fn new(service: Guarded) -> Self {
        Self {
            is_too_late: service.is_draining(),
            service,
            credentials: Credentials::None,
            session: None,
            pending: Mutex::default(),
            subject: OnceLock::new(),
            stages: OnceLock::new(),
            gives_up: GivesUp::default(),
            needs_leader: false,
            resumes_watches: false,
            confirmation: None,
            is_grpc: false,
        }
    }

    /// Returns the gate for a request on `connection`. Without credentials, the client is `user`.
    /// Fails if the credentials are invalid.
    pub(crate) async fn open(
        connection: &Guarded,
        method: Option<Method>,
        credentials: Credentials,
        user: Option<&str>,
    ) -> Result<Self, WireError> {
        let is_about_members = matches!(method, Some(Method::Status | Method::MemberList));
        let never_waits = is_about_members || method == Some(Method::Authenticate);
        if credentials != Credentials::None && !never_waits && connection.auth().is_none() {
            Box::pin(credentials.await_enabling(connection)).await;
        }
        let check = if is_about_members {
            PasswordCheck::Local
        } else {
            PasswordCheck::Confirmed
        };
        let named = match method {
            // A login needs no earlier login, and each watch of a stream is authorized separately.
            Some(Method::Authenticate | Method::Watch) => None,
            _ if credentials == Credentials::None => None,
            _ => Box::pin(credentials.caller(connection, check)).await?,
        };
        let caller = named.unwrap_or_else(|| caller_without_password(user));
        Ok(Self {
            credentials,
            ..Self::new(connection.for_user(caller))
        })
    }

    /// Returns the gate for a further message of a stream, which counts as a use of its token.
    /// Fails if the credentials have expired or were revoked.
    pub(crate) async fn again(&self) -> Result<Self, WireError> {
        let check = PasswordCheck::Confirmed;
        Ok(Self::new(
            match self.credentials.caller(&self.service, check).await? {
                Some(caller) => self.service.for_user(caller),
                None => self.service.clone(),
            },
        ))
    }

    /// Returns a new gate for a request that needs a leader, although its method usually does not.
    /// Fails if the credentials have expired or were revoked.
    pub(crate) async fn with_leader(&self) -> Result<Self, WireError> {
        self.credentials.await_enabling(&self.service).await;
        self.again().await
    }

    /// Returns the service for work that is admitted already, or that needs no permission.
    pub(crate) fn node(&self) -> &Service {
        &self.service
    }

    /// Returns the user and address of the request's client, for the audit log.
    pub(crate) fn origin(&self) -> &Arc<Origin> {
        self.service.origin()
    }

    /// Records the outcome of the admitted request, and logs it if it was slow.
    pub fn finish(&self, call: Option<&Call>, request_bytes: usize, error: Option<&str>) {
        add(
            &self.service.metrics.own().failed,
            u64::from(error.is_some()),
        );
        if let Some(pending) = self.pending.lock().take() {
            pending.end(error.as_ref().map(|error| error as &dyn Display));
        }
        if let Some(call) = call
            && let Some(mut line) = self.service.slow_line(call.method(), call.took())
        {
            line.subject = self.subject.get().cloned().unwrap_or_default();
            line.request_bytes = request_bytes;
            line.error = error.map(str::to_owned);
            if let Some(stages) = self.stages.get() {
                line.set_write(call.started(), stages);
            }
            line.log(false);
        }
    }

    /// Admits a request, and returns the service handle for its client. Fails if this member
    /// refuses the request or the client lacks permission.
    pub(crate) async fn admit(&self, request: &Request<'_>) -> Result<&Guarded, WireError> {
        if let Some(log) = &self.service.audit {
            *self.pending.lock() = log.begin(self.origin(), request);
        }
        self.subject.get_or_init(|| Subject::of(request));
        self.admit_like(request).await
    }

    /// Returns the client's service handle if `request` would be admitted. Use this for a request
    /// that needs the same permissions as `request`, and that is recorded elsewhere.
    pub(crate) async fn admit_like(&self, request: &Request<'_>) -> Result<&Guarded, WireError> {
        self.admit_if(request, &|check| request.needs(check)).await
    }

    /// Returns the client's service handle, unless this member refuses the request or the client
    /// lacks the permissions in `needs`. In all other respects, the request is treated like
    /// `similar`.
    pub(crate) async fn admit_if(
        &self,
        similar: &Request<'_>,
        needs: &Needs<'_>,
    ) -> Result<&Guarded, WireError> {
        let service = &self.service;
        if matches!(similar, Request::Watch(_)) {
            // A watch waits until this member is ready, because etcd's clients abandon a watch
            // permanently if it is refused for lack of a leader.
            Box::pin(service.ready()).await;
        } else if service.must_confirm(similar) {
            Box::pin(service.patiently(|| service.confirm_rights())).await?;
        }
        let is_local = matches!(similar, Request::Range(range) if range.serializable);
        let body = [u8::from(is_local)];
        if let Some(refusal) = service.refusal_of(similar.opcode(), &body, self.is_too_late) {
            return Err(refusal);
        }
        service.permit(needs).await?;
        Ok(service)
    }

    /// Renews leases. Over gRPC, an isolated member fails the stream at once, because the client then
    /// opens it at another member before its leases expire.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Answer<Vec<LeaseKeepAliveResponse>> {
        if self.is_grpc {
            return self.service.renew(ids).await;
        }
        self.service.patiently(|| self.service.renew(ids)).await
    }

    /// Executes an admitted write, batched with the other writes of its connection. The command is
    /// copied at once, so its memory can be freed before the wait, while it is still in the CPU's
    /// cache.
    pub(crate) fn write<'g>(
        &'g self,
        command: &Command<'_>,
    ) -> impl Future<Output = Result<WriteOutcome, WireError>> + use<'g> {
        let shared = match &self.session {
            Some(session) => Either::Left(session.write(&self.service, command)),
            None => Either::Right(Box::pin(self.service.write(command))),
        };
        async move {
            match shared {
                Either::Left(batched) => {
                    let batched = batched?;
                    batched.ended().await;
                    self.outcome_of(batched)
                }
                Either::Right(alone) => alone.await.inspect(|it| self.note_stages(it)),
            }
        }
    }

    /// Admits a write and adds it to the batch of its connection, if that needs no waiting. Otherwise
    /// returns `None`, and the caller can retry the request with a new `Gate`.
    pub(crate) fn write_at_once(
        &self,
        request: &Request<'_>,
        command: &Command<'_>,
    ) -> Option<Result<BatchedWrite, WireError>> {
        // Audited requests skip this fast path, because a second attempt would record them twice.
        let session = self
            .session
            .as_ref()
            .filter(|_| self.service.audit.is_none())?;
        let admitted = self.admit(request).now_or_never()?;
        Some(admitted.and_then(|service| session.write(service, command)))
    }

    /// Returns the outcome of this request's write, after its batch has finished.
    pub(crate) fn outcome_of(&self, write: BatchedWrite) -> Result<WriteOutcome, WireError> {
        write.outcome().inspect(|it| self.note_stages(it))
    }

    fn note_stages(&self, outcome: &WriteOutcome) {
        outcome.stages.map(|stages| self.stages.set(stages));
    }

    /// Admits a read, and returns a view for it. Linearizable reads of one connection wait together.
    pub(crate) async fn read(
        &self,
        request: &Request<'_>,
        serializable: bool,
    ) -> Result<(&Guarded, BorrowedView), WireError> {
        let service = self.admit(request).await?;
        if !serializable && !service.node.decides_alone() {
            self.confirm(service).await?;
        }
        Ok((service, service.view_for(request, serializable)?))
    }

    /// Waits until this member has applied every write that was acknowledged before this request.
    async fn confirm(&self, service: &Guarded) -> Result<(), WireError> {
        let join = || self.session.as_deref().map(Session::confirm);
        if let Some(confirmation) = self.confirmation.clone().or_else(join) {
            let confirmed = confirmation.wait().await;
            if confirmed != Err(ApiError::NoLeader) {
                return Ok(confirmed?);
            }
        }
        Box::pin(service.newest_view(false)).await.map(drop)
    }

    /// Admits a read that needs no further confirmation, and returns a view for it. Returns `None` if
    /// that fails or needs waiting. The caller can then retry the request with a new `Gate`.
    pub(crate) fn read_at_once(
        &self,
        request: &Request<'_>,
        serializable: bool,
    ) -> Option<(&Guarded, BorrowedView)> {
        // A second attempt would record an audited request twice.
        if self.service.audit.is_some() {
            return None;
        }
        let service = self.admit(request).now_or_never()?.ok()?;
        Some((service, service.view_for(request, serializable).ok()?))
    }

    /// Admits a login. Returns the service handle for the user that it names, and a token for that
    /// user.
    pub(crate) async fn authenticate(
        &self,
        login: &AuthenticateRequest,
    ) -> Result<(Guarded, AuthenticateResponse), WireError> {
        let service = self.admit(&Request::Authenticate(login.clone())).await?;
        let (caller, reply) = service.patiently(|| service.authenticate(login)).await?;
        let user = service.for_user(caller);
        if let Some(pending) = &mut *self.pending.lock() {
            pending.set_origin(user.origin());
        }
        Ok((user, reply))
    }
}
