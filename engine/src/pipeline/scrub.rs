//! The scrub task: verifies store and log in small steps, to find damage early.

use std::time::Instant;

use crossbeam::channel::{Receiver, TryRecvError};

use crate::activity::Activity;
use crate::layered::{LayeredStore, Scrubber};
use crate::task::{Next, Task};
use crate::wal::WalReader;

/// Verifies store and log again and again, until the senders of its queue are dropped.
pub struct Scrub<B> {
    scrubber: Scrubber,
    log: WalReader,
    /// Returns the storage engine in use.
    backend: B,
    queue: Receiver<()>,
    has_begun: bool,
}

impl<B: Fn() -> LayeredStore> Scrub<B> {
    /// Returns a task that verifies `log` and the storage engine that `backend` returns.
    pub fn new(scrubber: Scrubber, log: WalReader, backend: B, queue: Receiver<()>) -> Self {
        Self {
            scrubber,
            log,
            backend,
            queue,
            has_begun: false,
        }
    }
}

impl<B: Fn() -> LayeredStore> Task for Scrub<B> {
    type Message = ();
    type Error = !;

    fn queue(&self) -> &Receiver<()> {
        &self.queue
    }

    fn turn(&mut self, _now: Instant) -> Result<Next, !> {
        if self.queue.try_recv() == Err(TryRecvError::Disconnected) {
            // Before stopping, records any damage that a read has found since the last step.
            if (self.backend)().damage().first.is_some() {
                self.scrubber.stats().remember_damage();
            }
            return Ok(Next::End);
        }
        Ok(Next::Within(if self.has_begun {
            let _busy = Activity::Scrub.begin();
            self.scrubber.step(&(self.backend)(), &self.log)
        } else {
            self.has_begun = true;
            self.scrubber.first_pause()
        }))
    }
}
