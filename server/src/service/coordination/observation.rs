//! A stream of the leaders of an election.

use std::sync::Arc;

use tokio::sync::watch;
use varve_protocol::{LeaderRequest, LeaderResponse, Request, WireError};
use varve_types::{ApiError, KeyValue, ResponseHeader};

use super::follow::join_queue;
use super::keys::first_in;
use super::order::Turn;
use super::queue::LockQueue;
use crate::service::{Answer, Guarded};

/// Reports each leader of an election and its values. If they change faster than they are read,
/// only the newest is reported.
pub(crate) struct Observation {
    service: Guarded,
    request: LeaderRequest,
    /// The election's queue of candidates, held so that changes of its leader key keep arriving.
    _queue: Arc<LockQueue>,
    first: watch::Receiver<Option<Turn>>,
    /// The create revision and mod revision of the election's leader key that was last reported.
    reported: Option<(i64, i64)>,
    is_new: bool,
}

impl Observation {
    /// Starts with the leader at the time of the call, if there is one.
    pub(super) async fn start(
        service: &Guarded,
        request: &LeaderRequest,
    ) -> Result<Self, WireError> {
        let queue = join_queue(service.service(), &request.name)?;
        // After this linearizable read, the member's newest view contains every write that was
        // acknowledged before the call.
        drop(service.read(false, &|_| Ok(())).await?);
        Ok(Self {
            service: service.clone(),
            request: request.clone(),
            first: queue.first(),
            _queue: queue,
            reported: None,
            is_new: true,
        })
    }

    /// Waits for the next leader, or for a new value of the same one. Dropping the future loses no
    /// report.
    pub(crate) async fn next(&mut self) -> Answer<LeaderResponse> {
        loop {
            self.changed().await?;
            if let Some(leader) = self.read()? {
                return Ok(leader);
            }
        }
    }

    /// Waits until [`Observation::read`] may have something to report. Fails if this member has no
    /// leader.
    pub(crate) async fn changed(&mut self) -> Result<(), WireError> {
        if self.is_new {
            return Ok(());
        }
        tokio::select! {
            changed = self.first.changed() => changed.map_err(|_| ApiError::Stopped.into()),
            error = self.service.leader_lost() => Err(error),
        }
    }

    /// Returns the election's leader, unless there is none or it was already reported.
    pub(crate) fn read(&mut self) -> Result<Option<(ResponseHeader, LeaderResponse)>, WireError> {
        // The view is newer than the queue. So if the first key still exists, it is still first.
        let first = self.first.borrow_and_update().clone();
        let needed = Request::Observe(self.request.clone());
        let view = self.service.next_view(&|check| needed.needs(check))?;
        let leader = match first {
            // The first report reads the store directly, because the queue may lag behind the view.
            _ if self.is_new => first_in(&view, &self.request.name),
            Some(first) => view
                .get(&first.key, |kv| kv.to_owned())
                .map(|kv| kv.filter(|kv| kv.create_revision == first.created)),
            None => Ok(None),
        };
        let leader = leader.map_err(|error| self.service.wire_error(&error, &view))?;
        self.is_new = false;
        let revisions = |kv: &KeyValue| Some((kv.create_revision, kv.mod_revision));
        let Some(kv) = leader.filter(|kv| revisions(kv) != self.reported) else {
            return Ok(None);
        };
        self.reported = revisions(&kv);
        let header = self.service.header(view.revision(), self.service.term());
        Ok(Some((header, LeaderResponse { kv })))
    }
}
