//! Decides which requests a member accepts while it starts, as a learner, and while it stops.
//!
//! A member is *ready* once it has applied everything that a leader had committed, at least once since
//! its start. Before that, it would let writes time out, and it may have been down while permissions
//! changed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use varve_protocol::{ErrorCode, Request, WireError, opcode};
use varve_types::ApiError;

use super::{Service, ask};
use crate::tuning::{FIRST_LEADER_TIMEOUT, READY_RETRY_INTERVAL, SEND_AWAY_TIMEOUT};

impl Service {
    /// Returns whether this member has caught up with a leader at some time since its start.
    pub fn is_ready(&self) -> bool {
        self.lifecycle.ready.initialized()
    }

    /// Waits until this member is ready.
    pub async fn ready(&self) {
        self.lifecycle.ready.wait().await;
    }

    /// Returns whether [`Service::confirm_rights`] must precede the permission check of this
    /// request. It must for a membership change, which is not checked again when it is applied, and
    /// for other requests until this member is ready. Status and member list requests are exempt,
    /// because operators and clients use them to find a leader.
    pub(crate) fn must_confirm(&self, request: &Request<'_>) -> bool {
        match request.opcode() {
            opcode::MEMBER_ADD..=opcode::MOVE_LEADER => true,
            opcode::HELLO | opcode::PING | opcode::STATUS | opcode::MEMBER_LIST => false,
            _ => !self.is_ready(),
        }
    }

    /// Waits until this member has applied every permission change that was acknowledged before
    /// this call.
    pub(crate) async fn confirm_rights(&self) -> Result<(), WireError> {
        let read = ask(|responder| self.node.read(responder));
        if self.is_draining() {
            return Err(WireError::shutting_down());
        } else if self.is_ready() {
            return Ok(read.await.map(drop)?);
        }
        if !matches!(timeout(FIRST_LEADER_TIMEOUT, read).await, Ok(Ok(_))) {
            let lacks = match self.node.status().leader {
                0 => "reached none",
                _ => "not caught up with it",
            };
            let text = format!(
                "{}: member {:x} has {lacks} since it started, and cannot know who may read its data",
                ApiError::NoLeader,
                self.identity.member_id
            );
            return Err(WireError::new(ErrorCode::Api(ApiError::NoLeader), text));
        }
        let _ = self.lifecycle.ready.set(());
        Ok(())
    }

    /// Calls [`Service::confirm_rights`] for a request that falls back to this member's local state
    /// if there is no leader.
    pub(crate) async fn confirm_rights_if_led(&self) {
        if self.node.status().leader != 0 {
            let _ = self.confirm_rights().await;
        }
    }

    /// Returns an error if this member must refuse the request. A stopping member refuses
    /// everything but status requests. A learner also answers logins, serializable ranges and
    /// snapshots. A learner that only awaits its automatic promotion answers everything once it is
    /// ready.
    pub fn refusal(&self, opcode: u8, body: &[u8]) -> Option<WireError> {
        self.refusal_of(opcode, body, self.is_draining())
    }

    /// Like [`Service::refusal`], for a request that may have begun before the member stopped accepting
    /// requests.
    pub(crate) fn refusal_of(
        &self,
        opcode: u8,
        body: &[u8],
        is_too_late: bool,
    ) -> Option<WireError> {
        let is_about_this_node = matches!(opcode, opcode::HELLO | opcode::PING | opcode::STATUS);
        if is_about_this_node {
            return None;
        }
        // Credit belongs to a snapshot that is already running.
        if is_too_late && opcode != opcode::SNAPSHOT_CREDIT {
            return Some(WireError::shutting_down());
        }
        // A corrupt member does not serve its data, but still answers questions about
        // itself.
        let is_about_state = matches!(
            opcode,
            opcode::RANGE
                | opcode::TXN
                | opcode::WATCH
                | opcode::SNAPSHOT
                | opcode::SNAPSHOT_SINCE
                | opcode::SPACE
                | opcode::LEADER
                | opcode::HISTORY
                | opcode::REVISION_AT
        );
        if is_about_state && self.node.is_corrupt() {
            return Some(ApiError::Corrupt.into());
        }
        let is_serializable_range =
            opcode == opcode::RANGE && body.first().is_some_and(|bits| bits & 1 != 0);
        let is_local = matches!(
            opcode,
            opcode::SNAPSHOT
                | opcode::SNAPSHOT_SINCE
                | opcode::SNAPSHOT_CREDIT
                | opcode::SPACE
                | opcode::AUTHENTICATE
        );
        let is_refused = self.node.is_learner()
            && !(is_serializable_range || is_local)
            && !(self.is_ready() && self.node.awaits_vote());
        is_refused.then(|| ApiError::NotSupportedForLearner.into())
    }

    /// Returns a receiver that turns true when this member begins to shut down and clients should
    /// move to other members. The member starts refusing requests once all such receivers are
    /// dropped, or after one second at most.
    pub fn leaving(&self) -> watch::Receiver<bool> {
        self.lifecycle.leaving.subscribe()
    }

    /// Tells clients to move to other members, and waits up to a second for them to leave.
    pub(crate) async fn send_away(&self) {
        self.lifecycle.leaving.send_replace(true);
        self.end_watches();
        let _ = timeout(SEND_AWAY_TIMEOUT, self.lifecycle.leaving.closed()).await;
    }

    /// Refuses new requests from now on.
    pub fn drain(&self) {
        self.lifecycle.leaving.send_replace(true);
        self.lifecycle.draining.store(true, Ordering::Relaxed);
        self.lifecycle.finishing.send_replace(true);
        self.end_watches();
    }

    /// Returns a receiver that turns true when this member begins to refuse new requests. A connection
    /// drops it once its client has the replies to all finite calls. Until then the member keeps running,
    /// for the request timeout at most.
    pub fn finishing(&self) -> watch::Receiver<bool> {
        self.lifecycle.finishing.subscribe()
    }

    /// Waits until the clients have the replies to all finite calls, for the request timeout at most.
    pub(crate) async fn finish_calls(&self) {
        let _ = timeout(self.request_timeout(), self.lifecycle.finishing.closed()).await;
    }

    /// Returns whether new requests are refused.
    pub fn is_draining(&self) -> bool {
        self.lifecycle.draining.load(Ordering::Relaxed)
    }
}

/// Catches up with the first leader after the start, so that requests need not wait.
pub(crate) async fn get_ready(service: Arc<Service>) {
    // There is no time limit, because a member that was down for long has much to apply.
    while ask(|responder| service.node.read(responder)).await.is_err() {
        sleep(READY_RETRY_INTERVAL).await;
    }
    let _ = service.lifecycle.ready.set(());
}
