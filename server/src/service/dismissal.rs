//! Redirects clients to other members whenever this member cannot serve them.
//!
//! [One rule](Service::sends_clients_away) decides that. Many clients take a quick error as final,
//! so each frontend then uses the signal that makes its clients fail over:
//!
//! | frontend | |
//! |---|---|
//! | gRPC | sends GOAWAY, and delays the SETTINGS frame of new connections |
//! | HTTP | closes the connection if the others serve, and lets the request wait otherwise |
//! | binary | answers with an error after which Varve's clients ask the next member |
//!
//! Those signals steer later requests. One that a client of etcd has already sent waits for the
//! member's recovery, until the request timeout.
//!
//! A stalled or isolated member cancels its watches, which would stay silent. Many clients never
//! resume a watch, so a short outage cancels only those whose clients [are known to](Resumption). The
//! member repeats that every second instead of refusing new watches, because clients that know no other
//! member come back at once. It cannot know whether the other members still serve, because a firewall
//! refuses connections just as a dead process does. A member that stops or was removed cancels all its
//! watches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};
use varve_protocol::WireError;
use varve_types::ApiError;

use super::{Guarded, Service};
use crate::tuning::{DISMISSAL_INTERVAL, SHORT_OUTAGE};

/// Whether the client of a watch resumes it by itself after the member has canceled it.
#[derive(Clone, Copy)]
pub(crate) enum Resumption {
    /// It does, as Varve's clients and etcd's Go client do. The watch is canceled as soon as the member
    /// is stalled or isolated.
    Automatic,
    /// It may not. The watch outlasts an outage of up to [`SHORT_OUTAGE`].
    Uncertain,
}

/// The times at which this member has canceled its watches.
#[derive(Default)]
pub(crate) struct Dismissals {
    /// The number of cancellations, indexed by the [`Resumption`] of the watches that they hit.
    counts: [AtomicU64; 2],
    /// When the member first canceled watches in its current stall. `None` once it has recovered.
    first: Mutex<Option<Instant>>,
    /// When the member last canceled watches.
    last: Mutex<Option<Instant>>,
    /// Notifies subscribers when the member becomes stalled or isolated, so that clients should use another
    /// one.
    began: watch::Sender<()>,
}

impl Dismissals {
    pub(super) fn count(&self, watches: Resumption) -> u64 {
        self.counts[watches as usize].load(Ordering::SeqCst)
    }

    /// Returns whether clients may still be resuming watches that this member has canceled.
    pub(crate) fn is_recent(&self) -> bool {
        let last = *self.last.lock();
        last.is_some_and(|it| it.elapsed() < 2 * DISMISSAL_INTERVAL)
    }

    /// Returns for how long this member has been stalled.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.first.lock().map_or(Duration::ZERO, |it| it.elapsed())
    }
}

impl Service {
    /// Returns whether this member is *out of service*: it is stalled or has lost touch with its
    /// cluster, or its disk is full while a quorum of the others has room. If no quorum has room,
    /// clients must see that error. A member that is [leaving](Service::leaving) does not count.
    pub fn sends_clients_away(&self) -> bool {
        let node = &self.node;
        let is_out = if node.lacks_space() {
            node.do_others_serve() || node.is_isolated()
        } else {
            node.refuses_requests()
        };
        is_out && !node.is_removed() && !*self.lifecycle.leaving.borrow()
    }

    /// Returns whether this member has known no leader for an election timeout. It notices the death
    /// of a leader at once, where etcd needs that long. Clients take `no leader` as final, so they must
    /// not be told of an election that etcd would have hidden from them.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.node.leaderless_for() >= self.cluster.election_timeout
    }

    /// Returns how long an accepted request may wait.
    pub fn request_timeout(&self) -> Duration {
        self.cluster.request_timeout
    }

    /// Returns how long a call with this much time `left` should wait here before it is sent away. A
    /// member that has just been isolated cannot know whether all others are too, and a call that two
    /// members send away fails. So the two share one request timeout.
    pub fn hesitation(&self, left: Duration) -> Duration {
        let timeout = self.cluster.request_timeout;
        if !self.node.is_isolated() || self.lifecycle.dismissals.stalled_for() >= timeout {
            return Duration::ZERO;
        }
        left.saturating_sub(timeout / 2).min(timeout / 2)
    }

    /// Waits until this member is neither stalled nor isolated, or until it leaves.
    pub async fn recovery(&self) {
        let mut leaving = self.leaving();
        tokio::select! {
            () = self.node.until(|| !self.node.refuses_requests()) => {}
            _ = leaving.wait_for(|leaves| *leaves) => {}
        }
    }

    /// Cancels all open watches. Their frontends first tell each client where to resume.
    pub(super) fn end_watches(&self) {
        self.cancel_watches(&[Resumption::Automatic, Resumption::Uncertain]);
    }

    fn cancel_watches(&self, kinds: &[Resumption]) {
        for kind in kinds {
            self.lifecycle.dismissals.counts[*kind as usize].fetch_add(1, Ordering::SeqCst);
        }
        self.hub.wake_all();
    }

    /// Waits until this member next begins to [send its clients away](Service::sends_clients_away).
    pub async fn next_dismissal(&self) {
        // The sender lives as long as the service.
        let _ = self.lifecycle.dismissals.began.subscribe().changed().await;
    }
}

impl Guarded {
    /// Runs a request that can be repeated. If the member refuses it because it is out of service, a
    /// [patient](Guarded::is_patient) client's request runs again after the recovery.
    pub(crate) async fn patiently<T, E, F>(&self, request: impl Fn() -> F) -> Result<T, WireError>
    where
        F: Future<Output = Result<T, E>>,
        WireError: From<E>,
    {
        let deadline = Instant::now() + self.cluster.request_timeout;
        loop {
            let error = match request().await {
                Ok(answer) => return Ok(answer),
                Err(error) => WireError::from(error),
            };
            let may_pass = error.api() == Some(ApiError::NoLeader)
                && self.is_patient()
                && self.is_ready()
                && Instant::now() < deadline
                && !*self.lifecycle.leaving.borrow();
            if !may_pass
                || Box::pin(timeout_at(deadline.into(), self.recovery()))
                    .await
                    .is_err()
            {
                return Err(error);
            }
        }
    }
}

/// Cancels watches periodically while this member is stalled or isolated, so that their clients
/// move to another member. Runs until the member is removed or stops.
pub(crate) async fn dismiss_clients(service: Arc<Service>) {
    let node = &service.node;
    let dismissals = &service.lifecycle.dismissals;
    loop {
        node.until(|| node.refuses_requests()).await;
        *dismissals.first.lock() = Some(Instant::now());
        let mut is_announced = false;
        while node.refuses_requests() {
            if node.is_removed() || node.split().is_some() {
                return service.drain();
            }
            if !is_announced && service.sends_clients_away() {
                dismissals.began.send_replace(());
                is_announced = true;
            }
            *dismissals.last.lock() = Some(Instant::now());
            if dismissals.stalled_for() < SHORT_OUTAGE {
                service.cancel_watches(&[Resumption::Automatic]);
            } else {
                service.end_watches();
            }
            let _ = timeout(DISMISSAL_INTERVAL, node.until(|| !node.refuses_requests())).await;
        }
        *dismissals.first.lock() = None;
    }
}
