//! Requests that are not batched. Each runs in a separate task that calls one method of the
//! service.
//!
//! Invariants:
//! - A change is carried out even if the client disconnects. A request that waits for other clients
//!   is canceled with its connection, and then leaves no key behind.
//! - A request that waits for other clients reserves its memory before its task starts.
//! - Each request gets exactly one last reply, even if it is cancelled while it succeeds.
//! - A connection's tasks build one large reply at a time. The next one is built once the client
//!   has read the previous one.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use varve_protocol::{
    ErrorCode, LeaderRequest, Request, SnapshotBase, WireError, encode_error, encode_reply,
    encode_stream_part, opcode,
};
use varve_raft::Change;
use varve_types::ApiError;

use super::Connection;
use super::inbox::{Delivery, Inbox};
use super::limits::{LimitShare, TASK_BYTES};
use super::open_tasks::Credit;
use super::output::encode_outcome;
use super::tag::RequestTag;
use super::task_reply::TaskReply;
use crate::service::{Gate, Guarded, SnapshotPart};
use crate::telemetry::metrics::{Call, Method, add};
use crate::telemetry::slow_log::Subject;

/// Estimated memory in bytes of a request that waits for a lock or a leader, without its name.
const WAITER_BYTES: usize = 5 << 10;
/// Estimated number of copies that such a request keeps of its name.
const NAME_COPIES: usize = 4;
/// Bytes of such a request that may be its name. The rest is a value, which is freed before the wait.
const NAME_BYTES: usize = 16 << 10;

/// A request that runs in a separate task.
struct RequestTask {
    request: RequestTag,
    gate: Gate,
    call: Option<Call>,
    inbox: Arc<Inbox>,
    turn: Arc<Semaphore>,
    credit: Option<Credit>,
}

impl Connection {
    /// Starts the task of a request. Fails if the connection has too many of its kind, or if the
    /// node has no memory for it to wait.
    pub(super) fn start_task(&mut self, request: RequestTag, body: &[u8]) -> Result<(), WireError> {
        let reservation = self.reserve_for_wait(request, body)?;
        let gate = Gate::new(self.service.clone());
        let credit = self.tasks.add(request, &gate)?;
        let load = if credit.is_some() && request.opcode != opcode::AUTHENTICATE {
            LimitShare::default()
        } else {
            self.in_flight.add(1, TASK_BYTES + body.len(), 0)
        };
        let method = Method::of_request(request.opcode, body).filter(|method| !method.is_kv());
        let task = RequestTask {
            request,
            gate,
            call: method.map(|method| Call::begin(&self.service.metrics, method)),
            inbox: Arc::clone(&self.inbox),
            turn: Arc::clone(&self.tasks.turn),
            credit,
        };
        tokio::spawn(task.run(body.to_vec(), load, reservation));
        Ok(())
    }

    /// Reserves client memory for a request that may wait for a lock or a leader. Returns `None` for
    /// other requests. Fails if long-lived requests have used up their part of that memory.
    fn reserve_for_wait(
        &self,
        request: RequestTag,
        body: &[u8],
    ) -> Result<Option<impl Send + use<>>, ApiError> {
        if ![opcode::LOCK, opcode::CAMPAIGN, opcode::OBSERVE].contains(&request.opcode) {
            return Ok(None);
        }
        let bytes = WAITER_BYTES + NAME_COPIES * body.len().min(NAME_BYTES);
        let reservation = self.service.memory.admit_stream(bytes);
        if reservation.is_err() {
            add(&self.service.metrics.memory_refusals, 1);
        }
        reservation.map(Some)
    }

    /// Renews leases for the requests with these ids.
    pub(super) fn renew(&mut self, requests: Vec<u64>, leases: Vec<i64>) {
        let load = self.in_flight.add(requests.len(), 0, 0);
        let service = self.service.clone();
        let inbox = Arc::clone(&self.inbox);
        tokio::spawn(async move {
            let renewed = service.renew(&leases).await;
            let mut reply = TaskReply::default();
            let out = &mut reply.frames;
            let opcode = opcode::LEASE_KEEP_ALIVE;
            for (at, id) in requests.into_iter().enumerate() {
                match &renewed {
                    Ok((header, leases)) => encode_reply(out, opcode, id, header, &leases[at]),
                    Err(error) => encode_error(out, opcode, id, error),
                }
            }
            add(
                &service.metrics.own().failed,
                renewed.map_or(leases.len() as u64, |_| 0),
            );
            inbox.deliver(load, Delivery::Task(reply));
        });
    }

    pub(super) fn take_task_reply(&mut self, reply: TaskReply) {
        let start = self.out.bytes.len();
        let tasks = &mut self.tasks;
        let id = reply.request.id;
        if reply.has_waited {
            tasks.waiting.remove(&id);
            tasks.login.take_if(|login| *login == id);
            tasks.snapshot.take_if(|snapshot| *snapshot == id);
        }
        self.out.append(reply.frames);
        if let Some(turn) = reply.turn {
            // If memory is short, a one-off reply may be replaced by an error. The replies of a
            // long-running request are kept, because a stream must not skip one.
            if !reply.has_waited && !tasks.waiting.contains_key(&id) {
                self.keep_reply(start, 0, reply.request);
            }
            self.tasks.unread = Some((turn, self.out.unsent()));
        }
        // After a login, all requests that are not answered yet run as the new user.
        if let Some((user, token)) = reply.login {
            if let Some(watches) = &mut self.watches {
                watches.set_client(&user);
            }
            self.service = user;
            self.token = Some((token, Instant::now()));
        }
    }
}

impl RequestTask {
    async fn run(mut self, body: Vec<u8>, load: LimitShare, reservation: impl Send) {
        let bytes = body.len();
        let mut reply = TaskReply {
            request: self.request,
            has_waited: self.credit.is_some(),
            ..TaskReply::default()
        };
        let ended = async {
            match self.credit.clone() {
                Some(mut credit) => while credit.changed().await.is_ok() {},
                None => std::future::pending().await,
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = Box::pin(self.answer(body, &mut reply)) => outcome,
            () = ended => Err(ApiError::RequestCanceled.into()),
        };
        let error = outcome.err();
        let text = error.as_ref().map(|error| &*error.message);
        self.gate.finish(self.call.as_ref(), bytes, text);
        if let Some(error) = &error {
            encode_error(
                &mut reply.frames,
                self.request.opcode,
                self.request.id,
                error,
            );
        }
        if let Some(mut call) = self.call.take() {
            call.set_code(error.map_or(0, |error| error.code.grpc_code()));
        }
        drop(reservation);
        self.inbox.deliver(load, Delivery::Task(reply));
    }

    /// Calls the method of the request, and encodes its last reply.
    async fn answer(&self, body: Vec<u8>, reply: &mut TaskReply) -> Result<(), WireError> {
        let request =
            Request::decode(self.request.opcode, &body).map_err(|it| WireError::from(&it))?;
        if let Request::Authenticate(login) = &request {
            let (user, token) = self.gate.authenticate(login).await?;
            reply.encode(Ok((user.own_header(), token.clone())))?;
            reply.login = Some((user, token.token));
            return Ok(());
        }
        let service = self.gate.admit(&request).await?;
        let gives_up = self.gate.gives_up.clone();
        if may_be_long(&request) {
            if self.turn.available_permits() == 0
                && !matches!(self.request.opcode, opcode::TXN | opcode::SPACE)
            {
                // Wait for a linearizable view before queuing for the permit, so that without a
                // quorum the queued requests time out together, not one after another.
                service.newest_view(false).await?;
            }
            reply.turn = Some(self.turn().await?);
        }
        if let Request::Campaign(campaign) = request {
            // Free the request body, so that the campaign's value does not stay in memory while the
            // request waits.
            drop(body);
            return reply.encode(service.campaign(campaign, gives_up).await);
        }
        match request {
            Request::Txn(txn) => {
                let started = Instant::now();
                let outcome = service.read_long_txn(&txn).await?;
                encode_outcome(&mut reply.frames, self.request, &outcome);
                if let Some(mut line) = service.slow_line(Method::Txn, started.elapsed()) {
                    line.subject = Subject::of(&Request::Txn(txn));
                    line.log(false);
                }
                Ok(())
            }
            Request::Snapshot(full) => self.snapshot(service, full.credit, None, reply).await,
            Request::SnapshotSince(it) => {
                self.snapshot(service, it.credit, Some(it.base), reply)
                    .await
            }
            Request::Observe(election) => self.observe(service, &election).await,
            Request::Alarm(alarm) => reply.encode(service.alarm(alarm).await),
            Request::LeaseTimeToLive(lease) => reply.encode(service.time_to_live(lease).await),
            Request::LeaseList(_) => reply.encode(service.leases().await),
            Request::AuthChange(change) => reply.encode(service.change_auth(change).await),
            Request::AuthStatus(_) => reply.encode(service.auth_status().await),
            Request::UserGet(user) => reply.encode(service.user(&user).await),
            Request::UserList(_) => reply.encode(service.users().await),
            Request::RoleGet(role) => reply.encode(service.role(&role).await),
            Request::RoleList(_) => reply.encode(service.roles().await),
            Request::Status(_) => reply.encode(service.own_status().await),
            Request::HashKv(at) => reply.encode(service.hash(&at)),
            Request::Space(keys) => reply.encode(service.space(keys).await),
            Request::History(key) => reply.encode(service.history(key).await),
            Request::RevisionAt(time) => reply.encode(service.revision_at(time).await),
            Request::Defragment(_) => reply.encode(service.defragment().await),
            Request::MemberList(list) => reply.encode(service.list_members(list).await),
            Request::MemberAdd(add) => reply.encode(service.add_member(&add).await),
            Request::MemberUpdate(update) => reply.encode(service.update_member(&update).await),
            Request::MemberRemove(it) => reply.encode(service.change(Change::Remove(it.id)).await),
            Request::MemberPromote(it) => {
                reply.encode(service.change(Change::Promote(it.id)).await)
            }
            Request::MoveLeader(to) => reply.encode(service.move_leader(to.id).await),
            Request::Lock(lock) => reply.encode(service.lock(lock, gives_up).await),
            Request::Unlock(unlock) => reply.encode(service.unlock(&unlock).await),
            Request::Proclaim(proclaim) => reply.encode(service.proclaim(&proclaim).await),
            Request::Leader(election) => reply.encode(service.leader(&election).await),
            Request::Resign(resign) => reply.encode(service.resign(&resign).await),
            _ => {
                let text = format!(
                    "opcode {} is not served on the client port",
                    self.request.opcode
                );
                Err(WireError::new(ErrorCode::UnknownOpcode, text))
            }
        }
    }

    /// Waits for the permit to send a large reply. Fails if the connection is closed.
    async fn turn(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let turn = Arc::clone(&self.turn).acquire_owned().await;
        turn.map_err(|_| ApiError::RequestCanceled)
    }

    /// Passes one reply of a stream to the connection.
    fn bring(&self, turn: OwnedSemaphorePermit, frames: Vec<u8>) {
        let reply = TaskReply {
            request: self.request,
            turn: Some(turn),
            frames,
            ..TaskReply::default()
        };
        self.call.as_ref().inspect(|call| call.sent(0));
        self.inbox
            .deliver(LimitShare::default(), Delivery::Task(reply));
    }

    async fn observe(&self, service: &Guarded, election: &LeaderRequest) -> Result<(), WireError> {
        let RequestTag { id, opcode } = self.request;
        let mut leaders = service.observe(election).await?;
        loop {
            leaders.changed().await?;
            let turn = self.turn().await?;
            if let Some((header, leader)) = leaders.read()? {
                let mut frames = Vec::new();
                encode_reply(&mut frames, opcode, id, &header, &leader);
                self.bring(turn, frames);
            }
        }
    }

    /// Streams a snapshot while the client has credit. A `first_credit` of 0 disables flow control.
    async fn snapshot(
        &self,
        service: &Guarded,
        first_credit: u32,
        base: Option<SnapshotBase>,
        reply: &mut TaskReply,
    ) -> Result<(), WireError> {
        let mut sent = 0;
        let mut last = Vec::new();
        let send = |part: SnapshotPart| {
            let owed = u64::checked_sub(sent, first_credit.into()).filter(|_| first_credit > 0);
            sent += part.bytes.len() as u64;
            let mut frames = Vec::new();
            let is_last = part.left.is_none();
            // The last chunk goes into the task's final reply, which lets the connection request
            // another snapshot.
            let out = if is_last { &mut last } else { &mut frames };
            let RequestTag { id, opcode } = self.request;
            encode_stream_part(out, (id, opcode), &part.header, &part.bytes, is_last);
            async move {
                if let (Some(owed), Some(mut credit)) = (owed, self.credit.clone()) {
                    let given = credit.wait_for(|added| *added > owed).await;
                    given.map_err(|_| ApiError::RequestCanceled)?;
                }
                // Wait for free memory, because a connection is closed if no memory can be reserved
                // for its output.
                drop(service.account().wait(2 * frames.len()).await);
                self.bring(self.turn().await?, frames);
                Ok(())
            }
        };
        service.snapshot(base, send).await?;
        reply.frames = last;
        Ok(())
    }
}

/// Returns whether the reply to a read may be much longer than the request.
fn may_be_long(request: &Request<'_>) -> bool {
    use opcode::*;
    matches!(request, Request::LeaseTimeToLive(lease) if lease.keys)
        || matches!(
            request.opcode(),
            TXN | SPACE | HISTORY | LEASE_LIST | LEADER
        )
        || matches!(request.opcode(), USER_GET..=ROLE_LIST)
}
