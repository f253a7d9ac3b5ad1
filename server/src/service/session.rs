//! Batches the requests of a connection for a frontend that runs each request as a concurrent
//! future.
//!
//! A request joins the open batch of its connection and waits. Once the frontend has polled all requests
//! that arrived together, it [takes the batches](Session::take_batches) and runs them.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::SetOnce;
use varve_protocol::WireError;
use varve_types::{ApiError, Command};

use super::{
    ClientBatch, Credentials, Gate, Guarded, Patience, Peer, Service, WriteOutcome, Writes,
};
use crate::login::caller_without_password;
use crate::memory::Account;
use crate::telemetry::metrics::Method;

/// Estimated memory overhead in bytes of a batch of writes, in addition to its encoded commands.
const BATCH_BYTES: usize = 2 << 10;

/// Maximum bytes that are preallocated for a connection's next write batch, whose size is predicted from the
/// previous one.
const MAX_HINT_BYTES: usize = 64 << 10;

/// The outcomes of the writes in a batch. Each write removes its own outcome.
type Outcomes = Mutex<Vec<Option<Result<WriteOutcome, WireError>>>>;

/// The state that a batch shares with the callers of its writes.
#[derive(Default)]
struct SharedBatch {
    results: SetOnce<Result<Outcomes, ApiError>>,
    /// The indexes, within this batch, of the writes whose callers have stopped waiting for the result.
    abandoned: Mutex<Vec<usize>>,
}

/// A batch in flight. It wakes its requests when it finishes.
pub type RunningBatch = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A write's place in a batch. Once it is dropped, the write is not sent or resent to a leader.
pub struct BatchedWrite {
    batch: Arc<SharedBatch>,
    position: usize,
}

impl BatchedWrite {
    /// Returns whether both writes are in the same batch.
    pub fn is_beside(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.batch, &other.batch)
    }

    /// Waits until this write's batch has finished.
    pub async fn ended(&self) {
        self.batch.results.wait().await;
    }

    /// Returns a future that waits until the batch has finished, and that may outlive this write.
    pub fn end_of_batch(&self) -> impl Future<Output = ()> + use<> {
        let batch = Arc::clone(&self.batch);
        async move {
            batch.results.wait().await;
        }
    }

    /// Returns this write's outcome. Its batch must have finished.
    pub(super) fn outcome(self) -> Result<WriteOutcome, WireError> {
        let results = self.batch.results.get().ok_or(ApiError::Stopped)?;
        let own = results.as_ref().map_err(|error| *error)?.lock()[self.position].take();
        own.unwrap_or_else(|| Err(ApiError::Stopped.into()))
    }
}

impl Drop for BatchedWrite {
    fn drop(&mut self) {
        if !self.batch.results.initialized() {
            self.batch.abandoned.lock().push(self.position);
        }
    }
}

/// The outcome of a batch of linearizable reads.
#[derive(Clone, Default)]
pub struct Confirmation(Arc<SetOnce<Result<(), ApiError>>>);

impl Confirmation {
    /// Waits until this member has applied every write that any member acknowledged before the batch
    /// was joined.
    pub async fn wait(&self) -> Result<(), ApiError> {
        *self.0.wait().await
    }
}

/// The state that the requests of one connection share.
pub struct Session {
    /// The node. Requests reach it through their session, because a clone would write to a reference
    /// count that all threads share.
    pub service: Arc<Service>,
    /// The account of the memory that the connection holds from the client memory budget.
    pub account: Arc<Account>,
    open: Mutex<OpenBatches>,
}

struct OpenBatches {
    /// The service handle for the user of the connection's last request, cached because the next request
    /// usually has the same user.
    client: Guarded,
    writes: Writes<Arc<SharedBatch>>,
    /// A scratch buffer in which each write is encoded before it joins a batch.
    body: Vec<u8>,
    /// The outcome of a batch of linearizable reads. `None` until a read joins the next batch.
    reads: Option<Confirmation>,
}

impl Session {
    /// Begins the session of a new connection.
    pub fn new(service: &Arc<Service>, peer: &Peer) -> Arc<Self> {
        Arc::new(Self {
            service: Arc::clone(service),
            account: service.account(),
            open: Mutex::new(OpenBatches {
                client: Guarded::for_peer(service, peer, Patience::Always),
                writes: Writes::default(),
                body: Vec::new(),
                reads: None,
            }),
        })
    }

    /// Returns the gate for a call. Without credentials, the client is `user`. Fails if the
    /// credentials are invalid. The call joins batches only if `runs_here` is set, which means that
    /// it runs in the task that takes the batches.
    pub async fn gate(
        self: &Arc<Self>,
        (method, runs_here): (Option<Method>, bool),
        credentials: Credentials,
        user: Option<&str>,
    ) -> Result<Gate, WireError> {
        let last = self.open.lock().client.clone();
        let gate = Gate::open(&last, method, credentials, user).await?;
        Ok(self.adopt(&last, gate, runs_here))
    }

    /// Returns the gate for a write that runs in the connection's task. Returns `None` if the client cannot be
    /// identified without a wait. Then [`Session::gate`] decides.
    pub fn gate_at_once(
        self: &Arc<Self>,
        credentials: &Credentials,
        user: Option<&str>,
    ) -> Option<Gate> {
        let last = self.open.lock().client.clone();
        let caller = match credentials {
            Credentials::None => caller_without_password(user),
            Credentials::Token(token) if last.is_ready() => last.known_user_of(token)?,
            _ => return None,
        };
        Some(self.adopt(&last, Gate::new(last.for_user(caller)), true))
    }

    /// Attaches a gate to this session, and caches the gate's client in `last`.
    fn adopt(self: &Arc<Self>, last: &Guarded, mut gate: Gate, runs_here: bool) -> Gate {
        if !gate.service.is(last) {
            self.open.lock().client = gate.service.clone();
        }
        gate.is_grpc = true;
        gate.session = runs_here.then(|| Arc::clone(self));
        gate
    }

    /// Adds a write to the open batch.
    pub(super) fn write(
        &self,
        client: &Guarded,
        command: &Command<'_>,
    ) -> Result<BatchedWrite, WireError> {
        let OpenBatches { writes, body, .. } = &mut *self.open.lock();
        body.clear();
        command.encode_body(body);
        let batch = writes.push(client, command, body)?;
        Ok(BatchedWrite {
            batch: Arc::clone(&batch.waiters),
            position: batch.count - 1,
        })
    }

    /// Joins the open batch of linearizable reads.
    pub fn confirm(&self) -> Confirmation {
        self.open.lock().reads.get_or_insert_default().clone()
    }

    /// Closes the open batches and returns them. The frontend must run each to completion, or drop
    /// all requests.
    pub fn take_batches(&self) -> Vec<RunningBatch> {
        let open = &mut *self.open.lock();
        if let Some(last) = open.writes.batches.last() {
            open.writes.size_hint = last.commands.len().min(MAX_HINT_BYTES);
        }
        open.body = Vec::new();
        let writes = open.writes.batches.drain(..);
        let mut batches: Vec<_> = writes.map(|it| self.commit(&open.client, it)).collect();
        if let Some(reads) = open.reads.take() {
            let client = open.client.clone();
            batches.push(Box::pin(async move {
                let read = super::ask(|responder| client.read_batch(responder)).await;
                let _ = reads.0.set(read.map(drop));
            }));
        }
        batches
    }

    fn commit(&self, client: &Guarded, batch: ClientBatch<Arc<SharedBatch>>) -> RunningBatch {
        // The batch has its own memory charge, because it may outlive the calls that added its
        // writes.
        let charge = self.account.charge(BATCH_BYTES + batch.commands.capacity());
        let client = client.clone();
        let shared = Arc::clone(&batch.waiters);
        let callers = Arc::clone(&shared);
        let abandoned = move || callers.abandoned.lock().clone();
        Box::pin(async move {
            let committed = match charge {
                Ok(_charge) => batch.commit(abandoned).await,
                Err(error) => Err(error),
            };
            let all = committed.map(|all| Mutex::new(all.results(&client).map(Some).collect()));
            drop(shared.results.set(all));
        })
    }
}
