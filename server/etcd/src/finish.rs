//! Keeps a stopping member running until a connection's finite calls have finished.
//!
//! Clients repeat neither a write nor a streamed list. The last bytes of a reply may wait in the kernel
//! for a slow link, and a reset would discard them. So the member waits until the client closes the
//! connection, if it had finite calls during the stop. It waits neither for an idle client, which may be
//! paused, nor for locks.

use std::sync::Arc;

use tokio::sync::watch;
use varve::service::Service;

/// Counts the running calls of a connection that finish by themselves.
#[derive(Default)]
pub(crate) struct FiniteCalls(Arc<()>);

/// Counts as a running call until it is dropped.
pub(crate) struct FiniteCall {
    _counted: Arc<()>,
}

impl FiniteCalls {
    pub(crate) fn begin(&self) -> FiniteCall {
        FiniteCall {
            _counted: Arc::clone(&self.0),
        }
    }

    fn are_running(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// A connection's claim on the time of a stopping member.
#[derive(Default)]
pub(crate) struct StopDelay(Option<watch::Receiver<bool>>);

impl StopDelay {
    /// Takes or releases the claim. Call it after each turn of the connection while the member stops.
    /// `has_calls` is whether calls of any kind are running.
    pub(crate) fn update(&mut self, service: &Service, finite: &FiniteCalls, has_calls: bool) {
        if finite.are_running() {
            self.0.get_or_insert_with(|| service.finishing());
        } else if has_calls {
            // The remaining calls keep the connection open indefinitely.
            self.0 = None;
        }
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.0.is_some()
    }
}
