//! Disconnects clients that do not read, once other clients need their memory.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::Account;
use crate::tuning::OUTPUT_STALL_TIMEOUT;

/// Divides the time in which a client holds memory into periods, and counts its progress in each.
pub(crate) struct StallDetector {
    period: Duration,
    /// The timer that ends the current period of measuring the client's progress. It is reused, because a
    /// busy connection starts and stops it all the time.
    end: Option<Pin<Box<Sleep>>>,
    is_running: bool,
    /// The bytes that the client has transferred in the current period.
    moved: usize,
    /// The bytes that the client transferred in the previous period.
    moved_before: usize,
}

impl StallDetector {
    pub(crate) fn new(period: Duration) -> Self {
        Self {
            period,
            end: None,
            is_running: false,
            moved: 0,
            moved_before: 0,
        }
    }

    /// Counts bytes that the client has sent or read.
    pub(crate) fn moved(&mut self, bytes: usize) {
        self.moved += bytes;
    }

    /// Stops measuring the client's progress, because no data is waiting for the client.
    pub(crate) fn stop(&mut self) {
        self.is_running = false;
    }

    /// Returns whether a period has just elapsed, and starts a period if none is running. The task
    /// is woken when it elapses.
    pub(crate) fn poll_ended(&mut self, context: &mut Context<'_>) -> bool {
        let end = self.end.get_or_insert_with(|| Box::pin(sleep(self.period)));
        let has_ended = self.is_running && end.as_mut().poll(context).is_ready();
        if has_ended || !self.is_running {
            self.is_running = true;
            self.moved_before = std::mem::take(&mut self.moved);
            end.as_mut().reset(Instant::now() + self.period);
            // Registers the task with the new timer.
            let _ = end.as_mut().poll(context);
        }
        has_ended
    }

    /// Returns the bytes that the client transferred in the period that has just elapsed.
    pub(crate) fn last_progress(&self) -> usize {
        self.moved_before
    }
}

/// Fails an output stream that makes no progress for a whole period while memory is scarce.
pub struct Stall {
    account: Arc<Account>,
    detector: StallDetector,
}

impl Stall {
    /// Creates a detector for an output stream that is not stalled.
    pub fn new(account: &Arc<Account>) -> Self {
        Self {
            account: Arc::clone(account),
            detector: StallDetector::new(OUTPUT_STALL_TIMEOUT),
        }
    }

    /// Passes on the result of a write attempt. Turns it into a timeout error if the client has
    /// stalled while memory is scarce.
    pub fn check<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.detector.stop();
        } else if self.detector.poll_ended(context) && self.account.is_memory_scarce() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        written
    }
}
