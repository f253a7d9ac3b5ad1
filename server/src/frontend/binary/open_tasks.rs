//! Tracks the requests of a connection that run in separate tasks.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use varve_protocol::{ErrorCode, WireError, opcode};

use super::limits::{SMALL, TASK_BYTES};
use super::tag::RequestTag;
use crate::service::{Gate, GivesUp};

/// Number of long-running requests on a connection at which further lock, campaign and observe requests are
/// refused.
const MAX_WAITING: usize = 16_384;

/// The state of a connection's requests that run in separate tasks.
pub(super) struct Tasks {
    /// The long-running requests (locks, elections, logins, snapshots), by request id. Dropping an
    /// entry cancels its request, so closing the connection cancels them all.
    pub(super) waiting: HashMap<u64, WaitControls>,
    /// The request id of the login in progress. A connection may have only one at a time, because
    /// the last login decides the client's user.
    pub(super) login: Option<u64>,
    /// The request id of the snapshot being streamed to the client. A connection may have only one, because a
    /// snapshot keeps old pages from being freed.
    pub(super) snapshot: Option<u64>,
    pub(super) has_had_snapshot: bool,
    /// The semaphore that limits a connection's tasks to one large reply at a time. Its permit is held until
    /// the client has read that reply.
    pub(super) turn: Arc<Semaphore>,
    /// The permit of the large reply being sent, and the bytes that the socket must still accept to finish
    /// it. Holding the permit makes the connection's next large reply wait.
    pub(super) unread: Option<(OwnedSemaphorePermit, usize)>,
}

pub(super) struct WaitControls {
    /// The total flow-control credit in bytes that the client has added for a snapshot stream.
    credit: watch::Sender<u64>,
    gives_up: GivesUp,
}

impl Default for Tasks {
    fn default() -> Self {
        Self {
            waiting: HashMap::new(),
            login: None,
            snapshot: None,
            has_had_snapshot: false,
            turn: Arc::new(Semaphore::new(1)),
            unread: None,
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.turn.close();
    }
}

impl Tasks {
    pub(super) fn held_bytes(&self) -> usize {
        self.waiting.len() * TASK_BYTES
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Records that the socket has accepted `bytes` bytes.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.unread.take_if(|(_, left)| {
            *left = left.saturating_sub(bytes);
            *left < SMALL
        });
    }

    /// Handles the end of the input. No more credit can arrive, so a snapshot continues without
    /// flow control. Sending the snapshot also reveals whether the client has disconnected.
    pub(super) fn input_ended(&mut self) {
        if let Some(waiting) = self.snapshot.and_then(|id| self.waiting.get(&id)) {
            waiting.credit.send_replace(u64::MAX);
        }
    }

    /// Adds flow-control credit to a snapshot stream.
    pub(super) fn add_credit(&mut self, id: u64, bytes: u32) {
        if let Some(waiting) = self.waiting.get(&id) {
            (waiting.credit).send_modify(|credit| *credit = credit.saturating_add(bytes.into()));
        }
    }

    /// Cancels a pending lock, campaign or observe request.
    pub(super) fn cancel(&mut self, id: u64) {
        if ![self.login, self.snapshot].contains(&Some(id))
            && let Some(waiting) = self.waiting.remove(&id)
        {
            waiting.gives_up.store(true, Ordering::Relaxed);
        }
    }

    /// Registers a request that must be canceled when the connection closes, and returns its credit
    /// channel. The channel closes when the request is canceled. Fails if the connection has too
    /// many such requests.
    pub(super) fn add(
        &mut self,
        request: RequestTag,
        gate: &Gate,
    ) -> Result<Option<Credit>, WireError> {
        let RequestTag { id, opcode } = request;
        let mut none = None;
        let is_full = self.waiting.len() >= MAX_WAITING;
        let refuse = |text: String| Err(WireError::new(ErrorCode::TooManyInFlight, text));
        let (only, text) = match opcode {
            opcode::AUTHENTICATE => (&mut self.login, "waits for the reply to another login"),
            opcode::SNAPSHOT | opcode::SNAPSHOT_SINCE => {
                (&mut self.snapshot, "can stream only one snapshot at a time")
            }
            opcode::LOCK | opcode::CAMPAIGN | opcode::OBSERVE if is_full => {
                return refuse(format!(
                    "{MAX_WAITING} requests of the connection wait for locks or leaders"
                ));
            }
            opcode::LOCK | opcode::CAMPAIGN | opcode::OBSERVE => (&mut none, ""),
            _ => return Ok(None),
        };
        if only.is_some() {
            return refuse(format!("a connection {text}"));
        } else if self.waiting.contains_key(&id) {
            return refuse(format!("request id {id} is in use"));
        }
        *only = Some(id);
        self.has_had_snapshot |= self.snapshot.is_some();
        let (credit, receiver) = watch::channel(0);
        let gives_up = gate.gives_up.clone();
        self.waiting.insert(id, WaitControls { credit, gives_up });
        Ok(Some(receiver))
    }
}

pub(super) type Credit = watch::Receiver<u64>;
