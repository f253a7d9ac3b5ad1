//! Runs the Raft event loop (the core), either on its own thread or on the caller's thread that
//! also does the peer networking.
//!
//! Waking that thread costs as much as a turn of the core. So a client's thread runs the turn for its
//! request itself, and the log thread that for a completed write, unless the core is busy or polling
//! (`papers/etcd-comparison.md`).
//!
//! Invariants:
//! 1. Only the core's thread waits for the core's lock. Other threads try it once.
//! 2. The lock is held only during a turn, which waits for no disk.
//! 3. If another thread's turn leaves an input in the queue, or needs a tick sooner than the core's
//!    thread would wake, it wakes that thread.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use varve_engine::pipeline::{self, Next, Task};

use super::core::Core;
use super::shared::Shared;
use crate::error::RaftError;

/// The core of a node, for the thread that runs its next turn. It is empty once the core has exited.
#[derive(Default)]
pub(crate) struct CoreSlot(Mutex<Option<Running>>);

struct Running {
    core: Core,
    /// The time at which the core's thread wakes by itself. `None` before its first turn.
    wakes_at: Option<Instant>,
}

impl CoreSlot {
    /// Runs a turn on the calling thread if the core is quiet. Returns whether the core's thread may
    /// stay asleep.
    pub(super) fn try_turn(&self, shared: &Shared) -> bool {
        let Some(mut slot) = self.0.try_lock() else {
            return false;
        };
        let now = Instant::now();
        let is_quiet = |it: &&Running| !it.core.is_busy(now) && !it.core.polling.pays(now);
        let Some(wakes_at) = slot.as_ref().filter(is_quiet).and_then(|it| it.wakes_at) else {
            return false;
        };
        let limit = turn(&mut slot, shared, now);
        limit.is_some_and(|limit| !limit.is_zero() && wakes_at <= now + limit)
    }
}

/// Runs a turn. Returns the time until the next one is due, or `None` once the core has exited.
fn turn(slot: &mut Option<Running>, shared: &Shared, now: Instant) -> Option<Duration> {
    match guard(slot, shared, |core| core.turn(now))? {
        Next::Now | Next::Yield => Some(Duration::ZERO),
        Next::Within(limit) => Some(limit),
        Next::End => {
            end(slot, shared);
            None
        }
    }
}

/// Calls `run`. An error or a panic stops the node.
fn guard<T>(
    slot: &mut Option<Running>,
    shared: &Shared,
    run: impl FnOnce(&mut Core) -> Result<T, RaftError>,
) -> Option<T> {
    let core = &mut slot.as_mut()?.core;
    match std::panic::catch_unwind(AssertUnwindSafe(|| run(core))) {
        Ok(Ok(result)) => return Some(result),
        Ok(Err(error)) => shared.fail_on_error("replica", &error),
        Err(panic) => shared.fail_on_panic("replica", &*panic),
    }
    end(slot, shared);
    None
}

/// Drops the core, which answers all waiting callers and makes the other threads exit.
fn end(slot: &mut Option<Running>, shared: &Shared) {
    shared.core_ended();
    *slot = None;
}

/// The Raft event loop of a node. Dropping it stops the node.
pub struct CoreTask {
    shared: Arc<Shared>,
    /// A sender that is only held to be dropped. The disconnect tells the node that the Raft event
    /// loop has exited.
    _ended: Sender<()>,
}

impl CoreTask {
    pub(crate) fn new(core: Core, shared: Arc<Shared>, ended: Sender<()>) -> Self {
        *shared.core.0.lock() = Some(Running {
            core,
            wakes_at: None,
        });
        Self {
            shared,
            _ended: ended,
        }
    }

    /// Processes the pending inputs and ticks. Returns the time until the next turn is due if no
    /// input arrives earlier, or `None` once the node has stopped.
    pub fn turn(&mut self) -> Option<Duration> {
        let mut slot = self.shared.core.0.lock();
        let now = Instant::now();
        let limit = turn(&mut slot, &self.shared, now)?;
        slot.as_mut()?.wakes_at = Some(now + limit);
        Some(limit)
    }

    /// Returns whether the Raft event loop has queued inputs.
    pub fn has_inputs(&self) -> bool {
        self.shared.has_inputs()
    }

    /// Returns whether the next input is probably due so soon that the calling thread should
    /// busy-poll instead of sleeping.
    pub fn should_poll(&self) -> bool {
        self.holds(|core| core.polling.pays(Instant::now()))
    }

    /// Returns whether inputs are so frequent that the calling thread should let other threads run
    /// before the next turn, which then has a larger batch.
    pub fn is_busy(&self) -> bool {
        self.holds(|core| core.is_busy(Instant::now()))
    }

    /// Returns false if the core has exited, or if another thread is running it.
    fn holds(&self, condition: impl FnOnce(&Core) -> bool) -> bool {
        let slot = self.shared.core.0.try_lock();
        slot.is_some_and(|slot| slot.as_ref().is_some_and(|it| condition(&it.core)))
    }

    /// Runs the core on this thread alone until the node stops.
    pub(super) fn run(self) {
        let mut slot = self.shared.core.0.lock().take();
        guard(&mut slot, &self.shared, pipeline::run);
        end(&mut slot, &self.shared);
    }
}

impl Drop for CoreTask {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.fail("a bug in the core's thread".to_owned());
        }
        end(&mut self.shared.core.0.lock(), &self.shared);
    }
}
