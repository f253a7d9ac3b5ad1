//! Acquires and releases the first position in the server's queue for a lock or an election.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::sleep;
use varve_protocol::{Empty, LeaderKey, Request, ResignRequest, WaitCancelRequest};
use varve_types::ApiError;

use super::Session;
use crate::connection::CallError;
use crate::reply::Joined;
use crate::tuning::WAIT_RETRY_INTERVAL;
use crate::{Answer, Client, ClientError};

/// The first position in a lock or election queue. Dropping it leaves the queue.
#[derive(Debug)]
pub(super) struct QueueHead {
    pub(super) session: Session,
    pub(super) leader: LeaderKey,
    /// The guard that keeps the session's other tasks from queueing for the same lock or election. `None`
    /// once this task has left the queue.
    own: Option<OwnedMutexGuard<()>>,
}

impl QueueHead {
    /// Sends `request`, and waits until the client is first in the queue. The only timeout is the
    /// expiry of the session. Dropping the future leaves the queue.
    pub(super) async fn wait<R: Joined + Send + 'static>(
        session: &Session,
        name: &[u8],
        request: Request<'static>,
        leader_of: fn(R) -> LeaderKey,
    ) -> Result<Self, ClientError> {
        let own = session.own(name).await;
        let session = session.clone();
        let (mut caller, present) = oneshot::channel();
        // The task runs until the server confirms that the first queue position is acquired or the
        // request is cancelled. If the caller has stopped waiting, dropping the task's result
        // leaves the queue.
        let waiting = tokio::spawn(async move {
            let answer = tokio::select! {
                answer = wait_first::<R>(session.client(), &request, &mut caller) => answer?,
                () = session.lost() => return Err(ApiError::SessionExpired.into()),
            };
            Ok(Self {
                session,
                leader: leader_of(answer.body),
                own: Some(own),
            })
        });
        let place = waiting.await;
        drop::<oneshot::Receiver<!>>(present);
        place.unwrap_or_else(|_| Err(ApiError::RequestCanceled.into()))
    }

    /// Leaves the queue.
    pub(super) async fn leave(mut self) -> Result<(), ClientError> {
        let left = resign(self.session.client(), self.leader.clone()).await;
        if left.is_ok() {
            self.own = None;
        }
        left
    }
}

impl Drop for QueueHead {
    fn drop(&mut self) {
        let Some(own) = self.own.take() else {
            return;
        };
        // Without a Tokio runtime, no request can be sent. The queue's key is then deleted when the
        // lease expires.
        if let Ok(runtime) = Handle::try_current() {
            let session = self.session.clone();
            let leader = std::mem::take(&mut self.leader);
            runtime.spawn(async move {
                while !session.is_lost() && resign(session.client(), leader.clone()).await.is_err()
                {
                    sleep(WAIT_RETRY_INTERVAL).await;
                }
                drop(own);
            });
        }
    }
}

/// Deletes this client's key from the queue. The server deletes it only if its create revision
/// still matches, so the request is safe to retry.
async fn resign(client: &Client, leader: LeaderKey) -> Result<(), ClientError> {
    let request = Request::Resign(ResignRequest { leader });
    client.call::<Empty>(&request).await?;
    Ok(())
}

/// Retries the request until it is answered or the caller is gone. The key keeps its place in the
/// queue if another member gets the request before the previous member has noticed the disconnect.
/// Otherwise the client queues up again.
async fn wait_first<R: Joined>(
    client: &Client,
    request: &Request<'_>,
    caller: &mut oneshot::Sender<!>,
) -> Result<Answer<R>, ClientError> {
    loop {
        let failure = match ask(client, request, caller).await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        let may_repeat = failure.may_repeat(true);
        let error = failure.error;
        let has_lost_place = error.api() == Some(ApiError::SessionExpired);
        let is_learner = error.api() == Some(ApiError::NotSupportedForLearner);
        let may_go_on = may_repeat || has_lost_place || (is_learner && client.endpoint_count() > 1);
        if caller.is_closed() || !may_go_on {
            return Err(error);
        }
        if !has_lost_place {
            client.leave_current();
            sleep(WAIT_RETRY_INTERVAL).await;
        }
    }
}

/// Sends the request once. If the caller is gone, cancels the request, and the server's answer
/// shows whether the cancellation was in time.
async fn ask<R: Joined>(
    client: &Client,
    request: &Request<'_>,
    caller: &mut oneshot::Sender<!>,
) -> Result<Answer<R>, CallError> {
    let connection = client.any_connection().await.map_err(CallError::unsent)?;
    let mut stream = Arc::clone(&connection).open_stream(request).await?;
    let frame = tokio::select! {
        frame = stream.next() => frame,
        () = caller.closed() => {
            connection.tell(&Request::WaitCancel(WaitCancelRequest { request: stream.id }));
            stream.next().await
        }
    };
    connection.decode(&[frame?.body]).map_err(CallError::sent)
}
