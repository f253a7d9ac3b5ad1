//! Locks and elections, with the keys of etcd's recipes.
//!
//! A client that wants the lock NAME puts the key `NAME/LEASE`, with its lease's id in hex. The
//! keys under `NAME/` are a queue in the order of their create revisions, and the first one holds
//! the lock. An election is the same queue, and its keys have values. [`Ticket`] is one such key,
//! and [`LockQueue`] the order of all.
//!
//! Invariants:
//! - A lock is granted only on evidence from state that is committed and applied here: after the
//!   key's own put was applied, a state without any earlier key was seen, and then a view in which
//!   the key still exists. No earlier key can come back, because create revisions only grow. So at
//!   the revision of that view the client did hold the lock.
//! - If the client had to wait, that view is linearizable. So a member that lags or is cut off
//!   cannot grant a lock to a client whose key the other members have already deleted.
//! - A key's create revision is the fencing token. Later holders have higher ones.
//! - A client that stops waiting leaves no key behind, unless another of its requests has also
//!   written the key. In that case, the client may already hold the lock.
//! - A retried request is granted without rewriting its key only if no earlier request can still
//!   delete that key.

mod follow;
mod keys;
mod observation;
mod order;
mod queue;
mod retry;
mod settled;
mod ticket;

use varve_engine::mvcc::{CommandResponse, View};
use varve_protocol::{
    CampaignRequest, CampaignResponse, Empty, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, Request, ResignRequest, UnlockRequest, WireError,
};
use varve_raft::ReadView;
use varve_types::{
    ApiError, Command, Compare, CompareTarget, DeleteRangeRequest, KeyRange, Need, PutRequest,
    RequestOp, ResponseHeader, TxnRequest,
};

pub(crate) use observation::Observation;
pub(crate) use queue::Queues;
pub use ticket::GivesUp;

use crate::service::{Answer, Guarded};
use crate::tuning::{LOCK_LEADER_POLL_INTERVAL, LOCK_RETRY_INTERVAL};
use follow::join_queue;
use keys::{QueueKeys, first_in};
use queue::LockQueue;
use retry::is_temporary;
use ticket::Ticket;

impl Guarded {
    /// Waits until the caller holds the lock. Dropping the future cancels the request.
    pub(crate) async fn lock(
        &self,
        request: LockRequest,
        gives_up: GivesUp,
    ) -> Answer<LockResponse> {
        let (header, ticket) = self
            .queue_up(&request.name, request.lease, Vec::new(), gives_up)
            .await?;
        let reply = LockResponse {
            key: ticket.key.to_vec(),
            revision: ticket.created,
            lease: ticket.lease,
        };
        ticket.keep();
        Ok((header, reply))
    }

    /// Releases a lock.
    pub(crate) async fn unlock(&self, request: &UnlockRequest) -> Answer<Empty> {
        let delete = DeleteRangeRequest::key(&request.key);
        let written = self.write(&Command::DeleteRange(delete)).await?;
        Ok((written.header, Empty))
    }

    /// Waits until the caller is elected leader. Dropping the future cancels the request.
    pub(crate) async fn campaign(
        &self,
        request: CampaignRequest,
        gives_up: GivesUp,
    ) -> Answer<CampaignResponse> {
        let CampaignRequest { name, lease, value } = request;
        let (header, ticket) = self.queue_up(&name, lease, value, gives_up).await?;
        let leader = LeaderKey {
            name,
            key: ticket.key.to_vec(),
            revision: ticket.created,
            lease: ticket.lease,
        };
        ticket.keep();
        Ok((header, CampaignResponse { leader }))
    }

    /// Changes the leader's value. Fails if its key is gone.
    pub(crate) async fn proclaim(&self, request: &ProclaimRequest) -> Answer<Empty> {
        let put = RequestOp::Put(PutRequest {
            lease: request.leader.lease,
            ..PutRequest::new(&request.leader.key, &request.value)
        });
        match self.as_leader(&request.leader, put).await? {
            (header, true) => {
                self.queues.settled.insert(header.revision);
                Ok((header, Empty))
            }
            (_, false) => Err(ApiError::ElectionNotLeader.into()),
        }
    }

    /// Gives up a leadership, if it is still held.
    pub(crate) async fn resign(&self, request: &ResignRequest) -> Answer<Empty> {
        let delete = RequestOp::DeleteRange(DeleteRangeRequest::key(&request.leader.key));
        let (header, _) = self.as_leader(&request.leader, delete).await?;
        Ok((header, Empty))
    }

    /// Executes `op` if the leader's key still exists, and returns whether it does.
    async fn as_leader(&self, leader: &LeaderKey, op: RequestOp<'_>) -> Answer<bool> {
        if leader.key.is_empty() {
            return Err(ApiError::LeaderKeyMissing.into());
        }
        let target = CompareTarget::Create(leader.revision);
        self.write_if(&leader.key, target, op).await
    }

    /// Executes `op` if a field of `key` has the given value. Returns whether the comparison
    /// succeeded.
    async fn write_if(&self, key: &[u8], is: CompareTarget<'_>, op: RequestOp<'_>) -> Answer<bool> {
        let txn = TxnRequest {
            compare: vec![Compare::equal(key, is)],
            success: vec![op],
            failure: Vec::new(),
        };
        let written = self.write(&Command::Txn(txn)).await?;
        let is_done = matches!(&written.response, CommandResponse::Txn(txn) if txn.succeeded);
        Ok((written.header, is_done))
    }

    /// Returns the leader of an election.
    pub(crate) async fn leader(&self, request: &LeaderRequest) -> Answer<LeaderResponse> {
        let read = |view: &View| {
            let kv = first_in(view, &request.name).map_err(|it| self.wire_error(&it, view))?;
            let kv = kv.ok_or(ApiError::ElectionNoLeader)?;
            Ok(LeaderResponse { kv })
        };
        let needed = &Request::Leader(request.clone());
        if QueueKeys::new(&request.name).are_few(&self.node.view()) {
            self.read_short(needed, read).await
        } else {
            self.read_long(needed, false, read).await
        }
    }

    /// Reports the leaders of an election from now on.
    pub(crate) async fn observe(&self, request: &LeaderRequest) -> Result<Observation, WireError> {
        Observation::start(self, request).await
    }

    /// Puts the client's key into the queue of a lock or election, and waits until that key is
    /// first.
    async fn queue_up(
        &self,
        name: &[u8],
        lease: i64,
        value: Vec<u8>,
        gives_up: GivesUp,
    ) -> Answer<Ticket> {
        let queue = join_queue(self.service(), name)?;
        let entry = self.queues.entry().await?;
        let memory = self.memory.small_replies.try_acquire(value.len() / 1024)?;
        let service = self.clone();
        let keys = queue.keys.clone();
        // The key is written in a separate task, because the caller may cancel meanwhile. In that
        // case, the task finishes the write and drops the ticket, which deletes the key.
        let taking = async move {
            let _held = (memory, entry);
            Ticket::take(service, &keys, lease, &value, gives_up).await
        };
        let ticket = tokio::spawn(taking).await;
        let ticket = ticket.map_err(|error| WireError::internal(error.to_string()))??;
        let header = tokio::select! {
            header = self.await_turn(&queue, &ticket) => header?,
            never = ticket.keep_alive() => never,
            error = self.leader_lost() => return Err(error),
        };
        // The client may have lost access while it waited.
        let key = KeyRange::One(&ticket.key);
        self.check_now(&|check| check(Need::Write(key)))?;
        Ok((header, ticket))
    }

    /// Returns an error once this member has been stalled or without a Raft leader for a while.
    /// This member might never learn that the client's turn has come, but another member may.
    async fn leader_lost(&self) -> WireError {
        let mut had_leader = true;
        loop {
            tokio::time::sleep(LOCK_LEADER_POLL_INTERVAL).await;
            let has_leader = !self.lacks_leader() && !self.node.refuses_requests();
            if !has_leader && !had_leader {
                return ApiError::NoLeader.into();
            }
            had_leader = has_leader;
        }
    }

    async fn await_turn(
        &self,
        queue: &LockQueue,
        ticket: &Ticket,
    ) -> Result<ResponseHeader, WireError> {
        let has_waited = queue.turn(&ticket.key, ticket.created).await?;
        loop {
            let ReadView { view, term } = match self.read(!has_waited, &|_| Ok(())).await {
                Ok(read) => read,
                Err(error) if is_temporary(&error) => {
                    tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let created = view.get(&ticket.key, |kv| kv.create_revision);
            let created = created.map_err(|error| self.wire_error(&error, &view))?;
            if created != Some(ticket.created) {
                return Err(ApiError::SessionExpired.into());
            }
            return Ok(self.header(view.revision(), term));
        }
    }
}
